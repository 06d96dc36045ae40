//! Replies name the new UIDs at the site that is not the mailbox's home, too (R-U2, RFC 4315 §3).

use std::process::Command;
use std::time::{Duration, Instant};

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, CliOutput, Node, eventually};
use crate::fixtures::old_server::{Session, between, has_tool};
use crate::fixtures::pair::{Pair, pair, prepared_pair, start_sites};

/// A site waits this long for the home.
const UID_WAIT: Duration = Duration::from_secs(1);
const MBSYNC: &str = "/usr/bin/mbsync";

/// Runs `attempt` on a new mailbox whose home is site a. It is repeated only if a busy machine may have made the
/// home too slow.
fn in_new_mailbox(sites: &Pair, attempt: impl Fn(&str) -> Result<(), String>) {
    let mut errors = Vec::new();
    while errors.len() < 5 {
        let name = format!("Box{}", sites.a.roost(&["mailbox", "list", ADA]).ok().lines().count());
        sites.a.roost(&["mailbox", "create", ADA, &name]).ok();
        eventually("site b has the mailbox", || {
            sites.b.roost(&["mailbox", "list", ADA]).ok().contains(&name).then_some(())
        });

        let started = Instant::now();
        let Err(error) = attempt(&name) else { return };
        assert!(started.elapsed() >= UID_WAIT, "{error}");
        errors.push(error);
    }
    panic!("{errors:?}");
}

fn literal(subject: &str) -> String {
    let message = format!("Subject: {subject}\r\n\r\n");
    format!("{{{}+}}\r\n{message}", message.len())
}

#[test]
fn append_copy_move_and_replace_report_their_uids_in_order() {
    let sites = pair([("", ""); 2]);
    in_new_mailbox(&sites, |name| {
        let mut client = Session::login(&Endpoint::Unix(sites.b.path("run/imap")));
        let selected = client.request(&format!("SELECT {name}"));
        let validity = between(&selected, "[UIDVALIDITY ", "]");
        for (command, code, uids) in [
            (format!("APPEND {name} {}", ["x", "y", "z"].map(literal).join(" ")), "APPENDUID", "1:3"),
            (format!("UID COPY 1,3 {name}"), "COPYUID", "1,3 4:5"),
            (format!("UID MOVE 2 {name}"), "COPYUID", "2 6"),
            (format!("UID MOVE 4:6 {name}"), "COPYUID", "4:6 7:9"),
            (format!("UID REPLACE 1 {name} {}", literal("w")), "APPENDUID", "10"),
        ] {
            let reply = client.request(&command);
            if !reply.contains(&format!("[{code} {validity} {uids}]")) {
                return Err(format!("{command}: {reply}"));
            }
        }

        let fetched = client.request("UID FETCH 7:10 BODY.PEEK[]");
        let subjects: String = fetched.lines().filter_map(|line| line.strip_prefix("Subject: ")).collect();
        assert_eq!(subjects, "xzyw");
        Ok(())
    });
}

#[test]
fn the_move_command_counts_messages_that_wait_for_their_uids() {
    let sites = pair([("", ""); 2]);
    in_new_mailbox(&sites, |name| {
        sites.a.save(ADA, "INBOX", "Subject: x\r\n\r\n");
        eventually("site b has the message", || (sites.b.inbox_count(ADA) == 1).then_some(()));
        sites.b.roost(&["replication", "pause", "a"]).ok();
        assert_eq!(
            sites.b.roost(&["move", "--json", ADA, name, "mailbox", "INBOX", "all"]).json()["moved"],
            1
        );
        Ok(())
    });
}

#[test]
fn mbsync_uploads_cleanly_at_either_site() {
    if !has_tool(MBSYNC) {
        return;
    }
    let mut sites = prepared_pair([("", ""); 2]);
    let addresses = [&sites.a, &sites.b].map(|site| {
        let address = testkit::reserve_port();
        site.edit_config("unix:run/imap", &address.to_string());
        address
    });
    start_sites([&mut sites.a, &mut sites.b]);

    for (site, address) in [&sites.a, &sites.b].into_iter().zip(addresses) {
        in_new_mailbox(&sites, |name| upload_with_mbsync(site, address.port(), name));
    }
}

fn upload_with_mbsync(site: &Node, port: u16, mailbox: &str) -> Result<(), String> {
    for number in 1..=3 {
        site.write(
            &format!("near/{mailbox}/cur/{number}.local:2,S"),
            &format!("Subject: {number}\n\ntext\n"),
        );
    }
    let config = format!(
        "IMAPStore far\nHost 127.0.0.1\nPort {port}\nUser {ADA}\nPass secret\nSSLType None\nAuthMechs LOGIN\n\n\
         MaildirStore near\nPath {}/\n\nChannel one\nFar :far:{mailbox}\nNear :near:{mailbox}\nCreate Near\nSyncState *\n",
        site.path("near").display()
    );
    site.write("mbsyncrc", &config);

    // The second run would upload again what the first could not match to a UID.
    for _ in 0..2 {
        let output = CliOutput::from(
            Command::new(MBSYNC).arg("-c").arg(site.path("mbsyncrc")).arg("one").output().unwrap(),
        );
        if output.code != 0 {
            return Err(output.stderr);
        }
    }
    assert_eq!(site.count_in(mailbox), 3);
    Ok(())
}
