//! Gets the text of one attachment from a program or a Tika server.
//!
//! Invariant: a failure belongs to the file, unless the extractor also fails without it.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http_client::HttpEndpoint;
use message::MimePart;
use message::decoded_param;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use userdb::dict::DictUser;

use super::programs::{Program, ProgramEnd, Programs};
use crate::time;

const TEXT_BYTES_MAX: u64 = 4 << 20;
const RUNNING_MAX: usize = 4;
/// How long an extractor that is down is left alone.
const PAUSE: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Tika starts its parser again after a file has ended it.
const RESTART_WAIT: Duration = Duration::from_secs(8);
const RESTART_POLL: Duration = Duration::from_millis(200);
/// Raised when the cached texts and the indexes of earlier releases must not be used.
const EDITION: u8 = 2;
/// The exit codes of the sandbox, and of a shell, for a program that cannot be run.
pub(crate) const CANNOT_RUN: [i32; 2] = [126, 127];
/// Many senders declare no real type.
const BY_ENDING: [(&str, &str); 11] = [
    ("pdf", "application/pdf"),
    ("doc", "application/msword"),
    ("xls", "application/vnd.ms-excel"),
    ("ppt", "application/vnd.ms-powerpoint"),
    ("rtf", "application/rtf"),
    ("docx", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"),
    ("xlsx", "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"),
    ("pptx", "application/vnd.openxmlformats-officedocument.presentationml.presentation"),
    ("odt", "application/vnd.oasis.opendocument.text"),
    ("ods", "application/vnd.oasis.opendocument.spreadsheet"),
    ("odp", "application/vnd.oasis.opendocument.presentation"),
];

pub struct Extractors {
    entries: Vec<Extractor>,
    programs: Programs,
    timeout: Duration,
    running: Semaphore,
    runtime: Handle,
    pub file_bytes_max: usize,
    /// Changes with every setting that decides a file's text.
    pub fingerprint: u64,
}

struct Extractor {
    types: Vec<String>,
    command: Vec<String>,
    server: Option<HttpEndpoint>,
    paused_until: Mutex<Option<Instant>>,
    /// Whether it has read any file since the node's start.
    has_worked: AtomicBool,
}

/// The extractor for one attachment.
pub struct Extraction<'a> {
    all: &'a Extractors,
    extractor: &'a Extractor,
    pub media_type: String,
}

pub enum Extracted {
    /// Empty if the extractor says that the file has none.
    Text(String),
    /// A later attempt with this file may succeed.
    Failed(String),
    TimedOut,
    /// The file has not been tried.
    Down(String),
}

impl Extracted {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Text(text) if text.is_empty() => "empty",
            Self::Text(_) => "text",
            Self::Failed(_) => "failed",
            Self::TimedOut => "timeout",
            Self::Down(_) => "down",
        }
    }
}

impl Extractors {
    /// `servers` has one item for each entry of `search.extract`.
    pub fn new(search: &config::Search, servers: Vec<Option<HttpEndpoint>>, config_file: &Path) -> Self {
        let mut digest =
            Sha256::new().chain_update([EDITION]).chain_update(search.extract_max_size.0.to_le_bytes());
        digest.update(search.extract_timeout.as_millis().to_le_bytes());
        for entry in search.extract.iter() {
            digest.update(format!("{}\0{}\0", entry.types.join(" "), entry.command.join(" ")));
        }
        let fingerprint =
            digest.finalize().iter().fold(0, |value: u64, octet| value << 8 | u64::from(*octet));

        let entries = search.extract.iter().zip(servers).map(|(entry, server)| Extractor {
            types: entry.types.iter().map(|name| name.trim().to_ascii_lowercase()).collect(),
            command: entry.command.clone(),
            server,
            paused_until: Mutex::default(),
            has_worked: AtomicBool::new(false),
        });
        Self {
            entries: entries.collect(),
            programs: Programs::new(config_file, search.extract_timeout, TEXT_BYTES_MAX),
            timeout: search.extract_timeout,
            running: Semaphore::new(RUNNING_MAX),
            runtime: Handle::current(),
            file_bytes_max: usize::try_from(search.extract_max_size.0).unwrap_or(usize::MAX),
            fingerprint,
        }
    }

    pub fn for_part(&self, part: &MimePart) -> Option<Extraction<'_>> {
        let declared = &part.mime.content_type;
        let declared =
            String::from_utf8_lossy(&[&declared.kind[..], b"/", &declared.subtype].concat()).to_lowercase();
        let is_token = declared.bytes().all(|octet| octet.is_ascii_graphic());

        let candidates =
            type_by_name(part).map(str::to_owned).into_iter().chain(is_token.then_some(declared));
        candidates.into_iter().find_map(|media_type| {
            let takes = |pattern: &String| model::wildcard::matches(pattern, &media_type);
            let extractor = self.entries.iter().find(|entry| entry.types.iter().any(takes))?;
            Some(Extraction { all: self, extractor, media_type })
        })
    }
}

