//! The embedded engine: one tantivy index for each account, on the node's own disk.
//!
//! When the indexes exceed their limit, those used least recently are removed.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use model::AccountId;
use nfs_compat::Fs;
use parking_lot::{Mutex, RwLock};
use tantivy::indexer::IndexWriterOptions;
use tantivy::merge_policy::LogMergePolicy;
use tantivy::query::{AllQuery, BooleanQuery, EnableScoring, Query, TermQuery};
use tantivy::schema::{Field, IndexRecordOption, NumericOptions, Schema};
use tantivy::{Index, IndexWriter, ReloadPolicy, Searcher, Term};

use crate::directory::CheckedDirectory;
use crate::{Document, Documents, Engine, IndexError, VERSION};

const KEY: Field = Field::from_field_id(0);
const TERMS: Field = Field::from_field_id(1);
const META: &str = "meta.json";
const WRITER_BYTES: usize = 16 << 20;
/// Also bounds the documents that wait for tantivy's thread, to 8 MiB.
const BATCH_TERMS: usize = 1 << 20;

#[derive(Clone)]
pub struct Embedded {
    fs: Arc<dyn Fs>,
    root: PathBuf,
    bytes_max: u64,
    clock: fn() -> SystemTime,
    /// The size of each index. It is measured at the first update.
    sizes: Arc<Mutex<HashMap<PathBuf, u64>>>,
}

impl Embedded {
    pub fn new(fs: Arc<dyn Fs>, root: PathBuf, bytes_max: u64, clock: fn() -> SystemTime) -> Self {
        Self { fs, root, bytes_max, clock, sizes: Arc::default() }
    }

    fn path(&self, account: AccountId) -> PathBuf {
        self.root.join(format!("{account}.{VERSION}"))
    }

    /// Removes the indexes that earlier releases have built.
    fn remove_outdated(&self, account: AccountId) -> nfs_compat::Result<()> {
        (1..VERSION).try_for_each(|version| {
            let index = self.root.join(format!("{account}.{version}"));
            self.sizes.lock().remove(&index);
            self.remove_index(&index)
        })
    }

    fn files(&self, directory: &Path) -> Vec<PathBuf> {
        self.fs
            .read_dir(directory)
            .unwrap_or_default()
            .iter()
            .map(|entry| directory.join(&entry.name))
            .collect()
    }

    fn size(&self, index: &Path) -> u64 {
        self.files(index).iter().filter_map(|file| self.fs.metadata(file).ok()).map(|file| file.length).sum()
    }

    fn remove_index(&self, index: &Path) -> nfs_compat::Result<()> {
        for file in self.files(index) {
            self.fs.unlink_auxiliary(&file)?;
        }
        self.fs.remove_dir(index).or_else(|error| if error.is_not_found() { Ok(()) } else { Err(error) })
    }

    /// Records the size of an index, and evicts others if needed. Returns whether it may grow.
    fn make_space(&self, index: &Path) -> Result<bool, IndexError> {
        let mut sizes = self.sizes.lock();
        if sizes.is_empty() {
            sizes.extend(self.files(&self.root).into_iter().map(|other| (other.clone(), self.size(&other))));
        }
        sizes.insert(index.into(), self.size(index));

        let mut total: u64 = sizes.values().sum();
        let space = self.fs.space(&self.root)?;
        let limit =
            self.bytes_max.min((total + space.available_bytes).saturating_sub(space.reserved_from_caches()));
        if total >= limit {
            let mut others: Vec<PathBuf> = sizes.keys().filter(|other| *other != index).cloned().collect();
            others.sort_by_cached_key(|other| {
                std::cmp::Reverse(self.fs.metadata(&other.join(META)).ok().map(|file| file.modified))
            });

            // Evicting a tenth more keeps this scan rare.
            while total > limit - limit / 10
                && let Some(oldest) = others.pop()
            {
                self.remove_index(&oldest)?;
                total -= sizes.remove(&oldest).unwrap_or(0);
            }
        }

        Ok(total < limit)
    }
}

impl Engine for Embedded {
    fn open(&self, account: AccountId) -> Result<Box<dyn Documents>, IndexError> {
        let directory = CheckedDirectory { fs: Arc::clone(&self.fs), path: self.path(account) };
        let exists = self.fs.set_modified(&directory.path.join(META), (self.clock)()).is_ok();
        if !exists {
            self.remove_outdated(account)?;
        }

        let searcher = if exists { Some(searcher_of(&Index::open(directory.clone())?)?) } else { None };
        Ok(Box::new(EmbeddedDocuments { engine: self.clone(), directory, searcher: RwLock::new(searcher) }))
    }

