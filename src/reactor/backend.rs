//! The choice between io_uring and epoll (`io-backend`).
//!
//! io_uring is used where it works. All processes of a user share the limit on locked memory, so a thread learns only by trying
//! whether it can have a ring. So the choice is made thread by thread: after the first refusal all use epoll.

use super::features::{Features, SetupError};
use crate::observe::log;
use kvconfig::Config;
use kvconfig::values::IoBackend;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Clones share the choice.
#[derive(Clone)]
pub(crate) struct Backend {
    features: Features,
    may_fall_back: bool,
    is_epoll: Arc<AtomicBool>,
}

/// Why a thread has got no ring.
pub(crate) struct Refusal {
    /// The cause and its remedy, for the user.
    pub text: String,
    /// epoll does not have this obstacle.
    pub is_of_io_uring: bool,
}

impl From<SetupError> for Refusal {
    fn from(error: SetupError) -> Refusal {
        let is_of_io_uring = !matches!(error, SetupError::UnknownFeature(_) | SetupError::NoThread(_) | SetupError::Other(_));
        Refusal { text: error.to_string(), is_of_io_uring }
    }
}

impl Backend {
    /// Examines the kernel, and logs the features that it lacks.
    pub(crate) fn choose(config: &Config) -> Result<Backend, String> {
        let is_epoll = Arc::new(AtomicBool::new(config.io_backend == IoBackend::Epoll));
        let mut backend =
            Backend { features: Features::default(), may_fall_back: config.io_backend == IoBackend::Auto, is_epoll };
        if let Some(features) = backend.try_io_uring(|_| Features::probe(config.io_uring_features.names()))? {
            for (feature, cost) in features.missing() {
                log::notice(&format!("The kernel has no {feature}: {cost}"));
            }
            backend.features = features;
        }
        Ok(backend)
    }

    /// The result of `make` on io_uring; `None` if the caller has to use epoll.
    pub(crate) fn try_io_uring<T, E: Into<Refusal>>(
        &self,
        make: impl FnOnce(&Features) -> Result<T, E>,
    ) -> Result<Option<T>, String> {
        if self.is_epoll.load(Ordering::Relaxed) {
            return Ok(None);
        }
        match make(&self.features).map_err(Into::into) {
            Ok(made) => Ok(Some(made)),
            Err(Refusal { text, is_of_io_uring: true }) if self.may_fall_back => {
                self.is_epoll.store(true, Ordering::Relaxed);
                log::warning(&format!("Using epoll, which needs more system calls and CPU for each request. Cause: {text}"));
                Ok(None)
            }
            Err(refusal) => Err(refusal.text),
        }
    }
}
