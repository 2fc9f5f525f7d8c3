//! The coordinator: a dedicated thread for node-wide work. It loads the data set at startup, writes snapshots and backups, and
//! maintains the append-only directory.
//!
//! It may block on the disk indefinitely. The cores send it the pieces of their shards' cuts, and if the queue is full, a
//! core keeps serving clients and resumes its cut later. [`pieces`](crate::exchange::pieces) has the exception.

pub(crate) mod aof;
mod appending;
mod backup;
mod body;
pub(crate) mod loading;
mod sequencer;
pub(crate) mod snapshot;
mod spool;
mod stored;
mod stream;

use crate::core::shared::Node;
use crate::exchange::coordinator::{Order, ToCores};
use crate::exchange::peers::ToPeers;
use crate::exchange::persistence::{Busy, Saving};
use crate::exchange::phase::Phase;
use crate::observe::watchdog::{Importance, WatchedQueue};
use crate::observe::{log, supervisor};
use crate::persistence::disk::FileLayer;
use crate::persistence::guard::GuardedDisk;
use aof::Aof;
use backup::Backup;
use crossbeam_channel::{Receiver, Sender};
use kvconfig::Config;
use kvheap::Account;
use kvreplication::majority::service::Service;
use loading::{LoadError, Loaded};
use snapshot::SaveError;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub(crate) struct Coordinator {
    pub node: Arc<Node>,
    orders: Receiver<Order>,
    /// Orders that have come during a save, and wait for its end.
    put_off: VecDeque<Order>,
    pub to_cores: ToCores,
    /// `None` until the append-only directory is first used.
    aof: Option<Aof>,
    /// `None`: no backup has begun, or its files have been removed.
    backup: Option<Backup>,
    /// The start has loaded append-only files that may be the only copy of their data, and no full synchronization has come since.
    log_may_be_edited: bool,
}

impl Coordinator {
    pub(crate) fn new(node: Arc<Node>, orders: Receiver<Order>, to_cores: ToCores) -> Coordinator {
        Coordinator { node, orders, put_off: VecDeque::new(), to_cores, aof: None, backup: None, log_may_be_edited: false }
    }

    /// Loads the data set, calls `loaded`, then executes orders until shutdown. An error is a message for the user, and stops the
    /// node.
    ///
    /// The node's other threads must wait until `barrier` is dropped. By then clients get -LOADING or, if there is nothing to
    /// load, startup is complete, so no client can write keys or files that would interfere with startup.
    pub(crate) fn run(mut self, disk: &mut impl FileLayer, barrier: Sender<()>, loaded: impl FnOnce()) -> Result<(), String> {
        let mut orders = WatchedQueue::new(Importance::Auxiliary, self.orders.clone());
        let _account = Account::Saves.enter();
        let disk = &mut GuardedDisk::new(disk);
        let config = self.node.current_config();
        let has_files = config.appendonly || config.dbfilename.path().exists() || !config.preload_file.is_empty();
        let loads = self.node.mode.has_data() && has_files;
        if loads {
            self.node.persistence.close(Phase::Loading);
        }
        let barrier = (!loads).then_some(barrier);
        let started = self.start(disk, &config, loads);
        if started.is_err() {
            self.node.shutdown.request();
            self.to_cores.wake_all();
        }
        drop(barrier);
        match started {
            Ok(()) => loaded(),
            Err(LoadError::NodeEnds) => return Ok(()),
            Err(LoadError::Fatal(message)) => return Err(message),
        }
        while let Some(order) = self.put_off.pop_front().or_else(|| orders.next()) {
            match order {
                Order::Snapshot(snapshot) => self.save(disk, *snapshot),
                Order::SaveEmpty { changes } => self.save_empty(disk, changes),
                Order::Reload(reload) => self.reload(reload),
                Order::LoadForReplica(load) => self.load_for_replica(disk, load),
                Order::ReloadAppendOnly(asker) => self.reload_append_only(disk, asker),
                Order::OpenSegments { core, turning_on, why } => self.open_segments(disk, core, turning_on, why),
                Order::RemoveTemporaryLog => self.remove_temporary_log(disk),
                Order::Backup(order) => self.serve_backup(disk, order),
                Order::CallOffShutdown => self.node.call_off_shutdown(&self.to_cores),
                Order::Exit => break,
            }
        }
        self.node.persistence.backup().break_off("The node is shutting down");
        self.remove_ended_backup(disk);
        if self.node.persistence.aof().is_temporary {
            self.remove_temporary_log(disk);
        }
        Ok(())
    }

