//! A command that has waited (for another core, a lock, a key) must look again at its client, the role and the locks before it
//! runs. And the effects at an operation's end have an order.
//!
//! Most of these races last microseconds. A core that is kept busy by slow ordinary commands makes them likely.

use crate::harness::busy::{Busy, key_of, slow_read};
use crate::harness::following::{ONE, REDIS, THREE, TWO, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{self, Client, PATIENCE, Server, Value, encode, ok, wait_until, words};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

const MOMENT: Duration = Duration::from_millis(50);

fn spin(duration: Duration) {
    let until = Instant::now() + duration;
    while Instant::now() < until {
        std::hint::spin_loop();
    }
}

fn blocked(server: &Server, count: usize) {
    wait_until("clients are blocked", || server.info("blocked_clients") == count.to_string());
}

// ---- the client has gone ----

/// Regression: `SELECT 5; FLUSHDB` of a client that reset its connection emptied database 0, as the database was looked up when
/// the operation ran.
#[test]
fn a_client_that_hangs_up_keeps_to_its_database() {
    for extra in [&[][..], &["--appendonly", "yes"]] {
        let server = Server::start(TWO, extra);
        let mut client = server.client();
        let (one, two) = (key_of(0, 2, "one"), key_of(1, 2, "two"));
        for round in 0..40 {
            ok(&mut client, &format!("MSET {one} 1 {two} 1"));
            let mut goes = server.client();
            goes.run("SELECT 5");
            let requests: &[&str] =
                if round % 2 == 0 { &["FLUSHDB"] } else { &["MULTI", "DEL ONE TWO", "SELECT 6", "DEL ONE", "DEL TWO", "EXEC"] };
            let named = |line: &&str| words(&line.replace("ONE", &one).replace("TWO", &two));
            goes.send_raw(&requests.iter().flat_map(|line| encode(&named(line))).collect::<Vec<u8>>());
            spin(Duration::from_micros(100 * (round % 5)));
            goes.reset();
            wait_until("it has gone", || server.info("connected_clients") == "2");
            assert_eq!(client.run(&format!("EXISTS {one} {two}")), Value::Integer(2), "round {round}");
        }
    }
}

/// Regression: a client waited by BLPOP for a key of another core, and closed before its own core had heard of the wait. What was
/// pushed next was then served to nobody.
#[test]
fn nobody_is_served_who_has_gone() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    for round in 0..200u64 {
        let key = key_of(round as usize % 2, 2, &format!("list{round}:"));
        let mut goes = server.client();
        // A client that the node has not accepted yet would seem to have gone.
        goes.run("PING");
        goes.send(&["BLPOP", &key, "0"]);
        spin(Duration::from_micros(50 * (round % 7)));
        if round % 3 == 0 {
            drop(goes)
        } else {
            goes.reset()
        }
        wait_until("it has gone", || server.info("connected_clients") == "2" && server.info("blocked_clients") == "0");
        assert_eq!(client.command(&["RPUSH", &key, "x"]), Value::Integer(1));
        assert_eq!(client.command(&["LLEN", &key]), Value::Integer(1), "round {round}");
    }
}

/// Regression: connections whose last replies were suppressed stayed open until `maxclients` was reached, as only sending a reply
/// made the node check whether they may close.
#[test]
fn who_has_ended_leaves() {
    let silences = [vec![], vec!["CLIENT REPLY OFF"], vec!["CLIENT REPLY SKIP"]];
    let works = [
        ["SET a 1", "SET b 1", "SET c 1"],
        ["MSET a 1 b 1 c 1", "DBSIZE", "SET b 2"],
        ["MULTI", "MSET a 1 b 1 c 1", "EXEC"],
        ["BLPOP none 0.001", "SET a 1", "CLIENT REPLY SKIP"],
    ];
    for (cores, extra) in [(1, &[][..]), (2, &[]), (2, &["--appendonly", "yes", "--appendfsync", "always"])] {
        let server = Server::kvcore(cores, extra);
        for (silence, work) in silences.iter().flat_map(|silence| works.iter().map(move |work| (silence, work))) {
            for ends_with_quit in [true, false] {
                let mut goes = server.client();
                let quit = ends_with_quit.then_some(&"QUIT");
                let requests: Vec<u8> = silence.iter().chain(work).chain(quit).flat_map(|line| encode(&words(line))).collect();
                goes.send_raw(&requests);
                if !ends_with_quit {
                    goes.shutdown_write();
                }
                let ended = goes.read_until_closed(PATIENCE);
                assert!(ended.is_ok(), "{cores} cores, {silence:?} {work:?}, QUIT: {ends_with_quit}");
            }
        }
        wait_until("all have gone", || server.info("connected_clients") == "1");
    }
}

