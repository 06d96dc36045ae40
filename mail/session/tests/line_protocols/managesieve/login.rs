//! Greeting, STARTTLS, authentication, handover and shutdown.

use session::{CloseReason, Connection, Input};

use super::backend::{World, connection};

#[test]
fn the_greeting_lists_the_capabilities() {
    let mut world = World::new(connection());
    let greeting = world.take_output();
    let lines: Vec<_> = greeting.lines().collect();
    assert!(lines[0].starts_with("\"IMPLEMENTATION\" \"Roost "), "{greeting}");
    assert!(lines[1].starts_with("\"SIEVE\" \"") && lines[1].contains("fileinto"), "{greeting}");
    let rest = ["\"NOTIFY\" \"mailto\"", "\"SASL\" \"SCRAM-SHA-256\"", "\"STARTTLS\"", "\"VERSION\" \"1.0\""];
    assert_eq!(lines[2..6], rest);
    assert_eq!(lines[6..], ["OK \"mx.example.org ManageSieve Roost ready\""]);
}

#[test]
fn starttls_resends_capabilities_and_discards_pipelined_input() {
    let mut world = World::new(connection());
    world.take_output();
    let refused = world.command("AUTHENTICATE \"PLAIN\" \"AGFkYQBzZWNyZXQ=\"");
    assert!(refused.starts_with("NO (ENCRYPT-NEEDED) "), "{refused}");
    let output = world.command("STARTTLS\r\nLOGOUT");
    let (answer, after) = output.split_once("\r\n").unwrap();
    assert!(answer.starts_with("OK "), "{output}");
    assert!(after.contains("\"SASL\" \"SCRAM-SHA-256 PLAIN\"\r\n") && !after.contains("STARTTLS"), "{after}");
    assert!(after.ends_with("OK \"TLS negotiation successful\"\r\n"), "{after}");
    assert_eq!(world.closed, None);
}

#[test]
fn a_client_logs_in_with_and_without_an_initial_response() {
    World::logged_in();
    let mut world = World::new(Connection { tls: true, ..connection() });
    world.take_output();
    assert_eq!(world.command("AUTHENTICATE \"PLAIN\""), "\"\"\r\n");
    assert_eq!(world.command("{16+}\r\nAGFkYQBzZWNyZXQ="), "OK \"Logged in\"\r\n");
}

#[test]
fn the_final_scram_message_is_sent_with_ok() {
    let mut world = World::new(connection());
    world.take_output();
    assert_eq!(world.command("AUTHENTICATE \"SCRAM-SHA-256\""), "\"\"\r\n");
    assert_eq!(world.command("\"Y2xpZW50IGZpcnN0\""), "\"c2VydmVyIGZpcnN0\"\r\n");
    assert_eq!(world.command("\"Y2xpZW50IGZpbmFs\""), "OK (SASL \"dj14\") \"Logged in\"\r\n");
}

#[test]
fn repeated_failed_or_cancelled_logins_close_the_connection() {
    let mut world = World::new(Connection { tls: true, ..connection() });
    world.take_output();
    assert_eq!(
        world.command("AUTHENTICATE \"PLAIN\" \"AGFkYQB3cm9uZw==\""),
        "NO \"Authentication failed\"\r\n"
    );
    world.command("AUTHENTICATE \"PLAIN\"");
    assert_eq!(world.command("\"*\""), "NO \"Authentication cancelled\"\r\n");
    world.command("AUTHENTICATE \"PLAIN\"");
    let output = world.command("\"no base64\"");
    assert!(output.starts_with("NO ") && output.contains("\r\nBYE "), "{output}");
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
}

#[test]
fn an_unauthenticated_client_is_refused_and_times_out() {
    let mut world = World::new(connection());
    world.take_output();
    for command in ["LISTSCRIPTS", "GETSCRIPT \"a\"", "PUTSCRIPT \"a\" {5+}\r\nkeep;"] {
        assert_eq!(world.command(command), "NO \"Log in first.\"\r\n");
    }
    assert_eq!(world.command("NOOP \"x\""), "OK (TAG \"x\") \"Done\"\r\n");
    world.later(61);
    assert!(world.take_output().starts_with("BYE "));
}

#[test]
fn a_login_is_answered_by_the_node_that_has_the_account() {
    let mut world = World::new(connection());
    world.take_output();
    world.backend.is_remote = true;
    world.command("AUTHENTICATE \"SCRAM-SHA-256\"");
    world.command("\"Y2xpZW50IGZpcnN0\"");
    world.command("\"Y2xpZW50IGZpbmFs\"\r\nLISTSCRIPTS");
    assert!(
        world.backend.requests[0].contains("ManageSieve")
            && world.backend.requests[0].contains("LISTSCRIPTS"),
        "{:?}",
        world.backend.requests
    );
    world.admit(Some(b"v=x".to_vec()));
    assert_eq!(world.take_output(), "OK (SASL \"dj14\") \"Logged in\"\r\n");
}

#[test]
fn a_session_moves_only_between_commands() {
    let mut world = World::logged_in();
    world.put_script("a", "keep;");
    assert!(world.relocate());
    assert_eq!(world.command("LISTSCRIPTS"), "\"a\"\r\nOK \"Listscripts completed\"\r\n");
    world.feed(b"PUTSCRIPT \"b\" {5+}\r\nke");
    assert!(!world.relocate(), "it is in the middle of a script");
    world.feed(b"ep;\r\n");
    assert_eq!(world.take_output(), "OK \"Script stored\"\r\n");
    assert!(world.relocate());
}

#[test]
fn shutdown_sends_bye_trylater() {
    let mut world = World::logged_in();
    world.handle(Input::Stopping);
    assert!(world.take_output().starts_with("BYE (TRYLATER) "));
    assert_eq!(world.closed, Some(CloseReason::Stopping));
}
