//! A segment: records that were appended together, in one extent of the file.
//!
//! ```text
//! Open ─▶ Writing ─▶ Written ─▶ Compacting ─┐    record   checksum (8) │ length (4) │ payload │ zeros up to a multiple of 8
//!            ▲──────────────────────────────┘
//! ```
//!
//! Until a write has succeeded the records are read from the segment's image in memory. A record is known by its number, and only the
//! segment knows where it begins. So a compaction drops the dead records of one segment without touching any entry.
//!
//! The checksum's seed is the segment's serial and the record's number, so bytes from another place or time do not pass.

use super::fetch::{Fetch, Reader};
use super::space::Extent;
use super::writes::{PARTS, Unwritten};
use super::{Tier, lock};
use kvheap::Account;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A segment is at most so long, unless it has one longer record.
pub(super) const SEGMENT_BYTES: usize = 256 << 10;
pub(super) const HEADER_BYTES: usize = 12;
const ALIGNMENT: usize = 8;
/// The bit of [`Slot::number`] that says that no value needs the record.
const DEAD: u16 = 1 << 15;
// The starts and the numbers fit their fields.
const _: () = assert!(SEGMENT_BYTES / ALIGNMENT <= u16::MAX as usize && SEGMENT_BYTES / HEADER_BYTES < DEAD as usize);

pub(super) struct Segment {
    pub tier: Arc<Tier>,
    serial: u64,
    state: Mutex<State>,
}

/// The segment to which records are added. Its values keep it alive.
#[derive(Default)]
pub(super) struct OpenSegment(Weak<Segment>);

struct State {
    phase: Phase,
    /// In the order of their numbers, which is that of their starts.
    slots: Vec<Slot>,
    /// The bytes of all records, and of the live ones.
    len: usize,
    live_bytes: usize,
    /// See [`Writes::list_sparse`](super::writes::Writes::list_sparse).
    dead_parts: u8,
    /// The number of a record for each of its owners but one.
    copies: Vec<u16>,
    /// For values with fields that expire: the record's number, and the earliest such time.
    deadlines: Vec<(u16, i64)>,
    fetches: Vec<(u16, Weak<Fetch>)>,
}

enum Phase {
    Open(Vec<u8>),
    Writing {
        image: Vec<u8>,
        is_compacted: bool,
    },
    Written(Arc<Extent>),
    /// Written, and amid the read for a compaction.
    Compacting(Arc<Extent>),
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

/// `None`: the record is damaged.
pub(super) fn payload_of(record: &[u8], seed: u64) -> Option<&[u8]> {
    let (checksum, rest) = record.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let payload = rest.get(..u32::from_le_bytes(*len) as usize)?;
    (xxh3_64_with_seed(payload, seed) == u64::from_le_bytes(*checksum)).then_some(payload)
}

impl OpenSegment {
    /// Whether a record of so many bytes needs no new segment.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.0.upgrade().is_some_and(|segment| lock(&segment.state).len + bytes <= SEGMENT_BYTES)
    }

    /// Adds a record, whose payload follows [`HEADER_BYTES`] of room. Returns its segment and its number.
    pub(super) fn append(&mut self, tier: &Arc<Tier>, record: &mut Vec<u8>, deadline_ms: Option<i64>) -> (Arc<Segment>, u16) {
        if record.len() >= SEGMENT_BYTES {
            return (Segment::of_one(tier, std::mem::take(record), deadline_ms), 0);
        }
        if let Some(segment) = self.0.upgrade()
            && let Some(number) = segment.append(record, deadline_ms)
        {
            return (segment, number);
        }
        self.seal();
        let segment = Segment::with_image(tier, Account::Other.within(|| Vec::with_capacity(SEGMENT_BYTES)));
        self.0 = Arc::downgrade(&segment);
        let number = segment.append(record, deadline_ms).expect("an empty segment has room");
        (segment, number)
    }

    pub(super) fn seal(&mut self) {
        if let Some(segment) = std::mem::take(&mut self.0).upgrade() {
            segment.seal();
        }
    }
}

impl Segment {
    /// A sealed segment that is one long record, which is not copied.
    fn of_one(tier: &Arc<Tier>, mut record: Vec<u8>, deadline_ms: Option<i64>) -> Arc<Segment> {
        let segment = Segment::with_image(tier, Vec::new());
        let mut state = lock(&segment.state);
        segment.add_record(&mut state, &mut record, deadline_ms);
        segment.begin_writing(&mut state, record, false);
        drop(state);
        segment
    }

