//! Which objects no kept moment needs.
//!
//! The kept time counts back from the archive's own last moment and not from a clock, so an archive that gets nothing new loses nothing.

use crate::catalog::{Catalog, Object};
use crate::object::Kind;
use std::collections::HashSet;

pub(crate) fn expired(catalog: &Catalog, keep_seconds: i64) -> Vec<&Object> {
    let shards = catalog.shards();
    // Only what can be restored counts: writes after a gap, without a base yet, replace nothing.
    let Some(last) = shards.iter().filter_map(|shard| catalog.windows(shard).last().map(|window| *window.end())).max() else {
        return Vec::new();
    };
    let horizon = last - keep_seconds;
    let mut kept = HashSet::new();
    for run in shards.iter().flat_map(|shard| catalog.runs(shard)) {
        let old = run.logs.iter().rposition(|(span, _)| span.last > 0 && span.last < horizon).map_or(0, |index| index + 1);
        let recent = &run.logs[old..];
        if old > 0 && recent.iter().all(|(span, _)| span.last == 0) {
            continue;
        }
        kept.extend(recent.iter().map(|(_, log)| &log.name));
        let Some((first, _)) = recent.first() else { continue };
        // The run's first kept moment follows from an older base, or from a base that is kept for its own time.
        if let Some(plan) = catalog.plan(run.id, first.from, horizon).or_else(|| catalog.plan(run.id, first.from, i64::MAX)) {
            kept.extend(plan.objects().map(|object| &object.name));
        }
    }
    let ids: HashSet<&str> = kept.iter().map(|name| &*name.id).collect();
    let is_needed = |object: &Object| match object.name.kind {
        Kind::Base { start, .. } if start.second >= horizon => true,
        Kind::Fork { .. } => ids.contains(&*object.name.id),
        _ => kept.contains(&object.name),
    };
    catalog.objects().filter(|object| !is_needed(object)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{FAILOVER, catalog};
    use crate::object::MAIN_SHARD;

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
        assert_eq!([3, 15, 25, 60].map(|keep_seconds| expired(&whole, keep_seconds).len()), [8, 6, 1, 0]);
    }

    #[test]
    fn a_new_history_without_a_base_ages_nothing() {
        assert!(expired(&catalog(&["a base 0 1", "a log 0 10 1 5", "b log 0 10 1000 1005"]), 10).is_empty());
    }
}
