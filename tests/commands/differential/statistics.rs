//! What the servers count and show of generated commands: INFO's statistics, the slow log, MONITOR.
//!
//! One step at a time, on fresh counters, so that a difference names its command.

use crate::generated::{Check, Gen, Group, Step, command, show, weighted};
use crate::harness::{Client, Exceptions, Program, Server, Value, seed, setting, wait_until, words};
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// Differences after which a run gives up.
const FINDINGS_MAX: usize = 12;
/// Steps after which both servers are emptied.
const STEPS_BETWEEN_FLUSHES: usize = 300;

struct Side {
    server: Server,
    client: Client,
    monitor: Client,
}

/// The reference, and a kvcore that reports its version.
fn sides(reference: Program, cores: usize, extra: &[&str]) -> [Side; 2] {
    let reference = Server::start(reference, extra);
    let version = reference.info("redis_version");
    [reference, Server::kvcore(cores, &[extra, &["--redis-version", &version]].concat())].map(Side::new)
}

impl Side {
    fn new(server: Server) -> Side {
        let (client, mut monitor) = (server.client(), server.client());
        assert_eq!(monitor.run("MONITOR"), Value::ok());
        Side { server, client, monitor }
    }

    /// Runs commands one after the other on fresh counters. Returns what the server has recorded of them, a line each.
    fn observe(&mut self, commands: &[Vec<Vec<u8>>]) -> Vec<String> {
        self.begin();
        let replies: Vec<Value> = commands.iter().map(|args| self.client.command(args)).collect();
        let mut seen: Vec<String> = replies.iter().filter(|reply| reply.is_error()).map(Value::to_string).collect();
        seen.extend(self.seen());
        seen
    }

    fn begin(&mut self) {
        for line in ["CONFIG RESETSTAT", "SLOWLOG RESET", "ECHO begins"] {
            self.client.run(line);
        }
    }

    /// What the server has recorded since [`Side::begin`].
    fn seen(&mut self) -> Vec<String> {
        self.client.run("ECHO ends");
        let mut seen = self.statistics();
        seen.extend(self.slow_log());
        seen.extend(self.monitored());
        seen
    }

    /// Another client sends the first line and waits; this one sends the others, which end the wait. Returns what the server has
    /// recorded during the wait and after it.
    fn observe_wait(&mut self, lines: &[&str]) -> Vec<String> {
        self.client.run("FLUSHALL");
        let mut waiting = self.server.client();
        let id = waiting.run("CLIENT ID").to_string();
        self.begin();
        waiting.send(&words(lines[0]));
        // Not compared: INFO, which was sent any number of times, and REPLICAOF, which counts as failed in redis-server if it
        // ends a client's wait.
        let is_compared = |line: &String| !["info", "total_commands", "cmdstat_replicaof"].iter().any(|part| line.contains(part));
        let mut seen = Vec::new();
        // A wait that ends by its timeout may be over at any moment.
        if lines.len() > 1 {
            wait_until("the client to wait", || self.client.info("clients", "blocked_clients") == "1");
            seen.extend(self.statistics().into_iter().filter(is_compared));
            seen.extend(self.slow_log().into_iter().filter(|line| !line.contains("INFO")));
        }
        for line in &lines[1..] {
            seen.push(format!("{line} {}", self.client.run(&line.replace("ID", &id[1..]))));
        }
        seen.push(format!("was told {}", waiting.reply()));
        seen.extend(self.statistics().into_iter().filter(is_compared));
        seen
    }

    fn statistics(&mut self) -> Vec<String> {
        let text = self.client.run("INFO everything").text();
        let is_compared = |line: &str| {
            ["cmdstat_", "errorstat_", "latency_percentiles_usec_"].iter().any(|part| line.starts_with(part))
                || ["keyspace_hits:", "keyspace_misses:", "total_error_replies:", "total_commands_processed:"]
                    .iter()
                    .any(|name| line.starts_with(name))
        };
        let mut lines: Vec<String> = text.lines().filter(|line| is_compared(line)).map(without_times).collect();
        lines.sort();
        lines
    }

    fn slow_log(&mut self) -> Vec<String> {
        let entries = self.client.run("SLOWLOG GET -1").items();
        let args = |entry: &Value| entry.items()[3].items().iter().map(|arg| arg.bytes().to_vec()).collect::<Vec<_>>();
        entries.iter().rev().map(|entry| format!("slow log: {}", show(&args(entry)))).collect()
    }

