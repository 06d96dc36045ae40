//! The environment of an operation: the running node, and the caller who waits for the reply.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rpc::admin::{Events, ForwardContext, Input, InputError, Progress};
use thread_safe::ThreadSafe;

use super::{AdminError, wire};
use crate::context::NodeContext;

/// Cheap to clone.
#[derive(Clone, ThreadSafe)]
pub struct AdminContext {
    pub running: Arc<NodeContext>,
    caller: Arc<Caller>,
}

enum Caller {
    /// A client of the admin socket, or another node if `forwarded` is set.
    Connected {
        events: Events,
        input: Box<tokio::sync::Mutex<Option<Input>>>,
        forwarded: Option<ForwardContext>,
    },
    /// A part of this node, such as the API. It has no input, ignores progress, and reads the warnings afterwards.
    InProcess { warnings: Mutex<Vec<String>> },
}

impl AdminContext {
    pub fn connected(
        running: Arc<NodeContext>,
        events: Events,
        input: Input,
        forwarded: Option<ForwardContext>,
    ) -> Self {
        let input = Box::new(Some(input).into());
        Self { running, caller: Arc::new(Caller::Connected { events, input, forwarded }) }
    }

    pub fn in_process(running: Arc<NodeContext>) -> Self {
        Self { running, caller: Arc::new(Caller::InProcess { warnings: Mutex::default() }) }
    }

    /// Set if another node asks for this node's share of the work.
    pub fn forwarded(&self) -> Option<&ForwardContext> {
        match &*self.caller {
            Caller::Connected { forwarded, .. } => forwarded.as_ref(),
            Caller::InProcess { .. } => None,
        }
    }

    /// Reports a problem that does not end the operation. Fails if the caller has gone.
    pub async fn warn(&self, warning: impl std::fmt::Display) -> Result<(), AdminError> {
        match &*self.caller {
            Caller::Connected { events, .. } => events.stderr(wire::error_line(warning)).await?,
            Caller::InProcess { warnings } => warnings.lock().push(warning.to_string()),
        }
        Ok(())
    }

    /// The warnings that the caller has not received, one on each line.
    pub fn warnings(&self) -> String {
        match &*self.caller {
            Caller::Connected { .. } => String::new(),
            Caller::InProcess { warnings } => warnings.lock().join("\n"),
        }
    }

    /// Fails if the caller has gone.
    pub async fn progress(&self, done: u64, total: u64, unit: &str, label: &str) -> Result<(), AdminError> {
        if let Caller::Connected { events, .. } = &*self.caller {
            let progress =
                Progress { done, total: Some(total), unit: unit.to_owned(), label: label.to_owned() };
            events.progress(progress).await?;
        }
        Ok(())
    }

    /// Completes when the caller disconnects.
    pub async fn hung_up(&self) {
        match &*self.caller {
            Caller::Connected { events, .. } => events.hung_up().await,
            Caller::InProcess { .. } => std::future::pending().await,
        }
    }

    /// The next part of the caller's input, or `None` at its end.
    pub async fn next_input(&self) -> Result<Option<Bytes>, InputError> {
        if let Caller::Connected { input, .. } = &*self.caller
            && let Some(input) = &mut *input.lock().await
        {
            return input.next().await;
        }
        Err(InputError::Failed("standard input is not available".to_owned()))
    }

    /// Takes the input, to pass it on to another node.
    pub async fn take_input(&self) -> Option<Input> {
        match &*self.caller {
            Caller::Connected { input, .. } => input.lock().await.take(),
            Caller::InProcess { .. } => None,
        }
    }
}
