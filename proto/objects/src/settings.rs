//! Cluster settings, which are in `kube-system` or the `Cluster` object: their cache, and their syntax.

use std::sync::Arc;

use thiserror::Error;

use crate::{dns_names::is_dns_name, kinds::Kind, object::Object, snapshot::Snapshot};

/// The namespace of the objects that hold settings.
pub const NAMESPACE: &str = "kube-system";

/// Maximum length of a value that an error message repeats, in characters.
const MAX_QUOTED: usize = 64;

/// An invalid entry of a ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SettingError {
    /// The key is not a setting.
    #[error("is not a {topic} setting; the settings are {keys}")]
    UnknownKey {
        /// `network` or `security`.
        topic: &'static str,
        /// The valid keys.
        keys: &'static str,
    },
    /// The key is missing, but another setting needs it.
    #[error("is required when `{needed_by}` is set")]
    Missing {
        /// The key of the other setting.
        needed_by: &'static str,
    },
    /// The value is in another encoding, such as Latin-1 or UTF-16.
    #[error("is not UTF-8 text; convert its file to UTF-8")]
    NotText,
    /// The value, or a part of it, has the wrong form.
    #[error("must be {expected}, not `{found}`")]
    Invalid {
        /// A description of the right form.
        expected: &'static str,
        /// The start of the wrong text.
        found: String,
    },
}

/// Returns the settings in the ConfigMap or the Secret `name`, or the defaults if it does not exist.
///
/// The result is kept with the object, so `parse` runs once per revision of it. Every call still looks
/// the object up, which is the read that a [`DependencyTracker`](crate::snapshot::DependencyTracker)
/// records.
pub fn read<Settings: Default + Send + Sync + 'static>(
    snapshot: &Snapshot,
    kind: &Kind,
    name: &str,
    parse: fn(&Object) -> Settings,
) -> Arc<Settings> {
    snapshot.find(kind, Some(NAMESPACE), name).map_or_else(Arc::default, |stored| parse_once(&stored.object, parse))
}

/// Like [`read`], for the settings in the `Cluster` object.
pub fn read_cluster<Settings: Default + Send + Sync + 'static>(
    snapshot: &Snapshot,
    parse: fn(&Object) -> Settings,
) -> Arc<Settings> {
    snapshot.cluster().map_or_else(Arc::default, |stored| parse_once(&stored.object, parse))
}

/// Like [`read`], for a caller that has looked the object up. The result is cached by its type, so a
/// type must have only one `parse`.
pub fn parse_once<Settings: Send + Sync + 'static>(object: &Object, parse: fn(&Object) -> Settings) -> Arc<Settings> {
    match &object.cached().settings {
        Some(cache) => cache.get_or_parse(|| parse(object)),
        None => Arc::new(parse(object)),
    }
}

/// Returns the entries of a ConfigMap with settings. A value loses the byte order mark and the
/// surrounding white space of its file, and is an error if that file was not UTF-8.
#[must_use]
pub fn entries(config_map: &Object) -> Vec<(&str, Result<&str, SettingError>)> {
    let mut entries = Vec::new();
    for (key, value) in config_map.strings(&["data"]) {
        // UTF-16 without a byte order mark can be valid UTF-8, in which every other byte is zero.
        let is_text = !value.contains('\0');
        let value = value.trim_start_matches('\u{feff}').trim();
        entries.push((key, if is_text { Ok(value) } else { Err(SettingError::NotText) }));
    }
    // Clients put a file that is not UTF-8 here.
    entries.extend(config_map.strings(&["binaryData"]).into_keys().map(|key| (key, Err(SettingError::NotText))));
    entries
}

/// Returns the error for the text `found`, which is not of the `expected` form.
#[must_use]
pub fn invalid(expected: &'static str, found: &str) -> SettingError {
    SettingError::Invalid { expected, found: found.chars().take(MAX_QUOTED).collect() }
}

/// Returns the lines that are not empty, without their `#` comments.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.split('#').next()).map(str::trim).filter(|line| !line.is_empty())
}

/// Splits a list at commas and whitespace.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    lines(text).flat_map(str::split_whitespace).flat_map(|word| word.split(',')).filter(|word| !word.is_empty())
}

/// Parses a DNS name, and returns it in lowercase without a final dot.
///
/// # Errors
/// Fails for an invalid label, or for more than 253 characters.
pub fn domain(text: &str) -> Result<String, SettingError> {
    let name = text.trim_end_matches('.').to_ascii_lowercase();
    if is_dns_name(&name) { Ok(name) } else { Err(invalid("a DNS name of at most 253 characters", text)) }
}

#[cfg(test)]
mod tests {
    use quorate_proto::kv::txn::Txn;
    use serde_json::json;

    use super::*;
    use crate::{kinds::CONFIGMAPS, snapshot::DependencyTracker};

    fn put(snapshot: &mut Snapshot, name: &str, port: &str) {
        let metadata = json!({"name": name, "namespace": NAMESPACE});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"port": port}});
        let key = CONFIGMAPS.key(Some(NAMESPACE), name).unwrap();
        snapshot.commit(&Txn::new().put(key, Object::from_value(object).unwrap().to_document())).unwrap();
    }

    fn port(snapshot: &Snapshot) -> Arc<String> {
        read(snapshot, &CONFIGMAPS, "network", |object| object.text(&["data", "port"]).unwrap().to_owned())
    }

    #[test]
    fn settings_are_parsed_once_per_revision_of_their_object() {
        let mut snapshot = Snapshot::default();
        assert_eq!(*port(&snapshot), "");
        put(&mut snapshot, "network", "80");
        let (before, first) = (snapshot.clone(), port(&snapshot));

        put(&mut snapshot, "other", "1");
        snapshot.release_parsed(None, usize::MAX);
        assert!(Arc::ptr_eq(&first, &port(&snapshot)));

        put(&mut snapshot, "network", "8080");
        assert_eq!(*port(&snapshot), "8080");
        assert_eq!(*port(&before), "80");
    }

    #[test]
    fn each_type_of_settings_in_one_object_is_cached() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, "network", "80");
        let name_length = || read(&snapshot, &CONFIGMAPS, "network", |object| object.name().len());
        let (first, second) = (port(&snapshot), name_length());
        assert_eq!(*second, "network".len());
        assert!(Arc::ptr_eq(&first, &port(&snapshot)));
        assert!(Arc::ptr_eq(&second, &name_length()));
    }

    #[test]
    fn task_that_reads_cached_settings_depends_on_them() {
        let mut snapshot = Snapshot::default();
        put(&mut snapshot, "network", "80");
        let mut tracker = DependencyTracker::default();
        tracker.advance(&snapshot, |_| {});
        for task in ["first", "second"] {
            assert_eq!(*tracker.run(&task, port), "80");
        }
        put(&mut snapshot, "network", "8080");
        assert_eq!(Vec::from_iter(tracker.advance(&snapshot, |_| {})), ["first", "second"]);
    }
}
