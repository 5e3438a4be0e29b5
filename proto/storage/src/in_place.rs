//! Volumes in place: claims of the local class whose data is at a path of their node.
//!
//! Such a claim has an ordinary provisioned volume, which records its node. Operations read the path instead of that
//! volume's directory, and a move or a restore puts the data at the same path of the new node. A pod mounts the claim,
//! or mounts the path as a `hostPath` and lists the claim among its volumes, so that it follows the data.
//!
//! Invariant: neither the deletion of the claim nor a move deletes anything at the path.

use std::path::{Path, PathBuf};

use quorate_objects::{compose, object::Object};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An absolute path, which makes the claim a [volume in place](volumes.md#volumes-in-place). Setting it needs the right
/// to a `hostPath`.
/// Manual: annotations/quorate; on: Claim
pub const HOST_PATH: &str = "quorate.dev/host-path";

/// A JSON array of paths, relative to `quorate.dev/host-path`. Only these paths belong to the claim.
/// Manual: annotations/quorate; on: Claim
pub const HOST_FILES: &str = "quorate.dev/host-files";

/// `"true"` makes a volume in place a [separate volume](compose.md#separate-volumes).
/// Manual: annotations/quorate; on: Claim
///
/// Such a directory may be large, and other programs may use it. It has a backup of its own, does not move, and keeps
/// its files unless a restore names it.
pub const SEPARATE: &str = "quorate.dev/backup-separately";

/// Lets a volume in place go on without the data that was on another disk. The claim's error gives the value.
/// Manual: annotations/quorate; on: Claim
pub const ACCEPTED_DISK: &str = "quorate.dev/accepted-disk";

/// A JSON array of host paths and volume names that need no backup, so that the cluster does not report them as
/// [unprotected](backups.md#unprotected-data).
/// Manual: annotations/quorate; on: Workload, Pod
pub const EXCLUDED_PATHS: &str = "quorate.dev/backup-exclude-paths";

/// Maximum length of a path in bytes.
const MAX_PATH_BYTES: usize = 1024;

/// Maximum total length of the names of a project's files that backups and moves include. `quorate compose up` warns
/// about each file that no longer fits.
/// Manual: limits/compose; unit: bytes
///
/// This is the length of [`HOST_FILES`]. A backup records 8 KiB of a claim's annotations.
pub const MAX_FILES_BYTES: usize = 4096;

/// The place of a claim's data on its node. Stored in operations, so fields can only be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InPlace {
    /// The absolute path of the directory.
    pub directory: String,
    /// The relative paths of the files and directories that belong to the claim. `None` for the whole directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<String>>,
}

/// The reason why the annotations of a claim describe no place.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum InPlaceError {
    /// [`HOST_PATH`] is invalid.
    #[error("`{HOST_PATH}` must be an absolute path below `/` of at most {MAX_PATH_BYTES} bytes, without `.` or `..`")]
    Directory,
    /// [`HOST_FILES`] is invalid.
    #[error(
        "`{HOST_FILES}` must be a JSON list of at most {MAX_FILES_BYTES} bytes, with relative paths that have no `.` or \
        `..` and do not contain each other"
    )]
    Files,
    /// [`HOST_FILES`] stands alone.
    #[error("`{HOST_FILES}` needs `{HOST_PATH}`")]
    NoDirectory,
}

impl InPlace {
    /// Returns the place of a claim, or `None` if it is an ordinary one.
    ///
    /// # Errors
    /// Fails if an annotation is invalid.
    pub fn of(claim: &Object) -> Result<Option<Self>, InPlaceError> {
        match (claim.annotation(HOST_PATH), claim.annotation(HOST_FILES)) {
            (Some(directory), files) => Self::parse(directory, files).map(Some),
            (None, Some(_)) => Err(InPlaceError::NoDirectory),
            (None, None) => Ok(None),
        }
    }

    /// Parses the values of [`HOST_PATH`] and [`HOST_FILES`].
    ///
    /// # Errors
    /// Fails if one is invalid.
    pub fn parse(directory: &str, files: Option<&str>) -> Result<Self, InPlaceError> {
        if !directory.strip_prefix('/').is_some_and(is_normal) {
            return Err(InPlaceError::Directory);
        }
        Ok(Self { directory: directory.to_owned(), files: files.map(parse_files).transpose()? })
    }

    /// Returns the absolute paths that belong to the claim, each with everything below it.
    #[must_use]
    pub fn paths(&self) -> Vec<PathBuf> {
        let directory = Path::new(&self.directory);
        match &self.files {
            Some(files) => files.iter().map(|file| directory.join(file)).collect(),
            None => vec![directory.to_owned()],
        }
    }

    /// Returns whether an absolute path belongs to the claim.
    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        self.paths().iter().any(|own| Path::new(path).starts_with(own))
    }
}

/// Returns whether a claim is a [separate volume](SEPARATE).
#[must_use]
pub fn is_separate(claim: &Object) -> bool {
    claim.annotation(SEPARATE) == Some("true") && claim.annotation(HOST_PATH).is_some()
}

/// Returns whether the data of a claim, or of its project, outlasts the claim on its node.
#[must_use]
pub fn has_files_on_node(claim: &Object) -> bool {
    claim.annotation(HOST_PATH).is_some() || compose::is_project_claim(claim)
}

/// Names the paths of a claim that is a separate volume.
#[must_use]
pub fn separate_path(claim: &Object) -> Option<String> {
    // An operation refuses an invalid place, and says why.
    let place = InPlace::of(claim).ok()?.filter(|_| is_separate(claim))?;
    let paths: Vec<String> = place.paths().iter().map(|path| path.display().to_string()).collect();
    Some(paths.join(", "))
}

fn parse_files(text: &str) -> Result<Vec<String>, InPlaceError> {
    if text.len() > MAX_FILES_BYTES {
        return Err(InPlaceError::Files);
    }
    let files: Vec<String> = serde_json::from_str(text).map_err(|_| InPlaceError::Files)?;
    for file in &files {
        let containing = files.iter().filter(|other| Path::new(file).starts_with(other)).count();
        if !is_normal(file) || containing > 1 {
            return Err(InPlaceError::Files);
        }
    }
    Ok(files)
}

/// Returns whether a relative path has only names.
fn is_normal(path: &str) -> bool {
    let has_only_names = path.split('/').all(|name| !matches!(name, "" | "." | ".."));
    has_only_names && path.len() < MAX_PATH_BYTES && !path.contains('\0')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_could_leave_their_directory_are_refused() {
        for directory in ["", "/", "srv", "/srv/", "/srv//shop", "/srv/../etc", "/srv/./shop", "/srv/\0"] {
            assert_eq!(InPlace::parse(directory, None), Err(InPlaceError::Directory), "{directory}");
        }
        for files in [".env", r#"["/etc"]"#, r#"["../x"]"#, r#"[""]"#, r#"["a", "a/b"]"#, r#"["a", "a"]"#] {
            assert_eq!(InPlace::parse("/srv", Some(files)), Err(InPlaceError::Files), "{files}");
        }
    }

    #[test]
    fn list_of_files_limits_what_a_claim_contains() {
        let whole = InPlace::parse("/srv/shop", None).unwrap();
        let files = InPlace::parse("/srv/shop", Some(r#"[".env", "conf"]"#)).unwrap();
        for (path, in_whole, in_files) in [
            ("/srv/shop/.env", true, true),
            ("/srv/shop/conf/a", true, true),
            ("/srv/shop/config", true, false),
            ("/srv/shop2", false, false),
        ] {
            assert_eq!((whole.contains(path), files.contains(path)), (in_whole, in_files), "{path}");
        }
    }
}
