//! The append-only file as the dispatcher sees it: effects on their way to this core's log, and replies that wait for the disk.
//!
//! With `appendfsync always` no change is visible before it is durable. Everything that leaves a core is tagged with the current
//! log position and held until that position is on disk: connection output, answers to other cores, and the completion of an
//! operation over several shards, which each of its shards confirms. The core itself never blocks. Messages to subscribers and
//! the replication stream are sent at once and held by the receiver: see [`durability`](crate::core::durability).
//!
//! Also decides when appending begins and ends, and when the file is rewritten.

use super::holding::{Held, Holding};
use super::snapshot::cut;
use crate::config::structures::os_reason;
use crate::config::values::AppendFsync;
use crate::core::log::{Completed, Log, LogOperation};
use crate::core::registry::{Plan, Registered, Run};
use crate::dispatch::Engine;
use crate::dispatch::mesh::message::{Answer, Job, OperationId, Request};
use crate::dispatch::request::keys;
use crate::dispatch::txn::block::Block;
use crate::dispatch::txn::lending::Lending;
use crate::dispatch::txn::operations::{Caller, Operation};
use crate::exchange::ConnectionId;
use crate::exchange::coordinator::Order;
use crate::exchange::durability::{Mark, Segment, Undurable};
use crate::exchange::persistence::{Busy, Saving};
use crate::exchange::phase::Phase;
use crate::observe::log;
use crate::persistence::spanning::SegmentSeq;
use crate::replication::encoded::Encoded;
use crossbeam_channel::Sender;
use kvshard::keyspace::ClientId;
use kvshard::rope::Rope;
use kvshard::{Args, Flags, ShardId};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Minimum delay in milliseconds before a failed rewrite is retried automatically.
const RETRY_MS: i64 = 5000;

/// Work that resumes when new segments have been created.
pub enum AwaitingSegments {
    /// A block with commands that affect every shard's keys; its connection is stalled.
    Block { caller: Caller, block: Box<Block>, check_watch: Option<ClientId> },
    /// The cut of a rewrite. `begins`: logging was off when the rewrite was requested.
    Rewrite { begins: bool },
    /// The requester has continued without the segments.
    Nobody,
}

impl Engine {
    /// Whether a command affects, or may turn out to affect, every shard's keys: see [`Block::flushes`].
    pub fn flushes(&mut self, command: &'static Registered, args: Args<'_>) -> bool {
        match command.run {
            Run::Script(_) => self.wanted_script(command, args).is_ok_and(|wanted| wanted.program.reach().may_flush),
            _ if keys::is_about_node(command) => true,
            _ => matches!(command.plan, Plan::AllShards(_)) && command.flags().has(Flags::WRITE),
        }
    }

    /// Whether each shard has a segment of its own.
    pub fn has_segments(&self) -> bool {
        self.core.node.cores > 1 && self.is_logging()
    }

    /// Begins a block that has all shards. If it flushes, its effects are the first in new segments.
    pub fn begin_block_on_all(&mut self, caller: Caller, block: Block, check_watch: Option<ClientId>) {
        if block.flushes && self.has_segments() {
            self.order_segments(AwaitingSegments::Block { caller, block: Box::new(block), check_watch }, "flush");
        } else {
            self.begin_for(caller, self.whole_shards(), block, check_watch, None);
        }
    }

    /// Starts a rewrite that was already claimed. It replaces the existing append-only file, or creates the first one.
    pub(super) fn begin_rewrite(&mut self, why: &'static str) {
        let (appends, logging) = (self.core.config.appendonly, self.is_logging());
        if appends || logging {
            self.order_segments(AwaitingSegments::Rewrite { begins: !logging }, why);
        } else {
            // Logging is off, so the file consists of the base alone.
            self.begin_cut(Saving::Rewrite { first_kept: i64::MAX });
        }
    }

