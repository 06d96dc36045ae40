//! One post-login script, run by Dovecot's `script-login` and then by Roost.

use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, GRACE};
use crate::fixtures::old_server::Session;

const SETTINGS: &str = r#"mail_plugins = quota acl
service imap {
  executable = imap after
}
service after {
  executable = script-login @DIR@/bin/after first
  user = nobody
  unix_listener after {
  }
}
protocol imap {
  mail_plugins = $mail_plugins imap_quota imap_acl
}
namespace {
  type = public
  prefix = Public.
  location = maildir:@DIR@/vmail/public
  subscriptions = no
}
plugin {
  acl = vfile
  quota = maildir
  quota_rule = *:storage=1M
}
--- vmail/public/.Staff/dovecot-acl
group=staff lrs
--- vmail/public/.Staff/cur/1.old:2,
Subject: for the staff
--- bin/after
#!/bin/sh
echo "$1 $USER $IP $LOCAL_IP $HOME" >> @DIR@/run/logins
shift
test "$USER" = ada@example.org || exit 0
export ACL_GROUPS=staff QUOTA_RULE='*:storage=3M' USERDB_KEYS="$USERDB_KEYS acl_groups quota_rule"
exec "$@"
--- accounts
ada@example.org:{PLAIN}secret::::@DIR@/vmail/ada::
grace@example.org:{PLAIN}secret::::@DIR@/vmail/grace::"#;

/// What the script has decided for both users, and what it was told.
fn effects(site: &Installation) -> [String; 2] {
    let mut ada = site.session();
    assert!(ada.request("GETQUOTAROOT INBOX").contains(" 3072)"));
    assert!(ada.request("STATUS Public.Staff (MESSAGES)").contains("MESSAGES 1"));

    let grace = Session::try_login(&Endpoint::Tcp(site.imap), GRACE, "secret");
    assert!(grace.is_err());

    let told: Vec<String> = site.node.read("run/logins").lines().map(str::to_owned).collect();
    std::fs::remove_file(site.node.path("run/logins")).unwrap();
    told.try_into().unwrap()
}

#[test]
fn a_script_gets_the_same_variables_and_has_the_same_effects() {
    let Some(mut site) = Installation::plain(SETTINGS) else { return };
    let before = effects(&site);
    assert!(before[0].starts_with(&format!("first {ADA} 127.0.0.1 127.0.0.1 /")), "{before:?}");

    site.switch(&[]);
    assert_eq!(effects(&site), before);
}
