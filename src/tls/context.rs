//! All that new sessions need, made from the configuration and its files in one step.

use super::files::{Files, fault};
use super::groups::{self, Serving};
use super::session::Session;
use super::suites;
use super::trust::{self, Authorities, OfClients};
use crate::config::Config;
use crate::config::values::{Text, TlsAuthClients};
use crate::observe::clock;
use kvops::compare::TlsFiles;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ServerSessionMemoryCache, StoresServerSessions};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig};
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// Sessions that are cached if `tls-session-cache-size` sets no limit, and at most.
const CACHED_MAX: u32 = 1 << 18;

pub struct Context {
    for_clients: Arc<Serving>,
    /// Other nodes always have to show a certificate.
    for_bus: Arc<Serving>,
    /// For `metrics-port`, where probes come without a certificate.
    for_https: Arc<ServerConfig>,
    to_others: Arc<ClientConfig>,
    /// When the certificates expire, seconds since 1970, by their names in INFO.
    pub expiries: Vec<(&'static str, u64)>,
    config: Config,
    files: Files,
}

/// A certificate with its chain and key.
#[derive(Clone)]
struct Identity {
    key: Arc<SingleCertAndKey>,
    expiry: u64,
}

/// `prefix` begins the names of the three directives.
fn identity(
    files: &mut Files,
    provider: &CryptoProvider,
    prefix: &str,
    [chain, key, password]: [&Text; 3],
) -> Result<Identity, String> {
    let (of_chain, of_key) = (format!("{prefix}-cert-file"), format!("{prefix}-key-file"));
    let certificates = files.certificates(&of_chain, chain.path())?;
    let own = trust::parse(&certificates[0]).map_err(|_| fault(&of_chain, chain.path(), "the certificate is damaged"))?;
    let signer = provider.key_provider.load_private_key(files.key(&of_key, key.path(), password)?).map_err(|_| {
        fault(&of_key, key.path(), "it is no key of RSA with 2048 to 8192 bits, of ECDSA on P-256, P-384 or P-521, or of Ed25519")
    })?;
    if signer.public_key() != trust::public_key(&own).ok() {
        return Err(fault(&of_key, key.path(), format!("the key does not belong to the certificate {}", chain.path().display())));
    }
    Ok(Identity { key: Arc::new(CertifiedKey::new(certificates, signer).into()), expiry: trust::expiry(&own) })
}

fn authorities(files: &mut Files, provider: &CryptoProvider, config: &Config) -> Result<Authorities, String> {
    let mut trusted = Vec::new();
    if !config.tls_ca_cert_file.is_empty() {
        trusted.extend(files.certificates("tls-ca-cert-file", config.tls_ca_cert_file.path())?);
    }
    if !config.tls_ca_cert_dir.is_empty() {
        trusted.extend(files.certificates_in("tls-ca-cert-dir", config.tls_ca_cert_dir.path())?);
    }
    if trusted.is_empty() && (config.tls_auth_clients != TlsAuthClients::No || config.tls_replication || config.tls_cluster) {
        return Err("tls-auth-clients, tls-replication and tls-cluster need tls-ca-cert-file or tls-ca-cert-dir".to_owned());
    }
    let damaged = |_| "a certificate in tls-ca-cert-file or tls-ca-cert-dir is damaged".to_owned();
    Authorities::new(&trusted, provider.signature_verification_algorithms).map_err(damaged)
}

/// For the connections of `--compare`, which trusts the same certificates as a node does. An error names the flag and the cause.
pub fn for_comparing(named: &TlsFiles<'_>) -> Result<Arc<ClientConfig>, String> {
    const PASSWORD: &str = "KVCORE_COMPARE_KEY_PASSWORD";
    const AUTHORITIES: &str = "--compare-ca-cert-file";
    let (provider, mut files) = (CryptoProvider { kx_groups: groups::all(), ..aws_lc_rs::default_provider() }, Files::default());
    let trusted = files.certificates(AUTHORITIES, named.authorities)?;
    let authorities = Authorities::new(&trusted, provider.signature_verification_algorithms)
        .map_err(|_| fault(AUTHORITIES, named.authorities, "a certificate is damaged"))?;
    let builder = ClientConfig::builder_with_provider(Arc::new(provider.clone())).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous().with_custom_certificate_verifier(Arc::new(authorities));
    let Some((chain, key)) = named.identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let password = std::env::var_os(PASSWORD).unwrap_or_default();
    let texts = [chain.as_os_str(), key.as_os_str(), &password].map(|text| Text::new(text.as_bytes()));
    let own = identity(&mut files, &provider, "--compare", texts.each_ref());
    let own = own.map_err(|why| why.replace("--compare-key-file-pass", PASSWORD))?;
    Ok(Arc::new(builder.with_client_cert_resolver(own.key)))
}

impl Context {
    /// `None`: the configuration uses no TLS. An error names the directive or file, and the cause.
    pub fn load(config: &Config) -> Result<Option<Context>, String> {
        if config.tls_port == 0 && !config.tls_replication && !config.tls_cluster {
            return Ok(None);
        }
        if config.core_ports {
            return Err("core-ports cannot be used with TLS: these ports are not encrypted".to_owned());
        }
        let ((versions, cipher_suites), mut files) = (suites::allowed(config)?, Files::default());
        let provider = CryptoProvider { cipher_suites, kx_groups: groups::all(), ..aws_lc_rs::default_provider() };
        // The first use seeds the generator, which takes milliseconds. No client is to wait for that.
        provider.secure_random.fill(&mut [0]).map_err(|_| "there is no source of random numbers")?;
        let server =
            identity(&mut files, &provider, "tls", [&config.tls_cert_file, &config.tls_key_file, &config.tls_key_file_pass])?;
        let of_client = [&config.tls_client_cert_file, &config.tls_client_key_file, &config.tls_client_key_file_pass];
        let has_own = !config.tls_client_cert_file.is_empty() || !config.tls_client_key_file.is_empty();
        let client = if has_own { identity(&mut files, &provider, "tls-client", of_client)? } else { server.clone() };
        let authorities = Arc::new(authorities(&mut files, &provider, config)?);

        let of_clients = |is_mandatory| Arc::new(OfClients { authorities: authorities.clone(), is_mandatory });
        let configure = |provider, verifier: Arc<dyn ClientCertVerifier>, sessions: Arc<dyn StoresServerSessions>| {
            let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
            let mut made = builder.with_client_cert_verifier(verifier).with_cert_resolver(server.key.clone());
            made.ignore_client_order = config.tls_prefer_server_ciphers;
            made.send_tls13_tickets = usize::from(sessions.can_cache());
            made.session_storage = sessions;
            Ok(made)
        };
        let serving = |verifier: Arc<dyn ClientCertVerifier>, caches: bool| {
            let sessions: Arc<dyn StoresServerSessions> =
                if caches { Arc::new(Cache::new(config)) } else { Arc::new(NoServerSessionStorage {}) };
            let serving = Serving::new(&provider, |provider| configure(provider, verifier.clone(), sessions.clone()));
            serving.map(Arc::new).map_err(|error| error.to_string())
        };
        let of_https: Arc<dyn ClientCertVerifier> =
            if config.tls_auth_clients == TlsAuthClients::Yes { of_clients(false) } else { Arc::new(NoClientAuth) };
        let for_https = configure(Arc::new(provider.clone()), of_https, Arc::new(NoServerSessionStorage {}));
        let verifier: Arc<dyn ClientCertVerifier> = match config.tls_auth_clients {
            TlsAuthClients::No => Arc::new(NoClientAuth),
            asked => of_clients(asked == TlsAuthClients::Yes),
        };
        let builder = ClientConfig::builder_with_provider(Arc::new(provider.clone())).with_protocol_versions(&versions);
        let builder =
            builder.map_err(|error| error.to_string())?.dangerous().with_custom_certificate_verifier(authorities.clone());
        let mut to_others = builder.with_client_cert_resolver(client.key);
        to_others.resumption = Resumption::disabled();
        let expiries = [("server", Some(server.expiry)), ("client", Some(client.expiry)), ("ca", authorities.expiry())];
        Ok(Some(Context {
            for_clients: serving(verifier, config.tls_session_caching)?,
            for_bus: serving(of_clients(true), false)?,
            for_https: Arc::new(for_https.map_err(|error| error.to_string())?),
            to_others: Arc::new(to_others),
            expiries: expiries.into_iter().filter_map(|(name, expiry)| Some((name, expiry?))).collect(),
            config: config.clone(),
            files,
        }))
    }

