//! Tests of configuration parsing, validation and error messages.

use std::time::Duration;

use super::*;
use crate::value::{Endpoint, MailFormat, Size};

fn loaded(text: &str) -> Config {
    load(text, Path::new("/etc/roost/roost.toml")).unwrap_or_else(|errors| panic!("{errors:#?}"))
}

/// Returns each error as `line: message`.
fn errors_of(text: &str) -> Vec<String> {
    let errors = load(text, Path::new("roost.toml")).unwrap_err();
    errors.iter().map(|error| format!("{}: {}", error.line, error.message)).collect()
}

#[track_caller]
fn refused(text: &str, line: usize, words: &[&str]) {
    let errors = errors_of(text);
    let [error] = &errors[..] else { panic!("one mistake in {text:?}, not {errors:#?}") };
    assert!(error.starts_with(&format!("{line}: ")), "{error} not on line {line}");
    assert!(words.iter().all(|word| error.contains(word)), "{error} lacks {words:?}");
}

#[test]
fn an_empty_file_is_the_defaults() {
    assert_eq!(loaded(""), Config::default());
    assert_eq!(Config::default().mail.format, MailFormat::Maildir);
}

#[test]
fn the_samples_load() {
    for (name, text) in [
        ("single-node", include_str!("../../samples/single-node.toml")),
        ("three-nodes", include_str!("../../samples/three-nodes.toml")),
        ("two-sites", include_str!("../../samples/two-sites.toml")),
        ("two-sites-b", include_str!("../../samples/two-sites-b.toml")),
        ("loopback", include_str!("../../samples/loopback.toml")),
    ] {
        let config = loaded(text);
        assert_eq!(config.auth.passdb[0].path.as_deref(), Some(Path::new("/etc/roost/users")), "{name}");
        assert!(!config.listen.lmtp.is_empty());
    }
}

#[test]
fn documented_keys_are_accepted() {
    let config = loaded(
        r#"
        [node]
        id = 1
        name = "a1"
        state_dir = "/var/lib/roost"
        admin_socket = "/run/roost/admin.sock"
        run_as = "vmail:mail"
        [mail]
        root = "/srv/mail"
        format = "maildir"
        account_dir = "{domain}/{hash:2}/{local}"
        durability = "relaxed"
        observe = "10s"
        [listen]
        imap = ["127.0.0.1:1143", "unix:imap.sock"]
        pop3s = []
        managesieve = []
        sasl = []
        admin_http = ["127.0.0.1:1080"]
        peer = "127.0.0.1:7001"
        [tls]
        certificate = "cert.pem"
        key = "key.pem"
        min_version = "1.3"
        [[tls.sni]]
        name = "mail.example.org"
        certificate = "/c.pem"
        key = "/k.pem"
        [auth]
        mechanisms = ["PLAIN", "LOGIN", "SCRAM-SHA-256"]
        plaintext_without_tls = "never"
        [[auth.passdb]]
        driver = "passwd-file"
        path = "users"
        [[auth.passdb]]
        driver = "static"
        password = "x"
        [cluster]
        site = "a"
        lease = "5s"
        [[cluster.member]]
        id = 1
        peer = "127.0.0.1:7001"
        [cluster.tls]
        ca = "ca.pem"
        certificate = "c.pem"
        key = "k.pem"
        [replication]
        slot = 3
        [quota]
        storage = "1G"
        [sieve]
        [search]
        [acl]
        [limits]
        message_size = "64M"
        [log]
        [metrics]
        [quirks]
        "#,
    );
    assert_eq!(config.listen.imap[1].address, Endpoint::Unix("/etc/roost/imap.sock".into()));
    assert_eq!(config.tls.certificate.as_deref(), Some(Path::new("/etc/roost/cert.pem")));
    assert_eq!(config.quota.storage, Size(1 << 30));
    assert_eq!(config.auth.passdb.len(), 2);
}

#[test]
fn a_configured_mailbox_needs_a_unique_name_and_a_valid_special_use() {
    let sent = "[[mail.mailbox]]\nname = \"Sent\"\n";
    assert!(loaded(&format!("{sent}special_use = \"Sent\"\ncreate = true")).mail.mailbox[0].create);
    refused(&format!("{sent}special_use = \"all\""), 3, &["\"sent\""]);
    refused(&sent.repeat(2), 4, &["configured twice"]);
    refused("[[mail.mailbox]]\nname = \"a//b\"", 2, &["write a name"]);
}

