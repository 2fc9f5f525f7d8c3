//! HIMPORT, and the hash templates and Roaring bitmaps of Redis 8.10 and 8.12, on several cores: in files, in the log, and from a primary.

use crate::harness::following::{REDIS, TWO, caught_up};
use crate::harness::{Client, PATIENCE, Server, Value, encode, kvcore_path, ok, wait_until, words};
use std::io::{Read, Write};
use std::net::TcpListener;

const KEYS: usize = 200;
const SPLIT: [&str; 4] = ["--merge-shards", "no", "--enable-debug-command", "yes"];

fn error(client: &mut Client, line: &str) -> String {
    let reply = client.run(line);
    assert!(reply.is_error(), "{line}: {reply}");
    reply.to_string()
}

fn fields(client: &mut Client, key: &str) -> String {
    client.run(&format!("HGETALL {key}")).items().iter().map(Value::text).collect::<Vec<_>>().join(" ")
}

#[test]
fn imported_hashes_reach_the_log_and_an_old_replica() {
    let mut server = Server::kvcore(3, &[&SPLIT[..], &["--appendonly", "yes", "--appendfsync", "always"]].concat());
    let replica = Server::following(REDIS, &[]);
    replica.follow(server.port);
    replica.linked();
    let mut client = server.client();
    ok(&mut client, "HMSET u:0 old 1");
    client.run("EXPIRE u:0 1000");
    let mut requests = vec![words("HIMPORT PREPARE u name id")];
    requests.extend((0..KEYS).map(|key| words(&format!("HIMPORT SET u:{key} u N{key} {key}"))));
    requests.extend(["HIMPORT PREPARE u other", "HIMPORT SET last u 1"].map(words));
    assert!(client.pipeline(&requests).iter().all(|reply| *reply == Value::ok()));
    assert!(client.info("commandstats", "cmdstat_himport|set").starts_with(&format!("calls={},", KEYS + 1)));
    caught_up(&server, &[&replica]);
    server.kill();
    server.start_again();
    for mut client in [server.client(), replica.client()] {
        (0..KEYS).for_each(|key| assert_eq!(fields(&mut client, &format!("u:{key}")), format!("id {key} name N{key}")));
        assert_eq!((fields(&mut client, "last").as_str(), client.run("TTL u:0")), ("other 1", Value::Integer(-1)));
    }
}

