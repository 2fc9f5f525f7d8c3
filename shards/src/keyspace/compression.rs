//! Compression of cold strings and list chunks: a [`Walk`] that works like the clock algorithm of page replacement.
//!
//! The walk marks an entry as idle, and a command that uses it clears the mark. So an entry that is still idle at the next walk has not
//! been used in between, whatever the eviction policy does with its access clock. Reading a compressed value leaves it compressed, so
//! that one pass over all keys does not multiply the memory; [`HOT_READS`] between two walks make it plain.
//!
//! Files have the plain bytes, for which the memory may have no room. So a load takes every value as cold.

use super::dictionaries::{Dictionaries, Train};
use super::walk::{Visitor, Walk};
use super::{NewValue, OwnedEntry, Value, ValueMut};
use crate::defrag::Progress;
use crate::shard::{Shard, Stats};
use crate::table::{Cursor, PointerTable};
use crate::value::chunk::{Age, Chunk};
use crate::value::compressed::{COMPRESSED_LENGTHS, Compressed, HOT_READS};
use crate::value::{List, Object};
use kvheap::Account;

/// Bytes that a step compresses: some tens of microseconds. A visit counts as [`VISIT_BYTES`].
const STEP_BYTES: usize = 4 << 10;
const VISIT_BYTES: usize = 8;

/// What a step may do.
#[derive(Clone, Copy, Debug)]
pub struct CompressionRules {
    /// False: all values become plain.
    pub is_on: bool,
    /// Whether there is memory for making values plain.
    pub has_room: bool,
    /// Values that are in use are compressed too.
    pub takes_warm: bool,
    /// Shorter values stay plain, bytes.
    pub len_min: usize,
}

/// What steps of a walk have found.
#[derive(Clone, Copy, Debug, Default)]
pub struct Survey {
    /// Keys whose visit is complete.
    pub keys: usize,
    /// What compression has saved. Before the first dictionary, the length of the values that wait for it.
    pub freed_bytes: u64,
    /// The length of the plain values that were in use, and can be expected to shrink.
    pub warm_bytes: u64,
}

impl Shard {
    /// Whether values may change between their plain and compressed forms. A cut and a slot export write them in slices, by form.
    pub fn may_compress(&self) -> bool {
        !self.is_cutting() && self.export.is_none() && !self.settings.loading
    }

    /// Does a step of a walk; false at the end. Adds to `survey`. Only if [`Shard::may_compress`].
    pub fn compress_cold(&mut self, walk: &mut Walk, rules: CompressionRules, survey: &mut Survey) -> bool {
        let _account = Account::Data.enter();
        assert!(self.may_compress());
        let mut visitor = ColdValues {
            dictionaries: &mut self.dictionaries,
            stats: &mut self.stats,
            rules,
            train: None,
            work: 0,
            survey: *survey,
        };
        let has_more = walk.step(&mut self.dbs, &mut visitor);
        *survey = visitor.survey;
        has_more
    }

    /// Does a step of a walk that compresses all that a load has left plain; false at the end.
    pub fn compress_loaded(&mut self, walk: &mut Walk, train: Train) -> bool {
        let _account = Account::Data.enter();
        let may_change = !self.is_cutting() && self.export.is_none();
        let dbs = self.beside.as_mut().unwrap_or(&mut self.dbs);
        may_change && walk.step(dbs, &mut ColdValues::loading(&mut self.dictionaries, &mut self.stats, train))
    }

    /// Makes one of the strings plain that have become hot, ahead of the walk; false if there is none. Only if [`Shard::may_compress`].
    pub fn expand_hot(&mut self) -> bool {
        let _account = Account::Data.enter();
        assert!(self.may_compress());
        let Some((hash, db)) = self.dbs.iter_mut().find_map(|db| Some((db.hot.pop()?, db))) else { return false };
        db.update_at(hash, expand);
        true
    }
}

fn expand(entry: &mut OwnedEntry) {
    if let Value::Compressed(string) = entry.value() {
        let plain = string.to_vec();
        entry.replace_value(NewValue::Bytes(&plain));
    }
}

pub(super) struct ColdValues<'a> {
    dictionaries: &'a mut Dictionaries,
    stats: &'a mut Stats,
    rules: CompressionRules,
    /// Set during a load.
    train: Option<Train>,
    /// In bytes.
    work: usize,
    survey: Survey,
}

/// The result of offering plain bytes for compression.
enum Attempt {
    Skipped,
    Failed,
    Done(Compressed),
}

impl Visitor for ColdValues<'_> {
    fn enter(&mut self, _: &mut PointerTable<OwnedEntry>, _: Cursor) {
        self.work += VISIT_BYTES;
    }

    fn selects(&mut self, _: u64) -> bool {
        true
    }

    fn visit(&mut self, entry: &mut OwnedEntry, from: Progress) -> Option<Progress> {
        self.work += VISIT_BYTES;
        let is_idle = entry.entry().is_idle() || self.train.is_some();
        match entry.value_mut() {
            ValueMut::Short(_) | ValueMut::Long(_) => self.string(entry, is_idle),
            ValueMut::Compressed(string) => {
                let is_hot = string.reads() >= HOT_READS;
                string.set_reads(0);
                if self.expands(string, is_hot) {
                    expand(entry);
                    self.string(entry, !is_hot);
                }
            }
            ValueMut::List(list) => {
                let has_more = self.list(list, from.index as usize, is_idle);
                if has_more {
                    return Some(from.at(from.index + 1));
                }
            }
            _ => {
                self.survey.keys += 1;
                return None;
            }
        }
        self.survey.keys += 1;
        entry.entry().set_idle(self.rules.is_on || matches!(entry.value(), Value::Compressed(_)));
        None
    }

    fn is_spent(&self) -> bool {
        self.work >= STEP_BYTES
    }
}

