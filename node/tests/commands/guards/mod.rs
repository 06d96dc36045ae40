//! Holds every rule about logins against every way in. A new listener fails here until it is in one of the two lists.

mod through_another_node;

use std::any::Any;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use testkit::client::jmap::Jmap;

use crate::fixtures::node::{ADA, GRACE, Node, SocketClient, TIMEOUT, eventually};
use crate::fixtures::pair::addresses;
use crate::mta::Mta;
use crate::sending::{Smtp, submit};

/// The listeners at which no user logs in.
const WITHOUT_LOGIN: [&str; 4] = ["lmtp", "quota_policy", "admin_http", "peer"];

/// A session, for as long as it is held.
type Admitted = Option<Box<dyn Any>>;

type Lock = fn(&Site);

struct Way {
    /// Its key in `[listen]`. The same with a final "s" has implicit TLS.
    listener: &'static str,
    /// Its name for app passwords.
    service: &'static str,
    /// Its name for Lua and in the log.
    protocol: &'static str,
    log_in: fn(&Doors, &str) -> Admitted,
}

const WAYS: [Way; 6] = [
    Way {
        listener: "imap",
        service: "imap",
        protocol: "imap",
        log_in: |doors, password| {
            doors.converse("imap", &format!("a AUTHENTICATE PLAIN {}", plain(password)), |client| {
                client.read_reply("a ").contains("a OK")
            })
        },
    },
    Way {
        listener: "pop3",
        service: "pop3",
        protocol: "pop3",
        log_in: |doors, password| {
            doors.converse("pop3", &format!("AUTH PLAIN {}", plain(password)), |client| {
                [(); 2].map(|()| client.read_until("\r\n"))[1].starts_with("+OK")
            })
        },
    },
    Way {
        listener: "managesieve",
        service: "sieve",
        protocol: "managesieve",
        log_in: |doors, password| {
            doors.converse(
                "managesieve",
                &format!("AUTHENTICATE \"PLAIN\" \"{}\"", plain(password)),
                |client| {
                    client.read_reply("OK");
                    client.read_until("\r\n").starts_with("OK")
                },
            )
        },
    },
    Way {
        listener: "jmap",
        service: "jmap",
        protocol: "jmap",
        log_in: |doors, password| Some(Box::new(Jmap::login(doors.jmap, ADA, password, TIMEOUT).ok()?)),
    },
    Way {
        listener: "submission",
        service: "smtp",
        protocol: "smtp",
        log_in: |doors, password| {
            let mut smtp = Smtp::connect(doors.submission);
            (smtp.authenticate(ADA, password) == 235).then(|| Box::new(smtp) as _)
        },
    },
    Way {
        listener: "sasl",
        service: "smtp",
        protocol: "smtp",
        log_in: |doors, password| {
            let request = format!(
                "VERSION\t1\t2\nCPID\t1\nAUTH\t1\tPLAIN\tservice=smtp\tsecured\tresp={}",
                plain(password)
            );
            doors.converse("sasl", &request, |client| {
                client.read_reply("DONE");
                client.read_until("\n").starts_with("OK")
            })
        },
    },
];

fn plain(password: &str) -> String {
    STANDARD.encode(format!("\0{ADA}\0{password}"))
}

/// The listeners of one node.
struct Doors {
    /// The directory of the UNIX sockets.
    sockets: PathBuf,
    jmap: SocketAddr,
    submission: SocketAddr,
}

impl Doors {
    fn converse(&self, socket: &str, login: &str, is_accepted: fn(&mut SocketClient) -> bool) -> Admitted {
        let stream = UnixStream::connect(self.sockets.join(socket)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut client = SocketClient::new(stream);
        client.send_line(login);
        is_accepted(&mut client).then(|| Box::new(client) as _)
    }
}

struct Site {
    node: Node,
    doors: Doors,
    mta: Mta,
}

impl Site {
    fn start() -> Self {
        let mta = Mta::start();
        let [jmap, submission] = addresses();
        let node = Node::prepare()
            .with_listen(&format!("jmap = '{jmap}'\nsubmission = '{submission}'\nsasl = 'unix:run/sasl'"))
            .with_edit("[auth]\n", "[auth]\nfailure_delay = '0s'\n[[auth.passdb]]\ndriver = 'passwd-file'\npath = 'denied'\ndeny = true\n")
            .with_sections(&format!(
                "[relay]\nto = ['{}']\n[lua]\nscript = 'hooks.lua'\n[limits]\nconnections_per_user = 1\n",
                mta.address
            ));
        node.write("denied", "nobody@example.org:\n");
        node.write("hooks.lua", "function on_login() end");
        let doors = Doors { sockets: node.path("run"), jmap, submission };
        Self { node: node.started(), doors, mta }
    }

