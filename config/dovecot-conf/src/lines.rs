//! The lexical level of a file: comments, continued lines and quotes.

/// Removes comments and joins continued lines. Returns each line with the number of its first part.
pub(crate) fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::<(usize, String)>::new();
    let mut continues = false;
    let physical =
        text.split(if text.contains('\n') { '\n' } else { '\r' }).map(|line| without_comment(line).trim());

    for (number, line) in (1..).zip(physical).filter(|(_, line)| !line.is_empty()) {
        let content = line.strip_suffix('\\').unwrap_or(line).trim_end();
        if continues && let Some((_, joined)) = lines.last_mut() {
            joined.extend([" ", content]);
        } else {
            lines.push((number, content.to_owned()));
        }
        continues = line.ends_with('\\');
    }
    lines
}

fn without_comment(line: &str) -> &str {
    let mut quote = None;
    let mut characters = line.char_indices();
    while let Some((at, character)) = characters.next() {
        match (quote, character) {
            (None, '#') => return &line[..at],
            (None, '\'' | '"') => quote = Some(character),
            (Some(_), '\\') => _ = characters.next(),
            (Some(open), _) if open == character => quote = None,
            _ => {}
        }
    }
    line
}

/// Removes the quotes around a whole value, and the backslash escapes inside them.
pub fn unquote(value: &str) -> String {
    let inside = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    let Some(mut characters) = inside.map(str::chars) else { return value.to_owned() };
    std::iter::from_fn(|| characters.next().and_then(|c| if c == '\\' { characters.next() } else { Some(c) }))
        .collect()
}
