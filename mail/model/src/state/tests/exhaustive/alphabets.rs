//! The sets of actions from which histories are built. Each small set targets one kind of conflict, and one
//! set has them all.

use super::clients::ExposedUids;
use super::under_test::{ModelUnderTest, UNMUTATED};
use crate::op::{MailboxPath, QualifiedUid};
use crate::state::tests::sites::{Site, real_apply};
use crate::state::{AccountState, Mailbox};
use crate::uid_allocation::{self, UidAuthority};
use crate::{EntryId, MailboxId, Op, SiteId, SpecialUse, Uid};

/// The initial state of a history, and the actions that are possible in it.
pub(in crate::state::tests) struct ModelScenario {
    pub(super) name: &'static str,
    pub(super) slots: [u8; 3],
    /// True if the sites differ only in their slots, which only break ties between equal times. The explorer
    /// can then assume that the first site acts first.
    pub(super) sites_are_alike: bool,
    /// True if the scenario tracks the UIDs exposed to clients and reports late entries.
    pub(super) has_numbers: bool,
    pub(super) base: fn() -> (Site, InitialIds),
    pub(super) actions: &'static [Action],
}

/// The mailboxes and messages that all sites start with.
#[derive(Clone, Copy)]
pub(in crate::state::tests) struct InitialIds {
    pub(in crate::state::tests) inbox: MailboxId,
    pub(in crate::state::tests) p: MailboxId,
    pub(in crate::state::tests) q: MailboxId,
    /// A message in INBOX, and one in P.
    pub(in crate::state::tests) e: EntryId,
    pub(in crate::state::tests) in_p: EntryId,
}

/// The inputs of an action, apart from the site's own state.
pub(super) struct ActionContext<'a> {
    pub(super) base: &'a InitialIds,
    pub(super) model: &'a ModelUnderTest,
    pub(super) exposed: &'a ExposedUids,
}

/// Issues one operation, or none if the site's state does not allow it.
pub(super) struct Action {
    pub(super) name: &'static str,
    pub(super) ordered: Option<StampClass>,
    pub(super) reports_late: bool,
    /// The name of an action that differs from this one only in the mailbox. By symmetry, that action must
    /// occur first in a history.
    pub(super) like: Option<&'static str>,
    pub(super) act: fn(&mut Site, &ActionContext<'_>),
}

/// A class of operations whose stamps are compared with each other. Operations without a class merge only by
/// what they observed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StampClass {
    Places,
    Flags,
    Names,
    Subscriptions,
    Metadata,
    Purposes,
    Scripts,
}

const fn act(
    name: &'static str,
    ordered: Option<StampClass>,
    act: fn(&mut Site, &ActionContext<'_>),
) -> Action {
    Action { name, ordered, reports_late: false, like: None, act }
}

/// One message that is moved and removed.
pub(super) static PLACES: ModelScenario = ModelScenario {
    name: "places",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("move e to P", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.p)),
        Action {
            like: Some("move e to P"),
            ..act("move e to Q", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.q))
        },
        act("expunge e", None, |site, on| expunge(site, on.base.e)),
    ],
};

/// One message that is moved, flagged and removed.
pub(super) static MESSAGES: ModelScenario = ModelScenario {
    name: "messages",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("move e to P", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.p)),
        Action {
            like: Some("move e to P"),
            ..act("move e to Q", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.q))
        },
        act("expunge e", None, |site, on| expunge(site, on.base.e)),
        act("set a flag of e", Some(StampClass::Flags), |site, on| store(site, on.base.e, "\\Seen", "")),
        act("clear that flag of e", Some(StampClass::Flags), |site, on| store(site, on.base.e, "", "\\Seen")),
    ],
};

/// A message is moved into a mailbox that other sites delete, rename and undelete.
pub(super) static MAILBOXES: ModelScenario = ModelScenario {
    name: "mailboxes",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("move e to P", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.p)),
        act("delete P", None, |site, on| delete(site, on.base.p)),
        act("rename P to R", Some(StampClass::Names), |site, on| rename(site, on.base.p, None, "R")),
        act("create P", Some(StampClass::Names), |site, _| create(site, None, "P")),
        act("undelete P", Some(StampClass::Names), |site, on| undelete(site, on.base.p)),
    ],
};

