//! Keys that an edge or an arbiter accepts, but does not use.

use super::machine::Machine;

const NO_EFFECT: &str = "has no effect";

/// `sections` sets one key that the role ignores, and one that it uses.
fn warns_and_starts(role: &str, sections: &str, warning: &str) {
    let first = Machine::first();
    let mut machine = first.enrol(role);
    let as_joined = machine.roost("config check");
    assert!(as_joined.code == 0 && !as_joined.stderr.contains(NO_EFFECT), "{as_joined:?}");

    machine.configure(sections);
    let assert_one_warning = |text: &str| {
        assert!(text.contains(warning) && text.matches(NO_EFFECT).count() == 1, "{text}");
    };
    for command in ["config check", "config check --syntax-only"] {
        let checked = machine.roost(command);
        assert_eq!(checked.code, 0, "{checked:?}");
        assert_one_warning(&checked.stderr);
    }

    machine.start();
    assert_one_warning(&machine.log());
}

#[test]
fn an_edge_warns_only_of_a_key_that_it_ignores_and_starts() {
    warns_and_starts(
        "edge",
        "[auth]\nusername_chars = 'abc'\n[limits]\nlogin_attempts = 2",
        "auth.username_chars has no effect on an edge: the full nodes enforce their own value, so set it there",
    );
}

#[test]
fn an_arbiter_warns_only_of_a_key_that_it_ignores_and_starts() {
    warns_and_starts(
        "arbiter",
        "[tls]\nstarttls = true\nmin_version = '1.3'",
        "tls.starttls has no effect on an arbiter",
    );
}
