//! Scripts and functions where a script of replies does not suffice (those are in `tests/scripts/eval.script`): many clients at once, scripts that take
//! long, and where functions go: files, replicas, `redis-cli`.

use crate::harness::busy::key_of;
use crate::harness::clusters::lone;
use crate::harness::following::{ONE, REDIS, THREE, TWO, check_same};
use crate::harness::{self, Client, Ends, Program, Random, Server, Value, ok, seed, setting, wait_until};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const ACCOUNTS: usize = 20;
const SUM: i64 = 100 * ACCOUNTS as i64;

/// Neither script declares its keys.
const TRANSFER: &str = "
    local from, to, amount = ARGV[1], ARGV[2], tonumber(ARGV[3])
    redis.call('incr', 'tries:' .. from)
    if tonumber(redis.call('get', from)) < amount then return 0 end
    redis.call('decrby', from, amount)
    redis.call('incrby', to, amount)
    return 1";
const TOTAL: &str = "
    local total = 0
    for i = 0, tonumber(ARGV[1]) - 1 do total = total + redis.call('get', 'account' .. i) end
    return total";

fn total(client: &mut Client) -> i64 {
    client.command(&["EVAL", TOTAL, "0", &ACCOUNTS.to_string()]).integer()
}

/// Money that moves between accounts of all cores is never seen on its way, is all there after a crash, and on a replica.
fn money_is_never_on_its_way(program: Program) {
    let mut server = Server::following(program, &["--appendonly", "yes", "--appendfsync", "always"]);
    let replica = Server::following(REDIS, &[]);
    replica.follow(server.port);
    let mut client = server.client();
    (0..ACCOUNTS).for_each(|account| ok(&mut client, &format!("SET account{account} 100")));
    let ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let movers: Vec<_> = (0..4)
            .map(|mover| {
                let (mut client, mut random) = (server.client(), Random::new(seed() + mover));
                scope.spawn(move || {
                    let mut moved = 0;
                    for _ in 0..setting("KVCORE_ROUNDS", 300) {
                        let [from, to] = [0; 2].map(|_| format!("account{}", random.below(ACCOUNTS)));
                        let amount = random.below(60).to_string();
                        moved += client.command(&["EVAL", TRANSFER, "0", &from, &to, &amount]).integer();
                    }
                    moved
                })
            })
            .collect();
        let (mut reader, ended) = (server.client(), &ended);
        scope.spawn(move || {
            while !ended.load(Ordering::SeqCst) {
                assert_eq!(total(&mut reader), SUM);
            }
        });
        let moved: i64 = movers.into_iter().map(|mover| mover.join().expect("no mover fails")).sum();
        ended.store(true, Ordering::SeqCst);
        assert!(moved > 0);
    });
    check_same(&server, &[&replica]);
    let digest = server.digest();
    server.kill();
    server.start_again();
    assert_eq!(total(&mut server.client()), SUM);
    assert_eq!(server.digest(), digest);
}

#[test]
fn money_is_never_on_its_way_between_two_cores() {
    money_is_never_on_its_way(TWO);
}

#[test]
fn money_is_never_on_its_way_between_three_cores() {
    money_is_never_on_its_way(THREE);
}

/// What a script has done before it wants a key of another core is done once, whatever it was.
#[test]
fn a_script_that_runs_again_has_done_everything_once() {
    let servers = [REDIS, TWO].map(|program| Server::following(program, &[]));
    let mut clients = servers.each_ref().map(Server::client);
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    let beside = key_of(1, 2, "beside");
    let lines = [
        "redis.call('incr', KEYS[1])",
        "redis.call('del', KEYS[1]) redis.call('rpush', KEYS[1], 'a', 'b')",
        "redis.call('lpop', KEYS[1]) redis.call('lpop', KEYS[1])",
        "redis.call('sadd', KEYS[1], 1, 2, 3) redis.call('pexpire', KEYS[1], 1000000)",
        "redis.call('set', KEYS[1], 5)",
        "redis.call('rename', KEYS[1], KEYS[1] .. '{' .. KEYS[1] .. '}') redis.call('set', KEYS[1], 5, 'ex', 1000)",
    ];
    for line in lines {
        // The second time the server knows that the script wants everything.
        for round in 0..2 {
            let script = format!("{line} return redis.call('incr', ARGV[1])");
            // With two keys it runs where both are lent to.
            let lent = format!("{script} -- two");
            let runs = [vec!["EVAL", &script, "1", &here, &there], vec!["EVAL", &lent, "2", &here, &beside, &there]];
            for command in runs.into_iter().chain([vec!["DUMP", &here], vec!["TYPE", &here], vec!["DBSIZE"]]) {
                let [expected, reply] = clients.each_mut().map(|client| client.command(&command));
                assert_eq!(reply, expected, "{command:?}, round {round}");
            }
        }
    }
}

