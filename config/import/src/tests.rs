//! What the import reports. `node/tests/commands/installations` runs its results against Dovecot.

use super::*;

const BASE: &str = "protocols = imap\nssl = no\nmail_uid = 5000\nmail_gid = 5000\n\
    mail_location = maildir:/var/vmail/%d/%n\npassdb {\n driver = passwd-file\n args = users\n}\n";

fn imported(text: &str) -> Result<Imported, ConfError> {
    imported_with(text, &ImportOptions::default())
}

fn imported_with(text: &str, options: &ImportOptions) -> Result<Imported, ConfError> {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("dovecot.conf"), text).unwrap();
    let mut imported = import(&directory.path().join("dovecot.conf"), options)?;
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
fn the_submission_service_keeps_its_ports_and_its_relay() {
    let (config, unsupported) = with(
        "protocols = $protocols submission;listen = 127.0.0.1;submission_relay_host = mta.example.org;\
         submission_relay_port = 587;submission_relay_ssl = starttls;submission_relay_trusted = yes;\
         submission_relay_user = node;submission_relay_password = secret;submission_max_mail_size = 10M",
    );
    assert_eq!(unsupported, "");
    assert_eq!(config.listen.submission[0].address.to_string(), "127.0.0.1:587");

    let relay = config.relay;
    assert_eq!(
        (&*relay.to[0], relay.encryption(), relay.xclient),
        ("mta.example.org:587", config::RelayTls::Starttls, true)
    );
    assert_eq!(relay.user.as_deref(), Some("node"));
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
        ("mail_plugins = $mail_plugins fts;plugin {;fts_decoder = hunter2;}", "attachments"),
        ("namespace {;prefix = Virtual.;location = virtual:~/virtual;}", "virtual mailboxes"),
        ("auth_ssl_require_client_cert = yes", "not enforced"),
        ("auth_mechanisms = plain ntlm", "ntlm"),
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
        ("username_filter = admin", 2),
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
fn a_replica_needs_a_site_and_becomes_a_draft_of_the_other() {
    let text = format!("{BASE}plugin {{\nmail_replica = tcp:[2001:db8::2]:12345\n}}");
    assert!(imported(&text).unwrap().toml.contains("not supported: mail_replica"));

    let options =
        ImportOptions { site: Some("b".to_owned()), slot: Some(1), node: Some(2), ..Default::default() };
    let toml = imported_with(&text, &options).unwrap().toml;
    assert!(!toml.contains("not supported"), "{toml}");

    let (body, draft) = toml.split_once("complete these:\n").unwrap();
    let draft = draft.split("\n\n").next().unwrap().replace('#', "");
    let body = body.replace("[listen]\n", "[listen]\npeer = \"[::]:7001\"\n");
    let config = config::load(&format!("{body}\n{draft}"), Path::new("/roost.toml")).unwrap();
    let other = &config.replication.site[0];
    assert_eq!((config.cluster.site.as_str(), config.replication.slot, config.node.id), ("b", 1, 2));
    assert_eq!((other.name.as_str(), other.slot), ("a", 0));
    assert!(draft.contains("[2001:db8::2]:7001"));
}

#[test]
fn a_home_that_was_never_created_gives_way_to_the_store() {
    let directory = tempfile::tempdir().unwrap();
    // Only root may do this, and for others it is not needed.
    let _ = std::os::unix::fs::chown(directory.path(), Some(5000), None);
    let root = directory.path().display();

    let (config, _) = with(&format!("mail_home = {root}/none/%u;mail_location = maildir:{root}/%u"));
    assert_eq!(config.mail.root, directory.path());
}

#[test]
fn settings_that_users_would_not_notice_raise_no_alarm() {
    for more in [
        "service imap-login {;service_count = 1;}",
        "imap_capability = +SPECIAL-USE",
        "protocols =;ssl = yes",
        "mail_attachment_dir = /a;mail_attachment_fs = sis posix;imapc_host = old.example.org",
        "service imap-login {;inet_listener imap {;name = imap;};}",
        "import_environment {;TZ = UTC;}",
        "mail_plugins = acl;acl_globals_only = no",
        "sieve_global_extensions {;editheader = no;}",
        "service imap-login {;executable = imap-login director;}",
        "service imap-login {;inet_listener balanced {;port = 10143;haproxy = yes;};}",
        "mail_home = /var/vmail/%2.256Nu/%u;mail_location = mdbox:~/mdbox:INDEX=/fast/%u:LISTINDEX=/shm/%u/list",
        "mail_location =;mail_driver = %{userdb:mail_driver | default('maildir')};mail_path = %{userdb:mail_path}",
    ] {
        assert_eq!(with(more).1, "", "{more}");
    }
}

#[test]
fn a_plugin_applies_only_where_it_was_loaded() {
    let list = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&list, "quota sieve\n").unwrap();
    let (config, unsupported) = with(&format!(
        "mail_plugins = <{};plugin {{;quota = count:Mail;quota_rule = *:bytes=1;}}",
        list.path().display()
    ));
    assert_eq!((unsupported.as_str(), config.quota.name.as_str(), config.quota.rules.len()), ("", "Mail", 1));
    assert!(config.sieve.run_personal && !with("").0.sieve.run_personal);

    assert!(config.quota.limits_deliveries);
    assert!(
        !with("protocol imap {;mail_plugins = quota;};plugin {;quota = count;}").0.quota.limits_deliveries
    );
    for (protocol, creates) in [("lda", false), ("lmtp", true)] {
        let lmtp = with(&format!("protocol {protocol} {{;lda_mailbox_autocreate = yes;}}")).0.lmtp;
        assert_eq!((lmtp.create_mailboxes, lmtp.create_detail_mailboxes), (true, creates));
    }
}

