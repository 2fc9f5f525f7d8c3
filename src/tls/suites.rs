//! Protocol versions and cipher suites, from the names that OpenSSL gives them.

use crate::config::Config;
use rustls::crypto::aws_lc_rs::cipher_suite::*;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

/// Each suite with its name, and the other words of a cipher list that include it.
static OF_1_2: [(&SupportedCipherSuite, &str); 6] = [
    (&TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384 ECDSA aECDSA AES AES256 AESGCM"),
    (&TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384 aRSA AES AES256 AESGCM"),
    (&TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305 ECDSA aECDSA CHACHA20"),
    (&TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305 aRSA CHACHA20"),
    (&TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256 ECDSA aECDSA AES AES128 AESGCM"),
    (&TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256 aRSA AES AES128 AESGCM"),
];
static OF_1_3: [(&SupportedCipherSuite, &str); 3] = [
    (&TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384"),
    (&TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256"),
    (&TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256"),
];
/// Words that include every suite.
const OF_ALL: &str = "ALL DEFAULT HIGH TLSv1.2 ECDH ECDHE EECDH kECDHE kEECDH";

/// The suites that a cipher list selects, in its order. An empty list selects all.
fn selected(known: &[(&SupportedCipherSuite, &'static str)], list: &str) -> Vec<SupportedCipherSuite> {
    let (mut chosen, mut banned): (Vec<SupportedCipherSuite>, Vec<SupportedCipherSuite>) = Default::default();
    for item in if list.is_empty() { "ALL" } else { list }.split([':', ',', ' ']) {
        let words = item.trim_start_matches(['!', '-', '+']);
        let includes =
            |names: &str| words.split('+').all(|word| names.split(' ').chain(OF_ALL.split(' ')).any(|name| name == word));
        for suite in known.iter().filter(|(_, names)| includes(names)).map(|(suite, _)| **suite) {
            let place = chosen.iter().position(|other| *other == suite);
            match (item.as_bytes()[0], place) {
                (b'!', _) => banned.push(suite),
                (b'-', Some(place)) => drop(chosen.remove(place)),
                (b'+', Some(place)) => chosen[place..].rotate_left(1),
                (b'-' | b'+', None) | (_, Some(_)) => {}
                (_, None) => chosen.push(suite),
            }
        }
    }
    chosen.retain(|suite| !banned.contains(suite));
    chosen
}

/// What `tls-protocols`, `tls-ciphers` and `tls-ciphersuites` allow.
pub fn allowed(config: &Config) -> Result<(Vec<&'static SupportedProtocolVersion>, Vec<SupportedCipherSuite>), String> {
    let (mut versions, mut suites) = (Vec::new(), Vec::new());
    let names = String::from_utf8_lossy(&config.tls_protocols).to_lowercase();
    for name in if names.trim().is_empty() { "tlsv1.3 tlsv1.2" } else { &names }.split_whitespace() {
        let (version, known, directive, list) = match name {
            "tlsv1.3" => (&TLS13, &OF_1_3[..], "tls-ciphersuites", &config.tls_ciphersuites),
            "tlsv1.2" => (&TLS12, &OF_1_2[..], "tls-ciphers", &config.tls_ciphers),
            _ => return Err(format!("tls-protocols names '{}', but there are only TLSv1.2 and TLSv1.3", name.escape_debug())),
        };
        let chosen = selected(known, &String::from_utf8_lossy(list));
        if chosen.is_empty() {
            let names: Vec<&str> = known.iter().filter_map(|(_, names)| names.split(' ').next()).collect();
            return Err(format!("{directive} allows none of {}", names.join(", ")));
        }
        versions.push(version);
        suites.extend(chosen);
    }
    Ok((versions, suites))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cipher_lists_select_as_in_openssl() {
        let places = |list| {
            let place = |suite: &SupportedCipherSuite| OF_1_2.iter().position(|(known, _)| *known == suite).unwrap();
            selected(&OF_1_2, list).iter().map(place).collect::<Vec<_>>()
        };
        assert_eq!(places("DEFAULT:!MEDIUM"), [0, 1, 2, 3, 4, 5]);
        assert_eq!(places("ECDHE-RSA-AES128-GCM-SHA256:DHE-RSA-AES128-GCM-SHA256:EECDH+AES256"), [5, 0, 1]);
        assert_eq!(places("!CHACHA20:HIGH:-aRSA:AES128"), [0, 4, 5]);
        assert_eq!(places("aRSA:+AES256"), [3, 5, 1]);
        assert_eq!(places("RC4-MD5::!"), [0; 0]);
    }
}
