//! `vnd.dovecot.pipe`, `vnd.dovecot.filter` and `vnd.dovecot.execute`, with which the operator's scripts run
//! programs.
//!
//! The interpreter does no I/O. It stops at a call that has no result yet, and names the call in its outcome.
//! The caller runs the program and evaluates the scripts again. So each distinct call runs once for a message.

use std::sync::Arc;

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::run::Run;
use crate::text::{Text, cut, is_identifier};

/// Maximum distinct calls for one message.
const CALLS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramKind {
    /// Takes the message, after all scripts have succeeded.
    Pipe,
    /// Replaces the message with its output.
    Filter,
    Execute,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramCall {
    pub kind: ProgramKind,
    /// A file name, which cannot leave its directory.
    pub name: String,
    pub arguments: Vec<String>,
    pub input: ProgramInput,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgramInput {
    Text(String),
    /// The original message or the output of result number `filtered`, with any edited header.
    Message {
        filtered: Option<usize>,
        header: Option<Arc<[u8]>>,
    },
}

#[derive(Debug)]
pub struct ProgramResult {
    pub call: ProgramCall,
    /// Standard output, which for a filter must be in wire form. `None` if the program failed.
    pub output: Option<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct ProgramState {
    pub(crate) pending: Option<ProgramCall>,
    pub(crate) filtered: Option<usize>,
    /// Each `pipe`, and whether it has `:copy`.
    pipes: Vec<(ProgramCall, bool)>,
}

#[derive(Debug)]
pub(crate) struct ProgramCommand {
    kind: ProgramKind,
    copy: bool,
    /// `None` means the message.
    input: Option<Text>,
    output_variable: Option<String>,
    name: Text,
    arguments: Vec<Text>,
}

pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<ProgramCommand, SieveError> {
    checker.needs(&format!("vnd.dovecot.{}", a.name), &format!("'{}'", a.name), a.line)?;

    let mut copy = false;
    let mut input = None;
    let mut output_variable = None;
    let kind = match a.name {
        "pipe" => {
            copy = crate::mailbox::copy(checker, a)?;
            // A failed pipe never fails the script, so `:try` changes nothing.
            a.tag("try");
            ProgramKind::Pipe
        }
        "filter" => ProgramKind::Filter,
        _ => {
            if !a.tag("pipe") {
                input = Some(checker.text(a.tag_text("input")?.unwrap_or_default(), a.line)?);
            }
            output_variable = a.tag_text("output")?.map(str::to_ascii_lowercase);
            ProgramKind::Execute
        }
    };
    if output_variable.as_ref().is_some_and(|name| !is_identifier(name)) {
        return Err(a.error("the name of a variable must follow ':output'"));
    }

    let name = checker.text(a.text("the name of a program")?, a.line)?;
    let arguments =
        if a.count() > 0 { checker.texts(&a.texts("the arguments")?, a.line)? } else { Vec::new() };
    Ok(ProgramCommand { kind, copy, input, output_variable, name, arguments })
}

impl ProgramCommand {
    /// Returns whether the program has succeeded.
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<bool, SieveError> {
        let name = run.text(&self.name)?;
        if name.is_empty() || name.starts_with('.') || name.contains(|c: char| c == '/' || c.is_control()) {
            return Err(run.failure(format!("{:?} is not the name of a program", cut(&name, 40))));
        }
        if self.kind == ProgramKind::Filter && run.part.is_some() {
            return Err(run.failure("'filter' cannot be used inside 'foreverypart'"));
        }

        let input = match &self.input {
            Some(text) => ProgramInput::Text(run.text(text)?),
            None => {
                ProgramInput::Message { filtered: run.programs.filtered, header: run.changed_header.clone() }
            }
        };
        let call = ProgramCall { kind: self.kind, name, arguments: run.texts(&self.arguments)?, input };
        if self.kind == ProgramKind::Pipe {
            run.is_kept &= self.copy;
            run.programs.pipes.push((call, self.copy));
            return Ok(true);
        }

        let Some((index, output)) = run.output_of(call)? else { return Ok(false) };
        if let Some(name) = &self.output_variable {
            run.assign(name, String::from_utf8_lossy(output).into_owned())?;
        }
        // Empty output leaves the message as it is.
        if self.kind == ProgramKind::Filter && !output.is_empty() {
            run.programs.filtered = Some(index);
            run.replace_message(output);
        }
        Ok(true)
    }
}

impl<'a> Run<'a> {
    /// Keeps the message if a program that should have taken it has failed.
    pub(crate) fn run_pipes(&mut self) -> Result<(), SieveError> {
        for (call, copy) in std::mem::take(&mut self.programs.pipes) {
            self.is_kept |= self.output_of(call)?.is_none() && !copy;
        }
        Ok(())
    }

    /// Returns the index and the output of a successful call. Ends the run if the call has no result yet.
    fn output_of(&mut self, call: ProgramCall) -> Result<Option<(usize, &'a [u8])>, SieveError> {
        let results = self.account.program_results();
        if let Some((index, result)) = results.iter().enumerate().find(|(_, result)| result.call == call) {
            return Ok(result.output.as_deref().map(|output| (index, output)));
        }
        self.programs.pending = (results.len() < CALLS_MAX).then_some(call);
        Err(self.failure(format!("a program was not run; the limit is {CALLS_MAX} for a message")))
    }
}
