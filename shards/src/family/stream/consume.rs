//! The commands of a group's consumers: XREADGROUP, XACK, XPENDING, XCLAIM, XAUTOCLAIM.
//!
//! Effects are those of redis-server: an XCLAIM for each delivered entry, with its full pending state. Its LASTID carries the
//! group's read position.

use super::allowance::Allowance;
use super::group::{XGROUP_CREATECONSUMER, XGROUP_SETID};
use super::read::{LIMITS_ADDED, MAXCOUNT, MAXSIZE, READ, Reading, STREAMS, find_keys, write_key};
use super::{count, integer, no_group, parse_end, parse_id, parse_start, write_content, write_entry, write_id};
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group as CommandGroup, KeyAccess, KeySpec, Spec,
};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Key, Value};
use crate::reply::{Aggregate, Reply};
use crate::settings::NotifyFlags;
use crate::value::stream::{ConsumerId, Entry, Group, Log, Pending, StreamId};
use crate::{Change, Version};

const OF_CONSUMERS: Spec = Spec { group: CommandGroup::Stream, since: "5.0.0", acl: AclCategory::STREAM, ..Spec::DEFAULT };

/// The stream's log and the mutable group, if the group exists. redis-server counts this lookup as a read; callers must count it
/// beforehand.
fn group_mut<'x>(x: &'x mut Exec<'_>, key: &Key<'_>, name: &[u8]) -> Result<Option<(&'x Log, &'x mut Group)>, Error> {
    Ok(x.stream_mut(key)?.and_then(|stream| Some((&stream.log, stream.groups.get_mut(name)?))))
}

pub(super) fn no_key_or_group(key: &[u8], group: &[u8]) -> Error {
    no_group("NOGROUP No such key '", key, "' or consumer group '", group, "'")
}

/// A command's changes to a group, to be reported once the group is no longer borrowed.
#[derive(Default)]
struct Done {
    /// Entries that are now pending, and deleted entries that were dropped from the pending list.
    claims: Vec<(Pending, StreamId)>,
    /// Whether the command created the consumer.
    has_consumer: bool,
    no_ack: bool,
    /// The group's new read position, if no claim carries it.
    read: Option<(StreamId, Option<u64>)>,
}

impl Done {
    /// Publishes events, counts changes and records effects.
    fn tell(self, x: &mut Exec<'_>, key: &Key<'_>, group: &[u8], consumer: &[u8]) {
        x.effect_is_not_own_text();
        if self.has_consumer {
            x.event(NotifyFlags::STREAM, "xgroup-createconsumer", key);
            x.changed_quietly(key, 1);
            // A replayed XCLAIM creates the consumer too.
            if self.no_ack || self.claims.is_empty() || (self.read.is_some() && !x.has(Change::StreamLag)) {
                x.effect_of(&XGROUP_CREATECONSUMER.spec, &[b"XGROUP", b"CREATECONSUMER", key.bytes, group, consumer]);
            }
        }
        if !x.wants_effects() {
            return;
        }
        for (pending, last_id) in &self.claims {
            let (id, last_id) = (pending.id.text(), last_id.text());
            let (mut time, mut deliveries) = (itoa::Buffer::new(), itoa::Buffer::new());
            let time = time.format(pending.delivery_time()).as_bytes();
            let deliveries = deliveries.format(pending.delivery_count()).as_bytes();
            x.effect(&[
                b"XCLAIM",
                key.bytes,
                group,
                consumer,
                b"0",
                &id,
                b"TIME",
                time,
                b"RETRYCOUNT",
                deliveries,
                b"FORCE",
                b"JUSTID",
                b"LASTID",
                &last_id,
            ]);
        }
        if let Some((id, read)) = self.read {
            let read = read.map_or(-1, |read| read as i64);
            x.effect_of(
                &XGROUP_SETID.spec,
                &[b"XGROUP", b"SETID", key.bytes, group, &id.text(), b"ENTRIESREAD", itoa::Buffer::new().format(read).as_bytes()],
            );
        }
    }
}

