//! A site with one account, whose backups go to a simulated volume.

mod damage;
mod faults;
mod frozen;
mod pruning;
mod runs;
mod saving;

use std::collections::BTreeMap;
use std::sync::Arc;

use catalog::{AccountRecord, Entry};
use crypt::{PrivateKey, PublicKey};
use model::op::{Append, EntryHeader};
use model::user::UserName;
use model::{AccountState, EntryId, MessageId, Op, Record, ReplicaId, SiteId, Stamp};
use nfs_compat::SimFs;
use store::transform::Encoding;

use crate::fuzz::{body_id, opened};
use crate::keep::DAY_US;
use crate::names::Files;
use crate::*;

/// Monday, 4 January 2027, at noon.
const START_US: u64 = 1_799_064_000_000_000;
const HOUR_US: u64 = DAY_US / 24;
const KEEP: Keep = Keep { daily: 2, weekly: 0, monthly: 0 };

#[derive(Clone)]
struct Site {
    sim: SimFs,
    repository: Repository,
    entry: Entry,
    state: AccountState,
    mail: Vec<Vec<u8>>,
    protection: Protection,
    if_diverged: IfDiverged,
    now_us: u64,
}

/// Text that does not compress, so that it shows in a file that is not encrypted.
fn text(number: u64, size: usize) -> Vec<u8> {
    let mut text = vec![0; size];
    blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof().fill(&mut text);
    text
}

/// Encrypts for the first key.
fn encoding(keys: &[&rcgen::KeyPair]) -> Encoding {
    Encoding {
        compression: None,
        public_key: keys
            .first()
            .map(|key| Arc::new(PublicKey::from_pem(key.public_key_pem().as_bytes()).unwrap())),
        private_keys: keys
            .iter()
            .map(|key| PrivateKey::from_pem(key.serialize_pem().as_bytes()).unwrap())
            .collect(),
    }
}

fn tree(sim: &SimFs) -> Arc<dyn FileTree> {
    Arc::new(Directory::new(Arc::new(sim.clone()), "/backup".into()))
}

impl Site {
    fn new() -> Self {
        let sim = SimFs::new(1);
        let mut record = AccountRecord::new(UserName::parse("ada@example.org", None).unwrap());
        record.create(START_US);
        Self {
            repository: Repository::open_for_writing(tree(&sim), encoding(&[]), "a", IfMissing::Create)
                .unwrap(),
            sim,
            state: AccountState::new(record.id(), SiteId::new(0).unwrap()),
            entry: record.into(),
            mail: Vec::new(),
            protection: Protection::default(),
            if_diverged: IfDiverged::Fail,
            now_us: START_US,
        }
    }

    /// Has one backup, of messages with these sizes.
    fn saved(sizes: &[usize]) -> Self {
        let mut site = Self::new();
        for (number, size) in (0..).zip(sizes) {
            site.deliver(text(number, *size));
        }
        site.save().unwrap();
        site
    }

    /// Has an expired backup, whose pack has message 0, which was removed, and message 1, which is still needed.
    fn with_waste() -> Self {
        let mut site = Self::saved(&[100, 100]);
        site.now_us += HOUR_US;
        site.mail.remove(0);
        site.save().unwrap();
        site.now_us += 5 * DAY_US;
        site
    }

    fn use_keys(&mut self, keys: &[&rcgen::KeyPair]) {
        self.repository =
            Repository::open_for_writing(tree(&self.sim), encoding(keys), "a", IfMissing::Fail).unwrap();
    }

    fn account(&self) -> AccountKey {
        AccountKey { id: self.state.account(), generation: 0 }
    }

    fn apply(&mut self, op: Op) {
        let dot = self.state.version().next_dot(ReplicaId::new(SiteId::new(0).unwrap(), 1)).unwrap();
        let stamp = Stamp::from_u64(self.now_us + 16 * dot.seq());
        self.state.apply(&Record { dot, stamp, modseq: stamp.into(), op, kept: None }, stamp.get());
    }

    fn deliver(&mut self, text: Vec<u8>) {
        let BodyId { content, size } = body_id(&text);
        let header = EntryHeader {
            message: MessageId::from_bytes([1; 16]),
            content,
            size,
            wire_size: size,
            internal_date: 0,
            save_date: 0,
            base: "base".into(),
            delivery: None,
            uidl: None,
        };
        let entry = EntryId::from_bytes((self.state.entry_count() as u128).to_be_bytes());
        self.apply(Op::Append(Append {
            entry,
            mailbox: self.state.inbox(),
            header,
            flags: Vec::new(),
            uid: None,
        }));
        self.mail.push(text);
    }

