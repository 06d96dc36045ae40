//! PushSubscription (RFC 8620 §7.2). Subscriptions are entries in the account's metadata, so every site has them. The
//! node sends the pushes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use account::snapshot::metadata::MetadataKey;
use account::{Change, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::account::setting;
use crate::limits::PUSH_SUBSCRIPTIONS_MAX;
use crate::scope::Scope;
use crate::standard::get::GetArguments;
use crate::standard::set::{SetArguments, SetOutcome, check_settable, patched, unsent};
use crate::standard::{date_property, parse, property, required, utc_date};
use crate::{Account, Error, ErrorKind, Object, Result, States};

const LIFETIME_S_MAX: i64 = 7 * 86_400;
const URL_BYTES_MAX: usize = 2048;
const MUTABLE: [&str; 3] = ["verificationCode", "expires", "types"];
/// Never returned, because they would let a thief of the password send pushes to the device.
const SECRET: [&str; 2] = ["url", "keys"];

/// The credentials with which a subscription was made. Only they can see it, and it ends with them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushCredential {
    /// The name that the client logs in with.
    pub login: String,
    pub kind: CredentialKind,
    /// Changes when the user databases no longer accept these credentials.
    pub mark: String,
    /// Who has last used them for the subscription. Release 0.4.0 does not record it.
    #[serde(default)]
    pub client: Option<PushClient>,
}

impl PushCredential {
    fn is_same_as(&self, other: &Self) -> bool {
        self.login == other.login && self.kind == other.kind && self.mark == other.mark
    }
}

/// Where a client has connected from, and to which site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushClient {
    pub site: String,
    pub remote: IpAddr,
    /// The other end of its socket.
    pub peer: IpAddr,
    pub tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialKind {
    Password,
    AppPassword(u64),
    Token,
}

/// In URL-safe base64 (RFC 8291).
#[derive(Clone, Serialize, Deserialize)]
pub struct PushKeys {
    pub p256dh: String,
    pub auth: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PushSubscription {
    device_client_id: String,
    pub url: String,
    pub keys: Option<PushKeys>,
    pub expires_s: i64,
    /// `None` stands for all types.
    pub types: Option<Vec<String>>,
    pub verification_code: String,
    pub is_verified: bool,
    pub credential: PushCredential,
}

impl PushSubscription {
    /// By id.
    pub fn all_of(snapshot: &Snapshot) -> BTreeMap<String, Self> {
        let stored = snapshot.metadata.push_subscriptions();
        stored.filter_map(|(id, value)| Some((id.to_owned(), serde_json::from_slice(value).ok()?))).collect()
    }

    pub fn removal(id: &str) -> Change {
        setting(MetadataKey::of_push_subscription(id), None)
    }

    fn describe(&self, id: &str) -> Value {
        json!({
            "id": id,
            "deviceClientId": self.device_client_id,
            "verificationCode": self.is_verified.then_some(&self.verification_code),
            "expires": utc_date(self.expires_s),
            "types": self.types,
        })
    }
}

/// The new state of each type in which two snapshots of a user's own account differ.
pub fn changed_states([before, after]: [&Arc<Snapshot>; 2], generation: u64, owner: &str) -> States {
    let states_of = |snapshot: &Arc<Snapshot>| {
        Scope::new(Arc::clone(snapshot), None, generation)
            .map(|scope| scope.states(owner))
            .unwrap_or_default()
    };

    let known = states_of(before);
    let mut changed = states_of(after);
    changed.retain(|name, state| known.get(name) != Some(state));
    changed
}

impl Account {
    /// Without `credential`, push is off.
    pub(crate) async fn call_on_push(
        &self,
        method: &str,
        arguments: Object,
        credential: Option<PushCredential>,
    ) -> Result<Value> {
        let mut response = match method {
            "PushSubscription/set" => self.set_push(parse(arguments)?, credential.as_ref()).await?,
            _ => self.get_push(&parse(arguments)?, credential.as_ref())?,
        };

        // Subscriptions have no state.
        if let Value::Object(members) = &mut response {
            members.retain(|name, _| !["state", "oldState", "newState"].contains(&name.as_str()));
        }
        Ok(response)
    }

    fn own_push(&self, credential: Option<&PushCredential>) -> Result<BTreeMap<String, PushSubscription>> {
        let mut all = PushSubscription::all_of(&*self.host.snapshot()?);
        all.retain(|_, one| {
            credential.is_some_and(|own| own.is_same_as(&one.credential))
                && one.expires_s > self.host.now().unix_s()
        });
        Ok(all)
    }

    fn get_push(&self, arguments: &GetArguments, credential: Option<&PushCredential>) -> Result<Value> {
        if arguments.properties.iter().flatten().any(|name| SECRET.contains(&name.as_str())) {
            return Err(ErrorKind::Forbidden.because("url and keys cannot be read"));
        }

        let own = self.own_push(credential)?;
        let ids = arguments.ids(self)?.unwrap_or_else(|| own.keys().cloned().collect());
        let known = [&MUTABLE[..], &["id", "deviceClientId"]].concat();
        arguments.respond(&known, String::new(), ids, |id| Some(own.get(id)?.describe(id)))
    }

