//! Which objects no kept moment needs.
//!
//! The kept time counts back through the moments that can be restored, and not from a clock. So an archive that gets nothing new loses
//! nothing, and neither a gap nor a step of a clock ages it.

use crate::catalog::{Catalog, Object};
use crate::object::Kind;
use std::collections::HashSet;

/// `live_shards`: those that the server has now. The others age with them.
pub(crate) fn expired<'a>(catalog: &'a Catalog, live_shards: &[String], keep_seconds: i64) -> Vec<&'a Object> {
    let Some(horizon) = live_shards.iter().filter_map(|shard| horizon_of(catalog, shard, keep_seconds)).min() else {
        return Vec::new();
    };
    let mut kept = HashSet::new();
    for run in catalog.shards().into_iter().flat_map(|shard| catalog.runs(shard)) {
        let old = run.logs.iter().rposition(|(span, _)| span.last > 0 && span.last < horizon).map_or(0, |index| index + 1);
        let recent = &run.logs[old..];
        if old > 0 && recent.iter().all(|(span, _)| span.last == 0) {
            continue;
        }
        kept.extend(recent.iter().map(|(_, log)| &log.name));
        let Some((first, _)) = recent.first() else { continue };
        // The run's first kept moment follows from an older base, or from a base that is kept for its own time.
        let older = catalog.plan_from(run.id, first.from, |start| start.second < horizon && start.offset <= first.to);
        if let Some(plan) = older.or_else(|| catalog.plan_from(run.id, first.from, |start| start.offset <= first.from)) {
            kept.extend(plan.objects().map(|object| &object.name));
        }
    }
    let ids: HashSet<&str> = kept.iter().map(|name| &*name.id).collect();
    let last_turn = catalog.last_turn();
    let is_needed = |object: &Object| match object.name.kind {
        Kind::Base { start, .. } if start.second >= horizon => true,
        Kind::Turn { number, .. } if number == last_turn => true,
        // These are stored before their history's first log.
        Kind::Fork { .. } | Kind::Turn { .. } => ids.contains(&*object.name.id) || catalog.end_of(&object.name.id).is_none(),
        _ => kept.contains(&object.name),
    };
    catalog.objects().filter(|object| !is_needed(object)).collect()
}

/// The earliest of the shard's last so many moments. `None`: nothing can be restored.
fn horizon_of(catalog: &Catalog, shard: &str, keep_seconds: i64) -> Option<i64> {
    let mut left = keep_seconds;
    let mut horizon = None;
    for window in catalog.windows(shard).into_iter().rev() {
        let first = (window.end() - left).max(*window.start());
        horizon = Some(horizon.map_or(first, |horizon: i64| horizon.min(first)));
        left -= window.end() - window.start() + 1;
        if left < 0 {
            return horizon;
        }
    }
    horizon.map(|horizon| horizon - left - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{FAILOVER, STEPS, catalog};
    use crate::object::MAIN_SHARD;

    fn expired(catalog: &Catalog, keep_seconds: i64) -> Vec<&Object> {
        super::expired(catalog, &[MAIN_SHARD.to_owned()], keep_seconds)
    }

    #[test]
    fn a_fork_stays_until_its_logs_come() {
        assert!(expired(&catalog(&["a base 0 1", "a log 0 10 1 5", "b fork a 10"]), 60).is_empty());
    }

    #[test]
    fn a_clock_that_is_ahead_ages_nothing() {
        let ahead = catalog(&["a base 0 1", "a log 0 10 1 9", "a base 10 8", "a log 10 20 9 20", "a log 20 30 90000 90003"]);
        assert!(expired(&ahead, 60).is_empty());
        assert_eq!(expired(&ahead, 10).len(), 2);
        assert!(expired(&catalog(STEPS), 3600).is_empty());
    }

    fn moments(catalog: &Catalog, horizon: i64) -> Vec<i64> {
        catalog.windows(MAIN_SHARD).into_iter().flatten().filter(|moment| *moment >= horizon).collect()
    }

    #[test]
    fn every_kept_moment_stays() {
        let whole = catalog(FAILOVER);
        for keep_seconds in 0..60 {
            let gone = expired(&whole, keep_seconds);
            let mut rest = Catalog::default();
            for object in whole.objects().filter(|object| !gone.contains(object)) {
                rest.add(object.clone());
            }
            assert_eq!(moments(&rest, 150 - keep_seconds), moments(&whole, 150 - keep_seconds), "{keep_seconds}");
        }
        assert_eq!([3, 10, 20, 60].map(|keep_seconds| expired(&whole, keep_seconds).len()), [8, 6, 1, 0]);
    }

    #[test]
    fn a_new_history_without_a_base_ages_nothing() {
        assert!(expired(&catalog(&["a base 0 1", "a log 0 10 1 5", "b log 0 10 1000 1005"]), 10).is_empty());
    }
}
