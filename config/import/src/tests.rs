//! What the import reports. `node/tests/commands/installations` runs its results against Dovecot.

use super::*;

const BASE: &str = "protocols = imap\nssl = no\nmail_uid = 5000\nmail_gid = 5000\n\
    mail_location = maildir:/var/vmail/%d/%n\npassdb {\n driver = passwd-file\n args = users\n}\n";

fn imported(text: &str) -> Result<Imported, ConfError> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("dovecot.conf"), text).unwrap();
    let mut imported = import(&directory.path().join("dovecot.conf"), None, None)?;
    imported.toml = imported.toml.replace(directory.path().to_str().unwrap(), "");
    Ok(imported)
}

/// In `more`, a semicolon ends a line.
fn with(more: &str) -> (config::Config, String) {
    let Imported { toml, findings } = imported(&format!("{BASE}{}", more.replace(';', "\n"))).unwrap();
    let unsupported = findings.iter().filter(|finding| finding.impact == Impact::Unsupported);
    (config::load(&toml, Path::new("/roost.toml")).unwrap(), unsupported.map(ToString::to_string).collect())
}

#[test]
fn tuning_and_unloaded_plugins_are_not_reported() {
    let (config, unsupported) = with(
        "mmap_disable = yes;service imap {;vsz_limit = 1G;};plugin {;fts = solr;quota_rule = *:bytes=1;}",
    );
    assert_eq!(unsupported, "");
    assert_eq!(
        (config.node.run_as.as_deref(), config.mail.root.to_str()),
        (Some("5000:5000"), Some("/var/vmail"))
    );
    assert!(config.auth.cache.is_zero() && config.quota.rules.is_empty() && config.listen.imaps.is_empty());
}

#[test]
fn settings_for_a_shared_tree_point_to_the_cluster_guide() {
    for (setting, is_shared) in [
        ("mail_nfs_index = yes", true),
        ("director_servers = 192.0.2.7", true),
        ("mail_nfs_storage = no", false),
    ] {
        let findings = imported(&format!("{BASE}{setting}\n")).unwrap().findings;
        let is_noted = findings
            .iter()
            .any(|one| one.impact == Impact::Note && one.text.contains("docs/setup/cluster.md"));
        assert_eq!(is_noted, is_shared, "{setting}");
    }
}

#[test]
fn each_loss_is_named_with_its_consequence_and_without_its_value() {
    for (more, expected) in [
        ("invented = hunter2", "invented: Roost has no equivalent"),
        ("mail_plugins = mail_crypt;plugin {;mail_crypt_global_private_key = hunter2;}", "PEM files"),
        ("mail_plugins = $mail_plugins fts;plugin {;fts_tika = hunter2;}", "attachments"),
        ("userdb {;driver = passwd;}", "separate uid"),
        ("namespace {;prefix = Virtual.;location = virtual:~/virtual;}", "virtual mailboxes"),
        ("auth_ssl_require_client_cert = yes", "not enforced"),
        ("auth_mechanisms = plain gssapi", "gssapi"),
        ("protocols = $protocols submission", "submission"),
        ("remote 10.0.0.0/8 {;ssl = required;}", "remote 10.0.0.0/8: ssl"),
        ("protocol imap {;passdb {;driver = pam;};}", "protocol imap: passdb"),
        ("pop3_lock_session = perhaps", "pop3_lock_session"),
        ("passdb {;driver = sql;args = missing.conf;}", "missing.conf"),
    ] {
        let (_, unsupported) = with(more);
        assert!(unsupported.contains(expected) && !unsupported.contains("hunter2"), "{more}: {unsupported}");
    }
}

#[test]
fn a_passdb_is_left_out_if_its_restriction_cannot_be_kept() {
    for (setting, count) in [
        ("username_filter = admin", 1),
        ("result_success = continue", 1),
        ("override_fields = proxy=y", 1),
        ("override_fields = allow_nets=::1", 2),
    ] {
        let (config, unsupported) =
            with(&format!("passdb {{;driver = static;args = password=x;{setting};}}"));
        assert_eq!((config.auth.passdb.len(), unsupported.is_empty()), (count, count == 2), "{setting}");
    }
}

#[test]
fn a_replica_becomes_a_commented_site() {
    let text =
        imported(&format!("{BASE}plugin {{\nmail_replica = tcp:b.example.org:12345\n}}")).unwrap().toml;
    assert!(text.contains("# [[replication.site]]") && text.contains("b.example.org"), "{text}");
}

#[test]
fn a_file_imports_the_same_however_it_was_saved() {
    for saved in [
        format!("\u{feff}{BASE}"),
        BASE.replace('\n', " \t\r\n"),
        BASE.replace(" = ", "="),
        BASE.replace("ssl = no", "SSL = No"),
    ] {
        assert_eq!(imported(&saved).unwrap().toml, imported(BASE).unwrap().toml);
    }
    for (text, expected) in [
        ("\nplugin {\n", ":2: this block is not closed"),
        ("}", "closes no block"),
        ("!include gone", "gone"),
    ] {
        assert!(imported(text).err().unwrap().to_string().contains(expected), "{text}");
    }
}

