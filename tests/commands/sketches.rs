//! Filters, sketches, vector sets and the rate limiter as the node runs them: directives, memory, users, files and replicas.

use crate::harness::following::{ONE, THREE, TWO, caught_up};
use crate::harness::layout::SPLIT;
use crate::harness::{Client, Server, Value, ok, wait_until, words};

fn write(client: &mut Client, lines: &str) {
    let commands: Vec<_> = lines.split(';').map(|line| words(line.trim())).collect();
    client.pipeline(&commands).iter().for_each(|reply| assert!(!reply.is_error(), "{lines}: {reply}"));
}

#[test]
fn directives_shape_new_filters() {
    let [primary, replica] = [TWO, ONE].map(|program| Server::following(program, &[]));
    replica.follow(primary.port);
    replica.linked();
    let mut client = primary.client();
    ok(&mut client, "CONFIG SET bf-error-rate 1e-4 bf-initial-size 500 bf-expansion-factor 3");
    ok(&mut client, "CONFIG SET cf-initial-size 64 cf-bucket-size 4 cf-max-iterations 7 cf-expansion-factor 2");
    write(&mut client, "BF.RESERVE bf 0.0001 500 EXPANSION 3; CF.RESERVE cf 64 BUCKETSIZE 4 MAXITERATIONS 7 EXPANSION 2");
    for kind in ["bf", "cf"] {
        write(&mut client, &format!("{kind}.ADD {kind} a; {kind}.ADD {kind}-implied a"));
        caught_up(&primary, &[&replica]);
        for server in [&primary, &replica] {
            assert_eq!(server.client().run(&format!("DUMP {kind}-implied")), client.run(&format!("DUMP {kind}")));
        }
    }
    ok(&mut client, "CONFIG SET cf-max-expansions 1");
    assert!(client.run("CF.ADD cf b").is_error());
    ["0", "1", "nan", "x"].iter().for_each(|rate| assert!(client.run(&format!("CONFIG SET bf-error-rate {rate}")).is_error()));
}

#[test]
fn a_reservation_beyond_maxmemory_is_refused_and_evicts_nothing() {
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
        let mut client = server.client();
        ok(&mut client, "BF.RESERVE fits 0.01 10000000");
        for line in [
            "BF.RESERVE k 0.001 100000000",
            "BF.INSERT k CAPACITY 100000000 ITEMS a",
            "CF.RESERVE k 200000000",
            "CF.INSERT k CAPACITY 200000000 ITEMS a",
            "CMS.INITBYDIM k 10000000 5",
            "CMS.INITBYPROB k 0.0000001 0.01",
            "TOPK.RESERVE k 10 10000000 5 0.9",
        ] {
            assert!(client.run(line).is_error(), "{line}");
        }
        assert_eq!(client.run("KEYS *").items(), [Value::bulk("fits")]);
    }
}

#[test]
fn reservations_follow_a_changed_maxmemory() {
    const SCRIPT: &str = "return redis.pcall('BF.RESERVE', ARGV[1], 0.001, 100000000)";
    for cores in [1, 3] {
        let server = Server::kvcore(cores, &[]);
        let mut client = server.client();
        for (limit, expected) in [("100mb", "OOM the value"), ("0", "OK"), ("100mb", "OOM the value")] {
            ok(&mut client, &format!("CONFIG SET maxmemory {limit}"));
            for key in ["a", "b", "c", "d"] {
                let reserve = vec!["BF.RESERVE", key, "0.001", "100000000"];
                for commands in [
                    vec![reserve.clone()],
                    vec![vec!["MULTI"], vec!["EXISTS", "a", "b", "c", "d"], reserve, vec!["EXEC"]],
                    vec![vec!["EVAL", SCRIPT, "4", "a", "b", "c", "d", key]],
                    vec![vec!["EVAL", SCRIPT, "0", key]],
                ] {
                    let reply = client.pipeline(&commands).pop().expect("a reply");
                    assert!(reply.to_string().contains(expected), "{cores} cores, {limit}, {commands:?}: {reply}");
                    ok(&mut client, "FLUSHALL SYNC");
                }
            }
        }
    }
}

