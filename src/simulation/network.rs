//! Connections between simulated nodes: what [`Peers`](crate::peers::Peers) uses instead of glommio's sockets.
//!
//! An outgoing connection is a client connection in the world of the target node, which the port in its address identifies. A
//! core of that node accepts it, and hands it to the node's `Peers` after reading PSYNC. A connection to the port of a cluster bus
//! goes to the target's `Peers` directly.

use super::kernel::{ClientEnd, UNREAD_MAX, World};
use super::random::Random;
use crate::observe::story;
use crate::peers::transport::{Ends, Post, Transport};
use kvconfig::load::BUS_PORT_DISTANCE;
use kvmachine::Address;
use kvshard::keyspace::ClientId;
use send_wrapper::SendWrapper;
use std::cell::{RefCell, RefMut};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::FileExt;
use std::rc::Rc;

/// The chance, in percent, that a slow connection makes progress when it is chosen.
const SLOW_PERCENT: usize = 4;

/// The first id of the connections that a bus accepts: above those of clients, and below those that the bus makes.
const FIRST_OF_BUS: u64 = 1 << 40;

/// The worlds of all nodes.
pub(crate) type Worlds = [Rc<RefCell<World>>];

/// The connections of one node to others.
#[derive(Default)]
pub(crate) struct Network {
    /// Bytes that the first core was asked to read.
    pub lent: Option<(ClientId, Vec<u8>)>,
    connections: Vec<Connection>,
    /// Events not yet delivered to the node's `Peers`.
    events: VecDeque<(ClientId, Event)>,
    /// Sockets in transit from a core to `Peers`: a placeholder descriptor, and the index in [`World::sockets`].
    pub given_away: Vec<(RawFd, usize)>,
    /// Whether the node listens on a cluster bus, and how many connections it has accepted there.
    pub has_bus: bool,
    accepted: u64,
    /// The ports of the nodes behind a partition.
    unreachable: Vec<u16>,
}

struct Connection {
    id: ClientId,
    end: End,
    /// Bytes that the node has posted and that are not sent yet.
    posted: VecDeque<u8>,
    /// The node ends the connection when all of `posted` has been sent.
    ends: bool,
    /// Whether the connection makes progress only rarely, so that other connections overtake it.
    is_slow: bool,
}

/// Which end of a connection the node has.
#[derive(Clone, Copy)]
enum End {
    /// An incoming connection, with the index of its socket in this node's world.
    Accepted(usize),
    /// An outgoing connection: the target's port, and the socket's index in the target's world (`None` until it is accepted).
    Made(u16, Option<usize>),
    /// An outgoing connection that this node has shut down.
    ShutDown(u16, Option<usize>),
}

/// A connection event for `Peers`.
pub(crate) enum Event {
    Connected(Ends),
    /// Another node has connected to the bus.
    Accepted(Ends),
    /// Nobody listens.
    Refused,
    Received(Vec<u8>),
    Sent(u64),
    Closed,
}

impl Network {
    /// Takes the next event for `Peers`. `wants_bytes` says whether they currently read from a connection.
    pub(crate) fn next_event(&mut self, wants_bytes: impl Fn(ClientId) -> bool) -> Option<(ClientId, Event)> {
        let (id, event) = self.events.front()?;
        if matches!(event, Event::Received(_)) && !wants_bytes(*id) { None } else { self.events.pop_front() }
    }

    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    fn tell(&mut self, id: ClientId, event: Event) {
        self.events.push_back((id, event));
    }
}

/// The world of the node with this port, if it exists and is not already borrowed.
fn find(worlds: &Worlds, port: u16) -> Option<RefMut<'_, World>> {
    worlds.iter().filter_map(|world| world.try_borrow_mut().ok()).find(|world| world.port == port)
}

/// Like [`find`], for a node that must exist because there is a connection to or from it.
pub(crate) fn world(worlds: &Worlds, port: u16) -> RefMut<'_, World> {
    find(worlds, port).expect("a node is connected to another one")
}

/// Acts on the world at the other end of one of a node's connections, which may lead to the node itself.
fn at_end<T>(worlds: &Worlds, own: &mut World, port: u16, act: impl FnOnce(&mut World) -> T) -> T {
    if port == own.port { act(own) } else { act(&mut world(worlds, port)) }
}

/// The connections that can make progress, each as its node's port and its index in that node's list.
pub(crate) fn ready(worlds: &Worlds) -> Vec<(u16, usize)> {
    worlds.iter().flat_map(|own| ready_of(worlds, &own.borrow())).collect()
}

