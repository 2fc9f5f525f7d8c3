//! The commands by which a client becomes a replica: REPLCONF with facts about itself, then PSYNC or SYNC. Error texts are redis-server's.

use kvshard::codec::rdb::Dialect;
use kvshard::{Change, Version};

/// What a replica has told about itself by REPLCONF.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct About {
    /// The port that the replica listens on; 0: not reported.
    pub port: u16,
    /// The address to be shown instead of `peer_ip`.
    pub announced_ip: Option<String>,
    /// The replica's id in its cluster; `None`: not reported.
    pub cluster_node_id: Option<String>,
    /// The address that the connection comes from.
    pub peer_ip: String,
    /// `capa eof`: it can receive a snapshot that ends with a mark, as its length is not known in advance.
    pub eof: bool,
    /// `capa psync2`: it understands `+CONTINUE <id>`.
    pub psync2: bool,
    /// See [`ANY_DIALECT`].
    pub reads_any_dialect: bool,
    /// `capa rdb-channel-repl`, which Redis sends since 8.0.
    pub is_redis_8: bool,
    /// See [`KEEPS_DATA`].
    pub keeps_data: bool,
    /// See [`MEMBER`].
    pub is_member: bool,
    /// See [`ARCHIVER`].
    pub is_archiver: bool,
    /// Its `replication-group`; empty: it has none, or is no kvcore. See [`group_capability`].
    pub group: String,
    /// It wants the snapshot, and not the stream after it.
    pub rdb_only: bool,
    pub contents: Contents,
}

/// What a replica wants its snapshot to hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The parts that the snapshot leaves out (`rdb-filter-only`).
    pub without_data: bool,
    pub without_functions: bool,
    pub dialect: Dialect,
}

impl Contents {
    pub fn is_filtered(self) -> bool {
        self.without_data || self.without_functions
    }
}

/// Length of a node's id in a cluster.
const NODE_ID_BYTES: usize = 40;

/// The `capa` by which kvcore tells that it reads both dialects.
pub const ANY_DIALECT: &str = "any-dialect";

/// The `capa` by which a replica declines a full synchronization with a primary that has lost their common history.
pub const KEEPS_DATA: &str = "keeps-data";
/// The reply to the PSYNC of a replica with [`KEEPS_DATA`], from a primary that has lost their common history.
pub const NO_HISTORY: &str = "-NOHISTORY This master has started without data, and has never had that of the replica";

/// The `capa` of a node with `replication-commit majority`. Such a replica checks by itself which history it accepts, and
/// clients' replies may be waiting for its acknowledgement.
pub const MEMBER: &str = "member";

/// The `capa` of `kvcore --archive`. It gets the stream, but is no replica: nothing lists it, counts it or waits for it. Its PSYNC is
/// answered by `+CONTINUE <id> <offset>`, with the present offset if the backlog lacks the wanted one.
pub const ARCHIVER: &str = "archiver";

/// The option by which a replica says whether it wants its snapshot on a connection of its own. Only 0 is taken.
pub const RDB_CHANNEL: &str = "rdb-channel";

/// The code of the error for a node of another `replication-group`.
pub const WRONG_GROUP: &str = "WRONGGROUP";
const GROUP_PREFIX: &str = "group=";

/// The `capa` by which a node names its `replication-group`. Servers ignore a capability that they do not know.
pub fn group_capability(name: &[u8]) -> Option<Vec<u8>> {
    (!name.is_empty()).then(|| [GROUP_PREFIX.as_bytes(), name].concat())
}

/// Whether two values of `replication-group` keep their nodes apart. A node without a name works with any other.
pub fn are_different_groups(one: &[u8], other: &[u8]) -> bool {
    !one.is_empty() && !other.is_empty() && one != other
}

/// Longest `ip-address`, and longest name of a group.
const ADDRESS_BYTES_MAX: usize = 255;

/// The reply to a client's REPLCONF.
#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Ok,
    /// The text after `-ERR `.
    Error(Vec<u8>),
    /// No reply.
    Silence,
}

