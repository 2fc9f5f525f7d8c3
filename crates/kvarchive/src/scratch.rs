//! A node that loads restored files for as long as this process needs their keys. It listens only on a Unix socket in a private directory.
//!
//! It runs in `import-mode`, so no key expires in it.

use crate::Trouble;
use crate::dump::Dump;
use crate::private::Private;
use crate::selection::Selection;
use crate::snapshot::Snapshot;
use kvconfig::Config;
use kvconfig::load::{Sources, load};
use kvops::address::Endpoint;
use kvops::client::{Client, Value};
use kvops::info::Fields;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::time::Duration;

const POLL_PERIOD: Duration = Duration::from_millis(20);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The last lines of the log that an error shows.
const LOG_LINES: usize = 4;
const SOCKET: &str = "socket";
const SNAPSHOT: &str = "dump.rdb";
/// The directives that decide how a node holds its data. `--node-config` may be a running node's file, whose other lines would
/// make the scratch node take its ports and files, follow its primary, or evict.
const ABOUT_DATA: &str = "cores io-backend redis-version maxmemory maxmemory-headroom compress-* tiering-* \
    *-max-listpack-* set-max-intset-entries list-compress-depth hll-* bitmap-* stream-* bf-* cf-* ts-*";
/// Those of them that hold for one node's share of the data.
const LIMITS: [&[u8]; 2] = [b"maxmemory", b"tiering-max-bytes"];
const FIXED: &str = "--port 0 --dir . --appendonly yes --appendfsync no --auto-aof-rewrite-percentage 0 --aof-load-truncated no \
    --daemonize no --import-mode yes --proto-max-bulk-len 4000mb --client-query-buffer-limit 4000mb";

/// What a restore takes from `--node-config`.
#[derive(Default)]
pub(crate) struct NodeConfig {
    settings: Vec<(Vec<u8>, Vec<u8>)>,
    /// The original and the new name of each renamed command.
    pub renamed: Vec<[Vec<u8>; 2]>,
}

impl NodeConfig {
    pub(crate) fn read(file: &Path) -> Result<NodeConfig, Trouble> {
        let loaded = load(&Sources { file: Some(file), ..Sources::default() }).map_err(|error| error.to_string())?;
        let config = loaded.config;
        let patterns: Vec<&[u8]> = ABOUT_DATA.split(' ').map(str::as_bytes).collect();
        let defaults = Config::default().get(&patterns);
        let mut settings = vec![(b"databases".to_vec(), config.databases.max(config.cluster_databases).to_string().into_bytes())];
        for (name, value) in config.get(&patterns).into_iter().filter(|setting| !defaults.contains(setting)) {
            settings.push((name[..].to_vec(), value));
        }
        let renamed = loaded.declared.renamed_commands.into_iter().filter_map(|line| line.words.try_into().ok());
        Ok(NodeConfig { settings, renamed: renamed.collect() })
    }

    fn arguments(&self, shares: usize) -> Vec<OsString> {
        let mut arguments = Vec::new();
        for (name, value) in &self.settings {
            let limit = crate::writes::number::<u64>(value).filter(|_| LIMITS.contains(&&name[..]));
            let value = limit.map_or(value.clone(), |limit| limit.saturating_mul(shares as u64).to_string().into_bytes());
            arguments.extend([[b"--", &name[..]].concat(), value].map(OsString::from_vec));
        }
        arguments.extend(FIXED.split(' ').chain(["--save", "", "--unixsocket", SOCKET]).map(OsString::from));
        arguments
    }
}

pub(crate) struct Scratch {
    client: Client,
    /// The database that the client has selected.
    database: u32,
    private: Private,
}

impl Scratch {
    /// Returns when the node has loaded the files. `shares`: the data of how many nodes it may have to hold.
    pub(crate) async fn start(mut private: Private, config: &NodeConfig, shares: usize) -> Result<Scratch, Trouble> {
        private
            .start_node(&config.arguments(shares))
            .map_err(|error| format!("No node can be started to load the data: {error}"))?;
        loop {
            if let Ok(mut client) = Client::connect(&Endpoint::Unix(private.short_path(SOCKET)), None, CONNECT_TIMEOUT).await
                && let Ok(reply) = client.call(&["DBSIZE"]).await
                && !matches!(reply, Value::Error(error) if error.starts_with("LOADING"))
            {
                let mut node = Scratch { client, database: 0, private };
                node.ask(&["CLIENT", "IMPORT-SOURCE", "ON"]).await?;
                return Ok(node);
            }
            if private.ending().is_some() {
                return Err(failure(&private));
            }
            tokio::time::sleep(POLL_PERIOD).await;
        }
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        Endpoint::Unix(self.private.short_path(SOCKET))
    }

