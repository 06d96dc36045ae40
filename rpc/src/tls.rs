//! Mutual TLS 1.3 between nodes. Both ends present a certificate from their site's CA and verify the peer's
//! identity.
//!
//! Invariants:
//! - A certificate is valid only if it is signed by the CA of the site that it names.
//! - The dialling side names the node or site that it expects, and refuses any other regardless of address.
//! - A peer's identity comes from its certificate, never from its messages.
//! - A replacement certificate is validated first, and applies to new connections.
//! - A copy of a site neither dials nor accepts another site.
//! - Revocation also applies to established connections ([`crate::revocation`]).
//!
//! The protocol version is negotiated with ALPN, so an incompatible node is refused before any of its data is
//! parsed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, OtherError,
    RootCertStore, ServerConfig, SignatureScheme, version,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::PeerIdentity;
use crate::pki::is_site_name;
use crate::revocation::RevocationWatch;
use crate::validity::Validity;

/// The ALPN protocol for calls between nodes.
pub const ALPN: &[u8] = b"roost/1";
/// Offered beside [`ALPN`] by a connection for leases or heartbeats. No server selects it, so it suits every release.
pub(crate) const CONTROL_ALPN: &[u8] = b"roost-control/1";
/// The ALPN protocol for requesting a tunnel to another node ([`crate::tunnel`]).
pub(crate) const TUNNEL_ALPN: &[u8] = b"roost-passage/1";
/// The only ALPN protocol that an edge may use.
pub(crate) const EDGE_ALPN: &[u8] = b"roost-edge/1";
/// The only ALPN protocol that needs no certificate ([`crate::enrolment`]).
pub(crate) const ENROLMENT_ALPN: &[u8] = b"roost-enrolment/1";

#[derive(Clone, Debug, thiserror::Error)]
pub enum TlsError {
    #[error("the {0} is not a valid PEM file of the expected type")]
    NotPem(&'static str),
    #[error("the {0} has no certificate")]
    Empty(&'static str),
    #[error("certificate and key do not match: {0}")]
    Key(Error),
    #[error(
        "the certificate names no node: it has no URI roost://site/S/node/N; make one with `roost cluster pki issue`"
    )]
    NoIdentity,
    #[error(
        "the certificate is for {found}, not for {expected}: make one with `roost cluster pki issue{}`",
        role_flag(expected)
    )]
    WrongIdentity { found: PeerIdentity, expected: PeerIdentity },
    #[error("the certificate is for {0}, and no CA of that site is configured here")]
    UnknownSite(PeerIdentity),
    #[error("the certificate for {0} is not signed by the CA of its site ({1}): issue it with that CA")]
    NotSigned(PeerIdentity, Error),
    #[error("the certificate for {0} has expired: {advice}", advice = renewal_advice(.0))]
    Expired(PeerIdentity),
    #[error(
        "the certificate for {0} was revoked (cluster.tls.revoked): issue another with `roost cluster pki issue`"
    )]
    Revoked(PeerIdentity),
    #[error("the node does not have the CA that the token names")]
    OtherCa,
    #[error("this site is a copy, and reaches no other until `roost site claim --yes` makes it live")]
    Copy,
    #[error("TLS cannot be set up: {0}")]
    Setup(String),
}

fn renewal_advice(identity: &PeerIdentity) -> String {
    match role_flag(identity).strip_prefix(" --") {
        Some(role) => format!(
            "check the clock, and let the machine join again with `roost invite {role}`, or issue another certificate"
        ),
        None => "check the clock, or issue another certificate".to_owned(),
    }
}

fn role_flag(identity: &PeerIdentity) -> String {
    if identity.site == identity.home_site() { String::new() } else { format!(" --{}", identity.role()) }
}

/// PEM text of a node's certificate files.
#[derive(Clone, Copy)]
pub struct Pems<'a> {
    pub ca: &'a str,
    pub certificate: &'a str,
    pub key: &'a str,
}

/// A node's TLS configuration for all peer connections. Clones share it, and it can be replaced at run time.
#[derive(Clone)]
pub struct NodeTls {
    identity: PeerIdentity,
    current: Arc<Mutex<Arc<NodeTlsState>>>,
    /// The number of times that `current` has been replaced.
    replaced: Arc<AtomicU64>,
    is_copy: Arc<AtomicBool>,
}

