//! Describes replication conflicts ([`model::state::Conflict`]) for operators, and stores the most recent
//! ones in the account's metadata.
//!
//! Invariants:
//! - A conflict is committed in the same batch as the operations that caused it.
//! - Each site writes its own list and replicates those of the other sites.

use bincode::Options;
use model::state::{Conflict, ConflictFinder, Mailbox, SettingConflict};
use model::{EntryId, MailboxId, Op, Record, SiteId};
use serde::{Deserialize, Serialize};

use crate::api::now::Now;
use crate::owner::Owner;
use crate::owner::migrate::adopt_maildir::ADOPTING_MAILBOX;
use crate::snapshot::metadata::MetadataKey;

/// Maximum conflicts in one site's list.
pub const CONFLICTS_MAX: usize = 50;
/// Prefix of the account metadata key of a site's list. The site's slot follows.
pub const CONFLICTS_PREFIX: &str = "/private/vendor/roost/conflicts/";
/// Format version of a stored list.
const VERSION: u8 = 1;

/// A readable description of concurrent changes at two sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictRecord {
    /// When the site detected the conflict, in UNIX milliseconds.
    pub unix_ms: u64,
    /// The row of the conflict table that applies.
    pub row: u8,
    /// The mailbox's name at the time, or a description of another subject, such as a script.
    pub mailbox: String,
    /// The first affected message. `None` if the conflict is not about a message.
    pub message: Option<ConflictMessage>,
    /// The number of messages with the same conflict, or 1.
    pub times: u32,
    /// The action of the site that detected the conflict.
    pub ours: ConflictAction,
    pub theirs: ConflictAction,
    pub became: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictMessage {
    pub entry: EntryId,
    pub uid: Option<u32>,
}

/// One site's side of a conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictAction {
    pub site: SiteId,
    pub what: String,
}

/// Conflicts that the owner has detected but not yet reported.
#[derive(Default)]
pub(crate) struct Conflicts {
    finder: ConflictFinder,
    found: Vec<(SiteId, Conflict)>,
    unreported: Vec<ConflictRecord>,
}

impl ConflictRecord {
    /// Formats the conflict as one sentence. `name` supplies the site names.
    pub fn line(&self, name: &dyn Fn(SiteId) -> String) -> String {
        let Self { row, mailbox, message, times, ours, theirs, became, .. } = self;
        let which = match (message, times) {
            (None, _) => String::new(),
            (Some(_), 2..) => format!(", {times} messages"),
            (Some(ConflictMessage { uid: Some(uid), .. }), _) => format!(", UID {uid}"),
            (Some(ConflictMessage { entry, uid: None }), _) => format!(", message {entry}"),
        };
        let [ours, theirs] = [ours, theirs].map(|deed| format!("site {} {}", name(deed.site), deed.what));
        format!("{mailbox}{which}: {ours}, {theirs}; {became} (row {row})")
    }

    fn is_like(&self, other: &Self) -> bool {
        let same = |conflict: &Self| Self { message: None, times: 0, ..conflict.clone() };
        self.message.is_some() && other.message.is_some() && same(self) == same(other)
    }
}

/// Decodes one site's list. The result is empty if the list is malformed or has a newer format.
pub fn decode(bytes: &[u8]) -> Vec<ConflictRecord> {
    let list = bytes.strip_prefix(&[VERSION]).map(|list| options().deserialize(list));
    list.and_then(Result::ok).unwrap_or_default()
}

fn options() -> impl Options {
    bincode::DefaultOptions::new()
}

/// Whether the conflict is about user data rather than Roost's internal metadata.
fn is_user_conflict(conflict: &Conflict) -> bool {
    let Conflict::Written(SettingConflict::Value { key, .. }) = conflict else { return true };
    MetadataKey::new(key).is_ok()
}

impl Owner {
    /// Returns the conflicts detected since the last call.
    pub fn take_conflicts(&mut self) -> Vec<ConflictRecord> {
        let unreported = std::mem::take(&mut self.replication.conflicts.unreported);
        // After a failure, the next owner applies the same operations and detects the conflicts again.
        if self.is_healthy() { unreported } else { Vec::new() }
    }

    /// Checks a peer's operation for conflicts. Call it before applying the operation.
    pub(crate) fn detect_conflicts(&mut self, record: &Record) {
        let site = record.dot.rid().site();
        if site != self.setup.site {
            let found = self.replication.conflicts.finder.find(&self.image.state, record);
            self.add_conflicts(site, found);
        }
    }

    pub(crate) fn add_conflicts(&mut self, with: SiteId, found: Vec<Conflict>) {
        let found = found.into_iter().filter(is_user_conflict);
        self.replication.conflicts.found.extend(found.map(|conflict| (with, conflict)));
    }

