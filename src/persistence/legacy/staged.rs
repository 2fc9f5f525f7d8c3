//! Reads a long RESTORE that a segment of format 2 holds in slices. Other commands may stand between the slices.
//!
//! ```text
//! EVAL <APPEND>  1 <staging key> <slice>                 as often as needed
//! EVAL <RESTORE> 2 <staging key> <key> <ttl> <options>   where the RESTORE would stand
//! ```
//!
//! The scripts are for redis-server. kvcore joins the slices while it reads the file, and never has the staging key. No client's
//! command can be mistaken for one of these, as scripts are logged by their effects.

use hashbrown::HashMap;
use kvshard::Args;
use kvshard::effects::write_command;

/// Part of the file format.
const APPEND: &[u8] = b"redis.call('APPEND', KEYS[1], ARGV[1]) redis.call('EXPIRE', KEYS[1], 60)";
const RESTORE: &[u8] = b"redis.call('RESTORE', KEYS[2], ARGV[1], redis.call('GETDEL', KEYS[1]), unpack(ARGV, 2))";

/// Turns the staged commands of one file into RESTOREs again.
#[derive(Default)]
pub(crate) struct Joiner {
    /// By staging key.
    payloads: HashMap<Vec<u8>, Vec<u8>>,
}

impl Joiner {
    /// Takes a command of the file, and appends to `out` the RESTORE that it completes, if any. False: it is no staged command.
    /// If slices are missing, that RESTORE fails at its checksum, as it would on redis-server.
    pub(crate) fn takes(&mut self, args: Args<'_>, out: &mut Vec<u8>) -> bool {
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
    use super::*;
    use kvshard::command::ArgsBuf;

    fn takes(joiner: &mut Joiner, words: &[&[u8]], out: &mut Vec<u8>) -> bool {
        joiner.takes(ArgsBuf::from_slices(words).args(), out)
    }

    #[test]
    fn slices_are_joined_also_among_those_of_an_unfinished_restore() {
        let (mut joiner, mut out, mut expected) = (Joiner::default(), Vec::new(), Vec::new());
        for (staging_key, slice) in [(b"a", b"pay-"), (b"b", b"lost"), (b"a", b"load")] {
            assert!(takes(&mut joiner, &[b"EVAL", APPEND, b"1", staging_key, slice], &mut out) && out.is_empty());
        }
        assert!(takes(&mut joiner, &[b"EVAL", RESTORE, b"2", b"a", b"k", b"5", b"REPLACE"], &mut out));
        write_command(&mut expected, ArgsBuf::from_line("RESTORE k 5 pay-load REPLACE").args().iter());
        assert_eq!(out, expected);
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        for words in [&[&b"EVAL"[..], APPEND, b"0"][..], &[b"EVAL", RESTORE, b"0"], &[b"SADD", APPEND, b"1", b"k", b"v"]] {
            assert!(!takes(&mut Joiner::default(), words, &mut Vec::new()));
        }
    }
}
