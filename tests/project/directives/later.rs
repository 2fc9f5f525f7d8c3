//! The configuration of Redis 7.4, Redis 8.8 and Valkey 9.1, and the directives that only they have.

use crate::harness::following::TWO;
use crate::harness::{Client, Later, Program, Server, Value, ok};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

fn file_with(dir: &Path, text: impl AsRef<[u8]>) -> PathBuf {
    let path = dir.join("node.conf");
    std::fs::write(&path, text).unwrap();
    path
}

fn on_file(program: Program, file: &Path, extra: &[&str]) -> Server {
    Server::start(program, &[&[file.to_str().unwrap()], extra].concat())
}

fn setting(client: &mut Client, name: &str) -> Option<String> {
    client.command(&["CONFIG", "GET", name]).pairs().first().map(|(_, value)| value.text())
}

#[test]
fn every_setting_of_later_servers_is_taken() {
    for later in Later::ALL {
        // Under a low limit of open files each server would reduce this in its own way.
        let peer = Server::start(Program::Later(later), &["--maxclients", "500"]);
        let settings = peer.client().run("CONFIG GET *").pairs();
        assert!(settings.len() > 190, "{later:?}");
        let settings: Vec<(String, String)> = settings.iter().map(|(name, value)| (name.text(), value.text())).collect();
        // An empty value of these is shown, and has no line.
        let has_line =
            |(name, value): &&(String, String)| !(value.is_empty() && ["replicaof", "slaveof"].contains(&name.as_str()));
        let line = |(name, value): &(String, String)| match name.as_str() {
            "proc-title-template" => format!("{name} \"{value}\"\n"),
            _ => format!("{name} {}\n", if value.is_empty() { "\"\"" } else { value }),
        };
        let file = file_with(peer.dir.path(), settings.iter().filter(has_line).map(line).collect::<String>());
        let node = on_file(TWO, &file, &[]);
        let mut client = node.client();
        for (name, value) in settings.iter().filter(|(name, _)| name != "port") {
            assert_eq!(setting(&mut client, name).as_ref(), Some(value), "{name} of {later:?}");
        }
        // What they can change while they run, kvcore can too. Only Valkey can change io-threads.
        let mut theirs = peer.client();
        for (name, value) in settings.iter().filter(|(name, _)| name != "port" && name != "io-threads") {
            if theirs.command(&["CONFIG", "SET", name, value]) == Value::ok() {
                assert_eq!(client.command(&["CONFIG", "SET", name, value]), Value::ok(), "{name} of {later:?}");
            }
        }
    }
}

#[test]
fn files_of_the_newest_servers_start_and_survive_a_rewrite() {
    let lines = [
        "cluster-bus-port-protected-mode no",
        "repl-compression 3",
        "repl-compression-max-latency 50",
        "io-threads-client-types normal replication-compressed",
        "maxmemory-eval-scripts 1mb",
        "tls-groups-mode permissive",
        "enable-script-debug no",
        "aof-integrity-check no",
        "aof-replication-offset no",
        "bio-aof-offload-enabled no",
        "aof-offload-write-timeout 2000 15000",
    ];
    let dir = tempfile::tempdir().unwrap();
    let file = file_with(dir.path(), lines.join("\n"));
    let bus_port = crate::harness::free_port().to_string();
    let node = on_file(TWO, &file, &["--cluster-enabled", "yes", "--cluster-port", &bus_port]);
    let mut client = node.client();
    assert!(client.run("CONFIG SET cluster-bus-port-protected-mode yes").text().ends_with("needs tls-cluster yes"));
    ok(&mut client, "CONFIG REWRITE");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.starts_with(&lines.join("\n")), "{text}");

    let (code, log) =
        Server::kvcore_to_its_end(dir.path(), 1, &["--cluster-enabled", "yes", "--cluster-bus-port-protected-mode", "yes"]);
    assert!(code == Some(1) && log.contains("needs tls-cluster yes"), "{log}");
}

#[test]
fn stock_files_start_a_node_also_with_a_bom_and_crlf() {
    for later in [Later::Redis74, Later::Redis88] {
        let stock = std::fs::read_to_string(later.prefix().join("etc/redis.conf")).unwrap();
        // The package's own directory need not exist.
        let stock = stock.replace("\ndir ", "\n# dir ") + "\nmaxclients 123\n";
        for text in [stock.clone(), format!("\u{feff}{}", stock.replace('\n', "\r\n"))] {
            let dir = tempfile::tempdir().unwrap();
            let node = on_file(TWO, &file_with(dir.path(), text), &["--pidfile", "", "--dir", "."]);
            assert_eq!(setting(&mut node.client(), "maxclients").unwrap(), "123");
        }
    }
}