    /// Whether an operation's segments are still valid, now that it holds all shards. Segments are created before the operation
    /// is ordered among the others; meanwhile another may have started newer segments, or logging may have been switched on or
    /// off. If they are outdated, the operation releases everything and requests new ones. Each such retry means that another
    /// operation has succeeded.
    pub fn has_its_segments(&mut self, id: OperationId) -> bool {
        let (logging, newest) = (self.is_logging(), self.core.node.persistence.segments().last().copied());
        let Some(lending) = self.operations.lending_ref(id) else { return true };
        let block = &lending.block;
        let is_cut = block.on_all_shards.is_some();
        let has_its_segments = match &block.segments {
            None => !(block.flushes && self.has_segments()),
            Some(segments) => match segments.first() {
                Some(first) if logging => newest.is_none_or(|newest| newest < first.seq),
                Some(_) => block.begins_appending,
                None => true,
            },
        };
        if has_its_segments {
            return true;
        }
        let lending = self.operations.lending(id).expect("looked at above");
        if !logging && !is_cut {
            lending.block.segments = None;
            return true;
        }
        self.return_grants(id);
        let Some(Operation::Lending(lending)) = self.operations.remove(id) else { return false };
        if is_cut {
            self.begin_rewrite("rewrite");
        } else {
            let Lending { caller, block, check_watch, .. } = *lending;
            self.order_segments(AwaitingSegments::Block { caller, block: Box::new(block), check_watch }, "flush");
        }
        false
    }

    /// Asks the coordinator to create new segments; `awaiting` resumes when they arrive.
    fn order_segments(&mut self, awaiting: AwaitingSegments, why: &'static str) {
        let turning_on = matches!(awaiting, AwaitingSegments::Rewrite { begins: true });
        self.durability.awaiting_segments.push_back(awaiting);
        let order = Order::OpenSegments { core: self.core.id, turning_on, why };
        // If the coordinator is gone, the node is shutting down.
        let _gone = self.core.node.to_coordinator.send(order);
    }

    /// Handles the coordinator's response: the new segments, or an error.
    pub fn segments_opened(&mut self, opened: Result<Vec<Segment>, String>) {
        let awaiting = self.durability.awaiting_segments.pop_front().expect("segments are made for somebody");
        match (awaiting, opened) {
            (AwaitingSegments::Block { caller, mut block, check_watch }, Ok(segments)) => {
                block.segments = Some(segments);
                self.begin_for(caller, self.whole_shards(), *block, check_watch, None);
            }
            // A replica must apply its primary's commands even if its own disk fails.
            (AwaitingSegments::Block { caller, block, check_watch }, Err(_)) if caller.session.is_loader => {
                self.begin_without_segments(caller, *block, check_watch);
            }
            (AwaitingSegments::Nobody, _) => {}
            (AwaitingSegments::Block { caller, mut block, check_watch }, Err(error)) => {
                // The reply to EXEC is this error alone.
                block.is_exec = false;
                let error = kvshard::Error::Owned(format!("MISCONF Errors writing to the AOF file: {error}"));
                self.fail_block(caller, *block, check_watch, &error);
            }
            (AwaitingSegments::Rewrite { begins }, Ok(segments)) => {
                let saving = Saving::Rewrite { first_kept: segments[0].seq.0 };
                let mut block = Block::new(Vec::new(), false);
                (block.segments, block.begins_appending) = (Some(segments), begins);
                block.on_all_shards = Some(Box::new(move |core, shards| cut(core, shards, saving)));
                self.begin_for_nobody(self.whole_shards(), block);
            }
            (AwaitingSegments::Rewrite { .. }, Err(_)) => {
                self.core.node.replication.release_stream();
                let persistence = &self.core.node.persistence;
                persistence.rdb().has_ended();
                let mut aof = persistence.aof();
                aof.last_try_ms = self.core.now;
                aof.rewrite_failed();
            }
        }
    }

    /// Starts an operation on all shards that switches their logs off. [`Engine::look_at_appending`] restarts logging with a new
    /// base.
    fn begin_without_segments(&mut self, caller: Caller, mut block: Block, check_watch: Option<ClientId>) {
        block.segments = Some(Vec::new());
        self.begin_for(caller, self.whole_shards(), block, check_watch, None);
    }

