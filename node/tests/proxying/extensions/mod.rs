//! IMAP extensions, as scripts of commands and expected responses. Each runs directly, in a shared mailbox
//! on another node, and with the account moving to another node after every command.
//!
//! Client `a` is under test, and `b` owns the mailboxes `Box`, with four messages, and `Other`.
//!
//! | Line | Meaning |
//! |---|---|
//! | `a> COMMAND` | Run the command. It must succeed unless the next line expects `x NO` or `x BAD`. |
//! | `= TEXT`, `! TEXT` | The response has the text after that of the previous `=`, or does not have it. |
//! | `a+ LINE` | Send the line without waiting. |
//! | `a< TEXT` | Wait until the text has arrived since the start of the last command. |
//!
//! `|` is CRLF, `«text»` is a literal, and `^` is the prefix under which `a` sees the mailboxes of `b`.

mod connection;

use config::{Config, VirtualMailbox, VirtualPurpose};

use crate::site::site_with;
use crate::world::{ADA, BOB, Client, InProcessNode};

fn configure(config: &mut Config) {
    config.acl.enabled = true;
}

fn with_virtual_mailboxes(config: &mut Config) {
    config.mail.r#virtual.0 = vec![
        VirtualMailbox {
            name: "All".into(),
            mailboxes: vec!["*".into(), "-Trash".into()],
            special_use: Some(VirtualPurpose::All),
            ..Default::default()
        },
        VirtualMailbox {
            name: "Views/Unread".into(),
            search: "UNSEEN BODY about".into(),
            ..Default::default()
        },
    ];
}

fn expand(text: &str, prefix: &str) -> String {
    let text = text.replace('^', prefix).replace('|', "\r\n").replace('␀', "\0").replace('␊', "\n");
    text.split(['«', '»'])
        .enumerate()
        .map(
            |(at, part)| if at % 2 == 0 { part.to_owned() } else { format!("{{{}+}}\r\n{part}", part.len()) },
        )
        .collect()
}

fn play(script: &str, mut clients: [Client; 2], prefix: &str, mut after_command: impl FnMut()) {
    let mut setup = String::new();
    for name in ["Box", "Other"] {
        setup += &format!("b> CREATE {name}\n");
        if !prefix.is_empty() {
            setup += &format!("b> SETACL {name} anyone lrswipkxte\n");
        }
    }
    setup.extend(
        ["delta", "alpha", "gamma", "beta"]
            .map(|word| format!("b> APPEND Box «Subject: {word}||about {word}|»\n")),
    );
    let mut lines = setup.lines().chain(script.lines()).peekable();
    let (mut received, mut last, mut checked) = ([String::new(), String::new()], 0, 0);
    while let Some(line) = lines.next() {
        println!("{line}");
        let (kind, text) = line.split_once(' ').unwrap();
        let (text, who) = (expand(text, prefix), usize::from(kind.starts_with('b')));
        match kind.trim_start_matches(['a', 'b']) {
            ">" => {
                (received[who], last, checked) = (clients[who].command(&format!("x {text}"), "x "), who, 0);
                let may_fail = lines.peek().is_some_and(|next| next.starts_with("= x "));
                assert!(
                    may_fail || received[who].lines().last().unwrap().starts_with("x OK"),
                    "{line}: {}",
                    received[who]
                );
                if who == 0 {
                    after_command();
                }
            }
            "=" => {
                checked += text.len()
                    + received[last][checked..]
                        .find(&text)
                        .unwrap_or_else(|| panic!("{line}: {}", received[last]))
            }
            "!" => assert!(!received[last].contains(&text), "{line}: {}", received[last]),
            "+" => {
                received[who].clear();
                clients[who].send_line(&text);
            }
            "<" => {
                last = who;
                while !received[who].contains(&text) {
                    received[who] += &clients[who]
                        .try_read_reply("")
                        .unwrap_or_else(|_| panic!("{line}: {}", received[who]));
                }
            }
            other => assert_eq!(other, "#"),
        }
    }
}

fn directly(script: &str, configure: fn(&mut Config)) {
    let node = InProcessNode::alone_with(configure);
    play(script, [node.imap(ADA), node.imap(ADA)], "", || ());
}

