//! Recognises a server's temporary refusals by their text.

use std::time::Duration;

/// Whether the response code says that the same command may succeed later (RFC 5530 §3).
pub fn is_temporary(text: &str) -> bool {
    let code = super::response::code(text.as_bytes());
    code.first().is_some_and(|code| matches!(code.as_str(), "UNAVAILABLE" | "INUSE" | "LIMIT"))
}

/// If the server is throttling this client, the time that it asks the client to wait; zero if it names none.
///
/// Exchange Online says `Request is throttled. Suggested Backoff Time: 5000 milliseconds`, and Gmail `[THROTTLED]`.
pub(super) fn backoff(text: &str) -> Option<Duration> {
    let text = text.to_ascii_lowercase();
    let Some((_, time)) = text.split_once("backoff time") else {
        return (text.contains("is throttled") || text.contains("[throttled]")).then_some(Duration::ZERO);
    };
    let time = time.trim_start_matches([':', ' ']);
    let unit = time.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let number = time.strip_suffix(unit).and_then(|digits| digits.parse().ok()).unwrap_or(0);
    let is_seconds = unit.trim_start().starts_with('s');
    Some(if is_seconds { Duration::from_secs(number) } else { Duration::from_millis(number) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_and_temporary_refusals_are_recognised() {
        for (text, wait_ms, temporary) in [
            ("Request is throttled. Suggested Backoff Time: 7250 milliseconds", Some(7250), false),
            ("suggested backoff time:3 seconds", Some(3000), false),
            ("Request is throttled.", Some(0), false),
            ("Some messages could not be FETCHed (Failure) [THROTTLED]", Some(0), false),
            ("[unavailable] try later", None, true),
            ("[INUSE] locked", None, true),
            ("[NONEXISTENT] no mailbox Throttled", None, false),
        ] {
            let expected = (wait_ms.map(Duration::from_millis), temporary);
            assert_eq!((backoff(text), is_temporary(text)), expected, "{text}");
        }
    }
}
