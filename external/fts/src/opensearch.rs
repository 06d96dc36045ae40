//! The shared engine: one OpenSearch or Elasticsearch index for all nodes and accounts of a site.
//!
//! Every request is routed and filtered by account. The cluster receives only numbers, never a user's text.
//! Each search also counts the account's documents, so a cluster that has lost some cannot hide mail.

use std::time::Duration;

use http_client::{HttpEndpoint, HttpRequest};
use model::AccountId;
use serde_json::{Value, json};

use crate::{Document, Documents, Engine, IndexError, VERSION};

/// A client is waiting, and can be served by a scan instead.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);
/// The default of `index.max_result_window`.
const PAGE: usize = 10_000;
/// Gives requests of about 7 MB.
const BATCH_TERMS: usize = 1 << 20;
const SHARDS: u32 = 8;

#[derive(Clone)]
pub struct OpenSearch {
    endpoint: HttpEndpoint,
    index: String,
}

impl OpenSearch {
    pub fn new(endpoint: HttpEndpoint, site: &str) -> Self {
        Self { endpoint, index: format!("/roost-{}-{VERSION}", site.to_ascii_lowercase()) }
    }

    /// Returns `None` if the index does not exist.
    fn send(
        &self,
        method: &str,
        path: &str,
        body: Option<String>,
        timeout: Duration,
    ) -> Result<Option<Value>, IndexError> {
        let request = HttpRequest {
            method: Some(method),
            suffix: &format!("{}{path}", self.index),
            body: body.map(|body| ("application/json", body)),
            ..HttpRequest::default()
        };
        let (status, text) = self.endpoint.send(&request, timeout).map_err(|error| self.failed(error))?;
        let reply: Value = serde_json::from_str(&text).unwrap_or_default();
        match (status, reply["error"]["type"].as_str()) {
            (200, _) | (_, Some("resource_already_exists_exception")) => Ok(Some(reply)),
            (404, Some("index_not_found_exception")) => Ok(None),
            (_, kind) => Err(self.failed(format!("status {status} {}", kind.unwrap_or_default()))),
        }
    }

    fn failed(&self, why: impl std::fmt::Display) -> IndexError {
        IndexError::Cluster(format!("{}: {why}", self.endpoint.host))
    }

    fn ensure_index(&self) -> Result<(), IndexError> {
        if self.send("GET", "/_mapping", None, UPDATE_TIMEOUT)?.is_none() {
            let fields = json!({ "account": { "type": "keyword" }, "key": { "type": "long" }, "terms": { "type": "keyword", "doc_values": false } });
            let index = json!({ "settings": { "number_of_shards": SHARDS }, "mappings": { "_source": { "enabled": false }, "properties": fields } });
            self.send("PUT", "", Some(index.to_string()), UPDATE_TIMEOUT)?;
        }
        Ok(())
    }
}

impl Engine for OpenSearch {
    fn open(&self, account: AccountId) -> Result<Box<dyn Documents>, IndexError> {
        Ok(Box::new(SharedDocuments { cluster: self.clone(), account: account.to_string() }))
    }

    fn remove(&self, account: AccountId) -> Result<(), IndexError> {
        let query = json!({ "query": { "term": { "account": account.to_string() } } });
        self.send(
            "POST",
            &format!("/_delete_by_query?routing={account}&conflicts=proceed&refresh=true"),
            Some(query.to_string()),
            UPDATE_TIMEOUT,
        )
        .map(drop)
    }
}

struct SharedDocuments {
    cluster: OpenSearch,
    account: String,
}

impl Documents for SharedDocuments {
    fn matching(&self, terms: &[u64], expected: usize) -> Result<Vec<u64>, IndexError> {
        let path = format!(
            "/_search?routing={}&allow_partial_search_results=false&filter_path=error,timed_out,aggregations,hits.hits.sort",
            self.account
        );
        let has: Vec<Value> = terms.iter().map(|term| json!({ "term": { "terms": term } })).collect();
        let mut search = json!({
            "query": { "term": { "account": self.account } },
            "aggs": { "all": { "value_count": { "field": "key" } } },
            "post_filter": { "bool": { "filter": has } },
            "sort": "key", "size": PAGE, "stored_fields": "_none_",
        });

        let mut found = Vec::new();
        loop {
            let Some(reply) = self.cluster.send("POST", &path, Some(search.to_string()), SEARCH_TIMEOUT)?
            else {
                return if expected == 0 { Ok(Vec::new()) } else { Err(IndexError::Incomplete) };
            };

            let is_in_time = reply["timed_out"] == false;
            let total = if is_in_time { reply["aggregations"]["all"]["value"].as_u64() } else { None };
            let page: Option<Vec<u64>> = reply["hits"]["hits"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|hit| hit["sort"][0].as_u64())
                .collect();
            let (total, page) = total
                .zip(page)
                .ok_or_else(|| self.cluster.failed("the reply is not a complete search result"))?;
            if total < expected as u64 {
                return Err(IndexError::Incomplete);
            }

            found.extend(&page);
            if page.len() < PAGE {
                return Ok(found);
            }
            search["search_after"] = json!([page.last()]);
        }
    }

    fn update(&self, removed: &[u64], added: &mut dyn Iterator<Item = Document>) -> Result<(), IndexError> {
        let Self { cluster, account } = self;
        let action =
            |name: &str, key: u64| format!("{}\n", json!({ name: { "_id": format!("{account}-{key}") } }));
        let removals =
            removed.chunks(PAGE).map(|keys| keys.iter().map(|key| action("delete", *key)).collect());
        let additions: String = added
            .map(|Document { key, terms }| {
                format!(
                    "{}{}\n",
                    action("index", key),
                    json!({ "account": account, "key": key, "terms": terms })
                )
            })
            .collect();

        cluster.ensure_index()?;
        for lines in removals.chain([additions]).filter(|lines: &String| !lines.is_empty()) {
            let path =
                format!("/_bulk?routing={account}&refresh=true&filter_path=error,errors,items.*.error.type");
            let reply = cluster.send("POST", &path, Some(lines), UPDATE_TIMEOUT)?.unwrap_or_default();
            if reply["errors"] != false {
                return Err(cluster.failed(format!("documents were refused: {}", reply["items"][0])));
            }
        }
        Ok(())
    }

    fn batch_terms(&self) -> usize {
        BATCH_TERMS
    }
}
