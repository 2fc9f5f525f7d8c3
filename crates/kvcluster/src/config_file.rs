//! nodes.conf: a node's knowledge of the cluster, in the lines of CLUSTER NODES, as redis-server 7.0 writes and reads them.
//!
//! ```text
//! <name> <ip>:<port>@<bus port>[,<host name>] <flags> <primary or -> <ping sent> <pong received> <epoch> <link> <slot or range>… [<slot>->-<node>] [<slot>-<-<node>]
//! vars currentEpoch <epoch> lastVoteEpoch <epoch> [slotsInTransit <slot or range>,…] [unsynchronized 1]
//! ```
//!
//! `unsynchronized` is specific to kvcore, and is written until a replica has synchronized with its new shard.
//! `slotsInTransit` is specific to kvcore and is written only while atomic slot migration leaves slots in transit. redis-server
//! skips it.
//!
//! The shard id follows the host name as `,shard-id=<name>`, as in Redis 7.2, but only in this node's own line. redis-server 7.0
//! reads it as part of the host name; it corrects its own line at once, but other lines only when it hears from those nodes.
//! Other nodes resend their shard ids anyway. Their lines have the addresses that they announce for clients, as in Valkey.
//! A node that commits by majority has `,member-of=<shard id>`, by which its successor is found while it is down.

use super::node::{Flags, Node, NodeAddress, NodeId};
use super::slots::{self, SlotSet};
use super::topology::{NodeKey, Topology};
use kvconfig::load::BUS_PORT_DISTANCE;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use std::collections::BTreeMap;
use std::fmt::Write;

/// The parsed contents of nodes.conf.
pub struct Stored {
    pub(super) topology: Topology,
    pub(super) current_epoch: u64,
    pub(super) last_vote_epoch: u64,
    /// Slots that were being imported, or had been migrated away, by atomic migration when the file was written.
    pub(super) in_transit: SlotSet,
    pub(super) is_unsynchronized: bool,
}

/// The subject of a line: a whole node, or one of its cores.
pub(super) struct Shown<'a> {
    pub id: NodeId,
    pub ip: &'a str,
    pub port: u16,
    pub flags: Flags,
    /// Slot ranges as (first, last).
    pub ranges: &'a [(u16, u16)],
    /// The `,name=value` fields after the host name. Only nodes.conf has any.
    pub fields: &'a str,
}

/// Formats the line of a node or of one of its cores, without the newline.
pub(super) fn line_of(topology: &Topology, key: NodeKey, shown: &Shown<'_>) -> String {
    let node = topology.get(key);
    let Shown { id, ip, port, flags, ranges, fields } = shown;
    let bus_port = node.address.bus_port;
    let hostname =
        if node.hostname.is_empty() && fields.is_empty() { String::new() } else { format!(",{}{fields}", node.hostname) };
    let primary = node.primary.map(|primary| topology.get(primary));
    let primary_id = primary.map_or_else(|| "-".to_owned(), |primary| primary.id.to_string());
    let epoch = primary.map_or(node.config_epoch, |primary| primary.config_epoch);
    let is_own = key == topology.own_key();
    let link = if is_own || node.link.is_some() { "connected" } else { "disconnected" };
    let mut line = format!(
        "{id} {ip}:{port}@{bus_port}{hostname} {flags} {primary_id} {} {} {epoch} {link}{}",
        topology.wall_ms(node.ping_sent_ms),
        topology.wall_ms(node.pong_received_ms),
        slots::ranges_text(ranges),
    );
    if is_own {
        let migrating = topology.migrating.iter().map(|(slot, to)| (slot, '>', to));
        let importing = topology.importing.iter().map(|(slot, from)| (slot, '<', from));
        let moving: BTreeMap<_, _> = importing.chain(migrating).map(|(slot, way, node)| (slot, (way, node))).collect();
        for (slot, (way, node)) in moving {
            write!(line, " [{}-{way}-{}]", slot.0, topology.get(*node).id).expect("a string takes everything");
        }
    }
    line
}