    /// To be called between the steps of a save: executes the orders that need not wait for its end. An error ends the save.
    fn attend(&mut self, disk: &mut impl FileLayer) -> Result<(), SaveError> {
        self.serve_log(disk);
        while let Some(at) = self.put_off.iter().position(|order| matches!(order, Order::Backup(_)))
            && let Some(Order::Backup(order)) = self.put_off.remove(at)
        {
            self.serve_backup(disk, order);
        }
        // A save to the RDB file would put the old data back.
        let running = self.node.persistence.may_save();
        if matches!(running, Err(Busy::Saving(Saving::Rewrite { .. } | Saving::Replicas { streamed: true, .. }))) {
            while let Some(at) = self.put_off.iter().position(|order| matches!(order, Order::SaveEmpty { .. }))
                && let Some(Order::SaveEmpty { changes }) = self.put_off.remove(at)
            {
                self.save_empty(disk, changes);
            }
        }
        if self.node.persistence.give_up.load(Ordering::Relaxed) { Err(SaveError::GivenUp) } else { Ok(()) }
    }

    /// Creates the segments that a rewrite waits for, and puts off the orders that do not concern the log.
    fn serve_log(&mut self, disk: &mut impl FileLayer) {
        while let Ok(order) = self.orders.try_recv() {
            match order {
                Order::OpenSegments { core, turning_on, why } => self.open_segments(disk, core, turning_on, why),
                Order::RemoveTemporaryLog => self.remove_temporary_log(disk),
                order => self.put_off.push_back(order),
            }
        }
    }

    /// Runs the startup steps that precede the first order.
    fn start(&mut self, disk: &mut GuardedDisk<'_, impl FileLayer>, config: &Config, loads: bool) -> Result<(), LoadError> {
        if self.node.mode.has_data() {
            self.bring_data(disk, config, loads)?;
        }
        self.node.persistence.open();
        if !self.node.is_embedded() {
            self.say_ready();
        }
        Ok(())
    }

    /// Loads the data set, and starts appending if `appendonly` is set.
    fn bring_data(&mut self, disk: &mut GuardedDisk<'_, impl FileLayer>, config: &Config, loads: bool) -> Result<(), LoadError> {
        if config.commits_by_majority() {
            self.node.replication.set_service(Service::Waiting, None);
        }
        let Loaded { manifest, segments, found, may_be_edited, member } = self.load(disk, config, loads)?;
        let progress = &self.node.persistence.load;
        let is_empty = [&progress.keys_loaded, &progress.applied_bytes].iter().all(|figure| figure.load(Ordering::Relaxed) == 0);
        self.node.replication.started_empty.store(is_empty, Ordering::Release);
        self.log_may_be_edited = may_be_edited && !is_empty;
        let appends = self.node.current_config().appendonly;
        if appends && config.preload_file.is_empty() {
            self.begin_appending(disk, manifest, &segments)?;
        } else if appends {
            // The directory holds another data set. The first core begins the log with a rewrite.
            self.node.persistence.lacks_base.store(true, Ordering::Release);
        }
        let replication = &self.node.replication;
        if config.commits_by_majority() {
            replication.begin_to_serve();
        }
        if let Some(saved) = member {
            replication.tell(ToPeers::Rejoin(Box::new((saved, found))));
            return Ok(());
        }
        replication.has_started.store(true, Ordering::Release);
        if replication.is_replica() || config.commits_by_majority() {
            replication.tell(ToPeers::Started { stored: found.exact });
        }
        Ok(())
    }

    /// Reports readiness to the log and the service manager.
    fn say_ready(&self) {
        let config = self.node.current_config();
        if config.shown_port() != 0 {
            log::notice("Ready to accept connections");
        }
        if !config.unixsocket.is_empty() {
            let path = config.unixsocket.path().display();
            log::notice(&format!("The server is now ready to accept connections at {path}"));
        }
        supervisor::tell(match self.node.replication.is_replica() {
            false => "STATUS=Ready to accept connections",
            true => "STATUS=Ready to accept connections in read-only mode. Waiting for MASTER <-> REPLICA sync",
        });
        supervisor::tell("READY=1");
    }
}
