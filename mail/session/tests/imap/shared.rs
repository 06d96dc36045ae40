//! Access to other users' mailboxes through a client's own session.

use account::Refused;
use session::Input;

use crate::append::append_many;
use crate::script::check_in;
use crate::world::World;

/// The untagged responses to SELECT of a mailbox with one message.
const SELECTED: &str = "
        S: * FLAGS ...
        S: * OK [PERMANENTFLAGS ...
        S: * 1 EXISTS
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
        S: ...
";

fn shared_by_bob(rights: &str) -> World {
    let mut world = World::with_bob();
    world.bob().create("Plans");
    world.bob().deliver("Plans", b"Subject: one\r\n\r\none\r\n");
    world.bob().share("Plans", "ada@example.org", rights);
    world
}

#[test]
fn a_mailbox_of_another_user_is_selected_like_ones_own() {
    let mut world = shared_by_bob("lrswte");
    world.deliver("INBOX", b"Subject: mine\r\n\r\nmine\r\n");
    check_in(
        &mut world,
        &format!(
            "
        C: a NAMESPACE
        S: * NAMESPACE ((\"\" \"/\")) ((\"shared/\" \"/\")) NIL
        S: a OK Namespace completed
        C: b SELECT shared/bob@example.org/Plans
        {SELECTED}
        S: b OK [READ-WRITE] Select completed
        C: c FETCH 1 (FLAGS BODY[HEADER.FIELDS (SUBJECT)])
        S: * 1 FETCH (FLAGS (\\Seen \\Recent) BODY[HEADER.FIELDS (SUBJECT)] {{16}}
        S: Subject: one
        S:
        S: )
        S: c OK Fetch completed
        C: d STORE 1 +FLAGS (\\Deleted)
        S: * 1 FETCH (FLAGS (\\Deleted \\Seen \\Recent))
        S: d OK Store completed
        C: e STATUS INBOX (MESSAGES)
        S: * STATUS \"INBOX\" (MESSAGES 1)
        S: e OK Status completed
        C: f EXPUNGE
        S: * 1 EXPUNGE
        S: * 0 RECENT
        S: f OK Expunge completed
        C: g SELECT INBOX
        S: * OK [CLOSED] Previous mailbox closed
        {SELECTED}
        S: g OK [READ-WRITE] Select completed
        C: h NOOP
        S: h OK NOOP completed
        "
        ),
    );
}

#[test]
fn a_client_idles_in_another_users_mailbox() {
    let mut world = shared_by_bob("lr");
    // Disable moves, which disconnect a client that idles in a shared mailbox.
    world.moves = false;
    check_in(
        &mut world,
        &format!(
            "C: b EXAMINE shared/bob@example.org/Plans\n{SELECTED}\nS: b OK ...\nC: c IDLE\nS: + idling"
        ),
    );
    world.bob().deliver("Plans", b"Subject: two\r\n\r\ntwo\r\n");
    world.bob().publish();
    world.poke(0);
    check_in(
        &mut world,
        "S: * 2 EXISTS\nS: * 2 RECENT\nC: DONE\nS: c OK Idle completed\nC: d UNSELECT\nS: d OK ...\nC: e FETCH 1 FLAGS\nS: e BAD ...",
    );
}

#[test]
fn subscribed_shared_mailboxes_are_listed_even_if_unreachable() {
    let mut world = shared_by_bob("lr");
    check_in(
        &mut world,
        "
        C: a LIST \"\" *
        S: * LIST (\\HasNoChildren) \"/\" \"INBOX\"
        S: a OK List completed
        C: b SUBSCRIBE shared/bob@example.org/Plans
        S: b OK Subscribed
        C: c LIST \"\" * RETURN (SUBSCRIBED)
        S: * LIST (\\HasNoChildren) \"/\" \"INBOX\"
        S: * LIST (\\NonExistent \\Noselect \\HasChildren) \"/\" \"shared\"
        S: * LIST (\\NonExistent \\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"
        S: * LIST (\\HasNoChildren \\Subscribed) \"/\" \"shared/bob@example.org/Plans\"
        S: c OK List completed
        C: d LIST (SUBSCRIBED) \"\" *
        S: * LIST (\\HasNoChildren \\Subscribed) \"/\" \"shared/bob@example.org/Plans\"
        S: d OK List completed
        C: e LIST \"\" %
        S: * LIST (\\HasNoChildren) \"/\" \"INBOX\"
        S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared\"
        S: e OK List completed
        ",
    );
    world.others.unreachable.insert("bob@example.org".into());
    check_in(
        &mut world,
        "
        C: f LIST \"\" shared/*
        S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"
        S: * LIST () \"/\" \"shared/bob@example.org/Plans\"
        S: f OK List completed
        C: g STATUS shared/bob@example.org/Plans (MESSAGES)
        S: g NO [UNAVAILABLE] The account with this mailbox is out of reach, try again
        C: h SELECT shared/nobody/x
        S: h NO [NONEXISTENT] Mailbox does not exist
        ",
    );
}

#[test]
fn the_owner_answers_for_subscribed_shared_mailboxes() {
    let mut world = shared_by_bob("lr");
    world.bob().create("Plans/Old");
    world.bob().share("Plans/Old", "ada@example.org", "lr");
    check_in(
        &mut world,
        "
        C: a SUBSCRIBE shared/bob@example.org/Plans
        S: a OK Subscribed
        C: b LIST (SUBSCRIBED) \"\" * RETURN (CHILDREN STATUS (MESSAGES UNSEEN))
        S: * LIST (\\HasChildren \\Subscribed) \"/\" \"shared/bob@example.org/Plans\"
        S: * STATUS \"shared/bob@example.org/Plans\" (MESSAGES 1 UNSEEN 1)
        S: b OK List completed
        C: c LIST (SUBSCRIBED RECURSIVEMATCH) \"\" shared/%
        S: * LIST (\\NonExistent \\HasChildren) \"/\" \"shared/bob@example.org\" (\"CHILDINFO\" (\"SUBSCRIBED\"))
        S: c OK List completed
        ",
    );
    world.others.unreachable.insert("bob@example.org".into());
    check_in(
        &mut world,
        "
        C: d LIST (SUBSCRIBED) \"\" *
        S: * LIST (\\Subscribed) \"/\" \"shared/bob@example.org/Plans\"
        S: d OK List completed
        ",
    );
}

#[test]
fn a_guest_needs_no_right_to_store_no_flag_and_a_pattern_matches_only_what_is_shared() {
    let mut world = shared_by_bob("lrs");
    world.bob().create("Private");
    check_in(
        &mut world,
        &format!(
            "
        C: a GETMETADATA \"shared/bob@example.org/P*\" /shared/comment
        S: * METADATA \"shared/bob@example.org/Plans\" (/shared/comment NIL)
        S: a OK Getmetadata completed
        C: b SELECT shared/bob@example.org/Plans
        {SELECTED}
        S: b OK ...
        C: c STORE 1 +FLAGS.SILENT ()
        S: c OK ...
        C: d STORE 1 +FLAGS.SILENT (\\Deleted)
        S: d NO [NOPERM] Permission denied
        "
        ),
    );
}

#[test]
fn messages_are_copied_and_moved_into_another_users_mailbox() {
    let mut world = shared_by_bob("lri");
    for text in ["one", "two", "three"] {
        world.deliver("INBOX", format!("Subject: {text}\r\n\r\n{text}\r\n").as_bytes());
    }
    check_in(
        &mut world,
        &format!(
            "
        C: a SELECT INBOX
        {}
        S: a OK ...
        C: b UID COPY 1:2 shared/bob@example.org/Plans
        S: b OK [COPYUID 42 1:2 2:3] Copy completed
        C: c MOVE 3 shared/bob@example.org/Plans
        S: * OK [COPYUID 42 3 4] Moved
        S: * 3 EXPUNGE
        S: * 2 RECENT
        S: c OK Move completed
        C: d COPY 1 shared/bob@example.org/Nowhere
        S: d NO [TRYCREATE] Mailbox does not exist
        ",
            SELECTED.replace("1 EXISTS", "3 EXISTS")
        ),
    );
    world.send(0, b"e APPEND shared/bob@example.org/Plans {3}\r\nabc\r\n");
    check_in(&mut world, "S: + OK\nS: e OK [APPENDUID 42 5] Append completed");
    let texts = world.bob().texts("Plans");
    assert_eq!(texts, ["one", "one", "two", "three", "abc"]);
}

#[test]
fn the_client_is_disconnected_if_its_selected_shared_mailbox_becomes_unreachable() {
    let mut world = shared_by_bob("lr");
    check_in(&mut world, &format!("C: b EXAMINE shared/bob@example.org/Plans\n{SELECTED}\nS: b OK ..."));
    world.others.unreachable.insert("bob@example.org".into());
    check_in(
        &mut world,
        "C: c NOOP\nS: * BYE [UNAVAILABLE] The selected mailbox is out of reach, please connect again",
    );
}

#[test]
fn a_personal_mailbox_named_like_the_shared_prefix_takes_precedence() {
    let mut world = shared_by_bob("lr");
    world.create("shared");
    world.create("shared/bob@example.org");
    check_in(
        &mut world,
        "
        C: a STATUS shared/bob@example.org (MESSAGES)
        S: * STATUS \"shared/bob@example.org\" (MESSAGES 0)
        S: a OK Status completed
        ",
    );
}

#[test]
fn idle_in_a_shared_mailbox_is_disconnected_when_the_account_moves() {
    let mut world = shared_by_bob("lr");
    // Disable automatic moves, which would disconnect the client too early.
    world.moves = false;
    check_in(
        &mut world,
        &format!(
            "C: b EXAMINE shared/bob@example.org/Plans\n{SELECTED}\nS: b OK ...\nC: c IDLE\nS: + idling"
        ),
    );
    world.input(0, Input::HandoverStarted);
    check_in(&mut world, "S: * BYE [UNAVAILABLE] Account moves to another node, please connect again");
}

#[test]
fn a_move_that_cannot_expunge_reports_that_it_copied() {
    let mut world = shared_by_bob("lri");
    world.deliver("INBOX", b"Subject: one\r\n\r\none\r\n");
    check_in(&mut world, &format!("C: a SELECT INBOX\n{SELECTED}\nS: a OK ..."));
    world.refuse = Some(Refused::NoMajority);
    check_in(
        &mut world,
        "
        C: b MOVE 1 shared/bob@example.org/Plans
        S: * OK [COPYUID 42 1 2] Copied
        S: b NO [UNAVAILABLE] Copied, but not removed here: ...
        ",
    );
}

#[test]
fn a_copy_to_another_account_is_exempt_from_the_append_limit() {
    let mut world = shared_by_bob("lri");
    for _ in 0..1100 {
        world.deliver("INBOX", b"Subject: one\r\n\r\none\r\n");
    }
    let client = world.login();
    world.send(client, b"a EXAMINE INBOX\r\nb COPY 1:* shared/bob@example.org/Plans\r\n");
    let output = String::from_utf8_lossy(&world.clients[client].received).into_owned();
    assert!(
        output.contains("b OK [COPYUID 42 1:1100 2:1101]"),
        "{}",
        &output[output.len().saturating_sub(200)..]
    );
}

#[test]
fn list_stops_waiting_for_an_unresponsive_account() {
    let mut world = shared_by_bob("lr");
    world.others.silent = true;
    check_in(
        &mut world,
        "C: a SUBSCRIBE shared/bob@example.org/Plans\nS: a OK Subscribed\nC: b LIST \"\" shared/*",
    );
    world.advance(std::time::Duration::from_secs(5));
    check_in(
        &mut world,
        "S: * LIST (\\Noselect \\HasChildren) \"/\" \"shared/bob@example.org\"\nS: * LIST () \"/\" \"shared/bob@example.org/Plans\"\nS: b OK List completed",
    );
}

#[test]
fn list_waits_for_each_account_and_fails_if_several_do_not_answer() {
    let mut world = shared_by_bob("lr");
    world.others.silent = true;
    for user in ["bob", "carol", "dave"] {
        check_in(&mut world, &format!("C: a SUBSCRIBE shared/{user}@example.org/Plans\nS: a OK Subscribed"));
    }

    check_in(&mut world, "C: b LIST \"\" shared/*/Plans");
    for user in ["dave", "carol"] {
        world.advance(std::time::Duration::from_secs(5));
        check_in(&mut world, &format!("S: * LIST () \"/\" \"shared/{user}@example.org/Plans\""));
    }
    world.advance(std::time::Duration::from_secs(5));
    check_in(&mut world, "S: b NO [UNAVAILABLE] ...");
}

#[test]
fn a_list_that_times_out_leaves_the_selected_shared_mailbox_usable() {
    let mut world = shared_by_bob("lr");
    check_in(&mut world, "C: a SUBSCRIBE shared/bob@example.org/Plans\nS: a OK Subscribed");
    check_in(&mut world, &format!("C: b SELECT shared/bob@example.org/Plans\n{SELECTED}S: b OK ..."));

    world.others.silent = true;
    check_in(&mut world, "C: c LIST (SUBSCRIBED) \"\" *");
    world.advance(std::time::Duration::from_secs(5));
    check_in(&mut world, "S: * LIST (\\Subscribed) ...\nS: c OK List completed");

    world.others.silent = false;
    check_in(&mut world, "C: d FETCH 1 UID\nS: * 1 FETCH (UID 1)\nS: d OK Fetch completed");
}

#[test]
fn a_selected_shared_mailbox_can_be_deleted() {
    let mut world = shared_by_bob("lrx");
    check_in(
        &mut world,
        &format!(
            "
        C: a SELECT shared/bob@example.org/Plans
        {SELECTED}
        S: a OK ...
        C: b RENAME INBOX shared
        S: b NO [CANNOT] Below this name are the mailboxes of other users
        C: c DELETE shared/bob@example.org/Plans
        S: * OK [CLOSED] Previous mailbox closed
        S: c OK Mailbox deleted
        C: d ENABLE CONDSTORE
        S: * ENABLED CONDSTORE
        S: d OK Enabled
        "
        ),
    );
}

#[test]
fn append_limits_apply_to_shared_mailboxes() {
    let mut world = shared_by_bob("lri");
    world.login();
    append_many(&mut world, "shared/bob@example.org/Plans", 1001, 1);
    check_in(
        &mut world,
        "
        S: a NO [LIMIT] At most 1000 messages in one APPEND, send fewer
        C: b STATUS shared/bob@example.org/Plans (MESSAGES APPENDLIMIT)
        S: * STATUS \"shared/bob@example.org/Plans\" (MESSAGES 1 APPENDLIMIT 1048576)
        S: b OK ...
        ",
    );
}

#[test]
fn status_reuses_a_session_for_a_while_and_replaces_one_that_has_ended() {
    let mut world = shared_by_bob("lr");
    // A session that moves loses its spare.
    world.moves = false;
    world.bob().moves = false;
    let poll = |world: &mut World, count: u32| {
        let script = format!(
            "C: a STATUS shared/bob@example.org/Plans (MESSAGES)
            S: * STATUS \"shared/bob@example.org/Plans\" (MESSAGES {count})
            S: a OK ..."
        );
        check_in(world, &script);
        world.bob().clients.len()
    };

    assert_eq!(poll(&mut world, 1), 1);
    world.bob().deliver("Plans", b"Subject: two\r\n\r\ntwo\r\n");
    assert_eq!(poll(&mut world, 2), 1);

    world.bob().input(0, session::Input::Kicked("the account has moved"));
    assert_eq!(poll(&mut world, 2), 2);
    world.advance(std::time::Duration::from_secs(30));
    assert!(world.bob().clients[1].closed.is_some());

    assert_eq!(poll(&mut world, 2), 3);
    world.bob().share("Plans", "ada@example.org", "i");
    check_in(&mut world, "C: b STATUS shared/bob@example.org/Plans (MESSAGES)\nS: b NO [NONEXISTENT] ...");
}
