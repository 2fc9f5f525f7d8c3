//! Failure detection: each node detects unresponsive nodes on its own, and a majority of the primaries confirms the failure for
//! all.
//!
//! A node that leaves a PING unanswered for `cluster-node-timeout` is *suspected* (PFAIL). Gossip reports suspected nodes. Once a
//! majority of the primaries has reported a node, it has *failed* (FAIL), and the first node to see that majority broadcasts the
//! failure.

use super::node::{Flags, NodeId};
use super::packet::{Body, Head, Kind};
use super::topology::NodeKey;
use super::{Cluster, EventKind, Output};
use kvmachine::Level;

/// A primary's failure report is valid for this many node timeouts.
const REPORT_TIMEOUTS: i64 = 2;
/// A failed primary that is reachable again and still has its slots is cleared this many node timeouts after it failed.
const UNDO_TIMEOUTS: i64 = 2;

impl Cluster {
    /// Pings nodes that were silent for long, and suspects those that do not answer.
    pub(super) fn watch(&mut self) {
        let (now, timeout_ms) = (self.now, self.timeout_ms());
        let mut suspects = Vec::new();
        for key in self.topology.others() {
            let node = self.topology.get(key);
            if node.is_in_handshake() {
                continue;
            }
            let waits_ms = if node.ping_sent_ms == 0 { 0 } else { now - node.ping_sent_ms };
            let silent_ms = waits_ms.min(now - node.heard_ms);
            let is_new_suspect = silent_ms > timeout_ms && !node.flags.any(Flags::SUSPECTED.with(Flags::FAILED));
            // The node has no link if a different node answered at its address, e.g. after a restart without nodes.conf.
            if let Some(link) = node.link {
                let state = &self.links[&link];
                let is_idle = waits_ms == 0 && now - node.pong_received_ms > timeout_ms / 2;
                // In a manual failover, keep pinging the replica: it waits for the offset at which writes are paused.
                if state.is_established && (is_idle || self.manual.replica == Some(key)) {
                    self.beat(link, Kind::Ping);
                    continue;
                }
                // The connection may be the problem: a new one is tried before the node is suspected.
                if now - state.since_ms > timeout_ms && silent_ms > timeout_ms / 2 {
                    self.drop_link(link);
                }
            }
            if is_new_suspect {
                let node = self.topology.get_mut(key);
                node.flags.set(Flags::SUSPECTED, true);
                let text = format!("*** NODE {} possibly failing", node.id);
                self.log(Level::Debug, text);
                (self.health.is_due, self.health.has_suspects) = (true, true);
                suspects.push(key);
                self.fail_if_agreed(key);
            }
        }
        if !suspects.is_empty() && self.topology.own().is_primary() {
            self.report_to_replicas(&suspects);
        }
    }

    /// Notifies the replicas of suspected primaries immediately, since they count the votes and take over. Other nodes learn from
    /// the next pings, which may take a second.
    fn report_to_replicas(&mut self, suspects: &[NodeKey]) {
        for (connection, node) in self.established() {
            if self.topology.get(node).primary.is_some_and(|primary| suspects.contains(&primary)) {
                self.beat(connection, Kind::Pong);
            }
        }
    }

    /// Records or clears the failure report of primary `from` about node `about`.
    pub(super) fn take_report(&mut self, from: NodeKey, about: NodeKey, is_failing: bool) {
        let now = self.now;
        let reports = &mut self.topology.get_mut(about).reports;
        let has_changed = if is_failing { reports.insert(from, now).is_none() } else { reports.remove(&from).is_some() };
        if has_changed {
            let (from, about) = (self.topology.get(from).label(), self.topology.get(about).label());
            let what = if is_failing { "as not reachable" } else { "is back online" };
            self.log(Level::Verbose, format!("Node {from} reported node {about} {what}."));
        }
        if is_failing {
            self.fail_if_agreed(about);
        }
    }

    /// Drops expired failure reports about a node and returns the number left.
    pub(super) fn reports(&mut self, key: NodeKey) -> usize {
        let oldest = self.now - REPORT_TIMEOUTS * self.timeout_ms();
        let reports = &mut self.topology.get_mut(key).reports;
        reports.retain(|_, at| *at >= oldest);
        reports.len()
    }

    fn fail_if_agreed(&mut self, key: NodeKey) {
        let flags = self.topology.get(key).flags;
        if !flags.any(Flags::SUSPECTED) || flags.any(Flags::FAILED) {
            return;
        }
        let own_voice = usize::from(self.topology.own().is_primary());
        if self.reports(key) + own_voice < self.quorum() {
            return;
        }
        let (id, label) = (self.topology.get(key).id, self.topology.get(key).label());
        self.log(Level::Notice, format!("Marking node {label} as failing (quorum reached)."));
        self.mark_failed(key);
        self.tell_failure(id);
    }

    /// Broadcasts a FAIL message about node `id`.
    pub(super) fn tell_failure(&mut self, id: NodeId) {
        self.broadcast(Kind::Fail, self.head(), Body::Fail(Some(id)));
    }

    fn mark_failed(&mut self, key: NodeKey) {
        let now = self.now;
        let node = self.topology.get_mut(key);
        node.flags.set(Flags::SUSPECTED, false);
        node.flags.set(Flags::FAILED, true);
        node.failed_ms = now;
        self.out.push(Output::Event(EventKind::Trouble, format!("The node {} has failed.", node.address())));
        self.changed();
    }

    pub(super) fn take_failure(&mut self, sender: Option<NodeKey>, head: &Head, failed: Option<NodeId>) {
        let Some(sender) = sender else {
            let name = |id: Option<NodeId>| id.map_or_else(String::new, |id| id.to_string());
            let text = format!("Ignoring FAIL message from unknown node {} about {}", name(head.sender), name(failed));
            return self.log(Level::Notice, text);
        };
        let Some(key) = failed.and_then(|id| self.topology.find(id)) else { return };
        if !self.topology.get(key).flags.any(Flags::FAILED.with(Flags::MYSELF)) {
            let [sender, failed] = [sender, key].map(|key| self.topology.get(key).label());
            self.log(Level::Notice, format!("FAIL message received from {sender} about {failed}"));
            self.mark_failed(key);
        }
    }

    /// A node has answered a PING.
    pub(super) fn has_answered(&mut self, key: NodeKey) {
        let (now, timeout_ms) = (self.now, self.timeout_ms());
        let node = self.topology.get_mut(key);
        (node.pong_received_ms, node.ping_sent_ms) = (now, 0);
        if node.flags.any(Flags::SUSPECTED) {
            node.flags.set(Flags::SUSPECTED, false);
            self.changed();
        } else if node.flags.any(Flags::FAILED) {
            let (id, has_slots) = (node.label(), node.is_voter());
            let text = match has_slots {
                false if node.is_replica() => format!("Clear FAIL state for node {id}: replica is reachable again."),
                false => format!("Clear FAIL state for node {id}: master without slots is reachable again."),
                true if now - node.failed_ms > timeout_ms * UNDO_TIMEOUTS => {
                    format!("Clear FAIL state for node {id}: is reachable again and nobody is serving its slots after some time.")
                }
                true => return,
            };
            node.flags.set(Flags::FAILED, false);
            self.out.push(Output::Event(EventKind::Success, format!("The node {} answers again.", node.address())));
            self.log(Level::Notice, text);
            self.changed();
        }
    }
}