/// A node's certificate, key and trust settings.
struct NodeTlsState {
    trust: Arc<Trust>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    server: Arc<ServerConfig>,
    /// It admits clients without a certificate, and sends the site's CA with the chain.
    enrolment: Arc<ServerConfig>,
    provider: Arc<CryptoProvider>,
}

/// A TLS acceptor or connector for new connections, with a watch for later revocations.
pub struct Handshaker<T> {
    /// The acceptor or connector.
    pub with: T,
    pub(crate) watch: RevocationWatch,
}

impl NodeTls {
    /// Loads the PEM files. Fails unless the CA, certificate and key match each other and `identity`.
    pub fn new(identity: PeerIdentity, pems: Pems<'_>) -> Result<Self, TlsError> {
        let chain = certificates(pems.certificate, "node's certificate")?;
        let key =
            PrivateKeyDer::from_pem_slice(pems.key.as_bytes()).map_err(|_| TlsError::NotPem("node's key"))?;
        let trust = Trust::default().with_ca(identity.home_site(), pems.ca)?;
        let found = trust.check(&chain[0], &chain[1..])?;
        if found != identity {
            return Err(TlsError::WrongIdentity { found, expected: identity });
        }
        let current = NodeTlsState::new(chain, key, trust)?;
        Ok(Self {
            identity,
            current: Arc::new(Mutex::new(Arc::new(current))),
            replaced: Arc::default(),
            is_copy: Arc::default(),
        })
    }

    /// Makes no connection with another site while the flag is set.
    pub fn isolated_while(self, is_copy: Arc<AtomicBool>) -> Self {
        Self { is_copy, ..self }
    }

    pub fn is_isolated(&self) -> bool {
        self.is_copy.load(Ordering::Acquire)
    }

    pub(crate) fn check_may_reach(&self, site: &str) -> Result<(), TlsError> {
        let is_refused = site != self.identity.home_site() && self.is_isolated();
        if is_refused { Err(TlsError::Copy) } else { Ok(()) }
    }

    /// Adds the CA of another site.
    pub fn trusting(self, site: &str, ca: &str) -> Result<Self, TlsError> {
        self.update_trust(|trust| trust.with_ca(site, ca))
    }

    /// Revokes the public keys of the certificates in the PEM text `revoked`.
    pub fn revoking(self, revoked: &str) -> Result<Self, TlsError> {
        self.update_trust(|trust| trust.with_revoked(revoked))
    }

    fn update_trust(self, change: impl FnOnce(Trust) -> Result<Trust, TlsError>) -> Result<Self, TlsError> {
        let current = self.current();
        let trust = change(Trust::clone(&current.trust))?;
        trust.check(&current.chain[0], &current.chain[1..])?;
        self.set(Arc::new(NodeTlsState::new(current.chain.clone(), current.key.clone_key(), trust)?));
        Ok(self)
    }

    /// Uses the configuration of `other` for new connections. Established connections continue, unless
    /// `other` revokes the peer's certificate.
    pub fn replace(&self, other: &Self) {
        self.set(other.current());
    }

