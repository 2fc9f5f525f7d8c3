//! `--deletions`: finds the flushes and the seconds with many deleted keys, by reading the logs.
//!
//! Keys that expire, are evicted or leave with their slot are deleted in the stream too.

use crate::Trouble;
use crate::catalog::{Catalog, Object};
use crate::commands::{Command, Commands};
use crate::object::{Content, Kind};
use crate::report::{self, Progress};
use crate::store::Store;
use futures_util::StreamExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How much of a key is shown.
const EXAMPLE_BYTES_MAX: usize = 60;

enum Removal {
    Flush(String),
    Keys { count: u64, example: Vec<u8> },
}

/// What all shards have removed in one second.
#[derive(Default)]
struct Second {
    flushes: BTreeSet<String>,
    keys: u64,
    example: Vec<u8>,
}

/// Reads one shard's logs in their order.
#[derive(Default)]
struct Reader {
    /// `None`: it is not known where a command begins.
    commands: Option<Commands>,
    /// The selected database, once a SELECT has been read.
    database: Option<String>,
    /// Removals whose second is not known yet, each with the offset after it.
    undated: VecDeque<(u64, Removal)>,
    last_moment: i64,
}

/// `keys_min`: the fewest keys in a second that are shown. `since`: the first moment of interest.
pub(crate) async fn show(store: &Store, catalog: &Catalog, keys_min: u64, since: i64) -> Result<(), Trouble> {
    let shards: Vec<Vec<&Object>> = catalog.shards().into_iter().map(|shard| logs_since(catalog, shard, since)).collect();
    let mut progress = Progress::of_bytes("Reading", shards.iter().flatten().map(|log| log.bytes).sum());
    let mut seconds = BTreeMap::new();
    for logs in &shards {
        let mut reader = Reader::default();
        let mut contents = store.get_all(logs);
        while let Some((log, content)) = contents.next().await {
            match content {
                Ok(content) => reader.read(log, &content, &mut seconds)?,
                Err(trouble) => report::say(&format!("{trouble} Its commands are left out.")),
            }
            progress.add(log.bytes);
        }
        reader.date(u64::MAX, reader.last_moment, &mut seconds);
    }
    drop(progress);
    let lines = lines(seconds, keys_min);
    if lines.is_empty() {
        report::print(&format!("There is no flush, and no second with {keys_min} deleted keys."));
    }
    for line in lines {
        report::print(&line);
    }
    Ok(())
}

fn logs_since<'a>(catalog: &'a Catalog, shard: &str, since: i64) -> Vec<&'a Object> {
    let logs: Vec<_> = catalog.runs(shard).into_iter().flat_map(|run| run.logs).collect();
    let old = logs.iter().rposition(|(span, _)| span.last > 0 && span.last < since).unwrap_or(0);
    logs[old..].iter().map(|(_, log)| *log).collect()
}

/// Deletions in seconds that follow each other make one line.
fn lines(seconds: BTreeMap<i64, Second>, keys_min: u64) -> Vec<String> {
    let mut lines = Vec::new();
    let mut seconds = seconds.into_iter().peekable();
    while let Some((first, mut removed)) = seconds.next() {
        lines.extend(removed.flushes.iter().map(|flush| format!("{}  {flush}", report::time(first))));
        let mut last = first;
        let mut latest = removed.keys;
        // A burst begins and ends within a second, which may have few of its keys.
        while let Some((second, next)) = seconds.next_if(|(second, next)| {
            *second == last + 1 && next.flushes.is_empty() && latest > 0 && latest + next.keys >= keys_min
        }) {
            last = second;
            latest = next.keys;
            removed.keys += next.keys;
        }
        if removed.keys >= keys_min.max(1) {
            let lasting = if last > first { format!(" in {} seconds", last - first + 1) } else { String::new() };
            lines.push(format!(
                "{}  {} keys deleted{lasting}, such as \"{}\"",
                report::time(first),
                removed.keys,
                removed.example.escape_ascii()
            ));
        }
    }
    lines
}

impl Reader {
    fn read(&mut self, log: &Object, content: &Content, seconds: &mut BTreeMap<i64, Second>) -> Result<(), Trouble> {
        let Kind::Log(span) = log.name.kind else { return Ok(()) };
        let header = &content.header;
        if header.boundary.is_some() || self.commands.as_ref().is_some_and(|commands| commands.end() < span.from) {
            self.date(u64::MAX, self.last_moment, seconds);
            self.commands = None;
            self.database = None;
        }
        if self.commands.is_none() {
            let floor = (span.first > 0).then_some(header.floor);
            let mut boundaries = header.boundary.into_iter().chain(floor).chain(header.marks.iter().map(|mark| mark.end));
            self.commands = boundaries.find(|offset| (span.from..=span.to).contains(offset)).map(Commands::starting_at);
        }
        if let Some(commands) = &mut self.commands {
            let piece = content.payload().get((commands.end() - span.from) as usize..).unwrap_or_default();
            commands.read(piece, |command| {
                if command.is("select") {
                    self.database = command.arguments().next().map(|number| number.escape_ascii().to_string());
                }
                self.undated.extend(removal(command, self.database.as_deref()).map(|removal| (command.end, removal)));
                Ok(())
            })?;
        }
        if span.first > 0 {
            self.date(header.floor, span.first - 1, seconds);
            for mark in &header.marks {
                self.date(mark.end, mark.second, seconds);
            }
            self.last_moment = span.last;
        }
        Ok(())
    }

    /// The removals up to `end` were in this second.
    fn date(&mut self, end: u64, second: i64, seconds: &mut BTreeMap<i64, Second>) {
        let count = self.undated.partition_point(|(offset, _)| *offset <= end);
        for (_, removal) in self.undated.drain(..count) {
            let removed = seconds.entry(second).or_default();
            match removal {
                Removal::Flush(what) => drop(removed.flushes.insert(what)),
                Removal::Keys { count, example } => {
                    if removed.keys == 0 {
                        removed.example = example;
                    }
                    removed.keys += count;
                }
            }
        }
    }
}

fn removal(command: &Command<'_>, database: Option<&str>) -> Option<Removal> {
    if command.is("flushall") {
        return Some(Removal::Flush("FLUSHALL".to_owned()));
    }
    if command.is("flushdb") {
        return Some(Removal::Flush(database.map_or("FLUSHDB".to_owned(), |number| format!("FLUSHDB of database {number}"))));
    }
    let key = command.arguments().next().filter(|_| command.is("del") || command.is("unlink"))?;
    Some(Removal::Keys { count: command.arguments().len() as u64, example: key[..key.len().min(EXAMPLE_BYTES_MAX)].to_vec() })
}
