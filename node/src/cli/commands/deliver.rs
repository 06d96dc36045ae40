//! `roost deliver` delivers a message from standard input, in place of `dovecot-lda`.
//!
//! It takes the same path as LMTP: Sieve, quota, the delivery log, and forwarding to the account's owner.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use account::api::{Append, NewMessage};
use clap::Args;
use message::header;
use model::{DeliveryKey, MailboxName};
use nix::unistd::{AccessFlags, User, access, geteuid};
use session::{Envelope, RecipientRefused};

use crate::admin::{AdminError, ErrorKind};
use crate::cli::client::CommandInput;
use crate::cli::exit::Exit;
use crate::cli::output::Context;
use crate::cli::{Command, Globals, client};
use crate::deliverer::Deliverer;
use crate::settings::node_file::NodeFile;

/// How much of the message is searched for header fields.
const HEAD_BYTES: usize = 64 << 10;
const FIELD_BYTES_MAX: usize = 255;
/// The value that the import gives to `node.deliver_socket`.
const USUAL_SOCKET: &str = "/run/roost.deliver/socket";

/// Deliver a message from standard input through Sieve, as dovecot-lda does
#[derive(Debug, Args)]
pub(crate) struct DeliverArgs {
    /// Destination user [default: the caller, unless that is root]
    #[arg(short = 'd', value_name = "USER", allow_hyphen_values = true)]
    user: Option<String>,
    /// Envelope sender [default: from the message's "From " line or Return-Path]
    #[arg(short = 'f', value_name = "SENDER", allow_hyphen_values = true)]
    sender: Option<String>,
    /// Envelope recipient, with any detail [default: USER]
    #[arg(short = 'a', value_name = "ORIGINAL_RECIPIENT", allow_hyphen_values = true)]
    recipient: Option<String>,
    /// Mailbox to use instead of INBOX, if it exists
    #[arg(short = 'm', value_name = "MAILBOX", allow_hyphen_values = true)]
    mailbox: Option<String>,
    /// A Dovecot setting that turns the quota off, such as quota_enforce=no; others have no effect
    #[arg(short = 'o', value_name = "SETTING=VALUE")]
    overrides: Vec<String>,
    /// Dovecot's configuration, which has no effect
    #[arg(short = 'c', hide = true)]
    _dovecot_config: Option<String>,
    /// Exit with 77 if the message is rejected; this is also the default
    #[arg(short = 'e')]
    _exit_on_rejection: bool,
}

/// Hands the message to the node.
pub(crate) fn send(
    args: DeliverArgs,
    globals: &Globals,
    mut words: Vec<OsString>,
) -> Result<Exit, AdminError> {
    let user = args.user.clone().or_else(caller).ok_or_else(no_destination)?;
    if args.user.is_none() {
        words.extend(["-d".into(), user.as_str().into()]);
    }

    let sent = match socket_for_users(globals) {
        Some(socket) => {
            client::send(&socket, args.for_user(user), CommandInput::Stdin, &mut std::io::stdout())
        }
        None => client::run(&Command::Deliver(args), globals, words),
    };
    sent.map(exit_for_mta).map_err(|error| {
        let is_refused = error.kind == ErrorKind::NotPermitted;
        let advice = "; an MTA that delivers as each recipient needs node.deliver_socket, or must use LMTP";
        AdminError::try_again(format!("{error}{}", if is_refused { advice } else { "" }))
    })
}

/// `node.deliver_socket`, if the caller may not use the admin socket.
fn socket_for_users(globals: &Globals) -> Option<PathBuf> {
    if geteuid().is_root() || globals.socket.is_some() {
        return None;
    }
    let Ok(file) = NodeFile::read(&globals.config_file()) else {
        // A configuration with passwords is closed to users.
        return Some(PathBuf::from(USUAL_SOCKET)).filter(|socket| socket.exists());
    };

    let node = file.own.node;
    node.deliver_socket.filter(|_| access(&node.admin_socket, AccessFlags::W_OK).is_err())
}

impl DeliverArgs {
    /// The only form that `node.deliver_socket` takes. A user cannot turn the quota off.
    fn for_user(self, user: String) -> Vec<String> {
        let options = [("-d", Some(user)), ("-f", self.sender), ("-a", self.recipient), ("-m", self.mailbox)];
        let options = options.into_iter().filter_map(|(option, value)| Some([option.to_owned(), value?]));
        std::iter::once("deliver".to_owned()).chain(options.flatten()).collect()
    }
}

