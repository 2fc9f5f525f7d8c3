//! Commands that run while one core holds every shard of the node.
//!
//! A single-shard command runs on its shard. A command for all shards runs on each, and the replies are merged. For a command
//! with keys on several shards, the keys are moved into a scratch shard, as in an operation, but without further locks.

use super::execute::on_one;
use super::log::BlockLog;
use super::route::{self, Target};
use super::scan;
use crate::core::registry::{Plan, Registered};
use kvshard::command::Merge;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Outcome, Reply, Request, Shard};

/// Runs one command while this core holds every shard.
pub fn run_on_all(
    shards: &mut [Box<Shard>],
    scratch: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    log: &mut Option<BlockLog>,
    out: &mut Vec<u8>,
) -> Outcome {
    let hasher = scratch.hasher.clone();
    let mut uses = Vec::new();
    let outcome = match route::target(command, request.args, &hasher, 0, &mut uses) {
        Target::One(shard) => on_one(shard, &mut shards[shard], command, request, out),
        _ => match command.plan {
            Plan::AllShards(merge) => run_on_each(shards, merge, request, out),
            Plan::Cursor => scan::run_first_call(shards, request, out),
            _ => run_gathered(shards, scratch, command, request, log, out),
        },
    };
    if let Some(log) = log {
        log.take_from_shards(shards);
    }
    outcome
}

/// Runs a command on each shard and joins the replies.
fn run_on_each(shards: &mut [Box<Shard>], merge: Merge, request: Request<'_>, out: &mut Vec<u8>) -> Outcome {
    if merge == Merge::Random {
        let sizes: Vec<u64> = shards.iter().map(|shard| shard.dbs[request.db].len() as u64).collect();
        let mut drawn = shards[0].random.below(sizes.iter().sum());
        let chosen = sizes.iter().position(|&size| {
            let here = drawn < size;
            drawn = drawn.wrapping_sub(if here { 0 } else { size });
            here
        });
        // A shard whose keys have all expired answers null: the others are asked in turn.
        let (chosen, start, count) = (chosen.unwrap_or(0), out.len(), shards.len());
        let mut outcome = Outcome::default();
        for shard in (0..count).map(|step| (chosen + step) % count) {
            out.truncate(start);
            outcome = shards[shard].execute(request, out);
            if !matches!(&out[start..], b"$-1\r\n" | b"_\r\n") {
                break;
            }
        }
        return outcome;
    }
    let mut total = Outcome::default();
    let (mut sum, mut elements) = (0i64, 0i64);
    let mut body = Vec::new();
    for (at, shard) in shards.iter_mut().enumerate() {
        let mut part = Vec::new();
        let outcome = shard.execute(Request { ..request }, &mut part);
        total.dirty += outcome.dirty;
        total.flushed = total.flushed.max(outcome.flushed);
        total.overflowed |= outcome.overflowed;
        if outcome.failed {
            // All shards fail alike, so the first error is enough.
            out.extend_from_slice(&part);
            return outcome;
        }
        let line_end = part.windows(2).position(|pair| pair == b"\r\n").unwrap_or(part.len());
        let number = || kvshard::number::parse_i64(part.get(1..line_end).unwrap_or_default()).unwrap_or(0);
        match merge {
            Merge::Sum => sum += number(),
            Merge::Concat => {
                elements += number();
                body.extend_from_slice(part.get(line_end + 2..).unwrap_or_default());
            }
            Merge::First | Merge::Random if at == 0 => body = part,
            Merge::First | Merge::Random => {}
        }
    }
    total.overflowed |= body.len() > request.reply_max;
    if total.overflowed {
        return total;
    }
    let mut reply = Reply::new(out, request.resp3);
    match merge {
        Merge::Sum => reply.integer(sum),
        Merge::Concat => {
            reply.array(elements as usize);
            reply.encoded(&body);
        }
        Merge::First | Merge::Random => out.extend_from_slice(&body),
    }
    total
}

