//! The one order of the node's changes, and how far it is committed. `docs/design/order.md` has the model.
//!
//! A post that brings work to shards takes the next *place*, and leaves a [`Marker`] behind that work in each participant's
//! mailbox. The changes that a core has made up to a marker are its part of that place ([`PlacePart`]). Places then pass four
//! points, always in their order:
//!
//! | point | when | what follows |
//! |---|---|---|
//! | cut | all parts have come, and no core is *open* | the core that has brought the last part encodes their effects, as one *window* |
//! | fed | that core has appended the window to its log | the window goes to the peers thread |
//! | written | it is in that core's segment; with `always`, on disk | replicas may get it |
//! | committed | the replicas' sockets have the window too | replies that may show it leave |
//!
//! A core is *open* while a write waits on it, and later commands of the write's client may have run on other cores. Neither the
//! log nor the stream may end at such a place, because it would have the later commands without the earlier write.
//!
//! A core takes the order's lock once for a post, once to deliver a slice's parts, and once to report the windows that it has
//! appended.

use super::durability::{Mark, Segment, Undurable};
use super::peers::ToPeers;
use super::uncommitted::WrittenKeys;
use super::{Asker, backup::BackupOrder, coordinator::Order, replication::Replication};
use crate::persistence::checkpoint::Checkpoint;
use crate::persistence::position::LogEnd;
use crate::persistence::segment::SegmentSeq;
use crate::persistence::windows::Opening;
use crossbeam_channel::Sender;
use crossbeam_utils::CachePadded;
use kvreplication::encoded::Encoded;
use kvreplication::merge::RankedEffects;
use kvshard::ShardId;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// When more complete places than this wait for an open core, the cores post no further commands. Under steady load some core
/// would otherwise always be open.
const OPEN_PLACES_MAX: u64 = 16;

/// Whether a post needs a place, and of which kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum PlaceNeed {
    #[default]
    None,
    /// A place for notices, and for effects that change no data. No reply waits for it.
    Messages,
    Writes,
}

impl PlaceNeed {
    /// A write's post needs a place if later commands of the write's client may overtake the write.
    #[inline]
    pub(crate) fn of(is_followed_write: bool) -> PlaceNeed {
        if is_followed_write { PlaceNeed::Writes } else { PlaceNeed::None }
    }
}

/// The message that ends a core's part of a place.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Marker {
    pub place: u64,
    pub need: PlaceNeed,
}

/// An event that takes effect at its place in the order, after all earlier effects.
pub(crate) enum Notice {
    ToPeers(ToPeers),
    /// The coordinator copies the segments up to here.
    SealBackup(Asker),
    /// The cores continue their logs in these segments, one for each core. An empty list turns logging off.
    Segments(Vec<Segment>),
    /// Each core puts the mark into its log.
    Mark(Arc<Mark>, Option<Checkpoint>),
    /// The node has become a primary.
    Promoted,
}

/// Work on a core's log, which the order hands to that core.
pub(crate) enum LogTask {
    /// Encode a window, and append it if it has an `opening`. `is_promoted`: it is the first window that is logged after a
    /// promotion.
    Window {
        id: u64,
        effects: Vec<RankedEffects>,
        opening: Option<Opening>,
        is_promoted: bool,
    },
    /// Continue the log in `segment`, or stop logging if that is `None`. The switch counts as a window without effects, so that
    /// the order learns where the log ends afterwards.
    Switch {
        id: u64,
        segment: Option<Segment>,
    },
    Mark(Arc<Mark>, Option<Checkpoint>),
}

/// A core's report that it has encoded a window and appended it to its log.
pub(crate) struct Appended {
    pub id: u64,
    pub for_replicas: Vec<Encoded>,
    /// Where the core's log ends after the window. `None`: the log is off.
    pub log_end: Option<LogEnd>,
}

/// The effects and notices that one core contributes to a place.
#[derive(Default)]
pub(crate) struct PlacePart {
    pub effects: Vec<RankedEffects>,
    /// At least one of the effects has to be written to the log.
    pub is_for_files: bool,
    /// With majority commit: the keys of these effects.
    pub written: Vec<WrittenKeys>,
    pub notices: Vec<Notice>,
    pub is_open: bool,
    /// The core holds all shards, so the stream may end here even if a core is open: all waiting work is ordered after this
    /// place.
    pub is_barrier: bool,
}

/// The queues to the peers thread and the coordinator, to which the order passes windows and notices.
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
    /// For each core, whether it has an entry in [`Places::tasks`].
    has_tasks: Box<[CachePadded<AtomicBool>]>,
    places: Mutex<Places>,
}

