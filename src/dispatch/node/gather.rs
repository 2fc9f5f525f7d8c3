//! Jobs on several cores that need no locks: a node command sends a job, each core returns its result, and the results are merged
//! into the reply.
//!
//! Some commands only begin a change that other threads complete, and their replies are *deferred*:
//!
//! | command | in force when |
//! |---|---|
//! | REPLICAOF, FAILOVER ABORT, CLUSTER REPLICATE, CLUSTER FAILOVER TAKEOVER, CLUSTER RESET | all shards have the new role |
//! | CLIENT PAUSE, FAILOVER | no paused command is running: see [`pause`](crate::dispatch::pause) |
//! | DEBUG CHANGE-REPL-ID | the peers executor has the new id |
//!
//! A role change and a pause need all shards, so a transaction or script that holds keys cannot wait for them. Such a command
//! therefore writes its reply at once and marks it as deferred, whether it stands alone or in a transaction. When the whole reply
//! is complete and all keys are released, the connection stays stalled for two more steps: the peers executor reports that it has
//! no change pending, and every core refreshes its gate.

use crate::core::Core;
use crate::core::audit::{Answered, Record};
use crate::core::command::{AsksPeers, Finish, Gather, JobResult, Needs, On, OwnPart};
use crate::core::connection::Stall;
use crate::core::registry::Registered;
use crate::core::view::CoreView;
use crate::dispatch::host::Host;
use crate::dispatch::keys;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::{Event, Job, JobTarget, MeshRequest};
use crate::dispatch::mesh::pending::{Caller, Pending, PendingId};
use crate::dispatch::mesh::replies::Replies;
use crate::dispatch::mesh::slice::Average;
use crate::dispatch::outlook::Outlook;
use crate::dispatch::workspace::migrate;
use crate::exchange::ConnectionId;
use crate::exchange::peers::{Question, ToPeers};
use crate::observe::watchdog;
use kvshard::command::ArgsBuf;
use kvshard::{Reply, ShardId};

/// A core's part in a search costs as much as that in so many transactions.
const SEARCH_WEIGHT: u64 = 3;
/// While searches take less than this, the exchange between the cores is most of their cost.
const SHORT_SEARCH_NANOS: u64 = 50_000;
/// While they take less than this, a client's next ones begin before they are answered, up to so many.
const PIPELINED_SEARCH_NANOS: u64 = 1_000_000;
const PIPELINED_SEARCHES_MAX: usize = 16;

/// A node command that asks other cores.
pub(crate) struct Query {
    /// The connection on which the command has run.
    pub index: ConnectionId,
    pub gather: Gather,
    pub command: &'static Registered,
    pub args: ArgsBuf,
    /// The command's duration so far, nanoseconds. Time spent waiting for busy cores is not counted.
    pub nanos: u64,
}

/// The transaction that contains a node command.
#[derive(Clone, Copy)]
pub(crate) struct Parent {
    pub id: PendingId,
    /// A job must not wait for locks then: it might wait for this transaction.
    pub holds_keys: bool,
}

/// A core's node commands that wait for other threads.
#[derive(Default)]
pub(crate) struct Gatherings {
    all: Pending<Awaited>,
    /// What this core's recent searches have taken. `None` before the first.
    search: Option<Average>,
}

enum Awaited {
    Results(Box<Gathering>),
    /// The peers executor has to answer [`Question::Settled`] before this reply is sent.
    Settled(Caller, Vec<u8>),
}

struct Gathering {
    caller: Caller,
    parent: Option<Parent>,
    command: &'static Registered,
    args: ArgsBuf,
    /// Time that the command took before it sent the job, and (`job_nanos`) that of the longest job so far.
    nanos: u64,
    job_nanos: u64,
    /// Cores, and the peers executor, that have not answered.
    due: usize,
    results: Vec<Option<JobResult>>,
    finish: Finish,
    outlives_client: bool,
    is_deferred: bool,
    /// See [`Needs::pins_connections`].
    pins_connections: bool,
    /// With [`Gather::skips_stuck`]: what it does not wait for, and the job, for beginning again.
    skipped: Option<(Obstacles, Job)>,
    audit: Option<Box<Record>>,
}

