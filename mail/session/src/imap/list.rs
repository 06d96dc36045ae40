//! LIST with the extensions of RFC 5258, 5819, 6154, 8440 and 9590, and LSUB.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use account::snapshot::{MailboxEntry, MailboxKind};
use account::{MailboxView, Request, Scan, Snapshot};
use codec::imap::command::{ListCommand, ListReturn, ListSelection, StatusItem};
use codec::imap::response::{ListAttribute, ListEntry};
use codec::imap::{Code, Encoder, ListPattern, MailboxError, MailboxNaming, NameEncoding, Tag, WireMailbox};
use model::MailboxName;
use model::name::{NAME_BYTES_MAX, SEPARATOR, composed};
use model::rights::{Right, Rights};

use super::mailbox::status_values;
use super::metadata::write_listed;
use super::shared::SharedAccount;
use super::{Imap, OnReply, StartResult, Step, User, no, ok};

/// Maximum patterns in one LIST.
const PATTERNS_MAX: usize = 64;
/// Maximum comparisons of a pattern's byte with a name's byte in one LIST. They take a few seconds.
const COMPARISONS_MAX: usize = 1 << 30;

/// A LIST that is waiting for a fresh snapshot.
pub(super) struct PendingList {
    patterns: Vec<Pattern>,
    selection: ListSelection,
    returns: ListReturn,
    extended: bool,
    /// The original command, for forwarding to other accounts.
    pub(super) command: ListCommand,
}

impl Imap {
    pub(super) fn list(&mut self, list: &ListCommand) -> StartResult {
        let names = self.options.names;
        let reference = decode_lenient(names, |names| list.reference.text(names));
        if list.patterns.len() > PATTERNS_MAX {
            return Err(no(Code::Limit, format!("At most {PATTERNS_MAX} patterns")));
        }
        let patterns: Vec<_> =
            list.patterns.iter().map(|pattern| Pattern::new(&reference, pattern, names)).collect();

        // "An empty ("" string) mailbox name argument is a special request to return the hierarchy delimiter and the
        // root name of the name given in the reference" (RFC 3501 §6.3.8).
        if !list.extended && list.patterns.iter().all(|pattern| pattern.as_bytes().is_empty()) {
            let root = if reference.starts_with(SEPARATOR) { "/" } else { "" };
            self.encoder().list_root(root);
            return Ok(Step::Done(ok("List completed")));
        }

        let Some(user) = &self.user else { return Err(super::client_bug("Log in first")) };
        if is_too_complex(&patterns, &user.snapshot) {
            return Err(no(Code::Limit, "The patterns are too complex for this many mailboxes"));
        }

        let items = list.returns.status.clone();
        if items.as_ref().is_some_and(|items| items.contains(&StatusItem::HighestModSeq)) {
            self.enable_condstore();
        }

        let selection = list.selection;
        let returns = list.returns.clone();
        let listing = PendingList {
            patterns,
            selection,
            returns,
            extended: list.extended || self.has_mode(super::Modes::REV2),
            command: list.clone(),
        };

        // Other programs can create mailboxes and deliver to unselected ones. Scan messages only if STATUS
        // counts are requested.
        let request = if listing.returns.status.is_some() {
            Request::Scan(Scan::Messages { mailbox: None })
        } else {
            Request::Scan(Scan::NewMailboxes)
        };
        self.request_account(request, OnReply::List(Box::new(listing)))
    }