    fn with_image(tier: &Arc<Tier>, image: Vec<u8>) -> Arc<Segment> {
        let state = State {
            phase: Phase::Open(image),
            slots: Vec::new(),
            len: 0,
            live_bytes: 0,
            dead_parts: 0,
            copies: Vec::new(),
            deadlines: Vec::new(),
            fetches: Vec::new(),
        };
        Arc::new(Segment { tier: tier.clone(), serial: tier.next_serial.fetch_add(1, Relaxed), state: Mutex::new(state) })
    }

    fn seed(&self, number: u16) -> u64 {
        self.serial << 16 | u64::from(number)
    }

    /// Returns the record's number. `None`: it does not fit.
    fn append(&self, record: &mut Vec<u8>, deadline_ms: Option<i64>) -> Option<u16> {
        let state = &mut *lock(&self.state);
        let number = (state.len + record.len() <= SEGMENT_BYTES).then(|| self.add_record(state, record, deadline_ms))?;
        let Phase::Open(image) = &mut state.phase else { unreachable!("an appender gives its segment up when it seals it") };
        image.extend_from_slice(record);
        Some(number)
    }

    /// Completes a record, and gives it a slot.
    fn add_record(&self, state: &mut State, record: &mut Vec<u8>, deadline_ms: Option<i64>) -> u16 {
        let number = state.slots.len() as u16;
        let (header, payload) = record.split_at_mut(HEADER_BYTES);
        let (checksum, len) = header.split_at_mut(size_of::<u64>());
        checksum.copy_from_slice(&xxh3_64_with_seed(payload, self.seed(number)).to_le_bytes());
        len.copy_from_slice(&(payload.len() as u32).to_le_bytes());
        let bytes = record.len().next_multiple_of(ALIGNMENT);
        Account::Other.within(|| record.reserve_exact(bytes - record.len()));
        record.resize(bytes, 0);
        state.slots.push(Slot { number, start: (state.len / ALIGNMENT) as u16 });
        state.deadlines.extend(deadline_ms.map(|at_ms| (number, at_ms)));
        state.len += bytes;
        state.live_bytes += bytes;
        self.tier.values.fetch_add(1, Relaxed);
        self.tier.live_bytes.fetch_add(bytes as u64, Relaxed);
        number
    }

    /// Ends the appending, and queues the write.
    fn seal(self: &Arc<Self>) {
        let state = &mut *lock(&self.state);
        let Phase::Open(image) = &mut state.phase else { unreachable!("it is sealed once") };
        let image = std::mem::take(image);
        state.slots.shrink_to_fit();
        self.begin_writing(state, image, false);
    }

    fn begin_writing(self: &Arc<Self>, state: &mut State, mut image: Vec<u8>, is_compacted: bool) {
        if image.capacity() > image.len() + image.len() / 4 {
            Account::Other.within(|| image.shrink_to_fit());
        }
        state.phase = Phase::Writing { image, is_compacted };
        let unwritten = self.unwritten(state, Arc::downgrade(self));
        self.tier.change_writes(|writes| writes.add_image(unwritten));
    }

    fn unwritten(&self, state: &State, segment: Weak<Segment>) -> Unwritten<Segment> {
        let is_compacted = matches!(state.phase, Phase::Writing { is_compacted: true, .. });
        Unwritten { segment, bytes: self.tier.space.whole_blocks(state.len), is_compacted }
    }

    /// Copies the image from byte `from` on, as far as `to` has room.
    pub(super) fn copy_image(&self, from: usize, to: &mut [u8]) {
        let Phase::Writing { image, .. } = &lock(&self.state).phase else { unreachable!("the write has not ended") };
        let bytes = &image[from..image.len().min(from + to.len())];
        to[..bytes.len()].copy_from_slice(bytes);
    }

    /// `extent`: where the segment is now; `None`: the write has failed.
    pub(super) fn end_write(self: &Arc<Self>, extent: Option<Arc<Extent>>) {
        let state = &mut *lock(&self.state);
        let unwritten = self.unwritten(state, Arc::downgrade(self));
        let Some(extent) = extent else { return self.tier.change_writes(|writes| writes.queue(unwritten)) };
        state.phase = Phase::Written(extent);
        self.count_dead(state);
        self.tier.change_writes(|writes| writes.forget_image(&unwritten));
    }

