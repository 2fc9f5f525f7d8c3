//! Serving blocked clients after a command, or a block of commands, has added elements to keys.
//!
//! Keys are handled in the order in which they received elements; the clients of a key in the order in which they were blocked,
//! until the key is empty. Clients that read a stream are all served, and one that needs a longer list is passed over.
//! To serve a client its command runs again: for that key
//! alone, or since [`Change::BlockedRunsAgain`] for all of its keys that are ready. Its other keys have nothing for it, and may be
//! on other shards. Such a command may add elements to another key (BLMOVE), which is handled in the next round.
//!
//! A client must get exactly one reply, although it may be in the queues of several shards. So the shard first checks that the
//! key has elements of the right type, then claims the client, then runs its command, which is certain to find an element. A
//! client that [needs keys together](Waiter::keys_needed_together) is served only by a shard that has them all. Any other returns
//! [`Served::Remote`]: the client's core then locks the keys, and runs the command again. Until such a client has left the queue, the
//! clients behind it are not served from that key.

use crate::Change;
use crate::command::{Args, ArgsBuf, Spec};
use crate::exec::{Exec, Outcome};
use crate::family::{blocking_command, list, stream};
use crate::keyspace::waiters::{Awaited, DbKey, Waiter};
use crate::keyspace::{IsLocked, Key, Value};
use crate::reply::Reply;
use crate::shard::Shard;
use crate::value::stream::StreamId;
use hashbrown::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What happened to a blocked client.
#[derive(Clone)]
pub enum Served {
    /// The client was served from `keys`; `reply` is to be sent to it. The client may still be in the queues of other shards, which skip it
    /// until they are told to remove it.
    Done { waiter: Arc<Waiter>, keys: Vec<Box<[u8]>>, reply: Vec<u8> },
    /// One of the client's keys has received elements. The client's core must lock its keys, claim the client, run its command,
    /// and have the client removed from this shard's queues.
    Remote { waiter: Arc<Waiter> },
}

/// One pass over the keys that are ready.
struct Round<'a> {
    now: i64,
    is_away: IsLocked<'a>,
    /// The keys that a client's command may use beside the one whose turn it is.
    joined: HashSet<&'a DbKey>,
}

impl Shard {
    /// Serves clients that are blocked on keys that have received elements, and appends the results to `served`. Returns the
    /// number of changes, as [`Outcome::dirty`](crate::Outcome) counts them; effects and events are recorded as for any command.
    ///
    /// A key that `is_away` is another shard's, or is locked. It stays ready for a later call.
    pub fn serve_ready(&mut self, now: i64, is_away: IsLocked<'_>, served: &mut Vec<Served>) -> u64 {
        let (mut changes, mut locked) = (0, Vec::new());
        while self.waiters.has_ready() {
            let mut ready = self.waiters.take_ready();
            locked.extend(ready.extract_if(.., |(_, key)| is_away(key)));
            let are_joined = ready.len() > 1 && self.settings.version.has(Change::BlockedRunsAgain);
            let round = Round { now, is_away, joined: ready.iter().filter(|_| are_joined).collect() };
            for (db, key) in &ready {
                changes += self.serve_key(*db, key, &round, served);
            }
        }
        locked.into_iter().for_each(|key| self.waiters.put_ready(key));
        changes
    }

