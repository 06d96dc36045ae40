//! `/query` and `/queryChanges` (RFC 8620 §5.5, §5.6). No query is stored: its state is that of its type.

use std::fmt::Display;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::limits::QUERY_IDS_MAX;
use crate::{Error, ErrorKind, Result};

/// Both ignore case. Text is always compared by the first.
pub(crate) const COLLATIONS: [&str; 2] = ["i;unicode-casemap", "i;ascii-casemap"];
const COMPARATORS_MAX: usize = 16;

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Comparator {
    pub(crate) property: String,
    is_ascending: Option<bool>,
    collation: Option<String>,
    pub(crate) keyword: Option<String>,
}

/// What a comparator compares.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SortValue {
    Number(i64),
    Text(String),
}

pub(crate) fn unsupported_sort(why: impl ToString) -> Error {
    ErrorKind::UnsupportedSort.because(why)
}

impl Comparator {
    pub(crate) fn check_all(all: &[Self], properties: &[&str]) -> Result<()> {
        if all.len() > COMPARATORS_MAX {
            return Err(unsupported_sort(format!("a sort has at most {COMPARATORS_MAX} comparators")));
        }
        for Self { property, collation, .. } in all {
            if !properties.contains(&property.as_str()) {
                return Err(unsupported_sort(format!("cannot sort by {property}")));
            }
            if let Some(unknown) = collation.as_deref().filter(|name| !COLLATIONS.contains(name)) {
                return Err(unsupported_sort(format!("there is no collation {unknown}")));
            }
        }
        Ok(())
    }

    pub(crate) fn is_ascending(&self) -> bool {
        self.is_ascending.unwrap_or(true)
    }

    pub(crate) fn text(&self, text: &str) -> SortValue {
        let is_ascii = self.collation.as_deref() == Some("i;ascii-casemap");
        SortValue::Text(if is_ascii { text.to_ascii_uppercase() } else { message::collation::folded(text) })
    }

    /// Compares two objects by their values for each comparator.
    pub(crate) fn compare(all: &[Self], one: &[SortValue], other: &[SortValue]) -> std::cmp::Ordering {
        let each = all.iter().zip(one.iter().zip(other));
        let mut orders =
            each.map(|(by, (one, other))| if by.is_ascending() { one.cmp(other) } else { other.cmp(one) });
        orders.find(|order| order.is_ne()).unwrap_or(std::cmp::Ordering::Equal)
    }
}

/// The part of the results that a client asks for.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Window {
    position: i64,
    anchor: Option<String>,
    anchor_offset: i64,
    limit: Option<u64>,
    calculate_total: bool,
}

impl Window {
    /// Takes no more of the results than the window needs. `total` is their number, if that is known without counting.
    pub(crate) fn respond<Id: PartialEq + Display>(
        &self,
        state: &str,
        mut results: impl Iterator<Item = Id>,
        total: Option<usize>,
        parse: impl Fn(&str) -> Option<Id>,
    ) -> Result<Value> {
        let mut taken = Vec::new();
        let start = if let Some(anchor) = &self.anchor {
            let anchor = parse(anchor);
            while anchor.is_none() || taken.last() != anchor.as_ref() {
                let next = results.next();
                taken.push(
                    next.ok_or_else(|| ErrorKind::AnchorNotFound.because("the anchor is not a result"))?,
                );
            }
            (taken.len() as i64 - 1).saturating_add(self.anchor_offset)
        } else if self.position < 0 {
            taken.extend(&mut results);
            taken.len() as i64 + self.position
        } else {
            self.position
        };

        let start = usize::try_from(start).unwrap_or(0);
        let limit = self.limit.map_or(QUERY_IDS_MAX, |limit| limit.min(QUERY_IDS_MAX as u64) as usize);
        let missing = start.saturating_add(limit).saturating_sub(taken.len());
        taken.extend(results.by_ref().take(missing));
        let ids: Vec<String> = taken.iter().skip(start).take(limit).map(Id::to_string).collect();

        let mut response = json!({ "queryState": state, "canCalculateChanges": true, "position": start });
        response["ids"] = ids.into();
        if self.calculate_total {
            response["total"] = total.unwrap_or_else(|| taken.len() + results.count()).into();
        }
        if self.limit != Some(limit as u64) {
            response["limit"] = limit.into();
        }
        Ok(response)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct QueryChanges {
    pub(crate) since_query_state: String,
    max_changes: Option<u64>,
    #[serde(default)]
    calculate_total: bool,
}

/// What a client must splice out of its results, and then into them.
#[derive(Default)]
pub(crate) struct Splice {
    pub(crate) removed: Vec<String>,
    /// Ascending by index.
    pub(crate) added: Vec<(usize, String)>,
}

impl QueryChanges {
    pub(crate) fn respond(
        &self,
        state: &str,
        splice: &Splice,
        total: impl FnOnce() -> Result<usize>,
    ) -> Result<Value> {
        if self.max_changes.is_some_and(|most| (splice.removed.len() + splice.added.len()) as u64 > most) {
            return Err(ErrorKind::TooManyChanges.because("there are more changes than maxChanges"));
        }

        let added: Vec<Value> =
            splice.added.iter().map(|(index, id)| json!({ "id": id, "index": index })).collect();
        let mut response = json!({
            "oldQueryState": self.since_query_state, "newQueryState": state, "removed": splice.removed, "added": added,
        });
        if self.calculate_total {
            response["total"] = total()?.into();
        }
        Ok(response)
    }
}
