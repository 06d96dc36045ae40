//! Tests of the IMAP client against scripted server responses.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::Flags;

fn options(tls_mode: SourceTlsMode, master: Option<&str>) -> Options {
    let master = master.map(str::to_owned);
    let secret = Secret::Password { password: "se\"cret".into(), master };
    let credentials = Credentials { user: "ada".into(), secret };
    Options { credentials, tls_mode }
}

/// Runs a script. `S:` lines are server input, `C:` lines are expected output, and `E:` lines are expected
/// events.
fn run_script(client: &mut Client, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (who, text) = line.split_at(2);
        let text = text.trim_start();
        match who {
            "S:" => client.received(format!("{text}\r\n").as_bytes()),
            "C:" => {
                assert_eq!(client.poll(), Ok(None), "before {line}");
                assert_eq!(String::from_utf8_lossy(&client.output()), format!("{text}\r\n"));
            }
            _ => {
                let event = format!("{:?}", client.poll());
                assert!(event.contains(text), "{event} is not {text}");
            }
        }
    }
}

#[test]
fn passwords_wait_for_encryption() {
    let mut client = Client::new(options(SourceTlsMode::Required, None));
    run_script(
        &mut client,
        "S: * OK [CAPABILITY IMAP4rev1 SASL-IR STARTTLS AUTH=PLAIN] hello {5}
         C: r1 STARTTLS
         S: r1 OK begin
         E: StartTls",
    );
    client.tls_established().unwrap();
    run_script(
        &mut client,
        "C: r2 CAPABILITY
         S: * CAPABILITY IMAP4rev1 SASL-IR AUTH=PLAIN
         S: r2 OK
         C: r3 AUTHENTICATE PLAIN AGFkYQBzZSJjcmV0
         S: r3 OK [CAPABILITY IMAP4rev1 QRESYNC CONDSTORE] in
         C: r4 ENABLE QRESYNC
         S: * ENABLED QRESYNC
         S: r4 OK
         E: Ready",
    );
    assert!(client.has_condstore());

    let mut client = Client::new(options(SourceTlsMode::Required, None));
    client.received(b"* OK [CAPABILITY IMAP4rev1] hello\r\n");
    assert_eq!(client.poll(), Err(ImapClientError::NoEncryption));

    let mut client = Client::new(options(SourceTlsMode::IfOffered, None));
    client.received(b"* OK [CAPABILITY IMAP4rev1 STARTTLS] hello\r\n");
    assert_eq!(client.poll(), Ok(None));
    client.received(b"r1 OK begin\r\n* OK injected\r\n");
    assert_eq!(client.poll(), Err(ImapClientError::Wire(WireError::NoImap)));
}

