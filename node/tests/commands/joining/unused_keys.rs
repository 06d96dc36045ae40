//! Keys that an edge or an arbiter does not use.

use super::machine::Machine;

#[test]
fn an_edge_and_an_arbiter_accept_their_files_as_joined_and_refuse_a_key_without_effect() {
    for (role, sections, key) in [
        ("edge", "[auth]\nusername_chars = 'abc'\n[limits]\nlogin_attempts = 2", "auth.username_chars"),
        ("arbiter", "[tls]\nstarttls = true\nmin_version = '1.3'", "tls.starttls"),
    ] {
        let first = Machine::first();
        let machine = first.enrol(role);
        let as_joined = machine.roost("config check");
        assert_eq!(as_joined.code, 0, "{as_joined:?}");

        machine.configure(sections);
        let checked = machine.roost("config check");
        assert_eq!(checked.code, 78, "{checked:?}");
        assert!(checked.stderr.contains(&format!("an {role} does not use {key}")), "{checked:?}");
        assert_eq!(checked.stderr.matches("does not use").count(), 1, "{checked:?}");
    }
}
