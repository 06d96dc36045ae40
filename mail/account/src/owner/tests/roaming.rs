//! A caching client that moves between sites and resynchronizes incrementally at each one.

use std::collections::BTreeMap;

use model::{EntryId, Keyword, MailboxId, ModSeq, Stamp, SystemFlags, UidValidity};

use super::sites::three::Trio;
use super::sites::{Pair, SimSite, add_flag, edit_flag, send, send_state};
use super::world::*;
use crate::api::fencing::Volume;
use crate::api::{Change, Expunge, FlagEdit, Reply, Request};
use crate::snapshot::{MailboxView, MessageView};

/// A client that uses QRESYNC (RFC 7162 §3.2.5).
#[derive(Default)]
pub(super) struct Roamer {
    mailboxes: BTreeMap<MailboxId, RoamerMailbox>,
    /// Number of messages reported as changed in the last resynchronization.
    reported: usize,
}

struct RoamerMailbox {
    uid_validity: UidValidity,
    highest_modseq: ModSeq,
    messages: BTreeMap<u32, Message>,
}

type Message = (EntryId, SystemFlags, Vec<Keyword>);

fn cache_entry(message: MessageView) -> (u32, Message) {
    let keywords = message.keywords.as_deref().unwrap_or_default().to_vec();
    (message.uid.get(), (message.entry, message.flags, keywords))
}

impl Roamer {
    /// Resynchronizes every mailbox and asserts that the cache then matches the site.
    pub(super) fn sync(&mut self, site: &mut SimSite) {
        self.reported = 0;
        let selectable = site.owner().snapshot();
        let ids: Vec<_> =
            selectable.mailboxes.values().filter_map(|entry| Some(entry.view.as_ref()?.id)).collect();
        self.mailboxes.retain(|id, _| ids.contains(id));
        for id in ids {
            self.select(site, id);
        }
    }

    fn select(&mut self, site: &mut SimSite, id: MailboxId) {
        let view = |site: &mut SimSite| {
            let snapshot = site.owner().snapshot();
            std::sync::Arc::clone(snapshot.by_id(id).unwrap().1.view.as_ref().unwrap())
        };
        let mut shown = view(site);
        let known = self.mailboxes.remove(&id).filter(|known| known.uid_validity == shown.uid_validity);
        let mut messages = BTreeMap::new();
        if let Some(known) = known {
            let reported = known.highest_modseq;
            let mut since = Some(reported);
            if Stamp::from_u64(reported.0).site() != site.world.site {
                let translate = Request::Translate { mailbox: id, reported, opens: true };
                let Reply::Translated { known_to } = site.run(translate) else { panic!("not translated") };
                since = known_to;
                shown = view(site);
            }
            // A site follows a client's modseq only up to a limit ahead of its own clock.
            let ahead_ms = Stamp::from_u64(reported.0).unix_ms().saturating_sub(site.world.now.unix_ms());
            assert!(shown.highest_modseq >= reported || ahead_ms > 0, "HIGHESTMODSEQ falls");
            messages = known.messages;
            self.resynchronise(&mut messages, &shown, since);
        } else {
            self.resynchronise(&mut messages, &shown, None);
        }
        let really: BTreeMap<_, _> = shown.iter().map(cache_entry).collect();
        assert_eq!(messages, really, "a client that went to site {} (I6)", site.world.site);
        let (uid_validity, highest_modseq) = (shown.uid_validity, shown.highest_modseq);
        self.mailboxes.insert(id, RoamerMailbox { uid_validity, highest_modseq, messages });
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
        let changed: Vec<_> =
            shown.iter().filter(|message| message.modseq > since).map(cache_entry).collect();
        self.reported += changed.len();
        messages.extend(changed);
    }
}

/// Returns two synced sites with `messages` messages in INBOX.
fn pair_with(messages: u64) -> Pair {
    let mut pair = Pair::new(Volume::Shared);
    for number in 0..messages {
        let sent = pair.a.world.deliver(&format!("m{number}"), number);
        pair.a.run(sent);
    }
    pair.agree();
    pair
}

#[test]
fn a_client_that_changes_sites_receives_little_more_than_the_changes() {
    let mut pair = pair_with(40);
    let mut client = Roamer::default();
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
    for round in 1..6 {
        add_flag(&mut pair.a, "INBOX", round, "\\Seen");
        add_flag(&mut pair.b, "INBOX", round + 10, "\\Flagged");
        let inbox = id_of(pair.b.owner(), "INBOX");
        pair.b.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[round + 20])) });
        pair.agree();
        client.sync(&mut pair.a);
        assert!(client.reported <= 4, "round {round}: {} messages", client.reported);
        client.sync(&mut pair.b);
        assert!(client.reported <= 2, "round {round}: {} messages", client.reported);
    }
}

#[test]
fn the_modseq_map_survives_a_restart() {
    let mut pair = pair_with(40);
    let mut client = Roamer::default();
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
    pair.agree();
    client.sync(&mut pair.a);
    pair.agree();
    let now = pair.b.world.now;
    pair.b.owner.take().unwrap().close(now);
    client.sync(&mut pair.b);
    assert!(client.reported <= 2, "{} messages", client.reported);
}

/// The client has seen a change that site b has not received.
#[test]
fn a_client_that_is_ahead_of_a_site_gets_a_full_resync() {
    let mut pair = pair_with(10);
    let mut client = Roamer::default();
    client.sync(&mut pair.b);
    pair.agree();
    let inbox = id_of(pair.a.owner(), "INBOX");
    pair.a.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3])) });
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
    assert_eq!(client.reported, 10);
    pair.agree();
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
}

