//! One stage on one core: takes rows in any order, and keeps its best rows or its groups.

use super::best::Best;
use super::load;
use super::order::{self, OrderKey};
use super::pipeline::{End, Grouping, Pipeline, RowStep, run_steps};
use super::reducer::Reducer;
use super::reduction::Reduction;
use super::table::{Row, decode_row, encode_row, row_bytes};
use crate::budget::Budget;
use crate::cluster::Transfer;
use crate::expression::{Value, Work};
use crate::matching::{Collector, Demand, Hit, Ranking};
use crate::wire::{Decoder, Encoder};
use kvshard::Error;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The memory that a stage may hold on one core.
pub(super) const HELD_BYTES_MAX: usize = if cfg!(test) { 8 << 20 } else { 1 << 30 };
/// What an insertion into a large B-tree costs, in the unit of [`Work`].
const INSERT_WORK: usize = 250;

pub(crate) struct Partial {
    pub(super) pipeline: Arc<Pipeline>,
    pub(super) stage: usize,
    /// Which of a match's distances orders the rows.
    nearest_by: Option<usize>,
    /// Empty if the stage ends in a GROUPBY.
    pub(super) rows: Best<Row>,
    /// How many rows have reached the sort.
    pub(super) sorted: usize,
    pub(super) groups: Groups,
    /// The memory of the last row, if that was not kept.
    spare: Row,
    batch: Batch,
    /// Rows behind the last one may have been left to a later pass.
    is_cut_short: bool,
}

/// The rows that a shard keeps in one [pass](super::passes).
#[derive(Clone)]
pub(super) struct Batch {
    /// Earlier passes had the order keys up to this one.
    pub after: OrderKey,
    /// So many rows are kept whatever their size.
    pub rows_min: usize,
    pub rows_max: usize,
    pub bytes_max: usize,
    /// The number of all rows is needed too.
    pub counts: bool,
}

impl Batch {
    pub(super) const ALL: Batch =
        Batch { after: OrderKey::new(), rows_min: usize::MAX, rows_max: usize::MAX, bytes_max: usize::MAX, counts: true };

    /// The batch of one of so many shards or nodes. Its rows have a margin for chance, so that one pass mostly suffices.
    pub(super) fn share(&self, parts: usize) -> Batch {
        let rows = self.rows_max.div_ceil(parts);
        let rows_max = self.rows_max.min(rows.saturating_add(3 * rows.isqrt()));
        Batch { rows_min: self.rows_min.div_ceil(parts), rows_max, bytes_max: self.bytes_max / parts, ..self.clone() }
    }

    pub(super) fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        out.bytes(&self.after).count(self.rows_min).count(self.rows_max).count(self.bytes_max).flag(self.counts)
    }

    pub(super) fn decode(input: &mut Decoder<'_>) -> Result<Batch, Error> {
        Ok(Batch {
            after: input.bytes()?.into(),
            rows_min: input.count()?,
            rows_max: input.count()?,
            bytes_max: input.count()?,
            counts: input.flag()?,
        })
    }
}

#[derive(Default)]
pub(super) struct Groups {
    pub by_key: BTreeMap<OrderKey, Group>,
    bytes: usize,
}

pub(super) struct Group {
    pub values: Row,
    pub reductions: Vec<Reduction>,
}

impl Partial {
    /// The first stage. The given columns are a match's distances, and then its score.
    pub(super) fn for_shard(pipeline: &Arc<Pipeline>, nearest_by: Option<usize>, batch: Batch) -> Partial {
        Partial { nearest_by, batch, ..Partial::new(pipeline, 0) }
    }

    pub(super) fn new(pipeline: &Arc<Pipeline>, stage: usize) -> Partial {
        let rows = Best::new(if let End::Sort { window, .. } = &pipeline.stages[stage].end { window.end } else { 0 });
        Partial {
            pipeline: pipeline.clone(),
            stage,
            nearest_by: None,
            rows,
            sorted: 0,
            groups: Groups::default(),
            spare: Row::new(),
            batch: Batch::ALL,
            is_cut_short: false,
        }
    }

