//! User databases whose meaning in Dovecot is easy to miss. The import, the rehearsal and the switch must agree on them.

use tempfile::NamedTempFile;
use testkit::databases::DatabaseProcess;
use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput, GRACE, has_root};
use crate::fixtures::old_server::Session;

/// Debian's user with uid 9, far below the mail user's.
const SYSTEM_USER: &str = "news";
const PAM_SITE: &str = "--- dovecot.conf
!include 2.3.conf
mail_location = maildir:~/Maildir
first_valid_uid = 60000
passdb {
  driver = passwd-file
  args = @DIR@/aliases
}
passdb {
  driver = pam
  args = @SERVICE@
}
userdb {
  @USERDB@
}
--- aliases
desk:::::::user=news
closed:::::::user=news allow_nets=192.0.2.1";
const FIELDS: &str = "uid=nobody gid=nogroup home=@DIR@/vmail/%u";
const PERSON: &str = "dn: uid=ada,o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nuserPassword: secret\n";

/// A PAM service that accepts `SYSTEM_USER` with the password "secret".
fn pam_service() -> Option<NamedTempFile> {
    let name = format!("roost-test-{}", std::process::id());
    let service =
        has_root().then(|| tempfile::Builder::new().prefix(&name).rand_bytes(0).tempfile_in("/etc/pam.d"))?;
    let service = service.unwrap();

    let stack = format!(
        "auth requisite pam_succeed_if.so quiet user = {SYSTEM_USER}\n\
         auth [success=1 default=ignore] pam_exec.so expose_authtok quiet /usr/bin/grep -qzx secret\n\
         auth requisite pam_deny.so\nauth required pam_permit.so\naccount required pam_permit.so\n"
    );
    std::fs::write(&service, stack).unwrap();
    Some(service)
}

fn pam_site(service: &NamedTempFile, userdb: &str) -> Option<Installation> {
    let name = service.path().file_name().unwrap().to_str().unwrap();
    Installation::start(&PAM_SITE.replace("@SERVICE@", name).replace("@USERDB@", userdb), None)
}

fn inbox_count(site: &Installation, user: &str) -> u32 {
    let status = Session::login_as(&Endpoint::Tcp(site.imap), user).request("STATUS INBOX (MESSAGES)");
    crate::fixtures::old_server::number_after(&status, "(MESSAGES ")
}

fn reply_code(site: &Installation, recipient: &str) -> String {
    site.deliver(recipient, recipient)[..3].to_owned()
}

#[test]
fn the_first_valid_uid_applies_to_the_uid_of_the_userdb() {
    let Some(service) = pam_service() else { return };
    for userdb in [
        format!("driver = static\n  args = {FIELDS} allow_all_users=yes"),
        format!("driver = passwd\n  override_fields = {FIELDS}"),
    ] {
        let Some(mut site) = pam_site(&service, &userdb) else { return };
        assert!(site.deliver(SYSTEM_USER, "before").starts_with("250"));
        assert_eq!(inbox_count(&site, SYSTEM_USER), 1);

        site.import("dovecot.conf").ok();
        site.rehearse(&[SYSTEM_USER]).ok();
        site.switch(&[]);
        assert!(site.deliver(SYSTEM_USER, "after").starts_with("250"), "{userdb}");
        assert_eq!(inbox_count(&site, SYSTEM_USER), 2);
    }
}

#[test]
fn a_line_without_a_password_renames_the_user_for_the_next_passdb() {
    let Some(service) = pam_service() else { return };
    let Some(mut site) =
        pam_site(&service, &format!("driver = static\n  args = {FIELDS} allow_all_users=yes"))
    else {
        return;
    };
    assert!(site.deliver(SYSTEM_USER, "before").starts_with("250"));
    assert_eq!(inbox_count(&site, "desk"), 1);

    site.import("dovecot.conf").ok();
    let rehearsal = site.rehearse(&[SYSTEM_USER, "desk"]);
    assert!(rehearsal.stderr.contains("desk logs in as news, who would also get its mail"), "{rehearsal:?}");
    rehearsal.ok();

    site.switch(&[]);
    assert_eq!(inbox_count(&site, "desk"), 1);
    assert!(site.deliver("desk", "after").starts_with("250"));
    assert_eq!(inbox_count(&site, SYSTEM_USER), 2);
    for (user, password) in [("desk", "wrong"), ("closed", "secret")] {
        site.node.roost(&["auth", "test", user, password]).fails(77);
    }
}

