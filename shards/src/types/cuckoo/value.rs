//! A chain of cuckoo filters that grows and shrinks with its items.
//!
//! An item takes a free slot of the newest table that has one. Failing that it kicks others in the newest table, and failing that
//! the chain grows. A compaction moves fingerprints to older tables, and drops the newest ones if that empties them.

use super::table::{EMPTY, Probe, Table};
use crate::error::Error;
use crate::types::Allowance;
use crate::types::filter::{Added, EXPANSION_MAX, Filter};
use crate::types::paged::PAGE_BYTES;
use smallvec::SmallVec;

/// The most sub-filters. A lookup visits each, and a header of a fixed length can ask for all.
pub(crate) const TABLES_MAX: usize = 4096;
pub(crate) const BUCKET_SIZE_MAX: u64 = 255;
pub(crate) const KICKS_MAX: u64 = 65_535;
/// A deletion compacts the filter when the deletions are more than this share of the items.
const DELETED_SHARE_MAX: f64 = 0.1;
/// The most buckets that [`Vacancies`] remembers.
const REMEMBERED_MAX: u64 = 1 << 16;

pub(crate) const TOO_MANY_TABLES: Error = Error::Text("Maximum expansions reached");

#[derive(Clone)]
pub(crate) struct Cuckoo {
    pub shape: Shape,
    /// Both counts wrap around, as LOADCHUNK can set them to anything.
    pub items: u64,
    /// Deletions since the last compaction.
    pub deleted: u64,
    pub tables: SmallVec<Table, 1>,
}

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    /// The buckets of the first table.
    pub buckets: u64,
    pub bucket_size: u64,
    /// MAXITERATIONS.
    pub kicks: u64,
    /// The factor from one table's buckets to the next one's; 0: there is no next one.
    pub expansion: u64,
}

impl Shape {
    /// Whether a filter of so many tables can have this shape, which comes from outside.
    pub(crate) fn is_valid(&self, tables: u64) -> bool {
        self.buckets.is_power_of_two()
            && (1..=BUCKET_SIZE_MAX).contains(&self.bucket_size)
            && (1..=KICKS_MAX).contains(&self.kicks)
            && (1..=TABLES_MAX as u64).contains(&tables)
            && self.expansion <= EXPANSION_MAX
            && (self.expansion.is_power_of_two() || (self.expansion == 0 && tables == 1))
    }
}

/// How far a compaction goes, from the newest table on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compaction {
    WhileTablesEmpty,
    AllTables,
}

impl Cuckoo {
    /// An empty filter of a valid shape.
    pub(crate) fn new(shape: Shape, tables: u64, allowance: Allowance) -> Result<Cuckoo, Error> {
        let mut filter = Cuckoo { shape, items: 0, deleted: 0, tables: SmallVec::new() };
        (0..tables).try_for_each(|_| filter.grow(allowance))?;
        Ok(filter)
    }

    #[inline]
    pub(crate) fn has(&self, probe: Probe) -> bool {
        self.tables.iter().any(|table| table.find(probe, probe.fingerprint).is_some())
    }

    /// Adds the item even if it is present. Fails if a limit forbids the table that it needs.
    pub(crate) fn add(&mut self, probe: Probe, allowance: Allowance) -> Result<Added, Error> {
        while !self.tables.iter_mut().rev().any(|table| table.replace(probe, EMPTY, probe.fingerprint))
            && !self.tables.last_mut().is_some_and(|table| table.kick_in(probe, self.shape.kicks as usize))
        {
            if self.shape.expansion == 0 {
                return Ok(Added::NoRoom);
            }
            self.grow(allowance)?;
        }
        self.items = self.items.wrapping_add(1);
        Ok(Added::New)
    }

    /// Removes one occurrence. False: there is none.
    pub(crate) fn remove(&mut self, probe: Probe) -> bool {
        if !self.tables.iter_mut().rev().any(|table| table.replace(probe, probe.fingerprint, EMPTY)) {
            return false;
        }
        (self.items, self.deleted) = (self.items.wrapping_sub(1), self.deleted.wrapping_add(1));
        if self.tables.len() > 1 && self.deleted as f64 > self.items as f64 * DELETED_SHARE_MAX {
            self.compact(Compaction::WhileTablesEmpty);
        }
        true
    }

    pub(crate) fn compact(&mut self, extent: Compaction) {
        let mut vacancies = Vacancies(vec![(0, 0); self.shape.buckets.min(REMEMBERED_MAX) as usize]);
        for number in (1..self.tables.len()).rev() {
            let (older, rest) = self.tables.split_at_mut(number);
            if drain(&mut rest[0], older, &mut vacancies) && rest.len() == 1 {
                self.tables.pop();
            } else if extent == Compaction::WhileTablesEmpty {
                break;
            }
        }
        self.deleted = 0;
    }

    fn grow(&mut self, allowance: Allowance) -> Result<(), Error> {
        if self.tables.len() == TABLES_MAX {
            return Err(TOO_MANY_TABLES);
        }
        let buckets = self.tables.last().map_or(self.shape.buckets, |newest| newest.buckets * self.shape.expansion);
        let slots = self.new_array(buckets.saturating_mul(self.shape.bucket_size), allowance)?;
        self.tables.push(Table { slots, buckets, bucket_size: self.shape.bucket_size as usize });
        Ok(())
    }
}

/// Moves each fingerprint to the oldest table that has a slot for it. True if all have moved.
fn drain(table: &mut Table, older: &mut [Table], vacancies: &mut Vacancies) -> bool {
    let (mut is_empty, mut taken) = (true, Vec::new());
    for number in 0..table.slots.page_count() {
        let page = table.slots.written_page(number).unwrap_or_default();
        taken.extend((number * PAGE_BYTES..).zip(page.iter().copied()).filter(|(_, content)| *content != EMPTY));
        for (slot, fingerprint) in taken.drain(..) {
            let hashes = Probe { fingerprint, hash: (slot / table.bucket_size) as u64 }.hashes();
            let found = hashes.into_iter().filter_map(|hash| vacancies.first(older, hash & (table.buckets - 1)));
            match found.min_by_key(|(target, _)| *target) {
                Some((target, free)) => _ = older[target].swap(free, table.swap(slot, EMPTY)),
                None => is_empty = false,
            }
        }
    }
    is_empty
}

/// A direct-mapped cache of buckets, each with the number of oldest tables in which it is full. The targets of a compaction only
/// get fuller, and searching them from the start each time would be quadratic in the length of the chain.
struct Vacancies(Vec<(u64, usize)>);

impl Vacancies {
    /// The first table with a free slot in this bucket, and the slot.
    fn first(&mut self, tables: &[Table], bucket: u64) -> Option<(usize, usize)> {
        let at = bucket as usize & (self.0.len() - 1);
        let full = if self.0[at].0 == bucket { self.0[at].1 } else { 0 };
        let found = (full..tables.len()).find_map(|number| Some((number, tables[number].find_in(bucket, EMPTY)?)));
        self.0[at] = (bucket, found.map_or(tables.len(), |(number, _)| number));
        found
    }
}
