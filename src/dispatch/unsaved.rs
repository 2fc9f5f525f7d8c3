//! Writes to large values that a cut has not saved yet. The shard would encode such a value in one step before it changes, and all
//! clients of the core would wait. Instead the key is locked while it is encoded a slice per turn, and only its own clients wait.
//!
//! The cut does not depend on this: a change that comes another way (expiry, a key that a script has not declared) is only slower.

use super::Engine;
use super::lending::locks::CUT_TICKET;
use super::lending::{Keys, Release, Returned, Scope};
use super::route;
use crate::core::registry::Registered;
use kvshard::keyspace::{ClientId, KeyName};
use kvshard::{Args, Flags};
use std::collections::VecDeque;

/// No key is locked for this long after an operation has asked for the whole shard. It asks again within that time, and would
/// starve while one large key after the other is locked.
const RESTRAINT_MS: u64 = 10;

#[derive(Default)]
pub struct Unsaved {
    /// The locked keys, in order.
    keys: VecDeque<KeyName>,
    /// When the whole shard was last asked for during a cut, milliseconds since 1970.
    shard_wanted_ms: Option<i64>,
}

impl Unsaved {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}

impl Engine {
    #[inline]
    pub(super) fn is_cutting(&self) -> bool {
        self.core.shard.as_ref().is_some_and(|shard| shard.is_cutting())
    }

    /// Whether a command for this core's shard has to be parked.
    #[inline]
    pub(super) fn has_to_park(&mut self, client: ClientId, command: &'static Registered, args: Args<'_>) -> bool {
        self.lock_unsaved(command, args);
        self.locks.blocks(command, args) || self.locks.holds_up(client)
    }

    /// Locks the large, unsaved keys that a command may change.
    #[inline]
    pub(super) fn lock_unsaved(&mut self, command: &'static Registered, args: Args<'_>) {
        if self.is_cutting() && !command.flags().has(Flags::READONLY) {
            match command.spec.only_key_at() {
                Some(at) => args.get(at).into_iter().for_each(|key| self.lock_if_unsaved(key)),
                None => route::keys(command, args).into_iter().for_each(|key| self.lock_if_unsaved(key)),
            }
        }
    }

    /// The same for an operation. Lending an entry counts as a change.
    pub(super) fn lock_unsaved_of(&mut self, scope: &Scope) {
        match scope {
            _ if !self.is_cutting() => {}
            Scope::Keys { keys, .. } => keys.iter().for_each(|key| self.lock_if_unsaved(key)),
            Scope::Shard => self.unsaved.shard_wanted_ms = Some(self.core.now),
        }
    }

    /// The same for the commands that were parked while the shard was lent, perhaps for the cut itself.
    pub(super) fn lock_unsaved_of_parked(&mut self) {
        if self.is_cutting() {
            self.locks.parked_keys().iter().for_each(|key| self.lock_if_unsaved(key));
        }
    }

    #[inline(never)]
    fn lock_if_unsaved(&mut self, key: &[u8]) {
        let may_lock = self.unsaved.shard_wanted_ms.is_none_or(|at_ms| at_ms.abs_diff(self.core.now) > RESTRAINT_MS);
        if may_lock && self.core.shard.as_ref().is_some_and(|shard| shard.owes_large(key)) && self.locks.lock_for_cut(key) {
            self.unsaved.keys.push_back(key.into());
        }
    }

    /// Encodes a slice of the key that was locked first, and unlocks it after the last. Call this once a turn. It does not wait
    /// for the disk, so the lock ends whatever becomes of the save.
    #[inline]
    pub(super) fn go_on_with_unsaved(&mut self) {
        let Some(key) = self.unsaved.keys.front() else { return };
        if !self.core.shard.as_mut().expect("a shard with locked keys is in place").cut_ahead(key) {
            let keys: Keys = self.unsaved.keys.pop_front().into_iter().collect();
            self.release(Release::new(CUT_TICKET, Returned::Locks { keys, share: None }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::persistence::Saving;
    use crate::simulation::node::{lone_engine, run_on};
    use kvshard::command::ArgsBuf;
    use kvshard::effects::write_command;
    use kvshard::keyspace::Value;

    const ELEMENTS: usize = 10_000;

    /// A core with two large lists, which has just lent its shard for a cut.
    fn saving() -> Engine {
        let (mut engine, _to_peers) = lone_engine();
        engine.core.node.persistence.open();
        for key in ["large", "second"] {
            run_on(engine.core.shard.as_mut().expect("nothing is lent"), &format!("RPUSH {key}{}", " x".repeat(ELEMENTS)));
        }
        engine.begin_cut(Saving::Background);
        engine
    }

    /// A new client sends commands, separated by semicolons.
    fn send(engine: &mut Engine, client: u64, lines: &str) {
        let (index, _) = engine.inner_client(ClientId(client));
        let query = &mut engine.core.connections[index].link.query;
        lines.split(';').for_each(|line| write_command(query, ArgsBuf::from_line(line).args().iter()));
        engine.continue_input(index);
    }

    #[test]
    fn only_the_writers_of_a_large_value_wait_until_it_is_saved() {
        let script = "EVAL redis.call('LPOP',KEYS[1]) 1 large";
        for (lines, comes_amid_cut) in
            [("LPOP large", false), ("LPOP large", true), ("MULTI;LPOP large;EXEC", false), (script, false)]
        {
            let mut engine = saving();
            while !comes_amid_cut && engine.take_own_answers() {}
            send(&mut engine, 1, &format!("{lines};RPUSH after x"));
            send(&mut engine, 2, "RPUSH other x");
            let mut lengths_after = |turns| {
                for _ in 0..turns {
                    engine.go_on_with_unsaved();
                    engine.retry_refused();
                    engine.take_own_answers();
                    engine.resume_connections();
                }
                let shard = engine.core.shard.as_ref().expect("it is back");
                [b"large", b"after", b"other"].map(|key| shard.dbs[0].value(&shard.hasher.key(key)).map_or(0, Value::weight))
            };
            assert_eq!(lengths_after(5), [ELEMENTS, 0, 1], "{lines}");
            assert_eq!(lengths_after(10), [ELEMENTS - 1, 1, 1], "{lines}");
            assert!(engine.locks.is_quiet());
        }
    }

    #[test]
    fn no_further_key_is_locked_while_the_whole_shard_is_wanted() {
        let locked_after = |want: fn(&mut Engine)| {
            let mut engine = saving();
            engine.take_own_answers();
            send(&mut engine, 1, "LPOP large");
            want(&mut engine);
            engine.lock_if_unsaved(b"second");
            engine.unsaved.keys.len()
        };
        assert_eq!(locked_after(|_| {}), 2);
        assert_eq!(locked_after(|engine| send(engine, 2, "DBSIZE")), 1);
        assert_eq!(locked_after(|engine| engine.with_all_shards(|_, _| None)), 1);
    }
}
