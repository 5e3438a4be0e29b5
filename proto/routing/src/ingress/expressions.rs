//! The regular expressions of an Ingress, and their total size.

use std::collections::BTreeSet;

use quorate_objects::{json_list::items, object::Object};

use super::{
    pattern::{annotation_size, path_size},
    reader::{Reader, flag},
};

/// The annotations whose values are regular expressions.
const ANNOTATIONS: [&str; 2] = ["auth-tls-match-cn", "canary-by-header-pattern"];

/// Returns whether the paths of an Ingress are meant as regular expressions, even if its annotations are invalid.
#[must_use]
pub fn may_use_regex(ingress: &Object) -> bool {
    let reader = Reader::new(ingress);
    reader.peek("rewrite-target").is_some() || reader.peek("use-regex").is_some_and(|value| flag(value) != Ok(false))
}

/// Returns the total size of all that the proxy may compile for an Ingress. A path counts once, on however
/// many hosts, and one that is refused before its compilation does not count.
pub(crate) fn total_size(ingress: &Object) -> usize {
    let reader = Reader::new(ingress);
    let annotations = ANNOTATIONS.into_iter().filter_map(|name| reader.peek(name));
    let mut paths = BTreeSet::new();
    if may_use_regex(ingress) {
        let entries = ingress.items(&["spec", "rules"]).iter().flat_map(|rule| items(&rule["http"]["paths"]));
        let expressions = entries.filter(|entry| entry["pathType"] != "Exact");
        paths.extend(expressions.map(|entry| entry["path"].as_str().unwrap_or_default()));
    }
    annotations.map(annotation_size).chain(paths.into_iter().map(path_size)).flatten().sum()
}
