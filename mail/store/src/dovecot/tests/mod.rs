//! Tests against real stores written by Dovecot, with Dovecot's own output as the expected result. Set
//! `ROOST_SAMPLES=DIRECTORY` to use other samples in the same format.

use std::path::{Path, PathBuf};
use std::process::Command;

use nfs_compat::{DiskFs, Fs};
use serde_json::Value;

use super::*;

mod damaged;
mod dump;
mod garbled;
mod intact;

use dump::{Difference, differences, dump};

/// A sample, unpacked.
struct Sample {
    _directory: tempfile::TempDir,
    home: PathBuf,
    expected: Value,
}

fn samples() -> PathBuf {
    let ours = Path::new(env!("CARGO_MANIFEST_DIR")).join("samples");
    std::env::var_os("ROOST_SAMPLES").map_or(ours, PathBuf::from)
}

/// Lists the available samples.
fn names() -> Vec<String> {
    let mut names = legacy::names(&DiskFs::new(), &samples()).unwrap();
    names.retain(|name| name.ends_with(".tar.gz"));
    names.sort();
    if names.is_empty() {
        skip(&samples());
    }
    names.iter().map(|name| name.trim_end_matches(".tar.gz").to_owned()).collect()
}

/// Skips the test with a notice because a sample is missing. Fails instead if `ROOST_TESTS=require` is set.
fn skip(missing: &Path) {
    testkit::skip(&format!("there is no {}", missing.display()));
}

fn sample(name: &str) -> Option<Sample> {
    let archive = samples().join(format!("{name}.tar.gz"));
    let fs = DiskFs::new();
    if !fs.exists(&archive).unwrap() {
        skip(&archive);
        return None;
    }
    let directory = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(directory.path()).status();
    assert!(unpacked.unwrap().success(), "{name} cannot be unpacked");
    let expected = fs.read(&directory.path().join("expected.json"), u64::MAX).unwrap();
    let expected = serde_json::from_slice(&expected).unwrap();
    Some(Sample { home: directory.path().join("home"), _directory: directory, expected })
}

impl Sample {
    /// Locates the store from the sample's `mail_location`.
    fn location(&self) -> Location {
        let location = self.expected["mail_location"].as_str().unwrap();
        let root = location.split(':').nth(1).unwrap().trim_start_matches("~/");
        let at = Location::recognise(&DiskFs::new(), &self.home.join(root)).unwrap().unwrap();
        let kind = match location.split(':').next().unwrap() {
            "mdbox" => StoreKind::Mdbox,
            "sdbox" => StoreKind::Sdbox,
            "maildir" => StoreKind::Maildir,
            other => panic!("{other}"),
        };
        let layout = if location.contains("LAYOUT=index") {
            Layout::Guids
        } else if kind == StoreKind::Maildir && !location.contains("LAYOUT=fs") {
            Layout::MaildirPlusPlus
        } else {
            Layout::Directories
        };
        assert_eq!((at.kind, at.layout), (kind, layout), "{location} is recognised");
        Location { attachments: Some(self.home.join("attachments")), ..at }
    }

    /// Reads the store and returns its differences from `expected`.
    fn compare(&self, expected: &Value) -> (LegacyStore, Vec<Difference>) {
        let (fs, at) = (DiskFs::new(), self.location());
        let store = read(&fs, &at).unwrap();
        let different = differences(&dump(&fs, &at, &store), expected, at.kind);
        (store, different)
    }
}

/// Reads a message in odd-sized chunks, so that reads align with no internal boundary.
fn plain(fs: &dyn Fs, at: &Location, message: &LegacyMessage) -> Result<Vec<u8>, String> {
    let mut plain = DecodedMessage::open(fs, at, &message.extent, &Default::default())
        .map_err(|error| error.to_string())?;
    let mut octets = Vec::new();
    let mut piece = [0; 1013];
    loop {
        match plain.read_at(&mut piece, octets.len() as u64).map_err(|error| error.to_string())? {
            0 => break,
            count => octets.extend_from_slice(&piece[..count]),
        }
    }
    assert_eq!(octets.len() as u64, plain.size(), "its size is that of what can be read");
    Ok(octets)
}
