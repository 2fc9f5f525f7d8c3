//! Keeps a restarted primary from writing until it knows that it still is one. [`Confirmation`] decides. This module tells it the
//! facts, and keeps its record in `sentinels-PORT.state`.

use super::Peers;
use super::context::Context;
use super::transport::Transport;
use crate::core::shared::Node;
use crate::exchange::peers::ToPeers;
use crate::exchange::replication::Replication;
use crate::observe::{events, log};
use crate::persistence::disk::FileLayer;
use kvconfig::Config;
use kvmachine::Address;
use kvsentinel::confirmation::{Confirmation, Record, Role};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

/// The pause after a write of the file has failed.
const RETRY_MS: i64 = 1000;

/// Reads the record of a node outside a cluster, and fences the node if it has had Sentinels. Call this before any client is served.
pub(crate) fn recall(replication: &mut Replication, config: &Config) {
    let record = match std::fs::read(path(config)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Record::default(),
        text => Record::parse(&String::from_utf8_lossy(&text.unwrap_or_default())),
    };
    if record.sentinels > 0 && config.replicaof.is_none() && !config.commits_by_majority() {
        log::warning(
            "Writes are refused until the Sentinels or all replicas confirm that this node is still the master. If they are gone \
             for good, run REPLICAOF NO ONE.",
        );
        replication.is_unconfirmed.store(true, Ordering::Relaxed);
        replication.tell_now(ToPeers::Configured);
    }
    replication.sentinel_record = Some(record);
}

/// The name has the port, because nodes may share a directory.
fn path(config: &Config) -> PathBuf {
    config.dir.resolve(Path::new(&format!("sentinels-{}.state", config.replication_port())))
}

pub(super) struct Restart {
    confirmation: Confirmation,
    /// The file's path and the record that it holds; `None`: there is no file.
    stored: Option<(PathBuf, Record)>,
    /// When to write the file again; `None`: the last write has succeeded.
    retry_ms: Option<i64>,
}

impl Restart {
    /// `None`: the node keeps no record.
    pub(super) fn new(node: &Node, config: &Config) -> Option<Restart> {
        let record = node.replication.sentinel_record.clone()?;
        let stored = (record.sentinels > 0).then(|| (path(config), record.clone()));
        Some(Restart { confirmation: Confirmation::new(node.steady_ms(), record), stored, retry_ms: None })
    }

    fn store(&mut self, context: &Context, disk: &mut dyn FileLayer) {
        let now = context.node.steady_ms();
        let record = self.confirmation.record();
        let wanted = (record.sentinels > 0).then(|| (path(&context.config), record.clone()));
        if wanted == self.stored || self.retry_ms.is_some_and(|retry_ms| now < retry_ms) {
            return;
        }
        if let Some((path, record)) = &wanted
            && let Err(error) = replace(disk, path, record, self.stored.is_none())
        {
            if self.retry_ms.replace(now + RETRY_MS).is_none() {
                log::warning(&format!("Can't write {}: {error}. After a restart, writes may be lost.", path.display()));
            }
            return;
        }
        self.retry_ms = None;
        if let Some((old, _)) = std::mem::replace(&mut self.stored, wanted)
            && self.stored.as_ref().is_none_or(|(new, _)| *new != old)
            && let Err(error) = disk.remove(&old)
        {
            log::warning(&format!("Can't remove {}: {error}", old.display()));
        }
    }
}

/// Replaces the file. A sync holds up replication, so only the directory entry of a new file is synced. An outdated or empty file
/// still fences the node.
fn replace(disk: &mut dyn FileLayer, path: &Path, record: &Record, is_new: bool) -> io::Result<()> {
    let temporary = path.with_extension("temp");
    let file = disk.create(&temporary)?;
    disk.write(&file, record.to_string().into(), 0).1?;
    disk.rename(&temporary, path)?;
    if is_new { disk.sync_directory(Path::new(".")) } else { Ok(()) }
}

impl<T: Transport> Peers<T> {
    pub(super) fn sentinel_connected(&mut self) {
        self.confirm_after(Confirmation::note_sentinel);
    }

    /// Takes a Sentinel's hello. `local`: this node's end of that Sentinel's connection.
    pub(super) fn sentinel_greets(&mut self, message: &[u8], local: &str) {
        let config = &self.context.config;
        if config.sentinel_fencing {
            self.fencing.hear(&self.context, message, local);
        }
        let local = local.parse::<SocketAddr>().ok();
        let reached = local.map(|local| Address { host: local.ip().to_canonical().to_string(), port: local.port() });
        let announced = Address {
            host: String::from_utf8_lossy(&config.replica_announce_ip).into_owned(),
            port: if config.replica_announce_port > 0 { config.replica_announce_port } else { config.replication_port() },
        };
        let own: Vec<Address> = reached.into_iter().chain([announced]).collect();
        let role = self.present_role();
        self.confirm_after(|confirmation, now| confirmation.hear(now, role, message, &own));
    }

    /// Handles REPLICAOF NO ONE. On a primary, the command confirms its role, whatever has become of its Sentinels.
    pub(super) fn declare_primary(&mut self) {
        if self.present_role() != Role::Replica {
            self.confirm_after(Confirmation::reset);
        }
    }

    pub(super) fn step_confirmation(&mut self) {
        self.confirm_after(|_, _| {});
    }

    /// Gives the machine an input with the time, and carries out what follows.
    fn confirm_after(&mut self, input: impl FnOnce(&mut Confirmation, i64)) {
        let role = self.present_role();
        let Some(restart) = &mut self.restart else { return };
        let Context { node, config, .. } = &self.context;
        let now = node.steady_ms();
        input(&mut restart.confirmation, now);
        if config.commits_by_majority() || (config.sentinel_fencing && !node.is_lease_over(0)) {
            restart.confirmation.confirm();
        }
        restart.confirmation.step(now, role);
        restart.store(&self.context, self.disk.as_mut());
        if restart.confirmation.is_confirmed() && node.replication.note_confirmed() && role != Role::Replica {
            let text = "Writes are accepted: it is confirmed that this node is still the master.";
            log::warning(text);
            events::note(events::Kind::Success, text);
        }
    }

    fn present_role(&self) -> Role {
        let replication = &self.context.node.replication;
        // The machine learns of the primary only when the files are loaded.
        match self.following.is_starting() || self.machine.endpoint().is_replica() {
            true => Role::Replica,
            false => Role::Primary { replicas: replication.facts().replicas.len() },
        }
    }
}
