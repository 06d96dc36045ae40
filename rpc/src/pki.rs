//! A private CA for the nodes of a site, and the certificates that it issues. This module takes and returns
//! PEM text, which the caller stores.
//!
//! Invariants:
//! - A node's certificate holds the URI `roost://site/S/node/N` and the node's addresses. It is valid for
//!   both client and server authentication.
//! - A certificate expires only if its holder renews it by itself. Nodes must interoperate regardless of their
//!   clocks, and a forgotten expiry date must not stop a site. A leaked key calls for revocation or a new CA.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, date_time_ymd,
};

use crate::PeerIdentity;
use crate::authority::Authority;
use crate::tls::{self, TlsError};

/// The common name of every CA. It need not be unique, because a certificate is verified only against its own
/// site's CA.
const CA_NAME: &str = "Roost node CA";
/// Longest site name.
pub const SITE_BYTES_MAX: usize = 63;

/// A certificate and its key, in PEM.
pub struct CertificateAndKey {
    pub certificate: String,
    pub key: String,
}

#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("a site's name is at most {SITE_BYTES_MAX} letters, digits, - and _; not {0:?}")]
    BadSite(String),
    #[error("a node's id is 1 to 255, not 0")]
    BadNode,
    #[error("{0:?} is neither a host name nor an IP address")]
    BadAddress(String),
    #[error(
        "the CA's key cannot be read: it must be PEM without a passphrase, and RSA of 2048 bits or more, ECDSA on \
         P-256 or P-384, or Ed25519"
    )]
    BadKey,
    #[error(
        "the CA's certificate and key do not match; restore both from one backup, or begin a new CA in another \
         directory"
    )]
    Mismatch,
    #[error("the CA's certificate cannot be used: {0}")]
    Unusable(TlsError),
    #[error("the public key is not one of P-256")]
    BadPublicKey,
    #[error("cannot generate a certificate: {0}")]
    Failed(#[from] rcgen::Error),
    #[error("cannot encode a certificate: {0}")]
    Encoding(x509_cert::der::Error),
}

impl From<x509_cert::der::Error> for PkiError {
    fn from(error: x509_cert::der::Error) -> Self {
        Self::Encoding(error)
    }
}

/// Generates a self-signed CA.
pub fn make_ca() -> Result<CertificateAndKey, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = ca_params()?.self_signed(&key)?;
    Ok(CertificateAndKey { certificate: certificate.pem(), key: key.serialize_pem() })
}

/// Issues a certificate for a node, with a new key.
pub fn issue(
    ca: &CertificateAndKey,
    identity: &PeerIdentity,
    addresses: &[String],
) -> Result<CertificateAndKey, PkiError> {
    check(identity)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = sign(ca, identity, node_params(identity, addresses)?, &key)?;
    Ok(CertificateAndKey { certificate, key: key.serialize_pem() })
}

fn sign(
    ca: &CertificateAndKey,
    identity: &PeerIdentity,
    params: CertificateParams,
    key: &impl PublicKeyData,
) -> Result<String, PkiError> {
    let certificate = Authority::read(ca)?.certify(params, key)?;
    // Detect a CA whose certificates peers would reject now.
    tls::check_issued(&ca.certificate, &certificate, identity).map_err(PkiError::Unusable)?;
    Ok(certificate)
}

/// A private key in PEM, and its SubjectPublicKeyInfo.
pub struct NewKey {
    pub private: String,
    pub public: Vec<u8>,
}

pub fn make_key() -> Result<NewKey, PkiError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    Ok(NewKey { private: key.serialize_pem(), public: key.subject_public_key_info() })
}

/// A point on P-256, which is the curve of [`make_key`].
struct PublicKey<'a>(&'a [u8]);

impl<'a> PublicKey<'a> {
    const POINT_BYTES: usize = 65;

    fn parse(info: &'a [u8]) -> Option<Self> {
        let key = Self(info.last_chunk::<{ PublicKey::POINT_BYTES }>()?);
        (key.subject_public_key_info() == info).then_some(key)
    }
}

impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Issues a certificate for a key that another machine has made with [`make_key`].
pub fn certify(
    ca: &CertificateAndKey,
    identity: &PeerIdentity,
    public_key: &[u8],
    expiry_unix_s: u64,
) -> Result<String, PkiError> {
    check(identity)?;
    let key = PublicKey::parse(public_key).ok_or(PkiError::BadPublicKey)?;

    let mut params = node_params(identity, &[])?;
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(expiry_unix_s);
    // The default is derived from the key, and would be the same after a renewal.
    params.serial_number = Some(expiry_unix_s.into());
    sign(ca, identity, params, &key)
}

fn check(identity: &PeerIdentity) -> Result<(), PkiError> {
    if !is_site_name(identity.home_site()) {
        return Err(PkiError::BadSite(identity.site.clone()));
    }
    if identity.node == 0 {
        return Err(PkiError::BadNode);
    }
    Ok(())
}

/// True for a valid `cluster.site`: letters, digits, `-` and `_`.
pub(crate) fn is_site_name(site: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    !site.is_empty() && site.len() <= SITE_BYTES_MAX && site.bytes().all(fits)
}

fn ca_params() -> Result<CertificateParams, PkiError> {
    let mut params = params(CA_NAME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn node_params(identity: &PeerIdentity, addresses: &[String]) -> Result<CertificateParams, PkiError> {
    let mut params = params(&identity.to_string())?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names.push(SanType::URI(identity.to_uri().try_into()?));
    for address in addresses {
        params.subject_alt_names.push(name_of(address)?);
    }
    Ok(params)
}

fn params(name: &str) -> Result<CertificateParams, PkiError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(2000, 1, 1);
    // RFC 5280 §4.1.2.5 uses this date for "no well-defined expiration date".
    params.not_after = date_time_ymd(9999, 12, 31);
    Ok(params)
}

fn name_of(address: &str) -> Result<SanType, PkiError> {
    if let Ok(ip) = address.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }

    let fits = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.' || byte == b'_';
    let label = |label: &str| !label.is_empty() && label.len() <= 63;
    let is_name = address.len() <= 253
        && address.bytes().all(fits)
        && address.trim_end_matches('.').split('.').all(label);
    let bad = || PkiError::BadAddress(address.to_owned());
    if !is_name {
        return Err(bad());
    }

    let name = address.trim_end_matches('.').to_owned();
    Ok(SanType::DnsName(name.try_into().map_err(|_| bad())?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(site: &str, node: u8) -> PeerIdentity {
        PeerIdentity { site: site.to_owned(), node }
    }

    #[test]
    fn a_certificate_contains_its_nodes_identity() {
        let ca = make_ca().unwrap();
        let pair = issue(&ca, &node("a", 2), &["10.0.0.2".into(), "n2.example.org".into()]).unwrap();
        assert_eq!(tls::identity_in(&pair.certificate).unwrap(), node("a", 2));
    }

    #[test]
    fn a_ca_with_a_mismatched_key_cannot_issue() {
        let (one, other) = (make_ca().unwrap(), make_ca().unwrap());
        let mixed = CertificateAndKey { certificate: one.certificate, key: other.key };
        assert!(matches!(issue(&mixed, &node("a", 1), &[]), Err(PkiError::Mismatch)));
    }

    #[test]
    fn invalid_sites_node_ids_and_addresses_are_refused() {
        let ca = make_ca().unwrap();
        for site in ["", "a/b", "a b", "ä", &"x".repeat(64)] {
            assert!(matches!(issue(&ca, &node(site, 1), &[]), Err(PkiError::BadSite(_))), "{site}");
        }
        assert!(matches!(issue(&ca, &node("a", 0), &[]), Err(PkiError::BadNode)));
        for address in ["", "a..b", "10.0.0.1:7001", "host name", "ü.example"] {
            let issued = issue(&ca, &node("a", 1), &[address.to_owned()]);
            assert!(matches!(issued, Err(PkiError::BadAddress(_))), "{address}");
        }
    }
}
