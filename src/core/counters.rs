//! One core's counters: plain numbers, which INFO and other reports add up over the cores.

use super::connection::GroupKind;
use super::usage::{Ledger, Totals, UsageByUser};
use crate::acl::{UserId, Users};
use hashbrown::HashMap;
use kvshard::Outcome;

#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    pub connections_received: u64,
    pub rejected_connections: u64,
    pub commands_processed: u64,
    pub net_input_bytes: u64,
    pub net_output_bytes: u64,
    pub error_replies: u64,
    /// Commands of the primary or of an append-only file that have failed.
    pub unexpected_error_replies: u64,
    pub query_buffer_limit_disconnections: u64,
    pub output_buffer_limit_disconnections: u64,
    pub evicted_clients: u64,
    pub reads_processed: u64,
    pub writes_processed: u64,
    /// Turns of the core, and the CPU time that they have taken.
    pub turns: u64,
    pub turns_nanos: u64,
    /// The thread's CPU time when `turns_nanos` was last updated. `None` before the first sample.
    pub sampled_cpu_nanos: Option<u64>,
    /// Commands sent to another core, which has their keys.
    pub hops: u64,
    /// Requests that need keys of several cores together if the shards are split, and the sum of those cores, weighted by their cost.
    pub entangled: u64,
    pub participants: u64,
    /// The time of the work that no other runs beside then: scripts that hold all shards, and the entangled commands of a primary.
    pub exclusive_nanos: u64,
    /// Time asleep while commands were under way on other cores.
    pub stalled_nanos: u64,
    /// The time of all commands, also of those that were rolled back.
    spent_nanos: u64,
    /// Time that is counted twice in `commands` and `spent_nanos`: that of the commands within scripts and transactions.
    pub nested_nanos: u64,
    pub users: Ledger,
    pub mesh: MeshCounters,
    pub slow: SlowCalls,
    /// By the registry's index of a command.
    pub commands: Vec<CommandCounters>,
    /// By the first word of the error.
    pub errors: HashMap<Box<[u8]>, u64>,
    /// `latency-tracking`.
    pub tracking: bool,
    /// A blocking call counts when its wait ends, not when it begins.
    pub counts_ended_waits: bool,
}

/// The costs of a core's work with other cores.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MeshCounters {
    /// Messages to other cores, and the bytes of the commands and replies in them.
    pub messages: u64,
    pub bytes: u64,
    /// The number of sleeping cores that this core has woken, and the number whose work it has stolen.
    pub wakes: u64,
    pub visits: u64,
    /// Transactions that this core has coordinated, by [`GroupKind`], and the groups that they have formed.
    pub transactions: [u64; GroupKind::ALL.len()],
    pub groups: u64,
    /// Transactions that this core has coordinated outside of a group.
    pub solos: u64,
    /// Work that had to wait for a lock of this core's shard.
    pub lock_waits: u64,
}

impl MeshCounters {
    pub(crate) fn add(&mut self, other: &MeshCounters) {
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.wakes += other.wakes;
        self.visits += other.visits;
        self.transactions.iter_mut().zip(other.transactions).for_each(|(mine, theirs)| *mine += theirs);
        self.groups += other.groups;
        self.solos += other.solos;
        self.lock_waits += other.lock_waits;
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct CommandCounters {
    pub calls: u64,
    pub nanos: u64,
    /// Calls that were refused before they ran.
    pub rejected: u64,
    /// Ran and replied an error.
    pub failed: u64,
    pub slow: SlowCalls,
    /// Latencies by bucket, allocated at the first use; see [`bucket`].
    pub histogram: Option<Box<[u32; BUCKETS]>>,
}

/// The calls that have entered the slow log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SlowCalls {
    pub count: u64,
    pub micros: u64,
    pub micros_max: u64,
}

impl SlowCalls {
    fn add(&mut self, other: SlowCalls) {
        self.count += other.count;
        self.micros += other.micros;
        self.micros_max = self.micros_max.max(other.micros_max);
    }
}

/// How a call of a command came out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Done,
    /// The command has replied with an error.
    Failed,
    /// The client is blocked. See [`Counters::resumed`].
    Waits,
}

