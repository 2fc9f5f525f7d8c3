//! What no client should send: kvcore answers it with Redis's words, and closes the connection where Redis does.

use crate::harness::{self, Client, Exceptions, Program, Server, Value, encode, wait_until};
use std::time::{Duration, Instant};

/// A connection that is silent and open for this time counts as kept open.
const QUIET: Duration = Duration::from_millis(250);
/// Streams sent at the same time.
const AT_ONCE: usize = 24;

struct Case {
    name: String,
    stream: Vec<u8>,
}

fn case(name: &str, stream: impl AsRef<[u8]>) -> Case {
    Case { name: name.into(), stream: stream.as_ref().to_vec() }
}

/// What a server did with a stream: its output, and whether it closed the connection. The server must still read from a
/// connection that it keeps open.
fn verdict(server: &Server, stream: &[u8], pieces: usize) -> (String, bool) {
    let mut client = server.client();
    for piece in stream.chunks(stream.len().div_ceil(pieces).max(1)) {
        if client.try_send_raw(piece).is_err() {
            break;
        }
        if pieces > 1 {
            std::thread::sleep(Duration::from_millis(3));
        }
    }
    match client.read_until_closed(QUIET) {
        Ok(output) => (output.escape_ascii().to_string(), true),
        Err(output) => (output.escape_ascii().to_string(), false),
    }
}

#[track_caller]
fn compare(extra: &[&str], cases: Vec<Case>) {
    let redis = Server::redis(extra);
    for cores in [1, 2] {
        let mut kvcore = Server::kvcore(cores, extra);
        let differ = |case: &Case, pieces: usize| {
            let (expected, seen) = (verdict(&redis, &case.stream, pieces), verdict(&kvcore, &case.stream, pieces));
            let show = |(output, closed): (String, bool)| {
                format!(
                    "{}{} {}",
                    &output[..output.len().min(300)],
                    if output.len() > 300 { "…" } else { "" },
                    if closed { "(closed)" } else { "(open)" }
                )
            };
            (expected != seen)
                .then(|| format!("{} in {pieces} pieces\n    redis  {}\n    kvcore {}", case.name, show(expected), show(seen)))
        };
        let mut differences = Vec::new();
        for some in cases.chunks(AT_ONCE) {
            std::thread::scope(|scope| {
                let one = |case| [1, 3].into_iter().filter_map(|pieces| differ(case, pieces)).collect::<Vec<_>>();
                let running: Vec<_> = some.iter().map(|case| scope.spawn(move || one(case))).collect();
                differences.extend(running.into_iter().flat_map(|thread| thread.join().expect("a verdict")));
            });
        }
        assert!(differences.is_empty(), "{} differences at --cores {cores}\n{}", differences.len(), differences.join("\n"));
        let alive = kvcore.client().run("PING").text();
        assert!(["PONG", "NOAUTH Authentication required."].contains(&alive.as_str()), "{alive}");
        kvcore.check_healthy();
    }
}

fn long(prefix: &str, byte: u8, count: usize, suffix: &str) -> Vec<u8> {
    [prefix.as_bytes(), &vec![byte; count], suffix.as_bytes()].concat()
}

#[test]
fn lengths() {
    let headers = [
        "*-1",
        "*0",
        "*-2147483649",
        "*2147483648",
        "*1048577",
        "*abc",
        "*",
        "* 1",
        "*1 ",
        "*+1",
        "*1.5",
        "*9223372036854775808",
        "*01",
    ];
    let bulks = [
        "$-1",
        "$-2",
        "$abc",
        "$",
        "$ 1",
        "$536870913",
        "$9223372036854775808",
        "$+4",
        "$4x",
        "$04",
        "4",
        ":4",
        "+OK",
        "-ERR",
        "*1",
    ];
    let mut cases: Vec<Case> =
        headers.iter().map(|header| case(&format!("multibulk {header}"), format!("{header}\r\nPING\r\n"))).collect();
    cases.extend(bulks.iter().map(|bulk| case(&format!("bulk {bulk}"), format!("*1\r\n{bulk}\r\nPING\r\nPING\r\n"))));
    cases.push(case("the second bulk is bad", "*2\r\n$4\r\nECHO\r\n$x\r\n"));
    cases.push(case("a good command, then a bad one", [encode(&["PING"]), b"*1\r\n$z\r\n".to_vec()].concat()));
    cases.push(case("a bulk that is longer than said", "*1\r\n$4\r\nPINGPING\r\n"));
    cases.push(case("a bulk that is shorter than said", "*1\r\n$10\r\nPING\r\n*1\r\n$4\r\nPING\r\n"));
    cases.push(case("only LF", "*1\n$4\nPING\n"));
    cases.push(case("an empty bulk as command", "*1\r\n$0\r\n\r\n"));
    cases.push(case("a header without end", long("*", b'1', 70_000, "")));
    cases.push(case("a bulk header without end", long("*1\r\n$", b'1', 70_000, "")));
    compare(&[], cases);
}

