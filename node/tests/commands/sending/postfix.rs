//! The settings of `docs/features/sending.md`, with Debian's Postfix, msmtp and swaks.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};

use rand::seq::IndexedRandom as _;
use serde_json::json;
use testkit::client::jmap::Jmap;

use super::{Sender, Smtp, submit};
use crate::delivery::mail_servers::Postfix;
use crate::fixtures::node::{ADA, CliOutput, GRACE, TIMEOUT, eventually};
use crate::fixtures::old_server::has_tool;

const GUIDE: &str = include_str!("../../../../docs/features/sending.md");

/// Allows everything, and reports the user and the address of each request.
fn policy_service() -> (SocketAddr, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (report, reports) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let report = report.clone();
            std::thread::spawn(move || {
                let mut facts = Vec::new();
                for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                    if line.is_empty() {
                        facts.sort();
                        let _ = report.send(std::mem::take(&mut facts).join(" "));
                        (&stream).write_all(b"action=DUNNO\n\n").unwrap();
                    } else if let Some(("client_address" | "sasl_username", value)) = line.split_once('=') {
                        facts.push(value.to_owned());
                    }
                }
            });
        }
    });
    (address, reports)
}

#[test]
fn postfix_learns_the_user_and_the_address_of_each_client() {
    if !Postfix::can_start() || !["/usr/bin/msmtp", "/usr/bin/swaks"].into_iter().all(has_tool) {
        return testkit::skip("Postfix, msmtp, swaks, or root to start Postfix, is missing");
    }
    let smtp = testkit::reserve_port();
    let mut sender = Sender::prepare(&format!(
        "to = ['{smtp}']\ntls = 'starttls'\nca = 'mta.pem'\nuser = '{GRACE}'\npassword = 'file:password'\n\
         xclient = true\n[jmap]\nsenders = 'relay'"
    ));
    let node = &mut sender.node;
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    node.write("mta.pem", &certified.cert.pem());
    node.write("mta.key", &certified.signing_key.serialize_pem());
    node.write("password", "hopper\n");
    node.edit_config("[auth]\n", "[auth]\ntrusted_networks = ['127.0.0.1']\n");
    node.start_again();

    let (policy, reports) = policy_service();
    let documented = GUIDE.split("# /etc/postfix/main.cf\n").nth(1).unwrap().split("```").next().unwrap();
    let settings = format!(
        "{}smtpd_recipient_restrictions = check_policy_service inet:{policy}\nmessage_size_limit = 100000\n\
         smtpd_tls_security_level = encrypt\nsmtpd_tls_chain_files = {} {}\n\
         smtpd_sender_login_maps = inline:{{ {{{ADA} = {ADA} {GRACE}}}, sales@example.org={ADA}, {GRACE}={GRACE} }}\n",
        documented.replace("10.0.0.0/24", "127.0.0.1"),
        node.path("mta.key").display(),
        node.path("mta.pem").display(),
    );
    let _postfix = Postfix::start(node, smtp, &settings);
    let seen = || reports.recv_timeout(TIMEOUT).unwrap();

    let mut ada = Jmap::login(sender.jmap, ADA, "secret", TIMEOUT).unwrap();
    ada.add_fields("X-Forwarded-For: 192.0.2.9\r\n");
    let from = |author: &str| format!("From: {author}\r\nTo: {GRACE}\r\nSubject: JMAP\r\n\r\n");
    assert_eq!(submit(&mut ada, &from("sales@example.org"))["undoStatus"], "final");
    assert_eq!(seen(), format!("192.0.2.9 {ADA}"));
    assert_eq!(submit(&mut ada, &from(GRACE))["type"], "forbiddenToSend");
    let refusal = submit(&mut ada, &(from(ADA) + &"a line\r\n".repeat(20_000)));
    assert_eq!([&refusal["type"], &refusal["maxSize"]], [&json!("tooLarge"), &json!(100_000)]);

    let [starttls, implicit] = [sender.submission.port(), sender.submissions.port()];
    for (address, script) in [
        (
            "127.0.0.8",
            format!(
                "printf 'Subject: msmtp\\n\\nx\\n' | msmtp --host=127.0.0.1 --port={implicit} --source-ip=127.0.0.8 --tls \
             --tls-starttls=off --tls-certcheck=off --auth=on --user={ADA} --passwordeval='echo secret' --from={ADA} {GRACE}"
            ),
        ),
        (
            "127.0.0.9",
            format!(
                "swaks --server 127.0.0.1:{starttls} --local-interface 127.0.0.9 --pipeline --auth PLAIN --auth-user {ADA} \
             --auth-password secret --from {ADA} --to {GRACE} --h-Subject swaks"
            ),
        ),
    ] {
        CliOutput::from(Command::new("sh").args(["-c", &script]).output().unwrap()).ok();
        assert_eq!(seen(), format!("{address} {ADA}"));
    }

    // Sieve's mail has only the node's own login, which the manual lets use any sender.
    sender.node.roost_with(&["sieve", "put", ADA, "on"], format!("redirect \"{GRACE}\";").as_bytes()).ok();
    sender.node.roost(&["sieve", "activate", ADA, "on"]).ok();
    assert_eq!(sender.smtp().send_to(ADA, "Subject: Sieve\r\n"), 250);
    eventually("Postfix delivers", || {
        let mut subjects = sender.node.inbox_subjects(GRACE);
        subjects.sort();
        (subjects == ["JMAP", "Sieve", "msmtp", "swaks"]).then_some(())
    });
}

