//! Certificates as people make them with OpenSSL, and servers that use them.

use super::{Program, Server, free_port};
use std::process::Command;

/// An authority `ca`, and `node`: a certificate of version 1 from it, with a common name only.
pub(crate) struct Certificates {
    pub dir: tempfile::TempDir,
}

impl Certificates {
    pub(crate) fn new() -> Certificates {
        let made = Certificates { dir: tempfile::tempdir().expect("a temporary directory") };
        made.self_signed("ca");
        made.issue("node", "ca", "rsa:2048", "-days 30");
        made
    }

    pub(crate) fn openssl(&self, words: &str) {
        let output = Command::new("openssl").args(words.split_whitespace()).current_dir(self.dir.path()).output();
        let output = output.expect("openssl is installed");
        assert!(output.status.success(), "openssl {words}: {}", String::from_utf8_lossy(&output.stderr));
    }

    pub(crate) fn self_signed(&self, name: &str) {
        self.openssl(&format!("req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN={name} -keyout {name}.key -out {name}.crt"));
    }

    /// Makes `name.crt` and `name.key`. `key` follows `-newkey`, and `options` go to `openssl x509`.
    pub(crate) fn issue(&self, name: &str, issuer: &str, key: &str, options: &str) {
        self.openssl(&format!("req -new -newkey {key} -nodes -subj /O=Test/CN={name} -keyout {name}.key -out {name}.csr"));
        self.openssl(&format!(
            "x509 -req -in {name}.csr -CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial {options} -out {name}.crt"
        ));
    }

    pub(crate) fn path(&self, file: &str) -> String {
        self.dir.path().join(file).to_string_lossy().into_owned()
    }

    /// The directives of a server that shows `node`.
    pub(crate) fn directives(&self) -> Vec<String> {
        let files = [("cert", "node.crt"), ("key", "node.key"), ("ca-cert", "ca.crt")];
        files.into_iter().flat_map(|(kind, file)| [format!("--tls-{kind}-file"), self.path(file)]).collect()
    }

    /// A server with both ports; the second result is that for TLS. The first of `extra` may be a file.
    pub(crate) fn server(&self, program: Program, extra: &[&str]) -> (Server, u16) {
        let (port, own) = (free_port(), self.directives());
        let (text, (file, options)) =
            (port.to_string(), extra.split_at(extra.iter().take(1).filter(|first| !first.starts_with("--")).count()));
        let own: Vec<&str> = own.iter().map(String::as_str).chain(["--tls-port", &text]).collect();
        (Server::start(program, &[file, &own, options].concat()), port)
    }

    /// What OpenSSL's own client prints about a connection on which it shows the certificate `name`, and sends PING and QUIT.
    pub(crate) fn s_client(&self, port: u16, name: &str, options: &str) -> String {
        std::fs::write(self.path("input"), "PING\r\nQUIT\r\n").expect("written");
        let own = format!("-cert {name}.crt -cert_chain {name}.crt -key {name}.key");
        let words = format!("s_client -connect 127.0.0.1:{port} -no-CApath -no-CAstore -CAfile ca.crt {own} -ign_eof {options}");
        let mut command = Command::new("openssl");
        command.args(words.split_whitespace()).current_dir(self.dir.path());
        let output = command.stdin(std::fs::File::open(self.path("input")).expect("written")).output();
        String::from_utf8_lossy(&output.expect("openssl is installed").stdout).into_owned()
    }

    /// Whether the server answers a client that shows `name`, however weak that is, and does not judge the server.
    pub(crate) fn is_let_in(&self, port: u16, name: &str, options: &str) -> bool {
        self.s_client(port, name, &format!("-cipher ALL:@SECLEVEL=0 {options}")).contains("+PONG")
    }

    /// All that redis-cli prints for these words, if it shows the certificate `name`; none if that is empty.
    pub(crate) fn cli(&self, port: u16, name: &str, words: &str) -> String {
        let mut command = Command::new("redis-cli");
        command.args(["-h", "127.0.0.1", "-p", &port.to_string(), "--tls", "--cacert", "ca.crt"]).current_dir(self.dir.path());
        if !name.is_empty() {
            command.args(["--cert", &format!("{name}.crt"), "--key", &format!("{name}.key")]);
        }
        let output = command.args(words.split_whitespace()).output().expect("redis-cli is installed");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned()
    }
}
