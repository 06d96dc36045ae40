//! The fields of a user's entry in any database, with Dovecot's names.
//!
//! A field that restricts logins is never ignored. If Roost cannot enforce it, the user cannot log in.

use std::collections::BTreeMap;
use std::path::{Component, PathBuf};

use model::user::UserName;

use crate::passdb::{Network, PassdbEntry, ReturnedName, Secret};
use crate::scheme::{Scheme, SchemeError, StoredPassword};
use crate::variables::Template;

/// The one refusal that does not apply to a login with a Kerberos ticket.
pub(crate) const NO_PASSWORD: &str = "the user's password is empty or locked";
/// The restrictions that Roost enforces.
const ENFORCED: [&str; 6] =
    ["allow_nets", "allow_real_nets", "nologin", "fail", "noauthenticate", "proxy_maybe"];
/// An unknown field that contains one of these words is treated as a restriction.
const RESTRICTING: [&str; 8] =
    ["allow_", "deny", "disable", "nologin", "noauth", "fail", "delay_until", "proxy"];
/// The other known fields. These may also have the prefix `userdb_`.
const OTHERS: [&str; 22] = [
    "admin_of",
    "quota_group",
    "quota_group_rule",
    "sieve",
    "mail_driver",
    "quota_storage_size",
    "quota_message_count",
    "mail_path",
    "nopassword",
    "nodelay",
    "reason",
    "user",
    "username",
    "domain",
    "account",
    "home",
    "mail",
    "uid",
    "gid",
    "system_groups_user",
    "mail_access_groups",
    "acl_groups",
];

/// Parses space-separated `key=value` pairs. A key without a value means "yes".
pub(super) fn parse(bytes: &[u8]) -> BTreeMap<String, String> {
    let pair = |bytes: &[u8]| {
        // An extra colon before the first field is a common mistake.
        let pair = decode_text(bytes);
        let pair = pair.trim_start_matches(':');
        let (key, value) = pair.split_once('=').unwrap_or((pair.trim_end_matches(':'), "yes"));
        (!key.is_empty()).then(|| (key.to_ascii_lowercase(), value.to_owned()))
    };
    bytes.split(u8::is_ascii_whitespace).filter_map(pair).collect()
}

/// Whether Roost uses a field, or knows that it needs not.
pub fn is_known_field(key: &str) -> bool {
    let bare = key.strip_prefix("userdb_").unwrap_or(key);
    is_restriction(key)
        || OTHERS.contains(&bare)
        || bare.starts_with("quota_rule")
        || autoexpunge_mailbox(key).is_some()
}

/// The mailbox in a field such as `namespace/inbox/mailbox/Trash/autoexpunge`, which Dovecot 2.4 also takes without
/// the namespace.
pub fn autoexpunge_mailbox(key: &str) -> Option<&str> {
    let path = key.strip_prefix("userdb_").unwrap_or(key);
    let path = path.strip_suffix("/autoexpunge").or_else(|| path.strip_suffix("/mailbox_autoexpunge"))?;
    path.strip_prefix("mailbox/")
        .or_else(|| Some(path.strip_prefix("namespace/")?.split_once("/mailbox/")?.1))
}

pub(super) fn is_restriction(key: &str) -> bool {
    // A `userdb_` field can be any plugin's setting, so only the start of its name is matched.
    let word =
        |word: &&str| key.strip_prefix("userdb_").map_or(key.contains(*word), |bare| bare.starts_with(*word));
    key == "host" || RESTRICTING.iter().any(word)
}

fn is_set(entry: &PassdbEntry, key: &str) -> bool {
    let is_no = |value: &str| ["n", "no", "false", "0"].iter().any(|no| value.eq_ignore_ascii_case(no));
    entry.extra.get(key).is_some_and(|value| !is_no(value))
}