    /// What the monitor has been shown between the marks.
    fn monitored(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let line = self.monitor.message().text();
            let shown = line.split_once("] ").map_or(&*line, |(_, command)| command).to_owned();
            match shown.as_str() {
                "\"ECHO\" \"begins\"" => lines.clear(),
                "\"ECHO\" \"ends\"" => return lines,
                _ => lines.push(format!("monitor: {shown}")),
            }
        }
    }
}

/// `cmdstat_get:calls=1,usec=5,…` without what is measured.
fn without_times(line: &str) -> String {
    let (name, rest) = line.split_once(':').unwrap_or((line, ""));
    let fields: Vec<&str> =
        rest.split(',').filter(|field| !["usec", "p", "slowlog_time"].iter().any(|start| field.starts_with(start))).collect();
    format!("{name}:{}", fields.join(","))
}

/// The lines that `there` lacks, or has less often.
fn only(here: &[String], there: &[String]) -> String {
    let count = |lines: &[String], line| lines.iter().filter(|other| *other == line).count();
    here.iter().filter(|line| count(here, *line) > count(there, *line)).fold(String::new(), |text, line| text + "\n    " + line)
}

/// Compares what is counted and shown of generated commands, `steps` of them unless `KVCORE_STEPS` says otherwise.
pub(crate) fn run(name: &str, reference: Program, groups: &[(usize, Group)], cores: usize, steps: u64) {
    let (seed, extra) =
        (seed(), ["--enable-debug-command", "yes", "--slowlog-log-slower-than", "0", "--slowlog-max-len", "1000"]);
    let mut g = Gen::new(seed);
    let mut sides = sides(reference, cores, &extra);
    let mut findings = BTreeMap::new();
    let steps = setting("KVCORE_STEPS", steps) as usize;
    for number in 0..steps {
        if findings.len() >= FINDINGS_MAX {
            break;
        }
        if number % STEPS_BETWEEN_FLUSHES == 0 {
            sides.iter_mut().for_each(|side| drop(side.client.run("FLUSHALL")));
        }
        let commands = some_commands(groups, &mut g, reference == Program::Redis);
        let [reference, tested] = sides.each_mut().map(|side| side.observe(&commands));
        if reference != tested {
            let shown: Vec<String> = commands.iter().map(|args| show(args)).collect();
            let text = format!(
                "  {}\n  redis {}\n  kvcore {}\n",
                shown.join("\n  "),
                only(&reference, &tested),
                only(&tested, &reference)
            );
            findings.entry(shown[0].split(' ').next().unwrap_or_default().to_uppercase()).or_insert(text);
        }
    }
    sides[1].server.check_healthy();
    drop(sides);
    if !findings.is_empty() {
        let mut report = format!("{name}: {} differences; replay with KVCORE_SEED={seed} KVCORE_STEPS={steps}\n", findings.len());
        for (what, text) in &findings {
            let _ = write!(report, "\n== {what}\n{text}");
        }
        panic!("{report}");
    }
}

/// The headings of INFO's sections, each followed by the names of its fields.
fn outline(client: &mut Client, request: &str) -> Vec<String> {
    let (text, mut heading) = (client.run(request).text(), "");
    let mut names = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match line.split_once(':') {
            Some((name, _)) => names.push(format!("{heading} {name}")),
            None => {
                heading = line;
                names.push(line.to_owned());
            }
        }
    }
    names
}

