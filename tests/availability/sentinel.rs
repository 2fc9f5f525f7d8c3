//! A Sentinel beside redis-sentinel while nothing is monitored: its commands and their replies, its log, its configuration file.

use crate::harness::following::ONE;
use crate::harness::{self, Client, Exceptions, Program, Server, Value, kvcore_path, names, wait_until};
use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const BOTH: [Program; 2] = [Program::Redis, Program::Kvcore { cores: 1 }];

/// Commands of redis-sentinel that kvcore does not have yet. Every other one must exist.
const NOT_YET: &[&str] = &[];

/// Commands that only kvcore has, as they are of Redis 7.2 or Valkey.
const LATER: &[&str] = &[
    "acl|delrole",
    "acl|digest",
    "acl|getrole",
    "acl|roles",
    "acl|setrole",
    "client|setinfo",
    "sentinel|get-primary-addr-by-name",
    "sentinel|is-primary-down-by-addr",
    "sentinel|primaries",
    "sentinel|primary",
];

/// A Sentinel with this configuration file, which must outlive it.
fn start(program: Program, file: &Path, text: &str) -> Server {
    fs::write(file, text).expect("written");
    Server::start(program, &[&file.to_string_lossy(), "--sentinel"])
}

/// redis-sentinel, and kvcore as one.
struct Pair {
    servers: [Server; 2],
    _files: tempfile::TempDir,
}

impl Pair {
    fn start(text: &str) -> Pair {
        let files = tempfile::tempdir().expect("a directory");
        let servers = BOTH.map(|program| start(program, &files.path().join(format!("{program:?}.conf")), text));
        Pair { servers, _files: files }
    }

    fn clients(&self) -> [Client; 2] {
        self.servers.each_ref().map(Server::client)
    }
}

/// A reply without what differs from process to process.
fn comparable(line: &str, reply: Value) -> Value {
    let has_number = line.starts_with("HELLO") && !reply.is_error();
    if !has_number {
        return reply;
    }
    Value::Array(
        reply.pairs().into_iter().filter(|(name, _)| name.text() != "id").flat_map(|(name, value)| [name, value]).collect(),
    )
}

#[test]
fn replies_are_those_of_redis_sentinel() {
    let pair = Pair::start("");
    let [mut redis, mut kvcore] = pair.clients();
    for protocol in ["HELLO 2", "HELLO 3"] {
        for line in [
            protocol,
            "PING",
            "PING text",
            "ROLE",
            "ROLE x",
            "PUBLISH channel message",
            "PUBLISH channel",
            "SENTINEL",
            "SENTINEL NOSUCH",
            "SENTINEL MASTERS",
            "SENTINEL MASTERS x",
            "SENTINEL MASTER m",
            "SENTINEL SLAVES m",
            "SENTINEL REPLICAS m",
            "SENTINEL SENTINELS m",
            "SENTINEL GET-MASTER-ADDR-BY-NAME m",
            "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 1 0 *",
            "SENTINEL IS-MASTER-DOWN-BY-ADDR 127.0.0.1 x 0 *",
            "SENTINEL MONITOR m 127.0.0.1 1 x",
            "SENTINEL MONITOR m 127.0.0.1 x 1",
            "SENTINEL MONITOR m 127.0.0.1 1 0",
            "SENTINEL MONITOR m nowhere 1 1",
            "SENTINEL MONITOR m 127.0.0.1 99999 1",
            "SENTINEL REMOVE m",
            "SENTINEL SET m quorum 1",
            "SENTINEL RESET *",
            "SENTINEL FAILOVER m",
            "SENTINEL CKQUORUM m",
            "SENTINEL FLUSHCONFIG",
            "SENTINEL CONFIG GET *",
            "SENTINEL CONFIG GET announce-*",
            "SENTINEL CONFIG SET nosuch 1",
            "SENTINEL CONFIG SET announce-port x",
            "SENTINEL CONFIG SET resolve-hostnames maybe",
            "SENTINEL CONFIG NOSUCH x",
            "SENTINEL INFO-CACHE",
            "SENTINEL INFO-CACHE m",
            "SENTINEL PENDING-SCRIPTS",
            "SENTINEL SIMULATE-FAILURE HELP",
            "SENTINEL SIMULATE-FAILURE nosuch",
            "SENTINEL DEBUG",
            "SENTINEL DEBUG info-period 0",
            "SENTINEL DEBUG nosuch 1",
            "SENTINEL DEBUG info-period",
            "SENTINEL DEBUG info-period 5000 ping-period 500",
            "SENTINEL DEBUG",
            "PUBLISH __sentinel__:hello message",
            "CLIENT GETNAME",
            "CLIENT SETNAME me",
            "CLIENT GETNAME",
            "CLIENT KILL ID 1000000",
            "CLIENT NO-EVICT ON",
            "CLIENT NO-TOUCH ON",
            "CLIENT PAUSE 0",
            "CLIENT UNPAUSE",
            "CLIENT NOSUCH",
            "CLIENT",
            "COMMAND INFO get nosuch",
            "COMMAND GETKEYS GET k",
            "AUTH secret",
            "AUTH default secret",
            "AUTH ann secret",
            "HELLO 4",
            "SHUTDOWN NOSUCH",
            "SHUTDOWN ABORT",
            // Commands of a node with data.
            "GET a",
            "get",
            "SET a b",
            "DEL a b c",
            "SELECT 1",
            "MULTI",
            "WATCH a",
            "CONFIG GET port",
            "CONFIG REWRITE",
            "SLOWLOG GET",
            "MONITOR",
            "ECHO a",
            "PUBSUB CHANNELS",
            "SSUBSCRIBE a",
            "SPUBLISH a b",
            "REPLICAOF NO ONE",
            "PSYNC ? -1",
            "BGSAVE",
            "DEBUG SLEEP 0",
            "RESET",
            "QUIT",
            // These go last: a client of RESP2 may not do much afterwards.
            "SUBSCRIBE channel",
            "PSUBSCRIBE pattern*",
            "PING",
            "ROLE",
            "GET a",
            "PUNSUBSCRIBE pattern*",
            "UNSUBSCRIBE",
            "ROLE",
        ] {
            let [expected, found] = [&mut redis, &mut kvcore].map(|client| {
                client.send(&harness::words(line));
                comparable(line, client.message())
            });
            assert_eq!(found, expected, "{protocol}: {line}");
        }
    }
}

