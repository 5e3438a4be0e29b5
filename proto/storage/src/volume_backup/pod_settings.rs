//! The annotations of a pod that control the backups of its volumes.

use std::time::Duration;

use quorate_objects::{accessors::PodSpec, object::Object, pod::container_options::PodDefinition};
use serde_json::Value;

use super::annotation::{AnnotationError, parse_duration};

/// A command to run before each backup, as a JSON array. If the command fails, the backup fails.
/// Manual: annotations/quorate; on: Pod
pub const COMMAND: &str = "quorate.dev/backup-command";
/// The container or sidecar in which the backup command runs. The default is the first container.
/// Manual: annotations/quorate; on: Pod
pub const CONTAINER: &str = "quorate.dev/backup-container";
/// The time that the backup command may take, such as `20m`. It is {DEFAULT_TIMEOUT} by default, and at most
/// {MAX_TIMEOUT_SECONDS:seconds}.
/// Manual: annotations/quorate; on: Pod
pub const TIMEOUT: &str = "quorate.dev/backup-timeout";
/// The time for which a backup or a clone may freeze the pod, such as `45s`. It is {DEFAULT_FREEZE_LIMIT} by default,
/// and at most {MAX_FREEZE_SECONDS:seconds}.
/// Manual: annotations/quorate; on: Pod
pub const FREEZE_LIMIT: &str = "quorate.dev/backup-freeze-limit";

/// The time for which a backup may freeze a pod without [`FREEZE_LIMIT`].
pub const DEFAULT_FREEZE_LIMIT: Duration = Duration::from_secs(30);
const MAX_FREEZE_SECONDS: u64 = 600;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);
const MAX_TIMEOUT_SECONDS: u64 = 6 * 3600;

/// Maximum length of [`COMMAND`], in bytes.
const MAX_COMMAND_LEN: usize = 16 << 10;

/// A command that runs in a pod before its volumes are backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupCommand {
    /// The container. `None` selects the pod's first one. The annotation for kubectl's default container
    /// must not decide, because changing it needs no permission to run commands.
    pub container: Option<String>,
    /// The program and its arguments. Never empty.
    pub arguments: Vec<String>,
    /// The time that the command may take.
    pub timeout: Duration,
}

/// Returns the command that a pod runs before a backup.
///
/// # Errors
/// Fails if an annotation of the command is invalid, or is set without a command.
pub fn backup_command(pod: &Object) -> Result<Option<BackupCommand>, AnnotationError> {
    PodDefinition::find(pod).map_or(Ok(None), parse_command)
}

/// Returns the time for which a backup may freeze a pod.
///
/// # Errors
/// Fails if the annotation is not a duration within the limits.
pub fn freeze_limit(pod: &Object) -> Result<Duration, AnnotationError> {
    parse_freeze_limit(pod.annotation(FREEZE_LIMIT))
}

/// Returns the invalid backup annotations of a pod or a pod template.
#[must_use]
pub fn check_pod(pod: PodDefinition<'_>) -> Vec<AnnotationError> {
    let of_command = parse_command(pod).err();
    let of_freeze_limit = parse_freeze_limit(pod.annotations[FREEZE_LIMIT].as_str()).err();
    of_command.into_iter().chain(of_freeze_limit).collect()
}

/// Returns whether an update makes a pod run another command, or run it in another container.
#[must_use]
pub fn changes_command(stored: &Object, next: &Object) -> bool {
    let is_changed = |key: &str| stored.annotation(key) != next.annotation(key);
    next.annotation(COMMAND).is_some() && (is_changed(COMMAND) || is_changed(CONTAINER))
}

fn parse_freeze_limit(text: Option<&str>) -> Result<Duration, AnnotationError> {
    text.map_or(Ok(DEFAULT_FREEZE_LIMIT), |text| parse_duration(FREEZE_LIMIT, text, 1..=MAX_FREEZE_SECONDS))
}

fn parse_command(pod: PodDefinition<'_>) -> Result<Option<BackupCommand>, AnnotationError> {
    let Some(command) = pod.annotations[COMMAND].as_str() else {
        return match [CONTAINER, TIMEOUT].into_iter().find(|key| pod.annotations[*key].is_string()) {
            Some(key) => Err(AnnotationError::new(key, format!("has no effect without {COMMAND}"))),
            None => Ok(None),
        };
    };
    let arguments = parse_arguments(command)?;
    let container = pod.annotations[CONTAINER].as_str().map(str::trim);
    if container.is_some_and(|name| !keeps_running(pod.spec, name)) {
        return Err(AnnotationError::new(CONTAINER, "must name one of the pod's containers or sidecars"));
    }
    let timeout = match pod.annotations[TIMEOUT].as_str() {
        Some(text) => parse_duration(TIMEOUT, text, 1..=MAX_TIMEOUT_SECONDS)?,
        None => DEFAULT_TIMEOUT,
    };
    Ok(Some(BackupCommand { container: container.map(str::to_owned), arguments, timeout }))
}

fn parse_arguments(text: &str) -> Result<Vec<String>, AnnotationError> {
    if text.len() > MAX_COMMAND_LEN {
        return Err(AnnotationError::new(COMMAND, format!("must be at most {MAX_COMMAND_LEN} bytes long")));
    }
    // `kubectl annotate` with the contents of a file passes its byte order mark on.
    let Ok(arguments) = serde_json::from_str::<Vec<String>>(text.trim_start_matches('\u{feff}')) else {
        let example = r#"["sh", "-c", "pg_dumpall > /data/dump.sql"]"#;
        return Err(AnnotationError::new(COMMAND, format!("must be a JSON array of strings, such as `{example}`")));
    };
    if arguments.first().is_none_or(String::is_empty) {
        return Err(AnnotationError::new(COMMAND, "must start with a program"));
    }
    if arguments.iter().any(|argument| argument.contains('\0')) {
        return Err(AnnotationError::new(COMMAND, "must not contain a NUL character"));
    }
    Ok(arguments)
}

/// Returns whether a pod spec has a regular container or a sidecar with this name.
fn keeps_running(spec: &Value, name: &str) -> bool {
    PodSpec::new(spec).long_running_containers().any(|container| container.name() == Some(name))
}
