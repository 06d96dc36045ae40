//! Has the other server of a pair rehearse in step with this one. Requests and replies are lines of JSON over ssh.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::replicas;
use super::stage::Stage;
use crate::admin::AdminError;
use crate::cli::exit::print_line;

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// The reply has all users.
    Users,
    /// The reply has a verdict for each.
    Rehearse(Vec<String>),
    /// The reply has a replica for each.
    Replicas(Vec<String>),
    Warnings,
}

pub(super) struct Peer {
    /// As in "at b1".
    pub(super) place: String,
    process: Child,
    replies: BufReader<ChildStdout>,
}

impl Peer {
    /// `arguments` are those of `roost` there.
    pub(super) fn start(host: &str, arguments: &[String]) -> Result<Self, AdminError> {
        if host.starts_with('-') {
            return Err(AdminError::usage("--peer takes the name of a host"));
        }

        // ssh gives its arguments to a shell.
        let quoted = arguments.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")));
        let mut ssh = Command::new("ssh");
        let started =
            ssh.args([host, "roost"]).args(quoted).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process =
            started.map_err(|error| AdminError::try_again(format!("cannot run ssh: {error}")))?;
        let replies = process
            .stdout
            .take()
            .map(BufReader::new)
            .ok_or_else(|| AdminError::internal("ssh has no output"))?;
        Ok(Self { place: format!("at {host}"), process, replies })
    }

    /// The other server answers while `own` works.
    pub(super) fn beside<T: DeserializeOwned, O>(
        &mut self,
        request: &Request,
        own: impl FnOnce() -> Result<O, AdminError>,
    ) -> Result<(O, T), AdminError> {
        // A process that has ended gives no reply either.
        let _ = self.process.stdin.as_mut().map(|input| writeln!(input, "{}", json!(request)));
        let own = own()?;

        let mut line = String::new();
        self.replies.read_line(&mut line)?;
        let failed = |_| AdminError::try_again(format!("the rehearsal {} has failed", self.place));
        Ok((own, serde_json::from_str(&line).map_err(failed)?))
    }

    pub(super) fn warnings(&mut self) -> Result<Vec<String>, AdminError> {
        let ((), warnings): ((), BTreeSet<String>) = self.beside(&Request::Warnings, || Ok(()))?;
        Ok(warnings.iter().map(|warning| format!("{}: {warning}", self.place)).collect())
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // The rehearsal there ends with its input.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Answers the other server until its requests end.
pub(super) fn serve(stage: &mut Stage) -> Result<(), AdminError> {
    for line in std::io::stdin().lines() {
        let request = serde_json::from_str(&line?)
            .map_err(|_| AdminError::usage("the servers have different releases"))?;
        print_line(match request {
            Request::Users => json!(stage.users(usize::MAX)?),
            Request::Rehearse(users) => json!(stage.rehearse(&users)?),
            Request::Replicas(users) => json!(replicas::read(stage, &users)?),
            Request::Warnings => json!(stage.warnings),
        });
    }
    Ok(())
}
