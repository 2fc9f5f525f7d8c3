//! MEMORY REPORT, LATENCY REPORT and the doctors. `tests/node/status_page.js` stages the causes of latency.

use crate::harness::{Client, Server, Value, ok, wait_until};

fn field(map: &Value, name: &str) -> Value {
    map.field(name).unwrap_or_else(|| panic!("no {name} in {map}"))
}

/// One field of each map in a report's list.
fn column(report: &Value, list: &str, name: &str) -> Vec<String> {
    let shown = |value: Value| match value {
        Value::Integer(number) => number.to_string(),
        _ if value.is_null() => "hidden".to_owned(),
        _ => value.text(),
    };
    field(report, list).items().iter().map(|map| shown(field(map, name))).collect()
}

fn repeat(client: &mut Client, count: usize, line: &str) {
    let requests: Vec<_> = (0..count).map(|id| crate::harness::words(&line.replace('#', &id.to_string()))).collect();
    assert!(!client.pipeline(&requests).iter().any(Value::is_error), "{line}");
}

#[test]
fn the_census_is_the_same_on_any_layout() {
    for (cores, merged) in [(1, "no"), (3, "no"), (3, "yes")] {
        let server = Server::kvcore(cores, &["--merge-shards", merged]);
        let mut client = server.client3();
        assert_eq!(field(&client.run("MEMORY REPORT"), "keys").integer(), 0);
        repeat(&mut client, 6000, &format!("SET shop:page:# {} EX 9999", "x".repeat(200)));
        ok(&mut client, "SELECT 3");
        repeat(&mut client, 2000, "HSET shop:user:#:profile name n");
        client.run("SETRANGE export 20000000 x");
        let report = client.run("MEMORY REPORT");
        assert_eq!(column(&report, "prefixes", "prefix"), ["shop:page:", "shop:user:", ""]);
        assert_eq!(column(&report, "prefixes", "keys"), ["6000", "2000", "1"]);
        assert_eq!(column(&report, "prefixes", "persistent-bytes")[0], "0");
        assert_eq!(column(&report, "types", "type"), ["string", "hash"]);
        assert_eq!(column(&report, "types", "persistent-bytes")[1], column(&report, "types", "bytes")[1]);
        let usage = client.run("MEMORY USAGE export").integer().to_string();
        assert_eq!(["key", "db", "bytes"].map(|name| column(&report, "largest", name).remove(0)), ["export", "3", &usage]);

        let text = client.run("MEMORY DOCTOR").text();
        assert!(text.contains("One key is very large") && text.contains("\"export\"") && text.contains("8001 keys"), "{text}");
        assert!(client.run("EVAL \"return redis.call('memory', 'doctor')\" 0").text().contains("very large"));
        ok(&mut client, "CONFIG SET maxmemory 20mb");
        assert_eq!(column(&client.run("MEMORY REPORT"), "findings", "title")[0], "Keys that never expire fill the memory");
        client.run("DEL export");
        assert!(!client.run("MEMORY DOCTOR").text().contains("very large"));
    }
}

#[test]
fn a_census_reads_nothing_from_the_tier() {
    let dir = tempfile::tempdir().unwrap();
    let options = ["--maxmemory", "8mb", "--tiering-dir", dir.path().to_str().unwrap(), "--tiering-max-bytes", "100mb"];
    let server = Server::kvcore(2, &options);
    let mut client = server.client();
    repeat(&mut client, 1000, "SETRANGE cold:# 20000 x");
    wait_until("values are stored", || client.info("tiering", "tiering_values").parse::<u64>().unwrap() > 500);
    let reads = client.info("tiering", "tiering_reads");
    let report = client.run("MEMORY REPORT");
    assert!(column(&report, "types", "keys") == ["1000"] && field(&report, "bytes").integer() < 12_000_000, "{report}");
    assert_eq!(client.info("tiering", "tiering_reads"), reads);
}

#[test]
fn a_user_learns_only_the_names_of_keys_that_it_may_read() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    admin.command(&["SETRANGE", "secret:a\r\nb", "20000000", "x"]);
    admin.run(&format!("SETRANGE open:{} 9000 x", "k".repeat(5000)));
    let script = "local secret = redis.call('get', 'secret:k') for i = 1, 3e7 do end";
    admin.command(&["EVAL", script, "0"]);
    let mut seen_by = |rules: &str| {
        ok(&mut admin, &format!("ACL SETUSER ann reset on nopass {rules}"));
        let mut client = server.client();
        ok(&mut client, "AUTH ann any");
        repeat(&mut admin, 500, "MGET secret:hot open:hot");
        let lines = ["LATENCY REPORT", "LATENCY DOCTOR", "MEMORY REPORT", "MEMORY DOCTOR"];
        lines.map(|line| client.run(line))
    };
    let [latency, _, memory, doctor] = seen_by("+@all ~*");
    assert!(column(&latency, "hot-keys", "key").contains(&"secret:hot".to_owned()));
    let slow: Vec<_> = field(&latency, "intervals").items().iter().filter_map(|interval| interval.field("slow")).collect();
    assert!(slow.iter().any(|call| texts(call).contains("secret")), "{latency}");
    assert_eq!(column(&memory, "largest", "key"), ["secret:a\r\nb", &format!("open:{}...", "k".repeat(121))]);
    assert!(doctor.text().contains(r#""secret:a\r\nb""#));

    let [latency, _, memory, _] = seen_by("+@all ~open:*");
    assert_eq!(column(&memory, "prefixes", "prefix"), ["hidden", "open:"]);
    assert!(column(&latency, "hot-keys", "key").contains(&"open:hot".to_owned()));
    for rules in ["+@all ~open:*", "+@all %W~*", "+@all ~secret:", "+@all ~* db=1", "+memory|doctor +latency|doctor ~*"] {
        let text: String = seen_by(rules).iter().map(texts).collect();
        assert!(text.contains("One key is very large") && !text.contains("secret"), "{rules}: {text}");
    }
}

/// All strings of a reply.
fn texts(value: &Value) -> String {
    match value {
        Value::Array(items) => items.iter().map(texts).collect(),
        Value::Bulk(_) => value.text(),
        _ => String::new(),
    }
}

#[test]
fn a_hot_key_is_found_on_every_route() {
    let server = Server::kvcore(3, &["--merge-shards", "no", "--slowlog-log-slower-than", "-1"]);
    let mut client = server.client();
    client.run("SADD hot a");
    let core = (0..3).find(|core| client.info("cores", &format!("core{core}")).split(',').any(|part| part == "keys=1")).unwrap();
    for line in ["SCARD hot", "EXISTS a# hot", "SINTERSTORE b# hot", "EVAL \"return redis.call('scard', 'hot')\" 1 c#"] {
        client.run("LATENCY RESET");
        assert!(field(&client.run("LATENCY REPORT"), "hot-keys").items().is_empty());
        repeat(&mut client, 1000, line);
        let report = client.run("LATENCY REPORT");
        assert_eq!(["key", "core"].map(|name| column(&report, "hot-keys", name).remove(0)), ["hot", &core.to_string()], "{line}");
    }
}

#[test]
fn hotkeys_measures_its_own_time() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    ok(&mut client, "HOTKEYS START METRICS 1 CPU");
    assert_eq!(client.info("hotkeys", "hotkeys-tracking-active"), "1");
    wait_until("the counting has taken a millisecond", || {
        repeat(&mut client, 5000, "GET key#");
        client.info("hotkeys", "hotkeys-cmd-cpu-time") != "0"
    });
}
