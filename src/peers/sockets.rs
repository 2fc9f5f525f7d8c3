//! [`Transport`] over the executor's sockets. Each connection has two tasks: one hands the bytes it reads to the [`Owner`], the other writes what was posted.

use super::tasks::{self, Listener, Stream, spawn};
use super::transport::{Ends, Owner, Post, Purpose, Transport};
use super::wire::Wire;
use crate::core::shared::Node;
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use crate::resolver;
use crate::tls::Session;
use async_channel::{Receiver, Sender};
use futures_lite::{AsyncReadExt, AsyncWriteExt, io};
use kvconfig::Config;
use kvconfig::structures::os_reason;
use kvmachine::Address;
use kvreplication::backlog::Chunk;
use kvshard::keyspace::ClientId;
use socket2::{Domain, SockAddr, Socket, Type};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::fs::File;
use std::io::IoSlice;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// Initial size of a connection's read buffer, and its size after a read has filled it. Most connections carry little data, and
/// there may be hundreds.
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 64 << 10;
/// Delay before the next attempt after `accept` has failed, for example for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Bytes of a file, or of a long message, that are sent at once.
const PART_BYTES: usize = 256 << 10;
/// Posts that are sent with one system call.
const GATHERED_MAX: usize = 256;
/// Interval at which a connection's read task polls the owner while the owner accepts no more bytes.
const ROOM_LOOK: Duration = Duration::from_millis(1);
const WARNING_PAUSE_MS: i64 = 1000;

/// The owner of the sockets, as the executor's tasks share it. No task keeps it borrowed across an await.
type Shared = Rc<RefCell<dyn Owner>>;

pub(crate) struct Sockets {
    node: Arc<Node>,
    owner: Weak<RefCell<dyn Owner>>,
    connections: Connections,
}

/// Connections that were not shut down, including those still being made. Clones share them.
#[derive(Clone, Default)]
struct Connections {
    by_id: Rc<RefCell<HashMap<ClientId, Open>>>,
    /// The steady time from which a fault of TLS may be logged again.
    next_warning_ms: Rc<Cell<i64>>,
}

struct Open {
    /// The queue of the task that writes.
    posts: Sender<Post>,
    /// `None` while the connection is being made.
    wire: Option<Arc<Wire>>,
    /// Lets the task that reads go on, after the owner has taken the reading.
    recalls: Sender<()>,
}

/// What a connection's tasks wait for.
struct Queues {
    posted: Receiver<Post>,
    recalled: Receiver<()>,
}

impl Sockets {
    pub(crate) fn new(node: Arc<Node>, owner: Weak<RefCell<dyn Owner>>) -> Sockets {
        Sockets { node, owner, connections: Connections::default() }
    }

    /// Accepts connections from a listening socket: those of a cluster's bus.
    pub(crate) fn accept(&self, listener: Listener) {
        spawn(accept(listener, self.node.clone(), self.owner.clone(), self.connections.clone()));
    }
}

impl Connections {
    fn open(&self, connection: ClientId) -> Queues {
        let (posts, posted) = async_channel::unbounded();
        let (recalls, recalled) = async_channel::bounded(1);
        self.by_id.borrow_mut().insert(connection, Open { posts, wire: None, recalls });
        Queues { posted, recalled }
    }

    fn post(&self, connection: ClientId, post: Post) {
        if let Some(open) = self.by_id.borrow().get(&connection) {
            // If the write task has ended, the owner gets a `closed` call.
            let _ended = open.posts.try_send(post);
        }
    }

    /// Logs a fault of TLS, unless another one was logged just before.
    fn warn(&self, why: &str) {
        if SteadyMs::now().0 >= self.next_warning_ms.get() {
            self.next_warning_ms.set(SteadyMs::now().0 + WARNING_PAUSE_MS);
            log::warning(&format!("Error on a TLS connection with another node: {why}"));
        }
    }

    fn shut_down(&self, connection: ClientId) {
        if let Some(Open { wire: Some(wire), .. }) = self.by_id.borrow_mut().remove(&connection) {
            // This ends the read task; the write task ends because `posts` is dropped.
            let _already = wire.socket.shutdown(Shutdown::Both);
        }
    }
}

impl Transport for Sockets {
    fn connect(&mut self, connection: ClientId, to: &Address, purpose: Purpose) {
        if let Some(owner) = self.owner.upgrade() {
            let queues = self.connections.open(connection);
            let line = Line { owner, connections: self.connections.clone(), connection };
            spawn(connect(line, to.clone(), purpose, self.node.clone(), queues));
        }
    }

