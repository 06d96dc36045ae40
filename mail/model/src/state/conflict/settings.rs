//! Conflicts over ACLs, metadata and Sieve scripts (conflict table rows 33 to 38).

use super::PeerChange;
use crate::{Dot, MailboxId, Op, Record, SpecialUse, Stamp};

/// The metadata key of a mailbox's special use (RFC 6154 §5.4).
const SPECIAL_USE_KEY: &str = "/private/specialuse";

/// A conflict over a setting, and its outcome. `ours` refers to this site, which detected it, and `theirs` to
/// the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingConflict {
    /// Both sites set an identifier's rights (`None` means no rights). Only the rights that both granted
    /// apply (V6).
    Rights { mailbox: MailboxId, identifier: String, ours: Option<String>, theirs: Option<String> },
    /// Both sites set or removed a metadata value of a mailbox or of the account. The local change wins.
    Value { mailbox: Option<MailboxId>, key: String, ours_is_set: bool, theirs_is_set: bool },
    /// Both sites edited a script. The local version keeps the name, and the peer's becomes a conflict copy.
    Script { name: String },
    /// The peer deleted a script that this site edited. The edit survives.
    KeptScript { name: String },
    /// Both sites activated or deactivated a script. The local change wins.
    Activated { ours: Option<String>, theirs: Option<String> },
    /// The peer activated a script that this site deleted. No script runs.
    MissingScript { name: String },
}

impl SettingConflict {
    pub(super) fn row(&self) -> u8 {
        match self {
            Self::Rights { .. } => 33,
            Self::Value { .. } => 34,
            Self::Script { .. } => 36,
            Self::KeptScript { .. } => 37,
            Self::Activated { .. } | Self::MissingScript { .. } => 38,
        }
    }

    /// The affected mailbox, or `None` for a setting of the account.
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

impl PeerChange<'_> {
    pub(super) fn change_setting(&self, record: &Record) -> Option<SettingConflict> {
        if let Op::Metadata { mailbox, key, value } = &record.op {
            self.set_value(*mailbox, key, value.as_deref())
        } else if let Op::SpecialUse { mailbox, purpose } = &record.op {
            self.set_special_use(*mailbox, *purpose)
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

    fn set_value(
        &self,
        mailbox: Option<MailboxId>,
        key: &str,
        theirs: Option<&[u8]>,
    ) -> Option<SettingConflict> {
        let ours = match mailbox {
            Some(mailbox) => self.state.mailbox(mailbox)?.metadata_register(key)?,
            None => self.state.facts.metadata.get(key)?,
        };
        let differs = ours.get().as_deref() != theirs && self.is_before(ours.stamp());
        differs.then(|| SettingConflict::Value {
            mailbox,
            key: key.to_owned(),
            ours_is_set: ours.get().is_some(),
            theirs_is_set: theirs.is_some(),
        })
    }

    fn set_special_use(&self, mailbox: MailboxId, theirs: Option<SpecialUse>) -> Option<SettingConflict> {
        let ours = self.state.mailbox(mailbox)?.special_use_register()?;
        // A value from the configuration is not a user's change (R-ID2).
        let differs = *ours.get() != theirs && self.is_before(ours.stamp()) && self.stamp != Stamp::ZERO;
        differs.then(|| SettingConflict::Value {
            mailbox: Some(mailbox),
            key: SPECIAL_USE_KEY.to_owned(),
            ours_is_set: ours.get().is_some(),
            theirs_is_set: theirs.is_some(),
        })
    }

    /// Concurrent ACL changes are combined, so neither wins by its stamp. The site with the greater slot
    /// reports the conflict.
    fn grant(
        &self,
        mailbox: MailboxId,
        identifier: &str,
        theirs: Option<&str>,
        (observed, by): (&[Dot], Dot),
    ) -> Option<SettingConflict> {
        let site = self.state.clock().site();
        let ours = self.state.mailbox(mailbox)?.unseen_rights(identifier, observed, site)?;
        (ours != theirs && site > by.rid().site()).then(|| SettingConflict::Rights {
            mailbox,
            identifier: identifier.to_owned(),
            ours: ours.map(str::to_owned),
            theirs: theirs.map(str::to_owned),
        })
    }

    fn put_script(&self, name: &str, observed: Option<Stamp>) -> Option<SettingConflict> {
        let ours = self.state.facts.scripts.concurrent_version(name, observed, self.state.clock().site())?;
        self.is_before(ours).then(|| SettingConflict::Script { name: name.to_owned() })
    }

    fn delete_script(&self, name: &str, observed: Stamp) -> Option<SettingConflict> {
        self.state.facts.scripts.concurrent_version(name, Some(observed), self.state.clock().site())?;
        Some(SettingConflict::KeptScript { name: name.to_owned() })
    }

    /// A site can only activate a script that it has. If the script is missing here, it was deleted.
    fn activate(&self, theirs: Option<&str>) -> Option<SettingConflict> {
        let scripts = &self.state.facts.scripts;
        if let Some(ours) = scripts.activation().filter(|ours| ours.stamp() > self.stamp) {
            let differs = ours.get().as_deref() != theirs && self.is_ours(ours.stamp());
            let ours = ours.get().clone();
            let theirs = theirs.map(str::to_owned);
            return differs.then_some(SettingConflict::Activated { ours, theirs });
        }
        let missing = theirs.filter(|name| !scripts.has(name))?;
        Some(SettingConflict::MissingScript { name: missing.to_owned() })
    }
}
