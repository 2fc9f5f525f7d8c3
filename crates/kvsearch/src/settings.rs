//! The node's settings for search. The defaults are those of Redis 8, except where a field says otherwise.

use crate::wire::{Decoder, Encoder, MALFORMED};
use kvshard::{Error, Version};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// How long a query may take; 0: no limit. Longer than Redis's 500, as a late query fails here and gives a part there.
    pub timeout_ms: u64,
    pub default_dialect: u8,
    /// The greatest offset plus count in the LIMIT of FT.SEARCH.
    pub max_search_results: usize,
    /// The same for FT.AGGREGATE.
    pub max_aggregate_results: usize,
    /// To how many terms a prefix, suffix, wildcard or fuzzy term expands.
    pub max_prefix_expansions: usize,
    /// The fewest characters of a prefix.
    pub min_prefix: usize,
    /// How long a cursor may stay unread. Also the greatest MAXIDLE.
    pub cursor_max_idle_ms: u64,
    /// How many cursors an index may have.
    pub index_cursor_limit: usize,
    /// The version of Redis that the node reports.
    pub version: Version,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            timeout_ms: 10_000,
            default_dialect: 1,
            max_search_results: 1_000_000,
            max_aggregate_results: 1 << 31,
            max_prefix_expansions: 200,
            min_prefix: 2,
            cursor_max_idle_ms: 300_000,
            index_cursor_limit: 128,
            version: Version::DEFAULT,
        }
    }
}

impl Settings {
    /// Those that decide what a query means.
    pub(crate) fn encode<'e>(&self, out: &'e mut Encoder) -> &'e mut Encoder {
        let Version(major, minor, patch) = self.version;
        out.bytes(&[self.default_dialect, major, minor, patch]);
        [self.max_search_results, self.max_aggregate_results, self.max_prefix_expansions, self.min_prefix]
            .into_iter()
            .fold(out, Encoder::count)
    }

    pub(crate) fn decode(input: &mut Decoder<'_>) -> Result<Settings, Error> {
        let &[default_dialect @ 1..=4, major, minor, patch] = input.bytes()? else { return Err(MALFORMED) };
        Ok(Settings {
            default_dialect,
            version: Version(major, minor, patch),
            max_search_results: input.count()?,
            max_aggregate_results: input.count()?,
            max_prefix_expansions: input.count()?,
            min_prefix: input.count()?,
            ..Settings::default()
        })
    }
}
