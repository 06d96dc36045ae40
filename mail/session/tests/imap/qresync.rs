//! QRESYNC, following the examples in RFC 7162 §3.2.

use model::SiteId;

use crate::script::check_in;
use crate::world::World;

/// UIDs 1 to 6 are delivered at mod-sequences 1002 to 1007. UIDs 2 and 4 are expunged at 1008 and 1009, and
/// UID 5 is flagged at 1010.
fn world() -> World {
    world_at(None)
}

fn world_at(site: Option<SiteId>) -> World {
    let mut world = World::new();
    world.site = site;
    world.login();
    for subject in ["one", "two", "three", "four", "five", "six"] {
        check_in(&mut world, &format!("deliver INBOX {subject}"));
    }
    check_in(
        &mut world,
        "
        expunge INBOX 2
        expunge INBOX 4
        flag INBOX 5 +\\Flagged
        C: e ENABLE QRESYNC
        S: * ENABLED QRESYNC
        S: e OK Enabled
        ",
    );
    world
}

fn resync(world: &mut World, parameters: &str, expected: &str) {
    resync_to(world, 1010, parameters, expected);
}

fn resync_to(world: &mut World, highest: u64, parameters: &str, expected: &str) {
    check_in(
        world,
        &format!(
            "
            C: a SELECT INBOX (QRESYNC ({parameters}))
            S: * FLAGS ...
            S: * OK [PERMANENTFLAGS ...
            S: * 4 EXISTS
            S: * ... RECENT
            S: * OK [UNSEEN 1] ...
            S: * OK [UIDVALIDITY 42] ...
            S: * OK [UIDNEXT 7] ...
            S: * OK [HIGHESTMODSEQ {highest}] Highest
            S: * OK [MAILBOXID ...
            {expected}
            S: a OK [READ-WRITE] Select completed
            "
        ),
    );
}

#[test]
fn select_reports_vanished_and_changed_messages() {
    resync(
        &mut world(),
        "42 1007",
        "S: * VANISHED (EARLIER) 2,4\nS: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))",
    );
}

#[test]
fn resync_is_limited_to_known_uids() {
    resync(&mut world(), "42 1007 1:3", "S: * VANISHED (EARLIER) 2");
}

#[test]
fn another_uidvalidity_makes_it_a_plain_select() {
    resync(&mut world(), "41 1007", "");
}

#[test]
fn without_expunge_history_all_absent_uids_are_reported() {
    let mut forgetful = world();
    check_in(&mut forgetful, "forget INBOX");
    resync(
        &mut forgetful,
        "42 1008",
        "S: * VANISHED (EARLIER) 2,4\nS: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))",
    );
}

/// No expunge was missed below the highest matching pair (RFC 7162 §3.2.5.2).
#[test]
fn sequence_match_data_shortens_vanished() {
    let mut forgetful = world();
    check_in(&mut forgetful, "forget INBOX");
    let changed = "S: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))";
    resync(&mut forgetful, "42 1009 1:6 (2,3 3,6)", &format!("S: * VANISHED (EARLIER) 4\n{changed}"));
}

#[test]
fn expunges_use_vanished_and_the_tagged_ok_has_the_modseq() {
    let mut world = world();
    resync(&mut world, "42 1010", "");
    check_in(
        &mut world,
        "
        C: b UID STORE 1,3 +FLAGS.SILENT (\\Deleted)
        S: * 1 FETCH (UID 1 MODSEQ (...))
        S: * 2 FETCH (UID 3 MODSEQ (...))
        S: b OK Store completed
        C: c EXPUNGE
        S: * VANISHED 1,3
        S: * 2 RECENT
        S: c OK [HIGHESTMODSEQ 1012] Expunge completed
        flag INBOX 6 +\\Seen
        C: d NOOP
        S: * 2 FETCH (UID 6 FLAGS (\\Seen \\Recent) MODSEQ (1013))
        S: d OK ...
        C: f UID FETCH 1:* (FLAGS) (CHANGEDSINCE 1009 VANISHED)
        S: * VANISHED (EARLIER) 1,3
        S: * 1 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))
        S: * 2 FETCH (UID 6 FLAGS (\\Seen \\Recent) MODSEQ (1013))
        S: f OK Fetch completed
        C: g STORE 2 +FLAGS.SILENT (\\Deleted)
        S: * 2 FETCH (UID 6 MODSEQ (1014))
        S: g OK Store completed
        C: h CLOSE
        S: h OK [HIGHESTMODSEQ 1015] Close completed
        ",
    );
}

#[test]
fn vanished_includes_an_expunged_highest_uid() {
    let mut world = world();
    resync(&mut world, "42 1010", "");
    check_in(
        &mut world,
        "
        expunge INBOX 6
        C: a NOOP
        S: * VANISHED 6
        S: * 3 RECENT
        S: a OK ...
        C: b UID FETCH 1:* (FLAGS) (CHANGEDSINCE 1010 VANISHED)
        S: * VANISHED (EARLIER) 6
        S: b OK ...
        ",
    );
}

