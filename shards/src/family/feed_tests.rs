//! The feed of changes is complete: a follower that sees nothing else has the shard's keys, whatever changes them.

use super::replay_tests::{COMMANDS, contents, filled_in, run_random, session, shown};
use super::testing::{Session, lookup, words};
use crate::codec::rdb::file::{Records, encode_record};
use crate::codec::rdb::{Compression, ValueLimits};
use crate::command::{KeyUse, key_uses};
use crate::keyspace::Value;
use crate::keyspace::feed::FeedEvent;
use crate::keyspace::load::{LoadRules, RecordDecoder};
use crate::keyspace::slot::SlotId;
use crate::random::Random;
use crate::undo::Undo;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

type Keys = BTreeMap<(usize, String), String>;

/// Attaches a follower, and returns its copy of the keys.
fn follow(s: &mut Session) -> Arc<Mutex<Keys>> {
    let shared = Arc::new(Mutex::new(Keys::new()));
    let (own, name) = (shared.clone(), |key: &[u8]| String::from_utf8_lossy(key).into_owned());
    s.shard.set_follower(Some(Box::new(move |event: FeedEvent<'_>| {
        let mut keys = own.lock().unwrap();
        match event {
            FeedEvent::Written { db, key, value, expiry } => _ = keys.insert((db, name(key)), shown(value, expiry)),
            FeedEvent::Removed { db, key } => _ = keys.remove(&(db, name(key))),
            FeedEvent::Flushed { db } => keys.retain(|(of, _), _| *of != db),
            FeedEvent::Swapped { first, second } => {
                let swapped = |db| if db == first || db == second { first + second - db } else { db };
                *keys = std::mem::take(&mut *keys).into_iter().map(|((db, key), value)| ((swapped(db), key), value)).collect();
            }
        }
    })));
    shared
}

#[test]
fn a_restored_stored_value_is_reported_as_new() {
    let mut s = Session::new();
    s.run("HSET k f v");
    crate::tier::tests::store_all(&mut s.shard);
    let events = Arc::new(Mutex::new(Vec::new()));
    let own = events.clone();
    s.shard.set_follower(Some(Box::new(move |event: FeedEvent<'_>| {
        own.lock().unwrap().push(match event {
            FeedEvent::Written { value: Value::Stored(_), .. } => "stored",
            FeedEvent::Written { .. } => "plain",
            _ => "removed",
        });
    })));
    s.run("EXPIRE k 100");
    let args = words("HSET k f w");
    let spec = &lookup(args.args()).expect("exists").spec;
    let mut undo = Undo::default();
    assert!(undo.keep(&mut s.shard, 0, (spec, args.args()), KeyUse { index: 1, access: spec.keys[0].access }, 0));
    s.run("HSET k f w");
    undo.take_back(&mut s.shard);
    assert_eq!(*events.lock().unwrap(), ["stored", "plain", "removed", "stored"]);
}

/// A random command line that has keys, and their names.
fn keyed_line(random: &mut Random) -> (String, Vec<Vec<u8>>) {
    loop {
        let template = COMMANDS[random.below(COMMANDS.len() as u64) as usize];
        let line = filled_in(random, template);
        let (args, mut uses) = (words(&line), Vec::new());
        let spec = &lookup(args.args()).unwrap().spec;
        if key_uses(spec, args.args(), &mut uses).is_ok() && !uses.is_empty() && spec.dynamic_keys.is_none() {
            return (line, uses.iter().map(|used| args.args().at(used.index).to_vec()).collect());
        }
    }
}

/// Runs a command on a scratch shard, as a transaction over several shards does.
fn transfer(s: &mut Session, random: &mut Random) {
    let (mut scratch, (line, names)) = (session(1), keyed_line(random));
    let hand_over = |from: &mut Session, to: &mut Session| {
        for (db, name) in (0..from.shard.dbs.len()).flat_map(|db| names.iter().map(move |name| (db, name))) {
            from.shard.take_entry(db, &to.shard.hasher.key(name)).into_iter().for_each(|entry| to.shard.install(db, entry));
        }
    };
    (scratch.now, scratch.db) = (s.now, s.db);
    hand_over(s, &mut scratch);
    scratch.shard.begin_recording();
    scratch.run(&line);
    hand_over(&mut scratch, s);
    scratch.shard.end_recording().iter().for_each(|change| s.shard.changed_elsewhere(change));
}

