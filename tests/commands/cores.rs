//! What must not depend on the number of cores: memory, the placing of connections, and what clients can observe.

use crate::harness::busy::key_of;
use crate::harness::{Client, Server, Value, ok, wait_until, words};

const SPREAD: [&str; 2] = ["--spread-connections", "yes"];

fn exec(client: &mut Client, lines: &[&str]) -> Vec<Value> {
    ok(client, "MULTI");
    lines.iter().for_each(|line| assert_eq!(client.run(line).text(), "QUEUED", "{line}"));
    client.run("EXEC").items()
}

fn cores_with_connections(client: &mut Client, cores: usize) -> usize {
    (0..cores).filter(|core| !client.info("cores", &format!("core{core}")).contains("connections=0,")).count()
}

#[test]
fn a_pipeline_evicts_no_more_than_it_adds() {
    let value = "v".repeat(4096);
    for (cores, writes) in [(1, "SET"), (2, "SET"), (8, "SET"), (4, "MSET")] {
        let server = Server::kvcore(cores, &["--maxmemory-policy", "allkeys-lru", "--compress-when-full", "no"]);
        let mut client = server.client();
        (0..800).for_each(|key| assert_eq!(client.command(&["SET", &format!("old:{key}"), &value]), Value::ok()));
        ok(&mut client, &format!("CONFIG SET maxmemory {}", server.info_number("used_memory")));
        let keys: Vec<String> = (0..600).map(|key| format!("new:{key}")).collect();
        let per_command = if writes == "SET" { 1 } else { 3 };
        let commands: Vec<Vec<&str>> = keys
            .chunks(per_command)
            .map(|keys| [writes].into_iter().chain(keys.iter().flat_map(|key| [key.as_str(), &value])).collect())
            .collect();
        assert!(client.pipeline(&commands).iter().all(|reply| *reply == Value::ok()));
        let left = client.run("DBSIZE").integer();
        assert!(left > 760, "{writes} at --cores {cores} has left {left} keys");
    }
}

#[test]
fn an_empty_node_of_many_cores_is_small() {
    let server = Server::kvcore(64, &["--maxmemory", "30mb"]);
    ok(&mut server.client(), "MSET a 1 b 2 c 3");
    let used = server.info_number("used_memory");
    assert!(used < 20_000_000, "{used} bytes");
}

#[test]
fn buffers_between_cores_are_given_back() {
    let server = Server::kvcore(8, &SPREAD);
    let (before, value) = (server.info_number("used_memory"), "v".repeat(400_000));
    let mut clients: Vec<Client> = (0..8).map(|_| server.client()).collect();
    for client in &mut clients {
        for key in 0..16 {
            let (key, other) = (format!("key:{key}"), format!("other:{key}"));
            client.pipeline(&[vec!["HSET", &key, "f", &value], vec!["HGET", &key, "f"], vec!["MSET", &other, &value, "k", "v"]]);
        }
    }
    ok(&mut clients[0], "FLUSHALL SYNC");
    wait_until("the buffers to be freed", || server.info_number("used_memory") < before + (4 << 20));
}

#[test]
fn subscribers_spread_over_the_cores() {
    let server = Server::kvcore(2, &[]);
    let mut subscribers: Vec<Client> = (0..100).map(|_| server.client()).collect();
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        assert_eq!(subscriber.run(&format!("SUBSCRIBE channel:{number}")).items()[2], Value::Integer(1));
    }
    let mut publisher = server.client();
    assert_eq!(cores_with_connections(&mut publisher, 2), 2);
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        assert_eq!(publisher.run(&format!("PUBLISH channel:{number} hello")), Value::Integer(1));
        assert_eq!(subscriber.message().items()[2], Value::bulk("hello"));
    }
}

#[test]
fn tracking_clients_spread_over_the_cores() {
    let server = Server::kvcore(4, &[]);
    let mut clients: Vec<Client> = (0..16).map(|_| server.client()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let mode = if number % 2 == 0 { vec!["CLIENT", "TRACKING", "ON"] } else { vec!["CLIENT", "TRACKING", "ON", "BCAST"] };
        assert_eq!(client.pipeline(&[vec!["HELLO", "3"], mode, vec!["GET", "k"]])[1], Value::ok());
    }
    let mut writer = server.client();
    assert_eq!(cores_with_connections(&mut writer, 4), 4);
    ok(&mut writer, "SET k v");
    for client in &mut clients {
        assert_eq!(client.message().items()[1].items(), [Value::bulk("k")]);
    }
}

