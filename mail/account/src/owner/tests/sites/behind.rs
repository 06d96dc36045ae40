//! The cost of catching up a site that is further behind than the journal reaches.
//!
//! To measure it for a large account, run:
//!
//! ```text
//! ROOST_SITES_MESSAGES=100000 cargo test --release -p account --lib far_behind -- --nocapture
//! ```

use std::time::{Duration, Instant};

use super::*;

/// Time and network traffic for one state comparison and merge.
struct Costs {
    /// How long an owner was blocked: copying the sender's state, copying the receiver's, and merging.
    blocked: [Duration; 3],
    computed: Duration,
    questions: usize,
    octets: usize,
}

#[expect(clippy::disallowed_methods, reason = "the test reports elapsed time")]
fn timed<T>(time: &mut Duration, act: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let done = act();
    *time += began.elapsed();
    done
}

fn encoded(octets: &mut usize, message: &impl serde::Serialize) {
    *octets += encode_state(message).unwrap().len();
}

fn bring_up_to_date(from: &mut SimSite, to: &mut SimSite) -> Costs {
    let mut costs = Costs { blocked: Default::default(), computed: Duration::ZERO, questions: 0, octets: 0 };
    let ours = timed(&mut costs.blocked[0], || from.state());
    let theirs = timed(&mut costs.blocked[1], || to.state());
    let theirs = timed(&mut costs.computed, || StateSummary::of(&theirs));
    let mut comparison = timed(&mut costs.computed, || RangeComparison::new(ours));
    while let Some(query) = timed(&mut costs.computed, || comparison.next_query()) {
        let answer = timed(&mut costs.computed, || theirs.answer(&query)).unwrap();
        encoded(&mut costs.octets, &query);
        encoded(&mut costs.octets, &answer);
        timed(&mut costs.computed, || comparison.handle_reply(&answer)).unwrap();
        costs.questions += 1;
    }
    let parts = timed(&mut costs.computed, || Box::new(comparison.into_parts()));
    encoded(&mut costs.octets, &parts);
    let joined = timed(&mut costs.blocked[2], || to.call(SyncRequest::Merge(parts)));
    fill(from, to, joined);
    costs
}

#[test]
fn a_site_that_is_far_behind_receives_only_the_differences() {
    let messages = std::env::var("ROOST_SITES_MESSAGES").ok().and_then(|text| text.parse().ok());
    let messages = messages.unwrap_or(2000_u32);
    let mut pair = Pair::new(Volume::Private);
    pair.agree();
    for first in (1..=messages).step_by(SPOOL_MAX) {
        let last = messages.min(first + SPOOL_MAX as u32 - 1);
        let texts: Vec<_> = (first..=last).map(|number| format!("m{number}")).collect();
        let texts: Vec<_> = texts.iter().map(String::as_str).collect();
        let sent = pair.a.world.append("INBOX", &texts);
        pair.a.run(sent);
    }
    pair.sync();
    pair.link(false);
    let inbox = id_of(pair.a.owner(), "INBOX");
    let part = messages / 10;
    for (at, site) in [(1, &mut pair.a), (6, &mut pair.b)] {
        add_flag(site, "INBOX", at * part, "\\Seen");
        add_flag(site, "INBOX", (at + 1) * part, "later");
        for gone in [at + 2, at + 3] {
            let which = Expunge::Exactly(uids(&[gone * part]));
            site.run(Change::Expunge { mailbox: inbox.into(), which });
        }
        let sent = site.world.append("INBOX", &["new"]);
        site.run(sent);
    }
    pair.link(true);
    let Pair { a, b, .. } = &mut pair;
    let Costs { blocked, computed, questions, octets } = bring_up_to_date(a, b);
    println!(
        "{messages} messages, 10 differences: {questions} questions, {octets} octets, {computed:?} to compare; the accounts \
         stood still for {blocked:?}"
    );
    assert!(questions <= 4 && octets < 100_000, "{questions} questions, {octets} octets");
    assert_eq!(pair.agree().texts("INBOX").len(), messages as usize - 2);
}

#[test]
fn bodies_that_arrive_late_are_packed_into_normal_mdbox_files() {
    let mut pair = Pair::new(Volume::Private);
    pair.b.world.kind = StoreKind::Mdbox;
    let sent = pair.a.world.append("INBOX", &["one", "two", "three"]);
    pair.a.run(sent);
    let parts = compared(pair.a.state(), &mut pair.b);
    let joined = pair.b.call(SyncRequest::Merge(parts));
    assert_eq!(fill(&mut pair.a, &mut pair.b, joined), 3);
    let lie_together = |pair: &Pair| {
        let entries = pair.b.world.fs.read_dir(std::path::Path::new("/mail/ada/mdbox/storage")).unwrap();
        let names: Vec<_> = entries.iter().map(|entry| entry.name.to_string_lossy()).collect();
        assert!(!names.is_empty() && names.iter().all(|name| name.starts_with("m.")), "{names:?}");
    };
    lie_together(&pair);
    // Neither later changes nor the next owner move the bodies out of those files.
    let sent = pair.a.world.append("INBOX", &["four"]);
    pair.a.run(sent);
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    lie_together(&pair);
    pair.b.owner = None;
    assert_eq!(pair.agree().texts("INBOX").len(), 4);
    lie_together(&pair);
}

/// R-JR4: without a limit, the journal would grow forever for a site that never returns.
#[test]
fn the_journal_is_kept_two_weeks_for_an_unreachable_site() {
    for (days, kept) in [(1, true), (16, false)] {
        let mut pair = Pair::new(Volume::Private);
        pair.agree();
        let seen = pair.b.seen();
        pair.link(false);
        for day in 0..=days {
            let sent = pair.a.world.deliver(&format!("day {day}"), day);
            pair.a.run(sent);
            pair.a.run(Maintenance::Flush);
            pair.a.world.later(86_400);
            let now = Duration::from_micros(pair.a.world.now.unix_us);
            pair.a.world.sim.set_now(std::time::SystemTime::UNIX_EPOCH + now);
        }
        pair.a.owner = None;
        let site = pair.b.world.site;
        let reply = pair.a.call(SyncRequest::Backlog {
            site,
            seen,
            reported: None,
            had: None,
            in_flight: SentPositions::default(),
        });
        let SyncReply::Backlog(missing) = reply else { panic!("bad reply") };
        assert_eq!(matches!(missing, PeerBacklog::Records(_)), kept, "after {days} days: {missing:?}");
        pair.b.world.now = pair.a.world.now;
        pair.link(true);
        assert_eq!(pair.agree().texts("INBOX").len(), days as usize + 1);
    }
}
