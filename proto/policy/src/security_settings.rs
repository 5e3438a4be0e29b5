//! Cluster-wide security settings, which administrators keep in the ConfigMap
//! `kube-system/quorate-security`.
//!
//! The settings decide who can authenticate, so a write to this ConfigMap needs a permission of its
//! own. The API server rejects a ConfigMap with an invalid entry. If one is stored regardless, as by
//! an earlier release, that entry never grants more than its default.

mod audit;
mod oidc;

use std::sync::Arc;

use quorate_objects::{
    kinds::{CONFIGMAPS, NAMESPACES},
    object::Object,
    settings::{self, NAMESPACE, SettingError, domain, entries, invalid, words},
    snapshot::Snapshot,
};

pub use self::{
    audit::AuditSettings,
    oidc::{ClaimRules, OidcSettings},
};
use crate::pod_security::{PodSecurityDefaults, SecurityLevel, exceptions::Exceptions};

/// The name of the ConfigMap.
pub const NAME: &str = "quorate-security";

const KEYS: &str = "pod-security-enforce, pod-security-warn, pod-security-exempt-namespaces, api-tls-secrets, \
    audit-log-maxsize, audit-log-maxbackup, audit-log-maxage, oidc-issuer-url, oidc-client-id, oidc-ca, \
    oidc-username-claim, oidc-username-prefix, oidc-groups-claim, oidc-groups-prefix, oidc-required-claim, \
    oidc-extra-scopes, oidc-client-secret";

/// The parsed settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecuritySettings {
    /// The pod security levels of namespaces without labels.
    pub pod_security: PodSecurityDefaults,
    /// The TLS Secrets in `kube-system` whose certificates the API presents for the names in them.
    pub api_tls_secrets: Vec<String>,
    /// The size and the retention of each member's audit log.
    pub audit: AuditSettings,
    /// The OpenID Connect provider, if single sign-on is configured and all its entries are valid.
    pub oidc: Option<OidcSettings>,
}

impl SecuritySettings {
    /// Reads the cluster's settings.
    #[must_use]
    pub fn read(snapshot: &Snapshot) -> Arc<Self> {
        settings::read(snapshot, &CONFIGMAPS, NAME, |config_map| Self::parse(config_map).0)
    }

    /// Parses a ConfigMap. Also returns the keys of the invalid entries, each with its error.
    #[must_use]
    pub fn parse(config_map: &Object) -> (Self, Vec<(&str, SettingError)>) {
        let mut settings = Self::default();
        let mut errors: Vec<(&str, SettingError)> = Vec::new();
        let mut oidc_entries = Vec::new();
        for (key, value) in entries(config_map) {
            if key == "pod-security-enforce" {
                // As with a namespace's label, a level that cannot be read enforces the strictest one.
                settings.pod_security.enforce = SecurityLevel::Restricted;
            }
            match value {
                Ok(value) if key.starts_with("oidc-") => oidc_entries.push((key, value)),
                Ok(value) => errors.extend(settings.set(key, value).err().map(|error| (key, error))),
                Err(error) => errors.push((key, error)),
            }
        }
        // Without an entry that cannot be read, the others could admit more users.
        let has_unreadable_entry = errors.iter().any(|(key, _)| key.starts_with("oidc-"));
        match OidcSettings::parse(&oidc_entries) {
            Ok(_) if has_unreadable_entry => {}
            Ok(oidc) => settings.oidc = oidc,
            Err(invalid) => errors.extend(invalid),
        }
        (settings, errors)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), SettingError> {
        match key {
            // The [Pod Security level](workloads.md#pod-security) of namespaces without an `enforce` label.
            // Manual: settings/security; default: `privileged`
            "pod-security-enforce" => self.pod_security.enforce = level(value)?,
            // The level for warnings in namespaces without a `warn` label.
            // Manual: settings/security; default: The enforced level
            "pod-security-warn" => self.pod_security.warn = Some(level(value)?),
            // The namespaces to which `pod-security-enforce` and `pod-security-warn` do not apply.
            // Manual: settings/security; default: None
            "pod-security-exempt-namespaces" => self.pod_security.exempt_namespaces = names(value)?,
            // TLS Secrets with [your own certificates](security.md#your-own-certificate) for the API and the dashboard.
            // Manual: settings/security; default: None
            "api-tls-secrets" => self.api_tls_secrets = names(value)?,
            _ => self.audit.set(key, value)?,
        }
        Ok(())
    }
}

