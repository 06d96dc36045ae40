//! Differential tests that use the `imap-codec` crate as an oracle for the RFC 3501 grammar.

use bytes::BytesMut;
use codec::imap::command_encode::encode_command;
use codec::imap::set::Bound;
use codec::imap::{Body, Command, SearchKey, SequenceSet};
use imap_codec::decode::Decoder;
use imap_codec::encode::Encoder;
use imap_codec::{CommandCodec, ResponseCodec};
use proptest::prelude::*;

use crate::arbitrary::{command, rfc3501_body};
use crate::read;

/// Parses and re-encodes a complete command with the oracle.
fn rewritten(text: &[u8]) -> Option<Vec<u8>> {
    let (rest, command) = CommandCodec::default().decode(text).ok()?;
    rest.is_empty().then(|| CommandCodec::default().encode(&command).dump())
}

/// Asserts that the oracle can parse these responses.
pub(crate) fn assert_response_is_understood(bytes: &[u8]) {
    let mut rest = bytes;
    while !rest.is_empty() {
        match ResponseCodec::default().decode(rest) {
            Ok((after, _)) => rest = after,
            Err(error) => panic!("{error:?} at {}", rest.escape_ascii()),
        }
    }
}

/// Normalizes a set as the oracle does: merges its ranges and treats `*` as the largest number.
fn merge(set: &mut SequenceSet) {
    let ranges = set.resolve(u32::MAX);
    let bounds =
        |range: std::ops::RangeInclusive<u32>| (Bound::Number(*range.start()), Bound::Number(*range.end()));
    *set = SequenceSet::new(ranges.into_iter().map(bounds).collect()).unwrap();
}

fn merge_in_key(key: &mut SearchKey) {
    match key {
        SearchKey::And(keys) | SearchKey::Or(keys) => keys.iter_mut().for_each(merge_in_key),
        SearchKey::Not(key) => merge_in_key(key),
        SearchKey::Sequence(set) | SearchKey::Uid(set) => merge(set),
        _ => {}
    }
}

/// The oracle rejects search keys nested deeper than this. The round-trip tests cover those.
const ORACLE_DEPTH_MAX: usize = 8;

/// Returns an upper bound on the depth of the encoded key, counting each OR and each pair of parentheses.
fn depth(key: &SearchKey) -> usize {
    match key {
        SearchKey::And(keys) => 1 + keys.iter().map(depth).max().unwrap_or(0),
        SearchKey::Or(keys) => keys.len() + keys.iter().map(depth).max().unwrap_or(0),
        SearchKey::Not(key) => 1 + depth(key),
        _ => 1,
    }
}

fn with_merged_sets(mut command: Command) -> Command {
    match &mut command.body {
        Body::Fetch(fetch) => merge(&mut fetch.set),
        Body::Store(store) => merge(&mut store.set),
        Body::Copy { set, .. } => merge(set),
        Body::Search(search) => merge_in_key(&mut search.key),
        _ => {}
    }
    command
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn commands_round_trip_through_the_oracle(command in command(rfc3501_body())) {
        let mut text = BytesMut::new();
        encode_command(&command, &mut text);
        let theirs = rewritten(&text);
        let is_too_deep = matches!(&command.body, Body::Search(search) if depth(&search.key) > ORACLE_DEPTH_MAX);
        prop_assume!(theirs.is_some() || !is_too_deep);
        prop_assert!(theirs.is_some(), "refused: {}", text.escape_ascii());
        let theirs = String::from_utf8_lossy(&theirs.unwrap()).into_owned();
        // Invalid UTF-8 does not survive conversion to a `String`. The round-trip tests cover it.
        prop_assume!(!theirs.contains('\u{fffd}'));
        let again = read(theirs.strip_suffix("\r\n").unwrap()).map(with_merged_sets);
        prop_assert_eq!(again, Ok(with_merged_sets(command)), "{}", theirs.escape_debug());
    }
}

#[test]
fn the_oracle_also_rejects_malformed_commands() {
    let read: Vec<_> = crate::commands::MALFORMED
        .iter()
        .filter(|row| rewritten(format!("{row}\r\n").as_bytes()).is_some())
        .collect();
    assert!(read.is_empty(), "{read:?}");
}
