//! Puts the results of a transaction's fragments together, and counts its commands.

use super::super::batch::{Batch, FragmentEnd, FragmentResult};
use super::super::replies::{ReplyExtras, exec_abort};
use super::{BatchEntry, Round, ScatteredCommand, ScatteredTxn};
use crate::core::Core;
use crate::core::counters::Ending;
use crate::core::slot_use::{SlotUse, request_bytes};
use crate::dispatch::keys::Target;
use crate::dispatch::keys::merge::{self, ShardReply};
use bytes::Bytes;
use kvshard::command::{ArgsBuf, Merge};
use kvshard::{Args, Reply};
use smallvec::SmallVec;

/// A part of a reply is shared instead of copied if it has at least `SHARED_PART_MIN` bytes, and the batch's buffer is at most
/// `SHARED_RATIO_MAX` times as long as the fragment's reply.
const SHARED_PART_MIN: usize = if cfg!(test) { 7 } else { 16 << 10 };
const SHARED_RATIO_MAX: usize = 16;

/// Reads the reply of one fragment.
struct Reader<'a> {
    batch: &'a Batch,
    result: &'a FragmentResult,
    /// What is left of the reply, and the length of all of it.
    reply: &'a [u8],
    reply_len: usize,
}

impl Reader<'_> {
    /// Appends a part of the reply to `out`, or notes it in `shared`. A client that does not read must not keep a buffer alive of
    /// which it has only a small part.
    #[inline]
    fn pass_on(&self, part: &[u8], out: &mut Vec<u8>, shared: &mut Vec<(usize, Bytes)>) {
        let long = &self.batch.long_replies;
        if part.len() >= SHARED_PART_MIN && !long.is_empty() && self.reply_len * SHARED_RATIO_MAX >= long.len() && part[0] != b'-'
        {
            shared.push((out.len(), long.slice_ref(part)));
        } else {
            out.extend_from_slice(part);
        }
    }
}

impl Round {
    /// Appends the reply of a transaction that has all its results. Returns the reply's extras, if it has any.
    pub(super) fn merge(&self, core: &mut Core, txn: &ScatteredTxn, out: &mut Vec<u8>) -> Option<Box<ReplyExtras>> {
        let session = &self.runs[txn.run as usize].run.session;
        core.counters.charge(session.user);
        let start = out.len();
        let mut shared = Vec::new();
        let mut overflowed = false;
        let mut refusal = None;
        let mut abort = None;
        let mut nanos = 0;
        if txn.is_exec {
            Reply::new(out, false).array(txn.commands.len());
        }
        let mut readers = SmallVec::<Reader<'_>, 8>::new();
        for command in &self.commands[txn.commands.clone()] {
            readers.clear();
            for entry in &self.fragments[command.fragments.clone()] {
                let reader = self.reader_of(*entry);
                match reader.result.end {
                    FragmentEnd::Ran | FragmentEnd::Queued => {}
                    // A tail has no MULTI, so nothing is written yet.
                    FragmentEnd::Withheld => return ReplyExtras::withheld(),
                    FragmentEnd::Overflowed => overflowed = true,
                    FragmentEnd::Refused => refusal = refusal.or(reader.batch.refusal.as_ref()),
                    FragmentEnd::Aborted => abort = abort.or(Some(reader.reply)),
                }
                readers.push(reader);
            }
            if refusal.is_some() || abort.is_some() {
                continue;
            }
            let begins = out.len();
            let first_shared = shared.len();
            if !overflowed {
                self.write_reply(core, command, &mut readers, &mut Reply::new(out, session.resp3), &mut shared);
            }
            let took = readers.iter().map(|reader| reader.result.nanos).sum();
            if !core.view.is_loading() {
                let shared_bytes = shared[first_shared..].iter().map(|(_, part)| part.len()).sum();
                self.count(core, txn, command, took, (&out[begins..], shared_bytes));
                nanos += took;
            }
        }
        if txn.is_exec && !session.is_loader {
            core.counters.transaction_took(core.view.node().registry.index_of_exec(), nanos);
        }
        if refusal.is_some() || abort.is_some() {
            out.truncate(start);
            shared.clear();
            match refusal {
                Some(error) if txn.is_exec => Reply::new(out, false).error(&exec_abort(error)),
                Some(error) => Reply::new(out, false).error(error),
                None => out.extend_from_slice(abort.unwrap_or_default()),
            }
            core.counters.commands[self.commands[txn.commands.start].command.index].rejected += u64::from(!txn.is_exec);
            core.counters.replied(&out[start..]);
        }
        for (at, _) in &mut shared {
            *at -= start;
        }
        (overflowed || !shared.is_empty()).then(|| Box::new(ReplyExtras { overflowed, shared, ..ReplyExtras::default() }))
    }

