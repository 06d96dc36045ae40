//! Follows the numbered steps of `docs/setup/first-node.md` with Debian's Postfix, and compares the output that it shows.
//! Private namespaces keep the machine unchanged, so no path, address or port is replaced. `delivery::mail_servers` tests Exim.

use std::path::Path;

use crate::delivery::mail_servers::Postfix;
use crate::fixtures::guide::{INSTALLED, Step, commands, edit_config, follow};
use crate::fixtures::old_server::has_tool;

const GUIDE: &str = include_str!("../../../../docs/setup/first-node.md");

/// A machine with the address 10.0.0.1, the package and a running Postfix. A function stands in for systemd.
const MACHINE: &str = r#"
ip address add 10.0.0.1/32 dev lo
postfix start

systemctl() {
    [ "$*" = "enable --now roost" ] || return 0
    roost serve > /run/log 2>&1 &
    until roost check > /dev/null; do kill -0 $!; sleep 0.05; done
}
swaks() {
    command swaks "$@"
    until [ -z "$(postqueue -j)" ]; do sleep 0.05; done
}
trap 'cat /run/log >&2' EXIT
"#;

/// By default, Postfix would remember for hours that the user was unknown.
const ADD_THE_REFUSED_USER: &str = r#"
echo 'nobody@example.org:{PLAIN}secret' >> /etc/roost/users
until command swaks --server 10.0.0.1 --from me@example.net --to nobody@example.org --quit-after RCPT; do sleep 1; done
"#;

fn steps() -> Vec<Step> {
    let (numbered, _) = GUIDE.split_once("\n## Next steps").unwrap();
    let (before_exim, rest) = numbered.split_once("\n### Exim").unwrap();
    let (_, after_exim) = rest.split_once("\n## ").unwrap();

    let mut steps = Vec::new();
    for block in [before_exim, after_exim].into_iter().flat_map(|part| part.split("```").skip(1).step_by(2)) {
        match block.split_once('\n').unwrap() {
            ("console", session) => steps.extend(commands(session)),
            ("toml", keys) => steps.push(Step { script: edit_config(keys), shown: Vec::new() }),
            ("ini", lines) => {
                let script = format!("echo '{lines}' >> /etc/postfix/main.cf");
                steps.push(Step { script, shown: Vec::new() });
            }
            (language, _) => panic!("no way to follow a block of {language:?}"),
        }
    }
    steps
}

#[test]
fn the_guide_leads_to_a_node_that_takes_and_serves_mail() {
    let tools = ["/usr/bin/swaks", "/usr/bin/curl", "/usr/bin/openssl", "/usr/bin/ip"];
    if !Postfix::can_start() || !tools.into_iter().all(has_tool) {
        return testkit::skip("Postfix, a client, or root to start Postfix, is missing");
    }
    if !Path::new("/proc/net/if_inet6").exists() {
        return testkit::skip_unsupported("this kernel has no IPv6");
    }

    let mut steps = steps();
    steps.push(Step { script: ADD_THE_REFUSED_USER.to_owned(), shown: Vec::new() });
    follow(&[INSTALLED, MACHINE].concat(), &steps);
}
