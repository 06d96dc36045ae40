//! `roost adopt --prepare` reads and hashes the stores while another server still serves them. It needs no node.
//!
//! Invariant: it reads with the uid that the node would use, and writes only to the site's own directory.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use auth::{Authenticator, UserRecord};
use config::{Config, Driver};
use model::count::{counted, counted_as};
use model::user::account_id;
use nfs_compat::{DiskFs, Fs, IdentityFs};
use rpc::admin::Progress;
use serde::Serialize;
use store::dovecot::{self, Location};
use store::paths::{Home, StorageOptions};
use store::prepared::{PreparedFile, StoreReader};

use super::{AdoptArgs, with_side_files};
use crate::accounts::homes::{AccountLocation, Homes, owners};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::exit::{Exit, eprint_line, print_line};
use crate::cli::progress::ProgressDisplay;
use crate::frontend::key_files::KeyFiles;
use crate::server::{databases, load_config, options, privileges, sockets};
use crate::time;
use crate::time::pace::Pace;
use crate::volume::mail_volume::VolumeRole;
use crate::volume::site_volumes::SiteVolumes;

/// What opening a file costs a disk.
const MESSAGE_BYTES_MIN: u64 = 32 << 10;
/// An interrupted preparation loses at most this much work.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const SHOW_EVERY: Duration = Duration::from_millis(200);

#[derive(Default, Serialize)]
struct Totals {
    prepared_users: u64,
    /// Users whom Roost serves already, or who have no Maildir, mdbox or sdbox.
    skipped_users: u64,
    failed_users: u64,
    messages: u64,
    /// The messages that no earlier run had read.
    read_messages: u64,
    read_bytes: u64,
}

struct Preparation<'a> {
    config: &'a Config,
    volumes: Arc<SiteVolumes>,
    /// The volumes that this run has entered into the site's list.
    listed: HashSet<PathBuf>,
    storage: StorageOptions,
    pace: Pace,
    display: ProgressDisplay,
    totals: Totals,
}

pub(crate) fn run(args: &AdoptArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let config = load_config(&globals.config_file())
        .map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    let (auth, storage) =
        become_node(&config).map_err(|error| AdminError::new(ErrorKind::Config, format!("{error:#}")))?;

    let runtime = tokio::runtime::Runtime::new()?;
    let users: Vec<String> = if args.all {
        let listed = runtime.block_on(auth.users()).map_err(AdminError::try_again)?;
        listed.into_iter().map(|listed| listed.user.to_string()).collect()
    } else {
        vec![args.user().to_owned()]
    };

    let mut preparation = Preparation {
        config: &config,
        volumes: SiteVolumes::on_disk(&config)?,
        listed: HashSet::new(),
        storage,
        pace: Pace::new(args.rate),
        display: ProgressDisplay::default(),
        totals: Totals::default(),
    };
    for (done, user) in users.iter().enumerate() {
        let label = format!("{user} ({} of {})", done + 1, users.len());
        let prepared = match runtime.block_on(auth.lookup(user)) {
            Ok(Some(record)) => preparation.prepare(&record, &label),
            Ok(None) if !args.all => return Err(AdminError::no_user(user)),
            Ok(None) => Ok(()),
            Err(why) => Err(why.into()),
        };

        if let Err(error) = prepared {
            preparation.totals.failed_users += 1;
            preparation.display.clear();
            eprint_line(format!("{user}: {error:#}").replace(char::is_control, " "));
        }
    }

    preparation.display.clear();
    summarize(&preparation.totals, globals)?;

    if preparation.totals.prepared_users > 0 {
        return Ok(Exit::Ok);
    }
    let why = if users.is_empty() {
        why_unlisted(&config)
    } else {
        "no selected user has a Maildir, mdbox or sdbox that Roost does not serve yet, and mbox cannot be read ahead".to_owned()
    };
    Err(AdminError::new(ErrorKind::NoUser, format!("there was nothing to prepare: {why}")))
}

fn why_unlisted(config: &Config) -> String {
    let auth = &config.auth;
    let userdbs = if auth.userdb.is_empty() { &auth.passdb } else { &auth.userdb };
    let mut causes = Vec::new();
    for entry in userdbs.iter().filter(|entry| entry.master != Some(true) && entry.deny != Some(true)) {
        let cause = match entry.driver {
            Driver::PasswdFile => "has no users",
            Driver::Static | Driver::Http | Driver::Oauth2 => "has no list of users",
            Driver::Sql => "needs an iterate_query that returns users",
            Driver::Ldap => "needs an iterate_filter and iterate_attrs that find users",
            Driver::Dict => "needs a socket, and an iterate_prefix with users below it",
            Driver::Lua => "needs a function auth_userdb_iterate that returns users",
            Driver::Pam | Driver::Passwd => {
                "lists only users in /etc/passwd with a shell and a home, and only with mail.owner = \"userdb\""
            }
        };
        causes.push(format!("the {} database {cause}", entry.driver.name()));
    }
    format!(
        "the users cannot be listed, because {}. Name each with --user, or leave this step out",
        causes.join(", and ")
    )
}

