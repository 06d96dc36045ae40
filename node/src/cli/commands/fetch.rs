//! `roost fetch` prints fields of the messages that match a query.
//!
//! The default format prints one `field: value` per line. A multi-line value starts on the line after
//! `field:`, and a line with a form feed separates messages. This format streams message data in chunks, so
//! message size does not matter.

use std::sync::Arc;

use account::snapshot::uidl::UidlFormat;
use clap::{Args, ValueEnum};
use futures::FutureExt as _;
use parking_lot::Mutex;
use serde_json::json;

use crate::admin::AdminError;
use crate::admin::query::ParsedQuery;
use crate::admin::search::{MailboxMatches, SearchedMailboxes, current_mailboxes, expunged, search};
use crate::admin::users::OpenAccount;
use crate::cli::exit::Exit;
use crate::cli::fields::{self, FetchFieldValue, FetchSource, Field};
use crate::cli::output::{BlockingOutput, Context};
use crate::cli::per_user::{MergedOutput, OutputShape, for_each_user};
use crate::cli::select_users::{UserPosition, UserSelector, resolve_users};
use crate::cli::target::CommandTarget;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

const UNSENT_BYTES_MAX: usize = 64 << 10;

/// Print fields of messages
#[derive(Debug, Args)]
#[command(override_usage = "roost fetch [OPTIONS] <USER> <FIELDS> <QUERY>...\n       \
                            roost fetch [OPTIONS] -A <FIELDS> <QUERY>...")]
pub(crate) struct FetchArgs {
    #[command(flatten)]
    whom: UserSelector,
    /// Output format; pager prints one line per field, the others one line per message
    #[arg(short = 'f', long, value_enum, default_value = "pager")]
    format: Layout,
    /// Fetch expunged messages that `roost undelete` can restore, under their former UIDs
    #[arg(long)]
    expunged: bool,
    /// The user, fields such as 'uid flags hdr.subject text', then IMAP search keys and MAILBOX NAME
    #[arg(value_names = ["USER", "FIELDS", "QUERY"], num_args = 1.., required = true)]
    words: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Layout {
    Pager,
    /// `field=value field=value`
    Flow,
    /// Tab-separated values with a header line
    Tab,
    Json,
}

impl FetchArgs {
    pub(crate) fn target(&self) -> CommandTarget<'_> {
        CommandTarget::Chosen { selector: &self.whom, words: &self.words, place: UserPosition::First }
    }
}

pub(crate) async fn run(context: &Context, args: &FetchArgs) -> Result<Exit, AdminError> {
    let chosen = resolve_users(context, &args.whom, &args.words, UserPosition::First).await?;
    let Some((names, query)) = chosen.rest.split_first() else {
        return Err(AdminError::usage("specify FIELDS, such as 'uid flags hdr.subject'"));
    };
    let mut wanted = fields::parse(names)?;
    if chosen.many && !wanted.iter().any(|(_, field)| *field == Field::User) {
        wanted.insert(0, ("user".into(), Field::User));
    }
    let typed = ParsedQuery::parse(query, time::unix_s())?;

    let layout = if context.json { Layout::Json } else { args.format };
    let uidl = Arc::new(UidlFormat::read(&context.running.config.quirks.pop3_uidl_format));
    let shape = if layout == Layout::Json { OutputShape::List } else { OutputShape::Plain };
    let merged = MergedOutput::new(context, shape);
    let unsent = Mutex::default();
    let printer = Arc::new(Printer { out: context.blocking(), merged, unsent, layout, fields: wanted, uidl });

    let step = |record| {
        let typed = typed.clone();
        let printer = Arc::clone(&printer);
        async move {
            let one = context.open(&record).await?;
            let mailboxes =
                if args.expunged { expunged(context, &one).await? } else { current_mailboxes(&one)? };
            let task = move || {
                let fetched = fetch(&one, &mailboxes, &typed, &printer);
                printer.flush().and(fetched)
            };
            context.running.services.threads.run(Whose::Node, IoClass::Command, task).await?
        }
        .boxed()
    };
    for_each_user(context, chosen, &printer.merged, None, &step).await
}

/// Prints one user's matching messages. A message whose fields cannot be read is reported and skipped.
fn fetch(
    one: &OpenAccount,
    mailboxes: &SearchedMailboxes,
    typed: &ParsedQuery,
    printer: &Printer,
) -> Result<Exit, AdminError> {
    let reader = one.reader()?;

    let mut exit = Exit::Ok;
    for MailboxMatches { name, view, messages } in search(one, mailboxes, &reader, typed)? {
        let first_uids = one.snapshot()?.metadata.first_uids(view.id);
        for message in &messages {
            let mut source = FetchSource {
                user: one.name(),
                name: &name,
                view: &view,
                message,
                reader: &reader,
                uidl: &printer.uidl,
                first_uids: &first_uids,
                body: None,
            };

            let values =
                printer.fields.iter().map(|(_, field)| source.value(field)).collect::<Result<Vec<_>, _>>();
            match values {
                Ok(values) => printer.message(&mut source, &values)?,
                Err(failure) => {
                    printer.out.warn(&failure)?;
                    exit = exit.and(Exit::Error(failure.kind));
                }
            }
        }
    }
    Ok(exit)
}

