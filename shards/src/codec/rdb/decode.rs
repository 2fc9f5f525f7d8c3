//! Reading values of every type number, old and new.

use super::super::listpack::{self, Damaged};
use super::super::{signed, ziplist};
use super::stream::decode_stream;
use super::template::{Template, decode_named};
use super::{CodecError, Dialect, NODE_PACKED, NODE_PLAIN, Reader, Text, is_named_hash, kind, module_field, module_name};
use crate::keyspace::{NewValue, OwnedEntry};
use crate::number::{parse_f64, parse_i64};
use crate::settings::Settings;
use crate::types::{self, DataType, Decoding};
use crate::value::hash::HashLimits;
use crate::value::item::Item;
use crate::value::list::{ListLimit, OPEN_CHUNKS};
use crate::value::packed::Packed;
use crate::value::set::SetLimits;
use crate::value::sorted_set::Limits as SortedSetLimits;
use crate::value::stream::BlockLimits;
use crate::value::{Hash, List, LongString, Object, Set, SortedSet};
use ahash::RandomState;
use kvguard::{Work, contain};
use std::borrow::Cow;
use std::cmp::Ordering;

/// A longer string keeps the allocation into which it was decoded.
const MOVED_BYTES_MIN: usize = 64 << 10;

/// The settings that decide which encodings the values get in memory.
pub struct ValueLimits {
    list: ListLimit,
    hash: HashLimits,
    set: SetLimits,
    sorted_set: SortedSetLimits,
    pub stream: BlockLimits,
    /// For the decoders of extension types.
    settings: Settings,
    hasher: RandomState,
}

impl ValueLimits {
    /// `hasher` is the shards' own (see [`crate::keyspace::KeyHasher::state`]).
    pub fn new(settings: &Settings, hasher: &RandomState) -> Self {
        ValueLimits {
            list: ListLimit::new(settings),
            hash: HashLimits::new(settings, hasher),
            set: SetLimits::new(settings, hasher),
            sorted_set: SortedSetLimits {
                entries: settings.zset_max_listpack_entries,
                value: settings.zset_max_listpack_value,
                hasher: hasher.clone(),
            },
            stream: BlockLimits::new(settings),
            settings: settings.clone(),
            hasher: hasher.clone(),
        }
    }
}

/// A value that was read.
pub enum Decoded<'a> {
    Integer(i64),
    Bytes(Cow<'a, [u8]>),
    Object(Object),
}

impl Decoded<'_> {
    pub fn into_entry(self, key: &[u8], expiry: Option<i64>) -> OwnedEntry {
        match self {
            Decoded::Integer(number) => OwnedEntry::new(key, NewValue::Integer(number), expiry),
            Decoded::Bytes(Cow::Owned(bytes)) if bytes.len() > MOVED_BYTES_MIN => {
                OwnedEntry::new(key, NewValue::Object(Object::String(Box::new(LongString::shared(bytes)))), expiry)
            }
            Decoded::Bytes(bytes) => OwnedEntry::new(key, NewValue::Bytes(&bytes), expiry),
            Decoded::Object(object) => OwnedEntry::new(key, NewValue::Object(object), expiry),
        }
    }
}

impl From<Damaged> for CodecError {
    fn from(_: Damaged) -> Self {
        CodecError::Damaged("damaged listpack or ziplist")
    }
}

/// Reads a value of type number `kind`. Afterwards the reader is at the end of the value.
pub fn decode_value<'a>(
    kind: u8,
    dialect: Dialect,
    reader: &mut Reader<'a>,
    limits: &ValueLimits,
) -> Result<Decoded<'a>, CodecError> {
    decode_watched(kind, dialect, reader, limits, &mut |_, _| {})
}

/// Gets a list that is being decoded, and the number of a chunk that will not change any more, in order to compress that.
pub type ListGrown<'a> = &'a mut dyn FnMut(&mut List, usize);