#[test]
fn weight_must_be_in_range() {
    assert_eq!(loaded("[node]\nweight = 1000\n").node.weight, 1000);
    for wrong in [0, 1001] {
        refused(&format!("[node]\nweight = {wrong}\n"), 2, &["node.weight", "from 1 to 1000"]);
    }
}

#[test]
fn a_misspelt_key_is_refused_with_the_nearest_one() {
    refused("[node]\nid = 1\nsate_dir = \"/x\"\n", 3, &["sate_dir", "[node]", "did you mean state_dir?"]);
    refused("[lisen]\nimap = []\n", 1, &["unknown section lisen", "did you mean listen?"]);
    refused("[mail]\nxyzzy = 1\n", 2, &["expected one of root, format"]);
    refused(
        "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"u\"\nschem = \"PLAIN\"",
        4,
        &["schem", "auth.passdb[0]"],
    );
}

#[test]
fn an_error_names_file_line_and_column() {
    let errors = load("[node]\n  id = \"x\"\n", Path::new("dir/roost.toml")).unwrap_err();
    assert!(errors[0].to_string().starts_with("dir/roost.toml:2:8: node.id: write a number from 1 to 255"));
}

#[test]
fn all_errors_are_reported_at_once_in_file_order() {
    let found = errors_of("[log]\nlevel = \"loud\"\n[node]\nid = 300\nx = 1\n");
    let lines: Vec<&str> = found.iter().map(|error| &error[..1]).collect();
    assert_eq!(lines, ["2", "4", "5"], "{found:?}");
}

#[test]
fn invalid_toml_is_reported_with_its_line() {
    for text in ["[node]\nid = \n", "[node]\nid = 1\nid = 2\n", "[node\n", "\u{0}", "[node]\nid = 1 1"] {
        assert!(!errors_of(text).is_empty(), "{text:?}");
    }
    assert!(errors_of("[node]\nid = 1\nid = 2\n")[0].starts_with("3: "));
}

#[test]
fn values_of_the_wrong_kind_say_what_to_write() {
    refused("[mail]\nobserve = 10\n", 2, &["integer", "\"30s\""]);
    refused("[mail]\nobserve = \"10\"\n", 2, &["not a duration", "\"30s\""]);
    refused("[mail]\nobserve = \"99999999999999999999s\"\n", 2, &["not a duration"]);
    refused("[mail]\nobserve = \"9999999999d\"\n", 2, &["10 years"]);
    refused("[limits]\nmessage_size = \"64X\"\n", 2, &["not a size", "\"64M\""]);
    refused("[listen]\npeer = \"localhost\"\n", 2, &["not an address", "127.0.0.1:1143"]);
    refused("[listen]\npeer = \"unix:\"\n", 2, &["names no path"]);
    refused("node = 3\n", 1, &["write a table, [node]"]);
    refused("[auth.passdb]\ndriver = \"static\"\n", 1, &["write [[auth.passdb]]"]);
    refused("[log]\nlevel = \"inof\"\n", 2, &["did you mean \"info\"?"]);
    refused("[quirks]\npop3_lock = \"yes\"\n", 2, &["true or false"]);
}

#[test]
fn durations_and_sizes_are_read_with_their_units() {
    let observe = |text: &str| loaded(&format!("[mail]\nobserve = \"{text}\"\n")).mail.observe;
    assert_eq!(observe("250ms"), Duration::from_millis(250));
    assert_eq!(observe("1h"), Duration::from_secs(3600));
    let size = |text: &str| loaded(&format!("[quota]\nstorage = {text}\n")).quota.storage.0;
    assert_eq!([size("\"512K\""), size("\"2g\""), size("\"7\""), size("123")], [512 << 10, 2 << 30, 7, 123]);
}

