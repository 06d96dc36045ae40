//! Distinguishes changes made by users from maintenance and replication requests.

use account::Request;
use account::api::import::Import;

/// Whether the request is a user's change. A standby site accepts those only through replication.
pub(super) fn is_user_change(request: &Request) -> bool {
    match request {
        Request::Append(_)
        | Request::Replace { .. }
        | Request::Copy { .. }
        | Request::Move { .. }
        | Request::EditFlags(_)
        | Request::Expunge { .. }
        | Request::Create { .. }
        | Request::Delete { .. }
        | Request::Rename { .. }
        | Request::Subscribe { .. }
        | Request::Annotate { .. }
        | Request::Grant { .. }
        | Request::Script(_)
        | Request::Remember(_) => true,
        Request::Import(import) => !matches!(import, Import::Recall { .. }),
        Request::Discover
        | Request::Observe { .. }
        | Request::Exchange(_)
        | Request::Explain(_)
        | Request::Translate { .. }
        | Request::Number
        | Request::MoveHomes { .. }
        | Request::Settle
        | Request::RebuildIndex
        | Request::Purge
        | Request::Convert(_)
        | Request::Restore(_) => false,
    }
}
