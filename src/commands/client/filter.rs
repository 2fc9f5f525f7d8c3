//! The conditions by which CLIENT KILL and CLIENT LIST choose connections.

use super::list::Class;
use crate::acl::Users;
use crate::core::client_line::flags;
use crate::core::connection::Connection;
use crate::exchange::peers::PeerConnection;
use crate::observe::clock::SteadyMs;
use kvshard::command::{Arg, ArgFlags, ArgKind};
use kvshard::number::parse_i64;
use kvshard::{Args, Error};
use std::mem::discriminant;

/// The options that Valkey added, for COMMAND DOCS.
pub(crate) const ARGS: [Arg; 10] = [
    optional(Arg::new("maxage", ArgKind::Integer).token("MAXAGE").since("7.4.0")),
    optional(Arg::new("flags", ArgKind::String).token("FLAGS").since("9.0.0")),
    optional(Arg::new("name", ArgKind::String).token("NAME").since("9.0.0")),
    optional(Arg::new("idle", ArgKind::Integer).token("IDLE").since("9.0.0")),
    optional(Arg::new("lib-name", ArgKind::String).token("LIB-NAME").since("9.0.0")),
    optional(Arg::new("lib-ver", ArgKind::String).token("LIB-VER").since("9.0.0")),
    optional(Arg::new("db", ArgKind::Integer).token("DB").since("9.0.0")),
    optional(Arg::new("capa", ArgKind::String).token("CAPA").since("9.0.0")),
    optional(Arg::new("ip", ArgKind::String).token("IP").since("9.0.0")),
    optional(Arg::new("skipme", ArgKind::String).token("SKIPME")),
];

const fn optional(arg: Arg) -> Arg {
    arg.flags(ArgFlags::OPTIONAL)
}

/// A connection of a client, or one to another node.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Client(&'a Connection),
    Peer(&'a PeerConnection),
}

#[derive(Clone, PartialEq, Debug)]
enum Condition {
    Ids(Vec<u64>),
    Class(Class),
    /// Addresses as CLIENT LIST shows them.
    Peer(Vec<u8>),
    Local(Vec<u8>),
    /// The peer's address without its port.
    Ip(Vec<u8>),
    User(Vec<u8>),
    Name(Vec<u8>),
    Library(Vec<u8>),
    LibraryVersion(Vec<u8>),
    Database(usize),
    /// All of these letters of CLIENT LIST's `flags`.
    Flags(Vec<u8>),
    /// Capabilities declared with CLIENT CAPA, one letter each.
    Capabilities(Vec<u8>),
    /// Minimum seconds since the connection was created, and since it was last used.
    Age(i64),
    Idle(i64),
}

/// Letters that CLIENT LIST's `flags` can have, also those of other servers.
const FLAGS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";
/// `r`: CLIENT CAPA redirect.
const CAPABILITIES: &[u8] = b"r";

/// Every condition must hold, or must not hold if it is paired with `false` (NOT-…).
#[derive(Clone, Default, Debug)]
pub(crate) struct Filter {
    conditions: Vec<(bool, Condition)>,
    /// The SKIPME option; `None` if it was not given.
    pub spares_caller: Option<bool>,
}

impl Filter {
    /// The old form of CLIENT KILL, with an address alone.
    pub(crate) fn of_address(address: &[u8]) -> Filter {
        Filter { conditions: vec![(true, Condition::Peer(address.to_vec()))], spares_caller: Some(false) }
    }

    /// Parses the options from argument 2 on. `read_id` is the command's parser for client ids; it is told
    /// whether the word is the first of its list.
    pub(crate) fn parse(
        args: Args<'_>,
        users: &Users,
        databases: u32,
        read_id: fn(&[u8], bool) -> Result<u64, Error>,
    ) -> Result<Filter, Error> {
        let (mut filter, mut at) = (Filter::default(), 2);
        while at < args.len() {
            let word = args.at(at).to_ascii_lowercase();
            let value = args.get(at + 1).ok_or(Error::Syntax)?;
            at += 2;
            if word == b"skipme" {
                filter.spares_caller = Some(yes_or_no(value)?);
                continue;
            }
            let (is_wanted, word) = word.strip_prefix(b"not-").map_or((true, &word[..]), |word| (false, word));
            let condition = match word {
                b"id" => {
                    let mut ids = vec![read_id(value, true)?];
                    while let Some(more) = args.get(at).filter(|word| !is_option(word)) {
                        ids.push(read_id(more, false)?);
                        at += 1;
                    }
                    Condition::Ids(ids)
                }
                b"maxage" if is_wanted => Condition::Age(seconds(value, "maxage")?),
                b"idle" if is_wanted => Condition::Idle(seconds(value, "idle")?),
                _ => condition(word, value, users, databases)?,
            };
            // If an option is given twice, the last one wins.
            let is_same = |known: &(bool, Condition)| known.0 == is_wanted && discriminant(&known.1) == discriminant(&condition);
            filter.conditions.retain(|known| !is_same(known));
            filter.conditions.push((is_wanted, condition));
        }
        Ok(filter)
    }

