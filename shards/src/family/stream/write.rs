//! Adding and removing entries: XADD, XTRIM, XDEL, XSETID.

use super::produce::{self, IDMP, Message};
use super::remove::{REFERENCES, Removed, parse_references};
use super::{INVALID_ID, integer, parse_id, parse_part};
use crate::Change;
use crate::codec::listpack::{DISPUTED_BYTES_MIN, is_disputed};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Expiry, Key, NewValue};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::{Image, Recorder};
use crate::value::item::Item;
use crate::value::stream::block::ENTRY_BYTES_MAX;
use crate::value::stream::{BlockLimits, Keep, Log, References, StreamId};
use crate::value::{Object, Stream};
use std::ops::Range;

/// How a stream is trimmed, for COMMAND DOCS.
const TRIM: [Arg; 4] = [
    Arg::new(
        "strategy",
        ArgKind::OneOf(&[
            Arg::new("maxlen", ArgKind::PureToken).token("MAXLEN"),
            Arg::new("minid", ArgKind::PureToken).token("MINID").since("6.2.0"),
        ]),
    ),
    Arg::new(
        "operator",
        ArgKind::OneOf(&[
            Arg::new("equal", ArgKind::PureToken).token("="),
            Arg::new("approximately", ArgKind::PureToken).token("~"),
        ]),
    )
    .flags(ArgFlags::OPTIONAL),
    Arg::new("threshold", ArgKind::String),
    Arg::new("count", ArgKind::Integer).token("LIMIT").flags(ArgFlags::OPTIONAL).since("6.2.0"),
];

const REFERENCES_ADDED: (&str, &str) = ("8.2.0", "Options `KEEPREF`, `DELREF` and `ACKED`.");

pub(crate) static XADD: ShardCommand = Command {
    spec: Spec {
        name: "xadd",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Adds an entry to a stream, making it if there is none.",
        complexity: "O(1); O(N) for N entries that are trimmed",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))
            .noted("UPDATE instead of INSERT because of the optional trimming feature")],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("nomkstream", ArgKind::PureToken).token("NOMKSTREAM").flags(ArgFlags::OPTIONAL).since("6.2.0"),
            REFERENCES,
            IDMP,
            Arg::new("trim", ArgKind::Block(&TRIM)).flags(ArgFlags::OPTIONAL),
            Arg::new(
                "id_or_auto",
                ArgKind::OneOf(&[
                    Arg::new("auto_id", ArgKind::PureToken).renamed("auto-id").token("*"),
                    Arg::new("id", ArgKind::String),
                ]),
            )
            .renamed("id-selector"),
            Arg::new("field_value", ArgKind::Block(&[Arg::new("field", ArgKind::String), Arg::new("value", ArgKind::String)]))
                .renamed("data")
                .flags(ArgFlags::MULTIPLE),
        ],
        history: &[
            ("6.2.0", "Options `NOMKSTREAM`, `MINID` and `LIMIT`."),
            ("7.0.0", "Ids of the form `<ms>-*`."),
            REFERENCES_ADDED,
            ("8.6.0", "Options `IDMP` and `IDMPAUTO`."),
        ],
        before_image: Some(|before, a| image_of_trim(before, a, true)),
        ..Spec::DEFAULT
    },
    run: xadd,
};

