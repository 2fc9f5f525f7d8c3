//! Parses a connection's input ahead of its execution, and prefetches the keys of the commands.
//!
//! The bytes of one read are parsed first, up to [`PIPELINE_MAX`] commands at a time, so that the table memory for all their keys
//! can be prefetched; then the commands run in order.
//!
//! A client without pipelines sends one command per read, and its lookup would wait for two cache misses in a row: the table's
//! chunk, then the entry. A busy core has reads of several connections at hand, so it fetches all their first keys before it
//! runs any command, and the misses overlap. Cost: the first command of each read is parsed and hashed twice. Prefetching has no
//! effect on any reply.

use crate::core::client::Special;
use crate::core::connections::Connections;
use crate::core::registry::Registered;
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::keys::{self, KeyHint, prefetch};
use crate::exchange::ConnectionId;
use kvprotocol::{Limits, Parsed, Parser, ProtocolError};
use kvshard::command::KeyUse;
use kvshard::{Args, Group};

/// Commands that are parsed ahead of the first one's execution.
pub(crate) const PIPELINE_MAX: usize = 64;
/// The number of commands that a multi-core node parses ahead after a script or a search has stalled the connection. The next one
/// may stall the connection too, and all commands behind it are then parsed again.
const SCRIPTS_AHEAD_MIN: usize = 2;
/// Capacity, in argument positions, that the pipeline's buffers may keep from one cron run to the next.
const RANGES_KEPT_MAX: usize = 4096;

/// Most reads whose keys are prefetched together; more misses than these cannot overlap.
pub(crate) const READS_MAX: usize = 32;

/// Parsed commands on their way to execution; memory reused from turn to turn.
#[derive(Default)]
pub(crate) struct Pipeline {
    parse_args: kvprotocol::Args,
    pub(super) commands: Vec<ParsedCommand>,
    pub(super) ranges: Vec<(u32, u32)>,
    pub(super) inline_text: Vec<u8>,
    pub(super) uses: Vec<KeyUse>,
    /// Bytes still missing from the input's last argument, if that is more than its request has received so far; otherwise 0.
    pub(super) missing: usize,
    /// Commands to parse ahead after a script. Grows as long as no connection stalls.
    pub(super) scripts_ahead: usize,
    /// Where the connection's [tail](crate::core::link::tail) begins in the input, while commands are added to it.
    pub(super) tail_from: Option<usize>,
    /// The latest input was left because its connection stalled. The stall may have ended since; the connection is then resumed.
    pub(super) was_interrupted: bool,
}

/// One parsed command: the positions of its bytes and arguments, and the results of looking it up.
#[derive(Clone, Copy)]
pub(crate) struct ParsedCommand {
    pub start: usize,
    pub end: usize,
    ranges: (usize, usize),
    is_inline: bool,
    pub command: Option<&'static Registered>,
    pub key: Option<KeyHint>,
}

impl ParsedCommand {
    #[inline(always)]
    pub(crate) fn args<'a>(&self, input: &'a [u8], inline_text: &'a [u8], ranges: &'a [(u32, u32)]) -> Args<'a> {
        let bytes = if self.is_inline { inline_text } else { &input[self.start..self.end] };
        Args::new(bytes, &ranges[self.ranges.0..self.ranges.1])
    }
}

/// The state of the input behind the last whole command.
pub(crate) enum Rest {
    Nothing,
    /// An incomplete request, with the number of bytes that its current argument still needs, if known.
    Partial(usize),
    Error(ProtocolError),
}

impl Pipeline {
    #[inline]
    pub(super) fn args_of<'a>(&'a self, parsed: &ParsedCommand, input: &'a [u8]) -> Args<'a> {
        parsed.args(input, &self.inline_text, &self.ranges)
    }

    /// Frees buffers that unusually long requests have enlarged.
    pub(crate) fn trim(&mut self) {
        self.parse_args.trim();
        if self.ranges.capacity() > RANGES_KEPT_MAX {
            self.ranges = Vec::new();
        }
        if self.uses.capacity() > RANGES_KEPT_MAX {
            self.uses = Vec::new();
        }
    }