/// What a gathering must not wait for, because the [watchdog] has found threads stuck.
#[derive(Default, PartialEq)]
struct Obstacles {
    cores: Vec<ShardId>,
    peers: bool,
    /// Keys of any shard can be locked for work that waits for a stuck thread of any kind.
    locks: bool,
}

impl Obstacles {
    fn now(view: &CoreView) -> Obstacles {
        if !watchdog::has_stuck_threads() {
            return Obstacles::default();
        }
        let stuck = view.node().each_core().filter(|(id, core)| *id != view.id() && core.heartbeat.is_stuck());
        Obstacles { cores: stuck.map(|(id, _)| id).collect(), peers: view.node().replication.heartbeat.is_stuck(), locks: true }
    }
}

impl Gatherings {
    /// Sends a command's job. The reply goes to its client or, as [`Event::Gathered`], to `parent`.
    pub(crate) fn begin(&mut self, host: &mut Host, query: Query, parent: Option<Parent>) {
        let core = &mut host.core;
        let mut caller = Caller::of(&core.connections, query.index);
        let connection = &mut core.connections[query.index];
        if parent.is_none() && query.gather.needs == Needs::Subscribers {
            let origin = host.mesh.reserve_reply(query.index, connection);
            connection.link.output.note_publish(origin.seq);
            caller = Caller::placed(origin, caller.session);
        } else if parent.is_none()
            && query.gather.may_overlap
            && self.is_search_below(query.command, PIPELINED_SEARCH_NANOS)
            && connection.link.output.reorder.len() < PIPELINED_SEARCHES_MAX
        {
            let origin = host.mesh.reserve_reply(query.index, connection);
            connection.link.output.note_search(origin.seq);
            caller = Caller::placed(origin, caller.session);
        } else if parent.is_none() {
            connection.stall = Stall::Pending;
        }
        if query.gather.needs == Needs::Shard && core.view.node().cores > 1 {
            core.counters.note_entangled(SEARCH_WEIGHT * u64::from(core.view.hasher().homes()));
        }
        self.begin_for(host, caller, query, parent);
    }

    fn is_search_below(&self, command: &Registered, nanos: u64) -> bool {
        keys::is_search(command) && self.search.is_some_and(|search| search.of(1) < nanos)
    }

