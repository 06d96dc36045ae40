//! Records and states that no correct site would send. They are applied as far as possible, and nothing
//! panics (R-OP1).

use proptest::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::sites::{Site, account, real_apply, shown, validity_of};
use crate::op::{Append, EntryHeader, MailboxClaim, MailboxPath};
use crate::state::ranges::{RangeComparison, StateSummary};
use crate::state::{AccountState, Applied, PartialState};
use crate::{
    ContentId, DeliveryKey, Dot, EntryId, Flag, MailboxId, MessageId, ModSeq, Op, Record, ReplicaId, SiteId,
    Stamp, SystemFlag, Uid, VersionVector,
};

fn dot() -> impl Strategy<Value = Dot> {
    (0..3_u8, 0..3_u32, 1..9_u64).prop_map(|(site, incarnation, seq)| {
        Dot::new(ReplicaId::new(SiteId::new(site).unwrap(), incarnation), seq).unwrap()
    })
}

fn dots() -> impl Strategy<Value = Vec<Dot>> {
    prop::collection::vec(dot(), 0..4)
}

fn mailbox() -> impl Strategy<Value = MailboxId> {
    (0..4_u8).prop_map(|n| match n {
        0 => MailboxId::derive(account(), None, "INBOX", 0),
        n => MailboxId::from_bytes([n; 16]),
    })
}

fn entry() -> impl Strategy<Value = EntryId> {
    (0..3_u8).prop_map(|n| EntryId::from_bytes([n; 16]))
}

fn path() -> impl Strategy<Value = MailboxPath> {
    let level = prop_oneof![
        "[aA]",
        "\\PC{0,3}",
        Just("..".into()),
        Just("a/b".into()),
        Just("iNBOX".into()),
        Just("x".repeat(199))
    ];
    (prop::option::of(mailbox()), level).prop_map(|(parent, level)| MailboxPath { parent, level })
}

fn claim() -> impl Strategy<Value = MailboxClaim> {
    (mailbox(), path(), prop::option::of(path()), dots(), dots(), 0..3_u8).prop_map(
        |(mailbox, path, left, observed, seen_deletes, slot)| MailboxClaim {
            mailbox,
            path,
            left,
            observed,
            seen_deletes,
            uid_validity: validity_of(slot),
            special_use: None,
        },
    )
}

fn append() -> impl Strategy<Value = Append> {
    (entry(), mailbox(), any::<u8>(), prop::option::of(0..2_u64)).prop_map(|(entry, mailbox, text, key)| {
        let header = EntryHeader {
            message: MessageId::from_bytes([text; 16]),
            content: ContentId::of(&[text % 2]),
            size: u64::MAX,
            wire_size: u64::from(text),
            internal_date: i64::MIN,
            save_date: i64::MAX,
            base: "".into(),
            delivery: key.map(DeliveryKey),
            uidl: None,
        };
        Append { entry, mailbox, header, flags: vec![Flag::System(SystemFlag::Seen)], uid: None }
    })
}

fn version() -> impl Strategy<Value = VersionVector> {
    dots().prop_map(|dots| {
        let mut version = VersionVector::default();
        dots.into_iter().for_each(|dot| _ = version.advance(dot, 0));
        version
    })
}

fn op() -> impl Strategy<Value = Op> {
    let uid = (0..3_u8, 1..=u32::MAX).prop_map(|(slot, uid)| (validity_of(slot), Uid::new(uid).unwrap()));
    prop_oneof![
        append().prop_map(Op::Append),
        (entry(), append()).prop_map(|(source, append)| Op::Copy { source, append }),
        (entry(), dots(), mailbox(), prop::option::of(uid.clone()))
            .prop_map(|(entry, observed, to, uid)| Op::Move { entry, observed, to, uid }),
        prop::collection::vec((entry(), dots()), 0..3).prop_map(|entries| Op::Expunge { entries }),
        prop::collection::vec(entry(), 0..3).prop_map(|entries| Op::Flags {
            entries,
            set: vec![Flag::System(SystemFlag::Draft)],
            clear: vec![Flag::System(SystemFlag::Draft)],
        }),
        prop::collection::vec((entry(), dot(), uid), 0..3).prop_map(|uids| Op::AssignUid { uids }),
        (mailbox(), prop::collection::vec((entry(), dot()), 0..3), any::<u32>())
            .prop_map(|(mailbox, tags, exposed_next)| Op::UidLate { mailbox, tags, exposed_next }),
        claim().prop_map(Op::MailboxCreate),
        claim().prop_map(Op::MailboxRename),
        claim().prop_map(Op::MailboxUndelete),
        (mailbox(), dots(), version(), path()).prop_map(|(mailbox, observed, context, gone)| {
            Op::MailboxDelete { mailbox, observed, context, gone }
        }),
        (mailbox(), dots()).prop_map(|(mailbox, observed)| Op::Acl {
            mailbox,
            identifier: "-".to_owned(),
            rights: Some("zz%".to_owned()),
            observed
        }),
        any::<u64>().prop_map(|stamp| Op::ScriptDelete {
            name: String::new(),
            observed: Some(Stamp::from_u64(stamp))
        }),
    ]
}

