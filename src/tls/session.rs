//! One connection's TLS: the bytes of the socket on one side, those of the protocol on the other.

use super::fallback::FallbackSession;
use super::groups::Serving;
use kvconfig::values::CertificateField;
use openssl::nid::Nid;
use openssl::x509::X509;
use rustls::server::{AcceptedAlert, Acceptor};
use rustls::{ClientConnection, Connection, Error, PeerMisbehaved};
use std::io::{BufRead, Write};
use std::sync::Arc;

/// Plain bytes that are encrypted at once. The library holds a copy of them meanwhile.
const PART_BYTES: usize = 64 << 10;

pub(crate) struct Session {
    stage: Stage,
    has_ended: bool,
}

enum Stage {
    /// A server waits for the client's hello, which selects its configuration. `early` holds the plain bytes that are to be sent.
    Hello {
        acceptor: Acceptor,
        /// What `acceptor` has got, which limits its length.
        hello: Vec<u8>,
        serving: Arc<Serving>,
        early: Vec<u8>,
    },
    /// The hello was refused; the alert is still to be sent.
    Refused(AcceptedAlert),
    Open(Connection),
    Fallback(FallbackSession),
}

impl Session {
    pub(super) fn accept(serving: Arc<Serving>) -> Box<Session> {
        Box::new(Session {
            stage: Stage::Hello { acceptor: Acceptor::default(), hello: Vec::new(), serving, early: Vec::new() },
            has_ended: false,
        })
    }

    pub(super) fn connect(mut connection: ClientConnection) -> Box<Session> {
        connection.set_buffer_limit(None);
        Box::new(Session { stage: Stage::Open(connection.into()), has_ended: false })
    }

    /// Takes bytes from the socket, and appends what they complete to `plain`. After an error, which is a text for the log, only
    /// [`Session::farewell`] is of use.
    pub(crate) fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<(), String> {
        while !received.is_empty() && !self.has_ended {
            match &mut self.stage {
                Stage::Open(connection) => drop(connection.read_tls(&mut received).map_err(|error| error.to_string())?),
                Stage::Fallback(_) => {}
                Stage::Hello { .. } | Stage::Refused(_) => self.read_hello(&mut received)?,
            }
            if let Stage::Fallback(session) = &mut self.stage {
                return session.decrypt(received, plain).map(|has_ended| self.has_ended = has_ended);
            }
            let Stage::Open(connection) = &mut self.stage else { continue };
            self.has_ended = connection.process_new_packets().map_err(|error| error.to_string())?.peer_has_closed();
            let mut reader = connection.reader();
            while let Ok(part @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(part);
                let len = part.len();
                reader.consume(len);
            }
        }
        Ok(())
    }

    /// Takes some bytes from the front of `received`, and opens the session if they complete the client's hello.
    #[cold]
    fn read_hello(&mut self, received: &mut &[u8]) -> Result<(), String> {
        let Stage::Hello { acceptor, hello, serving, early } = &mut self.stage else {
            return Err("the hello was refused".to_owned());
        };
        let before = *received;
        hello.extend_from_slice(&before[..acceptor.read_tls(received).map_err(|error| error.to_string())?]);
        let Some(accepted) = acceptor.accept().transpose() else { return Ok(()) };
        let opened = accepted.and_then(|accepted| {
            let config = serving.for_groups(accepted.client_hello().named_groups().unwrap_or_default());
            accepted.into_connection(config)
        });
        match opened {
            Ok(mut connection) => {
                connection.set_buffer_limit(None);
                let kept = connection.writer().write_all(early);
                self.stage = Stage::Open(connection.into());
                kept.map_err(|error| error.to_string())
            }
            Err((Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName), _)) => {
                let session = serving.fallback.accept(std::mem::take(hello), std::mem::take(early));
                self.stage = Stage::Fallback(session.map_err(|error| error.to_string())?);
                Ok(())
            }
            Err((error, alert)) => {
                self.stage = Stage::Refused(alert);
                Err(error.to_string())
            }
        }
    }

    /// Appends to `out` what is due on the socket, then `plain`. During the handshake `plain` is kept until that is over.
    pub(crate) fn encrypt(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        let connection = match &mut self.stage {
            Stage::Hello { early, .. } => return early.extend_from_slice(plain),
            Stage::Refused(alert) => return alert.write_all(out).expect("a vector takes everything"),
            Stage::Fallback(session) => return session.encrypt(plain, out),
            Stage::Open(connection) => connection,
        };
        for part in plain.chunks(PART_BYTES).chain(plain.is_empty().then_some(plain)) {
            // The buffer has no limit, so only a session that has ended refuses bytes.
            let _ended = connection.writer().write_all(part);
            while connection.wants_write() {
                connection.write_tls(out).expect("a vector takes everything");
            }
        }
    }

    /// Whether [`Session::encrypt`] has something to send even without plain bytes.
    pub(crate) fn has_output(&self) -> bool {
        match &self.stage {
            Stage::Open(connection) => connection.wants_write(),
            Stage::Fallback(session) => session.has_output(),
            Stage::Hello { .. } | Stage::Refused(_) => false,
        }
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        match &self.stage {
            Stage::Open(connection) => connection.is_handshaking(),
            Stage::Fallback(session) => session.is_handshaking(),
            Stage::Hello { .. } | Stage::Refused(_) => true,
        }
    }

    /// Whether the other side has said that it sends no more.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The last bytes for the socket: the alert about an error, or the notice of an orderly end.
    pub(crate) fn farewell(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        match &mut self.stage {
            Stage::Open(connection) => connection.send_close_notify(),
            Stage::Fallback(session) => session.close(),
            Stage::Hello { .. } | Stage::Refused(_) => {}
        }
        self.encrypt(&[], &mut out);
        out
    }

    /// The names in a field of the other side's certificate, which has been checked.
    pub(crate) fn peer_names(&self, field: CertificateField) -> Vec<String> {
        let shown = match &self.stage {
            _ if field == CertificateField::Off => None,
            Stage::Open(connection) => connection.peer_certificates().and_then(|all| X509::from_der(all.first()?).ok()),
            Stage::Fallback(session) => session.peer_certificate(),
            Stage::Hello { .. } | Stage::Refused(_) => None,
        };
        let Some(certificate) = shown else { return Vec::new() };
        if field == CertificateField::CommonName {
            let first = certificate.subject_name().entries_by_nid(Nid::COMMONNAME).next();
            return first.and_then(|name| name.data().to_string().ok()).into_iter().collect();
        }
        certificate.subject_alt_names().into_iter().flatten().filter_map(|name| name.uri().map(str::to_owned)).collect()
    }
}
