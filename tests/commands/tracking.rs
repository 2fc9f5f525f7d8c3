//! CLIENT TRACKING: the messages are those of redis-server, and no cache keeps a value for good that is not there any more.

mod caches;

use crate::harness::busy::key_of;
use crate::harness::{self, Client, Program, Server, Value, wait_until};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const PROGRAMS: [Program; 4] =
    [Program::Redis, Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 2 }, Program::Kvcore { cores: 4 }];

/// The connections of a scenario. Each line begins with the letter of the one that sends it.
struct Cast {
    /// Speaks RESP3, and tracks.
    a: Client,
    /// Speaks RESP2, and has its messages sent to `c`.
    b: Client,
    /// Speaks RESP2, and listens.
    c: Client,
    /// Changes what others have read.
    w: Client,
}

/// The keys of a message that is about a cache; `None`: it is about another thing. All keys are `*`.
fn invalidated(message: &Value) -> Option<Vec<String>> {
    let items = message.items();
    let keys = match &items[..] {
        [kind, keys] if kind.text() == "invalidate" => keys,
        [_, channel, keys] if channel.text() == "__redis__:invalidate" => keys,
        _ => return None,
    };
    Some(if keys.is_null() { vec!["*".into()] } else { keys.items().iter().map(Value::text).collect() })
}

impl Cast {
    fn new(server: &Server) -> Cast {
        let (a, mut b, mut c, w) = (server.client3(), server.client(), server.client(), server.client());
        let id = c.run("CLIENT ID").integer();
        c.run("SUBSCRIBE __redis__:invalidate");
        assert_eq!(b.run(&format!("CLIENT TRACKING on REDIRECT {id}")), Value::ok());
        Cast { a, b, c, w }
    }

    /// What the two caches were told since the last FLUSHALL: that comes behind everything else. The order of different keys is no part of it.
    fn told(&mut self) -> [Vec<String>; 2] {
        self.w.run("FLUSHALL");
        let Cast { a, c, .. } = self;
        [a, c].map(|client| {
            let mut keys = Vec::new();
            loop {
                let message = client.pushes.pop_front().unwrap_or_else(|| client.message());
                match invalidated(&message) {
                    Some(all) if all == ["*"] => break,
                    Some(some) => keys.extend(some),
                    None => keys.push(message.to_string()),
                }
            }
            keys.sort();
            keys
        })
    }

    /// Replies, and what the caches were told.
    fn play(&mut self, lines: &str) -> String {
        let mut story = String::new();
        for line in lines.split("; ") {
            let (who, words) = line.split_once(' ').expect("a letter and a command");
            let client = match who {
                "a" => &mut self.a,
                "b" => &mut self.b,
                _ => &mut self.w,
            };
            story.push_str(&format!("{line} -> {}\n", client.run(words)));
        }
        story + &format!("{:?}", self.told())
    }
}

