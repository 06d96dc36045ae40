//! `doveconf` prints what Dovecot's configuration files set. It does not know Dovecot's defaults.
//!
//! Invariant: without `-P`, it prints no value that could have a password or a key.

use dovecot_conf::Block;

use super::Call;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::{Exit, print_line};

const HIDDEN: &str = "# hidden, use -P to show it";
/// Parts of the names of secrets.
const SECRETS: [&str; 6] = ["password", "dnpass", "secret", "token", "_key", "authorization"];

pub(super) fn run(call: &Call) -> Result<Exit, AdminError> {
    let settings = call.dovecot_settings()?;
    if call.operands.is_empty() {
        print_block(call, &settings, "");
    }

    for name in &call.operands {
        let value = find(&settings, name).ok_or_else(|| {
            let why = format!("{name} is not set, and this program is Roost, which lacks Dovecot's defaults");
            AdminError::new(ErrorKind::Config, why)
        })?;
        let value = if is_hidden(call, name, value) { HIDDEN } else { value };
        if call.has('h') {
            print_line(value);
        } else {
            print_line(format_args!("{name} = {value}"));
        }
    }
    Ok(Exit::Ok)
}

/// Follows a name such as `plugin/quota` or `service/lmtp/user`.
fn find<'a>(block: &'a Block, path: &str) -> Option<&'a str> {
    let Some((kind, rest)) = path.split_once('/') else { return block.get(path) };
    block.blocks.iter().filter(|inner| inner.kind == kind).find_map(|inner| {
        let below =
            if inner.name.is_empty() { rest } else { rest.strip_prefix(&inner.name)?.strip_prefix('/')? };
        find(inner, below)
    })
}

fn print_block(call: &Call, block: &Block, indent: &str) {
    for (key, value) in &block.settings {
        let needs_quotes = value.contains('#') || value.starts_with(['"', '\'']) || value.trim() != value;
        if is_hidden(call, key, value) {
            print_line(format_args!("{indent}{key} = {HIDDEN}"));
        } else if needs_quotes {
            print_line(format_args!("{indent}{key} = {}", quoted(value)));
        } else {
            print_line(format_args!("{indent}{key} = {value}"));
        }
    }

    for inner in &block.blocks {
        let name = if inner.name.contains([' ', '#']) { quoted(&inner.name) } else { inner.name.clone() };
        print_line(format_args!("{indent}{} {{", format!("{} {name}", inner.kind).trim_end()));
        print_block(call, inner, &format!("{indent}  "));
        print_line(format_args!("{indent}}}"));
    }
}

fn is_hidden(call: &Call, key: &str, value: &str) -> bool {
    let value = value.to_ascii_lowercase();
    let has_credentials = value.contains("://") && value.contains('@');
    let is_secret =
        SECRETS.iter().any(|secret| key.contains(secret) || value.contains(&format!("{secret}=")));
    (is_secret || has_credentials) && !call.has('P')
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}
