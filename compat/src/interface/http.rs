//! The HTTP routes, and the names, types and labels of the metrics.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use crate::deployment::{TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) fn routes(address: SocketAddr, facts: &mut Facts) -> Result<()> {
    for route in ["/", "/metrics", "/healthz", "/readyz", "/readyz?for=traffic", "/console"] {
        let response = get(address, route)?;
        let content_type = response.lines().find_map(|line| line.strip_prefix("content-type: "));
        let media_type = content_type.and_then(|value| value.split(';').next()).context("no content type")?;
        facts.add(format!("GET {route} returns {media_type}"));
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
