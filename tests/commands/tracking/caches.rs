//! Clients with a cache read, write, and are cut off, on one and on several cores. When nobody writes any more and all messages have come, no cache has a value
//! that is not there.
//!
//! A message that is lost makes this fail, and so does one that comes before the reply with the value that it is about.

use super::invalidated;
use crate::harness::{Client, Random, Server, Value, encode, seed, setting, words};
use std::collections::HashMap;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const KEYS: usize = 16;
const CLIENTS: usize = 6;
/// Keys that are changed last: so many that every shard has some. News of a shard comes in order.
const LAST_KEYS: usize = 64;
const SECONDS: u64 = 4;

/// A client as libraries write it: it keeps what it reads until it is told that the value is void.
struct Caching {
    client: Client,
    cache: HashMap<String, Value>,
    no_loop: bool,
}

/// A request of one line, or of a transaction's.
struct Request {
    lines: Vec<String>,
    /// The keys whose values are the last reply's first elements; of one key alone, the reply itself.
    reads: Vec<String>,
    /// The keys that the request changes. Who does not want to hear of that has to know by himself.
    changes: Vec<String>,
}

impl Request {
    fn reading(line: String, keys: &[&String]) -> Request {
        Request { lines: vec![line], reads: keys.iter().map(|key| key.to_string()).collect(), changes: Vec::new() }
    }

    fn changing(line: String, keys: &[&String]) -> Request {
        Request { lines: vec![line], reads: Vec::new(), changes: keys.iter().map(|key| key.to_string()).collect() }
    }

    fn transaction(lines: &[String], reads: &[&String], changes: &[&String]) -> Request {
        let lines = [&["MULTI".to_owned()], lines, &["EXEC".to_owned()]].concat();
        Request { lines, changes: Request::changing(String::new(), changes).changes, ..Request::reading(String::new(), reads) }
    }
}

fn key(random: &mut Random) -> String {
    format!("k{}", random.below(KEYS))
}

/// Two different keys that the client has to ask for, if a few draws find any. What is in a cache is not asked for: an old value stays there for good.
fn missing(random: &mut Random, cache: &HashMap<String, Value>) -> Option<(String, String)> {
    let mut drawn = (0..6).map(|_| key(random)).filter(|key| !cache.contains_key(key));
    let first = drawn.next()?;
    let second = drawn.find(|key| *key != first)?;
    Some((first, second))
}

impl Caching {
    fn new(server: &Server, random: &mut Random) -> Caching {
        let mut client = server.client3();
        let no_loop = random.below(3) == 0;
        let mode = [
            "",
            "OPTOUT",
            "BCAST",
            "BCAST PREFIX k1 PREFIX k2 PREFIX k3 PREFIX k4 PREFIX k5 PREFIX k6 PREFIX k7 PREFIX k8 PREFIX k9 PREFIX k0 PREFIX last",
        ];
        let mode = mode[if random.below(4) == 0 { 2 + random.below(2) } else { random.below(2) }];
        let reply = client.run(&format!("CLIENT TRACKING on {mode} {}", if no_loop { "NOLOOP" } else { "" }));
        assert_eq!(reply, Value::ok());
        Caching { client, cache: HashMap::new(), no_loop }
    }

    fn hear(&mut self, message: &Value) -> usize {
        let keys = invalidated(message).expect("only messages about keys");
        if keys == ["*"] {
            self.cache.clear();
        }
        keys.iter().for_each(|key| _ = self.cache.remove(key));
        keys.iter().filter(|key| key.starts_with("last")).count()
    }

    /// The next reply, after what was said before it.
    fn reply(&mut self) -> Value {
        loop {
            match self.client.message() {
                push @ Value::Push(_) => _ = self.hear(&push),
                reply => return reply,
            }
        }
    }

    fn step(&mut self, random: &mut Random, next: &AtomicU64) {
        let requests: Vec<Request> = (0..=random.below(6)).map(|_| request(random, &self.cache, next)).collect();
        let lines = requests.iter().flat_map(|request| &request.lines);
        self.client.send_raw(&lines.flat_map(|line| encode(&words(line))).collect::<Vec<u8>>());
        for Request { lines, reads, changes } in requests {
            let last = lines.iter().map(|_| self.reply()).last().expect("a reply");
            match &reads[..] {
                [key] => _ = self.cache.insert(key.clone(), last),
                keys => self.cache.extend(keys.iter().cloned().zip(last.items())),
            }
            if self.no_loop {
                changes.iter().for_each(|key| _ = self.cache.remove(key));
            }
        }
    }
}

