//! FT.AGGREGATE and FT.CURSOR.

use super::spec::{COUNTED, INDEX, READS, string, switch};
use crate::aggregate::table::Table;
use crate::aggregate::{Clauses, Pass, Pipeline};
use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::cluster::Job;
use crate::command::{Context, SearchAction, SearchCommand};
use crate::cursors::{Cursor, CursorOptions};
use crate::matching::Warnings;
use crate::query::{Options, Query};

use kvshard::command::{Arg, ArgFlags, ArgKind, Command};
use kvshard::{Args, Error, Reply, Spec};

pub(crate) const COMMANDS: &[&SearchCommand] = &[&AGGREGATE, &CURSOR];

const WRITE_ROW_NANOS: usize = 150;

const NAME: Arg = Arg::option("name", "AS", ArgKind::String);
const COUNT: Arg = Arg::option("count", "COUNT", ArgKind::Integer);

const fn repeated(name: &'static str, token: &'static str, kind: ArgKind) -> Arg {
    Arg::new(name, kind).token(token).flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE).with(ArgFlags::MULTIPLE_TOKEN))
}

static AGGREGATE: SearchCommand = Command {
    spec: Spec {
        name: "ft.aggregate",
        summary: "Computes, filters, groups and sorts values of the documents that match a query.",
        complexity: "O(N log M) where N is the number of matches and M that of the groups or returned rows",
        arity: -3,
        args: &[
            INDEX,
            string("query"),
            switch("verbatim", "VERBATIM"),
            switch("addscores", "ADDSCORES"),
            Arg::option("timeout", "TIMEOUT", ArgKind::Integer),
            Arg::option("load", "LOAD", COUNTED),
            repeated("apply", "APPLY", ArgKind::Block(&[string("expression"), NAME])),
            repeated("expression", "FILTER", ArgKind::String),
            repeated(
                "groupby",
                "GROUPBY",
                ArgKind::Block(&[
                    Arg::new("properties", COUNTED),
                    repeated("reduce", "REDUCE", ArgKind::Block(&[string("function"), Arg::new("arguments", COUNTED), NAME])),
                ]),
            ),
            Arg::option(
                "sortby",
                "SORTBY",
                ArgKind::Block(&[Arg::new("keys", COUNTED), Arg::option("max", "MAX", ArgKind::Integer)]),
            ),
            Arg::option(
                "limit",
                "LIMIT",
                ArgKind::Block(&[Arg::new("offset", ArgKind::Integer), Arg::new("num", ArgKind::Integer)]),
            ),
            Arg::option(
                "cursor",
                "WITHCURSOR",
                ArgKind::Block(&[COUNT, Arg::option("milliseconds", "MAXIDLE", ArgKind::Integer)]),
            ),
            Arg::option("params", "PARAMS", COUNTED),
            Arg::option("dialect", "DIALECT", ArgKind::Integer),
        ],
        ..READS
    },
    run: aggregate,
};

pub(super) fn aggregate(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let job = Job::new(context, "ft.aggregate", args, reply)?;
    let definition = &job.definition().clone();
    let mut counts = true;
    let (mut options, mut clauses, mut cursor) = (Options::new(context.settings), Clauses::default(), None);
    let arguments = &mut Arguments::new(args.from(3));
    while let Some(word) = arguments.peek() {
        if arguments.accept("ADDSCORES") {
            options.is_scored = true;
        } else if arguments.accept("WITHOUTCOUNT") {
            counts = false;
        } else if arguments.accept("WITHCURSOR") {
            cursor = Some(CursorOptions::read(arguments)?);
        } else if arguments.accept("TIMEOUT") {
            context.timeout_ms = arguments.unsigned().map_err(|_| Error::Text("TIMEOUT requires a non negative integer"))? as u64;
        } else if !(clauses.read(arguments, context.settings)? || read_default(arguments)? || options.read(arguments)?) {
            return Err(Error::repeating(
                "Unknown argument `",
                word,
                &format!("` at position {} for <main>", arguments.position() + 1),
            ));
        }
    }
    let query = Query::parse(args.at(2), definition, &options, context.settings)?;
    let given: Vec<&[u8]> = query.distance_names().chain(options.is_scored.then_some(&b"__score"[..])).collect();
    let pipeline = Pipeline::new(&clauses, definition, &given, options.dialect, context.settings.version)?;
    let is_part = job.is_part();
    let pass = Pass::first(job, query, pipeline, counts);
    match cursor.filter(|_| !is_part) {
        Some(options) => {
            next_page(Cursor::new(definition.id, Some(pass), options, context.settings), Warnings::default(), context, reply)
        }
        None => {
            pass.run(context, usize::MAX, |fetched, _, reply| Ok(Page::new(fetched.table, None, fetched.warnings).write(reply)))
        }
    }
}

