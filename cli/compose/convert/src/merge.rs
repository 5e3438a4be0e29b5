//! Normalisation of short syntaxes, and the merge rules of override files and `extends`.

use std::collections::BTreeMap;

use crate::{
    diagnostic::Result,
    node::{MergeMode, Node, Value},
};

/// Service keys that are a map or a list of `KEY=VALUE`.
const ASSIGNMENT_LISTS: [&[&str]; 8] = [
    &["annotations"],
    &["build", "additional_contexts"],
    &["build", "args"],
    &["build", "labels"],
    &["deploy", "labels"],
    &["environment"],
    &["labels"],
    &["sysctls"],
];

/// Service keys that are a map or a list of names.
const NAME_LISTS: [&str; 2] = ["depends_on", "networks"];

/// Service keys that are a list or a single item.
const OPTIONAL_LISTS: [&str; 4] = ["dns", "dns_search", "env_file", "tmpfs"];

/// Keys whose lists are replaced, not appended.
const COMMAND_KEYS: [&str; 3] = ["command", "entrypoint", "test"];

/// Returns a mutable descendant.
pub(crate) fn child<'a>(node: &'a mut Node, path: &[&str]) -> Option<&'a mut Node> {
    path.iter().try_fold(node, |node, key| match &mut node.value {
        Value::Map(entries) => entries.get_mut(*key),
        _ => None,
    })
}

/// Rewrites the keys of a service that have two forms in the one that can be merged.
pub(crate) fn normalize(service: &mut Node) -> Result<()> {
    if let Some(build) = child(service, &["build"]).filter(|build| matches!(build.value, Value::Scalar(_))) {
        build.value = Value::Map([("context".to_owned(), build.derive("context", build.value.clone()))].into());
    }
    for key in OPTIONAL_LISTS {
        if let Some(list) = child(service, &[key]).filter(|list| matches!(list.value, Value::Scalar(_))) {
            list.value = Value::List(vec![list.derive(key, list.value.clone())]);
        }
    }
    for path in ASSIGNMENT_LISTS {
        list_to_map(child(service, path), |item| match item.split_once('=') {
            Some((key, value)) => (key, Value::Scalar(value.to_owned())),
            None => (item, Value::Null),
        })?;
    }
    NAME_LISTS.iter().try_for_each(|key| list_to_map(child(service, &[key]), |name| (name, Value::Null)))
}

fn list_to_map(node: Option<&mut Node>, split: fn(&str) -> (&str, Value)) -> Result<()> {
    let Some(node) = node else { return Ok(()) };
    let Value::List(items) = &node.value else { return Ok(()) };
    let mut entries = BTreeMap::new();
    for item in items {
        let (key, value) = split(item.text()?);
        entries.insert(key.to_owned(), item.derive(key, value));
    }
    node.value = Value::Map(entries);
    Ok(())
}

/// Merges `overlay` into `base`: maps by key, lists by appending, and anything else by replacement.
/// The converter lets the last of several mounts with one target win.
pub(crate) fn merge(base: &mut Node, overlay: Node) {
    let keeps_null = matches!(&*base.key, "environment" | "args");
    let may_merge = overlay.merge_mode == MergeMode::Merge;
    let appends = may_merge && !COMMAND_KEYS.contains(&&*overlay.key);
    match (&mut base.value, overlay.value) {
        (Value::Map(entries), Value::Map(overlays)) if may_merge => {
            for (key, overlay) in overlays {
                match entries.get_mut(&key) {
                    _ if overlay.merge_mode == MergeMode::Remove => drop(entries.remove(&key)),
                    Some(_) if overlay.is_null() && overlay.merge_mode == MergeMode::Merge && !keeps_null => {}
                    Some(entry) => merge(entry, overlay),
                    None => drop(entries.insert(key, overlay)),
                }
            }
        }
        (Value::List(items), Value::List(overlays)) if appends => {
            let scalar = |node: &Node| if let Value::Scalar(text) = &node.value { Some(text.clone()) } else { None };
            let added: std::collections::BTreeSet<_> = overlays.iter().filter_map(scalar).collect();
            items.retain(|item| scalar(item).is_none_or(|text| !added.contains(&text)));
            items.extend(overlays);
        }
        (_, value) => {
            *base = Node::new(value, overlay.key, overlay.location, overlay.directory);
            base.variables = overlay.variables;
        }
    }
}

/// Removes the `!reset` nodes that had nothing to override.
pub(crate) fn remove_resets(node: &mut Node) {
    if let Value::Map(entries) = &mut node.value {
        entries.retain(|_, entry| entry.merge_mode != MergeMode::Remove);
        entries.values_mut().for_each(remove_resets);
    }
}
