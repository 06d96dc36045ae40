//! The loop over a command's users. Each user's step runs on the owner of the account, and its output is printed
//! at once.
//!
//! Invariants:
//! - A failure for one user does not stop the others. The command exits with the first failure.
//! - The JSON output of all steps is one value.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use auth::UserRecord;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use model::user::account_id;
use parking_lot::Mutex;
use rpc::admin::{Call, Event, ForwardContext, Replies};
use serde_json::{Value, json};

use super::exit::Exit;
use super::forward::next_event;
use super::json_merge::{JsonMerger, object_entry};
use super::output::{Context, Output};
use super::select_users::SelectedUsers;
use super::total::Tally;
use crate::admin::routing::CommandPlacement;
use crate::admin::users::OpenAccount;
use crate::admin::{AccountOperation, AdminError, ErrorKind, relocation, routing};

/// How the output of the steps is combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputShape {
    /// One step's output follows the other's.
    Plain,
    /// A JSON array.
    List,
    /// A JSON object with an entry for each user whose step succeeds. If several nodes take part, errors get one too.
    Map,
    /// A JSON object with each user's reply or error.
    MapWithErrors,
}

/// The output that all steps of a command share.
pub(crate) struct MergedOutput {
    out: Output,
    shape: OutputShape,
    merger: Mutex<JsonMerger>,
    /// How often a step has printed something. Output from before a forwarded step counts once.
    prints: AtomicUsize,
}

impl MergedOutput {
    pub(crate) fn new(context: &Context, shape: OutputShape) -> Self {
        let merger =
            if shape == OutputShape::List { JsonMerger::new('[', ']') } else { JsonMerger::new('{', '}') };
        let has_printed = context.forwarded().is_some_and(|forwarded| forwarded.continued);
        Self {
            out: context.out.clone(),
            shape,
            merger: merger.into(),
            prints: usize::from(has_printed).into(),
        }
    }

    /// Whether any step has printed something, on any node.
    pub(crate) fn has_printed(&self) -> bool {
        self.prints() > 0
    }

    fn prints(&self) -> usize {
        self.prints.load(Ordering::Relaxed)
    }

    pub(crate) async fn print(&self, text: impl Into<Bytes>) -> Result<(), AdminError> {
        let text = text.into();
        self.prints.fetch_add(usize::from(!text.is_empty()), Ordering::Relaxed);
        self.out.print(text).await
    }

    /// Prints an entry of the JSON array or object, on a new line.
    pub(crate) async fn entry(&self, entry: &str) -> Result<(), AdminError> {
        self.print(self.format_entry(entry)).await
    }

    /// The text that [`Self::entry`] prints. The caller must print it before any other.
    pub(crate) fn format_entry(&self, entry: &str) -> String {
        self.merger.lock().entry(entry)
    }

    /// Passes on the output of a step that runs on `node`.
    async fn relay(&self, context: &Context, node: u8, mut replies: Replies) -> Result<Exit, AdminError> {
        loop {
            match next_event(context, node, &mut replies).await? {
                Event::Stdout(bytes) if self.shape == OutputShape::Plain => self.print(bytes).await?,
                Event::Stdout(bytes) => {
                    let entries = self.merger.lock().push(&bytes);
                    self.print(entries).await?;
                }
                event @ Event::Stderr(_) => self.out.relay(event).await?,
                Event::Progress(copied) if copied.unit == relocation::PROGRESS_UNIT => {
                    self.out.relay(Event::Progress(copied)).await?
                }
                // The loop over users reports its own progress, except for a copy.
                Event::Progress(_) => {}
                Event::Finished(code) => return Exit::from_code(code),
            }
        }
    }
}

/// A command's work for one user.
type Step<'s, 'f, T> = &'s (dyn Fn(UserRecord) -> BoxFuture<'f, Result<T, AdminError>> + Sync);

/// Runs `step` for each user whose account is here, and forwards the command for the others. Reports progress if
/// there is a `label`, or if other nodes take part.
pub(crate) async fn for_each_user(
    context: &Context,
    chosen: SelectedUsers,
    output: &MergedOutput,
    label: Option<&str>,
    step: Step<'_, '_, Exit>,
) -> Result<Exit, AdminError> {
    // Any other command has already been taken to its owner.
    let forwards = chosen.many && context.forwarded().is_none();
    let is_spread = forwards && !chosen.are_local(context);
    let label = if is_spread { Some("all users") } else { label };
    let SelectedUsers { users, many, mut failure, total, .. } = chosen;
    let user_count = users.len() as u64;

    let mut exit = Exit::Ok;
    let mut tally = Tally::default();
    let mut visited = HashSet::new();
    for (done, selected) in (1..).zip(users) {
        let user = selected.name().to_string();
        let prints_before = output.prints();
        let ended = match selected.find(context).await {
            Ok(None) => Ok(None),
            // The user database also lists aliases.
            Ok(Some(record)) if !visited.insert(record.account.clone()) => Ok(None),
            Ok(Some(record)) if forwards => step_at_owner(context, record, output, step).await.map(Some),
            Ok(Some(record)) => step(record).await.map(Some),
            Err(error) => Err(error),
        };

        match ended {
            Ok(None) => {}
            // Another node rejects the arguments, and would do so for each of its users.
            Ok(Some(usage @ Exit::Error(ErrorKind::Usage))) => {
                exit = usage;
                break;
            }
            Ok(Some(ended)) => {
                exit = exit.and(ended);
                if output.prints() > prints_before {
                    tally.listed += 1;
                } else if ended == Exit::Ok {
                    tally.unlisted += 1;
                } else {
                    tally.failed += 1;
                }
            }
            Err(error) if !many => return Err(error),
            Err(error) => {
                tally.failed += 1;
                let error = error.for_user(&user);
                context.warn(&error).await?;
                if output.shape == OutputShape::MapWithErrors
                    || (is_spread && output.shape == OutputShape::Map)
                {
                    let entry = output.merger.lock().error_entry(&user, &error);
                    output.print(entry.unwrap_or_default()).await?;
                }
                exit = exit.and(Exit::Error(error.kind));
            }
        }

        if many && let Some(label) = label {
            context.progress(done, user_count, "accounts", label).await?;
        }
    }

    if output.shape != OutputShape::Plain {
        let end = output.merger.lock().end();
        output.print(end).await?;
    }
    if let Some(total) = total
        && forwards
        && !context.json
        && exit != Exit::Error(ErrorKind::Usage)
    {
        output.print(total.line(&tally)).await?;
    }

    if visited.is_empty() && exit == Exit::Ok {
        failure.get_or_insert_with(|| {
            AdminError::new(ErrorKind::NoUser, "a lookup finds none of the listed users")
        });
    }
    if let Some(failure) = failure {
        context.warn(&failure).await?;
        exit = exit.and(Exit::Error(failure.kind));
    }
    Ok(exit)
}

