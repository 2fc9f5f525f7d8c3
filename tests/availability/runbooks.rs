//! The runbooks of `docs/migration.md`, rehearsed with Redis 8.8 and Valkey 9.1: in and back, while clients write.
//!
//! A shell runs the page's own blocks. The test does only what the page says in words: it starts and stops servers. No acknowledged
//! write may be lost. How long a write had to wait is printed, and decides nothing.

use crate::harness::clusters::{Clustered, lone};
use crate::harness::following::{FOLLOWING, ONE, TWO};
use crate::harness::sentinels::{NAME, Watched, hurry, primary_port};
use crate::harness::{Client, Ends, Later, PATIENCE, Program, Server, Value, fill, kvcore_path, wait_until};
use std::collections::hash_map::{Entry, HashMap};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

const PAGE: &str = include_str!("../../docs/migration.md");
const WRITERS: usize = 3;
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// The shell block that follows `mark` under this heading.
fn block(heading: &str, mark: &str) -> &'static str {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    let step = section.split_once(mark).expect("the step").1.split("\n**").next().expect("its text");
    step.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```")).expect("a block").0
}

/// An application's client: it follows redirects, and after any other error looks for the primary anew.
struct Application<'a> {
    /// The ports of nodes, or of Sentinels.
    directory: &'a Mutex<Vec<u16>>,
    connections: HashMap<u16, Client>,
    primary: Option<u16>,
}

impl Application<'_> {
    /// Sends the command until it is acknowledged.
    fn run(&mut self, line: &str) -> Value {
        let began = Instant::now();
        for attempt in 0.. {
            let reply = self.primary.and_then(|port| self.try_at(port, line));
            match reply {
                Some(reply) if !reply.is_error() => return reply,
                Some(reply) if reply.text().starts_with("MOVED") => {
                    self.primary = reply.text().rsplit(':').next().and_then(|port| port.parse().ok());
                }
                _ => {
                    assert!(began.elapsed() < 3 * PATIENCE, "{line}: {reply:?}");
                    std::thread::sleep(WRITE_INTERVAL);
                    self.primary = self.look_up(attempt);
                }
            }
        }
        unreachable!("the loop has no end")
    }

    fn look_up(&mut self, attempt: usize) -> Option<u16> {
        let ports = self.directory.lock().expect("not poisoned").clone();
        let port = ports[attempt % ports.len()];
        match self.try_at(port, &format!("SENTINEL GET-MASTER-ADDR-BY-NAME {NAME}"))? {
            Value::Array(address) => address[1].text().parse().ok(),
            _ => Some(port),
        }
    }

    fn try_at(&mut self, port: u16, line: &str) -> Option<Value> {
        let client = match self.connections.entry(port) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Client::connect(port).ok()?),
        };
        let reply = client.try_send_raw(format!("{line}\r\n").as_bytes()).and_then(|()| client.try_message());
        reply.inspect_err(|_| _ = self.connections.remove(&port)).ok()
    }
}

/// Writers, and the operator's shell beside them.
#[derive(Default)]
struct Rehearsal {
    heading: &'static str,
    directory: Mutex<Vec<u16>>,
    /// Of each writer. Its write number n sets a new key, and appends n to its list.
    acknowledged: [AtomicU64; WRITERS],
    longest_wait_ms: AtomicU64,
    has_ended: AtomicBool,
}

impl Rehearsal {
    /// Runs `moves` under load. It returns the port of a primary that must have all writes, or redirect to them.
    fn run(heading: &'static str, directory: &[Server], moves: impl FnOnce(&Rehearsal) -> u16) {
        let rehearsal = &Rehearsal { heading, ..Rehearsal::default() };
        rehearsal.tell_clients(directory);
        let primary = std::thread::scope(|scope| {
            let _ends = Ends(&rehearsal.has_ended);
            (0..WRITERS).for_each(|writer| _ = scope.spawn(move || rehearsal.write(writer)));
            rehearsal.wait_for_writes();
            moves(rehearsal)
        });
        rehearsal.check_nothing_is_lost(primary);
    }

    fn tell_clients<'a>(&self, directory: impl IntoIterator<Item = &'a Server>) {
        *self.directory.lock().expect("not poisoned") = directory.into_iter().map(|server| server.port).collect();
    }

    fn application(&self, primary: Option<u16>) -> Application<'_> {
        Application { directory: &self.directory, connections: HashMap::new(), primary }
    }

    fn write(&self, writer: usize) {
        let mut application = self.application(None);
        for number in (0..).take_while(|_| !self.has_ended.load(SeqCst)) {
            let began = Instant::now();
            application.run(&format!("SET write:{writer}:{number} {number}"));
            application.run(&format!("RPUSH log:{writer} {number}"));
            self.longest_wait_ms.fetch_max(began.elapsed().as_millis() as u64, SeqCst);
            self.acknowledged[writer].fetch_add(1, SeqCst);
            std::thread::sleep(WRITE_INTERVAL);
        }
    }

    fn wait_for_writes(&self) {
        for count in &self.acknowledged {
            let wanted = count.load(SeqCst) + 5;
            wait_until("the clients write", || count.load(SeqCst) >= wanted);
        }
    }

    /// Runs the blocks of these steps. `sentinel` is the one that the operator talks to.
    fn steps(&self, steps: &[u8], old: &Server, new: &Server, sentinel: Option<&Server>) {
        self.longest_wait_ms.store(0, SeqCst);
        for step in steps {
            let commands = block(self.heading, &format!("\n**{step}. "));
            let script = format!("exec 2>&1; kvcore() {{ \"$KVCORE\" \"$@\"; }}\n{}{commands}", block("Before", "functions"));
            let mut shell = Command::new("timeout");
            shell.args(["120", "bash", "-c", &script]).env("KVCORE", kvcore_path()).env("NAME", NAME).stdin(Stdio::null());
            for (name, server) in [("OLD", old), ("NEW", new)].into_iter().chain(sentinel.map(|server| ("SENTINEL", server))) {
                shell.env(format!("{name}_HOST"), "127.0.0.1").env(format!("{name}_PORT"), server.port.to_string());
            }
            let output = shell.output().expect("bash runs");
            let printed = String::from_utf8_lossy(&output.stdout);
            assert!(output.status.success() && !printed.contains("Warning"), "{commands}{}\n{printed}", output.status);
            self.wait_for_writes();
        }
        let waited_ms = self.longest_wait_ms.load(SeqCst);
        println!("{}, steps {steps:?}, {:?} to {:?}: longest wait {waited_ms} ms", self.heading, old.program, new.program);
    }

    fn check_nothing_is_lost(&self, primary: u16) {
        let mut application = self.application(Some(primary));
        for (writer, count) in self.acknowledged.iter().enumerate() {
            let numbers: Vec<Value> = (0..count.load(SeqCst)).map(|number| Value::bulk(number.to_string())).collect();
            let mut log = application.run(&format!("LRANGE log:{writer} 0 -1")).items();
            // A write whose reply was cut off has been sent again.
            log.dedup();
            assert!(log == numbers, "{} of {} writes are in the list", log.len(), numbers.len());
            numbers
                .iter()
                .for_each(|number| assert_eq!(application.run(&format!("GET write:{writer}:{}", number.text())), *number));
            println!("{}: writer {writer} finds all its {} acknowledged writes", self.heading, 2 * numbers.len());
        }
    }
}

#[track_caller]
fn check_handed_over(old: &Server, new: &Server) {
    assert_eq!([old.info("role"), new.info("role")], ["slave", "master"]);
}

fn standalone(theirs: Program) {
    let nodes = [theirs, TWO, theirs].map(|program| Server::following(program, &[]));
    fill(&nodes[0]);
    Rehearsal::run("A single server", &nodes[..1], |rehearsal| {
        for (old, new) in [(&nodes[0], &nodes[1]), (&nodes[1], &nodes[2])] {
            rehearsal.steps(&[1, 2], old, new, None);
            rehearsal.tell_clients([old, new]);
            rehearsal.steps(&[3], old, new, None);
            check_handed_over(old, new);
            rehearsal.steps(&[5], old, new, None);
        }
        nodes[2].port
    });
}

fn sentinel_set(theirs: Program) {
    let (nodes, kvcore) = (vec![Server::following(theirs, &[]), Server::following(theirs, &[])], Server::following(TWO, &[]));
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    let lines = format!("sentinel down-after-milliseconds {NAME} 30000\nsentinel failover-timeout {NAME} 15000\n");
    let watched = Watched::over(nodes, &[theirs; 3], 2, &lines);
    let first = &watched.nodes[0];
    Rehearsal::run("A Sentinel set", &watched.sentinels, |rehearsal| {
        let replace = |old: &[Server], program| {
            let mut new: Vec<Server> = Vec::new();
            for (index, sentinel) in old.iter().enumerate() {
                sentinel.client().send(&["SHUTDOWN"]);
                wait_until("the Sentinel has ended", || sentinel.has_ended());
                new.push(Server::start(program, &[&watched.file(index).to_string_lossy(), "--sentinel"]));
                hurry(&mut new[index].client());
                rehearsal.tell_clients(new.iter().chain(&old[index + 1..]));
                rehearsal.steps(&[1], first, &kvcore, new.last());
            }
            new
        };
        let ours = replace(&watched.sentinels, ONE);
        for (old, new) in [(first, &kvcore), (&kvcore, first)] {
            rehearsal.steps(&[2, 3], old, new, ours.first());
            rehearsal.steps(&[4], old, new, ours.first());
            check_handed_over(old, new);
            rehearsal.steps(&[5], old, new, ours.first());
        }
        for sentinel in replace(&ours, theirs) {
            assert_eq!(primary_port(&mut sentinel.client()), first.port);
        }
        first.port
    });
}

fn cluster(theirs: Program) {
    let options = [FOLLOWING, &["--cluster-node-timeout", "15000"]].concat();
    let old = Clustered::with(&[theirs; 3], 0, &options).nodes;
    let new = [TWO, ONE, ONE].map(|program| lone(program, &options));
    Rehearsal::run("A cluster", &old, |rehearsal| {
        for (from, to, first_steps) in [(&old[..], &new[..], &[1, 2, 3][..]), (&new, &old, &[2, 3])] {
            for (old, new) in from.iter().zip(to) {
                rehearsal.steps(first_steps, old, new, None);
                rehearsal.steps(&[4], old, new, None);
                check_handed_over(old, new);
                rehearsal.steps(&[5], old, new, None);
            }
        }
        old[0].port
    });
}

macro_rules! rehearsals {
    ($module:ident, $later:ident) => {
        mod $module {
            use super::*;

            #[test]
            fn a_single_server_moves_in_and_back() {
                standalone(Program::Later(Later::$later));
            }

            #[test]
            fn a_sentinel_set_moves_in_and_back() {
                sentinel_set(Program::Later(Later::$later));
            }

            #[test]
            fn a_cluster_moves_in_and_back() {
                cluster(Program::Later(Later::$later));
            }
        }
    };
}

rehearsals!(redis_8_8, Redis88);
rehearsals!(valkey_9_1, Valkey91);
