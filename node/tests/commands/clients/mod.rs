//! What mail clients see: connections, capabilities, searches, and shared and virtual mailboxes.

mod capabilities;
mod connections;
mod imap_clients;
mod proxy_protocol;
mod shared;
mod shared_names;
mod text;
mod text_index;
mod virtual_mailboxes;
