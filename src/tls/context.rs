//! All that new sessions need, made from the configuration and its files in one step.

use super::fallback::Fallback;
use super::files::{Files, Trusted, fault, reason};
use super::groups::{self, Serving};
use super::session::Session;
use super::suites::{LEVEL_DEFAULT, Policy};
use super::trust::{self, Authorities, OfClients};
use crate::observe::clock::SteadyMs;
use crate::observe::log;
use kvconfig::Config;
use kvconfig::values::{Text, TlsAuthClients};
use kvops::compare::TlsFiles;
use openssl::error::ErrorStack;
use openssl::pkey::{PKey, Private};
use openssl::ssl::{SslContext, SslContextBuilder, SslMethod, SslOptions, SslSessionCacheMode};
use openssl::x509::{X509, X509VerifyResult};
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ServerSessionMemoryCache, StoresServerSessions};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, ServerConfig};
use std::net::Ipv4Addr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Sessions that are cached if `tls-session-cache-size` sets no limit, and at most.
const CACHED_MAX: u32 = 1 << 18;

pub(crate) struct Context {
    for_clients: Arc<Serving>,
    /// Other nodes always have to show a certificate.
    for_bus: Arc<Serving>,
    /// For `metrics-port`, where probes come without a certificate.
    for_https: Arc<ServerConfig>,
    to_others: Arc<ClientConfig>,
    /// When the certificates expire, seconds since 1970, by their names in INFO.
    pub expiries: Vec<(&'static str, u64)>,
    /// The log has named the certificates that had expired at this time, seconds since 1970.
    warned_until: AtomicU64,
    config: Config,
    files: Files,
}

/// A certificate with its chain and key.
#[derive(Clone)]
struct Identity {
    certificate: X509,
    /// What is sent behind the certificate.
    chain: Vec<X509>,
    /// Its issuers, from `chain` and from the authorities.
    issuers: Vec<X509>,
    key: PKey<Private>,
    for_rustls: Arc<SingleCertAndKey>,
}

/// Reads the identities of one configuration.
struct Reader<'a> {
    files: &'a mut Files,
    provider: &'a CryptoProvider,
    authorities: &'a Authorities,
    /// OpenSSL's security level.
    level: u32,
}

impl Reader<'_> {
    /// The node's identities as a server and as a client.
    fn both(mut self, config: &Config) -> Result<[Identity; 2], String> {
        let server = self.identity("tls", [&config.tls_cert_file, &config.tls_key_file, &config.tls_key_file_pass])?;
        let of_client = [&config.tls_client_cert_file, &config.tls_client_key_file, &config.tls_client_key_file_pass];
        let has_own = !config.tls_client_cert_file.is_empty() || !config.tls_client_key_file.is_empty();
        let client = if has_own { self.identity("tls-client", of_client)? } else { server.clone() };
        Ok([server, client])
    }

    /// `prefix` begins the names of the three directives.
    fn identity(&mut self, prefix: &str, [chain_file, key_file, password]: [&Text; 3]) -> Result<Identity, String> {
        let (of_chain, of_key) = (format!("{prefix}-cert-file"), format!("{prefix}-key-file"));
        let in_chain = |error: ErrorStack| fault(&of_chain, chain_file.path(), reason(&error));
        let mut chain = self.files.certificates(&of_chain, chain_file.path())?;
        let (certificate, key) = (chain.remove(0), self.files.key(&of_key, key_file.path(), password)?);
        if !certificate.public_key().map_err(in_chain)?.public_eq(&key) {
            let why = format!("the key does not belong to the certificate {}", chain_file.path().display());
            return Err(fault(&of_key, key_file.path(), why));
        }
        let issuers = self.authorities.issuers(&certificate, &chain).map_err(in_chain)?;
        if chain.is_empty() {
            chain.extend(issuers.iter().filter(|issuer| issuer.issued(issuer) != X509VerifyResult::OK).cloned());
        }
        let encoded = key.private_key_to_pkcs8().ok().map(PrivatePkcs8KeyDer::from);
        let signer = encoded.and_then(|key| self.provider.key_provider.load_private_key(key.into()).ok()).ok_or_else(|| {
            let why = "it is no key of RSA with 2048 to 8192 bits, of ECDSA on P-256, P-384 or P-521, or of Ed25519";
            fault(&of_key, key_file.path(), why)
        })?;
        let sent = [&certificate].into_iter().chain(&chain).map(|one| one.to_der().map(CertificateDer::from));
        let for_rustls = Arc::new(CertifiedKey::new(sent.collect::<Result<_, _>>().map_err(in_chain)?, signer).into());
        let identity = Identity { certificate, chain, issuers, key, for_rustls };
        // OpenSSL refuses keys and signatures that are too weak for the level.
        let mut settings = SslContext::builder(SslMethod::tls()).map_err(in_chain)?;
        settings.set_security_level(self.level);
        identity.put_into(&mut settings).map_err(|error| format!("{} for @SECLEVEL={}", in_chain(error), self.level))?;
        Ok(identity)
    }
}

