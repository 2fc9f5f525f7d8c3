//! The audit lines in the log.

use crate::harness::busy::key_of;
use crate::harness::following::{TWO, caught_up};
use crate::harness::sentinels::Watched;
use crate::harness::{Client, Server, Value, free_port, http, ok, wait_until, words};
use crate::user_statistics::{layouts, tenant};

/// The lines without their beginning.
fn lines(server: &Server) -> Vec<String> {
    server.log().lines().filter_map(|line| Some(line.split_once(" * Audit: ")?.1.to_owned())).collect()
}

/// Checks the lines that a server has written since the last check.
struct Reader<'a> {
    server: &'a Server,
    seen: usize,
}

impl Reader<'_> {
    fn from_now(server: &Server) -> Reader<'_> {
        Reader { server, seen: lines(server).len() }
    }

    /// `expected` lacks the fields that tell the connection.
    #[track_caller]
    fn expect(&mut self, expected: &[&str]) {
        wait_until(&format!("the log has {expected:?}"), || lines(self.server).len() >= self.seen + expected.len());
        let new = lines(self.server).split_off(self.seen);
        self.seen += new.len();
        let is_kept =
            |field: &&str| !["addr=127.0.0.1:", "laddr=127.0.0.1:", "id=", "db=0"].iter().any(|start| field.starts_with(start));
        assert_eq!(Vec::from_iter(new.iter().map(|line| Vec::from_iter(line.split(' ').filter(is_kept)).join(" "))), expected);
    }

    #[track_caller]
    fn after(&mut self, client: &mut Client, line: &str, expected: &str) {
        client.run(line);
        self.expect(&[expected]);
    }
}