    pub(super) fn has_changed(&self) -> bool {
        self.files.have_changed()
    }

    pub(super) fn load_again(&self) -> Result<Option<Context>, String> {
        Context::load(&self.config)
    }

    pub fn accept_client(&self) -> Box<Session> {
        Session::accept(self.for_clients.clone())
    }

    pub fn for_https(&self) -> Arc<ServerConfig> {
        self.for_https.clone()
    }

    pub fn accept_node(&self) -> Box<Session> {
        Session::accept(self.for_bus.clone())
    }

    /// A `host` that is a name is told to the other side, where a proxy may need it. `None`: the library has no randomness.
    pub fn connect(&self, host: &str) -> Option<Box<Session>> {
        let name = ServerName::try_from(host.to_owned()).unwrap_or(ServerName::from(Ipv4Addr::UNSPECIFIED));
        ClientConnection::new(self.to_others.clone(), name).ok().map(Session::connect)
    }
}

/// The library's cache of sessions, each stored with the second at which it ends.
#[derive(Debug)]
struct Cache {
    sessions: Arc<ServerSessionMemoryCache>,
    seconds: i64,
}

impl Cache {
    fn new(config: &Config) -> Cache {
        let size = Some(config.tls_session_cache_size).filter(|size| (1..CACHED_MAX).contains(size)).unwrap_or(CACHED_MAX);
        Cache { sessions: ServerSessionMemoryCache::new(size as usize), seconds: config.tls_session_cache_timeout.into() }
    }

    fn unless_ended(stored: Vec<u8>) -> Option<Vec<u8>> {
        let (end, session) = stored.split_first_chunk()?;
        (clock::wall_ms() / 1000 < i64::from_ne_bytes(*end)).then(|| session.to_vec())
    }
}

impl StoresServerSessions for Cache {
    fn put(&self, key: Vec<u8>, session: Vec<u8>) -> bool {
        self.sessions.put(key, [&(clock::wall_ms() / 1000 + self.seconds).to_ne_bytes()[..], &session].concat())
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.sessions.get(key).and_then(Cache::unless_ended)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.sessions.take(key).and_then(Cache::unless_ended)
    }

    fn can_cache(&self) -> bool {
        true
    }
}
