//! Two sites of Roost and two Dovecots that replicate, measured once with little mail: the comparison works, whatever it says.

use std::process::Command;

use jepsen::compare_sites;
use jepsen::hosts::{self, Missing};
use jepsen::strangers::skip;

#[test]
fn both_pairs_bring_everything_to_the_other_site() -> anyhow::Result<()> {
    const NAME: &str = "both_pairs_bring_everything_to_the_other_site";
    if let Some(why) = compare_sites::missing() {
        skip(NAME, &why);
        return Ok(());
    }
    match hosts::missing() {
        None => {}
        // Whoever may not make namespaces can't run this, however much it is required.
        Some(why @ Missing::Privilege(_)) => {
            eprintln!("SKIPPED: {NAME}: {why}");
            return Ok(());
        }
        Some(why @ Missing::Tool(..)) => {
            skip(NAME, &why.to_string());
            return Ok(());
        }
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_jepsen"));
    command.args([
        "compare-sites",
        "--rounds",
        "1",
        "--deliveries",
        "5",
        "--backlog",
        "40",
        "--accounts",
        "2",
    ]);
    let output = command.args(["--copy", "20", "--unchanged", "50", "--cut", "1"]).output()?;
    let told =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{told}");
    assert!(output.status.success(), "{told}");
    Ok(())
}
