//! Data moves between kvcore and the servers that people run today, both ways: by files, by replication and by DUMP.

use crate::harness::following::{THREE, TWO, caught_up};
use crate::harness::{Client, DBS, Later, Program, Server, Value, copied, fill, kvcore_path, ok, wait_until};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

const LIBRARY: &str = "#!lua name=moved\nredis.register_function('answer', function() return 42 end)";

/// What Redis 7.4 and Valkey 9 both have beyond Redis 7.0. `@` stands for a prefix of keys.
const OF_ALL: &[&str] = &[
    "HSET @timed a 1 b 2 c 3",
    "HPEXPIREAT @timed 4102444800000 FIELDS 1 a",
    "HPEXPIREAT @timed 4102444800777 FIELDS 1 b",
    "HINCRBYFLOAT @timed a 0.5",
    "HINCRBY @timed b 5",
    "PEXPIREAT @timed 4202444800000",
    "HSET @timed-long a 1 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx 2 c 3",
    "HEXPIRE @timed-long 100000 FIELDS 2 a c",
    "HPERSIST @timed-long FIELDS 1 c",
    "SADD @small-set a b c",
    "XADD @stream 1-1 f v",
    "XADD @stream 2-1 f v",
    "XADD @stream 3-1 f v",
    "XADD @stream 4-1 f v",
    "XGROUP CREATE @stream g 0",
    "XREADGROUP GROUP g c COUNT 2 STREAMS @stream >",
    "XREADGROUP GROUP g d COUNT 1 NOACK STREAMS @stream >",
];

const OF_VALKEY: &[&str] = &[
    "HSETEX @timed PXAT 4102444900000 FIELDS 2 d 4 e 5",
    "HGETEX @timed PERSIST FIELDS 1 e",
    "SET @text new",
    "SET @text newer IFEQ new",
];

const OF_REDIS_8: &[&str] = &[
    "HGETDEL @timed FIELDS 1 c",
    "XADD @produced IDMP producer message * f v",
    "XNACK @stream g FAIL IDS 1 1-1",
    "XACKDEL @stream g IDS 1 2-1",
    "INCREX @counter BYINT 5 PXAT 4102444800000",
    "ZADD @ranks 1 a 2 b",
    "ZUNIONSTORE @counts 2 @ranks @small-set AGGREGATE COUNT",
    "ARSET @array 5 x 7 1.5 0.1 -0.0 xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx",
    "ARMSET @array 5000 2305843009213693952 18446744073709551614 last 1 gone 2 gone 3 gone",
    "ARDEL @array 1",
    "ARDELRANGE @array 4 2",
    "ARSEEK @array 100",
    "ARINSERT @array y z",
    "ARRING @ring 5 a b c d e f g",
    "ARRING @ring 4 h",
    "COPY @ring @copied-ring",
    "RENAME @ring @renamed-ring",
    "VADD @vectors VALUES 3 1 2 3 a SETATTR [1]",
    "VADD @vectors VALUES 3 0.5 -2 7 b CAS",
    "VADD @vectors VALUES 3 3 2 1 c",
    "VSETATTR @vectors b {}",
    "VREM @vectors c",
    "VADD @reduced REDUCE 2 VALUES 4 1 2 3 4 a NOQUANT",
    "VADD @signs VALUES 3 1 -2 3 a BIN M 8",
];

/// Writes what `later` can hold beyond the data of Redis 7.0.
fn write_newer(server: &Server, later: Later, prefix: &str) {
    let lines = match later {
        Later::Redis74 => OF_ALL.to_vec(),
        Later::Valkey91 => [OF_ALL, OF_VALKEY].concat(),
        Later::Redis88 => [OF_ALL, OF_VALKEY, OF_REDIS_8].concat(),
    };
    let mut client = server.client();
    for line in lines {
        let reply = client.run(&line.replace('@', prefix));
        assert!(!reply.is_error(), "{:?}: {line}: {reply}", server.program);
    }
}

/// A server with data of every type that `later` has.
fn filled(program: Program, later: Later, extra: &[&str]) -> Server {
    let server = Server::following(program, extra);
    fill(&server);
    write_newer(&server, later, "");
    assert_eq!(server.client().command(&["FUNCTION", "LOAD", LIBRARY]), Value::bulk("moved"));
    server
}

