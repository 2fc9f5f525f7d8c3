//! The rules for clients when their account has reached its [budget].
//!
//! Waiting comes first: a client that does not take its replies gets no further ones, and long requests are received a few at a
//! time. A client is closed where waiting cannot bound its memory. One request or reply of the node may exceed the budget while it
//! moves, so that every value that fits `maxmemory` can be written and read. A cache [lends](loans) subscribers and transactions
//! further room before it ends them.

use super::client::Special;
use super::connection::{Connection, STALLED_INPUT_MAX, Stall};
use super::connections::Connections;
use super::counters::Counters;
use super::loans;
use super::stalled::WaitsFor;
use super::view::CoreView;
use crate::exchange::ConnectionId;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvheap::Account;
use kvheap::budget::{self, Balances};
use std::sync::atomic::Ordering::Relaxed;

/// Clients with less memory than this are left alone, bytes.
const LARGE_BYTES: usize = 32 << 10;
/// Unread output below which a client's commands always run, bytes.
const UNREAD_BYTES: usize = 256 << 10;
/// A client is stuck if no byte has moved for so long.
const STUCK_MS: i64 = 2000;

/// Whether a client's commands may wait until the client reads its replies. A client whose input is no longer received may be
/// unable to read.
pub(crate) fn may_await_reading(connection: &Connection) -> bool {
    connection.link.output.pending() > UNREAD_BYTES
        && !connection.link.closing.has_begun()
        && connection.link.input.pending() <= STALLED_INPUT_MAX
}

/// Stalls a client that has much to read, if the clients' memory is scarce, or whose replies pile up behind one from another core.
#[inline]
pub(crate) fn pace(connections: &mut Connections, index: ConnectionId) {
    if budget::is_limited()
        && let Some(connection) = connections.get(index)
        && connection.stall == Stall::None
        && may_await_reading(connection)
        && is_limited(connection)
    {
        if budget::is_tight(Account::Clients) {
            connections.stall(index, WaitsFor::Reading);
        } else if connection.link.output.reorder.held_bytes() > UNREAD_BYTES {
            connections.stall(index, WaitsFor::Replies);
        }
    }
}

/// Whether a long argument has to wait for its buffer.
pub(crate) fn lacks_input_buffer(view: &CoreView, connection: &Connection) -> bool {
    // Clients that have queued long arguments would wait for each other.
    let has_queue = connection.client.transaction.as_ref().is_some_and(|transaction| transaction.queue_bytes >= LARGE_BYTES);
    budget::is_limited() && is_limited(connection) && !has_queue && {
        let balances = Balances::read();
        balances.of(Account::Shared) > balances.budget(Account::Clients) / 2 + largest(view, connection)
    }
}

/// Whether a client holds more than all clients may, in queued commands or in input that cannot run.
pub(crate) fn holds_too_much(connection: &Connection, bytes: usize) -> bool {
    bytes as u64 > budget::headroom() && is_limited(connection) && bytes as u64 > Balances::read().own_budget(Account::Clients)
}

/// Whether a transaction whose queue has `bytes` may not grow.
pub(crate) fn queues_too_much(view: &CoreView, connection: &Connection, bytes: usize) -> bool {
    // Nothing is evicted while it runs, so its values and its effects need their room beforehand.
    let copies = 1 + u64::from(view.keeps_effects());
    let has_room = || finds_room(view, connection, Balances::read().of(Account::Clients) + copies * bytes as u64);
    bytes as u64 > budget::share(Account::Clients) && !has_room() && holds_too_much(connection, bytes)
}

/// Whether the clients' budget reaches `needed` bytes, if need be with a loan for this client's messages or transaction.
fn finds_room(view: &CoreView, Connection { client, .. }: &Connection, needed: u64) -> bool {
    let may_borrow = client.is_subscribed() || client.in_multi();
    needed <= Balances::read().budget(Account::Clients)
        || may_borrow && loans::borrow(view, Account::Clients, needed, needed + budget::share(Account::Clients))
}

/// Closes a client whose output has grown beyond the budget. True if the client was closed.
#[inline]
pub(crate) fn limit_output(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) -> bool {
    if !budget::is_limited() {
        return false;
    }
    let link = &mut connections[index].link;
    let piled_up = link.output.piled_up();
    // One long string is shared with its key: closing its reader would free nothing.
    let own = piled_up.max(link.output.copied_bytes() as u64);
    let is_over = own >= LARGE_BYTES as u64 && has_too_much_output(view, &connections[index], piled_up);
    if is_over {
        evict(view, connections, counters, index);
    }
    is_over
}

