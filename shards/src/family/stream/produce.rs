//! Adding messages at most once, as in Redis 8.6: XADD's options IDMP and IDMPAUTO, XCFGSET, XIDMPRECORD.

use super::{integer, parse_id};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::reply::Reply;
use crate::settings::Settings;
use crate::value::stream::{Producers, StreamId, Window};
use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};
use xxhash_rust::xxh3::Xxh3;

const PRODUCER: Arg = Arg::new("pid", ArgKind::String);
const MESSAGE: Arg = Arg::new("iid", ArgKind::String);

/// XADD's options, for COMMAND DOCS.
pub(super) const IDMP: Arg = Arg::new(
    "idmp",
    ArgKind::OneOf(&[PRODUCER.token("IDMPAUTO"), Arg::new("idmp", ArgKind::Block(&[PRODUCER, MESSAGE])).token("IDMP")]),
)
.flags(ArgFlags::OPTIONAL)
.since("8.6.0");

/// The arguments of XADD's option `IDMP producer message` or `IDMPAUTO producer`, if one of them begins at `at`.
pub(super) fn parse_option(a: Args<'_>, at: usize, is_second: bool) -> Result<Option<Range<usize>>, Error> {
    let is_it = |(name, words): &(&str, usize)| a.at(at).eq_ignore_ascii_case(name.as_bytes()) && at + words <= a.len();
    let Some((name, words)) = [("IDMP", 3), ("IDMPAUTO", 2)].into_iter().find(is_it) else { return Ok(None) };
    if is_second {
        return Err(Error::Text("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
    }
    match a.slice(at + 1, at + words).iter().zip(["producer", "idempotent"]).find(|(word, _)| word.is_empty()) {
        Some((_, what)) => Err(Error::Owned(format!("ERR syntax error, {name} requires a non-empty {what} ID"))),
        None => Ok(Some(at..at + words)),
    }
}

/// A message that XADD must add at most once.
pub(super) struct Message<'a> {
    producer: &'a [u8],
    name: Cow<'a, [u8]>,
}

impl<'a> Message<'a> {
    /// `option`: the arguments found by [`parse_option`]. `fields`: alternating names and values.
    pub(crate) fn new(option: Args<'a>, fields: Args<'_>) -> Self {
        Message { producer: option.at(1), name: option.get(2).map_or_else(|| digest(fields).into(), Cow::from) }
    }

    /// If the message is a duplicate, counts it and returns the id of the original entry.
    pub(crate) fn repeats(&self, x: &mut Exec<'_>, key: &Key<'_>) -> Result<Option<StreamId>, Error> {
        let now = x.now;
        let Some(producers) = x.stream_mut(key)?.and_then(|stream| stream.producers.as_mut()) else { return Ok(None) };
        let entry = producers.find(self.producer, &self.name, now);
        producers.repeated = producers.repeated.wrapping_add(u64::from(entry.is_some()));
        Ok(entry)
    }

    pub(crate) fn record(&self, x: &mut Exec<'_>, key: &Key<'_>, entry: StreamId) -> CommandResult {
        // Uses the entry's time, so that a replica sweeps the same producers.
        let now = x.now.min(entry.ms.try_into().unwrap_or(i64::MAX));
        change_producers(x, key, |producers| {
            producers.sweep(now);
            producers.record(self.producer, &self.name, entry);
        })
    }
}

/// The name that IDMPAUTO gives a message: the same for any order of the fields, and the same as in redis-server's files.
fn digest(fields: Args<'_>) -> Vec<u8> {
    let (mut sum, mut xor) = ([0u64; 2], [0u64; 2]);
    for at in (0..fields.len()).step_by(2) {
        let (mut hasher, name) = (Xxh3::new(), fields.at(at));
        [name, &(name.len() as u64).to_le_bytes(), fields.at(at + 1)].into_iter().for_each(|part| hasher.update(part));
        let hash = hasher.digest128();
        for (half, word) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            (sum[half], xor[half]) = (sum[half].wrapping_add(word), xor[half] ^ word);
        }
    }
    [sum[0] ^ xor[1].rotate_left(1), sum[1] ^ xor[0].rotate_left(1)].map(u64::to_le_bytes).concat()
}

/// The window of streams for which XCFGSET has set none.
pub(super) fn default_window(settings: &Settings) -> Window {
    Window { seconds: settings.stream_idmp_duration, messages: settings.stream_idmp_maxsize }
}

/// Changes a stream's producer state, creating it if necessary.
fn change_producers(x: &mut Exec<'_>, key: &Key<'_>, change: impl FnOnce(&mut Producers)) -> CommandResult {
    let window = default_window(x.settings());
    let producers = &mut x.stream_mut(key)?.ok_or(Error::NoSuchKey)?.producers;
    let is_first = producers.is_none();
    change(producers.get_or_insert_with(|| Box::new(Producers::new(window))));
    if is_first {
        x.database().list_producers(key);
    }
    Ok(())
}

const OF_PRODUCERS: Spec = Spec {
    group: Group::Stream,
    acl: AclCategory::STREAM,
    keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
    ..Spec::DEFAULT
};

