//! The statistics, slow log entries and monitor lines of a script that may be rolled back. If it runs again, each must appear
//! only once.

use crate::core::counters::Counters;
use crate::core::registry::Registered;
use crate::observe::slowlog::SlowEntry;
use kvshard::Args;
use kvshard::command::ArgsBuf;
use kvshard::shard::Stats;
use std::collections::VecDeque;

/// The most commands that are tracked, as a script may run forever. Further commands are counted and shown at once, and a
/// rollback does not undo that.
const COMMANDS_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct Tentative {
    calls: Vec<CountedCall>,
    /// The commands that monitors have yet to be shown, each with its database.
    unshown: Vec<(u32, &'static Registered, ArgsBuf)>,
    /// The latest entries for the slow log, which gets them when the script ends.
    slow: VecDeque<SlowEntry>,
    /// The statistics of the script's shard before it began.
    pub stats: Stats,
}

/// What one command has added to the counters.
struct CountedCall {
    command: Option<usize>,
    /// The command's duration. `None`: it was rejected.
    nanos: Option<u64>,
    error: Option<Box<[u8]>>,
}

impl Tentative {
    /// Notes a command that was counted with this `reply`.
    #[inline]
    pub(crate) fn count(&mut self, command: Option<&Registered>, nanos: Option<u64>, reply: &[u8]) {
        if self.calls.len() < COMMANDS_MAX {
            self.calls.push(CountedCall {
                command: command.map(|command| command.index),
                nanos,
                error: reply.starts_with(b"-").then(|| reply.into()),
            });
        }
    }

    /// Keeps a command for monitors. False: there are too many.
    pub(crate) fn show_later(&mut self, db: u32, command: &'static Registered, args: Args<'_>) -> bool {
        self.unshown.push((db, command, args.to_buf()));
        self.unshown.len() < COMMANDS_MAX
    }

    pub(crate) fn take_unshown(&mut self) -> Vec<(u32, &'static Registered, ArgsBuf)> {
        std::mem::take(&mut self.unshown)
    }

    #[cold]
    pub(crate) fn log_later(&mut self, entry: SlowEntry) {
        if self.slow.len() == COMMANDS_MAX {
            self.slow.pop_front();
        }
        self.slow.push_back(entry);
    }

    pub(crate) fn take_slow(&mut self) -> VecDeque<SlowEntry> {
        std::mem::take(&mut self.slow)
    }

    /// Takes the script's commands out of the counters.
    pub(crate) fn take_back(&mut self, counters: &mut Counters) {
        for CountedCall { command, nanos, error } in self.calls.drain(..) {
            command.into_iter().for_each(|command| counters.uncount(command, nanos, error.is_some()));
            error.into_iter().for_each(|error| counters.uncount_error(&error));
        }
    }
}
