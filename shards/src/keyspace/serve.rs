//! Serving blocked clients after a command, or a block of commands, has added elements to keys.
//!
//! Keys are handled in the order in which they received elements; the clients of a key in the order in which they were blocked,
//! until the key is empty. Clients that read a stream are all served. To serve a client its command runs again, for that key alone. Such a command may add elements to
//! another key (BLMOVE), which is handled in the next round.
//!
//! A client must get exactly one reply, although it may be in the queues of several shards. So the shard first checks that the
//! key has elements of the right type, then claims the client, then runs its command, which is certain to find an element. Some
//! clients must be served by their own core. For these the shard only returns [`Served::Remote`]; their core locks the keys,
//! checks them and claims the client. Until such a client has left the queue, the clients behind it are not served from that key.

use super::Key;
use super::entry::Value;
use super::waiters::{Awaited, Waiter};
use crate::command::{Args, ArgsBuf};
use crate::exec::{Exec, Outcome};
use crate::family::{blocking_command, stream};
use crate::reply::Reply;
use crate::shard::Shard;
use crate::value::stream::StreamId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What happened to a blocked client.
#[derive(Clone)]
pub enum Served {
    /// The client was served from `key`; `reply` is to be sent to it. The client may still be in the queues of other shards, which skip it
    /// until they are told to remove it.
    Done { waiter: Arc<Waiter>, key: Box<[u8]>, reply: Vec<u8> },
    /// One of the client's keys has received elements. The client's core must lock its keys, claim the client, run its command,
    /// and have the client removed from this shard's queues.
    Remote { waiter: Arc<Waiter> },
}

/// Says whether an operation over several shards has locked a key.
pub type IsLocked<'a> = &'a dyn Fn(&[u8]) -> bool;

impl Shard {
    /// Serves clients that are blocked on keys that have received elements, and appends the results to `served`. Returns the
    /// number of changes, as [`Outcome::dirty`](crate::Outcome) counts them; effects and events are recorded as for any command.
    ///
    /// `locks` is `None` if no key of the shard is locked. Locked keys stay ready for a later call. Clients with a destination key
    /// (BLMOVE) are left to their own core while there are locks, as the destination may be locked.
    pub fn serve_ready(&mut self, now: i64, locks: Option<IsLocked<'_>>, served: &mut Vec<Served>) -> u64 {
        let (mut changes, mut locked) = (0, Vec::new());
        while self.waiters.has_ready() {
            for (db, key) in self.waiters.take_ready() {
                if locks.is_some_and(|is_locked| is_locked(&key)) {
                    locked.push((db, key));
                } else {
                    changes += self.serve_key(db, &key, now, locks.is_some(), served);
                }
            }
        }
        locked.into_iter().for_each(|key| self.waiters.put_ready(key));
        changes
    }

    fn serve_key(&mut self, db: usize, bytes: &[u8], now: i64, has_locks: bool, served: &mut Vec<Served>) -> u64 {
        let key = self.hasher.key(bytes);
        let (mut changes, mut place, has_readers) = (0, 0, self.waiters.has_readers(db, bytes));
        while let Some(waiter) = self.waiters.waiter(db, bytes, place) {
            let is_ready = match waiter.awaited {
                Awaited::Stream | Awaited::StreamOrClaims => self.has_news(&waiter, &key, now),
                awaited => match self.held(&waiter, &key, now) {
                    None if !has_readers => break,
                    held => held == Some(awaited),
                },
            };
            if !is_ready {
                place += 1;
            } else if waiter.is_claimed() {
                self.waiters.remove(waiter.client);
            } else if has_locks && waiter.awaited.is_stream() && !self.dbs[db].contains(&key) {
                // The stream may be deleted or merely lent; the client's core must check.
                served.push(Served::Remote { waiter });
                place += 1;
            } else if waiter.is_remote() || has_locks && waiter.has_destination() {
                waiter.remote.store(true, Ordering::Relaxed);
                served.push(Served::Remote { waiter });
                break;
            } else {
                self.waiters.remove(waiter.client);
                if waiter.claim() {
                    let mut reply = Vec::new();
                    changes += self.serve(&waiter, bytes, now, &mut reply).dirty;
                    served.push(Served::Done { waiter, key: bytes.into(), reply });
                }
            }
        }
        changes
    }

    /// Whether this key lets a client blocked on a stream be served.
    fn has_news(&mut self, waiter: &Waiter, key: &Key<'_>, now: i64) -> bool {
        let mut exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client);
        stream::has_news(waiter.args.args(), key.bytes, exec.peek(key), now)
    }

    /// The command to rerun for a client that blocks with `args`. A stream's `$` is replaced by its current last id.
    pub fn args_to_repeat(&self, db: usize, awaited: Awaited, args: Args<'_>) -> ArgsBuf {
        if !awaited.is_stream() {
            return args.to_buf();
        }
        stream::args_to_repeat(args, |name| match self.dbs[db].value(&self.hasher.key(name)) {
            Some(Value::Stream(stream)) => stream.log.last_id,
            _ => StreamId::MIN,
        })
    }

    /// The type of the key's value, if it is one that blocking commands pop from.
    fn held(&mut self, waiter: &Waiter, key: &Key<'_>, now: i64) -> Option<Awaited> {
        let mut exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client);
        match exec.peek(key)? {
            Value::List(_) => Some(Awaited::List),
            Value::SortedSet(_) => Some(Awaited::SortedSet),
            _ => None,
        }
    }

    /// Runs a claimed client's command for a key that has elements. The command may not block again: if it found no element,
    /// which is a bug, the client would get the reply of a timeout.
    pub fn serve(&mut self, waiter: &Waiter, filled: &[u8], now: i64, reply: &mut Vec<u8>) -> Outcome {
        let exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client).serving(filled);
        let outcome = exec.run(blocking_command(waiter.spec).run, waiter.args.args(), &mut Reply::new(reply, waiter.resp3));
        debug_assert!(outcome.wait.is_none() && !reply.is_empty(), "{} was not served", waiter.spec.name);
        outcome
    }
}
