//! Builds the relays for outgoing mail, and the options for JMAP's pushes, from the configuration.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use config::{Config, RelayTls};
use http_client::TlsConfig;
use nfs_compat::DiskFs;
use tls_trust::{Authorities, Check};
use tokio_rustls::TlsConnector;

use super::search::secret;
use crate::frontend::jmap::push::{PushOptions, ServerKey};
use crate::frontend::key_files::KeyFiles;
use crate::relay::{Encryption, Probing, Relay, RelayLogin, RelayOptions};

fn authorities(key: &str, path: &Path, keys: &KeyFiles) -> Result<Authorities> {
    let pem = keys.read(&DiskFs::new(), path).context(key.to_owned())?;
    Authorities::from_pem(&pem)
        .with_context(|| format!("{key}: {} has no certificate in PEM", path.display()))
}

/// The options of `[relay]`.
pub(crate) fn relay_options(config: &Config, keys: &KeyFiles) -> Result<RelayOptions> {
    let relay = &config.relay;
    let connector = || {
        let ca = relay.ca.as_ref().map(|path| authorities("relay.ca", path, keys)).transpose()?;
        let tls = ca.unwrap_or_else(Authorities::system).client(Check::IssuerAndName).with_no_client_auth();
        anyhow::Ok(TlsConnector::from(Arc::new(tls)))
    };
    let encryption = match relay.encryption() {
        RelayTls::None => Encryption::None,
        RelayTls::Starttls => Encryption::Starttls(connector()?),
        RelayTls::Implicit => Encryption::Implicit(connector()?),
    };

    let password = relay.password.as_ref().map(|value| secret("relay.password", value, keys)).transpose()?;
    let login = relay.user.clone().zip(password).map(|(user, password)| RelayLogin { user, password });
    Ok(RelayOptions { encryption, login, names_clients: relay.xclient, adds_received: relay.received_header })
}

/// Sieve has its own relay, so that an MTA which hangs on its mail is still tried for the mail of clients.
pub(crate) fn relay_of_sieve(config: &Config, keys: &KeyFiles) -> Result<Option<Relay>> {
    if config.sieve.submission.is_some() {
        return Ok(Relay::new(config.sieve.submission.as_slice(), RelayOptions::default()));
    }
    Ok(Relay::new(&config.relay.to, RelayOptions { names_clients: false, ..relay_options(config, keys)? }))
}

pub(crate) fn relay_of_clients(config: &Config, keys: &KeyFiles) -> Result<Option<Arc<Relay>>> {
    let to = config.jmap.submission.as_ref().map_or(&config.relay.to[..], std::slice::from_ref);
    Ok(Relay::new(to, relay_options(config, keys)?).map(Arc::new))
}

pub(crate) fn probing(config: &Config) -> Probing {
    if config.jmap.submission.is_some() { Probing::AfterFailure } else { Probing::Always }
}

/// `None` if push is off.
pub(crate) fn push(config: &Config, keys: &KeyFiles) -> Result<Option<PushOptions>> {
    let push = &config.jmap.push;
    let Some(path) = &push.key else { return Ok(None) };
    let pem = keys.read(&DiskFs::new(), path).context("jmap.push.key")?;
    let key = ServerKey::from_pem(&pem);
    let key =
        key.with_context(|| format!("jmap.push.key: {} has no private key on P-256 in PEM", path.display()))?;

    let ca = push.ca.as_ref().map(|path| authorities("jmap.push.ca", path, keys)).transpose()?;
    Ok(Some(PushOptions {
        key,
        contact: push.contact.clone().unwrap_or_default(),
        allowed_networks: push.allow_networks.clone(),
        tls: TlsConfig::trusting(ca.unwrap_or_default().with_system()),
    }))
}
