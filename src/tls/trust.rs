//! Which certificates of other parties are accepted.
//!
//! OpenSSL builds and verifies the path, with the settings that its TLS code has in Redis: the purpose of the other side, and the
//! security level. So names are not compared with any address. Beyond Redis, revocation lists among the authorities are obeyed.
//! rustls's provider checks the signature by which a party shows that it has the certificate's key.

use super::files::Trusted;
use openssl::asn1::Asn1Time;
use openssl::error::ErrorStack;
use openssl::ssl::SslFiletype;
use openssl::stack::Stack;
use openssl::x509::store::{X509Lookup, X509Store, X509StoreBuilder};
use openssl::x509::verify::{X509CheckFlags, X509VerifyParam};
use openssl::x509::{CrlStatus, X509, X509Crl, X509PurposeId, X509Ref, X509StoreContext, X509VerifyResult};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};
use std::fmt;
use std::sync::Arc;
use webpki::RawPublicKeyEntity;

pub(crate) struct Authorities {
    /// The same authorities, with the purpose that clients' and servers' certificates must have.
    for_clients: Stores,
    for_servers: Stores,
    revocations: Vec<X509Crl>,
    /// When the last of them expires, seconds since 1970. `None`: there are none.
    last_expiry: Option<u64>,
    algorithms: WebPkiSupportedAlgorithms,
}

/// In OpenSSL 3, name constraints hold for the common name of a certificate that names no host otherwise. OpenSSL 4 has to be told.
struct Stores {
    plain: X509Store,
    with_common_name: X509Store,
}

type Verdict = Result<HandshakeSignatureValid, Error>;

/// The end of a certificate's validity, seconds since 1970.
pub(crate) fn expiry(certificate: &X509Ref) -> u64 {
    let since_1970 = Asn1Time::from_unix(0).and_then(|zero| zero.diff(certificate.not_after()));
    since_1970.map_or(0, |span| (i64::from(span.days) * 86_400 + i64::from(span.secs)).max(0) as u64)
}

impl Authorities {
    /// `level`: OpenSSL's security level, which sets the least strength of the keys and signatures of a path.
    pub(crate) fn new(trusted: Trusted, level: u32, algorithms: WebPkiSupportedAlgorithms) -> Result<Authorities, ErrorStack> {
        Ok(Authorities {
            for_clients: Stores::new(&trusted, X509PurposeId::SSL_CLIENT, level)?,
            for_servers: Stores::new(&trusted, X509PurposeId::SSL_SERVER, level)?,
            last_expiry: trusted.in_file.iter().chain(&trusted.in_directory).map(|one| expiry(one)).max(),
            revocations: trusted.revocations,
            algorithms,
        })
    }

    /// The issuers of the node's own certificate, as far as `chain` and the authorities have them, whether or not they are valid.
    pub(crate) fn issuers(&self, own: &X509Ref, chain: &[X509]) -> Result<Vec<X509>, ErrorStack> {
        Ok(build_path(&self.for_servers, own, chain)?.0.into_iter().skip(1).collect())
    }

    /// When the node is in trouble for an expired authority, seconds since 1970: one of `own_issuers`, or the last of all. Others
    /// do not count, because a system's bundle nearly always has one that is about to expire.
    pub(crate) fn expiry<'a>(&self, own_issuers: impl Iterator<Item = &'a X509>) -> Option<u64> {
        own_issuers.map(|issuer| expiry(issuer)).chain(self.last_expiry).min()
    }

    fn check(&self, stores: &Stores, own: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Result<(), Error> {
        let (own, chain) = (parse(own)?, chain.iter().map(parse).collect::<Result<Vec<_>, _>>()?);
        match build_path(stores, &own, &chain).map_err(|_| CertificateError::BadEncoding)? {
            (_, Err(why)) => Err(refusal(why).into()),
            (path, Ok(())) if path.windows(2).any(|pair| self.is_revoked(&pair[0], &pair[1])) => {
                Err(CertificateError::Revoked.into())
            }
            _ => Ok(()),
        }
    }

    fn is_revoked(&self, certificate: &X509, issuer: &X509) -> bool {
        self.revocations.iter().any(|list| {
            matches!(list.get_by_cert(certificate), CrlStatus::Revoked(_))
                && issuer.public_key().and_then(|key| list.verify(&key)).unwrap_or(false)
        })
    }

    fn check_1_2(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        with_public_key(der, |key| {
            let key = RawPublicKeyEntity::try_from(key).map_err(|_| CertificateError::BadEncoding)?;
            let mut algorithms =
                self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, all)| *all);
            let is_right = algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
            is_right.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
        })
    }

    fn check_1_3(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        with_public_key(der, |key| rustls::crypto::verify_tls13_signature_with_raw_key(message, key, signed, &self.algorithms))
    }
}

impl Stores {
    fn new(trusted: &Trusted, purpose: X509PurposeId, level: u32) -> Result<Stores, ErrorStack> {
        let with = |flags| store(trusted, purpose, level, flags);
        Ok(Stores { plain: with(X509CheckFlags::empty())?, with_common_name: with(X509CheckFlags::ALWAYS_CHECK_SUBJECT)? })
    }

    fn for_certificate(&self, own: &X509Ref) -> &X509Store {
        let names_a_host = own.subject_alt_names().into_iter().flatten().any(|name| name.dnsname().is_some());
        if names_a_host { &self.plain } else { &self.with_common_name }
    }
}

