//! An archive whose store is down, slow or full, or has lost or damaged objects; and retention.

mod bucket;
mod model;
mod providers;
mod settings;

use crate::archive::BASE;
use crate::harness::archive::{Archive, next_moment, patiently};
use crate::harness::following::{ONE, TWO};
use crate::harness::{Random, Server, SmallDisk, Value, free_port, ok};
use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

const UP: u8 = 0;
const SLOW: u8 = 1;
const DOWN: u8 = 2;
const FULL: u8 = 3;

/// MinIO on loopback, behind a relay that can fail.
struct S3 {
    server: Child,
    state: Arc<AtomicU8>,
}

impl S3 {
    /// Points the archive to it. The keys are in the file in which AWS's tools look for them.
    fn serve(archive: &mut Archive) -> S3 {
        let home = archive.home.path();
        fs::create_dir_all(home.join("minio/bucket")).unwrap();
        fs::create_dir(home.join(".aws")).unwrap();
        fs::write(home.join(".aws/credentials"), "[default]\naws_access_key_id = tester\naws_secret_access_key = password\n")
            .unwrap();
        let port = free_port();
        let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("target/minio/bin/minio"));
        command
            .args(["server", "--quiet", "--address", &format!("127.0.0.1:{port}")])
            .arg(home.join("minio"))
            .env_clear()
            .env("HOME", home);
        command.envs([
            ("MINIO_ROOT_USER", "tester"),
            ("MINIO_ROOT_PASSWORD", "password"),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
        ]);
        let server = command.env("MINIO_CI_CD", "1").stdout(Stdio::null()).spawn().expect("tests/run installs MinIO");
        let s3 = S3 { server, state: Arc::default() };
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        archive.environment.push(("AWS_ENDPOINT_URL", format!("http://{}", relay.local_addr().unwrap())));
        archive.url = "s3://bucket/shop/one".to_owned();
        let state = s3.state.clone();
        thread::spawn(move || {
            for client in relay.incoming().flatten() {
                let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else { continue };
                let ends = [&client, &server].map(|end| end.try_clone().unwrap());
                let state = state.clone();
                thread::spawn(move || pass_requests(client, server, &state));
                thread::spawn(move || std::io::copy(&mut &ends[1], &mut &ends[0]));
            }
        });
        s3
    }
}