#[test]
fn mail_for_an_unknown_name_bounces_although_pam_is_left_on() {
    let Some(directory) = DatabaseProcess::slapd(PERSON) else { return };
    let files = "--- dovecot.conf
dovecot_config_version = 2.4.0
!include 2.4.conf
mail_path = ~/Maildir
auth_username_format = %{user | username | lower}
passdb people {
  driver = ldap
  ldap_uris = ldap://127.0.0.1:@DB@
  ldap_auth_dn = cn=roost,o=mail
  ldap_auth_dn_password = @PASSWORD@
  ldap_base = o=mail
  ldap_bind = yes
  ldap_bind_userdn = uid=%{user},o=mail
  ldap_filter = (uid=%{user})
}
passdb pam {
}
userdb static {
  fields {
    home = @DIR@/vmail/%{user}
  }
}";
    let Some(mut site) = Installation::start(files, Some(&directory)) else { return };
    let codes =
        |site: &Installation| [ADA, GRACE, "grace+a@example.org", "root"].map(|name| reply_code(site, name));
    assert_eq!(codes(&site), ["250", "550", "550", "550"]);

    site.import("dovecot.conf").ok();
    site.rehearse(&[ADA]).ok();
    site.switch(&[]);
    assert_eq!(codes(&site), ["250", "550", "550", "550"]);
    assert_eq!(inbox_count(&site, ADA), 2);

    // This user could log in through PAM.
    assert_eq!(reply_code(&site, SYSTEM_USER), "451");
}

#[test]
fn a_dictionary_lists_its_users_whatever_iterate_disable_says() {
    let files = include_str!("mailu.txt").replace("iterate_prefix", "iterate_disable = yes\niterate_prefix");
    let Some(mut site) = Installation::start(&files, None) else { return };
    let listed = site.command("doveadm").args(["-c", "dovecot.conf", "user", "*"]).output().unwrap();
    let listed = CliOutput::from(listed).ok();
    assert_eq!(listed, format!("{ADA}\n{GRACE}\n"));

    site.import("dovecot.conf").ok();
    site.rehearse(&[ADA, GRACE]).ok();
    site.switch(&[]);
    assert_eq!(site.node.roost(&["doveadm", "user", "*"]).ok(), listed);
}

#[test]
fn a_directory_that_demands_a_certificate_gives_hashed_homes() {
    let Some(mut directory) = DatabaseProcess::slapd(PERSON) else { return };
    directory.stop();
    directory.run("sed -i '1i TLSCACertificateFile ca.pem\\nTLSVerifyClient demand' slapd.conf", "");
    directory.start();
    let [ca, certificate, key, own_key] =
        ["ca.pem", "a-1.pem", "a-1.key", "own.key"].map(|name| directory.path(name));
    let mut install = std::process::Command::new("install");
    if !has_root()
        || !install.args(["-o", "dovecot", "-m", "600", &key, &own_key]).status().unwrap().success()
    {
        return testkit::skip("the key needs root and Dovecot's user");
    }

    let files = format!(
        "--- dovecot.conf
!include 2.3.conf
mail_uid = nobody
mail_gid = nogroup
mail_location = maildir:~/Maildir
passdb {{
  driver = ldap
  args = @DIR@/ldap.conf
}}
userdb {{
  driver = ldap
  args = @DIR@/ldap.conf
}}
--- ldap.conf
uris = ldap://127.0.0.1:@DB@
tls = yes
tls_ca_cert_file = {ca}
tls_cert_file = {certificate}
tls_key_file = {own_key}
dn = cn=roost,o=mail
dnpass = @PASSWORD@
base = o=mail
pass_filter = (uid=%n)
pass_attrs = userPassword=password
default_pass_scheme = PLAIN
user_filter = (uid=%n)
user_attrs = uid=home=@DIR@/vmail/%1M$/%2.1M$/%$
iterate_filter = (uid=*)"
    );
    let Some(mut site) = Installation::start(&files, Some(&directory)) else { return };
    assert!(site.deliver(ADA, "before").starts_with("250"));
    assert!(site.node.path("vmail/8/8/ada/Maildir").exists());

    site.import("dovecot.conf").ok();
    site.rehearse(&[ADA]).ok();
    site.switch(&[]);
    assert!(site.deliver(ADA, "after").starts_with("250"));
    assert_eq!(inbox_count(&site, ADA), 2);
}
