//! Tests of the base Sieve language (RFC 5228).

use crate::{Ada, ROADRUNNER, holds, summary};

fn mail(header: &str) -> String {
    format!("{header}\r\n\r\nbody\r\n")
}

#[test]
fn an_unmatched_message_is_kept() {
    assert_eq!(summary("", ROADRUNNER), "INBOX");
    assert_eq!(summary("keep; keep;", ROADRUNNER), "INBOX");
    assert_eq!(summary("discard;", ROADRUNNER), "");
    assert_eq!(summary("discard; keep;", ROADRUNNER), "INBOX");
    assert_eq!(summary("stop; discard;", ROADRUNNER), "INBOX");
}

#[test]
fn the_rfc_5228_example_files_messages_correctly() {
    let script = r#"
        # Example Sieve Filter
        # Declare any optional features or extension used by the script
        #
        require ["fileinto"];
        #
        # Handle messages from known mailing lists
        # Move messages from IETF filter discussion list to filter mailbox
        #
        if header :is "Sender" "owner-ietf-mta-filters@imc.org"
                {
                fileinto "Archive";  # move to "filter" mailbox
                }
        #
        # Keep all messages to or from people in my company
        #
        elsif address :DOMAIN :is ["From", "To"] "example.com"
                {
                keep;               # keep in "In" mailbox
                }
        #
        # Try and catch unsolicited email.  If a message is not to me,
        # or it contains a subject known to be spam, file it away.
        #
        elsif anyof (NOT address :all :contains
                       ["To", "Cc", "Bcc"] "me@example.com",
                     header :matches "subject"
                       ["*make*money*fast*", "*university*dipl*mas*"])
                {
                fileinto "Junk";   # move to "spam" mailbox
                }
        else
                {
                # Move all other (non-company) mail to "personal"
                # mailbox.
                fileinto "Work";
                }"#;
    let does = |header: &str| summary(script, &mail(header));
    assert_eq!(does("Sender: owner-ietf-mta-filters@imc.org"), "Archive");
    assert_eq!(does("From: x@example.com"), "INBOX");
    assert_eq!(does("To: you@example.org"), "Junk");
    assert_eq!(does("To: me@example.com.org\r\nSubject: MAKE your money faster"), "Junk");
    assert_eq!(does("To: me@example.com.org\r\nSubject: hello"), "Work");
}

#[test]
fn match_types_and_comparators_compare_as_section_2_7_says() {
    let subject = mail("Subject: =?utf-8?q?J=C3=BCrgen?=\r\n ABC");
    for test in [
        r#"header "subject" "jürgen abc""#,
        r#"header :contains "Subject" "ABC""#,
        r#"header :contains "Subject" """#,
        r#"header :matches "subject" "J?rgen*""#,
        r#"not header :comparator "i;octet" "subject" "jürgen abc""#,
        r#"header :comparator "i;octet" :contains "subject" ["x", "Jürgen"]"#,
        r#"not header :contains "x-missing" """#,
        r#"allof (exists ["subject"], not exists ["subject", "x-missing"])"#,
    ] {
        assert!(holds("", test, &subject), "{test}");
    }
}

#[test]
fn addresses_are_compared_by_part() {
    let from =
        mail("From: \"Doe, J\" <Jane.Doe@Example.org>, list: a@b.org;\r\nTo: undisclosed-recipients:;");
    for test in [
        r#"address "from" "jane.doe@example.org""#,
        r#"address :localpart "from" ["a"]"#,
        r#"address :domain :contains "from" "EXAMPLE""#,
        r#"not address :contains "from" "list""#,
        r#"not address :matches "to" "*""#,
    ] {
        assert!(holds("", test, &from), "{test}");
    }
}

#[test]
fn an_exact_size_is_neither_over_nor_under() {
    // "for a message that is exactly 4,000 octets, the message is neither :over nor :under" (RFC 5228 §5.9).
    let exact = format!("X: y\r\n\r\n{}", "a".repeat(4000 - 8));
    assert!(holds("", "not anyof (size :over 4000, size :under 4000)", &exact));
    assert!(holds("", "size :under 4K", &exact));
}

