//! Which certificates of other parties are accepted.
//!
//! As in Redis, a certificate counts if it is valid now and an authority of the configuration has issued it; its names are not
//! compared with any address. webpki checks chains. It refuses two kinds that Redis's instructions produce and OpenSSL accepts:
//! a self-signed certificate that is itself in the file of authorities, and one of X.509 version 1.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{BasicConstraints, NameConstraints};
use x509_cert::{Certificate, Version};

#[derive(Debug)]
pub struct Authorities {
    certificates: Vec<Certificate>,
    anchors: Vec<TrustAnchor<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

pub fn parse(der: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(der).map_err(|_| CertificateError::BadEncoding.into())
}

pub fn public_key(certificate: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    let der = certificate.tbs_certificate().subject_public_key_info().to_der();
    Ok(der.map_err(|_| CertificateError::BadEncoding)?.into())
}

/// The end of a certificate's validity, seconds since 1970.
pub fn expiry(certificate: &Certificate) -> u64 {
    certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs()
}

fn check_time(certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
    if now.as_secs() < certificate.tbs_certificate().validity().not_before.to_unix_duration().as_secs() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now.as_secs() > expiry(certificate) { Err(CertificateError::Expired.into()) } else { Ok(()) }
}

/// Whether a trusted certificate may issue others. Version 1 has no field for that, so there only a self-signed one may.
fn is_authority(certificate: &Certificate) -> bool {
    let tbs = certificate.tbs_certificate();
    match tbs.get_extension::<BasicConstraints>() {
        Ok(Some((_, constraints))) => constraints.ca,
        _ => tbs.version() == Version::V1 && tbs.issuer() == tbs.subject(),
    }
}

impl Authorities {
    pub fn new(trusted: &[CertificateDer<'_>], algorithms: WebPkiSupportedAlgorithms) -> Result<Authorities, Error> {
        let anchor = |der| webpki::anchor_from_trusted_cert(der).map(|anchor| anchor.to_owned());
        let anchors = trusted.iter().map(anchor).collect::<Result<_, _>>().map_err(|_| CertificateError::BadEncoding)?;
        Ok(Authorities { certificates: trusted.iter().map(parse).collect::<Result<_, _>>()?, anchors, algorithms })
    }

    /// When the first of them expires, seconds since 1970. `None`: there are none.
    pub fn expiry(&self) -> Option<u64> {
        self.certificates.iter().map(expiry).min()
    }

    fn check(&self, der: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime, usage: KeyUsage) -> Result<(), Error> {
        let certificate = parse(der)?;
        check_time(&certificate, now)?;
        let tbs = certificate.tbs_certificate();
        if tbs.issuer() == tbs.subject() && self.certificates.contains(&certificate) {
            return Ok(());
        }
        let may_issue = |issuer: &Certificate| is_authority(issuer) && check_time(issuer, now).is_ok();
        let mut current = self.certificates.iter().zip(&self.anchors).filter(|(issuer, _)| may_issue(issuer));
        if tbs.version() == Version::V1 && tbs.extensions().is_none() {
            let is_issued = current.any(|(issuer, _)| self.has_issued(issuer, &certificate) == Some(true));
            return if is_issued { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) };
        }
        let anchors: Vec<TrustAnchor<'_>> = current.map(|(_, anchor)| anchor.clone()).collect();
        let verified = EndEntityCert::try_from(der)
            .and_then(|own| own.verify_for_usage(self.algorithms.all, &anchors, chain, now, usage, None, None).map(drop));
        verified.map_err(|error| match error {
            webpki::Error::UnknownIssuer | webpki::Error::CaUsedAsEndEntity => CertificateError::UnknownIssuer.into(),
            other => CertificateError::Other(rustls::OtherError(Arc::new(other))).into(),
        })
    }

    /// Whether an authority without constraints on names has signed a certificate. `None`: one of them is malformed.
    fn has_issued(&self, issuer: &Certificate, certificate: &Certificate) -> Option<bool> {
        let (of_issuer, tbs) = (issuer.tbs_certificate(), certificate.tbs_certificate());
        if of_issuer.subject() != tbs.issuer() || of_issuer.get_extension::<NameConstraints>().ok()?.is_some() {
            return Some(false);
        }
        let (key, message, signature) = (public_key(issuer).ok()?, tbs.to_der().ok()?, certificate.signature().as_bytes()?);
        let key = RawPublicKeyEntity::try_from(&key).ok()?;
        Some(self.algorithms.all.iter().any(|algorithm| key.verify_signature(*algorithm, &message, signature).is_ok()))
    }

    fn check_1_2(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        let key = public_key(&parse(der)?)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        let mut algorithms =
            self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme).flat_map(|(_, all)| *all);
        let is_right = algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        is_right.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
    }

    fn check_1_3(&self, message: &[u8], der: &CertificateDer<'_>, signed: &DigitallySignedStruct) -> Verdict {
        rustls::crypto::verify_tls13_signature_with_raw_key(message, &public_key(&parse(der)?)?, signed, &self.algorithms)
    }
}

type Verdict = Result<HandshakeSignatureValid, Error>;

impl ServerCertVerifier for Authorities {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(own, chain, now, KeyUsage::server_auth()).map(|()| ServerCertVerified::assertion())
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
pub struct OfClients {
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
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.authorities.check(own, chain, now, KeyUsage::client_auth()).map(|()| ClientCertVerified::assertion())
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
