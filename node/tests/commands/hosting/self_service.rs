//! Who may sign in to the API on `listen.jmap`.

use testkit::client::jmap::{Jmap, basic};

use super::{ALAN, PASSWORD, Panel, api, as_user, listed};
use crate::fixtures::node::{ADA, GRACE, TIMEOUT};
use crate::joining::machine::Machine;

#[test]
fn self_service_is_off_by_default() {
    let machine = Machine::first();
    assert_eq!(as_user(&machine, ADA, "GET /token").status, 404);

    let page = Jmap::connect(machine.jmap, None, TIMEOUT).unwrap().http("GET", "/account", "", b"").unwrap();
    assert_eq!(page.status, 404);
}

#[test]
fn only_the_main_password_signs_in_under_the_rules_of_a_login() {
    let machine = Machine::initialized(None);
    machine.write(
        "users",
        format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}secret::::::allow_nets=192.0.2.0/24\n"),
    );
    machine.set(
        "api.self_service = true\napi.tokens = [{ name = 'ours', token = 'our-token', scope = 'admin' }]",
    );
    let machine = machine.started();

    let made = as_user(&machine, ADA, &format!("POST /accounts/{ADA}/passwords?label=phone")).json();
    let app_password = made["password"].as_str().unwrap();
    // JMAP remembers the login.
    Jmap::login(machine.jmap, ADA, app_password, TIMEOUT).unwrap();

    for refused in
        [basic(ADA, app_password), basic(ADA, "wrong"), basic(GRACE, PASSWORD), "Bearer our-token".to_owned()]
    {
        assert_eq!(api(machine.jmap, &refused, "GET /token").status, 401, "{refused}");
    }
    assert_eq!(api(machine.http, &basic(ADA, PASSWORD), "GET /token").status, 401);

    let mut browser = Jmap::connect(machine.jmap, Some(&basic(ADA, PASSWORD)), TIMEOUT).unwrap();
    let revoke = format!("/api/v1/accounts/{ADA}/passwords/phone");
    for foreign in ["Origin: https://example.net\r\n", "Sec-Fetch-Site: same-site\r\n"] {
        assert_eq!(browser.http("DELETE", &revoke, foreign, b"").unwrap().status, 403);
    }
    machine.log_in(ADA, app_password);

    let audit = std::fs::read_to_string(machine.path("state/audit.jsonl")).unwrap();
    assert!(audit.contains(&format!(r#""signed_in":"{ADA}""#)) && !audit.contains(app_password), "{audit}");
}

#[test]
fn a_users_lists_have_her_own_account_and_those_that_she_administers() {
    let Some(panel) = Panel::start() else { return };
    let machine = panel.first_node().started();
    let _sessions = [ADA, GRACE, ALAN].map(|user| machine.log_in(user, PASSWORD));

    for (user, expected) in [(GRACE, &[GRACE][..]), (ADA, &[ADA, GRACE])] {
        for list in ["/accounts", "/users?matching=example", "/sessions"] {
            let mut names = listed(&as_user(&machine, user, &format!("GET {list}")), "user");
            names.sort_by_key(ToString::to_string);
            names.dedup();
            assert_eq!(names, expected, "{list}");
        }
        assert_eq!(listed(&as_user(&machine, user, "GET /usage?by=domain"), "accounts"), [expected.len()]);
    }

    // A kick ends the time for which her login is remembered.
    panel.sql("UPDATE mailbox SET admin_of = NULL");
    machine.roost(&format!("kick {ADA}")).ok();
    assert_eq!(as_user(&machine, ADA, &format!("GET /accounts/{GRACE}")).status, 404);
}
