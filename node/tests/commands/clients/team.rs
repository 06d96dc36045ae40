//! Finding shared and public mailboxes, and filing mail into them.

use testkit::socket::Endpoint;

use crate::fixtures::node::{ADA, GRACE, Node, eventually};
use crate::fixtures::nodes::{Nodes, user};
use crate::fixtures::old_server::Session;
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};

const ALAN: &str = "alan@example.org";
const HOPPER: &str = "hopper@example.org";
const PLANS: &str = "shared/grace@example.org/Plans";
const OFFICE: &str = "office@public.invalid";
const PUBLIC: &str = "[[acl.namespace]]\nname = \"office\"\nprefix = \"Public\"\n";

/// Ada is in the group `staff`.
fn add_users(node: &Node) {
    let others = [GRACE, ALAN, HOPPER].map(|user| format!("{user}:{{PLAIN}}secret\n")).concat();
    node.set_users(format!("{ADA}:{{PLAIN}}secret::::::acl_groups=sales,staff\n{others}"));
}

fn login(node: &Node, user: &str) -> Session {
    Session::login_as(&Endpoint::Unix(node.path("run/imap")), user)
}

/// The selectable mailboxes that LIST shows, apart from INBOX.
fn listed(client: &mut Session) -> Vec<String> {
    let response = client.request("LIST \"\" *");
    let lines = response.lines().filter(|line| line.starts_with("* LIST") && !line.contains("\\Noselect"));
    let names = lines.map(|line| line.rsplit(' ').next().unwrap().trim_matches('"').to_owned());
    names.filter(|name| name != "INBOX").collect()
}

fn file_into(node: &Node, user: &str, arguments: &str) {
    let script = format!("require [\"fileinto\", \"mailbox\", \"imap4flags\"]; fileinto {arguments};");
    node.roost_with(&["sieve", "put", user, "rules", "--activate"], script.as_bytes()).ok();
}

fn count(client: &mut Session, mailbox: &str) -> u32 {
    crate::fixtures::old_server::number_after(
        &client.request(&format!("STATUS {mailbox} (MESSAGES)")),
        "MESSAGES ",
    )
}

#[test]
fn list_shows_all_shares_and_opens_no_other_account() {
    let mut node = Node::start();
    add_users(&node);
    for (owner, grantee) in [(GRACE, "$staff"), (ALAN, GRACE)] {
        let mut client = login(&node, owner);
        client.request("CREATE Plans");
        client.request(&format!("SETACL Plans {grantee} lr"));
    }
    assert_eq!(listed(&mut login(&node, ADA)), [PLANS]);

    let mut grace = login(&node, GRACE);
    eventually("the subscription", || grace.request("LSUB \"\" *").contains("alan").then_some(()));
    grace.request("UNSUBSCRIBE shared/alan@example.org/Plans");
    assert_eq!(listed(&mut grace), ["Plans", "shared/alan@example.org/Plans"]);

    node.stop();
    node.start_again();
    assert_eq!(listed(&mut login(&node, ADA)), [PLANS]);
    assert_eq!(node.metric("roost_accounts_opened_total", ""), 2.0);

    // Alan's account stays closed while the user whom it names is renamed.
    node.roost(&["account", "rename", GRACE, HOPPER]).ok();
    assert_eq!(listed(&mut login(&node, ADA)), ["shared/hopper@example.org/Plans"]);
    assert_eq!(listed(&mut login(&node, HOPPER)), ["Plans", "shared/alan@example.org/Plans"]);
    assert_eq!(listed(&mut login(&node, GRACE)), [""; 0]);

    login(&node, HOPPER).request("DELETEACL Plans $staff");
    assert!(!login(&node, ADA).request("LIST \"\" *").contains("shared"));
}

