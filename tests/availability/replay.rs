//! `kvcore --record` and `kvcore --replay`: what is stored, what is sent, what counts as a difference, and what is left behind.

use crate::harness::applications::{node, python};
use crate::harness::certificates::Certificates;
use crate::harness::clusters::address;
use crate::harness::following::TWO;
use crate::harness::{Client, Later, Program, Server, free_port, kvcore_path, names, ok, wait_until, words};
use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const HEAD: &[u8] = b"kvcore-traffic 1\n";
const SAME: &str = "kvcore refuses no command, and answers as Redis";

#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    /// Standard error, then standard output.
    text: String,
}

impl Outcome {
    fn of(mut child: Child) -> Outcome {
        let mut text = String::new();
        if let Some(mut errors) = child.stderr.take() {
            errors.read_to_string(&mut text).expect("text");
        }
        let output = child.wait_with_output().expect("an end");
        Outcome { code: output.status.code(), text: text + &String::from_utf8_lossy(&output.stdout) }
    }

    #[track_caller]
    fn check(&self, code: i32, parts: &[&str]) {
        assert!(self.code == Some(code) && parts.iter().all(|part| self.text.contains(part)), "{:?}\n{}", self.code, self.text);
    }
}

/// The user's directory, with the recording `traffic.rec`. The servers of a replay live in `tmp`.
struct Desk(tempfile::TempDir);

