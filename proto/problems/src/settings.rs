//! Checks of the ConfigMaps with the cluster's settings.
//!
//! The API server refuses an invalid entry, but an older release may have stored one.

use quorate_objects::{
    diagnosis::{Finding, Inspector, Lookup},
    kinds::{CONFIGMAPS, SECRETS},
    settings::{NAMESPACE, SettingError},
};
use quorate_policy::security_settings::{self, SecuritySettings};
use quorate_routing::network_settings::{self, NetworkSettings};

use crate::report::Report;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    if let Lookup::Found(config_map) = inspector.lookup(&CONFIGMAPS, Some(NAMESPACE), network_settings::NAME) {
        let (settings, errors) = NetworkSettings::parse(config_map);
        report.add(config_map, errors.iter().map(invalid_entry));
        report.add(config_map, check_default_certificate(inspector, &settings));
    }
    if let Lookup::Found(config_map) = inspector.lookup(&CONFIGMAPS, Some(NAMESPACE), security_settings::NAME) {
        report.add(config_map, SecuritySettings::parse(config_map).1.iter().map(invalid_entry));
    }
}

fn invalid_entry((key, error): &(&str, SettingError)) -> Finding {
    // An entry of the network or security [settings](settings.md) is invalid. The API refuses such an entry, but an
    // earlier release may have stored one.
    // Manual: problems/other
    Finding::error("SettingInvalid", format!("`{key}` {error}")).hint("correct or remove the entry")
}

fn check_default_certificate(inspector: Inspector<'_>, settings: &NetworkSettings) -> Option<Finding> {
    let (namespace, name) = settings.ingress_default_certificate.as_ref()?;
    let is_missing = matches!(inspector.lookup(&SECRETS, Some(namespace.as_str()), name), Lookup::Missing);
    let cause = format!("the Secret `{name}` of `ingress-default-certificate` does not exist");
    // The Secret that `ingress-default-certificate` names does not exist. The settings' ConfigMap can also have the
    // problems `CertificateInvalid`, `CertificateExpired` and `CertificateExpiring` for this certificate.
    // Manual: problems/other
    is_missing.then(|| Finding::error("CertificateMissing", cause))
}