/// Two mailboxes that take each other's names.
pub(super) static NAMES: ModelScenario = ModelScenario {
    name: "names",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("create R", Some(StampClass::Names), |site, _| create(site, None, "R")),
        act("create S", Some(StampClass::Names), |site, _| create(site, None, "S")),
        act("rename the first R to S", Some(StampClass::Names), |site, _| {
            rename(site, first(site, "R"), None, "S");
        }),
        act("rename the first S to R", Some(StampClass::Names), |site, _| {
            rename(site, first(site, "S"), None, "R");
        }),
        act("delete the first R", None, |site, _| delete(site, first(site, "R"))),
    ],
};

/// UID assignment in an imported mailbox. Its UIDs are already high enough that the home's consecutive UIDs
/// fall into other sites' blocks.
pub(super) static NUMBERS: ModelScenario = ModelScenario {
    name: "numbers",
    slots: [0, 9, 4],
    // The first site is the home.
    sites_are_alike: false,
    has_numbers: true,
    base: a_mailbox_with_uids,
    actions: &[
        act("deliver to P", Some(StampClass::Places), |site, on| {
            _ = site.append(on.base.p, "unnumbered");
        }),
        act("deliver to P while a client waits", Some(StampClass::Places), |site, on| {
            let uids = next_uids(site, on, 1);
            site.append_with_uid(on.base.p, "numbered", uids.first().copied());
        }),
        act("number what has none in P", None, assign_uids),
        act("expunge the last of P", None, |site, on| {
            let last = site.state.entries_in(on.base.p).max_by_key(|(_, place)| place.uid);
            let last = last.map(|(entry, _)| entry);
            last.into_iter().for_each(|entry| site.expunge(entry));
        }),
        act("make another site the home of P", None, hand_over_home),
        act("delete P", None, |site, on| delete(site, on.base.p)),
        act("rename P to R", Some(StampClass::Names), |site, on| rename(site, on.base.p, None, "R")),
        Action { reports_late: true, ..act("tell what came late", None, report_late) },
    ],
};

/// Concurrent ACL changes.
pub(super) static RIGHTS: ModelScenario = ModelScenario {
    name: "rights",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("let bob read and write", None, |site, on| site.set_acl(on.base.p, "bob", Some("lrsw"))),
        act("let bob read", None, |site, on| site.set_acl(on.base.p, "bob", Some("lr"))),
        act("let bob do nothing", None, |site, on| site.set_acl(on.base.p, "bob", None)),
        act("keep bob from writing", None, |site, on| site.set_acl(on.base.p, "-bob", Some("w"))),
    ],
};

