//! The conditions on which a connection's unsent replies depend: the Sentinels' lease, a majority of the members, a disk that
//! works.

use super::Output;
use crate::exchange::uncommitted::KeyBucket;
use kvreplication::majority::tenure::Tenure;

/// With more keys in its unsent replies, a connection counts as showing all.
const SHOWN_KEYS_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct Obligations {
    /// With `sentinel-fencing`: replies to writes may be pending, and must not be sent once the lease has expired.
    owes_writes: bool,
    /// Like `owes_writes`, for replies to scripts. They need the lease if any script has written since this time (by
    /// `Node::steady_ms`), at which the first of them was admitted.
    owes_scripts_since_ms: Option<i64>,
    /// A command that may write has begun, and not all replies have left since. Other clients do not wait for a failing disk.
    may_have_written: bool,
    /// The tenure of the oldest command on data whose reply has not left.
    tenure: Option<Tenure>,
    /// The keys that those replies show, unless they may show any.
    shown_keys: Vec<KeyBucket>,
    shows_any_key: bool,
    /// This node has served the client as the leader of a majority, so the client expects no stale reads.
    was_served: bool,
}

impl Obligations {
    #[inline]
    pub(crate) fn owe_write(&mut self) {
        self.owes_writes = true;
    }

    #[inline]
    pub(crate) fn owe_script(&mut self, steady_ms: impl FnOnce() -> i64) {
        self.owes_scripts_since_ms.get_or_insert_with(steady_ms);
    }

    #[inline]
    pub(crate) fn may_need_lease(&self) -> bool {
        self.owes_writes || self.owes_scripts_since_ms.is_some()
    }

    /// Whether a reply acknowledges a write. `has_script_written`: whether any script has, since the given time.
    #[inline]
    pub(crate) fn needs_lease(&self, has_script_written: impl FnOnce(i64) -> bool) -> bool {
        self.owes_writes || self.owes_scripts_since_ms.is_some_and(has_script_written)
    }

    #[inline]
    pub(crate) fn note_writer(&mut self) {
        self.may_have_written = true;
    }

    #[inline]
    pub(crate) fn may_have_written(&self) -> bool {
        self.may_have_written
    }

    /// Makes the replies wait for a majority, in this tenure unless they belong to an older one. `keys`: the keys that the next
    /// reply shows; `None`: any key.
    #[inline]
    pub(crate) fn owe_commit(&mut self, tenure: Tenure, keys: Option<&[KeyBucket]>) {
        self.tenure.get_or_insert(tenure);
        match keys.filter(|keys| self.shown_keys.len() + keys.len() <= SHOWN_KEYS_MAX) {
            Some(keys) => self.shown_keys.extend_from_slice(keys),
            None => self.shows_any_key = true,
        }
    }

    /// `None`: the unsent replies may show any key.
    #[inline]
    pub(crate) fn shown_keys(&self) -> Option<&[KeyBucket]> {
        (!self.shows_any_key).then_some(&self.shown_keys)
    }

    #[inline]
    pub(crate) fn tenure(&self) -> Option<Tenure> {
        self.tenure
    }

    #[inline]
    pub(crate) fn note_served(&mut self) {
        self.was_served = true;
    }

    #[inline]
    pub(crate) fn was_served(&self) -> bool {
        self.was_served
    }

    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.may_need_lease() | self.may_have_written | self.tenure.is_some()
    }

    /// Ends the obligations whose replies have all been taken for a send. `is_stalled`: the next command waits, and (`is_running`)
    /// has passed the gate.
    #[inline]
    pub(crate) fn settle(&mut self, output: &Output, is_stalled: bool, is_running: bool) {
        let owes_replies = !output.buffered().is_empty() || output.awaits_replies() || is_stalled;
        if !owes_replies && output.queued_bytes() == 0 {
            self.owes_writes = false;
            self.owes_scripts_since_ms = None;
        }
        if !is_running && !output.awaits_replies() && output.sendable() == 0 {
            self.tenure = None;
            self.shown_keys.clear();
            self.shows_any_key = false;
        }
        self.may_have_written &= owes_replies || output.is_held();
    }
}