impl Exceptions {
    /// Returns the exceptions that are in force in a namespace.
    #[must_use]
    pub fn read(snapshot: &Snapshot, namespace: Option<&str>) -> Self {
        let stored = namespace.and_then(|name| snapshot.find(&NAMESPACES, None, name));
        stored.map_or_else(Self::default, |stored| Self::at_level(enforced_level(snapshot, namespace), &stored.object))
    }
}

/// Returns whether the namespace of a volume in place lets it be read, or also be written by a pod.
#[must_use]
pub fn allows_place(snapshot: &Snapshot, claim: &Object, is_write: bool) -> bool {
    allows_host_paths_in(snapshot, claim.namespace())
        || Exceptions::read(snapshot, claim.namespace()).covers(claim, is_write)
}

/// Returns whether the enforced pod security level of a namespace allows any `hostPath`.
#[must_use]
pub fn allows_host_paths_in(snapshot: &Snapshot, namespace: Option<&str>) -> bool {
    enforced_level(snapshot, namespace) == SecurityLevel::Privileged
}

fn enforced_level(snapshot: &Snapshot, namespace: Option<&str>) -> SecurityLevel {
    let defaults = &SecuritySettings::read(snapshot).pod_security;
    let namespace = namespace.and_then(|name| snapshot.find(&NAMESPACES, None, name));
    namespace.map_or(defaults.enforce, |namespace| defaults.levels(&namespace.object).enforce)
}

/// Returns whether an object is the ConfigMap that holds the settings.
#[must_use]
pub fn is_config_map(object: &Object) -> bool {
    let is_config_map = object.kind() == CONFIGMAPS.kind && object.api_version() == CONFIGMAPS.api_version();
    object.name() == NAME && object.namespace() == Some(NAMESPACE) && is_config_map
}

const fn unknown_key() -> SettingError {
    SettingError::UnknownKey { topic: "security", keys: KEYS }
}

fn level(text: &str) -> Result<SecurityLevel, SettingError> {
    SecurityLevel::from_name(text).ok_or_else(|| invalid("`privileged`, `baseline` or `restricted`", text))
}

/// Parses a list of object names.
fn names(text: &str) -> Result<Vec<String>, SettingError> {
    let name = |word: &str| domain(word).map_err(|_| invalid("a list of names, separated by commas", word));
    words(text).map(name).collect()
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    /// Returns the settings and the messages for the entries `data`.
    pub(super) fn parse(data: &Value) -> (SecuritySettings, Vec<String>) {
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": data});
        let object = Object::from_value(object).unwrap();
        let (settings, errors) = SecuritySettings::parse(&object);
        (settings, errors.iter().map(|(key, error)| format!("{key} {error}")).collect())
    }

    #[test]
    fn lists_accept_commas_lines_and_comments() {
        let (settings, errors) =
            parse(&json!({"pod-security-exempt-namespaces": "\u{feff}kube-system, storage # CSI\r\nmonitoring\r\n"}));
        assert_eq!(errors, Vec::<String>::new());
        assert_eq!(settings.pod_security.exempt_namespaces, ["kube-system", "storage", "monitoring"]);
    }

    #[test]
    fn misspelt_enforced_level_is_reported_and_is_the_strictest() {
        let (settings, errors) = parse(&json!({"pod-security-enforce": "basline"}));
        assert_eq!(errors, ["pod-security-enforce must be `privileged`, `baseline` or `restricted`, not `basline`"]);
        assert_eq!(settings.pod_security.enforce, SecurityLevel::Restricted);
    }

    #[test]
    fn listed_keys_are_exactly_the_known_ones() {
        let is_unknown =
            |key: &str| parse(&json!({key: "x"})).1.iter().any(|error| error.contains("is not a security"));
        for key in KEYS.split(", ") {
            assert!(!is_unknown(key), "{key}");
        }
        for key in ["pod-security", "audit-log-size", "oidc-issuer"] {
            assert!(is_unknown(key), "{key}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn byte_order_mark_and_final_line_break_do_not_change_a_setting(
            key in proptest::sample::select(KEYS.split(", ").collect::<Vec<_>>()),
            value in "[0-9a-c./, #-]{0,30}|baseline|https://id.test",
        ) {
            prop_assert_eq!(parse(&json!({key: value})), parse(&json!({key: format!("\u{feff}{value}\r\n")})));
        }
    }
}
