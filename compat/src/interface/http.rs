//! The HTTP routes, and the names, types and labels of the metrics.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};

use crate::deployment::{TIMEOUT, eventually};
use crate::facts::Facts;

pub(super) fn routes(address: SocketAddr, facts: &mut Facts) -> Result<()> {
    for route in ["/", "/metrics", "/healthz", "/readyz"] {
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
        let response = exchange(address, &format!("GET {route} HTTP/1.0\r\n\r\n"))?;
        ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
        Ok(response)
    })
}

/// Sends an HTTP/1.0 request, and returns the whole response.
pub(super) fn exchange(address: SocketAddr, request: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(request.as_bytes())?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
