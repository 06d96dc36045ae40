//! `sievec` checks a Sieve script, or those in a directory.
//!
//! Roost needs no compiled form. Start scripts go on to change the owner of that file, so a missing one is created
//! empty. Dovecot would replace it.

use std::fs::{self, File};
use std::io::ErrorKind::AlreadyExists;
use std::path::Path;

use super::Call;
use crate::admin::{AdminError, ErrorKind};
use crate::cli::exit::{Exit, eprint_line};

pub(super) fn run(call: &Call) -> Result<Exit, AdminError> {
    let beside = |script: &Path| compile(script, &script.with_extension("svbin"));
    match &call.operands[..] {
        [directory] if Path::new(directory).is_dir() => {
            let mut exit = Exit::Ok;
            for entry in fs::read_dir(directory)? {
                let path = entry?.path();
                if path.extension().is_some_and(|extension| extension == "sieve") {
                    exit = exit.and(beside(&path));
                }
            }
            Ok(exit)
        }
        [script] => Ok(beside(script.as_ref())),
        [script, compiled] => Ok(compile(script.as_ref(), compiled.as_ref())),
        _ => Err(AdminError::usage("name a script, or a directory of scripts")),
    }
}

fn compile(script: &Path, compiled: &Path) -> Exit {
    let attempt = || -> anyhow::Result<()> {
        sieve::check_trusted(&fs::read(script)?).map_err(|errors| anyhow::anyhow!("{errors}"))?;
        match File::create_new(compiled) {
            Err(error) if error.kind() != AlreadyExists => {
                anyhow::bail!("cannot create {}: {error}", compiled.display())
            }
            Ok(_) | Err(_) => Ok(()),
        }
    };

    let Err(error) = attempt() else { return Exit::Ok };
    eprint_line(format_args!("{}: {error}", script.display()));
    Exit::Error(ErrorKind::CheckFailed)
}
