//! TLS for clients and between nodes. The other side is OpenSSL, in redis-cli, real clients and real servers.

use crate::harness::applications::{node, python};
use crate::harness::certificates::Certificates;
use crate::harness::following::{FOLLOWING, ONE, REDIS, TWO, check_same};
use crate::harness::sentinels::{hurry, monitoring, primary_port};
use crate::harness::{Client, Later, PATIENCE, Program, Server, Value, fill, free_port, ok, wait_until};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";

#[test]
fn clients_are_let_in_by_their_certificates_as_in_redis() {
    let made = Certificates::new();
    for (file, text) in
        [("leaf", "keyUsage=digitalSignature"), ("middle", "basicConstraints=CA:TRUE"), ("server", "extendedKeyUsage=serverAuth")]
    {
        fs::write(made.path(file), text).unwrap();
    }
    made.issue("modern", "ca", CURVE, "-extfile leaf");
    made.issue("middle", "ca", CURVE, "-extfile middle");
    made.issue("chained", "middle", CURVE, "-extfile leaf");
    made.issue("expired", "ca", CURVE, "-days -1");
    made.issue("expired-modern", "ca", CURVE, "-days -1 -extfile leaf");
    made.issue("server-only", "ca", CURVE, "-extfile server");
    made.issue("of-a-leaf", "modern", CURVE, "-extfile leaf");
    made.issue("old-of-a-leaf", "node", CURVE, "");
    for (name, issuer) in [("chained", "middle"), ("of-a-leaf", "modern"), ("old-of-a-leaf", "node")] {
        let [own, issuer] = [name, issuer].map(|name| fs::read(made.path(&format!("{name}.crt"))).unwrap());
        fs::write(made.path(&format!("{name}.crt")), [own, issuer].concat()).unwrap();
    }
    made.self_signed("stranger");
    // Another authority of the same name.
    made.openssl("req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout twin.key -out twin.crt");
    made.issue("foreign", "twin", CURVE, "");
    made.issue("foreign-modern", "twin", CURVE, "-extfile leaf");
    let refused = "expired expired-modern server-only of-a-leaf old-of-a-leaf stranger twin foreign foreign-modern ";
    for (program, protocol) in [(REDIS, "TLSv1.3"), (TWO, "TLSv1.3"), (TWO, "TLSv1.2")] {
        let (server, port) = made.server(program, &["--tls-protocols", protocol]);
        for (names, is_let_in) in [("node modern chained ca", true), (refused, false)] {
            for name in names.split(' ') {
                let reply = made.cli(port, name, "PING");
                assert_eq!(reply == "PONG", is_let_in, "{program:?} {protocol} {name:?}: {reply}");
            }
        }
        for (asked, stranger) in [("optional", false), ("no", true)] {
            ok(&mut server.client(), &format!("CONFIG SET tls-auth-clients {asked}"));
            assert_eq!(
                ["", "stranger"].map(|name| made.cli(port, name, "PING") == "PONG"),
                [true, stranger],
                "{program:?} {asked}"
            );
        }
    }
}

#[test]
fn a_certificate_names_its_user() {
    let made = Certificates::new();
    fs::write(made.path("uri"), "subjectAltName=URI:spiffe://shop/cart").unwrap();
    made.issue("cart", "ca", CURVE, "-extfile uri");
    let (server, port) = made.server(TWO, &[]);
    let mut client = server.client();
    ok(&mut client, "ACL SETUSER cart on +@all");
    ok(&mut client, "ACL SETUSER spiffe://shop/cart on +@all");
    ok(&mut client, "ACL SETUSER node off +@all");
    for (field, user) in [("off", "default"), ("CN", "cart"), ("URI", "spiffe://shop/cart")] {
        ok(&mut client, &format!("CONFIG SET tls-auth-clients-user {field}"));
        assert_eq!(["cart", "node"].map(|name| made.cli(port, name, "ACL WHOAMI")), [user, "default"]);
    }
    // `node` has no URI, so it was refused only by its common name.
    let log = client.run("ACL LOG");
    let fields = |entry: &Value| ["reason", "username"].map(|name| entry.field(name).unwrap().text());
    assert_eq!(log.items().iter().map(fields).collect::<Vec<_>>(), [["tls-cert", "node"]]);
    assert_eq!(client.info("stats", "acl_access_denied_tls_cert"), "1");
}