/// As [`decode_value`]. Each chunk of a list goes to `grown` once.
pub(super) fn decode_watched<'a>(
    kind: u8,
    dialect: Dialect,
    reader: &mut Reader<'a>,
    limits: &ValueLimits,
    grown: ListGrown<'_>,
) -> Result<Decoded<'a>, CodecError> {
    let mut grown = |list: &mut List, chunk: usize| kvguard::unguarded(|| grown(list, chunk));
    contain(Work::Decoder, || any_value(kind, dialect, reader, limits, &mut grown))?
}

/// As [`decode_value`], for a hash whose field names are in `template`.
pub(super) fn decode_with_template<'a>(
    kind: u8,
    template: &Template,
    reader: &mut Reader<'a>,
    limits: &ValueLimits,
) -> Result<Decoded<'a>, CodecError> {
    contain(Work::Decoder, || template.decode(kind, reader, &limits.hash))?.map(|hash| Decoded::Object(Object::Hash(hash)))
}

fn any_value<'a>(
    kind: u8,
    dialect: Dialect,
    reader: &mut Reader<'a>,
    limits: &ValueLimits,
    grown: ListGrown<'_>,
) -> Result<Decoded<'a>, CodecError> {
    let object = match kind {
        kind::STRING => return string(reader),
        kind::PATH_HASH if dialect.is_valkey() => {
            return Ok(Decoded::Object(Object::Extension(extension(kind, reader, limits)?)));
        }
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Object::List(list(kind, reader, limits, grown)?)
        }
        // A stream may be without entries.
        _ if kind::is_stream(kind) => {
            return Ok(Decoded::Object(Object::Stream(Box::new(decode_stream(kind, Vec::new(), reader, &limits.stream)?))));
        }
        kind::SET => Object::Set(set(reader, limits)?),
        kind::SET_INTSET => Object::Set(intset(&blob(reader)?, limits)?),
        kind::SET_LISTPACK => {
            let (mut set, blob) = (Set::new(), blob(reader)?);
            let mut elements = Elements::listpack(&blob)?;
            while let Some(member) = elements.next()? {
                only_new(set.add_item(member, &limits.set))?;
            }
            Object::Set(set)
        }
        kind::SET_TIMED => Object::Set(timed_set(reader, limits)?),
        kind::SET_LISTPACK_TIMED => Object::Set(packed_timed_set(reader, limits)?),
        kind::HASH => Object::Hash(hash(reader, limits)?),
        _ if is_named_hash(kind) && !dialect.is_valkey() => Object::Hash(decode_named(kind, reader, &limits.hash)?),
        kind::HASH_ZIPMAP => Object::Hash(zipmap(&blob(reader)?, limits)?),
        kind::HASH_ZIPLIST => Object::Hash(packed_hash(Elements::ziplist(&blob(reader)?)?, limits)?),
        kind::HASH_LISTPACK => Object::Hash(packed_hash(Elements::listpack(&blob(reader)?)?, limits)?),
        kind::HASH_TIMED | kind::HASH_TIMED_EARLY => Object::Hash(timed_hash(kind, dialect, reader, limits)?),
        kind::HASH_LISTPACK_TIMED | kind::HASH_LISTPACK_TIMED_EARLY => Object::Hash(packed_timed_hash(kind, reader, limits)?),
        kind::ZSET | kind::ZSET_2 => Object::SortedSet(sorted_set(kind, reader, limits)?),
        kind::ZSET_ZIPLIST => Object::SortedSet(packed_sorted_set(Elements::ziplist(&blob(reader)?)?, limits)?),
        kind::ZSET_LISTPACK => Object::SortedSet(packed_sorted_set(Elements::listpack(&blob(reader)?)?, limits)?),
        _ => return extension(kind, reader, limits).map(|value| Decoded::Object(Object::Extension(value))),
    };
    if object.elements() == 0 { Err(CodecError::Empty) } else { Ok(Decoded::Object(object)) }
}

/// What a value is that kvcore cannot hold; `None` for all others. `value`: its beginning.
pub fn unsupported(value_type: u8, value: &[u8]) -> Option<String> {
    match value_type {
        kind::MODULE_BEFORE_RELEASE | kind::MODULE => {
            let id = Reader::new(value).length().ok()?;
            let is_listed = value_type == kind::MODULE && types::of_module_id(id).is_some();
            (!is_listed).then(|| format!("a value of the module type '{}'", module_name(id)))
        }
        kind::ARRAY if types::of_value_type(value_type).is_none() => Some("an array".to_owned()),
        kind::GCRA => Some("a rate limiter of the type GCRA".to_owned()),
        _ => None,
    }
}

