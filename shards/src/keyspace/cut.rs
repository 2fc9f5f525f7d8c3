//! A cut: a shard's data as it is at one instant, written as records of an RDB file while clients go on changing the shard. It is
//! what BGSAVE needs, without a fork.
//!
//! The caller takes the records, and makes the cut on all shards at the same instant.
//!
//! Every entry has one bit, the mark; so has the database. While no cut is under way all entries have the database's mark. A cut
//! inverts the database's mark: entries with the other mark belong to the cut and are still to be written. An entry is written
//! when the scan reaches it, or just before a command changes, replaces or removes it. Then it gets the database's mark, which
//! new entries have from the start. So each key of the instant of the cut is written once, with its value of that instant, and no
//! value is copied.
//!
//! After a cut was aborted the scan goes on without writing, until all entries have the same mark again.
//!
//! Cost: a branch for each change of a key; while a cut is under way also a test of the mark, and the encoding of each entry
//! once. Of a large stream, filter or sketch the caller gets a [`SharedRecord`], if there is memory for its copy. Other large values
//! go to the [`Outlet`], a slice per step. If one is about to change, all the rest goes at once, at the outlet's pace; the caller can
//! avoid that with [`Shard::cut_ahead`]. Of a value in the tier it gets a [`StoredRecord`], and reads that itself.

use super::Db;
pub use super::long_record::{CutForm, Hold, Holds, Outlet, Part};
pub use super::owed::{CutStep, STORED_RECORD_BYTES, SharedRecord, StoredRecord};
use crate::shard::{Cutting, Shard};
use kvheap::Account;
use std::sync::Arc;

impl Shard {
    /// Begins a cut of what the shard holds now. The caller must do so on all shards while no entry is granted, so that it is one
    /// instant for the whole node.
    pub fn begin_cut(&mut self, form: CutForm, outlet: Arc<dyn Outlet>) {
        let _account = Account::Saves.enter();
        assert!(self.cutting.is_none(), "one cut at a time");
        self.dbs.iter_mut().enumerate().for_each(|(number, db)| db.begin_cut(number, form, &outlet));
        self.cutting = Some(Cutting::default());
    }

    /// Whether a cut is under way. True also for an aborted cut until all marks are the same again.
    pub fn is_cutting(&self) -> bool {
        self.cutting.is_some()
    }

    /// Bytes of records that wait for [`Shard::continue_cut`]. Most were written because commands were about to change the
    /// values. The caller bounds them by delaying commands.
    pub fn cut_waiting_bytes(&self) -> usize {
        let flushed = self.cutting.iter().flat_map(|cutting| &cutting.flushed);
        self.dbs.iter().chain(flushed).map(Db::cut_waiting_bytes).sum()
    }

    /// Continues the cut with about `want` entries, until there are about `bytes` bytes of records, and appends the records to
    /// `out`.
    pub fn continue_cut(&mut self, want: usize, bytes: usize, out: &mut Vec<u8>) -> CutStep {
        let _account = Account::Saves.enter();
        let want = if want > 0 && self.continue_value() { 0 } else { want };
        let start = out.len();
        let mut step = CutStep { ended: true, ..CutStep::default() };
        let Some(cutting) = &mut self.cutting else { return step };
        // Writers may be waiting for the memory of the flushed ones.
        for db in cutting.flushed.iter_mut().chain(&mut self.dbs) {
            // Commands may have left waiting records in any database, so each is asked, even when `bytes` is reached.
            let more = if out.len() - start < bytes { want } else { 0 };
            db.continue_cut(more, bytes, out, &mut step);
            step.ended &= !db.is_cutting();
        }
        for flushed in cutting.flushed.extract_if(.., |db| !db.is_cutting()) {
            self.trash.discard_db(flushed);
        }
        if step.ended {
            self.cutting = None;
        }
        step
    }

    /// Writes a slice of a value that the cut has begun, and takes no records; false if there is no such value.
    pub fn continue_value(&mut self) -> bool {
        let _account = Account::Saves.enter();
        let flushed = self.cutting.iter_mut().flat_map(|cutting| &mut cutting.flushed);
        self.dbs.iter_mut().chain(flushed).any(Db::continue_value)
    }

