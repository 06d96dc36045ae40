//! The commands with which a visitor kills a node and cuts the link while mail arrives. The README has the same, and the
//! gate runs them there.

/// Each step's title and its commands, for a POSIX shell. `ROOST` and `DIR` stand for the program and the demo's directory.
const STEPS: [(&str, &str); 4] = [
    (
        "Give yourself a command for each site",
        "a() { ROOST --config DIR/a1/roost.toml \"$@\"; }
b() { ROOST --config DIR/b1/roost.toml \"$@\"; }
count() { \"$1\" fetch ada@example.org hdr.subject subject tour | sort -u | grep -c tour; }",
    ),
    (
        "Put Ada's account on node a2, and send her 30 messages, retrying as an MTA would",
        "a cluster move ada@example.org a2
for n in $(seq 30); do
  until echo \"Subject: tour $n\" | a deliver -d ada@example.org; do sleep 1; done; sleep 0.5
done &",
    ),
    (
        "While they arrive, kill that node, cut the link between the sites, and deliver one more at site b",
        "kill -9 \"$(cat DIR/a2/pid)\"
b replication pause a
echo 'Subject: tour at b' | b deliver -d ada@example.org
wait $!
a check | grep WARNING",
    ),
    (
        "Mend the link. Both sites end with all 31 messages",
        "b replication resume a
until [ \"$(count a) $(count b)\" = '31 31' ]; do sleep 0.2; done; count a; count b",
    ),
];

pub(super) fn text(program: &str, directory: &str) -> String {
    let mut text = "\nA tour, to paste into another terminal\n".to_owned();
    for (title, commands) in STEPS {
        text += &format!("  # {title}\n");
        for line in commands.lines() {
            let pieces: Vec<_> = line.split("DIR").map(|piece| piece.replace("ROOST", program)).collect();
            text += &format!("  {}\n", pieces.join(directory));
        }
    }
    text
}

/// As one word of a shell.
pub(super) fn quoted(path: &std::path::Path) -> String {
    let text = path.display().to_string();
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/-_.".contains(letter));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readme_has_the_same_tour() {
        let readme = include_str!("../../../../README.md");
        for (_, commands) in STEPS {
            let commands = commands.replace("ROOST", "target/debug/roost").replace("DIR", "/tmp/roost-demo");
            assert!(readme.contains(&format!("```sh\n{commands}\n```")), "{commands}");
        }
    }

    #[test]
    fn a_path_stays_one_word() {
        let tour = text(&quoted("/DIR/roost".as_ref()), &quoted("/ada's ROOST".as_ref()));
        assert!(tour.contains(r"a() { /DIR/roost --config '/ada'\''s ROOST'/a1/roost.toml"), "{tour}");
    }
}
