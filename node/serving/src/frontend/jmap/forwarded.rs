//! Reads the fields in which reverse proxies name the hosts that a request has come through.

use std::net::IpAddr;

use axum::http::HeaderMap;
use codec::client_address;

/// The addresses in the first of `X-Forwarded-For`, `Forwarded` (RFC 7239) and `X-Real-IP` that the request has, nearest
/// first. `None` stands for an entry that cannot be read.
pub(super) fn addresses(headers: &HeaderMap) -> Vec<Option<IpAddr>> {
    let read = |name, parse: fn(&str) -> Option<IpAddr>| -> Vec<_> {
        latest_first(headers, name).iter().map(|entry| parse(entry)).collect()
    };

    if headers.contains_key("x-forwarded-for") {
        read("x-forwarded-for", client_address::parse)
    } else if headers.contains_key("forwarded") {
        read("forwarded", address_in_element)
    } else {
        read("x-real-ip", client_address::parse)
    }
}

/// Whether the nearest proxy says that its client has TLS.
pub(super) fn has_tls(headers: &HeaderMap) -> bool {
    latest_first(headers, "x-forwarded-proto").first().is_some_and(|scheme| scheme == "https")
}

/// The entries of all fields of this name. A client writes the earliest ones, and cannot spoil the others.
fn latest_first(headers: &HeaderMap, name: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for field in headers.get_all(name).iter().rev() {
        let text = String::from_utf8_lossy(field.as_bytes());
        entries.extend(text.rsplit(',').map(|entry| entry.trim().to_owned()));
    }
    entries
}

/// Reads an element such as `for="[2001:db8::7]:443";proto=https`.
fn address_in_element(element: &str) -> Option<IpAddr> {
    let mut pairs = element.split(';').filter_map(|pair| pair.trim().split_once('='));
    let (_, node) = pairs.find(|(name, _)| name.eq_ignore_ascii_case("for"))?;
    client_address::parse(node.trim_matches('"'))
}