impl Identity {
    fn put_into(&self, settings: &mut SslContextBuilder) -> Result<(), ErrorStack> {
        settings.set_certificate(&self.certificate)?;
        self.chain.iter().try_for_each(|issuer| settings.add_extra_chain_cert(issuer.clone()))?;
        settings.set_private_key(&self.key)
    }

    /// The settings for [`Fallback`].
    fn serve_with(&self, mut settings: SslContextBuilder, config: &Config) -> Result<SslContext, ErrorStack> {
        self.put_into(&mut settings)?;
        settings.set_options(SslOptions::NO_TICKET | SslOptions::NO_RENEGOTIATION);
        if config.tls_prefer_server_ciphers {
            settings.set_options(SslOptions::CIPHER_SERVER_PREFERENCE);
        }
        settings.set_session_cache_mode(SslSessionCacheMode::OFF);
        settings.set_num_tickets(0)?;
        Ok(settings.build())
    }
}

fn authorities(files: &mut Files, provider: &CryptoProvider, config: &Config, level: u32) -> Result<Authorities, String> {
    let (mut trusted, file, directory) = (Trusted::default(), &config.tls_ca_cert_file, &config.tls_ca_cert_dir);
    if !file.is_empty() {
        files.authorities("tls-ca-cert-file", file.path(), &mut trusted)?;
    }
    if !directory.is_empty() {
        files.authorities_in("tls-ca-cert-dir", directory.path(), &mut trusted)?;
    }
    Authorities::new(trusted, level, provider.signature_verification_algorithms)
        .map_err(|error| format!("tls-ca-cert-file or tls-ca-cert-dir: {}", reason(&error)))
}

/// For the connections of a tool such as `compare`, which trusts the same certificates as a node does. An error names the flag and the cause.
pub(crate) fn for_tool(tool: &str, named: &TlsFiles<'_>) -> Result<Arc<ClientConfig>, String> {
    let variable = format!("KVCORE_{}_KEY_PASSWORD", tool.to_uppercase());
    let flag = format!("--{tool}-ca-cert-file");
    let (provider, mut files) = (CryptoProvider { kx_groups: groups::all(), ..aws_lc_rs::default_provider() }, Files::default());
    let mut trusted = Trusted::default();
    files.authorities(&flag, named.authorities, &mut trusted)?;
    let authorities = Authorities::new(trusted, LEVEL_DEFAULT, provider.signature_verification_algorithms);
    let authorities = Arc::new(authorities.map_err(|error| fault(&flag, named.authorities, reason(&error)))?);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider.clone())).with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| error.to_string())?.dangerous().with_custom_certificate_verifier(authorities.clone());
    let Some((chain, key)) = named.identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let password = std::env::var_os(&variable).unwrap_or_default();
    let texts = [chain.as_os_str(), key.as_os_str(), &password].map(|text| Text::new(text.as_bytes()));
    let mut reader = Reader { files: &mut files, provider: &provider, authorities: &authorities, level: LEVEL_DEFAULT };
    let own = reader
        .identity(&format!("--{tool}"), texts.each_ref())
        .map_err(|why| why.replace(&format!("--{tool}-key-file-pass"), &variable))?;
    Ok(Arc::new(builder.with_client_cert_resolver(own.for_rustls)))
}

