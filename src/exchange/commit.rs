//! The one order of the node's changes, and how far it is committed. `docs/design/order.md` has the model.
//!
//! A post that brings work to shards takes the next *place*, and leaves a [`Marker`] behind that work in each participant's mailbox.
//! What a core has done up to a marker is its [`PlacePart`]. Places then pass three points, always in their order:
//!
//! | point | when | what follows |
//! |---|---|---|
//! | fed | all parts have come, and no core is *open* | their effects enter the replication stream, as one *window* |
//! | written | each part is in its segment; with `always`, on disk | replicas may get the window |
//! | committed | the replicas' sockets have the window too | replies that may show it leave |
//!
//! A core is open while a command waits there whose successors may have run elsewhere. The order cannot end at such a place.
//!
//! A core takes the lock once for a post, and once for a slice's parts.

use super::durability::Undurable;
use super::peers::ToPeers;
use super::uncommitted::WrittenKeys;
use super::{Asker, backup::BackupOrder, coordinator::Order, replication::Replication};
use crate::persistence::places::Trailer;
use crate::persistence::position::LogEnd;
use crossbeam_channel::Sender;
use crossbeam_utils::CachePadded;
use kvreplication::merge::RankedEffects;
use kvshard::ShardId;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// With so many complete places behind an open core, the cores post no further commands. Under steady load some core would
/// otherwise always be open.
const OPEN_PLACES_MAX: u64 = 16;

/// What a post needs of the order.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum PlaceNeed {
    #[default]
    None,
    /// A place for work that changes no data. No segment notes it, and no reply waits for it.
    Reads,
    Writes,
}

impl PlaceNeed {
    /// For work that may be overtaken, and that does or does not write; `None`: for other work.
    #[inline]
    pub(crate) fn of(writes: Option<bool>) -> PlaceNeed {
        writes.map_or(PlaceNeed::None, |writes| if writes { PlaceNeed::Writes } else { PlaceNeed::Reads })
    }
}

/// Ends a core's part of a place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marker {
    pub place: u64,
    pub need: PlaceNeed,
    /// `None`: the segments do not note this place.
    pub trailer: Option<Trailer>,
}

/// What happens once all earlier effects are in the stream.
pub(crate) enum Notice {
    ToPeers(ToPeers),
    /// The coordinator copies the segments up to here.
    SealBackup(Asker),
}

/// What one core has done for a place.
#[derive(Default)]
pub(crate) struct PlacePart {
    /// Empty if the node feeds no stream.
    pub effects: Vec<RankedEffects>,
    /// With majority commit: the keys of these effects.
    pub written: Vec<WrittenKeys>,
    pub notices: Vec<Notice>,
    pub is_open: bool,
    /// The core holds all shards, so the stream may end here even if a core is open: whatever waits comes later.
    pub is_barrier: bool,
    /// `None`: the log is off, or has commands of a later place.
    pub log_end: Option<LogEnd>,
}

/// The threads that get what the order passes on.
#[derive(Clone, Copy)]
pub(crate) struct Outlets<'a> {
    pub replication: &'a Replication,
    pub coordinator: &'a Sender<Order>,
}

pub(crate) struct CommitOrder {
    posts: CachePadded<AtomicU64>,
    /// The last place with [`PlaceNeed::Writes`].
    last_write: CachePadded<AtomicU64>,
    committed: CachePadded<AtomicU64>,
    /// See [`OPEN_PLACES_MAX`].
    is_lagging: CachePadded<AtomicBool>,
    places: Mutex<Places>,
}

/// Places are numbered from 1. Each counter is the last place that has reached its point.
#[derive(Default)]
struct Places {
    /// Those behind `written`.
    entries: VecDeque<PlaceEntry>,
    complete: u64,
    fed: u64,
    /// No core was open at this place.
    closed: u64,
    written: u64,
    sent: u64,
    open_cores: Vec<ShardId>,
    /// Those that are not committed.
    windows: VecDeque<Window>,
    /// By core, as of `fed`.
    log_ends: Vec<Option<LogEnd>>,
    /// How many times effects have entered the stream.
    feeds: u64,
    /// The number of the last [`Trailer`].
    last_trailer: u64,
    /// Calls of [`CommitOrder::suspend_commits`] that are not ended.
    suspensions: usize,
    /// Cores that sleep until a place is committed.
    sleepers: Vec<(ShardId, u64)>,
    /// Messages are queued for which the peers thread was not woken.
    is_relay_due: bool,
}

struct PlaceEntry {
    origin: ShardId,
    /// Parts that have not come, and that are not written.
    missing: usize,
    unwritten: usize,
    parts: Vec<(ShardId, PlacePart)>,
}

