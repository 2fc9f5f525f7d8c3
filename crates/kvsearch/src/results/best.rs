//! The best matches of one shard, and their part of the reply.

use super::request::{Order, SearchRequest};
use crate::budget::Budget;
use crate::cluster::Transfer;
use crate::index::key_order;
use crate::indexes::View;
use crate::matching::{Collector, Demand, Explanation, Hit, Ranking};
use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::number::{double_text, sort_key};
use kvshard::{Error, Reply, Version};
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::sync::{Arc, Mutex, PoisonError};

/// A shard with at most so many rows loads them before it knows which of them are on the page.
pub(crate) const EARLY_ROWS_MAX: usize = 32;
/// With more rows, a shard that has to load them all does so one by one, and not at the end of each slice.
const BATCHED_ROWS_MAX: usize = 1024;

pub(crate) struct Best {
    pub request: Arc<SearchRequest>,
    /// The worst is on top.
    pub rows: BinaryHeap<Box<Row>>,
    pub matches: usize,
    /// Each row is loaded in the slice that has found it.
    pub is_eager: bool,
    rows_max: usize,
    leaders: Option<Leaders>,
    /// The last of the leaders, once they fill the page. `None` until this slice has looked.
    cutoff: Option<Option<Row>>,
    /// A match was behind the cutoff.
    is_outranked: bool,
}

/// The best rows that any shard has found so far, in order and without their replies. Later shards keep and load no worse ones, so
/// the cost of a short page grows little with the number of shards.
#[derive(Clone, Default)]
pub(super) struct Leaders(Arc<Mutex<Vec<Row>>>);

impl Leaders {
    /// Adds a shard's new rows. Returns the last row of the page, if that is full.
    fn add<'a>(&self, new: impl Iterator<Item = &'a Row>, rows_max: usize) -> Option<Row> {
        let mut rows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for row in new {
            if !rows.iter().any(|known| known.key == row.key) {
                let at = rows.partition_point(|known| known < row);
                rows.insert(at, row.bare());
                rows.truncate(rows_max);
            }
        }
        rows.last().filter(|_| rows.len() == rows_max).map(Row::bare)
    }
}

pub(crate) struct Row {
    value: SortValue<'static>,
    is_descending: bool,
    pub key: SmallVec<u8, 48>,
    pub id: u32,
    score: f64,
    pub distances: SmallVec<Option<f64>, 1>,
    explanation: Option<Explanation>,
    /// The row as it goes into the reply; empty until it is loaded.
    pub encoded: Vec<u8>,
}

#[derive(Clone)]
enum SortValue<'a> {
    Number(f64),
    Text(Cow<'a, [u8]>),
    Missing,
}

impl Best {
    /// `is_alone`: no other shard takes part.
    pub(super) fn new(request: &Arc<SearchRequest>, is_eager: bool, is_alone: bool, leaders: Option<Leaders>) -> Best {
        let rows_max = request.nearest.filter(|_| !is_alone).unwrap_or(request.offset.saturating_add(request.count));
        let leaders = leaders.filter(|_| !is_alone && request.nearest.is_none() && rows_max <= EARLY_ROWS_MAX);
        let rows = BinaryHeap::new();
        Best { request: request.clone(), rows, matches: 0, is_eager, rows_max, leaders, cutoff: None, is_outranked: false }
    }

    #[inline]
    fn cutoff(&mut self) -> Option<&Row> {
        self.cutoff.get_or_insert_with(|| self.leaders.as_ref()?.add(std::iter::empty(), self.rows_max)).as_ref()
    }

    fn shows_documents(&self) -> bool {
        self.request.fields.is_some() || self.request.flags.with_payloads
    }

    fn keep(&mut self, hit: &Hit<'_>, value: SortValue<'_>, budget: &mut Budget) -> Result<(), Error> {
        let value = match value {
            SortValue::Number(number) => SortValue::Number(number),
            SortValue::Text(text) => SortValue::Text(text.into_owned().into()),
            SortValue::Missing => SortValue::Missing,
        };
        let mut row = Row {
            value,
            is_descending: self.request.flags.is_descending,
            key: SmallVec::from(hit.key()),
            id: hit.id,
            score: hit.score,
            distances: SmallVec::from(hit.distances),
            explanation: hit.explanation.cloned(),
            encoded: Vec::new(),
        };
        if self.is_eager && self.rows_max > BATCHED_ROWS_MAX {
            row.load(&self.request, *hit.view, budget)?;
        }
        if self.rows.len() < self.rows_max {
            self.rows.push(Box::new(row));
        } else if let Some(mut worst) = self.rows.peek_mut() {
            **worst = row;
        }
        budget.spend(150);
        Ok(())
    }
}

