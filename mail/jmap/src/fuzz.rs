//! The body of the fuzz target: a request goes through the parsers, and is then executed in a simulated account.

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::FutureExt as _;
use serde_json::{Value, json};

use crate::email::{Draft, EmailCondition, describe_message};
use crate::request::{Accounts, Request};
use crate::simulated::SimulatedAccounts;
use crate::standard::filter::Filter;
use crate::standard::query::Window;
use crate::state::Since;
use crate::{Call, CallOutcome, EmailCopy, Options, Result};

/// Parses the arguments of each call, and responds with them.
struct Parsers;

#[async_trait]
impl Accounts for Parsers {
    fn own_id(&self) -> &str {
        "own"
    }

    fn log_refused_submission(&self, _error: &Value) {}

    async fn call(&self, _account: &str, call: Call) -> Result<CallOutcome> {
        let arguments = call.arguments;
        Filter::<EmailCondition>::parse(arguments.get("filter"))?;
        crate::standard::parse::<Window>(arguments.clone())?
            .respond("0", 0..20_u8, None, |id| id.parse().ok())?;

        if let Some(since) = arguments.get("sinceState").and_then(Value::as_str).and_then(Since::parse) {
            assert_eq!(Since::parse(&since.to_string()), Some(since));
        }
        let created = arguments.get("create").and_then(Value::as_object).into_iter().flatten();
        for new in created.filter_map(|(_, new)| new.as_object()) {
            let wire = Draft::parse(new)?.write(&BTreeMap::new(), 0, "example.org");
            let described = describe_message(&wire)?;
            let names_bcc = |text: String| text.contains("bcc\"") || text.contains("header:bcc");
            let names_bcc = names_bcc(json!(new).to_string().to_ascii_lowercase());
            assert!(names_bcc || described["bcc"].is_null(), "a value has become a header field");
        }
        Ok(json!({ "list": [arguments] }).into())
    }

    async fn download(&self, _account: &str, blob: &str) -> Result<Option<Vec<u8>>> {
        Ok(Some(blob.as_bytes().to_vec()))
    }

    async fn upload(&self, _account: &str, content: Vec<u8>) -> Result<String> {
        Ok(content.len().to_string())
    }

    async fn store_copy(&self, _account: &str, copy: EmailCopy, _message: Vec<u8>) -> Result<Value> {
        Ok(copy.filing.into())
    }
}

/// Returns the response of an account that has `message`, if `text` is a request.
///
/// # Panics
/// If the request gets no response, or an invariant of a parser does not hold.
pub fn request(text: &[u8], message: &[u8]) -> Option<Value> {
    assert!(describe_message(text).is_ok());

    let site = model::SiteId::new(0)?;
    let options = Options {
        site,
        message_bytes_max: 1 << 20,
        can_submit: true,
        can_reply: true,
        sharing: Default::default(),
        sieve: crate::SieveOptions { script_bytes_max: 1 << 10, redirects_max: 1, extensions: &[] },
        push_key: None,
    };
    let run = |accounts: &dyn Accounts| {
        let parsed = Request::parse(text, &options);
        let request = parsed.inspect_err(|problem| assert!(problem.to_json()["type"].is_string())).ok()?;
        let response = request.run(accounts, String::new(), &Default::default()).now_or_never();
        assert!(response.as_ref().is_some_and(|response| response["methodResponses"].is_array()));
        response
    };

    run(&Parsers)?;
    run(&SimulatedAccounts::with_message(message, options.clone()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_seed_that_reads_and_writes_is_executed() {
        let (text, message) = include_str!("../../../fuzz/corpus/jmap/executed").split_once('\0').unwrap();
        let responses = &super::request(text.as_bytes(), message.as_bytes()).unwrap()["methodResponses"];

        assert!(responses.as_array().unwrap().iter().all(|response| response[0] != "error"), "{responses}");
        assert_eq!(responses[1][1]["list"][0]["subject"], "nested");
        assert!(responses[4][1]["created"]["d"]["id"].is_string(), "{responses}");
    }
}
