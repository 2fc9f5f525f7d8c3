//! A server process of the test's own: kvcore, or redis-server to compare with.

use super::{Client, PATIENCE, Value, free_port, wait_until};
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Which program a server is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Program {
    Kvcore {
        cores: usize,
    },
    /// The redis-server on the PATH, which is 7.0.
    Redis,
    /// A test that starts one must stand in `tests/needs`.
    Later(Later),
}

/// The servers that people run today.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Later {
    Redis74,
    Redis88,
    Valkey91,
}

impl Later {
    pub(crate) const ALL: [Later; 3] = [Later::Redis74, Later::Redis88, Later::Valkey91];

    /// The folder in which it is installed.
    pub(crate) fn prefix(self) -> PathBuf {
        let name = ["redis-7.4", "redis-8.8", "valkey-9.1"][self as usize];
        let prefix = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/later").join(name);
        assert!(prefix.exists(), "this test needs {}; tests/run installs it, or skips the test", prefix.display());
        prefix
    }

    pub(crate) fn path(self) -> PathBuf {
        self.prefix().join("bin/redis-server")
    }
}

/// A running server. It is killed when this is dropped.
pub(crate) struct Server {
    pub program: Program,
    pub port: u16,
    pub dir: tempfile::TempDir,
    child: Child,
    /// Starts it, also a second time.
    command: Command,
}

/// The user and group of a server without privileges, where tests run as root.
const NOBODY: u32 = 65534;

/// Starts may lose the race for a port to another process that often.
const ATTEMPTS: usize = 8;

/// The version that kvcore tells: that of the redis-server with which tests compare it.
const TOLD_VERSION: [&str; 2] = ["--redis-version", "7.0.15"];

/// Makes a directory with the same owner as its parent.
pub(crate) fn make_directory(path: &Path) {
    std::fs::create_dir_all(path).expect("a directory");
    let owner = path.parent().expect("a directory around it").metadata().expect("it exists").uid();
    chown(path, Some(owner), None).expect("given to its owner");
}

/// The names in a directory, in order.
pub(crate) fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).expect("a directory");
    let mut names: Vec<_> = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

/// A copy of a server's append-only directory, in a directory of its own.
pub(crate) fn copied(dir: &Path) -> tempfile::TempDir {
    let copy = tempfile::Builder::new().prefix("kvcore-test-").tempdir().expect("a temporary directory");
    let (from, to) = (dir.join("appendonlydir"), copy.path().join("appendonlydir"));
    std::fs::create_dir(&to).expect("a directory");
    for name in names(&from) {
        std::fs::copy(from.join(&name), to.join(&name)).expect("copied");
    }
    copy
}