fn xadd(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(x, a, true)?;
    let fields = a.from(options.end + 1);
    if fields.len() < 2 || !fields.len().is_multiple_of(2) {
        return Err(Error::wrong_arity("xadd"));
    }
    if matches!(options.id, NewId::Given(StreamId::MIN)) {
        return Err(Error::Text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let bytes: usize = fields.iter().map(<[u8]>::len).sum();
    if bytes > ENTRY_BYTES_MAX {
        return Err(Error::Text("ERR Elements are too large to be stored"));
    }
    let (key, now, limits) = (x.key(a.at(1)), x.now, BlockLimits::new(x.settings()));
    let message = (!options.idmp.is_empty()).then(|| Message::new(a.slice(options.idmp.start, options.idmp.end), fields));
    // A replayed XADD (from a file or a primary) has an explicit id, unless it was a duplicate at its origin.
    if let (Some(message), NewId::Any) = (&message, options.id)
        && let Some(id) = message.repeats(x, &key)?.or(x.is_replayed().then_some(StreamId::MIN))
    {
        r.bulk(&id.text());
        return Ok(());
    }
    let add = |stream: &mut Stream| {
        let id = options.id.next(stream.log.last_id, now)?;
        let pairs = (0..fields.len()).step_by(2).map(|at| (Item::Bytes(fields.at(at)), Item::Bytes(fields.at(at + 1))));
        stream.log.push(id, pairs, &limits);
        Ok::<_, Error>((id, options.trim(stream)))
    };
    let (id, trimmed) = match x.stream_mut(&key)? {
        Some(stream) => add(stream)?,
        None if options.needs_stream => {
            r.null();
            return Ok(());
        }
        None => {
            let mut stream = Box::<Stream>::default();
            let added = add(&mut stream)?;
            x.store(&key, NewValue::Object(Object::Stream(stream)), Expiry::Clear);
            added
        }
    };
    if bytes >= DISPUTED_BYTES_MIN
        && fields.iter().any(|word| is_disputed(Item::Bytes(word)))
        && let Some(stream) = x.stream_mut(&key)?
    {
        stream.last_disputed = stream.last_disputed.max(id);
        x.database().list_version_14(&key);
    }
    message.map_or(Ok(()), |message| message.record(x, &key, id))?;
    r.bulk(&id.text());
    x.event(NotifyFlags::STREAM, "xadd", &key);
    if trimmed.count > 0 {
        x.event(NotifyFlags::STREAM, "xtrim", &key);
    }
    options.finish(x, a, &key, trimmed, Some(id));
    x.changed(&key);
    Ok(())
}

/// The id that a client wants for a new entry.
#[derive(Clone, Copy)]
enum NewId {
    Given(StreamId),
    /// The next sequence number within this millisecond.
    Of(u64),
    Any,
}

impl NewId {
    fn next(self, last: StreamId, now: i64) -> Result<StreamId, Error> {
        let Some(next) = last.next() else {
            return Err(Error::Text("ERR The stream has exhausted the last possible ID, unable to add more items"));
        };
        let id = match self {
            NewId::Given(id) => id,
            NewId::Of(ms) if ms == last.ms => StreamId::new(ms, next.seq),
            NewId::Of(ms) => StreamId::new(ms, 0),
            NewId::Any => next.max(StreamId::new(now.max(0) as u64, 0)),
        };
        let too_small = Error::Text("ERR The ID specified in XADD is equal or smaller than the target stream top item");
        if id > last { Ok(id) } else { Err(too_small) }
    }
}

/// The options of XADD and XTRIM.
struct Options {
    keep: Option<Keep>,
    /// Argument position of the threshold.
    threshold_at: usize,
    /// `~`: only whole blocks are removed.
    is_rough: bool,
    /// Entries to remove at most; 0: no limit.
    limit: u64,
    /// How to trim entries that groups still reference. `None`: not given, which means [`References::Keep`].
    references: Option<References>,
    references_at: Option<usize>,
    /// Argument positions of IDMP or IDMPAUTO and its values; empty if absent.
    idmp: Range<usize>,
    /// NOMKSTREAM
    needs_stream: bool,
    id: NewId,
    /// Where the options end; with XADD the position of the id.
    end: usize,
}

/// The result of a trim.
#[derive(Default)]
struct Trimmed {
    count: usize,
    /// Removed entries that are not freed yet.
    oldest: Log,
    /// The exact threshold that reproduces this trim.
    threshold: Vec<u8>,
    /// The entries deleted individually. `None`: the oldest entries were removed regardless of references.
    removed: Option<Removed>,
}

impl Options {
    fn parse(x: &Exec<'_>, a: Args<'_>, adds: bool) -> Result<Options, Error> {
        let (mut options, limit) = Options::read(a, adds, x.is_replayed())?;
        options.set_limit(x, limit, adds)?;
        Ok(options)
    }

    /// The options without their limit, and the argument of LIMIT.
    fn read(a: Args<'_>, adds: bool, is_replayed: bool) -> Result<(Options, Option<u64>), Error> {
        let mut options = Options {
            keep: None,
            threshold_at: 0,
            is_rough: false,
            limit: 0,
            references: None,
            references_at: None,
            idmp: 0..0,
            needs_stream: false,
            id: NewId::Any,
            end: 0,
        };
        let (mut at, mut limit) = (2, None);
        while at < a.len() {
            let has_more = at + 1 < a.len();
            if adds && a.at(at) == b"*" {
                break;
            } else if has_more && (a.is(at, "maxlen") || a.is(at, "minid")) {
                at = options.threshold(a, at)?;
            } else if has_more && a.is(at, "limit") {
                at += 1;
                limit = Some(u64::try_from(integer(a.at(at))?).map_err(|_| Error::Text("ERR The LIMIT argument must be >= 0."))?);
            } else if let Some(references) = parse_references(a, at).filter(|_| options.references.is_none()) {
                (options.references, options.references_at) = (Some(references), Some(at));
            } else if adds && a.is(at, "nomkstream") {
                options.needs_stream = true;
            } else if adds && let Some(idmp) = produce::parse_option(a, at, !options.idmp.is_empty())? {
                (at, options.idmp) = (idmp.end - 1, idmp);
            } else if adds {
                options.id = match a.at(at).strip_suffix(b"-*") {
                    Some(ms) => NewId::Of(parse_part(ms).ok_or(INVALID_ID)?),
                    None => NewId::Given(parse_id(a.at(at), 0)?),
                };
                if !options.idmp.is_empty() && !is_replayed {
                    return Err(Error::Text("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
                }
                break;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        options.end = at;
        Ok((options, limit))
    }

    /// Reads MAXLEN or MINID, which stands at `at`. Returns where its threshold is.
    fn threshold(&mut self, a: Args<'_>, at: usize) -> Result<usize, Error> {
        if self.keep.is_some() {
            return Err(Error::Text("ERR syntax error, MAXLEN and MINID options at the same time are not compatible"));
        }
        let operator = a.at(at + 1);
        let has_operator = at + 2 < a.len() && (operator == b"~" || operator == b"=");
        let threshold_at = at + 1 + usize::from(has_operator);
        (self.is_rough, self.threshold_at) = (has_operator && operator == b"~", threshold_at);
        self.keep = Some(if a.is(at, "maxlen") {
            let count = u64::try_from(integer(a.at(threshold_at))?);
            Keep::Newest(count.map_err(|_| Error::Text("ERR The MAXLEN argument must be >= 0."))?)
        } else {
            Keep::From(parse_id(a.at(threshold_at), 0)?)
        });
        Ok(threshold_at)
    }

    fn set_limit(&mut self, x: &Exec<'_>, limit: Option<u64>, adds: bool) -> Result<(), Error> {
        if self.keep.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(Error::Text("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"));
        }
        if self.keep.is_none() && !adds {
            return Err(Error::Text("ERR syntax error, XTRIM must be called with a trimming strategy"));
        }
        self.limit = match limit {
            _ if x.is_replayed() => 0,
            Some(_) if !self.is_rough => {
                return Err(Error::Text("ERR syntax error, LIMIT cannot be used without the special ~ option"));
            }
            Some(limit) => limit,
            None if !self.is_rough => 0,
            None => match x.settings().stream_node_max_entries as u64 {
                0 => LIMIT_WITHOUT_NODES,
                entries => entries.saturating_mul(LIMIT_NODES).min(LIMIT_MAX),
            },
        };
        Ok(())
    }

    fn trim(&self, stream: &mut Stream) -> Trimmed {
        let Some(keep) = self.keep else { return Trimmed::default() };
        if let Some(references) = self.references.filter(|references| *references != References::Keep) {
            let removed = Removed::trim(stream, keep, references, self.is_rough, self.limit);
            return Trimmed { count: removed.ids.len(), removed: Some(removed), ..Trimmed::default() };
        }
        let log = &mut stream.log;
        let oldest = if self.limit == 0 && log.len() > TRIMMED_AT_ONCE { log.take_oldest(keep) } else { Log::default() };
        let count = oldest.len() + log.trim(keep, self.is_rough, self.limit);
        let threshold = match keep {
            _ if !self.is_rough => Vec::new(),
            Keep::Newest(_) => log.len().to_string().into_bytes(),
            Keep::From(_) if log.is_empty() => StreamId::MAX.text().to_vec(),
            Keep::From(_) => log.first().text().to_vec(),
        };
        Trimmed { count, oldest, threshold, removed: None }
    }

    /// Frees the trimmed entries and records the effect. The effect has the generated id and an exact threshold. It keeps any
    /// LIMIT, which is ignored on replay, but omits the references option, which older servers do not know.
    fn finish(&self, x: &mut Exec<'_>, a: Args<'_>, key: &Key<'_>, trimmed: Trimmed, id: Option<StreamId>) {
        if !trimmed.oldest.is_empty() {
            x.shard.trash.discard_object(Object::Stream(Box::new(Stream { log: trimmed.oldest, ..Stream::default() })));
        }
        let new_id = id.filter(|_| !matches!(self.id, NewId::Given(_))).map(StreamId::text);
        if !x.wants_effects() || new_id.is_none() && !self.is_rough && self.references.is_none() {
            return;
        }
        let new_id = new_id.as_deref().or(a.get(self.end));
        if let Some(removed) = trimmed.removed {
            if let Some(id) = new_id {
                let (idmp, fields) = (a.slice(self.idmp.start, self.idmp.end), a.from(self.end + 1));
                x.effect(
                    &[&b"XADD"[..], key.bytes]
                        .into_iter()
                        .chain(idmp.iter())
                        .chain([id])
                        .chain(fields.iter())
                        .collect::<Vec<_>>(),
                );
            }
            return removed.give_effects(x, key);
        }
        let mut effect: Vec<&[u8]> = a.iter().collect();
        if let Some(id) = new_id {
            effect[self.end] = id;
        }
        if self.is_rough {
            effect[self.threshold_at - 1] = b"=";
            effect[self.threshold_at] = &trimmed.threshold;
        }
        if let Some(at) = self.references_at {
            effect.remove(at);
        }
        x.effect(&effect);
    }
}

/// If a stream has more entries than this, its trimmed entries are freed in slices.
const TRIMMED_AT_ONCE: usize = 100_000;
/// Default LIMIT of an approximate trim, in full nodes.
const LIMIT_NODES: u64 = 100;
/// Upper bound of the default LIMIT, in entries.
const LIMIT_MAX: u64 = 1_000_000;
/// Default LIMIT, in entries, if the number of entries per node is unlimited.
const LIMIT_WITHOUT_NODES: u64 = 10_000;

pub(crate) static XTRIM: ShardCommand = Command {
    spec: Spec {
        name: "xtrim",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Removes the oldest entries of a stream.",
        complexity: "O(N) for N entries that are removed",
        arity: -4,
        flags: Flags::WRITE,
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))],
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("trim", ArgKind::Block(&[TRIM[0], TRIM[1], TRIM[2], TRIM[3], REFERENCES])),
        ],
        history: &[("6.2.0", "Options `MINID` and `LIMIT`."), REFERENCES_ADDED],
        before_image: Some(|before, a| image_of_trim(before, a, false)),
        ..Spec::DEFAULT
    },
    run: xtrim,
};

fn image_of_trim(before: &mut Recorder<'_>, a: Args<'_>, adds: bool) -> Option<Image> {
    let (options, _) = Options::read(a, adds, false).ok()?;
    // These change groups or producers too.
    if options.references.unwrap_or_default() != References::Keep || !options.idmp.is_empty() {
        return None;
    }
    let log = before.log()?;
    before.blocks(options.keep.into_iter().flat_map(|keep| log.blocks_to_trim(keep, usize::from(adds))))
}

fn xtrim(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let options = Options::parse(x, a, false)?;
    let key = x.key(a.at(1));
    let trimmed = x.stream_mut(&key)?.map(|stream| options.trim(stream));
    let Some(trimmed) = trimmed.filter(|trimmed| trimmed.count > 0) else {
        r.integer(0);
        return Ok(());
    };
    r.integer(trimmed.count as i64);
    x.event(NotifyFlags::STREAM, "xtrim", &key);
    x.changed_by(&key, trimmed.count as u64);
    options.finish(x, a, &key, trimmed, None);
    Ok(())
}

pub(crate) static XDEL: ShardCommand = Command {
    spec: Spec {
        name: "xdel",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Removes entries by their ids.",
        complexity: "O(1) for each entry",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE)],
        before_image: Some(image_of_xdel),
        ..Spec::DEFAULT
    },
    run: xdel,
};

