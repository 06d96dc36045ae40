# Dovecot on the machines of machines.sh, and the clients that use it and Roost.

# dovecot_on MACHINE FORMAT [REPLICA]
dovecot_on() {
    cat > /run/dovecot.conf <<END
protocols = imap pop3 lmtp
listen = *
base_dir = /var/lib/dovecot-run
log_path = /dev/stderr
ssl = no
disable_plaintext_auth = no
mail_location = $2:~/store
passdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
userdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
service lmtp {
  inet_listener lmtp {
    port = 24
  }
}
END
    [ -z "$3" ] || cat >> /run/dovecot.conf <<END
mail_plugins = notify replication
doveadm_password = secret
plugin {
  mail_replica = tcp:$3:12345
}
service replicator {
  process_min_avail = 1
  unix_listener replicator-doveadm {
    mode = 0600
    user = vmail
  }
}
service aggregator {
  fifo_listener replication-notify-fifo {
    user = vmail
  }
  unix_listener replication-notify {
    user = vmail
  }
}
service doveadm {
  inet_listener {
    port = 12345
  }
}
END
    on $1 '
        rm -rf /etc/dovecot /var/lib/dovecot
        id vmail 2> /dev/null || useradd --uid 5000 --user-group vmail
        chown vmail: /srv/mail
        install -D -m 0644 /run/dovecot.conf /etc/dovecot/dovecot.conf
        for user in ada alan grace; do
            echo "$user@example.org:{PLAIN}secret:vmail:vmail::/srv/mail/example.org/$user" >> /etc/dovecot/users
        done
        systemctl enable --now dovecot
    '
}

# eventually COMMAND: if it never succeeds, its last output is shown.
eventually() {
    for _ in $(seq 200); do
        if eval "$1" > /run/clients/output 2>&1; then cat /run/clients/output; return; fi
        sleep 0.2
    done
    echo "never true: $1"
    cat /run/clients/output
    return 1
}

ip address add 10.9.9.9/8 dev switch
mkdir -p /run/clients/ada
touch /run/clients/acknowledged /run/clients/uidls

# talk ADDRESS PORT: sends its input after the greeting, and prints the replies.
talk() {
    bash -c "exec 3<> /dev/tcp/$1/$2 && read -r _ <&3 && cat >&3 && cat <&3" 2> /dev/null
}

# deliver ADDRESS USER SUBJECT
deliver() {
    printf '%s\r\n' 'LHLO mx' 'MAIL FROM:<>' "RCPT TO:<$2@example.org>" DATA "Subject: $3" '' Hello . QUIT |
        talk $1 24 | grep -A1 '^354' | grep -q '^250'
}

# subjects ADDRESS USER. curl would stop at about 80 lines, which it takes for an oversized header.
subjects() {
    printf '%s\r\n' "a LOGIN $2@example.org secret" 'b SELECT INBOX' 'c FETCH 1:* ENVELOPE' 'd LOGOUT' |
        talk $1 143 | grep -o '"m[0-9]*"' | sort
}

# has_count ADDRESS USER COUNT
has_count() {
    subjects $1 $2 | tee /run/clients/counted
    [ $(wc -l < /run/clients/counted) = $3 ]
}

# Ada gets mail at the first server until the next check.
keep_delivering() {
    rm -f /run/clients/enough
    (
        until [ -e /run/clients/enough ]; do
            subject=m$(date +%s%N)
            if deliver 10.0.0.1 ada $subject; then echo "\"$subject\"" >> /run/clients/acknowledged; fi
            sleep 0.2
        done
    ) > /dev/null 2>&1 &
    echo $! > /run/clients/sender
}

has_all() {
    # Dovecot repeats a failed incremental sync only after five minutes.
    on a1 'doveadm replicator replicate ada@example.org' > /dev/null 2>&1 || true
    subjects $1 ada > /run/clients/shown
    ! grep -vxFf /run/clients/shown /run/clients/acknowledged && subjects $2 ada | diff /run/clients/shown -
}

# check ADDRESS ADDRESS: both show each acknowledged message once, and neither makes a client download one again.
check() {
    before=$(wc -l < /run/clients/acknowledged)
    until [ $(wc -l < /run/clients/acknowledged) -gt $((before + 1)) ]; do sleep 0.1; done
    touch /run/clients/enough
    while kill -0 $(cat /run/clients/sender) 2> /dev/null; do sleep 0.05; done
    eventually "has_all $1 $2"
    [ -z "$(uniq -d /run/clients/shown)" ]

    for server in $1 $2; do
        printf '%s\n' 'IMAPStore far' "Host $server" 'User ada@example.org' 'Pass secret' 'SSLType None' 'AuthMechs LOGIN' '' \
            'MaildirStore near' 'Inbox /run/clients/ada/INBOX' '' \
            'Channel ada' 'Far :far:' 'Near :near:' 'Sync Pull' 'Create Near' 'SyncState *' > /run/clients/mbsyncrc
        HOME=/run/clients mbsync --config /run/clients/mbsyncrc ada
        curl --silent --user ada@example.org:secret pop3://$server --request UIDL | cut -d' ' -f2 >> /run/clients/uidls
    done
    echo "downloaded: $(find /run/clients/ada/INBOX/cur /run/clients/ada/INBOX/new -type f | wc -l) by IMAP, \
$(sort -u /run/clients/uidls | wc -l) by POP3, of $(wc -l < /run/clients/shown)" | tee /run/clients/counts
    grep -Eq ' ([0-9]+) by IMAP, \1 by POP3, of \1$' /run/clients/counts
    keep_delivering
}
