//! Receiving a data set from the primary (a full synchronization): `$<bytes>` and the RDB file, or `$EOF:<mark>`, the RDB file and the mark.

use super::handshake::LINE_BYTES_MAX;
use super::{HistoryChange, Link, LoadTo, Output, State, notice, warning};
use crate::history::{ID_DIGITS, Offset, Position, ReplId};

/// A data set that is being received or loaded.
#[derive(Debug)]
pub(super) struct Transfer {
    /// The data set's position in the primary's history; `None`: the primary has named none (SYNC).
    goal: Option<(ReplId, Offset)>,
    end: End,
    to: LoadTo,
    began_ms: i64,
    /// Bytes received, including the mark's.
    pub read: u64,
    /// The connection was lost after the data set had been fully received. The data set is loaded anyway.
    pub is_cut_off: bool,
}

/// How the end of a data set is recognized.
#[derive(Debug)]
enum End {
    /// The first line has not come yet.
    Unknown,
    /// By its length in bytes.
    After(u64),
    /// By this end mark.
    Mark([u8; ID_DIGITS]),
}

impl Transfer {
    pub(crate) fn new(goal: Option<(ReplId, Offset)>, now: i64) -> Transfer {
        Transfer { goal, end: End::Unknown, to: LoadTo::Disk, began_ms: now, read: 0, is_cut_off: false }
    }

    pub(crate) fn history(&self) -> Option<ReplId> {
        self.goal.map(|(id, _)| id)
    }

    /// Whether the first line was received.
    pub(crate) fn has_begun(&self) -> bool {
        !matches!(self.end, End::Unknown)
    }

    /// Whether it is being loaded while it is received.
    pub(crate) fn is_loading(&self) -> bool {
        self.has_begun() && self.to != LoadTo::Disk
    }

    /// `master_sync_total_bytes`.
    pub(crate) fn total(&self) -> i64 {
        match self.end {
            End::Unknown => -1,
            End::After(bytes) => i64::try_from(bytes).unwrap_or(i64::MAX),
            End::Mark(_) => 0,
        }
    }

    /// The line to log if the connection closes before the data set is complete.
    pub(crate) fn broken_line(&self, reason: &str) -> String {
        match self.has_begun() {
            false => format!("I/O error reading bulk count from MASTER: {reason}"),
            true if self.is_loading() => format!("Failed trying to load the MASTER synchronization DB from socket: {reason}"),
            true => format!("I/O error trying to sync with MASTER: {reason}"),
        }
    }
}

impl Link {
    /// Handles the first line, which tells how the data set ends. False: nothing more can be done before the next bytes come.
    pub(super) fn header_line(&mut self, now: i64, out: &mut Vec<Output>) -> bool {
        let State::Transfer(transfer) = &mut self.state else { return false };
        let line = match self.stream.line(LINE_BYTES_MAX) {
            Ok(Some(line)) => line,
            Ok(None) => return false,
            Err(_) => b"a line without end".to_vec(),
        };
        let text = String::from_utf8_lossy(&line).into_owned();
        if text.is_empty() {
            // The primary keeps the connection alive while it makes the snapshot.
            return true;
        }
        let to = self.config.load_to;
        let target = if to == LoadTo::Disk { "to disk" } else { "to parser" };
        let mark = line.strip_prefix(b"$EOF:").and_then(|mark| mark.first_chunk::<ID_DIGITS>());
        let length = text.strip_prefix('$').and_then(|digits| digits.parse::<i64>().ok());
        match (mark, length.and_then(|length| u64::try_from(length).ok())) {
            (Some(mark), _) => {
                transfer.end = End::Mark(*mark);
                notice(out, &format!("MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF {target}"));
            }
            (None, Some(length)) => {
                transfer.end = End::After(length);
                notice(out, &format!("MASTER <-> REPLICA sync: receiving {length} bytes from master {target}"));
            }
            (None, None) => {
                self.note_failure(
                    out,
                    match text.strip_prefix('-') {
                        Some(error) => format!("MASTER aborted replication with an error: {error}"),
                        None => format!(
                            "Bad protocol from MASTER, the first byte is not '$' (we received '{text}'), \
                         are you sure the host and port are right?"
                        ),
                    },
                );
                self.retry(now, out);
                return false;
            }
        }
        transfer.to = to;
        self.failure = None;
        let bytes = if let End::After(length) = transfer.end { Some(length) } else { None };
        let is_same_history = self.position.is_some_and(|position| transfer.goal.is_some_and(|(id, _)| position.id == id));
        if to == LoadTo::Memory {
            self.replace_data(out);
        } else if to == LoadTo::Beside {
            notice(out, "MASTER <-> REPLICA sync: Loading DB in memory");
        }
        out.push(Output::LoadBegins { bytes, to, is_same_history });
        true
    }