fn store(trusted: &Trusted, purpose: X509PurposeId, level: u32, flags: X509CheckFlags) -> Result<X509Store, ErrorStack> {
    let (mut store, mut settings) = (X509StoreBuilder::new()?, X509VerifyParam::new()?);
    settings.set_purpose(purpose)?;
    settings.set_hostflags(flags);
    settings.set_auth_level(level as i32);
    store.set_param(&settings)?;
    match &trusted.file_with_trust_settings {
        Some(path) => store.add_lookup(X509Lookup::file())?.load_cert_file(path, SslFiletype::PEM)?,
        None => trusted.in_file.iter().try_for_each(|certificate| store.add_cert(certificate.clone()))?,
    }
    if let Some(directory) = &trusted.directory {
        store.add_lookup(X509Lookup::hash_dir())?.add_dir(directory, SslFiletype::PEM)?;
    }
    Ok(store.build())
}

/// The path from `own` towards a root, and whether it is valid.
fn build_path(stores: &Stores, own: &X509Ref, chain: &[X509]) -> Result<(Vec<X509>, Result<(), X509VerifyResult>), ErrorStack> {
    let mut untrusted = Stack::new()?;
    chain.iter().try_for_each(|certificate| untrusted.push(certificate.clone()))?;
    let built = X509StoreContext::new()?.init(stores.for_certificate(own), own, &untrusted, |context| {
        let verdict = if context.verify_cert()? { Ok(()) } else { Err(context.error()) };
        Ok((context.chain().into_iter().flatten().map(ToOwned::to_owned).collect(), verdict))
    });
    // What a failed check leaves in the thread's queue would be taken for the cause of the next failure.
    drop(ErrorStack::get());
    built
}

/// The common reasons get the alerts by which clients explain them. The numbers are OpenSSL's `X509_V_ERR_…`.
fn refusal(why: X509VerifyResult) -> CertificateError {
    match why.as_raw() {
        2 | 18..=21 => CertificateError::UnknownIssuer,
        9 => CertificateError::NotValidYet,
        10 => CertificateError::Expired,
        26 => CertificateError::InvalidPurpose,
        _ => CertificateError::Other(OtherError(Arc::from(Box::<dyn std::error::Error + Send + Sync>::from(why.error_string())))),
    }
}

fn parse(der: &CertificateDer<'_>) -> Result<X509, Error> {
    X509::from_der(der).map_err(|_| CertificateError::BadEncoding.into())
}

/// Checks a signature with a certificate's key. OpenSSL 3.0 takes a millisecond to decode and encode a key, so it is asked only if the
/// check fails with the key as it is written.
fn with_public_key(der: &CertificateDer<'_>, check: impl Fn(&SubjectPublicKeyInfoDer<'_>) -> Verdict) -> Verdict {
    written_key(der).and_then(|key| check(&key).ok()).map_or_else(|| check(&public_key(der)?), Ok)
}

/// `None`: the certificate is not in strict DER. This trusts nothing: webpki reads version 1 only as an anchor.
fn written_key(der: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    const SEQUENCE: u8 = 0x30;
    let contents = webpki::anchor_from_trusted_cert(der).ok()?.subject_public_key_info;
    let header: &[u8] = match u16::try_from(contents.len()).ok()?.to_be_bytes() {
        [0, short @ ..0x80] => &[SEQUENCE, short],
        [0, low] => &[SEQUENCE, 0x81, low],
        [high, low] => &[SEQUENCE, 0x82, high, low],
    };
    Some([header, &contents].concat().into())
}

fn public_key(der: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let key = parse(der)?.public_key().and_then(|key| key.public_key_to_der());
    Ok(key.map_err(|_| CertificateError::BadEncoding)?.into())
}

impl fmt::Debug for Authorities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorities").finish_non_exhaustive()
    }
}

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(&self.for_servers, own, chain).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        self.check_1_2(message, der, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        self.check_1_3(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Asks clients for a certificate.
#[derive(Debug)]
pub(crate) struct OfClients {
    pub authorities: Arc<Authorities>,
    pub is_mandatory: bool,
}

impl ClientCertVerifier for OfClients {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.check(&self.authorities.for_clients, own, chain).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        self.authorities.check_1_2(message, der, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        self.authorities.check_1_3(message, der, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authorities.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openssl::ec::{EcGroup, EcKey};
    use openssl::hash::MessageDigest;
    use openssl::nid::Nid;
    use openssl::pkey::PKey;
    use openssl::rsa::Rsa;

    /// The three keys have the three forms of a length.
    #[test]
    fn the_written_key_is_the_one_that_openssl_reads() -> Result<(), ErrorStack> {
        let on_curve = |name| PKey::from_ec_key(EcKey::generate(&*EcGroup::from_curve_name(name)?)?);
        for key in [on_curve(Nid::X9_62_PRIME256V1)?, on_curve(Nid::SECP521R1)?, PKey::from_rsa(Rsa::generate(2048)?)?] {
            for version in [0, 2] {
                let mut certificate = X509::builder()?;
                let now = Asn1Time::days_from_now(0)?;
                certificate.set_version(version)?;
                certificate.set_not_before(&now)?;
                certificate.set_not_after(&now)?;
                certificate.set_pubkey(&key)?;
                certificate.sign(&key, MessageDigest::sha256())?;
                let der = certificate.build().to_der()?;
                assert_eq!(written_key(&der[..].into()), Some(key.public_key_to_der()?.into()));
                assert_eq!(written_key(&der[..der.len() - 1].into()), None);
            }
        }
        Ok(())
    }
}
