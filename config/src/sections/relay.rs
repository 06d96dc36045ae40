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
        /// "none", "starttls" or "implicit". With TLS, the MTA's certificate must have its name in relay.to. If
        /// unset, it is "starttls" if the password would leave this host, and otherwise "none".
        tls: Option<RelayTls> = None,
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

impl Relay {
    pub fn encryption(&self) -> RelayTls {
        let is_exposed = self.password.is_some() && !self.to.iter().all(|to| auth::is_loopback(to));
        self.tls.unwrap_or(if is_exposed { RelayTls::Starttls } else { RelayTls::None })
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
    if relay.ca.is_some() && relay.encryption() == RelayTls::None {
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::RelayTls;

    #[test]
    fn a_password_leaves_the_host_only_with_tls_unless_none_is_written() {
        for (keys, expected) in [
            ("to = ['mta.example.org:25']", RelayTls::None),
            ("to = ['127.0.0.1:25', 'localhost:26']\npassword = 'x'", RelayTls::None),
            ("to = ['127.0.0.1:25', 'mta.example.org:25']\npassword = 'x'", RelayTls::Starttls),
            ("to = ['10.0.0.1:25']\npassword = 'x'\ntls = 'none'", RelayTls::None),
        ] {
            let config = crate::parse(&format!("[relay]\n{keys}"), Path::new("")).unwrap();
            assert_eq!(config.relay.encryption(), expected, "{keys}");
        }
    }
}