/// The state under the order's lock. Places are numbered from 1. Each counter holds the last place that has reached the point
/// after which the counter is named.
#[derive(Default)]
struct Places {
    /// The places after `cut`, in their order.
    entries: VecDeque<PlaceEntry>,
    complete: u64,
    cut: u64,
    /// The last complete place at which no core was open.
    closed: u64,
    sent: u64,
    open_cores: Vec<ShardId>,
    /// The windows that are not committed. Windows have ids from 0. Each of the following counters holds the id of the first
    /// window that has not reached the counter's point.
    windows: VecDeque<Window>,
    fed_windows: u64,
    written_windows: u64,
    committed_windows: u64,
    /// For each core, the tasks that it has not fetched yet.
    tasks: Vec<Vec<LogTask>>,
    /// For each core, where its log ends after the windows that are fed. `None`: its log is off.
    log_ends: Vec<Option<LogEnd>>,
    /// For each core, its segment and the [`Opening`] of its next window, which still lacks its number. Empty: logging is off.
    openings: Vec<(SegmentSeq, Opening)>,
    /// The number of the last logged window, and the segment that has it. The segment is `None` if no window was logged since the
    /// start, or since logging was turned off.
    last_number: u64,
    last_segment: Option<SegmentSeq>,
    /// No window has been logged since [`Notice::Promoted`].
    is_promoted: bool,
    /// How many times effects have entered the stream.
    feeds: u64,
    /// The number of calls of [`CommitOrder::suspend_commits`] that have not been resumed.
    suspensions: usize,
    /// Sleeping cores, each with the place at whose commit it has to be woken.
    sleepers: Vec<(ShardId, u64)>,
    /// Messages were queued for the peers thread without waking it. The delivering core relays them after it has released the
    /// lock.
    is_relay_due: bool,
}

struct PlaceEntry {
    origin: ShardId,
    /// The number of parts that have not been delivered yet.
    missing: usize,
    parts: Vec<(ShardId, PlacePart)>,
}

/// Places whose effects are logged and streamed together.
#[derive(Default)]
struct Window {
    last: u64,
    is_closed: bool,
    /// The core that appends the window (`None`: there is nothing to append), and that core's report until the window is fed.
    core: Option<ShardId>,
    appended: Option<Appended>,
    is_unwritten: bool,
    written_keys: Vec<WrittenKeys>,
    notices: Vec<Notice>,
    awaits_replicas: bool,
    undurable: Option<Undurable>,
}

impl CommitOrder {
    pub(crate) fn new(cores: usize) -> CommitOrder {
        let tasks = std::iter::repeat_with(Vec::new).take(cores).collect();
        CommitOrder {
            posts: CachePadded::default(),
            last_write: CachePadded::default(),
            committed: CachePadded::default(),
            is_lagging: CachePadded::default(),
            has_tasks: std::iter::repeat_with(CachePadded::default).take(cores).collect(),
            places: Mutex::new(Places { tasks, log_ends: vec![None; cores], ..Places::default() }),
        }
    }

    /// At the start: notes where a core's log ends, and the last number in the files. Windows are logged once all cores have called.
    pub(crate) fn begin_log(&self, core: ShardId, end: Option<LogEnd>, last_number: u64) {
        let mut places = self.lock();
        places.log_ends[core] = end;
        places.last_number = last_number;
        let first = Opening { after: last_number, ..Opening::default() };
        let openings = places.log_ends.iter().map(|end| Some((end.as_ref()?.segment, first))).collect::<Option<_>>();
        places.openings = openings.unwrap_or_default();
    }