#[test]
fn clients_of_a_restricted_user_leave_a_full_core() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER app on nopass ~app:* +@all -@dangerous");
    let mut clients: Vec<Client> = (0..8).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| ok(client, "AUTH app any"));
    wait_until("clients to move", || {
        for _ in 0..10 {
            clients.iter_mut().for_each(|client| client.send(&["EVAL", "for i = 1, 1000000 do end return 1", "0"]));
        }
        (0..10).for_each(|_| clients.iter_mut().for_each(|client| assert_eq!(client.reply(), Value::Integer(1))));
        cores_with_connections(&mut admin, 2) == 2
    });
    for client in &mut clients {
        ok(client, "SET app:key 1");
        assert!(client.run("SET other 1").text().starts_with("NOPERM"));
    }
}

#[test]
fn info_shows_the_earlier_writes_of_its_transaction() {
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        assert!(exec(&mut client, &["MSET a 1 b 1 c 1", "INFO keyspace"])[1].text().contains("db0:keys=3,"));
        assert!(!exec(&mut client, &["FLUSHALL", "INFO keyspace"])[1].text().contains("db0"));
        assert_eq!(exec(&mut client, &["SET a 1", "MEMORY STATS"])[1].field("keys.count"), Some(Value::Integer(1)));
        let script = "redis.call('del', 'a') redis.call('mset', 'x', 1, 'y', 1) return redis.call('info', 'keyspace')";
        assert!(client.command(&["EVAL", script, "0"]).text().contains("db0:keys=2,"));
    }
}

#[test]
fn events_and_messages_keep_the_order_of_their_commands() {
    let heard_from = |server: Server| -> Vec<String> {
        let (mut client, mut subscriber) = (server.client(), server.client());
        subscriber.run("PSUBSCRIBE *");
        ok(&mut client, "MSET a 1 b 2 c 3 d 4");
        exec(&mut client, &["SET e 1", "PUBLISH note first", "DEL d c b", "INCR a", "PUBLISH note second", "SET f 1"]);
        client.command(&["EVAL", "redis.call('set', KEYS[1], 1) redis.call('publish', 'note', 'third')", "1", "g"]);
        client.pipeline(&["SET h 1", "SET i 1", "RENAME h j", "UNLINK j i a", "PUBLISH note last"].map(words));
        let next = || subscriber.message().items()[2..].iter().map(Value::text).collect::<Vec<_>>().join(" ");
        std::iter::repeat_with(next).take_while(|message| message != "note last").collect()
    };
    let options = ["--notify-keyspace-events", "KA"];
    let expected = heard_from(Server::redis(&options));
    for cores in [1, 2, 4] {
        assert_eq!(heard_from(Server::kvcore(cores, &[&options[..], &SPREAD].concat())), expected, "at --cores {cores}");
    }
}

#[test]
fn a_script_that_starts_again_is_counted_and_monitored_once() {
    let server = Server::kvcore(2, &[]);
    let (mut client, mut monitor) = (server.client(), server.client());
    ok(&mut monitor, "MONITOR");
    let [declared, undeclared] = [0, 1].map(|core| key_of(core, 2, "key"));
    let script = "redis.call('incr', KEYS[1]) redis.call('get', KEYS[1]) return redis.call('incr', ARGV[1])";
    assert_eq!(client.command(&["EVAL", script, "1", &declared, &undeclared]), Value::Integer(1));
    client.run("ECHO end");
    let lines = std::iter::repeat_with(|| monitor.message().text()).take_while(|line| !line.contains("ECHO"));
    let names: Vec<String> = lines.map(|line| line.split('"').nth(1).expect("a command").to_owned()).collect();
    assert_eq!(names, ["EVAL", "incr", "get", "incr"]);
    for (command, calls) in [("eval", 1), ("incr", 2), ("get", 1)] {
        assert!(client.info("commandstats", &format!("cmdstat_{command}")).starts_with(&format!("calls={calls},")), "{command}");
    }
    assert_eq!(server.info_number("keyspace_hits"), 1);
}

