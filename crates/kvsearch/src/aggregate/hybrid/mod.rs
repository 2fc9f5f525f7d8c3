//! FT.HYBRID: runs a text query and a vector query, fuses their rankings, and passes the rows through a pipeline.

mod fusion;
mod request;
#[cfg(test)]
mod tests;

use super::clauses::{Clause, Clauses, Sort};
use super::merge::Merge;
use super::pipeline::Pipeline;
use super::table::{Column, Table};
use crate::budget::Budget;
use crate::command::{Context, SearchAction};
use crate::matching;
use fusion::{Fusion, Given, Plan, TEXT, VECTOR, Window};
use kvshard::{Args, Error, Reply};
use request::HybridRequest;
use std::sync::Arc;

const LIMIT_DEFAULT: usize = 10;
const WRITE_ROW_NANOS: usize = 150;
const KEY: &[u8] = b"__key";
const SCORE: &[u8] = b"__score";

pub(crate) fn run(context: &mut Context<'_>, args: Args<'_>, _: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let definition = context.whole_index(args.at(1))?;
    let mut request = HybridRequest::parse(args.from(2), context.settings)?;
    context.timeout_ms = request.timeout_ms.unwrap_or(context.timeout_ms);
    let text = request.text_query(definition, context.settings)?;
    let (vector, metric) = request.vector_query(definition, context.settings)?;
    if !request.is_unsorted {
        add_default_limit(&mut request.clauses);
    }
    let (names, given): (Vec<_>, _) = given_columns(&request).into_iter().unzip();
    let pipeline = Pipeline::new(&request.clauses, definition, &names, request.options.dialect)?;
    let columns = shown_columns(&request, &pipeline);
    let (method, window) = (request.combination.method, request.combination.window);
    let windows = [window, window.min(vector.nearest.unwrap_or(window))];
    let plan = Arc::new(Plan { pipeline, given, method, metric, windows });
    Ok(matching::run(text, Window::for_shards(&plan, TEXT, context.shards), move |text, context, _| {
        Ok(matching::run(vector, Window::for_shards(&plan, VECTOR, context.shards), move |vector, context, reply| {
            let truncated = [text.is_truncated.then_some("SEARCH"), vector.is_truncated.then_some("VSIM")];
            let answer = Answer { columns, truncated, rows: 0, encoded: Vec::new() };
            answer.fuse(Fusion::new(plan, [text.collectors, vector.collectors]), context, reply)
        }))
    }))
}

fn add_default_limit(clauses: &mut Clauses<'_>) {
    let mut last_stage = clauses.0.iter().rev().take_while(|clause| !matches!(clause, Clause::Group { .. }));
    if !last_stage.any(|clause| matches!(clause, Clause::Sort(_))) {
        clauses.0.push(Clause::Sort(Sort { count: LIMIT_DEFAULT, ..Sort::default() }));
    }
}

/// The sources and names of all LOADs.
fn loads<'a>(request: &HybridRequest<'a>) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    request.clauses.0.iter().flat_map(|clause| if let Clause::Load(loads) = clause { &loads[..] } else { &[] }).copied()
}

/// The key, the scores, and the further names that LOAD gives to them.
fn given_columns<'a>(request: &HybridRequest<'a>) -> Vec<(&'a [u8], Given)> {
    let mut own = vec![(KEY, Given::Key), (SCORE, Given::FusedScore)];
    own.extend(request.text_score_name.map(|name| (name, Given::ScoreOf(TEXT))));
    own.extend(request.similarity.score_name.map(|name| (name, Given::ScoreOf(VECTOR))));
    own.extend(request.combination.score_name.filter(|&name| name != SCORE).map(|name| (name, Given::FusedScore)));
    let renamed = loads(request).filter(|(source, name)| source != name);
    let copies = renamed.filter_map(|(source, name)| Some((name, own.iter().find(|column| column.0 == source)?.1)));
    own.iter().copied().chain(copies).collect()
}

/// Steps can always read `__key` and `__score`. The reply has them if a LOAD names them, or if there is no LOAD and no other name.
fn shown_columns(request: &HybridRequest<'_>, pipeline: &Pipeline) -> Arc<[Column]> {
    let (clauses, mut columns) = (&request.clauses.0, pipeline.columns.to_vec());
    let has_load = clauses.iter().any(|clause| matches!(clause, Clause::Load(_) | Clause::LoadAll));
    if !clauses.iter().any(|clause| matches!(clause, Clause::Group { .. })) {
        for (column, (name, alias)) in columns.iter_mut().zip([(KEY, None), (SCORE, request.combination.score_name)]) {
            if alias.map_or(has_load, |alias| alias != name) && !loads(request).any(|load| load.1 == name) {
                *column = Column::Hidden;
            }
        }
    }
    columns.into()
}

/// The reply while it is being computed. The last slice writes it.
struct Answer {
    columns: Arc<[Column]>,
    /// The clauses in which a pattern had too many terms.
    truncated: [Option<&'static str>; 2],
    /// How many rows `encoded` has.
    rows: usize,
    encoded: Vec<u8>,
}

impl Answer {
    fn fuse(self, mut fusion: Fusion, context: &mut Context<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
        if !fusion.run(Budget::SLICE) {
            return Ok(SearchAction::pause(move |context, reply| self.fuse(fusion, context, reply)));
        }
        Merge::of_rows(&fusion.plan.pipeline, fusion.rows).run(context, reply, move |mut table, context, reply| {
            table.columns = self.columns.clone();
            Ok(self.write(table, context, reply))
        })
    }

    fn write(mut self, mut table: Table, context: &Context<'_>, reply: &mut Reply<'_>) -> SearchAction {
        let mut budget = Budget::SLICE;
        while let Some(row) = table.rows.pop_front() {
            let start = self.encoded.len();
            table.write_row(&row, &mut Reply::new(&mut self.encoded, reply.resp3));
            self.rows += 1;
            budget.spend(WRITE_ROW_NANOS + self.encoded.len() - start);
            if budget.is_spent() {
                return SearchAction::pause(move |context, reply| Ok(self.write(table, context, reply)));
            }
        }
        reply.map(4);
        reply.simple("total_results");
        reply.integer(table.total as i64);
        reply.simple("results");
        reply.array(self.rows);
        reply.encoded(&self.encoded);
        reply.simple("warnings");
        reply.array(self.truncated.iter().flatten().count());
        for clause in self.truncated.iter().flatten() {
            reply.simple(&format!("Max prefix expansions limit was reached ({clause})"));
        }
        reply.simple("execution_time");
        reply.double(context.elapsed_ms);
        SearchAction::Done
    }
}