    fn save(&self) -> Result<Saved> {
        self.save_with(|index| Ok(opened(&self.mail[index])))
    }

    fn save_with(&self, mut open: impl FnMut(usize) -> Result<Opened>) -> Result<Saved> {
        let save_date = (START_US / 1_000_000).cast_signed();
        let bodies: Vec<_> =
            self.mail.iter().map(|text| ListedBody { id: body_id(text), save_date }).collect();
        let description = Description {
            entry: self.entry.clone(),
            protection: self.protection,
            mailboxes: 1,
            messages: bodies.len() as u64,
            bytes: 7,
        };
        let request = SaveRequest {
            time_us: self.now_us,
            description,
            state: &self.state,
            guids: b"extra",
            id_rules: IdRules::default(),
            bodies: &bodies,
            if_diverged: self.if_diverged,
        };
        self.repository.save(&request, &mut open)
    }

    fn end_run(&self, node: &str) -> Run {
        let account = self.account();
        let backup = self.backups().pop();
        let accounts =
            backup.map(|backup| RunAccount { account, backup, mark: vec![1] }).into_iter().collect();
        let run = Run { node: node.to_owned(), time_us: self.now_us, accounts, extra: vec![2] };
        self.repository.write_run(&run, [self.entry.clone()]).unwrap();
        run
    }

    fn delete(&mut self) {
        self.entry.record.delete(self.now_us, None, None, catalog::DeletionCause::Command);
    }

    fn rules(&self) -> PruneRules {
        let deleted_at_us = self.entry.record.deletions.first().map(|deletion| deletion.at_us);
        PruneRules { keep: KEEP, now_us: self.now_us, deleted_at_us, protection: None }
    }

    /// Prunes, and again when the replaced packs are due.
    fn prune_twice(&mut self) -> Result<Pruned> {
        self.repository.prune(self.account(), &self.rules())?;
        self.now_us += 2 * HOUR_US;
        self.repository.prune(self.account(), &self.rules())
    }

    fn check(&self) -> Checked {
        self.repository.check(self.account()).unwrap()
    }

    fn backups(&self) -> Vec<FileId> {
        self.repository.backups(self.account()).unwrap()
    }

    fn files(&self) -> Files {
        self.repository.files(&self.account().directory()).unwrap()
    }

    /// Every file by its path.
    fn contents(&self) -> BTreeMap<String, Vec<u8>> {
        let mut all = BTreeMap::new();
        let mut directories = vec![String::new()];
        while let Some(directory) = directories.pop() {
            let listing = self.repository.tree.list(&directory).unwrap();
            directories.extend(listing.directories.iter().map(|name| format!("{directory}{name}/")));
            for (name, size) in listing.files {
                let path = format!("{directory}{name}");
                all.insert(path.clone(), self.repository.tree.read(&path, 0, size as usize).unwrap());
            }
        }
        all
    }

    fn shows(&self, text: &[u8]) -> bool {
        self.contents().values().any(|bytes| memchr::memmem::find(bytes, text).is_some())
    }

    fn put(&self, path: &str, bytes: Vec<u8>) {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        self.repository.tree.create_directory(directory).unwrap();
        self.repository.tree.write(directory, name, bytes).unwrap();
    }

    fn flip(&self, path: &str, at: u64) {
        let mut bytes = self.repository.tree.read(path, 0, usize::MAX).unwrap();
        bytes[at as usize] ^= 1 << (at % 8);
        self.put(path, bytes);
    }

    fn unlink(&self, path: &str) {
        self.repository.tree.remove("", &[path.to_owned()]).unwrap();
    }

    fn read(&self, text: &[u8]) -> Result<()> {
        assert!(self.repository.bodies(self.account())?.read(body_id(text))? == text);
        Ok(())
    }

    #[track_caller]
    fn assert_sound(&self) {
        let checked = self.check();
        assert!(checked.problems.is_empty() && checked.lost.is_empty(), "{checked:?}");
    }

    /// The newest backup has the account as it is now.
    #[track_caller]
    fn assert_restores(&self) {
        let backup = self.repository.choose(self.account(), None).unwrap().backup.unwrap();
        assert!(backup.state == self.state);
        assert_eq!(backup.guids, b"extra");

        let mut bodies = self.repository.bodies(self.account()).unwrap();
        for text in self.mail.iter().rev() {
            assert!(backup.saved.binary_search_by_key(&body_id(text), |body| body.id).is_ok());
            assert!(bodies.read(body_id(text)).unwrap() == *text);
        }
    }
}
