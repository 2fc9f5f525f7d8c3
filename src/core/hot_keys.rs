//! HOTKEYS: finds the keys whose commands take the most time and bytes on this core.
//!
//! A command's time and bytes are divided among its keys. Each core counts separately; the reply has the sums. This costs nothing
//! while it is off, because counting uses the existing branch for notable commands (`Profiler::is_notable`).

use super::slot_use::SlotUse;
use crate::observe::clock::SteadyMs;
use hashbrown::HashMap;
use kvshard::keyspace::slot::SlotId;
use kvshard::random::Random;
use std::sync::Arc;

/// The options of HOTKEYS START.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct HotKeysOptions {
    pub by_time: bool,
    pub by_bytes: bool,
    /// How many keys the answer shows.
    pub shown: usize,
    /// Milliseconds; 0: until HOTKEYS STOP.
    pub duration_ms: i64,
    /// Sampling ratio: one in this many commands is counted.
    pub sample: u32,
    /// Sorted. `None`: all.
    pub slots: Option<Arc<[u16]>>,
}

/// Time and bytes of commands.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sums {
    pub nanos: u64,
    pub bytes: u64,
}

impl Sums {
    pub(crate) fn add(&mut self, other: Sums) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
    }
}

#[derive(Clone, Debug)]
pub(crate) struct HotKeys {
    pub wanted: HotKeysOptions,
    pub began_ms: SteadyMs,
    /// `None`: counting is still running.
    pub ended_ms: Option<SteadyMs>,
    /// Totals of all commands with keys (`all`), of those on the requested slots (`selected`), and of the sampled ones among
    /// these (`sampled`).
    pub all: Sums,
    pub selected: Sums,
    pub sampled: Sums,
    /// Weights are nanoseconds and bytes.
    pub by_time: Heaviest,
    pub by_bytes: Heaviest,
    /// The time that the counting itself has taken.
    pub counting_nanos: u64,
    random: Random,
}

impl HotKeys {
    pub(crate) fn begin(wanted: HotKeysOptions, now: SteadyMs, random: Random) -> HotKeys {
        let sums = Sums::default();
        HotKeys {
            wanted,
            began_ms: now,
            ended_ms: None,
            all: sums,
            selected: sums,
            sampled: sums,
            by_time: Default::default(),
            by_bytes: Default::default(),
            counting_nanos: 0,
            random,
        }
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.ended_ms.is_none()
    }

    pub(crate) fn end(&mut self, now: SteadyMs) {
        self.ended_ms.get_or_insert(now);
    }

    /// Ends the counting if its time is over. True: the counting has just ended.
    pub(crate) fn end_in_time(&mut self, now: SteadyMs) -> bool {
        let until = self.began_ms + self.wanted.duration_ms;
        let ends = self.is_counting() && self.wanted.duration_ms > 0 && now >= until;
        if ends {
            self.end(until);
        }
        ends
    }

    /// Counts a command with these keys.
    pub(crate) fn count(&mut self, keys: &[&[u8]], used: &SlotUse) {
        let Some(first) = keys.first() else { return };
        let sums = Sums { nanos: used.nanos, bytes: used.bytes_in + used.bytes_out };
        self.all.add(sums);
        let is_selected = |slots: &Arc<[u16]>| slots.binary_search(&SlotId::of_key(first).0).is_ok();
        if !self.wanted.slots.as_ref().is_none_or(is_selected) {
            return;
        }
        self.selected.add(sums);
        if self.wanted.sample > 1 && self.random.below(self.wanted.sample.into()) > 0 {
            return;
        }
        self.sampled.add(sums);
        let number = keys.len() as u64;
        for key in keys {
            if self.wanted.by_time {
                self.by_time.add(key, sums.nanos / number);
            }
            if self.wanted.by_bytes {
                self.by_bytes.add(key, sums.bytes / number);
            }
        }
    }
}

/// The heaviest of any number of keys, in bounded memory.
///
/// When the table is full, the median weight is subtracted from all keys, and keys that reach zero are dropped (Misra and Gries).
/// So weights are never overestimated, and a key with more than 1/2048 of the total weight is never missed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heaviest(HashMap<Box<[u8]>, u64>);

const KEPT_MAX: usize = 4096;

impl Heaviest {
    fn add(&mut self, key: &[u8], weight: u64) {
        if let Some(sum) = self.0.get_mut(key) {
            *sum += weight;
            return;
        }
        if self.0.len() == KEPT_MAX {
            let mut weights: Vec<u64> = self.0.values().copied().collect();
            let least = *weights.select_nth_unstable(KEPT_MAX / 2).1;
            self.0.retain(|_, weight| {
                *weight = weight.saturating_sub(least);
                *weight > 0
            });
        }
        self.0.insert(key.into(), weight);
    }

    /// The heaviest keys of all cores, the heaviest first.
    pub(crate) fn joined<'a>(parts: impl Iterator<Item = &'a Heaviest>, most: usize) -> Vec<(&'a [u8], u64)> {
        let mut sums: HashMap<&[u8], u64> = HashMap::new();
        parts.flat_map(|part| &part.0).for_each(|(key, weight)| *sums.entry(key).or_default() += weight);
        let mut all: Vec<_> = sums.into_iter().filter(|(_, weight)| *weight > 0).collect();
        all.sort_unstable_by(|one, other| other.1.cmp(&one.1).then(one.0.cmp(other.0)));
        all.truncate(most);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_keys_are_found_among_very_many() {
        let mut heaviest = Heaviest::default();
        for number in 0..100_000 {
            heaviest.add(format!("light{number}").as_bytes(), 1 + number % 3);
            if number % 100 == 0 {
                heaviest.add(b"heavy", 100);
                heaviest.add(b"less", 50);
            }
        }
        assert!(heaviest.0.len() <= KEPT_MAX);
        let found = Heaviest::joined([&heaviest, &heaviest].into_iter(), 2);
        assert_eq!(found.iter().map(|(key, _)| *key).collect::<Vec<_>>(), [&b"heavy"[..], b"less"]);
        let share = found[0].1 / 2;
        let all = 300_000 / (KEPT_MAX as u64 / 2);
        assert!((100_000 - all..=100_000).contains(&share), "{share}");
    }

    #[test]
    fn what_was_asked_for_is_counted() {
        let wanted = HotKeysOptions {
            by_time: true,
            by_bytes: false,
            shown: 1,
            duration_ms: 50,
            sample: 1,
            slots: Some([SlotId::of_key(b"a").0].into()),
        };
        let mut keys = HotKeys::begin(wanted, SteadyMs(100), Random::new(1));
        let used = SlotUse { nanos: 10, bytes_in: 3, bytes_out: 4 };
        keys.count(&[b"a", b"{a}b"], &used);
        keys.count(&[b"c"], &used);
        keys.count(&[], &used);
        assert_eq!((keys.all.nanos, keys.selected.nanos, keys.selected.bytes), (20, 10, 7));
        assert_eq!(Heaviest::joined([&keys.by_time].into_iter(), 9), [(&b"a"[..], 5), (b"{a}b", 5)]);
        assert!(Heaviest::joined([&keys.by_bytes].into_iter(), 9).is_empty());
        assert!(
            !keys.end_in_time(SteadyMs(149))
                && keys.end_in_time(SteadyMs(151))
                && !keys.end_in_time(SteadyMs(152))
                && keys.ended_ms == Some(SteadyMs(150))
        );
    }
}
