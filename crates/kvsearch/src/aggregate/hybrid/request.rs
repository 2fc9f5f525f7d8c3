//! The arguments of FT.HYBRID.

use crate::aggregate::clauses::{Clauses, bare};
use crate::arguments::{Arguments, BadArgument};
use crate::cursors::CursorOptions;
use crate::query::{Options, Query, Scorer};
use crate::schema::{Definition, FieldKind};
use crate::settings::Settings;
use crate::vector::{Metric, VectorQuery};
use kvshard::number::parse_u64;
use kvshard::{Args, Error};
use std::sync::Arc;

const K_DEFAULT: usize = 10;
const WINDOW_DEFAULT: usize = 20;
const RRF_CONSTANT_DEFAULT: f64 = 60.0;
const LINEAR_WEIGHTS_DEFAULT: [f64; 2] = [0.3, 0.7];

pub(super) struct HybridRequest<'a> {
    text: &'a [u8],
    pub text_score_name: Option<&'a [u8]>,
    pub similarity: Similarity<'a>,
    pub combination: Combination<'a>,
    pub clauses: Clauses<'a>,
    pub options: Options,
    pub timeout_ms: Option<u64>,
    pub cursor: Option<CursorOptions>,
    /// NOSORT: the rows may have any order, and there is no default LIMIT.
    pub is_unsorted: bool,
}

/// The clause VSIM.
#[derive(Default)]
pub(super) struct Similarity<'a> {
    field: &'a [u8],
    /// A blob, or the name of a parameter after a `$`.
    vector: &'a [u8],
    k: Option<usize>,
    /// `None` for KNN.
    radius: Option<f64>,
    attributes: Vec<(&'static str, &'a [u8])>,
    filter: Option<&'a [u8]>,
    pub score_name: Option<&'a [u8]>,
}

/// The clause COMBINE.
pub(super) struct Combination<'a> {
    pub method: Method,
    /// How many of the best matches of each query count.
    pub window: usize,
    pub score_name: Option<&'a [u8]>,
}

#[derive(Clone, Copy)]
pub(super) enum Method {
    /// Reciprocal rank fusion, with its constant.
    Rrf(f64),
    /// The weights of the text's score and of the vector's.
    Linear([f64; 2]),
}

