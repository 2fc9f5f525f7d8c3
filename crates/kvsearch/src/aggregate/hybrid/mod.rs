//! FT.HYBRID: runs a text query and a vector query, fuses their rankings, and passes the rows through a pipeline.

mod fusion;
mod request;
#[cfg(test)]
mod tests;

use super::clauses::{Clause, Clauses, Sort};
use super::pipeline::Pipeline;
use super::table::{Column, Table};
use crate::budget::Budget;
use crate::cluster::Job;
use crate::command::{Context, SearchAction};
use crate::cursors::CursorOptions;
use crate::matching;
use crate::matching::Warnings;
use crate::schema::IndexId;
use crate::wire::MALFORMED;
use fusion::{Fusion, Given, Plan, TEXT, VECTOR, Window};
use kvshard::{Args, Error, Reply};
use request::HybridRequest;
use std::sync::Arc;

/// The clauses of the two queries.
const CLAUSES: [&str; 2] = ["SEARCH", "VSIM"];
const LIMIT_DEFAULT: usize = 10;
const WRITE_ROW_NANOS: usize = 150;
const KEY: &[u8] = b"__key";
const SCORE: &[u8] = b"__score";

pub(crate) fn run(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = Job::new(context, "ft.hybrid", args, reply)?;
    let definition = job.definition();
    let mut request = HybridRequest::parse(args.from(2), context.settings)?;
    context.timeout_ms = request.timeout_ms.unwrap_or(context.timeout_ms);
    let text = request.text_query(definition, context.settings)?;
    let (vector, metric) = request.vector_query(definition, context.settings)?;
    if !request.is_unsorted && request.cursor.is_none() {
        add_default_limit(&mut request.clauses);
    }
    let (names, given): (Vec<_>, _) = given_columns(&request).into_iter().unzip();
    let pipeline = Pipeline::new(&request.clauses, definition, &names, request.options.dialect, context.settings.version)?;
    let columns = shown_columns(&request, &pipeline);
    // A cursor has the matches of one query, with that query's scores.
    let cursor = request.cursor.map(|options| (definition.id, options));
    let method = if cursor.is_some() { request::Method::Linear([1.0; 2]) } else { request.combination.method };
    let window = request.combination.window;
    let windows = [window, window.min(vector.nearest.unwrap_or(window))];
    let plan = Arc::new(Plan { pipeline: Arc::new(pipeline), given, columns, method, metric, windows });
    let vector_job = job.at_step(|out| out.count(VECTOR));
    if job.step().is_some() {
        return matching::run(context, vector_job, vector.into(), Window::maker(&plan, VECTOR), |_, _, _| Err(MALFORMED));
    }
    matching::run(context, job, text.into(), Window::maker(&plan, TEXT), move |text, context, _| {
        matching::run(context, vector_job, vector.into(), Window::maker(&plan, VECTOR), move |vector, context, reply| {
            let answer = Answer { warnings: [text.warnings, vector.warnings], rows: 0, encoded: Vec::new() };
            let Some((index, options)) = cursor else {
                return Fusion::new(plan, [text.collectors, vector.collectors])
                    .run(context, reply, |table, context, reply| Ok(answer.write(table, context, reply)));
            };
            let of_vector = Fusion::new(plan.clone(), [Vec::new(), vector.collectors]);
            Fusion::new(plan, [text.collectors, Vec::new()]).run(context, reply, move |text, context, reply| {
                of_vector.run(context, reply, move |vector, context, reply| {
                    answer.open_cursors([text, vector], index, options, context, reply)
                })
            })
        })
    })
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
    /// Of each query.
    warnings: [Warnings; 2],
    /// How many rows `encoded` has.
    rows: usize,
    encoded: Vec<u8>,
}

impl Answer {
    fn open_cursors(
        &self,
        [text, vector]: [Table; 2],
        index: IndexId,
        options: CursorOptions,
        context: &Context<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<SearchAction, Error> {
        let open = |table| {
            let mut cursor = crate::cursors::Cursor::new(index, None, options, context.settings);
            cursor.extend(table, None);
            context.cursors.keep(cursor, context.settings, context.now)
        };
        let first = open(text)?;
        let second = open(vector).inspect_err(|_| _ = context.cursors.delete(index, first))?;
        reply.map(3);
        reply.integer_entry(CLAUSES[TEXT], first);
        reply.integer_entry(CLAUSES[VECTOR], second);
        self.write_warnings(reply);
        Ok(SearchAction::Done)
    }

    fn write_warnings(&self, reply: &mut Reply<'_>) {
        let of_clauses = self.warnings.iter().zip(CLAUSES);
        let texts: Vec<_> =
            of_clauses.flat_map(|(warnings, clause)| warnings.texts().map(move |text| format!("{text} ({clause})"))).collect();
        reply.simple("warnings");
        reply.array(texts.len());
        texts.iter().for_each(|text| reply.simple(text));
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
        self.write_warnings(reply);
        reply.simple("execution_time");
        reply.double(context.elapsed_ms);
        SearchAction::Done
    }
}
