//! Reads the address by which a proxy names its client.
//!
//! A caller that gets no address must let nobody in. The proxy's own address would often pass `allow_nets`.

use std::net::IpAddr;

/// Reads `192.0.2.7`, `2001:db8::7` and either in brackets, with an optional port. An IPv6 address may have a zone, and
/// the tag `IPv6:` (RFC 5321 §4.1.3).
pub fn parse(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None if text.matches(':').count() == 1 => text.split_at(text.find(':')?),
        None => (text, ""),
    };
    if !port.is_empty() {
        port.strip_prefix(':')?.parse::<u16>().ok()?;
    }

    let tagged = host.split_at_checked(5).filter(|(tag, _)| tag.eq_ignore_ascii_case("IPv6:"));
    let host = tagged.map_or(host, |(_, host)| host);
    let address = match host.split_once('%') {
        Some((address, _zone)) => IpAddr::V6(address.parse().ok()?),
        None => host.parse().ok()?,
    };
    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn an_address_is_read_with_its_port_brackets_tag_or_zone() {
        for text in
            [" 192.0.2.7", "192.0.2.7:51234", "[192.0.2.7]", "::ffff:192.0.2.7", "[::ffff:192.0.2.7]:1"]
        {
            assert_eq!(parse(text), "192.0.2.7".parse().ok(), "{text}");
        }
        for text in
            ["fe80::7", "[FE80::7]", "[fe80::7]:443", "IPV6:fe80::7", "[IPv6:fe80::7]", "fe80::7%eth0"]
        {
            assert_eq!(parse(text), "fe80::7".parse().ok(), "{text}");
        }
    }

    #[test]
    fn anything_else_is_no_address() {
        for text in [
            "",
            "unknown",
            "[UNAVAILABLE]",
            "host.example:80",
            "192.0.2.7:",
            "192.0.2.7:http",
            "192.0.2.7 10.0.0.1",
            "192.0.2.7%1",
            "[::1",
            "[::1]80",
            "ü:ü:ü",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
