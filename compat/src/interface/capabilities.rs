//! The capabilities that IMAP, POP3, LMTP, ManageSieve and the submission service advertise.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use testkit::client::Wire;
use testkit::reserve_port;

use crate::deployment::{ADA, Deployment, Layout, PASSWORD, TIMEOUT};
use crate::facts::Facts;

pub(super) fn observe(binary: &Path) -> Result<Facts> {
    let [submission, mta] = [(); 2].map(|()| reserve_port());
    let layout = Layout { sites: &[1], format: "maildir", standby: false };
    let deployment =
        Deployment::prepare(binary, layout, None, &format!("[relay]\nto = ['{mta}']\ntls = 'none'"))?;
    deployment.nodes[0].edit_config("[listen]\n", &format!("[listen]\nsubmission = ['{submission}']\n"))?;
    let deployment = deployment.launch()?;

    let (node, mut facts) = (&deployment.nodes[0], Facts::default());
    for (state, login) in [("before", String::new()), ("after", format!("a LOGIN {ADA} {PASSWORD}\r\n"))] {
        for line in converse(node.imap, &format!("{login}b CAPABILITY\r\n"), "b ")? {
            let names = line.strip_prefix("* CAPABILITY ").into_iter().flat_map(str::split_whitespace);
            names.for_each(|name| facts.add(format!("IMAP {state} login: {name}")));
        }
    }
    for (state, login) in [("before", String::new()), ("after", format!("USER {ADA}\r\nPASS {PASSWORD}\r\n"))]
    {
        let lines = converse(node.pop3, &format!("{login}CAPA\r\n"), ".")?;
        let lines = lines.iter().filter(|line| !line.starts_with(['+', '-', '.']));
        lines.for_each(|line| add_line(&mut facts, &format!("POP3 {state} login"), line));
    }
    // The greeting and the first line of the reply name the host.
    for line in converse(node.lmtp, "LHLO client.example.net\r\n", "250 ")?.iter().skip(2) {
        add_line(&mut facts, "LMTP", &line[4..]);
    }
    for line in converse(submission, "EHLO client.example.net\r\n", "250 ")?.iter().skip(2) {
        add_line(&mut facts, "submission", &line[4..]);
    }
    for line in converse(node.managesieve, "", "OK")?.iter().filter(|line| line.starts_with('"')) {
        add_line(&mut facts, "ManageSieve", &line.replace('"', ""));
    }
    Ok(facts)
}

/// A capability and each of its parameters are separate facts, so that a list can grow.
fn add_line(facts: &mut Facts, protocol: &str, line: &str) {
    let mut words = line.split_whitespace();
    let name = words.next().unwrap_or_default();
    facts.add(format!("{protocol}: {name}"));
    if name != "IMPLEMENTATION" {
        words.for_each(|parameter| facts.add(format!("{protocol}: {name} {parameter}")));
    }
}

/// Sends `commands` after the first line of the greeting, and returns all lines up to one that starts with `last`.
fn converse(address: SocketAddr, commands: &str, last: &str) -> Result<Vec<String>> {
    let mut wire = Wire::connect(address, TIMEOUT)?;
    let mut lines = vec![String::from_utf8(wire.line()?)?];
    wire.send(commands.as_bytes())?;
    while !lines[lines.len() - 1].starts_with(last) {
        lines.push(String::from_utf8(wire.line()?)?);
    }
    Ok(lines)
}
