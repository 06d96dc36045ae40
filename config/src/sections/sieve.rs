//! `[sieve]`: the operator's scripts, their programs, and the limits of all scripts.

use std::path::PathBuf;
use std::time::Duration;

use crate::check::{check_command, check_duration, is_host_and_port};
use crate::file::Reader;
use crate::key::{Copied, Key, Reload};
use crate::named::{Reference, SieveDirectory};
use crate::scripts::{PersonalScripts, ScriptSource};
use crate::section::{Item as _, Tables, section};
use crate::value::{ImapCause, ScoreType, Size};

section! {
    /// `[sieve]`
    Sieve requires [] {
        /// The "host:port" of an MTA without TLS or a login, which takes the mail of redirect, vacation and notify
        /// instead of relay.to. Without either, a script with these commands is refused at its upload.
        #[key(copied = Copied::AtFirst)]
        submission: Option<String> = None,
        /// Scripts that run before the user's own script, which runs only if they keep the message. Each is a
        /// file, a directory or "dict:NAME". A path with ~, %u, %n or %d, or after "optional:", may be missing.
        /// Changes apply at once. Files must be the same on all nodes.
        #[key(reload = Reload::WithScripts)]
        before: Vec<ScriptSource> = Vec::new(),
        /// Like before, for scripts that run after the user's own, if it keeps the message or does not exist.
        #[key(reload = Reload::WithScripts)]
        after: Vec<ScriptSource> = Vec::new(),
        /// Like before, for a script that runs only if the user has no active script.
        #[key(reload = Reload::WithScripts)]
        default: Option<ScriptSource> = None,
        /// Dovecot's sieve setting, such as "file:/var/sieve/%u;active=/var/sieve/%u.sieve". The scripts there
        /// are copied into an account when it is first opened.
        #[key(copied = Copied::AtFirst)]
        personal: Option<PersonalScripts> = None,
        /// With `false`, users can still upload scripts, but deliveries do not run them.
        run_personal: bool = true,
        /// Directory of NAME.sieve files that scripts can use with 'include :global "NAME"'. They are
        /// reloaded when they change, and must be the same on all nodes.
        #[key(reload = Reload::WithScripts)]
        global: Option<SieveDirectory> = None,
        /// Header fields that no script can add or delete (addheader, deleteheader), such as "X-Verified". Received and Auto-Submitted
        /// are never deleted.
        protected_headers: Vec<String> = Vec::new(),
        /// Maximum size of a script uploaded by ManageSieve, up to 2M.
        max_script_size: Size = Size::mebibytes(1),
        /// Maximum actions for one message.
        max_actions: u32 = 32,
        /// Maximum redirects of one message. 0 forbids redirects.
        max_redirects: u32 = 4,
        /// Whether a redirect has the recipient as its envelope sender, so that it passes SPF.
        redirect_from_recipient: bool = false,
        /// Whether a vacation reply has the recipient as its envelope sender, instead of the null sender.
        vacation_from_recipient: bool = false,
        /// Whether vacation replies only to mail that names the user in To or Cc.
        vacation_check_recipient: bool = true,
        /// Directory of the programs that the operator's scripts may run with vnd.dovecot.pipe.
        #[key(copied = Copied::AtFirst)]
        pipe_dir: Option<PathBuf> = None,
        /// The same for vnd.dovecot.filter.
        #[key(copied = Copied::AtFirst)]
        filter_dir: Option<PathBuf> = None,
        /// The same for vnd.dovecot.execute.
        #[key(copied = Copied::AtFirst)]
        execute_dir: Option<PathBuf> = None,
        /// Programs that scripts may run by name, besides those in the directories.
        #[key(copied = Copied::AtFirst)]
        program: Tables<SieveProgram> = Tables::default(),
        /// The operator's extensions that users' scripts may use too, such as "vnd.dovecot.pipe". Users then choose the
        /// arguments of programs that run with access to all mail.
        user_extensions: Vec<String> = Vec::new(),
        /// Values that scripts read as the environment item vnd.dovecot.config.NAME.
        environment: std::collections::BTreeMap<String, String> = Default::default(),
        /// The time after which such a program is killed.
        program_timeout: Duration = Duration::from_secs(10),
        /// The ManageSieve URL for the IMAPSIEVE capability. If set, users can run their own scripts on IMAP
        /// events.
        imap_url: Option<String> = None,
        /// The header field that spamtest reads.
        spamtest: ScoreHeader = ScoreHeader::default(),
        /// The header field that virustest reads.
        virustest: ScoreHeader = ScoreHeader::default(),
        /// Scripts and programs that run on IMAP events, for example to train a spam filter.
        #[key(copied = Copied::AtFirst, reload = Reload::WithScripts)]
        imap: Tables<ImapSieve> = Tables::default(),
    }
}

