//! Debian's untouched configuration, with PAM, two system users and Postfix, on a machine made of namespaces.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use super::fixture::usr;
use crate::fixtures::node::{CliOutput, ROOST, eventually, has_root};
use crate::fixtures::old_server::has_tool;

/// Gives the machine its own users, ports and data. `$0` is a directory for the changes to `/etc`.
const BOOT: &str = "mount -t tmpfs tmpfs $0; mkdir $0/upper $0/work; touch $0/roost; mount --bind $1 $0/roost
    mount -t overlay -o lowerdir=/etc,upperdir=$0/upper,workdir=$0/work overlay /etc
    for private in /run /home /var/mail /var/lib /var/log /var/spool/postfix; do
        mount -t tmpfs -o mode=755 tmpfs $private
    done
    install -d -m 2775 -g mail /var/mail
    mkdir -p /etc/roost /etc/postfix
    ip link set lo up
    echo up; read -r _";
const POSTFIX: &str = "cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf; : > /etc/postfix/main.cf
    postconf compatibility_level=3.6 myhostname=mx.example.org mydestination=example.org alias_maps= inet_protocols=ipv4
    postconf -F '*/*/chroot=n'
    postfix start";

/// All its processes end when its standard input closes.
struct Machine {
    init: Child,
    directory: TempDir,
    usr: String,
}

impl Machine {
    fn boot(is_2_4: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", BOOT]);
        command.arg(directory.path()).arg(ROOST).stdin(Stdio::piped()).stdout(Stdio::piped());

        let mut init = command.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(init.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "up\n");
        Self { init, directory, usr: usr(is_2_4) }
    }

    /// The script finds `roost` in its path. `$OLD` runs a program with Dovecot's `/usr`.
    fn try_run(&self, script: &str) -> CliOutput {
        let id = self.init.id();
        let directory = self.directory.path().display();
        let mut command = Command::new("nsenter");
        command.args([format!("--target={id}"), format!("--pid=/proc/{id}/ns/pid_for_children")]);
        command.args(["--mount", "--net", "sh", "-ec", script]).stdin(Stdio::null());
        command.env("PATH", format!("{directory}:/usr/sbin:/usr/bin")).env("OLD", format!("{directory}/old"));
        command.output().unwrap().into()
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.try_run(script).ok()
    }

    fn install(&self, is_2_4: bool) {
        let usr = &self.usr;
        self.run(&format!(
            r#"printf '%s\n' '#!/bin/sh' 'exec unshare --mount sh -c "mount --rbind {usr} /usr && exec \"\$@\"" sh "$@"' > $OLD
            printf '%s\n' '#!/bin/sh' "exec $OLD doveadm \"\$@\"" > $OLD-doveadm
            chmod +x $OLD $OLD-doveadm
            getent passwd roost || useradd --system --user-group roost
            for user in ada grace; do useradd -m -K HOME_MODE=0700 -s /bin/sh $user; echo $user:secret | chpasswd; done"#
        ));
        if is_2_4 {
            // The packages write this list when they are configured.
            self.run(&format!(
                "mount -t tmpfs -o mode=755 tmpfs {usr}/share/dovecot/protocols.d
                printf 'protocols {{\\n imap = yes\\n lmtp = yes\\n}}\\n' > {usr}/share/dovecot/protocols.d/all.protocol
                mount --bind {usr}/share/dovecot/protocols.d /usr/share/dovecot/protocols.d"
            ));
            self.run(&format!("cd /etc/dovecot; rm -r conf.d; cp -r {usr}/share/dovecot/conf.d {usr}/share/dovecot/dovecot.conf ."));
        }
        self.run("for file in /usr/share/dovecot/protocols.d/submission*; do [ ! -e $file ] || mount --bind /dev/null $file; done");
        self.run(POSTFIX);
        self.run("$OLD dovecot -o log_path=/var/log/dovecot > /var/log/dovecot 2>&1");
    }

    fn imap(&self, user: &str, mailbox: &str, command: &str) -> CliOutput {
        self.try_run(&format!(
            "curl -sS --noproxy '*' -u {user}:secret imap://127.0.0.1/{mailbox} -X '{command}'"
        ))
    }

