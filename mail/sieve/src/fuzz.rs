//! Properties that must hold for any script and message. Used by the fuzzer and the tests.

use model::{MailboxName, SpecialUse};

use crate::{Account, Action, Delivery, Key, Mail, Script, check};

/// An account with one folder, in which every script name resolves to the script under test.
struct SieveFuzzAccount(Script);

impl Account for SieveFuzzAccount {
    fn has_mailbox(&self, name: &MailboxName) -> bool {
        name.as_str() == "a"
    }

    fn mailbox_for(&self, purpose: SpecialUse) -> Option<MailboxName> {
        if purpose == SpecialUse::Junk { MailboxName::new("a").ok() } else { None }
    }

    fn script(&self, _: &str) -> Result<Option<Script>, String> {
        Ok(Some(self.0.clone()))
    }

    fn global_script(&self, name: &str) -> Result<Option<Script>, String> {
        self.script(name)
    }

    fn remembers(&self, key: Key) -> bool {
        key.0[0] < 128
    }
}

/// Compiles `text` and, if it is valid, runs it on `mail`.
///
/// # Panics
/// If this crate violates an invariant.
pub fn script(text: &[u8], mail: &[u8]) {
    let script = match check(text) {
        Ok(script) => script,
        Err(errors) => {
            assert!(errors.iter().count() > 0);
            return;
        }
    };

    let mail = Mail { octets: mail, size: mail.len() as u64 };
    let delivery = Delivery {
        original_recipient: None,
        sender: "sender@example.org",
        recipient: "a+b@example.org",
        delimiter: "+",
        now: 1_700_000_000,
        zone_minutes: 60,
        host: "mx.example.org",
        protected: &[],
        options: &crate::RunOptions::default(),
    };
    let account = SieveFuzzAccount(script.clone());

    let outcome = script.run(mail, delivery, &account);
    assert_eq!(outcome, script.run(mail, delivery, &account));

    let mut mailboxes: Vec<_> = outcome
        .actions
        .iter()
        .filter_map(|action| match action {
            Action::Store(store) => Some(&store.mailbox),
            Action::Redirect { .. } | Action::Reject(_) | Action::Write(_) => None,
        })
        .collect();
    let count = mailboxes.len();
    mailboxes.sort();
    mailboxes.dedup();
    assert_eq!(mailboxes.len(), count);
}
