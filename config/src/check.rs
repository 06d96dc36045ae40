//! Validation after parsing: value ranges, constraints between keys, and settings that this version does not
//! support.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use auth::scheme::StoredPassword;
use auth::variables::{Template, VariableSource};
use auth::{Scheme, UserName};
use model::MailboxName;

use crate::file::Reader;
use crate::keys::{Auth, Cluster, Config, Listen, Mail, PassdbEntry};
use crate::section::Section as _;
use crate::value::{Direction, Driver, Endpoint, Mechanism, ReplicationMode, Size};

pub(crate) fn check(config: &Config, reader: &mut Reader<'_>) {
    node(config, reader);
    mail(&config.mail, reader);
    mailboxes(&config.mail, reader);
    sieve(config, reader);
    acl(config, reader);
    crate::check_hooks::check(config, reader);
    crate::check_operation::check(config, reader);
    listen(config, reader);
    tls(config, reader);
    auth(config, reader);
    cluster(config, reader);
    replication(config, reader);
    limits(config, reader);
    quirks(config, reader);
}

/// Upper limit of `node.weight`. Finer steps would make no noticeable difference to a node's share of
/// accounts.
const WEIGHT_MAX: u16 = 1000;

fn node(config: &Config, reader: &mut Reader<'_>) {
    let node = &config.node;
    if node.id == 0 {
        reader.complain_at("node.id", "write a number from 1 to 255");
    }
    if !(1..=WEIGHT_MAX).contains(&node.weight) {
        let advice = format!("write a number from 1 to {WEIGHT_MAX}; `roost cluster drain` empties a node");
        reader.complain_at("node.weight", advice);
    }
    if node.name.as_ref().is_some_and(|name| !is_label(name)) {
        reader.complain_at("node.name", "a name must consist of 1 to 63 letters, digits, - and _");
    }
    if node
        .run_as
        .as_ref()
        .is_some_and(|user| user.split(':').count() > 2 || user.split(':').any(str::is_empty))
    {
        reader.complain_at("node.run_as", "write \"user\" or \"user:group\"");
    }
    if is_within(&node.state_dir, &config.mail.root) || is_within(&config.mail.root, &node.state_dir) {
        let advice = "state_dir and mail.root must not contain each other: state is private to this node and \
         belongs on a local disk; choose a separate directory, such as \"/var/lib/roost\"";
        reader.complain_at("node.state_dir", advice);
    }
}

fn mail(mail: &Mail, reader: &mut Reader<'_>) {
    if mail
        .alternative_volume()
        .is_some_and(|other| is_within(other, &mail.root) || is_within(&mail.root, other))
    {
        let advice = "mail.alternative and mail.root must not contain each other; choose a directory on \
             another volume";
        reader.complain_at("mail.alternative", advice);
    }
    if let Err(advice) = account_dir(&mail.account_dir) {
        reader.complain_at("mail.account_dir", advice);
    }
    if !mail.observe.is_zero() {
        check_duration(
            reader,
            "mail.observe",
            mail.observe,
            Duration::from_millis(100),
            Duration::from_secs(3600),
        );
    }
    let delimiter = &mail.recipient_delimiter;
    if delimiter
        .chars()
        .any(|c| !c.is_ascii_punctuation() || matches!(c, '@' | '.' | '"' | '\\' | '/' | '<' | '>'))
    {
        reader.complain_at(
            "mail.recipient_delimiter",
            "write punctuation such as \"+\" or \"-\", or \"\" for none",
        );
    }
}

fn mailboxes(mail: &Mail, reader: &mut Reader<'_>) {
    let mut names = HashSet::new();
    for (index, mailbox) in mail.mailbox.iter().enumerate() {
        let advice = match MailboxName::new(&mailbox.name).map(|name| names.insert(name)) {
            Ok(true) => continue,
            Ok(false) => "this mailbox is configured twice; merge the entries".to_owned(),
            Err(why) => format!("{why}; write a name such as \"Sent\" or \"Archive/2026\""),
        };
        reader.complain_at(&format!("mail.mailbox[{index}].name"), advice);
    }
}