    pub(super) fn listed(&mut self, tag: &Tag, listing: Box<PendingList>) {
        let Some(user) = &self.user else { return };
        let returns = &listing.returns;
        let unseen = |name: &MailboxName| match self.id_of(name) {
            Some(_) => MissingView::Unreadable,
            None if self.host_of(name).is_some() => MissingView::OtherAccount,
            None => MissingView::Nothing,
        };

        let mut rows = rows(&user.snapshot, &listing, self.options.names, unseen);
        if listing.selection.subscribed {
            rows.retain(|row| self.lists_subscription(&row.entry.name));
        }
        if returns.my_rights {
            for row in &mut rows {
                row.rights = row.view.as_ref().map(|view| self.rights_in(view.id));
            }
        }
        // A guest's snapshot includes readable mailboxes, but listing them requires the lookup right.
        rows.retain(|row| {
            row.view.as_ref().is_none_or(|view| self.rights_in(view.id).contains(Right::Lookup))
        });

        let items = returns.status.clone();
        let entries = returns.metadata.clone();
        let snapshot = Arc::clone(&user.snapshot);
        let subscriptions = Arc::clone(&snapshot.subscriptions);
        let options = self.options.clone();
        self.out.lines(rows, move |out, row: Row| {
            let mut encoder = Encoder::new(out, options.names);
            encoder.list(&row.entry);
            if let Some(rights) = row.rights {
                encoder.my_rights(&row.entry.name, rights);
            }
            if let (Some(items), Some(view)) = (&items, &row.view)
                && view.kind != MailboxKind::Unloaded
                && !snapshot.unadopted.contains_key(&view.id)
            {
                encoder.status(&row.entry.name, &status_values(view, items, &options));
            }
            if let (Some(entries), Some(_)) = (&entries, &row.view) {
                write_listed(&mut encoder, &snapshot, &row.entry.name, entries);
            }
        });

        // SPECIAL-USE applies only to the user's own mailboxes.
        let mut hosts = if listing.selection.special_use { Vec::new() } else { self.hosts() };
        if listing.selection.subscribed {
            hosts.retain(|host| subscriptions.iter().any(|name| host.contains(name)));
        } else {
            self.list_prefix(&hosts, &listing);
        }
        hosts.retain(|host| host.root.as_ref().is_some_and(|root| listing.may_match_from(root)));
        self.list_shared(tag, hosts, listing);
    }

    /// A subscribed mailbox is listed by the account that has it. The levels above that account belong to the
    /// client's session.
    fn lists_subscription(&self, name: &MailboxName) -> bool {
        match self.user.as_ref().and_then(|user| user.guest.as_ref()) {
            Some(guest) => guest.contains(name),
            None => self.host_of(name).is_none(),
        }
    }

    /// Lists the prefix of the shared namespace, if it matches and one of the accounts is below it.
    fn list_prefix(&mut self, hosts: &[SharedAccount], listing: &PendingList) {
        let mut parents = hosts.iter().filter_map(|host| host.root.as_ref()?.parent());
        let Some(prefix) = parents.next() else { return };

        if listing.matches(&prefix) {
            let mut attributes = vec![ListAttribute::NoSelect, ListAttribute::HasChildren];
            if listing.extended {
                attributes.insert(0, ListAttribute::NonExistent);
            }
            self.encoder().list(&ListEntry {
                attributes,
                name: prefix,
                child_subscribed: false,
                old_name: None,
            });
        }
    }

    /// Lists the subscribed mailboxes of accounts that were not queried or did not respond, because clients
    /// forget mailboxes that are not listed. Ancestors are included for clients that descend with `%`.
    pub(super) fn list_known(&mut self, hosts: &[SharedAccount], listing: &PendingList) {
        let Some(user) = &self.user else { return };
        let subscriptions = &user.snapshot.subscriptions;
        let roots: BTreeSet<&MailboxName> = hosts.iter().filter_map(|host| host.root.as_ref()).collect();
        let mut known = BTreeSet::new();
        for name in subscriptions.iter() {
            let levels: Vec<_> = std::iter::successors(Some(name.clone()), MailboxName::parent).collect();
            let root = levels.iter().position(|level| roots.contains(level));
            known.extend(levels.into_iter().take(root.map_or(0, |at| at + 1)));
        }

        let parents = ancestors(known.iter());
        let entry = |name: &MailboxName| {
            let mut attributes = Vec::new();
            if !subscriptions.contains(name) {
                attributes.push(ListAttribute::NoSelect);
            } else if listing.selection.subscribed || listing.returns.subscribed {
                attributes.push(ListAttribute::Subscribed);
            }
            if parents.contains(name.as_str()) {
                attributes.push(ListAttribute::HasChildren);
            }
            ListEntry { attributes, name: name.clone(), child_subscribed: false, old_name: None }
        };

        let is_selected = |name: &&MailboxName| {
            listing.matches(name) && (!listing.selection.subscribed || subscriptions.contains(*name))
        };
        let entries: Vec<_> = known.iter().filter(is_selected).map(entry).collect();
        let names = self.options.names;
        self.out.lines(entries, move |out, entry: ListEntry| Encoder::new(out, names).list(&entry));
    }

