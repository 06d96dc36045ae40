//! Greeting, STARTTLS, authentication, handover and shutdown.

use session::{Closing, Connection, Input};

use crate::world::{World, connection};

#[test]
fn the_greeting_says_what_the_server_can_do() {
    let mut world = World::new(connection());
    let greeting = world.takes();
    let lines: Vec<_> = greeting.lines().collect();
    assert!(lines[0].starts_with("\"IMPLEMENTATION\" \"Roost "), "{greeting}");
    assert!(lines[1].starts_with("\"SIEVE\" \"") && lines[1].contains("fileinto"), "{greeting}");
    let rest = ["\"NOTIFY\" \"mailto\"", "\"SASL\" \"SCRAM-SHA-256\"", "\"STARTTLS\"", "\"VERSION\" \"1.0\""];
    assert_eq!(lines[2..6], rest);
    assert_eq!(lines[6..], ["OK \"mx.example.org ManageSieve Roost ready\""]);
}

#[test]
fn after_starttls_capabilities_are_told_again_and_what_came_before_is_forgotten() {
    let mut world = World::new(connection());
    world.takes();
    let refused = world.says("AUTHENTICATE \"PLAIN\" \"AGFkYQBzZWNyZXQ=\"");
    assert!(refused.starts_with("NO (ENCRYPT-NEEDED) "), "{refused}");
    let said = world.says("STARTTLS\r\nLOGOUT");
    let (answer, after) = said.split_once("\r\n").unwrap();
    assert!(answer.starts_with("OK "), "{said}");
    assert!(after.contains("\"SASL\" \"SCRAM-SHA-256 PLAIN\"\r\n") && !after.contains("STARTTLS"), "{after}");
    assert!(after.ends_with("OK \"TLS negotiation successful\"\r\n"), "{after}");
    assert_eq!(world.closed, None);
}

#[test]
fn a_client_logs_in_with_and_without_an_initial_response() {
    World::logged_in();
    let mut world = World::new(Connection { tls: true, ..connection() });
    world.takes();
    assert_eq!(world.says("AUTHENTICATE \"PLAIN\""), "\"\"\r\n");
    assert_eq!(world.says("{16+}\r\nAGFkYQBzZWNyZXQ="), "OK \"Logged in\"\r\n");
}

#[test]
fn the_last_word_of_scram_comes_with_ok() {
    let mut world = World::new(connection());
    world.takes();
    assert_eq!(world.says("AUTHENTICATE \"SCRAM-SHA-256\""), "\"\"\r\n");
    assert_eq!(world.says("\"Y2xpZW50IGZpcnN0\""), "\"c2VydmVyIGZpcnN0\"\r\n");
    assert_eq!(world.says("\"Y2xpZW50IGZpbmFs\""), "OK (SASL \"dj14\") \"Logged in\"\r\n");
}

#[test]
fn wrong_passwords_and_cancelled_exchanges_end_the_connection_in_the_end() {
    let mut world = World::new(Connection { tls: true, ..connection() });
    world.takes();
    assert_eq!(world.says("AUTHENTICATE \"PLAIN\" \"AGFkYQB3cm9uZw==\""), "NO \"Authentication failed\"\r\n");
    world.says("AUTHENTICATE \"PLAIN\"");
    assert_eq!(world.says("\"*\""), "NO \"Authentication cancelled\"\r\n");
    world.says("AUTHENTICATE \"PLAIN\"");
    let said = world.says("\"no base64\"");
    assert!(said.starts_with("NO ") && said.contains("\r\nBYE "), "{said}");
    assert!(matches!(world.closed, Some(Closing::Misbehaved(_))));
}

#[test]
fn a_stranger_can_do_nothing_else_and_not_stay() {
    let mut world = World::new(connection());
    world.takes();
    for command in ["LISTSCRIPTS", "GETSCRIPT \"a\"", "PUTSCRIPT \"a\" {5+}\r\nkeep;"] {
        assert_eq!(world.says(command), "NO \"Log in first.\"\r\n");
    }
    assert_eq!(world.says("NOOP \"x\""), "OK (TAG \"x\") \"Done\"\r\n");
    world.later(61);
    assert!(world.takes().starts_with("BYE "));
}

#[test]
fn a_login_is_answered_by_the_node_that_has_the_account() {
    let mut world = World::new(connection());
    world.takes();
    world.elsewhere = true;
    world.says("AUTHENTICATE \"SCRAM-SHA-256\"");
    world.says("\"Y2xpZW50IGZpcnN0\"");
    world.says("\"Y2xpZW50IGZpbmFs\"\r\nLISTSCRIPTS");
    assert!(
        world.asked[0].contains("ManageSieve") && world.asked[0].contains("LISTSCRIPTS"),
        "{:?}",
        world.asked
    );
    world.admit(Some(b"v=x".to_vec()));
    assert_eq!(world.takes(), "OK (SASL \"dj14\") \"Logged in\"\r\n");
}

#[test]
fn a_session_goes_on_at_another_node_between_two_commands() {
    let mut world = World::logged_in();
    world.puts("a", "keep;");
    assert!(world.relocate());
    assert_eq!(world.says("LISTSCRIPTS"), "\"a\"\r\nOK \"Listscripts completed\"\r\n");
    world.feed(b"PUTSCRIPT \"b\" {5+}\r\nke");
    assert!(!world.relocate(), "it is in the middle of a script");
    world.feed(b"ep;\r\n");
    assert_eq!(world.takes(), "OK \"Script stored\"\r\n");
    assert!(world.relocate());
}

#[test]
fn a_server_that_stops_says_when_to_come_back() {
    let mut world = World::logged_in();
    world.handle(Input::Stopping);
    assert!(world.takes().starts_with("BYE (TRYLATER) "));
    assert_eq!(world.closed, Some(Closing::Stopping));
}
