//! Commands that run while one core holds every shard of the node.
//!
//! A single-shard command runs on its shard. A command for all shards runs on each, and the replies are merged. For a command
//! with keys on several shards, the keys are moved into a scratch shard, as granted keys are, but without further locks.

use super::scratch;
use crate::core::registry::{Plan, Registered};
use crate::dispatch::host::execute::on_one;
use crate::dispatch::keys::merge::{self, ShardReply};
use crate::dispatch::keys::{self, Target};
use crate::dispatch::mesh::transfer::lock_set;
use kvshard::Effects;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Outcome, Reply, Request, Shard, ShardId};
use std::ops::Range;

/// Runs one command while this core holds every shard. Also returns the shards that it may have changed.
pub(crate) fn run_on_all(
    shards: &mut [Box<Shard>],
    scratch: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    log: &mut Option<Effects>,
    out: &mut Vec<u8>,
) -> (Outcome, Range<usize>) {
    let target = match command.plan {
        Plan::OneKey(at) => Target::One(scratch.hasher.shard_of(SlotId::of_key(request.args.at(at)))),
        _ => keys::target(command, request.args, &scratch.hasher, ShardId::FIRST, &mut Vec::new()),
    };
    let _announced = keys::announce(command, request.args, &shards[0].settings, &scratch.hasher);
    let request = Request {
        known_links: command.spec.linking.map_or(request.known_links, |_| scratch.hasher.links().known_now()),
        ..request
    };
    let (outcome, used) = match (keys::with_linked(target, command, request.args, &scratch.hasher), command.plan) {
        (Target::One(shard), _) => (on_one(shard, &mut shards[shard], command, request, out), shard.index()..shard.index() + 1),
        (_, Plan::AllShards(_) | Plan::Cursor) => (run_on_each(shards, scratch, command, request, out), 0..shards.len()),
        _ => (run_gathered(shards, scratch, command, request, log, out), 0..shards.len()),
    };
    log.iter_mut().for_each(|log| used.clone().map(ShardId::at).for_each(|id| take_from_shard(log, id, &mut shards[id])));
    (outcome, used)
}

/// Runs a command on each shard and joins the replies.
fn run_on_each(
    shards: &mut [Box<Shard>],
    scratch: &mut Shard,
    command: &Registered,
    request: Request<'_>,
    out: &mut Vec<u8>,
) -> Outcome {
    let mut total = Outcome::default();
    let mut bytes = Vec::new();
    let mut ranges = Vec::with_capacity(shards.len());
    for (id, shard) in ShardId::all(shards.len()).zip(shards.iter_mut()) {
        let start = bytes.len();
        let keys = shard.dbs()[request.db].len();
        if !total.failed && merge::is_needed(command, request.args, id, keys) {
            let outcome = shard.execute(Request { ..request }, &mut bytes);
            total.dirty += outcome.dirty;
            total.flushed = total.flushed.max(outcome.flushed);
            total.failed = outcome.failed;
            total.overflowed = total.overflowed || outcome.overflowed;
        }
        ranges.push((start..bytes.len(), keys));
    }
    if !total.overflowed {
        let parts: Vec<ShardReply<'_>> =
            ranges.into_iter().map(|(range, keys)| ShardReply { reply: &bytes[range], keys }).collect();
        let start = out.len();
        let mut reply = Reply::bounded(out, request.resp3, request.reply_max);
        merge::of_all_shards(command, request.args, &parts, (&scratch.hasher, &mut scratch.random), &mut reply);
        total.overflowed = reply.is_dropped();
        total.reply_bytes = out.len() - start;
    }
    total
}

/// Moves a command's keys into the scratch shard, runs the command, and moves them back.
fn run_gathered(
    shards: &mut [Box<Shard>],
    scratch: &mut Shard,
    command: &'static Registered,
    request: Request<'_>,
    log: &mut Option<Effects>,
    out: &mut Vec<u8>,
) -> Outcome {
    scratch::begin_among(shards, scratch, log.is_some());
    let db = (!command.spec.spans_databases).then_some(request.db);
    let gather = |shards: &mut [Box<Shard>], scratch: &mut Shard, keys: Vec<&[u8]>| {
        let locks = lock_set(&scratch.hasher, keys, db);
        scratch::gather(shards, scratch, &locks);
        locks
    };
    let linked = keys::linked_by_rules(command, request.args, &scratch.hasher);
    let mut locks =
        gather(shards, scratch, command.keys(request.args).into_iter().chain(linked.iter().map(|key| &**key)).collect());
    if let Some(dynamic) = command.spec.dynamic_keys {
        let hasher = &shards[0].hasher;
        let exists = |name: &[u8]| {
            let key = hasher.key(name);
            shards[hasher.shard_of(key.slot)].dbs()[request.db].value(&key).is_some()
        };
        let derived = scratch.dynamic_keys(dynamic, &request, &exists);
        locks =
            gather(shards, scratch, command.keys(request.args).into_iter().chain(derived.iter().map(|key| &key[..])).collect());
    }
    let outcome = scratch.execute(request, out);
    log.iter_mut().for_each(|log| log.append(&mut scratch.effects));
    scratch::scatter(shards, scratch, &locks);
    outcome
}

/// Moves the effects of the command that has just run on shard `id` to the transaction's `log`.
pub(super) fn take_from_shard(log: &mut Effects, id: ShardId, shard: &mut Shard) {
    // Every shard records the same effect without keys; it is kept once.
    if id > ShardId::FIRST && shard.effects.iter().any(|effect| effect.is_keyless()) {
        for effect in shard.effects.iter().filter(|effect| !effect.is_keyless()) {
            log.push_effect(effect);
        }
        shard.effects.clear();
    } else if !shard.effects.is_empty() {
        log.append(&mut shard.effects);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::core::registry::{Registry, Run};
    use crate::core::session::Session;
    use kvconfig::Mode;
    use kvshard::Settings;
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::{KeyHasher, NewValue, OwnedEntry};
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

    /// Lua prints numbers with 14 digits.
    #[test]
    fn cursors_have_14_digits_however_many_shards_there_are() {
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
                shards[hasher.shard_of(key.slot)].install(0, OwnedEntry::new(key.bytes, NewValue::Integer(1), None));
            }
            let mut found = HashSet::new();
            let mut cursor = 0;
            loop {
                let (next, keys) = scan(&registry, &mut shards, &mut scratch, cursor);
                assert!(next < 10u64.pow(14) && (next > cursor || next == 0), "{count} shards: {next} after {cursor}");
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
