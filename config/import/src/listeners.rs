//! Translates `service` blocks into `[listen]`, and the `ssl` settings into `[tls]`.

use std::net::{TcpListener, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dovecot_conf::Block;
use toml::Table;

use crate::output::{Put as _, table};
use crate::{Impact, Importer};

/// Dovecot's service, its protocol, and Roost's key.
const SERVICES: [(&str, &str, &str); 5] = [
    ("submission-login", "submission", "submission"),
    ("imap-login", "imap", "imap"),
    ("pop3-login", "pop3", "pop3"),
    ("managesieve-login", "sieve", "managesieve"),
    ("lmtp", "lmtp", "lmtp"),
];
const DEFAULT_PORTS: [(&str, &str, &str); 6] = [
    ("submission-login", "submission", "587"),
    ("imap-login", "imap", "143"),
    ("imap-login", "imaps", "993"),
    ("pop3-login", "pop3", "110"),
    ("pop3-login", "pop3s", "995"),
    ("managesieve-login", "sieve", "4190"),
];
const PRIVATE_NETWORKS: [&str; 4] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];
/// Services that connect Dovecot's own processes.
const INTERNAL: &str = "aggregator anvil auth-worker config dict dict-async dict-expire director dns-client dns_client \
    imap-hibernate indexer indexer-worker ipc log old-stats replicator ssl-params submission";

/// `/var/run` is a link to `/run`.
fn in_run(path: &Path) -> std::path::PathBuf {
    path.strip_prefix("/var/run").map_or_else(|_| path.to_owned(), |rest| Path::new("/run").join(rest))
}

/// DIRECTORY, if the files are `DIRECTORY/NAME/fullchain.pem` and its `privkey.pem`.
fn certificate_directory(files: &Table) -> Option<&Path> {
    let certificate = Path::new(files.text_at("certificate")?);
    let is_pair = certificate.ends_with("fullchain.pem")
        && certificate.with_file_name("privkey.pem") == Path::new(files.text_at("key")?);
    certificate.parent()?.parent().filter(|_| is_pair)
}

impl Importer {
    pub(crate) fn tls(&mut self) {
        // Without protocols, Dovecot only checks passwords for an MTA.
        let is_unused = self.protocols.is_empty() && !self.is_2_4;
        if is_unused || self.conf.get("ssl").is_some_and(|value| value.eq_ignore_ascii_case("no")) {
            self.out.put("tls.starttls", false);
            return self.drop_unused("ssl_");
        }

        let mut conf = std::mem::take(&mut self.conf);
        match self.certificate(&mut conf) {
            Some(files) => self.out.put("tls", files),
            None => self.unsupported("ssl_cert", "no certificate and key files are named, so clients get a self-signed certificate; set them in [tls]"),
        }
        let mut named = Vec::new();
        for block in conf.blocks.iter_mut().filter(|block| block.kind == "local_name") {
            named.extend(self.certificate(block).map(|files| (block.name.clone(), files)));
        }
        self.further_certificates(&named);
        self.conf = conf;

        match self.conf.take("ssl_min_protocol").map(|version| version.to_ascii_lowercase()).as_deref() {
            Some("tlsv1.3" | "latest") => self.out.put("tls.min_version", "1.3"),
            Some("tlsv1.2") | None => self.note(
                "ssl",
                "users of old TLS clients will notice: one that has only CBC, DHE or RSA suites, such as Outlook on \
                 Windows 7 with an RSA certificate, or Android 4, cannot connect",
            ),
            Some(_) => self.unsupported("ssl_min_protocol", "clients without TLS 1.2 cannot connect"),
        }
    }

    fn certificate(&mut self, block: &mut Block) -> Option<Table> {
        let keys = [["ssl_cert", "ssl_server_cert_file"], ["ssl_key", "ssl_server_key_file"]];
        let file = |[old, new]: [&str; 2]| {
            let path = block.get(new).filter(|path| !path.is_empty() && !path.starts_with("inline:"));
            Some(self.absolute(path.or_else(|| block.get(old)?.strip_prefix('<'))?))
        };
        let certificate = file(keys[0])?;
        let key = file(keys[1])?;
        block.take_any(keys.as_flattened());

        // One note stands for all certificates.
        let is_noted = self.findings.iter().any(|finding| finding.setting == "ssl_key");
        if let Some(path) =
            [&key, &certificate].into_iter().find(|path| !is_noted && is_private(Path::new(path)))
        {
            let advice = format!(
                "unless the mail user can read {path}, the node does not see a renewed certificate; \
                 run `roost config reload` as root in the renewal hook"
            );
            self.report(Impact::Note, "ssl_key", advice);
        }
        Some(table([("certificate", certificate), ("key", key)]))
    }

    /// Each pair of files comes with its server names.
    fn further_certificates(&mut self, named: &[(String, Table)]) {
        let mut directories = named.iter().map(|(_, files)| certificate_directory(files));
        if let Some(Some(first)) = directories.next()
            && directories.all(|other| other == Some(first))
        {
            return self.out.put("tls.directory", first.display().to_string());
        }

        for (names, files) in named {
            for name in names.split_whitespace() {
                let mut entry = files.clone();
                entry.put("name", name);
                self.out.push("tls.sni", entry);
            }
        }
    }