    fn set(&self, current: Arc<NodeTlsState>) {
        *self.current.lock() = current;
        self.replaced.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn generation(&self) -> u64 {
        self.replaced.load(Ordering::Acquire)
    }

    pub(crate) fn is_revoked(&self, certificate: &CertificateDer<'_>) -> bool {
        self.current().trust.check_key(certificate).is_err()
    }

    /// Whether both have the same certificate, and trust the same nodes.
    pub fn same_config(&self, other: &Self) -> bool {
        let current = self.current();
        let other = other.current();
        current.chain == other.chain
            && current.key.secret_der() == other.key.secret_der()
            && current.trust.texts == other.trust.texts
            && current.trust.revoked == other.trust.revoked
    }

    fn current(&self) -> Arc<NodeTlsState> {
        Arc::clone(&self.current.lock())
    }

    /// That of this node's certificate.
    pub fn validity(&self) -> Option<Validity> {
        Validity::of(self.current().chain.first()?)
    }

    /// This node's identity.
    pub fn identity(&self) -> &PeerIdentity {
        &self.identity
    }

    /// An acceptor with the current configuration.
    pub fn acceptor(&self) -> Handshaker<TlsAcceptor> {
        // Create the watch before reading the configuration, so that a concurrent revocation is not missed.
        let watch = RevocationWatch::new(self);
        Handshaker { with: TlsAcceptor::from(Arc::clone(&self.current().server)), watch }
    }

    pub(crate) fn enrolment_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().enrolment)
    }

    /// The PEM text of the CAs that sign this site's certificates.
    pub fn own_ca(&self) -> String {
        self.current().trust.texts.get(self.identity.home_site()).cloned().unwrap_or_default()
    }

    /// A connector that accepts a member of this site as a full node or as an arbiter.
    pub(crate) fn connector_to_voter(
        &self,
        voter: PeerIdentity,
    ) -> Result<Handshaker<TlsConnector>, TlsError> {
        self.connector_to(ExpectedPeer::Voter(voter), CONTROL_ALPN)
    }

    /// A connector with the current configuration that accepts only `peer`.
    pub fn connector(&self, peer: PeerIdentity) -> Result<Handshaker<TlsConnector>, TlsError> {
        self.connector_for(peer, ALPN)
    }

    /// A connector that accepts any node of `site`.
    pub(crate) fn connector_to_site(
        &self,
        site: &str,
        alpn: &[u8],
    ) -> Result<Handshaker<TlsConnector>, TlsError> {
        self.connector_to(ExpectedPeer::AnyOf(site.to_owned()), alpn)
    }

    /// Like `connector`, with an explicit ALPN protocol.
    pub(crate) fn connector_for(
        &self,
        peer: PeerIdentity,
        alpn: &'static [u8],
    ) -> Result<Handshaker<TlsConnector>, TlsError> {
        self.connector_to(ExpectedPeer::Node(peer), alpn)
    }

    pub(crate) fn connector_to(
        &self,
        wanted: ExpectedPeer,
        alpn: &[u8],
    ) -> Result<Handshaker<TlsConnector>, TlsError> {
        self.check_may_reach(match &wanted {
            ExpectedPeer::Node(node) | ExpectedPeer::Voter(node) => node.home_site(),
            ExpectedPeer::AnyOf(site) | ExpectedPeer::Pinned { site, .. } => site,
        })?;

        let watch = RevocationWatch::new(self);
        Ok(Handshaker { with: self.current().connector(wanted, alpn)?, watch })
    }
}

impl NodeTlsState {
    fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
        trust: Trust,
    ) -> Result<Self, TlsError> {
        let trust = Arc::new(trust);
        let provider = tls_trust::provider();
        let algorithms = provider.signature_verification_algorithms;
        let server = |chain, is_mandatory, protocols: &[&[u8]]| {
            let verifier = PeerClientVerifier { trust: Arc::clone(&trust), algorithms, is_mandatory };
            let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
                .with_protocol_versions(&[&version::TLS13])
                .map_err(setup)?
                .with_client_cert_verifier(Arc::new(verifier))
                .with_single_cert(chain, key.clone_key())
                .map_err(TlsError::Key)?;
            server.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
            Ok::<_, TlsError>(Arc::new(server))
        };

        let own_ca = trust.texts.get(identity_of(&chain[0])?.home_site()).map_or("", String::as_str);
        let with_ca = [chain.clone(), certificates(own_ca, "CA's certificate")?].concat();
        let enrolment = server(with_ca, false, &[ENROLMENT_ALPN])?;
        let server = server(chain.clone(), true, &[ALPN, TUNNEL_ALPN, EDGE_ALPN])?;
        Ok(Self { trust, chain, key, server, enrolment, provider })
    }

    fn connector(&self, wanted: ExpectedPeer, alpn: &[u8]) -> Result<TlsConnector, TlsError> {
        let verifier = Arc::new(PeerServerVerifier {
            wanted,
            trust: Arc::clone(&self.trust),
            algorithms: self.provider.signature_verification_algorithms,
        });
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(setup)?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(TlsError::Key)?;
        config.alpn_protocols = vec![alpn.to_vec()];
        if alpn == CONTROL_ALPN {
            config.alpn_protocols.push(ALPN.to_vec());
        }
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

fn setup(error: Error) -> TlsError {
    TlsError::Setup(error.to_string())
}

/// The SNI name that every client sends. It is not used for verification, and does not reveal which node is
/// dialled.
pub(crate) fn server_name() -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from("roost.internal").map_err(|error| TlsError::Setup(error.to_string()))
}

