//! Connects the rooms of one core. The reactor feeds the engine bytes, completions and time, and polls it for the kernel's work:
//! output to send, connections to close, cores to wake. The engine's fields are private.
//!
//! A client's command takes this way: [`input`] parses and admits it, the [router](super::route) decides where it runs, and
//! [`start`] sends it there. After each command, message and step of a turn, [`Engine::settle`] delivers the work that one room
//! has left for another.

mod exec;
mod input;
mod mail;
pub(crate) mod pipeline;
pub(crate) mod post;
mod probe;
mod runs;
pub(crate) mod shutdown;
pub(crate) mod sockets;
mod start;
#[cfg(test)]
mod tests;
mod tls;
mod turn;
#[cfg(test)]
mod under_way;

use super::layout::Switcher;
use super::links::Announcements;
use crate::core::Core;
use crate::core::connection::GroupKind;
use crate::core::tiering::transfers::Transfers;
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
use crate::exchange::uncommitted::KeyBucket;
use crate::observe::clock::SteadyMs;
use pipeline::Pipeline;
use tls::Secured;

pub(crate) struct Engine {
    host: Host,
    balancer: Balancer,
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
    secured: Secured,
    transfers: Transfers,
    /// The command that is being started is the last that its connection has sent so far.
    is_last_input: bool,
    /// The keys of the read that is being admitted.
    read_keys: Vec<KeyBucket>,
    /// A buffer for the replies of node commands on their way to the connection, and for replies that are dropped.
    reply: Vec<u8>,
    /// When the warning about an HTTP client was last logged.
    http_warned_ms: SteadyMs,
    /// When the TLS files were last checked for changes.
    certificates_seen_ms: SteadyMs,
    last_cron_ms: SteadyMs,
}

impl Engine {
    pub(crate) fn new(core: Core, mesh: Mesh) -> Self {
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
            saves: Saves::default(),
            loader: Loader::default(),
            applier: Applier::default(),
            cluster: MovingSlots::default(),
            switcher: Switcher::default(),
            is_last_input: false,
            read_keys: Vec::new(),
            announcements: Announcements::default(),
            pipeline: Pipeline::default(),
            secured: Secured::default(),
            transfers: Transfers::default(),
            reply: Vec::new(),
            http_warned_ms: SteadyMs::default(),
            certificates_seen_ms: SteadyMs::default(),
            last_cron_ms: SteadyMs::default(),
        }
    }

    /// The part of the engine that other threads may use while this core sleeps. The reactor lends the host to them, and drives
    /// the log through the host's methods, because a thief writes the sleeper's log too.
    #[inline]
    pub(crate) fn host(&mut self) -> &mut Host {
        &mut self.host
    }

    /// Does the work that the rooms have left for each other, until none is left.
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
}
