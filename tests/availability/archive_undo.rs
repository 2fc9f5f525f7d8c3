//! Finding a mistake in an archive, and undoing it in a live server.

use crate::archive::{BASE, archived};
use crate::harness::archive::{Archive, next_moment, patiently, unix_second};
use crate::harness::clusters::{Clustered, address};
use crate::harness::following::{FOLLOWING, ONE, TWO};
use crate::harness::{Client, Ends, Random, Server, Value, ok};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

/// The exit code of a restore that has left something out.
pub(crate) const PARTIAL: i32 = 3;
const LIBRARY: &str = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)";

/// Runs `--restore`, which must end with this code. Returns its results, and then its other lines.
#[track_caller]
pub(crate) fn expect(archive: &Archive, arguments: &[&str], code: i32) -> String {
    let output = archive.command("--restore").args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// An archive in which every write from now on can be restored.
fn begun(server: &Server) -> Archive {
    let archive = archived(server, &[]);
    next_moment(&[server]);
    archive
}

/// The first field of the first line with these words.
#[track_caller]
fn point<'a>(lines: &'a str, words: &str) -> &'a str {
    let line = lines.lines().find(|line| line.contains(words)).unwrap_or_else(|| panic!("no {words} in\n{lines}"));
    line.split(' ').next().unwrap()
}

/// Sends the lines together. In each, `#` stands for the numbers up to `count`.
fn repeat(client: &mut Client, lines: &[&str], count: usize) {
    let words = |line: &str, number: usize| line.replace('#', &number.to_string()).split(' ').map(str::to_owned).collect();
    let requests: Vec<Vec<String>> = (0..count).flat_map(|number| lines.iter().map(move |line| words(line, number))).collect();
    assert!(!client.pipeline(&requests).iter().any(Value::is_error));
}

fn texts(reply: &Value) -> Vec<String> {
    reply.items().iter().map(Value::text).collect()
}

#[test]
fn a_copy_is_exact_keeps_to_its_database_and_names_conflicts() {
    let primary = Server::following(TWO, &[]);
    let mut archive = begun(&primary);
    let mut client = primary.client();
    let lines = "SET token 1,SELECT 1,SET cart 1,SET same 1,SET \x1b[2J old,SET short 1,FLUSHDB,SET same 1,SET \x1b[2J new";
    repeat(&mut client, &lines.split(',').collect::<Vec<_>>(), 1);
    repeat(&mut client, &["SET short 1 EX 9000", "SELECT 0", "DEL token", "SELECT 1"], 1);
    let members: Vec<String> = (0..600).map(|number| format!("m{number}")).collect();
    let mut set =
        |members: Vec<&String>| client.command(&[vec!["SADD", "set"], members.into_iter().map(|m| &**m).collect()].concat());
    set(members.iter().collect());
    let with_set = next_moment(&[&primary]).to_string();
    primary.client().pipeline(&[vec!["SELECT", "1"], vec!["DEL", "set"]]);
    set(members.iter().rev().collect());
    next_moment(&[&primary]);
    archive.stop();

    let into = address(&primary);
    let found = expect(&archive, &["--deletions"], 0);
    let undo = ["--to", point(&found, "FLUSHDB of database 1"), "--into", &into, "--keys", "*", "--db", "1"];
    let digest = primary.digest();
    let planned = expect(&archive, &[&undo[..], &["--dry-run"]].concat(), PARTIAL);
    assert!(planned.contains("copy      db 1 \"cart\"") && planned.contains("Would copy 1 keys"), "{planned}");
    assert_eq!(primary.digest(), digest);
    for said in [planned, expect(&archive, &undo, PARTIAL)] {
        assert!(said.contains("\"\\x1b[2J\": it has other content") && said.contains("\"short\": it expires earlier"), "{said}");
        assert!(!said.contains("\"same\"") && !said.contains('\x1b'), "{said}");
    }
    assert_eq!(texts(&client.command(&["MGET", "cart", "\x1b[2J"])), ["1", "new"]);
    assert_eq!(primary.client().run("EXISTS token"), Value::Integer(0));
    assert!(expect(&archive, &["--to", &with_set, "--into", &into, "--keys", "set"], 0).contains("1 keys have that content"));
}

