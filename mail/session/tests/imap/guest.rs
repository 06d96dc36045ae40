//! Visibility and permissions for a guest in another user's account (RFC 4314).

use account::api::FlagEdit;
use account::snapshot::quota::Quota;

use crate::script::check_in;
use crate::world::World;

/// Bob's account, in which Alice has `rights` on `Plans`. Her guest session is client 0.
fn shared(rights: &str) -> World {
    let mut bob = World::new();
    for mailbox in ["Plans", "Plans/2027", "Secret"] {
        bob.create(mailbox);
    }
    bob.deliver("Plans", b"Subject: one\r\n\r\none\r\n");
    bob.share("Plans", "alice", rights);
    bob.quota.set(Quota { bytes: Some(1 << 20), ..Quota::default() });
    assert_eq!(bob.open_guest("alice"), 0);
    bob
}

#[test]
fn a_guest_sees_what_was_shared_and_nothing_else() {
    let mut bob = shared("lr");
    check_in(
        &mut bob,
        "
        C: a LIST \"\" *
        S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"
        S: * LIST (\\HasNoChildren) \"/\" \"shared/bob@example.org/Plans\"
        S: a OK List completed
        C: b STATUS shared/bob@example.org/Secret (MESSAGES)
        S: b NO [NONEXISTENT] Mailbox does not exist
        C: c SELECT Plans
        S: c NO [NONEXISTENT] Mailbox does not exist
        C: d STATUS shared/bob@example.org/Plans (MESSAGES)
        S: * STATUS \"shared/bob@example.org/Plans\" (MESSAGES 1)
        S: d OK Status completed
        C: q GETQUOTAROOT shared/bob@example.org/Plans
        S: * QUOTAROOT \"shared/bob@example.org/Plans\"
        S: q OK Getquotaroot completed
        C: e SUBSCRIBE Plans
        S: e NO [NOPERM] Permission denied
        ",
    );
}

#[test]
fn a_mailbox_can_be_read_without_being_listed_and_listed_without_being_read() {
    let mut bob = shared("r");
    bob.share("Secret", "$staff", "l");
    check_in(
        &mut bob,
        "
        C: a LIST \"\" *
        S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"
        S: * LIST (\\Noselect \\HasNoChildren) \"/\" \"shared/bob@example.org/Secret\"
        S: a OK List completed
        C: b EXAMINE shared/bob@example.org/Secret
        S: b NO [NONEXISTENT] Mailbox does not exist
        C: c STATUS shared/bob@example.org/Plans (MESSAGES)
        S: * STATUS ... (MESSAGES 1)
        S: c OK Status completed
        ",
    );
}

