//! `roost adopt`

use std::path::{Path, PathBuf};

use account::Request;
use clap::Args;
use nfs_compat::Fs;
use serde_json::json;
use store::dovecot::{self, FormerStore, Kind, Location, MaildirQuota};
use store::paths::Home;

use super::choose::{find, open};
use super::exit::{Exit, Failure};
use super::output::Context;
use super::table::table;

/// Serve what another server left, where it lies
///
/// An account whose home has a Maildir, an mdbox or an sdbox is opened with it at its first login; this does it now, and says what
/// was found. The old store is not changed.
#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// The store: a Maildir, or the directory of an mdbox or sdbox
    path: PathBuf,
    #[arg(long)]
    pub(crate) user: String,
    /// Only say what is there and would be kept
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(context: &Context, args: &AdoptArgs) -> Result<Exit, Failure> {
    let services = &context.running.services;
    let record = find(context, &args.user).await?;
    let home = services.homes.home(&record).map_err(|error| Failure::usage(error.to_string()))?;
    if !args.path.is_absolute() {
        return Err(Failure::usage(
            "name the store from the root: a node reads it, not this command".to_owned(),
        ));
    }
    let (fs, path) = (std::sync::Arc::clone(&context.running.fs), args.path.clone());
    let place = home.clone();
    let read = services.threads.run_command(move || look(&*fs, &place, &path)).await?;
    let Found { kind, store, quota, is_served } = read?;
    if !args.dry_run && !is_served {
        let own = ["", "Maildir", "mdbox", "sdbox", "mail"].map(|name| home.join(name));
        if !own.iter().any(|own| own.components().eq(args.path.components())) {
            let to = home.join(name(kind));
            let (from, to) = (args.path.display(), to.display());
            let message = format!("{from} is not in the account's home: move it to {to}, and adopt it there");
            return Err(Failure::usage(message));
        }
    }
    if !args.dry_run {
        // What a read error has held up is gone on with, also in an account that is open.
        open(context, record, false).await?.account.ask(Request::Observe { mailbox: None }).await?;
    }
    let said = if is_served {
        "The account is served already: nothing is taken over from here any more.\n"
    } else if args.dry_run {
        "This would be kept:\n"
    } else {
        "Clients find this as it was:\n"
    };
    let limits = quota.map_or_else(String::new, |MaildirQuota { bytes, messages }| {
        format!("maildirsize: {bytes} bytes, {messages} messages (0: no limit), unless [quota] or a quota_rule says otherwise\n")
    });
    let mut value = json(kind, &store, args.dry_run, is_served);
    value["quota"] = json!(quota.map(|quota| json!({ "storage": quota.bytes, "messages": quota.messages })));
    context.say(format!("{said}{}{limits}", text(&store)), value).await
}

/// What is there.
struct Found {
    kind: Kind,
    store: FormerStore,
    quota: Option<MaildirQuota>,
    /// Whether the account has a journal of its own.
    is_served: bool,
}

fn look(fs: &dyn Fs, home: &Path, path: &Path) -> Result<Found, Failure> {
    let failed = |error: nfs_compat::Error| Failure::try_again(error.to_string());
    let found = Location::recognise(fs, path).map_err(failed)?;
    let nothing = || Failure::usage(format!("{} is no Maildir, mdbox or sdbox", path.display()));
    let mut found = found.ok_or_else(nothing)?;
    let attachments = path.with_file_name("attachments");
    found.attachments = fs.exists(&attachments).map_err(failed)?.then_some(attachments);
    let mut store = dovecot::read(fs, &found).map_err(failed)?;
    let quota = MaildirQuota::read(fs, path).unwrap_or_else(|error| {
        store.damage.push(error.to_string());
        None
    });
    let journal = Home::recognise(fs, home).map_err(failed)?.journal();
    Ok(Found { kind: found.kind, store, quota, is_served: fs.exists(&journal).map_err(failed)? })
}

fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Mdbox => "mdbox",
        Kind::Sdbox => "sdbox",
        Kind::Maildir => "Maildir",
    }
}

fn text(store: &FormerStore) -> String {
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

fn json(kind: Kind, store: &FormerStore, dry_run: bool, is_served: bool) -> serde_json::Value {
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
        "format": name(kind),
        "mailboxes": mailboxes.collect::<Vec<_>>(),
        "subscriptions": store.subscriptions.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
        "damage": store.damage,
        "dry_run": dry_run,
        "served_before": is_served,
    })
}
