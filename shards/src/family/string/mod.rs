//! The commands on strings.
//!
//! This file has what the commands share: reading a string value as bytes, storing it, preparing it for a change in place, and
//! reading the arguments for an expiry.

mod bounded;
mod change;
mod condition;
mod get;
mod lcs;
mod set;
mod throttle;

use crate::command::Args;
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::expansion::UNCHECKED_BYTES;
use crate::keyspace::{Expiry, Key, NewValue, Value, ValueMut};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::value::Object;
use smallvec::SmallVec;

pub(crate) static COMMANDS: &[&ShardCommand] = &[
    &get::GET,
    &get::MGET,
    &get::GETDEL,
    &get::GETEX,
    &get::GETRANGE,
    &get::SUBSTR,
    &get::STRLEN,
    &set::SET,
    &set::SETNX,
    &set::SETEX,
    &set::PSETEX,
    &set::GETSET,
    &set::MSET,
    &set::MSETNX,
    &set::MSETEX,
    &condition::DELEX,
    &condition::DELIFEQ,
    &condition::DIGEST,
    &change::INCR,
    &change::DECR,
    &change::INCRBY,
    &change::DECRBY,
    &change::INCRBYFLOAT,
    &bounded::INCREX,
    &change::APPEND,
    &change::SETRANGE,
    &lcs::LCS,
    &throttle::THROTTLE,
];

// ---- reading a string ----

fn is_string(value: Value<'_>) -> bool {
    matches!(value, Value::Short(_) | Value::Long(_) | Value::Compressed(_) | Value::Integer(_))
}

/// `None`: the value is no string.
pub(super) fn plain_len(value: Value<'_>) -> Option<usize> {
    match value {
        Value::Short(bytes) => Some(bytes.len()),
        Value::Long(bytes) => Some(bytes.len()),
        Value::Compressed(string) => Some(string.plain_len()),
        Value::Integer(number) => Some(itoa::Buffer::new().format(number).len()),
        _ => None,
    }
}

/// Writes a string value as a bulk string.
#[inline]
fn write_string(value: Value<'_>, r: &mut Reply<'_>) -> CommandResult {
    match value {
        Value::Short(bytes) => r.bulk(bytes),
        Value::Long(bytes) => r.bulk(bytes),
        Value::Compressed(string) => r.bulk(&string.to_vec()),
        Value::Integer(number) => r.bulk_integer(number),
        _ => return Err(Error::WrongType),
    }
    Ok(())
}

fn write_or_null(value: Option<Value<'_>>, r: &mut Reply<'_>) -> CommandResult {
    match value {
        Some(value) => write_string(value, r),
        None => {
            r.null();
            Ok(())
        }
    }
}

/// Holds the bytes of a string that is stored as an integer, or compressed.
#[derive(Clone, Default)]
pub(super) struct StringBuffer {
    digits: itoa::Buffer,
    plain: Vec<u8>,
}

/// The bytes of a string value.
#[inline]
pub(super) fn string_bytes<'a>(value: Value<'a>, buffer: &'a mut StringBuffer) -> Result<&'a [u8], Error> {
    match value {
        Value::Short(bytes) => Ok(bytes),
        Value::Long(bytes) => Ok(bytes),
        Value::Integer(number) => Ok(buffer.digits.format(number).as_bytes()),
        Value::Compressed(string) => {
            buffer.plain = string.to_vec();
            Ok(&buffer.plain)
        }
        _ => Err(Error::WrongType),
    }
}

/// Resolves the inclusive range `start` to `end` within `len` bytes (or bits). Negative positions count from the end, and the
/// range is clipped. `None` if it is empty.
fn clip_range(start: i64, end: i64, len: usize) -> Option<(usize, usize)> {
    if start < 0 && end < 0 && start > end { None } else { clip_to(start, end, len) }
}

/// As [`clip_range`], but if both ends are before the beginning the result is the first byte, whatever their order.
pub(super) fn clip_to(start: i64, end: i64, len: usize) -> Option<(usize, usize)> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_start = |at: i64| if at < 0 { (len + at).max(0) } else { at };
    let (start, end) = (from_start(start), from_start(end).min(len - 1));
    (start <= end).then_some((start as usize, end as usize))
}

// ---- storing and changing ----

/// Takes the place of storing a string whose expiry has passed already.
fn delete_as_past(x: &mut Exec<'_>, key: &Key<'_>) {
    if x.delete(key) {
        x.changed(key);
        x.effect(&[crate::shard::deletion(x.settings().lazyfree_lazy_expire), key.bytes]);
        x.event(crate::settings::NotifyFlags::GENERIC, "del", key);
    }
}

