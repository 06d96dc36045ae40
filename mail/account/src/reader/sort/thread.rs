//! Threading algorithms (RFC 5256 §3). Step numbers are those of the RFC.
//!
//! Invariants:
//! - Links never form a loop, whatever the headers say. A self-reference is ignored.
//! - No function recurses over a thread, which may be a hundred thousand messages deep.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::BuildHasherDefault;

use model::Uid;

use super::key::{MessageIdHash, PassThroughHasher, SortData, SortValues, ThreadFields};

/// Maximum ancestors checked for a loop before linking a node that already has children. Beyond this depth
/// the link is omitted: real threads do not reach it, and a full check would take quadratic time.
const ANCESTORS_MAX: usize = 1000;

/// The threads of a mailbox, as trees of messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forest {
    pub nodes: Vec<Node>,
    /// Indexes into `nodes`, in thread order.
    pub roots: Vec<u32>,
}

/// A message and its replies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// `None` for a dummy that groups messages whose common parent is missing. Only a root can be a dummy.
    pub uid: Option<Uid>,
    /// Indexes into the forest's nodes, in thread order.
    pub children: Vec<u32>,
}

/// `ORDEREDSUBJECT`: sorts by subject, then by date. The first message of each subject is the parent of the
/// others.
pub(super) fn by_subject(values: &[SortValues]) -> Forest {
    let mut messages: Vec<(Uid, &ThreadFields)> = with_thread_fields(values).collect();
    messages.sort_by(|(uid, fields), (other_uid, other)| {
        (&fields.subject.base, fields.sent, uid).cmp(&(&other.subject.base, other.sent, other_uid))
    });

    let mut forest = Forest::default();
    let mut last: Option<(u32, &str)> = None;
    for (index, (uid, fields)) in (0..).zip(&messages) {
        forest.nodes.push(Node { uid: Some(*uid), children: Vec::new() });
        match last {
            Some((root, subject)) if subject == fields.subject.base => {
                if let Some(node) = forest.nodes.get_mut(root as usize) {
                    node.children.push(index);
                }
            }
            Some(_) | None => {
                forest.roots.push(index);
                last = Some((index, fields.subject.base.as_str()));
            }
        }
    }

    let first = |root: &u32| messages.get(*root as usize).map(|(uid, fields)| (fields.sent, *uid));
    forest.roots.sort_by_key(first);
    forest
}

/// `REFERENCES`.
pub(super) fn by_references(values: &[SortValues]) -> Forest {
    let mut threading = linked(values);
    threading.join_subjects();
    threading.sort_all();
    into_forest(threading)
}

/// `REFS`.
pub(super) fn by_replies(values: &[SortValues]) -> Forest {
    let mut threading = linked(values);
    threading.sort_all();
    let mut roots = std::mem::take(&mut threading.roots);
    roots.sort_by_cached_key(|root| {
        let latest = threading.post_order(&[*root]).into_iter().map(|at| threading.sort_key(at).0).max();
        (latest, threading.sort_key(*root).1)
    });
    into_forest(Threading { roots, ..threading })
}

/// Steps 1 to 3.
fn linked(values: &[SortValues]) -> Threading<'_> {
    let mut threading = Threading::default();
    // Most referenced messages are in the mailbox, so few dummies are needed.
    threading.by_id.reserve(values.len());
    threading.nodes.reserve(values.len());
    threading.wanted.reserve(values.len());
    for (uid, fields) in with_thread_fields(values) {
        threading.add(uid, fields);
    }
    threading.link();
    threading.prune();
    threading
}

fn into_forest(threading: Threading<'_>) -> Forest {
    Forest {
        nodes: threading
            .nodes
            .into_iter()
            .map(|knot| Node { uid: knot.uid, children: knot.children })
            .collect(),
        roots: threading.roots,
    }
}

fn with_thread_fields(values: &[SortValues]) -> impl Iterator<Item = (Uid, &ThreadFields)> {
    values.iter().filter_map(|place| match &place.by {
        SortData::Thread(fields) => Some((place.uid, &**fields)),
        SortData::Number(_) | SortData::Values(_) => None,
    })
}

