//! Tests of `mime`, `foreverypart` and `extracttext` (RFC 5703).

use sieve::check;

use crate::{Ada, holds, read, summary};

const REQUIRE: &str = "require [\"mime\", \"foreverypart\", \"extracttext\", \"variables\", \"fileinto\", \"mailbox\", \"include\", \
                       \"relational\", \"copy\"];\r\n";

/// A message with two text alternatives, an attachment and a forwarded message. `X-Part` labels each part
/// with a letter.
const NESTED: &str = "Subject: offer\r\nX-Part: a\r\nContent-Type: multipart/mixed; boundary=one\r\n\r\n\
    --one\r\nX-Part: b\r\nContent-Type: multipart/alternative; boundary=two\r\n\r\n\
    --two\r\nX-Part: c\r\nContent-Type: text/plain; charset=iso-8859-1\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\nGr=FC=DFe\r\n\
    --two\r\nX-Part: d\r\nContent-Type: text/html\r\n\r\n<b>Hello</b> you\r\n--two--\r\n\
    --one\r\nX-Part: e\r\nContent-Type: application/x-ms; name=\"a b.exe\"\r\n\
    Content-Disposition: attachment; filename*=utf-8''%C3%BC.exe\r\nFrom: e@example.org\r\n\r\nMZ\r\n\
    --one\r\nX-Part: f\r\nContent-Type: message/rfc822\r\n\r\nX-Part: g\r\nSubject: inner\r\n\r\ndeep\r\n--one--\r\n";

/// Runs the script on `NESTED` and returns the final value of `${found}`.
fn found(script: &str) -> String {
    let does = summary(&format!("{REQUIRE}{script} fileinto :create \"<${{found}}>\";"), NESTED);
    does.trim_start_matches("new <").trim_end_matches('>').to_owned()
}

const LETTER: &str = "if header :mime :matches \"X-Part\" \"*\" { set \"found\" \"${found}${1}\"; }";

#[test]
fn a_block_is_run_for_the_message_and_each_of_its_parts() {
    assert_eq!(found(&format!("foreverypart {{ {LETTER} }}")), "abcdefg");
    // An inner loop visits the descendants of the outer loop's current part.
    let inner = format!(
        "foreverypart {{ {LETTER} set \"found\" \"${{found}}(\"; foreverypart {{ {LETTER} }} set \"found\" \"${{found}})\"; }}"
    );
    assert_eq!(found(&inner), "a(bcdefg)b(cd)c()d()e()f(g)g()");
    assert_eq!(found(&format!("foreverypart {{ {LETTER} }} {LETTER}")), "abcdefga");
}

#[test]
fn break_and_stop_end_a_loop() {
    let until = |end: &str| {
        let at = "if header :mime \"X-Part\" \"c\"";
        found(&format!(
            "foreverypart :name \"o\" {{ {LETTER} foreverypart {{ {LETTER} {at} {{ {end} }} }} }}"
        ))
    };
    assert_eq!(until("break;"), "abcbccdefgg");
    assert_eq!(until("break :name \"o\";"), "abc");
    assert_eq!(until("discard; stop;"), "");
}

#[test]
fn an_included_script_inherits_the_current_part() {
    let ada = Ada::default()
        .with_script("part", &format!("{REQUIRE}global \"found\"; foreverypart {{ {LETTER} }} return;"));
    let script = format!(
        "{REQUIRE}global \"found\"; foreverypart {{ if header :mime \"X-Part\" \"b\" {{ include \"part\"; }} }} fileinto :create \"${{found}}\";"
    );
    assert_eq!(ada.summary(&script, NESTED), "new cd");
}

#[test]
fn mime_tests_compare_whole_fields_and_components() {
    let require = r#""mime", "relational", "comparator-i;ascii-numeric""#;
    for test in [
        r#"header :mime :anychild "X-Part" "g""#,
        r#"not header :mime "X-Part" "b""#,
        r#"not header "X-Part" "b""#,
        r#"header :mime :anychild :contenttype "Content-Type" "text/html""#,
        r#"header :mime :type "content-type" "multipart""#,
        r#"header :mime :anychild :subtype "content-type" ["x", "x-ms"]"#,
        r#"header :mime :anychild :param "name" "content-type" "a b.exe""#,
        r#"header :mime :anychild :param ["x", "filename"] :matches ["Content-Type", "Content-Disposition"] "*ü.exe""#,
        r#"header :mime :anychild :type "Content-Disposition" "attachment""#,
        r#"header :mime :anychild :contenttype "Content-Disposition" "attachment""#,
        r#"header :mime :anychild :subtype "Content-Disposition" """#,
        r#"header :mime :type "Subject" """#,
        r#"header :mime :anychild :count "eq" :comparator "i;ascii-numeric" :type "Content-Type" "6""#,
        r#"header :mime :anychild :count "eq" :comparator "i;ascii-numeric" :param ["charset", "name"] "Content-Type" "2""#,
        r#"address :mime :anychild "from" "e@example.org""#,
        r#"not address :mime "from" "e@example.org""#,
        r#"exists :mime :anychild ["Content-Transfer-Encoding", "Content-Disposition"]"#,
        r#"not exists :mime "Content-Disposition""#,
        r#"not exists :mime :anychild ["Subject", "X-None"]"#,
    ] {
        assert!(holds(require, test, NESTED), "{test}");
    }
}