fn sieve(config: &Config, reader: &mut Reader<'_>) {
    if config.sieve.submission.as_deref().is_some_and(|to| !is_host_and_port(to)) {
        reader.complain_at("sieve.submission", "write a host and port such as \"127.0.0.1:25\"");
    }
    let is_part = |byte: u8| byte.is_ascii_graphic() && byte != b':';
    for name in &config.sieve.protected_headers {
        if name.is_empty() || !name.bytes().all(is_part) {
            reader
                .complain_at("sieve.protected_headers", "write names without colons, such as \"X-Verified\"");
        } else if name.eq_ignore_ascii_case("Subject") {
            let advice = "remove Subject: every script may change it (RFC 5293 §6)";
            reader.complain_at("sieve.protected_headers", advice);
        }
    }
}

fn acl(config: &Config, reader: &mut Reader<'_>) {
    let prefix = &config.acl.prefix;
    if prefix.is_empty()
        || prefix.eq_ignore_ascii_case("inbox")
        || prefix.chars().any(|c| "/%*\\".contains(c) || c.is_control())
    {
        reader.complain_at("acl.prefix", "write the name of one level, such as \"shared\"");
    }
}

/// Checks that the template gives every account its own directory below `mail.root`.
fn account_dir(template: &str) -> Result<(), String> {
    let mut names = HashSet::new();
    let mut rest = template;
    let mut literal = String::new();
    while let Some((before, after)) = rest.split_once('{') {
        literal.push_str(before);
        literal.push('x');
        let (name, after) = after.split_once('}').ok_or_else(|| "a { has no }".to_owned())?;
        let hash = name.strip_prefix("hash:").and_then(|digits| digits.parse::<u8>().ok());
        if !matches!(name, "domain" | "local" | "user")
            && !hash.is_some_and(|digits| (1..=8).contains(&digits))
        {
            return Err(format!(
                "unknown {{{name}}}; use {{domain}}, {{local}}, {{user}} or {{hash:N}} with N \
                 from 1 to 8"
            ));
        }
        names.insert(name);
        rest = after;
    }
    literal.push_str(rest);
    if literal.contains('}') || literal.chars().any(char::is_control) {
        return Err(
            "braces may only enclose a variable name, and control characters are not allowed".to_owned()
        );
    }
    let parts = literal.split('/');
    if parts.into_iter().any(|part| part.is_empty() || part.starts_with('.')) {
        return Err("write a relative path whose parts are not empty and do not start with a dot".to_owned());
    }
    let unique = names.contains("user") || (names.contains("local") && names.contains("domain"));
    if unique {
        return Ok(());
    }
    Err("two accounts would share a directory; write {user}, or both {domain} and {local}".to_owned())
}

