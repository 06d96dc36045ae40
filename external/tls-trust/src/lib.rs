//! Decides which certificates of outside services are trusted: databases, directories, buckets, web services, and the
//! servers that mail is migrated from.
//!
//! rustls follows the rules of the public web. Private servers often have certificates that only OpenSSL's clients
//! accept, so [`private`] has wider rules for a CA file that the operator names. [`pinning_client`] has another exception
//! in their place.

mod identity;
mod private;
mod verifier;

use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ConfigBuilder, ConfigSide, WantsVerifier, WantsVersions};

pub use identity::{Issuer, ServerIdentity};
use verifier::Verifier;

/// What a server's certificate must prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    Nothing,
    Issuer,
    IssuerAndName,
}

/// The trusted certificates. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    private: Vec<CertificateDer<'static>>,
    system: Vec<CertificateDer<'static>>,
}

impl Authorities {
    pub fn system() -> Self {
        Self::default().with_system()
    }

    /// Returns `None` if the text has no certificate.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let (pem, ..) = encoding_rs::UTF_8.decode(pem);
        let private: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
        (!private.is_empty()).then_some(Self { private, system: Vec::new() })
    }

    pub fn with_system(self) -> Self {
        Self { system: rustls_native_certs::load_native_certs().certs, ..self }
    }

    pub fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.private.iter().chain(&self.system)
    }

    pub fn client(self, check: Check) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        client_with(Verifier::with_private_rules(self, check))
    }
}

/// A client that keeps to the rules of the public web, but also accepts each of `trusted` itself, whatever its names and
/// dates. Old mail servers often have such a self-signed certificate.
pub fn pinning_client(
    trusted: Vec<CertificateDer<'static>>,
    check: Check,
) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    client_with(Verifier::with_pins(trusted, check))
}

/// The cryptography of all TLS connections.
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but needs no second C library")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Takes a builder for [`provider`], and allows TLS 1.2 and 1.3.
pub fn with_default_versions<Side: ConfigSide>(
    builder: ConfigBuilder<Side, WantsVersions>,
) -> ConfigBuilder<Side, WantsVerifier> {
    builder.with_safe_default_protocol_versions().unwrap_or_else(|_| unreachable!("ring has both versions"))
}

fn client_with(verifier: Verifier) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    with_default_versions(ClientConfig::builder_with_provider(provider()))
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
}
