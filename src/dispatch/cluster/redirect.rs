//! Cluster redirection: a command on keys that another node owns gets an error that names that node.
//!
//! Outside a cluster there is no slot map, and the cost is one branch per command. In a cluster, a command whose slot this node
//! serves without conditions costs one bit test. All other commands are checked here.
//!
//! A command is checked when it is read, and again by the core that runs it: the slot may have moved meanwhile, and for a
//! migrating slot only the owning core knows which keys are still present.
//!
//! The core's other work on slots is here too: it deletes the keys of slots that the node has lost, and keeps track of the keys
//! that an import is still building.

use crate::cluster::slot_map::{CROSS_SLOT, NOT_YET, SlotMap, Verdict, Wanted};
use crate::cluster::slots;
use crate::config::Config;
use crate::core::client::Special;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::dispatch::Engine;
use crate::dispatch::request::gate;
use crate::dispatch::request::keys::{self, KeyHint};
use crate::dispatch::request::stalled::WaitsFor;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use kvshard::command::{KeyAccess, KeyUse, key_uses};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::waiters::Waiter;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Shard};

/// Keys of lost slots that a core deletes per turn: about 0.2 ms of work, for which the clients that it redirects have to wait.
const DROPPED_A_TURN: usize = 200;

/// The keys and kinds of access that a command, or a group that runs as one, needs from the cluster.
struct Needed<'a> {
    keys: Vec<NeededKey<'a>>,
    wanted: Wanted,
    /// `cluster-allow-cross-slot`.
    may_span: bool,
}

struct NeededKey<'a> {
    name: &'a [u8],
    slot: SlotId,
    /// The database in which the key is looked up. `None`: the name is not a key and only selects a slot.
    db: Option<usize>,
}

impl<'a> Needed<'a> {
    fn of(config: &Config, session: Session, commands: impl Iterator<Item = (&'static Registered, Args<'a>)>) -> Needed<'a> {
        let mut wanted =
            Wanted { asks: session.asks, reads_replica: session.reads_replica, reach: session.reach, ..Wanted::default() };
        let (mut keys, mut uses): (Vec<NeededKey<'_>>, Vec<KeyUse>) = (Vec::new(), Vec::new());
        let mut db = session.db as usize;
        for (command, args) in commands {
            uses.clear();
            // Arguments that name no keys are refused where the command runs.
            if key_uses(command.spec, args, &mut uses).is_err() {
                continue;
            }
            wanted.writes |= command.flags().has(Flags::WRITE);
            wanted.asks |= command.flags().has(Flags::ASKING);
            wanted.is_channel |= !uses.is_empty() && command.flags().has(Flags::PUBSUB);
            wanted.moves_keys |= command.plan == Plan::Node && command.flags().has(Flags::WRITE);
            if command.spec.spans_databases && config.database_count() > 1 {
                // Without keys, such a command (SELECT) sets the database for the commands that follow.
                let selected = args.get(1).and_then(parse_i64).and_then(|db| u32::try_from(db).ok());
                match uses.is_empty() {
                    true => db = selected.filter(|db| *db < config.database_count()).map_or(db, |db| db as usize),
                    false => wanted.spans_databases = true,
                }
            }
            let is_key = |used: &KeyUse| !used.access.has(KeyAccess::NOT_KEY);
            keys.extend(uses.iter().map(|used| {
                let name = args.at(used.index);
                NeededKey { name, slot: SlotId::of_key(name), db: is_key(used).then_some(db) }
            }));
        }
        wanted.has_several = keys.iter().any(|key| key.name != keys[0].name);
        Needed { keys, wanted, may_span: config.cluster_allow_cross_slot }
    }

