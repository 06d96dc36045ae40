//! What it costs to bring a site up to date that no journal reaches any more.
//!
//! `ROOST_SITES_MESSAGES=100000 cargo test --release -p account --lib far_behind -- --nocapture` says it for large accounts.

use std::time::{Duration, Instant};

use super::*;

/// Two owners compare an account, and one merges what comes; with each step's time, and what went over the line.
struct Costs {
    /// Neither account could do anything else meanwhile.
    stood_still: [Duration; 3],
    computed: Duration,
    questions: usize,
    octets: usize,
}

#[expect(clippy::disallowed_methods, reason = "it says how long things take")]
fn timed<T>(time: &mut Duration, act: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = act();
    *time += began.elapsed();
    done
}

fn encoded(octets: &mut usize, message: &impl serde::Serialize) {
    *octets += encode_state(message).unwrap().len();
}

fn bring_up_to_date(from: &mut Place, to: &mut Place) -> Costs {
    let mut costs =
        Costs { stood_still: Default::default(), computed: Duration::ZERO, questions: 0, octets: 0 };
    let ours = timed(&mut costs.stood_still[0], || from.state());
    let theirs = timed(&mut costs.stood_still[1], || to.state());
    let theirs = timed(&mut costs.computed, || StateSummary::of(&theirs));
    let mut comparison = timed(&mut costs.computed, || RangeComparison::new(ours));
    while let Some(question) = timed(&mut costs.computed, || comparison.next_query()) {
        let answer = timed(&mut costs.computed, || theirs.answer(&question)).unwrap();
        encoded(&mut costs.octets, &question);
        encoded(&mut costs.octets, &answer);
        timed(&mut costs.computed, || comparison.handle_reply(&answer)).unwrap();
        costs.questions += 1;
    }
    let parts = timed(&mut costs.computed, || Box::new(comparison.into_parts()));
    encoded(&mut costs.octets, &parts);
    let joined = timed(&mut costs.stood_still[2], || to.told(SyncRequest::Merge(parts)));
    fill(from, to, joined);
    costs
}

#[test]
fn of_an_account_that_is_far_behind_only_what_differs_travels() {
    let messages = std::env::var("ROOST_SITES_MESSAGES").ok().and_then(|text| text.parse().ok());
    let messages = messages.unwrap_or(2000_u32);
    let mut pair = Pair::new(Volume::Private);
    pair.agree();
    for first in (1..=messages).step_by(AT_ONCE) {
        let last = messages.min(first + AT_ONCE as u32 - 1);
        let texts: Vec<_> = (first..=last).map(|number| format!("m{number}")).collect();
        let texts: Vec<_> = texts.iter().map(String::as_str).collect();
        let sent = pair.a.world.append("INBOX", &texts);
        pair.a.done(sent);
    }
    pair.meet();
    pair.link(false);
    let inbox = id_of(pair.a.owner(), "INBOX");
    let part = messages / 10;
    for (at, place) in [(1, &mut pair.a), (6, &mut pair.b)] {
        flagged(place, "INBOX", at * part, "\\Seen");
        flagged(place, "INBOX", (at + 1) * part, "later");
        for gone in [at + 2, at + 3] {
            let which = Expunge::Exactly(uids(&[gone * part]));
            place.done(Request::Expunge { mailbox: inbox.into(), which });
        }
        let sent = place.world.append("INBOX", &["new"]);
        place.done(sent);
    }
    pair.link(true);
    let Pair { a, b, .. } = &mut pair;
    let Costs { stood_still, computed, questions, octets } = bring_up_to_date(a, b);
    println!(
        "{messages} messages, 10 differences: {questions} questions, {octets} octets, {computed:?} to compare; the accounts \
         stood still for {stood_still:?}"
    );
    assert!(questions <= 4 && octets < 100_000, "{questions} questions, {octets} octets");
    assert_eq!(pair.agree().texts("INBOX").len(), messages as usize - 2);
}

#[test]
fn messages_whose_bytes_come_after_them_lie_together_like_any_others() {
    let mut pair = Pair::new(Volume::Private);
    pair.b.world.kind = StoreKind::Mdbox;
    let sent = pair.a.world.append("INBOX", &["one", "two", "three"]);
    pair.a.done(sent);
    let parts = compared(pair.a.state(), &mut pair.b);
    let joined = pair.b.told(SyncRequest::Merge(parts));
    assert_eq!(fill(&mut pair.a, &mut pair.b, joined), 3);
    let lie_together = |pair: &Pair| {
        let entries = pair.b.world.fs.read_dir(std::path::Path::new("/mail/ada/mdbox/storage")).unwrap();
        let names: Vec<_> = entries.iter().map(|entry| entry.name.to_string_lossy()).collect();
        assert!(!names.is_empty() && names.iter().all(|name| name.starts_with("m.")), "{names:?}");
    };
    lie_together(&pair);
    // What comes next takes nothing out of there again, nor does the next owner.
    let sent = pair.a.world.append("INBOX", &["four"]);
    pair.a.done(sent);
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    lie_together(&pair);
    pair.b.owner = None;
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    lie_together(&pair);
}

/// R-JR4: else an account grows for a site that is gone.
#[test]
fn a_journal_is_kept_two_weeks_for_a_site_that_is_away() {
    for (days, kept) in [(1, true), (16, false)] {
        let mut pair = Pair::new(Volume::Private);
        pair.agree();
        let seen = pair.b.seen();
        pair.link(false);
        for day in 0..=days {
            let sent = pair.a.world.deliver(&format!("day {day}"), day);
            pair.a.done(sent);
            pair.a.done(Request::Settle);
            pair.a.world.later(86_400);
            let now = Duration::from_micros(pair.a.world.now.unix_us);
            pair.a.world.sim.set_now(std::time::SystemTime::UNIX_EPOCH + now);
        }
        pair.a.owner = None;
        let site = pair.b.world.site;
        let told = pair.a.told(SyncRequest::Missing {
            site,
            seen,
            told: None,
            had: None,
            under_way: SentPositions::default(),
        });
        let SyncReply::Missing(missing) = told else { panic!("not told") };
        assert_eq!(matches!(missing, PeerBacklog::Records(_)), kept, "after {days} days: {missing:?}");
        pair.b.world.now = pair.a.world.now;
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX").len(), days as usize + 1);
    }
}
