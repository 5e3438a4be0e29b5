//! The annotations that give a Service further DNS names, and that let a pod resolve names as a
//! container of Docker does.
//!
//! Invariant: a pod sees the names of another namespace as its own only if it lists a shared network
//! that their Service lists too.

use thiserror::Error;

use crate::object::Object;

/// Up to {MAX_ENTRIES} [further names](network.md#further-names), such as `my_db,db.example.com`.
/// Manual: annotations/quorate; on: Service
pub const DNS_NAMES: &str = "quorate.dev/dns-names";

/// The networks on which names resolve as in Docker, such as `back,*/proxy`.
/// Manual: annotations/quorate; on: Service, Pod
pub const DNS_NETWORKS: &str = "quorate.dev/dns-networks";

/// The prefix of a network that spans all namespaces. Any other network belongs to one namespace.
pub const SHARED_PREFIX: &str = "*/";

/// Maximum number of networks of a service, and of its further names.
/// Manual: limits/compose
///
/// It limits the entries of both [`DNS_NETWORKS`] and [`DNS_NAMES`].
pub const MAX_ENTRIES: usize = 512;

/// Maximum length of a name, and of each of its labels (RFC 1035).
const MAX_NAME_LEN: usize = 253;
const MAX_LABEL_LEN: usize = 63;

/// A Service's further names, and the networks on which it has them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DnsNames {
    /// The names, in lowercase.
    pub names: Vec<String>,
    /// The networks, in lowercase.
    pub networks: Vec<String>,
}

/// The reason why the value of [`DNS_NAMES`] or [`DNS_NETWORKS`] is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ListError {
    /// The list is too long.
    #[error("must have at most {MAX_ENTRIES} entries")]
    TooManyEntries,
    /// An entry is not a name.
    #[error(
        "has an invalid entry at position {position}: a name has letters, digits, `-` and `_` in labels of at most \
         {MAX_LABEL_LEN} characters, and is not `localhost`"
    )]
    InvalidEntry {
        /// The entry's position, counted from 1.
        position: usize,
    },
}

impl DnsNames {
    /// Reads a Service's annotations. An invalid list counts as empty, because the API server rejects it.
    #[must_use]
    pub fn of(service: &Object) -> Self {
        Self {
            names: parse_list(service, DNS_NAMES).unwrap_or_default(),
            networks: parse_list(service, DNS_NETWORKS).unwrap_or_default(),
        }
    }

    /// Returns whether the Service is on a network that spans all namespaces.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.networks.iter().any(|network| network.starts_with(SHARED_PREFIX))
    }
}

/// Returns whether a name may be listed. Unlike a host name, it may contain `_`.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    // `localhost` must always resolve to loopback (RFC 6761).
    is_dns_name(name) && !name.eq_ignore_ascii_case("localhost")
}

pub(crate) fn is_dns_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    let is_label = |label: &str| (1..=MAX_LABEL_LEN).contains(&label.len()) && label.bytes().all(is_allowed);
    name.len() <= MAX_NAME_LEN && name.split('.').all(is_label)
}

/// Returns the entries of the annotation `key`, which is [`DNS_NAMES`] or [`DNS_NETWORKS`], in lowercase.
///
/// # Errors
/// Fails if the list is too long or has an invalid entry.
pub fn parse_list(object: &Object, key: &str) -> Result<Vec<String>, ListError> {
    let listed = object.annotation(key).unwrap_or_default().split(',').map(str::trim);
    let mut entries = Vec::new();
    for entry in listed.filter(|entry| !entry.is_empty()) {
        if entries.len() == MAX_ENTRIES {
            return Err(ListError::TooManyEntries);
        }
        let name = entry.strip_prefix(SHARED_PREFIX).filter(|_| key == DNS_NETWORKS).unwrap_or(entry);
        if !is_valid_name(name) {
            return Err(ListError::InvalidEntry { position: entries.len() + 1 });
        }
        entries.push(entry.to_ascii_lowercase());
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::TestRunner;
    use serde_json::json;

    use super::*;

    fn pod(key: &str, value: &str) -> Object {
        let metadata = json!({"name": "web", "namespace": "shop", "annotations": {key: value}});
        Object::from_value(json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata})).unwrap()
    }

    fn parse(key: &str, value: &str) -> Result<String, ListError> {
        parse_list(&pod(key, value), key).map(|entries| entries.join(","))
    }

    #[test]
    fn lists_are_normalised_or_rejected() {
        assert_eq!(parse(DNS_NAMES, " My_DB,\nwazuh.indexer, ").unwrap(), "my_db,wazuh.indexer");
        assert_eq!(parse(DNS_NETWORKS, "back,*/proxy").unwrap(), "back,*/proxy");
        for entry in ["*/proxy", "a..b", "a.", "a b", "é", "LocalHost", "a".repeat(64).as_str()] {
            let error = ListError::InvalidEntry { position: 2 };
            assert_eq!(parse(DNS_NAMES, &format!("db,{entry}")), Err(error), "{entry}");
        }
        assert!(parse(DNS_NAMES, &"a,".repeat(MAX_ENTRIES)).is_ok());
        let error = parse(DNS_NAMES, &"a,".repeat(MAX_ENTRIES + 1)).unwrap_err();
        assert_eq!(error.to_string(), "must have at most 512 entries");
    }

    #[test]
    fn parsed_list_round_trips() {
        let property = |text: String| {
            if let Ok(list) = parse(DNS_NETWORKS, &text) {
                assert_eq!(parse(DNS_NETWORKS, &list).unwrap(), list);
            }
            Ok(())
        };
        TestRunner::deterministic().run(&r"((\*/)?[aZ1_.é -]{0,4},){0,3}", property).unwrap();
    }
}