    /// Journals the detected conflicts. Call it after all received operations are applied.
    pub(crate) fn record_conflicts(&mut self, now: Now) {
        let mut unreported = self.first_merge_records(now);
        for (site, conflict) in std::mem::take(&mut self.replication.conflicts.found) {
            if self.is_moot(&conflict) {
                continue;
            }
            let noted = self.conflict_record(now, site, conflict);
            match unreported.iter_mut().find(|known| known.is_like(&noted) || **known == noted) {
                Some(known) if known.message.is_some() => known.times = known.times.saturating_add(1),
                // Several losing edits of the same item are reported once.
                Some(_) => {}
                None => unreported.push(noted),
            }
        }
        if unreported.is_empty() {
            return;
        }

        let key = format!("{CONFLICTS_PREFIX}{}", self.setup.site);
        let known = self.image.state.metadata().find(|(known, _)| *known == key);
        let mut kept = known.map_or_else(Vec::new, |(_, list)| decode(list));
        kept.extend(unreported.iter().cloned());
        kept.drain(..kept.len().saturating_sub(CONFLICTS_MAX));

        let mut value = vec![VERSION];
        match options().serialize_into(&mut value, &kept) {
            Ok(()) => {
                let stamp = self.stamp(now);
                self.issue(stamp, Op::Metadata { mailbox: None, key, value: Some(value) });
            }
            Err(error) => {
                self.log_failure("cannot encode the conflict list; the new conflicts are not stored", &error)
            }
        }
        self.replication.conflicts.unreported.extend(unreported);
    }

    /// Whether the conflict is about the ACL or metadata of a deleted mailbox, and so no longer matters, or about an
    /// adopted mailbox, which the [first merge](super::first_merge) reports.
    fn is_moot(&self, conflict: &Conflict) -> bool {
        let state = &self.image.state;
        if let Conflict::Created { mailbox } = conflict {
            return state.mailbox(*mailbox).is_some_and(|known| known.has_had_metadata(ADOPTING_MAILBOX));
        }

        let Conflict::Written(written) = conflict else { return false };
        let is_there = |id| state.mailbox(id).is_some_and(Mailbox::is_live) || state.has_entries(id);
        written.mailbox().is_some_and(|id| !is_there(id))
    }

    fn conflict_record(&mut self, now: Now, site: SiteId, conflict: Conflict) -> ConflictRecord {
        let row = conflict.row();
        let entry = match &conflict {
            Conflict::Delivered { entry }
            | Conflict::Flag { entry, .. }
            | Conflict::Removed { entry, .. }
            | Conflict::Moved { entry, .. }
            | Conflict::Returned { entry, .. }
            | Conflict::Refilled { entry, .. } => Some(*entry),
            Conflict::Created { .. }
            | Conflict::Renamed { .. }
            | Conflict::SameName { .. }
            | Conflict::Cycle { .. }
            | Conflict::Kept { .. }
            | Conflict::Subscribed { .. }
            | Conflict::Written(_) => None,
        };

        let placement = entry.and_then(|entry| self.image.state.place_of(entry));
        let uid = placement.and_then(|placement| placement.uid).map(|(_, uid)| uid.get());
        let here = placement
            .map_or_else(|| "a mailbox".to_owned(), |placement| self.display_name(placement.mailbox));
        let (mailbox, [ours, theirs, became]) = self.describe_conflict(conflict, here);

        ConflictRecord {
            unix_ms: now.unix_ms(),
            row,
            mailbox,
            message: entry.map(|entry| ConflictMessage { entry, uid }),
            times: 1,
            ours: ConflictAction { site: self.setup.site, what: ours },
            theirs: ConflictAction { site, what: theirs },
            became,
        }
    }

