//! Fuzz target for the passwd-file driver, shared by the fuzzer and the tests.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::LazyLock;

use nfs_compat::{Fs, SimFs};

use super::{NoStorage, Passdb as _, PasswdFile, PasswdFileOptions};
use crate::mechanism::{Mechanism, SaslMachine, SaslStep};
use crate::scheme::Scheme;
use crate::scheme::{ScramDigest, ScramKeys};

/// Loads a passwd-file that consists of one valid line followed by `data`.
///
/// # Panics
/// If the valid user is not listed. Parsing must terminate, and a broken line must not affect other users.
pub fn passwd_file(data: &[u8]) {
    let fs = SimFs::new(1);
    let path = PathBuf::from("/users");
    let text = [b"first@example.org:{PLAIN}secret\n", data].concat();
    fs.create(&path).and_then(|file| file.write_at(&text, 0)).unwrap_or_else(|error| panic!("{error}"));
    let options = PasswdFileOptions { path, default_scheme: Scheme::Crypt };
    let users = PasswdFile::new(options, Some("example.org"), Arc::new(fs), Arc::new(NoStorage))
        .users(&super::UserRange::ALL)
        .unwrap_or_default();
    assert!(users.iter().any(|listed| listed.user.to_string() == "first@example.org"));
}

/// Gives each line to every SASL mechanism.
///
/// # Panics
/// If an exchange succeeds against keys that have no password.
pub fn sasl(data: &[u8]) {
    static KEYS: LazyLock<[ScramKeys; 2]> = LazyLock::new(|| {
        [ScramDigest::Sha1, ScramDigest::Sha256].map(|digest| ScramKeys::decoy(digest, b"salt"))
    });
    drop(crate::UserName::parse(&String::from_utf8_lossy(data), Some("example.org")));

    for mechanism in Mechanism::ALL {
        let mut machine = SaslMachine::start(mechanism, None).0;
        for line in data.split(|byte| *byte == b'\n') {
            let step = machine.respond(line);
            assert!(!matches!(step, SaslStep::Done { .. }));
            if let SaslStep::NeedKeys { digest, .. } = step {
                machine.keys(KEYS[usize::from(digest == ScramDigest::Sha256)].clone());
            }
        }
    }
}
