//! Which core serves which connections.
//!
//! One core serves a few connections best: the next request is ready when it has answered the last, whereas two cores would each
//! sleep and be woken for every request. So cores are filled one after the other, and a full core hands busy connections to the
//! one with the least load, as many as should make their loads equal. They return when the first core has time again.
//!
//! A few clients that each wait for a short reply can keep a core busy too. It does not count as full then: see [`Demand`].
//!
//! A connection moves only while it has nothing in flight and no gathering (a query to several cores) is running: each core
//! reports its own connections, so one that moved meanwhile would be missed or counted twice.

use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::io_queue::Io;
use crate::core::time::CoreTime;
use crate::core::view::CoreView;
use crate::dispatch::mesh::message::MeshRequest;
use crate::dispatch::mesh::slice::{SLICE_NANOS_MIN, Slice, TURN_NANOS_MAX};
use crate::dispatch::mesh::{Mesh, Sleeper};
use crate::exchange::ConnectionId;
use crate::observe::clock::{SteadyMs, thread_cpu_nanos};
use kvshard::ShardId;
use std::sync::atomic::Ordering;

/// Load in percent from which a core gives connections away, and (`TAKES_PERCENT`) below which it gets new ones.
const FULL_PERCENT: u64 = 90;
const TAKES_PERCENT: u64 = 50;
/// How much lower the load of a core must be to which a full one gives connections, percentage points.
const GAP_PERCENT: u64 = 12;
/// Minimum interval over which load is measured; and (`SHIFTING_NANOS`) after connections have moved. A burst must not spread
/// connections, but a lasting load should reach all cores soon.
const MEASURED_NANOS: u64 = 50_000_000;
const SHIFTING_NANOS: u64 = 10_000_000;
/// About what a wake costs the core that sends it.
const WAKE_NANOS: u64 = SLICE_NANOS_MIN / 8;
/// What a core's clients must have under way together, in any one of these measures, so that two cores would each get a batch.
const CROWD_CONNECTIONS_MIN: u64 = 16;
const CROWD_COMMANDS_MIN: u64 = 128;
const CROWD_NANOS_MIN: u64 = TURN_NANOS_MAX / 2;
/// Maximum number of connections given away at once.
const GIVEN_MAX: usize = 1024;

/// A core's load measurements since `began`. Times are nanoseconds on the core's clock.
#[derive(Default)]
pub(crate) struct Balancer {
    began: u64,
    /// The same moment on the clock of [`Link::last_interaction_ms`](crate::core::link::Link::last_interaction_ms).
    began_ms: SteadyMs,
    cpu_at_begin: u64,
    /// Time that the core has slept.
    pub slept: u64,
    demand: Demand,
    /// The result of the last measurement.
    is_full: bool,
    /// The first core has time for this core's connections too.
    is_spare: bool,
    /// Connections have come from another core, or gone to one, since the last measurement.
    is_shifting: bool,
    /// The connection of the latest input, and until when the core counts as having several clients.
    last_input: Option<ConnectionId>,
    several_until: u64,
}

/// What a core's connections have sent during a measurement.
#[derive(Clone, Copy, Default)]
struct Demand {
    connections: u64,
    reads: u64,
    commands: u64,
}

impl Demand {
    /// Whether one read of each connection is enough work for two cores, if all reads have taken `worked_nanos`. With less, both
    /// cores would sleep between requests, and their wakes would cost more than the second core gains.
    fn is_crowd(self, worked_nanos: u64) -> bool {
        let under_way = |total: u64| total * self.connections.max(1) / self.reads.max(1);
        self.connections >= CROWD_CONNECTIONS_MIN
            || under_way(self.commands) >= CROWD_COMMANDS_MIN
            || under_way(worked_nanos) >= CROWD_NANOS_MIN
    }
}

/// How many of its `busy` connections a core with the load `own` gives to one with `other`, so that both have the same.
fn share_to_give(busy: usize, own: u64, other: u64) -> usize {
    let share = (busy as u64 * (own - other) + own) / (2 * own);
    (share as usize).min(busy.saturating_sub(1)).min(GIVEN_MAX)
}