/// BUSY, SCRIPT KILL, and the script's client.
#[test]
fn a_script_without_end_can_be_ended() {
    for program in [REDIS, ONE, TWO] {
        let server = Server::start(program, &["--busy-reply-threshold", "50"]);
        let [mut runs, mut waits] = [(); 2].map(|()| server.client());
        // With two cores each has one of them.
        let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
        let both = format!("EXISTS {here} {there}");
        let reads = "while true do redis.call('get', KEYS[1]) end";
        // The last one does nothing but ask other cores.
        for (script, keys) in
            [("while true do end", "0"), (reads, "1"), (reads, "2"), ("while true do redis.call('info') end", "0")]
        {
            runs.send(&["EVAL", script, keys, &here, &there]);
            let busy = "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
            wait_until("others hear BUSY", || waits.run(&both) == Value::Error(busy.into()));
            assert_eq!(waits.run("FUNCTION KILL").text().split(' ').next(), Some("BUSY"), "{program:?}");
            ok(&mut waits, "SCRIPT KILL");
            let killed = runs.reply();
            assert!(matches!(&killed, Value::Error(text) if text.contains("Script killed by user with SCRIPT KILL")), "{killed}");
            assert_eq!(waits.run(&both).integer(), 0);
        }
        assert_eq!(waits.run("SCRIPT KILL"), Value::Error("NOTBUSY No scripts in execution right now.".into()));
    }
}

#[test]
fn a_script_that_has_written_cannot_be_killed() {
    for program in [REDIS, ONE, TWO] {
        let mut server = Server::start(program, &["--busy-reply-threshold", "50"]);
        let [mut runs, mut waits] = [(); 2].map(|()| server.client());
        runs.send(&["EVAL", "redis.call('set', KEYS[1], 1) while true do end", "1", "key"]);
        wait_until("others hear BUSY", || is_busy(&waits.run("GET key")));
        let reply = waits.run("SCRIPT KILL");
        assert!(matches!(&reply, Value::Error(text) if text.starts_with("UNKILLABLE ")), "{reply}");
        waits.send(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(server.wait_for_exit(), Some(0), "{program:?}");
    }
}

#[test]
fn a_script_that_declares_writes_fails_its_transaction_as_a_write_does() {
    let writes = "EVAL \"#!lua\\nreturn 1\" 0";
    let replies = [REDIS, ONE, TWO].map(|program| {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        let before = ["MULTI", writes].map(|line| client.run(line));
        ok(&mut server.client(), "CONFIG SET min-replicas-to-write 1");
        (before, ["EXEC", "MULTI", writes, "EXEC", "MULTI", "EVAL \"return 1\" 0", "EXEC"].map(|line| client.run(line)))
    });
    assert!(replies[0].1[0].text().starts_with("EXECABORT") && replies.iter().all(|own| *own == replies[0]), "{replies:?}");
}

/// Regression: the end waited for the save, and the save for the script's shard.
#[test]
fn a_save_does_not_keep_a_node_with_an_endless_script_from_ending() {
    for (program, save) in [(ONE, "BGSAVE"), (TWO, "BGSAVE"), (TWO, "CONFIG SET appendonly yes")] {
        let mut server = Server::start(program, &["--busy-reply-threshold", "50", "--rdb-key-save-delay", "10000000"]);
        let [mut runs, mut waits] = [(); 2].map(|()| server.client());
        ok(&mut runs, "SET key 0");
        runs.run(save);
        runs.send(&["EVAL", "redis.call('set', 'key', 1) while true do end", "0"]);
        wait_until("others hear BUSY", || is_busy(&waits.run("GET key")));
        waits.send(&["SHUTDOWN", "NOSAVE"]);
        assert_eq!(server.wait_for_exit(), Some(0), "{program:?}, {save}");
    }
}

/// Starts a read-only script without end on the core of `key`, and waits until other clients get BUSY. Returns its client.
fn keep_busy(server: &Server, key: &str) -> Client {
    let (mut runs, mut waits) = (server.client(), server.client());
    ok(&mut waits, "CONFIG SET busy-reply-threshold 50");
    runs.send(&["EVAL", "while true do end", "1", key]);
    wait_until("others hear BUSY", || is_busy(&waits.command(&["EXISTS", key])));
    runs
}

fn is_busy(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text.starts_with("BUSY"))
}

