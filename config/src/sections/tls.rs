//! `[tls]`: the certificates that clients see.

use std::collections::HashSet;
use std::path::PathBuf;

use crate::check::check_key_pair;
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Reload, Scope};
use crate::named::IdentityFile;
use crate::section::{Tables, section};
use crate::value::TlsVersion;

section! {
    /// `[tls]`
    Tls requires [] {
        /// PEM file with the certificate chain.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used)]
        certificate: Option<IdentityFile> = None,
        /// PEM file with the private key.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used)]
        key: Option<IdentityFile> = None,
        /// Minimum TLS version: "1.2" or "1.3".
        #[key(edge = Used, arbiter = Used)]
        min_version: TlsVersion = TlsVersion::V12,
        /// Whether plain listeners offer STARTTLS.
        #[key(edge = Used)]
        starttls: bool = true,
        /// A directory such as /etc/letsencrypt/live, in which each subdirectory has a fullchain.pem and a privkey.pem.
        /// A client gets the certificate that has the server name it requests (SNI). A reload reads the directory again.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used, reload = Reload::Live)]
        directory: Option<PathBuf> = None,
        /// Certificates for single server names. They come before those in tls.directory.
        #[key(scope = Scope::Node, edge = Used, arbiter = Used, reload = Reload::Live)]
        sni: Tables<Sni> = Tables::default(),
    }
}

section! {
    /// `[[tls.sni]]`
    Sni requires ["name", "certificate", "key"] {
        /// The server name to match. The wildcard in "*.example.org" matches one label.
        name: String = String::new(),
        /// PEM file with the certificate chain.
        certificate: IdentityFile = IdentityFile::default(),
        /// PEM file with the private key.
        key: IdentityFile = IdentityFile::default(),
    }
}

pub(super) fn check(tls: &Tls, reader: &mut Reader<'_>) {
    check_key_pair(tls.certificate.as_deref(), tls.key.as_deref(), "tls", reader);

    let mut names = HashSet::new();
    for (index, sni) in tls.sni.iter().enumerate() {
        if sni.name.strip_prefix("*.").unwrap_or(&sni.name).contains(['*', '?', ' ', ',']) {
            let advice = "write one name, such as \"mail.example.org\" or \"*.example.org\"";
            reader.complain_at(&format!("tls.sni[{index}].name"), advice);
        }
        if !names.insert(sni.name.to_ascii_lowercase()) {
            reader.complain_at(&format!("tls.sni[{index}].name"), "this name has a certificate already");
        }
    }
}
