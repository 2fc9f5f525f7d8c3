//! Recall, connectedness and memory of sets that grow, change and shrink.

use super::Quantization::{Binary, Float, Int8};
use super::*;
use xxhash_rust::xxh3::xxh3_64;

const TEN: KnnRequest<'_> = KnnRequest { count: 10, ef: Some(30), filter: None, filter_ef: 1000 };

fn hash(number: usize) -> usize {
    xxh3_64(&number.to_le_bytes()) as usize
}

/// A vector in one of 20 clusters.
fn vector(set: &Set, seed: usize) -> Vector {
    let unit = |seed: usize, at: usize| (hash(seed << 16 | at) % 20_001) as f32 / 1e4 - 1.0;
    set.shape().quantize((0..set.shape().dim).map(|at| unit(seed % 20, at) + 0.7 * unit(seed + 20, at)).collect())
}

fn add(set: &mut Set, seed: usize) {
    set.push(&vector(set, seed), &(seed + set.count()).to_le_bytes(), 200);
}

fn shrink(set: &mut Set, count: usize) {
    (count..set.count()).rev().for_each(|last| set.swap_remove((hash(last + count) % (last + 1)) as u32));
}

fn lists(set: &Set) -> Vec<Vec<Vec<u32>>> {
    (0..set.count() as u32).map(|node| set.links(node).map(<[u32]>::to_vec).collect()).collect()
}

fn load(set: &Set, lists: Vec<Vec<Vec<u32>>>) -> Set {
    let mut loader = Loader::new(set.shape());
    (0..set.count() as u32).for_each(|node| loader.push(&set.vector(node)));
    loader.finish(set.m(), &mut lists.into_iter()).expect("valid links")
}

fn assert_works(set: &Set, request: KnnRequest<'_>, case: &str) {
    let (lists, mut is_seen, mut stack) = (lists(&load(set, lists(set))), vec![false; set.count()], vec![0]);
    while let Some(node) = stack.pop() {
        assert!(lists[node][0].len() <= 2 * set.m());
        stack.extend(
            lists[node][0].iter().map(|&next| next as usize).filter(|&next| !std::mem::replace(&mut is_seen[next], true)),
        );
    }
    assert!(!is_seen.contains(&false), "{case}: in pieces");
    let found = |seed| {
        let [hits, exact] = [request.ef, None].map(|ef| set.search(&vector(set, seed), KnnRequest { ef, ..request }));
        hits.iter().filter(|hit| hit.1 <= exact[9].1 && request.filter.is_none_or(|admits| admits(hit.0))).count()
    };
    let found: usize = (1_000_000..1_000_100).map(found).sum();
    assert!(found >= 950, "{case}, {:?}: {found} of 1000", set.shape());
}

#[test]
fn recall_holds_and_memory_returns_while_a_set_changes() {
    for (quantization, dim, m) in [(Int8, 32, 16), (Float, 3, 4), (Float, 16, 8), (Binary, 100, 16)] {
        let mut set = Set::new(Shape { quantization, dim }, m);
        (0..3000).for_each(|seed| add(&mut set, seed));
        assert_works(&set, TEN, "built");
        assert_works(&set, KnnRequest { filter: Some(&|node| node % 17 == 3), ..TEN }, "filtered");
        for seed in 3000..6000 {
            set.swap_remove((hash(seed) % 3000) as u32);
            add(&mut set, seed);
        }
        assert_works(&set, TEN, "changed");
        let bytes = set.bytes();
        shrink(&mut set, 300);
        assert_works(&set, TEN, "shrunk");
        assert!(set.bytes() < bytes / 4);
        shrink(&mut set, 0);
        assert_eq!(set.bytes(), 0);
    }
}

#[test]
fn duplicates_and_zero_vectors_are_found_and_hide_nothing() {
    let seeds: [fn(usize) -> usize; 3] = [|at| at % 7, |at| at % 200, |at| if at % 3 == 1 { at } else { at % 4 }];
    for seed in seeds {
        let mut set = Set::new(Shape { quantization: Int8, dim: 24 }, 8);
        for at in 0..3000 {
            match at % 301 {
                0 => set.push(&set.shape().quantize(vec![0.0; 24]), b"", 100),
                _ => add(&mut set, seed(at)),
            }
        }
        for count in [3000, 1500, 400] {
            shrink(&mut set, count);
            assert_works(&set, TEN, "duplicates");
        }
    }
}

#[test]
fn a_loaded_set_goes_on_as_the_original() {
    let mut set = Set::new(Shape { quantization: Int8, dim: 8 }, 4);
    for round in 0..40 {
        let mut loaded = load(&set, lists(&set));
        for set in [&mut set, &mut loaded] {
            (0..50).for_each(|at| add(set, hash(round * 50 + at) % 150));
            shrink(set, hash(round) % 100);
        }
        assert!(lists(&set) == lists(&loaded));
    }
}

#[test]
fn a_loaded_graph_may_have_no_links_or_too_many() {
    let mut set = Set::new(Shape { quantization: Float, dim: 8 }, 4);
    (0..300).for_each(|seed| add(&mut set, seed % 200));
    let star = (0..300).map(|node| vec![if node == 0 { (1..300).collect() } else { vec![0] }; 2]);
    for links in [vec![vec![vec![]]; 300], star.collect()] {
        let mut odd = load(&set, links);
        for seed in 0..300 {
            assert_eq!(odd.search(&vector(&set, seed), TEN).len(), 10);
            add(&mut odd, seed);
            odd.swap_remove(seed as u32);
        }
        load(&odd, lists(&odd));
    }
}