#[test]
fn shares_are_listed_and_filled_through_other_nodes() {
    let nodes = Nodes::start(12);
    let owner = |number: usize| nodes.owner(1, &user(number));
    let session =
        |number: usize| Session::login_as(&Endpoint::Unix(nodes.path("a1/run/imap")), &user(number));
    let other = (1..12).find(|other| owner(*other) != owner(0)).expect("twelve accounts, three nodes");
    let plans = format!("shared/{}/Plans", user(other));

    let mut sharer = session(other);
    sharer.request("CREATE Plans");
    sharer.request("SETACL Plans anyone lp");
    let mut guest = session(0);
    eventually("listed", || guest.request("LIST \"\" *").contains(&plans).then_some(()));

    let script = format!("require \"fileinto\"; fileinto \"{plans}\";");
    nodes.roost_with(1, &["sieve", "put", &user(0), "rules", "--activate"], script.as_bytes()).ok();
    let message = format!("Subject: large\n\n{}", "a line of text\n".repeat(20_000));
    nodes.roost_with(1, &["deliver", "-d", &user(0)], message.as_bytes()).ok();
    sharer.request("SELECT Plans");
    assert!(sharer.request("FETCH 1 BODY[]").contains(&message.replace('\n', "\r\n")));
    assert_eq!(count(&mut guest, "INBOX"), 0);
}

#[test]
fn sieve_files_into_a_shared_mailbox_only_with_the_right() {
    let node = Node::prepare();
    add_users(&node);
    let keys = testkit::storage::encryption_keys(&node.path("site"), testkit::storage::P256);
    let node = node.with_mail(&keys).started();
    let mut grace = login(&node, GRACE);
    let mut ada = login(&node, ADA);
    grace.request("CREATE Plans");
    file_into(&node, ADA, &format!(":flags \"\\\\Flagged\" \"{PLANS}\""));

    let mut filed = 0;
    for (round, (rights, is_filed)) in (1..).zip([("\"\"", false), ("lr", false), ("p", true), ("iw", true)])
    {
        grace.request(&format!("SETACL Plans {ADA} {rights}"));
        assert!(node.deliver_to(ADA, &format!("round{round}")).starts_with("250"));
        filed += u32::from(is_filed);
        assert_eq!(
            [count(&mut grace, "Plans"), count(&mut ada, "INBOX")],
            [filed, round - filed],
            "{rights}"
        );
    }
    assert!(node.log().contains("neither the post nor the insert right"));

    // The MTA has missed the reply.
    assert!(node.deliver_to(ADA, "round4").starts_with("250"));
    grace.request("SELECT Plans");
    assert!(grace.request("SEARCH BODY hello").contains("* SEARCH 1 2\r"));
    assert!(grace.request("SEARCH FLAGGED").contains("* SEARCH 2\r"));

    grace.request(&format!("SETACL Plans {ADA} lpk"));
    file_into(&node, ADA, &format!(":create \"{PLANS}/New\""));
    node.deliver_to(ADA, "created");
    assert_eq!(count(&mut grace, "Plans/New"), 1);

    file_into(&node, ADA, "\"shared/nobody@example.org/Plans\"");
    node.deliver_to(ADA, "kept");
    assert_eq!(count(&mut ada, "INBOX"), 3);
}

#[test]
fn notify_sends_the_status_of_a_shared_mailbox_before_its_ok() {
    let node = Node::start();
    add_users(&node);
    let mut grace = login(&node, GRACE);
    grace.request("CREATE Plans");
    grace.request("SETACL Plans $staff lr");

    let mut ada = login(&node, ADA);
    for mailboxes in [format!("mailboxes {PLANS}"), "subtree (shared shared/nobody@example.org)".to_owned()] {
        let response = ada.request(&format!("NOTIFY SET STATUS ({mailboxes} (MessageNew MessageExpunge))"));
        assert_eq!(response.matches(&format!("* STATUS \"{PLANS}\"")).count(), 1, "{response}");
    }
}

#[test]
fn a_shared_inbox_can_have_the_name_of_its_account() {
    let node = Node::prepare();
    add_users(&node);
    let node = node.with_sections("[acl]\nexplicit_inbox = false").started();
    node.deliver_to(GRACE, "first");
    login(&node, GRACE).request(&format!("SETACL INBOX {ADA} lrk"));

    let root = "shared/grace@example.org";
    let mut ada = login(&node, ADA);
    eventually("the subscription", || {
        ada.request("LSUB \"\" *").contains(&format!("\"{root}\"")).then_some(())
    });
    assert_eq!(listed(&mut ada), [root]);
    assert!(ada.request("LIST (SUBSCRIBED) \"\" * RETURN (STATUS (MESSAGES))").contains("MESSAGES 1"));

    // The right to create below INBOX does not extend to the account's top level.
    ada.try_request(&format!("CREATE {root}/Top")).unwrap_err();
    ada.request(&format!("CREATE {root}/INBOX/Below"));
}