    /// The order key up to which no row is missing. `None`: none is.
    pub(super) fn horizon(&self) -> Option<&OrderKey> {
        self.rows.last_key().filter(|_| self.is_cut_short)
    }

    /// No two rows have the same `rank`. A row that is kept gets its late loads from `hit`.
    pub(super) fn add(&mut self, row: &mut Row, rank: &[u8], hit: Option<&Hit<'_>>, work: &mut Work) -> Result<(), Error> {
        let stage = &self.pipeline.stages[self.stage];
        if !run_steps(&stage.steps, row, work)? {
            return Ok(());
        }
        let order_key = match &stage.end {
            End::Group(_) if hit.is_some_and(|hit| hit.is_deferred(|| false)) => return Ok(()),
            End::Group(grouping) => return self.groups.add(grouping, row, rank, work),
            End::Sort { keys, .. } => order::order_key(keys, row, rank, work)?,
        };
        let is_kept = order_key > self.batch.after && self.rows.admits(&order_key);
        if hit.is_some_and(|hit| hit.is_deferred(|| is_kept && load::needs_document(&self.pipeline.late_loads))) {
            return Ok(());
        }
        self.sorted += 1;
        if is_kept {
            if let Some(hit) = hit {
                load::fill(&self.pipeline.late_loads, hit, self.pipeline.dialect, row, work)?;
            }
            let bytes = row_bytes(row);
            self.rows.insert(order_key, std::mem::take(row), bytes);
            work.add(INSERT_WORK)?;
            while self.rows.bytes() > self.batch.bytes_max && self.rows.len() > self.batch.rows_min {
                self.rows.shrink();
                self.is_cut_short = true;
            }
            if self.rows.len() == self.batch.rows_max {
                self.rows.close();
                self.is_cut_short = true;
            }
        }
        check_held(self.rows.bytes())
    }
}

impl Collector for Partial {
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error> {
        budget.spend_on_reads(hit.view.shard);
        if hit.view.shard.settings.is_tiered && load::needs_document(&self.pipeline.early_loads) && hit.is_deferred(|| true) {
            return Ok(());
        }
        let (mut row, mut work) = (std::mem::take(&mut self.spare), Work::default());
        row.clear();
        row.reserve_exact(self.pipeline.width);
        let given = hit.distances.iter().copied().chain([Some(hit.score)]).take(self.pipeline.given);
        row.extend(given.map(|number| number.map_or(Value::Missing, Value::Number)));
        row.resize_with(self.pipeline.width, Value::default);
        load::fill(&self.pipeline.early_loads, hit, self.pipeline.dialect, &mut row, &mut work)?;
        let rank = order::rank(self.nearest_by.and_then(|at| hit.distances[at]), hit.key());
        self.add(&mut row, &rank, Some(hit), &mut work)?;
        self.spare = row;
        budget.spend(work.nanos());
        Ok(())
    }

    fn demand(&self) -> Demand {
        let stage = &self.pipeline.stages[self.stage];
        let Batch { ref after, rows_max, counts, .. } = self.batch;
        match &stage.end {
            End::Group(Grouping { columns, reducers })
                if stage.steps.is_empty() && columns.is_empty() && matches!(reducers[..], [Reducer::Count]) =>
            {
                Demand::Count
            }
            End::Group(_) => Demand::All,
            End::Sort { .. } if counts && stage.steps.iter().any(|step| matches!(step, RowStep::Filter(_))) => Demand::All,
            End::Sort { window, .. } if window.is_empty() => Demand::Count,
            End::Sort { keys, window } => {
                let order = match keys.first() {
                    None => Some(Ranking::Key(order::key_of(after).map(Vec::from))),
                    Some(key) => self
                        .pipeline
                        .indexed_number(key.column)
                        .map(|field| Ranking::Number { field, is_descending: key.is_descending }),
                };
                order.map_or(Demand::All, |order| Demand::First { order, rows: window.end.min(rows_max), counts })
            }
        }
    }

    fn is_full(&self) -> bool {
        self.rows.is_full()
    }