/// The CA of each site, and the revoked keys.
#[derive(Clone, Debug, Default)]
struct Trust {
    sites: BTreeMap<String, Arc<RootCertStore>>,
    /// The PEM text of each site's CA, for comparing configurations.
    texts: BTreeMap<String, String>,
    /// Revoked public keys. Revocation is by key, because one certificate can have several valid encodings.
    revoked: BTreeSet<Vec<u8>>,
}

impl Trust {
    fn with_ca(mut self, site: &str, ca: &str) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(ca, "CA's certificate")? {
            roots.add(certificate).map_err(|_| TlsError::NotPem("CA's certificate"))?;
        }
        self.sites.insert(site.to_owned(), Arc::new(roots));
        self.texts.insert(site.to_owned(), ca.to_owned());
        Ok(self)
    }

    fn with_revoked(mut self, revoked: &str) -> Result<Self, TlsError> {
        match certificates(revoked, "revoked certificate") {
            // The file may be empty until the first revocation.
            Err(TlsError::Empty(_)) => {}
            listed => {
                for certificate in listed? {
                    self.revoked.insert(key_of(&certificate)?);
                }
            }
        }
        Ok(self)
    }

    fn check_key(&self, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
        if self.revoked.is_empty() || !self.revoked.contains(&key_of(certificate)?) {
            return Ok(());
        }
        Err(TlsError::Revoked(identity_of(certificate)?))
    }

    /// Verifies a certificate against its site's CA and the revoked keys, and returns its identity.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<PeerIdentity, TlsError> {
        self.check_at(certificate, intermediates, UnixTime::now())
    }

    fn check_at(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<PeerIdentity, TlsError> {
        let identity = identity_of(certificate)?;
        let Some(roots) = self.sites.get(identity.home_site()) else {
            return Err(TlsError::UnknownSite(identity));
        };

        let not_signed = |error| {
            if matches!(error, Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { .. })) {
                return TlsError::Expired(identity.clone());
            }
            TlsError::NotSigned(identity.clone(), error)
        };
        let parsed = ParsedCertificate::try_from(certificate).map_err(not_signed)?;
        let algorithms = tls_trust::provider().signature_verification_algorithms;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms.all)
            .map_err(not_signed)?;
        self.check_key(certificate)?;
        Ok(identity)
    }
}

/// The peer that an outgoing connection must reach.
#[derive(Debug)]
pub(crate) enum ExpectedPeer {
    Node(PeerIdentity),
    /// This node, or the arbiter with its id.
    Voter(PeerIdentity),
    AnyOf(String),
    /// Any full node of the site, under the CA that it sends and that has this fingerprint.
    Pinned {
        site: String,
        ca: CaFingerprint,
    },
}

/// A hash of the certificates of a site's CAs.
pub type CaFingerprint = [u8; 32];

/// Fails unless `ca` can be trusted for a site.
pub fn fingerprint_of(ca: &str) -> Result<CaFingerprint, TlsError> {
    Trust::default().with_ca("", ca)?;
    Ok(fingerprint(&certificates(ca, "CA's certificate")?))
}