#[test]
fn vanished_needs_qresync() {
    check_in(
        &mut crate::select::selected("deliver INBOX one"),
        "
        C: a UID FETCH 1:* (FLAGS) (CHANGEDSINCE 1 VANISHED)
        S: a BAD QRESYNC is not enabled
        ",
    );
}

/// The low bits of a mod-sequence identify its site: 1007 comes from slot 15 and 1008 from slot 0.
#[test]
fn an_untranslatable_modseq_causes_a_full_resync() {
    let at_slot_0 = || world_at(SiteId::new(0));
    let everything = |vanished: &str| {
        format!(
            "S: * VANISHED (EARLIER) {vanished}
            S: * 1 FETCH (UID 1 FLAGS (\\Recent) MODSEQ (1002))
            S: * 2 FETCH (UID 3 FLAGS (\\Recent) MODSEQ (1004))
            S: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))
            S: * 4 FETCH (UID 6 FLAGS (\\Recent) MODSEQ (1007))"
        )
    };
    // VANISHED also covers UIDs that the other site may have assigned and that may never appear here.
    resync(&mut at_slot_0(), "42 1007", &everything("2,4,7:1179648"));
    resync(&mut at_slot_0(), "42 1007 1:6,9,70000", &everything("2,4,9,70000"));
    // Sequence match data from another site is ignored.
    resync_to(&mut at_slot_0(), 2016, "42 2015 1:6 (6 6)", &everything("2,4"));
    let what_is_new = "S: * VANISHED (EARLIER) 4
            S: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))";
    resync(&mut at_slot_0(), "42 1008", what_is_new);

    let mut world = at_slot_0();
    resync(&mut world, "42 1024", "");
    check_in(
        &mut world,
        "
        C: a UID FETCH 6:* (FLAGS) (CHANGEDSINCE 2015 VANISHED)
        S: * VANISHED (EARLIER) 7:1179648
        S: * 4 FETCH (UID 6 FLAGS (\\Recent) MODSEQ (1007))
        S: a OK ...
        ",
    );
    check_in(
        &mut world,
        "
        C: b FETCH 1:2 (UID) (CHANGEDSINCE 2015)
        S: * 1 FETCH (UID 1 MODSEQ (1002))
        S: * 2 FETCH (UID 3 MODSEQ (1004))
        S: b OK ...
        C: c SEARCH MODSEQ 2015
        S: * SEARCH 1 2 3 4 (MODSEQ 1010)
        S: c OK ...
        C: d STORE 1 (UNCHANGEDSINCE 2015) +FLAGS (\\Seen)
        S: d OK [MODIFIED 1] ...
        C: e STORE 1 (UNCHANGEDSINCE 1002) +FLAGS (\\Seen)
        S: * 1 FETCH (...)
        S: e OK Store completed
        ",
    );
}

#[test]
fn a_translated_modseq_causes_an_incremental_resync() {
    let mut world = world_at(SiteId::new(0));
    world.translations = [(1007, 1008), (2015, 1009)].into();
    let vanished = "S: * VANISHED (EARLIER) 4\n";
    let changed = "S: * 3 FETCH (UID 5 FLAGS (\\Flagged \\Recent) MODSEQ (1010))";
    resync(&mut world, "42 1007", &format!("{vanished}{changed}"));
    check_in(&mut world, "C: a UNSELECT\nS: a OK ...");
    // HIGHESTMODSEQ does not fall below the value that the client got from the other site.
    let recent_no_more = changed.replace(" \\Recent", "");
    resync_to(&mut world, 2016, "42 2015 1:6 (6 6)", &recent_no_more);
    check_in(
        &mut world,
        "
        C: a UID FETCH 1:* (FLAGS) (CHANGEDSINCE 2015 VANISHED)
        S: * 3 FETCH (UID 5 FLAGS (\\Flagged) MODSEQ (1010))
        S: a OK ...
        C: b UID FETCH 1:* (FLAGS) (CHANGEDSINCE 1007 VANISHED)
        S: * VANISHED (EARLIER) 4
        S: * 3 FETCH (UID 5 FLAGS (\\Flagged) MODSEQ (1010))
        S: b OK ...
        C: c SEARCH MODSEQ 2015
        S: * SEARCH 3 (MODSEQ 1010)
        S: c OK ...
        C: d STORE 1:3 (UNCHANGEDSINCE 2015) +FLAGS.SILENT (\\Seen)
        S: * 1 FETCH (UID 1 MODSEQ (...))
        S: * 2 FETCH (UID 3 MODSEQ (...))
        S: d OK [MODIFIED 3] ...
        ",
    );
}

#[test]
fn a_failed_translation_does_not_fail_the_command() {
    let mut world = world_at(SiteId::new(0));
    resync(&mut world, "42 1024", "");
    check_in(
        &mut world,
        "
        refuse unknown
        C: a UID FETCH 1:3 (UID) (CHANGEDSINCE 2015)
        S: * 1 FETCH (UID 1 MODSEQ (1002))
        S: * 2 FETCH (UID 3 MODSEQ (1004))
        S: a OK ...
        C: b UID STORE 1 (UNCHANGEDSINCE 2015) +FLAGS (\\Seen)
        S: b OK [MODIFIED 1] ...
        ",
    );
}
