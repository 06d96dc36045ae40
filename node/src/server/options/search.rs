//! Builds the text indexer, the extractors, the virtual mailboxes and the webhooks from the configuration.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use account::MailboxView;
use account::reader::query::Query;
use account::virtual_mailbox::VirtualDefinition;
use anyhow::{Context as _, Result};
use auth::passdb::SecretText;
use config::{Config, DatabaseUrl, SearchEngine, VirtualPurpose};
use http_client::HttpEndpoint;
use model::{ContentId, MailboxId, MailboxName, SpecialUse, UidValidity};
use nfs_compat::{DiskFs, Fs};
use session::imap::criteria::Criteria;

use crate::accounts::homes::storage::SiteStorage;
use crate::accounts::observers::text_index::TextIndexer;
use crate::frontend::key_files::KeyFiles;
use crate::integrations::events::{EventQueue, Webhook, WebhookOptions};
use crate::integrations::extractors::Extractors;
use crate::telemetry::metrics::Metrics;

pub(crate) fn secret(key: &str, value: &SecretText, keys: &KeyFiles) -> Result<String> {
    Ok(userdb::read_secret(key, value, &|path| {
        keys.read(&DiskFs::new(), path).map_err(std::io::Error::other)
    })?)
}

/// Returns the endpoint and its URL.
fn endpoint(
    key: &str,
    url: Option<&DatabaseUrl>,
    ca: Option<&Path>,
    keys: &KeyFiles,
) -> Result<(HttpEndpoint, String)> {
    let url = url.map(|url| secret(key, &url.0, keys)).transpose()?.unwrap_or_default();
    let pem = ca.map(|path| keys.read(&DiskFs::new(), path)).transpose()?;
    let endpoint = HttpEndpoint::new(url.trim(), &http_client::tls_config(pem.as_deref()));
    Ok((endpoint.with_context(|| format!("{key}: write an https:// or http:// address"))?, url))
}

pub fn search_engine(
    config: &Config,
    keys: &KeyFiles,
    fs: Arc<dyn Fs>,
) -> Result<Option<Box<dyn fts::Engine>>> {
    let search = &config.search;
    let clock = || SystemTime::UNIX_EPOCH + Duration::from_micros(crate::time::unix_us());
    Ok(match search.engine {
        SearchEngine::None => None,
        SearchEngine::Embedded => Some(Box::new(fts::Embedded::new(
            fs,
            config.node.state_dir.join("text"),
            search.max_size.0,
            clock,
        ))),
        SearchEngine::Opensearch => {
            let (endpoint, _) = endpoint("search.url", search.url.as_ref(), search.ca.as_deref(), keys)?;
            Some(Box::new(fts::OpenSearch::new(endpoint, &config.cluster.site)))
        }
    })
}

pub(crate) fn indexer(
    config: &Config,
    keys: &KeyFiles,
    storage: &SiteStorage,
) -> Result<Option<TextIndexer>> {
    Ok(search_engine(config, keys, Arc::clone(&storage.cache_fs))?.map(TextIndexer::new))
}

/// The server of each entry of `search.extract` that has one.
pub(crate) fn extraction_servers(config: &Config, keys: &KeyFiles) -> Result<Vec<Option<HttpEndpoint>>> {
    let open = |url| Ok(endpoint("search.extract.url", Some(url), config.search.ca.as_deref(), keys)?.0);
    config.search.extract.iter().map(|entry| entry.url.as_ref().map(open).transpose()).collect()
}

pub(crate) fn extractors(
    config: &Config,
    config_file: &Path,
    keys: &KeyFiles,
) -> Result<Option<Arc<Extractors>>> {
    let servers = extraction_servers(config, keys)?;
    Ok((!servers.is_empty()).then(|| Arc::new(Extractors::new(&config.search, servers, config_file))))
}

pub fn webhooks(config: &Config, keys: &KeyFiles) -> Result<Vec<WebhookOptions>> {
    let options = |(index, hook): (usize, &config::Webhook)| {
        let (endpoint, url) = endpoint("events.webhook.url", hook.url.as_ref(), hook.ca.as_deref(), keys)?;
        let secret =
            hook.secret.as_ref().map(|value| secret("events.webhook.secret", value, keys)).transpose()?;
        anyhow::ensure!(secret.as_deref() != Some(""), "events.webhook.secret is empty");

        // The URL names the file, so pending events never go to another receiver.
        let same_url = config.events.webhook[..index].iter().filter(|other| other.url == hook.url).count();
        let file = format!("{}.{same_url}", hex::encode(&ContentId::of(url.as_bytes()).as_bytes()[..8]));
        Ok(WebhookOptions {
            endpoint,
            events: hook.events.clone(),
            secret,
            events_max: hook.queue as usize,
            directory: config.node.state_dir.join("events"),
            file,
        })
    };
    config.events.webhook.iter().enumerate().map(options).collect()
}

pub(crate) fn events(
    config: &Config,
    keys: &KeyFiles,
    metrics: &Arc<Metrics>,
    storage: &SiteStorage,
    script: Option<Arc<crate::integrations::hooks::Hooks>>,
    jobs: &jobs::Runner,
) -> Result<Arc<EventQueue>> {
    let hooks = webhooks(config, keys)?
        .into_iter()
        .map(|options| Webhook::start(options, Arc::clone(&storage.cache_fs), Arc::clone(metrics), jobs));
    let receivers =
        crate::integrations::events::Receivers { hooks: hooks.collect::<Result<_, _>>()?, script };
    Ok(EventQueue::start(Arc::new(receivers), jobs))
}

pub(crate) fn virtual_mailboxes(config: &Config) -> Vec<Arc<VirtualDefinition>> {
    let define = |mailbox: &config::VirtualMailbox| {
        // The keys that need a view are not allowed here.
        let key = mailbox.key().ok()?;
        let view =
            MailboxView::from_messages(MailboxId::from_bytes([0; 16]), UidValidity::new(1)?, Vec::new());
        let query = move |now_unix_s| {
            Criteria { view: &view, recent: Vec::new(), saved: &[], now_unix_s, site: None, translated: None }
                .query(&key)
                .unwrap_or(Query::None)
        };

        let special_use = mailbox.special_use.map(|purpose| match purpose {
            VirtualPurpose::All => SpecialUse::All,
            VirtualPurpose::Flagged => SpecialUse::Flagged,
        });
        Some(Arc::new(VirtualDefinition {
            name: MailboxName::new(&mailbox.name).ok()?,
            mailboxes: mailbox.mailboxes.iter().map(|pattern| pattern.trim().to_owned()).collect(),
            search: mailbox.search.clone(),
            query: Box::new(query),
            special_use,
        }))
    };
    let all = &config.mail.r#virtual;
    all.iter().filter_map(|mailbox| define(&mailbox.flattened(all))).collect()
}
