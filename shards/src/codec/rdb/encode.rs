//! Writing values, each in the form that redis-server would choose for it.

use super::super::listpack::{Backlen, Writer, has_disputed, is_disputed};
use super::super::lzf;
use super::super::sink::{Drain, PART_BYTES, Sink};
use super::string_field::StringField;
use super::write::{Compression, ValueWriter, write_integer, write_length, write_string, write_string_head};
use super::{
    Dialect, NODE_PACKED, NODE_PLAIN, PRODUCERS_VERSION, RDB_VERSION, RELEASED_VERSION, STREAM_READ_UNKNOWN, STREAM_SAME_NAMES,
    TIMED_SET_VERSION, TIMED_VERSION, kind, module_field,
};
use crate::keyspace::Value;
use crate::number::write_f64;
use crate::types::{DataType, Position};
use crate::value::item::Item;
use crate::value::sorted_set::Direction;
use crate::value::stream::block::Block;
use crate::value::stream::{Group, Producers, StreamId, Window};
use crate::value::timed::{Field, Timed};
use crate::value::{Hash, List, Set, SortedSet, Stream};
use std::ops::Range;

/// How values are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Encoding {
    pub compression: Compression,
    pub dialect: Dialect,
}

impl From<Compression> for Encoding {
    fn from(compression: Compression) -> Encoding {
        Encoding { compression, dialect: Dialect::Redis }
    }
}

/// Bytes of a listpack in a list; a larger element has a listpack of its own.
const NODE_BYTES: usize = 8192;
/// From this size on an element stands outside of listpacks.
const PLAIN_BYTES_MIN: usize = 1 << 30;
/// An encoder with a drain writes a longer element in parts.
const LONG_BYTES: usize = 4 * PART_BYTES;

/// Whether Redis's form of a hash is a listpack. Redis has 48 bits for a field's time. It refuses a later time in the other
/// form, whereas one in a listpack can end its process.
fn is_listpack(timed: &Timed) -> bool {
    timed.is_small()
        && timed.iter().all(|(.., at_ms)| at_ms.is_none_or(|at_ms| at_ms < 1 << 48))
        && !timed.iter().any(|(field, value, _)| is_disputed(field) || is_disputed(value))
}

/// The type number of what [`encode_value`] writes.
pub fn value_type(value: Value<'_>, dialect: Dialect) -> u8 {
    match value {
        Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) => kind::STRING,
        Value::List(_) => kind::LIST_QUICKLIST_2,
        Value::Hash(Hash::Timed(timed)) if timed.next().is_some() => {
            if dialect.is_valkey() {
                kind::HASH_TIMED_EARLY
            } else if is_listpack(timed) {
                kind::HASH_LISTPACK_TIMED
            } else {
                kind::HASH_TIMED
            }
        }
        Value::Hash(hash) => {
            if hash.is_small() && !has_disputed(value) {
                kind::HASH_LISTPACK
            } else {
                kind::HASH
            }
        }
        Value::Set(set) if set.has_times() => kind::SET_TIMED,
        Value::Set(set) if matches!(set.plain(), Set::Ints(_)) => kind::SET_INTSET,
        Value::Set(_) => kind::SET,
        Value::SortedSet(zset) if zset.encoding() == "listpack" && !has_disputed(value) => kind::ZSET_LISTPACK,
        Value::SortedSet(_) => kind::ZSET_2,
        Value::Stream(stream) if stream.has_released() => kind::STREAM_LISTPACKS_5,
        // The type tells the next reader where the stream has come from.
        Value::Stream(stream) if dialect == Dialect::Redis88 && stream.is_from_redis_8_8 && stream.has_disputed() => {
            kind::STREAM_LISTPACKS_5
        }
        Value::Stream(stream) if stream.producers.is_some() => kind::STREAM_LISTPACKS_4,
        Value::Stream(_) => kind::STREAM_LISTPACKS_2,
        Value::Extension(value) => value.identity().rdb_id.value_type(),
        Value::Stored(stored) => stored.was_not_fetched(),
    }
}

