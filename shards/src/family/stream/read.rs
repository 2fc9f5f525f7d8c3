//! Reading entries: XLEN, XRANGE, XREVRANGE, XREAD; and the code shared by XREAD and XREADGROUP, mainly blocking.
//!
//! Reading does not consume entries, so all blocked clients can be served. A blocked client is served if [`has_news`] is true for
//! the changed key. A group's consumer is also answered if the group or the stream is deleted.

use super::allowance::Allowance;
use super::{at_most, count, parse_end, parse_id, parse_start, write_entry};
use crate::Change;
use crate::Version;
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, ArgsBuf, Command, Flags, Group, InvalidKeys, KeyAccess, KeySpec, KeyUse, Spec,
};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::family::blocking::integer_timeout_ms;
use crate::keyspace::Value;
use crate::keyspace::waiters::{Awaited, TimeoutReply, Wait};
use crate::number::parse_i64;
use crate::reply::{Aggregate, Deferred, Reply};
use crate::value::Stream;
use crate::value::stream::{Group as ConsumerGroup, StreamId};

pub(super) const READ: KeyAccess = KeyAccess::RO.with(KeyAccess::ACCESS);

pub(crate) static XLEN: ShardCommand = Command {
    spec: Spec {
        name: "xlen",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Counts the entries of a stream.",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RO)],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: xlen,
};

fn xlen(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let len = x.stream(&x.key(a.at(1)))?.map_or(0, |stream| stream.log.len());
    r.integer(len as i64);
    Ok(())
}

const RANGE: Spec = Spec {
    group: Group::Stream,
    since: "5.0.0",
    complexity: "O(N) for N entries in the reply",
    arity: -4,
    flags: Flags::READONLY,
    acl: AclCategory::STREAM,
    keys: &[KeySpec::one(1, READ)],
    history: &[("6.2.0", "`(` leaves out the end of an interval.")],
    ..Spec::DEFAULT
};

pub(crate) static XRANGE: ShardCommand = Command {
    spec: Spec {
        name: "xrange",
        summary: "Reads the entries of an interval of ids.",
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("start", ArgKind::String),
            Arg::new("end", ArgKind::String),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        ..RANGE
    },
    run: |x, a, r| range(x, a, r, [2, 3], false),
};

pub(crate) static XREVRANGE: ShardCommand = Command {
    spec: Spec {
        name: "xrevrange",
        summary: "Reads the entries of an interval of ids, the newest first.",
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("end", ArgKind::String),
            Arg::new("start", ArgKind::String),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
        ],
        ..RANGE
    },
    run: |x, a, r| range(x, a, r, [3, 2], true),
};

/// `ends`: the argument positions of the interval's start and end.
fn range(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>, ends: [usize; 2], newest_first: bool) -> CommandResult {
    let (start, end) = (parse_start(a.at(ends[0]))?, parse_end(a.at(ends[1]))?);
    let mut most = None;
    for at in (4..a.len()).step_by(2) {
        if !a.is(at, "count") || at + 1 == a.len() {
            return Err(Error::Syntax);
        }
        most = Some(count(a.at(at + 1))?);
    }
    match x.stream(&x.key(a.at(1)))? {
        None => r.array(0),
        Some(_) if most == Some(0) => r.null_array(),
        Some(stream) => {
            let (at, most) = (r.deferred(), most.unwrap_or(usize::MAX));
            let mut written = 0;
            let mut write = |entry| {
                write_entry(r, &entry);
                written += 1;
            };
            match newest_first {
                false => stream.log.range(start, end).take(most).for_each(&mut write),
                true => stream.log.range_back(start, end).take(most).for_each(&mut write),
            }
            r.finish(at, Aggregate::Array, written);
        }
    }
    Ok(())
}

// ---- what XREAD and XREADGROUP have in common ----