    /// Keeps the replication stream from waiting for segments, which would deadlock: the coordinator creates none while it
    /// receives a primary's data set, and it gets the end of that data set only once the earlier stream is fully applied. Call
    /// this several times a second.
    pub fn free_stream_of_segments(&mut self) {
        if self.durability.awaiting_segments.is_empty()
            || !matches!(self.core.node.persistence.phase(), Phase::LoadingBeside { .. })
        {
            return;
        }
        for at in 0..self.durability.awaiting_segments.len() {
            match &self.durability.awaiting_segments[at] {
                AwaitingSegments::Block { caller, .. } if caller.session.is_loader => {
                    let awaiting = std::mem::replace(&mut self.durability.awaiting_segments[at], AwaitingSegments::Nobody);
                    if let AwaitingSegments::Block { caller, block, check_watch } = awaiting {
                        self.begin_without_segments(caller, *block, check_watch);
                    }
                }
                AwaitingSegments::Rewrite { .. } => self.core.node.replication.release_stream(),
                AwaitingSegments::Block { .. } | AwaitingSegments::Nobody => {}
            }
        }
    }

    /// Cancels a rewrite, and starts an operation that switches all logs off. `done` is dropped once it holds all shards.
    pub fn stop_appending(&mut self, done: Option<Sender<()>>) {
        let persistence = &self.core.node.persistence;
        if matches!(persistence.may_save(), Err(Busy::Saving(Saving::Rewrite { .. }))) {
            persistence.give_up.store(true, Ordering::Relaxed);
        }
        self.durability.turning_off = true;
        let mut block = Block::new(Vec::new(), false);
        block.segments = Some(Vec::new());
        block.on_all_shards = Some(Box::new(move |_, _| {
            drop(done);
            None
        }));
        self.begin_for_nobody(self.whole_shards(), block);
    }

    /// Switches logging on or off to match the configuration, and starts a rewrite when the file has grown. The first core calls
    /// this several times a second.
    pub fn look_at_appending(&mut self) {
        let node = self.core.node.clone();
        let (persistence, logging) = (&node.persistence, self.is_logging());
        if persistence.phase() != Phase::Serving {
            return;
        }
        let appends = self.core.config.appendonly;
        let begins_anew = persistence.aof().begins_anew;
        if logging && (!appends || begins_anew) && !self.durability.turning_off {
            return self.stop_appending(None);
        }
        if persistence.may_save().is_err() || self.durability.turning_off {
            return;
        }
        let mut aof = persistence.aof();
        aof.begins_anew &= logging;
        let may_try = aof.consecutive_failures == 0 || self.core.now - aof.last_try_ms > RETRY_MS;
        let percentage = u64::from(self.core.config.auto_aof_rewrite_percentage);
        let (base, least) = (aof.base_bytes.max(1), self.core.config.auto_aof_rewrite_min_size);
        let scheduled = std::mem::take(&mut aof.scheduled);
        drop(aof);
        let bytes = node.aof_bytes();
        let growth = (bytes * 100 / base).saturating_sub(100);
        let grown = logging && may_try && percentage > 0 && bytes > least && growth >= percentage;
        let begins = appends && !logging && may_try;
        let doubts = logging && may_try && persistence.has_doubts();
        if !(begins || scheduled || grown || doubts)
            || persistence.begin_save(Saving::Rewrite { first_kept: 0 }, self.core.now / 1000).is_err()
        {
            return;
        }
        if doubts {
            log::warning("Rewriting the AOF: a sync has failed, and what it was to bring to disk may be lost there");
        } else if grown {
            log::notice(&format!("Starting automatic rewriting of AOF on {growth}% growth"));
        }
        log::notice(&format!("Background append only file rewriting started by pid {}", std::process::id()));
        self.core.to_rewrite = true;
    }

    /// Whether the node logs changes. A core is sure to see a switch once it holds all shards, or is lent its first entry after
    /// the switch.
    #[inline]
    pub fn is_logging(&self) -> bool {
        self.core.node.persistence.logging.load(Ordering::Acquire) && !self.core.is_loading()
    }

    /// Whether effects are kept: for the log, or for the replication stream.
    pub fn keeps_effects(&self) -> bool {
        self.is_logging() || self.core.is_feeding()
    }

