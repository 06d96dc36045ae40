//! `roost journal show` prints an account's journal records.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use journal::{Entry, JournalItem, JournalListing};
use model::user::account_id;
use model::{AccountId, Epoch};
use nfs_compat::Fs;
use serde_json::{Value, json};
use store::paths::Home;

use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::Exit;
use crate::cli::op_format;
use crate::cli::output::{BlockingOutput, Context};
use crate::cli::target::CommandTarget;
use crate::time::format;
use crate::volume::io_pool::{IoClass, Whose};

/// Lines buffered per write.
const LINES_PER_WRITE: usize = 200;

#[derive(Debug, Subcommand)]
pub(crate) enum JournalCommand {
    /// Print an account's journal records, oldest first: EPOCH/SEQ, time and operation
    Show(ShowArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[arg(value_name = "USER")]
    user: String,
    /// Start at this epoch and sequence number, such as 7/120
    #[arg(long, value_name = "EPOCH/SEQ", value_parser = StartPosition::parse)]
    from: Option<StartPosition>,
}

/// The journal position given with `--from`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StartPosition {
    /// `None` means the current incarnation.
    incarnation: Option<u32>,
    counter: u32,
    lsn: u64,
}

impl StartPosition {
    /// Parses `7/120`, `1.7/120` or `0000000100000007/120`.
    fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?}: write EPOCH/SEQ as it is printed, such as 7/120 or 1.7/120");
        let (epoch, lsn) = text.split_once('/').ok_or_else(wrong)?;
        let lsn = lsn.parse().map_err(|_| wrong())?;
        if let Some(epoch) = Epoch::parse_hex(epoch) {
            let (incarnation, counter) = split_epoch(epoch);
            return Ok(Self { incarnation: Some(incarnation), counter, lsn });
        }
        let (incarnation, counter) = match epoch.split_once('.') {
            Some((incarnation, counter)) => (Some(incarnation.parse().map_err(|_| wrong())?), counter),
            None => (None, epoch),
        };
        Ok(Self { incarnation, counter: counter.parse().map_err(|_| wrong())?, lsn })
    }
}

fn split_epoch(epoch: Epoch) -> (u32, u32) {
    (epoch.incarnation(), (epoch.get() & u64::from(u32::MAX)) as u32)
}

impl JournalCommand {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        let Self::Show(args) = self;
        CommandTarget::User(&args.user)
    }
}

pub(crate) async fn show(context: &Context, args: &ShowArgs) -> Result<Exit, AdminError> {
    let record = context.find_user(&args.user).await?;
    let running = &context.running;
    let home = running.services.homes.home(&record);
    let home = home.map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))?;
    let from = args.from.map(|from| {
        let incarnation = from.incarnation.unwrap_or_else(|| running.locking.incarnation());
        (Epoch::new(incarnation, from.counter), from.lsn)
    });
    let fs = running.services.fs_of(&record);
    let account = account_id(&record.account);
    let out = context.blocking();
    let json = context.json;
    running
        .services
        .threads
        .run(Whose::Node, IoClass::Command, move || print(&*fs, home, account, from, &out, json))
        .await?
}