/// The arguments of XREAD or XREADGROUP.
pub(super) struct Reading<'a> {
    /// Group and consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    /// Maximum entries per stream; 0: all.
    pub count: usize,
    /// MAXCOUNT and MAXSIZE: maximum entries and bytes of the whole reply; `usize::MAX`: no limit.
    total_count: usize,
    total_bytes: usize,
    /// How long to wait, in milliseconds; 0: for ever. `None`: not at all.
    pub block_ms: Option<i64>,
    pub no_ack: bool,
    /// CLAIM: also deliver pending entries that have been idle for this many milliseconds.
    pub claim_idle_ms: Option<i64>,
    pub keys: Args<'a>,
    pub ids: Args<'a>,
}

/// Maximum number of entries served to a blocked client that gave no COUNT.
const SERVED_MAX: usize = 1000;

const UNBALANCED: Error =
    Error::Text("ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.");

impl<'a> Reading<'a> {
    /// Reads the arguments of a client's command.
    pub(crate) fn of(x: &Exec<'_>, a: Args<'a>, of_group: bool) -> Result<Self, Error> {
        Reading::parse(a, of_group, x.now, x.settings().version).map_err(|error| {
            let ids = match of_group {
                _ if error != UNBALANCED || !x.has(Change::UnbalancedNamesCommand) => return error,
                true => " or '>'",
                false if x.has(Change::UnbalancedNamesPlus) => ", '+', or '$'",
                false => " or '$'",
            };
            Error::Owned(format!(
                "ERR Unbalanced '{}' list of streams: for each stream key an ID{ids} must be specified.",
                x.spec.name
            ))
        })
    }

