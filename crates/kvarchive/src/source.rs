//! Connections to the user's servers: logging in, and a primary's report of its history and times.

use crate::object::{Mark, is_id};
use crate::{MakeTls, Options, Trouble, report};
use kvops::address::{Address, Endpoint};
use kvops::client::{Client, Stream, Value, within};
use kvops::compare::TlsFiles;
use kvops::info::Fields;
use kvshard::codec::rdb::VALKEY_READ;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio_rustls::rustls::ClientConfig;

/// For connecting, and for a reply that takes a server no work.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);
/// A primary sends a line or a PING within `repl-ping-replica-period`, 10 seconds by default.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(60);
const LINE_BYTES_MAX: u64 = 1024;

pub(crate) type Raw = BufReader<Box<dyn Stream>>;

/// How the servers are reached.
pub(crate) struct Source {
    /// The addresses that the user has named.
    pub seeds: Vec<Address>,
    /// `REDISCLI_AUTH`: the password where an address has none, and for the nodes that the named ones point to.
    password: Option<Vec<u8>>,
    tls: Option<Tls>,
    pub group: Option<String>,
}

/// The files are read for each connection, as certificates are renewed in place.
struct Tls {
    make: MakeTls,
    authorities: PathBuf,
    identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    fn load(&self) -> Result<Arc<ClientConfig>, Trouble> {
        let identity = self.identity.as_ref().map(|(chain, key)| (chain.as_path(), key.as_path()));
        (self.make)(&TlsFiles { authorities: &self.authorities, identity })
    }
}

impl Source {
    pub(crate) fn new(addresses: &[String], options: &Options, make: MakeTls) -> Result<Source, Trouble> {
        let seeds = addresses.iter().map(|text| Address::parse(text).map_err(|why| format!("An address {why}.")));
        let mut seeds = seeds.collect::<Result<Vec<_>, _>>()?;
        let mut tls = None;
        if seeds.iter().any(|seed| seed.has_tls) {
            let authorities = options.archive_ca_cert_file.clone().ok_or("rediss:// needs --archive-ca-cert-file.")?;
            let identity = options.archive_cert_file.clone().zip(options.archive_key_file.clone());
            tls.insert(Tls { make, authorities, identity }).load()?;
        }
        let password = std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
        // As for redis-cli, one word before the @ is the password.
        for seed in seeds.iter_mut().filter(|seed| seed.password.is_none() && password.is_none()) {
            seed.password = seed.user.take();
        }
        Ok(Source { seeds, password, tls, group: options.group.clone() })
    }

    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Client, Trouble> {
        let tls = self.tls.as_ref().map(Tls::load).transpose()?;
        let connected = Client::connect(endpoint, tls.as_ref(), TIMEOUT).await;
        let mut client = connected.map_err(|error| format!("cannot connect: {error}"))?;
        let named = self.seeds.iter().find(|seed| seed.endpoint == *endpoint);
        let first = self.seeds.first();
        let password = named
            .and_then(|seed| seed.password.as_ref())
            .or(self.password.as_ref())
            .or(first.and_then(|seed| seed.password.as_ref()));
        if let Some(password) = password {
            let user = named.or(first).and_then(|seed| seed.user.as_deref());
            let words: Vec<&[u8]> = [&b"AUTH"[..]].into_iter().chain(user).chain([&password[..]]).collect();
            match within(TIMEOUT, client.call(&words)).await.map_err(|error| error.to_string())? {
                Value::Error(error) if error.contains("without any password configured") => {}
                // The server's text may quote the password.
                Value::Error(_) => return Err("it refuses the user or the password".to_owned()),
                _ => {}
            }
        }
        Ok(client)
    }

    /// A connection that the node knows as an archiver's.
    pub(crate) async fn introduce(&self, endpoint: &Endpoint) -> Result<Client, Trouble> {
        let mut client = self.connect(endpoint).await?;
        let group = self.group.as_ref().map(|name| format!("group={name}"));
        let mut words = vec!["REPLCONF", "capa", "archiver", "capa", "eof", "capa", "psync2", "capa", "any-dialect"];
        words.extend(group.iter().flat_map(|group| ["capa", group]));
        ask(&mut client, &words).await?;
        // Valkey sends its newer types only to those who name a version. Redis knows no such option.
        if ask(&mut client, &["INFO", "server"]).await?.text().contains("server_name:valkey") {
            let _before_8 = ask(&mut client, &["REPLCONF", "version", VALKEY_READ]).await;
        }
        Ok(client)
    }
}

/// The reply to a command that must not fail.
pub(crate) async fn ask(client: &mut Client, words: &[&str]) -> Result<Value, Trouble> {
    match within(TIMEOUT, client.call(words)).await.map_err(|error| error.to_string())? {
        Value::Error(error) => Err(format!("it answers {} with {}", words[0], error.escape_debug())),
        reply => Ok(reply),
    }
}

