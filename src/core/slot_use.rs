//! Per-slot CPU time and traffic of the commands run on this core (`cluster-slot-stats-enabled`, shown by CLUSTER SLOT-STATS).

use kvshard::Args;
use kvshard::keyspace::slot::{SLOTS, SlotId};

#[derive(Clone, Copy, Default)]
pub(crate) struct SlotUse {
    pub nanos: u64,
    /// Bytes of requests.
    pub bytes_in: u64,
    /// Bytes of replies, and of messages to subscribers of shard channels.
    pub bytes_out: u64,
}

impl SlotUse {
    pub(crate) fn add(&mut self, other: &SlotUse) {
        self.nanos += other.nanos;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }
}

/// By slot. Empty until there is anything to count.
#[derive(Default)]
pub(crate) struct SlotUses(Vec<SlotUse>);

impl SlotUses {
    pub(crate) fn add(&mut self, slot: SlotId, used: &SlotUse) {
        self.0.resize(usize::from(SLOTS), SlotUse::default());
        self.0[usize::from(slot.0)].add(used);
    }

    pub(crate) fn of(&self, slot: SlotId) -> SlotUse {
        self.0.get(usize::from(slot.0)).copied().unwrap_or_default()
    }

    /// Resets the counters of the slots for which `is_new` holds.
    pub(crate) fn reset(&mut self, is_new: impl Fn(SlotId) -> bool) {
        self.0.iter_mut().zip(0..).filter(|(_, slot)| is_new(SlotId(*slot))).for_each(|(used, _)| *used = SlotUse::default());
    }
}

/// Length of a command in RESP, as clients send it, bytes.
pub(crate) fn request_bytes(args: Args<'_>) -> u64 {
    let line = |number: usize| 4 + number.checked_ilog10().unwrap_or(0) as usize;
    (line(args.len()) + args.iter().map(|arg| line(arg.len()) + arg.len() + 2).sum::<usize>()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::command::ArgsBuf;

    #[test]
    fn requests_are_as_long_as_clients_send_them() {
        for words in [&["GET", "key"][..], &["SET", "", "value of 10"], &["a"; 100]] {
            let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
            let mut sent = Vec::new();
            kvshard::effects::write_command(&mut sent, words.iter().copied());
            assert_eq!(request_bytes(ArgsBuf::from_slices(&words).args()), sent.len() as u64);
        }
    }
}
