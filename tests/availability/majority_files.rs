//! Members whose files are damaged, old, shared, unwritable or restored, beside a second fault.

use crate::harness::following::{ONE, TWO};
use crate::harness::{Server, Value, copied, names, ok};
use crate::majority_group::*;
use crate::majority_members::recover;
use kvreplication::history::Offset;
use kvreplication::majority::member::Status;
use kvreplication::majority::progress::Tracker;
use kvreplication::majority::roster::MemberId;
use kvreplication::majority::saved::Saved;
use std::fs;
use std::process::Command;

const EVERYSEC: &[&str] = &["--appendonly", "yes"];

/// Breaks a command in the middle of the longest segment, and repairs the log as the start advises.
fn damage_and_repair(node: &Server) {
    let folder = node.dir.path().join("appendonlydir");
    let segments = names(&folder).into_iter().filter(|name| name.ends_with(".incr.aof")).map(|name| folder.join(name));
    let (mut text, path) =
        segments.map(|path| (fs::read(&path).expect("a segment"), path)).max_by_key(|(text, _)| text.len()).expect("a segment");
    let commands: Vec<usize> = (2..text.len()).filter(|at| text[at - 2..=*at] == *b"\r\n*").collect();
    text[commands[commands.len() / 2]] = b'+';
    fs::write(path, text).expect("written");
    let script = r#"echo y | "$0" --check-aof --fix "$1""#;
    let fixed = Command::new("sh")
        .args(["-c", script])
        .arg(crate::harness::kvcore_path())
        .arg(folder.join("appendonly.aof.manifest"))
        .output();
    assert!(fixed.expect("a shell").status.success());
}

/// Only the victim and one other member have the last writes. The victim returns beside the third, with less than it has acknowledged.
fn lose_the_end_of_a_log(victim: usize, is_old_copy: bool) {
    let mut group = Group::start(ALWAYS);
    Writer::beside(group[0].port, Writer::continues);
    group.agreed(ALL);
    let old = copied(group[victim].dir.path());
    group[2].kill();
    let written = Writer::beside(group[0].port, |writer| {
        (0..5).for_each(|_| writer.continues());
        group.nodes[..2].iter_mut().for_each(Server::kill);
    });
    if is_old_copy {
        let folder = group[victim].dir.path().join("appendonlydir");
        fs::remove_dir_all(&folder).expect("removed");
        fs::rename(old.path().join("appendonlydir"), folder).expect("moved");
    } else {
        damage_and_repair(&group[victim]);
    }
    group[victim].start_again();
    group[2].start_again();
    group[victim].logs("It votes again once it has caught up");
    check_error(group[2].client().run("REPLICAOF NO ONE"), "NOREPLICAS");
    group[1 - victim].start_again();
    group.whole(ALL);
    check_written(&mut group.agreed(ALL), written);
}

#[test]
fn a_repaired_primary_has_no_vote() {
    lose_the_end_of_a_log(0, false);
}

#[test]
fn a_primary_with_an_old_copy_of_its_log_has_no_vote() {
    lose_the_end_of_a_log(0, true);
}

#[test]
fn a_repaired_replica_has_no_vote() {
    lose_the_end_of_a_log(1, false);
}

/// A member's whole directory is copied, and put back after a write that only it and the primary have. The third member has seen
/// it take other writes since the copy, or else restart. All three were down meanwhile.
fn set_back_a_directory(restarts: bool) {
    let mut group = Group::start(ALWAYS);
    ok(&mut group[0].client(), "SET key old");
    group.agreed(ALL);
    let dir = group[1].dir.path().to_owned();
    let files = ["appendonlydir", "majority.conf", "majority.progress"];
    let progress = |node: &Server| Tracker::parse(&fs::read(node.dir.path().join("majority.progress")).unwrap_or_default());
    group[1].signal("STOP");
    let old = copied(&dir);
    for name in &files[1..] {
        fs::copy(dir.join(name), old.path().join(name)).expect("copied");
    }
    group[1].signal("CONT");
    let saved = Saved::parse(&fs::read(old.path().join("majority.conf")).expect("the copy")).expect("a whole file");
    let mut reached = (2, Offset(0));
    if restarts {
        group[1].kill();
        group[1].start_again();
    } else {
        ok(&mut group[0].client(), "SET other 1");
        reached = (1, Offset(group[0].info_number("kvcore_commit_offset") as u64));
    }
    until("the third member has stored the progress", || {
        let known = progress(&group[2]).report(&Status { id: MemberId(0), ..saved.status.clone() }).remove(&saved.status.id);
        known.is_some_and(|known| (known.generation, known.durable.map(|(offset, _)| offset).unwrap_or_default()) >= reached)
    });
    group[2].kill();
    insist(group[0].port, "SET key new");
    group.nodes[..2].iter_mut().for_each(Server::kill);
    wipe(&group[1]);
    for name in files {
        fs::rename(old.path().join(name), dir.join(name)).expect("moved");
    }
    group.nodes[1..].iter_mut().for_each(Server::start_again);
    group[1].logs("directory was set back");
    check_error(group[2].client().run("REPLICAOF NO ONE"), "NOREPLICAS");
    group[0].start_again();
    group.whole(ALL);
    assert_eq!(group.agreed(ALL).run("GET key"), Value::bulk("new"));
}

