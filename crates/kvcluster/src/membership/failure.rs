//! Failure detection: each node detects unresponsive nodes on its own, and a majority of the primaries confirms the failure for
//! all.
//!
//! A node that leaves a PING unanswered for `cluster-node-timeout` is *suspected* (PFAIL). Gossip reports suspected nodes. Once a
//! majority of the primaries has reported a node, it has *failed* (FAIL), and the first node to see that majority broadcasts the
//! failure.

use crate::bus::Bus;
use crate::failover::Failover;
use crate::node::{Flags, NodeId};
use crate::output::{EventKind, Outbox, Output};
use crate::packet::{Head, Kind};
use crate::topology::NodeKey;
use crate::view::View;
use kvmachine::Level;

/// A primary's failure report is valid for this many node timeouts.
const REPORT_TIMEOUTS: i64 = 2;
/// A failed primary that is reachable again and still has its slots is cleared this many node timeouts after it failed.
const UNDO_TIMEOUTS: i64 = 2;

/// Pings nodes that were silent for long, and suspects those that do not answer.
pub(crate) fn watch(view: &mut View, bus: &mut Bus, failover: &Failover, out: &mut Outbox) {
    let now = view.now();
    let timeout_ms = view.timeout_ms();
    let mut suspects = Vec::new();
    for key in view.topology.others() {
        let node = view.topology.get(key);
        if node.is_in_handshake() {
            continue;
        }
        let waits_ms = if node.ping_sent_ms == 0 { 0 } else { now - node.ping_sent_ms };
        let silent_ms = waits_ms.min(now - node.heard_ms);
        let is_new_suspect = silent_ms > timeout_ms && !node.flags.any(Flags::SUSPECTED.with(Flags::FAILED));
        // The node has no link if a different node answered at its address, e.g. after a restart without nodes.conf.
        if let Some(link) = node.link {
            let state = bus.link(link).expect("the bus has the links of all nodes");
            let is_idle = waits_ms == 0 && now - node.pong_received_ms > timeout_ms / 2;
            // In a manual failover, keep pinging the replica: it waits for the offset at which writes are paused.
            if state.is_established && (is_idle || failover.successor() == Some(key)) {
                bus.beat(view, out, link, Kind::Ping);
                continue;
            }
            // The connection may be the problem: a new one is tried before the node is suspected.
            if now - state.since_ms > timeout_ms && silent_ms > timeout_ms / 2 {
                bus.drop_link(view, out, link);
            }
        }
        if is_new_suspect {
            let node = view.topology.get_mut(key);
            node.flags.set(Flags::SUSPECTED, true);
            let text = format!("*** NODE {} possibly failing", node.id);
            out.log(Level::Debug, text);
            view.note_suspect();
            suspects.push(key);
            fail_if_agreed(view, bus, out, key);
        }
    }
    if !suspects.is_empty() && view.topology.own().is_primary() {
        report_to_replicas(view, bus, out, &suspects);
    }
}

/// Notifies the replicas of suspected primaries immediately, since they count the votes and take over. Other nodes learn from
/// the next pings, which may take a second.
fn report_to_replicas(view: &mut View, bus: &mut Bus, out: &mut Outbox, suspects: &[NodeKey]) {
    for (connection, node) in view.established() {
        if view.topology.get(node).primary.is_some_and(|primary| suspects.contains(&primary)) {
            bus.beat(view, out, connection, Kind::Pong);
        }
    }
}

/// Records or clears the failure report of primary `from` about node `about`.
pub(super) fn take_report(view: &mut View, bus: &mut Bus, out: &mut Outbox, from: NodeKey, about: NodeKey, is_failing: bool) {
    let now = view.now();
    let reports = &mut view.topology.get_mut(about).reports;
    let has_changed = if is_failing { reports.insert(from, now).is_none() } else { reports.remove(&from).is_some() };
    if has_changed {
        let from = view.topology.get(from).label();
        let about = view.topology.get(about).label();
        let what = if is_failing { "as not reachable" } else { "is back online" };
        out.log(Level::Verbose, format!("Node {from} reported node {about} {what}."));
    }
    if is_failing {
        fail_if_agreed(view, bus, out, about);
    }
}

/// Drops expired failure reports about a node and returns the number left.
pub(crate) fn reports(view: &mut View, key: NodeKey) -> usize {
    let oldest = view.now() - REPORT_TIMEOUTS * view.timeout_ms();
    let reports = &mut view.topology.get_mut(key).reports;
    reports.retain(|_, at| *at >= oldest);
    reports.len()
}

fn fail_if_agreed(view: &mut View, bus: &mut Bus, out: &mut Outbox, key: NodeKey) {
    let flags = view.topology.get(key).flags;
    if !flags.any(Flags::SUSPECTED) || flags.any(Flags::FAILED) {
        return;
    }
    let own_voice = usize::from(view.topology.own().is_primary());
    if reports(view, key) + own_voice < view.quorum() {
        return;
    }
    let id = view.topology.get(key).id;
    let label = view.topology.get(key).label();
    out.log(Level::Notice, format!("Marking node {label} as failing (quorum reached)."));
    mark_failed(view, out, key);
    bus.tell_failure(view, out, id);
}

fn mark_failed(view: &mut View, out: &mut Outbox, key: NodeKey) {
    let now = view.now();
    let node = view.topology.get_mut(key);
    node.flags.set(Flags::SUSPECTED, false);
    node.flags.set(Flags::FAILED, true);
    node.failed_ms = now;
    out.push(Output::Event(EventKind::Trouble, format!("The node {} has failed.", node.address())));
    view.changed(out);
}

pub(crate) fn take_failure(view: &mut View, out: &mut Outbox, sender: Option<NodeKey>, head: &Head, failed: Option<NodeId>) {
    let Some(sender) = sender else {
        let name = |id: Option<NodeId>| id.map_or_else(String::new, |id| id.to_string());
        let text = format!("Ignoring FAIL message from unknown node {} about {}", name(head.sender), name(failed));
        return out.log(Level::Notice, text);
    };
    let Some(key) = failed.and_then(|id| view.topology.find(id)) else { return };
    if !view.topology.get(key).flags.any(Flags::FAILED.with(Flags::MYSELF)) {
        let [sender, failed] = [sender, key].map(|key| view.topology.get(key).label());
        out.log(Level::Notice, format!("FAIL message received from {sender} about {failed}"));
        mark_failed(view, out, key);
    }
}

/// A node has answered a PING.
pub(crate) fn has_answered(view: &mut View, out: &mut Outbox, key: NodeKey) {
    let now = view.now();
    let timeout_ms = view.timeout_ms();
    let node = view.topology.get_mut(key);
    node.pong_received_ms = now;
    node.ping_sent_ms = 0;
    if node.flags.any(Flags::SUSPECTED) {
        node.flags.set(Flags::SUSPECTED, false);
        view.changed(out);
    } else if node.flags.any(Flags::FAILED) {
        let id = node.label();
        let has_slots = node.is_voter();
        let text = match has_slots {
            false if node.is_replica() => format!("Clear FAIL state for node {id}: replica is reachable again."),
            false => format!("Clear FAIL state for node {id}: master without slots is reachable again."),
            true if now - node.failed_ms > timeout_ms * UNDO_TIMEOUTS => {
                format!("Clear FAIL state for node {id}: is reachable again and nobody is serving its slots after some time.")
            }
            true => return,
        };
        node.flags.set(Flags::FAILED, false);
        out.push(Output::Event(EventKind::Success, format!("The node {} answers again.", node.address())));
        out.log(Level::Notice, text);
        view.changed(out);
    }
}
