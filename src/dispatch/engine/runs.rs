//! Continues a connection's run in the round. What depends on the connection and on the node is decided once for the run, and only
//! what depends on a command for each.

use super::pipeline::Pipeline;
use crate::dispatch::admission::gate;
use crate::dispatch::host::Host;
use crate::dispatch::keys::{self, MAY_WRITE};
use crate::dispatch::{Engine, route};
use crate::exchange::ConnectionId;

impl Engine {
    /// Adds the parsed commands from `first` on to the connection's run, as long as they are [plain](crate::core::registry::Registered::is_plain).
    /// Returns how many those are.
    #[inline]
    pub(super) fn continue_run(&mut self, index: ConnectionId, pipeline: &Pipeline, first: usize, input: &[u8]) -> usize {
        let is_plain = pipeline.commands[first].command.is_some_and(|command| command.is_plain);
        if is_plain && self.host.core.connections[index].link.output.awaits_replies() && self.has_one_route(index) {
            self.extend_run(index, pipeline, first, input)
        } else {
            0
        }
    }

    /// Whether all plain commands of a connection that awaits replies pass the gate, and go into the round.
    fn has_one_route(&mut self, index: ConnectionId) -> bool {
        let Host { core, mesh, .. } = &self.host;
        let view = &core.view;
        let connection = &core.connections[index];
        !gate::is_gated(view, connection)
            && connection.joined.is_none()
            && view.slots().is_none()
            && !view.node().registry.has_renamed()
            && !view.node().replication.is_stream_behind()
            && !route::orders_events(view)
            && !route::lacks_credit(view, mesh, connection)
            && !self.announcements.awaits_own_script(view, connection)
    }

    #[inline(never)]
    fn extend_run(&mut self, index: ConnectionId, pipeline: &Pipeline, first: usize, input: &[u8]) -> usize {
        let Host { core, mesh, slice, .. } = &mut self.host;
        let connection = &mut core.connections[index];
        let parsed = &pipeline.commands[first..];
        let commands = parsed.iter().take(slice.commands_max().saturating_sub(mesh.unposted_commands())).map_while(|parsed| {
            let args = parsed.args(input, &pipeline.inline_text, &pipeline.ranges);
            let command = parsed.command.filter(|command| command.is_plain && command.spec.arity_matches(args.len()))?;
            (!keys::may_serve(command, core.view.hasher())).then_some((command, args, parsed.key))
        });
        let (count, hops) = mesh.extend_run(core.view.hasher(), index, connection, commands);
        let added = parsed[..count].iter().filter_map(|parsed| parsed.command);
        if added.clone().any(|command| command.flags().any(MAY_WRITE)) {
            connection.link.obligations.note_writer();
        }
        connection.client.last_command = added.rev().chain(connection.client.last_command).next();
        connection.client.command_count += count as u64;
        core.counters.hops += hops as u64;
        count
    }
}
