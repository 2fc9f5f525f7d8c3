//! Lists a pair of [linked keys](kvshard::keyspace::links) before the command that links them is routed.
//!
//! A command that was routed without the pair does not lock its other key, and so has to run before the link exists. A core therefore
//! publishes the epoch of its oldest such command that has no place in the order yet, and a linking command waits for those.
//!
//! A script's pairs are not known beforehand. It raises a *fence* instead: until it has ended, no command that follows links is routed.

use super::keys;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::shared::PerCore;
use crate::core::stalled::WaitsFor;
use crate::core::view::CoreView;
use crate::observe::clock::SteadyMs;
use kvshard::Args;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::links::Link;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering::SeqCst;

/// A client with so many announced links waits for its replies.
const HELD_MAX: usize = 4096;
/// The commands of a client that has gone may still run. A busy core keeps their links for so long.
const ORPHANED_MS: i64 = 10_000;
/// A command that waits at a fence keeps further ones down for so long, unless it passes earlier.
const AWAITED_MS: i64 = 10;

#[derive(Default)]
pub(crate) struct Announcements {
    /// The links of each client's unanswered commands, and the time of the last.
    held: BTreeMap<ClientId, (Vec<Link>, SteadyMs)>,
    has_unposted: bool,
    /// The clients with a fence, and whether their scripts have been routed.
    fences: BTreeMap<ClientId, bool>,
}

impl Announcements {
    /// Call this before a command, or an EXEC, is routed. If it has to wait, call it again afterwards.
    #[inline(never)]
    pub(crate) fn prepare(
        &mut self,
        view: &CoreView,
        connection: &mut Connection,
        command: &'static Registered,
        args: Args<'_>,
    ) -> Option<WaitsFor> {
        let Connection { client, link, .. } = connection;
        let queued =
            client.transaction.iter().flat_map(|transaction| &transaction.queue).map(|(command, args)| (*command, args.args()));
        let mut commands = queued.chain([(command, args)]).filter(|(command, _)| command.spec.linking.is_some()).peekable();
        commands.peek()?;
        let directory = view.hasher().links();
        // A loader is the only writer, and its commands keep their order.
        let has_rivals = !client.session.is_loader;
        if has_rivals && !self.passes_fences(view, client.id()) {
            return Some(WaitsFor::Retry);
        }
        let links =
            Vec::from_iter(commands.flat_map(|(command, args)| keys::announce(command, args, view.settings(), view.hasher())));
        client.session.known_links = directory.known_now();
        let newest = links.iter().map(Link::epoch).max()?;
        let (held, at_ms) = self.held.entry(client.id()).or_default();
        *at_ms = view.steady();
        if !link.output.awaits_replies() {
            held.clear();
        }
        let is_full = held.len() >= HELD_MAX;
        held.extend(links);
        let is_behind = |core: &PerCore| has_rivals && (1..=newest).contains(&core.unposted_epoch.load(SeqCst));
        if is_full {
            Some(WaitsFor::Replies)
        } else if is_behind(&view.node().per_core[view.id()]) {
            Some(WaitsFor::NextTurn)
        } else {
            view.node().per_core.iter().any(is_behind).then_some(WaitsFor::Retry)
        }
    }

    /// Publishes that this core routes a command that follows links. False: the command has to wait for a script.
    fn passes_fences(&mut self, view: &CoreView, client: ClientId) -> bool {
        let clients = &view.node().clients;
        // Behind a busy script the command goes on, so that it gets BUSY.
        let is_busy = || view.node().per_core.iter().any(PerCore::is_busy);
        let is_open = || !clients.linking_scripts.any() || self.fences.contains_key(&client) || is_busy();
        if is_open() && !std::mem::replace(&mut self.has_unposted, true) {
            view.node().per_core[view.id()].unposted_epoch.store(view.hasher().links().epoch() + 1, SeqCst);
        }
        // A script that has raised its fence since the first look may have missed the epoch.
        let passes = self.has_unposted && is_open();
        let awaited_ms = if passes { 0 } else { view.node().steady_ms() + AWAITED_MS };
        if clients.links_awaited_ms.load(SeqCst) != awaited_ms {
            clients.links_awaited_ms.store(awaited_ms, SeqCst);
        }
        passes
    }

    /// Call this before a script that may link keys is routed. If it has to wait, call it again afterwards.
    pub(crate) fn fence(&mut self, view: &CoreView, connection: &Connection) -> Option<WaitsFor> {
        let node = view.node();
        if connection.client.session.is_loader {
            return None;
        } else if connection.link.output.awaits_replies() {
            return Some(WaitsFor::Replies);
        }
        if let Entry::Vacant(fence) = self.fences.entry(connection.client.id()) {
            if node.steady_ms() < node.clients.links_awaited_ms.load(SeqCst) {
                return Some(WaitsFor::Retry);
            }
            fence.insert(false);
            node.clients.linking_scripts.add(1);
        }
        let has_unposted = node.per_core.iter().any(|core| core.unposted_epoch.load(SeqCst) != 0);
        has_unposted.then_some(if self.has_unposted { WaitsFor::NextTurn } else { WaitsFor::Retry })
    }

    pub(crate) fn script_begins(&mut self, client: ClientId) {
        self.fences.entry(client).and_modify(|has_begun| *has_begun = true);
    }

    /// Whether a client's next command has to wait, so that the end of its script is noticed.
    #[inline]
    pub(crate) fn awaits_own_script(&mut self, view: &CoreView, connection: &Connection) -> bool {
        if self.fences.get(&connection.client.id()) != Some(&true) {
            return false;
        } else if connection.link.output.awaits_replies() {
            return true;
        }
        self.fences.remove(&connection.client.id());
        view.node().clients.linking_scripts.remove(1);
        false
    }

    /// Lifts the fences of scripts that have ended, or that wait for something else by now.
    #[inline]
    pub(crate) fn lift_fences(&mut self, view: &CoreView, connections: &Connections) {
        if self.fences.is_empty() {
            return;
        }
        let before = self.fences.len();
        self.fences.retain(|&client, has_begun| {
            connections.of_client(client).is_some_and(|index| match has_begun {
                true => connections[index].link.output.awaits_replies() || connections[index].stall == Stall::Pending,
                false => connections.stalled.polls(index),
            })
        });
        view.node().clients.linking_scripts.remove(before - self.fences.len());
    }

    #[inline]
    pub(crate) fn has_unposted(&self) -> bool {
        self.has_unposted
    }

    /// All that this core has routed has its place in the order.
    pub(crate) fn note_posted(&mut self, view: &CoreView) {
        self.has_unposted = false;
        view.node().per_core[view.id()].unposted_epoch.store(0, SeqCst);
    }

    /// Drops the links of commands that have run. `is_at_rest`: the core has none under way.
    pub(crate) fn trim(&mut self, view: &CoreView, connections: &Connections, is_at_rest: bool) {
        self.held.retain(|&client, (_, at_ms)| match connections.of_client(client).map(|index| &connections[index]) {
            Some(connection) => {
                connection.link.output.awaits_replies() || connection.stall != Stall::None || connection.link.input.pending() > 0
            }
            None => !is_at_rest && view.steady() < *at_ms + ORPHANED_MS,
        });
    }
}