#[test]
fn unsupported_settings_are_refused_with_advice() {
    refused("[mail]\nformat = \"mbox\"\n", 2, &["maildir", "mdbox", "sdbox"]);
    refused(
        "[mail]\nlocation = \"maildir:~/Maildir:SUBSCRIPTIONS=other\"\n",
        2,
        &["SUBSCRIPTIONS=", "beside the mail"],
    );
    refused("[listen]\nsasl = [\"0.0.0.0:12345\"]\n", 2, &["passwords", "127.0.0.1"]);
    refused("[acl]\nprefix = \"a/b\"\n", 2, &["one level"]);
    refused("[auth]\nmechanisms = [\"PLAIN\", \"NTLM\"]\n", 2, &["NTLM", "\"PLAIN\", \"LOGIN\""]);
    refused("[auth]\nmechanisms = [\"PLAIN\", \"GSSAPI\"]\n", 2, &["auth.gssapi.keytab"]);
    refused("[[auth.passdb]]\ndriver = \"radius\"\n", 2, &["radius", "passwd-file"]);
    refused("[[auth.passdb]]\ndriver = \"ldap\"\n", 1, &["needs url or dovecot_file"]);
    refused("[auth]\nusername_format = \"x%u\"\n", 2, &["unchanged"]);
    refused("[sieve]\nsubmission = \"localhost\"\n", 2, &["host and port", "127.0.0.1:25"]);
    refused("[sieve]\nprotected_headers = [\"X-Verified:\"]\n", 2, &["without colons", "X-Verified"]);
    refused("[sieve]\nprotected_headers = \"subject\"\n", 2, &["remove Subject"]);
    refused("[search]\nindex = \"x\"\n", 2, &["unknown key index in [search]"]);
    refused("[search]\nengine = \"opensearch\"\n", 2, &["needs search.url"]);
    refused("[[events.webhook]]\nurl = \"push.example.org\"\n", 2, &["https://"]);
    refused("[[mail.virtual]]\nname = \"inbox\"\n", 2, &["another mailbox"]);
    refused("[[mail.virtual]]\nname = \"A\"\nsearch = \"UNREAD\"\n", 3, &["Unknown search key UNREAD"]);
    refused("[[mail.virtual]]\nname = \"A\"\nsearch = \"NOT 1:5\"\n", 3, &["message numbers"]);
    let two = "[[cluster.member]]\nid = 1\npeer = \"a:1\"\n[[cluster.member]]\nid = 2\npeer = \"b:1\"\n";
    let two = &format!("{two}[listen]\npeer = \"127.0.0.1:7001\"\n");
    refused(two, 4, &["check each other's certificates", "roost cluster pki"]);
    let tls = "[cluster.tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n";
    loaded(&format!("{two}{tls}"));
    refused("[cluster.tls]\nca = \"a\"\n", 2, &["certificate", "key"]);
}

#[test]
fn a_peer_site_needs_complete_and_consistent_settings() {
    let tls = "[cluster.tls]\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n";
    let own = &format!("[listen]\npeer = \"127.0.0.1:7001\"\n{tls}");
    let site = "[[replication.site]]\nname = \"b\"\nslot = 1\npeers = [\"127.0.0.1:7101\"]\n";
    loaded(&format!("{own}{site}"));
    refused(&format!("{tls}{site}"), 1, &["peer sites need to connect"]);
    refused(&format!("[listen]\npeer = \"127.0.0.1:7001\"\n{site}"), 3, &["roost cluster pki"]);
    let but = |from: &str, to: &str| format!("{own}{}", site.replace(from, to));
    refused(&but("slot = 1", "slot = 0"), 9, &["slots must be unique"]);
    refused(&but("\"b\"", "\"a\""), 8, &["the other site's own cluster.site"]);
    refused(&but("[\"127.0.0.1:7101\"]", "[]"), 10, &["listen.peer of the other site's nodes"]);
    loaded(&format!("{own}{site}mode = \"semi-require\"\n"));
    refused(&format!("{own}{site}mode = \"soon\"\n"), 11, &["semi-prefer"]);
    refused("[replication]\nstandby = true\n", 2, &["needs at least one peer site"]);
    refused(&format!("{own}{site}{}", site.replace("= 1", "= 2")), 12, &["list each site only once"]);
}

#[test]
fn a_static_user_database_refuses_a_password_it_cannot_check() {
    let text = "[[auth.passdb]]\ndriver = \"static\"\npassword = \"{NOPE}x\"\n";
    refused(text, 3, &["unknown password scheme {NOPE}"]);
}

