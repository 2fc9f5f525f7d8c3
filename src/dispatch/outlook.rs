//! What a room has before it. Each room reports this once, and the sum says whether the core may sleep and for how long, whether
//! other cores may steal its work meanwhile, and whether the layout may change.

use std::ops::BitOr;
use std::time::Duration;

/// The longest sleep of a core that does long work a slice at a time, and (`POLL`) of one that waits for what sends no message.
pub(crate) const SHORT_SLEEP: Duration = Duration::from_micros(100);
pub(crate) const POLL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub(crate) struct Outlook {
    /// When a turn is due although nothing arrives.
    due_in: Duration,
    needs_own_thread: bool,
    is_under_way: bool,
}

impl Outlook {
    pub(crate) const IDLE: Outlook = Outlook { due_in: Duration::MAX, needs_own_thread: false, is_under_way: false };
    pub(crate) const DUE_NOW: Outlook = Outlook::due_in(Duration::ZERO);
    /// The core must see each change of its shard or log itself, so no other may steal its work.
    pub(crate) const OWN_THREAD: Outlook = Outlook { needs_own_thread: true, ..Outlook::IDLE };
    /// Work has begun that depends on where the keys are.
    pub(crate) const UNDER_WAY: Outlook = Outlook { is_under_way: true, ..Outlook::IDLE };

    #[inline]
    pub(crate) const fn due_in(due_in: Duration) -> Outlook {
        Outlook { due_in, ..Outlook::IDLE }
    }

    #[inline]
    pub(crate) fn due_in_if_any(due_in: Option<Duration>) -> Outlook {
        due_in.map_or(Outlook::IDLE, Outlook::due_in)
    }

    #[inline]
    pub(crate) fn when(self, holds: bool) -> Outlook {
        if holds { self } else { Outlook::IDLE }
    }

    /// How long the core may sleep.
    #[inline]
    pub(crate) fn sleep(self) -> Duration {
        self.due_in
    }

    #[inline]
    pub(crate) fn allows_stealing(self) -> bool {
        !self.needs_own_thread
    }

    #[inline]
    pub(crate) fn is_at_rest(self) -> bool {
        !self.is_under_way
    }
}

impl BitOr for Outlook {
    type Output = Outlook;

    #[inline]
    fn bitor(self, other: Outlook) -> Outlook {
        Outlook {
            due_in: self.due_in.min(other.due_in),
            needs_own_thread: self.needs_own_thread | other.needs_own_thread,
            is_under_way: self.is_under_way | other.is_under_way,
        }
    }
}