    /// The requested client ids, in the order given.
    pub(crate) fn ids(&self) -> Option<&[u64]> {
        self.conditions.iter().find_map(|known| if let (true, Condition::Ids(ids)) = known { Some(&ids[..]) } else { None })
    }

    /// `now`: milliseconds since 1970.
    pub(crate) fn fits(&self, subject: Subject<'_>, now: SteadyMs) -> bool {
        self.conditions.iter().all(|(is_wanted, condition)| condition.holds(subject, now) == *is_wanted)
    }
}

/// Whether a word after a list of client ids starts the next option.
fn is_option(word: &[u8]) -> bool {
    word.first().is_some_and(u8::is_ascii_alphabetic) && parse_i64(word).is_none() && {
        let word = word.to_ascii_lowercase();
        let word = word.strip_prefix(b"not-").unwrap_or(&word);
        const OTHERS: [&[u8]; 15] = [
            b"id",
            b"type",
            b"addr",
            b"laddr",
            b"user",
            b"skipme",
            b"maxage",
            b"flags",
            b"name",
            b"idle",
            b"lib-name",
            b"lib-ver",
            b"db",
            b"capa",
            b"ip",
        ];
        OTHERS.contains(&word)
    }
}

fn condition(word: &[u8], value: &[u8], users: &Users, databases: u32) -> Result<Condition, Error> {
    Ok(match word {
        b"type" => Condition::Class(Class::from_word(value)?),
        b"addr" => Condition::Peer(value.to_vec()),
        b"laddr" => Condition::Local(value.to_vec()),
        b"ip" => Condition::Ip(value.to_vec()),
        b"user" => {
            let user = users.get(value).ok_or_else(|| Error::repeating("ERR No such user '", value, "'"))?;
            Condition::User(user.name.to_vec())
        }
        b"name" => Condition::Name(value.to_vec()),
        b"lib-name" => Condition::Library(value.to_vec()),
        b"lib-ver" => Condition::LibraryVersion(value.to_vec()),
        b"db" => {
            let number = parse_i64(value).ok_or(Error::Text("ERR DB is not an integer or out of range"))?;
            let is_there = (0..i64::from(databases)).contains(&number);
            let refusal = || Error::Owned(format!("ERR DB number should be between 0 and {}", databases - 1));
            Condition::Database(is_there.then_some(number as usize).ok_or_else(refusal)?)
        }
        b"flags" => Condition::Flags(letters(value, FLAGS, "flags")?),
        b"capa" => Condition::Capabilities(letters(value, CAPABILITIES, "capa")?),
        _ => return Err(Error::Syntax),
    })
}

fn yes_or_no(value: &[u8]) -> Result<bool, Error> {
    match value.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(Error::Syntax),
    }
}

fn seconds(value: &[u8], option: &str) -> Result<i64, Error> {
    let seconds = parse_i64(value).ok_or_else(|| Error::Owned(format!("ERR {option} is not an integer or out of range")))?;
    let seconds = Some(seconds).filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| Error::Owned(format!("ERR {option} should be greater than 0")))
}

fn letters(value: &[u8], known: &[u8], what: &str) -> Result<Vec<u8>, Error> {
    let is_known = value.iter().all(|letter| known.contains(letter));
    let refusal = || Error::repeating(&format!("ERR Unknown {what} found in the provided filter: "), value, "");
    is_known.then(|| value.to_vec()).ok_or_else(refusal)
}

impl Condition {
    fn holds(&self, subject: Subject<'_>, now: SteadyMs) -> bool {
        let seconds_since = |since: SteadyMs| now.0 / 1000 - since.0 / 1000;
        match self {
            Condition::Ids(ids) => ids.contains(&subject.id()),
            Condition::Class(class) => *class == subject.class(),
            Condition::Peer(address) => address == subject.addresses().0.as_bytes(),
            Condition::Local(address) => address == subject.addresses().1.as_bytes(),
            Condition::Ip(ip) => ip == host_of(subject.addresses().0).as_bytes(),
            Condition::User(name) => subject.user().is_some_and(|user| user == name),
            Condition::Name(name) => subject.name().is_some_and(|own| own == name),
            Condition::Library(name) => subject.library().0 == Some(name),
            Condition::LibraryVersion(version) => subject.library().1 == Some(version),
            Condition::Database(number) => *number == subject.database(),
            Condition::Flags(letters) => {
                let own = subject.flags();
                letters.iter().all(|letter| own.as_bytes().contains(letter))
            }
            Condition::Capabilities(letters) => letters.is_empty() || subject.follows_redirects(),
            Condition::Age(seconds) => seconds_since(subject.times_ms().0) >= *seconds,
            Condition::Idle(seconds) => seconds_since(subject.times_ms().1) >= *seconds,
        }
    }
}

/// An address without its port, and without the brackets of IPv6.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host.trim_matches(['[', ']']))
}

impl<'a> Subject<'a> {
    pub(crate) fn id(self) -> u64 {
        match self {
            Subject::Client(connection) => connection.client.id().0,
            Subject::Peer(peer) => peer.id,
        }
    }

    fn class(self) -> Class {
        match self {
            Subject::Client(connection) => Class::of(connection),
            Subject::Peer(peer) => Class::of_peer(peer),
        }
    }