fn print(
    fs: &dyn Fs,
    home: PathBuf,
    account: AccountId,
    from: Option<(Epoch, u64)>,
    out: &BlockingOutput,
    json: bool,
) -> Result<Exit, AdminError> {
    let directory = Home::recognise(fs, &home)?.journal();
    let damaged = |error: journal::ReadError| AdminError::new(ErrorKind::Data, error.to_string());
    let show = match JournalListing::new(fs, &directory, account) {
        // An account that was never used has no journal.
        Err(_) if !fs.exists(&directory)? => None,
        show => Some(show.map_err(damaged)?),
    };

    let mut exit = Exit::Ok;
    let mut text = String::new();
    let mut lines = 0;
    let mut separator = "[";
    for shown in show.into_iter().flatten() {
        let shown = shown.map_err(damaged)?;
        let position = match &shown {
            JournalItem::Record(entry) => Some((entry.segment.epoch, entry.lsn)),
            JournalItem::Torn(_) | JournalItem::Orphan(_) => None,
            JournalItem::Corrupt { .. } => {
                exit = Exit::Error(ErrorKind::Data);
                None
            }
        };
        if position.zip(from).is_some_and(|(position, from)| position < from) {
            continue;
        }

        if json {
            text.push_str(&format!("{separator}\n  {}", value(&shown)));
            separator = ",";
        } else {
            text.push_str(&line(&shown));
        }
        lines += 1;
        if lines % LINES_PER_WRITE == 0 {
            out.print(std::mem::take(&mut text))?;
        }
    }

    if json {
        text.push_str(if separator == "[" { "[]\n" } else { "\n]\n" });
    }
    out.print(text)?;
    Ok(exit)
}

fn line(shown: &JournalItem) -> String {
    match shown {
        JournalItem::Record(entry) => {
            let (name, fields) = op_format::describe(&entry.record.op);
            let time = format_time(entry);
            let fields: String = fields.iter().map(|(key, value)| format!(" {key}={value}")).collect();
            format!("{} {time} {name}{fields}\n", position(entry))
        }
        JournalItem::Torn(torn) => {
            format!(
                "-- {} at {}: {} bytes that were never synced, or are being written\n",
                torn.segment, torn.offset, torn.bytes
            )
        }
        JournalItem::Corrupt { segment, offset } => {
            format!("-- {segment} at {offset}: synced bytes that cannot be read\n")
        }
        JournalItem::Orphan(orphan) => {
            format!(
                "-- {}: a segment that nobody continues from, with {}\n",
                orphan.name,
                model::count::counted(orphan.records, "record")
            )
        }
    }
}

fn value(shown: &JournalItem) -> Value {
    match shown {
        JournalItem::Record(entry) => {
            let (name, fields) = op_format::describe(&entry.record.op);
            let fields: serde_json::Map<_, _> =
                fields.into_iter().map(|(key, value)| (key.to_owned(), Value::String(value))).collect();
            let (incarnation, counter) = split_epoch(entry.segment.epoch);
            json!({
                "position": position(entry), "incarnation": incarnation, "epoch": counter, "seq": entry.lsn,
                "segment": entry.segment.to_string(), "offset": entry.offset, "time": format_time(entry),
                "stamp": entry.record.stamp.get(), "modseq": entry.record.modseq.0, "op": name, "fields": fields,
            })
        }
        JournalItem::Torn(torn) => {
            json!({ "torn": torn.segment.to_string(), "offset": torn.offset, "bytes": torn.bytes })
        }
        JournalItem::Corrupt { segment, offset } => {
            json!({ "garbled": segment.to_string(), "offset": offset })
        }
        JournalItem::Orphan(orphan) => {
            json!({ "orphan": orphan.name.to_string(), "records": orphan.records })
        }
    }
}

fn position(entry: &Entry) -> String {
    let (incarnation, counter) = split_epoch(entry.segment.epoch);
    format!("{incarnation}.{counter}/{}", entry.lsn)
}

fn format_time(entry: &Entry) -> String {
    format::text(i64::try_from(entry.record.stamp.unix_ms() / 1000).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_read_as_it_is_printed() {
        let from = StartPosition { incarnation: Some(1), counter: 7, lsn: 120 };
        assert_eq!(StartPosition::parse("1.7/120"), Ok(from));
        assert_eq!(StartPosition::parse("0000000100000007/120"), Ok(from));
        assert_eq!(StartPosition::parse("7/120"), Ok(StartPosition { incarnation: None, ..from }));
        for bad in ["", "7", "7/", "/1", "a/1", "1.2.3/4", "-1/2"] {
            assert!(StartPosition::parse(bad).is_err(), "{bad}");
        }
    }
}
