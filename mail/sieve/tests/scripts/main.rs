//! Tests the crate's public API by running scripts on messages and checking the actions. Many examples come
//! from the RFCs.

mod compile_errors;
mod core;
mod editheader;
mod extensions;
mod limits;
mod mime;
mod random;
mod scanners_and_drafts;
mod vacation;

use std::collections::{BTreeMap, BTreeSet};

use model::{MailboxName, SpecialUse};
use sieve::{Account, Action, Delivery, Key, Mail, Outcome, Script, check};

/// A message modelled on the examples in RFC 5228.
const ROADRUNNER: &str = "Date: Tue, 1 Apr 1997 09:06:31 -0800 (PST)\r\n\
    From: coyote@desert.example.org\r\n\
    To: roadrunner@acme.example.com\r\n\
    Subject: I have a present for you\r\n\
    \r\n\
    Look, I'm sorry about the whole anvil thing, and I really\r\n\
    didn't mean to try and drop it on you from the top of the\r\n\
    cliff.\r\n";

/// A test account and the envelope of the mail delivered to it.
struct Ada {
    mailboxes: Vec<&'static str>,
    uses: BTreeMap<SpecialUse, &'static str>,
    scripts: BTreeMap<&'static str, Script>,
    /// The operator's scripts.
    global_scripts: BTreeMap<&'static str, Script>,
    remembered: BTreeSet<Key>,
    sender: &'static str,
    recipient: &'static str,
    now: i64,
    options: sieve::RunOptions,
}

impl Default for Ada {
    fn default() -> Self {
        Self {
            mailboxes: vec!["Archive", "Junk", "Lists/Rust", "Work"],
            uses: BTreeMap::from([(SpecialUse::Junk, "Junk")]),
            scripts: BTreeMap::new(),
            global_scripts: BTreeMap::new(),
            remembered: BTreeSet::new(),
            sender: "coyote@desert.example.org",
            recipient: "roadrunner+fast@acme.example.com",
            // 2023-11-14T22:13:20Z, a Tuesday.
            now: 1_700_000_000,
            options: sieve::RunOptions::default(),
        }
    }
}

impl Account for Ada {
    fn has_mailbox(&self, name: &MailboxName) -> bool {
        self.mailboxes.contains(&name.as_str())
    }

    fn mailbox_for(&self, purpose: SpecialUse) -> Option<MailboxName> {
        self.uses.get(&purpose).map(|name| MailboxName::new(name).expect("it is a name"))
    }

    fn script(&self, name: &str) -> Result<Option<Script>, String> {
        if name == "broken" { Err("line 3: x".to_owned()) } else { Ok(self.scripts.get(name).cloned()) }
    }

    fn global_script(&self, name: &str) -> Result<Option<Script>, String> {
        Ok(self.global_scripts.get(name).cloned())
    }

    fn remembers(&self, key: Key) -> bool {
        self.remembered.contains(&key)
    }
}

impl Ada {
    fn with_script(mut self, name: &'static str, text: &str) -> Self {
        self.scripts.insert(name, read(text));
        self
    }

    fn outcome(&self, script: &str, mail: &str) -> Outcome {
        self.outcome_of(&[script], mail)
    }

    /// Runs the scripts in sequence.
    fn outcome_of(&self, scripts: &[&str], mail: &str) -> Outcome {
        let scripts: Vec<Script> = scripts.iter().map(|script| read(script)).collect();
        let mail = Mail { octets: mail.as_bytes(), size: mail.len() as u64 };
        let delivery = Delivery {
            original_recipient: None,
            sender: self.sender,
            recipient: self.recipient,
            delimiter: "+",
            now: self.now,
            zone_minutes: 60,
            host: "mx.acme.example.com",
            protected: &["X-Verified".to_owned()],
            options: &self.options,
        };
        sieve::run(&scripts, mail, delivery, self)
    }

    /// Runs the script and summarizes its actions and errors in one line.
    fn summary(&self, script: &str, mail: &str) -> String {
        self.summary_of_all(&[script], mail)
    }

    fn summary_of_all(&self, scripts: &[&str], mail: &str) -> String {
        let outcome = self.outcome_of(scripts, mail);
        let actions = outcome.actions.iter().map(describe_action);
        let problems = outcome.diagnostics.iter().map(|diagnostic| format!("! {diagnostic}"));
        actions.chain(problems).collect::<Vec<_>>().join(", ")
    }
}

fn describe_action(action: &Action) -> String {
    match action {
        Action::Store(store) => {
            let system = store.flags.iter().map(|flag| flag.as_str().to_owned());
            let flags = system.chain(store.keywords.iter().map(|keyword| keyword.as_str().to_owned()));
            let flags: String = flags.map(|flag| format!(" {flag}")).collect();
            format!("{}{}{flags}", if store.create { "new " } else { "" }, store.mailbox)
        }
        Action::Redirect { to, .. } => format!("to {to}"),
        Action::Reject(reason) => format!("rejected: {reason}"),
        Action::Write(reply) => format!("wrote to {}", reply.to),
    }
}

fn read(script: &str) -> Script {
    check(script.as_bytes()).unwrap_or_else(|errors| panic!("{errors}\n{script}"))
}

/// Runs the script for the default account and summarizes the outcome.
fn summary(script: &str, mail: &str) -> String {
    Ada::default().summary(script, mail)
}

/// Whether a test holds for this message.
fn holds(requires: &str, test: &str, mail: &str) -> bool {
    let requires = if requires.is_empty() { String::new() } else { format!("require [{requires}];\r\n") };
    match summary(&format!("{requires}if {test} {{ discard; }}"), mail).as_str() {
        "" => true,
        "INBOX" => false,
        other => panic!("{test}: {other}"),
    }
}
