//! A client with a cache that goes from site to site and asks each only for what it lacks (`replication.md` §2.1).

use std::collections::BTreeMap;

use bincode::Options;
use model::{EntryId, Keyword, MailboxId, ModSeq, Stamp, SystemFlags, UidValidity};

use super::sites::three::Trio;
use super::sites::{Pair, Place, edited, flagged, ship, take_state};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Expunge, FlagEdit, Reply, Request};
use crate::owner::replica::modseq_map::OldModSeqMap;
use crate::owner::state::AccountImage;
use crate::snapshot::{MailboxView, MessageView};

/// It knows QRESYNC (RFC 7162 §3.2.5).
#[derive(Default)]
pub(super) struct Roamer {
    mailboxes: BTreeMap<MailboxId, Known>,
    /// Messages that it was told of when it looked last.
    told: usize,
}

struct Known {
    uid_validity: UidValidity,
    highest_modseq: ModSeq,
    messages: BTreeMap<u32, Message>,
}

type Message = (EntryId, SystemFlags, Vec<Keyword>);

fn as_known(message: MessageView) -> (u32, Message) {
    let keywords = message.keywords.as_deref().unwrap_or_default().to_vec();
    (message.uid.get(), (message.entry, message.flags, keywords))
}

impl Roamer {
    /// Brings all that it knows up to what this site shows: then it is just that.
    pub(super) fn look(&mut self, place: &mut Place) {
        self.told = 0;
        let selectable = place.owner().snapshot();
        let ids: Vec<_> =
            selectable.mailboxes.values().filter_map(|entry| Some(entry.view.as_ref()?.id)).collect();
        self.mailboxes.retain(|id, _| ids.contains(id));
        for id in ids {
            self.select(place, id);
        }
    }

    fn select(&mut self, place: &mut Place, id: MailboxId) {
        let view = |place: &mut Place| {
            let snapshot = place.owner().snapshot();
            std::sync::Arc::clone(snapshot.by_id(id).unwrap().1.view.as_ref().unwrap())
        };
        let mut shown = view(place);
        let known = self.mailboxes.remove(&id).filter(|known| known.uid_validity == shown.uid_validity);
        let mut messages = BTreeMap::new();
        if let Some(known) = known {
            let told = known.highest_modseq;
            let mut since = Some(told);
            if Stamp::from_u64(told.0).site() != place.world.site {
                let translate = Request::Translate { mailbox: id, told, opens: true };
                let Reply::Translated { known_to } = place.done(translate) else { panic!("not translated") };
                since = known_to;
                shown = view(place);
            }
            // What a client says is followed only so far ahead of the time.
            let ahead_ms = Stamp::from_u64(told.0).unix_ms().saturating_sub(place.world.now.unix_ms());
            assert!(shown.highest_modseq >= told || ahead_ms > 0, "HIGHESTMODSEQ falls");
            messages = known.messages;
            self.resynchronise(&mut messages, &shown, since);
        } else {
            self.resynchronise(&mut messages, &shown, None);
        }
        let really: BTreeMap<_, _> = shown.iter().map(as_known).collect();
        assert_eq!(messages, really, "a client that went to site {} (I6)", place.world.site);
        let (uid_validity, highest_modseq) = (shown.uid_validity, shown.highest_modseq);
        self.mailboxes.insert(id, Known { uid_validity, highest_modseq, messages });
    }

    fn resynchronise(
        &mut self,
        messages: &mut BTreeMap<u32, Message>,
        shown: &MailboxView,
        since: Option<ModSeq>,
    ) {
        match since.and_then(|since| shown.vanished_since(since)) {
            Some(vanished) => {
                let gone = vanished.into_iter().filter(|uid| shown.by_uid(*uid).is_none());
                gone.for_each(|uid| _ = messages.remove(&uid.get()));
            }
            None => messages.retain(|number, _| shown.by_uid(uid(*number)).is_some()),
        }
        let since = since.unwrap_or_default();
        let changed: Vec<_> = shown.iter().filter(|message| message.modseq > since).map(as_known).collect();
        self.told += changed.len();
        messages.extend(changed);
    }
}

/// Both sites have an INBOX of so many messages, and have told each other so.
fn pair_with(messages: u64) -> Pair {
    let mut pair = Pair::new(Volume::Shared);
    for number in 0..messages {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.done(sent);
    }
    pair.agree();
    pair
}