impl Collector for Best {
    #[inline]
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error> {
        budget.spend_on_reads(hit.view.shard);
        if matches!(self.request.order, Order::Loaded(_)) && hit.is_deferred(|| true) {
            return Ok(());
        }
        let value = match self.request.order {
            Order::Score => Some(SortValue::Number(-hit.score)),
            Order::Distance(at) => hit.distances[at].map(SortValue::Number),
            Order::Number(field) => hit.number(field).map(SortValue::Number),
            Order::Sortable(field) => hit.sortable_text(field).map(|text| SortValue::Text(text.into())),
            Order::Loaded(field) => {
                let text =
                    hit.document().and_then(|document| document.first(&hit.view.index.definition.fields[field].identifier));
                budget.spend(300 + text.as_ref().map_or(0, |text| text.len()));
                text.map(SortValue::Text)
            }
        };
        let value = value.unwrap_or(SortValue::Missing);
        let is_outranked = self.cutoff().is_some_and(|last| last.compare(&value, hit.key()).is_lt());
        let is_kept = !is_outranked
            && (self.rows.len() < self.rows_max
                || self.rows.peek().is_some_and(|worst| worst.compare(&value, hit.key()).is_gt()));
        self.is_outranked |= is_outranked;
        if hit.is_deferred(|| is_kept && self.is_eager && self.shows_documents()) {
            return Ok(());
        }
        self.matches += 1;
        if is_kept { self.keep(hit, value, budget) } else { Ok(()) }
    }

    fn demand(&self) -> Demand {
        let order = match self.request.order {
            _ if self.rows_max == 0 => return Demand::Count,
            Order::Score => Ranking::Score,
            Order::Number(field) => Ranking::Number { field, is_descending: self.request.flags.is_descending },
            Order::Distance(_) | Order::Sortable(_) | Order::Loaded(_) => return Demand::All,
        };
        Demand::First { order, rows: self.rows_max, counts: true }
    }

    fn is_full(&self) -> bool {
        self.rows.len() == self.rows_max || self.is_outranked
    }

    fn last_number(&mut self) -> Option<f64> {
        let is_by_number = matches!(self.request.order, Order::Number(_));
        if let (SortValue::Number(number), true) = (&self.cutoff()?.value, is_by_number) { Some(*number) } else { None }
    }

    fn count(&mut self, matches: usize) {
        self.matches = self.matches.max(matches);
    }

    fn last_field(&self) -> Option<usize> {
        if let Order::Number(field) | Order::Sortable(field) = self.request.order { Some(field) } else { None }
    }

    fn end_slice(&mut self, view: View<'_>, budget: &mut Budget) -> Result<(), Error> {
        self.cutoff = None;
        if self.rows.len() <= if self.is_eager { BATCHED_ROWS_MAX } else { EARLY_ROWS_MAX } {
            let mut rows = std::mem::take(&mut self.rows).into_vec();
            // A document in the tier is read only once its row is known to be on the page.
            let skips_stored = view.shard.settings.is_tiered && !self.is_eager && self.shows_documents();
            let is_skipped = |row: &Row| skips_stored && view.shard.is_stored(0, &view.shard.hasher.key(&row.key));
            let new = rows.iter().filter(|row| row.encoded.is_empty()).map(|row| &**row);
            let leaders = self.leaders.as_ref().filter(|_| !rows.is_empty() && !self.is_eager);
            let cutoff = leaders.and_then(|leaders| leaders.add(new, self.rows_max));
            let may_show = |row: &Row| cutoff.as_ref().is_none_or(|last| row <= last);
            let mut due = rows.iter_mut().filter(|row| row.encoded.is_empty() && may_show(row) && !is_skipped(row));
            due.try_for_each(|row| row.load(&self.request, view, budget))?;
            self.rows = rows.into();
        }
        Ok(())
    }
}

impl Transfer for Best {
    fn encode_head(&self, out: &mut Encoder) {
        out.count(self.matches);
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        input.addend().map(|matches| self.matches = matches)
    }