/// Every kind of operation.
pub(super) static EVERYTHING: ModelScenario = ModelScenario {
    name: "everything",
    slots: [0, 1, 2],
    sites_are_alike: true,
    has_numbers: false,
    base: two_mailboxes,
    actions: &[
        act("deliver to P", Some(StampClass::Places), |site, on| _ = site.append(on.base.p, "new")),
        act("deliver what is tried at every site", Some(StampClass::Places), |site, on| {
            _ = site.deliver(on.base.inbox, "tried twice", Some(1));
        }),
        act("copy e to P", Some(StampClass::Places), |site, on| copy(site, on.base.e, on.base.p)),
        act("move e to P", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.p)),
        act("move e to Q", Some(StampClass::Places), |site, on| move_to(site, on.base.e, on.base.q)),
        act("move what is in P to Q", Some(StampClass::Places), |site, on| {
            move_to(site, on.base.in_p, on.base.q);
        }),
        act("expunge e", None, |site, on| expunge(site, on.base.e)),
        act("expunge what is in P", None, |site, on| expunge(site, on.base.in_p)),
        act("set flags of e", Some(StampClass::Flags), |site, on| store(site, on.base.e, "\\Seen $Kw", "")),
        act("clear flags of e", Some(StampClass::Flags), |site, on| store(site, on.base.e, "", "\\Seen $kw")),
        act("give e a number", None, |site, on| {
            if site.state.place_of(on.base.e).is_some() {
                site.assign_uid(on.base.e, 5);
            }
        }),
        act("create P", Some(StampClass::Names), |site, _| create(site, None, "P")),
        act("create P/Child", Some(StampClass::Names), |site, on| create(site, Some(on.base.p), "Child")),
        act("rename P to R", Some(StampClass::Names), |site, on| rename(site, on.base.p, None, "R")),
        act("rename Q to R", Some(StampClass::Names), |site, on| rename(site, on.base.q, None, "R")),
        act("rename P to Q/P", Some(StampClass::Names), |site, on| {
            rename(site, on.base.p, Some(on.base.q), "P")
        }),
        act("rename Q to P/Q", Some(StampClass::Names), |site, on| {
            rename(site, on.base.q, Some(on.base.p), "Q")
        }),
        act("delete P", None, |site, on| delete(site, on.base.p)),
        act("undelete P", Some(StampClass::Names), |site, on| undelete(site, on.base.p)),
        act("subscribe to P", Some(StampClass::Subscriptions), |site, _| subscribe(site, true)),
        act("unsubscribe from P", Some(StampClass::Subscriptions), |site, _| subscribe(site, false)),
        act("write on P", Some(StampClass::Metadata), |site, on| {
            let value = Some(vec![site.site().slot()]);
            site.issue(Op::Metadata { mailbox: Some(on.base.p), key: "/private/comment".into(), value });
        }),
        act("make P the place for junk", Some(StampClass::Purposes), |site, on| {
            site.issue(Op::SpecialUse { mailbox: on.base.p, purpose: Some(SpecialUse::Junk) });
        }),
        act("let bob read P", None, |site, on| site.set_acl(on.base.p, "bob", Some("lr"))),
        act("let bob write in P", None, |site, on| site.set_acl(on.base.p, "bob", Some("lrsw"))),
        act("write a script", Some(StampClass::Scripts), |site, _| site.put_script("s", "keep;")),
        act("delete the script", Some(StampClass::Scripts), |site, _| site.delete_script("s")),
        act("activate the script", Some(StampClass::Scripts), |site, _| {
            site.issue(Op::ScriptActivate { name: Some("s".into()) });
        }),
        act("become the home", None, |site, _| {
            let (own, epoch) = (site.site(), site.state.home().map_or(0, |home| home.epoch));
            site.issue(Op::Home { site: own, home_epoch: epoch + 1, lineage: (0, own) });
        }),
    ],
};

/// The slot of the site that creates the initial state.
const SETUP_SLOT: u8 = 15;

fn two_mailboxes() -> (Site, InitialIds) {
    let mut site = Site::new(SETUP_SLOT, real_apply);
    site.new_validity = UNMUTATED.new_validity;
    let inbox = site.create_inbox();
    let (p, q) = (site.create(None, "P"), site.create(None, "Q"));
    let (e, in_p) = (site.append(inbox, "e"), site.append(p, "in P"));
    (site, InitialIds { inbox, p, q, e, in_p })
}

/// The highest initial UID. The next UID is the first of a block that belongs to the second site.
const INITIAL_UID: u32 = 102_400;

fn a_mailbox_with_uids() -> (Site, InitialIds) {
    let (mut site, base) = two_mailboxes();
    site.assign_uid(base.in_p, INITIAL_UID);
    let uid_validity = site.state.mailbox(base.p).and_then(Mailbox::uid_validity).unwrap();
    let home = SiteId::new(NUMBERS.slots[0]).unwrap();
    let horizon = uid_allocation::horizon_above(INITIAL_UID);
    site.issue(Op::Horizon { mailbox: base.p, uid_validity, horizon, lineage: (0, home) });
    (site, base)
}

/// The mailbox that was first created under this name.
fn first(site: &Site, level: &str) -> MailboxId {
    MailboxId::derive(site.state.account(), None, level, 0)
}

fn move_to(site: &mut Site, entry: EntryId, to: MailboxId) {
    if site.state.place_of(entry).is_some_and(|placement| placement.mailbox != to) {
        site.move_to(entry, to);
    }
}

fn copy(site: &mut Site, entry: EntryId, to: MailboxId) {
    if site.state.place_of(entry).is_some() {
        site.copy(entry, to);
    }
}