/// A message, or a dummy for an id that is only referenced.
#[derive(Default)]
struct ThreadContainer<'a> {
    uid: Option<Uid>,
    parent: Option<u32>,
    /// Set during linking, before `children` is filled in.
    has_children: bool,
    children: Vec<u32>,
    /// The sent date. A dummy sorts by the date of its first child.
    sent: i64,
    subject: &'a str,
    is_reply: bool,
}

#[derive(Default)]
struct Threading<'a> {
    nodes: Vec<ThreadContainer<'a>>,
    by_id: HashMap<MessageIdHash, u32, BuildHasherDefault<PassThroughHasher>>,
    /// Each message with the references that are still to be linked.
    wanted: Vec<(u32, &'a [MessageIdHash])>,
    roots: Vec<u32>,
}

impl<'a> Threading<'a> {
    fn new_container(&mut self, knot: ThreadContainer<'a>) -> u32 {
        let at = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        self.nodes.push(knot);
        at
    }

    fn container(&self, at: u32) -> &ThreadContainer<'a> {
        &self.nodes[at as usize]
    }

    fn container_mut(&mut self, at: u32) -> &mut ThreadContainer<'a> {
        &mut self.nodes[at as usize]
    }

    /// Adds a message. If several share an id, the first keeps it and the others are treated as having none.
    fn add(&mut self, uid: Uid, fields: &'a ThreadFields) {
        let ThreadFields { sent, subject, id, references } = fields;
        let knot = ThreadContainer {
            uid: Some(uid),
            sent: *sent,
            subject: &subject.base,
            is_reply: subject.is_reply,
            ..ThreadContainer::default()
        };
        let at = self.new_container(knot);
        if let Some(id) = id {
            self.by_id.entry(*id).or_insert(at);
        }
        self.wanted.push((at, references));
    }

    /// Step 1: links messages according to their references.
    fn link(&mut self) {
        for (message, references) in std::mem::take(&mut self.wanted) {
            let mut above = None;
            for id in references {
                let next = match self.by_id.entry(*id) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(unknown) => {
                        let at = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
                        self.nodes.push(ThreadContainer::default());
                        *unknown.insert(at)
                    }
                };
                // 1.A: an existing link is not changed.
                if let Some(above) = above
                    && self.container(next).parent.is_none()
                {
                    self.link_child(above, next);
                }
                above = Some(next);
            }

            // 1.B: the message's own references replace an existing link, even if the new link would close a loop.
            if self.container(message).parent != above {
                self.container_mut(message).parent = None;
                if let Some(above) = above {
                    self.link_child(above, message);
                }
            }
        }
    }

    /// Makes the link unless it would close a loop.
    fn link_child(&mut self, above: u32, below: u32) {
        if above == below || (self.container(below).has_children && self.may_be_below(above, below)) {
            return;
        }
        self.container_mut(below).parent = Some(above);
        self.container_mut(above).has_children = true;
    }

    /// Whether the node descends from `ancestor`, or is too deep to check.
    fn may_be_below(&self, knot: u32, ancestor: u32) -> bool {
        let mut at = Some(knot);
        for _ in 0..ANCESTORS_MAX {
            match at {
                None => return false,
                Some(here) if here == ancestor => return true,
                Some(here) => at = self.container(here).parent,
            }
        }
        true
    }

    /// Steps 2 and 3: removes dummies and promotes their children. A root dummy with several children stays.
    fn prune(&mut self) {
        let count = u32::try_from(self.nodes.len()).unwrap_or(u32::MAX);
        let mut roots = Vec::new();
        for at in 0..count {
            match self.container(at).parent {
                Some(parent) => self.container_mut(parent).children.push(at),
                None => roots.push(at),
            }
        }

        for at in self.post_order(&roots) {
            if self.container(at).children.iter().all(|child| self.container(*child).uid.is_some()) {
                continue;
            }

            let children = std::mem::take(&mut self.container_mut(at).children);
            let mut kept = Vec::with_capacity(children.len());
            for child in children {
                match self.container(child).uid {
                    Some(_) => kept.push(child),
                    None => kept.append(&mut self.container_mut(child).children),
                }
            }
            self.container_mut(at).children = kept;
        }

        for root in roots {
            let knot = self.container_mut(root);
            match (knot.uid, knot.children.as_slice()) {
                (None, []) => {}
                (None, [only]) => {
                    let only = *only;
                    self.roots.push(only);
                }
                (Some(_), _) | (None, _) => self.roots.push(root),
            }
        }
    }

    /// All nodes of these trees, each after its descendants.
    fn post_order(&self, roots: &[u32]) -> Vec<u32> {
        let mut order = Vec::with_capacity(roots.len());
        let mut todo = roots.to_vec();
        while let Some(at) = todo.pop() {
            order.push(at);
            todo.extend(&self.container(at).children);
        }
        order.reverse();
        order
    }

    fn sort_key(&self, at: u32) -> (i64, Option<Uid>) {
        let knot = self.container(at);
        match (knot.uid, knot.children.first()) {
            // After pruning, no child of a dummy is a dummy.
            (None, Some(first)) => (self.container(*first).sent, self.container(*first).uid),
            (uid, _) => (knot.sent, uid),
        }
    }

    fn sort_children(&mut self, at: u32) {
        if self.container(at).children.len() < 2 {
            return;
        }
        let mut children = std::mem::take(&mut self.container_mut(at).children);
        children.sort_by_key(|child| self.sort_key(*child));
        self.container_mut(at).children = children;
    }

    /// The subject of a thread's root, or of its first child if the root is a dummy.
    fn thread_subject(&self, root: u32) -> &'a str {
        let knot = self.container(root);
        match (knot.uid, knot.children.first()) {
            (None, Some(first)) => self.container(*first).subject,
            (_, _) => knot.subject,
        }
    }

    /// Steps 4 and 5: merges threads that have the same subject.
    fn join_subjects(&mut self) {
        let mut roots = std::mem::take(&mut self.roots);
        for root in &roots {
            if self.container(*root).uid.is_none() {
                self.sort_children(*root);
            }
        }
        roots.sort_by_key(|root| self.sort_key(*root));

        let mut first = self.subject_table(&roots);
        let mut gone = vec![false; self.nodes.len()];
        for root in &roots {
            // This root may already have been merged into another.
            if gone[*root as usize] {
                continue;
            }
            let subject = self.thread_subject(*root);
            let Some(known) = first.get(subject).copied().filter(|known| known != root) else { continue };

            let joined = self.join(known, *root);
            gone[*root as usize] = true;
            if joined != known {
                gone[known as usize] = true;
                first.insert(subject, joined);
                self.roots.push(joined);
            }
        }

        self.roots.extend(roots.into_iter().filter(|root| !gone[*root as usize]));
    }

    /// Step 5.B: for each non-empty subject, the thread that the others are merged into.
    fn subject_table(&self, roots: &[u32]) -> HashMap<&'a str, u32> {
        let mut first: HashMap<&str, u32> = HashMap::new();
        for root in roots {
            let subject = self.thread_subject(*root);
            if subject.is_empty() {
                continue;
            }

            let known = first.entry(subject).or_insert(*root);
            let knot = self.container(*root);
            let before = self.container(*known);
            let is_original = before.is_reply && !knot.is_reply;
            if before.uid.is_some() && (knot.uid.is_none() || is_original) {
                *known = *root;
            }
        }
        first
    }

    /// Step 5.C: merges two threads and returns the resulting root.
    fn join(&mut self, known: u32, other: u32) -> u32 {
        let knot = self.container(other);
        let before = self.container(known);
        match (before.uid, knot.uid) {
            (None, None) => {
                let mut children = std::mem::take(&mut self.container_mut(other).children);
                self.container_mut(known).children.append(&mut children);
                known
            }
            (None, Some(_)) => {
                self.container_mut(known).children.push(other);
                known
            }
            (Some(_), _) if knot.is_reply && !before.is_reply => {
                self.container_mut(known).children.push(other);
                known
            }
            (Some(_), _) => self.new_container(ThreadContainer {
                children: vec![known, other],
                ..ThreadContainer::default()
            }),
        }
    }

    /// Step 6: sorts every set of siblings by date.
    fn sort_all(&mut self) {
        let mut roots = std::mem::take(&mut self.roots);
        for at in self.post_order(&roots) {
            self.sort_children(at);
        }
        roots.sort_by_key(|root| self.sort_key(*root));
        self.roots = roots;
    }
}