/// Regression: replies that waited for the disk or for other cores were dropped when a client closed its side while it was blocked, and commands
/// behind a blocking one that did not wait were not run.
#[test]
fn last_words_are_answered_as_redis_does() {
    let talks = [
        (&["SET s 1", "GET a", "GET b", "GET c", "BLPOP none 0", "SET t 1"][..], "+OK $-1 $-1 $-1 "),
        (&["BRPOP s 0", "SET t 2", "GET t"], "-WRONGTYPE Operation against a key holding the wrong kind of value +OK $1 2 "),
    ];
    for (cores, extra) in [(1, &[][..]), (3, &[]), (3, &["--appendonly", "yes", "--appendfsync", "always"])] {
        let server = Server::kvcore(cores, extra);
        for (lines, expected) in talks.iter().cycle().take(40) {
            let mut client = server.client();
            client.send_raw(&lines.iter().flat_map(|line| encode(&words(line))).collect::<Vec<u8>>());
            client.shutdown_write();
            let heard = client.read_until_closed(PATIENCE).expect("the connection ends");
            assert_eq!(String::from_utf8_lossy(&heard).replace("\r\n", " "), *expected, "{cores} cores {extra:?}");
        }
    }
}

/// Regression: the end of a blocked client went unnoticed if the client had sent more than a core receives ahead.
#[test]
fn a_blocked_client_with_much_input_leaves() {
    for cores in [1, 2] {
        let server = Server::kvcore(cores, &[]);
        for waits in ["BLPOP none 0", "BLMOVE none other LEFT LEFT 0"] {
            let mut goes = server.client();
            goes.send(&words(waits));
            blocked(&server, 1);
            goes.send_raw(&encode(&["PING"]).repeat(100_000));
            drop(goes);
            wait_until("it has gone", || server.info("connected_clients") == "1" && server.info("blocked_clients") == "0");
        }
    }
}

/// Regression: while messages kept coming, a subscriber's last output was never sent to its end, and messages came after the
/// answer to QUIT.
#[test]
fn a_client_that_quits_hears_no_more_messages() {
    let server = Server::kvcore(2, &[]);
    let pairs: [(Client, Client); 4] = std::array::from_fn(|_| {
        let mut subscriber = server.client3();
        subscriber.send(&["SUBSCRIBE", "news"]);
        subscriber.message();
        (subscriber, server.client())
    });
    let busy = Busy::second_core(&server, 2);
    let key = key_of(1, 2, "none");
    let mut hears = Vec::new();
    for (mut subscriber, mut publisher) in pairs {
        subscriber.send_raw(&[encode(&["GET", &key]), encode(&["QUIT"])].concat());
        publisher.send(&["PUBLISH", "news", "late"]);
        hears.push((subscriber, publisher));
    }
    busy.ends();
    for (mut subscriber, _publisher) in hears {
        let heard = subscriber.read_until_closed(PATIENCE).map(|output| output.escape_ascii().to_string());
        // A message may come between the two replies.
        let replies = heard.as_ref().map(|heard| heard.replace(r">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$4\r\nlate\r\n", ""));
        assert!(replies.is_ok_and(|replies| replies == r"_\r\n+OK\r\n"), "{heard:?}");
        assert!(heard.as_ref().is_ok_and(|heard| heard.ends_with(r"+OK\r\n")), "{heard:?}");
    }
}

// ---- locks ----

/// Regression: commands parked for a key ran in a row without a look at the locks. The first woke a BLMOVE, to which the key was
/// lent; the second made a list there, which the lent key then overwrote.
#[test]
fn what_was_parked_looks_at_the_locks_again() {
    for round in 0..5 {
        let server = Server::kvcore(2, &[]);
        let mut client = server.client();
        let [source, target, other] = [key_of(0, 2, "source"), key_of(1, 2, "target"), key_of(1, 2, "other")];
        let [mut moves, _pad, mut locks, _pad2, mut first, _pad3, mut second] = std::array::from_fn(|_| server.client());
        moves.send(&["BLMOVE", &source, &target, "LEFT", "RIGHT", "0"]);
        blocked(&server, 1);
        let busy = Busy::second_core(&server, 3);
        let block = [vec!["MULTI"], vec!["LLEN", &source], vec!["GET", &other], vec!["EXEC"]];
        locks.send_raw(&block.iter().flat_map(|line| encode(line)).collect::<Vec<u8>>());
        std::thread::sleep(MOMENT / 5);
        first.send(&["RPUSH", &source, "v1", "v2", "v3"]);
        std::thread::sleep(MOMENT / 5);
        second.send(&["RPUSH", &source, "v4"]);
        busy.ends();
        // Neither push was answered before the other was sent, so either may be first. The moved element tells which.
        let moved = moves.reply();
        let order = if moved == Value::bulk("v4") { ["v4", "v1", "v2", "v3"] } else { ["v1", "v2", "v3", "v4"] }.map(Value::bulk);
        assert_eq!(moved, order[0], "round {round}");
        first.reply();
        second.reply();
        wait_until("all is pushed", || client.command(&["LLEN", &source]) == Value::Integer(3));
        let left = client.command(&["LRANGE", &source, "0", "-1"]);
        assert_eq!(left.items(), order[1..], "round {round}");
        assert_eq!(client.command(&["LRANGE", &target, "0", "-1"]).items(), [moved]);
    }
}

