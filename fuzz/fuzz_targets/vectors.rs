//! Any bytes as the vectors of an index that changes during a search: no panic, and each hit has its document's distance.
//!
//! `cargo +nightly fuzz run vectors`
#![no_main]

use kvvector::graph::Parameters;
use kvvector::{Element, Format, Goal, Index, Metric, Query, Scope, Search};
use libfuzzer_sys::fuzz_target;
use std::sync::Arc;

fuzz_target!(|data: &[u8]| {
    let Some((head, rest)) = data.split_first_chunk() else { return };
    let [element, metric, dim, k] = head.map(usize::from);
    let format = Format { element: Element::ALL[element % 6], metric: Metric::ALL[metric % 3], dim: 1 + dim % 70 };
    let Some((vector, writes)) = rest.split_at_checked(format.vector_bytes()) else { return };
    let query = Arc::new(Query::new(format, vector).expect("the vector has the format's length"));
    let start = || Search::new(query.clone(), Goal::Nearest(k), Some(1));
    let (mut index, mut search) = (Index::new(format, Some(Parameters { m: 2, ef_construction: 4 })), start());
    for write in writes.chunks_exact(2 + vector.len()) {
        index.set(write[0].into(), if write[1] % 4 == 0 { &[] } else { &write[2..] }, kvvector::Linking::Now);
        if search.run(&index, &Scope { filter: None, accept: &|_| true, order: &|a, b| a.cmp(&b) }, &mut 500) {
            for hit in std::mem::replace(&mut search, start()).into_hits() {
                assert_eq!(index.distance(&query, hit.id).map(f64::to_bits), Some(hit.distance.to_bits()));
            }
        }
    }
});
