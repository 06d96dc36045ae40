//! `spamtest` and `virustest`, and the obsolete `imapflags` and `notify`.

use sieve::{ScoreKind, ScoreSource};

use crate::{Ada, ROADRUNNER, summary};

#[test]
fn a_scanners_result_is_scaled_and_an_untested_message_has_zero() {
    let mut ada = Ada::default();
    ada.options.spam =
        ScoreSource::new("X-Spam: score=([-0-9.]+)", ScoreKind::Number, "X-Spam: required=([0-9.]+)").ok();
    ada.options.virus = ScoreSource::new(
        "X-Virus",
        ScoreKind::Texts(["", "clean", "", "", "", "infected"].map(String::from).into()),
        "5",
    )
    .ok();
    for (field, test) in [
        ("X-Spam: score=2.9 required=10", r#"spamtest :percent "29", spamtest "3""#),
        ("X-Spam: score=-3 required=5", r#"spamtest :percent "0", spamtest "1", spamtest :count "eq" "1""#),
        ("X-Spam: score=99 required=5", r#"spamtest :percent "100", spamtest "10""#),
        ("X-Spam: unknown", r#"spamtest "0", spamtest :count "eq" "0", virustest "0""#),
        ("X-Virus: clean", r#"virustest "1""#),
        ("X-Virus: infected", r#"virustest "5""#),
    ] {
        let script = format!(
            r#"require ["spamtestplus", "virustest", "relational"]; if allof ({test}) {{ discard; }}"#
        );
        assert_eq!(ada.summary(&script, &format!("{field}\r\n{ROADRUNNER}")), "", "{field}");
    }
}

#[test]
fn the_old_flag_and_notification_commands_work() {
    assert_eq!(summary(r#"require "imapflags"; addflag "a"; mark;"#, ROADRUNNER), "INBOX \\Flagged a");
    let script = r#"require "notify"; notify :id "x" :options "a@example.org"; notify :low :options "b@example.org";
        notify :method "mailto" :message "$subject$" :options ["c@example.org"]; denotify :is "x"; denotify :low;"#;
    assert_eq!(summary(script, ROADRUNNER), "wrote to c@example.org, INBOX");
}

#[test]
fn a_users_script_cannot_reach_a_program_through_ihave() {
    assert_eq!(summary(r#"require "ihave"; if ihave "vnd.dovecot.pipe" { pipe "x"; }"#, ROADRUNNER), "INBOX");
}
