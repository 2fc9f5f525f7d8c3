//! What a node says about itself and its group in INFO.

use crate::simulation::fleet::port_of;

pub(crate) const INFO: &str = "INFO replication";

#[derive(Debug)]
pub(crate) struct Status {
    pub node: usize,
    /// Without any fields if the node has not answered.
    info: String,
}

impl Status {
    pub(crate) fn new(node: usize, reply: &[u8]) -> Status {
        Status { node, info: String::from_utf8_lossy(reply).replace("\r\n", " ") }
    }

    fn field(&self, name: &str) -> &str {
        self.info.split(' ').find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default()
    }

    pub(crate) fn term(&self) -> Option<u64> {
        self.field("kvcore_majority_term").parse().ok()
    }

    pub(crate) fn leads(&self) -> bool {
        self.field("kvcore_majority_state") == "leader"
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.field("kvcore_majority_voter") == "1"
    }

    /// Whether the node was a primary from this status until a `later` one. To return to that role takes a new term.
    pub(crate) fn is_primary_until(&self, later: &Status) -> bool {
        self.field("role") == "master" && later.field("role") == "master" && self.term() == later.term()
    }

    pub(crate) fn follows(&self, node: usize) -> bool {
        self.field("master_port").parse() == Ok(port_of(node))
    }

    /// Whether this node's roster has a seat for `node`.
    pub(crate) fn seats(&self, node: usize) -> bool {
        let port = format!(",port={},", port_of(node));
        self.info.split(' ').any(|line| line.starts_with("kvcore_member") && line.contains(&port))
    }
}

/// The leader with the highest term.
pub(crate) fn leader(group: &[Status]) -> Option<&Status> {
    group.iter().filter(|status| status.leads()).max_by_key(|status| status.term())
}

/// The members of a group that is whole, the leader first. Spares must follow the leader too.
pub(crate) fn whole(group: &[Status], size: usize) -> Option<Vec<usize>> {
    let leader = leader(group)?;
    let is_linked = |status: &Status| status.follows(leader.node) && status.field("master_link_status") == "up";
    let is_member = |status: &&Status| {
        let hears_all = status.field("kvcore_majority_online").parse() == Ok(size);
        leader.seats(status.node) && status.is_voter() && status.term() == leader.term() && hears_all
    };
    let mut members: Vec<usize> = group.iter().filter(is_member).map(|status| status.node).collect();
    members.sort_by_key(|node| *node != leader.node);
    (members.len() == size && group.iter().all(|status| status.node == leader.node || is_linked(status))).then_some(members)
}
