//! `kvcore --compare`: what it finds, what it leaves alone, and that trouble never passes for "same".

use crate::cluster_operations::patient;
use crate::harness::certificates::Certificates;
use crate::harness::clusters::{address, gather, id, replicate};
use crate::harness::following::{ONE, REDIS, TWO, caught_up};
use crate::harness::{Ends, Later, Program, Server, data, fill, free_port, kvcore_path, ok, wait_until};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug)]
struct Outcome {
    code: i32,
    out: String,
    errors: String,
}

impl Outcome {
    /// The lines before the summary.
    fn findings(&self) -> BTreeSet<&str> {
        self.out.lines().take_while(|line| !line.starts_with("Keys: ")).collect()
    }

    #[track_caller]
    fn check(&self, code: i32, words: &str) {
        assert!(self.code == code && (self.out.contains(words) || self.errors.contains(words)), "{self:#?}");
        assert!(code == 0 || !self.out.contains("are the same"), "{self:#?}");
    }
}

fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Outcome {
    let mut command = Command::new(kvcore_path());
    let output = command.arg("--compare").args(arguments).env_clear().envs(environment.iter().copied()).output();
    let output = output.expect("kvcore starts");
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    Outcome { code: output.status.code().expect("an exit code"), out, errors }
}

/// For servers whose data does not change.
fn compare(a: &Server, b: &Server) -> Outcome {
    run(&[&address(a), &address(b), "--compare-patience", "0"], &[])
}

#[track_caller]
fn write(server: &Server, lines: &[&str]) {
    let mut client = server.client();
    for line in lines {
        let reply = client.run(line);
        assert!(!reply.is_error(), "{line}: {reply}");
    }
}

/// Two independent servers with the same data of every type, and with what `lines` write.
fn twins(programs: [Program; 2], lines: &[&str]) -> [Server; 2] {
    let [a, b] = programs.map(|program| Server::following(program, &[]));
    fill(&a);
    write(&a, lines);
    b.follow(a.port);
    caught_up(&a, &[&b]);
    b.stand_alone();
    [a, b]
}

/// What both sides get, what then only B gets, and the finding. `@` stands for the key.
const CHANGES: &[(&str, &str, &str)] = &[
    ("SET @ 1", "DEL @", "only in A (string)"),
    ("PING", "SADD @ a", "only in B (set)"),
    ("SADD @ a", "SET @ a", "the type is set in A, string in B"),
    ("SET @ abc", "SET @ abd", "the strings differ from byte 2"),
    ("SET @ abc", "APPEND @ d", "the length is 3 in A, 4 in B"),
    ("SETRANGE @ 700000 x", "SETRANGE @ 700000 y", "the strings differ from byte 700000"),
    ("SET @ 1 PXAT 4102444800000", "PERSIST @", "the expiry is 4102444800000 in A, none in B"),
    ("SET @ 1 PXAT 4102444800000", "PEXPIREAT @ 4102444801000", ""),
    (
        "SET @ 1 PXAT 4102444800000",
        "PEXPIREAT @ 4102444801001",
        "the expiry is 4102444800000 in A, 4102444801001 in B (1001 ms apart)",
    ),
    ("RPUSH @ a b", "LMOVE @ @ LEFT RIGHT", "element 0 differs"),
    ("COPY list:3000 @", "LSET @ -1 x", "element 2999 differs"),
    ("COPY ints-2:3000 @", "SREM @ 2999; SADD @ 3000", "member \"2999\" is only in A"),
    ("SADD @ 1 2", "SADD @ other-encoding; SREM @ other-encoding", ""),
    ("SADD @ a", "SADD @ b", "member \"b\" is only in B"),
    ("COPY hash:3000 @", "HSET @ element:2996 x", "field \"element:2996\" differs"),
    ("HSET @ a 1", "HSET @ b 1; HDEL @ a", "field \"a\" is only in A"),
    ("HSET @ a 1", "HSET @ b 1", "field \"b\" is only in B"),
    ("COPY hash:3000 @", "HSET @ more 1", "field \"more\" is only in B"),
    ("PFADD @ a b c", "PFCOUNT @", ""),
    ("PFADD @ a b c", "PFDEBUG TODENSE @", ""),
    ("PFADD @ a b c", "PFADD @ d", "the length is 27 in A, 30 in B"),
    ("ZADD @ 1 a 2 b", "ZADD @ 2.5 b", "rank 1 is \"b\" with score 2 in A, \"b\" with score 2.5 in B"),
    ("ZADD @ 1 a", "ZADD @ 1 b; ZREM @ a", "rank 0 is \"a\" with score 1 in A, \"b\" with score 1 in B"),
    ("XADD @ 1 f v", "DEL @; XADD @ 1 f w", "entry 1-0 differs"),
    ("XADD @ 1 f v; XADD @ 3 f v", "DEL @; XADD @ 2 f v; XADD @ 3 f v", "the next entry is 1-0 in A, 2-0 in B"),
    ("XADD @ 1 f v", "XSETID @ 5", "`last-generated-id` is 1-0 in A, 5-0 in B"),
    ("XADD @ 1 f v", "XGROUP CREATE @ g 0", "the number of groups is 0 in A, 1 in B"),
    ("XADD @ 1 f v; XGROUP CREATE @ g 0", "XGROUP SETID @ g 1", "`last-delivered-id` of group \"g\" is 0-0 in A, 1-0 in B"),
    ("COPY stream:500 @", "XACK @ g 1700000110100-2", "`pending` of group \"g\" is 110 in A, 109 in B"),
    (
        "COPY stream:500 @",
        "XCLAIM @ g c 0 1700000110100-2 JUSTID",
        "the consumer of pending entry 1700000110100-2 of group \"g\" is b in A, c in B",
    ),
    (
        "COPY stream:500 @",
        "XCLAIM @ g b 0 1700000110100-2",
        "the delivery count of pending entry 1700000110100-2 of group \"g\" is 1 in A, 2 in B",
    ),
];