/// Regression: a BLMOVE that was tried again as an operation did not claim its client. The client timed out and blocked in its
/// next command, which the BLMOVE then answered.
#[test]
fn a_command_that_is_tried_again_answers_its_own_wait() {
    for round in 0..2 {
        let server = Server::kvcore(2, &[]);
        let mut client = server.client();
        let [source, target, other] = [key_of(0, 2, "source"), key_of(1, 2, "target"), key_of(0, 2, "other")];
        // The client is on another core in each round.
        let _pad = (round % 2 == 1).then(|| server.client());
        let mut waits = server.client();
        let both = [vec!["BLMOVE", &source, &target, "LEFT", "RIGHT", "0.1"], vec!["BLPOP", &other, "0"]];
        waits.send_raw(&both.iter().flat_map(|line| encode(line)).collect::<Vec<u8>>());
        blocked(&server, 1);
        let busy = Busy::second_core(&server, 12);
        client.command(&["RPUSH", &source, "job"]);
        busy.ends();
        let moved = waits.reply();
        // Either is right, depending on how long the core was busy; what was answered must be what was done.
        let places = [&source, &target].map(|key| client.command(&["LLEN", key]).integer());
        assert_eq!(places, if moved.is_null() { [1, 0] } else { [0, 1] }, "BLMOVE answered {moved}");
        assert_eq!(waits.message_within(MOMENT), None, "BLPOP has nothing to answer");
        client.command(&["RPUSH", &other, "x"]);
        assert_eq!(waits.reply().items(), [Value::bulk(&other), Value::bulk("x")]);
    }
}

/// Regression: when a BLMOVE to another core's key had left the queue of clients waiting for its source, the next client was not
/// served until something touched the shard.
#[test]
fn who_stands_behind_a_client_that_leaves_is_served() {
    for cores in [1, 2, 3] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        for round in 0..2 * cores {
            let (core, other) = (round % cores, (round + 1) % cores);
            let [source, target] = [key_of(core, cores, &format!("source{round}:")), key_of(other, cores, "target")];
            let [mut moves, mut pops] = std::array::from_fn(|_| server.client());
            moves.send(&["BLMOVE", &source, &target, "LEFT", "RIGHT", "0"]);
            blocked(&server, 1);
            pops.send(&["BLPOP", &source, "0"]);
            blocked(&server, 2);
            client.command(&["RPUSH", &source, "v1", "v2"]);
            assert_eq!(moves.reply(), Value::bulk("v1"));
            assert_eq!(pops.reply().items(), [Value::bulk(&source), Value::bulk("v2")]);
        }
    }
}

// ---- the role ----

/// Regression: MSET over two cores passed the gate of a primary, but its shards were a replica's when it had its locks. It was
/// answered OK and not executed. On merged shards, EXEC passed that gate and answered an error for each write.
#[test]
fn what_is_acknowledged_while_the_role_changes_is_done() {
    for merges in ["no", "yes"] {
        write_while_the_role_changes(&Server::kvcore(2, &["--merge-shards", merges]));
    }
}

