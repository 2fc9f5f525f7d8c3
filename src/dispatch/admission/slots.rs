//! Cluster redirection: a command on keys that another node owns gets an error that names that node.
//!
//! Outside a cluster there is no slot map, and the cost is one branch per command. In a cluster, a command whose slot this node
//! serves without conditions costs one bit test. All other commands are checked here.
//!
//! A command is checked when it is read, and again by the core that runs it: the slot may have moved meanwhile, and for a
//! migrating slot only the owning core knows which keys are still present.

use crate::core::Core;
use crate::core::client::Special;
use crate::core::connections::Connections;
use crate::core::registry::{Plan, Registered};
use crate::core::session::Session;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::keys::{KeyHint, linked_by_rules};
use crate::dispatch::queue::ShardLocks;
use crate::exchange::ConnectionId;
use kvcluster::slot_map::{CROSS_SLOT, NOT_YET, SlotAccess, SlotMap, Verdict};
use kvshard::command::{KeyAccess, KeyUse, key_uses};
use kvshard::keyspace::slot::SlotId;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Shard};
use std::borrow::Cow;

/// The keys and kinds of access that a command, or a group that runs as one, needs from the cluster.
struct Needed<'a> {
    keys: Vec<NeededKey<'a>>,
    wanted: SlotAccess,
    /// `cluster-allow-cross-slot`.
    may_span: bool,
}

struct NeededKey<'a> {
    name: Cow<'a, [u8]>,
    slot: SlotId,
    /// The database in which the key is looked up. `None`: the name is not a key and only selects a slot.
    db: Option<usize>,
    may_change: bool,
}

impl<'a> Needed<'a> {
    fn of(view: &CoreView, session: Session, commands: impl Iterator<Item = (&'static Registered, Args<'a>)>) -> Needed<'a> {
        let config = view.config();
        let mut wanted = SlotAccess {
            asks: session.asks,
            reads_replica: session.reads_replica,
            reach: session.reach,
            ..SlotAccess::default()
        };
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
            let may_change = command.is_on_data() && !command.flags().has(Flags::READONLY);
            let is_key = |used: &KeyUse| !used.access.has(KeyAccess::NOT_KEY);
            keys.extend(uses.iter().map(|used| {
                let name = args.at(used.index);
                NeededKey { name: name.into(), slot: SlotId::of_key(name), db: is_key(used).then_some(db), may_change }
            }));
            // While a slot moves key by key, a rule's output would be lost if its destination were on the other node.
            // The source of an atomic migration sends no command that has an output.
            for name in linked_by_rules(command, args, view.hasher()).iter().filter(|_| may_change && !session.imports) {
                let slot = SlotId::of_key(name);
                let holds = uses.iter().any(|used| view.hasher().links().holds(args.at(used.index), name));
                keys.extend((holds && slot == keys[0].slot).then(|| NeededKey {
                    name: name.to_vec().into(),
                    slot,
                    db: Some(db),
                    may_change,
                }));
            }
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
                let existing = self.keys.iter().filter(|key| key.db.is_none_or(|db| exists(db, &key.name))).count();
                let mut changed = self.keys.iter().filter(|key| key.may_change);
                by_keys
                    .refusal(existing, self.keys.len() - existing)
                    .or_else(|| changed.find_map(|key| map.refusal_to_change(&key.name)))
            }
        }
    }
}

fn exists(shard: &Shard, now: i64) -> impl Fn(usize, &[u8]) -> bool {
    move |db, key| shard.living(db, key, now).is_some()
}

/// Whether a command needs the full cluster check: its slot is not served here unconditionally, or it may have several keys.
#[inline]
pub(crate) fn may_be_elsewhere(view: &CoreView, command: &'static Registered, key: Option<KeyHint>) -> bool {
    match (view.slots(), key) {
        (None, _) => false,
        (Some(map), Some(key)) => !map.is_plain(key.slot),
        (Some(_), None) => !command.spec.keys.is_empty() || command.flags().has(Flags::RUNS_QUEUE),
    }
}

