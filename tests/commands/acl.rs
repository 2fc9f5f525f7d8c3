//! Users and permissions where a script of replies does not suffice (those are in `tests/scripts/acl.script`): random rules beside redis-server,
//! changes over several cores, files, secrets, and connections between nodes.

use crate::harness::following::{ONE, TWO};
use crate::harness::{self, Client, Later, Program, Random, Server, Value, ok, seed, setting, wait_until};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

/// Commands that only one of the two has are left out where rules are compared.
struct OnlyIn {
    /// As rules that forbid them.
    redis: Vec<String>,
    kvcore: BTreeSet<String>,
}

impl OnlyIn {
    fn find(redis: &mut Client, kvcore: &mut Client) -> OnlyIn {
        let names = |client: &mut Client| client.run("COMMAND LIST").items().iter().map(Value::text).collect::<BTreeSet<_>>();
        let (redis, kvcore) = (names(redis), names(kvcore));
        OnlyIn {
            redis: redis.difference(&kvcore).map(|name| format!("-{name}")).collect(),
            kvcore: kvcore.difference(&redis).cloned().collect(),
        }
    }
}

fn random_rule(random: &mut Random) -> String {
    const CATEGORIES: &[&str] =
        &["read", "write", "hash", "fast", "slow", "dangerous", "admin", "keyspace", "string", "all", "pubsub"];
    const COMMANDS: &[&str] = &[
        "get",
        "set",
        "config",
        "config|get",
        "client|id",
        "mget",
        "sort",
        "publish",
        "object",
        "copy",
        "nosuch",
        "select|0",
        "select|1",
    ];
    const OTHERS: &[&str] = &[
        "on",
        "off",
        "nopass",
        "resetpass",
        ">a",
        ">b",
        "<a",
        "allkeys",
        "resetkeys",
        "~*",
        "allchannels",
        "resetchannels",
        "&*",
        "&c*",
        "&d",
        "clearselectors",
        "(+get ~s*)",
        "(%R~r* +@read &x)",
        "reset",
        "sanitize-payload",
        "skip-sanitize-payload",
        "nocommands",
        "x",
        "",
    ];
    let sign = random.pick(&["+", "+", "-"]).to_string();
    match random.below(10) {
        0..3 => format!("{sign}@{}", random.pick(CATEGORIES)),
        3..6 => format!("{sign}{}", random.pick(COMMANDS)),
        6..8 => format!("{}{}", random.pick(&["~", "%R~", "%W~", "%RW~", "%rx~"]), random.pick(&["a*", "b", "r*", "[ab]c", "*"])),
        _ => random.pick(OTHERS).to_string(),
    }
}

/// The reply of ACL GETUSER by its fields.
fn fields(client: &mut Client, user: &str) -> BTreeMap<String, Value> {
    client.run(&format!("ACL GETUSER {user}")).pairs().into_iter().map(|(name, value)| (name.text(), value)).collect()
}

/// What redis-server makes of kvcore's rules about commands must be the rules that it has itself.
fn same_commands(redis: &mut Client, own: &str, kvcore: &str, only_in: &OnlyIn) -> bool {
    let mut rules = |text: &str| {
        let known = text.split(' ').filter(|word| !only_in.kvcore.contains(&word[1..]));
        let line = ["ACL", "SETUSER", "probe", "reset"].into_iter().chain(known).chain(only_in.redis.iter().map(String::as_str));
        assert_eq!(redis.command(&line.collect::<Vec<_>>()), Value::ok(), "{text}");
        let shown = fields(redis, "probe").remove("commands").expect("a field").text();
        shown.split(' ').map(str::to_owned).collect::<BTreeSet<_>>()
    };
    rules(own) == rules(kvcore)
}

