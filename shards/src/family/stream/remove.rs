//! Deleting entries with regard to the groups that still need them: the options KEEPREF, DELREF and ACKED, XDELEX and XACKDEL.
//!
//! Replicas and files get an XACK for each group and an XDEL, which older servers understand. XDEL also updates the greatest
//! deleted id, so trimming with DELREF or ACKED updates it too, unlike in Redis.

use super::{integer, parse_id};
use crate::command::{AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, KeyAccess, KeySpec, Spec};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::Key;
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::value::Stream;
use crate::value::stream::{Keep, References, StreamId};

/// The options in COMMAND DOCS.
pub(super) const REFERENCES: Arg = Arg::new(
    "condition",
    ArgKind::OneOf(&[
        Arg::new("keepref", ArgKind::PureToken).token("KEEPREF"),
        Arg::new("delref", ArgKind::PureToken).token("DELREF"),
        Arg::new("acked", ArgKind::PureToken).token("ACKED"),
    ]),
)
.flags(ArgFlags::OPTIONAL);

/// Reads the option at `at`.
pub(super) fn parse_references(a: Args<'_>, at: usize) -> Option<References> {
    let options = [("keepref", References::Keep), ("delref", References::Remove), ("acked", References::Respect)];
    options.into_iter().find(|(name, _)| a.is(at, name)).map(|(_, references)| references)
}

/// The entries deleted individually from a stream.
#[derive(Default)]
pub(super) struct Removed {
    pub ids: Vec<StreamId>,
    /// Pending entries that are acknowledged, with their groups.
    acknowledged: Vec<(Box<[u8]>, StreamId)>,
}

impl Removed {
    /// Deletes an entry unless its group references forbid it. `None`: they forbid it. `Some(false)`: there is no such entry.
    fn delete(&mut self, stream: &mut Stream, id: StreamId, references: References) -> Option<bool> {
        if !stream.release(id, references, |group| self.acknowledged.push((group.into(), id))) {
            return None;
        }
        let is_gone = stream.log.delete(id);
        self.ids.extend(is_gone.then_some(id));
        Some(is_gone)
    }

    /// Removes the oldest entries that the groups allow to be deleted. As in Redis, entries that must stay are skipped, but the
    /// search ends with the first block that is not entirely beyond the threshold (before it, with `whole_blocks`). A non-zero
    /// `limit` stops it before a block that would take the total above `limit` entries.
    pub(crate) fn trim(stream: &mut Stream, keep: Keep, references: References, whole_blocks: bool, limit: u64) -> Removed {
        let mut removed = Removed::default();
        let blocks = superfluous(stream, keep, whole_blocks);
        let is_enough = |stream: &Stream| matches!(keep, Keep::Newest(count) if stream.log.len() as u64 <= count);
        for block in blocks {
            if limit != 0 && (removed.ids.len() + block.len()) as u64 > limit {
                break;
            }
            for id in block {
                if is_enough(stream) {
                    return removed;
                }
                removed.delete(stream, id, references);
            }
        }
        removed
    }

    /// Records the effects: an XACK for each group, then XDEL.
    pub(crate) fn give_effects(mut self, x: &mut Exec<'_>, key: &Key<'_>) {
        x.effect_is_not_own_text();
        if !x.wants_effects() {
            return;
        }
        self.acknowledged.sort_unstable();
        for group in self.acknowledged.chunk_by(|one, next| one.0 == next.0) {
            let ids = group.iter().map(|(_, id)| *id).collect::<Vec<_>>();
            effect_on(x, &[b"XACK", key.bytes, &group[0].0], &ids);
        }
        effect_on(x, &[b"XDEL", key.bytes], &self.ids);
    }
}

/// Maximum number of ids in one effect command.
const IDS_PER_COMMAND: usize = 1000;

fn effect_on(x: &mut Exec<'_>, command: &[&[u8]], ids: &[StreamId]) {
    for ids in ids.chunks(IDS_PER_COMMAND) {
        let texts: Vec<_> = ids.iter().map(|id| id.text()).collect();
        x.effect(&command.iter().copied().chain(texts.iter().map(|text| &**text)).collect::<Vec<_>>());
    }
}

/// The ids to trim, by block: all blocks entirely beyond the threshold and, unless `whole_blocks` is set, the candidates in the
/// next block.
fn superfluous(stream: &Stream, keep: Keep, whole_blocks: bool) -> Vec<Vec<StreamId>> {
    let (mut left, mut blocks) = (stream.log.len() as u64, Vec::new());
    for block in stream.log.blocks() {
        let ids = block.entries().map(|entry| entry.id);
        let (ids, is_whole): (Vec<_>, _) = match keep {
            Keep::Newest(count) if left <= count => break,
            Keep::Newest(count) => (ids.collect(), left - block.len() as u64 >= count),
            Keep::From(id) => (ids.take_while(|one| *one < id).collect(), block.last() < id),
        };
        if !is_whole && whole_blocks {
            break;
        }
        left -= block.len() as u64;
        blocks.push(ids);
        if !is_whole {
            break;
        }
    }
    blocks
}

