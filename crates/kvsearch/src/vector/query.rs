//! KNN and VECTOR_RANGE with their attributes, and one shard's part of them.

use super::options::VectorOptions;
use crate::budget::Budget;
use kvshard::Error;
use kvshard::number::{parse_f64, parse_u64};
use kvvector::{Goal, Hit, Index, Query, Scope, Search};
use std::sync::Arc;

/// A range has no EF_RUNTIME, and a narrow beam can end before it reaches a small range.
const RANGE_EF_MIN: usize = 64;

const UNKNOWN: &str = "Invalid option";
const BAD_VALUE: &str = "Invalid value was given";
const NOT_HYBRID: &str = "hybrid query attributes were sent for a non-hybrid query";

#[derive(Clone, Debug)]
pub struct VectorQuery {
    vector: Arc<Query>,
    goal: Goal,
    /// The field's EF_RUNTIME; `None` for FLAT.
    default_ef: Option<usize>,
    is_vamana: bool,
    attributes: Attributes,
}

/// Each is `None` unless the query gives it.
#[derive(Clone, Debug, Default)]
struct Attributes {
    ef_runtime: Option<usize>,
    epsilon: Option<f64>,
    policy: Option<Policy>,
    batch_size: Option<usize>,
    /// Would let the nodes of a cluster find fewer than k each. They find k, so that the result is that of one node.
    shard_k_ratio: Option<f64>,
}

/// How KNN treats its filter.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Policy {
    /// The graph may be used, with a beam of at least BATCH_SIZE.
    Batches,
    /// All documents of the filter are compared.
    BruteForce,
}

impl VectorQuery {
    pub fn knn(options: &VectorOptions, k: usize, blob: &[u8]) -> Result<VectorQuery, Error> {
        VectorQuery::new(options, Goal::Nearest(k), blob)
    }

    pub fn range(options: &VectorOptions, radius: f64, blob: &[u8]) -> Result<VectorQuery, Error> {
        if radius < 0.0 || radius.is_nan() {
            return Err(bad_query(&format!("negative radius ({radius}) given in a range query")));
        }
        // The radius gets the precision of the distances, so a distance that a reply has shown includes its document.
        let radius = if options.element == kvvector::Element::Float64 { radius } else { f64::from(radius as f32) };
        VectorQuery::new(options, Goal::Within { radius, epsilon: options.hnsw.unwrap_or_default().epsilon }, blob)
    }

    pub fn goal(&self) -> Goal {
        self.goal
    }

    /// `name` has no `$`.
    pub fn set_attribute(&mut self, name: &[u8], value: &[u8]) -> Result<(), Error> {
        self.read_attribute(name, value).map_err(bad_attribute)
    }

    /// Refuses the attributes that need a filter.
    pub fn check_unfiltered(&self) -> Result<(), Error> {
        match self.attributes {
            Attributes { policy: None, batch_size: None, .. } => Ok(()),
            _ => Err(bad_attribute(NOT_HYBRID)),
        }
    }

    /// `None` if the document has no vector.
    pub fn distance(&self, index: &Index, document: u32) -> Option<f64> {
        index.distance(&self.vector, document)
    }

    /// As [`VectorQuery::start`], for another k.
    pub fn start_nearest(&self, k: usize, shards: usize) -> VectorSearch {
        VectorQuery { goal: Goal::Nearest(k), ..self.clone() }.start(shards)
    }

    /// Starts the search of one of `shards` shards.
    pub fn start(&self, shards: usize) -> VectorSearch {
        let Attributes { ef_runtime, epsilon: given_epsilon, policy, batch_size, .. } = self.attributes;
        let ef = ef_runtime.or(self.default_ef).filter(|_| policy != Some(Policy::BruteForce));
        let (goal, ef_min) = match self.goal {
            Goal::Nearest(_) => (self.goal, batch_size.unwrap_or(0)),
            Goal::Within { radius, epsilon } => {
                (Goal::Within { radius, epsilon: given_epsilon.unwrap_or(epsilon) }, RANGE_EF_MIN)
            }
        };
        VectorSearch(Search::new(Arc::clone(&self.vector), goal, ef.map(|ef| ef.max(ef_min))).in_one_of(shards))
    }

