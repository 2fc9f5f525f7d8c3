//! The options of a VECTOR field, and the values that such a field accepts.

use super::vamana::Vamana;
use crate::arguments::{Arguments, BadArgument};
use kvshard::command::ArgsBuf;
use kvshard::{Args, Error, Reply};
use kvvector::graph::Parameters;
use kvvector::{DIM_MAX, Element, Format, Index, Metric};

/// These two bound the time of an insertion, which is not sliced.
const M_MAX: usize = 512;
const EF_CONSTRUCTION_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq)]
pub struct VectorOptions {
    pub element: Element,
    pub dim: usize,
    pub metric: Metric,
    /// `None` for the algorithm FLAT.
    pub hnsw: Option<HnswOptions>,
    pub vamana: Option<Vamana>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HnswOptions {
    pub m: usize,
    pub ef_construction: usize,
    /// This and `epsilon` are the defaults for queries.
    pub ef_runtime: usize,
    pub epsilon: f64,
}

impl Default for HnswOptions {
    fn default() -> Self {
        HnswOptions { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 }
    }
}

impl VectorOptions {
    /// Reads `algorithm count name value …`, and returns how many arguments that was.
    pub fn parse(args: Args<'_>) -> Result<(VectorOptions, usize), Error> {
        let arguments = &mut Arguments::new(args);
        let algorithm = one_of(arguments, &["FLAT", "HNSW", Vamana::NAME], |name| name)
            .map_err(|bad| bad.of("vector similarity algorithm"))?;
        let count = arguments.unsigned().map_err(|bad| bad.of("vector similarity number of parameters"))?;
        if count % 2 == 1 {
            return Err(Error::Owned(format!(
                "Bad number of arguments for vector similarity index: got {count} but expected even number as algorithm parameters \
                 (should be submitted as named arguments)"
            )));
        }
        let mut element = None;
        let mut dim = None;
        let mut metric = None;
        let mut hnsw = (algorithm != "FLAT").then(HnswOptions::default);
        let mut vamana = (algorithm == Vamana::NAME).then_some(Vamana::DEFAULT);
        for given in (0..count).step_by(2) {
            let word = arguments.word().map_err(|_| Error::Owned(format!("Expected {count} parameters but got {given}")))?;
            let name = String::from_utf8_lossy(word).to_ascii_uppercase();
            let bad = |bad: BadArgument| bad.of(format_args!("vector similarity {algorithm} index `{name}`"));
            if let Some((vamana, graph)) = vamana.as_mut().zip(hnsw.as_mut())
                && vamana.read(&name, arguments, graph).map_err(bad)?
            {
                continue;
            }
            match (name.as_str(), &mut hnsw) {
                ("TYPE", _) => element = Some(one_of(arguments, &Element::ALL, Element::name).map_err(bad)?),
                ("DIM", _) => dim = Some(positive(arguments).map_err(bad)?),
                ("DISTANCE_METRIC", _) => metric = Some(one_of(arguments, &Metric::ALL, Metric::name).map_err(bad)?),
                // Hints for the allocation, which Redis 8 has deprecated. Our indexes grow a page at a time.
                ("INITIAL_CAP", _) => drop(arguments.unsigned().map_err(bad)?),
                ("BLOCK_SIZE", None) => drop(positive(arguments).map_err(bad)?),
                // Hits always get their exact distances.
                ("RERANK", Some(_)) => drop(one_of(arguments, &["TRUE"], |word| word).map_err(bad)?),
                ("M", Some(hnsw)) if vamana.is_none() => hnsw.m = positive(arguments).map_err(bad)?,
                ("EF_CONSTRUCTION", Some(hnsw)) if vamana.is_none() => hnsw.ef_construction = positive(arguments).map_err(bad)?,
                ("EF_RUNTIME", Some(hnsw)) if vamana.is_none() => hnsw.ef_runtime = positive(arguments).map_err(bad)?,
                ("EPSILON", Some(hnsw)) => hnsw.epsilon = arguments.double().map_err(bad)?,
                _ => return Err(Error::repeating(&format!("Bad arguments for algorithm {algorithm}: "), word, "")),
            }
        }
        let missing = |name| {
            Error::Owned(format!(
                "Missing mandatory parameter: cannot create {algorithm} index without specifying {name} argument"
            ))
        };
        let options = VectorOptions {
            element: element.ok_or_else(|| missing("TYPE"))?,
            dim: dim.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
            hnsw,
            vamana,
        };
        options.check()?;
        Ok((options, arguments.position()))
    }

