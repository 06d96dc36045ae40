//! The limits on what a client may send. The session announces those that RFC 8620 names.

pub const REQUEST_BYTES_MAX: usize = 10_000_000;
/// For each user on one node. Downloads count too.
pub const CONCURRENT_REQUESTS_MAX: usize = 16;
pub const CONCURRENT_UPLOADS_MAX: usize = 4;
pub const CALLS_MAX: usize = 64;
/// The objects of one `/get` or `/changes`, and those that one `/set` creates or updates.
pub const OBJECTS_MAX: usize = 1000;
/// The ids of one page of a query, and those that one `/set` destroys.
pub const QUERY_IDS_MAX: usize = 10_000;
pub const JSON_DEPTH_MAX: usize = 64;
/// A parsed value takes many times the memory of its text.
pub const JSON_VALUES_MAX: usize = 200_000;
pub const FILTER_DEPTH_MAX: usize = 16;
/// The operators, conditions and words of one filter.
pub const FILTER_SIZE_MAX: usize = 1000;
/// The properties of one `/get`.
pub const PROPERTIES_MAX: usize = 100;
/// The memory for the response to one request, and for all large responses of a user together.
pub const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// A response up to this size does not depend on the user's other requests.
pub const SMALL_RESPONSE_BYTES: usize = RESPONSE_BYTES_MAX / CONCURRENT_REQUESTS_MAX;
pub const RECIPIENTS_MAX: usize = 1000;
pub const IDENTITIES_MAX: usize = 100;
pub const PUSH_SUBSCRIPTIONS_MAX: usize = 32;
/// The other accounts that one user's session lists.
pub const SHARED_ACCOUNTS_MAX: usize = 200;