/// Stores a string in its shortest form and reports the change of the key.
#[inline]
fn store_string(x: &mut Exec<'_>, key: &Key<'_>, bytes: &[u8], expiry: Expiry) {
    let value = match parse_i64(bytes) {
        Some(number) => NewValue::Integer(number),
        None => x.share(bytes).map_or(NewValue::Bytes(bytes), |shared| NewValue::Object(Object::String(Box::new(shared)))),
    };
    x.overwrite(key, value, expiry);
    x.changed(key);
}

/// Length of the string under `key`, if there is one, looked up for a change: it counts neither as a hit nor as a miss.
fn string_len(x: &mut Exec<'_>, key: &Key<'_>) -> Result<Option<usize>, Error> {
    match x.get_mut(key) {
        None => Ok(None),
        Some(ValueMut::Short(bytes)) => Ok(Some(bytes.len())),
        Some(ValueMut::Long(bytes)) => Ok(Some(bytes.len())),
        Some(ValueMut::Compressed(string)) => Ok(Some(string.plain_len())),
        Some(ValueMut::Integer(number)) => Ok(Some(itoa::Buffer::new().format(number.get()).len())),
        Some(_) => Err(Error::WrongType),
    }
}

/// The string at `key` for changing it in place. A key that does not exist is created with an empty string. The encoding becomes
/// `raw`.
pub(super) fn string_mut<'x>(x: &'x mut Exec<'_>, key: &Key<'_>) -> Result<&'x mut Vec<u8>, Error> {
    let made = match x.get_mut(key) {
        None => Some(Vec::new()),
        Some(ValueMut::Short(bytes)) => Some(bytes.to_vec()),
        Some(ValueMut::Integer(number)) => Some(itoa::Buffer::new().format(number.get()).as_bytes().to_vec()),
        Some(ValueMut::Compressed(string)) => Some(string.to_vec()),
        Some(ValueMut::Long(_)) => None,
        Some(_) => return Err(Error::WrongType),
    };
    if let Some(bytes) = made {
        x.store(key, NewValue::Object(Object::String(bytes.into())), Expiry::Keep);
    }
    match x.get_mut(key) {
        Some(ValueMut::Long(bytes)) => Ok(bytes.to_mut()),
        _ => Err(Error::WrongType),
    }
}

/// Checks that the string at `key` may be padded with zeros up to `len` bytes.
#[inline]
pub(super) fn admit_padding(x: &mut Exec<'_>, key: &Key<'_>, len: usize) -> CommandResult {
    if len <= UNCHECKED_BYTES || !x.limits_expansion() {
        return Ok(());
    }
    let held = x.peek(key).map_or(Some(0), plain_len).ok_or(Error::WrongType)?;
    x.allowance().admit_expansion(held, len.saturating_sub(held))
}

/// A string that has to grow gets twice the capacity that it needs, but at most this many bytes more than it needs.
const SPARE_MAX: usize = 1 << 20;

/// Fills a string up with zero bytes to at least `len`.
pub(super) fn grow(bytes: &mut Vec<u8>, len: usize) {
    if bytes.is_empty() {
        // The allocator returns zeroed memory, and need not write to the pages of a large string for that.
        *bytes = vec![0; len];
    } else if len > bytes.len() {
        if len > bytes.capacity() {
            bytes.reserve_exact(len - bytes.len() + len.min(SPARE_MAX));
        }
        bytes.resize(len, 0);
    }
}

/// The sum of two lengths; an error if it exceeds the maximum string length.
fn checked_len(x: &Exec<'_>, len: usize, added: usize) -> Result<usize, Error> {
    let sum = len.checked_add(added).filter(|&sum| sum as u64 <= x.string_bytes_max());
    sum.ok_or(Error::StringTooLong)
}

// ---- several keys ----

/// How many keys are prefetched together: enough for their cache misses to overlap.
const PREFETCHED: usize = 16;

/// Visits every `step`-th argument as a key, with its position. Prefetches their entries, unless the caller has.
#[inline(always)]
fn for_each_key(
    x: &mut Exec<'_>,
    a: Args<'_>,
    step: usize,
    mut visit: impl FnMut(&mut Exec<'_>, &Key<'_>, usize) -> CommandResult,
) -> CommandResult {
    let hashed = x.prefetched;
    for (at, known) in (1..a.len()).step_by(step).zip(hashed) {
        visit(x, &x.hashed_key(a.at(at), *known), at)?;
    }
    let mut keys = SmallVec::<Key<'_>, PREFETCHED>::new();
    for first in (1 + step * hashed.len()..a.len()).step_by(step * PREFETCHED) {
        let positions = (first..a.len()).step_by(step).take(PREFETCHED);
        keys.clear();
        keys.extend(positions.clone().map(|at| x.key(a.at(at))));
        x.database().prefetch_all(keys.iter());
        for (at, key) in positions.zip(&keys) {
            visit(x, key, at)?;
        }
    }
    Ok(())
}

