//! Checks the inventory of metadata against the sources, and generates its reference page.
//!
//! Invariant: every key in Quorate's domain has an entry that says who may write it. `UPDATE=1`
//! regenerates the page.

use std::{collections::BTreeMap, env, fs};

use quorate_policy::inventory::{DOMAIN, Entry, Writer, entries, is_own_key};
use quorate_repo::sources::{files, non_test_lines, root};

const ENTRIES_FILE: &str = "proto/policy/src/inventory/own_entries.rs";

/// The API version of Quorate's internal kinds, which only looks like a key.
const API_VERSION: &str = "quorate.dev/v1";

const HEAD: &str = "\
# Metadata

The labels, annotations, finalizers, taints and fields that Quorate acts on, and who can write them. The API server
enforces this inventory on every write, including writes to subresources and the changes of mutating webhooks.
`tests/suites/contracts/inventory.rs` generates this page from `proto/policy/src/inventory/`; do not edit it.

| Writer | Meaning |
|---|---|
| Editors | Users who may write the object. As in Kubernetes, its `status` subresource also writes labels and annotations. |
| Cluster, editors | The cluster maintains it, and editors can change it too. |
| **Cluster only** | A client's change is ignored with a warning. Pods and Jobs do not inherit it from a template. |
| **Editors with a permission** | A change also needs that [permission](permissions.md#protected-writes) in the API group `quorate.dev`. |

- Only changes count, so an exported object can be applied again. A restored object loses its cluster-only keys.
- On a Node, every unlisted key in `quorate.dev` or one of its subdomains is cluster-only. Removing one that an earlier
  release stored needs `update` on `noderoles`.
- Setting an unlisted label or annotation in `quorate.dev`, or a listed one on the wrong kind, causes a warning.
- A Node that is created through the API has no machine and no identity.
- Nodes, the objects that need a permission, and the namespace `kube-system` are never garbage collected, and new
  owner references on them are ignored. Deleting `kube-system` needs the permissions for those objects.
";

/// Returns the keys in Quorate's domain that a line of code names. For a key that is built at run
/// time, that is its fixed prefix.
fn keys_in(line: &str) -> Vec<String> {
    if line.trim_start().starts_with("//") {
        return Vec::new();
    }
    let mut line = line.to_owned();
    for constant in ["{DOMAIN}", "{GROUP}", "{OWN_GROUP}"] {
        line = line.replace(constant, DOMAIN);
    }
    let words = line.split(|letter: char| !letter.is_ascii_alphanumeric() && !"._-/".contains(letter));
    let words = words.map(|word| word.trim_end_matches('.'));
    words.filter(|word| is_own_key(word) && *word != API_VERSION).map(str::to_owned).collect()
}

/// Returns each key in the production sources, with one place that names it.
fn used_keys() -> BTreeMap<String, String> {
    let (rust, scripts) = (files(".rs"), files(".js"));
    let mut used = BTreeMap::new();
    for (path, number, line) in non_test_lines(&rust).chain(non_test_lines(&scripts)) {
        if path != ENTRIES_FILE {
            used.extend(keys_in(line).into_iter().map(|key| (key, format!("{path}:{number}"))));
        }
    }
    used
}

#[test]
fn keys_are_found_in_literals_messages_and_format_strings() {
    for (line, keys) in [
        (r#"const A: &str = "quorate.dev/a-b";"#, &["quorate.dev/a-b"][..]),
        (r#"error("set `x.quorate.dev/a` or quorate.dev/b.")"#, &["x.quorate.dev/a", "quorate.dev/b"][..]),
        (r#"format!("quorate.dev/{name} {DOMAIN}/c")"#, &["quorate.dev/", "quorate.dev/c"][..]),
        (r#"json!({"apiVersion": "quorate.dev/v1", "notquorate.dev/a": "quorate.dev"})"#, &[][..]),
    ] {
        assert_eq!(keys_in(line), keys, "{line}");
    }
}

#[test]
fn every_key_has_an_entry() {
    let mut unlisted = used_keys();
    unlisted.retain(|key, _| !entries().any(|entry| entry.matches(key)));
    assert!(unlisted.is_empty(), "decide who may write these keys, and add them to {ENTRIES_FILE}: {unlisted:#?}");
}

#[test]
fn every_listed_key_is_in_use() {
    let used = used_keys();
    let own = entries().filter(|entry| is_own_key(entry.key));
    let unused: Vec<_> =
        own.filter(|entry| !used.keys().any(|key| entry.matches(key))).map(|entry| entry.key).collect();
    assert!(unused.is_empty(), "no source names these keys of {ENTRIES_FILE}: {unused:?}");
}

fn render_row(entry: &Entry) -> String {
    let wildcard = if entry.key.ends_with('/') { "*" } else { "" };
    let kinds: Vec<&str> = entry.kinds.iter().map(|kind| &*kind.kind).collect();
    let kinds = if kinds.is_empty() { "Any".to_owned() } else { kinds.join(", ") };
    let writer = match entry.writer {
        Writer::Editors => "Editors".to_owned(),
        Writer::ClusterAndEditors => "Cluster, editors".to_owned(),
        Writer::Cluster => "**Cluster only**".to_owned(),
        Writer::Permission(needed) => format!("**Editors with `{}` on `{}`**", needed.verb, needed.resource),
        Writer::Other(writers) => writers.to_owned(),
    };
    format!("| `{}{wildcard}` | {} | {kinds} | {writer} | {} |\n", entry.key, entry.location.name(), entry.effect)
}

fn render_page() -> String {
    let mut page = HEAD.to_owned();
    for (heading, is_own) in [("Quorate's keys", true), ("Settings, and Kubernetes' fields and keys", false)] {
        page += &format!("\n## {heading}\n\n| Key | Location | Kinds | Writer | Effect |\n|---|---|---|---|---|\n");
        page.extend(entries().filter(|entry| is_own_key(entry.key) == is_own).map(render_row));
    }
    page
}

#[test]
fn metadata_page_matches_the_inventory() {
    let (path, page) = (root().join("docs/reference/metadata.md"), render_page());
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap();
    assert!(written == page, "docs/reference/metadata.md is out of date; run with UPDATE=1");
}
