//! Bounds the number of audit lines in a minute, and counts the dropped lines.
//!
//! Each kind of line has a budget of its own, so no flood of refusals hides a command that has run. When a budget is spent, the first
//! line of each user and command still passes, up to as many lines again. So a flood of one command does not hide another.

use crate::acl::UserId;
use crate::observe::clock::SteadyMs;
use hashbrown::HashSet;
use kvheap::Account;

const PERIOD_MS: i64 = 60_000;
/// The least time between two reports of dropped lines.
const REPORT_PAUSE_MS: i64 = 5000;
/// Anybody can cause a refusal, so refusals get only this part of `audit-log-max-lines`.
const REFUSALS_DIVISOR: u32 = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Command,
    /// A command that was refused, or has failed.
    Failure,
    Login,
}

/// A user, and the index of a command.
type Source = (UserId, usize);

#[derive(Default)]
pub(super) struct Limiter {
    period_ends_ms: SteadyMs,
    /// By [`Kind`].
    budgets: [Budget; 3],
    /// By [`Kind`], since the last report.
    unreported: [u64; 3],
    next_report_ms: SteadyMs,
    written: u64,
    dropped: u64,
}

/// The lines of one kind in the present period, and their sources.
#[derive(Default)]
struct Budget {
    lines: u32,
    sources: HashSet<Source>,
}

impl Limiter {
    /// Counts a line as written (true) or as dropped.
    pub(super) fn admits(&mut self, now: SteadyMs, lines_max: u32, kind: Kind, source: Source) -> bool {
        if now >= self.period_ends_ms {
            self.period_ends_ms = now + PERIOD_MS;
            self.budgets = Default::default();
        }
        let most = if kind == Kind::Command { lines_max } else { lines_max / REFUSALS_DIVISOR };
        let budget = &mut self.budgets[kind as usize];
        let is_admitted = budget.lines < most || (budget.lines < 2 * most && !budget.sources.contains(&source));
        if is_admitted {
            Account::Other.within(|| budget.sources.insert(source));
            budget.lines += 1;
            self.written += 1;
        } else {
            self.unreported[kind as usize] += 1;
            self.dropped += 1;
        }
        is_admitted
    }

    /// The lines that were dropped since the last report, by [`Kind`]. `None`: there are none, or that report is too recent.
    pub(super) fn take_dropped(&mut self, now: SteadyMs) -> Option<[u64; 3]> {
        if self.unreported == [0; 3] || now < self.next_report_ms {
            return None;
        }
        self.next_report_ms = now + REPORT_PAUSE_MS;
        Some(std::mem::take(&mut self.unreported))
    }

    pub(super) fn counts(&self) -> (u64, u64) {
        (self.written, self.dropped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(limiter: &mut Limiter, now_ms: i64, kind: Kind, users: impl Iterator<Item = u64>) -> usize {
        users.filter(|user| limiter.admits(SteadyMs(now_ms), 100, kind, (UserId(*user), 0))).count()
    }

    #[test]
    fn a_flood_spends_only_its_own_budget_and_only_for_a_minute() {
        let mut limiter = Limiter::default();
        let flood = || std::iter::repeat_n(1, 1000);
        assert_eq!(
            [Kind::Login, Kind::Failure, Kind::Command].map(|kind| admitted(&mut limiter, 1, kind, flood())),
            [10, 10, 100]
        );
        assert_eq!(admitted(&mut limiter, 60_000, Kind::Command, [1, 2, 2].into_iter()), 1);
        assert_eq!(admitted(&mut limiter, 60_000, Kind::Command, 3..1000), 99);
        assert_eq!(admitted(&mut limiter, 60_001, Kind::Command, flood()), 100);
    }

    #[test]
    fn each_dropped_line_is_reported_once() {
        let mut limiter = Limiter::default();
        let mut report = |now_ms| {
            admitted(&mut limiter, now_ms, Kind::Login, std::iter::repeat_n(1, 30));
            limiter.take_dropped(SteadyMs(now_ms))
        };
        assert_eq!([1, 5000, 5001].map(&mut report), [Some([0, 0, 20]), None, Some([0, 0, 60])]);
        assert_eq!(limiter.counts(), (10, 80));
    }
}
