//! A round: the work that a core's connections send to the shards in one slice. `docs/design/rounds.md` explains it.
//!
//! A *step* is a command or a transaction, and has one reply. A *run* is consecutive steps of one connection. The round keeps the
//! plan, and each shard gets a [`Batch`]. When all batches of a run are back, the origin core [walks](walk) it once.
//!
//! A command on one shard is an op. In a transaction it is one fragment. A command with [`Spec::fragments`](kvshard::Spec::fragments)
//! becomes the same command with each shard's own keys, and a command on whole databases goes to every shard.

mod merge;
mod walk;

use super::batch::{Batch, Fragment, Op, Share, StepRun, Terms, Watch};
use super::buffers::{Pool, Reusable, allocated, claim_ahead};
use super::pending::PendingId;
use super::replies::Origin;
use crate::core::registry::Registered;
use crate::core::view::CoreView;
use crate::dispatch::keys::{self, KeyHint, MAY_WRITE, Target};
use crate::exchange::order::PlaceNeed;
use crate::observe::clock::wall_ms;
use kvheap::Account;
use kvreplication::merge::Rank;
use kvshard::command::KeyUse;
use kvshard::keyspace::Key;
use kvshard::{Args, Flags, ShardId};
use std::ops::Range;

/// A fragment brings the hashes of at most this many keys, which its shard prefetches. Its handler prefetches the others as it
/// goes.
const HASHED_KEYS_MAX: u32 = 32;
/// The bytes that a command adds to its [`weight`] besides its arguments.
const COMMAND_BYTES: usize = 128;

/// A command with its only key, if that is known.
pub(crate) type Command<'a> = (&'static Registered, Args<'a>, Option<KeyHint>);

/// A step that runs in fragments.
pub(crate) enum ScatterForm {
    Command,
    /// MULTI/EXEC, with the keys that its client watches and their databases. One shard has these keys, and all its fragments.
    Exec {
        watched: Vec<(usize, Box<[u8]>)>,
    },
}

#[derive(Default)]
pub(crate) struct Round {
    terms: Terms,
    runs: Vec<PlannedRun>,
    steps: Vec<Step>,
    txns: Vec<ScatteredTxn>,
    commands: Vec<ScatteredCommand>,
    /// For each fragment of `commands`, its batch and its index there.
    fragments: Vec<BatchEntry>,
    /// For each key of a command that is divided by its keys: which of its fragments has it.
    order: Vec<u16>,
    /// The shards with their batches. `None` while the batch is away, and when it is no longer needed.
    batches: Vec<(ShardId, Option<Box<Batch>>)>,
    /// Until the round is posted, by shard: its position in `batches` plus one; 0: it has no batch.
    positions: Vec<u16>,
    /// The place that the steps need in the order.
    need: PlaceNeed,
    /// The number of posted batches that have not come back, and the number of transactions that are not answered.
    away: usize,
    open_txns: usize,
    /// Some fragments had to wait for their keys.
    has_queued: bool,
    /// No client reads the replies. Those of transactions are merged only for the statistics, and any core can do that.
    is_unread: bool,
    uses: Vec<KeyUse>,
}

struct PlannedRun {
    run: StepRun,
    first_step: u32,
    /// The number of the run's shares that have not come back.
    missing: u32,
}

#[derive(Clone, Copy)]
enum Step {
    Op(BatchEntry),
    /// A transaction, by its index in [`Round::txns`].
    Txn(u32),
    Answered,
}

/// The location of an op or a fragment: the index of its batch, and its index there.
#[derive(Clone, Copy)]
struct BatchEntry {
    batch: u32,
    index: u32,
}

struct ScatteredTxn {
    /// The index of the transaction's run, and the index of its step.
    run: u32,
    step: u32,
    is_exec: bool,
    commands: Range<usize>,
    #[cfg(test)]
    id: u64,
}

struct ScatteredCommand {
    command: &'static Registered,
    target: Target,
    /// The bytes of its arguments.
    extent: usize,
    /// Its entries in [`Round::fragments`] and in [`Round::order`].
    fragments: Range<usize>,
    order: Range<usize>,
}

