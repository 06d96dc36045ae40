//! `roost config reload`. Run as root, it reads the certificates and keys for the node.
//!
//! Invariant: root takes their paths from the node's file, and never from the node.

use serde_json::json;

use crate::admin::{AdminError, ErrorKind, wire};
use crate::cli::Globals;
use crate::cli::client::{self, CommandInput};
use crate::cli::exit::{Exit, print_line};
use crate::cli::output::Context;
use crate::frontend::key_files::Copies;
use crate::server::privileges;
use crate::server::reconfigure::reload::{self, ReloadConfig, ReloadReply};
use crate::server::reconfigure::reload_socket;
use crate::settings::node_file::NodeFile;

pub(crate) fn send(globals: &Globals) -> Result<Exit, AdminError> {
    send_to(globals, &mut std::io::stdout())
}

/// `output` gets the report of a full node.
pub(crate) fn send_to(globals: &Globals, output: &mut dyn std::io::Write) -> Result<Exit, AdminError> {
    // The file must be that of the node behind the socket.
    let is_the_nodes =
        |file: &NodeFile| globals.socket.as_ref().is_none_or(|socket| *socket == file.own.node.admin_socket);
    let file = NodeFile::read(&globals.config_file()).ok().filter(is_the_nodes);
    let copy = |file: &NodeFile| Some(file.copy_keys(&file.load().ok()?));
    let handed = file.as_ref().filter(|_| privileges::is_root()).and_then(copy).unwrap_or_default();

    if let Some(file) = file.filter(|file| !file.own.is_full_node() && globals.socket.is_none()) {
        return send_to_other_role(&file, handed, globals);
    }

    let arguments = wire::for_site(&ReloadConfig);
    let arguments = if globals.json { arguments } else { wire::with_text_reply(arguments) };
    let input = CommandInput::Bytes(serde_json::to_vec(&handed).map_err(AdminError::internal)?);
    client::send(&client::socket(globals)?, arguments, input, output)
}

fn send_to_other_role(file: &NodeFile, handed: Copies, globals: &Globals) -> Result<Exit, AdminError> {
    let outcome = reload_socket::reload(&file.path, handed).map_err(|error| {
        AdminError::new(
            ErrorKind::TryAgain,
            format!(
                "no {} with {} answers this user ({error})",
                file.own.node.role.name(),
                file.path.display()
            ),
        )
    })?;

    let reply = ReloadReply::from(outcome.map_err(|why| reload::refused(&[why]))?);
    if globals.json {
        print_line(format_args!("{:#}", json!(reply)));
    } else {
        print_line(format_args!("{}only these keys apply without a restart", reload_text(&reply.details)));
    }
    Ok(Exit::Ok)
}

pub(super) async fn run(context: &Context) -> Result<Exit, AdminError> {
    context.on_site(ReloadConfig, |reply| reload_text(&reply.details)).await
}

fn reload_text(reloaded: &reload::Reloaded) -> String {
    let mut text = String::new();
    for key in &reloaded.applied {
        text.push_str(&format!("{key}: applied\n"));
    }
    for key in &reloaded.needs_restart {
        text.push_str(&format!("{key}: changed; takes effect when the node is restarted\n"));
    }
    for file in &reloaded.stale_files {
        text.push_str(&format!("{file}\n"));
    }

    if text.is_empty() {
        text.push_str("nothing has changed; users and certificates are read again by themselves\n");
    }
    text
}