impl Ending {
    #[inline]
    pub(crate) fn of(outcome: &Outcome) -> Ending {
        match outcome {
            Outcome { failed: true, .. } => Ending::Failed,
            Outcome { wait: Some(_), .. } => Ending::Waits,
            _ => Ending::Done,
        }
    }

    /// The ending of a call, judging by its complete reply.
    pub(crate) fn of_reply(reply: &[u8]) -> Ending {
        if reply.first() == Some(&b'-') { Ending::Failed } else { Ending::Done }
    }
}

/// Buckets of a latency histogram: 8 of 128 ns each up to 1 µs, then 8 per doubling to above 8 s.
pub(crate) const BUCKETS: usize = 8 * 24;
const STEP_BITS: u32 = 3;

/// The bucket of a latency.
pub(crate) fn bucket(nanos: u64) -> usize {
    let value = nanos >> 7;
    if value < 8 {
        return value as usize;
    }
    let magnitude = 63 - value.leading_zeros();
    let step = (value >> (magnitude - STEP_BITS)) & 7;
    (((magnitude - STEP_BITS + 1) as usize) * 8 + step as usize).min(BUCKETS - 1)
}

/// The largest latency of a bucket, nanoseconds.
pub(crate) fn bucket_end(bucket: usize) -> u64 {
    if bucket < 8 {
        return ((bucket as u64 + 1) << 7) - 1;
    }
    let magnitude = bucket as u32 / 8 - 1 + STEP_BITS;
    let step = bucket as u64 % 8;
    ((((8 + step + 1) << (magnitude - STEP_BITS)) << 7) - 1).max(1)
}

/// The latency that `percent` of the calls did not exceed, nanoseconds; 0 without calls.
pub(crate) fn percentile(histogram: &[u32; BUCKETS], percent: f64) -> u64 {
    let calls: u64 = histogram.iter().map(|&count| u64::from(count)).sum();
    let wanted = ((percent.min(100.0) / 100.0 * calls as f64 + 0.5) as u64).max(1);
    let mut seen = 0;
    let reached = histogram.iter().position(|&count| {
        seen += u64::from(count);
        seen >= wanted
    });
    reached.map_or(0, bucket_end)
}

impl Counters {
    pub(crate) fn new(commands: usize) -> Self {
        Counters { commands: vec![CommandCounters::default(); commands], ..Counters::default() }
    }

    #[inline]
    pub(crate) fn called(&mut self, command: usize, nanos: u64, ending: Ending) {
        if ending == Ending::Waits && self.counts_ended_waits {
            return;
        }
        self.commands_processed += 1;
        self.commands[command].calls += 1;
        self.took(command, nanos, ending);
    }

    #[inline]
    pub(crate) fn note_entangled(&mut self, participants: u64) {
        self.entangled += 1;
        self.participants += participants;
    }

    /// The time of all commands. The time of a command within a script or a transaction counts once.
    #[inline]
    pub(crate) fn commands_nanos(&self) -> u64 {
        self.spent_nanos.saturating_sub(self.nested_nanos)
    }

    /// Attributes all commands, time and errors from now on to `user`.
    #[inline(always)]
    pub(crate) fn charge(&mut self, user: UserId) {
        if self.users.charged() != user {
            self.settle_users(user);
        }
    }

    /// Runs `count`, and attributes its counts to no user.
    pub(crate) fn uncharged<T>(&mut self, count: impl FnOnce(&mut Counters) -> T) -> T {
        let user = self.users.charged();
        self.charge(UserId::NOBODY);
        let result = count(self);
        self.charge(user);
        result
    }

    #[inline(never)]
    fn settle_users(&mut self, next: UserId) {
        let totals = Totals { commands: self.commands_processed, nanos: self.commands_nanos(), errors: self.error_replies };
        self.users.settle(totals, next);
    }

    /// Each user's usage since the start, or since CONFIG RESETSTAT.
    pub(crate) fn usage_by_user(&mut self) -> UsageByUser {
        self.settle_users(self.users.charged());
        self.users.sums()
    }

    /// Each user's usage since the last call.
    pub(super) fn end_period_of_users(&mut self, users: &Users) -> UsageByUser {
        self.settle_users(self.users.charged());
        self.users.end_period(users)
    }

