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

mod answers;
mod connection;
mod copying;
mod ending;

use super::job;
use super::job::{Job, Outcome, PAUSE_MAX_MS, forget_old};
use crate::bus::Bus;
use crate::failover::Failover;
use crate::node::{Flags, NodeId};
use crate::output::{Outbox, Output, SlotRequest};
use crate::packet::Kind;
use crate::slots::{SlotSet, ranges_text};
use crate::topology::NodeKey;
use crate::view::View;
use answers::Answers;
use kvmachine::{Action, Level};
use kvshard::keyspace::ClientId;
use kvshard::{Error, ShardId};
use std::collections::{BTreeMap, VecDeque};

/// How long the target has to reply.
const PATIENCE_MS: i64 = 30_000;
const SLOTS_LOST: &str = "The slots are not this node's any more";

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
    /// Why the core cannot go on, if it cannot.
    pub failure: Option<&'static str>,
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
    /// A batch of keys: the core, the number of replies still expected, and the length of its commands.
    Keys {
        core: ShardId,
        replies: usize,
        bytes: usize,
    },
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
struct Transfer {
    phase: ExportPhase,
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

impl Transfer {
    /// The cores with no pending request for keys and no batch in flight.
    fn idle(&self) -> Vec<ShardId> {
        let has_sent =
            |core: ShardId| self.awaited.iter().any(|awaited| matches!(awaited, Awaited::Keys { core: of, .. } if *of == core));
        ShardId::all(self.cores.len()).filter(|core| self.cores[*core].asked.is_none() && !has_sent(*core)).collect()
    }
}

pub(crate) struct Exports {
    /// How many cores the node has.
    cores: usize,
    /// The node that has got the last slots of this one, until this one follows it.
    heir: Option<NodeKey>,
    /// In request order. The first unfinished job is the running one.
    jobs: Vec<Job>,
    transfer: Option<Transfer>,
    /// Connections of aborted migrations, on which CANCEL may still be queued behind keys, each with the time at which to close
    /// it.
    parting: BTreeMap<ClientId, i64>,
}

impl Exports {
    pub(crate) fn new(cores: usize) -> Exports {
        Exports { cores, heir: None, jobs: Vec::new(), transfer: None, parting: BTreeMap::new() }
    }

    pub(crate) fn take_heir(&mut self) -> Option<NodeKey> {
        self.heir.take()
    }

    /// Keys that the running migration has yet to copy, as far as the number is known.
    pub(crate) fn keys_left(&self) -> usize {
        self.transfer.iter().flat_map(|transfer| &transfer.cores).map(|core| core.left.min(1 << 40)).sum()
    }

    pub(crate) fn has(&self, connection: ClientId) -> bool {
        self.parting.contains_key(&connection) || self.transfer.as_ref().is_some_and(|transfer| transfer.connection == connection)
    }

    /// The migration whose END may be sent, with the target's epoch.
    pub(crate) fn leaving(&self) -> Option<(&Job, u64)> {
        self.current().zip(
            self.transfer
                .as_ref()
                .filter(|transfer| transfer.awaits_commit || transfer.phase == ExportPhase::Ends)
                .map(|transfer| transfer.epoch),
        )
    }

    /// Whether END has been sent, after which the migration can't be called off.
    pub(crate) fn has_sent_end(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.phase == ExportPhase::Ends)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.transfer.is_some()
    }

    /// The migration that is under way.
    pub(crate) fn running(&self) -> Option<&Job> {
        self.transfer.as_ref().and(self.current())
    }

