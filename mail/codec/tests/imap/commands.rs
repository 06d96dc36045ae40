//! Tests the command parser with examples from the RFCs and with malformed input.

use codec::imap::command::{
    AppendCommand, AppendLiteral, AppendMessage, Body, ListReturn, ListSelection, QresyncParameters,
    SearchReturn, SelectParameters, SortBy, StatusItem, StoreAction, ThreadAlgorithm,
};
use codec::imap::date::{Date, DateTime};
use codec::imap::metadata::Depth;
use codec::imap::quota::SetQuota;
use codec::imap::{FetchItem, Partial, SearchKey, Section, SectionText, SequenceSet};
use model::rights::RightsUpdate;
use model::{Flag, Keyword, SpecialUse, SystemFlag, UidValidity};

use crate::read;

/// Lines that are invalid under RFC 3501. The oracle, `imap-codec`, rejects them too.
pub(crate) const MALFORMED: &[&str] = &[
    "",
    " ",
    "a",
    "a ",
    " NOOP",
    "+ NOOP",
    "a+b NOOP",
    "a* NOOP",
    "a\tNOOP",
    "a  NOOP",
    "a NOOP x",
    "a FROBNICATE",
    "a UID",
    "a UID NOOP",
    "a UID FETCH",
    "a LOGIN",
    "a LOGIN x",
    "a LOGIN x y z",
    "a LOGIN \"x",
    "a LOGIN x \"y\"z",
    "a SELECT",
    "a SELECT (",
    "a SELECT INBOX x",
    "a CREATE",
    "a RENAME a",
    "a LIST \"\"",
    "a LIST \"\" * x",
    "a STATUS INBOX",
    "a STATUS INBOX (MESSAGES",
    "a STATUS INBOX (MESSAGES FOO)",
    "a APPEND INBOX",
    "a APPEND INBOX foo",
    "a APPEND INBOX (\\Seen {3}",
    "a SEARCH",
    "a SEARCH FOO",
    "a SEARCH NOT",
    "a SEARCH OR ALL",
    "a SEARCH (ALL",
    "a SEARCH ALL)",
    "a SEARCH ()",
    "a SEARCH SINCE 32-Jan-2024",
    "a SEARCH SINCE 2024-01-01",
    "a SEARCH LARGER x",
    "a SEARCH LARGER -1",
    "a SEARCH HEADER x",
    "a SEARCH KEYWORD \\Seen",
    "a SEARCH 0",
    "a SEARCH 1,,2",
    "a SEARCH CHARSET",
    "a FETCH",
    "a FETCH 1",
    "a FETCH 0 FLAGS",
    "a FETCH 1:2:3 FLAGS",
    "a FETCH 4294967296 FLAGS",
    "a FETCH 1 FOO",
    "a FETCH 1 FLAGS UID",
    "a FETCH 1 (FLAGS",
    "a FETCH 1 (ALL)",
    "a FETCH 1 BODY[",
    "a FETCH 1 BODY[FOO]",
    "a FETCH 1 BODY[MIME]",
    "a FETCH 1 BODY[0]",
    "a FETCH 1 BODY[1.]",
    "a FETCH 1 BODY[1..2]",
    "a FETCH 1 BODY[HEADER.FIELDS]",
    "a FETCH 1 BODY[HEADER.FIELDS ()]",
    "a FETCH 1 BODY[]<0.0>",
    "a FETCH 1 BODY[]<1.2",
    "a FETCH 1 RFC822.PEEK",
    "a STORE 1",
    "a STORE 1 FLAGS",
    "a STORE 1 FLAGS.LOUD (\\Seen)",
    "a STORE 1 *FLAGS (\\Seen)",
    "a STORE 1 FLAGS (\\Seen",
    "a STORE 1 FLAGS (a]b)",
    "a COPY 1",
    "a COPY x INBOX",
    "a COPY 1 INBOX x",
];

