//! An instance's address: the host as given, its resolved IP, and the port.

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// The IP address or host name as given by the configuration, another Sentinel or INFO.
    pub host: String,
    /// Empty: `host` could not be resolved yet.
    pub ip: String,
    pub port: u16,
}

impl Address {
    /// The host to show and announce: the name if `by_name` (`announce-hostnames`) or if it is not resolved yet, otherwise the IP.
    pub fn shown(&self, by_name: bool) -> &str {
        if by_name || self.ip.is_empty() { &self.host } else { &self.ip }
    }

    pub fn is_same(&self, other: &Address) -> bool {
        let has_same_ip = !self.ip.is_empty() && self.ip == other.ip;
        self.port == other.port && (has_same_ip || self.host.eq_ignore_ascii_case(&other.host))
    }

    /// `host:port`, the name of a replica.
    pub fn text(&self, by_name: bool) -> String {
        let host = self.shown(by_name);
        if host.contains(':') { format!("[{host}]:{}", self.port) } else { format!("{host}:{}", self.port) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_shown_by_name_or_number() {
        let address = |host: &str, ip: &str| Address { host: host.to_owned(), ip: ip.to_owned(), port: 6379 };
        let node = address("node-1", "10.0.0.1");
        assert_eq!((node.text(true), node.text(false)), ("node-1:6379".to_owned(), "10.0.0.1:6379".to_owned()));
        assert_eq!(address("::1", "::1").text(false), "[::1]:6379");
        assert!(node.is_same(&address("10.0.0.1", "10.0.0.1")) && node.is_same(&address("NODE-1", "10.0.0.2")));
        assert!(!node.is_same(&address("node-2", "10.0.0.2")));
        let unresolved = address("node-1", "");
        assert!(unresolved.shown(false) == "node-1" && !unresolved.is_same(&address("node-2", "")));
    }
}
