//! The address at which clients reach a node, if other nodes use another one (Valkey's `cluster-announce-client-…`).
//!
//! It travels in packet extensions and stands in nodes.conf, both in Valkey's form. Redis gives the same extension numbers other
//! meanings, and refuses a nodes.conf with fields that it does not know.

use kvconfig::Config;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Types of packet extensions. An IP address is a text that ends with a NUL, a port is a u16.
const IPV4: u16 = 4;
const IPV6: u16 = 5;
const PORT: u16 = 6;
const TLS_PORT: u16 = 7;

/// `None` or 0: not announced.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ClientAddress {
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
    pub port: u16,
    pub tls_port: u16,
}

/// The protocol of a client's connection. A Unix socket counts as IPv4.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Family {
    #[default]
    V4,
    V6,
}

impl Family {
    /// `end`: the local address of a connection, as CLIENT LIST shows it.
    pub fn of(end: &str) -> Family {
        if end.starts_with('[') && !end.starts_with("[::ffff:") { Family::V6 } else { Family::V4 }
    }
}

/// How a client has reached the node, which selects the addresses and ports that it is given.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Reach {
    pub family: Family,
    pub has_tls: bool,
}

fn parse<T: std::str::FromStr>(field: &[u8]) -> Option<T> {
    std::str::from_utf8(field.split(|byte| *byte == 0).next()?).ok()?.parse().ok()
}

impl ClientAddress {
    pub fn configured(config: &Config) -> ClientAddress {
        ClientAddress {
            ipv4: parse(&config.cluster_announce_client_ipv4),
            ipv6: parse(&config.cluster_announce_client_ipv6),
            port: config.cluster_announce_client_port,
            tls_port: config.cluster_announce_client_tls_port,
        }
    }

    pub fn ip(&self, family: Family) -> Option<String> {
        match family {
            Family::V4 => self.ipv4.map(|ip| ip.to_string()),
            Family::V6 => self.ipv6.map(|ip| ip.to_string()),
        }
    }

    /// The type and payload of an extension for each part that is announced.
    pub(super) fn extensions(&self) -> impl Iterator<Item = (u16, Vec<u8>)> {
        let ips = [(IPV4, self.ip(Family::V4)), (IPV6, self.ip(Family::V6))].into_iter();
        let ports = [(PORT, self.port), (TLS_PORT, self.tls_port)].into_iter().filter(|(_, port)| *port != 0);
        ips.filter_map(|(kind, ip)| Some((kind, (ip? + "\0").into_bytes())))
            .chain(ports.map(|(kind, port)| (kind, port.to_be_bytes().to_vec())))
    }

    /// Reads an extension. Other types are ignored.
    pub(super) fn take_extension(&mut self, kind: u16, data: &[u8]) {
        let port = data.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes));
        match kind {
            IPV4 => self.ipv4 = parse(data),
            IPV6 => self.ipv6 = parse(data),
            PORT => self.port = port,
            TLS_PORT => self.tls_port = port,
            _ => {}
        }
    }

    /// The fields of a line in nodes.conf, each with a comma before it.
    pub(super) fn fields(&self) -> String {
        let port = |port: u16| (port != 0).then(|| port.to_string());
        let values = [self.ip(Family::V4), self.ip(Family::V6), port(self.port), port(self.tls_port)];
        let named = ["ipv4", "ipv6", "tcp-port", "tls-port"].into_iter().zip(values);
        named.filter_map(|(name, value)| Some(format!(",client-{name}={}", value?))).collect()
    }

    /// Reads a field of nodes.conf. Other names are ignored.
    pub(super) fn take_field(&mut self, name: &str, value: &str) {
        match name {
            "client-ipv4" => self.ipv4 = value.parse().ok(),
            "client-ipv6" => self.ipv6 = value.parse().ok(),
            "client-tcp-port" => self.port = value.parse().unwrap_or(0),
            "client-tls-port" => self.tls_port = value.parse().unwrap_or(0),
            _ => {}
        }
    }
}