#[test]
fn extracttext_stores_the_text_of_a_part() {
    let text = |part: &str, tags: &str| {
        found(&format!(
            "foreverypart {{ if header :mime \"X-Part\" \"{part}\" {{ extracttext {tags} \"found\"; }} }}"
        ))
    };
    assert_eq!(text("c", ""), "Grüße");
    assert_eq!(text("c", ":first 3"), "Grü");
    assert_eq!(text("c", ":first 99 :upper"), "GRüßE");
    assert_eq!(text("c", ":length"), "5");
    assert_eq!(text("d", ""), "Hello you");
    assert_eq!(text("g", ""), "deep");
    for no_text in ["a", "b", "e", "f"] {
        assert_eq!(text(no_text, ""), "", "{no_text}");
    }
    let unknown = "Content-Type: text/plain; charset=x-klingon\r\n\r\nqapla\r\n";
    let script =
        format!("{REQUIRE}foreverypart {{ extracttext \"a\"; }} if string \"${{a}}\" \"\" {{ discard; }}");
    assert_eq!(summary(&script, unknown), "");
}

#[test]
fn a_message_is_filed_by_its_attachment_name() {
    // Based on an example in RFC 5703 §8.
    let script = r#"require ["foreverypart", "mime", "fileinto"];
        foreverypart { if header :mime :param "filename" :matches ["Content-Type", "Content-Disposition"] ["*.com", "*.exe"] { fileinto "Junk"; break; } }"#;
    assert_eq!(summary(script, NESTED), "Junk");
    assert!(read(script).reads_body());
    assert!(!read("require \"mime\"; if header :mime \"a\" \"b\" { keep; }").reads_body());
}

#[test]
fn misused_mime_commands_are_compile_errors() {
    for (line, expected) in [
        ("break;", "'break': it is not inside 'foreverypart'"),
        (
            "foreverypart :name \"a\" { break :name \"b\"; }",
            "'break': it is not inside 'foreverypart :name \"b\"'",
        ),
        ("extracttext \"a\";", "'extracttext': it is not inside 'foreverypart'"),
        (
            "foreverypart { extracttext \"a b\"; }",
            "'extracttext': \"a b\" is not a valid name: use letters, digits and '_'",
        ),
        ("foreverypart;", "'foreverypart': a block in braces must follow, and no test"),
        ("foreverypart true { }", "'foreverypart': a block in braces must follow, and no test"),
        ("if header :anychild \"a\" \"b\" { }", "'header': ':anychild' needs ':mime' beside it"),
        ("if header :type \"a\" \"b\" { }", "'header' does not accept ':type', or not with the other tags"),
        (
            "if header :mime :type :subtype \"a\" \"b\" { }",
            "'header': only one of :type, :subtype, :contenttype and :param can be used",
        ),
    ] {
        let errors = check(format!("{REQUIRE}{line}").as_bytes()).expect_err(line);
        assert_eq!(errors.to_string(), format!("line 2: {expected}"));
    }
    assert!(check(b"foreverypart { keep; }").unwrap_err().to_string().contains("require \"foreverypart\""));
}

#[test]
fn loops_over_many_parts_stop_before_they_take_too_long() {
    let mail = format!(
        "Content-Type: multipart/mixed; boundary=b\r\n\r\n{}",
        "--b\r\nContent-Type: multipart/mixed; boundary=c\r\n\r\n--c\r\n\r\nx\r\n".repeat(4000)
    );
    let test = "if header :mime :anychild \"X\" \"y\" { stop; }";
    let script = format!("{REQUIRE}foreverypart {{ {} }}", test.repeat(2000));
    assert_eq!(summary(&script, &mail), "INBOX, ! line 2: the script takes too long for this message");
}
