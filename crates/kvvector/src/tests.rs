//! Searches against brute force: exactness, recall on awkward data, churn, and changes between slices.

use crate::graph::Parameters;
use crate::*;
use roaring::RoaringBitmap;
use std::sync::Arc;

const GRAPH: Option<Parameters> = Some(Parameters { m: 12, ef_construction: 60 });
const ALL: Scope<'static> = Scope { filter: None, accept: &|_| true, order: &|a, b| b.cmp(&a) };
const TEN: Goal = Goal::Nearest(10);

struct Random(u64);

impl Random {
    fn below(&mut self, end: u32) -> u32 {
        self.0 += 1;
        (xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) % u64::from(end)) as u32
    }

    fn numbers(&mut self, count: usize) -> Vec<f64> {
        (0..count).map(|_| f64::from(self.below(2_000_001)) / 1e6 - 1.0).collect()
    }
}

/// Changes a random vector.
type Shape = fn(&mut [f64], &mut Random);
const PLAIN: Shape = |_, _| {};

struct Data {
    format: Format,
    index: Index,
    random: Random,
    shape: Shape,
    /// Vectors lie in a space of 12 dimensions, as embeddings have far fewer than elements.
    basis: Vec<f64>,
}

impl Data {
    fn new(dim: usize, metric: Metric, shape: Shape, count: u32) -> Data {
        let format = Format { element: Element::Float32, dim, metric };
        let basis = Random(1 << 40).numbers(12 * dim);
        let mut data = Data { format, index: Index::new(format, GRAPH), random: Random(0), shape, basis };
        (0..count).for_each(|id| data.write(id, 1));
        data
    }

    fn vector(&mut self) -> Vec<u8> {
        let weights = self.random.numbers(12);
        let mut numbers: Vec<f64> = self.basis.chunks(12).map(|row| dot(row, &weights)).collect();
        (self.shape)(&mut numbers, &mut self.random);
        encode(self.format.element, &numbers)
    }

    fn write(&mut self, id: u32, vectors: u32) {
        let vectors: Vec<u8> = (0..vectors).flat_map(|_| self.vector()).collect();
        self.index.set(id, &vectors, Linking::Now);
    }

    fn query(&mut self) -> Arc<Query> {
        Arc::new(Query::new(self.format, &self.vector()).unwrap())
    }

    /// The sorted hits and the estimated nanoseconds.
    fn search(&self, query: &Arc<Query>, goal: Goal, ef: Option<usize>, scope: &Scope<'_>) -> (Vec<Hit>, usize) {
        let (mut search, mut nanos) = (Search::new(Arc::clone(query), goal, ef), usize::MAX);
        assert!(search.run(&self.index, scope, &mut nanos));
        (sorted(search.into_hits()), usize::MAX - nanos)
    }

    fn brute_force(&self, query: &Query, scope: &Scope<'_>) -> Vec<Hit> {
        let ids = (0..self.index.nodes.end()).filter(|&id| scope.filter.is_none_or(|ids| ids.contains(id)) && (scope.accept)(id));
        sorted(ids.filter_map(|id| Some(Hit { id, distance: self.index.distance(query, id)? })).collect())
    }

    /// The recall of the nearest ten, and the cost as a share of an exact search's. Checks the exact search too.
    fn recall(&mut self, ef: usize, scope: &Scope<'_>) -> (f64, f64) {
        self.index.graph.as_ref().unwrap().check_invariants();
        let (mut found, mut cost) = (0, 0.0);
        for _ in 0..50 {
            let query = self.query();
            let (exact, scan_nanos) = self.search(&query, TEN, None, scope);
            let truth = self.brute_force(&query, scope);
            assert_eq!(exact, truth[..10]);
            let (hits, nanos) = self.search(&query, TEN, Some(ef), scope);
            assert!(
                hits.len() == 10 && hits.iter().all(|hit| truth.contains(hit)) && hits.windows(2).all(|two| two[0] != two[1])
            );
            found += hits.iter().filter(|hit| hit.distance <= exact[9].distance).count();
            cost += nanos as f64 / scan_nanos as f64;
        }
        (found as f64 / 500.0, cost / 50.0)
    }

