//! What OpenSSL demands of the certificates on the path from a party to a root, apart from their signatures.
//!
//! webpki ignores `keyUsage`, `nsCertType`, names in the subject, and all of a root but its name, key and name constraints. An
//! operator who restricts a certificate in one of these ways relies on the restriction, because Redis enforces it.

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Decode, asn1::BitStringRef};
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName};
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName, SubjectKeyIdentifier,
};
use x509_cert::{Certificate, Version};

const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const NS_CERT_TYPE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.113730.1.1");
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const EMAIL_ADDRESS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.9.1");
/// The extensions that may be critical. Like Redis, kvcore follows neither revocation lists nor policies.
const KNOWN: [ObjectIdentifier; 11] = [
    KeyUsage::OID,
    SubjectAltName::OID,
    BasicConstraints::OID,
    NameConstraints::OID,
    ExtendedKeyUsage::OID,
    NS_CERT_TYPE,
    ObjectIdentifier::new_unwrap("2.5.29.31"), // cRLDistributionPoints
    ObjectIdentifier::new_unwrap("2.5.29.32"), // certificatePolicies
    ObjectIdentifier::new_unwrap("2.5.29.33"), // policyMappings
    ObjectIdentifier::new_unwrap("2.5.29.36"), // policyConstraints
    ObjectIdentifier::new_unwrap("2.5.29.54"), // inhibitAnyPolicy
];

/// The side of the connection that shows the certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Client,
    Server,
}

/// Checks a party's own certificate and its `issuers`, the root last. A self-signed certificate has no issuers.
pub fn check(own: &Certificate, issuers: &[&Certificate], role: Role, now: UnixTime) -> Result<(), CertificateError> {
    check_any(own, role, now)?;
    check_own(own, role)?;
    for (at, issuer) in issuers.iter().enumerate() {
        check_any(issuer, role, now)?;
        check_issuer(issuer, issuers[..at].iter().filter(|below| !is_self_issued(below)).count())?;
        if let Some(constraints) = extension::<NameConstraints>(issuer)? {
            check_subject(own, &constraints)?;
        }
    }
    Ok(())
}

/// Whether a certificate names itself as its issuer. As in OpenSSL, the signature of a trusted root is not checked.
pub fn is_root(certificate: &Certificate) -> bool {
    let signer = extension::<AuthorityKeyIdentifier>(certificate).ok().flatten().and_then(|signer| signer.key_identifier);
    let own = extension::<SubjectKeyIdentifier>(certificate).ok().flatten();
    is_self_issued(certificate) && signer.zip(own).is_none_or(|(signer, own)| signer == own.0)
}

fn is_self_issued(certificate: &Certificate) -> bool {
    certificate.tbs_certificate().issuer() == certificate.tbs_certificate().subject()
}

fn extension<'a, T: Decode<'a> + AssociatedOid>(certificate: &'a Certificate) -> Result<Option<T>, CertificateError> {
    let found = certificate.tbs_certificate().get_extension::<T>().map_err(|_| CertificateError::BadEncoding)?;
    Ok(found.map(|(_is_critical, value)| value))
}

fn require(holds: bool, otherwise: CertificateError) -> Result<(), CertificateError> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// The rules for every certificate of a path.
fn check_any(certificate: &Certificate, role: Role, now: UnixTime) -> Result<(), CertificateError> {
    let tbs = certificate.tbs_certificate();
    require(now.as_secs() >= tbs.validity().not_before.to_unix_duration().as_secs(), CertificateError::NotValidYet)?;
    require(now.as_secs() <= tbs.validity().not_after.to_unix_duration().as_secs(), CertificateError::Expired)?;
    let is_understood = tbs.extensions().into_iter().flatten().all(|one| !one.critical || KNOWN.contains(&one.extn_id));
    require(is_understood, CertificateError::UnhandledCriticalExtension)?;
    let purpose = if role == Role::Client { CLIENT_AUTH } else { SERVER_AUTH };
    let purposes = extension::<ExtendedKeyUsage>(certificate)?;
    require(purposes.is_none_or(|purposes| purposes.0.contains(&purpose)), CertificateError::InvalidPurpose)
}