    fn count(&mut self, matches: usize) {
        match self.pipeline.stages[self.stage].end {
            End::Sort { .. } => self.sorted = self.sorted.max(matches),
            End::Group(_) if matches == 0 => {}
            End::Group(_) => {
                _ = self
                    .groups
                    .by_key
                    .insert(OrderKey::new(), Group { values: Row::new(), reductions: vec![Reduction::Count(matches as u64)] })
            }
        }
    }

    fn last_field(&self) -> Option<usize> {
        self.pipeline.last_field()
    }
}

impl Transfer for Partial {
    fn encode_head(&self, out: &mut Encoder) {
        out.count(self.sorted).flag(self.is_cut_short);
    }

    fn decode_head(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        self.sorted = input.addend()?;
        self.is_cut_short = input.flag()?;
        Ok(())
    }

    fn items(&self) -> usize {
        self.rows.len() + self.groups.by_key.len()
    }

    fn encode_item(&mut self, out: &mut Encoder) {
        if let Some((order_key, row)) = self.rows.pop_first() {
            encode_row(&row, out.bytes(&order_key));
        } else if let Some((key, group)) = self.groups.by_key.pop_first() {
            encode_row(&group.values, out.bytes(&key));
            group.reductions.iter().for_each(|reduction| reduction.encode(out));
        }
    }

    fn decode_item(&mut self, input: &mut Decoder<'_>) -> Result<(), Error> {
        let key = input.bytes()?.into();
        if let End::Group(Grouping { columns, reducers }) = &self.pipeline.stages[self.stage].end {
            let values = decode_row(columns.len(), input)?;
            let reductions = reducers.iter().map(|reducer| Reduction::decode(reducer, input)).collect::<Result<_, _>>()?;
            self.groups.by_key.insert(key, Group { values, reductions });
        } else {
            let row = decode_row(self.pipeline.width, input)?;
            let bytes = row_bytes(&row);
            self.rows.insert(key, row, bytes);
        }
        Ok(())
    }
}

impl Groups {
    /// A row with lists joins a group for each combination of their items.
    fn add(&mut self, grouping: &Grouping, row: &[Value], rank: &[u8], work: &mut Work) -> Result<(), Error> {
        let choices = grouping.columns.iter().map(|column| match &row[*column] {
            Value::List(items) if !items.is_empty() => &items[..],
            Value::List(_) | Value::Missing => &[Value::Null],
            value => std::slice::from_ref(value),
        });
        for mut combination in 0..choices.clone().map(<[Value]>::len).fold(1, usize::saturating_mul) {
            let mut values = SmallVec::<&Value, 4>::new();
            for items in choices.clone() {
                values.push(&items[combination % items.len()]);
                combination /= items.len();
            }
            self.join(grouping, &values, row, rank, work)?;
        }
        Ok(())
    }

    fn join(&mut self, grouping: &Grouping, values: &[&Value], row: &[Value], rank: &[u8], work: &mut Work) -> Result<(), Error> {
        let key = order::identity(values.iter().copied());
        work.add(INSERT_WORK + key.len())?;
        let group = self.by_key.entry(key).or_insert_with_key(|key| {
            let reductions = grouping.reducers.iter().map(Reduction::new).collect();
            let group = Group { values: values.iter().copied().cloned().collect(), reductions };
            self.bytes += size_of::<OrderKey>() + key.len() + group.bytes();
            group
        });
        for (reduction, reducer) in group.reductions.iter_mut().zip(&grouping.reducers) {
            self.bytes -= reduction.bytes();
            reduction.add(reducer, row, rank, work)?;
            self.bytes += reduction.bytes();
        }
        check_held(self.bytes)
    }
}

impl Group {
    pub(crate) fn bytes(&self) -> usize {
        row_bytes(&self.values) + self.reductions.iter().map(Reduction::bytes).sum::<usize>()
    }
}

pub(super) fn check_held(bytes: usize) -> Result<(), Error> {
    if bytes > HELD_BYTES_MAX {
        return Err(Error::Owned(format!(
            "An aggregation is limited to {HELD_BYTES_MAX} bytes of rows; use LIMIT, or LOAD less"
        )));
    }
    Ok(())
}