/// Regression: the last save waited for the script, and SHUTDOWN NOSAVE for the save.
#[test]
fn a_last_save_does_not_keep_a_node_with_an_endless_script_from_ending() {
    let mut server = Server::start(TWO, &["--save", "1000 1"]);
    let (_runs, mut admin) = (keep_busy(&server, "key"), server.client());
    server.signal("TERM");
    server.logs("Saving the final RDB snapshot");
    admin.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.wait_for_exit(), Some(0));
}

/// Regression: these commands aborted the node, or took the shard for empty.
#[test]
fn node_commands_that_need_the_shard_of_a_busy_script_are_refused() {
    for program in [ONE, TWO] {
        let server = lone(program, &["--cluster-single-node", "yes", "--enable-debug-command", "yes"]);
        let mut client = server.client();
        wait_until("the cluster is up", || !client.run("SET {la2} 1").is_error());
        let _runs = keep_busy(&server, "{la2}");
        for line in ["WATCH {la2}", "DEBUG DIGEST", "DEBUG OBJECT {la2}", "CLUSTER COUNTKEYSINSLOT 0", "CLUSTERSCAN 0-{la2}-0"] {
            let reply = client.run(line);
            assert!(is_busy(&reply), "{line}: {reply}");
        }
        assert!(client.run("CLUSTER FLUSHSLOTS").text().contains("DB must be empty"));
    }
}

/// Regression: these replies were lost, so the client took later ones for them.
#[test]
fn commands_without_keys_that_need_the_shard_wait_for_a_busy_script() {
    let server = Server::start(ONE, &[]);
    let (_runs, [mut pauses, mut commits]) = (keep_busy(&server, "key"), [(); 2].map(|()| server.client()));
    ok(&mut commits, "MULTI");
    commits.send(&["EXEC"]);
    pauses.send(&["CLIENT", "PAUSE", "1", "WRITE"]);
    assert_eq!(pauses.message_within(Duration::from_millis(100)), None);
    ok(&mut server.client(), "SCRIPT KILL");
    assert_eq!((pauses.reply(), commits.reply().items()), (Value::ok(), Vec::new()));
}

#[test]
fn a_script_that_has_published_does_not_start_again() {
    let server = Server::start(TWO, &["--appendonly", "yes"]);
    let [mut client, mut subscriber] = [(); 2].map(|()| server.client());
    ok(&mut client, "SET key 1");
    subscriber.run("SUBSCRIBE news");
    let script = "redis.call('publish', 'news', 'first') return redis.call(ARGV[1])";
    assert_eq!(client.command(&["EVAL", script, "0", "FLUSHDB"]), Value::ok());
    assert_eq!(client.run("DBSIZE").integer(), 0);
    client.run("PUBLISH news second");
    assert_eq!([(); 2].map(|()| subscriber.reply().items()[2].text()), ["first", "second"]);
}

/// Regression: the key stayed watched, and failed the client's next transaction.
#[test]
fn a_client_can_stop_watching_while_a_script_runs() {
    let server = Server::start(ONE, &["--busy-reply-threshold", "300"]);
    let [mut runs, mut client] = [(); 2].map(|()| server.client());
    ok(&mut client, "WATCH key");
    runs.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'looping') while true do end", "0"]);
    server.logs("looping");
    ok(&mut client, "UNWATCH");
    wait_until("others hear BUSY", || is_busy(&client.run("GET key")));
    ok(&mut client, "SCRIPT KILL");
    assert!(runs.reply().is_error());
    ["SET key 1", "WATCH other", "MULTI"].into_iter().for_each(|line| ok(&mut client, line));
    assert!(!client.run("EXEC").is_null());
}

/// Regression: the primary's commands got BUSY, and the replica acknowledged them.
#[test]
fn a_replica_applies_the_stream_after_a_busy_script() {
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    for (program, busy) in [(ONE, &here), (TWO, &here), (TWO, &there)] {
        let (primary, replica) = (Server::following(REDIS, &[]), Server::following(program, &[]));
        replica.follow(primary.port);
        check_same(&primary, &[&replica]);
        let (_runs, mut client) = (keep_busy(&replica, busy), primary.client());
        for line in [format!("INCR {here}"), format!("INCR {there}"), format!("COPY {here} {there} DB 1")] {
            assert_eq!(client.run(&line).integer(), 1);
        }
        assert_eq!(client.run("WAIT 1 200").integer(), 0);
        ok(&mut replica.client(), "SCRIPT KILL");
        check_same(&primary, &[&replica]);
    }
}