#[test]
fn half_commands() {
    let whole = encode(&["SET", "key", "value"]);
    let cases = (1..whole.len()).step_by(2).map(|cut| case(&format!("the first {cut} bytes"), &whole[..cut])).collect();
    compare(&[], cases);
}

#[test]
fn inline() {
    compare(
        &[],
        vec![
            case("inline", "PING\r\n"),
            case("inline with LF", "PING\n"),
            case("arguments", "ECHO  hello \r\n"),
            case("quotes", "ECHO \"a b\"\r\nECHO 'a b'\r\nECHO \"\\x41\\n\\t\"\r\nECHO 'it\\'s'\r\n"),
            case("unbalanced double quotes", "ECHO \"abc\r\nPING\r\n"),
            case("unbalanced single quotes", "ECHO 'abc\r\nPING\r\n"),
            case("text after a quote", "ECHO \"abc\"def\r\nPING\r\n"),
            case("empty lines", "\r\n\r\n\n  \r\nPING\r\n"),
            case("over 64 KiB without end", long("", b'a', 66_000, "")),
            // Redis looks only after each read of 16 KiB, so a line must be longer than 80 KiB to be refused for certain.
            case("over 64 KiB with end", long("ECHO ", b'a', 120_000, "\r\nPING\r\n")),
            case("just under 64 KiB", long("ECHO ", b'a', 65_000, "\r\n")),
            case("NUL", "PING\0\r\nPING\r\n"),
            case("NUL first", "\0\r\nPING\r\n"),
            case("bytes over 127", b"ECHO \xff\xfe\x80\r\n"),
            case("a command of bytes over 127", b"\xff\xfe\r\nPING\r\n"),
            case("CR inside", "ECHO a\rb\r\n"),
            case("spaces of all kinds", "ECHO\ta\x0b\r\n"),
            case("mixed with multibulk", "PING\r\n*1\r\n$4\r\nPING\r\nPING\r\n"),
            case("a TLS handshake", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n"),
            case("SSH", "SSH-2.0-OpenSSH_9.0\r\n"),
            case("a reply", "+OK\r\n$3\r\nabc\r\n"),
        ],
    );
}

#[test]
fn http() {
    compare(
        &[],
        vec![
            case("POST", "POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\n\r\nPING\r\n"),
            case("post", "post / HTTP/1.1\r\n\r\n"),
            // Both lines are in the first piece: a server answers GET only if it reads them apart.
            case("Host:", format!("GET / HTTP/1.1\r\nHost: localhost\r\nCookie: {}\r\n\r\n", "x".repeat(80))),
            case("host: alone", "host: x\r\nPING\r\n"),
            case("POST as multibulk", encode(&["POST", "/"])),
            case("GET without Host", "GET / HTTP/1.1\r\n\r\n"),
        ],
    );
}

#[test]
fn strange_commands() {
    let mut cases: Vec<Case> = [
        &b"no\x00such"[..],
        b"bad\xff\xfename",
        b"line\r\nfeed",
        b"",
        b"|",
        b"client|list",
        b"GET|",
        b"'quoted'",
        b"a very long name that goes on and on and on and on and on and on and on and on and on and on and on and on and on and on and on and on and on",
    ]
    .iter()
    .map(|name| case(&format!("the command {}", name.escape_ascii()), encode(&[*name, b"arg\x00one", b"\xff"])))
    .collect();
    cases.push(case("many arguments of an unknown command", encode(&["nosuch"; 60])));
    cases.push(case("long arguments of an unknown command", encode(&[b"nosuch".to_vec(), vec![b'x'; 3000]])));
    cases.push(case("an unknown subcommand", encode(&[&b"CONFIG"[..], b"no\xffsuch\r\n"])));
    for line in ["SET k", "GET", "MGET", "CLIENT", "CLIENT KILL", "OBJECT ENCODING", "EXPIRE k", "HELLO 3 x", "COMMAND GETKEYS"] {
        cases.push(case(line, encode(&line.split(' ').collect::<Vec<_>>())));
    }
    compare(&[], cases);
}

/// Lines in which W is quoted by an error, besides those that [`errors_repeat_bytes_as_they_came`] makes of all commands.
const QUOTING: &[&str] = &[
    "CLIENT LIST TYPE W",
    "CLIENT KILL USER W",
    "CLIENT KILL TYPE W",
    "CLIENT SETINFO W value",
    "CLIENT SETINFO LIB-NAME W",
    "CONFIG SET W 1",
    "CONFIG SET port W",
    "DEBUG W",
    "EXPIRE key 1 W",
    "HELLO 3 W",
    "HELLO 3 AUTH user W",
    "LATENCY GRAPH W",
    "GEOSEARCH key W",
    "COMMAND GETKEYS W",
    "SET key value W",
    "OBJECT W key",
    "PFDEBUG W key",
];

/// Regression: errors that quote a client's argument changed bytes that are not UTF-8.
#[test]
fn errors_repeat_bytes_as_they_came() {
    const STRANGE: &[u8] = b"w\xff\xc3(\r\n'";
    // Commands that wait, or that end the connection or the server or change its role.
    const LEFT_OUT: &[&str] =
        &["shutdown", "monitor", "sync", "psync", "replicaof", "slaveof", "failover", "wait", "quit", "debug"];
    let options = ["--enable-debug-command", "yes"];
    let (redis, kvcore) = (Server::redis(&options), Server::kvcore(2, &options));
    // Sorted, and without keys: redis-server runs all requests, kvcore only some.
    let names =
        |server: &Server| server.client().run("COMMAND LIST").sorted().items().iter().map(Value::text).collect::<Vec<_>>();
    let (known, left_out) = (names(&kvcore), Exceptions::new(LEFT_OUT));
    let mut requests: Vec<Vec<Vec<u8>>> = QUOTING.iter().map(|line| harness::words(line)).collect();
    for name in names(&redis).iter().filter(|name| known.contains(name) && !left_out.excuse(name)) {
        for (length, place) in (1..=5).flat_map(|length| (0..length).map(move |place| (length, place))) {
            let arguments = (0..length).map(|at| if at == place { b"W".to_vec() } else { b"1".to_vec() });
            requests.push(name.split('|').map(|word| word.as_bytes().to_vec()).chain(arguments).collect());
        }
    }
    let error = |server: &Server, request: &[Vec<u8>]| {
        let mut client = server.client();
        client.run("FLUSHDB");
        client.send_raw(&[encode(request), encode(&["QUIT"])].concat());
        let output = client.read_until_closed(Duration::from_secs(2)).unwrap_or_default();
        output.split(|&byte| byte == b'\n').next().unwrap_or_default().to_vec()
    };
    let (mut differences, mut repeated) = (Vec::new(), 0);
    for request in &mut requests {
        request.iter_mut().filter(|word| *word == b"W").for_each(|word| *word = STRANGE.to_vec());
        let wanted = error(&redis, request);
        if wanted.starts_with(b"-") && wanted.windows(4).any(|part| part == &STRANGE[..4]) {
            repeated += 1;
            let seen = error(&kvcore, request);
            if seen != wanted {
                let line = request.join(&b' ').escape_ascii().to_string();
                differences.push(format!("{line}\n    redis  {}\n    kvcore {}", wanted.escape_ascii(), seen.escape_ascii()));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(repeated >= QUOTING.len() / 2, "only {repeated} errors repeat anything");
}

#[test]
fn binary_keys_and_values() {
    let every_byte: Vec<u8> = (0..=255).collect();
    let requests = [
        encode(&[b"SET".to_vec(), every_byte.clone(), every_byte.clone()]),
        encode(&[b"GET".to_vec(), every_byte.clone()]),
        encode(&[b"HSET".to_vec(), b"h".to_vec(), every_byte.clone(), every_byte.clone()]),
        encode(&["HGETALL", "h"]),
        encode(&["CLIENT", "SETNAME", "caf\u{e9}"]),
        encode(&[b"DEL".to_vec(), every_byte, b"h".to_vec()]),
    ];
    compare(&[], vec![case("every byte", requests.concat())]);
}

#[test]
fn limits_of_the_configuration() {
    let megabyte = 1024 * 1024;
    let set = |len: usize| {
        [format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n").into_bytes(), vec![b'v'; len.min(2 * megabyte)], b"\r\n".to_vec()]
            .concat()
    };
    compare(
        &["--proto-max-bulk-len", "1mb"],
        vec![
            case("a bulk of the limit", set(megabyte)),
            case("a bulk over the limit", "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048577\r\n"),
            case("SETRANGE over the limit", encode(&["SETRANGE", "r", "1048576", "x"])),
            case("APPEND over the limit", [set(megabyte), encode(&["APPEND", "k", "x"]), encode(&["STRLEN", "k"])].concat()),
            case("SETBIT over the limit", encode(&["SETBIT", "b", "8388608", "1"])),
        ],
    );
}

#[test]
fn query_buffer_limit() {
    let limit = 1024 * 1024;
    let mut requests = [format!("*4\r\n$4\r\nMSET\r\n$1\r\nk\r\n${limit}\r\n").into_bytes(), vec![b'v'; limit]].concat();
    requests.extend_from_slice(&vec![b'v'; limit]);
    let redis = Server::redis(&["--client-query-buffer-limit", "1mb"]);
    let mut kvcore = Server::kvcore(2, &["--client-query-buffer-limit", "1mb"]);
    for server in [&redis, &kvcore] {
        let mut client = server.client();
        let _ = client.try_send_raw(&requests);
        assert!(
            client.read_until_closed(Duration::from_secs(5)).is_ok(),
            "{:?} keeps a client with 2 MiB of half a command",
            server.program
        );
    }
    kvcore.check_healthy();
}

/// `maxmemory-clients`: when clients together hold too much, the largest are closed, but for those with NO-EVICT.
#[test]
fn clients_that_hold_too_much_together() {
    for program in [Program::Redis, Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 2 }] {
        let server = Server::start(program, &["--maxmemory-clients", "8mb"]);
        let mut exempt = server.client();
        assert_eq!(exempt.run("CLIENT NO-EVICT ON"), Value::ok());
        let begin_echo = |client: &mut Client, bytes: usize| {
            let head = format!("*2\r\n$4\r\nECHO\r\n${bytes}\r\n");
            // Fails if the client is evicted before all is sent.
            let _ = client.try_send_raw(&[head.as_bytes(), &vec![b'x'; bytes - 1]].concat());
        };
        let sizes = [256 << 10, 512 << 10, 5 << 20, 5 << 20, 5 << 20, 5 << 20];
        begin_echo(&mut exempt, 3 << 20);
        let mut clients: Vec<Client> = sizes.iter().map(|_| server.client()).collect();
        clients.iter_mut().zip(sizes).for_each(|(client, size)| begin_echo(client, size));
        wait_until("four are evicted", || server.info("evicted_clients") == "4");
        for (client, size) in clients[..2].iter_mut().zip(sizes).chain([(&mut exempt, 3 << 20)]) {
            client.send_raw(b"y\r\n");
            assert_eq!(client.reply().bytes().len(), size, "{program:?}");
        }
        for client in &mut clients[2..] {
            assert!(client.read_until_closed(QUIET).is_ok(), "{program:?}");
        }
        let mut alone = server.client();
        begin_echo(&mut alone, 9 << 20);
        assert!(alone.read_until_closed(QUIET).is_ok(), "{program:?}");
        assert_eq!(server.log().matches("Evicting client: id=").count(), 5, "{program:?}");
        assert_eq!(server.info("evicted_clients"), "5");
        assert_eq!(server.client().run("CONFIG RESETSTAT"), Value::ok());
        assert_eq!(server.info("evicted_clients"), "0");
    }
}

/// Before authentication clients may send little: no more than 10 arguments, none over 16 KiB.
#[test]
fn before_authentication() {
    compare(
        &["--requirepass", "secret"],
        vec![
            case("eleven arguments", "*11\r\n$4\r\nPING\r\n"),
            case("ten arguments", encode(&["PING"; 10])),
            case("a bulk over 16 KiB", "*2\r\n$4\r\nECHO\r\n$16385\r\n"),
            case("a bulk of 16 KiB", long("*2\r\n$4\r\nECHO\r\n$16384\r\n", b'x', 16384, "\r\n")),
            case("a command", encode(&["GET", "k"])),
            case("an unknown command", encode(&["NOSUCH"])),
            case("too few arguments", encode(&["GET"])),
            case("AUTH, then many arguments", [encode(&["AUTH", "secret"]), encode(&["DEL"; 20])].concat()),
            case("QUIT", encode(&["QUIT"])),
            case("wrong AUTH", encode(&["AUTH", "x"])),
        ],
    );
}

/// The most memory that a process has had resident, MiB.
fn peak(server: &Server) -> u64 {
    resident(server, "VmHWM:")
}

fn resident(server: &Server, field: &str) -> u64 {
    server.status_bytes(field) as u64 >> 20
}

/// For 1000 replies of 1 MiB.
const GROWTH_MIB_MAX: u64 = 100;
const OVERCOME: &str = "scheduled to be closed ASAP for overcoming of output buffer limits.";

/// Regression: `client-output-buffer-limit` was checked between commands only, so one command's reply could have any length, also
/// where another core made it.
#[test]
fn output_limits_hold_while_replies_are_made() {
    let limits = ["--client-output-buffer-limit", "normal", "2mb", "0", "0"];
    for program in [Program::Redis, Program::Kvcore { cores: 1 }, Program::Kvcore { cores: 2 }] {
        let server = Server::start(program, &limits);
        let mut client = server.client();
        let value = "x".repeat(1 << 20);
        for key in ["a", "b", "c", "d"] {
            client.command(&["SET", key, &value]);
            client.command(&["RPUSH", &format!("list:{key}"), &value, &value, &value, &value]);
            client.command(&["SADD", &format!("set:{key}"), &value]);
            client.command(&["HSET", &format!("hash:{key}"), &value, &value]);
            client.command(&["ZADD", &format!("zset:{key}"), "1", "short"]);
            let equal = vec!["x"; 100_000];
            for _ in 0..6 {
                client.command(&[&["RPUSH", &format!("equal:{key}")], &equal[..]].concat());
            }
        }
        let all = |key: &str| {
            let get = encode(&["GET", key]).repeat(1000);
            [
                encode(&[&["MGET"], &[key; 1000][..]].concat()),
                encode(&["LRANGE", &format!("list:{key}"), "0", "-1"]),
                encode(&["LPOS", &format!("equal:{key}"), "x", "COUNT", "0"]),
                encode(&["SRANDMEMBER", &format!("set:{key}"), "-1000000000"]),
                encode(&["HRANDFIELD", &format!("hash:{key}"), "-4611686018427387903", "WITHVALUES"]),
                encode(&["ZRANDMEMBER", &format!("zset:{key}"), "-4611686018427387903", "WITHSCORES"]),
                [encode(&["MULTI"]), get.clone(), encode(&["EXEC"])].concat(),
                get,
            ]
        };
        let spanning = encode(&[&["MGET"], &["a", "b", "c", "d"].repeat(250)[..]].concat());
        let positions = encode(&["LPOS", "equal:a", "x", "COUNT", "0"]).repeat(30);
        let positions = [encode(&["MULTI"]), positions, encode(&["EXEC"])].concat();
        let before = peak(&server);
        let requests: Vec<Vec<u8>> = ["a", "b", "c", "d"].iter().flat_map(|key| all(key)).chain([spanning, positions]).collect();
        for (number, request) in requests.iter().enumerate() {
            let mut greedy = server.client();
            greedy.send_raw(request);
            let shown = || request.escape_ascii().to_string().chars().take(60).collect::<String>();
            wait_until(&format!("{program:?} closes {}", shown()), || server.log().matches(OVERCOME).count() > number);
            assert!(greedy.read_until_closed(harness::PATIENCE).is_ok());
        }
        assert_eq!(client.run("PING").text(), "PONG");
        let grown = peak(&server).saturating_sub(before);
        assert!(grown < GROWTH_MIB_MAX, "{program:?} has grown by {grown} MiB");
    }
}

/// Regression: a pipeline's replies were all made, whatever the limit, if it had waited for a key or they waited for the disk.
#[test]
fn output_limits_hold_for_pipelines_that_wait() {
    let options = ["--client-output-buffer-limit", "normal", "2mb", "0", "0", "--appendonly", "yes", "--appendfsync", "always"];
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &options);
        let mut client = server.client();
        let target = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = target.local_addr().expect("an address").port().to_string();
        let before = peak(&server);
        for (number, key) in ["a", "a", "b", "b", "c", "c", "d", "d"].into_iter().enumerate() {
            client.command(&["SET", key, &"x".repeat(1 << 20)]);
            // The target never answers, so the key stays locked until the timeout.
            client.send(&["MIGRATE", "127.0.0.1", &port, key, "0", "200"]);
            let _silent = target.accept();
            let change = |byte| [encode(&["SETRANGE", key, "0", byte]), encode(&["GET", key]).repeat(1000)].concat();
            for (step, request) in [change("y"), change("z")].iter().enumerate() {
                let mut greedy = server.client();
                greedy.send_raw(request);
                wait_until("the client is closed", || server.log().matches(OVERCOME).count() > 2 * number + step);
            }
            assert!(client.reply().text().starts_with("IOERR"));
        }
        let grown = peak(&server).saturating_sub(before);
        assert!(grown < GROWTH_MIB_MAX, "{cores} cores have grown by {grown} MiB");
    }
}

/// Regression: a reply was copied each time its buffer grew, which took twice its length in memory and more.
#[test]
fn a_long_reply_takes_little_more_memory_than_its_length() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        let value = "x".repeat(1 << 20);
        for key in ["a", "b", "c", "d"] {
            client.command(&["SET", key, &value]);
        }
        let before = peak(&server);
        for keys in [["a"; 4], ["b"; 4], ["a", "b", "c", "d"]] {
            client.send(&[&["MGET"], &keys.repeat(75)[..]].concat());
            assert_eq!(client.reply().items().len(), 300);
        }
        let grown = peak(&server).saturating_sub(before);
        assert!(grown < 400, "{cores} cores: a reply of 300 MiB has taken {grown} MiB");
    }
}

