use super::*;
use crate::family::testing::Session;
use crate::keyspace::Value;
use crate::keyspace::spill::Sweep;
use crate::random::Random;
use crate::settings::Settings;
use crate::shard::Shard;

/// A file in memory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Vec<u8>>>);

impl Memory {
    fn run(&self, transfer: Transfer) -> bool {
        let mut file = lock(&self.0);
        let bytes = transfer.offset() as usize..transfer.offset() as usize + transfer.bytes();
        let len = file.len().max(bytes.end);
        file.resize(len, 0);
        transfer.fill(&mut file[bytes.clone()]);
        transfer.finish(Some(&file[bytes]))
    }

    fn settle(&self, tier: &Tier) {
        std::iter::from_fn(|| tier.next_transfer()).for_each(|transfer| assert!(self.run(transfer)));
    }
}

impl Disk for Memory {
    fn read_now(&self, read: Transfer) {
        self.run(read);
    }

    fn read_all(&self, reads: Vec<Transfer>) {
        reads.into_iter().for_each(|read| _ = self.run(read));
    }
}

fn open(file_bytes_max: u64) -> (Memory, Arc<Tier>, Appender) {
    let disk = Memory::default();
    let tier = Tier::new(Box::new(disk.clone()), file_bytes_max);
    (disk, tier.clone(), Appender::new(tier))
}

/// Moves all values of a shard to a tier.
pub(crate) fn store_all(shard: &mut Shard) {
    let (.., mut appender) = open(1 << 30);
    let mut sweep = Sweep::default();
    shard.settings.is_tiered = true;
    while shard.spill_step(&mut sweep, &mut appender, true, &|_| false).was_worthwhile.is_none() {}
}

fn bytes_of(stored: &Stored) -> Result<Vec<u8>, Error> {
    let entry = stored.read(b"k", None, &Settings::default(), &ahash::RandomState::with_seeds(1, 2, 3, 4))?;
    let Value::Short(bytes) = entry.value() else { panic!("another type") };
    Ok(bytes.to_vec())
}

fn text(number: usize, len: usize) -> Vec<u8> {
    number.to_le_bytes().into_iter().cycle().take(len).collect()
}

#[test]
fn random_overwrites_keep_every_value_and_a_bounded_file() {
    const VALUES: usize = 20_000;
    let (disk, tier, mut appender) = open(1 << 30);
    let mut random = Random::new(1);
    let mut values: Vec<Option<(Stored, Vec<u8>)>> = (0..VALUES).map(|_| None).collect();
    for number in 0..11 * VALUES {
        let bytes = text(number, 100 + random.below(1800) as usize);
        let stored = loop {
            match appender.append(Value::Short(&bytes)) {
                Ok(stored) => break stored,
                Err(room) => assert_eq!(room, Room::Later),
            }
            disk.settle(&tier);
        };
        disk.settle(&tier);
        values[if number < VALUES { number } else { random.below(VALUES as u64) as usize }] = Some((stored, bytes));
    }
    values.iter().flatten().for_each(|(stored, bytes)| assert_eq!(bytes_of(stored).as_ref(), Ok(bytes)));
    let size = tier.size();
    assert!(size.values == VALUES as u64 && size.file_bytes * 2 <= size.live_bytes * 3, "{size:?}");
    values.clear();
    appender.flush();
    assert!(tier.size().live_bytes == 0 && tier.size().buffered_bytes == 0 && tier.space.has(size.file_bytes as usize, false));
}

#[test]
fn a_full_file_takes_values_again_when_others_have_gone() {
    let (disk, tier, mut appender) = open(8 << 20);
    let mut append = || {
        disk.settle(&tier);
        appender.append(Value::Short(&text(7, 1000))).or_else(|_| {
            disk.settle(&tier);
            appender.append(Value::Short(&text(7, 1000)))
        })
    };
    let mut values: Vec<Stored> = std::iter::from_fn(|| append().ok()).collect();
    assert!(values.len() > 7600 && tier.room() == Room::None && tier.size().file_bytes == 8 << 20);
    let mut kept = [true, true, false].into_iter().cycle();
    values.retain(|_| kept.next() == Some(true));
    values.extend(std::iter::from_fn(|| append().ok()));
    assert!(values.len() > 6800 && tier.size().file_bytes == 8 << 20, "{}", values.len());
}