/// Regression: writes waited for the busy core to evict its keys, which were the oldest.
#[test]
fn the_other_cores_evict_while_a_script_is_busy() {
    let server = Server::start(TWO, &["--maxmemory", "20mb", "--maxmemory-policy", "volatile-ttl", "--compress-when-full", "no"]);
    let ([here, there], mut client) = ([0, 1].map(|core| key_of(core, 2, "key")), server.client());
    let value = "x".repeat(10_000);
    let mut fill = |tag: &str, count, seconds| {
        (0..count).for_each(|number| ok(&mut client, &format!("SET {{{tag}}}{number} {value} EX {seconds}")));
    };
    fill(&here, 500, 1000);
    fill(&there, 1500, 100_000);
    let _runs = keep_busy(&server, &here);
    fill(&there, 3000, 100_000);
}

/// Regression: two cores replied OOM, although there were keys to evict once the script had ended. With a tier, writers waited for
/// that end.
#[test]
fn a_write_gets_busy_if_a_script_holds_all_evictable_keys() {
    for tier in [&[], harness::EAGER_TIER] {
        write_beside_a_busy_script(&[&["--maxmemory-policy", "allkeys-lru"], tier].concat());
    }
}

fn write_beside_a_busy_script(options: &[&str]) {
    let server = Server::start(TWO, options);
    let ([here, there], mut client) = ([0, 1].map(|core| key_of(core, 2, "key")), server.client());
    ok(&mut client, &format!("SET {here} 1"));
    let _runs = keep_busy(&server, &here);
    ok(&mut client, "CONFIG SET maxmemory 1");
    for line in [format!("SET {here} 2"), format!("SET {there} 2"), format!("MSET {here} 2 {there} 2")] {
        let reply = client.run(&line);
        assert!(is_busy(&reply), "{line}: {reply:?}");
    }
}

/// Regression: PUBLISH and MONITOR wrote the first half of a script's effects to the log. That aborted the node if the script then
/// ran for long or was rolled back.
#[test]
fn a_script_that_others_hear_of_is_logged_once() {
    let slow = "local began = redis.call('time')[2] while math.abs(redis.call('time')[2] - began) < 5000 do end";
    let publishes = format!("redis.call('incr', KEYS[1]) redis.call('publish', 'news', 1) {slow}");
    let leaves = "redis.call('incr', KEYS[1]) redis.call('incr', KEYS[1]) redis.call('incr', ARGV[1])";
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    for program in [ONE, TWO] {
        let mut server = Server::following(program, &["--appendonly", "yes", "--appendfsync", "always"]);
        let (replica, mut monitor) = (Server::following(REDIS, &[]), server.client());
        replica.follow(server.port);
        replica.linked();
        ok(&mut monitor, "MONITOR");
        for script in [leaves, &publishes] {
            let replies = server.client().pipeline(&[vec!["INCR", &here], vec!["EVAL", script, "1", &here, &there]]);
            assert!(!replies.iter().any(Value::is_error), "{replies:?}");
        }
        check_same(&server, &[&replica]);
        server.kill();
        server.start_again();
        assert_eq!(server.client().command(&["GET", &here]).text(), "5");
    }
}

#[test]
fn with_always_a_message_waits_for_the_end_of_its_script() {
    let server = Server::start(ONE, &["--appendonly", "yes", "--appendfsync", "always"]);
    let [mut runs, mut hears] = [(); 2].map(|()| server.client());
    hears.run("SUBSCRIBE news");
    for rest in ["", "for i = 1, 1000000 do end", "redis.log(redis.LOG_WARNING, 'looping') while true do end"] {
        runs.send(&["EVAL", &format!("redis.call('incr', 'a') redis.call('publish', 'news', 1) {rest}"), "0"]);
    }
    assert_eq!([hears.message(), hears.message()].map(|message| message.items()[2].text()), ["1", "1"]);
    server.logs("looping");
    assert_eq!(hears.message_within(Duration::from_millis(100)), None);
}

/// Regression: the shards were lent again before the next turn, so the save never got further.
#[test]
fn a_save_ends_between_scripts_that_hold_all_shards() {
    let server = Server::following(TWO, &[]);
    let mut client = server.client();
    ok(&mut client, "DEBUG POPULATE 20000");
    let script = "redis.call('dbsize') for i = 1, 1000000 do end";
    let ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = Ends(&ended);
        for mut runs in [(); 8].map(|()| server.client()) {
            let ended = &ended;
            scope.spawn(move || {
                while !ended.load(Ordering::SeqCst) {
                    runs.pipeline(&vec![vec!["EVAL", script, "0"]; 4]);
                }
            });
        }
        ok(&mut client, "SAVE");
    });
}

