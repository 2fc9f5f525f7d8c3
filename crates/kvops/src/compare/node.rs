//! The connection to one server: what INFO says, and pipelines in one database.

use super::Trouble;
use crate::access::Access;
use crate::address::Endpoint;
use crate::client::{Client, Value, within};
use crate::info::Fields;
use crate::terminal::{printable, say};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

/// Most bytes of commands that are sent before their replies are read, unless one command is longer. They fit into the socket's
/// buffers, so a server that stops reading while its replies wait cannot deadlock with us.
const WINDOW_BYTES_MAX: usize = 48 << 10;
/// What RESP adds to a short word.
const FRAMING_BYTES: usize = 10;

/// A command on one key.
#[derive(Clone)]
pub(crate) struct Command {
    /// With its subcommand, after a space.
    pub name: &'static str,
    pub key: Vec<u8>,
    pub arguments: Vec<Vec<u8>>,
}

impl Command {
    pub(crate) fn new(name: &'static str, key: &[u8]) -> Command {
        Command { name, key: key.to_vec(), arguments: Vec::new() }
    }

    pub(crate) fn with(mut self, arguments: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Command {
        self.arguments.extend(arguments.into_iter().map(|argument| argument.as_ref().to_vec()));
        self
    }

    fn words(&self) -> Vec<&[u8]> {
        self.name.split(' ').map(str::as_bytes).chain([&self.key[..]]).chain(self.arguments.iter().map(Vec::as_slice)).collect()
    }
}

pub(crate) struct Node {
    pub endpoint: Endpoint,
    /// Tells whether two addresses lead to one process. Empty if the server has none.
    pub run_id: String,
    pub is_clustered: bool,
    pub has_search: bool,
    /// The number of keys in each database that had any when the connection was made.
    pub keys: BTreeMap<u32, u64>,
    /// Begins the messages about this server.
    label: String,
    client: Client,
    timeout: Duration,
    /// The database that was last asked for.
    database: u32,
    /// False: the server does not have `database`, which therefore counts as empty.
    has_database: bool,
}

impl Node {
    pub(crate) async fn open(access: &Access, endpoint: Endpoint) -> Result<Node, Trouble> {
        let label = format!("{} ({endpoint})", access.name);
        let client = access.connect(&endpoint).await.map_err(|why| format!("{label}: {why}"))?;
        let mut node = Node {
            endpoint,
            run_id: String::new(),
            is_clustered: false,
            has_search: false,
            keys: BTreeMap::new(),
            label,
            client,
            timeout: access.timeout,
            database: 0,
            has_database: true,
        };
        node.read_info().await?;
        // Keeps eviction from taking all keys for recently used. Redis 7.0 lacks the command, and the user may lack the right.
        node.call(&["CLIENT", "NO-TOUCH", "ON"]).await?;
        Ok(node)
    }

    async fn read_info(&mut self) -> Result<(), Trouble> {
        let reply = self.demand(&["INFO"]).await?;
        let text = reply.text();
        let info = Fields::of_lines(&text);
        if [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
            return Err(self.fault("it is a Sentinel; name the node that has the data"));
        }
        if info.is("loading") {
            return Err(self.fault("it is still LOADING its data"));
        }
        if info.text("master_link_status") == "down" {
            say(&format!("Warning: {} is a replica whose link to its primary is down.", self.label));
        }
        if !text.contains("# Keyspace") {
            return Err(self.fault("its INFO does not list the databases"));
        }
        let databases = info.lists("db").map(|(number, counts)| Some((number, counts.text("keys").parse().ok()?)));
        self.keys = databases.collect::<Option<_>>().ok_or_else(|| self.fault("its INFO keyspace is malformed"))?;
        self.run_id = info.text("run_id").to_owned();
        self.has_search = text.contains("\nmodule:name=search,");
        self.is_clustered = info.is("cluster_enabled");
        // Without the command all fields pass for permanent, which is right only on a server that has no others.
        if info.lists("db").any(|(_, counts)| counts.amount("subexpiry") + counts.amount("keys_with_volatile_items") > 0.0) {
            if self.call(&["HPEXPIRETIME"]).await?.is_unknown_command() {
                return Err(self.fault("it has hash fields that expire, but HPEXPIRETIME is renamed or removed"));
            }
            if self.call(&["SPEXPIRETIME"]).await?.is_unknown_command() && !self.call(&["SPTTL"]).await?.is_unknown_command() {
                return Err(self.fault("it may have set members that expire, but SPEXPIRETIME is renamed or removed"));
            }
        }
        Ok(())
    }

