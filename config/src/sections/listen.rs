//! `[listen]`: the addresses of all services.

use std::collections::HashMap;

use super::Config;
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Scope};
use crate::listener::Listener;
use crate::section::section;
use crate::value::Endpoint;

section! {
    /// `[listen]`
    #[key(scope = Scope::Node)]
    Listen requires [] {
        /// IMAP, with STARTTLS.
        #[key(edge = Used)]
        imap: Vec<Listener> = Vec::new(),
        /// IMAP with implicit TLS.
        #[key(edge = Used)]
        imaps: Vec<Listener> = Vec::new(),
        /// POP3, with STLS.
        #[key(edge = Used)]
        pop3: Vec<Listener> = Vec::new(),
        /// POP3 with implicit TLS.
        #[key(edge = Used)]
        pop3s: Vec<Listener> = Vec::new(),
        /// LMTP, for incoming mail.
        lmtp: Vec<Listener> = Vec::new(),
        /// ManageSieve, with STARTTLS, for uploading Sieve scripts. Clients expect port 4190.
        #[key(edge = Used)]
        managesieve: Vec<Listener> = Vec::new(),
        /// JMAP over plain HTTP, for a reverse proxy or this host.
        #[key(edge = Used)]
        jmap: Vec<Listener> = Vec::new(),
        /// JMAP over HTTPS.
        #[key(edge = Used)]
        jmaps: Vec<Listener> = Vec::new(),
        /// Mail submission, with STARTTLS, which passes each message to relay.to. Clients expect port 587.
        #[key(edge = Used)]
        submission: Vec<Listener> = Vec::new(),
        /// Mail submission with implicit TLS. Clients expect port 465.
        #[key(edge = Used)]
        submissions: Vec<Listener> = Vec::new(),
        /// Dovecot's auth-client protocol, which Postfix and Exim use to check passwords. An address other than
        /// loopback requires auth.sasl_networks.
        sasl: Vec<Listener> = Vec::new(),
        /// Postfix's policy protocol, to refuse mail for full accounts before it is accepted.
        quota_policy: Vec<Listener> = Vec::new(),
        /// HTTP for /metrics, /healthz, /readyz, the API and the dashboard at /. A non-loopback address
        /// requires metrics.token or api.tokens.
        #[key(copied = Copied::WithinSite, edge = Used, arbiter = Used)]
        admin_http: Vec<Endpoint> = Vec::new(),
        /// Connections from other nodes and sites, with mutual TLS.
        #[key(copied = Copied::ToRestoredNode, arbiter = Used)]
        peer: Option<Endpoint> = None,
    }
}

impl Listen {
    /// The listeners of the mail protocols and of the services for MTAs, each with its key.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &Listener)> {
        let Self {
            imap,
            imaps,
            pop3,
            pop3s,
            lmtp,
            managesieve,
            jmap,
            jmaps,
            submission,
            submissions,
            sasl,
            quota_policy,
            admin_http: _,
            peer: _,
        } = self;
        let lists = [
            ("imap", imap),
            ("imaps", imaps),
            ("pop3", pop3),
            ("pop3s", pop3s),
            ("lmtp", lmtp),
            ("managesieve", managesieve),
            ("jmap", jmap),
            ("jmaps", jmaps),
            ("submission", submission),
            ("submissions", submissions),
            ("sasl", sasl),
            ("quota_policy", quota_policy),
        ];
        lists.into_iter().flat_map(|(name, list)| list.iter().map(move |listener| (name, listener)))
    }
}

pub(super) fn check(config: &Config, reader: &mut Reader<'_>) {
    let Listen { sasl, admin_http, peer, .. } = &config.listen;
    let endpoints = config.listen.all().map(|(name, listener)| (name, &listener.address));
    let endpoints = endpoints.chain(admin_http.iter().map(|endpoint| ("admin_http", endpoint)));
    let mut taken = HashMap::new();
    for (name, endpoint) in endpoints.chain(peer.iter().map(|endpoint| ("peer", endpoint))) {
        // Any number of listeners may ask the system for a free port.
        let free_port = matches!(endpoint, Endpoint::Tcp(address) if address.port() == 0);
        if let Some(other) = taken.insert(endpoint, name)
            && !free_port
        {
            reader.complain_at(
                &format!("listen.{name}"),
                format!("{endpoint} is already taken by listen.{other}; write another port"),
            );
        }
    }

    for (name, _) in config.listen.all().filter(|(_, listener)| listener.proxy_protocol) {
        if matches!(name, "sasl" | "quota_policy") {
            reader.complain_at(&format!("listen.{name}"), "this listener does not support proxy_protocol");
        } else if config.auth.trusted_networks.is_empty() {
            reader.complain_at(
                &format!("listen.{name}"),
                "proxy_protocol needs the load balancer in auth.trusted_networks",
            );
        }
    }

    let loopback = |endpoint: &Endpoint| match endpoint {
        Endpoint::Tcp(address) => address.ip().is_loopback(),
        Endpoint::Unix(_) => true,
    };
    if !sasl.iter().all(|listener| loopback(&listener.address)) && config.auth.sasl_networks.is_empty() {
        let advice = "this listener receives passwords in plain text; listen on 127.0.0.1 or a UNIX socket, or name \
             the MTAs in auth.sasl_networks";
        reader.complain_at("listen.sasl", advice);
    }

    if !admin_http.iter().all(loopback) && config.metrics.token.is_none() && config.api.tokens.is_empty() {
        let advice = "a non-loopback address needs a token; set token = \"...\" in [metrics], or listen on \
             127.0.0.1";
        reader.complain_at("listen.admin_http", advice);
    }

    if !admin_http.iter().all(loopback) && !config.api.tokens.is_empty() && !reader.has("api.tls") {
        let advice = "api.tokens would cross the network in plain text; set tls = true in [api], or tls = false if \
             something else encrypts the connections";
        reader.complain_at("listen.admin_http", advice);
    }

    if admin_http.iter().any(|endpoint| matches!(endpoint, Endpoint::Unix(_))) {
        reader.complain_at("listen.admin_http", "write an address and port");
    }
    if matches!(peer, Some(Endpoint::Unix(_))) {
        reader
            .complain_at("listen.peer", "other hosts cannot reach a UNIX socket; write an address and port");
    }
}
