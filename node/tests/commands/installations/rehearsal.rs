//! `roost rehearse` beside a running Dovecot. Each other installation rehearses before its switch, and expects no difference.

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput, GRACE};

/// Every file and directory of the stores, with its size and times.
fn listing(site: &Installation) -> String {
    CliOutput::from(site.command("find").args(["vmail", "-printf", "%p %s %T@ %C@\n"]).output().unwrap()).ok()
}

#[test]
fn planted_differences_are_named_and_the_stores_stay_as_they_were() {
    let Some(site) = Installation::start(include_str!("doveadm.txt"), None) else { return };
    let mut client = site.session();
    for command in
        ["CREATE Work.Plans", "SUBSCRIBE Work.Plans", "APPEND Work.Plans {6+}\r\na: b\r\n", "LOGOUT"]
    {
        client.request(command);
    }
    // Dovecot has not seen this message, and Grace has no home yet. A query would change both.
    site.node.write("vmail/example.org/ada/Maildir/new/1.unseen", "Subject: new\n\n");
    let home = site.node.path("vmail/example.org/ada");
    std::os::unix::fs::symlink("sieve/main.sieve", home.join(".dovecot.sieve")).unwrap();
    site.command("chown").args(["-Rh", "nobody:", "vmail"]).status().unwrap();

    let imported = site.import("dovecot.conf").ok();
    let rehearsed = site.rehearse(&["-A"]);
    assert_eq!((rehearsed.stderr.as_str(), rehearsed.code), ("", 0), "{rehearsed:?}");
    assert_eq!(rehearsed.stdout, "0 of 2 users would notice a difference\n");
    assert!(!site.node.path("vmail/example.org/grace").exists());
    assert!(!site.node.read("vmail/example.org/ada/Maildir/dovecot-uidlist").contains("unseen"));

    site.node.write("elsewhere/ada/subscriptions", "");
    let before = listing(&site);
    for (old, new, expected) in [
        ("{domain}/{local}", "{user}", "the home is"),
        ("imap_separator = \".\"", "imap_separator = \"/\"", "would not show: \"Work.Plans\""),
        ("~/Maildir", "~/Maildir:CONTROL=@DIR@/elsewhere/%n", "subscriptions that would be lost: "),
        ("storage=1M", "storage=2M", "would be 2048 KiB"),
        ("active=~/.dovecot.sieve", "active=~/.other", "\"main\" would no longer be active"),
        ("run_as = \"nobody\"", "run_as = \"mail\"", "could not serve it"),
    ] {
        assert!(imported.contains(old), "{old}");
        site.node.write("roost.toml", &imported.replace(old, new));
        let rehearsed = site.rehearse(&[ADA]);
        assert!(rehearsed.code == 1 && rehearsed.stdout.contains(expected), "{new}: {rehearsed:?}");
    }
    assert_eq!(listing(&site), before);

    site.rehearse(&[GRACE, "unknown@example.org"]).fails(67);
}
