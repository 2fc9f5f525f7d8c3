//! Who gets a seat: when a group is founded, when a member is replaced, and after a majority is lost.

use super::{Group, NO_SHARD, ONLINE_MS};
use crate::majority::roster::{Change, MemberId};
use kvmachine::Address;
use std::collections::BTreeMap;

/// A spare takes the seat of a member that has been silent for so long.
const ABSENCE_MS: i64 = 3000;

impl Group {
    /// All nodes must be new. Fewer could be members of an existing group that have lost their files.
    pub(super) fn found_if_complete(&mut self, size: usize) {
        let is_new = |id: &MemberId| self.peers.get(id).is_none_or(|peer| !peer.message.status.has_group());
        let seats: BTreeMap<_, _> =
            self.present().filter(|(id, _)| is_new(id)).take(size).map(|(id, at)| (id, at.clone())).collect();
        if seats.len() == size {
            self.member.found(size, seats);
            self.begin_term();
        }
    }

    /// This node and those that are online, with the addresses that they announce.
    fn present(&self) -> impl Iterator<Item = (MemberId, &Address)> + Clone {
        let others = self.peers.keys().filter_map(|id| Some((*id, &self.online(*id)?.address)));
        self.address().map(|address| (self.status().id, address)).into_iter().chain(others)
    }

    pub(super) fn fill_seats(&mut self, size: usize) {
        if let Some(change) = self.next_change(size) {
            self.member.change_roster(change);
        }
    }

    fn next_change(&self, size: usize) -> Option<Change> {
        let own = self.status().id;
        let roster = &self.status().roster;
        if let Some((id, address)) =
            self.present().find(|(id, address)| roster.seats.get(id).is_some_and(|seat| seat != *address))
        {
            return Some(Change::Seat(id, address.clone()));
        }
        let ready = || self.present().filter(|(id, _)| self.member.acked_by(*id).is_some());
        let least_useful =
            || roster.seats.keys().copied().min_by_key(|id| (*id == own, self.is_online(*id), self.member.acked_by(*id)));
        if roster.seats.len() > size.min(roster.size) {
            return least_useful().map(Change::Unseat);
        }
        let are_all_online = || roster.seats.keys().all(|id| self.is_online(*id));
        if size < roster.size || (size > roster.size && are_all_online() && ready().count() >= size) {
            return Some(Change::Resize(size));
        }
        let mut spares = ready().filter(|(id, _)| !roster.seats.contains_key(id));
        let (spare, address) =
            spares.clone().find(|(_, address)| roster.seats.values().any(|seat| seat == *address)).or_else(|| spares.next())?;
        // A member whose address has a new node is gone for good. Any other keeps its vote until the spare has one.
        if let Some((gone, _)) = roster.seats.iter().find(|(id, seat)| *seat == address && !self.is_online(**id)) {
            return Some(Change::Unseat(*gone));
        }
        let is_absent = |id: &MemberId| {
            *id != own && self.now - self.peers.get(id).map_or(self.term_began, |peer| peer.heard_ms) >= ABSENCE_MS
        };
        (spare == own || roster.seats.len() < roster.size || roster.seats.keys().any(is_absent))
            .then(|| Change::Seat(spare, address.clone()))
    }

    /// FAILOVER RECOVER. Returns the text of the reply.
    pub fn recover(&mut self, now: i64, address: Address) -> Result<String, String> {
        let own = self.status();
        let others = || self.peers_online();
        let voters = others().map(|peer| &peer.status).chain([own]).filter(|status| own.roster.seats.contains_key(&status.id));
        let can_elect = voters
            .map(|status| status.log)
            .max_by_key(|log| (log.rank(), log.history))
            .is_some_and(|log| log.term > 0 && log.history.is_some());
        if (self.reaches_quorum() && can_elect) || others().any(|peer| peer.has_leader) {
            let advice = if self.shard == NO_SHARD { "" } else { ". If most primaries are lost, use CLUSTER FAILOVER TAKEOVER" };
            return Err(format!("A majority of the members is reachable, so there is nothing to recover from{advice}"));
        }
        if now - self.began_ms < ONLINE_MS {
            return Err("This node is still looking for the other members. Try again in a moment".to_owned());
        }
        let best = others().filter(|peer| peer.status.log.history.is_some()).max_by_key(|peer| peer.status.log.rank());
        if let Some(best) = best.filter(|best| best.status.log.rank() > own.log.rank()) {
            return Err(format!("{} has newer data. Recover there, or stop it", best.address));
        }
        if own.log.history.is_none() {
            return Err("This node has no complete data set".to_owned());
        }
        let (term, offset) = own.log.rank();
        let address = self.address.get_or_insert(address).clone();
        self.member.recover(address);
        if self.shard == NO_SHARD {
            self.designate(now, None);
        }
        Ok(format!(
            "OK Acknowledged writes after offset {offset} of term {term} may be lost. Other nodes will copy this one's data."
        ))
    }
}
