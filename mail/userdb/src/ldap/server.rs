//! Connections to an LDAP server: its address, TLS, and the bind of the search user.

use std::path::Path;
use std::sync::Arc;

use auth::Unavailable;
use ldap3::{Ldap, LdapConnAsync, LdapConnSettings};
use tls_trust::{Authorities, Check};

use crate::pool::{DatabaseServer, unavailable};
use crate::settings::Settings;
use crate::{ReadFile, SettingsError};

#[derive(Clone)]
pub(super) struct LdapServer {
    url: String,
    tls: LdapConnSettings,
    /// The DN and password of the search user.
    credentials: Option<(String, String)>,
}

impl LdapServer {
    pub(super) fn all(settings: &mut Settings, read: ReadFile<'_>) -> Result<Vec<Self>, SettingsError> {
        let listed = settings.take("uris").or(settings.take("hosts")).unwrap_or_default();
        let mut urls = std::mem::take(&mut settings.urls);
        if urls.is_empty() {
            urls.extend(listed.split([' ', '\t', ',']).filter(|url| !url.is_empty()).map(str::to_owned));
        }
        if urls.is_empty() {
            return Err(SettingsError::Missing("uris"));
        }

        settings.choice("sasl_bind", &[("no", ())])?;
        let dn = settings.take("dn");
        let password = settings.take("dnpass");
        let credentials = match dn {
            // Without its password the bind would be anonymous, and hidden users would seem not to exist.
            Some(dn) => Some((dn, password.ok_or(SettingsError::Missing("dnpass"))?)),
            None => None,
        };

        let tls = tls(settings, read)?;
        urls.iter()
            .map(|url| Ok(Self { url: complete(url)?, tls: tls.clone(), credentials: credentials.clone() }))
            .collect()
    }

    pub(super) fn anonymous(&self) -> Self {
        Self { credentials: None, ..self.clone() }
    }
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

fn tls(settings: &mut Settings, read: ReadFile<'_>) -> Result<LdapConnSettings, SettingsError> {
    const CA: &str = "tls_ca_cert_file";
    let levels = [("hard", true), ("demand", true), ("try", true), ("allow", false), ("never", false)];
    let verifies = settings.choice("tls_require_cert", &levels)?;
    let tls = LdapConnSettings::new().set_starttls(settings.flag("tls")?).set_no_tls_verify(!verifies);
    let Some(file) = settings.take(CA) else { return Ok(tls) };
    if !verifies {
        return Ok(tls);
    }

    let authorities = Authorities::from_pem(&read(Path::new(&file))?)
        .ok_or_else(|| SettingsError::invalid(CA, format!("{file} has no PEM certificate")))?;
    Ok(tls.set_config(Arc::new(authorities.client(Check::IssuerAndName).with_no_client_auth())))
}

impl DatabaseServer for LdapServer {
    type Connection = Ldap;

    fn name(&self) -> String {
        self.url.clone()
    }

    async fn connect(&self) -> Result<Ldap, Unavailable> {
        let (connection, mut ldap) =
            LdapConnAsync::with_settings(self.tls.clone(), &self.url).await.map_err(unavailable)?;
        // The task ends when `ldap` is dropped. Its errors reach the pending request.
        tokio::spawn(connection.drive());
        if let Some((dn, password)) = &self.credentials {
            let bound = ldap.simple_bind(dn, password).await.and_then(ldap3::LdapResult::success);
            bound.map_err(|error| Unavailable(format!("cannot bind as {dn}: {error}")))?;
        }
        Ok(ldap)
    }

    async fn close(mut ldap: Ldap) {
        let _ = ldap.unbind().await;
    }
}
