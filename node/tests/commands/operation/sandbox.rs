//! What a confined node can and cannot do.

use std::process::Command;

use super::{has_landlock, output};
use crate::fixtures::mounts::Mounts;
use crate::fixtures::node::{ADA, GRACE, Node, eventually, has_root};
use crate::user_databases::{deliver, login};

#[test]
fn a_sandboxed_node_reaches_only_its_paths_and_its_programs_still_run() {
    if !has_landlock() {
        return;
    }
    let (mut node, other) = (Node::start(), Node::start());
    let outside = other.path("run").display().to_string();
    other.write("run/secret", "text");
    node.write("hooks.lua", &format!("function on_login() return io.open('{outside}/secret') ~= nil end"));
    node.write("bin/copy", &format!("#!/bin/sh\ncat >> {outside}/copies\n"));
    node.write("rules", r#"require ["vnd.dovecot.pipe", "copy"]; pipe :copy "copy";"#);
    node.set_users(format!("{ADA}:{{PLAIN}}secret\n{GRACE}:{{PLAIN}}x::::{outside}/grace\n"));
    node.set_sandbox("");
    node.restart_adding("[lua]\nscript = \"hooks.lua\"\n[sieve]\npipe_dir = \"bin\"\nbefore = \"rules\"");
    assert_eq!((&*login(&node, ADA, "secret"), deliver(&node, GRACE, "default")), ("OK", 250));

    node.set_sandbox("sandbox = true");
    node.restart_adding("");
    assert_ne!(login(&node, ADA, "secret"), "OK");
    assert_eq!([GRACE, ADA].map(|user| deliver(&node, user, "confined")), [451, 250]);
    assert!(other.read("run/copies").contains("confined"));
    assert!(
        node.roost(&["export", ADA, "all", "--to", &format!("{outside}/out")])
            .fails(73)
            .contains("node.sandbox_paths")
    );
    for task in std::fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap() {
        assert!(
            !std::fs::read_to_string(task.unwrap().path().join("status"))
                .unwrap_or_default()
                .contains("NoNewPrivs:\t0")
        );
    }
    let doctor = node
        .roost(&["doctor", &outside, "--json", "--config", node.path("roost.toml").to_str().unwrap()])
        .json();
    assert_eq!(doctor["sandbox"]["level"], "configured_paths");

    node.restart_with("[node]", &format!("[node]\nsandbox_paths = [{outside:?}]"));
    assert_eq!((&*login(&node, ADA, "secret"), deliver(&node, GRACE, "allowed")), ("OK", 250));
}

/// A node with the sandbox, whose passwd-file is elsewhere. It is not started.
fn with_users_at(file: &std::path::Path) -> Node {
    let node = Node::prepare();
    node.set_sandbox("sandbox = true");
    node.with_edit("path = \"users\"", &format!("path = {file:?}"))
}

#[test]
fn a_sandboxed_node_follows_a_secret_that_is_swapped_directly_below_the_root() {
    if !has_root() || !has_landlock() {
        return;
    }
    let secret = tempfile::Builder::new().prefix("roost-test").tempdir_in("/").unwrap();
    // These are the steps of a kubelet.
    let publish = |version: &str, user: &str| {
        let script = format!(
            "chmod 755 .; mkdir -m 755 {version}; echo '{user}:{{PLAIN}}secret' > {version}/users; chmod 644 {version}/users
            ln -s {version} new; mv -T new data; ln -sf data/users users"
        );
        output(Command::new("sh").args(["-ec", &script]).current_dir(secret.path())).ok();
    };
    publish("first", ADA);
    let node = with_users_at(&secret.path().join("users")).started();
    assert_eq!(deliver(&node, ADA, "before"), 250);

    publish("second", GRACE);
    eventually("the new user gets mail", || (deliver(&node, GRACE, "after") == 250).then_some(()));
}

#[test]
fn config_check_refuses_a_file_whose_replacement_the_sandbox_would_shut_out() {
    if !has_landlock() {
        return;
    }
    let users = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    std::fs::set_permissions(&users, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let check = |node: &Node| node.roost(&["config", "check", node.path("roost.toml").to_str().unwrap()]);

    let node = with_users_at(users.path());
    assert!(check(&node).fails(78).contains("all users share /tmp"));
    check(&node.with_edit("sandbox = true", "sandbox_paths = ['/tmp']")).ok();
}

#[test]
fn a_sandboxed_node_finds_the_users_of_any_nss_module() {
    if !has_root() || !has_landlock() {
        return;
    }
    if !output(Command::new("/sbin/ldconfig").arg("-p")).ok().contains("libnss_systemd") {
        return testkit::skip("libnss-systemd is missing");
    }

    let mut node = Node::start();
    node.stop();
    node.write("nsswitch.conf", "passwd: systemd files\ngroup: files\n");
    node.write("pam.d/roost", "auth required pam_permit.so\naccount required pam_permit.so\n");
    node.write("userdb/lin.user", r#"{"userName": "lin", "uid": 4711, "gid": 4711}"#);
    node.set_sandbox("sandbox = true");
    node.edit_config("[mail]", "[mail]\naccount_dir = \"{user}\"");
    node.edit_config("\"passwd-file\"\npath = \"users\"", "\"pam\"");

    let script = "mount --bind nsswitch.conf /etc/nsswitch.conf && mount --bind pam.d /etc/pam.d \
        && mount -t tmpfs tmpfs /run && cp -r userdb /run && exec \"$0\" \"$@\"";
    let directory = node.path("");
    node.start_again_under(
        Command::new("unshare").args(["--mount", "sh", "-c", script]).current_dir(directory),
    );
    assert_eq!(["lin", "unknown", "root"].map(|user| deliver(&node, user, "one")), [250, 550, 550]);
    assert_eq!(login(&node, "lin", "any"), "OK");
}

#[test]
fn the_packaged_unit_lets_a_program_run_a_setgid_file() {
    if !has_root() {
        return;
    }

    let mut node = Node::start();
    node.stop();
    output(Command::new("install").args(["-m", "2755", "-g", "4711", "/usr/bin/id"]).arg(node.path("id")))
        .ok();
    if output(Command::new(node.path("id")).arg("-g")).ok() != "4711\n" {
        return testkit::skip_unsupported("setgid has no effect in the temporary directory");
    }
    node.write("bin/report", "#!/bin/sh\n@DIR@/id -g > @DIR@/run/group\n");
    node.write("rules", r#"require ["vnd.dovecot.pipe", "copy"]; pipe :copy "report";"#);
    node.set_sandbox("sandbox = true");
    node.add_sections("[sieve]\npipe_dir = \"bin\"\nbefore = \"rules\"");

    let mut setpriv = Command::new("setpriv");
    let unit = std::fs::read_to_string(format!("{}/packaging/roost.service", super::ROOT)).unwrap();
    // With either kind of user, systemd sets the flag for the sake of the unit's system call filter.
    if ["\nNoNewPrivileges=", "\nUser=", "\nDynamicUser="].iter().any(|key| unit.contains(key)) {
        setpriv.arg("--no-new-privs");
    }
    node.start_again_under(&mut setpriv);

    assert_eq!(deliver(&node, ADA, "one"), 250);
    assert_eq!(node.read("run/group"), "4711\n");
    assert!(node.read(&format!("/proc/{}/status", node.pid())).contains("NoNewPrivs:\t1"));
}

#[test]
fn a_node_restarts_for_a_volume_that_is_mounted_after_its_start() {
    let Some(mounts) = Mounts::of(&["v"]).filter(|_| has_landlock()) else { return };
    let mut node = Node::prepare();
    node.set_sandbox(&format!("sandbox = true\nsandbox_paths = [{:?}]", mounts.path("v")));
    node.set_users(mounts.user(ADA, "v/ada"));
    node.start_again();
    assert_eq!(deliver(&node, ADA, "before"), 250);

    node.stop();
    mounts.unmount("v");
    node.start_again();
    assert_eq!(deliver(&node, ADA, "away"), 451);

    mounts.mount("v");
    eventually("the node exits with 75", || node.has_exited_for_restart().then_some(()));
    node.start_again();
    assert_eq!(deliver(&node, ADA, "after"), 250);
    assert_eq!(node.inbox_subjects(ADA), ["before", "after"]);
}