fn write_while_the_role_changes(server: &Server) {
    const WRITERS: usize = 4;
    let mut client = server.client();
    let mut writers: Vec<Client> = (0..WRITERS).map(|_| server.client()).collect();
    let keys: Vec<[String; 2]> =
        (0..WRITERS).map(|writer| [0, 1].map(|core| key_of(core, 2, &format!("key{writer}:{core}:")))).collect();
    for round in 0..40 {
        let written: Vec<String> = std::thread::scope(|scope| {
            let write = |writer: usize, client: &mut Client| {
                let [one, two] = &keys[writer];
                let mut last = String::new();
                for number in 0.. {
                    let value = format!("{round}:{number}");
                    let reply = if writer.is_multiple_of(2) {
                        client.command(&["MSET", one, &value, two, &value])
                    } else {
                        let block = [vec!["MULTI"], vec!["SET", one, &value], vec!["SET", two, &value], vec!["EXEC"]];
                        client.pipeline(&block).pop().expect("four replies")
                    };
                    if reply.is_error() {
                        break;
                    }
                    assert!(reply == Value::ok() || reply == Value::Array(vec![Value::ok(); 2]), "{reply}");
                    last = value;
                }
                last
            };
            let threads: Vec<_> =
                writers.iter_mut().enumerate().map(|(at, client)| scope.spawn(move || write(at, client))).collect();
            spin(Duration::from_millis(5));
            client.run("REPLICAOF 127.0.0.1 1");
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        for (keys, written) in keys.iter().zip(written) {
            // On a busy machine the role may have changed before the first write.
            for key in keys.iter().filter(|_| !written.is_empty()) {
                assert_eq!(client.command(&["GET", key]), Value::bulk(&written), "round {round}, {key}");
            }
        }
        ok(&mut client, "REPLICAOF NO ONE");
    }
}

/// Clients in blocking commands get an error when the node becomes a replica, also those that begin to wait at that very moment.
#[test]
fn nobody_stays_blocked_when_the_role_changes() {
    for program in [ONE, TWO, REDIS] {
        let server = Server::start(program, &[]);
        for round in 0..10 {
            let mut waits: Vec<Client> = (0..6).map(|_| server.client()).collect();
            for (number, client) in waits.iter_mut().enumerate() {
                let [one, two] = [0, 1].map(|core| key_of((core + number) % 2, 2, "list"));
                client.send(&if number < 3 { vec!["BLPOP", &one, "0"] } else { vec!["BLPOP", &one, &two, "0"] });
            }
            if round % 2 == 0 {
                blocked(&server, waits.len());
            }
            server.client().run("REPLICAOF 127.0.0.1 1");
            for client in &mut waits {
                let reply =
                    client.message_or(PATIENCE).map_or_else(|_| "-UNBLOCKED and closed".to_owned(), |reply| reply.to_string());
                let told = ["UNBLOCKED", "READONLY"].iter().any(|word| reply.contains(word));
                assert!(told, "round {round}: {reply}");
            }
            server.stand_alone();
        }
    }
}

// ---- the order of effects at an operation's end ----

/// Regression: a client that waits for keys on two cores was always served from the same core, whichever key was filled first.
#[test]
fn blocked_clients_get_what_a_transaction_has_filled_first() {
    let commands =
        ["BLPOP A B 0", "BRPOP A B 0", "BLMPOP 0 2 A B LEFT", "BZPOPMIN A B 0", "BZPOPMAX A B 0", "BZMPOP 0 2 A B MIN"];
    for program in [ONE, TWO, THREE, REDIS] {
        let server = Server::start(program, &["--notify-keyspace-events", "KA"]);
        let mut client = server.client();
        for (round, command) in commands.iter().cycle().take(4 * commands.len()).enumerate() {
            let swapped = round / commands.len() % 2 == 1;
            let [a, b] = [0, 1].map(|core| key_of((core + usize::from(swapped)) % 2, 2, &format!("{round}:")));
            let named =
                |line: &str| words(&line.replace('A', "\u{1}").replace('B', "\u{2}").replace('\u{1}', &a).replace('\u{2}', &b));
            let (name, keys) = command.split_once(' ').expect("a command with arguments");
            let mut waits = server.client();
            waits.send(&[vec![name.as_bytes().to_vec()], named(keys)].concat());
            blocked(&server, 1);
            let fill = |key: &str, value: &str| match name.contains('Z') {
                true => words(&format!("ZADD {key} 1 {value}")),
                false => words(&format!("RPUSH {key} {value}")),
            };
            let mut block = vec![words("MULTI"), fill(&b, "first"), fill(&a, "second"), words("EXEC")];
            if round / commands.len() >= 2 {
                // A command about all keys has every core lend its whole shard.
                block.insert(3, words("DBSIZE"));
            }
            client.pipeline(&block);
            let served = waits.reply().to_string();
            assert!(served.contains("first"), "{program:?} {command}: {served}");
            let left = [&a, &b].map(|key| client.command(&["EXISTS", key]).integer());
            assert_eq!(left, [1, 0], "{program:?} {command}");
        }
    }
}

/// Keyspace events of a transaction on all cores' keys come in the order of its commands.
#[test]
fn events_of_a_transaction_come_in_its_order() {
    for program in [ONE, TWO, THREE, REDIS] {
        let server = Server::start(program, &["--notify-keyspace-events", "KA"]);
        let (mut client, mut hears) = (server.client(), server.client());
        let [a, b] = [0, 1].map(|core| key_of(core, 2, "key"));
        hears.command(&["PSUBSCRIBE", "__keyspace@0__:*"]);
        for all in [false, true] {
            let mut block = vec![words("MULTI")];
            for number in 0..4 {
                block.extend([&b, &a].map(|key| words(&format!("SET {key} {number}"))));
            }
            block.extend(all.then(|| words("DBSIZE")));
            block.push(words("EXEC"));
            client.pipeline(&block);
            let heard: Vec<String> = (0..8).map(|_| hears.message().items()[2].text()).collect();
            let expected: Vec<String> = (0..4).flat_map(|_| [&b, &a]).map(|key| format!("__keyspace@0__:{key}")).collect();
            assert_eq!(heard, expected, "{program:?}");
        }
    }
}

/// What a replica receives while `act` runs, without lengths and times. FLUSHALL and `SET ends` enclose it.
fn stream(server: &Server, act: impl FnOnce(&mut Client)) -> Vec<String> {
    let mut replica = TcpStream::connect(("127.0.0.1", server.port)).expect("connected");
    replica.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    replica.write_all(b"PSYNC ? -1\r\n").expect("sent");
    wait_until("a replica is served", || server.info("slave0").contains("state=online"));
    let mut client = server.client();
    ok(&mut client, "FLUSHALL");
    act(&mut client);
    ok(&mut client, "SET ends 1");
    let (mut told, mut part) = (Vec::new(), [0; 4096]);
    while !told.windows(4).any(|word| word == b"ends") {
        let len = replica.read(&mut part).expect("the stream");
        assert!(len > 0, "the replica was cut off");
        told.extend_from_slice(&part[..len]);
    }
    let text = String::from_utf8_lossy(&told).to_lowercase();
    let words = text[text.find("flushall").expect("it was told")..].split("\r\n");
    words.filter(|word| !word.starts_with(['$', '*']) && word.len() < 13).map(str::to_owned).collect()
}

/// When a client is to be served from a key that has expired, replicas get the key's deletion as a separate step, also after an
/// operation on all shards.
#[test]
fn serving_after_an_operation_is_told_as_a_step_of_its_own() {
    let options = ["--enable-debug-command", "yes", "--repl-diskless-sync-delay", "0"];
    let told = [REDIS, ONE, TWO, THREE].map(|program| {
        let server = Server::start(program, &options);
        let mut waits = server.client();
        stream(&server, |client| {
            ok(client, "DEBUG SET-ACTIVE-EXPIRE 0");
            ok(client, "SELECT 1");
            client.run("RPUSH k hello");
            // Redis-server tells DEL at once if the time is over when it has looked.
            client.run("PEXPIRE k 30");
            waits.send(&["BRPOP", "k", "0"]);
            blocked(&server, 1);
            std::thread::sleep(Duration::from_millis(35));
            ok(client, "SWAPDB 0 1");
        })
    });
    assert!(told[0].iter().any(|word| word == "del"), "{:?}", told[0]);
    told.iter().for_each(|other| assert_eq!(*other, told[0]));
}

// ---- cores that sleep, and cores that have too much to do ----

/// One figure of every core, from INFO cores.
fn of_cores(client: &mut Client, cores: usize, name: &str) -> Vec<usize> {
    let mut figure = |core: usize| {
        let line = client.info("cores", &format!("core{core}"));
        line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).expect("a number")
    };
    (0..cores).map(&mut figure).collect()
}

/// Commands for a sleeping core's keys do not wake that core, also if they are logged. A core whose sync is under way does
/// its work itself, so the log is not synced here.
///
/// Each request waits until the cores sleep. A core that has lost its CPU on the way there is awake, and wakes the other one with
/// its answer; under requests without a pause that can repeat itself for hundreds of them.
#[test]
fn a_core_that_sleeps_is_left_asleep() {
    const ROUNDS: i64 = 500;
    for options in [["--appendonly", "no"], ["--maxmemory", "1gb"], ["--appendonly", "yes"]] {
        let server = Server::start(TWO, &[options, ["--appendfsync", "no"], SPLIT].concat());
        let mut client = server.client();
        let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
        let before = server.info_number("kvcore_mesh_wakes");
        let await_sleep = || wait_until("the cores sleep", || server.is_asleep());
        for round in 0..ROUNDS {
            await_sleep();
            let replies = client.pipeline(&[vec!["SET", &there, "7"], vec!["INCR", &there], vec!["GET", &there]]);
            assert_eq!(replies, [Value::ok(), Value::Integer(8), Value::bulk("8")], "round {round}");
            await_sleep();
            ok(&mut client, &format!("RENAME {there} {here}"));
            await_sleep();
            assert_eq!(client.run(&format!("DEL {here} {there}")), Value::Integer(1));
        }
        // Now and then a core is awake for its own purposes, and falls asleep before its answer.
        let wakes = server.info_number("kvcore_mesh_wakes") - before;
        assert!(wakes < ROUNDS / 2, "{options:?}: {wakes} wakes for {} round trips", 3 * ROUNDS);
    }
}

/// A sleeping core's key that has expired is handled as if its own core ran the command.
#[test]
fn a_key_that_expires_on_a_core_that_sleeps() {
    for appendonly in ["no", "yes"] {
        let server =
            Server::start(TWO, &["--appendonly", appendonly, "--notify-keyspace-events", "Ex", "--enable-debug-command", "yes"]);
        let (mut client, mut hears) = (server.client(), server.client());
        hears.command(&["SUBSCRIBE", "__keyevent@0__:expired"]);
        ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
        for core in [0, 1] {
            let key = key_of(core, 2, "key");
            ok(&mut client, &format!("SET {key} 1 PX 1"));
            std::thread::sleep(Duration::from_millis(5));
            assert_eq!((client.run(&format!("GET {key}")), client.run("DBSIZE")), (Value::Null, Value::Integer(0)));
            assert_eq!(hears.message().items()[2], Value::bulk(&key));
        }
        assert_eq!(server.info_number("expired_keys"), 2);
    }
}

/// All clients begin on one core. When that has too much to do, some move to others: their commands still run in order, and
/// CLIENT LIST shows each client exactly once.
#[test]
fn clients_move_to_cores_with_time() {
    const CLIENTS: usize = 6;
    let server = Server::kvcore(2, &["--spread-connections", "no"]);
    let mut asks = server.client();
    let slow = slow_read(&mut asks, &key_of(0, 2, "slow"), 150);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| server.client()).collect();
    let mut ids: Vec<String> = clients.iter_mut().map(|client| client.run("CLIENT ID").integer().to_string()).collect();
    ids.push(asks.run("CLIENT ID").integer().to_string());
    ids.sort();
    wait_until("all are on the first core", || of_cores(&mut asks, 2, "connections") == [CLIENTS + 1, 0]);

    let ends = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (number, client) in clients.iter_mut().enumerate() {
            let (ends, slow) = (&ends, &slow);
            scope.spawn(move || {
                let counter = words(&format!("INCR counter{number}"));
                let mut count = 0;
                while !ends.load(Ordering::Relaxed) {
                    let replies = client.pipeline(&[counter.clone(), slow.clone(), counter.clone(), counter.clone()]);
                    let counted: Vec<i64> = [0, 2, 3].iter().map(|&at: &usize| replies[at].integer()).collect();
                    assert_eq!(counted, [count + 1, count + 2, count + 3]);
                    count += 3;
                }
            });
        }
        let until = Instant::now() + PATIENCE;
        let mut moved_for = 0;
        while moved_for < 5 && Instant::now() < until {
            let list = asks.run("CLIENT LIST TYPE normal").text();
            let mut seen: Vec<&str> = list.lines().filter_map(|line| line.strip_prefix("id=")?.split(' ').next()).collect();
            seen.sort_unstable();
            assert_eq!(seen, ids, "{list}");
            moved_for += usize::from(of_cores(&mut asks, 2, "connections")[1] > 0);
            // No client moves while CLIENT LIST is being answered.
            std::thread::sleep(MOMENT);
        }
        ends.store(true, Ordering::Relaxed);
        assert_eq!(moved_for, 5, "nobody has moved");
    });
    for id in ids.iter().filter(|id| **id != asks.run("CLIENT ID").integer().to_string()).cloned().collect::<Vec<_>>() {
        assert_eq!(asks.run(&format!("CLIENT KILL ID {id}")), Value::Integer(1));
    }
    wait_until("they are gone", || server.info("connected_clients") == "2");
}