    /// Sends mail through Postfix, and waits until the user's INBOX has that many messages.
    fn send(&self, user: &str, count: usize) {
        self.run(&format!("printf 'Subject: number {count}\\n\\nhello\\n' | sendmail {user}@example.org"));
        eventually("the mail arrives", || {
            let status = self.imap(user, "INBOX", "UID SEARCH SUBJECT number").stdout;
            (status.split_whitespace().count() == count + 2).then_some(())
        });
    }

    fn view(&self, user: &str) -> Vec<String> {
        let mut lines = Vec::new();
        for mailbox in ["INBOX", "Work"] {
            for command in
                [&format!("STATUS {mailbox} (UIDVALIDITY)"), "UID SEARCH ALL", "UID SEARCH FLAGGED"]
            {
                lines.push(self.imap(user, mailbox, command).ok().replace('"', ""));
            }
        }
        lines.push(self.imap(user, "", "LSUB \"\" *").ok().contains("Work").to_string());
        lines
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run("tail -n 60 /var/log/dovecot /var/log/roost /etc/roost/*").stdout);
        }
        drop(self.init.stdin.take());
        self.init.wait().unwrap();
    }
}

fn switch(is_2_4: bool) -> Option<Machine> {
    let tools = [&format!("{}/sbin/dovecot", usr(is_2_4)), "/usr/sbin/postfix", "/usr/bin/curl"];
    if !has_root() || !tools.into_iter().all(has_tool) {
        return None;
    }
    let machine = Machine::boot(is_2_4);
    machine.install(is_2_4);

    let users = ["ada", "grace"];
    for user in users {
        machine.send(user, 1);
        machine.send(user, 2);
        for command in ["CREATE Work", "SUBSCRIBE Work", "UID STORE 2 +FLAGS (\\Flagged)", "UID COPY 2 Work"]
        {
            machine.imap(user, "INBOX", command).ok();
        }
    }
    let before = users.map(|user| machine.view(user));

    machine.run(
        "roost config import /etc/dovecot/dovecot.conf > /etc/roost/roost.toml
        roost config check
        roost rehearse /etc/dovecot/dovecot.conf ada grace --doveadm $OLD-doveadm
        roost rehearse /etc/dovecot/dovecot.conf -A --doveadm $OLD-doveadm | grep '^0 of 2 users'
        $OLD doveadm stop",
    );
    eventually("Dovecot has stopped", || (machine.imap("ada", "", "NOOP").code == 7).then_some(()));
    machine.run("rm -rf /run/dovecot; roost serve > /var/log/roost 2>&1 &");
    eventually("Roost serves", || (machine.try_run("roost auth test ada secret").code == 0).then_some(()));

    assert_eq!(users.map(|user| machine.view(user)), before);
    for user in users {
        machine.send(user, 3);
        assert_eq!(
            machine.run(&format!("test -d /home/{user}/.roost; find /home/{user} ! -user {user}")),
            ""
        );
    }
    assert!(machine.run("roost verify -A --json").contains("grace"));
    let as_ada = "echo Subject: own | setpriv --reuid ada --regid ada --clear-groups roost deliver";
    machine.run(as_ada);
    assert!(machine.imap("ada", "INBOX", "UID SEARCH SUBJECT own").ok().contains("SEARCH 4"));
    assert!(machine.try_run(&format!("{as_ada} -d grace")).fails(75).contains("only the uid of grace"));
    machine.try_run("roost auth test root secret").fails(77);
    Some(machine)
}

#[test]
fn the_default_of_dovecot_2_3_switches() {
    switch(false);
}

#[test]
#[ignore = "qualify: the gate runs the default of Dovecot 2.3"]
fn the_default_of_dovecot_2_4_switches_and_takes_lmtp() {
    let Some(machine) = switch(true) else { return };
    machine.run("postconf mailbox_transport=lmtp:unix:/run/dovecot/lmtp; postfix stop; postfix start");
    machine.send("ada", 4);
    assert_eq!(machine.run("grep -c '^Subject: number' /var/mail/ada"), "3\n");
}