    /// Whether all changes so far have been written to the file.
    pub(super) fn log_is_written(&mut self) -> bool {
        self.core.seal();
        self.core.log.is_idle(false)
    }

    /// Makes every core record `mark` in its log, after this core's earlier requests, also those that it holds.
    pub fn mark_logs(&mut self, mark: Arc<Mark>) {
        self.core.mark_log(&mark);
        let job: Job = Arc::new(move |core| {
            core.mark_log(&mark);
            Box::new(())
        });
        let position = self.core.log.hold_position().filter(|_| self.durability.holding.has_releases());
        for core in ShardId::all(self.core.node.cores).filter(|&core| core != self.core.id) {
            match position {
                Some(position) => self.durability.holding.hold_request(position, core, Request::Tell(job.clone())),
                None => self.mesh.request(core, Request::Tell(job.clone())),
            }
        }
    }

    /// Sends the effects so far to the replication stream. This must happen before anybody can observe them.
    #[inline]
    pub fn send_feed(&mut self) {
        if self.core.is_feeding() {
            self.core.seal();
            self.core.send_feed();
        }
    }

    /// A token that stands for an operation until all its shards confirm that it is on disk. `None` unless logging with `always`,
    /// the only policy under which others wait.
    pub fn undurable_operation(&self) -> Option<Undurable> {
        (self.core.config.appendfsync == AppendFsync::Always && self.is_logging()).then(Undurable::default)
    }

    /// Sends an operation's effects to the replication stream. This must happen before the operation releases any keys.
    pub fn feed_operation(&mut self, undurable: Option<&Undurable>, whole: impl FnOnce() -> Option<Encoded>) {
        if !self.core.is_feeding() {
            return;
        }
        self.core.seal();
        match undurable {
            None => {
                self.core.feed.add(whole());
                self.core.send_feed();
            }
            Some(undurable) => {
                // This core's earlier effects are sent separately: they wait only for its own log.
                self.core.send_feed();
                self.core.feed.add(whole());
                self.core.send_feed_held(undurable.until());
            }
        }
    }

    /// The log position that must be durable before anything produced so far may leave this core, if any.
    #[inline]
    pub fn hold(&mut self) -> Option<u64> {
        if self.core.config.appendfsync != AppendFsync::Always || !self.core.log.is_on() {
            return None;
        }
        self.core.seal();
        self.core.log.hold_position()
    }

    /// How many bytes of a connection's output may be sent, given `hold` from [`Engine::hold`]; the rest is held.
    pub fn sendable(&mut self, index: ConnectionId, hold: Option<u64>) -> usize {
        self.durability.holding.sendable(hold, self.core.log.durable(), index, &mut self.core.connections[index])
    }

    /// Holds a connection's output until `position` is durable, even though it cannot be sent yet anyway.
    pub fn hold_output(&mut self, index: ConnectionId, position: u64) {
        self.durability.holding.hold_output(position, index, &mut self.core.connections[index]);
    }

    /// Call this when a client of this core has written to this core's log, and its reply may come in a later turn. If the disk
    /// fails meanwhile, the output of that turn is not held, so the client must wait from now on.
    #[inline]
    pub fn hold_later_reply(&mut self, client: ClientId) {
        if self.core.config.appendfsync == AppendFsync::Always
            && let Some(index) = self.core.connection_of(client)
        {
            self.core.connections[index].link.has_absent_reply = true;
            self.core.want_flush(index);
        }
    }

    /// Sends an answer that reveals this shard's state, once that state is durable.
    pub fn answer_when_durable(&mut self, to: ShardId, answer: Answer) {
        let position = self.hold();
        self.answer_at(position, to, answer);
    }

    /// Call this before sending core `to` a transaction's keys, pieces or record. While the disk fails these leave without
    /// waiting for it, so that keys do not stay locked; the other core's log then waits instead.
    #[inline]
    pub fn pass_on_refusal(&mut self, to: ShardId) {
        if let Some(position) = self.core.refused_position().filter(|_| to != self.core.id) {
            let job: Job = Arc::new(move |core| {
                core.seal();
                core.log.depend_on(position.clone());
                Box::new(())
            });
            self.mesh.request(to, Request::Tell(job));
        }
    }

