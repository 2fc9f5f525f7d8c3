//! BACKUP, and a start with `preload-file`.

use crate::harness::following::{ONE, REDIS, THREE, TWO};
use crate::harness::{Client, Program, Server, Value, names, ok, wait_until};
use crate::log_faults::limit_files;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use tempfile::TempDir;

const MANIFEST: &str = "appendonly.aof.manifest";

fn status(client: &mut Client, field: &str) -> String {
    client.run("BACKUP STATUS").field(field).expect("a field").text()
}

#[track_caller]
fn await_state(client: &mut Client, state: &str) {
    wait_until(state, || status(client, "state") == state);
}

fn begin(client: &mut Client) {
    ok(client, "BACKUP START");
    await_state(client, "incrementing");
}

fn rewrite(client: &mut Client) {
    wait_until("a rewrite begins", || client.run("BGREWRITEAOF").text().ends_with("started"));
    wait_until("it ends", || client.info("persistence", "aof_rewrite_in_progress") == "0");
}

/// Seals the backup, and copies its files to `appendonlydir` in a new directory.
fn seal(client: &mut Client) -> TempDir {
    ok(client, "BACKUP SEAL");
    let copy = tempfile::tempdir().expect("a temporary directory");
    let to = copy.path().join("appendonlydir");
    fs::create_dir(&to).expect("made");
    for path in client.run("BACKUP LIST").items().iter().map(Value::text) {
        fs::copy(&path, to.join(Path::new(&path).file_name().expect("a name"))).expect("copied");
    }
    copy
}

fn preload_of(copy: &TempDir) -> String {
    format!("aof:{}", copy.path().join("appendonlydir").join(MANIFEST).display())
}

fn restored(program: Program, copy: &TempDir) -> Server {
    Server::following(program, &["--preload-file", &preload_of(copy)])
}

fn contents(directory: &Path) -> Vec<(Vec<u8>, String)> {
    names(directory).into_iter().map(|name| (fs::read(directory.join(&name)).expect("a file"), name)).collect()
}

#[test]
fn a_backup_has_the_data_at_its_seal() {
    for (appendonly, preamble) in [("yes", "yes"), ("no", "yes"), ("no", "no")] {
        let server = Server::following(TWO, &["--appendonly", appendonly, "--aof-use-rdb-preamble", preamble]);
        let mut client = server.client();
        ok(&mut client, "MSET a 1 b 2 c 3 d 4");
        begin(&mut client);
        assert_eq!(client.run("BACKUP LIST").items().len(), 1);
        assert_eq!(client.info("persistence", "backup_in_progress"), "1");
        for line in ["INCR a", "MSET b 5 e 6 f 7", "SWAPDB 0 1", "RPUSH l 1 2 3", "LMOVEM l m LEFT LEFT COUNT 2 OBO"] {
            assert!(!client.run(line).is_error(), "{line}");
        }
        server.switch_layout();
        if appendonly == "yes" {
            rewrite(&mut client);
        }
        ok(&mut client, "MSET g 8 h 9");
        let digest = server.digest();
        let copy = seal(&mut client);
        let files = contents(&copy.path().join("appendonlydir"));
        ok(&mut client, "MSET g later h later");
        for program in [ONE, THREE] {
            assert_eq!(restored(program, &copy).digest(), digest, "{program:?}, appendonly {appendonly}");
        }
        assert!(contents(&copy.path().join("appendonlydir")) == files, "a restore only reads");
        assert!(contents(&server.dir.path().join("backupdir")) == files, "sealed files stay as they are");
        let redis = Server::following(REDIS, &["--appendonly", "yes", "--dir", &copy.path().to_string_lossy()]);
        assert_eq!(redis.digest(), digest);
        // What is left is a base, two segments and the manifest, or nothing.
        let left = if appendonly == "yes" { 4 } else { 0 };
        wait_until("the needless files go", || names(&server.dir.path().join("appendonlydir")).len() == left);
        ok(&mut client, "BACKUP CLEANUP");
        assert!(names(&server.dir.path().join("backupdir")).is_empty());
    }
}

