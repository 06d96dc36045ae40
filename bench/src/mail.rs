//! Deterministic test messages: message `number` has the same bytes in every run and on both servers.
//!
//! The messages resemble a mailing list: short threads, a few hundred senders and a few kilobytes of text
//! each.

use std::fmt::Write as _;

use jepsen::rng::SeedRng;

const SEED: u64 = 367;
/// Messages per thread. They are consecutive in the mailbox.
const THREAD: u64 = 6;
const SENDERS: u64 = 499;
const LINES_MIN: u64 = 8;
const LINES_MAX: u64 = 40;
/// The first message is dated 2024-01-01, and the others follow at intervals of 80 seconds.
const FIRST_SENT: u64 = 1_704_067_200;
const SENT_EVERY: u64 = 80;
const WORDS: [&str; 16] = [
    "budget", "garden", "release", "minutes", "holiday", "draft", "meeting", "question", "patch", "invoice",
    "lecture", "harbour", "winter", "proposal", "bicycle", "orchard",
];

/// Generates a message with CRLF line endings.
pub(crate) fn message(number: u64) -> Vec<u8> {
    let mut rng = SeedRng::substream(SEED, number);
    let first = number - number % THREAD;
    let mut topic = SeedRng::substream(SEED + 1, first);
    let mut word = || topic.pick(&WORDS).copied().unwrap_or_default();
    let subject = format!("{} {} {first}", word(), word());
    let sender = rng.below(SENDERS);
    let mut text = format!(
        "Received: from list.example.net by mx.example.org with ESMTP id {number:08X}; {date}\r\n\
         From: Person {sender} <person{sender}@example.net>\r\nTo: Readers <readers@example.org>\r\n\
         Subject: {re}{subject}\r\nDate: {date}\r\nMessage-ID: <{number}@list.example.net>\r\n",
        date = date(FIRST_SENT + number * SENT_EVERY),
        re = if number == first { "" } else { "Re: " },
    );
    if number != first {
        let answered = first + rng.below(number - first);
        // Writing to a string does not fail.
        let _written = write!(
            text,
            "In-Reply-To: <{answered}@list.example.net>\r\nReferences: <{first}@list.example.net> <{answered}@list.example.net>\r\n"
        );
    }
    text.push_str("MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\n");
    for _ in 0..rng.between(LINES_MIN, LINES_MAX) {
        let words: Vec<&str> = (0..9).filter_map(|_| rng.pick(&WORDS).copied()).collect();
        text.push_str(&words.join(" "));
        text.push_str("\r\n");
    }
    text.into_bytes()
}

/// Like [`message`], filled up to about this size.
pub(crate) fn message_of_size(number: u64, bytes: usize) -> Vec<u8> {
    let (text, line) = (message(number), WORDS[..10].join(" ") + "\r\n");
    [&text, line.repeat(bytes.saturating_sub(text.len()) / line.len()).as_bytes()].concat()
}

/// Formats an RFC 5322 §3.3 date in UTC.
fn date(seconds: u64) -> String {
    chrono::DateTime::from_timestamp(seconds.cast_signed(), 0).unwrap_or_default().to_rfc2822()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_the_same_each_time_and_fits_a_block() {
        for number in 0..500 {
            let bytes = message(number);
            assert_eq!(bytes, message(number));
            assert!(bytes.ends_with(b"\r\n") && bytes.len() < 4096, "{} octets", bytes.len());
        }
        assert_ne!(message(1), message(2));
    }

    #[test]
    fn dates_match_the_calendar() {
        assert_eq!(date(0), "Thu, 1 Jan 1970 00:00:00 +0000");
        assert_eq!(date(951_827_696), "Tue, 29 Feb 2000 12:34:56 +0000");
        assert_eq!(date(FIRST_SENT), "Mon, 1 Jan 2024 00:00:00 +0000");
    }
}
