//! Fields of hashes that expire, on one core and on two: files, replicas, events, and INFO.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::{Client, Server, Value, ok, wait_for_bgsave, wait_until};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const FIELDS: usize = 2000;

/// Milliseconds since 1970, so many seconds from now.
fn in_seconds(seconds: u64) -> u64 {
    (SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970") + Duration::from_secs(seconds)).as_millis() as u64
}

/// Hashes with fields that expire in an hour: small ones, a large one, and one that had such fields.
fn fill(client: &mut Client) {
    let at_ms = in_seconds(3600);
    for key in 0..20 {
        ok(client, &format!("HMSET small:{key} a 1 b two c {}", "3".repeat(key + 1)));
        assert_eq!(client.run(&format!("HPEXPIREAT small:{key} {} FIELDS 2 a c", at_ms + key as u64)).to_string(), "[:1, :1]");
    }
    for field in 0..FIELDS {
        let line = format!("HSETEX large PXAT {} FIELDS 1 field:{field} {field}", at_ms + field as u64 % 100);
        assert_eq!(client.run(&line), Value::Integer(1));
    }
    client.run("HSET large stays 1");
    client.run("HSETEX was EX 100 FIELDS 1 a 1");
    client.run("HPERSIST was FIELDS 1 a");
}

/// All fields with their values and times.
fn contents(client: &mut Client) -> Vec<String> {
    let mut lines = Vec::new();
    for key in client.run("KEYS *").items() {
        let mut fields: Vec<String> = client.run(&format!("HKEYS {}", key.text())).items().iter().map(Value::text).collect();
        fields.sort();
        let line = |command: &str, named: &str| format!("{command} {} {named}{}", key.text(), fields.join(" "));
        let [values, times] = [line("HMGET", ""), line("HPEXPIRETIME", &format!("FIELDS {} ", fields.len()))].map(|line| {
            let shown: Vec<String> = client.run(&line).items().iter().map(Value::to_string).collect();
            shown.join(" ")
        });
        lines.push(format!("{} {fields:?} {values} {times}", key.text()));
    }
    lines.sort();
    assert_eq!(lines.len(), 22);
    lines
}

/// The first bytes of a server's file.
fn header(server: &Server) -> String {
    let file = std::fs::read(server.dir.path().join("dump.rdb")).expect("the file of SAVE");
    String::from_utf8_lossy(&file[..9]).into_owned()
}

#[test]
fn times_are_in_files() {
    for cores in [1, 2] {
        let options = ["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"];
        let mut server = Server::kvcore(cores, &options);
        fill(&mut server.client());
        let before = contents(&mut server.client());
        for preamble in ["", "yes", "no"] {
            if !preamble.is_empty() {
                let mut client = server.client();
                ok(&mut client, &format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
                client.run("BGREWRITEAOF");
                wait_until("it is rewritten", || client.info("persistence", "aof_rewrite_in_progress") == "0");
            }
            server.kill();
            server.start_again();
            assert_eq!(contents(&mut server.client()), before, "{cores} cores, preamble {preamble:?}");
        }
        let mut client = server.client();
        ok(&mut client, "SAVE");
        assert_eq!(header(&server), "REDIS0012");
        ok(&mut client, "DEBUG RELOAD");
        assert_eq!(contents(&mut client), before);
        // Without such fields any redis-server 7.0 reads the file.
        client.run("DEL large");
        (0..20).for_each(|key| _ = client.run(&format!("HPERSIST small:{key} FIELDS 2 a c")));
        client.run("BGSAVE");
        wait_for_bgsave(&mut client);
        assert_eq!(header(&server), "REDIS0010");
        let folder = server.dir.path().to_string_lossy().into_owned();
        let redis = Server::redis(&["--dir", &folder]);
        assert_eq!(redis.client().run("DBSIZE"), Value::Integer(21));
    }
}

#[test]
fn replicas_leave_expiry_to_their_primary() {
    for (program, other) in [(ONE, TWO), (TWO, ONE)] {
        let (primary, replica) = (Server::following(program, &[]), Server::following(other, &[]));
        fill(&mut primary.client());
        replica.follow(primary.port);
        caught_up(&primary, &[&replica]);
        assert_eq!(contents(&mut replica.client()), contents(&mut primary.client()));
        let mut writer = primary.client();
        writer.run("DEBUG SET-ACTIVE-EXPIRE 0");
        writer.run("HPEXPIRE large 1 FIELDS 3 field:0 field:1 field:2");
        writer.run("HSETEX short PX 1 FIELDS 2 a 1 b 2");
        writer.run("HINCRBYFLOAT large field:5 0.5");
        caught_up(&primary, &[&replica]);
        let mut reader = replica.client();
        wait_until("they have expired", || reader.run("HGETALL short").items().is_empty());
        assert_eq!(reader.run("HMGET large field:0 field:3").to_string(), "[null, \"3\"]");
        assert_eq!(reader.run("HLEN large"), Value::Integer(FIELDS as i64 + 1), "the primary has not removed them");
        writer.run("HGET large field:1");
        writer.run("DEBUG SET-ACTIVE-EXPIRE 1");
        wait_until("the primary removes them", || writer.run("EXISTS short") == Value::Integer(0));
        wait_until("the primary removes them", || writer.run("HLEN large") == Value::Integer(FIELDS as i64 - 2));
        caught_up(&primary, &[&replica]);
        assert_eq!(
            (reader.run("EXISTS short"), reader.run("HLEN large")),
            (Value::Integer(0), Value::Integer(FIELDS as i64 - 2))
        );
        assert_eq!(contents(&mut reader), contents(&mut writer));
        assert_eq!(replica.digest(), primary.digest());
    }
}

#[test]
fn the_cycle_removes_fields_and_tells_of_them() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &["--notify-keyspace-events", "Khg"]);
        let (mut client, mut hears) = (server.client(), server.client());
        for key in ["a", "b", "c"] {
            client.run(&format!("HSET {key} stays 1"));
        }
        let timed = |client: &mut Client| {
            let line = client.info("keyspace", "db0");
            line.rsplit_once("subexpiry=").expect("a field").1.to_owned()
        };
        assert_eq!(timed(&mut client), "0");
        hears.run("PSUBSCRIBE __keyspace@0__:*");
        let mut hear = |want: [&str; 2]| {
            let message = hears.message().items();
            assert_eq!([message[2].text(), message[3].text()], [format!("__keyspace@0__:{}", want[0]), want[1].to_owned()]);
        };
        client.run("HSETEX a PX 100 FIELDS 2 x 1 y 2");
        hear(["a", "hset"]);
        hear(["a", "hexpire"]);
        hear(["a", "hexpired"]);
        assert_eq!((client.run("HLEN a"), timed(&mut client)), (Value::Integer(1), "0".into()));
        client.run("HEXPIRE a 1000 FIELDS 1 stays");
        client.run("HEXPIRE b 1000 FIELDS 1 stays");
        assert_eq!(timed(&mut client), "2");
        hear(["a", "hexpire"]);
        hear(["b", "hexpire"]);
        client.run("HPERSIST b FIELDS 1 stays");
        client.run("HPEXPIRE a 1 FIELDS 1 stays");
        hear(["b", "hpersist"]);
        hear(["a", "hexpire"]);
        hear(["a", "hexpired"]);
        hear(["a", "del"]);
        assert_eq!((client.info("stats", "expired_subkeys"), timed(&mut client)), ("3".into(), "0".into()));
    }
}

