//! `roost backup extract` writes a backup as a plain Maildir. It reads only the configuration, its keys and `backup.to`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use account::MessageView;
use auth::UserName;
use backup::{Bodies, BodyId, Repository};
use clap::Args;
use config::Config;
use model::{MailboxId, MailboxName};
use nfs_compat::DiskFs;
use rpc::admin::Progress;
use serde_json::json;
use store::body::Body;
use store::dovecot::Guids;
use store::dovecot::release::ReleaseFormat;
use store::format::maildir::NameEscape;
use store::read_only::ReadOnlyFile;

use crate::accounts::homes::other_server::export::{
    Destination, ReleaseBodies, ReleasedBody, write_contents,
};
use crate::admin::moment::Moment;
use crate::admin::restore::selection::Selector;
use crate::admin::restore::{RestoreOptions, report, source};
use crate::admin::{AdminError, ErrorKind};
use crate::cli::Globals;
use crate::cli::commands::release;
use crate::cli::exit::{Exit, print_line};
use crate::cli::progress::ProgressDisplay;
use crate::server::{load_config, options};
use crate::time;

/// Write a backup as a plain Maildir, without a running node
///
/// The Maildir is neither compressed nor encrypted, and has the UIDs, flags and keywords in Dovecot's formats. If the
/// backup is damaged, all that is sound is written, the rest is listed, and the command exits with 65.
#[derive(Debug, Args)]
pub(crate) struct ExtractArgs {
    user: String,
    /// A new or empty directory
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Use the newest backup that is not later: a time, a date, or an age such as 2d
    #[arg(long, value_name = "TIME")]
    at: Option<Moment>,
    /// Use the deleted account that had the name, although the name has had another since
    #[arg(long)]
    deleted: bool,
}

pub(crate) fn run(args: &ExtractArgs, globals: &Globals) -> Result<Exit, AdminError> {
    let config = load_config(&globals.config_file())
        .map_err(|errors| AdminError::new(ErrorKind::Config, errors.join("\n")))?;
    let repository = open(&config)?;

    let name = UserName::parse(&args.user, config.auth.default_realm.as_deref())
        .map_err(|_| AdminError::no_user(&args.user))?;
    let options = RestoreOptions { at: args.at, deleted: args.deleted, ..RestoreOptions::default() };
    let selector = Selector::read(repository.clone(), Vec::new(), &options)?;
    let account = selector.select(selector.entry_of(&name, None)?)?.backup;
    let mut problems = selector.problems;
    let backup = source::choose(&repository, account, options.at_us(), &mut problems)?;

    let snapshot = account::inspect::saved::snapshot(&backup.state);
    let mut bodies =
        BackupBodies { stored: repository.bodies(account)?, display: ProgressDisplay::default() };
    let root = std::path::absolute(&args.to)?;
    let destination = Destination { root: root.clone(), to: ReleaseFormat::Maildir, layout: None };
    let begun = destination.begin(Arc::new(DiskFs::new()), &snapshot, NameEscape::default())?;

    let incomplete = |error: AdminError| {
        AdminError::new(error.kind, format!("{error}; {} is incomplete: remove it", root.display()))
    };
    let guids = Guids::parse(&backup.guids);
    let written = write_contents(begun, &snapshot, &guids, &mut bodies).map_err(incomplete)?;
    bodies.display.clear();
    problems.extend(written.lost.iter().map(|which| format!("{which}: the backup has no sound copy")));

    let time_us = backup.summary.id.time_us;
    let mut summary = release::describe(&snapshot, &written, release::Format::Maildir, &root);
    if globals.json {
        summary.value["backup_us"] = json!(time_us);
        summary.value["problems"] = json!(problems);
        print_line(format_args!("{:#}", summary.value));
    } else {
        print_line(format_args!(
            "{name}: the backup of {}\n{}",
            report::time_text(time_us),
            summary.text.trim_end()
        ));
    }

    if !problems.is_empty() {
        return Err(AdminError::new(
            ErrorKind::Data,
            format!("the backup is damaged:\n{}", problems.join("\n")),
        ));
    }
    Ok(Exit::Ok)
}

fn open(config: &Config) -> Result<Repository, AdminError> {
    options::backup::open_repository(config).map_err(|error| match error.downcast::<backup::Error>() {
        Ok(error) => error.into(),
        Err(error) => AdminError::new(ErrorKind::Config, format!("{error:#}")),
    })
}

struct BackupBodies {
    stored: Bodies,
    display: ProgressDisplay,
}

impl ReleaseBodies for BackupBodies {
    type Error = AdminError;

    fn open(
        &mut self,
        _: &MailboxName,
        _: MailboxId,
        message: &MessageView,
    ) -> Result<ReleasedBody, AdminError> {
        let octets = match self.stored.read(BodyId { content: message.content.id(), size: message.size }) {
            Err(error) if error.is_damage() => return Ok(ReleasedBody::Lost),
            octets => octets?,
        };

        let file = ReadOnlyFile::new(Path::new("the backup"), message.size, move |buffer, offset| {
            let rest =
                usize::try_from(offset).ok().and_then(|offset| octets.get(offset..)).unwrap_or_default();
            let count = rest.len().min(buffer.len());
            buffer[..count].copy_from_slice(&rest[..count]);
            Ok(count)
        });
        Ok(ReleasedBody::Found(Box::new(Body::new(Box::new(file), false))))
    }

    fn progress(&mut self, done: u64, total: u64) -> Result<(), AdminError> {
        let progress =
            Progress { done, total: Some(total), unit: "messages".into(), label: "extract".into() };
        self.display.show(&progress, time::now());
        Ok(())
    }
}
