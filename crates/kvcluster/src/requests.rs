//! The CLUSTER subcommands that change state. The read-only ones are in `show`.

use super::client_address::Reach;
use super::node::{Flags, NodeAddress, NodeId};
use super::topology::NodeKey;
use super::{Cluster, Output, random_id};
use kvconfig::load::BUS_PORT_DISTANCE;
use kvmachine::Level;
use kvshard::keyspace::slot::{SLOTS, SlotId};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Reply};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(super) const KEYS_ARE_BEING_REMOVED: &str = "TRYAGAIN Keys of an earlier migration are being removed";

/// A client's CLUSTER command, with the context needed to answer it.
pub struct Question<'a> {
    pub args: Args<'a>,
    pub known: &'a Known,
}

/// Context that the cores supply: details of the client's connection, and key counts summed over all cores.
#[derive(Default)]
pub struct Known {
    /// Number of keys in all databases; 0 for subcommands that do not count them.
    pub keys: usize,
    /// Keys in the slot that the command is about, if there is one.
    pub count_in_slot: usize,
    /// The core whose own port the client connected to; `None`: it used the shared port.
    pub asked_core: Option<usize>,
    /// This node's IP address as the client sees it; empty for a Unix socket.
    pub own_ip: String,
    pub reach: Reach,
    /// A replica that has not failed is disconnected, or lacks writes from before this command.
    pub has_lagging_replica: bool,
    /// The client that asks.
    pub client: Option<kvshard::keyspace::ClientId>,
}

/// Handles one subcommand.
pub type ClusterHandler = fn(&mut Cluster, &Question<'_>, &mut Reply<'_>) -> Result<(), Error>;

/// A slot that an argument names.
pub fn slot(word: &[u8]) -> Result<SlotId, Error> {
    let number = parse_i64(word).filter(|slot| (0..i64::from(SLOTS)).contains(slot));
    number.map(|slot| SlotId(slot as u16)).ok_or(Error::Text("ERR Invalid or out of range slot"))
}

/// A range that two arguments name: its first and its last slot.
pub fn range(first: &[u8], last: &[u8]) -> Result<(u16, u16), Error> {
    let (SlotId(first), SlotId(last)) = (slot(first)?, slot(last)?);
    if first > last {
        return Err(Error::Owned(format!("ERR Start slot number {first} is greater than end slot number {last}")));
    }
    Ok((first, last))
}

fn slots_named(args: Args<'_>, from: usize) -> Result<Vec<SlotId>, Error> {
    args.from(from).iter().map(slot).collect()
}

/// Expands the arguments starting at `from`, pairs of first and last slot, into a list of slots.
pub fn ranges_named(args: Args<'_>, from: usize) -> Result<Vec<SlotId>, Error> {
    let mut slots = Vec::new();
    for pair in slots_named(args, from)?.chunks(2) {
        let [SlotId(first), SlotId(last)] = *pair else {
            let name = String::from_utf8_lossy(args.at(1)).to_ascii_lowercase();
            return Err(Error::Owned(format!("ERR wrong number of arguments for 'cluster|{name}' command")));
        };
        if first > last {
            return Err(Error::Owned(format!("ERR start slot number {first} is greater than end slot number {last}")));
        }
        slots.extend((first..=last).map(SlotId));
    }
    Ok(slots)
}

