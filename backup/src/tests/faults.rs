//! Crashes, full disks and other nodes at every step of a backup and a prune.

use nfs_compat::sim::at_every_step;
use parking_lot::Mutex;
use store::bucket::Listing;

use super::*;

#[test]
fn a_fault_at_any_step_of_a_backup_harms_nothing() {
    for start in [Site::new, Site::with_waste] {
        let prepare = || {
            let mut site = start();
            site.deliver(text(5, 100));
            (site.sim.clone(), site)
        };
        let earlier = start().backups().len();
        let calls = at_every_step(
            prepare,
            |site| site.save(),
            |mut site, saved, _| {
                site.assert_sound();
                assert!(site.backups().len() >= earlier);
                if saved.is_err() {
                    site.save().unwrap();
                }
                site.sim.crash(3);
                site.assert_restores();

                site.prune_twice().unwrap();
                assert_eq!(site.contents().len() as u64, 1 + site.check().files, "no leftovers");
            },
        );
        assert!(calls > 15);
    }
}

#[test]
fn a_fault_at_any_step_of_a_prune_harms_nothing() {
    let prepare = || {
        let site = Site::with_waste();
        (site.sim.clone(), site)
    };
    let calls = at_every_step(prepare, Site::prune_twice, |mut site, _, step| {
        site.assert_sound();
        site.assert_restores();

        site.prune_twice().unwrap();
        assert_eq!(site.contents().len(), 3);
        assert!(!site.shows(&text(0, 100)));
        site.sim.crash(step.call);
        site.assert_restores();
    });
    assert!(calls > 30);
}

/// Stops before one call, while another node works.
struct Pausing {
    tree: Arc<dyn FileTree>,
    calls_left: Mutex<i32>,
    other: Mutex<Site>,
    work: fn(&mut Site),
}

impl Pausing {
    fn tree(&self) -> &dyn FileTree {
        let mut calls_left = self.calls_left.lock();
        if *calls_left == 0 {
            (self.work)(&mut self.other.lock());
        }
        *calls_left -= 1;
        &*self.tree
    }
}

impl FileTree for Pausing {
    fn address(&self) -> String {
        self.tree.address()
    }

    fn create_directory(&self, directory: &str) -> nfs_compat::Result<()> {
        self.tree().create_directory(directory)
    }

    fn write(&self, directory: &str, name: &str, bytes: Vec<u8>) -> nfs_compat::Result<()> {
        self.tree().write(directory, name, bytes)
    }

    fn read(&self, path: &str, offset: u64, length: usize) -> nfs_compat::Result<Vec<u8>> {
        self.tree().read(path, offset, length)
    }

    fn list(&self, directory: &str) -> nfs_compat::Result<Listing> {
        self.tree().list(directory)
    }

    fn remove(&self, directory: &str, names: &[String]) -> nfs_compat::Result<()> {
        self.tree().remove(directory, names)
    }

    fn remove_directory(&self, directory: &str) -> nfs_compat::Result<()> {
        self.tree().remove_directory(directory)
    }
}

/// Runs `work` before each call of `paused` in turn. `judge` gets the node that did `work`.
fn interleave(paused: fn(&mut Site), work: fn(&mut Site), judge: fn(&Site)) {
    for call in 0.. {
        let mut site = Site::with_waste();
        let pausing = Arc::new(Pausing {
            tree: tree(&site.sim),
            calls_left: call.into(),
            other: site.clone().into(),
            work,
        });
        site.repository.tree = pausing.clone();
        println!("pausing before call {call}");
        paused(&mut site);

        if *pausing.calls_left.lock() >= 0 {
            assert!(call > 3);
            return;
        }
        judge(&pausing.other.lock());
    }
}

fn prune(site: &mut Site) {
    site.prune_twice().unwrap();
}

/// Brings back the body that a prune is about to remove.
fn restore_and_save(site: &mut Site) {
    site.deliver(text(0, 100));
    site.save().unwrap();
}

fn work_for_days(site: &mut Site) {
    site.now_us += HOUR_US;
    restore_and_save(site);
    site.now_us += 5 * DAY_US;
    prune(site);
}

#[test]
fn a_stale_prune_harms_no_backup() {
    for work in [restore_and_save, prune, work_for_days] {
        interleave(prune, work, |site| {
            site.assert_restores();
            site.assert_sound();
        });
    }
}

#[test]
fn a_backup_beside_a_prune_is_complete() {
    let save = |site: &mut Site| {
        site.deliver(text(0, 100));
        if let Err(error) = site.save() {
            assert!(matches!(error, Error::Interrupted(_)), "{error}");
            site.save().unwrap();
        }
        site.assert_restores();
    };
    interleave(save, prune, Site::assert_sound);
}

#[test]
fn a_stale_backup_does_not_bury_a_later_one() {
    let save = |site: &mut Site| {
        site.mail.clear();
        assert!(matches!(site.save(), Ok(_) | Err(Error::Diverged)));
    };
    interleave(save, work_for_days, Site::assert_restores);
}

#[test]
fn a_restore_and_a_check_work_beside_a_prune() {
    interleave(|site| site.assert_restores(), prune, Site::assert_sound);
    interleave(|site| site.assert_sound(), prune, Site::assert_sound);
}

#[test]
fn a_copy_restores_that_listed_the_files_before_a_prune() {
    let mut site = Site::with_waste();
    for _ in 0..2 {
        let listed = site.contents();
        site.repository.prune(site.account(), &site.rules()).unwrap();
        site.repository.prune(site.account(), &site.rules()).unwrap();

        let copy = Site { state: site.state.clone(), mail: site.mail.clone(), ..Site::new() };
        for (path, bytes) in site.contents().into_iter().filter(|(path, _)| listed.contains_key(path)) {
            copy.put(&path, bytes);
        }
        copy.assert_restores();
        site.now_us += 2 * HOUR_US;
    }
}