#[test]
fn fieldsets_belong_to_a_connection_and_have_a_limit() {
    let server = Server::kvcore(2, &SPLIT);
    let mut client = server.client();
    ok(&mut client, "HIMPORT PREPARE u a b");
    ok(&mut client, "SET text 1");
    assert!(error(&mut server.client(), "HIMPORT SET k u 1 2").contains("no such fieldset"));
    assert!(error(&mut client, "HIMPORT SET k u 1").contains("value count does not match"));
    assert!(error(&mut client, "HIMPORT SET text none 1").contains("WRONGTYPE"));
    assert!(error(&mut client, "HIMPORT PREPARE u a a").contains("duplicate field name"));
    assert!(client.command(&["EVAL", "return redis.call('HIMPORT', 'SET', 'k', 'u', 1, 2)", "0"]).is_error());
    let long = "f".repeat(5 << 20);
    for name in ["long", "long"] {
        assert_eq!(client.command(&["HIMPORT", "PREPARE", name, &long]), Value::ok());
    }
    assert!(client.command(&["HIMPORT", "PREPARE", "u", &long]).to_string().contains("at most 8388608 bytes"));
    assert_eq!([(); 2].map(|()| client.run("HIMPORT DISCARD long").integer()), [1, 0]);
    ok(&mut client, "CONFIG SET slowlog-log-slower-than 0");
    let mut monitor = server.client();
    ok(&mut monitor, "MONITOR");
    ok(&mut client, "HIMPORT SET k u 1 2");
    assert!(monitor.message().text().ends_with(r#""HIMPORT" "SET" "k" "u" "1" "2""#));
    let is_as_sent = |entry: &Value| entry.items()[3].items().iter().map(Value::text).eq(["HIMPORT", "SET", "k", "u", "1", "2"]);
    assert!(client.run("SLOWLOG GET").items().iter().any(is_as_sent));
    ok(&mut client, "ACL SETUSER default resetkeys ~k");
    assert!(error(&mut client, "HIMPORT SET other u 1 2").contains("NOPERM"));
    assert_eq!(client.run("HIMPORT DISCARDALL"), Value::Integer(1));
    ok(&mut client, "HIMPORT PREPARE u a");
    client.run("RESET");
    assert!(error(&mut client, "HIMPORT SET k u 1").contains("no such fieldset"));
}

#[test]
fn a_transaction_sees_its_own_fieldsets() {
    let server = Server::kvcore(3, &SPLIT);
    let mut client = server.client();
    let mut run = |lines: &str| client.pipeline(&lines.split("; ").map(words).collect::<Vec<_>>()).pop().expect("a reply");
    run("HIMPORT PREPARE u first; MULTI; HIMPORT DISCARDALL; DISCARD");
    assert_eq!(run("MULTI; HIMPORT SET a u 1; HIMPORT SET b u 2; HIMPORT SET c u 3; EXEC").items(), vec![Value::ok(); 3]);
    let replies =
        run("MULTI; HIMPORT SET a u 4; HIMPORT PREPARE u second; HIMPORT SET b u 5; HIMPORT DISCARD u; HIMPORT SET c u 6; EXEC");
    assert_eq!(replies.items().iter().map(Value::is_error).collect::<Vec<_>>(), [false, false, false, false, true]);
    assert!(run("HIMPORT SET c u 7").is_error());
    assert_eq!(["a", "b", "c"].map(|key| fields(&mut client, key)), ["first 4", "second 5", "first 3"]);
}

/// Hashes of two templates, a key that is protected from eviction, and a bitmap of 512 MB with its last bit set.
fn file() -> Vec<u8> {
    let mut file = b"REDIS0017\xf2\x00\x01\x01f\xf2\x01\x02\x02id\x04name\xfe\x00".to_vec();
    for key in 0..KEYS {
        file.extend(format!("\x20\x04a{key:03}\x01\x03{key:03}\x01x\x1e\x04p{key:03}").bytes());
        file.extend(b"\x0c\x0c\0\0\0\x02\0\x00\x01\x81v\x02\xff");
    }
    file.extend(
        b"\xf1\x21\x04bits\x80\x20\0\0\0\x1e\x01\0\0\0\0\0\0\0\0\0\0\0\x3a\x30\0\0\x01\0\0\0\xff\xff\0\0\x10\0\0\0\xff\xff",
    );
    file.extend(b"\xff\0\0\0\0\0\0\0\0");
    file
}

fn check_file_is_loaded(server: &Server) {
    let mut client = server.client();
    for key in 0..KEYS {
        assert_eq!(fields(&mut client, &format!("a{key:03}")), format!("id {key:03} name x"));
        assert_eq!(fields(&mut client, &format!("p{key:03}")), "f v");
    }
    assert_eq!(client.run("BITPOS bits 1"), Value::Integer(u32::MAX.into()));
    assert!(client.run("MEMORY USAGE bits").integer() < 1000);
}

#[test]
fn the_file_is_a_snapshot_or_a_base_and_passes_the_check() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("dump.rdb");
    std::fs::write(&path, file()).expect("written");
    let check = std::process::Command::new(kvcore_path()).arg("--check-rdb").arg(&path).output().expect("it runs");
    let told = String::from_utf8_lossy(&check.stdout);
    assert!(check.status.success() && told.contains("401 keys read") && told.contains("protects 1 of its keys"), "{told}");
    let log = dir.path().join("appendonlydir");
    std::fs::create_dir(&log).expect("created");
    std::fs::write(log.join("appendonly.aof.1.base.rdb"), file()).expect("written");
    std::fs::write(log.join("appendonly.aof.manifest"), "file appendonly.aof.1.base.rdb seq 1 type b\n").expect("written");
    for appendonly in ["no", "yes"] {
        let options =
            ["--dir", dir.path().to_str().expect("text"), "--appendonly", appendonly, "--hash-min-template-entries", "4"];
        let server = Server::kvcore(3, &[&SPLIT[..], &options].concat());
        check_file_is_loaded(&server);
        server.logs("protects 1 of its keys from eviction");
    }
}

#[test]
fn a_replica_follows_templates_and_bitmaps() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let replica = Server::following(TWO, &SPLIT[..2]);
    replica.follow(listener.local_addr().expect("its address").port());
    let mut link = listener.accept().expect("the replica connects").0;
    link.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let full = format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), file().len());
    for (awaited, answer) in [("PING\r\n", "+PONG\r\n"), ("version\r\n", "+OK\r\n+OK\r\n+OK\r\n"), ("PSYNC\r\n", &full)] {
        let mut heard = Vec::new();
        while !heard.ends_with(awaited.as_bytes()) {
            let mut byte = [0];
            link.read_exact(&mut byte).expect("the handshake goes on");
            heard.push(byte[0]);
        }
        link.write_all(answer.as_bytes()).expect("sent");
    }
    link.write_all(&file()).expect("sent");
    replica.linked();
    check_file_is_loaded(&replica);
    let payload = b"\x1f\x01\x01\x01f\x01v\x0f\0\0\0\0\0\0\0\0\0";
    link.write_all(&encode(&[&b"RESTORE"[..], b"imported", b"0", payload, b"REPLACE"])).expect("sent");
    for line in ["SET text a", "MULTI", "BITCONVERT new", "SETBIT new 4000000000 1", "EXEC", "BITROAROP OR all bits new text"] {
        link.write_all(&encode(&words(line))).expect("sent");
    }
    let mut client = replica.client();
    wait_until("the stream is applied", || client.run("BITCOUNT all") == Value::Integer(5));
    assert_eq!((fields(&mut client, "imported"), client.run("TYPE all").text()), ("f v".into(), "bitmap".into()));
    assert_eq!(replica.info_number("unexpected_error_replies"), 0);
}

