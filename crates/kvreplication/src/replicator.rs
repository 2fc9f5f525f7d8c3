//! The state machine of a node's replication: between its shards and the other nodes.
//!
//! [`Endpoint`] talks to other nodes. [`Replicator`] adds the shards' side:
//!
//! - commands that the shards have executed go into the replication stream, if there is a backlog;
//! - the stream of the node's primary goes to the shards in parts, and the shards report their progress;
//! - all shards change their [`Mode`] atomically. REPLICAOF first waits until the shards have executed every command read from
//!   the old primary's stream, so that the node's replication offset describes their data exactly.

use super::applying::{Applying, StreamPart};
use super::encoded::Encoded;
use super::endpoint::{self, Endpoint};
use super::failover::Ask;
use super::history::{Offset, Position, ReplId};
use super::link::{self, LoadTo};
use super::primary;
use super::primary::request::{About, SyncRequest};
use kvmachine::{Address, Level};
use kvprotocol::Args;
use kvshard::rope::Rope;
use std::collections::VecDeque;

/// The reply to a REPLICAOF that names the current primary.
pub const ALREADY_CONNECTED: &str = "+OK Already connected to specified master\r\n";

/// How the shards take part in replication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mode {
    /// The shards send the commands they execute to the replication stream.
    pub feeds: bool,
    /// The shards act as a replica: they leave key expiry to the primary, and refuse clients' writes unless `replica-read-only`
    /// is off.
    pub is_replica: bool,
}

/// An action for the caller, which must carry out the outputs in their order.
#[derive(Debug)]
pub enum Output {
    /// For the replicas. Never [`primary::Output::Feed`].
    Replicas(primary::Output),
    /// For the link to the primary. [`link::Output::History`] and [`link::Output::DropBlock`] have already been applied.
    Link(link::Output),
    /// See [`endpoint::Output::PauseWrites`].
    PauseWrites(bool),
    /// Switch all shards to this mode atomically, then call [`Replicator::switched`]. Replaces an earlier switch that is still
    /// pending.
    Switch(Mode),
    /// The shards are to execute this part of the primary's stream; then [`Replicator::applied`] is called.
    Apply(StreamPart),
    /// The shards are to drop the parts that they have not executed, and the commands of an open MULTI.
    ForgetStream,
    /// Set the `replicaof` directive to this value.
    Follows(Option<Address>),
    /// The oldest REPLICAOF that [`Replicator::replica_of`] has accepted has taken effect: the reply for its client.
    Changed(&'static str),
}

/// The state of a data set that comes from the primary.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
enum Load {
    #[default]
    None,
    /// The data set is being received into a file.
    Saved,
    /// The data set is being loaded while it is received.
    Streamed,
    /// As `Streamed`, but fully received. The data set may replace the node's data as soon as the shards have executed their
    /// pending parts.
    Whole,
    /// Fully received, and the load has been requested.
    Loading,
}

pub struct Replicator {
    endpoint: Endpoint,
    outputs: Vec<endpoint::Output>,
    // ---- what the shards have done ----
    /// Commands for the stream that [`Replicator::stream_on`] has not appended yet.
    fed: Vec<Rope>,
    /// The database that is selected at the stream's end; `None`: the next command needs a SELECT.
    selected: Option<usize>,
    /// The offset after the shards' last command. PINGs and the like may follow, which no client waits for.
    written: Offset,
    // ---- the primary's stream, for the shards to execute ----
    applying: Applying,
    /// Reused for each command that is read.
    args: Args,
    load: Load,
    /// Number of aborted loads for which a call of [`Replicator::loaded`] is still expected.
    loads_given_up: usize,
    /// The replica is shutting down and reads no further commands, so that its files will hold every write that it has
    /// acknowledged.
    is_stream_stopped: bool,

