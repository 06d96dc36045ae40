//! VacationResponse (RFC 8621 §8). It is an entry in the account's metadata, which deliveries run as a Sieve script.

use account::Snapshot;
use account::snapshot::metadata::MetadataKey;
use mail_builder::headers::content_type::ContentType;
use mail_builder::mime::MimePart;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::account::setting;
use crate::standard::get::GetArguments;
use crate::standard::set::{SetArguments, SetOutcome, patched};
use crate::standard::{date_property, parse_date, property, utc_date};
use crate::state::digest_of;
use crate::{Account, Error, ErrorKind, Object, Result};

const ID: &str = "singleton";
const MUTABLE: [&str; 6] = ["isEnabled", "fromDate", "toDate", "subject", "textBody", "htmlBody"];
const DEFAULT_TEXT: &str = "I am away, and will read your message when I am back.";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Vacation {
    is_enabled: bool,
    from_date: Option<String>,
    to_date: Option<String>,
    subject: Option<String>,
    text_body: Option<String>,
    html_body: Option<String>,
}

fn key() -> MetadataKey {
    MetadataKey::of_jmap("vacation")
}

impl Vacation {
    fn of(snapshot: &Snapshot) -> Self {
        snapshot
            .metadata
            .jmap
            .get(&key())
            .and_then(|stored| serde_json::from_slice(stored).ok())
            .unwrap_or_default()
    }

    fn parse(given: &Object) -> Result<Self> {
        let subject: Option<String> = property(given, "subject")?;
        if subject.as_ref().is_some_and(|subject| subject.contains(char::is_control)) {
            return Err(Error::invalid_property("subject", "a subject is one line"));
        }
        Ok(Self {
            is_enabled: property(given, "isEnabled")?.unwrap_or_default(),
            from_date: date_property(given, "fromDate")?.map(utc_date),
            to_date: date_property(given, "toDate")?.map(utc_date),
            subject,
            text_body: property(given, "textBody")?,
            html_body: property(given, "htmlBody")?,
        })
    }

    fn describe(&self) -> Value {
        let mut described = json!(self);
        described["id"] = ID.into();
        described
    }

    fn is_active(&self, now_s: i64) -> bool {
        let time = |date: &Option<String>| date.as_deref().and_then(parse_date);
        self.is_enabled
            && time(&self.from_date).is_none_or(|from| from <= now_s)
            && time(&self.to_date).is_none_or(|to| now_s < to)
    }

    /// The same settings give the same script, so each sender gets one reply until they change.
    fn script(&self) -> String {
        let digest = digest_of(self);
        let text =
            self.text_body.clone().or_else(|| self.html_body.as_deref().map(message::html::visible_text));
        let mut body = MimePart::new("text/plain", text.unwrap_or_else(|| DEFAULT_TEXT.to_owned()));
        if let Some(html) = &self.html_body {
            let kind = ContentType::new("multipart/alternative").attribute("boundary", format!("=_{digest}"));
            body = MimePart::new(kind, vec![body, MimePart::new("text/html", html)]);
        }
        let mut entity = Vec::new();
        body.write_part(&mut entity);

        let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
        let subject = self
            .subject
            .as_deref()
            .map(|subject| format!(" :subject {}", quoted(subject)))
            .unwrap_or_default();
        format!(
            "require \"vacation\";\r\nvacation{subject} :handle \"{digest}\" :mime {};\r\n",
            quoted(&String::from_utf8_lossy(&entity))
        )
    }
}

pub(crate) fn state(snapshot: &Snapshot) -> String {
    digest_of(&Vacation::of(snapshot))
}

/// The Sieve script that replies to a message which arrives now, if the user is away.
pub fn vacation_script(snapshot: &Snapshot, now_s: i64) -> Option<String> {
    if snapshot.metadata.jmap.is_empty() {
        return None;
    }
    Some(Vacation::of(snapshot))
        .filter(|vacation| vacation.is_active(now_s))
        .map(|vacation| vacation.script())
}

impl Account {
    pub(crate) fn get_vacation(&self, arguments: &GetArguments) -> Result<Value> {
        let snapshot = self.host.snapshot()?;
        let ids = arguments.ids(self)?.unwrap_or_else(|| vec![ID.to_owned()]);
        let known = [&MUTABLE[..], &["id"]].concat();
        arguments.respond(&known, state(&snapshot), ids, |id| {
            (id == ID).then(|| Vacation::of(&snapshot).describe())
        })
    }

    pub(crate) async fn set_vacation(&self, arguments: SetArguments) -> Result<Value> {
        arguments.check_count()?;
        let old_state = state(&*self.host.snapshot()?);
        arguments.check_state(&old_state)?;

        let singleton = || ErrorKind::Singleton.because("an account has exactly one VacationResponse");
        let mut outcome = SetOutcome::default();
        for creation_id in arguments.create.into_keys() {
            outcome.create(self, creation_id, Err(singleton()))?;
        }
        for (id, patch) in arguments.update {
            let updated = if id == ID { self.update_vacation(patch).await } else { Err(Error::not_found()) };
            outcome.update(id, updated)?;
        }
        for id in arguments.destroy {
            let refusal = if id == ID { singleton() } else { Error::not_found() };
            outcome.destroy(id, Err(refusal))?;
        }
        Ok(outcome.into_response(old_state, state(&*self.host.snapshot()?)))
    }

    async fn update_vacation(&self, patch: Object) -> Result<()> {
        let scope = self.scope()?;
        let vacation = Vacation::parse(&patched(&Vacation::of(&scope.whole).describe(), patch, &MUTABLE)?)?;
        self.change(&scope, setting(key(), Some(json!(vacation).to_string().into_bytes()))).await.map(drop)
    }
}