fn type_by_name(part: &MimePart) -> Option<&'static str> {
    let own =
        part.mime.disposition.as_ref().and_then(|disposition| decoded_param(&disposition.params, "filename"));
    let name = own.or_else(|| decoded_param(&part.mime.content_type.params, "name"))?;
    let (_, ending) = name.trim_end().rsplit_once('.')?;
    BY_ENDING
        .into_iter()
        .find(|(known, _)| known.eq_ignore_ascii_case(ending))
        .map(|(_, media_type)| media_type)
}

impl Extraction<'_> {
    /// Blocking.
    pub fn run(&self, file: &[u8]) -> Extracted {
        let _turn = self.all.runtime.block_on(self.all.running.acquire());
        if self.extractor.paused_until.lock().is_some_and(|until| time::now() < until) {
            return Extracted::Down("it has just failed".to_owned());
        }

        let extracted = match &self.extractor.server {
            Some(server) => self.ask(server, file),
            None => self.run_program(file),
        };
        match &extracted {
            Extracted::Text(_) => self.extractor.has_worked.store(true, Ordering::Relaxed),
            Extracted::Down(why) => self.pause(why),
            Extracted::Failed(_) | Extracted::TimedOut => {}
        }
        extracted
    }

    /// While this is false, a failure may be due to the extractor's setup.
    pub fn has_worked(&self) -> bool {
        self.extractor.has_worked.load(Ordering::Relaxed)
    }

    fn pause(&self, why: &str) {
        tracing::warn!(
            media_type = self.media_type,
            "searches that need such attachments fail for now: {why}"
        );
        *self.extractor.paused_until.lock() = Some(time::now() + PAUSE);
    }

    fn run_program(&self, file: &[u8]) -> Extracted {
        let command = &self.extractor.command;
        let nobody = DictUser { name: String::new(), home: "/".into(), identity: None };
        let run = self.all.programs.run_to_end(Program::Extractor(command.clone()), &nobody, file);
        let finished = match self.all.runtime.block_on(run) {
            Ok(finished) => finished,
            Err(error) => return Extracted::Down(format!("{error:#}")),
        };

        match finished.end {
            ProgramEnd::Succeeded | ProgramEnd::TooMuchOutput => text(&finished.output),
            ProgramEnd::Failed(Some(code)) if CANNOT_RUN.contains(&code) => Extracted::Down(format!(
                "{command:?} cannot run in its sandbox; `roost config check` says more"
            )),
            ProgramEnd::Failed(Some(code)) => Extracted::Failed(format!("{command:?} exits with {code}")),
            ProgramEnd::Failed(None) => Extracted::Failed(format!("a signal has ended {command:?}")),
            ProgramEnd::TimedOut => Extracted::TimedOut,
        }
    }

    fn ask(&self, server: &HttpEndpoint, file: &[u8]) -> Extracted {
        use http_client::Error::{Io, Timeout};

        let host = &server.host;
        match server.put_for_text(&self.media_type, file, TEXT_BYTES_MAX, self.all.timeout) {
            Ok((200, reply)) => text(&reply),
            Ok((204 | 413 | 415 | 422, _)) => text(b""),
            Ok((status, _)) => {
                let why = format!("{host} answers with status {status}");
                // Tika answers with 500 if its parser fails, and with 503 if it runs out of memory. A proxy before it
                // answers with 502 or 504.
                let is_about_file = match status {
                    500 => true,
                    503 => self.await_recovery(server, RESTART_WAIT),
                    502 | 504 => is_up(server),
                    _ => false,
                };
                if is_about_file { Extracted::Failed(why) } else { Extracted::Down(why) }
            }
            Err(Timeout(_)) => {
                self.await_recovery(server, Duration::ZERO);
                Extracted::TimedOut
            }
            Err(Io(error)) if is_hang_up(&error) => {
                self.await_recovery(server, RESTART_WAIT);
                Extracted::Failed(format!("{host} has closed the connection: {error}"))
            }
            Err(error) => Extracted::Down(format!("{host}: {error}")),
        }
    }

    /// Ends the pause that other files have caused meanwhile, or begins one if the server stays away. Returns whether it
    /// is back.
    fn await_recovery(&self, server: &HttpEndpoint, wait: Duration) -> bool {
        let until = time::now() + wait;
        while !is_up(server) {
            if time::now() >= until {
                self.pause(&format!("{} does not answer", server.host));
                return false;
            }
            std::thread::sleep(RESTART_POLL);
        }
        *self.extractor.paused_until.lock() = None;
        true
    }
}

/// Whether the server deals with an empty file.
fn is_up(server: &HttpEndpoint) -> bool {
    let reply = server.put_for_text("text/plain", b"", TEXT_BYTES_MAX, PROBE_TIMEOUT);
    reply.is_ok_and(|(status, _)| matches!(status, 200 | 204 | 415 | 422))
}

fn is_hang_up(error: &std::io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

fn text(output: &[u8]) -> Extracted {
    // The output may have been cut within a character.
    let is_utf8 = std::str::from_utf8(output).err().is_none_or(|error| error.error_len().is_none());
    Extracted::Text(if is_utf8 {
        String::from_utf8_lossy(output).into()
    } else {
        message::decode::undeclared(output)
    })
}