    pub(crate) fn listeners(&mut self) {
        let everywhere = Some(self.conf.take_list("listen"))
            .filter(|hosts| !hosts.is_empty())
            .unwrap_or_else(|| vec!["*".to_owned(), "::".to_owned()]);
        let is_on = |service: &str, protocols: &[String]| {
            SERVICES
                .iter()
                .any(|(name, protocol, _)| *name == service && protocols.iter().any(|on| on == protocol))
        };

        for (service, name, port) in
            DEFAULT_PORTS.into_iter().filter(|(service, ..)| is_on(service, &self.protocols))
        {
            let listener = self.conf.child("service", service).child("inet_listener", name);
            listener.set("port", listener.get("port").unwrap_or(port).to_owned());
        }
        self.conf.child("service", "lmtp").child("unix_listener", "lmtp");

        for protocol in self
            .protocols
            .clone()
            .iter()
            .filter(|on| *on != "none" && SERVICES.iter().all(|(_, known, _)| known != on))
        {
            self.unsupported(&format!("protocols: {protocol}"), "nothing listens on its ports");
        }

        for mut service in self.conf.take_blocks("service") {
            let known = SERVICES.iter().find(|(name, ..)| *name == service.name).map(|(.., key)| *key);
            if INTERNAL.split(' ').any(|name| name == service.name)
                || (known.is_some() && !is_on(&service.name, &self.protocols))
            {
                self.drop_block(&service);
                continue;
            }

            let is_policy = service.get("executable").is_some_and(|program| program.contains("quota-status"));
            if let Some(key) =
                known.or(is_policy.then_some("quota_policy")).or((service.name == "auth").then_some("sasl"))
            {
                for listener in &mut service.blocks {
                    match listener.kind.as_str() {
                        "inet_listener" => self.inet_listener(key, listener, &everywhere),
                        "unix_listener" => self.unix_listener(key, listener),
                        _ => {}
                    }
                }
            }
            self.conf.blocks.push(service);
        }
    }

    fn inet_listener(&mut self, key: &str, listener: &mut Block, everywhere: &[String]) {
        let Ok(port) = listener.get("port").unwrap_or("0").parse::<u16>() else { return };
        listener.remove("port");
        let own = [listener.take_list("address"), listener.take_list("listen")].concat();
        let is_tls = listener
            .take_flag("ssl")
            .unwrap_or(["imaps", "pop3s", "submissions"].contains(&listener.name.as_str()));
        let has_header = listener.take_flag("haproxy") == Some(true);

        let label = format!("inet_listener on port {port}");
        if port == 0 || (is_tls && self.out.at("tls.starttls").is_some()) {
            return;
        }
        let has_balancers = self.conf.get("haproxy_trusted_networks").is_some_and(|list| !list.is_empty())
            || self.conf.blocks.iter().any(|block| block.kind == "haproxy_trusted_networks");
        if has_header && !has_balancers {
            return self.note(
                &label,
                "it is left out, because without haproxy_trusted_networks it refused all clients",
            );
        }
        if is_tls && !["imap", "pop3", "submission"].contains(&key) {
            return self
                .unsupported(&label, format!("{key} has no implicit TLS, so nothing listens on this port"));
        }

        let has_ipv6 = TcpListener::bind("[::1]:0").is_ok();
        for host in
            (if own.is_empty() { everywhere } else { &own }).iter().map(|host| host.trim_matches(['[', ']']))
        {
            let Ok(addresses) = (if host == "*" { "0.0.0.0" } else { host }, port).to_socket_addrs() else {
                self.unsupported(&label, format!("{host} has no address, so nothing listens there"));
                continue;
            };
            for address in addresses.filter(|address| has_ipv6 || address.is_ipv4()) {
                if key == "sasl" && !address.ip().is_loopback() {
                    self.sasl_networks(&label);
                }

                let path = format!("listen.{key}{}", if is_tls { "s" } else { "" });
                let mut entry = table([("address", address.to_string())]);
                entry.put("proxy_protocol", true);
                if has_header {
                    self.out.push(&path, entry)
                } else {
                    self.out.push(&path, address.to_string())
                }
            }
        }
    }

    fn unix_listener(&mut self, key: &str, listener: &mut Block) {
        let path = self.base_dir.join(listener.take("path").unwrap_or_else(|| listener.name.clone()));
        let kind = listener.take("type").unwrap_or_else(|| {
            path.to_string_lossy().rsplit(['/', '-']).next().unwrap_or_default().to_owned()
        });
        let mode = listener
            .take("mode")
            .unwrap_or_else(|| if listener.name == "lmtp" { "0666" } else { "0600" }.to_owned());

        let is_internal =
            ["userdb", "master", "login", "token", "tokenlogin"].contains(&kind.as_str()) && key == "sasl";
        if is_internal
            || mode.trim_matches('0').is_empty()
            || !["sasl", "lmtp", "quota_policy"].contains(&key)
        {
            return;
        }

        let mut entry = table([("address", format!("unix:{}", path.display())), ("mode", mode)]);
        entry.put_some("user", listener.take("user"));
        entry.put_some("group", listener.take("group"));
        // Dovecot creates this directory at each start.
        let is_inside = in_run(&path).starts_with(in_run(&self.base_dir));
        entry.put_some("create_directory", is_inside.then_some(true));
        self.out.push(&format!("listen.{key}"), entry);
    }

    /// Dovecot answers any host on this port. Roost needs a list, because passwords arrive in plain text.
    fn sasl_networks(&mut self, label: &str) {
        for network in PRIVATE_NETWORKS {
            self.out.push("auth.sasl_networks", network);
        }
        self.note(
            label,
            "only MTAs with a private address can check passwords here; name yours in auth.sasl_networks",
        );
    }
}

/// Whether the mode of a file, or of a directory on the way to it, keeps other users out.
fn is_private(file: &Path) -> bool {
    let target = file.canonicalize().unwrap_or_default();
    let mut entries = file.ancestors().chain(target.ancestors()).filter_map(|path| path.metadata().ok());
    entries.any(|entry| entry.mode() & if entry.is_dir() { 0o001 } else { 0o004 } == 0)
}