    /// Whether the target's epoch is final. This node's config epoch must then stay below it.
    pub(crate) fn is_ending(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| !matches!(transfer.phase, ExportPhase::Begins | ExportPhase::Copies))
    }

    pub(crate) fn current(&self) -> Option<&Job> {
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
        match (job.outcome, self.transfer.as_ref().filter(|_| is_current).map(|transfer| transfer.phase)) {
            (Some(Outcome::Success), _) => ["success", "completed"],
            (Some(Outcome::Failed), _) => ["failed"; 2],
            (Some(Outcome::Cancelled), _) => ["cancelled", "canceled"],
            (None, None | Some(ExportPhase::Begins)) => ["connecting"; 2],
            (None, Some(ExportPhase::Copies)) => ["snapshotting", "send-bulk-and-stream"],
            (None, Some(ExportPhase::Pauses)) => ["waiting-to-pause", "handoff-prep"],
            (None, Some(ExportPhase::Drains | ExportPhase::Confirms | ExportPhase::Ends)) => ["failover-paused", "handoff"],
        }
    }

    pub(crate) fn check(&self, view: &View, slots: &SlotSet, to: NodeKey) -> Result<(), Error> {
        let own = view.topology.own_key();
        if slots.iter().any(|slot| view.topology.owner(slot) != Some(own)) {
            return Err(Error::Text("ERR Slots are not served by this node"));
        }
        if to == own {
            return Err(Error::Text("ERR Target node can not be this node"));
        }
        if view.topology.get(to).is_replica() {
            return Err(Error::Text("ERR Target node is not a master"));
        }
        if !view.topology.get(to).is_kvcore {
            return Err(Error::Text(
                "ERR Target node does not take slots as a whole: move them with redis-cli --cluster reshard",
            ));
        }
        if !view.topology.migrating.is_empty() {
            return Err(Error::Text("ERR Slots are being manually migrated"));
        }
        if !view.topology.importing.is_empty() {
            return Err(Error::Text("ERR Slots are being manually imported"));
        }
        match self.jobs.iter().find_map(|job| job.overlaps(slots)) {
            Some(slot) => Err(Error::Owned(format!("ERR I am already migrating slot {}", slot.0))),
            None => Ok(()),
        }
    }

    /// Cancels the chosen migrations, except one whose slots the target may already have taken over. Returns the number
    /// cancelled.
    pub(crate) fn cancel(&mut self, view: &mut View, out: &mut Outbox, is_chosen: impl Fn(&Job) -> bool, why: &str) -> usize {
        let now = view.now();
        let current = self.current().map(|job| job.name);
        let mut cancelled = 0;
        for job in self.jobs.iter_mut().filter(|job| Some(job.name) != current && is_chosen(job)) {
            job.end(now, Outcome::Cancelled, why);
            cancelled += 1;
        }
        if !self.has_sent_end() && self.current().is_some_and(is_chosen) {
            self.end(view, out, Outcome::Cancelled, why);
            cancelled += 1;
        }
        cancelled
    }

    /// Starts, advances or times out the current migration. Call this ten times a second.
    pub(crate) fn tick(&mut self, view: &mut View, bus: &mut Bus, failover: &Failover, out: &mut Outbox) {
        if let Some(over) = self.parting.first_entry().filter(|oldest| *oldest.get() < view.now()) {
            out.push(Output::Connection(Action::Close(over.remove_entry().0)));
        }
        let Some(job) = self.current() else { return };
        let to = self.target_of(view, job);
        let own = exporter(view);
        // A node loses its address when another node answers there.
        let reachable = to.filter(|to| !view.topology.get(*to).flags.any(Flags::NO_ADDRESS));
        let has_all = self.has_exporting_slots(view);
        let has_none = job.slots.iter().all(|slot| view.topology.owner(slot) != Some(own));
        let Some(transfer) = &self.transfer else {
            return match reachable.filter(|_| has_all) {
                Some(_) if !view.is_up() => {}
                Some(to) => self.begin(view, bus, out, to),
                None => self.end(view, out, Outcome::Failed, "The slots or the target node are not what they were"),
            };
        };
        let passed_ms = view.now() - transfer.since_ms;
        match transfer.phase {
            // The bus has already reported the new owner.
            ExportPhase::Ends if has_none => self.end(view, out, Outcome::Success, ""),
            ExportPhase::Ends => {
                if let Some(to) = reachable.filter(|to| transfer.is_lost || transfer.called != view.topology.get(*to).id) {
                    self.call_again(view, bus, out, to);
                }
                self.keep_in_touch(view, bus, out);
                // Only the target's shard knows whether it has committed the slots.
                if view.is_in_group() {
                    if to.is_none() {
                        self.end(view, out, Outcome::Failed, "The target node was forgotten");
                    }
                } else if passed_ms > job::reclaim_delay_ms(view) {
                    self.reclaim_slots(view, bus, failover, out);
                }
            }
            _ if !has_all => self.end(view, out, Outcome::Failed, SLOTS_LOST),
            _ if !view.is_up() => self.end(view, out, Outcome::Failed, "The cluster is down"),
            _ if to.is_none_or(|to| view.topology.get(to).flags.any(Flags::FAILED)) => {
                self.end(view, out, Outcome::Failed, "The target node has failed");
            }
            ExportPhase::Pauses | ExportPhase::Drains | ExportPhase::Confirms if passed_ms > PAUSE_MAX_MS => {
                self.end(view, out, Outcome::Failed, "The last changes took too long");
            }
            _ if view.now() - self.current().map_or(0, |job| job.heard_ms) > PATIENCE_MS => {
                self.end(view, out, Outcome::Failed, "The target node does not answer");
            }
            _ => self.keep_in_touch(view, bus, out),
        }
    }

    fn target_of(&self, view: &View, job: &Job) -> Option<NodeKey> {
        let named = view.topology.find(job.other)?;
        Some(if view.is_in_group() && self.has_sent_end() { view.heir_of(named) } else { named })
    }

    /// Whether this node still owns all slots of the current migration.
    fn has_exporting_slots(&self, view: &View) -> bool {
        let own = Some(view.topology.own_key());
        self.current().is_some_and(|job| job.slots.iter().all(|slot| view.topology.owner(slot) == own))
    }

    fn begin(&mut self, view: &mut View, bus: &mut Bus, out: &mut Outbox, to: NodeKey) {
        let now = view.now();
        let epoch = reserve_epoch(view, bus, out, 0);
        self.transfer = Some(self.open_transfer(view, bus, out, to, ExportPhase::Begins, epoch));
        // The replicas are told with the next map.
        out.renew_map();
        let Some(job) = self.current_mut() else { return };
        job.started_ms = now;
        job.updated_ms = now;
        job.heard_ms = now;
        let text = format!("Slots{} begin to move to node {}.", ranges_text(&job.slots.ranges()), job.other);
        out.log(Level::Notice, text);
    }

    /// Whether a requested migration can be added. The target repeats its request while another migration is running, and until it
    /// learns that this one has started.
    pub(crate) fn is_open_to(&self, name: NodeId) -> bool {
        !self.is_any() && !self.jobs().iter().any(|job| job.name == name)
    }

    /// Handles another node's request to import slots from this node. `distrust`: why that node gets no data.
    pub(crate) fn add_as_asked(&mut self, view: &View, out: &mut Outbox, request: SlotRequest, distrust: Option<String>) {
        let SlotRequest { requester, name, slots } = request;
        let Some(to) = view.topology.find(requester).filter(|_| self.is_open_to(name)) else { return };
        let refusal = match view.is_replica() || slots.is_empty() {
            true => Some("This node has no such slots".to_owned()),
            false => distrust.or_else(|| self.check(view, &slots, to).err().map(|error| error.text().into_owned())),
        };
        let mut job = Job::new(view.now(), name, requester, slots);
        if let Some(why) = refusal {
            out.log(Level::Warning, format!("Node {} does not get slots{:?}: {why}", job.other, job.slots));
            job.end(view.now(), Outcome::Failed, &why);
        }
        self.add(job);
    }
}

/// The owner of the slots that leave. An elected replica ends its primary's migration.
fn exporter(view: &View) -> NodeKey {
    view.topology.own().primary.filter(|_| view.is_in_group()).unwrap_or(view.topology.own_key())
}

/// Pings the primaries that have not confirmed the reserved `epoch`, and returns that epoch. Reserves a new one first if it is
/// 0 or no longer above all config epochs. Call this at each tick until [`View::is_epoch_confirmed`].
fn reserve_epoch(view: &mut View, bus: &mut Bus, out: &mut Outbox, mut epoch: u64) -> u64 {
    if epoch <= view.highest_config_epoch() {
        epoch = view.highest_config_epoch().max(view.current_epoch()) + 1;
        view.raise_current_epoch(out, epoch + 1);
    }
    for (connection, key) in view.established() {
        let node = view.topology.get(key);
        if node.is_voter() && node.current_epoch <= epoch && node.ping_sent_ms == 0 {
            bus.beat(view, out, connection, Kind::Ping);
        }
    }
    epoch
}