/// Invalid lines that the oracle cannot confirm, because they use an extension or it is more lenient than
/// RFC 3501.
const MALFORMED_EXTENSIONS: &[&str] = &[
    "a STATUS INBOX ()",
    "a FETCH 1 ()",
    "a AUTHENTICATE",
    "a AUTHENTICATE PLAIN *",
    "a AUTHENTICATE PLAIN AA=A",
    "a AUTHENTICATE PLAIN = =",
    "a ID (",
    "a UID EXPUNGE",
    "a UID EXPUNGE x",
    "a SELECT INBOX (FOO)",
    "a SELECT INBOX (QRESYNC)",
    "a SELECT INBOX (QRESYNC (0 1))",
    "a SELECT INBOX (QRESYNC (1 1 1:*))",
    "a SELECT INBOX (QRESYNC (1 1 (1)))",
    "a SELECT INBOX (QRESYNC (1 1) QRESYNC (1 1))",
    "a CREATE x (FOO)",
    "a LIST (RECURSIVEMATCH) \"\" *",
    "a LIST (RECURSIVEMATCH REMOTE) \"\" *",
    "a LIST (FOO) \"\" *",
    "a LIST \"\" * RETURN (FOO)",
    "a LIST \"\" * RETURN (STATUS)",
    "a SEARCH RETURN (FOO) ALL",
    "a SEARCH RETURN (MIN)",
    "a SEARCH OLDER 0",
    "a SEARCH MODSEQ \"/flags/x\" 1",
    "a SEARCH MODSEQ \"/other/x\" all 1",
    "a SEARCH MODSEQ 9223372036854775808",
    "a SEARCH EMAILID a.b",
    "a FETCH 1 FLAGS (VANISHED)",
    "a FETCH 1 FLAGS (CHANGEDSINCE 1 VANISHED)",
    "a UID FETCH 1 FLAGS (VANISHED)",
    "a UID FETCH 1 FLAGS (CHANGEDSINCE)",
    "a STORE 1 (UNCHANGEDSINCE) FLAGS ()",
    "a STORE 1 (FOO 1) FLAGS ()",
    "a STORE 1 FLAGS (\\Recent)",
    "a STORE 1 FLAGS (\\Foo)",
    "a APPEND INBOX (\\Recent) {3}",
    "a APPEND INBOX \"1-Jan-2024\" {3}",
    "a REPLACE 1:2 INBOX {3}",
    "a REPLACE 1,2 INBOX {3}",
    "a REPLACE INBOX {3}",
    "a UID REPLACE 1 INBOX",
    "a LOGIN {3}\r\na\0b x",
];

#[test]
fn malformed_commands_are_rejected() {
    for row in MALFORMED.iter().chain(MALFORMED_EXTENSIONS) {
        assert!(read(row).is_err(), "{row:?} was read as {:?}", read(row));
    }
}

#[test]
fn sloppy_commands_that_dovecot_accepts_parse_like_strict_ones() {
    for (sloppy, strict) in [
        ("CHECK  ", "CHECK"),
        ("SELECT  Work ", "SELECT Work"),
        ("SELECT Work ()", "SELECT Work"),
        ("SELECT Work ( QRESYNC ( 1 2 3 ( 4 5 ) ) )", "SELECT Work (QRESYNC (1 2 3 (4 5)))"),
        ("CREATE Work () ", "CREATE Work"),
        ("LIST \"\"\"%\" ", "LIST \"\" %"),
        ("STATUS \"Work\"( UNSEEN  MESSAGES )", "STATUS Work (UNSEEN MESSAGES)"),
        ("UID  FETCH 2,  ( FLAGS )(CHANGEDSINCE 4) ", "UID FETCH 2 FLAGS (CHANGEDSINCE 4)"),
        ("FETCH 2 FLAGS ()", "FETCH 2 FLAGS"),
        ("FETCH 2 BODY[HEADER.FIELDS  ( To  Cc )]", "FETCH 2 BODY[HEADER.FIELDS (To Cc)]"),
        ("FETCH 2 BODY[]<7>", "FETCH 2 BODY[]<7.4294967295>"),
        ("STORE 2 () -FLAGS  \\Seen  Work ", "STORE 2 -FLAGS (\\Seen Work)"),
        ("SEARCH OR ( SEEN )(DRAFT)  NEW ", "SEARCH OR SEEN DRAFT NEW"),
        ("SEARCH KEYWORD \"Work\" LARGER \"9\"", "SEARCH KEYWORD Work LARGER 9"),
        ("SEARCH ON \" 2-May-2020\"", "SEARCH ON 2-May-2020"),
        ("SEARCH TEXT 5%*\\ TO \"\\@\"", "SEARCH TEXT \"5%*\\\\\" TO @"),
        ("GETMETADATA Work /shared/comment ", "GETMETADATA Work /shared/comment"),
        ("AUTHENTICATE PLAIN ", "AUTHENTICATE PLAIN"),
        ("ID", "ID NIL"),
        ("ID (name mutt os)", "ID (\"name\" \"mutt\" \"os\" NIL)"),
    ] {
        assert_eq!(body(&format!("a {sloppy}")), body(&format!("a {strict}")), "{sloppy}");
    }
}

