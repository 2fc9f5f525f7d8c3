//! Merges the shards into the first core's while work is light or entangles them, and splits them again. `docs/design/layout.md` has the model.
//!
//! Every core measures its work. The first one asks the [`policy`], and leads the way to a [`switch`]:
//!
//! ```text
//! Idle ─▶ Draining ─▶ switch
//!   ▲         │
//!   └─────────┘ some work takes too long
//! ```

pub(crate) mod entanglement;
mod policy;
mod switch;

use super::clients::balance::Balancer;
use super::host::Host;
use super::mesh::Mesh;
use crate::core::Core;
use crate::core::counters::Counters;
use crate::core::layout::Workload;
use crate::core::registry::{Plan, Registered};
use crate::core::store::Store;
use crate::core::view::CoreView;
use crate::dispatch::outlook::{Outlook, SHORT_SLEEP};
use crate::exchange::phase::Phase;
use crate::observe::clock::thread_cpu_nanos;
use crate::observe::log;
use kvconfig::values::MergeShards;
use kvshard::ShardId;
use policy::{Measurement, Policy};

/// The least length of a measurement. A little below the default period of the cron.
const MEASURED_NANOS: u64 = 90_000_000;
/// How long clients wait for the work under way at the first attempt. It doubles so many times.
const DRAIN_NANOS: u64 = 10_000_000;
const DRAIN_DOUBLINGS: u32 = 3;
/// The same for the pause after a failed attempt.
const RETRY_NANOS: u64 = 100_000_000;
const RETRY_DOUBLINGS: u32 = 9;

/// Times are on the core's clock.
#[derive(Default)]
pub(crate) struct Switcher {
    /// This core's work up to its last measurement, and the time of that.
    totals: Workload,
    measured_nanos: u64,
    /// For how long it has slept since.
    slept_nanos: u64,
    /// See [`Workload::visits`] and [`Workload::wakes`].
    visits: u64,
    wakes: u64,
    /// The visits of this turn, which are not in `visits` yet.
    turn_visits: usize,
    policy: Policy,
    /// What the policy has chosen.
    prefers_merged: bool,
    /// Until when the cores may drain. `None`: they do not.
    draining_until_nanos: Option<u64>,
    failures: u32,
    retry_nanos: u64,
}

