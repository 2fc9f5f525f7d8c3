//! The group in INFO.

use super::Group;
use crate::majority::member::Phase;
use std::fmt::Write;

impl Group {
    /// `size`: `replication-members`. `serves`: a majority confirms that this node leads. `is_ready`: see
    /// [`Consensus::is_ready`](crate::majority::consensus::Consensus::is_ready).
    pub fn info(&self, size: usize, serves: bool, is_ready: bool) -> String {
        let own = self.status();
        let seats = &own.roster.seats;
        let state = match own.phase {
            _ if !own.has_group() => "forming",
            Phase::Leader { .. } if serves => "leader",
            Phase::Leader { .. } => "no-majority",
            Phase::Follower if self.primary.is_some() => "follower",
            _ => "candidate",
        };
        let messages = || self.peers.values().map(|peer| &peer.message);
        let commit = self.member.commit().or_else(|| messages().map(|message| message.commit).max()).unwrap_or_default();
        let mut text = format!("kvcore_majority_state:{state}\r\n");
        for (name, value) in [
            ("majority_term", own.term),
            ("majority_size", if own.has_group() { own.roster.size } else { size } as u64),
            ("majority_online", seats.keys().filter(|id| self.is_online(**id)).count() as u64),
            ("majority_voter", u64::from(is_ready)),
            ("commit_offset", commit.0),
            ("commit_lag_bytes", own.log.offset.since(commit)),
        ] {
            let _infallible = write!(text, "kvcore_{name}:{value}\r\n");
        }
        // A follower hears the others' offsets late, so it compares them with the leader's of about that time.
        let end = if own.leads() { own.log.offset } else { commit };
        for (index, (id, address)) in seats.iter().enumerate() {
            let reported = || self.peers.get(id).map(|peer| peer.message.status.log.offset);
            let offset = self.member.acked_by(*id).or_else(reported).unwrap_or_default();
            let state = if self.is_online(*id) { "online" } else { "offline" };
            let endpoint = format!("ip={},port={}", address.host, address.port);
            let _infallible =
                write!(text, "kvcore_member{index}:{endpoint},state={state},offset={offset},lag_bytes={}\r\n", end.since(offset));
        }
        text
    }
}
