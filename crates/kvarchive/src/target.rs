//! Where keys are copied to: the user's primaries, or a scratch node. It reads and writes keys of any size there.

use crate::Trouble;
use crate::discovery::Discovery;
use crate::dump::{Dump, Words};
use crate::scratch::CONNECT_TIMEOUT;
use crate::source::Source;
use kvops::address::Endpoint;
use kvops::client::{Client, Value, within};
use kvops::compare::{SLOTS, slot_of};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::Duration;

/// A large value takes its time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
const REDIRECTS_MAX: usize = 16;
/// Every server takes a payload of this length: its limits are at least 1 MiB.
const PAYLOAD_BYTES_SAFE: usize = 900 << 10;
/// Commands that are sent before their replies are read.
const PIPELINE_COMMANDS: usize = 16;
/// A value that an interrupted copy has left half built expires after this time.
const STAGED_SECONDS: &[u8] = b"86400";
/// How the errors begin that say nothing about a key: the next would be refused too.
const OF_THE_SERVER: [&str; 8] = ["OOM", "READONLY", "MISCONF", "NOAUTH", "NOREPLICAS", "LOADING", "CLUSTERDOWN", "BUSY "];

pub(crate) struct Target<'a> {
    /// `None`: it is a scratch node.
    servers: Option<(&'a Source, Discovery)>,
    primaries: Vec<(Endpoint, Vec<Range<usize>>)>,
    clients: HashMap<(Endpoint, u32), Client>,
}

/// What has become of a write.
pub(crate) enum Written {
    Done,
    /// The key exists, or is not as expected, and has been kept.
    Kept,
    Refused(String),
}

impl<'a> Target<'a> {
    pub(crate) async fn live(source: &'a Source, discovery: Discovery) -> Result<Target<'a>, Trouble> {
        let mut target = Target { servers: Some((source, discovery)), primaries: Vec::new(), clients: HashMap::new() };
        target.refresh().await?;
        Ok(target)
    }

    pub(crate) fn scratch(endpoint: Endpoint) -> Target<'a> {
        Target { servers: None, primaries: vec![(endpoint, all_slots())], clients: HashMap::new() }
    }

    /// Finds the primaries anew. While data was loaded, they may have changed, or have closed the idle connections.
    pub(crate) async fn refresh(&mut self) -> Result<(), Trouble> {
        let Some((_, discovery)) = &mut self.servers else { return Ok(()) };
        let primaries = discovery.find().await?.into_values().map(|primary| match primary.node_id {
            Some(_) => (primary.endpoint, primary.slots),
            None => (primary.endpoint, all_slots()),
        });
        self.primaries = primaries.collect();
        self.clients.clear();
        Ok(())
    }

    /// Those that have slots.
    pub(crate) fn primaries(&self) -> Vec<Endpoint> {
        self.primaries.iter().filter(|(_, slots)| !slots.is_empty()).map(|(endpoint, _)| endpoint.clone()).collect()
    }

    /// Makes keys. Those that exist are kept, unless `replaces`.
    pub(crate) async fn put(&mut self, database: u32, keys: &[(&[u8], &Dump)], replaces: bool) -> Result<Vec<Written>, Trouble> {
        let is_short = |dump: &Dump| dump.payload.len() <= PAYLOAD_BYTES_SAFE;
        let short: Vec<Words> =
            keys.iter().filter(|(_, dump)| is_short(dump)).map(|(key, dump)| dump.restore(key, replaces)).collect();
        let mut replies = self.send(database, &short).await?.into_iter();
        let mut written = Vec::new();
        for (key, dump) in keys {
            let reply = match is_short(dump) {
                true => replies.next(),
                false => self.try_long(database, dump.restore(key, replaces)).await,
            };
            written.push(match reply.filter(|reply| !refuses_payload(reply)) {
                Some(reply) => judge(&reply)?,
                None => match self.stage(database, key, dump).await? {
                    Ok(name) => self.unstage(database, &name, key, replaces).await?,
                    Err(why) => Written::Refused(why),
                },
            });
        }
        Ok(written)
    }

    /// Gives a key the value `new`, or removes it, if it still is as `seen`.
    pub(crate) async fn swap(
        &mut self,
        database: u32,
        key: &[u8],
        seen: Option<&Dump>,
        new: Option<&Dump>,
    ) -> Result<Written, Trouble> {
        let mut staged = None;
        let command = match new {
            None => vec![b"UNLINK".to_vec(), key.to_vec()],
            Some(dump) if dump.payload.len() <= PAYLOAD_BYTES_SAFE => dump.restore(key, true),
            Some(dump) => match self.stage(database, key, dump).await? {
                Ok(name) => vec![b"RENAME".to_vec(), staged.insert(name).clone(), key.to_vec()],
                Err(why) => return Ok(Written::Refused(why)),
            },
        };
        let [dump, expiry] = Dump::questions(key);
        let mut replies = self.at_home(database, key, &[[b"WATCH", key], dump, expiry]).await?;
        let written = match first_error(&replies)? {
            Some(why) => Written::Refused(why),
            None if are_same(Dump::of_replies(replies.remove(1), &replies[1]).as_ref(), seen) => {
                self.transact(database, key, &[command.iter().map(Vec::as_slice).collect()]).await?
            }
            None => Written::Kept,
        };
        if !matches!(written, Written::Done) {
            self.at_home(database, key, &[[b"UNWATCH"]]).await?;
            if let Some(name) = staged {
                self.at_home(database, key, &[[&b"UNLINK"[..], &name]]).await?;
            }
        }
        Ok(written)
    }

