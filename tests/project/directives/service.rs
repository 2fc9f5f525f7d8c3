//! Directives about connections and keys that no other test is about.

use crate::harness::{Program, Server, Value, names, ok, wait_until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

#[test]
fn values_are_seen_in_replies() {
    let server = Server::kvcore(2, &["--loglevel", "warning", "--hz", "20", "--slowlog-max-len", "1"]);
    let mut client = server.client();
    assert!(server.log().contains("just started") && !server.log().contains("Ready to accept"), "{}", server.log());
    assert_eq!(client.info("server", "hz"), "20");
    client.run("CONFIG SET slowlog-log-slower-than 0");
    (0..10).for_each(|_| drop(client.run("PING")));
    assert!(client.run("SLOWLOG LEN").integer() <= 2, "one for each core");
    client.run("CONFIG SET latency-tracking-info-percentiles \"10 20\"");
    client.run("GET key");
    let line = client.info("latencystats", "latency_percentiles_usec_get");
    assert!(line.starts_with("p10=") && line.contains(",p20=") && !line.contains("p99"), "{line}");
    client.run("CONFIG SET latency-tracking no");
    assert_eq!(client.find_info("latencystats", "latency_percentiles_usec_get"), None);
    // With a factor of 0 every access counts.
    client.run("CONFIG SET maxmemory-policy allkeys-lfu lfu-log-factor 0");
    client.run("SET counted value");
    let before = client.run("OBJECT FREQ counted").integer();
    (0..10).for_each(|_| drop(client.run("GET counted")));
    assert_eq!(client.run("OBJECT FREQ counted").integer(), before + 10);
}

/// The lines that `ss` has about the TCP sockets of a port.
fn sockets(options: &str, port: u16) -> String {
    let listed = Command::new("ss").args(["-Hnt", options, &format!("sport = :{port}")]).output().expect("ss, of iproute2");
    String::from_utf8_lossy(&listed.stdout).into_owned()
}

#[test]
fn sockets_are_as_the_kernel_was_told() {
    for program in [Program::Redis, Program::Kvcore { cores: 2 }] {
        let options = ["--bind", "127.0.0.1 127.0.0.3", "--tcp-backlog", "77", "--tcp-keepalive", "100", "--socket-mark-id", "5"];
        let server = Server::start(program, &options);
        assert!(TcpStream::connect(("127.0.0.3", server.port)).is_ok());
        assert!(TcpStream::connect(("127.0.0.2", server.port)).is_err(), "{program:?} listens where it is not bound");
        let listening = sockets("-le", server.port);
        let line = listening.lines().next().unwrap_or_default();
        assert_eq!(line.split_whitespace().nth(2), Some("77"), "{program:?}: {listening}");
        assert!(line.contains("fwmark:0x5"), "{program:?}: {listening}");
        let mut client = server.client();
        client.run("PING");
        let connected = sockets("-o", server.port);
        assert!(connected.contains("timer:(keepalive,1min"), "{program:?}: {connected}");
    }
}

#[test]
fn a_replica_calls_from_its_address() {
    let primary = Server::kvcore(1, &["--repl-diskless-sync-delay", "0"]);
    let port = primary.port.to_string();
    for program in [Program::Redis, Program::Kvcore { cores: 2 }] {
        let replica = Server::start(program, &["--bind-source-addr", "127.0.0.5", "--replicaof", "127.0.0.1", &port]);
        let mut client = replica.client();
        wait_until("the link is up", || client.info("replication", "master_link_status") == "up");
        let seen = primary.client().run("CLIENT LIST TYPE replica").text();
        assert!(seen.contains(" addr=127.0.0.5:"), "{program:?}: {seen}");
    }
}

/// Regression: with `bind-source-addr` connections were made one at a time.
#[test]
fn a_host_that_does_not_answer_delays_no_other_connection() {
    // A listener whose queue is full drops further attempts.
    let silent = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    silent.bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into()).and_then(|()| silent.listen(0)).expect("a port");
    let address = silent.local_addr().ok().and_then(|address| address.as_socket()).expect("bound");
    let _queued = std::net::TcpStream::connect(address).expect("there is room for one");
    let primary = Server::kvcore(1, &["--repl-diskless-sync-delay", "0"]);
    let replica = Server::kvcore(1, &["--bind-source-addr", "127.0.0.5"]);
    replica.follow(address.port());
    replica.follow(primary.port);
    replica.linked();
}

