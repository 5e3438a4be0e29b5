//! Errors of a repository, and their classification from restic's exit code and messages.
//!
//! restic has distinct exit codes only since 0.17, and none for a full disk or a network failure, so
//! this module is the one place that reads its messages.

use std::io;

use quorate_process::{ProgramError, one_line};
use serde::Deserialize;
use thiserror::Error;

use super::Version;

/// Maximum length of restic's messages in an error, in bytes.
const MAX_DETAIL: usize = 600;

/// Stands for the exit code of a restic that was ended because it was idle.
pub(super) const TIMED_OUT: i32 = 124;

/// Messages that mean that the target has no repository, after "unable to open config file".
const ABSENT: [&str; 4] =
    ["no such file or directory", "file does not exist", "key does not exist", "bucket does not exist"];

/// Messages about contents that differ from what was written.
const CORRUPT: [&str; 6] = [
    "unexpected pack id",
    "pack header size does not match",
    "ciphertext verification failed",
    "id does not match",
    "invalid data returned",
    "unexpected file size",
];

/// Messages about data that is missing. They also follow from an index that the server has not delivered.
const MISSING: [&str; 5] =
    ["not found in index", "not found in repository", "could not be found", "does not exist", "not found in any pack"];

/// The terminal code with which restic starts some lines, even in a pipe.
const CLEAR_LINE: &str = "\x1b[2K";

/// The end of the line with which restic acknowledges a signal.
const SIGNAL_NOTICE: &str = "received, cleaning up";

/// The remedy for a repository that is not the recorded one.
const RESET_HINT: &str = "if that is intended, an administrator runs `quorate backup target reset`";

const FULL: [&str; 4] =
    ["no space left on device", "disk quota exceeded", "storage backend has reached", "quotaexceeded"];

const DENIED: [&str; 8] = [
    "access denied",
    "access key id",
    "request signature",
    "permission denied",
    "read-only file system",
    "host key verification failed",
    "x509:",
    "invalid format",
];

const UNREACHABLE: [&str; 9] = [
    "connection refused",
    "connection reset",
    "connection lost",
    "no such host",
    "no route to host",
    "network is unreachable",
    "timeout",
    "timed out",
    "unable to start the sftp session",
];