/// [`limit_output`] after a reply. Any number of clients may get one before the next flush, so a closed client's output is freed at once.
pub(crate) fn limit_replies(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) {
    limit_output(view, connections, counters, index);
    if is_closed(&connections[index]) {
        connections[index].link.output.discard();
    }
}

/// [`limit_replies`] after a reply whose command has waited or has run on another core, and that has come in a buffer of `bytes`.
#[cold]
pub(crate) fn limit_late_output(
    view: &CoreView,
    connections: &mut Connections,
    counters: &mut Counters,
    index: ConnectionId,
    bytes: usize,
) {
    if budget::is_limited() {
        // That buffer is still there, beside the copy.
        view.own_state().largest_buffers.fetch_max(2 * bytes as u64, Relaxed);
    }
    limit_replies(view, connections, counters, index);
}

#[cold]
fn has_too_much_output(view: &CoreView, connection: &Connection, piled_up: u64) -> bool {
    // Not the long strings, which replies mostly share with keys. An account that has borrowed the headroom is the one to give way.
    let buffers = Account::Clients.bytes();
    if !is_limited(connection) || buffers.max(piled_up) <= budget::headroom() {
        return false;
    }
    let balances = Balances::read();
    let budget = balances.budget(Account::Clients).max(budget::headroom());
    let needed = piled_up.min(balances.of(Account::Clients)).max(buffers);
    // A buffer grows by doubling.
    let tolerated = budget + 2 * largest(view, connection);
    !finds_room(view, connection, needed) && needed > tolerated
}

/// Closes this core's stuck clients, the largest first, while they keep others waiting. Call this several times a second.
pub(crate) fn evict_stuck(view: &CoreView, connections: &mut Connections, counters: &mut Counters) {
    if !budget::is_tight(Account::Clients) {
        return view.own_state().largest_buffers.store(0, Relaxed);
    }
    let large =
        connections.clients().map(|(index, connection)| (memory(connection), index)).filter(|(bytes, _)| *bytes >= LARGE_BYTES);
    let mut large: Vec<_> = large.collect();
    large.sort_unstable();
    let largest = large.iter().map(|(_, index)| indivisible(&connections[*index])).max();
    view.own_state().largest_buffers.store(largest.unwrap_or(0) as u64, Relaxed);
    let balances = Balances::read();
    let needed = balances.of(Account::Clients).max(2 * balances.of(Account::Shared));
    let mut excess = needed.saturating_sub(balances.budget(Account::Clients));
    for (bytes, index) in large.into_iter().rev() {
        if excess > 0 && is_stuck(&connections[index], view.steady()) && !finds_room(view, &connections[index], needed) {
            evict(view, connections, counters, index);
            excess = excess.saturating_sub(bytes as u64);
        }
    }
}

fn is_stuck(connection: &Connection, now: SteadyMs) -> bool {
    let link = &connection.link;
    // Otherwise the client is waiting for the node.
    let is_to_blame = link.output.is_sending()
        || connection.stall == Stall::None && (link.input.pending() > 0 || connection.client.transaction.is_some());
    is_to_blame && is_limited(connection) && now - link.last_interaction_ms() > STUCK_MS
}

pub(crate) fn evict(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) {
    log::notice(&format!("Evicting client: {}", log::user_data(&connections.describe_client(view, index))));
    counters.evicted_clients += 1;
    connections.close(index, false);
}

fn is_closed(connection: &Connection) -> bool {
    connection.link.closing.is_aborted()
}

fn is_limited(connection: &Connection) -> bool {
    !is_closed(connection) && !connection.client.no_evict && !connection.client.special.has(Special::LOADER)
}

fn memory(connection: &Connection) -> usize {
    connection.memory().max(indivisible(connection))
}

/// The memory of a client's request or transaction, or of its longest unread reply, bytes.
fn indivisible(Connection { link, client, .. }: &Connection) -> usize {
    link.output.longest_unread().max(link.input.capacity() + client.heap_bytes())
}

/// The node's largest request or reply, which may be this client's, bytes.
fn largest(view: &CoreView, connection: &Connection) -> u64 {
    view.own_state().largest_buffers.fetch_max(indivisible(connection) as u64, Relaxed);
    view.node().per_core.iter().map(|core| core.largest_buffers.load(Relaxed)).max().unwrap_or(0)
}