section! {
    /// `[sieve.spamtest]` and `[sieve.virustest]`
    ScoreHeader requires [] {
        /// The field's name, optionally with a colon and a regular expression whose first group is the value.
        header: Option<String> = None,
        /// "score" (a number), "strlen" (the value's length) or "text".
        kind: ScoreType = ScoreType::Score,
        /// The value that means certain spam or a certain virus, such as "5.0", or a field to read it from.
        max: String = "10".to_owned(),
        /// text: the value for each result, starting with result 0.
        texts: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[[sieve.program]]`
    SieveProgram requires ["name", "command"] {
        /// The name that a script gives to pipe, filter or execute.
        name: String = String::new(),
        /// The program's absolute path, and the arguments that come before the script's.
        command: Vec<String> = Vec::new(),
    }
}

section! {
    /// `[[sieve.imap]]`
    ImapSieve requires [] {
        /// The mailbox that has received the message. It may contain *.
        mailbox: String = "*".to_owned(),
        /// Mailboxes to which the entry does not apply, such as "Trash".
        except: Vec<String> = Vec::new(),
        /// The mailbox from which the message must have been copied or moved.
        from: Option<String> = None,
        /// "APPEND", "COPY" (which includes MOVE) and "FLAG".
        causes: Vec<ImapCause> = vec![ImapCause::Append, ImapCause::Copy],
        /// A script to run before the user's own.
        before: Option<ScriptSource> = None,
        /// A script to run after the user's own.
        after: Option<ScriptSource> = None,
        /// A program that gets the message on standard input: its absolute path and its arguments, which may
        /// contain %u, %n and %d.
        command: Vec<String> = Vec::new(),
    }
}

impl Sieve {
    /// All of the operator's scripts, each with its key.
    pub fn sources(&self) -> impl Iterator<Item = (&'static str, &ScriptSource)> {
        self.references_at(Key::named("sieve")).into_iter().filter_map(|(key, reference)| match reference {
            Reference::Sieve(source) => Some((key, source)),
            Reference::File { .. } | Reference::Secret(_) => None,
        })
    }
}

pub(super) fn check(sieve: &Sieve, reader: &mut Reader<'_>) {
    if sieve.submission.as_deref().is_some_and(|to| !is_host_and_port(to)) {
        reader.complain_at("sieve.submission", "write a host and port such as \"127.0.0.1:25\"");
    }

    let is_part = |byte: u8| byte.is_ascii_graphic() && byte != b':';
    for name in &sieve.protected_headers {
        if name.is_empty() || !name.bytes().all(is_part) {
            reader
                .complain_at("sieve.protected_headers", "write names without colons, such as \"X-Verified\"");
        } else if name.eq_ignore_ascii_case("Subject") {
            let advice = "remove Subject: every script may change it (RFC 5293 §6)";
            reader.complain_at("sieve.protected_headers", advice);
        }
    }

    for (index, program) in sieve.program.iter().enumerate() {
        check_command(&program.command, &format!("sieve.program[{index}].command"), reader);
    }
    if sieve.user_extensions.iter().any(|name| !name.starts_with("vnd.dovecot.")) {
        reader.complain_at("sieve.user_extensions", "write names such as \"vnd.dovecot.pipe\"");
    }
    for (index, rule) in sieve.imap.iter().enumerate() {
        if !rule.command.is_empty() || (rule.before.is_none() && rule.after.is_none()) {
            check_command(&rule.command, &format!("sieve.imap[{index}].command"), reader);
        }
    }
    if sieve
        .imap_url
        .as_ref()
        .is_some_and(|url| !url.starts_with("sieve://") || !url.bytes().all(|byte| byte.is_ascii_graphic()))
    {
        reader.complain_at("sieve.imap_url", "write a URL such as \"sieve://mail.example.org\"");
    }

    if !(Size(1)..=Size::mebibytes(2)).contains(&sieve.max_script_size) {
        reader.complain_at("sieve.max_script_size", "write a size from 1 byte to 2M");
    }
    if !(1..=1000).contains(&sieve.max_actions) {
        reader.complain_at("sieve.max_actions", "write a number from 1 to 1000");
    }
    check_duration(
        reader,
        "sieve.program_timeout",
        sieve.program_timeout,
        Duration::from_millis(100),
        Duration::from_secs(120),
    );
}