    /// Sends an answer once the log so far is written, under any policy. A replica does not wait: it must go on even if its disk
    /// fails.
    pub fn answer_when_written(&mut self, to: ShardId, answer: Answer) {
        let is_primary = !self.core.node.replication.mode().is_replica;
        let position = self.hold().or(self.core.log.hold_position().filter(|_| is_primary));
        self.answer_at(position, to, answer);
    }

    fn answer_at(&mut self, position: Option<u64>, to: ShardId, answer: Answer) {
        match position {
            Some(position) => self.durability.holding.hold_answer(position, to, answer),
            None => self.send_answer(to, answer),
        }
    }

    /// Releases the output and answers whose log position has become durable.
    fn let_go(&mut self) {
        let durable = self.core.log.durable();
        if self.core.awaited_elsewhere.reached(durable) {
            self.tell_durable();
        }
        while let Some(held) = self.durability.holding.let_go(durable) {
            self.pass_on(held);
        }
    }

    fn pass_on(&mut self, held: Held) {
        match held {
            Held::Answer { to, answer } => self.send_answer(to, answer),
            Held::Request { to, request } => self.mesh.request(to, request),
            Held::Connection { index, generation } => {
                if let Some(connection) = self.core.connections.get_mut(index).filter(|found| found.generation == generation) {
                    Holding::end_empty_hold(self.core.log.durable(), connection);
                    self.core.want_flush(index);
                }
            }
        }
    }

    // ---- the disk ----

    /// The next write or fsync for the log, if any.
    pub fn next_log_operation(&mut self, flush: bool) -> Option<LogOperation> {
        self.core.seal();
        if self.core.log.doubtful().is_some() {
            self.look_for_base();
        }
        if self.core.log.is_blocked(self.core.now) {
            let errno = self.core.node.persistence.aof_errno.load(Ordering::Acquire);
            self.go_on_with_log(|log, now| log.refuse(now, errno));
        }
        if self.core.log.is_left_failing() {
            log::warning("Giving up what could not be written to the AOF file, as appending has stopped.");
            self.go_on_with_log(|log, _| {
                log.abandon();
                Completed::Progress
            });
        }
        let (policy, now) = (self.core.config.appendfsync, self.core.now);
        let flush_sleep = self.core.flush_sleep;
        if flush_sleep.is_zero() || flush {
            return self.core.log.next_operation(now, policy, flush);
        }
        if policy == AppendFsync::Always && self.core.log.waiting_bytes() > 0 {
            // DEBUG AOF-FLUSH-SLEEP simulates a slow disk: delay the write without blocking the core.
            let due_ms = *self.durability.flush_due_ms.get_or_insert(now + flush_sleep.as_millis() as i64);
            if now < due_ms {
                return None;
            }
            self.durability.flush_due_ms = None;
        }
        let next = self.core.log.next_operation(now, policy, flush);
        if policy != AppendFsync::Always && matches!(next, Some(LogOperation::Write { .. })) {
            crate::wait::sleep(flush_sleep);
        }
        next
    }

    /// The next write for the log, if a thread can do it without this core's ring.
    pub fn next_direct_write(&mut self) -> Option<LogOperation> {
        self.core.seal();
        self.core.log.has_direct_write(self.core.config.appendfsync).then(|| self.next_log_operation(false))?
    }

    /// Handles the completion of a log write.
    pub fn log_written(&mut self, result: Result<usize, i32>, bytes: Rope) {
        self.go_on_with_log(|log, now| log.written(now, result, bytes));
    }

    /// Handles the completion of a log fsync.
    pub fn log_synced(&mut self, result: Result<usize, i32>) {
        self.go_on_with_log(|log, now| log.synced(now, result));
    }

