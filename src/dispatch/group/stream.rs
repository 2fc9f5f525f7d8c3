//! Divides parts of the primary's stream among the shards in advance, on any core.
//!
//! Parsing, hashing and copying a command cost as much as running a simple one. So the cores take turns in making rounds of a
//! part's commands, and the first core only posts these in order. The first core reads the remaining commands like any client's.
//! It also reads a prepared round's commands in that way if the node's state has changed so that they need another route.

use super::Groups;
use crate::acl::Selected;
use crate::core::Core;
use crate::core::client::Client;
use crate::core::connection::GroupKind;
use crate::core::registry::{Registered, Run};
use crate::core::session::Session;
use crate::core::view::CoreView;
use crate::dispatch::admission::gate;
use crate::dispatch::fetch;
use crate::dispatch::keys::{self, KeyHint, Target};
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::batch::StepRun;
use crate::dispatch::mesh::buffers::Pool;
use crate::dispatch::mesh::replies::Origin;
use crate::dispatch::mesh::round::{Command, Round, ScatterForm};
use crate::dispatch::txn::Transactions;
use crate::exchange::ConnectionId;
use bytes::Bytes;
use kvheap::Account;
use kvprotocol::{Limits, Parsed, Parser};
use kvshard::command::{Databases, KeyUse};
use kvshard::effects::MULTI;
use kvshard::keyspace::KeyHasher;
use kvshard::keyspace::links::KnownLinks;
use kvshard::{Args, Flags, ShardId};
use std::ops::Range;

/// The least number of transactions for which a round is prepared. Low in tests, so that the simulated node has such rounds.
const RUN_MIN: usize = if cfg!(test) { 2 } else { 16 };
/// A placeholder for the connection, until the round is addressed to the primary's.
const NOBODY: Origin = Origin { core: ShardId::FIRST, index: ConnectionId(u32::MAX), generation: u32::MAX, seq: 0 };

/// Consecutive commands of the stream.
pub(crate) struct Stretch {
    pub bytes: Bytes,
    pub divided: Option<DividedRun>,
}

/// A round that was prepared from consecutive transactions, each of which can run as fragments.
pub(crate) struct DividedRun {
    round: Box<Round>,
    /// The selected database before and after them.
    first_db: u32,
    last_db: u32,
    /// The state of the node's links between keys when the round was prepared. No command used a linked key then.
    known_links: KnownLinks,
}

impl DividedRun {
    fn new(Session { db, known_links, .. }: Session) -> DividedRun {
        DividedRun { round: Round::unread(), first_db: db, last_db: db, known_links }
    }

    /// Whether the primary's client and the links are in the state for which the round was prepared. A part may begin within
    /// MULTI.
    pub(crate) fn continues(&self, client: &Client, hasher: &KeyHasher) -> bool {
        self.known_links == hasher.links().known_now() && !client.in_multi() && client.session.db == self.first_db
    }
}

impl Groups {
    /// Gives a run its place in the order, behind the earlier commands of the primary's connection.
    pub(crate) fn post_divided(
        &mut self,
        core: &mut Core,
        mesh: &mut Mesh,
        txns: &mut Transactions,
        index: ConnectionId,
        run: DividedRun,
    ) {
        let DividedRun { mut round, last_db, .. } = run;
        self.close_earlier(&core.view, &core.connections, mesh, txns, index, GroupKind::Fragments);
        let connection = &mut core.connections[index];
        connection.client.session.db = last_db;
        round.address_to(mesh.reserve_replies(index, connection, round.len()));
        core.counters.mesh.transactions[GroupKind::Fragments as usize] += round.txns() as u64;
        mesh.reserve(round.weight());
        mesh.request_round(round);
    }
}

/// Cuts a part of the stream into stretches. `session`: the primary's, before the part.
pub(crate) fn divide(view: &CoreView, mut session: Session, part: &Bytes) -> Vec<Stretch> {
    let _account = Account::Mesh.enter();
    let mut reader = StreamReader { input: part, ..StreamReader::default() };
    let mut stretches = Vec::new();
    let mut taken = 0;
    while reader.at < part.len() && !view.hasher().is_merged() {
        let (range, run) = reader.next_run(view, &mut session);
        if run.round.len() >= RUN_MIN {
            stretches.push(Stretch { bytes: part.slice(taken..range.start), divided: None });
            taken = range.end;
            stretches.push(Stretch { bytes: part.slice(range), divided: Some(run) });
        }
    }
    stretches.push(Stretch { bytes: part.slice(taken..), divided: None });
    stretches.retain(|stretch| !stretch.bytes.is_empty());
    stretches
}

