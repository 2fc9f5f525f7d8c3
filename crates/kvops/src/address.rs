//! The addresses of servers that the tools take. An error never quotes one, as it may contain a password.

use percent_encoding::percent_decode_str;
use std::fmt;
use std::path::PathBuf;

const DEFAULT_PORT: u16 = 6379;
const MALFORMED: &str = "is neither HOST:PORT, nor a URL with redis://, rediss:// or unix://, nor a path with a slash";

/// Where a server listens.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Endpoint {
    Tcp { host: String, port: u16 },
    Unix(PathBuf),
}

pub struct Address {
    pub endpoint: Endpoint,
    pub has_tls: bool,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
}

impl Address {
    /// An error completes the sentence "address A …".
    pub fn parse(text: &str) -> Result<Address, &'static str> {
        if text.starts_with(['/', '.']) || (text.contains('/') && !text.contains([':', '@'])) {
            return Ok(Address { endpoint: Endpoint::Unix(text.into()), has_tls: false, user: None, password: None });
        }
        let (scheme, rest) = text.split_once("://").unwrap_or(("redis", text));
        let (credentials, location) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').map_or((credentials, None), |(user, password)| (user, Some(password)));
        if rest.rsplit_once('?').is_some_and(|(_, query)| !query.contains('@') || query.contains("password=")) {
            return Err("has a query, which is not supported");
        }
        let endpoint = match scheme {
            "unix" if location.starts_with('/') => Endpoint::Unix(location.into()),
            "redis" | "rediss" | "valkey" | "valkeys" => match location.split_once('/').unwrap_or((location, "")) {
                (authority, "" | "0") => tcp(authority).ok_or(MALFORMED)?,
                _ => return Err("names a database, but all databases count"),
            },
            _ => return Err(MALFORMED),
        };
        let decoded = |text| percent_decode_str(text).collect();
        Ok(Address {
            endpoint,
            has_tls: matches!(scheme, "rediss" | "valkeys"),
            user: Some(user).filter(|user| !user.is_empty()).map(decoded),
            password: password.map(decoded),
        })
    }
}

fn tcp(authority: &str) -> Option<Endpoint> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
    };
    let port = if port.is_empty() { DEFAULT_PORT } else { port.strip_prefix(':')?.parse().ok()? };
    // A bare number is meant as a port, but would be resolved as an IPv4 address.
    let is_host = host.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_:%".contains(letter))
        && !host.bytes().all(|byte| byte.is_ascii_digit());
    is_host.then(|| Endpoint::Tcp { host: host.to_owned(), port })
}

impl Endpoint {
    /// An endpoint that the server at this one has named. An empty host is that server's own.
    pub fn neighbour(&self, host: &str, port: &str) -> Option<Endpoint> {
        let host = match (host, self) {
            ("", Endpoint::Tcp { host, .. }) => host,
            ("", Endpoint::Unix(_)) => "127.0.0.1",
            _ => host.trim_matches(['[', ']']),
        };
        Some(Endpoint::Tcp { host: host.to_owned(), port: port.parse().ok()? })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp { host, port } if host.contains(':') => write!(out, "[{}]:{port}", host.escape_default()),
            Endpoint::Tcp { host, port } => write!(out, "{}:{port}", host.escape_default()),
            Endpoint::Unix(path) => write!(out, "{}", path.to_string_lossy().escape_debug()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_read() {
        for (text, endpoint, has_tls, user, password) in [
            ("db.example:7000", "db.example:7000", false, None, None),
            ("localhost", "localhost:6379", false, None, None),
            ("[::1]:7000", "[::1]:7000", false, None, None),
            ("redis://:p%40ss%20@h/0", "h:6379", false, None, Some("p@ss ")),
            ("rediss://ann:a@b/c:?$'@[::1]", "[::1]:6379", true, Some("ann"), Some("a@b/c:?$'")),
            ("valkey://ann@h:1/", "h:1", false, Some("ann"), None),
            ("/run/a@b.sock", "/run/a@b.sock", false, None, None),
            ("run/a.sock", "run/a.sock", false, None, None),
            ("unix://ann:p@/run/a.sock", "/run/a.sock", false, Some("ann"), Some("p")),
        ] {
            let address = Address::parse(text).unwrap();
            assert_eq!((address.endpoint.to_string().as_str(), address.has_tls), (endpoint, has_tls));
            assert_eq!(
                [address.user.as_deref(), address.password.as_deref()],
                [user, password].map(|text| text.map(str::as_bytes))
            );
        }
    }

    #[test]
    fn what_is_no_address_is_refused() {
        let urls = ["http://h", "redis://:secret", "redis://h/3", "redis://h?password=a@b", "unix://h", "unix:///s?db=1"];
        for text in ["", "6379", "h:", "h:70000", "::1", "[::1", "a b:1"].into_iter().chain(urls) {
            assert!(Address::parse(text).is_err(), "{text}");
        }
    }
}
