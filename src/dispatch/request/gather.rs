//! Jobs on several cores that need no locks: a node command sends a job, each core returns its part, and the parts are merged
//! into the reply.

use crate::core::command::{AsksPeers, Finish, Gather, Needs, On, OwnPart, Part};
use crate::core::connection::Stall;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::mesh::batch::Replies;
use crate::dispatch::mesh::message::{Answer, Job, OperationId, Request};
use crate::dispatch::txn::lending::Lending;
use crate::dispatch::txn::locks::LockId;
use crate::dispatch::txn::operations::{Caller, Operation};
use crate::dispatch::txn::participant::Work;
use crate::exchange::ConnectionId;
use crate::exchange::peers::ToPeers;
use kvshard::command::ArgsBuf;
use kvshard::{Args, Reply, ShardId};
use std::sync::atomic::Ordering;

/// A job on several cores.
pub struct Gathering {
    caller: Caller,
    due: usize,
    parts: Vec<Option<Part>>,
    finish: Finish,
    outlives_client: bool,
    is_deferred: bool,
    /// See [`Needs::pins_connections`].
    pins_connections: bool,
    /// The operation whose block contains this command, if any.
    parent: Option<OperationId>,
    command: &'static Registered,
    args: ArgsBuf,
    /// Time that the command took before it sent the job, nanoseconds.
    nanos: u64,
    /// Duration of the longest job so far; the jobs run in parallel.
    job_nanos: u64,
}

/// A node command that queries other cores, with its duration so far. Time spent waiting for busy cores is not counted.
pub struct Measured<'a> {
    pub command: &'static Registered,
    pub args: Args<'a>,
    pub nanos: u64,
}

impl Engine {
    pub fn gather(&mut self, index: ConnectionId, gather: Gather, measured: Measured<'_>, parent: Option<OperationId>) {
        let mut caller = self.caller(index);
        if parent.is_none() && gather.needs == Needs::Subscribers {
            let origin = self.reserve_reply(index);
            self.core.connections[index].link.published = Some(origin.place);
            caller = Caller::member(origin, caller.session);
        } else if parent.is_none() {
            self.core.connections[index].stall = Stall::Operation;
        }
        self.gather_for(caller, gather, measured, parent);
    }

    fn gather_for(&mut self, caller: Caller, gather: Gather, measured: Measured<'_>, parent: Option<OperationId>) {
        let cores = match gather.on {
            On::AllCores => ShardId::all(self.core.node.cores).collect(),
            On::Cores(cores) => cores,
        };
        let mut parts: Vec<Option<Part>> = cores.iter().map(|_| None).collect();
        let Measured { command, args, nanos } = measured;
        let asks_peers = match gather.asks {
            AsksPeers::Nothing => false,
            AsksPeers::Figures => self.core.node.replication.is_served(),
            AsksPeers::Question(_) => {
                parts.push(None);
                true
            }
            AsksPeers::Transfer(_) => true,
        };
        let (args, due) = (args.to_buf(), cores.len() + usize::from(asks_peers));
        let may_wait = parent.is_none_or(|id| self.operations.lending_ref(id).is_some_and(Lending::holds_nothing));
        let needs = if may_wait || gather.needs == Needs::Subscribers { gather.needs } else { Needs::Nothing };
        let pins_connections = needs.pins_connections();
        let Gather { finish, outlives_client, is_deferred, .. } = gather;
        let gathering = Gathering {
            caller,
            due,
            parts,
            finish,
            outlives_client,
            is_deferred,
            pins_connections,
            parent,
            command,
            args,
            nanos,
            job_nanos: 0,
        };
        let id = self.operations.add(self.core.id, Operation::Gathering(Box::new(gathering)));
        if pins_connections {
            self.core.node.gatherings.fetch_add(1, Ordering::SeqCst);
        }
        if due == 0 {
            return self.end_gathering(id);
        }
        let (core, operation) = (self.core.id, (id.index, id.generation));
        match gather.asks {
            AsksPeers::Question(question) => self.core.tell_peers(ToPeers::Ask { question, core, operation }),
            AsksPeers::Transfer(transfer) => self.transfer(transfer, operation),
            AsksPeers::Figures if asks_peers => self.core.tell_peers(ToPeers::Publish { core, operation }),
            AsksPeers::Nothing | AsksPeers::Figures => {}
        }
        self.hops_outstanding += cores.len();
        for (position, &core) in cores.iter().enumerate().filter(|&(_, &core)| core != self.core.id) {
            let request = Request::Job { operation: id, position, needs: needs.clone(), job: gather.job.clone() };
            self.mesh.request(core, request);
            if needs == Needs::Subscribers {
                self.mesh.post_atomically();
            }
        }
        if gather.own_part == OwnPart::Together {
            self.send_feed();
            self.mesh.post_requests();
            self.mesh.wake_sleepers();
        }
        if let Some(position) = cores.iter().position(|&core| core == self.core.id) {
            match gather.own_part {
                OwnPart::AtOnce | OwnPart::Together => self.run_job_or_queue(id, position, needs, gather.job),
                OwnPart::NextTurn => self.requests.later_jobs.push((id, position, needs, gather.job)),
            }
        }
    }

    #[inline]
    pub fn run_later_jobs(&mut self) {
        if !self.requests.later_jobs.is_empty() {
            for (operation, position, needs, job) in std::mem::take(&mut self.requests.later_jobs) {
                self.run_job_or_queue(operation, position, needs, job);
            }
        }
    }

