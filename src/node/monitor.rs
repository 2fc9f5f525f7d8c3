//! Starts the thread that serves `metrics-port` (the crate kvops), and gives it its ways to the node.

use super::threads::Thread;
use super::{listen, listen_options};
use crate::core::shared::Node;
use crate::exchange::coordinator::{ToCore, ToCores};
use crate::observe::watchdog::{self, Heartbeat, Importance};
use crate::observe::{events, log};
use crate::reactor::listener::ListenOptions;
use crate::system::cpu_set::CpuSet;
use crate::system::{self, limits};
use futures_lite::{FutureExt, StreamExt};
use kvconfig::Config;
use kvconfig::values::TlsAuthClients;
use kvops::monitor::{self, Addresses, Admission, Connect, Encryption, Monitor, Role, Status, Tls};
use kvreplication::primary::request::are_different_groups;
use kvshard::ShardId;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::Arc;

/// Opens the sockets. `None`: there is no `metrics-port`.
pub(crate) fn open(config: &Config) -> Result<Option<Vec<std::net::TcpListener>>, String> {
    let port = config.metrics_port;
    if port == 0 {
        return Ok(None);
    }
    let options = ListenOptions { bind: &config.metrics_bind.0, port, unix_socket: None, ..listen_options(config) };
    let listeners = listen(&options).map_err(|_| format!("Failed listening on port {port} (metrics), aborting."))?;
    events::note(events::Kind::Change, "The node has started.");
    Ok(Some(listeners.into_iter().map(|listener| listener.into_socket().into()).collect()))
}

/// `to_sentinel`: the core of an embedded Sentinel. Nobody waits for the thread's end.
pub(crate) fn start(
    listeners: Vec<std::net::TcpListener>,
    node: Arc<Node>,
    to_cores: ToCores,
    to_sentinel: Option<ToCores>,
    cpu: Option<CpuSet>,
) -> Result<(), String> {
    let config = node.current_config();
    let monitor = Monitor::new(listeners).map_err(|error| format!("Can't serve metrics-port: {}", limits::explain(&error)))?;
    Thread::start_plain("kvcore-metrics".to_owned(), cpu, move || {
        let (to_cores, of_status) = (Rc::new(to_cores), node.clone());
        let of_group = node.clone();
        let heartbeat = Arc::<Heartbeat>::default();
        let _watch = watchdog::watch_loop(Importance::Auxiliary, &heartbeat);
        monitor.run(monitor::Node {
            connect: connector(to_cores.clone()),
            connect_sentinel: to_sentinel.map(Rc::new).map(connector),
            ask_cores: Box::new(move || ask_cores(&to_cores).boxed_local()),
            status: Box::new(move || status(&of_status)),
            is_other_group: Box::new(move |name| are_different_groups(&of_group.current_config().replication_group, name)),
            events: events::last,
            stuck_threads: watchdog::stuck_threads,
            beat: Box::new(move || heartbeat.beat()),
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

fn ask_cores(to_cores: &ToCores) -> impl Future<Output = Admission> + use<> {
    let (answer, answers) = async_channel::bounded(to_cores.cores());
    to_cores.tell_all(|| ToCore::Probe { answer: answer.clone() });
    answers.fold(Admission::default(), Admission::worse)
}

fn status(node: &Node) -> Status {
    let role = if !node.mode.has_data() {
        Role::Sentinel
    } else if node.replication.is_replica() {
        Role::Replica { is_link_up: !node.replication.is_link_down() }
    } else {
        Role::Primary
    };
    let is_ending = node.shutdown.wanted().is_some() || node.shutdown.is_requested();
    let (is_clustered, is_loading) = (node.slots.is_some(), node.persistence.phase().is_loading());
    let has_skipped_writes = node.replication.facts().upstream.as_ref().is_some_and(|upstream| upstream.skipped_writes > 0);
    let lacks_seat = node.replication.lacks_seat.load(std::sync::atomic::Ordering::Relaxed);
    let config = node.current_config();
    Status {
        role,
        has_skipped_writes,
        lacks_seat,
        is_clustered,
        is_loading,
        is_ending,
        ping_period_s: config.repl_ping_replica_period,
        encryption: encryption(&config),
    }
}

fn encryption(config: &Config) -> Encryption {
    Encryption {
        tls_port: config.tls_port,
        plain_port: config.port,
        client_certificates: match config.tls_auth_clients {
            TlsAuthClients::Yes => "required",
            TlsAuthClients::Optional => "optional",
            TlsAuthClients::No => "not asked for",
        },
        for_replication: config.tls_replication,
        for_cluster: config.tls_cluster,
    }
}

fn tls(node: &Node) -> Option<Tls> {
    let config = node.current_config();
    let context = node.tls.get().filter(|_| config.tls_port != 0)?;
    Some(Tls { config: context.for_https(), needs_certificate: config.tls_auth_clients == TlsAuthClients::Yes })
}
