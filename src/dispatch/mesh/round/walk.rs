//! The origin core takes a round's batches back, and walks each run once all its shares are there.
//!
//! A run waits only for the shards that it uses. The walk skips a step that had to wait, or whose reply has left its batch
//! already. Such a reply is delivered separately, by its sequence number.

use super::super::batch::{Batch, FragmentEnd};
use super::super::pending::Caller;
use super::super::replies::Replies;
use super::{BatchEntry, Round, ScatteredTxn, Step};
use crate::core::Core;
use crate::core::link::LONG_REPLY;
use crate::core::registry::Registered;
use kvshard::ShardId;
use kvshard::command::ArgsBuf;
use std::ops::Range;

impl Round {
    /// Adds the replies that a batch from shard `from` completes. Returns the batch unless the round still needs it.
    pub(in super::super) fn take_back(
        &mut self,
        core: &mut Core,
        from: ShardId,
        batch: Box<Batch>,
        replies: &mut Replies,
    ) -> Option<Box<Batch>> {
        let Some(position) = batch.terms.position.map(|position| position as usize) else {
            self.take_late(core, from, batch, replies);
            return None;
        };
        self.away -= 1;
        self.has_queued |= batch.has_queued;
        let shares = batch.shares.len();
        let has_replies = !batch.ops.is_empty() && !batch.is_itemized();
        let mut is_needed = !batch.fragments.is_empty();
        self.batches[position].1 = Some(batch);
        if self.is_withdrawn() {
            return None;
        }
        for share in 0..shares {
            let number = self.batches[position].1.as_ref().expect("it is back").shares[share].number as usize;
            self.runs[number].missing -= 1;
            if self.runs[number].missing == 0 {
                let end = self.runs.get(number + 1).map_or(self.steps.len() as u32, |next| next.first_step);
                self.walk(core, number, self.runs[number].first_step..end, replies);
            } else {
                is_needed |= has_replies;
            }
        }
        self.batches[position].1.take_if(|_| !is_needed)
    }

    /// Takes the fragments of a transaction that had to wait. They may come before the batch in which they were sent.
    fn take_late(&mut self, core: &mut Core, from: ShardId, batch: Box<Batch>, replies: &mut Replies) {
        for (index, fragment) in (0..).zip(&batch.fragments) {
            self.fragments[fragment.position as usize] = BatchEntry { batch: self.batches.len() as u32, index };
        }
        let number = batch.shares[0].number as usize;
        let step = batch.fragments[0].op.step;
        self.batches.push((from, Some(batch)));
        if self.runs[number].missing == 0 {
            self.walk(core, number, step..step + 1, replies);
        }
    }

    /// Adds the replies that are there for these steps of a run. Consecutive short ones become one item.
    fn walk(&mut self, core: &mut Core, number: usize, steps: Range<u32>, replies: &mut Replies) {
        let run = self.runs[number].run;
        let first_step = self.runs[number].first_step;
        let origin = |step: u32| run.origin.later(step - first_step);
        // The first step whose reply is in the buffer but not yet covered by an item.
        let mut open = steps.start;
        for step in steps.clone() {
            let start = replies.bytes.len();
            let mut own_item = None;
            match self.steps[step as usize] {
                Step::Op(BatchEntry { batch, index }) => {
                    if let Some(batch) = self.batches[batch as usize].1.as_ref().filter(|batch| !batch.is_itemized()) {
                        if !run.is_silent {
                            replies.bytes.extend_from_slice(batch.reply(index as usize));
                        }
                        continue;
                    }
                }
                Step::Txn(txn) if self.is_complete(&self.txns[txn as usize]) => {
                    self.steps[step as usize] = Step::Answered;
                    self.open_txns -= 1;
                    let txn = &self.txns[txn as usize];
                    #[cfg(test)]
                    crate::core::trace::tell(crate::core::trace::Event::SplitEnds { txn_id: txn.id, is_void: false });
                    let news = if self.is_unread { None } else { self.merge(core, txn, &mut replies.bytes) };
                    if news.is_none() && replies.bytes.len() - start <= LONG_REPLY {
                        continue;
                    }
                    own_item = Some(news);
                }
                Step::Txn(_) | Step::Answered => {}
            }
            replies.end_several(origin(open), step - open, start);
            open = step + 1;
            if let Some(news) = own_item {
                replies.end(origin(step), news);
            }
        }
        replies.end_several(origin(open), steps.end - open, replies.bytes.len());
    }

    /// Whether all fragments of a transaction have their results. All shares of its run must be back.
    fn is_complete(&self, txn: &ScatteredTxn) -> bool {
        let mut entries =
            self.commands[txn.commands.clone()].iter().flat_map(|command| &self.fragments[command.fragments.clone()]);
        !self.has_queued || entries.all(|entry| self.batch_of(*entry).results[entry.index as usize].end != FragmentEnd::Queued)
    }

    #[inline]
    pub(super) fn batch_of(&self, entry: BatchEntry) -> &Batch {
        self.batches[entry.batch as usize].1.as_ref().expect("a batch with fragments stays until the round ends")
    }

    /// Whether no batch will come any more.
    pub(in super::super) fn is_over(&self) -> bool {
        self.away == 0 && (self.open_txns == 0 || self.is_withdrawn())
    }

    /// Whether the round reads whole databases and a shard has withdrawn its batch. The round then has no replies.
    pub(in super::super) fn is_withdrawn(&self) -> bool {
        self.is_barrier() && self.present().any(|batch| batch.is_withdrawn)
    }

    /// The commands of a withdrawn round, with their callers.
    pub(in super::super) fn to_retry(&self) -> Vec<(Caller, &'static Registered, ArgsBuf)> {
        let retry = |txn: &ScatteredTxn| {
            #[cfg(test)]
            crate::core::trace::tell(crate::core::trace::Event::SplitEnds { txn_id: txn.id, is_void: true });
            let command = &self.commands[txn.commands.start];
            (self.caller_of(txn), command.command, self.whole_args(command))
        };
        self.txns.iter().map(retry).collect()
    }

    pub(super) fn caller_of(&self, txn: &ScatteredTxn) -> Caller {
        let planned = &self.runs[txn.run as usize];
        Caller::placed(planned.run.origin.later(txn.step - planned.first_step), planned.run.session)
    }

    /// Whether [`Round::count_txns`] is still to be done.
    pub(in super::super) fn has_uncounted(&self) -> bool {
        self.is_unread && !self.txns.is_empty()
    }

    /// Counts the transactions of an unread round that is over, on any core.
    pub(in super::super) fn count_txns(&self, core: &mut Core) {
        let mut reply = Vec::new();
        for txn in &self.txns {
            reply.clear();
            self.merge(core, txn, &mut reply);
        }
    }

    /// The round's batches; `None` for one that is away or was released.
    pub(in super::super) fn batches_mut(&mut self) -> impl Iterator<Item = &mut Option<Box<Batch>>> {
        self.batches.iter_mut().map(|(_, batch)| batch)
    }
}
