//! Gives a file that never changes a further name, or a copy under that name where the filesystem refuses the link.
//!
//! Invariant: as with a link, the new name is never replaced, and never shows a part of the file. It is durable once
//! its directory is synced.
#![expect(
    clippy::disallowed_methods,
    reason = "removes only its own temporary file, which may lie among messages"
)]

use std::path::Path;

use crate::{Fs, Result};

const CHUNK_BYTES: usize = 256 << 10;

/// `to` must be unique to the caller. A crash can leave a temporary file beside it.
pub fn link_or_copy(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    match fs.link(from, to) {
        Err(error) if error.needs_copy() => {}
        linked => return linked,
    }

    let temporary = to.with_file_name(format!("copy-{:016x}", name_hash(to)));
    match fs.unlink(&temporary) {
        Err(error) if !error.is_not_found() => return Err(error),
        Ok(()) | Err(_) => {}
    }

    let linked = copy(fs, from, &temporary).and_then(|()| fs.link(&temporary, to));
    let removed = fs.unlink(&temporary);
    linked.and(removed)
}

/// A name can be too long for a prefix.
fn name_hash(path: &Path) -> u64 {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(path)
}

fn copy(fs: &dyn Fs, from: &Path, to: &Path) -> Result<()> {
    let source = fs.open(from)?;
    let target = fs.create_unique(to)?;

    let mut chunk = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    loop {
        let count = source.read_at(&mut chunk, offset)?;
        if count == 0 {
            break;
        }
        target.write_at(&chunk[..count], offset)?;
        offset += count as u64;
    }

    target.set_modified(source.metadata()?.modified)?;
    target.sync()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::sim::Operation;
    use crate::{ErrorKind, SimFs};

    const FROM: &str = "/d/from";
    const TO: &str = "/d/to";

    fn contents() -> Vec<u8> {
        (0..CHUNK_BYTES + 7).map(|number| (number % 251) as u8).collect()
    }

    /// The next link is refused.
    fn volume() -> SimFs {
        let fs = SimFs::new(1);
        fs.create_dir_all(Path::new("/d")).unwrap();
        crate::publish(&fs, Path::new("/d"), "from", &contents()).unwrap();

        let mut is_first = true;
        fs.fail_when(ErrorKind::NoSpace, move |call| {
            call.operation == Operation::Link && std::mem::take(&mut is_first)
        });
        fs
    }

    #[test]
    fn a_copy_has_the_contents_and_the_time_and_leaves_no_other_file() {
        let fs = volume();
        let date = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
        fs.set_modified(Path::new(FROM), date).unwrap();

        link_or_copy(&fs, Path::new(FROM), Path::new(TO)).unwrap();
        let copy = fs.metadata(Path::new(TO)).unwrap();
        assert_eq!((copy.links, copy.modified), (1, date));
        assert!(fs.read(Path::new(TO), u64::MAX).unwrap() == contents());
        assert_eq!(fs.read_dir(Path::new("/d")).unwrap().len(), 2);
    }

    #[test]
    fn a_copy_replaces_nothing() {
        let fs = volume();
        fs.create(Path::new(TO)).unwrap();

        assert!(link_or_copy(&fs, Path::new(FROM), Path::new(TO)).unwrap_err().is_exists());
        assert_eq!(fs.metadata(Path::new(TO)).unwrap().length, 0);
        assert_eq!(fs.read_dir(Path::new("/d")).unwrap().len(), 2);
    }

    #[test]
    fn a_crash_at_any_call_leaves_the_whole_copy_or_none() {
        for calls in 0.. {
            let fs = volume();
            fs.stop_after(calls);
            let is_done = link_or_copy(&fs, Path::new(FROM), Path::new(TO)).is_ok();
            fs.crash(calls);

            match fs.read(Path::new(TO), u64::MAX) {
                Ok(found) => assert!(found == contents(), "after {calls} calls"),
                Err(error) => assert!(error.is_not_found(), "{error}"),
            }
            if is_done {
                break;
            }
        }
    }
}
