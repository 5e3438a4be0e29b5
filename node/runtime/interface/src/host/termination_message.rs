//! Container termination messages, from the file at `terminationMessagePath` or from the end of the
//! log.
//!
//! The limits are the kubelet's (`pkg/kubelet/kuberuntime`): the last 4096 bytes of the file, or
//! the last 80 log lines up to 2048 bytes.
//!
//! Invariant: no more than these limits is read. The files may have any size. Like the containers,
//! those of the last two attempts are kept until the pod's volumes are removed.

use std::{
    fs,
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;

use crate::{ContainerSpec, LogOptions, RuntimeError, host::volume};

/// Maximum size of a termination message in bytes.
const MAX_MESSAGE_BYTES: u64 = 4096;
/// Maximum number of log lines and bytes used as a fallback message.
const MAX_LOG_LINES: u32 = 80;
const MAX_LOG_BYTES: usize = 2048;

/// Returns the log options for the fallback message.
pub fn log_options() -> LogOptions {
    LogOptions { tail: Some(MAX_LOG_LINES), ..LogOptions::default() }
}

/// Returns the directory of a pod's message files.
fn directory(dir: &Path, uid: &str) -> io::Result<PathBuf> {
    // Volume names never start with a dot.
    Ok(volume::pod_dir(dir, uid)?.join(".ended"))
}

/// Returns the path of one attempt's message file.
fn path(dir: &Path, uid: &str, name: &str, attempt: u32) -> io::Result<PathBuf> {
    Ok(directory(dir, uid)?.join(format!("{}-{attempt}", volume::component(name)?)))
}

/// Returns the disk usage of a pod's message files, including those of containers that have exited.
pub fn usage(dir: &Path, uid: &str) -> io::Result<u64> {
    volume::disk_usage::directory_usage(directory(dir, uid)?)
}

/// Creates an empty message file that any container user can write.
pub fn create(dir: &Path, container: &ContainerSpec) -> Result<PathBuf, RuntimeError> {
    let try_create = || {
        let path = path(dir, &container.uid, &container.name, container.attempt)?;
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o666).open(&path)?;
        // Override the daemon's umask.
        file.set_permissions(fs::Permissions::from_mode(0o666))?;
        if let Some(older) = container.attempt.checked_sub(2) {
            if_exists(fs::remove_file(self::path(dir, &container.uid, &container.name, older)?))?;
        }
        Ok(path)
    };
    try_create().map_err(|error: io::Error| {
        let what = format!("failed to create the termination message file for container {}", container.name);
        RuntimeError::host(what, error)
    })
}

/// Returns an attempt's message, truncated to its end. Returns an empty string if there is none.
pub fn read(dir: &Path, uid: &str, name: &str, attempt: u32) -> String {
    let read = || {
        let mut bytes = Vec::new();
        let mut file = fs::File::open(path(dir, uid, name, attempt)?)?;
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MAX_MESSAGE_BYTES)))?;
        file.take(MAX_MESSAGE_BYTES).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_else(|error: io::Error| {
        tracing::debug!(container = name, %error, "failed to read termination message");
        String::new()
    })
}

/// Returns the last `MAX_LOG_BYTES` of a log as text.
pub fn log_tail(log: &[u8]) -> String {
    String::from_utf8_lossy(&log[log.len().saturating_sub(MAX_LOG_BYTES)..]).into_owned()
}

/// Appends to a log buffer and keeps only its last `MAX_LOG_BYTES`.
pub fn append_bounded(log: &mut Vec<u8>, part: &[u8]) {
    log.extend_from_slice(part);
    log.drain(..log.len().saturating_sub(MAX_LOG_BYTES));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_truncated_to_its_end_or_empty() {
        let dir = tempfile::tempdir().unwrap();
        let container = ContainerSpec { name: "web".into(), uid: "u".into(), ..ContainerSpec::default() };
        assert_eq!(read(dir.path(), "u", "web", 0), "");
        let path = create(dir.path(), &container).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o666);
        fs::write(&path, format!("{}the end", "x".repeat(5000))).unwrap();
        let message = read(dir.path(), "u", "web", 0);
        assert!(
            message.len() == 4096 && message.ends_with("xthe end"),
            "the end of the message should be kept: {message}"
        );
        assert_eq!(read(dir.path(), "u", "web", 1), "", "each attempt should have its own file");
        create(dir.path(), &container).unwrap();
        assert_eq!(read(dir.path(), "u", "web", 0), "", "recreating the file should truncate it");
    }

    #[test]
    fn only_last_two_message_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        for attempt in 0..5 {
            let container = ContainerSpec { name: "web".into(), uid: "u".into(), attempt, ..ContainerSpec::default() };
            fs::write(create(dir.path(), &container).unwrap(), "why").unwrap();
        }
        let left = |attempt| read(dir.path(), "u", "web", attempt);
        assert_eq!([2, 3, 4].map(left), ["", "why", "why"]);
        assert_eq!(fs::read_dir(dir.path().join("pods/u/.ended")).unwrap().count(), 2);
    }

    #[test]
    fn usage_has_the_files_of_all_attempts() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(usage(dir.path(), "u").unwrap(), 0);
        for attempt in 0..2 {
            let container = ContainerSpec { name: "web".into(), uid: "u".into(), attempt, ..ContainerSpec::default() };
            fs::write(create(dir.path(), &container).unwrap(), vec![1; 1 << 20]).unwrap();
        }
        assert!(usage(dir.path(), "u").unwrap() >= 2 << 20);
    }

    #[test]
    fn log_buffer_keeps_last_two_kilobytes() {
        let mut log = Vec::new();
        for _ in 0..3 {
            append_bounded(&mut log, &[b'a'; 1000]);
        }
        append_bounded(&mut log, b"the end");
        assert_eq!(log.len(), 2048);
        assert!(log_tail(&log).ends_with("athe end"));
    }
}