fn pass_requests(mut client: TcpStream, mut server: TcpStream, state: &AtomicU8) {
    let mut bytes = [0; 16 << 10];
    while let Ok(len @ 1..) = client.read(&mut bytes) {
        match state.load(SeqCst) {
            DOWN => break,
            FULL if bytes.starts_with(b"PUT ") => {
                let _gone =
                    client.write_all(b"HTTP/1.1 507 Insufficient Storage\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
                break;
            }
            SLOW => thread::sleep(Duration::from_millis(50)),
            _ => {}
        }
        if server.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    for end in [client, server] {
        let _closed = end.shutdown(Shutdown::Both);
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.server.kill().and_then(|()| self.server.wait()).expect("it ends");
    }
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut random = Random::new(7);
    (0..bytes).map(|_| random.below(256) as u8).collect()
}

#[test]
fn s3_that_is_down_slow_or_full_for_a_while_loses_nothing() {
    let mut archive = Archive::new();
    let s3 = S3::serve(&mut archive);
    let primary = Server::following(TWO, &[]);
    let mut client = primary.client();
    archive.follow(&[primary.port], &[]);
    archive.logs(BASE, 1);
    let value = noise(256 << 10);
    let mut states = Vec::new();
    for (state, failures) in [(DOWN, 1), (FULL, 2), (SLOW, 2)] {
        s3.state.store(state, SeqCst);
        assert_eq!(client.command(&[&b"SET"[..], &[b'a' + state], &value]), Value::ok());
        let moment = next_moment(&[&primary]);
        states.push((moment, primary.digest()));
        archive.logs("The store does not take", failures);
        if state != SLOW {
            s3.state.store(UP, SeqCst);
        }
        archive.reaches(moment, 1);
    }
    s3.state.store(UP, SeqCst);
    archive.kill();
    archive.follow(&[primary.port], &[]);
    archive.logs("archiving the stream", 2);
    ok(&mut client, "SET last 1");
    states.push((next_moment(&[&primary]), primary.digest()));
    archive.stop();
    assert_eq!((archive.windows().len(), archive.log().matches(BASE).count()), (1, 1));
    for (moment, digest) in states {
        assert_eq!(archive.restore(moment).server.digest(), digest);
    }
    archive.ask(&["--check"]).unwrap();
}

#[test]
fn without_credentials_no_metadata_service_is_asked() {
    let mut archive = Archive::new();
    let service = TcpListener::bind("127.0.0.1:0").unwrap();
    service.set_nonblocking(true).unwrap();
    let address = format!("http://{}", service.local_addr().unwrap());
    archive.environment = vec![("AWS_ENDPOINT_URL", address.clone()), ("AWS_METADATA_ENDPOINT", address)];
    archive.url = "s3://bucket/shop".to_owned();
    assert!(archive.ask(&["--list"]).unwrap_err().contains("there are no credentials"));
    assert!(service.accept().is_err());
}

/// The spool overflows, and the backlog is too short for the time until the disk has room again.
#[test]
fn a_long_full_disk_leaves_a_gap_and_then_a_new_base() {
    let mut archive = Archive::new();
    let disk = SmallDisk::new(archive.home.path(), 100 << 10);
    archive.url = format!("file://{}", disk.path.display());
    let primary = Server::following(ONE, &[]);
    let mut client = primary.client();
    archive.follow(&[primary.port], &[]);
    archive.logs(BASE, 1);
    let filler = disk.path.join("filler");
    assert!(fs::write(&filler, vec![0; 100 << 20]).is_err());
    let value = noise(5 << 20);
    while !archive.log().contains("the store is too far behind") {
        assert_eq!(client.command(&[&b"SET"[..], b"large", &value]), Value::ok());
        thread::sleep(Duration::from_millis(100));
    }
    let [lost, _] = [(); 2].map(|()| {
        assert_eq!(client.command(&[&b"SET"[..], b"large", &value]), Value::ok());
        next_moment(&[&primary])
    });
    fs::remove_file(filler).unwrap();
    archive.logs("which has a gap", 1);
    archive.logs(BASE, 2);
    let moment = next_moment(&[&primary]);
    archive.stop();
    assert!(archive.try_restore(lost, &[]).unwrap_err().contains("cannot be restored"));
    assert_eq!(archive.restore(moment).server.digest(), primary.digest());
}

#[test]
fn a_damaged_or_missing_object_is_named_and_costs_only_its_moments() {
    let primary = Server::following(ONE, &[]);
    let mut archive = Archive::new();
    let mut moments = Vec::new();
    for round in 1..=3 {
        archive.follow(&[primary.port], &[]);
        archive.logs(BASE, 1);
        archive.logs("archiving the stream", round);
        primary.client().run("INCR count");
        moments.push(next_moment(&[&primary]));
        archive.stop();
    }
    let has_write = |path: &&std::path::PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let numbers: Vec<i64> = name.split('-').skip(1).map(|number| number.parse().unwrap()).collect();
        numbers[1] > numbers[0] && numbers[2] > moments[0] - 1 && numbers[3] >= moments[1]
    };
    let logs = archive.objects("log-");
    let log = logs.iter().find(has_write).unwrap();
    let name = log.file_name().unwrap().to_string_lossy();
    let mut bytes = fs::read(log).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(log, bytes).unwrap();
    for error in [archive.ask(&["--check"]).unwrap_err(), archive.try_restore(moments[2], &[]).unwrap_err()] {
        assert!(error.contains(&format!("{name} is damaged")), "{error}");
    }
    fs::remove_file(log).unwrap();
    assert!(archive.try_restore(moments[2], &[]).unwrap_err().contains("behind a gap"));
    assert_eq!(archive.restore(moments[0]).server.client().run("GET count"), Value::bulk("1"));

    // The primary's backlog still has the missing writes.
    archive.follow(&[primary.port], &[]);
    archive.logs("archiving the stream", 4);
    next_moment(&[&primary]);
    archive.stop();
    let count = |moment: &str| archive.restore(moment).server.client().run("GET count").text();
    assert_eq!([&moments[1].to_string(), "latest"].map(count), ["2", "3"]);
}

#[test]
fn retention_removes_old_objects_and_keeps_its_window() {
    let primary = Server::following(ONE, &[]);
    let mut client = primary.client();
    let mut archive = Archive::new();
    archive.follow(&[primary.port], &["--keep", "4s", "--base-every", "1s"]);
    archive.logs(BASE, 1);
    let oldest = archive.objects("base-").remove(0);
    let mut counts = Vec::new();
    patiently("the first base is removed", || {
        let count = client.run("INCR count").integer();
        counts.push((next_moment(&[&primary]), count));
        !oldest.exists()
    });
    archive.stop();
    let [_, last] = *archive.windows().last().unwrap();
    for (moment, count) in counts.into_iter().filter(|(moment, _)| *moment >= last - 4) {
        assert_eq!(archive.restore(moment).server.client().run("GET count"), Value::bulk(count.to_string()));
    }
}

/// The fixture's list got "base" before the archiver began, "old" and "lost" on the first primary, and "new" on its successor.
#[test]
fn an_archive_of_format_1_is_restored() {
    let mut archive = Archive::new();
    archive.url = format!("file://{}/tests/fixtures/archive-1", env!("CARGO_MANIFEST_DIR"));
    let list = |moment: &str| {
        archive.restore(moment).server.client().run("LRANGE list 0 -1").items().iter().map(Value::text).collect::<Vec<_>>()
    };
    assert_eq!(["1799159422", "latest"].map(list), [["base", "old", "lost"], ["base", "old", "new"]]);
    archive.ask(&["--check"]).unwrap();
}

/// As above. The successor's clock was an hour behind, so only the turns tell that it came later.
#[test]
fn an_archive_with_turns_is_restored() {
    let mut archive = Archive::new();
    archive.url = format!("file://{}/tests/fixtures/archive-2", env!("CARGO_MANIFEST_DIR"));
    let list = |moment: &str| {
        archive.restore(moment).server.client().run("LRANGE list 0 -1").items().iter().map(Value::text).collect::<Vec<_>>()
    };
    assert_eq!(["1799403943", "latest"].map(list), [["base", "old", "lost"], ["base", "old", "new"]]);
    archive.ask(&["--check"]).unwrap();
}
