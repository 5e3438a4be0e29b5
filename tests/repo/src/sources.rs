//! The repository's files, and which of their lines are production code.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Returns the repository's root directory.
#[must_use]
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// Reads all files in the repository whose path ends with `suffix`, keyed by relative path.
#[must_use]
pub fn files(suffix: &str) -> BTreeMap<String, String> {
    fn walk(root: &Path, directory: &Path, suffix: &str, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                walk(root, &path, suffix, found);
                continue;
            }
            let from_root = path.strip_prefix(root).unwrap().to_str().unwrap();
            if path.is_file() && from_root.ends_with(suffix) {
                found.insert(from_root.to_owned(), fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(&root(), &root(), suffix, &mut found);
    assert!(!found.is_empty(), "no {suffix} files under {}", root().display());
    found
}

/// Returns the test-only sources: those in `tests/`, and modules with one of the
/// [`TEST_ONLY_ATTRIBUTES`].
fn test_sources(sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let mut found: BTreeSet<_> = sources.keys().filter(|path| path.starts_with("tests/")).cloned().collect();
    for (path, text) in sources {
        let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
        let below = match name {
            "lib.rs" | "main.rs" => directory.to_owned(),
            _ => path.trim_end_matches(".rs").to_owned(),
        };
        for name in test_modules(text).filter_map(|(_, name)| name.strip_suffix(';')) {
            let inside = format!("{below}/{name}/");
            found.extend(sources.keys().filter(|path| path.starts_with(&inside)).cloned());
            found.insert(format!("{below}/{name}.rs"));
        }
    }
    found
}

/// Attributes of modules that are compiled only for tests, the simulator or `make fuzz`.
const TEST_ONLY_ATTRIBUTES: [&str; 4] = [
    "#[cfg(test)]",
    "#[cfg(any(test, feature = \"testing\"))]",
    "#[cfg(any(test, feature = \"simulation\"))]",
    "#[cfg(any(test, feature = \"fuzz\"))]",
];

/// Returns the test-only modules of a source, each with its zero-based line and the text after
/// `mod`.
fn test_modules(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let pairs = text.lines().zip(text.lines().skip(1)).enumerate();
    pairs.filter(|(_, (first, _))| TEST_ONLY_ATTRIBUTES.contains(first)).filter_map(|(at, (_, second))| {
        let name = second.trim_start_matches("pub(crate) ").trim_start_matches("pub ").strip_prefix("mod ")?;
        Some((at, name))
    })
}

/// Returns the path, line number and text of every non-test source line.
pub fn non_test_lines(sources: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, usize, &str)> {
    let tests = test_sources(sources);
    sources.iter().filter(move |(path, _)| !tests.contains(*path)).flat_map(|(path, text)| {
        // An inline test module is the last item in its file.
        let end = test_modules(text).find(|(_, name)| name.ends_with('{')).map_or(usize::MAX, |(at, _)| at);
        text.lines().take(end).enumerate().map(move |(index, line)| (path.as_str(), index + 1, line))
    })
}

/// Strips the comment from a line.
#[must_use]
pub fn strip_comment(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// Fails with a list of all violations of a rule.
///
/// # Panics
/// If there are any.
#[track_caller]
pub fn assert_no_violations(rule: &str, violations: &[String]) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}