impl Switcher {
    /// Publishes this core's work and, on the first core, consults the policy. Call this several times a second.
    pub(crate) fn measure(&mut self, core: &Core, balancer: &Balancer) {
        let view = &core.view;
        let passed = view.time.last_stamp().saturating_sub(self.measured_nanos);
        if view.node().cores == 1 || passed < MEASURED_NANOS {
            return;
        }
        self.measured_nanos = view.time.last_stamp();
        let totals = Workload { visits: self.visits as f64, wakes: self.wakes as f64, ..totals(&core.counters) };
        let before = std::mem::replace(&mut self.totals, totals);
        let rates = self.totals.combined(&before, |now, before| (now - before).max(0.0) * 1e9 / passed as f64);
        // The clock of a command runs on while other threads have the CPU.
        let awake = 1.0 - std::mem::take(&mut self.slept_nanos) as f64 / passed as f64;
        let on_cpu = if awake > rates.cpu { rates.cpu / awake } else { 1.0 };
        let rates = Workload { executing: rates.executing * on_cpu, exclusive: rates.exclusive * on_cpu, ..rates };
        view.node().layout.publish(view.id(), rates);
        let is_merged = view.hasher().is_merged();
        if view.config().merge_shards != MergeShards::Auto {
            self.policy = Policy::default();
            self.prefers_merged = is_merged;
        } else if view.id() == ShardId::FIRST && self.prefers_merged == is_merged && !view.is_loading() {
            self.prefers_merged ^= self.policy.wants_switch(&Measurement {
                is_merged,
                workload: view.node().layout.workload(),
                cpus: view.node().layout.cpus(),
                is_first_full: balancer.is_full(),
                tracked_keys: core.store.shard().map_or(0, |shard| shard.tracking.keys()) * usize::from(view.hasher().shards()),
            });
        }
    }

    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.visits += std::mem::take(&mut self.turn_visits) as u64;
    }

    /// Counts the shards that the commands of a read would visit, if each had another home than the turn's earlier ones.
    #[inline]
    pub(crate) fn note_commands(&mut self, view: &CoreView, commands: impl Iterator<Item = &'static Registered>) {
        let unvisited = usize::from(view.hasher().homes()) - self.turn_visits;
        let mut on_keys = commands.filter(|command| command.plan != Plan::Node);
        if let Some(first) = on_keys.next().filter(|_| unvisited > 0) {
            let others = on_keys.take(unvisited).count();
            self.turn_visits += unvisited.min(1 + others);
            self.wakes += u64::from(first.is_script() && others == 0);
        }
    }

    #[inline]
    pub(crate) fn note_sleep(&mut self, nanos: u64) {
        self.slept_nanos += nanos;
    }

    #[inline]
    pub(crate) fn outlook(&self, view: &CoreView) -> Outlook {
        Outlook::due_in(SHORT_SLEEP).when(view.conditions().is_draining)
    }

    /// Takes the next step towards the wanted layout. The first core calls this in every turn.
    #[inline]
    pub(crate) fn advance(&mut self, core: &mut Core, mesh: &Mesh) {
        #[cfg(test)]
        if core.view.node().layout.is_to_switch.swap(false, std::sync::atomic::Ordering::Relaxed) {
            self.prefers_merged = !core.view.hasher().is_merged();
            self.retry_nanos = 0;
        }
        let wants_merged = match core.view.config().merge_shards {
            MergeShards::Auto => self.prefers_merged,
            choice => choice == MergeShards::Yes,
        };
        match self.draining_until_nanos {
            None if wants_merged != core.view.hasher().is_merged() => self.prepare(core, mesh),
            Some(until_nanos) if core.view.time.last_stamp() > until_nanos => self.give_up(core, mesh),
            _ => {}
        }
    }

    #[cold]
    fn prepare(&mut self, core: &mut Core, mesh: &Mesh) {
        if core.view.time.last_stamp() < self.retry_nanos || !is_possible(&core.view, &core.store) {
            return;
        }
        self.draining_until_nanos = Some(core.view.time.last_stamp() + (DRAIN_NANOS << self.failures.min(DRAIN_DOUBLINGS)));
        set_draining(core, mesh, true);
    }

    /// Switches, unless a message has come in between. `hosts`: all, in order, of cores that are at rest.
    pub(crate) fn try_switch(&mut self, hosts: &mut [&mut Host]) {
        let node = hosts[0].core.view.node().clone();
        let mut partition = node.layout.lock();
        if !is_possible(&hosts[0].core.view, &hosts[0].core.store) {
            return self.give_up(&mut hosts[0].core, &hosts[0].mesh);
        }
        if hosts.iter().all(|host| host.outlook().is_at_rest()) {
            switch::switch(hosts);
            *partition = partition.merged(hosts[0].core.view.hasher().is_merged());
            node.layout.count_switch();
            log::notice(if partition.is_merged() {
                "Merged the shards on the first core."
            } else {
                "Split the shards among the cores."
            });
            self.draining_until_nanos = None;
            self.failures = 0;
            set_draining(&mut hosts[0].core, &hosts[0].mesh, false);
        }
    }

    #[cold]
    fn give_up(&mut self, core: &mut Core, mesh: &Mesh) {
        self.retry_nanos = core.view.time.last_stamp() + (RETRY_NANOS << self.failures.min(RETRY_DOUBLINGS));
        self.failures += 1;
        self.draining_until_nanos = None;
        set_draining(core, mesh, false);
    }
}

fn set_draining(core: &mut Core, mesh: &Mesh, is_draining: bool) {
    core.view.node().layout.set_draining(is_draining);
    core.refresh_conditions();
    core.requests.is_turn_due = true;
    mesh.ring_all();
}

/// Whether nothing is known to keep the cores from coming to rest. With `core-ports`, clients choose a key's core themselves.
fn is_possible(view: &CoreView, store: &Store) -> bool {
    let node = view.node();
    let is_copying = store.shard().is_some_and(|shard| shard.is_cutting() || shard.export.is_some());
    let is_serving =
        node.persistence.phase() == Phase::Serving && node.shutdown.wanted().is_none() && node.persistence.aof_error().is_none();
    let is_held_up = node.long_scripts.any() || (view.conditions().paused.is_some() && !view.conditions().is_throttled);
    node.cores > 1 && !view.config().core_ports && is_serving && !is_copying && !is_held_up
}

fn totals(counters: &Counters) -> Workload {
    Workload {
        commands: counters.commands_processed as f64,
        entangled: counters.entangled as f64,
        participants: counters.participants as f64,
        exclusive: counters.exclusive_nanos as f64 / 1e9,
        executing: counters.commands_nanos() as f64 / 1e9,
        cpu: thread_cpu_nanos() as f64 / 1e9,
        ..Workload::default()
    }
}