    /// Gives out the number of a new post. The caller must have locked the mailboxes of all the post's targets.
    #[inline]
    pub(crate) fn number_post(&self) -> u64 {
        self.posts.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Gives out the next place. The caller must have locked the mailboxes of all `participants`.
    pub(crate) fn take_place(&self, origin: ShardId, participants: usize, need: PlaceNeed) -> Marker {
        let mut places = self.lock();
        places.entries.push_back(PlaceEntry { origin, missing: participants, parts: Vec::new() });
        let place = places.last();
        if need == PlaceNeed::Writes {
            self.last_write.store(place, Ordering::Release);
        }
        Marker { place, need }
    }

    /// Takes a core's new `parts`, the windows that it has `appended`, and the ids of those that are `written` now. Puts its next
    /// tasks in `tasks`, which must be empty. Returns the cores to wake.
    pub(crate) fn deliver(
        &self,
        core: ShardId,
        parts: impl Iterator<Item = (u64, PlacePart)>,
        appended: impl Iterator<Item = Appended>,
        written: impl Iterator<Item = u64>,
        outlets: Outlets<'_>,
        tasks: &mut Vec<LogTask>,
    ) -> Vec<ShardId> {
        let mut woken = Vec::new();
        let mut places = self.lock();
        for (place, part) in parts {
            let at = (place - places.cut - 1) as usize;
            let entry = &mut places.entries[at];
            entry.missing -= 1;
            // The origin core's part goes first. It has the effects of that core's transactions, which precede the work that has
            // waited for their keys on other cores.
            let at = if core == entry.origin { 0 } else { entry.parts.len() };
            entry.parts.insert(at, (core, part));
        }
        for appended in appended {
            let id = appended.id;
            places.window(id).appended = Some(appended);
        }
        for id in written {
            places.window(id).is_unwritten = false;
        }
        if places.cut_complete(core) {
            for other in ShardId::all(places.tasks.len()).filter(|other| *other != core) {
                self.has_tasks[other].store(true, Ordering::Release);
                woken.push(other);
            }
        }
        std::mem::swap(tasks, &mut places.tasks[core]);
        self.has_tasks[core].store(false, Ordering::Relaxed);
        places.feed_appended(outlets);
        places.pass_written(outlets.replication);
        let is_lagging =
            places.complete - places.closed > OPEN_PLACES_MAX && self.last_write.load(Ordering::Relaxed) > places.closed;
        if self.is_lagging() != is_lagging {
            self.is_lagging.store(is_lagging, Ordering::Relaxed);
        }
        self.commit(&mut places, &mut woken);
        if std::mem::take(&mut places.is_relay_due) {
            drop(places);
            outlets.replication.mailbox().relay(core);
        }
        woken
    }

    /// Whether another core has left tasks for `core`.
    #[inline]
    pub(crate) fn has_tasks(&self, core: ShardId) -> bool {
        self.has_tasks[core].load(Ordering::Acquire)
    }

    /// The number of the last logged window; `core` has appended all of its own windows up to that one. `None`: `core` still has
    /// tasks.
    pub(crate) fn last_number(&self, core: ShardId) -> Option<u64> {
        let places = self.lock();
        places.tasks[core].is_empty().then_some(places.last_number)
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

    /// Ends one [`CommitOrder::suspend_commits`]. Returns the cores to wake.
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
        let Places { windows, written_windows, committed_windows, sent, sleepers, .. } = places;
        let written = windows.range(..(*written_windows - *committed_windows) as usize);
        let done = written.take_while(|window| !window.awaits_replicas || window.last <= *sent).count();
        *committed_windows += done as u64;
        if let Some(Window { last, .. }) = windows.drain(..done).rfind(|window| window.is_closed) {
            self.committed.store(last, Ordering::Release);
            woken.extend(sleepers.extract_if(.., |(_, place)| *place <= last).map(|(core, _)| core));
        }
    }

    #[inline]
    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// The last place with writes, which has to be committed before a client may see the changes so far. `None`: it is committed.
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
        places.entries.is_empty() && places.are_windows_fed()
    }

    /// Whether all changes that have a place are appended to the logs.
    pub(crate) fn are_writes_appended(&self) -> bool {
        let places = self.lock();
        self.last_write.load(Ordering::Relaxed) <= places.cut && places.are_windows_fed()
    }

    /// Whether effects have entered the stream exactly `feeds` times, and no place has further ones.
    pub(crate) fn is_quiet_since(&self, feeds: u64) -> bool {
        let places = self.lock();
        places.feeds == feeds && places.are_windows_fed() && self.last_write.load(Ordering::Relaxed) <= places.closed
    }

