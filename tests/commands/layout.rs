//! Merged and split shards: clients see no difference, also across a switch.

use crate::harness::busy::key_of;
use crate::harness::following::{TWO, check_same};
use crate::harness::layout::SPLIT;
use crate::harness::{Client, Server, Value, ok, wait_for_bgsave, wait_until, words};
use std::collections::BTreeSet;

fn run_all(client: &mut Client, lines: impl IntoIterator<Item = String>) -> Vec<Value> {
    let replies = client.pipeline(&lines.into_iter().map(|line| words(&line)).collect::<Vec<_>>());
    assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    replies
}

#[test]
fn lasting_entanglement_or_light_traffic_merges_the_shards() {
    let server = Server::kvcore(4, &["--appendonly", "yes", "--merge-shards", "auto"]);
    let mut client = server.client();
    let lmove = format!("LMOVE {} {} LEFT RIGHT", key_of(1, 4, "from"), key_of(2, 4, "to"));
    for (line, count) in [(lmove.as_str(), 200), ("GET key", 1), ("EVAL \"return redis.call('incr', KEYS[1])\" 1 n", 1)] {
        wait_until("the merge", || {
            (0..1000 / count).all(|_| run_all(&mut client, vec![line.to_owned(); count]).len() == count) && server.is_merged()
        });
        wait_until("the split", || !server.is_merged());
    }
}

#[test]
fn a_connection_returns_to_a_first_core_that_has_time() {
    let server = Server::kvcore(4, &[]);
    let mut clients: Vec<Client> = (0..6).map(|_| server.client3()).collect();
    let elsewhere = |client: &mut Client| {
        let info = client.run("INFO cores").text();
        info.lines()
            .filter(|line| line.starts_with("core") && !line.starts_with("core0:") && !line.contains(",connections=0,"))
            .count()
    };
    // Tracking clients are spread, and then stay.
    for client in &mut clients {
        ok(client, "CLIENT TRACKING ON");
    }
    assert!(elsewhere(&mut clients[0]) > 0);
    for client in &mut clients {
        ok(client, "CLIENT TRACKING OFF");
    }
    wait_until("the return", || {
        clients.iter_mut().all(|client| client.run("PING").text() == "PONG") && elsewhere(&mut clients[0]) == 0
    });
}

#[test]
fn only_work_on_several_cores_keys_is_entangled_in_either_layout() {
    let server = Server::kvcore(4, &["--merge-shards", "no", "--appendonly", "yes", "--notify-keyspace-events", "KEA"]);
    let mut listener = server.client();
    listener.run("SUBSCRIBE __keyevent@0__:del");
    let mut client = server.client();
    let [one, other] = [1, 2].map(|core| format!("{{{}}}", key_of(core, 4, "tag")));
    let mut entangled = |lines: &[&str]| {
        let before = server.info_number("kvcore_entangled_requests");
        run_all(&mut client, lines.iter().map(|line| line.replace('#', &one).replace('%', &other)));
        server.info_number("kvcore_entangled_requests") - before
    };
    for _ in 0..2 {
        let script = "EVAL return(redis.call('incr',ARGV[1])) 1 #a #n";
        assert_eq!(entangled(&["SET #a 1", "SET %a 1", "MGET #a %a", "MSET #a 1 #b 2", script, "RENAME #a #b"]), 0);
        assert_eq!(entangled(&["WATCH #a", "MULTI", "INCR #b", "EXEC"]), 0);
        assert_eq!(entangled(&["MSET #a 1 %a 2", "RENAME #a %a", "WATCH #a", "MULTI", "INCR %b", "EXEC"]), 3);
        assert_eq!(entangled(&["EVAL return(redis.call('decr',ARGV[1])) 1 #a %n"]), 1);
        server.switch_layout();
    }
}

#[test]
fn a_script_that_has_strayed_returns_to_its_shard() {
    let server = Server::kvcore(4, &SPLIT);
    let mut client = server.client();
    let [home, away] = [1, 2].map(|core| format!("{{{}}}", key_of(core, 4, "queue")));
    let mut on_all_shards = |tag: &str, runs| {
        let count = || ["alone", "on_all_shards"].map(|kind| server.info_number(&format!("kvcore_transactions_{kind}")));
        let before = count();
        run_all(&mut client, vec![format!("EVAL return(redis.call('incr',unpack(ARGV))) 1 {home} {tag}n"); runs]);
        count() != before
    };
    assert!(on_all_shards(&away, 100));
    assert!(on_all_shards(&home, 40));
    assert!(!on_all_shards(&home, 100));
    assert_eq!([home, away].map(|tag| client.run(&format!("GET {tag}n")).text()), ["140", "100"]);
}

#[test]
fn a_core_is_stalled_by_another_but_not_by_a_blocked_client() {
    let server = Server::kvcore(4, &SPLIT);
    let mut worker = server.client();
    worker.send(&["BLPOP", &key_of(1, 4, "jobs"), "0"]);
    wait_until("a blocked client", || server.info_number("blocked_clients") == 1);
    let before = server.info_number("kvcore_stalled_usec");
    assert_eq!(server.info_number("kvcore_stalled_usec"), before);
    let mut client = server.client();
    let key = key_of(2, 4, "key");
    wait_until("a stall", || {
        client.pipeline(&[["EVAL", "for i = 1, 1e5 do end", "1", &key]; 20].map(Vec::from));
        server.info_number("kvcore_stalled_usec") > before
    });
}