#[test]
fn commands_are_those_of_redis_sentinel() {
    let pair = Pair::start("");
    let [mut redis, mut kvcore] = pair.clients();
    let list =
        |client: &mut Client| -> BTreeSet<String> { client.run("COMMAND LIST").items().iter().map(|name| name.text()).collect() };
    let (expected, found) = (list(&mut redis), list(&mut kvcore));
    let (not_yet, later) = (Exceptions::new(NOT_YET), Exceptions::new(LATER));
    let missing: Vec<_> = expected.difference(&found).filter(|name| !not_yet.excuse(name)).collect();
    let surplus: Vec<_> = found.difference(&expected).filter(|name| !later.excuse(name)).collect();
    assert!(missing.is_empty() && surplus.is_empty(), "missing: {missing:?}, surplus: {surplus:?}");
    let commands = found.iter().filter(|name| !name.contains('|')).count();
    assert_eq!(kvcore.run("COMMAND COUNT").integer(), commands as i64);
    for name in found.intersection(&expected) {
        // Without the last element: subcommands are compared under their own names.
        let [mut expected, found] = [&mut redis, &mut kvcore].map(|client| {
            let info = client.run(&format!("COMMAND INFO {name}")).items().remove(0).items();
            info[..9].iter().map(|field| field.clone().sorted()).collect::<Vec<_>>()
        });
        if name == "sentinel|failover" {
            // Valkey's COORDINATED changes the arity.
            expected[1] = Value::Integer(-3);
        }
        assert_eq!(found, expected, "{name}");
    }
}

/// What the fields of later servers have in their names.
const LATER_FIELDS: &[&str] = &[
    "active_clients",
    "_prefetch_",
    "slowlog_commands_",
    "pubsub_clients",
    "watching_clients",
    "total_watched_keys",
    "client_query_buffer_limit_disconnections",
    "client_output_buffer_limit_disconnections",
    "evicted_scripts",
    "expired_subkeys",
    "expired_fields",
    "expired_keys_active",
    "paused_reason",
    "paused_actions",
    "paused_timeout_milliseconds",
    "total_blocking_keys",
    "acl_access_denied",
    "eventloop",
    "listener",
    "availability_zone",
];

