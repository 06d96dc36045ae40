//! Users in OpenLDAP, with and without a bind as the user.

use super::*;
use crate::fixtures::node::GRACE;

pub(super) fn person(uid: &str, more: &str) -> String {
    format!(
        "dn: uid={uid},o=mail\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nmail: {uid}@example.org\n{more}\n"
    )
}

fn directory(others: usize) -> Option<DatabaseProcess> {
    let ada =
        person("ada", "userPassword: {SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=\ndescription: sales@example.org\n");
    let grace = person("grace", "userPassword: hopper\nroomNumber: 10\nl: 192.0.2.0/24\n");
    let others: String = (0..others).map(|number| person(&format!("u{number}"), "")).collect();
    DatabaseProcess::slapd(&(ada + &grace + &others))
}

#[test]
fn a_login_binds_as_the_entry_that_the_filter_finds() {
    let Some(mut server) = directory(600) else { return };
    let mut node = Node::prepare();
    let filter = "(&(objectClass=inetOrgPerson) \\\n (|(mail=%u)(description=%u)))";
    let text = format!(
        "hosts = {} 127.0.0.1:{}\ntls = yes\ntls_ca_cert_file = {}\nldap_version = 3\nauth_bind = yes\n\
         dn = cn=roost,o=mail\ndnpass = {DB_PASSWORD}\nbase = o=mail\nscope = subtree\n\
         pass_filter = {filter}\npass_attrs = mail=user,l=allow_nets\nuser_filter = {filter}\n\
         user_attrs = mail=user, =mail=%{{ldap:title:maildir}}:~/Mail, roomNumber=quota_rule=*:bytes=%$\n\
         iterate_filter = (mail=*)\niterate_attrs = mail=user\n",
        testkit::reserve_port(),
        server.port,
        server.path("ca.pem")
    );
    use_database(&mut node, "ldap", &text);
    assert_eq!([ADA, "sales@example.org"].map(|user| login(&node, user, "secret")), ["OK", "OK"]);
    for (user, password) in
        [(ADA, "wrong"), (ADA, ""), ("ad*", "secret"), ("x)(uid=ada", "secret"), (GRACE, "hopper")]
    {
        assert_eq!(login(&node, user, password), REFUSED, "{user} {password}");
    }
    assert_eq!(
        ["sales@example.org", GRACE, "a*@example.org"].map(|user| deliver(&node, user, "one")),
        [250, 552, 550]
    );
    assert_eq!(node.inbox_subjects(ADA), ["one"]);
    assert!(node.path("mail/example.org/ada/Mail/new").exists());
    // This user is beyond the server's size limit for one search.
    assert!(node.roost(&["quota", "get", "-u", "u599*"]).ok().contains("u599@example.org"));
    survives_an_outage(&node, &mut server);
    refuses_an_untrusted_server(&mut node, &server);
}

#[test]
fn a_login_reads_the_hash_or_binds_with_a_dn_template() {
    let Some(server) = directory(0) else { return };
    let mut node = Node::prepare();
    node.edit_config("[auth]\n", "[auth]\nusername_format = \"%n\"\n");
    node.edit_config("[mail]\n", "[mail]\naccount_dir = \"{user}\"\n");
    let keys = format!(
        "driver = \"ldap\"\nurl = \"ldap://127.0.0.1:{}\"\ndn = \"cn=roost,o=mail\"\ndnpass = {DB_PASSWORD:?}\n\
         base = \"o=mail\"\npass_filter = \"(uid=%u)\"",
        server.port
    );
    use_keys(&mut node, &keys);
    assert_eq!(deliver(&node, "ada@any.example", "one"), 250);
    assert_eq!(node.inbox_subjects("ada"), ["one"]);
    assert!(!config_command(&node, "show").ok().contains(DB_PASSWORD));
    let attempts = |node: &Node| ["secret", "wrong", ""].map(|password| login(node, ADA, password));
    assert_eq!(attempts(&node), ["OK", REFUSED, REFUSED]);
    node.restart_with("base =", "auth_bind = true\nauth_bind_userdn = \"uid=%n,o=mail\"\nbase =");
    assert_eq!(attempts(&node), ["OK", REFUSED, REFUSED]);
    node.restart_with("base = \"o=mail", "base = \"ou=missing,o=mail");
    assert_eq!(deliver(&node, ADA, "two"), 451);
}