/// Commands with the letter of the connection that sends them. Each scenario begins with tracking on and an empty data set.
const SCENARIOS: &[&str] = &[
    // What counts as reading.
    "w MSET s 1 t 1 u 1 v 1 x 1; w RPUSH l 1 2 3; w HSET h f 1; a GET s; a MGET t u none; a EXISTS v; a TTL x; \
     a LRANGE l 0 -1; a HGET h f; b GET s; b STRLEN t; w MSET s 2 t 2 u 2 v 2 x 2 none 1; w RPOP l; w HSET h f 2; w SET s 3",
    // What has not changed, and what only its reader has not noticed.
    "w SADD set 1; w SET s 1; a SMEMBERS set; a GET s; a GET other; w SADD set 1; w SETNX s 2; w DEL other; a SREM set 9",
    // Writing commands that read are no reading.
    "a SET s 1; a GETSET s 2; a GETDEL s; a INCR s; w SET s 3; a SETRANGE s 0 x; w SET s 4",
    // Keys that go, come and move, one core's or several's.
    "w MSET k1 1 k2 2 k3 3 k4 4 k5 5 k6 6 k7 7; a MGET k1 k2 k3 k4 k5 k6 k7 n1 n2; b MGET k1 n1; w RENAME k1 n1; \
     w COPY k2 n2; w MOVE k3 1; w UNLINK k4 k5; w PEXPIREAT k6 1; w EXPIRE k7 1000; w PERSIST k7",
    "w RPUSH l1 a b c; w SADD s1 1 2; w SADD s2 2 3; a LRANGE l1 0 -1; a LLEN l2; a SINTER s1 s2; a SCARD s3; \
     w LMOVE l1 l2 left right; w SINTERSTORE s3 s1 s2; w SMOVE s1 s2 1",
    // Transactions.
    "w MSET k1 1 k2 2 k3 3; a MULTI; a GET k1; a SET k2 5; a GET k2; a EXEC; w MULTI; w SET k1 2; w SET k2 2; w SET k3 2; \
     w EXEC",
    "w MSET k1 1 k2 2; a MULTI; a GET k1; a GET k2; a SET k1 2; a SET k2 2; a GET k1; a EXEC; w MSET k1 3 k2 3",
    // One's own changes.
    "a GET k; a SET k 1; a GET k; a DEL k",
    "a CLIENT TRACKING on NOLOOP; a MGET k j; a SET k 1; a MSET k 1 j 1; a MGET k j; w SET k 2; a SET k 2; a SET j 2",
    // Some commands only.
    "a CLIENT TRACKING off; a CLIENT TRACKING on OPTIN; a CLIENT CACHING yes; a CLIENT TRACKINGINFO; a GET k1; a GET k2; \
     a CLIENT TRACKINGINFO; a CLIENT CACHING yes; a MULTI; a GET k3; a GET k4; a EXEC; a GET k5; a CLIENT CACHING no; \
     w MSET k1 1 k2 1 k3 1 k4 1 k5 1",
    "a CLIENT TRACKING off; a CLIENT TRACKING on OPTOUT; a CLIENT CACHING no; a GET k1; a GET k2; a CLIENT CACHING no; \
     a nosuch; a GET k3; a CLIENT CACHING yes; a CLIENT TRACKINGINFO; w MSET k1 1 k2 1 k3 1",
    // Prefixes.
    "a CLIENT TRACKING off; a CLIENT TRACKING on BCAST PREFIX a: PREFIX b:; a CLIENT TRACKINGINFO; \
     w MSET a:1 1 b:1 1 c:1 1 a: 1; w SET a:7 1; a CLIENT TRACKING on BCAST PREFIX a:2; \
     a CLIENT TRACKING on BCAST PREFIX d; w SET d 1; w RENAME c:1 d:1; a CLIENT TRACKINGINFO; a SET a:5 1",
    "a CLIENT TRACKING off; a CLIENT TRACKING on BCAST NOLOOP; a CLIENT TRACKINGINFO; a SET mine 1; w SET theirs 1",
    // Scripts: whoever reads anything has read all declared keys.
    "w MSET k1{t} 1 k2{t} 1 k3{t} 1; a EVAL \"return redis.call('get', KEYS[1])\" 2 k1{t} k2{t}; \
     w MSET k1{t} 2 k2{t} 2 k3{t} 2; a EVAL \"return redis.call('set', KEYS[1], 1)\" 1 k1{t}; a EVAL \"return 1\" 1 k2{t}; \
     w MSET k1{t} 2 k2{t} 2",
    "w MSET k1 1 k2 1 k3 1; a EVAL \"return redis.call('mget', KEYS[1], KEYS[2], KEYS[3])\" 3 k1 k2 k3; w MSET k1 2 k2 2; \
     w EVAL \"return redis.call('set', KEYS[1], 1)\" 1 k3",
    // Errors.
    "a CLIENT TRACKING; a CLIENT TRACKING maybe; a CLIENT TRACKING on REDIRECT 99999999; a CLIENT TRACKING on REDIRECT x; \
     a CLIENT TRACKING on REDIRECT 0 FOO; a CLIENT TRACKING on REDIRECT; a CLIENT TRACKING on FOO; \
     a CLIENT TRACKING on PREFIX; a CLIENT TRACKING on PREFIX x; a CLIENT TRACKING on BCAST; \
     a CLIENT TRACKING on OPTIN OPTOUT; a CLIENT TRACKING on BCAST OPTIN; a CLIENT CACHING yes; a CLIENT CACHING no; \
     a CLIENT CACHING maybe; a CLIENT CACHING; a CLIENT TRACKINGINFO x; a CLIENT GETREDIR; w CLIENT GETREDIR; \
     w CLIENT CACHING yes; w CLIENT TRACKINGINFO",
    "a CLIENT TRACKING off; a CLIENT TRACKING on OPTIN; a CLIENT TRACKING on OPTOUT; a CLIENT TRACKING on BCAST; \
     a CLIENT CACHING no; a CLIENT CACHING maybe",
    "a CLIENT TRACKING off; a CLIENT TRACKING on BCAST; a CLIENT TRACKING on; a CLIENT TRACKING on BCAST PREFIX x; \
     a CLIENT CACHING yes; a CLIENT TRACKING off BCAST PREFIX a PREFIX ab; a CLIENT TRACKING on BCAST PREFIX ab PREFIX a; \
     a CLIENT TRACKING on",
    // It ends with the connection's state.
    "a GET k; a RESET; a CLIENT GETREDIR; a CLIENT TRACKINGINFO; a HELLO 3; a CLIENT TRACKING on",
];