    /// Asks for `core` to be woken when `place` is committed. Returns false if it is committed already.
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
        self.cut + self.entries.len() as u64
    }

    fn next_window(&self) -> u64 {
        self.committed_windows + self.windows.len() as u64
    }

    fn window(&mut self, id: u64) -> &mut Window {
        &mut self.windows[(id - self.committed_windows) as usize]
    }

    fn are_windows_fed(&self) -> bool {
        self.fed_windows == self.next_window()
    }

    /// Cuts the complete places into windows for `core` to append, up to the last place at which the order may end. Returns true
    /// if every core has got a task.
    fn cut_complete(&mut self, core: ShardId) -> bool {
        let mut concerns_all = false;
        while let Some(entry) = self.entries.get((self.complete - self.cut) as usize).filter(|entry| entry.missing == 0) {
            self.complete += 1;
            for (core, part) in &entry.parts {
                self.open_cores.retain(|open| open != core);
                self.open_cores.extend(part.is_open.then_some(*core));
            }
            if self.open_cores.is_empty() {
                self.closed = self.complete;
            }
            if entry.parts.iter().any(|(_, part)| part.is_barrier) {
                concerns_all |= self.cut_window(self.complete, core);
            }
        }
        concerns_all | (self.closed > self.cut && self.cut_window(self.closed, core))
    }

    fn cut_window(&mut self, last: u64, core: ShardId) -> bool {
        let mut all = PlacePart::default();
        for (_, mut part) in self.entries.drain(..(last - self.cut) as usize).flat_map(|entry| entry.parts) {
            all.effects.append(&mut part.effects);
            all.written.append(&mut part.written);
            all.notices.append(&mut part.notices);
            all.is_for_files |= part.is_for_files;
        }
        self.cut = last;
        let mut window = Window { last, is_closed: last == self.closed, written_keys: all.written, ..Window::default() };
        let id = self.next_window();
        if !all.effects.is_empty() {
            let opening = self.openings.get_mut(core.index()).filter(|_| all.is_for_files).map(|(segment, next)| {
                self.last_number += 1;
                self.last_segment = Some(*segment);
                let following = Opening { after: self.last_number, ..Opening::default() };
                Opening { number: self.last_number, ..std::mem::replace(next, following) }
            });
            let is_promoted = opening.is_some() && std::mem::take(&mut self.is_promoted);
            self.tasks[core].push(LogTask::Window { id, effects: all.effects, opening, is_promoted });
            window.core = Some(core);
            window.is_unwritten = true;
        }
        self.windows.push_back(window);
        let mut concerns_all = false;
        for notice in all.notices {
            concerns_all |= matches!(notice, Notice::Segments(_) | Notice::Mark(..));
            match notice {
                Notice::Segments(segments) => self.switch_logs(segments),
                Notice::Mark(mark, checkpoint) => {
                    for tasks in &mut self.tasks {
                        tasks.push(LogTask::Mark(mark.clone(), checkpoint));
                    }
                }
                Notice::Promoted => self.is_promoted = true,
                Notice::ToPeers(_) | Notice::SealBackup(_) => self.window(id).notices.push(notice),
            }
        }
        concerns_all
    }

    fn switch_logs(&mut self, segments: Vec<Segment>) {
        self.last_segment.take_if(|_| segments.is_empty());
        let first = Opening { number: 0, after: self.last_number, earlier: self.last_segment };
        self.openings = segments.iter().map(|segment| (segment.seq, first)).collect();
        let mut segments = segments.into_iter();
        for core in ShardId::all(self.tasks.len()) {
            let id = self.next_window();
            self.tasks[core].push(LogTask::Switch { id, segment: segments.next() });
            self.windows.push_back(Window { last: self.cut, core: Some(core), is_unwritten: true, ..Window::default() });
        }
    }

    /// Passes on the windows that their cores have appended.
    fn feed_appended(&mut self, Outlets { replication, coordinator }: Outlets<'_>) {
        while let at = (self.fed_windows - self.committed_windows) as usize
            && self.windows.get(at).is_some_and(|window| window.core.is_none() || window.appended.is_some())
        {
            let written = (self.written_windows - self.committed_windows) as usize;
            let is_unwritten = self.windows.range(written..=at).any(|window| window.is_unwritten);
            let window = &mut self.windows[at];
            self.fed_windows += 1;
            let mut commands = Vec::new();
            if let Some((core, appended)) = window.core.zip(window.appended.take()) {
                self.log_ends[core] = appended.log_end;
                commands = appended.for_replicas;
            }
            let ends = || self.log_ends.iter().copied().collect::<Option<Vec<_>>>().unwrap_or_default();
            if !commands.is_empty() || !window.written_keys.is_empty() {
                self.feeds += 1;
                window.awaits_replicas = replication.has_online_replicas();
                window.undurable = is_unwritten.then(Undurable::default);
                self.is_relay_due |= replication.mailbox().queue(ToPeers::Feed {
                    commands,
                    written: std::mem::take(&mut window.written_keys),
                    ends: ends(),
                    until: window.undurable.as_ref().map(Undurable::until).unwrap_or_default(),
                    awaited: window.awaits_replicas.then_some(window.last),
                });
            }
            for notice in window.notices.drain(..) {
                match notice {
                    Notice::ToPeers(message) => self.is_relay_due |= replication.mailbox().queue(message),
                    Notice::SealBackup(asker) => {
                        let ends = ends().iter().map(|end| (end.segment, end.bytes)).collect();
                        let _node_ends = coordinator.send(Order::Backup(BackupOrder::Seal(asker, ends)));
                    }
                    _ => unreachable!("it has become a task"),
                }
            }
        }
    }

    fn pass_written(&mut self, replication: &Replication) {
        let mut is_awaited = false;
        while self.written_windows < self.fed_windows && !self.window(self.written_windows).is_unwritten {
            is_awaited |= self.window(self.written_windows).undurable.take().is_some();
            self.written_windows += 1;
        }
        if is_awaited {
            self.is_relay_due |= replication.mailbox().queue(ToPeers::Durable);
        }
    }
}

#[cfg(test)]
mod tests;
