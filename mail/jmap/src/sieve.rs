//! SieveScript (RFC 9661), a view of the scripts that ManageSieve has too.
//!
//! Scripts are stored by name, and an id is derived from the name. A script that JMAP renames keeps its id through an
//! entry in the account's metadata. A rename by ManageSieve gives it a new id.

use std::collections::BTreeMap;
use std::sync::Arc;

use account::api::scripts::{EditScript, ScriptRefused};
use account::snapshot::metadata::MetadataKey;
use account::snapshot::scripts::{SCRIPT_NAME_BYTES_MAX, ScriptName};
use account::{Change, Snapshot};
use model::state::ShownScript;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::account::setting;
use crate::standard::get::GetArguments;
use crate::standard::query::{QueryChanges, Window};
use crate::standard::set::{SetArguments, SetOutcome, check_settable, patched, unsent};
use crate::standard::small_query::{Queryable, SmallQuery};
use crate::standard::{parse, property, required};
use crate::state::{ChangesArguments, digest_of};
use crate::{Account, Error, ErrorKind, Object, Result};

const MUTABLE: [&str; 2] = ["name", "blobId"];
const QUERYABLE: Queryable =
    Queryable { conditions: &["name", "isActive"], comparators: &["name", "isActive"] };
pub(crate) const BLOB_PREFIX: char = 'S';

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Arguments {
    #[serde(flatten)]
    standard: SetArguments,
    on_success_activate_script: Option<String>,
    #[serde(default)]
    on_success_deactivate_script: bool,
}

impl Arguments {
    /// The drafts of RFC 9661 deactivate with a null id. Other clients send null for every unused argument, so it
    /// counts only in a call that would otherwise do nothing.
    fn read(given: Object) -> Result<Self> {
        let is_draft_form = given.get("onSuccessActivateScript").is_some_and(Value::is_null)
            && !given.contains_key("onSuccessDeactivateScript");
        let mut arguments: Self = parse(given)?;

        let SetArguments { create, update, destroy, .. } = &arguments.standard;
        if is_draft_form && create.is_empty() && update.is_empty() && destroy.is_empty() {
            arguments.on_success_deactivate_script = true;
        }
        Ok(arguments)
    }
}

/// The entry with the name of each script by its id, as of the last rename.
fn renames_key() -> MetadataKey {
    MetadataKey::of_jmap("script-ids")
}

fn renames(snapshot: &Snapshot) -> BTreeMap<String, String> {
    let stored = snapshot.metadata.jmap.get(&renames_key());
    stored.and_then(|stored| serde_json::from_slice(stored).ok()).unwrap_or_default()
}

/// By id.
fn scripts(snapshot: &Snapshot) -> BTreeMap<String, &ShownScript> {
    let renames = renames(snapshot);
    let id_of = |name: &str| {
        let kept = renames.iter().find(|(_, renamed)| *renamed == name).map(|(id, _)| id.clone());
        let mut derived = (0..=renames.len()).map(|attempt| format!("s{}", digest_of(&(name, attempt))));
        kept.or_else(|| derived.find(|id| !renames.contains_key(id))).unwrap_or_default()
    };
    snapshot.scripts.all.iter().map(|script| (id_of(&script.name), script)).collect()
}

fn blob_id(script: &ShownScript) -> String {
    format!("{BLOB_PREFIX}{}", &blake3::hash(&script.text).to_hex()[..32])
}

pub(crate) fn blob(snapshot: &Snapshot, id: &str) -> Option<Vec<u8>> {
    snapshot.scripts.all.iter().find(|script| blob_id(script) == id).map(|script| script.text.to_vec())
}

fn describe(id: &str, script: &ShownScript) -> Value {
    json!({ "id": id, "name": script.name, "blobId": blob_id(script), "isActive": script.active })
}

fn describe_all(snapshot: &Snapshot) -> Vec<Value> {
    scripts(snapshot).iter().map(|(id, script)| describe(id, script)).collect()
}

pub(crate) fn state(snapshot: &Snapshot) -> String {
    digest_of(&describe_all(snapshot))
}

fn valid_name(text: &str) -> Result<ScriptName> {
    ScriptName::new(text).map_err(|error| Error::invalid_property("name", error))
}

