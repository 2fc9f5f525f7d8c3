use super::*;
use crate::family::testing::Session;
use crate::keyspace::Value;
use crate::keyspace::spill::{Sweep, Taking};
use crate::random::Random;
use crate::settings::Settings;
use crate::shard::Shard;

/// A file in memory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<Vec<u8>>>);

impl Memory {
    /// Does at most three blocks at a time, and fails writes that would end behind `end`.
    fn run_below(&self, mut transfer: Transfer, end: u64) -> bool {
        loop {
            let piece = transfer.piece();
            let bytes = piece.start as usize..(piece.end as usize).min(piece.start as usize + 3 * BLOCK_BYTES_MIN);
            let progress = if transfer.is_write() && bytes.end as u64 > end {
                transfer.advance(None)
            } else {
                let mut file = lock(&self.0);
                let len = file.len().max(bytes.end);
                file.resize(len, 0);
                transfer.fill(&mut file[bytes.clone()]);
                transfer.advance(Some(&file[bytes]))
            };
            match progress {
                Progress::Continues(rest) => transfer = rest,
                Progress::Succeeded => return true,
                Progress::Failed | Progress::Damaged => return false,
            }
        }
    }

    fn run(&self, transfer: Transfer) -> bool {
        self.run_below(transfer, u64::MAX)
    }

    fn settle(&self, tier: &Tier) {
        while let Some(transfer) = tier.next_transfer() {
            assert!(self.run(transfer));
        }
    }