fn body(text: &str) -> Body {
    match read(text) {
        Ok(command) => command.body,
        Err(error) => panic!("{text}: {error}"),
    }
}

fn key(text: &str) -> SearchKey {
    match body(&format!("a SEARCH {text}")) {
        Body::Search(search) => search.key,
        other => panic!("{other:?}"),
    }
}

fn items(text: &str) -> Vec<FetchItem> {
    match body(&format!("a FETCH 1 {text}")) {
        Body::Fetch(fetch) => fetch.items,
        other => panic!("{other:?}"),
    }
}

fn set(text: &str) -> SequenceSet {
    SequenceSet::parse(text.as_bytes()).unwrap()
}

#[test]
fn login_takes_any_kind_of_string_and_never_shows_the_password() {
    for text in [
        "a001 LOGIN SMITH SESAME",
        "a001 login \"SMITH\" \"SESAME\"",
        "a001 LOGIN {5}\r\nSMITH {6}\r\nSESAME",
        "a001 LOGIN {5+}\r\nSMITH {6+}\r\nSESAME",
    ] {
        let Body::Login(login) = body(text) else { panic!("{text}") };
        assert_eq!((login.user.as_slice(), login.password.as_slice()), (&b"SMITH"[..], &b"SESAME"[..]));
        assert!(!format!("{login:?}").contains("SESAME"));
    }
    let Body::Login(login) = body("a LOGIN \"a\\\"b\" \"\\\\]\"") else { panic!() };
    assert_eq!((login.user.as_slice(), login.password.as_slice()), (&b"a\"b"[..], &b"\\]"[..]));
}

#[test]
fn authenticate_decodes_the_initial_response() {
    // RFC 4959 §4.
    let initial = |text| match body(text) {
        Body::Authenticate(command) => (command.mechanism, command.initial),
        other => panic!("{other:?}"),
    };
    assert_eq!(initial("a AUTHENTICATE plain"), ("PLAIN".to_owned(), None));
    assert_eq!(
        initial("a AUTHENTICATE PLAIN dGVzdAB0ZXN0AHRlc3Q="),
        ("PLAIN".to_owned(), Some(b"test\0test\0test".to_vec()))
    );
    assert_eq!(initial("a AUTHENTICATE EXTERNAL ="), ("EXTERNAL".to_owned(), Some(Vec::new())));
}

#[test]
fn select_reads_condstore_and_qresync() {
    let parameters = |text| match body(text) {
        Body::Select(select) => select.parameters,
        other => panic!("{other:?}"),
    };
    assert_eq!(parameters("a SELECT INBOX"), SelectParameters::default());
    assert!(parameters("a SELECT INBOX (condstore)").condstore);
    // RFC 7162 §3.2.5.
    let qresync = |text| parameters(text).qresync.unwrap();
    let uid_validity = UidValidity::new(67_890_007).unwrap();
    let plain =
        QresyncParameters { uid_validity, modseq: 20_050_715_194_045_000, known_uids: None, matches: None };
    assert_eq!(qresync("A02 SELECT INBOX (QRESYNC (67890007 20050715194045000))"), plain);
    let known = qresync("A03 SELECT INBOX (QRESYNC (67890007 20050715194045000 41:211,214:541))");
    assert_eq!(known, QresyncParameters { known_uids: Some(set("41:211,214:541")), ..plain.clone() });
    let both =
        qresync("B04 SELECT INBOX (QRESYNC (67890007 20050715194045000 1:29997 (5000,7500 15000,22500)))");
    assert_eq!(both.matches, Some((set("5000,7500"), set("15000,22500"))));
    let only_matches = qresync("B04 SELECT INBOX (QRESYNC (67890007 20050715194045000 (5 7)))");
    assert_eq!(only_matches, QresyncParameters { matches: Some((set("5"), set("7"))), ..plain });
}