#[test]
fn caches_are_told_what_redis_tells_them() {
    let stories = PROGRAMS.map(|program| {
        let server = Server::start(program, &[]);
        let play = |lines: &&str| {
            let mut cast = Cast::new(&server);
            cast.a.run("CLIENT TRACKING on");
            let story = cast.play(lines);
            // The number of the client differs.
            story.lines().filter(|line| !line.starts_with("a HELLO")).collect::<Vec<_>>().join("\n")
        };
        SCENARIOS.iter().map(play).collect::<Vec<String>>()
    });
    for other in 1..PROGRAMS.len() {
        for (redis, kvcore) in stories[0].iter().zip(&stories[other]) {
            assert_eq!(kvcore, redis, "{:?}", PROGRAMS[other]);
        }
    }
}

/// What one client sees of changes that no command makes, or that are about everything.
#[test]
fn whatever_removes_a_key_is_told() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        let (mut client, mut writer) = (server.client3(), server.client());
        client.run("CLIENT TRACKING on");
        let hears = |client: &mut Client, what: &str, keys: &[&str]| {
            let message = client.pushes.pop_front().unwrap_or_else(|| client.message());
            assert_eq!(
                invalidated(&message).as_deref(),
                Some(&keys.iter().map(|key| key.to_string()).collect::<Vec<_>>()[..]),
                "{what}"
            );
        };
        writer.run("SET k 1 PX 500");
        client.run("GET k");
        hears(&mut client, "the key has expired", &["k"]);
        for line in ["FLUSHDB", "FLUSHALL ASYNC", "SWAPDB 0 1"] {
            client.run("GET k");
            writer.run(line);
            hears(&mut client, line, &["*"]);
        }
        writer.run("CONFIG SET maxmemory-policy allkeys-random");
        writer.run("SET k 1");
        client.run("GET k");
        writer.run("CONFIG SET maxmemory 1");
        writer.run("SET j 1");
        hears(&mut client, "the key was evicted", &["k"]);
    }
}

/// Changes of the key `@`, some of them together with the key `@x`, and how the reply to the last line begins.
const OWN_WRITES: &[(&str, &str)] = &[
    ("SET @ new", "+OK"),
    ("MSET @ new @x new", "+OK"),
    ("RENAME @ @x", "+OK"),
    ("MULTI\r\nDEL @x\r\nSET @ new\r\nEXEC", "*2\r\n:"),
    ("EVAL \"return redis.call('set', KEYS[1], 'new')\" 1 @", "+OK"),
    ("EVAL \"return redis.call('set', ARGV[1], 'new')\" 1 @x @", "+OK"),
    ("FLUSHALL", "+OK"),
];