pub(super) fn write(
    topology: &Topology,
    current_epoch: u64,
    last_vote_epoch: u64,
    in_transit: &SlotSet,
    is_unsynchronized: bool,
) -> String {
    let nodes = topology.iter().filter(|(_, node)| !node.is_in_handshake());
    let lines = nodes.map(|(key, Node { id, address, flags, slots, shard_id, for_clients, is_member, .. })| {
        let fields = &match key == topology.own_key() {
            true => shard_id.map(|id| format!(",shard-id={id}")).unwrap_or_default(),
            false => {
                for_clients.fields() + &shard_id.filter(|_| *is_member).map(|id| format!(",member-of={id}")).unwrap_or_default()
            }
        };
        line_of(
            topology,
            key,
            &Shown { id: *id, ip: &address.ip, port: address.port, flags: *flags, ranges: &slots.ranges(), fields },
        ) + "\n"
    });
    let mut text = lines.collect::<String>() + &format!("vars currentEpoch {current_epoch} lastVoteEpoch {last_vote_epoch}");
    if !in_transit.is_empty() {
        text += &format!(" slotsInTransit {}", slots::ranges_text(&in_transit.ranges()).trim_start().replace(' ', ","));
    }
    if is_unsynchronized {
        text += " unsynchronized 1";
    }
    text + "\n"
}

/// A parsed node line, which still refers to other nodes by id.
struct Line {
    node: Node,
    is_own: bool,
    primary: Option<NodeId>,
    slots: Vec<SlotId>,
    /// Migrating (`true`) and importing (`false`) slots, each with the other node.
    moving: Vec<(SlotId, bool, NodeId)>,
}

/// Parses nodes.conf. `Ok(None)`: the file is empty, as happens if the node was stopped during its first start. An error names
/// the invalid line and the reason.
pub fn read(now: i64, text: &str) -> Result<Option<Stored>, String> {
    let mut nodes = Vec::new();
    let mut epochs = [0, 0];
    let mut in_transit = SlotSet::default();
    let mut is_unsynchronized = false;
    for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let words: Vec<&str> = line.split_ascii_whitespace().collect();
        let read = match words[..] {
            ["vars", ref rest @ ..] => read_variables(rest, &mut epochs, &mut in_transit, &mut is_unsynchronized),
            _ => read_node(now, &words).map(|line| nodes.push(line)),
        };
        read.map_err(|why| format!("line {}: {why}", number + 1))?;
    }
    if nodes.is_empty() {
        return Ok(None);
    }
    let at = nodes.iter().position(|line| line.is_own).ok_or("no line has the flag 'myself'")?;
    let mut lines = nodes;
    let own = lines.remove(at);
    let mut topology = Topology::new(own.node);
    let mut known = vec![(topology.own_key(), own.primary, own.slots, own.moving)];
    for Line { node, is_own, primary, slots, moving } in lines {
        if is_own || topology.find(node.id).is_some() {
            return Err(format!("node {} has two lines, or two nodes have the flag 'myself'", node.id));
        }
        known.push((topology.add(node), primary, slots, moving));
    }
    for (key, primary, slots, moving) in known {
        if let Some(primary) = primary {
            let primary = find_or_add(now, &mut topology, primary);
            topology.get_mut(key).primary = Some(primary);
        }
        slots.into_iter().for_each(|slot| topology.assign(slot, Some(key)));
        for (slot, leaves, other) in moving {
            let other = find_or_add(now, &mut topology, other);
            let moving = if leaves { &mut topology.migrating } else { &mut topology.importing };
            moving.insert(slot, other);
        }
    }
    let highest = topology.iter().map(|(_, node)| node.config_epoch).max().unwrap_or_default();
    Ok(Some(Stored {
        topology,
        current_epoch: epochs[0].max(highest),
        last_vote_epoch: epochs[1],
        in_transit,
        is_unsynchronized,
    }))
}

fn find_or_add(now: i64, topology: &mut Topology, id: NodeId) -> NodeKey {
    topology.find(id).unwrap_or_else(|| topology.add(Node::new(now, id, Flags::NO_ADDRESS)))
}