    /// Returns the conflict's subject, then the local action, the peer's action and the outcome.
    fn describe_conflict(&mut self, conflict: Conflict, here: String) -> (String, [String; 3]) {
        let said = |words: [&str; 3]| words.map(str::to_owned);
        match conflict {
            Conflict::Delivered { .. } => {
                (here, said(["took a delivery", "took the same one", "it is shown once"]))
            }
            Conflict::Flag { flag, on, .. } => {
                let did = |on| if on { format!("set {flag}") } else { format!("cleared {flag}") };
                let became = if on { "it is set" } else { "it is not set" };
                (here, [did(on), did(!on), became.to_owned()])
            }
            Conflict::Removed { from, undeleted, .. } => {
                let theirs = if undeleted { "took \\Deleted off it" } else { "changed its flags" };
                let from = from.map_or(here, |from| self.display_name(from));
                (from, said(["removed it", theirs, "it is gone"]))
            }
            Conflict::Moved { ours, theirs, .. } => {
                let [ours, theirs] = [ours, theirs].map(|to| self.display_name(to));
                let became =
                    if ours == theirs { "it is there once".into() } else { format!("it is in {ours}") };
                (here, [format!("moved it to {ours}"), format!("moved it to {theirs}"), became])
            }
            Conflict::Returned { theirs, .. } => {
                let to = self.display_name(theirs);
                (here, ["removed it".into(), format!("moved it to {to}"), format!("it is in {to}")])
            }
            Conflict::Created { mailbox } => {
                let became = "it is one mailbox with the mail of both";
                (self.display_name(mailbox), said(["made it", "made it", became]))
            }
            Conflict::Renamed { mailbox, theirs } => {
                let name = self.display_name(mailbox);
                (
                    name.clone(),
                    [
                        format!("named it {name}"),
                        format!("named it {}", theirs.level),
                        format!("it is {name}"),
                    ],
                )
            }
            Conflict::SameName { ours, theirs } => {
                let ours = self.display_name(ours);
                let theirs = self.display_name(theirs);
                let became = format!("the first is {ours}");
                (theirs, ["gave it to a mailbox".into(), "gave it to another".into(), became])
            }
            Conflict::Cycle { ours, theirs } => {
                let ours = self.display_name(ours);
                let theirs = self.display_name(theirs);
                (
                    theirs,
                    [format!("put {ours} into it"), "put it into that".into(), "it is at the top".into()],
                )
            }
            Conflict::Kept { mailbox } => {
                let became = "it is there with all of its messages";
                (self.display_name(mailbox), said(["renamed it", "deleted it", became]))
            }
            Conflict::Refilled { mailbox, .. } => {
                let became = "it is there with what came";
                (self.display_name(mailbox), said(["put mail into it", "deleted it", became]))
            }
            Conflict::Subscribed { name, on } => {
                let did = ["unsubscribed from it", "subscribed to it"];
                let became = if on { "it is subscribed" } else { "it is not subscribed" };
                (name, said([did[usize::from(on)], did[usize::from(!on)], became]))
            }
            Conflict::Written(written) => self.describe_write_conflict(written),
        }
    }

    /// Like [`Self::describe_conflict`], for ACLs, metadata and scripts.
    fn describe_write_conflict(&mut self, written: SettingConflict) -> (String, [String; 3]) {
        let script = |name: String| format!("Sieve script {name}");
        let said = |words: [&str; 3]| words.map(str::to_owned);
        match written {
            SettingConflict::Rights { mailbox, identifier, ours, theirs } => {
                let did = |rights: Option<String>| match rights {
                    Some(rights) => format!("set the rights of {identifier} to {rights}"),
                    None => format!("removed the rights of {identifier}"),
                };
                let known = self.image.state.mailbox(mailbox);
                let left = known.and_then(|known| known.acl().find(|(who, _)| *who == identifier));
                let became = match left {
                    Some((_, rights)) => format!("they are {rights} until somebody sets them anew"),
                    None => "there are none until somebody sets them anew".to_owned(),
                };
                (self.display_name(mailbox), [did(ours), did(theirs), became])
            }
            SettingConflict::Value { mailbox, key, ours_is_set, theirs_is_set } => {
                let did = |is_set| if is_set { format!("set {key}") } else { format!("removed {key}") };
                let became = if ours_is_set { "the later value stays" } else { "it stays removed" };
                let of =
                    mailbox.map_or_else(|| "the account".to_owned(), |mailbox| self.display_name(mailbox));
                (of, [did(ours_is_set), did(theirs_is_set), became.to_owned()])
            }
            SettingConflict::Script { name } => {
                let became = "the later edit has the name, and the other is kept beside it";
                (script(name), said(["edited it", "edited it", became]))
            }
            SettingConflict::KeptScript { name } => {
                (script(name), said(["edited it", "deleted it", "it is there as it was edited"]))
            }
            SettingConflict::Activated { ours, theirs } => {
                let did = |name: &Option<String>| match name {
                    Some(name) => format!("activated {name}"),
                    None => "deactivated all".to_owned(),
                };
                let became = match &ours {
                    Some(name) => format!("{name} is active"),
                    None => "none is active".to_owned(),
                };
                ("Sieve scripts".to_owned(), [did(&ours), did(&theirs), became])
            }
            SettingConflict::MissingScript { name } => {
                let became = "it is active and missing: all mail comes into INBOX";
                (script(name), said(["deleted it", "activated it", became]))
            }
        }
    }

    /// The mailbox's name. For a deleted mailbox, the last level of its name, or else its id.
    pub(crate) fn display_name(&mut self, mailbox: MailboxId) -> String {
        match self.image.view_builder.name_of(&self.image.state, mailbox) {
            Some(name) => name.as_str().to_owned(),
            None => {
                let name = self.image.state.mailbox(mailbox).and_then(|known| known.name());
                name.map_or_else(|| mailbox.to_string(), |name| name.path.level.clone())
            }
        }
    }
}
