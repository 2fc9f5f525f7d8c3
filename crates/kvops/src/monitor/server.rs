//! The connections of the metrics port: HTTP/1.1 by hyper, with or without TLS, in bounded number, time and memory.

use super::access::Caller;
use super::{Addresses, Node, Tls, routes};
use crate::client::{Stream, new_runtime, within};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::{self, JoinHandle, LocalSet};
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

/// One more connection closes the oldest. If it had to wait instead, idle connections could keep a probe out.
const CONNECTIONS_MAX: usize = 64;
/// A connection takes its socket, and a pair of sockets each to the node and to its Sentinel.
pub const DESCRIPTORS_MAX: u64 = 5 * CONNECTIONS_MAX as u64 + 16;
/// For a handshake, and for a request's head. A connection that is idle for so long is closed too.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const HEAD_BYTES_MAX: usize = 32 << 10;
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);
const BEAT_INTERVAL: Duration = Duration::from_secs(1);

pub struct Monitor {
    listeners: Vec<TcpListener>,
    runtime: Runtime,
}

impl Monitor {
    pub fn new(sockets: impl IntoIterator<Item = std::net::TcpListener>) -> io::Result<Monitor> {
        let runtime = new_runtime()?;
        let mut listeners = Vec::new();
        for socket in sockets {
            let _entered = runtime.enter();
            socket.set_nonblocking(true)?;
            listeners.push(TcpListener::from_std(socket)?);
        }
        Ok(Monitor { listeners, runtime })
    }

    /// Serves on the calling thread until the process ends.
    pub fn run(self, node: Node) {
        let node = Rc::new(node);
        let open = Rc::<OpenConnections>::default();
        let tasks = LocalSet::new();
        for listener in self.listeners {
            tasks.spawn_local(accept(listener, node.clone(), open.clone()));
        }
        tasks.block_on(&self.runtime, async {
            loop {
                (node.beat)();
                sleep(BEAT_INTERVAL).await;
            }
        });
    }
}

/// The tasks of the connections, the oldest first.
type OpenConnections = RefCell<VecDeque<JoinHandle<()>>>;

async fn accept(listener: TcpListener, node: Rc<Node>, open: Rc<OpenConnections>) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => {
                let node = node.clone();
                let mut open = open.borrow_mut();
                open.retain(|task| !task.is_finished());
                if open.len() == CONNECTIONS_MAX
                    && let Some(oldest) = open.pop_front()
                {
                    oldest.abort();
                }
                // The fault of one connection concerns only its client.
                open.push_back(task::spawn_local(async move { _ = serve(&node, socket).await }));
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                (node.warn)(&format!("Error accepting a connection at metrics-port: {error}"));
                sleep(ACCEPT_PAUSE).await;
            }
        }
        task::yield_now().await;
    }
}

async fn serve(node: &Node, socket: TcpStream) -> io::Result<()> {
    let addresses = Addresses { peer: socket.peer_addr()?, local: socket.local_addr()? };
    socket.set_nodelay(true)?;
    let caller = Caller { addresses, needs_certificate: false, has_certificate: false };
    let Some(Tls { config, needs_certificate }) = (node.tls)() else { return serve_http(node, caller, socket).await };
    let stream = within(REQUEST_TIMEOUT, TlsAcceptor::from(config).accept(socket)).await?;
    let has_certificate = stream.get_ref().1.peer_certificates().is_some();
    serve_http(node, Caller { needs_certificate, has_certificate, ..caller }, stream).await
}

async fn serve_http(node: &Node, caller: Caller, stream: impl Stream) -> io::Result<()> {
    let service = service_fn(|request: hyper::Request<_>| async move {
        Ok::<_, Infallible>(routes::answer(node, caller, request.into_parts().0).await)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(HEAD_BYTES_MAX).half_close(true);
    http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}
