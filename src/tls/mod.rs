//! TLS: what the `tls-…` directives mean, and the sessions of connections. Sessions run on rustls, which is faster. OpenSSL reads
//! keys and cipher lists and verifies certificates, so that these get the verdict that they get in Redis.
//!
//! Owns the certificates and keys in force. Refuses to know sockets: a [`Session`] turns bytes into bytes, for cores and for the
//! connections to other nodes alike.

mod context;
mod fallback;
mod files;
pub(crate) mod groups;
mod session;
mod suites;
mod trust;

pub(crate) use context::{Context, for_tool};
pub(crate) use session::Session;

use crate::observe::log;
use kvconfig::Config;
use std::sync::{Arc, Mutex, PoisonError};

/// The context for new connections. Clones share it. Sessions keep the context with which they began.
#[derive(Clone, Default)]
pub(crate) struct Current(Arc<Mutex<Option<Arc<Context>>>>);

impl Current {
    /// `None`: nothing uses TLS.
    pub(crate) fn get(&self) -> Option<Arc<Context>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, context: Option<Context>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = context.map(Arc::new);
    }

    /// For the start of a node. An error is a message for the operator.
    pub(crate) fn configured(config: &Config) -> Result<Current, String> {
        let current = Current::default();
        current.set(Context::load(config).map_err(|why| format!("Failed to configure TLS: {why}"))?);
        Ok(current)
    }

    /// Loads the files again if one of them has changed. If they are not usable, the old ones stay in force.
    pub(crate) fn reload_if_changed(&self) {
        match self.get().filter(|context| context.has_changed()).map(|context| context.load_again()) {
            Some(Ok(context)) => {
                self.set(context);
                log::notice("TLS certificates and keys were loaded again.");
            }
            Some(Err(why)) => log::warning(&format!("The changed TLS files are not used: {why}")),
            None => {}
        }
    }
}