/// Long replies of another core come in parts, between which that core serves other clients. The client gets all of them in
/// order.
#[test]
fn long_replies_come_whole_and_in_order() {
    for cores in [1, 2, 3] {
        let mut server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        let value = |key: &str| key.repeat(100_000);
        let keys = ["a", "b", "c", "d", "e"];
        keys.iter().for_each(|key| _ = client.command(&["SET", key, &value(key)]));
        let mut requests = Vec::new();
        for round in 0..200 {
            keys.iter().for_each(|key| requests.extend([vec!["GET", key], vec!["INCR", "n"], vec!["INCR", "m"]]));
            if round % 50 == 0 {
                requests.extend([vec!["MSET", "x", "1", "y", "2", "z", "3"], vec!["PING"]]);
            }
        }
        let mut counts = [0, 0];
        for (request, reply) in requests.iter().zip(client.pipeline(&requests)) {
            let expected = match (request[0], request[1..].first()) {
                ("GET", Some(key)) => Value::bulk(value(key)),
                ("INCR", Some(key)) => {
                    let count = &mut counts[usize::from(*key == "m")];
                    *count += 1;
                    Value::Integer(*count)
                }
                ("MSET", _) => Value::ok(),
                _ => Value::Simple("PONG".into()),
            };
            assert!(reply == expected, "{cores} cores: {request:?}");
        }
        server.check_healthy();
    }
}

