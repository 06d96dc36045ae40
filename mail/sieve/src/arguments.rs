//! Consumes the arguments of a command or test one at a time. Any argument left over is an error.
//!
//! Tagged arguments precede positional ones and may appear in any order (RFC 5228 §2.6.2).

use crate::SieveError;
use crate::tree::{Argument, Node, Value};

pub(crate) struct Arguments<'n> {
    /// The name of the command or test.
    pub(crate) name: &'n str,
    pub(crate) line: u32,
    left: Vec<&'n Argument>,
}

impl<'n> Arguments<'n> {
    pub(crate) fn of(node: &'n Node) -> Self {
        Self { name: &node.name, line: node.line, left: node.arguments.iter().collect() }
    }

    pub(crate) fn error(&self, text: impl std::fmt::Display) -> SieveError {
        SieveError::new(self.line, format!("'{}': {text}", self.name))
    }

    /// Consumes `:tag` if it is present.
    pub(crate) fn tag(&mut self, tag: &str) -> bool {
        let at = self.find(tag);
        if let Some(at) = at {
            self.left.remove(at);
        }
        at.is_some()
    }

    /// Consumes `:tag value` if it is present.
    fn valued(&mut self, tag: &str) -> Result<Option<&'n Value>, SieveError> {
        let Some(at) = self.find(tag) else { return Ok(None) };
        self.left.remove(at);
        let is_value = self.left.get(at).is_some_and(|next| !matches!(next.value, Value::Tag(_)));
        if !is_value {
            return Err(self.error(format!("a value must follow ':{tag}'")));
        }
        Ok(Some(&self.left.remove(at).value))
    }

    pub(crate) fn tag_text(&mut self, tag: &str) -> Result<Option<&'n str>, SieveError> {
        match self.valued(tag)? {
            None => Ok(None),
            Some(Value::Text(text)) => Ok(Some(text)),
            Some(Value::Tag(_) | Value::Number(_) | Value::List(_)) => {
                Err(self.error(format!("a quoted string must follow ':{tag}'")))
            }
        }
    }

    pub(crate) fn tag_texts(&mut self, tag: &str) -> Result<Option<Vec<&'n str>>, SieveError> {
        match self.valued(tag)? {
            None => Ok(None),
            Some(value) => match texts(value) {
                Some(texts) => Ok(Some(texts)),
                None => Err(self.error(format!("a string list must follow ':{tag}'"))),
            },
        }
    }

    pub(crate) fn tag_number(&mut self, tag: &str) -> Result<Option<u64>, SieveError> {
        match self.valued(tag)? {
            None => Ok(None),
            Some(Value::Number(number)) => Ok(Some(*number)),
            Some(Value::Tag(_) | Value::Text(_) | Value::List(_)) => {
                Err(self.error(format!("a number must follow ':{tag}'")))
            }
        }
    }

    /// Consumes the next argument as a string. `what` describes the argument in error messages.
    pub(crate) fn text(&mut self, what: &str) -> Result<&'n str, SieveError> {
        let value = self.next(what)?;
        let Value::Text(text) = value else {
            return Err(self.type_error(what, "a quoted string", value));
        };
        Ok(text)
    }

    /// Consumes the next argument as a string or a string list.
    pub(crate) fn texts(&mut self, what: &str) -> Result<Vec<&'n str>, SieveError> {
        let value = self.next(what)?;
        texts(value).ok_or_else(|| self.type_error(what, "a quoted string or a string list", value))
    }

    pub(crate) fn number(&mut self, what: &str) -> Result<u64, SieveError> {
        let value = self.next(what)?;
        let Value::Number(number) = value else { return Err(self.type_error(what, "a number", value)) };
        Ok(*number)
    }

    /// Returns the number of unconsumed arguments.
    pub(crate) fn count(&self) -> usize {
        self.left.len()
    }

    /// Fails if any argument is unconsumed.
    pub(crate) fn end(self) -> Result<(), SieveError> {
        let Some(left) = self.left.first() else { return Ok(()) };
        let shown = describe(&left.value);
        Err(SieveError::new(left.line, format!("'{}' takes no {shown} here", self.name)))
    }

    fn find(&self, tag: &str) -> Option<usize> {
        self.left.iter().position(|argument| matches!(&argument.value, Value::Tag(name) if name == tag))
    }

    fn next(&mut self, what: &str) -> Result<&'n Value, SieveError> {
        match self.left.first() {
            None => Err(self.error(format!("{what} is missing"))),
            Some(Argument { line, value: Value::Tag(tag) }) => Err(SieveError::new(
                *line,
                format!("'{}' does not accept ':{tag}', or not with the other tags", self.name),
            )),
            Some(_) => Ok(&self.left.remove(0).value),
        }
    }

    fn type_error(&self, what: &str, wanted: &str, value: &Value) -> SieveError {
        self.error(format!("{what} must be {wanted}, not {}", describe(value)))
    }
}

fn texts(value: &Value) -> Option<Vec<&str>> {
    match value {
        Value::Text(text) => Some(vec![text]),
        Value::List(texts) => Some(texts.iter().map(String::as_str).collect()),
        Value::Tag(_) | Value::Number(_) => None,
    }
}

fn describe(value: &Value) -> String {
    match value {
        Value::Tag(tag) => format!("':{tag}'"),
        Value::Number(number) => format!("number {number}"),
        Value::Text(text) => format!("text \"{}\"", crate::text::cut(text, 40)),
        Value::List(_) => "list".to_owned(),
    }
}
