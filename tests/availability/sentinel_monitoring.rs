//! What a Sentinel finds out and how it shows that, beside redis-sentinel on the same nodes: they watch together, and find each other.

use crate::harness::following::{ONE, REDIS, TWO};
use crate::harness::sentinels::{NAME, Watched, hurry, master};
use crate::harness::{self, Client, Value, wait_until};
use std::collections::BTreeMap;
use std::fs;

/// Fields that are times, or figures of the moment.
const CHANGING: &[&str] = &[
    "link-pending-commands",
    "last-ping-sent",
    "last-ok-ping-reply",
    "last-ping-reply",
    "info-refresh",
    "role-reported-time",
    "slave-repl-offset",
    "last-hello-message",
];

/// An instance's fields without the values that change.
fn stable(instance: &Value) -> Vec<(String, String)> {
    let fields = instance.pairs().into_iter().map(|(name, value)| (name.text(), value.text()));
    fields.map(|(name, value)| if CHANGING.contains(&&*name) { (name, String::new()) } else { (name, value) }).collect()
}

/// By their names.
fn instances(reply: &Value) -> BTreeMap<String, Vec<(String, String)>> {
    reply.items().iter().map(|instance| (instance.field("name").expect("a name").text(), stable(instance))).collect()
}

#[test]
fn instances_are_shown_as_by_redis_sentinel() {
    let watched = Watched::start(&[REDIS, ONE, REDIS], &[REDIS, ONE], 2);
    for protocol in ["HELLO 2", "HELLO 3"] {
        let [mut redis, mut kvcore] = [&watched.sentinels[0], &watched.sentinels[1]].map(|sentinel| {
            let mut client = sentinel.client();
            client.run(protocol);
            client
        });
        for line in [format!("SENTINEL REPLICAS {NAME}"), format!("SENTINEL SLAVES {NAME}"), "SENTINEL MASTERS".to_owned()] {
            let mut both = [Value::Null, Value::Null];
            wait_until("both have seen the links of the replicas", || {
                both = [&mut redis, &mut kvcore].map(|client| client.run(&line));
                instances(&both[0]) == instances(&both[1]) || !both[0].to_string().contains("slave")
            });
            assert_eq!(instances(&both[1]), instances(&both[0]), "{protocol}: {line}");
        }
        let both = [&mut redis, &mut kvcore].map(|client| stable(&master(client)));
        assert_eq!(both[1], both[0]);
        let names = |client: &mut Client| {
            let others = client.run(&format!("SENTINEL SENTINELS {NAME}")).items();
            others[0].pairs().into_iter().map(|(name, _)| name.text()).collect::<Vec<_>>()
        };
        assert_eq!(names(&mut kvcore), names(&mut redis));
        for line in ["GET-MASTER-ADDR-BY-NAME", "CKQUORUM", "FAILOVER nosuch", "REMOVE nosuch", "GET-MASTER-ADDR-BY-NAME nosuch"]
        {
            let line = if line.contains(' ') { format!("SENTINEL {line}") } else { format!("SENTINEL {line} {NAME}") };
            assert_eq!(kvcore.run(&line), redis.run(&line), "{protocol}: {line}");
        }
        assert_eq!(kvcore.run("ROLE"), redis.run("ROLE"));
        assert_eq!(kvcore.run("INFO sentinel"), redis.run("INFO sentinel"));
        let cached = kvcore.run(&format!("SENTINEL INFO-CACHE {NAME}")).items();
        assert_eq!((cached[0].text(), cached[1].items().len()), (NAME.to_owned(), 3));
        assert!(cached[1].items()[0].items()[1].text().contains("role:master"));
    }
}

