//! `replication-reads lease`: for how long a leader knows, without asking, that it has no successor.
//!
//! A follower that answers a round [promises](super::member::Promise) to elect no other leader for [`PROMISE_MS`] by its own clock. The
//! leader counts the shorter [`LEASE_MS`] from before it has sent that round. Every election needs one of the quorum that has promised, or
//! the leader itself, which gives up its lease before it votes. So the clocks need not agree, as long as no member's runs a quarter faster
//! than the leader's.

use super::member::{Ack, Status};
use std::collections::VecDeque;

pub const PROMISE_MS: i64 = 1000;
pub const LEASE_MS: i64 = 800;

#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct Lease {
    /// The numbers of recent rounds, each with a time that was read before the round was sent.
    rounds: VecDeque<(u64, i64)>,
}

impl Lease {
    pub fn begin_round(&mut self, round: u64, now: i64) {
        assert!(self.rounds.back().is_none_or(|(last, _)| *last < round), "rounds only rise");
        self.rounds.retain(|(_, began_ms)| now - began_ms < LEASE_MS);
        self.rounds.push_back((round, now));
    }

    /// When the lease ends. `acks`: the last acknowledgements on the open connections, each with the round that it answers.
    pub fn until_ms(&self, status: &Status, acks: &[(Ack, u64)]) -> Option<i64> {
        let promised = agreed_round(status, acks.iter().filter(|(ack, _)| ack.promises)).filter(|_| status.leads())?;
        self.rounds.iter().rfind(|(round, _)| *round <= promised).map(|(_, began_ms)| began_ms + LEASE_MS)
    }
}

/// The last round that a majority has answered; `None`: no majority is attached.
pub fn agreed_round<'a>(status: &Status, acks: impl Iterator<Item = &'a (Ack, u64)> + Clone) -> Option<u64> {
    let round_of = |id| acks.clone().filter(|(ack, _)| ack.term == status.term && ack.id == id).map(|(_, round)| *round).max();
    status.roster.agreed(|id| if id == status.id { Some(u64::MAX) } else { round_of(id) })
}