#[test]
fn info_has_the_sections_of_redis_sentinel() {
    let pair = Pair::start("");
    let [mut redis, mut kvcore] = pair.clients();
    for line in ["INFO", "INFO default", "INFO all", "INFO sentinel", "INFO CPU server", "INFO memory", "INFO keyspace nosuch"] {
        let [expected, found] = [&mut redis, &mut kvcore].map(|client| {
            let text = client.run(line).text();
            let names = text.lines().map(|line| line.split(':').next().unwrap_or_default().to_owned());
            names
                .filter(|name| !name.starts_with("kvcore_") && !LATER_FIELDS.iter().any(|later| name.contains(later)))
                .collect::<Vec<_>>()
        });
        assert_eq!(found, expected, "{line}");
    }
    assert_eq!(kvcore.run("INFO sentinel"), redis.run("INFO sentinel"));
    assert_eq!(kvcore.info("server", "redis_mode"), "sentinel");
}

/// A file written for a node starts a Sentinel, which leaves the node's data alone.
#[test]
fn a_sentinel_has_no_data() {
    let pair = Pair::start("appendonly yes\nsave 1 1\nreplicaof 127.0.0.1 1\nunixsocket own.sock\n");
    for mut server in pair.servers {
        let directory = server.dir.path().to_owned();
        // Whoever took this for data would not start from it, nor write over it.
        fs::write(directory.join("dump.rdb"), "no data").expect("written");
        let mut socket = UnixStream::connect(directory.join("own.sock")).expect("it listens there, too");
        socket.write_all(b"PING\r\n").expect("sent");
        let mut reply = [0; 7];
        socket.read_exact(&mut reply).expect("a reply");
        assert_eq!(&reply, b"+PONG\r\n");
        server.client().send(&["SHUTDOWN", "SAVE"]);
        assert_eq!(server.wait_for_exit(), Some(0));
        let log = server.log();
        let lines: Vec<&str> = log.lines().collect();
        let role = format!("{}:X ", server.process_id());
        assert!(lines.iter().all(|line| line.starts_with(&role)), "{log}");
        assert!(lines.iter().any(|line| line.contains(&format!("Running mode=sentinel, port={}.", server.port))), "{log}");
        assert!(lines.last().is_some_and(|line| line.ends_with(" # Sentinel is now ready to exit, bye bye...")), "{log}");
        assert_eq!(names(&directory), ["dump.rdb", "out.log"], "{:?}", server.program);
        assert_eq!(fs::read_to_string(directory.join("dump.rdb")).expect("the file"), "no data");
    }
}

/// Runs a program under the name redis-sentinel, which is to refuse to start. Returns its last line, without the log's time.
fn refusal(program: &Path, directory: &Path, arguments: &[&str], user: Option<u32>) -> String {
    let mut command = Command::new(program);
    command.arg0("redis-sentinel").args(arguments).current_dir(directory).stdin(Stdio::null());
    user.iter().for_each(|user| {
        command.uid(*user);
    });
    let output = command.output().expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{program:?} {arguments:?}: {text}");
    let last = text.lines().last().unwrap_or_default();
    last.split_once(" # ").map_or(last, |(_, message)| message).to_owned()
}