/// Who needs nothing of a script's core does not notice it.
#[test]
fn a_script_without_end_leaves_the_other_core_alone() {
    let server = Server::start(TWO, &["--busy-reply-threshold", "50"]);
    let [mut runs, mut others] = [(); 2].map(|()| server.client());
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    runs.send(&["EVAL", "while true do redis.call('get', KEYS[1]) end", "1", &here]);
    wait_until("others hear BUSY", || others.command(&["GET", &here]).is_error());
    for number in 1..=100 {
        assert_eq!(others.command(&["INCR", &there]).integer(), number);
    }
    assert_eq!(others.run("PING").text(), "PONG");
    ok(&mut others, "SCRIPT KILL");
    assert!(runs.reply().is_error());
    assert!(others.command(&["GET", &here]).is_null());
}

/// A script that had to wait for its keys ran with the rights of the default user.
#[test]
fn a_script_that_has_waited_has_its_users_permissions() {
    for program in [ONE, TWO] {
        let server = Server::start(program, &["--busy-reply-threshold", "60000"]);
        let [mut admin, mut holds] = [(); 2].map(|()| server.client());
        ok(&mut admin, "ACL SETUSER app on nopass ~key +@all");
        // With two cores one of them is on the key's.
        let mut users = [(); 2].map(|()| server.client());
        holds.send(&["EVAL", "redis.log(redis.LOG_WARNING, 'looping') while true do end", "1", "key"]);
        wait_until("the script has the key", || server.log().contains("looping"));
        for user in &mut users {
            ok(user, "AUTH app any");
            user.send(&["EVAL", "return redis.call('set', '{key}secret', 1)", "1", "key"]);
        }
        std::thread::sleep(Duration::from_millis(100));
        ok(&mut admin, "SCRIPT KILL");
        for user in &mut users {
            let reply = user.reply();
            assert!(reply.text().contains("can't access at least one of the keys"), "{program:?}: {reply}");
        }
    }
}

/// The client got no reply at all, and took the next one for the script's.
#[test]
fn a_reply_beyond_the_output_limit_closes_the_client() {
    let server = Server::start(TWO, &["--client-output-buffer-limit", "normal 100kb 0 0"]);
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    for (closed, keys) in (1..).zip(["1", "1", "2"]) {
        let (mut client, mut watches) = (server.client(), [(); 2].map(|()| server.client()));
        client.send(&["EVAL", "return string.rep('x', 1000000)", keys, &here, &there]);
        wait_until("it is closed", || {
            watches[0].info("stats", "client_output_buffer_limit_disconnections") == closed.to_string()
        });
    }
}

#[test]
fn a_script_chooses_who_hears_of_its_writes() {
    let script = "for i, to in ipairs{redis.REPL_ALL, redis.REPL_NONE, redis.REPL_AOF, redis.REPL_REPLICA} do
        redis.set_repl(to) redis.call('mset', ARGV[i], i, ARGV[i] .. 'x', i) end";
    for (program, declared) in [(REDIS, "0"), (ONE, "0"), (TWO, "0"), (TWO, "8 a b c d ax bx cx dx")] {
        let mut server = Server::following(program, &["--appendonly", "yes", "--appendfsync", "always"]);
        let replica = Server::following(REDIS, &[]);
        replica.follow(server.port);
        replica.linked();
        let words: Vec<&str> = ["EVAL", script].into_iter().chain(declared.split(' ')).chain(["a", "b", "c", "d"]).collect();
        assert!(server.client().command(&words).is_null());
        let has =
            |server: &Server| ["a", "b", "c", "d"].map(|key| server.client().run(&format!("EXISTS {key} {key}x")).integer());
        wait_until("the replica has its keys", || has(&replica) == [2, 0, 0, 2]);
        server.kill();
        server.start_again();
        assert_eq!(has(&server), [2, 0, 2, 0], "{program:?}");
    }
}