#[test]
fn kerberos_tika_and_shadow_are_translated() {
    let (config, unsupported) = with(
        "auth_mechanisms = plain gssapi;auth_krb5_keytab = /etc/mail.keytab;mail_plugins = fts;\
         plugin {;fts_tika = http://127.0.0.1:9998/tika/;};passdb {;driver = shadow;}",
    );
    assert_eq!(unsupported, "");
    assert_eq!(config.auth.gssapi.keytab, Some("/etc/mail.keytab".into()));
    assert!(config.search.extract.iter().any(|entry| entry.url.is_some()));
    assert!(config.auth.passdb.iter().any(|entry| entry.driver == config::Driver::Pam));
}

#[test]
fn old_and_unusual_spellings_mean_what_they_do_in_dovecot() {
    let (config, unsupported) = with(
        "protocols = imaps;ssl = yes;ssl_cert = </c;ssl_key = </k;mail_location = Maildir:~/Folders;mail_plugins = sieve;\
         plugin {;sieve = /%Lh/sieve/main.sieve;};service auth {;unix_listener /var/run/dovecot/chat {;mode = 0666;};}",
    );
    assert_eq!(unsupported, "");
    assert!(config.listen.imap.is_empty() && !config.listen.imaps.is_empty());
    assert!(config.mail.location.is_some() && config.sieve.personal.is_some());
    assert!(config.listen.sasl[0].create_directory);
}

#[test]
fn sieve_that_starts_to_run_for_lmtp_is_reported() {
    let lda = "protocols = imap lmtp;protocol lda {;mail_plugins = sieve;}";
    assert_eq!(with(lda).1, "");
    assert!(
        with(&format!("{lda};service lmtp {{;unix_listener /mta/lmtp {{;mode = 0666;}};}}"))
            .1
            .contains("LMTP")
    );
}

