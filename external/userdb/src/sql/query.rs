//! Inserts variables into an operator's SQL query.
//!
//! Existing queries use variables inside longer strings and inside column names, so they cannot be bound as
//! parameters. The query is split into strings and other text instead.
//!
//! Invariants:
//! - A value from a client appears only inside a single-quoted string. Elsewhere, only the service and `%c`
//!   are allowed, which Roost supplies.
//! - The quoting is safe whether or not the server treats backslashes as escapes. A query whose strings would
//!   end at different places in those two modes is refused.

use auth::passdb::Lookup;
use auth::variables::{Template, TemplatePart, UnknownVariable, VariableSource};

use super::Dialect;

#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error(transparent)]
    Variable(#[from] UnknownVariable),
    #[error("only %s and %c may be used outside a string; put other variables in single quotes")]
    Unquoted,
    #[error("a quote or a comment is not closed")]
    Unclosed,
    #[error("backslash escapes, dollar quoting and nested or executable comments are not supported here")]
    Ambiguous,
}

pub(super) struct SqlQuery {
    dialect: Dialect,
    /// Each piece, and whether it is the unescaped content of a string.
    pieces: Vec<(Template, bool)>,
}

impl SqlQuery {
    pub(super) fn parse(mut text: &str, dialect: Dialect) -> Result<Self, QueryError> {
        let mut pieces = Vec::new();
        let mut code = String::new();
        while let Some(first) = text.chars().next() {
            if let Some(rest) = after_comment(text, dialect)? {
                code.push(' ');
                text = rest;
                continue;
            }

            let length = match first {
                '\'' | '"' | '`' => quoted_length(text, first)?,
                '$' if dialect == Dialect::Postgres => return Err(QueryError::Ambiguous),
                '%' => text.len() - TemplatePart::after_percent(&text[1..])?.1.len(),
                other => other.len_utf8(),
            };
            let (token, rest) = text.split_at(length);
            text = rest;

            let is_string = first == '\'' || (first == '"' && dialect != Dialect::Postgres);
            if is_trusted(&Template::parse(token)?) {
                code.push_str(token);
            } else if !is_string {
                return Err(QueryError::Unquoted);
            } else if token.contains('\\') {
                return Err(QueryError::Ambiguous);
            } else {
                // `quote` adds its own prefix.
                if let Some(before) =
                    code.strip_suffix(['E', 'e']).filter(|before| before.ends_with([' ', '=', '(', ',']))
                {
                    code.truncate(before.len());
                }
                let content = token[1..length - 1].replace(&token[..1].repeat(2), &token[..1]);
                pieces.extend([(Template::parse(&code)?, false), (Template::parse(&content)?, true)]);
                code.clear();
            }
        }

        pieces.push((Template::parse(code.trim_end().trim_end_matches(';'))?, false));
        Ok(Self { dialect, pieces })
    }

    pub(super) fn render(&self, lookup: &Lookup) -> String {
        let render = |(template, is_string): &(Template, bool)| {
            let text = template.expand(|variable| variable.value(lookup));
            if *is_string { self.dialect.quote(&text) } else { text }
        };
        self.pieces.iter().map(render).collect()
    }

    /// The statement, if it has no variables.
    pub(super) fn fixed(&self) -> Option<String> {
        let [(template, _)] = &self.pieces[..] else { return None };
        template.sources().next().is_none().then(|| template.expand(|_| String::new()))
    }

    pub(super) fn uses_password(&self) -> bool {
        self.pieces.iter().any(|(template, _)| template.uses_password())
    }
}

fn is_trusted(template: &Template) -> bool {
    template.sources().all(|source| matches!(source, VariableSource::Service | VariableSource::Secured))
}

/// If `text` starts with a comment, returns what follows it.
fn after_comment(text: &str, dialect: Dialect) -> Result<Option<&str>, QueryError> {
    if let Some(comment) = text.strip_prefix("/*") {
        let (comment, rest) = comment.split_once("*/").ok_or(QueryError::Unclosed)?;
        let is_plain = !comment.contains("/*") && !comment.trim_start_matches('M').starts_with('!');
        return if is_plain { Ok(Some(rest)) } else { Err(QueryError::Ambiguous) };
    }
    let is_comment = match dialect {
        Dialect::MySql => {
            text.starts_with('#')
                || text.strip_prefix("--").is_some_and(|rest| rest.starts_with(|c| c <= ' '))
        }
        Dialect::Postgres | Dialect::Sqlite => text.starts_with("--"),
    };
    Ok(is_comment.then(|| text.split_once('\n').unwrap_or_default().1))
}

/// The length of the quoted token at the start of `text`, including both quotes.
fn quoted_length(text: &str, quote: char) -> Result<usize, QueryError> {
    let mut rest = &text[1..];
    loop {
        let at = rest.find([quote, '%', '\\']).ok_or(QueryError::Unclosed)?;
        let (found, after) = rest[at..].split_at(1);
        rest = match (found, after.strip_prefix(quote)) {
            ("%", _) => TemplatePart::after_percent(after)?.1,
            ("\\", Some(_)) => return Err(QueryError::Ambiguous),
            ("\\", None) => after.strip_prefix('\\').unwrap_or(after),
            (_, Some(after_doubled)) => after_doubled,
            (_, None) => return Ok(text.len() - after.len()),
        };
    }
}

#[cfg(test)]
mod tests {
    use auth::{LoginContext, Password, UserName};

    use super::*;

    fn render(text: &str, dialect: Dialect) -> String {
        let context = LoginContext::direct("imap", [127, 0, 0, 1].into(), false);
        let user = UserName::parse("o'n\"@x", None).unwrap();
        SqlQuery::parse(text, dialect).unwrap().render(&Lookup::login(
            user,
            &context,
            Some(Password::new(r"\'")),
        ))
    }

    #[test]
    fn client_values_stay_inside_strings() {
        assert_eq!(render("p='%w';", Dialect::Postgres), r"p= E'\\'''");
        assert_eq!(render("p='%w' # it's %w", Dialect::MySql), r"p= '\\'''");
        assert_eq!(render("/* ' */'it''s %w'", Dialect::Sqlite), r"  'it''s \'''");
        assert_eq!(render(r#""/%d/%n" AS "home""#, Dialect::Sqlite), r#" '/x/o''n"' AS "home""#);
    }

    #[test]
    fn the_service_can_be_part_of_a_column_name() {
        assert_eq!(
            render("enable%Ls%Lc `no%Ls` '%s' '5%%'", Dialect::MySql),
            "enableimapsecured `noimap` 'imap' '5%'"
        );
    }

    #[test]
    fn unsafe_uses_of_variables_are_refused() {
        for text in
            ["t_%d", "`%n`", "\"%n\"", "$$ '%u' $$", r"'a\' = '%u'", r"'\%u'", "'%u", "/* /* */ '%u' */"]
        {
            assert!(SqlQuery::parse(text, Dialect::Postgres).is_err(), "{text}");
        }
    }
}
