//! Runs the comparison of two Roost sites with two replicating Dovecots once, with little mail. It checks no speed.

use jepsen::compare_sites;
use jepsen::hosts::missing;

use crate::hosts;

#[test]
#[ignore = "soak: tests a benchmark"]
fn both_pairs_replicate_all_messages() -> anyhow::Result<()> {
    if let Some(why) = compare_sites::missing() {
        testkit::skip(&why);
        return Ok(());
    }
    let command =
        "compare-sites --rounds 1 --deliveries 5 --backlog 40 --accounts 2 --copy 20 --unchanged 50 --cut 1";
    hosts::run(missing(), &command.split(' ').collect::<Vec<_>>())
}
