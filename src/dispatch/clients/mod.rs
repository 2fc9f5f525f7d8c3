//! A core's connections as a whole: their beginning and end, the [`blocked`] ones, their [`limits`], and the [`balance`] between
//! cores.

pub(crate) mod balance;
pub(crate) mod blocked;
pub(crate) mod limits;

use crate::acl;
use crate::core::client::Special;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::io_queue::Io;
use crate::core::link::{Placement, Tls};
use crate::core::{Core, client_line};
use crate::dispatch::host::Host;
use crate::dispatch::mesh::Mesh;
use crate::dispatch::mesh::message::{Adopted, MeshRequest};
use crate::exchange::ConnectionId;
use crate::exchange::peers::{PeerConnection, ReplicaConnection, ToPeers};
use blocked::BlockedClients;
use kvheap::Account;
use kvshard::ShardId;
use std::net::SocketAddr;
use std::os::fd::{IntoRawFd, OwnedFd};
use std::sync::atomic::Ordering;

pub(crate) const TOO_MANY_CLIENTS: &str = "-ERR max number of clients reached\r\n";

/// Passes an accepted connection to core `to`.
pub(crate) fn hand_over(core: &mut Core, mesh: &mut Mesh, to: ShardId, adopted: Adopted) {
    core.node.per_core[to].connections.fetch_add(1, Ordering::Relaxed);
    core.node.per_core[to].expect_subscribers(core.time.now());
    if to == core.id { adopt(core, adopted) } else { mesh.request(to, MeshRequest::Adopt(Box::new(adopted))) }
}

/// Takes over an accepted connection.
pub(crate) fn adopt(core: &mut Core, adopted: Adopted) {
    let _account = Account::Other.enter();
    let Adopted { id, fd, peer, local, is_unix, is_direct, tls, is_surplus } = adopted;
    let mut connection = Connection::new(id, fd, core.connections.new_generation(), peer, local, is_unix, core.time.now());
    connection.link.placement = Placement::new(is_direct);
    connection.client.log_out(core.users());
    let is_denied =
        core.config.protected_mode && core.users().default_user().needs_no_password && !connection.link.socket.is_local();
    let refusal = is_surplus.then_some(TOO_MANY_CLIENTS).or(is_denied.then_some(DENIED));
    let has_tls = tls.is_some();
    connection.client.session.reach.has_tls = has_tls;
    connection.link.tls = tls.map(|session| Box::new(Tls { session, waiting: Vec::new(), is_at_end: false, refusal }));
    let index = core.connections.add(connection);
    core.counters.connections_received += u64::from(!is_surplus);
    core.counters.rejected_connections += u64::from(refusal.is_some());
    core.connections.io.push(Io::Receive, index);
    if let Some(refusal) = refusal.filter(|_| !has_tls) {
        reject(&mut core.connections, index, refusal);
    }
}

/// Takes over a connection of the thread of `metrics-port`, also beyond `maxclients`: that is when metrics are needed.
pub(crate) fn adopt_monitor(core: &mut Core, mesh: &mut Mesh, socket: OwnedFd, peer: SocketAddr, local: SocketAddr) {
    let id = core.node.new_client_id();
    let fd = socket.into_raw_fd();
    let peer = peer.to_string();
    let local = local.to_string();
    let adopted = Adopted { id, fd, peer, local, is_unix: false, is_direct: false, tls: None, is_surplus: false };
    hand_over(core, mesh, core.id, adopted);
}

fn reject(connections: &mut Connections, index: ConnectionId, error: &str) {
    connections.push_to(index, |out| out.extend_from_slice(error.as_bytes()));
    connections.close(index, true);
}

/// A client's handshake is over: it is sent away, or logged in as the user that its certificate names.
pub(crate) fn finish_handshake(core: &mut Core, index: ConnectionId) {
    let Some(tls) = &core.connections[index].link.tls else { return };
    if let Some(refusal) = tls.refusal {
        return reject(&mut core.connections, index, refusal);
    }
    let names = tls.session.peer_names(core.config.tls_auth_clients_user);
    let user = names.iter().find_map(|name| core.users().get(name.as_bytes()).filter(|user| user.is_enabled).cloned());
    let connection = &mut core.connections[index];
    let config = &core.config;
    let now = core.time.now();
    match (user, names.first()) {
        (Some(user), _) => connection.client.log_in(&user),
        (None, Some(name)) => {
            let client = client_line::line(connection, now, 0, config.redis_version);
            let entry = acl::Entry::new(acl::Reason::Certificate, acl::Context::TopLevel, b"", name.as_bytes(), now, client);
            core.node.acl_log().add(entry, config.acllog_max_len as usize);
        }
        (None, None) => {}
    }
}

/// Hands a connection over to the peers executor, if it has requested that. Called when the connection has nothing in flight.
pub(crate) fn hand_to_peers(host: &mut Host, blocked: &mut BlockedClients, index: ConnectionId, socket: OwnedFd) {
    let connection = &mut host.core.connections[index];
    if let Some(request) = connection.link.closing.take_handover() {
        let about = std::mem::take(connection.about_mut());
        let client = PeerConnection {
            id: connection.client.id().0,
            peer: connection.link.socket.peer().to_string(),
            local: connection.link.socket.local().to_string(),
            name: connection.client.name.as_deref().unwrap_or_default().to_vec(),
            user: connection.client.user.clone(),
            is_primary: false,
            created_ms: connection.link.socket.created_ms(),
        };
        let input = connection.link.input.take_pending();
        let tls = connection.link.tls.take().map(|tls| tls.session);
        connection_ended(host, blocked, index);
        host.core.seal_and_feed();
        host.core.node.replication.tell(ToPeers::Adopt(Box::new(ReplicaConnection {
            socket,
            tls,
            client,
            about,
            request: *request,
            input,
        })));
    }
}

/// Forgets a connection whose socket is gone or about to go.
pub(crate) fn connection_ended(host: &mut Host, blocked: &mut BlockedClients, index: ConnectionId) {
    let Some(connection) = host.core.connections.get_mut(index) else { return };
    let id = connection.client.id();
    let generation = connection.generation;
    let is_loader = connection.client.special.has(Special::LOADER);
    let imports = connection.client.session.imports;
    let watched = connection.client.transaction.take().map(|transaction| transaction.watched).unwrap_or_default();
    if let Some(blocked) = &connection.client.blocked {
        blocked.claimed.store(true, Ordering::Release);
    }
    if matches!(connection.stall, Stall::AwaitingBlock(_)) {
        // The command may be blocked on the core that it was sent to, with the notice still in flight.
        ShardId::all(host.core.node.cores).for_each(|shard| host.end_wait_on(shard, id));
    }
    blocked.unblock(host, index, None);
    blocked.forget(id);
    host.forget_watched(id, &watched);
    host.core.unsubscribe_all(index);
    host.core.caches.end_tracking(&host.core.node, &mut host.core.connections, index);
    host.core.set_monitor(index, false);
    host.core.connections.stalled.forget(index);
    host.core.connections.remove(index);
    if !is_loader {
        host.core.node.per_core[host.core.id].connections.fetch_sub(1, Ordering::Relaxed);
    }
    if imports {
        host.core.node.replication.tell(ToPeers::ImportClosed(id));
    }
    debug_assert!(generation != 0);
}

const DENIED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default \
user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you \
may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the \
loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from \
internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing \
the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server \
manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. \
NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";
