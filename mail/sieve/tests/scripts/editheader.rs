//! Tests of the `editheader` extension (RFC 5293).

use sieve::{Action, Outcome, check};

use crate::{Ada, ROADRUNNER, describe_action, holds};

const MAIL: &str = "Received: one\r\nX-A: 1\r\nX-B: folded\r\n value\r\nX-A: 2\r\nAuto-Submitted: no\r\nX-Verified: yes\r\n\
    X-A: 3\r\nSubject: old\r\n\r\nbody\r\n";

/// Returns each action with its edited header, if any.
fn headers(outcome: &Outcome) -> Vec<(String, Option<String>)> {
    let header = |action: &Action| match action {
        Action::Store(store) => store.header.clone(),
        Action::Redirect { header, .. } => header.clone(),
        Action::Reject(_) | Action::Write(_) => None,
    };
    let text = |header: std::sync::Arc<[u8]>| String::from_utf8_lossy(&header).into_owned();
    outcome.actions.iter().map(|action| (describe_action(action), header(action).map(text))).collect()
}

/// Runs the script and returns the final header, or `None` if it is unchanged.
fn header(script: &str, mail: &str) -> Option<String> {
    let outcome = Ada::default().outcome(&format!("require \"editheader\"; {script}"), mail);
    assert!(outcome.diagnostics.is_empty(), "{script}: {:?}", outcome.diagnostics);
    headers(&outcome).pop().and_then(|(_, header)| header)
}

#[test]
fn fields_are_added_at_the_start_or_at_the_end() {
    let script = "addheader \"X-First\" \"1\"; addheader :last \"X-Last\" \"Gr\u{fc}\u{df}e\r\nBcc: x\"; addheader \"X-Now\" \"2\";";
    let header = header(script, "Subject: x\r\n\r\nbody").unwrap();
    assert!(header.starts_with("X-Now: 2\r\nX-First: 1\r\nSubject: x\r\nX-Last: =?utf-8?B?"), "{header}");
    assert!(header.ends_with("?=\r\n\r\n") && !header.contains("Bcc"), "{header}");
    assert_eq!(self::header("addheader :last \"B\" \"2\";", "A: 1").unwrap(), "A: 1\r\nB: 2\r\n");
    assert_eq!(self::header("addheader :last \"B\" \"2\";", "\r\nbody").unwrap(), "B: 2\r\n\r\n");
}