    fn parse(a: Args<'a>, of_group: bool, now: i64, version: Version) -> Result<Self, Error> {
        let nothing = a.from(a.len());
        let mut reading = Reading {
            group: None,
            count: 0,
            total_count: usize::MAX,
            total_bytes: usize::MAX,
            block_ms: None,
            no_ack: false,
            claim_idle_ms: None,
            keys: nothing,
            ids: nothing,
        };
        let only_xreadgroup = |option: &str| {
            let error = format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            if of_group { Ok(()) } else { Err(Error::Owned(error)) }
        };
        let mut at = 1;
        while at < a.len() {
            let more = a.len() - at - 1;
            if more > 0 && a.is(at, "block") {
                reading.block_ms = Some(integer_timeout_ms(a.at(at + 1), now, version)?);
                at += 1;
            } else if more > 0 && a.is(at, "count") {
                reading.count = count(a.at(at + 1))?;
                at += 1;
            } else if more > 0 && a.is(at, "maxcount") {
                reading.total_count = positive(a.at(at + 1), "ERR MAXCOUNT must be a positive integer")?;
                at += 1;
            } else if more > 0 && a.is(at, "maxsize") {
                reading.total_bytes = positive(a.at(at + 1), "ERR MAXSIZE must be a positive integer")?;
                at += 1;
            } else if more > 0 && a.is(at, "claim") {
                only_xreadgroup("CLAIM")?;
                let idle_ms =
                    parse_i64(a.at(at + 1)).ok_or(Error::Text("ERR min-idle-time is not an integer or out of range"))?;
                let idle_ms = Some(idle_ms).filter(|idle_ms| *idle_ms >= 0);
                reading.claim_idle_ms = Some(idle_ms.ok_or(Error::Text("ERR min-idle-time must be a positive integer"))?);
                at += 1;
            } else if more > 0 && a.is(at, "streams") {
                if !more.is_multiple_of(2) {
                    return Err(UNBALANCED);
                }
                (reading.keys, reading.ids) = (a.slice(at + 1, at + 1 + more / 2), a.from(at + 1 + more / 2));
                break;
            } else if more > 1 && a.is(at, "group") {
                only_xreadgroup("GROUP")?;
                reading.group = Some((a.at(at + 1), a.at(at + 2)));
                at += 2;
            } else if a.is(at, "noack") {
                only_xreadgroup("NOACK")?;
                reading.no_ack = true;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        match reading.group {
            _ if reading.keys.is_empty() => Err(Error::Syntax),
            None if of_group => Err(Error::Text("ERR Missing GROUP option for XREADGROUP")),
            _ if reading.total_count < reading.count => Err(Error::Text("ERR MAXCOUNT must be greater than or equal to COUNT")),
            _ => Ok(reading),
        }
    }

    /// How many entries of a stream the client gets.
    pub(crate) fn most(&self, x: &Exec<'_>) -> usize {
        if self.count == 0 && x.is_served() && !x.has(Change::BlockedRunsAgain) { SERVED_MAX } else { at_most(self.count) }
    }

    pub(super) fn allowance(&self, x: &Exec<'_>) -> Allowance {
        Allowance::new(self.most(x), self.total_count, self.total_bytes)
    }

    /// Finishes a reply of `streams` streams. If there are none, blocks the client or, without BLOCK, replies null.
    pub(crate) fn finish(&self, x: &mut Exec<'_>, r: &mut Reply<'_>, at: Deferred, streams: usize) {
        match self.block_ms {
            _ if streams > 0 => r.finish(at, if r.resp3 { Aggregate::Map } else { Aggregate::Array }, streams),
            Some(timeout_ms) => {
                let awaited = if self.claim_idle_ms.is_some() { Awaited::StreamOrClaims } else { Awaited::Stream };
                x.wait(Wait { awaited, timeout_ms, on_timeout: TimeoutReply::NullArray }, r);
            }
            None => r.null_array(),
        }
    }
}

fn positive(text: &[u8], error: &'static str) -> Result<usize, Error> {
    Some(count(text)?).filter(|number| *number > 0).ok_or(Error::Text(error))
}

/// Begins the part of a reply that is about one stream; its entries follow.
pub(super) fn write_key(r: &mut Reply<'_>, key: &[u8]) {
    if !r.resp3 {
        r.array(2);
    }
    r.bulk(key);
}

/// The argument position of an option of XREAD or XREADGROUP.
fn find_option(a: Args<'_>, option: &str) -> Option<usize> {
    let mut at = 1;
    while at < a.len() && !a.is(at, option) {
        at += if ["block", "count", "claim", "maxcount", "maxsize"].iter().any(|option| a.is(at, option)) {
            2
        } else if a.is(at, "group") {
            3
        } else if a.is(at, "noack") {
            1
        } else {
            return None;
        };
    }
    (at < a.len()).then_some(at)
}

/// The keys follow STREAMS; that word may also occur as a group name.
pub(super) fn find_keys(a: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    // Without STREAMS the command can only answer an error.
    let Some(at) = find_option(a, "streams") else { return Ok(()) };
    let more = a.len() - at - 1;
    if more.is_multiple_of(2) {
        out.extend((at + 1..at + 1 + more / 2).map(|index| KeyUse { index, access: READ }));
    }
    Ok(())
}

/// Whether XREAD or XREADGROUP has BLOCK, which a script may not use.
pub fn is_to_block(a: Args<'_>) -> bool {
    find_option(a, "block").is_some()
}

/// Whether a client that waits with these arguments of XREAD or XREADGROUP is to be served for the key `name`, whose value is `value`.
pub fn has_news(a: Args<'_>, name: &[u8], value: Option<Value<'_>>, now: i64) -> bool {
    let parse = |of_group| Reading::parse(a, of_group, now, Version::BASE);
    let Ok(reading) = parse(true).or_else(|_| parse(false)) else { return false };
    let stream = if let Some(Value::Stream(stream)) = value { Some(stream) } else { None };
    if let Some((group, _)) = reading.group {
        // If the group or the stream is gone, the client is served with an error.
        let group = stream.and_then(|stream| Some((stream, stream.groups.get(group)?)));
        let is_old = |stream: &Stream, group: &ConsumerGroup| {
            reading.claim_idle_ms.is_some_and(|idle_ms| group.has_idle(&stream.log, now, idle_ms))
        };
        return group.is_none_or(|(stream, group)| stream.log.newest() > group.last_id || is_old(stream, group));
    }
    let Some(stream) = stream else { return false };
    let mut ids = reading.keys.iter().zip(reading.ids.iter()).filter(|(key, _)| *key == name);
    ids.any(|(_, id)| id == LAST && !stream.log.is_empty() || parse_id(id, 0).is_ok_and(|id| stream.log.newest() > id))
}

/// The arguments to rerun for a blocked XREAD or XREADGROUP: each `$` is replaced by the stream's current last id, which
/// `last_id` returns.
pub fn args_to_repeat(a: Args<'_>, last_id: impl Fn(&[u8]) -> StreamId) -> ArgsBuf {
    let mut uses = Vec::new();
    let _no_keys = find_keys(a, &mut uses);
    let mut repeated = ArgsBuf::default();
    for (at, word) in a.iter().enumerate() {
        let key = uses.iter().find(|key| key.index + uses.len() == at).filter(|_| word == b"$");
        match key {
            Some(key) => repeated.push(&last_id(a.at(key.index)).text()),
            None => repeated.push(word),
        }
    }
    repeated
}

/// Special id that requests the stream's last entry.
const LAST: &[u8] = b"+";

pub(crate) static XREAD: ShardCommand = Command {
    spec: Spec {
        name: "xread",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Reads new entries of several streams, waiting for some if there are none.",
        complexity: "O(N) for N entries in the reply; XADD takes O(M) for M clients that wait",
        arity: -4,
        flags: Flags::READONLY.with(Flags::BLOCKING),
        acl: AclCategory::STREAM,
        keys: &[STREAMS_FROM_1],
        find_keys: Some(find_keys),
        args: &[
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            MAXCOUNT,
            MAXSIZE,
            Arg::new("milliseconds", ArgKind::Integer).token("BLOCK").flags(ArgFlags::OPTIONAL),
            Arg::new("streams", STREAMS).token("STREAMS"),
        ],
        history: &[LIMITS_ADDED],
        ..Spec::DEFAULT
    },
    run: xread,
};

const STREAMS_FROM_1: KeySpec = KeySpec::first_half_after("STREAMS", 1, READ);

pub(super) const MAXCOUNT: Arg =
    Arg::new("maxcount", ArgKind::Integer).token("MAXCOUNT").flags(ArgFlags::OPTIONAL).since("8.10.0");
pub(super) const MAXSIZE: Arg = Arg::new("maxsize", ArgKind::Integer).token("MAXSIZE").flags(ArgFlags::OPTIONAL).since("8.10.0");
pub(super) const LIMITS_ADDED: (&str, &str) = ("8.10.0", "Options `MAXCOUNT` and `MAXSIZE`.");

pub(super) const STREAMS: ArgKind = ArgKind::Block(&[
    Arg::new("key", ArgKind::Key(0)).flags(ArgFlags::MULTIPLE),
    Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE),
]);

fn xread(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let reading = Reading::of(x, a, false)?;
    let mut wanted = Vec::with_capacity(reading.keys.len());
    for (name, id) in reading.keys.iter().zip(reading.ids.iter()) {
        if !x.may_serve(name) {
            continue;
        }
        let stream = x.stream(&x.key(name))?;
        wanted.push((
            name,
            match id {
                b"$" => stream.map_or(StreamId::MIN, |stream| stream.log.last_id),
                LAST => stream.and_then(|stream| stream.log.newest().previous()).unwrap_or_default(),
                b">" => {
                    return Err(Error::Text(
                        "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                    ));
                }
                _ => parse_id(id, 0)?,
            },
        ));
    }
    let at = r.deferred();
    let mut allowance = reading.allowance(x);
    let mut streams = 0;
    let mut repeats = x.repeats();
    for (name, after) in wanted {
        if !allowance.begin_stream(r) {
            break;
        }
        let Some(stream) = x.stream(&x.key(name))?.filter(|stream| stream.log.newest() > after) else { continue };
        streams += 1;
        write_key(r, name);
        write_after(r, stream, after, &mut allowance);
        repeats.note(name, r)?;
    }
    reading.finish(x, r, at, streams);
    Ok(())
}

fn write_after(r: &mut Reply<'_>, stream: &Stream, after: StreamId, allowance: &mut Allowance) {
    let at = r.deferred();
    for entry in stream.log.range(after.next().unwrap_or(StreamId::MAX), StreamId::MAX).take(allowance.entries_left()) {
        if !allowance.take(r) {
            break;
        }
        write_entry(r, &entry);
    }
    r.finish(at, Aggregate::Array, allowance.taken_of_stream());
}