    /// Checks the limits. Options that come from a file need this before any other use.
    pub fn check(&self) -> Result<(), Error> {
        let HnswOptions { m, ef_construction, ef_runtime, epsilon } = self.hnsw.unwrap_or_default();
        let option = |name| format!("vector similarity {} index `{name}`", self.algorithm());
        for (name, value, min, max) in [
            ("DIM", self.dim, 1, DIM_MAX),
            self.vamana.map_or(("M", m, 2, M_MAX), |_| ("GRAPH_MAX_DEGREE", 2 * m, 1, 2 * M_MAX)),
            (self.vamana.map_or("EF_CONSTRUCTION", |_| "CONSTRUCTION_WINDOW_SIZE"), ef_construction, 1, EF_CONSTRUCTION_MAX),
            ("EF_RUNTIME", ef_runtime, 1, i64::MAX as usize),
        ] {
            if !(min..=max).contains(&value) {
                return Err(Error::Owned(format!("Bad arguments for {}: must be from {min} to {max}", option(name))));
            }
        }
        if epsilon >= 0.0 { Ok(()) } else { Err(BadArgument::OutOfBounds.of(option("EPSILON"))) }
    }

    pub fn algorithm(&self) -> &'static str {
        if self.vamana.is_some() {
            Vamana::NAME
        } else if self.hnsw.is_some() {
            "HNSW"
        } else {
            "FLAT"
        }
    }

    /// Appends the arguments that [`VectorOptions::parse`] reads.
    pub fn write_args(&self, out: &mut ArgsBuf) {
        let common = format!("TYPE {} DIM {} DISTANCE_METRIC {}", self.element.name(), self.dim, self.metric.name());
        let line = match (self.hnsw, self.vamana) {
            (None, _) => common,
            (Some(graph), Some(vamana)) => format!("{common}{} EPSILON {:?}", vamana.options(graph), graph.epsilon),
            (Some(HnswOptions { m, ef_construction, ef_runtime, epsilon }), None) => {
                format!("{common} M {m} EF_CONSTRUCTION {ef_construction} EF_RUNTIME {ef_runtime} EPSILON {epsilon:?}")
            }
        };
        out.push(self.algorithm().as_bytes());
        out.push(line.split(' ').count().to_string().as_bytes());
        line.split(' ').for_each(|word| out.push(word.as_bytes()));
    }

    /// Whether version 23 of Redis's record cannot hold all options.
    pub fn exceeds_record(&self) -> bool {
        self.vamana.is_some() || self.hnsw.is_some_and(|hnsw| hnsw.epsilon != HnswOptions::default().epsilon)
    }

    /// Writes the field's attributes for FT.INFO, and returns the number of pairs.
    pub fn write_info(&self, reply: &mut Reply<'_>) -> usize {
        ["algorithm", self.algorithm(), "data_type", self.element.name(), "dim"].iter().for_each(|word| reply.simple(word));
        reply.integer(self.dim as i64);
        reply.simple("distance_metric");
        reply.simple(self.metric.name());
        let Some(hnsw) = self.hnsw else { return 4 };
        if let Some(vamana) = self.vamana {
            return 4 + vamana.write_info(hnsw, self.dim, reply);
        }
        reply.simple("M");
        reply.integer(hnsw.m as i64);
        reply.simple("ef_construction");
        reply.integer(hnsw.ef_construction as i64);
        6
    }

    pub fn new_index(&self) -> Index {
        Index::new(self.format(), self.hnsw.map(|hnsw| Parameters { m: hnsw.m, ef_construction: hnsw.ef_construction }))
    }

    /// Checks the value of a hash's field. The error is the reason that FT.INFO shows.
    pub fn check_blob(&self, blob: &[u8]) -> Result<(), String> {
        match self.format().vector_bytes() {
            expected if expected == blob.len() => Ok(()),
            expected => Err(format!("Could not add vector with blob size {} (expected size {expected})", blob.len())),
        }
    }

