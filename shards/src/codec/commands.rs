//! Writes a value as the commands that create it. Used for append-only files without RDB preamble, and for effects of commands on
//! several shards.
//!
//! Forms are those of redis-server 7.0's rewrite: SET, RPUSH, SADD, ZADD, HMSET, at most [`ITEMS_PER_COMMAND`] items each, those of streams (see
//! [`stream`](super::stream)), HPEXPIREAT and SPEXPIREAT for fields and members that expire, and PEXPIREAT for the expiry. An extension type gives its
//! own commands, or is restored. There is no DEL in front; a caller that replaces a value must add it.

use super::rdb::{Dialect, dump_payload};
use super::stream::{StreamPart, write_stream_part};
use crate::command::ArgsBuf;
use crate::effects::write_command;
use crate::keyspace::Value;
use crate::number::write_f64;
use crate::reply::Reply;
use crate::table::Cursor;
use crate::types::{DataType, Position};
use crate::value::SortedSet;
use crate::value::item::Item;
use crate::value::sorted_set::{Direction, is_negative_zero};

/// Elements, members or fields in one command.
pub const ITEMS_PER_COMMAND: usize = 64;

/// Appends the commands for a key's value and expiry (milliseconds since 1970); `ended` is called after each command, with the
/// length of `out`.
pub fn write_value(key: &[u8], value: Value<'_>, expiry: Option<i64>, out: &mut Vec<u8>, ended: &mut dyn FnMut(usize)) {
    let mut batches = Batches { out, ended, key, left: 0, in_command: 0, open: false };
    match value {
        Value::Stored(stored) => stored.was_not_fetched(),
        Value::Integer(number) => batches.set(itoa::Buffer::new().format(number).as_bytes()),
        Value::Short(bytes) => batches.set(bytes),
        Value::Long(bytes) => batches.set(bytes),
        Value::Compressed(string) => batches.set(&string.to_vec()),
        Value::List(list) => {
            batches.left = list.len();
            list.iter().for_each(|element| {
                batches.begin_item(b"RPUSH", 1);
                batches.item(element);
            });
        }
        Value::Set(set) => {
            batches.left = set.len();
            set.for_each(&mut |member| {
                batches.begin_item(b"SADD", 1);
                batches.item(member);
            });
        }
        Value::Hash(hash) => {
            batches.left = hash.len();
            hash.for_each(&mut |field, value| {
                batches.begin_item(b"HMSET", 2);
                batches.item(field);
                batches.item(value);
            });
        }
        Value::SortedSet(zset) => {
            batches.left = zset.len();
            let mut text = Vec::new();
            for (member, score) in zset.iter() {
                text.clear();
                write_f64(&mut text, score);
                batches.begin_item(b"ZADD", 2);
                batches.item(Item::Bytes(&text));
                batches.item(member);
            }
        }
        Value::Stream(stream) => {
            let mut next = Some(StreamPart::START);
            while let Some(part) = next {
                next = batches.part(|out| write_stream_part(key, stream, part, out));
            }
        }
        Value::Extension(value) => {
            let mut next = Some(Position::START);
            while let Some(from) = next {
                next = batches.part(|out| write_extension_part(key, value, from, out));
            }
        }
    }
    batches.finish();
    if let Value::SortedSet(zset) = value {
        let mut next = first_zero(zset);
        while let Some(rank) = next {
            next = batches.part(|out| write_negative_zeros(key, zset, rank, out));
        }
    }
    if let Some(timed) = value.timed() {
        let mut next = timed.next().map(|_| 0);
        while let Some(rank) = next {
            next = write_times(key, value, rank, out);
            ended(out.len());
        }
    }
    if let Some(at_ms) = expiry {
        write_expiry(key, at_ms, out);
        ended(out.len());
    }
}

/// Appends the command that sets a key's expiry, milliseconds since 1970.
pub fn write_expiry(key: &[u8], at_ms: i64, out: &mut Vec<u8>) {
    write_command(out, [&b"PEXPIREAT"[..], key, itoa::Buffer::new().format(at_ms).as_bytes()].into_iter());
}