    /// A call of EXEC. Its time follows with [`Counters::transaction_took`].
    pub(crate) fn transaction_begins(&mut self, exec: usize) {
        self.commands_processed += 1;
        self.commands[exec].calls += 1;
    }

    /// `nanos` includes the time of the transaction's commands.
    #[inline]
    pub(crate) fn transaction_took(&mut self, exec: usize, nanos: u64) {
        self.nested_nanos += nanos;
        self.took(exec, nanos, Ending::of_reply(b""));
    }

    /// A call whose client was blocked has run again.
    pub(crate) fn resumed(&mut self, command: usize, nanos: u64, ending: Ending) {
        if self.counts_ended_waits { self.called(command, nanos, ending) } else { self.took(command, nanos, ending) }
    }

    /// A blocked client gets `reply`, and its command has not run again.
    pub(crate) fn gave_up(&mut self, command: usize, reply: &[u8]) {
        if self.counts_ended_waits {
            self.called(command, 0, Ending::of_reply(reply));
        }
    }

    /// Adds time and an ending to a call that has already been counted.
    #[inline(always)]
    pub(crate) fn took(&mut self, command: usize, nanos: u64, ending: Ending) {
        self.spent_nanos += nanos;
        let counters = &mut self.commands[command];
        counters.nanos += nanos;
        counters.failed += u64::from(ending == Ending::Failed);
        if self.tracking && ending != Ending::Waits {
            let histogram = counters.histogram.get_or_insert_with(|| Box::new([0; BUCKETS]));
            let count = &mut histogram[bucket(nanos)];
            *count = count.saturating_add(1);
        }
    }

    /// Takes back a call that took `nanos`, or (`None`) a rejection. The counters may have been reset since.
    pub(crate) fn uncount(&mut self, command: usize, nanos: Option<u64>, has_failed: bool) {
        let counters = &mut self.commands[command];
        let Some(nanos) = nanos else { return counters.rejected = counters.rejected.saturating_sub(1) };
        for (count, by) in [
            (&mut self.commands_processed, 1),
            (&mut counters.calls, 1),
            (&mut counters.nanos, nanos),
            (&mut counters.failed, u64::from(has_failed)),
        ] {
            *count = count.saturating_sub(by);
        }
        counters
            .histogram
            .iter_mut()
            .map(|histogram| &mut histogram[bucket(nanos)])
            .for_each(|count| *count = count.saturating_sub(1));
    }

    /// Takes back an [`Counters::error_reply`].
    pub(crate) fn uncount_error(&mut self, reply: &[u8]) {
        self.error_replies = self.error_replies.saturating_sub(1);
        self.errors.get_mut(error_code(reply)).into_iter().for_each(|count| *count -= 1);
        self.errors.retain(|_, count| *count > 0);
    }

    /// A call that took `micros` has entered the slow log.
    pub(crate) fn was_slow(&mut self, command: usize, micros: u64) {
        let call = SlowCalls { count: 1, micros, micros_max: micros };
        self.slow.add(call);
        self.commands[command].slow.add(call);
    }

    /// A shard has run its share of a call that is counted elsewhere.
    pub(crate) fn took_part(&mut self, command: usize, nanos: u64) {
        self.spent_nanos += nanos;
        self.commands[command].nanos += nanos;
    }

    /// Counts a command's whole reply if it is an error. Each reply comes here once, on the core where it is made: not where commands or
    /// transactions pass it on.
    pub(crate) fn replied(&mut self, reply: &[u8]) {
        if Ending::of_reply(reply) == Ending::Failed {
            self.error_reply(reply);
        }
    }

    /// An error reply has been written; `reply` begins with `-`.
    pub(crate) fn error_reply(&mut self, reply: &[u8]) {
        self.error_replies += 1;
        if let Some(count) = self.errors.get_mut(error_code(reply)) {
            *count += 1;
        } else if self.errors.len() < ERROR_KINDS_MAX {
            self.errors.insert(error_code(reply).into(), 1);
        }
    }

