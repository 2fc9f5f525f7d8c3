//! A command that changes the node's role or pauses it is in force when it is answered: alone, in a transaction and in a script.
//!
//! Sentinel sends REPLICAOF inside MULTI. A reply that comes early lets a demoted node acknowledge writes that are then lost.

use crate::harness::clusters::{Clustered, id};
use crate::harness::following::{TWO, caught_up};
use crate::harness::{Client, Server, Value, free_port, ok, wait_until, words};
use std::time::Duration;

const ROUNDS: usize = 60;

/// How a command is sent.
#[derive(Clone, Copy, Debug)]
enum Form {
    Alone,
    Transaction,
    /// The transaction holds keys of several cores.
    BesideKeys,
    /// The transaction holds all shards.
    BesideAllKeys,
}

const FORMS: [Form; 4] = [Form::Alone, Form::Transaction, Form::BesideKeys, Form::BesideAllKeys];

/// Sends `line` and `next` in one write, and returns the replies to both.
fn send(client: &mut Client, form: Form, line: &str, next: &str) -> (Value, Value) {
    let lines = match form {
        Form::Alone => vec![line, next],
        Form::Transaction => vec!["MULTI", line, "EXEC", next],
        Form::BesideKeys => vec!["MULTI", line, "MGET a b c d e", "EXEC", next],
        Form::BesideAllKeys => vec!["MULTI", line, "KEYS nothing", "EXEC", next],
    };
    let mut replies = client.pipeline(&lines.into_iter().map(words).collect::<Vec<_>>());
    let (next, reply) = (replies.pop().expect("a reply"), replies.pop().expect("a reply"));
    (if matches!(form, Form::Alone) { reply } else { reply.items().remove(0) }, next)
}

#[test]
fn replicaof_is_in_force_for_its_own_and_for_other_connections() {
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &[]);
        let (mut client, mut other, follow) = (server.client(), server.client(), format!("REPLICAOF 127.0.0.1 {}", free_port()));
        for form in FORMS.into_iter().cycle().take(ROUNDS) {
            let (reply, own) = send(&mut client, form, &follow, "SET a 1");
            assert_eq!(reply, Value::ok());
            for write in [own, other.run("SET b 1")] {
                assert!(write.text().starts_with("READONLY"), "{form:?} on {cores} cores: {write}");
            }
            assert_eq!(send(&mut client, form, &follow, "PING").0.text(), "OK Already connected to specified master");
            assert_eq!(send(&mut client, form, "REPLICAOF NO ONE", "SET a 2"), (Value::ok(), Value::ok()), "{form:?}");
            ok(&mut other, "SET b 2");
        }
    }
}

#[test]
fn failover_in_a_transaction_tells_its_errors_and_pauses_writes() {
    let (primary, replica) = (Server::following(TWO, &[]), Server::following(TWO, &[]));
    let mut client = primary.client();
    for form in FORMS {
        assert_eq!(send(&mut client, form, "FAILOVER", "PING").0.text(), "ERR FAILOVER requires connected replicas.");
    }
    replica.follow(primary.port);
    ok(&mut client, "SET a 1");
    caught_up(&primary, &[&replica]);
    wait_until("it is online", || primary.info("slave0").contains("state=online"));
    replica.signal("STOP");
    for form in FORMS {
        ok(&mut client, "SET a 2");
        assert_eq!(send(&mut client, form, "FAILOVER", "PING").0, Value::ok());
        let mut writer = primary.client();
        writer.send(&["SET", "b", "1"]);
        assert_eq!(writer.message_within(Duration::from_millis(50)), None, "{form:?}");
        assert_eq!(send(&mut client, form, "FAILOVER ABORT", "SET a 3"), (Value::ok(), Value::ok()));
        assert_eq!(writer.reply(), Value::ok());
    }
}

#[test]
fn nothing_is_written_after_the_reply_to_a_pause() {
    let server = Server::kvcore(3, &[]);
    let (mut client, mut writers) = (server.client(), [(); 3].map(|()| server.client()));
    let increments: Vec<u8> =
        (0..300).flat_map(|key| format!("INCR {}\r\n", ["a", "b", "c", "d"][key % 4]).into_bytes()).collect();
    for form in FORMS.into_iter().cycle().take(ROUNDS / 3) {
        writers.iter_mut().for_each(|writer| writer.send_raw(&increments));
        let (reply, seen) = send(&mut client, form, "CLIENT PAUSE 100000 WRITE", "MGET a b c d");
        assert_eq!(reply, Value::ok());
        assert_eq!(client.run("MGET a b c d"), seen, "{form:?}");
        ok(&mut client, "CLIENT UNPAUSE");
        writers.iter_mut().for_each(|writer| (0..300).for_each(|_| assert!(writer.reply().integer() > 0)));
    }
}

#[test]
fn a_new_replication_id_shows_in_the_next_command() {
    for form in FORMS {
        let server = Server::kvcore(2, &["--enable-debug-command", "yes"]);
        let before = server.info("master_replid");
        let (reply, info) = send(&mut server.client(), form, "DEBUG CHANGE-REPL-ID", "INFO replication");
        assert_eq!(reply, Value::ok());
        assert!(!info.text().contains(&format!("master_replid:{before}")), "{form:?}");
    }
}

#[test]
fn a_cluster_replica_that_takes_over_accepts_the_next_write() {
    let cluster = Clustered::start(&[TWO; 6], 1);
    let is_replica = |node: &&Server| node.info("role") == "slave";
    let takeovers = [
        (Form::Alone, "CLUSTER FAILOVER TAKEOVER"),
        (Form::Transaction, "CLUSTER FAILOVER TAKEOVER"),
        (Form::Alone, "EVAL \"return redis.call('cluster', 'failover', 'takeover')\" 0"),
    ];
    let replicas: Vec<&Server> = cluster.nodes.iter().filter(is_replica).collect();
    for (replica, (form, line)) in replicas.into_iter().zip(takeovers) {
        let port = replica.info_number("master_port");
        let primary = cluster.nodes.iter().find(|node| i64::from(node.port) == port).expect("its primary");
        let key = ["a", "b", "c"].into_iter().find(|key| !primary.client().run(&format!("GET {key}")).is_error());
        let write = format!("SET {} 1", key.expect("these keys are on three nodes"));
        assert_eq!(send(&mut replica.client(), form, line, &write), (Value::ok(), Value::ok()), "{line} at {}", id(replica));
        wait_until("the former primary follows", || primary.info("role") == "slave");
    }
}