#[test]
fn highestmodseq_reported_to_a_roaming_client_survives_a_crash() {
    let mut pair = pair_with(1);
    let mut client = Roamer::default();
    client.sync(&mut pair.b);
    add_flag(&mut pair.b, "INBOX", 1, "\\Seen");
    pair.agree();
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
    let reported =
        pair.b.owner().snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap().highest_modseq;
    pair.b.owner = None;
    let after =
        pair.b.owner().snapshot().by_name(&name("INBOX")).unwrap().view.clone().unwrap().highest_modseq;
    assert_eq!(reported, after);
}

#[test]
fn an_absurd_mod_sequence_does_not_move_the_clock() {
    let mut pair = pair_with(1);
    let inbox = id_of(pair.a.owner(), "INBOX");
    let before = pair.a.owner().image.state.clock().last();
    for told in [u64::MAX >> 1, (1 << 53) - 15, before.get() + (1 << 30) + 1] {
        let translate = Request::Translate { mailbox: inbox, reported: ModSeq(told), opens: true };
        assert_eq!(pair.a.run(translate), Reply::Translated { known_to: None });
        assert_eq!(pair.a.owner().image.state.clock().last(), before);
    }
    send(&mut pair.a, &mut pair.b, usize::MAX);
}

/// Returns three synced sites with `messages` messages in INBOX.
fn trio_with(messages: u64) -> Trio {
    let mut trio = Trio::new(Volume::Shared);
    for number in 0..messages {
        let sent = trio.sites[0].world.deliver(&format!("m{number}"), number);
        trio.sites[0].run(sent);
    }
    trio.agree();
    trio
}

#[test]
fn a_client_that_cycles_through_three_sites_receives_only_new_changes() {
    let mut trio = trio_with(40);
    let mut client = Roamer::default();
    for place in 0..3 {
        client.sync(&mut trio.sites[place]);
        trio.agree();
    }
    for round in 1..8 {
        // Each site makes one change while the client is at the last site.
        for (place, flag) in trio.sites.iter_mut().zip(["\\Seen", "\\Flagged"]) {
            add_flag(place, "INBOX", round, flag);
        }
        let last = &mut trio.sites[2];
        let inbox = id_of(last.owner(), "INBOX");
        last.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[round + 20])) });
        trio.agree();
        let told = [0, 1, 2].map(|place| {
            client.sync(&mut trio.sites[place]);
            trio.agree();
            client.reported
        });
        assert_eq!(told, [1, 0, 0], "round {round}");
    }
}

/// The sites make concurrent changes. The change that arrives last is overridden by an earlier arrival, so it
/// has no visible effect there.
#[test]
fn a_client_is_corrected_when_a_change_that_it_saw_loses_a_conflict() {
    let mut trio = trio_with(3);
    let mut client = Roamer::default();
    add_flag(&mut trio.sites[1], "INBOX", 2, "\\Flagged");
    trio.send(1, 0, usize::MAX);
    edit_flag(&mut trio.sites[0], "INBOX", 2, FlagEdit::Remove, "\\Flagged");
    client.sync(&mut trio.sites[0]);
    // This change is concurrent with the removal and has a later timestamp.
    trio.sites[2].world.later(1);
    add_flag(&mut trio.sites[2], "INBOX", 2, "\\Flagged");
    trio.send(2, 1, usize::MAX);
    trio.send(0, 1, usize::MAX);
    client.sync(&mut trio.sites[1]);
    assert_eq!(client.reported, 1);
}

/// One site deletes a mailbox while the other renames it. At the renaming site, the mailbox survives with all
/// its messages.
#[test]
fn a_client_receives_messages_deleted_at_its_old_site_but_kept_at_the_new_one() {
    let mut pair = pair_with(0);
    pair.b.run(Change::Create { name: name("p"), special_use: None });
    let sent = pair.b.world.append("p", &["old", "older"]);
    pair.b.run(sent);
    pair.agree();
    let mut client = Roamer::default();
    client.sync(&mut pair.a);
    let sent = pair.b.world.append("p", &["new"]);
    pair.b.run(sent);
    pair.b.run(Change::Rename { from: name("p"), to: name("q") });
    pair.a.run(Change::Delete { name: name("p") });
    // Send only the first of the two changes, the append, which keeps the mailbox alive at site a.
    send(&mut pair.b, &mut pair.a, 1);
    client.sync(&mut pair.a);
    send(&mut pair.a, &mut pair.b, usize::MAX);
    client.sync(&mut pair.b);
}

/// The client saw a message that arrived after the backup and was later expunged. The restored site receives
/// only a full state, so it never sees the expunge.
#[test]
fn a_client_of_a_site_restored_from_backup_keeps_no_expunged_message() {
    let mut pair = pair_with(2);
    pair.a.owner = None;
    let (disk, witness) = (pair.a.world.sim.snapshot(), pair.a.world.witness.last());
    let sent = pair.b.world.deliver("gone soon", 7);
    pair.b.run(sent);
    pair.agree();
    let mut client = Roamer::default();
    client.sync(&mut pair.a);
    let inbox = id_of(pair.b.owner(), "INBOX");
    pair.b.run(Change::Expunge { mailbox: inbox.into(), which: Expunge::Exactly(uids(&[3])) });
    pair.a.owner = None;
    pair.a.world.sim.restore(&disk);
    pair.a.world.witness.restore(witness);
    pair.a.world.later(60);
    send_state(&mut pair.b, &mut pair.a);
    client.sync(&mut pair.a);
    client.sync(&mut pair.b);
}
