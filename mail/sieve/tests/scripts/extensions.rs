//! Tests of individual extensions, based on the examples in their RFCs.

use std::collections::BTreeSet;

use crate::{Ada, ROADRUNNER, holds, summary};

#[test]
fn copy_leaves_the_implicit_keep_alone() {
    let script = r#"require ["copy", "fileinto"]; fileinto :copy "Work";"#;
    assert_eq!(summary(script, ROADRUNNER), "Work, INBOX");
    assert_eq!(
        summary(r#"require "copy"; redirect :copy "a@example.org";"#, ROADRUNNER),
        "to a@example.org, INBOX"
    );
}

#[test]
fn flags_are_set_added_and_removed() {
    // RFC 5232 §3.
    let script = r#"require ["fileinto", "imap4flags", "variables"];
        if size :under 500K { setflag "\\Deleted"; }
        addflag ["\\Flagged $Work", "\\flagged"];
        removeflag "\\Deleted";
        if hasflag :contains "flag" { fileinto "Work"; }
        setflag "own" "\\Seen Junk";
        if allof (hasflag "own" "\\seen", hasflag :matches "own" "j*") { fileinto :flags "${own}" "Archive"; }
        setflag "\\Recent no(flag) last"; keep;"#;
    assert_eq!(summary(script, ROADRUNNER), "Work \\Flagged $Work, Archive \\Seen Junk, INBOX last");
    let count = r#"allof (hasflag :count "ge" :comparator "i;ascii-numeric" "0", not hasflag "x")"#;
    assert!(holds(r#""imap4flags", "relational", "comparator-i;ascii-numeric""#, count, ROADRUNNER));
}

#[test]
fn the_implicit_keep_has_the_flags_too() {
    assert_eq!(summary(r#"require "imap4flags"; addflag "\\Seen";"#, ROADRUNNER), "INBOX \\Seen");
}

#[test]
fn folders_are_created_only_when_asked_for() {
    let script = r#"require ["fileinto", "mailbox"];
        if mailboxexists ["Work", "New"] { discard; } elsif mailboxexists ["Work", "Junk"] { fileinto :create "New/One"; }"#;
    assert_eq!(summary(script, ROADRUNNER), "new New/One");
    assert_eq!(summary(r#"require ["fileinto", "mailbox"]; fileinto :create "Work";"#, ROADRUNNER), "Work");
}

#[test]
fn folders_are_found_by_special_use() {
    let script = r#"require ["fileinto", "special-use", "mailbox"];
        if specialuse_exists "\\Junk" { fileinto :specialuse "\\Junk" "Spam"; }
        if specialuse_exists "Work" "\\Junk" { discard; }
        if specialuse_exists "\\Archive" { discard; }
        fileinto :specialuse "\\Archive" :create "Old";"#;
    assert_eq!(summary(script, ROADRUNNER), "Junk, new Old");
}

#[test]
fn subaddress_splits_at_the_delimiter() {
    let test = r#"allof (envelope :detail "to" "fast", envelope :user "to" "roadrunner", not envelope :detail "from" "x")"#;
    assert!(holds(r#""envelope", "subaddress""#, test, ROADRUNNER));
}

#[test]
fn relations_count_and_compare() {
    // RFC 5231 §7.
    let mail = "X-Priority: 3\r\nTo: a@example.com, b@example.com\r\nTo: c@example.com\r\nSubject: x\r\n\r\n";
    let require = r#""relational", "comparator-i;ascii-numeric""#;
    for test in [
        r#"header :value "lt" :comparator "i;ascii-numeric" ["x-priority"] ["10"]"#,
        r#"header :value "ge" :comparator "i;ascii-numeric" "x-priority" "3""#,
        r#"address :count "ge" :comparator "i;ascii-numeric" ["to"] ["3"]"#,
        r#"header :count "eq" :comparator "i;ascii-numeric" ["to"] ["2"]"#,
        r#"header :value "gt" "subject" "M""#,
        r#"header :count "eq" "missing" "0""#,
    ] {
        assert!(holds(require, test, mail), "{test}");
    }
}

#[test]
fn match_variables_hold_the_captures() {
    // RFC 5229 §3.2 and §4.
    let mail =
        "Subject: [acme-users] [fwd] version 1.0 is out\r\nList-ID: Rust <rust.lists.example.org>\r\n\r\n";
    let script = r#"require ["fileinto", "variables", "mailbox"];
        if header :matches "Subject" "[*] *" { fileinto :create "${1}/${2}"; }
        if header :matches "List-ID" "*<*.*" { set :lower :upperfirst "name" "${2}"; }
        set "a" "juMBlEd lETteRS";
        set :length "b" "${a}"; set :lower "b2" "${a}"; set :upperfirst :lower "c" "${a}"; set :quotewildcard "d" "Rock*";
        if string :is ["${b} ${b2} ${c} ${d}"] "15 jumbled letters Jumbled letters Rock\\*" { fileinto :create "${name}"; }
        if not string :matches "x" "y*" { fileinto :create "still ${1}"; }"#;
    assert_eq!(summary(script, mail), "new acme-users/[fwd] version 1.0 is out, new Rust, new still Rust ");
}

#[test]
fn texts_compare_as_pigeonhole_compares_them() {
    let mail = "X-Folded: a\r\n\tb\r\n  c\r\n\r\n";
    assert!(holds("", r#"header "x-folded" "a b  c""#, mail));
    assert!(holds(r#""variables""#, r#"not string "a" "A""#, mail));
    let script = r#"require "imap4flags"; setflag "a b"; if hasflag "c B" { discard; }"#;
    assert_eq!(summary(script, mail), "");
}

#[test]
fn encoded_characters_are_decoded_before_variables() {
    let script = r#"require ["fileinto", "encoded-character", "variables", "mailbox"];
        set "name" "x"; fileinto :create "${unicode:dc}${hex:24}{name}";"#;
    assert_eq!(summary(script, ROADRUNNER), "new Üx");
}

#[test]
fn regular_expressions_find_groups() {
    let script = r#"require ["fileinto", "regex", "variables", "mailbox"];
        if header :regex "subject" "(present|gift) for ([^[:space:]]+)" { fileinto :create "${1} ${2}"; }"#;
    assert_eq!(summary(script, ROADRUNNER), "new present you");
}

#[test]
fn bodies_are_read_decoded() {
    let mail = "Subject: x\r\nMIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n\
        --b\r\nContent-Type: text/plain; charset=iso-8859-1\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\ngr=FC=DFe\r\n\
        --b\r\nContent-Type: application/pdf\r\nContent-Transfer-Encoding: base64\r\n\r\nc2VjcmV0\r\n\
        --b\r\nContent-Type: text/html\r\n\r\n<p>seen <b>text</b></p>\r\n\
        --b\r\nContent-Type: message/rfc822\r\n\r\nSubject: inner\r\n\r\ndeep\r\n--b--\r\n";
    for test in [
        r#"body :text :contains "grüße""#,
        r#"body :contains "deep""#,
        r#"not body :contains "secret""#,
        r#"body :content "application" :is "secret""#,
        r#"body :content ["image", "application/pdf"] :matches "s*t""#,
        r#"body :content "" :contains "secret""#,
        r#"body :content "message" :contains "inner""#,
        r#"body :raw :contains "=FC=DF""#,
        r#"not body :raw :contains "Subject: x""#,
        r#"allof (body :contains "seen text", body :content "text/html" :contains "<b>text</b>")"#,
    ] {
        assert!(holds(r#""body""#, test, mail), "{test}");
    }
    assert!(crate::read(r#"require "body"; if body :contains "x" { discard; }"#).reads_body());
    assert!(!crate::read("keep;").reads_body());
}

#[test]
fn dates_are_compared_in_the_zone_that_is_asked_for() {
    let mail = "Received: from a by b; Tue, 14 Nov 2023 23:30:00 +0100\r\n\
        Received: from c; Mon, 13 Nov 2023 01:00:00 +0000\r\nDate: Tue, 14 Nov 2023 23:30:00 -0500\r\n\r\n";
    let require = r#""date", "index", "relational""#;
    for test in [
        r#"currentdate :value "ge" "date" "2023-11-14""#,
        r#"currentdate :zone "+0000" "hour" "22""#,
        r#"currentdate "hour" "23""#,
        r#"currentdate "weekday" "2""#,
        r#"date "date" "day" "15""#,
        r#"date :originalzone "date" "iso8601" "2023-11-14T23:30:00-05:00""#,
        r#"date :zone "-0500" "received" "time" "17:30:00""#,
        r#"date :index 1 :last "received" "day" "13""#,
        r#"header :index 2 :contains "received" "from c""#,
        r#"not date "missing" "year" "2023""#,
    ] {
        assert!(holds(require, test, mail), "{test}");
    }
}

#[test]
fn the_environment_says_where_the_script_runs() {
    let test = r#"allof (environment :contains "domain" "acme", environment "phase" "during", not environment :contains "unknown" "")"#;
    assert!(holds(r#""environment""#, test, ROADRUNNER));
}

#[test]
fn ihave_guards_unsupported_extensions() {
    // Without a failed `ihave`, an unknown command is still a compile error.
    assert!(sieve::check(b"require \"ihave\"; magic;").is_err());
    let script = r#"require "ihave";
        if ihave "vnd.example.magic" { magic :strong "x"; }
        elsif ihave ["fileinto", "copy"] { fileinto :copy "Work"; }
        else { error "nothing works"; }"#;
    assert_eq!(summary(script, ROADRUNNER), "Work, INBOX");
    assert_eq!(
        summary("require \"ihave\"; if ihave \"magic\" {}\nmagic;", ROADRUNNER),
        "INBOX, ! line 2: there is no command 'magic'"
    );
    assert_eq!(summary("require \"ihave\"; error \"stop it\";", ROADRUNNER), "INBOX, ! line 1: stop it");
}

#[test]
fn included_scripts_share_global_variables() {
    // RFC 6609 §3.5.
    let ada = Ada::default()
        .with_script(
            "spam_tests",
            r#"require ["variables", "include", "fileinto"]; global "found"; set "found" "yes"; set "own" "x"; return; discard;"#,
        )
        .with_script("stops", r#"require "fileinto"; fileinto "Work"; stop;"#);
    let script = r#"require ["include", "variables", "fileinto"]; global "found";
        include :personal "spam_tests"; include :optional "missing"; include :once "spam_tests";
        if string "${found}${global.found}${own}" "yesyes" { fileinto "Junk"; }
        include "stops"; discard;"#;
    assert_eq!(ada.summary(script, ROADRUNNER), "Junk, Work");
}

#[test]
fn a_script_that_cannot_be_included_is_named_with_the_reason() {
    let ada = Ada::default()
        .with_script("me", "require \"include\"; include \"you\";")
        .with_script("you", "require \"include\"; include \"me\";");
    for (line, expected) in [
        ("include \"missing\";", "there is no script \"missing\""),
        ("include :global \"me\";", "there is no :global script \"me\""),
        ("include :optional \"broken\";", "script \"broken\" cannot be included: line 3: x"),
        (
            "include \"me\";",
            "in script \"me\", line 1: in script \"you\", line 1: script \"me\" includes itself",
        ),
    ] {
        let does = ada.summary(&format!("require \"include\";\n{line}"), ROADRUNNER);
        assert_eq!(does, format!("INBOX, ! line 2: {expected}"));
    }
}

#[test]
fn global_and_personal_scripts_can_share_a_name() {
    let mut ada = Ada::default().with_script("x", "require \"fileinto\"; fileinto \"Work\";");
    ada.global_scripts.insert("x", crate::read("require \"fileinto\"; fileinto \"Junk\";"));
    let script =
        "require \"include\"; include :once :global \"x\"; include :once \"x\"; include :once \"x\";";
    assert_eq!(ada.summary(script, ROADRUNNER), "Junk, Work");
}

#[test]
fn a_message_that_came_before_is_a_duplicate() {
    let mail = "Message-ID: <1@example.org>\r\nX-Event: 7\r\n\r\n";
    let script = r#"require ["duplicate", "fileinto"]; if duplicate :seconds 60 { fileinto "Junk"; }"#;
    let first = Ada::default().outcome(script, mail);
    assert_eq!(first.remember[0].seconds, 60);
    let known = Ada { remembered: first.remember.iter().map(|new| new.key).collect(), ..Ada::default() };
    assert_eq!(known.summary(script, mail), "Junk");
    assert!(known.outcome(script, mail).remember.is_empty());
    let last = r#"require "duplicate"; if duplicate :last { discard; }"#;
    assert_eq!(known.outcome(last, mail).remember.len(), 1);
    let other = r#"require "duplicate"; if duplicate :header "X-Event" :handle "h" { discard; }"#;
    assert_eq!(known.summary(other, mail), "INBOX");
    assert_eq!(known.summary(script, "Subject: no id\r\n\r\n"), "INBOX");
    assert_ne!(BTreeSet::new(), known.remembered);
}

#[test]
fn a_rejected_message_is_not_kept() {
    for name in ["reject", "ereject"] {
        let script = format!("require \"{name}\"; {name} text:\r\nNo, thanks.\r\n.\r\n;");
        assert_eq!(summary(&script, ROADRUNNER), "rejected: No, thanks.\r\n");
    }
}

#[test]
fn body_tests_handle_prologue_epilogue_and_missing_bodies() {
    let multipart = |body: &str| format!("Content-Type: multipart/mixed; boundary=b\r\n\r\n{body}");
    let full = multipart("first\r\n--b\r\n\r\ninner\r\n--b--\r\nlast");
    for (test, mail, expected) in [
        (r#":content "multipart" :is "first""#, full.as_str(), true),
        (r#":content "multipart/mixed" :is "last""#, &full, true),
        (r#":content "" :is "last""#, &full, true),
        (r#":content "multipart" :contains ["inner", "--"]"#, &full, false),
        (r#":text :contains ["first", "last"]"#, &full, false),
        (r#":content "multipart" :matches "?*""#, &multipart("--b\r\n\r\nx\r\n--b--\r\n"), false),
        (r#":content "multipart" :is "all""#, &multipart("all"), true),
        (r#":raw :contains """#, "A: b\r\n", false),
        (r#":text :matches "*""#, "A: b\r\n", false),
        (r#":content "" :is """#, "A: b\r\n", false),
        (r#":text :is """#, "A: b\r\n\r\n", true),
    ] {
        assert_eq!(holds(r#""body""#, &format!("body {test}"), mail), expected, "{test} in {mail:?}");
    }
}

#[test]
fn a_missing_date_and_the_null_sender_count_zero() {
    for (mail, count) in [("A: b\r\n\r\n", 0), ("Date: soon\r\n\r\n", 0), (ROADRUNNER, 1)] {
        assert!(holds(
            r#""date", "relational""#,
            &format!(r#"date :count "eq" "date" "year" "{count}""#),
            mail
        ));
    }
    let script = r#"require ["envelope", "relational"]; if envelope :count "eq" "from" "0" { discard; }"#;
    assert_eq!(crate::Ada { sender: "", ..Default::default() }.summary(script, ROADRUNNER), "");
}

#[test]
fn the_zone_and_the_part_of_a_date_can_be_variables() {
    let script = r#"require ["date", "variables"]; set "z" "+0200"; set "p" "Hour";
        if date :zone "${z}" "date" "${p}" "19" { discard; }"#;
    assert_eq!(crate::summary(script, ROADRUNNER), "");
}

#[test]
fn a_malformed_address_is_compared_as_written_and_has_no_parts() {
    for (from, test, expected) in [
        ("Sale! [EU] <s@shop.example>", r#":contains "from" "s@shop.example""#, true),
        ("Sale! [EU] <s@shop.example>, b@c.example", r#":contains "from" "s@shop.example""#, true),
        ("Sale! [EU] <s@shop.example>", r#":domain :matches "from" "*""#, false),
        ("Sale <s@shop.example", r#":contains "from" "s@shop.example""#, true),
        ("cron", r#":is "from" "cron""#, true),
        ("cron", r#":localpart :is "from" "cron""#, false),
        ("Lee, Kim <k@c.example>", r#":contains "from" "Lee""#, false),
    ] {
        assert_eq!(
            holds("", &format!("address {test}"), &format!("From: {from}\r\n\r\n")),
            expected,
            "{from} {test}"
        );
    }
}