#[test]
fn files_are_changed_all_or_nothing_and_a_wrong_one_is_named() {
    let made = Certificates::new();
    made.issue("next", "ca", "rsa:2048", "-days 3");
    made.openssl("rsa -in next.key -traditional -out pkcs1.key");
    made.openssl("pkcs8 -topk8 -in next.key -passout pass:secret -out locked.key");
    made.openssl("rsa -in next.key -traditional -aes256 -passout pass:secret -out old-locked.key");
    let (server, port) = made.server(TWO, &[]);
    let mut client = server.client();
    let mut set = |key: &str, more: &str| {
        client.run(&format!("CONFIG SET tls-cert-file {} tls-key-file {} {more}", made.path("next.crt"), made.path(key)))
    };
    for (key, more, cause) in [
        ("node.key", "", "does not belong to the certificate"),
        ("none.key", "", "No such file"),
        ("next.crt", "", "no private key"),
        ("locked.key", "", "tls-key-file-pass is not set"),
        ("locked.key", "tls-key-file-pass wrong", "tls-key-file-pass is wrong"),
        ("old-locked.key", "tls-key-file-pass wrong", "tls-key-file-pass is wrong"),
    ] {
        let refusal = set(key, more).text();
        assert!(refusal.contains(&made.path(key)) && refusal.contains(cause), "{refusal}");
    }
    assert!(set("next.key", "tls-protocols TLSv1.1").text().contains("only TLSv1.2 and TLSv1.3"));
    assert!(set("next.key", "tls-ciphers RC4-MD5").text().contains("tls-ciphers allows none"));
    let days = || (server.info_number("tls_server_cert_expires_in_seconds") + 3600) / 86_400;
    assert_eq!((days(), made.s_client(port, "node", "").contains("CN = next")), (30, false));
    for (key, more) in [("pkcs1.key", ""), ("locked.key", "tls-key-file-pass secret"), ("next.key", "tls-auto-reload-interval 1")]
    {
        assert_eq!(set(key, more), Value::ok());
        assert_eq!((days(), made.cli(port, "node", "PING").as_str()), (3, "PONG"));
    }
    made.issue("next", "ca", CURVE, "-days 5");
    wait_until("the new files are loaded", || days() == 5);
    assert_eq!(made.cli(port, "node", "PING"), "PONG");

    let (code, log) =
        Server::kvcore_to_its_end(made.dir.path(), 1, &["--tls-port", &free_port().to_string(), "--tls-cert-file", "node.key"]);
    assert!(code == Some(1) && log.contains("tls-cert-file node.key: it has no certificate"), "{log}");
}

#[test]
fn a_self_signed_certificate_and_a_directory_of_authorities_do() {
    let made = Certificates::new();
    let [own, key, dir] = ["ca.crt", "ca.key", ""].map(|file| made.path(file));
    // A certificate that is no authority's may be there too. The stranger's has no hash as its name.
    made.openssl("rehash .");
    made.self_signed("stranger");
    fs::write(made.path("leaf"), "keyUsage=digitalSignature").unwrap();
    made.issue("of-node", "node", CURVE, "");
    made.issue("modern-of-node", "node", CURVE, "-extfile leaf");
    let (server, first) =
        made.server(ONE, &["--tls-cert-file", &own, "--tls-key-file", &key, "--tls-ca-cert-file", "", "--tls-ca-cert-dir", &dir]);
    assert_eq!(
        ["ca", "stranger", "of-node", "modern-of-node"].map(|name| made.cli(first, name, "PING") == "PONG"),
        [true, false, false, false]
    );
    let (mut client, second) = (server.client(), free_port());
    ok(&mut client, &format!("CONFIG SET tls-port {second} port 0"));
    assert_eq!(made.cli(second, "node", "PING"), "PONG");
    assert!(Client::connect(first).is_err() && Client::connect(server.port).is_err());
}