#[test]
fn create_reads_special_uses() {
    let uses = |text| match body(text) {
        Body::Create { special_use, .. } => special_use,
        other => panic!("{other:?}"),
    };
    assert_eq!(uses("a CREATE MyDrafts (USE (\\Drafts))"), [SpecialUse::Drafts]);
    assert_eq!(uses("a CREATE All (USE (\\all \\Sent))"), [SpecialUse::All, SpecialUse::Sent]);
    assert_eq!(uses("a CREATE x"), []);
}

#[test]
fn list_reads_its_extensions() {
    let list = |text| match body(text) {
        Body::List(list) => list,
        other => panic!("{other:?}"),
    };
    let plain = list("a LIST ~/Mail/ %");
    assert_eq!((plain.reference.as_bytes(), plain.patterns[0].as_bytes()), (&b"~/Mail/"[..], &b"%"[..]));
    assert!(!plain.extended);
    // RFC 5258 §5, examples 3, 9 and 12; RFC 5819 §2; RFC 6154 §5.
    let two = list("C05 LIST (REMOTE SUBSCRIBED) \"\" (\"INBOX\" \"Drafts\" \"Sent/%\")");
    assert_eq!(two.patterns.len(), 3);
    let expected = ListSelection { remote: true, subscribed: true, ..ListSelection::default() };
    assert_eq!(two.selection, expected);
    let recursive = list("C04 LIST (SUBSCRIBED RECURSIVEMATCH) \"\" \"%\"").selection;
    assert!(recursive.recursive_match && recursive.subscribed);
    let status = list("A01 LIST \"\" % RETURN (SUBSCRIBED CHILDREN STATUS (MESSAGES UNSEEN) SPECIAL-USE)");
    let items = vec![StatusItem::Messages, StatusItem::Unseen];
    let expected = ListReturn {
        subscribed: true,
        children: true,
        special_use: true,
        my_rights: false,
        status: Some(items),
        metadata: None,
    };
    assert_eq!(status.returns, expected);
    // RFC 9590 §3.
    let metadata =
        list("A00 LIST \"\" % RETURN (METADATA (\"/shared/comment\" /private/color))").returns.metadata;
    assert_eq!(metadata, Some(vec!["/shared/comment".to_owned(), "/private/color".to_owned()]));
    // RFC 8440 §4.
    assert!(list("A01 LIST \"\" % RETURN (MYRIGHTS)").returns.my_rights);
    assert!(list("a LIST () \"\" \"\"").extended);
    assert!(list("a LIST \"\" \"\" RETURN ()").extended);
    assert!(list("t2 list (special-use) \"\" \"*\"").selection.special_use);
}

