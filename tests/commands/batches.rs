//! Moves of several elements and limits on a whole XREAD, with keys on several cores; the replies that Redis 8.10 has changed.

use crate::harness::busy::key_of;
use crate::harness::following::{ONE, REDIS, TWO, check_same};
use crate::harness::{self, Client, Server, ok, wait_until, words};

/// Replaces `@0` and `@1` at the end of a word by a key of that core.
fn placed(line: &str) -> String {
    let place = |word: &str| match word.split_once('@') {
        Some((name, core)) => key_of(core.parse().expect("a core"), 2, name),
        None => word.to_owned(),
    };
    line.split(' ').map(place).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn check(client: &mut Client, line: &str, expected: &str) {
    assert_eq!(client.run(&placed(line)).to_string(), expected, "{line}");
}

fn blocked(server: &Server, line: &str) -> Client {
    let before = server.info_number("blocked_clients");
    let mut client = server.client();
    client.send(&words(&placed(line)));
    wait_until("it blocks", || server.info_number("blocked_clients") > before);
    client
}

#[test]
fn moves_between_cores_reach_older_replicas_and_the_log() {
    let primary = Server::following(TWO, &["--appendonly", "yes", "--merge-shards", "no"]);
    let replicas = [REDIS, TWO].map(|program| Server::following(program, &[]));
    replicas.iter().for_each(|replica| replica.follow(primary.port));
    replicas.iter().for_each(Server::linked);
    let mut client = primary.client();

    let mut triples = blocked(&primary, "BLMOVEM l@0 m@1 LEFT LEFT 0 EXACTLY 3 OBO");
    let mut single = blocked(&primary, "BLMOVEM l@0 n@0 LEFT RIGHT 0");
    check(&mut client, "RPUSH l@0 a b", ":2");
    assert_eq!(single.reply().to_string(), r#"["a"]"#);
    check(&mut client, "RPUSH l@0 c", ":2");
    check(&mut client, "LMOVEM n@0 l@0 LEFT RIGHT COUNT 5 BULK", r#"["a"]"#);
    assert_eq!(triples.reply().to_string(), r#"["a", "c", "b"]"#);
    let mut pairs = blocked(&primary, "BLMOVEM n@0 l@0 RIGHT RIGHT 0 EXACTLY 2 BULK");
    check(&mut client, "LMOVEM m@1 n@0 LEFT LEFT", r#"["a"]"#);
    check(&mut client, "LMOVEM m@1 n@0 LEFT LEFT", r#"["c"]"#);
    assert_eq!(pairs.reply().to_string(), r#"["c", "a"]"#);
    check(&mut client, "BLMOVEM l@0 m@1 LEFT LEFT 0.01 EXACTLY 3 OBO", "null-array");

    let mut lowest = blocked(&primary, "BZMOVE z@1 y@0 MIN 0 COUNT 2");
    check(&mut client, "ZADD z@1 0.5 a 2 b 3 c inf d", ":4");
    assert_eq!(lowest.reply().to_string(), r#"[["a", "0.5"], ["b", "2"]]"#);
    check(&mut client, "ZMOVE z@1 y@0 BYSCORE (3 +inf", r#"[["d", "inf"]]"#);
    check(&mut client, "ZMOVEMEMBER y@0 z@1 NX MEMBERS 2 a c", r#"[["a", "0.5"]]"#);

    check_same(&primary, &replicas.each_ref());
    ok(&mut client, "CONFIG SET appendfsync always");
    let copy = harness::merged(primary.dir.path());
    for reader in [REDIS, ONE] {
        let server = Server::following(reader, &["--appendonly", "yes", "--dir", &copy.path().to_string_lossy()]);
        assert_eq!(server.digest(), primary.digest(), "{reader:?}");
    }
}

#[test]
fn the_limits_of_a_read_hold_over_the_streams_of_all_cores() {
    let options = ["--appendonly", "yes", "--appendfsync", "always", "--merge-shards", "no", "--redis-version", "8.10.0"];
    let mut server = Server::kvcore(2, &options);
    let mut client = server.client();
    let entries = |reply: harness::Value| reply.items().iter().map(|stream| stream.items()[1].items().len()).collect::<Vec<_>>();
    for key in ["a@1", "b@0"] {
        check(&mut client, &format!("XGROUP CREATE {key} g 0 MKSTREAM"), "+OK");
    }
    let mut reader = blocked(&server, "XREAD MAXCOUNT 4 BLOCK 0 STREAMS a@1 b@0 $ $");
    let mut consumer = blocked(&server, "XREADGROUP GROUP g c MAXSIZE 1 BLOCK 0 STREAMS a@1 b@0 > >");
    ok(&mut client, "MULTI");
    ["a@1", "b@0"].repeat(3).iter().for_each(|key| check(&mut client, &format!("XADD {key} * f v"), "+QUEUED"));
    client.run("EXEC");
    assert_eq!(entries(reader.reply()), [3, 1]);
    assert_eq!(entries(consumer.reply()), [1]);
    assert_eq!(entries(client.run(&placed("XREADGROUP GROUP g c MAXCOUNT 3 STREAMS a@1 b@0 > >"))), [2, 1]);
    server.kill();
    server.start_again();
    assert_eq!(entries(server.client().run(&placed("XREADGROUP GROUP g c STREAMS a@1 b@0 0 0"))), [3, 1]);
    assert_eq!(entries(server.client().run(&placed("XREADGROUP GROUP g c STREAMS a@1 b@0 > >"))), [2]);
}

#[test]
fn the_slow_log_and_the_flags_of_scripts_follow_the_version() {
    for (version, later_fields, has_flag) in [("8.8.0", &[][..], false), ("8.10.0", &[40], true), ("8.12.0", &[40, 0], true)] {
        let server = Server::kvcore(2, &["--redis-version", version, "--slowlog-log-slower-than", "0"]);
        let mut client = server.client();
        assert_eq!(server.info("redis_version"), version);
        client.run(&format!("RPUSH l{}", " a".repeat(38)));
        let entry = client.run("SLOWLOG GET 1").items()[0].items();
        assert_eq!(entry[6..].iter().map(harness::Value::integer).collect::<Vec<_>>(), later_fields);
        assert_eq!(client.run("COMMANDLOG GET 1 slow").items()[0].items().len(), 6);
        for name in ["eval", "evalsha", "eval_ro", "evalsha_ro", "fcall", "fcall_ro", "get"] {
            let flags = client.run(&format!("COMMAND INFO {name}")).items()[0].items()[2].to_string();
            assert_eq!(flags.contains("script_runner"), has_flag && name != "get", "{name} in {version}");
        }
    }
}
