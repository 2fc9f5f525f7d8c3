//! Selects the replica to promote: by its [`Data`], then lowest priority value, then highest replication offset, then smallest
//! run id.

use super::Name;
use super::context::Context;
use super::group::{Group, Replica};
use std::cmp::{Ordering, Reverse};

/// A candidate must have answered PING (and INFO, while the primary is down) within this many ping periods.
pub(crate) const PING_PERIODS: i64 = 5;
/// Maximum age of a candidate's INFO, in INFO periods, while the primary is up and INFO is polled less often.
const INFO_PERIODS: i64 = 3;
/// A candidate may have lost its link to the primary at most this many times `down-after-milliseconds` before the primary was
/// marked down.
const LOST_PERIODS: i64 = 10;

/// What a replica would serve, the best first. Offsets are comparable only within one history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Data {
    /// The group's history.
    Own,
    /// Another history, or an unknown one: an append-only file does not name it.
    Doubtful,
    Missing,
}

impl Data {
    fn of(replica: &Replica, group: &Group) -> Data {
        if group.is_emptied() {
            return if group.has_lost_data(replica) { Data::Own } else { Data::Missing };
        }
        let report = &replica.instance.report;
        let primary = &group.primary.report;
        // A primary takes a new id when its first replica comes, which may have been after its last report.
        let has_just_joined = !primary.has_backlog && report.is_link_up;
        match report.is_unrelated_to(primary) && !has_just_joined {
            false => Data::Own,
            true if report.lacks_old_data() && !primary.is_empty => Data::Missing,
            true => Data::Doubtful,
        }
    }
}

/// A replica that may be promoted. The smallest is the best.
pub(crate) struct Candidate<'a>(&'a Replica, Data);

impl<'a> Candidate<'a> {
    pub(crate) fn name(&self) -> &'a Name {
        &self.0.instance.name
    }

    /// `None`: it may not be promoted.
    pub(crate) fn of(replica: &'a Replica, group: &Group, context: &Context) -> Option<Candidate<'a>> {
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
        if group.newest_term().is_some() {
            // Any member will do, as it fetches what it lacks.
            return (works && report.term.is_some() && report.priority != 0)
                .then(|| Candidate(replica, Data::of(replica, group)));
        }
        let is_recent = report.link_down_ms <= down_ms + group.options.down_after_ms * LOST_PERIODS;
        let data = Data::of(replica, group);
        let is_primary_gone = lost.is_down || context.links.of(group.primary.link).is_disconnected;
        let is_worth_promoting = match data {
            Data::Own => true,
            Data::Doubtful => is_primary_gone || group.primary.report.is_empty,
            Data::Missing => is_primary_gone && !group.options.replaces_emptied,
        };
        (works && is_recent && is_worth_promoting && report.priority != 0).then_some(Candidate(replica, data))
    }

    fn rank(&self) -> (Data, i64, Reverse<u64>, bool, Option<&Name>) {
        let instance = &self.0.instance;
        // A replica without a run id comes last.
        (self.1, instance.report.priority, Reverse(instance.report.offset), instance.run_id.is_none(), instance.run_id.as_ref())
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
