//! Limits on commands that multiply their input. The node checks `maxmemory` only between commands, which suffices while a command
//! takes about as much memory as its arguments and keys. The others ask here:
//!
//! - [`Allowance::admit_expansion`], before a value grows by more than the client has sent;
//! - [`Exec::admit_growth`], for the commands that Redis runs on a full node although they [grow](crate::Spec::grows) a value;
//! - [`Repeats`], for a reply that can hold the same stored data many times. Only repetitions count, because a limit on the length
//!   would make a large value unreadable.
//!
//! Nothing is refused without `maxmemory`, and no replayed command is.

#[cfg(test)]
mod tests;

use crate::command::Args;
use crate::error::{CommandResult, Error};
use crate::exec::Exec;
use crate::reply::Reply;
use crate::types::{Allowance, RESERVED_BYTES_MAX};
use ahash::RandomState;
use kvheap::budget::{self, Balances};
use std::collections::BTreeSet;
use std::hash::Hash;

/// An expansion up to this size is an ordinary write, for which a full cache evicts afterwards. Nor are the first so many bytes of a
/// reply examined, so that short replies cost nothing.
pub(crate) const UNCHECKED_BYTES: usize = 1 << 20;
/// A reply may repeat this part of `maxmemory`, and at least so many bytes.
const REPEATED_PART: u64 = 8;
const REPEATED_BYTES_MIN: usize = 4 << 20;

pub(crate) const TOO_MANY_REPEATS: Error = Error::Text("OOM the command would repeat more data than 'maxmemory' allows");

impl Allowance {
    /// Checks that a value of `held` bytes may grow by `bytes` that the client has not sent.
    #[inline]
    pub fn admit_expansion(self, held: usize, bytes: usize) -> CommandResult {
        if bytes <= UNCHECKED_BYTES {
            return Ok(());
        }
        // The fixed limit on reservations does not apply.
        let asked = bytes.min(RESERVED_BYTES_MAX as usize);
        self.admit(held + (bytes - asked), asked as u64)?;
        // Unlike a reservation these bytes are allocated at once, before anything can be evicted for them.
        match self.is_limited() && bytes as u64 > budget::headroom() && bytes as u64 > Balances::read().unused() {
            true => Err(Error::Text("OOM the value would grow by more than 'maxmemory' has room for")),
            false => Ok(()),
        }
    }
}

impl Exec<'_> {
    /// Whether this command can be refused for its expansion. If not, it need not measure that.
    #[inline]
    pub(crate) fn limits_expansion(&self) -> bool {
        self.settings().maxmemory > 0 && !self.is_replayed()
    }

    /// Refuses a command that [grows](crate::Spec::grows) a value, once such commands have used their part of the headroom.
    #[inline]
    pub(crate) fn admit_growth(&self, args: Args<'_>) -> CommandResult {
        let Some(grows) = self.spec.grows else { return Ok(()) };
        let makes_room = || self.settings().evicts_any_key() || budget::tier_makes_room();
        match self.limits_expansion() && !makes_room() && grows(args) && budget::is_overdrawn() {
            true => Err(Error::Text("OOM command not allowed when used memory > 'maxmemory'.")),
            false => Ok(()),
        }
    }

    #[inline]
    pub(crate) fn repeats(&self) -> Repeats {
        let part = (self.settings().maxmemory / REPEATED_PART) as usize;
        let left = if self.limits_expansion() { part.max(REPEATED_BYTES_MIN) } else { usize::MAX };
        Repeats { left, len: 0, seen: BTreeSet::new() }
    }
}

/// Counts the bytes that a reply or a buffer repeats. Its parts have names, such as keys or fields; each name is free once.
pub(crate) struct Repeats {
    /// Bytes that may still be repeated; `usize::MAX`: no limit.
    left: usize,
    /// The length of the reply or buffer after the last part.
    len: usize,
    /// Hashes of the names so far.
    seen: BTreeSet<u64>,
}

impl Repeats {
    /// `usize::MAX`: no limit.
    pub(crate) fn left(&self) -> usize {
        self.left
    }

    /// Raises the limit, for parts that overlap and so have no names of their own.
    pub(crate) fn allow(&mut self, bytes: usize) {
        self.left = self.left.saturating_add(bytes);
    }

    /// For a command that only reads, after each part of its reply. An error takes the whole reply back. Random draws all have the
    /// name `()`.
    #[inline]
    pub(crate) fn note(&mut self, name: impl Hash, r: &mut Reply<'_>) -> CommandResult {
        self.note_len(name, r.written()).inspect_err(|_| r.take_back())
    }

    /// As [`Repeats::note`], for a buffer that now has `len` bytes.
    #[inline]
    pub(crate) fn note_len(&mut self, name: impl Hash, len: usize) -> CommandResult {
        let before = std::mem::replace(&mut self.len, len);
        if len <= UNCHECKED_BYTES {
            return Ok(());
        }
        self.admit(name, || len.saturating_sub(before))
    }

    /// For a command that also writes, for each part before the first change. `bytes` is called only for a repetition.
    pub(crate) fn admit(&mut self, name: impl Hash, bytes: impl FnOnce() -> usize) -> CommandResult {
        if self.left < usize::MAX && !self.seen.insert(RandomState::with_seeds(1, 2, 3, 4).hash_one(name)) {
            self.left = self.left.checked_sub(bytes()).ok_or(TOO_MANY_REPEATS)?;
        }
        Ok(())
    }
}
