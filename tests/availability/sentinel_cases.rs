//! What operators meet with Sentinels beside the plain failover: which replica is promoted, when none can be, who has to agree, scripts, and files that were
//! written for nodes.

use crate::harness::following::{ONE, REDIS, TWO};
use crate::harness::sentinels::{NAME, PASSWORD, Watched, follows, master, primary_port, with_password};
use crate::harness::{self, Client, Program, Server, Value, free_port, kvcore_path, wait_until};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Has the Sentinels' log these words?
fn logs(sentinel: &Server, words: &str) -> bool {
    sentinel.log().contains(words)
}

/// A node that follows `primary` whenever it starts.
fn replica_of(primary: &Server, program: Program, extra: &[&str]) -> Server {
    let port = primary.port.to_string();
    let replica = Server::following(program, &[&["--replicaof", "127.0.0.1", &port], extra].concat());
    wait_until("the link is up", || with_password(&replica).info("replication", "master_link_status") == "up");
    replica
}

/// The replica with the lowest priority figure is promoted. The other one continues with the stream of the new primary, has that in its configuration
/// file, and has closed its clients' connections.
#[test]
fn the_priority_decides_and_the_others_are_told() {
    let files = tempfile::tempdir().expect("a directory");
    let first = Server::following(TWO, &[]);
    let nodes: Vec<Server> = [(ONE, "102"), (REDIS, "101")]
        .into_iter()
        .map(|(program, priority)| {
            let file = files.path().join(priority);
            fs::write(&file, format!("# mine\nreplicaof 127.0.0.1 {}\nslave-priority {priority}\n", first.port))
                .expect("written");
            let node = Server::start(program, &[&file.to_string_lossy(), "--repl-diskless-sync-delay", "0"]);
            node.linked();
            node
        })
        .collect();
    let mut watched = Watched::over([first].into_iter().chain(nodes).collect(), &[ONE, REDIS, ONE], 2, "");
    let [mut talker, mut listener] = [watched.nodes[1].client(), watched.nodes[1].client()];
    talker.run("PING");
    listener.run("SUBSCRIBE channel");
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 2);
    let port = watched.nodes[2].port;
    wait_until("the other replica follows", || follows(&watched.nodes[1], port));
    assert_eq!((watched.nodes[2].info("sync_full"), watched.nodes[2].info("sync_partial_ok")), ("0".into(), "1".into()));
    for client in [&mut talker, &mut listener] {
        assert_eq!(client.read_until_closed(harness::PATIENCE), Ok(Vec::new()));
    }
    let stored = |priority: &str| fs::read_to_string(files.path().join(priority)).expect("the file");
    wait_until("the files are written", || stored("102").contains(&format!("replicaof 127.0.0.1 {port}")));
    assert!(stored("102").starts_with("# mine\n") && !stored("101").contains("replicaof 127"), "{}", stored("101"));
}

