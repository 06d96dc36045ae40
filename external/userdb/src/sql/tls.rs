//! The TLS settings of a PostgreSQL or MySQL server.
//!
//! Invariants:
//! - A CA file replaces the system's CAs, unless the operator asks for both.
//! - The files are read for each connection, so a renewal needs no restart.

use auth::Unavailable;
use nfs_compat::{DiskFs, Fs as _};
use tls_trust::{Authorities, Check};

use super::address::Address;
use crate::SettingsError;
use crate::pool::unavailable;

const PEM_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsMode {
    Disabled,
    /// TLS is used if the server refuses a connection without it.
    Allowed,
    Preferred,
    Required(Check),
}

/// When the system's CAs are trusted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SystemCas {
    WithoutFile,
    Always,
}

pub(super) struct TlsSettings {
    pub(super) mode: TlsMode,
    ca_file: Option<String>,
    system_cas: SystemCas,
    certificate_file: Option<String>,
    key_file: Option<String>,
}

pub(super) struct ClientIdentity {
    pub(super) chain_pem: Vec<u8>,
    pub(super) key_pem: Vec<u8>,
}

impl TlsSettings {
    pub(super) fn new(address: &Address, system_cas: SystemCas) -> Result<Self, SettingsError> {
        let file = |key| address.get(key).map(str::to_owned);
        let ca_file = file("sslrootcert");
        let mode = match address.get("sslmode").unwrap_or("prefer").to_ascii_lowercase().as_str() {
            "disable" | "disabled" => TlsMode::Disabled,
            "allow" => TlsMode::Allowed,
            "prefer" | "preferred" => TlsMode::Preferred,
            // libpq verifies the server in this mode if it is given a CA.
            "require" if ca_file.is_some() => TlsMode::Required(Check::Issuer),
            "require" | "required" => TlsMode::Required(Check::Nothing),
            "verify-ca" | "verify_ca" => TlsMode::Required(Check::Issuer),
            "verify-full" | "verify_identity" => TlsMode::Required(Check::IssuerAndName),
            unknown => return Err(SettingsError::invalid("url", format!("unknown TLS mode {unknown}"))),
        };
        Ok(Self { mode, ca_file, system_cas, certificate_file: file("sslcert"), key_file: file("sslkey") })
    }

    pub(super) fn check(&self) -> Check {
        if let TlsMode::Required(check) = self.mode { check } else { Check::Nothing }
    }

    pub(super) fn authorities(&self) -> Result<Authorities, Unavailable> {
        if self.check() == Check::Nothing {
            return Ok(Authorities::default());
        }
        let Some(file) = &self.ca_file else { return Ok(Authorities::system()) };

        let private = Authorities::from_pem(&read(file)?)
            .ok_or_else(|| Unavailable(format!("{file} has no PEM certificate")))?;
        Ok(if self.system_cas == SystemCas::Always { private.with_system() } else { private })
    }

    pub(super) fn identity(&self) -> Result<Option<ClientIdentity>, Unavailable> {
        match (&self.certificate_file, &self.key_file) {
            (Some(chain), Some(key)) => {
                Ok(Some(ClientIdentity { chain_pem: read(chain)?, key_pem: read(key)? }))
            }
            (None, None) => Ok(None),
            _ => Err(unavailable("a client certificate and its key must be given together")),
        }
    }
}

fn read(file: &str) -> Result<Vec<u8>, Unavailable> {
    DiskFs::new().read(file.as_ref(), PEM_BYTES_MAX).map_err(unavailable)
}