/// Reads a value of one of the listed types. Any other type is an error.
fn extension(kind: u8, reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Box<dyn DataType>, CodecError> {
    let listed = match kind {
        kind::MODULE => reader.length().ok().and_then(types::of_module_id),
        _ => types::of_value_type(kind).map(|description| (description, 0)),
    };
    let (description, version) = listed.ok_or(CodecError::UnknownType(kind))?;
    let value = (description.decode)(reader, &Decoding { settings: &limits.settings, hasher: &limits.hasher, version })?;
    if kind == kind::MODULE {
        reader.module_tag(&[module_field::END])?;
    }
    Ok(value)
}

fn string<'a>(reader: &mut Reader<'a>) -> Result<Decoded<'a>, CodecError> {
    Ok(match reader.string()? {
        Text::Int(int) => Decoded::Integer(int),
        Text::Bytes(bytes) => match parse_i64(&bytes) {
            Some(int) => Decoded::Integer(int),
            None => Decoded::Bytes(bytes),
        },
    })
}

fn blob<'a>(reader: &mut Reader<'a>) -> Result<Cow<'a, [u8]>, CodecError> {
    reader.string().map(Text::into_bytes)
}

fn only_new(is_new: bool) -> Result<(), CodecError> {
    if is_new { Ok(()) } else { Err(CodecError::Damaged("an element is there twice")) }
}

/// The elements of either packed form.
enum Elements<'a> {
    Listpack(listpack::Elements<'a>),
    Ziplist(ziplist::Elements<'a>),
}

impl<'a> Elements<'a> {
    fn listpack(data: &'a [u8]) -> Result<Self, CodecError> {
        Ok(Elements::Listpack(listpack::Elements::new(data).ok_or(Damaged)?))
    }

    fn ziplist(data: &'a [u8]) -> Result<Self, CodecError> {
        Ok(Elements::Ziplist(ziplist::Elements::new(data).ok_or(Damaged)?))
    }

    fn next(&mut self) -> Result<Option<Item<'a>>, Damaged> {
        match self {
            Elements::Listpack(elements) => elements.next(),
            Elements::Ziplist(elements) => elements.next(),
        }
    }

    fn next_pair(&mut self) -> Result<Option<(Item<'a>, Item<'a>)>, Damaged> {
        match self.next()? {
            None => Ok(None),
            Some(first) => Ok(Some((first, self.next()?.ok_or(Damaged)?))),
        }
    }
}

fn list(kind: u8, reader: &mut Reader<'_>, limits: &ValueLimits, grown: ListGrown<'_>) -> Result<List, CodecError> {
    let mut list = List::new();
    let parts = if kind == kind::LIST_ZIPLIST { 1 } else { reader.length()? };
    let push = |list: &mut List, bytes: &[u8]| match list.push_back(bytes, limits.list) {
        true => Ok(()),
        false => Err(CodecError::Damaged("an element is too large")),
    };
    let mut settled = 0;
    for _ in 0..parts {
        while settled + OPEN_CHUNKS < list.chunks() {
            grown(&mut list, settled);
            settled += 1;
        }
        let container = if kind == kind::LIST_QUICKLIST_2 { reader.length()? } else { NODE_PACKED };
        let text = reader.string()?;
        if kind == kind::LIST || container == NODE_PLAIN {
            text.with_bytes(|bytes| push(&mut list, bytes))?;
            continue;
        }
        let blob = text.into_bytes();
        let mut elements = match container {
            NODE_PACKED if kind == kind::LIST_QUICKLIST_2 => Elements::listpack(&blob)?,
            NODE_PACKED => Elements::ziplist(&blob)?,
            _ => return Err(CodecError::Damaged("unknown kind of list node")),
        };
        while let Some(item) = elements.next()? {
            item.with_bytes(|bytes| push(&mut list, bytes))?;
        }
    }
    list.after_building(limits.list);
    (settled..list.chunks()).for_each(|index| grown(&mut list, index));
    Ok(list)
}

