//! Follows `docs/setup/hosting.md`, and compares the output that it shows.

use crate::fixtures::guide::{INSTALLED, Step, commands, edit_config, follow};
use crate::fixtures::node::has_root;
use crate::fixtures::old_server::has_tool;

const GUIDE: &str = include_str!("../../../../docs/setup/hosting.md");

/// A first node with Ada. A function stands in for systemd.
const MACHINE: &str = r#"
systemctl() {
    if [ -f /run/pid ]; then
        kill "$(cat /run/pid)"
        while kill -0 "$(cat /run/pid)" 2> /dev/null; do sleep 0.05; done
    fi
    roost serve > /run/log 2>&1 &
    echo $! > /run/pid
    until roost check > /dev/null; do kill -0 $!; sleep 0.05; done
}
trap 'cat /run/log >&2' EXIT

roost init --address 127.0.0.1:7001
echo 'ada@example.org:{PLAIN}secret' >> /etc/roost/users
systemctl start roost
"#;

fn steps() -> Vec<Step> {
    let mut steps = Vec::new();
    for block in GUIDE.split("```").skip(1).step_by(2) {
        let script = match block.split_once('\n').unwrap() {
            ("console", session) => {
                steps.extend(commands(session));
                continue;
            }
            ("toml", entry) if entry.starts_with("[[") => {
                format!("cat >> /etc/roost/roost.toml <<'END'\n{entry}END")
            }
            ("toml", keys) => edit_config(keys),
            (language, _) => panic!("no way to follow a block of {language:?}"),
        };
        steps.push(Step { script, shown: Vec::new() });
    }
    steps
}

#[test]
fn the_guide_leads_to_a_site_with_a_customer() {
    if has_root()
        && ["/usr/bin/curl", "/usr/bin/jq", "/usr/bin/openssl", "/usr/bin/ip"].into_iter().all(has_tool)
    {
        follow(&[INSTALLED, MACHINE].concat(), &steps());
    }
}
