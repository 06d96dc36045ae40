//! Checks which rows are reported as conflicts, and that each is reported exactly once, whichever site acted
//! later.

use super::{PartitionedPair, partitioned};
use crate::state::tests::sites::Site;
use crate::{EntryId, MailboxId, Op, SpecialUse};

/// The initial state of both sites: a message in INBOX, one in M, and the empty mailboxes X and Y.
struct ConflictFixture {
    inbox: MailboxId,
    m: MailboxId,
    x: MailboxId,
    y: MailboxId,
    e: EntryId,
    in_m: EntryId,
}

type Act = fn(&mut Site, &ConflictFixture);

fn fixture() -> (PartitionedPair, ConflictFixture) {
    let mut w = partitioned();
    let (x, y) = (w.a.create(None, "X"), w.a.create(None, "Y"));
    w.a.store(w.e, "\\Flagged work", "");
    w.a.issue(Op::Subscribe { name: "X".to_owned(), on: true });
    w.a.set_acl(w.m, "u", Some("lrs"));
    ["s", "t"].iter().for_each(|name| w.a.put_script(name, "keep;"));
    w.sync();
    let known = ConflictFixture { inbox: w.inbox, m: w.m, x, y, e: w.e, in_m: w.in_m[0] };
    (w, known)
}

/// Runs one action at each site, and returns the conflict rows that the two sites report together.
fn rows(one: Act, other: Act, later: usize) -> Vec<u8> {
    let (mut w, known) = fixture();
    [&mut w.a, &mut w.b][later].now_ms += 5;
    one(&mut w.a, &known);
    other(&mut w.b, &known);
    w.sync();
    let mut rows: Vec<_> = w.a.conflicts.iter().chain(&w.b.conflicts).map(|found| found.row()).collect();
    rows.sort_unstable();
    rows
}

#[track_caller]
fn check(wanted: &[u8], one: Act, other: Act) {
    for later in [0, 1] {
        assert_eq!(rows(one, other, later), wanted, "site {later} is later");
        assert_eq!(rows(other, one, later), wanted, "exchanged, site {later} is later");
    }
}

fn subscribe(site: &mut Site, on: bool) {
    site.issue(Op::Subscribe { name: "X".to_owned(), on });
}

fn annotate(site: &mut Site, mailbox: Option<MailboxId>, value: Option<&str>) {
    let value = value.map(|value| value.as_bytes().to_vec());
    site.issue(Op::Metadata { mailbox, key: "/private/comment".to_owned(), value });
}

fn activate(site: &mut Site, name: Option<&str>) {
    site.issue(Op::ScriptActivate { name: name.map(str::to_owned) });
}

#[test]
fn a_message_conflict_is_reported_once_in_either_order() {
    check(
        &[2],
        |a, w| _ = a.deliver(w.inbox, "mail", Some(9)),
        |b, w| _ = b.deliver(w.inbox, "mail", Some(9)),
    );
    // One site clears the flag and sets it again, while the other clears it. Either can win.
    let again: Act = |site, w| {
        site.store(w.e, "", "\\Flagged");
        site.store(w.e, "\\Flagged", "");
    };
    check(&[6], again, |b, w| b.store(w.e, "", "\\Flagged"));
    check(&[8], |a, w| a.store(w.e, "later", ""), |b, w| b.store(w.e, "", "LATER"));
    check(&[10], |a, w| a.expunge(w.e), |b, w| b.store(w.e, "\\Seen", ""));
    check(&[11], |a, w| a.expunge(w.e), |b, w| b.store(w.e, "", "\\Deleted"));
    check(&[12], |a, w| _ = a.move_to(w.e, w.x), |b, w| _ = b.move_to(w.e, w.y));
    check(&[13], |a, w| _ = a.move_to(w.e, w.x), |b, w| _ = b.move_to(w.e, w.x));
    check(&[14], |a, w| _ = a.move_to(w.e, w.x), |b, w| b.expunge(w.e));
}