#[test]
fn random_rules_make_the_same_users_as_in_redis() {
    const LINES: &[&str] = &[
        "get a1",
        "get r",
        "set a1 x",
        "set b x get",
        "set b x",
        "mget a1 b",
        "mget ac r1",
        "copy a1 b",
        "copy r1 b",
        "select 0",
        "select 1",
        "config get x",
        "config set x y",
        "client id",
        "publish c1 x",
        "publish x x",
        "subscribe c1 d",
        "psubscribe c*",
        "object freq a",
        "sort a1 store b",
        "del b",
        "exists r1",
        "keys *",
        "info",
        "bitcount s1",
        "hget r1 f",
        "zunionstore b 1 r1",
        "auth x",
        "ping",
    ];
    let servers = [Server::redis(&[]), Server::kvcore(2, &[])];
    let [mut redis, mut kvcore] = servers.each_ref().map(Server::client3);
    let (mut random, only_in) = (Random::new(seed()), OnlyIn::find(&mut redis, &mut kvcore));
    for round in 0..setting("KVCORE_ROUNDS", 150) {
        let rules: Vec<String> = (0..=random.below(4)).map(|_| random_rule(&mut random)).collect();
        let request: Vec<&str> = ["ACL", "SETUSER", "u"].into_iter().chain(rules.iter().map(String::as_str)).collect();
        let replies = [&mut redis, &mut kvcore].map(|client| client.command(&request));
        assert_eq!(replies[0], replies[1], "round {round}: {rules:?}");
        let [mut of_redis, mut of_kvcore] = [&mut redis, &mut kvcore].map(|client| fields(client, "u"));
        if of_redis.is_empty() {
            continue;
        }
        let [own, other] = [&mut of_redis, &mut of_kvcore].map(|fields| fields.remove("commands").expect("a field").text());
        assert!(same_commands(&mut redis, &own, &other, &only_in), "round {round}: {rules:?}\n  redis  {own}\n  kvcore {other}");
        for fields in [&mut of_redis, &mut of_kvcore] {
            // The same commands in another order, or by another category.
            let selectors = fields.remove("selectors").expect("a field").items();
            let rest = selectors.into_iter().map(|selector| selector.pairs().into_iter().skip(1).collect::<Vec<_>>());
            fields.insert("selectors".to_owned(), Value::Integer(rest.clone().count() as i64));
            fields.extend(rest.enumerate().map(|(at, fields)| (format!("selector {at}"), Value::Map(fields))));
        }
        assert_eq!(of_redis, of_kvcore, "round {round}: {rules:?}");
        for line in LINES {
            let replies = [&mut redis, &mut kvcore].map(|client| client.run(&format!("ACL DRYRUN u {line}")));
            assert_eq!(replies[0], replies[1], "round {round}: {rules:?}: {line}");
        }
    }
}

