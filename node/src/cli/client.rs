//! Client side of admin commands: connects to the admin socket, sends the arguments and standard input, and
//! prints the output.

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use rpc::admin::{AdminClient, CallError, ConnectError, Event};

use super::commands::auth::{self, AuthCommand};
use super::commands::sieve::SieveCommand;
use super::exit::{Exit, Failure, eprint_line};
use super::progress::ProgressDisplay;
use super::{Command, Globals, prompt};
use crate::server::load_config;

/// Runs the command on the node and prints its output.
pub(crate) fn run(command: &Command, globals: &Globals, words: Vec<OsString>) -> Result<Exit, Failure> {
    run_to(command, globals, words, &mut std::io::stdout())
}

/// Like [`run`], with another destination for the standard output.
pub(super) fn run_to(
    command: &Command,
    globals: &Globals,
    words: Vec<OsString>,
    stdout: &mut dyn Write,
) -> Result<Exit, Failure> {
    let socket = socket(globals);
    if let Command::Adopt(args) = command
        && args.dry_run
        && !socket.as_ref().is_ok_and(|socket| std::os::unix::net::UnixStream::connect(socket).is_ok())
    {
        return super::commands::adopt::dry_run_offline(args, globals);
    }
    let socket = socket?;
    let arguments = arguments(command, globals, words)?;
    let takes_input =
        matches!(command, Command::Save(_) | Command::Deliver(_) | Command::Sieve(SieveCommand::Put(_)));
    if takes_input && std::io::stdin().is_terminal() {
        eprint_line("roost: reading from the terminal; end it with Ctrl-D");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(call(&socket, arguments, takes_input, stdout));
    // A pending read of standard input must not keep the process alive.
    runtime.shutdown_background();
    outcome
}

/// The arguments to send to the node, with any prompted password added and store paths made absolute.
fn arguments(command: &Command, globals: &Globals, words: Vec<OsString>) -> Result<Vec<String>, Failure> {
    if let Command::Auth(AuthCommand::Test(args)) = command
        && args.password.is_none()
    {
        let password = prompt::password("Password: ")?;
        return Ok(auth::test_arguments(&args.user, password, globals.json));
    }
    let with_json =
        |words: Vec<String>| globals.json.then(|| "--json".to_owned()).into_iter().chain(words).collect();
    if let Command::Adopt(args) = command {
        return args.to_arguments().map(with_json);
    }
    if let Command::Export(args) = command {
        return args.to_arguments().map(with_json);
    }
    if let Command::Release(args) = command {
        return args.to_arguments().map(with_json);
    }
    let word =
        |word: OsString| word.into_string().map_err(|word| Failure::usage(format!("{word:?} is not UTF-8")));
    let words = words.into_iter().skip(1).map(word).collect::<Result<Vec<_>, _>>()?;
    if let Command::Dsync(dsync) = command { dsync.with_password(words) } else { Ok(words) }
}

fn socket(globals: &Globals) -> Result<PathBuf, Failure> {
    if let Some(socket) = &globals.socket {
        return Ok(socket.clone());
    }
    let file = globals.config_file();
    match load_config(&file) {
        Ok(config) if config.is_edge() => {
            Err(Failure::new(Exit::Config, "an edge takes no commands: name a full node with --config FILE"))
        }
        Ok(config) => Ok(config.node.admin_socket),
        Err(errors) => Err(Failure::new(
            Exit::Config,
            format!("{}\nname the node with --socket PATH or --config FILE", errors.join("\n")),
        )),
    }
}

async fn call(
    socket: &Path,
    arguments: Vec<String>,
    takes_input: bool,
    stdout: &mut dyn Write,
) -> Result<Exit, Failure> {
    let mut client = AdminClient::connect(socket).await?;
    let mut replies = if takes_input {
        client.run(arguments, tokio::io::stdin()).await?
    } else {
        client.run(arguments, tokio::io::empty()).await?
    };
    let mut display = ProgressDisplay::default();
    loop {
        let event = tokio::select! {
            event = replies.next() => event?,
            _ = tokio::signal::ctrl_c() => return Err(Failure::try_again("interrupted: the command may still have taken effect")),
        };
        match event {
            Some(Event::Stdout(bytes)) => {
                display.clear();

                match stdout.write_all(&bytes).and_then(|()| stdout.flush()) {
                    // The reader, such as `head`, closed the pipe. Exit silently, as on SIGPIPE.
                    Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(Exit::Disk),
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

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        let exit = match &error {
            ConnectError::NoSocket(_) | ConnectError::NoServer(_) | ConnectError::Failed { .. } => {
                Exit::TryAgain
            }
            ConnectError::NotPermitted(_) => Exit::NotPermitted,
        };
        Self::new(exit, error.to_string())
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        let exit = match &error {
            CallError::Version(_) | CallError::Lost => Exit::TryAgain,
            CallError::Refused(_) => Exit::Software,
        };
        Self::new(exit, error.to_string())
    }
}