    /// Runs commands on one key between MULTI and EXEC.
    pub(crate) async fn transact(&mut self, database: u32, key: &[u8], commands: &[Vec<&[u8]>]) -> Result<Written, Trouble> {
        // Without MULTI the commands would run one by one, and unguarded.
        if let Some(why) = first_error(&self.at_home(database, key, &[[b"MULTI"]]).await?)? {
            return Ok(Written::Refused(why));
        }
        let replies = self.at_home(database, key, &[commands, &[vec![b"EXEC"]]].concat()).await?;
        let results = replies.last().unwrap_or(&Value::Nil);
        Ok(match first_error(&replies)?.or(first_error(results.items())?) {
            Some(why) => Written::Refused(why),
            None if *results == Value::Nil => Written::Kept,
            None => Written::Done,
        })
    }

    /// What the keys have now, or why that cannot be read.
    pub(crate) async fn look(&mut self, database: u32, keys: &[&[u8]]) -> Result<Vec<Result<Option<Dump>, String>>, Trouble> {
        let questions = keys.iter().flat_map(|key| Dump::questions(key)).map(|words| words.map(<[u8]>::to_vec).to_vec());
        let mut replies = self.send(database, &questions.collect::<Vec<_>>()).await?.into_iter();
        let mut dumps = Vec::new();
        while let (Some(payload), Some(expiry)) = (replies.next(), replies.next()) {
            let pair = [payload, expiry];
            let why = first_error(&pair)?;
            let [payload, expiry] = pair;
            dumps.push(why.map_or_else(|| Ok(Dump::of_replies(payload, &expiry)), Err));
        }
        Ok(dumps)
    }

    /// `None`: the server has closed the connection, as it does at a request beyond its limits.
    async fn try_long(&mut self, database: u32, command: Words) -> Option<Value> {
        let reply = self.send(database, &[command]).await.ok().and_then(|mut replies| replies.pop());
        let reply = reply.filter(|reply| !matches!(reply, Value::Error(error) if error.contains("Protocol error")));
        if reply.is_none() {
            self.clients.clear();
        }
        reply
    }

    /// Builds a value by short commands, under another name in the key's slot. Returns that name, or why it is refused.
    async fn stage(&mut self, database: u32, key: &[u8], dump: &Dump) -> Result<Result<Vec<u8>, String>, Trouble> {
        let name = name_beside(key);
        let Some(mut commands) = dump.commands(&name) else { return Ok(Err("its value cannot be decoded".to_owned())) };
        let words = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect::<Words>();
        commands.insert(commands.len().min(1), words(&[b"EXPIRE", &name, STAGED_SECONDS]));
        commands.push(match dump.expiry {
            Some(expiry) => words(&[b"PEXPIREAT", &name, expiry.to_string().as_bytes()]),
            None => words(&[b"PERSIST", &name]),
        });
        for commands in commands.chunks(PIPELINE_COMMANDS) {
            let verdict = match self.at_home(database, key, commands).await {
                Ok(replies) => first_error(&replies),
                Err(_) => Ok(Some("the server closes the connection".to_owned())),
            };
            if verdict != Ok(None) {
                self.clients.clear();
                self.at_home(database, key, &[[&b"UNLINK"[..], &name]]).await?;
                let why = verdict?.unwrap_or_default();
                return Ok(Err(format!("{why}; its {} bytes may exceed proto-max-bulk-len", dump.payload.len())));
            }
        }
        Ok(Ok(name))
    }

    async fn unstage(&mut self, database: u32, name: &[u8], key: &[u8], replaces: bool) -> Result<Written, Trouble> {
        let rename: &[u8] = if replaces { b"RENAME" } else { b"RENAMENX" };
        match &self.at_home(database, key, &[vec![rename, name, key], vec![b"UNLINK", name]]).await?[0] {
            Value::Integer(0) => Ok(Written::Kept),
            reply => judge(reply),
        }
    }

    /// The replies to commands whose second word is their key, in their order. It follows a cluster's redirections.
    pub(crate) async fn send(&mut self, database: u32, commands: &[Words]) -> Result<Vec<Value>, Trouble> {
        let mut homes = Vec::new();
        for command in commands {
            let home = self.home_of(&command[1])?;
            self.client(&home, database).await?.queue(command);
            homes.push(home);
        }
        let mut replies = Vec::new();
        for home in &homes {
            replies.push(reply(self.client(home, database).await?).await?);
        }
        for ((reply, command), home) in replies.iter_mut().zip(commands).zip(homes) {
            self.follow_redirects(home, database, command, reply).await?;
        }
        Ok(replies)
    }

