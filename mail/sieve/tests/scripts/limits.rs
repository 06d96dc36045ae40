//! Tests of the resource limits on scripts (RFC 5228 §2.10.5).

use crate::{Ada, ROADRUNNER, summary};

#[test]
fn the_number_of_redirects_is_limited() {
    let redirects = |count: usize| -> String {
        (0..count).map(|n| format!("redirect \"a{n}@example.org\";\n")).collect()
    };
    assert!(summary(&redirects(4), ROADRUNNER).starts_with("to a0@example.org, to a1@"));
    assert_eq!(summary(&redirects(5), ROADRUNNER), "INBOX, ! line 5: too many redirects; the limit is 4");
}

#[test]
fn the_number_of_actions_is_limited() {
    let files: String = (0..33).map(|n| format!("fileinto :create \"f{n}\";\n")).collect();
    let does = summary(&format!("require [\"fileinto\", \"mailbox\"];\n{files}"), ROADRUNNER);
    assert_eq!(does, "INBOX, ! line 34: too many actions; the limit is 32");
}

#[test]
fn a_script_that_takes_too_long_is_stopped_and_the_message_is_kept() {
    let mail = format!("Subject: {}\r\n\r\n", "a".repeat(60_000));
    let pattern = "*".to_owned() + &"a".repeat(30_000) + "b";
    let script = format!("if header :matches \"subject\" [\"{pattern}\"] {{ discard; }}");
    assert_eq!(summary(&script, &mail), "INBOX, ! line 1: the script takes too long for this message");
}

#[test]
fn a_value_that_doubles_stays_within_its_limit() {
    let script = format!(
        "require [\"variables\", \"fileinto\", \"mailbox\"]; set \"a\" \"0123456789\"; {}\
         set :length \"n\" \"${{a}}\"; fileinto :create \"${{n}}\";",
        "set \"a\" \"${a}${a}\";".repeat(40)
    );
    assert_eq!(Ada::default().summary(&script, ROADRUNNER), "new 16384");
}

#[test]
fn the_step_budget_limits_memory_use() {
    let too_long = "INBOX, ! line 1: the script takes too long for this message";
    let requires = "require [\"relational\", \"variables\", \"comparator-i;ascii-numeric\"];";
    let test = |test: &str, list: &str| {
        format!("{test} :comparator \"i;ascii-numeric\" :count \"ge\" [{list}] \"1\" {{ discard; }}")
    };
    let mail = "X:a\r\n".repeat(13_000) + "\r\n";
    let names = |count: usize| vec!["\"X\""; count].join(",");
    assert_eq!(summary(&format!("{requires}if {}", test("header", &names(10))), &mail), "");
    assert_eq!(summary(&format!("{requires}if {}", test("header", &names(200))), &mail), too_long);

    let set = format!("{requires}set \"a\" \"{}\";", "a".repeat(16_384));
    let texts = |count: usize| vec!["\"${a}${a}${a}${a}\""; count].join(",");
    assert_eq!(summary(&format!("{set}if {}", test("string", &texts(100))), ROADRUNNER), "");
    assert_eq!(summary(&format!("{set}if {}", test("string", &texts(2000))), ROADRUNNER), too_long);
}

/// Compiling the pattern costs 1/200 of a run's steps, and the loop uses it 1,000 times.
#[test]
fn a_constant_pattern_is_not_compiled_again_when_it_is_used() {
    let mail = format!(
        "Subject: x\r\nContent-Type: multipart/mixed; boundary=b\r\n\r\n{}",
        "--b\r\n\r\n".repeat(1000)
    );
    let script = r#"require ["regex", "foreverypart"];
        foreverypart { if header :regex "subject" "a{1000}" { stop; } } discard;"#;
    assert_eq!(summary(script, &mail), "");
}

#[test]
fn a_thousand_ordinary_patterns_take_a_few_megabytes() {
    let rule = |number| {
        format!(r#"if header :regex "from" "^.*(news|info)-{number}@\\w+\\.example\\.(com|org)" {{}}"#)
    };
    let script = crate::read(&format!("require \"regex\"; {}", (0..1000).map(rule).collect::<String>()));
    assert!((1 << 20..24 << 20).contains(&script.regex_bytes()), "{}", script.regex_bytes());
}
