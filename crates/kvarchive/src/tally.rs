//! What a copy has done, or would do, and what it has left out.

use crate::Outcome;
use crate::report::{self, quoted};

/// So many of the keys that have expired are named, except in a dry run. A cache has millions.
const EXPIRED_NAMES_MAX: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deed {
    Copy,
    Replace,
    /// Replaces a key that a client has changed since.
    Overwrite,
    Remove,
    /// Returns elements to a list that clients use.
    Merge,
    /// Makes an index, a dictionary, a rule or a library.
    Define,
}

#[derive(Default)]
pub(crate) struct Tally {
    pub is_dry: bool,
    copied: u64,
    removed: u64,
    merged: u64,
    defined: u64,
    equal: u64,
    expired: u64,
    conflicts: u64,
    refused: u64,
}

pub(crate) fn key_in(database: u32, key: &[u8]) -> String {
    format!("db {database} {}", quoted(key))
}

impl Tally {
    pub(crate) fn new(is_dry: bool) -> Tally {
        Tally { is_dry, ..Tally::default() }
    }

    pub(crate) fn did(&mut self, deed: Deed, what: &str) {
        let (count, verb) = match deed {
            Deed::Copy => (&mut self.copied, "copy"),
            Deed::Replace => (&mut self.copied, "replace"),
            Deed::Overwrite => (&mut self.copied, "overwrite"),
            Deed::Remove => (&mut self.removed, "remove"),
            Deed::Merge => (&mut self.merged, "merge"),
            Deed::Define => (&mut self.defined, "define"),
        };
        *count += 1;
        if self.is_dry || matches!(deed, Deed::Overwrite | Deed::Merge) {
            self.name(verb, what);
        }
    }

    pub(crate) fn found_equal(&mut self) {
        self.equal += 1;
    }

    pub(crate) fn expired(&mut self, what: &str) {
        self.expired += 1;
        if self.is_dry || self.expired <= EXPIRED_NAMES_MAX {
            self.name("expired", what);
        }
    }

    pub(crate) fn conflict(&mut self, what: &str, why: &str) {
        self.conflicts += 1;
        self.name("conflict", &format!("{what}: {why}"));
    }

    pub(crate) fn refused(&mut self, what: &str, why: &str) {
        self.refused += 1;
        self.name("refused", &format!("{what}: {why}"));
    }

    /// The names are a dry run's result.
    fn name(&self, verb: &str, what: &str) {
        let line = format!("{verb:<9} {what}");
        if self.is_dry { report::print(&line) } else { report::say(&line) }
    }

    /// `state`: what the keys are like, such as "as they were at …".
    pub(crate) fn print(&self, state: &str) {
        report::print(&format!("{} {} keys {state}.", if self.is_dry { "Would copy" } else { "Copied" }, self.copied));
        let done = |past: &str, verb: &str| if self.is_dry { format!("Would {verb}") } else { past.to_owned() };
        let lines = [
            (self.removed, format!("{} {} keys that only the mistake has made.", done("Removed", "remove"), self.removed)),
            (self.merged, format!("{} the lost elements of {} lists that are in use.", done("Returned", "return"), self.merged)),
            (self.defined, format!("{} {} indexes, dictionaries, rules or libraries.", done("Made", "make"), self.defined)),
            (self.equal, format!("{} keys have that content already.", self.equal)),
            (
                self.expired,
                format!("{} keys are left out, as they have expired. See --shift-expiries and --history.", self.expired),
            ),
            (
                self.conflicts,
                format!("{} more exist now in another state, and are unchanged; --replace overwrites keys.", self.conflicts),
            ),
            (self.refused, format!("{} are refused, and left out.", self.refused)),
        ];
        for (_, line) in lines.iter().filter(|(count, _)| *count > 0) {
            report::print(line);
        }
    }

    /// Keys that have expired would be gone anyway. They count only if there is no other key.
    pub(crate) fn outcome(&self) -> Outcome {
        let has_only_expired = self.expired > 0 && self.copied + self.removed + self.merged + self.equal == 0;
        if self.conflicts + self.refused > 0 || has_only_expired { Outcome::Partial } else { Outcome::Whole }
    }
}
