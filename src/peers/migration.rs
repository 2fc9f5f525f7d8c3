//! The connections by which MIGRATE sends keys to other nodes. They stay open for a while, as more transfers often follow.
//!
//! [`Migrations`] is a state machine: it takes events and outputs actions on connections.

use crate::core::shared::Gauge;
use crate::exchange::peers::{Moved, Transfer};
use kvcluster::copies::KeyId;
use kvmachine::{Action, Address};
use kvreplication::backlog::Chunk;
use kvshard::ShardId;
use kvshard::effects::write_command;
use kvshard::keyspace::ClientId;
use std::collections::{BTreeMap, VecDeque};

/// Idle time after which a connection is closed, milliseconds.
const KEPT_MS: i64 = 10_000;
/// Longest line of an answer.
const LINE_MAX: usize = 64 << 10;

/// The core and the gathering that wait for a transfer.
type Asker = (ShardId, (u32, u32));

/// A transfer that has ended.
pub(crate) struct Done {
    pub asker: Asker,
    pub keys: Vec<KeyId>,
    pub have_moved: bool,
}

/// A transfer whose keys were sent.
struct Sent {
    transfer: Transfer,
    asker: Asker,
    /// Number of replies to AUTH and SELECT still expected before the replies for the keys.
    preludes: usize,
    /// AUTH or SELECT failed, so none of the keys counts as transferred.
    is_refused: bool,
    error: Option<String>,
    has_it: Vec<bool>,
    /// The deadline for the next reply, milliseconds on the steady clock.
    ends_ms: i64,
    /// This is the retry after a closed connection; there is no third attempt.
    is_second: bool,
}

struct Way {
    to: Address,
    /// The database selected on the target node; `None`: not known.
    db: Option<i64>,
    used_ms: i64,
    received: Vec<u8>,
    sent: VecDeque<Sent>,
}

#[derive(Default)]
pub(crate) struct Migrations {
    ways: BTreeMap<ClientId, Way>,
    actions: Vec<Action<Chunk>>,
    /// The operations whose transfers have ended.
    done: Vec<Done>,
    /// The number of connections last included in the node's count; see [`Migrations::count_in`].
    counted: usize,
}

impl Migrations {
    /// Takes the pending connection actions, and the operations to notify that their outcome is ready.
    pub(crate) fn take(&mut self) -> (Vec<Action<Chunk>>, Vec<Done>) {
        (std::mem::take(&mut self.actions), std::mem::take(&mut self.done))
    }

    /// Brings the node's count of such connections up to date.
    pub(crate) fn count_in(&mut self, sockets: &Gauge) {
        let before = std::mem::replace(&mut self.counted, self.ways.len());
        if before != self.counted {
            sockets.add(self.counted);
            sockets.remove(before);
        }
    }

    pub(crate) fn has(&self, connection: ClientId) -> bool {
        self.ways.contains_key(&connection)
    }

    pub(super) fn is_sending(&self) -> bool {
        self.ways.values().any(|way| !way.sent.is_empty())
    }

    /// Starts a transfer. `new_id` supplies the id if a new connection is needed.
    pub(crate) fn begin(&mut self, now: i64, transfer: Transfer, asker: Asker, new_id: impl FnOnce() -> ClientId) {
        self.send(now, Sent::new(now, transfer, asker), new_id);
    }

    /// Ends a transfer without sending it.
    pub(crate) fn refuse(&mut self, transfer: Transfer, asker: Asker, why: &str) {
        Sent::new(0, transfer, asker).end(Some(why), &mut self.done);
    }

    /// Fails all transfers.
    pub(crate) fn give_up_all(&mut self) {
        while let Some(&connection) = self.ways.keys().next() {
            self.give_up(connection, READING);
        }
    }

