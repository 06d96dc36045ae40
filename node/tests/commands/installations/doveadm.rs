//! `roost doveadm` against Dovecot's own doveadm, with the same calls on the same store.

use std::process::Command;

use testkit::socket::Endpoint;

use super::fixture::Installation;
use crate::fixtures::node::{ADA, CliOutput, GRACE, ROOST};
use crate::fixtures::old_server::Session;

/// They leave the store as they found it.
const CALLS: &str = "quota recalc -u ADA; quota get -u ADA; -f flow quota get -A; -f tab quota get -u ADA; \
    -f pager quota get -uADA; quota get -u unknown; mailbox create -s -u ADA A.B; mailbox create -u ADA A.B; \
    mailbox list -u ADA; mailbox list -s -u ADA; mailbox status -u ADA messages INBOX; \
    acl set -u ADA A.B user=x@example.org lookup read expunge; acl get -u ADA A.B; \
    acl delete -u ADA A.B user=x@example.org; acl get -u ADA A.B; acl get -u ADA Missing; \
    expunge -u ADA all; expunge -u ADA mailbox INBOX; expunge -A mailbox INBOX savedbefore 30d; \
    mailbox unsubscribe -u ADA A.B; mailbox delete -u ADA A.B; sieve list -u ADA; sieve get -u ADA main; \
    sieve get -u ADA missing; purge -A; force-resync -u ADA *; pw -s SHA256 -p -x; pw -t {PLAIN}x -p x; \
    pw -t {PLAIN}x -p y; user *; user -f home ADA; user -f home unknown; log reopen; auth cache flush; \
    mailbox path -u ADA INBOX; mailbox path -u ADA Junk; dict set file:DICT shared/a/b one; dict get file:DICT shared/a/b; \
    dict iter file:DICT shared/a/; dict unset file:DICT shared/a/b; dict get file:DICT shared/a/b; \
    index -u ADA INBOX; expunge -u ADA mailbox Junk sentbefore 30d; -f flow fetch -u ADA size.virtual mailbox INBOX; \
    mailbox create -s -u ADA C C.D; move -u ADA C.D mailbox INBOX header subject one; mailbox delete -e -u ADA C.D; \
    mailbox rename -s -u ADA C.D C.E; mailbox list -s -u ADA; mailbox status -u ADA messages C.E; \
    move -u ADA INBOX mailbox C.E all; move -u ADA INBOX all; move -u ADA Missing mailbox INBOX all; mailbox delete -r -s -e -u ADA C; mailbox list -s -u ADA; \
    mailbox create -F USERS D; mailbox status -F USERS messages D; -f flow quota get -F USERS; \
    copy -u ADA D mailbox INBOX all; copy -F USERS D mailbox INBOX all; copy -u ADA Missing mailbox INBOX all; \
    flags add -u ADA \\Flagged mailbox D uid 1; flags replace -F USERS $Junk mailbox D uid 2; \
    -f flow fetch -F USERS uid mailbox D flagged; -f flow fetch -u ADA uid mailbox D keyword $Junk; \
    flags remove -u ADA \\Flagged mailbox D; -f flow fetch -u ADA uid mailbox D flagged; \
    deduplicate -m -u ADA mailbox D; mailbox status -u ADA messages D; deduplicate -u ADA mailbox D; \
    -f flow fetch -u ADA uid mailbox D; expunge -F USERS mailbox D all; mailbox delete -F USERS D";

