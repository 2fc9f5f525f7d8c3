//! Buckets that are locked, busy, slow or shared with other programs; and directories that are shared.

use super::bucket::{Answer, Bucket};
use super::noise;
use crate::archive::BASE;
use crate::harness::archive::{Archive, next_moment, patiently};
use crate::harness::following::ONE;
use crate::harness::{Server, Value, free_port, http, ok};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Archives a base and one write after it, and gives the primary.
fn fill(archive: &mut Archive) -> Server {
    let primary = Server::following(ONE, &[]);
    archive.follow(&[primary.port], &[]);
    archive.logs(BASE, 1);
    finish(archive, &primary);
    primary
}

/// Stops the archiver after one more write, and compares a restore with the primary.
pub(super) fn finish(archive: &mut Archive, primary: &Server) {
    primary.client().run("INCR count");
    next_moment(&[primary]);
    archive.stop();
    assert_eq!(archive.restore("latest").server.digest(), primary.digest());
}

fn set_noise(primary: &Server, mebibytes: usize) {
    let value = noise(1 << 20);
    let mut client = primary.client();
    for index in 0..mebibytes {
        assert_eq!(client.command(&[&b"SET"[..], index.to_string().as_bytes(), &value]), Value::ok());
    }
}

#[test]
fn a_locked_bucket_gets_checksums_and_a_lost_reply_stops_nothing() {
    for (status, code) in [(409, "ObjectLockedByBucketPolicy"), (403, "AccessDenied")] {
        let mut archive = Archive::new();
        Bucket::serve(&mut archive).answer(move |bucket, request| match &*request.action {
            "PUT" if !request.headers.contains_key("x-amz-checksum-sha256") => Answer::Error(400, "InvalidRequest"),
            "PUT" if bucket.keys("").contains(&request.key) => Answer::Error(status, code),
            "PUT" => Answer::Lost,
            _ => Answer::Usual,
        });
        fill(&mut archive);
    }
}

#[test]
fn a_store_that_knows_no_checksums_gets_none() {
    let mut archive = Archive::new();
    Bucket::serve(&mut archive).answer(|_, request| match request.headers.get("x-amz-checksum-sha256") {
        Some(_) => Answer::Error(501, "NotImplemented"),
        None => Answer::Usual,
    });
    fill(&mut archive);
    assert_eq!(archive.log().matches("without a checksum").count(), 1);
}

#[test]
fn foreign_keys_are_left_out() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    for key in ["", "/", "a//b", "../c", "main/./d", "main/", "bell\u{7}", "null\0", "line\n", "<&>", "é"] {
        bucket.state().objects.insert(format!("shop/{key}"), b"foreign".to_vec());
    }
    fill(&mut archive);
    let base = bucket.keys("/base-").remove(0);
    bucket.state().objects.insert(format!("{}/", base.replace("-000000-", "-000001-")), Vec::new());
    archive.ask(&["--check"]).unwrap();
}

#[test]
fn a_directory_is_closed_to_others_and_may_have_foreign_files() {
    let mut archive = Archive::new();
    let primary = fill(&mut archive);
    for path in archive.objects("") {
        for path in path.ancestors().take(4) {
            assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
        }
    }
    // Not even root can read a link to itself.
    let store = archive.home.path().join("store");
    symlink("lost+found", store.join("lost+found")).unwrap();
    for directory in archive.objects("base-")[0].ancestors().skip(1).take(3) {
        fs::write(directory.join(OsStr::from_bytes(b"caf\xe9\n")), "foreign").unwrap();
    }
    assert_eq!(archive.restore("latest").server.digest(), primary.digest());

    let history = "a".repeat(40);
    symlink(&history, store.join("main").join(&history)).unwrap();
    let error = archive.ask(&["--list"]).unwrap_err();
    assert!(error.contains("cannot be listed") && error.contains(&history), "{error}");
}

#[test]
fn a_restore_waits_for_a_busy_store_and_says_so() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    let primary = fill(&mut archive);
    bucket.answer(|bucket, request| match bucket.count(&request.action, &request.key) {
        1..=6 if request.is("GET", "/base-") => Answer::Error(503, "SlowDown"),
        7 if request.is("GET", "/base-") => Answer::Body("garbled on the way".to_owned()),
        count if request.is("LIST", "") && count % 2 == 0 => Answer::Lost,
        _ => Answer::Usual,
    });
    bucket.state().requests.clear();
    assert_eq!(archive.restore("latest").server.digest(), primary.digest());

    bucket.answer(|bucket, _| if bucket.count("LIST", "") == 1 { Answer::Error(429, "TooManyRequests") } else { Answer::Usual });
    bucket.state().requests.clear();
    let output = archive.command("--restore").arg("--list").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("429 TooManyRequests") && said.contains("tried again"), "{said}");
}