/// Appends one HPEXPIREAT or SPEXPIREAT for the expiring subkey number `rank`, which must exist, and the following ones with the same time.
/// Returns the next rank; `None` if there are no more.
fn write_times(key: &[u8], value: Value<'_>, rank: usize, out: &mut Vec<u8>) -> Option<usize> {
    let timed = value.timed()?;
    let vocabulary = value.subkeys()?.vocabulary();
    let (_, at_ms) = timed.timed_field(rank)?;
    let fields = (rank..).map_while(|rank| timed.timed_field(rank)).take_while(|(_, other)| *other == at_ms);
    let fields: Vec<_> = fields.take(ITEMS_PER_COMMAND).collect();
    let (mut time, mut count, mut words) = (itoa::Buffer::new(), itoa::Buffer::new(), ArgsBuf::default());
    let (time, count) = (time.format(at_ms).as_bytes(), count.format(fields.len()).as_bytes());
    [vocabulary.expire_command, key, time, vocabulary.keyword.as_bytes(), count].into_iter().for_each(|word| words.push(word));
    fields.iter().for_each(|(field, _)| field.with_bytes(|field| words.push(field)));
    write_command(out, words.args().iter());
    let next = rank + fields.len();
    timed.timed_field(next).map(|_| next)
}

/// The rank from which [`write_negative_zeros`] has to look, if it has to.
pub(super) fn first_zero(zset: &SortedSet) -> Option<usize> {
    zset.is_large().then(|| zset.zero_ranks().next()).flatten()
}

/// Appends one ZADD for the next members with a score of -0, if there are any near rank `from`. They have lost their sign if they were
/// added while the new set was small. Each gets another score first, as ZADD takes 0 and -0 for equal.
/// Returns the next rank; `None` if there are no more.
fn write_negative_zeros(key: &[u8], zset: &SortedSet, from: usize, out: &mut Vec<u8>) -> Option<usize> {
    let end = zset.zero_ranks().end;
    let mut words = ArgsBuf::default();
    words.push(b"ZADD");
    words.push(key);
    let mut next = from;
    for (member, score) in zset.range(from..end.min(from + PART_ELEMENTS), Direction::Ascending) {
        if words.args().len() == 2 + 2 * ITEMS_PER_COMMAND {
            break;
        }
        next += 1;
        if is_negative_zero(score) {
            for score in [&b"1"[..], b"-0"] {
                words.push(score);
                member.with_bytes(|member| words.push(member));
            }
        }
    }
    if words.args().len() > 2 {
        write_command(out, words.args().iter());
    }
    (next < end).then_some(next)
}

/// Appends the next command of [`DataType::rewrite`], if there is one; RESTORE for a value that has none at all.
fn write_extension_part(key: &[u8], value: &dyn DataType, from: Position, out: &mut Vec<u8>) -> Option<Position> {
    let mut command = ArgsBuf::default();
    let next = value.rewrite(key, from, &mut command);
    assert!(next != Some(from), "each command of a value advances");
    if !command.args().is_empty() {
        write_command(out, command.args().iter());
    } else if from == Position::START && next.is_none() {
        write_command(out, [b"RESTORE", key, b"0", &dump_payload(Value::Extension(value), Dialect::Redis)].into_iter());
    }
    next
}

/// Elements in one part.
const PART_ELEMENTS: usize = 256;
/// Bytes in one part of a string.
const PART_BYTES: usize = 32 << 10;

/// Where a part of a collection begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PartStart {
    First,
    Elements(Cursor),
    /// The times of a hash's fields or a set's members, from this number on.
    Times(usize),
    /// A sorted set's scores of -0, from this rank on.
    NegativeZeros(usize),
    Stream(StreamPart),
    Extension(Position),
}

