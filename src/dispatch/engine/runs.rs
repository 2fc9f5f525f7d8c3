//! Starts consecutive [plain](Registered::is_plain) commands of a connection in one loop. The checks of the connection and of the
//! node run once for all these commands. Only the checks of a command run for each.

use super::input::TURN_OUTPUT_MAX;
use super::pipeline::{ParsedCommand, Pipeline};
use crate::core::connection::Connection;
use crate::core::registry::Registered;
use crate::core::view::CoreView;
use crate::dispatch::Engine;
use crate::dispatch::admission::{gate, slots};
use crate::dispatch::host::Host;
use crate::dispatch::keys::{self, MAY_WRITE};
use crate::dispatch::layout::entanglement;
use crate::dispatch::upkeep::evict;
use crate::exchange::ConnectionId;
use kvshard::{Args, Flags};

/// Fewer reads at the end of a pipeline are not worth a [tail](crate::core::link::tail).
const TAIL_READS_MIN: usize = 4;

impl Engine {
    /// Starts the parsed commands from `first` on, as long as they are plain and have one route. Returns the number of started
    /// commands.
    #[inline]
    pub(super) fn start_run(
        &mut self,
        index: ConnectionId,
        pipeline: &Pipeline,
        first: usize,
        input: &[u8],
        turn_ends: u64,
    ) -> usize {
        let commands = &pipeline.commands[first..];
        let Host { core, spiller, .. } = &mut self.host;
        let view = &core.view;
        let connection = &mut core.connections[index];
        let may_begin = commands[0].command.is_some_and(|command| command.is_plain)
            && (commands.len() > 1 || connection.link.output.awaits_replies())
            && gate::admits_runs(view, connection)
            && !spiller.holds_writers(view)
            && !connection.link.output.awaits_lone_command()
            && !connection.link.output.awaits_search()
            && !self.announcements.awaits_own_script(view, connection);
        if !may_begin {
            return 0;
        }
        connection.forget_answered();
        let is_own = commands[0].key.is_none_or(|key| view.hasher().shard_of(key.slot) == view.id());
        if view.has_all_keys() || (is_own && !connection.link.output.awaits_replies()) {
            let user = connection.client.session.user;
            self.host.keep_charging(user);
            self.run_all_here(index, pipeline, commands, input, turn_ends)
        } else {
            self.send_run(index, pipeline, commands, input)
        }
    }

    #[inline(never)]
    fn run_all_here(
        &mut self,
        index: ConnectionId,
        pipeline: &Pipeline,
        commands: &[ParsedCommand],
        input: &[u8],
        turn_ends: u64,
    ) -> usize {
        for (done, parsed) in commands.iter().enumerate() {
            let Host { core, queue, .. } = &mut self.host;
            let view = &core.view;
            let connection = &mut core.connections[index];
            let args = pipeline.args_of(parsed, input);
            let is_here = view.has_all_keys() || parsed.key.is_some_and(|key| view.hasher().shard_of(key.slot) == view.id());
            let Some(command) = admitted(view, connection, parsed, args).filter(|command| {
                is_here
                    && !(view.conditions().memory_limited && command.flags().has(Flags::DENYOOM))
                    && !queue.has_to_queue(&core.store, &connection.client.session, command, args)
            }) else {
                return done;
            };
            if parsed.key.is_none() {
                entanglement::count(view, &mut core.counters, (command, args), &connection.client, &mut Vec::new());
            }
            note_started(view, connection, [command].into_iter());
            self.run_here(index, command, args, parsed.key);
            let link = &self.host.core.connections[index].link;
            let is_turn_over = link.output.new_bytes() > TURN_OUTPUT_MAX || self.host.core.view.time.last_stamp() > turn_ends;
            if is_turn_over || link.closing.has_begun() || self.has_left_work() {
                return done + 1;
            }
        }
        commands.len()
    }

