//! The entries that a shard's sweep cannot see, because transactions hold them.
//!
//! The revolution of an audit proves nothing while entries are away: keys would be evicted although these values can go to the tier.
//! So the audit meets entries as they come back, and waits for those that are away when its revolution ends. It does not wait for
//! later transactions, so it ends.

use crate::dispatch::locks::Ticket;

#[derive(Default)]
pub(crate) struct Absent {
    granted: Vec<Ticket>,
    /// After the audit's revolution: the grants of that time that have not come back.
    awaited: Option<Vec<Ticket>>,
}

impl Absent {
    pub(crate) fn note_grant(&mut self, ticket: Ticket) {
        self.granted.push(ticket);
    }

    pub(crate) fn note_release(&mut self, ticket: Ticket) {
        self.granted.retain(|granted| *granted != ticket);
        if let Some(awaited) = &mut self.awaited {
            awaited.retain(|awaited| *awaited != ticket);
        }
    }

    pub(crate) fn begin_audit(&mut self) {
        self.awaited = None;
    }

    pub(crate) fn end_revolution(&mut self) {
        self.awaited.get_or_insert_with(|| self.granted.clone());
    }

    /// Whether the audit's revolution has ended.
    pub(crate) fn has_gone_round(&self) -> bool {
        self.awaited.is_some()
    }

    /// Whether the audit has met all entries of the shard.
    pub(crate) fn are_all_met(&self) -> bool {
        self.awaited.as_ref().is_some_and(Vec::is_empty)
    }
}
