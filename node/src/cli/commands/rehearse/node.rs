//! A real node for a rehearsal: the same program, uid and sandbox, with the stores on overlays.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use config::Config;

use super::overlay::{Elsewhere, Overlays};
use super::view::{self, AccountView, Rows};
use crate::admin::login::{
    CheckLogin, ContactPassdbs, ContactedPassdbs, FailingPassdb, FoundUsers, LoginProspect, LookUpUsers,
};
use crate::admin::{AdminError, ErrorKind, wire};
use crate::cli::child_node::{self, ChildNode};
use crate::cli::client::{self, CommandInput};
use crate::cli::doveadm;
use crate::cli::exit::Exit;
use crate::process::Audience;
use crate::server::rehearsal::Scratch;

const START_WAIT: Duration = Duration::from_secs(60);
const DELIVERY_WAIT: Duration = Duration::from_secs(120);
/// The adoption of mbox copies all mail to the overlays.
const OVERLAY_BYTES_MAX: u64 = 16 << 20;
const MESSAGE: &str =
    "From: <>\r\nAuto-Submitted: auto-generated\r\nSubject: Rehearsal\r\n\r\nThis is not stored.\r\n";

/// Dropping it kills the node, because nothing that it has written is to be kept.
pub(super) struct RehearsalNode {
    child: ChildNode,
    config_file: PathBuf,
    settings: Arc<Config>,
    scratch: Scratch,
    /// The size of its files before the first user.
    own_bytes: u64,
}

pub(super) struct RoostUser {
    pub(super) name: String,
    pub(super) home: PathBuf,
}

pub(super) enum Delivery {
    /// The message was stored, or refused by the user's quota or script.
    Decided,
    UnknownUser,
    Deferred(String),
}

impl RehearsalNode {
    /// The inner error says why the node does not start.
    pub(super) fn start(
        config_file: &Path,
        settings: &Arc<Config>,
        scratch: &Scratch,
        paths: Vec<PathBuf>,
        site_files: PathBuf,
    ) -> io::Result<Result<Self, String>> {
        let overlays = Overlays {
            scratch: scratch.clone(),
            paths,
            elsewhere: Elsewhere::Read,
            hidden: Some(site_files),
            bytes_max: None,
        };
        let mut roost = overlays.command(&std::env::current_exe()?)?;
        roost.env_remove("NOTIFY_SOCKET");

        let log = child_node::create_log(&scratch.path().join("log"))?;
        let child = ChildNode::start(roost, config_file, &Audience::Rehearsal(scratch.clone()), log)?;
        let mut node = Self {
            child,
            config_file: config_file.to_owned(),
            settings: Arc::clone(settings),
            scratch: scratch.clone(),
            own_bytes: 0,
        };

        let is_ready =
            || Ok(doveadm::capture(&["service", "status"], settings, &scratch.admin_socket()).is_ok());
        if node.child.wait_until(START_WAIT, is_ready)? {
            node.own_bytes = node.memory_bytes().unwrap_or(0);
            return Ok(Ok(node));
        }
        Ok(Err(node.log("").pop().map_or_else(|| "it gives no reason".to_owned(), |line| line.message)))
    }

    /// Empty if the databases cannot list their users.
    pub(super) fn users(&self) -> Vec<String> {
        self.look_up("*").map(|found| found.users.into_keys().collect()).unwrap_or_default()
    }

