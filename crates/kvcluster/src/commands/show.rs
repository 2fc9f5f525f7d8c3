//! What CLUSTER shows: NODES, SLOTS, SHARDS, LINKS, INFO.

use crate::bus::Link;
use crate::client_address::Reach;
use crate::config_file::Shown;
use crate::node::{Flags, Node};
use crate::packet::Kind;
use crate::requests::Question;
use crate::slot_map::host;
use crate::topology::NodeKey;
use crate::view::View;
use crate::{Cluster, config_file, requests, slots};
use kvconfig::values::EndpointType;
use kvshard::keyspace::slot::SlotId;
use kvshard::{Error, Reply};
use std::fmt::Write;

/// Slots that clients find at one port.
struct PortRange {
    /// `None`: at the port of the whole node.
    core: Option<usize>,
    /// Slot ranges as (first, last).
    slots: Vec<(u16, u16)>,
}

impl Cluster {
    pub fn nodes(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let reach = question.known.reach;
        let lines = match question.known.asked_core {
            // On the shared port, list whole nodes: cluster management tools identify nodes by this reply.
            None => {
                let nodes = self.view.topology.iter();
                nodes.map(|(key, node)| line(&self.view, key, &node.slots.ranges(), reach) + "\n").collect::<String>()
            }
            Some(asked) => self.view.topology.iter().flat_map(|(key, _)| lines_by_core(&self.view, key, asked, reach)).collect(),
        };
        r.verbatim("txt", lines.as_bytes());
        Ok(())
    }

    pub fn replicas(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let key = requests::named(&self.view, question, 2)?;
        if self.view.topology.get(key).is_replica() {
            return Err(Error::Text("ERR The specified node is not a master"));
        }
        let lines: Vec<String> =
            self.view.topology.replicas(key).map(|(key, _)| line(&self.view, key, &[], question.known.reach)).collect();
        r.array(lines.len());
        lines.iter().for_each(|line| r.bulk(line.as_bytes()));
        Ok(())
    }

    pub fn slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let core_of = |node: NodeKey, slot| self.view.topology.get(node).core_ports.map(|ports| ports.core_of(slot));
        let owners = slots::all().filter_map(|slot| Some((slot, self.view.topology.owner(slot)?)));
        let ranges = slots::runs(owners.map(|(slot, owner)| (slot, (owner, core_of(owner, slot)))));
        r.array(ranges.len());
        for (first, last, (owner, _)) in ranges {
            let available =
                self.view.topology.replicas(owner).filter(|(key, node)| !node.has_failed() && offset_of(&self.view, *key) != 0);
            let nodes: Vec<&Node> = [self.view.topology.get(owner)].into_iter().chain(available.map(|(_, node)| node)).collect();
            r.array(2 + nodes.len());
            r.integer(first.into());
            r.integer(last.into());
            nodes.into_iter().for_each(|node| write_endpoint(&self.view, node, SlotId(first), question.known.reach, r));
        }
        Ok(())
    }

    pub fn shards(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let primaries = self.view.topology.iter().filter(|(_, node)| node.is_primary());
        let shards: Vec<(NodeKey, PortRange)> =
            primaries.flat_map(|(key, _)| parts(&self.view, key).into_iter().map(move |part| (key, part))).collect();
        r.array(shards.len());
        for (key, PortRange { core, slots }) in shards {
            r.map(2);
            r.bulk(b"slots");
            r.array(2 * slots.len());
            slots.into_iter().flat_map(|(first, last)| [first, last]).for_each(|slot| r.integer(slot.into()));
            r.bulk(b"nodes");
            let nodes: Vec<NodeKey> = [key].into_iter().chain(self.view.topology.replicas(key).map(|(key, _)| key)).collect();
            r.array(nodes.len());
            nodes.into_iter().for_each(|key| write_member(&self.view, key, core, question.known.reach, r));
        }
        Ok(())
    }

    pub fn links(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let of_nodes = self.view.topology.iter().flat_map(|(_, node)| [node.link, node.inbound].map(|link| (node, link)));
        let links: Vec<(&Node, &Link)> = of_nodes.filter_map(|(node, link)| Some((node, self.bus.link(link?)?))).collect();
        r.array(links.len());
        for (node, link) in links {
            let events = match (link.is_established, link.unsent) {
                (false, _) => "",
                (true, 0) => "r",
                (true, _) => "rw",
            };
            r.map(6);
            r.text_entry("direction", if link.is_inbound { "from" } else { "to" });
            r.text_entry("node", &node.id.to_string());
            r.integer_entry("create-time", link.since_ms);
            r.text_entry("events", events);
            r.integer_entry("send-buffer-allocated", link.unsent as i64);
            r.integer_entry("send-buffer-used", link.unsent as i64);
        }
        Ok(())
    }

    pub fn info(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let mut assigned = 0;
        let mut suspected = 0;
        let mut failed = 0;
        for (_, Node { slots, flags, .. }) in self.view.topology.iter() {
            assigned += slots.len();
            match flags {
                _ if flags.any(Flags::FAILED) => failed += slots.len(),
                _ if flags.any(Flags::SUSPECTED) => suspected += slots.len(),
                _ => {}
            }
        }
        let own = self.view.topology.own();
        let with_slots = own.primary.map_or(own, |primary| self.view.topology.get(primary));
        let mut text = String::new();
        let mut line = |name: &str, value: &dyn std::fmt::Display| {
            write!(text, "{name}:{value}\r\n").expect("a string takes everything");
        };
        line("cluster_state", &if self.view.is_up() { "ok" } else { "fail" });
        line("cluster_slots_assigned", &assigned);
        line("cluster_slots_ok", &(assigned - suspected - failed));
        line("cluster_slots_pfail", &suspected);
        line("cluster_slots_fail", &failed);
        line("cluster_known_nodes", &self.view.topology.len());
        line("cluster_size", &self.view.voters());
        line("cluster_current_epoch", &self.view.current_epoch());
        line("cluster_my_epoch", &with_slots.config_epoch);
        for (way, counts) in [("sent", &self.bus.counts().sent), ("received", &self.bus.counts().received)] {
            for ((_, kind), count) in Kind::ALL.iter().zip(counts).filter(|(_, count)| **count > 0) {
                line(&format!("cluster_stats_messages_{kind}_{way}"), count);
            }
            line(&format!("cluster_stats_messages_{way}"), &counts.iter().sum::<u64>());
        }
        line("total_cluster_links_buffer_limit_exceeded", &self.bus.counts().overflowed_links);
        r.verbatim("txt", text.as_bytes());
        Ok(())
    }
}