#[test]
fn a_mailbox_conflict_is_reported_once_in_either_order() {
    check(&[19], |a, _| _ = a.create(None, "P"), |b, _| _ = b.create(None, "P"));
    check(&[21], |a, w| a.rename(w.m, None, "P"), |b, w| b.rename(w.m, None, "Q"));
    check(&[22], |a, w| a.rename(w.x, None, "P"), |b, w| b.rename(w.y, None, "P"));
    check(&[22], |a, w| a.rename(w.x, None, "P"), |b, _| _ = b.create(None, "P"));
    check(&[23], |a, w| a.rename(w.x, Some(w.y), "X"), |b, w| b.rename(w.y, Some(w.x), "Y"));
    check(&[24], |a, w| a.rename(w.m, None, "P"), |b, w| b.delete(w.m));
    check(&[26], |a, w| _ = a.append(w.m, "new"), |b, w| b.delete(w.m));
    check(&[26], |a, w| _ = a.move_to(w.e, w.m), |b, w| b.delete(w.m));
    check(&[31], |a, _| subscribe(a, true), |b, _| subscribe(b, false));
}

#[test]
fn an_acl_or_metadata_conflict_is_reported_once_in_either_order() {
    check(&[33], |a, w| a.set_acl(w.m, "u", Some("lr")), |b, w| b.set_acl(w.m, "u", None));
    check(&[33], |a, w| a.set_acl(w.m, "v", Some("lr")), |b, w| b.set_acl(w.m, "v", Some("lrs")));
    // Two successive changes at one site still cause only one conflict.
    let twice: Act = |site, w| ["l", "lr"].iter().for_each(|rights| site.set_acl(w.m, "u", Some(rights)));
    check(&[33], twice, |b, w| b.set_acl(w.m, "u", Some("lrswi")));
    check(&[34], |a, w| annotate(a, Some(w.m), Some("v")), |b, w| annotate(b, Some(w.m), Some("w")));
    check(&[34], |a, _| annotate(a, None, Some("v")), |b, _| annotate(b, None, None));
    check(
        &[34],
        |a, w| _ = a.issue(Op::SpecialUse { mailbox: w.m, purpose: Some(SpecialUse::Sent) }),
        |b, w| _ = b.issue(Op::SpecialUse { mailbox: w.m, purpose: Some(SpecialUse::Junk) }),
    );
}

#[test]
fn a_script_conflict_is_reported_once_in_either_order() {
    check(&[36], |a, _| a.put_script("s", "discard;"), |b, _| b.put_script("s", "stop;"));
    check(&[36], |a, _| a.put_script("new", "discard;"), |b, _| b.put_script("new", "stop;"));
    check(&[37], |a, _| a.put_script("s", "discard;"), |b, _| b.delete_script("s"));
    check(&[38], |a, _| activate(a, Some("s")), |b, _| activate(b, Some("t")));
    check(&[38], |a, _| activate(a, Some("s")), |b, _| activate(b, None));
    check(&[38], |a, _| activate(a, Some("s")), |b, _| b.delete_script("s"));
}

#[test]
fn identical_or_unrelated_settings_do_not_conflict() {
    check(&[], |a, w| a.set_acl(w.m, "u", Some("lr")), |b, w| b.set_acl(w.m, "u", Some("lr")));
    check(&[], |a, w| a.set_acl(w.m, "u", Some("lr")), |b, w| b.set_acl(w.m, "v", Some("l")));
    check(&[], |a, w| annotate(a, Some(w.m), Some("v")), |b, w| annotate(b, Some(w.m), Some("v")));
    check(&[], |a, w| annotate(a, Some(w.m), Some("v")), |b, w| annotate(b, Some(w.x), Some("w")));
    check(&[], |a, _| a.put_script("s", "discard;"), |b, _| b.put_script("t", "stop;"));
    check(&[], |a, _| a.delete_script("s"), |b, _| b.delete_script("s"));
    check(&[], |a, _| activate(a, Some("s")), |b, _| activate(b, Some("s")));
    check(&[], |a, _| activate(a, Some("s")), |b, _| b.put_script("s", "stop;"));
}

