//! Which certificates of other parties are accepted.
//!
//! As in Redis, a certificate counts if a path of signatures leads from it to a root among the authorities of the configuration; its
//! names are not compared with any address. webpki finds the path. It refuses two kinds that Redis's instructions produce and OpenSSL
//! accepts: a self-signed certificate that is itself among the authorities, and one of X.509 version 1. This file finds their
//! paths. Every path must then pass [`path::check`].

use super::path::{self, Role};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::cell::Cell;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage, RawPublicKeyEntity, VerifiedPath};
use x509_cert::der::{AnyRef, Decode, Encode};
use x509_cert::ext::pkix::NameConstraints;
use x509_cert::{Certificate, Version};

#[derive(Debug)]
pub struct Authorities {
    roots: Vec<Certificate>,
    /// The roots in webpki's form, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    /// The other certificates. They complete paths, but none ends at them.
    intermediates: Vec<(Certificate, CertificateDer<'static>)>,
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

impl Authorities {
    pub fn new(trusted: &[CertificateDer<'_>], algorithms: WebPkiSupportedAlgorithms) -> Result<Authorities, Error> {
        let (mut roots, mut anchors, mut intermediates) = (Vec::new(), Vec::new(), Vec::new());
        for der in trusted {
            let certificate = parse(der)?;
            if path::is_root(&certificate) {
                anchors.push(webpki::anchor_from_trusted_cert(der).map_err(|_| CertificateError::BadEncoding)?.to_owned());
                roots.push(certificate);
            } else {
                intermediates.push((certificate, der.clone().into_owned()));
            }
        }
        Ok(Authorities { roots, anchors, intermediates, algorithms })
    }

    /// When the first of them expires, seconds since 1970. `None`: there are none.
    pub fn expiry(&self) -> Option<u64> {
        self.certificates().map(expiry).min()
    }

    fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.roots.iter().chain(self.intermediates.iter().map(|(certificate, _)| certificate))
    }

    fn check(&self, der: &CertificateDer<'_>, chain: &[CertificateDer<'_>], now: UnixTime, role: Role) -> Result<(), Error> {
        let own = parse(der)?;
        let check_path = |issuers: &[&Certificate]| Ok(path::check(&own, issuers, role, now)?);
        if self.roots.contains(&own) {
            check_path(&[])
        } else if own.tbs_certificate().version() == Version::V1 && own.tbs_certificate().extensions().is_none() {
            self.find_among_trusted(&own, &[], &check_path)
        } else {
            self.find_with_webpki(der, chain, now, role, &check_path)
        }
    }

    /// Extends `issuers`, which end with `last` unless they are empty, by trusted certificates until a path passes.
    fn find_among_trusted(&self, last: &Certificate, issuers: &[&Certificate], check_path: &CheckPath<'_>) -> Result<(), Error> {
        let mut verdict = Err(CertificateError::UnknownIssuer.into());
        for issuer in self.certificates().filter(|one| !issuers.contains(one) && self.has_issued(one, last) == Some(true)) {
            let issuers = [issuers, &[issuer]].concat();
            verdict =
                if path::is_root(issuer) { check_path(&issuers) } else { self.find_among_trusted(issuer, &issuers, check_path) };
            if verdict.is_ok() {
                break;
            }
        }
        verdict
    }

    fn find_with_webpki(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
        role: Role,
        check_path: &CheckPath<'_>,
    ) -> Result<(), Error> {
        let usage = if role == Role::Client { KeyUsage::client_auth() } else { KeyUsage::server_auth() };
        let known = self.intermediates.iter().map(|(_, der)| der).chain(chain);
        let known: Vec<_> = known.map(|der| CertificateDer::from(&der[..])).collect();
        let check_found = |found: &VerifiedPath<'_>| {
            let between = found.intermediate_certificates().map(|one| parse(&one.der())).collect::<Result<Vec<_>, _>>()?;
            // A renewed root has the same anchor as the old one, so the address tells them apart.
            let root = self.anchors.iter().position(|anchor| std::ptr::eq(anchor, found.anchor()));
            let root = &self.roots[root.ok_or(CertificateError::UnknownIssuer)?];
            check_path(&between.iter().chain([root]).collect::<Vec<_>>())
        };
        // webpki takes only its own errors, so the reason for the last refusal waits here.
        let refusal: Cell<Option<Error>> = Cell::new(None);
        let accept = |found: &VerifiedPath<'_>| {
            check_found(found).map_err(|why| refusal.set(Some(why))).map_err(|()| webpki::Error::UnknownIssuer)
        };
        let verified = EndEntityCert::try_from(der).and_then(|own| {
            own.verify_for_usage(self.algorithms.all, &self.anchors, &known, now, usage, None, Some(&accept)).map(drop)
        });
        verified.map_err(|error| match (refusal.take(), error) {
            (Some(why), _) => why,
            (_, webpki::Error::UnknownIssuer | webpki::Error::CaUsedAsEndEntity) => CertificateError::UnknownIssuer.into(),
            (_, other) => CertificateError::Other(rustls::OtherError(Arc::new(other))).into(),
        })
    }

    /// Whether an authority without constraints on names has signed a certificate. `None`: one of them is malformed.
    fn has_issued(&self, issuer: &Certificate, certificate: &Certificate) -> Option<bool> {
        let (of_issuer, tbs) = (issuer.tbs_certificate(), certificate.tbs_certificate());
        if of_issuer.subject() != tbs.issuer()
            || of_issuer.get_extension::<NameConstraints>().ok()?.is_some()
            || certificate.signature_algorithm() != tbs.signature()
        {
            return Some(false);
        }
        let (key, message, signature) = (public_key(issuer).ok()?, tbs.to_der().ok()?, certificate.signature().as_bytes()?);
        let (key, named) = (RawPublicKeyEntity::try_from(&key).ok()?, tbs.signature().to_der().ok()?);
        let named = AnyRef::from_der(&named).ok()?.value();
        let mut algorithms = self.algorithms.all.iter().filter(|algorithm| *algorithm.signature_alg_id() == *named);
        Some(algorithms.any(|algorithm| key.verify_signature(*algorithm, &message, signature).is_ok()))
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

/// Judges the issuers of a certificate, the root last.
type CheckPath<'a> = dyn Fn(&[&Certificate]) -> Result<(), Error> + 'a;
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
        self.check(own, chain, now, Role::Server).map(|()| ServerCertVerified::assertion())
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
        self.authorities.check(own, chain, now, Role::Client).map(|()| ClientCertVerified::assertion())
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
