//! `roost adopt` takes over another server's store before the first login.

mod again;
pub(crate) mod prepare;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use account::handle::AccountHandle;
use auth::UserRecord;
use clap::Args;
use config::MailLocation;
use model::count::counted;
use nfs_compat::{DiskFs, EntryKind, Fs};
use serde_json::json;
use store::dovecot::retaken;
use store::dovecot::{self, LegacyStore, Location, MaildirQuota, StoreKind};
use store::location::ConfiguredLocation;
use store::paths::Home;

use super::dsync;
use super::hand_back::on_files;
use crate::accounts::Account;
use crate::accounts::homes::AccountLocation;
use crate::accounts::homes::other_server::evidence::{DovecotsUse, Evidence};
use crate::admin::AdminError;
use crate::cli::Globals;
use crate::cli::exit::{Exit, print_line};
use crate::cli::output::Context;
use crate::cli::paths::{absolute_argument, normalize};
use crate::cli::select_users::{UserPosition, UserSelector};
use crate::cli::table::table;
use crate::cli::target::CommandTarget;
use crate::services::Purpose;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// Serve another server's mail store in place
///
/// A Maildir, mdbox or sdbox in an account's home is adopted at the first login, unless `mail.adopt` is "manual".
/// This command adopts it now and reports what it contains. The old store is not changed unless `mail.purge_adopted` is
/// set. An mbox is copied into the account, as with `roost dsync sync`. So is the store of a user who was handed
/// back, if it is outside the home, and the mail that an account lacks, if its user went back without that.
///
/// Without PATH, the command takes the store at the user's location. If Dovecot has served that since Roost did, the old
/// journal is set aside, the store is adopted as it is now, and the mail that only Roost has is added.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// Path of a Maildir, an mdbox or sdbox directory, an mbox file, or a directory of mbox files
    #[arg(conflicts_with = "prepare")]
    path: Option<PathBuf>,
    #[arg(long, required_unless_present = "all")]
    user: Option<String>,
    /// Only report what would be adopted; works without a running server
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Only read and hash the user's messages, so that the adoption need not; works while the other server runs
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) prepare: bool,
    /// Adopt or prepare all users
    #[arg(short = 'A', long, conflicts_with_all = ["user", "path"])]
    all: bool,
    /// The MiB that a preparation reads in a second, at most; each message counts as 32 KiB or more
    #[arg(long, value_name = "MIB", default_value = "32", conflicts_with = "path")]
    rate: std::num::NonZeroU32,
}

impl AdoptArgs {
    fn selector(&self) -> &UserSelector {
        if self.all { const { &UserSelector::ALL } } else { const { &UserSelector::NONE } }
    }

    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: self.selector(),
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }

    /// Whether the command can do without a node.
    pub(crate) fn is_preview_of_path(&self) -> bool {
        self.dry_run && self.path.is_some()
    }

    /// Empty with `--all`.
    pub(crate) fn user(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }

    fn path(&self) -> &Path {
        self.path.as_deref().unwrap_or(Path::new(""))
    }

    /// The arguments to send to the node. The path is made absolute, because the node has a different working
    /// directory.
    pub(crate) fn to_arguments(&self) -> Result<Vec<String>, AdminError> {
        let whom = if self.all { "--all".to_owned() } else { format!("--user={}", self.user()) };
        let mut words = vec!["adopt".to_owned(), whom];
        words.extend(self.path.as_deref().map(absolute_argument).transpose()?);
        if self.dry_run {
            words.push("--dry-run".to_owned());
        }
        Ok(words)
    }
}

