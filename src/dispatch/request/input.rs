//! From received bytes to executed commands.
//!
//! The bytes of one read are parsed first, up to [`PIPELINE_MAX`] commands at a time, so that the table memory for all their keys
//! can be prefetched; then the commands run in order. Commands for this core's shard run here and write their replies straight
//! into the connection's output; others are collected into one batch per core.

use super::gate::{self, NodeSpecial, Verdict};
use super::keys::{self, KeyHint};
use super::stalled::WaitsFor;
use crate::acl::Selected;
use crate::core::client::{ReplyMode, Special};
use crate::core::connection::Stall;
use crate::core::io_queue::Io;
use crate::core::registry::Registered;
use crate::dispatch::Engine;
use crate::dispatch::durability::loading;
use crate::exchange::ConnectionId;
use crate::protocol::{Limits, Parsed, ProtocolError};
use crate::replication::failover::NO_FAILOVER;
use bytes::Bytes;
use kvshard::command::{Databases, KeyUse};
use kvshard::table::Place;
use kvshard::{Args, Change, Error, Flags, Reply};

/// Commands that are parsed ahead of the first one's execution.
const PIPELINE_MAX: usize = 64;
/// Commands parsed ahead after a script and a stall, on a multi-core node: the next script may stall the connection too, and all
/// commands after it are then parsed again.
const SCRIPTS_AHEAD_MIN: usize = 2;
/// Bytes of output, and time, that one connection's commands may use in a row. Then their replies are sent and other connections
/// get their turn.
const TURN_OUTPUT_MAX: usize = 256 << 10;
pub const TURN_NANOS_MAX: u64 = 1_000_000;
/// Replies of at least this many bytes are moved into an empty output buffer instead of being copied.
const TAKEN_BYTES_MIN: usize = 1 << 20;
/// Capacity, in argument positions, that the pipeline's buffers may keep from one cron run to the next.
const RANGES_KEPT_MAX: usize = 4096;

/// Parsed commands on their way to execution; memory reused from turn to turn.
#[derive(Default)]
pub struct Pipeline {
    commands: Vec<Parcel>,
    ranges: Vec<(u32, u32)>,
    inline_text: Vec<u8>,
    uses: Vec<KeyUse>,
    /// Commands whose field or member is being prefetched, with the member's table position if the value is large.
    members: Vec<(usize, Option<Place>)>,
    /// Bytes still missing from the input's last argument, if that is more than its request has received so far; otherwise 0.
    missing: usize,
    /// Commands to parse ahead after a script. Grows as long as no connection stalls.
    scripts_ahead: usize,
}

impl Pipeline {
    /// Frees buffers that unusually long requests have enlarged.
    pub fn trim(&mut self) {
        if self.ranges.capacity() > RANGES_KEPT_MAX {
            self.ranges = Vec::new();
        }
        if self.uses.capacity() > RANGES_KEPT_MAX {
            self.uses = Vec::new();
        }
    }
}

/// One parsed command: where its bytes and ranges are, and what is known about it.
#[derive(Clone, Copy)]
struct Parcel {
    start: usize,
    end: usize,
    ranges: (usize, usize),
    is_inline: bool,
    command: Option<&'static Registered>,
    key: Option<KeyHint>,
}

impl Parcel {
    #[inline]
    fn args<'a>(&self, input: &'a [u8], inline_text: &'a [u8], ranges: &'a [(u32, u32)]) -> Args<'a> {
        let bytes = if self.is_inline { inline_text } else { &input[self.start..self.end] };
        Args::new(bytes, &ranges[self.ranges.0..self.ranges.1])
    }
}

/// What follows the last whole command of the input.
enum Rest {
    Nothing,
    /// An incomplete request, with the number of bytes that its current argument still needs, if known.
    Partial(usize),
    Error(ProtocolError),
}