    fn send(&mut self, now: i64, mut sent: Sent, new_id: impl FnOnce() -> ClientId) {
        let known = self.ways.iter().find(|(_, way)| way.to == sent.transfer.to).map(|(connection, _)| *connection);
        let connection = known.unwrap_or_else(|| {
            let connection = new_id();
            let to = sent.transfer.to.clone();
            self.actions.push(Action::Connect { connection, to: to.clone() });
            self.ways.insert(connection, Way { to, db: None, used_ms: now, received: Vec::new(), sent: VecDeque::new() });
            connection
        });
        let way = self.ways.get_mut(&connection).expect("it was found or made");
        let mut bytes = Vec::new();
        let transfer = &sent.transfer;
        let mut prelude = |words: &[&[u8]]| {
            write_command(&mut bytes, words.iter().copied());
            sent.preludes += 1;
        };
        if !transfer.auth.is_empty() {
            let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(transfer.auth.iter().map(Vec::as_slice)).collect();
            prelude(&words);
        }
        if way.db != Some(transfer.db) {
            prelude(&[b"SELECT", transfer.db.to_string().as_bytes()]);
        }
        let preludes = (!bytes.is_empty()).then(|| bytes.into());
        self.actions
            .extend(preludes.into_iter().chain(transfer.commands.clone()).map(|bytes| Action::Send { connection, bytes }));
        way.db = Some(transfer.db);
        way.used_ms = now;
        way.sent.push_back(sent);
    }

    pub(crate) fn received(&mut self, now: i64, connection: ClientId, bytes: &[u8]) {
        let Some(way) = self.ways.get_mut(&connection) else { return };
        way.received.extend_from_slice(bytes);
        way.used_ms = now;
        let mut read = 0;
        while let Some(len) = way.received[read..].windows(2).position(|pair| pair == b"\r\n") {
            let line = &way.received[read..read + len];
            read += len + 2;
            let Some(sent) = way.sent.front_mut() else { break };
            let error = line.strip_prefix(b"-").map(|text| String::from_utf8_lossy(text).into_owned());
            sent.ends_ms = now + sent.transfer.timeout_ms;
            if error.is_some() {
                // SELECT may have been refused.
                way.db = None;
            }
            let is_prelude = sent.preludes > 0;
            if is_prelude {
                sent.preludes -= 1;
                sent.is_refused |= error.is_some();
            } else {
                sent.has_it.push(error.is_none() && !sent.is_refused);
            }
            sent.error = sent.error.take().or_else(|| Some(format!("ERR Target instance replied with error: {}", error?)));
            if !is_prelude && sent.has_it.len() == sent.transfer.entries.len() {
                let ended = way.sent.pop_front();
                ended.into_iter().for_each(|sent| sent.end(None, &mut self.done));
            }
        }
        way.received.drain(..read);
        if way.received.len() > LINE_MAX {
            self.give_up(connection, READING);
        }
    }

    /// Handles a connection that could not be made. redis-server notices a refusal only when it writes.
    pub(crate) fn not_connected(&mut self, connection: ClientId, why: &str) {
        self.give_up(connection, if why.starts_with("Connection refused") { WRITING } else { CONNECTING });
    }

    /// Handles the end of a connection that had been established.
    pub(crate) fn closed(&mut self, now: i64, connection: ClientId, new_id: impl Fn() -> ClientId) {
        let Some(way) = self.ways.remove(&connection) else { return };
        for sent in way.sent {
            let is_untouched = sent.has_it.is_empty() && sent.error.is_none();
            if is_untouched && !sent.is_second {
                // The other node may have closed a connection that was idle for a long time.
                self.send(now, Sent { preludes: 0, is_second: true, ..sent }, &new_id);
            } else {
                sent.end(Some(READING), &mut self.done);
            }
        }
    }

    /// Fails transfers that have timed out, and closes idle connections.
    pub(crate) fn tick(&mut self, now: i64) {
        let is_late = |way: &Way| way.sent.front().is_some_and(|sent| sent.ends_ms < now);
        let is_idle = |way: &Way| way.sent.is_empty() && now - way.used_ms > KEPT_MS;
        let over: Vec<ClientId> = self.ways.iter().filter(|(_, way)| is_late(way) || is_idle(way)).map(|(id, _)| *id).collect();
        over.into_iter().for_each(|connection| self.give_up(connection, READING));
    }

