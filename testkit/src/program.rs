//! Runs a program to its end, within a time limit.

use std::io::{Read as _, Write as _};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};

use crate::wait;

#[derive(Debug)]
pub struct ProgramOutput {
    pub status: ExitStatus,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

impl ProgramOutput {
    pub fn combined_output(&self) -> String {
        format!("{}{}", String::from_utf8_lossy(&self.stdout), String::from_utf8_lossy(&self.stderr))
    }
}

/// Runs a prepared command with `input` on standard input. Kills it and fails after `timeout`.
pub fn run_with(command: &mut Command, input: &[u8], timeout: Duration) -> anyhow::Result<ProgramOutput> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().context("no stdin")?;
    let mut stdout = child.stdout.take().context("no stdout")?;
    let mut stderr = child.stderr.take().context("no stderr")?;
    let input = input.to_vec();
    // The program may exit without reading all its input. Its output then shows why.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let read_out = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stdout.read_to_end(&mut bytes).map(|_| bytes)
    });
    let read_err = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stderr.read_to_end(&mut bytes).map(|_| bytes)
    });
    let ended = wait::promptly(timeout, || child.try_wait().transpose()).transpose()?;
    if ended.is_none() {
        child.kill()?;
        child.wait()?;
    }
    let joined = |handle: std::thread::JoinHandle<std::io::Result<Vec<u8>>>| {
        handle.join().map_err(|_| anyhow::anyhow!("the output reader panicked"))?.map_err(anyhow::Error::from)
    };
    drop(writer.join());
    let (stdout, stderr) = (joined(read_out)?, joined(read_err)?);
    let Some(status) = ended else {
        bail!("{command:?} took longer than {timeout:?}; stderr: {}", String::from_utf8_lossy(&stderr));
    };
    Ok(ProgramOutput { status, stdout, stderr })
}