/// Each writer counts up in eight keys in turn, so at any instant the values fall by at most 1 from the first key to the last.
#[test]
fn a_seal_is_one_instant_of_all_cores() {
    let server = Server::kvcore(3, &["--merge-shards", "no", "--appendfsync", "no"]);
    let is_over = AtomicBool::new(false);
    let copies = std::thread::scope(|scope| {
        for writer in 0..2 {
            let mut client = server.client();
            let is_over = &is_over;
            scope.spawn(move || {
                for round in (0..20_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    (0..8).for_each(|key| _ = client.run(&format!("INCR {writer}:{key}")));
                    ok(&mut client, &format!("MSET a {round} b {round} c {round} d {round}"));
                }
            });
        }
        let mut client = server.client();
        let copies = [(); 3].map(|()| {
            begin(&mut client);
            let before = client.run("GET 0:0");
            wait_until("more writes", || client.run("GET 0:0") != before);
            let copy = seal(&mut client);
            ok(&mut client, "BACKUP CLEANUP");
            copy
        });
        is_over.store(true, Ordering::Relaxed);
        copies
    });
    for copy in &copies {
        let server = restored(TWO, copy);
        let mut client = server.client();
        for writer in 0..2 {
            let counts: Vec<i64> = (0..8).map(|key| client.run(&format!("INCRBY {writer}:{key} 0")).integer()).collect();
            assert!(counts.is_sorted_by(|one, next| one >= next) && counts[0] - counts[7] <= 1 && counts[0] > 0, "{counts:?}");
        }
        let values = client.run("MGET a b c d").items();
        assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
    }
}

