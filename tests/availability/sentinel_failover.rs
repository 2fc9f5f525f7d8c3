//! Failover by Sentinels, of kvcore alone and together with redis-sentinel, over nodes of both: a primary is killed, a replica takes its place, and the old
//! one follows it when it returns.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::sentinels::{NAME, Watched, follows, hand_over, primary_port};
use crate::harness::{Program, Server, Value, ok, wait_until};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Kills the primary, and checks what comes of it.
fn primary_dies(nodes: &[Program], sentinels: &[Program]) {
    let mut watched = Watched::start(nodes, sentinels, 2);
    watched.nodes[0].client().run("SET before 1");
    caught_up(&watched.nodes[0], &watched.nodes[1..].iter().collect::<Vec<_>>());
    let begin = Instant::now();
    watched.nodes[0].kill();
    let new = watched.new_primary(0);
    println!("{sentinels:?} over {nodes:?}: {} ms", begin.elapsed().as_millis());
    let mut client = watched.nodes[new].client();
    assert_eq!((client.run("GET before").text(), client.run("SET after 1")), ("1".to_owned(), Value::ok()));
    for replica in (1..nodes.len()).filter(|index| *index != new) {
        wait_until("the other replica follows the new primary", || follows(&watched.nodes[replica], watched.nodes[new].port));
    }
    let leaders = watched.sentinels.iter().filter(|sentinel| sentinel.log().contains("+promoted-slave")).count();
    assert_eq!(leaders, 1, "one has led the failover");
    // It returns as a primary, as its command line has it.
    watched.nodes[0].start_again();
    let port = watched.nodes[new].port;
    wait_until("the old primary follows the new one", || follows(&watched.nodes[0], port));
    assert_eq!(watched.nodes[0].client().run("GET after").text(), "1");
}

#[test]
fn kvcore_watches_kvcore() {
    primary_dies(&[TWO, ONE, TWO], &[ONE, ONE, ONE]);
}

#[test]
fn kvcore_and_redis_watch_both() {
    primary_dies(&[REDIS, ONE, REDIS], &[ONE, REDIS, ONE]);
}

#[test]
fn one_kvcore_among_redis_sentinels() {
    primary_dies(&[ONE, REDIS], &[REDIS, ONE, REDIS]);
}

/// The events of a failover come in Redis's order, by the log and to subscribers.
#[test]
fn events_are_those_of_redis_sentinel() {
    let events_of = |program| {
        let mut watched = Watched::start(&[ONE, ONE], &[program], 1);
        let mut listener = watched.sentinels[0].client();
        listener.run("PSUBSCRIBE *");
        let ports: Vec<String> = watched.nodes.iter().map(|node| node.port.to_string()).collect();
        watched.nodes[0].kill();
        watched.new_primary(0);
        let mut events = Vec::new();
        while events.last().is_none_or(|(name, _): &(String, String)| name != "+slave") {
            let event = listener.message().items();
            let (name, mut text) = (event[2].text(), event[3].text());
            // These come when INFO does, and are not logged by default.
            if name.ends_with("role-change") {
                continue;
            }
            assert!(watched.sentinels[0].log().contains(&format!("{name} {text}")), "{name} is in the log");
            for (index, port) in ports.iter().enumerate() {
                text = text.replace(port, &format!("port{index}"));
            }
            // A vote is for the Sentinel's own run id.
            let text = if name == "+vote-for-leader" { text[40..].to_owned() } else { text };
            events.push((name, text));
        }
        events
    };
    // Now and then redis-sentinel finds no replica fit in its first attempt, and needs a second one.
    let is_one_attempt = |events: &Vec<(String, String)>| !events.iter().any(|(name, _)| name.starts_with("-failover-abort"));
    let expected = (0..5).map(|_| events_of(REDIS)).find(is_one_attempt).expect("redis-sentinel fails over in one attempt");
    assert_eq!(events_of(ONE), expected);
}

#[test]
fn a_failover_can_be_ordered() {
    let watched = Watched::start(&[ONE, REDIS, TWO], &[ONE, REDIS], 2);
    let mut client = watched.sentinels[0].client();
    assert_eq!(client.run(&format!("SENTINEL FAILOVER {NAME}")), Value::ok());
    let new = watched.new_primary(0);
    for node in (0..3).filter(|node| *node != new) {
        wait_until("all follow the new primary", || follows(&watched.nodes[node], watched.nodes[new].port));
    }
    assert_eq!(primary_port(&mut client), watched.nodes[new].port);
}

#[test]
fn a_coordinated_failover_loses_no_write() {
    for nodes in [&[TWO, ONE, REDIS][..], &[REDIS, TWO]] {
        let watched = Watched::start(nodes, &[ONE, REDIS, ONE], 2);
        let new = hand_over(&watched, 0, 0);
        // PUBLISH waits on a node that is still paused.
        assert_eq!(watched.nodes[0].client().run("PUBLISH channel message"), Value::Integer(0));
        watched.settle_around(new);
        hand_over(&watched, 0, new);
    }
}

#[test]
fn a_refused_handover_resumes_writes() {
    let nodes = [TWO, ONE].map(|program| Server::following(program, &[]));
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    let watched = Watched::over(nodes.into(), &[ONE], 1, &format!("sentinel failover-timeout {NAME} 600000\n"));
    // The Sentinel still lists the replica, but the primary has none.
    watched.nodes[1].follow(crate::harness::free_port());
    wait_until("the replica has left", || watched.nodes[0].info("connected_slaves") == "0");
    let mut sentinel = watched.sentinels[0].client();
    ok(&mut sentinel, &format!("SENTINEL FAILOVER {NAME} COORDINATED"));
    watched.sentinels[0].logs("-failover-abort-master-timeout");
    watched.sentinels[0].logs("refuses to hand over: ERR FAILOVER requires connected replicas.");
    ok(&mut watched.nodes[0].client(), "SET a 1");
    assert_eq!(primary_port(&mut sentinel), watched.nodes[0].port);
}

/// redis-py asks the Sentinels for the primary, and goes on writing after a failover without being told.
#[test]
fn a_client_goes_on_writing() {
    let mut watched = Watched::start(&[TWO, ONE], &[ONE, ONE, ONE], 2);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let interpreter = root.join("target/python/bin/python");
    assert!(interpreter.exists(), "there is no {}: tests/run (or tests/python/prepare) makes it", interpreter.display());
    let ports: Vec<String> = watched.sentinels.iter().map(|sentinel| sentinel.port.to_string()).collect();
    let mut writer = Command::new(interpreter)
        .arg(root.join("tests/python/sentinel_writer.py"))
        .arg(NAME)
        .args(&ports)
        .stdin(Stdio::null())
        .spawn()
        .expect("python starts");
    wait_until("it writes", || watched.nodes[1].client().run("GET counter") != Value::Null);
    watched.nodes[0].kill();
    let new = watched.new_primary(0);
    let count = || watched.nodes[new].client().run("GET counter").text().parse::<u64>().expect("a number");
    let before = count();
    wait_until("it writes to the new primary", || count() > before + 10);
    watched.nodes[new].client().run("SET stop 1");
    assert!(writer.wait().expect("its end").success());
}
