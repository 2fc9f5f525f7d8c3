//! What every end-to-end test needs: a server of its own, a client that understands RESP2 and RESP3, replies as values.
//!
//! Each server that it starts has its own directory and port, and is killed when its [`Server`] is dropped. Nothing here sleeps
//! for a fixed time: it polls for what it waits for, with a deadline.
//!
//! `KVCORE_BIN` names another program to test instead of the one just built; with redis-server in it the tests test themselves.
//! `KVCORE_MERGED=1` makes `merge-shards yes` the default of all nodes, and `KVCORE_TIERED=1` sends their values to disk.

#![allow(dead_code, unused_imports, reason = "each test program uses its own part")]

pub(crate) mod applications;
pub(crate) mod archive;
pub(crate) mod busy;
pub(crate) mod certificates;
mod client;
pub(crate) mod clusters;
pub(crate) mod data;
pub(crate) mod delay;
mod exceptions;
pub(crate) mod following;
pub(crate) mod http;
pub(crate) mod layout;
pub(crate) mod network;
mod ports;
mod proxy;
mod random;
pub(crate) mod sentinels;
mod server;
mod small_disk;
pub(crate) mod stepped_clock;
mod value;

pub(crate) use client::{Client, encode, ok, wait_for_bgsave};
pub(crate) use data::{DBS, data, digests, fill};
pub(crate) use exceptions::Exceptions;
pub(crate) use ports::{free_port, free_ports};
pub(crate) use proxy::Proxy;
pub(crate) use random::Random;
pub(crate) use server::{EAGER_TIER, Later, Program, Server, copied, kvcore_path, make_directory, merge_aof, merged, names};
pub(crate) use small_disk::SmallDisk;
pub(crate) use value::Value;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long anything that should be immediate may take on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// Polls `condition` until it holds; panics with `what` when patience ends.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < deadline, "waited {PATIENCE:?} in vain: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Sets a flag when it is dropped, so that threads beside a test stop, also when the test fails.
pub(crate) struct Ends<'a>(pub &'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// A number from the environment, or its default.
pub(crate) fn setting(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// The factor on the length of tests that repeat one thing to meet a rare case: `KVCORE_DEPTH`, which the long run raises.
pub(crate) fn depth() -> u64 {
    setting("KVCORE_DEPTH", 1)
}

/// The seed of a randomised test, which is printed: `KVCORE_SEED`, or a new one each run.
pub(crate) fn seed() -> u64 {
    let fresh = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(1, |now| now.as_nanos() as u64);
    let seed = setting("KVCORE_SEED", fresh % 1_000_000_000);
    println!("KVCORE_SEED={seed}");
    seed
}

/// The arguments of a request written as words separated by spaces; `"…"` groups, with `\xHH`, `\n`, `\r`, `\t`, `\"` and `\\` inside.
pub(crate) fn words(line: &str) -> Vec<Vec<u8>> {
    let mut out = Vec::new();
    let mut bytes = line.bytes().peekable();
    loop {
        while bytes.peek() == Some(&b' ') {
            bytes.next();
        }
        let Some(first) = bytes.next() else { return out };
        let mut word = Vec::new();
        if first != b'"' {
            word.push(first);
            while let Some(byte) = bytes.next_if(|byte| *byte != b' ') {
                word.push(byte);
            }
        } else {
            loop {
                match bytes.next().expect("a closing quote") {
                    b'"' => break,
                    b'\\' => word.push(match bytes.next().expect("an escaped character") {
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        b'x' => {
                            let digits = [bytes.next(), bytes.next()].map(|digit| digit.expect("two hexadecimal digits"));
                            u8::from_str_radix(std::str::from_utf8(&digits).expect("ASCII"), 16).expect("hexadecimal digits")
                        }
                        other => other,
                    }),
                    other => word.push(other),
                }
            }
        }
        out.push(word);
    }
}