pub(crate) async fn run(context: &Context, args: &AdoptArgs) -> Result<Exit, AdminError> {
    if args.path.is_none() {
        return again::run(context, args).await;
    }

    let services = &context.running.services;
    let record = context.find_user(args.user()).await?;
    let place = services.homes.location(&record).map_err(|error| AdminError::usage(error.to_string()))?;
    let configured =
        place.configured_store(context.running.config.mail.location.as_ref(), record.user.as_str());
    let home = place.home.clone();
    let configured = configured.map_err(|error| AdminError::usage(error.to_string()))?;

    let fs = services.fs_of(&record);
    let path = args.path().to_owned();
    let location = context.running.config.mail.location.clone();
    let user = record.user.clone();
    let inspect = move || {
        let fs = with_side_files(fs, &place, location.as_ref(), user.as_str(), configured.as_ref())?;
        inspect_store(&*fs, &place.home, &path, configured)
    };
    let read = services.threads.run(Whose::Node, IoClass::Command, inspect).await?;
    let InspectedStore { kind, store, quota, is_served, is_in_place } = read?;
    let is_handed_back = services.directory.catalog.read().entry(&record.account).record.is_handed_back();
    if is_handed_back && !is_in_place && !args.dry_run {
        return take_back(context, args, &record).await;
    }

    if is_served && is_in_place && !args.dry_run && is_refused(context, &record).await? {
        return again::run(context, args).await;
    }

    let _permitted = if args.dry_run || (kind.is_some() && !is_in_place) {
        None
    } else {
        Some(permit(context, &record).await?)
    };
    let Some(kind) = kind else { return mbox(context, args, &store).await };

    if !args.dry_run && is_served {
        let store = Arc::new(store.clone());
        if !is_in_place || has_later_mail(context, &record, &store).await? {
            return copy_again(context, args, &record, store).await;
        }
    }
    if !args.dry_run && !is_served {
        if !is_in_place {
            let to = home.join(name(kind));
            let from = args.path().display();
            let to = to.display();
            let message = format!(
                "{from} is not in the account's home: move it to {to} and adopt it there, or name it in mail.location"
            );
            return Err(AdminError::usage(message));
        }
        let total = store.mailboxes.iter().map(|mailbox| mailbox.messages.len() as u64).sum();
        open_with_progress(context, record.clone(), total).await?;
    }
    if !args.dry_run {
        // Rescan to resume an adoption that a read error interrupted, even if the account is already open.
        context.open(&record).await?.account.rescan().await?;
    }

    let (text, value) = describe(name(kind), &store, quota, args.dry_run, is_served);
    context.respond(text, value).await
}

/// Whether Dovecot has taken the store over. An account that is still open only gets the new mail, if it can.
async fn is_refused(context: &Context, record: &UserRecord) -> Result<bool, AdminError> {
    let Some(DovecotsUse::TakenOver(why)) = again::dovecots_use(context, record).await? else {
        return Ok(false);
    };
    Ok(why != Evidence::Messages || context.open(record).await.is_err())
}

/// Copies the store of a user who was handed back. New mail would take UIDs that the store has, so clients wait.
async fn take_back(context: &Context, args: &AdoptArgs, record: &UserRecord) -> Result<Exit, AdminError> {
    let _transit =
        context.running.services.lifecycle.begin_transit(record).await.map_err(AdminError::try_again)?;
    let _permitted = permit(context, record).await?;
    dsync::copy_store(context, args.user(), args.path()).await
}

/// Whether the old server has added mail to a store that the account reads in place.
async fn has_later_mail(
    context: &Context,
    record: &UserRecord,
    store: &Arc<LegacyStore>,
) -> Result<bool, AdminError> {
    let account = context.open(record).await?.account;
    // A rescan finds what other programs have put into a Maildir.
    account.rescan().await?;
    let verifier = account.verify().await.map_err(AdminError::try_again)?;
    let shown = account.ensure_open().await.map_err(AdminError::try_again)?;

    let store = Arc::clone(store);
    let threads = &context.running.services.threads;
    Ok(threads.run(Whose::Node, IoClass::Command, move || verifier.lacks_mail_of(&store, &shown)).await?)
}

/// Adds what a user who went back to the old server has received there.
async fn copy_again(
    context: &Context,
    args: &AdoptArgs,
    record: &UserRecord,
    store: Arc<LegacyStore>,
) -> Result<Exit, AdminError> {
    let exit = dsync::copy_store(context, args.user(), args.path()).await?;
    if exit == Exit::Ok {
        let account = context.open(record).await?.account;
        let note =
            move || retaken::write(&*account.fs, &Home::recognise(&*account.fs, account.home())?, &store);
        context.running.services.threads.run(Whose::Node, IoClass::Command, note).await??;
    }
    Ok(exit)
}

