//! The certificates that `openssl req -x509` and `openssl x509 -req` make, which the public web forbids.
//!
//! A server's certificate may itself be in the operator's CA file, may have version 1, and may name its host only in
//! the common name.
//!
//! Invariants:
//! - The dates of the certificate apply.
//! - A CA with name constraints vouches for nothing here, because they are not applied to a common name.

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::{GeneralName, X509Certificate, X509Version};

type Algorithms = &'static [&'static dyn SignatureVerificationAlgorithm];

#[derive(Debug)]
pub(crate) struct PrivateAuthorities {
    certificates: Vec<CertificateDer<'static>>,
    unconstrained: RootCertStore,
    algorithms: Algorithms,
}

impl PrivateAuthorities {
    pub(crate) fn new(certificates: Vec<CertificateDer<'static>>, algorithms: Algorithms) -> Self {
        let mut unconstrained = RootCertStore::empty();
        unconstrained.add_parsable_certificates(without_constrained(&certificates));
        Self { certificates, unconstrained, algorithms }
    }

    /// Whether the certificate is one of these, or was issued by one. Fails if it is malformed or out of date.
    pub(crate) fn vouch_for(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<bool, Error> {
        let parsed = parse(certificate)?;
        let now_unix_s = now.as_secs().cast_signed();
        if now_unix_s < parsed.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now_unix_s > parsed.validity().not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }

        if self.certificates.contains(certificate) {
            return Ok(true);
        }
        let roots = &self.unconstrained;
        if parsed.version() == X509Version::V1 {
            let signed = parsed.tbs_certificate.as_ref();
            let mut keys = roots.roots.iter().map(webpki::spki_for_anchor);
            return Ok(
                keys.any(|key| is_signed_by(&key, self.algorithms, signed, &parsed.signature_value.data))
            );
        }

        let server = ParsedCertificate::try_from(certificate)?;
        let chain = without_constrained(chain);
        Ok(verify_server_cert_signed_by_trust_anchor(&server, roots, &chain, now, self.algorithms).is_ok())
    }
}

/// The common name counts only if no alternative name is a host (RFC 6125 §6.4.4).
pub(crate) fn names_host(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<bool, Error> {
    let parsed = parse(certificate)?;
    let alternatives = parsed.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let is_host =
        |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_));
    if alternatives.is_some_and(|names| names.value.general_names.iter().any(is_host)) {
        return Ok(verify_server_name(&ParsedCertificate::try_from(certificate)?, host).is_ok());
    }

    let common = parsed.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    let Some(common) = common else { return Ok(false) };
    if let Some(domain) = common.strip_prefix("*.")
        && let ServerName::DnsName(host) = host
    {
        return Ok(host.as_ref().split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)));
    }
    Ok(common.eq_ignore_ascii_case(&host.to_str()))
}

pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(parsed)
}

pub(crate) fn is_signed_by(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: Algorithms,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = webpki::RawPublicKeyEntity::try_from(key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}

fn without_constrained<'a>(certificates: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
    let is_unconstrained = |certificate: &&CertificateDer<'a>| {
        parse(certificate).is_ok_and(|parsed| matches!(parsed.name_constraints(), Ok(None)))
    };
    certificates.iter().filter(is_unconstrained).cloned().collect()
}
