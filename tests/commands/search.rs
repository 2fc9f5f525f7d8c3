//! Search as the node runs it: permissions, settings, time and memory limits, and what clients and operators are told.

use crate::harness::{Client, Server, Value, free_port, http, ok, wait_until, words};

const CREATE: &str = "FT.CREATE idx PREFIX 1 doc: SCHEMA title TEXT n NUMERIC";

fn write_documents(client: &mut Client, numbers: std::ops::Range<usize>) {
    let write = |n: usize| words(&format!("HSET doc:{n} n {n} title \"word{n} {}\"", "common ".repeat(1 + n % 5)));
    let writes: Vec<_> = numbers.map(write).collect();
    writes.chunks(500).for_each(|part| assert!(!client.pipeline(part).iter().any(Value::is_error)));
}

fn indexed(cores: usize, documents: usize, extra: &[&str]) -> (Server, Client) {
    let server = Server::kvcore(cores, extra);
    let mut client = server.client();
    write_documents(&mut client, 0..documents);
    ok(&mut client, CREATE);
    (server, client)
}

#[track_caller]
fn count(client: &mut Client, query: &str) -> i64 {
    let reply = client.run(&format!("FT.SEARCH idx \"{query}\" LIMIT 0 0"));
    reply.items().first().unwrap_or(&reply).integer()
}

#[track_caller]
fn refuses(client: &mut Client, line: &str, words: &str) {
    let reply = client.run(line);
    assert!(reply.is_error() && reply.text().contains(words), "{line}: {reply}");
}

fn in_script(line: &str) -> String {
    format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {line}")
}

#[test]
fn replies_are_the_same_on_any_cores_and_in_transactions_and_scripts() {
    let lines = [
        "FT.SEARCH idx \"common|word7*\" WITHSCORES LIMIT 3 40",
        "FT.AGGREGATE idx common LOAD 1 @n APPLY @n%7 AS rest GROUPBY 1 @rest REDUCE AVG 1 @n AS mean",
    ];
    let replies = [1, 2, 5].map(|cores| {
        let (_server, mut client) = indexed(cores, 3000, &[]);
        lines.map(|line| {
            let reply = client.run(line);
            assert!(reply.items().len() > 7, "{reply}");
            assert_eq!(client.run(&in_script(line)), reply);
            assert_eq!(client.pipeline(&["MULTI", line, "EXEC"].map(words))[2].items()[0], reply);
            reply
        })
    });
    assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
}

#[test]
fn a_user_searches_only_keys_that_it_may_read() {
    for cores in [1, 3] {
        let (server, mut admin) = indexed(cores, 10, &[]);
        for (rules, may_search) in [
            ("+@all ~doc:*", true),
            ("+@search +eval +select %R~*", true),
            ("+@all ~doc:", false),
            ("+@all ~doc:1*", false),
            ("+@all %W~doc:*", false),
            ("+@all ~* db=1", false),
            ("+@all ~* -@search", false),
            ("+@all ~* -ft.config|set", true),
            ("+@all ~other:* \"(+get ~*)\"", false),
        ] {
            ok(&mut admin, &format!("ACL SETUSER ann reset on nopass {rules}"));
            let mut ann = server.client();
            ok(&mut ann, "AUTH ann any");
            ok(&mut ann, if rules.contains("db=1") { "SELECT 1" } else { "SELECT 0" });
            for line in ["FT.SEARCH idx *", "FT.AGGREGATE idx * LOAD *", &in_script("FT.SEARCH idx *")] {
                assert_eq!(!ann.run(line).is_error(), may_search, "{rules}: {line}");
            }
        }
        ok(&mut admin, "ACL SETUSER ann reset on nopass +@all %R~* -ft.config|set");
        ok(&mut admin, "AUTH ann any");
        refuses(&mut admin, "FT.CONFIG SET TIMEOUT 1", "NOPERM");
        refuses(&mut admin, "FT.DROPINDEX idx DD", "NOPERM");
        assert_eq!(count(&mut admin, "*"), 10);
    }
}

