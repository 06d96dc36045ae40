//! TLS certificates for client connections. They are reloaded when their files change. If none is configured,
//! a self-signed one is generated at startup.
//!
//! Invariant: only the default certificate can keep a node from starting. Any other that cannot be used is skipped.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use nfs_compat::Fs;
use parking_lot::{Mutex, RwLock};
use rpc::validity::Validity;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{ServerConfig, version};
use tokio_rustls::TlsAcceptor;

use crate::frontend::certificate_directory::{CertificateDirectory, server_names};
use crate::frontend::key_files::KeyFiles;
use crate::time;

/// How often the directory is read without a reload, for the renewals in it.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(300);

/// Where certificates come from.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub default: Option<CertificateFiles>,
    /// Certificates by server name (SNI).
    pub named: Vec<(String, CertificateFiles)>,
    pub directory: Option<PathBuf>,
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
    further: RwLock<Arc<FurtherCertificates>>,
    /// Those of the last reload. Locked while the certificates are read.
    options: Mutex<Options>,
}

/// All but the default.
#[derive(Default)]
struct FurtherCertificates {
    named: BTreeMap<String, Arc<WatchedCertificate>>,
    directory: CertificateDirectory,
    /// By the server name or the subdirectory.
    problems: BTreeMap<String, String>,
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
        let further = self.further();
        let named = further.named.iter().map(|(name, one)| (name.as_str(), &**one));
        let all = [("default", &self.default)].into_iter().chain(named);
        all.filter(|(_, one)| one.files.is_some())
            .filter_map(|(name, one)| {
                Some((name.to_owned(), Validity::of(one.current(&*self.fs, &self.keys).cert.first()?)?))
            })
            .collect()
    }

    /// The server names and the subdirectories whose certificates cannot be used, each with the reason.
    pub fn skipped(&self) -> BTreeMap<String, String> {
        let further = self.further();
        let expired = further.directory.expired(time::unix_s());
        let expired = expired
            .map(|name| (name.to_owned(), "its certificate has expired, or is not valid yet".to_owned()));
        expired.chain(further.problems.clone()).collect()
    }

    fn further(&self) -> Arc<FurtherCertificates> {
        Arc::clone(&self.further.read())
    }

    /// Reads all certificates but the default again. Returns whether clients get other ones now. Blocking.
    pub fn reload(&self, options: &Options) -> bool {
        let mut current = self.options.lock();
        current.clone_from(options);
        self.read_further(&current)
    }

    /// Follows the renewals in the directory for as long as the runtime lasts.
    pub fn watch_directory(self: &Arc<Self>) {
        let resolver = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(DIRECTORY_INTERVAL).await;
                let Some(resolver) = resolver.upgrade() else { return };
                let _ = tokio::task::spawn_blocking(move || resolver.read_further(&resolver.options.lock()))
                    .await;
            }
        });
    }

    fn read_further(&self, options: &Options) -> bool {
        let old = self.further();
        let mut new = FurtherCertificates::default();
        if let Some(directory) = &options.directory {
            new.directory = old.directory.read_again(directory, &self.keys);
            new.problems.clone_from(&new.directory.problems);
        }

        for (name, files) in &options.named {
            let name = name.to_lowercase();
            let usable = match WatchedCertificate::read(&*self.fs, &self.keys, files) {
                Ok(read) => Some(Arc::new(read)),
                Err(error) => {
                    new.problems.insert(name.clone(), format!("{error:#}"));
                    old.named.get(&name).cloned()
                }
            };
            new.named.extend(usable.map(|usable| (name, usable)));
        }

        for (name, why) in new.problems.iter().filter(|(name, why)| old.problems.get(*name) != Some(why)) {
            tracing::warn!(name, "cannot use a certificate: {why}");
        }
        let chains = |all: &FurtherCertificates| {
            Vec::from_iter(all.named.values().map(|one| one.current.lock().key.cert.clone()))
        };
        let has_changed =
            !new.directory.has_same_certificates(&old.directory) || chains(&new) != chains(&old);
        *self.further.write() = Arc::new(new);
        has_changed
    }

    fn find(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        let further = self.further();
        let wildcard = server_name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        let names = [Some(server_name), wildcard.as_deref()].into_iter().flatten();
        if let Some(named) = names.clone().find_map(|name| further.named.get(name)) {
            return Some(named.current(&*self.fs, &self.keys));
        }

        // No customer's certificate takes the site's own names away.
        let now_s = time::unix_s();
        let is_own = || {
            let own = server_names(&self.default.current(&*self.fs, &self.keys));
            self.default.files.is_some() && own.iter().any(|own| own == server_name)
        };
        names.into_iter().find_map(|name| further.directory.find(name, now_s)).filter(|_| !is_own())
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
        let resolver = Self { fs, keys, default, further: RwLock::default(), options: Mutex::default() };
        resolver.reload(options);
        Ok(resolver)
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = hello.server_name().and_then(|name| self.find(&name.to_lowercase()));
        Some(named.unwrap_or_else(|| self.default.current(&*self.fs, &self.keys)))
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

pub fn read_pair(fs: &dyn Fs, keys: &KeyFiles, files: &CertificateFiles) -> Result<Arc<CertifiedKey>> {
    parse_pair(&keys.read(fs, &files.certificate)?, &keys.read(fs, &files.key)?, files)
}

/// `files` names the two in an error.
pub(super) fn parse_pair(chain: &[u8], key: &[u8], files: &CertificateFiles) -> Result<Arc<CertifiedKey>> {
    let [chain, key] = [chain, key].map(|pem| pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem));
    let chain = CertificateDer::pem_slice_iter(chain)
        .collect::<Result<Vec<_>, _>>()
        .with_context(|| format!("{} is not a PEM certificate", files.certificate.display()))?;
    if chain.is_empty() {
        bail!("{} has no certificate", files.certificate.display());
    }
    let key = PrivateKeyDer::from_pem_slice(key)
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