#[test]
fn a_session_is_one_connection_and_a_refused_client_leaves_the_site_well() {
    if !Postfix::can_start() {
        return testkit::skip("Postfix, or root to start it, is missing");
    }
    let address = testkit::reserve_port();
    let mut sender = Sender::prepare(&format!("to = ['{address}']\nxclient = true"));
    sender.node.edit_config("[auth]\n", "[auth]\ntrusted_networks = ['127.0.0.1']\n");
    sender.node.start_again();
    let settings = "smtpd_authorized_xclient_hosts = 127.0.0.1\nsmtpd_delay_reject = no\n\
        smtpd_client_restrictions = check_client_access inline:{ 192.0.2.9=REJECT }\n\
        smtpd_helo_restrictions = check_helo_access inline:{ barred.example=REJECT }\n\
        smtpd_client_connection_rate_limit = 2\nsmtpd_client_event_limit_exceptions = 127.0.0.1\n";
    let _postfix = Postfix::start(&mut sender.node, address, settings);

    // Postfix counts the connections of every client but 127.0.0.1.
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 8], 0)).into()).unwrap();
    socket.connect(&sender.submission.into()).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut smtp = Smtp(testkit::LineClient::new(socket.into()));
    smtp.reply();
    assert_eq!(smtp.authenticate(ADA, "secret"), 235);
    for _ in 0..4 {
        assert_eq!(smtp.send_to(ADA, "Subject: one\r\n"), 250);
    }
    let long = format!("RCPT TO:<{}@example.org>", "a".repeat(266));
    let mut direct = Smtp::connect(address);
    for line in [&format!("MAIL FROM:{ADA}"), &long, &format!("RCPT TO:<Grace <{GRACE}>>")] {
        assert_eq!(smtp.say(line), direct.say(line));
    }

    assert_eq!(smtp.code("QUIT"), 221);

    let mut barred = Smtp::connect(sender.submission);
    barred.say("EHLO barred.example");
    assert_eq!([barred.log_in(ADA, "secret"), barred.send("")], [235, 554]);

    let from = |address: &str| {
        let mut client = Jmap::login(sender.jmap, ADA, "secret", TIMEOUT).unwrap();
        client.add_fields(&format!("X-Forwarded-For: {address}\r\n"));
        submit(&mut client, &format!("From: {ADA}\r\nTo: {GRACE}\r\n\r\n"))["description"].to_string()
    };
    assert!(from("192.0.2.9").starts_with("\"554 "));
    let limited = [(); 3].map(|()| from("192.0.2.10"));
    assert!(limited[2].contains("too many connections"), "{limited:?}");
    eventually("the site is well", || (sender.node.roost(&["check"]).code == 0).then_some(()));
    from("192.0.2.9");
    sender.node.roost(&["check"]).ok();
}

