//! The clauses of a pipeline as the client has written them. Names are resolved later, once the query has been parsed.

use crate::arguments::Arguments;
use crate::settings::Settings;
use kvshard::{Args, Error};

/// The most clauses of a pipeline, and the most properties or reducers of a clause or a row.
pub(super) const ITEMS_MAX: usize = 4096;
/// Each GROUPBY can nest lists deeper, so this bounds the recursion on values.
pub(super) const GROUPINGS_MAX: usize = 16;
/// How many rows a SORTBY without MAX or LIMIT keeps, as in Redis.
const SORTED_ROWS_DEFAULT: usize = 10;

#[derive(Default)]
pub(crate) struct Clauses<'a>(pub(super) Vec<Clause<'a>>);

pub(super) enum Clause<'a> {
    LoadAll,
    /// What to load, and under which name.
    Load(Vec<(&'a [u8], &'a [u8])>),
    Apply {
        expression: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group {
        properties: Args<'a>,
        reducers: Vec<Reduce<'a>>,
    },
    Sort(Sort<'a>),
}

pub(super) struct Reduce<'a> {
    pub function: &'a [u8],
    pub args: Args<'a>,
    pub name: Option<&'a [u8]>,
}

/// SORTBY and LIMIT between two GROUPBYs, which are one step as in Redis.
#[derive(Default)]
pub(super) struct Sort<'a> {
    pub keys: Option<Args<'a>>,
    pub offset: usize,
    pub count: usize,
}

impl<'a> Clauses<'a> {
    /// Reads a clause if one is next: LOAD, APPLY, FILTER, GROUPBY, SORTBY or LIMIT.
    pub(crate) fn read(&mut self, arguments: &mut Arguments<'a>, settings: &Settings) -> Result<bool, Error> {
        let expression = |arguments: &mut Arguments<'a>| arguments.word().map_err(|bad| bad.of("APPLY/FILTER"));
        if arguments.accept("LOAD") {
            self.read_load(arguments)?;
        } else if arguments.accept("APPLY") {
            let expression = expression(arguments)?;
            self.0.push(Clause::Apply { expression, name: read_name(arguments)?.unwrap_or(expression) });
        } else if arguments.accept("FILTER") {
            self.0.push(Clause::Filter(expression(arguments)?));
        } else if arguments.accept("GROUPBY") {
            self.read_group(arguments)?;
        } else if arguments.accept("SORTBY") {
            self.read_sort(arguments)?;
        } else if arguments.accept("LIMIT") {
            let (offset, count) = read_limit(arguments, settings.max_aggregate_results)?;
            let (at, earlier) = self.take_sort().unwrap_or((self.0.len(), Sort::default()));
            self.0.insert(at, Clause::Sort(Sort { offset, count, ..earlier }));
        } else {
            return Ok(false);
        }
        check_count(self.0.len(), "steps").map(|()| true)
    }

    fn read_load(&mut self, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings() > 0 {
            return Err(Error::Text("LOAD cannot be applied after projectors or reducers"));
        }
        if arguments.accept("*") {
            self.0.push(Clause::LoadAll);
            return Ok(());
        }
        let list = arguments.counted().map_err(|_| Error::Text("Bad arguments for LOAD: Expected number of fields or `*`"))?;
        let (mut list, mut loads) = (Arguments::new(list), Vec::new());
        while let Ok(source) = list.word().map(bare) {
            let name = read_name(&mut list).map_err(|_| Error::Text("LOAD path AS name - must be accompanied with NAME"))?;
            loads.push((source, name.unwrap_or(source)));
        }
        self.0.push(Clause::Load(loads));
        Ok(())
    }

    fn read_group(&mut self, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        if self.groupings() == GROUPINGS_MAX {
            return Err(Error::Owned(format!("An aggregation is limited to {GROUPINGS_MAX} GROUPBY steps")));
        }
        let (properties, mut reducers) = (arguments.counted().map_err(|bad| bad.of("GROUPBY"))?, Vec::new());
        if let Some(name) = properties.iter().find(|name| !name.starts_with(b"@")).map(String::from_utf8_lossy) {
            return Err(Error::Owned(format!("Bad arguments for GROUPBY: Unknown property `{name}`. Did you mean `@{name}`?")));
        }
        while arguments.accept("REDUCE") {
            let function = arguments.word().map_err(|bad| bad.of("REDUCE"))?;
            let args = arguments.counted().map_err(|bad| bad.of(String::from_utf8_lossy(function)))?;
            reducers.push(Reduce { function, args, name: read_name(arguments)? });
        }
        self.0.push(Clause::Group { properties, reducers });
        Ok(())
    }

    fn read_sort(&mut self, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        let mut sort = self.take_sort().map_or(Sort { count: SORTED_ROWS_DEFAULT, ..Sort::default() }, |(_, sort)| sort);
        if sort.keys.replace(arguments.counted().map_err(|bad| bad.of("SORTBY"))?).is_some() {
            return Err(Error::Text("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step"));
        }
        if arguments.accept("MAX") {
            let max = arguments.unsigned().map_err(|bad| bad.of("MAX"))?;
            sort.count = if max == 0 { SORTED_ROWS_DEFAULT } else { max };
        }
        self.0.push(Clause::Sort(sort));
        Ok(())
    }

    /// Removes the sort since the last GROUPBY, and returns it with its position.
    fn take_sort(&mut self) -> Option<(usize, Sort<'a>)> {
        let at = self.0.iter().rposition(|clause| matches!(clause, Clause::Sort(_) | Clause::Group { .. }))?;
        let Clause::Sort(sort) = &mut self.0[at] else { return None };
        let sort = std::mem::take(sort);
        self.0.remove(at);
        Some((at, sort))
    }

    fn groupings(&self) -> usize {
        self.0.iter().filter(|clause| matches!(clause, Clause::Group { .. })).count()
    }
}

impl Reduce<'_> {
    /// The name after AS, or else the one that Redis makes up.
    pub(crate) fn column_name(&self) -> Vec<u8> {
        let args = || self.args.iter().map(bare).collect::<Vec<_>>().join(&b',');
        self.name.map_or_else(|| [b"__generated_alias", self.function, &args()].concat().to_ascii_lowercase(), <[u8]>::to_vec)
    }
}

/// Reads an offset and a count.
pub(super) fn read_limit(arguments: &mut Arguments<'_>, max: usize) -> Result<(usize, usize), Error> {
    if arguments.rest().len() < 2 {
        return Err(Error::Text("LIMIT requires two arguments"));
    }
    match (arguments.unsigned(), arguments.unsigned()) {
        (Ok(1..), Ok(0)) => Err(Error::Text("The `offset` of the LIMIT must be 0 when `num` is 0")),
        (Ok(_), Ok(count)) if count > max => Err(Error::Owned(format!("LIMIT exceeds maximum of {max}"))),
        (Ok(offset), Ok(count)) => Ok((offset, count)),
        _ => Err(Error::Text("LIMIT needs two numeric arguments")),
    }
}

/// The name of a property without its `@`.
pub(super) fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

pub(super) fn check_count(count: usize, what: &str) -> Result<(), Error> {
    if count <= ITEMS_MAX { Ok(()) } else { Err(Error::Owned(format!("An aggregation is limited to {ITEMS_MAX} {what}"))) }
}

fn read_name<'a>(arguments: &mut Arguments<'a>) -> Result<Option<&'a [u8]>, Error> {
    arguments.accept("AS").then(|| arguments.word().map_err(|_| Error::Text("AS needs argument"))).transpose()
}
