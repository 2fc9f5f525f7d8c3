//! The operation's side of lending: acquiring locks on several shards.
//!
//! A state machine: it takes the shards' answers and returns the operation's next step. It is independent of the grant type (`G`)
//! and of message transport.
//!
//! ```text
//!             ask                  all have answered, and granted
//!   at rest ───────► asking ──────────────────────────────────────► holding ──► take: the operation runs
//!      ▲               │ all have answered, and some have refused
//!      └──── take ─────┘ the operation gives back what it was granted, and asks again later
//! ```

use super::{LockRequest, Scope};
use crate::dispatch::mesh::OperationId;
use kvshard::keyspace::ClientId;

#[cfg_attr(test, derive(Clone))]
pub struct Borrower<G> {
    /// The operation's age: the smaller, the older. It stays the same when the operation asks again.
    pub ticket: u64,
    /// The shards that the operation needs, each with its scope.
    pub needs: Vec<(usize, Scope)>,
    /// Grants received so far, with their shard ids, in order of arrival.
    granted: Vec<(usize, G)>,
    /// Shards that have not answered yet.
    due: usize,
    /// A shard has refused since the operation has asked.
    is_refused: bool,
}

/// What an answer of a shard means for the operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// Other shards have yet to answer.
    Waits,
    /// All shards have granted what is needed: the operation can run.
    Holds,
    /// All shards have answered, and some have refused: the operation must return the other shards' grants.
    Refused,
}

impl<G> Borrower<G> {
    pub fn new(ticket: u64, needs: Vec<(usize, Scope)>) -> Self {
        Borrower { ticket, needs, granted: Vec::new(), due: 0, is_refused: false }
    }

    /// Starts an attempt. Returns one request per shard, with the shard's id.
    pub fn ask(&mut self, from: OperationId, lends: bool, check_watch: Option<ClientId>) -> Vec<(usize, LockRequest)> {
        assert!(self.due == 0 && self.granted.is_empty(), "an operation asks when it holds nothing and awaits nothing");
        (self.due, self.is_refused) = (self.needs.len(), false);
        let ticket = self.ticket;
        let request = |scope: &Scope| LockRequest { from, ticket, scope: scope.clone(), lends, check_watch };
        self.needs.iter().map(|(shard, scope)| (*shard, request(scope))).collect()
    }

    /// A shard has granted what it was asked for.
    pub fn granted(&mut self, shard: usize, grant: G) -> Progress {
        debug_assert!(self.granted.iter().all(|(other, _)| *other != shard), "a shard grants once");
        self.granted.push((shard, grant));
        self.answered()
    }

    /// A shard has refused.
    pub fn refused(&mut self) -> Progress {
        self.is_refused = true;
        self.answered()
    }

    fn answered(&mut self) -> Progress {
        assert!(self.due > 0, "a shard answers once");
        self.due -= 1;
        match (self.due, self.is_refused) {
            (0, false) => Progress::Holds,
            (0, true) => Progress::Refused,
            _ => Progress::Waits,
        }
    }

    /// Removes and returns the grants, sorted by shard, either to run the operation or to release them.
    pub fn take(&mut self) -> Vec<(usize, G)> {
        assert_eq!(self.due, 0, "every shard has answered");
        self.granted.sort_unstable_by_key(|(shard, _)| *shard);
        std::mem::take(&mut self.granted)
    }

    /// What was granted so far.
    pub fn grants(&self) -> impl Iterator<Item = &G> {
        self.granted.iter().map(|(_, grant)| grant)
    }

    /// The scope that was requested from this shard.
    pub fn scope(&self, shard: usize) -> &Scope {
        self.needs.iter().find(|(asked, _)| *asked == shard).map(|(_, scope)| scope).expect("the shard was asked")
    }
}

#[cfg(test)]
impl<G> Borrower<G> {
    pub fn answers_due(&self) -> usize {
        self.due
    }

    /// Hashes the state for comparison, including which shards have granted and how many answers are pending.
    pub fn hash_state(&self, hasher: &mut impl std::hash::Hasher) {
        use std::hash::Hash;
        let mut granted: Vec<usize> = self.granted.iter().map(|(shard, _)| *shard).collect();
        granted.sort_unstable();
        (granted, self.due, self.is_refused).hash(hasher);
    }
}