fn read_variables(
    words: &[&str],
    epochs: &mut [u64; 2],
    in_transit: &mut SlotSet,
    is_unsynchronized: &mut bool,
) -> Result<(), String> {
    for pair in words.chunks(2) {
        let [name, value] = pair else { return Err("a variable without a value".to_owned()) };
        let at = match name.to_ascii_lowercase().as_str() {
            "currentepoch" => 0,
            "lastvoteepoch" => 1,
            "unsynchronized" => {
                *is_unsynchronized = *value == "1";
                continue;
            }
            "slotsintransit" => {
                for range in value.split(',') {
                    in_transit.extend(read_range(range)?);
                }
                continue;
            }
            // Ignore unknown variables, which later versions may write.
            _ => continue,
        };
        epochs[at] = value.parse().map_err(|_| format!("'{value}' is no epoch"))?;
    }
    Ok(())
}

fn read_id(text: &str) -> Result<NodeId, String> {
    NodeId::parse(text.as_bytes()).ok_or_else(|| format!("'{text}' is no node's name"))
}

fn read_node(now: i64, words: &[&str]) -> Result<Line, String> {
    let [id, address, flags, primary, ping, pong, epoch, _link, slots @ ..] = words else {
        return Err("a node has at least 8 fields".to_owned());
    };
    let mut node = Node::new(now, read_id(id)?, Flags::default());
    // Later versions append `name=value` fields after the host name.
    let mut parts = address.split(',');
    node.address = read_address(parts.next().unwrap_or_default())?;
    node.hostname = parts.next().filter(|name| !name.contains('=')).unwrap_or_default().to_owned();
    for (name, value) in parts.filter_map(|field| field.split_once('=')) {
        match name {
            "member-of" => {
                node.shard_id = NodeId::parse(value.as_bytes());
                node.is_member = true;
            }
            "shard-id" => node.shard_id = NodeId::parse(value.as_bytes()),
            // Later versions give the plain port first, also if there is none.
            "tls-port" if node.address.port == 0 => node.address.port = value.parse().unwrap_or(0),
            _ => node.for_clients.take_field(name, value),
        }
    }
    for name in flags.split(',').filter(|name| *name != "noflags") {
        let flag = Flags::NAMES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name));
        node.flags.set(flag.ok_or_else(|| format!("unknown flag '{name}'"))?.0, true);
    }
    let happened = |text: &str| if text == "0" { 0 } else { now };
    node.ping_sent_ms = happened(ping);
    node.pong_received_ms = happened(pong);
    node.failed_ms = if node.has_failed() { now } else { 0 };
    let primary = if *primary == "-" { None } else { Some(read_id(primary)?) };
    // A replica's line has its primary's epoch.
    if primary.is_none() {
        node.config_epoch = epoch.parse().map_err(|_| format!("'{epoch}' is no epoch"))?;
    }
    let is_own = node.flags.any(Flags::MYSELF);
    let mut line = Line { node, is_own, primary, slots: Vec::new(), moving: Vec::new() };
    for word in slots {
        read_slots(word, &mut line)?;
    }
    Ok(line)
}

fn read_address(text: &str) -> Result<NodeAddress, String> {
    let wrong = || format!("'{text}' is no address");
    let (ip, ports) = text.rsplit_once(':').ok_or_else(wrong)?;
    let (port, bus_port) = ports.split_once('@').map_or((ports, None), |(port, bus_port)| (port, Some(bus_port)));
    let number = |text: &str| text.parse::<u16>().map_err(|_| wrong());
    let port = number(port)?;
    let bus_port = bus_port.map_or(Ok(port.saturating_add(BUS_PORT_DISTANCE)), number)?;
    Ok(NodeAddress { ip: ip.to_owned(), port, bus_port, second_port: 0 })
}

fn read_slot(text: &str, word: &str) -> Result<u16, String> {
    text.parse().ok().filter(|slot| *slot < SLOTS).ok_or_else(|| format!("'{word}' is no slot"))
}

/// `7` or `7-9`.
fn read_range(word: &str) -> Result<impl Iterator<Item = SlotId>, String> {
    let (first, last) = word.split_once('-').unwrap_or((word, word));
    Ok((read_slot(first, word)?..=read_slot(last, word)?).map(SlotId))
}