    pub(super) fn lsub(&mut self, reference: &WireMailbox, pattern: &ListPattern) -> StartResult {
        let names = self.options.names;
        let reference = decode_lenient(names, |names| reference.text(names));
        let pattern = Pattern::new(&reference, pattern, names);
        let Some(user) = &self.user else { return Err(super::client_bug("Log in first")) };

        let mut rows = subscribed_rows(user, &pattern);
        if self.options.workarounds.lsub_flags {
            for (name, attributes) in &mut rows {
                if self.id_of(name).is_none() && self.host_of(name).is_none() {
                    *attributes = vec![ListAttribute::NoSelect];
                }
            }
        }

        self.out.lines(rows, move |out, (name, attributes): (MailboxName, Vec<ListAttribute>)| {
            Encoder::new(out, names).lsub(&attributes, &name);
        });
        Ok(Step::Done(ok("Lsub completed")))
    }
}

impl PendingList {
    fn matches(&self, name: &MailboxName) -> bool {
        self.patterns.iter().any(|pattern| pattern.matches(name.as_str()))
    }

    /// Whether `root` or a name below it can match.
    fn may_match_from(&self, root: &MailboxName) -> bool {
        let start = format!("{root}{SEPARATOR}");
        self.matches(root) || self.patterns.iter().any(|pattern| pattern.match_name(&start, true))
    }
}

/// What comes before a pattern's first wildcard does not count, because it rules most names out at once.
fn is_too_complex(patterns: &[Pattern], snapshot: &Snapshot) -> bool {
    let length =
        |pattern: &Pattern| pattern.items.iter().skip_while(|item| matches!(item, Item::Byte(_))).count();
    let items: usize = patterns.iter().filter(|pattern| !pattern.matches_nothing).map(length).sum();

    let names = snapshot.mailboxes.keys().chain(snapshot.subscriptions.iter());
    items > PATTERNS_MAX
        && items.saturating_mul(names.map(|name| name.as_str().len()).sum()) > COMPARISONS_MAX
}

/// Decodes a pattern or reference, which need not be a valid name (RFC 3501 §6.3.8). Invalid modified UTF-7
/// is read as UTF-8, as in Dovecot. If that fails too, the result is a control character, which matches no
/// name.
fn decode_lenient(
    names: MailboxNaming,
    text: impl Fn(MailboxNaming) -> Result<String, MailboxError>,
) -> String {
    text(names)
        .or_else(|_| text(MailboxNaming { encoding: NameEncoding::Utf8, ..names }))
        .unwrap_or_else(|_| "\0".into())
}

/// The existing mailboxes whose names match a pattern that a client has sent in place of a name.
pub(super) fn mailboxes_matching<'a>(
    snapshot: &'a Snapshot,
    pattern: &WireMailbox,
    names: MailboxNaming,
) -> impl Iterator<Item = (&'a MailboxName, &'a Arc<MailboxView>)> + use<'a> {
    let pattern = Pattern::new("", &ListPattern::new(pattern.as_bytes()), names);
    snapshot.mailboxes.views().filter(move |(name, _)| pattern.matches(name.as_str()))
}