impl Context {
    /// `None`: the configuration uses no TLS. An error names the directive or file, and the cause.
    pub(crate) fn load(config: &Config) -> Result<Option<Context>, String> {
        if config.tls_port == 0 && !config.tls_replication && !config.tls_cluster {
            return Ok(None);
        }
        if config.core_ports {
            return Err("core-ports cannot be used with TLS: these ports are not encrypted".to_owned());
        }
        let Policy { versions, suites, level, mut settings } = Policy::of(config)?;
        let mut files = Files::default();
        let kx_groups = groups::allowed_or_all(&config.tls_groups);
        if !config.tls_groups.is_empty() {
            groups::restrict(&mut settings, &kx_groups);
        }
        let provider = CryptoProvider { cipher_suites: suites, kx_groups, ..aws_lc_rs::default_provider() };
        // The first use seeds the generator, which takes milliseconds. No client is to wait for that.
        provider.secure_random.fill(&mut [0]).map_err(|_| "there is no source of random numbers")?;
        let authorities = Arc::new(authorities(&mut files, &provider, config, level)?);
        // Redis loads its own certificates before the cipher list can lower the level.
        let level = level.max(LEVEL_DEFAULT);
        let [server, client] =
            Reader { files: &mut files, provider: &provider, authorities: &authorities, level }.both(config)?;
        let checks = config.tls_auth_clients != TlsAuthClients::No || config.tls_replication || config.tls_cluster;
        if checks && config.tls_ca_cert_file.is_empty() && config.tls_ca_cert_dir.is_empty() {
            return Err("tls-auth-clients, tls-replication and tls-cluster need tls-ca-cert-file or tls-ca-cert-dir".to_owned());
        }
        let settings = server.serve_with(settings, config).map_err(|error| reason(&error))?;

        let of_clients = |is_mandatory| Arc::new(OfClients { authorities: authorities.clone(), is_mandatory });
        let configure = |provider, verifier: Arc<dyn ClientCertVerifier>, sessions: Arc<dyn StoresServerSessions>| {
            let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions)?;
            let mut made = builder.with_client_cert_verifier(verifier).with_cert_resolver(server.for_rustls.clone());
            made.ignore_client_order = config.tls_prefer_server_ciphers;
            made.send_tls13_tickets = usize::from(sessions.can_cache());
            made.session_storage = sessions;
            Ok(made)
        };
        let serving = |verifier: Arc<dyn ClientCertVerifier>, caches: bool| {
            let sessions: Arc<dyn StoresServerSessions> =
                if caches { Arc::new(Cache::new(config)) } else { Arc::new(NoServerSessionStorage {}) };
            let fallback = Fallback { settings: settings.clone(), verifier: verifier.clone() };
            let serving = Serving::new(&provider, fallback, |provider| configure(provider, verifier.clone(), sessions.clone()));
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
        let mut to_others = builder.with_client_cert_resolver(client.for_rustls.clone());
        to_others.resumption = Resumption::disabled();
        let [of_server, of_client] = [&server, &client].map(|own| Some(trust::expiry(&own.certificate)));
        let of_issuers = authorities.expiry(server.issuers.iter().chain(&client.issuers));
        let expiries = [("server", of_server), ("client", of_client), ("ca", of_issuers)];
        Ok(Some(Context {
            for_clients: serving(verifier, config.tls_session_caching)?,
            for_bus: serving(of_clients(true), false)?,
            for_https: Arc::new(for_https.map_err(|error| error.to_string())?),
            to_others: Arc::new(to_others),
            expiries: expiries.into_iter().filter_map(|(name, expiry)| Some((name, expiry?))).collect(),
            warned_until: AtomicU64::new(0),
            config: config.clone(),
            files,
        }))
    }

    /// Logs the certificates that have expired since the last call. `now`: seconds since 1970.
    pub(crate) fn warn_of_expiry(&self, now: u64) {
        let span = self.warned_until.fetch_max(now, Ordering::Relaxed)..now;
        for (name, _) in self.expiries.iter().filter(|(_, expiry)| span.contains(expiry)) {
            let what = match *name {
                "server" => "The certificate in tls-cert-file",
                "client" if self.config.tls_client_cert_file.is_empty() => continue,
                "client" => "The certificate in tls-client-cert-file",
                _ => "An authority on which this node's TLS depends",
            };
            log::warning(&format!("{what} has expired. New connections on which it is checked fail until it is renewed."));
        }
    }

    pub(super) fn has_changed(&self) -> bool {
        self.files.have_changed()
    }

    pub(super) fn load_again(&self) -> Result<Option<Context>, String> {
        Context::load(&self.config)
    }

    pub(crate) fn accept_client(&self) -> Box<Session> {
        Session::accept(self.for_clients.clone())
    }

    pub(crate) fn for_https(&self) -> Arc<ServerConfig> {
        self.for_https.clone()
    }

    pub(crate) fn accept_node(&self) -> Box<Session> {
        Session::accept(self.for_bus.clone())
    }

    /// A `host` that is a name is told to the other side, where a proxy may need it. `None`: the library has no randomness.
    pub(crate) fn connect(&self, host: &str) -> Option<Box<Session>> {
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
        (SteadyMs::now().0 / 1000 < i64::from_ne_bytes(*end)).then(|| session.to_vec())
    }
}

impl StoresServerSessions for Cache {
    fn put(&self, key: Vec<u8>, session: Vec<u8>) -> bool {
        self.sessions.put(key, [&(SteadyMs::now().0 / 1000 + self.seconds).to_ne_bytes()[..], &session].concat())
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
