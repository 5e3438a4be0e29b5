//! Conversion of Compose names to the stricter names of Kubernetes.

use quorate_objects::compose::MAX_LABEL_LEN;
pub use quorate_objects::compose::dns_label;

/// Returns a project's name as Docker Compose writes it in labels and in the names of volumes.
pub(crate) fn engine_project_name(name: &str) -> String {
    let is_allowed = |letter: &char| letter.is_ascii_alphanumeric() || matches!(letter, '-' | '_');
    let name: String = name.to_ascii_lowercase().chars().filter(is_allowed).collect();
    name.trim_start_matches(['-', '_']).to_owned()
}

/// Returns whether a name is an RFC 1123 host name in lowercase.
pub(crate) fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    name.len() <= 253 && name.split('.').all(|label| is_name_segment(label) && label.bytes().all(is_allowed))
}

/// Returns whether a name is valid as the key of a label or an annotation.
pub(crate) fn is_qualified_name(key: &str) -> bool {
    match key.split_once('/') {
        Some((prefix, name)) => is_host_name(prefix) && is_name_segment(name),
        None => is_name_segment(key),
    }
}

fn is_name_segment(name: &str) -> bool {
    let is_alphanumeric = |letter: char| letter.is_ascii_alphanumeric();
    name.len() <= MAX_LABEL_LEN
        && name.starts_with(is_alphanumeric)
        && name.ends_with(is_alphanumeric)
        && name.chars().all(|letter| is_alphanumeric(letter) || "-_.".contains(letter))
}