/// Replies with the next rows of a cursor, after as many passes as they take.
fn next_page(
    mut cursor: Cursor,
    warnings: Warnings,
    context: &mut Context<'_>,
    reply: &mut Reply<'_>,
) -> Result<SearchAction, Error> {
    let Some((pass, missing)) = cursor.take_pass() else {
        let (table, id) = context.cursors.read(cursor, context.settings, context.steady_ms)?;
        // The rows have left the cursor, and a timeout would lose them.
        context.timeout_ms = 0;
        return Ok(Page::new(table, Some(id), warnings).write(reply));
    };
    pass.run(context, missing, move |fetched, context, reply| {
        cursor.extend(fetched.table, fetched.next);
        next_page(cursor, fetched.warnings, context, reply)
    })
}

/// Reads an option that asks for the default: an exact count, and values as strings.
fn read_default(arguments: &mut Arguments<'_>) -> Result<bool, Error> {
    if !arguments.accept("FORMAT") {
        return Ok(arguments.accept("WITHCOUNT"));
    }
    match arguments.word().map_err(|bad| bad.of("FORMAT"))? {
        format if format.eq_ignore_ascii_case(b"STRING") => Ok(true),
        format => Err(Error::repeating("FORMAT ", format, " is not supported")),
    }
}

static CURSOR: SearchCommand = Command {
    spec: Spec {
        name: "ft.cursor",
        summary: "Reads the next rows of an aggregation, or discards them.",
        complexity: "O(N) where N is the number of rows",
        arity: -4,
        args: &[
            Arg::new(
                "action",
                ArgKind::OneOf(&[
                    Arg::new("read", ArgKind::PureToken).token("READ"),
                    Arg::new("del", ArgKind::PureToken).token("DEL"),
                ]),
            ),
            INDEX,
            Arg::new("cursor", ArgKind::Integer),
            COUNT,
        ],
        ..READS
    },
    run: cursor,
};

fn cursor(context: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Result<SearchAction, Error> {
    let (index, arguments) = (context.index(args.at(2))?.id, &mut Arguments::new(args.from(3)));
    let id = arguments.integer().map_err(|_| Error::Text("Bad cursor ID"))?;
    match &args.at(1).to_ascii_uppercase()[..] {
        b"READ" => {
            let options = CursorOptions::read(arguments)?;
            if let Some(word) = arguments.peek() {
                return Err(Error::repeating("Unknown argument `", word, "`"));
            }
            let cursor = context.cursors.take(index, id, options, context.steady_ms);
            let cursor = cursor.ok_or_else(|| Error::Owned(format!("Cursor not found, id: {id}")))?;
            context.holds_cursor = true;
            return next_page(cursor, Warnings::default(), context, reply);
        }
        b"DEL" if context.cursors.delete(index, id) => reply.ok(),
        b"DEL" => return Err(Error::Text("Cursor does not exist")),
        b"GC" => reply.integer(context.cursors.expire(context.steady_ms) as i64),
        _ => return Err(Error::Text("Unknown subcommand")),
    }
    Ok(SearchAction::Done)
}

/// The rows of one reply. They are encoded in slices, and the last slice writes the reply.
struct Page {
    table: Table,
    count: usize,
    encoded: Vec<u8>,
    /// The id to go on with. `None` without WITHCURSOR.
    cursor: Option<i64>,
    warnings: Warnings,
}

impl Page {
    fn new(table: Table, cursor: Option<i64>, warnings: Warnings) -> Page {
        Page { count: table.rows.len(), table, encoded: Vec::new(), cursor, warnings }
    }

    fn write(mut self, reply: &mut Reply<'_>) -> SearchAction {
        let mut budget = Budget::SLICE;
        while let Some(row) = self.table.rows.pop_front() {
            let (start, out) = (self.encoded.len(), &mut Reply::new(&mut self.encoded, reply.resp3));
            if reply.resp3 {
                out.map(2);
                out.simple("extra_attributes");
            }
            self.table.write_row(&row, out);
            if reply.resp3 {
                out.simple("values");
                out.array(0);
            }
            budget.spend(WRITE_ROW_NANOS + self.encoded.len() - start);
            if budget.is_spent() {
                return SearchAction::pause(move |_, reply| Ok(self.write(reply)));
            }
        }
        if self.cursor.is_some() {
            reply.array(2);
        }
        self.write_results(reply);
        if let Some(id) = self.cursor {
            reply.integer(id);
        }
        SearchAction::Done
    }

    fn write_results(&self, reply: &mut Reply<'_>) {
        if !reply.resp3 {
            reply.array(1 + self.count);
            reply.integer(self.table.total.max(self.count) as i64);
            return reply.encoded(&self.encoded);
        }
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        ["format", "STRING", "results"].iter().for_each(|word| reply.simple(word));
        reply.array(self.count);
        reply.encoded(&self.encoded);
        reply.simple("total_results");
        reply.integer(self.table.total.max(self.count) as i64);
        reply.simple("warning");
        self.warnings.write(reply);
    }
}