#[test]
fn clients_follow_their_keys() {
    let server = Server::kvcore(3, &["--merge-shards", "no"]);
    let mut writer = server.client();
    let [from, to, early, late, untouched] =
        [(1, "from"), (2, "to"), (1, "early"), (2, "late"), (2, "untouched")].map(|(core, name)| key_of(core, 3, name));
    for _ in 0..3 {
        let mut blocked = [server.client(), server.client()];
        for (count, client) in (1..).zip(&mut blocked) {
            client.send(&["BLMOVE", &from, &to, "LEFT", "RIGHT", "0"]);
            wait_until("a blocked client", || server.info_number("blocked_clients") == count);
        }
        let watchers = [&early, &late, &untouched].map(|key| {
            let mut client = server.client();
            run_all(&mut client, [format!("WATCH {key}"), "MULTI".to_owned(), format!("GET {key}")]);
            client
        });
        let mut cache = server.client3();
        run_all(&mut cache, ["CLIENT TRACKING ON".to_owned(), format!("GET {late}")]);
        writer.run(&format!("INCR {early}"));

        server.switch_layout();

        run_all(&mut writer, [format!("INCR {late}"), format!("RPUSH {from} first second")]);
        assert_eq!(blocked.map(|mut client| client.reply().text()), ["first", "second"]);
        assert_eq!(writer.run(&format!("LLEN {to}")).integer(), 2);
        assert_eq!(watchers.map(|mut client| client.run("EXEC").is_null()), [true, true, false]);
        assert_eq!(cache.message().items()[1].items(), [Value::bulk(&late)]);
        ok(&mut writer, "FLUSHALL");
        assert!(cache.message().items()[1].is_null());
    }
}

