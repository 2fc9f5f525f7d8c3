//! A pipeline whose names are resolved to columns. All cores share it.

use super::clauses::{Clause, Clauses, Reduce, bare};
use super::load::{self, Load};
use super::order::SortKey;
use super::reducer::Reducer;
use super::scope::Scope;
use super::table::{Column, Row};
use crate::expression::{self, Expression, Value, Work};
use crate::matching::Hit;
use crate::schema::Definition;
use kvshard::{Args, Error, Version};
use std::ops::Range;
use std::sync::Arc;

pub(crate) struct Pipeline {
    pub(super) dialect: u8,
    /// How many of the first columns the caller fills.
    pub(super) given: usize,
    /// How many columns the row of a document has.
    pub(super) width: usize,
    /// The loads that steps need, and those that only the reply needs.
    pub(super) early_loads: Vec<Load>,
    pub(super) late_loads: Vec<Load>,
    /// At least one.
    pub(super) stages: Vec<Stage>,
    /// The steps behind the last stage.
    pub(super) tail: Vec<RowStep>,
    pub(super) columns: Arc<[Column]>,
}

pub(super) struct Stage {
    pub steps: Vec<RowStep>,
    pub end: End,
}

pub(super) enum RowStep {
    Apply(Expression, usize),
    Filter(Expression),
}

pub(super) enum End {
    /// Passes on the rows whose positions are in the window.
    Sort {
        keys: Vec<SortKey>,
        window: Range<usize>,
    },
    Group(Grouping),
}

/// Its rows have the values of `columns`, and then those of the reducers.
pub(super) struct Grouping {
    pub columns: Vec<usize>,
    pub reducers: Vec<Reducer>,
}

impl Pipeline {
    /// `given` names the first columns, which come from the query: distances and scores.
    pub(crate) fn new(
        clauses: &Clauses<'_>,
        definition: &Definition,
        given: &[&[u8]],
        dialect: u8,
        version: Version,
    ) -> Result<Pipeline, Error> {
        let mut scope = Scope::of_documents(definition);
        given.iter().try_for_each(|name| scope.add(name).map(drop))?;
        let (mut stages, mut steps, mut first_scope) = (Vec::new(), Vec::new(), None);
        for clause in &clauses.0 {
            let mut parse = |text| expression::parse(text, version, &mut |name| scope.read_in_expression(name));
            match clause {
                Clause::LoadAll => scope.load_all(),
                Clause::Load(loads) => loads.iter().try_for_each(|(source, name)| scope.load(source, name))?,
                Clause::Apply { expression, name } => steps.push(RowStep::Apply(parse(expression)?, scope.assign(name)?)),
                Clause::Filter(expression) => steps.push(RowStep::Filter(parse(expression)?)),
                Clause::Sort(sort) => {
                    let (keys, window) = (scope.sort_keys(sort.keys.unwrap_or_default())?, sort.offset..sort.offset + sort.count);
                    stages.push(Stage { steps: std::mem::take(&mut steps), end: End::Sort { keys, window } });
                }
                Clause::Group { properties, reducers } => {
                    let (grouping, next) = Grouping::new(*properties, reducers, &mut scope)?;
                    stages.push(Stage { steps: std::mem::take(&mut steps), end: End::Group(grouping) });
                    first_scope.get_or_insert(std::mem::replace(&mut scope, next));
                }
            }
        }
        if stages.is_empty() {
            stages.push(Stage { steps: std::mem::take(&mut steps), end: End::Sort { keys: Vec::new(), window: 0..usize::MAX } });
        }
        let documents = first_scope.as_mut().unwrap_or(&mut scope);
        let (early_loads, late_loads) = documents.take_loads().into_iter().partition(|load| load.is_used);
        let (width, given) = (documents.columns.len(), given.len());
        Ok(Pipeline { dialect, given, width, early_loads, late_loads, stages, tail: steps, columns: scope.columns.into() })
    }

    pub(super) fn needs_document(&self) -> bool {
        load::needs_document(&self.early_loads) || load::needs_document(&self.late_loads)
    }

    /// The last field of the schema that a row reads from the index.
    pub(super) fn last_field(&self) -> Option<usize> {
        self.early_loads.iter().chain(&self.late_loads).filter_map(|load| load.source.indexed_field()).max()
    }

    /// The NUMERIC field whose indexed value a column has at the end of the first stage.
    pub(super) fn indexed_number(&self, column: usize) -> Option<usize> {
        let load::Source::IndexedNumber(field) = self.early_loads.iter().find(|load| load.column == column)?.source else {
            return None;
        };
        self.stages[0].steps.iter().all(|step| !matches!(step, RowStep::Apply(_, written) if *written == column)).then_some(field)
    }

    /// The whole row of a match, for a caller that fills the given columns and orders the rows itself.
    pub(crate) fn load(&self, hit: &Hit<'_>, work: &mut Work) -> Result<Row, Error> {
        let mut row = vec![Value::Missing; self.width];
        load::fill(&self.early_loads, hit, self.dialect, &mut row, work)?;
        load::fill(&self.late_loads, hit, self.dialect, &mut row, work)?;
        Ok(row)
    }
}

impl Grouping {
    /// Also returns the scope of the groups.
    fn new<'a>(properties: Args<'_>, reducers: &[Reduce<'_>], scope: &mut Scope<'a>) -> Result<(Grouping, Scope<'a>), Error> {
        let (mut grouping, mut next) = (Grouping { columns: Vec::new(), reducers: Vec::new() }, Scope::default());
        for name in properties.iter().map(bare) {
            grouping.columns.push(scope.read(name)?.ok_or_else(|| Error::repeating("No such property `", name, "`"))?);
            next.add(name)?;
        }
        for reduce in reducers {
            grouping.reducers.push(Reducer::parse(reduce, scope)?);
            next.add(&reduce.column_name())?;
        }
        Ok((grouping, next))
    }
}

/// Returns whether the row has passed all filters.
pub(super) fn run_steps(steps: &[RowStep], row: &mut Row, work: &mut Work) -> Result<bool, Error> {
    for step in steps {
        match step {
            RowStep::Filter(condition) if condition.evaluate(row, work)?.is_true() => {}
            RowStep::Filter(_) => return Ok(false),
            RowStep::Apply(expression, column) => {
                let value = expression.evaluate(row, work)?.into_owned();
                // The row of a group grows with each new property.
                row.resize(row.len().max(column + 1), Value::Missing);
                row[*column] = value;
            }
        }
    }
    Ok(true)
}