#[test]
fn versions_suites_and_resumption_are_as_configured() {
    let made = Certificates::new();
    let suites = ["--tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256:TLS_AES_256_GCM_SHA384", "--tls-ciphers", "EECDH+AES128"];
    let (server, port) = made.server(TWO, &suites);
    let shows = |options: &str, line: &str| {
        let printed = made.s_client(port, "node", options);
        assert!(printed.contains(line) && printed.contains("+PONG"), "{options}: no {line:?} in\n{printed}");
    };
    shows("-tls1_2", "Cipher is ECDHE-RSA-AES128-GCM-SHA256");
    shows("", "Cipher is TLS_AES_256_GCM_SHA384");
    ok(&mut server.client(), "CONFIG SET tls-prefer-server-ciphers yes tls-session-cache-size 100");
    shows("-sess_out session", "New, TLSv1.3, Cipher is TLS_CHACHA20_POLY1305_SHA256");
    shows("-sess_in session", "Reused, TLSv1.3");
    for change in ["tls-session-cache-timeout 0", "tls-session-cache-timeout 300 tls-session-caching no"] {
        ok(&mut server.client(), &format!("CONFIG SET {change}"));
        shows("-sess_out session", "New,");
        shows("-sess_in session", "New,");
    }
    ok(&mut server.client(), "CONFIG SET tls-protocols TLSv1.3");
    assert!(!made.s_client(port, "node", "-tls1_2").contains("+PONG"));
}

/// rustls by itself answers a key on X25519 by asking for one on P-384, which costs a round trip and more than the signature.
#[test]
fn keys_are_exchanged_on_the_curve_that_the_client_prefers() {
    let made = Certificates::new();
    let (_server, port) = made.server(ONE, &[]);
    for (groups, chosen) in [("X25519:P-384", "X25519"), ("P-256:P-384:X25519", "prime256v1"), ("P-384:X25519", "secp384r1")] {
        for version in ["-tls1_3", "-tls1_2"] {
            let printed = made.s_client(port, "node", &format!("{version} -msg -groups {groups}"));
            let is_chosen = printed.lines().any(|line| line.contains("Temp Key") && line.contains(chosen));
            assert!(is_chosen && printed.contains("+PONG"), "{groups} {version}:\n{printed}");
            assert_eq!(printed.matches(", ClientHello").count(), 1, "{groups} {version}");
        }
    }
    assert!(made.s_client(port, "node", "-msg -groups X448").contains("fatal handshake_failure"));
}

#[test]
fn keys_are_exchanged_only_on_the_listed_groups() {
    let made = Certificates::new();
    let (server, port) = made.server(ONE, &["--tls-groups", "X448"]);
    server.logs("tls-groups is ignored");
    let mut client = server.client();
    assert!(client.run("CONFIG SET tls-groups P-521").text().contains("it allows none of"));
    let is_served = |options: &str, group| made.s_client(port, "node", &format!("{options} -groups {group}")).contains("+PONG");
    // The invalid name leads to a session on OpenSSL.
    for (list, options) in [("X448:secp384r1", "-tls1_3"), ("DEFAULT:-x25519", "-tls1_2"), ("*P-384", "-servername node:6379")] {
        ok(&mut client, &format!("CONFIG SET tls-groups {list}"));
        assert!(is_served(options, "X25519:P-384") && !is_served(options, "X25519"), "{list}");
    }
    ok(&mut client, "CONFIG SET tls-groups X25519MLKEM768");
    assert!(!is_served("-tls1_3", "X25519") && !is_served("-servername node:6379", "X25519"));
}

/// A connection to a server with the certificate `named`. It has sent nothing yet.
fn silent_client(made: &Certificates, port: u16) -> StreamOwned<ClientConnection, TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(made.path("ca.crt")).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
    let config =
        Arc::new(builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth());
    let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    StreamOwned::new(ClientConnection::new(config, "named".try_into().unwrap()).unwrap(), socket)
}

