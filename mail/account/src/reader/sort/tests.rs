//! Tests of sorting and threading. Each input line is `UID SUBJECT | ID | REFERENCES`, and dates ascend with
//! UIDs. Threads are written in IMAP syntax.

use message::{Envelope, addresses};
use model::{ContentId, EntryId, MessageId, ModSeq, SystemFlags, Uid};
use proptest::prelude::*;

use super::*;
use crate::snapshot::MessageView;

pub(crate) fn view(uid: u32) -> MessageView {
    MessageView {
        uid: Uid::new(uid).unwrap(),
        flags: SystemFlags::NONE,
        keywords: None,
        modseq: ModSeq(1),
        internal_date: 1_000 + i64::from(uid),
        save_date: 0,
        wire_size: 1_000_000 - u64::from(uid),
        size: 1,
        entry: EntryId::from_bytes([0; 16]),
        message: MessageId::from_bytes([0; 16]),
        content: ContentId::of(b"").into(),
        base: "base".into(),
        uidl: None,
    }
}

fn parse_line(sort_spec: &SortSpec, line: &str) -> SortValues {
    let mut parts = line.trim().split('|').map(str::trim);
    let first = parts.next().unwrap();
    let (uid, subject) = first.split_once(' ').unwrap_or((first, ""));
    let envelope = Envelope {
        subject: Some(subject.into()),
        message_id: parts.next().map(|id| format!("<{id}>").into_bytes()),
        ..Envelope::default()
    };
    let references: String =
        parts.next().unwrap_or_default().split_whitespace().map(|id| format!("<{id}> ")).collect();
    sort_spec.sort_values(&view(uid.parse().unwrap()), Some(&envelope), references.as_bytes())
}

fn threads(sort_spec: &SortSpec, messages: &str) -> String {
    let lines = messages.lines().filter(|line| !line.trim().is_empty());
    match sort_spec.sort(lines.map(|line| parse_line(sort_spec, line)).collect()) {
        SortOutput::Threads(forest) => {
            forest.roots.iter().map(|root| format_thread(&forest, *root)).collect()
        }
        SortOutput::Sorted(uids) => panic!("{uids:?}"),
    }
}

fn format_thread(forest: &Forest, at: u32) -> String {
    format!("({})", inner(forest, at))
}

fn inner(forest: &Forest, at: u32) -> String {
    let node = &forest.nodes[at as usize];
    let own = node.uid.map_or_else(String::new, |uid| uid.to_string());
    match node.children.as_slice() {
        [] => own,
        [only] => format!("{own} {}", inner(forest, *only)),
        several => {
            let below: String = several.iter().map(|child| format_thread(forest, *child)).collect();
            if own.is_empty() { below } else { format!("{own} {below}") }
        }
    }
}

#[test]
fn replies_are_children_of_their_parent() {
    let messages = "
        1 Plan | a
        2 Re: Plan | b | a
        3 Re: Plan | c | a b
        4 Re: Plan | d | a
        5 Other | e
    ";
    assert_eq!(threads(&SortSpec::ByReferences, messages), "(1 (2 3)(4))(5)");
    assert_eq!(threads(&SortSpec::BySubject, messages), "(1 (2)(3)(4))(5)");
}

#[test]
fn a_missing_root_still_groups_its_replies() {
    let messages = "
        1 Re: Plan | b | a
        2 Re: Plan | c | a
        3 Re: Talk | e | d
    ";
    assert_eq!(threads(&SortSpec::ByReferences, messages), "((1)(2))(3)");
}

#[test]
fn a_missing_intermediate_message_is_skipped() {
    assert_eq!(
        threads(&SortSpec::ByReferences, "1 Plan | a\n2 Re: Plan | c | a b\n3 Re: Plan | d | a b"),
        "(1 (2)(3))"
    );
}

#[test]
fn conversations_without_references_are_joined_by_their_subject() {
    let of = |messages| threads(&SortSpec::ByReferences, messages);
    assert_eq!(of("1 Plan | a\n2 Re: Plan | b"), "(1 2)");
    assert_eq!(of("1 Re: Plan | b\n2 Plan | a"), "(2 1)");
    assert_eq!(of("1 Plan | a\n2 Plan | b\n3 Plan | c"), "((1)(2)(3))");
    assert_eq!(of("1 Re: | a\n2 Re: | b"), "(1)(2)");
    assert_eq!(of("1 Re: Plan | b | x\n2 Re: Plan | c | x\n3 Plan | a"), "((1)(2)(3))");
}