// ---- expiry arguments ----

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExpiryForm {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

/// The option for an expiry in a command, with its argument not parsed yet.
#[derive(Clone, Copy)]
struct GivenExpiry<'a> {
    form: ExpiryForm,
    text: &'a [u8],
}

impl<'a> GivenExpiry<'a> {
    /// Reads EX, PX, EXAT or PXAT at argument `at`. `earlier` is the command's previous such option, which may only be repeated
    /// in the same form.
    fn parse(a: Args<'a>, at: usize, earlier: Option<GivenExpiry<'_>>) -> Option<Self> {
        let form = if a.is(at, "ex") {
            ExpiryForm::Seconds
        } else if a.is(at, "px") {
            ExpiryForm::Milliseconds
        } else if a.is(at, "exat") {
            ExpiryForm::UnixSeconds
        } else if a.is(at, "pxat") {
            ExpiryForm::UnixMilliseconds
        } else {
            return None;
        };
        let text = a.get(at + 1)?;
        earlier.is_none_or(|earlier| earlier.form == form).then_some(GivenExpiry { form, text })
    }

    fn is_absolute(self) -> bool {
        matches!(self.form, ExpiryForm::UnixSeconds | ExpiryForm::UnixMilliseconds)
    }

    /// Milliseconds since 1970.
    fn at_ms(self, x: &Exec<'_>) -> Result<i64, Error> {
        let number = parse_i64(self.text).ok_or(Error::NotInteger)?;
        let unit = if matches!(self.form, ExpiryForm::Seconds | ExpiryForm::UnixSeconds) { 1000 } else { 1 };
        let base = if self.is_absolute() { 0 } else { x.now };
        let at_ms = number.checked_mul(unit).and_then(|ms| ms.checked_add(base)).filter(|_| number > 0);
        at_ms.ok_or(Error::InvalidExpire(x.spec.name))
    }
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn set_get_and_their_options() {
        let mut s = Session::new();
        s.check(&[
            ("GET k", "$-1"),
            ("SET k hello", "+OK"),
            ("GET k", "$5 hello"),
            ("SET k 42", "+OK"),
            ("GET k", "$2 42"),
            ("SET k v NX", "$-1"),
            ("SET k v XX GET", "$2 42"),
            ("SET k v NX GET", "$1 v"),
            ("SET k v NX XX", "-ERR syntax error"),
            ("SET k v EX 10 KEEPTTL", "-ERR syntax error"),
            ("SET k v EX", "-ERR syntax error"),
            ("SET k v EX x PX", "-ERR syntax error"),
            ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX 9223372036854775", "-ERR invalid expire time in 'set' command"),
            ("SET k v EX x", "-ERR value is not an integer or out of range"),
            ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
            ("SET k v PX 5000 PX 100", "+OK"),
        ]);
        s.now += 100;
        s.check(&[("GET k", "$1 v")]);
        s.now += 1;
        s.check(&[
            ("GET k", "$-1"),
            ("SETEX k 1 a", "+OK"),
            ("GETSET k b", "$1 a"),
            ("SETNX k c", ":0"),
            ("PSETEX k 5 c", "+OK"),
        ]);
        assert_eq!(
            s.effects(),
            [
                "SET k hello",
                "SET k 42",
                "SET k v XX",
                "SET k v PXAT 1700000000100",
                "DEL k",
                "SET k a PXAT 1700000001101",
                "SET k b",
                "SET k c PXAT 1700000000106"
            ]
        );
    }

    #[test]
    fn getex_and_getdel_say_what_they_did() {
        let mut s = Session::new();
        s.check(&[
            ("GETEX k", "$-1"),
            ("SET k v", "+OK"),
            ("GETEX k", "$1 v"),
            ("GETEX k PERSIST", "$1 v"),
            ("GETEX k PERSIST EX 5", "-ERR syntax error"),
            ("GETEX k EX 0", "-ERR invalid expire time in 'getex' command"),
            ("GETEX none EX 0", "$-1"),
            ("GETEX k EX 5", "$1 v"),
            ("GETEX k PERSIST", "$1 v"),
            ("GETEX k EXAT 1", "$1 v"),
            ("GET k", "$-1"),
            ("SET k v", "+OK"),
            ("GETDEL k", "$1 v"),
            ("GETDEL k", "$-1"),
        ]);
        assert_eq!(s.effects(), ["SET k v", "PEXPIREAT k 1700000005000", "PERSIST k", "DEL k", "SET k v", "DEL k"]);
    }