#[test]
fn a_script_adds_to_a_huge_filter_on_one_shard_and_is_rolled_back_if_it_needs_more() {
    let server = Server::kvcore(3, &SPLIT);
    let mut client = server.client();
    for kind in ["BF", "CF"] {
        write(&mut client, &format!("{kind}.INSERT {kind} CAPACITY 50000000 ITEMS a; CONFIG RESETSTAT"));
        let mut takes_all_shards = |item: &str, then: &str| {
            let script = format!("local added = redis.call('{kind}.ADD', KEYS[1] .. '', '{item}') {then} return added");
            assert_eq!(client.command(&["EVAL", &script, "1", kind]), Value::Integer(1));
            // Which of these a restarted script raises depends on its client's core.
            ["kvcore_transactions_alone", "kvcore_transactions_on_all_shards"].iter().any(|name| server.info_number(name) > 0)
        };
        assert!(!takes_all_shards("b", ""));
        assert!(takes_all_shards("c", "redis.call('MGET', 'a', 'b', 'c', 'd')"));
    }
    assert_eq!(client.run("CF.COUNT CF c"), Value::Integer(1));
}

#[test]
fn categories_and_key_patterns_apply() {
    let server = Server::kvcore(2, &["--loadmodule", "/usr/lib/redis/modules/redisbloom.so"]);
    let mut client = server.client();
    write(&mut client, "CMS.INITBYDIM secret 9 2; ACL SETUSER u on >p ~own* %R~shown +@bloom +@cms +@tdigest +vadd; AUTH u p");
    write(&mut client, "BF.EXISTS shown a; BF.ADD own-bf a; CMS.INITBYDIM own 9 2; VADD own-set VALUES 1 1 a");
    for line in [
        "BF.ADD shown a",
        "TDIGEST.CREATE shown",
        "CF.ADD own-cf a",
        "VCARD own-set",
        "CMS.MERGE own 1 secret",
        "TDIGEST.MERGE own-td 1 secret",
    ] {
        assert!(client.run(line).text().starts_with("NOPERM"), "{line}");
    }
}

fn add(client: &mut Client, numbers: std::ops::Range<u32>) {
    for n in numbers {
        let (item, x, y) = (n * n % 97, n % 13, n % 17);
        let lines = format!(
            "BF.ADD bf {n}; BF.ADD huge {n}; CF.ADD cf {n}; CF.DEL cf {item}; CMS.INCRBY cms {item} 2; CMS.MERGE sum 2 sum cms;
            TOPK.INCRBY top {item} 3; TDIGEST.ADD td {item} 0.{n}; TDIGEST.QUANTILE td 0.5; TDIGEST.MERGE all 1 td;
            VADD set REDUCE 2 VALUES 3 1 {x} {y} {n} SETATTR [{n}]; VREM set {item}; CL.THROTTLE limit 99 1 9999"
        );
        write(client, &lines);
    }
}

#[test]
fn replicas_and_files_end_with_the_values_of_the_primary() {
    for (program, preamble) in [(ONE, "yes"), (THREE, "no")] {
        let mut primary = Server::following(program, &["--appendonly", "yes", "--aof-use-rdb-preamble", preamble]);
        let (replica, mut client) = (Server::following(TWO, &[]), primary.client());
        write(&mut client, "BF.RESERVE huge 0.01 2000000; CF.RESERVE cf 64; CMS.INITBYDIM cms 20 3; CMS.INITBYDIM sum 20 3");
        write(&mut client, "TOPK.RESERVE top 5; TDIGEST.CREATE td COMPRESSION 10");
        add(&mut client, 0..150);
        replica.follow(primary.port);
        replica.linked();
        write(&mut client, "BGREWRITEAOF");
        add(&mut client, 150..300);
        wait_until("no rewrite runs", || {
            ["scheduled", "in_progress"].iter().all(|is| primary.info(&format!("aof_rewrite_{is}")) == "0")
        });
        caught_up(&primary, &[&replica]);
        let reads = ["DEBUG DIGEST", "TOPK.LIST top WITHCOUNT", "TDIGEST.QUANTILE all 0.1 0.9", "VSIM set ELE 299 WITHSCORES"];
        let shown = |server: &Server| server.client().pipeline(&reads.map(words));
        let expected = shown(&primary);
        assert!(!expected.iter().any(Value::is_error), "{expected:?}");
        assert_eq!(shown(&replica), expected);
        primary.kill();
        primary.start_again();
        assert_eq!(shown(&primary), expected);
    }
}