/// Finds or creates the named consumer and updates its seen time. Also returns whether it was created.
fn consumer_of(group: &mut Group, name: &[u8], now: i64) -> (ConsumerId, bool) {
    let known = group.find(name);
    let id = known.or_else(|| group.add_consumer(name, now)).expect("a consumer is there or can be made");
    group.consumer_mut(id).seen_ms = now;
    (id, known.is_none())
}

pub(crate) static XREADGROUP: ShardCommand = Command {
    spec: Spec {
        name: "xreadgroup",
        // Pending entries can still be read, and so acknowledged.
        grows: Some(|a| a.iter().any(|word| word == b">") && !(4..a.len()).any(|at| a.is(at, "noack"))),
        summary: "Delivers new entries to a consumer of a group, waiting for some if there are none; or shows those that it has.",
        complexity: "O(N) for N entries in the reply, with CLAIM O(P) for P pending ones; XADD takes O(M) for M clients that wait",
        arity: -7,
        flags: Flags::WRITE.with(Flags::BLOCKING),
        keys: &[KeySpec::first_half_after("STREAMS", 4, READ)],
        find_keys: Some(find_keys),
        args: &[
            Arg::new(
                "group_consumer",
                ArgKind::Block(&[Arg::new("group", ArgKind::String), Arg::new("consumer", ArgKind::String)]),
            )
            .renamed("group-block")
            .token("GROUP"),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            MAXCOUNT,
            MAXSIZE,
            Arg::new("milliseconds", ArgKind::Integer).token("BLOCK").flags(ArgFlags::OPTIONAL),
            Arg::new("min-idle-time", ArgKind::Integer).token("CLAIM").flags(ArgFlags::OPTIONAL).since("8.4.0"),
            Arg::new("noack", ArgKind::PureToken).token("NOACK").flags(ArgFlags::OPTIONAL),
            Arg::new("streams", STREAMS).token("STREAMS"),
        ],
        history: &[("8.4.0", "Option `CLAIM`."), LIMITS_ADDED],
        ..OF_CONSUMERS
    },
    run: xreadgroup,
};

fn xreadgroup(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let reading = Reading::of(x, a, true)?;
    let (group, consumer) = reading.group.unwrap_or_default();
    let mut wanted = Vec::with_capacity(reading.keys.len());
    for (name, id) in reading.keys.iter().zip(reading.ids.iter()) {
        if !x.may_serve(name) {
            continue;
        }
        let key = x.key(name);
        check_group(x, &key, group)?;
        wanted.push((key, match id {
            b"$" => {
                return Err(Error::Text(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                     specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
                ));
            }
            b"+" => {
                return Err(Error::Text(
                    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
                     specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
                ));
            }
            b">" => None,
            // The maximum id is a synonym for `>`.
            _ => Some(parse_id(id, 0)?).filter(|id| *id != StreamId::MAX),
        }));
    }
    if wanted.len() > 1 {
        let mut repeats = x.repeats();
        wanted.iter().try_for_each(|(key, after)| repeats.admit(key.bytes, || redelivered_bytes(x, &reading, key, *after)))?;
    }
    let at = r.deferred();
    let now = x.now;
    let mut allowance = reading.allowance(x);
    let mut streams = 0;
    let (version, is_eager) = (x.settings().version, x.has(Change::ConsumerAtFirstRead));
    for (key, after) in wanted {
        if !allowance.begin_stream(r) {
            break;
        }
        x.count_reading(&key);
        let Some((log, of)) = group_mut(x, &key, group)? else { continue };
        let has_idle = reading.claim_idle_ms.is_some_and(|idle_ms| after.is_none() && of.has_idle(log, now, idle_ms));
        if after.is_none() && log.newest() <= of.last_id && !has_idle {
            if is_eager || of.find(consumer).is_some() {
                Done { has_consumer: consumer_of(of, consumer, now).1, ..Done::default() }.tell(x, &key, group, consumer);
            }
            continue;
        }
        streams += 1;
        write_key(r, key.bytes);
        let (id, is_new) = consumer_of(of, consumer, now);
        let done =
            match after {
                Some(after) => write_history(r, log, of, id, after, &mut allowance, now),
                None => Delivery { consumer: id, now, no_ack: reading.no_ack, claim_idle_ms: reading.claim_idle_ms, version }
                    .run(r, log, of, &mut allowance),
            };
        x.changed_quietly(&key, u64::from(after.is_none() || !is_eager || !done.claims.is_empty()));
        Done { has_consumer: is_new, no_ack: reading.no_ack, ..done }.tell(x, &key, group, consumer);
    }
    reading.finish(x, r, at, streams);
    Ok(())
}

