//! Conflicts about what users write beside their mail: access lists, metadata and Sieve scripts (rows 33 to 38).

use super::Theirs;
use crate::{Dot, MailboxId, Op, Record, SpecialUse, Stamp};

/// The name of a mailbox's purpose among its metadata (RFC 6154 §5.4).
const PURPOSE: &str = "/private/specialuse";

/// What is left of two changes. "Ours" are those of the site that noticed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Written {
    /// Both said what somebody may do in a mailbox, `None`: nothing. He may what both let him (V6).
    Rights { mailbox: MailboxId, identifier: String, ours: Option<String>, theirs: Option<String> },
    /// Both set a value of a mailbox, or of the account, or removed it: it is as we left it.
    Value { mailbox: Option<MailboxId>, key: String, ours_is_set: bool, theirs_is_set: bool },
    /// Both edited a script: ours has the name, and theirs is kept beside it.
    Script { name: String },
    /// They deleted a script that we edited: it is as we left it.
    KeptScript { name: String },
    /// Both said which script runs, or that none does: it is as we said.
    Activated { ours: Option<String>, theirs: Option<String> },
    /// They activated a script that we deleted: none runs.
    MissingScript { name: String },
}

impl Written {
    pub(super) fn row(&self) -> u8 {
        match self {
            Self::Rights { .. } => 33,
            Self::Value { .. } => 34,
            Self::Script { .. } => 36,
            Self::KeptScript { .. } => 37,
            Self::Activated { .. } | Self::MissingScript { .. } => 38,
        }
    }

    /// The mailbox on which it was written.
    pub fn mailbox(&self) -> Option<MailboxId> {
        match self {
            Self::Rights { mailbox, .. } => Some(*mailbox),
            Self::Value { mailbox, .. } => *mailbox,
            Self::Script { .. }
            | Self::KeptScript { .. }
            | Self::Activated { .. }
            | Self::MissingScript { .. } => None,
        }
    }
}

impl Theirs<'_> {
    pub(super) fn write(&self, record: &Record) -> Option<Written> {
        if let Op::Metadata { mailbox, key, value } = &record.op {
            self.set_value(*mailbox, key, value.as_deref())
        } else if let Op::SpecialUse { mailbox, purpose } = &record.op {
            self.set_purpose(*mailbox, *purpose)
        } else if let Op::Acl { mailbox, identifier, rights, observed } = &record.op {
            self.grant(*mailbox, identifier, rights.as_deref(), (observed, record.dot))
        } else if let Op::ScriptPut { name, observed, .. } = &record.op {
            self.put_script(name, *observed)
        } else if let Op::ScriptDelete { name, observed: Some(observed) } = &record.op {
            self.delete_script(name, *observed)
        } else if let Op::ScriptActivate { name } = &record.op {
            self.activate(name.as_deref())
        } else {
            None
        }
    }

    fn set_value(&self, mailbox: Option<MailboxId>, key: &str, theirs: Option<&[u8]>) -> Option<Written> {
        let ours = match mailbox {
            Some(mailbox) => self.state.mailbox(mailbox)?.written(key)?,
            None => self.state.facts.metadata.get(key)?,
        };
        let differs = ours.get().as_deref() != theirs && self.is_before(ours.stamp());
        differs.then(|| Written::Value {
            mailbox,
            key: key.to_owned(),
            ours_is_set: ours.get().is_some(),
            theirs_is_set: theirs.is_some(),
        })
    }

    fn set_purpose(&self, mailbox: MailboxId, theirs: Option<SpecialUse>) -> Option<Written> {
        let ours = self.state.mailbox(mailbox)?.purpose_written()?;
        // What configuration gave is nobody's change (R-ID2).
        let differs = *ours.get() != theirs && self.is_before(ours.stamp()) && self.stamp != Stamp::ZERO;
        differs.then(|| Written::Value {
            mailbox: Some(mailbox),
            key: PURPOSE.to_owned(),
            ours_is_set: ours.get().is_some(),
            theirs_is_set: theirs.is_some(),
        })
    }

    /// No change of rights is what is left, so neither is the later one: the site of the greater slot notices.
    fn grant(
        &self,
        mailbox: MailboxId,
        identifier: &str,
        theirs: Option<&str>,
        (observed, by): (&[Dot], Dot),
    ) -> Option<Written> {
        let site = self.state.clock().site();
        let ours = self.state.mailbox(mailbox)?.unseen_rights(identifier, observed, site)?;
        (ours != theirs && site > by.rid().site()).then(|| Written::Rights {
            mailbox,
            identifier: identifier.to_owned(),
            ours: ours.map(str::to_owned),
            theirs: theirs.map(str::to_owned),
        })
    }

    fn put_script(&self, name: &str, observed: Option<Stamp>) -> Option<Written> {
        let ours = self.state.facts.scripts.unseen(name, observed, self.state.clock().site())?;
        self.is_before(ours).then(|| Written::Script { name: name.to_owned() })
    }

    fn delete_script(&self, name: &str, observed: Stamp) -> Option<Written> {
        self.state.facts.scripts.unseen(name, Some(observed), self.state.clock().site())?;
        Some(Written::KeptScript { name: name.to_owned() })
    }

    /// Whoever activates a script has it: if it is not here, it was deleted.
    fn activate(&self, theirs: Option<&str>) -> Option<Written> {
        let scripts = &self.state.facts.scripts;
        if let Some(ours) = scripts.activation().filter(|ours| ours.stamp() > self.stamp) {
            let differs = ours.get().as_deref() != theirs && self.is_ours(ours.stamp());
            let (ours, theirs) = (ours.get().clone(), theirs.map(str::to_owned));
            return differs.then_some(Written::Activated { ours, theirs });
        }
        let missing = theirs.filter(|name| !scripts.has(name))?;
        Some(Written::MissingScript { name: missing.to_owned() })
    }
}