#[test]
fn master_login_uses_whichever_mechanism_is_offered() {
    let mut client = Client::new(options(SourceTlsMode::IfOffered, Some("root")));
    run_script(
        &mut client,
        "S: * OK old
         C: r1 CAPABILITY
         S: r1 BAD what
         C: r2 LOGIN \"ada*root\" \"se\\\"cret\"
         S: r2 OK
         C: r3 CAPABILITY
         S: * CAPABILITY IMAP4
         S: r3 OK
         E: Ready",
    );
    let mut client = Client::new(options(SourceTlsMode::Encrypted, Some("root")));
    run_script(
        &mut client,
        "S: * OK [CAPABILITY IMAP4rev1 AUTH=PLAIN] x
         C: r1 AUTHENTICATE PLAIN
         S: +
         C: YWRhAHJvb3QAc2UiY3JldA==
         S: r1 NO [AUTHENTICATIONFAILED] wrong
         E: LoginRefused(\"[AUTHENTICATIONFAILED] wrong\")",
    );
}

#[test]
fn a_token_is_sent_by_xoauth2_and_a_failure_challenge_is_answered() {
    let with_token = || {
        let credentials = Credentials { user: "ada".into(), secret: Secret::Token("t0k".into()) };
        Client::new(Options { credentials, tls_mode: SourceTlsMode::Encrypted })
    };
    let mut client = with_token();
    run_script(
        &mut client,
        "S: * OK [CAPABILITY IMAP4rev1 AUTH=PLAIN AUTH=XOAUTH2] x
         C: r1 AUTHENTICATE XOAUTH2
         S: +
         C: dXNlcj1hZGEBYXV0aD1CZWFyZXIgdDBrAQE=
         S: + e30=
         C:
         S: r1 NO expired
         E: LoginRefused(\"expired\")",
    );
    run_script(&mut with_token(), "S: * OK [CAPABILITY IMAP4rev1 AUTH=PLAIN] x\nE: NoTokens");
}

#[test]
fn brackets_group_words_only_in_the_names_of_fetch_items() {
    let hear = |line: String| {
        let mut client = ready();
        client.received(format!("{line}\r\n").as_bytes());
        let Ok(Some(Event::Response(response))) = client.poll() else { panic!("{line}") };
        response
    };
    for name in ["a[b", "[", "x]y[", "BODY[", "NIL"] {
        let expected = Response::Status(name.into(), vec![("MESSAGES".into(), 2)]);
        assert_eq!(hear(format!("* STATUS {name} (MESSAGES 2)")), expected);
    }
    let line = "* 1 FETCH (FLAGS (to[do) BODY[HEADER.FIELDS (\"MESSAGE-ID\")] {7}\r\n<a>\r\n\r\n UID 4)";
    let Response::Fetched(fetched) = hear(line.into()) else { panic!("{line}") };
    assert_eq!((fetched.uid, fetched.id), (Some(4), Some(b"<a>".to_vec())));
}

#[test]
fn the_longest_prefix_selects_the_namespace() {
    let prefixes = |all: &[&str]| all.iter().map(|prefix| prefix.as_bytes().to_vec()).collect();
    for (own, foreign, wire, space) in [
        (&["INBOX."][..], &["user.", ""][..], "inbox", SourceNamespaceKind::Personal),
        (&["INBOX."], &["user.", ""], "INBOX.Plans", SourceNamespaceKind::Personal),
        (&["INBOX."], &["user.", ""], "Plans", SourceNamespaceKind::SharedAtRoot),
        (&["INBOX."], &["user.", ""], "user.bob", SourceNamespaceKind::Shared),
        (&["INBOX.", "Old."], &[], "Old.2019", SourceNamespaceKind::Personal),
        (&["INBOX."], &[], "Plans", SourceNamespaceKind::Undeclared),
        (&["INBOX."], &["INBOX.shared."], "INBOX.shared.bob", SourceNamespaceKind::Shared),
        (&[""], &["", "Public/"], "Plans", SourceNamespaceKind::Personal),
        (&[], &[], "Plans", SourceNamespaceKind::Personal),
    ] {
        let namespace = Namespace { own: prefixes(own), foreign: prefixes(foreign) };
        assert_eq!(namespace.kind_of(wire.as_bytes()), space, "{wire} in {own:?} {foreign:?}");
    }
}

fn ready() -> Client {
    ready_with("IMAP4rev1 NAMESPACE")
}

fn ready_with(capabilities: &str) -> Client {
    let mut client = Client::new(options(SourceTlsMode::Encrypted, None));
    run_script(&mut client, &format!("S: * PREAUTH [CAPABILITY {capabilities}] x\nE: Ready"));
    client
}

#[test]
fn savedate_is_fetched_if_the_server_supports_it() {
    let mut client = ready_with("IMAP4rev1 SAVEDATE");
    client.send_command(&Command::Bodies(vec![4]));
    assert_eq!(client.output(), b"r1 UID FETCH 4 (UID INTERNALDATE SAVEDATE BODY.PEEK[])\r\n");
}

#[test]
fn unquotable_names_are_sent_as_literals_after_a_continuation() {
    let mut client = ready();
    client.send_command(&Command::Examine("caf\u{e9}".into()));
    client.send_command(&Command::Present);
    assert_eq!(client.output(), b"r1 EXAMINE {5}\r\n");
    client.received(b"+ go on\r\n");
    assert_eq!(client.poll(), Ok(None));
    assert_eq!(client.output(), "caf\u{e9}\r\nr2 UID SEARCH ALL\r\n".as_bytes());

    client.send_command(&Command::Status(b"a\0".to_vec()));
    client.send_command(&Command::Bodies(vec![1, 2, 3, 7]));
    assert_eq!(client.output(), b"r3 STATUS {2}\r\n");
    client.received(b"r3 BAD no such thing\r\n");
    assert_eq!(client.poll(), Ok(Some(Event::Done(3, Some("no such thing".into())))));
    assert_eq!(client.output(), b"r4 UID FETCH 1:3,7 (UID INTERNALDATE BODY.PEEK[])\r\n");
}

/// Sample responses in the forms that different servers use.
const RESPONSES: &str = "* NAMESPACE ((\"INBOX.\" \".\")) NIL ((\"Shared.\" \".\"))\r\n\
    * LIST (\\HasNoChildren \\Sent) \".\" \"INBOX.Sent \\\"x\\\"\"\r\n* LIST (\\Noselect) NIL {3}\r\nA B\r\n\
    * LSUB () \"/\" Plain\r\n* STATUS \"A\" (MESSAGES 3 UIDNEXT 9 UIDVALIDITY 77 HIGHESTMODSEQ 12)\n\
    * OK [UIDVALIDITY 77] yes\r\n* OK [NOMODSEQ] no\r\n* 3 EXISTS\r\n* VANISHED (EARLIER) 41,43:116\r\n* SEARCH 2 84 882\r\n\
    \r\n* 1 FETCH (FLAGS (\\Seen \\Recent work) UID 5 RFC822.SIZE 44 INTERNALDATE \"17-Jul-1996 02:44:25 -0700\" MODSEQ (5))\r\n\
    * 2 FETCH (UID 6 SAVEDATE \" 1-Jan-1970 00:00:09 +0000\" BODY[] {12}\r\n{5}\r\nhello\r\n INTERNALDATE \" 1-Jan-1970 00:00:01 +0000\")\r\n\
    * 3 FETCH (BODY[] \"short\" SAVEDATE NIL UID 7)\r\n* 4 FETCH (BODY[] {0}\r\n UID 8)\r\n* 5 FETCH (BODY[] NIL UID 9)\r\nr1 OK done\r\n";

/// Returns the pending events and, separately, the concatenated body bytes.
fn drain_events(client: &mut Client) -> (Vec<Event>, Vec<u8>) {
    let (mut events, mut octets) = (Vec::new(), Vec::new());
    while let Some(event) = client.poll().unwrap() {
        match event {
            Event::Octets(more) => octets.extend_from_slice(&more),
            event @ (Event::StartTls | Event::Ready | Event::Response(_) | Event::Done(..)) => {
                events.push(event)
            }
        }
    }
    (events, octets)
}

#[test]
fn responses_parse_the_same_however_the_input_is_split() {
    let mut whole = ready();
    whole.send_command(&Command::Present);
    whole.received(RESPONSES.as_bytes());
    let (events, octets) = drain_events(&mut whole);
    assert_eq!(octets, b"{5}\r\nhello\r\n");
    let responses: Vec<&Response> = events
        .iter()
        .filter_map(|event| if let Event::Response(heard) = event { Some(heard) } else { None })
        .collect();
    let flags: Flags = ["\\Seen", "work"].iter().map(|flag| model::Flag::parse(flag).unwrap()).collect();
    let first = FetchedItems {
        uid: Some(5),
        flags: Some(flags),
        internal_date: Some(837_596_665),
        save_date: None,
        size: Some(44),
        id: None,
        text: None,
    };
    let with = |uid, text| FetchedItems { uid: Some(uid), text, ..FetchedItems::default() };
    let listed = |wire: &str, separator, is_empty_name, special_use| SourceListEntry {
        wire: wire.into(),
        separator,
        is_empty_name,
        special_use,
    };
    let expected = [
        Response::Namespace(Namespace { own: vec![b"INBOX.".to_vec()], foreign: vec![b"Shared.".to_vec()] }),
        Response::Listed(listed("INBOX.Sent \"x\"", Some('.'), false, Some(model::SpecialUse::Sent))),
        Response::Listed(listed("A B", None, true, None)),
        Response::Subscribed(listed("Plain", Some('/'), false, None)),
        Response::Status(
            b"A".to_vec(),
            [("MESSAGES", 3), ("UIDNEXT", 9), ("UIDVALIDITY", 77), ("HIGHESTMODSEQ", 12)]
                .map(|(name, number)| (name.to_owned(), number))
                .to_vec(),
        ),
        Response::Code("UIDVALIDITY".into(), 77),
        Response::Code("NOMODSEQ".into(), 0),
        Response::Exists(3),
        Response::Vanished(vec![(41, 41), (43, 116)]),
        Response::Found(vec![2, 84, 882]),
        Response::Fetched(first),
        Response::Fetched(FetchedItems {
            internal_date: Some(1),
            save_date: Some(9),
            ..with(6, Some(FetchedBody::Streamed))
        }),
        Response::Fetched(with(7, Some(FetchedBody::Inline(b"short".to_vec())))),
        Response::Fetched(with(8, Some(FetchedBody::Streamed))),
        Response::Fetched(with(9, None)),
    ];
    assert_eq!(responses, expected.iter().collect::<Vec<_>>());
    assert_eq!(events.last(), Some(&Event::Done(1, None)));

    let mut random = StdRng::seed_from_u64(testkit::seed(0));
    for _ in 0..200 {
        let mut client = ready();
        client.send_command(&Command::Present);
        let (mut events_cut, mut octets_cut) = (Vec::new(), Vec::new());
        let mut rest = RESPONSES.as_bytes();
        while !rest.is_empty() {
            let (now, later) = rest.split_at(random.random_range(0..=rest.len().min(40)));
            client.received(now);
            let (events, octets) = drain_events(&mut client);
            events_cut.extend(events);
            octets_cut.extend(octets);
            rest = later;
        }
        assert_eq!((&events_cut, &octets_cut), (&events, &octets));
    }
}

#[test]
fn garbage_is_rejected_or_ignored_without_a_panic() {
    let mut random = StdRng::seed_from_u64(testkit::seed(0));
    for _ in 0..5000 {
        let mut client = ready();
        client.send_command(&Command::Present);
        let mut said = RESPONSES.as_bytes().to_vec();
        for _ in 0..random.random_range(1..6) {
            let at = random.random_range(0..said.len());
            let odd = b"(){}\"\\\r\n *+[]0\xff"[random.random_range(0..15)];
            if random.random_bool(0.5) { said[at] = odd } else { said.insert(at, odd) }
        }
        client.received(&said);
        while let Ok(Some(_)) = client.poll() {}
    }
    let mut client = ready();
    client.received(b"* LIST (");
    client.received(&b"(".repeat(100_000)[..]);
    client.received(b"\r\n");
    assert_eq!(client.poll(), Err(ImapClientError::Wire(WireError::NoImap)));
}
