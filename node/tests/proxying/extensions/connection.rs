//! COMPRESS (RFC 4978) and UNAUTHENTICATE (RFC 8437), at the owner and through another node.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder};
use testkit::LineClient;

use crate::site::site_with;
use crate::world::{ADA, BOB, Client, InProcessNode, message};

struct Compressed {
    encoder: DeflateEncoder<TcpStream>,
    decoder: DeflateDecoder<Vec<u8>>,
}

impl Read for Compressed {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoder.get_ref().is_empty()
            && let count @ 1.. = self.encoder.get_mut().read(buffer)?
        {
            self.decoder.write_all(&buffer[..count])?;
            self.decoder.flush()?;
        }
        let count = buffer.len().min(self.decoder.get_ref().len());
        self.decoder.get_mut().drain(..count).as_slice().read(buffer)
    }
}

impl Write for Compressed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.encoder.write_all(bytes)?;
        self.flush().map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.encoder.flush()
    }
}

fn compress(plain: &mut Client) -> LineClient<Compressed> {
    plain.command("c COMPRESS DEFLATE", "c OK");
    LineClient::new(Compressed {
        encoder: DeflateEncoder::new(plain.stream.try_clone().unwrap(), Compression::fast()),
        decoder: DeflateDecoder::new(Vec::new()),
    })
}

#[test]
fn compression_survives_handovers_and_ends_with_unauthenticate() {
    let site = site_with(|config| config.auth.unauthenticate = true);
    site.assign(ADA, 2);
    site.assign(BOB, 3);
    let text = message("large", 600_000);
    for edge in [1, 2] {
        let mut plain = site.node(edge).imap(ADA);
        plain.command("e ENABLE UIDONLY", "e OK");
        plain.command("s SELECT INBOX", "s OK");
        let mut client = compress(&mut plain);
        for owner in [3, 1, 2] {
            client.command(&format!("a APPEND INBOX {{{}+}}\r\n{text}", text.len()), "a OK");
            site.relocate(ADA, owner);
            assert!(client.command("f UID FETCH * BODY[]", "f OK").contains(&text));
            client.command("c COMPRESS DEFLATE", "c NO [COMPRESSIONACTIVE]");
        }
        assert!(client.stream.decoder.total_in() < 300_000);
        client.command("u UNAUTHENTICATE", "u OK");
        plain.command("s SELECT INBOX", "s BAD");
        plain.command(&format!("l LOGIN {BOB} secret"), "l OK");
        assert!(plain.command("s SELECT INBOX", "s OK").contains("* 0 EXISTS"));
        plain.command("q SEARCH ALL", "q OK");
        site.wait_for_sessions(ADA, 2, 0);
        plain.command(
            &format!("u UNAUTHENTICATE\r\nl LOGIN {ADA} secret\r\ns STATUS INBOX (MESSAGES)"),
            &format!("* STATUS \"INBOX\" (MESSAGES {})", edge * 3),
        );
    }
}

#[test]
fn compressed_input_has_the_limits_of_plain_input() {
    let node = InProcessNode::alone_with(|_| ());
    let mut plain = node.imap(ADA);
    let mut client = compress(&mut plain);
    client.command(&format!("a NOOP {}", "x".repeat(5 << 20)), "a BAD [TOOBIG]");
    client.command("b NOOP", "b OK");
    plain.send(&[0xff; 16]);
    assert!(client.read_rest().is_empty());
}

#[test]
fn a_client_behind_a_proxy_cannot_log_in_again() {
    let trust: fn(&mut config::Config) = |config| {
        config.auth.unauthenticate = true;
        config.auth.trusted_networks = vec!["127.0.0.0/8".parse().unwrap()];
    };
    for configure in [trust, |_| ()] {
        let node = InProcessNode::alone_with(configure);
        assert!(
            !node
                .imap(ADA)
                .command("c CAPABILITY\r\nu UNAUTHENTICATE", "u BAD")
                .contains("DEFLATE UNAUTHENTICATE")
        );
    }
}
