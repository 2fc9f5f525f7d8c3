//! The group on which a handshake exchanges its keys.
//!
//! A client sends a key for the group that it prefers, which is X25519 for nearly all. rustls ranks P-384 higher, whatever the order
//! of its provider's groups. It would have each client send its hello again, and then compute on the slowest curve. So a server has
//! one configuration for each curve, and follows the client's order as OpenSSL does. Each configuration also has the post-quantum
//! group, which rustls takes whenever the client offers it.

use super::fallback::Fallback;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup};
use rustls::{Error, NamedGroup, ServerConfig};
use std::sync::Arc;

fn curves() -> [&'static dyn SupportedKxGroup; 3] {
    [X25519, SECP256R1, SECP384R1]
}

/// The groups that a node offers when it connects, the preferred one first.
pub(crate) fn all() -> Vec<&'static dyn SupportedKxGroup> {
    [X25519MLKEM768].into_iter().chain(curves()).collect()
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
        let with_curve = |curve: &'static dyn SupportedKxGroup| {
            let provider = CryptoProvider { kx_groups: vec![X25519MLKEM768, curve], ..provider.clone() };
            Ok((curve.name(), Arc::new(configure(Arc::new(provider))?)))
        };
        Ok(Serving { by_curve: curves().into_iter().map(with_curve).collect::<Result<_, Error>>()?, fallback })
    }

    /// The configuration for a client that offers these groups. If it offers none of the curves, any configuration will do.
    pub(crate) fn for_groups(&self, offered: &[NamedGroup]) -> Arc<ServerConfig> {
        let first = offered.iter().find_map(|group| self.by_curve.iter().find(|(curve, _)| curve == group));
        first.unwrap_or(&self.by_curve[0]).1.clone()
    }
}