impl<'a> HybridRequest<'a> {
    /// `args` starts behind the index's name.
    pub(crate) fn parse(args: Args<'a>, settings: &Settings) -> Result<HybridRequest<'a>, Error> {
        let (arguments, mut options) = (&mut Arguments::new(args), Options::new(settings));
        (options.dialect, options.is_scored) = (options.dialect.max(2), true);
        // The number of queries is optional, and always two.
        arguments.accept("2");
        let text = value(arguments, "SEARCH", Arguments::word)?.ok_or(Error::Text("SEARCH argument is required"))?;
        let mut text_score_name = None;
        while !arguments.accept("VSIM") {
            if let Some(name) = value(arguments, "SCORER", Arguments::word)? {
                options.scorer = Scorer::parse(name)?;
            } else if !read_score_name(arguments, &mut text_score_name)? {
                expect_end(arguments, "SEARCH")?;
                return Err(Error::Text("VSIM argument is required"));
            }
        }
        let (similarity, combination) = (Similarity::read(arguments)?, Combination::read(arguments)?);
        let (mut clauses, mut timeout_ms, mut is_unsorted) = (Clauses::default(), None, false);
        let mut cursor = None;
        while !arguments.is_empty() {
            if let Some(name) = ["EXPLAINSCORE", "DIALECT"].iter().find(|name| arguments.accept(name)) {
                return Err(Error::Owned(format!("{name} is not supported in FT.HYBRID")));
            } else if let Some(limit) = value(arguments, "TIMEOUT", Arguments::unsigned)? {
                timeout_ms = Some(limit as u64);
            } else if arguments.rest().is(0, "PARAMS") {
                options.read(arguments)?;
            } else if arguments.accept("WITHCURSOR") {
                cursor = Some(CursorOptions::read(arguments)?);
            } else if arguments.accept("NOSORT") {
                is_unsorted = true;
            } else if let Some(format) = value(arguments, "FORMAT", Arguments::word)? {
                if !format.eq_ignore_ascii_case(b"STRING") {
                    return Err(Error::repeating("FORMAT ", format, " is not supported"));
                }
            } else if !clauses.read(arguments, settings)? {
                expect_end(arguments, "FT.HYBRID")?;
            }
        }
        Ok(HybridRequest { text, text_score_name, similarity, combination, clauses, options, timeout_ms, cursor, is_unsorted })
    }

    pub(crate) fn text_query(&self, definition: &Arc<Definition>, settings: &Settings) -> Result<Query, Error> {
        let mut query = Query::parse(self.text, definition, &self.options, settings)?;
        query.unscore_tags();
        without_vectors(query, "SEARCH")
    }

    /// The query yields one distance, by the returned metric.
    pub(crate) fn vector_query(&self, definition: &Arc<Definition>, settings: &Settings) -> Result<(Query, Metric), Error> {
        let Similarity { field, vector, k, radius, ref attributes, filter, .. } = self.similarity;
        let Some((at, FieldKind::Vector(options))) = definition.field(field).map(|(at, field)| (at, &field.kind)) else {
            return Err(Error::repeating("Expected a VECTOR field `", field, "`"));
        };
        let blob = match vector.strip_prefix(b"$").map(|name| self.options.parameter(name).ok_or(name)) {
            Some(Ok(blob)) => blob,
            Some(Err(name)) => return Err(Error::repeating("No such parameter `", name, "`")),
            None => vector,
        };
        let mut clause = match radius {
            Some(radius) => VectorQuery::range(options, radius, blob)?,
            None => VectorQuery::knn(options, k.unwrap_or(K_DEFAULT), blob)?,
        };
        attributes.iter().try_for_each(|(name, value)| clause.set_attribute(name.as_bytes(), value))?;
        let mut query = without_vectors(Query::parse(filter.unwrap_or(b"*"), definition, &self.options, settings)?, "FILTER")?;
        query.scorer = None;
        query.restrict_by_vector(at, clause);
        Ok((query, options.metric))
    }
}

impl<'a> Similarity<'a> {
    fn read(arguments: &mut Arguments<'a>) -> Result<Similarity<'a>, Error> {
        let mut word = || arguments.word().map_err(|bad| bad.of("VSIM"));
        let mut own = Similarity { field: bare(word()?), vector: word()?, ..Similarity::default() };
        if let Some(list) = &mut value(arguments, "KNN", Arguments::counted)?.map(Arguments::new) {
            while once(list, "K", &mut own.k, Arguments::unsigned)?
                || own.read_option(list, &["EF_RUNTIME", "SEARCH_WINDOW_SIZE", "SHARD_K_RATIO"])?
            {}
            expect_end(list, "KNN")?;
            own.k.filter(|&k| k > 0).ok_or(Error::Text("Invalid K value"))?;
        } else if let Some(list) = &mut value(arguments, "RANGE", Arguments::counted)?.map(Arguments::new) {
            while once(list, "RADIUS", &mut own.radius, Arguments::double)? || own.read_option(list, &["EPSILON"])? {}
            expect_end(list, "RANGE")?;
            own.radius.ok_or(Error::Text("Missing required argument RADIUS"))?;
        }
        read_score_name(arguments, &mut own.score_name)?;
        if arguments.accept("FILTER") {
            // Clients send the filter with a count of its arguments, or without.
            if arguments.peek().and_then(parse_u64).is_some() {
                let list = &mut Arguments::new(arguments.counted().map_err(|bad| bad.of("FILTER"))?);
                own.read_filter(list)?;
                expect_end(list, "FILTER")?;
            } else {
                own.read_filter(arguments)?;
            }
        }
        read_score_name(arguments, &mut own.score_name)?;
        Ok(own)
    }

    fn read_filter(&mut self, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        self.filter = Some(arguments.word().map_err(|bad| bad.of("FILTER"))?);
        loop {
            if let Some(policy) = value(arguments, "POLICY", Arguments::word)? {
                self.attributes.push(("HYBRID_POLICY", if policy.eq_ignore_ascii_case(b"ADHOC") { b"ADHOC_BF" } else { policy }));
            } else if !self.read_option(arguments, &["BATCH_SIZE"])? {
                return Ok(());
            }
        }
    }

    /// Reads one of these attributes or the score's name, if that is next.
    fn read_option(&mut self, arguments: &mut Arguments<'a>, attributes: &[&'static str]) -> Result<bool, Error> {
        let Some(name) = attributes.iter().find(|name| arguments.accept(name)) else {
            return read_score_name(arguments, &mut self.score_name);
        };
        self.attributes.push((name, arguments.word().map_err(|bad| bad.of(name))?));
        Ok(true)
    }
}

impl<'a> Combination<'a> {
    /// Without COMBINE, the defaults.
    fn read(arguments: &mut Arguments<'a>) -> Result<Combination<'a>, Error> {
        let (mut is_linear, mut constant, mut alpha, mut beta, mut window, mut score_name) =
            (false, None, None, None, None, None);
        if arguments.accept("COMBINE") {
            is_linear = arguments.accept("LINEAR");
            if !is_linear && !arguments.accept("RRF") {
                expect_end(arguments, "COMBINE")?;
            }
            let list = &mut Arguments::new(arguments.counted().map_err(|bad| bad.of("COMBINE"))?);
            while once(list, "WINDOW", &mut window, Arguments::unsigned)?
                || read_score_name(list, &mut score_name)?
                || !is_linear && once(list, "CONSTANT", &mut constant, Arguments::double)?
                || is_linear && once(list, "ALPHA", &mut alpha, Arguments::double)?
                || is_linear && once(list, "BETA", &mut beta, Arguments::double)?
            {}
            expect_end(list, "COMBINE")?;
            read_score_name(arguments, &mut score_name)?;
        }
        if window == Some(0) {
            return Err(BadArgument::OutOfBounds.of("WINDOW"));
        }
        let method = match (alpha, beta) {
            _ if !is_linear => Method::Rrf(constant.unwrap_or(RRF_CONSTANT_DEFAULT)),
            (None, None) => Method::Linear(LINEAR_WEIGHTS_DEFAULT),
            (Some(alpha), Some(beta)) => Method::Linear([alpha, beta]),
            (None, _) => return Err(Error::Text("Missing value for ALPHA")),
            (_, None) => return Err(Error::Text("Missing value for BETA")),
        };
        Ok(Combination { method, window: window.unwrap_or(WINDOW_DEFAULT), score_name })
    }
}

type Reader<'a, T> = fn(&mut Arguments<'a>) -> Result<T, BadArgument>;

/// The value after the keyword, if that is next.
fn value<'a, T>(arguments: &mut Arguments<'a>, keyword: &str, read: Reader<'a, T>) -> Result<Option<T>, Error> {
    arguments.accept(keyword).then(|| read(arguments).map_err(|bad| bad.of(keyword))).transpose()
}

/// Stores the value of a keyword that may come only once. Returns whether it was next.
fn once<'a, T>(arguments: &mut Arguments<'a>, keyword: &str, target: &mut Option<T>, read: Reader<'a, T>) -> Result<bool, Error> {
    let Some(value) = value(arguments, keyword, read)? else { return Ok(false) };
    target.replace(value).map_or(Ok(true), |_| Err(Error::Owned(format!("Duplicate {keyword} argument"))))
}

fn read_score_name<'a>(arguments: &mut Arguments<'a>, name: &mut Option<&'a [u8]>) -> Result<bool, Error> {
    once(arguments, "YIELD_SCORE_AS", name, Arguments::word)
}

fn expect_end(arguments: &Arguments<'_>, clause: &str) -> Result<(), Error> {
    arguments.peek().map_or(Ok(()), |word| Err(Error::repeating("Unknown argument `", word, &format!("` in {clause}"))))
}

fn without_vectors(query: Query, clause: &str) -> Result<Query, Error> {
    if query.vectors.is_empty() {
        Ok(query)
    } else {
        Err(Error::Owned(format!("Vector expressions are not allowed in FT.HYBRID {clause}")))
    }
}