    #[test]
    fn several_keys_at_once() {
        let mut s = Session::new();
        let many = (0..40).map(|i| format!(" k{i} {i}")).collect::<String>();
        s.check(&[
            (&format!("MSET{many}"), "+OK"),
            ("MGET k0 none k39 k17", "*4 $1 0 $-1 $2 39 $2 17"),
            ("MSETNX n 1 k3 2", ":0"),
            ("MSETNX n 1 m 2", ":1"),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
            ("MSETEX 0 a 1", "-ERR invalid numkeys value"),
            ("MSETEX x a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2147483648 a 1", "-ERR invalid numkeys value"),
            ("MSETEX 2 a 1", "-ERR wrong number of key-value pairs"),
            ("MSETEX 2 a 1 b", "-ERR wrong number of key-value pairs"),
            ("MSETEX 1 a 1 b", "-ERR syntax error"),
            ("MSETEX 1 a 1 GET", "-ERR syntax error"),
            ("MSETEX 1 a 1 IFEQ 1", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 2 a 1 a 2 EX 10 nx", ":1"),
            ("MSETEX 2 c 1 a 3 NX", ":0"),
            ("MSETEX 2 c 1 a 3 XX", ":0"),
            ("MSETEX 2 c 1 a 3 KEEPTTL", ":1"),
            ("MGET a c", "*2 $1 3 $1 1"),
            ("TTL a", ":10"),
            ("TTL c", ":-1"),
        ]);
        s.resp3 = true;
        s.check(&[("MGET n x", "*2 $1 1 _")]);
    }

    #[test]
    fn parts() {
        let mut s = Session::new();
        s.check(&[
            ("SETRANGE k 3 ab", ":5"),
            ("GET k", "$5 \0\0\0ab"),
            ("SETRANGE k 0 \"\"", ":5"),
            ("SETRANGE k -1 x", "-ERR offset is out of range"),
            ("SETRANGE k 536870911 xy", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
            ("SETRANGE none 5 \"\"", ":0"),
            ("SETRANGE k 1 c", ":5"),
            ("GETRANGE k 1 -2", "$3 c\0a"),
            ("GETRANGE k -1 -2", "$0"),
            ("SUBSTR k 0 0", "$1 \0"),
            ("SET n 12345", "+OK"),
            ("GETRANGE n -100 2", "$3 123"),
            ("APPEND n x", ":6"),
            ("APPEND new 1", ":1"),
            ("INCR new", ":2"),
            ("STRLEN n", ":6"),
            ("STRLEN none", ":0"),
        ]);
    }

    #[test]
    fn counting() {
        let mut s = Session::new();
        s.check(&[
            ("INCR k", ":1"),
            ("DECRBY k 3", ":-2"),
            ("INCRBY k 9223372036854775807", ":9223372036854775805"),
            ("INCRBY k 3", "-ERR increment or decrement would overflow"),
            ("DECRBY k -9223372036854775808", "-ERR decrement would overflow"),
            ("INCRBY k 1.5", "-ERR value is not an integer or out of range"),
            ("SET f 10.50", "+OK"),
            ("INCRBYFLOAT f 0.1", "$4 10.6"),
            ("INCRBYFLOAT f 0.4", "$2 11"),
            ("INCR f", ":12"),
            ("INCRBYFLOAT f inf", "-ERR increment would produce NaN or Infinity"),
            ("INCRBYFLOAT f x", "-ERR value is not a valid float"),
            ("SET s abc", "+OK"),
            ("INCR s", "-ERR value is not an integer or out of range"),
        ]);
        s.effects();
        s.check(&[("SET f 3 PX 50", "+OK"), ("INCRBYFLOAT f 5.0e3", "$4 5003"), ("INCR f", ":5004")]);
        assert_eq!(s.effects(), ["SET f 3 PXAT 1700000000050", "SET f 5003 KEEPTTL", "INCR f"]);
    }

    #[test]
    fn longest_common_subsequence() {
        let mut s = Session::new();
        s.check(&[
            ("MSET a ohmytext b mynewtext", "+OK"),
            ("LCS a b", "$6 mytext"),
            ("LCS a b LEN", ":6"),
            ("LCS a b IDX", "*4 $7 matches *2 *2 *2 :4 :7 *2 :5 :8 *2 *2 :2 :3 *2 :0 :1 $3 len :6"),
            ("LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN", "*4 $7 matches *1 *3 *2 :4 :7 *2 :5 :8 :4 $3 len :6"),
            ("LCS a none", "$0"),
            ("LCS a b IDX LEN", "-ERR If you want both the length and indexes, please just use IDX."),
            ("LCS a b MINMATCHLEN", "-ERR syntax error"),
        ]);
        s.resp3 = true;
        s.check(&[("LCS a none IDX", "%2 $7 matches *0 $3 len :0")]);
    }
}
