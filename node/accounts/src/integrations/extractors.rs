//! Gets the text of one attachment from a program or a Tika server.
//!
//! Invariant: a file that cannot be read has no text, for good. Only an extractor that is down gives an error.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use http_client::{HttpEndpoint, HttpRequest};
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
}

/// The extractor for one attachment.
pub struct Extraction<'a> {
    all: &'a Extractors,
    extractor: &'a Extractor,
    media_type: String,
}

pub enum Extracted {
    /// Empty if the file cannot be read.
    Text(String),
    TimedOut,
}

impl Extractors {
    /// `servers` has one item for each entry of `search.extract`.
    pub fn new(search: &config::Search, servers: Vec<Option<HttpEndpoint>>, config_file: &Path) -> Self {
        let mut digest = Sha256::new().chain_update(search.extract_max_size.0.to_le_bytes());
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
    pub fn run(&self, file: &[u8]) -> Result<Extracted> {
        let _turn = self.all.runtime.block_on(self.all.running.acquire());
        if self.extractor.paused_until.lock().is_some_and(|until| time::now() < until) {
            bail!("the extractor has just failed");
        }

        let extracted = match &self.extractor.server {
            Some(server) => self.ask(server, file),
            None => self.run_program(file),
        };
        extracted.inspect_err(|error| {
            tracing::warn!(media_type = self.media_type, "searches leave attachments out for now: {error:#}");
            *self.extractor.paused_until.lock() = Some(time::now() + PAUSE);
        })
    }

    fn run_program(&self, file: &[u8]) -> Result<Extracted> {
        let nobody = DictUser { name: String::new(), home: "/".into(), identity: None };
        let program = Program::Extractor(self.extractor.command.clone());
        let finished = self.all.runtime.block_on(self.all.programs.run_to_end(program, &nobody, file))?;

        Ok(match finished.end {
            ProgramEnd::Succeeded | ProgramEnd::TooMuchOutput => text(&finished.output),
            ProgramEnd::Failed(Some(code)) if CANNOT_RUN.contains(&code) => {
                bail!(
                    "{:?} cannot run in its sandbox; `roost config check` says more",
                    self.extractor.command
                )
            }
            ProgramEnd::Failed(_) => text(b""),
            ProgramEnd::TimedOut => Extracted::TimedOut,
        })
    }

    fn ask(&self, server: &HttpEndpoint, file: &[u8]) -> Result<Extracted> {
        let is_up =
            || server.send(&HttpRequest::default(), PROBE_TIMEOUT).is_ok_and(|(status, _)| status == 200);

        match server.put_for_text(&self.media_type, file, TEXT_BYTES_MAX, self.all.timeout) {
            Ok((200, reply)) => Ok(text(&reply)),
            // Tika answers with 500 if its parser fails on a file.
            Ok((204 | 413 | 415 | 422 | 500, _)) => Ok(text(b"")),
            Ok((status, _)) => bail!("{} answers with status {status}", server.host),
            Err(http_client::Error::Timeout(_)) if is_up() => Ok(Extracted::TimedOut),
            Err(error) => bail!("{}: {error}", server.host),
        }
    }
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
