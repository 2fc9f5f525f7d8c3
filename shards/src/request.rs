//! Running one command on a shard.

use crate::ShardId;
use crate::command::{Args, DynamicKeys, Flags, KeyExists, Spec, used_keys};
use crate::exec::{Exec, Outcome, ShardCommand};
use crate::keyspace::links::KnownLinks;
use crate::keyspace::tracking::Reader;
use crate::keyspace::{ClientId, Key};
use crate::reply::Reply;
use crate::settings::Replica;
use crate::shard::{READ_ONLY, Shard};

/// One command to run on a shard.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    pub command: &'static ShardCommand,
    pub args: Args<'a>,
    pub db: usize,
    /// Milliseconds since 1970.
    pub now: i64,
    pub client: ClientId,
    pub resp3: bool,
    pub may_block: bool,
    pub no_touch: bool,
    pub imports: bool,
    pub reads_all_keys: bool,
    pub known_links: KnownLinks,
    /// The client's core, if the client uses client-side caching; see [`tracking`](crate::keyspace::tracking).
    pub caches: Option<ShardId>,
    /// The command's first key with its hash, if the caller has computed it already.
    pub first_key: Option<Key<'a>>,
    /// The hashes of the command's first keys, in order and without names, if the caller has computed them and has prefetched
    /// their entries.
    pub prefetched: &'a [Key<'static>],
    /// Longest reply in bytes; `usize::MAX`: no limit. See [`Outcome::overflowed`].
    pub reply_max: usize,
    /// The caller can handle [`Outcome::is_shared`].
    pub may_share: bool,
}

impl Shard {
    /// Runs one command, appending its reply to `out`. The caller has checked the number of arguments.
    #[inline(always)]
    pub fn execute(&mut self, request: Request<'_>, out: &mut Vec<u8>) -> Outcome {
        let start = out.len();
        let mut reply = Reply::bounded(out, request.resp3, request.reply_max);
        if self.settings.replica == Replica::ReadOnly
            && request.client != ClientId::PRIMARY
            && request.command.spec.flags.has(Flags::WRITE)
        {
            reply.error(&READ_ONLY);
            return Outcome { failed: true, ..Outcome::default() };
        }
        let command = (&request.command.spec, request.args);
        let replaced = match self.settings.is_tiered.then(|| self.bring_in(command, request.db, request.client)) {
            Some(Err(error)) => {
                reply.error(&error);
                return Outcome { failed: true, ..Outcome::default() };
            }
            replaced => replaced.and_then(Result::ok),
        };
        let mut exec = Exec::new(self, &request.command.spec, request.db, request.now, request.client);
        exec.hint = request.first_key;
        exec.owner = request.args.owner();
        exec.prefetched = request.prefetched;
        exec.may_share = request.may_share;
        exec.may_block = request.may_block;
        exec.no_touch = request.no_touch;
        exec.imports = request.imports;
        exec.known_links = request.known_links;
        exec.reads_all_keys = request.reads_all_keys;
        exec.run(request.command.run, request.args, &mut reply);
        // Field by field: a copy in wide pieces would wait for all stores so far, also for those of the reply.
        let Outcome { dirty, wait, failed, is_shared, reply_bytes, flushed, .. } = exec.outcome;
        if let Some(replaced) = replaced {
            self.put_back(replaced, command, &Outcome { dirty, wait, ..Outcome::default() }, request.now);
        }
        if let Some(core) = request.caches.filter(|_| request.command.spec.flags.has(Flags::READONLY)) {
            self.note_read(command.0, request.args, Reader { client: request.client, core });
        }
        let overflowed = reply.is_dropped();
        if overflowed {
            out.truncate(start);
        }
        Outcome { dirty, wait, failed, overflowed, is_shared, reply_bytes: reply_bytes + out.len() - start, flushed }
    }

    /// Tracks the command's keys for the client, which may cache the reply.
    #[inline(never)]
    fn note_read(&mut self, spec: &Spec, args: Args<'_>, reader: Reader) {
        for used in used_keys(spec, args) {
            self.was_read(args.at(used.index), reader);
        }
    }

    /// Records that a caching client has read a key.
    pub fn was_read(&mut self, key: &[u8], reader: Reader) {
        if self.recorded.is_some() {
            // This is a scratch shard with a granted key. Notes can start here: if no client cached the key before, earlier changes
            // needed no invalidation.
            self.tracking.begin_notes();
        }
        self.tracking.read(&self.hasher, key, reader);
    }

    /// The keys that a command uses depending on the data (see [`DynamicKeys`]). The command's other keys must be on this shard.
    pub fn dynamic_keys(&mut self, dynamic: DynamicKeys, request: &Request<'_>, exists: KeyExists<'_>) -> Vec<Vec<u8>> {
        let Request { command, args, db, now, client, .. } = *request;
        let key = self.hasher.key(args.at(1));
        if !Exec::new(self, &command.spec, db, now, client).exists(&key) {
            return Vec::new();
        }
        let value = self.dbs[db].value(&key).expect("the key has just been found");
        // The command fails on an unreadable value.
        self.with_value(key.bytes, value, |value| (dynamic.find)(&command.spec, &self.settings, value, args, exists))
            .unwrap_or_default()
    }
}
