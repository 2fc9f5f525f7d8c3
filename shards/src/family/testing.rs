//! Helpers for tests of commands: running a command line, comparing its reply, moving the clock.

use super::commands;
use crate::ShardId;
use crate::command::{Args, ArgsBuf};
use crate::effects::{Effect, Effects};
use crate::exec::ShardCommand;
use crate::keyspace::waiters::{Awaited, Waiter, awaited_keys};
use crate::keyspace::{ClientId, KeyHasher};
use crate::request::Request;
use crate::serve::Served;
use crate::settings::Settings;
use crate::shard::Shard;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// A client of one shard.
pub(crate) struct Session {
    pub shard: Shard,
    pub now: i64,
    pub db: usize,
    pub client: ClientId,
    pub resp3: bool,
    /// The type of value for which the last blocking command waits.
    awaited: Option<Awaited>,
    /// Bytes that a reply may have.
    pub reply_max: usize,
}

/// Every name is that of an index, and every key is its document.
struct AllIndexed;

impl crate::shard::IndexDefinitions for AllIndexed {
    fn has_document(&self, _: &[u8], _: &[u8], value: Option<crate::keyspace::Value<'_>>, _: i64) -> Option<bool> {
        Some(value.is_some())
    }
}

impl Session {
    pub(crate) fn new() -> Self {
        Session::of_shards(1)
    }

    /// A session on one shard of a node with `shards` shards.
    pub(crate) fn of_shards(shards: u16) -> Self {
        let mut shard = Shard::new(KeyHasher::new([1, 2, 3, 4], shards), 16, Settings::default(), 42);
        shard.effects.enabled = true;
        shard.index_definitions = Some(Arc::new(AllIndexed));
        Session { shard, now: 1_700_000_000_000, db: 0, client: ClientId(1), resp3: false, awaited: None, reply_max: usize::MAX }
    }

    /// Runs a command line (words; double quotes with `\xHH`, `\n`, `\r`, `\\`, `\"` inside) and returns the reply with
    /// CR LF shown as one space: `$5 hello`, `*2 $1 a :3`.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let args = words(line);
        self.run_args(args.args())
    }

    pub(crate) fn run_args(&mut self, args: Args<'_>) -> String {
        let command = lookup(args).unwrap_or_else(|| panic!("unknown command {:?}", String::from_utf8_lossy(args.at(0))));
        assert!(command.spec.arity_matches(args.len()), "arity of {}", command.spec.name);
        let mut out = Vec::new();
        let request = Request {
            command,
            args,
            db: self.db,
            now: self.now,
            client: self.client,
            resp3: self.resp3,
            may_block: true,
            no_touch: false,
            imports: false,
            reads_all_keys: true,
            caches: None,
            known_links: crate::keyspace::links::KnownLinks::All,
            first_key: None,
            prefetched: &[],
            reply_max: self.reply_max,
            may_share: false,
        };
        let outcome = self.shard.execute(request, &mut out);
        for db in &self.shard.dbs {
            db.check_invariants();
        }
        if outcome.overflowed {
            assert!(out.is_empty());
            return "(overflows)".into();
        }
        if let Some(wait) = outcome.wait {
            self.awaited = Some(wait.awaited);
            assert!(out.is_empty());
            return "(waits)".into();
        }
        shown(&out)
    }

    /// Client number `client` sends a command that must block.
    pub(crate) fn block(&mut self, client: u64, line: &str) {
        self.block_as(client, line, false);
    }

    /// As [`Session::block`]. With `remote` the client must be served by its own core. Returns the client's `claimed` flag.
    pub(crate) fn block_as(&mut self, client: u64, line: &str, remote: bool) -> Arc<AtomicBool> {
        assert_eq!(self.run(line), "(waits)", "reply to {line}");
        self.wait_as(client, line, remote)
    }

    /// Blocks client number `client` with the command that has just run and asked to wait.
    pub(crate) fn wait_on(&mut self, client: u64, line: &str) {
        self.wait_as(client, line, false);
    }

    fn wait_as(&mut self, client: u64, line: &str, remote: bool) -> Arc<AtomicBool> {
        let args = words(line);
        let command = lookup(args.args()).expect("the command has just been run");
        let keys: Vec<_> = awaited_keys(&command.spec, args.args()).iter().map(|&at| args.args().at(at).to_vec()).collect();
        let claimed = Arc::new(AtomicBool::new(false));
        let awaited = self.awaited.expect("the command has just asked to wait");
        let args = self.shard.args_to_repeat(self.db, awaited, &command.spec, args.args());
        let waiter = Waiter {
            client: ClientId(client),
            core: ShardId::FIRST,
            spec: &command.spec,
            args,
            db: self.db,
            resp3: self.resp3,
            awaited,
            claimed: claimed.clone(),
            remote: AtomicBool::new(remote),
        };
        self.shard.waiters.add(Arc::new(waiter), keys.iter().map(Vec::as_slice));
        claimed
    }

    /// Serves blocked clients as at the end of a command. Returns `client: reply` for each that was served, in order.
    pub(crate) fn serve(&mut self) -> Vec<String> {
        let mut served = Vec::new();
        self.shard.serve_ready(self.now, &|_| false, &mut served);
        for db in &self.shard.dbs {
            db.check_invariants();
        }
        let show = |served| match served {
            Served::Done { waiter, reply, .. } => format!("{}: {}", waiter.client.0, shown(&reply)),
            Served::Remote { waiter } => format!("{}: remote", waiter.client.0),
        };
        served.into_iter().map(show).collect()
    }

    /// Runs each request and compares its reply.
    pub(crate) fn check(&mut self, cases: &[(&str, &str)]) {
        for (line, want) in cases {
            assert_eq!(self.run(line), *want, "reply to {line}");
        }
    }

    /// The effects since the last call, as command lines.
    pub(crate) fn effects(&mut self) -> Vec<String> {
        shown_effects(&self.shard.effects.take())
    }

    /// As [`Session::effects`], as they stand in a log that has database 0 selected.
    pub(crate) fn log(&mut self) -> Vec<String> {
        let effects = self.shard.effects.take();
        let (mut bytes, mut selected) = (Vec::new(), Some(0));
        effects.write_log(&mut selected, &mut bytes);
        let mut read = Effects::default();
        read.push_written(0, |out, ended| {
            for command in commands_in(&bytes) {
                out.extend_from_slice(command);
                ended(out.len());
            }
        });
        shown_effects(&read)
    }
}