    /// Parses whole commands from `input[from..]`. Returns the position at which parsing has stopped, and the reason.
    pub(crate) fn parse(
        &mut self,
        view: &CoreView,
        connections: &mut Connections,
        index: ConnectionId,
        input: &[u8],
        from: usize,
    ) -> (usize, Rest) {
        self.commands.clear();
        self.ranges.clear();
        let has_all_keys = view.has_all_keys();
        let connection = &mut connections[index];
        let authenticated = !connection.client.special.has(Special::UNAUTHENTICATED);
        let config = view.config();
        let limits = match connection.client.special.has(Special::LOADER) {
            true => Limits::new(u64::MAX, u64::MAX, true),
            false => Limits::new(config.proto_max_bulk_len, config.client_query_buffer_limit, authenticated),
        };
        let most = match connection.client.last_command {
            // AUTH changes the protocol limits, so commands are parsed one at a time until then.
            _ if !authenticated => 1,
            Some(last) if !has_all_keys && last.is_script() => SCRIPTS_AHEAD_MIN.max(self.scripts_ahead),
            Some(last) if last.spec.group == Group::Search => self.scripts_ahead.max(1),
            _ => PIPELINE_MAX,
        };
        let mut at = from;
        while at < input.len() && self.commands.len() < most {
            match connection.link.input.parser.parse(&input[at..], &limits, &mut self.parse_args) {
                Parsed::Incomplete { need } => return (at, Rest::Partial(need)),
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Fatal(error) => return (at, Rest::Error(error)),
                Parsed::Command { consumed } => {
                    let first = self.ranges.len();
                    self.ranges.extend_from_slice(self.parse_args.ranges());
                    let is_inline = self.parse_args.is_inline();
                    let ranges = (first, self.ranges.len());
                    self.commands.push(ParsedCommand {
                        start: at,
                        end: at + consumed,
                        ranges,
                        is_inline,
                        command: None,
                        key: None,
                    });
                    at += consumed;
                    if is_inline {
                        // The words are in the parser's own text, which the next request overwrites.
                        self.inline_text.clear();
                        self.inline_text.extend_from_slice(self.parse_args.bytes(input));
                        break;
                    }
                }
            }
        }
        (at, Rest::Nothing)
    }

    /// Looks up the commands, hashes their keys, and prefetches the keys of the commands that run at once. Other shards prefetch
    /// their own keys.
    #[inline]
    pub(crate) fn fetch_ahead(
        &mut self,
        view: &CoreView,
        store: &Store,
        connections: &Connections,
        index: ConnectionId,
        input: &[u8],
    ) {
        let Pipeline { commands, ranges, inline_text, .. } = self;
        let hasher = view.hasher();
        for parsed in commands.iter_mut() {
            let args = parsed.args(input, inline_text, ranges);
            parsed.command = view.node().registry.find(args);
            parsed.key = parsed.command.and_then(|command| keys::only_key(command, args, hasher));
        }
        let connection = &connections[index];
        // Prefetching gains nothing for a single command.
        let may_run = commands.len() > 1 && (view.has_all_keys() || !connection.link.output.awaits_replies());
        let Some(shard) = store.shard().filter(|_| may_run) else { return };
        let db = &shard.dbs()[connection.client.db()];
        let is_foreign = |parsed: &ParsedCommand| parsed.key.is_some_and(|key| hasher.shard_of(key.slot) != view.id());
        let local = &commands[..commands.iter().position(is_foreign).unwrap_or(commands.len())];
        prefetch::entries(local.iter().filter_map(|parsed| Some((db, parsed.key?.without_name()))));
        prefetch::members(local.iter().filter_map(|parsed| {
            let command = parsed.command.filter(|command| command.spec.member_at > 0)?;
            Some((db, command, parsed.args(input, inline_text, ranges), parsed.key?))
        }));
    }

    /// Prefetches the key of each read's first command, if this core owns it. `reads`: connection index and received bytes.
    pub(crate) fn prefetch_reads<'a>(
        &mut self,
        view: &CoreView,
        store: &Store,
        connections: &Connections,
        reads: impl Iterator<Item = (ConnectionId, &'a [u8])>,
    ) {
        let Some(shard) = store.shard() else { return };
        let limits = Limits::new(u64::MAX, u64::MAX, true);
        let mut wanted = [None; READS_MAX];
        let mut count = 0;
        for (index, bytes) in reads.take(READS_MAX) {
            // With pending input the read may begin in the middle of a command, and with TLS it is still encrypted.
            let connection = connections.get(index).filter(|c| c.link.input.pending() == 0 && c.link.tls.is_none());
            let Some(connection) = connection else { continue };
            let Parsed::Command { .. } = Parser::new().parse(bytes, &limits, &mut self.parse_args) else { continue };
            let args = Args::new(self.parse_args.bytes(bytes), self.parse_args.ranges());
            let hint = view.node().registry.find(args).and_then(|command| keys::only_key(command, args, &shard.hasher));
            if let Some(hint) = hint.filter(|hint| shard.hasher.shard_of(hint.slot) == view.id()) {
                wanted[count] = Some((&shard.dbs()[connection.client.db()], hint));
                count += 1;
            }
        }
        prefetch::entries(wanted[..count].iter().flatten().map(|(db, hint)| (*db, hint.without_name())));
    }
}