impl Engine {
    /// Handles bytes received on a connection.
    pub fn receive(&mut self, index: ConnectionId, bytes: &[u8]) {
        let connection = &mut self.core.connections[index];
        connection.link.last_interaction_ms = self.core.now;
        self.background.load.note_input(index, self.last_stamp);
        connection.link.total_net_in += bytes.len() as u64;
        self.core.counters.net_input_bytes += bytes.len() as u64;
        self.core.counters.reads_processed += 1;
        if connection.link.closing {
            return;
        }
        if connection.link.out.capacity() == 0 {
            connection.link.out = self.core.spare_output.take();
        }
        if connection.link.pending_input() == 0 && connection.stall == Stall::None {
            connection.link.in_hand = bytes.len();
            connection.link.sends_long = false;
            let used = self.consume(index, bytes, None);
            let Some(connection) = self.core.connections.get_mut(index) else { return };
            connection.link.in_hand = 0;
            if used < bytes.len() {
                connection.link.query.clear();
                connection.link.query_at = 0;
                connection.link.query.extend_from_slice(&bytes[used..]);
                connection.link.expect_argument(std::mem::take(&mut self.requests.pipeline.missing));
            }
        } else {
            connection.link.reserve_input(bytes.len());
            connection.link.query.extend_from_slice(bytes);
            self.input_has_grown(index);
        }
    }

    /// Handles `len` bytes that were received straight into a connection's input buffer.
    pub fn receive_in_place(&mut self, index: ConnectionId, len: usize) {
        self.core.connections[index].link.total_net_in += len as u64;
        self.core.counters.net_input_bytes += len as u64;
        self.input_has_grown(index);
    }

    fn input_has_grown(&mut self, index: ConnectionId) {
        if !self.limit_client(index) {
            self.limit_input(index);
            self.continue_input(index);
        }
    }

    /// Limits the input that this core buffers for a stalled connection.
    fn limit_input(&mut self, index: ConnectionId) {
        let connection = &mut self.core.connections[index];
        match connection.stall {
            Stall::None => return,
            Stall::Blocked | Stall::Paused => {}
            _ => connection.link.backlog.set(crate::observe::memory::allocated(&connection.link.query)),
        }
        let pending = connection.link.pending_input();
        if pending as u64 > self.core.config.client_query_buffer_limit {
            let shown = self.shown(index);
            crate::observe::log::warning(&format!(
                "Closing client that reached max query buffer length: {}",
                crate::observe::log::user_data(&shown)
            ));
            self.core.counters.query_buffer_limit_disconnections += 1;
            self.core.close(index, false);
        } else if !connection.wants_input() {
            self.core.io.push(Io::CancelReceive, index);
        }
    }

    /// Processes a connection's buffered input.
    pub fn continue_input(&mut self, index: ConnectionId) {
        let Some(connection) = self.core.connections.get(index) else { return };
        if connection.stall != Stall::None {
            return;
        }
        self.core.tell_held(index);
        let connection = &mut self.core.connections[index];
        if connection.link.closing || connection.link.pending_input() == 0 {
            if connection.link.closing {
                self.core.io.push(Io::Close, index);
            } else if connection.link.input_ended {
                self.core.close(index, true);
            }
            return;
        }
        let mut query = std::mem::take(&mut connection.link.query);
        let start = std::mem::take(&mut connection.link.query_at);
        let used = match connection.link.long_end {
            end if end > 0 && query.len() >= end => self.consume_long(index, &mut query),
            _ => start + self.consume(index, &query[start..], None),
        };
        let Some(connection) = self.core.connections.get_mut(index) else { return };
        if !connection.link.receiving {
            self.core.io.push(Io::Receive, index);
        }
        let is_over = connection.link.input_ended && connection.stall == Stall::None && !connection.link.closing;
        // Nothing can have been added meanwhile: input comes through `receive` only.
        let link = &mut connection.link;
        link.query = query;
        link.query_at = used;
        if used == link.query.len() {
            (link.query, link.query_at) = (Vec::new(), 0);
            link.backlog.set(0);
        } else if used > link.query.len() / 2 {
            link.query.drain(..used);
            link.query_at = 0;
        }
        link.expect_argument(std::mem::take(&mut self.requests.pipeline.missing));
        if is_over {
            self.core.close(index, true);
        }
    }