/// Reads until the input has `end`; returns all that these reads have brought.
fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let (mut input, mut buffer) = (String::new(), [0; 4096]);
    while !input.contains(end) {
        let len = stream.read(&mut buffer).expect("the server answers");
        assert!(len > 0, "closed after {input:?}");
        input.push_str(&String::from_utf8_lossy(&buffer[..len]));
    }
    input
}

/// redis-py serves a read from its cache unless an invalidation has arrived, also right after its own write.
#[test]
fn the_invalidation_for_one_s_own_write_comes_with_its_reply() {
    let logs: [&[&str]; 2] = [&[], &["--appendonly", "yes", "--appendfsync", "always"]];
    for (program, options) in PROGRAMS.into_iter().flat_map(|program| logs.map(|options| (program, options))) {
        let server = Server::start(program, options);
        for (mode, (write, reply)) in ["", "BCAST"].into_iter().flat_map(|mode| OWN_WRITES.iter().map(move |write| (mode, write)))
        {
            let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
            stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a valid time");
            let mut exchange = |lines: &str, end| {
                stream.write_all(format!("{lines}\r\n").as_bytes()).expect("the server reads");
                read_until(&mut stream, end)
            };
            exchange(&format!("HELLO 3\r\nCLIENT TRACKING on {mode}"), "+OK");
            for key in ["a", "b", "c", "d", "e", "f"] {
                exchange(&format!("SET {key} old\r\nGET {key}"), "old");
                let input = exchange(&write.replace('@', key), reply);
                assert!(input.contains("invalidate"), "{program:?} {options:?} {mode}: {write} on {key}: {input:?}");
            }
        }
    }
}

/// Regression: a read that had to wait for room lost its CLIENT CACHING.
#[test]
fn every_read_of_a_long_pipeline_can_opt_in() {
    let server = Server::kvcore(2, &["--enable-debug-command", "yes"]);
    let mut client = server.client3();
    client.run("DEBUG POPULATE 1000 key 20000");
    client.run("CLIENT TRACKING on OPTIN");
    let lines = (0..1000).flat_map(|key| ["CLIENT CACHING yes".to_owned(), format!("GET key:{key}")]);
    client.pipeline(&lines.map(|line| harness::words(&line)).collect::<Vec<_>>());
    assert_eq!(server.client().info("stats", "tracking_total_keys"), "1000");
}

/// Regression: with REDIRECT tracking began only after the transaction.
#[test]
fn redirected_tracking_may_begin_in_a_transaction() {
    for program in PROGRAMS {
        let server = Server::start(program, &[]);
        let (mut client, mut hears) = (server.client(), server.client());
        let begins = format!("CLIENT TRACKING on REDIRECT {}", hears.run("CLIENT ID").integer());
        hears.run("SUBSCRIBE __redis__:invalidate");
        ["MULTI", &begins, "GET k", "EXEC"].into_iter().for_each(|line| _ = client.run(line));
        server.client().run("SET k 1");
        assert_eq!(invalidated(&hears.message()), Some(vec!["k".to_owned()]), "{program:?}");
    }
}

/// Nobody tracked when the operation took its keys from two cores.
#[test]
fn tracking_may_begin_in_a_transaction() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        let (mut client, mut writer) = (server.client3(), server.client());
        for line in ["MULTI", "SET k1 1", "CLIENT TRACKING on", "MGET k1 k2 k3 k4 k5 k6", "EXEC"] {
            client.run(line);
        }
        writer.run("MSET k1 1 k2 1 k3 1 k4 1 k5 1 k6 1");
        let told: BTreeSet<String> = (0..6).flat_map(|_| invalidated(&client.message()).expect("about keys")).collect();
        assert_eq!(told.len(), 6, "{told:?} on {cores} cores");
    }
}