    /// The node's data is about to be dropped: neither replicas nor this link can continue from its position.
    fn replace_data(&mut self, out: &mut Vec<Output>) {
        self.discard_position(out);
        out.push(Output::History(HistoryChange::Drop));
        notice(out, "MASTER <-> REPLICA sync: Flushing old data");
        notice(out, "MASTER <-> REPLICA sync: Loading DB in memory");
    }

    pub(super) fn transfer_bytes(&mut self, now: i64, out: &mut Vec<Output>) {
        let State::Transfer(transfer) = &mut self.state else { return };
        let (bytes, is_whole) = match &transfer.end {
            End::Unknown => return,
            End::After(length) => {
                let left = length - transfer.read;
                let bytes = self.stream.take(usize::try_from(left).unwrap_or(usize::MAX));
                transfer.read += bytes.len() as u64;
                (bytes, transfer.read == *length)
            }
            // The primary sends nothing after the mark until this node acknowledges, so the mark can only be the last bytes
            // received. A mark's length of bytes is held back, as they may be the beginning of the mark.
            End::Mark(mark) => {
                let waiting = self.stream.waiting();
                let is_whole = waiting.ends_with(mark);
                let bytes = self.stream.take(waiting.len().saturating_sub(ID_DIGITS));
                transfer.read += bytes.len() as u64;
                if is_whole {
                    transfer.read += self.stream.take(ID_DIGITS).len() as u64;
                }
                (bytes, is_whole)
            }
        };
        if !bytes.is_empty() {
            out.push(Output::LoadBytes(bytes));
        }
        if is_whole {
            let to = transfer.to;
            if let State::Transfer(transfer) = std::mem::replace(&mut self.state, State::Connect) {
                self.state = State::Loading(transfer);
            }
            if to == LoadTo::Disk {
                self.replace_data(out);
            }
            self.last_io_ms = now;
            out.push(Output::LoadEnds);
        }
    }

    pub(super) fn load_finished(&mut self, now: i64, db: Option<u32>, out: &mut Vec<Output>) {
        let State::Loading(transfer) = &self.state else { return };
        let (goal, is_cut_off, to) = (transfer.goal, transfer.is_cut_off, transfer.to);
        let with_mark = matches!(transfer.end, End::Mark(_));
        self.skipped_writes = 0;
        self.last_sync_ms = Some(now.saturating_sub(transfer.began_ms).max(0));
        if to == LoadTo::Beside {
            self.discard_position(out);
            out.push(Output::History(HistoryChange::Drop));
            notice(out, "MASTER <-> REPLICA sync: Swapping active DB with loaded DB");
            notice(out, "MASTER <-> REPLICA sync: Discarding old DB in background");
        }
        match goal {
            Some((id, offset)) => {
                self.position = Some(Position { id, offset, db: db.unwrap_or_default() });
                self.applied = offset;
                out.push(Output::History(HistoryChange::Adopt { id, offset }));
            }
            None => {
                // The stream's offset is not known. The node can follow it, but not continue it after a lost connection.
                self.position = Some(Position { id: ReplId::NONE, offset: Offset(0), db: db.unwrap_or_default() });
                self.applied = Offset(0);
                out.push(Output::History(HistoryChange::AdoptUnnamed));
            }
        }
        notice(out, "MASTER <-> REPLICA sync: Finished with success");
        self.last_io_ms = now;
        self.stream_begins(out);
        if with_mark && !is_cut_off {
            self.ack(out);
        }
        if is_cut_off {
            self.lost(now, out);
        }
    }

    pub(super) fn load_failed(&mut self, now: i64, reason: &str, out: &mut Vec<Output>) {
        let to = match &self.state {
            State::Loading(transfer) => transfer.to,
            State::Transfer(transfer) if transfer.has_begun() => transfer.to,
            _ => return,
        };
        let from = if to == LoadTo::Disk { "from disk" } else { "from socket" };
        warning(out, format!("Failed trying to load the MASTER synchronization DB {from}: {reason}"));
        if to == LoadTo::Beside {
            notice(out, "MASTER <-> REPLICA sync: Discarding temporary DB in background");
        }
        self.back_off(now, reason, out);
    }
}