pub(crate) static XCFGSET: ShardCommand = Command {
    spec: Spec {
        name: "xcfgset",
        grows: Some(|_| true),
        since: "8.6.0",
        summary: "Sets how long, and how many, messages of producers a stream remembers.",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("idmp-duration", ArgKind::Integer).token("IDMP-DURATION").flags(ArgFlags::OPTIONAL),
            Arg::new("idmp-maxsize", ArgKind::Integer).token("IDMP-MAXSIZE").flags(ArgFlags::OPTIONAL),
        ],
        ..OF_PRODUCERS
    },
    run: xcfgset,
};

/// The options of XCFGSET: name, bounds, unit.
const LIMITS: [(&str, RangeInclusive<u32>, &str); 2] =
    [("IDMP-DURATION", Window::SECONDS, "seconds"), ("IDMP-MAXSIZE", Window::MESSAGES, "entries")];

fn xcfgset(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let own = x.stream_mut(&key)?.ok_or(Error::NoSuchKey)?.producers.as_deref().map(Producers::window);
    let mut given = [None; 2];
    for at in (2..a.len()).step_by(2) {
        let which = LIMITS.iter().position(|(name, ..)| a.at(at).eq_ignore_ascii_case(name.as_bytes()));
        let (which, value) = which.zip(a.get(at + 1)).ok_or(Error::Syntax)?;
        let (name, bounds, unit) = &LIMITS[which];
        if given[which].is_some() {
            return Err(Error::Owned(format!("ERR {name} specified multiple times")));
        }
        let outside = || Error::Owned(format!("ERR {name} must be between {} and {} {unit}", bounds.start(), bounds.end()));
        given[which] = Some(u32::try_from(integer(value)?).ok().filter(|value| bounds.contains(value)).ok_or_else(outside)?);
    }
    if given == [None; 2] {
        return Err(Error::Text("ERR At least one parameter must be specified"));
    }
    let before = own.unwrap_or(default_window(x.settings()));
    let window = Window { seconds: given[0].unwrap_or(before.seconds), messages: given[1].unwrap_or(before.messages) };
    if own != Some(window) {
        change_producers(x, &key, |producers| producers.set_window(window))?;
        x.changed_quietly(&key, 1);
    }
    r.ok();
    Ok(())
}

pub(crate) static XIDMPRECORD: ShardCommand = Command {
    spec: Spec {
        name: "xidmprecord",
        since: "8.6.2",
        summary: "Notes which entry a producer's message has become. For use by files.",
        arity: 5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        args: &[Arg::new("key", ArgKind::Key(0)), PRODUCER, MESSAGE, Arg::new("stream-id", ArgKind::String)],
        ..OF_PRODUCERS
    },
    run: xidmprecord,
};

fn xidmprecord(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, producer, message, entry) = (x.key(a.at(1)), a.at(2), a.at(3), parse_id(a.at(4), 0)?);
    if let Some((_, what)) = [(producer, "producer"), (message, "idempotent")].into_iter().find(|(word, _)| word.is_empty()) {
        return Err(Error::Owned(format!("ERR {what} ID must be non-empty")));
    }
    let (now, is_replayed) = (x.now, x.is_replayed());
    let stream = x.stream_mut(&key)?.ok_or(Error::NoSuchKey)?;
    // Unlike in Redis, a deleted entry is accepted, so that its message is still remembered after the stream is rewritten as
    // commands.
    if entry > stream.log.last_id && !is_replayed {
        return Err(Error::Text("ERR No such message in stream"));
    }
    match stream.producers.as_ref().and_then(|producers| producers.find(producer, message, now)) {
        Some(known) if known == entry => {}
        Some(_) if !is_replayed => {
            return Err(Error::Text("ERR IID already exists for this producer with a different stream ID"));
        }
        _ => {
            change_producers(x, &key, |producers| producers.record(producer, message, entry))?;
            x.changed_quietly(&key, 1);
        }
    }
    r.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::family::testing::{Session, words};

    #[test]
    fn a_message_is_added_once_while_it_is_remembered() {
        let mut s = Session::new();
        s.check(&[
            ("XADD k IDMP p one * a 1", "$15 1700000000000-0"),
            ("XADD k MAXLEN 0 IDMP p one * a 2", "$15 1700000000000-0"),
            ("XADD k IDMP other one * a 1", "$15 1700000000000-1"),
            ("XADD k IDMP p two 1700000000001 a 1", "-ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
            ("XCFGSET k IDMP-MAXSIZE 2 IDMP-DURATION 1", "+OK"),
            ("XADD k IDMP p one * a 1", "$15 1700000000000-2"),
            ("XADD k IDMPAUTO p * a 1 b 2", "$15 1700000000000-3"),
            ("XADD k IDMPAUTO p * b 2 a 1", "$15 1700000000000-3"),
            ("XADD k IDMP p three * a 1", "$15 1700000000000-4"),
            ("XADD k IDMP p one * a 1", "$15 1700000000000-5"),
        ]);
        s.now += 999;
        s.check(&[("XADD k IDMP p one * a 1", "$15 1700000000000-5")]);
        s.now += 1;
        s.check(&[("XADD k IDMP p one * a 1", "$15 1700000001000-0"), ("XLEN k", ":7")]);
        s.shard.dbs[0].check_invariants();
    }

    /// The bytes are from a DUMP of redis-server 8.6.2.
    #[test]
    fn messages_have_the_names_that_redis_gives_them() {
        assert_eq!(super::digest(words("a b c d").args()), b"e2\x0e?\x13\xa7\x1fR\xe0ac&\xfa\xb8\x99p");
    }
}
