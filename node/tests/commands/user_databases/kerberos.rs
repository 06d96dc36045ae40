//! GSSAPI with MIT's KDC: curl logs in, directly and through Postfix's protocol, and the node binds to slapd.

use std::net::SocketAddr;
use std::process::Command;

use super::*;
use crate::fixtures::edge::Edge;
use crate::fixtures::node::{ChildGuard, has_root};
use crate::fixtures::nodes::Nodes;
use crate::fixtures::old_server::has_tool;

const SET_UP: &str = "kdb5_util create -s -P master
    for name in ada grace ada/admin stranger roost imap/localhost pop/localhost smtp/localhost ldap/localhost; do
        kadmin.local addprinc -randkey $name
    done
    for name in ada grace ada/admin stranger; do kadmin.local ktadd -k clients.keytab $name; done
    kadmin.local ktadd -k ldap.keytab ldap/localhost
    kadmin.local ktadd -k node.keytab roost
    kadmin.local ktadd -k mail.keytab imap/localhost pop/localhost smtp/localhost
    chmod 644 ldap.keytab node.keytab";

/// The realm `EXAMPLE.ORG`, with its files beside those of a node.
struct Realm {
    node: Node,
    _kdc: ChildGuard,
}

impl Realm {
    fn start(node: Node) -> Option<Self> {
        if !has_root()
            || !["/usr/sbin/krb5kdc", "/usr/sbin/kadmin.local", "/usr/bin/curl"].into_iter().all(has_tool)
        {
            return None;
        }
        let kdc = testkit::reserve_port();
        node.write(
            "krb5.conf",
            &format!(
                "[libdefaults]\ndefault_realm = EXAMPLE.ORG\nudp_preference_limit = 1\ndns_lookup_kdc = false\n\
                 dns_canonicalize_hostname = false\nrdns = false\nqualify_shortname = \"\"\n\
                 [kdcdefaults]\nkdc_listen = \"\"\nkdc_tcp_listen = {kdc}\n[realms]\nEXAMPLE.ORG = {{\nkdc = {kdc}\n\
                 database_name = @DIR@/principals\nkey_stash_file = @DIR@/stash\n}}\n"
            ),
        );
        CliOutput::from(shell(&node, SET_UP).output().unwrap()).ok();

        let process = ChildGuard(shell(&node, "exec krb5kdc -n").spawn().unwrap());
        eventually("the KDC", || std::net::TcpStream::connect(kdc).ok());
        Some(Self { node, _kdc: process })
    }

    fn start_node(&mut self) {
        let config = self.node.path("krb5.conf").display().to_string();
        self.node.start_again_with_env(&[("KRB5_CONFIG", &config)]);
    }

    fn curl(&self, principal: &str, arguments: &str) -> CliOutput {
        let script = format!(
            "kinit -kt clients.keytab {principal}; curl -sSv --noproxy '*' -u {principal}@EXAMPLE.ORG: --login-options AUTH=GSSAPI {arguments}"
        );
        shell(&self.node, &script).output().unwrap().into()
    }
}

fn shell(node: &Node, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(node.path("")).env("PATH", "/usr/sbin:/usr/bin");
    command.env("KRB5_CONFIG", node.path("krb5.conf")).env("KRB5_KDC_PROFILE", node.path("krb5.conf"));
    command.env("KRB5CCNAME", node.path("tickets"));
    command
}

fn url(scheme: &str, address: SocketAddr) -> String {
    format!("{scheme}://localhost:{}/", address.port())
}

fn serving_tickets(node: Node) -> Option<Realm> {
    let keys = "[auth]\nmechanisms = [\"PLAIN\", \"GSSAPI\"]\nfailure_delay = \"0s\"\n[auth.gssapi]\nkeytab = \"mail.keytab\"\n";
    Realm::start(node.with_edit("[auth]\n", keys))
}

#[test]
fn a_ticket_opens_only_its_owners_account() {
    let [imap, pop3] = crate::fixtures::pair::addresses();
    let node = Node::prepare()
        .with_edit("unix:run/imap", &imap.to_string())
        .with_edit("unix:run/pop3", &pop3.to_string());
    let Some(mut realm) = serving_tickets(node) else { return };
    realm.node.set_users(format!("{ADA}:*::::::\ngrace@example.org:{{PLAIN}}hopper::::::nologin\n"));
    realm.start_node();
    realm.node.save(ADA, "INBOX", "Subject: for ada\r\n\r\n");

    let first = format!("'{}INBOX;UID=1'", url("imap", imap));
    assert!(realm.curl("ada", &first).ok().contains("for ada"));
    assert!(realm.curl("ada", &format!("{}1", url("pop3", pop3))).ok().contains("for ada"));

    let as_ada = format!("--sasl-authzid {ADA} {first}");
    for (principal, arguments) in
        [("grace", &first), ("stranger", &first), ("ada/admin", &first), ("stranger", &as_ada)]
    {
        assert!(realm.curl(principal, arguments).fails(67).contains("AUTHENTICATE GSSAPI"), "{principal}");
    }

    let for_other_service = "kadmin.local ktadd -k mail.keytab -norandkey stranger";
    CliOutput::from(shell(&realm.node, for_other_service).output().unwrap()).ok();
    realm.curl("ada", &first).ok();

    CliOutput::from(
        shell(&realm.node, "rm mail.keytab; kadmin.local ktadd -k mail.keytab imap/localhost")
            .output()
            .unwrap(),
    )
    .ok();
    run(&["config", "reload", "--config", realm.node.path("roost.toml").to_str().unwrap()], b"").ok();
    realm.curl("ada", &first).ok();
}

