//! `[relay]`: the MTAs that take outgoing mail.

use auth::passdb::SecretText;

use super::Config;
use crate::check::is_host_and_port;
use crate::file::Reader;
use crate::named::CaFile;
use crate::section::section;
use crate::value::RelayTls;

section! {
    /// `[relay]`
    Relay requires [] {
        /// The "host:port" of each MTA. The first one that answers gets the message.
        to: Vec<String> = Vec::new(),
        /// "none", "starttls" or "implicit". With TLS, the MTA's certificate must have its name in relay.to.
        tls: RelayTls = RelayTls::None,
        /// The CA of the MTAs' certificates. Defaults to the system's CAs.
        ca: Option<CaFile> = None,
        /// The name with which the node logs in at the MTA.
        user: Option<String> = None,
        /// Its password, or "file:PATH" or "env:NAME".
        password: Option<SecretText> = None,
        /// Whether the MTA is told each client's user and address, by XCLIENT. An MTA that does not offer it gets no
        /// mail from clients.
        xclient: bool = false,
        /// Whether the submission service adds a Received field, which shows recipients the client's address.
        received_header: bool = true,
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let relay = &config.relay;
    if relay.to.is_empty() && *relay != Relay::default() {
        reader.complain_at("relay", "name the MTAs in relay.to, as in to = [\"127.0.0.1:25\"]");
    }
    if !relay.to.iter().all(|to| is_host_and_port(to)) {
        reader.complain_at("relay.to", "write each MTA as a host and port, such as \"127.0.0.1:25\"");
    }
    if relay.ca.is_some() && relay.tls == RelayTls::None {
        reader.complain_at("relay.ca", "set relay.tls too");
    }
    if relay.user.is_some() != relay.password.is_some() {
        reader.complain_at("relay", "a login needs both relay.user and relay.password");
    }

    let listener = config.listen.all().find(|(name, _)| name.starts_with("submission"));
    if let Some((name, _)) = listener.filter(|_| relay.to.is_empty() && config.is_full_node()) {
        reader.complain_at(&format!("listen.{name}"), "this service needs an MTA; name it in relay.to");
    }
}
