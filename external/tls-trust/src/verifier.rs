//! Verifies a server by the rules of the public web, and then by one [`Exception`] to them.
//!
//! Invariants:
//! - The server always proves that it has the key of its certificate.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::private::{PrivateAuthorities, is_signed_by, names_host, parse};
use crate::{Authorities, Check};

#[derive(Debug)]
pub(crate) struct Verifier {
    roots: RootCertStore,
    exception: Exception,
    check: Check,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Which certificates count although the public web refuses them.
#[derive(Debug)]
enum Exception {
    /// Those that the rules for [private](crate::private) certificates allow.
    Private(PrivateAuthorities),
    /// Exactly these, whatever their names and dates. Version 1 is still refused.
    Pinned(Vec<CertificateDer<'static>>),
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    crate::provider().signature_verification_algorithms
}

fn roots<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.into_iter().cloned());
    roots
}

impl Verifier {
    pub(crate) fn with_private_rules(authorities: Authorities, check: Check) -> Self {
        let roots = roots(authorities.certificates());
        let private = PrivateAuthorities::new(authorities.private, algorithms().all);
        Self { roots, exception: Exception::Private(private), check, algorithms: algorithms() }
    }

    pub(crate) fn with_pins(trusted: Vec<CertificateDer<'static>>, check: Check) -> Self {
        Self {
            roots: roots(&trusted),
            exception: Exception::Pinned(trusted),
            check,
            algorithms: algorithms(),
        }
    }

    fn verify_public(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, self.algorithms.all)?;
        if self.check == Check::IssuerAndName { verify_server_name(&parsed, host) } else { Ok(()) }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check != Check::Nothing
            && let Err(refusal) = self.verify_public(certificate, chain, host, now)
        {
            match &self.exception {
                Exception::Private(private) if private.vouch_for(certificate, chain, now)? => {
                    if self.check == Check::IssuerAndName && !names_host(certificate, host)? {
                        return Err(CertificateError::NotValidForName.into());
                    }
                }
                Exception::Pinned(pinned) if pinned.contains(certificate) => {}
                Exception::Private(_) | Exception::Pinned(_) => return Err(refusal),
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Exception::Pinned(_) = self.exception {
            return crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms);
        }

        // rustls's own function cannot read the key of a version 1 certificate.
        let parsed = parse(certificate)?;
        let key = parsed.public_key().raw.into();
        let mut offered = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        if offered.any(|(_, algorithms)| is_signed_by(&key, algorithms, message, signed.signature())) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Exception::Pinned(_) = self.exception {
            return crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms);
        }

        let parsed = parse(certificate)?;
        verify_tls13_signature_with_raw_key(
            message,
            &parsed.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