/// On several cores the script starts again with all keys; it must not have sent any before.
#[test]
fn a_script_migrates_keys() {
    let script = "redis.call('incr', 'a')
        local function migrate(...) return redis.pcall('migrate', '127.0.0.1', ARGV[1], '', 0, 9000, ...) end
        local replies = {migrate('copy', 'keys', 'a'), migrate('keys', 'a'), migrate('keys', 'none')}
        redis.call('select', 3) redis.call('mset', 'b', 2, 'c', 3, 'd', 4)
        replies[4] = migrate('keys', 'b', 'd')
        redis.set_repl(redis.REPL_NONE)
        return {replies, migrate('keys', 'c'), redis.call('dbsize')}";
    for (declared, in_multi) in [("0", false), ("1 a", false), ("4 a b c d", false), ("1 a", true)] {
        let [want, one, two] = [REDIS, ONE, TWO].map(|program| {
            let (mut server, target) = (Server::start(program, &["--appendonly", "yes"]), Server::start(REDIS, &[]));
            let (mut client, port) = (server.client(), target.port.to_string());
            let words: Vec<&str> = ["EVAL", script].into_iter().chain(declared.split(' ')).chain([&*port]).collect();
            let mut seen = Vec::from_iter(in_multi.then(|| client.run("MULTI")));
            seen.push(client.command(&words));
            seen.extend(in_multi.then(|| client.run("EXEC")));
            seen.extend([client.run(&format!("MIGRATE 127.0.0.1 {port} a 0 9000")), client.run("INFO errorstats")]);
            let moved = target.client().run("MGET a b c d");
            assert_eq!(moved.items().iter().map(Value::text).collect::<Vec<_>>(), ["1", "2", "3", "4"], "{program:?}");
            server.kill();
            server.start_again();
            let mut client = server.client();
            seen.extend(["GET a", "SELECT 3", "MGET b c d"].map(|line| client.run(line)));
            seen
        });
        assert_eq!((&one, &two), (&want, &want), "keys {declared}, MULTI {in_multi}");
    }
}

#[test]
fn a_script_that_waits_for_the_target_of_migrate_is_busy() {
    for program in [ONE, TWO] {
        let server = Server::start(program, &["--busy-reply-threshold", "20"]);
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut client, mut other, port) = (server.client(), server.client(), silent.local_addr().unwrap().port());
        ok(&mut client, "SET a 1");
        client.send(&["EVAL", &format!("return redis.call('migrate', '127.0.0.1', {port}, 'a', 0, 60000)"), "1", "a"]);
        let connection = silent.accept().unwrap();
        assert!(other.run("GET a").text().starts_with("BUSY"), "{program:?}");
        assert!(other.run("SCRIPT KILL").text().starts_with("UNKILLABLE"), "{program:?}");
        drop((silent, connection));
        assert!(client.reply().text().starts_with("IOERR"), "{program:?}");
        assert_eq!(other.run("GET a").text(), "1");
    }
}

/// Such a script travels in its pipeline, so it must keep its place however long a key of its slot is locked.
#[test]
fn a_script_that_makes_a_locked_key_stays_ahead_of_its_clients_later_commands() {
    const COUNT: &str = "return {redis.call('incr', ARGV[1] .. 'n'), redis.call('incr', ARGV[1] .. 'locked')}";
    let server = Server::kvcore(3, &["--merge-shards", "no", "--appendonly", "yes"]);
    let mut client = server.client();
    let mut migrating = server.client();
    for core in 0..3 {
        let [tag, beside] = ["queue", "beside"].map(|name| format!("{{{}}}", key_of(core, 3, name)));
        let count = |tag: &str| format!("EVAL \"{COUNT}\" 1 {tag} {tag}");
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        ok(&mut client, &format!("SET {tag}locked 10"));
        migrating.send(&[
            "MIGRATE",
            "127.0.0.1",
            &silent.local_addr().unwrap().port().to_string(),
            &format!("{tag}locked"),
            "0",
            "60000",
        ]);
        let connection = silent.accept().unwrap();
        assert_eq!(client.run(&count(&beside)).items(), [1, 1].map(Value::Integer), "another slot does not wait");
        let lines = [count(&tag), format!("INCRBY {tag}n 100"), count(&beside), count(&tag)];
        let target = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(50));
            drop((silent, connection));
        });
        let replies = client.pipeline(&lines.map(|line| harness::words(&line)));
        target.join().unwrap();
        assert!(migrating.reply().is_error());
        assert_eq!(replies[1].integer(), 101);
        assert_eq!(
            [0, 2, 3].map(|at| replies[at].items()),
            [[1, 11], [2, 2], [102, 12]].map(|pair| pair.map(Value::Integer).to_vec())
        );
    }
}

#[test]
fn scripts_keep_to_their_slots_in_a_cluster() {
    let replies = [REDIS, ONE, TWO].map(|program| {
        let bus = harness::free_port().to_string();
        let options = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-require-full-coverage", "no"];
        let server = Server::start(program, &options);
        let mut client = server.client();
        // Keys b and c are in these slots, a is not.
        ok(&mut client, "CLUSTER ADDSLOTSRANGE 0 10000");
        wait_until("the cluster is up", || !client.run("SET b 0").is_error());
        let mut replies = Vec::new();
        for head in ["", "#!lua\n", "#!lua flags=allow-cross-slot-keys\n"] {
            for calls in
                ["call('incr', 'b') call('incr', 'c')", "call('incr', 'c')", "call('mset', 'b', 1, 'a', 1)", "call('get', 'a')"]
            {
                let script = format!("{head}local call = redis.call {calls}");
                replies.extend(["0", "1"].map(|keys| client.command(&["EVAL", &script, keys, "b"])));
            }
        }
        replies.push(client.run("DBSIZE"));
        replies
    });
    assert_eq!(replies[1], replies[0]);
    assert_eq!(replies[2], replies[0]);
}

