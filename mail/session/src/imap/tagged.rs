//! The tagged response that completes a command.

use codec::imap::{Code, Status};

/// The metric label for a status.
pub(super) fn result_of(status: Status) -> &'static str {
    match status {
        Status::Ok | Status::PreAuth => "ok",
        Status::No => "no",
        Status::Bad => "bad",
        Status::Bye => "bye",
    }
}

/// A command's tagged response, and the action that follows it.
pub(super) struct TaggedReply {
    pub(super) status: Status,
    pub(super) code: Option<Code>,
    pub(super) text: String,
    pub(super) after: AfterReply,
}

pub(super) enum AfterReply {
    NextCommand,
    StartTls,
    Switch(crate::Switch),
    LogOut,
}

impl TaggedReply {
    pub(super) fn new(status: Status, code: Option<Code>, text: impl Into<String>) -> Self {
        Self { status, code, text: text.into(), after: AfterReply::NextCommand }
    }

    pub(super) fn with(mut self, code: Option<Code>) -> Self {
        self.code = code;
        self
    }
}

pub(super) fn ok(text: impl Into<String>) -> TaggedReply {
    TaggedReply::new(Status::Ok, None, text)
}

pub(super) fn no(code: Code, text: impl Into<String>) -> TaggedReply {
    TaggedReply::new(Status::No, Some(code), text)
}

pub(super) fn bad(text: impl Into<String>) -> TaggedReply {
    TaggedReply::new(Status::Bad, None, text)
}

pub(super) fn client_bug(text: &str) -> TaggedReply {
    bad(text).with(Some(Code::ClientBug))
}
