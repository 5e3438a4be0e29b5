//! The verification of a whole backup, and its errors as the operator reads them.

use std::io::{BufReader, Read};

use quorate_proto::error::{ApiError, Reason, chain};
use quorate_store_format::backup::{Backup, BackupError, BackupSummary};

/// Reads and verifies an entire unencrypted backup, and returns its summary.
///
/// # Errors
/// Fails if the source is not a backup, or is truncated or corrupt.
pub fn inspect(source: impl Read) -> Result<BackupSummary, BackupError> {
    Backup::open(BufReader::new(source))?.objects(|_, _| {})
}

/// Converts the error into an API error with a hint. `name` identifies the backup, and `what` is the
/// summary line.
#[must_use]
pub fn backup_error(error: &BackupError, name: &str, what: &str) -> ApiError {
    let hint = match error {
        BackupError::Io(_) => "check the file and its disk",
        BackupError::NotABackup => "create a backup with `quorate backup save FILE`",
        BackupError::Version(_) | BackupError::OtherFormat(_) => {
            "use a version of quorate that supports this format; see `quorate --version`"
        }
        _ => "use another copy, or an older backup",
    };
    ApiError::new(Reason::Invalid, what, format!("{name}: {}", chain(error))).hint(hint)
}
