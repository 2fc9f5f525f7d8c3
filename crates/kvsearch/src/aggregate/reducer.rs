//! The reducers of GROUPBY and their arguments.

use super::clauses::{Reduce, bare, check_count, read_limit};
use super::order::SortKey;
use super::scope::Scope;
use crate::arguments::Arguments;
use crate::expression::Text;
use kvshard::Error;
use std::ops::Range;

/// The largest RANDOM_SAMPLE, as in Redis.
const SAMPLE_MAX: usize = 1000;

/// The first number in a variant is the column that it reads.
pub(super) enum Reducer {
    Count,
    Sum(usize),
    Average(usize),
    Deviation(usize),
    Min(usize),
    Max(usize),
    Quantile(usize, f64),
    CountDistinct(usize),
    EstimateDistinct(usize),
    ToList(usize),
    FirstValue(usize, Option<SortKey>),
    /// With the size of the sample.
    Sample(usize, usize),
    Collect(Collect),
}

pub(super) struct Collect {
    pub fields: Vec<(Text, usize)>,
    pub is_distinct: bool,
    pub keys: Vec<SortKey>,
    pub window: Range<usize>,
}

impl Reducer {
    pub(crate) fn parse(reduce: &Reduce<'_>, scope: &mut Scope<'_>) -> Result<Reducer, Error> {
        let (function, arguments) =
            (String::from_utf8_lossy(reduce.function).to_ascii_uppercase(), &mut Arguments::new(reduce.args));
        let mut column = |arguments: &mut Arguments<'_>| {
            read(scope, bare(arguments.word().map_err(|_| Error::Owned(format!("Missing arguments for {function}")))?))
        };
        let reducer = match function.as_str() {
            "COUNT" if arguments.is_empty() => Reducer::Count,
            "COUNT" => return Err(Error::Text("Count accepts 0 values only")),
            "SUM" => Reducer::Sum(column(arguments)?),
            "AVG" => Reducer::Average(column(arguments)?),
            "STDDEV" => Reducer::Deviation(column(arguments)?),
            "MIN" => Reducer::Min(column(arguments)?),
            "MAX" => Reducer::Max(column(arguments)?),
            "COUNT_DISTINCT" => Reducer::CountDistinct(column(arguments)?),
            "COUNT_DISTINCTISH" => Reducer::EstimateDistinct(column(arguments)?),
            "TOLIST" => Reducer::ToList(column(arguments)?),
            "QUANTILE" => match (column(arguments)?, arguments.double().map_err(|bad| bad.of(&function))?) {
                (column, share @ 0.0..=1.0) => Reducer::Quantile(column, share),
                _ => return Err(Error::Text("Percentage must be between 0.0 and 1.0")),
            },
            "RANDOM_SAMPLE" => match (column(arguments)?, arguments.unsigned().map_err(|bad| bad.of(&function))?) {
                (column, size @ ..=SAMPLE_MAX) => Reducer::Sample(column, size),
                _ => return Err(Error::Text("Sample size too large")),
            },
            "FIRST_VALUE" => {
                let (value, by) = (column(arguments)?, arguments.accept("BY").then(|| column(arguments)).transpose()?);
                let key = |column| SortKey { column, is_descending: !arguments.accept("ASC") && arguments.accept("DESC") };
                Reducer::FirstValue(value, by.map(key))
            }
            "COLLECT" => Reducer::Collect(Collect::parse(arguments, scope)?),
            _ => return Err(Error::repeating("No such reducer: ", reduce.function, "")),
        };
        arguments
            .peek()
            .map_or(Ok(reducer), |word| Err(Error::repeating("Unknown argument `", word, &format!("` for {function}"))))
    }

    pub(crate) fn column(&self) -> Option<usize> {
        use Reducer::*;
        match *self {
            Count | Collect(_) => None,
            Sum(column) | Average(column) | Deviation(column) | Min(column) | Max(column) | Quantile(column, _) => Some(column),
            CountDistinct(column) | EstimateDistinct(column) | ToList(column) | FirstValue(column, _) | Sample(column, _) => {
                Some(column)
            }
        }
    }
}

impl Collect {
    fn parse(arguments: &mut Arguments<'_>, scope: &mut Scope<'_>) -> Result<Collect, Error> {
        if !arguments.accept("FIELDS") {
            return Err(Error::Text("COLLECT requires FIELDS"));
        }
        let list = (!arguments.accept("*")).then(|| arguments.counted().map_err(|bad| bad.of("FIELDS"))).transpose()?;
        let names = match list.filter(|list| !list.iter().eq([b"*"])) {
            Some(list) => list.iter().map(|name| Text::from(bare(name))).collect(),
            None => scope.names()?,
        };
        check_count(names.len(), "properties")?;
        let mut collect = Collect { fields: Vec::new(), is_distinct: false, keys: Vec::new(), window: 0..usize::MAX };
        for name in names {
            if *name == *b"__key" {
                scope.load(&name, &name)?;
            }
            let column = read(scope, &name)?;
            collect.fields.push((name, column));
        }
        loop {
            if arguments.accept("DISTINCT") {
                collect.is_distinct = true;
            } else if arguments.accept("SORTBY") {
                collect.keys = scope.sort_keys(arguments.counted().map_err(|bad| bad.of("SORTBY"))?)?;
            } else if arguments.accept("LIMIT") {
                collect.window = read_limit(arguments, usize::MAX).map(|(offset, count)| offset..offset + count)?;
            } else {
                return Ok(collect);
            }
        }
    }
}

fn read(scope: &mut Scope<'_>, name: &[u8]) -> Result<usize, Error> {
    scope.read(name)?.ok_or_else(|| Error::repeating("Property is not present in document or pipeline: `", name, "`"))
}
