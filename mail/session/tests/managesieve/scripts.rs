//! Storing, listing, activating and deleting scripts.

use account::Refused;
use account::scripts::SCRIPT_BYTES_MAX;
use session::{Answer, Closing, Input, Question};

use crate::world::World;

#[test]
fn scripts_are_stored_listed_read_and_deleted() {
    let mut world = World::logged_in();
    assert_eq!(world.puts("a", "keep;"), "OK \"Script stored\"\r\n");
    assert_eq!(world.puts("b", "discard;\r\n"), "OK \"Script stored\"\r\n");
    assert_eq!(world.says("SETACTIVE \"b\""), "OK \"Script is active\"\r\n");
    assert!(world.says("LISTSCRIPTS").contains("\"b\" ACTIVE\r\n"));
    assert_eq!(world.says("GETSCRIPT \"b\""), "{10}\r\ndiscard;\r\n\r\nOK \"Getscript completed\"\r\n");
    assert!(world.says("DELETESCRIPT \"b\"").starts_with("NO (ACTIVE) "));
    assert_eq!(world.says("SETACTIVE \"\""), "OK \"No script is active\"\r\n");
    assert_eq!(world.says("DELETESCRIPT \"b\""), "OK \"Script deleted\"\r\n");
    for command in ["GETSCRIPT", "SETACTIVE", "DELETESCRIPT"] {
        let said = world.says(&format!("{command} \"b\""));
        assert!(said.starts_with("NO (NONEXISTENT) "), "{command}: {said}");
    }
    assert_eq!(world.says("LOGOUT"), "OK \"Logout completed\"\r\n");
    assert_eq!(world.closed, Some(Closing::LoggedOut));
}

#[test]
fn a_script_with_a_mistake_is_not_stored_and_the_mistake_is_told_with_its_line() {
    let mut world = World::logged_in();
    let said = world.puts("a", "keep;\r\nfrobnicate;\r\n");
    assert!(said.starts_with("NO ") && said.contains("line 2: "), "{said}");
    assert_eq!(world.scripts.all, []);
    let said = world.says("CHECKSCRIPT {11+}\r\nfrobnicate;");
    assert!(said.starts_with("NO ") && said.contains("line 1: "), "{said}");
    assert_eq!(world.says("CHECKSCRIPT {5+}\r\nkeep;"), "OK \"Script has no mistake\"\r\n");
}

#[test]
fn a_script_that_came_with_a_mistake_is_not_activated() {
    let mut world = World::logged_in();
    world.puts("a", "keep;");
    world.scripts.all[0].text = b"frobnicate;".as_slice().into();
    assert!(world.says("SETACTIVE \"a\"").contains("line 1: "));
    assert!(!world.scripts.all[0].active);
}

#[test]
fn what_there_is_no_room_for_is_refused_before_and_after_it_is_sent() {
    let mut world = World::logged_in();
    assert_eq!(world.says("HAVESPACE \"a\" 100"), "OK \"There is room\"\r\n");
    let too_much = SCRIPT_BYTES_MAX + 1;
    let said = world.says(&format!("HAVESPACE \"a\" {too_much}"));
    assert!(said.starts_with("NO (QUOTA/MAXSIZE) "), "{said}");
    world.feed(format!("PUTSCRIPT \"a\" {{{}+}}\r\n", too_much + 20_000).as_bytes());
    for _ in 0..(too_much + 20_000) / 1000 {
        world.feed(&[b' '; 1000]);
    }
    world.feed(" ".repeat((too_much + 20_000) % 1000).as_bytes());
    let said = world.says("");
    assert!(said.starts_with("NO (QUOTA/MAXSIZE) "), "{said}");
    assert_eq!(world.says("NOOP"), "OK \"Done\"\r\n");
}

#[test]
fn scripts_are_shown_and_not_changed_while_the_site_has_no_majority() {
    let mut world = World::logged_in();
    world.puts("a", "keep;");
    world.handle(Input::Frozen);
    world.refuse = Some(Refused::NoMajority);
    assert_eq!(
        world.puts("a", "stop;"),
        "NO (TRYLATER) \"Read-only for now, nothing was done, try again\"\r\n"
    );
    world.refuse = Some(Refused::NoMajority);
    assert_eq!(world.says("LISTSCRIPTS"), "\"a\"\r\nOK \"Listscripts completed, read-only for now\"\r\n");
}

#[test]
fn a_change_of_unknown_fate_is_neither_ok_nor_no() {
    let mut world = World::logged_in();
    world.refuse = Some(Refused::Unknown);
    assert_eq!(world.puts("a", "keep;"), "");
    assert_eq!(world.closed, Some(Closing::UnknownFate));
    let mut world = World::logged_in();
    world.holds = true;
    world.says("DELETESCRIPT \"a\"");
    world.handle(Input::Kicked("ended by the operator"));
    assert_eq!(world.takes(), "");
    let (ticket, _) = world.held.remove(0);
    world.handle(Input::Answered(ticket, Answer::Account(Err(Refused::Unknown))));
}

#[test]
fn a_client_that_is_sent_away_while_its_script_is_looked_at_is_told_and_nothing_is_stored() {
    let mut world = World::logged_in();
    world.holds = true;
    assert_eq!(world.puts("a", "keep;"), "");
    let (ticket, question) = world.held.remove(0);
    assert!(matches!(question, Question::CheckScript(text) if *text == *b"keep;"));
    world.handle(Input::Kicked("ended by the operator"));
    assert!(world.takes().starts_with("BYE "));
    world.handle(Input::Answered(ticket, Answer::Checked(Ok(()))));
    assert!(world.held.is_empty());
}
