//! Failovers around replicas that lack something: the data, a part of the stream, an epoch, or a base for their log.

use crate::harness::clusters::{gather, id, line_about, lone, replicate, wait_for_primary};
use crate::harness::following::{FOLLOWING, ONE, TWO, caught_up};
use crate::harness::{Client, Server, Value, ok, wait_until};
use std::iter::repeat_with;
use std::time::Duration;

/// The slot of the key `b`, which the first node has. The second has that of `c`.
const SLOT: u16 = 3300;

/// Three primaries with slots, and a fourth node, which replicates `primary`.
fn cluster(primary: Option<usize>, options: &[&str]) -> Vec<Server> {
    let options = [FOLLOWING, &["--cluster-allow-replica-migration", "no"], options].concat();
    let nodes: Vec<Server> = (0..4).map(|_| lone(TWO, &options)).collect();
    gather(&nodes.iter().collect::<Vec<_>>());
    for (node, slot, key) in [(&nodes[1], 7365, "c"), (&nodes[2], 15495, "a")] {
        move_slot(&nodes[0], node, slot);
        wait_until("the slot has moved", || node.client().run(&format!("SET {key} 1")) == Value::ok());
    }
    ok(&mut nodes[0].client(), "SET b 1");
    if let Some(primary) = primary {
        replicate(&nodes[3], &nodes[primary]);
    }
    nodes
}

