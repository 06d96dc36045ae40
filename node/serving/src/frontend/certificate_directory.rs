//! The certificates in `tls.directory`, which has a subdirectory for each, as certbot writes them.
//!
//! Invariant: a pair that cannot be used concerns only the names that it would have served.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use nfs_compat::{DiskFs, EntryKind, ErrorKind, Fs as _};
use rpc::validity::Validity;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use super::key_files::{KeyFiles, PEM_BYTES_MAX};
use super::tls::{CertificateFiles, parse_pair};

const CHAIN: &str = "fullchain.pem";
const KEY: &str = "privkey.pem";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct PemPair {
    chain: String,
    key: String,
}

/// By the name of the subdirectory.
type Pairs<E> = BTreeMap<String, std::result::Result<PemPair, E>>;

fn read_pairs(directory: &Path) -> nfs_compat::Result<Pairs<nfs_compat::Error>> {
    let fs = DiskFs::new();
    let mut pairs = BTreeMap::new();
    for entry in fs.read_dir(directory)?.into_iter().filter(|entry| entry.kind != EntryKind::File) {
        let read = |name| {
            let bytes = fs.read(&directory.join(&entry.name).join(name), PEM_BYTES_MAX)?;
            Ok::<_, nfs_compat::Error>(String::from_utf8_lossy(&bytes).into_owned())
        };

        let pair = match (read(CHAIN), read(KEY)) {
            (Err(chain), Err(key)) if chain.is_not_found() && key.is_not_found() => continue,
            (Ok(chain), Ok(key)) => Ok(PemPair { chain, key }),
            (Err(error), _) | (_, Err(error)) => Err(error),
        };
        pairs.insert(entry.name.to_string_lossy().into_owned(), pair);
    }
    Ok(pairs)
}

fn with_messages(pairs: Pairs<nfs_compat::Error>) -> Pairs<String> {
    pairs.into_iter().map(|(name, pair)| (name, pair.map_err(|error| error.to_string()))).collect()
}

/// The whole directory as one file, for a node that may not read it.
pub(super) fn copy(directory: &Path) -> Option<Vec<u8>> {
    serde_json::to_vec(&with_messages(read_pairs(directory).ok()?)).ok()
}

/// Whether this user needs root's copy for any part of the directory.
pub(super) fn is_hidden(directory: &Path) -> bool {
    read_pairs(directory).map_or_else(
        |error| is_denied(&error),
        |pairs| pairs.values().any(|pair| pair.as_ref().is_err_and(is_denied)),
    )
}

fn is_denied(error: &nfs_compat::Error) -> bool {
    error.kind == ErrorKind::NotPermitted
}

/// Takes from root's copy what this user may not read.
fn read_or_copy(directory: &Path, keys: &KeyFiles) -> nfs_compat::Result<Pairs<String>> {
    let copied: Option<Pairs<String>> =
        keys.copy_of(directory).and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let own = match read_pairs(directory) {
        Err(error) if is_denied(&error) => return copied.ok_or(error),
        own => own?,
    };

    let mut copied = copied.unwrap_or_default();
    let complete = |(name, pair): (String, nfs_compat::Result<PemPair>)| {
        let pair = pair.or_else(|error| match copied.remove(&name) {
            Some(copy) if is_denied(&error) => copy,
            None if is_denied(&error) => Err(format!("{error}. Run `roost config reload` as root")),
            Some(_) | None => Err(error.to_string()),
        });
        (name, pair)
    };
    Ok(own.into_iter().map(complete).collect())
}

struct FoundCertificate {
    /// The name of its subdirectory.
    name: String,
    pem: PemPair,
    key: Arc<CertifiedKey>,
    validity: Validity,
}

