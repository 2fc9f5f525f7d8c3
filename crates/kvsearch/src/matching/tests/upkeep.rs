//! Backfills, memory, rounds and slices.

use super::model::{Dice, create_index};
use crate::Indexes;
use crate::budget::Budget;
use crate::testing::Node;
use kvshard::random::Random;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

fn filled(shards: usize, keys: usize) -> Node {
    let (mut node, mut dice) = (Node::new(shards), Dice(Random::new(1)));
    (0..keys).for_each(|key| dice.document(key, true).write(&mut node, &key.to_string(), true));
    create_index(&mut node, true);
    node
}

fn indexes(node: &Node) -> &Indexes {
    node.shards[0].follower().unwrap()
}

/// Counts the slices and pauses of a command.
pub(super) fn slices(node: &mut Node, line: &str) -> usize {
    let count = Rc::new(Cell::new(0));
    let counter = count.clone();
    node.between = Some(Box::new(move |_| counter.set(counter.get() + 1)));
    assert!(node.run(line).starts_with('['), "{line}");
    count.get()
}

#[test]
fn deleted_documents_give_their_memory_back() {
    let mut node = filled(1, 600);
    node.settle();
    let full = indexes(&node).bytes();
    (0..600).for_each(|key| _ = node.run(&format!("DEL {key}")));
    let figures = indexes(&node).figures(node.catalog.indexes().next().unwrap().id).unwrap();
    assert_eq!((figures.documents, figures.terms, figures.records), (0, 0, 0));
    assert!(figures.bytes < full / 50, "{figures:?} of {full}");
}

#[test]
fn a_dropped_index_is_freed_in_slices() {
    let mut node = filled(1, 600);
    node.settle();
    node.run("FT.DROPINDEX i");
    node.shards[0].with_follower(|indexes: &mut Indexes, shard| indexes.upkeep(shard, 0, &mut Budget(50_000)));
    assert!(indexes(&node).has_upkeep() && indexes(&node).bytes() > 0);
    node.settle();
    assert!(indexes(&node).is_empty());
}

#[test]
fn a_backfill_waits_for_memory() {
    let mut node = filled(1, 20);
    for (is_out, reply) in [(true, "-OOM"), (false, "[20]"), (true, "[20]")] {
        node.shards[0].with_follower(|indexes: &mut Indexes, _| indexes.is_out_of_memory = is_out);
        node.settle();
        assert!(node.run("FT.SEARCH i * LIMIT 0 0").starts_with(reply));
    }
}

#[test]
fn swaps_new_fields_and_synonyms_are_scanned() {
    Node::new(2).check(&[
        ("FT.CREATE i SCHEMA t TEXT", "OK"),
        ("HSET k t boy u late", "2"),
        ("SWAPDB 0 1", "OK"),
        ("FT.SEARCH i boy", "[0]"),
        ("SWAPDB 1 0", "OK"),
        ("FT.SEARCH i 'boy -late' NOCONTENT", "[1 k]"),
        ("FT.ALTER i SCHEMA ADD u TEXT", "OK"),
        ("FT.SEARCH i 'boy late' NOCONTENT", "[1 k]"),
        ("FT.SYNUPDATE i 1 boy child", "OK"),
        ("FT.SEARCH i child NOCONTENT", "[1 k]"),
    ]);
}

#[test]
fn a_query_fails_if_its_index_goes() {
    for (line, error) in [("SWAPDB 0 1", "-The database was replaced while the query ran"), ("FLUSHALL", "-i: no such index")] {
        let (mut node, mut line) = (filled(2, 10), Some(line));
        node.settle();
        node.between = Some(Box::new(move |node| _ = line.take().map(|line| node.run(line))));
        node.check(&[("FT.SEARCH i bb", error)]);
    }
}

/// Counts 200 documents, once for each slice behind which the writes can come.
fn counts_around(writes: &[String]) -> BTreeSet<String> {
    let count = |moment| {
        let mut node = Node::new(1);
        node.run("FT.CREATE i SCHEMA g TAG");
        (0..200).for_each(|key| _ = node.run(&format!("HSET {key} g x")));
        node.settle();
        let (mut slices, writes) = (0.., writes.to_vec());
        node.budget = Budget(2000);
        node.between = Some(Box::new(move |node| {
            if slices.next() == Some(moment) {
                writes.iter().for_each(|line| _ = node.run(line))
            }
        }));
        node.ask("FT.SEARCH i @g:{x} SORTBY g LIMIT 0 1").items()[0].to_string()
    };
    (0..8).map(count).collect()
}

#[test]
fn a_key_that_moves_to_a_later_id_is_not_counted_twice() {
    assert_eq!(counts_around(&["DEL 0", "HSET new g y", "HSET 0 g x", "HSET 1 g x"].map(String::from)), ["200".into()].into());
}

#[test]
fn keys_that_are_deleted_and_written_at_once_are_not_missed() {
    let replace = |count| {
        let keys = (0..200).rev().take(count);
        Vec::from_iter(keys.clone().map(|key| format!("DEL {key}")).chain(keys.rev().map(|key| format!("HSET {key} g x"))))
    };
    assert_eq!(counts_around(&replace(200)), ["200".into()].into());
}

#[test]
fn only_statistics_and_large_pages_need_a_further_round() {
    let mut node = filled(2, 100);
    node.settle();
    for (query, rounds) in
        [("*", 1), ("'@g:{bb} @n>3'", 1), ("bb SORTBY n", 1), ("'@g:{bb}=>[KNN 5 @v $v]'", 1), ("bb", 2), ("* LIMIT 80 5", 2)]
    {
        assert_eq!(slices(&mut node, &format!("FT.SEARCH i {query} PARAMS 2 v 1234 DIALECT 2")), 2 * rounds, "{query}");
    }
}

#[test]
fn long_work_is_sliced() {
    let mut node = Node::new(2);
    (0..3000).for_each(|key| _ = node.run(&format!("HSET {key} t w{key} g {key} n {key}")));
    node.run("FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC");
    assert_eq!(node.ask("FT.TAGVALS i g").items().len(), 3000);
    node.check(&[("FT.SEARCH i * SORTBY n DESC LIMIT 2998 5 RETURN 1 t", "[3000 1 [t w1] 0 [t w0]]")]);
    node.budget = Budget(1000);
    for line in ["FT.SEARCH i *", "FT.SEARCH i *zz", "FT.SEARCH i -@n:[0,inf] LIMIT 0 0", "FT.TAGVALS i g"] {
        assert!(slices(&mut node, line) > 10, "{line}");
    }
}