proptest! {
    #[test]
    fn no_record_makes_the_state_panic(ops in prop::collection::vec((op(), dot(), any::<u64>()), 0..40)) {
        let mut state = AccountState::new(account(), SiteId::new(0).unwrap());
        let mut done = 0;
        for (op, dot, stamp) in ops {
            let dot = state.version().next_dot(dot.rid()).unwrap();
            let record = Record { dot, stamp: Stamp::from_u64(stamp), modseq: ModSeq(0), op, kept: None };
            done += u64::from(matches!(real_apply(&mut state, &record), Applied::Done(_)));
            let seen = shown(&state);
            let names: std::collections::BTreeSet<_> = seen.mailboxes.iter().map(|m| m.name.clone()).collect();
            prop_assert_eq!(names.len(), seen.mailboxes.len(), "two mailboxes have one name");
            for (entry, (placement, _, _)) in &seen.entries {
                let reachable = seen.mailboxes.iter().any(|m| m.id == placement.mailbox && m.selectable);
                prop_assert!(reachable, "{} is in a mailbox that is not shown", entry);
            }
        }
        prop_assert_eq!(state.version().iter().map(|(_, head)| head.seq).sum::<u64>(), done);
        let version = state.version().clone();
        let before = (shown(&state), state.digest());
        state.forget_removed(&version);
        prop_assert_eq!((shown(&state), state.digest()), before);
        let stored = bincode::serialize(&state).unwrap();
        let read: AccountState = bincode::deserialize(&stored).unwrap();
        prop_assert_eq!(read.digest(), state.digest());
    }
}

/// Serializes a message, overwrites some of its octets, and deserializes it again.
fn garbled<T: Serialize + DeserializeOwned>(sent: &T, harm: &[(usize, u8)]) -> Option<T> {
    let mut octets = bincode::serialize(sent).unwrap();
    for (at, octet) in harm {
        let length = octets.len();
        octets[at % length] = *octet;
    }
    bincode::deserialize(&octets).ok()
}

/// Runs a comparison in which message number `harmed` is corrupted, and returns the parts sent. If there are
/// fewer messages, the parts themselves are corrupted.
fn compared(
    from: &AccountState,
    to: &AccountState,
    harm: &[(usize, u8)],
    harmed: usize,
) -> Option<PartialState> {
    let theirs = StateSummary::of(to);
    let mut comparison = RangeComparison::new(from.clone());
    let mut messages = 0;
    while let Some(mut query) = comparison.next_query() {
        if messages == harmed {
            query = garbled(&query, harm)?;
        }
        let mut answer = theirs.answer(&query).ok()?;
        if messages + 1 == harmed {
            answer = garbled(&answer, harm)?;
        }
        comparison.handle_reply(&answer).ok()?;
        messages += 2;
    }
    let parts = comparison.into_parts();
    if messages <= harmed { garbled(&parts, harm) } else { Some(parts) }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn no_corrupt_peer_state_makes_a_merge_panic(
        harm in prop::collection::vec((any::<usize>(), any::<u8>()), 1..4),
        harmed in 0..4_usize,
    ) {
        let (mut here, mut there) = (Site::new(0, real_apply), Site::new(1, real_apply));
        let inbox = here.create_inbox();
        here.append(inbox, "ours");
        here.send_all(&mut there);
        let folder = there.create(None, "Folder");
        let [kept, moved, gone] = ["kept", "moved", "gone"].map(|text| there.append(inbox, text));
        there.store(kept, "\\Seen later", "\\Flagged");
        there.assign_uid(kept, 9);
        there.copy(kept, folder);
        there.move_to(moved, folder);
        there.expunge(gone);
        let whole = garbled(&there.state, &harm).map(PartialState::from);
        let parts = compared(&there.state, &here.state, &harm, harmed);
        for theirs in [whole, parts].into_iter().flatten() {
            here.state.removals_by(&theirs);
            let _ = here.state.merge(&theirs, &here.state.version().clone(), &mut |_, header| header.base.clone());
            shown(&here.state);
            here.state.digest();
            let version = here.state.version().clone();
            here.state.forget_removed(&version);
        }
    }
}

#[test]
fn an_out_of_order_record_changes_nothing() {
    let mut site = Site::new(0, real_apply);
    let inbox = site.create_inbox();
    let mut late = site.clone();
    site.append(inbox, "one");
    site.append(inbox, "two");
    let before = late.state.digest();
    assert_eq!(late.receive(&site.journal[2]), Applied::Gap);
    assert_eq!(late.receive(&site.journal[0]), Applied::Known);
    assert_eq!(late.state.digest(), before);
    assert!(matches!(late.receive(&site.journal[1]), Applied::Done(_)));
    assert!(matches!(late.receive(&site.journal[2]), Applied::Done(_)));
    assert_eq!(late.state.digest(), site.state.digest());
}