#[test]
fn what_cannot_be_read_is_neither_damaged_nor_absent() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    fill(&mut archive);
    let base = bucket.keys("/base-").remove(0).replace("shop/", "");
    for (status, code) in [(403, "InvalidObjectState"), (403, "AccessDenied"), (404, "NoSuchKey")] {
        bucket.answer(move |_, request| if request.is("GET", "/base-") { Answer::Error(status, code) } else { Answer::Usual });
        let error = archive.ask(&["--check"]).unwrap_err();
        assert!(error.contains(&base) && error.contains(code) && error.contains("cannot be read"), "{error}");
        assert!(!error.contains("damaged") && !error.contains("Delete"), "{error}");
    }

    // No moment needs this base, so the check gets as far as its verdict.
    let cold = format!("shop/main/{}/base-{:020}-1-1-000000", "a".repeat(40), 0);
    bucket.state().objects.insert(cold.clone(), Vec::new());
    bucket.answer(
        move |_, request| if request.is("GET", &cold) { Answer::Error(403, "InvalidObjectState") } else { Answer::Usual },
    );
    let error = archive.ask(&["--check"]).unwrap_err();
    assert!(error.contains("may be intact") && !error.contains("damaged") && !error.contains("Delete"), "{error}");

    bucket.answer(|_, _| Answer::Body("<html><body>Please log in</body></html>".to_owned()));
    assert!(archive.ask(&["--list"]).unwrap_err().contains("gives no listing"));
}

#[test]
fn a_deletion_that_is_refused_is_not_repeated() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    bucket.answer(|_, request| if request.is("DELETE", "") { Answer::Error(403, "AccessDenied") } else { Answer::Usual });
    let primary = Server::following(ONE, &[]);
    archive.follow(&[primary.port], &["--keep", "1s", "--base-every", "1s"]);
    patiently("a deletion is given up", || {
        primary.client().run("INCR count");
        archive.log().contains("cannot be deleted: the store answers 403")
    });
    bucket.answer(|_, _| Answer::Usual);
    let oldest = bucket.keys("/base-").remove(0);
    patiently("the first base is deleted", || bucket.keys(&oldest).is_empty());
}

fn stored_bytes(port: u16) -> String {
    let text = http::get(port, "/metrics", &[]).body;
    text.lines().find(|line| line.starts_with("kvcore_archive_stored_bytes_total")).unwrap().to_owned()
}

#[test]
fn logs_overtake_a_slow_one_and_count_only_after_it() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    let primary = Server::following(ONE, &[]);
    let port = free_port();
    archive.follow(&[primary.port], &["--archive-metrics", &format!("127.0.0.1:{port}")]);
    archive.logs(BASE, 1);
    let slow = Arc::new(OnceLock::new());
    let chosen = slow.clone();
    bucket.answer(move |_, request| {
        let is_slow = request.is("PUT", "/log-") && *chosen.get_or_init(|| request.key.clone()) == request.key;
        if is_slow { Answer::Error(503, "SlowDown") } else { Answer::Usual }
    });
    ok(&mut primary.client(), "SET first 1");
    archive.logs("The store does not take", 1);
    let before = stored_bytes(port);
    let logs = bucket.keys("/log-").len();
    set_noise(&primary, 20);
    patiently("later logs are stored", || bucket.keys("/log-").len() >= logs + 3);
    assert_eq!(stored_bytes(port), before);
    bucket.answer(|_, _| Answer::Usual);
    finish(&mut archive, &primary);
}

#[test]
fn a_base_that_waits_for_the_store_holds_up_no_replica() {
    for has_room in [true, false] {
        let mut archive = Archive::new();
        let bucket = Bucket::serve(&mut archive);
        let gate = Arc::new(OnceLock::new());
        let closed = gate.clone();
        bucket.answer(move |_, request| {
            if request.is("PUT", "/base-") {
                closed.wait();
            }
            Answer::Usual
        });
        let primary = Server::following(ONE, &[]);
        set_noise(&primary, 64);
        let room = archive.home.path().join(if has_room { "" } else { "missing" });
        archive.environment.push(("TMPDIR", room.display().to_string()));
        archive.follow(&[primary.port], &[]);
        archive.environment.pop();
        patiently("several parts are on their way", || bucket.count("PUT", "/base-") > 1);
        if has_room {
            let replica = Server::following(ONE, &["--replicaof", "127.0.0.1", &primary.port.to_string()]);
            patiently("the replica has the data", || replica.client().run("DBSIZE") == primary.client().run("DBSIZE"));
        } else {
            archive.logs("cannot wait in TMPDIR", 1);
        }
        assert_eq!(bucket.count("PUT", "-last"), 0);
        gate.set(()).unwrap();
        archive.logs(BASE, 1);
        finish(&mut archive, &primary);
    }
}

/// Both take longer than the silence that a request is allowed.
#[test]
fn a_long_upload_gets_its_time_and_a_short_one_without_a_reply_is_repeated() {
    let mut archive = Archive::new();
    let bucket = Bucket::serve(&mut archive);
    let stalled = Mutex::new(BTreeSet::new());
    bucket.answer(move |_, request| {
        if request.action == "PUT" && stalled.lock().unwrap().insert(request.key.contains("/base-")) {
            std::thread::sleep(Duration::from_secs(if request.key.contains("/base-") { 32 } else { 600 }));
        }
        Answer::Usual
    });
    let primary = Server::following(ONE, &[]);
    set_noise(&primary, 2);
    archive.follow(&[primary.port], &[]);
    archive.logs("archiving the stream", 1);
    ok(&mut primary.client(), "SET short 1");
    archive.logs(BASE, 1);
    finish(&mut archive, &primary);
    assert_eq!(bucket.count("PUT", "/base-"), 1);
}
