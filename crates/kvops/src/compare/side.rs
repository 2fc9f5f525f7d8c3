//! One of the two data sets: a server, or the nodes of a cluster. Sends each command to the node that has its key.

use super::Trouble;
use super::node::{Command, Node};
use super::rounds::join_all;
use super::topology::{Topology, slot_of};
use crate::access::Access;
use crate::client::Value;
use crate::terminal::{printable, say};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Most redirects of one command.
const REDIRECTS_MAX: u32 = 16;
/// Each further redirect waits this much longer, so that the nodes can come to agree.
const REDIRECT_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Side<'a> {
    access: &'a Access,
    /// The first is the one that the user has named. If that is a cluster's replica, it stands in for its primary.
    pub nodes: Vec<Node>,
    /// The indexes of the nodes whose keys are compared.
    pub scanned: Vec<usize>,
    /// The index of each slot's node. Empty without a cluster.
    routes: Vec<usize>,
    /// The id of each slot's primary at the start.
    owners: Vec<String>,
    has_heard_moved: bool,
    has_heard_ask: bool,
}

/// A command on its way.
struct Routed {
    /// Its index among the commands.
    index: usize,
    node: usize,
    is_asking: bool,
}

impl<'a> Side<'a> {
    pub(crate) async fn open(access: &'a Access) -> Result<Side<'a>, Trouble> {
        let mut nodes = vec![Node::open(access, access.address.endpoint.clone()).await?];
        let (mut routes, mut owners) = (Vec::new(), Vec::new());
        if nodes[0].is_clustered {
            let topology = Topology::read(&mut nodes[0]).await?;
            if topology.is_replica {
                nodes[0].demand(&["READONLY"]).await?;
            }
            let mut indexes = BTreeMap::from([(&topology.own_primary, 0)]);
            for (id, endpoint) in topology.primaries.iter().filter(|(id, _)| **id != topology.own_primary) {
                indexes.insert(id, nodes.len());
                nodes.push(Node::open(access, endpoint.clone()).await?);
            }
            routes = topology.owners.iter().map(|id| indexes[id]).collect();
            owners = topology.owners;
        }
        let scanned = (0..nodes.len()).collect();
        Ok(Side { access, nodes, scanned, routes, owners, has_heard_moved: false, has_heard_ask: false })
    }

    /// How many keys the scans will find, if none come or go.
    pub(crate) fn keys(&self) -> u64 {
        self.scanned.iter().flat_map(|node| self.nodes[*node].keys.values().copied()).fold(0, u64::saturating_add)
    }

    /// Whether a slot has another node than at the start. Its keys may then have escaped the scans.
    pub(crate) async fn has_moved_slots(&mut self) -> Result<bool, Trouble> {
        if self.has_heard_ask {
            say(&format!(
                "Warning: a slot of {} is being migrated. Keys that moved during the scan may be missed.",
                self.access.name
            ));
        }
        Ok(self.has_heard_moved || (!self.owners.is_empty() && Topology::read(&mut self.nodes[0]).await?.owners != self.owners))
    }

    /// The replies to these commands, in their order. None of them is a redirect.
    pub(crate) async fn ask(&mut self, database: u32, commands: &[Command]) -> Result<Vec<Value>, Trouble> {
        let mut replies = vec![Value::Nil; commands.len()];
        let route = |(index, command): (usize, &Command)| {
            let node = if self.routes.is_empty() { 0 } else { self.routes[slot_of(&command.key)] };
            Routed { index, node, is_asking: false }
        };
        let mut waiting: Vec<Routed> = commands.iter().enumerate().map(route).collect();
        for redirects in 0..=REDIRECTS_MAX {
            let mut shares: Vec<Vec<Routed>> = self.nodes.iter().map(|_| Vec::new()).collect();
            waiting.drain(..).for_each(|routed| shares[routed.node].push(routed));
            let pipelines = self.nodes.iter_mut().zip(&shares).map(|(node, share)| async move {
                let share: Vec<_> = share.iter().map(|routed| (&commands[routed.index], routed.is_asking)).collect();
                node.pipeline(database, &share).await
            });
            for (answers, share) in join_all(pipelines).await.into_iter().zip(&shares) {
                for (reply, routed) in answers?.into_iter().zip(share) {
                    match self.redirect(&reply, routed, &commands[routed.index].key).await? {
                        Some(again) => waiting.push(again),
                        None => replies[routed.index] = reply,
                    }
                }
            }
            if waiting.is_empty() {
                return Ok(replies);
            }
            tokio::time::sleep(REDIRECT_PAUSE * redirects).await;
        }
        Err(format!("{}: the nodes of the cluster do not agree which of them has a slot", self.access.name))
    }

    /// Where the command goes next, if `reply` is MOVED or ASK.
    async fn redirect(&mut self, reply: &Value, routed: &Routed, key: &[u8]) -> Result<Option<Routed>, Trouble> {
        let Value::Error(error) = reply else { return Ok(None) };
        let [kind @ ("MOVED" | "ASK"), _, target] = error.split(' ').collect::<Vec<_>>()[..] else { return Ok(None) };
        let from = &self.nodes[routed.node];
        let endpoint = target.rsplit_once(':').and_then(|(host, port)| from.endpoint.neighbour(host, port));
        let endpoint = endpoint.filter(|_| !self.routes.is_empty()).ok_or_else(|| from.fault(printable(error)))?;
        let node = self.nodes.iter().position(|node| node.endpoint == endpoint).unwrap_or(self.nodes.len());
        if node == self.nodes.len() {
            self.nodes.push(Node::open(self.access, endpoint).await?);
        }
        if kind == "MOVED" {
            self.routes[slot_of(key)] = node;
            self.has_heard_moved = true;
        } else {
            self.has_heard_ask = true;
        }
        Ok(Some(Routed { index: routed.index, node, is_asking: kind == "ASK" }))
    }
}

/// A primary and its replica in one cluster have all other shards in common, and comparing those would prove nothing.
pub(crate) fn leave_out_shared_nodes(sides: &mut [Side<'_>; 2]) {
    let identity = |node: &Node| if node.run_id.is_empty() { node.endpoint.to_string() } else { node.run_id.clone() };
    let [a, b] = sides.each_ref().map(|side| side.nodes.iter().map(identity).collect::<BTreeSet<_>>());
    if a == b {
        let kind = if sides[0].routes.is_empty() { "server" } else { "cluster" };
        say(&format!("Warning: A and B are the same {kind}, so this comparison proves nothing."));
    } else if !a.is_disjoint(&b) {
        for (side, other) in sides.iter_mut().zip([&b, &a]) {
            side.scanned.retain(|node| !other.contains(&identity(&side.nodes[*node])));
        }
        let slots = sides[0].routes.iter().filter(|node| sides[0].scanned.contains(node)).count();
        say(&format!("A and B are in one cluster. Only the {slots} slots for which they are different nodes are compared."));
    }
}