    fn adopt(&mut self, connection: ClientId, socket: OwnedFd, tls: Option<Box<Session>>) -> io::Result<()> {
        let own = Socket::from(socket.try_clone()?);
        let stream = tasks::stream_of(socket)?;
        if self.node.current_config().repl_disable_tcp_nodelay {
            let _sooner_with = own.set_tcp_nodelay(false);
        }
        if let Some(owner) = self.owner.upgrade() {
            let queues = self.connections.open(connection);
            let line = Line { owner, connections: self.connections.clone(), connection };
            serve(line, stream, Wire::new(own, tls), queues);
        }
        Ok(())
    }

    fn post(&mut self, connection: ClientId, post: Post) {
        self.connections.post(connection, post);
    }

    fn reset(&mut self, connection: ClientId) {
        if let Some(Open { wire: Some(wire), .. }) = self.connections.by_id.borrow().get(&connection) {
            let _closed_already = wire.socket.set_linger(Some(Duration::ZERO));
        }
        self.shut_down(connection);
    }

    fn shut_down(&mut self, connection: ClientId) {
        self.connections.shut_down(connection);
    }

    fn recall(&mut self, connection: ClientId) {
        if let Some(open) = self.connections.by_id.borrow().get(&connection) {
            let _has_ended = open.recalls.try_send(());
        }
    }
}

/// The handle to one connection that its tasks hold.
#[derive(Clone)]
struct Line {
    owner: Shared,
    connections: Connections,
    connection: ClientId,
}

impl Line {
    fn closed(&self, why: &str) {
        self.connections.shut_down(self.connection);
        self.owner.borrow_mut().closed(SteadyMs::now().0, self.connection, why);
    }

    /// An error is a fault of TLS.
    fn received(&self, bytes: &[u8], wire: &Wire) -> Result<(), String> {
        let plain = wire.decrypt(bytes).inspect_err(|why| self.connections.warn(why))?;
        self.send_due(wire);
        if !plain.is_empty() {
            self.owner.borrow_mut().received(SteadyMs::now().0, self.connection, &plain);
        }
        Ok(())
    }

    /// Has the write task send what the session has to say by itself.
    fn send_due(&self, wire: &Wire) {
        if wire.has_output() {
            self.connections.post(self.connection, Post::Bytes(Vec::new().into()));
        }
    }

    fn sent(&self, bytes: u64) {
        self.owner.borrow_mut().sent(SteadyMs::now().0, self.connection, bytes);
    }
}

async fn connect(line: Line, to: Address, purpose: Purpose, node: Arc<Node>, queues: Queues) {
    let config = node.current_config();
    let is_encrypted = match purpose {
        Purpose::Replication => config.tls_replication,
        Purpose::Cluster => config.tls_cluster,
    };
    let tls = if_wanted(is_encrypted, || node.tls.get()?.connect(&to.host));
    let connected = connect_to(to, &config).await.and_then(|connected| Ok((connected, tls?)));
    // The connection may have been shut down meanwhile.
    if !line.connections.by_id.borrow().contains_key(&line.connection) {
        return;
    }
    match connected {
        Ok(((stream, socket), tls)) => {
            let ends = ends(&socket);
            let told = line.clone();
            serve(line, stream, Wire::new(socket, tls), queues);
            told.owner.borrow_mut().connected(SteadyMs::now().0, told.connection, Ok(ends));
        }
        Err(error) => {
            line.connections.shut_down(line.connection);
            line.owner.borrow_mut().connected(SteadyMs::now().0, line.connection, Err(os_reason(&error)));
        }
    }
}

/// A session if one is wanted. A connection that is to be encrypted never goes without.
fn if_wanted(is_wanted: bool, begin: impl FnOnce() -> Option<Box<Session>>) -> io::Result<Option<Box<Session>>> {
    is_wanted.then(|| begin().ok_or_else(|| io::Error::other("TLS cannot be set up"))).transpose()
}

fn ends(socket: &Socket) -> Ends {
    let address = |address: io::Result<SockAddr>| address.ok().and_then(|address| address.as_socket());
    let text = |address: Option<SocketAddr>| address.map_or_else(String::new, |address| address.to_string());
    Ends { peer: text(address(socket.peer_addr())), local: text(address(socket.local_addr())) }
}