/// Runs `kvcore --merge-aof` in a server's directory. Returns whether that succeeds, and what it prints.
pub(crate) fn merge_aof(dir: &Path) -> (bool, String) {
    let mut tool = Command::new(kvcore_path());
    let output = tool.args(["--merge-aof", "appendonlydir/appendonly.aof.manifest"]).current_dir(dir).output().expect("it runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Like [`copied`], in the form that redis-server loads.
pub(crate) fn merged(dir: &Path) -> tempfile::TempDir {
    let copy = copied(dir);
    let (succeeds, printed) = merge_aof(copy.path());
    assert!(succeeds, "{printed}");
    copy
}

#[derive(Clone, Copy, Default)]
struct Start<'a> {
    /// The server counts as started while it loads.
    may_load: bool,
    /// Runs as this user, and its group; otherwise as the test does.
    user: Option<u32>,
    /// Further variables of its environment.
    environment: &'a [(&'a str, &'a str)],
}

/// The path of the kvcore under test.
pub(crate) fn kvcore_path() -> PathBuf {
    std::env::var_os("KVCORE_BIN").map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_kvcore")), PathBuf::from)
}

/// Makes a node send every value to disk as soon as possible.
pub(crate) const EAGER_TIER: &[&str] = &["--tiering-dir", "tier", "--tiering-max-bytes", "10gb", "--tiering-eager", "yes"];

impl Server {
    /// kvcore on a free loopback port, with an empty directory, no persistence, and `extra` arguments. If the first of them is
    /// no option, it is a configuration file.
    pub(crate) fn kvcore(cores: usize, extra: &[&str]) -> Server {
        Server::start(Program::Kvcore { cores }, extra)
    }

    /// redis-server likewise.
    pub(crate) fn redis(extra: &[&str]) -> Server {
        Server::start(Program::Redis, extra)
    }

    /// Redis 8.8 likewise.
    pub(crate) fn later_redis(extra: &[&str]) -> Server {
        Server::start(Program::Later(Later::Redis88), extra)
    }

    /// kvcore on files that take a while to load: it answers, with -LOADING.
    pub(crate) fn kvcore_that_loads(cores: usize, extra: &[&str]) -> Server {
        Server::start_as(Program::Kvcore { cores }, extra, Start { may_load: true, ..Start::default() })
    }

    pub(crate) fn start(program: Program, extra: &[&str]) -> Server {
        Server::start_as(program, extra, Start::default())
    }

    /// A server without root's rights, so that file permissions apply to it.
    pub(crate) fn without_privileges(program: Program, extra: &[&str]) -> Server {
        let is_root = std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
        Server::start_as(program, extra, Start { user: is_root.then_some(NOBODY), ..Start::default() })
    }

    /// A server with these variables in its environment.
    pub(crate) fn with_environment(program: Program, extra: &[&str], environment: &[(&str, &str)]) -> Server {
        Server::start_as(program, extra, Start { environment, ..Start::default() })
    }

    fn start_as(program: Program, extra: &[&str], start: Start<'_>) -> Server {
        // A Sentinel has no data, and would write the mode's directives into a file that Redis is to read.
        let is_in = |mode| super::setting(mode, 0) == 1 && !extra.contains(&"--sentinel");
        for _ in 0..ATTEMPTS {
            let dir = tempfile::Builder::new().prefix("kvcore-test-").tempdir().expect("a temporary directory");
            let port = free_port();
            let log = File::create(dir.path().join("out.log")).expect("a log file");
            // With two or three cores clients go to all cores from the start, which makes more races; four or more are filled one
            // after the other.
            let mut own: Vec<&str> = Vec::new();
            // The light traffic of a test would merge the shards, and leave the split ones untested. A file may be meant for Redis too.
            let has_file = extra.first().is_some_and(|first| !first.starts_with("--"));
            let layout: &[&str] = if has_file || extra.contains(&"--sentinel") { &[] } else { &super::layout::SPLIT };
            let mut command = match program {
                Program::Redis => Command::new("redis-server"),
                Program::Later(later) => Command::new(later.path()),
                Program::Kvcore { cores } => {
                    let mut path = kvcore_path();
                    if start.user.is_some() {
                        // Others may have no access to the folder in which it was built.
                        let own = dir.path().join("kvcore");
                        std::fs::copy(&path, &own).expect("a copy of the program");
                        path = own;
                    }
                    let mut command = Command::new(&path);
                    if path.file_name().is_none_or(|name| name != "redis-server") {
                        command.args(["--cores", &cores.to_string()]);
                        own.extend(TOLD_VERSION);
                        own.extend(if is_in("KVCORE_MERGED") { &["--merge-shards", "yes"][..] } else { layout });
                        own.extend(if is_in("KVCORE_TIERED") { EAGER_TIER } else { &[] });
                        own.extend(if matches!(cores, 2 | 3) { &["--spread-connections", "yes"][..] } else { &[] });
                    }
                    command
                }
            };
            let (file, options) = extra.split_at(usize::from(has_file));
            command
                .args(file)
                .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"])
                .args(own)
                .args(options)
                .current_dir(dir.path())
                .env("LC_ALL", "C")
                .envs(start.environment.iter().copied())
                .stdin(Stdio::null())
                .stdout(log.try_clone().expect("a second handle of the log"))
                .stderr(log);
            if let Some(user) = start.user {
                chown(dir.path(), Some(user), Some(user)).expect("given to its owner");
                command.uid(user).gid(user);
            }
            let child = command.spawn().unwrap_or_else(|error| panic!("{program:?}: {error}"));
            let mut server = Server { program, port, dir, child, command };
            if server.becomes_ready(start.may_load) {
                if is_in("KVCORE_MERGED") && matches!(program, Program::Kvcore { cores: 2.. }) && !start.may_load {
                    server.await_merge();
                }
                return server;
            }
            let log = server.log();
            assert!(log.contains("ddress already in use"), "{program:?} did not start:\n{log}");
        }
        panic!("{program:?}: no free port in {ATTEMPTS} attempts");
    }

    /// Waits for the answer to PING; false when the process has ended.
    fn becomes_ready(&mut self, may_load: bool) -> bool {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Ok(Some(_)) = self.child.try_wait() {
                return false;
            }
            if let Ok(mut client) = Client::connect(self.port)
                && client.try_send_raw(b"*1\r\n$4\r\nPING\r\n").is_ok()
                && let Ok(reply) = client.try_message()
            {
                // Without a password, make sure that this process has answered and not another one.
                let loads = reply.is_error() && reply.text().starts_with("LOADING");
                let needs_password = reply.is_error();
                if (may_load || !loads) && (needs_password || self.is_process(&mut client)) {
                    return true;
                }
            }
            if Instant::now() > deadline {
                panic!("{:?} did not answer PING within {PATIENCE:?}:\n{}", self.program, self.log());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// A node starts with split shards. It may keep them by its test's arguments, or log elsewhere, so this waits only for a moment.
    fn await_merge(&self) {
        let deadline = Instant::now() + Duration::from_millis(500);
        while !self.log().contains("Merged the shards") && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn is_process(&self, client: &mut Client) -> bool {
        let info = client.run("INFO server");
        info.is_error() || info.text().contains(&format!("process_id:{}\r\n", self.child.id()))
    }

    /// A new connection.
    #[track_caller]
    pub(crate) fn client(&self) -> Client {
        Client::connect(self.port).unwrap_or_else(|error| panic!("connecting to {:?}: {error}\n{}", self.program, self.log()))
    }

    /// A new connection that speaks RESP3.
    #[track_caller]
    pub(crate) fn client3(&self) -> Client {
        let mut client = self.client();
        let reply = client.run("HELLO 3");
        assert!(matches!(reply, Value::Map(_)), "HELLO 3 answered {reply}");
        client
    }

    pub(crate) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// A figure of memory in the kernel's status of the process, such as `VmHWM`.
    pub(crate) fn status_bytes(&self, field: &str) -> i64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process_id())).expect("a running process");
        let line = status.lines().find(|line| line.starts_with(field)).expect("the kernel has the field");
        line.split_whitespace().nth(1).and_then(|kilobytes| kilobytes.parse::<i64>().ok()).expect("a number") << 10
    }

    /// Sends the process a signal: `TERM`, `INT` … After `STOP` waits until all of its threads stand still.
    pub(crate) fn signal(&self, name: &str) {
        let status = Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status();
        assert!(status.is_ok_and(|status| status.success()), "kill -s {name}");
        if name == "STOP" {
            wait_until("all threads stand still", || self.thread_states().iter().all(|state| state == "T"));
        }
    }

    /// Whether no thread runs or waits for a CPU.
    pub(crate) fn is_asleep(&self) -> bool {
        self.thread_states().iter().all(|state| state == "S")
    }

    /// `R`, `S`, `T` … for each thread.
    fn thread_states(&self) -> Vec<String> {
        let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("a running process");
        let texts = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
        texts.filter_map(|text| text.rsplit(") ").next()?.split(' ').next().map(str::to_owned)).collect()
    }

    /// Ends the process at once, as the machine's failure would.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("a process of one's own can be killed");
        let _ = self.child.wait();
    }

    /// Starts an ended process again, with the same port, directory and arguments.
    pub(crate) fn start_again(&mut self) {
        self.child = self.command.spawn().unwrap_or_else(|error| panic!("{:?}: {error}", self.program));
        assert!(self.becomes_ready(false), "{:?} did not start again:\n{}", self.program, self.log());
    }

    /// Like [`Server::start_again`], with further arguments from now on.
    pub(crate) fn start_again_with(&mut self, extra: &[&str]) {
        self.command.args(extra);
        self.start_again();
    }

    /// Like [`Server::start_again`], and each key takes seconds to load.
    pub(crate) fn start_loading_slowly(&mut self) {
        self.child = self.command.args(["--key-load-delay", "2000000"]).spawn().expect("kvcore starts");
        assert!(self.becomes_ready(true), "{:?} did not start again:\n{}", self.program, self.log());
    }

    /// Runs a kvcore in this directory that is expected to end by itself. Returns its exit code and what it printed.
    pub(crate) fn kvcore_to_its_end(dir: &Path, cores: usize, extra: &[&str]) -> (Option<i32>, String) {
        let log = File::create(dir.join("end.log")).expect("a log file");
        let mut child = Command::new(kvcore_path())
            .args(["--cores", &cores.to_string(), "--port", "0", "--unixsocket", "end.sock", "--save", "", "--dir"])
            .arg(dir)
            .args(extra)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle of the log"))
            .stderr(log)
            .spawn()
            .expect("kvcore starts");
        let deadline = Instant::now() + PATIENCE;
        let code = loop {
            if let Some(status) = child.try_wait().expect("the state of a child") {
                break status.code();
            }
            if Instant::now() > deadline {
                let _ended = (child.kill(), child.wait());
                panic!("kvcore did not end:\n{}", std::fs::read_to_string(dir.join("end.log")).unwrap_or_default());
            }
            std::thread::sleep(Duration::from_millis(5));
        };
        (code, String::from_utf8_lossy(&std::fs::read(dir.join("end.log")).unwrap_or_default()).into_owned())
    }

    /// What the process has printed.
    pub(crate) fn log(&self) -> String {
        let bytes = std::fs::read(self.dir.path().join("out.log")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(crate) fn has_ended(&self) -> bool {
        // A ring keeps the port open for a moment after its process is gone.
        !Path::new(&format!("/proc/{}", self.child.id())).exists() || super::Client::connect(self.port).is_err()
    }

    /// The exit code, once the process has ended by itself.
    pub(crate) fn wait_for_exit(&mut self) -> Option<i32> {
        self.wait_for_end().code()
    }

    /// Waits until the process ends by itself.
    pub(crate) fn wait_for_end(&mut self) -> ExitStatus {
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                return status;
            }
            assert!(Instant::now() < deadline, "{:?} did not end:\n{}", self.program, self.log());
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Fails if the process has ended or printed that a thread panicked.
    #[track_caller]
    pub(crate) fn check_healthy(&mut self) {
        let ended = self.child.try_wait().expect("the state of a child");
        let log = self.log();
        assert!(ended.is_none() && !has_panicked(&log), "{:?} is not well ({ended:?}):\n{log}", self.program);
    }
}

/// A contained panic counts too, unless DEBUG INJECT-PANIC has caused it.
fn has_panicked(log: &str) -> bool {
    log.lines().any(|line| line.contains("panicked at") && !line.ends_with("an injected panic"))
}

impl Drop for Server {
    fn drop(&mut self) {
        let panicked = has_panicked(&self.log());
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(15).collect();
            eprintln!("last lines of {:?}:", self.program);
            tail.iter().rev().for_each(|line| eprintln!("  {line}"));
        } else if panicked {
            panic!("{:?} panicked:\n{}", self.program, self.log());
        }
    }
}