/// Fails if the key has no such group. For a client that was blocked, the error says what has changed.
fn check_group(x: &mut Exec<'_>, key: &Key<'_>, group: &[u8]) -> CommandResult {
    let is_served = x.is_served() && !x.has(Change::BlockedRunsAgain);
    x.count_reading(key);
    match x.peek(key) {
        Some(Value::Stream(stream)) if stream.groups.contains_key(group) => Ok(()),
        Some(Value::Stream(_)) if is_served => {
            Err(Error::Text("NOGROUP the consumer group this client was blocked on no longer exists"))
        }
        _ if is_served => Err(Error::Text("UNBLOCKED the stream key no longer exists")),
        None | Some(Value::Stream(_)) => {
            Err(no_group("NOGROUP No such key '", key.bytes, "' or consumer group '", group, "' in XREADGROUP with GROUP option"))
        }
        Some(_) => Err(Error::WrongType),
    }
}

/// Delivers new entries to a consumer, preceded with CLAIM by idle pending ones.
struct Delivery {
    consumer: ConsumerId,
    now: i64,
    no_ack: bool,
    claim_idle_ms: Option<i64>,
    version: Version,
}

impl Delivery {
    fn run(&self, r: &mut Reply<'_>, log: &Log, group: &mut Group, allowance: &mut Allowance) -> Done {
        let (at, before, mut done) = (r.deferred(), group.last_id, Done::default());
        self.claim(r, log, group, allowance, &mut done);
        for entry in log.range(group.last_id.next().unwrap_or(StreamId::MAX), StreamId::MAX).take(allowance.entries_left()) {
            if !allowance.take(r) {
                break;
            }
            group.reads(entry.id, log, self.version);
            match self.claim_idle_ms {
                None => write_entry(r, &entry),
                Some(_) => write_delivered(r, &entry, 0, 0),
            }
            if !self.no_ack {
                let pending = Pending { id: entry.id, delivered_ms: self.now, deliveries: 1, consumer: self.consumer };
                group.set_pending(pending);
                done.claims.push((pending, group.last_id));
            }
        }
        group.consumer_mut(self.consumer).active_ms = Some(self.now);
        // A redis-server does not count the entries of a replayed claim as read.
        let is_told = self.no_ack || (group.last_id != before && self.version.has(Change::StreamLag));
        done.read = is_told.then_some((group.last_id, group.entries_read));
        r.finish(at, Aggregate::Array, allowance.taken_of_stream());
        done
    }

    /// With CLAIM, redelivers the entries that have been idle long enough, oldest delivery first.
    fn claim(&self, r: &mut Reply<'_>, log: &Log, group: &mut Group, allowance: &mut Allowance, done: &mut Done) {
        let Some(idle_ms) = self.claim_idle_ms else { return };
        for id in group.take_idle(log, self.now, idle_ms, allowance.entries_left()) {
            let (Some(entry), Some(before)) = (log.get(id), group.pending().get(id).copied()) else { continue };
            if !allowance.take(r) {
                break;
            }
            write_delivered(r, &entry, self.now.wrapping_sub(before.delivery_time()), before.delivery_count());
            let deliveries = before.deliveries.saturating_add(1);
            let pending = Pending { delivered_ms: self.now, deliveries, consumer: self.consumer, ..before };
            group.set_pending(pending);
            done.claims.push((pending, group.last_id));
        }
    }
}

/// About how many bytes XREADGROUP may repeat when it reads a key once more. New entries count, as the first read makes them pending.
fn redelivered_bytes(x: &Exec<'_>, reading: &Reading<'_>, key: &Key<'_>, after: Option<StreamId>) -> usize {
    let redelivers = after.is_some() || reading.claim_idle_ms.is_some();
    let Some(Value::Stream(stream)) = x.looked_up(key).filter(|_| redelivers) else { return 0 };
    let Some(group) = reading.group.and_then(|(name, _)| stream.groups.get(name)) else { return 0 };
    let pending = group.pending_from(after.unwrap_or_default(), None);
    let old = pending.map(|pending| stream.log.get(pending.id).map_or(ENTRY_FRAME_BYTES, reply_bytes));
    let new = stream.log.range(group.last_id.next().unwrap_or(StreamId::MAX), StreamId::MAX).map(reply_bytes);
    old.take(reading.most(x)).chain(new.take(reading.most(x))).sum()
}

