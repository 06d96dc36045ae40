//! Translates the settings of Dovecot's submission service into `[relay]`.

use crate::Importer;
use crate::output::Put as _;
use crate::values::{flag, text};

impl Importer {
    /// Turns the service off unless it has a relay. Must run before the listeners are translated.
    pub(crate) fn relay(&mut self) {
        if !self.protocols.iter().any(|on| on == "submission") {
            return self.drop_unused("submission_relay_");
        }
        let Some(host) = self.conf.take("submission_relay_host").filter(|host| !host.contains('%')) else {
            self.protocols.retain(|on| on != "submission");
            return self.unsupported(
                "protocols: submission",
                "submission_relay_host names no MTA, so nothing listens on its ports; set relay.to and listen.submission",
            );
        };

        let port = self.conf.take("submission_relay_port").unwrap_or_else(|| "25".to_owned());
        let is_ipv6 = host.contains(':') && !host.starts_with('[');
        self.out
            .push("relay.to", if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
        self.copy(&[
            ("submission_relay_trusted", "relay.xclient", flag),
            ("submission_add_received_header", "relay.received_header", flag),
        ]);
        self.relay_tls();
        self.relay_login();
    }

    fn relay_tls(&mut self) {
        let verifies = self.conf.take_flag("submission_relay_ssl_verify") != Some(false);
        let tls =
            match self.conf.take("submission_relay_ssl").map(|mode| mode.to_ascii_lowercase()).as_deref() {
                None => return,
                Some("no") => return self.out.put("relay.tls", "none"),
                Some("smtps") => "implicit",
                Some(_) => "starttls",
            };
        self.out.put("relay.tls", tls);

        let ca = self.conf.get("ssl_client_ca_file").map(|path| self.absolute(path));
        self.out.put_some("relay.ca", ca);
        if !verifies {
            self.unsupported(
                "submission_relay_ssl_verify",
                "the MTA's certificate is checked, and no mail is sent if that fails; name it or its CA in relay.ca",
            );
        }
    }

    fn relay_login(&mut self) {
        let is_fixed = |key| self.conf.get(key).is_some_and(|value| !value.is_empty());
        let is_per_user = self.conf.get("submission_relay_user").is_some_and(|user| user.contains('%'));
        if is_per_user || is_fixed("submission_relay_master_user") {
            self.conf.take_any(&[
                "submission_relay_user",
                "submission_relay_master_user",
                "submission_relay_password",
            ]);
            return self.unsupported(
                "submission_relay_user",
                "the node cannot log in at the MTA as each user; set relay.xclient, or one relay.user",
            );
        }

        if is_fixed("submission_relay_user") && is_fixed("submission_relay_password") {
            self.copy(&[
                ("submission_relay_user", "relay.user", text),
                ("submission_relay_password", "relay.password", text),
            ]);
        }
    }
}
