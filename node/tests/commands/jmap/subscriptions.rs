//! PushSubscription, with a push service of the test's own on loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use serde_json::{Value, json};
use testkit::client::jmap::Jmap;

use super::{Calls, Server, text};
use crate::backup::fixture::{TO_DIRECTORY, back_up, lose_site};
use crate::fixtures::node::{ADA, GRACE, Node, TIMEOUT, eventually};
use crate::fixtures::pair::{addresses, pki, prepared_site, start_sites};

const LOOPBACK: &str = "allow_networks = ['127.0.0.1']";

struct Push {
    path: String,
    /// In lower case.
    head: String,
    body: Vec<u8>,
}

/// Replies with the status that a path names, or with 201. To a change, `hang` never replies, and `busy` replies 429.
struct PushService {
    address: SocketAddr,
    certificate: String,
    site_key: String,
    pushes: Receiver<Push>,
}

impl PushService {
    fn start() -> Self {
        let certified =
            rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
        let key = certified.signing_key.serialize_der().try_into().unwrap();
        let tls = tls_trust::with_default_versions(rustls::ServerConfig::builder_with_provider(
            tls_trust::provider(),
        ))
        .with_no_client_auth();
        let tls = Arc::new(tls.with_single_cert(vec![certified.cert.der().clone()], key).unwrap());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (report, pushes) = channel();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let tls = Arc::clone(&tls);
                let report = report.clone();
                std::thread::spawn(move || take_push(stream.unwrap(), &tls, &report));
            }
        });
        let site_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        Self { address, certificate: certified.cert.pem(), site_key, pushes }
    }

    fn prepare(&self, node: Node, more: &str) -> Server {
        node.write("push.key", &self.site_key);
        node.write("push-ca.pem", &self.certificate);
        let keys = "key = 'push.key'\nca = 'push-ca.pem'\ncontact = 'mailto:a@example.org'";
        Server::prepare(node.with_sections(&format!("[jmap.push]\n{keys}\n{more}\n")))
    }

    fn start_node(&self, more: &str) -> Server {
        let mut server = self.prepare(Node::prepare(), more);
        server.node.start_again();
        server
    }

    fn new_subscription(&self, path: &str) -> Value {
        let url = format!("https://{}/{path}", self.address);
        json!({ "deviceClientId": "phone", "url": url, "types": ["EmailDelivery"] })
    }

    #[track_caller]
    fn next(&self, path: &str) -> Value {
        let push = self.pushes.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(push.path, path, "{}", String::from_utf8_lossy(&push.body));
        serde_json::from_slice(&push.body).unwrap()
    }

    /// Creates and verifies a subscription. No other push may be under way.
    #[track_caller]
    fn subscribe(&self, client: &mut Jmap, path: &str) -> String {
        let id = text(&create(client, &self.new_subscription(path))["id"]);
        let verification = self.next(path);
        assert_eq!(verification["pushSubscriptionId"], id);
        assert_eq!(
            client.update(
                "PushSubscription",
                &id,
                json!({ "verificationCode": verification["verificationCode"] })
            ),
            ""
        );
        id
    }

    /// An account's changes are examined in order, so verifications show that no earlier one has caused a push.
    #[track_caller]
    fn assert_quiet(&self, client: &mut Jmap) {
        for _ in 0..2 {
            let id = create(client, &self.new_subscription("marker"))["id"].take();
            self.next("marker");
            client.ok("PushSubscription/set", json!({ "destroy": [id] }));
        }
    }
}

