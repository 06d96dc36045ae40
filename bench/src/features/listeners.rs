//! The listeners that a benchmark's server does not have by default, and an MTA that takes what they send.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use anyhow::Result;
use jepsen::server::Setup;

pub(super) const API_TOKEN: &str = "the-token-of-a-benchmark-on-loopback";

#[derive(Clone, Copy)]
pub(super) struct Listeners {
    pub(super) submission: SocketAddr,
    /// JMAP in Roost, and doveadm's HTTP API in Dovecot.
    pub(super) web: SocketAddr,
    relay: SocketAddr,
}

impl Listeners {
    /// The MTA runs until the process ends.
    pub(super) fn reserve() -> Result<Self> {
        let mta = TcpListener::bind("127.0.0.1:0")?;
        let relay = mta.local_addr()?;
        std::thread::spawn(move || {
            for stream in mta.incoming().flatten() {
                std::thread::spawn(|| discard_mail(stream));
            }
        });

        Ok(Self { submission: testkit::reserve_port(), web: testkit::reserve_port(), relay })
    }

    pub(super) fn add_to(self, setup: &mut Setup) {
        let Self { submission, web, relay } = self;

        setup.listen += &format!("submission = [\"{submission}\"]\njmap = [\"{web}\"]\n");
        setup.sections += &format!(
            "[relay]\nto = [\"{relay}\"]\n\
             [[api.tokens]]\nname = \"bench\"\ntoken = \"{API_TOKEN}\"\nscope = \"admin\"\n"
        );

        setup.dovecot += &format!(
            "protocols = $protocols submission\nsubmission_relay_host = {}\nsubmission_relay_port = {}\n\
             service submission {{\n  service_count = 256\n}}\n\
             service submission-login {{\n  chroot =\n  service_count = 0\n  inet_listener submission {{\n    port = {}\n  }}\n}}\n\
             doveadm_api_key = {API_TOKEN}\n\
             service doveadm {{\n  service_count = 256\n  inet_listener http {{\n    port = {}\n  }}\n}}\n",
            relay.ip(),
            relay.port(),
            submission.port(),
            web.port(),
        );
    }
}

fn discard_mail(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.write_all(b"220 mta.example.org\r\n")?;

    let mut lines = BufReader::new(stream.try_clone()?).lines();
    while let Some(line) = lines.next().transpose()? {
        if line == "DATA" {
            stream.write_all(b"354 Go on\r\n")?;
            while lines.next().transpose()?.is_some_and(|line| line != ".") {}
        }
        stream.write_all(if line == "QUIT" { b"221 Bye\r\n" } else { b"250 Done\r\n" })?;
    }
    Ok(())
}
