//! `fileinto` (RFC 5228 §4.1) and the extensions `copy` (RFC 3894), `mailbox` (RFC 5490 §3) and `special-use`
//! (RFC 8579).
//!
//! A migrated script may come from a server that separated levels with dots or kept all folders below INBOX.
//! If no folder has the exact name, `Lists.Rust` therefore resolves to `Lists/Rust`, and `INBOX.Lists` to
//! `Lists`.

use model::{MailboxName, SpecialUse};

use crate::arguments::Arguments;
use crate::check::Checker;
use crate::run::Run;
use crate::text::Text;
use crate::{SieveError, flags, text};

#[derive(Debug)]
pub(crate) struct FileInto {
    copy: bool,
    create: bool,
    purpose: Option<Text>,
    flags: Option<flags::List>,
    name: Text,
}

pub(crate) fn fileinto(checker: &Checker, a: &mut Arguments<'_>) -> Result<FileInto, SieveError> {
    checker.needs("fileinto", "'fileinto'", a.line)?;
    let copy = copy(checker, a)?;
    let create = a.tag("create");
    if create {
        checker.needs("mailbox", "':create'", a.line)?;
    }

    let flags = flags::tag(checker, a)?;
    let purpose = match a.tag_text("specialuse")? {
        None => None,
        Some(purpose) => {
            checker.needs("special-use", "':specialuse'", a.line)?;
            Some(checker.text(purpose, a.line)?)
        }
    };

    let name = checker.text(a.text("the name of a folder")?, a.line)?;
    Ok(FileInto { copy, create, purpose, flags, name })
}

/// Parses `:copy`, which preserves the implicit keep.
pub(crate) fn copy(checker: &Checker, a: &mut Arguments<'_>) -> Result<bool, SieveError> {
    let copy = a.tag("copy");
    if copy {
        checker.needs("copy", "':copy'", a.line)?;
    }
    Ok(copy)
}

impl FileInto {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let flags = flags::for_store(run, self.flags.as_ref())?;
        let name = run.text(&self.name)?;
        let purpose = match &self.purpose {
            Some(purpose) => SpecialUse::parse(&run.text(purpose)?),
            None => None,
        };
        if !self.copy {
            run.cancel_keep();
        }

        let meant = purpose.and_then(|purpose| run.account.mailbox_for(purpose)).or_else(|| find(run, &name));
        if meant.is_none()
            && let Some(shared) = run.account.shared_mailbox(&name)
        {
            return run.store(flags::store(
                shared,
                self.create || run.delivery.options.creates_mailboxes,
                &flags,
            ));
        }

        let (mailbox, create) = match (meant, MailboxName::new(&run.account.internal_name(&name))) {
            (Some(mailbox), _) => (mailbox, false),
            (None, Ok(mailbox)) if self.create || run.delivery.options.creates_mailboxes => (mailbox, true),
            (None, _) if run.account.imap_event().is_some() => {
                return Err(run.failure(format!("there is no folder \"{}\"", text::cut(&name, 200))));
            }
            (None, Ok(_)) => {
                run.warn(format!(
                    "there is no folder \"{}\", so the message goes to INBOX; ':create' would create it",
                    text::cut(&name, 200)
                ));
                (MailboxName::inbox(), false)
            }
            (None, Err(error)) => {
                run.warn(format!(
                    "\"{}\" is not a valid folder name, so the message goes to INBOX: {error}",
                    text::cut(&name, 200)
                ));
                (MailboxName::inbox(), false)
            }
        };

        run.store(flags::store(mailbox, create, &flags))
    }
}

/// Resolves a name in a script to an existing mailbox.
pub(crate) fn find(run: &Run<'_>, name: &str) -> Option<MailboxName> {
    let slashed = name.replace('.', "/");
    let below = |name: &'_ str| {
        let (first, rest) = name.split_once('/')?;
        first.eq_ignore_ascii_case("INBOX").then(|| rest.to_owned())
    };
    let names = [Some(name.to_owned()), below(name), Some(slashed.clone()), below(&slashed)];
    let exists = |name: &MailboxName| name.is_inbox() || run.account.has_mailbox(name);
    names.into_iter().flatten().filter_map(|name| MailboxName::new(&name).ok()).find(exists)
}

pub(crate) fn exists(checker: &Checker, a: &mut Arguments<'_>) -> Result<Vec<Text>, SieveError> {
    checker.needs("mailbox", "'mailboxexists'", a.line)?;
    let names = a.texts("the name of a folder")?;
    checker.texts(&names, a.line)
}

pub(crate) fn all_exist(run: &mut Run<'_>, names: &[Text]) -> Result<bool, SieveError> {
    let names = run.texts(names)?;
    Ok(names.iter().all(|name| find(run, name).is_some()))
}

/// `specialuse_exists [folder] purposes`
#[derive(Debug)]
pub(crate) struct SpecialUseExists {
    folder: Option<Text>,
    purposes: Vec<Text>,
}

pub(crate) fn special_use_exists(
    checker: &Checker,
    a: &mut Arguments<'_>,
) -> Result<SpecialUseExists, SieveError> {
    checker.needs("special-use", "'specialuse_exists'", a.line)?;
    let folder = match a.count() {
        2 => Some(checker.text(a.text("the name of a folder")?, a.line)?),
        _ => None,
    };
    let purposes = a.texts("a special-use attribute such as \"\\\\Junk\"")?;
    Ok(SpecialUseExists { folder, purposes: checker.texts(&purposes, a.line)? })
}

impl SpecialUseExists {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let folder = match &self.folder {
            Some(folder) => {
                let name = run.text(folder)?;
                match find(run, &name) {
                    None => return Ok(false),
                    found => found,
                }
            }
            None => None,
        };
        let purposes = run.texts(&self.purposes)?;
        Ok(purposes.iter().all(|purpose| {
            let mailbox = SpecialUse::parse(purpose).and_then(|purpose| run.account.mailbox_for(purpose));
            mailbox.is_some_and(|mailbox| folder.as_ref().is_none_or(|folder| *folder == mailbox))
        }))
    }
}
