//! Follows `docs/migrate/switching.md` and then `going-back.md` with Debian's Dovecot and Postfix, and compares the output
//! that they show. Private namespaces keep the machine unchanged, so no path, address or port is replaced.

use crate::delivery::mail_servers::Postfix;
use crate::fixtures::guide::{INSTALLED, Step, commands, follow};
use crate::fixtures::old_server::has_tool;

const SWITCHING: &str = include_str!("../../../../docs/migrate/switching.md");
const GOING_BACK: &str = include_str!("../../../../docs/migrate/going-back.md");

/// A machine with the package, Postfix and a running Dovecot that has two virtual users. A function stands in for systemd.
/// Like systemd, it waits for all processes of a service to end.
const MACHINE: &str = r#"
rm -rf /etc/dovecot /var/lib/dovecot /var/vmail
id vmail || useradd --uid 5000 --user-group vmail
install -d -o vmail -g vmail -m 0750 /var/vmail
mkdir /etc/dovecot
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mail.example.org \
    -out /etc/dovecot/fullchain.pem -keyout /etc/dovecot/privkey.pem
hash=$(openssl passwd -6 secret)
for user in ada grace; do
    echo "$user@example.org:$hash:vmail:vmail::/var/vmail/example.org/$user" >> /etc/dovecot/users
done
cat > /etc/dovecot/dovecot.conf <<'END'
protocols = imap lmtp
listen = *
log_path = /run/log
ssl_cert = </etc/dovecot/fullchain.pem
ssl_key = </etc/dovecot/privkey.pem
mail_location = maildir:~/Maildir
mail_plugins = quota
plugin {
  quota = maildir
  quota_rule = *:storage=1G
}
passdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
userdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
service lmtp {
  unix_listener /var/spool/postfix/private/dovecot-lmtp {
    user = postfix
    mode = 0600
  }
}
END
postconf -e inet_protocols=ipv4 virtual_mailbox_domains=example.org virtual_transport=lmtp:unix:private/dovecot-lmtp
postfix start

start() {
    setsid "$@" >> /run/log 2>&1 &
    echo $! > /run/$1.group
}
systemctl() {
    case "$*" in
    "enable --now dovecot")
        start dovecot -F
        until curl --silent --user ada@example.org:secret imap://127.0.0.1 > /dev/null; do kill -0 $!; sleep 0.05; done ;;
    "enable --now roost")
        start roost serve
        until roost check > /dev/null; do kill -0 $!; sleep 0.05; done ;;
    "disable --now "*)
        kill $(cat /run/$3.group)
        while kill -0 -$(cat /run/$3.group) 2> /dev/null; do sleep 0.05; done ;;
    *) false ;;
    esac
}
sendmail() {
    command sendmail "$@"
    until grep -q 'message delivered' /run/log; do sleep 0.05; done
}
trap 'cat /run/log >&2' EXIT

systemctl enable --now dovecot
doveadm mailbox update -u ada@example.org --uid-validity 1700000000 INBOX
for subject in Welcome Lunch Minutes; do
    printf 'Subject: %s\n\nHello.\n' $subject | doveadm save -u ada@example.org
done
for subject in Welcome Agenda; do
    printf 'Subject: %s\n\nHello.\n' $subject | doveadm save -u grace@example.org
done
"#;

/// The commands of a page, up to the heading `end`.
fn steps(page: &'static str, end: &str) -> Vec<Step> {
    let (followed, _) = page.split_once(&format!("\n## {end}\n")).unwrap();

    let mut steps = Vec::new();
    for block in followed.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("console", session) => steps.extend(commands(session)),
            // The output of some other installation.
            ("text", _) => {}
            (language, _) => panic!("no way to follow a block of {language:?}"),
        }
    }

    assert!(!steps.is_empty(), "no command comes before {end:?}");
    steps
}

#[test]
fn the_guides_lead_from_dovecot_to_roost_and_back() {
    let tools = [
        "/usr/lib/dovecot/imap",
        "/usr/lib/dovecot/lmtp",
        "/usr/bin/curl",
        "/usr/bin/openssl",
        "/usr/bin/ip",
    ];
    if !Postfix::can_start() || !tools.into_iter().all(has_tool) {
        return testkit::skip("Dovecot, Postfix, a client, or root to start them, is missing");
    }

    let mut journey = steps(SWITCHING, "If it fails");
    journey.extend(steps(GOING_BACK, "If you went back without a hand-back"));

    follow(&[INSTALLED, MACHINE].concat(), &journey);
}