const LIBRARY: &str = "#!lua name=shop
    redis.register_function('sell', function(keys, args) return redis.call('decrby', keys[1], args[1]) end)
    redis.register_function{function_name='stock', callback=function(keys) return redis.call('get', keys[1]) end, flags={'no-writes'}}";

fn sells(server: &Server) {
    let mut client = server.client();
    assert_eq!(client.run("FCALL_RO stock 1 apples").text(), "8", "{:?}", server.program);
}

/// Functions are data: they are in both files, go to replicas, old and new, and `redis-cli` saves them.
#[test]
fn functions_go_where_data_goes() {
    for (program, other) in [(ONE, REDIS), (TWO, REDIS), (REDIS, TWO)] {
        let mut server = Server::following(program, &["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
        let [early, late] = [(); 2].map(|()| Server::following(other, &[]));
        early.follow(server.port);
        early.linked();
        let mut client = server.client();
        assert_eq!(client.command(&["FUNCTION", "LOAD", LIBRARY]).text(), "shop");
        ok(&mut client, "SET apples 10");
        assert_eq!(client.run("FCALL sell 1 apples 2").integer(), 8);
        late.follow(server.port);
        check_same(&server, &[&early, &late]);
        [&early, &late].into_iter().for_each(sells);

        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("functions.rdb");
        let status = Command::new("redis-cli")
            .args(["-p", &server.port.to_string(), "--functions-rdb"])
            .arg(&file)
            .output()
            .expect("redis-cli is installed");
        assert!(status.status.success(), "{status:?}");
        let bytes = std::fs::read(&file).expect("the file is there");
        let has = |text: &[u8]| bytes.windows(text.len()).any(|part| part == text);
        assert!(bytes.starts_with(b"REDIS") && has(b"register_function") && !has(b"apples"));

        // By its log, then by a file rewritten, then by a snapshot.
        server.kill();
        server.start_again();
        sells(&server);
        assert!(!server.client().run("BGREWRITEAOF").is_error());
        wait_until("the file is rewritten", || {
            server.info("aof_rewrite_in_progress") == "0" && server.info("aof_rewrite_scheduled") == "0"
        });
        server.kill();
        server.start_again();
        sells(&server);
        let dump = server.client().run("FUNCTION DUMP");
        let mut other = late.client();
        ok(&mut other, "REPLICAOF NO ONE");
        ok(&mut other, "FUNCTION FLUSH");
        assert!(other.run("FCALL_RO stock 1 apples").is_error());
        assert_eq!(other.command(&[b"FUNCTION", b"RESTORE".as_slice(), dump.bytes()]), Value::ok());
        sells(&late);
    }
}

/// What a script keeps of its work does not grow with the number of its runs.
#[test]
fn scripts_leave_nothing_behind() {
    let server = Server::start(TWO, &[]);
    let mut client = server.client();
    let script = "local t = {} for i = 1, 2000 do t[i] = 'text ' .. i .. ARGV[1] end return #t";
    let mut used = || {
        for round in 0..300 {
            assert_eq!(client.command(&["EVAL", script, "0", &round.to_string()]).integer(), 2000);
        }
        client.info("memory", "used_memory_vm_eval").parse::<u64>().expect("a number")
    };
    let first = used();
    std::thread::sleep(Duration::from_millis(100));
    let last = used().min(used()).min(used());
    assert!(last < 3 * first + (4 << 20), "{first} and {last}");
}

#[test]
fn a_script_learns_why_the_cluster_refuses_its_keys() {
    use crate::harness::{Later, Program, free_port, ok, wait_until};
    let replies = [Program::Later(Later::Redis74), Program::Kvcore { cores: 2 }].map(|program| {
        let bus = free_port().to_string();
        let mut options = vec!["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-require-full-coverage", "no"];
        options.extend(matches!(program, Program::Kvcore { .. }).then_some(["--redis-version", "7.4.0"]).into_iter().flatten());
        let server = Server::start(program, &options);
        let mut client = server.client();
        // The keys b and c are in these slots; a is not.
        ok(&mut client, "CLUSTER ADDSLOTSRANGE 0 10000");
        wait_until("the cluster is up", || client.run("CLUSTER INFO").text().contains("cluster_state:ok"));
        ["'mget','b','c'", "'get','a'"].map(|call| client.command(&["EVAL", &format!("return redis.pcall({call})"), "0"]))
    });
    assert!(replies[0].iter().all(Value::is_error));
    assert_eq!(replies[0], replies[1]);
}

/// Loads a library whose function `f` has this body.
fn load_function(client: &mut Client, locals: &str, body: &str) {
    let code = format!("#!lua name=l\n{locals}\nredis.register_function('f', function(keys, args) {body} end)");
    assert_eq!(client.command(&["FUNCTION", "LOAD", "REPLACE", &code]).text(), "l");
}

/// Each core had its own copy of a library's variables, and a call that was run again changed them twice.
#[test]
fn a_library_has_one_state_however_it_changes_it() {
    let counters = [
        ("local n = 0", "n = n + 1 return n"),
        ("local t = {{n = 0}}", "t[1].n = t[1].n + 1 return t[1].n"),
        ("local t = {}", "table.insert(t, 1) return #t"),
        ("local t = {}", "rawset(t, #t + 1, 1) return #t"),
        ("local t = {}", "setmetatable(t, {n = (getmetatable(t) or {n = 0}).n + 1}) return getmetatable(t).n"),
        ("local t", "t = t or {n = 0} t.n = t.n + 1 return t.n"),
        ("local n = 0", "pcall(function() n = n + 1 end) return n"),
        ("local n = 0", "coroutine.wrap(function() n = n + 1 end)() return n"),
        ("local position = ('x'):rep(99):gmatch('()x')", "return position()"),
        ("local n = 0", "redis.call('set', keys[1], 1) n = n + 1 redis.call('set', 'other' .. n, 1) return n"),
        ("local n = 0", "n = n + 1 redis.call('flushdb') return n"),
        ("local function g() end", "setfenv(g, {n = (rawget(getfenv(g), 'n') or 0) + 1}) return getfenv(g).n"),
    ];
    for program in [ONE, THREE] {
        let server = Server::start(program, &["--appendonly", "yes", "--lua-enable-deprecated-api", "yes"]);
        let mut clients = [(); 3].map(|()| server.client());
        for (locals, body) in counters.into_iter().flat_map(|counter| [counter; 2]) {
            load_function(&mut clients[0], locals, body);
            for number in 1..=6 {
                let call = format!("FCALL f 2 key:{number} key:{}", number / 2 * 2);
                let client = &mut clients[number % 3];
                let reply = match number {
                    4 => client.pipeline(&["MULTI", &call, "EXEC"].map(harness::words))[2].items()[0].clone(),
                    _ => client.run(&call),
                };
                assert_eq!(reply, Value::Integer(number as i64), "{body} on {program:?}");
            }
        }
    }
}

#[test]
fn concurrent_calls_get_each_number_of_a_library_once() {
    let server = Server::start(THREE, &[]);
    load_function(&mut server.client(), "local n = 0", "redis.call('incr', keys[1]) n = n + 1 return n");
    let calls = Vec::from_iter((0..200).map(|key| harness::words(&format!("FCALL f 1 {key}"))));
    let mut numbers: Vec<i64> = std::thread::scope(|scope| {
        let threads = [(); 4].map(|()| scope.spawn(|| server.client().pipeline(&calls)));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).map(|reply| reply.integer()).collect()
    });
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=800));
    assert_eq!(server.client().run("GET 7").text(), "4");
}