#[test]
fn clients_that_are_idle_or_too_many_go() {
    let server = Server::kvcore(2, &[]);
    let (mut first, mut second) = (server.client(), server.client());
    second.run("PING");
    wait_until("the harness's first client has gone", || first.info("clients", "connected_clients") == "2");
    first.run("CONFIG SET maxclients 2");
    let refused = server.client().read_until_closed(Duration::from_secs(20)).expect("closed");
    assert_eq!(String::from_utf8_lossy(&refused), "-ERR max number of clients reached\r\n");
    first.run("CONFIG SET timeout 1");
    assert_eq!(second.read_until_closed(Duration::from_secs(20)), Ok(Vec::new()), "an idle client is closed");
}

#[test]
fn a_client_that_steadily_reads_a_long_reply_is_not_idle() {
    const MEGABYTES: usize = 60;
    let server = Server::kvcore(1, &[]);
    let mut client = server.client();
    (0..MEGABYTES).for_each(|_| {
        drop(client.command(&[&[b"RPUSH".to_vec(), b"list".to_vec()][..], &vec![vec![b'x'; 1 << 10]; 1 << 10]].concat()))
    });
    client.run(&format!("SETRANGE text {} x", MEGABYTES << 20));
    client.run("CONFIG SET timeout 2");
    let read = |request: &[u8]| {
        let (mut socket, mut megabyte) = (TcpStream::connect(("127.0.0.1", server.port)).unwrap(), vec![0; 1 << 20]);
        socket.write_all(request).unwrap();
        for _ in 0..MEGABYTES {
            socket.read_exact(&mut megabyte).expect("the connection stays");
            std::thread::sleep(Duration::from_millis(80));
        }
    };
    std::thread::scope(|scope| {
        [&b"GET text\r\n"[..], b"LRANGE list 0 -1\r\n"].map(|request| drop(scope.spawn(|| read(request))))
    });
}

/// Directives for missing features end the start if the node could not do without them what was asked for.
#[test]
fn what_is_not_there_and_matters_ends_the_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let (code, said) = Server::kvcore_to_its_end(dir.path(), 1, &["--rdma-port", "7443"]);
    assert!(code == Some(1) && said.contains("is not available in this version"), "{code:?}, {said}");
}

#[test]
fn memory_is_limited_but_on_replicas() {
    let primary = Server::kvcore(1, &["--repl-diskless-sync-delay", "0"]);
    let port = primary.port.to_string();
    let mut writer = primary.client();
    writer.run("SET key value");
    for (ignores, answer) in [("yes", "OK"), ("no", "OOM ")] {
        for program in [Program::Redis, Program::Kvcore { cores: 1 }] {
            let limits = ["--maxmemory", "1", "--replica-ignore-maxmemory", ignores, "--replica-read-only", "no"];
            let replica = Server::start(program, &[&limits[..], &["--replicaof", "127.0.0.1", &port]].concat());
            let mut client = replica.client();
            wait_until("the link is up", || client.info("replication", "master_link_status") == "up");
            let reply = client.run("SET own value").text();
            assert!(reply.starts_with(answer), "{program:?} {ignores}: {reply}");
        }
    }
    writer.run("CONFIG SET maxmemory 1");
    assert!(writer.run("SET key other").text().starts_with("OOM "));
}

#[test]
fn encodings_change_at_their_limits() {
    // (directive with a limit, command within it, command that exceeds it, encoding before, encoding after)
    let cases = [
        ("hash-max-listpack-entries 2", "HSET key a 1 b 2", "HSET key c 3", "listpack", "hashtable"),
        ("hash-max-listpack-value 3", "HSET key a 123", "HSET key a 1234", "listpack", "hashtable"),
        ("set-max-intset-entries 2", "SADD key 1 2", "SADD key 3", "intset", "hashtable"),
        ("zset-max-listpack-entries 2", "ZADD key 1 a 2 b", "ZADD key 3 c", "listpack", "skiplist"),
        ("zset-max-listpack-value 3", "ZADD key 1 abc", "ZADD key 1 abcd", "listpack", "skiplist"),
    ];
    for program in [Program::Redis, Program::Kvcore { cores: 1 }] {
        let server = Server::start(program, &[]);
        let mut client = server.client();
        for (directive, fill, more, before, after) in cases {
            client.run("DEL key");
            assert_eq!(client.run(&format!("CONFIG SET {directive}")), Value::ok(), "{directive}");
            client.run(fill);
            assert_eq!(client.run("OBJECT ENCODING key").text(), before, "{program:?} {directive}: {fill}");
            client.run(more);
            assert_eq!(client.run("OBJECT ENCODING key").text(), after, "{program:?} {directive}: {more}");
        }
        // XINFO shows the nodes of a stream.
        for (limit, nodes) in
            [("stream-node-max-entries 2", 3), ("stream-node-max-bytes 250", 3), ("stream-node-max-entries 0", 1)]
        {
            client.run("CONFIG SET stream-node-max-entries 100 stream-node-max-bytes 4096");
            assert_eq!(client.run(&format!("CONFIG SET {limit}")), Value::ok(), "{limit}");
            client.run("DEL key");
            (1..=5).for_each(|_| _ = client.run(&format!("XADD key * field {}", "x".repeat(100))));
            let shown = client.run("XINFO STREAM key").field("radix-tree-keys").map(|nodes| nodes.integer());
            assert_eq!(shown, Some(nodes), "{program:?} {limit}");
        }
        // The fifth byte of a HyperLogLog tells its form: 0 is the dense one.
        for (limit, form) in [("3000", "\u{1}"), ("0", "\0")] {
            client.run(&format!("CONFIG SET hll-sparse-max-bytes {limit}"));
            client.run("DEL key");
            client.run("PFADD key a b c");
            assert_eq!(client.run("GETRANGE key 4 4").text(), form, "{program:?} hll-sparse-max-bytes {limit}");
        }
    }
    // DEBUG OBJECT shows the chunks of a list as nodes.
    let server = Server::kvcore(1, &["--list-max-listpack-size", "2", "--enable-debug-command", "yes"]);
    let mut client = server.client();
    client.run("RPUSH list a b c d e f");
    let shown = client.run("DEBUG OBJECT list").text();
    assert!(shown.contains("ql_nodes:3"), "{shown}");
}