fn request(random: &mut Random, cache: &HashMap<String, Value>, next: &AtomicU64) -> Request {
    if random.below(3) > 0
        && let Some((one, two)) = missing(random, cache)
    {
        let both = [&one, &two];
        let gets = both.map(|key| format!("GET {key}"));
        return match random.below(10) {
            0..=3 => Request::reading(format!("GET {one}"), &[&one]),
            4 | 5 => Request::reading(format!("MGET {one} {two}"), &both),
            6 => Request::transaction(&gets, &both, &[]),
            7 => {
                let changed = key(random);
                Request::transaction(&[&gets[..], &[format!("APPEND {changed} x")]].concat(), &both, &[&changed])
            }
            8 => Request::reading(format!("EVAL \"return redis.call('get', KEYS[1])\" 1 {one}"), &[&one]),
            _ => Request::reading(format!("EVAL \"return redis.call('mget', KEYS[1], KEYS[2])\" 2 {one} {two}"), &both),
        };
    }
    let (one, two, value) = (key(random), key(random), next.fetch_add(1, Ordering::Relaxed));
    let both = [&one, &two];
    match random.below(16) {
        0..=4 => Request::changing(format!("SET {one} {value}"), &[&one]),
        5 | 6 => Request::changing(format!("MSET {one} {value} {two} {value}"), &both),
        7 => Request::transaction(&[format!("SET {one} {value}"), format!("DEL {two}")], &[], &both),
        8 => Request::changing(format!("SET {one} {value} PX {}", 1 + random.below(20)), &[&one]),
        9 => Request::changing(format!("COPY {one} {two} REPLACE"), &both),
        10 => Request::changing(format!("EVAL \"return redis.call('set', KEYS[1], ARGV[1])\" 1 {one} {value}"), &[&one]),
        11 => Request::changing(format!("DEL {one} {two}"), &both),
        12 if random.below(200) == 0 => Request::changing("FLUSHALL".into(), &[]),
        13 if random.below(200) == 0 => Request::changing("SWAPDB 0 1".into(), &[]),
        _ => Request::changing(format!("APPEND {one} x"), &[&one]),
    }
}

/// Changes the last keys, so that nothing else can be on its way, and compares all caches with what is there. Returns how many values they keep.
fn check(server: &Server, caches: &mut [Caching]) -> usize {
    let mut control = server.client();
    let deadline = Instant::now() + Duration::from_secs(20);
    // Whoever looks at a key whose time is up removes it.
    while (0..KEYS).any(|key| control.run(&format!("PTTL k{key}")).integer() >= 0) {
        assert!(Instant::now() < deadline, "all keys expire within milliseconds");
    }
    let values: Vec<Value> = (0..KEYS).map(|key| control.run(&format!("GET k{key}"))).collect();
    for caching in caches.iter_mut() {
        (0..LAST_KEYS).for_each(|key| {
            caching.client.send(&["GET", &format!("last{key}")]);
            caching.reply();
        });
    }
    (0..LAST_KEYS).for_each(|key| _ = control.run(&format!("SET last{key} 1")));
    for (number, caching) in caches.iter_mut().enumerate() {
        let mut due = LAST_KEYS;
        while due > 0 {
            let message = caching.client.message();
            due -= caching.hear(&message);
        }
        for (key, value) in &caching.cache {
            let there = &values[key.trim_start_matches('k').parse::<usize>().expect("a number")];
            assert_eq!(value, there, "client {number} keeps an old value of {key}");
        }
    }
    caches.iter().map(|caching| caching.cache.len()).sum()
}

fn run(cores: usize, extra: &[&str]) {
    let mut server = Server::kvcore(cores, extra);
    let (seed, next) = (seed(), AtomicU64::new(1));
    let end = Instant::now() + Duration::from_secs(setting("KVCORE_SECONDS", SECONDS));
    let (mut rounds, mut kept) = (0, 0);
    while Instant::now() < end {
        rounds += 1;
        let (stops, ready) = (AtomicBool::new(false), Barrier::new(CLIENTS + 1));
        let mut caches: Vec<Caching> = std::thread::scope(|scope| {
            let clients = (0..CLIENTS).map(|number| {
                let (server, next, stops, ready) = (&server, &next, &stops, &ready);
                scope.spawn(move || {
                    let mut random = Random::new(seed + (rounds * CLIENTS + number) as u64);
                    let mut caching = Caching::new(server, &mut random);
                    ready.wait();
                    while !stops.load(Ordering::Relaxed) {
                        caching.step(&mut random, next);
                        if random.below(200) == 0 {
                            let old = std::mem::replace(&mut caching, Caching::new(server, &mut random));
                            old.client.reset();
                        }
                    }
                    caching
                })
            });
            let clients: Vec<_> = clients.collect();
            ready.wait();
            std::thread::sleep(Duration::from_millis(100));
            stops.store(true, Ordering::Relaxed);
            clients.into_iter().map(|client| client.join().expect("a client's thread")).collect()
        });
        kept += check(&server, &mut caches);
    }
    println!("{rounds} rounds on {cores} cores, {kept} values compared");
    assert!(kept > rounds, "caches that keep nothing are always right");
    server.check_healthy();
}

#[test]
fn no_cache_keeps_old_values_on_one_core() {
    run(1, &[]);
}

#[test]
fn no_cache_keeps_old_values_on_two_cores() {
    run(2, &[]);
}

#[test]
fn no_cache_keeps_old_values_on_four_cores() {
    run(4, &["--spread-connections", "yes"]);
}

#[test]
fn no_cache_keeps_old_values_when_everything_waits_for_the_disk() {
    run(2, &["--appendonly", "yes", "--appendfsync", "always"]);
}