/// Like [`ready`], for the connections of one node.
pub(crate) fn ready_of(worlds: &Worlds, own: &World) -> Vec<(u16, usize)> {
    let is_ready = |connection: &Connection| match connection.end {
        End::Made(port, _) | End::ShutDown(port, _) if own.network.unreachable.contains(&(port % BUS_PORT_DISTANCE)) => false,
        End::Accepted(socket) => {
            let socket = &own.sockets[socket];
            let sends = !connection.posted.is_empty() && socket.to_client.len() < UNREAD_MAX;
            let ends = connection.ends && connection.posted.is_empty();
            sends || ends || !socket.to_node.is_empty() || socket.client_end.is_some()
        }
        End::Made(port, Some(socket)) => {
            let other = (port != own.port).then(|| world(worlds, port));
            let socket = &other.as_deref().unwrap_or(own).sockets[socket];
            !connection.posted.is_empty() || !socket.to_client.is_empty() || socket.is_closed
        }
        End::Made(_, None) | End::ShutDown(..) => true,
    };
    let connections = own.network.connections.iter().enumerate();
    connections.filter(|(_, connection)| is_ready(connection)).map(|(at, _)| (own.port, at)).collect()
}

/// Advances this connection by one step.
pub(crate) fn go_on(worlds: &Worlds, (port, at): (u16, usize), random: &mut Random) {
    let own = &mut *world(worlds, port);
    let connection = &own.network.connections[at];
    if connection.is_slow && !random.chance(SLOW_PERCENT) {
        return;
    }
    match connection.end {
        End::Made(to, None) => connect(own, worlds, to, at),
        End::Made(to, Some(socket)) => go_on_made(own, worlds, at, (to, socket), random),
        End::Accepted(socket) => go_on_accepted(own, at, socket, random),
        End::ShutDown(to, socket) => {
            own.network.connections.remove(at);
            if let Some(socket) = socket {
                at_end(worlds, own, to, |other| other.client_leaves(socket));
            }
        }
    }
}

/// Completes or refuses an outgoing connection to the port `to`.
fn connect(own: &mut World, worlds: &Worlds, to: u16, at: usize) {
    let id = own.network.connections[at].id;
    let accept = if to > BUS_PORT_DISTANCE { accept_on_bus } else { World::connect };
    let quietly = |other: &mut World| accept(other).inspect(|&socket| other.sockets[socket].is_quiet = true);
    let port = to % BUS_PORT_DISTANCE;
    let accepted = if to == own.port && own.network.has_bus {
        quietly(own)
    } else {
        find(worlds, port).and_then(|mut other| quietly(&mut other))
    };
    let Some(socket) = accepted else {
        own.network.connections.remove(at);
        return own.network.tell(id, Event::Refused);
    };
    own.network.connections[at].end = End::Made(port, Some(socket));
    own.network.tell(id, Event::Connected(if own.network.has_bus { ends() } else { Ends::default() }));
}

/// Accepts a connection to a node's cluster bus. Returns its socket, or `None` if the node does not listen.
fn accept_on_bus(world: &mut World) -> Option<usize> {
    if !world.network.has_bus {
        return None;
    }
    let (socket, id) = (world.sockets.insert(Default::default()), ClientId(FIRST_OF_BUS + world.network.accepted));
    world.network.accepted += 1;
    open(world, id, End::Accepted(socket));
    world.network.tell(id, Event::Accepted(ends()));
    Some(socket)
}

/// The addresses of a connection in a cluster, whose nodes learn their IP address from them.
fn ends() -> Ends {
    Ends { peer: "127.0.0.1:1".to_owned(), local: "127.0.0.1:1".to_owned() }
}

fn open(world: &mut World, id: ClientId, end: End) {
    let is_slow = world.random.chance(20);
    world.network.connections.push(Connection { id, end, posted: VecDeque::new(), ends: false, is_slow });
}

fn go_on_made(own: &mut World, worlds: &Worlds, at: usize, (to, socket): (u16, usize), random: &mut Random) {
    let connection = &mut own.network.connections[at];
    let id = connection.id;
    if !connection.posted.is_empty() && random.chance(50) {
        let part = some_of(random, &mut connection.posted, usize::MAX);
        at_end(worlds, own, to, |other| other.client_sends(socket, &part));
        own.network.tell(id, Event::Sent(part.len() as u64));
        return;
    }
    let mut bytes = VecDeque::from(at_end(worlds, own, to, |other| std::mem::take(&mut other.sockets[socket].to_client)));
    if !bytes.is_empty() {
        let part = some_of(random, &mut bytes, usize::MAX);
        at_end(worlds, own, to, |other| other.sockets[socket].to_client = bytes.into());
        own.network.tell(id, Event::Received(part));
    } else if at_end(worlds, own, to, |other| other.sockets[socket].is_closed) {
        own.network.connections.remove(at);
        at_end(worlds, own, to, |other| other.client_leaves(socket));
        own.network.tell(id, Event::Closed);
    }
}

fn go_on_accepted(own: &mut World, at: usize, index: usize, random: &mut Random) {
    let (connection, socket) = (&mut own.network.connections[at], &mut own.sockets[index]);
    let (id, posted) = (connection.id, !connection.posted.is_empty());
    let room = UNREAD_MAX.saturating_sub(socket.to_client.len());
    let is_over = socket.to_node.is_empty() && socket.client_end.is_some() || connection.ends && !posted;
    let sends_first = posted && random.chance(50);
    if !socket.to_node.is_empty() && !sends_first {
        let part = some_of(random, &mut socket.to_node, usize::MAX);
        own.network.tell(id, Event::Received(part));
    } else if is_over {
        own.network.connections.remove(at);
        own.node_closes(index);
        own.network.tell(id, Event::Closed);
    } else if room > 0 {
        let part = some_of(random, &mut connection.posted, room);
        socket.to_client.extend_from_slice(&part);
        own.network.tell(id, Event::Sent(part.len() as u64));
    }
}