    // ---- the shards' mode ----
    /// The arguments of REPLICAOF commands that have not taken effect, the oldest first; `None`: NO ONE.
    changes: VecDeque<Option<Address>>,
    /// `PSYNC … FAILOVER` requests that wait until the shards' data is settled, the oldest first.
    takeovers: VecDeque<(primary::ReplicaId, About, SyncRequest)>,
    /// The mode last requested from the shards; `None`: they have switched to it.
    ordered: Option<Mode>,
    /// Whether `ordered` was requested for the first entry of `changes`.
    is_changing: bool,
    /// Whether the shards send their commands to the stream: their current [`Mode::feeds`].
    feeds: bool,
    /// FAILOVER is over: its write pause ends as soon as the shards have switched to `ordered`.
    ends_pause: bool,
    /// The old primary, and the output held back for it until the shards accept writes, because it sends its clients here as soon
    /// as its PSYNC is answered. `None` unless the node is taking over by FAILOVER.
    withheld: Option<(primary::ReplicaId, Vec<primary::Output>)>,
}

impl Replicator {
    pub fn new(endpoint: Endpoint) -> Replicator {
        Replicator {
            endpoint,
            outputs: Vec::new(),
            fed: Vec::new(),
            selected: None,
            written: Offset(0),
            applying: Applying::default(),
            args: Args::new(),
            load: Load::None,
            loads_given_up: 0,
            is_stream_stopped: false,
            changes: VecDeque::new(),
            takeovers: VecDeque::new(),
            ordered: None,
            is_changing: false,
            feeds: false,
            ends_pause: false,
            withheld: None,
        }
    }

    /// For INFO, ROLE and the like.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// For changing directives and counts.
    pub fn endpoint_mut(&mut self) -> &mut Endpoint {
        &mut self.endpoint
    }

    /// The offset that the shards have reached. Exact only while they are held and execute nothing.
    pub fn offset_of_shards(&self) -> Offset {
        if self.endpoint.is_replica() { self.endpoint.link().applied() } else { self.endpoint.offset() }
    }

    /// The shards' offset with the replication id, as an RDB file stores them. `None`: there is no stream, or the shards do not
    /// send all commands to it yet. Data that lacks writes matches no offset of any history, so it gets [`ReplId::NONE`] and no
    /// restart continues from it.
    pub fn position(&self) -> Option<Position> {
        let position = self.endpoint.position(self.selected)?;
        match self.endpoint.is_replica() {
            true if self.endpoint.link().skipped_writes() > 0 => {
                Some(Position { id: ReplId::NONE, offset: self.offset_of_shards(), db: self.applying.applied_db() })
            }
            true => Some(Position { offset: self.offset_of_shards(), db: self.applying.applied_db(), ..position }),
            false => self.feeds.then_some(position),
        }
    }

    /// The shards' position once they have executed the parts that they were given. `None` if there is no position, or if fed
    /// commands, a mode switch or a load are about to change it.
    pub fn next_position(&self) -> Option<Position> {
        let is_steady = self.fed.is_empty() && self.ordered.is_none() && matches!(self.load, Load::None | Load::Saved);
        let position = self.position().filter(|_| is_steady)?;
        let end = self.applying.given_end().filter(|end| end.offset > position.offset);
        Some(end.map_or(position, |end| Position { offset: end.offset, db: end.db, ..position }))
    }

    /// The offset that replicas have to acknowledge for WAIT: the end of the shards' last command, capped at the end of the
    /// current history.
    pub fn written(&self) -> Offset {
        self.written.min(self.endpoint.offset())
    }

    /// Whether a REPLICAOF has not taken effect yet, or the shards have yet to switch their mode.
    pub fn is_changing(&self) -> bool {
        !self.changes.is_empty() || self.ordered.is_some()
    }

    /// Whether more bytes of the primary may be received. A new connection's handshake waits until the shards have executed the
    /// former stream: a command that is still on its way to a shard would otherwise run on the next data set.
    pub fn has_room(&self) -> bool {
        let link = self.endpoint.link();
        link.wants_bytes()
            && if link.is_up() { self.applying.has_room() && !self.is_stream_stopped } else { self.applying.is_done() }
    }

    /// Makes a replica that shuts down apply no more of its primary's stream.
    pub fn stop_stream(&mut self) {
        self.is_stream_stopped = self.endpoint.is_replica();
    }

    /// Undoes [`Replicator::stop_stream`] when no shutdown is under way any more.
    pub fn resume_stream(&mut self) {
        self.is_stream_stopped = false;
    }

    // ---- the start ----

    /// Called when the node starts as a primary, before it loads a data set. The node's history continues from `stored`. The
    /// shards have [`Mode::feeds`] set from the start.
    pub fn restore_as_primary(&mut self, now: i64, stored: Position, out: &mut Vec<Output>) {
        self.feeds = true;
        self.act(now, out, |endpoint, said| endpoint.restore_as_primary(now, stored, said));
    }

