//! Joins the nodes of a fleet to a cluster of three shards.

use super::{Fleet, Workload, port_of};
use crate::simulation::workload;

pub(crate) const SHARDS: usize = 3;
/// Each shard's slots. The first has the hash tags `b` and `f`, the second `c` and `g`, and the third `a`.
const RANGES: [&str; SHARDS] = ["0 5460", "5461 10922", "10923 16383"];

/// Makes the first nodes primaries, and each further node a replica of `primary_of` it. Returns the nodes' ids.
pub(crate) fn form(
    fleet: &mut Fleet,
    clients: &mut impl Workload,
    primary_of: fn(usize) -> usize,
) -> Result<Vec<String>, String> {
    let mut ids = Vec::new();
    for node in 0..fleet.hosts.len() {
        let id = fleet.order(clients, node, "CLUSTER MYID")?;
        ids.push(workload::text(workload::bulk(&id).unwrap_or_default()));
        fleet.order(clients, node, &format!("CLUSTER SET-CONFIG-EPOCH {}", node + 1))?;
        if let Some(range) = RANGES.get(node) {
            fleet.order(clients, node, &format!("CLUSTER ADDSLOTSRANGE {range}"))?;
        }
        for other in 0..node {
            fleet.order(clients, node, &format!("CLUSTER MEET 127.0.0.1 {}", port_of(other)))?;
        }
    }
    for node in SHARDS..fleet.hosts.len() {
        fleet.order(clients, node, &format!("CLUSTER REPLICATE {}", ids[primary_of(node)]))?;
    }
    Ok(ids)
}
