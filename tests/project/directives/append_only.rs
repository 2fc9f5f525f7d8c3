//! Directives that trade the safety of the append-only file for something else.

use crate::harness::{Client, Server, Value, names, ok};
use std::fs;

#[test]
fn a_short_corrupt_tail_is_cut_off_on_request() {
    const TAIL: &[u8] = b"*1\r\n$5\r\nMULTI\r\n*2\r\n$3\r\nDEL\r\n$1\r\na\r\ngarbage\r\n*1\r\n$4\r\nEXEC\r\n";
    for cores in [1, 2] {
        let mut first = Server::kvcore(cores, &["--appendonly", "yes", "--appendfsync", "always"]);
        ok(&mut first.client(), "MSET a 1 b 2");
        first.kill();
        let dir = first.dir.path();
        let files = dir.join("appendonlydir");
        let segments = names(&files).into_iter().filter(|name| name.ends_with(".incr.aof"));
        for path in segments.map(|name| files.join(name)) {
            let mut bytes = fs::read(&path).unwrap();
            while bytes.pop_if(|byte| *byte == 0).is_some() {}
            fs::write(&path, [&bytes[..], TAIL].concat()).unwrap();
        }
        let kept = || names(&files).iter().filter(|name| fs::read(files.join(name)).unwrap() == TAIL).count();
        let options = ["--appendonly", "yes", "--aof-load-truncated", "no", "--aof-load-corrupt-tail-max-size"];
        let enough = cores * TAIL.len();
        for limit in [0, enough - 1] {
            let (code, log) = Server::kvcore_to_its_end(dir, cores, &[&options[..], &[&limit.to_string()]].concat());
            assert!(code == Some(1) && log.contains("is corrupt at offset") && kept() == 0, "{log}");
        }
        let again = Server::kvcore(cores, &[&options[..], &[&enough.to_string(), "--dir", dir.to_str().unwrap()]].concat());
        assert_eq!(again.client().run("MGET a b").items(), ["1", "2"].map(Value::bulk));
        assert_eq!(kept(), cores);
    }
}

#[test]
fn everysec_may_rest_during_a_save_but_always_does_not() {
    let server =
        Server::kvcore(2, &["--appendonly", "yes", "--no-appendfsync-on-rewrite", "yes", "--rdb-key-save-delay", "50000"]);
    let mut client = server.client();
    let is_synced = |client: &mut Client, timeout_ms: u32| {
        ok(client, "SET key value");
        client.run(&format!("WAITAOF 1 0 {timeout_ms}")).items()[0] == Value::Integer(1)
    };
    client.pipeline(&(0..5000).map(|key| vec!["INCR".to_owned(), key.to_string()]).collect::<Vec<_>>());
    assert!(!client.run("BGSAVE").is_error());
    assert!(!is_synced(&mut client, 1300));
    ok(&mut client, "CONFIG SET appendfsync always");
    assert!(is_synced(&mut client, 0));
    ok(&mut client, "CONFIG SET appendfsync everysec");
    assert!(!client.run("BGSAVE CANCEL").is_error());
    assert!(is_synced(&mut client, 0));
}