    /// The node has started as a replica and has loaded its data set. `stored`: the data set's position, if its file names one.
    pub fn start_as_replica(&mut self, now: i64, primary: Address, stored: Option<Position>, out: &mut Vec<Output>) {
        self.applying.stand_in(stored.map_or(0, |stored| stored.db));
        self.act(now, out, |endpoint, said| endpoint.start_as_replica(now, primary, stored, said));
    }

    // ---- what the shards have done ----

    /// Shards have executed these commands. They join the stream with the next [`Replicator::stream_on`].
    pub fn feed(&mut self, done: Encoded) {
        self.fed.extend(done.into_stream(&mut self.selected));
    }

    /// Appends the commands fed so far to the stream. False: there were none.
    pub fn stream_on(&mut self, now: i64, out: &mut Vec<Output>) -> bool {
        if self.fed.is_empty() {
            return false;
        }
        let fed = std::mem::take(&mut self.fed);
        self.act(now, out, |endpoint, said| endpoint.append_all(now, fed, said));
        self.written = self.endpoint.offset();
        true
    }

    // ---- other nodes ----

    /// An event on the side of the replicas.
    pub fn step_replicas(&mut self, now: i64, input: primary::Input<'_>, out: &mut Vec<Output>) {
        if let primary::Input::Closed { replica } = input {
            self.takeovers.retain(|(asker, ..)| *asker != replica);
        }
        match input {
            primary::Input::Sync { replica, about, request: request @ SyncRequest::Psync { failover: true, .. } } => {
                self.takeovers.push_back((replica, about, request));
            }
            input => self.endpoint.step_replicas(now, input, &mut self.outputs),
        }
        self.settle(now, out);
        self.go_on_changing(now, out);
    }

    /// An event of the connection to the primary.
    pub fn step_link(&mut self, now: i64, input: link::Input<'_>, out: &mut Vec<Output>) {
        self.act(now, out, |endpoint, said| endpoint.step_link(now, input, said));
    }

    /// Asks the replicas to acknowledge their offsets.
    pub fn request_acks(&mut self, now: i64, out: &mut Vec<Output>) {
        self.act(now, out, |endpoint, said| endpoint.request_acks(now, said));
    }

    pub fn tick(&mut self, now: i64, out: &mut Vec<Output>) {
        self.act(now, out, |endpoint, said| endpoint.tick(now, said));
    }

    /// See [`Primary::begin_round`](primary::Primary::begin_round).
    pub fn begin_round(&mut self, now: i64, out: &mut Vec<Output>) -> u64 {
        self.act(now, out, |endpoint, said| endpoint.begin_round(now, said))
    }

    /// Creates the backlog if there is none, so that other members of the group can continue from this node's data.
    pub fn keep_backlog(&mut self, now: i64, out: &mut Vec<Output>) {
        let has_data = !self.endpoint.is_replica() || self.endpoint.link().position().is_some();
        if has_data && !self.endpoint.primary().is_fed() && !self.is_changing() {
            self.act(now, out, Endpoint::create_backlog);
        }
    }

    /// Appends a command of the node itself, which needs no database, to the stream.
    pub fn order_replicas(&mut self, now: i64, words: &[&[u8]], out: &mut Vec<Output>) {
        let mut bytes = Vec::new();
        kvshard::effects::write_command(&mut bytes, words.iter().copied());
        self.act(now, out, |endpoint, said| endpoint.append(now, &bytes, said));
    }

    /// Handles FAILOVER. An error is the reply's text without its code.
    pub fn fail_over(&mut self, now: i64, ask: Ask, out: &mut Vec<Output>) -> Result<(), &'static str> {
        self.act(now, out, |endpoint, said| endpoint.fail_over(now, ask, said))
    }

    /// Runs `act` on the endpoint, then processes the consequences for the shards.
    fn act<R>(&mut self, now: i64, out: &mut Vec<Output>, act: impl FnOnce(&mut Endpoint, &mut Vec<endpoint::Output>) -> R) -> R {
        let result = act(&mut self.endpoint, &mut self.outputs);
        self.settle(now, out);
        self.go_on_changing(now, out);
        result
    }

