//! Conversations of several connections, written as scripts, held with Redis and with kvcore at that version: the same replies.
//!
//! Covers what generated commands cannot: waiting, pub/sub, transactions between connections, protocol switches, expiry.
//! The scripts in `tests/scripts/later/` are for 7.4 and 8.8 only; those in `valkey/` are for Valkey 9.1 only.
//! A script (`tests/scripts/*.script`) consists of cases, each on an empty server with new connections:
//!
//! ```text
//! == name of the case [only 7.0 7.4]     the part in brackets is optional
//! a SET k v          connection a sends a command; the replies must be equal
//! a~ SMEMBERS s      equal but for the order of the elements
//! a? CLIENT ID       the same structure
//! a+5 PTTL k         integers at most 5 apart
//! a& BLPOP l 0       sends only, and goes on when the server counts one more blocked client
//! a> SUBSCRIBE c     sends only
//! a<                 the next message
//! a<~                the next message, but for the order of its elements
//! a.                 no message comes (for a tenth of a second)
//! a!                 the server closes the connection
//! wait 30            lets 30 ms pass
//! ```

use crate::generated::Check;
use crate::harness::{self, Client, Later, Program, Server, Value, words};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

/// How long a command may take to be seen waiting.
const UNTIL_BLOCKED: Duration = Duration::from_secs(3);
/// How long a message may take to come.
const ANSWER: Duration = Duration::from_secs(3);
const SILENCE: Duration = Duration::from_millis(100);

struct Side {
    server: Server,
    control: Client,
    clients: BTreeMap<char, Client>,
    resp3: bool,
}

impl Side {
    fn new(server: Server, resp3: bool) -> Side {
        let control = server.client();
        Side { server, control, clients: BTreeMap::new(), resp3 }
    }

    fn fresh(&mut self) {
        self.clients.clear();
        self.control = self.server.client();
        // Undoes what a case that broke off may have left.
        for line in [
            "AUTH secret",
            "ACL SETUSER default on nopass ~* &* +@all",
            "ACL DELUSER u v",
            "ACL LOG RESET",
            "CONFIG SET requirepass \"\" notify-keyspace-events \"\"",
            "CLIENT UNPAUSE",
            "DEBUG SET-ACTIVE-EXPIRE 1",
            "CONFIG SET maxmemory 0 slowlog-log-slower-than 10000",
            "FUNCTION FLUSH",
            "FLUSHALL",
        ] {
            self.control.run(line);
        }
        // Connections that are gone no longer count.
        harness::wait_until("connections of the last case to close", || {
            self.control.run("CLIENT LIST").text().lines().count() <= 1
        });
    }

    fn client(&mut self, name: char) -> &mut Client {
        let (server, resp3) = (&self.server, self.resp3);
        self.clients.entry(name).or_insert_with(|| if resp3 { server.client3() } else { server.client() })
    }

    fn blocked(&mut self) -> u64 {
        let info = self.control.run("INFO clients").text();
        let line = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
        line.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    }

    /// Runs a line; returns the message that it leads to, if any.
    fn perform(&mut self, line: &Line) -> Option<Value> {
        match line.action {
            Action::Command => {
                let client = self.client(line.connection);
                client.send(&line.args);
                Some(next(client))
            }
            Action::Send => {
                self.client(line.connection).send(&line.args);
                None
            }
            Action::Block => {
                self.client(line.connection);
                let before = self.blocked();
                self.client(line.connection).send(&line.args);
                let deadline = Instant::now() + UNTIL_BLOCKED;
                while self.blocked() <= before && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(2));
                }
                None
            }
            Action::Read => Some(next(self.client(line.connection))),
            Action::Silence => self.client(line.connection).message_within(SILENCE),
            Action::Closed => {
                let closed = self.client(line.connection).read_until_closed(Duration::from_secs(3));
                Some(Value::Simple(if closed.is_ok() { "closed".into() } else { "still open".into() }))
            }
        }
    }
}

fn next(client: &mut Client) -> Value {
    let mut message = client.message_or(ANSWER).unwrap_or_else(|error| Value::Error(format!("(no message: {})", error.kind())));
    // The reply of Redis 8 to HELLO names the modules that are built into it.
    let mut fields: Vec<&mut Value> = match &mut message {
        Value::Map(pairs) => pairs.iter_mut().flat_map(|(name, value)| [name, value]).collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => Vec::new(),
    };
    if let [.., name, list] = &mut fields[..]
        && **name == Value::bulk("modules")
    {
        **list = Value::Array(Vec::new());
    }
    message
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Command,
    Send,
    Block,
    Read,
    Silence,
    Closed,
}

struct Line {
    connection: char,
    action: Action,
    check: Check,
    args: Vec<Vec<u8>>,
}