/// The options with which kvcore writes what `later` reads, and counts a group's lag as it does.
fn like(later: Later) -> &'static [&'static str] {
    match later {
        Later::Redis74 => &["--redis-version", "7.4.0"],
        Later::Redis88 => &["--redis-version", "8.8.0"],
        Later::Valkey91 => &["--redis-version", "7.4.0", "--rdb-dialect", "valkey"],
    }
}

/// A key's value as commands show it. The servers' digests differ for fields that expire.
fn value(client: &mut Client, key: &[u8]) -> Vec<Value> {
    let mut ask = |head: &str, tail: &str| {
        let words = |text: &str| text.split_whitespace().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        client.command(&[words(head), vec![key.to_vec()], words(tail)].concat())
    };
    let mut parts = vec![ask("PEXPIRETIME", "")];
    match ask("TYPE", "").text().as_str() {
        "string" => parts.push(ask("GET", "")),
        "list" => parts.push(ask("LRANGE", "0 -1")),
        "set" => parts.push(ask("SMEMBERS", "").sorted()),
        "zset" => parts.push(ask("DEBUG DIGEST-VALUE", "")),
        "array" => parts.extend([ask("ARSCAN", "0 18446744073709551614"), ask("ARNEXT", "")]),
        "vectorset" => {
            for name in ask("VRANGE", "- + 100").items() {
                parts.extend([ask("VEMB", &format!("{} RAW", name.text())), ask("VGETATTR", &name.text()), name]);
            }
        }
        "stream" => {
            parts.extend([ask("XRANGE", "- +"), ask("XINFO GROUPS", "")]);
            let pending = Some(ask("XPENDING", "g - + 1000")).filter(|reply| !reply.is_error());
            // The third item is the time since the delivery.
            let timeless = |entry: Value| Value::Array([0, 1, 3].map(|at| entry.items()[at].clone()).to_vec());
            parts.extend(pending.iter().flat_map(Value::items).map(timeless));
        }
        _ => {
            parts.push(ask("HGETALL", "").sorted_pairs());
            let fields = ask("HKEYS", "").sorted().items();
            let count = fields.len().to_string();
            let head = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            parts.push(client.command(&head.into_iter().chain(fields.iter().map(Value::bytes)).collect::<Vec<_>>()));
        }
    }
    parts
}

fn contents(server: &Server) -> BTreeMap<(u64, Vec<u8>), Vec<Value>> {
    let (mut client, mut found) = (server.client(), BTreeMap::new());
    for db in DBS {
        ok(&mut client, &format!("SELECT {db}"));
        for key in client.run("KEYS *").items() {
            found.insert((db, key.bytes().to_vec()), value(&mut client, key.bytes()));
        }
    }
    found
}

#[track_caller]
fn check_holds(copy: &Server, original: &Server) {
    let (copied, wanted) = (contents(copy), contents(original));
    assert!(wanted.len() > 100, "{:?} has {} keys", original.program, wanted.len());
    for (db, key) in copied.keys().chain(wanted.keys()) {
        let [copied, wanted] = [&copied, &wanted].map(|side| side.get(&(*db, key.clone())));
        let shown = |parts: Option<&Vec<Value>>| format!("{:.600}", Value::Array(parts.cloned().unwrap_or_default()).to_string());
        let (key, programs) = (key.escape_ascii(), (copy.program, original.program));
        assert!(copied == wanted, "{programs:?}, {key} in {db}:\n{}\n{}", shown(copied), shown(wanted));
    }
    assert!(copy.client().run("FUNCTION LIST WITHCODE").to_string().contains("return 42"), "{:?}", copy.program);
}

fn on_files(program: Program, dir: &Path, extra: &[&str]) -> Server {
    Server::following(program, &[&["--dir", dir.to_str().unwrap()], extra].concat())
}

/// The snapshot and the append-only directory of `from` are loaded by `to`.
fn files_move(from: Program, to: Program, later: Later) {
    let options = |program| if program == Program::Later(later) { &[] } else { like(later) };
    let appending = ["--appendonly", "yes", "--appendfsync", "always"];
    let source = filled(from, later, options(from));
    ok(&mut source.client(), "SAVE");
    check_holds(&on_files(to, source.dir.path(), options(to)), &source);

    // The base has the data so far, and commands follow it.
    ok(&mut source.client(), "CONFIG SET appendonly yes appendfsync always");
    wait_until("the base is written", || {
        source.info("aof_rewrite_in_progress") == "0" && source.info("aof_rewrite_scheduled") == "0"
    });
    write_newer(&source, later, "logged:");
    let copy = if matches!(to, Program::Kvcore { .. }) { copied } else { crate::harness::merged }(source.dir.path());
    check_holds(&on_files(to, copy.path(), &[&appending, options(to)].concat()), &source);
}