fn listen(config: &Config, reader: &mut Reader<'_>) {
    let Listen { sasl, admin_http, peer, .. } = &config.listen;
    let endpoints = config.listen.all().map(|(name, listener)| (name, &listener.address));
    let endpoints = endpoints.chain(admin_http.iter().map(|endpoint| ("admin_http", endpoint)));
    let mut taken = HashMap::new();
    for (name, endpoint) in endpoints.chain(peer.iter().map(|endpoint| ("peer", endpoint))) {
        // Any number of listeners may ask the system for a free port.
        let free_port = matches!(endpoint, Endpoint::Tcp(address) if address.port() == 0);
        if let Some(other) = taken.insert(endpoint, name).filter(|_| !free_port) {
            reader.complain_at(
                &format!("listen.{name}"),
                format!("{endpoint} is already taken by listen.{other}; write another port"),
            );
        }
    }
    for (name, _) in config.listen.all().filter(|(_, listener)| listener.proxy_protocol) {
        if matches!(name, "sasl" | "quota_policy") {
            reader.complain_at(&format!("listen.{name}"), "this listener does not support proxy_protocol");
        } else if config.auth.trusted_networks.is_empty() {
            reader.complain_at(
                &format!("listen.{name}"),
                "proxy_protocol needs the load balancer in auth.trusted_networks",
            );
        }
    }
    let loopback = |endpoint: &Endpoint| match endpoint {
        Endpoint::Tcp(address) => address.ip().is_loopback(),
        Endpoint::Unix(_) => true,
    };
    if !sasl.iter().all(|listener| loopback(&listener.address)) {
        let advice = "this listener receives passwords in plain text; listen on 127.0.0.1 or a UNIX socket";
        reader.complain_at("listen.sasl", advice);
    }
    if !admin_http.iter().all(loopback) && config.metrics.token.is_none() && config.api.tokens.is_empty() {
        let advice = "a non-loopback address needs a token; set token = \"...\" in [metrics], or listen on \
             127.0.0.1";
        reader.complain_at("listen.admin_http", advice);
    }
    if config
        .metrics
        .token
        .as_ref()
        .is_some_and(|token| token.len() < 8 || !token.chars().all(|c| c.is_ascii_graphic()))
    {
        reader.complain_at("metrics.token", "write 8 printable characters or more, without spaces");
    }
    if admin_http.iter().any(|endpoint| matches!(endpoint, Endpoint::Unix(_))) {
        reader.complain_at("listen.admin_http", "write an address and port");
    }
    if matches!(peer, Some(Endpoint::Unix(_))) {
        reader
            .complain_at("listen.peer", "other hosts cannot reach a UNIX socket; write an address and port");
    }
}