// ---- pauses ----

/// Connects `count` clients that this core serves.
fn on_core(server: &Server, core: usize, count: usize) -> Vec<Client> {
    let (mut looks, mut own, mut others) = (server.client(), Vec::new(), Vec::new());
    let mut connections = || of_cores(&mut looks, core + 1, "connections")[core];
    // A new client goes to the core with the fewest connections, so clients of other cores stay connected until there are enough.
    while own.len() < count {
        let before = connections();
        let mut client = server.client();
        client.run("PING");
        if connections() > before { own.push(client) } else { others.push(client) }
    }
    own
}

/// Regression: FAILOVER compared offsets while commands that had passed the gate waited for a busy core. They ran after the
/// hand-over and were acknowledged, and only the old primary had them.
#[test]
fn what_is_acknowledged_around_a_failover_is_on_the_new_primary() {
    let (primary, replica) = (Server::following(TWO, &[]), Server::following(ONE, &[]));
    replica.follow(primary.port);
    replica.linked();
    let key = |core: usize, name: &str| key_of(core, 2, name);
    let requests = [
        vec![vec!["MULTI".to_owned()], set(&key(0, "a")), set(&key(1, "a")), vec!["EXEC".to_owned()]],
        vec![vec!["MSET".to_owned(), key(0, "b"), "new".to_owned(), key(1, "b"), "new".to_owned()]],
        vec![set(&key(1, "c"))],
    ];
    let mut clients = on_core(&primary, 0, 4);
    let mut asks = clients.pop().expect("four of them");
    // The replica has everything when the second core becomes busy, which lasts longer than the hand-over.
    Busy::second_core(&primary, 0).ends();
    assert_eq!(asks.run("WAIT 1 0"), Value::Integer(1));
    let busy = Busy::second_core(&primary, 10);
    for (client, requests) in clients.iter_mut().zip(&requests) {
        requests.iter().for_each(|request| client.send(request));
    }
    std::thread::sleep(MOMENT / 5);
    ok(&mut asks, "FAILOVER");
    busy.ends();
    let answers: Vec<Value> = clients.iter_mut().zip(&requests).map(|(client, sent)| last_reply(client, sent.len())).collect();
    wait_until("it has handed over", || replica.info("role") == "master" && primary.info("master_link_status") == "up");
    for (answer, name) in answers.iter().zip(["a", "b", "c"]) {
        let expected = if answer.is_error() { Value::Null } else { Value::bulk("new") };
        for server in [&primary, &replica] {
            assert_eq!(server.client().command(&["GET", &key(1, name)]), expected, "{answer} {name}");
        }
    }
    check_same(&replica, &[&primary]);
}