#[test]
fn a_read_under_way_and_a_copy_outlast_a_compaction() {
    let (disk, tier, mut appender) = open(1 << 20);
    let mut values: Vec<Stored> = (0..20).map(|number| appender.append(Value::Short(&text(number, 1000))).unwrap()).collect();
    appender.flush();
    disk.settle(&tier);
    let last = values.pop().unwrap();
    let copy = values[3].clone();
    let mut reads = Reads::new(0);
    let mut fetches = Fetches::default();
    last.fetch(&mut reads, &mut fetches);
    values.clear();
    disk.settle(&tier);
    let _other = appender.append(Value::Short(&text(99, 8000))).unwrap();
    appender.flush();
    disk.settle(&tier);
    assert!(!fetches.are_done() && reads.drain().all(|read| disk.run(read)) && fetches.are_done());
    assert_eq!([bytes_of(&last), bytes_of(&copy)], [Ok(text(19, 1000)), Ok(text(3, 1000))]);
}

#[test]
fn neighbours_share_a_read_but_not_its_damage() {
    let (disk, tier, mut appender) = open(1 << 20);
    let values: Vec<Stored> = (0..100).map(|number| appender.append(Value::Short(&text(number, 1000))).unwrap()).collect();
    appender.flush();
    disk.settle(&tier);
    lock(&disk.0)[20] ^= 1;
    let wanted = [99, 9, 0, 1, 95, 4];
    let mut reads = Reads::new(0);
    let mut fetches = Fetches::default();
    wanted.iter().for_each(|number| values[*number].fetch(&mut reads, &mut fetches));
    let mut transfers = Vec::from_iter(reads.drain());
    Transfer::coalesce(&mut transfers);
    assert_eq!(Vec::from_iter(transfers.into_iter().map(|read| disk.run(read))), [false, true]);
    lock(&disk.0).fill(0);
    for number in wanted {
        assert_eq!(bytes_of(&values[number]), if number == 0 { Err(UNREADABLE) } else { Ok(text(number, 1000)) });
    }
}

#[test]
fn damaged_or_stale_bytes_are_an_error() {
    let (disk, tier, mut appender) = open(1 << 20);
    let mut store = |number| {
        let stored = appender.append(Value::Short(&text(number, 100))).unwrap();
        appender.flush();
        disk.settle(&tier);
        stored
    };
    drop(store(1));
    let stale = lock(&disk.0).clone();
    let stored = store(2);
    for at in 0..113 {
        lock(&disk.0)[at] ^= 4;
        assert_eq!(bytes_of(&stored), Err(UNREADABLE), "byte {at}");
        lock(&disk.0)[at] ^= 4;
    }
    assert_eq!(bytes_of(&stored), Ok(text(2, 100)));
    *lock(&disk.0) = stale;
    assert_eq!(bytes_of(&stored), Err(UNREADABLE));
}

#[test]
fn values_stay_in_memory_until_their_write_succeeds() {
    let (disk, tier, mut appender) = open(1 << 20);
    let stored = appender.append(Value::Short(&text(1, 100))).unwrap();
    appender.flush();
    assert!(!tier.next_transfer().unwrap().finish(None));
    assert!(tier.room() == Room::None && tier.next_transfer().is_none());
    assert_eq!(bytes_of(&stored), Ok(text(1, 100)));
    tier.retry_writes();
    disk.settle(&tier);
    assert!(tier.room() == Room::Enough && tier.size().buffered_bytes == 0);
    assert_eq!(bytes_of(&stored), Ok(text(1, 100)));
}

/// Regression: a read removed one of two fields that had expired at the same time. The hash's next expiry was still the same, so it
/// counted as unchanged. Its stored value took its place again, with the removed field.
#[test]
fn a_field_that_a_read_has_removed_does_not_come_back_with_the_stored_value() {
    let mut session = Session::new();
    session.check(&[("HSET h a 1 b 2 c 3", ":3"), ("HPEXPIRE h 10 FIELDS 2 a b", "*2 :1 :1")]);
    store_all(&mut session.shard);
    assert!(session.shard.is_stored(0, &session.shard.hasher.key(b"h")));
    session.now += 20;
    for _ in 0..2 {
        session.check(&[("HGET h a", "$-1")]);
        assert_eq!(session.shard.stats.expired_fields, 1);
    }
}