#[test]
fn scans_go_on_across_switches() {
    let server = Server::kvcore(3, &["--cluster-enabled", "yes"]);
    let mut client = server.client();
    ok(&mut client, "CLUSTER ADDSLOTSRANGE 0 16383");
    wait_until("the cluster", || client.run("CLUSTER INFO").text().contains("cluster_state:ok"));
    run_all(&mut client, (0..6000).map(|key| format!("SET {}:{key} v", ["key", "{tag}"][key % 2])));
    let slot = client.run("CLUSTER KEYSLOT tag").integer();
    let in_slot = client.run(&format!("CLUSTER COUNTKEYSINSLOT {slot}"));
    for (command, pattern, count) in [("SCAN", "*", 6000), ("SCAN", "{tag}*", 3000), ("CLUSTERSCAN", "*", 6000)] {
        let mut found = BTreeSet::new();
        let mut cursor = None;
        while cursor.as_deref() != Some("0") {
            let reply = client.command(&[command, cursor.as_deref().unwrap_or("0"), "MATCH", pattern, "COUNT", "400"]).items();
            found.extend(reply[1].items().iter().map(Value::text));
            cursor = Some(reply[0].text());
            server.switch_layout();
            assert_eq!(client.run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")), in_slot);
        }
        assert_eq!(found.len(), count, "{command} {pattern}");
    }
}

#[test]
fn indexes_follow_their_keys_and_searches_keep_their_place_in_a_pipeline() {
    let server = Server::kvcore(3, &SPLIT);
    let mut client = server.client();
    for round in 0..4 {
        ok(&mut client, &format!("FT.CREATE index{round} SCHEMA n NUMERIC"));
        server.switch_layout();
        let numbers = 100 * round..100 * (round + 1);
        let count = |index| format!("FT.SEARCH index{index} * LIMIT 0 0");
        let replies = run_all(&mut client, numbers.clone().flat_map(|n| [format!("HSET doc:{n} n {n}"), count(0), count(round)]));
        for (n, replies) in numbers.zip(replies.chunks(3)) {
            assert_eq!([1, 2].map(|at| replies[at].items()[0].integer()), [n + 1; 2]);
        }
    }
    server.switch_layout();
    ok(&mut client, "FT.DROPINDEX index3 DD");
    assert_eq!(client.run("DBSIZE").integer(), 0);
}

#[test]
fn a_restricted_users_script_runs_on_the_shard_of_its_tag() {
    let server = Server::kvcore(4, &SPLIT);
    let mut admin = server.client();
    let tag = format!("{{{}}}", key_of(2, 4, "queue"));
    ok(&mut admin, &format!("ACL SETUSER worker on nopass +@all ~{tag}:job*"));
    let mut worker = server.client();
    ok(&mut worker, "AUTH worker any");
    let transactions =
        || ["alone", "on_lent_keys", "on_all_shards"].map(|kind| server.info_number(&format!("kvcore_transactions_{kind}")));
    let before = transactions();
    let mut count = |name: &str| {
        worker.command(&["EVAL", "return redis.call('incr', ARGV[1])", "1", &format!("{tag}:jobs"), &format!("{tag}:{name}")])
    };
    assert_eq!(count("job:1").integer(), 1);
    assert!(count("secret").is_error());
    assert_eq!(admin.run("ACL LOG").items()[0].field("object"), Some(Value::bulk(format!("{tag}:secret"))));
    ok(&mut admin, &format!("ACL SETUSER worker ~{tag}:secret"));
    assert_eq!(count("secret").integer(), 1);
    assert_eq!(transactions(), before);
}

#[test]
fn a_script_changes_large_values_on_their_shard_and_only_once() {
    let server = Server::kvcore(4, &["--merge-shards", "no", "--appendonly", "yes", "--enable-debug-command", "local"]);
    let mut client = server.client();
    let tag = format!("{{{}}}", key_of(2, 4, "queue"));
    let lines =
        ["RPUSH #wait ?", "ZADD #delayed ? ?", "HSET #jobs ? 0", "XADD #events ? id ?"].map(|line| line.replace('#', &tag));
    run_all(&mut client, (1..=2000).flat_map(|job| lines.iter().map(move |line| line.replace('?', &job.to_string()))));
    let script = "local id = redis.call('lpop', KEYS[1] .. 'wait')
        redis.call('zpopmin', KEYS[1] .. 'delayed')
        redis.call('hincrby', KEYS[1] .. 'jobs', 1, 1)
        redis.call('xadd', KEYS[1] .. 'events', '*', 'id', id)
        redis.call('incr', ARGV[1])
        return id";
    let transactions = || ["alone", "on_all_shards"].map(|kind| server.info_number(&format!("kvcore_transactions_{kind}")));
    let before = transactions();
    for job in ["1", "2"] {
        assert_eq!(client.command(&["EVAL", script, "1", &tag, &format!("{tag}done")]).text(), job);
    }
    assert_eq!(transactions(), before);
    assert_eq!(client.command(&["EVAL", script, "1", &tag, &key_of(1, 4, "done")]).text(), "3");
    assert_ne!(transactions(), before);
    let counts = ["LLEN #wait", "ZCARD #delayed", "HINCRBY #jobs 1 0", "XLEN #events"].map(|line| line.replace('#', &tag));
    for _ in 0..2 {
        assert_eq!(counts.each_ref().map(|line| client.run(line).integer()), [1997, 1997, 3, 2003]);
        ok(&mut client, "DEBUG LOADAOF");
    }
}

#[test]
fn a_rolled_back_script_leaves_no_trace_in_a_save_or_on_a_replica() {
    let server = Server::following(TWO, &["--merge-shards", "no", "--maxmemory-policy", "volatile-random"]);
    let replica = Server::following(TWO, &[]);
    replica.follow(server.port);
    replica.linked();
    let mut client = server.client();
    let tag = format!("{{{}}}", key_of(1, 2, "queue"));
    run_all(&mut client, (0..2000).flat_map(|job| [format!("RPUSH {tag}wait {job}"), format!("HSET {tag}jobs {job} 0")]));
    run_all(&mut client, (0..2000).map(|key| format!("SET cached:{key} {key:02000} EX 9999")));
    let saved = server.digest();
    ok(&mut client, "CONFIG SET rdb-key-save-delay 3000");
    assert!(!client.run("BGSAVE").is_error());
    wait_until("the save", || server.info("current_save_keys_processed") != "0");
    ok(&mut client, "CONFIG SET maxmemory 4mb compress-when-full no");
    wait_until("an eviction", || server.info_number("evicted_keys") > 0);
    for job in 0..20 {
        // Each is a new script, which is not yet known to leave its shard.
        let script = format!(
            "local id = redis.call('lpop', KEYS[1] .. 'wait')
            redis.call('hincrby', KEYS[1] .. 'jobs', id, 1)
            redis.call('set', ARGV[1], {job})
            return id + redis.call('hget', KEYS[1] .. 'jobs', id)"
        );
        assert_eq!(client.command(&["EVAL", &script, "1", &tag, &key_of(0, 2, "last")]).integer(), job + 1);
    }
    assert_eq!(server.info("rdb_bgsave_in_progress"), "1");
    ok(&mut client, "CONFIG SET maxmemory 0");
    wait_for_bgsave(&mut client);
    check_same(&server, &[&replica]);
    ok(&mut client, "DEBUG RELOAD NOSAVE");
    assert_eq!(server.digest(), saved);
}

#[test]
fn pipelined_reads_of_a_cursor_get_its_pages_in_order() {
    let server = Server::kvcore(3, &SPLIT);
    let mut client = server.client();
    ok(&mut client, "FT.CREATE index SCHEMA n NUMERIC");
    run_all(&mut client, (0..30).map(|n| format!("HSET doc:{n} n {n}")));
    let cursor = client.run("FT.AGGREGATE index * LOAD 1 @n SORTBY 2 @n ASC MAX 30 WITHCURSOR COUNT 1").items()[1].integer();
    for (n, page) in (1..).zip(run_all(&mut client, vec![format!("FT.CURSOR READ index {cursor}"); 20])) {
        assert_eq!(page.items()[0].items()[1].items()[1].text(), n.to_string());
    }
}