fn parse(text: &str) -> Line {
    let (head, rest) = text.split_once(' ').unwrap_or((text, ""));
    let connection = head.chars().next().expect("a connection's name");
    let (action, check) = match &head[1..] {
        "" => (Action::Command, Check::Exact),
        "~" => (Action::Command, Check::Unordered),
        "?" => (Action::Command, Check::Shape),
        "&" => (Action::Block, Check::Exact),
        ">" => (Action::Send, Check::Exact),
        "<" => (Action::Read, Check::Exact),
        "<~" => (Action::Read, Check::Unordered),
        "<?" => (Action::Read, Check::Shape),
        "." => (Action::Silence, Check::Exact),
        "!" => (Action::Closed, Check::Exact),
        other => match other.strip_prefix('+') {
            Some(tolerance) => (Action::Command, Check::Near(tolerance.parse().expect("a tolerance"))),
            None => panic!("what does {head:?} mean in {text:?}?"),
        },
    };
    Line { connection, action, check, args: words(rest) }
}

fn run_scripts(cores: usize, resp3: bool) {
    run_beside(Program::Redis, cores, resp3);
}

fn run_beside(reference: Program, cores: usize, resp3: bool) {
    let extra = ["--enable-debug-command", "yes"];
    let mut redis = Side::new(Server::start(reference, &extra), resp3);
    let installed = redis.server.info("redis_version");
    let (version, folders): (_, &[_]) = match reference {
        Program::Later(Later::Redis74) => ("7.4.0", &["", "later"]),
        Program::Later(Later::Redis88) => ("8.8.0", &["", "later"]),
        Program::Later(Later::Valkey91) => ("7.4.0", &["valkey"]),
        _ => (installed.as_str(), &[""]),
    };
    let entries =
        |folder| std::fs::read_dir(format!("{}/tests/scripts/{folder}", env!("CARGO_MANIFEST_DIR"))).expect("the scripts");
    let mut files: Vec<_> = folders.iter().flat_map(entries).map(|entry| entry.expect("an entry").path()).collect();
    files.retain(|file| file.is_file());
    files.sort();
    let only = std::env::var("KVCORE_CASE").unwrap_or_default();
    let mut kvcore = Side::new(Server::kvcore(cores, &[&extra[..], &["--redis-version", version]].concat()), resp3);
    let (mut report, mut failed, mut cases) = (String::new(), 0, 0);
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a script");
        for case in text.split("\n== ").skip(1) {
            let (name, body) = case.split_once('\n').unwrap_or((case, ""));
            let is_for_others = name.split_once(" [only ").is_some_and(|(_, versions)| !versions.contains(&version[..3]));
            if !name.contains(&only) || is_for_others {
                continue;
            }
            cases += 1;
            let began = Instant::now();
            redis.fresh();
            kvcore.fresh();
            if let Err(difference) = run_case(body, &mut redis, &mut kvcore) {
                failed += 1;
                let _ = writeln!(report, "== {name} ({})\n{difference}", file.file_name().expect("a name").to_string_lossy());
            }
            println!("{:6.0} ms {name}", began.elapsed().as_secs_f64() * 1000.0);
        }
    }
    assert!(cases > 0, "no case is called {only:?}");
    assert!(failed == 0, "{failed} of {cases} cases differ at --cores {cores}, RESP{}\n{report}", if resp3 { 3 } else { 2 });
}

fn run_case(body: &str, redis: &mut Side, kvcore: &mut Side) -> Result<(), String> {
    for text in body.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(ms) = text.strip_prefix("wait ") {
            std::thread::sleep(Duration::from_millis(ms.parse().expect("milliseconds")));
            continue;
        }
        let line = parse(text);
        let (reference, tested) = (redis.perform(&line), kvcore.perform(&line));
        let same = match (&reference, &tested) {
            (Some(a), Some(b)) => line.check.agrees(a, b),
            (a, b) => a == b,
        };
        let sound = !matches!(&reference, Some(Value::Error(text)) if text.starts_with("(no message"));
        if !same || !sound {
            let show = |value: Option<Value>| value.map_or("(nothing)".into(), |value| value.to_string());
            return Err(format!("  {text}\n    redis  {}\n    kvcore {}\n", show(reference), show(tested)));
        }
    }
    Ok(())
}

#[test]
fn one_core_resp2() {
    run_scripts(1, false);
}

#[test]
fn one_core_resp3() {
    run_scripts(1, true);
}

#[test]
fn two_cores_resp2() {
    run_scripts(2, false);
}

#[test]
fn two_cores_resp3() {
    run_scripts(2, true);
}

mod later {
    use super::{Later, Program, run_beside};

    #[test]
    fn redis_7_4_on_one_core() {
        run_beside(Program::Later(Later::Redis74), 1, true);
    }

    #[test]
    fn redis_7_4_on_two_cores() {
        run_beside(Program::Later(Later::Redis74), 2, false);
    }

    #[test]
    fn redis_8_8_on_three_cores() {
        run_beside(Program::Later(Later::Redis88), 3, true);
    }

    #[test]
    fn valkey_9_1() {
        [1, 2].into_iter().for_each(|cores| run_beside(Program::Later(Later::Valkey91), cores, false));
    }
}
