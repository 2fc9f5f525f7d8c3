//! The connections of the metrics port: HTTP/1.1 by hyper, with or without TLS, in bounded number, time and memory.

use super::access::Caller;
use super::{Addresses, Node, Tls, routes};
use crate::client::{Stream, within};
use async_executor::{LocalExecutor, Task};
use async_io::{Async, Timer};
use futures_lite::{StreamExt, stream};
use futures_rustls::TlsAcceptor;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;
use std::time::Duration;

/// One more connection closes the oldest. If it had to wait instead, idle connections could keep a probe out.
const CONNECTIONS_MAX: usize = 64;
/// A connection takes its socket, and a pair of sockets each to the node and to its Sentinel.
pub const DESCRIPTORS_MAX: u64 = 5 * CONNECTIONS_MAX as u64 + 16;
/// For a handshake, and for a request's head. A connection that is idle for so long is closed too.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const HEAD_BYTES_MAX: usize = 32 << 10;
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

pub struct Monitor {
    listeners: Vec<Async<TcpListener>>,
}

impl Monitor {
    pub fn new(listeners: impl IntoIterator<Item = TcpListener>) -> io::Result<Monitor> {
        Ok(Monitor { listeners: listeners.into_iter().map(Async::new).collect::<io::Result<_>>()? })
    }

    /// Serves on the calling thread until the process ends.
    pub fn run(self, node: Node) {
        let (node, executor, mut open) = (Rc::new(node), LocalExecutor::new(), VecDeque::<Task<()>>::new());
        let none = stream::pending().boxed();
        let mut incoming = self.listeners.iter().fold(none, |all, listener| stream::race(all, listener.incoming()).boxed());
        async_io::block_on(executor.run(async {
            while let Some(accepted) = incoming.next().await {
                match accepted {
                    Ok(socket) => {
                        let node = node.clone();
                        open.retain(|task| !task.is_finished());
                        if open.len() == CONNECTIONS_MAX {
                            open.pop_front();
                        }
                        // The fault of one connection concerns only its client.
                        open.push_back(executor.spawn(async move { _ = serve(&node, socket).await }));
                    }
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => {
                        (node.warn)(&format!("Error accepting a connection at metrics-port: {error}"));
                        Timer::after(ACCEPT_PAUSE).await;
                    }
                }
                futures_lite::future::yield_now().await;
            }
        }));
    }
}

async fn serve(node: &Node, socket: Async<TcpStream>) -> io::Result<()> {
    let addresses = Addresses { peer: socket.get_ref().peer_addr()?, local: socket.get_ref().local_addr()? };
    socket.get_ref().set_nodelay(true)?;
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
    http.timer(SmolTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(HEAD_BYTES_MAX).half_close(true);
    http.serve_connection(FuturesIo::new(stream), service).await.map_err(io::Error::other)
}
