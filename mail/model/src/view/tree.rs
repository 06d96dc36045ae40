//! Builds the mailbox hierarchy and gives each mailbox its visible name (V4, V5).
//!
//! Names are assigned one depth at a time. This finds clashes among all mailboxes that would have the same
//! full name, even if their parents differ.

use std::collections::{BTreeMap, BTreeSet};

use crate::name::SEPARATOR;
use crate::state::{AccountState, Mailbox};
use crate::{MailboxId, MailboxName, Stamp};

/// The top-level name of a mailbox whose own name is invalid.
const FALLBACK_NAME: &str = "Mailbox";
/// Minimum number of hex digits of the mailbox id in the suffix that resolves a name clash.
const SUFFIX_DIGITS: usize = 4;

pub(super) struct Tree {
    nodes: BTreeMap<MailboxId, Node>,
}

struct Node {
    parent: Option<MailboxId>,
    level: String,
    /// True if the mailbox is selectable (V4). Otherwise it is only in the tree because it has descendants.
    exists: bool,
    /// The priority in a name clash. INBOX comes first. Mailboxes with a live claim come before those that
    /// only exist because entries arrived after their deletion (conflict table row 28). Then the oldest claim
    /// wins (V5).
    rank: Rank,
    /// True if the mailbox was detached to break a cycle. It is shown at the top level, with a suffix.
    uprooted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_other: bool,
    unclaimed: bool,
    stamp: Stamp,
    id: MailboxId,
}

/// A mailbox and its visible name. A deleted mailbox can have the same name as another.
pub(super) struct NamedNode {
    pub(super) id: MailboxId,
    pub(super) name: MailboxName,
    pub(super) exists: bool,
}

impl Tree {
    pub(super) fn of(state: &AccountState) -> Self {
        let inbox = state.inbox();
        let mut nodes = BTreeMap::from([(inbox, Node::inbox(inbox))]);
        for (id, mailbox) in state.mailboxes() {
            if id != inbox && (mailbox.is_live() || state.has_entries(id)) {
                nodes.insert(id, Node::of(id, mailbox, true));
            }
        }
        let mut tree = Self { nodes };
        tree.add_deleted_ancestors(state);
        tree.break_cycles();
        tree
    }

    /// Adds the deleted mailboxes that still have descendants (conflict table row 29).
    fn add_deleted_ancestors(&mut self, state: &AccountState) {
        let mut wanted: Vec<_> = self.nodes.values().filter_map(|node| node.parent).collect();
        while let Some(id) = wanted.pop() {
            if !self.nodes.contains_key(&id)
                && let Some(mailbox) = state.mailbox(id)
            {
                let node = Node::of(id, mailbox, false);
                wanted.extend(node.parent);
                self.nodes.insert(id, node);
            }
        }
    }

    /// Removes the edge with the lowest stamp from every cycle (V5). Each node has at most one parent, so a
    /// walk upwards meets at most one cycle.
    fn break_cycles(&mut self) {
        let mut walked: BTreeSet<MailboxId> = BTreeSet::new();
        let starts: Vec<_> = self.nodes.keys().copied().collect();
        for start in starts {
            let mut path = Vec::new();
            let mut on_path = BTreeSet::new();
            let mut next = Some(start);
            while let Some(id) = next
                && !walked.contains(&id)
                && on_path.insert(id)
            {
                path.push(id);
                next = self.nodes.get(&id).and_then(|node| node.parent);
            }
            walked.extend(&path);

            let Some(meeting) = next.filter(|id| on_path.contains(id)) else { continue };
            let cycle = path.iter().skip_while(|id| **id != meeting);
            let lowest = cycle.min_by_key(|id| self.nodes.get(id).map(|node| (node.rank.stamp, **id)));
            if let Some(node) = lowest.and_then(|id| self.nodes.get_mut(id)) {
                node.parent = None;
                node.uprooted = true;
            }
        }
    }

    pub(super) fn names(&self) -> Vec<NamedNode> {
        let mut children: BTreeMap<MailboxId, Vec<MailboxId>> = BTreeMap::new();
        let mut top = Vec::new();
        for (id, node) in &self.nodes {
            match node.parent.filter(|parent| self.nodes.contains_key(parent)) {
                Some(parent) => children.entry(parent).or_default().push(*id),
                // A mailbox whose parent is unknown also goes to the top level.
                None => top.push(*id),
            }
        }

        let mut naming = NameAssigner { nodes: &self.nodes, names: BTreeMap::new(), taken: BTreeSet::new() };
        let mut misplaced = naming.descend(top, &children);
        while let Some(id) = misplaced.pop() {
            naming.name_at_top(id);
            let below = children.get(&id).cloned().unwrap_or_default();
            misplaced.extend(naming.descend(below, &children));
        }

        let named = |(id, name)| {
            let exists = self.nodes.get(&id).is_some_and(|node| node.exists);
            NamedNode { id, name, exists }
        };
        naming.names.into_iter().map(named).collect()
    }
}