/// Regression: a client that asked for a gigabyte in one pipeline kept its core from other clients until the last command.
#[test]
fn a_long_pipeline_lets_others_in() {
    let server = Server::kvcore(1, &[]);
    let (mut client, mut greedy) = (server.client(), server.client());
    client.command(&["SET", "long", &"x".repeat(100_000)]);
    let served_between = (0..10).filter(|round| {
        let done = format!("done{round}");
        greedy.send_raw(&[encode(&["GETRANGE", "long", "0", "-1"]).repeat(2000), encode(&["SET", &done, "1"])].concat());
        let served_between = client.command(&["GET", &done]).is_null();
        (0..=2000).for_each(|_| _ = greedy.reply());
        served_between
    });
    let rounds = served_between.count();
    assert!(rounds > 5, "another client was served before the pipeline's end in {rounds} of 10 rounds");
}

/// Replies that clients have not read are freed soon after these have gone, whichever core made them.
#[test]
fn memory_of_clients_that_have_gone_is_given_back() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        let value = "x".repeat(100_000);
        ["a", "b", "c", "d"].iter().for_each(|key| _ = client.command(&["SET", key, &value]));
        let mut greedy = server.client();
        greedy.send_raw(&["a", "b", "c", "d"].map(|key| encode(&["GETRANGE", key, "0", "-1"])).concat().repeat(500));
        // The cores are idle once the memory has not changed for some tenths of a second.
        let (mut before, mut since) = (0, Instant::now());
        wait_until("much is unread", || {
            let now = resident(&server, "VmRSS:");
            if now != before {
                (before, since) = (now, Instant::now());
            }
            now > 150 && since.elapsed() > 2 * QUIET
        });
        drop(greedy);
        wait_until("memory is given back", || resident(&server, "VmRSS:") < 60);
    }
}