/// The bytes that a command counts against the limit on a core's commands under way.
#[inline]
pub(crate) fn weight(args: Args<'_>) -> usize {
    COMMAND_BYTES + args.extent()
}

impl Round {
    /// A round for the primary's stream, whose replies no client reads. Its steps have the sequence numbers from 0 on, until
    /// [`Round::address_to`].
    pub(crate) fn unread() -> Box<Round> {
        Box::new(Round { is_unread: true, ..Round::default() })
    }

    /// The number of steps.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    pub(crate) fn txns(&self) -> usize {
        self.txns.len()
    }

    /// Whether its commands read whole databases.
    pub(crate) fn is_barrier(&self) -> bool {
        self.terms.is_barrier
    }

    /// The total weight of the batches that are on the origin core.
    pub(crate) fn weight(&self) -> usize {
        self.present().map(|batch| batch.weight).sum()
    }

    /// Whether a step with these terms belongs to the last run.
    #[inline]
    fn is_continued_by(&self, next: &StepRun) -> bool {
        self.runs.last().is_some_and(|PlannedRun { run, first_step, .. }| {
            *next == StepRun { origin: run.origin.later(self.steps.len() as u32 - first_step), ..*run }
        })
    }

    /// Makes the next step part of `run`: continues the last run if it matches, and otherwise begins a new one.
    #[inline]
    pub(crate) fn join(&mut self, run: StepRun, shards: usize) {
        let _account = Account::Mesh.enter();
        self.positions.resize(shards, 0);
        if !self.is_continued_by(&run) {
            self.runs.push(PlannedRun { run, first_step: self.steps.len() as u32, missing: 0 });
        }
    }

    /// Adds a command to the last run. Returns its [`weight`]. The caller has entered the mesh's account.
    #[inline(always)]
    pub(crate) fn add_op(&mut self, shard: ShardId, (command, args, key): Command<'_>, pool: &mut Pool<Batch>) -> usize {
        let step = self.steps.len() as u32;
        let run = &self.runs.last().expect("a step has a run").run;
        let db = run.session.db;
        let weight = weight(args) + run.expected_bytes as usize;
        let (position, batch) = self.batch_for(shard, true, pool);
        let index = batch.ops.len() as u32;
        let span = batch.args.push(args);
        claim_ahead(&batch.ops);
        batch.ops.push(Op { command, key, span, step, db });
        batch.has_scripts |= command.is_script();
        batch.weight += weight;
        self.steps.push(Step::Op(BatchEntry { batch: position, index }));
        self.note_need(command.flags().any(MAY_WRITE));
        weight
    }

    /// Adds a transaction, or a command on several shards, to the last run. Returns its [`weight`].
    pub(crate) fn add_txn<'a>(
        &mut self,
        view: &CoreView,
        form: ScatterForm,
        commands: impl Iterator<Item = Command<'a>> + Clone,
        pool: &mut Pool<Batch>,
    ) -> usize {
        let _account = Account::Mesh.enter();
        let step = self.steps.len() as u32;
        let first_command = self.commands.len();
        let first_fragment = self.fragments.len();
        let writes = commands.clone().any(|(command, ..)| command.flags().has(Flags::WRITE));
        let StepRun { session, expected_bytes, .. } = self.runs.last().expect("a step has a run").run;
        let total = commands.clone().map(|(_, args, _)| weight(args)).sum::<usize>() + expected_bytes as usize;
        #[cfg(test)]
        let txn_id = crate::core::trace::split(session, first_command, commands.clone().map(|(_, args, _)| args), view.hasher());
        for (command, args, key) in commands {
            let fragment = Fragment {
                op: Op {
                    command,
                    key: key.or_else(|| keys::only_key(command, args, view.hasher())),
                    span: Default::default(),
                    step,
                    db: session.db,
                },
                keys: (0, 0),
                number: self.commands.len() as u32,
                position: 0,
                known_links: session.known_links,
                writes,
                is_divided: false,
                #[cfg(test)]
                txn_id,
            };
            self.scatter(view, fragment, args, pool);
        }
        let entries = &self.fragments[first_fragment..];
        let home = entries[0].batch as usize;
        if writes && entries.iter().any(|entry| entry.batch != entries[0].batch) {
            for entry in entries {
                open(&mut self.batches, entry.batch as usize).fragments[entry.index as usize].is_divided = true;
            }
        }
        let batch = open(&mut self.batches, home);
        batch.weight += total;
        let is_exec = matches!(form, ScatterForm::Exec { .. });
        if let ScatterForm::Exec { watched } = form
            && !watched.is_empty()
        {
            batch.watches.push(Watch { step, client: session.client, keys: watched });
        }
        self.terms.replica_read_only = view.config().replica_read_only;
        self.note_need(writes);
        self.open_txns += 1;
        self.steps.push(Step::Txn(self.txns.len() as u32));
        self.txns.push(ScatteredTxn {
            run: self.runs.len() as u32 - 1,
            step,
            is_exec,
            commands: first_command..self.commands.len(),
            #[cfg(test)]
            id: txn_id,
        });
        total
    }

    /// Gives each shard that a command needs its own copy of `fragment`.
    fn scatter(&mut self, view: &CoreView, fragment: Fragment, args: Args<'_>, pool: &mut Pool<Batch>) {
        let Op { command, key, step, .. } = fragment.op;
        let hasher = view.hasher();
        let run = self.runs.last().expect("a step has a run").run;
        let first = self.fragments.len();
        let first_key = self.order.len();
        let target = match (key, command.spec.fragments) {
            (Some(key), _) => Target::One(hasher.shard_of(key.slot)),
            (None, Some(per_key)) if per_key.fits(args) => Target::Several,
            (None, _) => keys::target(command, args, hasher, run.origin.core, &mut self.uses),
        };
        match (target, command.spec.fragments) {
            (Target::Several, Some(per_key)) => {
                for at in (1..args.len()).step_by(per_key.step) {
                    let Key { slot, hash, .. } = hasher.key(args.at(at));
                    let shard = hasher.shard_of(slot);
                    let position = usize::from(self.positions[shard]).checked_sub(1);
                    let last = position.and_then(|position| open(&mut self.batches, position).fragments.last());
                    if last.is_none_or(|last| last.number != fragment.number) {
                        self.add_fragment(shard, &fragment, args.slice(0, 1), pool);
                    }
                    let batch = open(&mut self.batches, usize::from(self.positions[shard] - 1));
                    let own = batch.fragments.last_mut().expect("just looked at");
                    if own.keys.1 - own.keys.0 < HASHED_KEYS_MAX {
                        claim_ahead(&batch.keys);
                        batch.keys.push(Key { bytes: &[], slot, hash });
                        own.keys.1 += 1;
                    }
                    for arg in at..at + per_key.step {
                        batch.args.extend(&mut own.op.span, args.at(arg));
                    }
                    self.order.push((own.position as usize - first) as u16);
                }
            }
            (Target::One(shard), _) => self.add_fragment(shard, &fragment, args, pool),
            (Target::AllShards, _) => {
                self.terms.is_barrier = true;
                for shard in ShardId::all(self.positions.len()) {
                    self.add_fragment(shard, &fragment, args, pool);
                }
            }
            (Target::Several | Target::Node, _) => unreachable!("routed here because it falls into fragments"),
        }
        let fragments = first..self.fragments.len();
        if fragments.len() > 1 && command.flags().has(Flags::WRITE) && view.keeps_effects() && !self.is_unread {
            let batch = open(&mut self.batches, self.fragments[first].batch as usize);
            batch.undivided.push(run.session.db as usize, Some(command.spec), args.iter());
            batch.undivided_steps.push((step, fragment.number));
        }
        self.commands.push(ScatteredCommand {
            command,
            target,
            extent: args.extent(),
            fragments,
            order: first_key..self.order.len(),
        });
    }

    #[inline]
    fn add_fragment(&mut self, shard: ShardId, fragment: &Fragment, args: Args<'_>, pool: &mut Pool<Batch>) {
        let own_position = self.fragments.len() as u32;
        let (position, batch) = self.batch_for(shard, false, pool);
        let index = batch.fragments.len() as u32;
        let op = Op { span: batch.args.push(args), ..fragment.op };
        let hashed = batch.keys.len() as u32;
        claim_ahead(&batch.fragments);
        batch.fragments.push(Fragment { op, keys: (hashed, hashed), position: own_position, ..*fragment });
        self.fragments.push(BatchEntry { batch: position, index });
    }

    /// Returns the index of a shard's batch and the batch, with a last share that is ready for an op or a fragment of the last
    /// run.
    #[inline(always)]
    fn batch_for(&mut self, shard: ShardId, is_op: bool, pool: &mut Pool<Batch>) -> (u32, &mut Batch) {
        if self.positions[shard] == 0 {
            self.add_batch(shard, pool);
        }
        let position = self.positions[shard] - 1;
        let batch = open(&mut self.batches, usize::from(position));
        let number = self.runs.len() as u32 - 1;
        let first_fragment = batch.fragments.len() as u32;
        if batch.shares.last().is_none_or(|last| last.number != number || (is_op && last.first_fragment < first_fragment)) {
            let PlannedRun { run, first_step, missing } = &mut self.runs[number as usize];
            *missing += 1;
            claim_ahead(&batch.shares);
            batch.shares.push(Share {
                run: *run,
                number,
                first_step: *first_step,
                first_op: batch.ops.len() as u32,
                first_fragment,
            });
        }
        (position.into(), batch)
    }

    #[inline(never)]
    fn add_batch(&mut self, shard: ShardId, pool: &mut Pool<Batch>) {
        let mut batch = pool.take();
        batch.begin_work();
        self.batches.push((shard, Some(batch)));
        self.positions[shard] = self.batches.len() as u16;
    }

    #[inline]
    fn note_need(&mut self, writes: bool) {
        let is_followed = self.runs.last().is_some_and(|last| last.run.is_followed);
        self.need = self.need.max(PlaceNeed::of(is_followed && writes));
    }

    /// Moves the replies of an [unread](Round::unread) round to a connection, from the sequence number of `first` on.
    pub(crate) fn address_to(&mut self, first: Origin) {
        let shares = self.batches.iter_mut().flat_map(|(_, batch)| batch).flat_map(|batch| &mut batch.shares);
        for run in self.runs.iter_mut().map(|planned| &mut planned.run).chain(shares.map(|share| &mut share.run)) {
            run.origin = first.later(run.origin.seq);
        }
    }

    /// Gives the round its id and the rank of its first step, and hands out the batches. Returns the place that the round needs.
    pub(super) fn close(&mut self, id: PendingId, first_txn: u32, mut send: impl FnMut(ShardId, Box<Batch>)) -> PlaceNeed {
        let now = if self.txns.is_empty() { 0 } else { wall_ms() };
        self.terms = Terms { round: id, now, rank: Rank { txn: first_txn, ..Rank::default() }, ..self.terms };
        self.away = self.batches.len();
        for (position, (shard, batch)) in (0..).zip(&mut self.batches) {
            let mut batch = batch.take().expect("a round is posted once");
            batch.terms = Terms { position: Some(position), ..self.terms };
            self.positions[*shard] = 0;
            send(*shard, batch);
        }
        self.need
    }

    fn present(&self) -> impl Iterator<Item = &Batch> {
        self.batches.iter().filter_map(|(_, batch)| batch.as_deref())
    }
}

/// A batch of a round that is not posted yet.
#[inline]
fn open(batches: &mut [(ShardId, Option<Box<Batch>>)], position: usize) -> &mut Batch {
    batches[position].1.as_mut().expect("the round is open")
}

impl Reusable for Round {
    fn capacity(&self) -> usize {
        let scattered = allocated(&self.txns) + allocated(&self.commands) + allocated(&self.fragments) + allocated(&self.order);
        size_of::<Round>() + allocated(&self.runs) + allocated(&self.steps) + scattered
    }

    fn clear(&mut self) {
        self.terms = Terms::default();
        self.runs.clear();
        self.steps.clear();
        self.txns.clear();
        self.commands.clear();
        self.fragments.clear();
        self.order.clear();
        self.batches.clear();
        self.need = PlaceNeed::None;
        self.open_txns = 0;
        self.has_queued = false;
        self.is_unread = false;
    }
}