fn fingerprint(certificates: &[CertificateDer<'_>]) -> CaFingerprint {
    let mut hasher = blake3::Hasher::new();
    for certificate in certificates {
        hasher.update(blake3::hash(certificate).as_bytes());
    }
    hasher.finalize().into()
}

/// Trusts the end of `chain` that has the fingerprint `ca`.
fn pinned_trust(site: &str, ca: &CaFingerprint, chain: &[CertificateDer<'_>]) -> Result<Trust, TlsError> {
    let mut ends = (0..chain.len()).map(|start| &chain[start..]);
    let pinned = ends.find(|end| fingerprint(end) == *ca).ok_or(TlsError::OtherCa)?;

    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(pinned.iter().cloned());
    Ok(Trust { sites: BTreeMap::from([(site.to_owned(), Arc::new(roots))]), ..Trust::default() })
}

/// A connector for a machine that has no certificate yet.
pub(crate) fn pinned_connector(site: &str, ca: CaFingerprint) -> Result<TlsConnector, TlsError> {
    let provider = tls_trust::provider();
    let verifier = Arc::new(PeerServerVerifier {
        wanted: ExpectedPeer::Pinned { site: site.to_owned(), ca },
        trust: Arc::default(),
        algorithms: provider.signature_verification_algorithms,
    });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&version::TLS13])
        .map_err(setup)?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.alpn_protocols = vec![ENROLMENT_ALPN.to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Verifies that a server is the expected peer.
#[derive(Debug)]
struct PeerServerVerifier {
    wanted: ExpectedPeer,
    trust: Arc<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PeerServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let trust = match &self.wanted {
            ExpectedPeer::Pinned { site, ca } => &pinned_trust(site, ca, intermediates).map_err(refused)?,
            ExpectedPeer::Node(_) | ExpectedPeer::Voter(_) | ExpectedPeer::AnyOf(_) => &*self.trust,
        };
        let found = trust.check_at(certificate, intermediates, now).map_err(refused)?;

        let expected = match &self.wanted {
            ExpectedPeer::Voter(voter) if found.is_arbiter() => {
                PeerIdentity::arbiter(&voter.site, voter.node)
            }
            ExpectedPeer::Node(expected) | ExpectedPeer::Voter(expected) => expected.clone(),
            ExpectedPeer::AnyOf(site) | ExpectedPeer::Pinned { site, .. } => {
                PeerIdentity { site: site.clone(), node: found.node }
            }
        };
        if found != expected {
            return Err(refused(TlsError::WrongIdentity { found, expected }));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes speak TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies that a client is a node of a trusted site.
#[derive(Debug)]
struct PeerClientVerifier {
    trust: Arc<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
    is_mandatory: bool,
}

impl ClientCertVerifier for PeerClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check_at(certificate, intermediates, now).map_err(refused)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("nodes speak TLS 1.3".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn refused(error: TlsError) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(error))))
}

/// A certificate's subject public key.
pub(crate) fn key_of(certificate: &CertificateDer<'_>) -> Result<Vec<u8>, TlsError> {
    let parsed = webpki::EndEntityCert::try_from(certificate).map_err(|_| TlsError::NoIdentity)?;
    Ok(parsed.subject_public_key_info().to_vec())
}

/// The identity in a certificate. Fails unless the certificate names exactly one node.
pub(crate) fn identity_of(certificate: &CertificateDer<'_>) -> Result<PeerIdentity, TlsError> {
    let parsed = webpki::EndEntityCert::try_from(certificate).map_err(|_| TlsError::NoIdentity)?;
    let mut identities = parsed.valid_uri_names().filter_map(PeerIdentity::from_uri);
    match (identities.next(), identities.next()) {
        (Some(identity), None) if is_site_name(identity.home_site()) => Ok(identity),
        (Some(_) | None, _) => Err(TlsError::NoIdentity),
    }
}

/// The identity in the first certificate of a PEM file.
pub fn identity_in(pem: &str) -> Result<PeerIdentity, TlsError> {
    identity_of(&certificates(pem, "node's certificate")?[0])
}

/// Verifies a newly issued certificate against the CA's certificate.
pub(crate) fn check_issued(ca: &str, certificate: &str, identity: &PeerIdentity) -> Result<(), TlsError> {
    let chain = certificates(certificate, "node's certificate")?;
    Trust::default().with_ca(identity.home_site(), ca)?.check(&chain[0], &chain[1..]).map(drop)
}

/// Parses the certificates in `pem`. Fails if there are none.
pub(crate) fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(pem.trim_start_matches('\u{feff}').as_bytes())
        .collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|_| TlsError::NotPem(what))?;
    if chain.is_empty() { Err(TlsError::Empty(what)) } else { Ok(chain) }
}