impl<'a> ColdValues<'a> {
    pub(crate) fn loading(dictionaries: &'a mut Dictionaries, stats: &'a mut Stats, train: Train) -> Self {
        let rules = CompressionRules { is_on: true, has_room: false, takes_warm: false, len_min: 0 };
        ColdValues { dictionaries, stats, rules, train: Some(train), work: 0, survey: Survey::default() }
    }

    /// Compresses the value of a new entry, if it is a string.
    pub(crate) fn loaded_string(&mut self, entry: &mut OwnedEntry) {
        self.string(entry, true);
        entry.entry().set_idle(matches!(entry.value(), Value::Compressed(_)));
    }

    pub(crate) fn loaded_chunk(&mut self, list: &mut List, index: usize) {
        self.list(list, index, true);
    }

    fn string(&mut self, entry: &mut OwnedEntry, is_cold: bool) {
        let plain = match entry.value() {
            Value::Short(plain) => plain,
            Value::Long(plain) => plain,
            _ => return,
        };
        // A HyperLogLog is dense already, and even counting changes it.
        if entry.entry().is_incompressible() || plain.starts_with(b"HYLL") {
            return;
        }
        if !self.is_to_try(plain.len(), is_cold) {
            return;
        }
        match self.attempt(plain) {
            Attempt::Skipped => {}
            Attempt::Failed => entry.entry().set_incompressible(),
            Attempt::Done(string) => entry.replace_value(NewValue::Object(Object::Compressed(string))),
        }
    }

    /// Visits the chunk with this number; true if more follow. The ends of a list that is in use stay plain.
    fn list(&mut self, list: &mut List, index: usize, is_idle: bool) -> bool {
        let is_inner = list.is_inner(index);
        let Some(chunk) = list.stored_chunk(index) else { return false };
        // Saves read chunks too, but do not use the key.
        let reads = chunk.take_reads();
        let reads = if is_idle { 0 } else { reads };
        match chunk.compressed() {
            Some(entries) if self.expands(entries, reads >= HOT_READS) => list.expand_chunk(index),
            Some(_) => {}
            None => self.chunk(chunk, is_idle || is_inner && chunk.age == Age::Old && reads < HOT_READS / 2),
        }
        index + 1 < list.chunks()
    }

    fn chunk(&mut self, chunk: &mut Chunk, is_cold: bool) {
        if chunk.age == Age::Incompressible {
            return;
        }
        chunk.age = Age::Old;
        if self.is_to_try(chunk.heap_bytes().min(*COMPRESSED_LENGTHS.end()), is_cold) {
            match self.attempt(chunk.read(&mut Vec::new())) {
                Attempt::Skipped => {}
                // Front coding may be better.
                Attempt::Done(entries) if entries.heap_bytes() < chunk.heap_bytes() => chunk.set_compressed(entries),
                Attempt::Done(_) | Attempt::Failed => chunk.age = Age::Incompressible,
            }
            chunk.take_reads();
        }
    }

    /// Whether a plain value of about `len` bytes gets an attempt. The first sample takes any, so that there is a dictionary when
    /// they have become cold.
    fn is_to_try(&mut self, len: usize, is_cold: bool) -> bool {
        if !self.rules.is_on || len < self.rules.len_min || !COMPRESSED_LENGTHS.contains(&len) {
            return false;
        }
        if !is_cold && self.dictionaries.expects_gain() {
            self.survey.warm_bytes += len as u64;
        }
        (is_cold || self.rules.takes_warm || !self.dictionaries.is_trained()) && !self.dictionaries.passes_over(len)
    }

    fn attempt(&mut self, plain: &[u8]) -> Attempt {
        if !COMPRESSED_LENGTHS.contains(&plain.len()) {
            return Attempt::Skipped;
        }
        self.work += plain.len();
        self.dictionaries.observe(plain);
        if let Some(train) = self.train {
            self.dictionaries.train_if_due(train);
        }
        if !self.dictionaries.is_trained() {
            self.survey.freed_bytes += plain.len() as u64;
            return Attempt::Skipped;
        }
        let compressed = self.dictionaries.compress(plain);
        self.stats.compressions += 1;
        self.stats.incompressible += u64::from(compressed.is_none());
        self.survey.freed_bytes +=
            compressed.as_ref().map_or(0, |value| (plain.len() as u64).saturating_sub(value.stored_bytes()));
        compressed.map_or(Attempt::Failed, Attempt::Done)
    }

    /// Whether a value is to become plain now.
    fn expands(&mut self, value: &Compressed, is_hot: bool) -> bool {
        let expands = (is_hot || !self.rules.is_on || self.dictionaries.is_straggler(value)) && self.rules.has_room;
        self.work += if expands { value.plain_len() } else { 0 };
        expands
    }
}
