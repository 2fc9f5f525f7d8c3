//! A queue whose oldest jobs, the ones that queries want, are replaced after every slice.

use crate::budget::Budget;
use crate::testing::Node;
use std::collections::BTreeSet;

/// Each shard has `jobs` waiting jobs at every moment. `retire` takes the job `#` away.
fn queue(algorithm: &str, shards: usize, jobs: usize, retire: &'static str) -> Node {
    let mut node = Node::new(shards);
    node.run(&format!("FT.CREATE i SCHEMA t TEXT s TAG n NUMERIC v VECTOR {algorithm} 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"));
    let keys = move |job| ["a", "b"].into_iter().take(shards).map(move |tag| format!("{{{tag}}}{job}"));
    let add = move |node: &mut Node, job: usize| {
        let blob = (job as f32).to_le_bytes().map(|byte| format!("\\x{byte:02x}")).concat();
        keys(job).for_each(|key| _ = node.run(&format!("HSET {key} t job s waiting n {job} v \"{blob}\"")));
    };
    (0..jobs).for_each(|job| add(&mut node, job));
    let mut oldest = 0..;
    node.budget = Budget(8000);
    node.between = Some(Box::new(move |node| {
        for job in oldest.by_ref().take(25) {
            keys(job).for_each(|key| _ = node.run(&retire.replace('#', &key)));
            add(node, job + jobs);
        }
        node.now += 2;
    }));
    node.settle();
    node
}

#[test]
fn a_page_is_full_whenever_enough_documents_match() {
    let queries = [
        ("FT.SEARCH i @s:{waiting} NOCONTENT SORTBY n LIMIT 0 100", 100),
        ("FT.SEARCH i '@s:{waiting} job' NOCONTENT LIMIT 60 40", 40),
        ("FT.SEARCH i '@s:{waiting}=>[KNN 10 @v $v]' NOCONTENT", 10),
        ("FT.SEARCH i '@s:{waiting}=>[KNN 100 @v $v]' NOCONTENT LIMIT 0 999", 100),
        ("FT.AGGREGATE i @s:{waiting} LOAD 1 __key LIMIT 0 100", 100),
        ("FT.AGGREGATE i @s:{waiting} LOAD 1 __key SORTBY 1 @n MAX 100", 100),
        ("FT.AGGREGATE i '@s:{waiting}=>[KNN 50 @v $v]' LOAD 1 __key", 50),
    ];
    for retire in ["HSET # s taken", "DEL #", "PEXPIRE # 1"] {
        for (algorithm, shards, jobs) in [("FLAT", 1, 100), ("FLAT", 2, 50), ("HNSW", 1, 1200), ("FLAT", 2, 300)] {
            let mut node = queue(algorithm, shards, jobs, retire);
            for (query, rows) in queries {
                let reply = node.ask(&format!(r#"{query} DIALECT 2 PARAMS 2 v "\x00\x00\x00\x00""#));
                let distinct: BTreeSet<_> = reply.items()[1..].iter().map(ToString::to_string).collect();
                assert_eq!([distinct.len(), reply.items().len() - 1], [rows; 2], "{query} beside {retire}, {shards} × {jobs}");
            }
        }
    }
}

#[test]
fn a_document_that_moves_across_a_sorted_scan_is_found_once() {
    for (write, first, last) in [("HSET 999 n -1", "999", "38"), ("HSET 0 n 30.5", "1", "39"), ("HSET 5 n 5000", "0", "40")] {
        let mut node = Node::new(1);
        node.run("FT.CREATE i SCHEMA n NUMERIC");
        (0..1000).for_each(|key| _ = node.run(&format!("HSET {key} n {key}")));
        node.settle();
        node.budget = Budget(7500);
        node.between = Some(Box::new(move |node| _ = node.run(write)));
        let keys: Vec<_> =
            node.ask("FT.SEARCH i * NOCONTENT SORTBY n LIMIT 0 40").items()[1..].iter().map(ToString::to_string).collect();
        assert_eq!((&*keys[0], &*keys[39], BTreeSet::from_iter(&keys).len()), (first, last, 40), "{write}");
    }
}
