//! A second connection to the recorded server: what it tells before and after a recording, and whether it suffers meanwhile.
//!
//! A recording needs only MONITOR, so every command here may be refused. A refusal still shows how long a reply takes.
//! The commands that MONITOR shows end with a mark, by which the recorder leaves them out.

use crate::Trouble;
use crate::client::{Client, Value, within};
use crate::info::Fields;
use crate::traffic::command::{SETTINGS, Words};
use crate::traffic::file::Entry;
use indicatif::HumanBytes;
use std::collections::HashSet;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(250);
/// Looks at the server before the recording.
const BASELINE_LOOKS: usize = 4;
/// So many late replies in a row end the recording, and so does one that is this late.
const LATE_REPLIES_MAX: u32 = 3;
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The main thread is full if it works for this share of so many periods in a row.
const BUSY_SHARE: f64 = 0.9;
const BUSY_PERIODS_MAX: u32 = 12;
/// Most memory that the server may need for lines that the recorder has not read.
const UNREAD_BYTES_MAX: f64 = (64 << 20) as f64;
/// With fewer commands, the server's CPU time is mostly that of being idle.
const COMMANDS_MIN: f64 = 500.0;

pub(super) struct Probe {
    client: Client,
    mark: String,
    /// False after an error, when replies no longer match their commands.
    is_usable: bool,
    /// The shortest round trip before the recording.
    usual_delay: Duration,
    /// The first and the newest look before the recording, and the newest during it.
    first: Option<Load>,
    before: Option<Load>,
    during: Option<Load>,
}

/// What the server has done since its start.
#[derive(Clone, Copy)]
struct Load {
    at: Instant,
    commands: f64,
    cpu_seconds: f64,
    main_thread_seconds: f64,
}

/// What the server tells before the recording.
pub(super) struct Description {
    pub entries: Vec<Entry>,
    pub resp3_addresses: HashSet<Vec<u8>>,
    pub is_clustered: bool,
}

impl Probe {
    pub(super) fn new(client: Client, mark: String) -> Probe {
        Probe { client, mark, is_usable: true, usual_delay: Duration::MAX, first: None, before: None, during: None }
    }

    pub(super) async fn describe(&mut self) -> Result<Description, Trouble> {
        let reply = self.call(&["INFO"]).await?;
        let text = reply.text();
        let info = Fields::of_lines(&text);
        if [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
            return Err("it is a Sentinel; name the node that has the data".to_owned());
        }
        let mut source: Words = vec![crate::traffic::make_and_version(&info).into_bytes()];
        for name in SETTINGS {
            if let Some(value) = self.call(&["CONFIG", "GET", name]).await?.field(name) {
                source.extend([name.as_bytes().to_vec(), value.bytes().to_vec()]);
            }
        }
        let mut entries = vec![Entry::Source(source)];
        for library in self.call(&["FUNCTION", "LIST", "WITHCODE"]).await?.items() {
            if let Some(code) = library.field("library_code") {
                entries.push(Entry::Setup([b"FUNCTION", &b"LOAD"[..], b"REPLACE", code.bytes()].map(<[u8]>::to_vec).into()));
            }
        }
        let clients = self.call(&["CLIENT", "LIST"]).await?;
        let clients = clients.text();
        let speakers = clients.lines().map(Fields::of_words).filter(|client| client.text("resp") == "3");
        let resp3_addresses = speakers.map(|client| client.text("addr").as_bytes().to_vec()).collect();
        Ok(Description { entries, resp3_addresses, is_clustered: info.is("cluster_enabled") })
    }

    /// Watches the server for a moment without MONITOR.
    pub(super) async fn take_baseline(&mut self) -> Result<(), Trouble> {
        for look in 0..BASELINE_LOOKS {
            if look > 0 {
                tokio::time::sleep(PERIOD).await;
            }
            let (delay, load) = self.look().await?;
            self.usual_delay = self.usual_delay.min(delay);
            self.first = self.first.or(load);
            self.before = load;
        }
        Ok(())
    }

