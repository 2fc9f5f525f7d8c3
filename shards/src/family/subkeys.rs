//! The commands on the expiry of a hash's fields or a set's members, apart from their definitions.
//!
//! Replicas and the append-only file get HPEXPIREAT or SPEXPIREAT for the subkeys whose expiry was set, and HDEL or SREM for those
//! that were removed.

use crate::command::{Arg, ArgFlags, ArgKind, Args, ArgsBuf};
use crate::error::{CommandResult, Error};
use crate::exec::Exec;
use crate::family::generic::{Condition, Unit};
use crate::keyspace::{Key, Value};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::value::subkeys::{Subkeys, Vocabulary};
use crate::value::timed::is_past;

/// Replies for a subkey.
const NO_SUBKEY: i64 = -2;
const NO_TIME: i64 = -1;
const NOT_ALLOWED: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// The latest time that Redis lets a client set, milliseconds since 1970. Valkey has no such limit.
const LATEST_MS: i64 = (1 << 46) - 1;

const CONDITIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];

pub(super) const CONDITION: Arg = Arg::new(
    "condition",
    ArgKind::OneOf(&[
        Arg::new("nx", ArgKind::PureToken).token("NX"),
        Arg::new("xx", ArgKind::PureToken).token("XX"),
        Arg::new("gt", ArgKind::PureToken).token("GT"),
        Arg::new("lt", ArgKind::PureToken).token("LT"),
    ]),
)
.flags(ArgFlags::OPTIONAL);

/// The expiry options of the commands that also do something else: name, unit, and whether the time is relative to now.
const TIMES: [(&str, Unit, bool); 4] = [
    ("ex", Unit::Seconds, true),
    ("px", Unit::Milliseconds, true),
    ("exat", Unit::Seconds, false),
    ("pxat", Unit::Milliseconds, false),
];

/// The expiry options of HSETEX and SADDEX, for their definitions.
pub(super) const EXPIRATION: Arg = Arg::new(
    "expiration",
    ArgKind::OneOf(&[
        Arg::new("seconds", ArgKind::Integer).token("EX"),
        Arg::new("milliseconds", ArgKind::Integer).token("PX"),
        Arg::new("unix-time-seconds", ArgKind::UnixTime).token("EXAT"),
        Arg::new("unix-time-milliseconds", ArgKind::UnixTime).token("PXAT"),
        Arg::new("keepttl", ArgKind::PureToken).token("KEEPTTL"),
    ]),
)
.flags(ArgFlags::OPTIONAL);

pub(super) const SEVERAL_EXPIRATIONS: Error =
    Error::Text("ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified");

/// HEXPIRE, SEXPIRE and their variants. The time in the command counts from `base_ms`.
pub(super) fn set_times(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    words: &Vocabulary,
    unit: Unit,
    base_ms: i64,
) -> CommandResult {
    let key = x.key(a.at(1));
    subkeys_mut(x, &key, words)?;
    let reordered = options_first(a, words, 3, 1, &CONDITIONS);
    let a = reordered.as_ref().map_or(a, ArgsBuf::args);
    let at_ms = parse_time(x, a.at(2), unit, base_ms)?;
    let options = usize::from(CONDITIONS.iter().any(|option| a.is(3, option)));
    let condition = Condition::parse(a.slice(3, 3 + options))?;
    let names = parse_names(a, words, 3 + options, words.no_count_to_expire_error)?;
    x.expire_fields(&key, names.iter());
    r.array(names.len());
    let is_past = x.is_past(at_ms);
    let hasher = x.shard.hasher.state().clone();
    let mut updated = Vec::new();
    let mut removed = Vec::new();
    let mut value = subkeys_mut(x, &key, words)?;
    for name in names.iter() {
        let present = value.as_deref().and_then(|value| value.time_of(name));
        r.integer(match (&mut value, present) {
            (Some(_), Some(present)) if !condition.allows(present, at_ms) => NOT_ALLOWED,
            (Some(value), Some(_)) if is_past => {
                value.remove(name);
                removed.push(name);
                REMOVED
            }
            (Some(value), Some(_)) => {
                value.set_time(name, Some(at_ms), &hasher);
                updated.push(name);
                DONE
            }
            _ => NO_SUBKEY,
        });
    }
    tell_removed(x, &key, words, &removed);
    if !updated.is_empty() {
        tell_times(x, &key, words, at_ms, a.slice(3, 3 + options), &updated);
    }
    settle(x, &key);
    Ok(())
}

