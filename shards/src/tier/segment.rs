//! A segment: records that were appended together, in one extent of the file.
//!
//! ```text
//! Open ─▶ Writing ─▶ Written ─▶ Sparse ─┐        record   checksum (8) │ length (4) │ payload │ zeros up to a multiple of 8
//!            ▲──────────────────────────┘
//! ```
//!
//! Until a write has succeeded the records are read from the segment's image in memory. A record is known by its number, and only the
//! segment knows where it begins. So a compaction drops the dead records of one segment without touching any entry.
//!
//! The checksum's seed is the segment's serial and the record's number, so bytes from another place or time do not pass.

use super::fetch::Fetch;
use super::space::Extent;
use super::{BLOCK_BYTES, Tier, lock};
use kvheap::Account;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const HEADER_BYTES: usize = 12;
const ALIGNMENT: usize = 8;
/// The bit of [`Slot::number`] that says that no value needs the record.
const DEAD: u16 = 1 << 15;
/// No record begins later, so that the starts and the numbers fit their fields.
const START_MAX: usize = u16::MAX as usize * ALIGNMENT;
const _: () = assert!(START_MAX / HEADER_BYTES.next_multiple_of(ALIGNMENT) < DEAD as usize);

pub(super) struct Segment {
    pub tier: Arc<Tier>,
    serial: u64,
    state: Mutex<State>,
}

struct State {
    phase: Phase,
    extent: Arc<Extent>,
    /// In the order of their numbers, which is that of their starts.
    slots: Vec<Slot>,
    /// The bytes of all records, and of the live ones.
    len: usize,
    live_bytes: usize,
    /// The number of a record for each of its owners but one.
    copies: Vec<u16>,
    /// For values with fields that expire: the record's number, and the earliest such time.
    deadlines: Vec<(u16, i64)>,
    fetches: Vec<(u16, Weak<Fetch>)>,
}

enum Phase {
    Open(Vec<u8>),
    Writing(Vec<u8>),
    Written,
    /// Written, and in the queue for a compaction or amid its read.
    Sparse,
}

#[derive(Clone, Copy)]
struct Slot {
    number: u16,
    /// In units of [`ALIGNMENT`].
    start: u16,
}

/// Where a read finds a record.
pub(super) struct Location {
    /// Keeps the blocks from being used again.
    pub extent: Arc<Extent>,
    pub within: Range<usize>,
    pub seed: u64,
}

pub(super) fn record_bytes(payload_bytes: usize) -> usize {
    (HEADER_BYTES + payload_bytes).next_multiple_of(ALIGNMENT)
}

/// `None`: the record is damaged.
pub(super) fn payload_of(record: &[u8], seed: u64) -> Option<&[u8]> {
    let (checksum, rest) = record.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let payload = rest.get(..u32::from_le_bytes(*len) as usize)?;
    (xxh3_64_with_seed(payload, seed) == u64::from_le_bytes(*checksum)).then_some(payload)
}

impl Segment {
    pub(super) fn open(tier: &Arc<Tier>, extent: Extent) -> Arc<Segment> {
        let state = State {
            phase: Phase::Open(Account::Other.within(|| Vec::with_capacity(extent.len()))),
            extent: Arc::new(extent),
            slots: Vec::new(),
            len: 0,
            live_bytes: 0,
            copies: Vec::new(),
            deadlines: Vec::new(),
            fetches: Vec::new(),
        };
        Arc::new(Segment { tier: tier.clone(), serial: tier.next_serial.fetch_add(1, Relaxed), state: Mutex::new(state) })
    }

    fn seed(&self, number: u16) -> u64 {
        self.serial << 16 | u64::from(number)
    }

