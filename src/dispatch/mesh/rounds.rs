//! A core's rounds: the one that it fills, and those that are on their shards.

use super::Mesh;
use super::batch::{Batch, StepRun};
use super::buffers::Pool;
use super::message::{Event, MeshRequest, Message};
use super::pending::Pending;
use super::replies::Replies;
use super::round::{Command, Round, ScatterForm};
use crate::core::Core;
use crate::core::connection::{Connection, GroupKind};
use crate::core::view::CoreView;
use crate::exchange::ConnectionId;
use kvheap::Account;
use kvshard::ShardId;

/// Bytes of replies that may wait in their batches for the walk. Further ones go to their connections at once, where they count
/// as the clients' output. Low in tests, so that the simulated node takes both paths.
const WAITING_BYTES_MAX: usize = if cfg!(test) { 256 } else { 1 << 20 };

#[derive(Default)]
pub(super) struct Rounds {
    open: Option<Box<Round>>,
    posted: Pending<Box<Round>>,
    /// Bytes of the replies that wait in the batches of the `posted` rounds.
    waiting_bytes: usize,
    spare: Pool<Round>,
    spare_batches: Pool<Batch>,
    spare_replies: Pool<Replies>,
    /// See [`Mesh::delegate`].
    turn: usize,
}

impl Rounds {
    pub(super) fn has_open(&self) -> bool {
        self.open.is_some()
    }

    pub(super) fn has_posted(&self) -> bool {
        !self.posted.is_empty()
    }

    pub(super) fn trim(&mut self) {
        self.spare.trim();
        self.spare_batches.trim();
        self.spare_replies.trim();
    }
}

impl Mesh {
    /// Adds a command to the open round.
    #[inline]
    pub(crate) fn send_command(&mut self, run: StepRun, shard: ShardId, command: Command<'_>) {
        let _account = Account::Mesh.enter();
        let Rounds { open, spare, spare_batches, .. } = &mut self.rounds;
        let round = open.get_or_insert_with(|| spare.take());
        round.join(run, self.peers.len());
        let weight = round.add_op(shard, command, spare_batches);
        self.reserve(weight);
        self.unposted_commands += 1;
    }