/// The hellos and the established client's requests arrive while the server is stopped, so the test's own speed does not matter.
/// Each of the client's rounds lasts longer than a turn may, and reports the core's sends, one of which answers each hello.
#[test]
fn a_storm_of_handshakes_does_not_starve_an_established_client() {
    const STORM: usize = 100;
    const ROUNDS: usize = 20;
    let made = Certificates::new();
    fs::write(made.path("name"), "subjectAltName=DNS:named").unwrap();
    made.issue("named", "ca", CURVE, "-extfile name");
    let [own, key] = ["named.crt", "named.key"].map(|file| made.path(file));
    let options = ["--tls-cert-file", &own, "--tls-key-file", &key, "--tls-auth-clients", "no", "--enable-debug-command", "yes"];
    let (server, port) = made.server(ONE, &options);
    let ping = |client: &mut StreamOwned<ClientConnection, TcpStream>| {
        let mut reply = [0; 7];
        client.write_all(b"PING\r\n").and_then(|()| client.read_exact(&mut reply)).unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
    };
    let (mut plain, mut established) = (server.client(), silent_client(&made, port));
    ping(&mut established);
    let mut storm: Vec<_> = (0..STORM).map(|_| silent_client(&made, port)).collect();
    wait_until("all are accepted", || plain.info("clients", "connected_clients").parse::<usize>().unwrap() >= STORM + 2);
    ok(&mut plain, "CONFIG RESETSTAT");

    server.signal("STOP");
    for client in &mut storm {
        client.conn.write_tls(&mut client.sock).unwrap();
    }
    established.write_all(("DEBUG SLEEP 0.002\r\nINFO stats\r\n".repeat(ROUNDS) + "QUIT\r\n").as_bytes()).unwrap();
    server.signal("CONT");
    let mut replies = String::new();
    established.read_to_string(&mut replies).unwrap();
    let sends: Vec<usize> =
        replies.lines().filter_map(|line| line.strip_prefix("total_writes_processed:")?.parse().ok()).collect();
    assert_eq!(sends.len(), ROUNDS, "{replies}");
    assert!(sends[ROUNDS - 1] < STORM, "the client has waited for the storm: {sends:?}");
    assert!(sends.chunk_by(usize::eq).count() >= ROUNDS / 4, "the client was not answered in many turns: {sends:?}");
    storm.iter_mut().for_each(ping);
}

/// Regression: the commands behind the last message of the handshake counted as a part of it, which has a limit.
#[test]
fn a_client_may_send_much_right_behind_its_handshake() {
    let made = Certificates::new();
    fs::write(made.path("name"), "subjectAltName=DNS:named").unwrap();
    made.issue("named", "ca", CURVE, "-extfile name");
    let [own, key] = ["named.crt", "named.key"].map(|file| made.path(file));
    let (server, port) = made.server(TWO, &["--tls-cert-file", &own, "--tls-key-file", &key, "--tls-auth-clients", "no"]);
    let mut clients: Vec<_> = (0..8).map(|_| silent_client(&made, port)).collect();
    for StreamOwned { conn, sock } in &mut clients {
        conn.write_tls(sock).unwrap();
        while conn.is_handshaking() {
            conn.read_tls(sock).and_then(|_| conn.process_new_packets().map_err(std::io::Error::other)).unwrap();
        }
        conn.set_buffer_limit(None);
        conn.writer()
            .write_all(format!("*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n$500000\r\n{}\r\n", "x".repeat(500_000)).as_bytes())
            .unwrap();
        sock.set_nonblocking(true).unwrap();
    }
    server.signal("STOP");
    for StreamOwned { conn, sock } in &mut clients {
        while conn.wants_write() && conn.write_tls(sock).is_ok() {}
        sock.set_nonblocking(false).unwrap();
    }
    server.signal("CONT");
    for client in &mut clients {
        let mut reply = [0];
        client.flush().and_then(|()| client.read_exact(&mut reply)).unwrap();
    }
    assert_eq!(server.client().run("STRLEN k").integer(), 8 * 500_000);
}

#[test]
fn plain_text_and_half_a_handshake_are_closed_without_a_flood() {
    let made = Certificates::new();
    let (server, port) = made.server(TWO, &["--max-new-tls-connections-per-cycle", "2"]);
    let open = |bytes: &[u8]| {
        let mut client = Client::connect(port).unwrap();
        let _closed_already = client.try_send_raw(bytes);
        client
    };
    let mut stuck = [open(b""), open(b"\x16\x03\x01\x02\x00\x01\x00")];
    let began = std::time::Instant::now();
    for bytes in
        std::iter::repeat_n(&b"SET key value\r\n"[..], 200).chain([&b"\x16\x03\x01\x00\x04\x01\xff\xff\xff".repeat(100_000)[..]])
    {
        let answer = open(bytes).read_until_closed(PATIENCE).expect("closed");
        assert!(!answer.starts_with(b"+") && answer.len() < 20, "{answer:?}");
    }
    let lines = server.log().matches("Error on a client's TLS connection").count() as u64;
    assert!((1..=2 * (began.elapsed().as_secs() + 1)).contains(&lines), "{}", server.log());
    stuck.iter_mut().for_each(|client| drop(client.read_until_closed(PATIENCE).expect("closed")));
    assert_eq!(made.cli(port, "node", "EXISTS key"), "0");
}

