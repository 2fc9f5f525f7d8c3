//! `--deletions`: finds the flushes, and the bursts in which many keys were deleted or given an expiry.
//!
//! Keys that are evicted or leave with their slot are deleted in the stream too, and count.

use crate::expiries::Effect;
use crate::moment::{Moment, Position};
use crate::report::{self, shortened};
use crate::survey::{Sighting, Survey};
use crate::{Outcome, Trouble};
use std::collections::{BTreeMap, BTreeSet};

/// Equal flushes of different shards within so many seconds are one flush of the cluster.
const FLUSH_SECONDS: i64 = 5;
/// A family's deletions are routine if it had at least a quarter as many in each of the three seconds before.
const ROUTINE_SECONDS: i64 = 3;
const ROUTINE_FACTOR: u64 = 4;

/// Commands that make one line.
#[derive(Default)]
struct Group {
    /// The tick and the offset of the first, by which lines are ordered.
    rank: (i64, u64),
    second: i64,
    keys: u64,
    example: String,
    /// The offsets of the first and the last in each history.
    offsets: BTreeMap<String, [u64; 2]>,
}

struct Flush {
    what: String,
    shards: BTreeSet<String>,
    group: Group,
}

/// Deletions that probably have one cause: the keys' prefix, and whether a command has several keys.
type Family = (Vec<u8>, bool);

/// One kind of write, by tick and family.
#[derive(Default)]
struct Timeline(BTreeMap<i64, BTreeMap<Family, Group>>);

/// `keys_min`: the fewest keys in two seconds that are shown.
pub(crate) async fn show(survey: &Survey<'_>, keys_min: u64, database: Option<u32>) -> Result<Outcome, Trouble> {
    let mut flushes = Vec::new();
    let mut deletions = Timeline::default();
    let mut shortenings = Timeline::default();
    let visit = |seen: &Sighting<'_>| match (seen.write.meaning.name, seen.effect) {
        ("flushall", _) => add_flush(&mut flushes, "FLUSHALL".to_owned(), seen),
        _ if database.zip(seen.write.selected).is_some_and(|(wanted, selected)| wanted != selected) => {}
        ("flushdb", _) => {
            let what = seen.write.selected.map_or("FLUSHDB".to_owned(), |number| format!("FLUSHDB of database {number}"));
            add_flush(&mut flushes, what, seen);
        }
        (_, Effect::Deletion) => deletions.add(seen, seen.write.words().len() as u64 - 1),
        (_, Effect::Shortening) => shortenings.add(seen, 1),
        _ => {}
    };
    let outcome = survey.read(visit).await?;
    let mut lines: Vec<(Group, String)> = flushes.into_iter().map(|flush| (flush.group, flush.what)).collect();
    for (timeline, what) in [(deletions, "deleted"), (shortenings, "set to expire")] {
        for (group, seconds) in timeline.bursts(keys_min.max(1)) {
            let lasting = if seconds > 1 { format!(" in {seconds} seconds") } else { String::new() };
            let text = format!("{} keys {what}{lasting}, such as {}", group.keys, group.example);
            lines.push((group, text));
        }
    }
    lines.sort_by_key(|(group, _)| group.rank);
    if lines.is_empty() && outcome == Outcome::Whole {
        report::print(&format!("There is no flush, and no second with {keys_min} deleted keys."));
    }
    for (group, text) in lines {
        report::print(&format!("{}  {text}", group.point()));
    }
    Ok(outcome)
}

fn add_flush(flushes: &mut Vec<Flush>, what: String, seen: &Sighting<'_>) {
    let is_near = |flush: &Flush| (flush.group.rank.0 - seen.tick).abs() <= FLUSH_SECONDS;
    match flushes.iter_mut().find(|flush| is_near(flush) && flush.what == what && !flush.shards.contains(seen.shard)) {
        Some(flush) => {
            flush.shards.insert(seen.shard.to_owned());
            flush.group.absorb(Group::of(seen, 0));
        }
        None => flushes.push(Flush { what, shards: BTreeSet::from([seen.shard.to_owned()]), group: Group::of(seen, 0) }),
    }
}

