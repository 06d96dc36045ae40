//! Compiles a syntax tree into a program, validating every name, argument and `require` before anything runs.

use std::collections::BTreeSet;

use crate::arguments::Arguments;
use crate::diagnostic::ERRORS_MAX;
use crate::headers::{AddressTest, EnvelopeTest, ExistsTest, HeaderTest};
use crate::matching::{Comparator, Keys, MatchType, Matcher};
use crate::program::{Block, Statement, Test};
use crate::relation::Relation;
use crate::text::{Text, decode_characters};
use crate::tree::Node;
use crate::{
    Program, SieveError, SieveErrors, body, date, duplicate, editheader, environment, extension, extracttext,
    flags, foreverypart, include, mailbox, metadata, notify, old_notify, programs, redirect, regexes, reject,
    spamtest, vacation, variables,
};

/// The compiler's state for one script.
#[derive(Default)]
pub(crate) struct Checker {
    /// The operator's extensions that the script may use.
    granted: Vec<&'static str>,
    required: BTreeSet<&'static str>,
    errors: Vec<SieveError>,
    regexes: regexes::RegexUsage,
    /// True once an `ihave` has named an unsupported extension. Later errors are deferred to run time.
    is_missing: bool,
    pub(crate) reads_body: bool,
    /// The line of the first command that sends mail.
    sends_at: Option<u32>,
    forwards: bool,
    includes: bool,
    /// The names of the enclosing loops, innermost last.
    pub(crate) loops: Vec<Option<String>>,
}

