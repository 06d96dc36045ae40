//! Serves `node.deliver_socket`, on which an MTA runs `roost deliver` with each recipient's own uid.
//!
//! Invariant: a caller can do nothing but deliver, and only to an account that has the caller's uid.

use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::time::Duration;

use rpc::admin::{AdminSocket, Call, Events, Handler, Input};
use session::RecipientRefused;
use tokio::sync::watch;

use super::admin::CommandRunner;
use super::startup::Startup;
use crate::accounts::homes::owners;
use crate::admin::{AdminError, ErrorKind, wire};
use crate::context::NodeContext;

const SOCKET_MODE: u32 = 0o666;
const START_WAIT: Duration = Duration::from_secs(5);

struct DeliverHandler {
    startup: Startup,
    runner: &'static dyn CommandRunner,
}

pub(super) async fn serve(
    listener: UnixListener,
    startup: Startup,
    runner: &'static dyn CommandRunner,
    mut ended: watch::Receiver<bool>,
) {
    let shutdown = async move { drop(ended.wait_for(|ended| *ended).await) };
    let served = async {
        let socket = AdminSocket::from_listener(listener, SOCKET_MODE)?;
        anyhow::Ok(rpc::admin::serve(socket, Arc::new(DeliverHandler { startup, runner }), shutdown).await?)
    };
    if let Err(error) = served.await {
        tracing::error!(%error, "node.deliver_socket has failed, so its mail is deferred");
    }
}

impl Handler for DeliverHandler {
    async fn run(&self, call: Call, input: Input, events: Events) -> u8 {
        self.run_for(None, call, input, events).await
    }

    async fn run_for(&self, uid: Option<u32>, call: Call, input: Input, events: Events) -> u8 {
        let admitted = async {
            let node = self.startup.running(START_WAIT).await.map_err(|why| AdminError::try_again(&*why))?;
            check_caller(&node, uid, &call.arguments).await.map(|()| node)
        };
        match admitted.await {
            Ok(node) => self.runner.run(Ok(node), call, input, events).await,
            Err(error) => {
                // The client may have left.
                let _ = events.stderr(wire::error_line(&error.message)).await;
                error.kind.exit_code()
            }
        }
    }
}

/// A refusal is temporary, because an MTA that is set up wrongly must not bounce mail.
async fn check_caller(node: &NodeContext, uid: Option<u32>, arguments: &[String]) -> Result<(), AdminError> {
    let user =
        destination(arguments).ok_or_else(|| AdminError::try_again("this socket only takes deliveries"))?;
    let record = node.services.find_recipient(user, "lda").await.map_err(|refused| match refused {
        RecipientRefused::UnknownUser | RecipientRefused::BadAddress => AdminError::no_user(user),
        RecipientRefused::Unavailable(why) => AdminError::try_again(why),
    })?;

    let first = owners::first_valid_uid(&node.config).unwrap_or(u32::MAX);
    let own = nix::unistd::geteuid().as_raw();
    let identity = tokio::task::spawn_blocking(move || owners::identity_in(&record.extra, first, own)).await;
    match identity {
        Ok(Ok(Some(identity))) if Some(identity.uid) == uid => Ok(()),
        _ => Err(AdminError::new(
            ErrorKind::TryAgain,
            format!("only the uid of {user} may deliver to that account"),
        )),
    }
}

/// The user in `deliver -d USER`, if only the options `-f`, `-a` and `-m` follow.
fn destination(arguments: &[String]) -> Option<&str> {
    let [command, option, user, rest @ ..] = arguments else { return None };
    let (pairs, []) = rest.as_chunks::<2>() else { return None };
    let are_plain = pairs.iter().all(|[option, _]| ["-f", "-a", "-m"].contains(&option.as_str()));
    (command == "deliver" && option == "-d" && are_plain).then_some(user)
}
