//! Conditions on a key's string value (SET's options IFEQ, IFNE, IFDEQ and IFDNE), and the related commands DELEX, DELIFEQ and
//! DIGEST.
//!
//! A digest is the XXH3 hash of the string in 16 hexadecimal digits. It lets a client compare a long string without sending it.

use super::{StringBuffer, is_string, string_bytes};
use crate::command::{
    AclCategory, Arg, ArgFlags, ArgKind, Args, Command, Flags, Group, InvalidKeys, KeyAccess, KeySpec, KeyUse, Spec,
};
use crate::error::{CommandResult, Error};
use crate::exec::{Exec, ShardCommand};
use crate::keyspace::{Key, Value};
use crate::reply::Reply;
use crate::settings::NotifyFlags;
use crate::undo::reported;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Comparison {
    Equal,
    Different,
    EqualDigest,
    DifferentDigest,
}

/// What a key's string must be for a command to change the key.
#[derive(Clone, Copy)]
pub(super) struct Condition<'a> {
    comparison: Comparison,
    operand: &'a [u8],
}

impl<'a> Condition<'a> {
    /// The options' arguments, for COMMAND DOCS.
    pub(crate) const ARGS: [Arg; 4] = [
        Arg::new("ifeq-value", ArgKind::String).token("IFEQ"),
        Arg::new("ifne-value", ArgKind::String).token("IFNE"),
        Arg::new("ifdeq-digest", ArgKind::String).token("IFDEQ"),
        Arg::new("ifdne-digest", ArgKind::String).token("IFDNE"),
    ];

    /// Reads IFEQ, IFNE, IFDEQ or IFDNE at argument `at`, and the operand that follows. `earlier` is the command's previous such
    /// option, which may only be repeated in the same form.
    pub(crate) fn parse(a: Args<'a>, at: usize, earlier: Option<Condition<'_>>) -> Option<Self> {
        let condition = Condition { comparison: comparison(a.get(at)?)?, operand: a.get(at + 1)? };
        earlier.is_none_or(|earlier| earlier.comparison == condition.comparison).then_some(condition)
    }

    /// Whether the value meets the condition. A key that does not exist differs from every string.
    pub(crate) fn is_met_by(self, value: Option<Value<'_>>) -> Result<bool, Error> {
        let wants_equal = matches!(self.comparison, Comparison::Equal | Comparison::EqualDigest);
        let Some(value) = value else { return Ok(!wants_equal) };
        let mut buffer = StringBuffer::default();
        let bytes = string_bytes(value, &mut buffer)?;
        let is_equal = match self.comparison {
            Comparison::Equal | Comparison::Different => bytes == self.operand,
            Comparison::EqualDigest | Comparison::DifferentDigest if self.operand.len() != DIGEST_LEN => {
                return Err(Error::Text("ERR must be exactly 16 hexadecimal characters"));
            }
            Comparison::EqualDigest | Comparison::DifferentDigest => {
                digest_of(bytes).as_bytes().eq_ignore_ascii_case(self.operand)
            }
        };
        Ok(is_equal == wants_equal)
    }
}

fn comparison(word: &[u8]) -> Option<Comparison> {
    let words = [
        ("ifeq", Comparison::Equal),
        ("ifne", Comparison::Different),
        ("ifdeq", Comparison::EqualDigest),
        ("ifdne", Comparison::DifferentDigest),
    ];
    words.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, comparison)| comparison)
}

/// Whether any argument from position `from` on is the name of a condition: then the command reads the key's value.
pub(super) fn names_condition(a: Args<'_>, from: usize) -> bool {
    a.from(from).iter().any(|arg| comparison(arg).is_some())
}

const DIGEST_LEN: usize = 16;

fn digest_of(bytes: &[u8]) -> String {
    format!("{:016x}", xxh3_64(bytes))
}

pub(crate) static DIGEST: ShardCommand = Command {
    spec: Spec {
        name: "digest",
        group: Group::String,
        since: "8.4.0",
        summary: "Returns the XXH3 hash of a string in hexadecimal digits.",
        complexity: "O(N) with N bytes",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RO.with(KeyAccess::ACCESS))],
        args: &[Arg::new("key", ArgKind::Key(0))],
        ..Spec::DEFAULT
    },
    run: digest,
};

fn digest(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    match x.get(&x.key(a.at(1))) {
        None => r.null(),
        Some(value) => r.bulk(digest_of(string_bytes(value, &mut StringBuffer::default())?).as_bytes()),
    }
    Ok(())
}

pub(crate) static DELEX: ShardCommand = Command {
    spec: Spec {
        name: "delex",
        group: Group::String,
        since: "8.4.0",
        summary: "Deletes a key if its string, or the digest of it, is or is not the given one.",
        complexity: "O(1) for IFEQ and IFNE, O(N) for IFDEQ and IFDNE with N bytes",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RW.with(KeyAccess::DELETE).with(KeyAccess::VARIABLE_FLAGS))],
        find_keys: Some(delex_keys),
        args: &[
            Arg::new("key", ArgKind::Key(0)),
            Arg::new("condition", ArgKind::OneOf(&Condition::ARGS)).flags(ArgFlags::OPTIONAL),
        ],
        before_image: Some(reported),
        ..Spec::DEFAULT
    },
    run: delex,
};

/// Finds the key, and marks it as also read if there is a condition.
fn delex_keys(a: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    let access = if names_condition(a, 2) { KeyAccess::RW } else { KeyAccess::RM };
    out.push(KeyUse { index: 1, access: access.with(KeyAccess::DELETE) });
    Ok(())
}

