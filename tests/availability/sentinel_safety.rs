//! What keeps data that is lost with redis-sentinel: fencing, by which a primary refuses writes before another one can have taken its place
//! (`tests/availability/sentinel_partition.rs` cuts one off), and distrust of a primary that returns without its data.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::sentinels::{NAME, PASSWORD, Watched, follows};
use crate::harness::{Client, Program, Server, Value, wait_until};
use std::time::Duration;

/// A primary and a replica, fenced, and three Sentinels.
fn fenced(program: Program, sentinels: [Program; 3], options: &[&str], lines: &str) -> Watched {
    let options = [&["--sentinel-fencing", "yes"], options].concat();
    let nodes: Vec<Server> = (0..2).map(|_| Server::following(program, &options)).collect();
    assert!(nodes[0].client().run("SET a 1").text().starts_with("NOREPLICAS Writes are fenced"), "nobody confirms it yet");
    nodes[1].follow(nodes[0].port);
    nodes[1].linked();
    let watched = Watched::over(nodes, &sentinels, 2, lines);
    // The first Sentinel's lease ends for a moment when that Sentinel learns of the others.
    wait_until("all confirm it", || watched.nodes[0].info("fencing_sentinels") == "3");
    takes_writes(&watched.nodes[0]);
    watched
}

#[track_caller]
fn takes_writes(node: &Server) {
    let mut client = node.client();
    wait_until(&format!("writes are accepted; the log:\n{}", node.log()), || client.run("SET a 1") == Value::ok());
}

fn is_refused(client: &mut Client) -> bool {
    client.run("SET tried 1").text().starts_with("NOREPLICAS")
}

/// Both kinds of Sentinels keep a primary writable, as long as there are enough.
#[test]
fn writes_need_enough_sentinels() {
    for program in [ONE, TWO] {
        let mut watched = fenced(program, [REDIS, ONE, REDIS], &[], "");
        let mut client = watched.nodes[0].client();
        watched.sentinels[0].kill();
        std::thread::sleep(Duration::from_millis(2500));
        assert_eq!(client.run("SET a 2"), Value::ok(), "two are enough");
        watched.sentinels[1].kill();
        wait_until("one is not", || is_refused(&mut client));
        assert_eq!(client.run("GET a"), Value::bulk("2"));
        assert_eq!(client.run("MULTI"), Value::ok());
        assert!(client.run("SET a 3").is_error() && client.run("EXEC").is_error());
        watched.nodes[0].logs("Writes are refused: only 1 Sentinels confirm");
        watched.sentinels[..2].iter_mut().for_each(Server::start_again);
        takes_writes(&watched.nodes[0]);
        watched.sentinels.iter_mut().for_each(Server::kill);
        wait_until("they are refused again", || is_refused(&mut client));
        assert_eq!(client.run("CONFIG SET sentinel-fencing no"), Value::ok());
        assert_eq!(client.run("SET a 4"), Value::ok());
    }
}

/// The process stands still while another one takes its place. What it was sent meanwhile is not acknowledged when it wakes.
#[test]
fn a_primary_that_wakes_acknowledges_nothing() {
    for program in [ONE, TWO] {
        let watched = fenced(program, [ONE, REDIS, ONE], &[], "");
        let mut clients = [(); 8].map(|()| watched.nodes[0].client());
        clients.iter_mut().for_each(|client| assert_eq!(client.run("SET early 1"), Value::ok()));
        watched.nodes[0].signal("STOP");
        for (number, client) in clients.iter_mut().enumerate() {
            client.send_raw(format!("SET late:{number} 1\r\nGET early\r\n").as_bytes());
        }
        let new = watched.new_primary(0);
        takes_writes(&watched.nodes[new]);
        watched.nodes[0].signal("CONT");
        for client in &mut clients {
            let reply = client.try_message();
            assert!(reply.as_ref().map_or(true, Value::is_error), "{reply:?}");
        }
        wait_until("it follows the new one", || follows(&watched.nodes[0], watched.nodes[new].port));
    }
}

#[test]
fn sentinels_may_have_a_password() {
    let lines = format!("requirepass {PASSWORD}\n");
    fenced(TWO, [ONE, REDIS, ONE], &["--sentinel-fencing-auth", PASSWORD], &lines);
}