/// Lets the account take its store over, whatever `mail.adopt` says. That lasts while the result is kept.
async fn permit(context: &Context, record: &UserRecord) -> Result<Arc<Account>, AdminError> {
    let account = context.running.services.open(record, Purpose::Unopened).await;
    let account = account.map_err(|why| AdminError::try_again(why).for_user(record.user.as_str()))?;
    // A hand-back may have been interrupted before its export was in place.
    on_files(context, &account, |account| Ok(account.files().install_handover()?)).await?;
    account.home_facts.may_adopt.store(true, Ordering::Release);
    Ok(account)
}

/// A view of `fs` in which the configured store has its indexes and lists beside the mail.
fn with_side_files(
    fs: Arc<dyn Fs>,
    place: &AccountLocation,
    location: Option<&MailLocation>,
    user: &str,
    configured: Option<&ConfiguredLocation>,
) -> Result<Arc<dyn Fs>, AdminError> {
    let is_served = fs.exists(&Home::journal_in(&place.home)).map_err(AdminError::try_again)?;
    let store = configured.filter(|_| !is_served).map(|configured| configured.find(&*fs)).transpose();
    let Some(store) = store.map_err(AdminError::try_again)?.flatten() else { return Ok(fs) };

    let files = place.side_files(&*fs, location, user, &store).map_err(AdminError::try_again)?;
    Ok(Arc::new(files.view(fs)))
}

/// Performs a dry run without a server. The user database is not consulted: the store or its parent directory
/// is assumed to be the home.
pub(crate) fn dry_run_offline(args: &AdoptArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let fs = DiskFs::new();
    let path = PathBuf::from(absolute_argument(args.path())?);
    let home = if fs.exists(&Home::journal_in(&path)).unwrap_or(false) {
        &path
    } else {
        path.parent().unwrap_or(&path)
    };

    let location =
        crate::server::load_config(&globals.config_file()).ok().and_then(|config| config.mail.location);
    let place = AccountLocation { home: home.to_owned(), ..AccountLocation::default() };
    let configured = place.configured_store(location.as_ref(), args.user()).ok().flatten();
    let fs = with_side_files(Arc::new(fs), &place, location.as_ref(), args.user(), configured.as_ref())?;

    let InspectedStore { kind, store, quota, is_served, .. } = inspect_store(&*fs, home, &path, configured)?;
    let (text, value) = describe(kind.map_or("mbox", name), &store, quota, true, is_served);
    print_line(if globals.json { format!("{value:#}") } else { text.trim_end().to_owned() });
    Ok(Exit::Ok)
}

fn describe(
    format: &str,
    store: &LegacyStore,
    quota: Option<MaildirQuota>,
    dry_run: bool,
    is_served: bool,
) -> (String, serde_json::Value) {
    let output = if is_served {
        "The account is served already: nothing is taken over from here any more.\n"
    } else if dry_run {
        "This would be kept:\n"
    } else {
        "Clients find this as it was:\n"
    };
    let limits = quota.map_or_else(String::new, |MaildirQuota { bytes, messages }| {
        format!("maildirsize: {bytes} bytes, {messages} (0: no limit), unless [quota] or a quota_rule says otherwise\n", messages = counted(messages, "message"))
    });
    let mut value = json(format, store, dry_run, is_served);
    value["quota"] = json!(quota.map(|quota| json!({ "storage": quota.bytes, "messages": quota.messages })));
    (format!("{output}{}{limits}", text(store)), value)
}

/// Opens the account, which adopts the store, and reports progress.
async fn open_with_progress(context: &Context, record: UserRecord, total: u64) -> Result<(), AdminError> {
    let account = context.running.services.open(&record, Purpose::Unopened).await;
    let user = record.user.as_str();
    let account = account.map_err(|why| AdminError::try_again(format!("{user}: {why}")))?;
    let mut opening = pin!(context.open(&record));
    loop {
        let opened = tokio::time::timeout(PROGRESS_EVERY, &mut opening).await.ok().transpose()?;
        context.progress(account.messages.load(Ordering::Relaxed), total, "messages", "adopt").await?;
        if opened.is_some() {
            return Ok(());
        }
    }
}

/// Copies an mbox into the account, because mbox cannot be served in place.
async fn mbox(context: &Context, args: &AdoptArgs, store: &LegacyStore) -> Result<Exit, AdminError> {
    if args.dry_run {
        let output = format!("This mbox would be copied into the account:\n{}", text(store));
        return context.respond(output, json("mbox", store, true, false)).await;
    }
    dsync::copy_store(context, args.user(), args.path()).await
}