#[test]
fn a_library_with_only_constants_needs_no_other_core() {
    let server = Server::start(TWO, &["--merge-shards", "no"]);
    let [here, there] = [0, 1].map(|core| key_of(core, 2, "key"));
    let mut client = server.client();
    let body = "if args[1] then error(wrong) end
        local sum, own = 0, {} table.foreach(prices, function(_, price) sum = sum + price own[price] = true end) return sum";
    load_function(&mut client, "local prices, wrong = {1, 2}, {err = 'ERR wrong'}", body);
    assert!(client.run(&format!("FCALL f 1 {there} wrong")).text().starts_with("ERR wrong"));
    let _runs = keep_busy(&server, &here);
    assert_eq!(client.run(&format!("FCALL f 1 {there}")), Value::Integer(3));
}

/// Each core continued a seeded sequence by itself.
#[test]
fn scripts_continue_one_seeded_sequence() {
    let [wanted, found] = [REDIS, THREE].map(|program| {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        client.command(&["EVAL", "math.randomseed(7)", "1", "key"]);
        let draw = "local number = math.random(1000000) redis.call('get', ARGV[1]) return number";
        Vec::from_iter((0..20).map(|key| client.command(&["EVAL", draw, "1", &key.to_string(), &(key / 2).to_string()])))
    });
    assert_eq!(found, wanted);
}
