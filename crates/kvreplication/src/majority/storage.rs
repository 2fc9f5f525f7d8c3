//! How much of the stream a member may acknowledge, and what [`majority.conf`](super::saved) must say before it does.
//!
//! The member writes the file before it sends anything that depends on it: no status, acknowledgement or reply leaves until it
//! [covers](Storage::covers) them.

use super::member::{Member, Status};
use super::saved::{Retention, Saved};
use crate::history::{Offset, ReplId};

/// The most histories that the file lists.
const HISTORIES_MAX: usize = 16;

/// How far the node's data has come.
#[derive(Clone, Copy, Debug)]
pub struct Data {
    /// `None`: the data is incomplete.
    pub end: Option<(ReplId, Offset)>,
    /// The stream has no write behind this offset.
    pub last_write: Offset,
    /// The commands up to here have run, and are written to the log if there is one.
    pub logged: Offset,
    /// `appendfsync always` is in force.
    pub syncs: bool,
    /// A restart would load the data up to this position or a later one, also after a power cut.
    pub durable: Option<(ReplId, Offset)>,
}

impl Data {
    /// The offset up to which the member may acknowledge the stream; `None`: it may acknowledge nothing.
    pub fn kept(&self) -> Option<Offset> {
        let (_, end) = self.end?;
        let offset = if self.syncs { self.durable_in_history()?.1 } else { self.logged };
        Some(if offset >= self.last_write { end } else { offset })
    }

    fn durable_in_history(&self) -> Option<(ReplId, Offset)> {
        self.durable.filter(|(history, _)| self.end.is_some_and(|(own, _)| own == *history))
    }
}

/// The next change of the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Write {
    /// Replace it. `syncs`: wait until that is on disk.
    Whole { syncs: bool },
    /// Overwrite its [first line](super::saved::acked_line).
    Acked(Offset),
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Debug)]
pub struct Storage {
    /// The guarantee that holds for the data files now.
    retention: Retention,
    /// The end of the writes that the member may have acknowledged without a sync.
    unsynced: Option<(ReplId, Offset)>,
    /// The state that this process has last written to the file. `None`: nothing, or the last write has failed.
    stored: Option<(Retention, Essence)>,
    /// The file on disk may let a restarted node keep its id and vote, so the member must not send anything that the file lacks.
    is_binding: bool,
}

/// The parts of a status that a member must not forget.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Essence {
    id: u64,
    term: u64,
    vote: Option<u64>,
    log_term: u64,
    roster: (u64, u64),
}

impl Essence {
    fn of(Status { id, term, vote, log, roster, .. }: &Status) -> Essence {
        Essence { id: id.0, term: *term, vote: vote.map(|id| id.0), log_term: log.term, roster: roster.rank() }
    }
}

impl Storage {
    /// The state after a restart. `file`: the contents of `majority.conf`; `resumed`: the result of [`Saved::resume`] for them.
    pub fn resume(file: &Saved, resumed: &Saved) -> Storage {
        Storage { retention: resumed.retention.clone(), is_binding: file.retention != Retention::None, ..Storage::default() }
    }

    pub fn retention(&self) -> &Retention {
        &self.retention
    }

    /// Call this when the member has observed `data`, and before it says anything.
    pub fn update(&mut self, member: &Member, data: &Data) {
        if !data.syncs {
            self.unsynced = data.end.map(|(history, end)| (history, end.min(data.last_write))).or(self.unsynced);
            self.retention = Retention::None;
            return;
        }
        let covers_unsynced =
            |(history, offset): &(ReplId, Offset)| self.unsynced.is_none_or(|last| last.0 != *history || last.1 <= *offset);
        if let Some((history, acked)) = data.durable_in_history().filter(covers_unsynced) {
            self.retention = Retention::Durable { histories: vec![history], acked };
        }
        let Retention::Durable { histories, .. } = &mut self.retention else {
            self.retention = Retention::None;
            return;
        };
        for history in data.end.map(|(history, _)| history).into_iter().chain(member.source().map(|source| source.history)) {
            if !histories.contains(&history) {
                histories.push(history);
            }
        }
        while histories.len() > HISTORIES_MAX {
            histories.remove(1);
        }
    }

    /// The node shuts down with all writes up to `end` in its files.
    pub fn close(&mut self, end: Offset) {
        if self.retention == Retention::None {
            self.retention = Retention::Closed(end);
        }
    }

    /// Makes the next write replace the file.
    pub fn outdate(&mut self) {
        self.stored = None;
    }

    /// The next change of the file; `None`: the file is up to date.
    pub fn next_write(&self, status: &Status) -> Option<Write> {
        let stored = self.stored.as_ref().filter(|(_, essence)| *essence == Essence::of(status));
        match (stored.map(|(retention, _)| retention), &self.retention) {
            (Some(stored), now) if stored == now => None,
            (Some(Retention::Durable { histories: stored, .. }), Retention::Durable { histories, acked })
                if stored == histories =>
            {
                Some(Write::Acked(*acked))
            }
            _ => Some(Write::Whole { syncs: self.must_be_stored() }),
        }
    }

    /// Reports the outcome of the [next write](Storage::next_write).
    pub fn written(&mut self, status: &Status, is_ok: bool) {
        assert!(self.next_write(status).is_some(), "a write was due");
        self.is_binding = self.retention != Retention::None || (self.is_binding && !is_ok);
        self.stored = is_ok.then(|| (self.retention.clone(), Essence::of(status)));
    }

    /// Whether the member may send its status, acknowledgements and replies. False while a restart could make it forget them.
    pub fn covers(&self, status: &Status) -> bool {
        !self.must_be_stored() || self.next_write(status).is_none()
    }

    fn must_be_stored(&self) -> bool {
        self.is_binding || self.retention != Retention::None
    }
}