impl Desk {
    fn new() -> Desk {
        let desk = Desk(tempfile::tempdir().expect("a directory"));
        fs::create_dir(desk.path("tmp")).expect("made");
        desk
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn start(&self, arguments: &[&str]) -> Child {
        let mut command = Command::new(kvcore_path());
        command.args(arguments).current_dir(self.0.path()).env("TMPDIR", self.path("tmp")).env_remove("REDISCLI_AUTH");
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("kvcore starts")
    }

    /// Returns when the server is being recorded.
    fn start_recording(&self, from: &str, more: &[&str]) -> Child {
        let mut child = self.start(&[&["--record", "traffic.rec", "--from", from, "--for", "10m"], more].concat());
        let mut line = String::new();
        BufReader::with_capacity(1, child.stderr.as_mut().expect("a pipe")).read_line(&mut line).expect("text");
        assert!(line.starts_with("Recording "), "{line}");
        child
    }

    fn record(&self, from: &str, more: &[&str], traffic: impl FnOnce()) -> Outcome {
        let child = self.start_recording(from, &[&["--max-delay", "1m"], more].concat());
        traffic();
        signal(&child, "INT");
        let outcome = Outcome::of(child);
        outcome.check(0, &["can halve the throughput", "Recorded ", "MONITOR does not show replies"]);
        outcome
    }

    fn replay(&self, more: &[&str]) -> Outcome {
        let arguments = ["--replay", "traffic.rec", "--cores", "2", "--pace", "fast", "--page", "page.html"];
        let outcome = Outcome::of(self.start(&[&arguments, more].concat()));
        assert_eq!(names(&self.path("tmp")), [""; 0], "{outcome:?}");
        outcome
    }

    /// How often kvcore has run a command in the measured run, as the page says.
    fn calls(&self, name: &str) -> u64 {
        let page = fs::read_to_string(self.path("page.html")).expect("a page");
        let Some((_, rest)) = page.split_once(&format!(">{name}</th><td>")) else { return 0 };
        rest.split('<').next().expect("a cell").replace(',', "").parse().expect("a number")
    }

    /// Writes a recording as the manual describes it. Each command has its second and its client.
    fn write(&self, source: &str, commands: &[(u64, u16, &str)]) {
        fn put_words(line: &str, block: &mut Vec<u8>) {
            block.extend((words(line).len() as u32).to_le_bytes());
            for word in words(line) {
                block.extend((word.len() as u32).to_le_bytes());
                block.extend(word);
            }
        }
        let mut block = vec![1];
        put_words(source, &mut block);
        for (second, client, line) in commands {
            block.push(3);
            block.extend([second * 1_000_000, (1_700_000_000 + second) * 1_000_000].map(u64::to_le_bytes).concat());
            block.extend(client.to_le_bytes());
            block.extend([0; 5]);
            put_words(line, &mut block);
            block.extend([0; 4]);
        }
        block.push(5);
        let mut frame = Vec::with_capacity(zstd_safe::compress_bound(block.len()));
        zstd_safe::compress(&mut frame, &block, 1).expect("compressed");
        fs::write(self.path("traffic.rec"), [HEAD, &(frame.len() as u32).to_le_bytes(), &frame].concat()).expect("written");
    }

    /// Whether the recording's entries have these bytes.
    fn holds(&self, bytes: &[u8]) -> bool {
        let file = fs::read(self.path("traffic.rec")).expect("a recording");
        let mut rest = file.strip_prefix(HEAD).expect("its first line");
        let mut entries = Vec::new();
        while let Some((length, frames)) = rest.split_first_chunk() {
            let frame;
            (frame, rest) = frames.split_at(u32::from_le_bytes(*length) as usize);
            let mut block = Vec::with_capacity(1 << 20);
            zstd_safe::decompress(&mut block, frame).expect("a frame");
            entries.extend(block);
        }
        entries.windows(bytes.len()).any(|window| window == bytes)
    }
}

fn signal(child: &Child, name: &str) {
    assert!(Command::new("kill").args(["-s", name, &child.id().to_string()]).status().expect("kill runs").success());
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("a file").permissions().mode() & 0o777
}

#[track_caller]
fn run_all(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let reply = client.run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

/// A script that runs STRLEN if the condition holds. So the page's count of STRLEN shows what a replay has done to the data.
fn witness(condition: &str) -> String {
    format!("EVAL \"if {condition} then redis.call('strlen', 'witness') end\" 0")
}

/// Traffic of every kind, of which the fixture is a recording. Its connections and two of its scripts are older than the recording.
fn record_every_kind(desk: &Desk, server: &Server) -> Outcome {
    let mut app = server.client();
    let mut worker = server.client3();
    let mut listener = server.client();
    let scripts = ["return redis.call('incrby', KEYS[1], 2)", "return redis.call('decr', KEYS[1]) + redis.call('llen', 'x')"];
    let [hidden, shown_later] = scripts.map(|script| app.command(&["SCRIPT", "LOAD", script]).text());
    run_all(
        &mut app,
        &[r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() return redis.call('hlen', 'h') end)""##],
    );
    ok(&mut worker, "SELECT 3");
    desk.record(&address(server), &[], || {
        let binary: Vec<u8> = (0..=255).chain(*b"] \"x\" \\x41").collect();
        app.command(&[&b"SET"[..], b"binary", &binary]);
        run_all(&mut app, &[&witness("redis.call('get', 'binary'):byte(256) == 255 and #redis.call('get', 'binary') == 266")]);
        run_all(&mut app, &[&format!("EVALSHA {hidden} 1 n"), &format!("EVALSHA {shown_later} 1 n"), "FCALL f 0"]);
        app.command(&["EVAL", scripts[1], "1", "n"]);
        run_all(&mut app, &["EVAL \"return redis.call('incr', 'n')\" 0", &witness("redis.call('get', 'n') == '1'")]);

        listener.run("SUBSCRIBE news");
        worker.send(&["BLMOVE", "jobs", "taken", "LEFT", "LEFT", "0"]);
        wait_until("the worker is blocked", || server.info("blocked_clients") == "1");
        run_all(&mut app, &["PUBLISH news 1", "MULTI", "SELECT 3", "RPUSH jobs a", "PUBLISH news 2", "EXEC"]);
        worker.reply();
        run_all(&mut worker, &["BRPOP nothing 0.01", &witness("redis.call('lindex', 'taken', 0) == 'a'")]);
        run_all(
            &mut app,
            &["SELECT 0", &witness("redis.call('exists', 'taken') == 0 and redis.call('publish', 'news', 3) == 1")],
        );

        // What follows differs between any two servers.
        let members: String = (0..300).map(|number| format!(" m{number}")).collect();
        run_all(
            &mut worker,
            &[&format!("SADD set{members}"), &format!("HSET h{members}"), "SMEMBERS set", "HGETALL h", "KEYS *"],
        );
        run_all(
            &mut worker,
            &["SPOP set 100", "SUNIONSTORE copy set", "SMEMBERS copy", "SET t 1 EX 100", "PTTL t", "TIME", "INFO"],
        );
        let cursor = worker.run("HSCAN h 0").items()[0].text();
        run_all(
            &mut worker,
            &[&format!("HSCAN h {cursor}"), "EVAL \"return redis.call('time')\" 0", "XGROUP CREATE s g $ MKSTREAM"],
        );
        run_all(&mut worker, &["EVAL \"return redis.call('xadd', 's', '*', 'f', 'v')\" 0", "XREADGROUP GROUP g c STREAMS s >"]);
        run_all(&mut worker, &["SET brief 1 PX 1"]);
        for _ in 0..50 {
            worker.run("INCR brief");
            worker.run("PEXPIRE brief 1 NX");
        }
        let soon = worker.run("TIME").items()[0].text().parse::<u64>().expect("seconds") + 100;
        run_all(&mut worker, &[&format!("EXPIREAT t {soon}"), &witness("redis.call('ttl', 't') > 0"), "QUIT"]);
    })
}

/// `hidden_scripts`: whether the recorded server has kept the text of a script to itself.
#[track_caller]
fn check_every_kind(desk: &Desk, hidden_scripts: bool) {
    let outcome = desk.replay(&["--beside", "redis-server"]);
    outcome.check(0, &[SAME, "Not counted: ", "Choose `cores 2`", "kvcore is "]);
    assert_eq!(outcome.text.contains("lacks the text of 1 script."), hidden_scripts, "{}", outcome.text);
    assert_eq!(["strlen", "incrby", "decr", "hlen", "exec"].map(|name| desk.calls(name)), [5, 1, 2, 1, 1], "{}", outcome.text);
}

#[test]
fn traffic_of_every_kind_does_again_what_it_did() {
    let desk = Desk::new();
    record_every_kind(&desk, &Server::redis(&[])).check(0, &["does not show the text of 1 script"]);
    check_every_kind(&desk, true);
    assert_eq!([mode(&desk.path("traffic.rec")), mode(&desk.path("page.html"))], [0o600; 2]);
    assert!(desk.calls("hello") > 0, "the worker's connection speaks RESP3");
}

#[test]
fn kvcore_is_recorded_with_the_texts_of_its_scripts() {
    let desk = Desk::new();
    record_every_kind(&desk, &Server::start(TWO, &[]));
    check_every_kind(&desk, false);
}

#[test]
fn a_recording_of_format_1_is_replayed() {
    let desk = Desk::new();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/traffic-1/traffic.rec");
    fs::copy(fixture, desk.path("traffic.rec")).expect("copied");
    check_every_kind(&desk, true);
}

#[test]
fn refusals_and_differences_are_named_once_and_as_text() {
    let desk = Desk::new();
    let commands = [
        (0, 0, "EVAL \"redis.call('set', KEYS[1], 19.99)\" 1 <b>\x1b"),
        (0, 0, "MULTI"),
        (0, 0, "PING"),
        (0, 0, "GET <b>\x1b"),
        (0, 0, "EXEC"),
        (0, 1, "SETRANGE long 2000000 x"),
        (0, 1, "STRLEN long"),
        (0, 1, "GRAPH.QUERY g x"),
        (0, 1, "GRAPH.QUERY g y"),
    ];
    desk.write("Redis", &commands);
    let unlike = ["--kvcore-with", "redis-version 7.4.0", "--kvcore-with", "proto-max-bulk-len 1mb"];
    let outcome = desk.replay(&[&["--beside", "redis-server"], &unlike[..]].concat());
    let example = ["different get x1: first at command 4: GET <b>\\x1b", "kvcore: \"19.99\"", ": \"19.989999999999998\""];
    outcome.check(1, &["refuses 3 commands, and answers 1 differently", "refused graph.query x2", "refused setrange x1"]);
    outcome.check(1, &example);
    let page = fs::read_to_string(desk.path("page.html")).expect("a page");
    assert!(page.contains("GET &lt;b&gt;\\x1b") && page.contains("<polyline") && !page.contains("<b>"), "{page}");
    desk.replay(&[]).check(1, &["kvcore refuses 2 commands. Give --beside"]);
}

#[test]
fn a_replay_starts_from_the_snapshot_keeps_the_pace_and_only_reads() {
    let desk = Desk::new();
    let source = Server::redis(&[]);
    run_all(&mut source.client(), &["SET old 1", "SAVE"]);
    fs::copy(source.dir.path().join("dump.rdb"), desk.path("old.rdb")).expect("copied");
    let snapshot = fs::read(desk.path("old.rdb")).expect("read");
    let has_old = witness("redis.call('exists', 'old') == 1");
    desk.write("Redis appendonly yes", &[(5, 0, &has_old), (6, 1, "FLUSHALL"), (6, 1, "SAVE")]);
    let arguments = "--replay traffic.rec --data old.rdb --beside redis-server --cores 2,1 --page page.html --csv figures.csv";
    let outcome = Outcome::of(desk.start(&arguments.split(' ').collect::<Vec<_>>()));
    outcome.check(0, &["at the recorded pace", "with 1 key; all with appendonly yes", "kvcore, 1 core ", "kvcore, 2 cores "]);
    assert_eq!(desk.calls("strlen"), 1);
    assert_eq!(fs::read(desk.path("old.rdb")).expect("read"), snapshot);
    let figures = fs::read_to_string(desk.path("figures.csv")).expect("read");
    let seconds: Vec<f64> = figures.lines().skip(1).filter_map(|row| row.split(',').nth(4)?.parse().ok()).collect();
    assert!(seconds.len() == 3 && seconds.iter().all(|seconds| *seconds >= 1.0), "{figures}");
}

#[test]
fn no_login_reaches_the_file() {
    let desk = Desk::new();
    let made = Certificates::new();
    let (server, port) = made.server(TWO, &[]);
    let mut client = server.client();
    run_all(&mut client, &["ACL SETUSER watcher on >s3cret-w +monitor", "CONFIG SET requirepass s3cret-d"]);
    fs::write(desk.path("password"), "s3cret-w\n").expect("written");
    let files = ["ca.crt", "node.crt", "node.key"].map(|file| made.path(file));
    let tls = ["--record-ca-cert-file", &files[0], "--record-cert-file", &files[1], "--record-key-file", &files[2]];
    let url = format!("rediss://watcher@127.0.0.1:{port}");
    let refused = Outcome::of(desk.start(&[&["--record", "traffic.rec", "--from", &url], &tls[..]].concat()));
    refused.check(2, &["refuses the user or the password"]);
    Outcome::of(desk.start(&["--record", "traffic.rec", "--from", &address(&server)])).check(2, &["refuses MONITOR: NOAUTH"]);
    let outcome = desk.record(&url, &[&["--record-password-file", "password"], &tls[..]].concat(), || {
        run_all(&mut client, &["AUTH s3cret-d", "HELLO 2 AUTH default s3cret-d SETNAME shop", "ACL SETUSER ann >s3cret-a"]);
        run_all(
            &mut client,
            &["CONFIG SET masterauth s3cret-m", &format!("MIGRATE 127.0.0.1 {} none 0 1 AUTH s3cret-x", server.port)],
        );
        client.run("HELLO 2 s3cret-misplaced");
        ok(&mut client, "SET last 1");
    });
    assert!(desk.holds(b"shop") && desk.holds(b"last") && !desk.holds(b"s3cret") && !outcome.text.contains("s3cret"));
    Outcome::of(desk.start(&["--record", "traffic.rec", "--from", &address(&server)])).check(2, &["File exists"]);
    desk.replay(&[]).check(0, &["Not sent: migrate x1."]);
}

#[test]
fn nothing_in_a_recording_reaches_beyond_the_replay_s_servers() {
    let desk = Desk::new();
    let outside = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = outside.local_addr().expect("its address").port();
    let lines = [
        "SET k 1".to_owned(),
        format!("REPLICAOF 127.0.0.1 {port}"),
        format!("MIGRATE 127.0.0.1 {port} k 0 100"),
        format!("EVAL \"return redis.call('migrate', '127.0.0.1', {port}, 'k', 0, 100)\" 0"),
        format!("CONFIG SET dir {}", desk.0.path().display()),
        "SAVE".to_owned(),
        "MODULE LOAD none.so".to_owned(),
        "CLIENT KILL TYPE normal".to_owned(),
        "CLIENT REPLY OFF".to_owned(),
        "ACL SETUSER default off".to_owned(),
        "WAIT 1 0".to_owned(),
        "RESET".to_owned(),
        "SHUTDOWN".to_owned(),
        witness("redis.call('get', 'k') == '1'"),
    ];
    let source = format!("Redis replicaof \"127.0.0.1 {port}\" databases \"4\\nreplicaof 127.0.0.1 {port}\"");
    desk.write(&source, &lines.each_ref().map(|line| (0, 0, line.as_str())));
    let not_sent = "Not sent: acl x1, client|kill x1, client|reply x1, config x1, migrate x1, module x1, replicaof x1, save x1";
    desk.replay(&["--beside", "redis-server"]).check(0, &[SAME, not_sent]);
    assert_eq!(desk.calls("strlen"), 1);
    outside.set_nonblocking(true).expect("set");
    assert_eq!(outside.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    assert_eq!(names(desk.0.path()), ["page.html", "tmp", "traffic.rec"]);
    desk.replay(&["--with", &format!("replicaof 127.0.0.1 {port}")]).check(2, &["does not let its servers take replicaof"]);
}

#[test]
fn the_servers_are_closed_to_others_and_end_with_the_replay() {
    let desk = Desk::new();
    desk.write("Redis", &[(0, 0, "PING"), (1000, 0, "PING")]);
    for name in ["INT", "KILL"] {
        let child = desk.start(&["--replay", "traffic.rec", "--cores", "1", "--with", "appendonly yes"]);
        // Only the measured server appends, and it lives for long.
        let measured = || {
            names(&desk.path("tmp"))
                .into_iter()
                .map(|name| desk.path("tmp").join(name))
                .find(|dir| dir.join("appendonlydir").exists())
        };
        wait_until("the measured server runs", || measured().is_some());
        let directory = measured().expect("its directory");
        let configuration = fs::read_to_string(directory.join("replay.conf")).expect("its file");
        let port: u16 = configuration.lines().find_map(|line| line.strip_prefix("port ")?.parse().ok()).expect("its port");
        assert_eq!(mode(&directory), 0o700);
        assert!(Client::connect(port).expect("connected").run("GET a").text().starts_with("NOAUTH"));
        signal(&child, name);
        let outcome = Outcome::of(child);
        wait_until("the server has ended", || TcpStream::connect(("127.0.0.1", port)).is_err());
        if name == "INT" {
            outcome.check(2, &["interrupted"]);
            assert_eq!(names(&desk.path("tmp")), [""; 0]);
        }
    }
}

#[test]
fn a_bad_file_or_server_is_named() {
    let desk = Desk::new();
    desk.write("Redis", &[(0, 0, "PING")]);
    desk.replay(&["--beside", "./none"]).check(2, &["--beside ./none: No such file"]);
    desk.replay(&["--beside", "false"]).check(2, &["false: it has ended"]);
    desk.replay(&["--data", "traffic.rec"]).check(2, &["kvcore, 2 cores: ", "Its log ends:"]);
    desk.replay(&["--csv", "traffic.rec"]).check(2, &["would be overwritten"]);
    let whole = fs::read(desk.path("traffic.rec")).expect("read");
    let mut damaged = whole.clone();
    damaged[HEAD.len() + 5] ^= 1;
    for (bytes, why) in [
        (&b""[..], "traffic.rec is empty"),
        (b"REDIS0011", "is a snapshot"),
        (b"1700000000.000001 [0 lua] \"get\"\n", "is no recording"),
        (b"kvcore-traffic 2\n", "has format 2"),
        (&whole[..whole.len() - 1], "holds no command, and is cut short"),
        (&damaged, "is damaged in the block at byte 17"),
    ] {
        fs::write(desk.path("traffic.rec"), bytes).expect("written");
        desk.replay(&[]).check(2, &[why]);
    }
    Outcome::of(desk.start(&["--record", "new.rec", "--from", &format!("127.0.0.1:{}", free_port())]))
        .check(2, &["cannot connect"]);
    assert_eq!(names(desk.0.path()), ["tmp", "traffic.rec"]);
}

#[test]
fn a_killed_recorder_leaves_what_it_has_written() {
    let desk = Desk::new();
    let server = Server::redis(&[]);
    let child = desk.start_recording(&address(&server), &["--max-delay", "1m"]);
    ok(&mut server.client(), "SET a 1");
    wait_until("the command is in the file", || desk.replay(&[]).code == Some(0));
    signal(&child, "KILL");
    Outcome::of(child);
    desk.replay(&[]).check(0, &["Replayed 1 command of 1 connection", "The recording is cut short."]);
}

#[test]
fn a_recording_ends_in_time_or_when_the_server_suffers() {
    let desk = Desk::new();
    let server = Server::redis(&[]);
    let timed = desk.start(&["--record", "timed.rec", "--from", &address(&server), "--for", "300ms", "--max-delay", "1m"]);
    Outcome::of(timed).check(0, &["Recorded 0 commands"]);
    let mut child = desk.start_recording(&address(&server), &["--max-delay", "1ms"]);
    let mut client = server.client();
    wait_until("the recorder stops", || {
        ok(&mut client, "CLIENT PAUSE 400");
        child.try_wait().expect("a child").is_some()
    });
    Outcome::of(child).check(1, &["stopped early: the server's replies take"]);
    assert!(!client.run("CLIENT LIST").text().contains("cmd=monitor"));
}

#[test]
fn a_terminal_gets_a_progress_bar() {
    let desk = Desk::new();
    desk.write("Redis", &[(0, 0, "PING"), (1, 0, "PING")]);
    let mut script = Command::new("script");
    script.args(["-qec", r#""$KVCORE" --replay traffic.rec --cores 1"#, "/dev/null"]).current_dir(desk.0.path());
    let output = script.env("KVCORE", kvcore_path()).env("TERM", "xterm").output().expect("script is installed");
    let screen = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && screen.contains("% measuring kvcore, 1 core"), "{screen}");
}

/// Records an application on Redis 8.8, and replays it beside that. Returns the desk with the page.
fn replay_application(application: impl FnOnce(u16)) -> Desk {
    let desk = Desk::new();
    let server = Server::start(Program::Later(Later::Redis88), &[]);
    desk.record(&address(&server), &[], || application(server.port));
    let outcome = desk.replay(&["--beside", &Later::Redis88.path().to_string_lossy()]);
    outcome.check(0, &["recorded from Redis 8.8", SAME, "redis-version 8.8"]);
    assert!(!outcome.text.contains("failed on every server") && outcome.text.lines().count() < 30, "{}", outcome.text);
    desk
}

#[test]
fn rq_and_celery_are_answered_as_by_redis_8() {
    let desk = replay_application(|port| python(port, "queues.py", &[]));
    assert!(["brpop", "exec", "subscribe", "publish", "xadd"].iter().all(|name| desk.calls(name) > 0));
}

#[test]
fn bullmq_is_answered_as_by_redis_8() {
    let desk = replay_application(|port| node(port, "../../perf/bullmq.js", &["500"]));
    assert!(desk.calls("evalsha") > 900 && desk.calls("bzpopmin") > 0);
    // A worker fetches its next job only if it has found the one that it finishes.
    assert!(desk.calls("rpoplpush") >= 500, "{}", desk.calls("rpoplpush"));
}
