//! One connection's TLS: the bytes of the socket on one side, those of the protocol on the other.

use super::trust;
use crate::config::values::CertificateField;
use std::io::{BufRead, Write};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Plain bytes that are encrypted at once. The library holds a copy of them meanwhile.
const PART_BYTES: usize = 64 << 10;

pub struct Session {
    connection: rustls::Connection,
    has_ended: bool,
}

impl Session {
    pub(super) fn new(connection: impl Into<rustls::Connection>) -> Box<Session> {
        let mut connection = connection.into();
        connection.set_buffer_limit(None);
        Box::new(Session { connection, has_ended: false })
    }

    /// Takes bytes from the socket, and appends what they complete to `plain`. After an error, which is a text for the log, only
    /// [`Session::farewell`] is of use.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> Result<(), String> {
        while !received.is_empty() && !self.has_ended {
            self.connection.read_tls(&mut received).map_err(|error| error.to_string())?;
            let state = self.connection.process_new_packets().map_err(|error| error.to_string())?;
            self.has_ended = state.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(part @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(part);
                let len = part.len();
                reader.consume(len);
            }
        }
        Ok(())
    }

    /// Appends to `out` what is due on the socket, then `plain`. During the handshake `plain` is kept until that is over.
    pub fn encrypt(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        for part in plain.chunks(PART_BYTES).chain(plain.is_empty().then_some(plain)) {
            // The buffer has no limit, so only a session that has ended refuses bytes.
            let _ended = self.connection.writer().write_all(part);
            while self.connection.wants_write() {
                self.connection.write_tls(out).expect("a vector takes everything");
            }
        }
    }

    /// Whether [`Session::encrypt`] has something to send even without plain bytes.
    pub fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the other side has said that it sends no more.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The last bytes for the socket: the alert about an error, or the notice of an orderly end.
    pub fn farewell(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.connection.send_close_notify();
        self.encrypt(&[], &mut out);
        out
    }

    /// The names in a field of the other side's certificate, which has been checked.
    pub fn peer_names(&self, field: CertificateField) -> Vec<String> {
        let shown = self.connection.peer_certificates().and_then(<[_]>::first).filter(|_| field != CertificateField::Off);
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
