//! Finds out what a client must expect of a server that has a given certificate.

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{GeneralName, X509Certificate};

use crate::private::parse;
use crate::verifier::Verifier;
use crate::{Authorities, Check};

pub struct ServerIdentity {
    /// A name for which the certificate is valid.
    pub name: String,
    pub issuer: Issuer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issuer {
    /// One of the system's CAs, which will also vouch for a renewed certificate.
    System,
    Private,
}

impl ServerIdentity {
    /// `pem` has the server's certificate, and then its chain.
    pub fn of(pem: &[u8]) -> Option<Self> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
        let (certificate, chain) = certificates.split_first()?;
        let name = first_name(&parse(certificate).ok()?)?.replace('*', "mail");

        let host = ServerName::try_from(name.as_str()).ok()?;
        let verifier = Verifier::with_private_rules(Authorities::system(), Check::Issuer);
        let verified = verifier.verify_server_cert(certificate, chain, &host, &[], UnixTime::now());
        let issuer = if verified.is_ok() { Issuer::System } else { Issuer::Private };
        Some(Self { name, issuer })
    }
}

fn first_name<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a str> {
    let alternatives = certificate.subject_alternative_name().ok()?;
    for name in alternatives.iter().flat_map(|names| &names.value.general_names) {
        if let GeneralName::DNSName(name) = name {
            return Some(name);
        }
    }
    certificate.subject().iter_common_name().last()?.as_str().ok()
}
