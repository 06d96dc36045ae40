//! Drives an evaluation: collects the scripts, and runs the programs that they call.

use std::sync::Arc;

use account::{Refused, Snapshot};
use anyhow::{Result, anyhow};
use config::{ScoreHeader, ScoreType, ScriptSource};
use message::{header, wire};
use sieve::{ProgramCall, ProgramInput, ProgramKind, RunOptions, ScoreKind, ScoreSource};
use store::spool::Spooled;

use super::evaluate::{ScriptStep, SieveEvaluation, SieveInput};
use super::{DeliveryContext, Filter};
use crate::accounts::Account;
use crate::time;
use crate::volume::io_pool::{IoClass, Whose};

pub fn options(config: &config::Config) -> Result<RunOptions> {
    let source = |key: &str, ScoreHeader { header, kind, max, texts }: &ScoreHeader| {
        let kind = match kind {
            ScoreType::Score => ScoreKind::Number,
            ScoreType::Length => ScoreKind::Length,
            ScoreType::Text => ScoreKind::Texts(texts.clone()),
        };
        header
            .as_ref()
            .map(|header| ScoreSource::new(header, kind, max))
            .transpose()
            .map_err(|why| anyhow!("{key}: {why}"))
    };
    Ok(RunOptions {
        actions_max: config.sieve.max_actions as usize,
        redirects_max: config.sieve.max_redirects as usize,
        creates_mailboxes: config.lmtp.create_mailboxes,
        vacation_checks_recipient: config.sieve.vacation_check_recipient,
        original_recipient_header: config.lmtp.original_recipient_header.clone(),
        environment: config.sieve.environment.clone(),
        spam: source("sieve.spamtest", &config.sieve.spamtest)?,
        virus: source("sieve.virustest", &config.sieve.virustest)?,
    })
}

pub(super) fn unavailable(why: impl std::fmt::Display) -> Refused {
    Refused::Unavailable(why.to_string())
}

impl Filter {
    /// Expands paths and reads dictionaries. Fails while a dictionary is down, so that no mail bypasses its rules.
    pub(super) async fn steps_of(
        &self,
        sources: &[ScriptSource],
        account: &Account,
    ) -> Result<Vec<ScriptStep>, Refused> {
        let mut steps = Vec::new();
        for source in sources {
            let user = account.dict_user();
            steps.extend(match source {
                ScriptSource::Required(path) => Some(ScriptStep::Required(path.clone())),
                ScriptSource::Optional(path) => {
                    let expanded = path.expand(&user.home, &user.name);
                    expanded.map(|path| ScriptStep::Optional { path, owner: user.identity })
                }
                ScriptSource::Dict { dict, script } => {
                    let queue = self.dicts.get(dict).ok_or_else(|| unavailable("unknown dictionary"))?;
                    let text = queue.script(user, script).await.map_err(unavailable)?;
                    text.map(|text| {
                        ScriptStep::Fetched(format!("dict:{dict}").into(), text.into_bytes().into())
                    })
                }
            });
        }
        Ok(steps)
    }

    pub(super) fn sieve_input(
        &self,
        arrival: &DeliveryContext<'_>,
        snapshot: Option<Arc<Snapshot>>,
        scripts: Vec<ScriptStep>,
    ) -> Result<SieveInput, Refused> {
        let body = arrival.append.messages.first().map(|message| Arc::clone(&message.body));
        let (snapshot, body) = snapshot.zip(body).ok_or_else(|| unavailable("the account was closed"))?;
        Ok(SieveInput {
            user: arrival.account.user.clone(),
            scripts,
            event: None,
            results: Vec::new(),
            options: Arc::clone(&self.options),
            body,
            snapshot,
            envelope: arrival.envelope.clone(),
            default_mailbox: arrival.append.mailbox.clone(),
            steps: arrival.steps.clone(),
            compiled: Arc::clone(&self.compiled),
            global: Arc::clone(&self.rules().global),
            delimiter: Arc::clone(&self.delimiter),
            names: self.names,
            sharing: Arc::clone(&self.sharing),
            host: Arc::clone(&self.host),
            protected: Arc::clone(&self.protected),
            now_s: time::unix_s(),
            zone_minutes: time::zone_minutes(),
        })
    }

