//! Connections to an LDAP server: its address, TLS, and the bind of the search user.

use std::path::Path;
use std::sync::Arc;

use auth::Unavailable;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings, StdStream};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tls_trust::{Authorities, Check};

use crate::pool::{DatabaseServer, unavailable};
use crate::settings::Settings;
use crate::{ReadFile, SettingsError};

#[derive(Clone)]
pub(super) struct LdapServer {
    url: String,
    tls: TlsOptions,
    bind: Bind,
}

#[derive(Clone)]
pub(super) struct TlsOptions {
    pub(super) requires_starttls: bool,
    verifies: bool,
    /// `None` stands for the system's CAs.
    authorities: Option<Authorities>,
    /// The certificate that the node presents.
    identity: Option<Arc<SingleCertAndKey>>,
}

/// How the search user proves its identity.
#[derive(Clone)]
enum Bind {
    Anonymous,
    Simple {
        dn: String,
        password: String,
    },
    /// By the uid at the other end of a UNIX socket.
    External,
    Gssapi {
        keytab: Option<String>,
    },
}

impl LdapServer {
    /// With `binds_users`, users' passwords are sent to the servers too.
    pub(super) fn all(
        settings: &mut Settings,
        read: ReadFile<'_>,
        binds_users: bool,
    ) -> Result<Vec<Self>, SettingsError> {
        let listed = settings.take("uris").or(settings.take("hosts")).unwrap_or_default();
        let mut urls = std::mem::take(&mut settings.urls);
        if urls.is_empty() {
            urls.extend(listed.split([' ', '\t', ',']).filter(|url| !url.is_empty()).map(str::to_owned));
        }
        if urls.is_empty() {
            return Err(SettingsError::Missing("uris"));
        }

        let bind = Bind::read(settings)?;
        let urls = urls.iter().map(|url| complete(url)).collect::<Result<Vec<_>, _>>()?;
        let sends_passwords = binds_users || matches!(bind, Bind::Simple { .. });
        if sends_passwords
            && !settings.has("tls")
            && let Some(url) = urls.iter().find(|url| leaves_host_in_clear(url))
        {
            let why = format!(
                "passwords would go to {url} in plain text; use ldaps://, or turn tls on, or turn it off to allow that"
            );
            return Err(SettingsError::invalid("tls", why));
        }

        let tls = TlsOptions::read(settings, read)?;
        Ok(urls.into_iter().map(|url| Self { url, tls: tls.clone(), bind: bind.clone() }).collect())
    }

    pub(super) fn anonymous(&self) -> Self {
        Self { bind: Bind::Anonymous, ..self.clone() }
    }
}

impl Bind {
    fn read(settings: &mut Settings) -> Result<Self, SettingsError> {
        let dn = settings.take("dn");
        let password = settings.take("dnpass");
        let keytab = settings.take("sasl_keytab");
        // Kerberos takes the realm from the host's name.
        settings.ignore(&["sasl_realm"]);

        if settings.flag("sasl_bind")? {
            let is_external = settings.choice("sasl_mech", &[("GSSAPI", false), ("EXTERNAL", true)])?;
            return Ok(if is_external { Self::External } else { Self::Gssapi { keytab } });
        }
        settings.ignore(&["sasl_mech", "sasl_authz_id"]);
        Ok(match dn {
            // Without its password the bind would be anonymous, and hidden users would seem not to exist.
            Some(dn) => Self::Simple { dn, password: password.ok_or(SettingsError::Missing("dnpass"))? },
            None => Self::Anonymous,
        })
    }
}

fn leaves_host_in_clear(url: &str) -> bool {
    url.split_once("://")
        .is_some_and(|(scheme, host)| scheme.eq_ignore_ascii_case("ldap") && !auth::is_loopback(host))
}

/// Adds the default scheme and host.
fn complete(url: &str) -> Result<String, SettingsError> {
    let (scheme, host) = url.split_once("://").unwrap_or(("ldap", url));
    match (scheme.to_ascii_lowercase().as_str(), host.trim_end_matches('/')) {
        (_, host) if host.contains(['@', '/', '?']) => {
            Err(SettingsError::invalid("url", "give only the server; use dn, dnpass and base for the rest"))
        }
        ("ldapi", "") => Ok("ldapi://%2Fvar%2Frun%2Fslapd%2Fldapi".to_owned()),
        ("ldap" | "ldaps", "") => Ok(format!("{scheme}://localhost")),
        ("ldap" | "ldaps" | "ldapi", host) => Ok(format!("{scheme}://{host}")),
        _ => Err(SettingsError::invalid("url", "it must start with ldap://, ldaps:// or ldapi://")),
    }
}