    fn begin_for(&mut self, host: &mut Host, caller: Caller, query: Query, parent: Option<Parent>) {
        let Query { gather, command, args, nanos, .. } = query;
        let own = host.core.view.id();
        let Gather { on, needs, asks, own_part, job, finish, outlives_client, is_deferred, skips_stuck, audit, .. } = gather;
        let stuck = if skips_stuck { Obstacles::now(&host.core.view) } else { Obstacles::default() };
        let cores = match on {
            On::AllCores => ShardId::all(host.core.view.node().cores).filter(|core| !stuck.cores.contains(core)).collect(),
            On::Cores(cores) => cores,
        };
        let asks = if matches!(asks, AsksPeers::Figures) && (stuck.peers || !host.core.view.node().replication.is_served()) {
            AsksPeers::Nothing
        } else {
            asks
        };
        let is_any_stuck = stuck.locks;
        let due = cores.len() + usize::from(!matches!(asks, AsksPeers::Nothing));
        let may_wait = !parent.is_some_and(|parent| parent.holds_keys) || matches!(needs, Needs::Subscribers | Needs::Input);
        let needs = if may_wait && !stuck.locks { needs } else { Needs::Nothing };
        let results = (0..due).map(|_| None).collect();
        let pins_connections = needs.pins_connections();
        let gathering = Gathering {
            caller,
            parent,
            command,
            args,
            nanos,
            job_nanos: 0,
            due,
            results,
            finish,
            outlives_client,
            is_deferred,
            pins_connections,
            skipped: skips_stuck.then(|| (stuck, job.clone())),
            audit,
        };
        let id = self.all.add(own, Awaited::Results(Box::new(gathering)));
        if pins_connections {
            host.core.view.node().clients.gatherings.add(1);
        }
        let gathering_id = (id.index, id.generation);
        // The order may wait for the keys that a transaction holds, or for a stuck thread.
        let is_direct = !may_wait || is_any_stuck;
        let tell = |core: &mut Core, message| {
            if is_direct { core.view.node().replication.tell_now(message) } else { core.tell_peers(message) }
        };
        match asks {
            AsksPeers::Nothing if due == 0 => return self.end(host, id),
            AsksPeers::Nothing => {}
            AsksPeers::Question(question) => tell(&mut host.core, ToPeers::Ask { question, core: own, gathering_id }),
            AsksPeers::Transfer(transfer) => migrate::send(host, transfer, gathering_id),
            AsksPeers::Figures => tell(&mut host.core, ToPeers::Publish { core: own, gathering_id }),
        }
        host.mesh.expect_answers(cores.len());
        for (position, &core) in cores.iter().enumerate().filter(|&(_, &core)| core != own) {
            host.mesh.request(core, MeshRequest::Job { target: (id, position), needs: needs.clone(), job: job.clone() });
        }
        // Short searches travel with the rest of the slice.
        let is_urgent = own_part == OwnPart::Together && !self.is_search_below(command, SHORT_SEARCH_NANOS);
        if is_urgent && cores.len() > 1 {
            host.post_requests();
            host.mesh.wake_sleepers();
        }
        match cores.iter().position(|&core| core == own) {
            Some(position) if own_part == OwnPart::NextTurn => host.run_job_next_turn((id, position), needs, job),
            Some(position) => host.run_job_or_queue((id, position), needs, job),
            None => {}
        }
    }

    pub(crate) fn job_done(&mut self, host: &mut Host, (id, position): JobTarget, result: JobResult, nanos: u64) {
        host.mesh.count_answers(1);
        let Some(Awaited::Results(gathering)) = self.all.get(id) else { return };
        gathering.results[position] = Some(result);
        gathering.job_nanos = gathering.job_nanos.max(nanos);
        self.count_answer(host, id);
    }

    /// Called when the peers executor has published its state, or has a reply.
    pub(crate) fn peers_have_answered(&mut self, host: &mut Host, (index, generation): (u32, u32), reply: Option<Vec<u8>>) {
        let id = PendingId { core: host.core.view.id(), index, generation };
        if let (Some(reply), Some(Awaited::Results(gathering))) = (reply, self.all.get(id)) {
            *gathering.results.last_mut().expect("there is an entry for the answer") = Some(Box::new(reply));
        }
        self.count_answer(host, id);
    }

    fn count_answer(&mut self, host: &mut Host, id: PendingId) {
        match self.all.get(id) {
            Some(Awaited::Results(gathering)) if gathering.due > 1 => gathering.due -= 1,
            _ => self.end(host, id),
        }
    }

    /// Begins those gatherings again that are to skip stuck threads, if others are stuck than when they began. Answers to
    /// the first attempt then find no gathering.
    pub(crate) fn skip_stuck_threads(&mut self, host: &mut Host) {
        if !watchdog::has_stuck_threads() {
            return;
        }
        let stuck = Obstacles::now(&host.core.view);
        let is_outdated = |awaited: &Awaited| match awaited {
            Awaited::Results(gathering) => gathering.skipped.as_ref().is_some_and(|(skipped, _)| *skipped != stuck),
            Awaited::Settled(..) => false,
        };
        for id in self.all.ids(host.core.view.id(), is_outdated) {
            if let Some(Awaited::Results(gathering)) = self.remove(&host.core.view, id)
                && let Gathering { caller, parent, command, args, nanos, finish, skipped: Some((_, job)), audit, .. } = *gathering
            {
                let gather = Gather { audit, ..Gather::of_parts(job, finish).up_to_date() };
                self.begin_for(host, caller, Query { index: caller.index, gather, command, args, nanos }, parent);
            }
        }
    }