/// Regression: a pipeline's later commands were shown before those of a script that ran on another core.
#[test]
fn a_monitor_sees_a_pipeline_of_scripts_in_its_order() {
    let server = Server::kvcore(4, &[]);
    let mut monitor = server.client();
    ok(&mut monitor, "MONITOR");
    let keys = Vec::from_iter((0..40).map(|number| format!("counter:{number}")));
    let requests = keys.iter().flat_map(|key| [vec!["EVAL", "return redis.call('INCR', KEYS[1])", "1", key], vec!["GET", key]]);
    server.client().pipeline(&Vec::from_iter(requests));
    let names =
        Vec::from_iter((0..3 * keys.len()).map(|_| monitor.message().text().split('"').nth(1).expect("a command").to_owned()));
    assert_eq!(names, ["EVAL", "INCR", "GET"].repeat(keys.len()));
}

#[test]
fn a_script_s_command_that_asks_other_cores_is_counted() {
    let server = Server::kvcore(2, &SPREAD);
    let (mut client, mut subscriber) = (server.client(), server.client());
    subscriber.run("SUBSCRIBE news");
    assert_eq!(client.command(&["EVAL", "return redis.call('publish', 'news', 'hello')", "0"]), Value::Integer(1));
    assert!(client.info("commandstats", "cmdstat_publish").starts_with("calls=1,"));
}

#[test]
fn settings_of_cjson_hold_on_all_cores() {
    let server = Server::kvcore(4, &SPREAD);
    server.client().command(&["EVAL", "cjson.encode_number_precision(3)", "0"]);
    for core in 0..4 {
        let reply = server.client().command(&["EVAL", "return cjson.encode(1 / 3)", "1", &key_of(core, 4, "key")]);
        assert_eq!(reply, Value::bulk("0.333"));
    }
}

#[test]
fn a_cursor_survives_being_a_number_in_lua() {
    let script = "local cursor, seen = 0, 0
        for i = 1, 500 do redis.call('set', 'key:' .. i, 1) end
        for calls = 1, 5000 do
            local reply = redis.call('scan', tostring(cursor))
            cursor, seen = cjson.decode(cjson.encode({tonumber(reply[1])}))[1], seen + #reply[2]
            if cursor == 0 then return seen end
        end";
    for cores in [1, 5] {
        assert_eq!(Server::kvcore(cores, &[]).client().command(&["EVAL", script, "0"]), Value::Integer(500));
    }
}

#[test]
fn commands_on_different_routes_keep_their_order() {
    let server = Server::kvcore(4, &[]);
    let mut client = server.client();
    client.run("SADD source member");
    for round in 1..=20 {
        let (copy, other) = (format!("SUNIONSTORE copy:{round} source"), format!("MSET one:{round} 1 two:{round} 2"));
        let replies = client.pipeline(&[&copy, "DBSIZE", &other, "DBSIZE"].map(words));
        assert_eq!([replies[1].integer(), replies[3].integer()], [3 * round - 1, 3 * round + 1]);
    }
}

/// The commands of a pipeline travel together, and reads run where their keys are.
#[test]
fn the_commands_of_a_pipeline_share_their_messages() {
    const COMMANDS: usize = 400;
    let kinds = [
        ("MGET a:# b:# c:#", "in_pieces"),
        ("MSET a:# 1 b:# 2 c:# 3", "in_pieces"),
        ("DBSIZE", "in_pieces"),
        ("SUNION s:# t:# u:# v:# w:#", "on_lent_keys"),
    ];
    for appendonly in ["no", "yes"] {
        let server = Server::kvcore(8, &["--appendonly", appendonly]);
        let mut client = server.client();
        for (line, route) in kinds {
            let counts =
                || ["kvcore_mesh_messages", &format!("kvcore_transactions_{route}")].map(|name| server.info_number(name));
            let commands: Vec<_> = (0..COMMANDS).map(|number| words(&line.replace('#', &number.to_string()))).collect();
            // Groups are cut by time, so a slow moment makes them small. Alone, each command would take four messages or more.
            wait_until(&format!("{line} to travel in groups"), || {
                let before = counts();
                assert!(!client.pipeline(&commands).iter().any(Value::is_error));
                let [messages, routed] = [0, 1].map(|at| (counts()[at] - before[at]) as usize);
                assert!(routed > COMMANDS * 9 / 10, "{line}: {routed} {route}");
                messages < 2 * COMMANDS
            });
        }
    }
}
