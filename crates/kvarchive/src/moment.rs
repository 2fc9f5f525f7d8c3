//! What `--to` names, and the objects that hold its data.

use crate::Trouble;
use crate::catalog::{Catalog, Object, Plan};
use crate::object::{Header, MAIN_SHARD};
use crate::report::time;
use crate::store::Store;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// So many digits of a replication id name its history in a [`Position`].
const HISTORY_DIGITS: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Moment {
    Latest,
    /// The shards that have a position are cut there, and all others when the second began. In Unix time.
    At {
        second: i64,
        positions: Vec<Position>,
    },
}

/// A place in one shard's stream.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    /// The beginning of the replication id.
    pub history: String,
    pub offset: u64,
}

impl Position {
    pub(crate) fn new(id: &str, offset: u64) -> Position {
        Position { history: id.chars().take(HISTORY_DIGITS).collect(), offset }
    }

    fn parse(text: &str) -> Option<Position> {
        let (history, offset) = text.split_once(':').filter(|(history, _)| history.len() >= HISTORY_DIGITS)?;
        Some(Position { history: history.to_owned(), offset: offset.parse().ok()? })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.history, self.offset)
    }
}

impl Moment {
    pub(crate) fn parse(text: &str) -> Result<Moment, String> {
        if text.eq_ignore_ascii_case("latest") {
            return Ok(Moment::Latest);
        }
        let (when, positions) = text.trim().rsplit_once('@').filter(|(when, _)| !when.is_empty()).unwrap_or((text, ""));
        let positions = positions.split_terminator(',').map(Position::parse).collect::<Option<_>>();
        let positions = positions.ok_or("copy a position whole, as --deletions prints it")?;
        let second = crate::time::parse(when)?;
        Ok(Moment::At { second, positions })
    }
}

/// As `--to` takes it: one word, which a shell leaves alone.
impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Moment::At { second, positions } = self else { return out.write_str("latest") };
        out.write_str(&time(*second))?;
        for (index, position) in positions.iter().enumerate() {
            write!(out, "{}{position}", if index == 0 { '@' } else { ',' })?;
        }
        Ok(())
    }
}

/// The data of one moment.
pub(crate) struct State<'a> {
    /// For the user.
    pub when: String,
    /// In Unix time.
    pub second: i64,
    /// For each shard: its objects, and the slots that it had.
    pub shards: Vec<(Plan<'a>, Vec<Range<usize>>)>,
}

/// Where a moment ends one shard's stream, and the log that says so.
struct Cut<'a> {
    log: &'a Object,
    header: Header,
    offset: u64,
}

/// Fails with the reason, and with the nearest moments, if the archive lacks a part of the data.
pub(crate) async fn state<'a>(store: &Store, catalog: &'a Catalog, moment: &Moment) -> Result<State<'a>, Trouble> {
    match moment {
        Moment::At { second, positions } => state_at(store, catalog, *second, positions).await,
        Moment::Latest => latest_state(store, catalog).await,
    }
}

async fn state_at<'a>(store: &Store, catalog: &'a Catalog, second: i64, positions: &[Position]) -> Result<State<'a>, Trouble> {
    let is_unknown = |position: &&Position| catalog.shards().iter().all(|shard| catalog.log_with(shard, position).is_none());
    if let Some(position) = positions.iter().find(is_unknown) {
        return Err(format!("The archive has no position {}.", position.to_string().escape_debug()));
    }
    let mut shards = Vec::new();
    let mut found = BTreeSet::new();
    let mut needed = BTreeSet::new();
    for shard in catalog.shards() {
        let exact = positions.iter().find_map(|position| Some((catalog.log_with(shard, position)?, position.offset)));
        let cut = match exact {
            Some((log, offset)) => Some(Cut { log, header: store.get(&log.name).await?.header, offset }),
            None => cut_at(store, catalog, shard, second, positions).await?,
        };
        let Some(Cut { log, header, offset }) = cut else { continue };
        needed.extend(header.shards.iter().cloned().chain((shard == MAIN_SHARD).then(|| shard.to_owned())));
        let plan = match exact {
            Some(_) => catalog.plan_from(&log.name.id, offset, |start| start.offset <= offset),
            None => catalog.plan(&log.name.id, offset, second),
        };
        if let Some(plan) = plan {
            found.insert(shard.to_owned());
            shards.push((plan, header.slots));
        }
    }
    let any = || catalog.shards().into_iter().max_by_key(|shard| catalog.newest(shard).map(|(last, _)| last));
    match needed.difference(&found).next().map(String::as_str).or_else(|| any().filter(|_| found.is_empty())) {
        Some(lacking) => Err(refusal(catalog, lacking, second)),
        None => Ok(State { when: Moment::At { second, positions: positions.to_vec() }.to_string(), second, shards }),
    }
}