/// The next line that is not empty. Empty ones keep a connection alive.
pub(crate) async fn line(stream: &mut Raw) -> Result<String, Trouble> {
    loop {
        let mut line = Vec::new();
        let read = within(SILENCE_MAX, (&mut *stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line)).await;
        if read.map_err(|error| error.to_string())? == 0 {
            return Err("it has closed the connection".to_owned());
        }
        if !line.trim_ascii().is_empty() {
            return Ok(line.trim_ascii().escape_ascii().to_string());
        }
    }
}

/// A primary's reply to `REPLCONF TIMELINE`, or as much of that as the `INFO` of Redis and Valkey has.
pub(crate) struct Report {
    pub id: String,
    /// The id before it, and the offset up to which the stream is that id's.
    pub parent: Option<(String, u64)>,
    pub offset: u64,
    /// The node's time, or without a timeline the archiver's, in Unix seconds.
    pub second: i64,
    /// `None`: the node does not commit by majority.
    pub commit: Option<u64>,
    pub period: Option<Period>,
    pub backlog: Backlog,
}

/// From where a primary can send its stream.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backlog {
    /// It has a timeline, and says where it continues.
    Any,
    /// If it is asked for an earlier offset, it sends a snapshot.
    From(u64),
    /// It begins one, and a new history, when somebody asks for a snapshot.
    Absent,
}

/// The stream's positions at the moments from `first` to `last`; see [`Header`](crate::object::Header).
pub(crate) struct Period {
    pub first: i64,
    pub last: i64,
    pub floor: u64,
    pub marks: Vec<Mark>,
}

impl Period {
    /// The position at the last moment.
    pub(crate) fn end(&self) -> u64 {
        self.marks.last().map_or(self.floor, |mark| mark.end)
    }

    /// Without the moments whose positions are before `offset`. `None`: all are.
    pub(crate) fn beyond(mut self, offset: u64) -> Option<Period> {
        if self.floor < offset {
            let at = self.marks.iter().position(|mark| mark.end >= offset)?;
            self.first = self.marks[at].second + 1;
            self.floor = self.marks[at].end;
            self.marks.drain(..=at);
        }
        Some(self)
    }
}

impl Report {
    /// `first`: the first moment that is wanted.
    pub(crate) async fn fetch(client: &mut Client, first: i64) -> Result<Report, Trouble> {
        match ask(client, &["REPLCONF", "TIMELINE", &first.to_string()]).await {
            Ok(reply) => Report::parse(&reply).ok_or_else(|| "its reply to REPLCONF TIMELINE is malformed".to_owned()),
            Err(why) if why.contains("Unrecognized") => Report::of_info(client).await,
            Err(why) => Err(why),
        }
    }

    /// For a primary without a timeline.
    pub(crate) async fn of_info(client: &mut Client) -> Result<Report, Trouble> {
        let reply = ask(client, &["INFO", "replication"]).await?;
        let text = reply.text();
        let info = Fields::of_lines(&text);
        let id = info.text("master_replid");
        let offset = info.text("master_repl_offset").parse().ok().filter(|_| is_id(id) && info.text("role") == "master");
        // These offsets count from 1.
        let before = |name| info.text(name).parse::<u64>().ok()?.checked_sub(1);
        let parent = Some(info.text("master_replid2").to_owned()).filter(|parent| is_id(parent));
        Ok(Report {
            id: id.to_owned(),
            parent: parent.zip(before("second_repl_offset")),
            offset: offset.ok_or("it is no primary")?,
            second: report::now(),
            commit: None,
            period: None,
            backlog: before("repl_backlog_first_byte_offset")
                .filter(|_| info.is("repl_backlog_active"))
                .map_or(Backlog::Absent, Backlog::From),
        })
    }

    fn parse(reply: &Value) -> Option<Report> {
        let [id, parent, numbers @ ..] = reply.items() else { return None };
        let numbers: Vec<i64> = numbers.iter().map(|number| number.text().parse().ok()).collect::<Option<_>>()?;
        let [fork, offset, second, commit, ref times @ ..] = numbers[..] else { return None };
        let period = match *times {
            [first, last, floor, ref marks @ ..] if 0 < first && first <= last => {
                let marks =
                    marks.as_chunks::<2>().0.iter().map(|mark| Some(Mark { second: mark[0], end: mark[1].try_into().ok()? }));
                Some(Period { first, last, floor: floor.try_into().ok()?, marks: marks.collect::<Option<_>>()? })
            }
            _ => None,
        };
        (is_id(&id.text()) && is_id(&parent.text())).then_some(Report {
            id: id.text().into_owned(),
            parent: u64::try_from(fork).ok().map(|fork| (parent.text().into_owned(), fork)),
            offset: offset.try_into().ok()?,
            second,
            commit: commit.try_into().ok(),
            period,
            backlog: Backlog::Any,
        })
    }
}