/// The oldest version of Redis's format that holds what [`encode_value`] writes.
pub fn version_of(value: Value<'_>) -> u16 {
    match value {
        Value::Hash(Hash::Timed(timed)) if timed.next().is_some() => TIMED_VERSION,
        Value::Set(set) if set.has_times() => TIMED_SET_VERSION,
        Value::Stream(stream) if stream.has_released() => RELEASED_VERSION,
        Value::Stream(stream) if stream.producers.is_some() => PRODUCERS_VERSION,
        Value::Extension(value) => value.identity().rdb_version,
        Value::Stored(stored) => stored.was_not_fetched(),
        Value::Integer(_) | Value::Short(_) | Value::Long(_) | Value::Compressed(_) => RDB_VERSION,
        Value::List(_) | Value::Hash(_) | Value::Set(_) | Value::SortedSet(_) | Value::Stream(_) => RDB_VERSION,
    }
}

/// Appends a value, without its type.
pub fn encode_value(value: Value<'_>, encoding: impl Into<Encoding>, out: &mut Vec<u8>) {
    let Encoding { compression, dialect } = encoding.into();
    let mut encoder = Encoder::new(out, compression);
    match value {
        Value::Integer(number) => encoder.item(Item::Int(number)),
        Value::Short(bytes) => encoder.string(bytes),
        Value::Long(bytes) => encoder.string(bytes),
        Value::Compressed(string) => encoder.string(&string.to_vec()),
        Value::Stored(stored) => stored.was_not_fetched(),
        Value::List(list) => encoder.list(list),
        Value::Hash(Hash::Timed(timed)) if value_type(value, dialect) == kind::HASH_TIMED_EARLY => {
            encoder.length(timed.len());
            timed.iter().for_each(|field| encoder.valkey_field(field));
        }
        Value::Hash(hash) => encoder.hash(hash),
        Value::Set(set) => encoder.set(set),
        Value::SortedSet(zset) => encoder.sorted_set(zset),
        Value::Stream(stream) => {
            encoder.length(stream.log.block_count());
            stream.log.blocks().for_each(|block| encoder.stream_block(block, dialect));
            encoder.behind_entries(stream, dialect);
        }
        Value::Extension(value) if value.is_one_string() => StringField::new(compression).encode(value, out),
        Value::Extension(value) => {
            let mut next = Some(Position::START);
            while let Some(from) = next {
                next = encode_extension(value, from, usize::MAX, compression, out);
            }
        }
    }
}

/// Appends the next slice of an extension type's value, as [`DataType::encode`]; for a module type with its id and final 0.
pub(super) fn encode_extension(
    value: &dyn DataType,
    from: Position,
    want: usize,
    compression: Compression,
    out: &mut Vec<u8>,
) -> Option<Position> {
    let (module_id, mut writer) = (value.identity().rdb_id.module_id(), ValueWriter::new(out, compression));
    if let Some(id) = module_id.filter(|_| from == Position::START) {
        writer.length(id);
    }
    let next = value.encode(from, want, &mut writer);
    assert!(next != Some(from) && next != Some(Position::START), "each slice of a value advances");
    if module_id.is_some() && next.is_none() {
        writer.length(module_field::END);
    }
    next
}

/// A chunk of a list is one node; or one for each element, if any of them must stand outside of listpacks.
pub(super) fn nodes_of_chunk(list: &List, index: usize) -> usize {
    let (count, bytes) = list.chunk_size(index);
    let mut is_divided = false;
    if count > 1 && bytes > NODE_BYTES {
        list.chunk_elements(index).for_each(|item| is_divided |= is_plain_node(item));
    }
    if is_divided { count } else { 1 }
}

fn is_plain_node(item: Item<'_>) -> bool {
    item.len() > LONG_BYTES || is_disputed(item)
}