impl About {
    /// The replica's name in the log.
    pub fn name(&self) -> String {
        match (self.ip(), self.port) {
            (ip, _) if self.is_archiver => format!("{ip} (archiver)"),
            (ip, 0) => format!("{ip}:<unknown-replica-port>"),
            (ip, port) if ip.contains(':') => format!("[{ip}]:{port}"),
            (ip, port) => format!("{ip}:{port}"),
        }
    }

    pub fn ip(&self) -> &str {
        self.announced_ip.as_deref().unwrap_or(&self.peer_ip)
    }

    /// Handles REPLCONF; `args` excludes the command's name. Options before an invalid one still take effect.
    pub fn replconf(&mut self, args: &[&[u8]]) -> Answer {
        if !args.len().is_multiple_of(2) {
            return Answer::Error(b"syntax error".to_vec());
        }
        for pair in args.as_chunks::<2>().0 {
            let (option, value) = (pair[0].to_ascii_lowercase(), pair[1]);
            let error = match &option[..] {
                // Replicas and primaries send these; from an ordinary client they mean nothing.
                b"ack" | b"getack" => return Answer::Silence,
                b"listening-port" => match integer(value) {
                    Some(port) => {
                        self.port = u16::try_from(port).unwrap_or_default();
                        None
                    }
                    None => Some(b"value is not an integer or out of range".to_vec()),
                },
                b"ip-address" if value.len() > ADDRESS_BYTES_MAX => {
                    let error = format!("REPLCONF ip-address provided by replica instance is too long: {} bytes", value.len());
                    Some(error.into_bytes())
                }
                b"ip-address" => {
                    self.announced_ip = Some(printable(value));
                    None
                }
                b"set-cluster-node-id" if value.len() != NODE_ID_BYTES => Some([b"Unknown node ", value].concat()),
                b"set-cluster-node-id" => {
                    self.cluster_node_id = Some(printable(value));
                    None
                }
                b"capa" => {
                    self.eof |= value.eq_ignore_ascii_case(b"eof");
                    self.psync2 |= value.eq_ignore_ascii_case(b"psync2");
                    self.is_member |= value.eq_ignore_ascii_case(MEMBER.as_bytes());
                    self.is_archiver |= value.eq_ignore_ascii_case(ARCHIVER.as_bytes());
                    self.keeps_data |= value.eq_ignore_ascii_case(KEEPS_DATA.as_bytes());
                    self.reads_any_dialect |= value.eq_ignore_ascii_case(ANY_DIALECT.as_bytes());
                    if let Some(name) = value.strip_prefix(GROUP_PREFIX.as_bytes()) {
                        self.group = printable(&name[..name.len().min(ADDRESS_BYTES_MAX)]);
                    }
                    // Redis tells no version. Every Redis 8 has this capability, and is taken for the newest.
                    if value.eq_ignore_ascii_case(b"rdb-channel-repl") {
                        self.contents.dialect = Dialect::Redis88;
                        self.is_redis_8 = true;
                    }
                    None
                }
                // Only Valkey tells its version, and kvcore.
                b"version" => self.take_version(value),
                option if option == RDB_CHANNEL.as_bytes() && value == b"0" => None,
                b"rdb-only" => match integer(value) {
                    Some(only @ (0 | 1)) => {
                        self.rdb_only = only == 1;
                        None
                    }
                    Some(_) => Some(b"value is out of range, value must between 0 and 1".to_vec()),
                    None => Some(b"value is not an integer or out of range".to_vec()),
                },
                b"rdb-filter-only" => self.filter(value),
                _ => Some([b"Unrecognized REPLCONF option: ", pair[0]].concat()),
            };
            if let Some(error) = error {
                return Answer::Error(error);
            }
        }
        Answer::Ok
    }

    fn take_version(&mut self, value: &[u8]) -> Option<Vec<u8>> {
        let Some(version) = Version::parse(value) else { return Some([b"Unrecognized version format: ", value].concat()) };
        self.contents.dialect = if version.has(Change::ShortestBacklenInValkey) { Dialect::Valkey } else { Dialect::Valkey90 };
        None
    }

