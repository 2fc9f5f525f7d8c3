//! The source side of atomic slot migration (CLUSTER MIGRATESLOTS). This node serves the slots until the target has all their
//! data.
//!
//! ```text
//! this node                                                                      the other one
//! reserves an epoch (`epochs`); a majority confirms it before the pause
//! CLUSTER SYNCSLOTS BEGIN ───────────────────────────────────────────────────▶  takes keys of the slots, and serves nobody
//! all keys; then those that have changed meanwhile, until these are few ──────▶
//! no client may write; the last changes ──────────────────────────────────────▶
//! whoever wants the slots waits, and others go on; the replies ◀───────────────
//! CLUSTER SYNCSLOTS END ──────────────────────────────────────────────────────▶  claims the slots with that epoch, and serves them
//! clients are sent there ◀───────────────────────────────────────────────── +OK
//! ```
//!
//! Until END is sent, the migration can be aborted without a trace. After that, this node does not serve the slots until it knows
//! who owns them: it repeats END until it gets a reply or learns the owner from the bus, or until the target has been gone long
//! enough for this node to reclaim the slots.

use super::answers::Answers;
use super::node::{Flags, NodeId};
use super::requests::{Question, range};
use super::slots::{SlotSet, ranges_text};
use super::topology::NodeKey;
use super::{Cluster, Output, random_id};
use kvmachine::{Action, Level};
use kvshard::effects::write_command;
use kvshard::keyspace::ClientId;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Error, Reply, ShardId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Writes are paused for the final copy once every core has at most this many keys left.
const FEW_KEYS: usize = 200;
/// Longest time from the beginning of the write pause until the target has the last changes.
const PAUSE_MAX_MS: i64 = 2000;
/// How long the target has to reply.
const PATIENCE_MS: i64 = 30_000;
const KEEP_PERIOD_MS: i64 = 1000;
pub(super) const NO_SUCH_MIGRATION: &str = "ERR No such slot migration";
const SLOTS_LOST: &str = "The slots are not this node's any more";
/// Maximum number of finished migrations kept for status replies.
const SHOWN_MAX: usize = 100;

/// What a core is to do.
#[derive(Clone, Debug)]
pub enum Export {
    /// Start exporting the core's share of these slots, and return the first batch of keys.
    Begin(Arc<[SlotId]>),
    /// Return the next batch of keys. `is_last`: client writes are paused.
    Next {
        is_last: bool,
    },
    End,
}

/// A batch of exported keys from one core.
#[derive(Debug)]
pub struct Exported {
    pub core: ShardId,
    /// Encoded commands that bring the batch's keys up to date on the target.
    pub commands: Vec<u8>,
    /// Number of replies that `commands` will produce.
    pub replies: usize,
    /// Keys that are yet to be copied, or to be copied again; `usize::MAX`: many.
    pub left: usize,
    /// The data set was flushed, which the migration cannot copy.
    pub is_flushed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Success,
    Failed,
    Cancelled,
}

/// A migration as CLUSTER GETSLOTMIGRATIONS shows it, on either side. Times are milliseconds since 1970.
pub(super) struct Job {
    pub name: NodeId,
    /// The node on the other side.
    pub other: NodeId,
    pub slots: SlotSet,
    pub created_ms: i64,
    /// When the migration started; -1: not yet.
    pub started_ms: i64,
    /// When client writes were paused; 0: not yet.
    pub paused_ms: i64,
    pub updated_ms: i64,
    pub heard_ms: i64,
    /// `None` while the migration is queued or running.
    pub outcome: Option<Outcome>,
    pub message: String,
    /// On the target: the connection that brings the keys.
    pub client: Option<ClientId>,
}

impl Job {
    pub(crate) fn new(now: i64, name: NodeId, other: NodeId, slots: SlotSet) -> Job {
        Job {
            name,
            other,
            slots,
            created_ms: now,
            started_ms: -1,
            paused_ms: 0,
            updated_ms: now,
            heard_ms: now,
            outcome: None,
            message: String::new(),
            client: None,
        }
    }

