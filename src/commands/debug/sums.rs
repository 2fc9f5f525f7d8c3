//! The sums of a core's digests. They are of one instant, though values in the tier are read later.

use super::digest::{Digest, add_value};
use crate::core::Core;
use kvshard::keyspace::Value;
use kvshard::tier::{Fetches, Intent, Stored};
use kvshard::{Error, Version};

/// The values that are read from the tier together, at most.
const BATCH_VALUES: usize = 256;

/// A key whose value is yet to be read. The copy of its `Stored` keeps the record, whatever becomes of the key.
struct Cold {
    sum: u32,
    digest: Digest,
    stored: Stored,
    expires: bool,
}

pub(super) struct Sums {
    /// `None`: it has no key.
    sums: Vec<Option<Digest>>,
    /// Adds the digest of a key to its sum.
    fold: fn(&mut Digest, Digest),
    version: Version,
    cold: Vec<Cold>,
    /// So many of the last in `cold` are being read.
    fetched: usize,
}

impl Sums {
    pub(super) fn new(len: usize, fold: fn(&mut Digest, Digest), version: Version) -> Sums {
        Sums { sums: vec![None; len], fold, version, cold: Vec::new(), fetched: 0 }
    }

    /// Goes on from `digest` with a value, and adds the result to a sum.
    pub(super) fn add(&mut self, sum: usize, mut digest: Digest, value: Value<'_>, expires: bool) {
        if let Value::Stored(stored) = value {
            return self.cold.push(Cold { sum: sum as u32, digest, stored: stored.clone(), expires });
        }
        add_value(&mut digest, value, expires, self.version);
        (self.fold)(self.sums[sum].get_or_insert_default(), digest);
    }

    /// Adds the values of the last call's fetches, which are done and still held, and begins the next. `None`: the sums are complete.
    pub(super) fn fetch_more(&mut self, core: &mut Core) -> Result<Option<Fetches>, Error> {
        for Cold { sum, digest, stored, expires } in self.cold.split_off(self.cold.len() - self.fetched) {
            let plain = stored.read(b"", None, core.view.settings(), core.view.hasher().state())?;
            self.add(sum as usize, digest, plain.value(), expires);
        }
        let mut fetches = Fetches::default();
        self.fetched = 0;
        for cold in self.cold.iter().rev().take(BATCH_VALUES) {
            cold.stored.fetch(Intent::Read, &mut core.store.reads, &mut fetches);
            self.fetched += 1;
            if !core.store.reads.has_room() {
                break;
            }
        }
        Ok((self.fetched > 0).then_some(fetches))
    }

    pub(super) fn take(&mut self) -> Vec<Option<Digest>> {
        std::mem::take(&mut self.sums)
    }
}
