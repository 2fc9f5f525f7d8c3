//! The one way by which a core brings values back, and its budget.
//!
//! - A read for work that is due waits here until fewer bytes than the budget are in flight. Its work runs as soon as it has ended.
//! - A read ahead is made only while the core's fetches hold less than that: see [`Reads::has_room`].
//! - While the memory is full, a changed value goes back to the tier at once. So reads for changes wait while the disk is behind.

use super::fetch::{Fetch, Reader};
use super::segment::Segment;
use super::{Promotion, Room, Tier, Transfer};
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// The least and the largest budget.
const READ_BYTES: RangeInclusive<usize> = 256 << 10..=2 << 20;
/// Reads in flight.
const READS_MAX: usize = 128;

/// What a value is brought back for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Intent {
    Read,
    Change,
}

/// The reads of one core. The default is for a caller that blocks.
#[derive(Default)]
pub struct Reads {
    reader: Option<Arc<Reader>>,
    for_reads: VecDeque<Waiting>,
    for_changes: VecDeque<Waiting>,
    budget_bytes: usize,
    in_flight: usize,
    in_flight_bytes: usize,
    /// Reads were added, or have ended, since [`Reads::next_transfer`] has last found none.
    has_news: bool,
    is_stalled: bool,
}

/// A read learns its blocks only when it begins, so it keeps none from being used again.
struct Waiting {
    fetch: Weak<Fetch>,
    segment: Weak<Segment>,
    number: u16,
}

impl Waiting {
    /// `None`: no read is needed any more.
    fn begin(self) -> Option<Transfer> {
        let fetch = self.fetch.upgrade()?;
        let location = self.segment.upgrade()?.locate(self.number, &fetch)?;
        Some(Transfer::read_of(location, &fetch))
    }
}

impl Reads {
    pub fn of_core() -> Reads {
        Reads { reader: Some(Arc::new(Reader { held_bytes: 0.into() })), budget_bytes: *READ_BYTES.start(), ..Reads::default() }
    }

    pub fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    pub fn set_budget(&mut self, bytes: usize) {
        self.budget_bytes = bytes.clamp(*READ_BYTES.start(), *READ_BYTES.end());
    }

    /// Whether no read for a change may begin, as the changed value could go nowhere.
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub fn set_stalled(&mut self, is_stalled: bool) {
        self.is_stalled = is_stalled;
    }

    pub(super) fn reader(&self) -> Option<&Arc<Reader>> {
        self.reader.as_ref()
    }

    pub(super) fn push(&mut self, intent: Intent, fetch: &Arc<Fetch>, segment: &Arc<Segment>, number: u16) {
        let queue = if intent == Intent::Change { &mut self.for_changes } else { &mut self.for_reads };
        queue.push_back(Waiting { fetch: Arc::downgrade(fetch), segment: Arc::downgrade(segment), number });
        self.has_news = true;
    }

    /// Whether values may be fetched before they are needed.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.held_bytes() < self.budget_bytes
    }

    /// The bytes of the records that this core's work holds or waits for.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.reader.as_ref().map_or(0, |reader| reader.held_bytes.load(Relaxed))
    }

    /// Whether [`Reads::next_transfer`] is to be called before the core sleeps.
    #[inline]
    pub fn has_news(&self) -> bool {
        self.has_news
    }

    /// Whether reads wait for writes. Those may be another core's, whose end does not wake this one.
    #[inline]
    pub fn awaits_writes(&self) -> bool {
        !self.for_changes.is_empty()
    }

    /// The next read that may begin; the caller reports its [end](Reads::end). `on_done`: a fetch has ended without a read.
    pub fn next_transfer(&mut self, tier: &Tier, mut on_done: impl FnMut()) -> Option<Transfer> {
        while self.in_flight < READS_MAX && self.in_flight_bytes < self.budget_bytes {
            let may_change = || tier.promotion() != Promotion::None || tier.room_for_changes() != Room::Later;
            // The two kinds take turns.
            let is_turn_of_changes = self.for_reads.is_empty() || self.in_flight.is_multiple_of(2);
            let queue = match !self.for_changes.is_empty() && is_turn_of_changes && !self.is_stalled && may_change() {
                true => &mut self.for_changes,
                false => &mut self.for_reads,
            };
            let Some(waiting) = queue.pop_front() else { break };
            let Some(read) = waiting.begin() else {
                on_done();
                continue;
            };
            self.in_flight += 1;
            self.in_flight_bytes += read.bytes();
            return Some(read);
        }
        self.has_news = false;
        None
    }

    /// `bytes`: see [`Transfer::bytes`].
    pub fn end(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.in_flight_bytes -= bytes;
        self.has_news |= !self.for_reads.is_empty() || !self.for_changes.is_empty();
    }

    /// All reads, for a caller that blocks.
    pub(super) fn into_transfers(self) -> impl Iterator<Item = Transfer> {
        self.for_reads.into_iter().chain(self.for_changes).filter_map(Waiting::begin)
    }
}
