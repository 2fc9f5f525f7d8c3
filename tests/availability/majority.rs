//! `replication-commit majority` as clients see it: when a group serves, and what it refuses.

use crate::harness::certificates::Certificates;
use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO, check_same};
use crate::harness::sentinels::{PASSWORD, with_password};
use crate::harness::{PATIENCE, Server, Value, free_port, http, ok, words};
use crate::majority_group::*;

#[test]
fn a_group_serves_once_it_has_formed_and_shows_its_members() {
    let metrics = free_port();
    let probe = || http::get(metrics, "/readyz?role=primary", &[]).status;
    let mut group = Group::of(&[TWO], &[MAJORITY, &["--metrics-port", &metrics.to_string()]].concat());
    group.add(ONE, 0, MAJORITY);
    check_error(group[0].client().run("INCR count"), "NOREPLICAS");
    assert_eq!(field(&group[0], STATE), "forming");
    assert_eq!(probe(), 503);

    group.add(ONE, 0, MAJORITY);
    assert_eq!(group.whole(ALL), 0);
    until("the probe succeeds", || probe() == 200);
    let before = group[0].info_number("master_repl_offset");
    assert_eq!(group[0].client().run("INCR count"), Value::Integer(1));
    until("the commit offset advances", || group[0].info_number("kvcore_commit_offset") > before);
    shows(&group[0], "kvcore_commit_lag_bytes", "0");
    let seats = [0, 1, 2].map(|seat| field(&group[0], &format!("kvcore_member{seat}")));
    for node in &group.nodes {
        let expected = format!("ip=127.0.0.1,port={},state=online,offset=", node.port);
        assert!(seats.iter().any(|seat| seat.starts_with(&expected)), "{seats:?}");
    }
    group.nodes[1..].iter_mut().for_each(Server::kill);
    until("the probe fails", || probe() == 503);
}

#[test]
fn one_stopped_or_dead_member_stops_no_write() {
    let mut group = Group::start(&[]);
    let written = Writer::beside(group[0].port, |writer| {
        group[1].signal("STOP");
        writer.continues();
        group[1].signal("CONT");
        group[2].kill();
        shows(&group[0], ONLINE, "2");
        writer.continues();
    });
    check_written(&mut group.agreed(&[0, 1]), written);
}