#[test]
fn a_client_too_many_is_told_so_after_its_handshake() {
    let made = Certificates::new();
    let (server, port) = made.server(TWO, &[]);
    let mut only = server.client();
    ok(&mut only, "CONFIG SET maxclients 1");
    assert_eq!(made.cli(port, "node", "PING"), "ERR max number of clients reached");
    assert_eq!(only.info("stats", "rejected_connections"), "1");
}

#[test]
fn redis_py_and_ioredis_send_much_and_move_between_cores() {
    let made = Certificates::new();
    for extra in [&[][..], &["--appendonly", "yes", "--appendfsync", "always"]] {
        let (_server, port) = made.server(Program::Kvcore { cores: 4 }, extra);
        python(port, "tls.py", &[&made.path("")]);
        node(port, "tls.js", &[&made.path("")]);
    }
}

/// Data goes from `first` to its replica; then they change places.
fn replicate(made: &Certificates, programs: [Program; 2], extra: &[&str]) {
    let options = [FOLLOWING, &["--tls-replication", "yes"], extra].concat();
    let [(first, first_port), (second, second_port)] = programs.map(|program| made.server(program, &options));
    fill(&first);
    second.follow(first_port);
    second.linked();
    assert!(first.info("slave0").contains(&format!("port={second_port},")), "{}", first.info("slave0"));
    first.client().run("SETRANGE long 3000000 x");
    assert_eq!(first.client().run("WAIT 1 20000"), Value::Integer(1));
    second.stand_alone();
    first.follow(second_port);
    second.client().run("APPEND long y");
    crate::harness::following::caught_up(&second, &[&first]);
    assert_eq!([&first, &second].map(|server| server.client().run("STRLEN long").integer()), [3_000_002; 2]);
    assert_eq!(second.info_number("sync_full"), 0);
    if !programs.iter().any(|program| matches!(program, Program::Later(_))) {
        check_same(&second, &[&first]);
    }
}

#[test]
fn replication_is_encrypted() {
    let made = Certificates::new();
    made.issue("client", "ca", CURVE, "");
    replicate(&made, [TWO, REDIS], &["--repl-diskless-sync", "no"]);
    replicate(&made, [REDIS, TWO], &["--tls-protocols", "TLSv1.2"]);
    made.openssl("pkcs8 -topk8 -in client.key -passout pass:secret -out locked.key");
    let [own, key] = ["client.crt", "locked.key"].map(|file| made.path(file));
    replicate(
        &made,
        [TWO, ONE],
        &["--tls-client-cert-file", &own, "--tls-client-key-file", &key, "--tls-client-key-file-pass", "secret"],
    );
}

#[test]
fn a_primary_of_another_authority_is_not_followed() {
    let (made, other) = (Certificates::new(), Certificates::new());
    let (primary, port) = other.server(ONE, &["--tls-auth-clients", "no"]);
    let (replica, _) = made.server(ONE, &["--tls-replication", "yes"]);
    replica.follow(port);
    replica.logs("Error on a TLS connection with another node: invalid peer certificate");
    assert_eq!(primary.info_number("connected_slaves"), 0);
}

/// Two Sentinels, the second of the program `other`, replace a primary. Only the TLS ports are known to them.
fn fail_over(made: &Certificates, other: Program) {
    let options = [FOLLOWING, &["--tls-replication", "yes"]].concat();
    let [(mut primary, first), (replica, second)] = [other, TWO].map(|program| made.server(program, &options));
    replica.follow(first);
    replica.linked();
    let sentinels = [ONE, other].map(|program| {
        let file = made.path(&format!("{}.conf", free_port()));
        fs::write(&file, monitoring(first, 2)).unwrap();
        let (sentinel, _) = made.server(program, &[&file, "--sentinel", "--tls-replication", "yes"]);
        hurry(&mut sentinel.client());
        sentinel
    });
    wait_until("they know each other", || {
        sentinels.iter().all(|one| crate::harness::sentinels::knows(&mut one.client(), 1, "1"))
    });
    primary.kill();
    wait_until("the replica is the primary", || sentinels.iter().all(|one| primary_port(&mut one.client()) == second));
}

#[test]
fn sentinels_fail_over_with_tls() {
    fail_over(&Certificates::new(), REDIS);
}

