//! GETACL, SETACL, DELETEACL, LISTRIGHTS, MYRIGHTS and LIST's MYRIGHTS option.

use account::Refused;
use account::api::acl::GrantRefused;

use crate::script::{check, check_in};
use crate::world::World;

#[test]
fn acl_changes_are_immediately_visible_to_other_sessions() {
    check(
        "
        C: a GETACL INBOX
        S: * ACL \"INBOX\" ada@example.org lrswipkxteacd
        S: a OK Getacl completed
        C2: b SETACL INBOX Bob lrsd
        S2: b OK Setacl completed
        C2: c SETACL INBOX $staff +l
        S2: c OK Setacl completed
        C2: d SETACL INBOX -eve@other.org r
        S2: d OK Setacl completed
        C: e GETACL INBOX
        S: * ACL \"INBOX\" ada@example.org lrswipkxteacd $staff l -eve@other.org r bob@example.org lrsted
        S: e OK Getacl completed
        C: f SETACL INBOX bob -sd
        S: f OK Setacl completed
        C: g DELETEACL INBOX $staff
        S: g OK Deleteacl completed
        C: h DELETEACL INBOX eve@other.org
        S: h OK Deleteacl completed
        C2: i GETACL INBOX
        S2: * ACL \"INBOX\" ada@example.org lrswipkxteacd -eve@other.org r bob@example.org lr
        S2: i OK Getacl completed
        ",
    );
}

#[test]
fn the_owners_rights_cannot_be_changed() {
    check(
        "
        C: a MYRIGHTS INBOX
        S: * MYRIGHTS \"INBOX\" lrswipkxteacd
        S: a OK Myrights completed
        C: b SETACL INBOX ada lr
        S: b NO [CANNOT] The owner of a mailbox always has all rights in it
        C: c SETACL INBOX -ada@example.org a
        S: c NO [CANNOT] ...
        C: d DELETEACL INBOX owner
        S: d NO [CANNOT] ...
        C: e LISTRIGHTS INBOX Ada
        S: * LISTRIGHTS \"INBOX\" Ada lrswipkxteacd
        S: e OK Listrights completed
        C: f LISTRIGHTS INBOX anyone
        S: * LISTRIGHTS \"INBOX\" anyone \"\" l r s w i p k x t e a c d
        S: f OK Listrights completed
        ",
    );
}

#[test]
fn rights_that_cannot_be_granted_are_refused_with_the_reason() {
    let mut world = World::new();
    check_in(
        &mut world,
        "
        C: a GETACL Nowhere
        S: a NO [NONEXISTENT] ...
        C: b SETACL Nowhere bob l
        S: b NO [NONEXISTENT] ...
        C: c SETACL INBOX bob lq
        S: c BAD `q` is not a right...
        C: d SETACL INBOX \"b ob\" l
        S: d BAD ...
        C: e LISTRIGHTS INBOX \"\"
        S: e BAD ...
        ",
    );
    world.refuse = Some(Refused::Access(GrantRefused::TooMany));
    check_in(&mut world, "C: f SETACL INBOX bob l\nS: f NO [CANNOT] ...");
}

#[test]
fn list_returns_myrights_only_for_existing_mailboxes() {
    let mut world = World::new();
    world.create("Work/Plans");
    check_in(
        &mut world,
        "
        C: a LIST \"\" W* RETURN (MYRIGHTS)
        S: * LIST (\\NonExistent \\Noselect \\HasChildren) \"/\" \"Work\"
        S: * LIST (\\HasNoChildren) \"/\" \"Work/Plans\"
        S: * MYRIGHTS \"Work/Plans\" lrswipkxteacd
        S: a OK List completed
        ",
    );
}

#[test]
fn acls_are_readable_without_quorum() {
    let mut world = World::new();
    check_in(&mut world, "C: a SETACL INBOX anyone l\nS: a OK ...");
    world.refuse = Some(Refused::NoMajority);
    check_in(
        &mut world,
        "C: b GETACL INBOX\nS: * ACL \"INBOX\" ada@example.org lrswipkxteacd anyone l\nS: b OK ...",
    );
    world.refuse = Some(Refused::NoMajority);
    check_in(&mut world, "C: c SETACL INBOX anyone lr\nS: c NO [UNAVAILABLE] ...");
}