/// Cuts RESP into commands, by their numbers and lengths.
fn commands_in(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut commands = Vec::new();
    while !bytes.is_empty() {
        let number = |line: &[u8]| String::from_utf8_lossy(&line[1..]).trim_end().parse::<usize>().expect("a number");
        let mut at = memchr::memchr(b'\n', bytes).expect("a line") + 1;
        for _ in 0..number(&bytes[..at]) {
            let end = at + memchr::memchr(b'\n', &bytes[at..]).expect("a line") + 1;
            at = end + number(&bytes[at..end]) + 2;
        }
        let (command, rest) = bytes.split_at(at);
        commands.push(command);
        bytes = rest;
    }
    commands
}

/// Effects as command lines.
pub(crate) fn shown_effects(effects: &Effects) -> Vec<String> {
    let mut ranges = Vec::new();
    let mut show = |effect: Effect<'_>| {
        let args = effect.args(&mut ranges);
        args.iter().map(|a| String::from_utf8_lossy(a).into_owned()).collect::<Vec<_>>().join(" ")
    };
    effects.iter().map(&mut show).collect()
}

/// A reply with CR LF shown as one space.
fn shown(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).trim_end_matches("\r\n").replace("\r\n", " ")
}

pub(crate) fn lookup(args: Args<'_>) -> Option<&'static ShardCommand> {
    let name = String::from_utf8_lossy(args.at(0)).to_lowercase();
    let full = format!("{name}|{}", String::from_utf8_lossy(args.at(1)).to_lowercase());
    commands().find(|c| c.spec.name == full).or_else(|| commands().find(|c| c.spec.name == name))
}

pub(crate) fn words(line: &str) -> ArgsBuf {
    let mut args = ArgsBuf::default();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        if let Some(quoted) = rest.strip_prefix('"') {
            let (mut word, mut chars) = (Vec::new(), quoted.char_indices());
            loop {
                match chars.next().expect("a closing quote") {
                    (at, '"') => {
                        rest = quoted[at + 1..].trim_start();
                        break;
                    }
                    (at, '\\') => match chars.next().expect("an escaped character").1 {
                        'n' => word.push(b'\n'),
                        'r' => word.push(b'\r'),
                        'x' => {
                            word.push(u8::from_str_radix(&quoted[at + 2..at + 4], 16).expect("two hexadecimal digits"));
                            chars.nth(1);
                        }
                        other => word.extend(other.to_string().bytes()),
                    },
                    (_, other) => word.extend(other.to_string().bytes()),
                }
            }
            args.push(&word);
        } else {
            let end = rest.find(' ').unwrap_or(rest.len());
            args.push(&rest.as_bytes()[..end]);
            rest = rest[end..].trim_start();
        }
    }
    args
}
