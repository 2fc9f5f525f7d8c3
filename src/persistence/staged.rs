//! The form in which a segment holds a long RESTORE: slices of its payload, between which other commands may stand, and then a
//! short command that restores the key. So no other write has to wait until the whole value is on disk.
//!
//! ```text
//! EVAL <APPEND>  1 <staging key> <slice>                 as often as needed
//! EVAL <RESTORE> 2 <staging key> <key> <ttl> <options>   where the RESTORE would stand
//! ```
//!
//! The scripts are for redis-server. kvcore joins the slices while it reads the file, and never has the staging key. No client's
//! command can be mistaken for one of these, as scripts are logged by their effects.

use hashbrown::HashMap;
use kvshard::command::ArgsBuf;
use kvshard::effects::{Effect, Shared, write_command};
use kvshard::keyspace::slot::SlotId;
use kvshard::{Args, Effects};
use std::ops::Range;

/// Part of the file format. The key expires, because a crash may leave slices that no RESTORE follows.
const APPEND: &[u8] = b"redis.call('APPEND', KEYS[1], ARGV[1]) redis.call('EXPIRE', KEYS[1], 60)";
const RESTORE: &[u8] = b"redis.call('RESTORE', KEYS[2], ARGV[1], redis.call('GETDEL', KEYS[1]), unpack(ARGV, 2))";

/// Few in tests, so that the simulated node has several slices.
const SLICE_BYTES: usize = if cfg!(test) { 24 } else { 128 << 10 };
/// The payload's position in `RESTORE key ttl payload [options]`.
const PAYLOAD_AT: usize = 3;
/// Options may be repeated without end, but Lua's `unpack` has a limit.
const ARGS_MAX: usize = 100;

/// A long RESTORE, divided for a segment.
pub struct Staged {
    pub slot: SlotId,
    pub slices: Slices,
    /// The command that stands for the RESTORE once all slices are in the segment.
    pub last: ArgsBuf,
}

/// Yields the commands that put a payload into a segment, one at a time.
#[derive(Clone)]
pub struct Slices {
    db: usize,
    staging_key: String,
    /// The RESTORE in RESP, and the place in it of the bytes that are still to come.
    restore: Shared,
    rest: Range<usize>,
}

impl Staged {
    /// Divides the effect of a RESTORE; `None` if it is to be logged as it is. No other one in the segment may have this `id`.
    /// Takes up to some milliseconds.
    pub fn of(effect: Effect<'_>, id: &str) -> Option<Staged> {
        let (restore, mut ranges) = (effect.shared?.clone(), Vec::new());
        let args = Some(effect.args(&mut ranges)).filter(|args| (PAYLOAD_AT + 1..=ARGS_MAX).contains(&args.len()))?;
        let slot = SlotId::of_key(args.at(1));
        // A node of a cluster must not get a key of a foreign slot.
        let tag = (0u32..).find(|&tag| SlotId::of_key(itoa::Buffer::new().format(tag).as_bytes()) == slot)?;
        let staging_key = format!("kvcore:restoring:{{{tag}}}:{id}");
        let mut last = ArgsBuf::from_slices(&[b"EVAL", RESTORE, b"2", staging_key.as_bytes(), args.at(1), args.at(2)]);
        args.from(PAYLOAD_AT + 1).iter().for_each(|option| last.push(option));
        let (start, end) = ranges[PAYLOAD_AT];
        Some(Staged { slot, slices: Slices { db: effect.db, staging_key, restore, rest: start as usize..end as usize }, last })
    }
}

impl Iterator for Slices {
    type Item = Effects;

    fn next(&mut self) -> Option<Effects> {
        let (slice, mut effects) = (self.restore[self.rest.clone()].chunks(SLICE_BYTES).next()?, Effects::default());
        self.rest.start += slice.len();
        effects.push(self.db, None, [&b"EVAL"[..], APPEND, b"1", self.staging_key.as_bytes(), slice].into_iter());
        Some(effects)
    }
}

/// Turns the staged commands of one file into RESTOREs again.
#[derive(Default)]
pub struct Joiner {
    /// By staging key.
    payloads: HashMap<Vec<u8>, Vec<u8>>,
}

impl Joiner {
    /// Takes a command of the file, and appends to `out` the RESTORE that it completes, if any. False: it is no staged command.
    /// If slices are missing, that RESTORE fails at its checksum, as it would on redis-server.
    pub fn takes(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        match (args.at(0), args.get(1), args.len()) {
            (b"EVAL", Some(APPEND), 5) => self.payloads.entry(args.at(3).to_vec()).or_default().extend_from_slice(args.at(4)),
            (b"EVAL", Some(RESTORE), 6..) => {
                let payload = self.payloads.remove(args.at(3)).unwrap_or_default();
                let mut words = vec![&b"RESTORE"[..], args.at(4), args.at(5), &payload];
                words.extend(args.from(6).iter());
                write_command(out, words.into_iter());
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::segment::testing::groups;
    use super::*;

    fn staged(line: &str, id: &str) -> Option<Staged> {
        let mut effects = groups(&[&[(3, line)]]);
        effects.share_last(SLICE_BYTES);
        Staged::of(effects.iter().next()?, id)
    }

    #[test]
    fn slices_are_joined_also_among_those_of_an_unfinished_restore() {
        for (key, options) in [("k", ""), ("}{", " REPLACE ABSTTL"), ("{}", " FREQ 3")] {
            let line = |byte: &str| format!("RESTORE {key} 5 {}!{options}", byte.repeat(2 * SLICE_BYTES));
            let [Some(whole), Some(unfinished)] = ["a", "b"].map(|id| staged(&line(id), id)) else { panic!("both are long") };
            assert_eq!(SlotId::of_key(whole.slices.staging_key.as_bytes()), SlotId::of_key(key.as_bytes()));
            let slices: Vec<Effects> = whole.slices.zip(unfinished.slices).flat_map(<[Effects; 2]>::from).collect();
            let (mut joiner, mut out) = (Joiner::default(), Vec::new());
            for slice in slices.iter().flat_map(Effects::iter) {
                assert!(slice.db == 3 && joiner.takes(slice.args(&mut Vec::new()), &mut out) && out.is_empty());
            }
            assert!(slices.len() == 6 && joiner.takes(whole.last.args(), &mut out));
            assert_eq!(out, whole_command(&line("a")));
        }
    }

    fn whole_command(line: &str) -> Vec<u8> {
        let mut resp = Vec::new();
        write_command(&mut resp, ArgsBuf::from_line(line).args().iter());
        resp
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        assert!(staged(&format!("DEL {}", "k".repeat(SLICE_BYTES)), "").is_none(), "the effect of a RESTORE into the past");
        assert!(staged(&format!("RESTORE k 0 payload{}", " REPLACE".repeat(ARGS_MAX)), "").is_none());
        for words in [&[&b"EVAL"[..], APPEND, b"0"][..], &[b"EVAL", RESTORE, b"0"], &[b"SADD", APPEND, b"1", b"k", b"v"]] {
            assert!(!Joiner::default().takes(ArgsBuf::from_slices(words).args(), &mut Vec::new()));
        }
    }
}
