//! Extracts the visible text from HTML. `body :text` matches against this text, as in Pigeonhole.

/// Elements whose content is not shown.
const HIDDEN: [&str; 2] = ["script", "style"];
/// Elements that do not separate words.
const INLINE: [&str; 19] = [
    "a", "abbr", "b", "big", "code", "del", "em", "font", "i", "ins", "mark", "s", "small", "span", "strong",
    "sub", "sup", "tt", "u",
];
/// The entity names for U+00A0 to U+00FF, in order.
const LATIN_1: &str = "nbsp iexcl cent pound curren yen brvbar sect uml copy ordf laquo not shy reg macr deg plusmn sup2 sup3 \
    acute micro para middot cedil sup1 ordm raquo frac14 frac12 frac34 iquest Agrave Aacute Acirc Atilde Auml Aring AElig \
    Ccedil Egrave Eacute Ecirc Euml Igrave Iacute Icirc Iuml ETH Ntilde Ograve Oacute Ocirc Otilde Ouml times Oslash Ugrave \
    Uacute Ucirc Uuml Yacute THORN szlig agrave aacute acirc atilde auml aring aelig ccedil egrave eacute ecirc euml igrave \
    iacute icirc iuml eth ntilde ograve oacute ocirc otilde ouml divide oslash ugrave uacute ucirc uuml yacute thorn yuml";
/// Maximum length of an entity, including `&` and `;`.
const ENTITY_BYTES_MAX: usize = 12;

/// Removes tags, comments and hidden elements, and decodes entities.
pub(crate) fn visible_text(html: &str) -> String {
    let mut text = String::with_capacity(html.len());
    let mut rest = html;
    while let Some(at) = rest.find(['<', '&']) {
        text.push_str(rest.get(..at).unwrap_or_default());
        rest = rest.get(at..).unwrap_or_default();
        rest = if rest.starts_with('<') { tag(rest, &mut text) } else { character(rest, &mut text) };
    }
    text.push_str(rest);
    text
}

/// Consumes a tag, a comment or a literal `<`. Returns the remaining input.
fn tag<'a>(rest: &'a str, text: &mut String) -> &'a str {
    if let Some(comment) = rest.strip_prefix("<!--") {
        return comment.split_once("-->").map_or("", |(_, after)| after);
    }

    let is_tag =
        rest.as_bytes().get(1).is_some_and(|next| next.is_ascii_alphabetic() || b"/!?".contains(next));
    if !is_tag {
        text.push('<');
        return rest.get(1..).unwrap_or_default();
    }

    let (inside, after) = rest.split_once('>').unwrap_or((rest, ""));
    let name = inside.trim_start_matches(['<', '/']).split(|c: char| !c.is_ascii_alphanumeric()).next();
    let name = name.unwrap_or_default().to_ascii_lowercase();
    if HIDDEN.contains(&name.as_str()) && !inside.starts_with("</") {
        return after_end_of(&name, after);
    }
    if !INLINE.contains(&name.as_str()) && !text.ends_with(char::is_whitespace) {
        text.push(' ');
    }
    after
}

/// Returns the input after the closing tag. An unclosed element hides the rest, so the input is scanned only
/// once.
fn after_end_of<'a>(name: &str, mut rest: &'a str) -> &'a str {
    while let Some((_, after)) = rest.split_once("</") {
        if after.get(..name.len()).is_some_and(|end| end.eq_ignore_ascii_case(name)) {
            return after.split_once('>').map_or("", |(_, after)| after);
        }
        rest = after;
    }
    ""
}

/// Consumes an entity or a literal `&`. Returns the remaining input.
fn character<'a>(rest: &'a str, text: &mut String) -> &'a str {
    let end = rest.bytes().take(ENTITY_BYTES_MAX).position(|byte| byte == b';');
    let named = end.and_then(|end| Some((rest.get(1..end)?, rest.get(end + 1..)?)));
    if let Some((Some(character), after)) = named.map(|(name, after)| (by_name(name), after)) {
        text.push(character);
        return after;
    }
    text.push('&');
    rest.get(1..).unwrap_or_default()
}

fn by_name(name: &str) -> Option<char> {
    if let Some(number) = name.strip_prefix('#') {
        let hex = number.strip_prefix(['x', 'X']).map(|digits| u32::from_str_radix(digits, 16));
        return char::from_u32(hex.unwrap_or_else(|| number.parse()).ok()?);
    }
    match name {
        "amp" => Some('&'),
        "lt" => Some('<'),
        "gt" => Some('>'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => {
            let at = LATIN_1.split_ascii_whitespace().position(|known| known == name)?;
            char::from_u32(0xa0 + u32::try_from(at).ok()?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_text_is_kept() {
        for (html, text) in [
            ("hello <b>world</b>", "hello world"),
            ("<p>one</p><p>two<br>three", " one two three"),
            ("<style>p { }</style>a<SCRIPT>x</y></Script >b<!-- c -->d", "abd"),
            ("1 < 2 &amp; 3 &uuml;&#65;&#x42;&szlig;&nbsp;&yuml; &nope; &", "1 < 2 & 3 üABß\u{a0}ÿ &nope; &"),
            ("a<", "a<"),
            ("a<b", "a"),
            ("<script>x", ""),
        ] {
            assert_eq!(visible_text(html), text, "{html}");
        }
    }
}
