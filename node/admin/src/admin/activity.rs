//! What recently happened to a user, from the records of all nodes of the site.

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::routing::NodeReply;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::telemetry::activity::{self, Activity};

pub const LIMIT_DEFAULT: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Topic {
    Logins,
    /// Deliveries, sent messages, moves and expunges
    Mail,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ListActivity {
    /// It need not exist, because that can be why a login fails.
    pub user: String,
    pub only: Option<Topic>,
    /// Text in the sender, the Message-ID, a mailbox, the client's address or the relay's reply.
    pub matching: Option<String>,
    pub limit: usize,
}

#[async_trait]
impl SiteOperation for ListActivity {
    /// The newest comes first.
    type Reply = Vec<Activity>;
    const COMMAND: &str = "activity";
    const OPERANDS: &[&str] = &["user"];

    async fn run(&self, context: &AdminContext) -> Result<Self::Reply, AdminError> {
        if !activity::is_recorded() {
            return Err(AdminError::new(ErrorKind::Config, "nothing is recorded, because log.activity is 0"));
        }

        let (own, others) =
            tokio::join!(self.on_this_node(context), context.ask_other_nodes::<Vec<Activity>>(self));
        let mut all = own?;
        for NodeReply { node, result } in others {
            match result {
                Ok(theirs) => all.extend(theirs.into_iter().rev()),
                Err(why) => context.warn(format!("the activity on node {node} is not listed: {why}")).await?,
            }
        }

        all.sort_by_key(|activity| activity.unix_ms);
        Ok(all.into_iter().rev().take(self.limit).collect())
    }
}

impl ListActivity {
    async fn on_this_node(&self, context: &AdminContext) -> Result<Vec<Activity>, AdminError> {
        let running = &context.running;
        let mut names = vec![self.user.clone()];
        let mut since_ms = 0;
        if let Ok(record) = context.find_user(&self.user).await {
            names.push(record.user.to_string());
            // What happened before a rename gave or freed the name concerns its earlier holder.
            since_ms =
                running.services.directory.catalog.read().entry(&record.account).record.named_at_us() / 1000;
        }

        let realm = running.config.auth.default_realm.as_ref().map(|realm| format!("@{realm}"));
        let without_realm =
            names.last().zip(realm).and_then(|(name, realm)| name.strip_suffix(&realm).map(str::to_owned));
        names.extend(without_realm);

        let found = tokio::task::spawn_blocking(move || activity::of_names(&names)).await;
        let mut found = found.map_err(AdminError::internal)??;
        found
            .retain(|activity| (activity.is_login() || activity.unix_ms >= since_ms) && self.wants(activity));
        Ok(found)
    }

    fn wants(&self, activity: &Activity) -> bool {
        let Activity { from, message_id, mailbox, to, remote, reply, .. } = activity;
        let matches = |wanted: &String| {
            let mut texts = [from, message_id, mailbox, to, remote, reply].into_iter().flatten();
            texts.any(|text| text.to_lowercase().contains(&wanted.to_lowercase()))
        };
        self.only.is_none_or(|topic| (topic == Topic::Logins) == activity.is_login())
            && self.matching.as_ref().is_none_or(matches)
    }
}
