//! Thread ids after a restore at a site with another `mail.reply_markers_from`.

use testkit::client::jmap::Jmap;

use super::{Calls, Server, text};
use crate::backup::fixture::{TO_DIRECTORY, back_up, lose_site};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};
use crate::fixtures::pair::{addresses, pki, prepared_site, start_sites};

const UNSET: &str = "# no reply_markers_from";
const ALWAYS: &str = "reply_markers_from = 1970-01-01";
const FROM_THE_THIRD: &str = "reply_markers_from = 2026-01-03";

fn reply(subject: &str) -> String {
    format!("References: <p@x>\nSubject: {subject}\n\nx\n")
}

/// Imports a message and two replies, on the first three days of 2026.
fn fill(server: &Server) -> Vec<String> {
    let mut ada = eventually("Ada logs in", || Jmap::login(server.address, ADA, "secret", TIMEOUT).ok());
    let messages =
        ["Message-ID: <p@x>\nSubject: Plan\n\nx\n".to_owned(), reply("AW: Plan"), reply("SV: Plan")];
    messages.iter().zip(1..).map(|(message, day)| ada.import(message, day)).collect()
}

/// The thread of each Email, on which JMAP, FETCH and SEARCH must agree.
#[track_caller]
fn threads(server: &Server, emails: &[String]) -> Vec<String> {
    let mut ada = server.ada();
    let threads: Vec<_> = emails.iter().map(|id| text(&ada.email(id, &["threadId"])["threadId"])).collect();

    let mut imap = server.imap();
    for (thread, number) in threads.iter().zip(1..) {
        let fetched = imap.request(&format!("c FETCH {number} THREADID"), "c OK");
        assert!(fetched.contains(thread), "{thread}: {fetched}");
        let found = imap.request(&format!("d SEARCH {number} THREADID {thread}"), "d OK");
        assert!(found.contains(&format!("* SEARCH {number}\r\n")), "{thread}: {found}");
    }
    threads
}

#[test]
fn restored_mail_keeps_its_thread_ids_under_any_other_day() {
    for keys in
        [[UNSET, ALWAYS, FROM_THE_THIRD], [ALWAYS, UNSET, FROM_THE_THIRD], [FROM_THE_THIRD, ALWAYS, UNSET]]
    {
        let mut server = Server::start_on(Node::prepare().with_mail(keys[0]).with_sections(TO_DIRECTORY));
        let mut emails = fill(&server);
        server.node.roost(&["acl", "set", ADA, "INBOX", &format!("user={GRACE}"), "lr"]).ok();
        let mut before = threads(&server, &emails);

        for (change, day) in keys.windows(2).zip(4..) {
            back_up(&server.node);
            server.node.edit_config(change[0], change[1]);
            lose_site(&mut server.node);
            server.node.roost(&["restore", "-A"]).ok();
            assert_eq!(threads(&server, &emails), before, "{change:?}");

            emails.push(server.ada().import(&reply("AW: Plan"), day));
            before = threads(&server, &emails);
            assert_eq!(before.last(), before.first(), "a later reply joins its thread");
        }

        let session = format!("a LOGIN {GRACE} hopper\r\nb EXAMINE shared/{ADA}/INBOX\r\nc FETCH 2 THREADID");
        let shared = server.node.connect("imap").request(&session, "c OK");
        assert!(shared.contains(&before[1]), "{shared}");
    }
}

#[test]
fn a_peer_site_shows_the_thread_ids_of_the_backup() {
    let mut lost = Server::start_adding(TO_DIRECTORY);
    let emails = fill(&lost);
    let before = threads(&lost, &emails);
    back_up(&lost.node);
    lost.node.stop();

    let pki = pki(&["a", "b"]);
    let addresses = addresses::<2>();
    let [mut a, mut b] = [0, 1]
        .map(|own| Server::prepare(prepared_site(pki.path(), own, &addresses, ("", "")).with_mail(ALWAYS)));
    a.node.add_sections(&format!("[backup]\nto = {:?}", lost.node.path("backup")));
    start_sites([&mut a.node, &mut b.node]);

    a.node.roost(&["restore", "-A"]).ok();
    eventually("site b has the mail", || (b.node.count_in("INBOX") == emails.len()).then_some(()));
    assert_eq!(threads(&b, &emails), before);
}