    /// Adds a record, and returns its number. `None`: it does not fit.
    pub(super) fn append(&self, payload: &[u8], deadline_ms: Option<i64>) -> Option<u16> {
        let state = &mut *lock(&self.state);
        let Phase::Open(image) = &mut state.phase else { unreachable!("an appender gives its segment up when it seals it") };
        let bytes = record_bytes(payload.len());
        if state.len + bytes > state.extent.len() || state.len > START_MAX {
            return None;
        }
        let number = state.slots.len() as u16;
        image.extend(xxh3_64_with_seed(payload, self.seed(number)).to_le_bytes());
        image.extend((payload.len() as u32).to_le_bytes());
        image.extend_from_slice(payload);
        image.resize(state.len + bytes, 0);
        state.slots.push(Slot { number, start: (state.len / ALIGNMENT) as u16 });
        state.deadlines.extend(deadline_ms.map(|at_ms| (number, at_ms)));
        state.len += bytes;
        state.live_bytes += bytes;
        self.tier.values.fetch_add(1, Relaxed);
        self.tier.live_bytes.fetch_add(bytes as u64, Relaxed);
        Some(number)
    }

    /// Ends the appending, and queues the write.
    pub(super) fn seal(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let Phase::Open(image) = std::mem::replace(&mut state.phase, Phase::Written) else { unreachable!("it is sealed once") };
        state.slots.shrink_to_fit();
        self.begin_writing(&mut state, image);
    }

    fn begin_writing(self: &Arc<Self>, state: &mut State, image: Vec<u8>) {
        self.tier.buffered_bytes.fetch_add(image.capacity(), Relaxed);
        state.phase = Phase::Writing(image);
        self.tier.change_queues(|queues| queues.unwritten.push_back(Arc::downgrade(self)));
    }

    /// Chooses the place for the write. After a failure that may be another one: the file system may have no room for the file's end.
    pub(super) fn place(&self) -> Arc<Extent> {
        let state = &mut *lock(&self.state);
        Arc::get_mut(&mut state.extent).into_iter().for_each(|extent| extent.refit(state.len));
        state.extent.clone()
    }

    pub(super) fn extent(&self) -> Arc<Extent> {
        lock(&self.state).extent.clone()
    }

    pub(super) fn copy_image(&self, to: &mut [u8]) {
        let Phase::Writing(image) = &lock(&self.state).phase else { unreachable!("the write has not ended") };
        to[..image.len()].copy_from_slice(image);
    }

    pub(super) fn end_write(self: &Arc<Self>, has_succeeded: bool) {
        if !has_succeeded {
            return self.tier.change_queues(|queues| {
                queues.failed.push(Arc::downgrade(self));
                self.tier.is_failing.store(true, Relaxed);
            });
        }
        let mut state = lock(&self.state);
        let Phase::Writing(image) = std::mem::replace(&mut state.phase, Phase::Written) else {
            unreachable!("a write ends once")
        };
        self.tier.buffered_bytes.fetch_sub(image.capacity(), Relaxed);
        self.queue_if_sparse(&mut state);
    }

    /// Compacting at two thirds bounds the file at 1.5 times the live bytes, and writes each byte about three times.
    fn queue_if_sparse(self: &Arc<Self>, state: &mut State) {
        let dead_part = if self.tier.space.is_tight() { 5 } else { 3 };
        let gain = state.extent.len() - state.live_bytes.next_multiple_of(BLOCK_BYTES);
        if matches!(state.phase, Phase::Written) && state.live_bytes > 0 && gain >= state.extent.len() / dead_part {
            state.phase = Phase::Sparse;
            self.tier.change_queues(|queues| queues.sparse.push_back(Arc::downgrade(self)));
        }
    }

    /// Makes an image of the live ones among the `records` that were read, and queues its write. `None`: one of them is damaged.
    pub(super) fn compact(self: &Arc<Self>, records: Option<&[u8]>) -> Option<()> {
        let state = &mut *lock(&self.state);
        state.phase = Phase::Written;
        let records = records?;
        let mut image = Account::Other.within(|| Vec::with_capacity(state.live_bytes));
        let mut slots = Account::Data.within(|| Vec::with_capacity(state.slots.iter().filter(|slot| slot.is_live()).count()));
        for (at, slot) in state.slots.iter().enumerate().filter(|(_, slot)| slot.is_live()) {
            let record = &records[state.bytes_of(at)];
            payload_of(record, self.seed(slot.number))?;
            slots.push(Slot { number: slot.number, start: (image.len() / ALIGNMENT) as u16 });
            image.extend_from_slice(record);
        }
        // Reads that are under way need the old blocks.
        if Arc::get_mut(&mut state.extent).is_none() && !image.is_empty() {
            let Some(extent) = self.tier.space.allocate(image.len(), image.len(), true) else { return Some(()) };
            state.extent = Account::Data.within(|| Arc::new(extent));
        }
        if !image.is_empty() {
            state.slots = slots;
            state.len = image.len();
            self.begin_writing(state, image);
        }
        Some(())
    }