    #[inline]
    fn reader_of(&self, entry: BatchEntry) -> Reader<'_> {
        let batch = self.batch_of(entry);
        let reply = batch.fragment_reply(entry.index as usize);
        Reader { batch, result: &batch.results[entry.index as usize], reply, reply_len: reply.len() }
    }

    /// `shared` gets the parts that are not copied, each with its position in the reply's buffer.
    fn write_reply(
        &self,
        core: &mut Core,
        command: &ScatteredCommand,
        readers: &mut [Reader<'_>],
        reply: &mut Reply<'_>,
        shared: &mut Vec<(usize, Bytes)>,
    ) {
        let merge = command.command.spec.fragments.map(|per_key| per_key.merge);
        if let [only] = readers
            && command.target != Target::AllShards
        {
            return only.pass_on(only.reply, reply.out, shared);
        }
        if merge == Some(Merge::ByKey) {
            if let Some(failed) = readers.iter().find(|reader| reader.reply.starts_with(b"-")) {
                return reply.encoded(failed.reply);
            }
            for reader in readers.iter_mut() {
                reader.reply = merge::first_line(reader.reply).1;
            }
            reply.array(command.order.len());
            for &fragment in &self.order[command.order.clone()] {
                let reader = &mut readers[usize::from(fragment)];
                let element = merge::take_element(&mut reader.reply);
                reader.pass_on(element, reply.out, shared);
            }
            return;
        }
        let parts = readers.iter().map(|reader| ShardReply { reply: reader.reply, keys: reader.result.keys });
        let parts = SmallVec::<ShardReply<'_>, 8>::from_iter(parts);
        match merge {
            Some(merge) => merge::join(merge, &parts, reply),
            None => {
                let args = self.args_of(self.fragments[command.fragments.start]);
                merge::of_all_shards(command.command, args, &parts, (core.view.hasher(), &mut core.store.random), reply);
            }
        }
    }

    #[inline]
    fn count(
        &self,
        core: &mut Core,
        txn: &ScatteredTxn,
        command: &ScatteredCommand,
        nanos: u64,
        (reply, shared_bytes): (&[u8], usize),
    ) {
        let reply_bytes = reply.len() + shared_bytes;
        core.counters.called(command.command.index, nanos, Ending::of_reply(reply));
        core.counters.replied(reply);
        if core.profiler.is_notable(nanos, reply_bytes.max(command.extent)) {
            let args = self.whole_args(command);
            let caller = self.caller_of(txn);
            let bytes_out = if caller.session.is_loader { 0 } else { reply_bytes as u64 };
            let used = SlotUse { nanos, bytes_in: request_bytes(args.args()), bytes_out };
            core.profiler.count_use(&core.view, command.command, args.args(), None, &used);
            let is_here = caller.origin.is_some_and(|origin| origin.core == core.view.id()) && caller.is_alive(&core.connections);
            core.log_slow(command.command, args.args(), &used, is_here.then_some(caller.index));
        }
    }

    fn args_of(&self, entry: BatchEntry) -> Args<'_> {
        let batch = self.batch_of(entry);
        batch.args_of(&batch.fragments[entry.index as usize].op)
    }

    /// A command as the client sent it.
    pub(super) fn whole_args(&self, command: &ScatteredCommand) -> ArgsBuf {
        let fragments = &self.fragments[command.fragments.clone()];
        let first = self.args_of(fragments[0]);
        let (Target::Several, Some(per_key)) = (command.target, command.command.spec.fragments) else { return first.to_buf() };
        let mut whole = first.slice(0, 1).to_buf();
        let mut next = vec![1; fragments.len()];
        for at in self.order[command.order.clone()].iter().map(|&at| usize::from(at)) {
            for arg in self.args_of(fragments[at]).slice(next[at], next[at] + per_key.step).iter() {
                whole.push(arg);
            }
            next[at] += per_key.step;
        }
        whole
    }
}
