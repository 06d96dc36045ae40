//! How many logins a server completes when it gets five times as many as it can hash.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use jepsen::server::{Kind, Ports, Server, raise_file_limit, user};
use testkit::client::imap::Imap;
use testkit::client::in_parallel;

use super::{OTHERS, deliver_to_each, setup};
use crate::servers::{self, BOTH};

pub(crate) const NAME: &str = "login-overload";
pub(crate) const ABOUT: &str = "the logins that complete at five times the rate that a server can hash";
/// The bcrypt hash, at a cost of 10, of [`PASSWORD`].
const HASH: &str = "{BLF-CRYPT}$2b$10$l8Iw7yagYtHyIRV3kwBjGeotc3gAGR3CbDO6XRP3E8Fxu3mPuzJMu";
const PASSWORD: &str = "secret";
const OVERLOAD: f64 = 5.0;
/// A client that has waited for this long leaves.
const PATIENCE: Duration = Duration::from_secs(3);
const BEST_RATE_LENGTH: Duration = Duration::from_secs(5);
const OVERLOAD_LENGTH: Duration = Duration::from_secs(15);

pub(crate) fn measure(place: &Path) -> Result<()> {
    raise_file_limit()?;
    println!(
        "| Server | Best rate, a second | Offered | Completed | Share of the best |\n|---|--:|--:|--:|--:|"
    );
    for kind in BOTH {
        let server = start(kind, place)?;
        let best = best_rate(server.ports())?;
        let offered = best * OVERLOAD;
        let completed = rate_when_offered(server.ports(), offered);
        println!(
            "| {} | {best:.1} | {offered:.0} | {completed:.1} | {:.2} |",
            servers::name(kind),
            completed / best
        );
    }
    Ok(())
}

fn start(kind: Kind, place: &Path) -> Result<Server> {
    let mut server = Server::prepare(setup(kind, place))?;
    let users: String = OTHERS.map(|number| format!("{}:{HASH}::::::\n", user(number))).collect();
    fs::write(server.dir().join("users"), users)?;

    server.restart()?;
    deliver_to_each(&server, OTHERS, 0)?;
    Ok(server)
}

fn logs_in(ports: Ports, attempt: usize) -> bool {
    Imap::login(ports.imap, &user(OTHERS.start + attempt % OTHERS.len()), PASSWORD, PATIENCE).is_ok()
}

/// With just enough clients to keep all processors busy.
fn best_rate(ports: Ports) -> Result<f64> {
    let clients = 2 * std::thread::available_parallelism()?.get();
    let began = Instant::now();
    let count = |client: usize| {
        let attempts = (client..).step_by(clients).take_while(|_| began.elapsed() < BEST_RATE_LENGTH);
        Ok(attempts.filter(|attempt| logs_in(ports, *attempt)).count())
    };

    let completed: usize = in_parallel(clients, count).into_iter().sum::<Result<_, _>>()?;
    Ok(completed as f64 / began.elapsed().as_secs_f64())
}

/// Clients arrive at a fixed rate, whatever becomes of the earlier ones. Logins count from the time at which the first
/// clients give up, because until then any server completes its best rate.
fn rate_when_offered(ports: Ports, offered: f64) -> f64 {
    let began = Instant::now();
    let counted = PATIENCE..OVERLOAD_LENGTH;
    let completed = std::thread::scope(|scope| {
        let mut clients = Vec::new();
        for attempt in 0..(offered * OVERLOAD_LENGTH.as_secs_f64()) as usize {
            std::thread::sleep(
                Duration::from_secs_f64(attempt as f64 / offered).saturating_sub(began.elapsed()),
            );
            clients.push(scope.spawn(move || logs_in(ports, attempt).then(|| began.elapsed())));
        }

        let ends = clients.into_iter().filter_map(|client| client.join().ok().flatten());
        ends.filter(|end| counted.contains(end)).count()
    });
    completed as f64 / (counted.end - counted.start).as_secs_f64()
}
