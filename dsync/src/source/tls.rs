//! Decides which TLS certificates of a source server are trusted.

use std::path::PathBuf;
use std::sync::Arc;

use nfs_compat::{DiskFs, Fs as _};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tls_trust::{Authorities, Check};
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
    let client = match trust {
        SourceTrust::Anybody => tls_trust::pinning_client(Vec::new(), Check::Nothing),
        SourceTrust::File(path) => tls_trust::pinning_client(read(path)?, Check::IssuerAndName),
        SourceTrust::System => tls_trust::pinning_client(read_system()?, Check::IssuerAndName),
    };
    Ok(TlsConnector::from(Arc::new(client.with_no_client_auth())))
}

fn read_system() -> Result<Vec<CertificateDer<'static>>, SourceTrustError> {
    let known: Vec<_> = Authorities::system().certificates().cloned().collect();
    if known.is_empty() { Err(SourceTrustError::NoSystemBundle) } else { Ok(known) }
}

fn read(path: &std::path::Path) -> Result<Vec<CertificateDer<'static>>, SourceTrustError> {
    let pem = DiskFs::new().read(path, PEM_BYTES_MAX)?;
    let known: Vec<_> = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect();
    if known.is_empty() { Err(SourceTrustError::NoCertificate { path: path.to_owned() }) } else { Ok(known) }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
    use rustls::pki_types::{PrivatePkcs8KeyDer, ServerName};
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::version::{TLS12, TLS13};
    use tokio_rustls::TlsAcceptor;

    use super::*;

    const HOST: &str = "old.example.org";
    const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBMTCB1wIUBWDrCn1Voo5mwxzX4Db//yJnvQcwCgYIKoZIzj0EAwIwGjEYMBYG
A1UEAwwPb2xkLmV4YW1wbGUub3JnMCAXDTI3MDEwMzE0Mzc0NloYDzIxMjYxMjEw
MTQzNzQ2WjAaMRgwFgYDVQQDDA9vbGQuZXhhbXBsZS5vcmcwWTATBgcqhkjOPQIB
BggqhkjOPQMBBwNCAAR1X+iYAEHev0au6ToZoWGWuiugNRl38sfewLD0nWd0VzJH
IEJeuWU7h3XVUTVoQFlgDIIxIdP4Z8B6P0svNLftMAoGCCqGSM49BAMCA0kAMEYC
IQDfi+zwMbezP+EfpzcJmlzQ/XGjtbX1aOMMEYEvlOcvhgIhAIgJVdQr52ZTgBBF
fXlgjsiuCA981elu++1DLHQsjb07
-----END CERTIFICATE-----
";

    type Authority = CertifiedIssuer<'static, KeyPair>;

    struct Server {
        certificate: String,
        key: KeyPair,
    }

    fn authority(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
    }

    fn named(host: &str) -> CertificateParams {
        CertificateParams::new([host.to_owned()]).unwrap()
    }

    fn expired() -> CertificateParams {
        let mut params = named(HOST);
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        params
    }

    fn with_only_a_common_name() -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, HOST);
        params
    }

    impl Server {
        fn new(params: &CertificateParams, issuer: &Authority) -> Self {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            Self { certificate: params.signed_by(&key, issuer).unwrap().pem(), key }
        }

        /// The client's errors with TLS 1.2 and 1.3.
        async fn refusals(&self, trust: &SourceTrust) -> Vec<String> {
            let chain = vec![CertificateDer::from_pem_slice(self.certificate.as_bytes()).unwrap()];
            let key = PrivatePkcs8KeyDer::from(self.key.serialize_der()).into();
            let key = rustls::crypto::ring::sign::any_supported_type(&key).unwrap();
            let resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));

            let mut refusals = Vec::new();
            for version in [&TLS12, &TLS13] {
                let config = rustls::ServerConfig::builder_with_provider(tls_trust::provider());
                let config = config.with_protocol_versions(&[version]).unwrap();
                let config = config.with_no_client_auth().with_cert_resolver(resolver.clone());
                let (near, far) = tokio::io::duplex(1 << 16);

                let connecting = connector(trust).unwrap().connect(ServerName::try_from(HOST).unwrap(), near);
                let (connected, _) =
                    tokio::join!(connecting, TlsAcceptor::from(Arc::new(config)).accept(far));
                refusals.extend(connected.err().map(|error| error.to_string()));
            }
            refusals
        }

        async fn refusals_with_file(&self, pem: &str) -> Vec<String> {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            std::io::Write::write_all(&mut file, pem.as_bytes()).unwrap();
            self.refusals(&SourceTrust::File(file.path().to_owned())).await
        }
    }

    #[track_caller]
    fn assert_accepted(refusals: &[String]) {
        assert!(refusals.is_empty(), "{refusals:?}");
    }

    #[track_caller]
    fn assert_refused(refusals: &[String], why: &str) {
        assert!(refusals.len() == 2 && refusals.iter().all(|refusal| refusal.contains(why)), "{refusals:?}");
    }

    #[tokio::test]
    async fn a_ca_vouches_only_by_the_rules_of_the_public_web() {
        let ca = authority("ours");
        assert_accepted(&Server::new(&named(HOST), &ca).refusals_with_file(&ca.pem()).await);

        for (server, why) in [
            (Server::new(&named(HOST), &authority("theirs")), "UnknownIssuer"),
            (Server::new(&named("other.example.org"), &ca), "not valid for name"),
            (Server::new(&with_only_a_common_name(), &ca), "not valid for name"),
            (Server::new(&expired(), &ca), "expired"),
        ] {
            assert_refused(&server.refusals_with_file(&ca.pem()).await, why);
        }
    }

    #[tokio::test]
    async fn a_pinned_certificate_and_one_on_loopback_may_have_any_name_and_date() {
        for params in [named("other.example.org"), with_only_a_common_name(), expired()] {
            let server = Server::new(&params, &authority("theirs"));
            assert_accepted(&server.refusals_with_file(&server.certificate).await);
            assert_accepted(&server.refusals(&SourceTrust::Anybody).await);
        }
    }

    #[tokio::test]
    async fn every_server_needs_a_certificate_of_version_3_and_its_key() {
        let version_3 = Server::new(&named(HOST), &authority("theirs")).certificate;
        for (certificate, why) in
            [(version_3, "BadSignature"), (VERSION_1.to_owned(), "UnsupportedCertVersion")]
        {
            let server =
                Server { certificate, key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap() };
            assert_refused(&server.refusals_with_file(&server.certificate).await, why);
            assert_refused(&server.refusals(&SourceTrust::Anybody).await, why);
        }
    }
}
