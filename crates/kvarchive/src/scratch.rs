//! A node that loads restored files for as long as this process needs their keys. It listens only on a Unix socket in a private directory.

use crate::Trouble;
use kvconfig::Config;
use kvconfig::load::{Sources, load};
use kvops::address::Endpoint;
use kvops::client::{Client, Value};
use kvops::info::Fields;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

const POLL_PERIOD: Duration = Duration::from_millis(20);
const SCAN_COUNT: &str = "256";
/// The last lines of the log that an error shows.
const LOG_LINES: usize = 4;
/// The directives that decide how a node holds its data. `--node-config` may be a running node's file, whose other lines would
/// make the scratch node take its ports and files, follow its primary, or evict.
const ABOUT_DATA: &str = "cores io-backend redis-version maxmemory maxmemory-headroom compress-idle-ms tiering-* proto-max-bulk-len \
    *-max-listpack-* set-max-intset-entries list-compress-depth hll-* bitmap-* stream-* bf-* cf-* ts-*";

/// The arguments that a scratch node takes from a configuration file.
pub(crate) fn arguments_from(file: &Path) -> Result<Vec<OsString>, Trouble> {
    let config = load(&Sources { file: Some(file), ..Sources::default() }).map_err(|error| error.to_string())?.config;
    let patterns: Vec<&[u8]> = ABOUT_DATA.split(' ').map(str::as_bytes).collect();
    let defaults = Config::default().get(&patterns);
    let mut arguments = vec!["--databases".into(), config.databases.max(config.cluster_databases).to_string().into()];
    for (name, value) in config.get(&patterns).into_iter().filter(|setting| !defaults.contains(setting)) {
        arguments.extend([[b"--", &name[..]].concat(), value].map(OsString::from_vec));
    }
    Ok(arguments)
}

pub(crate) struct Scratch {
    client: Client,
    /// The database that the client has selected.
    database: u32,
    process: Process,
}

struct Process {
    child: Child,
    /// Has the socket and the log.
    private: TempDir,
}

impl Scratch {
    /// Returns when the node has loaded the files in `directory`.
    pub(crate) async fn start(directory: &Path, arguments: &[OsString]) -> Result<Scratch, Trouble> {
        let fault = |error: std::io::Error| format!("No node can be started to load the data: {error}");
        let private =
            tempfile::Builder::new().prefix("kvcore-").permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700)).tempdir();
        let private = private.map_err(fault)?;
        let socket = private.path().join("socket");
        let log = std::fs::File::create(private.path().join("log")).map_err(fault)?;
        let fixed =
            "--port 0 --appendonly yes --appendfsync no --auto-aof-rewrite-percentage 0 --aof-load-truncated no --daemonize no";
        let mut command = Command::new(std::env::current_exe().map_err(fault)?);
        command
            .args(arguments)
            .args(fixed.split(' '))
            .args(["--save", ""])
            .arg("--dir")
            .arg(directory)
            .arg("--unixsocket")
            .arg(&socket);
        command.env("KVCORE_IMAGE", "no").stdin(Stdio::null()).stdout(log.try_clone().map_err(fault)?).stderr(log);
        let mut process = Process { child: command.spawn().map_err(fault)?, private };
        loop {
            if let Ok(mut client) = Client::connect(&Endpoint::Unix(socket.clone()), None, Duration::from_secs(60)).await
                && let Ok(reply) = client.call(&["DBSIZE"]).await
            {
                match reply {
                    Value::Error(error) if error.starts_with("LOADING") => {}
                    Value::Error(error) => return Err(format!("The node that has loaded the data answers {error}")),
                    _ => return Ok(Scratch { client, database: 0, process }),
                }
            }
            if !matches!(process.child.try_wait(), Ok(None)) {
                return Err(process.failure());
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    pub(crate) fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// The reply to a command that must not fail.
    pub(crate) async fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Trouble> {
        self.client.queue(words);
        self.reply().await
    }

    pub(crate) async fn reply(&mut self) -> Result<Value, Trouble> {
        match self.client.reply().await {
            Ok(Value::Error(error)) => Err(format!("The node that has loaded the data answers {}", error.escape_debug())),
            Ok(reply) => Ok(reply),
            Err(_) => Err(self.process.failure()),
        }
    }

    pub(crate) async fn select(&mut self, database: u32) -> Result<(), Trouble> {
        if std::mem::replace(&mut self.database, database) != database {
            self.ask(&["SELECT", &database.to_string()]).await?;
        }
        Ok(())
    }

    /// The databases that have keys, each with their number.
    pub(crate) async fn databases(&mut self) -> Result<Vec<(u32, u64)>, Trouble> {
        let reply = self.ask(&["INFO", "keyspace"]).await?;
        let text = reply.text();
        Ok(Fields::of_lines(&text)
            .lists("db")
            .map(|(number, counts)| (number, counts.text("keys").parse().unwrap_or(0)))
            .collect())
    }

    /// One step of SCAN in the selected database. `cursor` becomes `None` at the end.
    pub(crate) async fn scan(&mut self, cursor: &mut Option<String>, pattern: &str) -> Result<Option<Vec<Vec<u8>>>, Trouble> {
        let Some(at) = cursor.take() else { return Ok(None) };
        let reply = self.ask(&["SCAN", &at, "MATCH", pattern, "COUNT", SCAN_COUNT]).await?;
        let [next, keys] = reply.items() else { return Err(self.process.failure()) };
        *cursor = Some(next.text().into_owned()).filter(|next| next != "0");
        Ok(Some(keys.items().iter().map(|key| key.bytes().to_vec()).collect()))
    }

    /// Has the node write all to its files, and end.
    pub(crate) async fn close(mut self) -> Result<(), Trouble> {
        if self.client.call(&["SHUTDOWN"]).await.is_err() && self.process.child.wait().is_ok_and(|status| status.success()) {
            return Ok(());
        }
        Err(self.process.failure())
    }
}

impl Process {
    fn failure(&self) -> Trouble {
        let log = std::fs::read(self.private.path().join("log")).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        format!(
            "The node that loads the data has failed. Its log ends:\n{}",
            lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
        )
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _has_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