fn image_of_xdel(before: &mut Recorder<'_>, a: Args<'_>) -> Option<Image> {
    let log = before.log()?;
    before.blocks(a.from(2).iter().filter_map(|id| log.block_of(parse_id(id, 0).ok()?)))
}

fn xdel(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let Some(stream) = x.stream_mut(&key)? else {
        r.integer(0);
        return Ok(());
    };
    let ids = a.from(2).iter().map(|id| parse_id(id, 0)).collect::<Result<Vec<_>, _>>()?;
    let deleted = ids.into_iter().filter(|id| stream.log.delete(*id)).count();
    if deleted > 0 {
        x.event(NotifyFlags::STREAM, "xdel", &key);
        x.changed_by(&key, deleted as u64);
    }
    r.integer(deleted as i64);
    Ok(())
}

pub(crate) static XSETID: ShardCommand = Command {
    spec: Spec {
        name: "xsetid",
        group: Group::Stream,
        since: "5.0.0",
        summary: "Sets a stream's last id. For use by replication and files.",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE))],
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("last-id", ArgKind::String),
            Arg::new("entries_added", ArgKind::Integer)
                .renamed("entries-added")
                .token("ENTRIESADDED")
                .flags(ArgFlags::OPTIONAL)
                .since("7.0.0"),
            Arg::new("max_deleted_entry_id", ArgKind::String)
                .renamed("max-deleted-id")
                .token("MAXDELETEDID")
                .flags(ArgFlags::OPTIONAL)
                .since("7.0.0"),
        ],
        history: &[("7.0.0", "Options `ENTRIESADDED` and `MAXDELETEDID`.")],
        ..Spec::DEFAULT
    },
    run: xsetid,
};