fn move_slot(from: &Server, to: &Server, slot: u16) {
    ok(&mut from.client(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", id(to)));
}

fn disconnect(replica: &Server, primary: &Server) {
    ok(&mut replica.client(), "CONFIG SET masterauth wrong");
    replica.client().run("CLIENT KILL TYPE master");
    wait_until("the link is down", || primary.info("connected_slaves") == "0");
}

fn has_key(node: &Server) -> bool {
    node.client().run(&format!("CLUSTER COUNTKEYSINSLOT {SLOT}")) == Value::Integer(1)
}

#[test]
fn a_replica_from_another_shard_is_not_elected_even_after_a_restart() {
    let mut nodes = cluster(Some(1), &["--cluster-replica-validity-factor", "0"]);
    ok(&mut nodes[0].client(), "CONFIG SET repl-diskless-sync-delay 1000");
    ok(&mut nodes[3].client(), &format!("CLUSTER REPLICATE {}", id(&nodes[0])));
    ok(&mut nodes[3].client(), "SAVE");
    nodes[0].kill();
    nodes[3].kill();
    nodes[3].start_again();
    nodes[3].logs("has none of the data of its master");
    assert_eq!(nodes[3].info("role"), "slave");
    ok(&mut nodes[3].client(), "CLUSTER FAILOVER FORCE");
    wait_for_primary(&nodes[3]);
}

#[test]
fn a_planned_failover_needs_the_data() {
    let nodes = cluster(None, &["--repl-ping-replica-period", "1000"]);
    ok(&mut nodes[1].client(), "CONFIG SET repl-diskless-sync-delay 1000");
    ok(&mut nodes[3].client(), &format!("CLUSTER REPLICATE {}", id(&nodes[1])));
    wait_until("the primary knows its replica", || line_about(&nodes[1], &id(&nodes[3]))[3] == id(&nodes[1]));
    assert_eq!(nodes[1].info("master_repl_offset"), nodes[3].info("master_repl_offset"));
    ok(&mut nodes[3].client(), "CLUSTER FAILOVER");
    nodes[3].logs("Manual failover timed out");
    assert_eq!(nodes[1].client().run("GET c"), Value::bulk("1"));
}

#[test]
fn voters_tell_a_replica_the_epoch_that_it_has_missed() {
    let mut nodes = cluster(Some(0), &["--cluster-replica-validity-factor", "0"]);
    ok(&mut nodes[3].client(), "SAVE");
    nodes[3].kill();
    let reply = nodes[0].client().run("CLUSTER BUMPEPOCH").text();
    let epoch = reply.strip_prefix("BUMPED ").expect("another node has the highest epoch");
    wait_until("the voters know", || nodes[1..3].iter().all(|voter| line_about(voter, &id(&nodes[0]))[6] == epoch));
    nodes[0].kill();
    nodes[3].start_again();
    wait_for_primary(&nodes[3]);
    assert!(has_key(&nodes[3]));
}

#[test]
fn a_planned_failover_works_after_one_that_got_no_votes() {
    let nodes = cluster(Some(0), &["--cluster-node-timeout", "15000"]);
    let filter = |kind: i32| {
        nodes[1..3].iter().for_each(|voter| ok(&mut voter.client(), &format!("DEBUG DROP-CLUSTER-PACKET-FILTER {kind}")));
    };
    filter(5);
    ok(&mut nodes[3].client(), "CLUSTER FAILOVER");
    nodes[3].logs("Manual failover timed out");
    filter(-1);
    ok(&mut nodes[3].client(), "CLUSTER FAILOVER");
    wait_for_primary(&nodes[3]);
}

#[test]
fn a_slot_moves_only_once_the_replicas_of_the_target_have_it() {
    let mut nodes = cluster(Some(1), &["--cluster-node-timeout", "15000"]);
    nodes[3].signal("STOP");
    move_slot(&nodes[0], &nodes[1], SLOT);
    nodes[1].logs("has not acknowledged the keys");
    nodes[0].logs("do not move");
    nodes[3].signal("CONT");

    disconnect(&nodes[3], &nodes[1]);
    move_slot(&nodes[0], &nodes[1], SLOT);
    wait_until("the source says why it waits", || {
        let jobs = nodes[0].client().run("CLUSTER GETSLOTMIGRATIONS");
        jobs.items().iter().any(|job| job.items().contains(&Value::bulk("TRYAGAIN A replica of the target node is not in sync")))
    });
    assert_eq!(nodes[0].client().run("GET b"), Value::bulk("1"));

    ok(&mut nodes[3].client(), "CONFIG SET masterauth \"\"");
    wait_until("the slot has left", || !has_key(&nodes[0]));
    nodes[1].kill();
    ok(&mut nodes[3].client(), "CLUSTER FAILOVER FORCE");
    wait_until("the heir serves the key", || nodes[3].client().run("GET b") == Value::bulk("1"));
}

#[test]
fn an_heir_deletes_the_keys_of_a_slot_that_left_while_it_was_disconnected() {
    let mut nodes = cluster(Some(0), &[]);
    disconnect(&nodes[3], &nodes[0]);
    move_slot(&nodes[0], &nodes[1], SLOT);
    wait_until("the slot has left", || !has_key(&nodes[0]));
    assert!(has_key(&nodes[3]));
    nodes[0].kill();
    wait_for_primary(&nodes[3]);
    wait_until("the outdated key is gone", || !has_key(&nodes[3]));
}

#[test]
fn a_subscriber_gets_every_message_that_was_counted_before_its_slot_left() {
    let nodes = cluster(None, &["--appendonly", "yes", "--appendfsync", "always", "--spread-connections", "yes"]);
    let source = &nodes[0];
    let value = "x".repeat(300_000);
    for channel in 0..20 {
        let mut subscribers = [(); 4].map(|()| source.client());
        subscribers.iter_mut().for_each(|client| _ = client.run(&format!("SSUBSCRIBE {channel}")));
        let Value::Integer(slot) = source.client().run(&format!("CLUSTER KEYSLOT {channel}")) else { panic!("a slot") };
        let publish = |mut client: Client| {
            let replies = repeat_with(|| client.run(&format!("SPUBLISH {channel} text")));
            replies.map_while(|reply| if let Value::Integer(count) = reply { Some(count as usize) } else { None }).sum::<usize>()
        };
        let write = |mut client: Client| {
            while !client.run(&format!("EXISTS {channel}")).is_error() {
                client.pipeline(&vec![vec!["SET", "b", &value]; 3]);
            }
        };
        let counted: usize = std::thread::scope(|scope| {
            let publishers = [(); 4].map(|()| source.client()).map(|client| scope.spawn(|| publish(client)));
            for client in [source.client(), source.client()] {
                scope.spawn(|| write(client));
            }
            std::thread::sleep(Duration::from_millis(50));
            ok(&mut nodes[1].client(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", id(source)));
            ok(&mut nodes[1].client(), &format!("CLUSTER SETSLOT {slot} NODE {}", id(&nodes[1])));
            publishers.into_iter().map(|publisher| publisher.join().unwrap()).sum()
        });
        let received =
            |mut client: Client| repeat_with(|| client.message()).take_while(|push| push.items()[0].text() == "smessage").count();
        assert_eq!(subscribers.into_iter().map(received).sum::<usize>(), counted);
    }
}

#[test]
fn with_always_a_promoted_replica_takes_writes_only_once_its_log_has_a_base() {
    let primary = Server::following(ONE, &[]);
    ok(&mut primary.client(), "DEBUG POPULATE 200");
    for write in ["SET order paid\r\n", "EVAL \"return redis.call('SET', 'order', 'paid')\" 0\r\n"] {
        let mut replica = Server::following(TWO, &["--appendonly", "yes", "--appendfsync", "always"]);
        ok(&mut replica.client(), "CONFIG SET rdb-key-save-delay 10000");
        replica.follow(primary.port);
        replica.linked();
        caught_up(&primary, &[&replica]);
        replica.stand_alone();
        let mut client = replica.client();
        client.send_raw(write.as_bytes());
        assert_eq!(client.message_within(Duration::from_secs(30)), Some(Value::ok()));
        replica.kill();
        replica.start_again();
        assert_eq!(replica.client().run("EXISTS order key:0 key:199"), Value::Integer(3));
    }
}
