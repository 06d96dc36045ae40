//! What mail clients see: connections, capabilities, searches, and shared and virtual mailboxes.

mod attachments;
mod capabilities;
mod connections;
mod imap_clients;
mod private_seen;
mod proxy_protocol;
mod shared;
mod shared_names;
mod team;
mod text;
mod text_index;
mod virtual_mailboxes;
