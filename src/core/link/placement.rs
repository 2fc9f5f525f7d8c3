//! The reasons that keep a connection on a core; see [`affinity`](crate::core::affinity).

use crate::observe::clock::SteadyMs;

#[derive(Default)]
pub(crate) struct Placement {
    /// The client connected to this core's own port, so the connection never moves to another core.
    is_direct: bool,
    /// The connection has been sent to another core for its [`Affinity`](crate::core::affinity::Affinity), which is tried only once.
    has_chosen_core: bool,
    /// Until then the connection belongs on the core that holds the merged shards.
    bound_until_ms: SteadyMs,
}

impl Placement {
    #[inline]
    pub(crate) fn new(is_direct: bool) -> Self {
        Placement { is_direct, ..Placement::default() }
    }

    #[inline]
    pub(crate) fn is_direct(&self) -> bool {
        self.is_direct
    }

    #[inline]
    pub(crate) fn note_choice(&mut self) {
        self.has_chosen_core = true;
    }

    #[inline]
    pub(crate) fn has_chosen_core(&self) -> bool {
        self.has_chosen_core
    }

    #[inline]
    pub(crate) fn bind(&mut self, until_ms: SteadyMs) {
        self.bound_until_ms = until_ms;
    }

    #[inline]
    pub(crate) fn is_bound(&self, now: SteadyMs) -> bool {
        self.bound_until_ms > now
    }
}