    /// Runs the jobs that have waited for the connections that were moving to this core.
    pub fn run_jobs_after_arrivals(&mut self) {
        for (operation, position, needs, job) in std::mem::take(&mut self.requests.awaiting_arrivals) {
            self.run_job_or_queue(operation, position, needs, job);
        }
    }

    pub fn run_job_or_queue(&mut self, operation: OperationId, position: usize, needs: Needs, job: Job) {
        if needs.pins_connections() && self.core.node.per_core[self.core.id].arriving.load(Ordering::SeqCst) > 0 {
            return self.requests.awaiting_arrivals.push((operation, position, needs, job));
        }
        let may_wait = !self.locks.is_quiet() && !self.participant.is_frozen() && !self.shard_is_busy();
        match needs {
            Needs::AllKeys if may_wait => self.queue_work(Work::Job { operation, position, job, locks: None }),
            Needs::Keys(needed) if may_wait => {
                let (client, keys) = &*needed;
                let locks = keys.iter().map(|key| self.locks.id(key)).chain([LockId::of_client(*client)]);
                self.queue_work(Work::Job { operation, position, job, locks: Some(locks.collect()) });
            }
            _ => self.run_job(operation, position, &job),
        }
    }

    /// Runs `job` on every core without waiting for the results.
    pub fn on_all_cores(&mut self, job: Job) {
        for core in ShardId::all(self.core.node.cores).filter(|&core| core != self.core.id) {
            self.mesh.request(core, Request::Tell(job.clone()));
        }
        let _nobody_asks = job(&mut self.core);
        self.after_job();
    }

    pub fn run_job(&mut self, operation: OperationId, position: usize, job: &Job) {
        let began = self.clock.nanos();
        self.core.lends_keys = self.locks.has_keys();
        let part = job(&mut self.core);
        self.after_job();
        let nanos = self.clock.nanos() - began;
        if !operation.is_nobody() {
            self.send_answer(operation.core, Answer::JobDone { operation, position, part, nanos });
        }
    }

    pub fn job_done(&mut self, id: OperationId, position: usize, part: Part, nanos: u64) {
        self.hops_outstanding = self.hops_outstanding.saturating_sub(1);
        let Some(Operation::Gathering(gathering)) = self.operations.get(id) else { return };
        gathering.parts[position] = Some(part);
        gathering.job_nanos = gathering.job_nanos.max(nanos);
        self.one_has_answered(id);
    }

    /// Called when the peers executor has published its state, or has a reply for the operation.
    pub fn peers_have_published(&mut self, (index, generation): (u32, u32), reply: Option<Vec<u8>>) {
        let id = OperationId { core: self.core.id, index, generation };
        if let Some(Operation::Deferred(_)) = self.operations.get(id) {
            return self.peers_have_settled(id);
        }
        if let (Some(reply), Some(Operation::Gathering(gathering))) = (reply, self.operations.get(id)) {
            let last = gathering.parts.last_mut().expect("there is a part for the answer");
            *last = Some(Box::new(reply));
        }
        self.one_has_answered(id);
    }

    fn one_has_answered(&mut self, id: OperationId) {
        let Some(Operation::Gathering(gathering)) = self.operations.get(id) else { return };
        gathering.due -= 1;
        if gathering.due == 0 {
            self.end_gathering(id);
        }
    }

    fn end_gathering(&mut self, id: OperationId) {
        let Some(Operation::Gathering(gathering)) = self.operations.remove(id) else { return };
        if gathering.pins_connections {
            self.core.node.gatherings.fetch_sub(1, Ordering::SeqCst);
        }
        let Gathering { caller, parts, finish, outlives_client, is_deferred, parent, command, args, nanos, job_nanos, .. } =
            *gathering;
        let began = self.clock.nanos();
        let parts = parts.into_iter().flatten().collect();
        let alive = self.is_alive(caller);
        let mut out = Vec::new();
        if alive || outlives_client {
            let resp3 = alive && self.core.connections[caller.index].client.session.resp3;
            let mut reply = Reply::new(&mut out, resp3);
            match finish(&mut self.core, caller.index, parts, &mut reply) {
                Ok(None) => {}
                Ok(Some(mut next)) => {
                    next.is_deferred |= is_deferred;
                    let nanos = nanos + job_nanos + (self.clock.nanos() - began);
                    return self.gather_for(caller, next, Measured { command, args: args.args(), nanos }, parent);
                }
                Err(error) => {
                    reply.out.clear();
                    reply.error(&error);
                }
            }
            self.after_job();
        }
        let nanos = nanos + job_nanos + (self.clock.nanos() - began);
        self.count_node_command(alive.then_some(caller.index), command, args.args(), nanos, &out);
        if let Some(parent) = parent {
            if let Some(lending) = self.operations.lending(parent) {
                lending.block.out.extend_from_slice(&out);
                if lending.running {
                    lending.answered = true;
                    return;
                }
            }
            return self.continue_block(parent);
        }
        if is_deferred {
            self.answer_when_in_force(caller, out);
        } else if let Some(origin) = caller.origin {
            let mut replies = Replies::default();
            replies.bytes = out;
            replies.end(origin, None);
            self.take_replies(origin.core, &mut replies);
        } else if self.is_alive(caller) {
            self.core.connections[caller.index].stall = Stall::None;
            self.stalled.resume(caller.index);
            self.append_reply(caller.index, &out);
        }
    }
}
