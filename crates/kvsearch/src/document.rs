//! A key's value as a document: a hash without its expired fields, or JSON. Loads values as RETURN and LOAD show them.

use crate::expression::Value;
use crate::number::number_text;
use crate::schema::{Definition, FieldKind, Identifier, Source};
use kvjson::{Node, Path, View};
use kvshard::Shard;
use kvshard::keyspace;
use kvshard::number::parse_f64;
use kvshard::value::item::Item;
use kvshard::value::{Fields, Hash};
use std::borrow::Cow;

/// From this dialect on, a JSON path gives the list of all its matches instead of the first.
pub const LISTS_DIALECT: u8 = 3;

#[derive(Clone, Copy)]
pub enum Document<'a> {
    Hash(Fields<'a>),
    Json(Node<'a>),
}

/// What RETURN or LOAD names: a field of the schema, a field of a hash, or a JSON path.
#[derive(Clone, Debug)]
pub struct Selector {
    identifier: Identifier,
    /// A NUMERIC field of a hash is shown as its number: `1.50` as `1.5`.
    is_numeric: bool,
    /// A SORTABLE field with one string or number is shown without a list in all dialects.
    is_sortable: bool,
}

impl Selector {
    pub fn new(definition: &Definition, name: &[u8]) -> Selector {
        if let Some((_, field)) = definition.field(name) {
            return Selector {
                identifier: field.identifier.clone(),
                is_numeric: field.kind == FieldKind::Numeric,
                is_sortable: field.sortable,
            };
        }
        let path = str::from_utf8(name).ok().filter(|name| definition.source == Source::Json && name.starts_with('$'));
        let identifier = Identifier { text: name.into(), path: path.and_then(|path| Path::parse(path).ok()) };
        Selector { identifier, is_numeric: false, is_sortable: false }
    }

    /// Selects a field of a hash as it is written, even if it is NUMERIC.
    pub fn verbatim(self) -> Selector {
        Selector { is_numeric: false, ..self }
    }
}

impl<'a> Document<'a> {
    /// `None` if the key is missing, has expired or has another type.
    pub fn find(definition: &Definition, shard: &'a Shard, key: &[u8], now: i64) -> Option<Self> {
        Document::new(definition.source, shard.readable(key, shard.living(0, key, now)?.0)?, now)
    }

    pub fn new(source: Source, value: keyspace::Value<'a>, now: i64) -> Option<Self> {
        match (source, value) {
            (Source::Hash, keyspace::Value::Hash(hash)) => {
                Some(Fields::new(hash, now)).filter(|fields| !fields.is_empty()).map(Document::Hash)
            }
            (Source::Hash, _) => None,
            (Source::Json, value) => kvshard::types::json::root(value).map(Document::Json),
        }
    }

    /// Whether the index's FILTER, if any, accepts the document.
    pub fn passes_filter(self, definition: &Definition, key: &[u8]) -> bool {
        let value = |name: &[u8]| match definition.field(name) {
            Some((_, field)) => self.value(&field.identifier, field.kind == FieldKind::Numeric, 1),
            None => self.value(&Selector::new(definition, name).identifier, false, 1),
        };
        definition.filter.as_ref().is_none_or(|filter| filter.accepts(key, &value))
    }

    /// A value with its type, as expressions see it. `is_number`: the field of a hash is NUMERIC.
    pub(crate) fn value(self, identifier: &Identifier, is_number: bool, dialect: u8) -> Option<Value> {
        match self {
            Document::Json(root) => matches(root, identifier, dialect),
            Document::Hash(_) if is_number => parse_f64(&self.first(identifier)?).map(Value::Number),
            Document::Hash(_) => Some(Value::text(&self.first(identifier)?)),
        }
    }

    /// When the next field of a hash expires, in milliseconds since 1970.
    pub fn next_expiry(self, now: i64) -> Option<i64> {
        let Document::Hash(fields) = self else { return None };
        let Hash::Timed(timed) = fields.hash() else { return None };
        if fields.is_overdue() {
            timed.iter().filter_map(|(.., at_ms)| at_ms).filter(|&at_ms| at_ms >= now).min()
        } else {
            timed.next()
        }
    }

    pub fn load(self, selector: &Selector, dialect: u8) -> Option<Cow<'a, [u8]>> {
        match self {
            Document::Json(root) if dialect >= LISTS_DIALECT => {
                let nodes = selector.identifier.path.as_ref()?.select(root).ok().filter(|nodes| !nodes.is_empty())?;
                if selector.is_sortable
                    && nodes.len() == 1
                    && matches!(nodes[0].view(), View::Str(_) | View::Int(_) | View::Float(_))
                {
                    return self.first(&selector.identifier);
                }
                let mut text = Vec::new();
                kvjson::write_list(&nodes, &mut text);
                Some(text.into())
            }
            Document::Hash(_) if selector.is_numeric => {
                self.first(&selector.identifier).map(|text| parse_f64(&text).map_or(text, |number| number_text(number).into()))
            }
            _ => self.first(&selector.identifier),
        }
    }

    /// Whether the first match of a path is JSON's null.
    pub fn is_null(self, selector: &Selector) -> bool {
        let (Document::Json(root), Some(path)) = (self, &selector.identifier.path) else { return false };
        path.select(root).is_ok_and(|nodes| nodes.first().is_some_and(|node| matches!(node.view(), View::Null)))
    }

    /// Visits each name and value of a hash, or `$` and the text of a JSON document.
    pub fn load_all(self, dialect: u8, visit: &mut dyn FnMut(&[u8], &[u8])) {
        match self {
            Document::Hash(fields) => {
                fields.for_each(&mut |name, value| name.with_bytes(|name| value.with_bytes(|value| visit(name, value))))
            }
            Document::Json(root) if dialect >= LISTS_DIALECT => {
                let mut text = Vec::new();
                kvjson::write_list(&[root], &mut text);
                visit(b"$", &text);
            }
            Document::Json(root) => visit(b"$", &root.to_text()),
        }
    }

    /// A field of a hash, or the first match of a path: a string without quotes, a boolean as 1 or 0, and nothing for null.
    pub fn first(self, identifier: &Identifier) -> Option<Cow<'a, [u8]>> {
        match self {
            Document::Hash(fields) => fields.get(&identifier.text).map(|item| match item {
                Item::Bytes(bytes) => Cow::Borrowed(bytes),
                Item::Int(_) => Cow::Owned(item.to_vec()),
            }),
            Document::Json(root) => {
                let node = *identifier.path.as_ref()?.select(root).ok()?.first()?;
                match node.view() {
                    View::Null => None,
                    View::Str(text) => Some(text.into()),
                    View::Bool(value) => Some(Cow::Borrowed(if value { b"1" } else { b"0" })),
                    View::Float(value) => Some(number_text(value).into()),
                    _ => Some(node.to_text().into()),
                }
            }
        }
    }
}

fn matches(root: Node<'_>, identifier: &Identifier, dialect: u8) -> Option<Value> {
    let nodes = identifier.path.as_ref()?.select(root).ok()?;
    let node = nodes.first()?;
    let first = match node.view() {
        View::Null => Value::Null,
        View::Bool(value) => Value::boolean(value),
        View::Str(text) => Value::text(text),
        view => view.as_f64().map_or_else(|| Value::Text(node.to_text().into()), Value::Number),
    };
    if dialect < LISTS_DIALECT {
        return Some(first);
    }
    let mut all = Vec::new();
    kvjson::write_list(&nodes, &mut all);
    Some(Value::Matches(Box::new((first, all.into()))))
}
