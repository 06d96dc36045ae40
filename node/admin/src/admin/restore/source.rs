//! Reads one backup of one account, and brings its bodies into the spool.

use std::sync::Arc;

use account::{Snapshot, ThreadRule};
use backup::{AccountKey, Backup, Bodies, BodyId, Chosen, IdRules, ListedBody, Repository, Summary};
use model::AccountState;
use parking_lot::Mutex;
use store::spool::{Spool, Spooled};

use super::report::{AccountRestored, time_text};
use crate::admin::users::OpenAccount;
use crate::admin::{AdminContext, AdminError, ErrorKind};
use crate::settings::saved::SavedSettings;

/// The limits of one commit.
pub(super) const BATCH_MESSAGES: usize = 1000;
const BATCH_BYTES: u64 = 16 << 20;

pub(super) struct Source {
    pub(super) account: AccountKey,
    pub(super) summary: Summary,
    pub(super) state: Arc<AccountState>,
    /// The state in the account's last backup, which tells what clients may have seen.
    pub(super) newest: Arc<AccountState>,
    pub(super) snapshot: Arc<Snapshot>,
    /// [`Backup::guids`].
    pub(super) guids: Arc<[u8]>,
    id_rules: Option<IdRules>,
    /// The bodies of its messages and its kept mail, sorted by id.
    listed: Vec<ListedBody>,
    problems: Vec<String>,
    bodies: Mutex<Bodies>,
}

pub(super) enum Fetched {
    Body(Arc<Spooled>),
    Damaged(backup::Error),
}

pub(super) async fn repository(context: &AdminContext) -> Result<Repository, AdminError> {
    Ok(context.running.services.backups.open().await?)
}

pub(super) async fn blocking<T: Send + 'static>(
    context: &AdminContext,
    work: impl FnOnce() -> Result<T, AdminError> + Send + 'static,
) -> Result<T, AdminError> {
    context.running.services.backups.run(work).await?
}

/// Reads the newest sound backup that is old enough, and adds the damaged ones after it to `problems`. Blocking.
pub fn choose(
    repository: &Repository,
    account: AccountKey,
    at_us: Option<u64>,
    problems: &mut Vec<String>,
) -> Result<Backup, AdminError> {
    let Chosen { backup, damaged } = repository.choose(account, at_us)?;
    let Some(backup) = backup else {
        if damaged.is_empty() && at_us.is_some() {
            return Err(AdminError::new(ErrorKind::NotFound, "the account has no backup that is old enough"));
        }
        let files: String = damaged.iter().map(|error| format!("; {error}")).collect();
        return Err(AdminError::new(ErrorKind::Data, format!("the account has no sound backup{files}")));
    };

    let time = time_text(backup.summary.id.time_us);
    problems.extend(damaged.iter().map(|error| format!("{error}; the older backup of {time} is used")));
    Ok(backup)
}

impl Source {
    pub(super) async fn read(
        context: &AdminContext,
        repository: &Repository,
        account: AccountKey,
        at_us: Option<u64>,
    ) -> Result<Arc<Self>, AdminError> {
        let repository = repository.clone();
        blocking(context, move || {
            let mut problems = Vec::new();
            let Backup { summary, state, guids, id_rules, mut saved, unsaved } =
                choose(&repository, account, at_us, &mut problems)?;
            saved.extend(unsaved);
            saved.sort_unstable_by_key(|body| body.id);

            let state = Arc::new(state);
            let later = match at_us.map(|_| repository.choose(account, None)) {
                None | Some(Err(backup::Error::NoKey(_))) => None,
                Some(chosen) => chosen?.backup,
            };
            let newest = later.map_or_else(|| Arc::clone(&state), |later| Arc::new(later.state));

            let snapshot = account::inspect::saved::snapshot(&state);
            let bodies = Mutex::new(repository.bodies(account)?);
            let guids = guids.into();
            Ok(Arc::new(Self {
                account,
                summary,
                state,
                newest,
                snapshot,
                guids,
                id_rules,
                listed: saved,
                problems,
                bodies,
            }))
        })
        .await
    }

    /// The rule that gave the messages their thread ids, if the backup says so.
    pub(super) async fn thread_rule(&self, context: &AdminContext) -> Result<Option<ThreadRule>, AdminError> {
        let mut rules = self.id_rules;
        if rules.is_none() {
            let repository = repository(context).await?;
            let find = move || Ok(repository.find_settings(SavedSettings::id_rules_of_0_4_0)?);
            rules = blocking(context, find).await?;
        }
        Ok(rules.map(|IdRules { all_markers_from_s }| ThreadRule { all_markers_from_s }))
    }

    /// Whether the backup ought to have this body.
    pub(super) fn lists(&self, body: BodyId) -> bool {
        self.listed.binary_search_by_key(&body, |listed| listed.id).is_ok()
    }

    /// Whether any backup of the account has this body.
    pub(super) fn has(&self, body: BodyId) -> bool {
        self.bodies.lock().contains(body)
    }

    /// The report before anything is done.
    pub(super) fn describe(&self, user: &str) -> AccountRestored {
        AccountRestored {
            user: user.to_owned(),
            backup_us: Some(self.summary.id.time_us),
            problems: self.problems.clone(),
            ..AccountRestored::default()
        }
    }

    pub(super) fn describe_whole(&self, user: &str) -> AccountRestored {
        let mailboxes = self.snapshot.mailboxes.views().count() as u64;
        AccountRestored { whole: true, messages: self.snapshot.messages, mailboxes, ..self.describe(user) }
    }

    /// Spools as many of the first bodies as fit into one commit.
    pub(super) async fn fetch(
        self: &Arc<Self>,
        context: &AdminContext,
        one: &OpenAccount,
        wanted: Vec<BodyId>,
    ) -> Result<Vec<Fetched>, AdminError> {
        let source = Arc::clone(self);
        let one = one.clone();
        blocking(context, move || {
            let mut batch = Vec::new();
            let mut bytes = 0;
            for id in wanted {
                let fetched = source.spool(&one.services.spool, id)?;
                // Otherwise the owner would sync each file, and deliveries would wait for that.
                if let Fetched::Body(body) = &fetched
                    && (one.account.links_files() || body.octets().is_none())
                {
                    body.durable_path()?;
                }
                batch.push(fetched);

                bytes += id.size;
                if bytes >= BATCH_BYTES {
                    break;
                }
            }
            Ok(batch)
        })
        .await
    }

    fn spool(&self, spool: &Spool, id: BodyId) -> Result<Fetched, AdminError> {
        let mut incoming = spool.begin();
        let copied: backup::Result<()> = self.bodies.lock().stream(id, |piece| Ok(incoming.write(piece)?));
        match copied {
            Ok(()) => Ok(Fetched::Body(Arc::new(incoming.complete()?))),
            Err(error) if error.is_damage() => Ok(Fetched::Damaged(error)),
            Err(error) => Err(error.into()),
        }
    }
}