    /// One step of SCAN: the next cursor, and keys.
    pub(crate) async fn scan(&mut self, database: u32, cursor: u64, count: usize) -> Result<(u64, Vec<Vec<u8>>), Trouble> {
        if !self.select(database).await? {
            return Ok((0, Vec::new()));
        }
        let reply = self.demand(&["SCAN", &cursor.to_string(), "COUNT", &count.to_string()]).await?;
        if let [next, Value::Array(keys)] = reply.items()
            && let Ok(next) = next.text().parse()
        {
            return Ok((next, keys.iter().map(|key| key.bytes().to_vec()).collect()));
        }
        Err(self.fault("its reply to SCAN is malformed"))
    }

    /// The replies to these commands. A command that is paired with true follows ASKING.
    pub(crate) async fn pipeline(&mut self, database: u32, commands: &[(&Command, bool)]) -> Result<Vec<Value>, Trouble> {
        if !commands.is_empty() && !self.select(database).await? {
            // Nothing else is asked about a key that is absent.
            let absent =
                |command: &Command| if command.name == "TYPE" { Value::Bytes(b"none".into()) } else { Value::Integer(-2) };
            return Ok(commands.iter().map(|(command, _)| absent(command)).collect());
        }
        let mut replies = Vec::with_capacity(commands.len());
        while replies.len() < commands.len() {
            let waiting = &commands[replies.len()..];
            let sent = self.queue_window(waiting);
            for (_, is_asking) in &waiting[..sent] {
                if *is_asking && let Value::Error(error) = self.reply().await? {
                    return Err(self.fault(format!("ASKING: {}", printable(&error))));
                }
                replies.push(self.reply().await?);
            }
        }
        Ok(replies)
    }

    /// Queues at least one of the commands, and returns how many.
    fn queue_window(&mut self, commands: &[(&Command, bool)]) -> usize {
        let mut bytes = 0;
        for (queued, (command, is_asking)) in commands.iter().enumerate() {
            let words = command.words();
            bytes += words.iter().map(|word| word.len() + FRAMING_BYTES).sum::<usize>();
            if bytes > WINDOW_BYTES_MAX && queued > 0 {
                return queued;
            }
            if *is_asking {
                self.client.queue(&["ASKING"]);
            }
            self.client.queue(&words);
        }
        commands.len()
    }

    /// Whether the server has this database.
    async fn select(&mut self, database: u32) -> Result<bool, Trouble> {
        if database != self.database {
            self.has_database = match self.call(&["SELECT", &database.to_string()]).await? {
                Value::Error(error) if error.contains("out of range") || error.contains("not allowed in cluster mode") => false,
                Value::Error(error) => return Err(self.fault(format!("SELECT: {}", printable(&error)))),
                _ => true,
            };
            self.database = database;
        }
        Ok(self.has_database)
    }

    /// The reply to a command that must not fail.
    pub(crate) async fn demand(&mut self, words: &[&str]) -> Result<Value, Trouble> {
        match self.call(words).await? {
            Value::Error(error) => Err(self.fault(format!("{}: {}", words[0], printable(&error)))),
            reply => Ok(reply),
        }
    }

    /// The reply to a command that tells about `subject`. `None`: the command is forbidden or absent, and the user has been warned.
    pub(crate) async fn ask_about(&mut self, subject: &str, words: &[&[u8]]) -> Result<Option<Value>, Trouble> {
        let reply = self.call(words).await?;
        let Value::Error(error) = &reply else { return Ok(Some(reply)) };
        let trouble = self.fault(format!("{}: {}", printable(words[0]), printable(error)));
        if !error.starts_with("NOPERM") && !reply.is_unknown_command() {
            return Err(trouble);
        }
        say(&format!("Warning: {subject} are not compared. {trouble}"));
        Ok(None)
    }

    pub(crate) async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Trouble> {
        self.client.queue(words);
        self.reply().await
    }

    async fn reply(&mut self) -> Result<Value, Trouble> {
        within(self.timeout, self.client.reply()).await.map_err(|error| self.fault(error))
    }

    pub(crate) fn fault(&self, why: impl Display) -> Trouble {
        format!("{}: {why}", self.label)
    }
}
