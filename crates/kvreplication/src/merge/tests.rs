//! Streams that were worked out by hand, and random ranks against a model.

use super::RunKind::{Fragment, Locked, OnShard, Undivided};
use super::*;
use kvshard::Spec;
use kvshard::command::{ArgsBuf, Channels};
use kvshard::effects::write_command;
use proptest::collection::vec;
use proptest::prelude::*;

/// Each run is one command: its post, transaction and command, its kind and its text.
fn of_core(core: usize, runs: &[((u64, u32, u32), RunKind, &str)]) -> RankedEffects {
    let mut ranked = RankedEffects { core: ShardId::at(core), effects: Effects::default(), runs: Vec::new() };
    for &((post, txn, command), kind, line) in runs {
        let args = ArgsBuf::from_line(line);
        let is_named = |spec: &&'static Spec| args.args().is(0, spec.name);
        let spec = kvshard::family::commands().map(|command| &command.spec).find(is_named);
        ranked.effects.push(0, spec, args.args().iter());
        ranked.runs.push(EffectRun { end: ranked.effects.len(), rank: Rank { post, txn, command }, kind });
    }
    ranked
}

#[track_caller]
fn check(all: &[RankedEffects], expected: &[&str]) {
    let [_, stream] = merge(all).remove(0).into_stream(&mut Some(0));
    let mut right = Vec::new();
    for line in expected {
        write_command(&mut right, ArgsBuf::from_line(line).args().iter());
    }
    assert_eq!(String::from_utf8_lossy(&stream.into_vec()), String::from_utf8_lossy(&right));
}

#[test]
fn a_pipeline_stands_as_it_was_sent() {
    let first = of_core(0, &[((7, 0, 0), OnShard, "SET a 1"), ((7, 2, 0), OnShard, "SET a 3")]);
    let second = of_core(1, &[((7, 1, 0), OnShard, "SET b 2")]);
    check(&[first, second], &["SET a 1", "SET b 2", "SET a 3"]);
}

#[test]
fn a_command_that_has_waited_follows_the_holder_and_precedes_its_successor() {
    let successor = of_core(1, &[((7, 1, 0), OnShard, "SET c 3")]);
    let holder = of_core(0, &[((5, 0, 0), Locked, "RENAME a b"), ((7, 0, 0), OnShard, "SET a 2")]);
    check(&[successor, holder], &["RENAME a b", "SET a 2", "SET c 3"]);
}

#[test]
fn a_key_that_a_late_command_evicts_is_deleted_after_its_last_write() {
    let runs = [((9, 0, 0), OnShard, "SET b 1"), ((7, 0, 0), OnShard, "DEL b"), ((7, 0, 0), OnShard, "SET a 1")];
    check(&[of_core(0, &runs)], &["MULTI", "SET b 1", "DEL b", "SET a 1", "EXEC"]);
}

#[test]
fn commands_that_follow_the_same_later_rank_keep_their_order() {
    let late = [((7, 0, 0), OnShard, "SET a 1"), ((7, 1, 0), OnShard, "SET a 2"), ((7, 2, 0), OnShard, "SET b 3")];
    let runs = [&[((9, 0, 0), OnShard, "DEL a b")], &late[..]].concat();
    check(&[of_core(0, &runs)], &["MULTI", "DEL a b", "SET a 1", "SET a 2", "SET b 3", "EXEC"]);
}

/// A command that had waited pushed back the pipeline's first write, and the second then overtook that.
#[test]
fn a_core_s_own_pipeline_keeps_its_order_behind_a_late_command() {
    let own = |line| ((9, 0, u32::MAX), OnShard, line);
    let runs = [own("SET a 1"), ((7, 0, u32::MAX), OnShard, "DEL a"), own("SET a 2"), own("SET b 3")];
    check(&[of_core(0, &runs)], &["MULTI", "SET a 1", "DEL a", "SET a 2", "SET b 3", "EXEC"]);
}

#[test]
fn fragments_are_joined() {
    let first =
        of_core(0, &[((7, 0, 0), Undivided, "MSET b 2 a 1"), ((7, 0, 0), Fragment, "MSET a 1"), ((7, 1, 1), Fragment, "INCR a")]);
    let second = of_core(1, &[((7, 0, 0), Fragment, "MSET b 2"), ((7, 1, 0), Fragment, "INCR b")]);
    check(&[first, second], &["MSET b 2 a 1", "MULTI", "INCR b", "INCR a", "EXEC"]);
}