#[test]
fn a_line_tells_who_has_run_what_on_any_route() {
    for server in layouts(&["--rename-command", "FLUSHDB", "hidden-name"]) {
        let mut alice = tenant(&server, "alice", "-swapdb");
        let mut log = Reader::from_now(&server);
        log.after(&mut alice, "flushall async", r#"user=alice command="FLUSHALL ASYNC" result=OK"#);
        let own = alice.run("CLIENT INFO").text();
        let field = |name: &str| own.split(' ').find(|field| field.starts_with(name)).unwrap();
        let connection = format!("user=alice {} {} {} db=0 ", field("addr="), field("laddr="), field("id="));
        assert!(lines(&server).pop().unwrap().starts_with(&connection), "{connection}");

        log.after(&mut alice, "FLUSHALL nonsense", r#"user=alice command="FLUSHALL ?" result=ERR"#);
        log.after(&mut alice, "SWAPDB 0 1", r#"user=alice command="SWAPDB ? ?" result=NOPERM"#);
        alice.pipeline(&["SET a 1", "SET b 1", "SELECT 3", "hidden-name", "SELECT 0", "DEL a b"].map(words));
        log.expect(&[r#"user=alice db=3 command="FLUSHDB" result=OK"#]);
        alice.pipeline(&["MULTI", "FLUSHALL", "DISCARD", "MULTI", "SET a 1", "FLUSHALL", "CONFIG SET hz 11", "EXEC"].map(words));
        log.expect(&[
            r#"user=alice via=multi command="FLUSHALL" result=OK"#,
            r#"user=alice via=multi command="CONFIG SET hz ?" result=OK"#,
        ]);
        for key in (0..3).map(|core| key_of(core, 3, "key")) {
            let script = format!("EVAL \"redis.call('set', KEYS[1], '{key}') return redis.call('flushall')\" 1 {key}");
            log.after(&mut alice, &script, r#"user=alice via=script command="FLUSHALL" result=OK"#);
            let script = format!("EVAL \"return redis.call('swapdb', 0, 1)\" 1 {key}");
            log.after(&mut alice, &script, r#"user=alice via=script command="SWAPDB ? ?" result=ERR"#);
        }
        let script = "EVAL \"return redis.call('slowlog', 'reset')\" 0";
        log.after(&mut alice, script, r#"user=alice via=script command="SLOWLOG RESET" result=OK"#);
        let library = r##"FUNCTION LOAD REPLACE "#!lua name=lib\nredis.register_function('f', function() end)""##;
        log.after(&mut alice, library, r#"user=alice command="FUNCTION LOAD REPLACE ?" result=OK"#);
        log.after(&mut alice, "FT.CREATE idx SCHEMA secret TEXT", r#"user=alice command="FT.CREATE idx SCHEMA ? ?" result=OK"#);
        log.after(&mut alice, "FT.DROPINDEX idx DD", r#"user=alice command="FT.DROPINDEX idx DD" result=OK"#);
        log.after(
            &mut alice,
            "CLIENT KILL USER default ID 99",
            r#"user=alice command="CLIENT KILL USER default ID 99" result=OK"#,
        );
        ok(&mut alice, "SAVE");
        log.expect(&[r#"user=alice command="SAVE" result=started"#, r#"user=alice command="SAVE" result=OK"#]);

        let mut client = server.client();
        client.pipeline(&["FLUSHALL", "AUTH alice secret", "FLUSHALL", "RESET", "SCRIPT FLUSH"].map(words));
        log.expect(&[
            r#"user=default command="FLUSHALL" result=OK"#,
            r#"user=alice command="FLUSHALL" result=OK"#,
            r#"user=default command="SCRIPT FLUSH" result=OK"#,
        ]);
        log.after(&mut alice, "ACL DELUSER alice", r#"user=alice command="ACL DELUSER alice" result=OK"#);
        client.send(&["SHUTDOWN", "NOSAVE"]);
        log.expect(&[r#"user=default command="SHUTDOWN NOSAVE" result=started"#]);
    }
}

#[test]
fn no_secret_or_value_is_shown_and_text_stays_text() {
    let port = free_port();
    let server = Server::kvcore(2, &["--metrics-port", &port.to_string(), "--loglevel", "warning"]);
    let mut admin = server.client();
    let mut log = Reader::from_now(&server);
    let hash = "ab".repeat(32);
    for (line, shown, result) in [
        (&*format!("ACL SETUSER bob on >hush #{hash} ~app:* +@all"), "ACL SETUSER bob on >? #? ~app:* +@all", "OK"),
        ("ACL SETUSER bob hush", "ACL SETUSER ? ?", "ERR"),
        ("ACL SETUSER >hush", "ACL SETUSER >?", "OK"),
        (r#"ACL SETUSER "x\"\x1b\xff=" on >hush +@all"#, "ACL SETUSER x%22%1B%FF%3D on >? +@all", "OK"),
        ("ACL SETUSER eve off >hush", "ACL SETUSER eve off >?", "OK"),
        ("CONFIG SET masterauth hush dbfilename hush", "CONFIG SET masterauth ? dbfilename ?", "ERR"),
        ("CONFIG SET hush port", "CONFIG SET ? ?", "ERR"),
        ("CONFIG SET masterauth port", "CONFIG SET masterauth ?", "OK"),
        ("FT.DICTADD words hush", "FT.DICTADD ? ?", "OK"),
        (r#"FT.CREATE "a\r\n* Audit: user=bob" SCHEMA f TAG"#, "FT.CREATE a%0D%0A*%20Audit:%20user%3Dbob SCHEMA ? ?", "OK"),
        ("ACL LOG RESET", "ACL LOG RESET", "OK"),
        ("REPLICAOF NO ONE", "REPLICAOF NO ONE", "OK"),
    ] {
        log.after(&mut admin, line, &format!("user=default command=\"{shown}\" result={result}"));
    }
    let mut client = server.client();
    for (line, expected) in [
        ("AUTH hush", r#"user=default command="AUTH" result=ERR reason=no-password-set"#),
        ("AUTH bob hush2", r#"user=bob command="AUTH" result=WRONGPASS reason=wrong-password"#),
        ("AUTH hush bob", r#"user=? command="AUTH" result=WRONGPASS reason=unknown-user"#),
        ("HELLO 3 AUTH eve hush", r#"user=eve command="HELLO" result=WRONGPASS reason=user-off"#),
    ] {
        log.after(&mut client, line, expected);
    }
    assert_eq!(http::get(port, "/metrics", &[&http::basic("hush:bob")]).status, 401);
    log.expect(&[r#"user=? command="HELLO" result=WRONGPASS reason=unknown-user"#]);
    assert!(lines(&server).pop().unwrap().contains(&format!(" laddr=127.0.0.1:{port} ")));
    ok(&mut client, r#"AUTH "x\"\x1b\xff=" hush"#);
    log.after(&mut client, "FLUSHDB", r#"user=x%22%1B%FF%3D command="FLUSHDB" result=OK"#);

    let line = "CONFIG SET requirepass hush hide-user-data-from-log yes";
    log.after(&mut admin, line, r#"user=default command="CONFIG SET requirepass ? hide-user-data-from-log ?" result=OK"#);
    log.after(&mut admin, "ACL SETUSER bob ~hush", r#"user=default command="ACL SETUSER ? ?" result=OK"#);
    log.after(&mut server.client(), "FLUSHALL", r#"user=? command="FLUSHALL" result=NOAUTH"#);
    assert!(!server.log().contains("hush") && !server.log().contains(&hash), "{}", server.log());
}

#[test]
fn switching_the_lines_off_and_on_is_audited() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    let mut log = Reader::from_now(&server);
    for (directive, off, on) in [("audit-log", "no", "yes"), ("loglevel", "nothing", "notice"), ("audit-log", "no", "all")] {
        let expected = format!("user=default command=\"CONFIG SET {directive} ?\" result=OK");
        log.after(&mut admin, &format!("CONFIG SET {directive} {off}"), &expected);
        ok(&mut admin, "FLUSHALL");
        assert!(admin.run("AUTH nobody x").is_error());
        log.after(&mut admin, &format!("CONFIG SET {directive} {on}"), &expected);
    }
    log.after(&mut admin, "SLOWLOG LEN", r#"user=default command="SLOWLOG LEN" result=OK"#);
}

#[test]
fn floods_are_counted_and_hide_no_flush() {
    let mut server = Server::kvcore(2, &["--audit-log-max-lines", "100"]);
    let mut client = tenant(&server, "noisy", "-swapdb");
    for line in ["AUTH noisy wrong", "SWAPDB 0 1", "SCRIPT FLUSH"] {
        client.pipeline(&vec![words(line); 1000]);
    }
    ok(&mut client, "FLUSHALL");
    let written = lines(&server).into_iter().filter(|line| line.starts_with("user=")).collect::<Vec<_>>();
    assert!(written.last().unwrap().ends_with(r#"command="FLUSHALL" result=OK"#), "{written:?}");
    // A minute may have ended meanwhile.
    assert!((121..250).contains(&written.len()), "{}", written.len());
    let dropped = 3002 - written.len();
    let counts = ["kvcore_audit_lines", "kvcore_audit_dropped_lines"].map(|field| client.info("stats", field));
    assert_eq!(counts, [written.len().to_string(), dropped.to_string()]);
    server.logs("Audit: dropped=");
    server.signal("TERM");
    server.wait_for_exit();
    let reported = |line: &String| line.strip_prefix("dropped=")?.split(' ').next()?.parse::<usize>().ok();
    assert_eq!(lines(&server).iter().filter_map(reported).sum::<usize>(), dropped);
}

#[test]
fn replicas_sentinels_scrapes_and_loading_write_no_lines() {
    let port = free_port();
    let primary = Server::following(TWO, &["--metrics-port", &port.to_string(), "--appendonly", "yes"]);
    let replica = Server::following(TWO, &[]);
    replica.follow(primary.port);
    replica.linked();
    let mut watched = Watched::over(vec![primary, replica], &[TWO, TWO], 2, "");
    let [primary, replica] = &watched.nodes[..] else { unreachable!() };
    let mut client = primary.client();
    for path in ["/metrics", "/", "/page/update?keys=yes", "/readyz"] {
        assert_eq!(http::get(port, path, &[]).status, 200);
    }
    for line in
        ["CONFIG GET *", "CLIENT LIST", "ACL LOG", "ACL LOG 5", "ACL LIST", "ROLE", "FT.CONFIG GET *", "CLIENT NO-EVICT on"]
    {
        assert!(!client.run(line).is_error(), "{line}");
    }
    assert!(!watched.sentinels[0].client().run("SENTINEL CONFIG GET *").is_error());
    client.pipeline(&["SET a 1", "FLUSHALL", "SET b 1"].map(words));
    caught_up(primary, &[replica]);
    // The harness tries a password on each server.
    let own = |server| lines(server).into_iter().filter(|line| !line.ends_with("reason=no-password-set")).collect::<Vec<_>>();
    let [sync, flush] = &own(primary)[..] else { panic!("{}", primary.log()) };
    assert!(sync.ends_with(r#"command="PSYNC ? ?" result=started"#) && flush.contains("FLUSHALL"), "{sync} {flush}");
    assert!(own(replica).iter().all(|line| line.contains("REPLICAOF 127.0.0.1 ")), "{:?}", lines(replica));
    assert!(own(&watched.sentinels[0]).iter().all(|line| line.contains("SENTINEL DEBUG")), "{}", watched.sentinels[0].log());

    watched.sentinels.clear();
    watched.nodes[0].kill();
    watched.nodes[0].start_again();
    assert_eq!(watched.nodes[0].client().run("GET b"), Value::bulk("1"));
    assert_eq!(watched.nodes[0].log().matches("FLUSHALL").count(), 1);
}