impl Balancer {
    /// Call this before the connection notes the interaction.
    #[inline]
    pub(crate) fn note_input(&mut self, view: &CoreView, index: ConnectionId, connection: &Connection) {
        self.demand.reads += 1;
        self.demand.connections +=
            u64::from(connection.link.last_interaction_ms() <= self.began_ms && self.began_ms < view.steady());
        if self.last_input.replace(index) != Some(index) {
            self.several_until = view.time.last_stamp() + TURN_NANOS_MAX;
        }
    }

    /// Sends a connection with input to the first core, if it belongs there and can move.
    #[inline]
    pub(crate) fn gather(&self, view: &CoreView, connections: &mut Connections, index: ConnectionId) {
        if view.id() != ShardId::FIRST
            && (self.is_spare || connections.is_bound(view, index))
            && connections[index].stall == Stall::None
            && connections[index].may_move()
        {
            connections.begin_move(index, ShardId::FIRST);
        }
    }

    #[inline]
    pub(crate) fn note_commands(&mut self, count: usize) {
        self.demand.commands += count as u64;
    }

    /// Whether input has come from more than one connection within the length of a turn.
    pub(crate) fn has_several_clients(&self, now: u64) -> bool {
        now < self.several_until
    }

    /// Whether the core has no time to spare, and enough work to share with another.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    #[inline]
    pub(crate) fn is_shifting(&self) -> bool {
        self.is_shifting
    }

    /// Publishes this core's load, and gives connections away if it is too high.
    pub(crate) fn balance(&mut self, view: &CoreView, connections: &mut Connections) {
        let now = view.time.nanos();
        let passed = now - self.began;
        if passed < if self.is_shifting { SHIFTING_NANOS } else { MEASURED_NANOS } {
            return;
        }
        let cpu = thread_cpu_nanos();
        // Load is CPU time over CPU time plus sleep: time during which other threads had the CPU does not count.
        let worked = cpu - self.cpu_at_begin;
        let percent = worked * 100 / (worked + self.slept).max(1);
        let is_full = view.node().cores > 1 && percent >= FULL_PERCENT && self.demand.is_crowd(worked);
        let is_spare = self.demand.reads > 0 && reserve_first_core(view, percent);
        *self = Balancer { is_full, is_spare, is_shifting: false, ..self.anew(view, cpu) };
        view.own_state().load_percent.store(percent, Ordering::Relaxed);
        if is_full {
            self.give_connections_away(view, connections, percent, passed);
        }
    }

    /// The state at the beginning of a measurement.
    fn anew(&self, view: &CoreView, cpu_at_begin: u64) -> Balancer {
        Balancer { began: view.time.nanos(), began_ms: view.steady(), cpu_at_begin, slept: 0, demand: Demand::default(), ..*self }
    }

    /// Gives busy connections to the core with the least to do.
    #[cold]
    fn give_connections_away(&mut self, view: &CoreView, connections: &mut Connections, own: u64, passed_nanos: u64) {
        let others = view.node().each_core().filter(|&(other, core)| other != view.id() && !core.heartbeat.is_stuck());
        let loads = others.map(|(core, figures)| (figures.load_percent.load(Ordering::Relaxed), core));
        let Some((other, to)) = loads.min().filter(|&(load, _)| load + GAP_PERCENT <= own) else { return };
        let mut movable = movable_connections(view, connections, passed_nanos);
        movable.retain(|&index| !connections.is_bound(view, index));
        let count = share_to_give(busy_connections(view, connections, passed_nanos).count(), own, other).min(movable.len());
        if count == 0 {
            return;
        }
        // Until the other core has measured again, further full cores must not choose it too.
        view.node().per_core[to].load_percent.store(own, Ordering::Relaxed);
        self.is_shifting = true;
        // Evenly spaced, because neighbours often belong to one application.
        (1..=count).for_each(|nth| connections.begin_move(movable[nth * movable.len() / count - 1], to));
    }

    /// Begins a short measurement of the load, unless one is under way: the time before new connections came says nothing.
    fn restart_measurement(&mut self, view: &CoreView) {
        if !self.is_shifting {
            *self = Balancer { is_shifting: true, is_spare: false, ..self.anew(view, thread_cpu_nanos()) };
        }
    }

