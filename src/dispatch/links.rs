//! Lists a pair of [linked keys](kvshard::keyspace::links) before the command that links them is routed.
//!
//! A command that was routed without the pair does not lock its other key, and so has to run before the link exists. A core therefore
//! publishes the epoch of its oldest such command that has no place in the order yet, and a linking command waits for those.

use super::keys;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::shared::PerCore;
use crate::core::stalled::WaitsFor;
use crate::core::view::CoreView;
use kvshard::Args;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::links::Link;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

/// A client with so many announced links waits for its replies.
const HELD_MAX: usize = 4096;
/// The commands of a client that has gone may still run. A busy core keeps their links for so long.
const ORPHANED_MS: i64 = 10_000;

#[derive(Default)]
pub(crate) struct Announcements {
    /// The links of each client's unanswered commands, and the time of the last.
    held: BTreeMap<ClientId, (Vec<Link>, i64)>,
    has_unposted: bool,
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
        if has_rivals && !std::mem::replace(&mut self.has_unposted, true) {
            view.node().per_core[view.id()].unposted_epoch.store(directory.epoch() + 1, SeqCst);
        }
        let links =
            Vec::from_iter(commands.flat_map(|(command, args)| keys::announce(command, args, view.settings(), view.hasher())));
        client.session.known_links = directory.known_now();
        let newest = links.iter().map(Link::epoch).max()?;
        let (held, at_ms) = self.held.entry(client.id()).or_default();
        *at_ms = view.now();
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
            None => !is_at_rest && view.now() < *at_ms + ORPHANED_MS,
        });
    }
}