    fn new(options: &VectorOptions, goal: Goal, blob: &[u8]) -> Result<VectorQuery, Error> {
        let Some(vector) = Query::new(options.format(), blob) else {
            let (size, expected) = (blob.len(), options.format().vector_bytes());
            return Err(bad_query(&format!(
                "query vector blob size ({size}) does not match index's expected size ({expected})."
            )));
        };
        let default_ef = options.hnsw.map(|hnsw| hnsw.ef_runtime);
        Ok(VectorQuery {
            vector: Arc::new(vector),
            goal,
            default_ef,
            is_vamana: options.vamana.is_some(),
            attributes: Attributes::default(),
        })
    }

    fn read_attribute(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let (is_knn, has_graph, given) = (matches!(self.goal, Goal::Nearest(_)), self.default_ef.is_some(), &mut self.attributes);
        let count = parse_u64(value).filter(|&count| count > 0).map(|count| count as usize).ok_or(BAD_VALUE);
        let number = parse_f64(value).filter(|&number| number > 0.0);
        match &name.to_ascii_uppercase()[..] {
            b"SEARCH_WINDOW_SIZE" if self.is_vamana => set_once(&mut given.ef_runtime, count?)?,
            // They tune buffers that our graph does not have.
            b"SEARCH_BUFFER_CAPACITY" if self.is_vamana => _ = count?,
            b"USE_SEARCH_HISTORY" if self.is_vamana => {
                _ = ["ON", "OFF", "AUTO"].iter().find(|word| value.eq_ignore_ascii_case(word.as_bytes())).ok_or(BAD_VALUE)?
            }
            b"EF_RUNTIME" if has_graph && is_knn => set_once(&mut given.ef_runtime, count?)?,
            b"EPSILON" if has_graph && is_knn => return Err("range query attributes were sent for a non-range query"),
            b"EPSILON" if has_graph => set_once(&mut given.epsilon, number.ok_or(BAD_VALUE)?)?,
            b"BATCH_SIZE" | b"HYBRID_POLICY" if !is_knn => return Err(NOT_HYBRID),
            b"BATCH_SIZE" => set_once(&mut given.batch_size, count?)?,
            b"HYBRID_POLICY" if value.eq_ignore_ascii_case(b"BATCHES") => set_once(&mut given.policy, Policy::Batches)?,
            b"HYBRID_POLICY" if value.eq_ignore_ascii_case(b"ADHOC_BF") => set_once(&mut given.policy, Policy::BruteForce)?,
            b"HYBRID_POLICY" => return Err("invalid hybrid policy was given"),
            b"SHARD_K_RATIO" if is_knn => {
                set_once(&mut given.shard_k_ratio, number.filter(|&ratio| ratio <= 1.0).ok_or(BAD_VALUE)?)?
            }
            _ => return Err(UNKNOWN),
        }
        match given.policy {
            Some(Policy::BruteForce) if given.batch_size.is_some() => Err("'batch size' is irrelevant for 'ADHOC_BF' policy"),
            Some(Policy::BruteForce) if given.ef_runtime.is_some() => Err("'EF_RUNTIME' is irrelevant for 'ADHOC_BF' policy"),
            _ => Ok(()),
        }
    }
}

/// A query's progress in one shard's index.
pub struct VectorSearch(Search);

impl VectorSearch {
    /// Runs one slice, and returns whether the search is done. The index may change between slices, but not be replaced.
    pub fn run(&mut self, index: &Index, scope: &Scope<'_>, budget: &mut Budget) -> bool {
        self.0.run(index, scope, &mut budget.0)
    }

    /// Each document once, in any order.
    pub fn into_hits(self) -> Vec<Hit> {
        self.0.into_hits()
    }
}

fn set_once<T>(attribute: &mut Option<T>, value: T) -> Result<(), &'static str> {
    attribute.replace(value).map_or(Ok(()), |_| Err("Parameter was specified twice"))
}

fn bad_query(reason: &str) -> Error {
    Error::Owned(format!("Error parsing vector similarity query: {reason}"))
}

fn bad_attribute(reason: &str) -> Error {
    Error::Owned(format!("Error parsing vector similarity parameters: {reason}"))
}