#[test]
fn without_a_majority_commands_on_data_are_refused_until_it_returns() {
    let group = Group::start(&[]);
    let mut pending = group[0].client();
    ok(&mut pending, "SET key before");
    group.nodes[1..].iter().for_each(|node| node.signal("STOP"));
    pending.send(&["SET", "pending", "1"]);
    // On a slow machine the primary notices the silence before this write arrives.
    let refusal = pending.try_message().ok();
    match refusal.clone() {
        Some(reply) => check_error(reply, "NOREPLICAS"),
        None => assert_eq!(pending.read_until_closed(PATIENCE), Ok(Vec::new())),
    }
    shows(&group[0], STATE, "no-majority");

    let lines = ["SET key after", "GET key", "MSET key after a 1 b 1", r#"EVAL "return redis.call('DEL', 'key')" 0"#];
    let clients = lines.map(|line| {
        let mut client = group[0].client();
        client.send(&words(line));
        client
    });
    let mut client = group[0].client();
    check_error(client.pipeline(&["MULTI", "DEL key", "EXEC"].map(words)).remove(2), "EXECABORT");
    clients.into_iter().for_each(|mut client| check_error(client.reply(), "NOREPLICAS"));
    assert_eq!(client.run("PING").text(), "PONG");
    assert_eq!(client.run("PUBLISH channel text"), Value::Integer(0));
    assert_eq!(client.run("CONFIG GET replication-commit").items()[1].text(), "majority");

    group[1].signal("CONT");
    let mut client = group.agreed(&[0, 1]);
    assert_eq!(client.run("SET key again GET"), Value::bulk("before"));
    assert!(refusal.is_none() || client.run("GET pending").is_null());
}

#[test]
fn other_replicas_follow_but_do_not_count() {
    let mut group = Group::start(&[]);
    group.add(REDIS, 0, &[]);
    group.add(ONE, 0, &[]);
    Writer::beside(group[0].port, Writer::continues);
    check_same(&group[0], &[&group[3], &group[4]]);
    assert_eq!(field(&group[4], STATE), "");
    group.nodes[1..3].iter_mut().for_each(Server::kill);
    assert_ne!(ask(group[0].port, "SET key 1"), Some(Value::ok()));
    shows(&group[0], STATE, "no-majority");
}

#[test]
fn large_values_and_replies_to_blocked_clients_survive_the_primary() {
    let mut group = Group::start(&[]);
    let large = "0123456789".repeat(500_000);
    let mut client = group[0].client();
    let mut blocked = ["BLPOP queue 0", "BLMOVE a b LEFT LEFT 0"].map(|line| {
        let mut client = group[0].client();
        client.send(&words(line));
        client
    });
    until("both are blocked", || client.info("clients", "blocked_clients") == "2");
    assert_eq!(client.run("BLPOP empty 0.01"), Value::NullArray);
    assert_eq!(client.command(&["SET", "large", &large]), Value::ok());
    client.send(&["RPUSH", "queue", "first", "second"]);
    client.send(&["RPUSH", "a", &large]);
    assert_eq!(blocked[0].reply().items(), ["queue", "first"].map(Value::bulk));
    assert_eq!(blocked[1].reply(), Value::bulk(&large));
    group[0].kill();
    insist(group[1].port, "REPLICAOF NO ONE");
    let mut client = group.agreed(&[1, 2]);
    assert_eq!(client.run("GET large"), Value::bulk(&large));
    assert_eq!(client.run("LRANGE queue 0 -1").items(), [Value::bulk("second")]);
    assert_eq!(client.run("BLPOP a b 0").items(), ["b", &large].map(Value::bulk));
}

#[test]
fn members_log_in_as_a_restricted_user() {
    let options = format!(
        "--requirepass {PASSWORD} --user replicator on >secret +psync +replconf +ping --masteruser replicator --masterauth secret"
    );
    let mut group = Group::start(&options.split(' ').collect::<Vec<_>>());
    check_error(group[1].client().run("REPLCONF MEMBER text"), "NOAUTH");
    ok(&mut with_password(&group[0]), "SET key 1");
    group[0].kill();
    insist(group[1].port, "REPLICAOF NO ONE");
    assert_eq!(with_password(&group[1]).run("INCR key"), Value::Integer(2));
}

#[test]
fn members_talk_over_tls() {
    let certificates = Certificates::new();
    let options = [FOLLOWING, MAJORITY, &["--tls-replication", "yes"]].concat();
    let (nodes, ports): (Vec<_>, Vec<_>) = (0..3).map(|_| certificates.server(ONE, &options)).unzip();
    let mut group = Group { nodes };
    group.nodes[1..].iter().for_each(|node| node.follow(ports[0]));
    group.whole(ALL);
    assert_eq!(certificates.cli(ports[0], "node", "INCR key"), "1");
    group[0].kill();
    insist(group[1].port, "REPLICAOF NO ONE");
    assert_eq!(certificates.cli(ports[1], "node", "INCR key"), "2");
    shows(&group[2], "master_port", &ports[1].to_string());
}

#[test]
fn settings_and_scripts_that_would_break_the_promise_are_refused_by_name() {
    let group = Group::start(&[]);
    for name in ["replica-read-only", "replica-ignore-maxmemory"] {
        check_error(group[1].client().run(&format!("CONFIG SET {name} no")), "replication-commit");
        let option = [&format!("--{name}"), "no"];
        let other = Server::kvcore(1, &option);
        check_error(other.client().run("CONFIG SET replication-commit majority"), "replication-commit");
        let dir = tempfile::tempdir().expect("a directory");
        let (code, log) = Server::kvcore_to_its_end(dir.path(), 1, &[MAJORITY, &option].concat());
        assert!(code == Some(1) && log.contains("replication-commit"), "{code:?}: {log}");
    }
    let mut client = group[0].client();
    check_error(client.run("CONFIG SET replication-members 4"), "replication-members");
    let script = |target: &str| format!(r#"EVAL "redis.set_repl(redis.REPL_{target}) return redis.call('INCR', KEYS[1])" 1 key"#);
    for target in ["NONE", "AOF", "REPLICA"] {
        check_error(client.run(&script(target)), "replication-commit");
    }
    assert_eq!(client.run(&script("ALL")), Value::Integer(1));
}

#[test]
fn malformed_messages_of_members_change_nothing() {
    let mut group = Group::start(&[]);
    group.add(ONE, 0, &[]);
    let term = group[0].info_number("kvcore_majority_term");
    let texts = ["", " ", "nonsense", "-1 -1 -1", r"\xff\x00\r\n", &"9".repeat(100), &"1 ".repeat(20_000)];
    for node in &group.nodes {
        check_error(node.client().run("REPLCONF MEMBER"), "ERR");
        for text in texts {
            let mut client = node.client();
            client.send(&words(&format!("REPLCONF MEMBER \"{text}\"")));
            let _may_be_closed = client.try_send_raw(b"QUIT\r\n");
            assert!(client.read_until_closed(PATIENCE).is_ok(), "{text:.40}");
        }
    }
    assert_eq!(group.whole(ALL), 0);
    ok(&mut group[0].client(), "SET key 1");
    assert_eq!(group[0].info_number("kvcore_majority_term"), term);
    group.nodes.iter_mut().for_each(Server::check_healthy);
}