/// Reads the files that only root may read, and then drops root.
fn become_node(config: &Config) -> Result<(Authenticator, StorageOptions)> {
    let keys = Arc::new(KeyFiles::copy(config));
    let encoding = options::storage::encoding(config, &keys)?;
    let run_as = privileges::run_as(config.node.run_as.as_deref())?;
    if owners::first_valid_uid(config).is_some() {
        sockets::create_directory(&config.mail.root, run_as)?;
    }

    privileges::start_passwd_reader(config)?;
    privileges::become_node(config, run_as, || Ok(()))?;
    let storage =
        StorageOptions { encoding, name_escape: options::storage::name_escape(config), ..Default::default() };
    Ok((databases::open_for_lookups(config, &keys)?, storage))
}

fn summarize(totals: &Totals, globals: &Globals) -> Result<(), AdminError> {
    let Totals { prepared_users, skipped_users, failed_users, messages, read_messages, .. } = *totals;
    if globals.json {
        print_line(format_args!("{:#}", serde_json::json!(totals)));
    } else {
        print_line(format_args!(
            "prepared {prepared_users} with {messages}, of which {read_messages} had to be read; \
             skipped {skipped_users}, already served or without a store",
            prepared_users = counted(prepared_users, "user"),
            messages = counted(messages, "message"),
            skipped_users = counted(skipped_users, "user")
        ));
    }

    if failed_users > 0 {
        return Err(AdminError::try_again(format!(
            "{failed_users} not fully prepared",
            failed_users = counted_as(failed_users, "user is", "users are")
        )));
    }
    Ok(())
}

impl Preparation<'_> {
    fn prepare(&mut self, record: &UserRecord, label: &str) -> Result<()> {
        let mail = &self.config.mail;
        let user = record.user.as_str();
        let place = Homes::new(mail.root.clone(), mail.account_dir.clone()).location(record)?;
        let configured = place.configured_store(mail.location.as_ref(), user)?;
        let fs =
            with_side_files(self.fs_of(record)?, &place, mail.location.as_ref(), user, configured.as_ref());
        let fs = fs.map_err(|error| anyhow::anyhow!(error.message))?;

        let outside =
            configured.iter().map(|store| &store.root).filter(|root| !root.starts_with(&place.home));
        for path in outside.chain([&place.home]) {
            let volume = self.volumes.of_place(&self.volumes.real_path(&*fs, path));
            if volume.role == VolumeRole::Homes && self.listed.insert(volume.path.clone()) {
                self.volumes.list().add(&volume.path)?;
            }
        }

        let found = match &configured {
            Some(configured) => configured.find(&*fs)?,
            None => dovecot::stores_in(&*fs, &place.home)?.into_iter().next(),
        };
        let Some(at) = found.filter(|at| !is_served(&*fs, &place, at)) else {
            self.totals.skipped_users += 1;
            return Ok(());
        };

        let attachments = mail.attachment_dir.as_ref().and_then(|path| path.expand(&place.home, user));
        let home = Home::recognise(&*fs, &place.home)?.with_storage(self.storage.clone());
        let file = PreparedFile::new(Arc::new(DiskFs::new()), &mail.root, account_id(&record.account));
        self.read_store(&StoreReader::new(fs, &home, Location { attachments, ..at }), &file, label)?;
        self.totals.prepared_users += 1;
        Ok(())
    }

    fn fs_of(&self, record: &UserRecord) -> Result<Arc<dyn Fs>> {
        let fs = Arc::new(DiskFs::new());
        let Some(first) = owners::first_valid_uid(self.config) else { return Ok(fs) };
        let identity =
            owners::identity_in(&record.extra, first, nix::unistd::geteuid().as_raw())?.map(Arc::new);
        Ok(Arc::new(IdentityFs::new(fs, move || Ok(identity.clone()))))
    }

    /// Goes on after a message that cannot be read, and returns the first such error.
    fn read_store(&mut self, reader: &StoreReader<'_>, file: &PreparedFile, label: &str) -> Result<()> {
        let messages = reader.list()?;
        let mut prepared = file.read();
        let mut failure = Ok(());
        let mut saved_at = time::now();
        let mut shown_at = saved_at;

        for (done, message) in (1..).zip(&messages) {
            match reader.measure(message, &mut prepared) {
                Ok(read) => self.count(read),
                // The other server has just moved or expunged it.
                Err(error) if error.is_not_found() => {}
                Err(error) => failure = failure.and(Err(error)),
            }

            let now = time::now();
            if now >= shown_at + SHOW_EVERY {
                let total = Some(messages.len() as u64);
                self.display
                    .show(&Progress { done, total, unit: "messages".into(), label: label.into() }, now);
                shown_at = now;
            }
            if now >= saved_at + SAVE_EVERY {
                file.write(&prepared)?;
                saved_at = now;
            }
        }

        if !prepared.is_empty() {
            file.write(&prepared)?;
        }
        failure.context("a message cannot be read")
    }

    /// Counts a message, and keeps to the rate.
    fn count(&mut self, read_bytes: Option<u64>) {
        self.totals.messages += 1;
        let Some(bytes) = read_bytes else { return };
        self.totals.read_messages += 1;
        self.totals.read_bytes += bytes;
        self.pace.spend(bytes.max(MESSAGE_BYTES_MIN));
    }
}

/// If users share a home, each has its journal in its store.
fn is_served(fs: &dyn Fs, place: &AccountLocation, at: &Location) -> bool {
    [&place.home, &at.root].into_iter().any(|home| fs.exists(&Home::journal_in(home)).unwrap_or(false))
}