    fn items(&self) -> usize {
        self.rows.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        let Some(row) = self.rows.pop() else { return };
        match &row.value {
            SortValue::Missing => out.number(0),
            SortValue::Number(number) => out.number(1).double(*number),
            SortValue::Text(text) => out.number(2).bytes(text),
        };
        out.bytes(&row.key).double(row.distance()).bytes(&row.encoded);
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.rows.push(Box::new(Row {
            value: match input.number()? {
                0 => SortValue::Missing,
                1 => SortValue::Number(input.double()?),
                _ => SortValue::Text(input.bytes()?.to_vec().into()),
            },
            key: input.bytes()?.into(),
            distances: [Some(input.double()?)].into(),
            encoded: Some(input.bytes()?).filter(|encoded| !encoded.is_empty()).ok_or(MALFORMED)?.to_vec(),
            is_descending: self.request.flags.is_descending,
            id: 0,
            score: 0.0,
            explanation: None,
        }));
        Ok(())
    }
}

impl Row {
    /// A copy of what orders the row.
    fn bare(&self) -> Row {
        let value = self.value.clone();
        Row { value, key: self.key.clone(), distances: SmallVec::new(), explanation: None, encoded: Vec::new(), ..*self }
    }

    /// That of KNN.
    pub(super) fn distance(&self) -> f64 {
        self.distances.last().copied().flatten().unwrap_or(f64::NAN)
    }

    /// `Less` if this row comes first. A row without a value comes last in both directions.
    #[inline]
    fn compare(&self, value: &SortValue<'_>, key: &[u8]) -> Ordering {
        let order = match (&self.value, value) {
            (SortValue::Number(own), SortValue::Number(other)) => sort_key(*own).cmp(&sort_key(*other)),
            (SortValue::Text(own), SortValue::Text(other)) => own[..].cmp(other),
            (SortValue::Missing, SortValue::Missing) => Ordering::Equal,
            (SortValue::Missing, _) => return Ordering::Greater,
            _ => return Ordering::Less,
        };
        let order = order.then_with(|| key_order(&self.key, key));
        if self.is_descending { order.reverse() } else { order }
    }

    fn load(&mut self, request: &SearchRequest, view: View<'_>, budget: &mut Budget) -> Result<(), Error> {
        let (definition, flags) = (&view.index.definition, &request.flags);
        let mut out = Vec::with_capacity(if request.fields.is_some() { 512 } else { 64 });
        let reply = &mut Reply::new(&mut out, request.resp3);
        reply.version = request.version;
        let label = |reply: &mut Reply<'_>, name| {
            if reply.resp3 {
                reply.simple(name)
            }
        };
        if reply.resp3 {
            reply.map(request.parts() + 1);
        }
        label(reply, "id");
        reply.bulk(&self.key);
        if flags.with_scores {
            label(reply, "score");
            self.write_score(flags.explains_scores, reply);
        }
        if flags.with_payloads {
            label(reply, "payload");
            match definition.payload_field.as_ref().and_then(|field| view.document(&self.key)?.first(field)) {
                Some(payload) => reply.bulk(&payload),
                None => reply.null(),
            }
        }
        if flags.with_sort_keys {
            label(reply, "sortkey");
            match &self.value {
                SortValue::Number(number) if request.order != Order::Score => {
                    reply.bulk(&[b"#", &double_text(*number, Version::BASE)[..]].concat())
                }
                SortValue::Text(text) => reply.bulk(&[b"$", &text[..]].concat()),
                _ => reply.null(),
            }
        }
        if let Some(fields) = &request.fields {
            label(reply, "extra_attributes");
            match view.document(&self.key) {
                Some(document) => fields.write(definition, &self.key, document, &self.distances, reply, budget)?,
                None => reply.map(0),
            }
            budget.spend_on_reads(view.shard);
        }
        if reply.resp3 {
            reply.simple("values");
            reply.array(0);
        }
        budget.spend(300 + out.len());
        self.encoded = out;
        crate::memory::check_row(0, self.encoded.len())
    }

    fn write_score(&self, is_explained: bool, reply: &mut Reply<'_>) {
        if !is_explained {
            return reply.double(self.score);
        }
        reply.array(2);
        reply.double(self.score);
        match &self.explanation {
            Some(explanation) => write_explanation(explanation, reply),
            None => reply.bulk(b"Irrelevant token -> score is 0"),
        }
    }
}

fn write_explanation(explanation: &Explanation, reply: &mut Reply<'_>) {
    if explanation.parts.is_empty() {
        return reply.bulk(explanation.text.as_bytes());
    }
    reply.array(2);
    reply.bulk(explanation.text.as_bytes());
    reply.array(explanation.parts.len());
    explanation.parts.iter().for_each(|part| write_explanation(part, reply));
}

impl Ord for Row {
    fn cmp(&self, other: &Row) -> Ordering {
        self.compare(&other.value, &other.key)
    }
}

impl PartialOrd for Row {
    fn partial_cmp(&self, other: &Row) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Row) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Row {}