fn set(reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Set, CodecError> {
    let mut set = Set::new();
    for _ in 0..reader.length()? {
        let member = reader.string()?;
        only_new(member.with_bytes(|member| set.add(member, &limits.set)))?;
    }
    Ok(set)
}

/// The earliest expiry, then the members, each after its time: 0 for none, or else 1 more than its offset from the earliest.
fn timed_set(reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Set, CodecError> {
    let first_ms = u64::from_le_bytes(reader.array()?);
    let mut set = Set::new();
    for _ in 0..reader.length()? {
        let at_ms = reader.length()?.checked_sub(1).map_or(0, |offset| first_ms.saturating_add(offset));
        reader.string()?.with_bytes(|member| add_timed(&mut set, member, at_ms, limits))?;
    }
    Ok(set)
}

/// The earliest expiry, then a listpack of the members, each followed by its time.
fn packed_timed_set(reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Set, CodecError> {
    let _first_ms = reader.stored(8)?;
    let blob = blob(reader)?;
    let mut elements = Elements::listpack(&blob)?;
    let mut set = Set::new();
    while let Some((member, time)) = elements.next_pair()? {
        let Item::Int(at_ms) = time else { return Err(Damaged.into()) };
        member.with_bytes(|member| add_timed(&mut set, member, at_ms as u64, limits))?;
    }
    Ok(set)
}

fn add_timed(set: &mut Set, member: &[u8], at_ms: u64, limits: &ValueLimits) -> Result<(), CodecError> {
    only_new(set.add(member, &limits.set))?;
    if let Some(at_ms) = field_time(at_ms)? {
        set.set_time(member, Some(at_ms), &limits.hasher);
    }
    Ok(())
}

/// An intset: width and count (u32 each, little-endian), then the members.
fn intset(blob: &[u8], limits: &ValueLimits) -> Result<Set, CodecError> {
    const DAMAGED: CodecError = CodecError::Damaged("damaged intset");
    let mut reader = Reader::new(blob);
    let width = u32::from_le_bytes(reader.array().map_err(|_| DAMAGED)?) as usize;
    let count = u32::from_le_bytes(reader.array().map_err(|_| DAMAGED)?) as usize;
    if !matches!(width, 2 | 4 | 8) || count.checked_mul(width) != Some(reader.remaining()) {
        return Err(DAMAGED);
    }
    let members = blob[blob.len() - reader.remaining()..].chunks_exact(width).map(signed);
    if !members.clone().is_sorted_by(|a, b| a < b) {
        return Err(DAMAGED);
    }
    if count <= limits.set.intset_entries {
        return Ok(Set::Ints(members.collect()));
    }
    let mut set = Set::new();
    members.for_each(|member| _ = set.add_item(Item::Int(member), &limits.set));
    Ok(set)
}

fn hash(reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Hash, CodecError> {
    let (mut hash, fields) = (Hash::new(), reader.length()?);
    if fields > limits.hash.entries as u64 {
        hash.convert(&limits.hash);
    }
    for _ in 0..fields {
        let (field, value) = (reader.string()?, reader.string()?);
        only_new(field.with_bytes(|field| value.with_bytes(|value| hash.set(field, value, &limits.hash))))?;
    }
    Ok(hash)
}

/// A time as a file has it, 0 for none.
fn field_time(at_ms: u64) -> Result<Option<i64>, CodecError> {
    match i64::try_from(at_ms) {
        Ok(0) => Ok(None),
        Ok(at_ms) => Ok(Some(at_ms)),
        Err(_) => Err(CodecError::Damaged("a field's time is out of range")),
    }
}

/// Redis's form starts with the earliest expiry, and field times are relative to it (0: none); its early form has them absolute.
/// In Valkey's form each field's time follows its value (-1: none).
fn timed_hash(kind: u8, dialect: Dialect, reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Hash, CodecError> {
    let first_ms = match (kind, dialect) {
        (kind::HASH_TIMED, _) => Some(u64::from_le_bytes(reader.array()?)),
        (_, Dialect::Redis | Dialect::Redis86 | Dialect::Redis88) => Some(1),
        (_, Dialect::Valkey | Dialect::Valkey90) => None,
    };
    let (mut hash, fields) = (Hash::new(), reader.length()?);
    if fields > limits.hash.entries as u64 {
        hash.convert(&limits.hash);
    }
    for _ in 0..fields {
        let count = if first_ms.is_some() { reader.length()? } else { 0 };
        let (field, value) = (reader.string()?, reader.string()?);
        let at_ms = match first_ms {
            Some(_) if count == 0 => None,
            Some(first_ms) => field_time(first_ms.saturating_add(count - 1))?,
            None => match i64::from_le_bytes(reader.array()?) {
                -1 => None,
                at_ms => field_time(at_ms as u64)?,
            },
        };
        let mut set = |field: &[u8], value: &[u8]| hash.set_until(field, value, at_ms, &limits.hash);
        only_new(field.with_bytes(|field| value.with_bytes(|value| set(field, value))))?;
    }
    Ok(hash)
}

fn packed_timed_hash(kind: u8, reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<Hash, CodecError> {
    let _first_ms = reader.stored(if kind == kind::HASH_LISTPACK_TIMED { 8 } else { 0 })?;
    let (mut hash, blob) = (Hash::new(), blob(reader)?);
    let mut elements = Elements::listpack(&blob)?;
    while let Some((field, value)) = elements.next_pair()? {
        let Some(Item::Int(at_ms)) = elements.next()? else { return Err(Damaged.into()) };
        let at_ms = field_time(at_ms as u64)?;
        let mut set = |field: &[u8], value: &[u8]| hash.set_until(field, value, at_ms, &limits.hash);
        only_new(field.with_bytes(|field| value.with_bytes(|value| set(field, value))))?;
    }
    Ok(hash)
}

fn zipmap(blob: &[u8], limits: &ValueLimits) -> Result<Hash, CodecError> {
    let mut hash = Hash::new();
    let (&count, mut rest) = blob.split_first().ok_or(Damaged)?;
    while let Some((field, value)) = ziplist::zipmap_pair(&mut rest)? {
        only_new(hash.set(field, value, &limits.hash))?;
    }
    let right = count >= ziplist::ZIPMAP_COUNT_UNKNOWN || usize::from(count) == hash.len();
    if right { Ok(hash) } else { Err(Damaged.into()) }
}

/// A packed hash stays packed whatever the size of its values, as in redis-server, unless it has too many fields.
fn packed_hash(mut elements: Elements<'_>, limits: &ValueLimits) -> Result<Hash, CodecError> {
    let mut pairs = Vec::new();
    while pairs.len() <= limits.hash.entries {
        let Some(pair) = elements.next_pair()? else { break };
        pairs.push(pair);
    }
    if pairs.len() <= limits.hash.entries {
        let mut packed = Packed::new();
        for (field, value) in &pairs {
            let fits = [field, value].into_iter().all(|item| match item {
                Item::Int(int) => packed.push_int(*int),
                Item::Bytes(bytes) => packed.push(bytes),
            });
            if !fits {
                return Err(CodecError::Damaged("a hash is too large"));
            }
        }
        only_new(are_distinct(pairs.iter().map(|(field, _)| *field)))?;
        return Ok(Hash::Packed(packed));
    }
    let mut hash = Hash::new();
    hash.convert(&limits.hash);
    let mut put = |(field, value): (Item<'_>, Item<'_>)| {
        only_new(field.with_bytes(|field| value.with_bytes(|value| hash.set(field, value, &limits.hash))))
    };
    pairs.into_iter().try_for_each(&mut put)?;
    while let Some(pair) = elements.next_pair()? {
        put(pair)?;
    }
    Ok(hash)
}

/// Whether all items are different. The same integer may occur in binary and as digits.
fn are_distinct<'a>(items: impl Iterator<Item = Item<'a>>) -> bool {
    let mut items: Vec<(Option<i64>, &[u8])> = items
        .map(|item| match item {
            Item::Int(int) => (Some(int), &[][..]),
            Item::Bytes(bytes) => match parse_i64(bytes) {
                Some(int) => (Some(int), &[][..]),
                None => (None, bytes),
            },
        })
        .collect();
    items.sort_unstable();
    items.windows(2).all(|pair| pair[0] != pair[1])
}

/// The form is chosen before the first member is added, because the small one would drop the sign of a -0.
fn sorted_set(kind: u8, reader: &mut Reader<'_>, limits: &ValueLimits) -> Result<SortedSet, CodecError> {
    let mut pairs = (0..reader.length()?).map(|_| -> Result<_, CodecError> {
        let member = reader.string()?;
        let score = if kind == kind::ZSET_2 { f64::from_le_bytes(reader.array()?) } else { text_score(reader)? };
        Ok((member, valid_score(score)?))
    });
    let first: Vec<_> = pairs.by_ref().take(limits.sorted_set.entries.saturating_add(1)).collect::<Result<_, _>>()?;
    let longest = first.iter().map(|(member, _)| member.with_bytes(<[u8]>::len)).max().unwrap_or(0);
    let mut zset = SortedSet::sized(first.len(), longest, &limits.sorted_set);
    for pair in first.into_iter().map(Ok).chain(pairs) {
        let (member, score) = pair?;
        only_new(member.with_bytes(|member| zset.insert(member, score, &limits.sorted_set)))?;
    }
    Ok(zset)
}

/// The oldest form of a score: a length and digits, or one of 253 to 255 for NaN and the infinities.
fn text_score(reader: &mut Reader<'_>) -> Result<f64, CodecError> {
    Ok(match reader.byte()? {
        255 => f64::NEG_INFINITY,
        254 => f64::INFINITY,
        253 => f64::NAN,
        len => parse_f64(reader.stored(len.into())?.trim_ascii()).ok_or(CodecError::Damaged("a score is no number"))?,
    })
}

fn valid_score(score: f64) -> Result<f64, CodecError> {
    if score.is_nan() { Err(CodecError::Damaged("a score is no number")) } else { Ok(score) }
}

/// As with hashes, a packed sorted set stays packed unless it has too many members. They mostly come in order.
fn packed_sorted_set(mut elements: Elements<'_>, limits: &ValueLimits) -> Result<SortedSet, CodecError> {
    let mut pairs: Vec<(Item<'_>, f64)> = Vec::new();
    while pairs.len() <= limits.sorted_set.entries {
        let Some(pair) = next_scored(&mut elements)? else { break };
        pairs.push(pair);
    }
    if pairs.len() <= limits.sorted_set.entries {
        only_new(are_distinct(pairs.iter().map(|(member, _)| *member)))?;
        if !pairs.is_sorted_by(|a, b| scored_order(a, b).is_lt()) {
            pairs.sort_unstable_by(scored_order);
        }
        return SortedSet::from_sorted(pairs).ok_or(CodecError::Damaged("a sorted set is too large"));
    }
    let mut zset = SortedSet::sized(pairs.len(), 0, &limits.sorted_set);
    let mut put =
        |(member, score): (Item<'_>, f64)| only_new(member.with_bytes(|member| zset.insert(member, score, &limits.sorted_set)));
    pairs.into_iter().try_for_each(&mut put)?;
    while let Some(pair) = next_scored(&mut elements)? {
        put(pair)?;
    }
    Ok(zset)
}

fn next_scored<'a>(elements: &mut Elements<'a>) -> Result<Option<(Item<'a>, f64)>, CodecError> {
    let Some((member, score)) = elements.next_pair()? else { return Ok(None) };
    let score = match score {
        Item::Int(int) => int as f64,
        Item::Bytes(text) => valid_score(parse_f64(text).ok_or(CodecError::Damaged("a score is no number"))?)?,
    };
    Ok(Some((member, score)))
}

/// Scores (which are no NaN), then members as bytes.
fn scored_order(a: &(Item<'_>, f64), b: &(Item<'_>, f64)) -> Ordering {
    let by_score = a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal);
    by_score.then_with(|| a.0.with_bytes(|a_bytes| b.0.with_bytes(|b_bytes| a_bytes.cmp(b_bytes))))
}
