//! One shard's locks: which keys are lent to operations that span shards, and who waits for them.
//!
//! # Rules
//!
//! An operation asks each of its shards once, in parallel, for all its keys there. A shard grants all or nothing. In a conflict
//! the older operation (smaller ticket) waits; the younger is refused, returns its other grants and retries with its old ticket
//! (wait-die). Only older operations wait for younger ones, so there is no cycle, and the oldest always makes progress. A waiting
//! operation is also refused if it would end up waiting for an older one that was granted or queued ahead of it
//! ([`Locks::reconsider`]).
//!
//! Lent keys are not in the shard's tables. (Where each shard runs its own part of an operation they stay there, untouched: see
//! [`apart`](super::apart).) Commands that need one are parked and run, in order, when it is back, before any waiting operation is
//! granted. A command that shares a key with a parked one is parked too, so per-key order holds. While a cut holds keys
//! ([`unsaved`](crate::dispatch::unsaved)), so is one that shares its client: a save must not change the order within a pipeline.

use super::{LockRequest, Scope};
use crate::core::registry::Registered;
use crate::dispatch::mesh::{Item, Job, OperationId};
use crate::dispatch::route;
use crate::exchange::phase::Phase;
use hashbrown::{HashMap, HashSet};
use kvshard::Args;
use kvshard::command::ArgsBuf;
use kvshard::keyspace::{ClientId, KeyName};
use std::collections::{BTreeMap, VecDeque};
use std::hash::Hash;

/// The holder of [`Locks::lock_for_cut`]. It is older than every operation, so none waits for it while holding other shards.
pub const CUT_TICKET: u64 = 0;

#[derive(Default)]
#[cfg_attr(test, derive(Clone))]
pub struct Locks {
    /// Maps each lent key to the ticket that holds it.
    held: HashMap<KeyName, u64>,
    /// The whole shard is lent to this ticket.
    claimed: Option<u64>,
    /// Number of the last save (before shutdown) during which the shard stays claimed although it is back in place.
    frozen: Option<u32>,
    waiting: BTreeMap<u64, LockRequest>,
    parked: VecDeque<Parked>,
    /// Keys of parked commands, with how many commands need them.
    parked_keys: HashMap<Box<[u8]>, usize>,
    /// The same for their clients.
    parked_clients: HashMap<ClientId, usize>,
    /// Number of keys that [`CUT_TICKET`] holds.
    held_by_cut: usize,
    /// Number of parked commands and jobs that need every key in place.
    parked_whole: usize,
    /// The youngest holder when the first of these was parked: see [`Locks::is_draining`].
    awaited_ticket: Option<u64>,
}

/// A command or job that waits for lent keys to be returned.
#[cfg_attr(test, derive(Clone))]
pub enum Parked {
    Command {
        item: Item,
        args: ArgsBuf,
        /// The keys that the command names.
        keys: Vec<Box<[u8]>>,
        /// The command needs every key of the shard in place (a scan).
        whole: bool,
    },
    Job {
        operation: OperationId,
        position: usize,
        job: Job,
        /// The job needs every key of the shard in place.
        whole: bool,
    },
}

impl Parked {
    fn is_whole(&self) -> bool {
        match self {
            Parked::Command { whole, .. } | Parked::Job { whole, .. } => *whole,
        }
    }
}

fn count_down<K: Hash + Eq>(counts: &mut HashMap<K, usize>, of: &K) {
    match counts.get_mut(of) {
        Some(count @ 2..) => *count -= 1,
        _ => _ = counts.remove(of),
    }
}

/// State of one pass over the parked queue, oldest first.
#[derive(Default)]
pub struct Sweep {
    /// Number of items at the front of the queue that stay parked; `keys` holds their keys. Later commands on these keys stay
    /// parked too, to preserve order.
    stay: usize,
    keys: HashSet<Box<[u8]>>,
    clients: HashSet<ClientId>,
}

/// What a shard answers an operation that has asked for keys.
pub enum Decision {
    /// The operation holds the locks now.
    Granted(LockRequest),
    /// The answer follows when the locks have changed; see [`Locks::reconsider`].
    Waits,
    Refused(OperationId),
}

