//! The runbooks of `docs/migration.md`, rehearsed with Redis 8.8 and Valkey 9.1: in and back, while clients write.
//!
//! A shell runs the page's own blocks. The test does only what the page says in words: it starts and stops servers. No acknowledged
//! write may be lost. How long a write had to wait is printed, and decides nothing.

mod site;

use crate::harness::clusters::{Clustered, lone};
use crate::harness::following::{FOLLOWING, ONE, TWO, field_of};
use crate::harness::sentinels::{NAME, PASSWORD, knows, primary_port, with_password};
use crate::harness::{Client, Ends, Later, PATIENCE, Program, Server, Value, fill, kvcore_path, wait_until};
use site::Site;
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
    site: &'a Site,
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
            Value::Array(address) => address[1].text().parse().ok().map(|port| self.site.plain_port(port)),
            _ => Some(port),
        }
    }

    fn try_at(&mut self, port: u16, line: &str) -> Option<Value> {
        let ask = |client: &mut Client, line: &str| {
            client.try_send_raw(format!("{line}\r\n").as_bytes()).and_then(|()| client.try_message())
        };
        let client = match self.connections.entry(port) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let mut client = Client::connect(port).ok()?;
                ask(&mut client, &format!("AUTH {PASSWORD}")).ok()?;
                entry.insert(client)
            }
        };
        ask(client, line).inspect_err(|_| _ = self.connections.remove(&port)).ok()
    }
}

/// Writers, and the operator's shell beside them.
#[derive(Default)]
struct Rehearsal {
    site: Site,
    heading: &'static str,
    directory: Mutex<Vec<u16>>,
    /// Of each writer. Its write number n sets a new key, and appends n to its list.
    acknowledged: [AtomicU64; WRITERS],
    longest_wait_ms: AtomicU64,
    has_ended: AtomicBool,
}

impl Rehearsal {
    fn new(heading: &'static str, site: Site) -> Rehearsal {
        Rehearsal { heading, site, ..Rehearsal::default() }
    }

    /// Runs `moves` under load. It returns the port of a primary that must have all writes, or redirect to them.
    fn run(&self, directory: &[Server], moves: impl FnOnce() -> u16) {
        self.tell_clients(directory);
        let primary = std::thread::scope(|scope| {
            let _ends = Ends(&self.has_ended);
            (0..WRITERS).for_each(|writer| _ = scope.spawn(move || self.write(writer)));
            self.wait_for_writes();
            moves()
        });
        self.check_nothing_is_lost(primary);
    }

    fn tell_clients<'a>(&self, directory: impl IntoIterator<Item = &'a Server>) {
        *self.directory.lock().expect("not poisoned") = directory.into_iter().map(|server| server.port).collect();
    }

    fn application(&self, primary: Option<u16>) -> Application<'_> {
        Application { site: &self.site, directory: &self.directory, connections: HashMap::new(), primary }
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
            let mut functions = block("Before", "functions").to_owned();
            let mut shell = Command::new("timeout");
            if let Some(certificates) = &self.site.certificates {
                functions += block("Before", "With TLS");
                shell.current_dir(certificates.dir.path()).env("REDISCLI_AUTH", PASSWORD);
            }
            let script = format!("exec 2>&1; kvcore() {{ \"$KVCORE\" \"$@\"; }}\n{functions}{commands}");
            shell.args(["120", "bash", "-c", &script]).env("KVCORE", kvcore_path()).env("NAME", NAME).stdin(Stdio::null());
            for (name, server) in [("OLD", old), ("NEW", new)].into_iter().chain(sentinel.map(|server| ("SENTINEL", server))) {
                let port = self.site.announced_port(server);
                shell.env(format!("{name}_HOST"), "127.0.0.1").env(format!("{name}_PORT"), port.to_string());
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
    assert_eq!([old, new].map(|node| field_of(&mut with_password(node), "role")), ["slave", "master"]);
}

fn standalone(theirs: Program, site: Site) {
    let nodes = [theirs, TWO, theirs].map(|program| site.node(program));
    fill(&nodes[0]);
    site.protect(&nodes);
    let rehearsal = Rehearsal::new("A single server", site);
    rehearsal.run(&nodes[..1], || {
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

fn sentinel_set(theirs: Program, site: Site) {
    let nodes = [theirs, theirs, TWO].map(|program| site.node(program));
    let [first, replica, kvcore] = &nodes;
    replica.follow(site.announced_port(first));
    replica.linked();
    site.protect(&nodes);
    let dir = tempfile::tempdir().unwrap();
    let files = [0, 1, 2].map(|index| dir.path().join(format!("{index}.conf")));
    files.iter().for_each(|file| std::fs::write(file, site.sentinel_file(first)).unwrap());
    let sentinels = files.each_ref().map(|file| site.sentinel(theirs, file));
    wait_until("the Sentinels know all", || sentinels.iter().all(|sentinel| knows(&mut with_password(sentinel), 2, "1")));
    let rehearsal = Rehearsal::new("A Sentinel set", site);
    rehearsal.run(&sentinels, || {
        let replace = |old: &[Server], program| {
            let mut new: Vec<Server> = Vec::new();
            for (index, sentinel) in old.iter().enumerate() {
                with_password(sentinel).send(&["SHUTDOWN"]);
                wait_until("the Sentinel has ended", || sentinel.has_ended());
                new.push(rehearsal.site.sentinel(program, &files[index]));
                rehearsal.tell_clients(new.iter().chain(&old[index + 1..]));
                rehearsal.steps(&[1], first, kvcore, new.last());
            }
            new
        };
        let ours = replace(&sentinels, ONE);
        for (old, new) in [(first, kvcore), (kvcore, first)] {
            rehearsal.steps(&[2, 3], old, new, ours.first());
            rehearsal.steps(&[4], old, new, ours.first());
            check_handed_over(old, new);
            rehearsal.steps(&[5], old, new, ours.first());
        }
        for sentinel in replace(&ours, theirs) {
            assert_eq!(primary_port(&mut with_password(&sentinel)), rehearsal.site.announced_port(first));
        }
        first.port
    });
}

fn cluster(theirs: Program, site: Site) {
    let options = [FOLLOWING, &["--cluster-node-timeout", "15000"]].concat();
    let start = |program| site.start(&options, |options| lone(program, options));
    let (old, new) = (Clustered::of([theirs; 3].map(start).into(), 0).nodes, [TWO, ONE, ONE].map(start));
    site.protect(&old);
    site.protect(&new);
    let rehearsal = Rehearsal::new("A cluster", site);
    rehearsal.run(&old, || {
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
    ($module:ident, $later:ident, $site:expr) => {
        mod $module {
            use super::*;

            #[test]
            fn a_single_server_moves_in_and_back() {
                standalone(Program::Later(Later::$later), $site);
            }

            #[test]
            fn a_sentinel_set_moves_in_and_back() {
                sentinel_set(Program::Later(Later::$later), $site);
            }

            #[test]
            fn a_cluster_moves_in_and_back() {
                cluster(Program::Later(Later::$later), $site);
            }
        }
    };
}

rehearsals!(redis_8_8, Redis88, Site::open());
rehearsals!(valkey_9_1, Valkey91, Site::open());
rehearsals!(redis_8_8_secured, Redis88, Site::secured());
rehearsals!(valkey_9_1_secured, Valkey91, Site::secured());