/// Places that have entered the stream together.
struct Window {
    last: u64,
    is_closed: bool,
    awaits_replicas: bool,
    undurable: Option<Undurable>,
}

impl CommitOrder {
    pub(crate) fn new(cores: usize) -> CommitOrder {
        CommitOrder {
            posts: CachePadded::default(),
            last_write: CachePadded::default(),
            committed: CachePadded::default(),
            is_lagging: CachePadded::default(),
            places: Mutex::new(Places { log_ends: vec![None; cores], ..Places::default() }),
        }
    }

    /// At the start: lets the trailers go on from the last one in the files.
    pub(crate) fn continue_trailers(&self, last: u64) {
        self.lock().last_trailer = last;
    }

    /// At the start: notes where a core's log ends before its first part.
    pub(crate) fn begin_log(&self, core: ShardId, end: Option<LogEnd>) {
        self.lock().log_ends[core] = end;
    }

    /// The number of the next post. The caller holds all its mailboxes.
    #[inline]
    pub(crate) fn number_post(&self) -> u64 {
        self.posts.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The next place. The caller holds the mailboxes of all `participants`. `is_logged`: the segments note places.
    pub(crate) fn take_place(&self, origin: ShardId, participants: usize, need: PlaceNeed, is_logged: bool) -> Marker {
        let mut places = self.lock();
        places.entries.push_back(PlaceEntry { origin, missing: participants, unwritten: participants, parts: Vec::new() });
        let place = places.last();
        let writes = need == PlaceNeed::Writes;
        if writes {
            self.last_write.store(place, Ordering::Release);
        }
        let trailer = (writes && is_logged).then(|| {
            places.last_trailer += 1;
            Trailer { number: places.last_trailer, parts: participants as u32, is_open: false }
        });
        Marker { place, need, trailer }
    }

    /// Takes a core's new `parts`, and the places of its parts that are `written` now. Adds the cores to wake to `woken`.
    pub(crate) fn deliver(
        &self,
        core: ShardId,
        parts: impl Iterator<Item = (u64, PlacePart)>,
        written: impl Iterator<Item = u64>,
        outlets: Outlets<'_>,
        woken: &mut Vec<ShardId>,
    ) {
        let mut places = self.lock();
        for (place, part) in parts {
            let entry = places.entry(place);
            entry.missing -= 1;
            // The origin core has the effects of its transactions, which precede what has waited for their keys elsewhere.
            let at = if core == entry.origin { 0 } else { entry.parts.len() };
            entry.parts.insert(at, (core, part));
        }
        for place in written {
            places.entry(place).unwritten -= 1;
        }
        places.feed_complete(outlets);
        places.pass_written(outlets.replication);
        let is_lagging =
            places.complete - places.closed > OPEN_PLACES_MAX && self.last_write.load(Ordering::Relaxed) > places.closed;
        if self.is_lagging() != is_lagging {
            self.is_lagging.store(is_lagging, Ordering::Relaxed);
        }
        self.commit(&mut places, woken);
        if std::mem::take(&mut places.is_relay_due) {
            drop(places);
            outlets.replication.mailbox().relay(core);
        }
    }

    /// Notes that the replicas' sockets have the stream up to `place`, as far as they can take it. Returns the cores to wake.
    pub(crate) fn note_sent(&self, place: u64) -> Vec<ShardId> {
        let mut places = self.lock();
        let mut woken = Vec::new();
        places.sent = places.sent.max(place);
        self.commit(&mut places, &mut woken);
        woken
    }

    /// Commits nothing until [`CommitOrder::resume_commits`].
    pub(crate) fn suspend_commits(&self) {
        self.lock().suspensions += 1;
    }

    /// Returns the cores to wake.
    pub(crate) fn resume_commits(&self) -> Vec<ShardId> {
        let mut places = self.lock();
        let mut woken = Vec::new();
        places.suspensions -= 1;
        self.commit(&mut places, &mut woken);
        woken
    }

    fn commit(&self, places: &mut Places, woken: &mut Vec<ShardId>) {
        if places.suspensions > 0 {
            return;
        }
        let Places { windows, written, sent, sleepers, .. } = places;
        let is_done = |window: &Window| window.last <= *written && (!window.awaits_replicas || window.last <= *sent);
        let done = windows.iter().take_while(|window| is_done(window)).count();
        if let Some(Window { last, .. }) = windows.drain(..done).rfind(|window| window.is_closed) {
            self.committed.store(last, Ordering::Release);
            woken.extend(sleepers.extract_if(.., |(_, place)| *place <= last).map(|(core, _)| core));
        }
    }

    #[inline]
    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// The place that has to be committed before anybody may see the changes that have a place now. `None`: it is.
    #[inline]
    pub(crate) fn uncommitted(&self) -> Option<u64> {
        Some(self.last_write.load(Ordering::Acquire)).filter(|&last| last > self.committed())
    }

    /// Whether the cores have to stop posting commands, so that the open ones can close.
    #[inline]
    pub(crate) fn is_lagging(&self) -> bool {
        self.is_lagging.load(Ordering::Relaxed)
    }

    /// Whether a complete place waits for an open core.
    pub(crate) fn is_open(&self) -> bool {
        !self.lock().open_cores.is_empty()
    }

    /// Whether all places have entered the stream.
    pub(crate) fn is_fed(&self) -> bool {
        let places = self.lock();
        places.fed == places.last()
    }

    /// Whether effects have entered the stream exactly `feeds` times, and no place has further ones.
    pub(crate) fn is_quiet_since(&self, feeds: u64) -> bool {
        let places = self.lock();
        places.feeds == feeds && self.last_write.load(Ordering::Relaxed) <= places.closed
    }

    /// Asks for `core` to be woken when `place` is committed. False: it is.
    pub(crate) fn wake_at(&self, core: ShardId, place: u64) -> bool {
        let mut places = self.lock();
        places.sleepers.retain(|(sleeper, _)| *sleeper != core);
        let waits = place > self.committed();
        places.sleepers.extend(waits.then_some((core, place)));
        waits
    }

    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    fn last(&self) -> u64 {
        self.written + self.entries.len() as u64
    }

    fn entry(&mut self, place: u64) -> &mut PlaceEntry {
        assert!(place > self.written, "a place is kept until all its parts are written");
        &mut self.entries[(place - self.written - 1) as usize]
    }

    /// Feeds the complete places, up to the last one at which the stream may end.
    fn feed_complete(&mut self, outlets: Outlets<'_>) {
        while let Some(entry) = self.entries.get((self.complete - self.written) as usize).filter(|entry| entry.missing == 0) {
            self.complete += 1;
            for (core, part) in &entry.parts {
                self.open_cores.retain(|open| open != core);
                self.open_cores.extend(part.is_open.then_some(*core));
            }
            if self.open_cores.is_empty() {
                self.closed = self.complete;
            }
            if entry.parts.iter().any(|(_, part)| part.is_barrier) {
                self.feed(self.complete, outlets);
            }
        }
        if self.closed > self.fed {
            self.feed(self.closed, outlets);
        }
    }

    fn feed(&mut self, last: u64, Outlets { replication, coordinator }: Outlets<'_>) {
        let mut effects = Vec::new();
        let mut written = Vec::new();
        let mut notices = Vec::new();
        for entry in self.entries.range_mut((self.fed - self.written) as usize..(last - self.written) as usize) {
            for (core, mut part) in entry.parts.drain(..) {
                effects.append(&mut part.effects);
                written.append(&mut part.written);
                notices.append(&mut part.notices);
                self.log_ends[core] = part.log_end.or(self.log_ends[core]);
            }
        }
        self.fed = last;
        let has_effects = !effects.is_empty();
        let awaits_replicas = has_effects && replication.has_online_replicas();
        let is_unwritten = self.entries.range(..(last - self.written) as usize).any(|entry| entry.unwritten > 0);
        let undurable = (has_effects && is_unwritten).then(Undurable::default);
        let ends = || self.log_ends.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default();
        if has_effects {
            self.feeds += 1;
            let until = undurable.as_ref().map(Undurable::until).unwrap_or_default();
            let feed = ToPeers::Feed { effects, written, ends: ends(), until, awaited: awaits_replicas.then_some(last) };
            self.is_relay_due |= replication.mailbox().queue(feed);
        }
        self.windows.push_back(Window { last, is_closed: last == self.closed, awaits_replicas, undurable });
        for notice in notices {
            match notice {
                Notice::ToPeers(message) => self.is_relay_due |= replication.mailbox().queue(message),
                Notice::SealBackup(asker) => {
                    let ends = ends().iter().map(|end| (end.segment, end.bytes)).collect();
                    let _node_ends = coordinator.send(Order::Backup(BackupOrder::Seal(asker, ends)));
                }
            }
        }
    }

    fn pass_written(&mut self, replication: &Replication) {
        while self.written < self.fed && self.entries[0].unwritten == 0 {
            self.entries.pop_front();
            self.written += 1;
        }
        let written = self.windows.iter_mut().take_while(|window| window.last <= self.written);
        if written.filter_map(|window| window.undurable.take()).count() > 0 {
            self.is_relay_due |= replication.mailbox().queue(ToPeers::Durable);
        }
    }
}

#[cfg(test)]
mod tests;
