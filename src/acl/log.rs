//! ACL LOG: the log of denied commands and logins.

use super::selector::Denied;
use std::collections::VecDeque;

/// Identical denials within this time are merged into one entry.
const MERGED_MS: i64 = 60_000;
/// How many recent entries are searched for one to merge with.
const COMPARED_MAX: usize = 10;
/// Bytes kept of a key name or user name; denied clients may send long ones.
const SHOWN_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Command,
    Key,
    Channel,
    Database,
    /// A wrong password, or no such user.
    Auth,
    /// A client's certificate names no user that is on (`tls-auth-clients-user`).
    Certificate,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
            Reason::Database => "database",
            Reason::Auth => "auth",
            Reason::Certificate => "tls-cert",
        }
    }
}

impl From<Denied> for Reason {
    fn from(denied: Denied) -> Reason {
        match denied {
            Denied::Command => Reason::Command,
            Denied::Database(_) => Reason::Database,
            Denied::Key(_) => Reason::Key,
            Denied::Channel(_) => Reason::Channel,
        }
    }
}

/// The context in which the denied command was issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Context {
    TopLevel,
    Multi,
    Script,
}

impl Context {
    pub(crate) fn of(is_in_transaction: bool) -> Context {
        if is_in_transaction { Context::Multi } else { Context::TopLevel }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Script => "lua",
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    /// Entries are numbered from 0 as they come into the log.
    pub id: u64,
    pub count: u64,
    pub reason: Reason,
    pub context: Context,
    /// The command, the key, the channel or the database.
    pub object: Vec<u8>,
    pub user: Vec<u8>,
    /// Times of the first and the latest occurrence, milliseconds since 1970.
    pub first_ms: i64,
    pub at_ms: i64,
    /// The client's CLIENT LIST line at the latest occurrence.
    pub client: Vec<u8>,
}

impl Entry {
    /// One refusal.
    pub(crate) fn new(reason: Reason, context: Context, object: &[u8], user: &[u8], at_ms: i64, client: Vec<u8>) -> Entry {
        let shown = |bytes: &[u8]| bytes[..bytes.len().min(SHOWN_MAX)].to_vec();
        Entry { id: 0, count: 1, first_ms: at_ms, reason, context, object: shown(object), user: shown(user), at_ms, client }
    }

    fn is_like(&self, other: &Entry) -> bool {
        let about = |entry: &Entry| (entry.reason, entry.context);
        let is_near = self.at_ms.abs_diff(other.at_ms) <= MERGED_MS as u64;
        about(self) == about(other) && is_near && self.object == other.object && self.user == other.user
    }
}

/// The last refusals of all cores, the newest first.
#[derive(Default)]
pub(crate) struct Log {
    entries: VecDeque<Entry>,
    next_id: u64,
    /// Refusals by [`Reason`] since the start or CONFIG RESETSTAT.
    pub counts: [u64; 6],
}

impl Log {
    /// `max`: `acllog-max-len`.
    pub(crate) fn add(&mut self, mut entry: Entry, max: usize) {
        let same = self.entries.iter().take(COMPARED_MAX).position(|known| known.is_like(&entry));
        if let Some(known) = same.and_then(|at| self.entries.remove(at)) {
            (entry.count, entry.id, entry.first_ms) = (entry.count + known.count, known.id, known.first_ms);
        } else {
            (entry.id, self.next_id) = (self.next_id, self.next_id + 1);
        }
        self.counts[entry.reason as usize] += 1;
        self.entries.push_front(entry);
        if same.is_none() {
            self.entries.truncate(max);
        }
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}
