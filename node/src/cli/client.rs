//! Client side of admin commands: connects to the admin socket, sends the arguments and standard input, and
//! prints the output.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use rpc::admin::{AdminClient, CallError, Event};
use serde::de::DeserializeOwned;

use super::commands::account::{AccountCommand, recover};
use super::commands::auth::AuthCommand;
use super::commands::sieve::SieveCommand;
use super::exit::{Exit, eprint_line};
use super::progress::ProgressDisplay;
use super::setup::invite_offline;
use super::{Command, Globals, prompt};
use crate::admin::login::TestLogin;
use crate::admin::{AdminError, ErrorKind, wire};
use crate::settings::node_file::NodeFile;

/// Runs the command on the node and prints its output.
pub(crate) fn run(command: &Command, globals: &Globals, words: Vec<OsString>) -> Result<Exit, AdminError> {
    let socket = socket(globals);
    if let Command::Adopt(args) = command
        && args.is_preview_of_path()
        && !socket.as_ref().is_ok_and(|socket| std::os::unix::net::UnixStream::connect(socket).is_ok())
    {
        return super::commands::adopt::dry_run_offline(args, globals);
    }

    let socket = socket?;
    if let Command::Invite(args) = command
        && (globals.socket.is_none() || globals.config.is_some())
        && let Some(config) = invite_offline::unstarted_site(globals)
    {
        return invite_offline::run(&super::commands::invite::operation(args)?, config, globals);
    }
    if let Command::Account(AccountCommand::Restored(users)) = command
        && users.are_all()
        && (globals.socket.is_none() || globals.config.is_some())
        && std::os::unix::net::UnixStream::connect(&socket)
            .is_err_and(|error| error.kind() != std::io::ErrorKind::PermissionDenied)
    {
        return recover::restored_while_stopped(globals);
    }

    let arguments = arguments(command, globals, words)?;
    let takes_input =
        matches!(command, Command::Save(_) | Command::Deliver(_) | Command::Sieve(SieveCommand::Put(_)));
    let input = if takes_input { CommandInput::Stdin } else { CommandInput::Empty };
    send(&socket, arguments, input, &mut std::io::stdout())
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum CommandInput {
    Empty,
    Stdin,
    Bytes(Vec<u8>),
}

/// Runs an operation on the node, and returns its reply. Nothing is printed.
pub(super) fn ask<T: DeserializeOwned>(socket: &Path, arguments: Vec<String>) -> Result<T, AdminError> {
    wire::decode(&collect(socket, arguments)?)
}

pub(super) fn collect(socket: &Path, arguments: Vec<String>) -> Result<Vec<u8>, AdminError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut client = AdminClient::connect(socket).await?;
        wire::collect(client.run(arguments, tokio::io::empty()).await?).await
    })
}

/// Sends arguments to the node. Its errors and progress go to standard error.
pub(super) fn send(
    socket: &Path,
    arguments: Vec<String>,
    input: CommandInput,
    stdout: &mut dyn Write,
) -> Result<Exit, AdminError> {
    if input == CommandInput::Stdin && std::io::stdin().is_terminal() {
        eprint_line("roost: reading from the terminal; end it with Ctrl-D");
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(call(socket, arguments, input, stdout));
    // A pending read of standard input must not keep the process alive.
    runtime.shutdown_background();
    outcome
}

/// The arguments to send to the node, with any prompted password added and store paths made absolute.
fn arguments(command: &Command, globals: &Globals, words: Vec<OsString>) -> Result<Vec<String>, AdminError> {
    if let Command::Auth(AuthCommand::Test(args)) = command
        && args.password.is_none()
    {
        let password = prompt::password("Password: ")?;
        let arguments = wire::for_site(&TestLogin { user: args.user.clone(), password });
        return Ok(if globals.json { arguments } else { wire::with_text_reply(arguments) });
    }

    let with_json = |mut words: Vec<String>| {
        if globals.json {
            words.insert(0, "--json".to_owned());
        }
        words
    };
    if let Command::Adopt(args) = command {
        return args.to_arguments().map(with_json);
    }
    if let Command::Export(args) = command {
        return args.to_arguments().map(with_json);
    }
    if let Command::Restore(args) = command {
        return args.to_arguments().map(with_json);
    }
    if let Command::Release(args) = command
        && let Some(words) = args.to_arguments()?
    {
        return Ok(with_json(words));
    }

    let word = |word: OsString| {
        word.into_string().map_err(|word| AdminError::usage(format!("{word:?} is not UTF-8")))
    };
    let words = words.into_iter().skip(1).map(word).collect::<Result<Vec<_>, _>>()?;
    if let Command::Dsync(dsync) = command { dsync.with_password(words) } else { Ok(words) }
}

pub(super) fn socket(globals: &Globals) -> Result<PathBuf, AdminError> {
    if let Some(socket) = &globals.socket {
        return Ok(socket.clone());
    }
    let file = globals.config_file();
    // The file of a node that can have the site's settings may be incomplete without them.
    let config = NodeFile::read(&file)
        .and_then(|file| if file.own.can_invite() { Ok(file.own) } else { file.load_with(None) });
    match config {
        Ok(config) if !config.is_full_node() => Err(AdminError::new(
            ErrorKind::Config,
            format!("an {} takes no commands: name a full node with --config FILE", config.node.role.name()),
        )),
        Ok(config) => Ok(config.node.admin_socket),
        Err(errors) => Err(AdminError::new(
            ErrorKind::Config,
            format!("{}\nname the node with --socket PATH or --config FILE", errors.join("\n")),
        )),
    }
}

pub(super) async fn call(
    socket: &Path,
    arguments: Vec<String>,
    input: CommandInput,
    stdout: &mut dyn Write,
) -> Result<Exit, AdminError> {
    let mut client = AdminClient::connect(socket).await?;
    let mut replies = match input {
        CommandInput::Empty => client.run(arguments, tokio::io::empty()).await?,
        CommandInput::Stdin => client.run(arguments, tokio::io::stdin()).await?,
        CommandInput::Bytes(bytes) => client.run(arguments, std::io::Cursor::new(bytes)).await?,
    };

    let mut display = ProgressDisplay::default();
    loop {
        let event = tokio::select! {
            event = replies.next() => event?,
            _ = tokio::signal::ctrl_c() => return Err(AdminError::try_again("interrupted: the command may still have taken effect")),
        };
        match event {
            Some(Event::Stdout(bytes)) => {
                display.clear();

                match stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
                    // The reader, such as `head`, closed the pipe. Exit silently, as on SIGPIPE.
                    Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
                        return Ok(Exit::Error(ErrorKind::Disk));
                    }
                    written => written?,
                }
            }
            Some(Event::Stderr(bytes)) => {
                display.clear();
                std::io::stderr().lock().write_all(&bytes)?;
            }
            Some(Event::Progress(progress)) => display.show(&progress, crate::time::now()),
            Some(Event::Finished(code)) => {
                display.clear();
                return Exit::from_code(code);
            }
            None => return Err(CallError::Lost.into()),
        }
    }
}
