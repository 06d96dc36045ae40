//! Bounds the memory and the time of a call that describes messages.
//!
//! A message can have millions of header fields, so each value is charged as it is built, and not once it is complete.

use std::sync::{Arc, Weak};

use serde_json::Value;

use crate::standard::{member_weight, weight};
use crate::{Account, Charge, ErrorKind, Object, ResponseMemory, Result};

/// Held by a call while it waits for its job. The job stops soon after this is dropped.
#[derive(Default)]
pub(super) struct Caller(Arc<ResponseMemory>);

impl Caller {
    pub(super) fn of(account: &Account) -> Self {
        Self(Arc::new(account.cache.responses.clone()))
    }
}

pub(super) struct Budget {
    spent: Charge,
    caller: Weak<ResponseMemory>,
}

impl Budget {
    pub(super) fn of(caller: &Caller) -> Self {
        Self { spent: caller.0.charge(), caller: Arc::downgrade(&caller.0) }
    }

    /// Charges a value that has been built whole.
    pub(super) fn charge(&self, value: impl Into<Value>) -> Result<Value> {
        let value = value.into();
        self.spend(weight(&value))?;
        Ok(value)
    }

    /// Builds a list, and charges each item before the next is built.
    pub(super) fn list(&self, items: impl Iterator<Item = Value>) -> Result<Value> {
        items.map(|item| self.charge(item)).collect()
    }

    /// Builds an object from members whose values are charged already.
    pub(super) fn object<'a>(
        &self,
        members: impl Iterator<Item = Result<(&'a str, Value)>>,
    ) -> Result<Object> {
        let mut object = Object::new();
        for member in members {
            let (name, value) = member?;
            self.spend(member_weight(object.len(), name))?;
            object.insert(name.to_owned(), value);
        }
        Ok(object)
    }

    fn spend(&self, bytes: usize) -> Result<()> {
        if self.caller.strong_count() == 0 {
            return Err(ErrorKind::ServerFail.because("the client has left"));
        }
        self.spent.spend(bytes, "ask for fewer Emails or properties, or set maxBodyValueBytes")
    }
}
