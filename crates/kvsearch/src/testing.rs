//! A node for tests: shards and a catalog without cores or sockets. A command runs to its end, slice by slice.

use crate::cluster::{Answers, Role};
use crate::command::{Budget, CatalogChange, Context, SearchAction, Slice, Task};
use crate::{Catalog, Cursors, Indexes, Settings};
use kvshard::command::{ArgsBuf, key_uses};
use kvshard::keyspace::slot::SlotId;
use kvshard::keyspace::{ClientId, KeyHasher};
use kvshard::{Args, Error, Reply, Request, Shard, ShardId};
use std::fmt;

pub(crate) type Hook = Box<dyn FnMut(&mut Node)>;
pub(crate) type Network = Box<dyn FnMut(&mut Node, crate::cluster::NodeRequest) -> Result<Answers, Error>>;

pub(crate) struct Node {
    pub shards: Vec<Shard>,
    pub catalog: Catalog,
    pub settings: Settings,
    pub cursors: Cursors,
    pub now: i64,
    pub db: usize,
    pub resp3: bool,
    /// The client may read the keys with this prefix.
    pub readable: &'static [u8],
    /// Of each slice.
    pub budget: Budget,
    pub batch_bytes: fn() -> usize,
    /// Runs after each slice and in each pause, but not within its own commands.
    pub between: Option<Hook>,
    /// The effects of the changes of the catalog.
    pub effects: Vec<ArgsBuf>,
    pub is_replay: bool,
    /// So many slices of a command are in time. Later ones ask their task to stop.
    pub slices_in_time: usize,
    /// Makes the node a coordinator, and answers its requests.
    pub network: Option<Network>,
}

/// A parsed reply. It is shown as `[1 doc:1 [f v]]`, `{name value}`, `nil` or `-error`.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Resp {
    Null,
    Integer(i64),
    /// A string, a double or a big number.
    Text(Vec<u8>),
    Error(String),
    /// An array or a set.
    Array(Vec<Resp>),
    /// Names and values in turn.
    Map(Vec<Resp>),
}

impl Node {
    pub(crate) fn new(shards: usize) -> Node {
        let shard = |home| {
            let mut shard = Shard::new(KeyHasher::new([1, 2, 3, 4], shards as u16), 16, kvshard::Settings::default(), 42);
            shard.set_follower(Some(Box::new(Indexes::new(ShardId::at(home)))));
            shard
        };
        Node {
            shards: (0..shards).map(shard).collect(),
            catalog: Catalog::default(),
            settings: Settings::default(),
            cursors: Cursors::default(),
            now: 1_700_000_000_000,
            db: 0,
            resp3: false,
            readable: b"",
            budget: Budget::SLICE,
            batch_bytes: crate::memory::batch_bytes,
            between: None,
            effects: Vec::new(),
            is_replay: false,
            slices_in_time: usize::MAX,
            network: None,
        }
    }

    /// Runs each command line and compares its reply.
    #[track_caller]
    pub(crate) fn check(&mut self, cases: &[(&str, &str)]) {
        for (line, want) in cases {
            assert_eq!(self.run(line), *want, "reply to {line}");
        }
    }

    /// Checks lines of the form `command -> reply`. A line with `#` in front is a comment, and `HELLO 3` switches to RESP3.
    #[track_caller]
    pub(crate) fn replay(&mut self, transcript: &str) {
        let mut wrong = Vec::new();
        for line in transcript.lines().filter(|line| !line.starts_with('#')) {
            if line == "HELLO 3" {
                self.resp3 = true;
                continue;
            }
            let (command, want) = line.split_once(" -> ").expect("a command and its reply");
            wrong.extend(
                Some(self.run(command)).filter(|reply| reply != want).map(|reply| format!("{line}\n  but got {reply}\n")),
            );
        }
        assert!(wrong.is_empty(), "{}", wrong.concat());
    }

    pub(crate) fn run(&mut self, line: &str) -> String {
        self.ask(line).to_string()
    }