#[test]
fn dropping_documents_is_seen_by_watchers_and_subscribers() {
    let (server, mut client) = indexed(3, 5, &["--notify-keyspace-events", "Eg"]);
    let (mut watcher, mut subscriber) = (server.client(), server.client());
    ok(&mut client, "SET other stays");
    ok(&mut watcher, "WATCH doc:3");
    subscriber.run("SUBSCRIBE __keyevent@0__:del");
    ok(&mut client, "FT.DROPINDEX idx DD");
    assert_eq!(client.run("DBSIZE").integer(), 1);
    assert!(watcher.pipeline(&["MULTI", "PING", "EXEC"].map(words))[2].is_null());
    assert!((0..5).all(|_| subscriber.message().items()[2].text().starts_with("doc:")));
}

#[test]
fn a_node_starts_without_building_its_indexes() {
    for (cores, appendonly) in [(1, "no"), (3, "yes")] {
        let (mut server, mut client) = indexed(cores, 50, &["--search-build-indexes", "no", "--appendonly", appendonly]);
        ok(&mut client, "SAVE");
        server.kill();
        server.start_again();
        let mut client = server.client();
        for documents in [51, 52] {
            write_documents(&mut client, 50..documents);
            for line in ["FT.SEARCH idx *", &in_script("FT.AGGREGATE idx *"), "FT.DROPINDEX idx DD"] {
                refuses(&mut client, line, "search-build-indexes");
            }
            assert!(!client.run("FT.INFO idx").is_error());
            assert_eq!(client.info("search", "search_total_num_docs_in_indexes"), "0");
            ok(&mut client, "CONFIG SET search-build-indexes yes");
            wait_until("the backfill ends", || {
                client.info("search", "search_total_num_docs_in_indexes") == documents.to_string()
            });
            assert_eq!(count(&mut client, "common"), documents as i64);
            ok(&mut client, "CONFIG SET search-build-indexes no");
        }
    }
}

#[test]
fn settings_limit_queries() {
    let (_server, mut client) = indexed(2, 30_000, &[]);
    assert_eq!(count(&mut client, "word*"), 200);
    ok(&mut client, "FT.CONFIG SET MAXEXPANSIONS 7");
    assert_eq!(client.run("CONFIG GET search-max-prefix-expansions").items()[1].text(), "7");
    assert_eq!(count(&mut client, "word*"), 7);
    ok(&mut client, "CONFIG SET search-min-prefix 5");
    assert_eq!(count(&mut client, "word*"), 0);
    ok(&mut client, "CONFIG SET search-default-dialect 2");
    assert_eq!(count(&mut client, "@n<5"), 5);
    let cursor = "FT.AGGREGATE idx @n<5 LOAD 1 @n WITHCURSOR COUNT 1";
    for (setting, line) in [
        ("search-max-search-results 5", "FT.SEARCH idx * LIMIT 0 6"),
        ("search-timeout 1", "FT.AGGREGATE idx * LOAD * GROUPBY 1 @title SORTBY 1 @title"),
        ("search-max-aggregate-results 5", "FT.AGGREGATE idx @n<9 LIMIT 0 6"),
    ] {
        assert!(!client.run(line).is_error(), "{line}");
        ok(&mut client, &format!("CONFIG SET {setting}"));
        assert!(client.run(line).is_error() && client.run(&in_script(line)).is_error(), "{setting}");
        ok(&mut client, "CONFIG SET search-timeout 0");
    }
    for policy in ["return", "return-strict", "RETURN_STRICT"] {
        ok(&mut client, &format!("CONFIG SET search-on-timeout {policy}"));
        let groups = client.run("FT.AGGREGATE idx * TIMEOUT 1 LOAD * GROUPBY 1 @title LIMIT 0 1").items()[0].integer();
        assert!((0..30_000).contains(&groups), "a part of the groups");
    }
    ok(&mut client, "CONFIG SET search-index-cursor-limit 1 search-cursor-max-idle 1");
    (0..2).for_each(|_| wait_until("the last cursor expires", || !client.run(cursor).is_error()));
    ok(&mut client, "CONFIG SET search-index-cursor-limit 0");
    assert!(client.run(cursor).is_error());
}

