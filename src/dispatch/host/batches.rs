//! The batches of [rounds](crate::dispatch::mesh::round): the shard's loop over one, and its return to the origin core.

use super::{Host, refuse_item};
use crate::core::scripts::KEYS_AT;
use crate::dispatch::mesh::batch::{Batch, FragmentEnd, Item, Share};
use crate::dispatch::mesh::buffers::{Reusable, Span};
use crate::dispatch::mesh::message::{Answer, MeshRequest, Message};
use crate::dispatch::mesh::replies::ReplyExtras;
use crate::dispatch::queue::Work;
use crate::dispatch::{invalidate, keys};
use kvheap::{Account, budget};
use kvreplication::merge::RunKind;
use kvshard::ShardId;

/// A shard withholds reads so that the replies of this many rounds fit into the clients' memory budget. Each shard's last reply
/// and each run's first reply may exceed that.
const ROUNDS_PER_BUDGET: usize = 4;

impl Host {
    /// Call this before a batch runs, and before it goes on. Returns the time for [`Host::run_batch`] and [`Host::end_batch`].
    pub(crate) fn begin_batch(&mut self, batch: &mut Batch) -> u64 {
        if batch.done_ops == 0 && batch.results.is_empty() {
            batch.terms.rank.post = self.mesh.handled_post();
            self.add_undivided(batch);
        }
        self.core.view.time.begin_commands();
        self.core.view.time.last_stamp()
    }

    /// Runs or queues the next steps of a batch from core `from`, for up to a slice. Stops at a script that need not wait, and
    /// returns it for the caller to run.
    pub(crate) fn run_batch(&mut self, from: ShardId, batch: &mut Batch, began: u64) -> Option<(Item, Span)> {
        let is_cut = |host: &Host| host.slice.is_filled_by(host.core.view.time.last_stamp() - began);
        while let Some(&share) = batch.shares.get(batch.done_shares) {
            let end = batch.ops_of(batch.done_shares).end;
            let mut session = share.run.session;
            self.begin_charging(session.user);
            while batch.done_ops < end {
                if is_cut(self) {
                    return None;
                }
                batch.prefetch_ops(&self.core.store);
                let op = batch.ops[batch.done_ops];
                batch.done_ops += 1;
                let rank = self.arrive(batch.terms.rank.txn + op.step);
                let args = batch.args.args(op.span);
                let view = &self.core.view;
                session.known_links =
                    keys::known_links(share.run.session.known_links, view.id(), op.command, args, view.hasher());
                let start = batch.replies.len();
                if self.withholds(from, batch, &share, op.step) {
                    batch.end_reply(share.origin_of(&op), ReplyExtras::withheld());
                } else if self.mesh.is_ahead_of(from)
                    || (share.run.is_barrier && self.queue.locks().has_keys_beside(args.at(KEYS_AT)))
                    || self.queue.has_to_queue(&self.core.store, &session, op.command, args)
                {
                    self.postpone(batch, share.item(&op, session, rank), op.span);
                } else {
                    self.begin_run(rank, RunKind::OnShard);
                    if op.command.is_script() {
                        batch.itemize();
                        return Some((share.item(&op, session, rank), op.span));
                    }
                    let news = self.run_sent(from, &session, (op.command, args, op.key), &mut batch.replies.bytes);
                    batch.reply_bytes += news.as_deref().map_or(0, ReplyExtras::shared_bytes);
                    batch.end_reply(share.origin_of(&op), news);
                }
                batch.reply_bytes += batch.replies.len() - start;
                self.mesh.produced(from, batch.replies.len() - start);
            }
            while batch.results.len() < batch.fragments_of(batch.done_shares).end {
                if is_cut(self) {
                    return None;
                }
                let start = batch.fragment_replies.len();
                if self.withholds(from, batch, &share, batch.fragments[batch.results.len()].op.step) {
                    batch.skip_to(batch.next_txn().end, FragmentEnd::Withheld);
                } else {
                    self.start_txn(batch, batch.done_shares);
                }
                batch.reply_bytes += batch.fragment_replies.len() - start;
            }
            batch.done_shares += 1;
        }
        None
    }

    /// Whether the shard skips this read of a [tail](crate::core::link::tail), for the origin core to send again later. It never
    /// skips the first read of a run, so that the client makes progress.
    #[inline]
    fn withholds(&self, from: ShardId, batch: &Batch, share: &Share, step: u32) -> bool {
        let bytes_max = || match cfg!(test) {
            true => 48,
            false => budget::share(Account::Clients) as usize / ROUNDS_PER_BUDGET / usize::from(self.core.view.hasher().shards()),
        };
        share.run.is_tail && step != share.first_step && (batch.reply_bytes >= bytes_max() || self.mesh.is_ahead_of(from))
    }

    /// Queues an op that cannot run at once, unless it would wait for a busy script.
    #[cold]
    fn postpone(&mut self, batch: &mut Batch, item: Item, span: Span) {
        batch.itemize();
        if self.core.view.is_refused_as_busy(item.session) {
            let busy = self.core.view.busy_error();
            refuse_item(&mut self.core.counters, &item, &busy, &mut batch.replies);
        } else {
            self.queue_work(Work::Command { item, args: batch.args.args(span).to_buf() });
        }
    }

    /// Returns a batch to core `from`. If steps are left, the replies so far go ahead, and the batch is put back as this core's
    /// next message.
    pub(crate) fn end_batch(&mut self, from: ShardId, mut batch: Box<Batch>, began: u64) {
        self.end_charging();
        self.end_run();
        batch.nanos += self.core.view.time.last_stamp() - began;
        invalidate::attach(&mut self.core, &mut self.mesh, from, &mut batch.replies);
        if batch.done_shares == batch.shares.len() {
            return self.return_batch(batch);
        }
        batch.itemize();
        let replies = Box::new(std::mem::take(&mut batch.replies));
        self.mesh.put_back(from, Message::Request(MeshRequest::Batch(batch)));
        self.mesh.answer(from, Answer::Replies(replies));
    }

    /// Takes back a batch that core `from` has run, and delivers the replies that it completes.
    pub(crate) fn take_batch(&mut self, from: ShardId, mut batch: Box<Batch>) {
        self.slice.command.note(batch.nanos, batch.len());
        let invalidations = std::mem::take(&mut batch.replies.invalidations);
        if self.mesh.may_keep_replies(&batch) {
            self.mesh.consumed(from, batch.replies.len());
        } else {
            batch.itemize();
            self.take_replies(from, &mut batch.replies);
            batch.replies.clear();
        }
        let mut replies = self.mesh.take_back(&mut self.core, from, batch);
        replies.invalidations = invalidations;
        self.take_replies(self.core.view.id(), &mut replies);
        self.mesh.reuse_replies(replies);
    }
}
