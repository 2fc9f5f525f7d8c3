//! Keeps `majority.conf` ahead of what the member tells others.

use super::Majority;
use crate::observe::log;
use crate::peers::Peers;
use crate::peers::checkpoints::Checkpoints;
use crate::peers::context::Context;
use crate::peers::transport::Transport;
use crate::persistence::disk::FileLayer;
use kvreplication::history::Offset;
use kvreplication::majority::group::Group;
use kvreplication::majority::member::Status;
use kvreplication::majority::saved::{FILE_NAME, Retention, Saved};
use kvreplication::replicator::Replicator;
use std::io;
use std::path::Path;

/// How far a leader's [bound](Retention::Below) is ahead of its stream. Short in tests, so that simulated nodes reach it.
const BOUND_BYTES: u64 = if cfg!(test) { 8 << 10 } else { 256 << 20 };
const RETRY_MS: i64 = 1000;

pub(super) struct Storage {
    /// The file's contents, as far as they are sure to be there.
    saved: Option<Saved>,
    /// What holds for the node's data files, and belongs into the file.
    retention: Retention,
    /// When to try again; `None`: the last write has succeeded.
    retry_ms: Option<i64>,
    /// The file may let a restarted node keep its vote, so it must not be behind.
    is_binding: bool,
}

impl Default for Storage {
    fn default() -> Storage {
        Storage { saved: None, retention: Retention::None, retry_ms: None, is_binding: false }
    }
}

impl Storage {
    pub(crate) fn of(saved: Saved) -> Storage {
        Storage { is_binding: saved.retention != Retention::None, saved: Some(saved), ..Storage::default() }
    }

    pub(crate) fn resume(&mut self, retention: Retention) {
        self.retention = retention;
    }

    /// The file's [`Retention::Below`].
    pub(crate) fn bound(&self) -> Option<Offset> {
        if let Retention::Below(bound) = self.saved.as_ref()?.retention { Some(bound) } else { None }
    }

    /// False: the member must say nothing, as it could forget that.
    fn store(&mut self, now: i64, group: &Group, disk: &mut dyn FileLayer) -> bool {
        let essence = |status: &Status| (status.id, status.term, status.vote, status.log.term, status.roster.rank());
        let is_current = |saved: &Saved| saved.retention == self.retention && essence(&saved.status) == essence(group.status());
        if self.retry_ms.map_or_else(|| !self.saved.as_ref().is_some_and(is_current), |retry_ms| now >= retry_ms) {
            let next = Saved { retention: self.retention, shard: group.shard().to_owned(), status: group.status().clone() };
            self.is_binding |= next.retention != Retention::None;
            match replace(disk, &next.text(), self.is_binding) {
                Ok(()) => *self = Storage { retention: self.retention, ..Storage::of(next) },
                Err(error) => {
                    if self.retry_ms.replace(now + RETRY_MS).is_none() {
                        log::warning(&format!("Can't write {FILE_NAME}: {error}. Trying again each second."));
                    }
                }
            }
        }
        self.retry_ms.is_none() || (!self.is_binding && self.retention == Retention::None)
    }

    pub(crate) fn remove(&mut self, disk: &mut dyn FileLayer) {
        let removed = disk.remove(Path::new(FILE_NAME)).and_then(|()| disk.sync_directory(Path::new(".")));
        if let Some(error) = removed.err().filter(|_| self.is_binding) {
            log::warning(&format!("Can't remove the outdated {FILE_NAME}: {error}"));
        }
        *self = Storage::default();
    }
}

fn replace(disk: &mut dyn FileLayer, text: &str, syncs: bool) -> io::Result<()> {
    let temporary = format!("temp-{FILE_NAME}");
    let file = disk.create(Path::new(&temporary))?;
    disk.write(&file, text.into(), 0).1?;
    if syncs {
        disk.sync(&file)?;
    }
    disk.rename(Path::new(&temporary), Path::new(FILE_NAME))?;
    if syncs { disk.sync_directory(Path::new(".")) } else { Ok(()) }
}

impl Majority {
    /// Brings the file up to date. False: that has failed, and the member must say nothing.
    pub(super) fn store_status(
        &mut self,
        context: &Context,
        disk: &mut dyn FileLayer,
        machine: &Replicator,
        checkpoints: &Checkpoints,
    ) -> bool {
        let Some(group) = self.group.as_ref().filter(|group| group.status().has_group()) else { return true };
        let storage = &mut self.storage;
        let status = group.status();
        let is_synced = checkpoints.on_disk().is_some();
        storage.retention = match storage.retention {
            _ if !context.config.syncs_always() => Retention::None,
            Retention::Below(bound) if status.leads() && bound >= status.log.offset.plus(BOUND_BYTES / 2) => {
                Retention::Below(bound)
            }
            Retention::None if !is_synced => Retention::None,
            _ if status.leads() => Retention::Below(status.log.offset.plus(BOUND_BYTES)),
            _ if is_synced && machine.endpoint().is_replica() => Retention::Checkpoints,
            unchanged => unchanged,
        };
        storage.store(context.node.steady_ms(), group, disk)
    }

    fn store_closed(&mut self, context: &Context, disk: &mut dyn FileLayer, machine: &Replicator) {
        let Some(group) = self.group.as_ref().filter(|group| group.status().has_group()) else { return };
        let storage = &mut self.storage;
        if storage.retention == Retention::None {
            let is_replica = machine.endpoint().is_replica();
            storage.retention = Retention::Closed(if is_replica { machine.place_of_shards() } else { machine.written() });
            storage.store(context.node.steady_ms(), group, disk);
        }
    }
}

impl<T: Transport> Peers<T> {
    /// To be called last, when the cores have ended. The next start checks that the data files are complete.
    pub(crate) fn close(&mut self) {
        self.majority.store_closed(&self.context, self.disk.as_mut(), &self.machine);
    }
}
