//! CLUSTERSCAN (Valkey 9.1): the keys of a whole cluster, slot by slot.
//!
//! Clients send each cursor to the node that has its slot, as if it was a key:
//!
//! ```text
//! 0                           the beginning; the answer has the first cursor, and no keys
//! 0-{06S}-0                   the beginning of a slot, here of slot 0, on whichever node
//! 9a3f…-{06S}-21474836480     a position in a slot, on the node with this table layout; any other begins the slot anew
//! ```
//!
//! A call continues through the node's consecutive slots. These are spread over all cores: each core scans its own, and the reply
//! ends at the earliest position where a core stopped.

use super::cluster::{SPEC, of_cluster};
use crate::core::Core;
use crate::core::command::{Action, Call, Gather, NodeCommand};
use crate::exchange::ConnectionId;
use kvcluster::requests::slot;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, ArgsBuf, Command, KeyAccess};
use kvshard::family::generic::{ScanOptions, Scanned, SlotScan, scan_slots};
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::number::parse_u64;
use kvshard::{Args, Error, Flags, KeySpec, Reply, ShardId, Spec};
use std::sync::LazyLock;

pub(crate) static CLUSTERSCAN: NodeCommand = Command {
    spec: Spec {
        name: "clusterscan",
        since: "9.1.0",
        summary: "Lists the keys of the cluster piece by piece.",
        complexity: "O(N) where N is the number of elements returned.",
        arity: -2,
        flags: Flags::READONLY.with(Flags::TOUCHES_ARBITRARY_KEYS),
        acl: AclCategory::KEYSPACE,
        keys: &[KeySpec::one(1, KeyAccess::NOT_KEY)],
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        args: &[
            Arg::new("cursor", ArgKind::String),
            Arg::new("match-pattern", ArgKind::Pattern).token("MATCH").flags(ArgFlags::OPTIONAL),
            Arg::new("count", ArgKind::Integer).token("COUNT").flags(ArgFlags::OPTIONAL),
            Arg::new("type", ArgKind::String).token("TYPE").flags(ArgFlags::OPTIONAL),
            Arg::new("slot", ArgKind::Integer).token("SLOT").flags(ArgFlags::OPTIONAL),
        ],
        ..SPEC
    },
    run: cluster_scan,
};

/// Keys that a call examines at most, whatever COUNT says.
const COUNT_MAX: usize = 10_000;

/// The contents of a cursor, apart from its slot.
enum CursorState {
    Beginning,
    /// A table layout, and a [`SlotScan`] position that is valid for that layout.
    Within(String, u64),
}

fn parse_cursor(cursor: &[u8]) -> Result<CursorState, Error> {
    let position = || {
        let (layout, rest) = std::str::from_utf8(cursor).ok()?.split_once("-{")?;
        let (tag, number) = rest.split_once("}-")?;
        let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let number = parse_u64(number.as_bytes()).filter(|_| is_word(layout) && is_word(tag))?;
        Some(CursorState::Within(layout.to_owned(), number))
    };
    if cursor == b"0" { Ok(CursorState::Beginning) } else { position().ok_or(Error::Text("ERR Invalid cursor")) }
}

/// Extracts the SLOT option. The remaining arguments are those of SCAN.
fn parse_slot(args: Args<'_>) -> Result<(Option<SlotId>, ArgsBuf), Error> {
    let (mut wanted, mut others, mut at) = (None, ArgsBuf::default(), 0);
    while at < args.len() {
        if at >= 2 && at % 2 == 0 && at + 1 < args.len() && args.is(at, "slot") {
            if wanted.replace(slot(args.at(at + 1))?).is_some() {
                return Err(Error::Text("ERR SLOT option can only be specified once"));
            }
            at += 1;
        } else {
            others.push(args.at(at));
        }
        at += 1;
    }
    Ok((wanted, others))
}