#[test]
fn every_kind_of_difference_is_listed_and_nothing_else() {
    let [a, b] = twins([REDIS, TWO], &[]);
    let same = compare(&a, &b);
    same.check(0, "A and B are the same.");
    let keys = 3 * a.client().run("DBSIZE").integer();
    assert!(same.out.starts_with(&format!("Keys: {keys} in A, {keys} in B; 0 different")) && same.errors.is_empty(), "{same:?}");

    let mut expected = BTreeSet::from([r#"different  db9 "\x1b[2J\xff\"\n": only in B (string)"#.to_owned()]);
    write(&b, &["SELECT 9", r#"SET "\x1b[2J\xff\"\n" 1"#]);
    for (number, (of_both, of_b, finding)) in CHANGES.iter().enumerate() {
        for (server, lines) in [(&a, of_both), (&b, of_both), (&b, of_b)] {
            let lines = format!("SELECT 3; {lines}").replace('@', &format!("key{number}"));
            write(server, &lines.split("; ").collect::<Vec<_>>());
        }
        expected.extend((!finding.is_empty()).then(|| format!("different  db3 \"key{number}\": {finding}")));
    }
    let different = compare(&a, &b);
    assert_eq!(different.findings(), expected.iter().map(String::as_str).collect());
    different.check(1, &format!("{} different, 0 changing, 0 unreadable.\nA and B differ.", expected.len()));
    assert_eq!(compare(&b, &a).findings().len(), expected.len());
}

#[test]
fn later_servers_are_compared_with_the_expiries_of_fields() {
    for later in Later::ALL {
        let [a, b] = twins([Program::Later(later), TWO], &["HPEXPIREAT hash:3000 4102444800000 FIELDS 1 element:8"]);
        compare(&a, &b).check(0, "the same");
        write(&b, &["HPERSIST hash:3000 FIELDS 1 element:8"]);
        let finding = "different  db0 \"hash:3000\": the expiry of field \"element:8\" is 4102444800000 in A, none in B";
        assert_eq!(compare(&a, &b).findings(), [finding].into());
    }
}

/// A replica without its primary keeps expired fields, which HLEN counts and for which TYPE finds a hash.
fn expired_fields_do_not_count(program: Program) {
    let (mut primary, [a, b]) = (Server::following(program, &[]), [program, TWO].map(|program| Server::following(program, &[])));
    let many: String = (0..600).map(|number| format!(" field{number} 1")).collect();
    let (large, wider) = (format!("HSET large old 1{many}"), format!("HSET large{many}"));
    write(&primary, &["DEBUG SET-ACTIVE-EXPIRE 0", "HSET small both 1 old 1", "HSET hollow old 1", "EXPIRE hollow 9999", &large]);
    a.follow(primary.port);
    caught_up(&primary, &[&a]);
    ["small", "hollow", "large"].iter().for_each(|key| write(&primary, &[&format!("HPEXPIRE {key} 2000 FIELDS 1 old")]));
    write(&primary, &["SET mark 1"]);
    wait_until("the replica has all", || a.client().run("EXISTS mark").integer() == 1);
    primary.kill();
    wait_until("the fields have expired", || a.client().run("HGET large old").is_null());

    write(&b, &["SET mark 1", "HSET small both 1", &wider]);
    [compare(&a, &b), compare(&b, &a)].iter().for_each(|outcome| outcome.check(0, "the same"));
    write(&b, &["HSET small extra 1", "HSET large old 1", "HSET hollow new 1"]);
    for (outcome, side) in [(compare(&a, &b), "B"), (compare(&b, &a), "A")] {
        let expected = [
            format!("different  db0 \"hollow\": only in {side} (hash)"),
            format!("different  db0 \"large\": field \"old\" is only in {side}"),
            format!("different  db0 \"small\": field \"extra\" is only in {side}"),
        ];
        assert_eq!(outcome.findings(), expected.iter().map(String::as_str).collect(), "{program:?}");
    }
}

#[test]
fn fields_that_have_expired_are_absent() {
    expired_fields_do_not_count(TWO);
}

#[test]
fn fields_that_have_expired_are_absent_on_later_servers() {
    Later::ALL.into_iter().for_each(|later| expired_fields_do_not_count(Program::Later(later)));
}

#[test]
fn expiries_of_fields_that_cannot_be_read_are_not_the_same() {
    let [a, b] = [&["--rename-command", "HPEXPIRETIME", ""][..], &[]].map(|options| Server::start(ONE, options));
    [&a, &b].iter().for_each(|server| write(server, &["HSET hash field 1"]));
    compare(&a, &b).check(0, "the same");
    write(&a, &["HEXPIRE hash 9999 FIELDS 1 field"]);
    compare(&a, &b).check(2, "HPEXPIRETIME is renamed");
}

#[test]
fn the_expiries_of_members_are_compared() {
    let [a, b] = [(); 2].map(|()| Server::following(ONE, &[]));
    [&a, &b].iter().for_each(|server| write(server, &["DEBUG SET-ACTIVE-EXPIRE 0", "SADD set stays"]));
    write(&a, &["SADDEX set PX 1 MEMBERS 1 old", "SADDEX hollow PX 1 MEMBERS 1 old"]);
    wait_until("the members have expired", || a.client().run("SMEMBERS hollow").items().is_empty());
    [compare(&a, &b), compare(&b, &a)].iter().for_each(|outcome| outcome.check(0, "the same"));
    write(&b, &["SPEXPIREAT set 4102444800000 MEMBERS 1 stays"]);
    compare(&a, &b).check(1, "the expiry of member \"stays\" is none in A, 4102444800000 in B");
    let renamed = Server::start(ONE, &["--rename-command", "SPEXPIRETIME", ""]);
    write(&renamed, &["SADDEX set EX 9999 MEMBERS 1 stays"]);
    compare(&renamed, &a).check(2, "SPEXPIRETIME is renamed");
}

#[test]
fn a_type_that_cannot_be_read_is_not_the_same() {
    // No test server has the module, so GET answers for TYPE.
    let [a, b] = [(); 2].map(|()| Server::redis(&["--rename-command", "TYPE", "KIND", "--rename-command", "GET", "TYPE"]));
    [&a, &b].iter().for_each(|server| write(server, &["SET series USDB-TYPE"]));
    compare(&a, &b).check(2, "unreadable db0 \"series\": values of the type USDB-TYPE cannot be compared");
}

#[test]
fn vector_sets_are_compared_without_their_graphs() {
    let [a, b] = [Server::later_redis(&[]), Server::start(TWO, &[])];
    let adds: Vec<String> = (0..300).map(|n| format!("VADD set VALUES 3 0.{n} {} -1.7 e{n}", n % 7)).collect();
    [&a, &b].iter().for_each(|server| write(server, &adds.iter().map(String::as_str).collect::<Vec<_>>()));
    for (lines, finding) in [
        (&["VADD set VALUES 3 1 2 3 e99"][..], "element \"e99\" has different vectors"),
        (&["VADD set VALUES 3 2 4 6 e99"], "element \"e99\" has different vectors"),
        (&["VSETATTR set e7 {}"], "element \"e7\" has different attributes"),
        (&["VREM set e8", "VADD set VALUES 3 1 2 3 f"], "element \"e8\" is only in A"),
        (&["VREM set e9"], "the length is 300 in A, 299 in B"),
    ] {
        compare(&a, &b).check(0, "the same");
        write(&b, lines);
        compare(&a, &b).check(1, finding);
        write(&a, lines);
    }
}

#[test]
fn filters_and_sketches_are_compared() {
    let creates = [
        "BF.RESERVE large 0.01 3000000",
        "CF.RESERVE many 3000000",
        "CMS.INITBYDIM cms 99 3",
        "TOPK.RESERVE top 3",
        "TDIGEST.CREATE td",
        "TS.CREATE ts LABELS l v",
    ];
    let adds = [
        "BF.ADD large @",
        "BF.ADD small @",
        "CF.ADD many @",
        "CF.ADD few @",
        "CMS.INCRBY cms @ 1",
        "TOPK.ADD top @",
        "TDIGEST.ADD td @",
        "TS.ADD ts @ 1",
    ];
    let [a, b] = [ONE, TWO].map(|program| Server::start(program, &[]));
    let add = |server: &Server, item: &str| adds.iter().for_each(|line| write(server, &[&line.replace('@', item)]));
    for server in [&a, &b] {
        write(server, &creates);
        add(server, "1");
    }
    // The number of commands does not count.
    write(&a, &["TOPK.INCRBY top x 2", "TDIGEST.ADD td 5 6"]);
    write(&b, &["TOPK.ADD top x x", "TDIGEST.ADD td 5", "TDIGEST.ADD td 6"]);
    compare(&a, &b).check(0, "the same");
    add(&a, "2");
    add(&b, "3");
    compare(&a, &b).check(1, "8 different");
}

#[test]
fn arrays_are_compared_with_their_indexes_and_cursors() {
    // The two makes compress this value differently.
    let many = format!("ARSET sparse 9223372036854775800{}", format!(" {}", "x".repeat(600)).repeat(20));
    let [a, b] = twins([Program::Later(Later::Redis88), TWO], &[&many, "ARMSET sparse 5 x 18446744073709551614 x"]);
    compare(&a, &b).check(0, "the same");
    for lines in [&["ARSET sparse 5 y"][..], &["ARDEL sparse 5", "ARSET sparse 6 x"], &["ARSEEK sparse 3"]] {
        write(&b, lines);
        compare(&a, &b).check(1, "the values differ");
        write(&a, lines);
    }
}

/// The servers close a client whose replies pile up to 10 MB, which is half of any of these values.
#[test]
fn large_values_are_read_in_slices() {
    let [a, b] = [(); 2].map(|()| Server::redis(&["--client-output-buffer-limit", "normal 10mb 0 0"]));
    let script = "local s = string.rep('x', 50000) for i = 1, 400 do redis.call('RPUSH', 'list', s) redis.call('APPEND', 'string', s) \
                  redis.call('SADD', 'set', i .. s) redis.call('ZADD', 'zset', i, i .. s) redis.call('HSET', 'hash', i, s) \
                  redis.call('XADD', 'stream', i, 'f', s) redis.call('SET', 'many' .. i, s) end";
    [&a, &b].iter().for_each(|server| assert!(server.client().command(&["EVAL", script, "0"]).is_null()));
    compare(&a, &b).check(0, "Keys: 406 in A, 406 in B");
}

#[test]
fn a_key_that_arrives_late_is_looked_at_again() {
    let [a, b] = [(); 2].map(|()| Server::start(ONE, &[]));
    write(&a, &["SET late 1"]);
    std::thread::scope(|scope| {
        let comparison = scope.spawn(|| run(&[&address(&a), &address(&b), "--compare-patience", "60"], &[]));
        wait_until("B has been asked", || !b.info("cmdstat_type").is_empty());
        write(&b, &["SET late 1"]);
        comparison.join().expect("it ends").check(0, "0 different");
    });
}

/// Each side counts by itself, and writes the count into keys of all types.
#[test]
fn keys_that_change_have_no_verdict_unless_one_side_stands_still() {
    const SCRIPT: &str = "local n = redis.call('INCRBY', 'string', ARGV[1]) redis.call('LPUSH', 'list', n) redis.call('SPOP', 'set') \
                          redis.call('SADD', 'set', n) redis.call('HSET', 'hash', n % 9, n) redis.call('ZADD', 'zset', n, n % 9) \
                          redis.call('XADD', 'stream', 'MAXLEN', 1, '*', 'f', n)";
    let [a, b] = [(); 2].map(|()| Server::redis(&[]));
    let while_written = |servers: &[&Server], options: &[&str]| {
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let _ends = Ends(&has_ended);
            scope.spawn(|| {
                let mut clients: Vec<_> = servers.iter().map(|server| server.client()).collect();
                while !has_ended.load(Ordering::SeqCst) {
                    clients
                        .iter_mut()
                        .zip(["1", "-1"])
                        .for_each(|(client, step)| _ = client.command(&["EVAL", SCRIPT, "0", step]));
                    std::thread::sleep(std::time::Duration::from_millis(5));
                }
            });
            wait_until("the keys exist", || b.client().run("DBSIZE").integer() == 6);
            run(&[&[&*address(&a), &address(&b)], options].concat(), &[])
        })
    };
    while_written(&[&a, &b], &[]).check(2, "0 different, 6 changing");
    while_written(&[&a, &b], &["--compare-allow-changing"]).check(0, "changing   db0 \"hash\"");
    while_written(&[&a], &["--compare-allow-changing"]).check(1, "6 different, 0 changing");
}

#[test]
fn a_cluster_is_found_from_one_address() {
    let ([first, second, replica], single) = ([REDIS, TWO, ONE].map(|program| patient(program, &[])), Server::redis(&[]));
    gather(&[&first, &second, &replica]);
    replicate(&replica, &first);
    for mut client in [first.client(), single.client()] {
        data().iter().for_each(|command| assert!(!client.command(command).is_error()));
        ["expires", "12345", "hash:600", "list:5"].iter().for_each(|key| _ = client.run(&format!("PERSIST {key}")));
        ["SET a 1", "SET {a}stays 1"].iter().for_each(|line| ok(&mut client, line));
    }
    compare(&single, &second).check(0, "the same");

    // The slot of `a` is open, and that key is on a node that has no slots yet.
    ok(&mut second.client(), &format!("CLUSTER SETSLOT 15495 IMPORTING {}", id(&first)));
    ok(&mut first.client(), &format!("CLUSTER SETSLOT 15495 MIGRATING {}", id(&second)));
    ok(&mut first.client(), &format!("MIGRATE 127.0.0.1 {} a 0 20000", second.port));
    compare(&first, &single).check(0, "a slot of A is being migrated");
    write(&single, &["SET a 2"]);
    assert_eq!(compare(&first, &single).findings(), ["different  db0 \"a\": the strings differ from byte 0"].into());

    ok(&mut first.client(), &format!("MIGRATE 127.0.0.1 {} {{a}}stays 0 20000", second.port));
    [&second, &first].iter().for_each(|node| ok(&mut node.client(), &format!("CLUSTER SETSLOT 15495 NODE {}", id(&second))));
    wait_until("the replica knows", || replica.client().run("GET a").text().ends_with(&address(&second)));
    caught_up(&first, &[&replica]);
    write(&single, &["SET a 1", "SELECT 1", "SET elsewhere 1"]);
    assert_eq!(compare(&single, &replica).findings(), ["different  db1 \"elsewhere\": only in A (string)"].into());
    assert!(!replica.info("cmdstat_smismember").is_empty(), "the replica itself is read");
    compare(&first, &replica).check(0, "Only the 16383 slots");
    compare(&first, &second).check(0, "Warning: A and B are the same cluster");
}

#[test]
fn passwords_come_from_the_address_a_file_or_the_environment_and_are_never_shown() {
    const PASSWORD: &str = "s3cret $'\"@/";
    let a = Server::redis(&["--requirepass", PASSWORD]);
    let b = Server::start(ONE, &["--unixsocket", "b.sock"]);
    b.client().command(&["ACL", "SETUSER", "ann", "on", ">s3cret", "~*", "+@read", "+info", "+select"]);
    let (file, socket) = (a.dir.path().join("password"), b.dir.path().join("b.sock"));
    std::fs::write(&file, format!("{PASSWORD}\n")).expect("written");
    let (file, socket, plain, ann) =
        (file.to_string_lossy(), socket.to_string_lossy(), address(&a), format!("ann@{}", address(&b)));
    let url = format!("redis://:s3cret%20$'%22%40%2F@{plain}");
    let hidden = Server::redis(&["--rename-command", "AUTH", ""]);
    for (outcome, code, words) in [
        (run(&[&url, &format!("unix://ann:s3cret@{socket}")], &[]), 0, "the same. Their users were not compared."),
        (run(&[&plain, &socket, "--compare-password-file", &file], &[]), 1, "user \"default\": needs no password only in B"),
        (run(&[&plain, &ann], &[("REDISCLI_AUTH", PASSWORD), ("KVCORE_COMPARE_PASSWORD_B", "s3cret")]), 0, "the same"),
        (run(&[&plain, &socket], &[]), 2, "NOAUTH"),
        (run(&[&url, &ann], &[("KVCORE_COMPARE_PASSWORD_B", "s3cret!")]), 2, "refuses the user or the password"),
        (run(&[&format!("redis://:s3cret@{}", address(&hidden)), &socket], &[]), 2, "refuses the user or the password"),
        (run(&["redis://:s3cret", &socket], &[]), 2, "address A is neither"),
    ] {
        outcome.check(code, words);
        assert!(!format!("{outcome:?}").contains("s3cret"), "{outcome:?}");
    }
    let marked = format!("\u{feff}{PASSWORD}\r\n\r\n");
    for saved in [marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), marked.into_bytes()] {
        std::fs::write(&*file, saved).expect("written");
        run(&[&plain, &socket, "--compare-password-file", &file, "--compare-skip-users"], &[]).check(0, "the same");
    }
}

/// A user's rules in A and in B, and the finding.
const USERS: &[(&str, &str, &str)] = &[
    ("on >a >b ~x* ~y* &c +@read -keys (~z +set)", "on >b >a ~y* ~x* &c +get +@read -keys (~z +set)", ""),
    ("on +@all -@hash +hget", "on +@all -@hash +hset +hget -hset", ""),
    ("on >s3cret", "off >s3cret", "is enabled only in A"),
    ("on >s3cret", "on >s3cret >other", "the passwords differ"),
    ("on >s3cret", "on nopass", "needs no password only in B"),
    ("~a*", "%R~a*", "the key pattern \"%R~a*\" is only in B"),
    ("allchannels", "resetchannels", "the channel pattern \"&*\" is only in A"),
    ("+@all -flushall", "+@all", "may run \"flushall\" only in B"),
    ("+config", "+config -config|set", "may run \"config|set\" only in A"),
    ("+select|1", "+select|2", "may run \"select|1\" only in A"),
    ("+get (~a +set)", "+get (~b +set)", "the selectors differ"),
];

fn users_are_compared_beside(program: Program) {
    let a = Server::start(program, &[]);
    let b = Server::start(TWO, &[]);
    assert!(compare(&a, &b).out.ends_with("A and B are the same.\n"));
    write(&a, &[r#"ACL SETUSER "shop\x1b" on >s3cret"#]);
    let mut expected = BTreeSet::from([r#"different  user "shop\x1b": only in A"#.to_owned()]);
    for (number, (of_a, of_b, finding)) in USERS.iter().enumerate() {
        write(&a, &[&format!("ACL SETUSER u{number} {of_a}")]);
        write(&b, &[&format!("ACL SETUSER u{number} {of_b}")]);
        expected.extend((!finding.is_empty()).then(|| format!("different  user \"u{number}\": {finding}")));
    }
    let outcome = compare(&a, &b);
    outcome.check(1, "A and B differ.");
    assert_eq!(outcome.findings(), expected.iter().map(String::as_str).collect());
    run(&[&address(&a), &address(&b), "--compare-skip-users"], &[]).check(0, "Their users were not compared.");
}

#[test]
fn users_are_compared_by_what_they_may_do() {
    users_are_compared_beside(REDIS);
}

#[test]
fn users_of_later_servers_are_compared() {
    for later in [Later::Redis88, Later::Valkey91] {
        users_are_compared_beside(Program::Later(later));
    }
}

#[test]
fn tls_takes_the_certificates_of_redis_s_instructions() {
    let made = Certificates::new();
    made.self_signed("stranger");
    made.openssl("pkcs8 -topk8 -v2 aes256 -in node.key -out locked.key -passout pass:open");
    let servers = [REDIS, ONE].map(|program| made.server(program, &[]));
    servers.iter().for_each(|(server, _)| write(server, &["SET a 1"]));
    let [a, b] = servers.each_ref().map(|(_, port)| format!("rediss://127.0.0.1:{port}"));
    let with = |files: &[&str], environment| {
        let options = ["ca-cert", "cert", "key"].iter().zip(files);
        let options: Vec<_> = options.flat_map(|(kind, file)| [format!("--compare-{kind}-file"), made.path(file)]).collect();
        run(&[&a, &b].into_iter().chain(&options).map(String::as_str).collect::<Vec<_>>(), environment)
    };
    with(&["ca.crt", "node.crt", "node.key"], &[]).check(0, "Keys: 1 in A, 1 in B");
    with(&["ca.crt", "node.crt", "locked.key"], &[("KVCORE_COMPARE_KEY_PASSWORD", "open")]).check(0, "the same");
    with(&["ca.crt", "node.crt", "locked.key"], &[]).check(2, "KVCORE_COMPARE_KEY_PASSWORD is not set");
    with(&["stranger.crt", "node.crt", "node.key"], &[]).check(2, "UnknownIssuer");
    with(&["ca.crt"], &[]).check(2, "has failed");
    with(&[], &[]).check(2, "needs --compare-ca-cert-file");
}

#[test]
fn a_terminal_gets_a_progress_bar() {
    let [a, b] = [(); 2].map(|()| Server::redis(&[]));
    write(&a, &["SET a 1"]);
    let line = format!(r#""$KVCORE" --compare {} {} --compare-patience 0"#, address(&a), address(&b));
    let mut script = Command::new("script");
    script.args(["-qec", &line, "/dev/null"]).env("KVCORE", kvcore_path()).env("TERM", "xterm");
    let output = script.output().expect("script is installed");
    let screen = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(1) && screen.contains("100% of 1 keys") && screen.contains("only in A"), "{screen}");
}

#[test]
fn trouble_is_never_the_same() {
    let [a, b] = [(); 2].map(|()| Server::start(ONE, &[]));
    [&a, &b].iter().for_each(|server| write(server, &["SET a 1", "HSET h f v"]));
    compare(&a, &a).check(0, "Warning: A and B are the same server");
    let against = |other: &str| run(&[&address(&a), other], &[]);
    against(&format!("127.0.0.1:{}", free_port())).check(2, "cannot connect");
    run(&[&address(&a)], &[]).check(2, "2 values required");
    for rule in ["resetkeys ~h", "-scan", "-info", "-hpexpiretime", "-pexpiretime"] {
        write(&b, &[&format!("ACL SETUSER limited reset on nopass ~* +@all {rule}")]);
        against(&format!("limited@{}", address(&b))).check(2, "NOPERM");
    }

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let mock = listener.local_addr().expect("its address").to_string();
    let info = |text: &str| format!("${}\r\n{text}\r\n+OK\r\n", text.len());
    for (replies, words) in [
        (info("loading:1\r\n# Keyspace\r\n"), "LOADING"),
        (info("redis_mode:sentinel\r\n"), "it is a Sentinel"),
        (info("# Keyspace\r\n") + &"-LOADING \x1b[2J\r\n".repeat(4), "LOADING \\x1b[2J"),
        ("HTTP/1.1 400\r\n".to_owned(), "not in Redis's protocol"),
    ] {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut stream = listener.accept().expect("a connection").0;
                let _ = stream.write_all(replies.as_bytes()).and_then(|()| stream.read_to_end(&mut Vec::new()));
            });
            against(&mock).check(2, words);
        });
    }
    run(&[&mock, &mock, "--compare-timeout", "1"], &[]).check(2, "no answer within");
}

#[test]
fn documents_and_indexes_are_compared() {
    let creates = ["same", "altered", "dropped"].map(|name| format!("FT.CREATE {name} ON JSON SCHEMA $[*] AS n NUMERIC"));
    let [a, b] = twins([ONE, TWO], &[&creates[0], &creates[1], &creates[2], "JSON.SET doc $ [1,2]"]);
    compare(&a, &b).check(0, "are the same");
    write(&b, &["FT.DROPINDEX dropped", "FT.ALTER altered SCHEMA ADD $.t AS t TAG"]);
    let outcome = compare(&a, &b);
    outcome.check(1, "A and B differ");
    let expected = [r#"different  index "altered": differs in the field "t""#, r#"different  index "dropped": only in A"#];
    assert_eq!(outcome.findings(), expected.into());
    write(&b, &["JSON.SET doc $[1] 3"]);
    compare(&a, &b).check(1, r#""doc": the values differ"#);
}
