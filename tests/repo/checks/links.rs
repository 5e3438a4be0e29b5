//! Checks that links between pages, and the pages that sources name, resolve.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use quorate_repo::sources::{assert_no_violations, files, root};

/// Returns the lines of a page that are outside fenced code blocks, each with its number.
fn prose_lines(page: &str) -> Vec<(usize, &str)> {
    let mut is_in_code = false;
    let mut lines = Vec::new();
    for (index, line) in page.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            is_in_code = !is_in_code;
        } else if !is_in_code {
            lines.push((index + 1, line));
        }
    }
    lines
}

/// Returns the targets of the links in a line, except those inside code spans.
fn link_targets(line: &str) -> Vec<String> {
    let outside_code: String = line.split('`').step_by(2).collect();
    let after_labels = outside_code.split("](").skip(1);
    after_labels.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned()).collect()
}

/// Returns the anchors that GitHub and mdBook derive from a page's headings.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut uses = BTreeMap::<String, usize>::new();
    let mut anchors = BTreeSet::new();
    for (_, line) in prose_lines(page).into_iter().filter(|(_, line)| line.starts_with('#')) {
        let mut anchor = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|character| character.is_alphanumeric() || "-_".contains(character));
        let earlier_uses = uses.entry(anchor.clone()).or_default();
        anchors.insert(if *earlier_uses == 0 { anchor } else { format!("{anchor}-{earlier_uses}") });
        *earlier_uses += 1;
    }
    anchors
}

/// Returns whether a link in the file `from` leads to an existing file and heading.
fn resolves(from: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    if anchor.is_empty() {
        return path.exists();
    }
    path.is_file() && anchors(&fs::read_to_string(path).unwrap()).contains(anchor)
}

#[test]
fn links_and_anchors_are_read_as_markdown_renders_them() {
    assert_eq!(link_targets("[`a`](a.md#b), `[c](d)` and [e](../f/)"), ["a.md#b", "../f/"]);
    let page = "# `kv` put\n```\n# a prompt\n```\n## What's new in 0.4?\n## kv put\n";
    assert_eq!(Vec::from_iter(anchors(page)), ["kv-put", "kv-put-1", "whats-new-in-04"]);
}

#[test]
fn links_between_pages_resolve() {
    let mut violations = Vec::new();
    let mut checked = 0;
    for (path, page) in files(".md") {
        for (number, line) in prose_lines(&page) {
            for target in link_targets(line).into_iter().filter(|target| !target.contains("://")) {
                checked += 1;
                if !resolves(&root().join(&path), &target) {
                    violations.push(format!("{path}:{number}: {target}"));
                }
            }
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert_no_violations("a link does not resolve", &violations);
}

#[test]
fn pages_named_in_messages_and_comments_exist() {
    let mut violations = Vec::new();
    let mut checked = 0;
    for (path, text) in files(".rs").into_iter().chain(files(".yaml")).chain(files(".js")) {
        for (index, line) in text.lines().enumerate() {
            let words = line.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._-/#".contains(letter));
            for page in words.filter(|word| word.starts_with("docs/") && word.contains(".md")) {
                checked += 1;
                if !resolves(&root().join("README.md"), page.trim_end_matches('.')) {
                    violations.push(format!("{path}:{}: {page}", index + 1));
                }
            }
        }
    }
    assert!(checked > 10, "only {checked} names of pages were found");
    assert_no_violations("a source names a page that does not exist", &violations);
}

#[test]
fn table_of_contents_lists_every_page() {
    let pages = files(".md");
    let listed: BTreeSet<_> = pages["docs/SUMMARY.md"].lines().flat_map(link_targets).collect();
    let in_manual = pages.keys().filter_map(|path| path.strip_prefix("docs/"));
    let missing = in_manual.filter(|page| *page != "SUMMARY.md" && !listed.contains(*page));
    assert_no_violations("docs/SUMMARY.md omits a page", &Vec::from_iter(missing.map(str::to_owned)));
}