/// Clients of one user on both cores obey a change from the moment in which it is answered.
#[test]
fn every_core_knows_a_change_when_it_is_answered() {
    let server = Server::kvcore(2, &[]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on nopass ~* +get");
    let mut clients: Vec<Client> = (0..8).map(|_| server.client()).collect();
    clients.iter_mut().for_each(|client| ok(client, "AUTH u x"));
    for round in 0..50 {
        let (rule, is_allowed) = if round % 2 == 0 { ("-get", false) } else { ("+get", true) };
        ok(&mut admin, &format!("ACL SETUSER u {rule}"));
        clients.iter_mut().for_each(|client| client.send(&["GET", "k"]));
        for client in &mut clients {
            assert_eq!(!client.reply().is_error(), is_allowed, "round {round}");
        }
    }
}

#[test]
fn a_file_has_the_users() {
    for program in [Program::Redis, ONE, TWO] {
        let folder = tempfile::tempdir().expect("a directory");
        let file = folder.path().join("users.acl");
        let path = file.to_str().expect("a path");
        fs::write(&file, "user ann on >pw ~* +@all\n\nuser default on nopass ~* &* +@all\n").expect("written");
        let server = Server::start(program, &["--aclfile", path]);
        let (mut admin, mut ann) = (server.client(), server.client());
        ok(&mut ann, "AUTH ann pw");
        assert!(admin.run("ACL LIST").items()[0].text().starts_with("user ann on #"), "{program:?}");
        ok(&mut admin, "ACL SETUSER bob on nopass");
        ok(&mut admin, "ACL SAVE");
        let saved = fs::read_to_string(&file).expect("the file");
        assert_eq!(saved.lines().last(), Some("user default on nopass ~* &* +@all"), "{program:?}");
        // A file with mistakes changes nothing.
        fs::write(&file, "user eve on +nosuch\nuser eve on\nnonsense\n").expect("written");
        let errors = admin.run("ACL LOAD").text().replace(path, "FILE");
        assert_eq!(
            errors,
            "ERR FILE:1: Error in applying operation '+nosuch': Unknown command or category name in ACL. WARNING: Duplicate user 'eve' found on \
             line 2. FILE:3 should start with user keyword followed by the username. WARNING: ACL errors detected, no change to the previously \
             active ACL rules was performed",
            "{program:?}"
        );
        ok(&mut ann, "SET k 1");
        fs::write(&file, &saved).expect("written");
        ok(&mut admin, "ACL LOAD");
        ann.read_until_closed(harness::PATIENCE).expect("the connections of all named users are closed");
        assert_eq!(admin.run("ACL USERS").items().len(), 3, "{program:?}");
    }
}

#[test]
fn acl_load_keeps_the_clients_of_users_that_stay() {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("users.acl");
    fs::write(&file, "user ann on nopass ~* alldbs +@all\nuser bob on nopass\n").expect("written");
    let server = Server::kvcore(2, &["--aclfile", file.to_str().expect("a path"), "--redis-version", "7.4.0"]);
    let [mut admin, mut ann, mut bob] = [(); 3].map(|()| server.client());
    ok(&mut ann, "AUTH ann x");
    ok(&mut bob, "AUTH bob x");
    fs::write(&file, "user ann on nopass ~* db=1 +@all -@json\n").expect("written");
    ok(&mut admin, "ACL LOAD");
    bob.read_until_closed(harness::PATIENCE).expect("the user is gone");
    assert_eq!(ann.run("GET k").text(), "NOPERM No permissions to access database");
    assert_eq!(admin.run("ACL LOG").items()[0].items()[3].text(), "database");
    assert_eq!(admin.info("stats", "acl_access_denied_db"), "1");
    ok(&mut admin, "ACL SAVE");
    assert_eq!(
        fs::read_to_string(&file).expect("the file"),
        "user ann on nopass sanitize-payload ~* resetchannels db=1 +@all -@json\nuser default on nopass sanitize-payload ~* &* +@all\n"
    );
}

#[test]
fn every_name_of_a_later_server_may_stand_in_a_rule() {
    let server = Server::kvcore(1, &[]);
    let mut kvcore = server.client();
    for later in Later::ALL {
        let other = Server::start(Program::Later(later), &[]);
        let names = |line, sign| other.client().run(line).items().into_iter().map(move |name| format!("{sign}{}", name.text()));
        let mut rules: Vec<String> = names("ACL CAT", "+@").chain(names("COMMAND LIST", "-")).collect();
        rules.retain(|rule| kvcore.command(&["ACL", "SETUSER", "u", rule]).is_error());
        assert!(rules.is_empty(), "{later:?}: {rules:?}");
    }
}

#[test]
fn what_is_wrong_with_users_ends_the_start() {
    let folder = tempfile::tempdir().expect("a directory");
    fs::write(folder.path().join("bad.acl"), "user x +nosuch\n").expect("written");
    let cases: [(&[&str], &str); 5] = [
        (&["--aclfile", "none.acl"], "Error loading ACLs, opening file 'none.acl': No such file or directory"),
        (
            &["--aclfile", "bad.acl"],
            "Aborting Redis startup because of ACL errors: bad.acl:1: Error in applying operation '+nosuch'",
        ),
        (&["--aclfile", "bad.acl", "--user", "x", "on"], "please define either an ACL file or declare users directly"),
        (&["--user", "x", "on", "--user", "x", "off"], "Duplicate user found"),
        (&["--user", "x", "nonsense"], "Syntax error"),
    ];
    for (options, expected) in cases {
        let (code, said) = Server::kvcore_to_its_end(folder.path(), 1, options);
        assert!(code == Some(1) && said.contains(expected), "{options:?}: {code:?}, {said}");
    }
}

/// CONFIG REWRITE writes the users, and a start with the file has them again.
#[test]
fn the_configuration_file_has_the_users() {
    let mut files = Vec::new();
    for program in [Program::Redis, TWO] {
        let folder = tempfile::tempdir().expect("a directory");
        let file = folder.path().join("node.conf");
        let path = file.to_str().expect("a path").to_owned();
        fs::write(&file, "requirepass other\nuser default on >secret ~* &* +@all\nuser ann on >pw (+get ~a*) \"(~b* +set)\"\n")
            .expect("written");
        let mut server = Server::start(program, &[&path]);
        let mut admin = server.client();
        assert!(admin.run("AUTH other").is_error(), "{program:?}: the line of the default user counts");
        ok(&mut admin, "AUTH secret");
        ok(&mut admin, "ACL SETUSER bob on >hidden allkeys +@read -get");
        ok(&mut admin, "ACL SETUSER ann -@all +ping");
        let before = admin.run("ACL LIST");
        ok(&mut admin, "CONFIG REWRITE");
        let text = fs::read_to_string(&file).expect("the file");
        assert!(!text.contains("hidden"), "{program:?}: {text}");
        server.kill();
        server.start_again();
        let mut admin = server.client();
        ok(&mut admin, "AUTH default secret");
        assert_eq!(admin.run("ACL LIST"), before, "{program:?}");
        files.push((before, text.lines().filter(|line| line.starts_with("user ")).map(str::to_owned).collect::<Vec<_>>()));
    }
    assert_eq!(files[0], files[1]);
}

/// CONFIG REWRITE copied such users into the main file, and the next start failed on the duplicates.
#[test]
fn a_rewrite_keeps_users_of_included_files_and_of_the_command_line() {
    let folder = tempfile::tempdir().unwrap();
    let [main, included] = ["node.conf", "users.conf"].map(|name| folder.path().join(name));
    let lines = |password: &str| {
        format!(
            "role same +get\nrole changed +get\nuser ann on >{password} role=same\nuser bob on >old role=changed\nuser gone on >old\n"
        )
    };
    fs::write(&main, format!("include {}\n", included.display())).unwrap();
    fs::write(&included, lines("old")).unwrap();
    let mut server = Server::kvcore(1, &[main.to_str().unwrap(), "--user", "given", "on", ">old"]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER bob <old >new");
    ok(&mut admin, "ACL SETROLE changed +ping");
    assert_eq!(admin.run("ACL DELUSER gone").integer(), 1);
    fs::write(&included, lines("new")).unwrap();
    for _ in 0..2 {
        ok(&mut server.client(), "CONFIG REWRITE");
        server.kill();
        server.start_again();
        let mut client = server.client();
        for login in ["ann old", "bob old", "gone old"] {
            assert!(client.run(&format!("AUTH {login}")).is_error(), "{login}");
        }
        for login in ["ann new", "given old", "bob new"] {
            ok(&mut client, &format!("AUTH {login}"));
        }
        assert_eq!(client.run("PING").text(), "PONG");
    }
}

#[test]
fn passwords_leave_the_process_list() {
    let shown = |pid: u32| String::from_utf8(fs::read(format!("/proc/{pid}/cmdline")).unwrap()).unwrap();
    let server = Server::kvcore(1, &["--requirepass", "hidden-1", "--masterauth hidden-2", "--user", "ann", "on", ">hidden-3"]);
    ok(&mut server.client(), "AUTH hidden-1");
    ok(&mut server.client(), "AUTH ann hidden-3");
    let line = shown(server.process_id());
    assert!(line.contains("--requirepass") && !line.contains("hidden"), "{line}");

    let store = format!("file://{}/archive", server.dir.path().display());
    let from = format!("--from=redis://:hidden-1@127.0.0.1:{}", server.port);
    let mut archiver = Command::new(harness::kvcore_path()).args(["--archive", &store, &from]).spawn().unwrap();
    let mut client = server.client();
    ok(&mut client, "AUTH hidden-1");
    wait_until("the archiver has logged in", || client.run("INFO commandstats").text().contains("cmdstat_psync:"));
    let line = shown(archiver.id());
    archiver.kill().unwrap();
    archiver.wait().unwrap();
    assert!(line.contains(&store) && !line.contains("hidden"), "{line}");
}

#[test]
fn only_users_that_may_set_a_password_can_read_it() {
    fn shows_password(reply: &Value) -> bool {
        match reply {
            Value::Array(items) => items.iter().any(shows_password),
            Value::Bulk(bytes) => String::from_utf8_lossy(bytes).contains("hidden"),
            _ => false,
        }
    }
    let secrets = ["requirepass", "masterauth", "tls-key-file-pass", "sentinel-fencing-auth"];
    let server = Server::kvcore(2, &["--slowlog-log-slower-than", "0"]);
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER watcher on nopass +config|get +slowlog|get +info +client|list");
    for name in secrets {
        ok(&mut admin, &format!("CONFIG SET {name} hidden"));
    }
    let mut watcher = server.client();
    ok(&mut watcher, "AUTH watcher any");
    for line in ["CONFIG GET *", "CONFIG GET RequirePass primaryauth *-pass", "SLOWLOG GET 99", "INFO everything", "CLIENT LIST"]
    {
        let reply = watcher.run(line);
        assert!(!reply.is_error() && !shows_password(&reply), "{line}: {reply}");
    }
    assert_eq!(watcher.run("CONFIG GET maxclients requirepass").items().len(), 2);
    ok(&mut admin, "ACL SETUSER watcher +config|set");
    for name in secrets {
        assert_eq!(watcher.run(&format!("CONFIG GET {name}")).items()[1].text(), "hidden");
    }
}

#[test]
fn nobody_sees_a_password() {
    let server = Server::kvcore(2, &["--slowlog-log-slower-than", "0", "--loglevel", "debug"]);
    let (mut monitor, mut client) = (server.client(), server.client());
    ok(&mut monitor, "MONITOR");
    ok(&mut client, "ACL SETUSER u on >hidden1 ~* +@all");
    for line in
        ["AUTH u hidden2", "HELLO 2 AUTH u hidden3", "ACL SETUSER u >hidden4 +nosuch", "CONFIG SET requirepass hidden5 port x"]
    {
        assert!(client.run(line).is_error(), "{line}");
    }
    ok(&mut client, "AUTH u hidden1");
    let logs =
        ["SLOWLOG GET 100", "ACL LOG", "ACL LIST", "ACL GETUSER u", "CLIENT LIST"].map(|line| client.run(line).to_string());
    client.run("GET last");
    let mut seen = String::new();
    while !seen.contains("last") {
        seen.push_str(&monitor.message().text());
    }
    for text in logs.into_iter().chain([seen, server.log()]) {
        assert!(!text.contains("hidden"), "{text}");
    }
}

#[test]
fn replicas_log_in_as_users_and_go_with_them() {
    for replica in [Program::Redis, TWO] {
        let primary = Server::following(TWO, &[]);
        let mut client = primary.client();
        ok(&mut client, "ACL SETUSER follower on >secret +psync +replconf +ping");
        let replica = Server::following(replica, &["--masteruser", "follower", "--masterauth", "secret"]);
        replica.follow(primary.port);
        replica.linked();
        ok(&mut client, "SET a 1");
        wait_until("it arrives", || replica.client().run("GET a") == Value::bulk("1"));
        assert!(client.run("CLIENT LIST TYPE replica").text().contains(" user=follower "));
        assert_eq!(client.run("ACL DELUSER follower"), Value::Integer(1));
        wait_until("the link ends", || client.run("CLIENT LIST TYPE replica").text().is_empty());
        wait_until("the replica is refused", || replica.info("master_link_status") == "down");
    }
}

/// A Sentinel in the node's process has the node's users: who may not log in here may not there. Few of the node's commands are there.
#[test]
fn a_sentinel_beside_the_data_has_its_users() {
    let (port, folder) = (harness::free_port(), tempfile::tempdir().expect("a directory"));
    let file = folder.path().join("node.conf");
    let text = format!("sentinel-port {port}\nuser default off\nuser ann on >pw +@all ~* -get\nuser bob on >pw +ping +get\n");
    fs::write(&file, text).expect("written");
    let node = Server::kvcore(1, &[file.to_str().expect("a path")]);
    assert_eq!(node.log().matches("The user 'default' is disabled").count(), 1);
    let mut client = Client::connect(port).expect("the Sentinel listens");
    assert_eq!(client.run("PING"), Value::Error("NOAUTH Authentication required.".to_owned()));
    ok(&mut client, "AUTH ann pw");
    assert_eq!(client.run("SENTINEL MASTERS"), Value::Array(Vec::new()));
    ok(&mut client, "AUTH bob pw");
    assert!(client.run("SENTINEL MASTERS").text().starts_with("NOPERM"));
}

#[test]
fn redis_cli_logs_in() {
    let server = Server::kvcore(1, &["--user", "ann", "on", ">pw", "~a*", "+get", "+set", "+command"]);
    let run = |arguments: &[&str]| {
        let port = server.port.to_string();
        let output =
            Command::new("redis-cli").args(["-p", &port, "--no-auth-warning"]).args(arguments).output().expect("redis-cli");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    };
    assert_eq!(run(&["--user", "ann", "--pass", "pw", "SET", "a", "1"]), "OK");
    assert_eq!(
        run(&["--user", "ann", "--pass", "pw", "GET", "b"]),
        "NOPERM this user has no permissions to access one of the keys used as arguments"
    );
    assert_eq!(run(&["-u", &format!("redis://ann:pw@127.0.0.1:{}", server.port), "GET", "a"]), "1");
}
