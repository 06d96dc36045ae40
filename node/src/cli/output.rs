//! The environment of a command inside a node: the running node and the client's input and output streams.

use std::sync::Arc;

use bytes::Bytes;
use rpc::admin::{Event, Events, ForwardContext, Input, Progress};
use serde_json::Value;
use tokio::runtime::Handle;

use super::exit::{Exit, Failure};
use crate::server::NodeContext;

/// The state of one command invocation.
pub(crate) struct Context {
    pub(crate) running: Arc<NodeContext>,
    pub(crate) out: Output,
    /// Standard input. `None` in a step of a multi-user command.
    pub(crate) input: Option<Input>,
    pub(crate) json: bool,
    /// The unparsed arguments, kept for forwarding.
    pub(crate) words: Vec<String>,
    /// Set if the command was forwarded by another node or is one step of a multi-user command.
    pub(crate) forwarded: Option<ForwardContext>,
}

impl Context {
    /// The user to process, if this is one step of a multi-user command.
    pub(crate) fn step_user(&self) -> Option<&str> {
        self.forwarded.as_ref()?.user.as_deref()
    }

    /// Whether an earlier step has already printed output.
    pub(crate) fn has_prior_output(&self) -> bool {
        self.forwarded.as_ref().is_some_and(|forwarded| forwarded.continued)
    }

    /// Prints `value` with `--json` and `text` otherwise, then returns success.
    pub(crate) async fn respond(&self, text: impl Into<String>, value: Value) -> Result<Exit, Failure> {
        if self.json {
            self.out.value(&value).await?;
        } else {
            self.out.print(text.into()).await?;
        }
        Ok(Exit::Ok)
    }
}

/// Sends a command's output to the client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Output(Events);

impl Output {
    pub(crate) fn new(events: Events) -> Self {
        Self(events)
    }

    pub(crate) async fn print(&self, text: impl Into<Bytes>) -> Result<(), Failure> {
        Ok(self.0.stdout(text).await?)
    }

    pub(crate) async fn warn(&self, failure: &Failure) -> Result<(), Failure> {
        Ok(self.0.stderr(format!("roost: {failure}\n")).await?)
    }

    pub(crate) async fn value(&self, value: &Value) -> Result<(), Failure> {
        self.print(format!("{value:#}\n")).await
    }

    pub(crate) async fn progress(
        &self,
        done: u64,
        total: u64,
        unit: &str,
        label: &str,
    ) -> Result<(), Failure> {
        let progress = Progress { done, total: Some(total), unit: unit.to_owned(), label: label.to_owned() };
        Ok(self.0.progress(progress).await?)
    }

    /// Passes on an event from a forwarded command. The exit code is left to the caller.
    pub(crate) async fn relay(&self, event: Event) -> Result<(), Failure> {
        match event {
            Event::Stdout(bytes) => self.0.stdout(bytes).await?,
            Event::Stderr(bytes) => self.0.stderr(bytes).await?,
            Event::Progress(progress) => self.0.progress(progress).await?,
            Event::Finished(_) => {}
        }
        Ok(())
    }

    /// Completes when the client disconnects.
    pub(crate) async fn hung_up(&self) {
        self.0.hung_up().await;
    }

    /// Returns a handle for printing from a blocking thread. Must be called on the Tokio runtime.
    pub(crate) fn blocking(&self) -> BlockingOutput {
        BlockingOutput { out: self.clone(), runtime: Handle::current() }
    }
}

/// Prints from a blocking thread. A slow client blocks that thread.
pub(crate) struct BlockingOutput {
    out: Output,
    runtime: Handle,
}

impl BlockingOutput {
    pub(crate) fn print(&self, text: impl Into<Bytes>) -> Result<(), Failure> {
        self.runtime.block_on(self.out.print(text))
    }

    pub(crate) fn warn(&self, failure: &Failure) -> Result<(), Failure> {
        self.runtime.block_on(self.out.warn(failure))
    }

    pub(crate) fn progress(&self, done: u64, total: u64, unit: &str, label: &str) -> Result<(), Failure> {
        self.runtime.block_on(self.out.progress(done, total, unit, label))
    }
}