/// A failed operation on a repository. No message contains a credential.
#[derive(Debug, Error)]
pub enum RepositoryError {
    /// restic or `ssh` is not installed.
    #[error("the program `{program}` is not installed; install the package {package}")]
    NotInstalled {
        /// The program.
        program: &'static str,
        /// Its Debian package.
        package: &'static str,
    },
    /// restic is older than [`Version::OLDEST`].
    #[error(
        "restic {0} is too old; install {oldest} or later, for example with `restic self-update` or from restic.net",
        oldest = Version::OLDEST
    )]
    TooOld(Version),
    /// No key of the repository has this password.
    #[error("the password does not open the backup repository {location}; use the one that it was created with")]
    WrongPassword {
        /// The repository.
        location: String,
    },
    /// The location has no repository.
    #[error("there is no backup repository at {location}")]
    NoRepository {
        /// The repository.
        location: String,
    },
    /// A repository that the cluster has used is gone.
    #[error("the backup repository {location} is missing; mount the target on every node; or, {RESET_HINT}")]
    Missing {
        /// The repository.
        location: String,
    },
    /// A repository has another master key than the recorded one, or has lost the cluster's key.
    #[error("the backup repository {location} or its keys have been replaced; put the original back; or, {RESET_HINT}")]
    Replaced {
        /// The repository.
        location: String,
    },
    /// A repository has the master key of another one, whose readers could read it too.
    #[error(
        "the backup repository {location} has the master key of another one, so its keys were copied from there; \
         move it away, find out which node has done that, and run `quorate backup target reset`"
    )]
    SharedKey {
        /// The repository.
        location: String,
    },
    /// Data in the repository is corrupt or missing.
    #[error("the backup repository is damaged: {detail}")]
    Damaged {
        /// restic's messages.
        detail: String,
    },
    /// The target does not answer.
    #[error("the backup target is unreachable: {detail}")]
    Unreachable {
        /// restic's messages.
        detail: String,
    },
    /// The target refuses the credentials, or is not the server that they name.
    #[error("access to the backup target failed: {detail}; check its credentials and permissions")]
    Denied {
        /// restic's messages.
        detail: String,
    },
    /// Another restic holds a conflicting lock, or has died with it.
    #[error("the backup repository is locked: {detail}")]
    Locked {
        /// restic's messages.
        detail: String,
    },
    /// The target answers, but does not deliver a file. That says nothing about the data.
    #[error(
        "the backup target refuses to deliver data: {detail}; check its limits, such as a download cap, and its bill"
    )]
    Refused {
        /// restic's messages.
        detail: String,
    },
    /// The target accepts no more data.
    #[error("the backup target is full, or its quota is used up: {detail}; free some space on it")]
    TargetFull {
        /// restic's messages.
        detail: String,
    },
    /// The target or this machine has no free space.
    #[error("the backup target or the local disk is full: {detail}; free some space")]
    DiskFull {
        /// restic's messages.
        detail: String,
    },
    /// restic could not read all files. The snapshot that it has saved is not a backup.
    #[error("some files could not be read: {detail}")]
    Incomplete {
        /// restic's messages.
        detail: String,
    },
    /// A snapshot does not exist.
    #[error("the backup does not exist in the repository: {detail}")]
    NoSnapshot {
        /// restic's messages, or the ID.
        detail: String,
    },
    /// A snapshot lacks a directory that its tags name.
    #[error("the backup has no directory `{0}`; restore another backup")]
    NoDirectory(String),
    /// restic has failed for another reason.
    #[error("restic failed with exit code {code}: {detail}")]
    Failed {
        /// Its exit code.
        code: i32,
        /// Its messages.
        detail: String,
    },
    /// restic's output is not what it documents.
    #[error("failed to parse the output of restic: {0}")]
    Output(#[from] serde_json::Error),
    /// The cache, a temporary file or a stream has failed.
    #[error("failed to exchange data with restic: {0}")]
    Io(#[from] io::Error),
    /// A program could not be run.
    #[error(transparent)]
    Program(#[from] ProgramError),
}

/// A message of restic in JSON: the reason of its exit, or a file that it could not read.
#[derive(Deserialize)]
struct JsonMessage {
    message: String,
}

impl RepositoryError {
    /// Returns whether the same call can succeed later without anybody's action.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Locked { .. })
    }

    /// Classifies a failed call of restic.
    #[must_use]
    pub fn from_exit(location: &str, code: i32, stderr: &str) -> Self {
        let text = plain_text(stderr);
        // The location is the administrator's text, and could contain any of the phrases.
        let lowercase = text.replace(location, "").to_lowercase();
        let has = |phrases: &[&str]| phrases.iter().any(|phrase| lowercase.contains(phrase));
        let detail = text[..text.floor_char_boundary(MAX_DETAIL)].to_owned();
        let location = location.to_owned();
        // restic reports an interrupted search for a key or a snapshot as one that has found none. A wrong
        // password would in turn be taken for a repository that somebody has replaced.
        let is_interrupted = code == TIMED_OUT || stderr.contains(SIGNAL_NOTICE);
        let is_wrong_password = code == 12 || has(&["wrong password or no key found"]);
        let is_missing_snapshot = has(&["no matching id found", "failed to load snapshot"]);
        match code {
            _ if is_interrupted && (is_wrong_password || is_missing_snapshot) => {
                Self::Unreachable { detail: "restic was interrupted before it had read the repository".to_owned() }
            }
            3 => Self::Incomplete { detail },
            10 => Self::NoRepository { location },
            11 => Self::Locked { detail },
            _ if is_wrong_password => Self::WrongPassword { location },
            _ if has(&["repository is already locked"]) => Self::Locked { detail },
            _ if has(&["unable to open config file"]) && has(&ABSENT) => Self::NoRepository { location },
            _ if is_missing_snapshot => Self::NoSnapshot { detail },
            _ if has(&CORRUPT) => Self::Damaged { detail },
            // The protocol's version 3 has no other code for a full disk or an exceeded quota.
            _ if has(&["save(<"]) && (has(&FULL) || has(&["ssh_fx_failure"])) => Self::TargetFull { detail },
            _ if has(&FULL) => Self::DiskFull { detail },
            _ if has(&DENIED) => Self::Denied { detail },
            TIMED_OUT => Self::Unreachable { detail: format!("restic got no answer in time: {detail}") },
            _ if has(&UNREACHABLE) => Self::Unreachable { detail },
            _ if lowercase.split("load(<").skip(1).any(is_refusal) => Self::Refused { detail },
            _ if has(&MISSING) || (has(&["<data/"]) && has(&ABSENT)) => Self::Damaged { detail },
            _ => Self::Failed { code, detail },
        }
    }
}

/// Returns whether a read has failed although its file may exist. `message` starts with the file's name.
fn is_refusal(message: &str) -> bool {
    (message.contains("returned error") || message.contains(") failed:"))
        && !ABSENT.iter().any(|phrase| message.contains(phrase))
}

/// Returns restic's messages on one line, without JSON framing and control characters.
fn plain_text(stderr: &str) -> String {
    let unframe =
        |line: &str| serde_json::from_str::<JsonMessage>(line).map_or_else(|_| line.to_owned(), |json| json.message);
    let stderr = stderr.replace(CLEAR_LINE, "");
    let mut lines: Vec<String> = stderr.lines().map(unframe).collect();
    lines.retain(|line| !line.ends_with(SIGNAL_NOTICE));
    // The notices of retries would fill the detail before the error that ended them.
    lines.sort_by_key(|line| line.contains("returned error, retrying"));
    one_line(&lines.join(" ").replace(char::is_control, " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_restic_is_quoted_without_its_terminal_codes() {
        let stderr = "\x1b[2Ksignal interrupt received, cleaning up\n\x1b[2KFatal: unable to open repository\n";
        assert_eq!(plain_text(stderr), "Fatal: unable to open repository");
    }

    #[test]
    fn messages_of_old_and_new_releases_are_classified() {
        let cases = [
            (1, "Fatal: unable to open config file: Stat: The specified key does not exist.", "NoRepository"),
            (1, "Fatal: unable to open config file: Lstat: file does not exist", "NoRepository"),
            (1, "Fatal: unable to open config file: Stat: The Access Key Id you provided does not exist", "Denied"),
            (1, "Fatal: unable to open config file: dial tcp: connect: connection refused", "Unreachable"),
            (124, "Stat(<config/>) returned error, retrying after 1s: Stat: The request signature we", "Denied"),
            (124, "", "Unreachable"),
            (1, "Host key verification failed.\nFatal: unable to start the sftp session", "Denied"),
            (1, "unable to create lock in backend: repository is already locked exclusively by PID 7", "Locked"),
            (1, "Fatal: unable to save snapshot: write /timeout/data: no space left on device", "DiskFull"),
            (1, r#"{"message_type":"exit_error","code":1,"message":"failed to load snapshot 888d4f75"}"#, "NoSnapshot"),
            (3, "open a/f: permission denied", "Incomplete"),
            (12, "", "WrongPassword"),
            (124, "Fatal: wrong password or no key found", "Unreachable"),
            (12, "signal terminated received, cleaning up\nFatal: wrong password or no key found", "Unreachable"),
            (124, "Fatal: failed to load snapshot 888d4f75: context canceled", "Unreachable"),
            (1, "Fatal: /timeout is damaged", "Failed"),
            (
                1,
                "Load(<data/9f>, 0, 0) returned error, retrying: cap exceeded\nFatal: repository contains errors",
                "Refused",
            ),
            (
                1,
                "Load(<index/9f>, 0, 0) returned error, retrying: Slow Down\nerror: tree 1a not found in index",
                "Refused",
            ),
            (1, "Load(<data/9f>, 0, 0) returned error, retrying: file does not exist", "Damaged"),
            (1, "pack 9f: does not exist\nFatal: repository contains errors", "Damaged"),
            (1, "pack 9f: unexpected file size: got 1, expected 9\nFatal: repository contains errors", "Damaged"),
            (1, "Fatal: repository contains errors", "Failed"),
            (1, r#"Save(<data/9f>) returned error, retrying: Write: sftp: "Failure" (SSH_FX_FAILURE)"#, "TargetFull"),
        ];
        for (code, stderr, expected) in cases {
            let error = format!("{:?}", RepositoryError::from_exit("/timeout", code, stderr));
            assert!(error.starts_with(expected), "{stderr}: {error}");
        }
    }
}
