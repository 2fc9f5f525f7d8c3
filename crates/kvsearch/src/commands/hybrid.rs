//! The description of FT.HYBRID.

use super::spec::{COUNTED, INDEX, READS, string};
use crate::aggregate::hybrid;
use crate::command::SearchCommand;
use kvshard::Spec;
use kvshard::command::{Arg, ArgFlags, ArgKind, Command};

pub(crate) const COMMANDS: &[&SearchCommand] = &[&HYBRID];

const SCORE_NAME: Arg = Arg::option("name", "YIELD_SCORE_AS", ArgKind::String);
const SEARCH: &[Arg] = &[string("query"), Arg::option("scorer", "SCORER", ArgKind::String), SCORE_NAME];
const GOAL: &[Arg] = &[Arg::new("knn", COUNTED).token("KNN"), Arg::new("range", COUNTED).token("RANGE")];
const VSIM: &[Arg] = &[
    string("field"),
    string("vector"),
    Arg::new("goal", ArgKind::OneOf(GOAL)).flags(ArgFlags::OPTIONAL),
    Arg::option("filter", "FILTER", ArgKind::String),
    SCORE_NAME,
];
const METHOD: &[Arg] = &[Arg::new("rrf", COUNTED).token("RRF"), Arg::new("linear", COUNTED).token("LINEAR")];

static HYBRID: SearchCommand = Command {
    spec: Spec {
        name: "ft.hybrid",
        summary: "Ranks documents by a text query and by the similarity of vectors together.",
        complexity: "That of the two queries, and O(W log W) where W is the window",
        arity: -7,
        args: &[
            INDEX,
            Arg::new("search", ArgKind::Block(SEARCH)).token("SEARCH"),
            Arg::new("vsim", ArgKind::Block(VSIM)).token("VSIM"),
            Arg::option("combine", "COMBINE", ArgKind::OneOf(METHOD)),
            string("step").flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE)),
            Arg::option("params", "PARAMS", COUNTED),
            Arg::option("timeout", "TIMEOUT", ArgKind::Integer),
        ],
        ..READS
    },
    run: hybrid::run,
};
