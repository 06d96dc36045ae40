//! Several databases in sequence, the static userdb, PAM, and users in Redis.

use super::*;
use crate::fixtures::node::{GRACE, has_root};

#[test]
fn passdbs_can_deny_continue_and_be_limited_to_a_mechanism() {
    let mut node = Node::prepare();
    node.write("banned", "grace\n");
    node.write("second", "ada:{PLAIN}other\n");
    use_keys(
        &mut node,
        r#"driver = "passwd-file"
        path = "users"
        [[auth.passdb]]
        driver = "passwd-file"
        path = "second"
        username_format = "%n"
        mechanisms = ["PLAIN"]
        [[auth.passdb]]
        driver = "passwd-file"
        path = "banned"
        username_format = "%n"
        deny = true
        [[auth.userdb]]
        driver = "static"
        default_fields = { quota_rule = "*:messages=1" }"#,
    );
    let logins = |node: &Node| {
        [(ADA, "secret"), (ADA, "other"), (GRACE, "hopper")]
            .map(|(user, password)| login(node, user, password))
    };
    assert_eq!(logins(&node), ["OK", REFUSED, REFUSED]);
    node.restart_with("path = \"users\"", "path = \"users\"\ncontinue_on_failure = true");
    assert_eq!(logins(&node), ["OK", "OK", REFUSED]);
    node.restart_with("[\"PLAIN\"]", "[\"LOGIN\"]");
    assert_eq!(logins(&node), ["OK", REFUSED, REFUSED]);
    assert_eq!(
        [(GRACE, "one"), (GRACE, "two"), ("x@example.org", "one")].map(|(user, id)| deliver(&node, user, id)),
        [250, 552, 550]
    );
}

#[test]
fn pam_checks_passwords_as_root_while_the_node_is_not_root() {
    if !has_root() {
        return;
    }
    let mut node = Node::prepare();
    let service = tempfile::Builder::new()
        .prefix(&format!("roost-test-{}", std::process::id()))
        .rand_bytes(0)
        .tempfile_in("/etc/pam.d")
        .unwrap();
    node.write("check", "#!/bin/sh\n[ \"$(id -u) $PAM_RHOST $(tr -d '\\0')\" = '0 127.0.0.1 secret' ]\n");
    let stack = format!(
        "auth [success=1 default=ignore] pam_exec.so expose_authtok quiet {}\nauth requisite pam_deny.so\n\
         auth required pam_permit.so\naccount required pam_succeed_if.so user != mail\n",
        node.path("check").display()
    );
    std::fs::write(service.path(), stack).unwrap();
    node.edit_config("[mail]\n", "[mail]\naccount_dir = \"{user}\"\n");
    use_keys(
        &mut node,
        &format!(
            "driver = \"pam\"\nservice = {:?}\nsettings.first_valid_uid = \"2\"",
            service.path().file_name().unwrap()
        ),
    );
    assert_eq!(login(&node, "news", "secret"), "OK");
    for (user, password) in [("news", "wrong"), ("mail", "secret"), ("root", "secret"), ("daemon", "secret")]
    {
        assert_eq!(login(&node, user, password), REFUSED, "{user}");
    }
    assert_eq!(["news", "root", "unknown"].map(|user| deliver(&node, user, "one")), [250, 550, 550]);
    assert!(node.roost(&["quota", "get", "-A"]).ok().contains("news"));
    assert!(!node.read(&format!("/proc/{}/status", node.pid())).contains("Uid:\t0"));
    std::fs::write(service.path(), "auth required pam_debug.so auth=authinfo_unavail\n").unwrap();
    assert_eq!(login(&node, "news", "secret"), "[UNAVAILABLE]");
    let helper = node.read(&format!("/proc/{0}/task/{0}/children", node.pid()));
    node.kill();
    for pid in helper.split_whitespace() {
        eventually("the helper exits", || {
            node.read(&format!("/proc/{pid}/cmdline")).is_empty().then_some(())
        });
    }
}

#[test]
fn users_in_redis_survive_an_outage() {
    let Some(mut server) = DatabaseProcess::redis() else { return };
    server.sql(&format!(r#"MSET mail/passdb/{ADA} {{"password":"{{PLAIN}}secret"}} mail/userdb/{ADA} {{}}"#));
    let mut node = Node::prepare();
    use_database(&mut node, "dict", &format!("uri = redis:port={}:prefix=mail/\n", server.port));
    assert_eq!([ADA, GRACE].map(|user| deliver(&node, user, "one")), [250, 550]);
    survives_an_outage(&node, &mut server);
}
