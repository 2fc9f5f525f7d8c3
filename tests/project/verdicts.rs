//! What the probes and the status page say, beside what clients really get; and the page's events and certificates.

use crate::harness::certificates::Certificates;
use crate::harness::clusters::{self, address, gather, replicate};
use crate::harness::following::{FOLLOWING, ONE, TWO};
use crate::harness::http::{basic, get};
use crate::harness::{Server, free_port, make_directory, ok, wait_until};
use crate::metrics_port::{node, probes};
use std::io::Write;
use std::net::TcpStream;
use std::process::Command;

const WELL: &str = "All is well";

/// The text of a section, without its tags.
fn section(page: &str, id: &str) -> String {
    let (_, rest) = page.split_once(&format!("id=\"{id}\"")).unwrap_or_else(|| panic!("no {id} in {page}"));
    let inside = rest.split("</section>").next().unwrap_or_default();
    inside
        .split('<')
        .filter_map(|piece| Some(piece.split_once('>')?.1))
        .filter(|text| !text.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

#[track_caller]
fn shows(port: u16, id: &str, words: &str) {
    wait_until(&format!("{id} shows {words:?}"), || section(&get(port, "/", &[]).body, id).contains(words));
}

/// The same, with "Show keys and values".
#[track_caller]
fn shows_with_names(port: u16, id: &str, words: &[&str]) {
    wait_until(&format!("{id} shows {words:?}"), || {
        let text = section(&get(port, "/page/update?keys=yes", &[]).body, id);
        words.iter().all(|words| text.contains(words))
    });
}

/// Waits until SET gets `code`. The probe for writes and the page have to say so, and the node stays ready without a role.
#[track_caller]
fn refuses(server: &Server, port: u16, code: &str, title: &str) {
    wait_until(&format!("SET gets {code}"), || {
        let reply = server.client().run("SET key value");
        reply.is_error() && reply.text().starts_with(code)
    });
    let probe = get(port, "/readyz?role=primary", &[]);
    assert_eq!((probe.status, probe.body), (503, format!("{title}. Clients get {code}.\n")));
    assert_eq!(probes(port), [true, true, false, false]);
    let verdict = section(&get(port, "/", &[]).body, "verdict");
    assert!(verdict.matches(title).count() == 1 && !verdict.contains(WELL), "{verdict}");
}

#[track_caller]
fn admits(server: &Server, port: u16) {
    wait_until("SET works", || !server.client().run("SET key value").is_error());
    assert_eq!(probes(port), [true, true, true, false]);
    assert!(!section(&get(port, "/", &[]).body, "verdict").contains("rites get"));
}

/// Reads a key until the server ends. Without replies, the socket's buffers keep a core at work while the sender waits for a CPU.
fn heat(server: &Server, key: &str) {
    let mut socket = TcpStream::connect(("127.0.0.1", server.port)).expect("a connection");
    socket.write_all(b"CLIENT REPLY OFF\r\n").expect("sent");
    let requests = format!("GET {key}\r\n").repeat(100_000);
    std::thread::spawn(move || while socket.write_all(requests.as_bytes()).is_ok() {});
}

fn cluster_node(extra: &[&str]) -> (Server, u16) {
    let port = free_port();
    (clusters::lone(TWO, &[FOLLOWING, &["--metrics-port", &port.to_string()], extra].concat()), port)
}

#[test]
fn memory_is_full_under_each_policy_that_finds_no_key() {
    let (server, port) = node(&[]);
    for policy in ["noeviction", "volatile-lru", "volatile-ttl", "volatile-random", "allkeys-lfu"] {
        ok(&mut server.client(), &format!("CONFIG SET maxmemory 1 maxmemory-policy {policy}"));
        refuses(&server, port, "OOM", "Memory is full");
        ok(&mut server.client(), "CONFIG SET maxmemory 0");
        admits(&server, port);
    }
}

#[test]
fn a_full_cache_is_well() {
    let (server, port) = node(&["--maxmemory", "5mb", "--maxmemory-policy", "allkeys-lru", "--compress-when-full", "no"]);
    let mut client = server.client();
    (0..50).for_each(|key| assert!(!client.run(&format!("SETRANGE {key} 200000 x")).is_error()));
    assert!(server.info_number("evicted_keys") > 0);
    assert_eq!(probes(port), [true, true, true, false]);
    shows(port, "verdict", WELL);
}

#[test]
fn a_replica_that_ignores_maxmemory_is_not_full() {
    let (primary, (replica, port)) = (Server::following(ONE, &[]), node(&[]));
    replica.follow(primary.port);
    replica.linked();
    shows(port, "verdict", WELL);
    ok(&mut replica.client(), "CONFIG SET maxmemory 1");
    assert_eq!(probes(port), [true, true, false, true]);
    assert!(!get(port, "/", &[]).body.contains("Memory is full"));
}

#[test]
fn one_replica_of_two_is_too_few() {
    let ((primary, port), replica) = (node(&["--min-replicas-to-write", "2"]), Server::following(ONE, &[]));
    replica.follow(primary.port);
    replica.linked();
    refuses(&primary, port, "NOREPLICAS", "Too few replicas are up to date");
    ok(&mut primary.client(), "CONFIG SET min-replicas-to-write 1");
    admits(&primary, port);
}

#[test]
fn a_primary_without_its_sentinels_is_fenced() {
    let (server, port) = node(&["--sentinel-fencing", "yes"]);
    refuses(&server, port, "NOREPLICAS", "The primary is fenced");
    ok(&mut server.client(), "CONFIG SET sentinel-fencing no");
    admits(&server, port);
}

#[test]
fn a_failed_save_refuses_writes_and_stays_among_the_events() {
    let (server, port) = node(&["--save", "3600 1"]);
    let obstacle = server.dir.path().join("dump.rdb");
    make_directory(&obstacle);
    assert!(server.client().run("SAVE").is_error());
    shows(port, "persistence", "Last save none since the start");
    server.client().run("BGSAVE");
    refuses(&server, port, "MISCONF", "The node cannot write its files");
    std::fs::remove_dir(obstacle).expect("removed");
    wait_until("a save succeeds", || !server.client().run("SAVE").is_error());
    admits(&server, port);
    shows(port, "events", "A save has failed. Error moving temp DB file");
    shows(port, "events", "A save has succeeded again.");
}

#[test]
fn a_script_shows_with_and_without_busy_replies() {
    for threshold in ["10", "0"] {
        let (server, port) = node(&["--busy-reply-threshold", threshold]);
        let mut looping = server.client();
        looping.send(&["EVAL", "while true do end", "1", "key"]);
        if threshold == "0" {
            shows(port, "verdict", "The node is paused or busy");
        } else {
            shows(port, "verdict", "The node is busy with a script");
            refuses(&server, port, "BUSY", "The node is busy with a script");
        }
        ok(&mut server.client(), "SCRIPT KILL");
        admits(&server, port);
    }
}

#[test]
fn an_endless_script_is_named_with_a_remedy_that_works() {
    let (mut server, port) = node(&["--busy-reply-threshold", "10"]);
    let mut client = server.client();
    let library = "#!lua name=shop\nredis.register_function('spin', function() while true do end end)";
    assert!(!client.command(&["FUNCTION", "LOAD", library]).is_error());
    client.send(&["FCALL", "spin", "0"]);
    shows_with_names(port, "verdict", &["busy with a script", "spin", "so FUNCTION KILL ends it"]);
    ok(&mut server.client(), "FUNCTION KILL");

    let mut writer = server.client();
    writer.send(&["EVAL", "redis.call('set', 'secret', 1) while true do end", "0"]);
    shows_with_names(port, "verdict", &["busy with a script", "'secret'", "cannot be killed", "SHUTDOWN NOSAVE"]);
    let page = get(port, "/", &[]).body;
    let verdict = section(&page, "verdict");
    assert!(verdict.contains("Show keys and values") && !verdict.contains("secret") && !verdict.contains("KILL"), "{verdict}");
    client = server.client();
    client.send(&["SHUTDOWN", "NOSAVE"]);
    assert_eq!(server.wait_for_exit(), Some(0));
}

#[test]
fn a_slower_command_does_not_hide_a_slow_script() {
    let (server, port) = node(&[]);
    let mut client = server.client();
    client.command(&["EVAL", "local began = os.clock() while os.clock() - began < 0.25 do end", "0"]);
    ok(&mut client, "DEBUG SLEEP 1");
    shows_with_names(port, "verdict", &["A slow script", "local began", "A slow command"]);
}

#[test]
fn a_hot_key_brings_a_core_to_its_limit() {
    let (server, port) = node(&["--merge-shards", "no"]);
    let is_on_first_core = |key: &String| {
        ok(&mut server.client(), &format!("SET {key} 1"));
        server.client().info("cores", "core0").starts_with("keys=1,")
    };
    let key = (0..100).map(|number| format!("hot:{number}")).find(is_on_first_core).expect("a key of the first core");
    heat(&server, &key);
    shows_with_names(port, "verdict", &["One key is hot", &key, "Core 0 has it", "A core is at its limit", "Look for a hot key"]);
}

#[test]
fn a_node_of_one_core_knows_how_busy_it_is() {
    let server = Server::following(ONE, &[]);
    heat(&server, "hot");
    wait_until("the key is hot", || server.client().run("LATENCY DOCTOR").text().contains("One key is hot"));
}

#[test]
fn a_primary_misses_a_replica_until_another_takes_its_place() {
    let (primary, port) = node(&[]);
    for _ in 0..2 {
        let mut replica = Server::following(ONE, &[]);
        replica.follow(primary.port);
        shows(port, "replication", "online");
        assert_eq!(primary.info("kvcore_lost_replica0"), "");
        replica.kill();
        shows(port, "verdict", &format!("A replica is missing {} disconnected", address(&replica)));
    }
    ok(&mut primary.client(), "CONFIG RESETSTAT");
    shows(port, "verdict", WELL);
}

#[test]
fn a_replica_says_why_its_link_is_down() {
    let mut primary = Server::following(ONE, &["--requirepass", "secret"]);
    let (replica, port) = node(&[]);
    replica.follow(primary.port);
    shows_with_names(port, "verdict", &["The link to the primary is down", "NOAUTH", "Set masterauth"]);
    ok(&mut replica.client(), "CONFIG SET masterauth wrong");
    shows_with_names(port, "verdict", &["The link to the primary is down", "WRONGPASS", "Check masterauth"]);
    ok(&mut replica.client(), "CONFIG SET masterauth secret");
    shows(port, "verdict", WELL);
    primary.kill();
    shows_with_names(port, "verdict", &["The link to the primary is down", "Connection refused", "Start the primary"]);
}

#[test]
fn the_error_of_a_link_does_not_repeat_the_password() {
    let primary = Server::following(ONE, &["--rename-command", "AUTH", "OTHER"]);
    let replica = Server::following(ONE, &["--masterauth", "secret"]);
    replica.follow(primary.port);
    wait_until("the login fails", || replica.info("kvcore_master_link_error") == "Unable to AUTH to MASTER: -ERR");
}

#[test]
fn the_bars_of_an_empty_node_are_empty() {
    let (_server, port) = node(&["--maxmemory", "200mb"]);
    let page = get(port, "/", &[]).body;
    let (_, rest) = page.split_once("id=\"memory\"").expect("the section");
    let bars = rest.split("</table>").next().unwrap_or_default().split("<rect width=\"").skip(1);
    let percents: Vec<f64> = bars.filter_map(|bar| bar.split_once('%')?.0.parse().ok()).collect();
    assert!(percents.len() == 9 && percents.iter().all(|percent| *percent < 20.0), "{percents:?}");
}

#[test]
fn a_restart_keeps_the_age_of_the_snapshot() {
    let (mut server, port) = node(&[]);
    ok(&mut server.client(), "SAVE");
    let saved = server.info_number("kvcore_snapshot_time");
    wait_until("a second has passed", || server.info_number("server_time_usec") / 1_000_000 > saved);
    server.kill();
    server.start_again();
    assert!((1..=saved).contains(&server.info_number("kvcore_snapshot_time")));
    shows(port, "persistence", "s ago");
}

#[test]
fn names_are_shown_with_escapes_and_whole_characters() {
    let (server, port) = node(&["--slowlog-log-slower-than", "0"]);
    let long = format!("a{}", "ж".repeat(100));
    for key in [&b"id:\xff\x00"[..], long.as_bytes()] {
        assert!(!server.client().command(&[&b"SET"[..], key, b"1"]).is_error());
    }
    ok(&mut server.client(), "CONFIG SET slowlog-log-slower-than -1");
    for id in ["data", "slow"] {
        shows_with_names(port, id, &[r"id:\xff\x00", "жж..."]);
    }
    assert!(!get(port, "/page/update?keys=yes", &[]).body.contains('\u{fffd}'));
}

#[test]
fn a_pause_and_a_lack_of_connections_show_on_the_page() {
    let (server, port) = node(&[]);
    let mut client = server.client();
    ok(&mut client, "CLIENT PAUSE 600000 WRITE");
    shows(port, "verdict", "Writes are paused");
    ok(&mut client, "CONFIG SET maxclients 1");
    shows(port, "verdict", "No connection is left");
}

#[test]
fn a_cluster_s_node_is_ready_for_a_role_while_it_serves_its_slots() {
    let ((first, of_first), (second, of_second)) = (cluster_node(&[]), cluster_node(&[]));
    refuses(&first, of_first, "CLUSTERDOWN", "The cluster is down");
    gather(&[&first, &second]);
    admits(&first, of_first);
    refuses(&second, of_second, "MOVED", "The node has no slots");
    replicate(&second, &first);
    wait_until("the replica is ready", || probes(of_second) == [true, true, false, true]);
    shows(of_second, "verdict", WELL);

    [&first, &second].iter().for_each(|node| _ = node.client().run("CLUSTER DELSLOTS 0"));
    refuses(&first, of_first, "CLUSTERDOWN", "The cluster is down");
    wait_until("the replica serves no reads", || probes(of_second) == [true, true, false, false]);
    ok(&mut second.client(), "CONFIG SET cluster-allow-reads-when-down yes");
    wait_until("the replica serves reads", || probes(of_second) == [true, true, false, true]);
    ok(&mut first.client(), "CONFIG SET cluster-require-full-coverage no");
    admits(&first, of_first);
    shows(of_first, "verdict", "Some slots have no working primary");
}

#[test]
fn each_node_of_a_cluster_tells_of_a_failover() {
    let [(old, of_old), (new, of_new), (other, of_other)] = [(); 3].map(|()| cluster_node(&[]));
    gather(&[&old, &new, &other]);
    replicate(&new, &old);
    ok(&mut new.client(), "CLUSTER FAILOVER TAKEOVER");
    let (old, new) = (address(&old), address(&new));
    shows(of_new, "events", &format!("Failover: this node has taken over the slots of {old}."));
    shows(of_old, "events", &format!("The node has become a replica of {new}. It was a primary."));
    shows(of_other, "events", &format!("The node {new} has taken over the slots of {old}."));
}

#[test]
fn synchronizations_and_a_failover_are_events_on_both_sides() {
    let ((mut old, of_old), (new, of_new)) = (node(&[]), node(&[]));
    let (at_old, at_new) = (address(&old), address(&new));
    new.follow(old.port);
    shows(of_old, "events", &format!("A full synchronization of the replica {at_new} has begun."));
    shows(of_old, "events", &format!("The replica {at_new} is online."));
    shows(of_new, "events", &format!("The full synchronization from {at_old} has succeeded."));
    ok(&mut old.client(), "FAILOVER");
    shows(of_old, "events", "The failover has succeeded.");
    shows(of_old, "events", &format!("The node has become a replica of {at_new}. It was a primary."));
    shows(of_new, "events", &format!("The node has become a primary. It was a replica of {at_old}."));
    shows(of_new, "events", &format!("The replica {at_old} is online."));
    old.kill();
    shows(of_new, "events", &format!("The replica {at_old} has disconnected."));
    shows(of_new, "verdict", "A replica is missing");

    ok(&mut new.client(), "ACL SETUSER nobody on >word");
    assert!(!section(&get(of_new, "/", &[&basic("nobody:word")]).body, "events").contains(&at_old));
}

#[test]
fn the_page_shows_tls_and_judges_the_certificates() {
    let (made, port) = (Certificates::new(), free_port());
    let (server, tls_port) = made.server(ONE, &["--metrics-port", &port.to_string(), "--tls-auth-clients", "no"]);
    let page = || {
        let mut command = Command::new("sh");
        let script = r#"printf 'GET / HTTP/1.0\r\n\r\n' | openssl s_client -quiet -connect "$0""#;
        let output = command.args(["-c", script, &format!("127.0.0.1:{port}")]).output().expect("it runs");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let tls = section(&page(), "tls");
    assert!(tls.contains(&format!("TLS port {tls_port} Plain port {}", server.port)) && tls.contains("server valid"), "{tls}");
    assert!(section(&page(), "verdict").starts_with(WELL));
    for (days, verdict) in [(3, "A certificate expires soon"), (0, "A certificate has expired")] {
        let name = format!("days{days}");
        made.issue(&name, "ca", "rsa:2048", &format!("-days {days}"));
        let [certificate, key] = ["crt", "key"].map(|kind| made.path(&format!("{name}.{kind}")));
        ok(&mut server.client(), &format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key}"));
        wait_until(verdict, || section(&page(), "verdict").starts_with(&format!("{verdict} This concerns: server")));
    }
}