fn set(key: &str) -> Vec<String> {
    ["SET", key, "new"].map(str::to_owned).to_vec()
}

fn last_reply(client: &mut Client, count: usize) -> Value {
    (0..count).map(|_| client.reply()).last().expect("at least one")
}

/// Regression: commands that had passed the gate before a pause still ran after its OK. Whoever compared offsets then, and
/// promoted a replica, lost their writes.
#[test]
fn nothing_is_written_after_a_pause_is_acknowledged() {
    const SENT: usize = 100;
    let server = Server::start(THREE, &[]);
    let key = key_of(1, 3, "n");
    let (mut asks, mut other) = (on_core(&server, 0, 1), on_core(&server, 2, 1));
    let mut writers = on_core(&server, 2, SENT);
    let busy = Busy::core(&server, (1, 3), 2);
    for writer in &mut writers {
        // Each INCR goes to the busy core in a message of its own; the core takes only some of them at a time.
        writer.send(&["INCR", &key]);
        other[0].run("PING");
    }
    ok(&mut asks[0], "CLIENT PAUSE 60000 WRITE");
    assert_eq!(asks[0].command(&["GET", &key]), Value::bulk(SENT.to_string()));
    busy.ends();
    assert_eq!(writers[SENT - 1].reply(), Value::Integer(SENT as i64));
}

