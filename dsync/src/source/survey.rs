//! The mailboxes of a source, and how an IMAP server's list of them becomes local names.
//!
//! Invariants
//! - No two mailboxes of a source get the same path or the same name.

use std::collections::{BTreeMap, BTreeSet};

use crate::imap::{Namespace, SourceListEntry, SourceNamespaceKind};
use crate::listing::{SourceMailbox, SourceStatus};
use crate::names::{AssignedNames, SourceNaming, path};

/// The mailboxes and subscriptions of a source account.
#[derive(Debug, Default)]
pub(crate) struct SourceSurvey {
    pub(crate) mailboxes: Vec<SourceMailbox>,
    /// Listed mailboxes whose status could not be fetched, each with the reason.
    pub(crate) refused: Vec<(SourceMailbox, String)>,
    /// Mailboxes outside the user's namespaces whose names look like the user's own.
    pub(crate) outside: Vec<SkippedMailbox>,
    /// Parts of a store that cannot be read. Any mailbox or message may be missing because of them.
    pub(crate) damage: Vec<SkippedMailbox>,
    /// The subscribed paths, or `None` if the source refuses to list them.
    pub(crate) subscriptions: Option<BTreeSet<String>>,
}

/// A mailbox, or another part of the source, that the run skips.
#[derive(Debug)]
pub(crate) struct SkippedMailbox {
    pub(crate) path: String,
    pub(crate) why: String,
    /// True if skipping it is an error, because it may hold mail that exists nowhere else.
    pub(crate) is_error: bool,
}

/// A server's NAMESPACE, LIST and LSUB results.
pub(crate) struct ServerLists {
    pub(crate) namespace: Namespace,
    pub(crate) mailboxes: Vec<SourceListEntry>,
    pub(crate) subscriptions: Option<Vec<SourceListEntry>>,
    pub(crate) utf8: bool,
}

impl ServerLists {
    /// Builds a survey without mailbox statuses. With `takes_undeclared`, mailboxes outside every namespace
    /// are treated as personal.
    pub(crate) fn survey(&self, takes_undeclared: bool) -> SourceSurvey {
        let naming = self.naming();
        let levels = |listed: &SourceListEntry| naming.levels(&listed.wire, listed.separator);
        let space = |listed: &SourceListEntry| match self.namespace.kind_of(&listed.wire) {
            SourceNamespaceKind::Undeclared if takes_undeclared => SourceNamespaceKind::Personal,
            space @ (SourceNamespaceKind::Personal
            | SourceNamespaceKind::Shared
            | SourceNamespaceKind::SharedAtRoot
            | SourceNamespaceKind::Undeclared) => space,
        };

        let subscriptions = self.subscriptions.as_ref().map(|all| {
            let own = all.iter().filter(|listed| space(listed) == SourceNamespaceKind::Personal);
            own.filter_map(levels).map(|levels| path(&levels)).collect()
        });
        let mut survey = SourceSurvey { subscriptions, ..SourceSurvey::default() };

        let mut own = BTreeMap::new();
        for listed in self.mailboxes.iter().filter(|listed| !listed.is_empty_name) {
            let Some(levels) = levels(listed) else { continue };
            let left_out =
                |why: &str, is_error| SkippedMailbox { path: path(&levels), why: why.into(), is_error };
            match space(listed) {
                SourceNamespaceKind::Personal => {
                    // Of two mailboxes with the same levels, the one in the main namespace keeps the name.
                    let is_secondary = !listed.wire.starts_with(naming.prefix.as_bytes());
                    own.entry((levels, is_secondary, canonical_name(listed))).or_insert(listed);
                }
                SourceNamespaceKind::Shared => {}
                SourceNamespaceKind::SharedAtRoot => {
                    survey.outside.push(left_out("a public mailbox, not the user's", false))
                }
                SourceNamespaceKind::Undeclared => {
                    let why = "it is in no namespace of the server; copy it with --mailbox, or use --skip";
                    survey.outside.push(left_out(why, true));
                }
            }
        }

        let mut given = AssignedNames::default();
        let mut paths = BTreeSet::new();
        for ((levels, ..), SourceListEntry { wire, special_use, .. }) in own {
            let mut path = path(&levels);
            while !paths.insert(path.clone()) {
                path = format!("{path} [{}]", wire.escape_ascii());
            }

            let wire = wire.clone();
            let name = given.assign(&levels);
            let special_use = *special_use;
            survey.mailboxes.push(SourceMailbox {
                wire,
                path,
                name,
                special_use,
                status: SourceStatus::default(),
            });
        }
        survey
    }

    /// Determines the server's naming scheme. If it declares no namespace and all mailboxes are below INBOX,
    /// that is taken as the prefix.
    fn naming(&self) -> SourceNaming {
        let below = |listed: &SourceListEntry| {
            let separator = listed.separator?;
            let start = listed.wire.get(..6)?;
            (start[..5].eq_ignore_ascii_case(b"INBOX") && start[5] == separator as u8).then(|| start.to_vec())
        };

        let others = self.mailboxes.iter().filter(|listed| !listed.wire.eq_ignore_ascii_case(b"INBOX"));
        let prefixes: Option<Vec<_>> = others.map(below).collect();
        let guessed = prefixes.and_then(|prefixes| prefixes.into_iter().next());
        let prefix = self.namespace.own.first().cloned().or(guessed).unwrap_or_default();
        SourceNaming { prefix: String::from_utf8_lossy(&prefix).into_owned(), utf8: self.utf8 }
    }
}

/// Normalizes a name, ignoring the case of INBOX and a trailing separator.
fn canonical_name(listed: &SourceListEntry) -> &[u8] {
    let bare = listed.separator.and_then(|separator| listed.wire.strip_suffix(&[separator as u8]));
    let bare = bare.unwrap_or(&listed.wire);
    if bare.eq_ignore_ascii_case(b"INBOX") { b"" } else { bare }
}
