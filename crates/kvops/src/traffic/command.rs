//! A recorded command, and the commands that are neither stored whole nor replayed.
//!
//! The recorder applies [`without_secrets`] to all that it stores. A replay trusts no file, and applies it again.

use sha1::{Digest, Sha1};

/// A command's name and arguments. There is at least one word.
pub(super) type Words = Vec<Vec<u8>>;

/// The settings of the recorded server that a recording keeps, and that a replay gives to its own servers.
pub(super) const SETTINGS: [&str; 8] = [
    "databases",
    "appendonly",
    "appendfsync",
    "maxmemory",
    "maxmemory-policy",
    "notify-keyspace-events",
    "proto-max-bulk-len",
    "io-threads",
];

/// Commands that carry passwords, reach other servers or files, or need replicas or a cluster. A replay also leaves out all that
/// its servers call administrative.
const WITHHELD: &str = "acl asking auth backup bgrewriteaof bgsave cluster clusterscan config debug failover migrate module \
    monitor psync readonly readwrite replconf replicaof save sentinel shutdown slaveof sync wait waitaof";

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Command {
    /// Since the recording began, on a steady clock.
    pub at_us: u64,
    /// The server's time.
    pub unix_us: u64,
    /// Stands for a connection until an entry closes it.
    pub client: u16,
    /// The connection's database; for SELECT, the new one.
    pub database: u32,
    /// The client seems to have sent it together with the command before.
    pub is_pipelined: bool,
    /// The connection's protocol before the command.
    pub is_resp3: bool,
    pub words: Words,
    /// For EVALSHA of a script whose text the recorder has not seen: the commands that the script has run.
    pub inner: Vec<Words>,
}

/// Whether the word at this position is `name`, in any case.
pub(super) fn is(words: &[Vec<u8>], position: usize, name: &str) -> bool {
    words.get(position).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether the command's name is one of these, which are divided by spaces.
pub(super) fn is_among(words: &[Vec<u8>], names: &str) -> bool {
    names.split(' ').any(|name| is(words, 0, name))
}

pub(super) fn words_of(words: &[&str]) -> Words {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

pub(super) fn number<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

pub(super) fn is_withheld(words: &[Vec<u8>]) -> bool {
    is_among(words, WITHHELD)
}

/// Leaves only the name of a withheld command, and takes the login out of HELLO.
pub(super) fn without_secrets(mut words: Words) -> Words {
    if is_withheld(&words) {
        words.truncate(1);
    } else if is(&words, 0, "hello") {
        // What is malformed may have a password in any place.
        let name = match words.len() {
            4 | 7 if is(&words, 2, "setname") => words[2..4].to_vec(),
            7 if is(&words, 2, "auth") && is(&words, 5, "setname") => words[5..].to_vec(),
            _ => Vec::new(),
        };
        words.truncate(if is(&words, 1, "2") || is(&words, 1, "3") { 2 } else { 1 });
        if words.len() == 2 {
            words.extend(name);
        }
    }
    words
}

/// The keys of a call of a script or a function. `None`: it is another command.
pub(super) fn declared_keys(words: &[Vec<u8>]) -> Option<&[Vec<u8>]> {
    let [_, _, count, rest @ ..] = words else { return None };
    is_among(words, "eval evalsha eval_ro evalsha_ro fcall fcall_ro")
        .then(|| &rest[..number::<usize>(count).unwrap_or(0).min(rest.len())])
}

/// The text of the script that the command runs or loads.
pub(super) fn script_text(words: &[Vec<u8>]) -> Option<&[u8]> {
    let position =
        if is(words, 0, "script") && is(words, 1, "load") { 2 } else { is_among(words, "eval eval_ro").then_some(1)? };
    words.get(position).map(Vec::as_slice)
}

/// The hash by which the command calls a script, in lower case.
pub(super) fn called_hash(words: &[Vec<u8>]) -> Option<Vec<u8>> {
    let hash = words.get(1).filter(|hash| hash.len() == 40 && is_among(words, "evalsha evalsha_ro"))?;
    Some(hash.to_ascii_lowercase())
}

pub(super) fn hash_of(script: &[u8]) -> Vec<u8> {
    hex::encode(Sha1::digest(script)).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_left() {
        for (line, left) in [
            ("AUTH ann secret", "AUTH"),
            ("hello 3 AUTH ann secret", "hello 3"),
            ("HELLO 3 auth ann secret setname web", "HELLO 3 setname web"),
            ("HELLO 2 SETNAME web AUTH ann secret", "HELLO 2 SETNAME web"),
            ("HELLO 3 AUTH setname secret", "HELLO 3"),
            ("HELLO secret", "HELLO"),
            ("Migrate h 1 k 0 5 AUTH2 ann secret", "Migrate"),
            ("ACL SETUSER ann >secret", "ACL"),
            ("CONFIG SET masterauth secret", "CONFIG"),
            ("SET auth 1", "SET auth 1"),
        ] {
            let words = words_of(&line.split(' ').collect::<Vec<_>>());
            assert_eq!(without_secrets(words).join(&b' '), left.as_bytes());
        }
    }
}