    /// Appends the numbers of a JSON array as a vector. After an error `out` ends in a part of it.
    pub fn encode(&self, numbers: impl IntoIterator<Item = f64>, out: &mut Vec<u8>) -> Result<(), String> {
        let mut numbers = numbers.into_iter().fuse();
        let mut count = 0;
        for number in numbers.by_ref().take(self.dim) {
            if self.element.is_integer() && number.fract() != 0.0 {
                return Err(format!("Invalid vector element at index {count}"));
            }
            self.element.encode(number, out);
            count += 1;
        }
        count += numbers.count();
        if count == self.dim { Ok(()) } else { Err(format!("Invalid vector length. Expected {}, got {count}", self.dim)) }
    }

    pub(crate) fn format(&self) -> Format {
        Format { element: self.element, dim: self.dim, metric: self.metric }
    }
}

pub(super) fn one_of<T: Copy>(
    arguments: &mut Arguments<'_>,
    choices: &[T],
    name: impl Fn(T) -> &'static str,
) -> Result<T, BadArgument> {
    arguments.peek().ok_or(BadArgument::Missing)?;
    choices.iter().copied().find(|&choice| arguments.accept(name(choice))).ok_or(BadArgument::Unknown)
}

pub(super) fn positive(arguments: &mut Arguments<'_>) -> Result<usize, BadArgument> {
    Some(arguments.unsigned()?).filter(|&number| number > 0).ok_or(BadArgument::OutOfBounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<(VectorOptions, usize), String> {
        VectorOptions::parse(ArgsBuf::from_line(line).args()).map_err(|error| error.text().into_owned())
    }

    #[test]
    fn written_options_are_read_back() {
        for line in [
            "flat 10 dim 3 type int8 distance_metric ip initial_cap 0 block_size 9 next",
            "HNSW 14 TYPE BFLOAT16 DIM 7 DISTANCE_METRIC COSINE M 3 EF_CONSTRUCTION 4 EF_RUNTIME 5 EPSILON 1e-30 next",
        ] {
            let (options, used) = parse(line).unwrap();
            assert_eq!(line.split(' ').nth(used), Some("next"));
            let mut written = ArgsBuf::from_slices(&[]);
            options.write_args(&mut written);
            assert_eq!(VectorOptions::parse(written.args()).unwrap(), (options, written.args().len()));
        }
    }

    #[test]
    fn limits_are_inclusive() {
        for (name, min, max) in [("DIM", 1, DIM_MAX), ("M", 2, M_MAX), ("EF_CONSTRUCTION", 1, EF_CONSTRUCTION_MAX)] {
            let with = |value: usize| parse(&format!("HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 {name} {value}"));
            assert!(with(min - 1).is_err() && with(min).is_ok() && with(max).is_ok());
            assert!(with(max + 1).unwrap_err().ends_with(&format!("`{name}`: must be from {min} to {max}")));
        }
    }

    #[test]
    fn an_error_names_its_cause() {
        for (line, cause) in [
            ("SVS-VAMANA 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 COMPRESSION zip", "`COMPRESSION`"),
            ("SVS-VAMANA 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 GRAPH_MAX_DEGREE 1025", "from 1 to 1024"),
            ("FLAT 2 M 4", "algorithm FLAT: M"),
            ("FLAT 4 TYPE FLOAT32 DIM 2", "without specifying DISTANCE_METRIC"),
            ("FLAT 4 TYPE FLOAT32", "Expected 4 parameters but got 2"),
            ("HNSW 2 TYPE INT32", "`TYPE`: Unknown argument"),
            ("HNSW 3", "got 3 but expected even number"),
        ] {
            assert!(parse(line).unwrap_err().contains(cause), "{line}");
        }
    }

    #[test]
    fn a_value_must_fit_the_field() {
        let (options, _) = parse("FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2").unwrap();
        let mut blob = Vec::new();
        options.encode([1.0, -2.0], &mut blob).unwrap();
        assert_eq!((options.check_blob(&blob), &blob[..]), (Ok(()), &[1, 254][..]));
        assert!(options.check_blob(b"abcd").is_err());
        for numbers in [vec![1.0], vec![1.0; 3], vec![1.0, 0.5]] {
            assert!(options.encode(numbers, &mut blob).is_err());
        }
    }
}