    fn go_on_with_log(&mut self, go_on: impl FnOnce(&mut Log, i64) -> Completed) {
        let was_failing = self.core.log.is_failing();
        match go_on(&mut self.core.log, self.core.now) {
            Completed::Progress => {
                self.let_go();
                self.core.count_synced_marks();
            }
            Completed::Failed { errno, writing } => {
                let what = if writing { "Error writing to the AOF file" } else { "Fail to fsync the AOF file" };
                log::warning(&format!("{what}: {}", os_reason(&std::io::Error::from_raw_os_error(errno))));
                let persistence = &self.core.node.persistence;
                persistence.aof_errno.store(errno, Ordering::Release);
                if let Some(segment) = self.core.log.doubtful() {
                    persistence.doubtful_segment.fetch_max(segment.0, Ordering::AcqRel);
                }
                for mut held in self.durability.holding.let_go_of_locks() {
                    // The anchor may never be written, so the other shard needs the full record.
                    if let Held::Request { request: Request::Release(release), .. } = &mut held {
                        release.record.iter_mut().for_each(|record| record.anchor = None);
                    }
                    if let Held::Answer { to, .. } | Held::Request { to, .. } = held {
                        self.pass_on_refusal(to);
                    }
                    self.pass_on(held);
                }
            }
        }
        let is_failing = self.core.log.is_failing();
        if is_failing != was_failing {
            self.tell_failing(is_failing);
        }
    }

    /// Publishes whether this core's log is failing. The node refuses writes while any core's log is.
    #[cold]
    fn tell_failing(&mut self, is_failing: bool) {
        let persistence = &self.core.node.persistence;
        if is_failing {
            persistence.failing_logs.fetch_add(1, Ordering::AcqRel);
            self.tell_durable();
        } else if persistence.failing_logs.fetch_sub(1, Ordering::AcqRel) == 1 {
            log::warning("AOF write error looks solved, Redis can write again.");
        }
    }

    /// Checks whether a new base has replaced the data that a failed fsync may have lost.
    #[cold]
    fn look_for_base(&mut self) {
        let first_kept = self.core.node.persistence.first_kept.load(Ordering::Acquire);
        self.go_on_with_log(|log, _| {
            log.is_founded_anew(SegmentSeq(first_kept));
            Completed::Progress
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::peers::ToPeers;
    use crate::persistence::segment::testing::groups;
    use crate::simulation::node::lone_engine;
    use kvshard::command::ArgsBuf;
    use kvshard::effects::{Sink, write_command};
    use kvshard::keyspace::ClientId;
    use kvshard::rope::Rope;

    #[test]
    fn an_operation_follows_what_its_core_did_in_the_replication_stream() {
        let (mut engine, to_peers) = lone_engine();
        engine.core.node.replication.feeding.store(true, Ordering::Release);
        engine.core.shard.as_mut().expect("nothing is lent").effects = groups(&[&[(0, "SET a before")]]);
        engine.feed_operation(None, || Encoded::groups(&groups(&[&[(0, "SET a after")]])));
        let mut stream = Rope::default();
        for message in to_peers.try_iter() {
            let ToPeers::Feed { done, .. } = message else { continue };
            done.write_to(&mut Some(0), &mut stream);
        }
        let text = String::from_utf8_lossy(stream.tail());
        let values: Vec<&str> = text.lines().filter(|line| ["before", "after"].contains(line)).collect();
        assert_eq!(values, ["before", "after"]);
    }

    /// Without grouping, a crash could leave part of the transaction in the file.
    #[test]
    fn what_a_transaction_does_is_one_group() {
        let (mut engine, _to_peers) = lone_engine();
        engine.core.shard.as_mut().expect("nothing is lent").effects.enabled = true;
        let (client, _) = engine.inner_client(ClientId(9));
        let mut query = Vec::new();
        for line in ["MULTI", "SET a 1", "SET b 1", "EXEC"] {
            write_command(&mut query, ArgsBuf::from_line(line).args().iter());
        }
        engine.core.connections[client].link.query = query;
        engine.continue_input(client);
        let mut stream = Rope::default();
        let effects = &engine.core.shard.as_ref().expect("nothing is lent").effects;
        Encoded::groups(effects).expect("the transaction has changed keys").write_to(&mut Some(0), &mut stream);
        let text = String::from_utf8_lossy(stream.tail());
        let words: Vec<&str> = text.lines().filter(|line| line.bytes().all(|byte| byte.is_ascii_uppercase())).collect();
        assert_eq!(words, ["MULTI", "SET", "SET", "EXEC"]);
    }
}
