//! Fuzz entry points for the small metadata files that Roost keeps about a store. The unit tests call them
//! too.

use std::path::Path;
use std::sync::Arc;

use model::{AccountId, Dot, EntryId, Epoch};
use nfs_compat::{Fs, Result, SimFs};

use super::{octets, put};
use crate::dovecot::{self, Location, StoreKind};
use crate::format::adopted::AdoptedStore;
use crate::format::dbox::{Dbox, DboxKind, Origin, altmove};
use crate::format::{self, MailboxDirectories as _};
use crate::location::ConfiguredLocation;
use crate::paths::{self, Home, LOCATION};

const HOME: &str = "/mail/ada";

/// Reads `data` as a location file, a store claim, the markers of an alternative volume, a commit marker, and
/// the list used by [`expunged`].
///
/// # Panics
/// If an invariant of this crate is violated: reading terminates, a corrupt location file is not treated as
/// absent, and no list causes mail loss.
pub fn notes(data: &[u8]) {
    let read =
        [location(data), claim(data), volume(data), read_commit_marker(data), expunged(data).map(drop)];
    read.into_iter().collect::<Result<()>>().unwrap_or_else(|error| panic!("{error}"));
}

/// Uses `list` to purge an adopted mdbox with three messages, of which only the first is live. Returns the
/// bytes freed.
pub fn expunged(list: &[u8]) -> Result<u64> {
    let fs = volume_with("mdbox.roost/expunged", list);
    let root = Path::new(HOME).join("mdbox");
    for (name, texts) in [("storage/m.1", &["stays", "left"][..]), ("storage/m.2", &["alone"])] {
        let record =
            |text: &&str| format!("\x01\x02N          {:016X}\n{text}\n\x01\x03\nG{text}\n\n", text.len());
        let records: String = texts.iter().map(record).collect();
        put(&*fs, &root.join(name), format!("2 M1e C6b0267f4\n{records}").as_bytes());
    }

    let Some(at) = Location::recognise(&*fs, &root)? else { panic!("the store must be recognised") };
    let store = dovecot::read(&*fs, &at)?;
    let stays = &store.mailboxes[0].messages[0];
    let base = AdoptedStore::base_of(EntryId::new(Dot::unpack(1), 0), stays, stays.extent.plain);

    let home = Home::recognise(&*fs, Path::new(HOME))?;
    let dbox = Dbox::new(Arc::clone(&fs), &home, (DboxKind::OfMany, Origin::Adopted), Epoch::new(1, 1));
    dbox.reconcile_mailboxes(&[], &|_| false, 0)?;
    let free = dbox.purge_legacy_now(1, 0, &|| vec![Arc::clone(&base)])?;
    assert_eq!(octets(&*fs, &at, &stays.extent)?, b"stays");
    Ok(free)
}

fn location(note: &[u8]) -> Result<()> {
    let fs = volume_with(&format!(".roost/{LOCATION}"), note);
    let Ok(home) = Home::recognise(&*fs, Path::new(HOME)) else { return Ok(()) };
    assert!(home.configured_store().is_some(), "ignoring the location file would start an empty account");
    drop(home.check_mounted(&*fs));
    drop(
        format::of_account(&fs, &home, StoreKind::Maildir, Epoch::new(1, 1))
            .and_then(|format| format.legacy_store()),
    );
    Ok(())
}

fn claim(claim: &[u8]) -> Result<()> {
    let fs = SimFs::new(1);
    let root = "/var/mail/ada";
    let account = AccountId::from_bytes([7; 16]);
    fs.create_dir_all(&Path::new(root).join("cur"))?;
    put(&fs, &Path::new("/claims").join(blake3::hash(root.as_bytes()).to_hex().as_str()), claim);

    let configured =
        ConfiguredLocation { kind: StoreKind::Maildir, layout: None, root: root.into(), alternative: None };
    let claimant = crate::location::Claimant { account, fs: &fs, claims: Path::new("/claims") };
    let home = configured.apply(&fs, Path::new(HOME), &claimant)?;
    assert_eq!(
        home.configured_store().is_some(),
        claim == format!("{account}\n").as_bytes(),
        "only the account named in the claim may use the store"
    );
    Ok(())
}

fn volume(mark: &[u8]) -> Result<()> {
    let fs = SimFs::new(1);
    let root = Path::new("/mail");
    let alternative = Path::new("/alt");
    put(&fs, &paths::alternative_used(root), mark);
    put(&fs, &paths::alternative_mark(alternative), mark);
    assert_eq!(altmove::recognise_volume(&fs, root, alternative, "a").is_ok(), mark == b"a");
    Ok(())
}

/// Reads `text` as a commit marker. Prepends the correct hash, which a fuzzer would never find.
fn read_commit_marker(text: &[u8]) -> Result<()> {
    let fs = volume_with("mdbox/counted", &[format!("{}\n", blake3::hash(text)).as_bytes(), text].concat());
    let ours = format::of_account(
        &fs,
        &Home::recognise(&*fs, Path::new(HOME))?,
        StoreKind::Mdbox,
        Epoch::new(1, 1),
    )?;
    ours.write_commit_marker(None, false)
}

/// Creates a volume whose home directory contains only this file.
fn volume_with(name: &str, data: &[u8]) -> Arc<dyn Fs> {
    let fs = SimFs::new(1);
    put(&fs, &Path::new(HOME).join(name), data);
    Arc::new(fs)
}
