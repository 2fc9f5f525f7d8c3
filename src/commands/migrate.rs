//! MIGRATE: moves keys to another node.
//!
//! The command holds its keys from before they are read until the other node has them, like a transaction over several shards, so
//! no client sees a key on both nodes or on neither. Other clients are served meanwhile.

use crate::core::command::{Action, Call, NodeCommand};
use crate::exchange::peers::MovedKeys;
use kvmachine::Address;
use kvshard::command::{AclCategory, Arg, ArgFlags, ArgKind, Command, InvalidKeys, KeyAccess, KeyUse};
use kvshard::number::parse_i64;
use kvshard::{Args, Error, Flags, Group, KeySpec, Reply, Route, Spec};

pub(crate) static COMMANDS: &[&NodeCommand] = &[&MIGRATE];

/// Where the options begin.
const OPTIONS_AT: usize = 6;
const TIMEOUT_MS: i64 = 1000;

const MOVED: KeyAccess = KeyAccess::RW.with(KeyAccess::ACCESS).with(KeyAccess::DELETE);

const AUTH2: Arg = Arg::new(
    "username_password",
    ArgKind::Block(&[Arg::new("username", ArgKind::String), Arg::new("password", ArgKind::String)]),
)
.renamed("auth2")
.token("AUTH2")
.since("6.0.0");

static MIGRATE: NodeCommand = Command {
    spec: Spec {
        name: "migrate",
        group: Group::Generic,
        since: "2.6.0",
        summary: "Moves keys to another node.",
        complexity: "This command actually executes a DUMP+DEL in the source instance, and a RESTORE in the target instance. See the pages of these \
                     commands for time complexity. Also an O(N) data transfer between the two instances is performed.",
        arity: -6,
        flags: Flags::WRITE,
        acl: AclCategory::KEYSPACE.with(AclCategory::DANGEROUS),
        keys: &[KeySpec::one(3, MOVED), KeySpec::range_after("KEYS", -2, MOVED.with(KeyAccess::INCOMPLETE))],
        find_keys: Some(moved_keys),
        route: Route::Node,
        is_secret: Some(is_secret),
        tips: &["nondeterministic_output"],
        args: &[
            Arg::new("host", ArgKind::String),
            Arg::new("port", ArgKind::Integer),
            Arg::new(
                "key_or_empty_string",
                ArgKind::OneOf(&[
                    Arg::new("key", ArgKind::Key(0)),
                    Arg::new("empty_string", ArgKind::PureToken).renamed("empty-string").token(""),
                ]),
            )
            .renamed("key-selector"),
            Arg::new("destination-db", ArgKind::Integer),
            Arg::new("timeout", ArgKind::Integer),
            Arg::new("copy", ArgKind::PureToken).token("COPY").flags(ArgFlags::OPTIONAL).since("3.0.0"),
            Arg::new("replace", ArgKind::PureToken).token("REPLACE").flags(ArgFlags::OPTIONAL).since("3.0.0"),
            Arg::new(
                "authentication",
                ArgKind::OneOf(&[
                    Arg::new("password", ArgKind::String).token("AUTH").flags(ArgFlags::OPTIONAL).since("4.0.7").old_form(),
                    Arg::new("password", ArgKind::String).qualified("auth").token("AUTH").since("4.0.7").new_form(),
                    AUTH2.flags(ArgFlags::OPTIONAL).old_form(),
                    AUTH2.new_form(),
                ]),
            )
            .flags(ArgFlags::OPTIONAL),
            Arg::new("key", ArgKind::Key(1))
                .qualified("keys")
                .token("KEYS")
                .flags(ArgFlags::OPTIONAL.with(ArgFlags::MULTIPLE))
                .since("3.0.6"),
        ],
        history: &[
            ("3.0.0", "Options `COPY` and `REPLACE`."),
            ("3.0.6", "Option `KEYS`."),
            ("4.0.7", "Option `AUTH`."),
            ("6.0.0", "Option `AUTH2`."),
        ],
        ..Spec::DEFAULT
    },
    run: migrate,
};

