//! `INFO userstats`, and the doctors' findings that name a user.

use crate::harness::busy::key_of;
use crate::harness::following::{TWO, caught_up};
use crate::harness::{Client, Server, Value, encode, ok, wait_until, words};

/// One core, split shards and merged ones.
pub(crate) fn layouts(extra: &[&str]) -> impl Iterator<Item = Server> {
    [(1, "no"), (3, "no"), (3, "yes")].into_iter().map(move |(cores, merged)| {
        Server::kvcore(cores, &[&["--merge-shards", merged, "--redis-version", "7.4.0"], extra].concat())
    })
}

/// Makes a user with the password `secret` and all permissions but those that `rules` take away, and logs in as that user.
pub(crate) fn tenant(server: &Server, name: &str, rules: &str) -> Client {
    ok(&mut server.client(), &format!("ACL SETUSER {name} on >secret ~* &* +@all {rules}"));
    let mut client = server.client();
    ok(&mut client, &format!("AUTH {name} secret"));
    client
}

fn figures<const N: usize>(admin: &mut Client, user: &str, names: [&str; N]) -> [u64; N] {
    let line = admin.info("userstats", &format!("userstat_{user}"));
    names.map(|name| {
        let value = line.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        value.unwrap_or_else(|| panic!("no {name} in {line}")).parse().unwrap()
    })
}

fn repeat(client: &mut Client, count: usize, line: &str) -> Vec<Value> {
    let requests: Vec<_> = (0..count).map(|id| words(&line.replace('#', &id.to_string()))).collect();
    requests.chunks(200).flat_map(|chunk| client.pipeline(chunk)).collect()
}

#[test]
fn each_command_counts_for_its_user_on_any_route() {
    for server in layouts(&[]) {
        let mut admin = server.client();
        let mut clients = [("a", 1), ("b", 2)].map(|(name, times)| (name, times, tenant(&server, name, "-keys")));
        ok(&mut admin, "CONFIG RESETSTAT");
        std::thread::scope(|scope| {
            for (name, times, client) in &mut clients {
                scope.spawn(move || {
                    for _ in 0..*times {
                        repeat(client, 300, &format!("SET {name}:# value"));
                        repeat(client, 20, &format!("LPUSH {name}:# wrong-type"));
                        repeat(client, 20, &format!("MGET {name}:# {name}:1# {name}:2#"));
                        repeat(client, 10, &format!("RENAME {name}:10# {name}:other:#"));
                        for id in 0..10 {
                            let lines =
                                ["MULTI".to_owned(), format!("INCR {name}{id}"), format!("GET {name}:{id}"), "EXEC".to_owned()];
                            client.pipeline(&lines.map(|line| words(&line)));
                            client.run(&format!("EVAL \"return redis.call('get', KEYS[1])\" 1 {name}:{id}"));
                            // It has to begin again if the shards are split.
                            client.run(&format!("EVAL \"redis.call('get', KEYS[1]) return redis.call('dbsize')\" 1 {name}:{id}"));
                        }
                        assert!(client.run("KEYS *").is_error() && client.run("NOSUCH").is_error());
                        client.run("PING");
                    }
                });
            }
        });
        for (name, times, _) in &clients {
            let [commands, errors, connections, usec, added] =
                figures(&mut admin, name, ["commands", "errors", "connections", "usec", "data_added"]);
            assert_eq!([commands, errors, connections], [times * (350 + 10 * (4 + 2 + 3) + 1), times * 22, 1], "{name}");
            assert!(usec > 0 && added > 300 * 10, "{usec} {added}");
        }
        assert_eq!(figures(&mut admin, "default", ["errors", "data_added"]), [0, 0]);
        ok(&mut admin, "CONFIG RESETSTAT");
        assert_eq!(figures(&mut admin, "b", ["commands", "net_in", "connections"]), [0, 0, 1]);
    }
}

#[test]
fn a_pipeline_is_divided_where_its_user_changes() {
    for server in layouts(&[]) {
        let mut admin = server.client();
        ok(&mut admin, "ACL SETUSER a on >secret ~* +@all");
        ok(&mut admin, "ACL SETUSER b on >secret ~* +@all");
        let set = format!("SET key {}", "x".repeat(100));
        let of_a = ["AUTH a secret", &set, "GET key", "AUTH b wrong"].map(words);
        let of_b = ["AUTH b secret", "GET key", "GET key", "GET none"].map(words);
        let mut client = server.client();
        let replies = client.pipeline(&[&of_a[..], &of_b, &["RESET", "GET key"].map(words)].concat());
        let sent = |requests: &[Vec<Vec<u8>>]| requests.iter().map(|request| encode(request).len() as u64).sum::<u64>();
        let names = ["commands", "errors", "net_in", "net_out", "logins", "connections"];
        let error_bytes = replies[3].text().len() as u64 + 3;
        assert_eq!(figures(&mut admin, "a", names), [4, 1, sent(&of_a), 5 + 5 + 108 + error_bytes, 1, 0]);
        assert_eq!(figures(&mut admin, "b", names), [4, 0, sent(&of_b), 5 + 2 * 108 + 5, 1, 0]);
    }
}

