//! Interprets the gRPC status of a call between nodes.

use tonic::{Code, Status};

/// True if the peer explicitly refused the call. With any other status, the peer may have executed it.
pub(crate) fn is_refusal(status: &Status) -> bool {
    match status.code() {
        Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::PermissionDenied
        | Code::Unimplemented
        | Code::OutOfRange
        | Code::Unauthenticated => true,
        Code::Ok
        | Code::Cancelled
        | Code::Unknown
        | Code::DeadlineExceeded
        | Code::NotFound
        | Code::AlreadyExists
        | Code::ResourceExhausted
        | Code::Aborted
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss => false,
    }
}

/// The status as text for an operator: its message, or its code if the message is empty.
pub(crate) fn text(status: &Status) -> String {
    if status.message().is_empty() { status.code().to_string() } else { status.message().to_owned() }
}
