//! Compares queries with a scan of the model, under random writes.

use super::model::{Clause, Dice, Document, create_index};
use crate::budget::Budget;
use crate::testing::{Node, Resp};
use kvshard::random::Random;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

const SCORERS: [&str; 7] = ["BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"];

struct World {
    dice: Dice,
    is_json: bool,
    writes: usize,
    /// The states that each key has had, the current one last. A key is its position.
    states: Vec<Vec<Option<Document>>>,
}

impl World {
    /// Half of the writes come before the index, for its backfill.
    fn new(seed: u64, keys: usize, nodes: &mut [Node]) -> World {
        let mut world =
            World { dice: Dice(Random::new(seed)), is_json: seed % 2 == 1, writes: 0, states: vec![vec![None]; keys] };
        (0..keys).for_each(|_| world.write(nodes));
        nodes.iter_mut().for_each(|node| create_index(node, world.is_json));
        (0..keys).for_each(|_| world.write(nodes));
        world
    }

    fn write(&mut self, nodes: &mut [Node]) {
        let key = self.dice.below(self.states.len());
        self.writes += 1;
        let (line, state) = match self.dice.below(12) {
            0 | 1 => (format!("DEL {key}"), None),
            2 => (format!("PEXPIRE {key} 1"), None),
            3 => (format!("SET {key} text PX 1"), None),
            4 if !self.is_json => (
                format!("HPEXPIRE {key} 1 FIELDS 1 g"),
                self.current(key).map(|old| Document { tags: Vec::new(), ..old.clone() }),
            ),
            _ => (String::new(), Some(self.dice.document(self.writes, self.is_json))),
        };
        for node in nodes {
            match &state {
                Some(document) if line.is_empty() => document.write(node, &key.to_string(), self.is_json),
                _ => assert!(!matches!(node.ask(&line), Resp::Error(_)), "{line}"),
            }
            node.now += 2;
        }
        self.states[key].push(state);
    }

    fn current(&self, key: usize) -> Option<&Document> {
        self.states[key].last()?.as_ref()
    }

    fn scan(&self, clause: &Clause) -> Vec<(usize, &Document)> {
        (0..self.states.len())
            .filter_map(|key| Some((key, self.current(key).filter(|document| clause.matches(document))?)))
            .collect()
    }
}

fn node(shards: usize, budget: usize) -> Node {
    let mut node = Node::new(shards);
    (node.budget, node.settings.max_prefix_expansions) = (Budget(budget), 1000);
    node
}

fn search(query: &str, options: &str) -> String {
    format!(r#"FT.SEARCH i '{query}' {options} DIALECT 2 PARAMS 2 v "\x00\x00\x00\x00""#)
}

fn number(reply: &Resp) -> usize {
    reply.to_string().parse().unwrap()
}

/// `KVSEARCH_SEEDS` asks for a longer run.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("KVSEARCH_SEEDS").map_or(2, |count| count.parse().unwrap())
}

#[test]
fn pages_equal_those_of_a_scan() {
    for seed in seeds() {
        let nodes = &mut [node(1, 250_000), node(2, 1), node(5, 3000)];
        let mut world = World::new(seed, 150, nodes);
        for _ in 0..100 {
            world.write(nodes);
            let clause = world.dice.clause(3);
            let count_end = [5, 100][world.dice.below(2)];
            let [k, count, offset] = [200, count_end, 20].map(|end| world.dice.below(end));
            let (mut query, mut found) = (clause.text(), world.scan(&clause));
            if k < 60 {
                query = format!("({query})=>[KNN {k} @v $v]");
                found.sort_by_key(|(_, document)| document.vector);
                found.truncate(k);
            }
            found.sort_by_key(|(key, document)| (*document.numbers.first().unwrap_or(&usize::MAX), *key));
            let page: String = found
                .iter()
                .skip(offset)
                .take(count + 1)
                .map(|(key, document)| format!(" {key} [r {}]", document.revision))
                .collect();
            for node in nodes.iter_mut() {
                node.check(&[
                    (
                        &search(&query, &format!("SORTBY n RETURN 1 r LIMIT {offset} {}", count + 1)),
                        &format!("[{}{page}]", found.len()),
                    ),
                    (&search(&query, "LIMIT 0 0"), &format!("[{}]", found.len())),
                ]);
            }
        }
    }
}

#[test]
fn scores_and_expansions_do_not_depend_on_the_shards() {
    for seed in seeds() {
        let nodes = &mut [node(1, 250_000), node(3, 500), node(8, 250_000)];
        nodes.iter_mut().for_each(|node| node.settings.max_prefix_expansions = 5);
        let mut world = World::new(seed, 80, nodes);
        for scorer in SCORERS.repeat(12) {
            world.write(nodes);
            let ranked = search(&world.dice.clause(2).text(), &format!("NOCONTENT LIMIT 0 40 SCORER {scorer}"));
            let scored = format!("{ranked} WITHSCORES");
            let first = nodes[0].ask(&scored);
            let keys = Resp::Array(first.items()[..1].iter().chain(first.items()[1..].iter().step_by(2)).cloned().collect());
            nodes.iter_mut().for_each(|node| node.check(&[(&scored, &first.to_string()), (&ranked, &keys.to_string())]));
        }
    }
}