    fn remove(&self, account: AccountId) -> Result<(), IndexError> {
        self.remove_outdated(account)?;
        self.sizes.lock().remove(&self.path(account));
        Ok(self.remove_index(&self.path(account))?)
    }
}

struct EmbeddedDocuments {
    engine: Embedded,
    directory: CheckedDirectory,
    /// `None` until the index exists. Files are removed only under the write lock.
    searcher: RwLock<Option<Searcher>>,
}

fn searcher_of(index: &Index) -> tantivy::Result<Searcher> {
    Ok(index
        .reader_builder()
        .reload_policy(ReloadPolicy::Manual)
        .doc_store_cache_num_blocks(0)
        .try_into()?
        .searcher())
}

impl Documents for EmbeddedDocuments {
    fn matching(&self, terms: &[u64], expected: usize) -> Result<Vec<u64>, IndexError> {
        let searcher = self.searcher.read();
        if searcher.as_ref().map_or(0, Searcher::num_docs) < expected as u64 {
            return Err(IndexError::Incomplete);
        }
        let Some(searcher) = &*searcher else { return Ok(Vec::new()) };
        if !self.directory.fs.exists(&self.directory.path.join(META))? {
            return Err(IndexError::Incomplete);
        }

        let has = |term: &u64| -> Box<dyn Query> {
            Box::new(TermQuery::new(Term::from_field_u64(TERMS, *term), IndexRecordOption::Basic))
        };
        let query: &dyn Query = if terms.is_empty() {
            &AllQuery
        } else {
            &BooleanQuery::intersection(terms.iter().map(has).collect())
        };
        let weight = query.weight(EnableScoring::disabled_from_searcher(searcher))?;

        let mut found = Vec::new();
        for segment in searcher.segment_readers() {
            let mut documents = Vec::new();
            weight.for_each_no_score(segment, &mut |some| {
                documents.extend(some.iter().copied().filter(|document| !segment.is_deleted(*document)))
            })?;
            if !documents.is_empty() {
                let keys = segment.fast_fields().u64("key")?;
                found.extend(documents.into_iter().filter_map(|document| keys.first(document)));
            }
        }

        Ok(found)
    }

    fn update(&self, removed: &[u64], added: &mut dyn Iterator<Item = Document>) -> Result<(), IndexError> {
        let CheckedDirectory { fs, path } = &self.directory;
        if self.searcher.read().is_some() && !fs.exists(&path.join(META))? {
            return Err(IndexError::Incomplete);
        }

        fs.create_dir_all(path)?;
        let has_space = self.engine.make_space(path)?;
        if !has_space && removed.is_empty() {
            return Err(IndexError::Full);
        }

        let mut schema = Schema::builder();
        schema.add_u64_field("key", NumericOptions::default().set_indexed().set_fast());
        schema.add_u64_field("terms", NumericOptions::default().set_indexed());
        let index = Index::open_or_create(self.directory.clone(), schema.build())?;

        let options = IndexWriterOptions::builder()
            .memory_budget_per_thread(WRITER_BYTES)
            .num_worker_threads(1)
            .num_merge_threads(1);
        let mut writer: IndexWriter<Document> = index.writer_with_options(options.build())?;
        let mut merges = LogMergePolicy::default();
        merges.set_del_docs_ratio_before_merge(0.2);
        merges.set_min_layer_size(500);
        writer.set_merge_policy(Box::new(merges));

        for key in removed {
            writer.delete_term(Term::from_field_u64(KEY, *key));
        }
        while has_space && let Some(document) = added.next() {
            writer.add_document(document)?;
        }
        writer.commit()?;
        writer.wait_merging_threads()?;

        let next = searcher_of(&index)?;
        let live = index.load_metas()?.list_segment_files();
        let mut searcher = self.searcher.write();
        *searcher = Some(next);

        let is_unused =
            |file: &&PathBuf| !file.ends_with(META) && !live.iter().any(|name| file.ends_with(name));
        for file in self.engine.files(path).iter().filter(is_unused) {
            fs.unlink_auxiliary(file)?;
        }
        drop(searcher);

        self.engine.make_space(path).map(drop)
    }

    fn batch_terms(&self) -> usize {
        BATCH_TERMS.min(self.engine.bytes_max as usize / 16 + 1)
    }
}

impl tantivy::Document for Document {
    type Value<'a> = &'a u64;
    type FieldsValuesIter<'a> = Box<dyn Iterator<Item = (Field, &'a u64)> + 'a>;

    fn iter_fields_and_values(&self) -> Self::FieldsValuesIter<'_> {
        Box::new(std::iter::once((KEY, &self.key)).chain(self.terms.iter().map(|term| (TERMS, term))))
    }
}