/// About what a reply adds to an entry, with its id, and to each field.
const ENTRY_FRAME_BYTES: usize = 32;
const FIELD_FRAME_BYTES: usize = 14;

fn reply_bytes(entry: Entry<'_>) -> usize {
    ENTRY_FRAME_BYTES + entry.fields().map(|(name, value)| name.len() + value.len() + FIELD_FRAME_BYTES).sum::<usize>()
}

/// Writes an entry with its idle time (milliseconds) and delivery count.
fn write_delivered(r: &mut Reply<'_>, entry: &Entry<'_>, idle_ms: i64, deliveries: i64) {
    r.array(4);
    write_content(r, entry);
    r.integer(idle_ms);
    r.integer(deliveries);
}

/// Redelivers a consumer's own pending entries after `after`. Replicas and files get the new delivery counts, unlike those of
/// redis-server.
fn write_history(
    r: &mut Reply<'_>,
    log: &Log,
    group: &mut Group,
    consumer: ConsumerId,
    after: StreamId,
    allowance: &mut Allowance,
    now: i64,
) -> Done {
    let from = after.next().unwrap_or_default();
    let pending: Vec<Pending> = group.pending_from(from, Some(consumer)).take(allowance.entries_left()).copied().collect();
    let at = r.deferred();
    let mut done = Done::default();
    for pending in pending {
        if !allowance.take(r) {
            break;
        }
        match log.get(pending.id) {
            Some(entry) => {
                write_entry(r, &entry);
                let pending = Pending { delivered_ms: now, deliveries: pending.deliveries.saturating_add(1), ..pending };
                group.set_pending(pending);
                done.claims.push((pending, group.last_id));
            }
            None => {
                r.array(2);
                write_id(r, pending.id);
                r.null_array();
            }
        }
    }
    r.finish(at, Aggregate::Array, allowance.taken_of_stream());
    done
}

pub(crate) static XACK: ShardCommand = Command {
    spec: Spec {
        name: "xack",
        summary: "Acknowledges entries: they are not pending any more.",
        complexity: "O(1) for each entry",
        arity: -4,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("group", ArgKind::String),
            Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE),
        ],
        ..OF_CONSUMERS
    },
    run: xack,
};

