//! Links named `dovecot`, `doveconf` and `sievec` do what the start scripts of mail stacks need of those programs.
//!
//! Invariant: an option or a command that is not understood is refused, and never ignored.
#![expect(clippy::disallowed_methods, reason = "these programs use the operator's files, and no mail")]

mod doveconf;
mod dovecot;
mod sievec;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;

use dovecot_conf::Block;

use super::exit::Exit;
use crate::admin::{AdminError, ErrorKind};

const DOVECOT_CONF: &str = "/etc/dovecot/dovecot.conf";

/// Returns `None` for any other program.
pub(super) fn run(program: &str, words: &[OsString]) -> Option<Result<Exit, AdminError>> {
    Some(match program {
        "dovecot" if words == ["--version"] => Ok(dovecot::print_version()),
        "dovecot" => Call::parse(words, "Fan").and_then(|call| dovecot::run(&call)),
        "doveconf" => Call::parse(words, "Pahn").and_then(|call| doveconf::run(&call)),
        "sievec" => Call::parse(words, "D").and_then(|call| sievec::run(&call)),
        _ => return None,
    })
}

/// `doveadm [-c FILE] stop`
pub(super) fn stop_node(dovecot_file: Option<&str>) -> Result<Exit, AdminError> {
    let options = dovecot_file.map(|file| ('c', file.to_owned())).into_iter().collect();
    dovecot::run(&Call { options, operands: vec!["stop".to_owned()] })
}

struct Call {
    /// A flag has an empty value.
    options: BTreeMap<char, String>,
    operands: Vec<String>,
}

impl Call {
    /// Each of the programs takes `-c FILE`, besides its `flags`.
    fn parse(words: &[OsString], flags: &str) -> Result<Self, AdminError> {
        let mut call = Self { options: BTreeMap::new(), operands: Vec::new() };
        let mut words = words.iter().map(|word| word.to_string_lossy().into_owned());

        while let Some(word) = words.next() {
            let Some(letters) = word.strip_prefix('-') else {
                call.operands.push(word);
                continue;
            };

            let own = letters.split('c').next().unwrap_or_default();
            if letters.is_empty() || !own.chars().all(|letter| flags.contains(letter)) {
                return Err(AdminError::usage(format!(
                    "this program is Roost, which does not support {word}"
                )));
            }
            call.options.extend(own.chars().map(|letter| (letter, String::new())));

            if let Some(attached) = letters[own.len()..].strip_prefix('c') {
                let file = if attached.is_empty() { words.next() } else { Some(attached.to_owned()) };
                call.options.insert('c', file.ok_or_else(|| AdminError::usage("-c needs a file"))?);
            }
        }
        Ok(call)
    }

    fn has(&self, flag: char) -> bool {
        self.options.contains_key(&flag)
    }

    fn dovecot_file(&self) -> &Path {
        self.options.get(&'c').map_or(DOVECOT_CONF, String::as_str).as_ref()
    }

    fn dovecot_settings(&self) -> Result<Block, AdminError> {
        let read = |path: &Path| {
            std::fs::read(path)
                .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
        };
        dovecot_conf::read_config(&std::path::absolute(self.dovecot_file())?, &read)
            .map_err(|error| AdminError::new(ErrorKind::Config, error.to_string()))
    }
}