/// The lease ends while a script runs. Only one that has written must go unanswered.
#[test]
fn a_script_that_has_written_is_not_acknowledged_too_late() {
    let watched = fenced(TWO, [ONE, ONE, ONE], &["--busy-reply-threshold", "100"], "");
    let mut client = watched.nodes[0].client();
    let script =
        "redis.call('SET', KEYS[1], 1) local began = redis.call('TIME')[1] while redis.call('TIME')[1] - began < 3 do end";
    client.send(&["EVAL", script, "1", "lock"]);
    wait_until("it runs", || watched.nodes[0].client().run("GET lock").is_error());
    watched.nodes[0].signal("STOP");
    takes_writes(&watched.nodes[watched.new_primary(0)]);
    watched.sentinels.iter().for_each(|sentinel| sentinel.signal("STOP"));
    watched.nodes[0].signal("CONT");
    assert!(client.try_message().is_err());
    wait_until("reading scripts are answered", || {
        let mut reader = watched.nodes[0].client();
        reader.send(&["EVAL", "return redis.call('GET', 'a')", "0"]);
        reader.try_message().is_ok_and(|reply| reply == Value::bulk("1"))
    });
    watched.sentinels.iter().for_each(|sentinel| sentinel.signal("CONT"));
}

#[test]
fn a_primary_that_is_stuck_in_a_script_is_replaced() {
    let mut watched = Watched::start(&[TWO, ONE], &[ONE, REDIS, ONE], 2);
    let mut client = watched.nodes[0].client();
    assert_eq!(client.run("CONFIG SET busy-reply-threshold 100"), Value::ok());
    client.send(&["EVAL", "redis.call('SET', KEYS[1], 1) while true do end", "1", "a"]);
    assert_eq!(watched.new_primary(0), 1);
    watched.nodes[0].kill();
}

#[test]
fn a_replica_with_another_history_loses_despite_its_offset_and_priority() {
    let mut watched = Watched::start(&[ONE, ONE, ONE], &[ONE], 1);
    let other = Server::following(ONE, &[]);
    let stranger = &watched.nodes[1];
    stranger.follow(other.port);
    stranger.linked();
    other.client().command(&["SET", "foreign", &"x".repeat(100_000)]);
    caught_up(&other, &[stranger]);
    assert_eq!(stranger.client().run("CONFIG SET masterauth wrong replica-priority 1"), Value::ok());
    stranger.follow(watched.nodes[0].port);
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 2);
}

/// Started again without a file, the primary is there before anybody has missed it. Its replicas keep what they have, and one of them takes its place.
#[test]
fn a_primary_that_returns_empty_is_replaced() {
    for program in [ONE, TWO] {
        let nodes: Vec<Server> = (0..3).map(|_| Server::following(program, &["--replica-refuse-empty-master", "yes"])).collect();
        nodes[0].client().run("SET kept 1");
        for replica in &nodes[1..] {
            replica.follow(nodes[0].port);
            replica.linked();
        }
        let lines = format!("sentinel master-empty-reboot-down {NAME} yes\n");
        let mut watched = Watched::over(nodes, &[ONE, ONE, ONE], 2, &lines);
        watched.nodes[0].kill();
        watched.nodes[0].start_again();
        if program == TWO {
            watched.nodes[0].stand_alone();
            assert_eq!(watched.nodes[0].client().run("SET visitor 1"), Value::ok());
        }
        let new = watched.new_primary(0);
        assert_eq!(watched.nodes[new].client().run("GET kept"), Value::bulk("1"));
        wait_until("the old one gets the data back", || {
            follows(&watched.nodes[0], watched.nodes[new].port) && watched.nodes[0].client().run("GET kept") == Value::bulk("1")
        });
    }
}

/// A replica refuses only a data set that was lost: not one that was deleted, nor what REPLICAOF asks for.
#[test]
fn an_empty_data_set_is_taken_where_it_is_meant() {
    let mut primary = Server::following(ONE, &[]);
    let replica = Server::following(TWO, &["--replica-refuse-empty-master", "yes"]);
    let has = |value: Value| replica.client().run("GET a") == value;
    assert_eq!(replica.client().run("SET a own"), Value::ok());
    replica.follow(primary.port);
    wait_until("REPLICAOF is obeyed", || has(Value::Null));
    primary.client().run("SET a 1");
    wait_until("it follows", || has(Value::bulk("1")));
    primary.client().run("FLUSHALL");
    wait_until("FLUSHALL is followed", || has(Value::Null));
    primary.client().run("SET a 2");
    wait_until("it follows", || has(Value::bulk("2")));
    // A REPLICAOF that changes nothing does not permit the next empty data set.
    replica.follow(primary.port);
    // It counts its keys several times a second.
    std::thread::sleep(Duration::from_millis(300));
    primary.kill();
    primary.start_again();
    primary.client().run("SET visitor 1");
    wait_until("the data set is refused", || replica.log().contains("seems to have lost its data set"));
    assert!(has(Value::bulk("2")) && replica.info("master_link_status") == "down");
    replica.follow(primary.port);
    wait_until("somebody has decided", || has(Value::Null));
}
