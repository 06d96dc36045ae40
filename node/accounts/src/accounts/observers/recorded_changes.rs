//! Records the requests that make mail leave a mailbox or change a Sieve script, for `roost activity`.

use account::api::scripts::EditScript;
use account::api::{AccountResponse, Change};
use account::{Refused, Reply, Request};
use model::MailboxId;

use crate::accounts::Account;
use crate::telemetry::activity::{self, Activity, ActivityKind};

/// A request that has not been answered yet.
pub struct PendingChange(Box<Activity>);

impl PendingChange {
    /// `None` for other requests.
    pub fn of(account: &Account, request: &Request) -> Option<Self> {
        let Request::Change(change) = request else { return None };
        let name_of = |id: MailboxId| Some(account.snapshot()?.by_id(id)?.0.to_string());
        let (kind, mailbox, to) = match change {
            _ if !activity::is_recorded() => return None,
            Change::Move { from, to, .. } => (ActivityKind::Move, name_of(from.mailbox), Some(to)),
            Change::Expunge { mailbox, .. } => (ActivityKind::Expunge, name_of(mailbox.mailbox), None),
            Change::Rename { from, to } => (ActivityKind::MailboxRenamed, Some(from.to_string()), Some(to)),
            Change::Delete { name } => (ActivityKind::MailboxDeleted, Some(name.to_string()), None),
            Change::EditScript(edit) => {
                let activity = Activity::new(ActivityKind::ScriptChanged, &account.user);
                return Some(Self(Box::new(Activity { sieve: Some(describe(edit)), ..activity })));
            }
            Change::Append(_)
            | Change::Discard(_)
            | Change::Replace { .. }
            | Change::Copy { .. }
            | Change::EditFlags(_)
            | Change::PrivateSeen { .. }
            | Change::Create { .. }
            | Change::Subscribe { .. }
            | Change::Annotate { .. }
            | Change::Grant { .. }
            | Change::RecordSieveHistory(_) => return None,
        };
        Some(Self(Box::new(Activity {
            mailbox,
            to: to.map(ToString::to_string),
            ..Activity::new(kind, &account.user)
        })))
    }

    #[must_use]
    pub fn by(mut self, service: &str, remote: Option<String>, guest: Option<String>) -> Self {
        self.0.service = Some(service.to_owned());
        self.0.remote = remote;
        self.0.by = guest;
        self
    }

    pub fn record(mut self, response: &Result<AccountResponse, Refused>) {
        let Ok(AccountResponse { reply, .. }) = response else { return };
        if let Reply::Expunged { uids } = reply {
            self.0.messages = Some(uids.len() as u64);
        } else if let Reply::Copied { uids, awaited, .. } = reply {
            self.0.messages = Some((uids.len() + awaited.len()) as u64);
        }

        if self.0.messages != Some(0) {
            self.0.record();
        }
    }
}

fn describe(edit: &EditScript) -> String {
    match edit {
        EditScript::Put { name, .. } => format!("stored {}", name.as_str()),
        EditScript::Delete { name } => format!("deleted {}", name.as_str()),
        EditScript::Rename { from, to } => format!("renamed {} to {}", from.as_str(), to.as_str()),
        EditScript::Activate { name: Some(name) } => format!("activated {}", name.as_str()),
        EditScript::Activate { name: None } => "deactivated".to_owned(),
    }
}