pub(super) struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    compression: Compression,
    /// `None`: all bytes stay in `out`.
    drain: Option<Drain<'a>>,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, compression: Compression) -> Self {
        Encoder { out, compression, drain: None }
    }

    /// An encoder whose buffer stays short, however long the elements are.
    pub(crate) fn draining(sink: &'a mut Sink<'_>, compression: Compression) -> Self {
        let (out, drain) = sink.split();
        Encoder { out, compression, drain: Some(drain) }
    }

    fn drain_if_full(&mut self) {
        if let Some(drain) = &mut self.drain {
            Sink::new(self.out, drain).drain_if_full();
        }
    }

    fn length(&mut self, len: usize) {
        write_length(len as u64, self.out);
    }

    pub(crate) fn item(&mut self, item: Item<'_>) {
        match item {
            Item::Int(int) if write_integer(int, self.out) => {}
            item => item.with_bytes(|bytes| self.string(bytes)),
        }
    }

    fn string(&mut self, bytes: &[u8]) {
        if bytes.len() > LONG_BYTES && self.drain.is_some() {
            return self.long_string(bytes);
        }
        write_string(bytes, self.compression, self.out);
        self.drain_if_full();
    }

    /// Compresses the string twice, as the compressed length precedes the bytes.
    #[cold]
    fn long_string(&mut self, bytes: &[u8]) {
        let mut scratch = Vec::new();
        let measure = |part| {
            scratch.clear();
            lzf::compress(part, usize::MAX, &mut scratch);
            scratch.len()
        };
        let compressed_len = (self.compression == Compression::Lzf).then(|| bytes.chunks(PART_BYTES).map(measure).sum());
        let compressed_len = compressed_len.filter(|len| *len < bytes.len());
        write_string_head(bytes.len(), compressed_len, self.out);
        for part in bytes.chunks(PART_BYTES) {
            match compressed_len {
                Some(_) => _ = lzf::compress(part, usize::MAX, self.out),
                None => self.out.extend_from_slice(part),
            }
            self.drain_if_full();
        }
    }

    /// Writes a chunk of a list as [`nodes_of_chunk`] nodes.
    pub(crate) fn list_chunk(&mut self, list: &List, index: usize) {
        let elements = list.chunk_elements(index);
        let is_divided = nodes_of_chunk(list, index) == elements.remaining();
        let mut node = Writer::default();
        elements.for_each(|item| {
            if is_divided && is_plain_node(item) {
                write_length(NODE_PLAIN, self.out);
                return self.item(item);
            }
            node.push(item);
            if is_divided {
                self.packed_node(std::mem::take(&mut node));
            }
        });
        if !is_divided {
            self.packed_node(node);
        }
    }

    fn packed_node(&mut self, node: Writer) {
        write_length(NODE_PACKED, self.out);
        self.string(&node.finish());
    }

    fn list(&mut self, list: &List) {
        // The node count precedes the nodes.
        let mut body = Vec::new();
        let nodes = Encoder::new(&mut body, self.compression).list_nodes(list);
        self.length(nodes);
        self.out.extend_from_slice(&body);
    }

    /// Writes the elements as nodes, and returns the number of nodes.
    fn list_nodes(&mut self, list: &List) -> usize {
        let (mut nodes, mut node) = (0, Writer::default());
        let flush = |node: &mut Writer, encoder: &mut Encoder<'_>, nodes: &mut usize| {
            if !node.is_empty() {
                encoder.packed_node(std::mem::take(node));
                *nodes += 1;
            }
        };
        list.iter().for_each(|item| {
            if item.len() >= PLAIN_BYTES_MIN || is_disputed(item) {
                flush(&mut node, self, &mut nodes);
                write_length(NODE_PLAIN, self.out);
                item.with_bytes(|bytes| self.string(bytes));
                nodes += 1;
                return;
            }
            if node.len() + item.len() > NODE_BYTES {
                flush(&mut node, self, &mut nodes);
            }
            node.push(item);
        });
        flush(&mut node, self, &mut nodes);
        nodes
    }

    fn hash(&mut self, hash: &Hash) {
        if let Hash::Timed(timed) = hash
            && let Some(first_ms) = timed.next()
        {
            return self.timed_hash(timed, first_ms);
        }
        if value_type(Value::Hash(hash), Dialect::Redis) == kind::HASH_LISTPACK {
            let mut node = Writer::default();
            hash.for_each(&mut |field, value| {
                node.push(field);
                node.push(value);
            });
            return self.string(&node.finish());
        }
        self.length(hash.len());
        hash.for_each(&mut |field, value| self.pair(field, value));
    }

    pub(crate) fn pair(&mut self, field: Item<'_>, value: Item<'_>) {
        self.item(field);
        self.item(value);
    }

    /// Writes the earliest expiry, then each field with its time (0 if none). In a listpack the fields are sorted by time, those
    /// without one last. In a large hash, times are offsets from the earliest, plus 1.
    fn timed_hash(&mut self, timed: &Timed, first_ms: i64) {
        self.out.extend_from_slice(&first_ms.to_le_bytes());
        if is_listpack(timed) {
            let mut fields: Vec<_> = timed.iter().collect();
            fields.sort_by_key(|(.., at_ms)| at_ms.unwrap_or(i64::MAX));
            let mut node = Writer::default();
            for (field, value, at_ms) in fields {
                node.push(field);
                node.push(value);
                node.push_int(at_ms.unwrap_or(0));
            }
            return self.string(&node.finish());
        }
        self.length(timed.len());
        timed.iter().for_each(|field| self.timed_field(field, first_ms));
    }

    pub(crate) fn timed_field(&mut self, (field, value, at_ms): Field<'_>, first_ms: i64) {
        self.time_offset(at_ms, first_ms);
        self.pair(field, value);
    }

    /// Writes a member of `set`, whose earliest expiry is `first_ms`.
    pub(crate) fn timed_member(&mut self, set: &Set, member: Item<'_>, first_ms: i64) {
        self.time_offset(set.expiry_of(member), first_ms);
        self.item(member);
    }

    fn time_offset(&mut self, at_ms: Option<i64>, first_ms: i64) {
        write_length(at_ms.map_or(0, |at_ms| (at_ms - first_ms + 1) as u64), self.out);
    }

    pub(crate) fn valkey_field(&mut self, (field, value, at_ms): Field<'_>) {
        self.pair(field, value);
        self.out.extend_from_slice(&at_ms.unwrap_or(-1).to_le_bytes());
    }

    fn set(&mut self, set: &Set) {
        if let Some(first_ms) = set.times().and_then(Timed::next) {
            self.out.extend_from_slice(&first_ms.to_le_bytes());
            self.length(set.len());
            return set.for_each(&mut |member| self.timed_member(set, member, first_ms));
        }
        if let Set::Ints(ints) = set.plain() {
            let width = ints.iter().map(width_of).max().unwrap_or(2);
            let mut blob = Vec::with_capacity(8 + ints.len() * width);
            blob.extend_from_slice(&(width as u32).to_le_bytes());
            blob.extend_from_slice(&(ints.len() as u32).to_le_bytes());
            ints.iter().for_each(|int| blob.extend_from_slice(&int.to_le_bytes()[..width]));
            return self.string(&blob);
        }
        self.length(set.len());
        set.for_each(&mut |member| self.item(member));
    }

    fn sorted_set(&mut self, zset: &SortedSet) {
        if value_type(Value::SortedSet(zset), Dialect::Redis) == kind::ZSET_LISTPACK {
            let (mut node, mut text) = (Writer::default(), Vec::new());
            for (member, score) in zset.iter() {
                text.clear();
                write_f64(&mut text, score);
                node.push(member);
                node.push_bytes(&text);
            }
            return self.string(&node.finish());
        }
        self.length(zset.len());
        self.scored_members(zset, 0..zset.len());
    }

    /// Begins with the greatest member: redis-server then inserts each at the head when it loads the file.
    pub(crate) fn scored_members(&mut self, zset: &SortedSet, ranks: Range<usize>) {
        for (member, score) in zset.range(ranks, Direction::Descending) {
            self.item(member);
            self.out.extend_from_slice(&score.to_le_bytes());
        }
    }

    pub(crate) fn stream_block(&mut self, block: &Block, dialect: Dialect) {
        let first = block.entries().next().map(|entry| entry.id).unwrap_or_default();
        self.string(&first.to_bytes());
        self.string(&listpack_of(block, first, dialect));
    }

    pub(crate) fn behind_entries(&mut self, stream: &Stream, dialect: Dialect) {
        let log = &stream.log;
        let kind = value_type(Value::Stream(stream), dialect);
        self.length(log.len());
        [log.last_id, log.first(), log.max_deleted_id].into_iter().for_each(|id| self.id(id));
        write_length(log.added, self.out);
        self.length(stream.groups.len());
        for (name, group) in &stream.groups {
            self.string(name);
            self.group(group, kind);
        }
        if kind >= kind::STREAM_LISTPACKS_4 {
            self.producers(stream.producers.as_deref().unwrap_or(&Producers::new(Window::DEFAULT)));
        }
    }

    fn producers(&mut self, producers: &Producers) {
        let window = producers.window();
        [window.seconds as usize, window.messages as usize, producers.iter().len()]
            .into_iter()
            .for_each(|number| self.length(number));
        for (name, producer) in producers.iter() {
            self.string(name);
            self.length(producer.messages());
            for (message, entry) in (0..producer.messages()).map(|number| producer.message(number)) {
                self.string(message);
                self.id(entry);
            }
        }
        write_length(producers.added, self.out);
        write_length(producers.repeated, self.out);
    }

    fn id(&mut self, id: StreamId) {
        write_length(id.ms, self.out);
        write_length(id.seq, self.out);
    }

    fn pending_id(&mut self, id: StreamId) {
        self.drain_if_full();
        self.out.extend_from_slice(&id.to_bytes());
    }

    fn group(&mut self, group: &Group, value_type: u8) {
        self.id(group.last_id);
        write_length(group.entries_read.unwrap_or(STREAM_READ_UNKNOWN), self.out);
        self.length(group.pending().len());
        for pending in group.pending().iter() {
            self.pending_id(pending.id);
            self.out.extend_from_slice(&pending.delivery_time().to_le_bytes());
            write_length(pending.delivery_count() as u64, self.out);
        }
        self.length(group.consumers().len());
        for (id, consumer) in group.consumers() {
            self.string(&consumer.name);
            self.out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
            if value_type >= kind::STREAM_LISTPACKS_4 {
                self.out.extend_from_slice(&consumer.active_ms.unwrap_or(-1).to_le_bytes());
            }
            self.length(consumer.pending());
            group.pending_from(StreamId::MIN, Some(id)).for_each(|pending| self.pending_id(pending.id));
        }
        if value_type == kind::STREAM_LISTPACKS_5 {
            self.length(group.released_count());
            group.released().iter().for_each(|pending| self.pending_id(pending.id));
        }
    }
}