#[test]
fn a_client_that_changes_sites_is_told_what_changed_and_little_else() {
    let mut pair = pair_with(40);
    let mut client = Roamer::default();
    client.look(&mut pair.a);
    client.look(&mut pair.b);
    for round in 1..6 {
        flagged(&mut pair.a, "INBOX", round, "\\Seen");
        flagged(&mut pair.b, "INBOX", round + 10, "\\Flagged");
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[round + 20])) });
        pair.agree();
        client.look(&mut pair.a);
        assert!(client.told <= 4, "round {round}: {} messages", client.told);
        client.look(&mut pair.b);
        assert!(client.told <= 2, "round {round}: {} messages", client.told);
    }
}

#[test]
fn what_a_site_knows_of_the_other_survives_its_restart() {
    let mut pair = pair_with(40);
    let mut client = Roamer::default();
    client.look(&mut pair.a);
    client.look(&mut pair.b);
    pair.agree();
    client.look(&mut pair.a);
    pair.agree();
    let now = pair.b.world.now;
    pair.b.owner.take().unwrap().close(now);
    client.look(&mut pair.b);
    assert!(client.told <= 2, "{} messages", client.told);
}

/// The client knows a change of which site b has not heard.
#[test]
fn a_client_that_knows_more_than_a_site_is_told_everything_there() {
    let mut pair = pair_with(10);
    let mut client = Roamer::default();
    client.look(&mut pair.b);
    pair.agree();
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3])) });
    client.look(&mut pair.a);
    client.look(&mut pair.b);
    assert_eq!(client.told, 10);
    pair.agree();
    client.look(&mut pair.a);
    client.look(&mut pair.b);
}

#[test]
fn what_a_client_was_told_elsewhere_is_not_told_again_after_a_crash() {
    let mut pair = pair_with(1);
    let mut client = Roamer::default();
    client.look(&mut pair.b);
    flagged(&mut pair.b, "INBOX", 1, "\\Seen");
    pair.agree();
    client.look(&mut pair.a);
    client.look(&mut pair.b);
    let told =
        pair.b.owner().snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap().highest_modseq;
    pair.b.owner = None;
    let after =
        pair.b.owner().snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap().highest_modseq;
    assert_eq!(told, after);
}

#[test]
fn an_absurd_mod_sequence_does_not_move_the_clock() {
    let mut pair = pair_with(1);
    let inbox = id_of(pair.a.owner(), "INBOX");
    let before = pair.a.owner().image.state.clock().last();
    for told in [u64::MAX >> 1, (1 << 53) - 15, before.get() + (1 << 30) + 1] {
        let translate = Request::Translate { mailbox: inbox, told: ModSeq(told), opens: true };
        assert_eq!(pair.a.done(translate), Reply::Translated { known_to: None });
        assert_eq!(pair.a.owner().image.state.clock().last(), before);
    }
    ship(&mut pair.a, &mut pair.b, usize::MAX);
}

/// All have an INBOX of so many messages, and have told each other so.
fn trio_with(messages: u64) -> Trio {
    let mut trio = Trio::new(Volume::Shared);
    for number in 0..messages {
        let sent = trio.places[0].world.deliver(&format!("m{number}"), number);
        trio.places[0].done(sent);
    }
    trio.agree();
    trio
}

#[test]
fn a_client_that_goes_round_three_sites_is_told_what_is_new_and_nothing_else() {
    let mut trio = trio_with(40);
    let mut client = Roamer::default();
    for place in 0..3 {
        client.look(&mut trio.places[place]);
        trio.agree();
    }
    for round in 1..8 {
        // Of each site one change; it was at the last one when they were made.
        for (place, flag) in trio.places.iter_mut().zip(["\\Seen", "\\Flagged"]) {
            flagged(place, "INBOX", round, flag);
        }
        let last = &mut trio.places[2];
        let inbox = id_of(last.owner(), "INBOX");
        last.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[round + 20])) });
        trio.agree();
        let told = [0, 1, 2].map(|place| {
            client.look(&mut trio.places[place]);
            trio.agree();
            client.told
        });
        assert_eq!(told, [1, 0, 0], "round {round}");
    }
}