    /// Its slots as `0-99 101-101`.
    pub(crate) fn ranges(&self) -> String {
        self.slots.ranges().into_iter().map(|(first, last)| format!("{first}-{last}")).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn end(&mut self, now: i64, outcome: Outcome, message: &str) {
        (self.updated_ms, self.outcome) = (now, Some(outcome));
        message.clone_into(&mut self.message);
    }

    /// One of `slots` that this migration moves; `None` also if the migration has ended.
    pub(crate) fn overlaps(&self, slots: &SlotSet) -> Option<SlotId> {
        if self.outcome.is_some() { None } else { self.slots.iter().find(|slot| slots.contains(*slot)) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ExportPhase {
    /// The target is preparing for the import.
    Begins,
    Copies,
    /// Waiting for the write pause to take effect.
    Pauses,
    /// Writes are paused, and the last changes are being sent. That does not wait for the target.
    Drains,
    /// The slots are closed, and other writes go on. The target has yet to confirm the last changes.
    Confirms,
    /// The target has all data and is told to take over.
    Ends,
}

/// A request sent to the target whose replies are pending.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Awaited {
    Order,
    /// A batch of keys: the core, and the number of replies still expected.
    Keys(ShardId, usize),
}

/// The export progress of one core.
#[derive(Clone, Copy, Default)]
struct Source {
    /// Number of keys that the core has yet to copy.
    left: usize,
    /// `Some` while a request for keys is pending; `true` if it was made with writes paused.
    asked: Option<bool>,
    /// The core has exported everything, and no more changes can occur.
    is_empty: bool,
}

/// The migration that is under way.
struct Way {
    step: ExportPhase,
    since_ms: i64,
    connection: ClientId,
    is_connected: bool,
    /// The connection was lost in the last step; the next tick reconnects.
    is_lost: bool,
    answers: Answers,
    awaited: VecDeque<Awaited>,
    kept_ms: i64,
    cores: Vec<Source>,
    /// The config epoch reserved for the target. Writes are paused only once it is confirmed.
    epoch: u64,
    /// The config epoch reserved for reclaiming the slots from a target that has gone; 0: none.
    reclaim_epoch: u64,
    /// END waits until the shard has committed that it may be sent.
    awaits_commit: bool,
    /// The node to which the connection goes.
    called: NodeId,
}

/// Forgets the oldest migrations that have ended, if there are many.
pub(super) fn forget_old(jobs: &mut Vec<Job>) {
    let mut surplus = jobs.iter().filter(|job| job.outcome.is_some()).count().saturating_sub(SHOWN_MAX);
    jobs.retain(|job| {
        let is_surplus = job.outcome.is_some() && surplus > 0;
        surplus -= usize::from(is_surplus);
        !is_surplus
    });
}

impl Way {
    /// The cores with no pending request for keys and no batch in flight.
    fn idle(&self) -> Vec<ShardId> {
        let has_sent = |core: ShardId| self.awaited.iter().any(|awaited| matches!(awaited, Awaited::Keys(of, _) if *of == core));
        ShardId::all(self.cores.len()).filter(|core| self.cores[*core].asked.is_none() && !has_sent(*core)).collect()
    }
}

#[derive(Default)]
pub(super) struct Exports {
    /// In request order. The first unfinished job is the running one.
    jobs: Vec<Job>,
    way: Option<Way>,
    /// Connections of aborted migrations, on which CANCEL may still be queued behind keys, each with the time at which to close
    /// it.
    parting: BTreeMap<ClientId, i64>,
}

impl Exports {
    pub(crate) fn has(&self, connection: ClientId) -> bool {
        self.parting.contains_key(&connection) || self.way.as_ref().is_some_and(|way| way.connection == connection)
    }

    /// The slots being handed over, which this node does not serve until the outcome is known.
    pub(crate) fn closed(&self) -> Option<&SlotSet> {
        self.way.as_ref().filter(|way| matches!(way.step, ExportPhase::Confirms | ExportPhase::Ends))?;
        self.current().map(|job| &job.slots)
    }

    /// The migration whose END may be sent, with the target's epoch.
    pub(crate) fn leaving(&self) -> Option<(&Job, u64)> {
        self.current()
            .zip(self.way.as_ref().filter(|way| way.awaits_commit || way.step == ExportPhase::Ends).map(|way| way.epoch))
    }

    /// Whether END has been sent, after which the migration can't be called off.
    pub(crate) fn has_sent_end(&self) -> bool {
        self.way.as_ref().is_some_and(|way| way.step == ExportPhase::Ends)
    }

    /// The migration that is under way.
    pub(crate) fn running(&self) -> Option<&Job> {
        self.way.as_ref().and(self.current())
    }

    /// Whether the target's epoch is final. This node's config epoch must then stay below it.
    pub(crate) fn is_ending(&self) -> bool {
        self.way.as_ref().is_some_and(|way| !matches!(way.step, ExportPhase::Begins | ExportPhase::Copies))
    }

    fn current(&self) -> Option<&Job> {
        self.jobs.iter().find(|job| job.outcome.is_none())
    }

    fn current_mut(&mut self) -> Option<&mut Job> {
        self.jobs.iter_mut().find(|job| job.outcome.is_none())
    }

    pub(crate) fn jobs(&self) -> &[Job] {
        &self.jobs
    }

    pub(crate) fn add(&mut self, job: Job) {
        self.jobs.push(job);
        forget_old(&mut self.jobs);
    }

    /// Whether any migration is running or queued.
    pub(crate) fn is_any(&self) -> bool {
        self.current().is_some()
    }

    /// The job's state name in Valkey and in Redis, in that order.
    pub(crate) fn state(&self, job: &Job) -> [&'static str; 2] {
        let is_current = self.current().is_some_and(|current| current.name == job.name);
        match (job.outcome, self.way.as_ref().filter(|_| is_current).map(|way| way.step)) {
            (Some(Outcome::Success), _) => ["success", "completed"],
            (Some(Outcome::Failed), _) => ["failed"; 2],
            (Some(Outcome::Cancelled), _) => ["cancelled", "canceled"],
            (None, None | Some(ExportPhase::Begins)) => ["connecting"; 2],
            (None, Some(ExportPhase::Copies)) => ["snapshotting", "send-bulk-and-stream"],
            (None, Some(ExportPhase::Pauses)) => ["waiting-to-pause", "handoff-prep"],
            (None, Some(ExportPhase::Drains | ExportPhase::Confirms | ExportPhase::Ends)) => ["failover-paused", "handoff"],
        }
    }
}

impl Cluster {
    // ---- the commands ----

    pub fn migrate_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let (args, mut at) = (question.args, 2);
        if self.is_replica() {
            return Err(Error::Text("ERR Slot migration can only be used on primary nodes."));
        }
        let mut wanted: Vec<(NodeKey, SlotSet)> = Vec::new();
        while at < args.len() {
            if !args.is(at, "slotsrange") {
                return Err(Error::Syntax);
            }
            let (slots, next) = self.exporting_slots(args, at + 1)?;
            if !(next < args.len() && args.is(next, "node")) || next + 1 == args.len() {
                return Err(Error::Syntax);
            }
            let name = NodeId::parse(args.at(next + 1)).ok_or(Error::Text("ERR Invalid node name"))?;
            let to = self.topology.find(name).ok_or(Error::Text("ERR Unknown node name"))?;
            if wanted.iter().any(|(_, others)| !slots.is_disjoint(others)) {
                return Err(Error::Text("ERR Slot ranges in migrations overlap"));
            }
            self.check_export(&slots, to)?;
            wanted.push((to, slots));
            at = next + 2;
        }
        for (to, slots) in wanted {
            let (name, to) = (random_id(&mut self.random), self.topology.get(to).id);
            self.exports.add(Job::new(self.now, name, to, slots));
        }
        r.ok();
        Ok(())
    }

    /// Parses slot ranges starting at argument `at`. Returns the slots and the index of the next argument.
    fn exporting_slots(&self, args: Args<'_>, mut at: usize) -> Result<(SlotSet, usize), Error> {
        let (mut slots, mut ranges, mut owner) = (SlotSet::default(), Vec::new(), None);
        while at < args.len() && kvshard::number::parse_i64(args.at(at)).is_some() {
            if at + 1 == args.len() {
                return Err(Error::Text("ERR No end slot for final slot range"));
            }
            let (first, last) = range(args.at(at), args.at(at + 1))?;
            let overlaps = |(other_first, other_last): &&(u16, u16)| first <= *other_last && *other_first <= last;
            if let Some((before_first, before_last)) = ranges.iter().find(overlaps) {
                return Err(Error::Owned(format!(
                    "ERR Slot range {first}-{last} overlaps with previous range {before_first}-{before_last}"
                )));
            }
            ranges.push((first, last));
            for slot in (first..=last).map(SlotId) {
                let of =
                    self.topology.owner(slot).ok_or_else(|| Error::Owned(format!("ERR Slot {} has no node served", slot.0)))?;
                if *owner.get_or_insert(of) != of {
                    return Err(Error::Text("ERR Requested slots span multiple shards"));
                }
                slots.insert(slot);
            }
            at += 2;
        }
        if ranges.is_empty() { Err(Error::Text("ERR No slot ranges specified")) } else { Ok((slots, at)) }
    }

    pub(super) fn check_export(&self, slots: &SlotSet, to: NodeKey) -> Result<(), Error> {
        let own = self.topology.own_key();
        if slots.iter().any(|slot| self.topology.owner(slot) != Some(own)) {
            return Err(Error::Text("ERR Slots are not served by this node"));
        }
        if to == own {
            return Err(Error::Text("ERR Target node can not be this node"));
        }
        if self.topology.get(to).is_replica() {
            return Err(Error::Text("ERR Target node is not a master"));
        }
        if !self.topology.get(to).is_kvcore {
            return Err(Error::Text(
                "ERR Target node does not take slots as a whole: move them with redis-cli --cluster reshard",
            ));
        }
        if !self.topology.migrating.is_empty() {
            return Err(Error::Text("ERR Slots are being manually migrated"));
        }
        if !self.topology.importing.is_empty() {
            return Err(Error::Text("ERR Slots are being manually imported"));
        }
        match self.exports.jobs.iter().find_map(|job| job.overlaps(slots)) {
            Some(slot) => Err(Error::Owned(format!("ERR I am already migrating slot {}", slot.0))),
            None => Ok(()),
        }
    }

    pub fn cancel_migrations(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.cancel_exports(|job| job.outcome.is_none(), "Cancelled by user") == 0 {
            return Err(Error::Text("ERR No migrations ongoing"));
        }
        r.ok();
        Ok(())
    }

    /// Cancels the chosen migrations, except one whose slots the target may already have taken over. Returns the number
    /// cancelled.
    pub(super) fn cancel_exports(&mut self, is_chosen: impl Fn(&Job) -> bool, why: &str) -> usize {
        let (now, current) = (self.now, self.exports.current().map(|job| job.name));
        let mut cancelled = 0;
        for job in self.exports.jobs.iter_mut().filter(|job| Some(job.name) != current && is_chosen(job)) {
            job.end(now, Outcome::Cancelled, why);
            cancelled += 1;
        }
        if !self.exports.has_sent_end() && self.exports.current().is_some_and(is_chosen) {
            self.end_export(Outcome::Cancelled, why);
            cancelled += 1;
        }
        cancelled
    }

    pub fn slot_migrations(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let own = self.topology.own().id;
        let (gone, come) = (self.exports.jobs.iter(), self.imports.iter());
        let jobs: Vec<(&Job, bool)> = gone.map(|job| (job, false)).chain(come.map(|job| (job, true))).collect();
        let left: usize = self.exports.way.iter().flat_map(|way| &way.cores).map(|core| core.left.min(1 << 40)).sum();
        r.array(jobs.len());
        for (job, comes) in jobs {
            let (source, target) = if comes { (job.other, own) } else { (own, job.other) };
            let state = if comes && job.outcome.is_none() { "snapshotting" } else { self.exports.state(job)[0] };
            r.map(12);
            for (name, value) in [
                ("name", job.name.to_string()),
                ("operation", if comes { "IMPORT" } else { "EXPORT" }.to_owned()),
                ("slot_ranges", job.ranges()),
                ("target_node", target.to_string()),
                ("source_node", source.to_string()),
                ("state", state.to_owned()),
                ("message", job.message.clone()),
            ] {
                r.text_entry(name, &value);
            }
            let is_current = !comes && self.exports.current().is_some_and(|current| current.name == job.name);
            for (name, value) in [
                ("create_time", job.created_ms / 1000),
                ("last_update_time", job.updated_ms / 1000),
                ("last_ack_time", job.heard_ms / 1000),
                // There is no forked child, so no copy-on-write memory.
                ("cow_size", 0),
                // Counted in keys, as far as the number is known.
                ("remaining_repl_size", if is_current { left as i64 } else { 0 }),
            ] {
                r.integer_entry(name, value);
            }
        }
        Ok(())
    }

    // ---- the running migration ----

    /// Starts, advances or times out the current migration. Call this ten times a second.
    pub(super) fn continue_exports(&mut self) {
        if let Some(over) = self.exports.parting.first_entry().filter(|oldest| *oldest.get() < self.now) {
            self.out.push(Output::Connection(Action::Close(over.remove_entry().0)));
        }
        let Some(job) = self.exports.current() else { return };
        let to = self.target_of(job);
        let own = self.exporter();
        // A node loses its address when another node answers there.
        let reachable = to.filter(|to| !self.topology.get(*to).flags.any(Flags::NO_ADDRESS));
        let has_all = self.has_exporting_slots();
        let has_none = job.slots.iter().all(|slot| self.topology.owner(slot) != Some(own));
        let Some(way) = &self.exports.way else {
            return match reachable.filter(|_| has_all) {
                Some(_) if !self.health.is_up => {}
                Some(to) => self.begin_export(to),
                None => self.end_export(Outcome::Failed, "The slots or the target node are not what they were"),
            };
        };
        let passed_ms = self.now - way.since_ms;
        match way.step {
            // The bus has already reported the new owner.
            ExportPhase::Ends if has_none => self.end_export(Outcome::Success, ""),
            ExportPhase::Ends => {
                if let Some(to) = reachable.filter(|to| way.is_lost || way.called != self.topology.get(*to).id) {
                    self.call_again(to);
                }
                self.keep_in_touch();
                // Only the target's shard knows whether it has committed the slots.
                if self.is_in_group() {
                    if to.is_none() {
                        self.end_export(Outcome::Failed, "The target node was forgotten");
                    }
                } else if passed_ms > self.reclaim_delay_ms() {
                    self.reclaim_slots();
                }
            }
            _ if !has_all => self.end_export(Outcome::Failed, SLOTS_LOST),
            _ if !self.health.is_up => self.end_export(Outcome::Failed, "The cluster is down"),
            _ if to.is_none_or(|to| self.topology.get(to).flags.any(Flags::FAILED)) => {
                self.end_export(Outcome::Failed, "The target node has failed");
            }
            ExportPhase::Pauses | ExportPhase::Drains | ExportPhase::Confirms if passed_ms > PAUSE_MAX_MS => {
                self.end_export(Outcome::Failed, "The last changes took too long");
            }
            _ if self.now - self.exports.current().map_or(0, |job| job.heard_ms) > PATIENCE_MS => {
                self.end_export(Outcome::Failed, "The target node does not answer");
            }
            _ => self.keep_in_touch(),
        }
    }

    /// The owner of the slots that leave. An elected replica ends its primary's migration.
    fn exporter(&self) -> NodeKey {
        self.topology.own().primary.filter(|_| self.is_in_group()).unwrap_or(self.topology.own_key())
    }

    fn target_of(&self, job: &Job) -> Option<NodeKey> {
        let named = self.topology.find(job.other)?;
        Some(if self.is_in_group() && self.exports.has_sent_end() { self.heir_of(named) } else { named })
    }

    /// Replaces the connection of a migration that has sent END.
    fn call_again(&mut self, to: NodeKey) {
        let Some(old) = self.exports.way.take() else { return };
        self.out.extend((!old.is_lost).then_some(Output::Connection(Action::Close(old.connection))));
        let way = self.open_way(to, ExportPhase::Ends, old.epoch);
        self.exports.way = Some(Way { since_ms: old.since_ms, kept_ms: old.kept_ms, reclaim_epoch: old.reclaim_epoch, ..way });
    }

    /// Gives up this node's migrations, and continues the one whose END an earlier leader of the shard may have sent.
    pub(super) fn resume_export(&mut self, leaving: Option<(Job, u64)>) {
        while self.exports.is_any() {
            self.end_export(Outcome::Failed, "The shard has had an election");
        }
        if let Some((job, epoch)) = leaving
            && let Some(to) = self.topology.find(job.other)
        {
            self.exports.jobs.retain(|ended| ended.name != job.name);
            self.exports.add(job);
            self.exports.way = Some(self.open_way(self.heir_of(to), ExportPhase::Ends, epoch));
        }
    }

    pub(super) fn send_committed_end(&mut self) {
        if self.exports.way.as_mut().is_some_and(|way| std::mem::take(&mut way.awaits_commit)) {
            self.send_end();
        }
    }

    /// Milliseconds after END that a source waits before it reclaims its slots.
    pub(super) fn reclaim_delay_ms(&self) -> i64 {
        2 * self.timeout_ms().max(PAUSE_MAX_MS)
    }

    /// Ends the migration once a new epoch is confirmed. It outranks the one that the target may have taken unheard.
    fn reclaim_slots(&mut self) {
        let reserved = self.exports.way.as_ref().map_or(0, |way| way.reclaim_epoch);
        // In a minority partition or during a manual failover this node may have been replaced, also in the reserved epoch.
        let may_reclaim = self.health.is_up && !self.is_handing_over();
        if may_reclaim && self.is_epoch_confirmed(reserved) {
            self.raise_config_epoch(reserved);
            return self.end_export(Outcome::Failed, "The target node has gone at the end");
        }
        let epoch = if may_reclaim { self.reserve_epoch(reserved) } else { 0 };
        self.exports.way.iter_mut().for_each(|way| way.reclaim_epoch = epoch);
    }

    /// Whether this node still owns all slots of the current migration.
    fn has_exporting_slots(&self) -> bool {
        let own = Some(self.topology.own_key());
        self.exports.current().is_some_and(|job| job.slots.iter().all(|slot| self.topology.owner(slot) == own))
    }

    fn open_way(&mut self, to: NodeKey, step: ExportPhase, epoch: u64) -> Way {
        Way {
            step,
            since_ms: self.now,
            connection: self.call_for_export(to),
            is_connected: false,
            is_lost: false,
            answers: Answers::default(),
            awaited: VecDeque::new(),
            kept_ms: self.now,
            cores: vec![Source::default(); self.cores],
            epoch,
            reclaim_epoch: 0,
            awaits_commit: false,
            called: self.topology.get(to).id,
        }
    }

    fn begin_export(&mut self, to: NodeKey) {
        let now = self.now;
        let epoch = self.reserve_epoch(0);
        self.exports.way = Some(self.open_way(to, ExportPhase::Begins, epoch));
        // The replicas are told with the next map.
        self.is_map_old = true;
        let Some(job) = self.exports.current_mut() else { return };
        (job.started_ms, job.updated_ms, job.heard_ms) = (now, now, now);
        let text = format!("Slots{} begin to move to node {}.", ranges_text(&job.slots.ranges()), job.other);
        self.log(Level::Notice, text);
    }

    /// Connects to the target's client port.
    fn call_for_export(&mut self, to: NodeKey) -> ClientId {
        let connection = ClientId(self.next_connection);
        self.next_connection += 1;
        let to = self.address_of(to, self.config.tls_cluster);
        self.out.push(Output::Connection(Action::Connect { connection, to }));
        connection
    }

    /// Sends CLUSTER SYNCSLOTS `word` for the current migration.
    fn order(&mut self, word: &str) {
        let own = self.topology.own().id;
        let Some(job) = self.exports.current() else { return };
        let slots: Vec<String> =
            job.slots.ranges().into_iter().flat_map(|(first, last)| [first, last]).map(|slot| slot.to_string()).collect();
        let mut words: Vec<&[u8]> = vec![b"CLUSTER", b"SYNCSLOTS", word.as_bytes(), own.as_bytes(), job.name.as_bytes()];
        let epoch = self.exports.way.as_ref().filter(|_| word == "END").map(|way| way.epoch.to_string());
        words.extend(epoch.iter().chain(&slots).map(String::as_bytes));
        let mut bytes = Vec::new();
        write_command(&mut bytes, words.into_iter());
        self.send_to_target(bytes, Awaited::Order);
    }

    fn send_to_target(&mut self, bytes: Vec<u8>, awaited: Awaited) {
        if let Some(way) = &mut self.exports.way {
            way.awaited.push_back(awaited);
            self.out.push(Output::Connection(Action::Send { connection: way.connection, bytes }));
        }
    }

    fn keep_in_touch(&mut self) {
        let now = self.now;
        if let Some(way) = self.exports.way.as_mut().filter(|way| way.is_connected && now - way.kept_ms > KEEP_PERIOD_MS) {
            way.kept_ms = now;
            match way.step {
                // BEGIN was refused with TRYAGAIN; retry.
                ExportPhase::Begins if way.awaited.is_empty() => self.order("BEGIN"),
                ExportPhase::Begins => {}
                ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains => self.order("KEEP"),
                ExportPhase::Confirms => {}
                ExportPhase::Ends => self.order("END"),
            }
        }
        if let Some(way) = self.exports.way.as_ref().filter(|way| way.step == ExportPhase::Copies) {
            let (idle, epoch) = (way.idle(), self.reserve_epoch(way.epoch));
            self.exports.way.iter_mut().for_each(|way| way.epoch = epoch);
            // Idle cores may have new changes to export.
            idle.into_iter().for_each(|core| self.ask_for_keys(core));
        }
    }

    pub(super) fn export_connected(&mut self, connection: ClientId) {
        let Some(way) = self.exports.way.as_mut().filter(|way| way.connection == connection) else { return };
        way.is_connected = true;
        let is_end = way.step == ExportPhase::Ends;
        if !self.config.masterauth.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH", &self.config.masteruser, &self.config.masterauth];
            words.retain(|word| !word.is_empty());
            let mut bytes = Vec::new();
            write_command(&mut bytes, words.into_iter());
            self.send_to_target(bytes, Awaited::Order);
        }
        self.order(if is_end { "END" } else { "BEGIN" });
    }

    pub(super) fn export_closed(&mut self, connection: ClientId) {
        self.exports.parting.remove(&connection);
        let Some(way) = self.exports.way.as_mut().filter(|way| way.connection == connection) else { return };
        if way.step != ExportPhase::Ends {
            return self.end_export(Outcome::Failed, "The connection to the target node was lost");
        }
        // It is unknown whether the target has taken over the slots.
        (way.is_connected, way.is_lost) = (false, true);
        way.answers = Answers::default();
        way.awaited.clear();
    }

    /// Handles replies from the target.
    pub(super) fn export_received(&mut self, connection: ClientId, mut bytes: &[u8]) {
        if self.exports.parting.contains_key(&connection) {
            return;
        }
        let now = self.now;
        self.exports.current_mut().into_iter().for_each(|job| job.heard_ms = now);
        while let Some(way) = self.exports.way.as_mut().filter(|way| way.connection == connection)
            && let Some(answer) = way.answers.next(&mut bytes)
        {
            let Some(awaited) = way.awaited.pop_front() else {
                return self.end_export(Outcome::Failed, "The target node says too much");
            };
            if let Err(error) = answer {
                self.export_refused(&error);
                continue;
            }
            match awaited {
                Awaited::Keys(core, more @ 2..) => way.awaited.push_front(Awaited::Keys(core, more - 1)),
                Awaited::Keys(core, _) => self.keys_were_taken(core),
                Awaited::Order if way.awaited.is_empty() => self.order_was_obeyed(),
                Awaited::Order => {}
            }
        }
    }

    fn export_refused(&mut self, error: &str) {
        let step = self.exports.way.as_ref().map(|way| way.step);
        if step == Some(ExportPhase::Begins) && error.starts_with("TRYAGAIN") {
            // The target is still deleting keys of an earlier attempt, or waits for a replica. BEGIN is retried.
            return self.exports.current_mut().into_iter().for_each(|job| job.message = error.to_owned());
        }
        // After END, any other error leaves it unknown whether the target has taken over.
        if step != Some(ExportPhase::Ends) || error == NO_SUCH_MIGRATION {
            self.end_export(Outcome::Failed, &format!("The target node replied with error: {error}"));
        }
    }

    fn order_was_obeyed(&mut self) {
        let Some(way) = &mut self.exports.way else { return };
        match way.step {
            ExportPhase::Begins => {
                (way.step, way.since_ms) = (ExportPhase::Copies, self.now);
                way.cores.iter_mut().for_each(|core| *core = Source { left: usize::MAX, asked: Some(false), is_empty: false });
                self.exports.current_mut().into_iter().for_each(|job| job.message.clear());
                let slots: Arc<[SlotId]> = self.exports.current().map(|job| job.slots.iter().collect()).unwrap_or_default();
                self.out.push(Output::Export(None, Export::Begin(slots)));
            }
            ExportPhase::Ends => self.end_export(Outcome::Success, ""),
            ExportPhase::Confirms => self.conclude_export(),
            ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains => {}
        }
    }

    /// Handles a batch of exported keys from a core.
    pub fn exported(&mut self, now: i64, exported: Exported) {
        self.now = now;
        let Exported { core, commands, replies, left, is_flushed } = exported;
        let Some(way) = self
            .exports
            .way
            .as_mut()
            .filter(|way| matches!(way.step, ExportPhase::Copies | ExportPhase::Pauses | ExportPhase::Drains))
        else {
            return;
        };
        if is_flushed {
            return self.end_export(Outcome::Failed, "The data set was flushed");
        }
        let source = &mut way.cores[core];
        let was_still = source.asked.take() == Some(true);
        (source.left, source.is_empty) = (left, was_still && replies == 0 && left == 0);
        let drains = way.step == ExportPhase::Drains && !source.is_empty;
        if replies > 0 {
            self.send_to_target(commands, Awaited::Keys(core, replies));
        }
        if drains {
            self.ask_for_keys(core);
        }
        self.conclude_export();
        self.settle();
    }

    fn keys_were_taken(&mut self, core: ShardId) {
        if self.exports.way.as_ref().is_some_and(|way| way.step == ExportPhase::Copies) {
            self.ask_for_keys(core);
        }
        self.conclude_export();
    }

    fn ask_for_keys(&mut self, core: ShardId) {
        let Some(way) = &mut self.exports.way else { return };
        let is_last = way.step == ExportPhase::Drains;
        way.cores[core].asked = Some(is_last);
        self.out.push(Output::Export(Some(core), Export::Next { is_last }));
    }

    /// Advances to the next step if all cores are ready for it.
    fn conclude_export(&mut self) {
        let Some(way) = &self.exports.way else { return };
        let has_few = way.cores.iter().all(|core| core.left <= FEW_KEYS);
        match way.step {
            // A manual failover needs the write pause for itself.
            ExportPhase::Copies if has_few && !self.is_handing_over() && self.is_epoch_confirmed(way.epoch) => {
                self.exports.way.iter_mut().for_each(|way| (way.step, way.since_ms) = (ExportPhase::Pauses, self.now));
                self.out.push(Output::PauseWrites(true));
            }
            ExportPhase::Drains if way.cores.iter().all(|core| core.is_empty) => self.close_slots(),
            ExportPhase::Confirms if way.awaited.is_empty() && self.is_in_group() => {
                self.exports.way.iter_mut().for_each(|way| way.awaits_commit = true);
                self.is_map_old = true;
            }
            ExportPhase::Confirms if way.awaited.is_empty() => self.send_end(),
            _ => {}
        }
    }

    fn close_slots(&mut self) {
        self.exports.way.iter_mut().for_each(|way| way.step = ExportPhase::Confirms);
        // The next map makes clients of these slots wait. It takes effect before writes resume.
        self.is_map_old = true;
        self.out.push(Output::PauseWrites(false));
        self.conclude_export();
    }

    /// Sends END, unless another node has got the slots since the last tick: its writes would be lost.
    fn send_end(&mut self) {
        if !self.has_exporting_slots() {
            return self.end_export(Outcome::Failed, SLOTS_LOST);
        }
        let Some(way) = &mut self.exports.way else { return };
        assert!(way.cores.iter().all(|core| core.is_empty), "the target has all keys before it gets the slots");
        (way.step, way.since_ms, way.kept_ms) = (ExportPhase::Ends, self.now, self.now);
        self.order("END");
    }

    /// Called when the write pause is in effect; starts copying the last changes.
    pub(super) fn export_is_paused(&mut self) {
        let Some(way) = self.exports.way.as_mut().filter(|way| way.step == ExportPhase::Pauses) else { return };
        way.step = ExportPhase::Drains;
        let idle: Vec<ShardId> = ShardId::all(way.cores.len()).filter(|core| way.cores[*core].asked.is_none()).collect();
        let now = self.now;
        self.exports.current_mut().into_iter().for_each(|job| job.paused_ms = now);
        idle.into_iter().for_each(|core| self.ask_for_keys(core));
    }

    /// Aborts a migration that holds the write pause, because a manual failover needs the pause.
    pub(super) fn give_up_export_in_pause(&mut self) {
        if self.exports.way.as_ref().is_some_and(|way| matches!(way.step, ExportPhase::Pauses | ExportPhase::Drains)) {
            self.end_export(Outcome::Failed, "A manual failover has begun");
        }
    }

    fn end_export(&mut self, outcome: Outcome, message: &str) {
        let target = self.exports.current().and_then(|job| self.target_of(job));
        let now = self.now;
        let way = self.exports.way.take();
        if let Some(way) = &way {
            self.out.push(Output::Export(None, Export::End));
            if matches!(way.step, ExportPhase::Pauses | ExportPhase::Drains) {
                self.out.push(Output::PauseWrites(false));
            }
            self.is_map_old = true;
        }
        let Some(job) = self.exports.current_mut() else { return };
        let slots: Vec<SlotId> = job.slots.iter().collect();
        let name = job.name;
        job.end(now, outcome, message);
        let how = if outcome == Outcome::Success { "have moved".to_owned() } else { format!("do not move: {message}") };
        let text = format!("Slots{} {how}.", ranges_text(&job.slots.ranges()));
        self.log(Level::Notice, text);
        if let (Outcome::Success, Some(target)) = (outcome, target) {
            self.hand_slots_over(slots, target);
        }
        let Some(way) = way else { return };
        if way.is_connected && outcome != Outcome::Success {
            // Send CANCEL so that the target need not wait for its timeout.
            let (own, mut bytes) = (self.topology.own().id, Vec::new());
            let words: [&[u8]; 5] = [b"CLUSTER", b"SYNCSLOTS", b"CANCEL", own.as_bytes(), name.as_bytes()];
            write_command(&mut bytes, words.into_iter());
            self.out.push(Output::Connection(Action::Send { connection: way.connection, bytes }));
            self.exports.parting.insert(way.connection, now + PATIENCE_MS);
        } else {
            self.out.push(Output::Connection(Action::Close(way.connection)));
        }
    }

    fn hand_slots_over(&mut self, slots: Vec<SlotId>, target: NodeKey) {
        let own = self.exporter();
        // The process may stop before the deletion of the keys is persisted.
        self.abandoned.extend(slots.iter().copied());
        let still_own: Vec<SlotId> = slots.into_iter().filter(|slot| self.topology.owner(*slot) == Some(own)).collect();
        if still_own.is_empty() {
            return self.changed();
        }
        still_own.iter().for_each(|slot| self.topology.assign(*slot, Some(target)));
        self.changed();
        if self.is_replica() {
            return;
        }
        if self.topology.own().slots.is_empty() && self.config.cluster_allow_replica_migration {
            self.follow_new_primary(target);
        } else {
            self.drop_keys(still_own);
        }
    }
}