/// Removes and returns a prefix of `queue` of at most `most` bytes, usually as long as possible.
fn some_of(random: &mut Random, queue: &mut VecDeque<u8>, most: usize) -> Vec<u8> {
    let most = most.min(queue.len());
    let len = if random.chance(70) { most } else { random.below(most + 1) };
    queue.drain(..len).collect()
}

/// Lets nothing pass between two nodes until [`heal`]. Neither is told.
pub(crate) fn partition(worlds: &Worlds, one: u16, other: u16) {
    story::note(|| format!("nodes {one} and {other} cannot reach each other"));
    world(worlds, one).network.unreachable.push(other);
    world(worlds, other).network.unreachable.push(one);
}

pub(crate) fn heal(worlds: &Worlds) {
    worlds.iter().for_each(|world| world.borrow_mut().network.unreachable.clear());
}

/// Breaks a node's outgoing connections; both sides notice. The node still receives a random prefix of the bytes in flight to it.
pub(crate) fn cut(worlds: &Worlds, port: u16, random: &mut Random) {
    story::note(|| format!("the connections that node {port} has made are cut"));
    let own = &mut *world(worlds, port);
    for connection in std::mem::take(&mut own.network.connections) {
        let End::Made(to, Some(socket)) = connection.end else {
            own.network.connections.push(connection);
            continue;
        };

        let mut bytes = at_end(worlds, own, to, |other| std::mem::take(&mut other.sockets[socket].to_client));
        bytes.truncate(random.up_to(bytes.len()));
        if !bytes.is_empty() {
            own.network.tell(connection.id, Event::Received(bytes));
        }
        at_end(worlds, own, to, |other| other.client_leaves(socket));
        own.network.tell(connection.id, Event::Closed);
    }
}

/// Closes a node's end of all its connections when its process ends. Call this before [`World::end`].
pub(crate) fn end(worlds: &Worlds, port: u16) {
    let own = &mut *world(worlds, port);
    for connection in std::mem::take(&mut own.network.connections) {
        if let End::Made(to, Some(socket)) | End::ShutDown(to, Some(socket)) = connection.end {
            at_end(worlds, own, to, |other| other.client_leaves(socket));
        }
    }
}

/// Lets the bytes that a node has sent outlast its process. Call this before [`end`], which discards them otherwise.
pub(crate) fn linger(worlds: &Worlds, port: u16) {
    for connection in &world(worlds, port).network.connections {
        if let End::Made(to, Some(socket)) = connection.end
            && to != port
        {
            world(worlds, to).client_ends(socket, ClientEnd::Closed);
        }
    }
}

/// The simulated [`Transport`] of one node.
pub(crate) struct Way(pub SendWrapper<Rc<RefCell<World>>>);

impl Transport for Way {
    fn connect(&mut self, connection: ClientId, to: &Address, _: crate::peers::transport::Purpose) {
        open(&mut self.0.borrow_mut(), connection, End::Made(to.port, None));
    }

    fn adopt(&mut self, connection: ClientId, socket: OwnedFd, _: Option<Box<crate::tls::Session>>) -> io::Result<()> {
        let is_it = |(fd, _): &(RawFd, usize)| *fd == socket.as_raw_fd();
        let given_away = |world: &mut World| {
            let at = world.network.given_away.iter().position(is_it).expect("a core has given it away");
            world.network.given_away.swap_remove(at).1
        };
        let index = given_away(&mut self.0.borrow_mut());
        open(&mut self.0.borrow_mut(), connection, End::Accepted(index));
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        let connections = &mut self.0.borrow_mut().network.connections;
        let Some(connection) = connections.iter_mut().find(|known| known.id == connection) else { return };
        match post {
            Post::Bytes(bytes) => connection.posted.extend(&bytes[..]),
            Post::File { file, range } => {
                let mut all = vec![0; (range.end - range.start) as usize];
                file.read_exact_at(&mut all, range.start).expect("the file was written");
                connection.posted.extend(all);
            }
            Post::End => connection.ends = true,
        }
    }

    fn receive_lent(&mut self) -> Vec<(ClientId, Result<Vec<u8>, String>)> {
        Vec::from_iter(self.0.borrow_mut().network.lent.take().map(|(connection, bytes)| (connection, Ok(bytes))))
    }

    fn is_lent(&self, _: ClientId) -> bool {
        self.0.borrow_mut().random.chance(50)
    }

    fn shut_down(&mut self, connection: ClientId) {
        let world = &mut *self.0.borrow_mut();
        let Some(at) = world.network.connections.iter().position(|known| known.id == connection) else { return };
        match world.network.connections[at].end {
            End::Accepted(index) => {
                world.network.connections.remove(at);
                world.node_closes(index);
            }
            End::Made(to, socket) => world.network.connections[at].end = End::ShutDown(to, socket),
            End::ShutDown(..) => {}
        }
    }
}
