//! A Sentinel beside a node with data, in the same process: another node, of one core and without data.
//!
//! Process-wide resources (the log, signals, the pid file, limits) belong to the data node. Both nodes rewrite its configuration
//! file, each only its own lines. A client's SHUTDOWN at the Sentinel's port ends only the Sentinel. The Sentinel never outlives
//! the data node.

use super::threads::{Thread, exit_on_error};
use super::{Cpus, Entrances, PeersThread, new_node, run_cores, users};
use crate::acl::Unknown;
use crate::commands;
use crate::core::shared::AccessControl;
use crate::core::shared::Node;
use crate::exchange::coordinator::ToCores;
use crate::exchange::replication::Replication;
use crate::observe::log;
use crate::peers;
use crate::reactor::backend::Backend;
use kvconfig::load::Declared;
use kvconfig::{Config, Mode};
use kvsentinel::Sentinel;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// How long process shutdown waits for the Sentinel to end.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to the Sentinel's threads.
pub(super) struct Embedded {
    node: Arc<Node>,
    to_core: ToCores,
    /// This channel is disconnected when the Sentinel has ended.
    running: mpsc::Receiver<()>,
}

impl Embedded {
    /// Starts the Sentinel, and waits until it listens and its threads run. `of_node`, `declared` and `cpus` are those of the node with data.
    pub(super) fn start(
        sentinel: Sentinel,
        of_node: &Config,
        declared: &Declared,
        config_file: Option<PathBuf>,
        backend: Backend,
        tls: crate::tls::Current,
        cpus: &Cpus,
    ) -> Result<Embedded, String> {
        let config = of_node.of_embedded_sentinel();
        let entrances = Entrances::open(&config, None)?;
        log::notice(&format!("A Sentinel runs in this process, port={}.", config.shown_port()));
        let (to_coordinator, orders) = crossbeam_channel::unbounded();
        let (replication, messages) = Replication::new(peers::executor::new_id(), &config);
        let registry = commands::registry_in(Mode::Sentinel, config.redis_version);
        let mut node = new_node(Mode::Sentinel, config, config_file, 1, registry, to_coordinator, replication);
        (node.shutdown.spares_process, node.tls) = (true, tls);
        // The Sentinel has the data node's users, so it rejects the same logins.
        let users = users::declared(&node.registry, of_node, declared, Unknown::LeftOut).map_err(|error| error.to_string())?;
        node.access = AccessControl::new(users::or_of_file(users, of_node, declared)?);
        let node = Arc::new(node);
        let (ends, running) = mpsc::channel();
        let (own, cpus) = (node.clone(), cpus.of_embedded());
        let (_ends_by_itself, to_core) = Thread::start("sentinel".to_owned(), None, move |ready| {
            let (_ends, mut ready) = (ends, Some(ready));
            let peers = PeersThread { messages, sentinel: Some(sentinel), bus: None };
            let tell = |to_core| ready.take().map(|ready| ready.tell(to_core)).ok_or_else(String::new);
            let ran = run_cores(&own, backend, entrances, orders, peers, cpus, tell);
            if ready.is_some() {
                return ran;
            }
            exit_on_error(ran).inspect(|()| log::warning("The Sentinel in this process has ended."))
        })?;
        Ok(Embedded { node, to_core, running })
    }

    pub(super) fn to_core(&self) -> ToCores {
        self.to_core.clone()
    }

    /// Ends the Sentinel, if it has not ended yet.
    pub(super) fn end(self) {
        self.node.shutdown.request();
        self.to_core.wake_all();
        let _closed_or_late = self.running.recv_timeout(END_TIMEOUT);
    }
}