    /// A fetch of the record that is done, or that `reader` has begun. Otherwise a new one, and where its read finds the record.
    pub(super) fn fetch(&self, number: u16, reader: Option<u16>) -> (Arc<Fetch>, Option<Location>) {
        let state = &mut *lock(&self.state);
        state.fetches.retain(|(_, fetch)| fetch.strong_count() > 0);
        let mut earlier = state.fetches.iter().filter(|(of, _)| *of == number).filter_map(|(_, fetch)| fetch.upgrade());
        if let Some(fetch) = earlier.find(|fetch| fetch.serves(reader)) {
            return (fetch, None);
        }
        let within = state.bytes_of(state.position(number));
        let fetch = Arc::new(Fetch::new(reader, within.len()));
        state.fetches.push((number, Arc::downgrade(&fetch)));
        if let Phase::Open(image) | Phase::Writing(image) = &state.phase {
            fetch.finish(payload_of(&image[within], self.seed(number)));
            return (fetch, None);
        }
        (fetch, Some(Location { extent: state.extent.clone(), within, seed: self.seed(number) }))
    }

    /// Frees the list of fetches, if none is in use.
    pub(super) fn forget_fetches(&self) {
        let fetches = &mut lock(&self.state).fetches;
        if fetches.iter().all(|(_, fetch)| fetch.strong_count() == 0) {
            *fetches = Vec::new();
        }
    }

    pub(super) fn record_bytes(&self, number: u16) -> usize {
        let state = lock(&self.state);
        state.bytes_of(state.position(number)).len()
    }

    pub(super) fn deadline_ms(&self, number: u16) -> Option<i64> {
        let deadlines = &lock(&self.state).deadlines;
        deadlines.binary_search_by_key(&number, |(of, _)| *of).ok().map(|at| deadlines[at].1)
    }

    /// Gives a record another owner.
    pub(super) fn share(&self, number: u16) {
        let copies = &mut lock(&self.state).copies;
        copies.insert(copies.partition_point(|copy| *copy < number), number);
    }

    /// Takes an owner from a record.
    pub(super) fn release(self: &Arc<Self>, number: u16) {
        let state = &mut *lock(&self.state);
        if let Ok(at) = state.copies.binary_search(&number) {
            state.copies.remove(at);
            return state.copies.shrink_to(2 * state.copies.len());
        }
        let at = state.position(number);
        assert!(state.slots[at].is_live(), "a record is released once by each owner");
        let bytes = state.bytes_of(at).len();
        state.slots[at].number |= DEAD;
        state.live_bytes -= bytes;
        if let Ok(at) = state.deadlines.binary_search_by_key(&number, |(of, _)| *of) {
            state.deadlines.remove(at);
        }
        self.tier.values.fetch_sub(1, Relaxed);
        self.tier.live_bytes.fetch_sub(bytes as u64, Relaxed);
        self.queue_if_sparse(state);
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if let Phase::Writing(image) = &lock(&self.state).phase {
            self.tier.buffered_bytes.fetch_sub(image.capacity(), Relaxed);
        }
    }
}

impl State {
    fn position(&self, number: u16) -> usize {
        // Until a compaction the number is the position, and a search would miss the cache at each step.
        if self.slots.get(usize::from(number)).is_some_and(|slot| slot.number & !DEAD == number) {
            return number.into();
        }
        self.slots.binary_search_by_key(&number, |slot| slot.number & !DEAD).expect("a record with an owner has a slot")
    }

    fn bytes_of(&self, at: usize) -> Range<usize> {
        let start = |slot: &Slot| usize::from(slot.start) * ALIGNMENT;
        start(&self.slots[at])..self.slots.get(at + 1).map_or(self.len, start)
    }
}

impl Slot {
    fn is_live(self) -> bool {
        self.number & DEAD == 0
    }
}
