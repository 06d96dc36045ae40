//! Encrypted and compressed stores, beside Dovecot's.

use testkit::storage::{P256, dovecot_encryption, encryption_keys};

use super::*;
use crate::fixtures::node::eventually;
use crate::fixtures::pair::{Pair, prepared_pair, start_sites};
use crate::fixtures::traced::{Traced, is_possible};

fn exchange_with_dovecot(format: &str, compression: &str, key_kind: &str) {
    let mut node = Node::start();
    shell(&node, "chmod 755 .");
    let (keys, settings) =
        (encryption_keys(&node.path("site"), key_kind), dovecot_encryption(&node.path("site"), compression));
    let store = format.replace("maildir", "Maildir");
    let Some(dovecot) = Dovecot::start_with(&format!("{FLAT}{settings}mail_location = {format}:~/{store}\n"))
    else {
        return;
    };
    fill(&dovecot.imap());
    let before = view(&dovecot.imap());
    copy_home(&node, &dovecot);
    let without_key = node.roost(&["mailbox", "list", ADA]);
    assert!(without_key.code != 0 && without_key.stderr.contains("private_keys"), "{without_key:?}");
    configure(&mut node, &format!("compression = \"{compression}\"\n{keys}"));
    assert_eq!(view(&imap(&node)), before);
    fill(&imap(&node));
    node.roost(&["index", "text", ADA]).ok();
    assert_eq!(
        node.roost(&["fetch", ADA, "uid", "subject", "marmalade", "body", "marmalade"])
            .ok()
            .matches("uid")
            .count(),
        6
    );
    node.roost(&["verify", ADA]).ok();
    check_release(&node, format, &settings);
    let settings = format!(
        "{FLAT}mail_driver = {format}\nmail_path = {0}/mail/released\nmail_plugins = mail_compress mail_crypt\n\
         crypt_global_private_key main {{\n  crypt_private_key_file = {0}/site.key\n}}\n",
        node.path("").display()
    );
    if let Some(newer) = Dovecot::start_version(testkit::dovecot::Version::V2_4, &settings) {
        assert_eq!(view(&newer.imap()), view(&imap(&node)));
    }
    assert_no_clear_text(&node);
}

#[test]
fn dovecot_and_roost_read_each_others_maildir() {
    exchange_with_dovecot("maildir", "lz4", P256);
}

#[test]
fn dovecot_and_roost_read_each_others_mdbox() {
    exchange_with_dovecot("mdbox", "lz4", "genrsa -traditional 2048");
}

#[test]
#[ignore = "qualify: the gate checks the usual combinations"]
fn dovecot_and_roost_agree_on_the_other_methods_and_curves() {
    exchange_with_dovecot("sdbox", "zstd", "ecparam -name secp521r1 -genkey");
    exchange_with_dovecot("maildir", "gz", "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384");
}

#[test]
fn convert_encrypts_old_mail_and_rotates_keys_and_a_missing_key_loses_nothing() {
    for format in ["maildir", "mdbox"] {
        let mut node =
            Node::prepare().with_mail(&format!("format = \"{format}\"\nhold_expunged = \"1d\"")).started();
        fill(&imap(&node));
        node.roost(&["search", ADA, "subject", "x"]).ok();
        let (before, [old, new]) =
            (view(&imap(&node)), ["old", "new"].map(|name| encryption_keys(&node.path(name), P256)));
        let convert =
            |node: &Node| node.roost(&["convert", ADA, "--to", format, "--json"]).json()["converted"].clone();
        configure(&mut node, &old);
        let store = if format == "maildir" { "Maildir" } else { "mdbox" };
        let cache = format!("mail/example.org/ada/{store}/dovecot.index.cache");
        node.write(&cache, "Subject: in clear");
        assert_eq!([convert(&node), convert(&node)], [4, 0]);
        assert_no_clear_text(&node);
        assert!(!node.path(&cache).exists());
        node.restart_with(&old, &new);
        let mut client = Session::login(&imap(&node));
        assert!(client.request("SELECT INBOX").contains("2 EXISTS"));
        assert!(client.try_request("FETCH 1 BODY.PEEK[]").unwrap_err().contains("UNAVAILABLE"));
        assert!(node.roost(&["verify", ADA, "--repair"]).stdout.contains("private_keys"));
        node.restart_with("private_keys = [", "private_keys = [\"old.key\", ");
        assert_eq!(convert(&node), 4);
        node.restart_with("\"old.key\", ", "");
        assert_eq!(view(&imap(&node)), before);
        assert_eq!(node.roost(&["undelete", ADA, "all", "--json"]).json()["undeleted"], 1);
    }
}

#[test]
fn sites_with_different_keys_and_formats_replicate_and_heal() {
    let Pair { a, b, .. } = &mut prepared_pair([("", ""); 2]);
    for (node, more) in [(&*a, "compression = \"zstd\""), (&*b, "")] {
        let keys = encryption_keys(&node.path("site"), P256);
        node.add_mail_keys(&(keys + more));
    }
    start_sites([a, b]);
    fill(&imap(a));
    eventually("the other site has the mail", || {
        (b.roost(&["fetch", ADA, "uid", "all"]).stdout.matches("uid").count() == 3 && b.count_in("Work") == 1)
            .then_some(())
    });
    b.roost(&["convert", ADA, "--to", "sdbox"]).ok();
    for node in [&*a, &*b] {
        shell(
            node,
            &format!("printf damage | dd conv=notrunc bs=1 seek=90000 of=$(find {HOME} -size +100k -type f)"),
        );
        assert_ne!(node.roost(&["verify", ADA]).code, 0);
        node.roost(&["verify", ADA, "--repair"]);
        eventually("the body is back", || (node.roost(&["verify", ADA]).code == 0).then_some(()));
        assert_no_clear_text(node);
    }
    assert_eq!(view(&imap(a)), view(&imap(b)));
}

#[test]
fn the_envelope_of_a_large_message_is_served_without_decrypting_it() {
    if !is_possible() {
        return;
    }
    let node = Node::prepare();
    let keys = encryption_keys(&node.path("site"), P256);
    let node = node.with_mail(&keys).started();
    super::fsync_count::deliver(&node, &[ADA], 5000);

    let traced = Traced::attach(&node, None);
    assert!(node.roost(&["fetch", ADA, "imap.envelope", "all"]).ok().contains("alone"));
    assert!(traced.finish(false).steps_below(".roost,S=").is_empty());
}
