//! Every route of the API with every kind of caller.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde_json::json;
use testkit::client::jmap::{Jmap, Response, basic};

use super::{ALAN, PASSWORD, Panel, api, listed, save};
use crate::fixtures::node::{ADA, GRACE, TIMEOUT, eventually};
use crate::joining::machine::Machine;

/// A route, the scopes besides `admin`, whom it is for, and parameters with which a call does no lasting harm.
///
/// `operator`: no caller with a pattern. `all`: each gets its own part. `customers`: whoever reaches the user.
/// `user`: a user needs no scope for herself. `names`: the name as it is written must be inside the pattern too.
const ROUTES: &str = "
    GET    /health                                   read,helpdesk  operator
    GET    /cluster                                  read,helpdesk  operator
    GET    /replication                              read,helpdesk  operator
    GET    /top                                      read,helpdesk  operator
    GET    /holds                                    read           operator
    GET    /backups                                  read           operator
    POST   /nodes/{id}/drain                         -              operator   unknown=1
    POST   /nodes/{id}/undrain                       -              operator   unknown=1
    POST   /nodes/{id}/lead                          -              operator   unknown=1
    POST   /nodes/{id}/add                           -              operator   unknown=1
    POST   /nodes/{id}/remove                        -              operator   unknown=1
    POST   /replication/{site}/pause                 -              operator   unknown=1
    POST   /replication/{site}/resume                -              operator   unknown=1
    POST   /replication/{site}/promote               -              operator   unknown=1
    POST   /replication/{site}/demote                -              operator   unknown=1
    POST   /backups                                  -              operator   unknown=1
    POST   /backups/check                            -              operator   unknown=1
    POST   /backups/prune                            -              operator   unknown=1
    POST   /restore                                  -              operator   unknown=1
    GET    /token                                    read,helpdesk  all
    GET    /accounts                                 read,helpdesk  all
    GET    /users                                    read,helpdesk  all        matching=example
    GET    /sessions                                 read,helpdesk  all
    GET    /usage                                    read,helpdesk  all        by=domain
    GET    /accounts/{user}/loss                     read           operator
    GET    /accounts/{user}/placement                read,helpdesk  operator
    POST   /accounts/{user}/accept-loss              -              operator
    POST   /accounts/{user}/restored                 -              operator
    POST   /accounts/{user}/replicate                -              operator
    POST   /accounts/{user}/hold                     -              operator   reason=test
    POST   /accounts/{user}/hold/release             -              operator
    GET    /accounts/{user}                          read,helpdesk  customers
    GET    /accounts/{user}/activity                 helpdesk       customers
    GET    /accounts/{user}/quota                    read,helpdesk  customers
    POST   /accounts/{user}/quota/recalc             -              customers
    GET    /accounts/{user}/mailboxes                read,helpdesk  customers
    POST   /accounts/{user}/mailboxes                -              customers  name=Made
    POST   /accounts/{user}/mailboxes/{name}/rename  -              customers  new_name=INBOX
    DELETE /accounts/{user}/subscriptions/{name}     -              customers
    POST   /accounts/{user}/subscriptions            -              customers  name=Made
    DELETE /accounts/{user}/mailboxes/{name}         -              customers
    POST   /accounts/{user}/undelete-mailbox         helpdesk       customers  name=Made
    POST   /accounts/{user}/undo                     helpdesk       customers  since=1h
    POST   /accounts/{user}/passwords                -              user       label=made
    GET    /accounts/{user}/passwords                read,helpdesk  customers
    DELETE /accounts/{user}/passwords/{label}        helpdesk       customers
    POST   /accounts/{user}/kick                     helpdesk       customers
    POST   /accounts/{user}/secure                   helpdesk       customers
    POST   /accounts/{user}/backups                  -              customers
    GET    /accounts/{user}/backups                  read,helpdesk  customers
    GET    /accounts/{user}/backups/mailboxes        read,helpdesk  customers
    POST   /accounts/{user}/restore                  helpdesk       customers  mailbox=INBOX
    POST   /accounts/{user}/rename                   -              names      new_name=free@example.org&dry_run=true
    POST   /accounts/{user}/merge                    -              names      into=nobody@example.org
    DELETE /accounts/{user}                          -              customers
    POST   /accounts/{user}/undelete-account         -              customers
