//! The fuzz target for network input other than the mail protocols.

use bytes::Bytes;
use futures::FutureExt;
use replication::wire;
use tokio::io::AsyncReadExt;

use super::deflate::Deflate;
use super::edge_protocol::{EdgeRequest, receive};

/// Each parser must end without a panic.
pub fn connection(data: &[u8]) {
    let read = async {
        drop(super::proxy_protocol::read(&mut &*data).await);
        drop(receive::<EdgeRequest>(&mut &*data).await);
        drop(
            Deflate::new(tokio::io::join(data, tokio::io::sink()), Bytes::new())
                .take(1 << 16)
                .read_to_end(&mut Vec::new())
                .await,
        );
    };
    assert!(read.now_or_never().is_some(), "a parser waits after the end of its input");

    drop(session::export::SessionExport::read(Bytes::copy_from_slice(data)).map(|export| export.protocol()));
    drop((
        wire::decode_record(data),
        wire::decode_version(data),
        wire::decode_query(data),
        wire::decode_answer(data),
        wire::decode_wanted(data),
    ));
    rpc::relay::fuzz(data);
    rpc::replication::fuzz(data);
    locking::server::fuzz::messages(data);
}