/// An unsolicited LIST response about one name.
pub(super) fn entry_of(snapshot: &Snapshot, name: &MailboxName) -> ListEntry {
    let entry = snapshot.by_name(name).filter(|entry| entry.view.is_some());
    let attributes = [
        entry.is_none().then_some(ListAttribute::NonExistent),
        Some(if snapshot.mailboxes.has_children(name) {
            ListAttribute::HasChildren
        } else {
            ListAttribute::HasNoChildren
        }),
        snapshot.is_subscribed(name).then_some(ListAttribute::Subscribed),
        entry.and_then(|entry| entry.special_use).map(ListAttribute::SpecialUse),
    ];
    ListEntry {
        attributes: attributes.into_iter().flatten().collect(),
        name: name.clone(),
        child_subscribed: false,
        old_name: None,
    }
}

struct Row {
    entry: ListEntry,
    /// The view for LIST-STATUS, if the mailbox is selectable.
    view: Option<Arc<MailboxView>>,
    /// The rights for LIST-MYRIGHTS, if the mailbox is selectable.
    rights: Option<Rights>,
}

/// Why a listed name has no mailbox view.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MissingView {
    Nothing,
    /// A mailbox that this user may not read.
    Unreadable,
    /// The mailbox is in another account, so its state is unknown here.
    OtherAccount,
}

fn rows(
    snapshot: &Snapshot,
    listing: &PendingList,
    names: MailboxNaming,
    unseen: impl Fn(&MailboxName) -> MissingView,
) -> Vec<Row> {
    let PendingList { selection, returns, extended, .. } = listing;
    let recursive = if selection.recursive_match { &*snapshot.subscriptions } else { &BTreeSet::new() };
    let above_subscribed = ancestors(recursive.iter());
    // An unsubscribed name is listed only if it has a subscribed descendant that is not listed (RFC 5258
    // §3.5).
    let above_unlisted = ancestors(recursive.iter().filter(|name| !listing.matches(name)));
    let tell_subscribed = returns.subscribed || selection.subscribed;

    let mut rows = Vec::new();
    for (name, entry) in candidates(snapshot, listing) {
        let subscribed = snapshot.is_subscribed(&name);
        let special_use = entry.and_then(|entry| entry.special_use);
        let child_subscribed = above_subscribed.contains(name.as_str());
        if (selection.subscribed && !subscribed && !above_unlisted.contains(name.as_str()))
            || (selection.special_use && special_use.is_none())
        {
            continue;
        }

        let view = entry.and_then(|entry| entry.view.clone());
        let mut attributes = Vec::new();
        let unseen = if view.is_none() { unseen(&name) } else { MissingView::OtherAccount };
        if unseen != MissingView::OtherAccount {
            let is_nonexistent = *extended && unseen == MissingView::Nothing;
            if is_nonexistent {
                attributes.push(ListAttribute::NonExistent);
            }
            // `\NonExistent` implies `\Noselect` (RFC 5258 §3.4), but a client that only adds a RETURN option may
            // not know that.
            if !(is_nonexistent && selection.subscribed) {
                attributes.push(ListAttribute::NoSelect);
            }
        }

        let is_above_all = names.below_inbox && name.is_inbox() && snapshot.mailboxes.len() > 1;
        let has_children = is_above_all || snapshot.mailboxes.has_children(&name);
        attributes.push(if has_children { ListAttribute::HasChildren } else { ListAttribute::HasNoChildren });
        let is_marked = view.as_ref().and_then(|view| snapshot.metadata.legacy.is_marked(view));
        attributes
            .extend(is_marked.map(|is| if is { ListAttribute::Marked } else { ListAttribute::Unmarked }));
        if tell_subscribed && subscribed {
            attributes.push(ListAttribute::Subscribed);
        }
        attributes.extend(special_use.map(ListAttribute::SpecialUse));

        let entry = ListEntry { attributes, name, child_subscribed, old_name: None };
        rows.push(Row { entry, view, rights: None });
    }
    rows
}

