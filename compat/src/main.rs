//! Records the fixtures of a release. `cargo xtask release` builds the released binary and runs this program.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use compat::{data, interface};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [binary, directory] = arguments.as_slice() else { bail!("usage: compat ROOST_BINARY DIRECTORY") };
    let binary = PathBuf::from(binary).canonicalize().with_context(|| format!("cannot find {binary}"))?;
    let directory = std::path::absolute(Path::new(directory))?;
    // A file that exists is kept, so that a new kind of fixture can be added to an earlier release.
    for part in interface::PARTS.iter().filter(|part| !part.file(&directory).exists()) {
        println!("recording {}", part.name);
        part.record(&binary, &directory).with_context(|| format!("cannot record {}", part.name))?;
    }
    for fixture in data::FIXTURES
        .iter()
        .filter(|fixture| fixture.is_in(&directory) && !fixture.file(&directory).exists())
    {
        println!("recording {}", fixture.name);
        fixture.record(&binary, &directory).with_context(|| format!("cannot record {}", fixture.name))?;
    }
    Ok(())
}
