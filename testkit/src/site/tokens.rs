//! Sets a machine up with `roost init` or `roost join`, which write its configuration and its keys.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{Listener, Machine, PATIENCE, json_reply};
use crate::{roost, wait};

/// What a machine joins as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Node,
    Arbiter,
    Edge,
    /// The first node of another site.
    Site,
}

impl Role {
    fn can_have(self, listener: Listener) -> bool {
        match self {
            Self::Node | Self::Site => true,
            Self::Arbiter => matches!(listener, Listener::Peer | Listener::AdminHttp),
            Self::Edge => !matches!(listener, Listener::Lmtp | Listener::ManageSieve),
        }
    }
}

impl Machine {
    /// The flags of `init` and `join` for the machine's state, admin socket and listeners, and for the user that runs it.
    pub fn set_up_flags(&self, role: Role) -> Vec<String> {
        let mut flags = vec![format!("--state-dir={}", self.paths.state.display())];
        if role != Role::Arbiter {
            flags.push(format!("--admin-socket={}", self.paths.admin_socket.display()));
        }

        for listener in self.listeners.iter().filter(|listener| role.can_have(**listener)) {
            let (key, address) = self.listener(*listener);
            flags.push(if *listener == Listener::Peer {
                format!("--address={address}")
            } else {
                format!("--listen={key}={address}")
            });
        }

        if !roost::run_as().is_empty() {
            flags.push("--run-as=nobody".to_owned());
        }
        flags
    }

    /// Makes the machine the first node of site `a`, and does not start it. Returns the output of `roost init`.
    pub fn init(&self) -> Result<Value> {
        let flags = self.set_up_flags(Role::Node).join(" ");
        let mail = self.paths.mail.display();
        self.insist(&format!("init {flags} --mail-root={mail} --users={}", self.paths.users.display()))
    }

    /// Sets the machine up with a token of `inviter`, and does not start it. The machine takes the ID that the site
    /// gives it. Returns the output of `roost join`.
    pub fn join(&mut self, inviter: &Self, role: Role, more_flags: &[&str]) -> Result<Value> {
        let invitation = inviter.insist(&match role {
            Role::Node => "invite node".to_owned(),
            Role::Arbiter => "invite arbiter".to_owned(),
            Role::Edge => "invite edge".to_owned(),
            Role::Site => format!("invite site {}", self.site),
        })?;
        let token = invitation["token"].as_str().context("no token")?;

        let mut flags = self.set_up_flags(role);
        if role == Role::Site {
            flags.push(format!("--mail-root={}", self.paths.mail.display()));
        }
        flags.extend(more_flags.iter().copied().map(str::to_owned));

        let line = format!("join - {}", flags.join(" "));
        let joined = json_reply(&line, &self.persist(&line, token)?)?;
        self.id = joined["id"].as_u64().context("no id")?.try_into()?;
        Ok(joined)
    }

    /// Waits until the site has this many voters, and returns what `roost cluster status` says of its members.
    pub fn wait_for_voters(&self, count: usize) -> Result<Vec<Value>> {
        let members = || {
            let status = self.json("cluster status")?;
            let members = status["nodes"].as_array().context("no members")?;
            let voters =
                members.iter().filter(|member| member["role"] == "voter" || member["role"] == "leader");
            ensure!(voters.count() == count, "the site does not have {count} voters: {status}");
            Ok(members.clone())
        };
        wait::until(PATIENCE, || members().ok()).map_or_else(members, Ok)
    }
}