#[test]
fn a_backfill_waits_for_memory_and_shows_its_progress() {
    let port = free_port();
    let server = Server::kvcore(2, &["--metrics-port", &port.to_string()]);
    let mut client = server.client();
    write_documents(&mut client, 0..60_000);
    let before = server.info_number("used_memory");
    ok(&mut client, &format!("CONFIG SET maxmemory {}", before + (1 << 20)));
    ok(&mut client, CREATE);
    refuses(&mut client, "FT.SEARCH idx common", "OOM");
    assert_eq!(client.run("FT.INFO idx").field("indexing"), Some(Value::Integer(1)));
    assert!(http::get(port, "/", &[]).body.contains("An index is being built"));
    ok(&mut client, "CONFIG SET maxmemory 0");
    wait_until("it is built", || http::get(port, "/metrics", &[]).body.contains("kvcore_index_documents{index=\"idx\"} 60000"));
    assert!(server.info_number("used_memory") > before + (2 << 20));
    ok(&mut client, "FT.DROPINDEX idx");
    wait_until("its memory is free", || server.info_number("used_memory") < before + (1 << 20));
}

#[test]
fn evicted_and_expired_keys_are_not_found() {
    let (server, mut client) = indexed(2, 0, &["--maxmemory-policy", "allkeys-lru", "--enable-debug-command", "yes"]);
    ok(&mut client, &format!("CONFIG SET maxmemory {}", server.info_number("used_memory") + (4 << 20)));
    write_documents(&mut client, 0..50_000);
    ok(&mut client, "CONFIG SET maxmemory 0");
    let kept = client.run("DBSIZE").integer();
    assert!((3000..40_000).contains(&kept), "{kept}");
    assert_eq!(count(&mut client, "common"), kept);
    ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    client.pipeline(&["HSET doc:brief title common", "PEXPIRE doc:brief 20"].map(words));
    wait_until("it expires", || count(&mut client, "common") == kept);
    assert_eq!(client.run("DBSIZE").integer(), kept + 1);
}

#[test]
fn clients_find_the_modules_that_they_look_for() {
    let server = Server::kvcore(2, &["--loadmodule", "/usr/lib/redis/modules/redisearch.so"]);
    server.logs("search is built in");
    let mut client = server.client();
    let names: Vec<_> = client.run("MODULE LIST").items().iter().filter_map(|module| module.field("name")).collect();
    assert_eq!(names, ["ReJSON", "search", "bf", "timeseries", "vectorset", "redis-cell"].map(Value::bulk));
    assert!(client.run("INFO modules").text().contains("\r\nmodule:name=ReJSON,ver=80800,"));
    assert!(client.run("COMMAND LIST FILTERBY MODULE search").items().contains(&Value::bulk("ft.search")));
    ok(&mut client, r#"FT.CREATE "a,b=\r\nrole:x" SCHEMA t TAG"#);
    assert!(client.info("search", "search_index0").starts_with("name=a%2Cb%3D%0D%0Arole:x,documents=0,"));
}

/// Regression: FT.DEL ignored its index, and deleted any key.
#[test]
fn ft_del_deletes_only_documents_of_its_index() {
    let (_server, mut client) = indexed(3, 5, &["--merge-shards", "no"]);
    ok(&mut client, "FT.ALIASADD alias idx");
    ok(&mut client, "FT.CREATE large PREFIX 1 doc: FILTER @n>2 SCHEMA n NUMERIC");
    client.pipeline(&["RPUSH doc:list a", "HSET other n 1"].map(words));
    refuses(&mut client, "FT.DEL missing doc:0", "missing: no such index");
    refuses(&mut client, "FT.DEL idx doc:0 doc:1", "syntax error");
    for line in ["FT.DEL idx doc:list", "FT.DEL idx other", "FT.DEL large doc:0", "FT.DEL idx doc:missing"] {
        assert_eq!(client.run(line), Value::Integer(0), "{line}");
    }
    let replies = client.pipeline(&["SELECT 1", "HSET doc:0 n 1", "FT.DEL idx doc:0", "SELECT 0"].map(words));
    assert_eq!(replies[2], Value::Integer(0));
    assert_eq!(client.run("DBSIZE"), Value::Integer(7));

    assert_eq!(client.run("FT.DEL alias doc:0 DD"), Value::Integer(1));
    assert_eq!(client.run(&in_script("FT.DEL idx doc:1")), Value::Integer(1));
    let transaction =
        ["MULTI", "RENAME doc:2 doc:moved", "FT.DEL idx doc:moved", "FT.DEL large doc:3", "FT.DEL idx other", "EXEC"];
    assert_eq!(client.pipeline(&transaction.map(words))[5].items()[1..], [1, 1, 0].map(Value::Integer));
    assert_eq!(count(&mut client, "*"), 1);
    assert_eq!(client.run("DBSIZE"), Value::Integer(3));
}