impl FoundCertificate {
    fn parse(directory: &Path, name: &str, pem: PemPair) -> Result<Self> {
        let files = CertificateFiles {
            certificate: directory.join(name).join(CHAIN),
            key: directory.join(name).join(KEY),
        };
        let key = parse_pair(pem.chain.as_bytes(), pem.key.as_bytes(), &files)?;
        let validity = key.cert.first().and_then(Validity::of).context("its certificate cannot be read")?;
        ensure!(!server_names(&key).is_empty(), "its certificate has no DNS name in subjectAltName");
        Ok(Self { name: name.to_owned(), pem, key, validity })
    }

    fn is_valid(&self, now_s: i64) -> bool {
        (self.validity.start..self.validity.expiry).contains(&now_s)
    }
}

/// In lower case.
pub(super) fn server_names(key: &CertifiedKey) -> Vec<String> {
    let parsed = key.cert.first().and_then(|certificate| webpki::EndEntityCert::try_from(certificate).ok());
    parsed.iter().flat_map(|parsed| parsed.valid_dns_names()).map(str::to_lowercase).collect()
}

#[derive(Default)]
pub(super) struct CertificateDirectory {
    /// By the name of the subdirectory.
    found: BTreeMap<String, Arc<FoundCertificate>>,
    /// The best comes first.
    by_server_name: HashMap<String, Vec<Arc<FoundCertificate>>>,
    /// Why a subdirectory, or the directory itself, cannot be used as it is now.
    pub(super) problems: BTreeMap<String, String>,
}

impl CertificateDirectory {
    /// Reads the directory again. A pair that has become unusable stays in use, because a renewal replaces its two files
    /// one after the other. Blocking.
    pub(super) fn read_again(&self, directory: &Path, keys: &KeyFiles) -> Self {
        let pairs = match read_or_copy(directory, keys) {
            Ok(pairs) => pairs,
            Err(error) => {
                return Self::of(
                    self.found.clone(),
                    [("tls.directory".to_owned(), error.to_string())].into(),
                );
            }
        };

        let mut found = BTreeMap::new();
        let mut problems = BTreeMap::new();
        for (name, pair) in pairs {
            let known = self.found.get(&name);
            let parsed = pair.and_then(|pem| match known {
                Some(known) if known.pem == pem => Ok(Arc::clone(known)),
                Some(_) | None => FoundCertificate::parse(directory, &name, pem)
                    .map(Arc::new)
                    .map_err(|error| format!("{error:#}")),
            });

            found.extend(parsed.as_ref().ok().or(known).map(|usable| (name.clone(), Arc::clone(usable))));
            problems.extend(parsed.err().map(|why| (name, why)));
        }
        Self::of(found, problems)
    }

    fn of(found: BTreeMap<String, Arc<FoundCertificate>>, problems: BTreeMap<String, String>) -> Self {
        let mut by_server_name: HashMap<String, Vec<Arc<FoundCertificate>>> = HashMap::new();
        for one in found.values() {
            for server_name in server_names(&one.key) {
                by_server_name.entry(server_name).or_default().push(Arc::clone(one));
            }
        }

        // A subdirectory that is named after the server comes before any other that claims its name.
        for (server_name, all) in &mut by_server_name {
            all.sort_by_key(|one| (!one.name.eq_ignore_ascii_case(server_name), -one.validity.expiry));
        }
        Self { found, by_server_name, problems }
    }

    pub(super) fn find(&self, server_name: &str, now_s: i64) -> Option<Arc<CertifiedKey>> {
        let valid = self.by_server_name.get(server_name)?.iter().find(|one| one.is_valid(now_s));
        valid.map(|one| Arc::clone(&one.key))
    }

    /// The subdirectories whose certificates are not valid now.
    pub(super) fn expired(&self, now_s: i64) -> impl Iterator<Item = &str> {
        self.found.values().filter(move |one| !one.is_valid(now_s)).map(|one| one.name.as_str())
    }

    pub(super) fn has_same_certificates(&self, other: &Self) -> bool {
        self.found.values().map(|one| &one.key.cert).eq(other.found.values().map(|one| &one.key.cert))
    }
}