/// The user that an MTA runs this command for.
fn caller() -> Option<String> {
    let uid = Some(geteuid()).filter(|uid| !uid.is_root())?;
    std::env::var("USER").ok().or_else(|| Some(User::from_uid(uid).ok()??.name))
}

fn no_destination() -> AdminError {
    AdminError::usage("name the user with -d")
}

/// An MTA bounces a message for every exit code except 75, so a fault of this host must become that code.
fn exit_for_mta(exit: Exit) -> Exit {
    if matches!(exit, Exit::Ok | Exit::Error(ErrorKind::NoUser | ErrorKind::NotPermitted)) {
        exit
    } else {
        Exit::Error(ErrorKind::TryAgain)
    }
}

pub(crate) async fn run(context: &Context, args: &DeliverArgs) -> Result<Exit, AdminError> {
    let services = Arc::clone(&context.running.services);
    let user = args.user.as_ref().ok_or_else(no_destination)?;
    let record = services.find_recipient(user, "lda").await.map_err(|refused| match refused {
        RecipientRefused::UnknownUser | RecipientRefused::BadAddress => AdminError::no_user(user),
        RecipientRefused::Unavailable(why) => AdminError::try_again(why),
    })?;

    let mut head = read_head(context).await?;
    let from_line = take_from_line(&mut head);
    let fields = &head[..header::header_len(&head)];
    let field = |name: &[u8]| {
        header::fields_named(fields, name)
            .next()
            .map(|field| String::from_utf8_lossy(&field.unfolded(FIELD_BYTES_MAX)).into_owned())
    };

    let sender = args.sender.clone().or(from_line).or_else(|| field(b"Return-Path"));
    let envelope = Envelope {
        // MTAs pass the null sender under this name.
        sender: address(&sender.filter(|sender| sender != "MAILER-DAEMON").unwrap_or_default()),
        recipient: address(args.recipient.as_ref().filter(|recipient| !recipient.is_empty()).unwrap_or(user)),
        original_recipient: None,
        message_id: field(b"Message-ID").unwrap_or_default().into(),
        author: message::author(fields).into(),
        ignores_detail: !context.running.config.lmtp.detail_mailbox_for_deliver,
    };

    let typed = args.mailbox.as_deref().unwrap_or_default();
    let mailbox =
        MailboxName::new(&services.names.resolve_script_name(typed)).unwrap_or_else(|_| MailboxName::inbox());
    // Postfix passes the detail only in -m, so two recipients of one message can differ in nothing else.
    let destination = format!("{}{typed}", envelope.recipient.to_lowercase());
    let delivery = message::received::queue_id(fields).map(|id| DeliveryKey::derive(&id, &destination));

    let body = Arc::new(crate::admin::messages::receive(context, head, ErrorKind::NotPermitted).await?);
    let messages = vec![NewMessage { body, flags: Vec::new(), internal_date: None }];
    let ignores_quota = args.overrides.iter().any(|setting| {
        ["noenforcing", "quota_enforce=no"].iter().any(|word| setting.contains(word))
            || setting == "plugin/quota="
    });

    services.record_login(&record, "lda");
    let append = Append { mailbox, create: true, messages, delivery, ignores_quota };
    match Deliverer::new(&services).deliver("lda", record, append, envelope).await {
        Ok(()) => Ok(Exit::Ok),
        Err(reply) if reply.code >= 500 => Err(AdminError::new(ErrorKind::NotPermitted, reply.text)),
        Err(reply) => Err(AdminError::try_again(reply.text)),
    }
}

async fn read_head(context: &Context) -> Result<Vec<u8>, AdminError> {
    let mut head = Vec::new();
    while head.len() < HEAD_BYTES
        && let Some(octets) = context.next_input().await.map_err(AdminError::try_again)?
    {
        head.extend_from_slice(&octets);
    }
    Ok(head)
}

/// Removes a leading mbox separator, and returns the sender that it names.
fn take_from_line(head: &mut Vec<u8>) -> Option<String> {
    let end = head.iter().position(|octet| *octet == b'\n')?;
    let line = String::from_utf8_lossy(head[..end].strip_prefix(b"From ")?).into_owned();
    // `From : x` is an obsolete form of the header field.
    if line.trim_start().starts_with(':') {
        return None;
    }
    head.drain(..=end);
    line.split(' ').next().map(str::to_owned)
}

/// Drops angle brackets, and control characters that could end a header field in an automatic reply.
fn address(text: &str) -> Arc<str> {
    text.trim().trim_matches(['<', '>']).replace(char::is_control, "").into()
}
