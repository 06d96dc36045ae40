//! Checks of values that several sections have: ranges, names, addresses and commands.

use std::path::Path;
use std::time::Duration;

use auth::passdb::SecretText;
use auth::variables::Template;

use crate::file::Reader;
use crate::value::{DatabaseUrl, Size};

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

pub(crate) fn check_memory(size: Size, key: &str, reader: &mut Reader<'_>) {
    if size < Size::mebibytes(1) || size > Size::mebibytes(1 << 16) {
        reader.complain_at(key, "write a size from 1M to 64G");
    }
}

pub(crate) fn check_command(words: &[String], key: &str, reader: &mut Reader<'_>) {
    let has_program = words.first().is_some_and(|program| program.starts_with('/') && !program.contains('%'));
    if !has_program || words.iter().any(|word| Template::of_user(word).is_none()) {
        reader.complain_at(
            key,
            "write an absolute path and its arguments, such as [\"/usr/local/bin/notify\", \"%u\"]",
        );
    }
}

pub(crate) fn check_url(url: Option<&DatabaseUrl>, key: &str, reader: &mut Reader<'_>) {
    let is_http = |url: &str| {
        url.trim().split_once("://").is_some_and(|(scheme, rest)| {
            ["http", "https"].contains(&scheme.to_ascii_lowercase().as_str()) && !rest.is_empty()
        })
    };
    if matches!(url, Some(DatabaseUrl(SecretText::Inline(url))) if !is_http(url)) {
        reader.complain_at(key, "write an https:// or http:// address");
    }
}

pub(crate) fn check_key_pair(
    certificate: Option<&Path>,
    key: Option<&Path>,
    section: &str,
    reader: &mut Reader<'_>,
) {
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

/// Whether the paths are equal, or one is below the other. Symbolic links are not resolved.
pub(crate) fn are_nested(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Whether this can name a site or a node.
pub fn is_label(name: &str) -> bool {
    (1..=63).contains(&name.len())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

pub fn is_host_and_port(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let plausible = bare.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '%'));
        !bare.is_empty() && plausible && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

/// Whether `url` has one of the schemes and a host, and neither credentials nor a query.
pub(crate) fn is_url(url: &str, schemes: &[&str]) -> bool {
    url.trim().split_once("://").is_some_and(|(scheme, rest)| {
        schemes.contains(&scheme.to_ascii_lowercase().as_str())
            && rest.starts_with(|first| first != '/')
            && !rest.contains([' ', '@', '?'])
    })
}
