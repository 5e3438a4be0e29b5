//! The fuzz target for the readers of backup annotations. It panics only on a bug.

use quorate_objects::pod::container_options::PodDefinition;
use serde_json::json;

use crate::volume_backup::{self, COMMAND, FREEZE_LIMIT, ScheduleSettings};

/// Reads a text as each backup annotation. None may be dropped without an error.
pub fn read_backup_annotation(bytes: &[u8]) {
    let text: &str = &String::from_utf8_lossy(bytes);
    let settings = ScheduleSettings::parse(|_| Some(text));
    assert!(settings.every.is_some() || !settings.errors.is_empty());
    let annotations = json!({COMMAND: text, FREEZE_LIMIT: text});
    let spec = json!({});
    let pod = PodDefinition { metadata_path: "metadata", annotation: None, annotations: &annotations, spec: &spec };
    assert!(!volume_backup::check_pod(pod).is_empty(), "no text is both a command and a duration");
}

/// Returns valid backup annotations for the seed corpus.
#[must_use]
pub fn backup_annotation_seeds() -> Vec<Vec<u8>> {
    vec!["1d2h3m4s".into(), "never".into(), "28".into(), r#"["sh", "-c", "sync"]"#.into()]
}

#[cfg(test)]
mod tests;
