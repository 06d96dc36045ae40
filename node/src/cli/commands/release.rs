//! `roost release` exports an account as a store that Dovecot can open.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::reader::Reader;
use account::{MessageView, ReadError, Snapshot};
use auth::UserRecord;
use clap::{Args, ValueEnum};
use model::count::counted;
use model::{MailboxId, MailboxName};
use serde_json::json;
use store::body::Body;
use store::dovecot::Guids;
use store::dovecot::release::{MBOX_FILE, ReleaseFormat, SCRIPTS};
use store::transform::Encoding;

use super::hand_back::on_files;
use crate::accounts::Account;
use crate::accounts::homes::other_server::export::{
    Destination, ReleaseBodies, ReleasedBody, Written, write_contents,
};
use crate::admin::deletion::{AccountDeleted, HandBack};
use crate::admin::search::unreadable;
use crate::admin::users::UserLookup;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::output::{BlockingOutput, Context};
use crate::cli::paths::{absolute_argument, normalize};
use crate::cli::per_user::UserOutput;
use crate::cli::select_users::{UserPosition, UserSelector};
use crate::cli::target::CommandTarget;
use crate::server::options::storage::name_escape;
use crate::volume::io_pool::{IoClass, Whose};

/// Maximum number of missing messages listed in the error text.
const LISTED_MAX: usize = 50;

/// Export an account as a store that Dovecot can open, or hand users back to Dovecot
///
/// Clients of a Dovecot 2.3 or 2.4 that serves the store see the same mailboxes, UIDs, flags and UIDLs.
///
/// With --hand-back and no DIR, the export replaces the account's store and its Sieve scripts, in the places that
/// Dovecot's configuration names. A Maildir is not copied. The command ends the user's sessions, and can be repeated.
///
/// With DIR and without --hand-back, the account is not changed and Roost keeps serving it. DIR
/// contains the file `roost-release-unfinished` until the export is complete and durable. Messages whose
/// files are missing are listed and skipped, and the command then exits with 65.
#[derive(Debug, Args)]
#[command(override_usage = "roost release [OPTIONS] <USER> --to <FORMAT> <DIR>\n       \
                            roost release [OPTIONS] <USER> --hand-back\n       \
                            roost release [OPTIONS] -A --hand-back")]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    pub(super) whom: UserSelector,
    #[arg(required_unless_present_any = ["all", "pattern"], conflicts_with_all = ["all", "pattern"])]
    pub(super) user: Option<String>,
    /// Output format, as named in Dovecot's mail_location
    #[arg(long, value_name = "FORMAT", requires = "dir", required_unless_present = "hand_back")]
    to: Option<Format>,
    /// A new or empty directory on the node that owns the account
    #[arg(requires = "to")]
    dir: Option<PathBuf>,
    /// Then set the account aside at all sites, and defer the user until the next `roost adopt`
    #[arg(long)]
    hand_back: bool,
    /// Write the messages without the configured compression and encryption
    #[arg(long)]
    plain: bool,
}

/// Store formats, named as in Dovecot's `mail_location`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Maildir,
    Mdbox,
    Sdbox,
    Mbox,
}

impl From<Format> for ReleaseFormat {
    fn from(format: Format) -> Self {
        match format {
            Format::Maildir => Self::Maildir,
            Format::Mdbox => Self::Mdbox,
            Format::Sdbox => Self::Sdbox,
            Format::Mbox => Self::Mbox,
        }
    }
}

impl ReleaseArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen {
            selector: &self.whom,
            words: self.user.as_slice(),
            place: UserPosition::First,
        }
    }

    /// The arguments to send to the node, if they have a path. That is made absolute, because the node has a
    /// different working directory.
    pub(crate) fn to_arguments(&self) -> Result<Option<Vec<String>>, AdminError> {
        let (Some(user), Some(to), Some(dir)) = (&self.user, self.to, &self.dir) else { return Ok(None) };
        let flags = [(self.hand_back, "--hand-back"), (self.plain, "--plain")];

        let mut words = vec!["release".to_owned()];
        words.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| (*flag).to_owned()));
        words.extend(["--to", &to.name(), "--", user, &absolute_argument(dir)?].map(str::to_owned));
        Ok(Some(words))
    }
}