/// Appends a command that adds the next elements of a collection, or bytes of a long string, from `from` on, if there are any. Returns where the following ones begin; `None`: these
/// were the last.
/// The collection must not change between two parts.
pub fn write_part(key: &[u8], value: Value<'_>, from: PartStart, out: &mut Vec<u8>) -> Option<PartStart> {
    if let PartStart::Times(rank) = from {
        return write_times(key, value, rank, out).map(PartStart::Times);
    }
    if let (PartStart::NegativeZeros(rank), Value::SortedSet(zset)) = (from, value) {
        return write_negative_zeros(key, zset, rank, out).map(PartStart::NegativeZeros);
    }
    let (start, from) = (from, if let PartStart::Elements(from) = from { from } else { Cursor::START });
    let mut words = ArgsBuf::default();
    let mut push = |word: Item<'_>| word.with_bytes(|bytes| words.push(bytes));
    let mut begin = |command: &[u8]| [command, key].into_iter().for_each(|word| push(Item::Bytes(word)));
    let next = match value {
        Value::Stored(stored) => stored.was_not_fetched(),
        Value::Integer(_) | Value::Short(_) | Value::Compressed(_) => unreachable!("short and compressed strings have no parts"),
        Value::Stream(stream) => {
            let part = if let PartStart::Stream(part) = start { part } else { StreamPart::START };
            return write_stream_part(key, stream, part, out).map(PartStart::Stream);
        }
        Value::Extension(value) => {
            let position = if let PartStart::Extension(position) = start { position } else { Position::START };
            return write_extension_part(key, value, position, out).map(PartStart::Extension);
        }
        Value::Long(bytes) => {
            begin(b"APPEND");
            let end = bytes.len().min(from.position as usize + PART_BYTES);
            push(Item::Bytes(&bytes[from.position as usize..end]));
            (end < bytes.len()).then_some(Cursor::at(end as u64))
        }
        Value::List(list) => {
            begin(b"RPUSH");
            let at = from.position as usize;
            list.range(at, PART_ELEMENTS).for_each(push);
            let next = Cursor::at((at + PART_ELEMENTS) as u64);
            (at + PART_ELEMENTS < list.len()).then_some(next)
        }
        Value::Set(set) => {
            begin(b"SADD");
            set.scan(from, PART_ELEMENTS, &mut push)
        }
        Value::Hash(hash) => {
            begin(b"HMSET");
            hash.scan(from, PART_ELEMENTS, &mut |field, value| [field, value].into_iter().for_each(&mut push))
        }
        Value::SortedSet(zset) => {
            begin(b"ZADD");
            let mut text = Vec::new();
            zset.scan(from, PART_ELEMENTS, &mut |member, score| {
                text.clear();
                write_f64(&mut text, score);
                [&text[..], member].into_iter().for_each(|word| push(Item::Bytes(word)));
            })
        }
    };
    if words.args().len() > 2 {
        write_command(out, words.args().iter());
    }
    next.map(PartStart::Elements).or_else(|| match value {
        Value::SortedSet(zset) => first_zero(zset).map(PartStart::NegativeZeros),
        _ => value.timed().and_then(|timed| timed.next()).map(|_| PartStart::Times(0)),
    })
}

/// Writes items as commands of bounded size.
struct Batches<'a> {
    out: &'a mut Vec<u8>,
    ended: &'a mut dyn FnMut(usize),
    key: &'a [u8],
    /// Items still to come.
    left: usize,
    /// Items that the present command still needs.
    in_command: usize,
    /// Whether a command has begun and `ended` was not called for it yet.
    open: bool,
}

