//! Interprets the gRPC status of a call between nodes.

use std::error::Error;
use std::io;

use tonic::{Code, Status};

use crate::release::TOO_OLD;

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

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |error| (*error).source())
}

/// True if the call failed while connecting, so the request was never sent.
pub(crate) fn is_connect_error(status: &Status) -> bool {
    causes(status).any(|error| error.is::<tonic::ConnectError>())
}

pub(crate) fn is_connection_refused(status: &Status) -> bool {
    let mut errors = causes(status).filter_map(|error| error.downcast_ref::<io::Error>());
    errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The status as text for an operator: its message, or its code if the message is empty.
pub(crate) fn text(status: &Status) -> String {
    match status.message() {
        "" if status.code() == Code::Unimplemented => TOO_OLD.to_owned(),
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}
