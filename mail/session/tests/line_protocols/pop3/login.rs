//! AUTHORIZATION: capabilities, TLS, passwords, SASL, and opening the maildrop.

use account::Refused;
use session::{CloseReason, Input, LockRefused, LoginFailed, Session};

use super::backend::{World, check, message_of, options};
use crate::driver::connection;

#[test]
fn user_and_pass_open_the_maildrop() {
    let mut world = World::rfc();
    check(
        &mut world,
        "
        C: USER ada
        S: +OK Send the password
        C: PASS secret
        S: +OK Maildrop has 2 messages (320 octets)
        C: USER ada
        S: -ERR You are logged in already.
        ",
    );
    assert_eq!(world.session.activity().user.as_deref(), Some("ada@example.org"));
}

#[test]
fn a_password_may_have_spaces_at_both_ends() {
    let mut world = World::rfc();
    world.command("USER eve");
    assert!(world.command("PASS  a b ").starts_with("+OK"));
}

#[test]
fn a_failed_login_does_not_reveal_whether_the_user_exists() {
    check(
        &mut World::rfc(),
        "
        C: USER nobody
        S: +OK Send the password
        C: PASS secret
        S: -ERR [AUTH] Authentication failed
        C: PASS secret
        S: -ERR USER first.
        C: USER ada
        S: +OK Send the password
        C: PASS wrong
        S: -ERR [AUTH] Authentication failed
        C: STAT
        S: -ERR Log in first.
        ",
    );
}

#[test]
fn server_side_login_failures_are_temporary() {
    for failed in [LoginFailed::Unavailable("down".into()), LoginFailed::TooManySessions] {
        let mut world = World::rfc();
        world.backend.login = Some(failed);
        world.command("USER ada");
        assert!(world.command("PASS secret").starts_with("-ERR [SYS/TEMP] "));
        assert_eq!(world.closed, None);
        world.backend.login = None;
        world.command("USER ada");
        assert!(world.command("PASS secret").starts_with("+OK"));
    }
}

#[test]
fn guessing_passwords_ends_after_some_tries() {
    let mut world = World::rfc();
    for _ in 0..9 {
        world.command("USER ada");
        world.command("PASS guess");
    }
    assert_eq!(world.closed, None);
    world.command("USER ada");
    world.command("PASS guess");
    assert!(matches!(world.closed, Some(CloseReason::Misbehaved(_))));
}

#[test]
fn capa_reflects_the_connection_state() {
    let mut world = World::rfc();
    check(
        &mut world,
        "
        C: CAPA
        S: +OK Capability list follows
        S: TOP
        S: UIDL
        S: RESP-CODES
        S: AUTH-RESP-CODE
        S: PIPELINING
        S: EXPIRE NEVER
        S: IMPLEMENTATION Roost
        S: USER
        S: SASL SCRAM-SHA-256
        S: STLS
        S: .
        C: STLS
        S: +OK Begin TLS negotiation
        C: CAPA
        S: +OK Capability list follows
        S: TOP
        S: UIDL
        S: RESP-CODES
        S: AUTH-RESP-CODE
        S: PIPELINING
        S: EXPIRE NEVER
        S: IMPLEMENTATION Roost
        S: USER
        S: SASL SCRAM-SHA-256 PLAIN
        S: .
        ",
    );
    // USER and SASL are announced identically before and after login (RFC 2449 §6).
    let before = world.command("CAPA");
    let mut world = world.logged_in();
    assert_eq!(world.command("CAPA"), before);
}

#[test]
fn plaintext_login_is_refused_without_tls_if_forbidden() {
    let plain = session::Connection { plaintext_without_tls: false, ..connection() };
    let mut world = World::with(plain, options());
    assert!(!world.command("CAPA").contains("USER"));
    check(
        &mut world,
        "
        C: USER ada
        S: -ERR Plaintext passwords are not allowed without TLS
        C: PASS secret
        S: -ERR Plaintext passwords are not allowed without TLS
        C: AUTH PLAIN AGFkYQBzZWNyZXQ=
        S: -ERR No such mechanism.
        C: STLS
        S: +OK Begin TLS negotiation
        C: AUTH PLAIN AGFkYQBzZWNyZXQ=
        S: +OK Maildrop has 0 messages (0 octets)
        ",
    );
}

/// STLS discards the user name and any pipelined commands (RFC 2595 §4).
#[test]
fn input_pipelined_after_starttls_is_discarded() {
    let mut world = World::rfc();
    world.command("USER ada");
    world.feed(b"STLS\r\nUSER eve\r\nPASS  a b \r\n");
    assert_eq!(world.take_output(), "+OK Begin TLS negotiation\r\n");
    assert_eq!(world.command("PASS secret"), "-ERR USER first.\r\n");
    assert_eq!(world.command("STLS"), "-ERR TLS is active already.\r\n");
}

#[test]
fn stls_is_refused_after_login_and_without_certificate() {
    let mut world = World::rfc().logged_in();
    assert!(world.command("STLS").starts_with("-ERR"));
    let mut world = World::with(session::Connection { tls_available: false, ..connection() }, options());
    assert!(world.command("STLS").starts_with("-ERR"));
    assert!(!world.command("CAPA").contains("STLS"));
}