/// Each site has something that the others did not know of when they did theirs, and what comes last is hidden by what came before.
#[test]
fn a_client_is_told_what_changed_nothing_where_it_came() {
    let mut trio = trio_with(3);
    let mut client = Roamer::default();
    flagged(&mut trio.places[1], "INBOX", 2, "\\Flagged");
    trio.ship(1, 0, usize::MAX);
    edited(&mut trio.places[0], "INBOX", 2, FlagEdit::Remove, "\\Flagged");
    client.look(&mut trio.places[0]);
    // Later than that, and without knowing of it.
    trio.places[2].world.later(1);
    flagged(&mut trio.places[2], "INBOX", 2, "\\Flagged");
    trio.ship(2, 1, usize::MAX);
    trio.ship(0, 1, usize::MAX);
    client.look(&mut trio.places[1]);
    assert_eq!(client.told, 1);
}

/// One site deleted it, and had not heard that the other had renamed it: there it lives, with all that was in it.
#[test]
fn a_client_is_told_of_messages_that_were_deleted_where_it_comes_from_and_not_where_it_goes() {
    let mut pair = pair_with(0);
    pair.b.done(Request::Create { name: name("p"), special_use: None });
    let sent = pair.b.world.append("p", &["old", "older"]);
    pair.b.done(sent);
    pair.agree();
    let mut client = Roamer::default();
    client.look(&mut pair.a);
    let sent = pair.b.world.append("p", &["new"]);
    pair.b.done(sent);
    pair.b.done(Request::Rename { from: name("p"), to: name("q") });
    pair.a.done(Request::Delete { name: name("p") });
    // Of the two that comes first which keeps the mailbox there.
    ship(&mut pair.b, &mut pair.a, 1);
    client.look(&mut pair.a);
    ship(&mut pair.a, &mut pair.b, usize::MAX);
    client.look(&mut pair.b);
}

/// It says what it knew of one other site, and what had come since was not told as it is now.
#[test]
fn a_checkpoint_of_the_release_before_is_read_and_clients_are_told_everything_once() {
    let mut pair = pair_with(3);
    let mut client = Roamer::default();
    client.look(&mut pair.b);
    pair.agree();
    let (b, shown) = (pair.b.world.site, pair.b.owner().snapshot().shown.clone().unwrap());
    let image = &pair.a.owner().image;
    let mut checkpoint = image.encode().unwrap();
    let options = bincode::DefaultOptions::new;
    let now = options().serialize(&image.roaming).unwrap();
    let nothing = options().serialize(&image.roaming.to_old_format()).unwrap();
    let lost = options().serialize(&image.building.awaited.lost).unwrap();
    let deleted = options().serialize(&image.deleted).unwrap();
    let expunged = options().serialize(&image.expunged).unwrap();
    let newer = now.len() + nothing.len() + lost.len() + deleted.len() + expunged.len();
    checkpoint.truncate(checkpoint.len() - newer);
    let all = ModSeq(u64::MAX);
    let former: OldModSeqMap = (Some((b, shown)), vec![(ModSeq(0), all)], all, ModSeq(0));
    checkpoint.extend(options().serialize(&former).unwrap());
    pair.a.owner().image = AccountImage::decode(&checkpoint).unwrap();
    client.look(&mut pair.a);
    assert_eq!(client.told, 3);
    for place in [true, false, true] {
        pair.agree();
        client.look(if place { &mut pair.b } else { &mut pair.a });
    }
    assert_eq!(client.told, 0);
}

/// What it was told there after the backup was gone before it came back, and only a whole state came.
#[test]
fn a_client_of_a_site_that_was_put_back_to_a_backup_keeps_nothing_that_is_gone() {
    let mut pair = pair_with(2);
    pair.a.owner = None;
    let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.keeper.last());
    let sent = pair.b.world.deliver("gone soon", 7);
    pair.b.done(sent);
    pair.agree();
    let mut client = Roamer::default();
    client.look(&mut pair.a);
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.done(Request::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3])) });
    pair.a.owner = None;
    pair.a.world.sim.restore(&disk);
    pair.a.world.keeper.put_back(witness);
    pair.a.world.later(60);
    take_state(&mut pair.b, &mut pair.a);
    client.look(&mut pair.a);
    client.look(&mut pair.b);
}