    pub(super) fn user(&self, name: &str) -> Result<Option<RoostUser>, AdminError> {
        match self.look_up(name) {
            Ok(found) => Ok(found.users.into_iter().next().map(|(name, mut fields)| RoostUser {
                name,
                home: fields.remove("home").unwrap_or_default().into(),
            })),
            Err(error) if error.kind == ErrorKind::NoUser => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn look_up(&self, pattern: &str) -> Result<FoundUsers, AdminError> {
        client::ask(
            &self.scratch.admin_socket(),
            wire::for_site(&LookUpUsers { pattern: pattern.to_owned() }),
        )
    }

    pub(super) fn login(&self, user: &str) -> Result<LoginProspect, AdminError> {
        client::ask(&self.scratch.admin_socket(), wire::for_site(&CheckLogin { user: user.to_owned() }))
    }

    pub(super) fn failing_passdbs(&self, like: &str) -> Result<Vec<FailingPassdb>, AdminError> {
        let contact = wire::for_site(&ContactPassdbs { user: like.to_owned() });
        client::ask::<ContactedPassdbs>(&self.scratch.admin_socket(), contact).map(|reply| reply.failures)
    }

    /// Whether the overlays hold too much to take another user. So they do if that cannot be measured.
    pub(super) fn is_full(&self) -> bool {
        self.memory_bytes().is_none_or(|bytes| bytes > self.own_bytes + OVERLAY_BYTES_MAX)
    }

    /// `None` in a container that may not look into other users' processes.
    fn memory_bytes(&self) -> Option<u64> {
        let memory = format!("/proc/{}/root{}", self.child.pid(), self.scratch.memory().display());
        let usage = rustix::fs::statvfs(memory).ok()?;
        Some((usage.f_blocks - usage.f_bfree) * usage.f_frsize)
    }

    pub(super) fn account(&self, user: &str) -> io::Result<AccountView> {
        let ask = |users: &[&str], command: [&str; 2], operands: &[&str]| {
            Ok(users.iter().map(|user| self.ask(command, user, operands)).collect())
        };
        Ok(AccountView::read(&[user], &ask)?.pop().unwrap_or_default())
    }

    pub(super) fn ask(&self, command: [&str; 2], user: &str, operands: &[&str]) -> Rows {
        let words = [&["-f", "json"][..], &command, &["-u", user], operands].concat();
        let output = doveadm::capture(&words, &self.settings, &self.scratch.admin_socket());
        let output = output.map_err(|error| error.message.lines().next().unwrap_or_default().to_owned())?;
        serde_json::from_slice(&output).map_err(|error| error.to_string())
    }

    pub(super) fn script(&self, user: &str, name: &str) -> Result<Vec<u8>, AdminError> {
        let arguments = ["sieve", "get", "--", user, name].map(str::to_owned);
        let mut text = Vec::new();
        match client::send(&self.scratch.admin_socket(), arguments.into(), CommandInput::Empty, &mut text)? {
            Exit::Ok => Ok(text),
            Exit::Failing | Exit::Unknown | Exit::Error(_) => {
                Err(std::io::Error::other(format!("cannot read the script {name:?} of {user}")).into())
            }
        }
    }

    /// The `state` that `roost adopt --dry-run` reports.
    pub(super) fn adoption_state(&self, user: &str) -> Result<String, AdminError> {
        let arguments = ["--json", "adopt", "--dry-run", &format!("--user={user}")].map(str::to_owned);
        let mut text = Vec::new();
        client::send(&self.scratch.admin_socket(), arguments.into(), CommandInput::Empty, &mut text)?;

        let reply: serde_json::Value = serde_json::from_slice(&text).map_err(io::Error::other)?;
        Ok(reply["state"].as_str().unwrap_or_default().to_owned())
    }

    pub(super) fn deliver_by_command(&self, user: &str) -> io::Result<Delivery> {
        let mut command = self.roost("deliver")?;
        let mut child = command.args(["-d", user]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // The command does not read the message for an unknown user.
        let _ = child.stdin.take().map(|mut input| input.write_all(MESSAGE.as_bytes()));

        let output = child.wait_with_output()?;
        Ok(match output.status.code().and_then(|code| u8::try_from(code).ok()) {
            Some(code) if code == ErrorKind::NoUser.exit_code() => Delivery::UnknownUser,
            Some(code) if code == 0 || code == ErrorKind::NotPermitted.exit_code() => Delivery::Decided,
            Some(_) | None => Delivery::Deferred(view::reason(&output)),
        })
    }

    pub(super) fn deliver_by_lmtp(&self, user: &str) -> io::Result<Delivery> {
        let mut socket = UnixStream::connect(self.scratch.lmtp_socket())?;
        socket.set_read_timeout(Some(DELIVERY_WAIT))?;
        let mut lines = BufReader::new(socket.try_clone()?).lines();
        let mut reply = || {
            let last = lines.find(|line| !line.as_ref().is_ok_and(|line| line.get(3..4) == Some("-")));
            last.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
        };

        let mut answer = reply()?;
        for command in
            ["LHLO rehearsal", "MAIL FROM:<>", &format!("RCPT TO:<{user}>"), "DATA", &format!("{MESSAGE}.")]
        {
            if answer.starts_with(['2', '3']) {
                socket.write_all(format!("{command}\r\n").as_bytes())?;
                answer = reply()?;
            }
        }
        Ok(match answer.get(4..9) {
            Some("5.1.1") => Delivery::UnknownUser,
            _ if answer.starts_with('4') && answer.get(4..9) != Some("4.2.2") => Delivery::Deferred(answer),
            _ => Delivery::Decided,
        })
    }

    /// The lines that contain `text`.
    pub(super) fn log(&self, text: &str) -> Vec<LogLine> {
        self.child
            .log()
            .unwrap_or_default()
            .lines()
            .filter(|line| line.contains(text))
            .map(LogLine::parse)
            .collect()
    }

    fn roost(&self, name: &str) -> io::Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("--config")
            .arg(&self.config_file)
            .arg("--socket")
            .arg(self.scratch.admin_socket())
            .arg(name);
        Ok(command)
    }
}

pub(super) struct LogLine {
    pub(super) message: String,
    pub(super) fields: serde_json::Value,
}

impl LogLine {
    /// What a node prints before its log starts is plain text.
    fn parse(line: &str) -> Self {
        let whole: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
        let fields = whole.get("fields").cloned().unwrap_or(whole);
        Self { message: fields["message"].as_str().unwrap_or(line).to_owned(), fields }
    }
}