fn read_slots(word: &str, line: &mut Line) -> Result<(), String> {
    let wrong = || format!("'{word}' is no slot");
    if let Some(moving) = word.strip_prefix('[').and_then(|word| word.strip_suffix(']')) {
        let (number, rest) = moving.split_once('-').ok_or_else(wrong)?;
        let (way, node) = rest.split_once('-').ok_or_else(wrong)?;
        line.moving.push((SlotId(read_slot(number, word)?), way == ">", read_id(node)?));
        return Ok(());
    }
    line.slots.extend(read_range(word)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "0123456789012345678901234567890123456789";

    #[test]
    fn a_file_of_redis_is_read_and_written_as_it_was() {
        let second = "a".repeat(40);
        let third = "b".repeat(40);
        let text = format!(
            "{OWN} 127.0.0.1:7000@17000,host-1 myself,master - 0 0 3 connected 0-5460 5462 [5-<-{second}] [7->-{second}]\n\
             {second} 127.0.0.1:7001@17001 master - 0 0 2 disconnected 5461\n\
             {third} ::1:7002@17002 slave,fail {second} 0 0 2 disconnected\n\
             vars currentEpoch 6 lastVoteEpoch 5 slotsInTransit 5,16000-16383 unsynchronized 1\n"
        );
        let stored = read(7, &text).expect("a good file").expect("with nodes");
        stored.topology.check_invariants();
        assert_eq!(
            write(&stored.topology, stored.current_epoch, stored.last_vote_epoch, &stored.in_transit, stored.is_unsynchronized),
            text
        );
    }

    #[test]
    fn a_damaged_file_is_refused_with_the_line() {
        let good = format!("{OWN} 127.0.0.1:7000@17000 myself,master - 0 0 3 connected");
        for (text, why) in [
            (format!("{good} 16384"), "line 1: '16384' is no slot"),
            (format!("\n{OWN} 127.0.0.1:7000"), "line 2: a node has at least 8 fields"),
            (good.replace("myself", "itself"), "line 1: unknown flag 'itself'"),
            (good.replace("myself,", ""), "no line has the flag 'myself'"),
            (format!("{good}\nvars currentEpoch x"), "line 2: 'x' is no epoch"),
            (format!("{good}\n{good}"), &format!("node {OWN} has two lines, or two nodes have the flag 'myself'")),
        ] {
            assert_eq!(read(0, &text).err().as_deref(), Some(why));
        }
        assert!(matches!(read(0, "\n"), Ok(None)));
    }

    #[test]
    fn addresses_for_clients_are_kept() {
        let line = |fields: &str| format!("{} 10.0.0.2:1@2,{fields} master - 0 0 1 disconnected\n", "a".repeat(40));
        let of_valkey = ",availability-zone=a,client-tls-port=4,client-tcp-port=3,client-ipv6=::5,client-ipv4=1.2.3.4,tls-port=0";
        let text = format!("{OWN} 10.0.0.1:1@2 myself,master - 0 0 3 connected\n{}", line(of_valkey));
        let stored = read(0, &text).expect("a good file").expect("with nodes");
        let written = write(&stored.topology, 3, 0, &stored.in_transit, stored.is_unsynchronized);
        assert!(written.contains(&line(",client-ipv4=1.2.3.4,client-ipv6=::5,client-tcp-port=3,client-tls-port=4")), "{written}");
    }

    #[test]
    fn the_shards_of_members_are_kept() {
        let text = include_str!("../../../tests/fixtures/format-9/nodes.conf");
        let stored = read(0, text).expect("a good file").expect("with nodes");
        let own = stored.topology.own().shard_id;
        assert_eq!(stored.topology.iter().filter(|(_, node)| node.is_member && node.shard_id == own).count(), 2);
        let written = write(&stored.topology, 3, 0, &stored.in_transit, stored.is_unsynchronized);
        assert_eq!(written.matches(",member-of=").count(), text.matches(",member-of=").count());
    }

    #[test]
    fn a_file_of_a_later_version_is_read() {
        let text =
            format!("{OWN} 127.0.0.1:7000@17000,,tls-port=0,nodename=a,shard-id={OWN} myself,master - 0 0 3 connected 1\n");
        let stored = read(0, &text).expect("a good file").expect("with nodes");
        assert_eq!(stored.topology.own().hostname, "");
        assert!(
            text.replace("tls-port=0,nodename=a,", "") + "vars currentEpoch 3 lastVoteEpoch 0\n"
                == write(&stored.topology, 3, 0, &stored.in_transit, stored.is_unsynchronized)
        );
    }
}
