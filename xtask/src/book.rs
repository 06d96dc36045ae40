//! Checks, without mdBook, that the site has every page of the manual and whatever those pages link to.

use std::path::{Component, Path, PathBuf};

use anyhow::{Context as _, Result};

const SUMMARY: &str = "book/SUMMARY.md";

/// `files` are all files of the repository.
pub(crate) fn check(root: &Path, files: &[String]) -> Result<Vec<String>> {
    let summary = std::fs::read_to_string(root.join(SUMMARY)).context(SUMMARY)?;
    let pages: Vec<&str> = crate::links::targets(&summary).collect();

    let mut complaints = Vec::new();
    for file in files.iter().filter(|file| file.starts_with("docs/") && file.ends_with(".md")) {
        if !pages.contains(&file.as_str()) {
            complaints.push(format!("{SUMMARY} lacks {file}"));
        }
    }

    for page in &pages {
        let text = std::fs::read_to_string(root.join(page)).unwrap_or_default();
        for target in crate::links::targets(&text).map(|link| beside(page, link)) {
            let is_page = target.extension().is_some_and(|extension| extension == "md");
            let is_listed = pages.iter().any(|page| target == Path::new(page));
            if !root.join("book").join(&target).is_file() || (is_page && !is_listed) {
                complaints
                    .push(format!("{page} links to {}, which the site in book/ lacks", target.display()));
            }
        }
    }
    Ok(complaints)
}

/// Resolves a link as a browser does, without following symbolic links.
fn beside(page: &str, link: &str) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in Path::new(page).with_file_name(link).components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_page_or_a_linked_file_that_the_site_lacks_is_reported() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(root.path().join(name), text).unwrap();
        for directory in ["book", "docs"] {
            std::fs::create_dir(root.path().join(directory)).unwrap();
        }
        std::os::unix::fs::symlink("../docs", root.path().join("book/docs")).unwrap();
        write("book/SUMMARY.md", "- [A](docs/README.md)");
        write("docs/README.md", "[a](README.md#top), [here](#top), [sample](../sample.toml)");
        write("sample.toml", "");

        assert_eq!(
            super::check(root.path(), &["docs/README.md".to_owned(), "docs/how-it-works.md".to_owned()])
                .unwrap(),
            [
                "book/SUMMARY.md lacks docs/how-it-works.md",
                "docs/README.md links to sample.toml, which the site in book/ lacks"
            ]
        );
    }
}