    async fn at_home<W: AsRef<[u8]>>(
        &mut self,
        database: u32,
        key: &[u8],
        commands: &[impl AsRef<[W]>],
    ) -> Result<Vec<Value>, Trouble> {
        let home = self.home_of(key)?;
        let client = self.client(&home, database).await?;
        for command in commands {
            client.queue(command.as_ref());
        }
        let mut replies = Vec::new();
        for _ in commands {
            replies.push(reply(client).await?);
        }
        Ok(replies)
    }

    /// The reply of one primary, in database 0.
    pub(crate) async fn call(&mut self, primary: &Endpoint, words: &[impl AsRef<[u8]>]) -> Result<Value, Trouble> {
        let client = self.client(primary, 0).await?;
        client.queue(words);
        reply(client).await
    }

    async fn follow_redirects(
        &mut self,
        mut home: Endpoint,
        database: u32,
        command: &Words,
        last: &mut Value,
    ) -> Result<(), Trouble> {
        for _ in 0..REDIRECTS_MAX {
            let Value::Error(error) = &*last else { break };
            let ["MOVED" | "ASK", _, address] = error.split(' ').collect::<Vec<_>>()[..] else { break };
            let Some(next) = address.rsplit_once(':').and_then(|(host, port)| home.neighbour(host, port)) else { break };
            let is_asking = error.starts_with("ASK");
            home = next;
            let client = self.client(&home, database).await?;
            if is_asking {
                client.queue(&["ASKING"]);
                reply(client).await?;
            }
            client.queue(command);
            *last = reply(client).await?;
        }
        Ok(())
    }

    fn home_of(&self, key: &[u8]) -> Result<Endpoint, Trouble> {
        let slot = slot_of(key);
        let owner = self.primaries.iter().find(|(_, slots)| slots.iter().any(|slots| slots.contains(&slot)));
        Ok(owner.ok_or_else(|| format!("No node of the cluster has slot {slot}."))?.0.clone())
    }

    /// One that has selected the database.
    async fn client(&mut self, home: &Endpoint, database: u32) -> Result<&mut Client, Trouble> {
        let key = (home.clone(), database);
        if !self.clients.contains_key(&key) {
            let fault = |why| format!("{home}: {why}.");
            let connected = match &self.servers {
                Some((source, _)) => source.connect(home).await,
                None => Client::connect(home, None, CONNECT_TIMEOUT).await.map_err(|error| error.to_string()),
            };
            let mut client = connected.map_err(fault)?;
            if database != 0 {
                crate::source::ask(&mut client, &["SELECT", &database.to_string()]).await.map_err(fault)?;
            }
            self.clients.insert(key.clone(), client);
        }
        Ok(self.clients.get_mut(&key).expect("inserted above"))
    }
}

fn all_slots() -> Vec<Range<usize>> {
    std::iter::once(0..SLOTS).collect()
}

/// In content and expiry; or both are missing.
pub(crate) fn are_same(one: Option<&Dump>, other: Option<&Dump>) -> bool {
    match (one, other) {
        (Some(one), Some(other)) => one.expiry == other.expiry && one.has_content_of(other),
        (one, other) => one.is_none() && other.is_none(),
    }
}

/// A name that begins with the key, and has its slot.
fn name_beside(key: &[u8]) -> Vec<u8> {
    let slot = slot_of(key);
    let mut names =
        (RandomState::new().hash_one(key) >> 1..).map(|number| [key, format!(":restoring:{number:x}").as_bytes()].concat());
    names.find(|name| slot_of(name) == slot).expect("the numbers reach every slot")
}

/// Whether the server lacks RESTORE, or this format.
fn refuses_payload(reply: &Value) -> bool {
    reply.is_unknown_command() || matches!(reply, Value::Error(error) if error.starts_with("ERR DUMP payload version"))
}

fn judge(reply: &Value) -> Result<Written, Trouble> {
    Ok(match first_error(std::slice::from_ref(reply))? {
        Some(why) if why.starts_with("BUSYKEY") => Written::Kept,
        Some(why) => Written::Refused(why),
        None => Written::Done,
    })
}

/// The first error, fit for a terminal. Fails if it is the state of the server that causes it.
pub(crate) fn first_error(replies: &[Value]) -> Result<Option<String>, Trouble> {
    let Some(Value::Error(error)) = replies.iter().find(|reply| matches!(reply, Value::Error(_))) else { return Ok(None) };
    let text = error.replace(char::is_control, " ");
    match OF_THE_SERVER.iter().any(|beginning| error.starts_with(beginning)) {
        true => Err(format!("The copy is refused, and may be run again: {text}")),
        false => Ok(Some(text)),
    }
}

async fn reply(client: &mut Client) -> Result<Value, Trouble> {
    within(REPLY_TIMEOUT, client.reply()).await.map_err(|error| format!("The copy has failed: {error}. It may be run again."))
}
