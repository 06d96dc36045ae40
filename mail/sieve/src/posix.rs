//! Translates POSIX extended regular expressions into the syntax of `regex-automata`, and estimates their cost.
//!
//! Pigeonhole uses glibc's regcomp(3) in the C locale, so the GNU extensions are accepted and classes such as `\w` are
//! ASCII. Back references are refused, because a search must take linear time.

/// A pattern in the library's syntax, with estimates of its size.
pub(crate) struct TranslatedRegex {
    pub(crate) text: String,
    /// The number of positions (characters and classes) after expanding counted repetitions.
    pub(crate) positions: usize,
    /// The total size of all character ranges. Compiling a case-insensitive pattern looks up each character.
    pub(crate) characters: usize,
}

impl TranslatedRegex {
    /// Translates `key`, or returns why that is impossible. The library detects the remaining syntax errors.
    pub(crate) fn read(key: &str) -> Result<Self, &'static str> {
        let mut source = Self { text: String::with_capacity(key.len()), positions: 0, characters: 0 };
        // The position count before each open group, and that of the item a repetition would apply to.
        let mut outer = Vec::new();
        let mut last = 0_usize;
        let mut rest = key;

        while let Some(first) = take(&mut rest) {
            last = match first {
                '\\' => source.escape(take(&mut rest))?,
                '[' => source.bracket(&mut rest)?,
                '(' if rest.starts_with('?') => return Err("'?' cannot follow '('"),
                '(' => {
                    source.text.push('(');
                    outer.push(std::mem::replace(&mut source.positions, 1));
                    continue;
                }
                ')' if outer.is_empty() => source.literal(')'),
                ')' => {
                    source.text.push(')');
                    std::mem::replace(&mut source.positions, outer.pop().unwrap_or_default())
                }
                '{' => {
                    source.positions = source.positions.saturating_sub(last);
                    last.saturating_mul(source.bounds(&mut rest)?)
                }
                // In POSIX `a+?` is an optional `a+`. The library would read it as a lazy one.
                '?' => {
                    source.text.push_str("{0,1}");
                    continue;
                }
                '*' | '+' => {
                    source.text.push(first);
                    continue;
                }
                _ => {
                    source.text.push(first);
                    1
                }
            };
            source.positions = source.positions.saturating_add(last);
        }

        source.positions = outer.into_iter().fold(source.positions, usize::saturating_add);
        Ok(source)
    }

    /// Writes a literal character, escaped so that it is also valid in brackets. Returns its position count.
    fn literal(&mut self, character: char) -> usize {
        if character.is_ascii_punctuation() && !matches!(character, '<' | '>') {
            self.text.push('\\');
        }
        self.text.push(character);
        1
    }

    /// Translates the character after a backslash. Returns its position count.
    fn escape(&mut self, escaped: Option<char>) -> Result<usize, &'static str> {
        let translated = match escaped.ok_or("it ends with a backslash")? {
            '1'..='9' => return Err("back references such as '\\1' are not supported"),
            'w' => "[[:word:]]",
            'W' => "[^[:word:]]",
            's' => "[[:space:]]",
            'S' => "[^[:space:]]",
            'b' => r"(?-u:\b)",
            'B' => r"(?-u:\B)",
            '<' => r"(?-u:\<)",
            '>' => r"(?-u:\>)",
            '`' => "^",
            '\'' => "$",
            // glibc treats these as plain letters, which script authors never intend.
            'd' => "[0-9]",
            'D' => "[^0-9]",
            'n' => "\n",
            'r' => "\r",
            't' => "\t",
            other => return Ok(self.literal(other)),
        };
        self.text.push_str(translated);
        Ok(1)
    }

    /// Translates the `2,3}` of a repetition, in which either number may be missing. Returns the greater, at least 1.
    fn bounds(&mut self, rest: &mut &str) -> Result<usize, &'static str> {
        let (inside, after) = rest.split_once('}').ok_or("'{' has no '}'; write '[{]' for the character")?;
        *rest = after;
        self.text.push_str(if inside.starts_with(',') { "{0" } else { "{" });
        self.text.push_str(inside);
        self.text.push('}');
        Ok(inside.split(',').filter_map(|number| number.trim().parse().ok()).fold(1, usize::max))
    }

    /// Translates a bracket expression after its `[`. Returns its position count.
    fn bracket(&mut self, rest: &mut &str) -> Result<usize, &'static str> {
        self.text.push('[');
        if let Some(after) = rest.strip_prefix('^') {
            self.text.push('^');
            *rest = after;
        }

        let mut places = 0;
        // A leading `]` is literal.
        while places == 0 || !rest.starts_with(']') {
            places += 1;
            if let Some(after) = rest.strip_prefix("[:") {
                let (name, after) = after.split_once(":]").ok_or("'[:' has no ':]'")?;
                if !name.bytes().all(|byte| byte.is_ascii_lowercase()) {
                    return Err("a class is written as in '[[:alpha:]]'");
                }
                self.text.push_str(&format!("[:{name}:]"));
                *rest = after;
                continue;
            }

            let from = member(rest)?;
            self.literal(from);
            if let Some(after) = rest.strip_prefix('-').filter(|after| !after.starts_with(']')) {
                *rest = after;
                let to = member(rest)?;
                self.text.push('-');
                self.literal(to);
                self.characters += (to as usize).saturating_sub(from as usize);
            }
        }

        take(rest);
        self.text.push(']');
        Ok(places)
    }
}

fn take(rest: &mut &str) -> Option<char> {
    let mut characters = rest.chars();
    let first = characters.next();
    *rest = characters.as_str();
    first
}

/// One character within brackets: `x`, `[.x.]` or `[=x=]`.
fn member(rest: &mut &str) -> Result<char, &'static str> {
    for (open, close) in [("[.", ".]"), ("[=", "=]")] {
        if let Some(mut inside) = rest.strip_prefix(open)
            && let Some(character) = take(&mut inside)
            && let Some(after) = inside.strip_prefix(close)
        {
            *rest = after;
            return Ok(character);
        }
    }
    take(rest).ok_or("'[' has no ']'")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_estimate_expands_repetitions() {
        let places = |key: &str| TranslatedRegex::read(key).unwrap().positions;
        assert_eq!(places("abc"), 3);
        assert_eq!(places("a{3}b{2,5}"), 8);
        assert_eq!(places("x(ab){10}"), 31);
        assert_eq!(places("((a{10}){10}){10}"), 1110);
        assert_eq!(places(r"(a+{10}"), 11);
        assert_eq!(places("a{9999999999}{9999999999}"), usize::MAX);
    }
}