/// `replica` takes a full synchronization and commands from `primary`; then they change places without another one.
fn roles_change(primary: &Server, replica: &Server, later: Later) {
    replica.follow(primary.port);
    replica.linked();
    write_newer(primary, later, "streamed:");
    caught_up(primary, &[replica]);
    check_holds(replica, primary);

    replica.stand_alone();
    primary.follow(replica.port);
    primary.linked();
    write_newer(replica, later, "back:");
    caught_up(replica, &[primary]);
    check_holds(primary, replica);
    assert_eq!(replica.info_number("sync_full"), 0);
    for server in [primary, replica] {
        assert_eq!(server.info_number("unexpected_error_replies"), 0, "{}", server.log());
    }
}

fn payloads_move(from: &Server, to: &Server) {
    let (mut source, mut target) = (from.client(), to.client());
    for db in DBS {
        [&mut source, &mut target].into_iter().for_each(|client| ok(client, &format!("SELECT {db}")));
        for key in source.run("KEYS *").items() {
            let [payload, expiry] = [&b"DUMP"[..], b"PEXPIRETIME"].map(|name| source.command(&[name, key.bytes()]));
            let expiry = expiry.integer().max(0).to_string();
            let reply = target.command(&[b"RESTORE", key.bytes(), expiry.as_bytes(), payload.bytes(), b"ABSTTL"]);
            assert_eq!(reply, Value::ok(), "{key} to {:?}", to.program);
        }
    }
    assert_eq!(target.command(&[b"FUNCTION", &b"RESTORE"[..], source.run("FUNCTION DUMP").bytes()]), Value::ok());
    check_holds(to, from);
}

macro_rules! beside {
    ($name:ident, $later:expr) => {
        mod $name {
            use super::*;
            const PEER: Program = Program::Later($later);

            #[test]
            fn its_files_are_loaded() {
                files_move(PEER, THREE, $later);
            }

            /// Other servers read the append-only directory of one core.
            #[test]
            fn it_loads_the_files() {
                files_move(Program::Kvcore { cores: 1 }, PEER, $later);
            }

            #[test]
            fn it_is_the_primary_first() {
                for diskless in ["yes", "no"] {
                    let primary = filled(PEER, $later, &["--repl-diskless-sync", diskless]);
                    roles_change(&primary, &Server::following(THREE, &like($later)[..2]), $later);
                }
            }

            /// No directive is needed: the replica tells what it reads.
            #[test]
            fn it_is_the_replica_first() {
                for diskless in ["yes", "no"] {
                    let primary = filled(THREE, $later, &[&like($later)[..2], &["--repl-diskless-sync", diskless]].concat());
                    roles_change(&primary, &Server::following(PEER, &[]), $later);
                }
            }

            #[test]
            fn payloads_are_restored_both_ways() {
                let node = Server::following(TWO, like($later));
                payloads_move(&filled(PEER, $later, &[]), &node);
                payloads_move(&node, &Server::following(PEER, &[]));
            }
        }
    };
}

beside!(redis_7_4, Later::Redis74);
beside!(redis_8_8, Later::Redis88);
beside!(valkey_9_1, Later::Valkey91);

/// Arrays of many pages, with all kinds of elements and with gaps, but with indexes that Redis can digest.
fn write_arrays(server: &Server) {
    let script = "for i = 0, 2999 do redis.call('ARMSET', 'wide', i * 37, i / 7, i * 37 + 1, i % 9 == 0 and 'element ' .. i or i) \
                  redis.call('ARRING', 'ring', 700, i .. '.5') end redis.call('ARSET', 'one', 9000, '')";
    assert!(server.client().command(&["EVAL", script, "0"]).is_null());
}

