//! Validation of the volumes of built-in drivers. Nodes pass these values to programs, and use them in paths.
//!
//! The sources of a pod and of a PersistentVolume differ only in `secretRef`, so both are read as JSON.

use quorate_objects::{
    disk::{DEFAULT_INTERFACE, Portal},
    flex_volume,
};
use serde_json::Value;

use super::{
    names,
    rules::{required_or_invalid, syntax},
};
use crate::errors::FieldError;

/// Maximum length of an iSCSI name, from RFC 3720. It also bounds the other names.
const MAX_NAME_LENGTH: usize = 223;
/// Maximum number of portals, ports or identifiers of one disk.
const MAX_ROUTES: usize = 32;
const MAX_LUN: i64 = 255;

pub(super) fn iscsi(path: &str, source: &Value, errors: &mut Vec<FieldError>) {
    let text = |field: &str| source[field].as_str().unwrap_or_default();
    let is_portal = |text: &str| Portal::parse(text).is_some();
    let portal = "must be a host name or an IP address, with an optional port";
    if !is_portal(text("targetPortal")) {
        errors.push(FieldError::new(
            required_or_invalid(text("targetPortal")),
            &format!("{path}.targetPortal"),
            portal,
        ));
    }
    routes(&format!("{path}.portals"), &source["portals"], is_portal, portal, errors);
    let name = "must be an iSCSI name such as `iqn.2001-04.com.example:disks`";
    if !is_iscsi_name(text("iqn")) {
        errors.push(FieldError::new(required_or_invalid(text("iqn")), &format!("{path}.iqn"), name));
    }
    let interface = text("iscsiInterface");
    if !interface.is_empty() && !is_name(interface, ".-_:") {
        errors.push(FieldError::invalid(&format!("{path}.iscsiInterface"), "must be the name of an iSCSI interface"));
    }
    if let Some(initiator) = source["initiatorName"].as_str() {
        let field = format!("{path}.initiatorName");
        if !is_iscsi_name(initiator) {
            errors.push(FieldError::invalid(&field, name));
        } else if !interface.is_empty() && interface != DEFAULT_INTERFACE {
            let problem = FieldError::forbidden(&field, "cannot be combined with an `iscsiInterface` of the node");
            errors.push(problem.hint("set `iface.initiatorname` in that interface"));
        }
    }
    let secret = &source["secretRef"];
    if secret.is_object() {
        secret_ref(path, secret, errors);
    } else if source["chapAuthSession"] == true || source["chapAuthDiscovery"] == true {
        errors.push(FieldError::required(&format!("{path}.secretRef"), "is required for CHAP"));
    }
    lun(path, source, errors);
    fs_type(path, source, errors);
}

pub(super) fn fc(path: &str, source: &Value, errors: &mut Vec<FieldError>) {
    let has = |field: &str| source[field].as_array().is_some_and(|items| !items.is_empty());
    let wwns = format!("{path}.targetWWNs");
    match (has("targetWWNs"), has("wwids")) {
        (false, false) => errors.push(FieldError::required(&wwns, "is required without `wwids`")),
        (true, true) => errors.push(FieldError::invalid(&wwns, "cannot be combined with `wwids`")),
        (true, false) if source["lun"].is_null() => {
            errors.push(FieldError::required(&format!("{path}.lun"), "is required with `targetWWNs`"));
        }
        _ => {}
    }
    let is_wwn = |text: &str| is_name(text, "") && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    routes(&wwns, &source["targetWWNs"], is_wwn, "must consist of hexadecimal digits", errors);
    let is_wwid = |text: &str| is_name(text, " .-_:");
    let problem = "must be what follows `scsi-` in the name of a link in `/dev/disk/by-id`";
    routes(&format!("{path}.wwids"), &source["wwids"], is_wwid, problem, errors);
    lun(path, source, errors);
    fs_type(path, source, errors);
}

pub(super) fn flex(path: &str, source: &Value, errors: &mut Vec<FieldError>) {
    let driver = source["driver"].as_str().unwrap_or_default();
    if !flex_volume::is_driver_name(driver) {
        let problem = format!(
            "must be a name such as `example.com/cifs`, of at most {} characters: each part starts with a letter or \
             a digit, and has only those, `.`, `-` and `_`",
            flex_volume::MAX_NAME_LENGTH
        );
        errors.push(FieldError::new(required_or_invalid(driver), &format!("{path}.driver"), problem));
    }
    // Drivers trust these keys to come from the node, for example to learn the pod's namespace.
    let is_reserved = |key: &str| {
        let domain = key.split_once('/').map_or(key, |(domain, _)| domain).to_ascii_lowercase();
        let mut labels = domain.rsplit('.');
        labels.next() == Some("io") && matches!(labels.next(), Some("kubernetes" | "k8s"))
    };
    if source["options"].as_object().is_some_and(|options| options.keys().any(|key| is_reserved(key))) {
        let problem = "must have no key in the reserved domains kubernetes.io and k8s.io";
        errors.push(FieldError::invalid(&format!("{path}.options"), problem));
    }
    if source["secretRef"].is_object() {
        secret_ref(path, &source["secretRef"], errors);
    }
}

fn secret_ref(path: &str, secret: &Value, errors: &mut Vec<FieldError>) {
    let name = secret["name"].as_str().unwrap_or_default();
    if let Err(error) = names::subdomain(name) {
        errors.push(FieldError::new(required_or_invalid(name), &format!("{path}.secretRef.name"), error));
    }
    let namespace = secret["namespace"].as_str().filter(|text| !text.is_empty());
    syntax(&format!("{path}.secretRef.namespace"), namespace, names::label, errors);
}

/// Validates a list of ways to reach a disk.
fn routes(path: &str, list: &Value, is_valid: impl Fn(&str) -> bool, problem: &str, errors: &mut Vec<FieldError>) {
    let Some(items) = list.as_array() else { return };
    if items.len() > MAX_ROUTES {
        errors.push(FieldError::invalid(path, format!("has {} items, at most {MAX_ROUTES} are allowed", items.len())));
        return;
    }
    for (index, item) in items.iter().enumerate() {
        if !is_valid(item.as_str().unwrap_or_default()) {
            errors.push(FieldError::invalid(&format!("{path}[{index}]"), problem));
        }
    }
}

fn lun(path: &str, source: &Value, errors: &mut Vec<FieldError>) {
    if source["lun"].as_i64().is_some_and(|lun| !(0..=MAX_LUN).contains(&lun)) {
        errors.push(FieldError::invalid(&format!("{path}.lun"), format!("must be between 0 and {MAX_LUN}")));
    }
}

/// Validates an `fsType`, which becomes part of the name of a program.
pub(super) fn fs_type(path: &str, source: &Value, errors: &mut Vec<FieldError>) {
    if source["fsType"].as_str().is_some_and(|text| !text.is_empty() && !is_name(text, "")) {
        let problem = "must be the name of a file system, such as `ext4` or `xfs`";
        errors.push(FieldError::invalid(&format!("{path}.fsType"), problem));
    }
}

fn is_iscsi_name(text: &str) -> bool {
    ["iqn.", "eui.", "naa."].iter().any(|prefix| text.starts_with(prefix)) && is_name(text, ".-_:")
}

/// Returns whether a text starts with a letter or a digit, and has only those and `punctuation`.
fn is_name(text: &str, punctuation: &str) -> bool {
    text.len() <= MAX_NAME_LENGTH
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || punctuation.contains(character))
}
