//! `Email/copy` and `Blob/copy`. The two accounts can have different owners, so the content passes through this node.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::Run;
use crate::standard::get::check_count;
use crate::standard::set::check_settable;
use crate::standard::{parse, required};
use crate::{CallOutcome, EmailCopy, Error, ErrorKind, Object, Result};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EmailArguments {
    if_from_in_state: Option<String>,
    if_in_state: Option<String>,
    create: BTreeMap<String, Object>,
    #[serde(default)]
    on_success_destroy_original: bool,
    destroy_from_if_in_state: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct BlobArguments {
    blob_ids: Vec<String>,
}

/// The copies and the errors of one call.
#[derive(Default)]
struct Copies {
    made: Object,
    refused: Object,
}

impl Copies {
    fn add(&mut self, id: String, result: Result<Value>) -> Result<()> {
        match result {
            Ok(copy) => self.made.insert(id, copy),
            Err(error) if error.ends_call() && self.made.is_empty() => return Err(error),
            Err(error) if error.ends_call() => return Err(error.partly_done()),
            Err(error) => self.refused.insert(id, error.to_json()),
        };
        Ok(())
    }

    fn into_response(self, from: &str, [made, refused]: [&str; 2]) -> Value {
        let or_null = |map: Object| (!map.is_empty()).then_some(map);
        json!({ "fromAccountId": from, made: or_null(self.made), refused: or_null(self.refused) })
    }
}

fn arguments_of(value: Value) -> Object {
    if let Value::Object(object) = value { object } else { Object::new() }
}

impl Run<'_> {
    pub(super) async fn copy(
        &self,
        method: &str,
        from: &str,
        to: &str,
        arguments: Object,
    ) -> Result<CallOutcome> {
        if method == "Email/copy" {
            return self.copy_emails(from, to, parse(arguments)?).await;
        }

        let BlobArguments { blob_ids } = parse(arguments)?;
        check_count(blob_ids.len())?;
        self.check_source(from, None).await?;
        self.state_of(to, None).await?;

        let mut copies = Copies::default();
        for id in blob_ids {
            let copied = self.copy_blob(from, to, &id).await;
            copies.add(id, copied.map(Value::from))?;
        }
        Ok(copies.into_response(from, ["copied", "notCopied"]).into())
    }

    /// The Email state of an account, after a test of `ifInState`.
    async fn state_of(&self, account: &str, expected: Option<String>) -> Result<Value> {
        let outcome =
            self.call_owner(account, "Email/set", arguments_of(json!({ "ifInState": expected }))).await?;
        Ok(outcome.response["newState"].clone())
    }

    async fn check_source(&self, from: &str, expected: Option<String>) -> Result<()> {
        self.state_of(from, expected).await.map(drop).map_err(|error| {
            match error.kind == ErrorKind::AccountNotFound {
                true => ErrorKind::FromAccountNotFound.because(error.description),
                false => error,
            }
        })
    }

    async fn copy_blob(&self, from: &str, to: &str, blob: &str) -> Result<String> {
        let content = self.accounts.download(from, blob).await?.ok_or_else(Error::not_found)?;
        self.accounts.upload(to, content).await
    }

    async fn copy_emails(&self, from: &str, to: &str, arguments: EmailArguments) -> Result<CallOutcome> {
        if from == to {
            return Err(Error::invalid_arguments("fromAccountId and accountId are the same"));
        }
        check_count(arguments.create.len())?;
        self.check_source(from, arguments.if_from_in_state).await?;
        let old_state = self.state_of(to, arguments.if_in_state).await?;

        let mut copies = Copies::default();
        let mut originals = Vec::new();
        for (creation_id, copy) in arguments.create {
            let original = copy.get("id").cloned();
            let created = self.copy_email(from, to, copy).await;
            if created.is_ok() {
                originals.extend(original);
            }
            copies.add(creation_id, created)?;
        }

        let mut response = copies.into_response(from, ["created", "notCreated"]);
        response["oldState"] = old_state;
        response["newState"] = self.state_of(to, None).await.map_err(Error::partly_done)?;
        let destroy =
            arguments_of(json!({ "destroy": originals, "ifInState": arguments.destroy_from_if_in_state }));
        Ok(CallOutcome {
            follow_up: arguments.on_success_destroy_original.then_some(destroy),
            ..response.into()
        })
    }

    /// Returns the new Email's properties.
    async fn copy_email(&self, from: &str, to: &str, mut copy: Object) -> Result<Value> {
        check_settable(&copy, &["id", "mailboxIds", "keywords", "receivedAt"])?;
        let id: String = required(&copy, "id")?;
        let get = json!({ "ids": [id], "properties": ["blobId", "keywords", "receivedAt"] });
        let found = self.call_owner(from, "Email/get", arguments_of(get)).await?.response;
        let original = &found["list"][0];

        let blob = original["blobId"].as_str().ok_or_else(Error::not_found)?;
        let message = self.accounts.download(from, blob).await?.ok_or_else(Error::not_found)?;

        copy.remove("id");
        for name in ["keywords", "receivedAt"] {
            copy.entry(name).or_insert_with(|| original[name].clone());
        }
        self.accounts.store_copy(to, EmailCopy { filing: copy, created: self.created.clone() }, message).await
    }
}
