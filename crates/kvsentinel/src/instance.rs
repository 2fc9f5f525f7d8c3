//! An instance that this Sentinel watches: a primary, one of its replicas, or another Sentinel.

use super::Name;
use super::address::Address;
use super::link::LinkId;
use kvreplication::history::ReplId;
use kvshard::number::{parse_i64, parse_u64};

/// Which instance of a [`Group`](super::group::Group).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Member {
    Primary,
    /// By its name, `host:port`.
    Replica(Name),
    /// By its run id.
    Sentinel(Name),
}

impl Member {
    /// The instance type as it appears in events and replies.
    pub fn kind(&self) -> &'static str {
        match self {
            Member::Primary => "master",
            Member::Replica(_) => "slave",
            Member::Sentinel(_) => "sentinel",
        }
    }
}

/// Whether something is down, and since when.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Down {
    pub is_down: bool,
    /// When it last began to be down, milliseconds on the steady clock; 0: never.
    pub since_ms: i64,
}

impl Down {
    pub(crate) fn begin(&mut self, now: i64) {
        *self = Down { is_down: true, since_ms: now };
    }
}

pub(crate) struct Instance {
    pub name: Name,
    pub address: Address,
    /// `None` until INFO reports the run id.
    pub run_id: Option<Name>,
    pub link: LinkId,
    /// When the instance last acknowledged a hello message, milliseconds on the steady clock.
    pub greeted_ms: i64,
    /// Subjectively down: for this Sentinel alone.
    pub down: Down,
    /// SCRIPT KILL was sent, as a script keeps the instance busy.
    pub script_kill_sent: bool,
    /// The instance's latest INFO. Stays empty for Sentinels, which are not sent INFO.
    pub report: Report,
}

impl Instance {
    pub(crate) fn new(name: Name, address: Address, link: LinkId, role: Role, now: i64) -> Instance {
        Instance {
            name,
            address,
            run_id: None,
            link,
            greeted_ms: now,
            down: Down::default(),
            script_kill_sent: false,
            report: Report::new(role, now),
        }
    }
}

/// The role that an instance reports in INFO.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Role {
    Primary,
    Replica,
}

impl Role {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Role::Primary => "master",
            Role::Replica => "slave",
        }
    }
}

/// The parsed INFO reply of a primary or replica. Timestamps are milliseconds on the steady clock.
pub(crate) struct Report {
    /// The raw reply; `None` before the first one.
    pub text: Option<Box<[u8]>>,
    /// When the last reply arrived; 0: never.
    pub at_ms: i64,
    pub role: Role,
    pub role_since_ms: i64,
    /// The host of a replica's primary; `None` until the instance reports one.
    pub primary_host: Option<String>,
    pub primary_port: u16,
    pub follows_since_ms: i64,
    pub is_link_up: bool,
    /// For how long the link to the primary has been down, as the replica counts it, milliseconds; -1000: it never was up.
    pub link_down_ms: i64,
    pub priority: i64,
    pub offset: u64,
    pub is_announced: bool,
    /// The instance has no keys and is not loading.
    pub is_empty: bool,
    /// The process has loaded no data at its start, and has not synchronized with a primary since. Only kvcore reports this.
    pub started_empty: bool,
    pub has_backlog: bool,
    /// With `replication-commit majority`: the instance's term, and whether a majority confirms that it leads.
    pub term: Option<u64>,
    pub leads: bool,
    /// The size of its group, and since when it leads that without a majority.
    pub members: usize,
    pub isolated_since_ms: Option<i64>,
    /// The replication id, and the one before it.
    histories: [Option<ReplId>; 2],
    /// Whether a FAILOVER is under way on the instance; `None`: it does not have that command.
    pub is_failing_over: Option<bool>,
}

/// The parts of an INFO reply that the caller must act on.
#[derive(Default, Debug, PartialEq, Eq)]
pub(crate) struct News {
    pub run_id: Option<Name>,
    /// Hosts and ports of the replicas that follow the instance.
    pub replicas: Vec<(String, u16)>,
    pub has_new_role: bool,
}

impl Report {
    pub(crate) fn new(role: Role, now: i64) -> Report {
        Report {
            text: None,
            at_ms: 0,
            role,
            role_since_ms: now,
            primary_host: None,
            primary_port: 0,
            follows_since_ms: now,
            is_link_up: false,
            link_down_ms: 0,
            priority: 100,
            offset: 0,
            is_announced: true,
            is_empty: true,
            started_empty: false,
            has_backlog: false,
            term: None,
            leads: false,
            members: 0,
            isolated_since_ms: None,
            histories: [None; 2],
            is_failing_over: None,
        }
    }

