//! Enforcement of the inventory: discards what only the cluster may write, and names the additional
//! permissions that a write needs.
//!
//! Only differences from the stored object count, so an exported object can be applied again. A
//! protected change is discarded instead of rejected, so that a backup tool can restore an object
//! that has the cluster's annotations.

use std::collections::{BTreeMap, BTreeSet};

use quorate_objects::{
    kinds::{JOBS, Kind, NAMESPACES, NODES, PODS},
    object::Object,
};
use quorate_proto::kv::key::Key;
use serde_json::Value;

use super::{Entry, Location, Permission, Writer, entries, is_own_key, own_entries::NODE_ROLES};

/// Number of keys that a warning names.
const MAX_NAMED_KEYS: usize = 5;

/// Length of the longest valid key in characters. A discarded key is never validated.
const MAX_KEY_LEN: usize = 317;

const OWNER_REFERENCES: [&str; 2] = ["metadata", "ownerReferences"];

/// A map or a list whose items have keys.
#[derive(Debug, Clone, Copy)]
struct Collection {
    location: Location,
    path: [&'static str; 2],
}

const COLLECTIONS: [Collection; 5] = [
    Collection { location: Location::Label, path: ["metadata", "labels"] },
    Collection { location: Location::Annotation, path: ["metadata", "annotations"] },
    Collection { location: Location::Finalizer, path: ["metadata", "finalizers"] },
    Collection { location: Location::Taint, path: ["spec", "taints"] },
    Collection { location: Location::Condition, path: ["status", "conditions"] },
];

/// A template from which a controller creates objects of `kind`.
pub(super) struct Template {
    pub(super) path: &'static [&'static str],
    pub(super) kind: &'static Kind,
}

pub(super) const TEMPLATES: &[Template] = &[
    Template { path: &["spec", "template"], kind: &PODS },
    Template { path: &["spec", "jobTemplate"], kind: &JOBS },
    Template { path: &["spec", "jobTemplate", "spec", "template"], kind: &PODS },
];

/// A permission that a write needs besides the one for its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredPermission {
    /// The permission.
    pub permission: Permission,
    /// The name that a rule's `resourceNames` must allow. Empty if the resource has no names.
    pub name: String,
    /// The part of the write that needs it, for messages.
    pub subject: String,
}

/// A key whose value a write adds, changes or removes.
struct Change<'a> {
    key: &'a str,
    writer: Writer,
}

/// Undoes the changes from `stored` to `next` that no client may make, and returns the warnings for
/// the client. `stored` is `None` for a new object.
#[must_use]
pub fn enforce(kind: &Kind, stored: Option<&Object>, next: &mut Object) -> Vec<String> {
    let mut warnings = Vec::new();
    for collection in COLLECTIONS {
        let before = stored.and_then(|stored| stored.at(&collection.path));
        let keys = collection.protected_keys(kind, before, next.at(&collection.path));
        if !keys.is_empty() {
            collection.restore(&keys, before, next);
            warnings.push(discarded(&collection.describe(&keys)));
        }
    }
    warnings.extend(restore_fields(kind, stored, next));
    warnings.extend(discard_new_owners(kind, stored, next));
    warnings.extend(template_warnings(kind, stored, next));
    warnings
}

/// Removes the keys that only the cluster may write from an object that a controller has built from
/// a template. The template's author was warned by [`enforce`].
pub fn remove_protected(kind: &Kind, object: &mut Object) {
    for collection in COLLECTIONS {
        let keys = collection.protected_keys(kind, None, object.at(&collection.path));
        if !keys.is_empty() {
            collection.restore(&keys, None, object);
        }
    }
}

/// Returns the additional permissions for the write that turns `stored` into `planned`, or that
/// deletes it.
#[must_use]
pub fn required_permissions(
    kind: &Kind,
    stored: Option<&Object>,
    planned: &Object,
    is_deletion: bool,
) -> Vec<RequiredPermission> {
    let mut required = Vec::new();
    for guarded in guarded_objects() {
        let is_object = guarded.entry.applies_to(kind)
            && planned.namespace() == Some(guarded.namespace)
            && planned.name() == guarded.name;
        // A namespace is deleted with its contents.
        let deletes_namespace = is_deletion && kind == &NAMESPACES && planned.name() == guarded.namespace;
        if is_object || deletes_namespace {
            let subject = format!("`{}`", guarded.entry.key);
            required.push(RequiredPermission { permission: guarded.permission, name: String::new(), subject });
        }
    }
    for collection in COLLECTIONS {
        let before = stored.and_then(|stored| stored.at(&collection.path));
        for change in collection.changes(kind, before, planned.at(&collection.path)) {
            if let Writer::Permission(permission) = change.writer {
                let subject = format!("the {} {}", collection.location.name(), quote(change.key));
                required.push(RequiredPermission { permission, name: planned.name().to_owned(), subject });
            }
        }
    }
    required
}