/// Regression: during CLIENT PAUSE … WRITE a read of an expired key deleted it, and replicas got the deletion.
#[test]
fn nothing_expires_during_a_pause() {
    for program in [ONE, TWO, REDIS] {
        let server = Server::following(program, &[]);
        let mut client = server.client();
        // Only commands that read the keys remove them once they have expired.
        ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
        ok(&mut client, "MSET a 1 b 1 c 1");
        (b'a'..=b'c').for_each(|key| assert_eq!(client.run(&format!("PEXPIRE {} 1", char::from(key))), Value::Integer(1)));
        ok(&mut client, "CLIENT PAUSE 60000 WRITE");
        wait_until("the last one's time is up", || client.run("GET c") == Value::Null);
        assert_eq!(client.run("MGET a b"), Value::Array(vec![Value::Null; 2]), "{program:?}");
        assert_eq!(client.run("EXISTS a b c"), Value::Integer(0));
        assert_eq!((client.run("DBSIZE"), server.info_number("expired_keys")), (Value::Integer(3), 0), "{program:?}");
        if program != REDIS {
            assert!(client.run("RANDOMKEY") != Value::Null, "redis-server 7.0.15 looks for a living key until the pause ends");
        }
        ok(&mut client, "CLIENT UNPAUSE");
        assert_eq!((client.run("GET a"), client.run("DBSIZE")), (Value::Null, Value::Integer(2)), "{program:?}");
        assert_eq!(server.info_number("expired_keys"), 1);
    }
}

// ---- figures ----

/// Regression: INFO and ROLE showed an offset some milliseconds old, and did not count keys that an operation was about to give
/// back.
#[test]
fn figures_have_all_that_was_answered() {
    for program in [ONE, TWO, THREE] {
        let (primary, replica) = (Server::following(program, &[]), Server::following(ONE, &[]));
        replica.follow(primary.port);
        replica.linked();
        let mut clients = [(); 4].map(|()| primary.client());
        ok(&mut clients[0], "SET first 1");
        let offset = |client: &mut Client, turn: usize| match turn % 2 {
            0 => client.info("replication", "master_repl_offset").parse().expect("a number"),
            _ => client.run("ROLE").items()[1].integer(),
        };
        let (mut least, value) = (offset(&mut clients[0], 0), "x".repeat(5000));
        for turn in 0..300 {
            let request = ["SET".to_owned(), format!("key{turn}"), value.clone()];
            assert_eq!(clients[turn % 4].command(&request), Value::ok());
            least += encode(&request).len() as i64;
            let told = offset(&mut clients[(turn + 1) % 4], turn / 4);
            assert!(told >= least, "{program:?}: {told} after {least}");
        }
        for turn in 0..300 {
            let request = format!("MSET one{turn} 1 two{turn} 1 three{turn} 1");
            ok(&mut clients[turn % 4], &request);
            let told = clients[(turn + 1) % 4].info("keyspace", "db0");
            assert!(told.starts_with(&format!("keys={},", 301 + 3 * (turn + 1))), "{program:?}: {told} after {turn}");
        }
    }
}

/// A second send wakes the client a second time, and costs more than the whole operation.
#[test]
fn replies_before_an_operation_leave_with_its_own() {
    const ROUNDS: usize = 100;
    let requests = ["MULTI", "INCR a", "INCR b", "EXEC", "MSET a 1 b 2 c 3", "MGET a b c"].map(words);
    for program in [REDIS, ONE, TWO, THREE] {
        let server = Server::following(program, &[]);
        let mut client = server.client();
        let sends = |client: &mut Client| client.info("stats", "total_writes_processed").parse::<usize>().expect("a number");
        let before = sends(&mut client);
        (0..ROUNDS).for_each(|_| assert_eq!(client.pipeline(&requests)[4], Value::ok()));
        // A connection that has had a millisecond of a busy machine's core is answered so far.
        let sends = sends(&mut client) - before;
        assert!(sends < 2 * ROUNDS, "{program:?}: {sends} sends");
        // Nothing waits for a client that is blocked.
        client.send_raw(&[encode(&words("PING")), encode(&words("BLPOP none1 none2 none3 0"))].concat());
        assert_eq!(client.reply().text(), "PONG", "{program:?}");
    }
}

