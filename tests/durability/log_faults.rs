//! What the append-only files hold when several things that concern all of them come at once, when a core's file cannot be written, and
//! after crashes that took more from one core's file than from another's.

use crate::harness::busy::{Busy, key_of};
use crate::harness::following::{ONE, REDIS, TWO};
use crate::harness::{Client, Server, Value, copied, encode, ok, wait_until, words};
use std::time::Duration;

/// Commands that concern every core's file, and how their end is seen.
const ABOUT_ALL: &[&str] =
    &["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "MULTI;FLUSHDB;SET in:it 1;EXEC", "BGREWRITEAOF", "CONFIG SET appendonly no"];

/// Regression: two such commands, begun on two cores, could stand in the files in another order than they ran. Writes after them
/// then stood before a FLUSHALL, and an orderly restart lost them.
#[test]
fn what_concerns_all_files_has_one_order() {
    let pairs = ABOUT_ALL.iter().enumerate().flat_map(|(at, first)| ABOUT_ALL[at..].iter().map(move |second| (*first, *second)));
    for (at, (first, second)) in pairs.enumerate() {
        let (first, second) = if at % 2 == 0 { (first, second) } else { (second, first) };
        let server = Server::kvcore(2, &["--appendonly", "yes", "--enable-debug-command", "yes"]);
        let mut clients = [server.client(), server.client()];
        let mut busy = Busy::prepared(&server, (0, 2));
        let send = |client: &mut Client, lines: &str| lines.split(';').for_each(|line| client.send(&words(line)));
        send(&mut clients[0], first);
        busy.begin(3);
        std::thread::sleep(Duration::from_millis(10));
        send(&mut clients[1], second);
        for (client, lines) in clients.iter_mut().zip([first, second]) {
            lines.split(';').for_each(|_| drop(client.reply()));
        }
        busy.ends();
        let client = &mut clients[0];
        (0..50).for_each(|key| ok(client, &format!("SET after:{key} {key}")));
        let keys = client.run("DBSIZE").integer();
        assert!(keys >= 50);
        if [first, second].contains(&"CONFIG SET appendonly no") {
            append_again(&server);
        }
        let expected = server.digest();
        server.client().send(&["SHUTDOWN"]);
        wait_until("it has ended", || server.has_ended());
        let copy = copied(server.dir.path());
        let dir = copy.path().to_str().expect("a path in UTF-8");
        let again = Server::kvcore(2, &["--appendonly", "yes", "--enable-debug-command", "yes", "--dir", dir]);
        assert_eq!(again.digest(), expected, "{first} beside {second}, then {keys} keys:\n{}", again.log());
    }
}

/// Switches appending on again once it has stopped, which is a moment after CONFIG SET is answered.
fn append_again(server: &Server) {
    let manifest =
        || std::fs::read_to_string(server.dir.path().join("appendonlydir/appendonly.aof.manifest")).expect("a manifest");
    let is_rewriting = || server.info("aof_rewrite_in_progress") == "1" || server.info("aof_rewrite_scheduled") == "1";
    std::thread::sleep(Duration::from_millis(300));
    wait_until("no rewrite is under way", || !is_rewriting());
    let before = manifest();
    ok(&mut server.client(), "CONFIG SET appendonly yes");
    wait_until("a new base is whole", || manifest() != before && !is_rewriting());
}

/// Two cores' files of one run.
fn files(server: &Server) -> [std::path::PathBuf; 2] {
    [1, 2].map(|seq| server.dir.path().join(format!("appendonlydir/appendonly.aof.{seq}.incr.aof")))
}

/// Regression: a FLUSHALL whose name does not stand in the script that the client sends (but in a function's library, or in the script's arguments) went to each
/// core's old file: after a restart what had been written since was gone.
#[test]
fn a_flush_by_a_script_takes_only_what_was_there_before() {
    let library = "#!lua name=tools\nredis.register_function('clear', function() redis.call('SET', 'x', 1) return redis.call('FLUSHALL') end)";
    let mut server = Server::kvcore(2, &["--appendonly", "yes"]);
    let mut client = server.client();
    assert_eq!(client.command(&["FUNCTION", "LOAD", library]), Value::bulk("tools"));
    let by_name = ["EVAL", "return redis.call(ARGV[1])", "0", "FLUSHALL"];
    for clear in [&["FCALL", "clear", "0"][..], &by_name[..]] {
        let keys: Vec<String> = (0..4).map(|at| key_of(at % 2, 2, &format!("key{at}:"))).collect();
        keys.iter().for_each(|key| ok(&mut client, &format!("SET {key} before")));
        assert_eq!(client.command(clear), Value::ok());
        assert_eq!(client.run("DBSIZE"), Value::Integer(0));
        keys.iter().skip(1).for_each(|key| ok(&mut client, &format!("SET {key} after")));
        server.kill();
        server.start_again();
        client = server.client();
        let values: Vec<Value> = keys.iter().map(|key| client.run(&format!("GET {key}"))).collect();
        assert_eq!(values, [Value::Null, Value::bulk("after"), Value::bulk("after"), Value::bulk("after")], "{clear:?}");
    }
    // It has written before anybody could know.
    let late = "redis.call('SET', 'x', 1) redis.call(ARGV[1]) return redis.call('MSET', 'a', 1, 'b', 2)";
    assert_eq!(client.command(&["EVAL", late, "0", "FLUSHALL"]), Value::ok());
    server.kill();
    server.start_again();
    let mut client = server.client();
    assert_eq!([client.run("DBSIZE"), client.run("EXISTS a b")], [Value::Integer(2), Value::Integer(2)]);
}

/// Lets no file of the server grow beyond this many bytes.
pub(crate) fn limit_files(server: &Server, bytes: &str) {
    let (process, limit) = (server.process_id().to_string(), format!("--fsize={bytes}:unlimited"));
    let status = std::process::Command::new("prlimit").args(["--pid", &process, &limit]).status();
    assert!(status.is_ok_and(|status| status.success()), "prlimit {limit}");
}

/// Two cores, of which the first has the clients and the longer file. Once files may not grow beyond that length, only the second
/// core can write.
fn with_one_that_cannot_write(policy: &str) -> (Server, String, String) {
    let options = ["--appendonly", "yes", "--appendfsync", policy, "--auto-aof-rewrite-percentage", "0"];
    let server = Server::kvcore(2, &[&options[..], &["--spread-connections", "no"]].concat());
    let (first, second) = (key_of(0, 2, "first"), key_of(1, 2, "second"));
    ok(&mut server.client(), &format!("SET {first} {}", "x".repeat(200_000)));
    wait_until("it is written", || std::fs::metadata(&files(&server)[0]).expect("the file").len() > 200_000);
    (server, first, second)
}

/// Like [`with_one_that_cannot_write`], but neither core can once files are limited to [`PADDING`]. Either may log a pipeline.
fn with_none_that_can_write() -> (Server, String, String) {
    let (server, first, second) = with_one_that_cannot_write("always");
    ok(&mut server.client(), &format!("SET {{{second}}}:padding {}", "x".repeat(PADDING)));
    assert!(std::fs::metadata(&files(&server)[1]).expect("the file").len() > PADDING as u64);
    (server, first, second)
}

const PADDING: usize = 200_000;

fn value_after_a_kill(mut server: Server, key: &str) -> Value {
    server.kill();
    let copy = copied(server.dir.path());
    Server::kvcore(2, &["--appendonly", "yes", "--dir", copy.path().to_str().expect("a path in UTF-8")])
        .client()
        .run(&format!("GET {key}"))
}

/// Regression: one core's success cleared the node's error while another core could not write its file: seconds of acknowledged
/// writes were lost.
#[test]
fn the_disk_is_well_when_every_core_can_write() {
    let (server, first, second) = with_one_that_cannot_write("everysec");
    let mut client = server.client();
    limit_files(&server, &std::fs::metadata(&files(&server)[0]).expect("the file").len().to_string());
    let mut last = 0;
    let mut set = |key: &str, number: u32| client.run(&format!("SET {key} {number}"));
    while set(&first, last + 1) == Value::ok() {
        last += 1;
        assert!(last < 10_000, "writes are taken that can't be written");
    }
    for number in 0..300 {
        assert!(set(&second, number).is_error() && set(&first, 0).is_error(), "refused once, taken again");
        std::thread::sleep(Duration::from_millis(5));
    }
    limit_files(&server, "unlimited");
    wait_until("writes are taken again", || set(&second, 1) == Value::ok());
    assert_eq!(value_after_a_kill(server, &first).text(), last.to_string());
}

/// Sends a pipeline while the disk refuses and the second core is busy. Each command comes with its reply.
/// `written_by`: the position of the one that writes to the first core.
fn is_acknowledged_only_once_on_disk(pipeline: &[(&str, Value)], written_by: usize) {
    let (server, first, second) = with_none_that_can_write();
    let (mut client, with_keys) = (server.client(), |line: &str| line.replace("first", &first).replace("second", &second));
    let busy = Busy::second_core(&server, 6);
    limit_files(&server, &PADDING.to_string());
    client.send_raw(&pipeline.iter().flat_map(|(line, _)| encode(&words(&with_keys(line)))).collect::<Vec<_>>());
    wait_until("the disk has refused", || server.log().contains("Error writing to the AOF file"));
    assert_eq!(server.client().run(&format!("GET {second}")), Value::Null, "reads go on");
    let mut replies: Vec<_> = std::iter::from_fn(|| client.message_within(Duration::from_millis(1500))).collect();
    assert!(replies.len() <= written_by, "it is not on disk, but {pipeline:?} got {replies:?}");
    limit_files(&server, "unlimited");
    busy.ends();
    replies.resize_with(pipeline.len(), || client.reply());
    assert!(replies.iter().eq(pipeline.iter().map(|(_, reply)| reply)), "{pipeline:?} got {replies:?}");
    assert_eq!(value_after_a_kill(server, &first), Value::bulk("new"));
}

/// A reply that leaves after the disk has begun to refuse must not be taken for a read's.
#[test]
fn a_write_is_not_acknowledged_because_its_reply_had_to_wait() {
    let (write, read) = (("SET first new", Value::ok()), ("GET second", Value::Null));
    is_acknowledged_only_once_on_disk(&[write.clone(), read.clone()], 0);
    is_acknowledged_only_once_on_disk(&[read, write], 1);
}

#[test]
fn a_write_is_not_acknowledged_because_its_group_had_to_wait() {
    let pipeline = [("EXISTS {first}:none second", Value::Integer(0)), ("SET first new", Value::ok())];
    is_acknowledged_only_once_on_disk(&pipeline, 1);
}

/// Recovery drops a transaction together with a lost write that came before it in another core's file.
#[test]
fn a_transaction_is_not_acknowledged_while_a_write_that_it_has_seen_is_refused() {
    let (server, first, second) = with_one_that_cannot_write("always");
    let [mut earlier, mut later] = [server.client(), server.client()];
    ok(&mut earlier, &format!("SET {second} {}", "x".repeat(400_000)));
    let mut busy = Busy::prepared(&server, (1, 2));
    limit_files(&server, &std::fs::metadata(&files(&server)[1]).expect("the file").len().to_string());
    busy.begin(6);
    earlier.send(&["SET", &second, "refused"]);
    std::thread::sleep(Duration::from_millis(10));
    later.send(&["MSET", &first, "new", &second, "new"]);
    wait_until("the disk has refused", || server.log().contains("Error writing to the AOF file"));
    // The MSET is answered at once only if it has overtaken the SET, or has come after the failure.
    let reply = later.message_within(Duration::from_millis(1500)).unwrap_or_else(|| {
        assert!(!server.client().run("DBSIZE").is_error(), "reads go on");
        limit_files(&server, "unlimited");
        later.reply()
    });
    assert_eq!(value_after_a_kill(server, &first) == Value::bulk("new"), reply == Value::ok(), "{reply:?}");
}

/// Whether any append-only file of the server has this text.
fn is_appended(server: &Server, text: &str) -> bool {
    let files = std::fs::read_dir(server.dir.path().join("appendonlydir")).expect("the directory").flatten();
    files
        .filter_map(|file| std::fs::read(file.path()).ok())
        .any(|bytes| bytes.windows(text.len()).any(|at| at == text.as_bytes()))
}

/// Regression: under `always` messages to other cores' subscribers and the replication stream left before the sync. Both could
/// tell of a write that a power cut then undid.
#[test]
fn subscribers_and_replicas_hear_only_of_what_is_on_disk() {
    for program in [ONE, TWO, REDIS] {
        let spread: &[&str] = if program == REDIS { &[] } else { &["--spread-connections", "yes"] };
        let options = ["--appendonly", "yes", "--appendfsync", "always", "--notify-keyspace-events", "KA"];
        let server = Server::following(program, &[&options, spread].concat());
        let replica = Server::following(ONE, &[]);
        replica.follow(server.port);
        replica.linked();
        let mut hears: Vec<Client> = (0..3).map(|_| server.client()).collect();
        hears.iter_mut().for_each(|client| _ = client.command(&["PSUBSCRIBE", "*"]));
        let (mut client, mut reader) = (server.client(), replica.client());
        let [a, b] = [0, 1].map(|core| key_of(core, 2, "key"));
        ok(&mut client, "DEBUG AOF-FLUSH-SLEEP 150000");
        let cases = [
            (format!("SET {a} VALUE"), 1),
            (format!("SET {b} VALUE"), 1),
            (format!("MSET {a} VALUE {b} VALUE"), 2),
            (format!("MULTI;SET {a} VALUE;SET {b} VALUE;EXEC"), 2),
            (format!("MULTI;SET {b} VALUE;PUBLISH news {a};EXEC"), 2),
            (format!("SET {a} VALUE;SET {b} VALUE;PUBLISH news {a}"), 3),
        ];
        for (number, (lines, messages)) in cases.iter().enumerate() {
            for watched in ["replica", "subscribers"] {
                let value = format!("{watched}-{number}");
                let commands: Vec<_> = lines.replace("VALUE", &value).split(';').map(words).collect();
                client.send_raw(&commands.iter().flat_map(|command| encode(command)).collect::<Vec<_>>());
                let key = if lines.contains(&format!("SET {b}")) || lines.contains(&format!("{b} VALUE")) { &b } else { &a };
                if watched == "replica" {
                    wait_until("the replica has it", || reader.run(&format!("GET {key}")) == Value::bulk(&value));
                    assert!(is_appended(&server, &value), "{program:?}: a replica has {lines:?} before the disk");
                }
                for hears in &mut hears {
                    (0..*messages).for_each(|_| {
                        hears.message();
                        assert!(is_appended(&server, &value), "{program:?}: a subscriber hears of {lines:?} before the disk");
                    });
                }
                commands.iter().for_each(|_| assert!(!client.reply().is_error()));
            }
        }
        // When `always` ends, messages that wait for the disk are sent.
        for (number, end) in ["appendfsync everysec", "appendfsync always", "appendonly no"].iter().enumerate() {
            client.send_raw(&encode(&["MSET", &a, &number.to_string(), &b, &number.to_string()]));
            ok(&mut server.client(), &format!("CONFIG SET {end}"));
            assert_eq!(client.reply(), Value::ok());
            wait_until("the replica has it", || reader.run(&format!("GET {b}")) == Value::bulk(number.to_string()));
            hears.iter_mut().for_each(|hears| (0..2).for_each(|_| _ = hears.message()));
        }
        assert_eq!(client.run("WAIT 1 0"), Value::Integer(1));
    }
}

/// While the disk refuses, clients can read data that is not on disk. Replicas get that data, too: nothing in the replication
/// stream waits for the disk, and the node can be failed over.
#[test]
fn a_refusing_disk_stops_neither_the_stream_nor_info() {
    let (server, first, second) = with_none_that_can_write();
    let replica = Server::following(ONE, &[]);
    replica.follow(server.port);
    replica.linked();
    let (mut client, mut reader) = (server.client(), replica.client());
    limit_files(&server, &PADDING.to_string());
    client.send_raw(&encode(&["MSET", &first, "new", &second, "new"]));
    wait_until("the replica has it", || reader.run(&format!("GET {first}")) == Value::bulk("new"));
    assert_eq!(server.info("connected_slaves"), "1");
    assert_eq!(client.message_within(Duration::from_millis(300)), None, "it is not on disk");
    assert_eq!(server.client().run("FAILOVER"), Value::ok());
    wait_until("the replica has taken over", || replica.info("role") == "master");
    limit_files(&server, "unlimited");
    assert_eq!(client.reply(), Value::ok());
}

/// Builds a library that makes a disk slow: while the file `slow` exists beside it, a sync does not end, and holds up the writes to
/// its file.
fn mock_slow_disk(dir: &std::path::Path) -> String {
    let source = r#"
        #define _GNU_SOURCE
        #include <sys/syscall.h>
        #include <unistd.h>
        static _Atomic char is_held[65536];
        int fdatasync(int fd) {
            is_held[fd % 65536] = 1;
            while (access(DIR "/slow", F_OK) == 0) usleep(5000);
            is_held[fd % 65536] = 0;
            return 0;
        }
        ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
            while (is_held[fd % 65536]) usleep(5000);
            return syscall(SYS_pwrite64, fd, bytes, count, offset);
        }"#;
    std::fs::write(dir.join("mock.c"), source).expect("a file");
    let define = format!("-DDIR=\"{}\"", dir.display());
    let mut compiler = std::process::Command::new("cc");
    let built = compiler.args(["-shared", "-fPIC", "mock.c", "-o", "mock.so", &define]).current_dir(dir).status();
    assert!(built.is_ok_and(|status| status.success()), "cc builds the mock");
    dir.join("mock.so").display().to_string()
}