    fn filter(&mut self, value: &[u8]) -> Option<Vec<u8>> {
        if value.contains(&b'"') || value.contains(&b'\'') {
            return Some(b"Missing rdb-filter-only values".to_vec());
        }
        self.contents = Contents { without_data: true, without_functions: true, ..self.contents };
        for word in value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()) {
            if !word.eq_ignore_ascii_case(b"functions") {
                return Some([b"Unsupported rdb-filter-only option: ", word].concat());
            }
            self.contents.without_functions = false;
        }
        None
    }
}

/// SYNC or PSYNC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncRequest {
    /// Sent by replicas older than Redis 2.8, which never acknowledge.
    Sync,
    Psync {
        id: Vec<u8>,
        offset: i64,
        failover: bool,
    },
}

impl SyncRequest {
    /// Parses the arguments of PSYNC, without the command's name. `None`: there are too few, or the offset is not a number.
    pub fn psync(args: &[&[u8]]) -> Option<SyncRequest> {
        let [id, offset, rest @ ..] = args else { return None };
        let failover = rest.first().is_some_and(|word| word.eq_ignore_ascii_case(b"failover"));
        Some(SyncRequest::Psync { id: id.to_vec(), offset: integer(offset)?, failover })
    }
}

/// A decimal integer, as Redis accepts it: without `+`, leading zeros or spaces.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    (itoa::Buffer::new().format(number).as_bytes() == text).then_some(number)
}

/// Text from another node without control characters, so that it can be put into a line of a reply or of the log.
pub(crate) fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replconf(about: &mut About, text: &str) -> Answer {
        about.replconf(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn a_replica_says_what_it_is() {
        let mut about = About { peer_ip: "10.0.0.1".to_owned(), ..About::default() };
        assert_eq!(about.name(), "10.0.0.1:<unknown-replica-port>");
        for text in ["listening-port 7001", "capa eof CAPA psync2", "capa later", "rdb-only 1 rdb-only 0"] {
            assert_eq!(replconf(&mut about, text), Answer::Ok, "{text}");
        }
        assert!(about.eof && about.psync2 && !about.rdb_only && !about.contents.is_filtered());
        assert_eq!(about.name(), "10.0.0.1:7001");
        assert_eq!(replconf(&mut about, "ip-address ::5 rdb-filter-only functions"), Answer::Ok);
        assert_eq!(
            (about.name(), about.contents),
            ("[::5]:7001".to_owned(), Contents { without_data: true, without_functions: false, ..Contents::default() })
        );
    }

    #[test]
    fn what_is_wrong_is_answered_as_redis_does() {
        let wrong = [
            ("listening-port", "syntax error"),
            ("listening-port x", "value is not an integer or out of range"),
            ("rdb-only 2", "value is out of range, value must between 0 and 1"),
            ("version 7.2", "Unrecognized version format: 7.2"),
            ("colour red", "Unrecognized REPLCONF option: colour"),
            ("rdb-filter-only \"x", "Missing rdb-filter-only values"),
            ("rdb-filter-only keys", "Unsupported rdb-filter-only option: keys"),
        ];
        for (text, error) in wrong {
            assert_eq!(replconf(&mut About::default(), text), Answer::Error(error.into()));
        }
        let long = format!("ip-address {}", "x".repeat(300));
        let error = "REPLCONF ip-address provided by replica instance is too long: 300 bytes".to_owned();
        assert_eq!(replconf(&mut About::default(), &long), Answer::Error(error.into_bytes()));
        assert_eq!(replconf(&mut About::default(), "ack 5"), Answer::Silence);
        assert_eq!(replconf(&mut About::default(), "getack *"), Answer::Silence);
    }

    #[test]
    fn psync_has_an_id_and_an_offset() {
        let psync = |text: &str| SyncRequest::psync(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        let wanted = |offset, failover| Some(SyncRequest::Psync { id: b"?".to_vec(), offset, failover });
        assert_eq!(psync("? -1"), wanted(-1, false));
        assert_eq!(psync("? 5 FAILOVER"), wanted(5, true));
        for text in ["? x", "? 05", "? +5", "?", "? 99999999999999999999"] {
            assert_eq!(psync(text), None, "{text}");
        }
    }
}
