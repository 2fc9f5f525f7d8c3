//! One connection's TLS: the bytes of the socket on one side, those of the protocol on the other.

use super::groups::Serving;
use super::trust;
use crate::config::values::CertificateField;
use rustls::server::{AcceptedAlert, Acceptor};
use rustls::{ClientConnection, Connection};
use std::io::{BufRead, Write};
use std::sync::Arc;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Plain bytes that are encrypted at once. The library holds a copy of them meanwhile.
const PART_BYTES: usize = 64 << 10;

pub struct Session {
    stage: Stage,
    has_ended: bool,
}

enum Stage {
    /// A server waits for the client's hello, which selects its configuration. `early` holds the plain bytes that are to be sent.
    Hello {
        acceptor: Acceptor,
        serving: Arc<Serving>,
        early: Vec<u8>,
    },
    /// The hello was refused; the alert is still to be sent.
    Refused(AcceptedAlert),
    Open(Connection),
}

impl Session {
    pub(super) fn accept(serving: Arc<Serving>) -> Box<Session> {
        Box::new(Session { stage: Stage::Hello { acceptor: Acceptor::default(), serving, early: Vec::new() }, has_ended: false })
    }

    pub(super) fn connect(mut connection: ClientConnection) -> Box<Session> {
        connection.set_buffer_limit(None);
        Box::new(Session { stage: Stage::Open(connection.into()), has_ended: false })
    }

    /// Takes bytes from the socket, and appends what they complete to `plain`. After an error, which is a text for the log, only
    /// [`Session::farewell`] is of use.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<(), String> {
        while !received.is_empty() && !self.has_ended {
            match &mut self.stage {
                Stage::Open(connection) => drop(connection.read_tls(&mut received).map_err(|error| error.to_string())?),
                _ => self.read_hello(&mut received)?,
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
        let Stage::Hello { acceptor, serving, early } = &mut self.stage else { return Err("the hello was refused".to_owned()) };
        acceptor.read_tls(received).map_err(|error| error.to_string())?;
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
            Err((error, alert)) => {
                self.stage = Stage::Refused(alert);
                Err(error.to_string())
            }
        }
    }

    /// Appends to `out` what is due on the socket, then `plain`. During the handshake `plain` is kept until that is over.
    pub fn encrypt(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        let connection = match &mut self.stage {
            Stage::Hello { early, .. } => return early.extend_from_slice(plain),
            Stage::Refused(alert) => return alert.write_all(out).expect("a vector takes everything"),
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

    fn connection(&self) -> Option<&Connection> {
        if let Stage::Open(connection) = &self.stage { Some(connection) } else { None }
    }

    /// Whether [`Session::encrypt`] has something to send even without plain bytes.
    pub fn has_output(&self) -> bool {
        self.connection().is_some_and(|connection| connection.wants_write())
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection().is_none_or(|connection| connection.is_handshaking())
    }

    /// Whether the other side has said that it sends no more.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The last bytes for the socket: the alert about an error, or the notice of an orderly end.
    pub fn farewell(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Stage::Open(connection) = &mut self.stage {
            connection.send_close_notify();
        }
        self.encrypt(&[], &mut out);
        out
    }

    /// The names in a field of the other side's certificate, which has been checked.
    pub fn peer_names(&self, field: CertificateField) -> Vec<String> {
        let shown = self
            .connection()
            .and_then(|connection| connection.peer_certificates()?.first())
            .filter(|_| field != CertificateField::Off);
        let Some(certificate) = shown.and_then(|der| trust::parse(der).ok()) else { return Vec::new() };
        let tbs = certificate.tbs_certificate();
        if field == CertificateField::CommonName {
            return tbs.subject().common_name().into_iter().flatten().map(|name| name.value().into_owned()).collect();
        }
        let names = tbs.get_extension::<SubjectAltName>().into_iter().flatten().flat_map(|(_, names)| names.0);
        let uri = |name| if let GeneralName::UniformResourceIdentifier(uri) = name { Some(uri.to_string()) } else { None };
        names.filter_map(uri).collect()
    }
}
