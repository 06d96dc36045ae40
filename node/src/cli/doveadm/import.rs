//! `doveadm import` adds the matching mail of a store, through `roost dsync`. `doveadm backup` and `sync` write a store
//! through `roost release`, and with `-R` read one.

use super::DoveadmCall;
use crate::admin::AdminError;
use crate::admin::doveadm::with_local_names;
use crate::admin::query::ParsedQuery;
use crate::admin::sync::SyncAccount;
use crate::cli::client::CommandInput;
use crate::cli::exit::{Exit, eprint_line};

impl DoveadmCall {
    pub(super) fn backup(&self, location: &str) -> Result<Exit, AdminError> {
        let usage = || AdminError::usage("write: -u USER FORMAT:/PATH, with a new or empty directory");
        let (format, path) = location.split_once(':').ok_or_else(usage)?;
        if !path.starts_with('/') || path.contains(':') || self.is_many() {
            return Err(usage());
        }

        let words = ["release", "--to", format, "--", self.users()?, path];
        self.send(words.map(str::to_owned).into(), CommandInput::Empty, &mut Vec::new())
    }

    /// `backup -R` makes the account equal to the store, and `sync -1R` adds what the account lacks.
    pub(super) fn restore(&self, location: &str) -> Result<Exit, AdminError> {
        let path = location.split_once(':').map(|(_, path)| path);
        let path = path.filter(|path| path.starts_with('/') && !path.contains(':'));
        let is_one_way = self.command == "backup" || self.option('1').is_some();
        let Some(path) = path.filter(|_| is_one_way && !self.is_many()) else {
            return Err(AdminError::usage(
                "write: backup -R -u USER FORMAT:/PATH, or the same with sync -1R",
            ));
        };

        let words = ["dsync", &self.command, "--with", path, "--", self.users()?];
        self.send(words.map(str::to_owned).into(), CommandInput::Empty, &mut Vec::new())
    }

    pub(super) fn import(&self) -> Result<Exit, AdminError> {
        let usage = || AdminError::usage("write: import [-s] -u USER FORMAT:/PATH PARENT QUERY");
        let [location, parent, query @ ..] = &self.operands[..] else { return Err(usage()) };
        let path = location.split(':').nth(1).ok_or_else(usage)?;
        if !path.starts_with('/') && !path.starts_with("~/") {
            return Err(usage());
        }
        let inbox = location.split(':').find_map(|option| option.strip_prefix("INBOX="));
        if inbox.is_some_and(|inbox| !std::path::Path::new(inbox).starts_with(path)) {
            return Err(AdminError::usage("omit INBOX=, and import that path with a second command"));
        }
        let query = with_local_names(self.names, query);
        ParsedQuery::parse(&query, 0)?;

        let parent = self.names.resolve_script_name(parent);
        let replies = self.for_users(&SyncAccount {
            with: path.to_owned(),
            import_query: query,
            import_into: if parent.is_empty() { None } else { Some(parent.trim_end_matches('/').to_owned()) },
            import_subscribe: self.option('s').is_some(),
            ..SyncAccount::default()
        })?;

        for (user, report) in replies.by_user {
            for mailbox in report.unwrap_or_default().mailboxes {
                for trouble in mailbox.troubles {
                    eprint_line(format_args!("doveadm({user}): Error: {}: {trouble}", mailbox.name));
                }
            }
        }
        Ok(replies.exit)
    }
}