#[test]
fn replicas_tell_what_the_primary_has_changed() {
    let (primary, replica) = (Server::kvcore(2, &[]), Server::kvcore(2, &[]));
    primary.client().run("MSET k1 1 k2 1");
    let (mut client, mut writer) = (replica.client3(), primary.client());
    client.run("CLIENT TRACKING on");
    client.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    wait_until("the data set is there", || client.run("GET k1") == Value::bulk("1"));
    // The old data set went as a whole.
    wait_until("all keys are void", || {
        client.run("PING");
        client.pushes.drain(..).any(|push| invalidated(&push) == Some(vec!["*".into()]))
    });
    client.run("MGET k1 k2");
    writer.run("MSET k1 2 k2 2");
    let mut keys = BTreeSet::new();
    while !(keys.contains("k1") && keys.contains("k2")) {
        keys.extend(invalidated(&client.message()).expect("about keys"));
    }
}

/// Regression: the first run's write ended the tracking of the key without a message, although it was rolled back. A second run
/// need not write again, so the client could keep its old value for good.
#[test]
fn a_writer_with_noloop_is_told_if_its_long_script_is_rolled_back() {
    let server = Server::kvcore(2, &[]);
    let (key, undeclared) = (key_of(0, 2, "cached"), key_of(1, 2, "undeclared"));
    let script = "redis.call('set', KEYS[1], 'new') for i = 1, 3000000 do end return redis.call('get', ARGV[1])";
    let mut client = server.client3();
    client.run("CLIENT TRACKING on NOLOOP");
    client.run(&format!("GET {key}"));
    assert!(client.command(&["EVAL", script, "1", &key, &undeclared]).is_null());
    client.run("PING");
    let told: Vec<String> = client.pushes.iter().filter_map(invalidated).flatten().collect();
    assert_eq!(told, [key]);
}

#[test]
fn keys_beyond_the_limit_are_given_up() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &["--tracking-table-max-keys", "100"]);
        let mut client = server.client3();
        client.run("CLIENT TRACKING on");
        (0..5000).for_each(|key| _ = client.run(&format!("GET {key}")));
        wait_until("few keys are left", || client.info("stats", "tracking_total_keys") == "100");
        let told: BTreeSet<String> = client.pushes.drain(..).flat_map(|push| invalidated(&push).expect("about keys")).collect();
        assert_eq!(told.len(), 4900, "who is not told any more has to know");
        assert_eq!(client.info("clients", "tracking_clients"), "1");
        client.run("CLIENT TRACKING off");
        wait_until("nothing is kept for nobody", || client.info("stats", "tracking_total_items") == "0");
    }
}

#[test]
fn clients_are_shown_with_their_redirection() {
    for program in PROGRAMS {
        let server = Server::start(program, &[]);
        let (mut client, mut other, mut writer) = (server.client3(), server.client3(), server.client());
        let shown = |client: &mut Client| {
            let line = client.run("CLIENT INFO").text();
            let fields = line.split(' ').filter(|field| field.starts_with("flags=") || field.starts_with("redir="));
            fields.map(str::to_owned).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(shown(&mut client), "flags=N redir=-1");
        client.run("CLIENT TRACKING on BCAST");
        assert_eq!(shown(&mut client), "flags=tB redir=0");
        client.run("CLIENT TRACKING off");
        let id = other.run("CLIENT ID").integer();
        client.run(&format!("CLIENT TRACKING on REDIRECT {id}"));
        client.run("GET k");
        writer.run("SET k 1");
        assert_eq!(invalidated(&other.message()), Some(vec!["k".into()]), "{program:?}");
        client.run("GET k");
        drop(other);
        wait_until("the other client is gone", || !writer.run("CLIENT LIST").text().contains(&format!("id={id} ")));
        writer.run("SET k 1");
        let message = client.message();
        assert_eq!(message.items(), [Value::bulk("tracking-redir-broken"), Value::Integer(id)], "{program:?}");
        assert_eq!(shown(&mut client), format!("flags=tR redir={id}"));
    }
}