#[test]
fn a_blocked_command_counts_for_the_user_that_has_waited() {
    for server in layouts(&[]) {
        let mut admin = server.client();
        let mut worker = tenant(&server, "worker", "");
        let mut producer = tenant(&server, "producer", "");
        for key in (0..3).map(|core| key_of(core, 3, "jobs")) {
            worker.send(&["BLPOP", &key, "0"]);
            wait_until("it blocks", || admin.info("clients", "blocked_clients") == "1");
            producer.run(&format!("LPUSH {key} job"));
            assert_eq!(worker.reply().items().len(), 2);
        }
        assert!(worker.run("BLPOP none 0.01").is_null());
        assert_eq!(["worker", "producer"].map(|user| figures(&mut admin, user, ["commands"])), [[5], [4]]);
    }
}

#[test]
fn the_primary_s_stream_and_strangers_count_for_nobody() {
    let primary = Server::following(TWO, &[]);
    let replica = Server::following(TWO, &[]);
    replica.follow(primary.port);
    replica.linked();
    repeat(&mut primary.client(), 1000, "SET key:# value");
    caught_up(&primary, &[&replica]);
    let mut admin = replica.client();
    assert_eq!(figures(&mut admin, "default", ["data_added"]), [0]);
    ok(&mut admin, "CONFIG SET requirepass secret");
    ok(&mut admin, "CONFIG RESETSTAT");
    let mut stranger = replica.client();
    assert!(stranger.run("GET key").is_error() && stranger.run("AUTH wrong").is_error());
    assert_eq!(figures(&mut admin, "default", ["errors", "logins"]), [0, 0]);
}

#[test]
fn names_stay_text_and_are_shown_only_to_those_who_may_list_users() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    let mut odd = tenant(&server, r#""a:b,c=\"\xff%#""#, "-@admin");
    assert_eq!(figures(&mut admin, "a%3Ab%2Cc%3D%22%FF%25%23", ["commands"]), [1]);
    let own = odd.run("INFO all").text();
    assert!(own.matches("userstat_").count() == 1 && own.contains("userstats_scope:own\r\n"), "{own}");
    assert!(!admin.run("INFO").text().contains("userstat"));
}

#[test]
fn deleted_users_go_and_many_are_listed_only_on_request() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    repeat(&mut admin, 600, "ACL SETUSER user# on >secret");
    let mut proxy = server.client();
    for _ in 0..2 {
        repeat(&mut proxy, 600, "AUTH user# secret");
    }
    assert_eq!(admin.run("INFO all").text().matches("userstat_").count(), 500);
    assert_eq!(admin.info("all", "userstats_left_out"), "101");
    assert_eq!(admin.run("INFO userstats").text().matches(":commands=2,").count(), 600);
    admin.run("ACL DELUSER user7");
    assert_eq!(admin.find_info("userstats", "userstat_user7"), None);
    drop(tenant(&server, "user7", ""));
    ok(&mut admin, "ACL SETUSER user8 +get");
    assert_eq!(["user7", "user8"].map(|user| figures(&mut admin, user, ["commands"])), [[1], [2]]);
}

/// One tenant once evicted 4,974 of another's 5,000 sessions, and nothing named it.
#[test]
fn the_doctors_name_the_tenant_that_evicts_another_s_sessions() {
    for (server, policy) in
        layouts(&["--maxmemory", "12mb", "--compress-when-full", "no"]).zip(["allkeys-lru", "volatile-lru", "allkeys-random"])
    {
        let mut admin = server.client();
        ok(&mut admin, &format!("CONFIG SET maxmemory-policy {policy}"));
        let mut shop = tenant(&server, "shop", "-@admin");
        let mut reports = tenant(&server, "reports", "-@admin");
        let session = format!("SET session:# {} EX 3600", "s".repeat(1000));
        repeat(&mut shop, 5000, &session);
        assert!(!admin.run("MEMORY DOCTOR").text().contains("evicted"));
        for part in 0..10 {
            repeat(&mut reports, 100, &format!("SET report:{part}:# {}", "r".repeat(12_000)));
            // The victim writes more bytes, in more commands.
            repeat(&mut shop, 1500, &session.replace('#', "busy"));
        }
        if admin.info("stats", "evicted_keys") == "0" {
            // The tests' tiered mode stores the values instead.
            assert_ne!(admin.info("tiering", "tiering_values"), "0");
            continue;
        }
        for doctor in ["LATENCY DOCTOR", "MEMORY DOCTOR"] {
            let text = admin.run(doctor).text();
            assert!(text.contains("One user's writes have evicted keys. The user \"reports\" added "), "{policy}: {text}");
        }
        let text = shop.run("MEMORY DOCTOR").text();
        assert!(text.contains("Another user added ") && !text.contains("\"reports\""), "{text}");
        admin.run("ACL DELUSER reports");
        assert!(admin.run("LATENCY DOCTOR").text().contains("The user \"reports\""));
    }
}

#[test]
fn the_doctor_names_the_user_behind_a_surge() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    let mut crawler = tenant(&server, "crawler", "");
    admin.run("SETRANGE page 1000000 x");
    assert!(!admin.run("LATENCY DOCTOR").text().contains("surged"));
    wait_until("the doctor names it", || {
        repeat(&mut crawler, 40, "GET page");
        admin.run("LATENCY DOCTOR").text().contains("One user's load has surged. The user \"crawler\" ")
    });
}
