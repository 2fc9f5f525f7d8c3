//! What a node of two cores tells of itself as one: the slow log, latency, and its end.

use crate::harness::{Program, Server, Value};
use std::time::{Duration, Instant};

/// Regression: commands that ran on another core were logged without their client's address and name.
#[test]
fn slow_log_names_the_clients_of_all_commands() {
    let server = Server::kvcore(2, &["--slowlog-log-slower-than", "0"]);
    let mut clients = [server.client(), server.client()];
    for (number, client) in clients.iter_mut().enumerate() {
        client.run(&format!("CLIENT SETNAME client-{number}"));
    }
    clients[0].run("SLOWLOG RESET");
    for round in 0..10 {
        for (number, client) in clients.iter_mut().enumerate() {
            client.run(&format!("SET key:{round} client-{number}"));
        }
    }
    let entries = clients[1].run("SLOWLOG GET -1").items();
    let mut last_id = i64::MAX;
    let mut sets = 0;
    for entry in entries {
        let fields = entry.items();
        assert!(fields[0].integer() < last_id, "newest first, and every id once");
        last_id = fields[0].integer();
        let args = fields[3].items();
        if args[0].text() == "SET" {
            sets += 1;
            assert_eq!(fields[5].text(), args[2].text());
            assert!(fields[4].text().starts_with("127.0.0.1:"));
        }
    }
    assert_eq!(sets, 20);
}

/// Limits and numbers that count for the whole node are the same on two cores as in redis-server.
#[test]
fn limits_and_numbers_are_those_of_the_node() {
    for program in [Program::Kvcore { cores: 2 }, Program::Redis] {
        let server = Server::start(program, &["--slowlog-log-slower-than", "0"]);
        let mut clients: Vec<_> = (0..10).map(|_| server.client()).collect();
        let ids: Vec<i64> = clients.iter_mut().map(|client| client.run("CLIENT ID").integer()).collect();
        assert!(ids.is_sorted(), "{program:?}: clients are numbered as they come: {ids:?}");
        // Entries dropped when the slow log became shorter do not come back when it becomes longer.
        (0..20).for_each(|number| _ = clients[number % 10].run(&format!("SET key:{number} v")));
        clients[0].run("CONFIG SET slowlog-max-len 2");
        clients[0].run("CONFIG SET slowlog-max-len 100");
        let entries = clients[0].run("SLOWLOG GET -1").items();
        let commands: Vec<String> = entries.iter().map(|entry| entry.items()[3].items()[0].text()).collect();
        assert_eq!(commands, ["CONFIG", "CONFIG", "SET"], "{program:?}");
        clients[0].run("CONFIG SET maxclients 10");
        assert_eq!(server.client().reply(), Value::Error("ERR max number of clients reached".into()));
        // Queued commands take memory, too.
        clients[0].run("CONFIG SET maxmemory 1");
        let oom = Value::Error("OOM command not allowed when used memory > 'maxmemory'.".into());
        let words = ["SET a 1", "GET a", "MULTI", "GET a", "DISCARD", "DEL a"];
        let replies = words.map(|line| clients[1].run(line));
        let wanted = [oom.clone(), Value::Null, Value::ok(), oom, Value::ok(), Value::Integer(0)];
        assert_eq!(replies, wanted, "{program:?}");
    }
}