/// Returns whether the garbage collector must keep an object regardless of its owners. Otherwise,
/// whoever can name or delete an owner could delete the object without the permission for that.
#[must_use]
pub fn is_exempt_from_collection(key: &Key) -> bool {
    if NODES.matches_key(key) {
        return true;
    }
    guarded_objects().any(|guarded| {
        if NAMESPACES.matches_key(key) {
            return key.name() == guarded.namespace;
        }
        let is_of_kind = guarded.entry.kinds.iter().any(|kind| kind.matches_key(key));
        is_of_kind && key.namespace() == Some(guarded.namespace) && key.name() == guarded.name
    })
}

/// An object that only the holders of a permission may write.
struct GuardedObject {
    entry: &'static Entry,
    namespace: &'static str,
    name: &'static str,
    permission: Permission,
}

fn guarded_objects() -> impl Iterator<Item = GuardedObject> {
    entries().filter(|entry| entry.location == Location::Object).filter_map(|entry| {
        let Writer::Permission(permission) = entry.writer else { return None };
        let (namespace, name) = entry.key.split_once('/')?;
        Some(GuardedObject { entry, namespace, name, permission })
    })
}

/// Returns who may change a key.
fn writer(kind: &Kind, location: Location, key: &str, is_removal: bool) -> Writer {
    let listed = entries().find(|entry| entry.location == location && entry.matches(key) && entry.applies_to(kind));
    if let Some(entry) = listed {
        return entry.writer;
    }
    if kind != &NODES || !is_own_key(key) {
        return Writer::Editors;
    }
    // A later release may trust an unknown key. But earlier releases stored any key, so someone
    // must be able to remove it.
    if is_removal { Writer::Permission(NODE_ROLES) } else { Writer::Cluster }
}

impl Collection {
    /// Returns the key of a list item.
    fn key_of(self, item: &Value) -> Option<&str> {
        match self.location {
            Location::Taint => item["key"].as_str(),
            Location::Condition => item["type"].as_str(),
            _ => item.as_str(),
        }
    }

    /// Groups the items by key. A list can repeat a key, as taints with several effects do.
    fn by_key(self, items: Option<&Value>) -> BTreeMap<&str, Vec<&Value>> {
        let mut groups: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        match items {
            Some(Value::Object(map)) => {
                for (key, value) in map {
                    groups.insert(key.as_str(), vec![value]);
                }
            }
            Some(Value::Array(list)) => {
                for item in list {
                    if let Some(key) = self.key_of(item) {
                        groups.entry(key).or_default().push(item);
                    }
                }
            }
            _ => {}
        }
        groups
    }

    fn changes<'a>(self, kind: &Kind, before: Option<&'a Value>, after: Option<&'a Value>) -> Vec<Change<'a>> {
        if before == after {
            return Vec::new();
        }
        let before = self.by_key(before);
        let after = self.by_key(after);
        let keys: BTreeSet<&'a str> = before.keys().chain(after.keys()).copied().collect();
        let mut changes = Vec::new();
        for key in keys {
            if before.get(key) != after.get(key) {
                let is_removal = !after.contains_key(key);
                changes.push(Change { key, writer: writer(kind, self.location, key, is_removal) });
            }
        }
        changes
    }

    /// Returns the changed keys that only the cluster may write.
    fn protected_keys(self, kind: &Kind, before: Option<&Value>, after: Option<&Value>) -> BTreeSet<String> {
        let changes = self.changes(kind, before, after).into_iter();
        changes.filter(|change| change.writer == Writer::Cluster).map(|change| change.key.to_owned()).collect()
    }

