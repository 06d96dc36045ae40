//! The environment of a command inside a node: the running node and the client's input and output streams.

use bytes::Bytes;
use rpc::admin::{Event, Events};
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::exit::Exit;
use crate::admin::{AccountOperation, AdminContext, AdminError, SiteOperation};

/// The state of one command invocation: the context of its operations, and the means to print.
pub(crate) struct Context {
    pub(crate) admin: AdminContext,
    pub(crate) out: Output,
    pub(crate) json: bool,
    /// The unparsed arguments, kept for forwarding.
    pub(crate) words: Vec<String>,
}

impl std::ops::Deref for Context {
    type Target = AdminContext;

    fn deref(&self) -> &AdminContext {
        &self.admin
    }
}

impl Context {
    /// Runs an operation for the command's target, and prints the reply as JSON or as `text`. The command has
    /// already been forwarded to the account's owner.
    pub(crate) async fn on_account<O: AccountOperation>(
        &self,
        user: &str,
        operation: O,
        text: impl FnOnce(&O::Reply) -> String,
    ) -> Result<Exit, AdminError> {
        let user = self.target(user, O::LOOKUP).await?;
        let reply = operation.run(self, &user).await?;
        self.respond(text(&reply), json!(reply)).await
    }

    /// Runs an operation, and prints the reply as JSON or as `text`.
    pub(crate) async fn on_site<O: SiteOperation>(
        &self,
        operation: O,
        text: impl FnOnce(&O::Reply) -> String,
    ) -> Result<Exit, AdminError> {
        let reply = operation.run(self).await?;
        self.respond(text(&reply), json!(reply)).await
    }

    /// Prints `value` with `--json` and `text` otherwise, then returns success.
    pub(crate) async fn respond(&self, text: impl Into<String>, value: Value) -> Result<Exit, AdminError> {
        if self.json {
            self.out.value(&value).await?;
        } else {
            self.out.print(text.into()).await?;
        }
        Ok(Exit::Ok)
    }

    /// Returns a handle for printing from a blocking thread. Must be called on the Tokio runtime.
    pub(crate) fn blocking(&self) -> BlockingOutput {
        BlockingOutput { admin: self.admin.clone(), out: self.out.clone(), runtime: Handle::current() }
    }
}

/// Sends a command's output to the client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Output(Events);

impl Output {
    pub(crate) fn new(events: Events) -> Self {
        Self(events)
    }

    pub(crate) async fn print(&self, text: impl Into<Bytes>) -> Result<(), AdminError> {
        Ok(self.0.stdout(text).await?)
    }

    pub(crate) async fn value(&self, value: &Value) -> Result<(), AdminError> {
        self.print(format!("{value:#}\n")).await
    }

    /// Passes on an event from a forwarded command. The exit code is left to the caller.
    pub(crate) async fn relay(&self, event: Event) -> Result<(), AdminError> {
        match event {
            Event::Stdout(bytes) => self.0.stdout(bytes).await?,
            Event::Stderr(bytes) => self.0.stderr(bytes).await?,
            Event::Progress(progress) => self.0.progress(progress).await?,
            Event::Finished(_) => {}
        }
        Ok(())
    }
}

/// Prints from a blocking thread. A slow client blocks that thread.
pub(crate) struct BlockingOutput {
    admin: AdminContext,
    out: Output,
    runtime: Handle,
}

impl BlockingOutput {
    /// Waits for output that takes another way to the client.
    pub(crate) fn wait<T>(&self, printing: impl Future<Output = T>) -> T {
        self.runtime.block_on(printing)
    }

    pub(crate) fn print(&self, text: impl Into<Bytes>) -> Result<(), AdminError> {
        self.runtime.block_on(self.out.print(text))
    }

    pub(crate) fn warn(&self, failure: &AdminError) -> Result<(), AdminError> {
        self.runtime.block_on(self.admin.warn(failure))
    }

    pub(crate) fn progress(&self, done: u64, total: u64, unit: &str, label: &str) -> Result<(), AdminError> {
        self.runtime.block_on(self.admin.progress(done, total, unit, label))
    }
}