fn check_own(own: &Certificate, role: Role) -> Result<(), CertificateError> {
    let fits = |usage: KeyUsage| {
        usage.digital_signature() || usage.key_agreement() || (role == Role::Server && usage.key_encipherment())
    };
    require(extension::<KeyUsage>(own)?.is_none_or(fits), CertificateError::InvalidPurpose)?;
    for types in own.tbs_certificate().extensions().into_iter().flatten().filter(|one| one.extn_id == NS_CERT_TYPE) {
        let types = BitStringRef::from_der(types.extn_value.as_bytes()).map_err(|_| CertificateError::BadEncoding)?;
        // Bit 0 is for clients, bit 1 for servers.
        require(types.bits().nth(usize::from(role == Role::Server)) == Some(true), CertificateError::InvalidPurpose)?;
    }
    Ok(())
}

/// `below`: the number of intermediate authorities between the issuer and the party.
fn check_issuer(issuer: &Certificate, below: usize) -> Result<(), CertificateError> {
    let is_authority = match extension::<BasicConstraints>(issuer)? {
        Some(constraints) => constraints.ca && constraints.path_len_constraint.is_none_or(|most| below <= usize::from(most)),
        // Version 1 has no field for this.
        None => issuer.tbs_certificate().version() == Version::V1 && is_root(issuer),
    };
    require(
        is_authority && extension::<KeyUsage>(issuer)?.is_none_or(|usage| usage.key_cert_sign()),
        CertificateError::UnknownIssuer,
    )
}

/// Applies an issuer's name constraints to the subject; webpki applies them to the alternative names. A common name counts as a
/// host name if it looks like one and the certificate names no other host. Constraints on mail addresses refuse every address.
fn check_subject(own: &Certificate, constraints: &NameConstraints) -> Result<(), CertificateError> {
    let [permitted, excluded] = [&constraints.permitted_subtrees, &constraints.excluded_subtrees]
        .map(|subtrees| subtrees.iter().flatten().map(|subtree| &subtree.base).collect::<Vec<_>>());
    let limits_mail = permitted.iter().chain(&excluded).any(|base| matches!(base, GeneralName::Rfc822Name(_)));
    let [permitted, excluded] = [permitted, excluded].map(|bases| bases.into_iter().filter_map(host).collect::<Vec<_>>());
    let names_a_host = extension::<SubjectAltName>(own)?.is_some_and(|names| names.0.iter().any(|name| host(name).is_some()));
    for attribute in own.tbs_certificate().subject().iter() {
        require(attribute.oid != EMAIL_ADDRESS || !limits_mail, CertificateError::NotValidForName)?;
        if attribute.oid == COMMON_NAME && !names_a_host {
            let name = DirectoryString::try_from(&attribute.value).map_err(|_| CertificateError::BadEncoding)?;
            let name = name.value().to_ascii_lowercase();
            let is_host = name.contains('.') && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
            let is_in = |domains: &[String]| domains.iter().any(|domain| is_within(&name, domain));
            let is_allowed = (permitted.is_empty() || is_in(&permitted)) && !is_in(&excluded);
            require(!is_host || is_allowed, CertificateError::NotValidForName)?;
        }
    }
    Ok(())
}

fn host(name: &GeneralName) -> Option<String> {
    if let GeneralName::DnsName(host) = name { Some(host.as_str().to_ascii_lowercase()) } else { None }
}

fn is_within(host: &str, domain: &str) -> bool {
    let is_whole_labels = |front: &str| front.is_empty() || front.ends_with('.') || domain.is_empty() || domain.starts_with('.');
    host.strip_suffix(domain).is_some_and(is_whole_labels)
}
