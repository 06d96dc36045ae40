//! A minimal IMAP server on loopback, whose contents and faults a test controls.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use testkit::proxy::Proxy;
use testkit::socket::Endpoint;

use super::dsync::DATE;

pub(crate) struct ScriptedImapServer {
    pub(crate) gate: Proxy,
    script: Arc<Mutex<Script>>,
}

/// Sees each command before the server does. It can change the mail, and can return a tagged response to send instead.
type Hook = Box<dyn FnMut(&str, &mut Folders) -> Option<String> + Send>;
pub(crate) type Folders = BTreeMap<String, Folder>;

#[derive(Default)]
pub(crate) struct Script {
    pub(crate) capabilities: &'static str,
    /// The text that follows `* NAMESPACE`.
    pub(crate) namespace: &'static str,
    pub(crate) folders: Folders,
    /// Commands that contain this text succeed, but omit the message with this number.
    pub(crate) omits: Option<(&'static str, u32)>,
    hook: Option<Hook>,
}

#[derive(Default)]
pub(crate) struct Folder {
    pub(crate) attribute: &'static str,
    uid_validity: usize,
    /// Maps each UID to a number that determines the message's contents. All messages have the same date and
    /// size.
    pub(crate) messages: BTreeMap<u32, u32>,
}

impl ScriptedImapServer {
    /// Starts a server with these folders and message numbers. UIDs start at 1.
    pub(crate) fn start(folders: &[(&str, &[u32])]) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let gate = Proxy::to(Endpoint::Tcp(listener.local_addr().unwrap()));
        let script = Arc::new(Mutex::new(Script { namespace: r#"(("" "/")) NIL NIL"#, ..Script::default() }));
        let server = Self { gate, script: Arc::clone(&script) };
        folders.iter().for_each(|(name, messages)| server.create(name, messages));
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let script = Arc::clone(&script);
                std::thread::spawn(move || serve(&stream.unwrap(), &script));
            }
        });
        server
    }

    pub(crate) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock()
    }

    pub(crate) fn create(&self, name: &str, messages: &[u32]) {
        let folders = &mut self.script().folders;
        let uid_validity =
            folders.values().map(|folder| folder.uid_validity).max().unwrap_or(1_700_000_000) + 1;
        let messages = (1..).zip(messages.iter().copied()).collect();
        folders.insert(name.to_owned(), Folder { attribute: "", uid_validity, messages });
    }

    pub(crate) fn change(&self, name: &str, change: impl FnOnce(&mut Folder)) {
        change(self.script().folders.get_mut(name).unwrap());
    }

    pub(crate) fn hook(&self, hook: impl FnMut(&str, &mut Folders) -> Option<String> + Send + 'static) {
        self.script().hook = Some(Box::new(hook));
    }

    /// Answers commands that contain `text` with `response`. Replaces any earlier hook.
    pub(crate) fn refuse(&self, text: &str, response: &'static str) {
        let text = text.to_owned();
        self.hook(move |command, _| command.contains(&text).then(|| response.to_owned()));
    }

    pub(crate) fn recover(&self) {
        let mut script = self.script();
        (script.hook, script.omits) = (None, None);
    }
}

fn serve(mut stream: &TcpStream, script: &Mutex<Script>) -> std::io::Result<()> {
    stream.write_all(b"* OK ready\r\n")?;
    let mut open = String::new();
    for line in BufReader::new(stream).lines() {
        let line = line?;
        let (tag, command) = line.split_once(' ').unwrap();
        let script = &mut *script.lock();
        let response = match script.hook.as_mut().and_then(|hook| hook(command, &mut script.folders)) {
            Some(response) => format!("{tag} {response}\r\n"),
            None => format!("{}{tag} OK done\r\n", script.untagged(command, &mut open)),
        };
        stream.write_all(response.as_bytes())?;
    }
    Ok(())
}

impl Script {
    fn untagged(&self, command: &str, open: &mut String) -> String {
        let name = command.split('"').nth(1).unwrap_or_default();
        let status = || {
            let Folder { uid_validity, messages, .. } = &self.folders[name];
            (messages.len(), uid_validity, messages.keys().max().unwrap_or(&0) + 1)
        };
        let separator = if self.namespace.contains('.') { '.' } else { '/' };
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["CAPABILITY"] => format!("* CAPABILITY IMAP4rev1 NAMESPACE {}\r\n", self.capabilities),
            ["NAMESPACE"] => format!("* NAMESPACE {}\r\n", self.namespace),
            [word @ ("LIST" | "LSUB"), ..] => {
                let line = |(name, folder): (&String, &Folder)| {
                    format!("* {word} ({}) \"{separator}\" \"{name}\"\r\n", folder.attribute)
                };
                self.folders.iter().map(line).collect()
            }
            ["STATUS", ..] => {
                let (count, validity, next) = status();
                format!("* STATUS \"{name}\" (MESSAGES {count} UIDVALIDITY {validity} UIDNEXT {next})\r\n")
            }
            ["EXAMINE", ..] => {
                name.clone_into(open);
                let (count, validity, next) = status();
                format!("* {count} EXISTS\r\n* OK [UIDVALIDITY {validity}] x\r\n* OK [UIDNEXT {next}] x\r\n")
            }
            ["UID", "SEARCH", "ALL"] => {
                let uids: String = self.folders[open].messages.keys().map(|uid| format!(" {uid}")).collect();
                format!("* SEARCH{uids}\r\n")
            }
            ["UID", "FETCH", set, ..] => {
                let is_omitted = |number| {
                    self.omits.is_some_and(|(text, omitted)| omitted == number && command.contains(text))
                };
                let messages = (1..).zip(&self.folders[open].messages);
                let messages =
                    messages.filter(|(_, (uid, number))| contains(set, **uid) && !is_omitted(**number));
                messages
                    .map(|(at, (uid, number))| {
                        format!("* {at} FETCH (UID {uid}{})\r\n", items(command, *number))
                    })
                    .collect()
            }
            _ => String::new(),
        }
    }
}

fn contains(set: &str, uid: u32) -> bool {
    set.split(',').any(|range| {
        let (first, last) = range.split_once(':').unwrap_or((range, range));
        (first.parse().unwrap()..=last.parse().unwrap_or(u32::MAX)).contains(&uid)
    })
}

fn items(command: &str, number: u32) -> String {
    let header = format!("Message-ID: <{number:04}@old.example>\r\n\r\n");
    let text = format!("{header}{number:04}\r\n");
    let all = [
        ("FLAGS", " FLAGS ()".to_owned()),
        ("INTERNALDATE", format!(" INTERNALDATE \"{DATE}\"")),
        ("RFC822.SIZE", format!(" RFC822.SIZE {}", text.len())),
        ("X-GM-MSGID", format!(" X-GM-MSGID {number}")),
        ("HEADER.FIELDS", format!(" BODY[HEADER.FIELDS (MESSAGE-ID)] {{{}}}\r\n{header}", header.len())),
        ("BODY.PEEK[]", format!(" BODY[] {{{}}}\r\n{text}", text.len())),
    ];
    all.into_iter().filter(|(item, _)| command.contains(item)).map(|(_, value)| value).collect()
}
