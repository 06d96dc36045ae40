//! Translates the services that run an operator's program: post-login scripts, and Sieve's sockets.

use std::path::Path;

use dovecot_conf::Block;

use crate::Importer;
use crate::output::{Put as _, table};
use crate::values::words;

/// Dovecot's service, and Roost's name for it.
const LOGIN_SERVICES: [(&str, &str); 4] =
    [("imap", "imap"), ("pop3", "pop3"), ("managesieve", "sieve"), ("submission", "submission")];

/// The most that Roost allows. Its default would fail the logins that a slow script has only delayed.
const POST_LOGIN_TIMEOUT: &str = "60s";

/// The command of a service whose executable is `runner`.
fn command_of(service: &Block, runner: &str) -> Option<Vec<String>> {
    let all = words(service.get("executable")?);
    let (first, rest) = all.split_first()?;
    let command = rest.iter().skip_while(|word| word.starts_with('-')).map(|word| word.replace('%', "%%"));
    Path::new(first).ends_with(runner).then(|| command.collect())
}

impl Importer {
    pub(crate) fn post_login(&mut self) {
        let mut programs: Vec<(Vec<String>, Vec<&str>)> = Vec::new();
        for (name, service) in LOGIN_SERVICES {
            let Some(command) = self.post_login_of(name) else { continue };
            self.conf.child("service", name).remove("executable");
            match programs.iter_mut().find(|(known, _)| *known == command) {
                Some((_, services)) => services.push(service),
                None => programs.push((command, vec![service])),
            }
        }

        for (command, services) in programs {
            self.note_new_user(&command);
            let program = command.first().map_or("", String::as_str);
            self.note(
                program,
                format!("a login fails if it takes over {POST_LOGIN_TIMEOUT}; auth.post_login.timeout sets that limit"),
            );
            let mut entry = table([("command", command)]);
            entry.put("services", services);
            entry.put("timeout", POST_LOGIN_TIMEOUT);
            self.out.push("auth.post_login", entry);
        }
    }

    /// The scripts behind the sockets that a service's executable names. Each executes the next.
    fn post_login_of(&self, name: &str) -> Option<Vec<String>> {
        let services = || self.conf.blocks.iter().filter(|block| block.kind == "service");
        let sockets = command_of(services().find(|service| service.name == name)?, name)?;

        let script_at = |socket: &String| {
            let listens = |service: &&Block| service.blocks.iter().any(|listener| listener.name == *socket);
            // `doveconf -n` leaves out a listener without settings.
            let service =
                services().find(listens).or_else(|| services().find(|service| service.name == *socket));
            command_of(service?, "script-login")
        };
        let command = sockets.iter().map(script_at).collect::<Option<Vec<_>>>()?.concat();
        command.first().is_some_and(|program| program.starts_with('/')).then_some(command)
    }

    pub(crate) fn sieve_sockets(&mut self) {
        let keys = ["pipe", "filter", "execute"].map(|kind| format!("sieve_{kind}_socket_dir"));
        let directories: Vec<_> =
            keys.iter().filter_map(|key| self.conf.take(key)).map(|path| self.base_dir.join(path)).collect();

        let mut programs = Vec::new();
        for service in self.conf.blocks.iter().filter(|block| block.kind == "service") {
            let Some(command) = command_of(service, "script") else { continue };
            let sockets = service.blocks.iter().map(|listener| self.base_dir.join(&listener.name));
            for socket in sockets
                .filter(|socket| directories.iter().any(|directory| socket.parent() == Some(directory)))
            {
                programs.extend(socket.file_name().map(|name| (name.display().to_string(), command.clone())));
            }
        }

        for (name, command) in programs {
            self.note_new_user(&command);
            let mut entry = table([("name", name)]);
            entry.put("command", command);
            self.out.push("sieve.program", entry);
        }
    }

    fn note_new_user(&mut self, command: &[String]) {
        let program = command.first().map_or("", String::as_str);
        self.note(program, "it now runs as node.run_as; check that this user may do what the program does");
    }
}
