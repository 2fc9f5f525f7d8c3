//! Copies keys from a scratch node by DUMP and RESTORE, with their expiries: into another scratch node, or into the user's primaries.

use crate::Trouble;
use crate::discovery::Layout;
use crate::report::Progress;
use crate::scratch::Scratch;
use crate::source::Source;
use kvops::address::Endpoint;
use kvops::client::{Client, Value, within};
use kvops::compare::slot_of;
use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

/// A large value takes its time.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Payloads that are held at once, unless one is longer.
const BATCH_BYTES_MAX: usize = 4 << 20;
const REDIRECTS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Counts {
    pub copied: u64,
    /// Keys that the target had already, and has kept.
    pub kept: u64,
}

/// Which keys are copied.
pub(crate) struct Selection<'a> {
    pub pattern: &'a str,
    pub slots: Range<usize>,
    /// The slots in which a key that the target has is overwritten.
    pub replaced: &'a [Range<usize>],
}

pub(crate) enum Target<'a> {
    Scratch(&'a mut Scratch),
    Live { source: &'a Source, layout: Layout, clients: HashMap<(Endpoint, u32), Client> },
}

/// A RESTORE, whose second word is the key.
type Restore = Vec<Vec<u8>>;

pub(crate) async fn copy(from: &mut Scratch, target: &mut Target<'_>, selection: &Selection<'_>) -> Result<Counts, Trouble> {
    let databases = from.databases().await?;
    let mut progress = Progress::of_keys("Copying", databases.iter().map(|(_, keys)| keys).sum());
    let mut counts = Counts::default();
    for (database, _) in databases {
        from.select(database).await?;
        let mut cursor = Some("0".to_owned());
        while let Some(mut keys) = from.scan(&mut cursor, selection.pattern).await? {
            progress.add(keys.len() as u64);
            keys.retain(|key| selection.slots.contains(&slot_of(key)));
            let mut keys = &keys[..];
            while !keys.is_empty() {
                let restores = dump(from, &mut keys, selection).await?;
                for (restore, reply) in restores.iter().zip(target.send(database, &restores).await?) {
                    match reply {
                        Value::Error(error) if error.starts_with("BUSYKEY") => counts.kept += 1,
                        Value::Error(error) => {
                            let key = restore[1].escape_ascii();
                            return Err(format!(
                                "After {} keys, the key \"{key}\" is refused: {}",
                                counts.copied,
                                error.escape_debug()
                            ));
                        }
                        _ => counts.copied += 1,
                    }
                }
            }
        }
    }
    Ok(counts)
}

/// Takes keys from the front until a batch is full.
async fn dump(from: &mut Scratch, keys: &mut &[Vec<u8>], selection: &Selection<'_>) -> Result<Vec<Restore>, Trouble> {
    let mut restores = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES_MAX
        && let Some(key) = keys.split_off_first()
    {
        from.client().queue(&[&b"DUMP"[..], key]);
        from.client().queue(&[&b"PEXPIRETIME"[..], key]);
        // A key may expire between the two.
        if let (Value::Bytes(payload), Value::Integer(expiry @ -1..)) = (from.reply().await?, from.reply().await?) {
            bytes += payload.len();
            let mut words =
                vec![b"RESTORE".to_vec(), key.clone(), expiry.max(0).to_string().into_bytes(), payload, b"ABSTTL".to_vec()];
            if selection.replaced.iter().any(|slots| slots.contains(&slot_of(key))) {
                words.push(b"REPLACE".to_vec());
            }
            restores.push(words);
        }
    }
    Ok(restores)
}

impl Target<'_> {
    /// The replies, in the order of the commands.
    async fn send(&mut self, database: u32, restores: &[Restore]) -> Result<Vec<Value>, Trouble> {
        let mut homes = Vec::new();
        for restore in restores {
            let home = self.home_of(&restore[1])?;
            self.client(home.as_ref(), database).await?.queue(restore);
            homes.push(home);
        }
        let mut replies = Vec::new();
        for home in &homes {
            replies.push(reply(self.client(home.as_ref(), database).await?).await?);
        }
        for ((reply, restore), home) in replies.iter_mut().zip(restores).zip(homes) {
            if let Some(home) = home {
                self.follow_redirects(home, database, restore, reply).await?;
            }
        }
        Ok(replies)
    }

    async fn follow_redirects(
        &mut self,
        mut home: Endpoint,
        database: u32,
        restore: &Restore,
        last: &mut Value,
    ) -> Result<(), Trouble> {
        for _ in 0..REDIRECTS_MAX {
            let Value::Error(error) = &*last else { break };
            let ["MOVED" | "ASK", _, address] = error.split(' ').collect::<Vec<_>>()[..] else { break };
            let Some(next) = address.rsplit_once(':').and_then(|(host, port)| home.neighbour(host, port)) else { break };
            let is_asking = error.starts_with("ASK");
            home = next;
            let client = self.client(Some(&home), database).await?;
            if is_asking {
                client.queue(&["ASKING"]);
                reply(client).await?;
            }
            client.queue(restore);
            *last = reply(client).await?;
        }
        Ok(())
    }

    /// `None`: the scratch node.
    fn home_of(&self, key: &[u8]) -> Result<Option<Endpoint>, Trouble> {
        let Target::Live { layout, .. } = self else { return Ok(None) };
        let slot = slot_of(key);
        let owner =
            layout.values().find(|primary| primary.node_id.is_none() || primary.slots.iter().any(|slots| slots.contains(&slot)));
        Ok(Some(owner.ok_or_else(|| format!("No node of the cluster has slot {slot}."))?.endpoint.clone()))
    }

    /// One that has selected the database.
    async fn client(&mut self, home: Option<&Endpoint>, database: u32) -> Result<&mut Client, Trouble> {
        let (source, clients, home) = match (self, home) {
            (Target::Scratch(scratch), _) => {
                scratch.select(database).await?;
                return Ok(scratch.client());
            }
            (Target::Live { source, clients, .. }, Some(home)) => (source, clients, home),
            (Target::Live { .. }, None) => unreachable!("a key of a live target has a home"),
        };
        let key = (home.clone(), database);
        if !clients.contains_key(&key) {
            let fault = |why| format!("{home}: {why}.");
            let mut client = source.connect(home).await.map_err(fault)?;
            if database != 0 {
                crate::source::ask(&mut client, &["SELECT", &database.to_string()]).await.map_err(fault)?;
            }
            clients.insert(key.clone(), client);
        }
        Ok(clients.get_mut(&key).expect("inserted above"))
    }
}

async fn reply(client: &mut Client) -> Result<Value, Trouble> {
    within(RESTORE_TIMEOUT, client.reply()).await.map_err(|error| format!("The copy has failed: {error}. It may be run again."))
}
