//! Three client libraries read, search, file and send mail, through Debian's Postfix.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::json;

use super::{Server, WITH_ATTACHMENT};
use crate::delivery::mail_servers::Postfix;
use crate::fixtures::node::{ADA, CliOutput, GRACE, eventually};
use crate::fixtures::pair::addresses;

const TOKEN_KEY: [u8; 32] = [7; 32];

pub(super) fn installed(name: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(name)
}

fn script(name: &str) -> String {
    format!("{}/tests/commands/jmap/clients/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs a client, which gets the node and its address for HTTPS. It must read and file "Tables", and send "Thanks".
pub(super) fn check_client(package: &str, sections: &str, client: impl FnOnce(&Server, SocketAddr)) {
    if !installed(package).exists() || !Postfix::can_start() {
        return testkit::skip_unsupported("the client or Postfix is missing; qualification installs them");
    }
    let [smtp, https] = addresses();
    let mut server = Server::start_adding(&format!("[jmap]\nsubmission = \"{smtp}\"\n{sections}"));
    let node = &mut server.node;
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    node.write("tls.pem", &certified.cert.pem());
    node.write("tls.key", &certified.signing_key.serialize_pem());
    node.write("keys/default/HS256/default", &STANDARD.encode(TOKEN_KEY));
    node.edit_config(
        "[listen]\n",
        &format!("[tls]\ncertificate = \"tls.pem\"\nkey = \"tls.key\"\n[listen]\njmaps = [\"{https}\"]\n"),
    );
    let keys = format!("fs:posix:prefix={}/", node.path("keys").display());
    node.edit_config("[auth]\n", &format!("[auth]\nmechanisms = [\"PLAIN\", \"OAUTHBEARER\"]\n[[auth.passdb]]\ndriver = \"oauth2\"\naudience = \"mail\"\nsettings.local_validation_key_dict = {keys:?}\n"));
    let _postfix = Postfix::start(node, smtp, "");
    node.save(ADA, "INBOX", WITH_ATTACHMENT);
    node.save(ADA, "INBOX", "Subject: other\n\nx\n");

    client(&server, https);

    let node = &server.node;
    assert_eq!(
        node.roost(&["search", ADA, "mailbox", "Filed", "subject", "Tables", "seen"]).ok().lines().count(),
        1
    );
    eventually("Postfix delivers", || (node.inbox_subjects(GRACE) == ["Thanks"]).then_some(()));
}

/// Runs a program, which gets the addresses for HTTP and HTTPS, a token of Ada, and the node's certificate.
fn use_library(library: &str, client: &mut Command) {
    check_client(library, "", |server, https| {
        let token = jsonwebtoken::encode(
            &Header::default(),
            &json!({ "aud": "mail", "email": ADA, "exp": u32::MAX }),
            &EncodingKey::from_secret(&TOKEN_KEY),
        );
        client
            .args([server.address.to_string(), https.to_string(), token.unwrap()])
            .env("REQUESTS_CA_BUNDLE", server.node.path("tls.pem"));
        CliOutput::from(client.env("NO_PROXY", "127.0.0.1").env("no_proxy", "127.0.0.1").output().unwrap())
            .ok();
    });
}

fn use_python(name: &str) {
    use_library(
        "jmap-python",
        Command::new("python3").arg("-B").arg(script(name)).env("PYTHONPATH", installed("jmap-python")),
    );
}

#[test]
#[ignore = "qualify: needs a library from PyPI"]
fn jmaplib_works() {
    use_python("with_jmaplib.py");
}

#[test]
#[ignore = "qualify: needs a library from PyPI"]
fn jmapc_works_over_https() {
    use_python("with_jmapc.py");
}

#[test]
#[ignore = "qualify: needs a library from npm"]
fn jmap_jam_works_with_a_token() {
    let library = installed("jmap-jam").join("node_modules/jmap-jam/dist/index.js");
    use_library("jmap-jam", Command::new("node").arg(script("with_jam.mjs")).env("JMAP_JAM", library));
}

#[test]
#[ignore = "qualify: needs linters from PyPI and npm"]
fn the_client_scripts_pass_their_checks() {
    let python = installed("python-checks");
    let javascript = installed("javascript");
    if !python.exists() || !javascript.exists() {
        return testkit::skip_unsupported("the linters are missing; qualification installs them");
    }

    for (tool, flags) in [
        (python.join("bin/ruff"), "check --no-cache"),
        (python.join("bin/mypy"), "--cache-dir /dev/null --ignore-missing-imports"),
        (javascript.join("node_modules/.bin/oxlint"), "--deny-warnings"),
    ] {
        let mut check = Command::new(tool);
        check.args(flags.split(' ')).arg(script("")).env("PYTHONPATH", &python);
        CliOutput::from(check.output().unwrap()).ok();
    }
}
