//! Messages that a site recovered from its files after losing its journal. Their history at other sites takes
//! precedence.

use super::sites::{Site, real_apply, shown};
use crate::op::Append;
use crate::{Dot, EntryId, MailboxId, Op, Stamp};

/// Adds the entries as a site without a journal would: as new messages in the mailbox that holds their files.
fn recover(site: &mut Site, of: &Site, mailbox: MailboxId, entries: &[EntryId]) {
    for entry in entries {
        let header = of.state.entry(*entry).unwrap().header().clone();
        let append = Append { entry: *entry, mailbox, header, flags: Vec::new(), uid: None };
        site.issue_at(Stamp::ZERO, Op::Append(append));
    }
}

#[test]
fn known_history_overrides_a_recovered_file_in_any_order() {
    let (mut before, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = before.create_inbox();
    let p = before.create(None, "p");
    let [removed, moved, stays] = ["removed", "moved", "stays"].map(|text| before.append(inbox, text));
    before.send_all(&mut there);
    let unheard = before.append(inbox, "nobody heard of it");
    there.expunge(removed);
    there.move_to(moved, p);

    let mut after = Site::new(2, real_apply);
    after.create_inbox();
    recover(&mut after, &before, inbox, &[removed, moved, stays, unheard]);
    assert_eq!(after.messages(inbox).len(), 4, "as long as nobody knows better");

    let (mut by_states, mut by_operations, mut found_first) =
        (after.clone(), after.clone(), Site::new(3, real_apply));
    by_states.merge(&there);
    there.send_all(&mut by_operations);
    after.send_all(&mut found_first);
    there.send_all(&mut found_first);
    let mut found_last = there.clone();
    after.send_all(&mut found_last);
    let mut merged_last = there.clone();
    merged_last.merge(&after);
    for site in [&by_states, &by_operations, &found_first, &found_last, &merged_last] {
        assert_eq!(site.messages(inbox), [stays, unheard]);
        assert_eq!(site.messages(p), [moved]);
        assert_eq!(shown(&site.state), shown(&by_states.state));
        assert_eq!(site.state.digest(), by_states.state.digest());
    }
}

/// Otherwise a state whose version claims more than it holds could remove every recovered message unnoticed
/// (R-L3G).
#[test]
fn inferred_removals_include_recovered_entries() {
    let (mut before, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = before.create_inbox();
    let [removed, stays] = ["removed", "stays"].map(|text| before.append(inbox, text));
    before.send_all(&mut there);
    there.expunge(removed);
    let mut after = Site::new(2, real_apply);
    after.create_inbox();
    recover(&mut after, &before, inbox, &[removed, stays]);
    let removals = after.state.removals_by(&there.state.clone().into());
    assert_eq!((removals.entries, removals.corroborated), (vec![removed], 1));
}

#[test]
fn inferred_removals_include_imported_entries_with_stamp_zero() {
    let (mut here, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
    let inbox = here.create_inbox();
    let like = here.append(inbox, "like this");
    let (entry, header) = (EntryId::new(Dot::unpack(1), 7), here.state.entry(like).unwrap().header().clone());
    here.issue_at(
        Stamp::ZERO,
        Op::Append(Append { entry, mailbox: inbox, header, flags: Vec::new(), uid: None }),
    );
    here.send_all(&mut there);
    there.expunge(entry);
    assert_eq!(here.state.removals_by(&there.state.clone().into()).entries, [entry]);
}