fn xack(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    x.count_reading(&key);
    let Some((_, group)) = group_mut(x, &key, a.at(2))? else {
        r.integer(0);
        return Ok(());
    };
    let ids = a.from(3).iter().map(|id| parse_id(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let acknowledged = ids.into_iter().filter_map(|id| group.acknowledge(id)).count();
    x.changed_quietly(&key, acknowledged as u64);
    r.integer(acknowledged as i64);
    Ok(())
}

pub(crate) static XPENDING: ShardCommand = Command {
    spec: Spec {
        name: "xpending",
        summary: "Shows which entries of a group are pending.",
        complexity: "O(N) for N entries that are looked at; the summary O(M) for M consumers",
        arity: -3,
        flags: Flags::READONLY,
        keys: &[KeySpec::one(1, READ)],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("group", ArgKind::String),
            Arg::new(
                "filters",
                ArgKind::Block(&[
                    Arg::new("min-idle-time", ArgKind::Integer).token("IDLE").flags(ArgFlags::OPTIONAL).since("6.2.0"),
                    Arg::new("start", ArgKind::String),
                    Arg::new("end", ArgKind::String),
                    Arg::new("count", ArgKind::Integer),
                    Arg::new("consumer", ArgKind::String).flags(ArgFlags::OPTIONAL),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
        ],
        history: &[("6.2.0", "Option `IDLE`, and `(` for the ends of an interval.")],
        ..OF_CONSUMERS
    },
    run: xpending,
};

fn xpending(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (mut at, mut idle_min) = (3, 0);
    if a.len() != 3 && !(6..=9).contains(&a.len()) {
        return Err(Error::Syntax);
    }
    if a.len() > 3 && a.is(3, "idle") {
        idle_min = integer(a.at(4))?;
        if a.len() < 8 {
            return Err(Error::Syntax);
        }
        at = 5;
    }
    let filter = match a.len() {
        3 => None,
        _ => {
            let most = count(a.at(at + 2))?;
            Some((parse_start(a.at(at))?, parse_end(a.at(at + 1))?, most, a.get(at + 3)))
        }
    };
    let (key, now) = (x.key(a.at(1)), x.now);
    let group = x.stream(&key)?.and_then(|stream| stream.groups.get(a.at(2)));
    let group = group.ok_or_else(|| no_key_or_group(key.bytes, a.at(2)))?;
    let Some((start, end, most, name)) = filter else {
        write_summary(r, group);
        return Ok(());
    };
    let consumer = name.and_then(|name| group.find(name));
    if name.is_some() && consumer.is_none() {
        r.array(0);
        return Ok(());
    }
    let (at, mut written) = (r.deferred(), 0);
    let all = group.pending_from(start, consumer).take_while(|pending| pending.id <= end);
    for pending in all.filter(|pending| idle_min == 0 || pending.is_idle(now, idle_min)).take(most) {
        r.array(4);
        write_id(r, pending.id);
        r.bulk(group.owner(pending));
        r.integer(if pending.is_released() { -1 } else { now.wrapping_sub(pending.delivered_ms).max(0) });
        r.integer(pending.delivery_count());
        written += 1;
    }
    r.finish(at, Aggregate::Array, written);
    Ok(())
}

fn write_summary(r: &mut Reply<'_>, group: &Group) {
    let pending = group.pending();
    r.array(4);
    r.integer(pending.len() as i64);
    let (Some(first), Some(last)) = (pending.first(), pending.last()) else {
        r.null();
        r.null();
        r.null_array();
        return;
    };
    write_id(r, first.id);
    write_id(r, last.id);
    let busy = group.consumers().map(|(_, consumer)| consumer).filter(|consumer| consumer.pending() > 0);
    r.array(busy.clone().count());
    for consumer in busy {
        r.array(2);
        r.bulk(&consumer.name);
        r.bulk_integer(consumer.pending() as i64);
    }
}

pub(crate) static XCLAIM: ShardCommand = Command {
    spec: Spec {
        name: "xclaim",
        summary: "Gives pending entries to another consumer.",
        complexity: "O(log N) for N pending entries, for each that is claimed",
        arity: -6,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("group", ArgKind::String),
            Arg::new("consumer", ArgKind::String),
            Arg::new("min-idle-time", ArgKind::String),
            Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE),
            Arg::new("ms", ArgKind::Integer).token("IDLE").flags(ArgFlags::OPTIONAL),
            Arg::new("unix-time-milliseconds", ArgKind::UnixTime).token("TIME").flags(ArgFlags::OPTIONAL),
            Arg::new("count", ArgKind::Integer).token("RETRYCOUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("force", ArgKind::PureToken).token("FORCE").flags(ArgFlags::OPTIONAL),
            Arg::new("justid", ArgKind::PureToken).token("JUSTID").flags(ArgFlags::OPTIONAL),
            Arg::new("id", ArgKind::String).renamed("lastid").token("LASTID").flags(ArgFlags::OPTIONAL),
        ],
        ..OF_CONSUMERS
    },
    run: xclaim,
};

/// How entries are claimed.
struct Claim<'a> {
    consumer: &'a [u8],
    now: i64,
    /// Minimum idle time of a claimed entry, in milliseconds.
    idle_min: i64,
    /// The delivery time to record, in milliseconds since 1970.
    delivered_ms: i64,
    /// The delivery count to record. `None`: increment it, unless `only_ids` is set.
    deliveries: Option<u32>,
    /// FORCE: also claim entries that are not pending.
    forced: bool,
    only_ids: bool,
    last_id: StreamId,
}

impl<'a> Claim<'a> {
    fn new(consumer: &'a [u8], idle_min: i64, now: i64) -> Self {
        let last_id = StreamId::MIN;
        Claim { consumer, now, idle_min, delivered_ms: now, deliveries: None, forced: false, only_ids: false, last_id }
    }

    /// Reads the options of XCLAIM.
    fn parse(&mut self, a: Args<'_>) -> CommandResult {
        let number = |at: usize, option: &str| {
            integer(a.at(at)).map_err(|_| Error::Owned(format!("ERR Invalid {option} option argument for XCLAIM")))
        };
        let mut at = 0;
        while at < a.len() {
            let value_at = at + 1;
            if a.is(at, "force") {
                self.forced = true;
            } else if a.is(at, "justid") {
                self.only_ids = true;
            } else if value_at < a.len() && ["idle", "time", "retrycount", "lastid"].iter().any(|option| a.is(at, option)) {
                if a.is(at, "idle") {
                    self.delivered_ms = self.now.wrapping_sub(number(value_at, "IDLE")?);
                } else if a.is(at, "time") {
                    self.delivered_ms = number(value_at, "TIME")?;
                } else if a.is(at, "retrycount") {
                    let count = number(value_at, "RETRYCOUNT")?;
                    self.deliveries = (count >= 0).then(|| u32::try_from(count).unwrap_or(u32::MAX));
                } else {
                    self.last_id = parse_id(a.at(value_at), 0)?;
                }
                at += 1;
            } else {
                return Err(Error::repeating("ERR Unrecognized XCLAIM option '", a.at(at), "'"));
            }
            at += 1;
        }
        Ok(())
    }

    /// Claims an entry and writes it. False: it is not claimed.
    fn run(&self, r: &mut Reply<'_>, log: &Log, group: &mut Group, id: StreamId, done: &mut Done) -> bool {
        let pending = group.pending().get(id).copied();
        let Some(entry) = log.get(id) else {
            // A deleted entry cannot be delivered any more.
            done.claims.extend(group.acknowledge(id).map(|pending| (pending, group.last_id)));
            return false;
        };
        let is_busy = |pending: Pending| self.idle_min > 0 && !pending.is_idle(self.now, self.idle_min);
        if pending.map_or(!self.forced, is_busy) {
            return false;
        }
        let (consumer, is_new) = consumer_of(group, self.consumer, self.now);
        done.has_consumer |= is_new;
        group.consumer_mut(consumer).active_ms = Some(self.now);
        let before = pending.map_or(1, |pending| pending.deliveries);
        let deliveries = self.deliveries.unwrap_or(before.saturating_add(u32::from(!self.only_ids)));
        let pending = Pending { id, delivered_ms: self.delivered_ms, deliveries, consumer };
        group.set_pending(pending);
        done.claims.push((pending, group.last_id));
        if self.only_ids {
            write_id(r, id)
        } else {
            write_entry(r, &entry)
        }
        true
    }
}

fn xclaim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let mut repeats = x.repeats();
    let (key, now, is_replayed, version) = (x.key(a.at(1)), x.now, x.is_replayed(), x.settings().version);
    x.count_reading(&key);
    let (log, group) = group_mut(x, &key, a.at(2))?.ok_or_else(|| no_key_or_group(key.bytes, a.at(2)))?;
    let idle_min = integer(a.at(4)).map_err(|_| Error::Text("ERR Invalid min-idle-time argument for XCLAIM"))?;
    let ids: Vec<StreamId> = a.from(5).iter().map_while(|id| parse_id(id, 0).ok()).collect();
    let (mut claim, mut done) = (Claim::new(a.at(3), idle_min, now), Done::default());
    claim.parse(a.from(5 + ids.len()))?;
    if !claim.only_ids {
        ids.iter().try_for_each(|id| repeats.admit(id.to_bytes(), || log.get(*id).map_or(0, reply_bytes)))?;
    }
    // A replayed time may lie in the future, as the origin's clock may be ahead of this one.
    if claim.delivered_ms < 0 || claim.delivered_ms > now && !is_replayed {
        claim.delivered_ms = now;
    }
    let has_read = claim.last_id > group.last_id;
    if has_read && is_replayed {
        // The origin delivered this entry, so the group has read one more.
        group.reads(claim.last_id, log, version);
    } else if has_read {
        group.last_id = claim.last_id;
    }
    let (at, mut written) = (r.deferred(), 0);
    for id in ids {
        written += usize::from(claim.run(r, log, group, id, &mut done));
    }
    // Replaying a claim counts its entry as read, which a client's LASTID does not.
    done.read = (has_read && (done.claims.is_empty() || !is_replayed)).then_some((group.last_id, group.entries_read));
    r.finish(at, Aggregate::Array, written);
    claimed(x, &key, a, done);
    Ok(())
}

/// Ends XCLAIM and XAUTOCLAIM.
fn claimed(x: &mut Exec<'_>, key: &Key<'_>, a: Args<'_>, mut done: Done) {
    let now = x.now;
    if x.has(Change::ConsumerAtFirstRead)
        && let Ok(Some((_, group))) = group_mut(x, key, a.at(2))
    {
        done.has_consumer |= consumer_of(group, a.at(3), now).1;
    }
    let changes = done.claims.len().max(usize::from(done.read.is_some()));
    x.changed_quietly(key, changes as u64);
    done.tell(x, key, a.at(2), a.at(3));
}

pub(crate) static XAUTOCLAIM: ShardCommand = Command {
    spec: Spec {
        name: "xautoclaim",
        since: "6.2.0",
        summary: "Gives a consumer entries that have been pending for long.",
        complexity: "O(N) for N entries that are claimed or looked at",
        arity: -6,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("group", ArgKind::String),
            Arg::new("consumer", ArgKind::String),
            Arg::new("min-idle-time", ArgKind::String),
            Arg::new("start", ArgKind::String),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("justid", ArgKind::PureToken).token("JUSTID").flags(ArgFlags::OPTIONAL),
        ],
        history: &[("7.0.0", "The reply also has the ids of entries that were deleted.")],
        ..OF_CONSUMERS
    },
    run: xautoclaim,
};