/// A block of a stream's entries, with ids relative to `first`.
fn listpack_of(block: &Block, first: StreamId, dialect: Dialect) -> Vec<u8> {
    let mut out = Writer::new(match dialect {
        Dialect::Redis | Dialect::Redis86 | Dialect::Valkey90 => Backlen::Padded,
        Dialect::Redis88 | Dialect::Valkey => Backlen::Shortest,
    });
    let names = block.entries().next().map(|entry| entry.fields()).into_iter().flatten().map(|(name, _)| name);
    let count = names.clone().count();
    [block.len(), 0, count].into_iter().for_each(|number| out.push_int(number as i64));
    names.clone().for_each(|name| out.push(name));
    out.push_int(0);
    for entry in block.entries() {
        let fields = entry.fields();
        let is_same = fields.len() == count && fields.clone().map(|(name, _)| name).eq(names.clone());
        out.push_int(if is_same { STREAM_SAME_NAMES } else { 0 });
        out.push_int(entry.id.ms.wrapping_sub(first.ms) as i64);
        out.push_int(entry.id.seq.wrapping_sub(first.seq) as i64);
        let elements = if is_same { 3 + fields.len() } else { 4 + 2 * fields.len() };
        if !is_same {
            out.push_int(fields.len() as i64);
        }
        for (name, value) in fields {
            if !is_same {
                out.push(name);
            }
            out.push(value);
        }
        out.push_int(elements as i64);
    }
    out.finish()
}

/// Bytes that an intset needs for a member.
fn width_of(int: i64) -> usize {
    if i16::try_from(int).is_ok() {
        2
    } else if i32::try_from(int).is_ok() {
        4
    } else {
        8
    }
}