/// Fails if a restriction would not be enforced, because it is unknown or is in the `columns` before the
/// extra fields.
pub(super) fn check_restrictions(
    entry: &PassdbEntry,
    columns: impl Iterator<Item = String>,
) -> Result<(), String> {
    // With `proxy_maybe`, Dovecot serves a user of its own host even if `proxy` is set too.
    let is_decided_by_host = |key: &str| {
        is_set(entry, "proxy_maybe")
            && (key == "host" || (key == "proxy" && entry.extra.contains_key("host")))
    };
    let is_enforced = |key: &str| ENFORCED.contains(&key) || is_decided_by_host(key);
    let is_unknown = |key: &&String| is_restriction(key) && !is_enforced(key) && is_set(entry, key);
    if let Some(key) = entry.extra.keys().find(is_unknown) {
        return Err(format!("Roost cannot obey the field {key:?}"));
    }
    for column in columns {
        let is_named = |key: &&str| column.split_whitespace().any(|word| word.split('=').next() == Some(key));
        if let Some(key) = ENFORCED.into_iter().find(is_named) {
            return Err(format!("the field {key} must come after the seventh colon"));
        }
    }
    Ok(())
}

/// Obeys `proxy_maybe`: a user whose `host` is another server may not log in here.
pub(super) fn refuse_other_host(entry: &mut PassdbEntry, local_hosts: &[String]) {
    let Some(host) = entry.extra.get("host").filter(|_| is_set(entry, "proxy_maybe")) else { return };
    if host.is_empty() || local_hosts.iter().any(|local| local.eq_ignore_ascii_case(host)) {
        return;
    }

    entry.refusal = Some(format!("the user's host {host:?} is not in auth.local_hosts"));
    entry.password = Secret::Never;
    // This is what the field means for another host, and [`refusal`] finds it.
    entry.extra.remove("proxy_maybe");
    entry.extra.insert("proxy".to_owned(), "yes".to_owned());
}

/// Fills the entry in from its extra fields and its `home` column.
pub(super) fn apply(entry: &mut PassdbEntry, home: &str, realm: Option<&str>) -> Result<(), String> {
    let field = |key: &str| entry.extra.get(&format!("userdb_{key}")).or_else(|| entry.extra.get(key));
    let name = |key: &str, text: &str| {
        UserName::parse(text, realm).map_err(|error| format!("{key}={text}: {error}"))
    };

    let mut spelled = match field("user") {
        Some(user) => expand(user, entry.user.as_str())?,
        None => entry.user.to_string(),
    };
    if field("username").or(field("domain")).is_some() {
        let (local, domain) = split_name(&spelled);
        // Many schemas keep the whole address in `username`.
        let (local, own_domain) = split_name(field("username").map_or(local, String::as_str));
        let domain = field("domain").map(String::as_str).or(own_domain).or(domain);
        spelled = domain.map_or_else(|| local.to_owned(), |domain| format!("{local}@{domain}"));
    }
    let is_named = ["user", "username", "domain"].into_iter().any(|key| field(key).is_some());
    let target = if is_named { name("user", &spelled)? } else { entry.user.clone() };
    let is_bare = !spelled.contains('@');
    // This adds the realm.
    spelled.push_str(&target.as_str()[spelled.len()..]);

    let template = field("home").map_or(home, String::as_str);
    let home = home_of(template, target.as_str())?;
    let returned = if spelled == entry.user.as_str() {
        None
    } else {
        Some(ReturnedName { home: home_of(template, &spelled)?, name: spelled, is_bare })
    };

    // Dovecot 2.4 has two fields for the location.
    let driver = field("mail_driver").map_or("maildir", String::as_str);
    let mail = field("mail").cloned().or_else(|| Some(format!("{driver}:{}", field("mail_path")?)));
    if let Some(account) = entry.extra.get("userdb_account") {
        entry.account = name("userdb_account", account)?;
    }

    let networks = |key: &str| {
        let parse = |list: &String| {
            // Some panels put a `note=...` into the list. It admits nobody.
            let networks: Vec<&str> = list.split(',').filter(|part| !part.contains('=')).collect();
            Network::parse_list(&networks.join(",")).ok_or_else(|| format!("{key} is not a list of networks"))
        };
        entry.extra.get(key).map(parse).transpose()
    };
    entry.allow_nets = networks("allow_nets")?;
    entry.allow_real_nets = networks("allow_real_nets")?;

    for key in ["quota_group", "userdb_quota_group"] {
        if let Some(group) = entry.extra.get_mut(key).filter(|group| group.contains('%')) {
            *group = expand(group, target.as_str())?;
        }
    }

    entry.home = home;
    entry.returned = returned;
    entry.mail = mail;
    entry.nologin = is_set(entry, "nologin");
    entry.alias_of = Some(target).filter(|target| *target != entry.user);
    Ok(())
}

