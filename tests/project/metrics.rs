//! `/metrics`: its figures, beside redis_exporter's and in Prometheus, and the alert rules and the dashboard in `conf/`.

mod scrape;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::harness::busy::key_of;
use crate::harness::certificates::Certificates;
use crate::harness::following::FOLLOWING;
use crate::harness::{Client, Program, Server, Value, clusters, free_port, ok, sentinels, wait_until};
use scrape::{Scrape, get};
use serde_json::Value as Json;

const TWO: Program = Program::Kvcore { cores: 2 };

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}

/// A server with a metrics port.
struct Scraped {
    server: Server,
    port: u16,
    /// Holds a Sentinel's configuration file.
    _files: tempfile::TempDir,
}

impl Scraped {
    /// `start` gets the arguments: a file with these `lines`, and the port.
    fn start(lines: &str, start: impl FnOnce(&[&str]) -> Server) -> Scraped {
        let (files, port) = (tempfile::tempdir().unwrap(), free_port());
        let file = files.path().join("own.conf");
        fs::write(&file, lines).unwrap();
        let server = start(&[file.to_str().unwrap(), "--metrics-port", &port.to_string()]);
        Scraped { server, port, _files: files }
    }

    fn node(lines: &str, extra: &[&str]) -> Scraped {
        Scraped::start(lines, |own| Server::start(TWO, &[own, FOLLOWING, extra].concat()))
    }

    fn sentinel(lines: &str) -> Scraped {
        Scraped::start(lines, |own| Server::start(Program::Kvcore { cores: 1 }, &[own, &["--sentinel"]].concat()))
    }

    /// A node whose embedded Sentinel monitors it.
    fn with_sentinel(lines: &str, extra: &[&str]) -> Scraped {
        let port = free_port();
        let node = Scraped::node(&format!("sentinel-port {port}\n{lines}"), extra);
        let mut sentinel = None;
        wait_until("the Sentinel listens", || {
            sentinel = Client::connect(port).ok();
            sentinel.is_some()
        });
        ok(&mut sentinel.unwrap(), &format!("SENTINEL MONITOR inner 127.0.0.1 {} 1", node.server.port));
        node
    }

    fn scrape(&self) -> Scrape {
        Scrape::of(self.port)
    }

    fn shows(&self, metric: &str, value: f64) {
        wait_until(&format!("{metric} is {value}"), || self.scrape().all(metric, &[]) == [value]);
    }
}

/// A primary with an embedded Sentinel, its replica, a cluster of one node, and a Sentinel. All have done some work.
fn every_kind_of_server() -> [Scraped; 4] {
    let primary = Scraped::with_sentinel("maxmemory 1gb\nlatency-monitor-threshold 1\n", &["--appendonly", "yes"]);
    let replica = Scraped::node("sentinel-fencing yes\n", &[]);
    replica.server.follow(primary.server.port);
    replica.server.linked();
    let cluster = Scraped::start("", |own| clusters::lone(TWO, &own[1..]));
    ok(&mut cluster.server.client(), "CLUSTER ADDSLOTSRANGE 0 16383");
    let sentinel = Scraped::sentinel(&format!("sentinel monitor outer 127.0.0.1 {} 1\n", primary.server.port));
    let mut client = primary.server.client();
    for line in ["MSET a 1 b 2", "SET c 3 EX 1000", "GET a", "LPUSH a x", "DEBUG SLEEP 0.02", "SELECT 3", "SET d 4"] {
        client.run(line);
    }
    cluster.shows("redis_cluster_state", 1.0);
    sentinel.shows("kvcore_sentinel_promotable_replicas", 1.0);
    [primary, replica, cluster, sentinel]
}

/// A whole group of `replication-commit majority`, the leader first.
fn majority_group() -> [Scraped; 3] {
    let nodes = [(); 3].map(|()| Scraped::node("replication-commit majority\nreplication-members 3\n", &[]));
    for replica in &nodes[1..] {
        replica.server.follow(nodes[0].server.port);
    }
    wait_until("the primary leads", || nodes[0].scrape().one("kvcore_majority_state", &[("state", "leader")]) == 1.0);
    nodes.iter().for_each(|node| node.shows("kvcore_majority_members_online", 3.0));
    nodes
}

