//! Client connections: listeners, TLS, the session loop, and proxying to the node that owns the account.
//!
//! The protocol state machines in `session` do no I/O. This layer gives them sockets, clocks and accounts.

pub mod adopted_subscriptions;
pub mod backend;
mod certificate_directory;
pub mod clients;
pub mod connection;
pub mod deflate;
pub mod edge_connection;
mod edge_login;
pub mod edge_protocol;
pub mod fuzz;
pub mod http_reply;
pub mod jmap;
pub mod key_files;
pub mod lease_loss;
pub mod listener;
pub mod protocols;
pub mod proxy;
mod proxy_protocol;
pub mod proxy_server;
pub mod resume;
pub mod sasl_service;
mod shared_call;
mod shared_delivery;
pub mod shared_mailbox;
pub mod stream;
pub mod submission;
mod switch;
pub mod tls;
