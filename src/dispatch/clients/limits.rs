//! Limits on connections: idle time, unfinished handshakes, buffered input, and the memory of all clients together.

use crate::core::Core;
use crate::core::client::Special;
use crate::core::client_budget;
use crate::core::connection::Stall;
use crate::core::io_queue::Io;
use crate::core::shared::PerCore;
use crate::core::stalled::WaitsFor;
use crate::exchange::ConnectionId;
use crate::observe::log;
use kvshard::ShardId;
use std::collections::BinaryHeap;
use std::sync::atomic::Ordering;

/// How long a client may take for its TLS handshake, milliseconds.
const HANDSHAKE_MS_MAX: i64 = 10_000;
/// Minimum number of connections that one run of the periodic client check visits.
const CHECKED_MIN: usize = 5;

/// The periodic check of a core's connections.
#[derive(Default)]
pub(crate) struct Watchdog {
    /// Index of the connection that was checked last.
    checked_to: usize,
}

impl Watchdog {
    /// Enforces idle timeouts and time-based output limits. Each call checks some of the connections, so that each is checked
    /// once a second.
    pub(crate) fn check_clients(&mut self, core: &mut Core) {
        let places = core.connections.capacity();
        let part = (places / core.config.hz.max(1) as usize + 1).max(CHECKED_MIN).min(places);
        for _ in 0..part {
            self.checked_to = (self.checked_to + 1) % places;
            let index = ConnectionId(self.checked_to as u32);
            if core.connections.get(index).is_some() {
                check_idle(core, index);
                core.check_output(index);
            }
        }
    }
}

/// Evicts the largest clients while all clients together use more than `maxmemory-clients`. Each core evicts only its own,
/// and only while it has the largest client of the node.
pub(crate) fn evict_clients(core: &mut Core) {
    let Some(most) = core.config.client_bytes_max() else {
        let own = &core.node.per_core[core.id];
        own.clients_bytes.store(0, Ordering::Relaxed);
        own.largest_client.store(0, Ordering::Relaxed);
        return;
    };
    let node = core.node.clone();
    let own = &node.per_core[core.id];
    let cores = || node.each_core();
    let mut bytes = 0;
    let mut evictable = BinaryHeap::new();
    for (index, connection) in core.connections.iter().filter(|(_, client)| !client.client.special.has(Special::LOADER)) {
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
            theirs > size || (theirs == size && id < core.id)
        };
        let total: u64 = cores().map(|(_, core)| core.clients_bytes.load(Ordering::Relaxed)).sum();
        if total < most || cores().any(is_larger) {
            return;
        }
        client_budget::evict(core, index);
        bytes -= size;
    }
}

/// Evicts a client at once if it alone reaches `maxmemory-clients`. True if it was evicted.
pub(crate) fn limit_client(core: &mut Core, index: ConnectionId) -> bool {
    let (Some(most), connection) = (core.config.client_bytes_max(), &core.connections[index]) else { return false };
    let is_too_large = !connection.client.no_evict && connection.memory() as u64 >= most;
    if is_too_large {
        client_budget::evict(core, index);
    }
    is_too_large
}

fn check_idle(core: &mut Core, index: ConnectionId) {
    let connection = &core.connections[index];
    let timeout_ms = i64::from(core.config.timeout) * 1000;
    let waits = connection.client.blocked.is_some() || matches!(connection.stall, Stall::Paused | Stall::AwaitingBlock(_));
    let exempt =
        waits || connection.client.is_subscribed() || connection.client.special.0 & (Special::MONITOR | Special::LOADER) != 0;
    let is_silent = timeout_ms > 0 && core.time.now() - connection.link.last_interaction_ms() > timeout_ms;
    if connection.link.is_handshaking() && core.time.now() - connection.link.socket.created_ms() > HANDSHAKE_MS_MAX {
        log::verbose("Closing a client that does not finish its TLS handshake");
        core.connections.close(index, false);
    } else if is_silent && !exempt && !core.connections.stalled.is_throttled(index) {
        crate::observe::log::verbose("Closing idle client");
        core.connections.close(index, false);
    }
}

/// Prepares a connection for the `missing` bytes of an argument, or lets it wait until there is memory for them.
pub(crate) fn expect_argument(core: &mut Core, index: ConnectionId, missing: usize) {
    let connection = &core.connections[index];
    let begins_long = connection.link.input.begins_long(missing) && connection.stall == Stall::None;
    let waits = begins_long && client_budget::lacks_input_buffer(core, connection);
    let link = &mut core.connections[index].link;

    if waits {
        link.input.await_buffer();
        core.connections.stall(index, WaitsFor::Retry);
        core.connections.io.push(Io::CancelReceive, index);
    } else {
        link.input.expect_argument(missing);
    }
}

/// Limits the input that this core buffers for a stalled connection.
pub(crate) fn limit_input(core: &mut Core, index: ConnectionId) {
    let connection = &mut core.connections[index];
    if connection.stall == Stall::None {
        return;
    }
    let pending = connection.link.input.pending();
    if pending as u64 > core.config.client_query_buffer_limit {
        let shown = core.describe_client(index);
        crate::observe::log::warning(&format!(
            "Closing client that reached max query buffer length: {}",
            crate::observe::log::user_data(&shown)
        ));
        core.counters.query_buffer_limit_disconnections += 1;
        core.connections.close(index, false);
    } else if connection.wants_input() && client_budget::holds_too_much(connection, connection.link.input.pending_beyond_long()) {
        client_budget::evict(core, index);
    } else if !connection.wants_input() {
        core.connections.io.push(Io::CancelReceive, index);
    }
}