/// The options of XDELEX and XACKDEL.
struct Options<'a> {
    references: References,
    ids: Args<'a>,
}

impl<'a> Options<'a> {
    fn parse(a: Args<'a>, mut at: usize) -> Result<Self, Error> {
        let (mut references, mut ids) = (None, None);
        while at < a.len() {
            if let Some(given) = parse_references(a, at).filter(|_| references.is_none()) {
                references = Some(given);
                at += 1;
            } else if a.is(at, "ids") && at + 1 < a.len() {
                let count = integer(a.at(at + 1)).ok().and_then(|count| usize::try_from(count).ok()).filter(|count| *count > 0);
                let count = count.ok_or(Error::Text("ERR Number of IDs must be a positive integer"))?;
                if count > a.len() - at - 2 {
                    return Err(Error::Text("ERR The `numids` parameter must match the number of arguments"));
                }
                ids = Some(a.slice(at + 2, at + 2 + count));
                at += 2 + count;
            } else {
                return Err(Error::Syntax);
            }
        }
        let ids = ids.ok_or(Error::Text("ERR IDS option is required"))?;
        Ok(Options { references: references.unwrap_or_default(), ids })
    }

    fn ids(&self) -> Result<Vec<StreamId>, Error> {
        self.ids.iter().map(|id| parse_id(id, 0)).collect()
    }

    /// Answers that none of the entries is there.
    fn write_none(&self, r: &mut Reply<'_>) -> CommandResult {
        r.array(self.ids.len());
        (0..self.ids.len()).for_each(|_| r.integer(NOT_THERE));
        Ok(())
    }
}

/// What XDELEX and XACKDEL answer for an entry.
const NOT_THERE: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// Finishes XDELEX and XACKDEL: replies, and reports the changes, event and effects.
fn finish(x: &mut Exec<'_>, key: &Key<'_>, r: &mut Reply<'_>, results: &[i64], removed: Removed) {
    r.array(results.len());
    results.iter().for_each(|result| r.integer(*result));
    if removed.ids.is_empty() {
        x.changed_quietly(key, removed.acknowledged.len() as u64);
    } else {
        x.event(NotifyFlags::STREAM, "xdel", key);
        x.changed_by(key, (removed.ids.len() + removed.acknowledged.len()) as u64);
    }
    removed.give_effects(x, key);
}

const IDS: Arg = Arg::new(
    "ids",
    ArgKind::Block(&[Arg::new("numids", ArgKind::Integer), Arg::new("id", ArgKind::String).flags(ArgFlags::MULTIPLE)]),
)
.token("IDS");

pub(crate) static XDELEX: ShardCommand = Command {
    spec: Spec {
        name: "xdelex",
        group: Group::Stream,
        since: "8.2.0",
        summary: "Removes entries by their ids, with regard to the groups that need them.",
        complexity: "O(G) for each entry, with G groups",
        arity: -5,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), REFERENCES, IDS],
        ..Spec::DEFAULT
    },
    run: xdelex,
};

fn xdelex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let stream = x.stream_mut(&key)?;
    let options = Options::parse(a, 2)?;
    let Some(stream) = stream else { return options.write_none(r) };
    let (mut removed, mut results) = (Removed::default(), Vec::new());
    for id in options.ids()? {
        results.push(match removed.delete(stream, id, options.references) {
            None => STILL_NEEDED,
            Some(true) => DELETED,
            Some(false) => NOT_THERE,
        });
    }
    finish(x, &key, r, &results, removed);
    Ok(())
}

pub(crate) static XACKDEL: ShardCommand = Command {
    spec: Spec {
        name: "xackdel",
        group: Group::Stream,
        since: "8.2.0",
        summary: "Acknowledges entries and removes them.",
        complexity: "O(G) for each entry, with G groups",
        arity: -6,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STREAM,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::UPDATE).with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("group", ArgKind::String), REFERENCES, IDS],
        ..Spec::DEFAULT
    },
    run: xackdel,
};

fn xackdel(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    x.count_reading(&key);
    let stream = x.stream_mut(&key)?;
    let options = Options::parse(a, 3)?;
    let name = a.at(2);
    let Some(stream) = stream.filter(|stream| stream.groups.contains_key(name)) else { return options.write_none(r) };
    let (mut removed, mut results) = (Removed::default(), Vec::new());
    for id in options.ids()? {
        let is_pending = stream.groups.get_mut(name).and_then(|group| group.acknowledge(id)).is_some();
        results.push(if !is_pending {
            NOT_THERE
        } else {
            removed.acknowledged.push((name.into(), id));
            // An entry that was deleted before counts as deleted now.
            if removed.delete(stream, id, options.references).is_some() { DELETED } else { STILL_NEEDED }
        });
    }
    finish(x, &key, r, &results, removed);
    Ok(())
}