    /// Takes over a connection from another core; `None` if the move was cancelled. True: no further one is on its way.
    pub(crate) fn arrive(&mut self, view: &CoreView, connections: &mut Connections, connection: Option<Box<Connection>>) -> bool {
        if let Some(mut connection) = connection {
            connection.generation = connections.new_generation();
            connection.link.active_in = 0;
            let index = connections.add(*connection);
            cancel_move(connections, index);
            self.restart_measurement(view);
        }
        view.own_state().arriving.fetch_sub(1, Ordering::SeqCst) == 1
    }

    /// The next sleeper with new messages that is to be woken, instead of stealing its work. `has_work`: this core has more to do
    /// at once.
    ///
    /// A wake pays only if this core can do something else meanwhile, and if the messages take longer than the wake does or this
    /// core has no time to spare.
    pub(crate) fn next_to_wake(&self, time: &CoreTime, mesh: &mut Mesh, slice: &Slice, has_work: bool) -> Option<ShardId> {
        let command = slice.command;
        let has_clients = self.has_several_clients(time.last_stamp());
        let is_full = has_work && self.is_full();
        // A thief does the work of all sleepers, one after the other.
        let long_nanos = if command.of(mesh.sleeping_commands()) >= SLICE_NANOS_MIN { WAKE_NANOS } else { SLICE_NANOS_MIN };
        let is_worth_it = |sleeper: Sleeper, has_others: bool| {
            let is_long = command.of(sleeper.commands) >= long_nanos;
            !sleeper.may_steal || (is_long && (has_work || has_clients || has_others)) || (is_full && !has_others)
        };
        mesh.next_sleeper_if(is_worth_it).map(|sleeper| sleeper.core)
    }
}

/// Whether another core can pass its load of `percent` to the first one. If so, further cores reckon with it until that has measured again.
fn reserve_first_core(view: &CoreView, percent: u64) -> bool {
    let first = &view.node().per_core[ShardId::FIRST];
    let add = |load: u64| Some(load + percent).filter(|sum| *sum < TAKES_PERCENT);
    view.id() != ShardId::FIRST
        && !view.config().spread_connections
        && !first.heartbeat.is_stuck()
        && first.load_percent.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
}

/// The connections that were used within the last `nanos`.
fn busy_connections<'a>(
    view: &CoreView,
    connections: &'a Connections,
    nanos: u64,
) -> impl Iterator<Item = (ConnectionId, &'a Connection)> {
    let since = view.steady() + -((nanos / 1_000_000) as i64);
    connections.iter().filter(move |(_, connection)| connection.link.last_interaction_ms() >= since)
}

/// Those of them that can move now.
fn movable_connections(view: &CoreView, connections: &Connections, nanos: u64) -> Vec<ConnectionId> {
    let may_stall = |index, stall| stall == Stall::None || connections.stalled.waits_for_turn(index);
    let movable = busy_connections(view, connections, nanos)
        .filter(|&(index, connection)| connection.may_move() && may_stall(index, connection.stall));
    movable.map(|(index, _)| index).collect()
}

/// The core for a new connection.
pub(crate) fn core_for_new(view: &CoreView) -> ShardId {
    let cores = || view.node().each_core().filter(|(_, core)| !core.heartbeat.is_stuck());
    let has_time = |load: u64| load < TAKES_PERCENT && !view.config().spread_connections;
    let first = cores().find(|(_, core)| has_time(core.load_percent.load(Ordering::Relaxed)));
    let fewest = || cores().min_by_key(|(_, core)| core.connections.load(Ordering::Relaxed));
    first.or_else(fewest).map_or(ShardId::FIRST, |(core, _)| core)
}

