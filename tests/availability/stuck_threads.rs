//! A thread that is late for a while goes on afterwards, and one that stands still is named everywhere.

use crate::harness::delay::{Delay, threads};
use crate::harness::following::{REDIS, TWO, check_same};
use crate::harness::sentinels::Watched;
use crate::harness::{EAGER_TIER, Random, Server, Value, free_port, http, ok, wait_until};
use std::time::{Duration, Instant};

/// Longer than the timer after which glommio preempts its tasks.
const LATENESS: Duration = Duration::from_millis(110);

/// A node with all kinds of threads.
struct Node {
    server: Server,
    metrics_port: u16,
}

impl Node {
    fn start(backend: &str) -> Node {
        let metrics_port = free_port();
        let own = ["--io-backend", backend, "--appendonly", "yes", "--metrics-port", &metrics_port.to_string()];
        Node { server: Server::following(TWO, &[&own, EAGER_TIER].concat()), metrics_port }
    }

    fn get(&self, path: &str) -> http::Answer {
        http::get(self.metrics_port, path, &[])
    }

    /// The probes have this status and name the thread, as the log and the page do.
    #[track_caller]
    fn check_named(&self, name: &str, status: u16) {
        let words = format!("The thread {name} is stuck");
        self.server.logs(&words);
        for (path, status) in [("/healthz", status), ("/readyz", status), ("/page/update", 200)] {
            let answer = self.get(path);
            assert!(answer.status == status && answer.body.contains(&words), "{name}, {path}: {answer:?}");
        }
    }

    #[track_caller]
    fn check_recovered(&self, name: &str) {
        self.server.logs(&format!("The thread {name} makes progress again."));
        wait_until("no thread is stuck", || self.server.info("kvcore_stuck_threads") == "0");
        assert_eq!(self.get("/healthz").body, "alive\n");
    }
}

/// A primary and its replica, which finds it by name.
fn pair(backend: &str) -> [Node; 2] {
    let [primary, replica] = [(); 2].map(|()| Node::start(backend));
    ok(&mut replica.server.client(), &format!("REPLICAOF localhost {}", primary.server.port));
    replica.server.linked();
    // Without io_uring, the first sync starts a thread.
    let mut client = primary.server.client();
    ok(&mut client, "MSET a 1 b 2 c 3 d 4");
    assert_eq!(client.run("WAITAOF 1 1 0"), Value::Array(vec![Value::Integer(1); 2]));
    [primary, replica]
}

fn is_named_in(info: &str, name: &str) -> bool {
    info.lines().any(|line| line.starts_with("kvcore_stuck_thread") && line.contains(&format!(":name={name},seconds=")))
}

/// Regression: glommio parked the peers thread for good, with runnable tasks, once a system call had returned after its timer for
/// preemption. The replica then ignored its primary, and INFO hung.
fn delay_each_thread(backend: &str) {
    let nodes = pair(backend);
    let [primary, replica] = nodes.each_ref().map(|node| &node.server);
    let mut names = threads(primary);
    names.retain(|name, _| threads(replica).contains_key(name));
    assert!(["kvcore-0", "kvcore-peers", "kvcore-coord", "resolver"].iter().all(|name| names.contains_key(*name)), "{names:?}");
    let mut sent = 0;
    for name in names.keys() {
        let mut writer = primary.client();
        let mut pollers = [primary, replica].map(Server::client);
        let delays = [primary, replica].map(|server| Delay::new(server, name, LATENESS));
        let end = Instant::now() + Duration::from_millis(if name == "kvcore-peers" { 4000 } else { 700 });
        let mut rounds = 0;
        while Instant::now() < end {
            writer.send(&["INCR", "counter"]);
            for poller in &mut pollers {
                poller.send(&["INFO", "replication"]);
                poller.send(&[if rounds == 0 { "BGSAVE" } else { "PING" }]);
            }
            rounds += 1;
            std::thread::sleep(LATENESS / 4);
        }
        drop(delays);
        for _ in 0..rounds {
            sent += 1;
            assert_eq!(writer.reply(), Value::Integer(sent), "{name}");
            for poller in &mut pollers {
                assert!(poller.reply().text().contains("role:"), "{name}");
                poller.reply();
            }
        }
        check_same(primary, &[replica]);
        for node in &nodes {
            wait_until(&format!("the save ends after {name} was late"), || node.server.info("rdb_bgsave_in_progress") == "0");
            wait_until(&format!("the node is ready after {name} was late"), || node.get("/readyz").status == 200);
        }
    }
}

#[test]
fn each_thread_goes_on_after_late_system_calls_with_io_uring() {
    delay_each_thread("io_uring");
}

#[test]
fn each_thread_goes_on_after_late_system_calls_with_epoll() {
    delay_each_thread("epoll");
}