#[test]
fn a_read_only_guest_can_change_nothing() {
    let mut bob = shared("lr");
    check_in(
        &mut bob,
        "
        C: a SELECT shared/bob@example.org/Plans
        S: * FLAGS ...
        S: * OK [PERMANENTFLAGS ()] Read-only mailbox
        S: * 1 EXISTS
        S: * 1 RECENT
        S: * OK [UNSEEN 1] ...
        S: * OK [UIDVALIDITY ...
        S: * OK [UIDNEXT ...
        S: * OK [HIGHESTMODSEQ ...
        S: * OK [MAILBOXID ...
        S: a OK [READ-ONLY] Examine completed
        C: b FETCH 1 BODY[TEXT]
        S: * 1 FETCH (BODY[TEXT] {5}
        S: one
        S: )
        S: b OK Fetch completed
        C: c STORE 1 +FLAGS (\\Seen)
        S: c NO [READ-ONLY] Mailbox is read-only
        C: d CREATE shared/bob@example.org/Plans/x
        S: d NO [NOPERM] Permission denied
        C: e DELETE shared/bob@example.org/Plans
        S: e NO [NOPERM] Permission denied
        C: f RENAME shared/bob@example.org/Plans shared/bob@example.org/Mine
        S: f NO [NOPERM] Permission denied
        C: g SETMETADATA shared/bob@example.org/Plans (/shared/comment \"x\")
        S: g NO [NOPERM] Permission denied
        ",
    );
}

#[test]
fn store_changes_only_permitted_flags() {
    let mut bob = shared("lrs");
    bob.edit_flags("Plans", 1, FlagEdit::Add, &["\\Flagged"]);
    check_in(
        &mut bob,
        "
        C: a SELECT shared/bob@example.org/Plans
        S: * FLAGS ...
        S: * OK [PERMANENTFLAGS (\\Seen)] Flags permitted
        S: * 1 EXISTS
        S: * 1 RECENT
        S: * OK [UNSEEN 1] ...
        S: * OK [UIDVALIDITY ...
        S: * OK [UIDNEXT ...
        S: * OK [HIGHESTMODSEQ ...
        S: * OK [MAILBOXID ...
        S: a OK [READ-WRITE] Select completed
        C: b STORE 1 +FLAGS.SILENT (\\Seen \\Deleted)
        S: * 1 FETCH (FLAGS (\\Flagged \\Seen \\Recent))
        S: b OK Store completed
        C: c STORE 1 +FLAGS (\\Deleted)
        S: c NO [NOPERM] Permission denied
        C: d STORE 1 FLAGS (\\Draft)
        S: * 1 FETCH (FLAGS (\\Flagged \\Recent))
        S: d OK Store completed
        C: e EXPUNGE
        S: e NO [NOPERM] Permission denied
        C: f CLOSE
        S: f OK Close completed
        ",
    );
}

#[test]
fn revoking_the_read_right_disconnects_the_guest() {
    let mut bob = shared("lrs");
    bob.send(0, b"a EXAMINE shared/bob@example.org/Plans\r\n");
    bob.clients[0].received.clear();
    bob.share("Plans", "alice", "l");
    check_in(
        &mut bob,
        "
        S: * BYE [UNAVAILABLE] The selected mailbox was deleted or renumbered
        ",
    );
}

#[test]
fn append_keeps_only_permitted_flags() {
    let mut bob = shared("lris");
    bob.send(0, b"a APPEND shared/bob@example.org/Plans (\\Seen \\Deleted) {3}\r\nabc\r\n");
    bob.send(0, b"b APPEND shared/bob@example.org/Secret {3+}\r\nabc\r\n");
    check_in(
        &mut bob,
        "
        S: a OK [APPENDUID ...] Append completed
        S: b NO [TRYCREATE] Mailbox does not exist
        C: c EXAMINE shared/bob@example.org/Plans
        S: ...
        S: ...
        S: * 2 EXISTS
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: c OK ...
        C: d FETCH 2 FLAGS
        S: * 2 FETCH (FLAGS (\\Seen \\Recent))
        S: d OK Fetch completed
        ",
    );
}

#[test]
fn a_guest_can_subscribe_the_account_only_to_the_guests_mailboxes() {
    // Alice opens a session in Bob's account to announce a mailbox that she shares with him.
    let mut bob = World::new();
    bob.open_guest("alice");
    check_in(
        &mut bob,
        "
        C: a SUBSCRIBE shared/alice/Notes
        S: a OK Subscribed
        C: b SUBSCRIBE shared/carol/Notes
        S: b NO [NOPERM] Permission denied
        C: c SUBSCRIBE shared/alice
        S: c NO [NOPERM] Permission denied
        ",
    );
    assert_eq!(
        bob.subscriptions.iter().map(|name| name.as_str()).collect::<Vec<_>>(),
        ["shared/alice/Notes"]
    );
}

#[test]
fn acl_changes_are_announced_to_the_affected_user() {
    let mut world = World::new();
    world.create("Plans");
    for command in
        ["SETACL Plans bob lr", "SETACL Plans $staff lr", "SETACL Plans bob -l", "SETACL Plans carol i"]
    {
        world.login();
        let client = world.clients.len() - 1;
        world.send(client, format!("a {command}\r\n").as_bytes());
    }
    let told = |to: &str, on| ("Plans".to_owned(), format!("{to}@example.org"), on);
    assert_eq!(world.others.announced, [told("bob", true), told("bob", false), told("carol", false)]);
}

#[test]
fn create_uses_the_rights_of_the_nearest_parent_even_if_hidden() {
    let mut bob = shared("lrk");
    bob.share("Plans/2027", "-alice", "lrk");
    check_in(
        &mut bob,
        "
        C: a CREATE shared/bob@example.org/Plans/2027/x
        S: a NO [NONEXISTENT] Mailbox does not exist
        C: b CREATE shared/bob@example.org/x
        S: b NO [NONEXISTENT] Mailbox does not exist
        C: c CREATE shared/bob@example.org/Plans/x
        S: c OK ...
        ",
    );
}

#[test]
fn append_does_not_require_the_read_right() {
    let mut bob = shared("li");
    bob.send(0, b"a APPEND shared/bob@example.org/Plans {3}\r\nabc\r\n");
    check_in(
        &mut bob,
        "
        S: a OK Append completed
        C: b LIST (SUBSCRIBED) \"\" *
        S: b OK List completed
        C: c LIST \"\" *
        S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"
        S: * LIST (\\Noselect \\HasNoChildren) \"/\" \"shared/bob@example.org/Plans\"
        S: c OK List completed
        C: d MYRIGHTS shared/bob@example.org/Plans
        S: * MYRIGHTS \"shared/bob@example.org/Plans\" li
        S: d OK Myrights completed
        C: e STATUS shared/bob@example.org/Plans (MESSAGES)
        S: e NO [NONEXISTENT] Mailbox does not exist
        ",
    );
}