    /// Returns when the server suffers, and says how. `monitor_id`: the CLIENT ID of the recorder's connection.
    pub(super) async fn watch(&mut self, max_delay: Duration, monitor_id: Option<i64>) -> String {
        let mut late_replies = 0;
        let mut busy_periods = 0;
        loop {
            tokio::time::sleep(PERIOD).await;
            let (delay, load) = match self.look().await {
                Ok(seen) => seen,
                Err(why) => return format!("the server does not answer: {why}"),
            };
            late_replies = if delay.saturating_sub(self.usual_delay) > max_delay { late_replies + 1 } else { 0 };
            if late_replies == LATE_REPLIES_MAX {
                return format!("the server's replies take {delay:.0?}, and took {:.0?} before", self.usual_delay);
            }
            let is_busy = self.during.zip(load).is_some_and(|(from, to)| {
                to.main_thread_seconds - from.main_thread_seconds > BUSY_SHARE * (to.at - from.at).as_secs_f64()
            });
            self.during = load.or(self.during);
            busy_periods = if is_busy { busy_periods + 1 } else { 0 };
            if busy_periods == BUSY_PERIODS_MAX {
                return "the server's main thread has no time left".to_owned();
            }
            if let Some(id) = monitor_id
                && let Ok(reply) = self.call(&["CLIENT", "LIST", "ID", &id.to_string()]).await
                && let unread = Fields::of_words(&reply.text()).amount("omem")
                && unread > UNREAD_BYTES_MAX
            {
                return format!("the server holds {} of lines that the recorder has not read", HumanBytes(unread as u64));
            }
        }
    }

    /// The time of a round trip, and the server's load if it tells that.
    async fn look(&mut self) -> Result<(Duration, Option<Load>), Trouble> {
        let mark = self.mark.clone();
        let sent = Instant::now();
        let reply = self.call(&["INFO", "cpu", "stats", &mark]).await?;
        let at = Instant::now();
        let text = reply.text();
        let info = Fields::of_lines(&text);
        let load = info.number("total_commands_processed").map(|commands| Load {
            at,
            commands,
            cpu_seconds: info.amount("used_cpu_sys") + info.amount("used_cpu_user"),
            main_thread_seconds: info.amount("used_cpu_sys_main_thread") + info.amount("used_cpu_user_main_thread"),
        });
        Ok((at - sent, load))
    }

    /// A sentence on what the recording has cost the server, if it has told its load.
    pub(super) fn cost(&self) -> Option<String> {
        let [before, during] = [(self.first?, self.before?), (self.before?, self.during?)].map(|(from, to)| {
            let cpu_seconds = to.cpu_seconds - from.cpu_seconds;
            let commands = to.commands - from.commands;
            let each = if commands < COMMANDS_MIN {
                String::new()
            } else {
                format!(" ({:.1} µs a command)", 1e6 * cpu_seconds / commands)
            };
            format!("{:.0} % of a CPU{each}", 100.0 * cpu_seconds / (to.at - from.at).as_secs_f64())
        });
        Some(format!("The server used {during} meanwhile, and {before} just before."))
    }

    /// The texts of those of these scripts that the server shows. Valkey and kvcore do, and Redis does not.
    pub(super) async fn scripts(&mut self, hashes: &HashSet<Vec<u8>>) -> Vec<Vec<u8>> {
        let mut texts = Vec::new();
        for hash in hashes {
            match self.call(&[&b"SCRIPT"[..], b"SHOW", hash]).await {
                Ok(Value::Bytes(text)) => texts.push(text),
                Ok(Value::Error(error)) if error.starts_with("NOSCRIPT") => {}
                _ => break,
            }
        }
        texts
    }

    /// Takes a new connection if a call has failed or was given up on this one.
    pub(super) async fn renew(&mut self, connect: impl Future<Output = Result<Client, Trouble>>) {
        if !self.is_usable
            && let Ok(client) = connect.await
        {
            self.client = client;
            self.is_usable = true;
        }
    }

    async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value, Trouble> {
        if !std::mem::replace(&mut self.is_usable, false) {
            return Err("the connection is lost".to_owned());
        }
        let reply = within(SILENCE_MAX, self.client.call(words)).await.map_err(|error| error.to_string())?;
        self.is_usable = true;
        Ok(reply)
    }
}