#[test]
fn a_mass_deletion_and_a_wrong_expiry_show_beside_a_cache_and_are_left_out() {
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    repeat(&mut client, &["SET order:# paid", "SET customer:# address"], 1200);
    repeat(&mut client, &["SET page:# cached EX 3"], 1200);
    let mut archive = begun(&primary);
    repeat(&mut client, &["SET view:# cached", "PEXPIRE view:# 300"], 1200);
    patiently("the cache is empty", || client.run("DBSIZE") == Value::Integer(2400));
    repeat(&mut client, &["DEL order:#", "INCR visits"], 1200);
    repeat(&mut client, &["PEXPIRE customer:# 300"], 1200);
    patiently("the customers are gone", || client.run("DBSIZE") == Value::Integer(1));
    next_moment(&[&primary]);
    archive.stop();

    let found = expect(&archive, &["--deletions", "100", "--last", "1h"], 0);
    assert!(!found.contains("page:") && !found.contains("view:"), "{found}");
    let deleted = point(&found, "1200 keys deleted");
    assert_eq!(archive.restore(deleted).server.client().run("EXISTS order:0 order:1199 visits"), Value::Integer(2));
    expect(
        &archive,
        &["--without", deleted, "--without", point(&found, "1200 keys set to expire"), "--into", &address(&primary)],
        0,
    );
    assert_eq!(["DBSIZE", "TTL customer:7"].map(|line| client.run(line).integer()), [2401, -1]);
    assert_eq!(client.run("GET visits").text(), "1200");
}

