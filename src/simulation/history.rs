//! Decides which data sets are valid after a crash, given the writes before it.
//!
//! Each key may lose a suffix of its writes. A transaction survives entirely or not at all, and only together with everything that its
//! connection has sent before it. Every write that was promised to be durable survives.

use super::state::State;
use std::collections::{BTreeSet, HashSet};

/// A command that has changed something.
pub(crate) struct Effect {
    /// Identifies the transaction: all of its effects, and no others, have the same group.
    pub group: usize,
    /// Bit set of the keys that the command changed.
    pub keys: u64,
    pub is_answered: bool,
    /// Whether the result is independent of the keys' previous values. Such an effect may survive without the earlier writes to
    /// its keys.
    pub is_blind: bool,
    pub what: String,
}

/// The digests of all values and hash fields that each key has ever had.
#[derive(Default)]
pub(crate) struct Values(HashSet<(usize, u64)>);

impl Values {
    pub(crate) fn add(&mut self, key: usize, state: &State) {
        self.0.extend(state.parts.iter().map(|(digest, _)| (key, *digest)));
    }

    pub(crate) fn has(&self, key: usize, state: &State) -> bool {
        state.parts.iter().all(|(digest, _)| self.0.contains(&(key, *digest)))
    }
}

#[derive(Default)]
pub(crate) struct History {
    effects: Vec<Effect>,
    /// For each key of each database: its successive states, each with the number of effects after which it began.
    states: Vec<Vec<(usize, State)>>,
    /// Indexes of the effects whose replies clients have read, in the order of reading.
    answered: Vec<usize>,
    /// Pairs of groups that a connection has sent one after the other, in the order of sending.
    successions: Vec<(usize, usize)>,
}

