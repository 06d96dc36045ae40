//! Two sites under an operator who takes `ROOST_OPERATOR_STEPS` random actions.

use jepsen::operator::{self, Options};
use jepsen::server::Kind;

#[test]
fn an_operator_who_follows_the_manual_neither_loses_nor_exposes_mail() -> anyhow::Result<()> {
    if let Some(why) = Kind::Roost.missing() {
        testkit::skip(&why);
        return Ok(());
    }

    let steps = testkit::size("ROOST_OPERATOR_STEPS", 20, 40);
    operator::run(&Options {
        seed: Some(testkit::seed(58_315)),
        steps,
        runs: 1,
        actions: Vec::new(),
        keep: false,
    })
}