#[test]
fn the_sasl_port_keeps_its_address() {
    let (config, unsupported) = with("service auth {;inet_listener {;address = 0.0.0.0;port = 12345;};}");
    assert_eq!(
        (unsupported.as_str(), config.listen.sasl[0].address.to_string().as_str()),
        ("", "0.0.0.0:12345")
    );
    assert!(!config.auth.sasl_networks.iter().any(|network| network.contains([192, 0, 2, 1].into())));
}

#[test]
fn a_dictionary_map_may_have_full_names() {
    let (config, unsupported) = with(
        "dovecot_config_version = 2.4.0;mail_plugins = last_login;sql_driver = sqlite;sqlite_path = /db;\
         last_login {;dict sql {;dict_map shared/last-login/all {;sql_table = t;dict_map_username_field = name;\
         dict_map_value_field at {;};};};}",
    );
    assert_eq!((unsupported.as_str(), config.dict[0].map.len()), ("", 1));
}

/// Imports a configuration whose only user has these fields, and tries that user.
fn tried(fields: &str) -> (config::Config, String) {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&users, format!("ada@example.org:{{PLAIN}}hunter2::::::{fields}\n")).unwrap();
    let text = BASE.replace("args = users", &format!("args = {}", users.path().display()));

    let mut imported = imported(&text.replace("maildir:/var/vmail/%d/%n", "mbox:/var/vmail/%u")).unwrap();
    imported.try_connections(|_| Ok(())).unwrap();
    let unsupported = imported.findings.iter().filter(|finding| finding.impact == Impact::Unsupported);
    (
        config::load(&imported.toml, Path::new("/roost.toml")).unwrap(),
        unsupported.map(ToString::to_string).collect(),
    )
}

#[test]
fn what_only_a_lookup_shows_is_reported() {
    for (fields, expected) in [
        ("proxy_maybe=y host=192.0.2.9", "auth.local_hosts"),
        ("userdb_home=/srv/%{unknown}", "1 of its users cannot log in"),
        ("userdb_mail=maildir:~/Maildir:DIRNAME=x", "does not open"),
        ("userdb_namespace/inbox/prefix=INBOX.", "namespace/inbox/prefix"),
    ] {
        let (_, unsupported) = tried(fields);
        assert!(
            unsupported.contains(expected) && !unsupported.contains("hunter2"),
            "{fields}: {unsupported}"
        );
    }

    for fields in [
        "proxy_maybe=y host=127.0.0.1",
        "allow_nets=127.0.0.0/8,local,note=app",
        "userdb_namespace/inbox/mailbox/Trash/autoexpunge=0",
    ] {
        assert_eq!(tried(fields).1, "", "{fields}");
    }
}

