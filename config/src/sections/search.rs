//! `[search]`: what searches match, and the full-text index.

use std::path::PathBuf;

use crate::check::check_url;
use crate::file::Reader;
use crate::section::section;
use crate::value::{DatabaseUrl, SearchEngine, Size};

section! {
    /// `[search]`
    Search requires [] {
        /// Whether searches ignore accents, so that "Jerome" finds "Jérôme". Set it alike on all nodes.
        ignore_accents: bool = false,
        /// "embedded" keeps an index in node.state_dir for each account that searches. "opensearch" keeps one
        /// for all nodes in OpenSearch or Elasticsearch. With "none", every search reads the messages.
        engine: SearchEngine = SearchEngine::Embedded,
        /// embedded: the space for all indexes on this node. Those used least recently are removed first.
        max_size: Size = Size::mebibytes(20 << 10),
        /// opensearch: the cluster, as in "https://user:password@host:9200", or "file:PATH" or "env:NAME".
        url: Option<DatabaseUrl> = None,
        /// opensearch: the CA of the cluster's certificate. Defaults to the system's CAs.
        ca: Option<PathBuf> = None,
    }
}

pub(super) fn check(search: &Search, reader: &mut Reader<'_>) {
    if search.engine == SearchEngine::Opensearch && search.url.is_none() {
        reader.complain_at("search.engine", "this engine needs search.url");
    }
    check_url(search.url.as_ref(), "search.url", reader);
}