/// A name for a new or renamed script. Without a wish, the first free one of a series.
fn free_name(snapshot: &Snapshot, wanted: Option<String>) -> Result<ScriptName> {
    let mut series = (1..=snapshot.scripts.all.len() + 1).map(|number| format!("script-{number}"));
    let name =
        wanted.or_else(|| series.find(|name| snapshot.scripts.get(name).is_none())).unwrap_or_default();

    if name.len() > SCRIPT_NAME_BYTES_MAX {
        return Err(Error::invalid_property("name", "the name is too long"));
    }
    if let Some((id, _)) = scripts(snapshot).into_iter().find(|(_, script)| script.name == name) {
        return Err(ErrorKind::AlreadyExists.because("a script has this name").naming(vec![id]));
    }
    valid_name(&name)
}

fn check_room(snapshot: &Snapshot, name: &ScriptName, text: &[u8]) -> Result<()> {
    snapshot.scripts.check_limits(name, text.len() as u64).map_err(|refused| {
        let kind =
            if refused == ScriptRefused::TooLarge { ErrorKind::TooLarge } else { ErrorKind::OverQuota };
        kind.because(refused)
    })
}

impl Account {
    pub(crate) async fn call_on_scripts(&self, method: &str, arguments: Object) -> Result<Value> {
        let snapshot = self.host.snapshot()?;
        let all = describe_all(&snapshot);
        let state = digest_of(&all);

        match method {
            "SieveScript/set" => self.set_scripts(Arguments::read(arguments)?, state).await,
            "SieveScript/validate" => self.validate_script(&arguments).await,
            "SieveScript/changes" => parse::<ChangesArguments>(arguments)?.unless_changed(&state),
            "SieveScript/query" => parse::<SmallQuery<Window>>(arguments)?.respond(&QUERYABLE, &state, all),
            "SieveScript/queryChanges" => {
                parse::<SmallQuery<QueryChanges>>(arguments)?.respond(&QUERYABLE, &state, all)
            }
            _ => {
                let arguments: GetArguments = parse(arguments)?;
                let ids = arguments.ids(self)?.unwrap_or_else(|| scripts(&snapshot).into_keys().collect());
                let find = |id: &str| all.iter().find(|script| script["id"] == id).cloned();
                arguments.respond(&["id", "name", "blobId", "isActive"], state, ids, find)
            }
        }
    }

    async fn validate_script(&self, arguments: &Object) -> Result<Value> {
        match self.valid_text(arguments).await {
            Ok(_) => Ok(json!({ "error": null })),
            Err(error) if error.ends_call() => Err(error),
            Err(error) if error.kind == ErrorKind::InvalidProperties => {
                Err(Error::invalid_arguments("blobId is required"))
            }
            Err(error) => Ok(json!({ "error": error.to_json() })),
        }
    }

    /// The script in the object's `blobId`.
    async fn valid_text(&self, object: &Object) -> Result<Arc<[u8]>> {
        let id = self.resolve(&required::<String>(object, "blobId")?);
        let text = self.download(&id).await?;
        let text: Arc<[u8]> = text
            .ok_or_else(|| ErrorKind::BlobNotFound.because("there is no such blob").naming(vec![id]))?
            .into();

        let bytes_max = self.options.sieve.script_bytes_max;
        if text.len() as u64 > bytes_max {
            return Err(ErrorKind::TooLarge.because("the script is too large").beyond(bytes_max));
        }
        self.check_script(&text).await.map(|()| text)
    }

    async fn check_script(&self, text: &Arc<[u8]>) -> Result<()> {
        self.host
            .check_script(Arc::clone(text))
            .await
            .map_err(|errors| ErrorKind::InvalidSieve.because(errors))
    }

    async fn edit_script(&self, edit: EditScript) -> Result<()> {
        self.change(&self.scope()?, Change::EditScript(edit)).await.map(drop)
    }

    async fn set_scripts(&self, arguments: Arguments, old_state: String) -> Result<Value> {
        let standard = arguments.standard;
        standard.check_count()?;
        standard.check_state(&old_state)?;

        let mut outcome = SetOutcome::default();
        for (creation_id, new) in standard.create {
            outcome.create(self, creation_id, self.create_script(&new).await)?;
        }
        for (id, patch) in standard.update {
            let id = self.resolve(&id);
            let updated = self.update_script(&id, patch).await;
            outcome.update(id.clone(), updated.clone().map(drop))?;
            if let Ok(Some(blob)) = updated {
                outcome.amend(&id, "blobId", blob.into());
            }
        }
        for id in self.without_repeats(&standard.destroy) {
            let destroyed = self.destroy_script(&id).await;
            outcome.destroy(id, destroyed)?;
        }

        if !outcome.has_refusals() {
            let wanted = arguments.on_success_activate_script.map(|id| self.resolve(&id));
            self.activate_script(wanted, arguments.on_success_deactivate_script, &mut outcome).await?;
        }
        Ok(outcome.into_response(old_state, state(&*self.host.snapshot()?)))
    }

