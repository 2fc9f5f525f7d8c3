//! The options of SVS-VAMANA. Such a field has the same graph and codes as HNSW; its own options are kept for FT.INFO and the log.

use super::options::{HnswOptions, one_of, positive};
use crate::arguments::{Arguments, BadArgument};
use kvshard::Reply;

const UNCOMPRESSED: &str = "NO_COMPRESSION";
const COMPRESSIONS: [&str; 7] = [UNCOMPRESSED, "LVQ4", "LVQ8", "LVQ4x4", "LVQ4x8", "LeanVec4x8", "LeanVec8x8"];
const TRAINING_THRESHOLD_DEFAULT: usize = 10 << 10;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Vamana {
    degree: usize,
    compression: &'static str,
    training_threshold: Option<usize>,
    reduce: Option<usize>,
}

impl Vamana {
    pub(super) const NAME: &str = "SVS-VAMANA";
    pub(super) const DEFAULT: Vamana = Vamana { degree: 32, compression: UNCOMPRESSED, training_threshold: None, reduce: None };

    /// Reads the value of an option, and returns whether it is one of these.
    pub(super) fn read(
        &mut self,
        name: &str,
        arguments: &mut Arguments<'_>,
        graph: &mut HnswOptions,
    ) -> Result<bool, BadArgument> {
        match name {
            "GRAPH_MAX_DEGREE" => {
                self.degree = positive(arguments)?;
                graph.m = self.degree.div_ceil(2).max(2);
            }
            "CONSTRUCTION_WINDOW_SIZE" => graph.ef_construction = positive(arguments)?,
            "SEARCH_WINDOW_SIZE" => graph.ef_runtime = positive(arguments)?,
            "COMPRESSION" => self.compression = one_of(arguments, &COMPRESSIONS, |name| name)?,
            "TRAINING_THRESHOLD" => self.training_threshold = Some(positive(arguments)?),
            "REDUCE" => self.reduce = Some(positive(arguments)?),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// As in FT.CREATE.
    pub(super) fn options(self, graph: HnswOptions) -> String {
        let numbers = [
            ("GRAPH_MAX_DEGREE", Some(self.degree)),
            ("CONSTRUCTION_WINDOW_SIZE", Some(graph.ef_construction)),
            ("SEARCH_WINDOW_SIZE", Some(graph.ef_runtime)),
            ("TRAINING_THRESHOLD", self.training_threshold),
            ("REDUCE", self.reduce),
        ];
        let numbers = numbers.into_iter().filter_map(|(name, number)| Some(format!(" {name} {}", number?)));
        numbers.chain(self.is_compressed().then(|| format!(" COMPRESSION {}", self.compression))).collect()
    }

    /// Returns the number of pairs.
    pub(super) fn write_info(self, graph: HnswOptions, dim: usize, reply: &mut Reply<'_>) -> usize {
        let write = |reply: &mut Reply<'_>, (name, number): (&str, usize)| {
            reply.simple(name);
            reply.integer(number as i64);
        };
        write(reply, ("graph_max_degree", self.degree));
        write(reply, ("construction_window_size", graph.ef_construction));
        reply.simple("compression");
        reply.simple(self.compression);
        let further = [
            self.compression.starts_with("LeanVec").then(|| ("reduced_dim", self.reduce.unwrap_or(dim / 2))),
            self.is_compressed().then(|| ("training_threshold", self.training_threshold.unwrap_or(TRAINING_THRESHOLD_DEFAULT))),
        ];
        further.into_iter().flatten().for_each(|pair| write(reply, pair));
        3 + further.iter().flatten().count()
    }

    fn is_compressed(self) -> bool {
        self.compression != UNCOMPRESSED
    }
}