#[test]
fn writes_between_slices_neither_hide_nor_double_nor_forge_a_match() {
    for (seed, (shards, keys, budget)) in
        seeds().flat_map(|seed| [(1, 500, 15_000), (1, 12, 1500), (3, 60, 1500)].map(|size| (seed, size)))
    {
        let mut node = node(shards, budget);
        let world = Rc::new(RefCell::new(World::new(seed, keys, std::slice::from_mut(&mut node))));
        let writer = world.clone();
        node.between = Some(Box::new(move |node| writer.borrow_mut().write(std::slice::from_mut(node))));
        for turn in 0..30 {
            world.borrow_mut().states.iter_mut().for_each(|states| _ = states.drain(..states.len() - 1));
            let clause = world.borrow_mut().dice.clause(2);
            let query = if turn % 5 == 0 { format!("({})=>[KNN 8 @v $v]", clause.text()) } else { clause.text() };
            let reply = node.ask(&search(&query, "RETURN 1 r LIMIT 0 1000"));
            let (states, mut found) = (&world.borrow().states, BTreeSet::new());
            for row in reply.items()[1..].chunks(2) {
                let (key, revision) = (number(&row[0]), number(row[1].get("r")));
                assert!(found.insert(key), "{query} doubles {key}");
                assert!(
                    states[key].iter().flatten().any(|state| state.revision == revision && clause.matches(state)),
                    "{query} forges {key}"
                );
            }
            assert_eq!(number(&reply.items()[0]), found.len());
            for (key, states) in states.iter().enumerate().filter(|(key, _)| turn % 5 != 0 && !found.contains(key)) {
                assert!(
                    !states.iter().all(|state| state.as_ref().is_some_and(|state| clause.matches(state))),
                    "{query} hides {key}"
                );
            }
        }
    }
}

#[test]
fn damaged_queries_are_answered_alike_by_any_number_of_shards() {
    const PIECES: &str =
        "( ) { } [ ] | - ~ * % : ; \" ' \\ $ @ => w' é \u{1} inf 1e999 . the $v @t: @g:{ @n>= =>{$weight:0} =>[KNN,1,@v,$v]";
    let pieces: Vec<_> = PIECES.split(' ').collect();
    let nodes = &mut [node(1, 250_000), node(2, 250_000)];
    let mut dice = World::new(0, 8, nodes).dice;
    for _ in 0..1500 * seeds().end {
        let mut query = dice.clause(2).text().into_bytes();
        for _ in 0..=dice.below(3) {
            let at = dice.below(query.len() + 1);
            query.splice(at..query.len().min(at + dice.below(3)), pieces[dice.below(pieces.len())].bytes());
        }
        let options = ["WITHSCORES EXPLAINSCORE", "HIGHLIGHT SUMMARIZE LEN 2", "SLOP 1", "INORDER"][dice.below(4)];
        let options = format!("{options} PARAMS 2 v 1234 DIALECT {}", 1 + dice.below(3));
        let command: &[u8] = if dice.below(5) == 0 { b"FT.EXPLAINCLI" } else { b"FT.SEARCH" };
        let words: Vec<&[u8]> = [command, b"i", &query].into_iter().chain(options.split(' ').map(str::as_bytes)).collect();
        assert_eq!(nodes[0].call(&words), nodes[1].call(&words), "{}", query.escape_ascii());
    }
}

#[test]
fn the_first_rows_are_those_of_a_complete_run() {
    for seed in seeds() {
        let nodes = &mut [node(1, 250_000), node(3, 700)];
        let mut world = World::new(seed, 600, nodes);
        for steps in
            ["", "SORTBY 2 @n DESC", "SORTBY 3 @n @r DESC", "FILTER @r%3 WITHOUTCOUNT", "APPLY -@r AS r SORTBY 1 @r"].repeat(8)
        {
            world.write(nodes);
            let line = search(&world.dice.clause(1).text(), &format!("LOAD 1 __key {steps}")).replace("SEARCH", "AGGREGATE");
            let all = nodes[0].ask(&format!("{line} LIMIT 0 9999"));
            let from = usize::from(steps.contains("WITHOUTCOUNT"));
            for node in nodes.iter_mut() {
                assert_eq!(
                    node.ask(&format!("{line} LIMIT 0 3")).items()[from..],
                    all.items()[from..all.items().len().min(4)],
                    "{line}"
                );
                assert_eq!(node.read_cursor(&format!("{line} LIMIT 0 9999 WITHCURSOR COUNT 7")), all.items()[1..], "{line}");
            }
        }
    }
}
