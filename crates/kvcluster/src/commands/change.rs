//! The CLUSTER subcommands that change state. The read-only ones are in `show`.

use crate::membership::{failure, gossip};
use crate::node::{Flags, NodeAddress, NodeId};
use crate::output::{Outbox, Output};
use crate::requests::{ClusterHandler, KEYS_ARE_BEING_REMOVED, Question, ranges_named, slot, slots_named};
use crate::topology::NodeKey;
use crate::view::View;
use crate::{Cluster, requests};
use kvconfig::load::BUS_PORT_DISTANCE;
use kvmachine::Level;
use kvshard::keyspace::slot::SlotId;
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Reply};
use std::collections::BTreeSet;
use std::net::IpAddr;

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
        self.view.set_time(now);
        // A node does not know its IP until another node connects to it. Clients need the IP to reach the core ports, so use the
        // one the client sees.
        let is_unknown = self.view.topology.own().address.ip.is_empty() && self.view.topology.own().core_ports.is_some();
        if is_unknown {
            question.known.own_ip.clone_into(&mut self.view.topology.own_mut().address.ip);
        }
        let answer = request(self, question, r);
        if is_unknown {
            self.view.topology.own_mut().address.ip.clear();
        }
        self.settle();
        answer
    }

    pub fn my_id(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        r.bulk(self.view.topology.own().id.as_bytes());
        Ok(())
    }

    pub fn my_shard_id(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        r.bulk(self.view.topology.own().shard_id.expect("it has one from its start").as_bytes());
        Ok(())
    }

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
        let address = NodeAddress { ip: ip.to_string(), port, bus_port, second_port: 0 };
        // A handshake with this address may already be in progress.
        if !self.view.topology.iter().any(|(_, node)| node.is_in_handshake() && node.address == address) {
            gossip::begin_handshake(&mut self.view, &mut self.out, address, Flags::HANDSHAKE.with(Flags::MEET));
        }
        r.ok();
        Ok(())
    }

    pub fn forget_node(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if NodeId::parse(question.args.at(2)).is_some_and(|id| self.view.topology.find(id).is_none() && self.view.is_banned(id)) {
            // Gossip from another node has already made this node forget it.
            r.ok();
            return Ok(());
        }
        let key = requests::named(&self.view, question, 2)?;
        if key == self.view.topology.own_key() {
            return Err(Error::Text("ERR I tried hard but I can't forget myself..."));
        }
        if self.view.topology.own().primary == Some(key) {
            return Err(Error::Text("ERR Can't forget my master!"));
        }
        self.view.ban(self.view.topology.get(key).id, self.view.now() + self.view.ban_ms());
        gossip::forget(&mut self.view, &mut self.bus, &mut self.failover, &mut self.out, key);
        r.ok();
        Ok(())
    }

    pub fn count_reports(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let key = requests::named(&self.view, question, 2)?;
        r.integer(failure::reports(&mut self.view, key) as i64);
        Ok(())
    }

    pub fn reset(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let is_hard = match question.args.get(2) {
            None => false,
            Some(word) if word.eq_ignore_ascii_case(b"hard") => true,
            Some(word) if word.eq_ignore_ascii_case(b"soft") => false,
            Some(_) => return Err(Error::Syntax),
        };
        let own = self.view.topology.own_key();
        let leaves_shard = is_hard || self.view.is_replica();
        if !self.view.is_replica() && question.known.keys > 0 {
            return Err(Error::Text("ERR CLUSTER RESET can't be called with master nodes containing keys"));
        }
        if self.view.topology.promote(own) {
            self.out.extend([Output::Follow(None), Output::DropAllKeys]);
        }
        self.view.topology.migrating.clear();
        self.view.topology.importing.clear();
        self.failover.end_manually(&mut self.bus, &mut self.out);
        self.view.topology.give_up_slots(own);
        self.view
            .topology
            .others()
            .into_iter()
            .for_each(|key| gossip::forget(&mut self.view, &mut self.bus, &mut self.failover, &mut self.out, key));
        self.view.lift_bans();
        if leaves_shard {
            self.view.topology.own_mut().shard_id = Some(self.view.new_id());
        }
        if is_hard {
            self.view.reset_epochs();
            let id = self.view.new_id();
            self.view.topology.rename(own, id);

            self.out.log(Level::Warning, "configEpoch set to 0 via CLUSTER RESET HARD".to_owned());
            self.out.log(Level::Notice, format!("Node hard reset, now I'm {id}"));
        }
        self.view.changed(&mut self.out);
        r.ok();
        Ok(())
    }

    pub fn replicate(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let primary = requests::named(&self.view, question, 2)?;
        if primary == self.view.topology.own_key() {
            return Err(Error::Text("ERR Can't replicate myself"));
        }
        if self.view.topology.get(primary).is_replica() {
            return Err(Error::Text("ERR I can only replicate a master, not a replica."));
        }
        if !self.view.is_replica() && (!self.view.topology.own().slots.is_empty() || question.known.keys > 0) {
            return Err(Error::Text("ERR To set a master the node must be empty and without assigned slots."));
        }
        self.follow(primary, false);
        // Primaries refuse their votes to a node that they still take for a primary.
        self.bus.broadcast_pong(&mut self.view, &mut self.out, false);
        r.ok();
        Ok(())
    }

    /// REPLICATE NO ONE: a replica becomes an empty primary in a shard of its own.
    pub fn stop_replicating(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.view.topology.promote(self.view.topology.own_key()) {
            self.out.log(Level::Notice, "Leaving the shard to become an empty master (user request).".to_owned());
            self.out.extend([Output::Follow(None), Output::DropAllKeys]);
            self.failover.end_manually(&mut self.bus, &mut self.out);
            self.view.topology.own_mut().shard_id = Some(self.view.new_id());
            self.view.changed(&mut self.out);
            self.bus.broadcast_pong(&mut self.view, &mut self.out, false);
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
        if !self.view.is_replica() {
            return Err(Error::Text("ERR You should send CLUSTER FAILOVER to a replica"));
        }
        let primary = self.view.topology.own().primary.ok_or(Error::Text("ERR I'm a replica but my master is unknown to me"))?;
        let node = self.view.topology.get(primary);
        if !is_forced && (node.has_failed() || node.link.is_none()) {
            return Err(Error::Text("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE"));
        }
        if !is_forced && self.view.progress().has_skipped_writes {
            return Err(Error::Text("ERR This replica has skipped writes, please use CLUSTER FAILOVER FORCE"));
        }
        if takes_over && self.view.is_in_group() && self.view.reaches_quorum() {
            return Err(Error::Text(
                "ERR TAKEOVER is not allowed with replication-commit majority while most primaries are reachable, please use CLUSTER FAILOVER FORCE",
            ));
        }
        if takes_over && self.view.is_in_group() {
            self.failover.begin_recovery(&self.view, &mut self.bus, &mut self.out, primary);
        } else if takes_over {
            self.out.log(Level::Warning, "Taking over the master (user request).".to_owned());
            self.view.bump_epoch(&mut self.out);
            self.failover.replace_primary(&mut self.view, &mut self.bus, &mut self.transits, &mut self.out);
        } else {
            self.failover.begin_manually(&self.view, &mut self.bus, &mut self.out, primary, is_forced);
        }
        r.ok();
        Ok(())
    }

    pub fn add_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = slots_named(question.args, 2)?;
        take_slots(&mut self.view, &mut self.out, slots, true, r)
    }

    pub fn delete_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = slots_named(question.args, 2)?;
        take_slots(&mut self.view, &mut self.out, slots, false, r)
    }

    pub fn add_ranges(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = ranges_named(question.args, 2)?;
        take_slots(&mut self.view, &mut self.out, slots, true, r)
    }

    pub fn delete_ranges(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let slots = ranges_named(question.args, 2)?;
        take_slots(&mut self.view, &mut self.out, slots, false, r)
    }

    pub fn flush_slots(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if question.known.keys > 0 {
            return Err(Error::Text("ERR DB must be empty to perform CLUSTER FLUSHSLOTS."));
        }
        self.view.topology.give_up_slots(self.view.topology.own_key());
        self.view.changed(&mut self.out);
        r.ok();
        Ok(())
    }

    pub fn set_slot(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        if self.view.is_replica() {
            return Err(Error::Text("ERR Please use SETSLOT only with masters."));
        }
        let slot = slot(question.args.at(2))?;
        let args = without_timeout(question.args)?;
        let own = self.view.topology.own_key();
        let is_own = self.view.topology.owner(slot) == Some(own);
        match (args.at(3).to_ascii_lowercase().as_slice(), args.len()) {
            (b"migrating", 5) if !is_own => return Err(Error::Owned(format!("ERR I'm not the owner of hash slot {}", slot.0))),
            (b"importing", 5) if is_own => {
                return Err(Error::Owned(format!("ERR I'm already the owner of hash slot {}", slot.0)));
            }
            (b"migrating", 5) => {
                let to = other_primary(&self.view, args.at(4), "I don't know about node ")?;
                self.view.topology.migrating.insert(slot, to);
            }
            (b"importing", 5) => {
                let from = other_primary(&self.view, args.at(4), "I don't know about node ")?;
                check_is_dropped(&self.view, slot, question.known.count_in_slot)?;
                self.view.topology.importing.insert(slot, from);
            }
            (b"stable", 4) => {
                self.view.topology.importing.remove(&slot);
                self.view.topology.migrating.remove(&slot);
            }
            (b"node", 5) => {
                let to = other_primary(&self.view, args.at(4), "Unknown node ")?;
                self.give_slot(slot, to, question.known.count_in_slot)?;
            }
            _ => {
                return Err(Error::Text("ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"));
            }
        }
        self.view.changed(&mut self.out);
        r.ok();
        Ok(())
    }

    /// SETSLOT NODE: completes a slot migration, on the source or the target.
    fn give_slot(&mut self, slot: SlotId, to: NodeKey, keys: usize) -> Result<(), Error> {
        let own = self.view.topology.own_key();
        let was_own = self.view.topology.owner(slot) == Some(own);
        if was_own && to != own && keys > 0 {
            return Err(Error::Owned(format!(
                "ERR Can't assign hashslot {} to a different node while I still hold keys for this hash slot.",
                slot.0
            )));
        }
        if to == own {
            check_is_dropped(&self.view, slot, keys)?;
        }
        if to == own && self.view.topology.importing.contains_key(&slot) {
            self.check_epoch_may_rise()?;
        }
        if keys == 0 {
            self.view.topology.migrating.remove(&slot);
        }
        self.view.topology.assign(slot, Some(to));
        if was_own && to != own && self.view.topology.own().slots.is_empty() && self.view.config().cluster_allow_replica_migration
        {
            self.follow_new_primary(to);
        }
        if to == own && self.view.topology.importing.remove(&slot).is_some() {
            // The claim has to be newer than that of the node that had the slot.
            if self.bump_epoch_as_primary() {
                self.out.log(Level::Warning, format!("configEpoch updated after importing slot {}", slot.0));
            }
            self.bus.broadcast_pong(&mut self.view, &mut self.out, false);
        }
        Ok(())
    }

    pub fn bump(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        self.check_epoch_may_rise()?;
        let word = if self.bump_epoch_as_primary() { "BUMPED" } else { "STILL" };
        r.simple(&format!("{word} {}", self.view.topology.own().config_epoch));
        Ok(())
    }

    pub fn set_epoch(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let epoch = parse_i64(question.args.at(2)).ok_or(Error::NotInteger)?;
        let Ok(wanted) = u64::try_from(epoch) else {
            return Err(Error::Owned(format!("ERR Invalid config epoch specified: {epoch}")));
        };
        if self.view.topology.len() > 1 {
            return Err(Error::Text("ERR The user can assign a config epoch only when the node does not know any other node."));
        }
        if self.view.topology.own().config_epoch != 0 {
            return Err(Error::Text("ERR Node config epoch is already non-zero"));
        }
        self.view.topology.own_mut().config_epoch = wanted;
        self.view.raise_current_epoch(&mut self.out, wanted);
        self.out.log(Level::Warning, format!("configEpoch set to {wanted} via CLUSTER SET-CONFIG-EPOCH"));
        self.view.changed(&mut self.out);
        r.ok();
        Ok(())
    }

    pub fn save_config(&mut self, _: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        self.view.changed(&mut self.out);
        r.ok();
        Ok(())
    }

    /// DROP-CLUSTER-PACKET-FILTER: packets of this kind are ignored from now on; -1: none.
    pub fn drop_packets(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let kind = parse_i64(question.args.at(2)).ok_or(Error::NotInteger)?;
        self.bus.ignore_kind(u16::try_from(kind).ok());
        r.ok();
        Ok(())
    }

    /// CLUSTERLINK KILL: closes the outbound link to a node, the inbound link from it, or both.
    pub fn kill_links(&mut self, question: &Question<'_>, r: &mut Reply<'_>) -> Result<(), Error> {
        let args = question.args;
        let key = requests::find(&self.view, args.at(4)).ok_or_else(|| Error::repeating("ERR Unknown node ", args.at(4), ""))?;
        let node = self.view.topology.get(key);
        let link = node.link;
        let inbound = node.inbound;
        let killed = match args.at(3).to_ascii_lowercase().as_slice() {
            b"to" => [link, None],
            b"from" => [None, inbound],
            b"all" => [link, inbound],
            _ => return Err(Error::Syntax),
        };
        killed.into_iter().flatten().for_each(|connection| self.bus.drop_link(&mut self.view, &mut self.out, connection));
        r.ok();
        Ok(())
    }
}

