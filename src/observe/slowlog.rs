//! The logs of the last commands that were notable: the slow log, and those of commands with large requests and with large replies.

use kvshard::Args;
use std::collections::VecDeque;

/// Why a command is logged. There is a log for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reason {
    Slow,
    LargeRequest,
    LargeReply,
}

pub(crate) const REASONS: usize = 3;

#[derive(Clone, Debug)]
pub(crate) struct SlowEntry {
    pub reason: Reason,
    pub id: u64,
    /// Seconds since 1970.
    pub at: i64,
    /// What makes the command notable: how long it took in microseconds, or how many bytes it had.
    pub amount: u64,
    pub args: Vec<Vec<u8>>,
    /// The number of arguments before they were shortened, with the command's name.
    pub arg_count: usize,
    pub address: String,
    pub client_name: Vec<u8>,
    /// The same command's entry in the next log.
    pub also: Option<Box<SlowEntry>>,
}

#[derive(Default)]
pub(crate) struct SlowLog {
    entries: VecDeque<SlowEntry>,
    /// In microseconds or bytes.
    threshold: i64,
    max: usize,
}

impl SlowLog {
    /// A `threshold` below 0 switches the log off; 0 logs every command. Entries that are not among the newest `max` of all
    /// cores are dropped; ids have no gaps over all cores, and `next_id` is the next one.
    pub(crate) fn configure(&mut self, threshold: i64, max: usize, next_id: u64) {
        let kept = max.min(self.max) as u64;
        self.entries.retain(|entry| entry.id.saturating_add(kept) >= next_id);
        (self.threshold, self.max) = (threshold, max);
    }

    /// The smallest amount for which a command is logged; `u64::MAX` if the log is off.
    pub(crate) fn least(&self) -> u64 {
        u64::try_from(self.threshold).ok().filter(|_| self.max > 0).unwrap_or(u64::MAX)
    }

    #[inline]
    pub(crate) fn wants(&self, amount: u64) -> bool {
        self.threshold >= 0 && amount >= self.threshold as u64 && self.max > 0
    }

    pub(crate) fn add(&mut self, entry: SlowEntry) {
        self.entries.push_front(entry);
        self.entries.truncate(self.max);
    }

    /// Newest first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &SlowEntry> {
        self.entries.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

/// A command's arguments, shortened as the slow log keeps them.
pub(crate) fn shortened(args: Args<'_>, args_max: usize, arg_bytes_max: usize) -> Vec<Vec<u8>> {
    let kept = if args.len() > args_max { args_max - 1 } else { args.len() };
    let mut out: Vec<Vec<u8>> = args
        .iter()
        .take(kept)
        .map(|arg| {
            if arg.len() <= arg_bytes_max {
                return arg.to_vec();
            }
            let more = format!("... ({} more bytes)", arg.len() - arg_bytes_max);
            [&arg[..arg_bytes_max], more.as_bytes()].concat()
        })
        .collect();
    if kept < args.len() {
        out.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    out
}

#[cfg(test)]
impl SlowEntry {
    pub(crate) fn of(reason: Reason, id: u64) -> SlowEntry {
        SlowEntry {
            reason,
            id,
            at: 0,
            amount: 1,
            args: Vec::new(),
            arg_count: 0,
            address: String::new(),
            client_name: Vec::new(),
            also: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two cores log in turn. Entries dropped when the log became shorter do not come back when it becomes longer.
    #[test]
    fn a_log_made_shorter_drops_what_is_older_on_all_cores() {
        let mut cores = [SlowLog::default(), SlowLog::default()];
        cores.iter_mut().for_each(|log| log.configure(0, 100, 0));
        for id in 0..20 {
            let entry = SlowEntry::of(Reason::Slow, id);
            cores[(id % 2) as usize].add(entry);
        }
        for max in [3, 100] {
            cores.iter_mut().for_each(|log| log.configure(0, max, 20));
            let ids = cores.each_ref().map(|log| log.entries().map(|entry| entry.id).collect::<Vec<_>>());
            assert_eq!(ids, [vec![18], vec![19, 17]]);
        }
    }
}
