//! What the import and `config check` find out about stores and programs, beyond the text of the settings.

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput, GRACE, eventually, run};

const SITE_2_4: &str = "--- dovecot.conf
dovecot_config_version = 2.4.0
!include 2.4.conf
mail_home = @DIR@/vmail/%{user}
mail_path = ~/Maildir
passwd_file_path = @DIR@/accounts
passdb passwd-file {
}
userdb passwd-file {
}
@MORE@
--- accounts
ada@example.org:{PLAIN}secret::::::";

fn shell(site: &Installation, script: &str) {
    assert!(site.command("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

fn check(site: &Installation) -> CliOutput {
    run(&["config", "check", site.node.path("roost.toml").to_str().unwrap()], b"")
}

#[test]
fn an_empty_inbox_path_keeps_inbox_in_a_folder() {
    let Some(mut site) = Installation::start(&SITE_2_4.replace("@MORE@", "mail_inbox_path ="), None) else {
        return;
    };
    assert!(site.deliver(ADA, "before").starts_with("250"));
    site.manage_scripts("PUTSCRIPT \"main\" {7+}\r\nkeep;\r\n");
    let before = site.view();

    // This output lacks the setting, so only the store shows it.
    let printed = site.command("doveconf").args(["-nPc", "dovecot.conf"]).output().unwrap();
    site.node.write("printed", &CliOutput::from(printed).ok());
    assert!(site.import("printed").fails(1).contains("INBOX would be empty"));
    assert_eq!(site.rehearse(&[ADA]).code, 1);

    let imported = site.import("dovecot.conf");
    assert!(imported.code == 0 && imported.stderr.contains("1 of the first 1 user"), "{imported:?}");
    site.rehearse(&[ADA]).ok();
    site.stop_dovecot();
    site.node.start_again();
    assert_eq!(site.view(), before);
}

#[test]
fn the_default_mailboxes_keep_their_special_uses() {
    let more = "@mailbox_defaults = english\nnamespace inbox {\n  mailbox Trash {\n    auto = create\n  }\n}";
    let Some(mut site) = Installation::start(&SITE_2_4.replace("@MORE@", more), None) else { return };
    site.session().request("CREATE Sent");
    let special = |site: &Installation| {
        let listed = site.session().request("LIST \"\" *").replace('"', "");
        let has_use = |name: &str| {
            listed
                .lines()
                .any(|line| line.ends_with(&format!(" {name}")) && line.contains(&format!("\\{name}")))
        };
        ["Sent", "Trash"].map(has_use)
    };
    assert_eq!(special(&site), [true, true]);

    site.import("dovecot.conf").ok();
    site.rehearse(&[ADA]).ok();
    site.switch(&[]);
    assert_eq!(special(&site), [true, true]);
}

#[test]
fn the_import_names_a_user_whose_store_would_not_open() {
    let settings = "mail_location = mdbox:~/mdbox:INDEX=@DIR@/vmail/index/%u";
    let Some(site) = Installation::plain(settings) else { return };
    assert!(site.import("dovecot.conf").stderr.contains("none of the first 2 users has a store"));
    for user in [ADA, GRACE] {
        assert!(site.deliver(user, "one").starts_with("250"));
    }
    assert!(site.import("dovecot.conf").stderr.contains("2 of the first 2 users"));

    shell(&site, &format!("mv vmail/index/{ADA} vmail/index/gone; chown root vmail/example.org/grace"));
    let report = site.import("dovecot.conf").fails(1);
    for (user, cause) in [(ADA, "mount its volume"), (GRACE, "example.org/grace")] {
        let start = format!("not supported: user {user}");
        assert!(report.lines().any(|line| line.starts_with(&start) && line.contains(cause)), "{report}");
        let rehearsal = site.rehearse(&[user]);
        assert!(rehearsal.code == 1 && rehearsal.stdout.starts_with(user), "{rehearsal:?}");
    }
}

#[test]
fn a_new_users_dbox_is_created_outside_the_home() {
    for format in ["mdbox", "sdbox"] {
        let settings = format!("mail_location = {format}:@DIR@/slow/%n\n--- slow/.keep\n");
        let Some(mut site) = Installation::plain(&settings) else { return };
        shell(&site, "chown nobody: slow; install -d -o nobody vmail/example.org vmail/example.org/ada");
        assert!(site.deliver(ADA, "before").starts_with("250"));

        site.import("dovecot.conf").ok();
        site.rehearse(&[ADA]).ok();
        site.switch(&[]);
        for user in [ADA, GRACE] {
            assert!(site.deliver(user, "after").starts_with("250"));
        }
        assert_eq!(site.node.inbox_subjects(ADA), ["before", "after"]);
        shell(&site, "grep -rq 'Subject: after' slow/grace");
    }
}

#[test]
fn a_program_that_only_root_may_run_is_reported() {
    let settings = "protocol lmtp {
  mail_plugins = quota sieve
}
service warn {
  executable = script @DIR@/bin/warn
  unix_listener warn {
    user = nobody
  }
}
plugin {
  quota = maildir
  quota_rule = *:messages=2
  quota_warning = messages=50%% warn %u
  quota_max_mail_size = 10000M
  sieve_plugins = sieve_extprograms
  sieve_pipe_bin_dir = @DIR@/pipes
}
--- pipes/report
#!/bin/sh";
    let Some(mut site) = Installation::plain(settings) else { return };
    shell(&site, "chmod 750 bin/warn; install -m 666 /dev/null run/warned");
    let warns = |site: &Installation, user: &str| {
        assert!(site.deliver(user, "one").starts_with("250"));
        eventually("the warning", || site.node.read("run/warned").contains(user).then_some(()));
    };
    warns(&site, ADA);

    assert!(site.import("dovecot.conf").fails(1).contains("not supported: quota.warning"));
    for (change, fault) in [
        ("true", "cannot use"),
        ("chmod 711 bin/warn", "cannot read"),
        ("chmod 755 bin/warn; chmod 750 pipes/report", "sieve.pipe_dir"),
        ("chmod 755 pipes/report; echo '#!/no/shell' > pipes/report", "needs /no/shell"),
    ] {
        shell(&site, change);
        assert!(check(&site).fails(78).contains(fault), "{change}");
        let rehearsal = site.rehearse(&[ADA]);
        assert!(rehearsal.code == 1 && rehearsal.stdout.contains(fault), "{change}: {rehearsal:?}");
    }

    shell(&site, "rm pipes/report");
    site.import("dovecot.conf").ok();
    site.rehearse(&[ADA]).ok();
    site.switch(&[]);
    warns(&site, GRACE);
}

#[test]
fn the_rehearsal_finds_a_post_login_program_that_would_refuse_everybody() {
    let Some(site) = Installation::plain("--- bin/greet\n#!/bin/sh") else { return };
    assert!(site.deliver(ADA, "before").starts_with("250"));
    let imported = site.import("dovecot.conf").ok();
    let program = site.node.path("bin/greet");
    site.node.write("roost.toml", &format!("{imported}\n[[auth.post_login]]\ncommand = [{program:?}]\n"));
    site.rehearse(&[ADA]).ok();

    shell(&site, "chmod 700 bin/greet");
    let rehearsal = site.rehearse(&[ADA]);
    assert!(rehearsal.code == 1 && rehearsal.stdout.contains("auth.post_login"), "{rehearsal:?}");
}