    async fn set_push(&self, arguments: SetArguments, credential: Option<&PushCredential>) -> Result<Value> {
        arguments.check_count()?;

        let mut outcome = SetOutcome::default();
        for (creation_id, new) in arguments.create {
            outcome.create(self, creation_id, self.create_push(&new, credential).await)?;
        }
        for (id, patch) in arguments.update {
            let id = self.resolve(&id);
            let wanted = patch.get("expires").cloned();
            let updated = self.update_push(&id, patch, credential).await;
            outcome.update(id.clone(), updated.clone().map(drop))?;
            if let Some(expires) =
                updated.ok().filter(|expires| wanted.is_some_and(|wanted| wanted != **expires))
            {
                outcome.amend(&id, "expires", expires.into());
            }
        }

        let own = self.own_push(credential)?;
        for id in self.without_repeats(&arguments.destroy) {
            let destroyed = if own.contains_key(&id) {
                self.store_push(&id, None).await
            } else {
                Err(Error::not_found())
            };
            outcome.destroy(id, destroyed)?;
        }
        Ok(outcome.into_response(String::new(), String::new()))
    }

    fn expiry_of(&self, object: &Object) -> Result<i64> {
        let now_s = self.host.now().unix_s();
        let expires_s = date_property(object, "expires")?.unwrap_or(i64::MAX).min(now_s + LIFETIME_S_MAX);
        if expires_s > now_s {
            Ok(expires_s)
        } else {
            Err(Error::invalid_property("expires", "this time has passed"))
        }
    }

    async fn create_push(&self, new: &Object, credential: Option<&PushCredential>) -> Result<Value> {
        let credential =
            credential.ok_or_else(|| ErrorKind::Forbidden.because("this server sends no pushes"))?;
        check_settable(new, &[&MUTABLE[..], &SECRET, &["deviceClientId"]].concat())?;
        if property::<Value>(new, "verificationCode")?.is_some() {
            return Err(Error::invalid_property("verificationCode", "the server sends the code first"));
        }

        let subscription = PushSubscription {
            device_client_id: required(new, "deviceClientId")?,
            url: required(new, "url")?,
            keys: property(new, "keys")?,
            expires_s: self.expiry_of(new)?,
            types: property(new, "types")?,
            verification_code: format!("{:032x}", rand::random::<u128>()),
            is_verified: false,
            credential: credential.clone(),
        };
        if subscription.url.len() > URL_BYTES_MAX {
            return Err(Error::invalid_property("url", format!("a URL has at most {URL_BYTES_MAX} bytes")));
        }
        self.host.check_push(&subscription.url, subscription.keys.as_ref())?;
        self.make_room_for_push().await?;

        let id = format!("p{:032x}", rand::random::<u128>());
        self.store_push(&id, Some(&subscription)).await?;
        Ok(unsent(subscription.describe(&id), new))
    }

    async fn make_room_for_push(&self) -> Result<()> {
        let all = PushSubscription::all_of(&*self.host.snapshot()?);
        if all.len() < PUSH_SUBSCRIPTIONS_MAX {
            return Ok(());
        }

        match all.iter().find(|(_, one)| one.expires_s <= self.host.now().unix_s()) {
            Some((id, _)) => self.store_push(id, None).await,
            None => Err(ErrorKind::OverQuota
                .because(format!("a user has at most {PUSH_SUBSCRIPTIONS_MAX} subscriptions"))),
        }
    }

    /// Returns `expires`.
    async fn update_push(
        &self,
        id: &str,
        patch: Object,
        credential: Option<&PushCredential>,
    ) -> Result<String> {
        let mut subscription = self.own_push(credential)?.remove(id).ok_or_else(Error::not_found)?;
        let new = patched(&subscription.describe(id), patch, &MUTABLE)?;

        let code: Option<String> = property(&new, "verificationCode")?;
        if code.as_ref().is_some_and(|code| *code != subscription.verification_code) {
            return Err(Error::invalid_property("verificationCode", "this is not the code that was sent"));
        }
        subscription.is_verified |= code.is_some();
        subscription.expires_s = self.expiry_of(&new)?;
        subscription.types = property(&new, "types")?;
        subscription.credential.client = credential.and_then(|credential| credential.client.clone());

        self.store_push(id, Some(&subscription)).await?;
        Ok(utc_date(subscription.expires_s))
    }

    async fn store_push(&self, id: &str, subscription: Option<&PushSubscription>) -> Result<()> {
        let value = subscription.map(|subscription| json!(subscription).to_string().into_bytes());
        self.change(&self.scope()?, setting(MetadataKey::of_push_subscription(id), value)).await.map(drop)
    }
}
