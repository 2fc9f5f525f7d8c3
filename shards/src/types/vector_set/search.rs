//! VSIM.

use super::filter::Filter;
use super::syntax::{
    ELEMENT, FP32, INVALID_VECTOR, KEY, READING, VALUES, bulk_or_null, parse_ef, parse_vector, parse_within, project, score,
    wrong_dim,
};
use super::value::VectorSet;
use crate::command::{Arg, ArgKind, Args, Command, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::number::parse_f64;
use crate::reply::Reply;
use kvguard::{Work, contain};
use kvvector::set::KnnRequest;

const DEFAULT_COUNT: usize = 10;
const DEFAULT_EF: usize = 100;
const DEFAULT_FILTER_EF_PER_HIT: usize = 100;

pub(crate) static VSIM: ShardCommand = Command {
    spec: Spec {
        name: "vsim",
        summary: "Returns the elements of a vector set that are most similar to a vector or an element.",
        arity: -4,
        args: &[
            KEY,
            Arg::new("query", ArgKind::OneOf(&[ELEMENT.token("ELE"), FP32, VALUES])),
            Arg::option("withscores", "WITHSCORES", ArgKind::PureToken),
            Arg::option("withattribs", "WITHATTRIBS", ArgKind::PureToken),
            Arg::option("count", "COUNT", ArgKind::Integer),
            Arg::option("delta", "EPSILON", ArgKind::Double),
            Arg::option("effort", "EF", ArgKind::Integer),
            Arg::option("expression", "FILTER", ArgKind::String),
            Arg::option("filter-effort", "FILTER-EF", ArgKind::Integer),
            Arg::option("truth", "TRUTH", ArgKind::PureToken),
            Arg::option("nothread", "NOTHREAD", ArgKind::PureToken),
        ],
        ..READING
    },
    run: vsim,
};

fn vsim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let Some(set) = x.extension::<VectorSet>(&x.key(a.at(1)))? else {
        r.array(0);
        return Ok(());
    };
    let (components, rest) = parse_query(set, a.from(2))?;
    let options = contain(Work::Query, || Options::parse(rest))??;
    let hits = contain(Work::Query, || options.search(set, components))?;
    let details = usize::from(options.has_scores) + usize::from(options.has_attributes);
    if r.resp3 && details > 0 {
        r.map(hits.len())
    } else {
        r.array(hits.len() * (1 + details))
    }
    for (node, distance) in hits {
        r.bulk(set.elements.name(node));
        if r.resp3 && details > 1 {
            r.array(details);
        }
        if options.has_scores {
            r.double(score(distance));
        }
        if options.has_attributes {
            bulk_or_null(r, set.elements.attributes(node));
        }
    }
    Ok(())
}

/// The query in the set's dimension, and the arguments behind it.
fn parse_query<'a>(set: &VectorSet, a: Args<'a>) -> Result<(Vec<f32>, Args<'a>), Error> {
    let shape = set.vectors.shape();
    if a.is(0, "ele") {
        let node = set.elements.find(a.at(1)).ok_or(Error::Text("ERR element not found in set"))?;
        return Ok((shape.dequantize(&set.vectors.vector(node)), a.from(2)));
    }
    let (components, rest) = parse_vector(a).ok_or(INVALID_VECTOR)?;
    match &set.projection {
        _ if components.len() == shape.dim => Ok((components, rest)),
        Some(projection) => Ok((project(projection, &components)?, rest)),
        None => Err(wrong_dim(components.len(), shape.dim)),
    }
}

#[derive(Default)]
struct Options<'a> {
    has_scores: bool,
    has_attributes: bool,
    is_exact: bool,
    count: usize,
    ef: usize,
    /// How far below 1 a score may be.
    epsilon: Option<f32>,
    filter: Option<Filter<'a>>,
    filter_ef: Option<usize>,
}

impl<'a> Options<'a> {
    fn parse(a: Args<'a>) -> Result<Self, Error> {
        const INVALID: Error = Error::Text("ERR syntax error in VSIM command");
        let (mut words, mut options) = (a.iter(), Options { count: DEFAULT_COUNT, ef: DEFAULT_EF, ..Options::default() });
        let positive = |word, error| parse_within(word, 1..=usize::MAX).ok_or(Error::Text(error));
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(INVALID);
            match &*word.to_ascii_uppercase() {
                b"WITHSCORES" => options.has_scores = true,
                b"WITHATTRIBS" => options.has_attributes = true,
                b"TRUTH" => options.is_exact = true,
                // Every search runs on the key's core.
                b"NOTHREAD" => {}
                b"COUNT" => options.count = positive(value()?, "ERR invalid COUNT")?,
                b"EF" => options.ef = parse_ef(value()?)?,
                b"EPSILON" => {
                    let epsilon = parse_f64(value()?).filter(|&epsilon| epsilon > 0.0);
                    options.epsilon = Some(epsilon.ok_or(Error::Text("ERR invalid EPSILON"))? as f32);
                }
                b"FILTER" => options.filter = Some(Filter::compile(value()?)?),
                b"FILTER-EF" => options.filter_ef = Some(positive(value()?, "ERR invalid FILTER-EF")?),
                _ => return Err(INVALID),
            }
        }
        Ok(options)
    }

    /// The nodes of the hits, with their cosine distances.
    fn search(&self, set: &VectorSet, components: Vec<f32>) -> Vec<(u32, f32)> {
        let admits =
            |node| self.filter.as_ref().zip(set.elements.attributes(node)).is_some_and(|(filter, json)| filter.admits(json));
        let request = KnnRequest {
            count: self.count,
            ef: (!self.is_exact).then_some(self.ef),
            filter: if self.filter.is_some() { Some(&admits) } else { None },
            filter_ef: self.filter_ef.unwrap_or(self.count.saturating_mul(DEFAULT_FILTER_EF_PER_HIT)),
        };
        let mut hits = set.vectors.search(&set.vectors.shape().quantize(components), request);
        hits.retain(|(_, distance)| self.epsilon.is_none_or(|epsilon| distance / 2.0 <= epsilon));
        hits
    }
}