#[test]
fn new_bitmaps_are_roaring_on_request() {
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--bitmap-default-roaring", "yes"];
    let mut server = Server::kvcore(3, &[&SPLIT[..], &options].concat());
    let replica = Server::following(TWO, &[]);
    replica.follow(server.port);
    replica.linked();
    let mut client = server.client();
    for key in 0..8 {
        ok(&mut client, &format!("SET text:{key} a"));
        client.run(&format!("SETBIT bits:{key} 429496729{} 1", key % 5));
        client.run(&format!("BITOP XOR mixed:{key} bits:{key} bits:0 text:0"));
        client.run(&format!("BITOP NOT not:{key} text:{key}"));
    }
    assert_eq!(
        ["bits:1", "mixed:1", "not:1", "text:1"].map(|key| client.run(&format!("TYPE {key}")).text() == "bitmap"),
        [true, true, true, false]
    );
    caught_up(&server, &[&replica]);
    let digest = server.digest();
    assert_eq!(replica.digest(), digest);
    for preamble in [None, Some("no"), Some("yes")] {
        if let Some(preamble) = preamble {
            let mut client = server.client();
            ok(&mut client, &format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
            client.run("BGREWRITEAOF");
            let fields = ["aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            wait_until("the rewrite ends", || fields.iter().all(|field| client.info("persistence", field) == "0"));
        }
        server.kill();
        server.start_again();
        assert_eq!(server.digest(), digest, "{preamble:?}");
    }
}
