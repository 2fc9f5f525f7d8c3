//! The primaries of a cluster and their slots, as one of its nodes sees them.

use super::Trouble;
use super::node::Node;
use crate::address::Endpoint;
use crate::client::Value;
use std::collections::BTreeMap;

pub const SLOTS: usize = 16384;

pub(crate) struct Topology {
    /// By their ids. Those without slots are included: one that imports its first slot has keys already.
    pub primaries: BTreeMap<String, Endpoint>,
    /// The id of each slot's primary.
    pub owners: Vec<String>,
    /// The id of the asked node; if that is a replica, the id of its primary.
    pub own_primary: String,
    pub is_replica: bool,
}

impl Topology {
    pub(crate) async fn read(node: &mut Node) -> Result<Topology, Trouble> {
        let (nodes, slots) = (node.demand(&["CLUSTER", "NODES"]).await?, node.demand(&["CLUSTER", "SLOTS"]).await?);
        let topology = Topology::parse(&node.endpoint, &nodes.text(), &slots);
        let topology = topology.ok_or_else(|| node.fault("its description of the cluster is malformed"))?;
        match topology.owners.iter().position(String::is_empty) {
            Some(slot) => Err(node.fault(format!("no node of its cluster has slot {slot}"))),
            None => Ok(topology),
        }
    }

    fn parse(asked: &Endpoint, nodes: &str, slots: &Value) -> Option<Topology> {
        let (mut primaries, mut owners, mut own) = (BTreeMap::new(), vec![String::new(); SLOTS], None);
        for line in nodes.lines() {
            let [id, address, flags, primary, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
            let has = |flag| flags.split(',').any(|other| other == flag);
            if has("myself") {
                own = Some((if has("slave") { primary } else { id }.to_owned(), has("slave")));
            }
            if has("master") && !has("fail") && !has("noaddr") {
                let (host, port) = address.split('@').next()?.rsplit_once(':')?;
                primaries.insert(id.to_owned(), asked.neighbour(host, port)?);
            }
        }
        // CLUSTER SLOTS has the endpoints that are meant for clients. `?` stands for a host name that was never announced.
        for range in slots.items() {
            let [first, last, primary, ..] = range.items() else { return None };
            let [host, port, id, ..] = primary.items() else { return None };
            if host.text() != "?" || !primaries.contains_key(&*id.text()) {
                primaries.insert(id.text().into_owned(), asked.neighbour(&host.text(), &port.text())?);
            }
            owners.get_mut(first.text().parse::<usize>().ok()?..=last.text().parse().ok()?)?.fill(id.text().into_owned());
        }
        let (own_primary, is_replica) = own?;
        Some(Topology { primaries, owners, own_primary, is_replica })
    }
}

pub fn slot_of(key: &[u8]) -> usize {
    static CRC: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        rest.iter().position(|byte| *byte == b'}').filter(|close| *close > 0).map(|close| &rest[..close])
    });
    usize::from(CRC.checksum(tag.unwrap_or(key))) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(["a", "x{a}{b}", "b", "123456789"].map(|key| slot_of(key.as_bytes())), [15495, 15495, 3300, 0x31c3]);
        assert_ne!(slot_of(b"{}{a}"), 15495);
    }
}