/// Assigns the slots to this node (`adds`), or unassigns them.
fn take_slots(view: &mut View, out: &mut Outbox, slots: Vec<SlotId>, adds: bool, r: &mut Reply<'_>) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for SlotId(slot) in slots.iter().copied() {
        let problem = match view.topology.owner(SlotId(slot)) {
            Some(_) if adds => "is already busy",
            None if !adds => "is already unassigned",
            _ if !seen.insert(slot) => "specified multiple times",
            _ => continue,
        };
        return Err(Error::Owned(format!("ERR Slot {slot} {problem}")));
    }
    let to = adds.then_some(view.topology.own_key());
    for slot in slots {
        view.topology.importing.remove(&slot);
        view.topology.assign(slot, to);
    }
    view.changed(out);
    r.ok();
    Ok(())
}

/// Refuses to take a slot back while `keys` of its old keys are left: their deletion would stop, and they would be served.
fn check_is_dropped(view: &View, slot: SlotId, keys: usize) -> Result<(), Error> {
    if keys > 0 && view.dropped().contains(slot) {
        return Err(Error::Text(KEYS_ARE_BEING_REMOVED));
    }
    Ok(())
}

fn other_primary(view: &View, name: &[u8], unknown: &str) -> Result<NodeKey, Error> {
    let node = requests::find(view, name).ok_or_else(|| Error::repeating(&format!("ERR {unknown}"), name, ""))?;
    if view.topology.get(node).is_replica() {
        return Err(Error::Text("ERR Target node is not a master"));
    }
    Ok(node)
}
