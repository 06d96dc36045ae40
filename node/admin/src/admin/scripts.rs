//! A user's Sieve scripts.

use account::Change;
use account::api::scripts::{EditScript, SCRIPT_BYTES_MAX};
use account::handle::AccountHandle;
use account::snapshot::scripts::ScriptName;
use async_trait::async_trait;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::users::{OpenAccount, TargetUser};
use super::{AccountOperation, AdminContext, AdminError, ErrorKind};

#[derive(Serialize)]
pub struct ListScripts;

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct ScriptList {
    pub scripts: Vec<ScriptEntry>,
    /// The active script, if it does not exist.
    #[serde(skip)]
    pub missing: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ScriptEntry {
    pub name: String,
    pub active: bool,
    pub bytes: usize,
}

#[async_trait]
impl AccountOperation for ListScripts {
    type Reply = ScriptList;
    const COMMAND: &str = "sieve list";

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let snapshot = context.open(&user.record).await?.snapshot()?;
        let stored = &snapshot.scripts;

        let scripts = stored.all.iter().map(|script| ScriptEntry {
            name: script.name.clone(),
            active: script.active,
            bytes: script.text.len(),
        });
        let missing = if stored.active().is_none() { stored.activated.clone() } else { None };
        Ok(ScriptList { scripts: scripts.collect(), missing })
    }
}

#[derive(Serialize)]
pub struct GetScript {
    pub name: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ScriptText {
    pub name: String,
    pub text: String,
    /// The script as it is stored, which may not be UTF-8.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

#[async_trait]
impl AccountOperation for GetScript {
    type Reply = ScriptText;
    const COMMAND: &str = "sieve get";
    const OPERANDS: &[&str] = &["user", "name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let one = context.open(&user.record).await?;
        let bytes = text_of(&one, &script_name(&self.name)?)?;
        Ok(ScriptText { name: self.name.clone(), text: String::from_utf8_lossy(&bytes).into_owned(), bytes })
    }
}

/// Validates the caller's input, and stores it as a script.
#[derive(Serialize)]
pub struct PutScript {
    pub name: String,
    pub activate: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ScriptStored {
    pub name: String,
    pub activated: bool,
}

#[async_trait]
impl AccountOperation for PutScript {
    type Reply = ScriptStored;
    const COMMAND: &str = "sieve put";
    const OPERANDS: &[&str] = &["user", "name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let script = script_name(&self.name)?;
        let one = context.open(&user.record).await?;
        let text = receive(context).await?;
        check(context, &text)?;

        let edit = EditScript::Put { name: script.clone(), text: text.into() };
        one.account.change(Change::EditScript(edit)).await?;
        if self.activate {
            one.account.change(Change::EditScript(EditScript::Activate { name: Some(script) })).await?;
        }
        Ok(ScriptStored { name: self.name.clone(), activated: self.activate })
    }
}

#[derive(Serialize)]
pub struct ActivateScript {
    /// `None` deactivates the active script.
    pub name: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ScriptActivated {
    pub active: Option<String>,
}

#[async_trait]
impl AccountOperation for ActivateScript {
    type Reply = ScriptActivated;
    const COMMAND: &str = "sieve activate";
    const OPERANDS: &[&str] = &["user", "name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let name = self.name.as_deref().map(script_name).transpose()?;
        let one = context.open(&user.record).await?;
        if let Some(name) = &name {
            check(context, &text_of(&one, name)?)?;
        }

        one.account.change(Change::EditScript(EditScript::Activate { name })).await?;
        Ok(ScriptActivated { active: self.name.clone() })
    }
}

#[derive(Serialize)]
pub struct DeleteScript {
    pub name: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ScriptDeleted {
    pub deleted: String,
}

#[async_trait]
impl AccountOperation for DeleteScript {
    type Reply = ScriptDeleted;
    const COMMAND: &str = "sieve delete";
    const OPERANDS: &[&str] = &["user", "name"];

    async fn run(&self, context: &AdminContext, user: &TargetUser) -> Result<Self::Reply, AdminError> {
        let name = script_name(&self.name)?;
        let one = context.open(&user.record).await?;
        one.account.change(Change::EditScript(EditScript::Delete { name })).await?;
        Ok(ScriptDeleted { deleted: self.name.clone() })
    }
}

fn script_name(text: &str) -> Result<ScriptName, AdminError> {
    ScriptName::new(text).map_err(|error| AdminError::usage(format!("{text}: {error}")))
}

fn text_of(one: &OpenAccount, name: &ScriptName) -> Result<Vec<u8>, AdminError> {
    let snapshot = one.snapshot()?;
    let script = snapshot.scripts.get(name.as_str());
    let missing = || AdminError::new(ErrorKind::NotFound, format!("no script {}", name.as_str()));
    Ok(script.ok_or_else(missing)?.text.to_vec())
}

async fn receive(context: &AdminContext) -> Result<Vec<u8>, AdminError> {
    let mut text = Vec::new();
    let broken = |error| AdminError::try_again(format!("nothing was stored: {error}"));
    while let Some(octets) = context.next_input().await.map_err(broken)? {
        text.extend_from_slice(&octets);
        if text.len() > SCRIPT_BYTES_MAX {
            let message = format!("the script is larger than {SCRIPT_BYTES_MAX} bytes: nothing was stored");
            return Err(AdminError::new(ErrorKind::CannotCreate, message));
        }
    }
    Ok(text)
}

fn check(context: &AdminContext, text: &[u8]) -> Result<(), AdminError> {
    context.running.services.filter.upload_rules().check(text).map_err(|errors| {
        let lines: Vec<String> =
            errors.iter().map(|error| format!("line {}: {}", error.line, error.text)).collect();
        AdminError::new(ErrorKind::Data, lines.join("\n"))
    })
}