async fn step_at_owner(
    context: &Context,
    record: UserRecord,
    output: &MergedOutput,
    step: Step<'_, '_, Exit>,
) -> Result<Exit, AdminError> {
    if routing::is_local(&context.running, &record).await {
        return step(record).await;
    }

    // The owner knows no id of an unused account, so the id is sent only if the name does not lead to the account.
    let found = context.running.services.auth.lookup_or_removed(record.user.as_str()).await;
    let user = match found {
        Ok(Some(found)) if found.account == record.account => record.user.to_string(),
        Ok(_) | Err(_) => account_id(&record.account).to_string(),
    };
    let forwarded = ForwardContext { user: Some(user), continued: output.has_printed() };
    let call = Call { arguments: context.words.clone(), forwarded: Some(forwarded) };

    match routing::begin(&context.running, &record, &call).await? {
        CommandPlacement::Local => step(record).await,
        CommandPlacement::At(node, started) => {
            let ended = output.relay(context, node, started.run(None)).await;
            output.merger.lock().end_step();
            ended
        }
    }
}

/// A command's output and exit code for one user.
pub(crate) struct UserOutcome {
    pub(crate) text: String,
    pub(crate) value: Value,
    pub(crate) exit: Exit,
}

/// Prints one outcome for each user. `step` returns `None` to skip a user.
pub(crate) async fn report_each_user(
    context: &Context,
    chosen: SelectedUsers,
    label: Option<&str>,
    step: Step<'_, '_, Option<UserOutcome>>,
) -> Result<Exit, AdminError> {
    let is_map = context.json && chosen.many;
    let output =
        &MergedOutput::new(context, if is_map { OutputShape::MapWithErrors } else { OutputShape::Plain });

    let print = |record: UserRecord| {
        async move {
            let user = record.user.to_string();
            let Some(UserOutcome { text, value, exit }) = step(record).await? else {
                return if is_map { Ok(Exit::Ok) } else { context.respond("", json!({})).await };
            };

            if is_map {
                output.entry(&object_entry(&user, &value)).await?;
            } else if context.json {
                context.out.value(&value).await?;
            } else {
                output.print(text).await?;
            }
            Ok(exit)
        }
        .boxed()
    };
    for_each_user(context, chosen, output, label, &print).await
}

/// Runs an operation for each user, and prints its reply as JSON or as the lines of `text`.
pub(crate) async fn run_for_each<O: AccountOperation>(
    context: &Context,
    chosen: SelectedUsers,
    operation: &O,
    text: impl Fn(&O::Reply) -> String + Sync,
) -> Result<Exit, AdminError> {
    print_lines(context, chosen, &|record| {
        let text = &text;
        async move {
            let reply = operation.run(context, &record.into()).await?;
            Ok(UserOutput { text: text(&reply), value: json!(reply) })
        }
        .boxed()
    })
    .await
}

/// Like [`run_for_each`], for a command that works on the open account itself.
pub(crate) async fn for_each_account<'a>(
    context: &Context,
    chosen: SelectedUsers,
    step: impl Fn(OpenAccount) -> BoxFuture<'a, Result<UserOutput, AdminError>> + Sync,
) -> Result<Exit, AdminError> {
    let step = &step;
    print_lines(context, chosen, &|record| async move { step(context.open(&record).await?).await }.boxed())
        .await
}

/// A command's output for one user.
pub(crate) struct UserOutput {
    /// If several users were selected, each line is printed after the user's name.
    pub(crate) text: String,
    pub(crate) value: Value,
}

/// Like [`run_for_each`], for a command that also shapes the JSON.
pub(crate) async fn print_lines(
    context: &Context,
    chosen: SelectedUsers,
    step: Step<'_, '_, UserOutput>,
) -> Result<Exit, AdminError> {
    let many = chosen.many;
    let with_name = |record: UserRecord| {
        async move {
            let name = if many { format!("{} ", record.user) } else { String::new() };
            let UserOutput { text, value } = step(record).await?;
            let text = text.lines().map(|line| format!("{name}{line}\n")).collect();
            Ok(Some(UserOutcome { text, value, exit: Exit::Ok }))
        }
        .boxed()
    };
    report_each_user(context, chosen, None, &with_name).await
}