/// Whether a client's command runs as if there were no cluster.
#[inline]
pub(crate) fn is_plainly_here(view: &CoreView, connections: &Connections, index: ConnectionId, key: Option<KeyHint>) -> bool {
    let Some(map) = view.slots() else { return true };
    key.is_some_and(|key| map.is_plain(key.slot)) && !connections[index].client.special.has(Special::ASKS)
}

/// Whether a command on one key implies ASKING, and is served. A node that imports a slot gets one for each key.
pub(crate) fn is_import(view: &CoreView, command: &Registered, key: Option<KeyHint>) -> bool {
    let Some((map, key)) = view.slots().zip(key) else { return false };
    let wanted = SlotAccess { asks: true, writes: true, ..SlotAccess::default() };
    command.flags().has(Flags::ASKING) && map.verdict(key.slot, wanted) == Verdict::Serve
}

/// The cluster error for a client's command, if any. Checks that only the shard's own core can make are left to that core.
/// `script_writes`: the command is a script that declares writes.
#[cold]
pub(crate) fn redirection(
    core: &Core,
    locks: &ShardLocks,
    index: ConnectionId,
    command: &'static Registered,
    args: Args<'_>,
    script_writes: bool,
) -> Option<Error> {
    let client = &core.connections[index].client;
    let map = core.view.slots().cloned()?;
    let is_stranger = client.special.has(Special::UNAUTHENTICATED) && !command.flags().has(Flags::NO_AUTH);
    let is_denied = client.special.has(Special::RESTRICTED) && client.may_send(command, args).is_err();
    // The gate refuses the latter two.
    if client.special.has(Special::LOADER) || is_stranger || is_denied {
        return None;
    }
    let queue = client.transaction.as_deref().filter(|transaction| transaction.open).map(|transaction| &transaction.queue);
    let mut needed = match queue.filter(|_| command.flags().has(Flags::RUNS_QUEUE)) {
        Some(queue) => Needed::of(&core.view, client.session, queue.iter().map(|(command, args)| (*command, args.args()))),
        None => Needed::of(&core.view, client.session, [(command, args)].into_iter()),
    };
    needed.wanted.writes |= script_writes;
    let own = |key: &NeededKey<'_>| core.view.hasher().shard_of(key.slot) == core.view.id();
    match core.store.shard() {
        // MIGRATE may hold keys that are not free. A command that waits for its keys is checked again afterwards.
        Some(shard) if needed.keys.iter().all(own) && locks.are_free(needed.keys.iter().map(|key| locks.id(&key.name))) => {
            needed.refusal(&map, exists(shard, core.view.now()))
        }
        _ if matches!(needed.verdict(&map), Verdict::ByKeys(_)) => None,
        _ => needed.refusal(&map, |_, _| true),
    }
}

/// The cluster error, if any, for the commands of a client of any core that are about to run on this core's shard.
#[cold]
pub(crate) fn refusal_of_slot<'a>(
    view: &CoreView,
    store: &Store,
    session: Session,
    mut commands: impl Iterator<Item = (&'static Registered, Args<'a>)> + Clone,
) -> Option<Error> {
    let map = view.slots()?;
    let shard = store.shard()?;
    if session.is_loader {
        return None;
    }
    let refusal = Needed::of(view, session, commands.clone()).refusal(map, exists(shard, view.now()));
    // A read that was admitted before the slot left sees the data as it was then.
    refusal.filter(|error| {
        *error != NOT_YET || commands.any(|(command, _)| command.flags().has(Flags::WRITE) || command.is_script())
    })
}

/// The cluster error, if any, for a transaction that holds all its keys. `exists` tests whether one of them exists in a
/// database.
#[cold]
pub(crate) fn refusal_of_slots<'a>(
    view: &CoreView,
    session: Session,
    commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
    exists: impl Fn(usize, &[u8]) -> bool,
) -> Option<Error> {
    let map = view.slots().filter(|_| !session.is_loader)?;
    Needed::of(view, session, commands).refusal(map, exists)
}