#[test]
fn rewritten_files_go_both_ways() {
    for later in Later::ALL {
        let dir = tempfile::tempdir().unwrap();
        let file = file_with(dir.path(), "maxclients 123\n");
        let mut policy = "noeviction";
        for (program, next) in
            [(Program::Later(later), "allkeys-lru"), (TWO, "volatile-ttl"), (Program::Later(later), "noeviction")]
        {
            let server = on_file(program, &file, &["--dir", dir.path().to_str().unwrap()]);
            let mut client = server.client();
            assert_eq!(setting(&mut client, "maxmemory-policy").unwrap(), policy);
            assert_eq!(client.run("AUTH reader secret").is_error(), policy == "noeviction", "{later:?}");
            let mut client = server.client();
            ok(&mut client, "ACL SETUSER reader on >secret ~cache:* +@read");
            ok(&mut client, &format!("CONFIG SET maxmemory-policy {next}"));
            ok(&mut client, "CONFIG REWRITE");
            policy = next;
        }
    }
}

#[test]
fn a_setting_without_effect_is_logged_and_a_typing_error_is_refused() {
    let node = Server::kvcore(2, &["--dual-channel-replication-enabled", "yes"]);
    node.logs("'dual-channel-replication-enabled' is accepted but has no effect");
    ok(&mut node.client(), "CONFIG SET jemalloc-bg-thread no");
    node.logs("'jemalloc-bg-thread' is accepted but has no effect");
    for options in [
        ["--primaryauht", "x"],
        ["--tls-replication", "yes"],
        ["--tls-cluster", "yes"],
        ["--rdma-port", "6380"],
        ["--tls-expected-peer-name", "a"],
        ["--tls-groups-mode", "strict"],
    ] {
        let (code, log) = Server::kvcore_to_its_end(node.dir.path(), 2, &options);
        assert_eq!(code, Some(1), "{options:?}: {log}");
    }
}

#[test]
fn later_versions_show_the_totals_of_each_client() {
    let node = Server::kvcore(2, &["--redis-version", "8.8.0"]);
    let [own, of_redis] = [node, Server::start(Program::Later(Later::Redis88), &[])].map(|server| {
        let mut client = server.client();
        for line in ["SET a 1", "GET b", "MGET a b c", "MULTI", "INCR a", "EXEC", "EVAL return(1) 0", "DBSIZE"] {
            client.run(line);
        }
        let line = client.run("CLIENT INFO").text();
        line.split_whitespace().skip_while(|field| !field.starts_with("io-thread=")).take(4).collect::<Vec<_>>().join(" ")
    });
    assert!(own == of_redis && own.ends_with(" tot-cmds=8"), "{own} instead of {of_redis}");
    assert!(!Server::kvcore(1, &[]).client().run("CLIENT INFO").text().contains("tot-cmds"));
}

#[test]
fn the_slow_log_cuts_commands_where_it_is_told() {
    let options = ["--slowlog-log-slower-than", "0", "--slowlog-entry-max-argc", "3", "--slowlog-entry-max-string-len", "6"];
    let node = Server::kvcore(2, &options);
    let mut client = node.client();
    client.run("RPUSH a-long-key a b c");
    let shown = ["RPUSH", "a-long... (4 more bytes)", "... (3 more arguments)"].map(Value::bulk);
    assert_eq!(client.run("SLOWLOG GET 1").items()[0].items()[3].items(), shown);
}

#[test]
fn user_data_can_be_kept_out_of_the_log() {
    for (hides, shown) in [("no", "name=private"), ("yes", "*redacted*")] {
        let node = Server::kvcore(2, &["--hide-user-data-from-log", hides, "--client-output-buffer-limit", "normal 1kb 0 0"]);
        let mut client = node.client();
        ok(&mut client, "CLIENT SETNAME private");
        client.run("SETRANGE key 50000000 x");
        client.send(&["GET", "key"]);
        node.logs("output buffer limits");
        assert!(node.log().contains(shown) && node.log().contains("private") == (hides == "no"), "{}", node.log());
    }
}