    #[track_caller]
    fn assert_graph_works(&mut self, case: &str) {
        let (recall, cost) = self.recall(30, &ALL);

        assert!(recall >= 0.93 && cost < 0.5, "{case}, {:?}: recall {recall}, cost {cost}", self.format);
    }
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

fn encode(element: Element, numbers: &[f64]) -> Vec<u8> {
    let mut vector = Vec::new();
    numbers.iter().for_each(|&number| element.encode(number, &mut vector));
    vector
}

fn sorted(mut hits: Vec<Hit>) -> Vec<Hit> {
    hits.sort_unstable_by(|a, b| a.distance.total_cmp(&b.distance).then((ALL.order)(a.id, b.id)));
    hits
}

fn shift(numbers: &mut [f64], by: f64) {
    numbers.iter_mut().enumerate().for_each(|(at, number)| *number += by * (at % 7) as f64);
}

fn scale(numbers: &mut [f64], by: f64) {
    numbers.iter_mut().for_each(|number| *number *= by);
}

#[test]
fn distances_follow_their_definitions() {
    let mut random = Random(0);
    for element in Element::ALL {
        for dim in [1, 31, 32, 33, 200, DIM_MAX] {
            let lowest = if element == Element::Uint8 { 0.0 } else { -128.0 };
            let [a, b] = [(); 2].map(|()| (0..dim).map(|_| lowest + f64::from(random.below(256))).collect::<Vec<_>>());
            let (aa, ab, bb) = (dot(&a, &a), dot(&a, &b), dot(&b, &b));
            for (metric, expected) in Metric::ALL.into_iter().zip([aa + bb - 2.0 * ab, 1.0 - ab, 1.0 - ab / (aa * bb).sqrt()]) {
                let format = Format { element, dim, metric };
                let (mut index, query) = (Index::new(format, GRAPH), Query::new(format, &encode(element, &a)).unwrap());
                index.set(0, &encode(element, &a), Linking::Now);
                index.set(1, &encode(element, &b), Linking::Now);
                assert!(metric == Metric::Ip || index.distance(&query, 0) == Some(0.0), "{format:?}");
                assert!((index.distance(&query, 1).unwrap() - expected).abs() <= 1e-5 * expected.abs(), "{format:?}");
            }
        }
    }
}

#[test]
fn recall_holds_on_awkward_data() {
    let cases: [(&str, usize, Shape); 7] = [
        ("plain", 96, PLAIN),
        ("few dimensions", 3, PLAIN),
        ("offset", 64, |numbers, _| shift(numbers, 30.0)),
        ("one large element", 64, |numbers, _| numbers[0] += 500.0),
        ("unequal norms", 64, |numbers, random| scale(numbers, 1.0 + f64::from(random.below(1000)) / 100.0)),
        ("tight clusters", 64, |numbers, random| numbers[random.below(20) as usize] += 100.0),
        ("half are equal", 64, |numbers, random| numbers[..64 * random.below(2) as usize].fill(0.01)),
    ];
    for (case, dim, shape) in cases {
        for metric in Metric::ALL {
            let mut data = Data::new(dim, metric, shape, 3000);
            let (recall, cost) = data.recall(30, &ALL);
            assert!(recall >= 0.95 && cost < 0.9, "{case}, {metric:?}: recall {recall}, cost {cost}");
        }
    }
}

#[test]
fn a_beam_narrower_than_k_finds_k_with_less_work() {
    let mut data = Data::new(16, Metric::L2, PLAIN, 12_000);
    let query = data.query();
    let [(whole, whole_nanos), (narrow, narrow_nanos)] = [1, 4].map(|shards| {
        let mut search = Search::new(query.clone(), Goal::Nearest(100), Some(10)).in_one_of(shards);
        let mut nanos = usize::MAX;
        assert!(search.run(&data.index, &ALL, &mut nanos));
        (search.into_hits(), usize::MAX - nanos)
    });
    assert!(narrow.len() == 100 && narrow_nanos < whole_nanos);
    assert!(narrow.iter().filter(|hit| whole.contains(hit)).count() >= 80);
}

/// IP lacks this property: all nodes of such a cluster link to its few longest vectors.
#[test]
fn recall_holds_for_a_query_far_from_a_tight_cluster() {
    for metric in [Metric::L2, Metric::Cosine] {
        let mut data = Data::new(64, metric, |numbers, _| numbers[0] += 1000.0, 4000);
        data.shape = |numbers, _| scale(numbers, 100.0);
        data.assert_graph_works("far");
    }
}

#[test]
fn churn_keeps_recall_and_reuses_memory() {
    let mut data = Data::new(64, Metric::Cosine, PLAIN, 4000);
    let (fresh, _) = data.recall(10, &ALL);
    for _ in 0..12_000 {
        let id = data.random.below(4000);
        data.write(id, 1);
    }
    let (churned, _) = data.recall(10, &ALL);
    assert!(churned > fresh - 0.03, "from {fresh} to {churned}");
    assert!(data.index.store.len() <= 4000 + 4000 / 7, "{}", data.index.store.len());
    data.assert_graph_works("churned");
}

#[test]
fn recall_holds_when_most_documents_go() {
    for is_by_region in [false, true] {
        let mut data = Data::new(16, Metric::L2, PLAIN, 12_000);
        let query = data.query();
        let by_region = data.brute_force(&query, &ALL);
        let ids: Vec<u32> = if is_by_region { by_region.iter().map(|hit| hit.id).collect() } else { (0..12_000).collect() };
        ids[2000..].iter().for_each(|&id| data.write(id, 0));
        assert!(data.recall(30, &ALL).0 >= 0.93, "before the sweep");
        while data.index.sweep().is_some() {}
        data.assert_graph_works("shrunk");
        ids[..2000].iter().for_each(|&id| data.write(id, 0));
        assert_eq!((data.index.len(), data.index.bytes()), (0, 0));
    }
}

#[test]
fn filters_and_ranges() {
    let mut data = Data::new(64, Metric::L2, PLAIN, 6000);
    (0..500).for_each(|id| data.write(id, 4));
    let query = data.query();
    let truth = data.brute_force(&query, &ALL);
    let far_half: RoaringBitmap = truth[3000..].iter().map(|hit| hit.id).collect();
    let scope = Scope { filter: Some(&far_half), ..ALL };
    assert_eq!(data.search(&query, TEN, Some(20), &scope).0, truth[3000..3010]);
    assert!(data.recall(30, &scope).0 >= 0.95);
    assert!(data.recall(30, &Scope { accept: &|id| id % 9 == 0, ..ALL }).0 >= 0.95);
    assert_eq!(data.recall(30, &Scope { filter: Some(&(0..9000).step_by(50).collect()), ..ALL }), (1.0, 1.0));
    for count in [1, 100, 6000] {
        let goal = Goal::Within { radius: truth[count - 1].distance, epsilon: 0.01 };
        assert_eq!(data.search(&query, goal, None, &ALL).0, truth[..count]);
        assert_eq!(data.search(&query, goal, Some(64), &ALL).0, truth[..count]);
    }
    assert_eq!(data.search(&query, Goal::Nearest(usize::MAX), Some(usize::MAX), &ALL).0, truth);
    assert_eq!(data.search(&query, Goal::Nearest(0), None, &ALL).0, []);
}

#[test]
fn extreme_vectors_harm_no_others() {
    let extreme: Shape = |numbers, random| {
        scale(numbers, [0.0, f64::NAN, -f64::NAN, f64::INFINITY, 1e30, 1e17, 1e-20, 1e-42][random.below(8) as usize]);
    };
    for metric in [Metric::L2, Metric::Cosine] {
        let mut data = Data::new(64, metric, extreme, 100);
        data.shape = PLAIN;
        (100..3000).for_each(|id| data.write(id, 1));
        data.assert_graph_works("extreme");
        data.shape = extreme;
        for _ in 0..50 {
            let query = data.query();
            let ids = |hits: &[Hit]| hits.iter().map(|hit| hit.id).collect::<Vec<_>>();
            assert_eq!(ids(&data.search(&query, TEN, None, &ALL).0), ids(&data.brute_force(&query, &ALL)[..10]));
            assert_eq!(data.search(&query, TEN, Some(10), &ALL).0.len(), 10);
        }
    }
}

#[test]
fn the_index_may_change_between_slices() {
    let mut data = Data::new(64, Metric::L2, PLAIN, 1500);
    for round in 0..40 {
        let (query, ef) = (data.query(), (round % 2 == 0).then_some(10));
        let (before, mut changed) = (data.brute_force(&query, &ALL), RoaringBitmap::new());
        let mut search = Search::new(Arc::clone(&query), TEN, ef);
        while !search.run(&data.index, &ALL, &mut 2000) {
            let (near, any) = (before[data.random.below(30) as usize].id, data.random.below(1500));
            for (id, vectors) in [(near, data.random.below(3)), (any, 1)] {
                data.write(id, vectors);
                changed.insert(id);
            }
        }
        let (hits, after) = (sorted(search.into_hits()), data.brute_force(&query, &ALL));
        assert!(!changed.is_empty() && hits.len() == 10 && hits.iter().all(|hit| after.contains(hit)));
        let mut nearer = after.iter().filter(|hit| hit.distance < hits[9].distance && !changed.contains(hit.id));
        assert!(ef.is_some() || nearer.all(|hit| hits.contains(hit)));
    }
    let mut search = Search::new(data.query(), TEN, Some(10));
    assert!(!search.run(&data.index, &ALL, &mut 0));
    (0..1500).for_each(|id| data.write(id, 0));
    data.write(0, 1);
    assert!(search.run(&data.index, &ALL, &mut 0) && search.into_hits().is_empty());
}

#[test]
fn random_changes_keep_the_invariants() {
    let mut random = Random(0);
    for round in 0..72 {
        let format = Format { element: Element::ALL[round % 6], dim: [1, 50][round / 36], metric: Metric::ALL[round / 6 % 3] };
        let mut index = Index::new(format, Some(Parameters { m: 2, ef_construction: 1 }));
        let pool: Vec<Vec<u8>> =
            (0..150).map(|_| (0..format.vector_bytes()).map(|_| random.below(256) as u8).collect()).collect();
        let mut model = vec![Vec::new(); 1 + round];
        for _ in 0..400 {
            let id = random.below(model.len() as u32);
            model[id as usize] = (0..random.below(4)).map(|_| &pool[random.below(150) as usize][..]).collect();
            index.set(id, &model[id as usize].concat(), Linking::Now);
            index.graph.as_ref().unwrap().check_invariants();
            assert_eq!(index.len(), model.iter().filter(|vectors| !vectors.is_empty()).count());
        }
        for (id, vectors) in (0..).zip(model) {
            let stored: std::collections::BTreeSet<_> = index.nodes.values(id).map(|node| index.store.vector(node)).collect();
            assert_eq!(stored, vectors.into_iter().collect());
        }
    }
}

#[test]
fn a_lone_document_with_a_high_id_comes_and_goes() {
    let mut data = Data::new(64, Metric::L2, PLAIN, 0);
    for vectors in [1, 0].repeat(20) {
        data.write(100_000, vectors);
        data.index.graph.as_ref().unwrap().check_invariants();
        let query = data.query();
        assert_eq!(data.search(&query, TEN, Some(10), &ALL).0.len(), vectors as usize);
    }
    assert_eq!(data.index.cleared_at, 0);
}

#[test]
fn memory_follows_the_content() {
    let mut data = Data::new(384, Metric::Cosine, PLAIN, 0);
    let vector = data.vector();
    for id in [0, 1, 0, 1] {
        data.index.set(id, &vector, Linking::Now);
    }
    assert!(data.index.version == 2 && data.index.bytes() < 2500);
    (0..1000).for_each(|id| data.write(id, 1));
    assert!((1920..2600).contains(&(data.index.bytes() / 1000)));
    for id in 100..1000 {
        data.write(id, 0);
        while data.index.sweep().is_some() {}
    }
    assert!(data.index.bytes() < 900_000);
    let steps = (0..).take_while(|_| !data.index.free_some()).count();
    assert!(steps > 8 && data.index.bytes() < 8000, "only the lists of free nodes are left");
}

impl Data {
    /// The vectors of `Data::new`, in reverse order and without links.
    fn unlinked(count: u32, keeps: fn(u32) -> bool) -> Data {
        let mut data = Data::new(64, Metric::L2, PLAIN, 0);
        let vectors: Vec<_> = (0..count).map(|id| (id, data.vector())).filter(|(id, _)| keeps(*id)).collect();
        vectors.iter().rev().for_each(|(id, vector)| _ = data.index.set(*id, vector, Linking::Later));
        data
    }