async fn accept(listener: Listener, node: Arc<Node>, owner: Weak<RefCell<dyn Owner>>, connections: Connections) {
    loop {
        let accepted = listener.accept().await;
        let Some(owner) = owner.upgrade() else { return };
        let tls = if_wanted(node.current_config().tls_cluster, || Some(node.tls.get()?.accept_node()));
        let (Ok((stream, socket)), Ok(tls)) = (accepted, tls) else {
            tasks::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _slower_without = socket.set_tcp_nodelay(true);
        let connection = node.clients.new_id();
        let ends = ends(&socket);
        let line = Line { owner: owner.clone(), connections: connections.clone(), connection };
        serve(line, stream, Wire::new(socket, tls), connections.open(connection));
        owner.borrow_mut().accepted(SteadyMs::now().0, connection, &ends);
    }
}

async fn connect_to(Address { host, port }: Address, config: &Config) -> io::Result<(Stream, Socket)> {
    let addresses = resolve(host, port).await?;
    if let Some(source) = config.bind_source_addr.path().to_str().filter(|source| !source.is_empty()) {
        let patience = Duration::from_secs(config.repl_timeout.into());
        // As in Redis, fall back to any source address if connecting from this one fails.
        if let Ok(socket) = connect_from(source, &addresses, patience).await {
            let _slower_without = socket.set_tcp_nodelay(true);
            return Ok((tasks::stream_of(socket.try_clone()?.into())?, socket));
        }
    }
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        match tasks::connect(address).await {
            Ok((stream, socket)) => {
                let _slower_without = socket.set_tcp_nodelay(true);
                return Ok((stream, socket));
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// After so long without an answer, a connection goes to the name's known addresses. A primary gives its Sentinels a second.
const RESOLVE_PATIENCE: Duration = Duration::from_millis(500);

async fn resolve(host: String, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let answer = resolver::resolve(&host);
    let mut backoff = Backoff::default();
    loop {
        let is_slow = backoff.waited >= RESOLVE_PATIENCE;
        let found = answer.try_recv().ok().or_else(|| resolver::latest(&host).filter(|known| is_slow && known.is_ok()));
        if let Some(found) = found {
            return Ok(found.map_err(io::Error::other)?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect());
        }
        backoff.sleep().await;
    }
}

/// Pauses between the polls for something that the executor cannot wait for. They grow with the time waited.
#[derive(Default)]
struct Backoff {
    waited: Duration,
}

impl Backoff {
    async fn sleep(&mut self) {
        let pause = Duration::from_millis(1) + self.waited / 4;
        tasks::sleep(pause).await;
        self.waited += pause;
    }
}

/// Connects from the address `source` (`bind-source-addr`).
async fn connect_from(source: &str, addresses: &[SocketAddr], patience: Duration) -> io::Result<Socket> {
    let sources = resolve(source.to_owned(), 0).await?;
    let mut failure = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in addresses {
        let Some(own) = sources.iter().find(|own| own.is_ipv4() == address.is_ipv4()) else { continue };
        match connect_bound(*own, *address, patience).await {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Binds a socket and connects it, which the executors do not offer. Polls instead of blocking, as the host may not answer.
async fn connect_bound(own: SocketAddr, to: SocketAddr, patience: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None)?;
    socket.bind(&own.into())?;
    socket
        .connect(&to.into())
        .or_else(|error| if error.raw_os_error() == Some(libc::EINPROGRESS) { Ok(()) } else { Err(error) })?;
    let mut backoff = Backoff::default();
    while socket.peer_addr().is_err() {
        if let Some(error) = socket.take_error()?.or_else(|| (backoff.waited > patience).then(|| io::ErrorKind::TimedOut.into()))
        {
            return Err(error);
        }
        backoff.sleep().await;
    }
    socket.set_nonblocking(false)?;
    Ok(socket)
}

/// Starts a connection's tasks. They do not run before the caller awaits.
fn serve(line: Line, stream: Stream, wire: Wire, Queues { posted, recalled }: Queues) {
    let (reads, socket) = io::split(stream);
    let wire = Arc::new(wire);
    if let Some(open) = line.connections.by_id.borrow_mut().get_mut(&line.connection) {
        open.wire = Some(wire.clone());
    }
    line.send_due(&wire);
    spawn(read(line.clone(), reads, wire.clone(), recalled));
    spawn(write(line, Writer { socket, wire }, posted));
}

/// The half of a connection that sends.
struct Writer {
    socket: io::WriteHalf<Stream>,
    wire: Arc<Wire>,
}

impl Writer {
    async fn write_all(&mut self, plain: &[u8]) -> io::Result<()> {
        self.socket.write_all(&self.wire.begin_write(plain)).await?;
        self.wire.end_write();
        Ok(())
    }

    async fn end(&mut self) {
        let _gone_already = self.socket.write_all(&self.wire.farewell()).await;
    }
}

async fn read(line: Line, mut socket: io::ReadHalf<Stream>, wire: Arc<Wire>, recalled: Receiver<()>) {
    line.owner.borrow_mut().opened(line.connection, &wire);
    let mut buffer = vec![0; READ_BYTES_MIN];
    let why = loop {
        let len = match socket.read(&mut buffer).await {
            Ok(0) => break "Connection reset by peer".to_owned(),
            Ok(len) => len,
            Err(error) => break os_reason(&error),
        };
        if let Err(why) = line.received(&buffer[..len], &wire) {
            break why;
        }
        if len == buffer.len() && len < READ_BYTES_MAX {
            buffer = vec![0; READ_BYTES_MAX];
        }
        if len < READ_BYTES_MIN && line.owner.borrow_mut().take_reading(line.connection) {
            let _or_shut_down = recalled.recv().await;
        }
        tasks::share_thread().await;
        while !line.owner.borrow().wants_bytes(line.connection) {
            tasks::sleep(ROOM_LOOK).await;
        }
    };
    line.closed(&why);
}

async fn write(line: Line, mut socket: Writer, posted: Receiver<Post>) {
    let mut ahead = None;
    let why = loop {
        let post = match ahead.take() {
            Some(post) => Ok(post),
            None => posted.recv().await,
        };
        let written = match post {
            Ok(Post::Bytes(first)) => {
                let mut chunks = vec![first];
                ahead = gather(&mut chunks, &posted);
                write_chunks(&line, &mut socket, &chunks).await
            }
            Ok(Post::File { file, range }) => write_file(&line, &mut socket, &file, range).await,
            Ok(Post::End) => {
                socket.end().await;
                break String::new();
            }
            // The connection was shut down.
            Err(_) => return,
        };
        if let Err(error) = written {
            break os_reason(&error);
        }
    };
    line.closed(&why);
}

/// Adds the chunks that are already posted and fit into the same send. Returns the post that follows them, if it was taken.
fn gather(chunks: &mut Vec<Chunk>, posted: &Receiver<Post>) -> Option<Post> {
    let mut len = chunks.iter().map(|chunk| chunk.len()).sum::<usize>();
    loop {
        match posted.try_recv().ok()? {
            Post::Bytes(chunk) if len + chunk.len() <= PART_BYTES && chunks.len() < GATHERED_MAX => {
                len += chunk.len();
                chunks.push(chunk);
            }
            other => return Some(other),
        }
    }
}

async fn write_chunks(line: &Line, socket: &mut Writer, chunks: &[Chunk]) -> io::Result<()> {
    let parts: Vec<&[u8]> = chunks.iter().map(|chunk| &chunk[..]).collect();
    let len = parts.iter().map(|part| part.len()).sum();
    if len == 0 {
        return socket.write_all(&[]).await;
    } else if let [only] = parts[..] {
        write_bytes(socket, only).await?;
    } else {
        // glommio has no vectored writes.
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let sent = if socket.wire.is_encrypted() { 0 } else { socket.wire.send_now(&slices) };
        if sent < len {
            socket.write_all(&parts.concat()[sent..]).await?;
        }
    }
    line.sent(len as u64);
    Ok(())
}

/// Yields the CPU between the parts of a long message: a socket with a fast reader takes many megabytes without a wait.
async fn write_bytes(socket: &mut Writer, bytes: &[u8]) -> io::Result<()> {
    for part in bytes.chunks(PART_BYTES) {
        socket.write_all(part).await?;
        if part.len() == PART_BYTES {
            std::thread::yield_now();
        }
    }
    Ok(())
}

async fn write_file(line: &Line, socket: &mut Writer, file: &File, range: std::ops::Range<u64>) -> io::Result<()> {
    let mut buffer = vec![0; PART_BYTES];
    for at in range.clone().step_by(PART_BYTES) {
        let part = (range.end - at).min(PART_BYTES as u64);
        let buffer = &mut buffer[..part as usize];
        // The file was just written, so this read seldom waits for a disk.
        file.read_exact_at(buffer, at)?;
        socket.write_all(buffer).await?;
        line.sent(part);
        tasks::share_thread().await;
    }
    Ok(())
}
