//! GETMETADATA, SETMETADATA and LIST's METADATA option.

use account::Refused;
use account::api::metadata::AnnotationRefused;
use model::SpecialUse;

use crate::script::{check, check_in};
use crate::world::World;

#[test]
fn metadata_changes_are_visible_to_other_sessions() {
    check(
        "
        C: a SETMETADATA INBOX (/private/comment \"mine\" /shared/Comment \"ours\")
        S: a OK Setmetadata completed
        C2: b GETMETADATA INBOX (/Private/Comment /shared/comment /shared/color)
        S2: * METADATA \"INBOX\" (/Private/Comment \"mine\" /shared/comment \"ours\" /shared/color NIL)
        S2: b OK Getmetadata completed
        C2: c SETMETADATA INBOX (/private/comment NIL)
        S2: c OK Setmetadata completed
        C: d GETMETADATA INBOX /private/comment
        S: * METADATA \"INBOX\" (/private/comment NIL)
        S: d OK Getmetadata completed
        C: e SETMETADATA \"\" (/private/comment \"of all\")
        S: e OK Setmetadata completed
        C: f GETMETADATA \"\" /private/comment
        S: * METADATA \"\" (/private/comment \"of all\")
        S: f OK Getmetadata completed
        ",
    );
}

#[test]
fn a_pattern_gets_the_metadata_of_each_mailbox_that_matches() {
    check(
        "
        C: a CREATE Work/Old
        S: a OK ...
        C: b SETMETADATA Work/Old (/private/comment \"old\")
        S: b OK ...
        C: c GETMETADATA \"*O*\" (/private/comment)
        S: * METADATA \"INBOX\" (/private/comment NIL)
        S: * METADATA \"Work/Old\" (/private/comment \"old\")
        S: c OK Getmetadata completed
        C: d GETMETADATA (MAXSIZE 2) \"Work/%\" (/private/comment)
        S: d OK [METADATA LONGENTRIES 3] Getmetadata completed
        C: e GETMETADATA \"None/%\" (/private/comment)
        S: e OK Getmetadata completed
        ",
    );
}

#[test]
fn depth_and_maxsize_choose_among_values() {
    check(
        "
        C: a SETMETADATA INBOX (/private/a \"1\" /private/a/b \"22\" /private/a/b/c \"333\" /private/ab \"4\")
        S: a OK ...
        C: b GETMETADATA (DEPTH 1) INBOX /private/a
        S: * METADATA \"INBOX\" (/private/a \"1\" /private/a/b \"22\")
        S: b OK Getmetadata completed
        C: c GETMETADATA (DEPTH infinity MAXSIZE 2) INBOX /private
        S: * METADATA \"INBOX\" (/private/a \"1\" /private/a/b \"22\" /private/ab \"4\")
        S: c OK [METADATA LONGENTRIES 3] Getmetadata completed
        C: d GETMETADATA (DEPTH infinity) INBOX /shared
        S: d OK Getmetadata completed
        ",
    );
}

#[test]
fn special_use_is_exposed_as_metadata() {
    let mut world = World::new();
    world.create("Out");
    world.mailbox("Out").special_use = Some(SpecialUse::Sent);
    check_in(
        &mut world,
        "
        C: a GETMETADATA Out /private/specialuse
        S: * METADATA \"Out\" (/private/specialuse \"\\\\Sent\")
        S: a OK ...
        C: b SETMETADATA Out (/private/specialuse \"\\\\Drafts\")
        S: b OK ...
        C: c LIST \"\" Out RETURN (METADATA (/private/specialuse /shared/x))
        S: * LIST (\\HasNoChildren \\Drafts) \"/\" \"Out\"
        S: * METADATA \"Out\" (/private/specialuse \"\\\\Drafts\" /shared/x NIL)
        S: c OK ...
        C: d SETMETADATA Out (/private/specialuse \"\\\\All\")
        S: d NO [USEATTR] ...
        C: e SETMETADATA Out (/private/specialuse NIL)
        S: e OK ...
        C: f LIST \"\" Out
        S: * LIST (\\HasNoChildren) \"/\" \"Out\"
        S: f OK ...
        ",
    );
}

#[test]
fn metadata_that_cannot_be_set_is_refused_with_the_reason() {
    let mut world = World::new();
    check_in(
        &mut world,
        "
        C: a SETMETADATA Nowhere (/private/comment \"x\")
        S: a NO [NONEXISTENT] ...
        C: b GETMETADATA Nowhere /private/comment
        S: b NO [NONEXISTENT] ...
        C: c SETMETADATA INBOX (/private/vendor/roost/x \"x\")
        S: c NO [NOPERM] ...
        C: d SETMETADATA INBOX (/comment \"x\")
        S: d BAD ...
        ",
    );
    let long = "x".repeat(account::api::metadata::VALUE_BYTES_MAX + 1);
    check_in(
        &mut world,
        &format!("C: e SETMETADATA INBOX (/private/a \"{long}\")\nS: e NO [METADATA MAXSIZE 32768] ..."),
    );
    world.refuse = Some(Refused::Annotation(AnnotationRefused::TooMany));
    check_in(&mut world, "C: f SETMETADATA INBOX (/private/a \"x\")\nS: f NO [METADATA TOOMANY] ...");
}

#[test]
fn metadata_is_readable_without_quorum() {
    let mut world = World::new();
    check_in(&mut world, "C: a SETMETADATA INBOX (/private/a \"x\")\nS: a OK ...");
    world.refuse = Some(Refused::NoMajority);
    check_in(
        &mut world,
        "C: b GETMETADATA INBOX /private/a\nS: * METADATA \"INBOX\" (/private/a \"x\")\nS: b OK ...",
    );
}