    async fn create_script(&self, new: &Object) -> Result<Value> {
        let mut given = new.clone();
        given.retain(|name, value| name != "isActive" || *value != false);
        check_settable(&given, &MUTABLE)?;

        let snapshot = self.host.snapshot()?;
        let name = free_name(&snapshot, property(new, "name")?)?;
        let text = self.valid_text(new).await?;
        check_room(&snapshot, &name, &text)?;
        self.edit_script(EditScript::Put { name: name.clone(), text }).await?;

        let created =
            describe_all(&*self.host.snapshot()?).into_iter().find(|script| script["name"] == name.as_str());
        Ok(unsent(created.ok_or_else(|| Error::not_found().partly_done())?, new))
    }

    /// Returns the id of the stored blob, if the text is new.
    async fn update_script(&self, id: &str, patch: Object) -> Result<Option<String>> {
        let snapshot = self.host.snapshot()?;
        let script = scripts(&snapshot).remove(id).ok_or_else(Error::not_found)?;
        let present = describe(id, script);
        let new = patched(&present, patch, &MUTABLE)?;

        let name = valid_name(&script.name)?;
        let is_renamed = new["name"] != present["name"];
        let new_name = is_renamed.then(|| free_name(&snapshot, property(&new, "name")?)).transpose()?;

        let mut blob = None;
        if new["blobId"] != present["blobId"] {
            let text = self.valid_text(&new).await?;
            check_room(&snapshot, &name, &text)?;
            blob = Some(blob_id(&ShownScript { text: Arc::clone(&text), ..script.clone() }));
            self.edit_script(EditScript::Put { name: name.clone(), text }).await?;
        }
        if let Some(to) = new_name {
            let renamed = self.rename_script(id, name, to).await;
            renamed.map_err(|error| if blob.is_some() { error.partly_done() } else { error })?;
        }
        Ok(blob)
    }

    async fn rename_script(&self, id: &str, from: ScriptName, to: ScriptName) -> Result<()> {
        // Every id is recorded, because one that was derived can depend on the entries beside it.
        let snapshot = self.host.snapshot()?;
        let mut names: BTreeMap<String, &str> =
            scripts(&snapshot).into_iter().map(|(id, script)| (id, script.name.as_str())).collect();
        names.insert(id.to_owned(), to.as_str());
        let record = setting(renames_key(), Some(json!(names).to_string().into_bytes()));

        self.edit_script(EditScript::Rename { from, to }).await?;
        self.change(&self.scope()?, record).await.map(drop).map_err(Error::partly_done)
    }

    async fn destroy_script(&self, id: &str) -> Result<()> {
        let snapshot = self.host.snapshot()?;
        let script = scripts(&snapshot).remove(id).ok_or_else(Error::not_found)?;
        if script.active {
            return Err(ErrorKind::SieveIsActive.because("deactivate the script first"));
        }
        self.edit_script(EditScript::Delete { name: valid_name(&script.name)? }).await
    }

    /// An id that names no script is ignored (RFC 9661 §2.4).
    async fn activate_script(
        &self,
        id: Option<String>,
        deactivates: bool,
        outcome: &mut SetOutcome,
    ) -> Result<()> {
        let snapshot = self.host.snapshot()?;
        let all = scripts(&snapshot);
        let active = all.iter().find(|(_, script)| script.active);
        let wanted = id.and_then(|id| all.get_key_value(&id)).or(active.filter(|_| !deactivates));
        if wanted == active {
            return Ok(());
        }

        // A script from another server may never have been checked.
        if let Some((_, script)) = wanted {
            self.check_script(&script.text)
                .await
                .map_err(|error| Error::invalid_arguments(error.description))?;
        }
        let name = wanted.map(|(_, script)| valid_name(&script.name)).transpose()?;
        self.edit_script(EditScript::Activate { name }).await?;

        active.inspect(|(id, _)| outcome.amend(id, "isActive", false.into()));
        wanted.inspect(|(id, _)| outcome.amend(id, "isActive", true.into()));
        Ok(())
    }
}