    /// Runs the commands in a buffer that was made for a long argument, and that they may keep. Returns how much of `query` is
    /// consumed.
    fn consume_long(&mut self, index: ConnectionId, query: &mut Vec<u8>) -> usize {
        self.core.connections[index].link.long_end = 0;
        let buffer = Bytes::from(std::mem::take(query));
        let used = self.consume(index, &buffer, Some(&buffer));
        // An incomplete request may be long, and must not be copied again and again.
        *query = if used == 0 { buffer.into() } else { buffer[used..].to_vec() };
        0
    }

    /// Handles end of input. Commands received before it are still run and answered, unless the client is blocked or paused.
    pub fn end_input(&mut self, index: ConnectionId) {
        let connection = &mut self.core.connections[index];
        connection.link.input_ended = true;
        match connection.stall {
            Stall::Blocked | Stall::Paused => self.give_up_waiting(index),
            // There may be more to run when the stall ends, or in this very turn.
            _ => self.continue_input(index),
        }
    }

    /// Runs the commands at the beginning of `input`. Returns the number of bytes consumed. `owner`: see [`Args::owner`].
    fn consume(&mut self, index: ConnectionId, input: &[u8], owner: Option<&Bytes>) -> usize {
        let used = self.start_all(index, input, owner);
        if self.requests.put_off > 0 {
            self.run_put_off();
        }
        used
    }

    /// [`Engine::consume`], which may leave commands in the shard's queue.
    #[inline]
    fn start_all(&mut self, index: ConnectionId, input: &[u8], owner: Option<&Bytes>) -> usize {
        let mut used = 0;
        let mut pipeline = std::mem::take(&mut self.requests.pipeline);
        // A command answered before the client sent this input may have changed the slot map, even within this turn.
        self.follow_slots();
        let mut turn_ends = None;
        while used < input.len() {
            let (parsed_to, rest) = self.parse(index, input, used, &mut pipeline);
            self.fetch_ahead(index, input, &mut pipeline);
            self.begin_commands();
            let turn_ends = *turn_ends.get_or_insert(self.last_stamp + TURN_NANOS_MAX);
            let mut interrupted = false;
            for at in 0..pipeline.commands.len() {
                let parcel = pipeline.commands[at];
                let args = parcel.args(input, &pipeline.inline_text, &pipeline.ranges).within(owner);
                let done = match self.is_plainly_here(index, parcel.key) {
                    true => self.command(index, parcel.command, args, parcel.key, &mut pipeline.uses),
                    false => self.command_in_cluster(index, parcel.command, args, parcel.key, &mut pipeline.uses),
                };
                self.post_if_worthwhile();
                let Some(connection) = self.core.connections.get_mut(index) else {
                    self.requests.pipeline = pipeline;
                    return input.len();
                };
                if done {
                    used = parcel.end;
                }
                if connection.link.new_output() > TURN_OUTPUT_MAX || self.last_stamp > turn_ends {
                    self.end_client_turn(index);
                }
                if self.core.connections[index].link.closing {
                    self.requests.pipeline = pipeline;
                    return input.len();
                }
                if self.core.connections[index].stall != Stall::None {
                    interrupted = true;
                    break;
                }
            }
            pipeline.scripts_ahead = if interrupted { 0 } else { (pipeline.scripts_ahead + 1).min(PIPELINE_MAX) };
            if interrupted {
                self.core.connections[index].link.parser.reset();
                break;
            }
            used = parsed_to;
            match rest {
                Rest::Nothing => {}
                Rest::Partial(need) => {
                    pipeline.missing = if need > input.len() - used { need } else { 0 };
                    break;
                }
                Rest::Error(error) => {
                    self.protocol_error(index, error);
                    used = input.len();
                    break;
                }
            }
        }
        self.requests.pipeline = pipeline;
        used
    }