    /// Whether, in any database, this key has a large value that the cut has yet to write.
    pub fn owes_large(&self, key: &[u8]) -> bool {
        if !self.is_cutting() {
            return false;
        }
        let key = self.hasher.key(key);
        self.dbs.iter().any(|db| db.owes_large(&key))
    }

    /// Writes a slice of such a value, ahead of the scan; true if more follow.
    pub fn cut_ahead(&mut self, key: &[u8]) -> bool {
        let _account = Account::Saves.enter();
        let key = self.hasher.key(key);
        self.dbs.iter_mut().any(|db| db.cut_ahead(&key))
    }

    /// Aborts the cut (for a shutdown, FLUSHALL, or a write error). Call [`Shard::continue_cut`] until it reports the end all the
    /// same; it returns no more records.
    pub fn give_up_cut(&mut self) {
        if let Some(cutting) = &mut self.cutting {
            cutting.given_up = true;
            // Flushed databases take part in no later cut, so that their marks need not become the same.
            for mut flushed in std::mem::take(&mut cutting.flushed) {
                flushed.give_up_cut();
                self.trash.discard_db(flushed);
            }
            self.dbs.iter_mut().for_each(Db::give_up_cut);
        }
    }

    /// Frees a flushed database in slices, starting at once or after the cut has written the database's remaining entries.
    pub(crate) fn discard_db(&mut self, db: Db) {
        match &mut self.cutting {
            Some(cutting) if db.is_cutting() && !cutting.given_up => cutting.flushed.push(db),
            _ => self.trash.discard_db(db),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::rdb::file::{Checksum, Event, FileReader};
    use crate::codec::rdb::{Compression, Dialect, Encoding, ValueLimits};
    use crate::keyspace::long_record::testing::Collector;
    use crate::keyspace::{Expiry, KeyHasher, NewValue, Value, layout};
    use crate::random::Random;
    use crate::settings::{EvictionPolicy, Settings};
    use std::collections::BTreeMap;

    const FORM: CutForm = CutForm {
        encoding: Encoding { compression: Compression::None, dialect: Dialect::Redis },
        policy: EvictionPolicy::NoEviction,
        now: 0,
        slice_weight: 100,
        is_for_commands: false,
        waiting_bytes_max: usize::MAX,
    };

    fn shard() -> Shard {
        Shard::new(KeyHasher::new([1, 2, 3, 4], 1), 3, Settings::default(), 7)
    }

    fn begin(shard: &mut Shard, form: CutForm) -> Arc<Collector> {
        let outlet = Arc::new(Collector::default());
        shard.begin_cut(form, outlet.clone());
        outlet
    }

    fn set(shard: &mut Shard, db: usize, key: &str, value: &str, expiry: Expiry) {
        let key = shard.hasher.key(key.as_bytes());
        shard.dbs[db].set(&key, NewValue::Bytes(value.as_bytes()), expiry, 0);
    }

    type Content = BTreeMap<(usize, Vec<u8>), (Vec<u8>, Option<i64>)>;

    fn text(value: Value<'_>) -> Vec<u8> {
        match value {
            Value::Short(bytes) => bytes.to_vec(),
            Value::Long(bytes) => bytes.to_vec(),
            Value::Integer(number) => number.to_string().into_bytes(),
            _ => panic!("the tests hold strings only"),
        }
    }

    fn content(shard: &Shard) -> Content {
        let mut content = Content::new();
        for (number, db) in shard.dbs.iter().enumerate() {
            db.for_each(|key, value, expiry| {
                content.insert((number, key.to_vec()), (text(value), expiry));
            });
        }
        content
    }

    /// Parses the records as a file; panics on a duplicate key.
    fn read(records: &[u8], shard: &Shard) -> Content {
        let limits = ValueLimits::new(&shard.settings, shard.hasher.state());
        let file = [b"REDIS0010", records, b"\xff", &[0; 8]].concat();
        let mut reader = FileReader::new(Checksum::On);
        let (mut content, mut db) = (Content::new(), u64::MAX);
        while let Some(event) = reader.next(&file).unwrap() {
            match event {
                Event::SelectDb(number) => db = number,
                Event::Key(record) => {
                    let entry = record.entry(&limits).unwrap();
                    let before = content.insert((db as usize, record.key.to_vec()), (text(entry.value()), record.expiry_ms));
                    assert!(before.is_none(), "each key once");
                }
                _ => {}
            }
        }
        content
    }

    /// Makes a random change.
    fn meddle(shard: &mut Shard, random: &mut Random) {
        let (db, number) = (random.below(3) as usize, random.below(400));
        let name = format!("key:{number}");
        match random.below(20) {
            0..=8 => set(shard, db, &name, &format!("new{}", random.below(1_000_000)), Expiry::Keep),
            9..=11 => {
                let key = shard.hasher.key(name.as_bytes());
                shard.dbs[db].take(&key).into_iter().for_each(|entry| shard.trash.discard(entry));
            }
            12..=14 => {
                let key = shard.hasher.key(name.as_bytes());
                shard.dbs[db].set_expiry(&key, (number % 2 == 0).then_some(number as i64));
            }
            15 => {
                // As an operation over several shards: granted, changed elsewhere, given back.
                let key = shard.hasher.key(name.as_bytes());
                if let Some(entry) = shard.dbs[db].take(&key) {
                    shard.install(db, entry);
                }
            }
            16 if random.below(40) == 0 => shard.dbs.swap(db, (db + 1) % 3),
            17 if random.below(40) == 0 => {
                let flushed = shard.dbs[db].replace_by_empty();
                shard.discard_db(flushed);
            }
            18 if number % 2 == 0 => set(shard, db, &name, &format!("{:9}", random.below(1000)).repeat(1500), Expiry::Keep),
            18 => (0..400).step_by(20).for_each(|number| _ = shard.cut_ahead(format!("key:{number}").as_bytes())),
            _ => set(shard, db, &format!("fresh:{}", random.below(1000)), "x", Expiry::At(5)),
        }
    }

    #[test]
    fn records_are_the_shard_at_the_instant_of_the_cut_whatever_happens_meanwhile() {
        let (mut shard, mut random) = (shard(), Random::new(11));
        for round in 0..30 {
            for _ in 0..1000 {
                meddle(&mut shard, &mut random);
            }
            let expected = content(&shard);
            let outlet = begin(&mut shard, CutForm { waiting_bytes_max: 100 << (round % 10), ..FORM });
            let (mut records, mut keys) = (Vec::new(), 0);
            loop {
                for _ in 0..random.below(60) {
                    meddle(&mut shard, &mut random);
                }
                let step = shard.continue_cut(1 + random.below(40) as usize, 300, &mut records);
                keys += step.keys;
                records.extend(outlet.take());
                if step.ended {
                    break;
                }
            }
            assert_eq!(read(&records, &shard), expected, "round {round}");
            assert_eq!(keys, expected.len() as u64);
            assert!(!shard.is_cutting());
            shard.dbs.iter().for_each(Db::check_invariants);
        }
    }

    #[test]
    fn a_cut_given_up_brings_nothing_more_and_the_next_one_is_whole() {
        let mut shard = shard();
        (0..500).for_each(|number| set(&mut shard, 0, &format!("key:{number}"), "v", Expiry::Clear));
        begin(&mut shard, FORM);
        let mut records = Vec::new();
        shard.continue_cut(50, usize::MAX, &mut records);
        shard.give_up_cut();
        set(&mut shard, 0, "key:1", "changed", Expiry::Clear);
        records.clear();
        while !shard.continue_cut(50, usize::MAX, &mut records).ended {}
        assert!(records.is_empty());
        begin(&mut shard, FORM);
        while !shard.continue_cut(50, usize::MAX, &mut records).ended {}
        assert_eq!(read(&records, &shard), content(&shard));
    }

    #[test]
    fn records_made_by_changes_are_counted_until_they_are_taken() {
        let mut shard = shard();
        (0..100).for_each(|number| set(&mut shard, 0, &format!("key:{number}"), &"v".repeat(1000), Expiry::Clear));
        begin(&mut shard, FORM);
        assert_eq!(shard.cut_waiting_bytes(), 0);
        for _twice in 0..2 {
            (0..50).for_each(|number| set(&mut shard, 0, &format!("key:{number}"), "changed", Expiry::Clear));
            let bytes = shard.cut_waiting_bytes();
            assert!((50_000..60_000).contains(&bytes), "each value once: {bytes}");
        }
        let flushed = shard.dbs[0].replace_by_empty();
        shard.discard_db(flushed);
        assert!(shard.cut_waiting_bytes() >= 50_000, "flushed databases too");
        let mut records = Vec::new();
        shard.continue_cut(0, usize::MAX, &mut records);
        assert!(records.len() >= 50_000 && shard.cut_waiting_bytes() == 0);
    }

    /// Regression: a cut came while only some shards had begun a second data set. The others began theirs with the inverted mark, so
    /// the shards could not be merged after the load.
    #[test]
    fn shards_merge_after_a_load_beside_a_cut() {
        let hasher = KeyHasher::new([1, 2, 3, 4], 2);
        let [mut early, mut late] = [(); 2].map(|()| Shard::new(hasher.clone(), 3, Settings::default(), 7));
        let cut_keys = |shard: &mut Shard| {
            begin(shard, FORM);
            let step = shard.continue_cut(1000, 1 << 20, &mut Vec::new());
            assert!(step.ended);
            step.keys
        };
        early.begin_beside();
        assert_eq!([&mut early, &mut late].map(cut_keys), [0, 0]);
        late.begin_beside();
        for (shard, key) in [(&mut early, "b"), (&mut late, "a")] {
            shard.take_beside(0);
            // Shards merge only once their cores have passed the invalidations on.
            shard.tracking.take_news();
            set(shard, 0, key, "loaded", Expiry::Clear);
        }
        layout::merge(&mut [&mut early, &mut late]);
        assert_eq!(cut_keys(&mut early), 2);
    }

    #[test]
    fn nothing_is_left_to_do_for_a_cut_of_flushed_data_that_is_given_up() {
        let mut shard = shard();
        (0..5000).for_each(|number| set(&mut shard, 0, &format!("key:{number}"), "v", Expiry::Clear));
        begin(&mut shard, FORM);
        let flushed = shard.dbs[0].replace_by_empty();
        shard.discard_db(flushed);
        shard.give_up_cut();
        assert!(shard.continue_cut(1, usize::MAX, &mut Vec::new()).ended);
        assert!(shard.trash.pending() > 0);
        while !shard.trash.is_empty() {
            shard.trash.free_some(1000);
        }
    }

    #[test]
    fn a_large_value_takes_many_steps_and_may_be_given_up_amid_them() {
        let mut shard = shard();
        set(&mut shard, 0, "large", &"v".repeat(100_000), Expiry::Clear);
        for gives_up in [true, false, false] {
            let outlet = begin(&mut shard, FORM);
            assert!((0..20).all(|_| shard.continue_cut(50, usize::MAX, &mut Vec::new()).keys == 0) && shard.owes_large(b"large"));
            if gives_up {
                shard.give_up_cut();
            }
            while !shard.continue_cut(50, usize::MAX, &mut Vec::new()).ended {}
            let records = outlet.take();
            assert_eq!(read(&records, &shard), if gives_up { Content::new() } else { content(&shard) });
        }
    }

    #[test]
    fn a_step_stops_at_its_budget() {
        let mut shard = shard();
        (0..5000).for_each(|number| set(&mut shard, 0, &format!("key:{number}"), &"v".repeat(100), Expiry::Clear));
        begin(&mut shard, FORM);
        let mut records = Vec::new();
        let step = shard.continue_cut(usize::MAX, 1000, &mut records);
        assert!(!step.ended && records.len() > 1000 && records.len() < 20_000, "{}", records.len());
    }
}
