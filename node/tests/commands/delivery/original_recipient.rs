//! The address that an alias had, as the MTA passes it in ORCPT.

use crate::fixtures::nodes::{Nodes, user};

#[test]
fn sieve_tests_the_original_recipient_at_the_owner_and_through_another_node() {
    let mut nodes = Nodes::prepare(2, 2, 1);
    nodes.start_all();
    let user = user(0);
    let script =
        br#"require ["envelope", "imap4flags"]; if envelope :is "to" "info@example.org" { addflag "info"; }"#;
    nodes.roost_with(1, &["sieve", "put", &user, "on"], script).ok();
    nodes.roost(1, &["sieve", "activate", &user, "on"]).ok();

    for id in nodes.ids() {
        for parameter in ["", " ORCPT=rfc822;info@example.org"] {
            let envelope = format!("LHLO x\r\nMAIL FROM:<a@x>\r\nRCPT TO:<{user}>{parameter}\r\nDATA");
            nodes
                .connect(id, "lmtp")
                .unwrap()
                .request(&format!("{envelope}\r\nSubject: x\r\n\r\n."), "Saved");
        }
    }
    let flags = nodes.roost(1, &["fetch", "--json", &user, "flags", "all"]).json();
    let has_flag = flags.as_array().unwrap().iter().map(|message| message.to_string().contains("info"));
    assert_eq!(has_flag.collect::<Vec<_>>(), [false, true, false, true]);
}