/// Lines as a client writes them after DATA, so a leading dot is stuffing. The last one has no line end.
fn generated_body() -> String {
    const TEXTS: [&str; 9] = ["", " ", "a", "a.", "..", "...", "..profile", ".a", "ü"];
    const LINE_ENDS: [&str; 4] = ["\r\n", "\n", "\r\r\n", "\r\r\r\n"];

    let mut random = rand::rng();
    let line = |_| [TEXTS.choose(&mut random), LINE_ENDS.choose(&mut random)].map(|part| *part.unwrap());
    (0..30).flat_map(line).chain(["end"]).collect()
}

#[test]
fn a_message_arrives_as_it_does_through_postfix_alone() {
    if !Postfix::can_start() {
        return testkit::skip("Postfix, or root to start it, is missing");
    }
    let address = testkit::reserve_port();
    let mut sender = Sender::start(&format!("to = ['{address}']"));
    let _postfix = Postfix::start(&mut sender.node, address, "");

    let bodies = [(); 8].map(|()| generated_body());
    let mut clients = [(ADA, Smtp::connect(address)), (GRACE, sender.smtp())];
    for (recipient, client) in &mut clients {
        assert_eq!(client.code("EHLO client.example"), 250);
        for (number, body) in bodies.iter().enumerate() {
            let end = ["\r\n", "\n", "\r\r\n"][number % 3];
            let message = format!("To: {recipient}{end}Subject: {number}{end}{end}{body}");
            assert_eq!(client.send_to(recipient, &message), 250);
        }
    }

    let [direct, submitted] = [ADA, GRACE].map(|user| {
        eventually("Postfix delivers", || {
            let fetch = ["fetch", "--json", user, "hdr.subject body", "mailbox", "INBOX"];
            let mut messages = sender.node.roost(&fetch).json().as_array()?.clone();
            messages.sort_by_key(|message| message["hdr.subject"].to_string());
            (messages.len() == bodies.len()).then_some(messages)
        })
    });
    assert_eq!(submitted, direct, "{bodies:?}");
    assert!(direct.iter().all(|message| message["body"].as_str().unwrap().contains("end")), "{direct:?}");
}

#[test]
fn the_postfix_of_the_compose_file_lets_a_user_send_only_as_herself() {
    if !Postfix::can_start() {
        return testkit::skip("Postfix, or root to start it, is missing");
    }
    let image = include_str!("../../../../packaging/compose/single/postfix/Containerfile");
    let of_port = image.split_whitespace().filter_map(|word| word.strip_prefix("10025/inet/"));
    let maps = image.split('\'').filter(|quoted| quoted.starts_with("smtpd_sender_login_maps"));
    let settings: Vec<&str> = ["smtpd_sasl_type=cyrus", "smtpd_sender_restrictions="]
        .into_iter()
        .chain(of_port)
        .chain(maps)
        .collect();

    let address = testkit::reserve_port();
    let mut sender = Sender::prepare(&format!("to = ['{address}']\nxclient = true"));
    sender.node.start_again();
    let _postfix = Postfix::start(&mut sender.node, address, &(settings.join("\n") + "\n"));

    let mut smtp = Smtp::connect(sender.submission);
    assert_eq!(smtp.authenticate(ADA, "secret"), 235);
    assert_eq!(smtp.send_to(GRACE, "Subject: one\r\n"), 250);
    smtp.say(&format!("MAIL FROM:<{GRACE}>"));
    assert_eq!(smtp.code(&format!("RCPT TO:<{ADA}>")), 553);
}