    /// Updates the report from an INFO reply.
    pub(crate) fn take(&mut self, now: i64, text: &[u8]) -> News {
        let (mut news, mut role) = (News::default(), None);
        self.link_down_ms = 0;
        self.started_empty = false;
        self.term = None;
        self.leads = false;
        let isolated_since_ms = self.isolated_since_ms.take().unwrap_or(now);
        self.histories = [None; 2];
        (self.is_empty, self.is_failing_over) = (true, None);
        for line in text.split(|byte| *byte == b'\n') {
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            let Some(colon) = memchr::memchr(b':', line) else { continue };
            let (name, value) = (&line[..colon], &line[colon + 1..]);
            match name {
                b"run_id" => news.run_id = std::str::from_utf8(value).ok().filter(|id| id.len() == 40).map(Name::from),
                b"role" if value == b"master" => role = Some(Role::Primary),
                b"role" if value == b"slave" => role = Some(Role::Replica),
                b"master_link_down_since_seconds" => self.link_down_ms = parse_i64(value).unwrap_or(0).saturating_mul(1000),
                b"master_failover_state" => self.is_failing_over = Some(value != b"no-failover"),
                b"kvcore_started_empty" => self.started_empty = value == b"1",
                b"kvcore_majority_term" => self.term = parse_u64(value).filter(|term| *term > 0),
                b"kvcore_majority_size" => self.members = parse_u64(value).unwrap_or(0) as usize,
                b"kvcore_majority_state" if value == b"no-majority" => self.isolated_since_ms = Some(isolated_since_ms),
                b"kvcore_majority_online" if parse_u64(value).is_some_and(|online| online as usize > self.members / 2) => {
                    self.isolated_since_ms = None
                }
                b"kvcore_majority_state" => self.leads = value == b"leader",
                b"repl_backlog_active" => self.has_backlog = value == b"1",
                b"master_replid" => self.histories[0] = ReplId::parse(value),
                b"master_replid2" => self.histories[1] = ReplId::parse(value).filter(|id| *id != ReplId::NONE),
                b"loading" if value == b"1" => self.is_empty = false,
                _ if is_numbered(name, b"db") => self.is_empty = false,
                _ if is_numbered(name, b"slave") => news.replicas.extend(replica_address(value)),
                _ if role == Some(Role::Replica) => self.take_of_replica(now, name, value),
                _ => {}
            }
        }
        self.text = Some(text.into());
        self.at_ms = now;
        if let Some(role) = role.filter(|role| *role != self.role) {
            news.has_new_role = true;
            (self.role, self.role_since_ms) = (role, now);
            if role == Role::Replica {
                self.follows_since_ms = now;
            }
        }
        news
    }

    /// Whether the two instances' offsets count in different streams. False if that is unknown.
    pub(crate) fn is_unrelated_to(&self, other: &Report) -> bool {
        let is_known = self.histories[0].is_some() && other.histories[0].is_some();
        is_known && self.histories.iter().all(|id| id.is_none() || !other.histories.contains(id))
    }

    /// Whether both follow the same stream now.
    pub(crate) fn has_history_of(&self, other: &Report) -> bool {
        self.histories[0].is_some() && self.histories[0] == other.histories[0]
    }

    /// Whether nothing from before the instance's last start is left.
    pub(crate) fn lacks_old_data(&self) -> bool {
        self.is_empty || self.started_empty
    }

    /// Parses an INFO field that only replicas have.
    fn take_of_replica(&mut self, now: i64, name: &[u8], value: &[u8]) {
        let text = || String::from_utf8_lossy(value).into_owned();
        match name {
            b"master_host" if self.primary_host.as_ref().is_none_or(|old| !old.as_bytes().eq_ignore_ascii_case(value)) => {
                self.primary_host = Some(text());
                self.follows_since_ms = now;
            }
            b"master_port" => {
                let port = parse_i64(value).and_then(|port| u16::try_from(port).ok()).unwrap_or(0);
                if port != self.primary_port {
                    (self.primary_port, self.follows_since_ms) = (port, now);
                }
            }
            b"master_link_status" => self.is_link_up = value == b"up",
            b"slave_priority" => self.priority = parse_i64(value).unwrap_or(0),
            b"slave_repl_offset" => self.offset = parse_u64(value).unwrap_or(0),
            b"replica_announced" => self.is_announced = value != b"0",
            _ => {}
        }
    }
}

/// Whether a field is `slave0`, `slave1` …, or `db0` …
fn is_numbered(name: &[u8], word: &[u8]) -> bool {
    name.strip_prefix(word).is_some_and(|number| number.first().is_some_and(u8::is_ascii_digit))
}

/// `ip=10.0.0.1,port=6379,…`
fn replica_address(value: &[u8]) -> Option<(String, u16)> {
    let text = std::str::from_utf8(value).ok()?;
    let field = |name: &str| text.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    Some((field("ip")?.to_owned(), field("port")?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_tells_its_replicas() {
        let mut report = Report::new(Role::Primary, 1);
        let text = "# Server\r\nrun_id:0123456789012345678901234567890123456789\r\n\r\n# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
                    slave0:ip=10.0.0.2,port=6380,state=online,offset=1,lag=0\r\nslave1:ip=::1,port=7,state=wait_bgsave\r\nslave2:x\r\n";
        let news = report.take(5, text.as_bytes());
        assert_eq!(news.run_id.as_deref(), Some("0123456789012345678901234567890123456789"));
        assert_eq!(news.replicas, [("10.0.0.2".to_owned(), 6380), ("::1".to_owned(), 7)]);
        assert!(!news.has_new_role);
        assert_eq!((report.at_ms, report.role_since_ms), (5, 1));
    }

    #[test]
    fn a_replica_tells_whom_it_follows() {
        let mut report = Report::new(Role::Primary, 1);
        let text = |port: u16| {
            format!(
                "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:{port}\r\nmaster_link_status:down\r\nslave_repl_offset:77\r\n\
                 master_link_down_since_seconds:3\r\nslave_priority:5\r\nreplica_announced:0\r\n"
            )
        };
        assert!(report.take(5, text(6379).as_bytes()).has_new_role);
        assert_eq!((report.primary_host.as_deref(), report.primary_port), (Some("10.0.0.1"), 6379));
        assert_eq!((report.offset, report.priority, report.is_announced, report.link_down_ms), (77, 5, false, 3000));
        assert!(!report.take(6, text(6379).as_bytes()).has_new_role);
        assert_eq!(report.follows_since_ms, 5);
        report.take(7, text(1).as_bytes());
        assert_eq!(report.follows_since_ms, 7);
    }
}