#[test]
fn each_subcommand_has_its_states() {
    let server = Server::kvcore(2, &["--backupdirname", "kept", "--rdb-key-save-delay", "100000000"]);
    let directory = server.dir.path().join("kept");
    let mut client = server.client();
    let refuses = |client: &mut Client, subcommands: &[&str]| {
        subcommands.iter().for_each(|name| assert!(client.run(&format!("BACKUP {name}")).is_error(), "{name}"));
    };
    assert_eq!(client.run("BACKUP STATUS").to_string(), r#"["state", "idle", "error", "", "start_time", "0", "end_time", "0"]"#);
    refuses(&mut client, &["SEAL", "ABORT"]);
    ok(&mut client, "SET a 1");
    assert!(!client.run("BGSAVE").is_error());
    ok(&mut client, "BACKUP START");
    assert_eq!(status(&mut client, "state"), "pending");
    assert!(!client.run("BGSAVE CANCEL").is_error());
    await_state(&mut client, "snapshotting");
    refuses(&mut client, &["START", "SEAL", "CLEANUP"]);
    ok(&mut client, "BACKUP ABORT");
    assert_eq!([status(&mut client, "state"), status(&mut client, "error")], ["failed", "Aborted by BACKUP ABORT"]);

    ok(&mut client, "CONFIG SET rdb-key-save-delay 0");
    begin(&mut client);
    ok(&mut client, "BACKUP ABORT");
    assert!(names(&directory).is_empty());
    fs::write(directory.join("foreign"), "").expect("written");
    refuses(&mut client, &["START"]);
    ok(&mut client, "BACKUP CLEANUP");
    fs::remove_file(directory.join("foreign")).expect("it has stayed");

    begin(&mut client);
    ok(&mut client, "BACKUP SEAL");
    assert!(status(&mut client, "state") == "sealed" && status(&mut client, "end_time") != "0");
    refuses(&mut client, &["START", "SEAL", "ABORT"]);
    ok(&mut client, "CONFIG SET backup-sealed-ttl 1");
    await_state(&mut client, "idle");
    wait_until("its files go", || names(&directory).is_empty());
}

#[test]
fn a_backup_outlasts_a_change_of_appendonly_and_leaves_older_files_alone() {
    let mut server = Server::following(TWO, &["--appendonly", "yes"]);
    let directory = server.dir.path().join("appendonlydir");
    let mut client = server.client();
    begin(&mut client);
    ok(&mut client, "CONFIG SET appendonly no");
    std::thread::sleep(std::time::Duration::from_millis(300));
    ok(&mut client, "MSET a 1 b 2 c 3");
    assert_eq!(restored(ONE, &seal(&mut client)).digest(), server.digest());
    ok(&mut client, "BACKUP CLEANUP");

    let manifest = fs::read(directory.join(MANIFEST)).expect("a manifest");
    begin(&mut client);
    ok(&mut client, "MSET a 4 d 5");
    assert_eq!(fs::read(directory.join(MANIFEST)).expect("a manifest"), manifest);
    ok(&mut client, "CONFIG SET appendonly yes");
    wait_until("the log has its base", || server.info("aof_rewrite_in_progress") == "0");
    ok(&mut client, "MSET b 6 e 7");
    let digest = server.digest();
    assert_eq!(restored(ONE, &seal(&mut client)).digest(), digest);
    server.kill();
    server.start_again();
    assert_eq!(server.digest(), digest);
}

#[test]
fn a_backup_fails_if_its_log_has_a_gap() {
    let primary = Server::following(ONE, &[]);
    let server = Server::following(TWO, &[]);
    let mut client = server.client();
    begin(&mut client);
    limit_files(&server, "100000");
    ok(&mut client, &format!("SET long {}", "x".repeat(200_000)));
    await_state(&mut client, "failed");
    limit_files(&server, "unlimited");
    ok(&mut client, "SET a 1");
    wait_until("the failed log is given up", || server.info("aof_last_write_status") == "ok");
    begin(&mut client);
    server.follow(primary.port);
    server.linked();
    assert_eq!(status(&mut client, "error"), "Another data set was loaded");
    wait_until("its files go", || names(&server.dir.path().join("backupdir")).is_empty());

    begin(&mut client);
    ok(&mut primary.client(), "MSET a 2 b 3 c 4");
    wait_until("the replica has it", || server.digest() == primary.digest());
    assert_eq!(restored(ONE, &seal(&mut client)).digest(), primary.digest());
}

#[test]
fn a_preloaded_file_takes_the_place_of_the_nodes_own() {
    let source = Server::following(ONE, &[]);
    ok(&mut source.client(), "MSET a 1 b 2 c 3");
    ok(&mut source.client(), "SAVE");
    for kind in ["rdb", "aof"] {
        let mut former = Server::following(TWO, &["--appendonly", "yes"]);
        ok(&mut former.client(), "SET former 1");
        former.kill();
        let preload = format!("{kind}:{}", source.dir.path().join("dump.rdb").display());
        let dir = former.dir.path().to_string_lossy().into_owned();
        let mut server = Server::following(TWO, &["--appendonly", "yes", "--dir", &dir, "--preload-file", &preload]);
        assert_eq!(server.digest(), source.digest());
        wait_until("the log has its base", || server.info("aof_rewrite_in_progress") == "0");
        ok(&mut server.client(), "SET later 1");
        let digest = server.digest();
        server.kill();
        former.start_again();
        assert_eq!(former.digest(), digest);
    }
}

#[test]
fn a_missing_or_incomplete_backup_ends_the_start() {
    let server = Server::kvcore(2, &["--merge-shards", "no"]);
    let mut client = server.client();
    begin(&mut client);
    ok(&mut client, "MSET a 1 b 2 c 3 d 4");
    let copy = seal(&mut client);
    let segment = copy.path().join("appendonlydir/appendonly.aof.1.incr.aof");
    let fails = |preload: &str, expected: &str| {
        let (code, log) = Server::kvcore_to_its_end(copy.path(), 2, &["--preload-file", preload]);
        assert!(code == Some(1) && log.contains(expected), "{log}");
    };
    fails("rdb:none.rdb", "which is no file");
    fails("dump.rdb", "must be aof:PATH or rdb:PATH");
    let whole = fs::read(&segment).expect("a segment");
    let torn = [&whole[..], b"*2\r\n"].concat();
    fs::write(&segment, &torn).expect("written");
    fails(&preload_of(&copy), "ends unexpectedly");
    assert_eq!(fs::read(&segment).expect("a segment"), torn);
    fs::remove_file(&segment).expect("removed");
    fails(&preload_of(&copy), "is missing");
}
