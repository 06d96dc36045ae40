//! Single settings of Dovecot, whose effect must be the same after the switch.

use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, GRACE, eventually};
use crate::fixtures::old_server::Session;

const SHARING: &str = "mail_plugins = acl
protocol imap {
  mail_plugins = acl imap_acl
}
namespace inbox {
  separator = /
}
namespace {
  type = shared
  separator = /
  prefix = Shared/%%u/
  location = maildir:%%h/Maildir
  list = children
  subscriptions = WHOSE
}
plugin {
  acl = vfile
  acl_shared_dict = file:@DIR@/vmail/shares.db
}";

fn session(site: &Installation, user: &str) -> Session {
    Session::login_as(&Endpoint::Tcp(site.imap), user)
}

#[test]
fn subscriptions_to_shared_mailboxes_are_kept() {
    for (own_list, name) in [("no", "Shared/ada@example.org"), ("yes", "Shared/ada@example.org/Work")] {
        let Some(mut site) = Installation::plain(&SHARING.replace("WHOSE", own_list)) else { return };
        let mut ada = site.session();
        for command in
            ["CREATE Work", &format!("SETACL Work {GRACE} lrs"), &format!("SETACL INBOX {GRACE} lrs")]
        {
            ada.request(command);
        }
        session(&site, GRACE).request(&format!("SUBSCRIBE {name}"));
        drop(ada);

        site.import("dovecot.conf").ok();
        site.rehearse(&[GRACE]).ok();
        site.switch(&[]);
        site.session().request("SELECT INBOX");

        let mut grace = session(&site, GRACE);
        let is_listed = |list: String| list.replace('"', "").contains(&format!("{name}\r"));
        eventually("the subscription", || is_listed(grace.request("LSUB \"\" *")).then_some(()));
        for name in [name, "Shared/ada@example.org/INBOX"] {
            grace.request(&format!("EXAMINE {name}"));
        }
    }
}

#[test]
fn a_quota_rule_without_a_root_limits_nothing() {
    let settings = "mail_plugins = quota\n--- accounts\nada@example.org:{PLAIN}secret::::::userdb_quota_rule=*:storage=1B";
    let Some(mut site) = Installation::plain(settings) else { return };
    assert!(site.deliver(ADA, "before").starts_with("250"));
    site.switch(&[]);
    assert!(site.deliver(ADA, "after").starts_with("250"));
}

#[test]
fn a_name_with_capitals_keeps_its_mail() {
    let settings = "auth_username_format = %u\n--- accounts\nCarl@example.org:{PLAIN}secret::::::";
    let Some(mut site) = Installation::plain(settings) else { return };
    assert!(site.deliver("Carl@example.org", "one").starts_with("250"));

    site.import("dovecot.conf").ok();
    site.rehearse(&["-A"]).ok();
    site.switch(&[]);
    assert!(session(&site, "Carl@example.org").request("STATUS INBOX (MESSAGES)").contains("MESSAGES 1"));
}

#[test]
fn a_proxy_field_beside_proxy_maybe_and_a_home_of_root_are_served() {
    let settings = "mail_home = @DIR@/vmail/panel\nmail_location = maildir:~/mail/%d/%n\n\
        --- vmail/panel/mail/.keep\n\n--- accounts\nada@example.org:{PLAIN}secret::::::proxy=y proxy_maybe=y host=127.0.0.1";
    let Some(mut site) = Installation::plain(settings) else { return };
    site.command("chown").args(["root:", "vmail/panel"]).status().unwrap();
    assert!(site.deliver(ADA, "before").starts_with("250"));

    site.switch(&[]);
    assert!(site.deliver(ADA, "after").starts_with("250"));
    assert!(site.session().request("STATUS INBOX (MESSAGES)").contains("MESSAGES 2"));
}

#[test]
fn sieve_knows_the_alias_its_environment_and_the_programs_of_sockets() {
    let settings = r#"lda_original_recipient_header = X-Original-To
lmtp_save_to_detail_mailbox = yes
lda_mailbox_autocreate = yes
protocol lda {
  mail_plugins = sieve
}
service learn {
  executable = script @DIR@/bin/learn
  user = nobody
  unix_listener pipes/report {
    user = nobody
  }
}
plugin {
  sieve_plugins = sieve_extprograms
  sieve_extensions = +vnd.dovecot.pipe +vnd.dovecot.environment
  sieve_pipe_socket_dir = pipes
  sieve_env_folder = Sales
}
--- dovecot/pipes/.keep

--- vmail/example.org/ada/.dovecot.sieve
require ["envelope", "fileinto", "variables", "copy", "vnd.dovecot.environment", "vnd.dovecot.pipe"];
if envelope :is "to" "sales@example.org" { fileinto "${env.vnd.dovecot.config.folder}"; pipe :copy "report" "lead"; }"#;
    let Some(mut site) = Installation::plain(settings) else { return };
    let message = "X-Original-To: sales@example.org\nSubject: offer\n\nhello\n";
    site.node.write("message", message);
    let lda = format!("/usr/lib/dovecot/dovecot-lda -c dovecot.conf -d {ADA}");
    let both = format!("{lda} < message && echo | {lda} -a ada+shop@example.org");
    assert!(site.command("sh").args(["-c", &both]).status().unwrap().success());
    assert_eq!(site.node.read("run/learned"), "lead\n");

    site.switch(&[]);
    site.node.roost_with(&["deliver", "-d", ADA], message.as_bytes()).ok();
    site.node.roost_with(&["deliver", "-d", ADA, "-a", "ada+shop@example.org"], b"Subject: b\n\n").ok();
    assert_eq!([site.node.count_in("Sales"), site.node.count_in("INBOX")], [2, 2]);
    assert_eq!(site.node.read("run/learned"), "lead\nlead\n");
}

#[test]
fn the_mta_decides_about_plaintext_passwords() {
    let Some(mut site) = Installation::plain("") else { return };
    let authenticate = |site: &Installation| {
        let mut mta = site.node.connect("auth");
        mta.send_line("VERSION\t1\t1\nCPID\t4711");
        mta.read_until("DONE\n");
        mta.request(
            "AUTH\t1\tPLAIN\tservice=smtp\trip=192.0.2.1\tresp=AGFkYUBleGFtcGxlLm9yZwBzZWNyZXQ=",
            "OK\t1",
        );
    };
    authenticate(&site);
    site.switch(&[]);
    authenticate(&site);
}