    fn settle_below(&self, tier: &Tier, end: u64) {
        while let Some(transfer) = tier.next_transfer() {
            self.run_below(transfer, end);
        }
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

/// An appender with its tier.
struct Writer(Arc<Tier>, Appender);

impl Writer {
    fn append(&mut self, value: Value<'_>) -> Result<Stored, Room> {
        self.1.append(&self.0, value)
    }

    fn flush(&mut self) {
        self.1.flush();
    }
}

fn open(file_bytes: u64) -> (Memory, Arc<Tier>, Writer) {
    let disk = Memory::default();
    let limits = Limits { file_bytes, buffered_bytes: 512 << 10, command_bytes: 1 << 20, uses_reserve: false };
    let tier = Tier::new(Box::new(disk.clone()), BLOCK_BYTES_MIN, limits);
    (disk, tier.clone(), Writer(tier, Appender::default()))
}

/// Moves all values of a shard to a tier.
pub(crate) fn store_all(shard: &mut Shard) -> Arc<Tier> {
    let (disk, tier, _) = open(1 << 30);
    let mut sweep = Sweep::default();
    shard.settings.is_tiered = true;
    while shard.spill_step(&mut sweep, &tier, Taking::Eagerly, &|_| false).was_worthwhile.is_none() {
        disk.settle(&tier);
    }
    tier
}

fn bytes_of(stored: &Stored) -> Result<Vec<u8>, Error> {
    let entry = stored.read(b"k", None, &Settings::default(), &ahash::RandomState::with_seeds(1, 2, 3, 4))?;
    match entry.value() {
        Value::Short(bytes) => Ok(bytes.to_vec()),
        Value::Long(bytes) => Ok(bytes.to_vec()),
        _ => panic!("another type"),
    }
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
    assert!(tier.size().live_bytes == 0 && tier.size().buffered_bytes == 0 && tier.space.available(false) == size.file_bytes);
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
    assert!(values.len() > 7400 && tier.room() == Room::None && tier.room_for_changes() == Room::Enough);
    let mut kept = [true, true, false].into_iter().cycle();
    values.retain(|_| kept.next() == Some(true));
    values.extend(std::iter::from_fn(|| append().ok()));
    assert!(values.len() > 7400 && tier.size().file_bytes <= 8 << 20, "{}", values.len());
}

#[test]
fn a_read_under_way_and_a_copy_outlast_a_compaction() {
    let (disk, tier, mut appender) = open(1 << 20);
    let mut values: Vec<Stored> = (0..20).map(|number| appender.append(Value::Short(&text(number, 1000))).unwrap()).collect();
    appender.flush();
    disk.settle(&tier);
    let last = values.pop().unwrap();
    let copy = values[3].clone();
    let mut reads = Reads::of_core();
    let mut fetches = Fetches::default();
    last.fetch(Intent::Read, &mut reads, &mut fetches);
    let read = reads.next_transfer(&tier, || {}).unwrap();
    values.clear();
    disk.settle(&tier);
    let _other = appender.append(Value::Short(&text(99, 8000))).unwrap();
    appender.flush();
    disk.settle(&tier);
    assert!(!fetches.are_done() && disk.run(read) && fetches.are_done());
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
    let mut reads = Reads::of_core();
    let mut fetches = Fetches::default();
    wanted.iter().for_each(|number| values[*number].fetch(Intent::Read, &mut reads, &mut fetches));
    let mut transfers = Vec::from_iter(reads.into_transfers());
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
    assert!(!disk.run_below(tier.next_transfer().unwrap(), 0));
    assert!(tier.room() == Room::None && tier.next_transfer().is_none());
    assert_eq!(bytes_of(&stored), Ok(text(1, 100)));
    tier.retry_writes();
    disk.settle(&tier);
    assert!(tier.room() == Room::Enough && tier.size().buffered_bytes == 0);
    assert_eq!(bytes_of(&stored), Ok(text(1, 100)));
}

#[test]
fn long_values_use_the_holes_that_short_ones_have_left() {
    let (disk, tier, mut appender) = open(16 << 20);
    let mut values: Vec<Stored> =
        (0..200).map_while(|_| (disk.settle(&tier), appender.append(Value::Short(&text(1, 60_000))).ok()).1).collect();
    let mut kept = [true, false].into_iter().cycle();
    values.retain(|_| kept.next() == Some(true));
    for number in 0..4 {
        disk.settle(&tier);
        let stored = appender.append(Value::Short(&text(number, 2_000_000))).unwrap();
        disk.settle(&tier);
        assert!(tier.size().buffered_bytes == 0 && bytes_of(&stored) == Ok(text(number, 2_000_000)));
        values.push(stored);
    }
}

#[test]
fn a_full_disk_takes_values_again_when_others_have_gone() {
    const DISK_BYTES: u64 = 4 << 20;
    let (disk, tier, mut appender) = open(1 << 30);
    let mut fill = |values: &mut Vec<Stored>| {
        while let Ok(stored) = appender.append(Value::Short(&text(7, 1000))) {
            values.push(stored);
            disk.settle_below(&tier, DISK_BYTES);
        }
    };
    let mut values = Vec::new();
    fill(&mut values);
    let full = values.len();
    assert!(full > 4000 && tier.is_failing() && !tier.is_broken() && tier.room() == Room::None);
    let mut kept = [true, false].into_iter().cycle();
    values.retain(|_| kept.next() == Some(true));
    disk.settle_below(&tier, DISK_BYTES);
    assert!(tier.size().buffered_bytes == 0 && tier.room() == Room::Enough);
    tier.retry_writes();
    assert!(!tier.is_failing() && tier.size().file_bytes <= DISK_BYTES);
    fill(&mut values);
    assert!(values.len() > full * 9 / 10, "{} of {full}", values.len());
    values.iter().for_each(|stored| assert_eq!(bytes_of(stored), Ok(text(7, 1000))));
}

#[test]
fn deletes_buffer_little_while_the_disk_refuses_all_writes() {
    let (disk, tier, mut appender) = open(1 << 30);
    let mut values = Vec::new();
    for _ in 0..20_000 {
        values.push(appender.append(Value::Short(&text(7, 1000))).unwrap());
        disk.settle(&tier);
    }
    let mut kept = [true, false].into_iter().cycle();
    values.retain(|_| kept.next() == Some(true));
    for _ in 0..20 {
        disk.settle_below(&tier, 0);
        assert!(tier.is_broken() && tier.room() == Room::None && tier.size().buffered_bytes <= 1 << 20, "{:?}", tier.size());
        tier.retry_writes();
    }
    disk.settle(&tier);
    assert!(!tier.is_failing() && tier.room() == Room::Enough && tier.size().buffered_bytes == 0);
}

#[test]
fn reads_wait_for_room_and_those_for_changes_also_for_the_disk() {
    let (disk, tier, mut appender) = open(1 << 30);
    let long = text(1, Reads::of_core().budget_bytes() / 2);
    let mut store = |_| (appender.append(Value::Short(&long)).unwrap(), appender.flush(), disk.settle(&tier)).0;
    let values: Vec<Stored> = (0..4).map(&mut store).collect();
    let mut reads = Reads::of_core();
    let mut fetches = Fetches::default();
    for (stored, intent) in values.iter().zip([Intent::Change, Intent::Read, Intent::Read, Intent::Read]) {
        stored.fetch(intent, &mut reads, &mut fetches);
    }
    assert!(!reads.has_room());
    tier.set_promotion(Promotion::None);
    let _changed = write_back(&tier, Value::Short(&text(2, 600_000))).unwrap();
    let mut run_all = || {
        let begun = Vec::from_iter(std::iter::from_fn(|| reads.next_transfer(&tier, || {})));
        begun.into_iter().map(|read| (reads.end(read.bytes()), disk.run(read))).count()
    };
    assert_eq!([run_all(), run_all(), run_all()], [2, 1, 0]);
    disk.settle(&tier);
    assert!(run_all() == 1 && fetches.are_done());
    drop(fetches);
    assert_eq!(reads.held_bytes(), 0);
}

#[test]
fn while_the_memory_is_full_changed_values_go_back_at_once() {
    let mut session = Session::new();
    let long = "x".repeat(100);
    session.check(&[(&format!("RPUSH l a {long} {long}"), ":3"), (&format!("SET s {long}"), "+OK")]);
    let tier = store_all(&mut session.shard);
    tier.set_promotion(Promotion::None);
    session.check(&[("LPOP l", "$1 a"), ("COPY s copy", ":1"), ("LLEN l", ":2"), ("STRLEN copy", ":100")]);
    assert!([&b"l"[..], b"s", b"copy"].iter().all(|name| session.shard.is_stored(0, &session.shard.hasher.key(name))));
    assert_eq!(tier.size().values, 3);
}

#[test]
fn a_command_that_needs_too_many_stored_bytes_changes_nothing() {
    let mut session = Session::new();
    for name in ["a", "b", "c"] {
        session.check(&[(&format!("SETRANGE {name} 399999 x"), ":400000")]);
    }
    store_all(&mut session.shard);
    let refusal = format!("-{}", crate::keyspace::fetch::TOO_MUCH.text());
    session.check(&[("BITOP OR all a b c", &refusal), ("EXISTS all", ":0"), ("BITOP OR all a b a b", ":400000")]);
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
