//! Any bytes as a query in both grammars, and as the value of its parameter `$p`: no panic in parsing or explaining it.
//!
//! `cargo +nightly fuzz run search_query`
#![no_main]

use kvsearch::Settings;
use kvsearch::arguments::Arguments;
use kvsearch::query::{Options, Query};
use kvsearch::schema::Definition;
use kvshard::command::ArgsBuf;
use libfuzzer_sys::fuzz_target;
use std::sync::Arc;

const SCHEMA: &str = "SCHEMA t TEXT PHONETIC dm:en g TAG INDEXMISSING n NUMERIC l GEO s GEOSHAPE \
                      v VECTOR HNSW 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

fuzz_target!(|data: &[u8]| {
    let schema = ArgsBuf::from_line(SCHEMA);
    let definition = Arc::new(Definition::parse(b"i", &mut Arguments::new(schema.args())).expect("a valid schema"));
    let (query, parameter) = data.split_at(data.iter().position(|&byte| byte == b'\n').map_or(data.len(), |at| at + 1));
    let settings = Settings::default();
    let mut options = Options::new(&settings);
    options.set_parameter(b"p", parameter);
    for dialect in [1, 2] {
        options.dialect = dialect;
        _ = Query::parse(query, &definition, &options, &settings).and_then(|query| query.explain());
    }
});
