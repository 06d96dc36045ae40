//! EmailSubmission (RFC 8621 §7).
//!
//! The MTA has the message when the call returns, so a submission is final at once and is not kept. Nothing is ever
//! sent again, by a retry or by replication.

use std::collections::{BTreeMap, BTreeSet};

use message::header::{fields, fields_named, header_len};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::blob::message_blob;
use crate::email::header::{EmailAddress, address, addresses};
use crate::email::is_bracketable;
use crate::limits::RECIPIENTS_MAX;
use crate::standard::get::GetArguments;
use crate::standard::query::{QueryChanges, Splice, Window};
use crate::standard::set::{SetArguments, SetOutcome, check_settable};
use crate::standard::{email_id, parse, property, required, utc_date};
use crate::state::ChangesArguments;
use crate::{Account, CallOutcome, Envelope, Error, ErrorKind, NotSent, Object, Result};

/// There are never any objects.
const STATE: &str = "0";
const PROPERTIES: [&str; 10] = [
    "id",
    "identityId",
    "emailId",
    "threadId",
    "envelope",
    "sendAt",
    "undoStatus",
    "deliveryStatus",
    "dsnBlobIds",
    "mdnBlobIds",
];
/// The addresses in the fields that name an author.
const AUTHORS_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Arguments {
    #[serde(flatten)]
    standard: SetArguments,
    #[serde(default)]
    on_success_update_email: BTreeMap<String, Object>,
    #[serde(default)]
    on_success_destroy_email: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct GivenEnvelope {
    #[serde(alias = "mailfrom")]
    mail_from: GivenAddress,
    rcpt_to: Vec<GivenAddress>,
}

#[derive(Deserialize)]
struct GivenAddress {
    email: String,
    parameters: Option<Object>,
}

impl Account {
    pub(crate) fn read_submissions(&self, method: &str, arguments: Object) -> Result<Value> {
        match method {
            "EmailSubmission/get" => {
                let arguments: GetArguments = parse(arguments)?;
                arguments.respond(
                    &PROPERTIES,
                    STATE.to_owned(),
                    arguments.ids(self)?.unwrap_or_default(),
                    |_| None,
                )
            }
            "EmailSubmission/changes" => parse::<ChangesArguments>(arguments)?.unless_changed(STATE),
            "EmailSubmission/query" => {
                parse::<Window>(arguments)?.respond(STATE, std::iter::empty(), None, email_id)
            }
            "EmailSubmission/queryChanges" => {
                parse::<QueryChanges>(arguments)?.respond(STATE, &Splice::default(), || Ok(0))
            }
            _ => Err(ErrorKind::UnknownMethod.because("there is no such method")),
        }
    }

    pub(crate) async fn set_submissions(&self, arguments: Arguments) -> Result<CallOutcome> {
        let standard = arguments.standard;
        standard.check_count()?;
        standard.check_state(STATE)?;

        let mut outcome = SetOutcome::default();
        // The Email of each submission, by the reference to its creation id.
        let mut sent = BTreeMap::new();
        for (creation_id, new) in standard.create {
            let created = self.submit(&new).await;
            if let Ok(created) = &created {
                sent.insert(
                    format!("#{creation_id}"),
                    created["emailId"].as_str().unwrap_or_default().to_owned(),
                );
            }
            outcome.create(self, creation_id, created)?;
        }
        standard.update.into_keys().try_for_each(|id| outcome.update(id, Err(Error::not_found())))?;
        standard.destroy.into_iter().try_for_each(|id| outcome.destroy(id, Err(Error::not_found())))?;

        let updates = arguments.on_success_update_email.into_iter();
        let update: Object =
            updates.filter_map(|(id, patch)| Some((sent.get(&id)?.clone(), patch.into()))).collect();
        let destroy: Vec<&String> =
            arguments.on_success_destroy_email.iter().filter_map(|id| sent.get(id)).collect();
        let follows = !update.is_empty() || !destroy.is_empty();
        Ok(CallOutcome {
            response: outcome.into_response(STATE.to_owned(), STATE.to_owned()),
            subscriptions: Vec::new(),
            follow_up: follows.then(|| {
                Object::from_iter([
                    ("update".to_owned(), update.into()),
                    ("destroy".to_owned(), json!(destroy)),
                ])
            }),
        })
    }

    async fn submit(&self, new: &Object) -> Result<Value> {
        check_settable(new, &["identityId", "emailId", "envelope", "undoStatus"])?;
        if new.get("undoStatus").is_some_and(|status| status == "canceled") {
            return Err(Error::invalid_property("undoStatus", "a new submission cannot be canceled"));
        }

        let identity = self.resolve(&required::<String>(new, "identityId")?);
        if !self.identities()?.contains_key(&identity) {
            return Err(Error::invalid_property("identityId", "there is no such identity"));
        }

        let no_email = || Error::invalid_property("emailId", "there is no such Email");
        let id = email_id(&self.resolve(&required::<String>(new, "emailId")?)).ok_or_else(no_email)?;
        let thread = self
            .with_index(move |_, _, index| Ok(index.emails.email(id).map(|email| email.thread)))
            .await?
            .ok_or_else(no_email)?;
        let wire = self.download(&message_blob(id)).await?.ok_or_else(no_email)?;
        // An MTA that takes a bare CR for a line end could see other header fields, or a second message.
        if wire.split(|byte| *byte == b'\r').skip(1).any(|rest| !rest.starts_with(b"\n")) {
            return Err(
                ErrorKind::InvalidEmail.because("the message has a carriage return without a line feed")
            );
        }

        let (header, body) = wire.split_at(header_len(&wire));
        let author = self.check_authors(header).await?;
        let envelope = self.envelope(property(new, "envelope")?, author, header).await?;
        let kept = fields(header).filter(|field| !field.is(b"bcc") && !field.is(b"resent-bcc"));
        let message = kept.map(|field| field.raw).chain([&b"\r\n"[..], body]).collect::<Vec<_>>().concat();

        self.host.submit(envelope, message).await.map_err(|failure| match failure {
            NotSent::Later(why) => ErrorKind::ForbiddenToSend.because(format!("try again later: {why}")),
            NotSent::Never(why) => ErrorKind::ForbiddenToSend.because(why),
            NotSent::NoRecipients { addresses, reply } => {
                ErrorKind::InvalidRecipients.because(reply).naming(addresses)
            }
            NotSent::TooLarge { bytes_max } => {
                ErrorKind::TooLarge.because("the message is too large").beyond(bytes_max)
            }
            NotSent::TooManyRecipients { count_max } => too_many_recipients(count_max),
            NotSent::Unknown(why) => {
                ErrorKind::ServerPartialFail.because(format!("the message may have been sent: {why}"))
            }
        })?;
        self.note_change();

        Ok(json!({
            "id": format!("S{:032x}", rand::random::<u128>()),
            "emailId": id.to_string(),
            "threadId": thread.to_string(),
            "sendAt": utc_date(self.host.now().unix_s()),
            "undoStatus": "final",
            "deliveryStatus": null,
            "dsnBlobIds": [],
            "mdnBlobIds": [],
        }))
    }

    /// Checks that every author is the user. Returns the address for the envelope.
    async fn check_authors(&self, header: &[u8]) -> Result<String> {
        let invalid =
            |name: &str, why: &str| ErrorKind::InvalidEmail.because(why).naming(vec![name.to_owned()]);
        if fields_named(header, b"from").count() != 1 {
            return Err(invalid("from", "the message needs one From field"));
        }

        // Other programs may read an author in text that a forgiving parser skips.
        let mut authors = Vec::new();
        for name in ["sender", "from", "resent-sender", "resent-from"] {
            for field in fields_named(header, name.as_bytes()).take(AUTHORS_MAX + 1) {
                let list = message::Address::exact_list(&field.unfolded(header.len()), AUTHORS_MAX);
                let list = list.ok_or_else(|| invalid(name, "this field is not a list of addresses"))?;
                authors.extend(list.iter().map(|entry| address(entry).email));
            }
        }

        for (position, address) in authors.iter().enumerate() {
            if position >= AUTHORS_MAX || !self.may_send_as(address).await? {
                return Err(ErrorKind::ForbiddenFrom
                    .because(format!("<{address}> is not an address of this account")));
            }
        }
        Ok(authors.swap_remove(0))
    }

    async fn envelope(
        &self,
        given: Option<GivenEnvelope>,
        author: String,
        header: &[u8],
    ) -> Result<Envelope> {
        let mut envelope =
            Envelope { sender: author, recipients: addresses_in(header, &["to", "cc", "bcc"]) };
        if let Some(GivenEnvelope { mail_from, rcpt_to }) = given {
            if rcpt_to
                .iter()
                .chain([&mail_from])
                .any(|address| address.parameters.as_ref().is_some_and(|all| !all.is_empty()))
            {
                return Err(Error::invalid_property("envelope", "no SMTP parameter is supported"));
            }
            if !self.may_send_as(&mail_from.email).await? {
                return Err(
                    ErrorKind::ForbiddenMailFrom.because("mailFrom is not an address of this account")
                );
            }
            let recipients =
                rcpt_to.into_iter().flat_map(|to| EmailAddress { name: None, email: to.email }.unpasted());
            envelope =
                Envelope { sender: mail_from.email, recipients: recipients.map(|to| to.email).collect() };
        }

        let mut seen = BTreeSet::new();
        envelope.recipients.retain(|address| seen.insert(address.clone()));
        let is_valid =
            |address: &str| is_bracketable(address) && message::Address::single(address.as_bytes()).is_some();
        let invalid: Vec<String> =
            envelope.recipients.iter().filter(|address| !is_valid(address)).cloned().collect();
        match envelope.recipients.len() {
            0 => Err(ErrorKind::NoRecipients.because("the message has no recipient")),
            count if count > RECIPIENTS_MAX => Err(too_many_recipients(RECIPIENTS_MAX as u64)),
            _ if !invalid.is_empty() => {
                Err(ErrorKind::InvalidRecipients.because("these are not addresses").naming(invalid))
            }
            _ => Ok(envelope),
        }
    }
}

fn too_many_recipients(count_max: u64) -> Error {
    ErrorKind::TooManyRecipients.because("there are too many recipients").beyond(count_max)
}

/// The outcome of an `EmailSubmission/set` by a user who may not send.
pub fn refuse_submissions(arguments: Object) -> Result<CallOutcome> {
    let arguments: SetArguments = parse(arguments)?;
    arguments.check_count()?;

    let refusal = ErrorKind::ForbiddenToSend.because("this user may not send mail").to_json();
    let mut response = SetOutcome::default().into_response(STATE.to_owned(), STATE.to_owned());
    for creation_id in arguments.create.keys() {
        response["notCreated"][creation_id] = refusal.clone();
    }
    Ok(response.into())
}

fn addresses_in(header: &[u8], names: &[&str]) -> Vec<String> {
    let all = names.iter().flat_map(|name| fields_named(header, name.as_bytes()));
    all.flat_map(|field| addresses(&field)).map(|address| address.email).collect()
}