#[derive(Default)]
struct StreamReader<'a> {
    input: &'a [u8],
    at: usize,
    /// The commands of the present transaction, each with its bytes and its part of `ranges`.
    queue: Vec<Queued<'a>>,
    ranges: Vec<(u32, u32)>,
    args: kvprotocol::Args,
    uses: Vec<KeyUse>,
}

type Queued<'a> = (&'static Registered, &'a [u8], Range<usize>, Option<KeyHint>);

impl StreamReader<'_> {
    /// Reads transactions up to and including the first that cannot run as fragments. Returns the byte range and the round of
    /// those before it.
    fn next_run(&mut self, view: &CoreView, session: &mut Session) -> (Range<usize>, DividedRun) {
        session.known_links = view.hasher().links().known_now();
        let mut run = DividedRun::new(*session);
        let mut range = self.at..self.at;
        while let Some(is_exec) = self.next_transaction(view, session) {
            if !self.queue.is_empty() {
                self.add_to(&mut run.round, view, *session, is_exec);
            }
            run.last_db = session.db;
            range.end = self.at;
        }
        (range, run)
    }

    /// Adds the queue's commands to a round, as one step.
    fn add_to(&mut self, round: &mut Round, view: &CoreView, session: Session, is_exec: bool) {
        let hasher = view.hasher();
        let origin = NOBODY.later(round.len() as u32);
        round.join(StepRun::new(origin, session, true, true), hasher.shards().into());
        let commands = self
            .queue
            .iter()
            .map(|(command, bytes, ranges, key)| (*command, Args::new(bytes, &self.ranges[ranges.clone()]), *key));
        match commands.clone().next().filter(|_| !is_exec) {
            Some(command @ (.., Some(key))) => round.add_op(hasher.shard_of(key.slot), command, &mut Pool::default()),
            Some(_) => round.add_txn(view, ScatterForm::Command, commands, &mut Pool::default()),
            None => round.add_txn(view, ScatterForm::Exec { watched: Vec::new() }, commands, &mut Pool::default()),
        };
    }

    /// Reads the next command or MULTI block into `queue`, which stays empty for SELECT. Returns whether the commands are those
    /// of an EXEC; `None`: they need another route.
    fn next_transaction(&mut self, view: &CoreView, session: &mut Session) -> Option<bool> {
        self.queue.clear();
        self.ranges.clear();
        let mut is_divisible = true;
        let mut is_in_multi = false;
        loop {
            let bytes = &self.input[self.at..];
            let Parsed::Command { consumed } = Parser::new().parse(bytes, &Limits::new(u64::MAX, u64::MAX, true), &mut self.args)
            else {
                self.at = self.input.len();
                return None;
            };
            self.at += consumed;
            let args = Args::new(self.args.bytes(bytes), self.args.ranges());
            match view
                .node()
                .registry
                .find(args)
                .filter(|command| gate::check_form(command, args).is_ok() && !self.args.is_inline())
            {
                Some(_) if !is_in_multi && bytes[..consumed].eq_ignore_ascii_case(MULTI) => is_in_multi = true,
                Some(command) if command.flags().has(Flags::RUNS_QUEUE) => return (is_in_multi && is_divisible).then_some(true),
                Some(command) if command.spec.databases == Databases::Selects => {
                    let db = Selected { db: session.db, count: view.config().database_count() }.named(args.at(1));
                    is_divisible &= !is_in_multi && db.is_some();
                    session.db = db.unwrap_or(session.db);
                }
                Some(command) => {
                    let key = keys::only_key(command, args, view.hasher());
                    is_divisible &= falls_into_fragments(view.hasher(), (command, args, key), &mut self.uses)
                        && !fetch::may_wait(view, command, args)
                        && !keys::has_links(command, args, view.settings(), view.hasher());
                    self.queue.push((command, bytes, self.ranges.len()..self.ranges.len() + args.len(), key));
                    self.ranges.extend_from_slice(self.args.ranges());
                }
                None => is_divisible = false,
            }
            if !is_in_multi {
                return is_divisible.then_some(false);
            }
        }
    }
}

fn falls_into_fragments(hasher: &KeyHasher, (command, args, key): Command<'_>, uses: &mut Vec<KeyUse>) -> bool {
    let flags = command.flags();
    let is_plain_write = matches!(command.run, Run::Shard(_)) && flags.has(Flags::WRITE) && !flags.has(Flags::BLOCKING);
    is_plain_write
        && !keys::is_about_all(command, args)
        && !keys::has_long_value(command.spec, args)
        && (key.is_some()
            || command.spec.fragments.is_some_and(|per_key| per_key.fits(args))
            || matches!(keys::target(command, args, hasher, NOBODY.core, uses), Target::One(_)))
}
