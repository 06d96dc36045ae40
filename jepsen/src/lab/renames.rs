//! Simulates the renames of a mail program on an NFS client. Marking messages as new moves them to `new`, and
//! reading them moves them back to `cur`.

use std::fs;
use std::path::Path;
use std::time::Duration;

/// Pause between passes.
const PAUSE: Duration = Duration::from_millis(100);

/// Moves the messages of every INBOX under `mail` back and forth until the process is killed.
pub fn rename_for_ever(mail: &Path) -> ! {
    loop {
        for (from, to) in [("cur", "new"), ("new", "cur")] {
            for account in names(mail) {
                let maildir = mail.join(account).join("Maildir");
                for name in names(&maildir.join(from)) {
                    // Another process may have renamed or removed the file.
                    let _gone = fs::rename(
                        maildir.join(from).join(&name),
                        maildir.join(to).join(with_info_suffix(&name)),
                    );
                }
            }
            std::thread::sleep(PAUSE);
        }
    }
}

fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Appends the Maildir info suffix `:2,` if it is missing. Existing flags are kept.
fn with_info_suffix(name: &str) -> String {
    if name.contains(":2,") { name.to_owned() } else { format!("{name}:2,") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renaming_preserves_flags() {
        assert_eq!(with_info_suffix("1.x:2,Sab"), "1.x:2,Sab");
        assert_eq!(with_info_suffix("1.x"), "1.x:2,");
    }
}