fn delex(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let is_met = match a.len() {
        2 => true,
        4 => match x.get(&key) {
            None => false,
            Some(value) if is_string(value) => {
                let condition = Condition::parse(a, 2, None);
                let condition = condition.ok_or(Error::Text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
                condition.is_met_by(x.looked_up(&key))?
            }
            Some(_) => return Err(Error::Text("ERR Key should be of string type if conditions are specified")),
        },
        _ => return Err(Error::wrong_arity("delex")),
    };
    delete_if(x, &key, is_met, r);
    Ok(())
}

pub(crate) static DELIFEQ: ShardCommand = Command {
    spec: Spec {
        name: "delifeq",
        group: Group::String,
        since: "9.0.0",
        summary: "Deletes a key if its string is the given one.",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        acl: AclCategory::STRING,
        keys: &[KeySpec::one(1, KeyAccess::RM.with(KeyAccess::DELETE))],
        args: &[Arg::new("key", ArgKind::Key(0)), Arg::new("value", ArgKind::String)],
        before_image: Some(reported),
        inspects_old_value: true,
        ..Spec::DEFAULT
    },
    run: delifeq,
};

fn delifeq(x: &mut Exec<'_>, a: Args<'_>, r: &mut Reply<'_>) -> CommandResult {
    let key = x.key(a.at(1));
    let is_met = Condition { comparison: Comparison::Equal, operand: a.at(2) }.is_met_by(x.get(&key))?;
    delete_if(x, &key, is_met, r);
    Ok(())
}

/// Deletes the key if `is_met`, and answers how many keys were deleted. Files and replicas get a DEL, which older servers know.
fn delete_if(x: &mut Exec<'_>, key: &Key<'_>, is_met: bool, r: &mut Reply<'_>) {
    let deleted = is_met && x.delete(key);
    if deleted {
        x.changed(key);
        x.event(NotifyFlags::GENERIC, "del", key);
        x.effect(&[b"DEL", key.bytes]);
    }
    r.integer(deleted.into());
}

#[cfg(test)]
mod tests {
    use crate::family::testing::Session;

    #[test]
    fn digests_are_those_of_redis() {
        let mut s = Session::new();
        s.check(&[
            ("DIGEST k", "$-1"),
            ("SET k \"\"", "+OK"),
            ("DIGEST k", "$16 2d06800538d394c2"),
            ("SET k 12345", "+OK"),
            ("SET j 012345", "+OK"),
            ("SETRANGE j 0 \"\"", ":6"),
            ("RPUSH l a", ":1"),
            ("DIGEST l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ]);
        assert_ne!(s.run("DIGEST k"), s.run("DIGEST j"));
        s.check(&[("GETRANGE k 0 -1", "$5 12345"), ("APPEND e 1234", ":4"), ("APPEND e 5", ":5")]);
        assert_eq!(s.run("DIGEST k"), s.run("DIGEST e"), "an integer has the digest of its digits");
    }

    #[test]
    fn set_under_a_condition() {
        let mut s = Session::new();
        s.check(&[
            ("SET k v IFEQ v", "$-1"),
            ("SET k v IFDEQ x", "$-1"),
            ("SET k v IFDNE x", "+OK"),
            ("SET k w IFEQ x", "$-1"),
            ("SET k w ifeq v", "+OK"),
            ("SET k x IFNE w GET", "$1 w"),
            ("SET k x IFNE v GET", "$1 w"),
            ("GET k", "$1 x"),
            ("SET k 5 IFDEQ x", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET k 5 IFDNE x GET", "-ERR must be exactly 16 hexadecimal characters"),
            ("SET k 5 IFDNE ghijklmnopqrstuv", "+OK"),
            ("SET k 6 IFEQ 5 IFEQ 5 EX 10", "+OK"),
            ("SET k 6 IFEQ 5 IFNE 5", "-ERR syntax error"),
            ("SET k 6 IFEQ 5 NX", "-ERR syntax error"),
            ("SET k 6 XX IFEQ 5", "-ERR syntax error"),
            ("SET k 6 IFEQ", "-ERR syntax error"),
            ("RPUSH l a", ":1"),
            ("SET l 6 IFNE 5", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("SET e \"\"", "+OK"),
            ("SET e 1 IFDEQ 2D06800538D394C2", "+OK"),
        ]);
    }

    #[test]
    fn delete_under_a_condition() {
        let mut s = Session::new();
        s.check(&[
            ("DELEX k", ":0"),
            ("DELEX k IFNE v", ":0"),
            ("DELEX k IFEQ", "-ERR wrong number of arguments for 'delex' command"),
            ("DELEX k IFEQ a b", "-ERR wrong number of arguments for 'delex' command"),
            ("SET k \"\"", "+OK"),
            ("DELEX k IF a", "-ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
            ("DELEX k IFDEQ a", "-ERR must be exactly 16 hexadecimal characters"),
            ("DELEX k IFEQ a", ":0"),
            ("DELEX k ifdne 2d06800538d394c2", ":0"),
            ("DELEX k ifdeq 2d06800538d394c2", ":1"),
            ("SET k 5", "+OK"),
            ("DELIFEQ k 6", ":0"),
            ("DELIFEQ k 5", ":1"),
            ("DELIFEQ k 5", ":0"),
            ("RPUSH l a", ":1"),
            ("DELEX l IFEQ a", "-ERR Key should be of string type if conditions are specified"),
            ("DELIFEQ l a", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
            ("DELEX l", ":1"),
        ]);
    }
}