#[test]
fn a_member_that_is_set_back_to_before_a_write_has_no_vote() {
    set_back_a_directory(false);
}

#[test]
fn a_member_that_is_set_back_to_before_a_restart_has_no_vote() {
    set_back_a_directory(true);
}

#[test]
fn a_primary_that_crashes_under_writes_resumes_without_a_full_synchronization() {
    let mut group = Group::start(ALWAYS);
    let written = Writer::beside(group[0].port, |_| group[0].kill());
    until("the replicas have lost their primary", || {
        group.nodes[1..].iter().all(|node| node.info("master_link_status") == "down")
    });
    // A write that has reached only one replica may lose the election. That replica then needs a snapshot.
    let differ = group[1].info_number("slave_repl_offset") != group[2].info_number("slave_repl_offset");
    group[0].start_again();
    group[0].logs("so it keeps its vote");
    group.whole(ALL);
    check_written(&mut group.agreed(ALL), written);
    let full_syncs: Vec<i64> = group.nodes.iter().map(|node| node.info_number("sync_full")).collect();
    assert!(full_syncs == [0, 0, 0] || (differ && full_syncs == [1, 0, 0]), "{full_syncs:?}");
}

#[test]
fn recover_names_a_crashed_primary_that_has_the_newest_data() {
    let mut group = Group::start(EVERYSEC);
    until("each log has its base", || group.nodes.iter().all(crate::log_position::has_base));
    let written = Writer::beside(group[0].port, |writer| {
        group[1].kill();
        writer.continues();
        group[0].kill();
    });
    group[2].kill();
    group.nodes[..2].iter_mut().for_each(Server::start_again);
    until("the replica names the primary", || {
        let reply = group[1].client().run("FAILOVER RECOVER");
        assert!(reply.is_error(), "{reply}");
        is_error(&reply, "has newer data")
    });
    recover(&group[0]);
    check_written(&mut group.agreed(&[0, 1]), written);
}

#[test]
fn recover_waits_for_a_member_that_is_loading() {
    let mut group = Group::start(EVERYSEC);
    Writer::beside(group[0].port, Writer::continues);
    group.nodes.iter_mut().for_each(Server::kill);
    group[0].start_loading_slowly();
    group[1].start_again();
    until("the replica names the primary", || {
        let reply = group[1].client().run("FAILOVER RECOVER");
        assert!(reply.is_error(), "{reply}");
        is_error(&reply, "is still loading")
    });
}

#[test]
fn a_member_has_its_directory_for_itself() {
    let mut group = Group::start(ALWAYS);
    let dir = group[1].dir.path().to_owned();
    let other = [MAJORITY, ALWAYS, &["--appenddirname", "other", "--dbfilename", "other.rdb"]].concat();
    let is_refused = |options: &[&str], words: &str| {
        let (code, log) = Server::kvcore_to_its_end(&dir, 1, options);
        assert!(code == Some(1) && log.contains(words), "{code:?}: {log}");
    };
    is_refused(&other, "a member of a group runs in this directory");
    is_refused(ALWAYS, "a member of a group runs in this directory");
    group[1].kill();
    is_refused(&other, "belongs to the node whose data is in appendonlydir/appendonly.aof");
    drop(Server::kvcore(1, &["--dir", &dir.to_string_lossy(), "--appendonly", "yes", "--appenddirname", "other"]));
    group[1].start_again();
    group[1].logs("so it keeps its vote");
}

#[test]
fn a_primary_that_cannot_write_its_log_steps_down() {
    let mut group = Group::default();
    (0..3).for_each(|_| group.add_lone(ONE, &[MAJORITY, ALWAYS, &["--cluster-node-timeout", "1000"]].concat()));
    group.form_cluster(&[ALL]);
    group.whole(ALL);
    insist(group[0].port, &format!("SET key {}", "x".repeat(300_000)));
    let limited = Command::new("prlimit").args(["--pid", &group[0].process_id().to_string(), "--fsize=200000:"]).status();
    assert!(limited.is_ok_and(|status| status.success()));
    group[0].client().send(&["SET", "other", "1"]);
    until("a replica takes writes", || {
        group.nodes[1..].iter().any(|node| ask(node.port, "APPEND key y") == Some(Value::Integer(300_001)))
    });
}

/// The steps of "Restoring a group from a backup" in docs/majority.md.
#[test]
fn a_group_is_restored_from_a_backup() {
    let mut group = Group::start(ALWAYS);
    let backup = tempfile::tempdir().expect("a directory");
    let source = Server::start(TWO, &["--dir", &backup.path().to_string_lossy(), "--appendonly", "yes"]);
    ok(&mut source.client(), "SET key backup");
    drop(source);
    ok(&mut group[0].client(), "MSET key mistake other mistake");
    for node in group.nodes.iter_mut().rev() {
        shut_down(node, "SHUTDOWN");
        wipe(node);
    }
    fs::rename(backup.path().join("appendonlydir"), group[0].dir.path().join("appendonlydir")).expect("moved");
    for node in group.nodes.iter_mut().rev() {
        node.start_again();
    }
    assert_eq!(group.whole(ALL), 0);
    assert_eq!(group.agreed(ALL).run("MGET key other").items(), [Value::bulk("backup"), Value::Null]);
}