    fn set_fields(&self, fields: &str) {
        self.node.set_users(format!("{ADA}:{{PLAIN}}secret::::::{fields}\n{GRACE}:{{PLAIN}}hopper::::::\n"));
    }

    fn bar(&self, protocol: &str) {
        self.node.write(
            "hooks.lua",
            &format!("function on_login(login) return login.service ~= '{protocol}' end"),
        );
    }

    fn add_password(&self, label: &str, services: &str) -> String {
        let added =
            self.node.roost(&["password", "add", ADA, label, "--services", services, "--json"]).json();
        added["password"].as_str().unwrap().to_owned()
    }

    /// Ends Ada's sessions and remembered logins.
    fn kick(&self) {
        self.node.roost(&["kick", ADA]);
        eventually("the sessions end", || (!self.node.roost(&["who"]).ok().contains(ADA)).then_some(()));
    }

    /// The listeners that accept the password.
    fn admitting(&self, password: &str) -> Vec<&'static str> {
        let admits = |way: &&Way| {
            self.kick();
            (way.log_in)(&self.doors, password).is_some()
        };
        WAYS.iter().filter(admits).map(|way| way.listener).collect()
    }
}

fn listeners(filter: impl Fn(&Way) -> bool) -> Vec<&'static str> {
    WAYS.iter().filter(|way| filter(way)).map(|way| way.listener).collect()
}

#[test]
fn every_listener_is_a_known_way_in_or_has_no_login() {
    let known = [listeners(|_| true), WITHOUT_LOGIN.to_vec()].concat();
    for key in config::key_names() {
        let Some(name) = key.strip_prefix("listen.") else { continue };
        assert!(known.contains(&name) || known.contains(&name.trim_end_matches('s')), "{key}");
    }
}

#[test]
fn every_lock_closes_every_way_in_for_the_main_password_and_for_app_passwords() {
    let site = Site::start();
    let passwords = ["secret".to_owned(), site.add_password("all", "imap,pop3,sieve,smtp,jmap")];
    let locks: [(&str, Lock); 4] = [
        ("nologin", |site| site.set_fields("nologin")),
        ("allow_nets", |site| site.set_fields("allow_nets=192.0.2.0/24")),
        ("deny", |site| site.node.write("denied", &format!("{ADA}:\n"))),
        ("on_login", |site| site.node.write("hooks.lua", "function on_login() return false end")),
    ];

    for (name, lock) in locks {
        eventually("all ways are open", || {
            passwords.iter().all(|password| site.admitting(password).len() == WAYS.len()).then_some(())
        });
        lock(&site);
        eventually(name, || {
            passwords.iter().all(|password| site.admitting(password).is_empty()).then_some(())
        });

        site.set_fields("");
        site.node.write("denied", "nobody@example.org:\n");
        site.bar("nothing");
    }
}

#[test]
fn a_rule_for_one_service_closes_exactly_its_ways_in() {
    let site = Site::start();
    for Way { service, listener, .. } in &WAYS {
        let password = site.add_password(listener, service);
        assert_eq!(site.admitting(&password), listeners(|way| way.service == *service));
        site.node.roost(&["password", "revoke", ADA, listener]).ok();
        assert_eq!(site.admitting(&password), [""; 0]);
    }

    for Way { protocol, .. } in &WAYS {
        site.bar(protocol);
        eventually(protocol, || {
            (site.admitting("secret") == listeners(|way| way.protocol != *protocol)).then_some(())
        });
    }
}

#[test]
fn every_way_in_logs_a_wrong_password_for_fail2ban() {
    let site = Site::start();
    assert_eq!(site.admitting("wrong"), [""; 0]);
    assert_eq!(site.node.log().matches("login failed").count(), WAYS.len());

    let filter = include_str!("../../../../packaging/fail2ban-filter.conf");
    let matched = filter.split("service=\"(?:").nth(1).unwrap().split(')').next().unwrap();
    for Way { protocol, .. } in &WAYS {
        assert!(
            site.node
                .log()
                .contains(&format!("login failed user=\"{ADA}\" service=\"{protocol}\" remote=127.0.0.1"))
        );
        assert!(matched.split('|').any(|name| name == *protocol), "{protocol}");
    }
}