/// Checks and removes the `TIMEOUT <ms>` at the end of SETSLOT. It limits Valkey's wait for replicas; kvcore does not wait.
fn without_timeout(args: Args<'_>) -> Result<Args<'_>, Error> {
    let at = if args.is(3, "stable") { 4 } else { 5 };
    if !(at + 1..=at + 2).contains(&args.len()) || !args.is(at, "timeout") {
        return Ok(args);
    }
    match parse_i64(args.get(at + 1).ok_or(Error::Text("ERR Missing timeout value"))?) {
        None => Err(Error::Text("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Error::Text("ERR timeout is negative")),
        Some(_) => Ok(args.slice(0, at)),
    }
}

impl Cluster {
    /// Handles a client's request. [`Output::Save`] precedes every output that tells other nodes of the change, and must be
    /// carried out before the client gets its reply.
    pub fn ask(&mut self, now: i64, request: ClusterHandler, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        self.now = now;
        // A node does not know its IP until another node connects to it. Clients need the IP to reach the core ports, so use the
        // one the client sees.
        let is_unknown = self.topology.own().place.ip.is_empty() && self.topology.own().core_ports.is_some();
        if is_unknown {
            question.known.own_ip.clone_into(&mut self.topology.own_mut().place.ip);
        }
        let answer = request(self, question, r);
        if is_unknown {
            self.topology.own_mut().place.ip.clear();
        }
        self.settle();
        answer
    }

    /// The node that an argument names.
    pub(super) fn named(&self, question: &Question<'_>, at: usize) -> Result<NodeKey, Error> {
        self.find(question.args.at(at)).ok_or_else(|| Error::repeating("ERR Unknown node ", question.args.at(at), ""))
    }

    fn find(&self, name: &[u8]) -> Option<NodeKey> {
        self.topology.find(NodeId::parse(name)?)
    }

    pub fn my_id(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        r.bulk(self.topology.own().id.as_bytes());
        Ok(())
    }

    pub fn my_shard_id(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        r.bulk(self.topology.own().shard_id.expect("it has one from its start").as_bytes());
        Ok(())
    }

    // ---- who is in the cluster ----

    pub fn meet(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let number = |at: usize, what: &str| {
            let wrong = || Error::repeating(&format!("ERR Invalid {what} port specified: "), args.at(at), "");
            parse_i64(args.at(at)).ok_or_else(wrong)
        };
        let port = number(3, "TCP base")?;
        let bus_port = if args.len() > 4 { number(4, "TCP bus")? } else { port.saturating_add(BUS_PORT_DISTANCE.into()) };
        let ip = std::str::from_utf8(args.at(2)).ok().and_then(|ip| ip.parse::<IpAddr>().ok());
        let ports =
            u16::try_from(port).ok().zip(u16::try_from(bus_port).ok()).filter(|(port, bus_port)| *port > 0 && *bus_port > 0);
        let (Some(ip), Some((port, bus_port))) = (ip, ports) else {
            let address = [args.at(2), b":", args.at(3)].concat();
            return Err(Error::repeating("ERR Invalid node address specified: ", &address, ""));
        };
        let place = NodeAddress { ip: ip.to_string(), port, bus_port, second_port: 0 };
        // A handshake with this address may already be in progress.
        if !self.topology.iter().any(|(_, node)| node.is_in_handshake() && node.place == place) {
            self.begin_handshake(place, Flags::HANDSHAKE.with(Flags::MEET));
        }
        r.ok();
        Ok(())
    }

    pub fn forget_node(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if NodeId::parse(question.args.at(2)).is_some_and(|id| self.topology.find(id).is_none() && self.is_banned(id)) {
            // Gossip from another node has already made this node forget it.
            r.ok();
            return Ok(());
        }
        let key = self.named(question, 2)?;
        if key == self.topology.own_key() {
            return Err(Error::Text("ERR I tried hard but I can't forget myself..."));
        }
        if self.topology.own().primary == Some(key) {
            return Err(Error::Text("ERR Can't forget my master!"));
        }
        self.banned.insert(self.topology.get(key).id, self.now + self.ban_ms());
        self.forget(key);
        r.ok();
        Ok(())
    }

    pub fn count_reports(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let key = self.named(question, 2)?;
        r.integer(self.reports(key) as i64);
        Ok(())
    }

    pub fn reset(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let is_hard = match question.args.get(2) {
            None => false,
            Some(word) if word.eq_ignore_ascii_case(b"hard") => true,
            Some(word) if word.eq_ignore_ascii_case(b"soft") => false,
            Some(_) => return Err(Error::Syntax),
        };
        let (own, leaves_shard) = (self.topology.own_key(), is_hard || self.is_replica());
        if !self.is_replica() && question.known.keys > 0 {
            return Err(Error::Text("ERR CLUSTER RESET can't be called with master nodes containing keys"));
        }
        if self.topology.promote(own) {
            self.out.extend([Output::Follow(None), Output::DropAllKeys]);
        }
        self.topology.migrating.clear();
        self.topology.importing.clear();
        self.manual.reset(&mut self.out);
        self.topology.give_up_slots(own);
        self.topology.others().into_iter().for_each(|key| self.forget(key));
        self.banned.clear();
        if leaves_shard {
            self.topology.own_mut().shard_id = Some(random_id(&mut self.random));
        }
        if is_hard {
            (self.current_epoch, self.last_vote_epoch) = (0, 0);
            let id = random_id(&mut self.random);
            self.topology.rename(own, id);
            self.topology.own_mut().config_epoch = 0;
            self.log(Level::Warning, "configEpoch set to 0 via CLUSTER RESET HARD".to_owned());
            self.log(Level::Notice, format!("Node hard reset, now I'm {id}"));
        }
        self.changed();
        r.ok();
        Ok(())
    }

    // ---- roles ----

    pub fn replicate(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let primary = self.named(question, 2)?;
        if primary == self.topology.own_key() {
            return Err(Error::Text("ERR Can't replicate myself"));
        }
        if self.topology.get(primary).is_replica() {
            return Err(Error::Text("ERR I can only replicate a master, not a replica."));
        }
        if !self.is_replica() && (!self.topology.own().slots.is_empty() || question.known.keys > 0) {
            return Err(Error::Text("ERR To set a master the node must be empty and without assigned slots."));
        }
        self.follow(primary, false);
        // Primaries refuse their votes to a node that they still take for a primary.
        self.broadcast_pong(false);
        r.ok();
        Ok(())
    }

    /// REPLICATE NO ONE: a replica becomes an empty primary in a shard of its own.
    pub fn stop_replicating(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.topology.promote(self.topology.own_key()) {
            self.log(Level::Notice, "Leaving the shard to become an empty master (user request).".to_owned());
            self.out.extend([Output::Follow(None), Output::DropAllKeys]);
            self.manual.reset(&mut self.out);
            self.topology.own_mut().shard_id = Some(random_id(&mut self.random));
            self.changed();
            self.broadcast_pong(false);
        }
        r.ok();
        Ok(())
    }

    pub fn fail_over(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let word = question.args.get(2).map(<[u8]>::to_ascii_lowercase);
        let (is_forced, takes_over) = match word.as_deref() {
            None => (false, false),
            Some(b"force") => (true, false),
            Some(b"takeover") => (true, true),
            Some(_) => return Err(Error::Syntax),
        };
        if !self.is_replica() {
            return Err(Error::Text("ERR You should send CLUSTER FAILOVER to a replica"));
        }
        let primary = self.topology.own().primary.ok_or(Error::Text("ERR I'm a replica but my master is unknown to me"))?;
        let node = self.topology.get(primary);
        if !is_forced && (node.has_failed() || node.link.is_none()) {
            return Err(Error::Text("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE"));
        }
        if !is_forced && self.progress.has_skipped_writes {
            return Err(Error::Text("ERR This replica has skipped writes, please use CLUSTER FAILOVER FORCE"));
        }
        if takes_over && self.is_in_group() {
            return Err(Error::Text(
                "ERR TAKEOVER is not allowed with replication-commit majority, please use CLUSTER FAILOVER FORCE",
            ));
        }
        if takes_over {
            self.log(Level::Warning, "Taking over the master (user request).".to_owned());
            self.bump_epoch();
            self.replace_primary();
        } else {
            self.begin_manually(primary, is_forced);
        }
        r.ok();
        Ok(())
    }

    // ---- slots ----

    pub fn add_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = slots_named(question.args, 2)?;
        self.take_slots(slots, true, r)
    }

    pub fn delete_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = slots_named(question.args, 2)?;
        self.take_slots(slots, false, r)
    }

    pub fn add_ranges(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = ranges_named(question.args, 2)?;
        self.take_slots(slots, true, r)
    }

    pub fn delete_ranges(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = ranges_named(question.args, 2)?;
        self.take_slots(slots, false, r)
    }

    /// Assigns the slots to this node (`adds`), or unassigns them.
    fn take_slots(&mut self, slots: Vec<SlotId>, adds: bool, r: &mut Reply<'_>) -> Result<(), Error> {
        let mut seen = BTreeSet::new();
        for SlotId(slot) in slots.iter().copied() {
            let problem = match self.topology.owner(SlotId(slot)) {
                Some(_) if adds => "is already busy",
                None if !adds => "is already unassigned",
                _ if !seen.insert(slot) => "specified multiple times",
                _ => continue,
            };
            return Err(Error::Owned(format!("ERR Slot {slot} {problem}")));
        }
        let to = adds.then_some(self.topology.own_key());
        for slot in slots {
            self.topology.importing.remove(&slot);
            self.topology.assign(slot, to);
        }
        self.changed();
        r.ok();
        Ok(())
    }

    pub fn flush_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if question.known.keys > 0 {
            return Err(Error::Text("ERR DB must be empty to perform CLUSTER FLUSHSLOTS."));
        }
        self.topology.give_up_slots(self.topology.own_key());
        self.changed();
        r.ok();
        Ok(())
    }

    pub fn set_slot(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.is_replica() {
            return Err(Error::Text("ERR Please use SETSLOT only with masters."));
        }
        let slot = slot(question.args.at(2))?;
        let args = without_timeout(question.args)?;
        let own = self.topology.own_key();
        let is_own = self.topology.owner(slot) == Some(own);
        match (args.at(3).to_ascii_lowercase().as_slice(), args.len()) {
            (b"migrating", 5) if !is_own => return Err(Error::Owned(format!("ERR I'm not the owner of hash slot {}", slot.0))),
            (b"importing", 5) if is_own => {
                return Err(Error::Owned(format!("ERR I'm already the owner of hash slot {}", slot.0)));
            }
            (b"migrating", 5) => {
                let to = self.other_primary(args.at(4), "I don't know about node ")?;
                self.topology.migrating.insert(slot, to);
            }
            (b"importing", 5) => {
                let from = self.other_primary(args.at(4), "I don't know about node ")?;
                self.check_is_dropped(slot, question.known.count_in_slot)?;
                self.topology.importing.insert(slot, from);
            }
            (b"stable", 4) => {
                self.topology.importing.remove(&slot);
                self.topology.migrating.remove(&slot);
            }
            (b"node", 5) => {
                let to = self.other_primary(args.at(4), "Unknown node ")?;
                self.give_slot(slot, to, question.known.count_in_slot)?;
            }
            _ => {
                return Err(Error::Text("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"));
            }
        }
        self.changed();
        r.ok();
        Ok(())
    }

    /// Refuses to take a slot back while `keys` of its old keys are left: their deletion would stop, and they would be served.
    fn check_is_dropped(&self, slot: SlotId, keys: usize) -> Result<(), Error> {
        if keys > 0 && self.dropped.contains(slot) {
            return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
        }
        Ok(())
    }

    fn other_primary(&self, name: &[u8], unknown: &str) -> Result<NodeKey, Error> {
        let node = self.find(name).ok_or_else(|| Error::repeating(&format!("ERR {unknown}"), name, ""))?;
        if self.topology.get(node).is_replica() {
            return Err(Error::Text("ERR Target node is not a master"));
        }
        Ok(node)
    }

    /// SETSLOT NODE: completes a slot migration, on the source or the target.
    fn give_slot(&mut self, slot: SlotId, to: NodeKey, keys: usize) -> Result<(), Error> {
        let own = self.topology.own_key();
        let was_own = self.topology.owner(slot) == Some(own);
        if was_own && to != own && keys > 0 {
            return Err(Error::Owned(format!(
                "ERR Can't assign hashslot {} to a different node while I still hold keys for this hash slot.",
                slot.0
            )));
        }
        if to == own {
            self.check_is_dropped(slot, keys)?;
        }
        if to == own && self.topology.importing.contains_key(&slot) {
            self.check_epoch_may_rise()?;
        }
        if keys == 0 {
            self.topology.migrating.remove(&slot);
        }
        self.topology.assign(slot, Some(to));
        if was_own && to != own && self.topology.own().slots.is_empty() && self.config.cluster_allow_replica_migration {
            self.follow_new_primary(to);
        }
        if to == own && self.topology.importing.remove(&slot).is_some() {
            // The claim has to be newer than that of the node that had the slot.
            if self.bump_epoch() {
                self.log(Level::Warning, format!("configEpoch updated after importing slot {}", slot.0));
            }
            self.broadcast_pong(false);
        }
        Ok(())
    }

    // ---- epochs and the file ----

    pub fn bump(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        self.check_epoch_may_rise()?;
        let word = if self.bump_epoch() { "BUMPED" } else { "STILL" };
        r.simple(&format!("{word} {}", self.topology.own().config_epoch));
        Ok(())
    }

    pub fn set_epoch(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let epoch = parse_i64(question.args.at(2)).ok_or(Error::NotInteger)?;
        let Ok(wanted) = u64::try_from(epoch) else {
            return Err(Error::Owned(format!("ERR Invalid config epoch specified: {epoch}")));
        };
        if self.topology.len() > 1 {
            return Err(Error::Text("ERR The user can assign a config epoch only when the node does not know any other node."));
        }
        if self.topology.own().config_epoch != 0 {
            return Err(Error::Text("ERR Node config epoch is already non-zero"));
        }
        self.topology.own_mut().config_epoch = wanted;
        self.current_epoch = self.current_epoch.max(wanted);
        self.log(Level::Warning, format!("configEpoch set to {wanted} via CLUSTER SET-CONFIG-EPOCH"));
        self.changed();
        r.ok();
        Ok(())
    }

    pub fn save_config(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        self.changed();
        r.ok();
        Ok(())
    }

    // ---- DEBUG ----

    /// DROP-CLUSTER-PACKET-FILTER: packets of this kind are ignored from now on; -1: none.
    pub fn drop_packets(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let kind = parse_i64(question.args.at(2)).ok_or(Error::NotInteger)?;
        self.dropped_kind = u16::try_from(kind).ok();
        r.ok();
        Ok(())
    }

    /// CLUSTERLINK KILL: closes the outbound link to a node, the inbound link from it, or both.
    pub fn kill_links(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let key = self.find(args.at(4)).ok_or_else(|| Error::repeating("ERR Unknown node ", args.at(4), ""))?;
        let node = self.topology.get(key);
        let (link, inbound) = (node.link, node.inbound);
        let killed = match args.at(3).to_ascii_lowercase().as_slice() {
            b"to" => [link, None],
            b"from" => [None, inbound],
            b"all" => [link, inbound],
            _ => return Err(Error::Syntax),
        };
        killed.into_iter().flatten().for_each(|connection| self.drop_link(connection));
        r.ok();
        Ok(())
    }
}