#[test]
fn the_null_sender_matches_the_empty_string() {
    let require = r#""envelope""#;
    assert!(holds(require, r#"envelope :domain "from" "desert.example.org""#, ROADRUNNER));
    assert!(holds(require, r#"envelope :all :contains "to" "acme.example""#, ROADRUNNER));
    let bounce = Ada { sender: "", ..Ada::default() };
    let script = r#"require "envelope"; if envelope :domain :is "from" "" { discard; }"#;
    assert_eq!(bounce.summary(script, ROADRUNNER), "");
}

#[test]
fn a_message_goes_into_each_folder_once() {
    let script = r#"require ["fileinto", "copy"];
        fileinto :copy "Work"; fileinto "work"; fileinto "Work"; redirect :copy "a@example.org"; redirect "a@example.org";"#;
    assert_eq!(
        summary(script, ROADRUNNER),
        "Work, INBOX, to a@example.org, ! line 2: there is no folder \"work\", so the message goes to INBOX; \
         ':create' would create it"
    );
}

#[test]
fn legacy_folder_names_are_resolved() {
    let script = |name: &str| format!("require \"fileinto\"; fileinto \"{name}\";");
    for name in ["Lists/Rust", "Lists.Rust", "INBOX.Lists.Rust", "INBOX/Lists/Rust"] {
        assert_eq!(summary(&script(name), ROADRUNNER), "Lists/Rust", "{name}");
    }
    let dotted = Ada { mailboxes: vec!["a.b", "a/b"], ..Ada::default() };
    assert_eq!(dotted.summary(&script("a.b"), ROADRUNNER), "a.b");
    assert_eq!(dotted.summary(&script("inbox"), ROADRUNNER), "INBOX");
}

#[test]
fn a_run_that_fails_only_keeps_the_message() {
    let script = r#"require ["fileinto", "reject"]; fileinto "Work";
        reject "no";"#;
    assert_eq!(
        summary(script, ROADRUNNER),
        "INBOX, ! line 2: a rejected message cannot also be kept, filed, redirected or answered"
    );
}

#[test]
fn latin_1_scripts_still_find_their_folders() {
    let script =
        b"# f\xfcr alle\nrequire \"fileinto\";\nif header :contains \"subject\" \"gr\xfc\xdfe\" { discard; }";
    let script = sieve::check(script).unwrap();
    let text = mail("Subject: Viele Grüße");
    let mail = sieve::Mail { octets: text.as_bytes(), size: 1 };
    let delivery = sieve::Delivery {
        original_recipient: None,
        sender: "",
        recipient: "a@b",
        delimiter: "",
        now: 0,
        zone_minutes: 0,
        host: "h",
        protected: &[],
        options: &sieve::RunOptions::default(),
    };
    assert!(script.run(mail, delivery, &Ada::default()).actions.is_empty());
}

#[test]
fn a_script_runs_only_if_the_previous_one_keeps_the_message() {
    let text = mail("X-Spam: yes\r\nSubject: offer");
    let does = |scripts: &[&str]| {
        let scripts: Vec<String> = scripts
            .iter()
            .map(|script| format!("require [\"fileinto\", \"imap4flags\", \"copy\"]; {script}"))
            .collect();
        Ada::default().summary_of_all(&scripts.iter().map(String::as_str).collect::<Vec<_>>(), &text)
    };
    let own = "fileinto \"Work\";";
    assert_eq!(does(&["if exists \"X-Spam\" { fileinto \"Junk\"; }", own]), "Junk");
    assert_eq!(does(&["if exists \"X-Ham\" { fileinto \"Junk\"; }", own]), "Work");
    assert_eq!(does(&["discard;", own]), "");
    assert_eq!(does(&["keep :flags \"seen\"; discard; stop;", own]), "Work seen");
    assert_eq!(does(&["keep;"]), "INBOX");
    // An operator script that runs after the user's.
    let last = "if header \"subject\" \"offer\" { fileinto \"Archive\"; }";
    assert_eq!(does(&["", "keep; stop;", last]), "Archive");
    assert_eq!(does(&["", "fileinto :copy \"Work\";", last]), "Work, Archive");
    assert_eq!(does(&["", own, last]), "Work");
    assert_eq!(
        does(&["", "fileinto \"Nowhere\";", ""]),
        "INBOX, ! line 1: there is no folder \"Nowhere\", so the message goes to INBOX; ':create' would create it"
    );
}
