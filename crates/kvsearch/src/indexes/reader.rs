//! How a task reads one index of a shard, slice after slice.

use super::Indexes;
use super::foreign::Foreign;
use crate::budget::Budget;
use crate::cluster::Share;
use crate::command::Slice;
use crate::document::Document;
use crate::index::{Index, Pin};
use crate::lookup::no_such_index;
use crate::schema::Definition;
use kvguard::unguarded;
use kvheap::Account;
use kvshard::{Error, Shard};
use roaring::RoaringBitmap;
use std::sync::Arc;

/// A slice of a query applies so many expiries of keys, and passes over the other expired keys.
const EXPIRED_KEYS_MAX: usize = 16;
const INCOMPLETE: Error =
    Error::Text("OOM the index is incomplete, and its backfill waits until used memory is below 'maxmemory'");

pub struct Reader {
    definition: Arc<Definition>,
    /// The generation of the index, and the version of its documents, at the first slice that has seen it.
    start: Option<(u64, Pin)>,
    foreign: Foreign,
}

/// A shard and one of its indexes, for one slice.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub index: &'a Index,
    pub shard: &'a Shard,
    /// Milliseconds since 1970.
    pub now: i64,
    /// The version of the documents when the task began.
    pub version: u64,
    foreign: &'a Foreign,
    /// The index has documents that the task must not see.
    hides_any: bool,
}

/// What a task does about expired keys that the index still has.
#[derive(Clone, Copy, PartialEq)]
enum Expired {
    Removed,
    Hidden,
}

impl Reader {
    /// Without a `share`, all documents of the shard count.
    pub fn new(definition: &Arc<Definition>, share: Option<Arc<Share>>) -> Reader {
        Reader { definition: definition.clone(), start: None, foreign: Foreign::new(share) }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// The index, once it has all documents and no expired ones. `None`: the budget went into that, and the caller asks again.
    pub fn open<'a>(&'a mut self, slice: &'a mut Slice<'_>) -> Result<Option<(View<'a>, &'a mut Budget)>, Error> {
        let fields = self.definition.fields.len();
        self.view(slice, &|| fields, Expired::Removed)
    }

    /// For a task that asks [`View::hides`], and reads only so many of the first `fields`. More than there are stands for synonyms.
    pub(crate) fn open_early<'a>(
        &'a mut self,
        slice: &'a mut Slice<'_>,
        fields: &dyn Fn() -> usize,
    ) -> Result<Option<(View<'a>, &'a mut Budget)>, Error> {
        self.view(slice, fields, Expired::Hidden)
    }

    fn view<'a>(
        &'a mut self,
        slice: &'a mut Slice<'_>,
        fields: &dyn Fn() -> usize,
        expired: Expired,
    ) -> Result<Option<(View<'a>, &'a mut Budget)>, Error> {
        let Slice { ref mut indexes, shard, now, ref mut budget } = *slice;
        if indexes.is_disabled {
            return Err(Indexes::DISABLED);
        }
        let live =
            indexes.live.get_mut(&self.definition.id).filter(|(index, _)| index.fields.len() >= self.definition.fields.len());
        let (index, backfill) = live.ok_or_else(|| no_such_index(&self.definition.name))?;
        let data_account = Account::Data.enter();
        if let Some(complete) = backfill.complete_fields().filter(|&complete| complete < fields()) {
            if indexes.is_out_of_memory && complete < index.fields.len() {
                return Err(INCOMPLETE);
            }
            unguarded(|| backfill.run(index, &mut indexes.slots, shard, indexes.home, now, budget));
        }
        unguarded(|| index.read_unread(shard, now, budget));
        let next_due = if expired == Expired::Removed { Index::overdue } else { Index::with_overdue_field };
        while let Some(id) = next_due(index, shard, now).filter(|_| !budget.is_spent()) {
            if !shard.is_at_hand(0, index.documents.key(id), now) {
                budget.await_reads(shard, 0, now, std::iter::empty());
                break;
            }
            budget.spend(unguarded(|| index.expire(id, shard, now)));
            budget.spend_on_reads(shard);
        }
        if budget.is_spent() {
            return Ok(None);
        }
        for _ in 0..EXPIRED_KEYS_MAX {
            let Some(id) = index.overdue(shard, now) else { break };
            unguarded(|| index.expire(id, shard, now));
        }
        let (generation, pin) = self.start.get_or_insert_with(|| (index.generation, unguarded(|| index.documents.pin())));
        if *generation != index.generation {
            return Err(Error::Text("The database was replaced while the query ran"));
        }
        drop(data_account);
        if !self.foreign.update(index, &mut indexes.slots, shard, budget) {
            return Ok(None);
        }
        let hides_any = !self.foreign.ids().is_empty() || index.overdue(shard, now).is_some();
        Ok(Some((View { index, shard, now, version: **pin, foreign: &self.foreign, hides_any }, budget)))
    }
}

impl<'a> View<'a> {
    pub fn document(self, key: &[u8]) -> Option<Document<'a>> {
        Document::find(&self.index.definition, self.shard, key, self.now)
    }

    /// Whether a document has expired, or belongs to another node.
    #[inline]
    pub(crate) fn hides(&self, id: u32) -> bool {
        self.hides_any && (self.foreign().contains(id) || self.index.is_overdue(id, self.shard, self.now))
    }

    pub(crate) fn hides_any(self) -> bool {
        self.hides_any
    }

    /// The documents that belong to other nodes.
    pub(crate) fn foreign(self) -> &'a RoaringBitmap {
        self.foreign.ids()
    }

    /// The number of this node's documents.
    pub(crate) fn documents(self) -> usize {
        self.index.len() - self.foreign().len() as usize
    }

    /// The sum of the lengths of their texts.
    pub(crate) fn total_length(self) -> u64 {
        self.index.texts.total_length() - self.foreign.total_length()
    }
}