fn across_nodes(script: &str, configure: fn(&mut Config), is_shareable: bool) {
    let site = site_with(configure);
    site.assign(ADA, 2);
    let mut owners = [3, 1, 2].into_iter().cycle();
    play(script, [site.node(1).imap(ADA), site.node(2).imap(ADA)], "", || {
        let owner = owners.next().unwrap();
        site.relocate(ADA, owner);
        site.wait_for_sessions(ADA, owner, 2);
    });
    if is_shareable {
        site.assign(BOB, owners.next().unwrap());
        play(script, [site.node(1).imap(ADA), site.node(2).imap(BOB)], &format!("shared/{BOB}/"), || ());
    }
}

macro_rules! scripts {
    ($($name:ident),*) => {$(
        #[test]
        fn $name() {
            let script = include_str!(concat!(stringify!($name), ".imap"));
            directly(script, configure);
            across_nodes(script, configure, true);
        }
    )*};
}
scripts!(rev2, uid_only, binary, catenate, results, contexts, multi_search, notify);

#[test]
fn virtual_mailboxes() {
    directly(include_str!("virtual.imap"), with_virtual_mailboxes);
    across_nodes(include_str!("virtual.imap"), with_virtual_mailboxes, false);
}

#[test]
fn a_guest_learns_nothing_about_mailboxes_that_are_not_shared() {
    let node = InProcessNode::alone_with(|config| {
        configure(config);
        with_virtual_mailboxes(config);
    });
    let script = [
        "b> APPEND INBOX «Subject: private||about secrets|»",
        "b> SELECT All",
        "a> APPEND ^Box CATENATE (URL \"/^INBOX/;UID=1\")",
        "= x NO [BADURL",
        "a> ESEARCH IN (subtree ^ mailboxes (^INBOX ^All)) BODY about",
        "= ^Box",
        "! INBOX",
        "! All",
        "a> NOTIFY SET STATUS (subtree ^ (MessageNew MessageExpunge MailboxName))",
        "a< ^Other",
        "b> CREATE Private",
        "b> APPEND Other «text»",
        "a< ^Other\" (MESSAGES 1",
        "! Private",
        "! INBOX",
    ];
    play(&script.join("\n"), [node.imap(ADA), node.imap(BOB)], &format!("shared/{BOB}/"), || ());
}

#[test]
fn client_workarounds_apply_only_when_they_are_named() {
    use config::{ImapWorkaround, Pop3Workaround};
    for is_on in [false, true] {
        let node = InProcessNode::alone_with(|config| {
            if is_on {
                config.quirks.imap_workarounds =
                    vec![ImapWorkaround::DelayNewmail, ImapWorkaround::TbLsubFlags];
                config.quirks.pop3_workarounds = vec![Pop3Workaround::OutlookNoNuls, Pop3Workaround::OeNsEoh];
            }
        });
        let (with, without) = if is_on { ("=", "!") } else { ("!", "=") };
        let script = format!(
            "a> SELECT INBOX/\nb> APPEND INBOX «Subject: a␀b|»\na> SUBSCRIBE Gone\n{without} EXISTS\n\
             a> NOOP\n{with} EXISTS\na> LSUB \"\" Gone\n{with} \\Noselect"
        );
        play(&script, [node.imap(ADA), node.imap(ADA)], "", || ());
        let retrieved = node.pop3(ADA).request("RETR 1", "\r\n.\r\n");
        assert!(
            retrieved.ends_with(if is_on { "a\u{fffd}b\r\n\r\n.\r\n" } else { "a\0b\r\n.\r\n" }),
            "{retrieved:?}"
        );
    }
}

#[test]
fn notify_follows_a_shared_mailbox_when_its_account_moves() {
    let site = site_with(configure);
    site.assign(ADA, 1);
    site.assign(BOB, 2);
    let script = [
        "a> NOTIFY SET (mailboxes ^Other (MessageNew MessageExpunge))",
        "a< (MESSAGES 0",
        "a> NOOP",
        "b> APPEND Other «text»",
        "a< (MESSAGES 1",
    ];
    let mut owners = [3, 1].into_iter();
    play(
        &script.join("\n"),
        [site.node(1).imap(ADA), site.node(2).imap(BOB)],
        &format!("shared/{BOB}/"),
        || _ = site.relocate(BOB, owners.next().unwrap()),
    );
}