/// The matching names in order: mailboxes and their parents, or for SUBSCRIBED the subscriptions, which need
/// not exist.
fn candidates<'a>(
    snapshot: &'a Snapshot,
    listing: &PendingList,
) -> Vec<(MailboxName, Option<&'a MailboxEntry>)> {
    let selection = listing.selection;
    let mut names: BTreeSet<MailboxName> = BTreeSet::new();
    if selection.subscribed {
        names.extend(snapshot.subscriptions.iter().cloned());
        if selection.recursive_match {
            for name in snapshot.subscriptions.iter() {
                names.extend(std::iter::successors(name.parent(), MailboxName::parent));
            }
        }
        names.retain(|name| listing.matches(name));
    } else if let Some(exact) = listing.patterns.iter().map(Pattern::exact).collect::<Option<Vec<_>>>() {
        names.extend(exact);
        names.retain(|name| snapshot.mailboxes.contains_key(name) && listing.matches(name));
    } else {
        names.extend(snapshot.mailboxes.keys().filter(|name| listing.matches(name)).cloned());
    }

    names
        .into_iter()
        .map(|name| {
            let entry = snapshot.mailboxes.get(&name);
            (name, entry)
        })
        .collect()
}

/// All ancestors of the given names.
fn ancestors<'a>(names: impl Iterator<Item = &'a MailboxName>) -> HashSet<&'a str> {
    let mut above = HashSet::new();
    for name in names {
        let mut rest = name.as_str();
        while let Some((parent, _)) = rest.rsplit_once(SEPARATOR) {
            if !above.insert(parent) {
                break;
            }
            rest = parent;
        }
    }
    above
}

/// "A special situation occurs when using LSUB with the % wildcard": a level that is not subscribed, but has something
/// subscribed below, comes with `\Noselect` (RFC 3501 §6.3.9).
fn subscribed_rows(user: &User, pattern: &Pattern) -> Vec<(MailboxName, Vec<ListAttribute>)> {
    let subscriptions = &user.snapshot.subscriptions;
    let mut names: BTreeSet<MailboxName> = subscriptions.iter().cloned().collect();
    if pattern.has_percent {
        for name in subscriptions.iter() {
            names.extend(std::iter::successors(name.parent(), MailboxName::parent));
        }
        if pattern.names.below_inbox && !subscriptions.is_empty() {
            names.insert(MailboxName::inbox());
        }
    }

    let matching = names.into_iter().filter(|name| pattern.matches(name.as_str()));
    matching
        .map(|name| {
            let attribute = if subscriptions.contains(&name) {
                user.snapshot
                    .by_name(&name)
                    .and_then(|entry| entry.special_use)
                    .map(ListAttribute::SpecialUse)
            } else {
                Some(ListAttribute::NoSelect)
            };
            (name, Vec::from_iter(attribute))
        })
        .collect()
}

/// A pattern in a form that is cheap to match.
struct Pattern {
    items: Vec<Item>,
    /// How names are presented to the client. The pattern is matched against that form.
    names: MailboxNaming,
    has_percent: bool,
    /// True if the pattern has more literal bytes than the longest possible name.
    matches_nothing: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Item {
    Byte(u8),
    /// `%`: anything but a separator.
    Level,
    /// `*`
    Any,
}

impl Pattern {
    fn new(reference: &str, pattern: &ListPattern, names: MailboxNaming) -> Self {
        let text = decode_lenient(names, |names| pattern.text(names));
        let mut items: Vec<Item> = composed(reference).bytes().map(Item::Byte).collect();
        for byte in composed(&text).bytes() {
            let item = match byte {
                b'*' => Item::Any,
                b'%' => Item::Level,
                letter => Item::Byte(letter),
            };
            match (items.last_mut(), item) {
                // Merge adjacent wildcards, so that the literal bytes bound the pattern's length.
                (Some(Item::Any), Item::Any | Item::Level) | (Some(Item::Level), Item::Level) => {}
                (Some(last @ Item::Level), Item::Any) => *last = Item::Any,
                (Some(_) | None, item) => items.push(item),
            }
        }

        let letters = items.iter().filter(|item| matches!(item, Item::Byte(_))).count();
        let has_percent = text.contains('%');
        let matches_nothing = letters > names.with_prefix("").len() + NAME_BYTES_MAX;
        Self { has_percent, matches_nothing, items, names }
    }

