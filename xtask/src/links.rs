//! Finds broken references to the repository's files: relative links in Markdown with their anchors, and paths of
//! the manual's pages in any file, since error messages send operators there.

use std::path::Path;

pub(crate) fn check(root: &Path, file: &str, text: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    // The recordings of a release name that release's pages.
    if file.starts_with("compat/releases/") {
        return complaints;
    }

    for (number, line) in (1..).zip(text.lines()) {
        for page in manual_paths(line).filter(|page| !root.join(page).exists()) {
            complaints.push(format!("{file}:{number}: {page} does not exist"));
        }
    }

    if file.ends_with(".md") {
        for (number, line) in prose_lines(text) {
            for link in relative_links(line).filter(|link| !resolves(&root.join(file), link)) {
                complaints.push(format!("{file}:{number}: the link to {link} is broken"));
            }
        }
    }
    complaints
}

/// The files that a page links to, relative to it.
pub(crate) fn targets(text: &str) -> impl Iterator<Item = &str> {
    let links = prose_lines(text).into_iter().flat_map(|(_, line)| relative_links(line));
    links.filter_map(|link| link.split('#').next()).filter(|path| !path.is_empty())
}

fn manual_paths(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric() && !"/-_.:".contains(c))
        .filter(|word| !word.contains("://"))
        .filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches(['.', ':'])))
        .filter(|path| path.ends_with(".md"))
}

/// The numbered lines outside fenced code blocks.
fn prose_lines(text: &str) -> Vec<(usize, &str)> {
    let mut lines = Vec::new();
    let mut is_code = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            lines.push((number, line));
        }
    }
    lines
}

fn relative_links(line: &str) -> impl Iterator<Item = &str> {
    let outside_code = line.split('`').step_by(2);
    outside_code
        .flat_map(|text| text.split("](").skip(1))
        .filter_map(|rest| rest.split([')', ' ']).next())
        .filter(|link| !link.contains(':'))
}

fn resolves(page: &Path, link: &str) -> bool {
    let (path, wanted) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
    if wanted.is_empty() {
        return target.exists();
    }

    let Ok(text) = std::fs::read_to_string(target) else { return false };
    anchors(&text).iter().any(|anchor| anchor == wanted)
}

/// The anchors that GitHub gives a page's headings. A repeated heading gets a number.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, heading) in prose_lines(text).iter().filter(|(_, line)| line.starts_with('#')) {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));

        let mut anchor = name.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complaints(file: &str, text: &str) -> Vec<String> {
        check(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), file, text)
    }

    #[test]
    fn repeated_headings_are_numbered() {
        assert_eq!(anchors("# A, b\n## A b\n## `A` b\n"), ["a-b", "a-b-1", "a-b-2"]);
    }

    #[test]
    fn a_link_needs_its_file_and_its_heading() {
        let page = "docs/reference/configuration.md";
        assert_eq!(
            complaints(page, "[a](../../README.md), [`b`](#authpassdb), [c](commands.md#roost)"),
            [""; 0]
        );
        assert_eq!(complaints(page, "[a](gone.md), [`b`](#gone), [c](commands.md#gone)").len(), 3);
    }

    #[test]
    fn code_and_other_sites_are_not_checked() {
        let text = "`a[0](b)` [c](https://example.org/docs/gone.md)\n```\n[d](gone.md)\n```\n";
        assert_eq!(complaints("README.md", text), [""; 0]);
    }

    #[test]
    fn a_page_that_a_message_names_must_exist() {
        let naming = |page: &str| complaints("a.rs", &format!("bail!(\"see docs/{page}.\")"));
        assert_eq!(naming("reference/commands.md"), [""; 0]);
        assert_eq!(naming("gone.md").len(), 1);
    }
}
