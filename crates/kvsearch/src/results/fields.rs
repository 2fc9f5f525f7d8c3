//! The names and values that a result shows.

use super::highlight::Markup;
use crate::budget::Budget;
use crate::document::{Document, Selector};
use crate::index::language_of;
use crate::number::number_text;
use crate::query::Query;
use crate::schema::{Definition, Source};
use kvshard::reply::Aggregate;
use kvshard::{Error, Reply};
use std::borrow::Cow;

/// The most names of RETURN. A document is loaded within one slice.
pub(crate) const RETURNED_MAX: usize = 2048;

/// The most bytes that they may load of a document, unless that is only a few times the longest value.
const RETURNED_BYTES_MAX: usize = 64 << 20;
const REPEATS_MAX: usize = 4;

pub(crate) struct Fields {
    /// As in Redis, distances come first and then the field of SORTBY.
    named: Vec<(Vec<u8>, Origin)>,
    /// There is no RETURN, so the whole document follows.
    shows_all: bool,
    markup: Markup,
    dialect: u8,
}

enum Origin {
    Distance(usize),
    Key,
    Value(Selector),
}

impl Fields {
    /// `returned` are the arguments of RETURN.
    pub(crate) fn new(
        query: &Query,
        returned: Option<&[&[u8]]>,
        sort_by: Option<&[u8]>,
        mut markup: Markup,
        dialect: u8,
    ) -> Result<Fields, Error> {
        let leading: Vec<&[u8]> = query.distance_names().chain(sort_by).collect();
        let (mut rest, mut named) = (returned.unwrap_or(&leading), Vec::<(Vec<u8>, Origin)>::new());
        for count in 0.. {
            let (source, name);
            (source, name, rest) = match rest {
                [] => break,
                _ if count == RETURNED_MAX => return Err(Error::Owned(format!("RETURN has more than {RETURNED_MAX} fields"))),
                [source, word, tail @ ..] if returned.is_some() && word.eq_ignore_ascii_case(b"AS") => {
                    let (name, tail) =
                        tail.split_first().ok_or(Error::Text("RETURN path AS name - must be accompanied with NAME"))?;
                    (*source, *name, tail)
                }
                [source, tail @ ..] => (*source, *source, tail),
            };
            let origin = match query.distance_names().position(|distance| distance == source) {
                Some(at) => Origin::Distance(at),
                None if source == b"__key" => Origin::Key,
                None if returned.is_none() => Origin::Value(Selector::new(&query.definition, source).verbatim()),
                None => Origin::Value(Selector::new(&query.definition, source)),
            };
            if named.iter().all(|(other, _)| other != name) && !is_hidden(&query.definition, source) {
                named.push((name.to_vec(), origin));
            }
        }
        named.sort_by_cached_key(|(name, _)| leading.iter().position(|first| first == name).unwrap_or(leading.len()));
        markup.aim_at(query);
        Ok(Fields { named, shows_all: returned.is_none(), markup, dialect })
    }

    pub(crate) fn write(
        &self,
        definition: &Definition,
        key: &[u8],
        document: Document<'_>,
        distances: &[Option<f64>],
        reply: &mut Reply<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let (header, mut pairs) = (reply.deferred(), 0);
        let language = self.markup.is_wanted().then(|| language_of(document, definition));
        let mut write = |name: &[u8], value: Option<&[u8]>| {
            let marked = language.and_then(|language| self.markup.apply(definition, language, name, value?, budget));
            reply.bulk(name);
            match marked.as_deref().or(value) {
                Some(value) => reply.bulk(value),
                None => reply.null(),
            }
            pairs += 1;
        };
        let mut bytes = 0;
        let mut longest = 0;
        for (name, origin) in &self.named {
            let value = match origin {
                Origin::Distance(at) => distances[*at].map(|distance| number_text(distance).into()),
                Origin::Key => Some(Cow::Borrowed(key)),
                Origin::Value(selector) => document.load(selector, self.dialect),
            };
            let len = name.len() + value.as_ref().map_or(0, |value| value.len());
            crate::memory::check_row(bytes, len)?;
            bytes += len;
            longest = len.max(longest);
            if bytes > RETURNED_BYTES_MAX.max(REPEATS_MAX * longest) {
                return Err(Error::Owned(format!("RETURN is limited to {RETURNED_BYTES_MAX} bytes for a document")));
            }
            if value.is_some() || matches!(origin, Origin::Value(selector) if document.is_null(selector)) {
                write(name, value.as_deref());
            }
        }
        if self.shows_all {
            document.load_all(self.dialect, &mut |name, value| {
                if self.named.iter().all(|(other, _)| other != name) && !is_hidden(definition, name) {
                    write(name, Some(value));
                }
            });
        }
        reply.finish(header, Aggregate::Map, pairs);
        budget.spend(100 * self.named.len());
        Ok(())
    }
}

/// The fields of a hash that hold its score, language and payload are not shown.
fn is_hidden(definition: &Definition, name: &[u8]) -> bool {
    let mut special = [&definition.score_field, &definition.language_field, &definition.payload_field].into_iter().flatten();
    definition.source == Source::Hash && special.any(|field| *field.text == *name) && definition.field(name).is_none()
}
