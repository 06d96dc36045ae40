//! The form in which an operation travels to another process: the arguments of its command, answered by JSON and
//! an exit code. Adjacent releases use the same form, and the receiver runs it like any other command.
//!
//! A field `dry_run` becomes the option `--dry-run`, unless it is one of the operation's operands. `None` and `false`
//! are left out, and a list repeats.
//!
//! Invariant: a field's value is always one value of the command. It never becomes an option.

use std::collections::BTreeMap;

use rpc::admin::{Event, Replies};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::users::is_pattern;
use super::{AccountOperation, AdminError, ErrorKind, SiteOperation};

/// Maximum size of one node's reply. It must hold the session list of a busy node.
const REPLY_BYTES_MAX: usize = 64 << 20;
const ERROR_PREFIX: &str = "roost: ";

pub fn for_site<O: SiteOperation>(operation: &O) -> Vec<String> {
    encode(O::COMMAND, O::OPERANDS, json!(operation))
}

/// Fails if the receiver would take the name for a pattern.
pub fn for_user<O: AccountOperation>(operation: &O, user: &str) -> Result<Vec<String>, AdminError> {
    if is_pattern(user) && !O::OPERANDS.contains(&"user") {
        return Err(AdminError::no_user(user));
    }
    Ok(encode(O::COMMAND, O::OPERANDS, with_user(operation, user)))
}

/// For a command with the option `--user`, which takes a name or a pattern.
pub fn for_users<O: AccountOperation>(operation: &O, users: &str) -> Vec<String> {
    let operands: Vec<&str> = O::OPERANDS.iter().copied().filter(|name| *name != "user").collect();
    encode(O::COMMAND, &operands, with_user(operation, users))
}

/// Makes encoded arguments ask for the text output instead of JSON.
pub fn with_text_reply(mut arguments: Vec<String>) -> Vec<String> {
    arguments.split_off(1)
}

fn with_user(operation: &impl Serialize, user: &str) -> Value {
    let mut fields = json!(operation);
    fields["user"] = user.into();
    fields
}

fn encode(command: &str, operands: &[&str], fields: Value) -> Vec<String> {
    let mut arguments = vec!["--json".to_owned()];
    arguments.extend(command.split(' ').map(str::to_owned));

    for (name, value) in fields.as_object().into_iter().flatten() {
        if operands.contains(&name.as_str()) {
            continue;
        }
        let option = format!("--{}", name.replace('_', "-"));
        if *value == true {
            arguments.push(option);
        } else {
            arguments.extend(words(value).iter().map(|word| format!("{option}={word}")));
        }
    }

    arguments.push("--".to_owned());
    arguments.extend(operands.iter().flat_map(|name| words(&fields[name])));
    arguments
}

fn words(value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(_) => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(words).collect(),
        Value::Number(_) | Value::Object(_) => vec![value.to_string()],
    }
}

/// An error or a warning, as a command sends it.
pub fn error_line(message: impl std::fmt::Display) -> String {
    format!("{ERROR_PREFIX}{message}\n")
}

/// Collects the output of a command on another node. Fails with that command's error if it gave no reply.
pub async fn collect(replies: Replies) -> Result<Vec<u8>, AdminError> {
    Ok(collect_with_warnings(replies).await?.output)
}

/// What a command on another node has written.
pub(super) struct Collected {
    pub(super) output: Vec<u8>,
    pub(super) warnings: Vec<String>,
}

pub(super) async fn collect_with_warnings(mut replies: Replies) -> Result<Collected, AdminError> {
    let mut output = Vec::new();
    let mut errors = String::new();
    loop {
        match replies.next().await.map_err(AdminError::try_again)? {
            Some(Event::Stdout(bytes)) => output.extend_from_slice(&bytes),
            Some(Event::Stderr(bytes)) => errors += &String::from_utf8_lossy(&bytes),
            Some(Event::Progress(_)) => {}
            Some(Event::Finished(code)) if code == 0 || !output.is_empty() => {
                let warnings = errors.lines().map(|line| line.trim_start_matches(ERROR_PREFIX).to_owned());
                return Ok(Collected { output, warnings: warnings.collect() });
            }
            Some(Event::Finished(code)) => {
                let message = errors.trim().trim_start_matches(ERROR_PREFIX);
                return Err(AdminError::new(ErrorKind::from_exit_code(code)?, message));
            }
            None => return Err(AdminError::try_again("the node closed the stream without an exit code")),
        }

        if output.len() > REPLY_BYTES_MAX {
            return Err(AdminError::internal(format!("the reply exceeds {REPLY_BYTES_MAX} bytes")));
        }
    }
}

pub fn decode<R: DeserializeOwned>(output: &[u8]) -> Result<R, AdminError> {
    serde_json::from_slice(output).map_err(unreadable)
}

/// Decodes the replies for the users of a pattern. A user for whom the operation failed has none.
pub fn decode_by_user<R: DeserializeOwned>(output: &[u8]) -> Result<BTreeMap<String, Option<R>>, AdminError> {
    let mut replies = BTreeMap::new();
    for (user, value) in decode::<BTreeMap<String, Value>>(output)? {
        let reply = if value["error"].is_string() {
            None
        } else {
            Some(serde_json::from_value(value).map_err(unreadable)?)
        };
        replies.insert(user, reply);
    }
    Ok(replies)
}

/// What stands for a user's reply if the operation failed.
pub fn error_value(error: &AdminError) -> Value {
    json!({ "error": error.message, "exit": error.kind.exit_code() })
}

fn unreadable(error: serde_json::Error) -> AdminError {
    AdminError::internal(format!("cannot read the node's reply: {error}"))
}
