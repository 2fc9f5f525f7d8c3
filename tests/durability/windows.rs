//! The log of several cores: whole commands in one order, what a power loss leaves of it, and the way back to redis-server.

use crate::harness::layout::SPLIT;
use crate::harness::{Random, Server, Value, copied, depth, encode, merge_aof, names, ok, seed, words};
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

const APPENDS: [&str; 4] = ["--appendonly", "yes", "--enable-debug-command", "yes"];

fn start(cores: usize) -> Server {
    Server::kvcore(cores, &[&APPENDS[..], &SPLIT].concat())
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let directory = dir.join("appendonlydir");
    Vec::from_iter(names(&directory).into_iter().filter(|name| name.ends_with(".incr.aof")).map(|name| directory.join(name)))
}

#[test]
fn a_command_on_keys_of_several_cores_is_logged_once_as_it_was_sent() {
    let server = start(4);
    let lines = ["MSET a 1 b 2 c 3 d 4", "SADD s x y", "SUNIONSTORE t s u", "RENAME t v", "DEL a b c d", "FLUSHALL"];
    assert!(!server.client().pipeline(&lines.map(words)).iter().any(Value::is_error));
    let text = String::from_iter(segments(server.dir.path()).iter().map(|path| fs::read_to_string(path).unwrap()));
    for line in lines {
        assert_eq!(text.matches(str::from_utf8(&encode(&words(line))).unwrap()).count(), 1, "{line} in {text}");
    }
}

/// Two clients count up in sixteen keys each, in turn. So in any prefix a client's values fall by at most 1 from its first key on.
#[test]
fn a_kill_and_a_power_loss_leave_a_prefix() {
    let mut random = Random::new(seed());
    let keys = |client: usize| (0..16).map(move |key| format!("{client}:{key}"));
    for round in 0..6 * depth() {
        let mut server = start(4);
        let mut sockets = [0, 1].map(|_| TcpStream::connect(("127.0.0.1", server.port)).unwrap());
        for _ in 0..20 + random.below(40) {
            for (client, socket) in sockets.iter_mut().enumerate() {
                let pipeline = Vec::from_iter(keys(client).flat_map(|key| encode(&["INCR", &key])));
                socket.write_all(&pipeline.repeat(4)).unwrap();
            }
            sockets[0].read_exact(&mut [0; 200]).unwrap();
        }
        server.kill();
        for path in segments(server.dir.path()).iter().filter(|_| round % 3 > 0) {
            let bytes = fs::read(path).unwrap();
            // The first line is on disk before the manifest names the segment.
            let unsynced = bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap().len();
            fs::write(path, &bytes[..bytes.len() - random.below(unsynced / 2 + 1)]).unwrap();
        }
        let copy = copied(server.dir.path());
        server.start_again();
        for client in 0..2 {
            let counts = Vec::from_iter(keys(client).map(|key| server.client().command(&["INCRBY", &key, "0"]).integer()));
            assert!(counts.is_sorted_by(|one, next| one >= next) && counts[0] - counts[15] <= 1, "{counts:?}\n{}", server.log());
        }
        assert!(merge_aof(copy.path()).0);
        let redis = Server::redis(&[&APPENDS[..], &["--dir", &copy.path().to_string_lossy()]].concat());
        for key in (0..2).flat_map(keys) {
            assert_eq!(redis.client().command(&["INCRBY", &key, "0"]), server.client().command(&["INCRBY", &key, "0"]));
        }
    }
}

#[test]
fn redis_refuses_the_segments_until_they_are_merged() {
    let mut server = start(3);
    for round in 0..2 {
        let mut client = server.client();
        for number in 0..30 {
            ok(&mut client, &format!("SELECT {}", number % 4));
            client.run(&format!("RPUSH list:{} {round}:{number}", number % 5));
            client.run(&format!("LMOVE list:{} list:{} LEFT RIGHT", number % 5, number % 7));
        }
        let (succeeds, printed) = merge_aof(server.dir.path());
        assert!(!succeeds && printed.contains("Stop it first"), "{printed}");
        server.kill();
        server.start_again();
    }
    let digest = server.digest();
    server.kill();
    let refusal = Command::new("timeout")
        .args(["20", "redis-server", "--port", "0", "--unixsocket", "socket"])
        .args(APPENDS)
        .current_dir(server.dir.path())
        .output()
        .unwrap();
    assert!(
        refusal.status.code() == Some(1) && String::from_utf8_lossy(&refusal.stdout).contains("kvcore --merge-aof"),
        "{refusal:?}"
    );

    assert!(merge_aof(server.dir.path()).0 && segments(server.dir.path()).len() == 1);
    assert!(merge_aof(server.dir.path()).1.starts_with("Nothing to merge"));
    let redis = Server::redis(&[&APPENDS[..], &["--dir", &server.dir.path().to_string_lossy()]].concat());
    assert_eq!(redis.digest(), digest);
    drop(redis);
    server.start_again();
    assert_eq!(server.digest(), digest);
}