    /// Stalls a client that has used its share of time or output until the next turn, so that other clients get to run.
    #[cold]
    fn end_client_turn(&mut self, index: ConnectionId) {
        let connection = &mut self.core.connections[index];
        if connection.stall == Stall::None && !connection.link.closing && !connection.client.special.has(Special::LOADER) {
            self.stalled.add(index, connection, WaitsFor::NextTurn);
        }
    }

    /// Parses whole commands from `input[from..]`. Returns where it stopped, and why.
    fn parse(&mut self, index: ConnectionId, input: &[u8], from: usize, pipeline: &mut Pipeline) -> (usize, Rest) {
        pipeline.commands.clear();
        pipeline.ranges.clear();
        let connection = &mut self.core.connections[index];
        let authenticated = !connection.client.special.has(Special::UNAUTHENTICATED);
        let config = &self.core.config;
        let limits = match connection.client.special.has(Special::LOADER) {
            true => Limits::new(u64::MAX, u64::MAX, true),
            false => Limits::new(config.proto_max_bulk_len, config.client_query_buffer_limit, authenticated),
        };
        let most = match connection.client.last_command {
            // AUTH changes the protocol limits, so commands are parsed one at a time until then.
            _ if !authenticated => 1,
            Some(last) if self.core.node.cores > 1 && last.is_script() => SCRIPTS_AHEAD_MIN.max(pipeline.scripts_ahead),
            _ => PIPELINE_MAX,
        };
        let mut at = from;
        while at < input.len() && pipeline.commands.len() < most {
            match connection.link.parser.parse(&input[at..], &limits, &mut self.requests.parse_args) {
                Parsed::Incomplete { need } => return (at, Rest::Partial(need)),
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Fatal(error) => return (at, Rest::Error(error)),
                Parsed::Command { consumed } => {
                    let first = pipeline.ranges.len();
                    pipeline.ranges.extend_from_slice(self.requests.parse_args.ranges());
                    let is_inline = self.requests.parse_args.is_inline();
                    let ranges = (first, pipeline.ranges.len());
                    pipeline.commands.push(Parcel { start: at, end: at + consumed, ranges, is_inline, command: None, key: None });
                    at += consumed;
                    if is_inline {
                        // The words are in the parser's own text, which the next request overwrites.
                        pipeline.inline_text.clear();
                        pipeline.inline_text.extend_from_slice(self.requests.parse_args.bytes(input));
                        break;
                    }
                }
            }
        }
        (at, Rest::Nothing)
    }

    /// Looks up the commands, hashes their keys, and prefetches the keys' memory.
    #[inline]
    fn fetch_ahead(&mut self, index: ConnectionId, input: &[u8], pipeline: &mut Pipeline) {
        let Pipeline { commands, ranges, inline_text, members, .. } = pipeline;
        let several = commands.len() > 1;
        let hasher = &self.core.scratch.hasher;
        let own = self.core.id;
        // Prefetching gains nothing for a single command.
        let db = self.core.shard.as_deref().filter(|_| several).map(|shard| &shard.dbs[self.core.connections[index].client.db()]);
        members.clear();
        for (position, parcel) in commands.iter_mut().enumerate() {
            let args = parcel.args(input, inline_text, ranges);
            parcel.command = self.core.node.registry.find(args);
            let Some(command) = parcel.command else { continue };
            parcel.key = keys::only_key(command, args, hasher);
            let Some(key) = parcel.key else { continue };
            if let Some(db) = db.filter(|_| hasher.shard_of(key.slot) == own) {
                db.prefetch(&key.without_name());
                if command.spec.member_at > 0 {
                    members.push((position, None));
                }
            }
        }
        let Some(db) = db else { return };
        let own_keys = commands.iter().filter_map(|parcel| parcel.key).filter(|key| hasher.shard_of(key.slot) == own);
        own_keys.for_each(|key| db.prefetch_entry(&key.without_name()));
        // For large values, also prefetch the fields and members that the commands name.
        let named = |position: usize| {
            let parcel: &Parcel = &commands[position];
            let args = parcel.args(input, inline_text, ranges);
            (parcel.key.map(|key| key.key(args)), parcel.command.and_then(|command| args.get(command.spec.member_at)))
        };
        for (position, place) in members.iter_mut() {
            if let (Some(key), Some(member)) = named(*position) {
                *place = db.prefetch_member(&key, member);
            }
        }
        for &(position, place) in members.iter() {
            if let (Some(place), (Some(key), _)) = (place, named(position)) {
                db.prefetch_member_block(&key, place);
            }
        }
    }