#[test]
fn append_only_files_have_their_names() {
    for program in [Program::Redis, Program::Kvcore { cores: 1 }] {
        let named =
            ["--appendonly", "yes", "--appenddirname", "journal", "--appendfilename", "own", "--aof-disable-auto-gc", "yes"];
        let server = Server::start(program, &named);
        let directory = server.dir.path().join("journal");
        let mut client = server.client();
        let has = |name: &str| names(&directory).iter().any(|found| found == name);
        wait_until("the files of the start", || has("own.1.base.rdb") && has("own.1.incr.aof") && has("own.manifest"));
        client.run("BGREWRITEAOF");
        wait_until("the files of a rewrite", || has("own.2.base.rdb"));
        wait_until("its end", || client.info("persistence", "aof_rewrite_in_progress") == "0");
        assert!(has("own.1.base.rdb"), "{program:?}: the files of before are kept: {:?}", names(&directory));
    }
}

#[test]
fn who_may_not_load_modules_hears_why() {
    for (value, reply) in [("no", "-ERR MODULE command not allowed."), ("yes", "-ERR Error loading the extension.")] {
        let server = Server::kvcore(1, &["--enable-module-command", value]);
        let refusal = server.client().run("MODULE LOAD /lib/module.so").to_string();
        assert!(refusal.starts_with(reply), "{value}: {refusal}");
    }
}

#[test]
fn the_last_places_are_kept_for_some_addresses() {
    let server = Server::kvcore(2, &[]);
    let mut first = server.client();
    wait_until("the client is alone", || first.info("clients", "connected_clients") == "1");
    let is_refused = || server.client().reply().text().contains("max number of clients");
    ok(&mut first, "CONFIG SET maxclients 2 maxclients-reserved 1 priority-subnets 127.0.1.0/24");
    assert!(is_refused());
    ok(&mut first, "CONFIG SET priority-subnets ::1,127.0.0.0/24");
    let mut second = server.client();
    assert_eq!(second.run("PING").text(), "PONG");
    assert!(is_refused());
    assert!(first.run("CONFIG SET priority-subnets 127.0.0.1/33").text().contains("is no IP address or subnet"));
    Server::kvcore(1, &["--priority-subnets", "office"]).logs("'office' is no IP address or subnet");
}

#[test]
fn lists_are_compressed_as_they_are_filled_or_loaded() {
    let mut server = Server::kvcore(2, &["--list-compress-depth", "1"]);
    let mut client = server.client();
    let elements = (0..2000).map(|number| format!("{number}: {}", "a line of a log; ".repeat(10)));
    let push = |key: &str| ["RPUSH".to_owned(), key.to_owned()].into_iter().chain(elements.clone()).collect::<Vec<_>>();
    client.command(&push("filled"));
    ok(&mut client, "CONFIG SET list-compress-depth 0");
    client.command(&push("plain"));
    let plain_bytes = client.run("MEMORY USAGE plain").integer();
    assert!(client.run("MEMORY USAGE filled").integer() < plain_bytes / 5);
    ok(&mut client, "SAVE");
    server.kill();
    server.start_again();
    let mut client = server.client();
    assert!(client.run("MEMORY USAGE plain").integer() < plain_bytes / 5);
    assert!(client.run("LPOP filled 2000").items().iter().map(Value::text).eq(elements));
}
