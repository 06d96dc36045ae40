//! Runs the commands in the `sh` blocks of README.md.
//!
//! The demo starts in the background, and all lines that do not call cargo run as one script against it. A temporary
//! directory replaces the demo's directory, so that a demo which a developer is running is left alone.

use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

const DEMO: &str = "cargo run -- demo";
const SERVER: &str = "target/debug/roost";
const DEMO_DIR: &str = "/tmp/roost-demo";
const READY_WITHIN: Duration = Duration::from_secs(120);
/// The commands wait for conditions.
const SCRIPT_SECONDS_MAX: &str = "240";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// External programs that the README's commands need.
const TOOLS: &[&str] = &["curl"];

pub(crate) fn run(root: &Path) -> Result<()> {
    let text = std::fs::read_to_string(root.join("README.md")).context("cannot read README.md")?;
    let lines = commands(&text);
    let demo =
        lines.iter().find(|line| line.starts_with(DEMO)).context("README.md does not start the demo")?;
    let script: Vec<&str> =
        lines.iter().map(String::as_str).filter(|line| !line.starts_with("cargo ")).collect();
    if let Some(missing) = TOOLS.iter().find(|tool| !is_installed(tool)) {
        testkit::skip(&format!("{missing} is not installed"));
        return Ok(());
    }

    crate::cargo::run(root, &["build"])?;
    let server = crate::cargo::target_directory(root).join("debug/roost");

    let directory = std::env::temp_dir().join(format!("roost-readme-{}", std::process::id()));
    let ours = |text: &str| {
        text.replace(DEMO_DIR, &directory.display().to_string())
            .replace(SERVER, &server.display().to_string())
    };
    let demo = format!("exec {}", ours(&demo.replace("cargo run --", SERVER)));
    let mut running = ReadmeDemo(Command::new("sh").args(["-c", &demo]).current_dir(root).spawn()?);
    running.wait_for(&directory.join("demo.json"))?;
    let script = ours(&script.join("\n"));
    let status = Command::new("timeout")
        .args([SCRIPT_SECONDS_MAX, "sh", "-eux", "-c", &script])
        .current_dir(root)
        .status()?;
    drop(running);
    std::fs::remove_dir_all(&directory).context("cannot remove the demo's directory")?;
    if !status.success() {
        bail!("a command of README.md failed ({status})");
    }
    Ok(())
}

/// The lines of all `sh` blocks, with backslash continuations joined.
fn commands(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let (mut inside, mut goes_on) = (false, false);
    for line in text.lines() {
        if line.starts_with("```") {
            inside = !inside && line == "```sh";
        } else if inside {
            let (part, more) = line.strip_suffix('\\').map_or((line, false), |part| (part, true));
            match lines.last_mut().filter(|_| goes_on) {
                Some(last) => last.push_str(part.trim_start()),
                None => lines.push(part.to_owned()),
            }
            goes_on = more;
        }
    }
    lines
}

fn is_installed(tool: &str) -> bool {
    let found = Command::new("sh").args(["-c", &format!("command -v {tool} >/dev/null")]).status();
    found.is_ok_and(|status| status.success())
}

/// The running demo. Dropping it sends SIGTERM and waits for it to exit.
struct ReadmeDemo(Child);

impl ReadmeDemo {
    fn wait_for(&mut self, file: &Path) -> Result<()> {
        let start = Instant::now();
        while !file.exists() {
            if let Some(status) = self.0.try_wait()? {
                bail!("the demo ended before it wrote {} ({status})", file.display());
            }
            if start.elapsed() > READY_WITHIN {
                bail!("the demo did not write {} within {READY_WITHIN:?}", file.display());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for ReadmeDemo {
    fn drop(&mut self) {
        // If `kill` cannot be run, waiting would block forever.
        let asked = Command::new("kill").arg(self.0.id().to_string()).status();
        if asked.is_ok() {
            let _ = self.0.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_those_of_sh_blocks_with_continued_lines_joined() {
        let text = "x\n```sh\na \\\n  b\nc\n```\n```toml\nd\n```\n";
        assert_eq!(commands(text), ["a b", "c"]);
    }
}
