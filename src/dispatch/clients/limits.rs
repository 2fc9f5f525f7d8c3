//! Limits on connections: idle time, unfinished handshakes, buffered input, and the memory of all clients together.

use crate::core::client::Special;
use crate::core::client_budget;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::counters::Counters;
use crate::core::io_queue::Io;
use crate::core::shared::PerCore;
use crate::core::stalled::WaitsFor;
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::log;
use kvshard::ShardId;
use std::collections::BinaryHeap;
use std::sync::atomic::Ordering;

/// How long a client may take for its TLS handshake, milliseconds.
const HANDSHAKE_MS_MAX: i64 = 10_000;
/// How long a connection beyond `maxclients` may take to show that it is another node's.
const SURPLUS_MS_MAX: i64 = 1000;
/// Minimum number of connections that one run of the periodic client check visits.
const CHECKED_MIN: usize = 5;

/// The periodic check of a core's connections.
#[derive(Default)]
pub(crate) struct LimitChecks {
    /// Index of the connection that was checked last.
    checked_to: usize,
}

impl LimitChecks {
    /// Enforces idle timeouts and time-based output limits. Each call checks some of the connections, so that each is checked
    /// once a second.
    pub(crate) fn check_clients(&mut self, view: &CoreView, connections: &mut Connections, counters: &mut Counters) {
        let capacity = connections.capacity();
        let part = (capacity / view.config().hz.max(1) as usize + 1).max(CHECKED_MIN).min(capacity);
        for _ in 0..part {
            self.checked_to = (self.checked_to + 1) % capacity;
            let index = ConnectionId(self.checked_to as u32);
            if connections.get(index).is_some() {
                check_surplus(view, connections, counters, index);
                check_idle(view, connections, index);
                connections.check_output(view, counters, index);
            }
        }
    }
}

/// Evicts the largest clients while all clients together use more than `maxmemory-clients`. Each core evicts only its own,
/// and only while it has the largest client of the node.
pub(crate) fn evict_clients(view: &CoreView, connections: &mut Connections, counters: &mut Counters) {
    let Some(most) = view.config().client_bytes_max() else {
        let own = view.own_state();
        own.clients_bytes.store(0, Ordering::Relaxed);
        own.largest_client.store(0, Ordering::Relaxed);
        return;
    };
    let node = view.node();
    let own = &node.per_core[view.id()];
    let cores = || node.each_core();
    let mut bytes = 0;
    let mut evictable = BinaryHeap::new();
    for (index, connection) in connections.iter().filter(|(_, client)| !client.client.special.has(Special::LOADER)) {
        let size = connection.memory() as u64;
        bytes += size;
        if !connection.client.no_evict && !connection.link.closing.has_begun() {
            evictable.push((size, index));
        }
    }
    loop {
        let largest = evictable.pop();
        own.clients_bytes.store(bytes, Ordering::Relaxed);
        own.largest_client.store(largest.map_or(0, |(size, _)| size), Ordering::Relaxed);
        let Some((size, index)) = largest else { return };
        let is_larger = |(id, other): (ShardId, &PerCore)| {
            let theirs = other.largest_client.load(Ordering::Relaxed);
            theirs > size || (theirs == size && id < view.id())
        };
        let total: u64 = cores().map(|(_, core)| core.clients_bytes.load(Ordering::Relaxed)).sum();
        if total < most || cores().any(is_larger) {
            return;
        }
        client_budget::evict(view, connections, counters, index);
        bytes -= size;
    }
}

/// Evicts a client at once if it alone reaches `maxmemory-clients`. True if it was evicted.
pub(crate) fn limit_client(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) -> bool {
    let (Some(most), connection) = (view.config().client_bytes_max(), &connections[index]) else { return false };
    let is_too_large = !connection.client.no_evict && connection.memory() as u64 >= most;
    if is_too_large {
        client_budget::evict(view, connections, counters, index);
    }
    is_too_large
}

fn check_surplus(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) {
    let Connection { client, link, .. } = &connections[index];
    if client.special.has(Special::SURPLUS) && !link.is_handshaking() && view.steady() - link.socket.created_ms() > SURPLUS_MS_MAX
    {
        super::admit_surplus(view, connections, counters, index);
    }
}

fn check_idle(view: &CoreView, connections: &mut Connections, index: ConnectionId) {
    let connection = &connections[index];
    let timeout_ms = i64::from(view.config().timeout) * 1000;
    let waits = connection.client.blocked.is_some() || matches!(connection.stall, Stall::Paused | Stall::AwaitingBlock(_));
    let exempt =
        waits || connection.client.is_subscribed() || connection.client.special.0 & (Special::MONITOR | Special::LOADER) != 0;
    let is_silent = timeout_ms > 0 && view.steady() - connection.link.last_interaction_ms() > timeout_ms;
    if connection.link.is_handshaking() && view.steady() - connection.link.socket.created_ms() > HANDSHAKE_MS_MAX {
        log::verbose("Closing a client that does not finish its TLS handshake");
        connections.close(index, false);
    } else if is_silent && !exempt && !connections.stalled.is_throttled(index) {
        crate::observe::log::verbose("Closing idle client");
        connections.close(index, false);
    }
}

/// Prepares a connection for the `missing` bytes of an argument, or lets it wait until there is memory for them.
pub(crate) fn expect_argument(view: &CoreView, connections: &mut Connections, index: ConnectionId, missing: usize) {
    let connection = &connections[index];
    let begins_long = connection.link.input.begins_long(missing) && connection.stall == Stall::None;
    let waits = begins_long && client_budget::lacks_input_buffer(view, connection);
    let link = &mut connections[index].link;

    if waits {
        link.input.await_buffer();
        connections.stall(index, WaitsFor::Retry);
        connections.io.push(Io::CancelReceive, index);
    } else {
        link.input.expect_argument(missing);
    }
}

/// Limits the input that this core buffers for a stalled connection.
pub(crate) fn limit_input(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) {
    let connection = &mut connections[index];
    if connection.stall == Stall::None {
        return;
    }
    let pending = connection.link.input.pending();
    if pending as u64 > view.config().client_query_buffer_limit {
        let shown = connections.describe_client(view, index);
        crate::observe::log::warning(&format!(
            "Closing client that reached max query buffer length: {}",
            crate::observe::log::user_data(&shown)
        ));
        counters.query_buffer_limit_disconnections += 1;
        connections.close(index, false);
    } else if connection.wants_input() && client_budget::holds_too_much(connection, connection.link.input.pending_beyond_long()) {
        client_budget::evict(view, connections, counters, index);
    } else if !connection.wants_input() {
        connections.io.push(Io::CancelReceive, index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing;
    use kvconfig::Config;

    #[test]
    fn a_silent_client_is_closed_after_the_timeout_unless_the_node_keeps_it_waiting() {
        let mut view = testing::view(Config { timeout: 2, ..Config::default() });
        for (now, stall, is_closed) in [(2000, Stall::None, false), (2001, Stall::None, true), (2001, Stall::Paused, false)] {
            let mut connections = Connections::default();
            let index = testing::connect(&mut connections, 1);
            connections[index].stall = stall;
            view.time.set_now(now);
            check_idle(&view, &mut connections, index);
            assert_eq!(connections[index].link.closing.has_begun(), is_closed, "{now} {stall:?}");
        }
    }
}