/// Two primaries and a replica. Clients with and without TLS are sent to their own kind of port, and keys move.
fn cluster(made: &Certificates, other: Program) {
    let nodes = [TWO, other, ONE].map(|program| {
        let bus = free_port().to_string();
        let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--tls-cluster", "yes", "--tls-replication", "yes"];
        let (server, port) = made.server(program, &[FOLLOWING, &cluster].concat());
        (server, port, bus)
    });
    let run = |at: usize, words: &str| made.cli(nodes[at].1, "node", words);
    assert_eq!([run(0, "CLUSTER ADDSLOTSRANGE 0 8000"), run(1, "CLUSTER ADDSLOTSRANGE 8001 16383")], ["OK"; 2]);
    nodes[1..].iter().for_each(|(_, port, bus)| assert_eq!(run(0, &format!("CLUSTER MEET 127.0.0.1 {port} {bus}")), "OK"));
    let ids = [0, 1].map(|at| run(at, "CLUSTER MYID"));
    wait_until("the replica knows its primary", || run(2, &format!("CLUSTER REPLICATE {}", ids[1])) == "OK");
    // The slot of `a` is 15495, that of `b` 3300.
    for (at, key, slot) in [(0, "a", 15495), (1, "b", 3300)] {
        let (owner, port, _) = &nodes[1 - at];
        wait_until("TLS clients are redirected", || run(at, &format!("GET {key}")) == format!("MOVED {slot} 127.0.0.1:{port}"));
        let moved = format!("MOVED {slot} 127.0.0.1:{}", owner.port);
        wait_until("others too", || nodes[at].0.client().command(&["GET", key]) == Value::Error(moved.clone()));
    }
    assert_eq!([run(0, "-c SET a 1"), run(1, "-c SET b 2")], ["OK"; 2]);
    assert_eq!(run(1, &format!("CLUSTER SETSLOT 3300 IMPORTING {}", ids[0])), "OK");
    assert_eq!(run(0, &format!("CLUSTER SETSLOT 3300 MIGRATING {}", ids[1])), "OK");
    assert_eq!(run(0, &format!("MIGRATE 127.0.0.1 {} b 0 20000", nodes[1].1)), "OK");
    wait_until("the replica has both keys", || run(2, "DBSIZE") == "2");
    assert!(run(0, "CLUSTER SHARDS").contains(&format!("port\n{}\ntls-port\n{}", nodes[1].0.port, nodes[1].1)));
    assert_eq!([run(0, "-c HSET {a}h t word"), run(0, "FT.CREATE i SCHEMA t TEXT")], ["1", "OK"]);
    let found = run(0, "FT.SEARCH i word NOCONTENT");
    assert!(
        if matches!(other, Program::Kvcore { .. }) { found == "1\n{a}h" } else { found.contains("not known to search") },
        "{found}"
    );
}

#[test]
fn a_search_across_the_cluster_is_encrypted() {
    cluster(&Certificates::new(), ONE);
}

#[test]
fn a_cluster_is_encrypted() {
    cluster(&Certificates::new(), REDIS);
}

#[test]
fn later_servers_replicate_watch_and_cluster_with_tls() {
    let made = Certificates::new();
    for later in [Later::Redis88, Later::Valkey91].map(Program::Later) {
        replicate(&made, [later, TWO], &[]);
        replicate(&made, [TWO, later], &[]);
        fail_over(&made, later);
        cluster(&made, later);
    }
}

#[test]
fn a_node_announces_the_port_that_it_is_told() {
    let (made, bus) = (Certificates::new(), free_port().to_string());
    let (_server, port) =
        made.server(ONE, &["--cluster-enabled", "yes", "--cluster-port", &bus, "--cluster-announce-tls-port", "7443"]);
    assert!(made.cli(port, "node", "CLUSTER NODES").contains(&format!(":7443@{bus}")));
}

#[test]
fn embedded_sentinels_fence_with_tls() {
    let (made, sentinel_port, own) = (Certificates::new(), free_port(), free_port());
    let file = made.path("node.conf");
    fs::write(&file, format!("sentinel-port {sentinel_port}\n{}", monitoring(own, 1))).unwrap();
    let (server, _) =
        made.server(ONE, &[&file, "--tls-port", &own.to_string(), "--tls-replication", "yes", "--sentinel-fencing", "yes"]);
    assert_eq!(made.cli(sentinel_port, "node", "ROLE").lines().next(), Some("sentinel"));
    wait_until("the Sentinel has given a lease", || server.client().run("SET key value") == Value::ok());
}