/// The client must acknowledge the final server message before `+OK` (RFC 5034 §6, RFC 5802).
#[test]
fn a_multi_step_sasl_exchange_logs_in() {
    let mut world = World::rfc();
    check(
        &mut world,
        "
        C: AUTH
        S: +OK Mechanisms follow
        S: SCRAM-SHA-256
        S: .
        C: AUTH scram-sha-256
        S: +
        C: Y2xpZW50IGZpcnN0
        S: + c2VydmVyIGZpcnN0
        C: Y2xpZW50IGZpbmFs
        S: + dj15ZXM=
        C:
        S: +OK Maildrop has 2 messages (320 octets)
        C: AUTH SCRAM-SHA-256
        S: -ERR You are logged in already.
        ",
    );
}

#[test]
fn plain_comes_with_or_without_initial_response() {
    for script in [
        "
        C: AUTH PLAIN AGFkYQBzZWNyZXQ=
        S: +OK Maildrop ...
        ",
        "
        C: AUTH PLAIN
        S: +
        C: AGFkYQBzZWNyZXQ=
        S: +OK Maildrop ...
        ",
        "
        C: AUTH PLAIN AGFkYQB3cm9uZw==
        S: -ERR [AUTH] Authentication failed
        C: AUTH PLAIN !!
        S: -ERR Initial response is not base64.
        ",
    ] {
        check(&mut World::with(session::Connection { tls: true, ..connection() }, options()), script);
    }
}

#[test]
fn an_empty_initial_response_is_not_a_missing_one() {
    let mut world = World::rfc();
    world.command("AUTH SCRAM-SHA-256 =");
    assert_eq!(world.backend.requests, ["SCRAM-SHA-256 Some([])"]);
}

#[test]
fn sasl_can_be_cancelled_and_tried_again() {
    let mut world = World::rfc();
    check(
        &mut world,
        "
        C: AUTH SCRAM-SHA-256
        S: +
        C: *
        S: -ERR Authentication cancelled
        C: AUTH SCRAM-SHA-256
        S: +
        C: no base64
        S: -ERR Response is not base64.
        C: AUTH SCRAM-SHA-256
        S: +
        C: Y2xpZW50IGZpbmFs
        S: + dj15ZXM=
        C: AAAA
        S: -ERR Expected an empty response.
        C: STAT
        S: -ERR Log in first.
        C: USER ada
        S: +OK ...
        C: PASS secret
        S: +OK Maildrop ...
        ",
    );
    assert_eq!(world.backend.requests.iter().filter(|asked| *asked == "cancel").count(), 3);
}

#[test]
fn only_one_session_has_the_maildrop() {
    let mut world = World::rfc();
    world.backend.lock = Some(LockRefused::InUse);
    check(
        &mut world,
        "
        C: USER ada
        S: +OK ...
        C: PASS secret
        S: -ERR [IN-USE] Another POP3 session has this maildrop
        ",
    );
    assert!(world.closed.is_some());
    let mut shared = World::with(connection(), session::pop3::Options { lock: false, ..options() });
    shared.backend.lock = Some(LockRefused::InUse);
    shared.logged_in();
}

#[test]
fn external_deliveries_are_found_at_login() {
    let mut world = World::rfc();
    world.backend.unseen.insert(9, message_of(80));
    let mut world = world.logged_in();
    assert_eq!(world.command("STAT"), "+OK 3 400\r\n");
}

#[test]
fn login_fails_if_the_inbox_scan_fails() {
    let mut world = World::rfc();
    world.backend.observe = Some(Refused::NotOwner);
    world.command("USER ada");
    assert!(world.command("PASS secret").starts_with("-ERR [SYS/TEMP] "));
    assert!(matches!(world.closed, Some(CloseReason::Failed(_))));
    let mut world = World::rfc();
    world.backend.observe = Some(Refused::Unknown);
    world.command("USER ada");
    assert_eq!(world.command("PASS secret"), "");
    assert!(world.closed.is_some());
}

#[test]
fn the_login_timeout_closes_without_a_response() {
    let mut world = World::rfc();
    world.later(59);
    assert_eq!(world.closed, None);
    // A partial line does not extend the deadline.
    world.feed(b"US");
    world.later(1);
    assert_eq!(
        (world.closed.clone(), world.take_output().as_str()),
        (Some(CloseReason::TimedOut("inactivity")), "")
    );
}

#[test]
fn quit_before_login_closes_the_session() {
    let mut world = World::rfc();
    assert_eq!(world.command("quit"), "+OK Bye\r\n");
    assert_eq!(world.closed, Some(CloseReason::LoggedOut));
}

#[test]
fn shutdown_aborts_a_sasl_exchange() {
    let mut world = World::rfc();
    world.command("AUTH SCRAM-SHA-256");
    world.handle(Input::Stopping);
    assert_eq!(world.take_output(), "-ERR [SYS/TEMP] Server is stopping, try again\r\n");
    assert_eq!(world.closed, Some(CloseReason::Stopping));
}