    /// Admits and starts one command. False: it was not started and must be retried later.
    #[inline]
    pub fn command(
        &mut self,
        index: ConnectionId,
        found: Option<&'static Registered>,
        args: Args<'_>,
        key: Option<KeyHint>,
        uses: &mut Vec<KeyUse>,
    ) -> bool {
        let Some(command) = found.or_else(|| self.written_command(index, args)) else {
            if gate::is_http(args.at(0)) {
                self.drop_http(index);
            } else {
                self.refuse(index, None, &gate::unknown_command(args, self.core.config.redis_version));
            }
            return true;
        };
        if let Err(error) = gate::check_form(command, args) {
            // An unknown subcommand is not counted in any command's statistics.
            let is_known = command.subcommands.is_empty() || args.len() < 2;
            self.refuse(index, is_known.then_some(command), &error);
            return true;
        }
        let connection = &self.core.connections[index];
        if connection.client.special.0 != 0 || self.is_special || connection.client.transaction.is_some() {
            match self.gated(index, command, args, key) {
                Verdict::Run if self.special.is_leased => self.note_write(index, command),
                Verdict::Run => {}
                Verdict::Queue => {
                    self.queue(index, command, args);
                    return true;
                }
                Verdict::Refuse(error) => {
                    self.refuse(index, Some(command), &error);
                    return true;
                }
                Verdict::Redirect => {
                    let Some(error) = self.place_of_primary() else {
                        self.stalled.add(index, &mut self.core.connections[index], WaitsFor::Room);
                        return false;
                    };
                    self.refuse(index, Some(command), &error);
                    return true;
                }
                Verdict::Deny(denied) => {
                    let error = self.deny(index, command, args, denied);
                    self.refuse(index, Some(command), &error);
                    return true;
                }
                Verdict::Pause => {
                    let what = if self.special.is_throttled { WaitsFor::ThrottleEnd } else { WaitsFor::PauseEnd };
                    self.stalled.add(index, &mut self.core.connections[index], what);
                    return false;
                }
                Verdict::Soon => {
                    self.stalled.add(index, &mut self.core.connections[index], WaitsFor::Room);
                    return false;
                }
            }
        }
        let started = self.start(index, command, args, key, uses);
        // Monitors see EXEC after the commands that it runs.
        if started && self.special.monitored && !command.flags().has(Flags::RUNS_QUEUE) {
            self.feed_monitors(index, command, args);
        }
        started
    }