    fn verdict(&self, map: &SlotMap) -> Verdict {
        let Some(first) = self.keys.first().map(|key| key.slot) else { return Verdict::Serve };
        if self.keys.iter().all(|key| key.slot == first) {
            return map.verdict(first, self.wanted);
        }
        if !self.may_span && map.is_served(first) {
            return Verdict::Refuse(CROSS_SLOT);
        }
        let mut slots: Vec<SlotId> = self.keys.iter().map(|key| key.slot).collect();
        slots.sort_unstable();
        slots.dedup();
        let verdicts = slots.into_iter().map(|slot| map.verdict(slot, self.wanted));
        verdicts.reduce(|one, other| if one == Verdict::Serve { other } else { one }).unwrap_or(Verdict::Serve)
    }

    /// The error, if any, that keeps the commands from running here. `exists` tests whether a key exists.
    fn refusal(&self, map: &SlotMap, exists: impl Fn(usize, &[u8]) -> bool) -> Option<Error> {
        match self.verdict(map) {
            Verdict::Serve => None,
            Verdict::Refuse(error) => Some(error),
            Verdict::Later => Some(NOT_YET),
            Verdict::ByKeys(by_keys) => {
                let existing = self.keys.iter().filter(|key| key.db.is_none_or(|db| exists(db, key.name))).count();
                by_keys.refusal(existing, self.keys.len() - existing)
            }
        }
    }
}

fn exists(shard: &Shard, now: i64) -> impl Fn(usize, &[u8]) -> bool {
    move |db, key| shard.living(db, key, now).is_some()
}

impl Engine {
    /// Whether a command needs the full cluster check: its slot is not served here unconditionally, or it may have several keys.
    #[inline]
    pub fn may_be_elsewhere(&self, command: &'static Registered, key: Option<KeyHint>) -> bool {
        match (self.core.slots(), key) {
            (None, _) => false,
            (Some(map), Some(key)) => !map.is_plain(key.slot),
            (Some(_), None) => !command.spec.keys.is_empty() || command.flags().has(Flags::RUNS_QUEUE),
        }
    }

    /// Whether a client's command runs as if there were no cluster.
    #[inline]
    pub fn is_plainly_here(&self, index: ConnectionId, key: Option<KeyHint>) -> bool {
        let Some(map) = self.core.slots() else { return true };
        key.is_some_and(|key| map.is_plain(key.slot)) && !self.core.connections[index].client.special.has(Special::ASKS)
    }

