//! Object storage in a real S3 server.

use std::path::Path;
use std::time::Duration;

use testkit::databases::DatabaseProcess;
use testkit::storage::{P256, RequestCounter, bucket_keys, encryption_keys};

use super::*;
use crate::fixtures::node::{GRACE, eventually};
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

/// Longer than a purge waits, and within the clock skew that S3 tolerates.
const PAST_GRACE: Duration = Duration::from_secs(600);
/// Where the server keeps the site's claim.
const CLAIM: &str = "data/mail/test/a/claim";

fn start(keys: &str) -> Option<(Node, DatabaseProcess, RequestCounter)> {
    let server = DatabaseProcess::minio(false)?;
    let counter = RequestCounter::start(server.port, Duration::ZERO);
    let node = Node::prepare().with_mail(&(bucket_keys(counter.address) + keys)).started();
    eventually("the claim is taken", || Path::new(&server.path(CLAIM)).exists().then_some(()));
    Some((node, server, counter))
}

fn object_count(node: &Node, server: &DatabaseProcess) -> usize {
    shell(node, &format!("find {} -name xl.meta ! -path '*/claim/*'", server.path("data/mail")))
        .lines()
        .count()
}

fn back_up(node: &mut Node) {
    node.stop();
    shell(node, "mkdir backup && cp -a mail state backup");
    node.start_again();
}

fn restore(node: &mut Node) {
    node.stop();
    shell(node, "rm -r mail state && mv backup/* .");
    node.start_again();
    node.roost(&["objects", "claim", "--yes"]).ok();
}