/// Fails if the primary's clock has shown the second twice, with other data. `positions`: those of other shards.
async fn cut_at<'a>(
    store: &Store,
    catalog: &'a Catalog,
    shard: &str,
    second: i64,
    positions: &[Position],
) -> Result<Option<Cut<'a>>, Trouble> {
    let mut cuts = Vec::new();
    for log in catalog.logs_at(shard, second) {
        let header = store.get(&log.name).await?.header;
        cuts.push(Cut { log, offset: header.offset_at(second), header });
    }
    // A primary that returns tells the moments of its earlier turn again.
    let written = |cut: &Cut<'a>| (catalog.writer_of(&cut.log.name.id, cut.offset), cut.offset);
    let mut seen = BTreeSet::new();
    cuts.retain(|cut| seen.insert(written(cut)));
    if cuts.len() > 1 {
        let exact = |cut: &Cut<'a>| [positions, &[Position::new(written(cut).0, cut.offset)]].concat();
        let choices = Vec::from_iter(cuts.iter().map(|cut| Moment::At { second, positions: exact(cut) }.to_string()));
        return Err(format!(
            "A clock was stepped, so {} has been more than once. Give --to {}.",
            time(second),
            choices.join(" or ")
        ));
    }
    Ok(cuts.pop())
}

/// In a cluster that is the last moment of all shards: a key that moves may be at neither shard's end.
async fn latest_state<'a>(store: &Store, catalog: &'a Catalog) -> Result<State<'a>, Trouble> {
    match &last_logs(store, catalog).await?[..] {
        [(_, log)] if log.name.shard == MAIN_SHARD => ends(store, catalog).await,
        logs => state_at(store, catalog, logs.iter().map(|(last, _)| *last).min().unwrap_or(0), &[]).await,
    }
}

/// All of each shard's newest stream, also the writes of its last, unfinished second.
pub(crate) async fn ends<'a>(store: &Store, catalog: &'a Catalog) -> Result<State<'a>, Trouble> {
    let mut shards = Vec::new();
    let mut second = i64::MAX;
    for (last, log) in last_logs(store, catalog).await? {
        let header = store.get(&log.name).await?.header;
        let plan = catalog.plan(&log.name.id, header.settled, last).ok_or_else(|| refusal(catalog, &log.name.shard, last))?;
        shards.push((plan, header.slots));
        second = second.min(last);
    }
    Ok(State { when: format!("the archive's end, just after {}", time(second)), second, shards })
}

/// Those of the shards that the server had at the end, each with its last moment.
async fn last_logs<'a>(store: &Store, catalog: &'a Catalog) -> Result<Vec<(i64, &'a Object)>, Trouble> {
    let newest = catalog.shards().into_iter().filter_map(|shard| catalog.newest(shard)).max_by_key(|(last, _)| *last);
    let (last, log) = newest.ok_or("The archive has no restore point yet.")?;
    let shards = store.get(&log.name).await?.header.shards;
    if shards.is_empty() {
        return Ok(vec![(last, log)]);
    }
    shards.iter().map(|shard| catalog.newest(shard).ok_or_else(|| refusal(catalog, shard, last))).collect()
}

fn refusal(catalog: &Catalog, shard: &str, moment: i64) -> Trouble {
    let windows = catalog.windows(shard);
    let before = windows.iter().map(|window| *window.end()).filter(|last| *last < moment).max();
    let after = windows.iter().map(|window| *window.start()).filter(|first| *first > moment).min();
    let why = match (before.map(time), after.map(time)) {
        (Some(before), Some(after)) => {
            format!("it is in a gap, or a step of the clock has skipped it. The nearest restore points are {before} and {after}")
        }
        (None, Some(first)) => format!("it is before the first restore point, {first}"),
        (Some(last), None) if !catalog.logs_at(shard, moment).is_empty() => {
            format!("it is behind a gap. The last restore point is {last}")
        }
        (Some(last), None) => format!("it is after the last restore point, {last}"),
        (None, None) => "the archive has no snapshot together with the writes that follow it".to_owned(),
    };
    let of_shard = if shard == MAIN_SHARD { String::new() } else { format!(" for shard {shard}") };
    format!("{} cannot be restored{of_shard}: {why}.", time(moment))
}