    /// Adds a connection's plain commands to the open round, as far as there is room for them. Returns the number of commands
    /// added, and how many of them have a single key on another shard.
    #[inline]
    pub(crate) fn extend_run<'a>(
        &mut self,
        view: &CoreView,
        index: ConnectionId,
        connection: &mut Connection,
        commands: impl Iterator<Item = Command<'a>>,
    ) -> (usize, usize) {
        let _account = Account::Mesh.enter();
        let hasher = view.hasher();
        let run = StepRun::of(self.next_origin(index, connection), connection, hasher.shards() > 1);
        let Rounds { open, spare, spare_batches, .. } = &mut self.rounds;
        let round = open.get_or_insert_with(|| spare.take());
        round.join(StepRun { is_silent: false, is_tail: connection.link.has_tail(), ..run }, self.peers.len());
        let first = round.len();
        let room = self.in_flight_bytes_max.saturating_sub(self.in_flight_bytes);
        let mut weight = 0;
        let mut hops = 0;
        for command in commands {
            if let Some(key) = command.2 {
                let shard = hasher.shard_of(key.slot);
                hops += usize::from(shard != self.own);
                weight += round.add_op(shard, command, spare_batches);
            } else {
                self.counters.transactions[GroupKind::Fragments as usize] += 1;
                weight += round.add_txn(view, ScatterForm::Command, [command].into_iter(), spare_batches);
            }
            if weight >= room {
                break;
            }
        }
        let count = round.len() - first;
        connection.link.output.reorder.await_replies(count, false);
        self.expect_answers(count);
        self.reserve(weight);
        self.unposted_commands += count;
        (count, hops)
    }

    /// Adds a transaction to `round`, or else to the open one.
    pub(crate) fn send_txn<'a>(
        &mut self,
        view: &CoreView,
        round: Option<&mut Round>,
        run: StepRun,
        form: ScatterForm,
        commands: impl Iterator<Item = Command<'a>> + Clone,
    ) {
        let Rounds { open, spare, spare_batches, .. } = &mut self.rounds;
        let round = round.unwrap_or_else(|| open.get_or_insert_with(|| spare.take()));
        self.unposted_commands += commands.clone().count();
        round.join(run, self.peers.len());
        let weight = round.add_txn(view, form, commands, spare_batches);
        self.reserve(weight);
    }

    /// An empty round for [`Mesh::request_round`].
    pub(crate) fn spare_round(&mut self) -> Box<Round> {
        self.rounds.spare.take()
    }

    /// Queues a round that the caller has filled separately, after the open one.
    pub(crate) fn request_round(&mut self, round: Box<Round>) {
        self.close_round();
        self.rounds.open = Some(round);
        self.close_round();
    }

    /// Queues the batches of the open round, so that further requests follow them.
    #[inline]
    pub(super) fn close_round(&mut self) {
        let Some(mut round) = self.rounds.open.take() else { return };
        let _account = Account::Mesh.enter();
        let id = self.rounds.posted.reserve(self.own);
        let first_txn = self.number_txns(round.len());
        let need =
            round.close(id, first_txn, |shard, batch| self.requests.push((shard, Message::Request(MeshRequest::Batch(batch)))));
        self.need_place(need);
        self.counters.groups += u64::from(round.txns() > 0);
        self.rounds.posted.put(id, round);
    }

    /// Whether a round that reads whole databases is on its shards.
    pub(crate) fn awaits_barrier(&self) -> bool {
        self.rounds.posted.iter().any(|round| round.is_barrier())
    }

    /// Whether the replies to a batch's ops may stay in it until their runs are walked.
    pub(crate) fn may_keep_replies(&self, batch: &Batch) -> bool {
        !batch.is_itemized() && batch.replies.len() + self.rounds.waiting_bytes <= WAITING_BYTES_MAX
    }

    /// Takes back a batch that has the replies to all its ops, or to none. Returns the replies of the runs that it completes; they
    /// go back with [`Mesh::reuse_replies`].
    pub(crate) fn take_back(&mut self, core: &mut Core, from: ShardId, batch: Box<Batch>) -> Box<Replies> {
        let _account = Account::Mesh.enter();
        let id = batch.terms.round;
        let mut replies = self.rounds.spare_replies.take();
        self.rounds.waiting_bytes += batch.replies.len();
        let round = self.rounds.posted.get(id).expect("a round lives until all its batches are back");
        let unneeded = round.take_back(core, from, batch, &mut replies);
        let is_over = round.is_over();
        if let Some(batch) = unneeded {
            self.release(&batch);
            self.rounds.spare_batches.give_back(batch);
        }
        if is_over {
            let round = self.rounds.posted.remove(id).expect("just looked at");
            self.end_round(round);
        }
        replies
    }

    pub(crate) fn reuse_replies(&mut self, replies: Box<Replies>) {
        self.rounds.spare_replies.give_back(replies);
    }

    fn end_round(&mut self, mut round: Box<Round>) {
        if round.is_withdrawn() {
            let weight = round.weight();
            self.in_flight_bytes += weight;
            self.emit(Event::Withdrawn { commands: round.to_retry(), weight });
        }
        for batch in round.batches_mut().flatten() {
            self.release(batch);
        }
        if round.has_uncounted() {
            let mut turn = self.rounds.turn;
            self.delegate(&mut turn, move |core, _| round.count_txns(core));
            self.rounds.turn = turn;
            return;
        }
        for batch in round.batches_mut().filter_map(Option::take) {
            self.rounds.spare_batches.give_back(batch);
        }
        self.rounds.spare.give_back(round);
    }

    /// Stops counting a batch against the limits on waiting replies and on commands under way.
    fn release(&mut self, batch: &Batch) {
        self.rounds.waiting_bytes -= batch.replies.len();
        self.settle(batch.weight);
    }
}
