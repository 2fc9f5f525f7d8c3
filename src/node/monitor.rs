//! Starts the thread that serves `metrics-port` (the crate kvops), and gives it its ways to the node.

use super::threads::Thread;
use super::{listen, listen_options};
use crate::config::Config;
use crate::config::values::TlsAuthClients;
use crate::core::shared::Node;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::observe::log;
use crate::reactor::listener::ListenOptions;
use crate::system::{self, limits};
use core_affinity::CoreId;
use futures_lite::FutureExt;
use kvops::monitor::{self, Addresses, Connect, Monitor, Role, Status, Tls};
use kvshard::ShardId;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;

/// Opens the sockets. `None`: there is no `metrics-port`.
pub fn open(config: &Config) -> Result<Option<Vec<std::net::TcpListener>>, String> {
    let port = config.metrics_port;
    if port == 0 {
        return Ok(None);
    }
    let options = ListenOptions { bind: &config.metrics_bind.0, port, unix_socket: None, ..listen_options(config) };
    let listeners = listen(&options).map_err(|_| format!("Failed listening on port {port} (metrics), aborting."))?;
    Ok(Some(listeners.into_iter().map(|listener| listener.into_socket().into()).collect()))
}

/// `to_sentinel`: the core of an embedded Sentinel. Nobody waits for the thread's end.
pub fn start(
    listeners: Vec<std::net::TcpListener>,
    node: Arc<Node>,
    to_cores: ToCores,
    to_sentinel: Option<ToCores>,
    cpu: Option<CoreId>,
) -> Result<(), String> {
    let config = node.current_config();
    let monitor = Monitor::new(listeners).map_err(|error| format!("Can't serve metrics-port: {}", limits::explain(&error)))?;
    Thread::start_plain("kvcore-metrics".to_owned(), cpu, move || {
        let (to_cores, of_status) = (Rc::new(to_cores), node.clone());
        monitor.run(monitor::Node {
            connect: connector(to_cores.clone()),
            connect_sentinel: to_sentinel.map(Rc::new).map(connector),
            ping_cores: Box::new(move || ping(&to_cores).boxed_local()),
            status: Box::new(move || status(&of_status)),
            tls: Box::new(move || tls(&node)),
            check_system: Box::new(|| system::check(&system::Machine::this(), system::Role::Store)),
            warn: log::warning,
        });
        Ok(())
    })?;
    let scheme = if config.tls_port == 0 { "HTTP" } else { "HTTPS" };
    log::notice(&format!("Metrics, probes and the status page are served over {scheme}, port={}.", config.metrics_port));
    Ok(())
}

fn connector(to_cores: Rc<ToCores>) -> Connect {
    Box::new(move |Addresses { peer, local }| {
        let (own, other) = UnixStream::pair()?;
        to_cores.tell(ShardId::FIRST, ToCore::Connect { socket: other.into(), peer, local });
        Ok(own)
    })
}

fn ping(to_cores: &ToCores) -> impl Future<Output = ()> + use<> {
    let (done, all_done) = async_channel::bounded(1);
    ShardId::all(to_cores.cores()).for_each(|core| to_cores.tell(core, ToCore::Ping { done: done.clone() }));
    async move { _ = all_done.recv().await }
}

fn status(node: &Node) -> Status {
    let role = if !node.mode.has_data() {
        Role::Sentinel
    } else if node.replication.is_replica() {
        Role::Replica { is_link_up: !node.replication.is_link_down() }
    } else {
        Role::Primary { is_fenced: node.is_lease_over(0) }
    };
    let is_ending = node.shutdown.wanted().is_some() || node.shutdown.is_requested();
    Status { role, is_loading: node.persistence.phase().is_loading(), is_ending }
}

fn tls(node: &Node) -> Option<Tls> {
    let config = node.current_config();
    let context = node.tls.get().filter(|_| config.tls_port != 0)?;
    Some(Tls { config: context.for_https(), needs_certificate: config.tls_auth_clients == TlsAuthClients::Yes })
}