/// Another program, which is killed when this is dropped.
pub(crate) struct Running(pub Child);

impl Running {
    /// Returns once the program answers at `path` of the returned port.
    fn start(command: &mut Command, path: &str) -> (Running, u16) {
        let port = free_port();
        let child = command.arg(format!("--web.listen-address=127.0.0.1:{port}")).stdin(Stdio::null()).spawn();
        let running = Running(child.unwrap_or_else(|error| panic!("{command:?}: {error}")));
        wait_until(&format!("{command:?} answers"), || get(port, path, "").is_some());
        (running, port)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Whether promtool is content, and what it prints.
fn promtool(args: &[&str], input: Stdio) -> (bool, String) {
    let output = Command::new("promtool").args(args).current_dir(path("")).stdin(input).output().expect("promtool is installed");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

// ---- the figures ----

#[test]
fn a_group_shows_its_seats_and_what_is_missing() {
    let [leader, second, third] = majority_group();
    let says = |node: &Scraped, path: &str, words: &str| {
        wait_until(words, || crate::harness::http::get(node.port, path, &[]).body.contains(words));
    };
    ok(&mut leader.server.client(), "SET a 1");
    wait_until("the commit shows", || leader.scrape().one("kvcore_commit_offset_bytes", &[]) > 0.0);
    let spare = Scraped::node("replication-commit majority\nreplication-members 3\n", &[]);
    spare.server.follow(leader.server.port);
    says(&spare, "/readyz", "The node has no seat");
    drop(third);
    wait_until("the spare is ready", || get(spare.port, "/readyz", "").is_some());
    drop(spare);
    says(&leader, "/", "A member is missing");
    drop(second);
    says(&leader, "/readyz?role=primary", "The node has no majority");
    leader.shows("kvcore_majority_members_online", 1.0);
}

#[test]
fn each_core_shows_its_own_work() {
    let node = Scraped::node("appendfsync always\n", &["--appendonly", "yes"]);
    let mut client = node.server.client();
    let keys = [key_of(0, 2, "a"), key_of(1, 2, "b"), key_of(1, 2, "c")];
    keys.iter().for_each(|key| ok(&mut client, &format!("SET {key} 1")));
    ok(&mut client, &format!("MSET {} 2 {} 2", keys[0], keys[1]));
    let scrape = node.scrape();
    let sum = |metric| scrape.all(metric, &[]).iter().sum::<f64>();
    assert_eq!(scrape.all("kvcore_core_keys", &[]), [1.0, 2.0]);
    assert_eq!(sum("kvcore_transactions_total"), 1.0);
    assert!(sum("kvcore_core_hops_total") >= 1.0 && sum("kvcore_core_cpu_seconds_total") > 0.0);
    // Each write is synced by the core that has completed its window, which need not be that of its key.
    assert!(sum("kvcore_core_fsyncs_total") >= 4.0);
    wait_until("cores are woken", || node.scrape().all("kvcore_core_wakes_total", &[]).iter().sum::<f64>() > 0.0);
    wait_until("syncs take time", || {
        ok(&mut client, &format!("SET {} 3", keys[1]));
        node.scrape().all("kvcore_core_fsync_seconds_total", &[]).iter().sum::<f64>() > 0.0
    });
}

#[test]
fn a_scrape_takes_no_lock() {
    let node = Scraped::with_sentinel("", &[]);
    let locks = || {
        let scrape = node.scrape();
        ["kvcore_transactions_total", "kvcore_core_lock_waits_total"].map(|metric| scrape.all(metric, &[]).iter().sum::<f64>())
    };
    (0..10).for_each(|_| assert_eq!(locks(), [0.0; 2]));
    assert_eq!(node.scrape().all("kvcore_scrape_refused", &[("cmd", "latency|histogram")]), [0.0]);
    ok(&mut node.server.client(), "FLUSHALL");
    assert_ne!(locks(), [0.0; 2]);
}

#[test]
fn a_replica_shows_its_synchronization_and_its_primary_the_lag() {
    let (primary, replica) = (Scraped::node("rdb-key-save-delay 50000\n", &[]), Scraped::node("", &[]));
    let mut client = primary.server.client();
    ok(&mut client, "MSET a 1 b 2");
    replica.server.follow(primary.server.port);
    replica.shows("redis_master_link_up", 1.0);
    assert!(replica.scrape().one("kvcore_full_sync_last_duration_seconds", &[]) > 0.0);
    primary.shows("kvcore_replica_lag_bytes", 0.0);
    replica.server.signal("STOP");
    client.command(&["SET", "a", &"x".repeat(10_000)]);
    let lag = primary.scrape().one("kvcore_replica_lag_bytes", &[("slave_port", &replica.server.port.to_string())]);
    assert!((10_000.0..11_000.0).contains(&lag), "{lag}");
    replica.server.signal("CONT");
    primary.shows("kvcore_replica_lag_bytes", 0.0);
    drop(primary);
    replica.shows("redis_master_link_up", 0.0);
}

#[test]
fn fencing_and_a_primary_without_a_successor_show() {
    let node = Scraped::node("sentinel-fencing yes\n", &[]);
    node.shows("kvcore_fenced", 1.0);
    let port = node.server.port;
    let sentinel = Scraped::sentinel(&sentinels::monitoring(port, 1));
    sentinels::hurry(&mut sentinel.server.client());
    node.shows("kvcore_fenced", 0.0);
    sentinel.shows("kvcore_sentinel_down_without_successor", 0.0);
    drop(node);
    sentinel.shows("kvcore_sentinel_down_without_successor", 1.0);
    ok(&mut sentinel.server.client(), &format!("SENTINEL MONITOR a,status=b 127.0.0.1 {port} 1"));
    let scrape = sentinel.scrape();
    assert_eq!(scrape.one("redis_sentinel_master_status", &[("master_name", sentinels::NAME), ("master_status", "odown")]), 0.0);
    assert_eq!(scrape.one("kvcore_sentinel_down_without_successor", &[("master_name", "a,status=b")]), 0.0);
}

/// A node on which clients have chosen awkward label values.
fn node_with_odd_labels() -> Scraped {
    let node = Scraped::node("databases 3000\nlatency-tracking-info-percentiles 50 50\nmasterauth a-secret\n", &[]);
    let mut client = node.server.client();
    for code in [&b"a\"}\\"[..], b"\xff", b"\xfe"] {
        client.command(&[b"EVAL", &b"return {err = ARGV[1] .. ' text'}"[..], b"0", code]);
    }
    ok(&mut client, "SELECT 2999");
    ok(&mut client, "SET a 1");
    node
}

#[test]
fn labels_stay_text_and_their_number_is_bounded() {
    let node = node_with_odd_labels();
    let scrape = node.scrape();
    assert_eq!(scrape.one("redis_errors_total", &[("err", "a\"}\\")]), 1.0);
    assert_eq!(scrape.one("redis_errors_total", &[("err", "\u{fffd}")]), 2.0);
    assert_eq!(scrape.all("redis_db_keys", &[]).len(), 1024);
    assert_eq!(scrape.one("redis_db_keys", &[("db", "db2999")]), 1.0);
    assert!(!scrape.text.contains("a-secret"));
}

#[test]
fn users_have_metrics_and_a_row_on_the_page() {
    let node = Scraped::node("user few on >x +info\n", &[]);
    let mut client = node.server.client();
    for name in [r#""<b>é\"\\:,""#, r#""\xff""#] {
        ok(&mut client, &format!("ACL SETUSER {name} on >x ~* +@all"));
        ok(&mut client, &format!("AUTH {name} x"));
        ok(&mut client, "SET key value");
    }
    assert!(client.run("LPUSH key element").is_error());
    let scrape = node.scrape();
    let of = |user, metric: &str| scrape.one(&format!("kvcore_user_{metric}"), &[("user", user)]);
    let metrics = ["commands_total", "errors_total", "clients", "logins_total"];
    assert_eq!(metrics.map(|metric| of("%FF", metric)), [3.0, 1.0, 1.0, 1.0]);
    assert_eq!(metrics.map(|metric| of("<b>é\"\\:,", metric)), [3.0, 0.0, 0.0, 1.0]);
    assert!(
        ["cpu_seconds_total", "net_input_bytes_total", "net_output_bytes_total"].iter().all(|metric| of("%FF", metric) > 0.0)
    );
    assert_eq!(scrape.one("kvcore_audit_lines_total", &[]), 2.0);
    assert_eq!(Scrape::with(node.port, "few:x").all("kvcore_user_clients", &[]), [1.0]);

    let page = get(node.port, "/", "").unwrap();
    assert!(page.contains("<h2>Users</h2>") && page.contains(">&lt;b&gt;é&quot;\\:,<"), "{page}");
    let page = get(node.port, "/", "few:x").unwrap();
    assert!(page.contains("needs the permission ACL USERS") && !page.contains("&lt;b&gt;"), "{page}");
}

#[test]
fn the_manual_s_user_sees_all_and_refused_commands_cost_only_their_metrics() {
    let page = read("docs/monitoring.md");
    let users: Vec<_> = page.lines().filter(|line| line.starts_with("user monitor ")).collect();
    let others = "user few on >x +info\nuser none on >x\n";
    let node = Scraped::with_sentinel(&format!("{}\n{others}", users[0]), &[]);
    let all = Scrape::with(node.port, "monitor:a-long-password");
    assert_eq!(all.all("kvcore_scrape_refused", &[]), [0.0; 11]);
    assert_eq!(all.one("redis_sentinel_master_ckquorum_status", &[("master_name", "inner")]), 1.0);
    let sentinel = Scraped::sentinel(&format!("{}\nsentinel monitor outer 127.0.0.1 {} 1\n", users[1], node.server.port));
    assert_eq!(Scrape::with(sentinel.port, "monitor:a-long-password").all("kvcore_scrape_refused", &[]), [0.0; 5]);

    let few = Scrape::with(node.port, "few:x");
    assert_eq!(["redis_up", "kvcore_sentinel_up", "redis_sentinel_masters"].map(|metric| few.one(metric, &[])), [1.0; 3]);
    assert_eq!(few.one("kvcore_scrape_refused", &[("cmd", "slowlog|len")]), 1.0);
    assert!(few.all("redis_slowlog_length", &[]).is_empty() && few.all("redis_config_maxclients", &[]).is_empty());
    let none = Scrape::with(node.port, "none:x");
    assert_eq!(["redis_up", "kvcore_sentinel_up"].map(|metric| none.one(metric, &[])), [0.0; 2]);

    let renamed = Scraped::node("rename-command CONFIG \"\"\n", &[]).scrape();
    assert_eq!(renamed.one("kvcore_scrape_refused", &[("cmd", "config|get")]), 1.0);
    assert_eq!(renamed.one("redis_slowlog_length", &[]), 0.0);
}

#[test]
fn a_node_is_scraped_while_it_loads_and_beside_an_endless_script() {
    let node = Scraped::node("busy-reply-threshold 50\n", &[]);
    let mut client = node.server.client();
    ok(&mut client, "DEBUG POPULATE 20000");
    ok(&mut client, "SAVE");
    client.send(&["EVAL", "redis.call('dbsize') while true do end", "0"]);
    node.server.logs("Slow script detected");
    assert_eq!(node.scrape().one("redis_db_keys", &[("db", "db0")]), 20_000.0);
    assert_eq!(node.server.client().run("SCRIPT KILL"), Value::ok());

    let lines = format!("dir {}\nkey-load-delay 10000\n", node.server.dir.path().display());
    let loading = Scraped::start(&lines, |own| Server::kvcore_that_loads(2, own)).scrape();
    assert_eq!(["redis_up", "redis_loading_dump_file"].map(|metric| loading.one(metric, &[])), [1.0; 2]);
    assert!(loading.one("kvcore_loaded_ratio", &[]) <= 1.0);
}

#[test]
fn the_manual_has_every_own_metric_and_alert() {
    let page = read("docs/monitoring.md");
    let sources =
        ["mod", "families", "own", "sentinel"].map(|name| read(&format!("crates/kvops/src/monitor/metrics/{name}.rs"))).concat();
    // A metric's name follows the opening of a call, or a field's name in a table.
    let is_metric = |before: &str| ["gauge(", "counter(", "\", "].iter().any(|end| before.ends_with(end));
    let places = sources.match_indices("\"kvcore_").filter(|(at, _)| is_metric(&sources[..*at]));
    let metrics: Vec<_> = places.map(|(at, _)| sources[at + 1..].split('"').next().unwrap().to_owned()).collect();
    assert!(metrics.len() > 30);
    for name in metrics.into_iter().chain(alerts()) {
        assert!(page.contains(&format!("`{name}`")), "{name}");
    }
}

// ---- beside redis_exporter ----

#[test]
fn every_series_of_redis_exporter_is_there() {
    for node in &every_kind_of_server() {
        let mut command = Command::new("prometheus-redis-exporter");
        command.stderr(Stdio::null());
        let (_exporter, port) = Running::start(command.arg(format!("--redis.addr=127.0.0.1:{}", node.server.port)), "/metrics");
        node.scrape();
        // A gauge may change and change back between two of our scrapes, but not every time.
        let mut found = Vec::new();
        let is_same = (0..10).any(|_| {
            found = differences(&node.scrape(), &Scrape::of(port), &node.scrape());
            found.is_empty()
        });
        assert!(is_same, "{found:#?}");
    }
}

/// How the exporter's scrape differs from ours before and after it.
fn differences(before: &Scrape, theirs: &Scrape, after: &Scrape) -> Vec<String> {
    let is_of_node = |name: &str| {
        name.starts_with("redis_")
            && !["redis_exporter_", "redis_target_", "redis_last_key_groups_scrape_"].iter().any(|own| name.starts_with(own))
    };
    // These depend on who asks.
    let is_unsteady =
        |name: &str| ["mem_", "memory_used_", "allocator_", "client_recent_"].iter().any(|part| name[6..].starts_with(part));
    assert_eq!(theirs.one("redis_up", &[]), 1.0);
    let mut found = Vec::new();
    for (name, kind) in theirs.types.iter().filter(|(name, _)| is_of_node(name)) {
        // Later exporters have made this gauge a counter.
        if after.types.get(name) != Some(kind) && name != "redis_expired_time_cap_reached_total" {
            found.push(format!("{name} is no {kind}"));
        }
    }
    for (key @ (name, labels), &value) in theirs.series.iter().filter(|((name, _), _)| is_of_node(name)) {
        let is_counter = theirs.types.get(name).is_none_or(|kind| kind == "counter");
        let is_right = match (before.series.get(key).copied(), after.series.get(key).copied()) {
            // Later exporters have added a label.
            _ if name == "redis_instance_info" => {
                after.all(name, &labels.iter().map(|(name, value)| (&**name, &**value)).collect::<Vec<_>>()) == [value]
            }
            (_, None) => false,
            (low, Some(high)) if is_counter => (low.unwrap_or_default()..=high).contains(&value),
            (low, Some(high)) => low != Some(high) || value == high || is_unsteady(name),
        };
        if !is_right {
            found.push(format!("{key:?}: {value} between {:?} and {:?}", before.series.get(key), after.series.get(key)));
        }
    }
    found
}

// ---- in Prometheus ----

fn alerts() -> Vec<String> {
    read("conf/prometheus/alerts.yml")
        .lines()
        .filter_map(|line| Some(line.trim().strip_prefix("- alert: ")?.to_owned()))
        .collect()
}

#[test]
fn each_alert_fires_and_stays_quiet() {
    let cases = "tests/project/metrics/alert-cases.yml";
    for args in [["check", "config", "conf/prometheus/prometheus.yml"], ["test", "rules", cases]] {
        let (is_content, text) = promtool(&args, Stdio::null());
        assert!(is_content, "{text}");
    }
    alerts().iter().for_each(|alert| assert!(read(cases).contains(&format!("\"{alert}\"")), "{alert} has no case"));
}

#[test]
fn promtool_objects_only_to_names_of_redis_exporter() {
    for node in every_kind_of_server().into_iter().chain([node_with_odd_labels()]) {
        let file = node.server.dir.path().join("metrics.txt");
        fs::write(&file, node.scrape().text).unwrap();
        let (_, findings) = promtool(&["check", "metrics"], fs::File::open(file).unwrap().into());
        let is_about_a_name = |line: &str| line.starts_with("redis_") && (line.contains("suffix") || line.contains("unit"));
        assert!(findings.contains("redis_total_error_replies") && findings.lines().all(is_about_a_name), "{findings}");
    }
}

/// The `data` of an answer of Prometheus's API; null after an error.
fn ask(port: u16, path: &str) -> Json {
    get(port, &format!("/api/v1/{path}"), "")
        .map_or(Json::Null, |body| serde_json::from_str::<Json>(&body).unwrap()["data"].take())
}

fn query(port: u16, expression: &str) -> Vec<Json> {
    let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
    ask(port, &format!("query?query={encoded}"))["result"].as_array().cloned().unwrap_or_default()
}

/// The queries of the dashboard's panels and variables, as Grafana sends them with all instances chosen.
fn dashboard_queries() -> Vec<String> {
    let text =
        read("conf/grafana/kvcore.json").replace("$job", ".+").replace("$instance", ".+").replace("$__rate_interval", "1m");
    let dashboard: Json = serde_json::from_str(&text).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let variables = dashboard["templating"]["list"].as_array().unwrap().iter();
    let of_variables =
        variables.filter_map(|variable| variable["query"].as_str()?.strip_prefix("label_values(")?.rsplit_once(','));
    targets
        .map(|target| target["expr"].as_str().unwrap())
        .chain(of_variables.map(|(series, _)| series))
        .map(str::to_owned)
        .collect()
}

#[test]
fn prometheus_has_data_for_the_dashboard_and_the_alerts() {
    let (servers, certificates) = (every_kind_of_server(), Certificates::new());
    let encrypted = Scraped::start("tls-auth-clients no\n", |own| certificates.server(TWO, own).0);
    let group = majority_group();
    let targets: Vec<_> = servers.iter().chain(&group).map(|node| format!("127.0.0.1:{}", node.port)).collect();
    let archiver = format!("127.0.0.1:{}", crate::harness::free_port());
    let mut archive = crate::harness::archive::Archive::new();
    archive.follow(&[group[0].server.port], &["--archive-metrics", &archiver]);
    let mut config =
        read("conf/prometheus/prometheus.yml").replace("15s", "2s").replace(r#"["127.0.0.1:9121"]"#, &format!("{targets:?}"));
    config += &format!(
        "  - {{ job_name: kvcore-tls, scheme: https, tls_config: {{ insecure_skip_verify: true }}, \
         static_configs: [{{ targets: ['127.0.0.1:{}'] }}] }}\n",
        encrypted.port
    );
    config += &format!("  - {{ job_name: kvcore-archiver, static_configs: [{{ targets: ['{archiver}'] }}] }}\n");
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("prometheus.yml"), config).unwrap();
    let rules = read("conf/prometheus/alerts.yml");
    fs::write(dir.path().join("alerts.yml"), &rules).unwrap();
    let mut command = Command::new("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]).current_dir(dir.path());
    let (_prometheus, port) = Running::start(&mut command, "/-/ready");

    wait_until("all targets are up", || query(port, "redis_up == 1").len() == targets.len() + 1);
    let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let metrics: BTreeSet<_> = words.filter(|word| word.starts_with("redis_") || word.starts_with("kvcore_")).collect();
    let (queries, mut writer) = (dashboard_queries(), servers[0].server.client());
    assert!(metrics.len() > 20 && queries.len() > 30);
    for expression in metrics.into_iter().chain(queries.iter().map(String::as_str)) {
        wait_until(&format!("there is data for {expression}"), || {
            ok(&mut writer, "SET a 1");
            let result = query(port, expression);
            std::thread::sleep(std::time::Duration::from_millis(if result.is_empty() { 200 } else { 0 }));
            result.iter().any(|series| series["value"][1] != "NaN")
        });
    }
    wait_until("all rules are evaluated", || {
        let rules = ask(port, "rules")["groups"][0]["rules"].as_array().cloned().unwrap_or_default();
        rules.iter().filter(|rule| rule["health"] == "ok").count() == alerts().len()
    });
    assert_eq!(query(port, "ALERTS{alertstate='firing'}"), [Json::Null; 0]);
    let [_, replica, ..] = servers;
    let down = format!("ALERTS{{alertname='KvcoreDown', instance='127.0.0.1:{}'}}", replica.port);
    drop(replica);
    wait_until("the alert is pending", || !query(port, &down).is_empty());
}
