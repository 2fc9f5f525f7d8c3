//! Lets cores that are awake use the shard of a sleeping core.
//!
//! A command for a sleeping core's key costs two wakeups, which is more than all the rest of the request, and under light load
//! most cores sleep most of the time. So a core that goes to sleep leaves its shard in its [`Doorbell`](super::mesh::Doorbell).
//! Another core with a command for that shard takes it out, runs the command itself, and puts it back. A waking core first takes
//! its shard back, waiting for at most one command. Under load all cores are awake, and commands travel in batches.
//!
//! A command must not leave follow-up work for the sleeping core. So only commands with nothing to log, replicate, save, or serve
//! to blocked clients run this way. Operations use such shards too: see [`asleep`](super::lending::asleep).

use super::Engine;
use super::gate::NodeSpecial;
use super::route::KeyHint;
use crate::core::registry::{Plan, Registered};
use crate::observe::memory;
use kvshard::command::KeyUse;
use kvshard::keyspace::Key;
use kvshard::{Args, Flags, Shard};

/// If a read has more commands than this, those for another core are sent to it even if it sleeps: two cores finish a lot of work
/// sooner than one.
pub(super) const FEW_COMMANDS: usize = 4;

impl Engine {
    /// Called before the core sleeps. True if it has made its shard available to other cores.
    pub fn leave_shard(&mut self) -> bool {
        // Keep the shard if it has state that others must not see yet: lent keys, a data set being loaded, changes that are not
        // durable.
        if self.mesh.cores() == 1 || !self.locks.is_quiet() || self.core.loading || self.hold().is_some() {
            return false;
        }
        // Also keep it if this core has work left on it, such as serving clients after a pause: a borrower would do that work and
        // log it in the wrong segment.
        let is_done = |shard: &mut Box<Shard>| !shard.waiters.has_ready() && shard.effects.is_empty();
        let Some(shard) = self.core.shard.take_if(is_done) else { return false };
        self.mesh.leave(shard);
        true
    }