/// HTTL, STTL and their variants: replies with the time from `base_ms` to the expiry of each subkey. Seconds are rounded up.
pub(super) fn times(
    x: &mut Exec<'_>,
    a: Args<'_>,
    r: &mut Reply<'_>,
    words: &Vocabulary,
    unit: Unit,
    base_ms: i64,
) -> CommandResult {
    let now = x.fields_now();
    let value = x.get(&x.key(a.at(1))).map(Value::subkeys);
    let value = value.map(|value| value.filter(|value| is_of(*value, words)).ok_or(Error::WrongType)).transpose()?;
    let names = named(a, words, 2)?;
    r.array(names.len());
    for name in names.iter() {
        r.integer(match value.and_then(|value| value.time_of(name)).filter(|at_ms| !is_past(*at_ms, now)) {
            None => NO_SUBKEY,
            Some(None) => NO_TIME,
            Some(Some(at_ms)) if unit == Unit::Seconds => (at_ms - base_ms - 1).div_euclid(1000) + 1,
            Some(Some(at_ms)) => at_ms - base_ms,
        });
    }
    Ok(())
}

/// HPERSIST and SPERSIST.
pub(super) fn persist(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, words: &Vocabulary) -> CommandResult {
    let key = x.key(a.at(1));
    subkeys_mut(x, &key, words)?;
    let names = named(a, words, 2)?;
    x.expire_fields(&key, names.iter());
    r.array(names.len());
    let hasher = x.shard.hasher.state().clone();
    let mut changed = Vec::new();
    let mut value = subkeys_mut(x, &key, words)?;
    for name in names.iter() {
        let present = value.as_deref().and_then(|value| value.time_of(name));
        r.integer(match (&mut value, present) {
            (Some(value), Some(Some(_))) => {
                value.set_time(name, None, &hasher);
                changed.push(name);
                DONE
            }
            (_, Some(_)) => NO_TIME,
            (_, None) => NO_SUBKEY,
        });
    }
    if !changed.is_empty() {
        x.database().list_fields(&key);
        x.changed(&key);
        x.subkey_event(words.class, words.persist_event, &key, changed);
    }
    Ok(())
}

/// The value of a key for changing it, which must be of the type that has these `words`.
fn subkeys_mut<'x>(x: &'x mut Exec<'_>, key: &Key<'_>, words: &Vocabulary) -> Result<Option<&'x mut dyn Subkeys>, Error> {
    let Some(value) = x.get_mut(key) else { return Ok(None) };
    value.subkeys().filter(|value| is_of(&**value, words)).map(Some).ok_or(Error::WrongType)
}

fn is_of(value: &dyn Subkeys, words: &Vocabulary) -> bool {
    value.vocabulary().class == words.class
}

/// Reports subkeys that were removed because their new expiry is in the past.
pub(super) fn tell_removed(x: &mut Exec<'_>, key: &Key<'_>, words: &Vocabulary, names: &[&[u8]]) {
    if names.is_empty() {
        return;
    }
    x.shard.stats.expired_fields += names.len() as u64;
    x.changed_by(key, names.len() as u64);
    names.iter().for_each(|name| x.effect(&[words.remove_command, key.bytes, name]));
    x.subkey_event(words.class, words.remove_event, key, names.iter().copied());
}

/// Reports subkeys that have got a new time. `options` are those of the command.
pub(super) fn tell_times(x: &mut Exec<'_>, key: &Key<'_>, words: &Vocabulary, at_ms: i64, options: Args<'_>, names: &[&[u8]]) {
    x.changed_by(key, names.len() as u64);
    let mut time = itoa::Buffer::new();
    let mut count = itoa::Buffer::new();
    let mut effect = vec![words.expire_command, key.bytes, time.format(at_ms).as_bytes()];
    effect.extend(options.iter());
    effect.extend([words.keyword.as_bytes(), count.format(names.len()).as_bytes()]);
    effect.extend(names);
    x.effect(&effect);
    x.subkey_event(words.class, words.expire_event, key, names.iter().copied());
}