    fn serve_key(&mut self, db: usize, bytes: &[u8], round: &Round<'_>, served: &mut Vec<Served>) -> u64 {
        let (key, now) = (self.hasher.key(bytes), round.now);
        let (mut changes, mut position, has_readers) = (0, 0, self.waiters.has_readers(db, bytes));
        while let Some(waiter) = self.waiters.waiter(db, bytes, position) {
            let is_stored = self.is_stored(db, &key);
            let is_ready = match waiter.awaited {
                Awaited::Stream | Awaited::StreamOrClaims | Awaited::LongerList if is_stored => true,
                Awaited::Stream | Awaited::StreamOrClaims => self.has_news(&waiter, &key, now),
                Awaited::LongerList => self.is_long_enough(&waiter, &key, now),
                awaited => match self.held(&waiter, &key, now) {
                    None if !has_readers => break,
                    held => held == Some(awaited),
                },
            };
            let lacks_key = || is_stored || waiter.keys_needed_together(&self.hasher).into_iter().any(round.is_away);
            if !is_ready {
                position += 1;
            } else if waiter.is_claimed() {
                self.waiters.remove(waiter.client);
            } else if waiter.awaited.is_stream() && lacks_key() {
                // A reader takes nothing from those behind it.
                served.push(Served::Remote { waiter });
                position += 1;
            } else if waiter.is_remote() || lacks_key() || waiter.has_destination() && self.has_stored_for(&waiter) {
                waiter.remote.store(true, Ordering::Relaxed);
                served.push(Served::Remote { waiter });
                break;
            } else {
                let keys = self.ready_keys(&waiter, bytes, round);
                self.waiters.remove(waiter.client);
                if waiter.claim() {
                    let mut reply = Vec::new();
                    changes += self.serve(&waiter, &keys, now, &mut reply).dirty;
                    served.push(Served::Done { waiter, keys, reply });
                }
            }
        }
        changes
    }

    fn has_stored_for(&self, waiter: &Waiter) -> bool {
        self.needs_stored((waiter.spec, waiter.args.args()), waiter.db)
    }

    /// The keys from which a client is served when it is the turn of `first`, sorted.
    fn ready_keys(&self, waiter: &Waiter, first: &[u8], round: &Round<'_>) -> Vec<Box<[u8]>> {
        let mut keys = vec![Box::from(first)];
        if !round.joined.is_empty() {
            let is_stored = |key: &[u8]| self.is_stored(waiter.db, &self.hasher.key(key));
            let joined = self.waiters.keys_of(waiter.client).iter().filter(|key| round.joined.contains(key));
            keys.extend(joined.filter(|(_, key)| **key != *first && !is_stored(key)).map(|(_, key)| key.clone()));
            keys.sort_unstable();
        }
        keys
    }

    /// Whether this key lets a client blocked on a stream be served.
    fn has_news(&mut self, waiter: &Waiter, key: &Key<'_>, now: i64) -> bool {
        let mut exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client);
        match waiter.spec.tailing {
            Some(tailing) => (tailing.has_news)(waiter.args.args(), exec.peek(key)),
            None => stream::has_news(waiter.args.args(), key.bytes, exec.peek(key), now),
        }
    }

    /// Whether this key lets a client be served that waits for a list of some length.
    fn is_long_enough(&mut self, waiter: &Waiter, key: &Key<'_>, now: i64) -> bool {
        let mut exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client);
        matches!(exec.peek(key), Some(Value::List(held)) if held.len() >= list::awaited_len(waiter.args.args()))
    }

    /// The command to rerun for a client that blocks with `args`. A stream's `$` is replaced by its current last id.
    pub fn args_to_repeat(&self, db: usize, awaited: Awaited, spec: &Spec, args: Args<'_>) -> ArgsBuf {
        if let Some(tailing) = spec.tailing {
            return (tailing.args_to_repeat)(args, self.dbs[db].value(&self.hasher.key(args.at(1))));
        } else if !awaited.is_stream() {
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
        Awaited::popped_from(exec.peek(key)?)
    }

    /// Runs a claimed client's command for the sorted keys `filled`, of which one has elements. The command may not block again:
    /// if it found no element, which is a bug, the client would get the reply of a timeout.
    pub fn serve(&mut self, waiter: &Waiter, filled: &[Box<[u8]>], now: i64, reply: &mut Vec<u8>) -> Outcome {
        let mut exec = Exec::new(self, waiter.spec, waiter.db, now, waiter.client).serving(filled);
        exec.run(blocking_command(waiter.spec).run, waiter.args.args(), &mut Reply::new(reply, waiter.resp3));
        debug_assert!(exec.outcome.wait.is_none() && !reply.is_empty(), "{} was not served", waiter.spec.name);
        exec.outcome
    }
}