fn expunge(site: &mut Site, entry: EntryId) {
    if site.state.place_of(entry).is_some() {
        site.expunge(entry);
    }
}

fn store(site: &mut Site, entry: EntryId, set: &str, clear: &str) {
    if site.state.place_of(entry).is_some() {
        site.store(entry, set, clear);
    }
}

fn is_live(state: &AccountState, mailbox: MailboxId) -> bool {
    state.mailbox(mailbox).is_some_and(Mailbox::is_live)
}

fn create(site: &mut Site, parent: Option<MailboxId>, level: &str) {
    let path = MailboxPath { parent, level: level.to_owned() };
    if !is_live(&site.state, site.state.mailbox_id_for(&path)) {
        site.create(parent, level);
    }
}

fn rename(site: &mut Site, mailbox: MailboxId, parent: Option<MailboxId>, level: &str) {
    if is_live(&site.state, mailbox)
        && site.path_of(mailbox) != (MailboxPath { parent, level: level.to_owned() })
    {
        site.rename(mailbox, parent, level);
    }
}

fn delete(site: &mut Site, mailbox: MailboxId) {
    if is_live(&site.state, mailbox) {
        site.delete(mailbox);
    }
}

fn undelete(site: &mut Site, mailbox: MailboxId) {
    if !is_live(&site.state, mailbox) {
        site.undelete(mailbox);
    }
}

fn subscribe(site: &mut Site, on: bool) {
    site.issue(Op::Subscribe { name: "P".to_owned(), on });
}

/// Who assigns the UIDs of P, as seen by a site that is cut off from all others and has waiting clients.
fn uid_authority(site: &Site, mailbox: &Mailbox) -> UidAuthority {
    let uid_validity = mailbox.uid_validity().unwrap();
    match mailbox.home(uid_validity) {
        Some((home, limit)) if home == site.site() => UidAuthority::Ours(limit),
        Some(_) | None => UidAuthority::Instead(mailbox.horizon(uid_validity)),
    }
}

fn next_uids(site: &Site, on: &ActionContext<'_>, count: usize) -> Vec<QualifiedUid> {
    let mailbox = site.state.mailbox(on.base.p).unwrap();
    let uid_validity = mailbox.uid_validity().unwrap();
    let next = |last: &u32| (on.model.next_uid)(uid_authority(site, mailbox), *last, site.site());
    let uids = std::iter::successors(Some(mailbox.greatest_uid(uid_validity)), next).skip(1).take(count);
    uids.filter_map(Uid::new).map(|uid| (uid_validity, uid)).collect()
}

fn assign_uids(site: &mut Site, on: &ActionContext<'_>) {
    let without_uid = site.state.entries_in(on.base.p).filter(|(_, placement)| placement.uid.is_none());
    let mut without_uid: Vec<_> =
        without_uid.map(|(entry, placement)| (placement.stamp, entry, placement.tag)).collect();
    without_uid.sort();
    let uids = next_uids(site, on, without_uid.len());
    let uids: Vec<_> =
        without_uid.iter().zip(uids).map(|((_, entry, tag), uid)| (*entry, *tag, uid)).collect();
    if !uids.is_empty() {
        site.issue(Op::AssignUid { uids });
    }
}

/// Moves the home to the second site. This happens at most once, so that every site knows the previous home
/// (R-U8).
fn hand_over_home(site: &mut Site, on: &ActionContext<'_>) {
    let mailbox = site.state.mailbox(on.base.p).unwrap();
    let uid_validity = mailbox.uid_validity().unwrap();
    let only = mailbox.horizons(uid_validity).next().unwrap();
    if only.lineage == (0, site.site()) {
        let (mailbox, horizon) = (on.base.p, only.horizon);
        let lineage = (1, SiteId::new(NUMBERS.slots[1]).unwrap());
        site.issue(Op::Horizon { mailbox, uid_validity, horizon, lineage });
    }
}

fn report_late(site: &mut Site, on: &ActionContext<'_>) {
    if !on.exposed.late.is_empty() {
        let (tags, exposed_next) = (on.exposed.late.clone(), on.exposed.next);
        site.issue(Op::UidLate { mailbox: on.base.p, tags, exposed_next });
    }
}