struct Printer {
    out: BlockingOutput,
    merged: MergedOutput,
    /// Sending wakes other threads, so it is done in large pieces.
    unsent: Mutex<Vec<u8>>,
    layout: Layout,
    fields: Vec<(String, Field)>,
    /// The configured POP3 UIDL format.
    uidl: Arc<UidlFormat>,
}

impl Printer {
    fn print(&self, text: impl AsRef<[u8]>) -> Result<(), AdminError> {
        let mut unsent = self.unsent.lock();
        unsent.extend_from_slice(text.as_ref());
        let is_full = unsent.len() >= UNSENT_BYTES_MAX;
        drop(unsent);
        if is_full { self.flush() } else { Ok(()) }
    }

    fn flush(&self) -> Result<(), AdminError> {
        let text = std::mem::take(&mut *self.unsent.lock());
        self.out.wait(self.merged.print(text))
    }

    fn has_printed(&self) -> bool {
        self.merged.has_printed() || !self.unsent.lock().is_empty()
    }

    fn message(&self, source: &mut FetchSource<'_>, values: &[FetchFieldValue]) -> Result<(), AdminError> {
        match self.layout {
            Layout::Pager => self.pager(source, values)?,
            Layout::Flow => {
                let pairs = self.fields.iter().zip(values);
                let pairs = pairs.map(|((name, _), value)| Ok(title(name, "=") + &one_line(source, value)?));
                let line = pairs.collect::<Result<Vec<_>, AdminError>>()?.join(" ");
                self.print(format!("{line}\n"))?;
            }
            Layout::Tab => {
                if !self.has_printed() {
                    let names: Vec<_> = self.fields.iter().map(|(name, _)| name.as_str()).collect();
                    self.print(format!("{}\n", names.join("\t")))?;
                }
                let cells = values.iter().map(|value| one_line(source, value));
                self.print(format!("{}\n", cells.collect::<Result<Vec<_>, _>>()?.join("\t")))?;
            }
            Layout::Json => {
                let mut object = serde_json::Map::new();
                for ((name, _), value) in self.fields.iter().zip(values) {
                    let value = match value {
                        FetchFieldValue::Number(number) => json!(number),
                        FetchFieldValue::List(list) => json!(list),
                        FetchFieldValue::Text(text) => json!(text),
                        FetchFieldValue::Octets { .. } => {
                            json!(String::from_utf8_lossy(&read_all(source, value)?))
                        }
                        FetchFieldValue::Missing => serde_json::Value::Null,
                    };
                    object.insert(name.clone(), value);
                }

                self.print(self.merged.format_entry(&format!("  {}", serde_json::Value::Object(object))))?;
            }
        }
        Ok(())
    }

    fn pager(&self, source: &mut FetchSource<'_>, values: &[FetchFieldValue]) -> Result<(), AdminError> {
        if self.has_printed() {
            self.print("\u{c}\n")?;
        }
        for ((name, _), value) in self.fields.iter().zip(values) {
            if let FetchFieldValue::Octets { offset, length } = value {
                self.print(format!("{name}:\n"))?;
                self.octets(source, *offset, *length)?;
            } else {
                self.print(format!("{}{}\n", title(name, ": "), one_line(source, value)?))?;
            }
        }
        Ok(())
    }

    /// Streams a byte range unchanged, and adds a final newline if it has none.
    fn octets(&self, source: &mut FetchSource<'_>, mut offset: u64, mut left: u64) -> Result<(), AdminError> {
        let mut last = b'\n';
        while left > 0 {
            let octets = source.read(offset, left)?;
            let Some(end) = octets.last() else { break };
            last = *end;
            offset += octets.len() as u64;
            left -= octets.len() as u64;
            self.print(octets)?;
        }
        if last != b'\n' {
            self.print("\n")?;
        }
        Ok(())
    }
}

/// Formats a value on one line. Control characters are escaped as in JSON, and no quotes are added.
fn one_line(source: &mut FetchSource<'_>, value: &FetchFieldValue) -> Result<String, AdminError> {
    let text = match value {
        FetchFieldValue::Text(text) => text.clone(),
        FetchFieldValue::Number(number) => number.to_string(),
        FetchFieldValue::List(list) => list.join(" "),
        FetchFieldValue::Octets { .. } => String::from_utf8_lossy(&read_all(source, value)?).into_owned(),
        FetchFieldValue::Missing => String::new(),
    };
    let escape = |character: char| match character {
        '\n' => "\\n".to_owned(),
        '\r' => "\\r".to_owned(),
        '\t' => "\\t".to_owned(),
        character if character.is_control() => format!("\\u{:04x}", u32::from(character)),
        character => character.to_string(),
    };
    Ok(text.chars().map(escape).collect())
}

/// Reads a whole byte range into memory, for the formats that cannot stream.
fn read_all(source: &mut FetchSource<'_>, value: &FetchFieldValue) -> Result<Vec<u8>, AdminError> {
    let mut octets = Vec::new();
    if let FetchFieldValue::Octets { offset, length } = value {
        while (octets.len() as u64) < *length {
            let more = source.read(offset + octets.len() as u64, length - octets.len() as u64)?;
            if more.is_empty() {
                break;
            }
            octets.extend_from_slice(&more);
        }
    }
    Ok(octets)
}

/// doveadm prints the user of `-A` without a title.
fn title(name: &str, separator: &str) -> String {
    if name == "Username" { String::new() } else { format!("{name}{separator}") }
}