/// Regression: a command that came during a slow one went by the time at which that had begun, so its key expired early. And in a pipeline
/// `DEL key; PUBLISH changed key`, subscribers could get the message and still read the key.
#[test]
fn a_write_happens_after_it_is_sent_and_before_the_message_behind_it() {
    let now_ms = || SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_millis();
    for program in [REDIS, ONE, TWO] {
        let server = Server::start(program, &[]);
        // Connections are dealt to the cores in turn: these two are on the same one.
        let [mut publisher, _other, mut subscriber] = [(); 3].map(|()| server.client());
        subscriber.send(&["SUBSCRIBE", "changed"]);
        subscriber.message();
        for core in [0, 1, 1, 0] {
            let requests = [&format!("XADD {} * field value", key_of(core, 2, "log")), "PUBLISH changed log"];
            let (busy, sent_ms) = (Busy::core(&server, (core, 2), 2), now_ms());
            publisher.send_raw(&requests.map(|line| encode(&words(line))).concat());
            subscriber.message();
            // An entry's id begins with the time at which it was added.
            let (heard_ms, id) = (now_ms(), publisher.reply().text());
            let added_ms: u128 = id.split('-').next().and_then(|ms| ms.parse().ok()).expect("an id");
            assert!((sent_ms - 2..=heard_ms).contains(&added_ms), "{program:?}: {id}, sent at {sent_ms}, heard of at {heard_ms}");
            assert_eq!(publisher.reply(), Value::Integer(1));
            busy.ends();
        }
    }
}

// ---- pauses and settings ----

/// Regression: the node took its own throttling for CLIENT PAUSE, and dropped the commands of a client that had finished sending.
#[test]
fn writes_that_a_slow_save_holds_back_run_after_the_end_of_input() {
    let server = Server::following(TWO, &["--rdb-key-save-delay", "100"]);
    let (mut admin, mut writer) = (server.client(), server.client());
    ok(&mut admin, "DEBUG POPULATE 10000 key 1000");
    ok(&mut admin, "CONFIG SET rdbcompression no");
    admin.run("BGSAVE");
    writer.send_raw(&(0..10_000).flat_map(|key| encode(&["SET", &format!("key:{key}"), "new"])).collect::<Vec<u8>>());
    std::thread::sleep(4 * MOMENT);
    writer.shutdown_write();
    assert_eq!(writer.read_until_closed(PATIENCE).map(|replies| replies.len()), Ok(10_000 * "+OK\r\n".len()));
}

/// Regression: a core refused its part of an MSET that was acknowledged already, and aborted.
#[test]
fn a_replica_may_become_read_only_under_writes() {
    let server = Server::following(THREE, &["--replica-read-only", "no"]);
    server.follow(harness::free_port());
    let keys = [0, 1, 2].map(|core| key_of(core, 3, "key"));
    let ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = harness::Ends(&ended);
        for mut writer in [(); 4].map(|()| server.client()) {
            let (ended, write) = (&ended, vec!["MSET", &keys[0], "1", &keys[1], "1", &keys[2], "1"]);
            scope.spawn(move || {
                while !ended.load(Ordering::SeqCst) {
                    writer.pipeline(&vec![write.clone(); 16]);
                }
            });
        }
        let mut admin = server.client();
        for value in ["yes", "no"].repeat(500) {
            ok(&mut admin, &format!("CONFIG SET replica-read-only {value}"));
        }
    });
}

/// Regression: a command on all shards served the blocked client, which changed the list during the pause.
#[test]
fn a_read_of_all_shards_serves_nobody_during_a_pause() {
    let server = Server::following(TWO, &[]);
    let [mut waits, mut client] = [(); 2].map(|()| server.client());
    waits.send(&["BLPOP", "list", "0"]);
    blocked(&server, 1);
    ["MULTI", "RPUSH list 1", "CLIENT PAUSE 100000 WRITE", "EXEC"].into_iter().for_each(|line| _ = client.run(line));
    assert_eq!([client.run("DBSIZE"), client.run("LLEN list")].map(|reply| reply.integer()), [1, 1]);
    ok(&mut client, "CLIENT UNPAUSE");
    assert_eq!(waits.reply().items()[1].text(), "1");
}

/// Regression: a subscriber on a replica was told first, and then read the old value.
#[test]
fn a_message_reaches_replicas_with_the_writes_before_it() {
    let long = "redis.call('set', 'a', 1) for i = 1, 1000000 do end redis.call('publish', 'news', 1)";
    for program in [REDIS, ONE, TWO] {
        let told = stream(&Server::following(program, &[]), |client| {
            ["MULTI", "SET a 1", "PUBLISH news 1", "EXEC"].into_iter().for_each(|line| _ = client.run(line));
            client.command(&["EVAL", long, "0"]);
        });
        let told: Vec<_> = told.iter().filter(|word| ["multi", "set", "publish", "exec"].contains(&word.as_str())).collect();
        assert_eq!(told[..8], ["multi", "set", "publish", "exec"].repeat(2), "{program:?}");
    }
}
