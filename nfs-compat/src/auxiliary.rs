//! Removes files that hold no mail, such as notes, indexes and temporary files.
//!
//! Clippy refuses [`Fs::unlink`] and [`remove_all`](crate::probe::remove_all), so that only `store::destroy` can remove
//! a message. All other code comes through here.
//!
//! Invariant: nothing is removed at a path at which a store keeps messages.

use std::ffi::OsStr;
use std::path::Path;

use crate::{Error, Fs, Result};

/// Removes a directory tree. Fails at the first message file.
pub fn remove_auxiliary_tree(fs: &dyn Fs, directory: &Path) -> Result<()> {
    crate::probe::remove_tree(fs, directory, &|file| fs.unlink_auxiliary(file))
}

/// Whether this is the name of a dbox file, or of a message that Roost keeps beside those.
pub fn is_dbox_name(name: &str) -> bool {
    let number = name.strip_prefix("m.").or_else(|| name.strip_prefix("u."));
    number.is_some_and(|number| number.parse::<u32>().is_ok()) || name.starts_with("alone-")
}

/// Whether the path leads into a home's directory of removed messages.
pub fn is_in_hold(path: &Path) -> bool {
    path.ancestors().skip(1).any(|above| above.ends_with(".roost/hold"))
}

/// Makes a file call only below a directory named `cur` or `new`, which could also be a user's home.
pub(crate) fn check<F: Fs + ?Sized>(fs: &F, path: &Path) -> Result<()> {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    let directory = path.parent().unwrap_or(path);
    let is_in_maildir = (directory.ends_with("cur") || directory.ends_with("new"))
        && fs.exists(&directory.with_file_name("cur"))?
        && fs.exists(&directory.with_file_name("new"))?;

    if is_in_maildir || is_dbox_name(name) || is_in_hold(path) {
        return Err(Error::new("remove", path, std::io::Error::other("it may hold mail")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SimFs;

    fn volume(files: &[&str]) -> SimFs {
        let fs = SimFs::new(1);
        for file in files.iter().map(Path::new) {
            fs.create_dir_all(file.parent().unwrap()).unwrap();
            fs.create(file).unwrap();
        }
        fs
    }

    #[test]
    fn a_message_file_of_any_format_stays() {
        let messages = [
            "/a/Maildir/cur/1:2,S",
            "/a/Maildir/new/2",
            "/b/mdbox/storage.1/m.7",
            "/c/mailboxes/INBOX/dbox-Mails/u.1",
            "/d/mdbox/storage/alone-00",
            "/e/.roost/hold/000000000001/3",
        ];
        let fs = volume(&messages);

        for message in messages.map(Path::new) {
            assert!(fs.unlink_auxiliary(message).is_err(), "{message:?}");
            assert!(remove_auxiliary_tree(&fs, message.parent().unwrap()).is_err(), "{message:?}");
            assert!(fs.exists(message).unwrap());
        }
    }

    #[test]
    fn the_files_of_a_user_called_new_go() {
        let fs = volume(&["/mail/new/dovecot-uidlist", "/mail/new/.roost/scanned"]);
        remove_auxiliary_tree(&fs, Path::new("/mail/new")).unwrap();
        assert!(!fs.exists(Path::new("/mail/new")).unwrap());
    }
}