    /// A copy without the counters per command and per user.
    pub(crate) fn totals(&self) -> Counters {
        Counters {
            connections_received: self.connections_received,
            rejected_connections: self.rejected_connections,
            commands_processed: self.commands_processed,
            net_input_bytes: self.net_input_bytes,
            net_output_bytes: self.net_output_bytes,
            error_replies: self.error_replies,
            unexpected_error_replies: self.unexpected_error_replies,
            query_buffer_limit_disconnections: self.query_buffer_limit_disconnections,
            output_buffer_limit_disconnections: self.output_buffer_limit_disconnections,
            evicted_clients: self.evicted_clients,
            reads_processed: self.reads_processed,
            writes_processed: self.writes_processed,
            turns: self.turns,
            turns_nanos: self.turns_nanos,
            sampled_cpu_nanos: None,
            hops: self.hops,
            entangled: self.entangled,
            participants: self.participants,
            exclusive_nanos: self.exclusive_nanos,
            stalled_nanos: self.stalled_nanos,
            spent_nanos: self.spent_nanos,
            nested_nanos: self.nested_nanos,
            users: Ledger::default(),
            mesh: self.mesh,
            slow: self.slow,
            commands: Vec::new(),
            errors: self.errors.clone(),
            tracking: self.tracking,
            counts_ended_waits: self.counts_ended_waits,
        }
    }

    /// CONFIG RESETSTAT.
    pub(crate) fn reset(&mut self) {
        *self = Counters {
            tracking: self.tracking,
            counts_ended_waits: self.counts_ended_waits,
            ..Counters::new(self.commands.len())
        };
    }

    /// Adds another core's counters.
    pub(crate) fn add(&mut self, other: &Counters) {
        self.connections_received += other.connections_received;
        self.rejected_connections += other.rejected_connections;
        self.commands_processed += other.commands_processed;
        self.net_input_bytes += other.net_input_bytes;
        self.net_output_bytes += other.net_output_bytes;
        self.error_replies += other.error_replies;
        self.unexpected_error_replies += other.unexpected_error_replies;
        self.query_buffer_limit_disconnections += other.query_buffer_limit_disconnections;
        self.output_buffer_limit_disconnections += other.output_buffer_limit_disconnections;
        self.evicted_clients += other.evicted_clients;
        self.reads_processed += other.reads_processed;
        self.writes_processed += other.writes_processed;
        self.turns += other.turns;
        self.turns_nanos += other.turns_nanos;
        self.hops += other.hops;
        self.entangled += other.entangled;
        self.stalled_nanos += other.stalled_nanos;
        self.mesh.add(&other.mesh);
        self.slow.add(other.slow);
        for (mine, theirs) in self.commands.iter_mut().zip(&other.commands) {
            mine.calls += theirs.calls;
            mine.nanos += theirs.nanos;
            mine.rejected += theirs.rejected;
            mine.failed += theirs.failed;
            mine.slow.add(theirs.slow);
            if let Some(theirs) = &theirs.histogram {
                let mine = mine.histogram.get_or_insert_with(|| Box::new([0; BUCKETS]));
                mine.iter_mut().zip(theirs.iter()).for_each(|(a, b)| *a = a.saturating_add(*b));
            }
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }
}

/// The first word of an error reply; `ERR` if that is its only word, or too long for a code.
pub(super) fn error_code(reply: &[u8]) -> &[u8] {
    let text = reply.strip_prefix(b"-").unwrap_or(reply);
    text.iter().take(ERROR_CODE_BYTES_MAX + 1).position(|&b| b == b' ').map_or(b"ERR", |end| &text[..end])
}

const ERROR_CODE_BYTES_MAX: usize = 30;

/// Maximum number of distinct error codes counted. A limit is needed because scripts can make up codes.
const ERROR_KINDS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_cover_their_latencies_in_order() {
        let mut last = 0;
        for shift in 0..34 {
            for nanos in [1u64 << shift, (1u64 << shift) * 5 / 4, (1u64 << shift) * 7 / 4] {
                let index = bucket(nanos);
                assert!(index >= last);
                if index < BUCKETS - 1 {
                    assert!(bucket_end(index) >= nanos, "{nanos} in {index} ends at {}", bucket_end(index));
                    assert!(index == 0 || bucket_end(index - 1) < nanos, "{nanos} in {index}");
                }
                last = index;
            }
        }
    }
}