#[test]
fn every_session_counts_for_its_own_protocol_and_ends_with_its_app_password() {
    let site = Site::start();
    let password = site.add_password("phone", "imap,pop3,sieve,smtp,jmap");
    // The sessions of `listen.sasl` are the MTA's.
    let ways = || WAYS.iter().filter(|way| way.listener != "sasl");

    let _held: Vec<_> = ways().map(|way| (way.log_in)(&site.doors, &password).expect(way.listener)).collect();
    assert_eq!(site.node.roost(&["who"]).ok().matches(ADA).count(), ways().count());
    ways().for_each(|way| assert!((way.log_in)(&site.doors, "secret").is_none(), "{}", way.listener));

    site.node.roost(&["password", "revoke", ADA, "phone"]).ok();
    eventually("the sessions end", || (!site.node.roost(&["who"]).ok().contains(ADA)).then_some(()));
}

#[test]
fn jmap_does_no_work_of_a_service_from_which_the_user_is_barred() {
    let site = Site::start();
    for password in ["secret".to_owned(), site.add_password("phone", "jmap")] {
        site.kick();
        let mut ada = Jmap::login(site.doors.jmap, ADA, &password, TIMEOUT).unwrap();
        let mut try_both = || {
            let sent = submit(&mut ada, &format!("From: {ADA}\r\nTo: a@x\r\n\r\n"));
            [sent["type"] != "forbiddenToSend", ada.call("SieveScript/get", json!({})).is_ok()]
        };

        site.bar("smtp");
        assert_eq!(try_both(), [false, true]);
        site.bar("managesieve");
        assert_eq!(try_both(), [true, false]);
    }
    assert_eq!(site.mta.sent().len(), 2);
}

#[test]
fn jmap_does_no_work_of_a_service_whose_program_refuses_the_user() {
    let mut site = Site::start();
    let program = site.node.path("bin/after");
    site.node.write("bin/after", "#!/bin/sh\n");
    site.node.restart_adding(&format!(
        "[[auth.post_login]]\ncommand = [{program:?}]\nservices = ['sieve', 'submission']\n"
    ));

    let mut ada = Jmap::login(site.doors.jmap, ADA, "secret", TIMEOUT).unwrap();
    for (end, is_allowed) in
        [("exit 1", false), ("exec \"$1\"", true), ("env; exit 0", false), ("exec $*", true)]
    {
        site.node.write("bin/after", &format!("#!/bin/sh\n{end}\n"));
        let sent = submit(&mut ada, &format!("From: {ADA}\r\nTo: a@x\r\n\r\n"));
        let works = [sent["undoStatus"] == "final", ada.call("SieveScript/get", json!({})).is_ok()];
        assert_eq!(works, [is_allowed; 2], "{end}");
    }
}

#[test]
fn the_admin_listener_logs_each_refusal_and_takes_no_forwarded_request_for_local() {
    let node = Node::prepare()
        .with_listen("admin_http = '127.0.0.1:0'")
        .with_sections("[api]\ntokens = [{ name = 'panel', token = 'read-token', scope = 'read' }]")
        .started();
    let address = testkit::roost::admin_http(&node.log()).unwrap();
    let status = |method, path, fields| {
        Jmap::connect(address, None, TIMEOUT).unwrap().http(method, path, fields, b"").unwrap().status
    };

    assert_eq!(
        ["", "X-Forwarded-For: 192.0.2.1\r\n"].map(|fields| status("GET", "/metrics", fields)),
        [200, 401]
    );
    assert_eq!(status("GET", "/api/v1/top", "Authorization: Bearer guess\r\n"), 401);
    assert_eq!(status("POST", "/api/v1/top", "Authorization: Bearer read-token\r\n"), 403);

    let log = node.log();
    let refusals = log
        .lines()
        .filter(|line| line.contains("HTTP request refused") && line.ends_with("remote=127.0.0.1"));
    assert!(refusals.count() == 2 && !log.contains("guess"), "{log}");
}