/// Transfers the connections chosen for moving, once their last replies are sent. Called at the end of a turn.
#[cold]
pub(crate) fn move_connections(view: &CoreView, connections: &mut Connections, mesh: &mut Mesh) {
    for index in connections.io.take(Io::Move) {
        let Some(connection) = connections.get(index) else { continue };
        let Stall::Moving(to) = connection.stall else { continue };
        let is_asked = view.node().clients.gatherings.any();
        let link = &connection.link;
        // Do not wait for a send in flight: the client may not read again until it has sent all its requests.
        if link.output.is_sending() || !connection.may_move() || is_asked {
            cancel_move(connections, index);
        } else if link.input.is_receiving()
            || link.output.is_flush_wanted()
            || link.output.pending() > 0
            || link.output.awaits_replies()
        {
            connections.io.push(Io::Move, index);
        } else if link.output.is_held() {
            // After a dropped reply, the connection waits for a commit on this core.
            cancel_move(connections, index);
        } else {
            move_away(view, connections, mesh, index, to);
        }
    }
}

fn cancel_move(connections: &mut Connections, index: ConnectionId) {
    connections.resume(index);
    connections.io.push(Io::Receive, index);
}

fn move_away(view: &CoreView, connections: &mut Connections, mesh: &mut Mesh, index: ConnectionId, to: ShardId) {
    let node = view.node();
    // Pairs with the start of a gathering: either this core sees the gathering, or the core that runs its job sees the
    // connection in transit.
    node.per_core[to].arriving.fetch_add(1, Ordering::SeqCst);
    if node.clients.gatherings.any() {
        cancel_move(connections, index);
        return mesh.request(to, MeshRequest::Arrive(None));
    }
    let connection = connections.remove(index);
    connections.stalled.forget(index);
    node.per_core[to].connections.fetch_add(1, Ordering::Relaxed);
    node.per_core[view.id()].connections.fetch_sub(1, Ordering::Relaxed);
    mesh.request(to, MeshRequest::Arrive(Some(Box::new(connection))));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use crate::simulation::node::lone_mesh;

    /// Tries to move a connection that `prepare` has changed. Returns its stall if it is still on its core.
    fn after_move(prepare: impl FnOnce(&mut Connections, ConnectionId)) -> Option<Stall> {
        let connections = &mut Connections::default();
        let index = testing::connect(connections, 1);
        connections[index].link.input.set_receiving(false);
        prepare(connections, index);
        connections.begin_move(index, ShardId::FIRST);
        move_connections(&testing::view(Default::default()), connections, &mut lone_mesh());
        connections.get(index).map(|connection| connection.stall)
    }

    #[test]
    fn a_full_core_gives_away_what_makes_the_loads_equal_and_keeps_a_connection() {
        assert_eq!(share_to_give(32, 100, 0), 16);
        assert_eq!(share_to_give(32, 100, 50), 8);
        assert_eq!(share_to_give(2, 100, 0), 1);
        assert_eq!(share_to_give(1, 100, 0), 0);
        assert_eq!(share_to_give(4, 100, 88), 0);
        assert_eq!(share_to_give(100_000, 100, 0), GIVEN_MAX);
    }

    #[test]
    fn a_few_clients_with_short_requests_are_no_crowd() {
        let is_crowd = |connections, commands: u64, nanos: u64| {
            Demand { connections, reads: 1000, commands: 1000 * commands }.is_crowd(1000 * nanos)
        };
        assert!(!is_crowd(1, 1, 5000));
        assert!(!is_crowd(8, 6, 20_000));
        assert!(is_crowd(50, 1, 3000));
        assert!(is_crowd(4, 32, 20_000), "pipelines");
        assert!(is_crowd(4, 1, 200_000), "long values");
        assert!(Demand::default().is_crowd(MEASURED_NANOS), "the work comes from other cores");
    }

    /// Another core would not know that it waits, and the client would get no more replies.
    #[test]
    fn a_connection_that_waits_for_the_log_stays() {
        let hold = |connections: &mut Connections, index| {
            let output = &mut connections[index].link.output;
            output.note_absent_reply();
            assert_eq!(output.release(0, Some(9)), Some(9));
        };
        assert_eq!(after_move(hold), Some(Stall::None));
    }

    /// Another core would take it for queued, and never send its output.
    #[test]
    fn a_connection_that_is_queued_for_a_flush_moves_later() {
        assert_eq!(after_move(Connections::want_flush), Some(Stall::Moving(ShardId::FIRST)));
    }
}
