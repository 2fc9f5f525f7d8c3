//! The shard of a core that sleeps, at the disposal of those that are awake.
//!
//! A command for another core's key costs two wakes if that core sleeps: more than all the rest of a request. With little to do most
//! cores sleep most of the time. So a core that falls asleep leaves its shard in its [`Doorbell`](super::mesh::Doorbell), and another core that has a
//! command for it takes the shard out, runs the command as its own, and puts it back. A core that wakes takes its shard first; at
//! most it waits for the one command that is being run. Under load all cores are awake, and commands travel in batches.
//!
//! What a command leaves to be done by the shard's own core must not have to wait for it: only commands run here of which nothing is to be
//! logged, sent to replicas, saved, or served to clients that wait.

use super::Engine;
use super::gate::NodeSpecial;
use super::route::KeyHint;
use crate::core::registry::{Plan, Registered};
use crate::observe::memory;
use kvshard::command::KeyUse;
use kvshard::keyspace::Key;
use kvshard::{Args, Flags, Shard};

/// Commands of one read, above which those for another core are sent to it even if it sleeps: two cores do much work sooner than one.
pub(super) const FEW_COMMANDS: usize = 4;

impl Engine {
    /// The core is about to sleep. True if its shard is at the disposal of others now.
    pub fn leave_shard(&mut self) -> bool {
        // What others may not see yet stays here: keys that are lent, a data set that is being loaded, changes that are not durable.
        if self.mesh.cores() == 1 || !self.locks.is_quiet() || self.core.loading || self.hold().is_some() {
            return false;
        }
        // So does work that is left for this core, such as serving clients after a pause: a borrower would do it, and log it in the wrong segment.
        let is_done = |shard: &mut Box<Shard>| !shard.waiters.has_ready() && shard.effects.is_empty();
        let Some(shard) = self.core.shard.take_if(is_done) else { return false };
        self.mesh.leave(shard);
        true
    }

    /// The core has slept, and goes on with its shard.
    pub fn take_shard_back(&mut self) {
        self.core.shard = Some(self.mesh.take_back());
    }

    /// Runs a command on the shard of core `owner`, if that sleeps and the command leaves nothing for it to do.
    #[inline]
    pub(super) fn run_asleep(
        &mut self,
        index: usize,
        owner: usize,
        command: &'static Registered,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &[KeyUse],
    ) -> bool {
        let connection = &self.core.connections[index];
        // What the connection has sent there before comes first.
        if !self.pipeline_is_short || !connection.link.reorder.is_empty() {
            return false;
        }
        if command.flags().any(Flags::BLOCKING.with(Flags::MAY_REPLICATE)) || command.plan == Plan::Cursor {
            return false;
        }
        // Of a slot on its way the shard's own core says what is to become of the command.
        if self.may_be_elsewhere(command, key) {
            return false;
        }
        let Some(shard) = self.mesh.borrow(owner) else { return false };
        let db = connection.client.db();
        let is_past = |key: &Key<'_>| shard.is_overdue(db, key, self.core.now);
        // Whoever looks at a key or field whose time is up removes it.
        let finds_past = || match key {
            _ if shard.dbs[db].volatile() == 0 && shard.dbs[db].timed_hashes() == 0 => false,
            Some(key) => is_past(&key.key(args)),
            None => uses.iter().any(|used| is_past(&self.core.scratch.hasher.key(args.at(used.index)))),
        };
        let changes_nothing = || command.flags().has(Flags::READONLY) && !finds_past();
        if !(self.leaves_nothing(&shard) || changes_nothing()) {
            self.mesh.put_back(owner, shard);
            return false;
        }
        let own = self.core.shard.replace(shard);
        self.run_on_shard(index, command, args, key);
        let shard = std::mem::replace(&mut self.core.shard, own).expect("it was put there above");
        self.mesh.put_back(owner, shard);
        true
    }

    /// Whether changes of a shard concern nobody but those who look at it, and nothing has to be evicted for them.
    pub(super) fn leaves_nothing(&self, shard: &Shard) -> bool {
        let is_special = NodeSpecial { memory_limited: false, ..self.special }.any();
        let has_room = !self.special.memory_limited || memory::used() <= self.core.config.maxmemory;
        let is_heard_of = !shard.waiters.is_empty() || shard.tracking.is_used();
        !shard.effects.enabled && !shard.is_cutting() && !is_heard_of && !is_special && has_room
    }
}

#[cfg(test)]
mod tests {
    use crate::dispatch::block::tests::blpop;
    use crate::dispatch::mesh::{Doorbell, meshes};
    use crate::persistence::segment::testing::groups;
    use crate::reactor::Wake;
    use crate::simulation::node::lone_engine;
    use kvshard::Shard;
    use std::sync::Arc;

    fn is_left_after(change: impl FnOnce(&mut Shard)) -> bool {
        let (mut engine, _to_peers) = lone_engine();
        engine.mesh = meshes(2, Arc::new([(); 2].map(|()| Doorbell::new(Wake::simulated())).into())).remove(0);
        change(engine.core.shard.as_mut().expect("nothing is lent"));
        engine.leave_shard()
    }

    #[test]
    fn a_shard_stays_with_its_core_while_that_has_work_left_on_it() {
        assert!(is_left_after(|_| {}));
        assert!(!is_left_after(|shard| {
            shard.waiters.add(blpop(1, 0).0, [&b"key"[..]].into_iter());
            shard.waiters.put_ready((0, b"key"[..].into()));
        }));
        assert!(!is_left_after(|shard| shard.effects = groups(&[&[(0, "DEL key")]])));
    }
}
