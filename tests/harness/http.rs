//! Requests to a node's `metrics-port`.

use super::PATIENCE;
use std::io::{Read, Write};
use std::net::TcpStream;

#[derive(Debug)]
pub(crate) struct Answer {
    pub status: u16,
    /// The header lines, with names in lower case.
    pub head: String,
    pub body: String,
}

impl Answer {
    /// `None`: the bytes are no HTTP response.
    pub(crate) fn read(bytes: &[u8]) -> Option<Answer> {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n")?;
        Some(Answer { status: head.split(' ').nth(1)?.parse().ok()?, head: head.to_owned(), body: body.to_owned() })
    }
}

/// A request after which the server closes the connection. Without a `Host` among `headers`, it is for localhost.
pub(crate) fn request(method: &str, path: &str, headers: &[&str]) -> String {
    let host = (!headers.iter().any(|header| header.starts_with("Host:"))).then_some("Host: localhost");
    let lines: String = headers.iter().copied().chain(host).map(|header| format!("{header}\r\n")).collect();
    format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n{lines}\r\n")
}

/// Sends any bytes. `None`: no response comes.
pub(crate) fn send(port: u16, bytes: &[u8]) -> Option<Answer> {
    let (mut stream, mut answer) = (TcpStream::connect(("127.0.0.1", port)).ok()?, Vec::new());
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let _refused_early = (stream.write_all(bytes), stream.read_to_end(&mut answer));
    Answer::read(&answer)
}

#[track_caller]
pub(crate) fn get(port: u16, path: &str, headers: &[&str]) -> Answer {
    send(port, request("GET", path, headers).as_bytes()).expect("a response")
}

/// The header that logs in as `user:password`.
pub(crate) fn basic(credentials: &str) -> String {
    format!("Authorization: Basic {}", base64::Engine::encode(&base64::engine::general_purpose::STANDARD, credentials))
}