";

/// She has left example.org for the other domain.
const LEAVER: &str = "joan@example.com";
/// He has come from the other domain.
const JOINER: &str = "tony@example.org";
const NOBODY: &str = "nobody@example.com";
/// A name that is asked for, and the user that it leads to.
const TARGETS: [[&str; 2]; 8] = [
    [GRACE, GRACE],
    ["info@example.com", GRACE],
    [JOINER, JOINER],
    [ALAN, ALAN],
    ["ALAN@example.com", ALAN],
    ["sales@example.org", ALAN],
    [LEAVER, LEAVER],
    [NOBODY, NOBODY],
];
/// In the name of a folder and of an app password of each user outside example.org.
const MARK: &str = "confidential";

struct Route {
    method: &'static str,
    path: &'static str,
    scopes: &'static str,
    audience: &'static str,
    query: &'static str,
}

fn routes() -> impl Iterator<Item = Route> {
    ROUTES.trim().lines().map(|line| {
        let mut words = line.split_whitespace();
        let mut next = || words.next().unwrap_or_default();
        Route { method: next(), path: next(), scopes: next(), audience: next(), query: next() }
    })
}

impl Route {
    fn call(&self, user: &str) -> String {
        let parts =
            [("{user}", user), ("{id}", "1"), ("{site}", "b"), ("{name}", "Made"), ("{label}", "made")];
        let path = parts.iter().fold(self.path.to_owned(), |path, (name, value)| path.replace(name, value));
        format!("{} {path}?{}", self.method, self.query)
    }
}