fn cluster_scan(c: &mut Call<'_>, r: &mut Reply<'_>) -> Result<Action, Error> {
    of_cluster(c)?;
    if c.in_exec {
        // The transaction's keys are granted, so they are missing from their shards.
        return Err(Error::Text("ERR CLUSTERSCAN is not allowed in transactions"));
    }
    let (position, at) = (parse_cursor(c.args.at(1))?, SlotId::of_key(c.args.at(1)));
    let (wanted, others) = parse_slot(c.args)?;
    let options = ScanOptions::parse(others.args(), 2, Scanned::Keys)?;
    if let Some(name) =
        options.type_name.filter(|name| !kvshard::types::names().any(|known| name.eq_ignore_ascii_case(known.as_bytes())))
    {
        return Err(Error::repeating("ERR unknown type name '", name, "'"));
    }
    if matches!(position, CursorState::Within(..)) && wanted.is_some_and(|wanted| wanted != at) {
        return Err(Error::Text("ERR Cursor slot mismatch with SLOT argument"));
    }
    let matched = options.only_slot();
    if wanted.zip(matched).is_some_and(|(wanted, matched)| wanted != matched) {
        return Ok(answer(r, THE_END, &[]));
    }
    let only = wanted.or(matched);
    let CursorState::Within(layout, number) = position else {
        return Ok(answer(r, &beginning_of(only.unwrap_or(SlotId(0))), &[]));
    };
    if let Some(only) = only.filter(|only| *only != at) {
        let next = if at < only { beginning_of(only) } else { THE_END.to_owned() };
        return Ok(answer(r, &next, &[]));
    }
    let hasher = c.core.view.hasher();
    let own_layout = format!("{:x}", hasher.layout());
    let from = if layout == own_layout { number } else { 0 };
    let cores = if only.is_some() { vec![hasher.shard_of(at)] } else { ShardId::all(c.core.view.node().cores).collect() };
    let (db, count) = (c.client().db(), options.count.min(COUNT_MAX).div_ceil(cores.len()));
    let scan = move |core: &mut Core| {
        // Use this core's current view of the node's consecutive slots: it may have removed the keys of other slots.
        let is_here = |slot: u16| core.view.slots().is_some_and(|map| map.has_channels(SlotId(slot)));
        let last = if only.is_some() { at.0 + 1 } else { SLOTS };
        let end = (at.0..last).find(|slot| !is_here(*slot)).unwrap_or(last);
        let options = ScanOptions::parse(others.args(), 2, Scanned::Keys).expect("they were parsed before");
        let shard = core.store.shard().expect("the job has waited for it");
        let first = |home| (at.0..end).map(SlotId).find(|slot| shard.hasher.home_of(*slot) == home);
        let firsts = shard.hasher.homes_in(core.view.id()).filter_map(first);
        let position = |slot| (slot, if slot == at { from } else { 0 });
        let scan = |slot| scan_slots(shard, db, position(slot), end, &ScanOptions { count, ..options }, core.view.now());
        firsts.map(scan).chain([SlotScan::default()]).map(|scan| (end, scan)).collect()
    };
    let finish = move |_: &mut Core, _: ConnectionId, parts: Vec<Vec<(u16, SlotScan)>>, r: &mut Reply<'_>| {
        let parts: Vec<_> = parts.into_iter().flatten().collect();
        let end = parts.iter().map(|(end, _)| *end).min().unwrap_or(at.0);
        // Keys found beyond the position where another core stopped are returned by a later call.
        let next = parts.iter().filter_map(|(_, scan)| scan.next).min().filter(|(slot, _)| slot.0 < end);
        let cursor = match next {
            Some((slot, number)) => format!("{own_layout}-{{{}}}-{number}", tag(slot)),
            None if end == SLOTS || (only.is_some() && end > at.0) => THE_END.to_owned(),
            None => beginning_of(SlotId(end)),
        };
        let is_shown = |slot: SlotId| next.map_or(slot.0 < end, |(next, _)| slot <= next);
        let found = parts.into_iter().flat_map(|(_, scan)| scan.found);
        let keys: Vec<Box<[u8]>> = found.filter(|(slot, _)| is_shown(*slot)).map(|(_, key)| key).collect();
        answer(r, &cursor, &keys);
        Ok(())
    };
    Ok(Action::Gather(Gather::all(scan, finish).on(cores).requiring_whole_shard()))
}

const THE_END: &str = "0";

fn beginning_of(slot: SlotId) -> String {
    format!("0-{{{}}}-0", tag(slot))
}

fn answer(r: &mut Reply<'_>, cursor: &str, keys: &[Box<[u8]>]) -> Action {
    r.array(2);
    r.bulk(cursor.as_bytes());
    r.array(keys.len());
    keys.iter().for_each(|key| r.bulk(key));
    Action::Done
}

/// A short hash tag that maps to this slot, the same one that Valkey uses.
fn tag(slot: SlotId) -> &'static str {
    /// For each slot, the first of the shortest tags that map to it.
    static TAGS: LazyLock<Vec<String>> = LazyLock::new(|| {
        const LETTERS: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        let mut tags = vec![String::new(); usize::from(SLOTS)];
        for len in 1..=3u32 {
            for number in 0..62usize.pow(len) {
                let mut word = [0; 3];
                let letters = (0..len).rev().map(|position| LETTERS[number / 62usize.pow(position) % 62]);
                word.iter_mut().zip(letters).for_each(|(byte, letter)| *byte = letter);
                let word = &word[..len as usize];
                let tag = &mut tags[usize::from(SlotId::of_key(word).0)];
                if tag.is_empty() {
                    tag.extend(word.iter().map(|byte| char::from(*byte)));
                }
            }
        }
        tags
    });
    &TAGS[usize::from(slot.0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_a_tag() {
        assert_eq!([0, 1, 50, 5462, 8192, 16383].map(|slot| tag(SlotId(slot))), ["06S", "Qi", "4ZG", "450", "8YG", "6ZJ"]);
        assert!((0..SLOTS).map(SlotId).all(|slot| SlotId::of_key(beginning_of(slot).as_bytes()) == slot));
    }

    #[test]
    fn cursors_are_read() {
        let read = |cursor: &str| match parse_cursor(cursor.as_bytes()) {
            Ok(CursorState::Beginning) => "beginning".to_owned(),
            Ok(CursorState::Within(layout, number)) => format!("{layout} {number}"),
            Err(error) => error.text().into_owned(),
        };
        assert_eq!([read("0"), read("0-{06S}-0"), read("9a-{06S}-77")], ["beginning", "0 0", "9a 77"]);
        for wrong in ["", "00", "x", "abc-def-ghi", "0-", "0-{0}", "0-{0}-", "0-{0}-x", "0-{0}-1-2", "-{0}-1", "0-{}-1"] {
            assert_eq!(read(wrong), "ERR Invalid cursor", "{wrong}");
        }
    }
}
