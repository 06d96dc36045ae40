//! Tests of `vacation` (RFC 5230) and `notify` (RFC 5436).

use sieve::{Action, GeneratedMail, Outcome};

use crate::{Ada, ROADRUNNER};

const SCRIPT: &str = r#"require ["vacation", "vacation-seconds"];
    vacation :seconds 600 :addresses "rr@acme.example.com" :subject "Über die Wüste" "Gone running";"#;

fn reply(outcome: &Outcome) -> Option<&GeneratedMail> {
    outcome.actions.iter().find_map(|action| match action {
        Action::Write(reply) => Some(reply),
        Action::Store(_) | Action::Redirect { .. } | Action::Reject(_) => None,
    })
}

fn answer(outcome: &Outcome) -> Option<String> {
    reply(outcome).map(|reply| String::from_utf8_lossy(&reply.message).into_owned())
}

#[test]
fn a_sender_gets_one_reply_per_period_and_the_message_is_kept() {
    let outcome = Ada::default().outcome(SCRIPT, ROADRUNNER);
    assert_eq!(crate::describe_action(&outcome.actions[0]), "wrote to coyote@desert.example.org");
    assert_eq!(crate::describe_action(&outcome.actions[1]), "INBOX");
    let remembered = reply(&outcome).unwrap().remembered.unwrap();
    assert_eq!(remembered.seconds, 600);
    let text = answer(&outcome).unwrap();
    assert!(text.contains("\r\nFrom: <roadrunner@acme.example.com>\r\n"), "{text}");
    assert!(text.ends_with("\r\n\r\nGone running\r\n"), "{text}");
    let again = Ada { remembered: [remembered.key].into(), ..Ada::default() };
    assert_eq!(again.summary(SCRIPT, ROADRUNNER), "INBOX");
    assert_eq!(
        again.summary(&SCRIPT.replace("running", "flying"), ROADRUNNER),
        "wrote to coyote@desert.example.org, INBOX"
    );
}

#[test]
fn automated_list_and_indirect_mail_gets_no_reply() {
    let kept = |ada: &Ada, mail: &str| assert_eq!(ada.summary(SCRIPT, mail), "INBOX", "{mail}");
    let ada = Ada::default();
    for field in [
        "Auto-Submitted: auto-generated",
        "List-Id: <a.b>",
        "Precedence: bulk",
        "X-Auto-Response-Suppress: DR, OOF",
    ] {
        kept(&ada, &format!("{field}\r\n{ROADRUNNER}"));
    }
    kept(&ada, &ROADRUNNER.replace("roadrunner@", "everybody@"));
    for sender in ["", "owner-list@example.org", "MAILER-DAEMON@example.org", "roadrunner@acme.example.com"] {
        kept(&Ada { sender, ..Ada::default() }, ROADRUNNER);
    }
    let to_alias = ROADRUNNER.replace("roadrunner@", "RR@");
    let from_alias = answer(&ada.outcome(SCRIPT, &to_alias)).unwrap().to_lowercase();
    assert!(from_alias.contains("\r\nfrom: <rr@acme.example.com>\r\n"), "{from_alias}");
    assert!(answer(&ada.outcome(SCRIPT, &format!("Auto-Submitted: no\r\n{ROADRUNNER}"))).is_some());
}

#[test]
fn a_mime_reason_supplies_its_own_header() {
    let script =
        "require \"vacation\"; vacation :mime text:\r\nContent-Type: text/html\r\n\r\n<b>Away</b>\r\n.\r\n;";
    let text = answer(&Ada::default().outcome(script, ROADRUNNER)).unwrap();
    assert!(text.contains("\r\nSubject: Auto: I have a present for you\r\n"), "{text}");
    assert!(
        text.ends_with("\r\nMIME-Version: 1.0\r\nContent-Type: text/html\r\n\r\n<b>Away</b>\r\n"),
        "{text}"
    );
}

#[test]
fn a_second_vacation_in_one_script_is_an_error() {
    let script = "require \"vacation\";\nvacation \"a\";\nvacation \"b\";";
    assert_eq!(
        Ada::default().summary(script, ROADRUNNER),
        "INBOX, ! line 3: 'vacation' can only be executed once per script"
    );
    // Replies from two separate scripts do not conflict.
    let scripts = ["require \"vacation\"; vacation \"a\";", "require \"vacation\"; vacation \"b\";"];
    assert_eq!(
        Ada::default().summary_of_all(&scripts, ROADRUNNER),
        "wrote to coyote@desert.example.org, INBOX"
    );
}

#[test]
fn a_notification_names_the_sender_and_does_not_loop() {
    // RFC 5436 §3.
    let script = r#"require ["enotify", "variables"]; set :encodeurl "s" "It's new";
        if valid_notify_method "mailto:x@example.org" {
            notify :importance "1" "mailto:pager@example.org?subject=${s}";
        }
        if notify_method_capability "mailto:x@example.org" "online" "yes" { discard; }"#;
    let outcome = Ada::default().outcome(script, ROADRUNNER);
    assert_eq!(crate::describe_action(&outcome.actions[0]), "wrote to pager@example.org");
    assert_eq!(crate::describe_action(&outcome.actions[1]), "INBOX");
    let text = answer(&outcome).unwrap();
    let owner = "owner-email=\"roadrunner+fast@acme.example.com\"";
    assert!(
        text.contains(&format!("\r\nSubject: It's new\r\nAuto-Submitted: auto-notified; {owner}\r\n")),
        "{text}"
    );
    assert!(
        text.ends_with("From: coyote@desert.example.org\r\nSubject: I have a present for you\r\n"),
        "{text}"
    );
    assert_eq!(Ada::default().summary(script, &text), "INBOX");
}

#[test]
fn the_notification_subject_prefers_message_then_uri_then_original() {
    for (arguments, subject) in [
        (r#":message "one" "mailto:p@example.org?subject=two""#, "one"),
        (r#""mailto:p@example.org?subject=two""#, "two"),
        (r#""mailto:p@example.org""#, "I have a present for you"),
    ] {
        let ada = Ada { recipient: "ada", ..Ada::default() };
        let text =
            answer(&ada.outcome(&format!("require \"enotify\"; notify {arguments};"), ROADRUNNER)).unwrap();
        let expected = format!("\r\nSubject: {subject}\r\nAuto-Submitted: auto-notified; owner-token=");
        assert!(text.contains(&expected), "{text}");
    }
}

#[test]
fn the_implicit_handle_ignores_the_values_of_variables() {
    let key = |arguments: &str, mail: &str| {
        let script = format!(
            r#"require ["vacation", "variables"]; if header :matches "subject" "*" {{ vacation {arguments}; }}"#
        );
        reply(&Ada::default().outcome(&script, mail)).unwrap().remembered.unwrap().key
    };
    let other = ROADRUNNER.replace("a present", "an anvil");
    for arguments in [r#":subject "Re: ${1}" "x""#, r#""About ${1}""#, r#":from "${1} <a@example.org>" "x""#]
    {
        assert_eq!(key(arguments, ROADRUNNER), key(arguments, &other), "{arguments}");
    }
    assert_ne!(key(r#":handle "${1}" "x""#, ROADRUNNER), key(r#":handle "${1}" "x""#, &other));
    // Accounts store these keys, so the key for constant arguments must never change.
    let handle = format!("{:?} false", sieve::Key::of(&["s", "", "x"]));
    let stored = sieve::Key::of(&["vacation", &handle, "coyote@desert.example.org"]);
    assert_eq!(key(r#":subject "s" "x""#, ROADRUNNER), stored);
}