#[test]
fn events_name_fields_as_in_redis_8() {
    let writes = r#"HSET h a 1 b,c 2 a 3 "" 4; HSET k|x a 1; HSET "k\nx" a 1; HSET k "a\nb" 1; HMSET h b 2 c 3 d 4; HSETNX h z 1;
        HSETNX h z 1; HDEL h z z none a; HINCRBY h a 1; HINCRBYFLOAT h a 1; HEXPIRE h 100 FIELDS 4 b a a none;
        HEXPIRE h 100 NX FIELDS 2 a c; HPERSIST h FIELDS 4 a a d b; HEXPIRE h 0 FIELDS 3 a a none; HGETEX h EX 100 FIELDS 3 b b none;
        HGETEX h PERSIST FIELDS 3 b b d; HGETEX h PXAT 1 FIELDS 3 b b none; HGETDEL h FIELDS 3 c c none;
        HSETEX h EX 100 FIELDS 3 a 1 a 2 b 3; HSETEX h PXAT 1 FIELDS 3 a 1 a 2 q 3; HDEL k|x a; SELECT 3;
        MULTI; HSET a f 1; HSET b g 1; HSET c h 1; HSET d i 1; EXEC; DEL a; EVAL "redis.call('hdel', 'b', 'g')" 0;
        HSET last stays 1; HSETEX last PX 50 FIELDS 1 x 1"#;
    let servers = [Server::later_redis(&[]), Server::kvcore(1, &[]), Server::kvcore(3, &[])];
    for letters in ["KEASTIV", "Sh", "Th", "Ih", "Vh"] {
        let [theirs, ours @ ..] = servers.each_ref().map(|server| {
            let [mut client, mut listener] = [(); 2].map(|()| server.client());
            ok(&mut client, &format!("CONFIG SET notify-keyspace-events {letters}"));
            ok(&mut client, "FLUSHALL");
            listener.run("PSUBSCRIBE *");
            writes.split(';').for_each(|line| assert!(!client.run(line.trim()).is_error(), "{line}"));
            wait_until("the field has expired", || client.run("HGET last x").is_null());
            client.run("HSET end end 1");
            let messages = std::iter::repeat_with(|| listener.message().items()[2..].iter().map(Value::text).collect());
            messages.take_while(|message: &String| !message.contains("end")).collect::<Vec<_>>()
        });
        assert!(theirs.iter().any(|message| message.contains("hexpired")), "{letters}");
        ours.iter().for_each(|ours| assert_eq!(*ours, theirs, "{letters}"));
    }
}

/// Hashes without such fields look to a redis-server 7.0 as ever.
#[test]
fn other_hashes_can_be_restored_by_an_older_server() {
    let (kvcore, redis) = (Server::kvcore(1, &[]), Server::start(REDIS, &[]));
    let (mut ours, mut theirs) = (kvcore.client(), redis.client());
    ours.run("HSETEX h EX 100 FIELDS 2 a 1 b 2");
    let restore =
        |client: &mut Client, payload: Value| client.command(&[b"RESTORE", &b"h"[..], b"0", payload.bytes(), b"REPLACE"]);
    assert!(restore(&mut theirs, ours.run("DUMP h")).is_error());
    let payload = ours.run("DUMP h");
    ours.run("DEL h");
    assert_eq!(restore(&mut ours, payload), Value::ok());
    assert_eq!(ours.run("HTTL h FIELDS 2 a b").items().len(), 2);
    ours.run("HPERSIST h FIELDS 2 a b");
    assert_eq!(restore(&mut theirs, ours.run("DUMP h")), Value::ok());
    assert_eq!(theirs.run("HGET h b").text(), "2");
}
