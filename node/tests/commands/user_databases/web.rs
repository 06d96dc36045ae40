//! OAuth 2 tokens and the `http` driver, against a small web server that plays the provider.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;
use crate::fixtures::node::GRACE;

struct Provider {
    url: String,
    reply: Arc<Mutex<(u16, Value)>>,
    /// The `Authorization` value and the body of each request.
    requests: Arc<Mutex<Vec<String>>>,
    _runtime: tokio::runtime::Runtime,
}

impl Provider {
    fn start() -> Self {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let (url, reply) =
            (format!("http://{}/", listener.local_addr().unwrap()), Arc::new(Mutex::new((500, Value::Null))));
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let (next, seen) = (reply.clone(), requests.clone());
        let handler = move |headers: HeaderMap, body: String| async move {
            seen.lock().push(format!("{:?} {body}", headers.get("authorization")));
            let (status, body) = next.lock().clone();
            (StatusCode::from_u16(status).unwrap(), body.to_string())
        };
        runtime.spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        Self { url, reply, requests, _runtime: runtime }
    }

    fn answer(&self, status: u16, body: Value) {
        *self.reply.lock() = (status, body);
    }
}

fn node_with(keys: &str) -> Node {
    let mut node = Node::prepare();
    node.edit_config("\"info\"", "\"trace\"");
    use_keys(&mut node, &format!("{keys}\n[[auth.passdb]]\ndriver = \"passwd-file\"\npath = \"users\""));
    node
}

/// Logs in with both mechanisms, which must agree. The extra line answers an error challenge.
fn bearer(node: &Node, user: &str, token: &str) -> String {
    let [one, other] = [("OAUTHBEARER", format!("n,a={user},")), ("XOAUTH2", format!("user={user}"))].map(
        |(mechanism, head)| {
            imap_result(
                node,
                &format!(
                    "AUTHENTICATE {mechanism} {}\r\nAQ==",
                    STANDARD.encode(format!("{head}\x01auth=Bearer {token}\x01\x01"))
                ),
            )
        },
    );
    if one == other { one } else { format!("{one} and {other}") }
}

#[test]
fn introspection_accepts_only_an_active_token_of_the_same_user() {
    let provider = Provider::start();
    let urls = [format!("http://{}/", testkit::reserve_port()), provider.url.replace("//", "//id:key@")];
    let mut node =
        node_with(&format!("driver = \"oauth2\"\naudience = '*'\nurl = {urls:?}\nsettings.scope = \"mail\""));
    assert_eq!([login(&node, ADA, "secret"), login(&node, ADA, "tok&en")], ["OK", REFUSED]);
    assert!(provider.requests.lock().is_empty(), "a password is not sent to the provider");
    assert_eq!(bearer(&node, ADA, "tok&en"), "[UNAVAILABLE]");
    for (active, email, scope) in [(false, ADA, "mail"), (true, GRACE, "mail"), (true, ADA, "mailbox")] {
        provider.answer(200, json!({ "active": active, "email": email, "scope": scope }));
        assert_eq!(bearer(&node, ADA, "secret"), REFUSED);
    }
    provider.answer(200, json!({ "active": true, "email": "Ada@example.org", "scope": "openid mail" }));
    assert_eq!(bearer(&node, ADA, "tok&en"), "OK");
    assert_eq!(provider.requests.lock().pop().unwrap(), "Some(\"Basic aWQ6a2V5\") token=tok%26en");
    assert!(["tok&en", "tok%26en", "id:key"].iter().all(|secret| !node.log().contains(secret)));
    node.restart_with("settings.scope", "settings.introspection_mode = \"auth\"\nsettings.scope");
    assert_eq!(bearer(&node, ADA, "tok&en"), "OK");
    assert_eq!(provider.requests.lock().pop().unwrap(), "Some(\"Bearer tok&en\") ");
}

#[test]
fn an_unverified_address_opens_no_mail() {
    let provider = Provider::start();
    let mut node = node_with(&format!("driver = \"oauth2\"\naudience = '*'\nurl = {:?}", provider.url));
    for (verified, result) in
        [(json!(true), "OK"), (json!("true"), "OK"), (json!("false"), REFUSED), (json!(false), REFUSED)]
    {
        provider.answer(200, json!({ "email": GRACE, "upn": GRACE, "email_verified": verified }));
        assert_eq!(bearer(&node, GRACE, "token"), result, "{verified}");
    }

    node.restart_with("url =", "settings.allow_unverified_email = \"yes\"\nurl =");
    assert_eq!(bearer(&node, GRACE, "token"), "OK");
    node.restart_with("allow_unverified_email = \"yes\"", "username_attribute = \"upn\"");
    assert_eq!(bearer(&node, GRACE, "token"), "OK");
}

#[test]
fn introspection_checks_the_audience_and_reads_scopes_from_scp() {
    let provider = Provider::start();
    let node = node_with(&format!(
        "driver = \"oauth2\"\nurl = {:?}\naudience = \"mail\"\nsettings.scope = \"imap\"",
        provider.url
    ));
    for (audience, scopes, result) in [
        ("mail", json!("profile imap"), "OK"),
        ("mail", json!(["profile", "imap"]), "OK"),
        ("mail", json!("profile"), REFUSED),
        ("wiki", json!("imap"), REFUSED),
    ] {
        provider.answer(200, json!({ "active": true, "email": GRACE, "aud": audience, "scp": scopes }));
        assert_eq!(bearer(&node, GRACE, "token"), result, "{audience} {scopes}");
    }
}