#[test]
fn a_node_does_not_start_with_a_location_whose_uids_it_would_lose() {
    for location in ["mdbox:~/mdbox:INDEX=/fast/%u", "maildir:~/Maildir:CONTROL=/fast/%u"] {
        let text = imported(&format!("{BASE}mail_location = {location}")).unwrap().toml;
        assert!(
            text.contains("would lose UIDs") && config::load(&text, Path::new("/roost.toml")).is_err(),
            "{text}"
        );
    }
}

#[test]
fn search_push_and_workarounds_are_translated() {
    let (config, unsupported) = with(
        "mail_plugins = fts fts_elastic notify push_notification imap_zlib;plugin {;fts = elastic;\
        fts_filters = normalizer-icu snowball;\
        fts_elastic = debug url=http://search.example.org:9200/m/;\
        push_notification_driver = ox:url=http://push.example.org/in?a=b user_from_metadata;};\
        protocol imap {;imap_client_workarounds = tb-lsub-flags delay-newmail;};\
        pop3_client_workarounds = outlook-no-nuls,oe-ns-eoh",
    );
    let url = |text: &str| Some(config::DatabaseUrl(auth::passdb::SecretText::Inline(text.to_owned())));
    assert_eq!(unsupported, "");
    assert_eq!(config.search.url, url("http://search.example.org:9200"));
    assert!(config.search.ignore_accents);
    assert_eq!(config.events.webhook[0].url, url("http://push.example.org/in?a=b"));
    assert_eq!((config.quirks.imap_workarounds.len(), config.quirks.pop3_workarounds.len()), (2, 2));
}

#[test]
fn virtual_mailboxes_are_read_from_their_definitions() {
    let root = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("All", "\u{feff}# Everything\r\n*\r\n-Trash.*  \r\n  all\r\n"),
        ("Mixed", "INBOX\n unseen\nSent\n flagged\n"),
        ("Threads", "*\n inthread refs x-mailbox INBOX\n"),
    ] {
        std::fs::create_dir(root.path().join(name)).unwrap();
        std::fs::write(root.path().join(name).join("dovecot-virtual"), text).unwrap();
    }
    let (config, unsupported) = with(&format!(
        "mail_plugins = virtual;namespace v {{;prefix = Virtual.;location = virtual:{}:INDEX=~/v;\
        mailbox All {{;special_use = \\All;}};}}",
        root.path().display()
    ));
    let [all] = &config.mail.r#virtual[..] else { panic!("{unsupported}") };
    assert_eq!(
        (&*all.name, &*all.search, all.special_use),
        ("Virtual/All", "all", Some(config::VirtualPurpose::All))
    );
    assert_eq!(all.mailboxes, ["*", "-Trash/*"]);
    assert!(unsupported.contains("several searches") && unsupported.contains("INTHREAD"), "{unsupported}");
}

#[test]
fn mbox_compression_and_expiry_carry_over() {
    let (config, unsupported) = with(
        "mail_location = mbox:~/mail;mail_plugins = zlib lazy_expunge;plugin {;zlib_save = GZ;lazy_expunge = Old/;};\
         namespace inbox {;mailbox Trash {;autoexpunge = 2 weeks;};}",
    );
    assert_eq!((unsupported.as_str(), config.mail.compression), ("", config::Compression::Gz));
    assert!(config.mail.location.unwrap().mbox_inbox.is_some() && !config.mail.hold_expunged.is_zero());
    assert_eq!(config.mail.mailbox[0].autoexpunge.as_secs(), 14 * 86_400);
}

#[test]
fn shared_and_public_namespaces_keep_their_names_and_private_flags() {
    let shared = "namespace {;type = shared;prefix = Shared.%%u.;location = maildir:%%h:INDEXPVT=~/s/%%u;}";
    let (config, unsupported) = with(shared);
    assert_eq!(unsupported, "");
    assert!(config.acl.enabled && config.acl.private_seen && !config.acl.explicit_inbox);
    assert_eq!(config.acl.private_index.unwrap().expand(Path::new("/h"), "ada"), Some("/h/s/%u".into()));
    assert!(with(&format!("mail_shared_explicit_inbox = yes;{shared}")).0.acl.explicit_inbox);

    let public = "namespace {;type = public;prefix = Public.;location = maildir:/srv/p:INDEXPVT=~/p;subscriptions = no;}";
    for (plugins, rights) in [("", "lrswipkxte"), ("mail_plugins = acl;", "")] {
        let (config, unsupported) = with(&format!("{plugins}{public}"));
        let namespace = &config.acl.namespace[0];
        assert_eq!((unsupported.as_str(), config.acl.enabled, namespace.private_seen), ("", false, true));
        assert_eq!((namespace.prefix.as_str(), namespace.rights.as_str()), ("Public", rights));
        assert_eq!(namespace.location.as_deref(), Some("maildir:/srv/p"));
    }

    for (old, new, expected) in [
        ("/srv/p:", "/srv/%d:", "one store for all users"),
        ("Public.", "Public.All.", "one fixed level"),
        ("subscriptions = no", "subscriptions = yes", "common subscriptions"),
    ] {
        let (_, unsupported) = with(&public.replace(old, new));
        assert!(unsupported.contains(expected), "{unsupported}");
    }
}