#[test]
fn independent_changes_do_not_conflict() {
    check(&[], |a, w| _ = a.append(w.inbox, "x"), |b, w| _ = b.append(w.inbox, "y"));
    check(&[], |a, w| _ = a.append(w.inbox, "x"), |b, w| b.expunge(w.e));
    check(&[], |a, w| a.expunge(w.e), |b, w| b.expunge(w.e));
    // Set `\Deleted` before the expunge, as clients do.
    let marked: Act = |site, w| {
        site.store(w.e, "\\Deleted", "");
        site.expunge(w.e);
    };
    check(&[], marked, marked);
    check(&[], |a, w| a.store(w.e, "\\Seen", ""), |b, w| b.store(w.e, "\\Seen", ""));
    check(&[], |a, w| a.store(w.e, "\\Seen", ""), |b, w| b.store(w.e, "\\Answered kw", ""));
    check(&[], |a, w| _ = a.copy(w.e, w.x), |b, w| b.expunge(w.e));
    check(&[], |a, w| _ = a.copy(w.e, w.x), |b, w| _ = b.copy(w.e, w.x));
    check(&[], |a, w| _ = a.move_to(w.e, w.x), |b, w| b.store(w.e, "\\Seen", ""));
    check(&[], |a, _| _ = a.create_configured("Sent"), |b, _| _ = b.create_configured("Sent"));
    check(&[], |a, w| a.rename(w.m, None, "P"), |b, w| b.rename(w.m, None, "P"));
    check(&[], |a, w| a.delete(w.m), |b, w| b.delete(w.m));
    check(&[], |a, w| a.delete(w.m), |b, w| b.store(w.in_m, "\\Seen", ""));
    check(&[], |a, w| a.delete(w.m), |b, w| _ = b.create(Some(w.m), "C"));
    check(&[], |a, w| a.rename(w.m, None, "Q"), |b, w| _ = b.create(Some(w.m), "C"));
    check(&[], |a, _| subscribe(a, false), |b, _| subscribe(b, false));
}

#[test]
fn a_placeholder_parent_created_and_deleted_in_one_command_does_not_conflict() {
    let (mut w, _) = fixture();
    w.b.now_ms += 5;
    let p = w.b.create(None, "P");
    w.b.delete(p);
    // Give both operations the same stamp, as if one command had issued them.
    let [.., made, deleted] = &mut w.b.journal[..] else { panic!("two operations") };
    deleted.stamp = made.stamp;
    w.a.create(None, "P");
    w.a.append(p, "x");
    w.b.send_all(&mut w.a);
    assert_eq!(w.a.conflicts, []);
}

#[test]
fn a_flag_change_in_the_same_command_as_the_expunge_does_not_conflict() {
    let (mut w, known) = fixture();
    let stamp = w.b.state.clock_mut().issue(w.b.now_ms);
    let observed = w.b.state.observed_tags(known.e);
    w.b.issue_at(stamp, Op::Expunge { entries: vec![(known.e, observed)] });
    let clear = vec![crate::state::tests::sites::flag("\\Deleted")];
    w.b.issue_at(stamp, Op::Flags { entries: vec![known.e], set: vec![], clear });
    w.sync();
    assert_eq!(w.a.conflicts, []);
}

#[test]
fn state_merges_report_move_and_rename_conflicts() {
    let rows = |one: Act, other: Act, later: usize| -> Vec<u8> {
        let (mut w, known) = fixture();
        [&mut w.a, &mut w.b][later].now_ms += 5;
        one(&mut w.a, &known);
        other(&mut w.b, &known);
        let before = w.a.clone();
        w.a.merge(&w.b);
        w.b.merge(&before);
        w.a.conflicts.iter().chain(&w.b.conflicts).map(|found| found.row()).collect()
    };
    for later in [0, 1] {
        assert_eq!(rows(|a, w| _ = a.move_to(w.e, w.x), |b, w| _ = b.move_to(w.e, w.y), later), [12]);
        assert_eq!(rows(|a, w| _ = a.move_to(w.e, w.x), |b, w| b.expunge(w.e), later), [14]);
        assert_eq!(rows(|a, w| a.rename(w.m, None, "P"), |b, w| b.rename(w.m, None, "Q"), later), [21]);
        assert_eq!(rows(|a, w| _ = a.append(w.m, "x"), |b, w| _ = b.append(w.m, "y"), later), []);
        assert_eq!(rows(|a, w| a.expunge(w.e), |b, w| b.expunge(w.in_m), later), []);
    }
}