impl Format {
    fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

pub(crate) async fn run(context: &Context, args: &ReleaseArgs) -> Result<Exit, AdminError> {
    let (Some(name), Some(to), Some(dir)) = (&args.user, args.to, &args.dir) else {
        return super::hand_back::run(context, args).await;
    };

    let services = &context.running.services;
    let user = context.target(name, UserLookup::Current).await?;
    let record = &user.record;
    let home = services.homes.home(record).map_err(|error| AdminError::usage(error.to_string()))?;
    // The home is scanned for mail, so an export inside it could end up being served.
    if normalize(dir).starts_with(normalize(&home)) {
        let message = format!("choose a directory outside of the account's own home {}", home.display());
        return Err(AdminError::usage(message));
    }

    let hand_back = if args.hand_back { Some(HandBack::begin(context, &user).await?) } else { None };
    if args.hand_back {
        let account = context.open(record).await?.account;
        on_files(context, &account, |account| Ok(account.files().discard_handover()?)).await?;
    }

    let destination = Destination { root: dir.clone(), to: to.into(), layout: None };
    let (snapshot, written) = export(context, record, destination, args).await?;
    let mut output = describe(&snapshot, &written, to, dir);
    if let Some(hand_back) = hand_back.filter(|_| written.lost.is_empty()) {
        let stale = |error: AdminError| {
            let dir = dir.display();
            AdminError::new(
                error.kind,
                format!("{error}; unless the user is deferred now, remove {dir} and repeat the command"),
            )
        };
        add_hand_back(&mut output, &hand_back.finish().await.map_err(stale)?);
    }

    let said = context.respond(output.text, output.value).await?;
    if written.lost.is_empty() { Ok(said) } else { Err(lost_messages(written.lost, args)) }
}

pub(super) fn lost_messages(mut lost: Vec<String>, args: &ReleaseArgs) -> AdminError {
    let count = lost.len();
    if count > LISTED_MAX {
        lost.truncate(LISTED_MAX);
        let all = if args.dir.is_some() { "--json" } else { "`roost verify`" };
        lost.push(format!("and more: {all} lists them all"));
    }
    let lost = lost.join("\n");
    let also = if args.hand_back { ", and the user was not handed back" } else { "" };
    AdminError::new(
        ErrorKind::Data,
        format!(
            "the files of {count} are gone, so these were not exported{also}:\n{lost}",
            count = counted(count, "message")
        ),
    )
}

fn add_hand_back(
    output: &mut UserOutput,
    AccountDeleted { user, pending_sites, reasons, .. }: &AccountDeleted,
) {
    output.text += &format!(
        "{user} is handed back: Roost defers the user's logins and mail until the next `roost adopt`\n"
    );
    for (site, why) in pending_sites.iter().zip(reasons) {
        output.text += &format!(
            "site {site} follows as soon as it can ({why}); leave the user's home there alone until then\n"
        );
    }
    output.value["handed_back"] = json!(true);
    output.value["pending_sites"] = json!(pending_sites);
}

pub(super) fn encoding(context: &Context, args: &ReleaseArgs) -> Encoding {
    if args.plain { Encoding::default() } else { context.running.services.spool.encoding().clone() }
}

pub(super) async fn export(
    context: &Context,
    record: &UserRecord,
    destination: Destination,
    args: &ReleaseArgs,
) -> Result<(Arc<Snapshot>, Written), AdminError> {
    let services = &context.running.services;
    let one = context.open(record).await?;
    let snapshot = one.snapshot()?;
    let reader = one.reader()?;
    if snapshot.pending_uids > 0 {
        let message =
            format!("another site has yet to give UIDs to {}", counted(snapshot.pending_uids, "message"));
        return Err(AdminError::try_again(message));
    }

    let fs = Arc::clone(&one.account.fs);
    let account = Arc::clone(&one.account);
    let guids = legacy_guids(context, record).await?;
    let encoding = encoding(context, args);
    let escape = name_escape(&context.running.config);
    let mut bodies = LiveBodies { reader, account, out: context.blocking() };
    let released = Arc::clone(&snapshot);
    let release = move || {
        let begun = destination.begin(fs, &released, escape)?.with_encoding(encoding);
        write_contents(begun, &released, &guids, &mut bodies).map_err(|failure| {
            // A hand-back in place removes its own remains.
            if destination.layout.is_some() {
                return failure;
            }
            let root = destination.root.display();
            let message =
                format!("{failure}; {root} is incomplete: remove it before you release the account again");
            AdminError::new(failure.kind, message)
        })
    };
    let written = services.threads.run(Whose::Node, IoClass::Command, release).await??;
    Ok((snapshot, written))
}

/// Says what was written, and how Dovecot opens it.
pub(super) fn describe(snapshot: &Snapshot, written: &Written, to: Format, root: &Path) -> UserOutput {
    let mailboxes = snapshot.mailboxes.views().count();
    let messages = written.messages_of(snapshot);
    let format = to.name();
    let dir = root.display();
    let uses: Vec<_> = snapshot
        .mailboxes
        .iter()
        .filter_map(|(name, entry)| {
            Some((name.as_str(), entry.view.as_ref().and(entry.special_use)?.as_str()))
        })
        .collect();

    let mbox_options = [":DIRNAME=", ", mailbox_directory_name = "].map(|key| format!("{key}{MBOX_FILE}"));
    let (option, setting, why) = if written.needs_fs_layout && to == Format::Mbox {
        (
            &*mbox_options[0],
            &*mbox_options[1],
            "Folders are directories, because some have both messages and subfolders.\n",
        )
    } else if written.needs_fs_layout {
        (
            ":LAYOUT=fs",
            ", mailbox_list_layout = fs",
            "Folders are directories in each other: Maildir++ cannot hold all their names.\n",
        )
    } else {
        ("", "", "")
    };

    let scripts = (!snapshot.scripts.all.is_empty()).then(|| root.join(SCRIPTS));
    let text = format!(
        "{dir} now has {messages} in {mailboxes}.\n{why}Dovecot 2.3 opens them with mail_location = {format}:{dir}{option}\n\
         Dovecot 2.4 with mail_driver = {format}, mail_path = {dir}{setting} and no mail_inbox_path\n{}{}",
        special_uses(&uses),
        scripts.as_ref().map_or_else(String::new, |scripts| sieve_instructions(
            scripts,
            written.active_script.as_deref()
        )),
        messages = counted(messages, "message"),
        mailboxes = counted(mailboxes, "mailbox")
    );
    let value = json!({
        "format": format, "dir": dir.to_string(), "mailboxes": mailboxes, "messages": messages, "lost": written.lost,
        "special_use": uses.into_iter().collect::<BTreeMap<_, _>>(),
        "mail_location": format!("{format}:{dir}{option}"), "scripts": scripts, "active_script": written.active_script,
    });
    UserOutput { text, value }
}

/// Reads the GUIDs that the legacy server gave to the user's messages. The account must be open.
pub(crate) async fn legacy_guids(context: &Context, record: &UserRecord) -> Result<Guids, AdminError> {
    let services = &context.running.services;
    let fs = services.fs_of(record);
    let home = services.homes.home(record).map_err(|error| AdminError::usage(error.to_string()))?;
    let guids = services.threads.run(Whose::Node, IoClass::Command, move || Guids::read(&*fs, &home)).await?;
    guids.map_err(|error| AdminError::new(ErrorKind::Disk, error.to_string()))
}

/// Returns a Dovecot configuration snippet for special-use mailboxes, because Dovecot does not keep that
/// attribute in the store.
fn special_uses(uses: &[(&str, &str)]) -> String {
    let block = |(name, purpose): &(&str, &str)| {
        let name = name.replace('\\', "\\\\");
        // Dovecot refuses to start if a block name contains a quote, but accepts one in a value.
        let head = name.replace('"', "'");
        let value = name.replace('"', "\\\"");
        let named = if head == name { String::new() } else { format!("    name = \"{value}\"\n") };
        format!("  mailbox \"{head}\" {{\n{named}    special_use = {purpose}\n  }}\n")
    };

    let blocks: String = uses.iter().map(block).collect();
    if blocks.is_empty() {
        return blocks;
    }
    format!(
        "Special use is not part of the store. Dovecot's configuration needs:\nnamespace inbox \
         {{\n{blocks}}}\n"
    )
}

/// Returns instructions for installing the Sieve scripts, which Dovecot expects in the home and not in the
/// store.
fn sieve_instructions(scripts: &Path, active: Option<&str>) -> String {
    let link = active.map_or_else(String::new, |name| {
        format!(", and make .dovecot.sieve there a link to sieve/{name}.sieve")
    });
    format!("Sieve scripts are in {}: move that into the user's home as sieve{link}\n", scripts.display())
}

struct LiveBodies {
    reader: Reader,
    account: Arc<Account>,
    out: BlockingOutput,
}

impl ReleaseBodies for LiveBodies {
    type Error = AdminError;

