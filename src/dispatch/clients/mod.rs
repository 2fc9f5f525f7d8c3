//! A core's connections as a whole: their beginning and end, the [`blocked`] ones, their [`limits`], and the [`balance`] between
//! cores.

pub(crate) mod balance;
pub(crate) mod blocked;
pub(crate) mod limits;

use super::mesh::message::Event;
use crate::acl;
use crate::core::audit::{self, RefusedLogin};
use crate::core::client::Special;
use crate::core::connection::{Connection, Stall};
use crate::core::connections::Connections;
use crate::core::counters::Counters;
use crate::core::io_queue::Io;
use crate::core::link::{Placement, Tls};
use crate::core::view::CoreView;
use crate::core::{Core, client_line};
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
pub(crate) fn hand_over(
    view: &CoreView,
    connections: &mut Connections,
    counters: &mut Counters,
    mesh: &mut Mesh,
    to: ShardId,
    adopted: Adopted,
) {
    view.node().clients.surplus.add(usize::from(adopted.is_surplus && view.slots().is_some()));
    view.node().per_core[to].connections.fetch_add(1, Ordering::Relaxed);
    view.node().per_core[to].expect_subscribers(view.steady());
    if to == view.id() {
        adopt(view, connections, counters, adopted)
    } else {
        mesh.request(to, MeshRequest::Adopt(Box::new(adopted)))
    }
}

/// Takes over an accepted connection.
pub(crate) fn adopt(view: &CoreView, connections: &mut Connections, counters: &mut Counters, adopted: Adopted) {
    let _account = Account::Other.enter();
    let Adopted { id, fd, peer, local, is_unix, is_direct, tls, is_surplus } = adopted;
    let mut connection = Connection::new(id, fd, connections.new_generation(), peer, local, is_unix, view.steady());
    connection.link.placement = Placement::new(is_direct);
    connection.log_out(counters, view.users());
    let is_denied =
        view.config().protected_mode && view.users().default_user().needs_no_password && !connection.link.socket.is_local();
    if is_denied {
        audit::refused_login(view, &connection, RefusedLogin::ProtectedMode);
    }
    let may_be_peer = is_surplus && view.slots().is_some();
    connection.client.special.set(Special::SURPLUS, may_be_peer);
    let refusal = (is_surplus && !may_be_peer).then_some(TOO_MANY_CLIENTS).or(is_denied.then_some(DENIED));
    let has_tls = tls.is_some();
    connection.client.session.reach.has_tls = has_tls;
    connection.link.tls = tls.map(|session| Box::new(Tls { session, waiting: Vec::new(), is_at_end: false, refusal }));
    let index = connections.add(connection);
    counters.connections_received += u64::from(!is_surplus);
    counters.rejected_connections += u64::from(refusal.is_some());
    connections.io.push(Io::Receive, index);
    if let Some(refusal) = refusal.filter(|_| !has_tls) {
        reject(connections, index, refusal);
    }
}

/// Takes over a connection of the thread of `metrics-port`, also beyond `maxclients`: that is when metrics are needed.
pub(crate) fn adopt_monitor(
    view: &CoreView,
    connections: &mut Connections,
    counters: &mut Counters,
    mesh: &mut Mesh,
    socket: OwnedFd,
    peer: SocketAddr,
    local: SocketAddr,
) {
    let id = view.node().clients.new_id();
    let fd = socket.into_raw_fd();
    let peer = peer.to_string();
    let local = local.to_string();
    let adopted = Adopted { id, fd, peer, local, is_unix: false, is_direct: false, tls: None, is_surplus: false };
    hand_over(view, connections, counters, mesh, view.id(), adopted);
}

/// A connection that came beyond `maxclients` is a client's. It stays only if there is room by now.
pub(crate) fn admit_surplus(
    view: &CoreView,
    connections: &mut Connections,
    counters: &mut Counters,
    index: ConnectionId,
) -> bool {
    let has_room = view.node().connections() < view.config().maxclients_for(|| None) as usize;
    if has_room {
        view.node().clients.end_exemption(&mut connections[index].client.special);
        counters.connections_received += 1;
    } else if !connections[index].link.closing.has_begun() {
        counters.rejected_connections += 1;
        reject(connections, index, TOO_MANY_CLIENTS);
    }
    has_room
}

fn reject(connections: &mut Connections, index: ConnectionId, error: &str) {
    connections.push_to(index, |out| out.extend_from_slice(error.as_bytes()));
    connections.close(index, true);
}

/// A client's handshake is over: it is sent away, or logged in as the user that its certificate names.
pub(crate) fn finish_handshake(view: &CoreView, connections: &mut Connections, counters: &mut Counters, index: ConnectionId) {
    let Some(tls) = &connections[index].link.tls else { return };
    if let Some(refusal) = tls.refusal {
        return reject(connections, index, refusal);
    }
    let names = tls.session.peer_names(view.config().tls_auth_clients_user);
    let user = names.iter().find_map(|name| view.users().get(name.as_bytes()).filter(|user| user.is_enabled).cloned());
    let connection = &mut connections[index];
    let config = view.config();
    let now = view.now();
    match (user, names.first()) {
        (Some(user), _) => connection.log_in(counters, &user),
        (None, Some(name)) => {
            audit::refused_login(view, connection, RefusedLogin::Certificate);
            let client = client_line::line(connection, view.steady(), 0, config.redis_version);
            let entry = acl::Entry::new(acl::Reason::Certificate, acl::Context::TopLevel, b"", name.as_bytes(), now, client);
            view.node().access.log().add(entry, config.acllog_max_len as usize);
        }
        (None, None) => {}
    }
}

/// Hands a connection over to the peers executor, if it has requested that. Called when the connection has nothing in flight.
pub(crate) fn hand_to_peers(
    core: &mut Core,
    mesh: &mut Mesh,
    blocked: &mut BlockedClients,
    index: ConnectionId,
    socket: OwnedFd,
) {
    let connection = &mut core.connections[index];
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
        connection_ended(core, mesh, blocked, index);
        core.view.node().replication.tell(ToPeers::Adopt(Box::new(ReplicaConnection {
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
pub(crate) fn connection_ended(core: &mut Core, mesh: &mut Mesh, blocked: &mut BlockedClients, index: ConnectionId) {
    let Some(connection) = core.connections.get_mut(index) else { return };
    let id = connection.client.id();
    let generation = connection.generation;
    let is_loader = connection.client.special.has(Special::LOADER);
    let imports = connection.client.session.imports;
    core.view.node().clients.end_exemption(&mut connection.client.special);
    let watched = connection.client.transaction.take().map(|transaction| transaction.watched).unwrap_or_default();
    if let Some(blocked) = &connection.client.blocked {
        blocked.claimed.store(true, Ordering::Release);
    }
    if matches!(connection.stall, Stall::AwaitingBlock(_)) {
        // The command may be blocked on the core that it was sent to, with the notice still in flight.
        ShardId::all(core.view.node().cores).for_each(|shard| mesh.end_wait_on(shard, id));
    }
    blocked.unblock(&core.view, &mut core.connections, mesh, index, None);
    blocked.forget(id);
    mesh.emit(Event::Disconnected { client: id, watched });
    core.subscribers.unsubscribe_all(&core.view, &mut core.connections, index);
    core.caches.end_tracking(core.view.node(), &mut core.connections, index);
    core.set_monitor(index, false);
    core.connections.stalled.forget(index);
    core.connections.remove(index);
    if !is_loader {
        core.view.own_state().connections.fetch_sub(1, Ordering::Relaxed);
    }
    if imports {
        core.view.node().replication.tell(ToPeers::ImportClosed(id));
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
