//! Two servers and an arbiter.

use rpc::admin::{Call, CommandForwardError, ForwardContext};
use rpc::tls::{NodeTls, Pems};

use super::machine::Machine;
use crate::fixtures::node::{ADA, TIMEOUT, eventually};

#[test]
fn two_servers_and_an_arbiter_survive_the_loss_of_any_one() {
    let first = Machine::first();
    let second = first.invite("node");
    assert!(second.roost("config check").stderr.contains("no spare vote"));
    let drained = first.roost("cluster drain 2");
    assert!(
        drained.stderr.contains("do not stop node 2") && !drained.stdout.contains("can be stopped"),
        "{drained:?}"
    );
    first.roost("cluster undrain 2").ok();

    let arbiter = first.invite("arbiter");
    assert!(!arbiter.path("etc/pki/ca.key").exists());
    first.verdict(0, "3 of 3 nodes ready");
    assert!(!second.roost("config check").stderr.contains("no spare vote"));
    first.roost("invite arbiter").fails(65);
    first.roost("cluster transfer-leader 3").fails(65);

    let mut machines = [first, second, arbiter];
    for (lost, survivor) in [(0, 1), (1, 0), (2, 0)] {
        machines[lost].kill();
        eventually("the others take mail", || {
            machines[survivor].accepts(ADA, &format!("without {lost}")).then_some(())
        });
        machines[survivor].verdict(1, &format!("a{} is down", lost + 1));

        // The survivor can also start while the other server is down.
        if lost == 0 {
            machines[survivor].kill();
            machines[survivor].start();
        }
        machines[lost].start();
        machines[survivor].verdict(0, "3 of 3 nodes ready");
    }

    machines[1].waits_for(&["without 0", "without 1", "without 2"]);
    let arbiter = &machines[0].nodes()[2];
    assert!(arbiter["arbiter"] == true && arbiter["buckets"] == 0 && arbiter["role"] == "voter", "{arbiter}");
    assert!(machines[0].roost("cluster drain 2").ok().contains("can be stopped"));
}

#[test]
fn the_certificate_of_an_arbiter_runs_no_command() {
    let first = Machine::first();
    let arbiter = first.enrol("arbiter");
    let [ca, certificate, key] = ["etc/pki/ca.pem", "state/node.pem", "etc/pki/node.key"]
        .map(|name| std::fs::read_to_string(arbiter.path(name)).unwrap());
    let pems = Pems { ca: &ca, certificate: &certificate, key: &key };
    let tls = NodeTls::new(rpc::PeerIdentity::arbiter("a", 2), pems).unwrap();

    let call = Call { arguments: vec!["who".to_owned()], forwarded: Some(ForwardContext::default()) };
    let begun = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let channel = rpc::peer::site_channel(tls, "a", vec![first.peer.to_string()]);
        rpc::admin::begin(channel, &call, TIMEOUT).await.map(drop)
    });
    assert!(
        matches!(&begun, Err(CommandForwardError::Refused(why)) if why.contains("may not run")),
        "{begun:?}"
    );
}
