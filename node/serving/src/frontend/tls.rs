//! TLS certificates for client connections. They are reloaded when their files change. If none is configured,
//! a self-signed one is generated at startup.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use nfs_compat::Fs;
use parking_lot::Mutex;
use rpc::validity::Validity;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{ServerConfig, version};
use tokio_rustls::TlsAcceptor;

use crate::frontend::key_files::KeyFiles;

/// Where certificates come from.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub default: Option<CertificateFiles>,
    /// Certificates by server name (SNI).
    pub named: Vec<(String, CertificateFiles)>,
    pub tls_1_2: bool,
    /// The names for a self-signed certificate.
    pub own_names: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Builds the acceptor for all listeners. Reads every file once, so that errors appear at startup.
pub fn acceptor(
    options: &Options,
    fs: Arc<dyn Fs>,
    keys: Arc<KeyFiles>,
) -> Result<(TlsAcceptor, Arc<Resolver>)> {
    let resolver = Arc::new(Resolver::new(options, fs, keys)?);
    let versions: &[&rustls::SupportedProtocolVersion] =
        if options.tls_1_2 { &[&version::TLS13, &version::TLS12] } else { &[&version::TLS13] };

    let provider = tls_trust::provider();
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)?
        .with_no_client_auth()
        .with_cert_resolver(resolver.clone());
    // Tickets let any number of clients resume, while the default cache holds 256 sessions.
    config.ticketer = rustls::crypto::ring::Ticketer::new()?;
    Ok((TlsAcceptor::from(Arc::new(config)), resolver))
}

/// Selects a certificate by server name and reloads it if its files have changed.
pub struct Resolver {
    fs: Arc<dyn Fs>,
    keys: Arc<KeyFiles>,
    default: WatchedCertificate,
    named: Vec<(String, WatchedCertificate)>,
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Resolver")
    }
}

struct WatchedCertificate {
    files: Option<CertificateFiles>,
    current: Mutex<LoadedCertificate>,
}

struct LoadedCertificate {
    key: Arc<CertifiedKey>,
    /// Of the files that `key` was read from.
    modified: FilesStamp,
    /// The last failure that was logged.
    last_error: Option<String>,
}

#[derive(Default, PartialEq)]
struct FilesStamp {
    /// `None` if the node may not even look at the files.
    times: Option<(SystemTime, SystemTime)>,
    copies_version: u64,
}

impl Resolver {
    /// The name and the validity of each configured certificate that is in use.
    pub fn validities(&self) -> Vec<(String, Validity)> {
        let all = [("default", &self.default)]
            .into_iter()
            .chain(self.named.iter().map(|(name, one)| (&**name, one)));
        all.filter(|(_, one)| one.files.is_some())
            .filter_map(|(name, one)| {
                Some((name.to_owned(), Validity::of(one.current(&*self.fs, &self.keys).cert.first()?)?))
            })
            .collect()
    }

    fn new(options: &Options, fs: Arc<dyn Fs>, keys: Arc<KeyFiles>) -> Result<Self> {
        let default = match &options.default {
            Some(files) => WatchedCertificate::read(&*fs, &keys, files)?,
            None => {
                tracing::warn!(
                    names = ?options.own_names,
                    "no certificate is configured: generated a self-signed one that clients will \
                     not trust; set tls.certificate and tls.key"
                );
                WatchedCertificate::self_signed(&options.own_names)?
            }
        };
        let named = options
            .named
            .iter()
            .map(|(name, files)| Ok((name.to_lowercase(), WatchedCertificate::read(&*fs, &keys, files)?)));
        let named = named.collect::<Result<_>>()?;
        Ok(Self { fs, keys, default, named })
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().map(str::to_lowercase);
        let find = |name: &str| self.named.iter().find(|(known, _)| known == name);
        let named =
            name.and_then(|name| find(&name).or_else(|| find(&format!("*.{}", name.split_once('.')?.1))));
        Some(named.map_or(&self.default, |(_, loaded)| loaded).current(&*self.fs, &self.keys))
    }
}

impl WatchedCertificate {
    fn read(fs: &dyn Fs, keys: &KeyFiles, files: &CertificateFiles) -> Result<Self> {
        let modified = modified(fs, keys, files);
        let key = read_pair(fs, keys, files)?;
        Ok(Self {
            files: Some(files.clone()),
            current: Mutex::new(LoadedCertificate { key, modified, last_error: None }),
        })
    }

    fn self_signed(names: &[String]) -> Result<Self> {
        let pair =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).context("cannot generate a key")?;
        let params = rcgen::CertificateParams::new(names);
        let made =
            params.and_then(|params| params.self_signed(&pair)).context("cannot generate a certificate")?;

        let key = PrivateKeyDer::Pkcs8(pair.serialize_der().into());
        let key = certified(vec![made.der().clone()], any_supported_type(&key)?)?;
        Ok(Self {
            files: None,
            current: Mutex::new(LoadedCertificate { key, modified: FilesStamp::default(), last_error: None }),
        })
    }

    /// Returns the certificate and key, reloaded if the files have changed. Keeps the previous pair while the
    /// new files are unreadable or do not match. Each handshake retries, because fixing the owner or mode
    /// does not change the modification time.
    fn current(&self, fs: &dyn Fs, keys: &KeyFiles) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        if let Some(files) = &self.files {
            let modified = modified(fs, keys, files);
            if modified != current.modified {
                match read_pair(fs, keys, files) {
                    Ok(key) => {
                        tracing::info!(certificate = %files.certificate.display(), "certificate reloaded");
                        *current = LoadedCertificate { key, modified, last_error: None };
                    }
                    Err(error) => {
                        let problem = format!("{error:#}");
                        if current.last_error.as_ref() != Some(&problem) {
                            tracing::error!(
                                "cannot reload the certificate; the previous one stays in use: {problem}"
                            );
                        }
                        current.last_error = Some(problem);
                    }
                }
            }
        }
        Arc::clone(&current.key)
    }
}

fn modified(fs: &dyn Fs, keys: &KeyFiles, files: &CertificateFiles) -> FilesStamp {
    let at = |path: &Path| fs.metadata(path).map(|metadata| metadata.modified).ok();
    FilesStamp { times: at(&files.certificate).zip(at(&files.key)), copies_version: keys.version() }
}

fn read_pair(fs: &dyn Fs, keys: &KeyFiles, files: &CertificateFiles) -> Result<Arc<CertifiedKey>> {
    let pem = keys.read(fs, &files.certificate)?;
    let chain = CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<Vec<_>, _>>()
        .with_context(|| format!("{} is not a PEM certificate", files.certificate.display()))?;
    if chain.is_empty() {
        bail!("{} has no certificate", files.certificate.display());
    }
    let pem = keys.read(fs, &files.key)?;
    let key = PrivateKeyDer::from_pem_slice(&pem)
        .with_context(|| format!("{} has no private key", files.key.display()))?;
    let key = any_supported_type(&key).ok().with_context(|| {
        format!(
            "{} is of a kind that TLS cannot use here: make an RSA, P-256, P-384 or Ed25519 key",
            files.key.display()
        )
    })?;
    certified(chain, key)
        .with_context(|| format!("{} and {} do not match", files.certificate.display(), files.key.display()))
}

fn certified(chain: Vec<CertificateDer<'static>>, key: Arc<dyn SigningKey>) -> Result<Arc<CertifiedKey>> {
    let certified = CertifiedKey::new(chain, key);
    certified.keys_match()?;
    Ok(Arc::new(certified))
}
