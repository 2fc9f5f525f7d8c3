//! The group on which a handshake exchanges its keys.
//!
//! A client sends a key for the group that it prefers, which is X25519 for nearly all. rustls ranks P-384 higher, whatever the order
//! of its provider's groups. It would have each client send its hello again, and then compute on the slowest curve. So a server has
//! one configuration for each curve, and follows the client's order as OpenSSL does. Each configuration also has the post-quantum
//! group, which rustls takes whenever the client offers it. `tls-groups` narrows the choice.

use super::fallback::Fallback;
use crate::observe::log;
use openssl::ssl::{SslContextBuilder, SslOptions};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{Error, NamedGroup, ServerConfig};
use std::sync::Arc;

type Group = &'static dyn SupportedKxGroup;

/// All groups, with OpenSSL's names.
fn named() -> [(Group, &'static [&'static str]); 4] {
    [
        (X25519MLKEM768, &["X25519MLKEM768"]),
        (X25519, &["X25519"]),
        (SECP256R1, &["P-256", "prime256v1", "secp256r1"]),
        (SECP384R1, &["P-384", "secp384r1"]),
    ]
}

/// The groups that a node offers when it connects, the preferred one first.
pub(crate) fn all() -> Vec<Group> {
    named().map(|(group, _)| group).into()
}

/// The groups that a value of `tls-groups` allows, in OpenSSL's syntax. Other names are skipped; an error if no group remains.
pub(crate) fn allowed(list: &[u8]) -> Result<Vec<Group>, &'static str> {
    let mut allowed = if list.is_empty() { all() } else { Vec::new() };
    for word in String::from_utf8_lossy(list).split([':', '/']).map(str::trim) {
        let name = word.trim_start_matches(['-', '*', '?']);
        let is_meant = |names: &[&str]| names.iter().chain(&["DEFAULT"]).any(|known| known.eq_ignore_ascii_case(name));
        for (group, _) in named().into_iter().filter(|(_, names)| is_meant(names)) {
            if word.strip_suffix(name).is_some_and(|prefix| prefix.contains('-')) {
                allowed.retain(|other| other.name() != group.name());
            } else if !allowed.iter().any(|other| other.name() == group.name()) {
                allowed.push(group);
            }
        }
    }
    if allowed.is_empty() { Err("it allows none of X25519MLKEM768, X25519, P-256 and P-384") } else { Ok(allowed) }
}

/// Like [`allowed`], but a list of no use gives a warning and all groups.
pub(crate) fn allowed_or_all(list: &[u8]) -> Vec<Group> {
    allowed(list).unwrap_or_else(|why| {
        log::warning(&format!("tls-groups is ignored: {why}."));
        all()
    })
}

/// Limits sessions on OpenSSL to these groups. If its version has none of them, it refuses all sessions.
pub(super) fn restrict(settings: &mut SslContextBuilder, groups: &[Group]) {
    let listed = named().into_iter().filter(|(group, _)| groups.iter().any(|other| other.name() == group.name()));
    let known: Vec<_> = listed.map(|(_, names)| names[0]).filter(|name| settings.set_groups_list(name).is_ok()).collect();
    if known.is_empty() || settings.set_groups_list(&known.join(":")).is_err() {
        settings.set_options(SslOptions::NO_SSL_MASK);
    }
}

pub(crate) struct Serving {
    /// A server's configurations, each with its curve. They differ in nothing else.
    by_curve: Vec<(NamedGroup, Arc<ServerConfig>)>,
    pub fallback: Fallback,
}

impl Serving {
    pub(crate) fn new(
        provider: &CryptoProvider,
        fallback: Fallback,
        configure: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, Error>,
    ) -> Result<Serving, Error> {
        let (mut hybrid, mut curves): (Vec<Group>, Vec<Group>) =
            provider.kx_groups.iter().copied().partition(|group| group.name() == NamedGroup::X25519MLKEM768);
        if curves.is_empty() {
            curves.append(&mut hybrid);
        }
        let with_curve = |curve: Group| {
            let provider = CryptoProvider { kx_groups: [&hybrid[..], &[curve]].concat(), ..provider.clone() };
            Ok((curve.name(), Arc::new(configure(Arc::new(provider))?)))
        };
        Ok(Serving { by_curve: curves.into_iter().map(with_curve).collect::<Result<_, Error>>()?, fallback })
    }

    /// The configuration for a client that offers these groups. If it offers none of the curves, any configuration will do.
    pub(crate) fn for_groups(&self, offered: &[NamedGroup]) -> Arc<ServerConfig> {
        let first = offered.iter().find_map(|group| self.by_curve.iter().find(|(curve, _)| curve == group));
        first.unwrap_or(&self.by_curve[0]).1.clone()
    }
}