    /// The peer's address and the local address.
    fn addresses(self) -> (&'a str, &'a str) {
        match self {
            Subject::Client(connection) => (connection.link.socket.peer(), connection.link.socket.local()),
            Subject::Peer(peer) => (&peer.peer, &peer.local),
        }
    }

    /// `None` if no user is logged in, as on a connection to the primary.
    fn user(self) -> Option<&'a [u8]> {
        match self {
            Subject::Client(connection) => Some(&connection.client.user.name),
            Subject::Peer(peer) => (!peer.is_primary).then_some(&peer.user.name),
        }
    }

    fn name(self) -> Option<&'a [u8]> {
        match self {
            Subject::Client(connection) => connection.client.name.as_deref(),
            Subject::Peer(peer) => Some(&peer.name[..]).filter(|name| !name.is_empty()),
        }
    }

    /// Name and version of the client's library.
    fn library(self) -> (Option<&'a [u8]>, Option<&'a [u8]>) {
        let Subject::Client(connection) = self else { return (None, None) };
        let Some(library) = &connection.client.library else { return (None, None) };
        let [name, version] = [&library.name, &library.version].map(|text| Some(&text[..]).filter(|text| !text.is_empty()));
        (name, version)
    }

    fn database(self) -> usize {
        if let Subject::Client(connection) = self { connection.client.db() } else { 0 }
    }

    fn flags(self) -> String {
        match self {
            Subject::Client(connection) => flags(connection),
            Subject::Peer(peer) => peer.flag().to_string(),
        }
    }

    fn follows_redirects(self) -> bool {
        matches!(self, Subject::Client(connection) if connection.client.follows_redirects)
    }

    /// When the connection was made and when it was last used.
    fn times_ms(self) -> (SteadyMs, SteadyMs) {
        match self {
            Subject::Client(connection) => (connection.link.socket.created_ms(), connection.link.last_interaction_ms()),
            // Other nodes are never silent for long.
            Subject::Peer(peer) => (peer.created_ms, SteadyMs::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::{Commands, Unknown};
    use kvshard::command::ArgsBuf;
    use kvshard::keyspace::ClientId;

    fn parsed(words: &[&str]) -> Result<Filter, Error> {
        let words: Vec<&[u8]> = ["client", "list"].iter().chain(words).map(|word| word.as_bytes()).collect();
        let read_id = |word: &[u8], _| parse_i64(word).map(|id| id as u64).ok_or(Error::Text("no number"));
        Filter::parse(
            ArgsBuf::from_slices(&words).args(),
            &Users::new(Commands::new(&[]).into(), b"", Unknown::Refused),
            16,
            read_id,
        )
    }

    #[test]
    fn connections_fit_when_all_conditions_do() {
        let mut connection =
            Connection::new(ClientId(7), 12, 1, "127.0.0.1:5".into(), "127.0.0.1:6379".into(), false, SteadyMs(10_000));
        connection.client.name = Some(b"me"[..].into());
        let fits = |words: &str| {
            let words: Vec<&str> = words.split(' ').collect();
            parsed(&words).expect("valid").fits(Subject::Client(&connection), SteadyMs(15_000))
        };
        for words in [
            "id 7",
            "id 3 7 type normal user default",
            "ID 9 ID 7",
            "not-id 8 9 laddr 127.0.0.1:6379",
            "ip 127.0.0.1 addr 127.0.0.1:5",
            "name me not-name you",
            "flags N not-flags x",
            "maxage 5 idle 5 db 0 not-db 1",
            "not-lib-name x not-lib-ver y not-capa r",
        ] {
            assert!(fits(words), "{words}");
        }
        for words in ["id 8", "not-id 7", "id 7 type pubsub", "maxage 6", "lib-name x", "capa r", "not-ip 127.0.0.1", "db 1"] {
            assert!(!fits(words), "{words}");
        }
        assert_eq!(["[::1]:80", "/a:b:0"].map(host_of), ["::1", "/a:b"]);
    }

    #[test]
    fn errors_are_those_of_valkey() {
        let cases: &[(&[&str], &str)] = &[
            (&["id"], "ERR syntax error"),
            (&["nosuch", "1"], "ERR syntax error"),
            (&["not-maxage", "1"], "ERR syntax error"),
            (&["skipme", "x"], "ERR syntax error"),
            (&["maxage", "x"], "ERR maxage is not an integer or out of range"),
            (&["idle", "0"], "ERR idle should be greater than 0"),
            (&["flags", "NX"], "ERR Unknown flags found in the provided filter: NX"),
            (&["capa", "q"], "ERR Unknown capa found in the provided filter: q"),
            (&["db", "x"], "ERR DB is not an integer or out of range"),
            (&["not-db", "16"], "ERR DB number should be between 0 and 15"),
            (&["user", "x"], "ERR No such user 'x'"),
            (&["type", "x"], "ERR Unknown client type 'x'"),
        ];
        for (words, error) in cases {
            assert_eq!(parsed(words).expect_err("refused").text(), *error, "{words:?}");
        }
    }
}