/// Validates and compiles a whole script.
pub(crate) fn program(tree: &[Node], granted: &[&'static str]) -> Result<Program, SieveErrors> {
    let mut checker = Checker { granted: granted.to_vec(), ..Checker::default() };
    let rest = checker.requires(tree);
    let block = checker.block(rest);
    match SieveErrors::of(checker.errors) {
        Some(errors) => Err(errors),
        None => Ok(Program {
            block,
            reads_body: checker.reads_body,
            sends_at: checker.sends_at,
            forwards: checker.forwards,
            includes: checker.includes,
            regex_bytes: checker.regexes.bytes,
        }),
    }
}

impl Checker {
    /// Processes the leading `require` commands and returns the remaining nodes. "Require commands MUST be
    /// used before any other commands" (RFC 5228 §3.2).
    fn requires<'n>(&mut self, tree: &'n [Node]) -> &'n [Node] {
        let count = tree.iter().take_while(|node| node.name == "require").count();
        let (requires, rest) = tree.split_at_checked(count).unwrap_or((tree, &[]));
        for node in requires {
            if let Err(error) = self.require(node) {
                self.errors.push(error);
            }
        }
        rest
    }

    fn require(&mut self, node: &Node) -> Result<(), SieveError> {
        ensure_leaf(node)?;
        let mut arguments = Arguments::of(node);
        for name in arguments.texts("the name of an extension")? {
            match extension::known(name, &self.granted) {
                Some(known) => self.add(known),
                // Each error lists every supported extension, so limit how many are built.
                None if self.errors.len() >= ERRORS_MAX => break,
                None => {
                    let text = format!(
                        "this server has no extension \"{name}\"; it has {}",
                        extension::EXTENSIONS.join(", ")
                    );
                    self.errors.push(SieveError::new(node.line, text));
                }
            }
        }
        arguments.end()
    }

    fn add(&mut self, extension: &'static str) {
        self.required.insert(extension);
        // Some extensions imply another (RFC 6131 §2, RFC 5235 §3.2).
        self.required.insert(match extension {
            "vacation-seconds" => "vacation",
            "spamtestplus" => "spamtest",
            "imapflags" => "imap4flags",
            "vnd.dovecot.environment" => "environment",
            other => other,
        });
    }

    pub(crate) fn has(&self, extension: &str) -> bool {
        self.required.contains(extension)
    }

    /// Fails unless the script required `extension`. `what` names the feature in the error.
    pub(crate) fn needs(&self, extension: &str, what: &str, line: u32) -> Result<(), SieveError> {
        if self.has(extension) {
            return Ok(());
        }
        Err(SieveError::new(
            line,
            format!("{what} needs 'require \"{extension}\";' at the start of the script"),
        ))
    }

    /// Compiles a block. After a failed `ihave`, unknown commands are errors only if they are executed (RFC
    /// 5463 §4).
    pub(crate) fn block(&mut self, nodes: &[Node]) -> Block {
        let mut block = Block::new();
        let mut rest = nodes;
        while let Some((node, after)) = rest.split_first() {
            rest = after;
            let statement = if node.name == "if" {
                let count =
                    rest.iter().take_while(|node| matches!(node.name.as_str(), "elsif" | "else")).count();
                let (others, after) = rest.split_at_checked(count).unwrap_or((rest, &[]));
                rest = after;
                self.branches(node, others)
            } else {
                self.command(node)
            };

            match statement {
                Ok(statement) => block.push((node.line, statement)),
                Err(error) if self.is_missing => block.push((node.line, Statement::Unknown(error))),
                Err(error) => self.errors.push(error),
            }
        }
        block
    }

    fn branches(&mut self, first: &Node, others: &[Node]) -> Result<Statement, SieveError> {
        let mut branches = Vec::new();
        let mut is_over = false;
        for node in std::iter::once(first).chain(others) {
            if is_over {
                return Err(SieveError::new(node.line, format!("'{}' cannot follow 'else'", node.name)));
            }
            Arguments::of(node).end()?;
            let Some(block) = &node.block else {
                return Err(SieveError::new(
                    node.line,
                    format!("a block in braces must follow '{}'", node.name),
                ));
            };

            let test = match (node.name.as_str(), node.tests.as_slice()) {
                ("else", []) => {
                    is_over = true;
                    None
                }
                ("else", _) => return Err(SieveError::new(node.line, "'else' takes no test; write 'elsif'")),
                (_, [test]) => Some(self.test(test)),
                (name, _) => {
                    return Err(SieveError::new(
                        node.line,
                        format!("'{name}' takes one test; join several with anyof(...) or allof(...)"),
                    ));
                }
            };

            let block = self.block(block);
            branches.push((test, block));
        }
        Ok(Statement::If(branches))
    }

    fn command(&mut self, node: &Node) -> Result<Statement, SieveError> {
        if matches!(node.name.as_str(), "elsif" | "else") {
            let text = format!("'{}' must follow the block of an 'if'", node.name);
            return Err(SieveError::new(node.line, text));
        }
        if node.name == "foreverypart" {
            return foreverypart::read(self, node).map(Statement::ForEveryPart);
        }
        ensure_leaf(node)?;

        let mut arguments = Arguments::of(node);
        let a = &mut arguments;
        let line = node.line;
        if matches!(node.name.as_str(), "redirect" | "vacation" | "notify") {
            self.sends_at.get_or_insert(line);
        }
        self.forwards |= matches!(node.name.as_str(), "redirect" | "notify");
        self.includes |= node.name == "include";

        let statement = match node.name.as_str() {
            "stop" => Statement::Stop,
            "discard" => Statement::Discard,
            "keep" => Statement::Keep(flags::tag(self, a)?),
            "fileinto" => Statement::FileInto(mailbox::fileinto(self, a)?),
            "redirect" => Statement::Redirect(redirect::redirect(self, a)?),
            "reject" | "ereject" => Statement::Reject(reject::reject(self, a)?),
            "addheader" => Statement::AddHeader(editheader::add(self, a)?),
            "deleteheader" => Statement::DeleteHeader(Box::new(editheader::delete(self, a)?)),
            "setflag" | "addflag" | "removeflag" => Statement::Flags(flags::change(self, a)?),
            "set" => Statement::Set(variables::set(self, a)?),
            "vacation" => Statement::Vacation(Box::new(vacation::vacation(self, a)?)),
            "mark" | "unmark" => Statement::Flags(flags::mark(self, a)?),
            "pipe" | "filter" | "execute" => Statement::Program(programs::read(self, a)?),
            "debug_log" => {
                self.needs("vnd.dovecot.debug", "'debug_log'", line)?;
                a.text("the message")?;
                // The text could quote the message, so it is not logged.
                Statement::If(Vec::new())
            }
            "denotify" => Statement::Denotify(Box::new(old_notify::read_denotify(self, a)?)),
            "notify" if self.has("notify") && !self.has("enotify") => {
                Statement::OldNotify(Box::new(old_notify::read(self, a)?))
            }
            "notify" => Statement::Notify(Box::new(notify::notify(self, a)?)),
            "include" => Statement::Include(include::include(self, a)?),
            "break" => Statement::Break(foreverypart::read_break(self, a)?),
            "extracttext" => Statement::ExtractText(extracttext::read(self, a)?),
            "return" => {
                self.needs("include", "'return'", line)?;
                Statement::Return
            }
            "global" => Statement::Global(include::global(self, a)?),
            "error" => {
                self.needs("ihave", "'error'", line)?;
                Statement::Fail(self.text(a.text("the message")?, line)?)
            }
            "require" => {
                return Err(SieveError::new(line, "'require' must come before all other commands"));
            }
            name => return Err(SieveError::new(line, format!("there is no command '{name}'"))),
        };

        arguments.end()?;
        Ok(statement)
    }

    fn test(&mut self, node: &Node) -> Test {
        match self.try_test(node) {
            Ok(test) => test,
            Err(error) => {
                if !self.is_missing {
                    self.errors.push(error.clone());
                }
                Test::Unknown(error)
            }
        }
    }

    fn try_test(&mut self, node: &Node) -> Result<Test, SieveError> {
        let mut arguments = Arguments::of(node);
        let a = &mut arguments;
        let test = match node.name.as_str() {
            "not" | "allof" | "anyof" => {
                arguments.end()?;
                return self.logical_test(node);
            }
            "true" => Test::Is(true),
            "false" => Test::Is(false),
            "exists" => Test::Exists(ExistsTest::read(self, a)?),
            "size" => size(a)?,
            "header" => Test::Header(HeaderTest::read(self, a)?),
            "address" => Test::Address(AddressTest::read(self, a)?),
            "envelope" => Test::Envelope(EnvelopeTest::read(self, a)?),
            "hasflag" => Test::HasFlag(flags::hasflag(self, a)?),
            "string" => Test::Text(variables::string(self, a)?),
            "body" => Test::Body(body::body(self, a)?),
            "date" | "currentdate" => Test::Date(date::date(self, a)?),
            "environment" => Test::Environment(environment::environment(self, a)?),
            "duplicate" => Test::Duplicate(duplicate::duplicate(self, a)?),
            "mailboxexists" => Test::MailboxExists(mailbox::exists(self, a)?),
            "specialuse_exists" => Test::SpecialUseExists(mailbox::special_use_exists(self, a)?),
            "valid_notify_method" => Test::ValidNotifyMethod(notify::valid(self, a)?),
            "notify_method_capability" => Test::NotifyCapability(notify::capability(self, a)?),
            "filter" | "execute" => Test::Program(programs::read(self, a)?),
            "spamtest" | "virustest" => Test::Score(spamtest::read(self, a)?),
            "metadata" | "metadataexists" | "servermetadata" | "servermetadataexists" => {
                Test::Metadata(metadata::read(self, a)?)
            }
            "ihave" => self.ihave(a)?,
            name => return Err(SieveError::new(node.line, format!("there is no test '{name}'"))),
        };

        ensure_leaf(node)?;
        arguments.end()?;
        Ok(test)
    }

    fn logical_test(&mut self, node: &Node) -> Result<Test, SieveError> {
        let mut tests: Vec<Test> = node.tests.iter().map(|test| self.test(test)).collect();
        match (node.name.as_str(), tests.len()) {
            (name, 0) => Err(SieveError::new(node.line, format!("a test must follow '{name}'"))),
            ("not", 1) => Ok(Test::Not(Box::new(tests.remove(0)))),
            ("not", _) => {
                Err(SieveError::new(node.line, "'not' takes one test; join several with anyof(...)"))
            }
            ("allof", _) => Ok(Test::All(tests)),
            (_, _) => Ok(Test::Any(tests)),
        }
    }

    /// Compiles `ihave`, which is true if all named extensions are supported. The rest of the script may then
    /// use them without `require` (RFC 5463 §4).
    fn ihave(&mut self, a: &mut Arguments<'_>) -> Result<Test, SieveError> {
        self.needs("ihave", "'ihave'", a.line)?;
        let names = a.texts("the name of an extension")?;
        let known: Option<Vec<_>> =
            names.into_iter().map(|name| extension::known(name, &self.granted)).collect();
        let has_all = known.is_some();
        self.is_missing |= !has_all;
        for extension in known.unwrap_or_default() {
            self.add(extension);
        }
        Ok(Test::Is(has_all))
    }

    /// Compiles a string, applying `encoded-character` and `variables` if the script required them.
    pub(crate) fn text(&self, text: &str, line: u32) -> Result<Text, SieveError> {
        let error = |reason| SieveError::new(line, reason);
        let text = if self.has("encoded-character") {
            decode_characters(text).map_err(error)?
        } else {
            text.to_owned()
        };
        if !self.has("variables") {
            return Ok(Text::plain(text));
        }

        let text = Text::with_variables(&text).map_err(error)?;
        if text.reads_environment() {
            self.needs("vnd.dovecot.environment", "a variable 'env.…'", line)?;
        }
        Ok(text)
    }

    pub(crate) fn texts(&self, texts: &[&str], line: u32) -> Result<Vec<Text>, SieveError> {
        texts.iter().map(|text| self.text(text, line)).collect()
    }

    /// Parses the match type and comparator of a test.
    pub(crate) fn matcher(&mut self, a: &mut Arguments<'_>) -> Result<Matcher, SieveError> {
        self.matcher_or(Comparator::Casemap, a)
    }

    /// Like [`Checker::matcher`], but with a different default comparator.
    pub(crate) fn matcher_or(
        &mut self,
        default: Comparator,
        a: &mut Arguments<'_>,
    ) -> Result<Matcher, SieveError> {
        let comparator = self.comparator(a)?.unwrap_or(default);

        let mut kinds = Vec::new();
        for (tag, kind) in
            [("is", MatchType::Is), ("contains", MatchType::Contains), ("matches", MatchType::Matches)]
        {
            if a.tag(tag) {
                kinds.push(kind);
            }
        }
        if a.tag("regex") {
            self.needs("regex", "':regex'", a.line)?;
            kinds.push(MatchType::Regex);
        }
        for (tag, kind) in [("value", MatchType::Value as fn(_) -> _), ("count", MatchType::Count)] {
            if let Some(name) = a.tag_text(tag)? {
                self.needs("relational", &format!("':{tag}'"), a.line)?;
                let relation = Relation::named(name).ok_or_else(|| {
                    a.error(format!("after ':{tag}' comes \"gt\", \"ge\", \"lt\", \"le\", \"eq\" or \"ne\", not \"{name}\""))
                })?;
                kinds.push(kind(relation));
            }
        }

        let kind = match kinds.as_slice() {
            [] => MatchType::Is,
            [kind] => *kind,
            _ => return Err(a.error("only one of :is, :contains, :matches and the like can be used")),
        };
        if comparator == Comparator::Numeric
            && matches!(kind, MatchType::Contains | MatchType::Matches | MatchType::Regex)
        {
            return Err(
                a.error("\"i;ascii-numeric\" compares whole numbers: use :is, :value or :count with it")
            );
        }

        Ok(Matcher { kind, comparator })
    }

    fn comparator(&self, a: &mut Arguments<'_>) -> Result<Option<Comparator>, SieveError> {
        let Some(name) = a.tag_text("comparator")? else { return Ok(None) };
        let comparator = Comparator::named(name).ok_or_else(|| {
            a.error(format!(
                "there is no comparator \"{name}\"; use i;octet, i;ascii-casemap or i;ascii-numeric"
            ))
        })?;
        if comparator == Comparator::Numeric {
            self.needs("comparator-i;ascii-numeric", "\"i;ascii-numeric\"", a.line)?;
        }
        Ok(Some(comparator))
    }

    /// Parses the key list, which is the last argument of a comparing test.
    pub(crate) fn keys(&mut self, matcher: Matcher, a: &mut Arguments<'_>) -> Result<Keys, SieveError> {
        let keys = a.texts("the key list")?;
        let texts = self.texts(&keys, a.line)?;
        let mut patterns = Vec::new();
        if matcher.kind == MatchType::Regex {
            for text in &texts {
                let pattern = text.constant().map(|key| self.regexes.compile(key, matcher.ignores_case()));
                patterns.push(pattern.transpose().map_err(|reason| a.error(reason))?);
            }
        }
        Ok(Keys { texts, patterns })
    }
}

/// Fails if the node has nested tests or a block.
fn ensure_leaf(node: &Node) -> Result<(), SieveError> {
    if let Some(test) = node.tests.first() {
        return Err(SieveError::new(
            node.line,
            format!("';' is missing after '{}', before '{}'", node.name, test.name),
        ));
    }
    match node.block {
        None => Ok(()),
        Some(_) => Err(SieveError::new(
            node.line,
            format!("'{}' takes no block in braces; end it with ';'", node.name),
        )),
    }
}

fn size(a: &mut Arguments<'_>) -> Result<Test, SieveError> {
    let over = a.tag("over");
    let under = a.tag("under");
    let limit = a.number("the size")?;
    match (over, under) {
        (true, false) => Ok(Test::Over(limit)),
        (false, true) => Ok(Test::Under(limit)),
        (_, _) => Err(a.error("write ':over' or ':under' before the size")),
    }
}
