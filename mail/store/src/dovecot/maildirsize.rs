//! Reads Maildir++ quota limits from `maildirsize`. Some installations store them nowhere else.
//!
//! Invariants:
//! - Only the first line is read. Usage comes from the journal.

use std::path::Path;

use nfs_compat::{Error, Fs, IfPresent as _, Result};

pub(super) const FILE: &str = "maildirsize";
/// More than enough for two numbers.
const LINE_BYTES_MAX: u64 = 128;

/// An account's quota limits. 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaildirQuota {
    pub bytes: u64,
    pub messages: u64,
}

impl MaildirQuota {
    /// Reads the limits of the Maildir at `root`, or returns `None` if it has none. An unparsable line is an
    /// `InvalidData` error.
    pub fn read(fs: &dyn Fs, root: &Path) -> Result<Option<Self>> {
        let path = root.join(FILE);
        let Some(bytes) = fs.read(&path, LINE_BYTES_MAX).if_present()? else { return Ok(None) };
        let text = crate::text::decoded(&bytes).to_ascii_uppercase();
        let quota = Self::parse(text.lines().next().unwrap_or_default()).ok_or_else(|| {
            let what = "the first line must be a limit such as 1000000S,1000C";
            Error::new("read", &path, std::io::Error::new(std::io::ErrorKind::InvalidData, what))
        })?;
        Ok((quota != Self::default()).then_some(quota))
    }

    /// Parses the format that [`Display`](std::fmt::Display) writes.
    pub fn parse(line: &str) -> Option<Self> {
        let mut quota = Self::default();
        for limit in line.split(',').map(str::trim).filter(|limit| !limit.is_empty()) {
            match limit.strip_suffix('S') {
                Some(bytes) => quota.bytes = bytes.trim_end().parse().ok()?,
                None => quota.messages = limit.strip_suffix('C')?.trim_end().parse().ok()?,
            }
        }
        Some(quota)
    }
}

/// The first line of the file.
impl std::fmt::Display for MaildirQuota {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}S,{}C", self.bytes, self.messages)
    }
}

#[cfg(test)]
mod tests {
    use nfs_compat::SimFs;

    use super::*;

    #[test]
    fn limits_read_the_same_however_they_were_saved() {
        for saved in crate::text::variants("5000S,70C\n120 1\n").into_iter().chain([b"5000 s, 70c".to_vec()])
        {
            let (fs, root) = (SimFs::new(1), Path::new("/"));
            fs.create(&root.join(FILE)).unwrap().write_at(&saved, 0).unwrap();
            let quota = MaildirQuota::read(&fs, root).unwrap();
            assert_eq!(quota, Some(MaildirQuota { bytes: 5000, messages: 70 }), "{}", saved.escape_ascii());
        }
    }
}