#[test]
fn the_log_has_the_formats_of_valkey() {
    const TEXT: &str = "a\"b\nc\\d\u{1}é";
    let options = ["--log-format", "json", "--log-timestamp-format", "milliseconds", "--always-show-logo", "yes"];
    let node = Server::following(TWO, &options);
    let mut client = node.client();
    let log_text = |client: &mut Client| {
        client.command(&["EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", "0", TEXT]);
        node.log()
    };
    let log = log_text(&mut client);
    let lines: Vec<serde_json::Value> = log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let line = lines.iter().find(|line| line["message"] == TEXT).expect(&log);
    assert!(line["pid"] == node.info_number("process_id") && line["role"] == "primary" && line["level"] == "warning", "{line}");
    let age_ms = node.info_number("server_time_usec") / 1000 - line["timestamp"].as_str().unwrap().parse::<i64>().unwrap();
    assert!((0..600_000).contains(&age_ms), "{line}");

    ok(&mut client, "CONFIG SET log-format logfmt log-timestamp-format iso8601");
    let log = log_text(&mut client);
    let line = log.lines().find(|line| line.ends_with(r#" level=warning message="a'b c\\d\u0001é""#)).expect(&log);
    let timestamp = line.split('"').nth(1).unwrap().replace(|letter: char| letter.is_ascii_digit(), "0");
    assert!(["0000-00-00T00:00:00.000+00:00", "0000-00-00T00:00:00.000-00:00"].contains(&&*timestamp), "{line}");
    assert!(line.starts_with(&format!("pid={} role=primary timestamp=", node.info("process_id"))), "{line}");
}

#[test]
fn the_socket_belongs_to_its_group() {
    // Only root may give a file to a group that is not its own.
    let process = std::fs::metadata("/proc/self").unwrap();
    let wanted = if process.uid() == 0 { 65534 } else { process.gid() };
    let groups = std::fs::read_to_string("/etc/group").unwrap();
    let group = groups.lines().find(|line| line.split(':').nth(2) == Some(&wanted.to_string())).unwrap();
    let node = Server::kvcore(2, &["--unixsocket", "node.sock", "--unixsocketgroup", group.split(':').next().unwrap()]);
    assert_eq!(node.dir.path().join("node.sock").metadata().unwrap().gid(), wanted);
    let (code, log) = Server::kvcore_to_its_end(node.dir.path(), 2, &["--unixsocketgroup", "no-such-group"]);
    assert!(code == Some(1) && log.contains("no-such-group"), "{log}");
}

#[test]
fn setfenv_lasts_for_one_call_unless_the_directive_is_set() {
    let library = "#!lua name=app
        local function helper() return marker end
        redis.register_function('change', function() setfenv(helper, {marker = 1}) return helper() end)
        redis.register_function('by_level', function() (function() setfenv(2, {marker = 1}) end)() return marker end)
        redis.register_function('look', function() return getfenv(helper) == getfenv(0) and 0 or helper() end)";
    for (enabled, later) in [("no", 0), ("yes", 1)] {
        let node = Server::kvcore(1, &["--lua-enable-deprecated-api", enabled]);
        let mut client = node.client();
        let own = "local f = loadstring('return x') setfenv(f, {x = 7}) return getfenv(f).x + f()";
        assert_eq!(client.command(&["EVAL", own, "0"]), Value::Integer(14));
        client.command(&["FUNCTION", "LOAD", library]);
        assert_eq!(client.command(&["FCALL", "change", "0"]), Value::Integer(1));
        assert_eq!(client.command(&["FCALL", "look", "0"]), Value::Integer(later));
        // The second call finds `setfenv` only if it has its globals back.
        let twice = [(); 2].map(|()| client.command(&["FCALL", "by_level", "0"]) == Value::Integer(1));
        assert_eq!(twice, [true, later == 0]);
    }
}

#[test]
fn sets_are_called_listpack_up_to_their_limits() {
    let node =
        Server::kvcore(2, &["--redis-version", "7.4.0", "--set-max-listpack-entries", "2", "--set-max-listpack-value", "3"]);
    let mut client = node.client();
    for (members, encoding) in [("a abc", "listpack"), ("a b c", "hashtable"), ("abcd", "hashtable"), ("1 2 3", "intset")] {
        client.run("DEL set");
        client.run(&format!("SADD set {members}"));
        assert_eq!(client.run("OBJECT ENCODING set").text(), encoding, "{members}");
    }
}

#[test]
fn files_are_read_however_an_editor_has_saved_them() {
    let forms: [fn(&str) -> Vec<u8>; 3] = [
        |text| text.replace('\n', "\r").into_bytes(),
        |text| format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for saved in forms {
        let dir = tempfile::tempdir().unwrap();
        let users = dir.path().join("users.acl");
        std::fs::write(&users, saved("user first on nopass\nuser second on >sécret +@all\n")).unwrap();
        let node = on_file(TWO, &file_with(dir.path(), saved(&format!("# Users\naclfile {}\n", users.display()))), &[]);
        ok(&mut node.client(), "AUTH second sécret");
    }
}