    /// Turns the endpoint's outputs into this machine's.
    fn pass_on(&mut self, out: &mut Vec<Output>) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            match output {
                endpoint::Output::Replicas(output) => match (&output, &mut self.withheld) {
                    (primary::Output::Send { to, .. }, Some((old_primary, sends))) if to == old_primary => sends.push(output),
                    _ => out.push(Output::Replicas(output)),
                },
                endpoint::Output::Link(output) => self.pass_on_for_link(output, out),
                endpoint::Output::PauseWrites(true) => {
                    self.ends_pause = false;
                    out.push(Output::PauseWrites(true));
                }
                endpoint::Output::PauseWrites(false) => self.end_pause(out),
                endpoint::Output::Merge(feeds) => self.merge(feeds, out),
            }
        }
        self.outputs = outputs;
    }

    fn pass_on_for_link(&mut self, output: link::Output, out: &mut Vec<Output>) {
        match &output {
            link::Output::DropBlock => self.applying.drop_block(),
            link::Output::LoadBegins { to: LoadTo::Disk, .. } => self.load = Load::Saved,
            link::Output::LoadBegins { to, .. } => {
                self.load = Load::Streamed;
                if *to == LoadTo::Memory {
                    self.forget_stream(out);
                }
            }
            link::Output::LoadEnds if self.load == Load::Streamed => {
                self.load = Load::Whole;
                return self.hand_over_load(out);
            }
            link::Output::LoadEnds => {
                self.load = Load::Loading;
                self.forget_stream(out);
            }
            link::Output::LoadAborted => {
                let is_loading = matches!(self.load, Load::Streamed | Load::Whole | Load::Loading);
                self.loads_given_up += usize::from(is_loading);
                self.load = Load::None;
            }
            _ => {}
        }
        out.push(Output::Link(output));
    }

    // ---- the primary's stream and data set ----

    /// Passes the endpoint's outputs on, reads commands from the primary's stream, and gives them to the shards and to the node's own replicas.
    fn settle(&mut self, now: i64, out: &mut Vec<Output>) {
        self.pass_on(out);
        while self.changes.is_empty() && self.applying.has_room() && !self.is_stream_stopped {
            let Some((fetched, range)) = self.endpoint.next(now, &mut self.args, &mut self.outputs) else { break };
            self.applying.add(fetched, range, self.endpoint.link().buffer());
        }
        self.applying.copy_from(self.endpoint.link().buffer());
        self.endpoint.pass_stream_on(now, &mut self.outputs);
        self.pass_on(out);
        out.extend(std::iter::from_fn(|| self.applying.give()).map(Output::Apply));
        if let Some(end) = self.applying.catch_up(self.endpoint.link().applied()) {
            self.endpoint.step_link(now, link::Input::Applied(end), &mut self.outputs);
            self.pass_on(out);
        }
    }

    /// `count` more commands of the stream have failed. To be called before their part is reported as applied.
    pub fn skipped(&mut self, now: i64, count: u64, out: &mut Vec<Output>) {
        if count > 0 {
            self.step_link(now, link::Input::Skipped(count), out);
        }
    }

    /// The shards have executed `parts` more parts of the stream, the last of which ends at `end`.
    pub fn applied(&mut self, now: i64, parts: usize, end: Offset, out: &mut Vec<Output>) {
        self.applying.take_applied(parts);
        self.hand_over_load(out);
        self.step_link(now, link::Input::Applied(end), out);
    }

    /// Lets a fully received data set replace the node's data once the shards have nothing left to execute. Does nothing while a
    /// REPLICAOF is pending: REPLICAOF aborts the load, as the next primary may be able to continue from the node's current data.
    ///
    /// A REPLICAOF that waits for a mode switch does not count, because the shards switch only after the load.
    fn hand_over_load(&mut self, out: &mut Vec<Output>) {
        let is_aborted_soon = !self.changes.is_empty() && self.ordered.is_none();
        if self.load == Load::Whole && self.applying.is_done() && !is_aborted_soon {
            self.load = Load::Loading;
            out.push(Output::Link(link::Output::LoadEnds));
        }
    }

    /// Discards the parts in flight to the shards, because the shards' data is about to be replaced.
    fn forget_stream(&mut self, out: &mut Vec<Output>) {
        self.applying = Applying::default();
        out.push(Output::ForgetStream);
    }

    /// Reports that the primary's data set can't be written to its file, or is refused. [`Replicator::loaded`] is not called for
    /// this data set.
    pub fn load_failed(&mut self, now: i64, why: String, out: &mut Vec<Output>) {
        self.load = Load::None;
        self.step_link(now, link::Input::LoadFailed(why), out);
    }

    /// Reports the result of loading the primary's data set. `Ok`: the database selected at its stream position, if the file
    /// names one. `Err`: why loading failed.
    pub fn loaded(&mut self, now: i64, result: Result<Option<u32>, String>, out: &mut Vec<Output>) {
        if self.loads_given_up > 0 {
            self.loads_given_up -= 1;
            return;
        }
        self.load = Load::None;
        let input = match result {
            Ok(db) => {
                // A data set loaded beside the node's data replaces that data only at this point. For other loads this call has
                // no effect.
                self.forget_stream(out);
                self.applying.stand_in(db.unwrap_or_default());
                link::Input::LoadFinished { db }
            }
            Err(why) => link::Input::LoadFailed(why),
        };
        self.step_link(now, input, out);
    }

    // ---- snapshots for replicas ----

    /// Called while the shards are held for the cut of a snapshot for replicas. The first command in the stream after the cut
    /// gets a new SELECT.
    pub fn snapshot_begun(&mut self, now: i64, out: &mut Vec<Output>) {
        self.selected = None;
        let at = self.offset_of_shards();
        self.step_replicas(now, primary::Input::SnapshotBegun { at }, out);
    }

    // ---- the role ----

    /// REPLICAOF; `None`: NO ONE. [`Output::Changed`] follows when it has taken effect. An error is the reply's text without its code.
    pub fn replica_of(&mut self, now: i64, primary: Option<Address>, out: &mut Vec<Output>) -> Result<(), &'static str> {
        if self.endpoint.is_failing_over() && !self.endpoint.is_in_group() {
            return Err("REPLICAOF not allowed while failing over.");
        }
        self.changes.push_back(primary);
        self.go_on_changing(now, out);
        Ok(())
    }

    /// Whether the node's replication offset describes the shards' data: they have executed every command read so far, and no data
    /// set is replacing theirs. The role may change only then.
    pub fn is_data_settled(&self) -> bool {
        self.applying.is_done() && self.load != Load::Loading
    }

    /// Answers the `PSYNC … FAILOVER` requests, once the shards' data is settled.
    fn go_on_taking_over(&mut self, now: i64, out: &mut Vec<Output>) {
        while self.is_data_settled()
            && let Some((replica, about, request)) = self.takeovers.pop_front()
        {
            let was_replica = self.endpoint.is_replica();
            self.endpoint.step_replicas(now, primary::Input::Sync { replica, about, request }, &mut self.outputs);
            if was_replica && !self.endpoint.is_replica() {
                self.withheld = Some((replica, Vec::new()));
            }
            self.settle(now, out);
        }
    }

    /// Begins the oldest pending role change, once the shards' data is settled and they have switched to the requested mode.
    fn go_on_changing(&mut self, now: i64, out: &mut Vec<Output>) {
        self.go_on_taking_over(now, out);
        while !self.is_changing && self.ordered.is_none() && self.is_data_settled() {
            let Some(to) = self.changes.front().cloned() else {
                // A fully received data set may have been waiting for REPLICAOF commands that turned out to be no-ops.
                return self.hand_over_load(out);
            };
            match (to, self.endpoint.is_replica()) {
                (Some(to), true) if self.endpoint.link().primary() == Some(&to) => {
                    let what = "REPLICAOF would result into synchronization with the master we are already connected with.";
                    notice(out, format!("{what} No operation performed."));
                    self.changed(ALREADY_CONNECTED, out);
                }
                (None, false) => self.changed("+OK\r\n", out),
                (Some(to), true) => self.follow(now, to, out),
                (None, true) => {
                    self.is_changing = true;
                    self.endpoint.step_link(now, link::Input::NoOne, &mut self.outputs);
                    self.settle(now, out);
                    self.order(Mode { feeds: self.endpoint.primary().is_fed(), is_replica: false }, out);
                }
                (Some(_), false) => {
                    self.is_changing = true;
                    self.order(Mode { feeds: false, is_replica: true }, out);
                }
            }
        }
    }

    /// Connects to another primary, for the oldest pending REPLICAOF.
    fn follow(&mut self, now: i64, to: Address, out: &mut Vec<Output>) {
        notice(out, format!("REPLICAOF {to} enabled (user request)"));
        self.endpoint.replica_of(now, to, &mut self.outputs);
        self.settle(now, out);
        self.changed("+OK\r\n", out);
    }

    /// Reports that the oldest pending REPLICAOF has taken effect.
    fn changed(&mut self, reply: &'static str, out: &mut Vec<Output>) {
        if let Some(to) = self.changes.pop_front() {
            out.extend([Output::Follows(to), Output::Changed(reply)]);
        }
    }

    fn order(&mut self, mode: Mode, out: &mut Vec<Output>) {
        self.ordered = Some(mode);
        out.push(Output::Switch(mode));
    }

    /// Starts or stops feeding the shards' commands into the stream.
    fn merge(&mut self, feeds: bool, out: &mut Vec<Output>) {
        let (db, is_replica) = (self.selected.take(), self.endpoint.is_replica());
        if is_replica {
            self.applying.stand_in(db.unwrap_or_default() as u32);
        }
        // If the node is becoming a replica, the pending mode switch already turns feeding off.
        if !(self.is_changing && matches!(self.changes.front(), Some(Some(_)))) {
            self.order(Mode { feeds, is_replica }, out);
        }
    }

    /// Called when all shards have switched to `mode`. All commands that they executed before the switch have been fed.
    pub fn switched(&mut self, now: i64, mode: Mode, out: &mut Vec<Output>) {
        self.feeds = mode.feeds;
        if self.ordered != Some(mode) {
            // Another mode was ordered meanwhile.
            return;
        }
        self.ordered = None;
        out.extend(self.withheld.take().into_iter().flat_map(|(_, sends)| sends).map(Output::Replicas));
        if self.ends_pause {
            self.end_pause(out);
        }
        if self.changes.is_empty() {
            // A failover has changed the role.
            out.push(Output::Follows(self.endpoint.link().primary().cloned()));
        }
        if std::mem::take(&mut self.is_changing) {
            match self.changes.front().cloned().flatten() {
                Some(to) => self.follow(now, to, out),
                None => {
                    notice(out, "MASTER MODE enabled (user request)".to_owned());
                    self.changed("+OK\r\n", out);
                }
            }
        }
        self.go_on_changing(now, out);
    }

    /// Ends FAILOVER's write pause, but not before all shards know the node's role: a shard that still acts as a primary would
    /// accept writes that are then lost.
    fn end_pause(&mut self, out: &mut Vec<Output>) {
        self.ends_pause = self.ordered.is_some();
        if !self.ends_pause {
            out.push(Output::PauseWrites(false));
        }
    }
}