impl History {
    /// Starts a history from the initial state of each key of each database.
    pub(crate) fn new(states: Vec<State>) -> History {
        let states = states.into_iter().map(|state| vec![(0, state)]).collect();
        History { states, ..History::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.effects.len()
    }

    /// Records an effect and the new states of the keys that it may have changed. Returns the effect's index.
    pub(crate) fn push(&mut self, effect: Effect, states: Vec<(usize, State)>) -> usize {
        self.effects.push(effect);
        for (key, state) in states {
            if *self.latest(key) != state {
                self.states[key].push((self.effects.len(), state));
            }
        }
        self.effects.len() - 1
    }

    pub(crate) fn answered(&mut self, effect: usize) {
        if let Some(known) = self.effects.get_mut(effect).filter(|effect| !effect.is_answered) {
            known.is_answered = true;
            self.answered.push(effect);
        }
    }

    pub(crate) fn follows(&mut self, earlier: usize, later: usize) {
        self.successions.push((earlier, later));
    }

    /// Number of effects acknowledged so far. Later, this count identifies a prefix of `answered`.
    pub(crate) fn answers(&self) -> usize {
        self.answered.len()
    }

    pub(crate) fn latest(&self, key: usize) -> &State {
        &self.states[key].last().expect("the first one stays").1
    }

    /// The key's state after so many `effects`, and all its later states.
    pub(crate) fn since(&self, key: usize, effects: usize) -> impl Iterator<Item = &State> {
        let first = self.states[key].partition_point(|(from, _)| *from <= effects) - 1;
        self.states[key][first..].iter().map(|(_, state)| state)
    }

    /// Checks that the data set `found` at the time `now` lacks only writes that a crash may lose. The first `safe` acknowledged
    /// effects must be present.
    pub(crate) fn check(&self, found: &[State], now: i64, safe: usize, shown: impl Fn(usize) -> String) -> Result<(), String> {
        let mut ends = self.ends_that_fit(found, now, &shown)?;
        while let Some((key, before)) = self.torn(&ends) {
            let earlier = ends[key].range(..=before).next_back().copied();
            let effect = &self.effects[before];
            let Some(earlier) = earlier else {
                let fits = self.ends_that_fit(found, now, &shown)?;
                let of_keys = (0..self.states.len()).filter(|key| effect.keys & (1 << key) != 0);
                let of_keys: Vec<_> =
                    of_keys.map(|key| format!("{}: {:?}", shown(key), fits[key].iter().collect::<Vec<_>>())).collect();
                let later = self.effects.iter().enumerate().skip(before + 1).filter(|(_, later)| later.keys & effect.keys != 0);
                let later: Vec<_> = later.map(|(number, later)| format!("{number}: {}", self.shown(later))).collect();
                let (all, of_keys, later) = (self.len(), of_keys.join("\n"), later.join("\n"));
                return Err(format!(
                    "a part of this is there, and a part or a predecessor is not: number {before}, {}\nof {all} effects these would do:\n{of_keys}\n\
                     Then came for these keys:\n{later}",
                    self.shown(effect)
                ));
            };
            ends[key].split_off(&(earlier + 1));
        }
        let ends: Vec<usize> = ends.iter().map(|ends| *ends.last().expect("one is left")).collect();
        match self.answered[..safe].iter().find(|&&effect| !self.is_in(effect, &ends)) {
            None => Ok(()),
            Some(&lost) => {
                let keys: Vec<_> = ends.iter().enumerate().map(|(key, end)| format!("key {key} has {end}")).collect();
                let (all, lost) = (self.len(), &self.effects[lost]);
                let differs = |key: &usize| !self.latest(*key).allows(&found[*key], now);
                let of_keys = (0..self.states.len()).filter(differs);
                let states: Vec<_> =
                    of_keys.map(|key| format!("{}: {:?}, of {:?}", shown(key), found[key], self.states[key])).collect();
                let (keys, states) = (keys.join(", "), states.join("\n"));
                Err(format!("this was answered and is lost: {}\n  of {all} effects {keys}\n{states}", self.shown(lost)))
            }
        }
    }

    fn shown(&self, effect: &Effect) -> String {
        let keys: Vec<_> = (0..self.states.len()).filter(|key| effect.keys & (1 << key) != 0).collect();
        format!("{} (keys {keys:?}, group {})", effect.what, effect.group)
    }

    fn is_in(&self, effect: usize, ends: &[usize]) -> bool {
        (0..self.states.len()).all(|key| self.effects[effect].keys & (1 << key) == 0 || effect < ends[key])
    }

    /// For each key, the lengths of the history's prefixes after which the key's state matches `found`.
    fn ends_that_fit(&self, found: &[State], now: i64, shown: impl Fn(usize) -> String) -> Result<Vec<BTreeSet<usize>>, String> {
        let fit = |key: usize| {
            let (states, found) = (&self.states[key], &found[key]);
            let ends = states[1..].iter().map(|(from, _)| *from).chain([self.len() + 1]);
            let spans = states.iter().zip(ends).filter(|((_, state), _)| state.allows(found, now));
            let fits: BTreeSet<usize> = spans.flat_map(|((from, _), end)| *from..end).collect();
            let never = || format!("{} has never been {found:?}; at last it was {:?}", shown(key), states.last());
            if fits.is_empty() { Err(never()) } else { Ok(fits) }
        };
        (0..found.len()).map(fit).collect()
    }

    /// Finds an effect whose group survived only in part, or without its predecessor. Returns a key that shows the effect, and the effect's index.
    fn torn(&self, ends: &[BTreeSet<usize>]) -> Option<(usize, usize)> {
        let ends: Vec<usize> = ends.iter().map(|ends| *ends.last().expect("one is left")).collect();
        let mut lost = BTreeSet::new();
        for (number, effect) in self.effects.iter().enumerate() {
            if !self.is_in(number, &ends) {
                lost.insert(effect.group);
            }
        }
        for (earlier, later) in &self.successions {
            if lost.contains(earlier) {
                lost.insert(*later);
            }
        }
        let torn = |(number, effect): (usize, &Effect)| {
            let shows = |key: usize| {
                !self.effects[number + 1..ends[key]].iter().any(|later| later.is_blind && later.keys & (1 << key) != 0)
            };
            let has = |&key: &usize| effect.keys & (1 << key) != 0 && number < ends[key] && shows(key);
            if lost.contains(&effect.group) { (0..self.states.len()).find(has).map(|key| (key, number)) } else { None }
        };
        self.effects.iter().enumerate().find_map(torn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(digest: &str) -> State {
        State { parts: vec![(digest.parse().expect("a number"), None)], expiry: None }
    }

    /// Two keys. First one is set, then both by one operation, then the other one.
    fn history() -> History {
        let mut history = History::new(vec![state("0"), state("0")]);
        let effect = |group, keys| Effect { group, keys, is_answered: false, is_blind: false, what: String::new() };
        history.push(effect(0, 0b01), vec![(0, state("1"))]);
        history.push(effect(1, 0b11), vec![(0, state("2")), (1, state("2"))]);
        history.push(effect(2, 0b10), vec![(1, state("3"))]);
        history
    }

    #[test]
    fn an_end_may_be_lost_and_nothing_else() {
        let check = |found: [&str; 2], answered: &[usize]| {
            let mut history = history();
            answered.iter().for_each(|&effect| history.answered(effect));
            history.check(&found.map(state), 0, answered.len(), |key| key.to_string()).is_ok()
        };
        assert!(check(["2", "3"], &[0, 1, 2]), "all");
        assert!(check(["0", "0"], &[]), "nothing");
        assert!(check(["1", "0"], &[0]), "what was done to one key");
        assert!(check(["2", "2"], &[0, 1]));
        assert!(!check(["2", "0"], &[]), "half an operation");
        assert!(!check(["1", "3"], &[]), "what came after an operation that is lost");
        assert!(!check(["2", "2"], &[2]), "lost, and answered");
        assert!(!check(["4", "2"], &[]), "what was never there");
    }
}