    pub(crate) fn queue(&mut self, words: &[impl AsRef<[u8]>]) {
        self.client.queue(words);
    }

    /// The reply to a command that must not fail.
    pub(crate) async fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Trouble> {
        self.queue(words);
        self.reply().await
    }

    pub(crate) async fn reply(&mut self) -> Result<Value, Trouble> {
        match self.any_reply().await? {
            Value::Error(error) => Err(format!("The node that has loaded the data answers {}", error.escape_debug())),
            reply => Ok(reply),
        }
    }

    /// The next reply, which may be an error.
    pub(crate) async fn any_reply(&mut self) -> Result<Value, Trouble> {
        self.client.reply().await.map_err(|_| failure(&self.private))
    }

    pub(crate) fn database(&self) -> u32 {
        self.database
    }

    pub(crate) async fn select(&mut self, database: u32) -> Result<(), Trouble> {
        if std::mem::replace(&mut self.database, database) != database {
            self.ask(&["SELECT", &database.to_string()]).await?;
        }
        Ok(())
    }

    /// How many keys the selected databases have.
    pub(crate) async fn count(&mut self, selection: Selection<'_>) -> Result<u64, Trouble> {
        let reply = self.ask(&["INFO", "keyspace"]).await?;
        let text = reply.text();
        let databases = Fields::of_lines(&text).lists("db").filter(|(database, _)| selection.has_database(*database));
        Ok(databases.map(|(_, counts)| counts.text("keys").parse().unwrap_or(0)).sum())
    }

    /// The data as it was at the first call.
    pub(crate) async fn snapshot<'a>(&mut self, selection: Selection<'a>) -> Result<Snapshot<'a>, Trouble> {
        let path = self.private.data().join(SNAPSHOT);
        if !path.exists() && self.ask(&["SAVE"]).await.is_err() {
            return Err(failure(&self.private));
        }
        Snapshot::open(&path, selection)
    }

    /// Selects the database, and reads these keys.
    pub(crate) async fn dumps(&mut self, database: u32, keys: &[Vec<u8>]) -> Result<Vec<Option<Dump>>, Trouble> {
        let mut replies = self.ask_each(database, keys, &["DUMP", "PEXPIRETIME"]).await?.into_iter();
        let mut dumps = Vec::new();
        while let (Some(payload), Some(expiry)) = (replies.next(), replies.next()) {
            dumps.push(Dump::of_replies(payload, &expiry));
        }
        Ok(dumps)
    }

    /// Selects the database, and runs these commands on each key.
    pub(crate) async fn ask_each(&mut self, database: u32, keys: &[Vec<u8>], names: &[&str]) -> Result<Vec<Value>, Trouble> {
        self.select(database).await?;
        for key in keys {
            for name in names {
                self.queue(&[name.as_bytes(), key]);
            }
        }
        let mut replies = Vec::new();
        for _ in 0..keys.len() * names.len() {
            replies.push(self.reply().await?);
        }
        Ok(replies)
    }

    /// Has the node write all to its files, and end.
    pub(crate) async fn close(mut self) -> Result<Private, Trouble> {
        if self.client.call(&["SHUTDOWN"]).await.is_ok() {
            return Err(failure(&self.private));
        }
        loop {
            match self.private.ending() {
                Some(true) => return Ok(self.private),
                Some(false) => return Err(failure(&self.private)),
                None => tokio::time::sleep(POLL_PERIOD).await,
            }
        }
    }
}

fn failure(private: &Private) -> Trouble {
    let log = private.log();
    let lines: Vec<String> = String::from_utf8_lossy(&log).lines().map(|line| line.replace(char::is_control, " ")).collect();
    format!(
        "The node that loads the data has failed. Its log ends:\n{}",
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    )
}
