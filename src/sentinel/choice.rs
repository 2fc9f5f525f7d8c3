//! Selects the replica to promote: by lowest priority value, then highest replication offset, then smallest run id.

use super::Name;
use super::context::Context;
use super::group::{Group, Replica};
use std::cmp::{Ordering, Reverse};

/// A candidate must have answered PING (and INFO, while the primary is down) within this many ping periods.
pub const PING_PERIODS: i64 = 5;
/// Maximum age of a candidate's INFO, in INFO periods, while the primary is up and INFO is polled less often.
const INFO_PERIODS: i64 = 3;
/// A candidate may have lost its link to the primary at most this many times `down-after-milliseconds` before the primary was
/// marked down.
const LOST_PERIODS: i64 = 10;

/// A replica that may be promoted. The smallest is the best.
pub struct Candidate<'a>(&'a Replica);

impl<'a> Candidate<'a> {
    pub fn name(&self) -> &'a Name {
        &self.0.instance.name
    }

    /// `None`: it may not be promoted.
    pub fn of(replica: &'a Replica, group: &Group, context: &Context) -> Option<Candidate<'a>> {
        let (now, timing, instance) = (context.now, context.timing, &replica.instance);
        let (link, report, lost) = (context.links.of(instance.link), &instance.report, group.primary.down);
        let (report_age_max, down_ms) = match lost.is_down {
            true => (timing.ping_period * PING_PERIODS, now - lost.since_ms),
            false => (timing.info_period * INFO_PERIODS, 0),
        };
        let works = !instance.down.is_down
            && !link.is_disconnected
            && now - link.available_ms <= timing.ping_period * PING_PERIODS
            && now - report.at_ms <= report_age_max;
        let is_recent = report.link_down_ms <= down_ms + group.options.down_after_ms * LOST_PERIODS;
        (works && is_recent && report.priority != 0).then_some(Candidate(replica))
    }

    fn rank(&self) -> (i64, Reverse<u64>, bool, Option<&Name>) {
        let instance = &self.0.instance;
        // A replica without a run id comes last.
        (instance.report.priority, Reverse(instance.report.offset), instance.run_id.is_none(), instance.run_id.as_ref())
    }
}

impl Ord for Candidate<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Candidate<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Candidate<'_> {}