impl Locks {
    /// Nothing is lent and nobody waits: the usual case, in which no key needs to be looked up here.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.held.is_empty() && self.claimed.is_none() && self.parked.is_empty()
    }

    /// Whether a command has to be parked because a key that it needs is lent, or is needed by a parked command.
    #[inline]
    pub fn blocks(&self, command: &'static Registered, args: Args<'_>) -> bool {
        !self.is_quiet() && self.has_locked(command, args)
    }

    #[cold]
    fn has_locked(&self, command: &'static Registered, args: Args<'_>) -> bool {
        let is_locked = |key: &[u8]| self.held.contains_key(key) || self.parked_keys.contains_key(key);
        self.claimed.is_some() || route::is_about_all(command, args) || route::keys(command, args).into_iter().any(is_locked)
    }

    /// Whether a client's next command has to wait for its parked ones, whatever its keys.
    #[inline]
    pub fn holds_up(&self, client: ClientId) -> bool {
        self.held_by_cut > 0 && self.parked_clients.contains_key(&client)
    }

    /// Whether a command on these keys can run now: none of them is locked or needed by a parked command.
    pub fn are_free<'a>(&self, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
        let is_locked = |key: &[u8]| self.held.contains_key(key) || self.parked_keys.contains_key(key);
        self.is_quiet() || (self.claimed.is_none() && !keys.any(is_locked))
    }

    /// Whether individual keys of the shard are locked.
    pub fn lends_keys(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a key is locked.
    pub fn holds(&self, key: &[u8]) -> bool {
        self.held.contains_key(key)
    }

    /// Parks a command. `args`: its arguments.
    pub fn park_command(&mut self, item: Item, args: Args<'_>) {
        let keys = route::keys(item.command, args).into_iter().map(Box::from).collect();
        self.park(Parked::Command { item, args: args.to_buf(), keys, whole: route::is_about_all(item.command, args) });
    }

    pub fn park(&mut self, parked: Parked) {
        if self.parked_whole == 0 && parked.is_whole() {
            self.awaited_ticket = self.held.values().copied().max();
        }
        self.parked_whole += usize::from(parked.is_whole());
        if let Parked::Command { item, keys, .. } = &parked {
            *self.parked_clients.entry(item.session.client).or_default() += 1;
            for key in keys {
                *self.parked_keys.entry(key.clone()).or_default() += 1;
            }
        }
        self.parked.push_back(parked);
    }

    /// An operation asks for what it needs of this shard.
    pub fn request(&mut self, request: LockRequest) -> Decision {
        match self.youngest_rule(&request) {
            Rule::Free => self.grant(request),
            Rule::OlderThanAll => {
                self.waiting.insert(request.ticket, request);
                Decision::Waits
            }
            Rule::Younger => Decision::Refused(request.from),
        }
    }

    /// Whether no more keys are lent, so that what is parked for all keys does not starve. That begins only when the holders it
    /// has found are gone: one may be a huge MIGRATE, for which other operations must not wait.
    fn is_draining(&self) -> bool {
        self.parked_whole > 0 && self.held.values().all(|&ticket| Some(ticket) > self.awaited_ticket)
    }

    fn youngest_rule(&self, request: &LockRequest) -> Rule {
        let mut rule = Rule::Free;
        let mut meet = |ticket: u64| {
            if ticket < request.ticket {
                rule = Rule::Younger;
            } else if rule == Rule::Free && ticket > request.ticket {
                rule = Rule::OlderThanAll;
            }
        };
        self.claimed.iter().for_each(|&ticket| meet(ticket));
        if self.is_draining() {
            self.held.values().for_each(|&ticket| meet(ticket));
        }
        match &request.scope {
            Scope::Shard => {
                self.held.values().for_each(|&ticket| meet(ticket));
                self.waiting.range(..request.ticket).for_each(|(&ticket, _)| meet(ticket));
            }
            Scope::Keys { keys, .. } => {
                for key in keys.iter() {
                    self.held.get(key).into_iter().for_each(|&ticket| meet(ticket));
                    if self.parked_keys.contains_key(&key[..]) {
                        // The parked command waits for some holder; to wait behind it is to wait for any of them.
                        self.held.values().for_each(|&ticket| meet(ticket));
                    }
                }
                let older = self.waiting.range(..request.ticket);
                older.filter(|(_, other)| overlaps(&other.scope, keys)).for_each(|(&ticket, _)| meet(ticket));
            }
        }
        rule
    }

    /// Lends the whole shard to the youngest operation. Nothing of the shard may be lent already.
    pub fn claim(&mut self, ticket: u64) {
        assert!(self.claimed.is_none() && self.held.is_empty(), "the shard is in place, with all of its keys");
        self.claimed = Some(ticket);
    }

    /// Locks a key ahead of all who wait for it; the cut waits for nobody, so this closes no cycle. False: the key is locked
    /// already, or something parked waits for all locked keys, and further ones would starve it.
    pub fn lock_for_cut(&mut self, key: &[u8]) -> bool {
        let is_awaited = self.lends_keys() && self.parked_whole > 0;
        let is_locked = self.claimed.is_none() && !is_awaited && self.held.try_insert(key.into(), CUT_TICKET).is_ok();
        self.held_by_cut += usize::from(is_locked);
        is_locked
    }

    /// The keys of the parked commands, in order.
    pub fn parked_keys(&self) -> Vec<Box<[u8]>> {
        let keys = self.parked.iter().filter_map(|parked| match parked {
            Parked::Command { keys, .. } => Some(keys),
            Parked::Job { .. } => None,
        });
        keys.flatten().cloned().collect()
    }

    /// Removes and returns all parked commands and jobs, in order.
    pub fn take_parked(&mut self) -> VecDeque<Parked> {
        (self.parked_whole, self.parked_keys, self.parked_clients) = Default::default();
        std::mem::take(&mut self.parked)
    }

    /// Refuses all operations that wait.
    pub fn refuse_waiting(&mut self) -> Vec<OperationId> {
        std::mem::take(&mut self.waiting).into_values().map(|request| request.from).collect()
    }

    fn grant(&mut self, request: LockRequest) -> Decision {
        match &request.scope {
            Scope::Shard => self.claimed = Some(request.ticket),
            Scope::Keys { keys, .. } => {
                for key in keys.iter() {
                    let before = self.held.insert(KeyName::from_slice(key), request.ticket);
                    assert!(before.is_none(), "a key is locked once");
                }
            }
        }
        Decision::Granted(request)
    }

    /// Unlocks keys; their entries are in place.
    pub fn release_keys(&mut self, ticket: u64, keys: &[KeyName]) {
        for key in keys {
            let holder = self.held.remove(key);
            assert_eq!(holder, Some(ticket), "who gives a key back has locked it");
            self.held_by_cut -= usize::from(ticket == CUT_TICKET);
        }
    }

    /// Unlocks the returned shard. With `freeze`, leaves it claimed during the last save of that number.
    pub fn release_shard(&mut self, ticket: u64, freeze: Option<u32>) {
        assert_eq!(self.claimed, Some(ticket), "who gives a shard back has claimed it");
        self.frozen = freeze;
        if self.frozen.is_none() {
            self.claimed = None;
        }
    }

    #[inline]
    pub fn is_frozen(&self) -> bool {
        self.frozen.is_some()
    }

    /// Frees the shard if the last save for which it was frozen is over; true if it did.
    pub fn thaw(&mut self, phase: Phase) -> bool {
        let thaws = self.frozen.is_some_and(|save| phase != Phase::LastSave(save));
        if thaws {
            (self.frozen, self.claimed) = (None, None);
        }
        thaws
    }

    /// Removes the next parked command or job that can run now, in order. Run each one before calling again, as running it may
    /// lend keys that the next one needs; repeat until `None`. `sweep` remembers the items that were skipped.
    pub fn next_runnable(&mut self, sweep: &mut Sweep) -> Option<Parked> {
        if self.frozen.is_some() {
            // Jobs only look at the shard, which is in place.
            let job = self.parked.iter().position(|parked| matches!(parked, Parked::Job { .. }))?;
            let job = self.parked.remove(job);
            self.forget_parked(job.as_ref()?);
            return job;
        }
        while self.claimed.is_none() {
            let stays = match self.parked.get(sweep.stay)? {
                Parked::Job { whole, .. } => *whole && !self.held.is_empty(),
                Parked::Command { item, .. } if sweep.clients.contains(&item.session.client) => true,
                Parked::Command { keys, whole, .. } => {
                    let is_held = |key: &[u8]| self.held.contains_key(key) || sweep.keys.contains(key);
                    (*whole && (!self.held.is_empty() || sweep.stay > 0)) || keys.iter().any(|key| is_held(key))
                }
            };
            if !stays {
                let runnable = self.parked.remove(sweep.stay);
                self.forget_parked(runnable.as_ref()?);
                return runnable;
            }
            if let Some(Parked::Command { item, keys, .. }) = self.parked.get(sweep.stay) {
                sweep.clients.extend((self.held_by_cut > 0).then_some(item.session.client));
                sweep.keys.extend(keys.iter().cloned());
            }
            sweep.stay += 1;
        }
        None
    }

    fn forget_parked(&mut self, parked: &Parked) {
        self.parked_whole -= usize::from(parked.is_whole());
        let Parked::Command { item, keys, .. } = parked else { return };
        keys.iter().for_each(|key| count_down(&mut self.parked_keys, key));
        count_down(&mut self.parked_clients, &item.session.client);
    }

    /// Re-evaluates the waiting operations, oldest first, after the locks have changed. Grants those that no longer conflict, and
    /// refuses those that would now wait for an older operation (one that was granted or queued ahead of them). Without that
    /// refusal two operations could deadlock.
    pub fn reconsider(&mut self) -> Vec<Decision> {
        let mut decisions = Vec::new();
        let tickets: Vec<u64> = self.waiting.keys().copied().collect();
        for ticket in tickets {
            let Some(rule) = self.waiting.get(&ticket).map(|request| self.youngest_rule(request)) else { continue };
            if rule == Rule::OlderThanAll {
                continue;
            }
            let request = self.waiting.remove(&ticket).expect("just looked at");
            decisions.push(if rule == Rule::Free { self.grant(request) } else { Decision::Refused(request.from) });
        }
        decisions
    }
}