#[test]
fn the_output_and_the_exit_codes_are_those_of_doveadm() {
    let Some(mut site) = Installation::start(include_str!("doveadm.txt"), None) else { return };
    site.deliver(ADA, "one");

    let (config, link) = (site.node.path("dovecot.conf"), site.node.path("doveadm"));
    std::os::unix::fs::symlink(ROOST, &link).unwrap();
    let dict = site.node.path("run/dict").display().to_string();
    let users = site.node.path("listed").display().to_string();
    site.node.write("listed", &format!("{ADA}\n{GRACE}\n"));
    let call = |program: &str, words: &str| {
        let mut command = Command::new(program);
        command
            .arg("-c")
            .arg(&config)
            .args(words.replace("ADA", ADA).replace("DICT", &dict).replace("USERS", &users).split(' '))
            .env("ROOST_CONFIG", config.with_file_name("roost.toml"));
        let ran = CliOutput::from(command.output().unwrap());
        eprint!("{}", ran.stderr);
        // The widths of doveadm's columns depend on the terminal, and its order of mailboxes on the directory.
        let mut lines: Vec<_> = ran
            .stdout
            .lines()
            .map(|line| line.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
            .collect();
        lines.sort();
        (ran.code, lines)
    };
    let expected: Vec<_> = CALLS.split("; ").map(|words| (words, call("/usr/bin/doveadm", words))).collect();
    site.switch(&[]);
    std::fs::remove_file(&dict).unwrap();
    site.node
        .restart_with("[mail]", &format!("[[dict]]\nname = 'own'\ndriver = 'file'\npath = '{dict}'\n[mail]"));
    let link = link.to_str().unwrap();
    expected.iter().for_each(|(words, result)| assert_eq!(&call(link, words), result, "{words}"));

    assert_eq!(
        call(link, &format!("import -s -u ADA maildir:{}  all", site.node.path("vmail/backup").display())).0,
        0
    );
    assert_eq!(site.node.inbox_subjects(ADA), ["one", "restored"]);
    assert_eq!(call(link, "search -u ADA subject restored").1.len(), 1);

    let backup = format!("mdbox:{}", site.node.path("vmail/copy").display());
    assert_eq!(call(link, &format!("-o plugin/quota= backup -u ADA {backup}")).0, 0);
    assert_eq!(call(link, &format!("import -u {GRACE} {backup}  all")).0, 0);
    assert_eq!(site.node.inbox_subjects(GRACE), ["one", "restored"]);

    site.node.roost(&["expunge", GRACE, "mailbox", "INBOX", "subject", "one"]).ok();
    assert_eq!(call(link, &format!("sync -u {GRACE} {backup}")).0, 73, "it would have to write to the store");
    assert_eq!(call(link, &format!("sync -1R -u {GRACE} {backup}")).0, 0);
    assert_eq!(site.node.inbox_subjects(GRACE), ["restored", "one"]);

    assert!(call(link, "replicator status").1.contains(&"Total number of known users 2".to_owned()));
    assert_eq!(call(link, "replicator status ADA").1[0], "ada@example.org none -");
    assert!(call(link, "director status").1.iter().any(|line| line.ends_with(" up")));
    assert_eq!(call(link, "service status lmtp"), (0, vec!["listening: y".into(), "name: lmtp".into()]));

    let _session = site.session();
    assert!(call(link, "who ADA").1[0].starts_with("ada@example.org 1 imap"));
}

#[test]
fn a_subscribed_share_is_still_listed_and_readable() {
    let files = include_str!("doveadm.txt")
        .replace("separator = .", "separator = /")
        .replace("Shared.%%u.", "Shared/%%u/");
    let Some(mut site) = Installation::start(&files, None) else { return };
    site.session().request(&format!("SETACL Junk {GRACE} lr"));
    let (address, name) = (Endpoint::Tcp(site.imap), format!("Shared/{ADA}/Junk"));
    Session::login_as(&address, GRACE).request(&format!("SUBSCRIBE {name}"));
    site.switch(&[]);
    let mut grace = Session::login_as(&address, GRACE);
    for command in ["LSUB", "LIST"] {
        let listed = grace.request(&format!("{command} \"\" *"));
        assert!(
            listed.contains(&name),
            "{listed}{:?}",
            site.node.read("vmail/example.org/grace/Maildir/subscriptions")
        );
    }
    grace.request(&format!("EXAMINE {name}"));
}
