//! Members of sets that expire, on one core and on two: files, replicas, and older servers.

use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::{Client, Server, Value, ok, wait_until};

/// The year 2100, milliseconds since 1970.
const LATER_MS: u64 = 4_102_444_800_000;
const LARGE: i64 = 6000;

fn write(client: &mut Client, line: &str) {
    assert!(!client.run(line).is_error(), "{line}");
}

/// Small sets on all cores, a large one, one that had expiring members, and what is stored from them.
fn fill(client: &mut Client) {
    for key in 0..8 {
        write(client, &format!("SADD small:{key} 1 2 stays"));
        write(client, &format!("SPEXPIREAT small:{key} {} MEMBERS 2 1 2", LATER_MS + key));
    }
    for batch in 0..LARGE / 100 {
        let members: String = (0..100).map(|member| format!(" {}", 100 * batch + member)).collect();
        write(client, &format!("SADDEX large PXAT {} MEMBERS 100{members}", LATER_MS + batch as u64));
    }
    for line in ["SADD large stays", "SADDEX was EX 100 MEMBERS 1 a", "SADDEX was MEMBERS 1 a", "COPY large copy"] {
        write(client, line);
    }
    for key in 0..4 {
        write(client, &format!("SUNIONSTORE union:{key} small:1 small:2 small:3"));
        write(client, &format!("RENAME small:{} renamed:{key}", key + 4));
    }
}

/// All members with their times.
fn contents(client: &mut Client) -> Vec<String> {
    let mut lines = Vec::new();
    for key in client.run("KEYS *").items().iter().map(Value::text) {
        let mut members: Vec<String> = client.run(&format!("SMEMBERS {key}")).items().iter().map(Value::text).collect();
        members.sort();
        let times = client.run(&format!("SPEXPIRETIME {key} MEMBERS {} {}", members.len(), members.join(" ")));
        lines.push(format!("{key} {members:?} {:?}", times.items().iter().map(Value::integer).collect::<Vec<_>>()));
    }
    lines.sort();
    assert!(lines.len() >= 15);
    lines
}

/// Stores results of sets, on any cores, that have expired members which are not removed yet.
fn store_from_expired(client: &mut Client) {
    ok(client, "DEBUG SET-ACTIVE-EXPIRE 0");
    for key in 0..6 {
        write(client, &format!("SADD source:{key} a b"));
        write(client, &format!("SADDEX source:{key} PX 1 MEMBERS 1 old"));
        wait_until("it has expired", || client.run(&format!("STTL source:{key} MEMBERS 1 old")).to_string() == "[:-2]");
        assert_eq!(client.run(&format!("SUNIONSTORE result:{key} source:{key}")), Value::Integer(2));
        assert_eq!(client.run(&format!("SCARD source:{key}")), Value::Integer(2));
    }
}

fn saved_header(server: &Server) -> String {
    ok(&mut server.client(), "SAVE");
    let file = std::fs::read(server.dir.path().join("dump.rdb")).expect("the file of SAVE");
    String::from_utf8_lossy(&file[..9]).into_owned()
}

#[test]
fn times_are_in_files() {
    for cores in [1, 2] {
        let mut server =
            Server::kvcore(cores, &["--appendonly", "yes", "--appendfsync", "always", "--enable-debug-command", "yes"]);
        fill(&mut server.client());
        store_from_expired(&mut server.client());
        let before = contents(&mut server.client());
        let digest = server.digest();
        for preamble in ["", "yes", "no"] {
            if !preamble.is_empty() {
                let mut client = server.client();
                ok(&mut client, &format!("CONFIG SET aof-use-rdb-preamble {preamble}"));
                client.run("BGREWRITEAOF");
                wait_until("it is rewritten", || client.info("persistence", "aof_rewrite_in_progress") == "0");
            }
            server.kill();
            server.start_again();
            assert_eq!(contents(&mut server.client()), before, "{cores} cores, preamble {preamble:?}");
            assert_eq!(server.digest(), digest);
        }
        assert_eq!(saved_header(&server), "REDIS0017");
        let mut client = server.client();
        ok(&mut client, "DEBUG RELOAD");
        assert_eq!(contents(&mut client), before);
        write(&mut client, "SPERSIST large MEMBERS 1 0");
        assert_ne!(server.digest(), digest);

        // Without such members any redis-server 7.0 reads the file.
        ok(&mut client, "FLUSHALL");
        write(&mut client, "SADDEX was EX 100 MEMBERS 2 1 2");
        write(&mut client, "SPERSIST was MEMBERS 2 1 2");
        assert_eq!(saved_header(&server), "REDIS0010");
        let redis = Server::redis(&["--dir", &server.dir.path().to_string_lossy()]);
        assert_eq!(redis.client().run("SCARD was"), Value::Integer(2));
    }
}