#[derive(Clone, Copy, Debug)]
enum Caller {
    Operator(&'static str),
    /// A token for `*@example.org`.
    Domain(&'static str),
    User(&'static str),
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Admitted,
    Forbidden,
    NoUser,
}

impl Caller {
    fn authorization(self) -> String {
        match self {
            Self::Operator(scope) => format!("Bearer site-{scope}"),
            Self::Domain(scope) => format!("Bearer domain-{scope}"),
            Self::User(name) => basic(name, PASSWORD),
        }
    }

    fn expected(self, route: &Route, [name, user]: [&str; 2]) -> Outcome {
        let has = |scope| scope == "admin" || route.scopes.split(',').any(|listed| listed == scope);
        let in_domain = |name: &str| name.ends_with("@example.org");
        let (has_scope, is_inside) = match self {
            Self::Operator(scope) => return if has(scope) { Outcome::Admitted } else { Outcome::Forbidden },
            Self::Domain(scope) => (has(scope), in_domain(user)),
            Self::User(own) => (has("helpdesk"), user == own || (own == ADA && in_domain(user))),
        };

        let own = if let Self::User(own) = self { Some(own) } else { None };
        match route.audience {
            "user" if own == Some(user) => Outcome::Admitted,
            "user" if own.is_some() && !is_inside => Outcome::NoUser,
            _ if !has_scope => Outcome::Forbidden,
            _ if route.path.contains("{user}") && !is_inside => Outcome::NoUser,
            "names" if !in_domain(name) => Outcome::NoUser,
            "operator" => Outcome::Forbidden,
            _ => Outcome::Admitted,
        }
    }
}

fn outcome(reply: &Response, name: &str) -> Outcome {
    assert!(![401, 500].contains(&reply.status), "{} {}", reply.status, reply.json());
    match reply.status {
        403 => Outcome::Forbidden,
        404 if reply.json() == json!({ "error": format!("there is no user {name}") }) => Outcome::NoUser,
        _ => Outcome::Admitted,
    }
}

/// `name` is the caller's own word, so a reply may repeat it.
#[track_caller]
fn assert_discreet(reply: &Response, name: &str, call: &str) {
    let text = String::from_utf8_lossy(&reply.body).replace(name, "");
    let temporary = std::env::temp_dir().display().to_string();
    for secret in [MARK, "alan", "joan@example.com", &temporary, "\"node\"", "node ", "\"home\""] {
        assert!(!text.contains(secret), "{call} tells {secret:?}: {text}");
    }
}

fn cross(address: SocketAddr, callers: &[Caller]) {
    for caller in callers {
        let is_operator = matches!(caller, Caller::Operator(_));
        let targets = if is_operator { &TARGETS[..1] } else { &TARGETS };
        for (number, target @ [name, _]) in targets.iter().enumerate() {
            for route in routes().filter(|route| number == 0 || route.path.contains("{user}")) {
                let call = route.call(name);
                let reply = api(address, &caller.authorization(), &call);
                let expected = caller.expected(&route, *target);
                assert_eq!(outcome(&reply, name), expected, "{caller:?} {call}: {}", reply.json());

                if !is_operator {
                    assert_discreet(&reply, name, &call);
                }
            }
        }
    }
}

fn add_tokens(machine: &Machine) {
    let token = |name: String, scope, users| {
        format!("{{ name = '{name}', token = '{name}', scope = '{scope}'{users} }}")
    };
    let tokens = ["read", "helpdesk", "admin"].into_iter().flat_map(|scope| {
        [
            token(format!("site-{scope}"), scope, ""),
            token(format!("domain-{scope}"), scope, ", users = ['*@example.org']"),
        ]
    });
    machine.set(&format!("api.tokens = [{}]", Vec::from_iter(tokens).join(", ")));
}

/// Two sites with mail and backups, after one rename into the domain and one out of it.
fn two_sites(panel: &Panel) -> [Machine; 2] {
    panel.sql(
        "INSERT INTO mailbox VALUES ('joan@example.org'), ('tony@example.com');
         INSERT INTO alias VALUES ('info@example.com', 'grace@example.org'), ('sales@example.org', 'alan@example.com')",
    );
    let first = panel.first_node();
    add_tokens(&first);
    let first = first.started();
    let peer = first.enrol("site b");
    add_tokens(&peer);
    peer.set(&format!("api.self_service = true\nbackup.to = {:?}", peer.path("backup")));
    let peer = peer.started();

    for user in [ADA, GRACE, ALAN, "joan@example.org", "tony@example.com"] {
        assert!(first.accepts(user, "welcome"));
    }
    first.roost("backup create -A").ok();
    panel.rename(&first, "joan@example.org", LEAVER);
    panel.rename(&first, "tony@example.com", JOINER);

    for user in [ALAN, LEAVER] {
        first.roost(&format!("mailbox create {user} {MARK}")).ok();
        save(&first, user, MARK, MARK);
        first.roost(&format!("password add {user} {MARK}")).ok();
        eventually("site b has it", || {
            peer.roost(&format!("password list {user}")).stdout.contains(MARK).then_some(())
        });
    }
    for site in [&first, &peer] {
        site.roost("account relocate -A").ok();
        site.roost("backup create -A").ok();
    }
    [first, peer]
}

/// What the other domain has at a site.
fn others(site: &Machine) -> Vec<String> {
    let commands = ["fetch {} uid all", "mailbox list {}", "password list {}"];
    let of_user = |user| commands.map(|command| site.roost(&command.replace("{}", user)).ok());
    [ALAN, LEAVER].into_iter().flat_map(of_user).collect()
}

#[test]
fn each_caller_reaches_its_own_users_and_no_others_by_any_route() {
    let Some(panel) = Panel::start() else { return };
    let [first, peer] = two_sites(&panel);
    let edge = first.invite("edge");
    let before = [&first, &peer].map(others);
    let mut stranger = first.log_in(ALAN, PASSWORD);

    let scopes = ["read", "helpdesk", "admin"];
    for site in [&first, &peer] {
        cross(site.http, &[scopes.map(Caller::Operator), scopes.map(Caller::Domain)].concat());
    }
    for machine in [&first, &edge, &peer] {
        cross(machine.jmap, &[GRACE, ADA].map(Caller::User));
    }

    // The name that she has left leads to nothing of hers.
    for route in routes().filter(|route| route.path.contains("{user}")) {
        let call = route.call("joan@example.org");
        assert_discreet(&api(first.http, "Bearer domain-admin", &call), "joan@example.org", &call);
    }
    stranger.request("b NOOP", "b OK");
    assert_eq!([&first, &peer].map(others), before);
}

#[test]
fn every_route_has_a_row() {
    let machine = Machine::initialized(None);
    add_tokens(&machine);
    let machine = machine.started();

    let description = api(machine.http, "Bearer domain-read", "GET /openapi.json").json();
    let mut described = BTreeSet::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        let path = path.trim_start_matches("/api/v1");
        described.extend(
            methods.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    assert_eq!(described, routes().map(|route| format!("{} {}", route.method, route.path)).collect());
}

#[test]
fn a_domains_token_gets_full_pages_and_leaves_the_last_word_to_the_operator() {
    let Some(panel) = Panel::start() else { return };
    panel.sql("INSERT INTO mailbox SELECT 'b' || n || '@example.com' FROM generate_series(1, 5) n");
    let machine = panel.first_node();
    add_tokens(&machine);
    let machine = machine.started();
    [ADA, GRACE, ALAN].iter().for_each(|user| assert!(machine.accepts(user, "welcome")));
    let call = |call: &str| api(machine.http, "Bearer domain-admin", call);

    for list in ["/accounts?", "/users?matching=example&"] {
        assert_eq!(listed(&call(&format!("GET {list}limit=2")), "user"), [ADA, GRACE]);
        let rest = call(&format!("GET {list}limit=1&after={ADA}"));
        assert_eq!((listed(&rest, "user"), rest.json()["next"].is_null()), (vec![json!(GRACE)], true));
    }
    assert_eq!(listed(&call("GET /usage?by=domain"), "name"), ["example.org"]);

    for (refused, status) in [
        (format!("DELETE /accounts/{GRACE}?now=true"), 403),
        (format!("POST /accounts/{GRACE}/undo?since=1h&include_operator=true"), 403),
        (format!("POST /accounts/{GRACE}/rename?new_name=grace@example.com"), 404),
        (format!("POST /accounts/{GRACE}/merge?into={ALAN}"), 404),
        (format!("POST /accounts/{ALAN}/merge?into={GRACE}"), 404),
        ("GET /accounts/*/quota".to_owned(), 404),
    ] {
        assert_eq!(call(&refused).status, status, "{refused}");
    }
    assert_eq!(machine.roost(&format!("search {GRACE} all")).ok().lines().count(), 1);

    let mut client = Jmap::connect(machine.http, Some(&basic("doveadm", "domain-admin")), TIMEOUT).unwrap();
    let mut doveadm = |command: &str, parameters| {
        let body = json!([[command, parameters, "1"]]).to_string();
        client
            .http("POST", "/doveadm/v1", "Content-Type: application/json\r\n", body.as_bytes())
            .unwrap()
            .json()[0]
            .take()
    };
    assert_eq!(doveadm("mailboxCreate", json!({ "user": GRACE, "mailbox": ["New"] }))[0], "doveadmResponse");
    assert_eq!(doveadm("mailboxCreate", json!({ "user": ALAN, "mailbox": ["New"] }))[0], "error");
    let grant = json!({ "user": GRACE, "mailbox": "New", "id": format!("user={ALAN}"), "right": ["read"] });
    assert_eq!(doveadm("aclSet", grant)[0], "error");
    assert!(!doveadm("user", json!({ "userMask": "*" })).to_string().contains("example.com"));
}
