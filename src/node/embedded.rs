//! A Sentinel beside a node with data, in the same process: another node, of one core and without data.
//!
//! Process-wide resources (the log, signals, the pid file, limits) belong to the data node. Both nodes rewrite its configuration
//! file, each only its own lines. A client's SHUTDOWN at the Sentinel's port ends only the Sentinel. The Sentinel never outlives
//! the data node, and follows the changes of its configuration and its users.

use super::threads::{Thread, exit_on_error};
use super::{Cpus, Entrances, PeersThread, new_node, relisten, run_cores};
use crate::acl::{Unknown, Users};
use crate::commands;
use crate::core::shared::AccessControl;
use crate::core::shared::Node;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::exchange::replication::Replication;
use crate::observe::log;
use crate::peers;
use crate::reactor::backend::Backend;
use kvconfig::{Config, Mode};
use kvsentinel::Sentinel;
use kvshard::Version;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

/// How long process shutdown waits for the Sentinel to end.
const END_TIMEOUT: Duration = Duration::from_secs(1);

/// Users are copied as an ACL file of this version. It has the rules as they were given, so that a category covers the Sentinel's
/// own commands, and its load keeps the users' connections.
const ACL_VERSION: Version = Version::DEFAULT;

/// A handle to the Sentinel's threads.
pub(super) struct Embedded {
    node: Arc<Node>,
    to_core: ToCores,
    /// This channel is disconnected when the Sentinel has ended.
    running: mpsc::Receiver<()>,
}

impl Embedded {
    /// Starts the Sentinel, and waits until it listens and its threads run. `of_node`, `users` and `cpus` are those of the node with data.
    pub(super) fn start(
        sentinel: Sentinel,
        of_node: &Config,
        users: &Users,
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
        let none = Users::new(node.registry.for_rules(), b"", Unknown::LeftOut).with_databases(of_node.database_count());
        node.access = AccessControl::new(with_lines(&none, &users.file_lines(ACL_VERSION))?);
        node.configuration.set_relisten(relisten(entrances.clone()));
        let node = Arc::new(node);
        let (ends, running) = mpsc::channel();
        let (own, cpus) = (node.clone(), cpus.of_embedded());
        let (_ends_by_itself, to_core) = Thread::start("sentinel".to_owned(), None, move |ready| {
            let (_ends, mut ready) = (ends, Some(ready));
            let peers = PeersThread { messages, sentinel: Some(sentinel), bus: None };
            let tell = |to_core| ready.take().map(|ready| ready.tell(to_core)).ok_or_else(String::new);
            let ran = run_cores(&own, backend, entrances, orders, peers, cpus, tell);
            stop_listening(&own);
            if ready.is_some() {
                return ran;
            }
            exit_on_error(ran).inspect(|()| log::warning("The Sentinel in this process has ended."))
        })?;
        Ok(Embedded { node, to_core, running })
    }

    /// Makes the Sentinel follow the configuration and the users of the node with data.
    pub(super) fn follow(&self, of_data: &Node) {
        let sentinel = self.node.clone();
        let to_core = self.to_core();
        let followed = Mutex::new((of_data.current_config(), of_data.access.users()));
        of_data.configuration.set_follower(Box::new(move |config, users| {
            let (last_config, last_users) = &mut *followed.lock().unwrap_or_else(PoisonError::into_inner);
            if !Arc::ptr_eq(users, last_users) {
                sentinel.access.change_users(|own| take_users(own, last_users, users));
                *last_users = users.clone();
            }
            if !Arc::ptr_eq(config, last_config) {
                take_config(&sentinel, config);
                *last_config = config.clone();
            }
            to_core.tell_all(|| ToCore::Configure);
        }));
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

fn stop_listening(sentinel: &Node) {
    let config = sentinel.configuration.lock();
    sentinel.configuration.relisten(&Config { port: 0, tls_port: 0, ..Config::clone(&config) });
}

/// The data node's users have changed from `before` to `after`.
fn take_users(own: &mut Users, before: &Users, after: &Users) {
    // A new user of the same name does not inherit the connections.
    for deleted in before.iter().filter(|user| after.same(user).is_none()) {
        own.remove(&deleted.name);
    }
    *own = with_lines(own, &after.file_lines(ACL_VERSION)).unwrap_or_else(|why| {
        log::warning(&format!("The Sentinel in this process admits nobody until the users change again. {why}"));
        with_lines(own, &[b"user default off".to_vec()]).expect("a good line")
    });
}

/// The successors of the Sentinel's users, by the lines of an ACL file.
fn with_lines(own: &Users, lines: &[Vec<u8>]) -> Result<Users, String> {
    own.loaded(&lines.join(&b'\n'), "The Sentinel's users", false, ACL_VERSION)
}

/// The Sentinel keeps its port.
fn take_config(sentinel: &Node, of_node: &Config) {
    let mut own = sentinel.configuration.lock();
    let mut next = Config { port: own.port, tls_port: own.tls_port, ..of_node.of_embedded_sentinel() };
    if next.bind != own.bind && !sentinel.shutdown.is_requested() && !sentinel.configuration.relisten(&next) {
        log::warning("The Sentinel in this process keeps its addresses, because it can't listen on the new ones.");
        next.bind = own.bind.clone();
    }
    *own = Arc::new(next);
}
