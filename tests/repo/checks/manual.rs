//! Generates the tables of the reference pages from marked comments in the sources.
//!
//! Invariant: each marked comment is a row of one page, and each generated table is current. `UPDATE=1` rewrites the
//! pages. `docs/recipes.md` describes the marker. The sources are read as text, so that no product code is built.

mod cell;
mod constant;
mod format;
mod marker;
pub(crate) mod metric;
mod table;

use std::{collections::BTreeMap, env, fs, sync::LazyLock};

use quorate_repo::sources::{assert_no_violations, files, non_test_lines, root};

use self::{constant::Constants, marker::Marker};

/// The production lines of one source file.
pub(crate) struct Source<'a> {
    pub(crate) path: &'a str,
    pub(crate) lines: Vec<&'a str>,
}

impl<'a> Source<'a> {
    /// Returns the production code among `files`, which are keyed by their paths.
    pub(crate) fn all(files: &'a BTreeMap<String, String>) -> Vec<Self> {
        let mut by_path: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (path, _, line) in non_test_lines(files) {
            by_path.entry(path).or_default().push(line);
        }
        by_path.into_iter().map(|(path, lines)| Self { path, lines }).collect()
    }
}

/// Joins the lines that are no comments, without their indentation.
pub(crate) fn code_of(lines: &[&str]) -> String {
    let code: Vec<&str> = lines.iter().map(|line| line.trim()).filter(|line| !line.starts_with("//")).collect();
    code.join(" ")
}

/// Returns the identifier with which `code` starts, which is empty if there is none.
fn leading_identifier(code: &str) -> &str {
    let end = code.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    &code[..end.unwrap_or(code.len())]
}

/// Removes `pub`, `pub(crate)` or `pub(super)` from the start of an item.
fn strip_visibility(code: &str) -> &str {
    ["pub ", "pub(crate) ", "pub(super) "].iter().find_map(|prefix| code.strip_prefix(prefix)).unwrap_or(code)
}

/// The differences between the pages and the sources. With `UPDATE=1`, computing them rewrites the pages, so a check
/// that reads a generated table forces this first.
pub(crate) static VIOLATIONS: LazyLock<Vec<String>> = LazyLock::new(check_pages);

fn check_pages() -> Vec<String> {
    let rust_files = files(".rs");
    let sources = Source::all(&rust_files);
    let constants = Constants::new(&sources);
    let mut unplaced: BTreeMap<String, Vec<Marker<'_>>> = BTreeMap::new();
    for marker in sources.iter().flat_map(marker::find) {
        unplaced.entry(marker.table.clone()).or_default().push(marker);
    }
    assert!(!unplaced.is_empty(), "no source has a marker");

    let mut violations = Vec::new();
    for (path, written) in files(".md").into_iter().filter(|(path, _)| path.starts_with("docs/reference/")) {
        match table::regenerate(&written, &mut unplaced, &constants) {
            Ok(page) if page == written => {}
            Ok(page) if env::var_os("UPDATE").is_some() => fs::write(root().join(path), page).unwrap(),
            Ok(_) => violations.push(format!("{path} is out of date; run `UPDATE=1 make check-docs`")),
            // The page's later tables are unplaced too, which would only repeat this error.
            Err(error) => return vec![format!("{path} cannot be generated: {error}")],
        }
    }
    for marker in unplaced.values().flatten() {
        violations.push(format!("{}: no page has the table {}; correct the marker", marker.place(), marker.table));
    }
    violations
}

#[test]
fn generated_tables_match_the_sources() {
    assert_no_violations("a reference page does not match the sources", &VIOLATIONS);
}