    /// Looks up a renamed command by its original name, for commands from a file or the primary's stream.
    #[cold]
    fn written_command(&self, index: ConnectionId, args: Args<'_>) -> Option<&'static Registered> {
        let is_loader = self.core.connections[index].client.special.has(Special::LOADER);
        if is_loader { self.core.node.registry.find_written(args) } else { None }
    }

    #[cold]
    fn gated(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>, key: Option<KeyHint>) -> Verdict {
        if self.core.connections[index].client.special.has(Special::CACHING) {
            self.core.pass_caching(index, self.core.connections[index].client.last_command);
        }
        if !self.core.connections[index].client.special.has(Special::LOADER) {
            self.look_before_refusing();
        }
        let mut verdict = gate::check(&self.core.connections[index], command, args, self.special);
        if verdict == Verdict::Pause && self.special.paused == Some(true) && self.runs_harmless_scripts(index, command, args) {
            verdict = gate::check(&self.core.connections[index], command, args, NodeSpecial { paused: None, ..self.special });
        }
        if self.is_special
            && matches!(verdict, Verdict::Run | Verdict::Queue)
            && let Some(error) = self.refusal_in_transaction(index, command, args)
        {
            return Verdict::Refuse(error);
        }
        let needs_memory = match verdict {
            _ if !self.special.memory_limited => false,
            Verdict::Run => gate::runs_any(&self.core.connections[index], command, Flags::DENYOOM),
            Verdict::Queue if self.core.config.has(Change::QueuesReadsWithoutMemory) => {
                command.flags().has(Flags::DENYOOM) || (command.is_script() && self.script_needs_memory(command, args))
            }
            // Any command queued for EXEC takes memory.
            Verdict::Queue => true,
            _ => false,
        };
        if !needs_memory {
            return verdict;
        }
        // The core that gets the command in a batch makes room itself.
        let (connection, hasher) = (&self.core.connections[index], &self.core.scratch.hasher);
        let elsewhere = key.is_some_and(|key| hasher.shard_of(key.slot) != self.core.id)
            && connection.joined.is_none()
            && verdict == Verdict::Run;
        if elsewhere && !self.is_much_owed() {
            return verdict;
        }
        let is_loader = connection.client.special.has(Special::LOADER);
        match self.make_room_or_wait() {
            _ if is_loader => verdict,
            None => Verdict::Soon,
            Some(room) => self.refusal_for(room).map_or(verdict, Verdict::Refuse),
        }
    }

    /// The REDIRECT error with the primary's address. `None` while a failover to another node is in progress.
    fn place_of_primary(&self) -> Option<Error> {
        let facts = self.core.node.replication.facts();
        let primary = facts.upstream.as_ref().filter(|_| facts.failover == NO_FAILOVER)?;
        Some(Error::Owned(format!("REDIRECT {}:{}", primary.host, primary.port)))
    }

    /// Marks a connection that runs a write: the reply must not be sent once another node may be the primary.
    fn note_write(&mut self, index: ConnectionId, command: &'static Registered) {
        let connection = &mut self.core.connections[index];
        let is_client = !connection.client.special.has(Special::LOADER) && !self.is_replica;
        connection.link.owes_writes |= is_client && gate::runs_any(connection, command, Flags::WRITE);
    }

    /// Closes the connection of a client that sends HTTP, and logs a rate-limited warning.
    #[cold]
    fn drop_http(&mut self, index: ConnectionId) {
        if self.core.now - self.requests.http_warned_ms > gate::HTTP_WARNING_PAUSE_MS {
            crate::observe::log::warning(gate::HTTP_WARNING);
            self.requests.http_warned_ms = self.core.now;
        }
        self.core.close(index, false);
    }

    /// Replies an error to a command that was not run.
    #[cold]
    pub fn refuse(&mut self, index: ConnectionId, command: Option<&'static Registered>, error: &Error) {
        if let Some(command) = command {
            self.core.counters.commands[command.index].rejected += 1;
        }
        let session = self.core.connections[index].client.session;
        if session.is_loader {
            loading::tell_error(
                &mut self.core.counters,
                session.client,
                command.map_or("<unknown>", |command| command.spec.name),
                error.text().as_bytes(),
            );
        }
        if self.core.connections[index].client.special.has(Special::CACHING) {
            self.core.pass_caching(index, command);
        }
        if command.is_some_and(|command| command.flags().has(Flags::RUNS_QUEUE)) {
            return self.abort_exec(index, error);
        }
        if let Some(transaction) = &mut self.core.connections[index].client.transaction {
            transaction.failed |= transaction.open;
        }
        self.reply_with(index, |reply| reply.error(error));
    }

    #[cold]
    fn queue(&mut self, index: ConnectionId, command: &'static Registered, args: Args<'_>) {
        let connection = &mut self.core.connections[index];
        connection.client.last_command = Some(command);
        let transaction = connection.client.transaction.get_or_insert_default();
        transaction.queue_bytes += args.iter().map(|arg| arg.len() + 8).sum::<usize>();
        if command.spec.databases == Databases::Selects && !transaction.failed {
            let selected = Selected { db: connection.client.session.db, count: self.core.scratch.dbs.len() as u32 };
            transaction.db = selected.named(args.at(1)).or(transaction.db);
        }
        transaction.queue.push((command, args.to_buf()));
        self.reply_with(index, |reply| reply.simple("QUEUED"));
    }

    #[cold]
    fn protocol_error(&mut self, index: ConnectionId, error: ProtocolError) {
        let connection = &mut self.core.connections[index];
        let text = error.text();
        crate::observe::log::verbose(&format!(
            "Protocol error ({text}) from client: id={} addr={}",
            connection.client.id().0,
            connection.link.peer
        ));
        if text.is_empty() {
            self.core.counters.query_buffer_limit_disconnections += 1;
        }
        let mut out = Vec::new();
        error.write_reply(&mut out);
        self.core.counters.replied(&out);
        self.append_reply(index, &out);
        self.core.close(index, true);
    }

    /// Writes an immediate reply, queued behind any replies that are still outstanding.
    pub fn reply_with(&mut self, index: ConnectionId, write: impl FnOnce(&mut Reply<'_>)) {
        let resp3 = self.core.connections[index].client.session.resp3;
        let mut bytes = std::mem::take(&mut self.requests.reply);
        bytes.clear();
        write(&mut Reply::new(&mut bytes, resp3));
        self.core.counters.replied(&bytes);
        self.append_reply(index, &bytes);
        self.requests.reply = bytes;
    }

    /// Like [`Engine::reply_with`], for an encoded reply. Does not count errors; they are counted where they arise.
    pub(super) fn append_reply(&mut self, index: ConnectionId, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let connection = &mut self.core.connections[index];
        if connection.client.special.has(Special::REPLY_MODE) && Self::reply_dropped(connection) {
            return self.core.want_flush(index);
        }
        if connection.link.reorder.is_empty() {
            connection.link.out.extend_from_slice(bytes);
        } else {
            let start = connection.link.reorder.held().len();
            connection.link.reorder.held().extend_from_slice(bytes);
            connection.link.reorder.held_reply(start);
        }
        self.core.want_flush(index);
        self.core.release_messages(index);
    }

    /// Like [`Engine::append_reply`], but a long reply becomes the output buffer if no other output is pending: a copy would
    /// double the memory.
    pub fn take_reply(&mut self, index: ConnectionId, reply: Vec<u8>) {
        let connection = &mut self.core.connections[index];
        let is_first = connection.link.out.is_empty()
            && connection.link.reorder.is_empty()
            && !connection.client.special.has(Special::REPLY_MODE);
        if reply.len() < TAKEN_BYTES_MIN || !is_first {
            return self.append_reply(index, &reply);
        }
        connection.link.out = reply;
        self.core.want_flush(index);
    }

    /// Like [`Engine::reply_mode_passed`], for a command that ran on this core: later output waits for the log as the dropped
    /// reply would have.
    pub(super) fn reply_dropped(connection: &mut crate::core::connection::Connection) -> bool {
        let is_dropped = Self::reply_mode_passed(connection);
        connection.link.has_absent_reply |= is_dropped;
        is_dropped
    }

    /// Advances the CLIENT REPLY state by one command; true if that command's reply must be dropped.
    pub(super) fn reply_mode_passed(connection: &mut crate::core::connection::Connection) -> bool {
        match connection.client.reply_mode {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                connection.client.set_reply_mode(ReplyMode::Skip);
                false
            }
            ReplyMode::Skip => {
                connection.client.set_reply_mode(ReplyMode::On);
                true
            }
        }
    }
}