impl Batches<'_> {
    fn set(&mut self, bytes: &[u8]) {
        write_command(self.out, [&b"SET"[..], self.key, bytes].into_iter());
        (self.ended)(self.out.len());
    }

    /// Calls `write`, which appends one command or none.
    fn part<T>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let (start, result) = (self.out.len(), write(self.out));
        if self.out.len() > start {
            (self.ended)(self.out.len());
        }
        result
    }

    /// To be called before each item, which consists of `words` arguments. Begins a new command when the present one is full.
    fn begin_item(&mut self, command: &[u8], words: usize) {
        if self.in_command == 0 {
            self.finish();
            self.in_command = self.left.min(ITEMS_PER_COMMAND);
            self.left -= self.in_command;
            self.open = true;
            let mut writer = Reply::new(self.out, false);
            writer.array(2 + words * self.in_command);
            writer.bulk(command);
            writer.bulk(self.key);
        }
        self.in_command -= 1;
    }

    fn item(&mut self, item: Item<'_>) {
        item.with_bytes(|bytes| Reply::new(self.out, false).bulk(bytes));
    }

    /// Reports the end of the present command, if there is one.
    fn finish(&mut self) {
        debug_assert_eq!(self.in_command, 0, "a command has the items it has promised");
        if std::mem::take(&mut self.open) {
            (self.ended)(self.out.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effects::Effects;
    use crate::family::testing::{Session, shown_effects};

    /// The commands for a key, as lines.
    fn written(s: &Session, name: &str) -> Vec<String> {
        let key = s.shard.hasher.key(name.as_bytes());
        let (value, expiry) = (s.shard.dbs[0].value(&key).unwrap(), s.shard.dbs[0].expiry(&key).flatten());
        let mut effects = Effects::default();
        effects.push_written(0, |out, ended| write_value(key.bytes, value, expiry, out, ended));
        shown_effects(&effects)
    }

    #[test]
    fn values_as_redis_rewrites_them() {
        let mut s = Session::new();
        for (make, wanted) in [
            ("SET k v", &["SET k v"][..]),
            ("SET k 17 PX 5", &["SET k 17", "PEXPIREAT k 1700000000005"]),
            ("RPUSH k a 2 c", &["RPUSH k a 2 c"]),
            ("SADD k 3 1 2", &["SADD k 1 2 3"]),
            ("HSET k a 1 b 2", &["HMSET k a 1 b 2"]),
            ("HSETEX k PX 5 FIELDS 2 a 1 b 2", &["HMSET k a 1 b 2", "HPEXPIREAT k 1700000000005 FIELDS 2 a b"]),
            (
                "ZADD k 0.1 a 3 b 1e300 c inf d 1e20 f",
                &["ZADD k 0.10000000000000001 a 3 b 1e+20 f 1.0000000000000001e+300 c inf d"],
            ),
        ] {
            s.run("DEL k");
            s.run(make);
            assert_eq!(written(&s, "k"), wanted, "{make}");
        }
    }

    #[test]
    fn entries_stay_pending_although_they_are_gone() {
        for removal in ["XDEL k 3 5", "XDEL k 1", "XTRIM k MAXLEN 2", "XTRIM k MAXLEN 0"] {
            let (mut s, mut copy) = (Session::new(), Session::new());
            (1..=5).for_each(|id| _ = s.run(&format!("XADD k {id} f v")));
            for line in ["XGROUP CREATE k g 0", "XREADGROUP GROUP g me STREAMS k >", "XACK k g 2", removal] {
                s.run(line);
            }
            written(&s, "k").iter().for_each(|line| assert!(!copy.run(line).starts_with('-'), "{line}"));
            assert_eq!(copy.run("XINFO STREAM k FULL"), s.run("XINFO STREAM k FULL"), "{removal}");
        }
    }

    #[test]
    fn released_entries_keep_their_order_and_counts() {
        let (mut s, mut copy) = (Session::new(), Session::new());
        (1..=5).for_each(|id| _ = s.run(&format!("XADD k {id} f v")));
        let releases = ["XNACK k g FATAL IDS 1 4", "XNACK k g SILENT IDS 1 1", "XNACK k g FAIL IDS 2 5 3", "XDEL k 1"];
        for line in ["XGROUP CREATE k g 0", "XREADGROUP GROUP g me STREAMS k >"].into_iter().chain(releases) {
            s.run(line);
        }
        written(&s, "k").iter().for_each(|line| assert!(!copy.run(line).starts_with('-'), "{line}"));
        for line in ["XINFO STREAM k FULL", "XREADGROUP GROUP g other CLAIM 999 STREAMS k >"] {
            assert_eq!(copy.run(line), s.run(line), "{line}");
        }
    }

    #[test]
    fn parts_are_the_whole() {
        for (add, of) in [
            ("RPUSH", "LRANGE k 0 -1"),
            ("SADD", "SMEMBERS k"),
            ("HSET", "HGETALL k"),
            ("HSETEX", "HPTTL k FIELDS 4 10 11 999 1000"),
            ("ZADD", "ZRANGE k 0 -1 WITHSCORES"),
        ] {
            let (mut s, mut copy) = (Session::new(), Session::new());
            for i in 0..1000 {
                let pair = if add == "HSET" || add == "ZADD" { format!("{i} m{i}") } else { format!("m{i}") };
                let pair = if add == "HSETEX" { format!("PX {} FIELDS 1 {i} m", 100 + i % 7) } else { pair };
                s.run(&format!("{add} k {pair}"));
            }
            let (mut next, mut parts) = (Some(PartStart::First), 0);
            while let Some(from) = next {
                let key = s.shard.hasher.key(b"k");
                let mut out = Vec::new();
                next = write_part(b"k", s.shard.dbs[0].value(&key).unwrap(), from, &mut out);
                let mut effects = Effects::default();
                effects.push_written(0, |text, ended| {
                    text.extend_from_slice(&out);
                    ended(text.len());
                });
                // A part that looks for scores of -0 may find none.
                if !out.is_empty() {
                    shown_effects(&effects).iter().for_each(|line| _ = copy.run(line));
                    parts += 1;
                }
            }
            let sorted = |reply: String| {
                let mut words: Vec<String> = reply.split(' ').map(str::to_owned).collect();
                words.sort();
                words
            };
            assert!(parts > 2, "{add}: {parts} parts");
            assert_eq!(sorted(copy.run(of)), sorted(s.run(of)), "{add}");
        }
    }

    /// Regression: after a ZUNIONSTORE across shards, a replica had 0 where its primary had -0.
    #[test]
    fn a_large_sorted_set_keeps_its_negative_zeros() {
        let mut s = Session::new();
        for i in 0..600 {
            s.run(&format!("ZADD source {} m{i}", ["1", "-1"][i % 2]));
        }
        s.run("ZUNIONSTORE k 1 source WEIGHTS 0");
        let wanted = s.run("ZRANGE k 0 -1 WITHSCORES");
        assert_eq!(wanted.matches("-0").count(), 300);
        let value = s.shard.dbs[0].value(&s.shard.hasher.key(b"k")).unwrap();
        let mut parts = Effects::default();
        let mut next = Some(PartStart::First);
        while let Some(from) = next {
            parts.push_written(0, |out, ended| {
                next = write_part(b"k", value, from, out);
                ended(out.len());
            });
        }
        for lines in [written(&s, "k"), shown_effects(&parts)] {
            let mut copy = Session::new();
            for line in lines {
                copy.run(&line);
            }
            assert_eq!(copy.run("ZRANGE k 0 -1 WITHSCORES"), wanted);
        }
    }

    #[test]
    fn at_most_64_items_in_a_command() {
        let mut s = Session::new();
        let numbers = |from: usize, to: usize| (from..to).map(|i| format!(" {i}")).collect::<String>();
        s.run(&format!("RPUSH l{}", numbers(0, 129)));
        let wanted = [format!("RPUSH l{}", numbers(0, 64)), format!("RPUSH l{}", numbers(64, 128)), "RPUSH l 128".into()];
        assert_eq!(written(&s, "l"), wanted);
        s.run(&format!("SADD s{}", numbers(0, 64)));
        s.run("PEXPIRE s 100");
        assert_eq!(written(&s, "s"), [format!("SADD s{}", numbers(0, 64)), "PEXPIREAT s 1700000000100".into()]);
        let pairs = |from: usize, to: usize| (from..to).map(|i| format!(" {i} m{i}")).collect::<String>();
        s.run(&format!("ZADD z{}", pairs(0, 65)));
        assert_eq!(written(&s, "z"), [format!("ZADD z{}", pairs(0, 64)), format!("ZADD z{}", pairs(64, 65))]);
        s.run(&format!("HSET h{}", pairs(0, 600)));
        let words: Vec<usize> = written(&s, "h").iter().map(|line| line.split(' ').count()).collect();
        assert_eq!(words, [[130; 9].as_slice(), &[2 + 2 * 24]].concat());
    }
}
