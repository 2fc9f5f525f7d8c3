//! Where a rehearsal takes place: on an open network, or with TLS and a password.
//!
//! With TLS, the servers and the operator use only the TLS ports. The test's own clients use the plain ones.

use crate::harness::certificates::Certificates;
use crate::harness::following::FOLLOWING;
use crate::harness::sentinels::{NAME, PASSWORD, hurry, monitoring, with_password};
use crate::harness::{Program, Server, free_port, ok};
use std::path::Path;
use std::sync::Mutex;

#[derive(Default)]
pub(crate) struct Site {
    pub certificates: Option<Certificates>,
    /// Each server's plain port and TLS port.
    ports: Mutex<Vec<(u16, u16)>>,
}

impl Site {
    pub(crate) fn open() -> Site {
        Site::default()
    }

    pub(crate) fn secured() -> Site {
        Site { certificates: Some(Certificates::new()), ..Site::default() }
    }

    /// Calls `start` with `options` and those for TLS.
    pub(crate) fn start(&self, options: &[&str], start: impl FnOnce(&[&str]) -> Server) -> Server {
        let Some(certificates) = &self.certificates else { return start(options) };
        let (port, files) = (free_port(), certificates.directives());
        let (text, files) = (port.to_string(), files.iter().map(String::as_str).collect::<Vec<_>>());
        let server =
            start(&[options, &files, &["--tls-port", &text, "--tls-replication", "yes", "--tls-cluster", "yes"]].concat());
        self.ports.lock().expect("not poisoned").push((server.port, port));
        server
    }

    pub(crate) fn node(&self, program: Program) -> Server {
        self.start(FOLLOWING, |options| Server::start(program, options))
    }

    pub(crate) fn sentinel(&self, program: Program, file: &Path) -> Server {
        let sentinel = self.start(&[&file.to_string_lossy(), "--sentinel"], |options| Server::start(program, options));
        hurry(&mut with_password(&sentinel));
        sentinel
    }

    /// The file of a Sentinel that monitors `primary`, and is too patient to fail over by itself.
    pub(crate) fn sentinel_file(&self, primary: &Server) -> String {
        let mut text = monitoring(self.announced_port(primary), 2);
        text += &format!("sentinel down-after-milliseconds {NAME} 30000\nsentinel failover-timeout {NAME} 15000\n");
        if self.certificates.is_some() {
            text += &format!("requirepass {PASSWORD}\nsentinel auth-pass {NAME} {PASSWORD}\n");
        }
        text
    }

    /// Gives the nodes the password, if the site has one.
    pub(crate) fn protect(&self, nodes: &[Server]) {
        for node in nodes.iter().filter(|_| self.certificates.is_some()) {
            ok(&mut node.client(), &format!("CONFIG SET masterauth {PASSWORD} requirepass {PASSWORD}"));
        }
    }

    /// The port under which other servers and the operator know a server.
    pub(crate) fn announced_port(&self, server: &Server) -> u16 {
        let ports = self.ports.lock().expect("not poisoned");
        ports.iter().find(|(plain, _)| *plain == server.port).map_or(server.port, |(_, tls)| *tls)
    }

    /// The plain port of the server that a Sentinel has named.
    pub(crate) fn plain_port(&self, announced: u16) -> u16 {
        let ports = self.ports.lock().expect("not poisoned");
        ports.iter().find(|(_, tls)| *tls == announced).map_or(announced, |(plain, _)| *plain)
    }
}