#[test]
fn the_separator_follows_the_stores_that_users_have() {
    assert_eq!(tried("").0.quirks.imap_separator, config::Separator::Slash);
    assert_eq!(tried("userdb_mail=maildir:/var/vmail/ada").0.quirks.imap_separator, config::Separator::Dot);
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
fn a_node_does_not_start_with_a_location_whose_subscriptions_it_would_lose() {
    for location in ["mdbox:~/mdbox:SUBSCRIPTIONS=other", "mbox:~/mail:CONTROL=/fast/%u"] {
        let text = imported(&format!("{BASE}mail_location = {location}")).unwrap().toml;
        assert!(
            text.contains("would lose subscriptions")
                && config::load(&text, Path::new("/roost.toml")).is_err(),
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
    assert!(
        config.mail.location.unwrap().mbox_inbox.is_some() && !config.mail.hold_expunged.length.is_zero()
    );
    assert_eq!(config.mail.mailbox[0].autoexpunge.length.as_secs(), 14 * 86_400);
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

#[test]
fn an_empty_value_that_differs_from_the_default_is_followed_or_reported() {
    let location = |more: &str| {
        let (config, unsupported) = with(&format!("dovecot_config_version = 2.4.0;mail_location =;{more}"));
        assert_eq!(unsupported, "", "{more}");
        config.mail.location.unwrap().text().to_owned()
    };
    for (more, expected) in [
        ("mail_driver = maildir", "maildir:~/Maildir"),
        ("mail_driver = maildir;mail_inbox_path = .", "maildir:~/Maildir"),
        ("mail_driver = maildir;mail_inbox_path =", "maildir:~/Maildir:INBOX=~/Maildir/.INBOX"),
        ("mail_driver = maildir;mail_inbox_path = box", "maildir:~/Maildir:INBOX=~/Maildir/box"),
        (
            "mail_driver = maildir;namespace inbox {;mail_inbox_path =;}",
            "maildir:~/Maildir:INBOX=~/Maildir/.INBOX",
        ),
        (
            "mail_driver = maildir;mailbox_list_layout = fs;mail_inbox_path =",
            "maildir:~/Maildir:LAYOUT=fs:INBOX=~/Maildir/INBOX",
        ),
        ("mail_driver = mbox;mail_inbox_path =", "mbox:~/mail:INBOX=~/mail/INBOX"),
        ("mail_driver = sdbox;mail_inbox_path =", "sdbox:~/sdbox"),
        (
            "mail_driver = maildir;mail_path = /v/%u;mail_home = /v/%u/home;mail_inbox_path =",
            "maildir:~/..:INBOX=~/../.INBOX",
        ),
    ] {
        assert_eq!(location(more), expected);
    }

    for (more, expected) in [
        ("mailbox_directory_name =", "mailbox_directory_name"),
        ("mail_home = /v/%u;protocol lmtp {;mail_home =;}", "protocol lmtp: mail_home"),
    ] {
        assert!(with(more).1.contains(expected), "{more}");
    }
    assert_eq!(with("mail_fsync = always;protocol lmtp {;mail_fsync =;}").1, "");

    let without_quota = "protocol lmtp {;mail_plugins =;};protocol lda {;mail_plugins =;}";
    let (config, _) = with(&format!(
        "dovecot_config_version = 2.4.0;mail_plugins {{;quota = yes;}};quota q {{;}};{without_quota}"
    ));
    assert!(!config.quota.limits_deliveries);
}

#[test]
fn a_value_out_of_range_becomes_the_nearest_one() {
    let (config, unsupported) = with(
        "imap_max_line_length = 100M;auth_failure_delay = 1 min;mail_plugins = sieve;\
         plugin {;quota_max_mail_size = 10000M;sieve_pipe_exec_timeout = 0;}",
    );
    assert_eq!(unsupported, "");
    assert_eq!((config.limits.message_size.0, config.limits.imap_line.0), (2 << 30, 16 << 20));
    assert_eq!((config.auth.failure_delay.as_secs(), config.sieve.program_timeout.as_secs()), (15, 120));
    assert_eq!(with("imap_max_line_length = 2k").0.limits.imap_line.0, 8 << 10);
}

#[test]
fn the_first_valid_uid_limits_system_users_only_where_the_userdb_returns_their_uids() {
    let limits = |userdb: &str| {
        let (config, _) =
            with(&format!("first_valid_uid = 5000;passdb {{;driver = pam;}};userdb {{;{userdb};}}"));
        let entries = config.auth.passdb.iter().chain(config.auth.userdb.iter());
        entries.filter_map(|entry| entry.settings.get("first_valid_uid").cloned()).collect::<Vec<_>>()
    };
    let [low, high] = ["1", "5000"].map(|uid| auth::passdb::SecretText::Inline(uid.to_owned()));

    assert_eq!(limits("driver = passwd"), [high.clone(), high]);
    assert_eq!(limits("driver = passwd;override_fields = uid=5000"), [low.clone(), low.clone()]);
    assert_eq!(limits("driver = static;args = uid=5000"), [low]);

    for (fields, keeps_homes) in [("uid=5000", true), ("uid=5000 home=/v/%u", false)] {
        let (config, _) = with(&format!("userdb {{;driver = passwd;override_fields = {fields};}}"));
        assert_eq!(config.auth.userdb[0].settings.contains_key("system_homes"), keeps_homes);
    }
}

#[test]
fn a_slow_post_login_script_only_delays_the_login() {
    let (config, _) =
        with("service imap {;executable = imap after;};service after {;executable = script-login /bin/a;}");
    assert_eq!(config.auth.post_login[0].timeout.as_secs(), 60);
}

#[test]
fn what_a_lua_script_would_lack_is_named() {
    let script = tempfile::NamedTempFile::new().unwrap();
    let import = |body: &str, more: &str| {
        std::fs::write(&script, format!("function auth_passdb_lookup(req)\n  {body}\nend\n")).unwrap();
        with(&format!("{more};passdb {{;driver = lua;args = file={};}}", script.path().display()))
    };

    for (body, expected, passdbs) in [
        ("local http = require('socket.http')", "the module socket.http", 1),
        ("os.execute('true')", "os.execute", 1),
        ("return 1, { port = req.local_port }", "no field local_port", 2),
        ("return 1, { proxy = 'y' }", "edge", 2),
        ("return 1, { userdb_mail_crypt_global_private_key = 'x' }", "encrypted", 2),
    ] {
        let (config, unsupported) = import(body, "");
        assert!(
            unsupported.contains(expected) && config.auth.passdb.len() == passdbs,
            "{body}: {unsupported}"
        );
    }

    let body =
        "require 'math' -- require 'lfs'\n  return 1, 'change required ' .. req.user .. os.getenv('API_KEY')";
    for more in ["import_environment = TZ OTHER=1 API_KEY=k", "import_environment {;API_KEY = k;}"] {
        let (config, unsupported) = import(body, more);
        assert_eq!(unsupported, "");
        assert_eq!(config.auth.passdb[1].settings.keys().collect::<Vec<_>>(), ["api_key"]);
    }
    assert!(import(body, "import_environment = API_KEY").1.contains("API_KEY is not set"));
}

#[test]
fn notes_that_differ_only_in_a_path_become_one() {
    let note = |text| Finding::new(Impact::Note, "ssl_key", text);
    let folded = fold(vec![
        note("read /a, then go"),
        note("other"),
        note("read /b, then go"),
        note("read /c, then go"),
    ]);
    assert_eq!(folded, [note("read /a, then go (and 2 more like it)"), note("other")]);
}

#[test]
fn a_quota_root_for_the_domain_becomes_a_group() {
    let plugin = "mail_plugins = quota;plugin {;quota = count:User;quota_rule = *:storage=1G;";
    let (config, unsupported) =
        with(&format!("{plugin}quota2 = dict:Domain:%d:proxy::quota;quota2_rule = *:storage=5G;}}"));
    assert_eq!(unsupported, "");
    assert_eq!(config.quota.group_rule_field, "quota2_rule");

    let fields = &config.auth.passdb[0].default_fields;
    assert_eq!([&fields["quota_group"], &fields["quota_group_rule"]], ["%d", "*:storage=5G"]);
    assert!(with(&format!("{plugin}quota2 = fs:Disk;}}")).1.contains("quota2"));
}

#[test]
fn certificates_in_one_directory_need_no_entry_each() {
    let pair = |directory: &str| {
        format!("ssl_cert = <{directory}/fullchain.pem;ssl_key = <{directory}/privkey.pem;")
    };
    let imported = |second: &str| {
        let blocks = format!(
            "local_name a.example {{;{}}};local_name b.example {{;{}}}",
            pair("/live/a"),
            pair(second)
        );
        with(&format!("ssl = yes;{}{blocks}", pair("/own"))).0.tls
    };

    let tls = imported("/live/b");
    assert_eq!((tls.directory.as_deref(), tls.sni.len()), (Some(Path::new("/live")), 0));
    let tls = imported("/elsewhere/b");
    assert_eq!((tls.directory.as_deref(), tls.sni.len()), (None, 2));
}
