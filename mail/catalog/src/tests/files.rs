//! The catalog's files under crashes, damage and several writers.

use std::path::Path;
use std::sync::Arc;

use nfs_compat::{Fs, SimFs};

use super::stored;
use crate::{Catalog, home_copy};

const DIRECTORY: &str = "/mail/catalog";

fn open(fs: &Arc<SimFs>) -> Catalog {
    Catalog::open(fs.clone(), DIRECTORY.into()).unwrap()
}

fn add(catalog: &Catalog, numbers: std::ops::Range<usize>) {
    for number in numbers {
        catalog.write([stored(&format!("user{number}"))]).unwrap();
    }
}

fn count(catalog: &Catalog) -> usize {
    catalog.read().entries().count()
}

#[test]
fn a_power_cut_at_any_step_of_a_compaction_loses_no_entry() {
    for steps in 0.. {
        let fs = Arc::new(SimFs::new(steps));
        let catalog = open(&fs);
        add(&catalog, 0..33);

        fs.stop_after(steps);
        let compacted = catalog.compact();
        fs.crash(steps);
        assert_eq!(count(&open(&fs)), 33, "after {steps} steps");
        if compacted.is_ok() {
            return assert!(steps > 33);
        }
    }
}

#[test]
fn nodes_that_write_and_compact_with_old_views_lose_no_entry() {
    let fs = Arc::new(SimFs::new(1));
    let [one, two] = [open(&fs), open(&fs)];
    add(&one, 0..40);
    two.refresh().unwrap();
    add(&two, 40..80);

    one.compact().unwrap();
    two.compact().unwrap();
    two.compact().unwrap();
    one.refresh().unwrap();
    assert_eq!([count(&one), count(&two), count(&open(&fs))], [80; 3]);
    assert_eq!(fs.read_dir(DIRECTORY.as_ref()).unwrap().len(), 1);
}

#[test]
fn a_damaged_file_is_reported_and_the_others_are_read() {
    let fs = Arc::new(SimFs::new(1));
    add(&open(&fs), 0..3);
    let file = Path::new(DIRECTORY).join(&fs.read_dir(DIRECTORY.as_ref()).unwrap()[0].name);
    fs.open_write(&file).unwrap().write_at(b"?", 20).unwrap();

    let catalog = open(&fs);
    assert_eq!(count(&catalog), 2);
    assert!(catalog.take_damage());
}

#[test]
fn a_home_takes_the_copy_of_only_one_account() {
    let fs = SimFs::new(1);
    let home = Path::new("/mail/ada");
    let written = ["ada", "info", "ada"].map(|user| home_copy::write(&fs, home, &stored(user)).unwrap());
    assert_eq!(written, [true, false, true]);
    assert_eq!(home_copy::read(&fs, home).unwrap(), Some(stored("ada")));
}

#[test]
fn an_unchanged_catalog_is_checked_with_one_call_and_no_change_is_missed() {
    let fs = Arc::new(SimFs::new(1));
    let writer = open(&fs);
    let reader = open(&fs);
    #[expect(clippy::disallowed_methods, reason = "only the differences count")]
    let start = std::time::Instant::now();
    let refresh =
        |seconds| reader.refresh_if_changed(|| start + std::time::Duration::from_secs(seconds)).unwrap();

    // The file server's clock stands still, so these changes share a time.
    for number in 0..2 {
        add(&writer, number..number + 1);
        refresh(number as u64);
        assert_eq!(count(&reader), number + 1);
    }

    refresh(3);
    let before = fs.operations();
    refresh(4);
    assert_eq!(fs.operations(), before + 1);

    fs.set_now(fs.now() + std::time::Duration::from_secs(5));
    add(&writer, 2..3);
    refresh(5);
    assert_eq!(count(&reader), 3);
}
