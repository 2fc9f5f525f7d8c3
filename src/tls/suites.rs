//! Protocol versions, cipher suites and the security level, as OpenSSL reads them from the directives.

use super::fallback::Buffers;
use super::files::reason;
use crate::observe::log;
use kvconfig::Config;
use openssl::ssl::{Ssl, SslContext, SslContextBuilder, SslMethod, SslStream, SslVersion};
use rustls::crypto::aws_lc_rs::ALL_CIPHER_SUITES;
use rustls::server::Acceptor;
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, SupportedCipherSuite, SupportedProtocolVersion};

/// OpenSSL's security level without `@SECLEVEL`: 112 bits, such as RSA of 2048.
pub(crate) const LEVEL_DEFAULT: u32 = 2;
/// Higher levels forbid curves and hashes that sessions use.
const LEVEL_MAX: u32 = 3;
/// Appended to a cipher list, this leaves the suites that rustls has.
const ONLY_OF_RUSTLS: &str = "!kRSA:!kDHE:!PSK:!SRP:!aNULL:!eNULL:!SHA1:!SHA256:!SHA384:!AESCCM:!ARIA:!CAMELLIA";

/// What `tls-protocols`, `tls-ciphers` and `tls-ciphersuites` allow.
pub(crate) struct Policy {
    pub versions: Vec<&'static SupportedProtocolVersion>,
    /// The preferred one first.
    pub suites: Vec<SupportedCipherSuite>,
    pub level: u32,
    /// The same settings for OpenSSL.
    pub settings: SslContextBuilder,
}

impl Policy {
    /// An error names the directive and the cause.
    pub(crate) fn of(config: &Config) -> Result<Policy, String> {
        let versions = versions(config)?;
        let probe = settings(config, &versions)?.build();
        let level = probe.security_level();
        if level > LEVEL_MAX || String::from_utf8_lossy(&config.tls_ciphers).contains("SUITEB") {
            return Err(format!("tls-ciphers asks for Suite B or for more than @SECLEVEL={LEVEL_MAX}, which can't be enforced"));
        }
        let known = |id: CipherSuite| ALL_CIPHER_SUITES.iter().find(|suite| suite.suite() == id).copied();
        let suites: Vec<_> = offered(&probe).unwrap_or_default().into_iter().filter_map(known).collect();
        match versions.iter().find(|version| !suites.iter().any(|suite| suite.version() == **version)) {
            Some(version) => Err(no_suite(version)),
            None => Ok(Policy { settings: settings(config, &versions)?, versions, suites, level }),
        }
    }
}

fn versions(config: &Config) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let (names, mut versions) = (String::from_utf8_lossy(&config.tls_protocols).to_lowercase(), Vec::new());
    let unknown = |name: &str| format!("tls-protocols names '{}', but there are only TLSv1.2 and TLSv1.3", name.escape_debug());
    for name in if names.trim().is_empty() { "tlsv1.3 tlsv1.2" } else { &names }.split_whitespace() {
        match name {
            "tlsv1.3" => versions.push(&TLS13),
            "tlsv1.2" => versions.push(&TLS12),
            "tlsv1" | "tlsv1.1" if names.contains("tlsv1.2") || names.contains("tlsv1.3") => log::warning(&unknown(name)),
            _ => return Err(unknown(name)),
        }
    }
    Ok(versions)
}

fn settings(config: &Config, versions: &[&SupportedProtocolVersion]) -> Result<SslContextBuilder, String> {
    let mut settings = SslContext::builder(SslMethod::tls()).map_err(|error| reason(&error))?;
    let least = if versions.contains(&&TLS12) { SslVersion::TLS1_2 } else { SslVersion::TLS1_3 };
    let most = if versions.contains(&&TLS13) { SslVersion::TLS1_3 } else { SslVersion::TLS1_2 };
    let limited = settings.set_min_proto_version(Some(least)).and_then(|()| settings.set_max_proto_version(Some(most)));
    limited.map_err(|error| reason(&error))?;
    settings.set_security_level(LEVEL_DEFAULT);
    let [of_1_2, of_1_3] =
        [&config.tls_ciphers, &config.tls_ciphersuites].map(|list| String::from_utf8_lossy(list).replace('\0', "?"));
    // OpenSSL 4 has dropped this word. Of the suites that remain here, it has selected those with AES.
    let of_1_2 = if of_1_2.is_empty() { "DEFAULT".to_owned() } else { of_1_2.replace("FIPS", "AES") };
    // Without TLS 1.2 the list only sets the level.
    let list = if versions.contains(&&TLS12) { format!("{of_1_2}:{ONLY_OF_RUSTLS}") } else { of_1_2 };
    settings.set_cipher_list(&list).map_err(|error| format!("{} ({})", no_suite(&TLS12), reason(&error)))?;
    if !of_1_3.is_empty() {
        settings.set_ciphersuites(&of_1_3).map_err(|_| no_suite(&TLS13))?;
    }
    Ok(settings)
}

/// The suites that a client with these settings offers. The library's bindings have no other way to the list.
fn offered(settings: &SslContext) -> Option<Vec<CipherSuite>> {
    let (mut client, mut server) = (SslStream::new(Ssl::new(settings).ok()?, Buffers::default()).ok()?, Acceptor::default());
    let _waits_for_an_answer = client.connect();
    let mut hello = &client.get_ref().output[..];
    while server.read_tls(&mut hello).ok()? > 0 {}
    Some(server.accept().ok()??.client_hello().cipher_suites().to_vec())
}

fn no_suite(version: &SupportedProtocolVersion) -> String {
    match version == &TLS12 {
        true => "tls-ciphers allows none of the suites with ECDHE and AES-GCM or ChaCha20".to_owned(),
        false => "tls-ciphersuites allows none of the suites with AES-GCM or ChaCha20".to_owned(),
    }
}