#[test]
fn arrays_have_the_payloads_digests_and_figures_of_redis() {
    let servers = [Server::following(Program::Later(Later::Redis88), &[]), Server::following(TWO, like(Later::Redis88))];
    servers.iter().for_each(write_arrays);
    let mut clients = servers.each_ref().map(Server::client);
    clients.iter_mut().for_each(|client| ok(client, "DEBUG RELOAD"));
    for key in ["wide", "ring", "one"] {
        for line in ["DUMP @", "DEBUG DIGEST-VALUE @", "ARINFO @ FULL", "OBJECT ENCODING @", "TYPE @"] {
            let [reference, tested] = clients.each_mut().map(|client| client.run(&line.replace('@', key)));
            assert!(!reference.is_error() && reference == tested, "{line} of {key}:\n{reference}\n{tested}");
        }
    }
}

#[test]
fn arrays_move_in_a_base_of_commands() {
    let options = ["--appendonly", "yes", "--aof-use-rdb-preamble", "no"];
    for (from, to) in [(Program::Later(Later::Redis88), THREE), (Program::Kvcore { cores: 1 }, Program::Later(Later::Redis88))] {
        let source = Server::following(from, &options[2..]);
        write_arrays(&source);
        ok(&mut source.client(), "CONFIG SET appendonly yes");
        wait_until("the base is written", || {
            source.info("aof_rewrite_in_progress") == "0" && source.info("aof_rewrite_scheduled") == "0"
        });
        let copy = copied(source.dir.path());
        assert!(contents(&on_files(to, copy.path(), &options)) == contents(&source), "{from:?} to {to:?}");
    }
}

/// Valkey's fields may expire later than Redis's: after the year 4199, and beyond 48 bits.
#[test]
fn the_latest_times_of_valkey_s_fields_are_kept() {
    let write = |server: &Server, prefix: &str| {
        let mut client = server.client();
        for at_ms in [253_402_300_799_000, (1 << 48) - 1, 1 << 48, (1 << 53) - 1, i64::MAX] {
            for line in [
                format!("HSETEX {prefix}one{at_ms} PXAT {at_ms} FIELDS 1 a 1"),
                format!("HSETEX {prefix}small{at_ms} PXAT 4102444800000 FIELDS 3 a 1 b 2 c 3"),
                format!("HPEXPIREAT {prefix}small{at_ms} {at_ms} FIELDS 1 a"),
                format!("HGETEX {prefix}small{at_ms} PXAT {at_ms} FIELDS 1 b"),
                format!("HSETEX {prefix}large{at_ms} PXAT {at_ms} FIELDS 2 a 1 b {}", "x".repeat(100)),
                format!("HSET {prefix}large{at_ms} c 3"),
                format!("SET {prefix}key{at_ms} v PXAT {at_ms}"),
            ] {
                assert!(!client.run(&line).is_error(), "{line}");
            }
        }
    };
    let (valkey, appending) = (Program::Later(Later::Valkey91), ["--appendonly", "yes", "--appendfsync", "always"]);
    let (primary, replica) = (filled(valkey, Later::Valkey91, &[]), Server::following(THREE, &["--redis-version", "7.4.0"]));
    write(&primary, "");
    replica.follow(primary.port);
    replica.linked();
    ok(&mut replica.client(), "CONFIG SET appendonly yes appendfsync always");
    wait_until("the base is written", || replica.info("aof_rewrite_in_progress") == "0");
    write(&primary, "streamed:");
    caught_up(&primary, &[&replica]);
    check_holds(&replica, &primary);

    let like_7_4 = like(Later::Redis74);
    check_holds(&on_files(TWO, copied(replica.dir.path()).path(), &[&appending, like_7_4].concat()), &primary);
    for source in [&primary, &replica] {
        ok(&mut source.client(), "SAVE");
        check_holds(&on_files(TWO, source.dir.path(), like_7_4), &primary);
        payloads_move(source, &Server::following(TWO, like_7_4));
    }
    let back = Server::following(valkey, &[]);
    back.follow(replica.port);
    back.linked();
    check_holds(&back, &primary);
}

#[test]
fn replicas_of_all_kinds_follow_one_primary() {
    let primary = filled(TWO, Later::Redis74, &["--redis-version", "7.4.0", "--repl-diskless-sync-delay", "1"]);
    let replicas = Later::ALL.map(|later| Server::following(Program::Later(later), &[]));
    replicas.iter().for_each(|replica| replica.follow(primary.port));
    replicas.iter().for_each(Server::linked);
    write_newer(&primary, Later::Redis74, "streamed:");
    caught_up(&primary, &replicas.each_ref());
    replicas.iter().for_each(|replica| check_holds(replica, &primary));
    assert_eq!(primary.info_number("sync_full"), 3);
}