#[test]
fn refused_client_credentials_are_an_outage() {
    let provider = Provider::start();
    let mut node = node_with(&format!(
        "driver = \"oauth2\"\naudience = '*'\nurl = {:?}",
        provider.url.replace("//", "//roost:lapsed@")
    ));
    for (status, body) in
        [(401, Value::Null), (403, Value::Null), (400, json!({ "error": "invalid_client" }))]
    {
        provider.answer(status, body);
        assert_eq!(bearer(&node, GRACE, "token"), "[UNAVAILABLE]", "{status}");
    }
    let log = node.log();
    assert!(log.contains("client credentials") && !log.contains("login failed") && !log.contains(":lapsed"));

    // Here the token is the request's only credential.
    node.restart_with("url =", "settings.introspection_mode = \"auth\"\nurl =");
    provider.answer(401, Value::Null);
    assert_eq!(bearer(&node, GRACE, "token"), REFUSED);
}

#[test]
fn a_sandboxed_node_reads_its_directory_of_signing_keys() {
    let keys = tempfile::tempdir().unwrap();
    std::fs::set_permissions(keys.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::create_dir_all(keys.path().join("default/HS256")).unwrap();
    write_file(keys.path(), "default/HS256/default", &STANDARD.encode([7; 32]));

    let dict = format!("fs:posix:prefix={}/", keys.path().display());
    let mut node = node_with(&format!(
        "driver = \"oauth2\"\naudience = '*'\nsettings.local_validation_key_dict = {dict:?}"
    ));
    node.set_sandbox("sandbox = true");
    node.restart_adding("");

    for (is_verified, result) in [(true, "OK"), (false, REFUSED)] {
        let claims = json!({ "email": GRACE, "email_verified": is_verified, "exp": u32::MAX });
        let token =
            jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(&[7; 32])).unwrap();
        assert_eq!(bearer(&node, GRACE, &token), result);
    }
}

#[test]
fn a_jwt_needs_a_published_key_and_the_right_claims() {
    let (provider, keys) = (
        Provider::start(),
        [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()),
    );
    let publish = |id: usize| {
        let [x, y] = [1..33, 33..65].map(|range| URL_SAFE_NO_PAD.encode(&keys[id].public_key_raw()[range]));
        provider.answer(200, json!({ "keys": [{ "kty": "new" }, { "kty": "EC", "crv": "P-256", "kid": id.to_string(), "x": x, "y": y }] }));
    };
    let now = jsonwebtoken::get_current_timestamp();
    let claims = json!({ "email": ADA, "iss": "idp", "aud": ["web", "mail"], "exp": now + 3600 });
    let sign = |key: usize, id: &str, claims: &Value| {
        let header = Header { kid: Some(id.to_owned()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &EncodingKey::from_ec_der(&keys[key].serialize_der())).unwrap()
    };
    publish(0);
    let jwks = format!("jwks_url = {:?}", provider.url);
    let mut node = node_with(&format!("driver = \"oauth2\"\n{jwks}\nissuers = \"idp\"\naudience = \"mail\""));
    assert_eq!(bearer(&node, ADA, &sign(0, "0", &claims)), "OK");
    let symmetric = jsonwebtoken::encode(
        &Header::default(),
        &claims,
        &EncodingKey::from_secret(keys[0].public_key_raw()),
    )
    .unwrap();
    let mut refused = vec![
        sign(1, "0", &claims),
        symmetric,
        format!("eyJhbGciOiJub25lIn0.{}.", URL_SAFE_NO_PAD.encode(claims.to_string())),
    ];
    for (claim, value) in [
        ("exp", json!(now - 30)),
        ("exp", Value::Null),
        ("nbf", json!(now + 3000)),
        ("iss", json!("x")),
        ("aud", json!("web")),
    ] {
        let mut claims = claims.clone();
        claims[claim] = value;
        refused.push(sign(0, "0", &claims));
    }
    refused.iter().for_each(|token| assert_eq!(bearer(&node, ADA, token), REFUSED, "{token}"));
    assert_eq!(provider.requests.lock().len(), 1);
    publish(1);
    eventually("the new key is fetched", || {
        (bearer(&node, ADA, &sign(1, "1", &claims)) == "OK").then_some(())
    });
    node.write("keys/default/ES256/1", &keys[1].public_key_pem());
    node.restart_with(
        &jwks,
        &format!("settings.local_validation_key_dict = \"fs:posix:prefix={}\"", node.path("keys").display()),
    );
    assert_eq!(
        [(1, "1"), (0, "1"), (1, "../ES256/1")].map(|(key, id)| bearer(&node, ADA, &sign(key, id, &claims))),
        ["OK", REFUSED, REFUSED]
    );
}

#[test]
fn a_web_service_decides_logins_and_lookups() {
    let provider = Provider::start();
    let keys = format!("driver = \"http\"\nurl = {:?}", provider.url);
    let mut node = node_with(&keys);
    for (status, body, result) in [
        (200, json!({ "success": true }), "OK"),
        (200, json!({ "success": true, "nologin": true }), REFUSED),
        (200, json!({ "success": false }), REFUSED),
        (401, json!({}), REFUSED),
        (200, json!({}), "[UNAVAILABLE]"),
        (404, json!({}), "[UNAVAILABLE]"),
    ] {
        provider.answer(status, body);
        assert_eq!(login(&node, ADA, "a\"b"), result);
    }
    let sent = json!({ "username": ADA, "password": "a\"b", "real_rip": "127.0.0.1", "service": "imap" });
    assert_eq!(provider.requests.lock()[0], format!("None {sent}"));
    node.restart_adding(&format!("[[auth.userdb]]\n{keys}"));
    for (status, success, code) in [(404, false, 451), (200, false, 550), (200, true, 250)] {
        provider.answer(status, json!({ "success": success }));
        assert_eq!(deliver(&node, "new@example.org", "one"), code);
    }
}