    fn chunks(&mut self, between: fn(&mut Data)) -> Vec<Vec<u8>> {
        let mut dump = self.index.dump().unwrap();
        std::iter::from_fn(|| dump.next_chunk(&self.index).inspect(|_| between(self))).collect()
    }

    fn restore(&mut self, chunks: &[Vec<u8>]) -> bool {
        let mut saved = SavedGraph::default();
        chunks.iter().for_each(|chunk| saved.add(chunk));
        self.index.restore(saved)
    }

    fn build(&mut self) -> usize {
        std::iter::from_fn(|| self.index.build()).sum()
    }

    fn churn(&mut self) {
        for vectors in [0, 1].repeat(20) {
            let id = self.random.below(4000);
            self.write(id, vectors);
        }
    }
}

#[test]
fn unlinked_vectors_are_found_at_every_stage_of_a_build() {
    let mut data = Data::unlinked(4000, |_| true);
    while data.index.backlog() > 0 {
        assert!(data.recall(30, &ALL).0 >= 0.95, "with a backlog of {}", data.index.backlog());
        (0..800).for_each(|_| _ = data.index.build());
        data.churn();
    }
    data.assert_graph_works("built");
}

#[test]
fn a_saved_graph_is_adopted_without_a_search() {
    let mut original = Data::new(64, Metric::L2, PLAIN, 4000);
    let [mut copy, mut second, mut rebuilt] = [(); 3].map(|()| Data::unlinked(4000, |_| true));
    assert!(copy.restore(&original.chunks(|_| {})) && second.restore(&copy.chunks(|_| {})));
    assert!(second.build() * 8 < rebuilt.build());
    assert!((second.recall(10, &ALL).0 - original.recall(10, &ALL).0).abs() < 0.02);
}

#[test]
fn a_graph_that_fits_only_in_part_keeps_the_recall() {
    let chunks = Data::new(64, Metric::L2, PLAIN, 4000).chunks(Data::churn);
    for keeps in [|_| true, |id| id % 5 > 0, |id| id % 2 > 0] as [fn(u32) -> bool; 3] {
        let mut data = Data::unlinked(5000, keeps);
        assert!(data.restore(&chunks));
        while (0..2000).all(|_| data.index.build().is_some()) {
            data.churn();
            assert!(data.recall(30, &ALL).0 >= 0.93);
        }
        data.assert_graph_works("partial");
    }
}

#[test]
fn a_damaged_graph_is_refused_or_harmless() {
    let chunks = Data::new(64, Metric::L2, PLAIN, 1000).chunks(|_| {});
    assert!([&chunks[1..], &chunks[..1]].iter().all(|part| !Data::unlinked(9, |_| true).restore(part)));
    assert!(!Data::new(64, Metric::Ip, PLAIN, 0).restore(&chunks));
    let whole = Data::new(64, Metric::L2, PLAIN, 30).chunks(|_| {});
    for at in 8..whole[0].len() {
        let mut chunks = whole.clone();
        let mut data = Data::unlinked(30, |_| true);
        chunks[0][at] ^= 1;
        assert!(!data.restore(&chunks));
        let sum = xxhash_rust::xxh3::xxh3_64(&chunks[0][8..]);
        chunks[0][..8].copy_from_slice(&sum.to_le_bytes());
        data.restore(&chunks);
        data.build();
        assert!((0..30).all(|node| data.index.graph.as_ref().unwrap().contains(node)));
        data.index.graph.as_ref().unwrap().check_invariants();
    }
}