/// With several shards involved, each runs MSET with its own keys. It is still one command: in the counters, the slow log and the
/// events, for clients that watch a key, and in the database of its client.
#[test]
fn what_the_shards_run_apart_is_one_command() {
    let options = ["--slowlog-log-slower-than", "0", "--notify-keyspace-events", "KEA", "--enable-debug-command", "yes"];
    for cores in [2, 3] {
        let server = Server::kvcore(cores, &options);
        let (mut client, mut other, mut subscriber) = (server.client(), server.client(), server.client());
        client.run("SELECT 3");
        other.run("SELECT 3");
        client.run("DEBUG SET-ACTIVE-EXPIRE 0");
        let keys: Vec<String> = (0..8).map(|number| format!("key:{number}")).collect();
        client.run("SET key:2 old PX 1");
        client.run("RPUSH key:5 old");
        std::thread::sleep(Duration::from_millis(5));
        other.run("WATCH key:0 key:1 key:6");
        subscriber.run("PSUBSCRIBE __keyevent@3__:set");
        client.run("CONFIG RESETSTAT");
        client.run("SLOWLOG RESET");
        let pairs: Vec<String> = keys.iter().map(|key| format!("{key} new:{key}")).collect();
        let line = format!("MSET {} key:7 last", pairs.join(" "));
        assert_eq!(client.run(&line), Value::ok());
        assert!(client.run("MSET key:1 a key:2").is_error(), "a key without a value");

        let mut wanted: Vec<String> = keys.iter().map(|key| format!("new:{key}")).collect();
        wanted[7] = "last".to_owned();
        let held = client.run(&format!("MGET {}", keys.join(" "))).items();
        assert_eq!(held.iter().map(Value::text).collect::<Vec<_>>(), wanted);
        assert_eq!(client.run("PTTL key:2").integer(), -1);
        let mut announced: Vec<String> = (0..9).map(|_| subscriber.message().items()[3].text()).collect();
        announced.sort_unstable();
        announced.dedup();
        assert_eq!(announced, keys);
        other.run("MULTI");
        assert_eq!(other.run("EXEC"), Value::NullArray, "a watched key has changed");
        let counted = client.run("INFO commandstats").text();
        let counted = counted.lines().find(|line| line.starts_with("cmdstat_mset:")).expect("it was called").to_owned();
        assert!(counted.contains(":calls=2,") && counted.contains("failed_calls=1"), "{counted}");
        let entries = client.run("SLOWLOG GET -1").items();
        let logged: Vec<String> = entries
            .iter()
            .map(|entry| entry.items()[3].items().iter().map(Value::text).collect::<Vec<_>>().join(" "))
            .filter(|line| line.starts_with("MSET"))
            .collect();
        assert_eq!(logged, ["MSET key:1 a key:2", line.as_str()]);
    }
}

/// DEBUG SLEEP stops the whole node, and the latency monitor has its duration afterwards.
#[test]
fn debug_sleep_stops_all_cores_and_is_measured() {
    let server = Server::kvcore(2, &["--latency-monitor-threshold", "50", "--enable-debug-command", "yes"]);
    let (mut sleeper, mut other) = (server.client(), server.client());
    let mut times = vec![Instant::now(); 2];
    sleeper.send(&["DEBUG", "SLEEP", "0.2"]);
    let mut reply = None;
    while reply.is_none() {
        (0..8).for_each(|key| _ = other.run(&format!("GET key:{key}")));
        reply = sleeper.message_within(Duration::from_millis(5));
        times.push(Instant::now());
    }
    // No round of reads fits into the sleep, whenever that begins. So two rounds span it.
    let longest = times.windows(3).map(|times| times[2] - times[0]).max();
    assert!(longest >= Some(Duration::from_millis(195)), "a core went on after {longest:?}");
    assert_eq!(reply, Some(Value::ok()));
    let slow = sleeper.run("SLOWLOG GET -1").items();
    assert!(
        slow.iter().map(Value::items).any(|entry| entry[3].items()[0].text() == "DEBUG" && entry[2].integer() >= 200_000),
        "{slow:?}"
    );
    let latest = sleeper.run("LATENCY LATEST").items()[0].items();
    assert_eq!(latest[0].text(), "command");
    assert!(latest[2].integer() >= 200);
}

#[test]
fn shutdown_ends_all_cores_without_a_reply() {
    let mut server = Server::kvcore(2, &[]);
    let mut clients = [server.client(), server.client()];
    clients[1].send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(clients[1].read_until_closed(Duration::from_secs(5)), Ok(Vec::new()));
    assert_eq!(clients[0].read_until_closed(Duration::from_secs(5)), Ok(Vec::new()));
    assert_eq!(server.wait_for_exit(), Some(0));
}

#[test]
fn exec_has_the_time_of_its_commands_on_every_route() {
    let server = Server::kvcore(3, &["--merge-shards", "no"]);
    let mut client = server.client();
    let long = "SETRANGE {a}k 2000000 x";
    // On one shard, in fragments, on transferred keys, with a script, and on all shards.
    let others = ["DEL {a}k", "DEL {a}k b c d e", "RENAME {a}k b", "EVAL \"return 1\" 0", "KEYS *"];
    for other in others {
        client.run("FLUSHALL");
        client.run("CONFIG RESETSTAT");
        ["MULTI", long, other, "EXEC"].iter().for_each(|line| assert!(!client.run(line).is_error(), "{line}"));
        let figure = |command: &str, name: &str| -> Option<u64> {
            let all = server.client().run("INFO commandstats").text();
            let line = all.lines().find_map(|line| line.strip_prefix(&format!("cmdstat_{command}:")))?;
            line.split(',').find_map(|part| part.strip_prefix(name)?.parse().ok())
        };
        crate::harness::wait_until(other, || figure("setrange", "usec=") > Some(0));
        assert!(figure("exec", "usec=") >= figure("setrange", "usec=") && figure("exec", "calls=") == Some(1), "{other}");
    }
}