    fn give_up(&mut self, connection: ClientId, why: &str) {
        self.actions.push(Action::Close(connection));
        let sent = self.ways.remove(&connection).map(|way| way.sent);
        sent.into_iter().flatten().for_each(|sent| sent.end(Some(why), &mut self.done));
    }
}

const READING: &str = "IOERR error or timeout reading to target instance";
const WRITING: &str = "IOERR error or timeout writing to target instance";
const CONNECTING: &str = "IOERR error or timeout connecting to the client";

impl Sent {
    fn new(now: i64, transfer: Transfer, asker: Asker) -> Sent {
        let ends_ms = now + transfer.timeout_ms;
        let has_it = Vec::with_capacity(transfer.entries.len());
        Sent { transfer, asker, preludes: 0, is_refused: false, error: None, has_it, ends_ms, is_second: false }
    }

    /// `failure`: why answers are missing.
    fn end(self, failure: Option<&str>, done: &mut Vec<Done>) {
        let error = self.error.or_else(|| failure.map(str::to_owned));
        let keys = self.transfer.entries.iter().map(|entry| KeyId::of(entry.key())).collect();
        done.push(Done { asker: self.asker, keys, have_moved: error.is_none() });
        // The gathering is waiting for this outcome.
        let _has_ended = self.transfer.outcome.try_send(Moved { entries: self.transfer.entries, has_it: self.has_it, error });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::{Receiver, bounded};
    use kvshard::keyspace::{NewValue, OwnedEntry};

    const ASKER: Asker = (ShardId(1), (2, 3));

    fn transfer(db: i64, keys: usize) -> (Transfer, Receiver<Moved>) {
        let (outcome, heard) = bounded(1);
        let to = Address { host: "h".to_owned(), port: 1 };
        let entries = (0..keys).map(|_| OwnedEntry::new(b"k", NewValue::Integer(1), None)).collect();
        let auth = vec![b"pw".to_vec()];
        let commands = None;
        (
            Transfer {
                to,
                db,
                auth,
                entries,
                commands,
                restore: b"RESTORE",
                dialect: Default::default(),
                replaces: false,
                timeout_ms: 50,
                outcome,
            },
            heard,
        )
    }

    fn moved(heard: &Receiver<Moved>) -> (Vec<bool>, Option<String>) {
        let Moved { has_it, error, .. } = heard.try_recv().expect("it has ended");
        (has_it, error)
    }

    #[test]
    fn what_was_taken_and_what_was_not() {
        let mut migrations = Migrations::default();
        let (first, heard) = transfer(0, 3);
        migrations.begin(0, first, ASKER, || ClientId(7));
        migrations.received(1, ClientId(7), b"+OK\r\n+OK\r\n+OK\r\n-BUSYKEY Tar");
        assert!(heard.is_empty());
        migrations.received(1, ClientId(7), b"get\r\n+OK\r\n");
        let error = "ERR Target instance replied with error: BUSYKEY Target".to_owned();
        assert_eq!(moved(&heard), (vec![true, false, true], Some(error)));
        assert_eq!(migrations.take().1.iter().map(|done| done.asker).collect::<Vec<_>>(), [ASKER]);
    }

    #[test]
    fn a_connection_that_was_closed_meanwhile_is_made_again_once() {
        let mut migrations = Migrations::default();
        let (first, heard) = transfer(0, 1);
        migrations.begin(0, first, ASKER, || ClientId(7));
        migrations.closed(1, ClientId(7), || ClientId(8));
        assert!(heard.is_empty() && migrations.has(ClientId(8)));
        migrations.closed(2, ClientId(8), || ClientId(9));
        assert_eq!(moved(&heard), (vec![], Some(READING.to_owned())));
    }

    #[test]
    fn silence_ends_by_the_timeout() {
        let mut migrations = Migrations::default();
        let (first, heard) = transfer(0, 1);
        migrations.begin(0, first, ASKER, || ClientId(7));
        migrations.tick(50);
        assert!(heard.is_empty());
        migrations.tick(51);
        assert_eq!(moved(&heard).1.as_deref(), Some(READING));
        assert!(!migrations.has(ClientId(7)));
    }
}
