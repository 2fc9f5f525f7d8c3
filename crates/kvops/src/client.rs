//! A client of a Redis-compatible server, in RESP2, on any stream.
//!
//! The server may be of any make, or none at all: memory is taken only for bytes that have arrived.

use crate::address::Endpoint;
use std::borrow::Cow;
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::runtime::{self, Runtime};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// Longest line of a reply. Errors and simple strings are lines.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// Most arrays inside each other. `XINFO STREAM FULL` has seven.
const DEPTH_MAX: usize = 32;

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A reply.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Value {
    Nil,
    Integer(i64),
    /// A simple or a bulk string.
    Bytes(Vec<u8>),
    Error(String),
    Array(Vec<Value>),
}

impl Value {
    /// A string's bytes; none for any other reply.
    pub fn bytes(&self) -> &[u8] {
        if let Value::Bytes(bytes) = self { bytes } else { &[] }
    }

    /// A string or an integer as text, with U+FFFD for what is not UTF-8. Empty for any other reply.
    pub fn text(&self) -> Cow<'_, str> {
        if let Value::Integer(number) = self { number.to_string().into() } else { String::from_utf8_lossy(self.bytes()) }
    }

    /// Whether this is the error of a command that the server lacks, or that `rename-command` has taken away.
    pub fn is_unknown_command(&self) -> bool {
        matches!(self, Value::Error(error) if error.starts_with("ERR unknown command"))
    }

    /// An array's elements; none for any other reply.
    pub fn items(&self) -> &[Value] {
        if let Value::Array(items) = self { items } else { &[] }
    }

    /// The names and values of an array that stands for a map.
    pub fn pairs(&self) -> impl Iterator<Item = (&Value, &Value)> {
        self.items().as_chunks::<2>().0.iter().map(|pair| (&pair[0], &pair[1]))
    }

    /// The value of this name in an array that stands for a map.
    pub fn field(&self, name: &str) -> Option<&Value> {
        self.pairs().find(|(other, _)| other.bytes() == name.as_bytes()).map(|(_, value)| value)
    }
}

/// After an I/O error or a cancelled call, replies no longer match their commands: drop the client.
pub struct Client {
    stream: BufReader<Box<dyn Stream>>,
    /// Commands that have not been sent yet.
    queued: Vec<u8>,
}

impl Client {
    pub fn new(stream: impl Stream + 'static) -> Client {
        Client { stream: BufReader::new(Box::new(stream)), queued: Vec::new() }
    }

