//! A server's session on OpenSSL, for a client whose hello names the server in an invalid way, such as `HOST:PORT`.
//!
//! Redis ignores that name, and rustls ends the handshake. These sessions have the same versions, suites and checks of certificates
//! as all others, but are never resumed.

use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslContext, SslStream, SslVerifyMode};
use openssl::x509::X509;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;

/// What stands in for the socket.
#[derive(Default)]
pub(crate) struct Buffers {
    input: VecDeque<u8>,
    pub output: Vec<u8>,
}

impl Read for Buffers {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.input.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.input.read(to) }
    }
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// All that a server needs to begin such a session.
#[derive(Clone)]
pub(crate) struct Fallback {
    pub settings: SslContext,
    pub verifier: Arc<dyn ClientCertVerifier>,
}

pub(crate) struct FallbackSession {
    stream: SslStream<Buffers>,
    verifier: Arc<dyn ClientCertVerifier>,
    /// The plain bytes that wait for the end of the handshake. `None`: it has ended, and the client's certificate has passed.
    early: Option<Vec<u8>>,
}

impl Fallback {
    /// `hello`: all bytes that were received so far. `early`: the plain bytes that are to be sent first.
    pub(crate) fn accept(&self, hello: Vec<u8>, early: Vec<u8>) -> Result<FallbackSession, ErrorStack> {
        let (mut ssl, mut mode) = (Ssl::new(&self.settings)?, SslVerifyMode::PEER);
        if self.verifier.offer_client_auth() {
            mode.set(SslVerifyMode::FAIL_IF_NO_PEER_CERT, self.verifier.client_auth_mandatory());
            // `verifier` judges the certificate before any plain byte passes.
            ssl.set_verify_callback(mode, |_, _| true);
        }
        let stream = SslStream::new(ssl, Buffers { input: hello.into(), output: Vec::new() })?;
        Ok(FallbackSession { stream, verifier: self.verifier.clone(), early: Some(early) })
    }
}

impl FallbackSession {
    /// See [`Session::decrypt`](super::Session::decrypt). Returns whether the client has said that it sends no more.
    pub(crate) fn decrypt(&mut self, received: &[u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        self.stream.get_mut().input.extend(received);
        let mut record = [0; 4 << 10];
        loop {
            let step = if self.is_handshaking() { self.stream.accept().map(|()| 0) } else { self.stream.ssl_read(&mut record) };
            match step {
                Ok(_) if self.is_handshaking() => self.open()?,
                Ok(len) => plain.extend_from_slice(&record[..len]),
                Err(error) if error.code() == ErrorCode::WANT_READ => return Ok(false),
                Err(error) if error.code() == ErrorCode::ZERO_RETURN => return Ok(true),
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn open(&mut self) -> Result<(), String> {
        if let Some(own) = self.peer_certificate() {
            let chain = self.stream.ssl().peer_cert_chain().into_iter().flatten();
            let all = [&*own].into_iter().chain(chain).map(|certificate| certificate.to_der().map(CertificateDer::from));
            let all = all.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
            self.verifier.verify_client_cert(&all[0], &all[1..], UnixTime::now()).map_err(|error| error.to_string())?;
        }
        self.stream.write_all(&self.early.take().unwrap_or_default()).map_err(|error| error.to_string())
    }

    /// See [`Session::encrypt`](super::Session::encrypt).
    pub(crate) fn encrypt(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        match &mut self.early {
            Some(early) => early.extend_from_slice(plain),
            // Only a session that has ended refuses bytes.
            None => drop(self.stream.write_all(plain)),
        }
        out.extend(std::mem::take(&mut self.stream.get_mut().output));
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.stream.get_ref().output.is_empty()
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.early.is_some()
    }

    pub(crate) fn close(&mut self) {
        let _has_failed_before = self.stream.shutdown();
    }

    pub(crate) fn peer_certificate(&self) -> Option<X509> {
        self.stream.ssl().peer_certificate()
    }
}
