//! Reads and changes the configured dictionaries.
//!
//! Invariant: a caller can reach only a dictionary of `[[dict]]`, whatever path or server its URI names.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use auth::Unavailable;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use userdb::dict::{Dict, DictUser};

use super::{AdminContext, AdminError, ErrorKind, SiteOperation};

const OPERANDS: &[&str] = &["dict", "key"];

#[derive(Debug, clap::Args, Serialize)]
pub struct DictKey {
    /// The user whose keys below priv/ are meant
    #[arg(short, long)]
    pub user: Option<String>,
    /// The name of a dictionary in the configuration, or Dovecot's URI for it
    pub dict: String,
    /// Such as shared/last-login/ada@example.org
    pub key: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct DictEntries {
    pub entries: BTreeMap<String, String>,
}

#[derive(Serialize)]
pub struct GetDictValue(pub DictKey);

#[async_trait]
impl SiteOperation for GetDictValue {
    type Reply = DictEntries;
    const COMMAND: &str = "dict get";
    const OPERANDS: &[&str] = OPERANDS;

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let value = self.0.with(context, |dict, user, key| dict.get(user, key)).await?;
        let value = value.ok_or_else(|| AdminError::new(ErrorKind::NotFound, "the key has no value"))?;
        Ok(DictEntries { entries: [(self.0.key.clone(), value)].into() })
    }
}

/// Lists the shared keys that start with the key.
#[derive(Serialize)]
pub struct ListDictValues(pub DictKey);

#[async_trait]
impl SiteOperation for ListDictValues {
    type Reply = DictEntries;
    const COMMAND: &str = "dict list";
    const OPERANDS: &[&str] = OPERANDS;

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let list = |dict: &dyn Dict, user: &DictUser, prefix: &str| {
            let mut entries = BTreeMap::new();
            for key in dict.keys(prefix)? {
                entries.extend(dict.get(user, &key)?.map(|value| (key, value)));
            }
            Ok(DictEntries { entries })
        };
        self.0.with(context, list).await
    }
}

#[derive(Debug, clap::Args, Serialize)]
pub struct SetDictValue {
    #[command(flatten)]
    #[serde(flatten)]
    pub at: DictKey,
    /// The new value
    pub value: String,
}

#[async_trait]
impl SiteOperation for SetDictValue {
    type Reply = DictEntries;
    const COMMAND: &str = "dict set";
    const OPERANDS: &[&str] = &["dict", "key", "value"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        let pairs = [(self.at.key.clone(), self.value.clone())];
        let entries = pairs.clone().into();
        self.at.with(context, move |dict, user, _| dict.set(user, &pairs)).await?;
        Ok(DictEntries { entries })
    }
}

#[derive(Serialize)]
pub struct UnsetDictValue(pub DictKey);

#[async_trait]
impl SiteOperation for UnsetDictValue {
    type Reply = DictEntries;
    const COMMAND: &str = "dict unset";
    const OPERANDS: &[&str] = OPERANDS;

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        self.0.with(context, |dict, user, key| dict.unset(user, key)).await?;
        Ok(DictEntries { entries: BTreeMap::new() })
    }
}

impl DictKey {
    async fn with<T: Send + 'static>(
        &self,
        context: &AdminContext,
        work: impl FnOnce(&dyn Dict, &DictUser, &str) -> Result<T, Unavailable> + Send + 'static,
    ) -> Result<T, AdminError> {
        let running = &context.running;
        let configured = running.config.dict.iter().find(|dict| is_named(dict, &self.dict));
        let Some(queue) = configured.and_then(|dict| running.services.dicts.get(&dict.name)) else {
            return Err(AdminError::usage("no dictionary has this name or URI; add it to [[dict]]"));
        };

        let user = self.user(context).await?;
        let dict = Arc::clone(&queue.dict);
        let key = self.key.clone();
        let done = tokio::task::spawn_blocking(move || work(&*dict, &user, &key)).await;
        done.map_err(AdminError::try_again)?.map_err(AdminError::try_again)
    }

    async fn user(&self, context: &AdminContext) -> Result<DictUser, AdminError> {
        let services = &context.running.services;
        match (&self.user, self.key.split_once('/')) {
            (Some(user), Some(("priv" | "shared", _))) => {
                let record = context.find_user(user).await?;
                let home = services.homes.home(&record).map_err(AdminError::try_again)?;
                let identity = services.directory.owners.known(model::user::account_id(&record.account));
                Ok(DictUser { name: record.user.to_string(), home, identity })
            }
            (None, Some(("shared", _))) => {
                Ok(DictUser { home: services.homes.root().into(), ..DictUser::default() })
            }
            _ => Err(AdminError::usage("a key starts with shared/, or with priv/ if a user is named")),
        }
    }
}

/// Whether `text` is the dictionary's name, or a URI such as `proxy::NAME`, `file:PATH` or `fs:posix:prefix=PATH`.
fn is_named(dict: &config::Dict, text: &str) -> bool {
    if let Some(path) = text.strip_prefix("file:").or_else(|| text.strip_prefix("fs:posix:prefix=")) {
        return dict.path.as_ref().and_then(config::UserPath::fixed).as_deref() == Some(Path::new(path));
    }

    let name = text.strip_prefix("proxy:").and_then(|rest| rest.rsplit(':').next()).unwrap_or(text);
    dict.name == name || dict.remote_name.as_deref() == Some(name)
}