    /// `timeout` holds for each step. A Unix socket has no TLS.
    pub async fn connect(endpoint: &Endpoint, tls: Option<&Arc<ClientConfig>>, timeout: Duration) -> io::Result<Client> {
        let (host, port) = match endpoint {
            Endpoint::Unix(path) => return within(timeout, UnixStream::connect(path)).await.map(Client::new),
            Endpoint::Tcp { host, port } => (host.as_str(), *port),
        };
        let mut connected = Err(io::Error::other("the name has no address"));
        for address in within(timeout, lookup_host((host, port))).await? {
            connected = within(timeout, TcpStream::connect(address)).await;
            if connected.is_ok() {
                break;
            }
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        let Some(tls) = tls else { return Ok(Client::new(stream)) };
        let name = ServerName::try_from(host.to_owned()).unwrap_or(ServerName::from(Ipv4Addr::UNSPECIFIED));
        within(timeout, TlsConnector::from(tls.clone()).connect(name, stream)).await.map(Client::new)
    }

    /// Sends the queued commands, and gives up the protocol: for replies such as that to PSYNC.
    pub async fn into_stream(mut self) -> io::Result<BufReader<Box<dyn Stream>>> {
        self.stream.write_all(&self.queued).await?;
        self.stream.flush().await?;
        Ok(self.stream)
    }

    /// Sends a command and reads its reply. An error of the server is a [`Value::Error`].
    pub async fn call(&mut self, words: &[impl AsRef<[u8]>]) -> io::Result<Value> {
        self.queue(words);
        self.reply().await
    }

    /// Adds a command to the pipeline, which the next [`Client::reply`] sends.
    pub fn queue(&mut self, words: &[impl AsRef<[u8]>]) {
        encode(words, &mut self.queued);
    }

    /// Sends the queued commands, and reads the next reply.
    pub async fn reply(&mut self) -> io::Result<Value> {
        let mut sent = Ok(());
        if !self.queued.is_empty() {
            let (stream, queued) = (self.stream.get_mut(), std::mem::take(&mut self.queued));
            sent = async { stream.write_all(&queued).await.and(stream.flush().await) }.await;
        }
        // A server that refuses a client says why and closes at once, which can make the sending fail.
        self.value(0).await.map_err(|error| sent.err().unwrap_or(error))
    }

    async fn value(&mut self, depth: usize) -> io::Result<Value> {
        let line = self.line().await?;
        let (&kind, rest) = line.split_first().ok_or_else(not_resp)?;
        let number = || std::str::from_utf8(rest).ok().and_then(|digits| digits.parse::<i64>().ok()).ok_or_else(not_resp);
        match kind {
            b'+' => Ok(Value::Bytes(rest.to_vec())),
            b'-' => Ok(Value::Error(String::from_utf8_lossy(rest).into_owned())),
            b':' => number().map(Value::Integer),
            b'$' | b'*' if number()? < 0 => Ok(Value::Nil),
            b'$' => self.bulk(number()?.unsigned_abs()).await.map(Value::Bytes),
            b'*' if depth < DEPTH_MAX => {
                let mut items = Vec::new();
                for _ in 0..number()? {
                    items.push(Box::pin(self.value(depth + 1)).await?);
                }
                Ok(Value::Array(items))
            }
            _ => Err(not_resp()),
        }
    }

    async fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        if (&mut self.stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? == 0 {
            return Err(closed());
        }
        line.strip_suffix(b"\r\n").map(<[u8]>::to_vec).ok_or_else(not_resp)
    }

    async fn bulk(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if (&mut self.stream).take(length).read_to_end(&mut bytes).await? as u64 != length {
            return Err(closed());
        }
        self.line().await?.is_empty().then_some(bytes).ok_or_else(not_resp)
    }
}

fn not_resp() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the reply is not in Redis's protocol")
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the server has closed the connection")
}

/// Gives up `work` when `limit` has passed.
pub async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| io::Error::new(ErrorKind::TimedOut, format!("no answer within {} seconds", limit.as_secs()));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

/// Sockets and timers for the thread that blocks on it.
pub fn new_runtime() -> io::Result<Runtime> {
    runtime::Builder::new_current_thread().enable_all().build()
}

/// Appends a command in RESP.
pub(crate) fn encode(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    let _never_fails = io::Write::write_fmt(out, format_args!("*{}\r\n", words.len()));
    for word in words.iter().map(AsRef::as_ref) {
        let _never_fails = io::Write::write_fmt(out, format_args!("${}\r\n", word.len()));
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::block_on;
    use std::io::Cursor;

    fn read(bytes: &[u8]) -> Result<Value, ErrorKind> {
        block_on(Client::new(Cursor::new(bytes.to_vec())).reply()).map_err(|error| error.kind())
    }

    #[test]
    fn every_kind_of_reply_is_read() {
        let reply = read(b"*6\r\n+OK\r\n:-3\r\n$4\r\na\r\nb\r\n$-1\r\n-ERR no\r\n*0\r\n").unwrap();
        let (ok, text) = (Value::Bytes(b"OK".to_vec()), Value::Bytes(b"a\r\nb".to_vec()));
        assert_eq!(
            reply.items(),
            [ok, Value::Integer(-3), text, Value::Nil, Value::Error("ERR no".into()), Value::Array(vec![])]
        );
        assert_eq!(reply.field("OK").map(Value::text).as_deref(), Some("-3"));
    }

    #[test]
    fn what_is_no_reply_is_an_error() {
        for bytes in [&b"HTTP/1.1 400\r\n"[..], b"\r\n", b":x\r\n", b"$1\r\nab\r\n", &b"*1\r\n".repeat(100), &[b'+'; 100_000]] {
            assert_eq!(read(bytes), Err(ErrorKind::InvalidData));
        }
        for bytes in [&b""[..], b"$9223372036854775807\r\nab", b"*9223372036854775807\r\n:1\r\n"] {
            assert_eq!(read(bytes), Err(ErrorKind::UnexpectedEof));
        }
    }
}