    /// Gives `keys` in `next` the values that they have in `before`, or removes them.
    fn restore(self, keys: &BTreeSet<String>, before: Option<&Value>, next: &mut Object) {
        let is_empty;
        if matches!(self.location, Location::Label | Location::Annotation) {
            let mut map = next.at(&self.path).and_then(Value::as_object).cloned().unwrap_or_default();
            map.retain(|key, _| !keys.contains(key));
            for (key, value) in before.and_then(Value::as_object).into_iter().flatten() {
                if keys.contains(key) {
                    map.insert(key.clone(), value.clone());
                }
            }
            is_empty = map.is_empty();
            next.set(&self.path, map);
        } else {
            let is_protected = |item: &Value| self.key_of(item).is_some_and(|key| keys.contains(key));
            let mut list = next.items(&self.path).to_vec();
            list.retain(|item| !is_protected(item));
            for (index, item) in before.and_then(Value::as_array).into_iter().flatten().enumerate() {
                if is_protected(item) {
                    list.insert(index.min(list.len()), item.clone());
                }
            }
            is_empty = list.is_empty();
            next.set(&self.path, list);
        }
        // A write that is discarded as a whole must leave the object unchanged.
        if is_empty && before.is_none() {
            next.unset(&self.path);
        }
    }

    /// Names some keys for a warning, as in "the label `a`".
    fn describe(self, keys: &BTreeSet<String>) -> String {
        let named: Vec<_> = keys.iter().take(MAX_NAMED_KEYS).map(|key| quote(key)).collect();
        let plural = if keys.len() > 1 { "s" } else { "" };
        let rest = match keys.len() - named.len() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        format!("the {}{plural} {}{rest}", self.location.name(), named.join(", "))
    }
}

/// Restores the fields that only the cluster may write. Returns a warning for each.
fn restore_fields(kind: &Kind, stored: Option<&Object>, next: &mut Object) -> Vec<String> {
    let mut warnings = Vec::new();
    let fields = entries().filter(|entry| entry.location == Location::Field && entry.writer == Writer::Cluster);
    for entry in fields.filter(|entry| entry.applies_to(kind)) {
        let path: Vec<_> = entry.key.split('.').collect();
        let before = stored.and_then(|stored| stored.at(&path));
        if before == next.at(&path) {
            continue;
        }
        match before {
            Some(value) => next.set(&path, value.clone()),
            None => next.unset(&path),
        }
        warnings.push(discarded(&quote(entry.key)));
    }
    warnings
}

/// Discards new owners of an object that is exempt from garbage collection. A leader of an earlier
/// release would still follow them.
fn discard_new_owners(kind: &Kind, stored: Option<&Object>, next: &mut Object) -> Option<String> {
    let mut owners = next.items(&OWNER_REFERENCES).to_vec();
    if owners.is_empty() || !kind.key(next.namespace(), next.name()).is_ok_and(|key| is_exempt_from_collection(&key)) {
        return None;
    }
    let known = stored.map_or(&[][..], |stored| stored.items(&OWNER_REFERENCES));
    if owners.iter().all(|owner| known.contains(owner)) {
        return None;
    }
    owners.retain(|owner| known.contains(owner));
    if owners.is_empty() {
        next.unset(&OWNER_REFERENCES);
    } else {
        next.set(&OWNER_REFERENCES, owners);
    }
    Some(format!("this {} is never garbage collected, so its new owner references were ignored", kind.singular))
}

/// Warns about the keys in a changed template that [`remove_protected`] will remove. The template
/// keeps them, because its hash must stay what its author expects.
fn template_warnings(kind: &Kind, stored: Option<&Object>, next: &Object) -> Vec<String> {
    let mut warnings = Vec::new();
    for Template { path, kind: created } in TEMPLATES {
        let Some(template) = next.at(path) else { continue };
        let is_unchanged = stored.is_some_and(|stored| stored.at(path) == Some(template));
        if is_unchanged || !kind.is_builtin() {
            continue;
        }
        for collection in COLLECTIONS {
            let [parent, field] = collection.path;
            let keys = collection.protected_keys(created, None, template[parent].get(field));
            if !keys.is_empty() {
                warnings.push(format!(
                    "only the cluster writes {}, so no {} inherits that from `{}`",
                    collection.describe(&keys),
                    created.singular,
                    path.join("."),
                ));
            }
        }
    }
    warnings
}

fn discarded(subject: &str) -> String {
    format!("only the cluster writes {subject}, so the change was ignored")
}

/// Quotes a key that a client chose.
pub(super) fn quote(key: &str) -> String {
    let escaped: String = key.chars().take(MAX_KEY_LEN).flat_map(char::escape_debug).collect();
    format!("`{escaped}`")
}
