//! `[limits]`: sizes, counts and timeouts, for the node and for each user.

use std::time::Duration;

use crate::check::{check_duration, check_memory};
use crate::file::Reader;
use crate::key::OnRole::Used;
use crate::key::{Copied, Scope};
use crate::section::section;
use crate::value::Size;

section! {
    /// `[limits]`
    Limits requires [] {
        /// Maximum message size for LMTP and APPEND.
        message_size: Size = Size::mebibytes(64),
        /// Maximum length of an IMAP command, excluding literals.
        #[key(edge = Used)]
        imap_line: Size = Size(64 << 10),
        /// Maximum size of an IMAP literal, other than the message in APPEND.
        #[key(edge = Used)]
        imap_literal: Size = Size(64 << 10),
        /// Maximum connections across all protocols. It is reduced if the open file limit is too low. LMTP
        /// may exceed it by a tenth.
        #[key(scope = Scope::SiteOrNode, edge = Used)]
        connections: u32 = 10_000,
        /// Maximum sessions per user and protocol.
        connections_per_user: u32 = 50,
        /// Maximum searches and sorts that one user runs at a time. Further ones wait.
        user_searches: u32 = 4,
        /// The memory for the message reads of all of one user's sessions. Further reads wait.
        user_memory: Size = Size::mebibytes(64),
        /// Bytes of mail per second that one user may fetch and search while other users are active. "0"
        /// means no limit.
        user_read_rate: Size = Size::mebibytes(64),
        /// The memory for open accounts. Above it, unused ones are closed, least recently used first. The default is at
        /// most a quarter of the memory limit of the node's container or control group.
        #[key(scope = Scope::SiteOrNode)]
        account_memory: Size = Size::mebibytes(1024),
        /// Maximum threads that change accounts, and as many again that read mail. They start on demand, and mostly
        /// wait for the volume. It is reduced if the open file limit is too low.
        #[key(scope = Scope::SiteOrNode)]
        account_threads: u32 = 256,
        /// Maximum unauthenticated connections per address.
        #[key(edge = Used)]
        connections_unauthenticated: u32 = 100,
        /// Maximum mailboxes per account.
        mailboxes: u32 = 10_000,
        /// Percentage of the mail volume to keep free. With less free space, deliveries, APPEND and COPY are
        /// refused, but deletion still works.
        #[key(copied = Copied::AtFirst)]
        volume_reserve_percent: u32 = 2,
        /// Maximum recipients per LMTP transaction. The MTA is asked to send the rest in another transaction.
        recipients: u32 = 1000,
        /// How long a connection may stay open without logging in.
        #[key(edge = Used)]
        login_timeout: Duration = Duration::from_mins(1),
        /// Failed logins after which a connection is closed.
        #[key(edge = Used)]
        login_attempts: u32 = 5,
        /// Inactivity timeout for IMAP. RFC 9051 §5.4 asks for at least 30 minutes.
        imap_idle_timeout: Duration = Duration::from_mins(30),
        /// Inactivity timeout for POP3. RFC 1939 §3 asks for at least 10 minutes.
        pop3_idle_timeout: Duration = Duration::from_mins(10),
        /// Inactivity timeout for ManageSieve. RFC 5804 §1.1 asks for at least 30 minutes.
        managesieve_idle_timeout: Duration = Duration::from_mins(30),
        /// Inactivity timeout for LMTP. RFC 5321 §4.5.3.2 asks for at least 5 minutes.
        lmtp_idle_timeout: Duration = Duration::from_mins(5),
        /// A client that reads none of its pending output for this long is disconnected.
        #[key(edge = Used)]
        output_stall: Duration = Duration::from_mins(5),
        /// How long running commands may continue after SIGTERM.
        #[key(edge = Used)]
        drain_timeout: Duration = Duration::from_secs(30),
    }
}

pub(super) fn check(limits: &Limits, reader: &mut Reader<'_>) {
    let sizes = [
        ("limits.message_size", limits.message_size, Size(1 << 10), Size(2 << 30)),
        ("limits.imap_line", limits.imap_line, Size(8 << 10), Size::mebibytes(16)),
        ("limits.imap_literal", limits.imap_literal, Size(1 << 10), Size::mebibytes(64)),
    ];
    for (key, size, least, most) in sizes {
        if size < least || size > most {
            reader.complain_at(key, format!("write a size from {} to {} bytes", least.0, most.0));
        }
    }
    check_memory(limits.user_memory, "limits.user_memory", reader);
    if limits.account_memory < Size::mebibytes(1) {
        reader.complain_at("limits.account_memory", "write a size of 1M or more");
    }

    let counts = [
        ("limits.connections", limits.connections, 1_000_000),
        ("limits.connections_per_user", limits.connections_per_user, 1_000_000),
        ("limits.connections_unauthenticated", limits.connections_unauthenticated, 1_000_000),
        ("limits.account_threads", limits.account_threads, 4096),
        ("limits.mailboxes", limits.mailboxes, 1_000_000),
        ("limits.recipients", limits.recipients, 100_000),
        ("limits.login_attempts", limits.login_attempts, 1000),
    ];
    for (key, count, most) in counts {
        if count == 0 || count > most {
            reader.complain_at(key, format!("write a number from 1 to {most}"));
        }
    }

    if limits.volume_reserve_percent > 50 {
        reader.complain_at("limits.volume_reserve_percent", "write a number from 0 to 50");
    }
    if limits.user_searches == 0 {
        reader.complain_at("limits.user_searches", "write 1 or more");
    }

    let day = Duration::from_secs(86_400);
    for (key, duration) in [
        ("limits.login_timeout", limits.login_timeout),
        ("limits.imap_idle_timeout", limits.imap_idle_timeout),
        ("limits.pop3_idle_timeout", limits.pop3_idle_timeout),
        ("limits.managesieve_idle_timeout", limits.managesieve_idle_timeout),
        ("limits.lmtp_idle_timeout", limits.lmtp_idle_timeout),
        ("limits.output_stall", limits.output_stall),
        ("limits.drain_timeout", limits.drain_timeout),
    ] {
        check_duration(reader, key, duration, Duration::from_millis(100), day);
    }
}
