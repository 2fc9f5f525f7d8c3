//! While the peers thread sleeps, a core does its short steps itself: it sends a window that it has fed, and handles the bytes of the
//! links that are [lent](super::lending) to it.
//!
//! Replies wait for these steps. Waking the thread, and being woken by it, costs several times as much. The core takes the
//! queue's messages exactly as the thread would. It wakes the thread for any step that may wait for a disk or needs the executor.

use super::Peers;
use super::transport::Transport;
use crate::exchange::peers::{Relay, ToPeers};
use crate::observe::clock::SteadyMs;
use crate::wait;
use crossbeam_channel::Receiver;
use kvheap::Account;
use kvshard::ShardId;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

/// With more queued bytes of the stream than this, a core wakes the thread, which then sends them while the cores continue their
/// work.
const RELAYED_BYTES_MAX: usize = 64 << 10;

pub(crate) struct SharedPeers<T> {
    peers: Mutex<Peers<T>>,
    messages: Receiver<ToPeers>,
    /// The queue's next message, which a core has taken and left to the thread.
    left: Mutex<Option<ToPeers>>,
}

impl<T: Transport + Send + 'static> SharedPeers<T> {
    pub(crate) fn offer(peers: Peers<T>, messages: Receiver<ToPeers>) -> Arc<SharedPeers<T>> {
        let node = peers.context.node.clone();
        let shared = Arc::new(SharedPeers { peers: Mutex::new(peers), messages, left: Mutex::default() });
        node.replication.mailbox().set_relay(Arc::downgrade(&shared) as _);
        shared
    }

    /// Locks `Peers` for the peers thread. If a core has begun a step of the group and left the rest, finishes that step first.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Peers<T>> {
        let mut peers = wait::lock(&self.peers);
        if peers.majority.awaits_thread() {
            peers.step_group();
        }
        peers
    }

    /// The thread calls this when it has woken up, before it reads the queue.
    pub(crate) fn take_left(&self) -> Option<ToPeers> {
        wait::lock(&self.left).take()
    }
}

impl<T: Transport + Send> Relay for SharedPeers<T> {
    fn relay(&self, core: ShardId) -> bool {
        let (Ok(mut left), Ok(mut peers)) = (self.left.try_lock(), self.peers.try_lock()) else { return false };
        if left.is_some() || !peers.may_be_relayed() {
            return false;
        }
        let _account = Account::Replication.enter();
        peers.context.now = SteadyMs::now().0;
        peers.context.to_cores.set_on_core(Some(core));
        *left = peers.take_on_core(&self.messages);
        let is_done = left.is_none() && peers.end_round_on_core(core);
        peers.context.to_cores.set_on_core(None);
        is_done
    }

    #[cfg(test)]
    fn is_locked(&self) -> bool {
        self.peers.try_lock().is_err()
    }
}

impl<T: Transport> Peers<T> {
    /// Returns the first message that is left to the thread.
    fn take_on_core(&mut self, messages: &Receiver<ToPeers>) -> Option<ToPeers> {
        for message in messages.try_iter().take(messages.len()) {
            if !self.may_relay(&message) || self.majority.awaits_thread() {
                return Some(message);
            }
            self.take(self.context.now, message);
        }
        None
    }

    /// Ends a round on `core`. Returns false if the peers thread has to finish it.
    fn end_round_on_core(&mut self, core: ShardId) -> bool {
        let awaited = self.end_round();
        if !self.transport.is_flushed() || self.majority.awaits_thread() {
            self.awaited = awaited;
            return false;
        }
        let sleepers = awaited.map(|place| self.context.node.order.note_sent(place)).unwrap_or_default();
        for other in sleepers.into_iter().filter(|other| *other != core) {
            self.context.to_cores.wake(other);
        }
        true
    }

    fn may_be_relayed(&self) -> bool {
        let replication = &self.context.node.replication;
        replication.mailbox().is_asleep()
            && replication.queued_bytes.load(Ordering::Relaxed) <= RELAYED_BYTES_MAX
            && self.may_run_on_core()
            && !self.majority.awaits_thread()
            && self.not_durable.iter().all(|message| self.may_relay(message))
    }

    /// Whether the end of a round neither waits for a disk nor passes a snapshot on.
    pub(super) fn may_run_on_core(&self) -> bool {
        let has_quick_record = (self.position_file.is_open() || !self.context.node.persistence.is_appended())
            && (self.majority.is_off(&self.context) || (self.majority.serves() && !self.context.config.syncs_always()));
        (self.machine.endpoint().is_replica() || has_quick_record) && !self.machine.endpoint().primary().is_streaming()
    }

    /// Whether a core may handle this message. `Applied` makes room for further parts of the stream, so the thread has to handle
    /// it unless the primary's connection is lent.
    fn may_relay(&self, message: &ToPeers) -> bool {
        match message {
            ToPeers::Applied { .. } => self.following.connection().is_some_and(|primary| self.transport.is_lent(primary)),
            _ => message.may_be_relayed(),
        }
    }
}
