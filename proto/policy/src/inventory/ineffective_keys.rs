//! Warnings about labels and annotations in Quorate's domain that have no effect, because they are
//! misspelt or misplaced.
//!
//! Such a key is stored, since a later release may know it. Only the write that sets it gets a warning.

use quorate_objects::{
    compose::PROJECT_LABEL,
    diagnosis::near_match,
    kinds::{Kind, NODES, PERSISTENTVOLUMECLAIMS, STATEFULSETS},
    object::Object,
};
use serde_json::Value;

use super::{
    Entry, Location, Writer,
    enforcement::{TEMPLATES, quote},
    entries, is_own_key,
};

/// Maximum number of warnings for one write.
const MAX_WARNINGS: usize = 5;

/// The metadata of an object, or of a template in it.
struct Metadata<'a> {
    /// The kind of the object that has the metadata or will inherit it.
    kind: &'a Kind,
    before: Option<&'a Value>,
    after: &'a Value,
}

/// Returns a warning for each key without an effect that the write from `stored` to `next` sets.
#[must_use]
pub fn ineffective_key_warnings(kind: &Kind, stored: Option<&Object>, next: &Object) -> Vec<String> {
    // Controllers and `quorate compose` copy keys between the objects that they generate.
    let is_handwritten = kind.is_builtin() && !next.has_controller() && next.label(PROJECT_LABEL).is_none();
    let mut warnings = Vec::new();
    for metadata in all_metadata(kind, stored, next) {
        for (location, field) in [(Location::Label, "labels"), (Location::Annotation, "annotations")] {
            for (key, value) in metadata.after[field].as_object().into_iter().flatten() {
                let previous = metadata.before.and_then(|before| before[field].get(key));
                if !is_own_key(key) || previous == Some(value) {
                    continue;
                }
                if !keyed_entries().any(|entry| entry.matches(key)) {
                    warnings.extend(unknown_key_warning(metadata.kind, location, key));
                } else if is_handwritten {
                    warnings.extend(misplaced_key_warning(metadata.kind, location, key));
                }
                if warnings.len() == MAX_WARNINGS {
                    return warnings;
                }
            }
        }
    }
    warnings
}

fn all_metadata<'a>(kind: &'a Kind, stored: Option<&'a Object>, next: &'a Object) -> Vec<Metadata<'a>> {
    let mut all = Vec::new();
    if let Some(after) = next.at(&["metadata"]) {
        all.push(Metadata { kind, before: stored.and_then(|stored| stored.at(&["metadata"])), after });
    }
    if !kind.is_builtin() {
        return all;
    }
    for template in TEMPLATES {
        let metadata_in = |object: &'a Object| object.at(template.path)?.get("metadata");
        if let Some(after) = metadata_in(next) {
            all.push(Metadata { kind: template.kind, before: stored.and_then(metadata_in), after });
        }
    }
    if kind == &STATEFULSETS {
        let stored_claims = stored.map_or(&[][..], |stored| stored.as_workload().volume_claim_templates());
        for (index, claim) in next.as_workload().volume_claim_templates().iter().enumerate() {
            let before = stored_claims.get(index).map(|stored| &stored["metadata"]);
            all.push(Metadata { kind: &PERSISTENTVOLUMECLAIMS, before, after: &claim["metadata"] });
        }
    }
    all
}

/// Iterates over the entries of labels and annotations in Quorate's domain.
fn keyed_entries() -> impl Iterator<Item = &'static Entry> {
    entries().filter(|entry| matches!(entry.location, Location::Label | Location::Annotation) && is_own_key(entry.key))
}

fn unknown_key_warning(kind: &Kind, location: Location, key: &str) -> Option<String> {
    let warning = format!("the {} {} is unknown and has no effect", location.name(), quote(key));
    match similar_key(key) {
        Some(similar) => Some(format!("{warning}; did you mean `{similar}`?")),
        // A Node discards the key, with a warning of its own.
        None if kind == &NODES => None,
        None => Some(warning),
    }
}

/// Returns the writable key that is most like `key`. The prefixes are not compared, because their
/// length would make all short names look alike.
fn similar_key(key: &str) -> Option<&'static str> {
    let (_, name) = key.split_once('/')?;
    let writable = keyed_entries().filter(|entry| entry.writer != Writer::Cluster && !entry.key.ends_with('/'));
    let rated = writable.filter_map(|entry| {
        let (_, known) = entry.key.split_once('/')?;
        let distance = if known == name { 0 } else { near_match::distance(name, known)? };
        Some((distance, entry.key))
    });
    rated.min().map(|(_, similar)| similar)
}

fn misplaced_key_warning(kind: &Kind, location: Location, key: &str) -> Option<String> {
    let matching = || keyed_entries().filter(|entry| entry.matches(key));
    if matching().any(|entry| entry.location == location && entry.applies_to(kind)) {
        return None;
    }
    // Tools copy the cluster's own keys along with the rest, as `kubectl rollout undo` does.
    let entry = matching().find(|entry| !matches!(entry.writer, Writer::Cluster | Writer::ClusterAndEditors))?;
    let kinds: Vec<&str> = entry.kinds.iter().map(|listed| &*listed.kind).collect();
    let owners = if kinds.is_empty() { String::new() } else { format!(" of: {}", kinds.join(", ")) };
    Some(format!(
        "the {} {} has no effect on this {}; it belongs in the {}s{owners}",
        location.name(),
        quote(key),
        kind.kind,
        entry.location.name(),
    ))
}
