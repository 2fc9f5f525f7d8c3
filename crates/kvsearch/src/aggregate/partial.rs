//! One stage on one core: takes rows in any order, and keeps its best rows or its groups.

use super::best::Best;
use super::load;
use super::order::{self, OrderKey};
use super::pipeline::{End, Grouping, Pipeline, run_steps};
use super::reducer::Reducer;
use super::reduction::Reduction;
use super::table::{Row, row_bytes};
use crate::budget::Budget;
use crate::expression::{Value, Work};
use crate::matching::{Collector, Hit};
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
    /// Rows behind the last one have been left to a later pass.
    is_cut_short: bool,
}

/// The rows that a shard keeps in one [pass](super::passes).
#[derive(Clone)]
pub(super) struct Batch {
    /// Earlier passes had the places up to this one.
    pub after: OrderKey,
    pub rows_min: usize,
    pub bytes_max: usize,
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
            batch: Batch { after: OrderKey::new(), rows_min: usize::MAX, bytes_max: usize::MAX },
            is_cut_short: false,
        }
    }

    /// The place up to which no row is missing. `None`: none is.
    pub(super) fn horizon(&self) -> Option<&OrderKey> {
        self.rows.last_key().filter(|_| self.is_cut_short)
    }

    /// No two rows have the same `rank`. A row that is kept gets its late loads from `hit`.
    pub(super) fn add(&mut self, row: &mut Row, rank: &[u8], hit: Option<&Hit<'_>>, work: &mut Work) -> Result<(), Error> {
        let stage = &self.pipeline.stages[self.stage];
        if !run_steps(&stage.steps, row, work)? {
            return Ok(());
        }
        let place = match &stage.end {
            End::Group(grouping) => return self.groups.add(grouping, row, rank, work),
            End::Sort { keys, .. } => order::place(keys, row, rank, work)?,
        };
        self.sorted += 1;
        if place > self.batch.after && self.rows.admits(&place) {
            if let Some(hit) = hit {
                load::fill(&self.pipeline.late_loads, hit, self.pipeline.dialect, row, work)?;
            }
            let bytes = row_bytes(row);
            self.rows.insert(place, std::mem::take(row), bytes);
            work.add(INSERT_WORK)?;
            while self.rows.bytes() > self.batch.bytes_max && self.rows.len() > self.batch.rows_min {
                self.rows.shrink();
                self.is_cut_short = true;
            }
        }
        check_held(self.rows.bytes())
    }
}

impl Collector for Partial {
    fn collect(&mut self, hit: &Hit<'_>, budget: &mut Budget) -> Result<(), Error> {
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

    fn count(&mut self, matches: usize) -> bool {
        let stage = &self.pipeline.stages[self.stage];
        match &stage.end {
            _ if !stage.steps.is_empty() || matches == 0 || self.sorted > 0 || !self.groups.by_key.is_empty() => return false,
            End::Sort { window, .. } if window.is_empty() => self.sorted = matches,
            End::Group(Grouping { columns, reducers }) if matches!((&columns[..], &reducers[..]), ([], [Reducer::Count])) => {
                let group = Group { values: Row::new(), reductions: vec![Reduction::Count(matches as u64)] };
                self.groups.by_key.insert(OrderKey::new(), group);
            }
            _ => return false,
        }
        true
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
            let mut values = SmallVec::<[&Value; 4]>::new();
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