/// Call it after changing expiries or removing subkeys. Deletes the key if no subkey is left.
pub(super) fn settle(x: &mut Exec<'_>, key: &Key<'_>) {
    match x.get_mut(key).and_then(|value| value.subkeys()) {
        Some(value) if value.is_empty() => x.delete_emptied(key),
        _ => x.database().list_fields(key),
    }
}

/// Whether the argument at `at` is one of the options of [`EXPIRATION`].
pub(super) fn is_expiration(a: Args<'_>, at: usize) -> bool {
    a.is(at, "keepttl") || TIMES.iter().any(|(name, ..)| a.is(at, name))
}

/// The expiry in milliseconds since 1970, if the argument at `at` is an expiry option. The option's value is the next argument.
pub(super) fn time_option(x: &Exec<'_>, a: Args<'_>, at: usize) -> Result<Option<i64>, Error> {
    let Some((_, unit, is_relative)) = TIMES.iter().find(|(name, ..)| a.is(at, name)) else { return Ok(None) };
    parse_time(x, a.at(at + 1), *unit, if *is_relative { x.now } else { 0 }).map(Some)
}

/// The time, in milliseconds since 1970, that an argument gives.
fn parse_time(x: &Exec<'_>, text: &[u8], unit: Unit, base_ms: i64) -> Result<i64, Error> {
    let number = parse_i64(text).ok_or(Error::NotInteger)?;
    if number < 0 {
        return Err(Error::Text("ERR invalid expire time, must be >= 0"));
    }
    let in_ms = if unit == Unit::Seconds { number.checked_mul(1000) } else { Some(number) };
    // A replica of Redis would refuse a later time. What another server has accepted is never refused.
    let is_unlimited = x.is_replayed() || x.settings().dialect.is_valkey();
    let at_ms = in_ms.and_then(|ms| ms.checked_add(base_ms)).filter(|at_ms| *at_ms <= LATEST_MS || is_unlimited);
    at_ms.ok_or(Error::InvalidExpire(x.spec.name))
}

/// If one of `options` follows the subkeys: the same command with the subkeys at its end. `from`: where options may begin. `width`:
/// arguments for each subkey.
pub(super) fn options_first(a: Args<'_>, words: &Vocabulary, from: usize, width: usize, options: &[&str]) -> Option<ArgsBuf> {
    let start = (from..a.len()).find(|at| a.is(*at, words.keyword))?;
    let count = usize::try_from(parse_i64(a.get(start + 1)?)?).ok()?;
    let end = count.checked_mul(width)?.checked_add(start + 2).filter(|end| *end < a.len())?;
    let parts = [a.slice(0, start), a.from(end), a.slice(start, end)];
    let words = || parts.iter().flat_map(|part| part.iter()).collect::<Vec<_>>();
    options.iter().any(|option| a.is(end, option)).then(|| ArgsBuf::from_slices(&words()))
}

/// Parses the trailing arguments `FIELDS count name…` or `MEMBERS count name…`, which begin at position `at`, and returns the names.
pub(super) fn named<'a>(a: Args<'a>, words: &Vocabulary, at: usize) -> Result<Args<'a>, Error> {
    parse_names(a, words, at, words.no_count_error)
}

fn parse_names<'a>(a: Args<'a>, words: &Vocabulary, at: usize, no_count_error: &'static str) -> Result<Args<'a>, Error> {
    if !a.is(at, words.keyword) {
        return Err(Error::Text(words.no_keyword_error));
    }
    let count = parse_i64(a.at(at + 1)).filter(|count| *count > 0).ok_or(Error::Text(no_count_error))?;
    let names = a.from(at + 2);
    if names.len() as i64 != count {
        return Err(Error::Text(words.wrong_count_error));
    }
    Ok(names)
}