    /// Adds commands to the open round.
    #[inline(never)]
    fn send_run(&mut self, index: ConnectionId, pipeline: &Pipeline, commands: &[ParsedCommand], input: &[u8]) -> usize {
        let Some(takes) = self.router(index).route_run() else { return 0 };
        let Host { core, mesh, slice, .. } = &mut self.host;
        let view = &core.view;
        let connection = &mut core.connections[index];
        // Otherwise the shard frees the memory that a command needs.
        let must_evict = view.conditions().memory_limited && evict::has_backlog(view.node());
        let is_taken = |parsed: &&ParsedCommand| {
            admitted(view, connection, parsed, pipeline.args_of(parsed, input)).is_some_and(|command| {
                takes(command, parsed.key.is_some()) && !(must_evict && command.flags().has(Flags::DENYOOM))
            })
        };
        let room = slice.commands_max().saturating_sub(mesh.unposted_commands()).max(1).min(connection.link.output.awaitable());
        let (len, is_tail) = next_stretch(view, connection, commands);
        let taken = &commands[..commands[..len.min(room)].iter().take_while(is_taken).count()];
        if taken.is_empty() {
            return 0;
        } else if is_tail {
            connection.link.begin_tail();
        }
        let with_args = taken.iter().filter_map(|parsed| Some((parsed.command?, pipeline.args_of(parsed, input), parsed.key)));
        let (count, hops) = mesh.extend_run(view, index, connection, with_args);
        for parsed in taken[..count].iter().filter(|parsed| parsed.key.is_none()) {
            let command = (parsed.command.expect("it was admitted"), pipeline.args_of(parsed, input));
            entanglement::count(view, &mut core.counters, command, &connection.client, &mut Vec::new());
        }
        note_started(view, connection, taken[..count].iter().filter_map(|parsed| parsed.command));
        core.counters.hops += hops as u64;
        count
    }
}

/// The command, if it is plain and passes the gate of a connection that [admits runs](gate::admits_runs).
#[inline(always)]
fn admitted(view: &CoreView, connection: &Connection, parsed: &ParsedCommand, args: Args<'_>) -> Option<&'static Registered> {
    let command = parsed.command.filter(|command| command.is_plain && command.spec.arity_matches(args.len()))?;
    let passes = (parsed.key.is_some() || command.spec.fragments.is_some_and(|per_key| per_key.fits(args)))
        && !slots::may_be_elsewhere(view, command, parsed.key)
        && !keys::may_serve(command, view.hasher())
        && (!gate::is_gated(view, connection) || gate::check(connection, command, args, view.conditions()) == gate::Verdict::Run);
    passes.then_some(command)
}

#[inline(always)]
fn note_started(view: &CoreView, connection: &mut Connection, commands: impl Iterator<Item = &'static Registered>) {
    let mut flags = Flags::NONE;
    for command in commands {
        flags = flags | command.flags();
        connection.client.last_command = Some(command);
        connection.client.command_count += 1;
    }
    if flags.any(MAY_WRITE) {
        connection.link.obligations.note_writer();
    }
    if flags.has(Flags::WRITE) && view.conditions().is_leased && !view.is_replica() {
        connection.link.obligations.owe_write();
    }
}

/// How many of the commands may be sent together, and whether they belong to a tail. The reads at a pipeline's end form a tail.
/// So do any reads of a connection whose replies may be long, because the reads could not run again once a write behind them has
/// run.
fn next_stretch(view: &CoreView, connection: &Connection, commands: &[ParsedCommand]) -> (usize, bool) {
    let client = &connection.client;
    // Messages would lie among the discarded replies.
    let hears_messages = client.tracking.is_some() || client.hears_for_others || client.is_subscribed();
    if !view.conditions().memory_limited || hears_messages {
        return (commands.len(), false);
    }
    let is_read = |parsed: &ParsedCommand| parsed.command.is_some_and(|command| command.flags().has(Flags::READONLY));
    let reads = commands.iter().take_while(|parsed| is_read(parsed)).count();
    if connection.link.has_tail() {
        return (reads, true);
    } else if connection.link.output.expects_long_replies() {
        return if reads > 0 { (reads, true) } else { (commands.iter().take_while(|parsed| !is_read(parsed)).count(), false) };
    }
    let after_data = commands.iter().rposition(is_read).map_or(0, |last| last + 1);
    let last_reads = commands[..after_data].iter().rev().take_while(|parsed| is_read(parsed)).count();
    let ends_with_reads = !commands[after_data..].iter().any(|parsed| parsed.command.is_some_and(Registered::is_on_data));
    match after_data - last_reads {
        _ if last_reads < TAIL_READS_MIN || !ends_with_reads => (commands.len(), false),
        0 => (reads, true),
        before => (before, false),
    }
}