/// The replica fails first, then the primary: Sentinels go on naming the dead primary, and promote the replica once it is back and the next attempt is due.
#[test]
fn nobody_is_left_to_be_promoted() {
    let found = [REDIS, ONE].map(|program| {
        let first = Server::following(ONE, &[]);
        let second = replica_of(&first, TWO, &[]);
        let patient = format!("sentinel failover-timeout {NAME} 60000\n");
        let mut watched = Watched::over(vec![first, second], &[program], 1, &patient);
        let ports = [0, 1].map(|node: usize| watched.nodes[node].port);
        let shown = |text: String| text.replace(&ports[0].to_string(), "first").replace(&ports[1].to_string(), "second");
        watched.nodes[1].kill();
        wait_until("the replica is down", || logs(&watched.sentinels[0], "+sdown slave"));
        watched.nodes[0].kill();
        wait_until("it gives up", || logs(&watched.sentinels[0], "-failover-abort-no-good-slave master"));
        wait_until("it says for how long", || {
            logs(&watched.sentinels[0], "Next failover delay: I will not start a failover before ")
        });
        let mut client = watched.sentinels[0].client();
        assert_eq!(primary_port(&mut client), ports[0]);
        let alarm = format!("kvcore_down_without_successor:{NAME}\r\n");
        if program != REDIS {
            wait_until("INFO says it", || client.run("INFO sentinel").text().ends_with(&alarm));
            watched.sentinels[0].logs(&format!("{NAME} is down, and no replica can take its place."));
        }
        let replies = [
            client.run("INFO sentinel").text().replace(&alarm, ""),
            master(&mut client).field("flags").expect("flags").text(),
            client.run(&format!("SENTINEL CKQUORUM {NAME}")).text(),
        ];
        watched.nodes[1].start_again();
        for words in ["+reboot slave", "-sdown slave"] {
            wait_until(words, || logs(&watched.sentinels[0], words));
        }
        assert_eq!(watched.nodes[1].client().run("ROLE").items()[0].text(), "slave");
        assert_eq!(client.run(&format!("SENTINEL SET {NAME} failover-timeout 2000")), Value::ok());
        assert_eq!(watched.new_primary(0), 1);
        replies.map(shown)
    });
    assert_eq!(found[1], found[0]);
    assert!(found[1][0].contains("status=odown,address=127.0.0.1:first,slaves=1,sentinels=1"), "{}", found[1][0]);
    assert_eq!(found[1][1], "s_down,o_down,master,disconnected");
}

/// Sentinels know only the primary's own replicas. One of the second tier is known, and can be promoted, once the first tier is the primary.
#[test]
fn replicas_of_replicas_become_known() {
    let first = Server::following(ONE, &[]);
    let second = replica_of(&first, ONE, &[]);
    let third = replica_of(&second, ONE, &[]);
    let mut watched = Watched::over(vec![first, second, third], &[ONE], 1, "");
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 1);
    let port = watched.nodes[2].port.to_string();
    let mut client = watched.sentinels[0].client();
    wait_until("the third is known", || {
        let replicas = client.run(&format!("SENTINEL REPLICAS {NAME}")).items();
        replicas.iter().any(|replica| replica.field("port").is_some_and(|value| value.text() == port))
    });
    // A replica can be promoted when it has told of itself.
    wait_until("the failover is over", || master(&mut client).field("failover-state").is_none());
    watched.nodes[2].linked();
    watched.nodes[1].kill();
    assert_eq!(watched.new_primary(1), 2);
}

/// One Sentinel of three is not enough, whatever it sees; two are.
#[test]
fn two_of_three_must_agree() {
    let mut watched = Watched::start(&[ONE, ONE], &[ONE, ONE, ONE], 2);
    watched.sentinels[1].kill();
    watched.sentinels[2].kill();
    wait_until("they are missed", || {
        let reply = watched.sentinels[0].client().run(&format!("SENTINEL CKQUORUM {NAME}"));
        reply.text().starts_with("NOQUORUM 1 usable Sentinels. ")
    });
    watched.nodes[0].kill();
    wait_until("the primary is down", || logs(&watched.sentinels[0], "+sdown master"));
    let mut client = watched.sentinels[0].client();
    assert!(client.run("INFO sentinel").text().contains("status=sdown"));
    watched.sentinels[1].start_again();
    let promotes = |sentinel: &Server| logs(sentinel, "+promoted-slave");
    wait_until("they promote", || watched.sentinels[..2].iter().any(promotes));
    watched.sentinels[2].start_again();
    assert_eq!(watched.new_primary(0), 1);
}

/// Two primaries die with their machine. The same Sentinels replace both, though each election takes an epoch of all.
#[test]
fn two_primaries_are_replaced_at_once() {
    let mut watched = Watched::start(&[ONE, ONE], &[ONE, REDIS, ONE], 2);
    let mut other = Server::following(ONE, &[]);
    let heir = replica_of(&other, ONE, &[]);
    for sentinel in &watched.sentinels {
        let mut client = sentinel.client();
        assert_eq!(client.run(&format!("SENTINEL MONITOR other 127.0.0.1 {} 2", other.port)), Value::ok());
        assert_eq!(client.run("SENTINEL SET other down-after-milliseconds 2000 failover-timeout 4000"), Value::ok());
    }
    for sentinel in &watched.sentinels {
        let mut client = sentinel.client();
        wait_until("all know the second group", || {
            let shown = client.run("SENTINEL MASTER other");
            let number = |name: &str| shown.field(name).map(|value| value.text());
            (number("num-slaves"), number("num-other-sentinels")) == (Some("1".into()), Some("2".into()))
        });
    }
    watched.nodes[0].kill();
    other.kill();
    assert_eq!(watched.new_primary(0), 1);
    for sentinel in &watched.sentinels {
        let mut client = sentinel.client();
        wait_until("the second is replaced, too", || {
            client.run("SENTINEL GET-MASTER-ADDR-BY-NAME other").items()[1].text() == heir.port.to_string()
        });
    }
}

