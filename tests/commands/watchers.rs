//! What MONITOR, SLOWLOG, CLIENT INFO and the statistics show of scripts, failed calls and blocked clients, and how waits end.

use crate::harness::following::{ONE, TWO};
use crate::harness::{Client, Later, Program, Server, ok, wait_until};
use std::collections::BTreeSet;

/// The lines about commands and errors, without times, and without INFO, which is polled.
fn statistics(client: &mut Client) -> BTreeSet<String> {
    let text = client.run("INFO commandstats errorstats").text();
    let untimed = |line: &str| line.split(',').filter(|field| !field.starts_with("usec")).collect::<Vec<_>>().join(",");
    text.lines().filter(|line| line.contains("stat_") && !line.starts_with("cmdstat_info")).map(untimed).collect()
}

#[test]
fn scripts_and_failed_calls_are_seen_as_in_redis() {
    let unknown = format!("EVALSHA {} 1 a", "0".repeat(40));
    let script = "EVAL \"redis.call('incr',KEYS[1]) redis.call('ping') return redis.pcall('lpop','b')\" 1 a";
    let lines = [
        "EVAL return{err='word'} 0",
        &unknown,
        "FCALL none 0",
        "EVAL return( 0",
        "GET",
        script,
        "MULTI",
        &unknown,
        script,
        "SET b 1",
        script,
        "EXEC",
    ];
    let seen = [Program::Redis, ONE, TWO].map(|program| {
        let server = Server::start(program, &["--slowlog-log-slower-than", "0"]);
        let (mut monitor, mut client) = (server.client(), server.client());
        ok(&mut monitor, "MONITOR");
        ok(&mut client, "CONFIG RESETSTAT");
        ok(&mut client, "SLOWLOG RESET");
        lines.iter().for_each(|line| _ = client.run(line));
        let commands = std::iter::repeat_with(|| monitor.message().text().split_once("] ").expect("a line").1.to_owned());
        let shown: Vec<String> = commands.take_while(|command| command != "\"EXEC\"").collect();
        let slow: Vec<_> = client.run("SLOWLOG GET 100").items().iter().map(|entry| entry.items()[3].to_string()).collect();
        (shown, slow, statistics(&mut client))
    });
    assert_eq!(seen[0], seen[1]);
    assert_eq!(seen[0], seen[2]);
}

#[test]
fn later_servers_count_a_blocked_call_when_it_ends() {
    let seen = [Program::Later(Later::Redis74), ONE, TWO].map(|program| {
        let version: &[&str] = if matches!(program, Program::Later(_)) { &[] } else { &["--redis-version", "7.4.0"] };
        let server = Server::start(program, version);
        let (mut admin, mut worker, mut seen) = (server.client(), server.client(), Vec::new());
        let id = worker.run("CLIENT ID").to_string().replace(|c: char| !c.is_ascii_digit(), "");
        ok(&mut admin, "CONFIG RESETSTAT");
        let (timeout, error) = (format!("CLIENT UNBLOCK {id}"), format!("CLIENT UNBLOCK {id} ERROR"));
        let cases: [(&[&str], &[&str]); 7] = [
            (&["BLPOP", "a", "0"], &["RPUSH a x"]),
            (&["BLPOP", "b", "0"], &["RPUSH b x"]),
            (&["BLMOVE", "a", "b", "LEFT", "LEFT", "0"], &["RPUSH a x"]),
            (&["BLPOP", "a", "0"], &[&timeout]),
            (&["BLPOP", "a", "0"], &[&error]),
            (&["WAIT", "1", "0"], &[&timeout]),
            (&["BLPOP", "a", "0"], &["ACL SETUSER default -blpop", "RPUSH a x"]),
        ];
        for (blocking, ending) in cases {
            worker.send(blocking);
            wait_until("it blocks", || admin.info("clients", "blocked_clients") == "1");
            ending.iter().for_each(|line| _ = admin.run(line));
            seen.push((worker.reply(), statistics(&mut admin), admin.info("persistence", "rdb_changes_since_last_save")));
        }
        seen
    });
    for own in &seen[1..] {
        seen[0].iter().zip(own).for_each(|(expected, own)| assert_eq!(expected, own));
    }
}

/// Regression: the client waited for ever.
#[test]
fn a_wait_for_the_log_ends_when_the_log_is_turned_off() {
    let server = Server::kvcore(2, &["--appendonly", "yes", "--appendfsync", "no"]);
    let (mut admin, mut writer) = (server.client(), server.client());
    ok(&mut writer, "SET a 1");
    writer.send(&["WAITAOF", "1", "0", "0"]);
    wait_until("it blocks", || admin.info("clients", "blocked_clients") == "1");
    ok(&mut admin, "CONFIG SET appendonly no");
    assert_eq!(writer.reply().text(), "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
}

#[test]
fn the_count_of_evicted_scripts_can_be_reset() {
    let server = Server::kvcore(2, &[]);
    let mut client = server.client();
    (0..501).for_each(|number| _ = client.command(&["EVAL", &format!("return {number}"), "0"]));
    assert_eq!(client.info("stats", "evicted_scripts"), "1");
    ok(&mut client, "CONFIG RESETSTAT");
    assert_eq!(client.info("stats", "evicted_scripts"), "0");
}

#[test]
fn the_slow_log_hides_the_names_of_users_since_7_4() {
    for (version, is_shown) in [("7.0.15", true), ("7.4.0", false)] {
        let server = Server::kvcore(1, &["--redis-version", version, "--slowlog-log-slower-than", "0"]);
        let mut client = server.client();
        ["ACL GETUSER ann", "ACL DELUSER ann"].into_iter().for_each(|line| _ = client.run(line));
        assert_eq!(client.run("SLOWLOG GET").to_string().contains("ann"), is_shown, "{version}");
    }
}

#[test]
fn a_client_s_line_has_the_fields_of_the_version() {
    for (version, watch, end) in
        [("7.0.15", false, "resp=2"), ("7.2.0", false, "lib-name= lib-ver="), ("7.4.0", true, "lib-ver=")]
    {
        let server = Server::kvcore(2, &["--redis-version", version]);
        let mut client = server.client();
        ok(&mut client, "WATCH a b a");
        let line = client.run("CLIENT INFO").text();
        assert!(line.contains(" multi=-1 watch=2 ") == watch && line.trim_end().ends_with(end), "{version}: {line}");
    }
}