#[test]
fn messages_with_the_same_id_stay_distinct() {
    assert_eq!(threads(&SortSpec::ByReferences, "1 Plan | a\n2 Talk | a\n3 Re: Plan | b | a"), "(1 3)(2)");
}

#[test]
fn references_that_would_form_a_loop_are_ignored() {
    assert_eq!(threads(&SortSpec::ByReferences, "1 A | a | a\n2 B | b | c\n3 C | c | b"), "(1)(3 2)");
}

#[test]
fn the_old_link_to_a_parent_is_broken_even_if_the_new_one_would_close_a_loop() {
    assert_eq!(threads(&SortSpec::ByReferences, "1 A | a | x c\n2 B | x\n3 C | c | a"), "(2)(3 1)");
}

#[test]
fn a_thread_can_be_a_hundred_thousand_replies_deep() {
    let sort_spec = SortSpec::ByReferences;
    let line = |uid: u32| format!("{uid} Re: x | {uid} | {}", uid + 1);
    for order in [false, true] {
        let mut values: Vec<SortValues> =
            (1..=100_000).map(|uid| parse_line(&sort_spec, &line(uid))).collect();
        if order {
            values.reverse();
        }
        let SortOutput::Threads(forest) = sort_spec.sort(values) else { panic!("no threads") };
        let messages = forest.nodes.iter().filter(|node| node.uid.is_some()).count();
        assert_eq!(messages, 100_000);
    }
}

#[test]
fn messages_are_sorted_by_one_key_after_the_other() {
    let from = |name: &str| Envelope { from: addresses(name.as_bytes(), 9), ..Envelope::default() };
    let key = |by, reverse| SortKey { by, reverse };
    let sorted = |keys: &[SortKey]| {
        let sort_spec = SortSpec::Sorted(keys.to_vec());
        let envelopes = [from("Zoe <b@x>"), from("\"\" <A@x>"), from("b@x"), Envelope::default()];
        let place = |(uid, envelope)| sort_spec.sort_values(&view(uid), Some(envelope), b"");
        match sort_spec.sort((1..).zip(&envelopes).map(place).collect()) {
            SortOutput::Sorted(uids) => uids.into_iter().map(Uid::get).collect::<Vec<_>>(),
            SortOutput::Threads(forest) => panic!("{forest:?}"),
        }
    };
    assert_eq!(sorted(&[key(SortField::From, false)]), [4, 2, 1, 3]);
    assert_eq!(sorted(&[key(SortField::From, true), key(SortField::Arrival, true)]), [3, 1, 2, 4]);
    assert_eq!(sorted(&[key(SortField::DisplayFrom, false)]), [4, 2, 3, 1]);
    assert_eq!(sorted(&[key(SortField::Size, false)]), [4, 3, 2, 1]);
    assert_eq!(sorted(&[key(SortField::Date, true)]), [4, 3, 2, 1]);
    assert_eq!(sorted(&[key(SortField::Cc, true)]), [1, 2, 3, 4]);
}

proptest! {
    #[test]
    fn every_message_appears_exactly_once(
        said in proptest::collection::vec((0..6u8, 0..4u8, proptest::collection::vec(0..9u8, 0..4)), 0..12),
    ) {
        let subjects = ["A", "Re: A", "B", "Re: B", "", "Re:"];
        let lines: String = (1..).zip(&said).map(|(uid, (subject, id, references))| {
            let references: String = references.iter().map(|id| format!("{id} ")).collect();
            format!("{uid} {} | {id} | {references}\n", subjects[usize::from(*subject)])
        }).collect();
        for sort_spec in [SortSpec::BySubject, SortSpec::ByReferences] {
            let written = threads(&sort_spec, &lines);
            let mut shown: Vec<usize> =
                written.split(|sign: char| !sign.is_ascii_digit()).filter_map(|uid| uid.parse().ok()).collect();
            shown.sort_unstable();
            prop_assert_eq!(shown, (1..=said.len()).collect::<Vec<_>>(), "{}", written);
        }
    }
}