    /// The only name that the pattern can match, so that it can be looked up. Only ASCII names have a single spelling.
    fn exact(&self) -> Option<MailboxName> {
        let letter = |item: &Item| match item {
            Item::Byte(byte) => byte.is_ascii().then_some(char::from(*byte)),
            Item::Any | Item::Level => None,
        };
        let text: String = self.items.iter().map(letter).collect::<Option<_>>()?;
        let is_below_inbox = self.names.below_inbox || text.to_ascii_uppercase().starts_with("INBOX/");
        if is_below_inbox { None } else { MailboxName::new(&text).ok() }
    }

    fn matches(&self, name: &str) -> bool {
        self.match_name(name, false)
    }

    /// Matches without backtracking: `reached[n]` is true if the pattern so far can match the first n bytes.
    /// With `is_start`, returns whether any name that starts with `name` can match.
    fn match_name(&self, name: &str, is_start: bool) -> bool {
        if self.matches_nothing {
            return false;
        }

        let name = self.names.with_prefix(name);
        // Equivalent Unicode spellings match, as they do in every other command.
        let name = composed(&name);
        let name = name.as_bytes();

        // Fast rejection: most names differ from the literal prefix of the pattern.
        let mut beginning = self.items.iter().zip(name).take_while(|(item, _)| matches!(item, Item::Byte(_)));
        if beginning
            .any(|(item, byte)| !matches!(item, Item::Byte(letter) if letter.eq_ignore_ascii_case(byte)))
        {
            return false;
        }

        let inbox = name == b"INBOX" || name.starts_with(b"INBOX/");
        let mut reached = vec![false; name.len() + 1];
        reached[0] = true;
        for item in &self.items {
            let mut next = vec![false; name.len() + 1];
            let mut before = false;
            let mut any = false;
            for at in 0..=name.len() {
                let previous = at.checked_sub(1).and_then(|index| name.get(index));
                next[at] = match *item {
                    Item::Any => reached[at] || before,
                    Item::Level => reached[at] || (before && previous != Some(&b'/')),
                    Item::Byte(letter) => at.checked_sub(1).is_some_and(|index| {
                        let same = |byte: &u8| {
                            *byte == letter || (inbox && index < 5 && byte.eq_ignore_ascii_case(&letter))
                        };
                        reached[index] && previous.is_some_and(same)
                    }),
                };
                before = next[at];
                any |= before;
            }

            if !any || (is_start && before) {
                return any;
            }
            reached = next;
        }
        reached.last().copied().unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_rfc_3501_says() {
        for (reference, pattern, name, expected) in [
            ("", "*", "a/b/c", true),
            ("", "%", "a", true),
            ("", "%", "a/b", false),
            ("", "a/%", "a/b", true),
            ("", "a/%", "a/b/c", false),
            ("", "%/%", "a/b", true),
            ("", "a*c", "a/b/c", true),
            ("", "a%c", "abc", true),
            ("", "a%c", "a/c", false),
            ("a/", "b", "a/b", true),
            ("", "inbox", "INBOX", true),
            ("", "iN%", "INBOX", true),
            ("", "inbox/sent", "INBOX/Sent", false),
            ("", "Inbox/Sent", "INBOX/Sent", true),
            ("", "inboxes", "Inboxes", false),
            ("", "", "a", false),
            ("", "*%*", "a/b", true),
            ("", "%*", "a/b", true),
        ] {
            let matches =
                Pattern::new(reference, &ListPattern::new(pattern), MailboxNaming::default()).matches(name);
            assert_eq!(matches, expected, "{reference:?} {pattern:?} {name:?}");
        }
    }

    #[test]
    fn a_pattern_longer_than_any_name_matches_nothing_cheaply() {
        let pattern = Pattern::new("", &ListPattern::new("a*".repeat(30_000)), MailboxNaming::default());
        assert!(pattern.matches_nothing);
        assert!(
            Pattern::new("", &ListPattern::new("*%".repeat(30_000)), MailboxNaming::default()).items.len()
                < 3
        );
    }
}
