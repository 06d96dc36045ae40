//! Tests that compile errors give the line number and say how to fix the script.

use sieve::check;

fn error_lines(script: &str) -> Vec<String> {
    let errors = check(script.as_bytes()).expect_err(script);
    errors.to_string().split("\r\n").map(str::to_owned).collect()
}

#[test]
fn each_error_has_a_line_number_and_a_hint() {
    let script = "require [\"fileinto\", \"vnd.example.x\"];\nfileinto :copy \"a\";\nmagic;\nif header :is \"a\" { keep; }\n\
        redirect \"nobody\";\nsize :over 1;";
    let found = error_lines(script);
    assert!(
        found[0].starts_with("line 1: this server has no extension \"vnd.example.x\"; it has fileinto, "),
        "{}",
        found[0]
    );
    assert_eq!(
        found[1..],
        [
            "line 2: ':copy' needs 'require \"copy\";' at the start of the script",
            "line 3: there is no command 'magic'",
            "line 4: 'header': the key list is missing",
            "line 5: 'redirect': \"nobody\" is not an address; write it as \"name@example.org\"",
            "line 6: there is no command 'size'",
        ]
    );
}

#[test]
fn common_errors_have_specific_messages() {
    for (script, expected) in [
        ("stop\nkeep;", "line 1: ';' is missing after 'stop', before 'keep'"),
        ("keep;\nrequire \"copy\";", "line 2: 'require' must come before all other commands"),
        ("else { keep; }", "line 1: 'else' must follow the block of an 'if'"),
        ("if true keep;", "line 1: a block in braces must follow 'if'"),
        ("if true, false { keep; }", "line 1: ';' is missing after 'if', before ','"),
        ("if not (true, false) { keep; }", "line 1: 'not' takes one test; join several with anyof(...)"),
        (
            "if header :foo \"a\" \"b\" { keep; }",
            "line 1: 'header' does not accept ':foo', or not with the other tags",
        ),
        ("if size 100 { keep; }", "line 1: 'size': write ':over' or ':under' before the size"),
        ("keep \"x\";", "line 1: 'keep' takes no text \"x\" here"),
        ("if true;", "line 1: a block in braces must follow 'if'"),
        (
            "if header :is :contains \"a\" \"b\" {}",
            "line 1: 'header': only one of :is, :contains, :matches and the like can be used",
        ),
        (
            "if header :comparator \"i;x\" \"a\" \"b\" {}",
            "line 1: 'header': there is no comparator \"i;x\"; use i;octet, i;ascii-casemap or \
             i;ascii-numeric",
        ),
        (
            "require \"regex\"; if header :regex \"a\" \"(\" {}",
            "line 1: 'header': \"(\" is no regular expression: unclosed group",
        ),
    ] {
        assert_eq!(error_lines(script), [expected], "{script}");
    }
}

#[test]
fn every_extension_can_be_required() {
    let all = sieve::EXTENSIONS.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(", ");
    assert!(check(format!("require [{all}];").as_bytes()).is_ok());
}

#[test]
fn a_pattern_that_is_too_long_is_refused_with_its_line() {
    let long = "a".repeat(70_000);
    let script = format!("require \"regex\";\nif header :regex \"a\" \"{long}\" {{}}");
    let start = "a".repeat(40);
    assert_eq!(
        error_lines(&script),
        [format!(
            "line 2: 'header': the regular expression \"{start}...\" is longer than 65536 octets; write several"
        )]
    );
}
