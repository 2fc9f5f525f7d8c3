//! Sentinel state shared by all groups: its id and epoch, its links, the current time, and pending outputs.

use super::address::Address;
use super::link::{Awaited, LinkId, Links, Purpose, Question};
use super::scripts::Scripts;
use super::timing::Timing;
use super::{Name, Output};
use kvmachine::wire::write_command;
use kvmachine::{Action, Address as Target, Level};
use kvshard::random::Random;
use std::net::IpAddr;

/// Directives that concern no single primary.
#[derive(Clone, Default, Debug)]
pub struct Options {
    /// The IP and port to announce in hello messages; empty or 0: announce the actual ones.
    pub announce_ip: String,
    pub announce_port: u16,
    /// For AUTH at other Sentinels; empty: not set.
    pub user: String,
    pub password: String,
    pub resolve_hostnames: bool,
    pub announce_hostnames: bool,
    /// SENTINEL SET may not change the paths of scripts.
    pub denies_scripts: bool,
}

/// Exits that SENTINEL SIMULATE-FAILURE has ordered, in the order of their bits in INFO.
#[derive(Clone, Copy, Default, Debug)]
pub struct Crashes {
    pub after_election: bool,
    pub after_promotion: bool,
}

/// Callbacks into the operating system, which the simulation replaces.
#[derive(Clone, Copy)]
pub struct Outside {
    /// Resolves a host name; `None`: resolution failed.
    pub resolve: fn(&str) -> Option<IpAddr>,
    /// Whether a path names an executable file.
    pub is_executable: fn(&str) -> bool,
}

pub struct Context {
    /// Milliseconds on the steady clock.
    pub now: i64,
    /// This Sentinel's run id.
    pub id: Name,
    /// The highest epoch seen.
    pub epoch: u64,
    pub timing: Timing,
    pub options: Options,
    /// Where this Sentinel listens, and its `requirepass`, which other Sentinels are expected to have as well.
    pub port: u16,
    pub own_password: String,
    pub links: Links,
    pub random: Random,
    pub outside: Outside,
    /// When TILT mode began: after a clock jump or a process stall, timeouts cannot be trusted. `None`: not in TILT.
    pub tilt_since_ms: Option<i64>,
    pub crashes: Crashes,
    pub scripts: Scripts,
    pub out: Vec<Output>,
}

impl Context {
    pub fn log(&mut self, level: Level, line: String) {
        self.out.push(Output::Log(level, line));
    }

    /// Publishes and logs an event that concerns no instance.
    pub fn event(&mut self, level: Level, name: &'static str, text: String) {
        self.out.push(Output::Event { level, name, text });
    }

    /// Queues a save of the state, which must reach the disk before any later output takes effect.
    pub fn save(&mut self) {
        self.out.push(Output::Save);
    }

    /// Resolves a host. The error is a message for the operator.
    pub fn address(&mut self, host: &str, port: u16, may_be_unresolved: bool) -> Result<Address, &'static str> {
        let ip = match host.parse::<IpAddr>() {
            Ok(ip) => Some(ip),
            Err(_) if self.options.resolve_hostnames => (self.outside.resolve)(host),
            Err(_) => None,
        };
        if ip.is_none() {
            self.log(Level::Warning, format!("Failed to resolve hostname '{host}'"));
            if !(self.options.resolve_hostnames && may_be_unresolved) {
                return Err("Can't resolve instance hostname.");
            }
        }
        Ok(Address { host: host.to_owned(), ip: ip.map_or_else(String::new, |ip| ip.to_string()), port })
    }

    /// Whether `host`, as reported by another node, refers to the same host as `address`.
    pub fn is_host_of(&mut self, address: &Address, host: &str) -> bool {
        if address.ip == host {
            return true;
        }
        match host.parse::<IpAddr>() {
            Ok(ip) => ip.to_string() == address.ip,
            Err(_) if !self.options.resolve_hostnames => false,
            Err(_) => match (self.outside.resolve)(host) {
                Some(ip) => ip.to_string() == address.ip,
                None => address.host.eq_ignore_ascii_case(host),
            },
        }
    }

    // ---- links ----

    pub fn connect(&mut self, link: LinkId, purpose: Purpose, to: &Address) {
        let connection = self.links.open(self.now, link, purpose);
        let to = Target { host: to.ip.clone(), port: to.port };
        self.out.push(Output::Connection(Action::Connect { connection, to }));
    }

    pub fn disconnect(&mut self, link: LinkId, purpose: Purpose) {
        if let Some(connection) = self.links.take(link, purpose) {
            self.out.push(Output::Connection(Action::Close(connection)));
        }
    }

    /// Releases a removed instance's link, and closes its connections if no other instance shares it.
    pub fn release(&mut self, link: LinkId) {
        let closed = self.links.release(link).into_iter().map(Action::Close);
        self.out.extend(closed.map(Output::Connection));
    }

    /// Sends a command; `awaited` says which instance its reply belongs to. Returns false if there is no connection, or its
    /// other end has yet to say who it is.
    pub fn ask(&mut self, link: LinkId, words: &[&[u8]], awaited: Awaited) -> bool {
        let link = self.links.of_mut(link);
        let Some(connection) = link.commands.as_ref().map(|connection| connection.id) else { return false };
        if link.awaits(Question::Identity) {
            return false;
        }
        if matches!(awaited.question, Question::Ping | Question::Identity) {
            link.pinged_ms = self.now;
            link.waits_since_ms.get_or_insert(self.now);
        }
        link.awaited.push_back(awaited);
        self.send(connection, words);
        true
    }

    /// Sends a command on the link's Pub/Sub connection.
    pub fn tell_listener(&mut self, link: LinkId, words: &[&[u8]]) {
        if let Some(listener) = &mut self.links.of_mut(link).hellos {
            listener.unanswered += 1;
            let connection = listener.id;
            self.send(connection, words);
        }
    }

    fn send(&mut self, connection: kvshard::keyspace::ClientId, words: &[&[u8]]) {
        // Coalesce consecutive commands for the same connection into one send.
        if let Some(Output::Connection(Action::Send { connection: last, bytes })) = self.out.last_mut()
            && *last == connection
        {
            return write_command(words, bytes);
        }
        let mut bytes = Vec::new();
        write_command(words, &mut bytes);
        self.out.push(Output::Connection(Action::Send { connection, bytes }));
    }
}