    /// As [`Engine::command`], in a cluster: it may be for another node, or follow ASKING.
    pub fn command_in_cluster(
        &mut self,
        index: ConnectionId,
        found: Option<&'static Registered>,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let asks = self.core.connections[index].client.special.has(Special::ASKS);
        if asks {
            self.core.connections[index].client.begin_asked();
        }
        let is_judged = |command: &&'static Registered| {
            self.may_be_elsewhere(command, key) && !self.is_import(command, key) && gate::check_form(command, args).is_ok()
        };
        let refused = found.filter(is_judged).and_then(|command| Some((command, self.redirection(index, command, args)?)));
        let started = match refused {
            None => self.command(index, found, args, key, uses),
            Some((_, NOT_YET)) => {
                self.stalled.add(index, &mut self.core.connections[index], WaitsFor::Room);
                false
            }
            Some((command, error)) => {
                self.redirect(index, command, &error);
                true
            }
        };
        if let Some(connection) = self.core.connections.get_mut(index).filter(|_| asks) {
            connection.client.end_asked(started);
        }
        started
    }

    /// Whether a command on one key implies ASKING, and is served. A node that imports a slot gets one for each key.
    fn is_import(&self, command: &Registered, key: Option<KeyHint>) -> bool {
        let Some((map, key)) = self.core.slots().zip(key) else { return false };
        let wanted = Wanted { asks: true, writes: true, ..Wanted::default() };
        command.flags().has(Flags::ASKING) && map.verdict(key.slot, wanted) == Verdict::Serve
    }

    /// The cluster error for a client's command, if any. Checks that only the shard's own core can make are left to that core.
    #[cold]
    fn redirection(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) -> Option<Error> {
        let reads_replica = self.core.connections[index].client.session.reads_replica;
        let script_writes = reads_replica && command.is_script() && self.script_declares_writes(command, args);
        let (client, map) = (&self.core.connections[index].client, self.core.slots().cloned()?);
        let is_stranger = client.special.has(Special::UNAUTHENTICATED) && !command.flags().has(Flags::NO_AUTH);
        let is_denied = client.special.has(Special::RESTRICTED) && client.may_send(command, args).is_err();
        // The gate refuses the latter two.
        if client.special.has(Special::LOADER) || is_stranger || is_denied {
            return None;
        }
        let queue = client.transaction.as_deref().filter(|transaction| transaction.open).map(|transaction| &transaction.queue);
        let mut needed = match queue.filter(|_| command.flags().has(Flags::RUNS_QUEUE)) {
            Some(queue) => {
                Needed::of(&self.core.config, client.session, queue.iter().map(|(command, args)| (*command, args.args())))
            }
            None => Needed::of(&self.core.config, client.session, [(command, args)].into_iter()),
        };
        needed.wanted.writes |= script_writes;
        let own = |key: &NeededKey<'_>| self.core.scratch.hasher.shard_of(key.slot) == self.core.id;
        match &self.core.shard {
            // MIGRATE may hold keys that are not free. A command that waits for its keys is checked again afterwards.
            Some(shard)
                if needed.keys.iter().all(own) && self.locks.are_free(needed.keys.iter().map(|key| self.locks.id(key.name))) =>
            {
                needed.refusal(&map, exists(shard, self.core.now))
            }
            _ => needed.refusal(&map, |_, _| true),
        }
    }

    /// The cluster error, if any, for the commands of a client of any core that are about to run on this core's shard.
    #[cold]
    pub fn refusal_of_slot<'a>(
        &self,
        session: Session,
        mut commands: impl Iterator<Item = (&'static Registered, Args<'a>)> + Clone,
    ) -> Option<Error> {
        let (map, shard) = (self.core.slots()?, self.core.shard.as_deref()?);
        if session.is_loader {
            return None;
        }
        let refusal = Needed::of(&self.core.config, session, commands.clone()).refusal(map, exists(shard, self.core.now));
        // A read that was admitted before the slot left sees the data as it was then.
        refusal.filter(|error| {
            *error != NOT_YET || commands.any(|(command, _)| command.flags().has(Flags::WRITE) || command.is_script())
        })
    }

    /// The cluster error, if any, for an operation that holds all its keys. `exists` tests whether one of them exists in a
    /// database.
    #[cold]
    pub fn refusal_of_slots<'a>(
        &self,
        session: Session,
        commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
        exists: impl Fn(usize, &[u8]) -> bool,
    ) -> Option<Error> {
        let map = self.core.slots().filter(|_| !session.is_loader)?;
        Needed::of(&self.core.config, session, commands).refusal(map, exists)
    }

    /// Replies with a cluster error. If the command belongs to a transaction, none of the transaction runs.
    #[cold]
    fn redirect(&mut self, index: ConnectionId, command: &'static Registered, error: &Error) {
        self.core.counters.commands[command.index].rejected += 1;
        let client = &mut self.core.connections[index].client;
        if command.flags().has(Flags::RUNS_QUEUE) {
            let watched = client.transaction.take().map(|transaction| transaction.watched).unwrap_or_default();
            client.special.set(Special::TRANSACTION, false);
            let id = client.id();
            self.forget_watched(id, &watched);
        } else if let Some(transaction) = &mut client.transaction {
            transaction.failed |= transaction.open;
        }
        self.reply_with(index, |reply| reply.error(error));
    }

    // ---- a new map ----

    /// Switches to the newest slot map.
    #[inline]
    pub fn follow_slots(&mut self) {
        if let (Some(newest), Some(own)) = (&self.core.node.slots, self.core.slots())
            && newest.version() != own.version
        {
            self.core.adopt_slots();
        }
    }

    /// After the slot map has changed, unblocks or unsubscribes the clients whose keys or channels are in slots that this node
    /// has lost.
    pub fn send_away(&mut self) {
        if self.core.shard.is_none() || !self.core.take_slot_change() {
            return;
        }
        let (Some(map), Some(shard)) = (self.core.slots().cloned(), &mut self.core.shard) else { return };
        let refusal = |waiter: &Waiter| {
            let key = kvshard::keyspace::waiters::awaited_keys(waiter.spec, waiter.args.args()).first().copied()?;
            map.refusal_to_wait(SlotId::of_key(waiter.args.args().at(key)), Wanted { writes: true, ..Wanted::default() })
        };
        for waiter in shard.waiters.all() {
            if let Some(error) = refusal(&waiter)
                && waiter.claim()
            {
                shard.waiters.remove(waiter.client);
                self.core.released.push((waiter, error));
            }
        }
        self.cluster.arriving_keys.retain(|key| map.is_importing(SlotId::of_key(key)));
        self.core.leave_channels(|channel| !map.has_channels(SlotId::of_key(channel)));
        self.answer_released();
    }

    // ---- for the peers executor ----

    /// Reports to the peers executor the slots in which this core has keys.
    pub fn tell_slots(&mut self) {
        let (own, node) = (self.core.own_slots(slots::all()), self.core.node.clone());
        self.with_shard_or_later(move |shard| {
            let slots = own.iter().zip(shard.count_in_slots(&own)).filter(|(_, keys)| *keys > 0).map(|(slot, _)| *slot);
            node.replication.tell(ToPeers::SlotsWithKeys(slots.collect()));
        });
    }

    /// Schedules the deletion of the keys in `slots`; each turn deletes some.
    pub fn drop_keys(&mut self, slots: &[SlotId]) {
        self.cluster.slots_to_drop.extend(self.core.own_slots(slots.iter().copied()));
    }

    /// Deletes all keys of the node at once, and reports that to the peers executor.
    pub fn drop_all_keys(&mut self) {
        self.with_all_shards(|core, shards| {
            for slot in slots::all() {
                let dropped = shards[core.scratch.hasher.shard_of(slot)].drop_slot(slot, usize::MAX);
                core.count_dirty(dropped as u64);
            }
            core.node.replication.tell(ToPeers::AllKeysDropped);
            None
        });
    }

    /// Remembers the keys that the source of a slot migration builds with several commands. If such a key were evicted, the next
    /// command would create it again, with only a part of its value.
    #[cold]
    pub fn note_import(&mut self, command: &'static Registered, args: Args<'_>) {
        // A whole value comes in a command that implies ASKING.
        let Some(map) = self.core.slots().filter(|_| !command.flags().has(Flags::ASKING)) else { return };
        let keys = keys::keys(command, args).into_iter().filter(|key| map.is_importing(SlotId::of_key(key)));
        self.cluster.arriving_keys.extend(keys.map(Box::from));
    }

    /// Fails the slot migrations to this node, because it has deleted keys that their sources will not send again.
    #[cold]
    pub fn fail_imports(&mut self, why: &'static str) {
        self.cluster.arriving_keys.clear();
        if self.core.slots().is_some() {
            self.core.node.replication.tell(ToPeers::FailImports(why));
        }
    }

    /// Deletes some keys of the slots in `slots_to_drop`. The core sleeps briefly between two calls, so that threads that wake on
    /// its CPU need not wait for the scheduler's next tick.
    pub fn go_on_dropping(&mut self) {
        if self.cluster.slots_to_drop.is_empty() || !self.locks.is_quiet() {
            return;
        }
        let (mut left, map) = (DROPPED_A_TURN, self.core.slots().cloned());
        let Some(shard) = &mut self.core.shard else { return };
        while let Some(slot) = self.cluster.slots_to_drop.last().copied().filter(|_| left > 0) {
            // The node may have regained the slot.
            let stays = map.as_ref().is_some_and(|map| map.has_keys(slot));
            let dropped = if stays { 0 } else { shard.drop_slot(slot, left) };
            left -= dropped;
            if left > 0 {
                self.cluster.slots_to_drop.pop();
            }
        }
        self.core.count_dirty((DROPPED_A_TURN - left) as u64);
        self.after_upkeep();
    }
}
