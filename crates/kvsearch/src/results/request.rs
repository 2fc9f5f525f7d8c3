//! The options of FT.SEARCH.

use super::fields::Fields;
use super::highlight::Markup;
use crate::arguments::Arguments;
use crate::command::Context;
use crate::query::{Options, Query};
use crate::schema::{Definition, FieldKind};
use kvshard::{Args, Error, Reply, Version};
use std::sync::Arc;

pub(crate) struct SearchRequest {
    pub(super) offset: usize,
    pub(super) count: usize,
    pub(super) order: Order,
    pub(super) flags: Flags,
    /// `None`: NOCONTENT.
    pub(super) fields: Option<Fields>,
    /// The k of KNN.
    pub(super) nearest: Option<usize>,
    pub(super) resp3: bool,
    pub(super) version: Version,
}

#[derive(Default)]
pub(super) struct Flags {
    pub with_scores: bool,
    pub explains_scores: bool,
    pub with_payloads: bool,
    pub with_sort_keys: bool,
    pub is_descending: bool,
}

/// What the results are sorted by. A field is given by its position in the schema.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Score,
    /// The position among the distances that the query yields.
    Distance(usize),
    Number(usize),
    Sortable(usize),
    /// A field that is read from each match's key.
    Loaded(usize),
}

/// The options as they are written, before the query is known.
#[derive(Default)]
struct Written<'a> {
    options: Options,
    flags: Flags,
    markup: Markup,
    limit: Option<(usize, usize)>,
    sort_by: Option<&'a [u8]>,
    returned: Option<Vec<&'a [u8]>>,
    no_content: bool,
}

impl SearchRequest {
    /// How many parts a result has, with its key.
    pub(super) fn parts(&self) -> usize {
        let Flags { with_scores, with_payloads, with_sort_keys, .. } = self.flags;
        1 + [with_scores, with_payloads, with_sort_keys, self.fields.is_some()].into_iter().filter(|&is_shown| is_shown).count()
    }

    /// `args` start with the query.
    pub(crate) fn parse(
        definition: &Arc<Definition>,
        args: Args<'_>,
        context: &mut Context<'_>,
        reply: &Reply<'_>,
    ) -> Result<(SearchRequest, Query), Error> {
        let mut written = Written { options: Options::new(context.settings), ..Written::default() };
        let mut rest = Arguments::new(args.from(1));
        while let Some(word) = rest.peek() {
            if !written.read(&mut rest, context)?
                && !written.options.read(&mut rest)?
                && !written.markup.read(&mut rest, definition)?
            {
                return Err(Error::repeating(
                    "Unknown argument `",
                    word,
                    &format!("` at position {} for <main>", rest.position() + 1),
                ));
            }
        }
        let Written { mut options, flags, markup, limit, sort_by, returned, no_content } = written;
        if flags.explains_scores && !flags.with_scores {
            return Err(Error::Text("EXPLAINSCORE must be accompanied with WITHSCORES"));
        }
        let (offset, count) = limit.unwrap_or((0, 10));
        let count = count.min(context.settings.max_search_results - offset);
        options.is_scored = count > 0 && (flags.with_scores || sort_by.is_none());
        let mut query = Query::parse(args.at(0), definition, &options, context.settings)?;
        (query.hides_scores, query.explains_scores) = (!flags.with_scores, flags.explains_scores);
        let order = sort_by.map_or(Ok(Order::Score), |name| Order::by(name, &query))?;
        let has_content = !no_content && returned.as_ref().is_none_or(|names| !names.is_empty());
        let fields =
            has_content.then(|| Fields::new(&query, returned.as_deref(), sort_by, markup, options.dialect)).transpose()?;
        Ok((
            SearchRequest {
                offset,
                count,
                order,
                flags,
                fields,
                nearest: query.nearest,
                resp3: reply.resp3,
                version: reply.version,
            },
            query,
        ))
    }
}

impl Order {
    fn by(name: &[u8], query: &Query) -> Result<Order, Error> {
        match (query.distance_names().position(|other| other == name), query.definition.field(name)) {
            (Some(at), _) => Ok(Order::Distance(at)),
            (_, Some((at, field))) if field.kind == FieldKind::Numeric => Ok(Order::Number(at)),
            (_, Some((at, field))) => Ok(if field.sortable { Order::Sortable(at) } else { Order::Loaded(at) }),
            _ => Err(Error::repeating("Property `", name, "` not loaded nor in schema")),
        }
    }
}

impl<'a> Written<'a> {
    /// Takes the next option if it is one of these, and returns whether it was.
    fn read(&mut self, args: &mut Arguments<'a>, context: &mut Context<'_>) -> Result<bool, Error> {
        if args.accept("LIMIT") {
            self.limit = Some(read_limit(args, context.settings.max_search_results)?);
        } else if args.accept("RETURN") {
            self.returned.get_or_insert_default().extend(args.counted().map_err(|bad| bad.of("RETURN"))?.iter());
        } else if args.accept("SORTBY") {
            if self.sort_by.replace(args.word().map_err(|_| Error::Text("Bad SORTBY arguments"))?).is_some() {
                return Err(Error::Text("Multiple SORTBY steps are not allowed"));
            }
            self.flags.is_descending = !args.accept("ASC") && args.accept("DESC");
        } else if args.accept("NOCONTENT") {
            self.no_content = true;
        } else if args.accept("WITHSCORES") {
            self.flags.with_scores = true;
        } else if args.accept("EXPLAINSCORE") {
            self.flags.explains_scores = true;
        } else if args.accept("WITHPAYLOADS") {
            self.flags.with_payloads = true;
        } else if args.accept("WITHSORTKEYS") {
            self.flags.with_sort_keys = true;
        } else if args.accept("TIMEOUT") {
            context.timeout_ms = args.unsigned().map_err(|_| Error::Text("TIMEOUT requires a non negative integer"))? as u64;
        } else if args.accept("FILTER") {
            self.options.numeric_filters.push(read_words(args, "FILTER")?);
        } else if args.accept("GEOFILTER") {
            self.options.geo_filters.push(read_words(args, "GEOFILTER")?);
        } else if args.accept("FORMAT") {
            if !args.accept("STRING") {
                return Err(Error::repeating("FORMAT ", args.word().map_err(|bad| bad.of("FORMAT"))?, " is not supported"));
            }
        } else {
            return Ok(args.accept("WITHCOUNT") || args.accept("WITHOUTCOUNT"));
        }
        Ok(true)
    }
}

fn read_limit(args: &mut Arguments<'_>, most: usize) -> Result<(usize, usize), Error> {
    if args.rest().len() < 2 {
        return Err(Error::Text("LIMIT requires two arguments"));
    }
    match (args.unsigned(), args.unsigned()) {
        (Ok(1..), Ok(0)) => Err(Error::Text("The `offset` of the LIMIT must be 0 when `num` is 0")),
        (Ok(_), Ok(count)) if count > most => Err(Error::Owned(format!("LIMIT exceeds maximum of {most}"))),
        (Ok(offset), Ok(_)) if offset > most => Err(Error::Owned(format!("OFFSET exceeds maximum of {most}"))),
        (Ok(offset), Ok(count)) => Ok((offset, count)),
        _ => Err(Error::Text("LIMIT needs two numeric arguments")),
    }
}

fn read_words<const N: usize>(args: &mut Arguments<'_>, option: &str) -> Result<[Vec<u8>; N], Error> {
    let words: Vec<_> = (0..N).map_while(|_| args.word().ok().map(Vec::from)).collect();
    words.try_into().map_err(|_| Error::Owned(format!("{option} requires {N} arguments")))
}