    /// Evaluates the scripts on a volume I/O thread, and puts a filtered message into `arrival`. Another
    /// evaluation of the returned input does not repeat any program.
    pub(super) async fn evaluate_scripts(
        &self,
        arrival: &mut DeliveryContext<'_>,
        mut input: SieveInput,
    ) -> Result<(SieveEvaluation, SieveInput), Refused> {
        let evaluation = loop {
            let mut evaluation;
            let evaluate = move || input.evaluate().map(|evaluation| (evaluation, input));
            let evaluated = arrival.account.run_io(IoClass::Session, evaluate).await;
            (evaluation, input) = evaluated.map_err(unavailable)?.map_err(unavailable)?;
            let Some(call) = evaluation.pending.take() else { break evaluation };
            let output = self.run_program(arrival, &input, &call).await?;
            input.results.push(sieve::ProgramResult { call, output });
        };

        let body = match filter_output(&input, evaluation.filtered) {
            Some(octets) => Arc::new(self.spool_filtered(Arc::clone(&input.body), octets).await?),
            None => Arc::clone(&input.body),
        };
        for message in &mut arrival.append.messages {
            message.body = Arc::clone(&body);
        }
        Ok((evaluation, input))
    }

    async fn run_program(
        &self,
        arrival: &DeliveryContext<'_>,
        input: &SieveInput,
        call: &ProgramCall,
    ) -> Result<Option<Vec<u8>>, Refused> {
        let (key, directory) = match call.kind {
            ProgramKind::Pipe => ("pipe_dir", &self.config.pipe_dir),
            ProgramKind::Filter => ("filter_dir", &self.config.filter_dir),
            ProgramKind::Execute => ("execute_dir", &self.config.execute_dir),
        };
        let named = self.config.program.iter().find(|program| program.name == call.name);
        let named = named.and_then(|program| program.command.split_first());
        let found = named.map(|(path, fixed)| (path.into(), fixed));
        let Some((path, fixed)) = found.or_else(|| Some((directory.as_ref()?.join(&call.name), &[][..])))
        else {
            self.warn_active_script(arrival, &format!("cannot run {}: [sieve] has no {key}", call.name));
            return Ok(None);
        };

        let stdin = match &call.input {
            ProgramInput::Text(text) => text.clone().into_bytes(),
            ProgramInput::Message { filtered, header } => {
                let mut octets = match filter_output(input, *filtered) {
                    Some(octets) => octets,
                    None => self.read_whole(Arc::clone(&input.body)).await?,
                };
                if let Some(edited) = header {
                    octets.splice(..header::header_len(&octets), edited.iter().copied());
                }
                octets
            }
        };

        let user = arrival.account.dict_user();
        let envelope = arrival.envelope;
        let program = crate::integrations::programs::Program::Sieve {
            path,
            arguments: [fixed, &call.arguments].concat(),
            sender: envelope.sender.to_string(),
            recipient: envelope.recipient.to_string(),
            host: self.host.to_string(),
        };
        let output = self.programs.run(program, &user, &stdin).await;
        Ok(output
            .map(|output| if call.kind == ProgramKind::Filter { wire::convert(&output) } else { output }))
    }

    pub(super) async fn read_whole(&self, body: Arc<Spooled>) -> Result<Vec<u8>, Refused> {
        self.read_or_defer(move || {
            Ok(wire::convert(&body.read(0, usize::try_from(body.size).unwrap_or(usize::MAX))?))
        })
        .await
    }

    /// The result keeps the identity of the received message, so that a retry by the MTA is recognized.
    async fn spool_filtered(&self, received: Arc<Spooled>, octets: Vec<u8>) -> Result<Spooled, Refused> {
        let mut incoming = self.spool.begin();
        self.read_or_defer(move || {
            incoming.write(&octets)?;
            let mut message = incoming.complete()?;
            message.received = received.received;
            if octets.starts_with(&received.read(0, usize::try_from(received.prefix_size).unwrap_or(0))?) {
                message.prefix_size = received.prefix_size;
            }
            Ok(message)
        })
        .await
    }

    pub(super) async fn read_or_defer<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> nfs_compat::Result<T> + Send + 'static,
    ) -> Result<T, Refused> {
        self.threads.run(Whose::Node, IoClass::Session, work).await.map_err(unavailable)?.map_err(unavailable)
    }
}

fn filter_output(input: &SieveInput, index: Option<usize>) -> Option<Vec<u8>> {
    input.results.get(index?)?.output.clone()
}