    fn remove(&mut self, view: &CoreView, id: PendingId) -> Option<Awaited> {
        let awaited = self.all.remove(id)?;
        if matches!(&awaited, Awaited::Results(gathering) if gathering.pins_connections) {
            view.node().clients.gatherings.remove(1);
        }
        Some(awaited)
    }

    fn end(&mut self, host: &mut Host, id: PendingId) {
        let gathering = match self.remove(&host.core.view, id) {
            Some(Awaited::Results(gathering)) => *gathering,
            Some(Awaited::Settled(caller, reply)) => return host.mesh.emit(Event::Settled { caller, reply }),
            None => return,
        };
        let Gathering { caller, parent, command, args, results, finish, is_deferred, audit, .. } = gathering;
        let began = host.core.view.time.nanos();
        let mut out = Vec::new();
        let nanos = |core: &Core| gathering.nanos + gathering.job_nanos + (core.view.time.nanos() - began);
        let resp3 = caller.connection(&host.core.connections).map(|connection| connection.client.session.resp3);
        if resp3.is_some() || gathering.outlives_client {
            let mut reply = Reply::new(&mut out, resp3 == Some(true));
            match finish(&mut host.core, caller.index, results.into_iter().flatten().collect(), &mut reply) {
                Ok(None) => {}
                Ok(Some(mut gather)) => {
                    gather.is_deferred |= is_deferred;
                    gather.audit = audit;
                    let query = Query { index: caller.index, gather, command, args, nanos: nanos(&host.core) };
                    return self.begin_for(host, caller, query, parent);
                }
                Err(error) => {
                    reply.out.clear();
                    reply.error(&error);
                }
            }
            host.core.refresh_conditions();
        }
        let nanos = nanos(&host.core);
        if keys::is_search(command) {
            self.search.get_or_insert(Average::starting_at(nanos.min(2 * PIPELINED_SEARCH_NANOS))).note(nanos, 1);
        }
        if let Some(record) = audit {
            host.write_audit(record, if out.is_empty() { Answered::Unknown } else { Answered::of_reply(&out) });
        }
        super::count(&mut host.core, &mut host.mesh, resp3.map(|_| caller.index), command, args.args(), nanos, &out);
        match (parent, caller.origin) {
            (Some(parent), _) => host.mesh.emit(Event::Gathered { txn: parent.id, reply: out }),
            _ if is_deferred => self.defer(&mut host.core, &mut host.mesh, caller, out),
            (None, Some(origin)) => {
                let mut replies = Replies::default();
                replies.bytes = out;
                replies.end(origin, None);
                host.take_replies(origin.core, &mut replies);
            }
            (None, None) => host.answer_caller(caller, out),
        }
    }

    /// Emits [`Event::Settled`] once the peers executor has completed all changes that were begun so far.
    pub(crate) fn defer(&mut self, core: &mut Core, mesh: &mut Mesh, caller: Caller, reply: Vec<u8>) {
        if caller.is_alive(&core.connections) {
            core.connections[caller.index].stall = Stall::Pending;
        }
        if !core.view.node().replication.is_served() {
            return mesh.emit(Event::Settled { caller, reply });
        }
        let id = self.all.add(core.view.id(), Awaited::Settled(caller, reply));
        core.tell_peers(ToPeers::Ask {
            question: Box::new(Question::Settled),
            core: id.core,
            gathering_id: (id.index, id.generation),
        });
    }

    #[inline]
    pub(crate) fn outlook(&self) -> Outlook {
        Outlook::UNDER_WAY.when(!self.all.is_empty())
    }
}
