//! A core's changes that are not yet in the queue of the replication stream; see [`kvreplication::encoded`].

use super::Core;
use super::io_queue::Io;
use crate::exchange::durability::Until;
use crate::exchange::peers::{Barrier, ToPeers};
use crate::exchange::replication::Service;
use kvreplication::encoded::Encoded;
use kvshard::{Args, Effects, Shard};
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(crate) struct Feed {
    pending: Option<Encoded>,
}

impl Feed {
    /// Appends encoded changes to the pending ones.
    pub(crate) fn add(&mut self, next: Option<Encoded>) {
        match (&mut self.pending, next) {
            (Some(pending), Some(next)) => pending.append(&next),
            (pending @ None, next) => *pending = next,
            (Some(_), None) => {}
        }
    }

    pub(crate) fn effects(&mut self, effects: &Effects) {
        self.add(Encoded::groups(effects));
    }
}

impl Core {
    /// Whether changes go into the replication stream. A core sees a new value as soon as it holds all shards, or is granted its
    /// first entry after the switch.
    #[inline]
    pub(crate) fn is_feeding(&self) -> bool {
        self.node.replication.feeding.load(Ordering::Acquire) && !self.loading
    }

    /// Moves the shard's effects so far to the log and into the replication stream. The open group of a running script or
    /// transaction stays in the shard: it must be written whole, and may still be rolled back.
    #[inline]
    pub(crate) fn seal(&mut self) {
        if self.shard.as_ref().is_some_and(|shard| !shard.effects.is_empty())
            && let Some(mut shard) = self.shard.take()
        {
            self.take_effects(&mut shard);
            self.shard = Some(shard);
        }
    }

    /// Like `seal`, for a shard that is out of the core because it is leaving.
    pub(crate) fn take_effects(&mut self, shard: &mut Shard) {
        let open = shard.effects.split_off_group();
        if self.is_feeding() {
            self.feed.effects(&shard.effects);
        }
        shard.effects.keep_for_files();
        self.log.append(self.time.now(), &mut shard.effects);
        if let Some(open) = open {
            shard.effects = open;
        }
    }

    /// Replicates a command that changes no key. `group`: see [`Call::effects`](super::command::Call::effects).
    pub(crate) fn feed_command(&mut self, db: usize, args: Args<'_>, group: Option<&mut Effects>) {
        if !self.is_feeding() {
            return;
        }
        let own = self.shard.as_mut().map(|shard| &mut shard.effects).filter(|effects| effects.is_in_group());
        if let Some(effects) = group.or(own) {
            // The command reaches replicas together with the writes of its script or transaction.
            let from_files = std::mem::replace(&mut effects.hidden.from_files, true);
            effects.push(db, None, args.iter());
            effects.hidden.from_files = from_files;
        } else {
            self.seal();
            self.feed.add(Encoded::command(db, args));
        }
    }

    /// Sends a message to the peers executor, ordered after all of this core's changes so far.
    pub(crate) fn tell_peers(&mut self, message: ToPeers) {
        self.seal();
        self.send_feed();
        self.node.replication.begin_to_serve();
        self.node.replication.tell(message);
    }

    /// Puts the pending changes into the queue of the replication stream.
    pub(crate) fn send_feed(&mut self) {
        if self.feed.pending.is_some() {
            let until = self.until_durable();
            self.send_feed_held(until);
        }
    }

    /// Like `send_feed`; replicas get the changes when `until` is over.
    pub(crate) fn send_feed_held(&mut self, until: Until) {
        self.send_feed_with(until, None);
    }

    /// Like [`Core::seal_and_feed`], just before replies are sent. Their barrier goes with the changes, which saves a round.
    #[inline]
    pub(crate) fn feed_before_replies(&mut self) {
        if self.conditions.service != Service::Async && self.connections.io.has(Io::Flush) {
            self.seal();
            if self.feed.pending.is_some() {
                let until = self.until_durable();
                let barrier = self.new_barrier();
                self.send_feed_with(until, Some(barrier));
            }
        }
        self.seal_and_feed();
    }

    fn send_feed_with(&mut self, until: Until, barrier: Option<Barrier>) {
        if let Some(pending) = self.feed.pending.take() {
            self.node.replication.queued_bytes.fetch_add(pending.bytes_len(), Ordering::Relaxed);
            self.node.replication.feeds.fetch_add(1, Ordering::AcqRel);
            self.node.replication.tell(ToPeers::Feed { done: pending, until, barrier });
        }
    }
}