#[test]
fn getmetadata_accepts_options_before_or_after_the_mailbox() {
    let get = |text| match body(text) {
        Body::GetMetadata(get) => get,
        other => panic!("{other:?}"),
    };
    // RFC 5464 §4.2, §4.2.1, §4.2.2.
    let plain = get("a GETMETADATA \"\" /shared/comment");
    assert_eq!((plain.mailbox.as_bytes(), plain.depth, plain.max_size), (&b""[..], Depth::Zero, None));
    for text in [
        "a GETMETADATA \"INBOX\" (MAXSIZE 1024 depth 1) (/shared/comment /private/comment)",
        "a GETMETADATA (MAXSIZE 1024 DEPTH 1) \"INBOX\" (/shared/comment /private/comment)",
    ] {
        let asked = get(text);
        assert_eq!((asked.max_size, asked.depth, asked.entries.len()), (Some(1024), Depth::One, 2), "{text}");
    }
    for text in [
        "a GETMETADATA INBOX",
        "a GETMETADATA INBOX ()",
        "a GETMETADATA (DEPTH 2) INBOX /private/a",
        "a GETMETADATA (MAXSIZE) INBOX /private/a",
        "a GETMETADATA (DEPTH 1) INBOX (MAXSIZE 1) /private/a",
    ] {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn setmetadata_accepts_binary_values_and_nil() {
    let Body::SetMetadata(set) =
        body("a SETMETADATA INBOX (/private/comment ~{3+}\r\na\0b /shared/comment NIL)")
    else {
        panic!()
    };
    let comment = ("/private/comment".to_owned(), Some(b"a\0b".to_vec()));
    assert_eq!(set.values, [comment, ("/shared/comment".to_owned(), None)]);
}

#[test]
fn setacl_replaces_adds_and_removes_rights() {
    // RFC 4314 §2.1.1 and §3.1.
    for (text, change, rights) in [
        ("A001 Setacl INBOX/Drafts David lrswida", RightsUpdate::Replace, "lrswitea"),
        ("a SETACL INBOX -bob +c", RightsUpdate::Add, "kx"),
        ("a SETACL INBOX \"$my staff\" {3+}\r\n-rd", RightsUpdate::Remove, "rte"),
        ("a SETACL INBOX bob \"\"", RightsUpdate::Replace, ""),
    ] {
        let Body::SetAcl(set) = body(text) else { panic!("{text}") };
        assert_eq!((set.change, set.rights.to_string().as_str()), (change, rights), "{text}");
    }
    let Body::ListRights { mailbox, identifier } = body("a001 LISTRIGHTS ~/Mail/saved smith") else {
        panic!()
    };
    assert_eq!((mailbox.as_bytes(), identifier.as_str()), (&b"~/Mail/saved"[..], "smith"));
    let Body::DeleteAcl { identifier, .. } = body("B001 DELETEACL INBOX {3+}\r\n\u{e9}d") else { panic!() };
    assert_eq!(identifier, "\u{e9}d");
    for text in [
        "a GETACL",
        "A035 SETACL INBOX/Drafts John lrQswicda",
        "a SETACL INBOX bob",
        "a SETACL INBOX bob l r",
        "a SETACL INBOX bob l+r",
        "a DELETEACL INBOX",
        "a MYRIGHTS a b",
    ] {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn quota_commands_name_a_root_or_a_mailbox() {
    // RFC 9208 §4.1.
    assert_eq!(body("G0001 GETQUOTA \"!partition/sda4\""), Body::GetQuota(b"!partition/sda4".to_vec()));
    assert!(
        matches!(body("G0002 GETQUOTAROOT INBOX"), Body::GetQuotaRoot(name) if name.as_bytes() == b"INBOX")
    );
    let limits = vec![("STORAGE".to_owned(), 510), ("MESSAGE".to_owned(), 7)];
    let set = SetQuota { root: Vec::new(), limits };
    assert_eq!(body("S0000 SETQUOTA \"\" (storage 510 MESSAGE 7)"), Body::SetQuota(set));
    for text in ["a GETQUOTA", "a SETQUOTA root", "a SETQUOTA root (STORAGE)", "a SETQUOTA root (STORAGE -1)"]
    {
        assert!(read(text).is_err(), "{text}");
    }
}

#[test]
fn append_reads_up_to_the_message() {
    let append = |text| match body(text) {
        Body::Append(append) => append,
        other => panic!("{other:?}"),
    };
    let AppendCommand { mailbox, message } = append("A003 APPEND saved-messages (\\Seen) {310}");
    let AppendMessage { flags, date, literal, .. } = message;
    assert_eq!(mailbox.as_bytes(), b"saved-messages");
    assert_eq!((flags, date), (vec![Flag::System(SystemFlag::Seen)], None));
    assert_eq!(literal, AppendLiteral { size: 310, non_sync: false });
    let full =
        append("a APPEND {5+}\r\nINBOX ($Junk \\draft) \" 7-Feb-1994 21:52:25 -0800\" {67108864+}").message;
    assert_eq!(full.date, Some(DateTime::new(760_686_745, -480)));
    assert_eq!(full.flags.len(), 2);
    assert!(read("a APPEND INBOX () {0}").is_ok());
}

#[test]
fn search_reads_the_examples() {
    // RFC 3501 §6.4.4.
    assert_eq!(
        key("FLAGGED SINCE 1-Feb-1994 NOT FROM \"Smith\""),
        SearchKey::And(vec![
            SearchKey::Flagged,
            SearchKey::Since(Date::new(1994, 2, 1).unwrap()),
            SearchKey::Not(Box::new(SearchKey::From(b"Smith".to_vec()))),
        ])
    );
    assert_eq!(key("TEXT {6}\r\n\u{43c}\u{430}\u{43c}"), SearchKey::Text("\u{43c}\u{430}\u{43c}".into()));
    assert_eq!(
        key("2,4:* UID 7"),
        SearchKey::And(vec![SearchKey::Sequence(set("2,4:*")), SearchKey::Uid(set("7"))])
    );
    assert_eq!(key("ON \"25-Jul-2026\""), SearchKey::On(Date::new(2026, 7, 25).unwrap()));
    // RFC 7162 §3.1.5, RFC 5032 §3, RFC 8474 §4.3.
    assert_eq!(key("MODSEQ \"/flags/\\\\draft\" all 620162338"), SearchKey::ModSeq(620_162_338));
    assert_eq!(key("YOUNGER 259200"), SearchKey::Younger(259_200));
    assert_eq!(key("EMAILID M6d99ac3275bb4e"), SearchKey::EmailId("M6d99ac3275bb4e".into()));
}

#[test]
fn sort_and_thread_accept_search_keys() {
    let Body::Sort(sort) = body("a UID SORT (REVERSE Date subject) utf-8 UNSEEN FROM x") else {
        panic!("no SORT")
    };
    let criteria: Vec<_> = sort.criteria.iter().map(|criterion| (criterion.reverse, criterion.by)).collect();
    assert_eq!(criteria, [(true, SortBy::Date), (false, SortBy::Subject)]);
    let keys = vec![SearchKey::Unseen, SearchKey::From(b"x".to_vec())];
    assert_eq!((sort.uid, sort.charset.as_deref(), sort.key), (true, Some("utf-8"), SearchKey::And(keys)));
    let Body::Thread(thread) = body("a THREAD references UTF-8 ALL") else { panic!("no THREAD") };
    assert_eq!((thread.uid, thread.algorithm), (false, ThreadAlgorithm::References));
    for wrong in
        ["SORT () UTF-8 ALL", "SORT (REVERSE) UTF-8 ALL", "SORT (DATE) UTF-8", "THREAD JWZ UTF-8 ALL"]
    {
        assert!(read(&format!("a {wrong}")).is_err(), "{wrong}");
    }
}

#[test]
fn search_return_and_charset_come_first() {
    let search = |text| match body(text) {
        Body::Search(search) => search,
        other => panic!("{other:?}"),
    };
    // RFC 4731 §3.1.
    let found = search("A282 UID SEARCH RETURN (MIN COUNT) CHARSET utf-8 FLAGGED");
    assert!(found.uid);
    assert_eq!(found.returns, Some(SearchReturn { min: true, count: true, ..SearchReturn::default() }));
    assert_eq!((found.charset.as_deref(), found.key), (Some("utf-8"), SearchKey::Flagged));
    let empty = search("A283 SEARCH RETURN () FLAGGED");
    assert_eq!(empty.returns, Some(SearchReturn { all: true, ..SearchReturn::default() }));
}

#[test]
fn a_long_chain_of_or_is_one_key() {
    let expected = SearchKey::Or((0..=1000).map(SearchKey::Larger).collect());
    let leaning_right = |form: &str| {
        (0..1000).rev().fold("LARGER 1000".to_owned(), |rest, n| {
            form.replace('a', &format!("LARGER {n}")).replace('b', &rest)
        })
    };
    let leaning_left = |form: &str| {
        (1..=1000).fold("LARGER 0".to_owned(), |rest, n| {
            form.replace('b', &format!("LARGER {n}")).replace('a', &rest)
        })
    };
    for form in ["OR a b", "(OR a b)", "OR (a) (b)", "NOT NOT OR a b"] {
        assert_eq!(key(&leaning_right(form)), expected, "{form}");
        assert_eq!(key(&leaning_left(form)), expected, "{form}");
    }
    assert_eq!(key(&leaning_right("(a b)")), SearchKey::And((0..=1000).map(SearchKey::Larger).collect()));
}

#[test]
fn deep_nesting_is_rejected_without_recursion() {
    for text in [
        "NOT (NEW ".repeat(5000) + "ALL" + &")".repeat(5000),
        "OR NEW NOT ".repeat(5000) + "ALL",
        "(OLD OR NEW ".repeat(5000) + "ALL" + &")".repeat(5000),
    ] {
        let error = read(&format!("a SEARCH {text}")).unwrap_err();
        assert_eq!(error, "Search is nested too deeply");
    }
    assert_eq!(key(&("(".repeat(10_000) + "ALL" + &")".repeat(10_000))), SearchKey::All);
    assert_eq!(key(&("NOT ".repeat(10_000) + "ALL")), SearchKey::All);
    for unfinished in ["OR ", "OR ("] {
        assert!(read(&format!("a SEARCH {}ALL", unfinished.repeat(10_000))).is_err());
    }
}

#[test]
fn fetch_expands_macros_and_keeps_each_item_once() {
    let fast = [FetchItem::Flags, FetchItem::InternalDate, FetchItem::Rfc822Size];
    assert_eq!(items("FAST"), fast);
    assert_eq!(items("all")[3..], [FetchItem::Envelope]);
    assert_eq!(items("Full")[3..], [FetchItem::Envelope, FetchItem::Body]);
    assert_eq!(items("(UID FLAGS uid FLAGS)"), [FetchItem::Uid, FetchItem::Flags]);
    assert_eq!(items("(MODSEQ EMAILID THREADID)").len(), 3);
    assert!(
        read(&format!(
            "a FETCH 1 ({})",
            (1..400).map(|n| format!("BODY[{n}]")).collect::<Vec<_>>().join(" ")
        ))
        .is_err()
    );
}

#[test]
fn fetch_reads_sections() {
    let section = |peek, part: &[u32], text, partial| FetchItem::Section {
        peek,
        section: Section { part: part.to_vec(), text },
        partial,
    };
    assert_eq!(items("BODY[]"), [section(false, &[], SectionText::Whole, None)]);
    assert_eq!(items("body.peek[4.2.mime]"), [section(true, &[4, 2], SectionText::Mime, None)]);
    assert_eq!(items("BODY[3.HEADER]"), [section(false, &[3], SectionText::Header, None)]);
    let partial = Partial { offset: 5, length: 2048 };
    assert_eq!(items("BODY[1.2]<5.2048>"), [section(false, &[1, 2], SectionText::Whole, Some(partial))]);
    let fields = SectionText::HeaderFields(vec!["DATE".into(), "From".into()]);
    assert_eq!(items("(BODY[HEADER.FIELDS (DATE \"From\")])"), [section(false, &[], fields, None)]);
    let not = SectionText::HeaderFieldsNot(vec!["x".into()]);
    assert_eq!(items("BODY.PEEK[2.HEADER.FIELDS.NOT ({1}\r\nx)]"), [section(true, &[2], not, None)]);
    let deep = vec!["1"; 101].join(".");
    assert!(read(&format!("a FETCH 1 BODY[{deep}]")).is_err());
}

#[test]
fn fetch_and_store_read_their_modifiers() {
    // RFC 7162 §3.1.4.1, §3.2.6 and §3.1.3.
    let Body::Fetch(fetch) = body("s100 UID FETCH 1:* (FLAGS) (CHANGEDSINCE 12345 VANISHED)") else {
        panic!()
    };
    assert_eq!((fetch.changed_since, fetch.vanished), (Some(12_345), true));
    let Body::Store(store) = body("d105 STORE 7,5,9 (UNCHANGEDSINCE 0) +FLAGS.SILENT \\Deleted $MDNSent")
    else {
        panic!()
    };
    assert_eq!((store.unchanged_since, store.action, store.silent), (Some(0), StoreAction::Add, true));
    let mdn_sent = Flag::Keyword(Keyword::new("$MDNSent").unwrap());
    assert_eq!(store.flags, [Flag::System(SystemFlag::Deleted), mdn_sent]);
    let Body::Store(none) = body("a STORE 1 FLAGS ()") else { panic!() };
    assert_eq!((none.action, none.flags), (StoreAction::Replace, Vec::new()));
}

#[test]
fn simple_commands_are_case_insensitive() {
    for (text, expected) in [
        ("a capability", Body::Capability),
        ("a Noop", Body::Noop),
        ("a LOGOUT", Body::Logout),
        ("a starttls", Body::StartTls),
        ("a IDLE", Body::Idle),
        ("a NAMESPACE", Body::Namespace),
        ("a UNSELECT", Body::Unselect),
        ("a CLOSE", Body::Close),
        ("a CHECK", Body::Check),
        ("a EXPUNGE", Body::Expunge),
        ("a uid expunge 3000:3002", Body::UidExpunge(set("3000:3002"))),
        ("a ID NIL", Body::Id(None)),
        ("a ID ()", Body::Id(Some(Vec::new()))),
        (
            "a ID (\"name\" \"x\" \"os\" nil)",
            Body::Id(Some(vec![("name".into(), Some("x".into())), ("os".into(), None)])),
        ),
        ("a ENABLE condstore QRESYNC", Body::Enable(vec!["CONDSTORE".into(), "QRESYNC".into()])),
    ] {
        assert_eq!(body(text), expected, "{text}");
    }
}