impl Group {
    fn of(seen: &Sighting<'_>, keys: u64) -> Group {
        let offset = seen.write.offsets.start;
        Group {
            rank: (seen.tick, offset),
            second: seen.write.second,
            keys,
            example: shortened(seen.write.words().get(1).unwrap_or_default()),
            offsets: BTreeMap::from([(seen.write.history.to_owned(), [offset; 2])]),
        }
    }

    fn absorb(&mut self, other: Group) {
        if self.offsets.is_empty() || other.rank < self.rank {
            self.rank = other.rank;
            self.second = other.second;
            self.example = other.example;
        }
        self.keys += other.keys;
        for (history, [first, last]) in other.offsets {
            let own = self.offsets.entry(history).or_insert([first, last]);
            *own = [own[0].min(first), own[1].max(last)];
        }
    }

    /// `--to` cuts a shard at its first position, and `--without` leaves out all up to its second.
    fn point(&self) -> Moment {
        let mut positions = Vec::new();
        for (history, offsets) in &self.offsets {
            positions.extend(offsets.map(|offset| Position::new(history, offset)));
        }
        positions.dedup();
        positions.sort_by_key(|position| position.offset);
        Moment::At { second: self.second, positions }
    }
}

impl Timeline {
    fn add(&mut self, seen: &Sighting<'_>, keys: u64) {
        let key = seen.write.words().get(1).unwrap_or_default();
        let end = key.iter().position(|byte| *byte == b':' || byte.is_ascii_digit()).filter(|end| key[*end] == b':');
        let family = (key[..end.unwrap_or(0)].to_vec(), keys > 1);
        self.0.entry(seen.tick).or_default().entry(family).or_default().absorb(Group::of(seen, keys));
    }

    fn keys(&self, tick: i64, family: &Family) -> u64 {
        self.0.get(&tick).and_then(|families| families.get(family)).map_or(0, |group| group.keys)
    }

    fn sum(&self, tick: i64, families: &BTreeSet<Family>) -> u64 {
        families.iter().map(|family| self.keys(tick, family)).sum()
    }

    /// The families that delete more than by routine at this tick or the next.
    fn unusual(&self, tick: i64, keys_min: u64) -> BTreeSet<Family> {
        let usual = |family| (tick - ROUTINE_SECONDS..tick).map(|earlier| self.keys(earlier, family)).min().unwrap_or(0);
        let groups = self.0.range(tick..=tick + 1).flat_map(|(_, families)| families);
        let unusual = groups.filter(|(family, group)| group.keys >= keys_min || group.keys > ROUTINE_FACTOR * usual(family));
        unusual.map(|(family, _)| family.clone()).collect()
    }

    /// Each with the seconds that it lasts. A burst begins and ends within a second, which may have few of its keys.
    fn bursts(mut self, keys_min: u64) -> Vec<(Group, i64)> {
        let mut bursts = Vec::new();
        for first in self.0.keys().copied().collect::<Vec<_>>() {
            let families = self.unusual(first, keys_min);
            let pair = |tick, families: &BTreeSet<Family>| self.sum(tick, families) + self.sum(tick + 1, families);
            if self.sum(first, &families) == 0 || pair(first, &families) < keys_min {
                continue;
            }
            let mut last = first;
            while self.sum(last + 1, &families) > 0 && pair(last, &families) >= keys_min {
                last += 1;
            }
            // Its last few keys may be of other families.
            let others = &self.unusual(last, keys_min) - &families;
            let is_tail = pair(last, &others) < keys_min;
            let mut burst = Group::default();
            for (tick, groups) in self.0.range_mut(first..=last) {
                let belongs =
                    |family: &Family| families.contains(family) || (is_tail && *tick == last && others.contains(family));
                for (_, group) in groups.extract_if(.., |family, _| belongs(family)) {
                    burst.absorb(group);
                }
            }
            bursts.push((burst, last - first + 1));
        }
        bursts
    }
}