#[test]
fn a_ticket_passes_through_an_edge() {
    let Some(realm) = Realm::start(Node::prepare()) else { return };
    let mut nodes = Nodes::prepare(1, 1, 0);
    std::fs::write(nodes.path("users"), format!("{ADA}:*::::::\n")).unwrap();
    let mechanisms = "[auth]\nmechanisms = ['PLAIN', 'GSSAPI']\n";
    nodes.edit(
        1,
        "[auth]\n",
        &format!("{mechanisms}[auth.gssapi]\nkeytab = {:?}\n", realm.node.path("mail.keytab")),
    );
    nodes.set_environment(1, vec![("KRB5_CONFIG", realm.node.path("krb5.conf").display().to_string())]);
    nodes.start_all();
    nodes.save(1, ADA, "Subject: for ada\r\n\r\n");

    let edge = Edge::start(&nodes);
    assert!(realm.curl("ada", &format!("'{}INBOX;UID=1'", url("imap", edge.imap))).ok().contains("for ada"));
}

#[test]
fn a_token_that_is_no_ticket_is_refused() {
    let Some(mut realm) = serving_tickets(Node::prepare()) else { return };
    realm.start_node();
    for token in ["=", "YQ==", &"YWJj".repeat(8000)] {
        assert_eq!(imap_result(&realm.node, &format!("AUTHENTICATE GSSAPI {token}\r\n")), REFUSED);
    }
    assert_eq!(login(&realm.node, ADA, "secret"), "OK");
}

#[test]
fn an_mta_passes_a_ticket_on() {
    let Some(mut realm) = serving_tickets(Node::prepare().with_listen("sasl = [\"unix:run/sasl\"]")) else {
        return;
    };
    realm.start_node();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let arguments = format!("-X NOOP {}", url("smtp", listener.local_addr().unwrap()));

    std::thread::scope(|scope| {
        scope.spawn(|| realm.curl("ada", &arguments));
        let mut client = testkit::LineClient::new(listener.accept().unwrap().0);
        client.request("220 mx", "\r\n");
        let command = client.request("250-mx\r\n250 AUTH GSSAPI", "\r\n");

        let mut node = realm.node.connect("sasl");
        assert!(node.read_until("DONE\n").contains("MECH\tGSSAPI"));
        assert_eq!(command, "AUTH GSSAPI\r\n");
        node.send(b"VERSION\t1\t1\nCPID\t1\nAUTH\t1\tGSSAPI\tservice=smtp\n");

        let mut reply = node.read_until("\n");
        while let Some(challenge) = reply.strip_prefix("CONT\t1\t") {
            let response = client.request(&format!("334 {}", challenge.trim()), "\r\n");
            node.send(format!("CONT\t1\t{}\n", response.trim()).as_bytes());
            reply = node.read_until("\n");
        }
        assert_eq!(reply.trim(), format!("OK\t1\tuser={ADA}"));
    });
}

#[test]
fn the_node_binds_to_ldap_with_its_keytab() {
    let entries: String =
        (0..300).map(|number| ldap::person(&format!("u{number}"), "userPassword: secret\n")).collect();
    let Some(mut realm) = Realm::start(Node::prepare()) else { return };
    let Some(mut server) =
        DatabaseProcess::slapd(&(ldap::person("ada", "userPassword: secret\n") + &entries))
    else {
        return;
    };

    let path = |name| realm.node.path(name).display().to_string();
    let environment = format!(
        "export KRB5_CONFIG={} KRB5_KTNAME={} KRB5RCACHEDIR=.",
        path("krb5.conf"),
        path("ldap.keytab")
    );
    let rules = "sasl-host localhost\nsasl-secprops minssf=56\nauthz-regexp ^uid=roost, cn=roost,o=mail\n";
    server.stop();
    server.run("echo \"$1\" > environment", &environment);
    server.run("printf '%s\\n' \"$1\" | cat - slapd.conf > new && mv -f new slapd.conf", rules);
    server.start();

    let settings = format!(
        "hosts = localhost:{}\nsasl_bind = yes\nsasl_mech = GSSAPI\nsasl_keytab = {}\nbase = o=mail\n\
         pass_filter = (mail=%u)\npass_attrs = userPassword=password\nuser_filter = (mail=%u)\n\
         iterate_filter = (mail=*)\niterate_attrs = mail=user\ndefault_pass_scheme = PLAIN\n",
        server.port,
        path("node.keytab")
    );
    realm.node.write("db.conf.ext", &settings);
    realm.node.edit_config("\"passwd-file\"\npath = \"users\"", "\"ldap\"\ndovecot_file = \"db.conf.ext\"");
    realm.node.edit_config("[auth]\n", "[auth]\nfailure_delay = \"0s\"\n");
    realm.start_node();

    let node = &realm.node;
    assert_eq!(["secret", "wrong"].map(|password| login(node, ADA, password)), ["OK", REFUSED]);
    assert!(node.roost(&["quota", "get", "-u", "u299*"]).ok().contains("u299@example.org"));
    survives_an_outage(node, &mut server);
}
