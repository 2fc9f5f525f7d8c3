//! `maxclients-reserved` and `priority-subnets`: the last connections of `maxclients` are kept for some addresses.

use super::Config;
use std::net::IpAddr;

impl Config {
    /// The number of connections from which on a new client is refused. `peer` gives its address, if it has one.
    pub fn maxclients_for(&self, peer: impl FnOnce() -> Option<IpAddr>) -> u32 {
        let mut subnets = self.subnet_words().filter_map(Subnet::parse).peekable();
        let has_reserve = self.maxclients_reserved > 0 && subnets.peek().is_some();
        let is_limited = has_reserve && !peer().is_some_and(|peer| subnets.any(|subnet| subnet.contains(peer)));
        self.maxclients.saturating_sub(if is_limited { self.maxclients_reserved } else { 0 })
    }

    /// An error names the first word of `priority-subnets` that is malformed.
    pub fn check_priority_subnets(&self) -> Result<(), String> {
        match self.subnet_words().find(|word| Subnet::parse(word).is_none()) {
            Some(word) => Err(format!("'{}' is no IP address or subnet such as 10.0.0.0/8", word.escape_debug())),
            None => Ok(()),
        }
    }

    fn subnet_words(&self) -> impl Iterator<Item = &str> {
        self.priority_subnets.0.iter().flat_map(|words| words.split([',', ' '])).filter(|word| !word.is_empty())
    }
}

struct Subnet {
    address: IpAddr,
    prefix_bits: u32,
}

impl Subnet {
    fn parse(word: &str) -> Option<Subnet> {
        let (address, prefix) = word.split_once('/').map_or((word, None), |(address, prefix)| (address, Some(prefix)));
        let address: IpAddr = address.parse().ok()?;
        let bits = if address.is_ipv4() { 32 } else { 128 };
        let prefix_bits = prefix.map_or(Ok(bits), str::parse).ok()?;
        (prefix_bits <= bits).then_some(Subnet { address, prefix_bits })
    }

    fn contains(&self, peer: IpAddr) -> bool {
        match (self.address, peer) {
            (IpAddr::V4(own), IpAddr::V4(peer)) => (own.to_bits() ^ peer.to_bits()).leading_zeros() >= self.prefix_bits,
            (IpAddr::V6(own), IpAddr::V6(peer)) => (own.to_bits() ^ peer.to_bits()).leading_zeros() >= self.prefix_bits,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::structures::Addresses;

    #[test]
    fn only_listed_addresses_get_the_reserve() {
        for (subnets, peer, limit) in [
            ("10.0.0.0/9", "10.127.0.1", 10),
            ("10.0.0.0/9", "10.128.0.1", 7),
            ("::1, 10.0.0.1", "10.0.0.1", 10),
            ("fd00::/8", "fd12::1", 10),
            ("::/0", "10.0.0.1", 7),
            ("0.0.0.0/0", "a Unix socket", 7),
            ("", "10.0.0.1", 10),
            ("10.0.0.0/33", "10.0.0.1", 10),
        ] {
            let priority_subnets = Addresses(vec![subnets.to_owned()]);
            let config = Config { maxclients: 10, maxclients_reserved: 3, priority_subnets, ..Config::default() };
            assert_eq!(config.maxclients_for(|| peer.parse().ok()), limit, "{peer} in {subnets}");
        }
    }
}
