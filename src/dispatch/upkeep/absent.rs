//! The entries that a shard's sweep cannot see, because transactions hold them.
//!
//! A revolution that has found nothing to store proves nothing while entries are away: keys would be evicted although these values can
//! go to the tier. So the sweep waits for those transactions, and goes round once more. It does not wait for later ones, so it ends.

use crate::dispatch::locks::Ticket;

#[derive(Default)]
pub(crate) struct Absent {
    granted: Vec<Ticket>,
    /// Entries have been away during the present revolution.
    has_missed: bool,
    /// After a revolution that has found nothing and missed entries: the grants of that time that have not come back.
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

    /// Call this at the end of each revolution. Returns whether the shard has nothing to store for certain.
    pub(crate) fn confirms(&mut self, has_found_nothing: bool) -> bool {
        let has_missed = std::mem::replace(&mut self.has_missed, !self.granted.is_empty());
        let is_certain = has_found_nothing && self.awaited.as_ref().map_or(!has_missed, Vec::is_empty);
        if is_certain || !has_found_nothing {
            self.awaited = None;
        } else {
            self.awaited.get_or_insert_with(|| self.granted.clone());
        }
        is_certain
    }
}