fn tls(config: &Config, reader: &mut Reader<'_>) {
    let pairs = [
        ("tls", &config.tls.certificate, &config.tls.key),
        ("cluster.tls", &config.cluster.tls.certificate, &config.cluster.tls.key),
    ];
    for (section, certificate, key) in pairs {
        match (certificate, key) {
            (Some(_), None) => {
                reader.complain_at(&format!("{section}.certificate"), "write its key = \"...\" too")
            }
            (None, Some(_)) => {
                reader.complain_at(&format!("{section}.key"), "write its certificate = \"...\" too")
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }
    let mut names = HashSet::new();
    for (index, sni) in config.tls.sni.iter().enumerate() {
        if sni.name.strip_prefix("*.").unwrap_or(&sni.name).contains(['*', '?', ' ', ',']) {
            let advice = "write one name, such as \"mail.example.org\" or \"*.example.org\"";
            reader.complain_at(&format!("tls.sni[{index}].name"), advice);
        }
        if !names.insert(sni.name.to_ascii_lowercase()) {
            reader.complain_at(&format!("tls.sni[{index}].name"), "this name has a certificate already");
        }
    }
}

fn auth(config: &Config, reader: &mut Reader<'_>) {
    let Auth { mechanisms, default_realm, failure_delay, failure_delay_max, passdb, .. } = &config.auth;
    let mut seen: Vec<Mechanism> = Vec::new();
    for mechanism in mechanisms {
        let name = mechanism.name();
        if seen.contains(mechanism) {
            reader.complain_at("auth.mechanisms", format!("{name} is listed twice"));
        }
        seen.push(*mechanism);
    }
    if default_realm.as_ref().is_some_and(|realm| {
        realm.is_empty() || realm.starts_with('.') || realm.contains(['/', '@', '\\']) || realm.contains("..")
    }) {
        reader.complain_at("auth.default_realm", "write a domain such as \"example.org\"");
    }
    if failure_delay > failure_delay_max {
        reader.complain_at("auth.failure_delay", "it is longer than failure_delay_max; write a shorter one");
    }
    check_duration(
        reader,
        "auth.failure_delay_max",
        *failure_delay_max,
        Duration::ZERO,
        Duration::from_secs(60),
    );
    let forgive = config.auth.failure_forgive;
    check_duration(
        reader,
        "auth.failure_forgive",
        forgive,
        Duration::from_secs(1),
        Duration::from_secs(86_400),
    );
    for (index, entry) in passdb.iter().enumerate() {
        passdb_entry(entry, &format!("auth.passdb[{index}]"), reader);
    }
    for (index, entry) in config.auth.userdb.iter().enumerate() {
        passdb_entry(entry, &format!("auth.userdb[{index}]"), reader);
        if entry.master.is_some() {
            reader.complain_at(
                &format!("auth.userdb[{index}].master"),
                "only a passdb has master users; remove this key",
            );
        }
    }
    let has_no_users = |entry: &PassdbEntry| matches!(entry.driver, Driver::Oauth2 | Driver::Http);
    if config.auth.userdb.is_empty() && !passdb.is_empty() && passdb.iter().all(has_no_users) {
        reader.complain_at(
            "auth.passdb",
            "these passdbs only check logins; add an [[auth.userdb]] that knows the users",
        );
    }
    check_duration(reader, "auth.cache", config.auth.cache, Duration::ZERO, Duration::from_secs(3600));
    if config.auth.username_format.as_deref().is_some_and(|format| !is_stable_format(format)) {
        reader.complain_at(
            "auth.username_format",
            "write a format that leaves its own result unchanged, such as \"%n\"",
        );
    }
    let Listen { imap, imaps, pop3, pop3s, lmtp, managesieve, .. } = &config.listen;
    if passdb.is_empty()
        && !config.is_edge()
        && ![imap, imaps, pop3, pop3s, lmtp, managesieve].iter().all(|list| list.is_empty())
    {
        let advice = "there is no user database; add [[auth.passdb]] with driver = \"passwd-file\" and \
             path = \"users\"";
        reader.complain_at("auth.passdb", advice);
    }
}

/// Other nodes and sites look a user up by the formatted name, so the format is applied more than once.
fn is_stable_format(format: &str) -> bool {
    let Ok(format) = Template::parse(format) else { return false };
    let once = UserName::parse("local@domain", None).ok().and_then(|name| format.rename(name));
    format.sources().all(|source| *source == VariableSource::User)
        && once.is_some_and(|once| format.rename(once.clone()) == Some(once))
}

fn passdb_entry(entry: &PassdbEntry, path: &str, reader: &mut Reader<'_>) {
    let is_userdb = path.starts_with("auth.userdb");
    let is_general = |key: &str| match key {
        "deny" | "continue_on_failure" | "mechanisms" | "unchecked_app_passwords" => !is_userdb,
        "settings" => !matches!(entry.driver, Driver::PasswdFile | Driver::Static),
        _ => ["driver", "master", "username_format", "default_fields", "override_fields"].contains(&key),
    };
    let needed = match entry.driver {
        Driver::PasswdFile | Driver::Lua => ["path", "default_scheme"].as_slice(),
        Driver::Static if is_userdb && entry.password.is_none() => &["allow_all_users"],
        Driver::Static => &["password", "users"],
        Driver::Pam => &["service"],
        Driver::Passwd => &[],
        Driver::Http => &["url", "tls_ca_cert_file"],
        Driver::Dict => &["default_scheme", "dovecot_file", "url"],
        Driver::Oauth2 => &["dovecot_file", "url", "jwks_url", "issuers", "audience", "tls_ca_cert_file"],
        Driver::Sql => {
            &["default_scheme", "dovecot_file", "url", "password_query", "user_query", "iterate_query"]
        }
        Driver::Ldap => &[
            "default_scheme",
            "dovecot_file",
            "url",
            "base",
            "dn",
            "auth_bind_userdn",
            "pass_filter",
            "pass_attrs",
            "user_filter",
            "user_attrs",
            "iterate_filter",
            "iterate_attrs",
            "dnpass",
            "auth_bind",
            "tls",
            "tls_ca_cert_file",
        ],
    };
    if needed.contains(&"url")
        && entry.url.is_none()
        && entry.dovecot_file.is_none()
        && entry.jwks_url.is_none()
        && entry.settings.is_empty()
    {
        reader.complain_at(
            &format!("{path}.url"),
            format!("{} needs url or dovecot_file", entry.driver.name()),
        );
    }
    for &key in PassdbEntry::KEYS.iter().filter(|key| !is_general(key)) {
        let place = format!("{path}.{key}");
        if reader.has(&place) && !needed.contains(&key) {
            reader.complain_at(
                &place,
                format!("driver {} does not use this key; remove it", entry.driver.name()),
            );
        }
    }
    if needed.contains(&"path") && entry.path.is_none() && !reader.has_error(&format!("{path}.driver")) {
        reader.complain_at(&format!("{path}.path"), format!("{} needs path = \"...\"", entry.driver.name()));
    }
    if entry.default_scheme.as_ref().is_some_and(|name| Scheme::from_name(name).is_none()) {
        let known = Scheme::all().map(Scheme::name).collect::<Vec<_>>().join(", ");
        reader.complain_at(
            &format!("{path}.default_scheme"),
            format!("unknown scheme; expected one of {known}"),
        );
    }
    if entry.username_format.as_deref().is_some_and(|format| Template::of_user(format).is_none()) {
        reader.complain_at(&format!("{path}.username_format"), "use only %u, %n and %d");
    }
    let checks_only_passwords = matches!(entry.driver, Driver::Pam | Driver::Oauth2 | Driver::Http);
    if entry.deny == Some(true) && (checks_only_passwords || entry.master == Some(true)) {
        reader.complain_at(
            &format!("{path}.deny"),
            "this passdb cannot be a deny list; use a separate passwd-file",
        );
    }
    if is_userdb && entry.driver == Driver::Oauth2 {
        reader.complain_at(&format!("{path}.driver"), "oauth2 can only be a passdb");
    }
    if needed.contains(&"password") && entry.deny != Some(true) {
        let password = format!("{path}.password");
        match entry.password.as_deref().unwrap_or_default() {
            "" => reader.complain_at(&password, "static needs password = \"...\""),
            text => {
                if let Err(error) = StoredPassword::parse(text, Scheme::Plain) {
                    reader.complain_at(&password, error.to_string());
                }
            }
        }
    }
}

/// Upper limit of `cluster.groups`. More Raft groups do not improve throughput.
const GROUPS_MAX: u16 = 64;

/// Upper limit of `cluster.frozen_read_max`, which bounds how stale a read-only session can become.
const FROZEN_READ_MAX: Duration = Duration::from_secs(600);

fn cluster(config: &Config, reader: &mut Reader<'_>) {
    let Cluster { site, lease, frozen_read_max, groups, member, tls } = &config.cluster;
    if !is_label(site) {
        reader.complain_at("cluster.site", "a name must consist of 1 to 63 letters, digits, - and _");
    }
    check_duration(reader, "cluster.lease", *lease, Duration::from_secs(1), Duration::from_secs(60));
    if *frozen_read_max > FROZEN_READ_MAX {
        reader.complain_at("cluster.frozen_read_max", "write a duration of at most 10m");
    }
    if !(1..=GROUPS_MAX).contains(groups) {
        reader.complain_at("cluster.groups", format!("write a number from 1 to {GROUPS_MAX}"));
    }
    let mut ids = HashSet::new();
    for (index, entry) in member.iter().enumerate() {
        let path = format!("cluster.member[{index}]");
        if entry.id == 0 || !ids.insert(entry.id) {
            reader
                .complain_at(&format!("{path}.id"), "write a number from 1 to 255 that no other member has");
        }
        if !is_host_and_port(&entry.peer) {
            reader.complain_at(&format!("{path}.peer"), "write a host and port such as \"10.0.0.1:7001\"");
        }
    }
    if !member.is_empty() && !config.is_edge() && !ids.contains(&config.node.id) {
        reader.complain_at(
            "cluster.member",
            format!("this node, id {}, is not among the members; add it", config.node.id),
        );
    }
    if tls.certificate.is_some() && tls.ca.is_none() {
        reader.complain_at("cluster.tls.certificate", "write the ca = \"...\" that signed it too");
    }
    if tls.ca.is_some() && tls.certificate.is_none() && tls.key.is_none() {
        reader.complain_at("cluster.tls.ca", "write this node's certificate = \"...\" and key = \"...\" too");
    }
    if tls.revoked.is_some() && tls.ca.is_none() {
        reader.complain_at("cluster.tls.revoked", "write the ca = \"...\" that signed them too");
    }
    if member.len() > 1 && !config.is_edge() {
        if tls.ca.is_none() {
            let advice = "cluster members check each other's certificates; create them with `roost cluster \
             pki` and set ca, certificate and key in [cluster.tls]";
            reader.complain_at("cluster.member[1]", advice);
        }
        if config.listen.peer.is_none() {
            reader.complain_at(
                "listen.peer",
                "the other members need to connect to this node; set its address and port",
            );
        }
    }
}

fn replication(config: &Config, reader: &mut Reader<'_>) {
    if config.replication.slot > 15 {
        reader.complain_at("replication.slot", "write a number from 0 to 15");
    }
    if config.replication.standby_imap && !config.replication.standby {
        reader.complain_at("replication.standby_imap", "this key applies only to a standby site; remove it");
    }
    let sites = &config.replication.site.0;
    if sites.is_empty() {
        if config.replication.standby {
            reader.complain_at(
                "replication.standby",
                "a standby needs at least one peer site; add a [[replication.site]]",
            );
        }
        return;
    }
    if config.listen.peer.is_none() {
        reader
            .complain_at("listen.peer", "peer sites need to connect to this node; set its address and port");
    }
    if config.cluster.tls.ca.is_none() {
        let advice = "sites check each other's certificates: make them with `roost cluster pki`, and name them in \
                      [cluster.tls]";
        reader.complain_at("replication.site", advice);
    }
    for (index, site) in sites.iter().enumerate() {
        let key = |key: &str| format!("replication.site[{index}].{key}");
        if site.name == config.cluster.site || sites.iter().take(index).any(|other| other.name == site.name) {
            reader.complain_at(
                &key("name"),
                "write the other site's own cluster.site; list each site only once",
            );
        }
        let taken =
            site.slot == config.replication.slot || sites.iter().take(index).any(|o| o.slot == site.slot);
        if taken || site.slot > 15 {
            let advice = "write the other site's own replication.slot, 0 to 15; slots must be unique";
            reader.complain_at(&key("slot"), advice);
        }
        if site.peers.is_empty() {
            reader.complain_at(&key("peers"), "write the listen.peer of the other site's nodes");
        }
        let is_waited_for = matches!(site.mode, ReplicationMode::SemiPrefer | ReplicationMode::SemiRequire);
        if site.direction == Direction::Receive && is_waited_for {
            let advice = "a semi-synchronous mode cannot wait for a site that is sent nothing; set mode = \
                 \"async\"";
            reader.complain_at(&key("direction"), advice);
        }
    }
    for (index, accounts) in config.replication.accounts.0.iter().enumerate() {
        if accounts.mode == ReplicationMode::Standby {
            let advice =
                "standby applies to a whole site, not to accounts; use async, semi-prefer or semi-require";
            reader.complain_at(&format!("replication.accounts[{index}].mode"), advice);
        }
    }
}

fn limits(config: &Config, reader: &mut Reader<'_>) {
    let limits = &config.limits;
    let sizes = [
        ("limits.message_size", limits.message_size, Size(1 << 10), Size(2 << 30)),
        ("limits.imap_line", limits.imap_line, Size(8 << 10), Size::mebibytes(16)),
        ("limits.imap_literal", limits.imap_literal, Size(1 << 10), Size::mebibytes(64)),
    ];
    for (key, size, least, most) in sizes {
        if size < least || size > most {
            reader.complain_at(key, format!("write a size from {} to {} bytes", least.0, most.0));
        }
    }
    let counts = [
        ("limits.connections", limits.connections, 1_000_000),
        ("limits.connections_per_user", limits.connections_per_user, 1_000_000),
        ("limits.connections_unauthenticated", limits.connections_unauthenticated, 1_000_000),
        ("limits.mailboxes", limits.mailboxes, 1_000_000),
        ("limits.recipients", limits.recipients, 100_000),
        ("limits.login_attempts", limits.login_attempts, 1000),
    ];
    for (key, count, most) in counts {
        if count == 0 || count > most {
            reader.complain_at(key, format!("write a number from 1 to {most}"));
        }
    }
    if limits.volume_reserve_percent > 50 {
        reader.complain_at("limits.volume_reserve_percent", "write a number from 0 to 50");
    }
    let day = Duration::from_secs(86_400);
    for (key, duration) in [
        ("limits.login_timeout", limits.login_timeout),
        ("limits.imap_idle_timeout", limits.imap_idle_timeout),
        ("limits.pop3_idle_timeout", limits.pop3_idle_timeout),
        ("limits.managesieve_idle_timeout", limits.managesieve_idle_timeout),
        ("limits.lmtp_idle_timeout", limits.lmtp_idle_timeout),
        ("limits.output_stall", limits.output_stall),
        ("limits.drain_timeout", limits.drain_timeout),
    ] {
        check_duration(reader, key, duration, Duration::from_millis(100), day);
    }
}

fn quirks(config: &Config, reader: &mut Reader<'_>) {
    if !is_uidl_format(&config.quirks.pop3_uidl_format) {
        let advice = "write a format with %u (UID), %f (file name) or %g (GUID), and optionally %v \
                      (UIDVALIDITY), such as \"%08Xu%08Xv\" or \"%v-%u\"; %m is not supported";
        reader.complain_at("quirks.pop3_uidl_format", advice);
    }

    for name in &config.quirks.hidden_capabilities {
        if codec::imap::capability::find(name).is_none() {
            let known: Vec<&str> = codec::imap::capability::optional().collect();
            let advice = format!("{name:?} cannot be hidden; choose from {}", known.join(", "));
            reader.complain_at("quirks.hidden_capabilities", advice);
        }
    }
}

/// Whether the format yields UIDLs that are printable, at most 70 characters long (RFC 1939 §7), and
/// different for each message. The length of a file name or GUID is checked when it is used.
fn is_uidl_format(format: &str) -> bool {
    let mut length = 0_usize;
    let mut is_unique = false;
    let mut rest = format;
    while let Some(c) = rest.chars().next() {
        rest = rest.get(c.len_utf8()..).unwrap_or_default();
        if c != '%' {
            if !c.is_ascii_graphic() {
                return false;
            }
            length += 1;
            continue;
        }
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let (width, after) = rest.split_at(digits);
        let after = after.strip_prefix(['X', 'x']).unwrap_or(after);
        let width = if width.is_empty() { 0 } else { width.parse::<usize>().unwrap_or(usize::MAX) };
        match after.chars().next() {
            Some('u') => is_unique = true,
            // Dovecot truncates or converts a name that has a modifier, and Roost would not.
            Some('f' | 'g') if after.len() == rest.len() => is_unique = true,
            Some('v') => {}
            Some(_) | None => return false,
        }
        length = length.saturating_add(width.max(10));
        rest = after.get(1..).unwrap_or_default();
    }
    is_unique && length <= 70
}

pub(crate) fn check_duration(
    reader: &mut Reader<'_>,
    key: &str,
    value: Duration,
    least: Duration,
    most: Duration,
) {
    if value < least || value > most {
        reader.complain_at(key, format!("write a duration from {least:?} to {most:?}"));
    }
}

/// Whether `inner` is `outer` or a path below it. Symbolic links are not resolved.
fn is_within(inner: &Path, outer: &Path) -> bool {
    inner.starts_with(outer)
}

fn is_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

fn is_host_and_port(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let plausible = bare.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '%'));
        !bare.is_empty() && plausible && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}
