//! While the peers thread sleeps, a core that has fed a short window sends it to the replicas itself.
//!
//! Replies wait for the stream. Waking the thread, and being woken by it, costs several times as much as the send. The core takes the
//! queue's messages exactly as the thread would. It leaves all that may wait for a disk or needs the executor, and wakes the thread for that.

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

/// More of the stream is worth a wake: the thread then sends it while the cores work on.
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

    pub(crate) fn lock(&self) -> MutexGuard<'_, Peers<T>> {
        wait::lock(&self.peers)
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
        for message in self.messages.try_iter().take(self.messages.len()) {
            if !peers.may_relay(&message) {
                *left = Some(message);
                return false;
            }
            peers.take(SteadyMs::now().0, message);
        }
        let awaited = peers.end_round();
        if !peers.transport.is_flushed() {
            peers.awaited = awaited;
            return false;
        }
        let sleepers = awaited.map(|place| peers.context.node.order.note_sent(place)).unwrap_or_default();
        for other in sleepers.into_iter().filter(|other| *other != core) {
            peers.context.to_cores.wake(other);
        }
        true
    }

    #[cfg(test)]
    fn is_locked(&self) -> bool {
        self.peers.try_lock().is_err()
    }
}

impl<T: Transport> Peers<T> {
    fn may_be_relayed(&self) -> bool {
        let replication = &self.context.node.replication;
        replication.mailbox().is_asleep()
            && replication.queued_bytes.load(Ordering::Relaxed) <= RELAYED_BYTES_MAX
            && (self.majority.is_off(&self.context) || (self.majority.serves() && !self.context.config.syncs_always()))
            && (self.position_file.is_open() || !self.context.node.persistence.is_appended())
            && !self.machine.endpoint().primary().is_streaming()
            && self.not_durable.iter().all(|message| self.may_relay(message))
    }

    /// A step of the group may wait for a disk.
    fn may_relay(&self, message: &ToPeers) -> bool {
        message.is_for_stream() || (self.majority.is_off(&self.context) && message.may_be_relayed())
    }
}
