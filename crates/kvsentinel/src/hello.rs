//! Hello messages, by which Sentinels find each other and agree on who the primary is.
//!
//! Each Sentinel publishes them at the primaries and replicas that it watches, where the others listen, and sends them to the other Sentinels directly:
//!
//! ```text
//! ip,port,run id,current epoch,name of the primary,its ip,its port,its config epoch
//! ```

use super::address::Address;
use super::context::Context;
use super::election::EPOCH_MAX;
use super::group::Group;
use super::instance::Member;
use super::link::{Purpose, Question};
use super::{Name, Sentinel};
use kvmachine::Level;

pub const HELLO_CHANNEL: &[u8] = b"__sentinel__:hello";
pub const RUN_ID_DIGITS: usize = 40;

/// A parsed hello message from another Sentinel.
#[derive(Debug, PartialEq, Eq)]
pub struct Hello<'a> {
    pub host: &'a str,
    pub port: u16,
    pub run_id: &'a str,
    pub(crate) epoch: u64,
    pub primary: &'a str,
    pub(crate) primary_host: &'a str,
    pub(crate) primary_port: u16,
    pub config_epoch: u64,
}

impl<'a> Hello<'a> {
    /// Returns `None` if the message is malformed.
    pub fn parse(message: &'a [u8]) -> Option<Hello<'a>> {
        let fields: Vec<&str> = std::str::from_utf8(message).ok()?.split(',').collect();
        let [host, port, run_id, epoch, primary, primary_host, primary_port, config_epoch] = fields[..] else { return None };
        let epoch_of = |text: &str| text.parse().ok().filter(|epoch| *epoch < EPOCH_MAX);
        let hello = Hello {
            host,
            port: port.parse().ok()?,
            run_id,
            epoch: epoch_of(epoch)?,
            primary,
            primary_host,
            primary_port: primary_port.parse().ok()?,
            config_epoch: epoch_of(config_epoch)?,
        };
        (run_id.len() == RUN_ID_DIGITS).then_some(hello)
    }
}

impl Group {
    /// Sends a hello message to an instance, if this Sentinel knows its own address.
    pub(crate) fn greet(&self, member: &Member, context: &mut Context) {
        let Some(instance) = self.instance(member).filter(|_| !self.has_paused(member)) else { return };
        let options = &context.options;
        let connected_from = context.links.of(instance.link).commands.as_ref().and_then(|commands| commands.own_ip.as_deref());
        let own_ip = Some(&*options.announce_ip).filter(|ip| !ip.is_empty()).or(connected_from);
        let Some(own_ip) = own_ip else { return };
        let own_port = if options.announce_port == 0 { context.port } else { options.announce_port };
        let primary = self.current_address();
        let message = format!(
            "{own_ip},{own_port},{},{},{},{},{},{}",
            context.id,
            context.epoch,
            self.name,
            primary.shown(options.announce_hostnames),
            primary.port,
            self.config_epoch
        );
        self.ask(member, &[b"PUBLISH", HELLO_CHANNEL, message.as_bytes()], Question::Hello, context);
    }

    /// Sends hello messages to all connected instances immediately, to announce a new primary.
    pub(crate) fn greet_all(&self, context: &mut Context) {
        for member in std::iter::once(Member::Primary).chain(self.others()) {
            let is_connected = self.instance(&member).is_some_and(|instance| !context.links.of(instance.link).is_disconnected);
            if is_connected {
                self.greet(&member, context);
            }
        }
    }
}

impl Sentinel {
    /// Handles a hello message from another Sentinel, or from a client posing as one.
    pub(super) fn take_hello(&mut self, message: &[u8]) {
        // Ignore this Sentinel's own messages, which it receives wherever it publishes.
        if message.split(|byte| *byte == b',').nth(2) == Some(self.context.id.as_bytes()) {
            return;
        }
        let Some(hello) = Hello::parse(message) else { return };
        if !self.groups.contains_key(hello.primary) {
            return;
        }
        let Ok(address) = self.context.address(hello.host, hello.port, true) else { return };
        let run_id = Name::from(hello.run_id);
        if !self.knows(hello.primary, &run_id, &address) {
            self.meet(hello.primary, &run_id, address);
        }
        let (context, Some(group)) = (&mut self.context, self.groups.get_mut(hello.primary)) else { return };
        group.raise_epoch(hello.epoch, context);
        let Some(sentinel) = group.sentinels.get_mut(&run_id) else { return };
        sentinel.heard_ms = context.now;
        if group.config_epoch < hello.config_epoch {
            group.take_configuration(&run_id, &hello, context);
        }
    }