#[test]
fn a_public_namespace_is_one_at_both_sites_and_is_no_user() {
    let Pair { mut a, mut b, _pki } = prepared_pair([("", ""); 2]);
    let settings =
        "[acl]\nenabled = false\n[quota]\nmessages = 1\n[[mail.mailbox]]\nname = \"Trash\"\ncreate = true\n";
    for site in [&a, &b] {
        add_users(site);
        site.add_sections(&format!("{settings}{PUBLIC}rights = \"lr\""));
    }
    start_sites([&mut a, &mut b]);

    let mut ada = login(&a, ADA);
    assert!(ada.request("NAMESPACE").contains(r#"NIL (("Public/" "/"))"#));
    assert!(ada.try_request("CREATE Public/News").unwrap_err().contains("NOPERM"));
    a.roost(&["acl", "set", OFFICE, "INBOX", "group=staff", "create", "post"]).ok();
    ada.request("CREATE Public/News");

    file_into(&a, ADA, "\"Public/News\"");
    for subject in ["one", "two"] {
        assert!(a.deliver_to(ADA, subject).starts_with("250"));
    }
    let mut alan = login(&b, ALAN);
    eventually("listed at b", || (listed(&mut alan) == ["Trash", "Public/News"]).then_some(()));
    eventually("filled at b", || (count(&mut alan, "Public/News") == 2).then_some(()));
    assert!(alan.request("MYRIGHTS Public/News").contains(" lr\r"));

    a.roost(&["acl", "set", OFFICE, "News", "-user=alan@example.org", "lookup", "read"]).ok();
    eventually("denied at b", || (listed(&mut alan) == ["Trash"]).then_some(()));

    assert!(a.deliver_to(OFFICE, "direct").starts_with("550"));
    assert!(Session::try_login(&Endpoint::Unix(a.path("run/imap")), OFFICE, "secret").is_err());
}

#[test]
fn a_public_namespace_is_restored_with_its_mail_and_rights() {
    let mut node = Node::start();
    add_users(&node);
    node.write("run/backup/.keep", "");
    node.take_ownership("run/backup");
    node.restart_adding(&format!("[backup]\nto = \"run/backup\"\n{PUBLIC}rights = \"lr\""));

    node.roost(&["acl", "set", OFFICE, "INBOX", "group=staff", "create", "post"]).ok();
    login(&node, ADA).request("CREATE Public/News");
    file_into(&node, ADA, "\"Public/News\"");
    assert!(node.deliver_to(ADA, "one").starts_with("250"));
    node.roost(&["acl", "set", OFFICE, "News", "-user=alan@example.org", "lookup", "read"]).ok();

    let before = listed(&mut login(&node, ADA));
    node.roost(&["backup", "create", "-A"]).ok();
    node.stop();
    for lost in ["mail", "state"] {
        std::fs::remove_dir_all(node.path(lost)).unwrap();
    }
    node.start_again();
    node.roost(&["restore", "-A"]).ok();

    let mut ada = login(&node, ADA);
    assert_eq!(listed(&mut ada), before);
    assert_eq!(count(&mut ada, "Public/News"), 1);
    assert!(login(&node, ALAN).try_request("EXAMINE Public/News").is_err());
}

#[test]
fn list_shows_the_present_subscriptions_while_a_shared_mailbox_is_selected() {
    let node = Node::start();
    add_users(&node);
    node.roost(&["mailbox", "create", GRACE, "Plans"]).ok();
    for mailbox in ["INBOX", "Plans"] {
        node.roost(&["acl", "set", GRACE, mailbox, "authenticated", "lr"]).ok();
    }
    let mut ada = login(&node, ADA);
    ada.request(&format!("SUBSCRIBE shared/{GRACE}/INBOX"));
    ada.request(&format!("SELECT shared/{GRACE}/INBOX"));

    ada.request(&format!("SUBSCRIBE shared/{GRACE}/Plans"));
    ada.request(&format!("UNSUBSCRIBE shared/{GRACE}/INBOX"));
    let listed = ada.request("LIST (SUBSCRIBED) \"\" shared/*");
    assert!(listed.contains("/Plans") && !listed.contains("/INBOX"), "{listed}");

    node.deliver_to(GRACE, "new");
    assert!(ada.request("NOOP").contains("* 1 EXISTS"));
}
