//! Storing, listing, activating and deleting scripts.

use account::Refused;
use account::api::scripts::SCRIPT_BYTES_MAX;
use session::{BackendReply, BackendRequest, CloseReason, Input};

use super::backend::World;

#[test]
fn scripts_are_stored_listed_read_and_deleted() {
    let mut world = World::logged_in();
    assert_eq!(world.put_script("a", "keep;"), "OK \"Script stored\"\r\n");
    assert_eq!(world.put_script("b", "discard;\r\n"), "OK \"Script stored\"\r\n");
    assert_eq!(world.command("SETACTIVE \"b\""), "OK \"Script is active\"\r\n");
    assert!(world.command("LISTSCRIPTS").contains("\"b\" ACTIVE\r\n"));
    assert_eq!(world.command("GETSCRIPT \"b\""), "{10}\r\ndiscard;\r\n\r\nOK \"Getscript completed\"\r\n");
    assert!(world.command("DELETESCRIPT \"b\"").starts_with("NO (ACTIVE) "));
    assert_eq!(world.command("SETACTIVE \"\""), "OK \"No script is active\"\r\n");
    assert_eq!(world.command("DELETESCRIPT \"b\""), "OK \"Script deleted\"\r\n");
    for command in ["GETSCRIPT", "SETACTIVE", "DELETESCRIPT"] {
        let output = world.command(&format!("{command} \"b\""));
        assert!(output.starts_with("NO (NONEXISTENT) "), "{command}: {output}");
    }
    assert_eq!(world.command("LOGOUT"), "OK \"Logout completed\"\r\n");
    assert_eq!(world.closed, Some(CloseReason::LoggedOut));
}

#[test]
fn an_invalid_script_is_refused_with_a_line_number() {
    let mut world = World::logged_in();
    let output = world.put_script("a", "keep;\r\nfrobnicate;\r\n");
    assert!(output.starts_with("NO ") && output.contains("line 2: "), "{output}");
    assert_eq!(world.backend.scripts.all, []);
    let output = world.command("CHECKSCRIPT {11+}\r\nfrobnicate;");
    assert!(output.starts_with("NO ") && output.contains("line 1: "), "{output}");
    assert_eq!(world.command("CHECKSCRIPT {5+}\r\nkeep;"), "OK \"Script has no mistake\"\r\n");
}

#[test]
fn an_invalid_stored_script_cannot_be_activated() {
    let mut world = World::logged_in();
    world.put_script("a", "keep;");
    world.backend.scripts.all[0].text = b"frobnicate;".as_slice().into();
    assert!(world.command("SETACTIVE \"a\"").contains("line 1: "));
    assert!(!world.backend.scripts.all[0].active);
}

#[test]
fn havespace_and_putscript_refuse_an_oversized_script() {
    let mut world = World::logged_in();
    assert_eq!(world.command("HAVESPACE \"a\" 100"), "OK \"There is room\"\r\n");
    let too_much = SCRIPT_BYTES_MAX + 1;
    let output = world.command(&format!("HAVESPACE \"a\" {too_much}"));
    assert!(output.starts_with("NO (QUOTA/MAXSIZE) "), "{output}");
    world.feed(format!("PUTSCRIPT \"a\" {{{}+}}\r\n", too_much + 20_000).as_bytes());
    for _ in 0..(too_much + 20_000) / 1000 {
        world.feed(&[b' '; 1000]);
    }
    world.feed(" ".repeat((too_much + 20_000) % 1000).as_bytes());
    let output = world.command("");
    assert!(output.starts_with("NO (QUOTA/MAXSIZE) "), "{output}");
    assert_eq!(world.command("NOOP"), "OK \"Done\"\r\n");
}

#[test]
fn scripts_are_read_only_without_quorum() {
    let mut world = World::logged_in();
    world.put_script("a", "keep;");
    world.handle(Input::Frozen);
    world.backend.refuse = Some(Refused::NoMajority);
    assert_eq!(
        world.put_script("a", "stop;"),
        "NO (TRYLATER) \"Read-only for now, nothing was done, try again\"\r\n"
    );
    world.backend.refuse = Some(Refused::NoMajority);
    assert_eq!(world.command("LISTSCRIPTS"), "\"a\"\r\nOK \"Listscripts completed, read-only for now\"\r\n");
}

#[test]
fn an_unknown_outcome_gets_neither_ok_nor_no() {
    let mut world = World::logged_in();
    world.backend.refuse = Some(Refused::Unknown);
    assert_eq!(world.put_script("a", "keep;"), "");
    assert_eq!(world.closed, Some(CloseReason::UnknownFate));
    let mut world = World::logged_in();
    world.holds = true;
    world.command("DELETESCRIPT \"a\"");
    world.handle(Input::Kicked("ended by the operator"));
    assert_eq!(world.take_output(), "");
    let (ticket, _) = world.held.remove(0);
    world.handle(Input::Answered(ticket, BackendReply::Account(Err(Refused::Unknown))));
}

#[test]
fn a_kick_during_validation_sends_bye_and_stores_nothing() {
    let mut world = World::logged_in();
    world.holds = true;
    assert_eq!(world.put_script("a", "keep;"), "");
    let (ticket, request) = world.held.remove(0);
    assert!(matches!(request, BackendRequest::CheckScript(text) if *text == *b"keep;"));
    world.handle(Input::Kicked("ended by the operator"));
    assert!(world.take_output().starts_with("BYE "));
    world.handle(Input::Answered(ticket, BackendReply::Checked(Ok(()))));
    assert!(world.held.is_empty());
}