#[test]
fn a_message_costs_one_put_and_one_get_and_an_outage_loses_nothing() {
    let Some((mut node, mut server, counter)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    let mut client = Session::login(&imap(&node));
    counter.take();
    fill(&imap(&node));
    for command in ["LIST \"\" *", "SELECT INBOX", "FETCH 1:* (FLAGS RFC822.SIZE INTERNALDATE)"] {
        client.request(command);
    }
    assert_eq!(counter.take(), [3, 0]);
    client.request("FETCH 1:* BODY.PEEK[]");
    assert_eq!(counter.take(), [0, 2]);
    assert_eq!(shell(&node, "grep -rl marmalade mail/example.org || true"), "");
    let before = view(&imap(&node));
    server.stop();
    assert!(node.deliver_to(ADA, "later").starts_with('4'));
    assert!(client.try_request("FETCH 1 BODY.PEEK[]").unwrap_err().contains("UNAVAILABLE"));
    assert_ne!(node.roost(&["verify", ADA, "--repair"]).code, 0);
    node.roost(&["account", "delete", ADA, "--yes", "--now"]).fails(75);
    node.restart_with("cache = \"0\"", "cache = \"100M\"");
    server.start();
    eventually("the server is back", || (node.roost(&["verify", ADA]).code == 0).then_some(()));
    assert_eq!(view(&imap(&node)), before);
    counter.take();
    assert!(node.deliver_to(ADA, "later").starts_with("250"));
    assert_eq!((view(&imap(&node))[0].1, counter.take()), (3, [1, 0]));
    // A cached copy must not hide the loss of an object.
    shell(
        &node,
        &format!("rm -r $(ls -dt {}/*/*/* | grep -v /claim/ | head -1)", server.path("data/mail/test")),
    );
    assert_eq!(node.roost(&["verify", ADA, "--json"]).stdout.matches("\"missing\"").count(), 1);
    node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert_eq!(object_count(&node, &server), 0);
}

#[test]
fn mail_moves_to_the_bucket_and_back() {
    // With a hold, the message that has just been expunged would get an object too.
    let Some((mut node, server, _proxy)) =
        start("format = \"mdbox\"\nalternative = \"objects\"\nhold = \"0s\"")
    else {
        return;
    };
    fill(&imap(&node));
    let (before, keys) = (view(&imap(&node)), encryption_keys(&node.path("site"), P256));
    configure(&mut node, &keys);
    for (command, option, objects) in [
        ("altmove", "--before=1d", 0),
        ("altmove", "--before=2099-01-01", 3),
        ("altmove", "--reverse", 0),
        ("convert", "--to=objects", 3),
        ("convert", "--to=maildir", 0),
    ] {
        node.roost(&[command, ADA, option]).ok();
        assert_eq!((object_count(&node, &server), &view(&imap(&node))), (objects, &before), "{option}");
        assert_eq!(shell(&node, "find mail/example.org -size +300k").is_empty(), objects > 0, "{option}");
    }
    assert_no_clear_text(&node);
}

#[test]
fn a_volume_from_before_a_conversion_uses_and_keeps_the_new_objects() {
    let Some((mut node, server, _proxy)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    fill(&imap(&node));
    let before = view(&imap(&node));
    back_up(&mut node);
    // As in a snapshot, which skips no UIDs.
    shell(&node, "rm backup/mail/.roost/seal backup/state/raft/seal");

    let keys = encryption_keys(&node.path("site"), P256);
    configure(&mut node, &keys);
    node.roost(&["convert", ADA, "--to=objects"]).ok();
    restore(&mut node);

    let Some(clock) = crate::fixtures::clock::FakeWallClock::attach(&mut node) else { return };
    clock.set_ahead(PAST_GRACE);
    node.roost(&["purge", ADA]).ok();
    assert_eq!(object_count(&node, &server), 3);
    assert_eq!(view(&imap(&node)), before);
    node.roost(&["verify", ADA]).ok();

    node.roost(&["convert", ADA, "--to=mdbox"]).ok();
    assert_eq!((object_count(&node, &server), view(&imap(&node))), (0, before));
}

#[test]
fn the_object_of_a_later_copy_is_kept_while_the_original_is_missing() {
    // With a hold, the message that has just been expunged would get an object too.
    let Some((mut node, server, _proxy)) =
        start("format = \"objects\"\nobjects.cache = \"0\"\nhold = \"0s\"")
    else {
        return;
    };
    node.save(ADA, "INBOX", "Subject: only\r\n\r\n");
    back_up(&mut node);

    let mut client = Session::login(&imap(&node));
    for command in ["SELECT INBOX", "COPY 1 INBOX", "STORE 1 FLAGS \\Deleted", "CLOSE", "LOGOUT"] {
        client.request(command);
    }
    node.roost(&["convert", ADA, "--to=mdbox"]).ok();
    node.roost(&["convert", ADA, "--to=objects"]).ok();
    restore(&mut node);

    let Some(clock) = crate::fixtures::clock::FakeWallClock::attach(&mut node) else { return };
    clock.set_ahead(PAST_GRACE);
    node.roost(&["purge", ADA]).ok();
    assert_eq!(object_count(&node, &server), 1);
}

fn stores_and_deletes(node: &mut Node, server: &DatabaseProcess, keys: &str) {
    configure(node, &format!("format = \"objects\"\n{keys}"));
    assert!(node.deliver_to(ADA, "one").starts_with("250"), "{}", node.log());
    assert_eq!(object_count(node, server), 1);

    node.roost(&["convert", ADA, "--to=mdbox"]).ok();
    assert_eq!(object_count(node, server), 0);
}

#[test]
fn a_service_may_lack_bulk_deletion() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let proxy =
        RequestCounter::refusing(server.port, Duration::ZERO, |request| request.starts_with(b"POST /"));
    stores_and_deletes(&mut Node::start(), &server, &bucket_keys(proxy.address));
}

#[test]
fn a_service_may_require_a_signed_checksum() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let proxy = RequestCounter::refusing(server.port, Duration::ZERO, |request| {
        request.starts_with(b"PUT /") && !String::from_utf8_lossy(request).contains("content-md5;")
    });
    stores_and_deletes(&mut Node::start(), &server, &bucket_keys(proxy.address));
}

