//! How a handler reports what it has done: changes, keyspace events, effects, and that its client has to wait.

use super::{EffectText, Exec, Flushed};
use crate::command::Spec;
use crate::keyspace::Key;
use crate::keyspace::waiters::{TimeoutReply, Wait};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::shard::ChangeKind;

impl Exec<'_> {
    /// Reports a change of `key`: counts it, and breaks the transactions of clients that watch the key.
    #[inline]
    pub fn changed(&mut self, key: &Key<'_>) {
        self.outcome.dirty += 1;
        self.shard.signal_changed(self.db, key.bytes, Some(self.client));
    }

    /// As [`Exec::changed`], but counts `changes` changes. With 0 changes the watching transactions are broken too.
    pub fn changed_by(&mut self, key: &Key<'_>, changes: u64) {
        self.outcome.dirty += changes;
        self.shard.signal_changed(self.db, key.bytes, Some(self.client));
    }

    /// Reports changes to a stream's consumer groups, which do not affect clients that watch `key` or are blocked on it.
    pub fn changed_quietly(&mut self, key: &Key<'_>, changes: u64) {
        if changes > 0 {
            self.outcome.dirty += changes;
            self.shard.record(self.db, key.bytes, ChangeKind::Quiet);
        }
    }

    /// Counts changes that do not belong to a single key (FLUSHALL, SWAPDB).
    pub fn count_changes(&mut self, changes: u64) {
        self.outcome.dirty += changes;
    }

    /// Sets `Outcome::flushed`.
    pub fn set_flushed(&mut self, what: Flushed) {
        self.outcome.flushed = what;
    }

    /// Changes so far in this execution.
    pub fn changes(&self) -> u64 {
        self.outcome.dirty
    }

    /// Publishes a keyspace event, if `notify-keyspace-events` includes its class.
    #[inline]
    pub fn event(&mut self, class: NotifyFlags, name: &'static str, key: &Key<'_>) {
        if self.shard.notifies(class) {
            self.shard.push_event(class, name, self.db, key.bytes);
        }
    }

    /// As [`Exec::event`], for a change of these fields of a hash.
    #[inline]
    pub fn hash_event<'f>(&mut self, name: &'static str, key: &Key<'_>, fields: impl IntoIterator<Item = &'f [u8]>) {
        self.subkey_event(NotifyFlags::HASH, name, key, fields);
    }

    /// As [`Exec::event`], for a change of these fields of a hash or members of a set.
    #[inline]
    pub fn subkey_event<'f>(
        &mut self,
        class: NotifyFlags,
        name: &'static str,
        key: &Key<'_>,
        subkeys: impl IntoIterator<Item = &'f [u8]>,
    ) {
        if self.shard.notifies(class) {
            self.shard.push_subkey_event(class, name, self.db, key.bytes, &mut subkeys.into_iter());
        }
    }

    /// Sets the command that is written to the append-only file and sent to replicas instead of the one that the client sent.
    /// Needed where the client's command would not have the same result again: relative times, random choices, blocking. Several
    /// calls give several commands. The first argument after the name must be the only key.
    pub fn effect(&mut self, args: &[&[u8]]) {
        self.give_effect(None, args);
    }

    /// As [`Exec::effect`], for a key that the handler is about to overwrite and has not looked up. If the key has expired, its
    /// deletion must be logged first.
    pub fn effect_before_storing(&mut self, key: &Key<'_>, args: &[&[u8]]) {
        self.exists(key);
        self.effect(args);
    }

    /// As [`Exec::effect`], for a command with several keys; `spec` is that command's description.
    pub fn effect_of(&mut self, spec: &'static Spec, args: &[&[u8]]) {
        self.give_effect(Some(spec), args);
    }

    fn give_effect(&mut self, spec: Option<&'static Spec>, args: &[&[u8]]) {
        self.effect = EffectText::Given;
        if self.shard.effects.enabled {
            self.push_effect(spec, args.iter().copied());
        }
    }

    /// The client's command is not written to the append-only file, nor sent to replicas; commands given to [`Exec::effect`] are.
    pub fn effect_is_not_own_text(&mut self) {
        self.effect = EffectText::Given;
    }

    /// The client's command is written to the append-only file and sent to replicas even if it has changed nothing or is not a
    /// writing command.
    pub fn effect_is_own_text(&mut self) {
        self.effect = EffectText::Own;
    }

    /// Whether effects are recorded. If not, a handler need not prepare arguments for [`Exec::effect`].
    pub fn wants_effects(&self) -> bool {
        self.shard.effects.enabled
    }

    /// Whether a blocking command may take elements from this key. When the command arrives: from each of its keys. When a
    /// blocked client is served: only from the keys that have received elements.
    pub fn may_serve(&self, key: &[u8]) -> bool {
        self.filled.is_none_or(|filled| filled.binary_search_by(|filled| (**filled).cmp(key)).is_ok())
    }

    /// Whether the command runs for a client that was blocked.
    pub fn is_served(&self) -> bool {
        self.filled.is_some()
    }

    /// Blocks the client until one of the command's keys receives elements. The handler must then return `Ok` without writing a
    /// reply; it runs again when a key has elements. Where blocking is not allowed, this writes the reply of a timeout instead.
    pub fn wait(&mut self, wait: Wait, reply: &mut Reply<'_>) {
        if self.may_block {
            self.outcome.wait = Some(wait);
        } else {
            match wait.on_timeout {
                TimeoutReply::Null => reply.null(),
                TimeoutReply::NullArray => reply.null_array(),
                TimeoutReply::EmptyArray => reply.array(0),
            }
        }
    }
}
