//! Extracts the base subject, which is the subject without reply and forward markers (RFC 5256 §2.1).
//!
//! Base subjects can be compared octet by octet: encoded words are decoded, case is folded, and runs of white
//! space become one space.

use crate::{collation, words};

/// Only this many octets of a subject are compared.
const SUBJECT_BYTES_MAX: usize = 4096;

/// What mail programs put before the subject of a reply or a forward, folded. Thread ids depend on this list, so it
/// must not change.
const MARKERS: [&str; 33] = [
    "RE", "FWD", "FW", "AW", "WG", "SV", "VS", "VB", "VL", "FS", "ANTW", "DOORST", "TR", "RV", "RES", "ENC",
    "R", "I", "RIF", "ODP", "PD", "YNT", "ILT", "ATB", "BLS", "ΑΠ", "ΠΡΘ", "ОТВ", "回复", "回覆", "答复",
    "转发", "轉寄",
];
/// The first markers are those of RFC 5256.
const MARKERS_OF_RFC: usize = 3;

/// A subject for comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The base subject, folded by [`collation`]. Empty if nothing remains after stripping the markers.
    pub base: String,
    /// True if the subject had a reply or forward marker.
    pub is_reply: bool,
}

impl Subject {
    /// Reads the unfolded value of a `Subject:` field.
    pub fn of(value: &[u8]) -> Self {
        Self::without(&MARKERS[..MARKERS_OF_RFC], value)
    }

    /// Like [`Self::of`], but also strips the markers of other languages.
    pub fn in_any_language(value: &[u8]) -> Self {
        Self::without(&MARKERS, value)
    }

    fn without(markers: &[&str], value: &[u8]) -> Self {
        let value = value.get(..SUBJECT_BYTES_MAX).unwrap_or(value);
        let folded = collation::folded(&words::decode(value));
        let text = folded.split_whitespace().collect::<Vec<_>>().join(" ");
        let mut stripping = SubjectStripper { markers, rest: &text, is_reply: false };
        stripping.run();
        Self { base: stripping.rest.to_owned(), is_reply: stripping.is_reply }
    }
}

/// The algorithm of RFC 5256 §2.1, on folded text with single spaces. Each step shortens `rest` or ends the
/// loop.
struct SubjectStripper<'a> {
    markers: &'a [&'a str],
    rest: &'a str,
    is_reply: bool,
}

impl SubjectStripper<'_> {
    fn run(&mut self) {
        loop {
            self.trailers();
            while self.leader() || self.blob() {}
            // Step 6: unwrap `[fwd: ...]`.
            let forwarded = self.rest.strip_prefix("[FWD:").and_then(|rest| rest.strip_suffix(']'));
            let Some(inner) = forwarded else { return };
            self.rest = inner.trim();
            self.is_reply = true;
        }
    }

    /// Step 2: removes trailing `(fwd)` and white space.
    fn trailers(&mut self) {
        self.rest = self.rest.trim_end();
        while let Some(rest) = self.rest.strip_suffix("(FWD)") {
            self.rest = rest.trim_end();
            self.is_reply = true;
        }
    }

    /// Step 3: removes a leading `re:`, `fw:` or `fwd:`, with any `[blob]`s before it and one optional
    /// `[blob]` before the colon.
    fn leader(&mut self) -> bool {
        let mut rest = self.rest.trim_start();
        while let Some(after) = after_blob(rest) {
            rest = after;
        }
        let after_marker = |marker: &&str| {
            let after = rest.strip_prefix(marker)?.trim_start();
            after_blob(after).unwrap_or(after).strip_prefix(':')
        };
        let Some(after) = self.markers.iter().find_map(after_marker) else { return false };
        self.rest = after.trim_start();
        self.is_reply = true;
        true
    }

    /// Step 4: removes a leading `[blob]`, unless that would leave nothing.
    fn blob(&mut self) -> bool {
        match after_blob(self.rest).filter(|after| !after.is_empty()) {
            Some(after) => {
                self.rest = after;
                true
            }
            None => false,
        }
    }
}

/// If `text` starts with `[...]`, returns the text after it, without leading white space.
fn after_blob(text: &str) -> Option<&str> {
    let inner = text.strip_prefix('[')?;
    let end = inner.find(['[', ']'])?;
    inner.get(end..)?.strip_prefix(']').map(str::trim_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base(value: &str) -> String {
        Subject::of(value.as_bytes()).base.to_lowercase()
    }

    #[test]
    fn reply_and_forward_markers_are_stripped() {
        for value in [
            "Lunch on  Friday",
            "Re: Lunch on Friday",
            "RE: re: Fwd:\tLunch on Friday",
            "[team] Re: Lunch on Friday",
            "Re [2]: Lunch on Friday",
            "[team] [all] lunch on friday (fwd)",
            "Fw: [Fwd: Lunch on Friday]",
            "=?utf-8?Q?Re:_Lunch?= on Friday",
        ] {
            assert_eq!(base(value), "lunch on friday", "{value}");
        }
    }

    #[test]
    fn text_that_resembles_a_marker_is_kept() {
        assert_eq!(base("Regarding: x"), "regarding: x");
        assert_eq!(base("[urgent]"), "[urgent]");
        assert_eq!(base("Re: [urgent]"), "[urgent]");
        assert_eq!(base("[open"), "[open");
        assert_eq!(base("Forward march"), "forward march");
        assert_eq!(base("Re:"), "");
    }

    #[test]
    fn a_marker_identifies_a_reply() {
        let is_reply = |value: &str| Subject::of(value.as_bytes()).is_reply;
        assert!(is_reply("Re: x") && is_reply("x (fwd)") && is_reply("[Fwd: x]"));
        assert!(!is_reply("x") && !is_reply("[list] x") && !is_reply("rex: y"));
    }

    #[test]
    fn very_long_runs_of_markers_are_handled() {
        assert_eq!(base(&"Re: ".repeat(100_000)), "");
        assert_eq!(base(&"[a]".repeat(1_000)), "[a]");
        assert_eq!(base(&"[a]".repeat(100_000)), "[");
        assert_eq!(base(&"[fwd:".repeat(1_000)), "[fwd:".repeat(819) + "[");
    }
}
