//! What recently happened to a user or to all users, from the records of all nodes of the site.

use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::moment::Moment;
use super::routing::NodeReply;
use super::{AdminContext, AdminError, ErrorKind, SiteOperation};
use crate::telemetry::activity::{self, Activity, ActivityKind, Search};

pub const LIMIT_DEFAULT: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Topic {
    Logins,
    /// The logins that were refused
    Refusals,
    /// Deliveries, sent messages, moves, expunges and changes to scripts
    Mail,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ListActivity {
    /// It need not exist, because that can be why a login fails. `None` stands for all users.
    pub user: Option<String>,
    pub only: Option<Topic>,
    /// Text in the sender, the address in `From`, the Message-ID, a mailbox, the client's address, the label of an app
    /// password or the relay's reply.
    pub matching: Option<String>,
    #[serde(default)]
    pub since: Option<Moment>,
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

/// The names under which a user's activity is recorded.
struct RecordedNames {
    names: Vec<String>,
    /// What happened before a rename gave or freed the name concerns its earlier holder.
    held_since_ms: u64,
}

impl RecordedNames {
    async fn of(context: &AdminContext, user: &str) -> Self {
        let running = &context.running;
        let mut names = vec![user.to_owned()];
        let mut held_since_ms = 0;
        if let Ok(record) = context.find_user(user).await {
            names.push(record.user.to_string());
            held_since_ms =
                running.services.directory.catalog.read().entry(&record.account).record.named_at_us() / 1000;
        }

        let realm = running.config.auth.default_realm.as_ref().map(|realm| format!("@{realm}"));
        let without_realm =
            names.last().zip(realm).and_then(|(name, realm)| name.strip_suffix(&realm).map(str::to_owned));
        names.extend(without_realm);
        Self { names, held_since_ms }
    }
}

impl ListActivity {
    async fn on_this_node(&self, context: &AdminContext) -> Result<Vec<Activity>, AdminError> {
        let recorded = match &self.user {
            Some(user) => Some(RecordedNames::of(context, user).await),
            None => None,
        };
        let list = Self { matching: self.matching.as_deref().map(str::to_lowercase), ..self.clone() };

        let find = move || {
            let held_since_ms = recorded.as_ref().map_or(0, |recorded| recorded.held_since_ms);
            let search = Search {
                names: recorded.as_ref().map(|recorded| &recorded.names[..]),
                text: list.matching.as_deref(),
                is_wanted: &|one| (one.is_login() || one.unix_ms >= held_since_ms) && list.wants(one),
                limit: list.limit,
            };
            search.run()
        };
        Ok(tokio::task::spawn_blocking(find).await.map_err(AdminError::internal)??)
    }

    /// `matching` must be in lower case.
    fn wants(&self, activity: &Activity) -> bool {
        let Activity { from, author, message_id, mailbox, to, remote, app_password, reply, .. } = activity;
        let matches = |wanted: &String| {
            let texts = [from, author, message_id, mailbox, to, remote, app_password, reply];
            texts.into_iter().flatten().any(|text| text.to_lowercase().contains(wanted))
        };
        let has_topic = |topic| match topic {
            Topic::Logins => activity.is_login(),
            Topic::Refusals => activity.kind == ActivityKind::LoginRefused,
            Topic::Mail => !activity.is_login(),
        };

        self.only.is_none_or(has_topic)
            && self.since.is_none_or(|since| activity.unix_ms >= since.start_ms())
            && self.matching.as_ref().is_none_or(matches)
    }
}
