//! Identity (RFC 8621 §6). Identities are entries in the account's metadata, so they are replicated and backed up.
//!
//! The primary one always has the user's name as its address. Others can have any address that delivers to the account.

use std::collections::BTreeMap;

use account::Snapshot;
use account::snapshot::metadata::MetadataKey;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::account::setting;
use crate::email::header::EmailAddress;
use crate::email::is_bracketable;
use crate::limits::IDENTITIES_MAX;
use crate::standard::get::GetArguments;
use crate::standard::set::{SetArguments, SetOutcome, check_settable, patched, unsent};
use crate::standard::{property, required};
use crate::state::{ChangesArguments, digest_of};
use crate::{Account, Error, ErrorKind, Object, Result};

const PRIMARY: &str = "primary";
const MUTABLE: [&str; 5] = ["name", "replyTo", "bcc", "textSignature", "htmlSignature"];

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Identity {
    name: String,
    email: String,
    reply_to: Option<Vec<EmailAddress>>,
    bcc: Option<Vec<EmailAddress>>,
    text_signature: String,
    html_signature: String,
}

impl Identity {
    fn parse(given: &Object) -> Result<Self> {
        Ok(Self {
            name: property(given, "name")?.unwrap_or_default(),
            email: required(given, "email")?,
            reply_to: property(given, "replyTo")?,
            bcc: property(given, "bcc")?,
            text_signature: property(given, "textSignature")?.unwrap_or_default(),
            html_signature: property(given, "htmlSignature")?.unwrap_or_default(),
        })
    }

    fn describe(&self, id: &str) -> Value {
        let mut described = json!(self);
        described["id"] = id.into();
        described["mayDelete"] = (id != PRIMARY).into();
        described
    }
}

fn key_of(id: &str) -> MetadataKey {
    MetadataKey::of_jmap(&format!("identity/{id}"))
}

fn stored(snapshot: &Snapshot) -> BTreeMap<String, Identity> {
    let prefix = key_of("");
    let parse = |(key, value): (&MetadataKey, &std::sync::Arc<[u8]>)| {
        Some((key.as_str().strip_prefix(prefix.as_str())?.to_owned(), serde_json::from_slice(value).ok()?))
    };
    snapshot.metadata.jmap.iter().filter_map(parse).collect()
}

pub(crate) fn state(snapshot: &Snapshot, owner: &str) -> String {
    digest_of(&(owner, stored(snapshot)))
}

impl Account {
    pub(crate) fn identities(&self) -> Result<BTreeMap<String, Identity>> {
        let mut all = stored(&*self.host.snapshot()?);
        all.entry(PRIMARY.to_owned()).or_default().email.clone_from(&self.owner);
        Ok(all)
    }

    fn identity_state(&self) -> Result<String> {
        Ok(state(&*self.host.snapshot()?, &self.owner))
    }

    pub(crate) fn get_identities(&self, arguments: &GetArguments) -> Result<Value> {
        let state = self.identity_state()?;
        let all = self.identities()?;
        let ids = arguments.ids(self)?.unwrap_or_else(|| all.keys().cloned().collect());
        let known = [&MUTABLE[..], &["id", "email", "mayDelete"]].concat();
        arguments.respond(&known, state, ids, |id| Some(all.get(id)?.describe(id)))
    }

    pub(crate) fn identity_changes(&self, arguments: &ChangesArguments) -> Result<Value> {
        arguments.unless_changed(&self.identity_state()?)
    }

    pub(crate) async fn set_identities(&self, arguments: SetArguments) -> Result<Value> {
        arguments.check_count()?;
        let old_state = self.identity_state()?;
        arguments.check_state(&old_state)?;

        let mut outcome = SetOutcome::default();
        for (creation_id, new) in arguments.create {
            outcome.create(self, creation_id, self.create_identity(&new).await)?;
        }
        for (id, patch) in arguments.update {
            let id = self.resolve(&id);
            let updated = self.update_identity(&id, patch).await;
            outcome.update(id, updated)?;
        }
        for id in self.without_repeats(&arguments.destroy) {
            let destroyed = match self.identities()?.get(&id) {
                None => Err(Error::not_found()),
                Some(_) if id == PRIMARY => Err(ErrorKind::Forbidden.because("the primary identity stays")),
                Some(_) => self.store_identity(&id, None).await,
            };
            outcome.destroy(id, destroyed)?;
        }
        Ok(outcome.into_response(old_state, self.identity_state()?))
    }

    async fn create_identity(&self, new: &Object) -> Result<Value> {
        check_settable(new, &[&MUTABLE[..], &["email"]].concat())?;
        let identity = Identity::parse(new)?;
        if self.identities()?.len() >= IDENTITIES_MAX {
            return Err(
                ErrorKind::OverQuota.because(format!("an account has at most {IDENTITIES_MAX} identities"))
            );
        }
        if !self.may_send_as(&identity.email).await? {
            return Err(ErrorKind::ForbiddenFrom.because("mail to this address does not reach the account"));
        }

        let id = format!("i{:016x}", rand::random::<u64>());
        self.store_identity(&id, Some(&identity)).await?;
        Ok(unsent(identity.describe(&id), new))
    }

    async fn update_identity(&self, id: &str, patch: Object) -> Result<()> {
        let present = self.identities()?.get(id).ok_or_else(Error::not_found)?.describe(id);
        self.store_identity(id, Some(&Identity::parse(&patched(&present, patch, &MUTABLE)?)?)).await
    }

    async fn store_identity(&self, id: &str, identity: Option<&Identity>) -> Result<()> {
        let value = identity.map(|identity| json!(identity).to_string().into_bytes());
        self.change(&self.scope()?, setting(key_of(id), value)).await.map(drop)
    }

    pub(crate) async fn may_send_as(&self, address: &str) -> Result<bool> {
        Ok(address.contains('@') && is_bracketable(address) && self.host.is_allowed_sender(address).await?)
    }
}