/// XAUTOCLAIM scans this many pending entries for each one that it may claim.
const LOOKS_PER_CLAIM: usize = 10;
/// More than this is refused as a count.
const COUNT_MAX: i64 = i64::MAX / 16;

fn xautoclaim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let (key, now) = (x.key(a.at(1)), x.now);
    x.count_reading(&key);
    let idle_min = integer(a.at(4)).map_err(|_| Error::Text("ERR Invalid min-idle-time argument for XAUTOCLAIM"))?;
    let (start, mut most, mut only_ids, mut at) = (parse_start(a.at(5))?, 100, false, 6);
    while at < a.len() {
        if a.is(at, "count") && at + 1 < a.len() {
            at += 1;
            let count = integer(a.at(at)).ok().filter(|count| (1..=COUNT_MAX).contains(count));
            most = count.ok_or(Error::Text("ERR COUNT must be > 0"))? as usize;
        } else if a.is(at, "justid") {
            only_ids = true;
        } else {
            return Err(Error::Syntax);
        }
        at += 1;
    }
    let (log, group) = group_mut(x, &key, a.at(2))?.ok_or_else(|| no_key_or_group(key.bytes, a.at(2)))?;
    let claim = Claim { only_ids, ..Claim::new(a.at(3), idle_min, now) };
    let (mut done, mut deleted, mut claims, mut body) = (Done::default(), Vec::new(), 0, Vec::new());
    let (mut next, mut looks) =
        (group.pending_from(start, None).next().map(|pending| pending.id), most.saturating_mul(LOOKS_PER_CLAIM));
    let mut entries = Reply::new(&mut body, r.resp3);
    while let Some(id) = next.filter(|_| looks > 0 && claims + deleted.len() < most) {
        looks -= 1;
        if log.get(id).is_none() {
            deleted.push(id);
        }
        claims += usize::from(claim.run(&mut entries, log, group, id, &mut done));
        next = id.next().and_then(|after| group.pending_from(after, None).next()).map(|pending| pending.id);
    }
    r.array(3);
    write_id(r, next.unwrap_or_default());
    r.array(claims);
    r.encoded(&body);
    r.array(deleted.len());
    deleted.into_iter().for_each(|id| write_id(r, id));
    claimed(x, &key, a, done);
    Ok(())
}