    /// Runs a command on the shard of core `owner`, if that core sleeps and the command leaves it no follow-up work.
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
        // Commands that the connection sent to other cores earlier must run first.
        if !self.pipeline_is_short || !connection.link.reorder.is_empty() {
            return false;
        }
        if command.flags().any(Flags::BLOCKING.with(Flags::MAY_REPLICATE)) || command.plan == Plan::Cursor {
            return false;
        }
        let db = connection.client.db();
        let Some(shard) = self.borrow_for(owner, command, key) else { return false };
        let is_past = |key: &Key<'_>| shard.is_overdue(db, key, self.core.now);
        // Even a read deletes an expired key or field.
        let finds_past = || match key {
            _ if shard.dbs[db].volatile() == 0 && shard.dbs[db].timed_hashes() == 0 => false,
            Some(key) => is_past(&key.key(args)),
            None => uses.iter().any(|used| is_past(&self.core.scratch.hasher.key(args.at(used.index)))),
        };
        let changes_nothing = || command.flags().has(Flags::READONLY) && !finds_past();
        let is_awaited =
            !shard.waiters.is_empty() && key.is_none_or(|key| shard.waiters.waiter(db, key.key(args).bytes, 0).is_some());
        if !((!is_awaited && self.leaves_nothing_but_waiters(&shard)) || changes_nothing()) {
            self.mesh.put_back(owner, shard);
            return false;
        }
        let own = self.core.shard.replace(shard);
        self.run_on_shard(index, command, args, key);
        let shard = std::mem::replace(&mut self.core.shard, own).expect("it was put there above");
        self.mesh.put_back(owner, shard);
        true
    }

    /// The shard of core `owner`, if that core sleeps. Not for a migrating slot: only the shard's own core decides whether the
    /// command is redirected.
    #[inline]
    pub(super) fn borrow_for(&mut self, owner: usize, command: &'static Registered, key: Option<KeyHint>) -> Option<Box<Shard>> {
        let shard = self.mesh.borrow(owner)?;
        // Keys may have left the shard under a map that is newer than this core's.
        self.follow_slots();
        if !self.may_be_elsewhere(command, key) {
            return Some(shard);
        }
        self.mesh.put_back(owner, shard);
        None
    }

    /// Whether a write to `shard` needs no follow-up work (logging, replication, snapshots, notifications) and no eviction.
    pub(super) fn leaves_nothing(&self, shard: &Shard) -> bool {
        shard.waiters.is_empty() && self.leaves_nothing_but_waiters(shard)
    }

    /// Like [`Engine::leaves_nothing`], except that clients may be blocked on keys of the shard.
    pub(super) fn leaves_nothing_but_waiters(&self, shard: &Shard) -> bool {
        let is_special = NodeSpecial { memory_limited: false, ..self.special }.any();
        let has_room = !self.special.memory_limited || memory::used() <= self.core.config.maxmemory;
        !shard.effects.enabled && !shard.is_cutting() && !shard.tracking.is_used() && !is_special && has_room
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::Cluster;
    use crate::config::Config;
    use crate::dispatch::block::tests::blpop;
    use crate::dispatch::mesh::{Doorbell, meshes};
    use crate::dispatch::route::{KeyHint, only_key};
    use crate::exchange::slots::NewestSlots;
    use crate::persistence::segment::testing::groups;
    use crate::reactor::Wake;
    use crate::simulation::node::{REGISTRY, lone_engine, run_on};
    use kvshard::Shard;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;
    use std::sync::Arc;

    fn is_left_after(change: impl FnOnce(&mut Shard)) -> bool {
        let (mut engine, _to_peers) = lone_engine();
        engine.mesh = meshes(2, Arc::new([(); 2].map(|()| Doorbell::new(Wake::simulated())).into())).remove(0);
        change(engine.core.shard.as_mut().expect("nothing is lent"));
        engine.leave_shard()
    }

    /// The read would remove the key, and the sleeping core would not log that.
    #[test]
    fn an_expired_key_is_not_read_on_a_borrowed_shard() {
        for (now, is_read) in [(1, true), (1000, false)] {
            let ((mut engine, _to_peers), (mut owner, _its_peers)) = (lone_engine(), lone_engine());
            let mut meshes = meshes(2, Arc::new([(); 2].map(|()| Doorbell::new(Wake::simulated())).into()));
            (owner.mesh, engine.mesh) = (meshes.remove(1), meshes.remove(0));
            let shard = owner.core.shard.as_mut().expect("nothing is lent");
            run_on(shard, "SET a 1 PXAT 5");
            shard.effects.enabled = true;
            let key = shard.hasher.key(b"a");
            let hint = KeyHint { at: 1, slot: key.slot, place: key.place };
            assert!(owner.leave_shard() && owner.mesh.sleep());
            let ((index, _), args) = (engine.inner_client(ClientId(1)), ArgsBuf::from_line("GET a"));
            (engine.core.now, engine.pipeline_is_short) = (now, true);
            let get = REGISTRY.find(args.args()).expect("a command");
            assert_eq!(engine.run_asleep(index, 1, get, args.args(), Some(hint), &[]), is_read);
        }
    }

    /// With its old map the borrower would take a key that has just migrated for missing.
    #[test]
    fn a_borrower_judges_by_the_newest_slot_map() {
        let (mut engine, _to_peers) = lone_engine();
        let config = Config { cluster_enabled: true, cluster_single_node: true, ..Config::default() };
        let mut cluster = Cluster::new(1 << 40, 1, Arc::new(config), None);
        let not_serving = cluster.new_map();
        cluster.open(1 << 40, &[]);
        cluster.tick(2 << 40);
        engine.core.slots = Some(cluster.new_map());
        engine.mesh = meshes(2, Arc::new([(); 2].map(|()| Doorbell::new(Wake::simulated())).into())).remove(0);
        assert!(engine.leave_shard() && engine.mesh.sleep());
        let args = ArgsBuf::from_line("GET a");
        let get = REGISTRY.find(args.args()).expect("a command");
        let key = only_key(get, args.args(), &engine.core.scratch.hasher);
        let shard = engine.borrow_for(0, get, key).expect("the slot is served");
        engine.mesh.put_back(0, shard);
        Arc::get_mut(&mut engine.core.node).expect("one core").slots = Some(NewestSlots::new(not_serving));
        assert!(engine.borrow_for(0, get, key).is_none());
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
