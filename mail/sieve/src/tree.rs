//! Parses a script into a generic syntax tree of commands, arguments, tests and blocks (RFC 5228 §8.2). Names
//! are validated later.
//!
//! The parser limits the depth, so code that walks the tree can safely recurse.

use crate::lexer::{Lexer, Token};
use crate::{BLOCKS_MAX, SieveError, TESTS_MAX};

/// A command or a test.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The name, in lower case.
    pub(crate) name: String,
    pub(crate) line: u32,
    pub(crate) arguments: Vec<Argument>,
    pub(crate) tests: Vec<Node>,
    /// The commands in braces. Always `None` for a test.
    pub(crate) block: Option<Vec<Node>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Argument {
    pub(crate) line: u32,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    /// In lower case, without the colon.
    Tag(String),
    Number(u64),
    Text(String),
    List(Vec<String>),
}

/// Parses a whole script.
pub(crate) fn read(text: &[u8]) -> Result<Vec<Node>, SieveError> {
    let mut lexer = Lexer::new(text);
    let (token, line) = lexer.next()?;
    let mut reader = Reader { lexer, token, line };
    let commands = reader.commands(0)?;
    if reader.token != Token::End {
        return Err(reader.unexpected("a command"));
    }
    Ok(commands)
}

struct Reader<'a> {
    lexer: Lexer<'a>,
    /// The lookahead token, which starts on `line`.
    token: Token,
    line: u32,
}

impl Reader<'_> {
    fn advance(&mut self) -> Result<Token, SieveError> {
        let (token, line) = self.lexer.next()?;
        self.line = line;
        Ok(std::mem::replace(&mut self.token, token))
    }

    fn is(&self, mark: char) -> bool {
        self.token == Token::Mark(mark)
    }

    /// Consumes the punctuation character if it is next.
    fn eat(&mut self, mark: char) -> Result<bool, SieveError> {
        let is = self.is(mark);
        if is {
            self.advance()?;
        }
        Ok(is)
    }

    fn unexpected(&self, wanted: &str) -> SieveError {
        SieveError::new(self.line, format!("{wanted} is expected here, not {}", self.token.describe()))
    }

    fn commands(&mut self, depth: usize) -> Result<Vec<Node>, SieveError> {
        let mut commands = Vec::new();
        while let Token::Word(_) = self.token {
            commands.push(self.command(depth)?);
        }
        Ok(commands)
    }

    fn command(&mut self, depth: usize) -> Result<Node, SieveError> {
        let mut node = self.node(0)?;
        if self.is('{') {
            if depth >= BLOCKS_MAX {
                let text = format!("blocks can be nested at most {BLOCKS_MAX} deep");
                return Err(SieveError::new(self.line, text));
            }
            self.advance()?;
            node.block = Some(self.commands(depth + 1)?);
            if !self.eat('}')? {
                return Err(self.unexpected("a command or '}'"));
            }
        } else if !self.eat(';')? {
            let text = format!("';' is missing after '{}', before {}", node.name, self.token.describe());
            return Err(SieveError::new(node.line, text));
        }
        Ok(node)
    }

    /// Parses a name with its arguments and tests.
    fn node(&mut self, depth: usize) -> Result<Node, SieveError> {
        let line = self.line;
        let token = self.advance()?;
        let Token::Word(name) = token else {
            return Err(SieveError::new(line, format!("a name is expected here, not {}", token.describe())));
        };

        let mut node = Node { name, line, arguments: Vec::new(), tests: Vec::new(), block: None };
        while let Some(argument) = self.argument()? {
            node.arguments.push(argument);
        }

        if depth >= TESTS_MAX {
            return Err(SieveError::new(line, format!("tests can be nested at most {TESTS_MAX} deep")));
        }
        if self.eat('(')? {
            loop {
                node.tests.push(self.node(depth + 1)?);
                if self.eat(')')? {
                    break;
                }
                if !self.eat(',')? {
                    return Err(self.unexpected("',' or ')' after a test"));
                }
            }
        } else if let Token::Word(_) = self.token {
            node.tests.push(self.node(depth + 1)?);
        }
        Ok(node)
    }

    fn argument(&mut self) -> Result<Option<Argument>, SieveError> {
        let line = self.line;
        let value = match &self.token {
            Token::Tag(tag) => Value::Tag(tag.clone()),
            Token::Number(number) => Value::Number(*number),
            Token::Text(text) => Value::Text(text.clone()),
            Token::Mark('[') => {
                self.advance()?;
                return Ok(Some(Argument { line, value: self.list()? }));
            }
            Token::Mark(_) | Token::Word(_) | Token::End => return Ok(None),
        };
        self.advance()?;
        Ok(Some(Argument { line, value }))
    }

    /// Parses a string list after its `[`. The RFC forbids an empty list, but it is harmless and scripts from
    /// Pigeonhole may contain one.
    fn list(&mut self) -> Result<Value, SieveError> {
        let mut texts = Vec::new();
        while !self.eat(']')? {
            if !texts.is_empty() && !self.eat(',')? {
                return Err(self.unexpected("',' or ']' after a string in a list"));
            }
            let token = self.advance()?;
            let Token::Text(text) = token else {
                let text = format!("a list holds quoted strings, not {}", token.describe());
                return Err(SieveError::new(self.line, text));
            };
            texts.push(text);
        }
        Ok(Value::List(texts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn syntax_error(script: &str) -> String {
        read(script.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn a_script_is_commands_with_tests_and_blocks() {
        let script = br#"if anyof (true, header :is ["a", "b"] "c") { keep; } else { stop; }"#;
        let tree = read(script).unwrap();
        assert_eq!(tree.len(), 2);
        assert_eq!(tree[0].tests[0].tests.len(), 2);
        assert_eq!(tree[0].tests[0].tests[1].arguments.len(), 3);
        assert_eq!(tree[1].block.as_ref().unwrap()[0].name, "stop");
    }

    #[test]
    fn missing_tokens_are_reported_with_their_line() {
        assert_eq!(
            syntax_error("keep;\nstop\n"),
            "line 2: ';' is missing after 'stop', before the end of the script"
        );
        assert_eq!(
            syntax_error("keep\n\"x\"\n"),
            "line 1: ';' is missing after 'keep', before the end of the script"
        );
        assert_eq!(
            syntax_error("if true {\nkeep;\n"),
            "line 3: a command or '}' is expected here, not the end of the script"
        );
        assert_eq!(syntax_error("}"), "line 1: a command is expected here, not '}'");
    }

    #[test]
    fn depth_has_a_limit() {
        let deep = |count: usize| format!("{}{}", "if true {".repeat(count), "}".repeat(count));
        assert!(read(deep(BLOCKS_MAX).as_bytes()).is_ok());
        assert!(syntax_error(&deep(BLOCKS_MAX + 1)).contains("nested at most"));
        assert!(syntax_error(&format!("if {}true {{}}", "not ".repeat(100_000))).contains("nested at most"));
    }
}
