//! Fixture: nodes that back up to the directory `backup` beside their configuration, or to MinIO.

use std::process::Command;

use serde_json::Value;

use crate::fixtures::node::{CliOutput, Node};

pub(crate) const TO_DIRECTORY: &str = "[backup]\nto = \"backup\"\n";

/// The section for `DatabaseProcess::minio` on this port.
pub(crate) fn to_bucket(port: u16) -> String {
    format!(
        "[backup]\nto = \"s3://mail/backup\"\nendpoint = \"http://127.0.0.1:{port}\"\n\
         access_key = \"roost\"\nsecret_key = \"roost-secret\"\n"
    )
}

/// Starts a node with more keys for `[mail]`, and more sections.
pub(crate) fn start(mail: &str, sections: &str) -> Node {
    Node::prepare()
        .with_mail(mail)
        .with_listen("admin_http = [\"127.0.0.1:0\"]")
        .with_sections(sections)
        .started()
}

#[track_caller]
pub(crate) fn back_up(node: &Node) -> Value {
    node.roost(&["backup", "create", "-A", "--json"]).json()
}

/// Runs a script in the node's directory.
#[track_caller]
pub(crate) fn shell(node: &Node, script: &str) -> String {
    CliOutput::from(Command::new("sh").args(["-c", script]).current_dir(node.path("")).output().unwrap()).ok()
}

/// Restarts the node without its mail and its state, as the live site.
pub(crate) fn lose_site(node: &mut Node) {
    node.kill();
    shell(node, "rm -r mail state");
    node.start_again();
    node.claim();
}