    fn open(
        &mut self,
        name: &MailboxName,
        mailbox: MailboxId,
        message: &MessageView,
    ) -> Result<ReleasedBody, AdminError> {
        match self.find(mailbox, message) {
            Ok(Some(body)) => Ok(ReleasedBody::Found(Box::new(body))),
            Ok(None) => Ok(ReleasedBody::Expunged),
            Err(ReadError::Gone) => Ok(ReleasedBody::Lost),
            Err(error) => Err(unreadable(name, message, error)),
        }
    }

    fn progress(&mut self, done: u64, total: u64) -> Result<(), AdminError> {
        self.out.progress(done, total, "messages", "release")
    }
}

impl LiveBodies {
    /// Opens a message's body, even if the message has moved since the snapshot. Returns `None` if it was
    /// expunged and its file, which is kept for only a few minutes, is gone.
    fn find(&self, mailbox: MailboxId, message: &MessageView) -> Result<Option<Body>, ReadError> {
        match self.reader.open(mailbox, message) {
            Err(ReadError::Gone) => {}
            opened => return opened.map(Some),
        }
        let latest = self.account.snapshot().ok_or(ReadError::Gone)?;
        let place = latest.mailboxes.views().find_map(|(_, view)| {
            let known = view.iter().find(|known| known.entry == message.entry)?;
            Some((view.id, known.clone()))
        });
        place.map(|(mailbox, known)| self.reader.open(mailbox, &known)).transpose()
    }
}