#[cfg(test)]
impl Locks {
    /// Nothing is locked, and nothing waits.
    pub fn is_at_rest(&self) -> bool {
        self.is_quiet() && self.waiting.is_empty() && self.parked_keys.is_empty() && self.parked_whole == 0
    }

    /// Hashes the state for comparison; a parked command is identified by its connection.
    pub fn hash_state(&self, hasher: &mut impl std::hash::Hasher) {
        let held: BTreeMap<_, _> = self.held.iter().collect();
        let waiting: Vec<_> = self.waiting.keys().collect();
        let index = |parked: &Parked| match parked {
            Parked::Command { item, .. } => Some(item.origin.index),
            Parked::Job { .. } => None,
        };
        let parked: Vec<_> = self.parked.iter().map(index).collect();
        (held, self.claimed, self.frozen, waiting, parked, self.awaited_ticket).hash(hasher);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    Free,
    OlderThanAll,
    Younger,
}

fn overlaps(scope: &Scope, keys: &[KeyName]) -> bool {
    match scope {
        Scope::Shard => true,
        Scope::Keys { keys: others, .. } => others.iter().any(|other| keys.contains(other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::config::Mode;
    use crate::core::registry::Registry;
    use crate::core::session::Session;
    use crate::dispatch::mesh::{NewItem, Origin};

    struct Bench {
        registry: Registry,
        locks: Locks,
    }

    impl Bench {
        fn new() -> Bench {
            Bench { registry: commands::registry(Mode::Standalone), locks: Locks::default() }
        }

        fn park(&mut self, line: &str) {
            let args = ArgsBuf::from_line(line);
            let command = self.registry.find(args.args()).expect("a command");
            let origin = Origin { core: 0, index: 0, generation: 0, place: 0 };
            let item = Item::alone(NewItem { origin, session: Session::NOBODY, command, may_block: false, key: None });
            self.locks.park_command(item, args.args());
        }

        fn lock(&mut self, ticket: u64, keys: &[&str]) -> bool {
            let mut keys: Vec<KeyName> = keys.iter().map(|key| key.as_bytes().into()).collect();
            keys.sort();
            let from = OperationId { core: 0, index: ticket as u32, generation: 0 };
            let scope = Scope::Keys { keys: keys.into(), db: Some(0) };
            let request = LockRequest { from, ticket, scope, lends: true, check_watch: None };
            matches!(self.locks.request(request), Decision::Granted(_))
        }

        fn unlock(&mut self, ticket: u64, key: &str) {
            self.locks.release_keys(ticket, &[key.as_bytes().into()]);
        }

        /// The next parked command that runs.
        fn next(&mut self, sweep: &mut Sweep) -> Option<String> {
            match self.locks.next_runnable(sweep)? {
                Parked::Command { args, .. } => {
                    Some(args.args().iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect::<Vec<_>>().join(" "))
                }
                Parked::Job { .. } => Some("job".to_owned()),
            }
        }
    }

    #[test]
    fn parked_commands_run_in_order_as_far_as_their_keys_are_here() {
        let mut bench = Bench::new();
        assert!(bench.lock(1, &["a"]) && bench.lock(2, &["b"]));
        for line in ["SET a 1", "MSET a 2 b 2", "SET b 3", "SET c 4", "SCAN 0", "SET a 5"] {
            bench.park(line);
        }
        bench.unlock(1, "a");
        bench.unlock(2, "b");
        assert!(!bench.locks.is_quiet(), "what is parked comes first");
        assert!(bench.lock(2, &["b"]));
        let mut sweep = Sweep::default();
        let ran: Vec<_> = std::iter::from_fn(|| bench.next(&mut sweep)).collect();
        // SET b 3 stands behind MSET, which waits for b, and SET a 5 behind MSET as well.
        assert_eq!(ran, ["SET a 1", "SET c 4"]);
        bench.unlock(2, "b");
        let mut sweep = Sweep::default();
        let ran: Vec<_> = std::iter::from_fn(|| bench.next(&mut sweep)).collect();
        assert_eq!(ran, ["MSET a 2 b 2", "SET b 3", "SCAN 0", "SET a 5"]);
        assert!(bench.locks.is_quiet() && bench.locks.parked_keys.is_empty() && bench.locks.parked_whole == 0);
    }

    #[test]
    fn a_parked_scan_neither_makes_operations_wait_for_a_long_one_nor_starves() {
        let mut bench = Bench::new();
        assert!(bench.lock(1, &["huge"]));
        bench.park("SCAN 0");
        assert!(bench.lock(2, &["a"]));
        bench.unlock(1, "huge");
        bench.park("SCAN 1");
        assert!(!bench.lock(3, &["b"]) && !bench.locks.lock_for_cut(b"c"));
        bench.unlock(2, "a");
        assert_eq!(bench.next(&mut Sweep::default()).as_deref(), Some("SCAN 0"));
    }

    /// Regression: the first of two parked pushes woke a BLMOVE, which borrowed the key at once, but the second push ran anyway.
    #[test]
    fn a_key_that_is_lent_meanwhile_keeps_the_next_command_parked() {
        let mut bench = Bench::new();
        assert!(bench.lock(1, &["a"]));
        bench.park("RPUSH a 1");
        bench.park("RPUSH a 2");
        bench.unlock(1, "a");
        let mut sweep = Sweep::default();
        assert_eq!(bench.next(&mut sweep).as_deref(), Some("RPUSH a 1"));
        assert!(bench.lock(2, &["a"]));
        assert_eq!(bench.next(&mut sweep), None);
        bench.unlock(2, "a");
        assert_eq!(bench.next(&mut Sweep::default()).as_deref(), Some("RPUSH a 2"));
    }
}