/// Sentinels with a password find each other, as they have the same one, and clients need it.
#[test]
fn a_password_protects_sentinels() {
    let lines = format!("requirepass {PASSWORD}\n");
    let nodes = vec![Server::following(ONE, &[])];
    let watched = Watched::over(nodes, &[ONE, REDIS], 2, &lines);
    for sentinel in &watched.sentinels {
        let mut stranger = sentinel.client();
        assert_eq!(stranger.run("SENTINEL MASTERS").text(), "NOAUTH Authentication required.");
        assert_eq!(stranger.run("AUTH wrong").text(), "WRONGPASS invalid username-password pair or user is disabled.");
        assert_eq!(primary_port(&mut with_password(sentinel)), watched.nodes[0].port);
    }
    let cli = Command::new("redis-cli").args(["-p", &watched.sentinels[0].port.to_string(), "-a", PASSWORD, "PING"]).output();
    assert_eq!(cli.expect("redis-cli").stdout, b"PONG\n");
}

/// Sentinels and replicas have users of their own, who may do no more than redis.conf recommends for them.
#[test]
fn restricted_users_suffice_for_a_failover() {
    let guard = "--user guard on >pw allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish +info +client|setname +client|kill";
    let follower = "--user follower on >pw +psync +replconf +ping --masteruser follower --masterauth pw --requirepass";
    let options: Vec<&str> = guard.split(' ').chain(follower.split(' ')).chain([PASSWORD]).collect();
    let first = Server::following(TWO, &options);
    let second = replica_of(&first, TWO, &options);
    let lines = format!("sentinel auth-user {NAME} guard\nsentinel auth-pass {NAME} pw\n");
    let mut watched = Watched::over(vec![first, second], &[ONE, REDIS], 2, &lines);
    watched.nodes[0].kill();
    assert_eq!(watched.new_primary(0), 1);
    let mut client = with_password(&watched.nodes[1]);
    wait_until("it is the primary", || client.info("replication", "role") == "master");
    let refused = client.run("ACL LOG").items();
    // redis-sentinel asks for SCRIPT KILL, which is not among the rules.
    assert!(refused.iter().all(|entry| entry.field("object") == Some(Value::bulk("script|kill"))), "{refused:?}");
}

/// A script that notes its arguments, and asks to be run again after the first call for a failover.
fn write_script(path: &std::path::Path) {
    let text = "#!/bin/sh\necho \"$*\" >> $0.out\n\
                case $* in +odown* | \"mymaster leader \"*) [ -e $0.again ] || { touch $0.again; exit 1; } ;; esac\n";
    fs::write(path, text).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).expect("a program");
}