#[test]
fn a_service_may_have_a_self_signed_certificate() {
    let Some(mut server) = DatabaseProcess::minio(false) else { return };
    server
        .run("ln -s $PWD/a-1.pem .minio/certs/public.crt && ln -s $PWD/a-1.key .minio/certs/private.key", "");
    server.renew_certificate("$SELF_SIGNED -subj /CN=s3 -addext subjectAltName=IP:127.0.0.1");

    let keys = bucket_keys(([127, 0, 0, 1], server.port).into()).replace("http:", "https:");
    stores_and_deletes(
        &mut Node::start(),
        &server,
        &format!("{keys}objects.ca = {:?}", server.path("a-1.pem")),
    );
}

#[test]
fn a_restored_site_takes_in_the_objects_that_arrived_after_its_backup() {
    let Some((mut node, _server, _proxy)) = start("format = \"objects\"") else { return };
    node.deliver_to(ADA, "earlier");
    back_up(&mut node);
    node.deliver_to(ADA, "later");
    configure(&mut node, "compression = \"zstd\"");
    node.roost(&["convert", ADA, "--to=objects"]).ok();
    restore(&mut node);

    node.roost(&["account", "restored", "--all"]).ok();
    node.roost(&["verify", ADA]).ok();
    assert_eq!(node.inbox_subjects(ADA), ["earlier", "later"]);
}

#[test]
fn a_site_that_was_reset_gives_no_object_of_a_deleted_user_to_the_next_one() {
    let Some(server) = DatabaseProcess::minio(false) else { return };
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""), ("", "")]);
    a.add_mail_keys(&(bucket_keys(([127, 0, 0, 1], server.port).into()) + "format = \"objects\""));
    start_sites([&mut a, &mut b]);
    a.deliver_to(ADA, "old");
    eventually("it is replicated", || (b.inbox_count(ADA) == 1).then_some(()));

    a.kill();
    shell(&a, "rm -r mail state");
    b.wait_for_peers(false);
    b.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert!(b.deliver_to(ADA, "new").starts_with("250"));
    a.start_again();
    eventually("the sync succeeds", || {
        (b.roost(&["dsync", "sync", "-A", "--with", "a"]).code == 0).then_some(())
    });
    eventually("the refill is over", || (!a.path("mail/.roost/refilling").exists()).then_some(()));

    a.stop();
    a.start_again();
    assert_eq!([&a, &b].map(|site| site.inbox_subjects(ADA)), [["new"], ["new"]]);
    a.roost(&["objects", "claim", "--yes"]).ok();
    assert_eq!(object_count(&a, &server), 1);
}