    /// Tells the tier how much a compaction would gain.
    fn count_dead(self: &Arc<Self>, state: &mut State) {
        let parts = match &state.phase {
            Phase::Written(extent) if state.live_bytes > 0 => {
                (PARTS * (extent.len() - self.tier.space.whole_blocks(state.live_bytes)) / extent.len()) as u8
            }
            _ => 0,
        };
        let before = std::mem::replace(&mut state.dead_parts, parts);
        if parts != before {
            self.tier.change_writes(|writes| writes.list_sparse(self.serial, Arc::downgrade(self), before, parts));
        }
    }

    /// The blocks that a compaction has to read. `None`: another one has begun.
    pub(super) fn begin_compaction(self: &Arc<Self>) -> Option<Arc<Extent>> {
        let state = &mut *lock(&self.state);
        let Phase::Written(extent) = &state.phase else { return None };
        let extent = extent.clone();
        state.phase = Phase::Compacting(extent.clone());
        self.count_dead(state);
        Some(extent)
    }

    /// Makes an image of the live ones among the `records` that were read, and queues its write. `None`: one of them is damaged.
    pub(super) fn compact(self: &Arc<Self>, records: Option<&[u8]>) -> Option<()> {
        let state = &mut *lock(&self.state);
        let Phase::Compacting(extent) = &state.phase else { unreachable!("a compaction ends once") };
        state.phase = Phase::Written(extent.clone());
        let records = records?;
        let mut image = Account::Other.within(|| Vec::with_capacity(state.live_bytes));
        let mut slots = Account::Data.within(|| Vec::with_capacity(state.slots.iter().filter(|slot| slot.is_live()).count()));
        for (at, slot) in state.slots.iter().enumerate().filter(|(_, slot)| slot.is_live()) {
            let record = &records[state.bytes_of(at)];
            payload_of(record, self.seed(slot.number))?;
            slots.push(Slot { number: slot.number, start: (image.len() / ALIGNMENT) as u16 });
            image.extend_from_slice(record);
        }
        if !image.is_empty() {
            state.slots = slots;
            state.len = image.len();
            self.begin_writing(state, image, true);
        }
        Some(())
    }

    /// A fetch of the record that is done, or that `reader` has begun. Otherwise a new one, and whether it needs a read.
    pub(super) fn fetch(&self, number: u16, reader: Option<&Arc<Reader>>) -> (Arc<Fetch>, bool) {
        let state = &mut *lock(&self.state);
        state.fetches.retain(|(_, fetch)| fetch.strong_count() > 0);
        let mut earlier = state.fetches.iter().filter(|(of, _)| *of == number).filter_map(|(_, fetch)| fetch.upgrade());
        if let Some(fetch) = earlier.find(|fetch| fetch.serves(reader)) {
            return (fetch, false);
        }
        let within = state.bytes_of(state.position(number));
        let fetch = Arc::new(Fetch::new(reader, within.len()));
        state.fetches.push((number, Arc::downgrade(&fetch)));
        let Some(image) = state.image() else { return (fetch, true) };
        fetch.finish_with_copy(payload_of(&image[within], self.seed(number)));
        (fetch, false)
    }

    /// Where a read finds a record. `None`: the fetch has ended, as the record is in memory again, or gone.
    pub(super) fn locate(&self, number: u16, fetch: &Fetch) -> Option<Location> {
        let state = lock(&self.state);
        let seed = self.seed(number);
        let within = state.find(number).map(|at| state.bytes_of(at));
        if let (Phase::Written(extent) | Phase::Compacting(extent), Some(within)) = (&state.phase, within.clone()) {
            return Some(Location { extent: extent.clone(), within, seed });
        }
        fetch.finish_with_copy(state.image().zip(within).and_then(|(image, within)| payload_of(&image[within], seed)));
        None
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
        self.tier.note_release(bytes);
        self.count_dead(state);
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        let state = lock(&self.state);
        if let Phase::Writing { .. } = state.phase {
            let unwritten = self.unwritten(&state, Weak::new());
            self.tier.change_writes(|writes| writes.forget_image(&unwritten));
        }
    }
}

impl State {
    fn image(&self) -> Option<&[u8]> {
        match &self.phase {
            Phase::Open(image) | Phase::Writing { image, .. } => Some(image),
            Phase::Written(_) | Phase::Compacting(_) => None,
        }
    }

    fn position(&self, number: u16) -> usize {
        self.find(number).expect("a record with an owner has a slot")
    }

    fn find(&self, number: u16) -> Option<usize> {
        // Until a compaction the number is the position, and a search would miss the cache at each step.
        if self.slots.get(usize::from(number)).is_some_and(|slot| slot.number & !DEAD == number) {
            return Some(number.into());
        }
        self.slots.binary_search_by_key(&number, |slot| slot.number & !DEAD).ok()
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