    /// Runs a command line, which is quoted as for redis-cli.
    pub(crate) fn ask(&mut self, line: &str) -> Resp {
        let words = kvshard::words::split(line.as_bytes()).expect("closed quotes");
        self.call(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// All rows of an aggregation with WITHCURSOR on the index `i`.
    pub(crate) fn read_cursor(&mut self, line: &str) -> Vec<Resp> {
        let first = Some(self.ask(line));
        let next = |last: &Resp| {
            (last.items()[1] != Resp::Integer(0)).then(|| self.ask(&format!("FT.CURSOR READ i {}", last.items()[1])))
        };
        std::iter::successors(first, next).flat_map(|reply| reply.items()[0].items()[1..].to_vec()).collect()
    }

    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Resp {
        let bytes = self.execute(ArgsBuf::from_slices(words).args());
        let mut rest = &bytes[..];
        let reply = Resp::parse(&mut rest);
        assert!(rest.is_empty(), "more than one reply: {}", bytes.escape_ascii());
        reply
    }

    /// Returns the bytes of the reply.
    pub(crate) fn execute(&mut self, args: Args<'_>) -> Vec<u8> {
        let Some(command) = crate::commands().find(|command| args.is(0, command.spec.name)) else { return self.on_keys(args) };
        self.drive(|context, reply| match command.spec.arity_matches(args.len()) {
            true => crate::cluster::execute(command, context, args, reply),
            false => Err(Error::wrong_arity(command.spec.name)),
        })
    }

    /// Carries out the actions of a handler and its continuations, and returns the bytes of the reply.
    pub(crate) fn drive(
        &mut self,
        handler: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> Result<SearchAction, Error>,
    ) -> Vec<u8> {
        let mut out = Vec::new();
        let mut step = self.in_context(&mut out, handler);
        loop {
            step = match step {
                Ok(SearchAction::Done) => return out,
                Ok(SearchAction::Change(change)) => {
                    self.apply(*change);
                    return out;
                }
                Err(error) => {
                    Reply::new(&mut out, self.resp3).error(&error);
                    return out;
                }
                _ if !out.is_empty() => panic!("nothing is written before a round"),
                Ok(SearchAction::Round(mut round)) => self
                    .run_tasks(&mut round.tasks)
                    .and_then(|()| self.in_context(&mut out, |context, reply| (round.then)(round.tasks, context, reply))),
                Ok(SearchAction::Ask(ask)) => {
                    let mut network = self.network.take().expect("only a coordinator asks");
                    let crate::cluster::Ask { request, then } = *ask;
                    let answers = network(self, request);
                    self.network = Some(network);
                    self.in_context(&mut out, |context, reply| then(answers, context, reply))
                }
            };
        }
    }

    pub(crate) fn adopt(&mut self, catalog: Catalog) {
        for shard in &mut self.shards {
            shard.with_follower(|indexes: &mut Indexes, _| indexes.adopt(&catalog));
        }
        self.catalog = catalog;
    }

    /// Completes backfills and all other upkeep.
    pub(crate) fn settle(&mut self) {
        for shard in &mut self.shards {
            shard.with_follower(|indexes: &mut Indexes, shard| {
                while indexes.has_upkeep() {
                    indexes.upkeep(shard, self.now, &mut self.budget.clone());
                }
            });
        }
    }

    fn in_context<R>(&self, out: &mut Vec<u8>, work: impl FnOnce(&mut Context<'_>, &mut Reply<'_>) -> R) -> R {
        let mut context = Context {
            catalog: &self.catalog,
            settings: &self.settings,
            cursors: &self.cursors,
            shards: self.shards.len(),
            db: self.db,
            now: self.now,
            steady_ms: self.now,
            may_read: &|prefix| prefix.starts_with(self.readable),
            may_write: &|_| true,
            may_read_key: &|_, key| key.starts_with(self.readable),
            is_replay: self.is_replay,
            returns_partial: false,
            holds_cursor: false,
            role: if self.network.is_some() { Role::Coordinator { primaries: 3 } } else { Role::Standalone },
            covers: &|_| self.network.as_ref().map_or(Ok(()), |_| Err(Error::Text("in a cluster"))),
            elapsed_ms: 0.5,
            batch_bytes: self.batch_bytes,
            timeout_ms: self.settings.timeout_ms,
        };
        let mut reply = Reply::new(out, self.resp3);
        reply.version = self.settings.version;
        work(&mut context, &mut reply)
    }

    /// Gives each task a slice in turn.
    fn run_tasks(&mut self, tasks: &mut [Box<dyn Task>]) -> Result<(), Error> {
        assert!(tasks.is_empty() || tasks.len() == self.shards.len(), "a task for each shard");
        if tasks.is_empty() {
            self.run_hook();
        }
        let mut pending: std::collections::VecDeque<usize> = (0..tasks.len()).collect();
        while let Some(at) = pending.pop_front() {
            let (now, budget) = (self.now, self.budget);
            let run = |indexes: &mut Indexes, shard: &Shard| tasks[at].run(&mut Slice { indexes, shard, now, budget });
            if !self.shards[at].with_follower(run).expect("each shard has indexes")? {
                pending.push_back(at);
                self.slices_in_time = self.slices_in_time.saturating_sub(1);
                if self.slices_in_time == 0 && !tasks[at].stop() {
                    return Err(Error::Text("late"));
                }
            }
            self.run_hook();
        }
        Ok(())
    }

    fn run_hook(&mut self) {
        if let Some(mut hook) = self.between.take() {
            hook(self);
            self.between = Some(hook);
        }
    }

    fn apply(&mut self, change: CatalogChange) {
        if let Some(id) = change.deletes {
            self.settle();
            let indexes = self.shards.iter().filter_map(Shard::follower::<Indexes>);
            let keys: Vec<Vec<u8>> = indexes.flat_map(|indexes| indexes.keys(id)).map(|key| key.to_vec()).collect();
            for key in keys {
                self.call(&[b"DEL", &key]);
            }
        }
        self.effects.extend(change.effects);
        self.adopt(change.catalog);
    }

    /// Runs a command on the shard of its keys. One without keys runs on all shards, and gets the last one's reply.
    fn on_keys(&mut self, args: Args<'_>) -> Vec<u8> {
        let command = kvshard::family::commands().find(|command| args.is(0, command.spec.name)).expect("a known command");
        assert!(command.spec.arity_matches(args.len()), "arity of {}", command.spec.name);
        let mut keys = Vec::new();
        assert!(key_uses(&command.spec, args, &mut keys).is_ok());
        let homes: Vec<_> = keys.iter().map(|key| self.shards[0].hasher.shard_of(SlotId::of_key(args.at(key.index)))).collect();
        assert!(homes.iter().all(|home| *home == homes[0]), "the keys of {} are on one shard", command.spec.name);
        let request = Request {
            command,
            args,
            db: self.db,
            now: self.now,
            client: ClientId(1),
            resp3: self.resp3,
            may_block: false,
            no_touch: false,
            imports: false,
            reads_all_keys: true,
            caches: None,
            known_links: kvshard::keyspace::links::KnownLinks::All,
            first_key: None,
            prefetched: &[],
            reply_max: usize::MAX,
            may_share: false,
        };
        let mut out = Vec::new();
        for at in homes.first().map_or(0..self.shards.len(), |home| home.index()..home.index() + 1) {
            out.clear();
            self.shards[at].execute(request, &mut out);
        }
        if args.is(0, "flushall") || (args.is(0, "flushdb") && self.db == 0) {
            self.adopt(self.catalog.cleared());
        }
        out
    }
}

impl Resp {
    /// The elements of an array or a map.
    #[track_caller]
    pub(crate) fn items(&self) -> &[Resp] {
        match self {
            Resp::Array(items) | Resp::Map(items) => items,
            other => panic!("{other} has no elements"),
        }
    }

    /// The value behind `name` in a map, or in an array of names and values.
    #[track_caller]
    pub(crate) fn get(&self, name: &str) -> &Resp {
        let pair = self.items().chunks(2).find(|pair| pair[0].to_string() == name);
        &pair.unwrap_or_else(|| panic!("no {name} in {self}"))[1]
    }

    pub(crate) fn parse(rest: &mut &[u8]) -> Resp {
        let end = rest.windows(2).position(|pair| pair == b"\r\n").expect("a whole reply");
        let (kind, line) = (rest[0], &rest[1..end]);
        *rest = &rest[end + 2..];
        let number = || kvshard::number::parse_i64(line).expect("a number");
        match kind {
            b'_' => Resp::Null,
            b'$' | b'*' if number() < 0 => Resp::Null,
            b':' => Resp::Integer(number()),
            b'+' | b',' | b'#' | b'(' => Resp::Text(line.to_vec()),
            b'-' => Resp::Error(String::from_utf8_lossy(line).into_owned()),
            b'$' | b'=' => {
                let (text, after) = rest.split_at(number() as usize);
                *rest = &after[2..];
                Resp::Text(text.to_vec())
            }
            b'*' | b'~' => Resp::Array((0..number()).map(|_| Resp::parse(rest)).collect()),
            b'%' => Resp::Map((0..2 * number()).map(|_| Resp::parse(rest)).collect()),
            other => panic!("a reply of the kind {}", char::from(other)),
        }
    }
}

impl fmt::Display for Resp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined = |items: &[Resp]| items.iter().map(Resp::to_string).collect::<Vec<_>>().join(" ");
        match self {
            Resp::Null => f.write_str("nil"),
            Resp::Integer(number) => write!(f, "{number}"),
            Resp::Text(text) => f.write_str(&String::from_utf8_lossy(text)),
            Resp::Error(text) => write!(f, "-{text}"),
            Resp::Array(items) => write!(f, "[{}]", joined(items)),
            Resp::Map(items) => write!(f, "{{{}}}", joined(items)),
        }
    }
}