/// The lines that hold the state, in order, without what differs between two Sentinels.
fn state(text: &str) -> Vec<String> {
    let differs = |line: &&str| ["sentinel myid", "sentinel known-sentinel"].iter().any(|start| line.starts_with(start));
    let mut lines: Vec<String> =
        text.lines().filter(|line| line.starts_with("sentinel") && !differs(line)).map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
fn the_file_keeps_what_was_found_out() {
    let mut watched = Watched::start(&[TWO, ONE], &[REDIS, ONE], 2);
    let [redis, kvcore] = [0, 1].map(|index| watched.sentinels[index].client().run("SENTINEL MYID").text());
    let files = [0, 1].map(|index| {
        assert_eq!(watched.sentinels[index].client().run("SENTINEL FLUSHCONFIG"), Value::ok());
        fs::read_to_string(watched.file(index)).expect("the file")
    });
    assert_eq!(state(&files[1]), state(&files[0]), "{}", files[1]);
    assert!(files[1].starts_with("# mine\nsentinel monitor mymaster 127.0.0.1 "), "{}", files[1]);
    let other = format!("sentinel known-sentinel {NAME} 127.0.0.1 {} {redis}", watched.sentinels[0].port);
    assert!(files[1].contains(&other) && files[1].contains(&format!("sentinel myid {kvcore}")), "{}", files[1]);
    // Another start goes on from there, and a redis-sentinel takes the file over.
    watched.sentinels[1].kill();
    watched.sentinels[1].start_again();
    let mut client = watched.sentinels[1].client();
    assert_eq!(client.run("SENTINEL MYID").text(), kvcore);
    let known = master(&mut client);
    assert_eq!(known.field("num-slaves").map(|value| value.text()), Some("1".to_owned()));
    assert_eq!(known.field("num-other-sentinels").map(|value| value.text()), Some("1".to_owned()));
    watched.sentinels[1].kill();
    let text = fs::read_to_string(watched.file(1)).expect("the file");
    // The tests have set it, and redis-sentinel does not know it.
    let text: Vec<&str> = text.lines().filter(|line| !line.starts_with("redis-version")).collect();
    watched.add_sentinel(REDIS, &text.join("\n"));
    let mut client = watched.sentinels[2].client();
    assert_eq!(client.run("SENTINEL MYID").text(), kvcore);
    assert_eq!(master(&mut client).field("num-slaves").map(|value| value.text()), Some("1".to_owned()));
}

/// MONITOR, SET and REMOVE at run time, with their events, beside redis-sentinel.
#[test]
fn primaries_are_added_and_changed_at_run_time() {
    let node = harness::Server::following(ONE, &[]);
    let files = tempfile::tempdir().expect("a directory");
    let both = [REDIS, ONE].map(|program| {
        let file = files.path().join(format!("{program:?}.conf"));
        fs::write(&file, "").expect("written");
        let sentinel = harness::Server::start(program, &[&file.to_string_lossy(), "--sentinel"]);
        hurry(&mut sentinel.client());
        (sentinel, file)
    });
    let found = both.map(|(sentinel, file)| {
        let (mut client, mut listener) = (sentinel.client(), sentinel.client());
        listener.run("PSUBSCRIBE *");
        let mut replies = Vec::new();
        for line in [
            &*format!("MONITOR one 127.0.0.1 {} 2", node.port),
            &format!("MONITOR one 127.0.0.1 {} 2", node.port),
            "SET one quorum 1 down-after-milliseconds 7000",
            "SET one auth-pass secret",
            "SET one auth-pass \"\"",
            "SET one nosuch 1",
            "SET one quorum 0",
            "SET one parallel-syncs 3 quorum x",
            "SET one notification-script /bin/true",
            "SET one rename-command CONFIG GUESSED",
            "CKQUORUM one",
            "FAILOVER one",
            "GET-MASTER-ADDR-BY-NAME one",
        ] {
            replies.push((line.to_owned(), client.run(&format!("SENTINEL {line}"))));
        }
        client.run("SENTINEL FLUSHCONFIG");
        let text = fs::read_to_string(&file).expect("the file");
        replies.push(("REMOVE".to_owned(), client.run("SENTINEL REMOVE one")));
        replies.push(("MASTERS".to_owned(), client.run("SENTINEL MASTERS")));
        let mut events = Vec::new();
        while events.last().is_none_or(|(name, _)| name != "-monitor") {
            let event = listener.message().items();
            events.push((event[2].text(), event[3].text()));
        }
        events.retain(|(name, _)| !name.ends_with("role-change"));
        (replies, events, state(&text))
    });
    assert_eq!(found[1].0, found[0].0);
    assert_eq!(found[1].1, found[0].1);
    assert_eq!(found[1].2, found[0].2);
}
