//! The entries that a shard's sweep cannot see, because transactions hold them.
//!
//! The revolution of an audit proves nothing while entries are away: keys would be evicted although these values can
//! go to the tier. So the sweep waits for those transactions, and goes round once more. It does not wait for later ones, so it ends.

use crate::dispatch::locks::Ticket;

#[derive(Default)]
pub(crate) struct Absent {
    granted: Vec<Ticket>,
    /// Entries have been away during the audit.
    has_missed: bool,
    /// After the first revolution: the grants of that time that have not come back.
    awaited: Option<Vec<Ticket>>,
}

impl Absent {
    pub(crate) fn note_grant(&mut self, ticket: Ticket) {
        self.granted.push(ticket);
        self.has_missed = true;
    }

    /// True if the last awaited entries are back, and a new revolution is to begin.
    pub(crate) fn note_release(&mut self, ticket: Ticket) -> bool {
        self.granted.retain(|granted| *granted != ticket);
        self.awaited.as_mut().filter(|awaited| !awaited.is_empty()).is_some_and(|awaited| {
            awaited.retain(|awaited| *awaited != ticket);
            awaited.is_empty()
        })
    }

    /// Whether a further revolution can prove nothing yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.awaited.as_ref().is_some_and(|awaited| !awaited.is_empty())
    }

    /// Call this when an audit begins.
    pub(crate) fn forget(&mut self) {
        self.has_missed = !self.granted.is_empty();
        self.awaited = None;
    }

    /// Call this at the end of each of its revolutions. Returns whether the audit has met all entries of the shard.
    pub(crate) fn confirms(&mut self) -> bool {
        let is_certain = self.awaited.as_ref().map_or(!self.has_missed, Vec::is_empty);
        self.awaited.get_or_insert_with(|| self.granted.clone());
        is_certain
    }
}