#[test]
fn keys_that_contradict_each_other_are_refused() {
    refused("[node]\nstate_dir = \"/srv/mail/state\"\n", 2, &["must not contain each other"]);
    refused(
        "[mail]\nalternative = \"/srv/mail/old\"\n",
        2,
        &["mail.alternative and mail.root must not contain"],
    );
    refused(
        "[node]\nid = 2\n[[cluster.member]]\nid = 1\npeer = \"a:1\"\n",
        3,
        &["id 2", "not among the members"],
    );
    refused("[tls]\ncertificate = \"c\"\n", 2, &["key"]);
    refused(
        "[listen]\npeer = \"127.0.0.1:1\"\nadmin_http = [\"127.0.0.1:1\"]\n",
        2,
        &["already taken by listen.admin_http"],
    );
    refused("[listen]\nimap = [\"127.0.0.1:1143\"]\n", 1, &["there is no user", "passwd-file"]);
    refused("[listen]\nadmin_http = [\"0.0.0.0:1080\"]\n", 2, &["token"]);
    refused("[[auth.passdb]]\ndriver = \"passwd-file\"\n", 1, &["needs path"]);
    refused(
        "[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"x\"\ndefault_scheme = \"ROT13\"\n",
        4,
        &["SSHA512"],
    );
    refused("[[auth.passdb]]\npath = \"x\"\n", 1, &["lacks driver"]);
    refused(
        "[[auth.passdb]]\ndriver = \"static\"\npassword = \"x\"\npath = \"u\"\n",
        4,
        &["does not use this key"],
    );
    refused("[cluster]\nlease = \"10m\"\n", 2, &["duration from 1s to 60s"]);
    refused("[cluster]\nfrozen_read_max = \"1h\"\n", 2, &["at most 10m"]);
    refused("[cluster]\nvoters = 2\n", 2, &["cluster.voters", "at least 3"]);
    refused("[replication]\nslot = 16\n", 2, &["0 to 15"]);
    refused("[auth]\nfailure_delay = \"20s\"\n", 2, &["failure_delay_max"]);
    refused("[limits]\nrecipients = 0\n", 2, &["1 to 100000"]);
}

#[test]
fn ports_that_the_system_chooses_do_not_collide() {
    loaded("[listen]\nadmin_http = [\"127.0.0.1:0\"]\npeer = \"127.0.0.1:0\"\n");
}

#[test]
fn account_directories_must_be_separate_and_below_the_root() {
    for good in ["{domain}/{local}", "{user}", "{hash:2}/{user}", "{domain}/{hash:1}/{local}", "users/{user}"]
    {
        loaded(&format!("[mail]\naccount_dir = \"{good}\"\n"));
    }
    for bad in [
        "",
        "{local}",
        "{domain}",
        "/{user}",
        "{user}/",
        "../{user}",
        "a//{user}",
        "{usr}",
        "{user",
        "user}",
        "{hash:9}/{user}",
        ".x/{user}",
    ] {
        assert_eq!(errors_of(&format!("[mail]\naccount_dir = \"{bad}\"\n")).len(), 1, "{bad}");
    }
}

#[test]
fn uidl_formats_must_tell_messages_apart() {
    for good in ["%08Xu%08Xv", "%u", "%v.%u", "UID%u-%v", "%f", "%g", "%v-%f"] {
        loaded(&format!("[quirks]\npop3_uidl_format = \"{good}\"\n"));
    }
    for bad in [
        "",
        "%v",
        "%",
        "%08X",
        "%m",
        "%8f",
        "%Xg",
        "%u %v",
        "%99999999999999999999u",
        "%u%v%u%v%u%v%u%v",
        "ü%u",
    ] {
        assert_eq!(errors_of(&format!("[quirks]\npop3_uidl_format = \"{bad}\"\n")).len(), 1, "{bad}");
    }
}

#[test]
fn hostile_files_are_refused_without_harm() {
    let deep = format!("x = {}1{}", "[".repeat(100_000), "]".repeat(100_000));
    let keys = format!("{} = 1", vec!["a"; 100_000].join("."));
    for text in [deep.as_str(), keys.as_str(), &"[".repeat(100_000), &"\"".repeat(10_001), "é = 1"] {
        assert!(load(text, Path::new("roost.toml")).is_err());
    }
}

#[test]
fn a_character_that_only_looks_like_syntax_is_named() {
    for (line, named) in [
        ("id =\u{a0}1", "U+00A0 is a no-break space"),
        ("\u{a0} id = 1", "U+00A0"),
        ("state_dir = \u{201c}x\u{201d}", "typographic quote"),
        ("id\u{200b} = 1", "invisible"),
    ] {
        let errors = super::parse(&format!("[node]\n{line}\n"), "roost.toml".as_ref()).unwrap_err();
        assert!(errors[0].to_string().contains(named), "{errors:?}");
    }
}
