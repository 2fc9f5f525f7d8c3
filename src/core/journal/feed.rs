//! A core's changes that are not yet in the queue of the replication stream; see [`kvreplication::encoded`].

use super::Journal;
use crate::core::connections::Connections;
use crate::core::io_queue::Io;
use crate::core::store::Store;
use crate::core::view::CoreView;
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

impl Journal {
    /// Moves the shard's effects so far to the log and into the replication stream. The open group of a running script or
    /// transaction stays in the shard: it must be written whole, and may still be rolled back.
    #[inline]
    pub(crate) fn seal(&mut self, view: &CoreView, store: &mut Store) {
        if let Some(shard) = store.shard_mut().filter(|shard| !shard.effects.is_empty()) {
            self.take_effects(view, shard);
        }
    }

    fn take_effects(&mut self, view: &CoreView, shard: &mut Shard) {
        let open = shard.effects.split_off_group();
        if view.is_feeding() {
            self.feed.effects(&shard.effects);
        }
        shard.effects.keep_for_files();
        self.log.append(view.now(), &mut shard.effects);
        if let Some(open) = open {
            shard.effects = open;
        }
    }

    /// Replicates a command that changes no key. `group`: see [`Call::effects`](crate::core::command::Call::effects).
    pub(crate) fn feed_command(
        &mut self,
        view: &CoreView,
        store: &mut Store,
        db: usize,
        args: Args<'_>,
        group: Option<&mut Effects>,
    ) {
        if !view.is_feeding() {
            return;
        }
        let own = store.shard_mut().map(|shard| &mut shard.effects).filter(|effects| effects.is_in_group());
        if let Some(effects) = group.or(own) {
            // The command reaches replicas together with the writes of its script or transaction.
            let from_files = std::mem::replace(&mut effects.hidden.from_files, true);
            effects.push(db, None, args.iter());
            effects.hidden.from_files = from_files;
        } else {
            self.seal(view, store);
            self.feed.add(Encoded::command(db, args));
        }
    }

    /// Sends a message to the peers executor, ordered after all of this core's changes so far.
    pub(crate) fn tell_peers(&mut self, view: &CoreView, store: &mut Store, message: ToPeers) {
        self.seal(view, store);
        self.send_feed(view, store);
        view.node().replication.begin_to_serve();
        view.node().replication.tell(message);
    }

    /// Puts the pending changes into the queue of the replication stream.
    pub(crate) fn send_feed(&mut self, view: &CoreView, store: &mut Store) {
        if self.feed.pending.is_some() {
            let until = self.until_durable(view, store);
            self.send_feed_held(view, until);
        }
    }

    /// Like `send_feed`; replicas get the changes when `until` is over.
    pub(super) fn send_feed_held(&mut self, view: &CoreView, until: Until) {
        self.send_feed_with(view, until, None);
    }

    /// Like [`Journal::seal_and_feed`], just before replies are sent. Their barrier goes with the changes, which saves a round.
    #[inline]
    pub(crate) fn feed_before_replies(&mut self, view: &CoreView, store: &mut Store, connections: &Connections) {
        if view.conditions().service != Service::Async && connections.io.has(Io::Flush) {
            self.seal(view, store);
            if self.feed.pending.is_some() {
                let until = self.until_durable(view, store);
                let barrier = self.new_barrier(view);
                self.send_feed_with(view, until, Some(barrier));
            }
        }
        self.seal_and_feed(view, store);
    }

    fn send_feed_with(&mut self, view: &CoreView, until: Until, barrier: Option<Barrier>) {
        if let Some(pending) = self.feed.pending.take() {
            view.node().replication.queued_bytes.fetch_add(pending.bytes_len(), Ordering::Relaxed);
            view.node().replication.feeds.fetch_add(1, Ordering::AcqRel);
            view.node().replication.tell(ToPeers::Feed { done: pending, until, barrier });
        }
    }
}