/// Scripts hear of warnings and of the new primary, with the same arguments as redis-sentinel's.
#[test]
fn scripts_are_called_as_by_redis_sentinel() {
    let found = [REDIS, ONE].map(|program| {
        let files = tempfile::tempdir().expect("a directory");
        let [notify, tell] = ["notify", "tell"].map(|name| files.path().join(name));
        [&notify, &tell].into_iter().for_each(|path| write_script(path));
        let lines = format!(
            "sentinel notification-script {NAME} {}\nsentinel client-reconfig-script {NAME} {}\n",
            notify.display(),
            tell.display()
        );
        let first = Server::following(ONE, &[]);
        let second = replica_of(&first, ONE, &[]);
        let mut watched = Watched::over(vec![first, second], &[program], 1, &lines);
        let mut client = watched.sentinels[0].client();
        assert_eq!(client.run("SENTINEL DEBUG SCRIPT-RETRY-DELAY 300"), Value::ok());
        let id = client.run("SENTINEL MYID").text();
        let read = |path: &std::path::Path| fs::read_to_string(path.with_extension("out")).unwrap_or_default();
        watched.nodes[0].kill();
        watched.new_primary(0);
        // The old primary is found to be down as a replica, too.
        wait_until("all is told", || read(&tell).lines().count() == 2 && read(&notify).contains("+sdown slave"));
        let fields = |client: &mut Client| client.run("INFO sentinel").text();
        wait_until("the queue is empty", || fields(&mut client).contains("sentinel_scripts_queue_length:0"));
        assert_eq!(client.run("SENTINEL PENDING-SCRIPTS"), Value::Array(Vec::new()));
        let mut calls: Vec<String> = read(&notify).lines().chain(read(&tell).lines()).map(str::to_owned).collect();
        calls.sort();
        let ports = [0, 1].map(|node: usize| watched.nodes[node].port.to_string());
        let shown = |line: String| line.replace(&ports[0], "first").replace(&ports[1], "second").replace(&id, "id");
        calls.into_iter().map(shown).collect::<Vec<_>>()
    });
    assert_eq!(found[1], found[0]);
    assert!(found[1].contains(&format!("{NAME} leader start 127.0.0.1 first 127.0.0.1 second")), "{:?}", found[1]);
}

/// A file that was copied from a node's, with a password and a few lines for the Sentinel, under the name redis-sentinel: the process goes to the
/// background, and redis-cli with a password that nobody asked for works.
#[test]
fn a_copied_node_file_starts_a_sentinel() {
    let node = Server::following(TWO, &["--requirepass", PASSWORD, "--masterauth", PASSWORD]);
    let replica = replica_of(&node, ONE, &["--requirepass", PASSWORD, "--masterauth", PASSWORD]);
    let files = tempfile::tempdir().expect("a directory");
    let at = |name: &str| files.path().join(name).display().to_string();
    let port = free_port();
    let text = format!(
        "port {port}\ndaemonize yes\npidfile {}\ndir {}\nlogfile {}\nbind 0.0.0.0\nprotected-mode no\nmasterauth {PASSWORD}\n\
         save 900 1\nappendonly yes\nsentinel monitor {NAME} 127.0.0.1 {} 1\nsentinel auth-pass {NAME} {PASSWORD}\n\
         sentinel down-after-milliseconds {NAME} 3000\n",
        at("pid"),
        at(""),
        at("log"),
        node.port
    );
    fs::write(at("redis_6379.conf"), text).expect("written");
    let status = Command::new(kvcore_path()).arg0("/usr/bin/redis-sentinel").arg(at("redis_6379.conf")).status();
    assert!(status.expect("it starts").success());
    let cli = |words: &str| {
        let output = Command::new("redis-cli")
            .args(["-p", &port.to_string(), "-a", "redis123"])
            .args(words.split(' '))
            .stdin(Stdio::null())
            .output()
            .expect("redis-cli");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    wait_until("it answers and has found the replica", || {
        cli("INFO sentinel").contains(&format!("status=ok,address=127.0.0.1:{},slaves=1,sentinels=1", node.port))
    });
    assert_eq!(cli("INFO replication").trim(), "");
    assert_eq!(cli("ROLE"), format!("sentinel\n{NAME}\n"));
    assert!(cli(&format!("SENTINEL CKQUORUM {NAME}")).starts_with("OK 1 usable Sentinels."));
    let kept = fs::read_to_string(at("redis_6379.conf")).expect("the file");
    for line in ["save 900 1", "appendonly yes", &format!("sentinel known-replica {NAME} 127.0.0.1 {}", replica.port)] {
        assert!(kept.contains(line), "{line}: {kept}");
    }
    cli("SHUTDOWN");
    wait_until("it ends", || !std::path::Path::new(&at("pid")).exists());
    assert!(!std::path::Path::new(&at("appendonlydir")).exists());
}