#[test]
fn fields_are_deleted_by_name_number_and_value() {
    let left = |script: &str| {
        let header = header(script, MAIL).unwrap_or_else(|| "as it came".to_owned());
        let lines = header.lines().filter_map(|line| line.strip_prefix("X-"));
        lines.map(|line| line.replace(": ", "")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(left("deleteheader \"x-a\";"), "Bfolded Verifiedyes");
    assert_eq!(left("deleteheader :index 2 \"X-A\";"), "A1 Bfolded Verifiedyes A3");
    assert_eq!(left("deleteheader :index 1 :last \"X-A\";"), "A1 Bfolded A2 Verifiedyes");
    assert_eq!(left("deleteheader :contains \"X-A\" [\"2\", \"3\"];"), "A1 Bfolded Verifiedyes");
    assert_eq!(left("deleteheader :is \"X-B\" \"folded value\";"), "A1 A2 Verifiedyes A3");
    // "deletes the first and third of them, not the first and second" (RFC 5293 §7).
    assert_eq!(
        left("deleteheader :index 1 \"X-A\"; deleteheader :index 2 \"X-A\";"),
        "Bfolded A2 Verifiedyes"
    );
    // No field matches, so the header is unchanged.
    assert_eq!(left("deleteheader :index 2 :is \"X-A\" \"1\"; deleteheader \"X-Z\";"), "");
    assert!(header("deleteheader \"X-Z\";", MAIL).is_none());
}

#[test]
fn edits_to_protected_fields_are_silently_ignored() {
    let script = "deleteheader \"Received\"; deleteheader \"auto-submitted\"; deleteheader \"X-Verified\"; addheader \"x-verified\" \"2\";";
    assert_eq!(header(script, MAIL), None);
    let header = header("addheader \"Received\" \"two\"; deleteheader \"Subject\";", MAIL).unwrap();
    assert!(
        header.starts_with("Received: two\r\nReceived: one\r\n") && !header.contains("Subject"),
        "{header}"
    );
}

#[test]
fn an_edit_affects_only_later_actions() {
    let script = r#"require ["editheader", "fileinto", "copy"]; fileinto :copy "Work"; redirect :copy "a@example.org";
        deleteheader "Subject"; addheader "Subject" "new"; fileinto :copy "Archive"; fileinto :copy "Work";
        redirect :copy "a@example.org"; redirect :copy "b@example.org"; deleteheader "Subject";"#;
    let new = Some("Subject: new\r\n\r\n".to_owned());
    let expected = [
        ("Work", None),
        ("to a@example.org", None),
        ("Archive", new.clone()),
        ("to b@example.org", new),
        ("INBOX", Some("\r\n".to_owned())),
    ];
    let outcome = Ada::default().outcome(script, "Subject: old\r\n\r\nbody");
    assert_eq!(headers(&outcome), expected.map(|(action, header)| (action.to_owned(), header)));
}

#[test]
fn tests_and_later_scripts_see_the_edited_header() {
    let test = r#"allof (header "x-hello" "World", not exists "subject", size :over 90, address :domain "to" "new.example")"#;
    let script = format!(
        "require \"editheader\"; addheader \"X-Hello\" \"World\"; deleteheader \"Subject\"; addheader \"To\" \"a@new.example\"; \
         if {test} {{ discard; }}"
    );
    let mail = format!("Subject: x\r\n\r\n{}", "a".repeat(60));
    assert_eq!(Ada::default().summary(&script, &mail), "");
    assert!(holds("", "not size :over 90", &mail));
    let scripts = [
        "require \"editheader\"; addheader \"X\" \"1\"; keep;",
        "if header \"X\" \"1\" { redirect \"a@example.org\"; }",
    ];
    let outcome = Ada::default().outcome_of(&scripts, "\r\n");
    assert_eq!(headers(&outcome), [("to a@example.org".to_owned(), Some("X: 1\r\n\r\n".to_owned()))]);
}

#[test]
fn a_failed_script_leaves_the_header_unchanged() {
    let script = "require [\"editheader\", \"ihave\"]; addheader \"X\" \"1\"; error \"no\";";
    let outcome = Ada::default().outcome(script, ROADRUNNER);
    assert_eq!(headers(&outcome), [("INBOX".to_owned(), None)]);
}

#[test]
fn invalid_field_names_and_values_are_errors() {
    for (line, expected) in [
        ("addheader \"X:\" \"1\";", "\"X:\" is not a header field name; write it as \"X-Spam\""),
        ("deleteheader \"X A\";", "\"X A\" is not a header field name; write it as \"X-Spam\""),
        ("deleteheader :last \"X\";", "':last' needs an ':index' before it"),
    ] {
        let errors = check(format!("require \"editheader\";\n{line}").as_bytes()).unwrap_err().to_string();
        let command = line.split(' ').next().unwrap();
        assert_eq!(errors, format!("line 2: '{command}': {expected}"));
    }
    let long = format!("require \"editheader\"; addheader \"X\" \"{}\";", "a".repeat(2049));
    assert!(check(long.as_bytes()).unwrap_err().to_string().contains("2048 octets"));
    let script = "require [\"editheader\", \"variables\"]; set \"n\" \"X:\"; addheader \"${n}\" \"1\";";
    assert!(Ada::default().summary(script, ROADRUNNER).contains("is not a header field name"));
}

#[test]
fn an_oversized_header_is_not_edited() {
    let mail = format!("{}\r\nbody", "X: 1\r\n".repeat(200_000));
    assert_eq!(
        Ada::default().summary("require \"editheader\"; addheader \"Y\" \"1\";", &mail),
        "INBOX, ! line 1: the header of the message is too long to be changed, and stays as it is"
    );
}