    fn knows(&self, group: &str, run_id: &Name, address: &Address) -> bool {
        let known = self.groups.get(group).and_then(|group| group.sentinels.get(run_id));
        known.is_some_and(|sentinel| sentinel.instance.address.is_same(address))
    }

    /// Registers a Sentinel that is new or has a new address.
    fn meet(&mut self, name: &str, run_id: &Name, address: Address) {
        let (context, Some(group)) = (&mut self.context, self.groups.get_mut(name)) else { return };
        let has_moved = group.remove_sentinel(run_id, context);
        if has_moved {
            let more = format!("ip {} port {} for {run_id}", address.host, address.port);
            group.event(Level::Notice, "+sentinel-address-switch", &Member::Primary, &more, context);
        } else {
            self.forget_sentinel_at(name, &address);
        }
        let (context, Some(group)) = (&mut self.context, self.groups.get_mut(name)) else { return };
        let Some(member) = group.add_sentinel(run_id, address.clone(), context) else { return };
        if has_moved {
            self.move_sentinel(name, &member, run_id, &address);
        } else {
            group.event(Level::Notice, "+sentinel", &member, "", context);
        }
        self.context.save();
    }

    /// Removes from all groups the known Sentinel whose address a new Sentinel has taken.
    fn forget_sentinel_at(&mut self, name: &str, address: &Address) {
        let (context, Some(group)) = (&mut self.context, self.groups.get(name)) else { return };
        let other = group.sentinels.iter().find(|(_, other)| other.instance.address.is_same(address));
        let Some(run_id) = other.map(|(run_id, _)| run_id.clone()) else { return };
        group.event(Level::Notice, "+sentinel-invalid-addr", &Member::Sentinel(run_id.clone()), "", context);
        for group in self.groups.values_mut() {
            group.remove_sentinel(&run_id, context);
        }
    }

    /// Applies a known Sentinel's new address to the other groups as well.
    fn move_sentinel(&mut self, name: &str, member: &Member, run_id: &Name, address: &Address) {
        let context = &mut self.context;
        let mut moved = 0;
        for group in self.groups.values_mut() {
            let Some(sentinel) = group.sentinels.get_mut(run_id) else { continue };
            // A link that the groups share still leads to the old address.
            context.disconnect(sentinel.instance.link, Purpose::Commands);
            if *group.name != *name {
                sentinel.instance.address = address.clone();
                moved += 1;
            }
        }
        if let Some(group) = self.groups.get(name).filter(|_| moved > 0) {
            let more = format!("{moved} additional matching instances");
            group.event(Level::Notice, "+sentinel-address-update", member, &more, context);
        }
    }
}

impl Group {
    /// Adopts the primary from another Sentinel's newer configuration. If the primary's host cannot be resolved, the next hello
    /// message retries.
    fn take_configuration(&mut self, run_id: &Name, hello: &Hello<'_>, context: &mut Context) {
        let old = self.primary.address.clone();
        if hello.primary_port == old.port && context.is_host_of(&old, hello.primary_host) {
            self.config_epoch = hello.config_epoch;
            return;
        }
        let Ok(new) = context.address(hello.primary_host, hello.primary_port, false) else { return };
        self.config_epoch = hello.config_epoch;
        self.event(Level::Warning, "+config-update-from", &Member::Sentinel(run_id.clone()), "", context);
        self.announce_switch(&new, context);
        self.switch_to(new.clone(), context);
        self.call_reconfiguration_script("observer", &old, &new, context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_has_eight_fields() {
        let id = "a".repeat(40);
        let text = format!("10.0.0.1,26379,{id},7,mymaster,10.0.0.2,6379,3");
        let hello = Hello::parse(text.as_bytes()).expect("a hello message");
        assert_eq!((hello.host, hello.port, hello.run_id, hello.epoch), ("10.0.0.1", 26379, &*id, 7));
        assert_eq!(
            (hello.primary, hello.primary_host, hello.primary_port, hello.config_epoch),
            ("mymaster", "10.0.0.2", 6379, 3)
        );
        for wrong in [
            "",
            "a,b",
            "10.0.0.1,99999,ID,7,m,10.0.0.2,6379,3",
            "10.0.0.1,1,short,7,m,10.0.0.2,6379,3",
            "10.0.0.1,1,ID,18446744073709551615,m,10.0.0.2,6379,3",
            "10.0.0.1,1,ID,7,m,10.0.0.2,6379,3,x",
        ] {
            assert_eq!(Hello::parse(wrong.replace("ID", &id).as_bytes()), None, "{wrong}");
        }
    }
}
