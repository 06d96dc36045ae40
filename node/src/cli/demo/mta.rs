//! Stands in for an MTA, so that the demo's users can write to each other. It passes each SMTP session to a node's LMTP.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::frontend::listener::bind_tcp;

/// `nodes` are the LMTP addresses, in the order to try them.
pub(super) fn start(address: SocketAddr, nodes: Vec<SocketAddr>) -> anyhow::Result<()> {
    let listener = TcpListener::from_std(bind_tcp(address)?)?;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(pass_on(client, nodes.clone()));
        }
    });
    Ok(())
}

async fn pass_on(client: TcpStream, nodes: Vec<SocketAddr>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let mut node = None;
    for address in nodes {
        #[expect(clippy::disallowed_methods, reason = "the demo's own nodes")]
        if let Ok(stream) = TcpStream::connect(address).await {
            node = Some(BufReader::new(stream));
            break;
        }
    }

    // The nodes probe their MTA while they start, before any of them takes mail.
    client.write_all(b"220 demo\r\n").await?;
    read_line(&mut client).await?;
    client.write_all(b"250-demo\r\n250 8BITMIME\r\n").await?;

    let mut node = node.ok_or(io::ErrorKind::NotConnected)?;
    read_reply(&mut node).await?;
    node.write_all(b"LHLO demo\r\n").await?;
    read_reply(&mut node).await?;

    let mut recipients = 0;
    loop {
        let command = read_line(&mut client).await?;
        node.write_all(&command).await?;
        let reply = read_reply(&mut node).await?;
        client.write_all(&reply).await?;

        if command.starts_with(b"RCPT") && reply.starts_with(b"2") {
            recipients += 1;
        } else if reply.starts_with(b"354") {
            let reply = pass_message(&mut client, &mut node, std::mem::take(&mut recipients)).await?;
            client.write_all(&reply).await?;
        }
    }
}

/// LMTP replies for each recipient. Returns the worst reply.
async fn pass_message(
    client: &mut BufReader<TcpStream>,
    node: &mut BufReader<TcpStream>,
    recipients: usize,
) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    while line != b".\r\n" {
        line = read_line(client).await?;
        node.write_all(&line).await?;
    }

    let mut worst = Vec::new();
    for _ in 0..recipients {
        worst = worst.max(read_reply(node).await?);
    }
    Ok(worst)
}

async fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line).await?;
    if line.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(line) }
}

/// Returns the last line.
async fn read_reply(stream: &mut BufReader<TcpStream>) -> io::Result<Vec<u8>> {
    loop {
        let line = read_line(stream).await?;
        if line.get(3) != Some(&b'-') {
            return Ok(line);
        }
    }
}
