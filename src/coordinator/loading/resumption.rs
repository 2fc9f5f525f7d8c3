//! Where in its replication stream, and as which member of its group, a starting node goes on.

use super::aof::AofLocation;
use crate::core::shared::Node;
use crate::exchange::peers::Resumption;
use crate::exchange::peers::ToPeers;
use crate::exchange::replication::{Mode, Service};
use crate::observe::log;
use crate::persistence::checkpoint::Latest;
use crate::persistence::digests::{self, BaseDigest};
use crate::persistence::disk::FileLayer;
use crate::persistence::position::{self, PositionRecord};
use crate::persistence::recovery::Contents;
use crate::wait;
use kvconfig::Config;
use kvreplication::majority::saved::{FILE_NAME, Retention, Saved};
use std::path::Path;
use std::time::Duration;

/// How long a start waits for a connection to the primary.
const PROBE: Duration = Duration::from_secs(1);

/// Reads `majority.conf`. A member starts as a replica, so that its data does not change until it is elected.
pub(super) fn membership(disk: &mut impl FileLayer, node: &Node, config: &Config, has_files: bool) -> Option<Saved> {
    let file = std::fs::read(FILE_NAME).ok()?;
    let applies = config.commits_by_majority() && has_files;
    let Some(saved) = Saved::parse(&file).filter(|saved| applies && saved.status.has_group()) else {
        if applies {
            log::warning(&format!("{FILE_NAME} is damaged. This node joins its group as a new one."));
        }
        // The file would vouch for data that is about to change.
        if let Err(error) = disk.remove(Path::new(FILE_NAME)).and_then(|()| disk.sync_directory(Path::new("."))) {
            log::warning(&format!("Can't remove the outdated {FILE_NAME}: {error}"));
        }
        return None;
    };
    if !node.replication.is_replica() {
        node.replication.set_service(Service::Waiting);
    }
    node.replication.set_mode(Mode { feeds: false, is_replica: true });
    Some(saved)
}

/// Whether to drop the writes behind a checkpoint, for the sake of its position. A member has not acknowledged them. Another
/// replica gets them again from its primary; without that one they may be the last copy.
pub(super) fn rewinds(node: &Node, config: &Config, member: Option<&Saved>, latest: &Latest) -> bool {
    match member.map(|saved| saved.retention) {
        Some(Retention::Checkpoints) => true,
        Some(Retention::Below(_)) => false,
        _ => {
            let follows = config.replicaof.is_some() && config.replica_read_only;
            follows && config.aof_load_truncated && latest.is_refetchable && is_primary_reachable(node)
        }
    }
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
    place: &AofLocation,
    base: BaseDigest,
    segments: &[Contents],
    paths: &[&Path],
) -> Option<Resumption> {
    let record = PositionRecord::read(&position::path_in(&place.directory, &place.stem))?;
    let first = digests::first_unedited(segments).filter(|_| record.base.admits(base))?;
    let unedited: Vec<_> = segments.iter().zip(paths.iter().copied()).skip(first).collect();
    // Replicas can fetch only what fits into the backlog.
    let unsent = record.commands_behind(&unedited, config.repl_backlog_size)?;
    log::notice(&format!("Replicas can resume at offset {}. {} commands follow it.", record.position.offset, unsent.len()));
    Some(Resumption { position: record.position, recent: record.recent, unsent })
}
