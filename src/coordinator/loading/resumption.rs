//! Where in its replication stream, and as which member of its group, a starting node goes on.

use super::aof::AofLocation;
use super::{LoadError, fatal};
use crate::core::shared::Node;
use crate::exchange::peers::Resumption;
use crate::exchange::peers::ToPeers;
use crate::exchange::replication::Mode;
use crate::observe::log;
use crate::persistence::checkpoint::Latest;
use crate::persistence::digests::{self, BaseDigest};
use crate::persistence::disk::FileLayer;
use crate::persistence::membership::{DirLock, are_own_files, remove};
use crate::persistence::position::{self, LogEnd, PositionRecord};
use crate::persistence::recovery::Contents;
use crate::wait;
use kvconfig::Config;
use kvreplication::history::Offset;
use kvreplication::majority::saved::{FILE_NAME, Retention, Saved};
use std::path::Path;
use std::time::Duration;

/// How long a start waits for a connection to the primary.
const PROBE: Duration = Duration::from_secs(1);

/// Locks a member's directory, and reads its `majority.conf`. Call this before any file is changed.
pub(super) fn claim_directory(disk: &mut impl FileLayer, node: &Node, config: &Config) -> Result<Option<Saved>, LoadError> {
    const ADVICE: &str = "Each node with replication-commit majority needs a dir of its own";
    let is_member = config.commits_by_majority();
    let file = std::fs::read(FILE_NAME).ok();
    let saved = file.as_deref().and_then(Saved::parse);
    let is_own = saved.as_ref().is_none_or(|saved| are_own_files(config, &saved.files));
    if !is_member && (file.is_none() || !is_own) {
        return Ok(None);
    }
    // Another node keeps the lock only while it looks at the file.
    let passing = DirLock::default();
    let lock = if is_member { &node.replication.dir_lock } else { &passing };
    if !lock.take() {
        let would_harm = if is_member { config.keeps_data() } else { config.appendonly };
        return if would_harm {
            fatal(format!("Fatal error: a member of a group runs in this directory. {ADVICE}"))
        } else {
            Ok(None)
        };
    }
    if let Some(Saved { files, .. }) = saved.as_ref().filter(|_| !is_own && config.keeps_data()) {
        return fatal(format!(
            "Fatal error: {FILE_NAME} belongs to the node whose data is in {files}. {ADVICE}. If you have renamed the files, remove {FILE_NAME}"
        ));
    }
    if is_member && file.is_some() && saved.is_none() {
        log::warning(&format!("{FILE_NAME} is damaged. This node joins its group as a new one."));
    }
    let saved = saved.filter(|saved| is_member && is_own && saved.status.has_group());
    if file.is_some() && saved.is_none() && is_own {
        remove(disk);
    }
    Ok(saved)
}

/// A member starts as a replica, so that its data does not change until it is elected.
pub(super) fn membership(disk: &mut impl FileLayer, node: &Node, saved: Option<Saved>, has_files: bool) -> Option<Saved> {
    let saved = saved?;
    if !has_files {
        // The file would vouch for data that is about to change.
        remove(disk);
        return None;
    }
    node.replication.set_mode(Mode { feeds: false, is_replica: true });
    Some(saved)
}

/// Whether to drop the writes behind a position, for its sake. A member has not acknowledged them. Another replica gets them again
/// from its primary; without that one they may be the last copy.
pub(super) fn rewinds(node: &Node, config: &Config, member: Option<&Saved>, latest: &Latest) -> bool {
    match member.map(|saved| &saved.retention) {
        Some(retention @ Retention::Durable { .. }) => retention.is_met_at(latest.position),
        _ => {
            let follows = config.replicaof.is_some() && config.replica_read_only;
            follows && config.aof_load_truncated && latest.is_refetchable && is_primary_reachable(node)
        }
    }
}

/// The newest position of a former leader that its [position file](position) has and its `segments` meet.
pub(super) fn of_leader(location: &AofLocation, base: BaseDigest, segments: &[Contents], paths: &[&Path]) -> Option<Latest> {
    let unedited: Vec<_> = segments.iter().zip(paths.iter().copied()).skip(digests::first_unedited(segments)?).collect();
    let records = PositionRecord::read_all(&position::path_in(&location.directory, &location.stem));
    records.iter().filter(|record| record.base.admits(base)).find_map(|record| record.latest(&unedited))
}

/// About where the data ends in the stream. A replica's checkpoints are at most a tick apart. A leader's log may be far ahead of its
/// position, and is about as long as the stream.
pub(super) fn estimate(latest: Option<&Latest>, segments: &[Contents]) -> Offset {
    let Some(latest) = latest else { return Offset(segments.iter().map(|own| own.bytes.saturating_sub(own.head_bytes)).sum()) };
    let behind = |own: &Contents| own.bytes.checked_sub(*latest.cuts.get(&own.segment)?);
    latest.position.offset.plus(if latest.is_refetchable { 0 } else { segments.iter().filter_map(behind).sum() })
}

fn is_primary_reachable(node: &Node) -> bool {
    let (sender, connected) = crossbeam_channel::bounded(1);
    node.replication.tell(ToPeers::ProbePrimary(sender));
    wait::receive_within(&connected, PROBE).is_ok()
}

/// Lets a primary's replicas resume at `stored`. Call this before loading, so that even the first expiry reaches them.
pub(super) fn restore_stream(node: &Node, stored: Option<Resumption>) {
    if let Some(stored) = stored.filter(|_| !node.replication.is_replica()) {
        node.replication.set_mode(Mode { feeds: true, is_replica: false });
        node.replication.tell(ToPeers::Restore(Box::new(stored)));
    }
}

/// Where a primary that has crashed under writes goes on, by its [position file](position). `segments` are repaired.
pub(super) fn after_crash(
    config: &Config,
    location: &AofLocation,
    base: BaseDigest,
    segments: &[Contents],
    paths: &[&Path],
) -> Option<Resumption> {
    let record = PositionRecord::read_all(&position::path_in(&location.directory, &location.stem)).into_iter().next()?;
    let first = digests::first_unedited(segments).filter(|_| record.base.admits(base))?;
    let unedited: Vec<_> = segments.iter().zip(paths.iter().copied()).skip(first).collect();
    // Replicas can fetch only what fits into the backlog.
    let unsent = record.commands_behind(&unedited, config.repl_backlog_size)?;
    log::notice(&format!("Replicas can resume at offset {}. {} commands follow it.", record.position.offset, unsent.len()));
    Some(Resumption { position: record.position, recent: record.recent, unsent })
}

/// Whether the repaired files are provably what the node has written as a part of a replication stream. Others may have been edited, and
/// may then hold data that no other node has. `latest`: the offset of the newest position that the files meet.
pub(super) fn are_unedited(
    location: &AofLocation,
    base: BaseDigest,
    segments: &[Contents],
    paths: &[&Path],
    latest: Option<Offset>,
) -> bool {
    // A primary that has crashed under writes has no checkpoint behind its last commands, but a record in its position file.
    let is_listed = |end: &LogEnd| segments.iter().any(|own| own.segment == end.segment);
    let is_later = |record: &PositionRecord| Some(record.position.offset) > latest && record.ends.iter().all(is_listed);
    let record =
        PositionRecord::read_all(&position::path_in(&location.directory, &location.stem)).into_iter().next().filter(is_later);
    let files: Vec<_> = segments.iter().zip(paths.iter().copied()).collect();
    let is_met = |record: PositionRecord| record.base.admits(base) && record.latest(&files).is_some();
    digests::first_unedited(segments) == Some(0) && record.map_or(latest.is_some(), is_met)
}
