//! A server of the replay's own, which is closed to other users and ends with the replay.
//!
//! It lives in a private directory, and listens on loopback with a random password that only its file of configuration has. It
//! gets that password over TCP only after it has answered on its Unix socket, so the port is known to be its own. The kernel kills
//! it if the replay is killed. Its scripts may not call MIGRATE, by which they could reach another server.

use super::lineup::Contestant;
use super::survey::Survey;
use crate::Trouble;
use crate::address::Endpoint;
use crate::client::{Client, Value, within};
use crate::info::Fields;
use crate::terminal::printable;
use crate::traffic::{make_and_version, random_word};
use rustix::process::{Pid, Signal, getppid, kill_process_group, set_parent_process_death_signal};
use std::cell::RefCell;
use std::fmt::Display;
use std::fs::{self, File, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::sync::Mutex;
use tokio::time::sleep;

/// How long a server may take to listen, or to answer.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
const POLL_PERIOD: Duration = Duration::from_millis(10);
const CONFIGURATION: &str = "replay.conf";
const LOG: &str = "log";
const SOCKET: &str = "socket";
/// The last lines of the log that an error shows.
const LOG_LINES: usize = 4;
/// These follow all other lines. Redis would not load the snapshot with `appendonly yes`, so that is set afterwards.
const FIXED: &str = "bind 127.0.0.1\nunixsocketperm 700\ndir .\ndbfilename dump.rdb\nsave \"\"\nappendonly no\ndaemonize no\n\
    logfile \"\"\nclient-output-buffer-limit pubsub 0 0 0\n";

pub(super) struct Server {
    /// What the report calls it.
    label: String,
    process: Process,
    /// For the replay's own commands.
    control: Mutex<Client>,
}

struct Process {
    child: RefCell<Child>,
    directory: TempDir,
    /// The open directory. A path through it is short enough for a socket.
    handle: File,
    address: SocketAddr,
    password: String,
}

impl Server {
    /// Returns when the server has its data and the recording's scripts.
    pub(super) async fn start(contestant: &Contestant, survey: &Survey) -> Result<Server, Trouble> {
        let label = contestant.name();
        let process =
            Process::spawn(contestant, random_word()?).map_err(|error| format!("{label} cannot be started: {error}"))?;
        let control = process.connect().await.map_err(|error| process.fault(&label, error))?;
        let mut server = Server { label, process, control: Mutex::new(control) };
        server.wait_until(|info| !info.is("loading")).await?;
        if contestant.cores.is_none() {
            server.label = make_and_version(&Fields::of_lines(&server.info("server").await?));
        }
        // A user with any limit costs a little, and a renamed command costs kvcore more.
        if survey.runs_scripts {
            server.demand(&["ACL", "SETUSER", "default", "-migrate"]).await?;
        }
        // A library that a server refuses shows in the replies to its functions.
        for words in &survey.setup {
            server.call(words).await.map_err(|error| server.fault(error))?;
        }
        if contestant.appends() {
            server.demand(&["CONFIG", "SET", "appendonly", "yes"]).await?;
            server.wait_until(|info| !info.is("aof_rewrite_in_progress") && !info.is("aof_rewrite_scheduled")).await?;
        }
        Ok(server)
    }

    async fn wait_until(&self, condition: fn(&Fields<'_>) -> bool) -> Result<(), Trouble> {
        while !condition(&Fields::of_lines(&self.info("persistence").await?)) {
            sleep(POLL_PERIOD).await;
        }
        Ok(())
    }

    pub(super) fn label(&self) -> &str {
        &self.label
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.process.address
    }

    pub(super) fn password(&self) -> &str {
        &self.process.password
    }

    /// A further connection for the replay's own commands.
    pub(super) async fn connect(&self) -> Result<Client, Trouble> {
        self.process.connect().await.map_err(|error| self.fault(error))
    }

    /// It must not be given up, unless the server is too.
    pub(super) async fn call(&self, words: &[impl AsRef<[u8]>]) -> io::Result<Value> {
        within(PATIENCE, self.control.lock().await.call(words)).await
    }

    /// The reply to a command that must not fail.
    pub(super) async fn demand(&self, words: &[&str]) -> Result<Value, Trouble> {
        match self.call(words).await.map_err(|error| self.fault(error))? {
            Value::Error(error) => Err(self.fault(format!("{}: {}", words[0], printable(error)))),
            reply => Ok(reply),
        }
    }

    pub(super) async fn info(&self, section: &str) -> Result<String, Trouble> {
        Ok(self.demand(&["INFO", section]).await?.text().into_owned())
    }

    pub(super) async fn is_blocked(&self, id: &str) -> io::Result<bool> {
        Ok(Fields::of_words(&self.call(&["CLIENT", "LIST", "ID", id]).await?.text()).text("flags").contains('b'))
    }

    pub(super) async fn unblock(&self, id: &str) -> io::Result<()> {
        self.call(&["CLIENT", "UNBLOCK", id]).await.map(drop)
    }

    pub(super) fn fault(&self, why: impl Display) -> Trouble {
        self.process.fault(&self.label, why)
    }
}

impl Process {
    fn spawn(contestant: &Contestant, password: String) -> io::Result<Process> {
        let directory = tempfile::Builder::new().prefix("kvcore-replay-").permissions(Permissions::from_mode(0o700)).tempdir()?;
        let handle = File::open(directory.path())?;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let mut lines = contestant.lines.clone();
        lines.extend(contestant.cores.map(|cores| format!("cores {cores}")));
        lines.push(format!("port {}\nunixsocket {SOCKET}\nrequirepass {password}\n{FIXED}", address.port()));
        fs::write(directory.path().join(CONFIGURATION), lines.join("\n"))?;
        if let Some(data) = &contestant.data {
            symlink(data, directory.path().join("dump.rdb"))?;
        }
        let log = File::create(directory.path().join(LOG))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--replay", "-", "--server-of", &std::process::id().to_string(), "--beside"]).arg(&contestant.program);
        command.current_dir(directory.path()).env("KVCORE_IMAGE", "no").env_remove("NOTIFY_SOCKET");
        // In a group of its own, Ctrl-C does not reach it, and its children can be killed with it.
        let child = command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Process { child: RefCell::new(child), directory, handle, address, password })
    }

    async fn connect(&self) -> io::Result<Client> {
        let socket = Endpoint::Unix(format!("/proc/self/fd/{}/{SOCKET}", self.handle.as_raw_fd()).into());
        let began = Instant::now();
        loop {
            match Client::connect(&socket, None, PATIENCE).await {
                Ok(mut client) => {
                    within(PATIENCE, client.call(&["AUTH", &self.password])).await?;
                    return Ok(client);
                }
                Err(_) if self.child.borrow_mut().try_wait()?.is_some() => return Err(io::Error::other("it has ended")),
                Err(error) if began.elapsed() > PATIENCE => return Err(io::Error::other(format!("it does not listen: {error}"))),
                Err(_) => {}
            }
            sleep(POLL_PERIOD).await;
        }
    }

    fn fault(&self, label: &str, why: impl Display) -> Trouble {
        let log = fs::read(self.directory.path().join(LOG)).unwrap_or_default();
        let lines = log.rsplit(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let mut last: Vec<_> = lines.take(LOG_LINES).map(printable).collect();
        last.reverse();
        format!("{label}: {why}. Its log ends:\n{}", last.join("\n"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let child = self.child.get_mut();
        // Once it has been waited for, its id may be another process's.
        if matches!(child.try_wait(), Ok(None)) {
            let _has_ended = kill_process_group(Pid::from_child(child), Signal::KILL);
            let _has_ended = child.wait();
        }
    }
}

/// Makes this process the server, which is killed when the process `parent` ends. Returns only if that fails.
pub(in crate::traffic) fn become_server(parent: i32, program: &Path) -> Trouble {
    if set_parent_process_death_signal(Some(Signal::KILL)).is_err() || getppid() != Pid::from_raw(parent.max(0)) {
        return "Only a replay starts its servers.".to_owned();
    }
    format!("{} cannot be run: {}", program.display(), Command::new(program).arg(CONFIGURATION).exec())
}