/// After a generated workload INFO has the reference's sections in their order, and all its fields but those that are `absent`.
pub(crate) fn run_outline(reference: Program, groups: &[(usize, Group)], absent: &[&'static str]) {
    let (mut sides, mut g) = (sides(reference, 2, &[]), Gen::new(seed()));
    for _ in 0..STEPS_BETWEEN_FLUSHES {
        let commands = some_commands(groups, &mut g, false);
        sides.iter_mut().for_each(|side| _ = side.client.pipeline(&commands));
    }
    let absent = Exceptions::new(absent);
    for request in ["INFO", "INFO default", "INFO ALL", "INFO everything", "INFO keyspace CPU nosuch", "INFO errorstats"] {
        let [mut wanted, seen] = sides.each_mut().map(|side| outline(&mut side.client, request));
        wanted.retain(|name| seen.contains(name) || !absent.excuse(name));
        let missing: Vec<_> = wanted.iter().filter(|name| !seen.contains(name)).collect();
        assert!(missing.is_empty(), "{request} lacks {missing:?}");
        let is_heading = |name: &&String| {
            name.matches(' ').count() == 1 && !["# Cores", "# Search", "# Tiering", "# Userstats"].contains(&name.as_str())
        };
        assert_eq!(Vec::from_iter(seen.iter().filter(is_heading)), Vec::from_iter(wanted.iter().filter(is_heading)), "{request}");
    }
}

/// Clients that wait, and what ends their waiting.
const WAITS: &[&[&str]] = &[
    &["BLPOP k l 0", "RPUSH l 1"],
    &["BLPOP k l 0.01"],
    &["BRPOPLPUSH k l 0", "LPUSH k 1"],
    &["BLMOVE k l LEFT LEFT 0", "SET l text", "RPUSH k 1"],
    &["BLMPOP 0 2 k l LEFT", "MULTI", "RPUSH k 1", "RPUSH l 2", "EXEC"],
    &["BZPOPMIN k l m 0", "ZADD m 1 a"],
    &["BZMPOP 0 3 k l m MAX", "ZADD k 1 a 2 b"],
    &["BLPOP k l 0", "CLIENT UNBLOCK ID"],
    &["BLPOP k l 0", "CLIENT UNBLOCK ID ERROR"],
    &["BLPOP k l 0", "REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"],
    &["BLMOVE k l LEFT LEFT 0", "REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"],
    &["XREAD BLOCK 0 STREAMS k l $ 5", "XADD k 1 a b"],
    &["XREAD BLOCK 10 STREAMS k l $ $"],
    &["XREAD BLOCK 0 STREAMS k l 0 0", "SET k text", "MULTI", "XADD m 1 a b", "XADD l 1 a b", "DEL k", "EXEC"],
    &["XREAD BLOCK 0 STREAMS k l 0 0", "REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"],
    &["WAIT 1 0", "REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"],
];

/// Compares what is counted of commands that wait, while they do and afterwards.
pub(crate) fn run_waits(reference: Program, cores: usize) {
    let extra = ["--slowlog-log-slower-than", "0"];
    let mut sides = sides(reference, cores, &extra);
    let mut report = String::new();
    // Later servers count a WAIT twice if it ends with an error, and look again for the streams that nobody has written.
    let is_later = reference != Program::Redis;
    for lines in WAITS.iter().filter(|lines| !is_later || !lines[0].starts_with("WAIT")) {
        let is_compared = |line: &String| !(is_later && lines[0].starts_with("XREAD") && line.starts_with("keyspace_misses"));
        let [reference, tested] =
            sides.each_mut().map(|side| Vec::from_iter(side.observe_wait(lines).into_iter().filter(is_compared)));
        if tested != reference {
            let (only_there, only_here) = (only(&reference, &tested), only(&tested, &reference));
            let _ = writeln!(report, "{lines:?} with {cores} cores\n  redis {only_there}\n  kvcore {only_here}");
        }
    }
    assert!(report.is_empty(), "{report}");
    for Side { server, client, .. } in &mut sides {
        let mut paused = server.client();
        client.run("CLIENT PAUSE 100000 WRITE");
        paused.send(&["SET", "k", "v"]);
        wait_until("the paused client to count as blocked", || client.info("clients", "blocked_clients") == "1");
        client.run("CLIENT UNPAUSE");
        assert_eq!(paused.reply(), Value::ok());
    }
}

/// A command that leaves the same on both sides, or a transaction of some. Later servers have other errors for some malformed
/// commands, so those come only if `may_spoil`.
fn some_commands(groups: &[(usize, Group)], g: &mut Gen, may_spoil: bool) -> Vec<Vec<Vec<u8>>> {
    g.quiet = true;
    let is_transaction = g.chance(20);
    let mut step = || loop {
        let mut step = weighted(groups, g);
        if may_spoil && g.chance(10) {
            g.spoil(&mut step);
        }
        if is_same_on_both(&step) {
            return step.args;
        }
    };
    if is_transaction { vec![command!["MULTI"], step(), step(), step(), command!["EXEC"]] } else { vec![step()] }
}

/// A random choice may differ between the sides, SCAN meets other keys on each, and HELLO would change how the replies are read.
/// Later servers have narrowed the range of maxmemory-samples.
fn is_same_on_both(step: &Step) -> bool {
    step.check != Check::Pop
        && !step.args.iter().any(|arg| arg == b"maxmemory-samples")
        && !["HELLO", "MULTI", "EXEC", "DISCARD", "SCAN"].contains(&step.name().as_str())
}