/// Moves a command's keys into the scratch shard, runs the command, and moves them back.
fn run_gathered(
    shards: &mut [Box<Shard>],
    scratch: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    log: &mut Option<BlockLog>,
    out: &mut Vec<u8>,
) -> Outcome {
    let hasher = scratch.hasher.clone();
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    // A key may be named twice; the second move finds nothing.
    let lend = |key: &[u8], keys: &mut Vec<Box<[u8]>>, shards: &mut [Box<Shard>], scratch: &mut Shard| {
        keys.push(key.into());
        let placed = hasher.key(key);
        let owner = &mut shards[hasher.shard_of(placed.slot)];
        for db in 0..owner.dbs.len() {
            if let Some(entry) = owner.dbs[db].take(&placed) {
                scratch.install(db, entry);
            }
        }
    };
    scratch.begin_recording();
    if shards.iter().any(|shard| shard.tracking.is_used()) {
        scratch.tracking.begin_notes();
    }
    scratch.effects.enabled = log.is_some();
    for key in route::keys(command, request.args) {
        lend(key, &mut keys, shards, scratch);
    }
    if let Some(dynamic) = command.spec.dynamic_keys {
        for key in scratch.dynamic_keys(dynamic, &request) {
            lend(&key, &mut keys, shards, scratch);
        }
    }
    let outcome = scratch.execute(request, out);
    if let Some(log) = log {
        log.take_from_scratch(scratch);
    }
    let changed = scratch.end_recording();
    for key in &keys {
        let placed = hasher.key(key);
        let owner = &mut shards[hasher.shard_of(placed.slot)];
        for db in 0..owner.dbs.len() {
            if let Some(entry) = scratch.dbs[db].take(&placed) {
                owner.install(db, entry);
            }
        }
    }
    for change in &changed {
        shards[hasher.shard_of(SlotId::of_key(&change.key))].changed_elsewhere(change);
    }
    for note in scratch.tracking.end_notes() {
        shards[hasher.shard_of(SlotId::of_key(note.key()))].tracking.repeat(&hasher, &note);
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::config::Mode;
    use crate::core::registry::{Registry, Run};
    use crate::core::session::Session;
    use kvshard::Settings;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::{Expiry, KeyHasher, NewValue};
    use std::collections::HashSet;

    /// Runs SCAN from `cursor`. Returns the next cursor and the keys found.
    fn scan(registry: &Registry, shards: &mut [Box<Shard>], scratch: &mut Shard, cursor: u64) -> (u64, Vec<String>) {
        let args = ArgsBuf::from_slices(&[b"SCAN", cursor.to_string().as_bytes(), b"COUNT", b"40"]);
        let command = registry.find(args.args()).expect("exists");
        let Run::Shard(handler) = command.run else { panic!("a command on shards") };
        let request = Session::NOBODY.request(handler, args.args(), 0);
        let mut out = Vec::new();
        run_on_all(shards, scratch, command, request, &mut None, &mut out);
        let text = String::from_utf8(out).expect("text");
        // Every other line is a length.
        let lines: Vec<&str> = text.lines().collect();
        (lines[2].parse().expect("a number"), lines[4..].iter().skip(1).step_by(2).map(|key| key.to_string()).collect())
    }

    /// Doubles hold numbers up to 2^53 exactly, and that is how many clients keep cursors.
    #[test]
    fn cursors_fit_into_doubles_however_many_shards_there_are() {
        let registry = commands::registry(Mode::Standalone);
        for count in [1, 3, 9, 64, 255, 256, 1024] {
            let hasher = KeyHasher::new([1, 2, 3, 4], count);
            let new = |seed| Box::new(Shard::new(hasher.clone(), 1, Settings::default(), seed));
            let (mut shards, mut scratch): (Vec<_>, _) = ((0..u64::from(count)).map(new).collect(), new(7));
            // Every other key is in one slot, whose pages lie deep.
            let names: Vec<String> =
                (0..60_000).map(|i| if i % 2 == 0 { format!("{{tag}}{i}") } else { format!("{i}") }).collect();
            for name in &names {
                let key = hasher.key(name.as_bytes());
                shards[hasher.shard_of(key.slot)].dbs[0].set(&key, NewValue::Integer(1), Expiry::Clear, 0);
            }
            let (mut found, mut cursor) = (HashSet::new(), 0);
            loop {
                let (next, keys) = scan(&registry, &mut shards, &mut scratch, cursor);
                assert!(next < 1 << 53 && (next > cursor || next == 0), "{count} shards: {next} after {cursor}");
                found.extend(keys);
                cursor = next;
                if cursor == 0 {
                    break;
                }
            }
            assert_eq!(found.len(), names.len(), "{count} shards");
        }
    }
}