/// Regression: writes were acknowledged for as long as a sync held up the log, and all of them died with the process.
#[test]
fn writers_of_all_cores_wait_while_a_sync_holds_up_one_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = mock_slow_disk(dir.path());
    let options = ["--appendonly", "yes", "--io-backend", "epoll"];
    let server = Server::with_environment(crate::harness::Program::Kvcore { cores: 2 }, &options, &[("LD_PRELOAD", &mock)]);
    let [held, other] = [0, 1].map(|core| key_of(core, 2, "key"));
    std::fs::write(dir.path().join("slow"), "").expect("a file");
    let mut writers = [server.client(), server.client()];
    for (writer, key) in writers.iter_mut().zip([&held, &other]) {
        wait_until("a writer waits", || {
            writer.send(&["SET", key, "1"]);
            writer.message_within(Duration::from_secs(1)).is_none()
        });
    }
    assert_eq!(server.client().run(&format!("GET {held}")).text(), "1", "reads go on");
    std::fs::remove_file(dir.path().join("slow")).expect("it exists");
    assert_eq!(writers.map(|mut writer| writer.reply()), [Value::ok(), Value::ok()]);
}

/// The last doubling of its buffer may take the log beyond the budget.
#[test]
fn a_log_that_a_sync_holds_up_stays_near_its_budget() {
    const BUDGET: i64 = 10 << 20;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mock = mock_slow_disk(dir.path());
    let options = ["--appendonly", "yes", "--io-backend", "epoll", "--maxmemory", "1gb", "--maxmemory-headroom", "80mb"];
    let server = Server::with_environment(crate::harness::Program::Kvcore { cores: 1 }, &options, &[("LD_PRELOAD", &mock)]);
    std::fs::write(dir.path().join("slow"), "").expect("a file");
    let mut writer = server.client();
    let mut waits_with = |value: &str| {
        writer.send(&["SET", "key", value]);
        writer.message_within(Duration::from_secs(1)).is_none()
    };
    wait_until("a sync holds up a write", || !waits_with("short") && server.info_number("aof_buffer_length") > 0);
    let value = "v".repeat(7000);
    assert!((0..10_000).any(|_| waits_with(&value)));
    let bytes = server.info_number("mem_aof_buffer");
    assert!(bytes < 2 * BUDGET, "{bytes}");
}
