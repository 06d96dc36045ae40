//! Verifies the TLS certificate of a source server.

use std::path::PathBuf;
use std::sync::Arc;

use nfs_compat::{DiskFs, Fs as _};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

/// Why the source server's certificate cannot be checked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SourceTrustError {
    #[error("no system CA bundle was found: specify a file with --source-ca")]
    NoSystemBundle,
    #[error("{path} has no certificate")]
    NoCertificate { path: PathBuf },
    #[error(transparent)]
    Fs(#[from] nfs_compat::Error),
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Verifier(#[from] rustls::client::VerifierBuilderError),
}

const PEM_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceTrust {
    /// Trusts the system's certificate authorities.
    System,
    /// Trusts the certificates in this file and any certificate signed by one of them.
    File(PathBuf),
    /// Accepts any certificate. Used for loopback connections, which cannot be intercepted on the network.
    Anybody,
}

/// Builds a TLS connector for this trust policy. The error is a message for the operator.
pub(crate) fn connector(trust: &SourceTrust) -> Result<TlsConnector, SourceTrustError> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let known = match trust {
        SourceTrust::Anybody => None,
        SourceTrust::File(path) => Some(read(path)?),
        SourceTrust::System => {
            let known: Vec<_> = tls_trust::Authorities::system().certificates().cloned().collect();
            if known.is_empty() {
                return Err(SourceTrustError::NoSystemBundle);
            }
            Some(known)
        }
    };

    let verifier = Verifier::new(known, Arc::clone(&provider))?;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

fn read(path: &std::path::Path) -> Result<Vec<CertificateDer<'static>>, SourceTrustError> {
    let pem = DiskFs::new().read(path, PEM_BYTES_MAX)?;
    let known: Vec<_> = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect();
    if known.is_empty() { Err(SourceTrustError::NoCertificate { path: path.to_owned() }) } else { Ok(known) }
}

/// Also accepts an exact match with a trusted certificate, because old servers often use self-signed ones.
#[derive(Debug)]
struct Verifier {
    known: Vec<CertificateDer<'static>>,
    /// The chain verifier, or `None` to accept any certificate.
    signed: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    fn new(
        known: Option<Vec<CertificateDer<'static>>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, SourceTrustError> {
        let Some(known) = known else { return Ok(Self { known: Vec::new(), signed: None, provider }) };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(known.iter().cloned());
        let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        let signed = signed.build()?;
        Ok(Self { known, signed: Some(signed), provider })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.signed {
            Some(signed) if !self.known.contains(end_entity) => {
                signed.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
            }
            Some(_) | None => Ok(ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
