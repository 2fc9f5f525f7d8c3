//! Connects the rooms of one core. The reactor feeds the engine bytes, completions and time, and performs the work that it queues:
//! output to send, connections to close, cores to wake.
//!
//! A client's command takes this way: [`input`] parses and admits it, the [router](super::route) decides where it runs, and
//! [`start`] sends it there. After each command, message and step of a turn, [`Engine::settle`] hands the rooms what they have left
//! to each other.

mod exec;
mod input;
mod mail;
pub(crate) mod pipeline;
mod probe;
mod runs;
mod start;
#[cfg(test)]
mod tests;
mod turn;
#[cfg(test)]
mod under_way;

use super::layout::Switcher;
use super::links::Announcements;
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::dispatch::clients;
use crate::dispatch::clients::balance::Balancer;
use crate::dispatch::clients::blocked::{self, BlockedClients};
use crate::dispatch::clients::limits::LimitChecks;
use crate::dispatch::cluster::MovingSlots;
use crate::dispatch::control::saves::Saves;
use crate::dispatch::group::Groups;
use crate::dispatch::host::Host;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::Event;
use crate::dispatch::node::gather::Gatherings;
use crate::dispatch::pause::Pauses;
use crate::dispatch::replay::apply::Applier;
use crate::dispatch::replay::loading::Loader;
use crate::dispatch::script::ScriptRunner;
use crate::dispatch::txn::task::{Body, Group, NodeTask};
use crate::dispatch::txn::{Transactions, Wake};
use crate::exchange::ConnectionId;
use crate::exchange::uncommitted::KeyBucket;
use crate::observe::clock::SteadyMs;
use pipeline::Pipeline;
use std::os::fd::OwnedFd;

pub(crate) struct Engine {
    pub host: Host,
    pub balancer: Balancer,
    blocked: BlockedClients,
    limits: LimitChecks,
    gatherings: Gatherings,
    scripts: ScriptRunner,
    txns: Transactions,
    pauses: Pauses,
    groups: Groups,
    saves: Saves,
    loader: Loader,
    applier: Applier,
    cluster: MovingSlots,
    switcher: Switcher,
    announcements: Announcements,
    pipeline: Pipeline,
    /// The command that is being started is the last that its connection has sent so far.
    is_last_input: bool,
    /// The keys of the read that is being admitted.
    read_keys: Vec<KeyBucket>,
    /// Replies of node commands are written here before they go to their connection, and dropped replies are.
    reply: Vec<u8>,
    /// When the warning about an HTTP client was last logged, and when the files of TLS were last looked at.
    http_warned_ms: SteadyMs,
    certificates_seen_ms: SteadyMs,
}

impl Engine {
    pub(crate) fn new(core: Core, mesh: Mesh) -> Self {
        let (saves, loader, applier, cluster, pipeline, reply, http_warned_ms, certificates_seen_ms) = Default::default();
        let scripts = ScriptRunner::new(core.view.config());
        let host = Host::new(core, mesh);
        Engine {
            host,
            balancer: Balancer::default(),
            blocked: BlockedClients::default(),
            limits: LimitChecks::default(),
            gatherings: Gatherings::default(),
            scripts,
            txns: Transactions::default(),
            pauses: Pauses::default(),
            groups: Groups::default(),
            saves,
            loader,
            applier,
            cluster,
            switcher: Switcher::default(),
            is_last_input: false,
            read_keys: Vec::new(),
            announcements: Announcements::default(),
            pipeline,
            reply,
            http_warned_ms,
            certificates_seen_ms,
        }
    }

    /// Does the work that the rooms have left to each other, and all that follows from it.
    #[inline]
    fn settle(&mut self) {
        if self.has_left_work() {
            self.do_left_work();
        }
    }

    #[inline]
    fn has_left_work(&self) -> bool {
        self.host.has_left_work() | self.txns.has_ready()
    }

    #[inline(never)]
    fn do_left_work(&mut self) {
        self.host.end_charging();
        loop {
            if self.host.core.connections.has_claimed() {
                self.blocked.release_claimed(&mut self.host.core, &mut self.host.mesh);
            } else if let Some(event) = self.host.mesh.next_event() {
                self.handle_event(event);
            } else if let Some((item, args, mut replies)) = self.host.begin_granted_script() {
                self.run_script_item(&item, args.args(), &mut replies);
                self.host.end_granted_script(&item, replies);
            } else if !self.txns.has_ready() {
                return;
            } else if let Some((query, parent)) = self.txns.run_next(&mut self.host, &mut self.scripts) {
                self.gatherings.begin(&mut self.host, query, Some(parent));
            }
        }
    }

    fn handle_event(&mut self, event: Event) {
        let host = &mut self.host;
        match event {
            Event::Answer(answer) => self.handle_answer(self.host.core.view.id(), answer),
            Event::BlockedOn { from, origin, wait, waiter } => {
                self.blocked.waits_elsewhere(&mut host.core, &mut host.mesh, from, origin, wait, &waiter)
            }
            Event::Blocked { index, command, wait, waiter, shards } => {
                let blocked = blocked::on_keys(&host.core.view.time, command, wait, waiter, shards);
                self.blocked.set_blocked(
                    &host.core.view,
                    &mut host.core.connections,
                    &mut host.core.caches,
                    &mut host.mesh,
                    index,
                    blocked,
                );
            }
            Event::Withdrawn { commands, weight } => {
                // A group that locks all shards can be tried again.
                let mut group = Group::new(GroupKind::AllShards);
                for (caller, command, args) in commands {
                    group.push(Body::of_command(caller, command, args, None), 0);
                }
                group.weight = weight;
                self.txns.begin_group(&host.core.view, &host.core.connections, &mut host.mesh, group);
            }
            Event::WaitEnded(client) => host.remove_waiter(client),
            Event::Gathered { txn, reply } => self.txns.wake(txn, Wake::Gathered(reply)),
            Event::Deferred { caller, reply } => self.gatherings.defer(&mut host.core, &mut host.mesh, caller, reply),
            Event::Settled { caller, reply } => {
                self.pauses.begin(&mut host.core, &mut host.mesh, &mut self.txns, NodeTask::Reply(caller, reply))
            }
            Event::Replied { caller, reply } => host.answer_caller(caller, reply),
            Event::Disconnected { client, watched } => host.forget_watched(client, &watched),
            Event::ReplayFailed { index, command, reply } => self.loader.node_command_failed(
                &host.core.view,
                &host.core.connections,
                &mut host.core.counters,
                index,
                command,
                &reply,
            ),
        }
    }

    /// Forgets a connection whose socket is gone or about to go. `socket`: it goes to the peers executor with the connection.
    pub(crate) fn end_connection(&mut self, index: ConnectionId, socket: Option<OwnedFd>) {
        match socket {
            Some(socket) => clients::hand_to_peers(&mut self.host.core, &mut self.host.mesh, &mut self.blocked, index, socket),
            None => clients::connection_ended(&mut self.host.core, &mut self.host.mesh, &mut self.blocked, index),
        }
        self.settle();
    }
}
