//! The background walk: visits a shard's entries in bounded steps, for work that changes how they are stored and not what they hold.
//!
//! Commands run between the steps. The walk may miss an entry that is granted, or whose page or database changes meanwhile; the next
//! walk gets it.

use super::{Db, OwnedEntry};
use crate::defrag::Progress;
use crate::table::{Cursor, PointerTable, TableHash};

/// The work of a walk. It must keep an entry's key, expiry, mark and contents.
pub(super) trait Visitor {
    /// Called before each run of entries.
    fn enter(&mut self, table: &mut PointerTable<OwnedEntry>, cursor: Cursor);

    /// Whether an entry is to be visited, by its word in the table.
    fn selects(&mut self, word: u64) -> bool;

    /// Does a bounded part of the work on an entry. Returns where the next part begins; `None` after the last.
    fn visit(&mut self, entry: &mut OwnedEntry, from: Progress) -> Option<Progress>;

    /// Whether the step has done enough. Not so at its beginning.
    fn is_spent(&self) -> bool;
}

/// How far a walk has come.
pub struct Walk {
    db: usize,
    /// `None`: the database's table has been passed.
    cursor: Option<Cursor>,
    /// The entries of the last run that need more work.
    unfinished: Vec<(TableHash, Progress)>,
}

impl Default for Walk {
    fn default() -> Self {
        Walk { db: 0, cursor: Some(Cursor::START), unfinished: Vec::new() }
    }
}

impl Walk {
    /// Goes on until the visitor is spent; false at the end.
    pub(super) fn step<V: Visitor>(&mut self, dbs: &mut [Db], visitor: &mut V) -> bool {
        while !visitor.is_spent() {
            let Some(db) = dbs.get_mut(self.db) else { return false };
            if let Some((hash, from)) = self.unfinished.pop() {
                let next = db.update_at(hash, |entry| finish(visitor, entry, from)).flatten();
                self.unfinished.extend(next.map(|next| (hash, next)));
            } else if let Some(cursor) = self.cursor {
                let (table, hasher) = db.storage();
                visitor.enter(table, cursor);
                self.cursor = table.update_some(cursor, visitor, V::selects, |visitor, entry| {
                    let next = finish(visitor, entry, Progress::START);
                    self.unfinished.extend(next.map(|next| (hasher.key(entry.key()).hash, next)));
                    !visitor.is_spent()
                });
            } else {
                (self.db, self.cursor) = (self.db + 1, Some(Cursor::START));
            }
        }
        true
    }
}

/// Works on an entry until it is done, or the visitor is spent.
fn finish(visitor: &mut impl Visitor, entry: &mut OwnedEntry, mut from: Progress) -> Option<Progress> {
    while !visitor.is_spent() {
        from = visitor.visit(entry, from)?;
    }
    Some(from)
}

#[cfg(test)]
mod tests;