fn xsetid(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let id = parse_id(a.at(2), 0)?;
    let (mut added, mut max_deleted) = (None, StreamId::MIN);
    for at in (3..a.len()).step_by(2) {
        let value = a.get(at + 1).ok_or(Error::Syntax)?;
        if a.is(at, "entriesadded") {
            added = Some(u64::try_from(integer(value)?).map_err(|_| Error::Text("ERR entries_added must be positive"))?);
        } else if a.is(at, "maxdeletedid") {
            max_deleted = parse_id(value, 0)?;
            // Redis 7.0's XSETID can bring a stream into this state, which its copy must have too.
            if id < max_deleted && !x.is_replayed() {
                return Err(Error::Text("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"));
            }
        } else {
            return Err(Error::Syntax);
        }
    }
    let (key, minds_deleted) = (x.key(a.at(1)), x.has(Change::SetIdMindsDeleted) && !x.is_replayed());
    let log = &mut x.stream_mut(&key)?.ok_or(Error::NoSuchKey)?.log;
    if minds_deleted && id < log.max_deleted_id {
        return Err(Error::Text("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id"));
    }
    if id < log.newest() {
        return Err(Error::Text("ERR The ID specified in XSETID is smaller than the target stream top item"));
    }
    if added.is_some_and(|added| added < log.len() as u64) {
        return Err(Error::Text("ERR The entries_added specified in XSETID is smaller than the target stream length"));
    }
    log.last_id = id;
    log.added = added.unwrap_or(log.added);
    if max_deleted != StreamId::MIN {
        log.max_deleted_id = max_deleted;
    }
    x.event(NotifyFlags::STREAM, "xsetid", &key);
    x.changed_quietly(&key, 1);
    r.ok();
    Ok(())
}