/// A file that Redis 8.8 has written with its modules.
pub(crate) fn of_redis(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/redis-8.8").join(name)).expect("a fixture")
}

/// That file with its time series as values of an unknown module, `USDB-TYPE`.
pub(crate) fn with_unknown_type(name: &str) -> Vec<u8> {
    let mut bytes = of_redis(name);
    while let Some(at) = bytes.windows(4).position(|id| id == b"M \xc1\xf9") {
        bytes[at] += 4;
    }
    bytes.truncate(bytes.len() - 8);
    bytes.extend(kvshard::codec::crc64::crc64(0, &bytes).to_le_bytes());
    bytes
}

#[test]
fn a_file_with_types_that_are_absent_is_refused_with_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("dump.rdb"), with_unknown_type("all-types.rdb")).unwrap();
    let (code, log) = Server::kvcore_to_its_end(dir.path(), 2, &[]);
    assert!(code == Some(1) && log.contains("'ts") && log.contains("USDB-TYPE"), "{log}");
    let checked = Command::new(kvcore_path()).arg("--check-rdb").arg(dir.path().join("dump.rdb")).output().unwrap();
    let report = String::from_utf8_lossy(&checked.stdout);
    assert!(!checked.status.success() && report.contains("'ts'") && report.contains("'ts2'"), "{report}");

    let refusal = Server::kvcore(2, &[]).client().command(&[b"RESTORE", &b"key"[..], b"0", &with_unknown_type("ts.dump")]);
    assert!(refusal.is_error() && refusal.text().contains("USDB-TYPE"), "{refusal}");
}

#[test]
fn payloads_of_redis_modules_are_restored() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    for (line, expected) in [
        ("BF.MEXISTS bf a b", "[:1, :0]"),
        ("CF.MEXISTS cf a b", "[:1, :0]"),
        ("CMS.INCRBY cms a 3", "[:3]"),
        ("TOPK.QUERY tk a", "[:0]"),
        ("TDIGEST.RANK td 0 9", "[:-1, :3]"),
        ("TS.DEL ts - +", ":1"),
        ("VCARD vs", ":1"),
        ("VDIM vr", ":2"),
    ] {
        let key = line.split(' ').nth(1).unwrap();
        assert_eq!(client.command(&[b"RESTORE", key.as_bytes(), b"0", &of_redis(&format!("{key}.dump"))]), Value::ok());
        assert_eq!(client.run(line).to_string(), expected);
    }
}

#[test]
fn a_replica_tells_of_a_library_that_it_cannot_load() {
    let (primary, replica) = (Server::following(TWO, &[]), Server::following(TWO, &[]));
    replica.follow(primary.port);
    replica.linked();
    ok(&mut replica.client(), "CONFIG SET replica-read-only no");
    for server in [&replica, &primary] {
        assert_eq!(server.client().command(&["FUNCTION", "LOAD", LIBRARY]), Value::bulk("moved"));
    }
    replica.logs("already exists");
    assert_eq!(replica.info_number("unexpected_error_replies"), 1);
}

#[test]
fn files_of_release_candidates_and_of_later_versions_are_read() {
    let expiry = [&b"\x81"[..], &4_102_444_800_000u64.to_be_bytes()].concat();
    let candidate = [&b"REDIS0012\xfe\x00\x16\x01k\x01"[..], &expiry, b"\x01f\x01v"].concat();
    for (body, question, answer) in [
        (&candidate[..], "HPEXPIRETIME k FIELDS 1 f", Value::Array(vec![Value::Integer(4_102_444_800_000)])),
        (b"REDIS0019\xfe\x00\x00\x01k\x01v", "GET k", Value::bulk("v")),
        (b"VALKEY085\xfe\x00\x00\x01k\x01v", "GET k", Value::bulk("v")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("dump.rdb"), [body, b"\xff", &[0; 8]].concat()).unwrap();
        assert_eq!(on_files(TWO, dir.path(), &[]).client().run(question), answer);
    }
}