#[test]
fn replicas_leave_expiry_to_their_primary() {
    for programs in [[ONE, TWO], [TWO, ONE]] {
        let [primary, replica] = programs.map(|program| Server::following(program, &[]));
        let mut writer = primary.client();
        let mut reader = replica.client();
        fill(&mut writer);
        replica.follow(primary.port);
        caught_up(&primary, &[&replica]);
        store_from_expired(&mut writer);
        write(&mut writer, "SPEXPIRE large 1 MEMBERS 3 0 1 2");
        write(&mut writer, "SADDEX short PX 1 MEMBERS 2 a b");
        caught_up(&primary, &[&replica]);
        wait_until("they have expired", || reader.run("SMEMBERS short").items().is_empty());
        assert_eq!(reader.run("SMISMEMBER large 0 3").to_string(), "[:0, :1]");
        assert_eq!(reader.run("SCARD large"), Value::Integer(LARGE + 1), "the primary has not removed them");
        ok(&mut writer, "DEBUG SET-ACTIVE-EXPIRE 1");
        wait_until("the primary removes them", || writer.run("EXISTS short") == Value::Integer(0));
        wait_until("the primary removes them", || writer.run("SCARD large") == Value::Integer(LARGE - 2));
        write(&mut writer, "SPOP large 5");
        caught_up(&primary, &[&replica]);
        assert_eq!(contents(&mut reader), contents(&mut writer));
        assert_eq!(replica.digest(), primary.digest());
    }
}

#[test]
fn an_older_replica_follows_while_no_member_expires() {
    let primary = Server::following(TWO, &[]);
    let replica = Server::following(REDIS, &[]);
    replica.follow(primary.port);
    caught_up(&primary, &[&replica]);
    for line in ["SADDEX s MEMBERS 4 a b c d", "SADDEX s PX 0 MEMBERS 1 a", "SEXPIRE s 0 MEMBERS 1 b", "SPERSIST s MEMBERS 1 c"] {
        write(&mut primary.client(), line);
    }
    caught_up(&primary, &[&replica]);
    assert_eq!(replica.client().run("SCARD s"), Value::Integer(2));
    assert_eq!(replica.digest(), primary.digest());
}

#[test]
fn a_set_that_is_called_a_listpack_is_scanned_at_once() {
    let server = Server::following(TWO, &["--redis-version", "7.4.0"]);
    let mut client = server.client();
    for most in [128, 200] {
        for (members, encoding) in [(most, "listpack"), (most + 1, "hashtable")] {
            write(&mut client, &format!("SADD k {}", Vec::from_iter((0..members).map(|n| format!("job:{n}"))).join(" ")));
            for _ in 0..2 {
                assert_eq!(client.run("OBJECT ENCODING k").text(), encoding);
                let scanned = client.run("SSCAN k 0 COUNT 10").items()[1].items().len();
                assert_eq!(scanned == members, encoding == "listpack", "{members}");
                ok(&mut client, "DEBUG RELOAD");
            }
        }
        write(&mut client, "DEL k");
        ok(&mut client, "CONFIG SET set-max-listpack-entries 200");
    }
}

#[test]
fn a_draw_removes_as_many_expired_members_as_it_would_meet() {
    const EXPIRED: usize = 20_000;
    let server = Server::following(ONE, &[]);
    let mut client = server.client();
    ok(&mut client, "DEBUG SET-ACTIVE-EXPIRE 0");
    let numbers = |step: &str| Vec::from_iter((0..EXPIRED).map(|n| format!("{n}{step}"))).join(" ");
    write(&mut client, "SADD s left");
    write(&mut client, &format!("SADDEX s PX 1 MEMBERS {EXPIRED} {}", numbers("")));
    write(&mut client, "HSET h left v");
    write(&mut client, &format!("HSETEX h PX 1 FIELDS {EXPIRED} {}", numbers(" v")));
    wait_until("they have expired", || client.run("HGET h 0").is_null());
    for line in ["SRANDMEMBER s", "HRANDFIELD h"] {
        assert_eq!(client.run(line).text(), "left");
    }
    assert_eq!(server.info_number("expired_subkeys"), 2 * EXPIRED as i64);
}