/// Runs a few commands and takes them back, as a script does that needs another shard.
fn roll_back(s: &mut Session, random: &mut Random) {
    let mut undo = Undo::default();
    for _ in 0..3 {
        let (line, mut uses) = (keyed_line(random).0, Vec::new());
        let args = words(&line);
        let command = (&lookup(args.args()).unwrap().spec, args.args());
        assert!(key_uses(command.0, command.1, &mut uses).is_ok());
        if !command.0.spans_databases && uses.iter().all(|used| undo.keep(&mut s.shard, s.db, command, *used, s.now)) {
            s.run(&line);
        }
    }
    undo.take_back(&mut s.shard);
}

/// Loads the keys that a few random commands make.
fn load(s: &mut Session, random: &mut Random) {
    let (mut source, mut batch) = (session(1), Vec::new());
    (0..10).for_each(|_| _ = source.run(&keyed_line(random).0));
    source.shard.dbs[0].for_each(|key, value, expiry| {
        // An offset and a dialect.
        batch.extend([0; 9]);
        encode_record(key, value, expiry, None, Compression::None, &mut batch);
    });
    let decoder =
        RecordDecoder { limits: ValueLimits::new(&s.shard.settings, s.shard.hasher.state()), train: None, plain_room: 0 };
    for record in Records::new(&batch) {
        let rules = LoadRules { keeps_expired: random.below(2) == 0, replaces: random.below(2) == 0 };
        let _may_be_a_duplicate = s.shard.load(random.below(3) as usize, &record.unwrap(), &decoder, rules, s.now);
    }
}

/// Sometimes changes the shard in a way that is no command on it. Returns what it has done.
fn disturb(s: &mut Session, random: &mut Random) -> &'static str {
    match random.below(400) {
        0..60 => {
            transfer(s, random);
            "an entry transfer"
        }
        60..90 => {
            roll_back(s, random);
            "a rollback"
        }
        90..93 => {
            s.shard.populate(1, b"s1", b"populated", s.now);
            "DEBUG POPULATE"
        }
        93..100 => {
            s.shard.drop_slot(SlotId::of_key(b"t"), 2);
            "dropping a slot"
        }
        100..106 => {
            load(s, random);
            "a load"
        }
        106..108 => {
            s.shard.begin_beside();
            load(s, random);
            s.run(&keyed_line(random).0);
            if random.below(2) == 0 {
                s.shard.take_beside(s.now)
            } else {
                s.shard.discard_beside()
            }
            "a second data set"
        }
        _ => "nothing",
    }
}

#[test]
fn a_follower_has_the_keys_of_the_shard() {
    for seed in 0..4 {
        let (mut s, mut random) = (session(1), Random::new(100 + seed));
        s.shard.effects.enabled = false;
        let copy = follow(&mut s);
        let check = |s: &Session, after: &str| {
            let (keys, copy) = (contents(&[s]), copy.lock().unwrap());
            let differing = keys.keys().chain(copy.keys()).find(|key| keys.get(key) != copy.get(key));
            assert_eq!(differing.map(|key| (key, keys.get(key), copy.get(key))), None, "seed {seed}, after {after}");
        };
        run_random(seed, 2000, true, &mut s, |s, line| {
            check(s, line);
            match disturb(s, &mut random) {
                "nothing" => {}
                done => check(s, done),
            }
        });
    }
}

#[test]
fn a_command_s_keys_are_reported_as_it_leaves_them() {
    let (mut s, (events, received)) = (Session::new(), std::sync::mpsc::channel());
    s.run("RPUSH l a");
    s.shard.set_follower(Some(Box::new(move |event: FeedEvent<'_>| {
        let told = match event {
            FeedEvent::Written { key, value, .. } => format!("{} is a {}", key.escape_ascii(), value.type_name()),
            FeedEvent::Removed { key, .. } => format!("{} is gone", key.escape_ascii()),
            FeedEvent::Flushed { db } => format!("{db} is empty"),
            FeedEvent::Swapped { first, second } => format!("{first} and {second} are swapped"),
        };
        events.send(told).unwrap();
    })));
    for line in ["LPOP l", "GET k", "SET k 1 PX 5", "SETNX k 2", "SWAPDB 1 2"] {
        s.run(line);
    }
    s.now += 10;
    s.check(&[("SADD k a", ":1"), ("FLUSHDB", "+OK")]);
    s.shard.set_follower(None);
    s.run("SET k 1");
    assert_eq!(Vec::from_iter(received), ["l is gone", "k is a string", "1 and 2 are swapped", "k is a set", "0 is empty"]);
}
