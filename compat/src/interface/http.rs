//! The HTTP routes, and the names, types and labels of the metrics.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use crate::deployment::{TIMEOUT, eventually};
use crate::facts::Facts;

const FORWARDING_FIELDS: [(&str, &str); 6] = [
    ("Forwarded", "for=192.0.2.1"),
    ("Via", "1.1 proxy"),
    ("X-Forwarded-For", "192.0.2.1"),
    ("X-Forwarded-Host", "mail.example.org"),
    ("X-Forwarded-Proto", "https"),
    ("X-Real-IP", "192.0.2.1"),
];

pub(super) fn routes(address: SocketAddr, facts: &mut Facts) -> Result<()> {
    for route in ["/", "/metrics", "/healthz", "/readyz", "/readyz?for=traffic", "/console"] {
        let response = get(address, route)?;
        let content_type = response.lines().find_map(|line| line.strip_prefix("content-type: "));
        let media_type = content_type.and_then(|value| value.split(';').next()).context("no content type")?;
        facts.add(format!("GET {route} returns {media_type}"));
    }
    Ok(())
}

/// The status of requests that a proxy on the node has passed on. `token` is an API token.
pub(super) fn forwarded(address: SocketAddr, token: &str, facts: &mut Facts) -> Result<()> {
    let authorization = format!("Authorization: Bearer {token}\r\n");
    for route in ["/", "/metrics", "/healthz", "/readyz", "/api/v1/cluster"] {
        for (name, value) in FORWARDING_FIELDS {
            for (credentials, field) in [("no token", ""), ("a token", &authorization)] {
                let request = format!("GET {route} HTTP/1.0\r\n{name}: {value}\r\n{field}\r\n");
                let status = eventually(&format!("{route} has a final result"), || {
                    let response = testkit::http::exchange(address, &request, TIMEOUT)?;
                    let status: u16 = response.split(' ').nth(1).context("no status")?.parse()?;
                    ensure!(status != 503, "{response}");
                    Ok(status)
                })?;
                facts.add(format!("GET {route} with {name} and {credentials} returns {status}"));
            }
        }
    }
    Ok(())
}

pub(super) fn metrics(address: SocketAddr, facts: &mut Facts) -> Result<()> {
    for line in get(address, "/metrics")?.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            facts.add(format!("metric {name_and_type}"));
        } else if line.starts_with("roost_") {
            let series = line.split(['{', ' ']).next().unwrap_or_default();
            facts.add(format!("series {series}"));
            let labels = line.split(['{', ',']).filter_map(|label| label.split_once("=\""));
            labels.for_each(|(label, _)| facts.add(format!("series {series} has label {label}")));
        }
    }
    Ok(())
}

/// The head and body of a response with status 200.
fn get(address: SocketAddr, route: &str) -> Result<String> {
    eventually(&format!("{route} returns 200"), || {
        let response = testkit::http::get(address, route, None, TIMEOUT)?;
        ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
        Ok(response)
    })
}