#[test]
fn a_script_is_found_in_a_history_and_later_writes_apply_without_it() {
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    repeat(&mut client, &["SET stock:# 10"], 3);
    let mut archive = begun(&primary);
    let script = "for n = 0, 3 do redis.call('SET', 'stock:' .. n, 0) end";
    client.command(&["EVAL", script, "0"]);
    repeat(&mut client, &["INCR stock:0", "RPUSH log a", "RPUSH log b", "SET other 1", "RPUSH log c", "RPUSH log d"], 1);
    let moment = next_moment(&[&primary]).to_string();
    archive.stop();
    // A later base has the mistake in it.
    archive.follow(&[primary.port], &["--base-every", "1s"]);
    archive.logs(BASE, 2);
    let end = (next_moment(&[&primary]) + 1).to_string();
    archive.reaches(end.parse().unwrap(), 1);
    archive.stop();
    ok(&mut client, "SET stock:1 5");

    let history = expect(&archive, &["--history", "stock:[01]"], 0);
    let commands: Vec<&str> = history.lines().filter_map(|line| line.split("  ").nth(2)).collect();
    assert_eq!(commands, ["SET \"stock:0\" \"0\"", "SET \"stock:1\" \"0\"", "INCR \"stock:0\""]);
    let undo = ["--without", point(&history, "stock:1"), "--to", &end, "--into", &address(&primary)];
    let said = expect(&archive, &undo, PARTIAL);
    assert!(said.contains("conflict  db 0 \"stock:1\""), "{said}");
    assert_eq!(texts(&client.run("MGET stock:0 stock:1 stock:2")), ["11", "5", "10"]);
    assert_eq!(client.run("EXISTS stock:3"), Value::Integer(0));
    assert!(expect(&archive, &[&undo[..], &["--replace"]].concat(), 0).contains("overwrite db 0 \"stock:1\""));
    assert_eq!(client.run("GET stock:1").text(), "10");

    let log = expect(&archive, &["--history", "log"], 0);
    let range = format!("{}..{}", point(&log, "\"b\""), point(&log, "\"c\""));
    let directory = archive.try_restore(&moment, &["--without", &range]).unwrap();
    let restored = Server::following(ONE, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    assert_eq!(texts(&restored.client().run("LRANGE log 0 -1")), ["a", "d"]);
    assert_eq!(restored.client().run("GET other").text(), "1");
    assert!(archive.try_restore(&moment, &["--without", &range, "--keys", "other"]).unwrap_err().contains("No command"));
    let (time, offset) = point(&log, "\"a\"").rsplit_once(':').unwrap();
    let inside = format!("{time}:{}", offset.parse::<u64>().unwrap() + 1);
    assert!(archive.try_restore(&moment, &["--without", &inside]).unwrap_err().contains("No write begins at"));
    assert!(archive.try_restore(point(&log, "\"a\""), &["--without", &range]).unwrap_err().contains("cannot be left out"));
}

#[test]
fn a_flush_is_undone_under_a_busy_queue_and_each_job_is_there_once() {
    const WAITING: usize = 1500;
    let primary = Server::following(TWO, &[]);
    let archive = begun(&primary);
    let mut client = primary.client();
    repeat(&mut client, &["LPUSH jobs #"], WAITING);
    repeat(&mut client, &["SET sales 10", "ZADD due 1 old", "SET tries 7 PX 500", "FLUSHALL"], 1);
    repeat(&mut client, &["INCR sales", "ZADD due 2 new", "ZPOPMIN due"], 1);
    let flushed = unix_second();
    patiently("the old tries have expired", || unix_second() > flushed + 1);
    client.run("INCR tries");
    let ends = AtomicBool::new(false);
    let (added, mut jobs) = thread::scope(|scope| {
        let ending = Ends(&ends);
        let worker = scope.spawn(|| {
            let mut client = primary.client();
            let mut added = WAITING;
            let mut taken = Vec::new();
            while !ends.load(SeqCst) {
                client.run(&format!("LPUSH jobs {added} {}", added + 1));
                added += 2;
                taken.push(client.run("BRPOP jobs 0").items()[1].text());
                thread::sleep(Duration::from_millis(20));
            }
            (added, taken)
        });
        archive.reaches(next_moment(&[&primary]), 1);
        let found = expect(&archive, &["--deletions"], 0);
        let undo = ["--without", point(&found, "FLUSHALL"), "--into", &address(&primary)];
        assert!(expect(&archive, &undo, 0).contains(&format!("\"jobs\": {WAITING} elements return")));
        assert!(expect(&archive, &undo, 0).starts_with("Copied 0 keys"));
        drop(ending);
        worker.join().unwrap()
    });
    jobs.extend(texts(&client.run("LRANGE jobs 0 -1")));
    let mut jobs: Vec<usize> = jobs.iter().map(|job| job.parse().unwrap()).collect();
    let oldest: Vec<usize> = jobs.iter().copied().filter(|job| *job < WAITING).take(1).collect();
    assert_eq!(oldest, [0], "the waiting jobs keep their order");
    jobs.sort_unstable();
    assert_eq!(jobs, (0..added).collect::<Vec<_>>());
    assert_eq!(texts(&client.run("MGET sales tries")), ["11", "1"]);
    assert_eq!(texts(&client.run("ZRANGE due 0 -1")), ["old"]);
}

/// Makes a rule whose open bucket has the sum 12.
fn add_series(client: &mut Client, tag: &str) {
    let lines = "TS.CREATE @raw,TS.CREATE @sums,TS.CREATERULE @raw @sums AGGREGATION sum 100,TS.ADD @raw 1 5,TS.ADD @raw 2 7";
    repeat(client, &lines.replace('@', tag).split(',').collect::<Vec<_>>(), 1);
}

#[track_caller]
fn check_series(client: &mut Client, tag: &str) {
    client.run(&format!("TS.ADD {tag}raw 100 1"));
    assert_eq!(client.run(&format!("TS.GET {tag}sums")).items().get(1).map(Value::text).as_deref(), Some("12"));
}

#[test]
fn definitions_and_values_beyond_the_limits_come_back() {
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    ok(&mut client, "FT.CREATE wares PREFIX 1 ware: SKIPINITIALSCAN SCHEMA title TEXT");
    let mut archive = begun(&primary);
    repeat(&mut client, &["FT.ALIASADD current wares", "HSET ware:1 title kettle", "FT.DICTADD brands acme"], 1);
    client.command(&["FUNCTION", "LOAD", LIBRARY]);
    add_series(&mut client, "");
    let mut random = Random::new(1);
    let mut noise = |bytes| (0..bytes).map(|_| random.below(256) as u8).collect::<Vec<u8>>();
    for _ in 0..30 {
        client.command(&[&b"RPUSH"[..], b"list", &noise(50_000)]);
        client.command(&[&b"HSET"[..], b"{}hash", &noise(9), &noise(50_000)]);
    }
    client.command(&[&b"SET"[..], b"string", &noise(1 << 20), b"EX", b"9000"]);
    client.command(&[&b"SET"[..], b"too long", &noise(2 << 20)]);
    next_moment(&[&primary]);
    archive.stop();

    let small = Server::following(ONE, &["--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb"]);
    let copy = ["--to", "latest", "--into", &address(&small), "--keys"];
    expect(&archive, &[&copy[..], &["list"]].concat(), 0);
    let mut other = small.client();
    assert!(other.run("FT._LIST").items().is_empty() && other.run("FUNCTION LIST").items().is_empty());
    let said = expect(&archive, &[&copy[..], &["*"]].concat(), PARTIAL);
    assert!(said.contains("refused   db 0 \"too long\"") && said.contains("1 are refused"), "{said}");
    client.command(&["DEL", "too long"]);
    assert_eq!(small.digest(), primary.digest());
    assert_eq!(other.run("PEXPIRETIME string"), client.run("PEXPIRETIME string"));
    assert_eq!(other.run("FT.SEARCH current kettle LIMIT 0 0").items(), [Value::Integer(1)]);
    assert_eq!(texts(&other.run("FT.DICTDUMP brands")), ["acme"]);
    assert_eq!(other.run("FCALL answer 0"), Value::Integer(42));
    check_series(&mut other, "");
}

#[test]
fn expired_keys_are_named_and_expiries_can_be_shifted() {
    let primary = Server::following(ONE, &[]);
    let mut archive = begun(&primary);
    let mut client = primary.client();
    repeat(&mut client, &["SET session 1 EX 9000", "HSET user a 1 b 1", "HEXPIRE user 9000 FIELDS 1 a", "SET soon 1 PX 100"], 1);
    let times =
        |client: &mut Client| [client.run("EXPIRETIME session"), client.run("HEXPIRETIME user FIELDS 1 a").items().remove(0)];
    let before = times(&mut client);
    patiently("the key has expired", || client.run("EXISTS soon") == Value::Integer(0));
    ok(&mut client, "FLUSHALL");
    next_moment(&[&primary]);
    next_moment(&[&primary]);
    archive.stop();

    let history = expect(&archive, &["--history", "soon"], 0);
    let moment = point(&history, "(expired)");
    let copy = ["--to", moment, "--into", &address(&primary), "--keys"];
    assert!(expect(&archive, &[&copy[..], &["soon"]].concat(), PARTIAL).contains("expired   db 0 \"soon\""));
    let directory = archive.try_restore(moment, &["--shift-expiries"]).unwrap();
    let restored = Server::following(ONE, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    expect(&archive, &[&copy[..], &["*", "--shift-expiries"]].concat(), 0);
    for mut client in [client, restored.client()] {
        assert!(times(&mut client).iter().zip(&before).all(|(shifted, old)| shifted.integer() >= old.integer() + 2));
    }
}

#[test]
fn a_cluster_gets_its_rules_back_with_one_nodes_memory_limit() {
    let cluster = Clustered::with(&[ONE, ONE, ONE], 0, FOLLOWING);
    let nodes: Vec<&Server> = cluster.nodes.iter().collect();
    let tags = ["{b}", "{c}", "{a}"];
    let mut archive = Archive::new();
    archive.follow(&[nodes[0].port], &[]);
    archive.logs(BASE, 3);
    for (node, tag) in nodes.iter().zip(tags) {
        add_series(&mut node.client(), tag);
        repeat(&mut node.client(), &[&format!("SETRANGE {tag}# 100000 x")], 100);
    }
    let moment = next_moment(&nodes).to_string();
    for node in &nodes {
        ok(&mut node.client(), "FLUSHALL");
    }
    next_moment(&nodes);
    next_moment(&nodes);
    archive.stop();

    let config = archive.home.path().join("node.conf");
    fs::write(&config, "maxmemory 24mb\n").unwrap();
    let config = ["--node-config", &config.to_string_lossy()];
    let directory = archive.try_restore(&moment, &config).unwrap();
    let united = Server::following(ONE, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    let found = expect(&archive, &["--deletions"], 0);
    let points: Vec<&str> = found.lines().filter(|line| line.ends_with("FLUSHALL")).map(|line| point(line, "")).collect();
    let into = address(nodes[1]);
    let planned = expect(&archive, &[&["--to", points[0], "--into", &into, "--keys", "*", "--dry-run"], &config[..]].concat(), 0);
    assert!(planned.contains("Would copy 306 keys"), "{planned}");
    let without: Vec<&str> = points.iter().flat_map(|point| ["--without", point]).collect();
    expect(&archive, &[&without[..], &["--into", &into], &config].concat(), 0);
    for (node, tag) in nodes.iter().zip(tags) {
        assert_eq!(node.client().run("DBSIZE"), Value::Integer(102));
        check_series(&mut node.client(), tag);
        check_series(&mut united.client(), tag);
    }
}

/// Changes the bytes of each log in the store.
fn edit_logs(archive: &Archive, edit: impl Fn(&mut [u8])) {
    for path in archive.objects("log-") {
        let mut plain = Vec::with_capacity(1 << 20);
        zstd_safe::decompress(&mut plain, &fs::read(&path).unwrap()).unwrap();
        edit(&mut plain);
        let mut frame = Vec::with_capacity(1 << 20);
        zstd_safe::compress(&mut frame, &plain, 1).unwrap();
        fs::write(path, frame).unwrap();
    }
}

#[test]
fn renamed_commands_are_understood_and_unread_logs_give_no_all_clear() {
    let renamed = ["--rename-command", "FLUSHALL", "wipe-all", "--rename-command", "SET", "put"];
    let primary = Server::following(TWO, &renamed);
    let mut archive = begun(&primary);
    let mut client = primary.client();
    repeat(&mut client, &["put old 1", "wipe-all", "MULTI", "put queued 1", "EXEC"], 1);
    client.command(&["EVAL", "redis.call('put', 'scripted', 1)", "0"]);
    next_moment(&[&primary]);
    archive.stop();
    assert!(expect(&archive, &["--deletions"], 0).contains("FLUSHALL"));
    assert_eq!(archive.restore("latest").server.digest(), primary.digest());

    // Redis and kvcore 0.3.0 put the new name into the stream.
    edit_logs(&archive, |bytes| {
        if let Some(at) = bytes.windows(8).position(|word| word == b"FLUSHALL") {
            bytes[at..at + 8].copy_from_slice(b"wipe-all");
        }
    });
    let said = expect(&archive, &["--deletions"], PARTIAL);
    assert!(said.contains("unknown command \"wipe-all\"") && !said.contains("no flush"), "{said}");
    let config = archive.home.path().join("node.conf");
    fs::write(&config, "rename-command FLUSHALL wipe-all\n").unwrap();
    let config = ["--node-config", &config.to_string_lossy()];
    assert!(expect(&archive, &[&["--deletions"], &config[..]].concat(), 0).contains("FLUSHALL"));
    let directory = archive.try_restore("latest", &config).unwrap();
    let restored = Server::following(ONE, &["--dir", &directory.path().to_string_lossy(), "--appendonly", "yes"]);
    assert_eq!(restored.digest(), primary.digest());

    edit_logs(&archive, |bytes| bytes[0] = b'?');
    for action in [&["--deletions"][..], &["--history", "old"]] {
        let said = expect(&archive, action, PARTIAL);
        assert!(said.contains("could not be read") && !said.contains("no flush") && !said.contains("No write"), "{said}");
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// The processes whose working directory is below this one.
fn processes_in(directory: &Path) -> usize {
    let places = entries(Path::new("/proc")).into_iter().filter_map(|process| fs::read_link(process.join("cwd")).ok());
    places.filter(|place| place.starts_with(directory)).count()
}

#[test]
fn the_loaded_data_is_private_and_goes_however_the_restore_ends() {
    let primary = Server::following(ONE, &[]);
    let mut archive = begun(&primary);
    ok(&mut primary.client(), "SET secret 1");
    next_moment(&[&primary]);
    archive.stop();
    let temporary = tempfile::tempdir().unwrap();
    let temporary = temporary.path();
    archive.environment.push(("TMPDIR", temporary.to_string_lossy().into_owned()));
    fs::create_dir_all(temporary.join("kvcore-restoring-abandoned/data")).unwrap();
    // So that the copy cannot end.
    ok(&mut primary.client(), "CLIENT PAUSE 1000000 WRITE");
    for signal in ["HUP", "KILL", "INT"] {
        let mut command = archive.command("--restore");
        command.args(["--to", "latest", "--keys", "*", "--into", &address(&primary)]).stdout(Stdio::null()).stderr(Stdio::null());
        let mut restore = command.spawn().unwrap();
        patiently("its node runs", || processes_in(temporary) > 0);
        let modes: Vec<u32> =
            entries(temporary).iter().map(|path| path.metadata().unwrap().permissions().mode() & 0o777).collect();
        assert_eq!(modes, [0o700]);
        // Under nohup the restore inherits that SIGHUP is ignored.
        for signal in [signal].into_iter().chain((signal == "HUP").then_some("KILL")) {
            std::process::Command::new("kill").args(["-s", signal, &restore.id().to_string()]).status().unwrap();
        }
        assert!(!restore.wait().unwrap().success());
        patiently("nothing is left", || entries(temporary).is_empty() && processes_in(temporary) == 0);
    }
    ok(&mut primary.client(), "CLIENT UNPAUSE");
}