/// A whole node's line, without the newline.
fn line(view: &View, key: NodeKey, ranges: &[(u16, u16)], reach: Reach) -> String {
    let node = view.topology.get(key);
    let shown = Shown {
        id: node.id,
        ip: &node.ip_for(reach.family),
        port: node.port_at(None, reach.has_tls, view.config()),
        flags: node.flags,
        ranges,
        fields: "",
    };
    config_file::line_of(&view.topology, key, &shown)
}

/// A node's lines, one per core that has its own port. `asked`: the local core that the client connected to.
fn lines_by_core(view: &View, key: NodeKey, asked: usize, reach: Reach) -> Vec<String> {
    let node = view.topology.get(key);
    let is_own = key == view.topology.own_key();
    let parts = parts(view, key);
    let lines = parts.into_iter().map(|PortRange { core, slots }| {
        let mut flags = node.flags;
        flags.set(Flags::MYSELF, is_own && core.is_none_or(|core| core == asked));
        let id = node.id.of_core(core.unwrap_or(0));
        let ip = &node.ip_for(reach.family);
        let shown = Shown { id, ip, port: node.port_at(core, reach.has_tls, view.config()), flags, ranges: &slots, fields: "" };
        config_file::line_of(&view.topology, key, &shown) + "\n"
    });
    lines.collect()
}

/// A node's slots, split by core if its cores have their own ports.
fn parts(view: &View, key: NodeKey) -> Vec<PortRange> {
    let node = view.topology.get(key);
    let Some(ports) = node.core_ports.filter(|_| !node.slots.is_empty()) else {
        return vec![PortRange { core: None, slots: node.slots.ranges() }];
    };
    let mut parts: Vec<PortRange> =
        (0..ports.cores).map(|core| PortRange { core: Some(core.into()), slots: Vec::new() }).collect();
    for (first, last, core) in slots::runs(node.slots.iter().map(|slot| (slot, ports.core_of(slot)))) {
        parts[core].slots.push((first, last));
    }
    parts
}

/// Writes the CLUSTER SLOTS entry of a node, or of its core that has `slot`: host, port, id and host metadata.
fn write_endpoint(view: &View, node: &Node, slot: SlotId, reach: Reach, r: &mut Reply<'_>) {
    let core = node.core_ports.map(|ports| ports.core_of(slot));
    let kind = view.config().cluster_preferred_endpoint_type;
    r.array(4);
    match kind {
        EndpointType::Unknown => r.null(),
        _ => r.bulk(host(node, kind, reach.family).as_bytes()),
    }
    r.integer(node.port_at(core, reach.has_tls, view.config()).into());
    r.bulk(node.id.of_core(core.unwrap_or(0)).as_bytes());
    let ip = node.ip_for(reach.family);
    let ip = (kind != EndpointType::Ip).then_some(("ip", &ip));
    let hostname = Some(("hostname", &node.hostname)).filter(|(_, name)| kind != EndpointType::Hostname && !name.is_empty());
    r.map(usize::from(ip.is_some()) + usize::from(hostname.is_some()));
    for (name, value) in ip.into_iter().chain(hostname) {
        r.text_entry(name, value);
    }
}

/// A node's replication offset.
fn offset_of(view: &View, key: NodeKey) -> u64 {
    if key == view.topology.own_key() { view.progress().offset } else { view.topology.get(key).offset }
}

/// A node in CLUSTER SHARDS, or a core of it.
fn write_member(view: &View, key: NodeKey, core: Option<usize>, reach: Reach, r: &mut Reply<'_>) {
    let node = view.topology.get(key);
    let offset = offset_of(view, key);
    let health = match node.has_failed() {
        true => "fail",
        false if node.is_replica() && offset == 0 => "loading",
        false => "online",
    };
    let has_name = !node.hostname.is_empty();
    let ports = [("port", false), ("tls-port", true)].map(|(name, has_tls)| (name, node.port_at(core, has_tls, view.config())));
    let ports = ports.into_iter().filter(|(_, port)| *port != 0);
    r.map(6 + ports.clone().count() + usize::from(has_name));
    r.text_entry("id", &node.id.of_core(core.unwrap_or(0)).to_string());
    ports.for_each(|(name, port)| r.integer_entry(name, port.into()));
    r.text_entry("ip", &node.ip_for(reach.family));
    r.text_entry("endpoint", &host(node, view.config().cluster_preferred_endpoint_type, reach.family));
    if has_name {
        r.text_entry("hostname", &node.hostname);
    }
    r.text_entry("role", if node.is_replica() { "replica" } else { "master" });
    r.integer_entry("replication-offset", offset as i64);
    r.text_entry("health", health);
}
