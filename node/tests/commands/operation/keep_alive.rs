//! A client that keeps its HTTP connection open learns from each reply whether it can use it again.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use crate::fixtures::node::{Node, TIMEOUT};

const ADA: &str = "Basic YWRhQGV4YW1wbGUub3JnOnNlY3JldA==";
const PANEL: &str = "Bearer admin-token";

/// Returns the reply's status, and whether it announces the end of the connection.
fn post(address: SocketAddr, path: &str, credentials: &str, rest: &str) -> (u16, bool) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nAuthorization: {credentials}\r\nContent-Type: application/json\r\n{rest}"
    );
    stream.write_all(request.as_bytes()).unwrap();

    let lines = BufReader::new(stream).lines().map(Result::unwrap);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    (head[0][9..12].parse().unwrap(), head.iter().any(|line| line.eq_ignore_ascii_case("connection: close")))
}

#[test]
fn a_reply_that_comes_before_the_body_says_that_the_connection_ends() {
    let [api, jmap] = [(); 2].map(|()| testkit::reserve_port());
    let node = Node::prepare().with_listen(&format!("admin_http = \"{api}\"\njmap = [\"{jmap}\"]"));
    let _node = node
        .with_sections("[api]\ntokens = [{ name = 'panel', token = 'admin-token', scope = 'admin' }]")
        .started();
    let mailboxes = "/api/v1/accounts/ada@example.org/mailboxes";

    for withheld in ["Content-Length: 2\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n"] {
        assert_eq!(post(api, mailboxes, "Bearer wrong", withheld), (401, true));
        assert_eq!(post(api, "/api/v1/nothing", PANEL, withheld), (404, true));
        assert_eq!(post(jmap, "/nothing", ADA, withheld), (404, true));
        assert_eq!(post(jmap, "/jmap/api", "", withheld), (401, true));
    }

    for whole in ["Content-Length: 2\r\n\r\n[]", "Transfer-Encoding: chunked\r\n\r\n2\r\n[]\r\n0\r\n\r\n"] {
        assert_eq!(post(api, mailboxes, PANEL, whole), (400, false));
        assert_eq!(post(jmap, "/jmap/api", ADA, whole), (400, false));
    }
    assert_eq!(post(api, mailboxes, "Bearer wrong", "Content-Length: 0\r\n\r\n"), (401, false));
}
