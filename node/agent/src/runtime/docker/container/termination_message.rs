//! What a container leaves as its last words: a file of the node that it sees at its termination message path, or the end of its log.
//!
//! The limits are the kubelet's (`pkg/kubelet/kuberuntime`): the last 4096 bytes of the file; of the log 80 lines, and of these 2048 bytes.
//!
//! Invariant: no more than the limits is ever read; of the files, which may be of any size, those of the last two attempts stay, as their
//! containers do, until the pod's volumes go.

use std::{
    fs,
    io::{self, Read as _, Seek as _, SeekFrom},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use crate::runtime::{ContainerSpec, LogLines, RuntimeError, docker::volume};

/// The most bytes of a termination message that are kept.
const MOST: u64 = 4096;
/// The most lines of a log that stand for one, and the most bytes of these.
const LINES: u32 = 80;
const LOG_MOST: usize = 2048;

/// Which lines of a log may stand for a message.
pub(crate) fn log_lines() -> LogLines {
    LogLines { tail: Some(LINES), ..LogLines::default() }
}

/// Where the last words of one attempt are kept.
fn path(dir: &Path, uid: &str, name: &str, attempt: u32) -> io::Result<PathBuf> {
    // No volume's name begins with a dot.
    Ok(volume::pod_dir(dir, uid)?.join(".ended").join(format!("{}-{attempt}", volume::component(name)?)))
}

/// Makes an empty file that whoever the container runs as may write to.
pub(crate) fn make(dir: &Path, container: &ContainerSpec) -> Result<PathBuf, RuntimeError> {
    let made = || {
        let path = path(dir, &container.uid, &container.name, container.attempt)?;
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        let file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o666).open(&path)?;
        // Whatever the daemon's own mask is.
        file.set_permissions(fs::Permissions::from_mode(0o666))?;
        if let Some(older) = container.attempt.checked_sub(2) {
            volume::present(fs::remove_file(self::path(dir, &container.uid, &container.name, older)?))?;
        }
        Ok(path)
    };
    made().map_err(|error: io::Error| RuntimeError::Machine {
        what: format!("the file for the termination message of {} was not made", container.name),
        because: error.to_string(),
    })
}

/// What an attempt wrote to its file, the end of it if it is long; empty if there is nothing.
pub(crate) fn read(dir: &Path, uid: &str, name: &str, attempt: u32) -> String {
    let read = || {
        let mut bytes = Vec::new();
        let mut file = fs::File::open(path(dir, uid, name, attempt)?)?;
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(MOST)))?;
        file.take(MOST).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    read().unwrap_or_else(|error: io::Error| {
        tracing::debug!(container = name, %error, "it left no termination message");
        String::new()
    })
}

/// The end of a log, as much of it as a message may be.
pub(crate) fn end_of(log: &[u8]) -> String {
    String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_MOST)..]).into_owned()
}

/// Adds a part to the end of a log, and lets go of what is too old to be of use.
pub(crate) fn keep(log: &mut Vec<u8>, part: &[u8]) {
    log.extend_from_slice(part);
    log.drain(..log.len().saturating_sub(LOG_MOST));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_message_is_read_up_to_its_limit_and_there_may_be_none() {
        let dir = tempfile::tempdir().unwrap();
        let container = ContainerSpec { name: "web".into(), uid: "u".into(), ..ContainerSpec::default() };
        assert_eq!(read(dir.path(), "u", "web", 0), "");
        let path = make(dir.path(), &container).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o666);
        fs::write(&path, format!("{}the end", "x".repeat(5000))).unwrap();
        let message = read(dir.path(), "u", "web", 0);
        assert!(message.len() == 4096 && message.ends_with("xthe end"), "what came last says why it ended: {message}");
        assert_eq!(read(dir.path(), "u", "web", 1), "", "another attempt has a file of its own");
        make(dir.path(), &container).unwrap();
        assert_eq!(read(dir.path(), "u", "web", 0), "", "made again, it is empty");
    }

    #[test]
    fn a_container_that_crashes_for_years_leaves_two_messages() {
        let dir = tempfile::tempdir().unwrap();
        for attempt in 0..5 {
            let container = ContainerSpec { name: "web".into(), uid: "u".into(), attempt, ..ContainerSpec::default() };
            fs::write(make(dir.path(), &container).unwrap(), "why").unwrap();
        }
        let left = |attempt| read(dir.path(), "u", "web", attempt);
        assert_eq!([2, 3, 4].map(left), ["", "why", "why"]);
        assert_eq!(fs::read_dir(dir.path().join("pods/u/.ended")).unwrap().count(), 2);
    }

    #[test]
    fn of_a_log_the_last_two_kilobytes_are_kept() {
        let mut log = Vec::new();
        for _ in 0..3 {
            keep(&mut log, &[b'a'; 1000]);
        }
        keep(&mut log, b"the end");
        assert_eq!(log.len(), 2048);
        assert!(end_of(&log).ends_with("athe end"));
    }
}