/// The result of inspecting a store before adoption.
struct InspectedStore {
    /// `None` for an mbox.
    kind: Option<StoreKind>,
    store: LegacyStore,
    quota: Option<MaildirQuota>,
    /// Whether the account has a journal of its own.
    is_served: bool,
    /// Whether the store is at a path that the owner checks when it opens the account.
    is_in_place: bool,
}

fn inspect_store(
    fs: &dyn Fs,
    home: &Path,
    path: &Path,
    configured: Option<ConfiguredLocation>,
) -> Result<InspectedStore, AdminError> {
    let failed = |error: nfs_compat::Error| AdminError::try_again(error);
    let nothing = || AdminError::usage(format!("{} is not a Maildir, mdbox, sdbox or mbox", path.display()));
    let is_file = match fs.metadata(path) {
        Err(error) if error.is_not_found() => return Err(nothing()),
        there => there.map_err(failed)?.kind == EntryKind::File,
    };

    let configured = configured.filter(|configured| is_same(fs, &configured.root, path));
    let found = match &configured {
        _ if is_file => None,
        Some(configured) => configured.find(fs).map_err(failed)?,
        None => Location::recognise(fs, path).map_err(failed)?,
    };
    let Some(mut found) = found else {
        let store =
            dovecot::read_mbox(fs, path, &time::local_to_unix).map_err(failed)?.ok_or_else(nothing)?;
        return Ok(InspectedStore { kind: None, store, quota: None, is_served: false, is_in_place: false });
    };

    let attachments = path.with_file_name("attachments");
    found.attachments = fs.exists(&attachments).map_err(failed)?.then_some(attachments);
    let mut store = dovecot::read(fs, &found).map_err(failed)?;
    let quota = MaildirQuota::read(fs, path).unwrap_or_else(|error| {
        store.damage.push(error.into());
        None
    });

    let is_served = fs.exists(&Home::recognise(fs, home).map_err(failed)?.journal()).map_err(failed)?;
    let is_own = dovecot::HOME_STORES.iter().any(|name| is_same(fs, &home.join(name), path));
    Ok(InspectedStore {
        kind: Some(found.kind),
        store,
        quota,
        is_served,
        is_in_place: is_own || configured.is_some(),
    })
}

/// Whether two paths refer to the same directory, possibly through links. The ctime is compared too, because
/// inode numbers repeat across volumes.
fn is_same(fs: &dyn Fs, one: &Path, other: &Path) -> bool {
    let identity = |path| fs.metadata(path).ok().map(|found| (found.inode, found.changed));
    normalize(one) == normalize(other) || identity(one).is_some_and(|found| Some(found) == identity(other))
}

fn name(kind: StoreKind) -> &'static str {
    match kind {
        StoreKind::Mdbox => "mdbox",
        StoreKind::Sdbox => "sdbox",
        StoreKind::Maildir => "Maildir",
    }
}

fn text(store: &LegacyStore) -> String {
    let rows: Vec<_> = store
        .mailboxes
        .iter()
        .map(|mailbox| {
            let validity =
                mailbox.uid_validity.map_or_else(|| "lost".to_owned(), |validity| validity.to_string());
            let count = mailbox.messages.len().to_string();
            [count, validity, mailbox.uid_next.to_string(), mailbox.name.to_string()]
        })
        .collect();

    let mut text = table(["MESSAGES", "UIDVALIDITY", "UIDNEXT", "MAILBOX"], &rows);
    for damage in &store.damage {
        text.push_str(&format!("damaged: {damage}\n"));
    }
    text
}

fn json(format: &str, store: &LegacyStore, dry_run: bool, is_served: bool) -> serde_json::Value {
    let mailboxes = store.mailboxes.iter().map(|mailbox| {
        json!({
            "name": mailbox.name.as_str(),
            "messages": mailbox.messages.len(),
            "uidvalidity": mailbox.uid_validity,
            "uidnext": mailbox.uid_next,
            "highestmodseq": mailbox.highest_modseq,
        })
    });
    json!({
        "format": format,
        "mailboxes": mailboxes.collect::<Vec<_>>(),
        "subscriptions": store.subscriptions.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
        "damage": store.damage.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "dry_run": dry_run,
        "served_before": is_served,
    })
}