#[test]
fn a_command_whose_fragments_change_nothing_is_left_out() {
    check(&[of_core(0, &[((7, 0, 0), Undivided, "DEL a b"), ((7, 1, 0), OnShard, "SET a 1")])], &["SET a 1"]);
}

#[test]
fn a_transaction_stays_whole_when_one_fragment_has_to_follow_a_later_rank() {
    let first = of_core(0, &[((9, 0, 0), OnShard, "DEL a"), ((7, 0, 0), Fragment, "INCR a")]);
    let second = of_core(1, &[((7, 0, 1), Fragment, "INCR b"), ((8, 0, 0), OnShard, "SET b 5")]);
    check(&[first, second], &["MULTI", "DEL a", "INCR a", "INCR b", "SET b 5", "EXEC"]);
}

/// The channel once counted as a key, so messages tied all transactions that publish into one chain.
#[test]
fn messages_and_keys_of_the_same_name_do_not_follow_each_other() {
    static PUBLISH: Spec = Spec { name: "publish", channels: Channels::First, ..Spec::DEFAULT };
    let mut ranked = of_core(0, &[((9, 0, 0), Locked, "SET news 1")]);
    for (post, line) in [(8, "PUBLISH news b"), (7, "PUBLISH news a")] {
        ranked.effects.push(0, Some(&PUBLISH), ArgsBuf::from_line(line).args().iter());
        ranked.runs.push(EffectRun { end: ranked.effects.len(), rank: Rank { post, txn: 0, command: 0 }, kind: Locked });
    }
    check(&[ranked], &["PUBLISH news a", "PUBLISH news b", "SET news 1"]);
}

#[test]
fn a_flush_stays_between_the_changes_around_it() {
    let runs = [((9, 0, 0), OnShard, "SET a 1"), ((8, 0, 0), Locked, "FLUSHALL"), ((7, 0, 0), OnShard, "SET b 2")];
    check(&[of_core(0, &runs)], &["MULTI", "SET a 1", "FLUSHALL", "SET b 2", "EXEC"]);
}

/// The values of `SET` commands, by transaction.
fn transactions(all: &[RankedEffects]) -> Vec<Vec<usize>> {
    let [_, stream] = merge(all).remove(0).into_stream(&mut Some(0));
    let text = String::from_utf8(stream.into_vec()).unwrap();
    let mut transactions: Vec<Vec<usize>> = Vec::new();
    let mut is_in_block = false;
    for line in text.lines() {
        is_in_block = (is_in_block || line == "MULTI") && line != "EXEC";
        let number = line.strip_prefix('#').map(|number| number.parse::<usize>().unwrap());
        if line == "MULTI" || (number.is_some() && !is_in_block) {
            transactions.push(Vec::new());
        }
        if let Some(last) = transactions.last_mut() {
            last.extend(number);
        }
    }
    transactions
}

proptest! {
    /// A repair in eight passes gave up on longer chains of fragments, and replicas then got other data.
    #[test]
    fn any_ranks_keep_keys_in_order_and_transactions_whole(
        drawn in vec((0..12usize, 0..60u64, 0..3u32), 1..200),
        disorder in 1..60u64,
    ) {
        // Even posts are transactions of fragments. The later a write runs, the higher its rank tends to be.
        let post_of = |at: usize| at as u64 / 3 + drawn[at].1 % disorder;
        let lines = Vec::from_iter(drawn.iter().enumerate().map(|(at, (key, ..))| format!("SET {key} #{at}")));
        let run = |at: usize| {
            let kind = if post_of(at) % 2 == 0 { Fragment } else { Locked };
            ((post_of(at), 0, drawn[at].2), kind, lines[at].as_str())
        };
        let transactions = transactions(&[of_core(0, &Vec::from_iter((0..drawn.len()).map(run)))]);

        for key in 0..12 {
            let has_key = |at: &usize| drawn[*at].0 == key;
            let streamed = Vec::from_iter(transactions.concat().into_iter().filter(has_key));
            prop_assert_eq!(streamed, Vec::from_iter((0..drawn.len()).filter(has_key)));
        }
        for [one, next] in transactions.array_windows() {
            let last = one.iter().map(|&at| post_of(at)).max().unwrap();
            let first = next.iter().map(|&at| post_of(at)).min().unwrap();
            prop_assert!(last < first || (last == first && last % 2 == 1), "{one:?} {next:?}");
        }
    }
}
