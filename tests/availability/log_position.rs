//! The append-only files know their replication position, so a restart needs no full synchronization, in either mode.

use crate::harness::following::{ONE, THREE, check_same};
use crate::harness::{Program, Server, Value, names, ok};
use crate::majority_group::*;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

/// A primary's PING would move the replicas beyond the position in its files at any moment.
const APPENDING: &[&str] = &["--appendonly", "yes", "--repl-ping-replica-period", "1000"];

#[test]
fn restarts_resume_on_one_core() {
    restart_each(ONE, "async");
}

#[test]
fn restarts_resume_on_three_cores() {
    restart_each(THREE, "async");
}

#[test]
fn restarts_of_members_resume_on_one_core() {
    restart_each(ONE, "majority");
}

#[test]
fn restarts_of_members_resume_on_three_cores() {
    restart_each(THREE, "majority");
}

#[test]
fn a_log_from_which_a_command_was_removed_has_no_position() {
    for program in [ONE, THREE] {
        let mut group = Group::of(&[program; 2], APPENDING);
        until("the log has its base", || has_base(&group[1]));
        for line in ["SET key 1", "DEL key", "SET other 1"] {
            assert!(!group[0].client().run(line).is_error());
        }
        check_same(&group[0], &[&group[1]]);
        shut_down(&mut group[1], "SHUTDOWN");
        let command = "*2\r\n$3\r\nDEL\r\n$3\r\nkey\r\n";
        let segments = segments(&group[1]);
        assert!(segments.iter().any(|(_, text)| text.contains("#KVPOS")), "{segments:?}");
        let (path, text) = segments.iter().find(|(_, text)| text.contains(command)).expect("a segment has the command");
        fs::write(path, text.replace(command, "")).expect("written");
        group[1].start_again();
        check_same(&group[0], &[&group[1]]);
        assert_eq!(group[0].info_number("sync_full"), 2);
    }
}

#[test]
fn a_flush_that_was_edited_out_of_an_earlier_segment_reaches_the_replica() {
    for how in ["SHUTDOWN", "kill"] {
        let mut group = Group::of(&[THREE; 2], APPENDING);
        for line in ["MSET a 1 b 2 c 3", "FLUSHALL", "SET later 1", "SWAPDB 1 2", "SET last 1"] {
            ok(&mut group[0].client(), line);
        }
        check_same(&group[0], &[&group[1]]);
        if how == "kill" {
            group[0].kill();
        } else {
            shut_down(&mut group[0], how);
        }
        for (path, text) in segments(&group[0]) {
            fs::write(path, text.replace("*1\r\n$8\r\nFLUSHALL\r\n", "")).expect("written");
        }
        group[0].start_again();
        check_same(&group[0], &[&group[1]]);
        assert_eq!(group[1].client().run("EXISTS a b c"), Value::Integer(3), "after {how}");
    }
}

/// Regression: only the ends of a snapshot with a checksum were compared, also if the load did not check it.
#[test]
fn a_snapshot_that_was_edited_and_is_not_checked_reaches_the_replica() {
    for (appendonly, dir, save) in [("yes", "appendonlydir", "BGREWRITEAOF"), ("no", "", "SAVE")] {
        let options = ["--appendonly", appendonly, "--rdbcompression", "no", "--repl-ping-replica-period", "1000"];
        let mut group = Group::of(&[THREE; 2], &options);
        group[0]
            .client()
            .pipeline(&Vec::from_iter((0..2000).map(|key| vec!["SET".to_owned(), key.to_string(), "as written".to_owned()])));
        until("no rewrite runs", || has_base(&group[0]));
        assert!(!group[0].client().run(save).is_error());
        until("the snapshot is written", || has_base(&group[0]));
        check_same(&group[0], &[&group[1]]);
        shut_down(&mut group[0], if appendonly == "yes" { "SHUTDOWN NOSAVE" } else { "SHUTDOWN SAVE" });
        let dir = group[0].dir.path().join(dir);
        let path = dir.join(names(&dir).into_iter().find(|name| name.ends_with(".rdb")).expect("a snapshot"));
        let mut bytes = fs::read(&path).expect("read");
        let middle = bytes.len() / 2;
        let at = bytes[middle..].windows(10).position(|text| text == b"as written").expect("a value");
        bytes[middle + at] = b'A';
        fs::write(&path, bytes).expect("written");
        group[0].start_again_with(&["--rdbchecksum", "no"]);
        check_same(&group[0], &[&group[1]]);
    }
}

fn restart_each(program: Program, mode: &str) {
    let mut group = Group::of(&[program; 3], &[APPENDING, &["--replication-commit", mode]].concat());
    let settle = |group: &Group| {
        if mode == "majority" {
            assert_eq!(group.whole(ALL), 0);
        }
        check_same(&group[0], &[&group[1], &group[2]]);
        group.nodes.iter().map(|node| node.info_number("sync_full")).sum::<i64>()
    };
    let full_at_first = settle(&group);
    until("each log has its base", || group.nodes.iter().all(has_base));
    let end = |node: &mut Server, how: &str| if how == "kill" { node.kill() } else { shut_down(node, how) };
    for how in ["SHUTDOWN", "kill"] {
        Writer::beside(group[0].port, |writer| {
            end(&mut group[1], how);
            writer.continues();
            group[1].start_again();
            shows(&group[1], "master_link_status", "up");
            writer.continues();
        });
        assert_eq!(settle(&group), full_at_first, "after a replica's {how}");
    }

    // The stream does not repeat its SELECT for a replica that resumes.
    let mut client = group[0].client();
    ok(&mut client, "SELECT 5");
    ok(&mut client, "SET key 1");
    settle(&group);
    shut_down(&mut group[2], "SHUTDOWN");
    assert_eq!(client.run("INCR key"), Value::Integer(2));
    group[2].start_again();
    assert_eq!(settle(&group), full_at_first, "in another database");

    for how in ["SHUTDOWN", "kill"] {
        let written = Writer::beside(group[0].port, Writer::continues);
        settle(&group);
        if how == "kill" {
            // The position is promised after half a second without writes.
            thread::sleep(Duration::from_secs(1));
            until("the position is in the files", || segments(&group[0]).iter().any(|(_, text)| ends_with_position(text)));
        }
        end(&mut group[0], how);
        group[0].start_again();
        shows(&group[0], "connected_slaves", "2");
        settle(&group);
        check_written(&mut group[0].client(), written);
        assert_eq!(settle(&group), 0, "after the primary's {how}");
    }
}

/// Whether the rewrite that follows a full synchronization has ended.
pub(crate) fn has_base(node: &Server) -> bool {
    let info = node.client().run("INFO persistence").text();
    info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")
}

fn ends_with_position(segment: &str) -> bool {
    segment.lines().rev().take_while(|line| line.starts_with('#')).any(|line| line.starts_with("#KVPOS"))
}

fn segments(node: &Server) -> Vec<(PathBuf, String)> {
    let dir = node.dir.path().join("appendonlydir");
    let paths = names(&dir).into_iter().filter(|name| name.ends_with(".incr.aof")).map(|name| dir.join(name));
    paths.map(|path| (path.clone(), fs::read_to_string(path).expect("a segment of text"))).collect()
}
