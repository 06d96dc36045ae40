//! Runs a command for each selected user in sequence, with progress updates. A failure for one user does not
//! stop the others.

use auth::UserRecord;
use futures::future::BoxFuture;
use serde_json::{Map, Value, json};

use super::exit::{Exit, Failure};
use super::output::Context;
use super::select_users::SelectedUsers;

/// A command's output and exit code for one user.
pub(crate) struct UserOutcome {
    pub(crate) text: String,
    pub(crate) value: Value,
    pub(crate) exit: Exit,
}

/// Calls `turn` for each user and prints the result. `turn` returns `None` to skip a user. `label` appears in
/// progress updates.
pub(crate) async fn for_each_user<'a>(
    context: &'a Context,
    chosen: SelectedUsers,
    label: &str,
    turn: impl Fn(UserRecord) -> BoxFuture<'a, Result<Option<UserOutcome>, Failure>>,
) -> Result<Exit, Failure> {
    let many = chosen.many;
    let total = chosen.users.len() as u64;
    let mut values = Map::new();
    let mut exit = Exit::Ok;
    for (done, record) in chosen.users.into_iter().enumerate() {
        let user = record.user.as_str().to_owned();
        match turn(record).await {
            Ok(None) => {}
            Ok(Some(said)) => {
                if !context.json {
                    context.out.print(said.text).await?;
                }
                values.insert(user, said.value);
                if said.exit != Exit::Ok {
                    exit = said.exit;
                }
            }
            Err(failure) if many => {
                context.out.warn(&Failure::new(failure.exit, format!("{user}: {failure}"))).await?;
                values.insert(user, json!({ "error": failure.message, "exit": failure.exit.code() }));
                exit = failure.exit;
            }
            Err(failure) => return Err(failure),
        }
        if many {
            context.out.progress(done as u64 + 1, total, "accounts", label).await?;
        }
    }
    if context.json {
        let only = if many { None } else { values.values().next().cloned() };
        context.out.value(&only.unwrap_or(Value::Object(values))).await?;
    }
    Ok(exit)
}