struct Options {
    copies: bool,
    replaces: bool,
    /// The arguments for AUTH; empty: none is sent.
    auth: Vec<Vec<u8>>,
    /// Index of the first key among the arguments, and the number of keys.
    keys: (usize, usize),
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, Error> {
        let mut options = Options { copies: false, replaces: false, auth: Vec::new(), keys: (3, 1) };
        let mut at = OPTIONS_AT;
        while at < args.len() {
            let follow = args.len() - 1 - at;
            let words = |count: usize| (1..=count).map(|next| args.at(at + next).to_vec()).collect();
            if args.is(at, "copy") {
                options.copies = true;
            } else if args.is(at, "replace") {
                options.replaces = true;
            } else if args.is(at, "auth") && follow >= 1 {
                options.auth = words(1);
                at += 1;
            } else if args.is(at, "auth2") && follow >= 2 {
                options.auth = words(2);
                at += 2;
            } else if args.is(at, "keys") {
                if !args.at(3).is_empty() {
                    return Err(Error::Text(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                options.keys = (at + 1, follow);
                break;
            } else {
                return Err(Error::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }
}

fn moved_keys(args: Args<'_>, out: &mut Vec<KeyUse>) -> Result<(), InvalidKeys> {
    let (first, count) = Options::parse(args).map_err(|_| InvalidKeys)?.keys;
    out.extend((first..first + count).map(|index| KeyUse { index, access: MOVED }));
    Ok(())
}

fn is_secret(args: Args<'_>, index: usize) -> bool {
    let follows = |name: &str, distance: usize| index >= OPTIONS_AT + distance && args.is(index - distance, name);
    follows("auth", 1) || follows("auth2", 1) || follows("auth2", 2)
}

fn migrate(c: &mut Call<'_>, _r: &mut Reply<'_>) -> Result<Action, Error> {
    let args = c.args;
    let options = Options::parse(args)?;
    let timeout_ms = parse_i64(args.at(5)).ok_or(Error::NotInteger)?;
    let db = parse_i64(args.at(4)).ok_or(Error::NotInteger)?;
    if !c.in_exec {
        // The handler runs again once the keys are held.
        return Ok(if c.core.view.node().search.moves.may_pass() { Action::HoldKeys } else { Action::NotYet });
    }
    let port = parse_i64(args.at(2)).and_then(|port| u16::try_from(port).ok()).unwrap_or_default();
    let (first, count) = options.keys;
    Ok(Action::Move(Box::new(MovedKeys {
        to: Address { host: String::from_utf8_lossy(args.at(1)).into_owned(), port },
        db,
        auth: options.auth,
        keys: args.slice(first, first + count).to_buf(),
        copies: options.copies,
        replaces: options.replaces,
        timeout_ms: if timeout_ms > 0 { timeout_ms } else { TIMEOUT_MS },
    })))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvshard::command::ArgsBuf;

    fn keys(line: &str) -> Result<Vec<usize>, InvalidKeys> {
        let words: Vec<&[u8]> = line.split(' ').map(|word| if word == "-" { "" } else { word }).map(str::as_bytes).collect();
        let (args, mut uses) = (ArgsBuf::from_slices(&words), Vec::new());
        moved_keys(args.args(), &mut uses).map(|()| uses.iter().map(|used| used.index).collect())
    }

    #[test]
    fn its_keys_are_found() {
        assert_eq!(keys("migrate h 1 k 0 9"), Ok(vec![3]));
        assert_eq!(keys("migrate h 1 - 0 9 copy auth keys keys a b"), Ok(vec![10, 11]));
        assert_eq!(keys("migrate h 1 k 0 9 keys a"), Err(InvalidKeys));
        assert_eq!(keys("migrate h 1 k 0 9 auth2 a"), Err(InvalidKeys));
    }

    #[test]
    fn passwords_are_secret() {
        let args = ArgsBuf::from_slices(&[b"migrate", b"h", b"1", b"", b"0", b"9", b"auth2", b"u", b"p", b"keys", b"a"]);
        let secret: Vec<usize> = (0..args.args().len()).filter(|index| is_secret(args.args(), *index)).collect();
        assert_eq!(secret, [7, 8]);
    }
}