fn split_name(name: &str) -> (&str, Option<&str>) {
    name.split_once('@').map_or((name, None), |(local, domain)| (local, Some(domain)))
}

/// Replaces Dovecot's variables for the user. Any other variable is an error, because it would give all users one home.
fn expand(text: &str, user: &str) -> Result<String, String> {
    let template = Template::of_user(text)
        .ok_or_else(|| format!("{text:?} has an unknown variable: use %u, %n, %d or %%"))?;
    Ok(template.expand(|variable| variable.filtered(user.to_owned())))
}

fn home_of(template: &str, user: &str) -> Result<Option<PathBuf>, String> {
    let text = expand(template, user)?;
    if text.is_empty() {
        return Ok(None);
    }

    let path = PathBuf::from(&text);
    let climbs = path.components().any(|part| part == Component::ParentDir);
    if !path.is_absolute() || climbs || text.chars().any(char::is_control) {
        return Err(format!("the home {text:?} is not an absolute path"));
    }
    Ok(Some(path))
}

/// Whether the entry has a restriction that Roost cannot enforce, and that therefore forbids any login.
pub fn has_unenforced_restriction(entry: &PassdbEntry) -> bool {
    check_restrictions(entry, std::iter::empty()).is_err()
}

/// Why the entry's fields forbid any login.
pub(crate) fn refusal(entry: &PassdbEntry) -> Option<String> {
    let failing = ["fail", "noauthenticate"].into_iter().find(|field| entry.extra.contains_key(*field));
    failing
        .map(|field| format!("the user's entry has the field {field}"))
        .or_else(|| check_restrictions(entry, std::iter::empty()).err())
}

/// Whether an entry does nothing but name the user whose password the next passdb checks. One with a restriction does
/// not count, because the next passdb's entry would lack it.
pub(crate) fn only_renames(entry: &PassdbEntry) -> bool {
    const SKIP: &str = "noauthenticate";
    let checks_no_password = entry.refusal.as_deref() == Some(NO_PASSWORD) || entry.extra.contains_key(SKIP);
    let is_restricted = entry.extra.keys().any(|key| key != SKIP && is_restriction(key));
    entry.alias_of.is_some() && checks_no_password && !is_restricted
}

/// Sets the entry's password from its stored text, or records that it is empty or locked.
pub(super) fn set_password(
    entry: &mut PassdbEntry,
    written: &str,
    default: Scheme,
) -> Result<(), SchemeError> {
    let hash = written.trim();
    // passwd(5) locks an account with these.
    let is_locked = default != Scheme::Plain && (hash.starts_with(['*', '!']) || hash == "x");

    if hash.is_empty() && is_set(entry, "nopassword") {
        entry.password = Secret::Any;
    } else if hash.is_empty() || is_locked {
        entry.refusal = Some(NO_PASSWORD.to_owned());
    } else {
        entry.password = Secret::Stored(stored(written, default)?);
    }
    Ok(())
}

/// Parses the password column. Spaces around a hash are ignored, but trailing spaces are part of a plaintext
/// password.
fn stored(written: &str, default: Scheme) -> Result<StoredPassword, SchemeError> {
    let stored = StoredPassword::parse(written.trim(), default)?;
    stored.check()?;
    if stored.scheme() != Scheme::Plain {
        return Ok(stored);
    }
    let labelled = Some(written.trim_start()).filter(|text| text.starts_with('{'));
    StoredPassword::parse(labelled.unwrap_or(written), default)
}

/// Decodes the bytes as UTF-8 if they are valid UTF-8, and as Latin-1 otherwise.
pub fn decode_text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.iter().copied().map(char::from).collect(), str::to_owned)
}