fn take_push(
    stream: TcpStream,
    tls: &Arc<rustls::ServerConfig>,
    report: &Sender<Push>,
) -> std::io::Result<()> {
    let session = rustls::ServerConnection::new(Arc::clone(tls)).unwrap();
    let mut stream = BufReader::new(rustls::StreamOwned::new(session, stream));
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let head = head.to_lowercase();

    let length = head.lines().find_map(|field| field.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let path = head.split(' ').nth(1).unwrap_or("/")[1..].to_owned();
    let is_change = body.starts_with(br#"{"@type":"StateChange""#);
    let status = if is_change && path == "busy" { 429 } else { path.parse().unwrap_or(201) };
    let hangs = is_change && path == "hang";
    let _ = report.send(Push { path, head, body });
    if hangs {
        stream.read_line(&mut String::new())?;
    }
    stream.get_mut().write_all(
        format!("HTTP/1.1 {status} X\r\nLocation: /moved\r\nRetry-After: 120\r\nContent-Length: 0\r\n\r\n")
            .as_bytes(),
    )
}

/// Returns the new object or its error.
fn create(client: &mut Jmap, new: &Value) -> Value {
    let mut response = client.ok("PushSubscription/set", json!({ "create": { "p": new } }));
    let list = if response["created"].is_null() { "notCreated" } else { "created" };
    response[list]["p"].take()
}

fn count(client: &mut Jmap) -> usize {
    client.ok("PushSubscription/get", json!({}))["list"].as_array().unwrap().len()
}

#[test]
fn a_change_at_either_site_is_pushed_once() {
    let service = PushService::start();
    let pki = pki(&["a", "b"]);
    let addresses = addresses::<2>();
    let mut sites =
        [0, 1].map(|own| service.prepare(prepared_site(pki.path(), own, &addresses, ("", "")), LOOPBACK));
    start_sites(sites.each_mut().map(|site| &mut site.node));
    let mut clients = sites.each_ref().map(Server::ada);
    service.subscribe(&mut clients[0], "phone");
    eventually("the subscription at b", || {
        clients[1].ok("PushSubscription/get", json!({}))["list"][0]["verificationCode"]
            .is_string()
            .then_some(())
    });

    for (number, site) in sites.iter().enumerate() {
        site.node.deliver_to(ADA, &format!("at-{number}"));
        let push = service.next("phone");
        assert!(push["changed"][&clients[0].account]["EmailDelivery"].is_string(), "{push}");
        for client in &mut clients {
            eventually("the message", || (client.query(json!({})).len() > number).then_some(()));
            service.assert_quiet(client);
        }
    }
}

#[test]
fn the_clients_site_pushes_what_it_gets_after_a_cut_and_the_other_site_ends_no_subscription() {
    let service = PushService::start();
    let pki = pki(&["a", "b"]);
    let addresses = addresses::<2>();
    let [mut a, mut b] =
        [0, 1].map(|own| service.prepare(prepared_site(pki.path(), own, &addresses, ("", "")), LOOPBACK));
    // The same password in another form.
    b.node.set_users(format!("{ADA}:{{PLAIN.b64}}c2VjcmV0::::::\n"));
    start_sites([&mut a.node, &mut b.node]);
    service.subscribe(&mut a.ada(), "phone");
    a.node.deliver_to(ADA, "at-a");
    service.next("phone");
    eventually("b has the message", || (b.node.inbox_count(ADA) == 1).then_some(()));

    a.node.stop();
    b.node.wait_for_peers(false);
    b.node.deliver_to(ADA, "at-b");
    eventually("b stays silent", || {
        (b.node.metric("roost_jmap_pushes_total", "result=withheld") > 0.).then_some(())
    });

    a.node.start_again();
    service.next("phone");
    assert_eq!([a.ada().query(json!({})).len(), count(&mut a.ada())], [2, 1]);
}

#[test]
fn securing_an_account_removes_its_subscriptions() {
    let service = PushService::start();
    let server = service.start_node(LOOPBACK);
    service.subscribe(&mut server.ada(), "intruder");

    assert_eq!(server.node.roost(&["account", "secure", ADA, "--json"]).json()["push_subscriptions"], 1);
    assert_eq!(count(&mut server.ada()), 0);
}

#[test]
fn a_push_service_that_hangs_or_asks_for_a_pause_delays_only_its_own_subscription() {
    let service = PushService::start();
    let server = service.start_node(LOOPBACK);
    for path in ["hang", "busy", "phone"] {
        service.subscribe(&mut server.ada(), path);
    }

    let mut others = Vec::new();
    for number in 0..3 {
        server.node.deliver_to(ADA, &format!("m{number}"));
        let paths = std::iter::repeat_with(|| service.pushes.recv_timeout(TIMEOUT).unwrap().path);
        others.extend(paths.take_while(|path| path != "phone"));
    }

    let count = |wanted: &str| others.iter().filter(|path| *path == wanted).count();
    assert!(count("busy") == 1 && (1..3).contains(&count("hang")), "{others:?}");
    assert!(server.node.log().contains("pause_s=120"));
}

#[test]
fn a_user_whom_a_hook_or_a_program_refuses_gets_no_push_until_that_ends() {
    let service = PushService::start();
    let node = Node::prepare();
    let open = [("hooks.lua", "function on_login() end"), ("bin/after", "#!/bin/sh\nexec \"$@\"\n")];
    open.iter().for_each(|(name, text)| node.write(name, text));
    let sections = format!(
        "{LOOPBACK}\n[lua]\nscript = 'hooks.lua'\n[[auth.post_login]]\ncommand = [{:?}]",
        node.path("bin/after")
    );
    let mut server = service.prepare(node.with_edit("[auth]\n", "[auth]\nfailure_delay = '0s'\n"), &sections);
    server.node.start_again();
    service.subscribe(&mut server.ada(), "phone");

    let is_open = || crate::user_databases::login(&server.node, ADA, "secret") == "OK";
    let withheld = || server.node.metric("roost_jmap_pushes_total", "result=withheld");
    for ((name, opening), closing) in
        open.into_iter().zip(["function on_login() return false end", "#!/bin/sh\n"])
    {
        server.node.write(name, closing);
        eventually("the lock", || (!is_open()).then_some(()));
        let before = withheld();
        server.node.deliver_to(ADA, &format!("closed-{}", closing.len()));
        eventually("no push", || (withheld() > before).then_some(()));
        assert!(service.pushes.try_recv().is_err());

        server.node.write(name, opening);
        eventually("its end", || is_open().then_some(()));
        server.node.deliver_to(ADA, &format!("open-{}", closing.len()));
        service.next("phone");
    }
}

#[test]
fn a_subscription_ends_with_its_credentials_and_does_not_return_with_a_restore() {
    let service = PushService::start();
    let mut server = service.start_node(&format!("{LOOPBACK}\n{TO_DIRECTORY}"));
    let login = |server: &Server, password: &str| {
        eventually("a login", || Jmap::login(server.address, ADA, password, TIMEOUT).ok())
    };
    let add = |label| text(&server.node.roost(&["password", "add", ADA, label, "--json"]).json()["password"]);
    let [phone, tablet] = ["phone", "tablet"].map(add);
    service.subscribe(&mut login(&server, &phone), "phone");
    service.subscribe(&mut login(&server, &tablet), "tablet");
    service.subscribe(&mut server.ada(), "laptop");
    assert_eq!(count(&mut server.ada()), 1);
    back_up(&server.node);

    server.node.roost(&["password", "revoke", ADA, "phone"]).ok();
    server.node.set_users(format!("{ADA}:{{PLAIN}}changed::::::\n{GRACE}:{{PLAIN}}hopper::::::\n"));
    let mut ada = login(&server, "changed");
    server.node.deliver_to(ADA, "first");
    service.next("tablet");
    service.assert_quiet(&mut ada);

    server.node.set_users(format!("{ADA}:{{PLAIN}}secret::::::\n"));
    lose_site(&mut server.node);
    server.node.roost(&["restore", "-A"]).ok();
    let mut ada = server.ada();
    server.node.deliver_to(ADA, "second");
    service.assert_quiet(&mut ada);
    assert_eq!([count(&mut ada), count(&mut login(&server, &tablet))], [0, 0]);
}

#[test]
fn a_locked_user_gets_no_push() {
    let service = PushService::start();
    let server = service.start_node(LOOPBACK);
    service.subscribe(&mut server.ada(), "phone");

    server.node.set_users(format!("{ADA}:{{PLAIN}}secret::::::nologin\n"));
    eventually("the lock", || {
        (crate::user_databases::login(&server.node, ADA, "secret") != "OK").then_some(())
    });
    server.node.deliver_to(ADA, "first");
    eventually("the end", || server.node.log().contains("a push subscription has ended").then_some(()));
    assert!(service.pushes.try_recv().is_err());
}

#[test]
fn a_url_gets_only_a_signed_and_encrypted_code_until_that_comes_back() {
    let service = PushService::start();
    let server = service.start_node(LOOPBACK);
    let mut ada = server.ada();
    let mut new = service.new_subscription("phone");
    new["keys"] = json!({
        "p256dh": "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4",
        "auth": "BTBZMqHH6r4Tts7J_aSIgg",
    });
    new["@type"] = "PushSubscription".into();
    new["expires"] = "2999-01-01T00:00:00Z".into();
    let created = create(&mut ada, &new);
    assert!(text(&created["expires"]).as_str() < "2999");

    let push = service.pushes.recv_timeout(TIMEOUT).unwrap();
    let key =
        text(&ada.session["capabilities"]["urn:ietf:params:jmap:webpush-vapid"]["applicationServerKey"]);
    for part in ["content-encoding: aes128gcm", "ttl: ", "authorization: vapid t=", &key.to_lowercase()] {
        assert!(push.head.contains(part), "{}", push.head);
    }
    assert!(!String::from_utf8_lossy(&push.body).contains("PushVerification"));

    assert_eq!(
        ada.update("PushSubscription", &text(&created["id"]), json!({ "verificationCode": "guess" })),
        "invalidProperties"
    );
    assert_eq!(ada.error("PushSubscription/get", json!({ "properties": ["url"] })), "forbidden");
    server.node.deliver_to(ADA, "first");
    service.assert_quiet(&mut ada);

    create(&mut ada, &service.new_subscription("410"));
    service.next("410");
    eventually("a URL that is gone ends its subscription", || (count(&mut ada) == 1).then_some(()));
    create(&mut ada, &service.new_subscription("307"));
    service.next("307");
    service.assert_quiet(&mut ada);
}

#[test]
fn push_is_off_by_default_and_reaches_no_private_address_unless_that_is_allowed() {
    let service = PushService::start();
    assert_eq!(create(&mut Server::start().ada(), &service.new_subscription("x"))["type"], "forbidden");

    let server = service.start_node("");
    let mut ada = server.ada();
    let port = service.address.port();
    let at = |url: String| json!({ "deviceClientId": "phone", "url": url });
    for url in [format!("https://127.0.0.1:{port}/"), format!("http://localhost:{port}/")] {
        assert_eq!(create(&mut ada, &at(url))["properties"], json!(["url"]));
    }

    create(&mut ada, &at(format!("https://localhost:{port}/")));
    eventually("the refusal", || server.node.log().contains("the address is not public").then_some(()));
    assert!(service.pushes.try_recv().is_err());
}