impl TlsOptions {
    fn read(settings: &mut Settings, read: ReadFile<'_>) -> Result<Self, SettingsError> {
        const CA: &str = "tls_ca_cert_file";
        let levels = [("hard", true), ("demand", true), ("try", true), ("allow", false), ("never", false)];
        let verifies = settings.choice("tls_require_cert", &levels)?;

        let load = |file: String| {
            Authorities::from_pem(&read(Path::new(&file))?)
                .ok_or_else(|| SettingsError::invalid(CA, format!("{file} has no PEM certificate")))
        };
        let authorities = settings.take(CA).filter(|_| verifies).map(load).transpose()?;
        let identity = client_identity(settings, read)?.map(Arc::new);
        Ok(Self { requires_starttls: settings.flag("tls")?, verifies, authorities, identity })
    }

    pub(super) fn client(&self) -> Arc<rustls::ClientConfig> {
        let check = if self.verifies { Check::IssuerAndName } else { Check::Nothing };
        let authorities = self.authorities.clone().unwrap_or_else(Authorities::system);
        let builder = authorities.client(check);
        Arc::new(match self.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(identity),
            None => builder.with_no_client_auth(),
        })
    }

    fn for_library(&self) -> LdapConnSettings {
        let tls =
            LdapConnSettings::new().set_starttls(self.requires_starttls).set_no_tls_verify(!self.verifies);
        if self.authorities.is_some() || self.identity.is_some() {
            tls.set_config(self.client())
        } else {
            tls
        }
    }
}

/// `tls_cert` and `tls_key` hold PEM text. As `"file:PATH"`, they can name a file that only root may read, which
/// `tls_cert_file` and `tls_key_file` cannot.
fn client_identity(
    settings: &mut Settings,
    read: ReadFile<'_>,
) -> Result<Option<SingleCertAndKey>, SettingsError> {
    let mut pem = |key: &str| {
        let file = settings.take(&format!("{key}_file"));
        let text = settings.take(key).map(|text| Ok(text.into_bytes()));
        text.or_else(|| Some(read(Path::new(&file?)))).transpose()
    };
    let (chain, key) = match (pem("tls_cert")?, pem("tls_key")?) {
        (Some(chain), Some(key)) => (chain, key),
        (Some(_), None) => return Err(SettingsError::Missing("tls_key_file")),
        (None, Some(_)) => return Err(SettingsError::Missing("tls_cert_file")),
        (None, None) => return Ok(None),
    };

    let chain = CertificateDer::pem_slice_iter(&chain).flatten().collect();
    let key = PrivateKeyDer::from_pem_slice(&key)
        .map_err(|_| SettingsError::invalid("tls_key_file", "it has no PEM key without a password"))?;
    let certified = CertifiedKey::from_der(chain, key, &tls_trust::provider());
    let certified = certified.map_err(|error| {
        SettingsError::invalid(
            "tls_cert_file",
            format!("it must be an X.509 version 3 certificate for the key ({error})"),
        )
    })?;
    Ok(Some(certified.into()))
}

impl DatabaseServer for LdapServer {
    type Connection = Ldap;

    fn name(&self) -> String {
        self.url.clone()
    }

    async fn connect(&self) -> Result<Ldap, Unavailable> {
        let opened = if let Bind::Gssapi { keytab } = &self.bind {
            let bound = super::gssapi::connect(&self.url, &self.tls, keytab.clone()).await;
            let bound = bound.map_err(|error| Unavailable(format!("cannot bind with GSSAPI: {error}")))?;
            let settings = LdapConnSettings::new().set_std_stream(StdStream::Unix(bound));
            LdapConnAsync::with_settings(settings, "ldapi://bound").await
        } else {
            LdapConnAsync::with_settings(self.tls.for_library(), &self.url).await
        };
        let (connection, mut ldap) = opened.map_err(unavailable)?;
        // The task ends when `ldap` is dropped. Its errors reach the pending request.
        tokio::spawn(connection.drive());

        let (name, bound) = match &self.bind {
            Bind::Anonymous | Bind::Gssapi { .. } => return Ok(ldap),
            Bind::Simple { dn, password } => (dn.as_str(), ldap.simple_bind(dn, password).await),
            Bind::External => ("this process", ldap.sasl_external_bind().await),
        };
        match bound.and_then(ldap3::LdapResult::success) {
            Ok(_) => Ok(ldap),
            Err(error) => Err(Unavailable(format!("cannot bind as {name}: {error}"))),
        }
    }

    async fn close(mut ldap: Ldap) {
        let _ = ldap.unbind().await;
    }
}