fn notice(out: &mut Vec<Output>, line: String) {
    out.push(Output::Link(link::Output::Log(Level::Notice, line)));
}

#[cfg(test)]
mod tests {
    use super::super::endpoint::testing::{about, address, node, psync};
    use super::super::primary::ReplicaId;
    use super::*;
    use crate::encoded::Encoded;
    use kvshard::command::ArgsBuf;

    fn received(node: &mut Replicator, text: &str, out: &mut Vec<Output>) {
        node.step_link(0, link::Input::Received(text.as_bytes()), out);
    }

    /// The parts of the stream that the shards are told to apply.
    fn parts(out: Vec<Output>) -> Vec<String> {
        let text = |output| if let Output::Apply(part) = output { String::from_utf8(part.bytes).ok() } else { None };
        out.into_iter().filter_map(text).collect()
    }

    #[test]
    fn a_transaction_that_a_lost_connection_has_cut_short_is_discarded() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        let stored = Position { id: ReplId::from_random([9; 20]), offset: Offset(100), db: 0 };
        node.start_as_replica(0, address(), Some(stored), &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        let begun = "*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n";
        received(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n{begun}"), &mut out);
        node.step_link(0, link::Input::Closed("reset".to_owned()), &mut out);
        assert_eq!(parts(out), [begun, "*1\r\n$7\r\nDISCARD\r\n"]);
    }

    /// The primary sends no SELECT when it continues a stream, but the client that applies the stream begins in database 0.
    #[test]
    fn a_continued_stream_runs_in_the_stored_database() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        let stored = Position { id: ReplId::from_random([9; 20]), offset: Offset(100), db: 3 };
        node.start_as_replica(0, address(), Some(stored), &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        let delete = "*2\r\n$3\r\nDEL\r\n$1\r\na\r\n";
        received(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n{delete}"), &mut out);
        assert_eq!(parts(out), [format!("*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n{delete}")]);
    }

    /// Regression: the replica waited for ever.
    #[test]
    fn a_data_set_is_taken_after_an_order_that_changes_nothing() {
        let mut out = Vec::new();
        let (mut node, _) = lagging(&mut out);
        node.endpoint_mut().link_mut().config.load_to = LoadTo::Beside;
        // A command from the old connection is still pending when the same REPLICAOF is repeated and the whole data set arrives.
        node.step_link(0, link::Input::Closed("reset".to_owned()), &mut out);
        node.tick(2000, &mut out);
        node.step_link(2000, link::Input::Connected, &mut out);
        received(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 0\r\n", "7".repeat(40)), &mut out);
        node.replica_of(2000, Some(address()), &mut out).expect("accepted");
        received(&mut node, "$3\r\nrdb", &mut out);
        let ends = |out: &[Output]| out.iter().any(|output| matches!(output, Output::Link(link::Output::LoadEnds)));
        assert!(!ends(&out));
        node.applied(2000, 1, Offset(120), &mut out);
        assert!(ends(&out), "{out:?}");
    }

    /// Regression: the data set waited for the REPLICAOF, that for the mode switch, and the switch for the end of the load.
    #[test]
    fn a_data_set_is_taken_while_replicaof_waits_for_a_mode_switch() {
        for next in [Some(address()), None] {
            let (mut node, mut out) = (Replicator::new(node()), Vec::new());
            node.endpoint_mut().link_mut().config.load_to = LoadTo::Beside;
            node.start_as_replica(0, address(), None, &mut out);
            let mode = Mode { feeds: false, is_replica: true };
            node.order(mode, &mut out);
            node.replica_of(0, next, &mut out).expect("accepted");
            node.step_link(0, link::Input::Connected, &mut out);
            received(
                &mut node,
                &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 0\r\n$3\r\nrdb", "7".repeat(40)),
                &mut out,
            );
            assert!(out.iter().any(|output| matches!(output, Output::Link(link::Output::LoadEnds))), "{out:?}");
            node.loaded(0, Ok(None), &mut out);
            node.switched(0, mode, &mut out);
            node.switched(0, Mode { feeds: true, is_replica: false }, &mut out);
            assert!(out.iter().any(|output| matches!(output, Output::Changed(_))), "{out:?}");
        }
    }

    /// Regression: the next load's completion was attributed to the load that never began, and the replica stayed in the state
    /// `sync`.
    #[test]
    fn a_data_set_is_taken_after_one_that_was_given_up_and_could_not_be_written() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        let full_sync = format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 0\r\n$3\r\nrdb", "7".repeat(40));
        node.start_as_replica(0, address(), None, &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        received(&mut node, &full_sync, &mut out);
        node.replica_of(0, Some(Address { port: 1, ..address() }), &mut out).expect("accepted");
        node.load_failed(0, "No space left on device".to_owned(), &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        received(&mut node, &full_sync, &mut out);
        node.loaded(0, Ok(None), &mut out);
        assert!(node.endpoint().link().is_up(), "{out:?}");
    }

    /// A replica whose shards have not executed the stream's last command, which ends at offset 120.
    fn lagging(out: &mut Vec<Output>) -> (Replicator, ReplId) {
        let (mut node, id) = (Replicator::new(node()), ReplId::from_random([9; 20]));
        node.start_as_replica(0, address(), Some(Position { id, offset: Offset(100), db: 0 }), out);
        node.step_link(0, link::Input::Connected, out);
        received(&mut node, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\n", out);
        (node, id)
    }

    /// Regression: the command ran on the new primary, which sent it to its replicas a second time.
    #[test]
    fn a_forced_failover_waits_for_the_shards() {
        for is_closed in [false, true] {
            let (mut out, replica) = (Vec::new(), ReplicaId(1));
            let (mut node, id) = lagging(&mut out);
            let request = SyncRequest::Psync { id: id.to_string().into_bytes(), offset: 121, failover: true };
            node.step_replicas(0, primary::Input::Sync { replica, about: about(7001), request }, &mut out);
            assert!(node.endpoint().is_replica());
            if is_closed {
                node.step_replicas(0, primary::Input::Closed { replica }, &mut out);
            }
            node.applied(0, 1, Offset(120), &mut out);
            assert_eq!(node.endpoint().is_replica(), is_closed);
        }
    }

    #[test]
    fn a_new_connection_waits_for_the_former_stream() {
        let mut out = Vec::new();
        let (mut node, _) = lagging(&mut out);
        assert!(node.has_room());
        node.step_link(0, link::Input::Closed("reset".to_owned()), &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        assert!(!node.has_room());
        node.applied(0, 1, Offset(120), &mut out);
        assert!(node.has_room());
    }

    /// Regression: the shards took the new data set, and the node kept the offset of the old one.
    #[test]
    fn a_promotion_waits_for_a_data_set_that_is_being_swapped_in() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        node.endpoint_mut().link_mut().config.load_to = LoadTo::Beside;
        node.start_as_replica(0, address(), None, &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        received(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 500\r\n$3\r\nrdb", "7".repeat(40)), &mut out);
        node.replica_of(0, None, &mut out).expect("accepted");
        node.loaded(0, Ok(None), &mut out);
        assert_eq!((node.endpoint().is_replica(), node.endpoint().offset()), (false, Offset(500)));
    }

    #[test]
    fn the_old_primary_is_answered_when_the_shards_take_writes() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        let stored = Position { id: ReplId::from_random([9; 20]), offset: Offset(100), db: 0 };
        node.start_as_replica(0, address(), Some(stored), &mut out);
        node.step_link(0, link::Input::Connected, &mut out);
        received(&mut node, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+CONTINUE\r\n", &mut out);
        let request = SyncRequest::Psync { id: stored.id.to_string().into_bytes(), offset: 101, failover: true };
        node.step_replicas(0, primary::Input::Sync { replica: ReplicaId(1), about: about(7001), request }, &mut out);
        let answers = |out: &[Output]| out.iter().any(|output| matches!(output, Output::Replicas(primary::Output::Send { .. })));
        assert!(!node.endpoint().is_replica() && !answers(&out), "{out:?}");
        node.switched(0, Mode { feeds: true, is_replica: false }, &mut out);
        assert!(answers(&out), "{out:?}");
    }

    #[test]
    fn failover_pauses_writes_until_the_shards_know_that_they_are_a_replicas() {
        let (mut node, mut out) = (Replicator::new(node()), Vec::new());
        let replica = ReplicaId(1);
        node.step_replicas(0, primary::Input::Sync { replica, about: about(7001), request: psync("?", -1) }, &mut out);
        node.switched(0, Mode { feeds: true, is_replica: false }, &mut out);
        node.snapshot_begun(0, &mut out);
        node.step_replicas(0, primary::Input::SnapshotDone { file_bytes: 0 }, &mut out);
        node.feed(Encoded::command(0, ArgsBuf::from_slices(&[b"FLUSHALL"]).args()).expect("a command"));
        node.stream_on(0, &mut out);
        node.fail_over(0, Ask::Begin { target: None, force: false, timeout_ms: None }, &mut out).expect("granted");
        node.endpoint_mut().writes_are_paused();
        let bytes = format!("REPLCONF ACK {}\r\n", node.endpoint().offset());
        node.step_replicas(0, primary::Input::Received { replica, bytes: bytes.as_bytes() }, &mut out);
        node.tick(10, &mut out);
        node.step_link(10, link::Input::Connected, &mut out);
        let id = node.endpoint().primary().history().id();
        let info = format!("master_repl_offset:{}\r\n", node.endpoint().offset());
        received(&mut node, &format!("+PONG\r\n+OK\r\n+OK\r\n+OK\r\n${}\r\n{info}\r\n+CONTINUE {id}\r\n", info.len()), &mut out);
        assert_eq!(node.endpoint().failover_state(), "no-failover");
        let goes_on = |out: &[Output]| out.iter().any(|output| matches!(output, Output::PauseWrites(false)));
        assert!(!goes_on(&out), "a shard may take itself for a primary's");
        node.switched(10, Mode { feeds: false, is_replica: true }, &mut out);
        assert!(goes_on(&out));
    }
}