#[test]
fn the_configuration_file_is_needed_as_by_redis_sentinel() {
    const NOBODY: u32 = 65534;
    let directory = tempfile::tempdir().expect("a directory");
    let at = |name: &str| directory.path().join(name);
    // Another user may have no access to the folder in which it was built.
    fs::copy(kvcore_path(), at("kvcore")).expect("a copy of the program");
    fs::set_permissions(directory.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("open to all");
    fs::write(at("fixed.conf"), "").expect("written");
    fs::set_permissions(at("fixed.conf"), std::os::unix::fs::PermissionsExt::from_mode(0o444)).expect("read only");
    fs::write(at("renaming.conf"), "rename-command GET READ\n").expect("written");
    let is_root = directory.path().metadata().expect("it exists").uid() == 0;
    let user = is_root.then_some(NOBODY);
    chown(directory.path(), user, None).expect("given to the user");
    for arguments in [&[][..], &["--port", "1"], &["-"], &["none.conf"], &["fixed.conf"]] {
        let [expected, found] =
            [Path::new("redis-server"), &at("kvcore")].map(|program| refusal(program, directory.path(), arguments, user));
        assert_eq!(found, expected, "{arguments:?}");
    }
    let [expected, found] =
        [Path::new("redis-server"), &at("kvcore")].map(|program| refusal(program, directory.path(), &["renaming.conf"], None));
    assert_eq!(found, expected, "a command that only nodes have");
}

/// Bad `sentinel` lines are refused in Redis's words.
#[test]
fn bad_lines_are_refused() {
    const MONITOR: &str = "sentinel monitor m 127.0.0.1 6379 2";
    let directory = tempfile::tempdir().expect("a directory");
    for line in [
        "sentinel monitor m 127.0.0.1 6379",
        "sentinel monitor m 127.0.0.1 6379 0",
        "sentinel monitor m 127.0.0.1 65536 1",
        "sentinel monitor m nowhere.invalid 6379 1",
        MONITOR,
        "sentinel down-after-milliseconds 1000",
        "sentinel down-after-milliseconds other 1000",
        "sentinel down-after-milliseconds m 0",
        "sentinel failover-timeout m x",
        "sentinel nosuch m 1",
        "sentinel nosuch 1",
        "sentinel myid abc",
        "sentinel deny-scripts-reconfig maybe",
        "sentinel resolve-hostnames maybe",
        "sentinel notification-script m /no/such/script",
        "sentinel client-reconfig-script m /no/such/script",
        "sentinel master-reboot-down-after-period m -1",
    ] {
        fs::write(directory.path().join("bad.conf"), format!("{MONITOR}\n{line}\n")).expect("written");
        let [expected, found] =
            [Path::new("redis-server"), &kvcore_path()].map(|program| refusal(program, directory.path(), &["bad.conf"], None));
        assert_eq!(found, expected, "{line}");
    }
}

/// Regression: in each of these cases the Sentinel wrote a file from which it could not start. A peer could add its own directives.
#[test]
fn a_sentinel_starts_from_whatever_it_has_saved() {
    let files = tempfile::tempdir().expect("a directory");
    let (file, port) = (files.path().join("sentinel.conf"), harness::free_port());
    let text = format!(
        "sentinel resolve-hostnames yes\nsentinel monitor m 127.0.0.1 {port} 2\nsentinel monitor n a..b 1 2\n\
         sentinel known-replica n c..d 1\nsentinel known-replica n e..f 1\n"
    );
    let mut sentinel = start(Program::Kvcore { cores: 1 }, &file, &text);
    let run_id = format!("{:x<40}", "x\nrequirepass ");
    sentinel.client().command(&["PUBLISH", "__sentinel__:hello", &format!("127.0.0.1,1,{run_id},0,m,127.0.0.1,{port},0")]);
    assert_eq!(sentinel.client().command(&["SENTINEL", "SET", "m", "rename-command", "a b", "c"]), Value::ok());
    sentinel.kill();
    sentinel.start_again();
    let members = ["SENTINEL SENTINELS m", "SENTINEL REPLICAS n"].map(|line| sentinel.client().run(line).items().len());
    assert_eq!(members, [1, 2]);
}

/// Regression: the replica was listed twice, and the Sentinel refused its own file.
#[test]
fn a_replica_that_is_known_by_name_is_not_added_by_its_address() {
    let (primary, replica) = (Server::following(ONE, &[]), Server::following(ONE, &[]));
    replica.follow(primary.port);
    replica.linked();
    let files = tempfile::tempdir().expect("a directory");
    let text = format!(
        "sentinel resolve-hostnames yes\nsentinel announce-hostnames yes\nsentinel monitor m 127.0.0.1 {} 2\n\
         sentinel known-replica m localhost {}\n",
        primary.port, replica.port
    );
    let mut sentinel = start(ONE, &files.path().join("sentinel.conf"), &text);
    let mut client = sentinel.client3();
    wait_until("it has the primary's INFO", || client.run("SENTINEL MASTER m").field("runid").is_some_and(|id| id.text() != ""));
    assert_eq!(client.run("SENTINEL REPLICAS m").items().len(), 1);
    sentinel.kill();
    sentinel.start_again();
    assert_eq!(sentinel.client().run("SENTINEL REPLICAS m").items().len(), 1);
}

/// The sample configuration starts both, and kvcore rewrites it without losing a comment.
#[test]
fn the_sample_starts() {
    let sample = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("conf/sentinel.conf")).expect("the sample");
    let files = tempfile::tempdir().expect("a directory");
    for program in BOTH {
        let file = files.path().join("sentinel.conf");
        let server = start(program, &file, &sample);
        assert!(server.client().run("SENTINEL MASTERS").items()[0].field("name").is_some_and(|name| name.text() == "mymaster"));
        assert_eq!(server.client().run("SENTINEL FLUSHCONFIG"), Value::ok());
        let written = fs::read_to_string(&file).expect("the file");
        let comments = |text: &str| text.lines().filter(|line| line.starts_with('#')).map(str::to_owned).collect::<Vec<_>>();
        assert!(comments(&written).starts_with(&comments(&sample)), "{written}");
    }
}