fn stop_the_loops(backend: &str) {
    let [primary, replica] = pair(backend);
    for name in ["kvcore-peers", "kvcore-1", "kvcore-0"] {
        wait_until("only the primary and the asker are connected", || replica.server.info_number("connected_clients") <= 2);
        // Connections go to the core that has the fewest, so one of these is on a core that runs.
        let mut clients = [(); 6].map(|()| replica.server.client());
        for client in &mut clients {
            client.run("PING");
        }
        let delay = Delay::endless(&replica.server, name);
        ok(&mut primary.server.client(), &format!("MSET a {name} b {name} c {name} d {name}"));
        for client in &mut clients {
            client.send(&["INFO", "all"]);
        }
        let mut info = None;
        wait_until("an INFO answers that was sent before the thread counted as stuck", || {
            info = clients.iter_mut().find_map(|client| client.message_within(Duration::from_millis(1)));
            info.is_some()
        });
        let info = info.expect("an answer").text();
        assert!(is_named_in(&info, name), "{info}");
        assert_eq!(info.contains("master_link_status:down"), name == "kvcore-peers", "{info}");
        assert_eq!(info.contains("\ncore1:"), name != "kvcore-1", "{info}");
        replica.check_named(name, 503);
        // Only the first core accepts connections.
        if name != "kvcore-0" {
            for mut client in [(); 8].map(|()| replica.server.client()) {
                assert!(is_named_in(&client.run("INFO").text(), name));
            }
            let metrics = replica.get("/metrics").body;
            assert!(metrics.contains(&format!("kvcore_stuck_thread_seconds{{thread=\"{name}\"}}")), "{metrics}");
            assert_eq!(metrics.contains("redis_commands_processed_total"), name == "kvcore-peers", "{metrics}");
        }
        drop(delay);
        replica.check_recovered(name);
        check_same(&primary.server, &[&replica.server]);
    }
    assert!(!primary.server.log().contains("is stuck"), "{}", primary.server.log());
}

#[test]
fn a_stuck_loop_is_named_and_info_answers_with_io_uring() {
    stop_the_loops("io_uring");
}

#[test]
fn a_stuck_loop_is_named_and_info_answers_with_epoll() {
    stop_the_loops("epoll");
}

/// Without io_uring a node has the most threads.
#[test]
fn other_threads_are_named_only_when_they_have_work() {
    let node = Node::start("epoll");
    let server = &node.server;
    let mut client = server.client();
    let mut random = Random::new(1);
    let element = |_| (0..12).flat_map(|_| random.next().to_le_bytes()).collect();
    let words: Vec<Vec<u8>> = [b"RPUSH".to_vec(), b"list".to_vec()].into_iter().chain((0..20_000).map(element)).collect();
    client.command(&words);
    let payload = client.run("DUMP list").bytes().to_vec();
    client.run("WAITAOF 1 0 0");
    let check_info = |name| assert!(is_named_in(&server.client().run("INFO server").text(), name), "{name}");

    let worker = Delay::endless(server, "kvcore-worker");
    let names = ["kvcore-coord", "kvcore-sync", "kvcore-tier", "resolver", "signals"];
    let delays = names.map(|name| Delay::endless(server, name));
    ok(&mut client, &format!("SET list {}", "long".repeat(1000)));
    ok(&mut client, &format!("SET cold {}", "long".repeat(1000)));
    client.run("BGSAVE");
    let mut resolving = server.client();
    resolving.send(&["CONFIG", "SET", "bind", "localhost"]);
    for name in names {
        node.check_named(name, 200);
        check_info(name);
    }
    drop(delays);
    for name in names {
        node.check_recovered(name);
    }

    assert!(!server.log().contains("kvcore-worker"), "{}", server.log());
    client.send(&[&b"RESTORE"[..], b"copy", b"0", &payload]);
    node.check_named("kvcore-worker", 503);
    check_info("kvcore-worker");
    let metrics = Delay::endless(server, "kvcore-metrics");
    drop(worker);
    assert_eq!(client.reply(), Value::ok());
    server.logs("The thread kvcore-metrics is stuck");
    check_info("kvcore-metrics");
    drop(metrics);
    node.check_recovered("kvcore-metrics");
}

/// Such a primary answers PING and INFO, and replicates nothing.
#[test]
fn a_sentinel_replaces_a_primary_whose_peers_thread_is_stuck() {
    let watched = Watched::start(&[TWO, TWO], &[REDIS], 1);
    let _delay = Delay::endless(&watched.nodes[0], "kvcore-peers");
    assert_eq!(watched.new_primary(0), 1);
    let mut client = watched.nodes[0].client();
    assert_eq!(client.run("PING").text(), "PONG");
}

#[test]
fn a_process_that_was_stopped_as_a_whole_has_no_stuck_thread() {
    let node = Node::start("auto");
    node.server.signal("STOP");
    std::thread::sleep(Duration::from_secs(4));
    node.server.signal("CONT");
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(node.get("/healthz").body, "alive\n");
    assert!(!node.server.log().contains("is stuck"), "{}", node.server.log());
}