#[test]
fn a_test_copy_of_a_site_deletes_no_object() {
    let Some((mut live, server, proxy)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    live.deliver_to(ADA, "earlier");
    back_up(&mut live);
    live.deliver_to(ADA, "later");

    let copy = Node::prepare().with_mail(&(bucket_keys(proxy.address) + "format = \"objects\""));
    shell(&copy, &format!("cp -a {}/* .", live.path("backup").display()));
    let copy = copy.started();
    eventually("the verdict says so", || {
        copy.roost(&["check"]).stdout.contains("another copy").then_some(())
    });
    copy.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();

    assert_eq!(object_count(&live, &server), 2);
    assert_eq!(live.inbox_subjects(ADA), ["earlier", "later"]);
    live.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert_eq!(object_count(&live, &server), 0);
}

#[test]
fn a_copy_of_hard_links_writes_nothing_to_the_bucket_until_it_is_claimed() {
    let Some((mut live, server, proxy)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    live.deliver_to(ADA, "earlier");
    live.stop();
    let bucket = || shell(&live, &format!("find {} -printf '%p %T@\\n' | sort", server.path("data/mail")));
    let before = bucket();

    let copy = Node::prepare()
        .with_mail(&(bucket_keys(proxy.address) + "format = \"objects\"\nobjects.cache = \"0\""));
    shell(
        &copy,
        &format!("cp -al {} . && cp -a {} .", live.path("mail").display(), live.path("state").display()),
    );
    let copy = copy.started();
    for user in [ADA, GRACE] {
        assert!(copy.deliver_to(user, "later").starts_with("250"));
    }
    assert_eq!(copy.inbox_subjects(ADA), ["earlier", "later"]);
    copy.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert!(copy.roost(&["check"]).stdout.contains("roost site claim --yes"));
    assert_eq!(bucket(), before);

    copy.claim();
    assert_eq!(shell(&copy, "find mail/.roost/unsent-objects -type f"), "");
    assert_eq!(object_count(&copy, &server), 1);
    copy.roost(&["verify", GRACE]).ok();
}

#[test]
fn the_objects_of_a_kept_account_outlast_the_next_account_of_its_name() {
    let Some((mut node, server, _proxy)) = start(&format!("format = \"objects\"\n{}", undelete::KEEP)) else {
        return;
    };
    let Some(clock) = crate::fixtures::clock::FakeWallClock::attach(&mut node) else { return };
    deletion::deliver(&node, ADA, "former");
    undelete::delete(&node, ADA);
    assert_eq!(
        shell(&node, "grep -rl 'Subject: former' mail || true"),
        "",
        "nothing is copied to the volume"
    );

    deletion::deliver(&node, ADA, "next");
    node.roost(&["expunge", ADA, "mailbox", "INBOX", "all"]).ok();
    clock.set_ahead(PAST_GRACE);
    node.roost(&["purge", ADA]).ok();

    undelete::undelete(&node, ADA);
    assert_eq!(node.inbox_subjects(ADA), ["former"]);
    assert_eq!(object_count(&node, &server), 1);

    undelete::delete(&node, ADA);
    node.roost(&["account", "delete", ADA, "--yes", "--now"]).ok();
    assert_eq!(object_count(&node, &server), 0);
}

#[test]
fn objects_without_a_claim_are_deleted_only_after_an_operator_has_taken_it() {
    let Some((mut live, server, proxy)) = start("format = \"objects\"\nobjects.cache = \"0\"") else {
        return;
    };
    live.deliver_to(ADA, "earlier");
    back_up(&mut live);
    live.deliver_to(ADA, "later");
    live.stop();
    // Release 0.3.0 makes no claim, and no seal.
    shell(
        &live,
        &format!(
            "rm -r {} mail/.roost/bucket backup/mail/.roost/bucket backup/mail/.roost/seal",
            server.path(CLAIM)
        ),
    );

    let copy = Node::prepare().with_mail(&(bucket_keys(proxy.address) + "format = \"objects\""));
    shell(&copy, &format!("cp -a {}/* .", live.path("backup").display()));
    let mut copy = copy.started();
    let Some(clock) = crate::fixtures::clock::FakeWallClock::attach(&mut copy) else { return };
    clock.set_ahead(PAST_GRACE);
    let purge = copy.roost(&["purge", ADA]);
    assert!(purge.code != 0 && purge.stderr.contains("roost site claim --yes"), "{purge:?}");
    eventually("the verdict says so", || copy.roost(&["check"]).stdout.contains("no claim").then_some(()));
    copy.roost(&["account", "delete", ADA, "--yes"]).ok();
    copy.stop();

    live.start_again();
    assert_eq!(live.inbox_subjects(ADA), ["earlier", "later"]);
    live.roost(&["verify", ADA]).ok();
    live.roost(&["objects", "claim", "--yes"]).ok();
    live.roost(&["convert", ADA, "--to=mdbox"]).ok();
    eventually("the objects are gone", || (object_count(&live, &server) == 0).then_some(()));
}

#[test]
fn a_new_site_gets_the_claim_although_its_bucket_was_down_at_its_start() {
    let Some(mut server) = DatabaseProcess::minio(false) else { return };
    server.stop();
    let keys = bucket_keys(([127, 0, 0, 1], server.port).into()) + "format = \"objects\"";
    let node = Node::prepare().with_mail(&keys).started();
    eventually("the attempt fails", || node.log().contains("cannot renew the claim").then_some(()));

    server.start();
    eventually("mail is accepted", || node.deliver_to(ADA, "first").starts_with("250").then_some(()));
    node.roost(&["convert", ADA, "--to=mdbox"]).ok();
    assert_eq!(object_count(&node, &server), 0);
}