impl Node {
    fn inbox(id: MailboxId) -> Self {
        let rank = Rank { is_other: false, unclaimed: false, stamp: Stamp::ZERO, id };
        Self { parent: None, level: "INBOX".to_owned(), exists: true, rank, uprooted: false }
    }

    fn of(id: MailboxId, mailbox: &Mailbox, exists: bool) -> Self {
        let claim = mailbox.name();
        let stamp = claim.map_or(Stamp::ZERO, |claim| claim.stamp);
        Self {
            parent: claim.and_then(|claim| claim.path.parent),
            level: claim.map_or_else(String::new, |claim| claim.path.level.clone()),
            exists,
            rank: Rank { is_other: true, unclaimed: !mailbox.is_live(), stamp, id },
            uprooted: false,
        }
    }

    /// The last level of the mailbox's name, if it is valid.
    fn level(&self) -> Option<&str> {
        let valid = !self.level.contains(SEPARATOR) && MailboxName::new(&self.level).is_ok();
        valid.then_some(self.level.as_str())
    }
}

struct NameAssigner<'a> {
    nodes: &'a BTreeMap<MailboxId, Node>,
    names: BTreeMap<MailboxId, MailboxName>,
    /// Names of mailboxes that exist.
    taken: BTreeSet<MailboxName>,
}

impl NameAssigner<'_> {
    /// Names these mailboxes and their descendants, one depth at a time. Returns those that have no valid
    /// name in their position.
    fn descend(
        &mut self,
        from: Vec<MailboxId>,
        children: &BTreeMap<MailboxId, Vec<MailboxId>>,
    ) -> Vec<MailboxId> {
        let mut misplaced = Vec::new();
        let mut depth = from;
        while !depth.is_empty() {
            let lost = self.name_one_depth(&depth);
            let named = depth.iter().filter(|id| !lost.contains(id));
            depth = named.filter_map(|id| children.get(id)).flatten().copied().collect();
            misplaced.extend(lost);
        }

        // The caller pops from the end, so the oldest claim is named first.
        misplaced.sort_by_key(|id| std::cmp::Reverse(self.nodes.get(id).map(|node| node.rank)));
        misplaced
    }

    fn name_one_depth(&mut self, depth: &[MailboxId]) -> BTreeSet<MailboxId> {
        let mut nodes: Vec<_> = depth.iter().filter_map(|id| Some((*id, self.nodes.get(id)?))).collect();
        nodes.sort_by_key(|(_, node)| (node.uprooted, node.rank));

        let mut lost = BTreeSet::new();
        let mut without = Vec::new();
        for (id, node) in nodes {
            match self.plain_name(node) {
                None => _ = lost.insert(id),
                Some(name) if !node.exists && !node.uprooted => _ = self.names.insert(id, name),
                Some(name) if !node.uprooted && self.taken.insert(name.clone()) => {
                    self.names.insert(id, name);
                }
                Some(name) => without.push((id, name)),
            }
        }

        for (id, name) in without {
            match self.suffixed(id, name.as_str()) {
                Some(name) => self.assign(id, name),
                None => _ = lost.insert(id),
            }
        }
        lost
    }

    /// The mailbox's claimed level, appended to the visible name of its parent.
    fn plain_name(&self, node: &Node) -> Option<MailboxName> {
        let level = node.level()?;
        let parent = node.parent.and_then(|parent| self.names.get(&parent));
        let name = parent.map_or_else(|| level.to_owned(), |parent| format!("{parent}{SEPARATOR}{level}"));
        MailboxName::new(&name).ok()
    }

    /// Returns `name~hhhh`, with as many digits of the id as are needed to make it unique.
    fn suffixed(&self, id: MailboxId, name: &str) -> Option<MailboxName> {
        let hex = id.to_string();
        let digits = (SUFFIX_DIGITS..=hex.len()).filter_map(|digits| hex.get(..digits));
        let mut candidates = digits.map_while(|digits| MailboxName::new(&format!("{name}~{digits}")).ok());
        candidates.find(|name| self.is_free(name))
    }

    /// Whether the name is unused. Names of deleted mailboxes are avoided too, because a later claim may want
    /// them.
    fn is_free(&self, name: &MailboxName) -> bool {
        !self.taken.contains(name) && !self.names.values().any(|used| used == name)
    }

    fn assign(&mut self, id: MailboxId, name: MailboxName) {
        self.taken.insert(name.clone());
        self.names.insert(id, name);
    }

    fn name_at_top(&mut self, id: MailboxId) {
        let level = self.nodes.get(&id).and_then(Node::level);
        let own =
            level.and_then(|level| self.suffixed(id, level)).or_else(|| self.suffixed(id, FALLBACK_NAME));
        // The name with all 32 digits is only taken if a user chose it. In that case, add a counter until a
        // name is free.
        let numbered = || (0u64..).find_map(|n| self.suffixed(id, &format!("{FALLBACK_NAME}~{n}")));
        if let Some(name) = own.or_else(numbered) {
            self.assign(id, name);
        }
    }
}
