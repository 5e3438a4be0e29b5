//! The recovery file, which has all that the rebuild of a site needs: the backup target and its credentials.
//!
//! Invariant: a password is on the user's disk before it encrypts anything, and no recovery file is overwritten.

use std::{
    env,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::atomic_file;
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::TargetCredentials,
};
use serde::{Deserialize, Serialize};

use super::credentials::read_text;

const DEFAULT_NAME: &str = "quorate-recovery.json";

/// The format. It is the first field, so that someone who finds the file knows what it is.
const FORMAT: &str = "Quorate recovery file 1";

/// A backup target. Later versions may add fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    format: String,
    /// The location, as the user has given it.
    pub location: String,
    /// The credentials.
    pub credentials: TargetCredentials,
}

impl Recovery {
    pub(super) fn new(location: String, credentials: TargetCredentials) -> Self {
        Self { format: FORMAT.to_owned(), location, credentials }
    }

    /// Reads a recovery file.
    ///
    /// # Errors
    /// Fails if it is unreadable, or another kind of file.
    pub fn read(path: &Path) -> Result<Self, ApiError> {
        Self::parse(&read_text(path)?).map_err(|because| {
            ApiError::new(Reason::Invalid, format!("failed to read the recovery file {}", path.display()), because)
                .hint("use the file that `quorate backup setup` wrote, or give the location and --password-file")
        })
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        // The parser's message can quote a secret.
        let recovery: Self = serde_json::from_str(text)
            .map_err(|error| format!("it is another kind of file, or damaged in line {}", error.line()))?;
        if recovery.format != FORMAT {
            return Err("its format is not that of this release".to_owned());
        }
        Ok(recovery)
    }

    pub(super) fn is_at(&self, location: &str) -> bool {
        self.location.trim_end_matches('/') == location.trim_end_matches('/')
    }

    fn to_text(&self) -> io::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }
}

/// The recovery files `NAME.json`, `NAME-2.json` and so on, and the one of a target that is not set yet.
pub(super) struct RecoveryFiles {
    first: PathBuf,
}

impl RecoveryFiles {
    /// The default is not the working directory, which is often a repository or the context of a build.
    pub(super) fn new(named: Option<&Path>) -> Self {
        let default = || env::home_dir().unwrap_or_default().join(DEFAULT_NAME);
        Self { first: named.map_or_else(default, Path::to_owned) }
    }

    /// Returns the latest file of a location. A file that cannot be read is someone else's.
    pub(super) fn find(&self, location: &str) -> Option<Recovery> {
        let existing = self.paths().take_while(|path| path.exists());
        existing.filter_map(|path| Recovery::read(&path).ok()).filter(|found| found.is_at(location)).last()
    }

    /// Returns the target of an attempt that has failed or was interrupted. Its password may be in use.
    pub(super) fn pending(&self) -> Result<Option<Recovery>, ApiError> {
        let path = self.pending_path();
        path.exists().then(|| Recovery::read(&path)).transpose()
    }

    /// Saves a target with a generated password before it is set.
    pub(super) fn begin(&self, recovery: &Recovery) -> Result<(), ApiError> {
        let written =
            recovery.to_text().and_then(|text| atomic_file::write_durable(&self.pending_path(), text.as_bytes()));
        written.map_err(|error| self.write_error(&error))
    }

    /// Gives the target that has been set a file of its own, unless it has one. Returns its path.
    pub(super) fn finish(&self, recovery: &Recovery) -> Result<PathBuf, ApiError> {
        let path = self.write_new(recovery).map_err(|error| self.write_error(&error))?;
        if self.pending()?.is_some_and(|pending| pending.is_at(&recovery.location)) {
            fs::remove_file(self.pending_path()).map_err(|error| self.write_error(&error))?;
        }
        Ok(path)
    }

    fn write_new(&self, recovery: &Recovery) -> io::Result<PathBuf> {
        for path in self.paths() {
            match OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path) {
                Ok(mut file) => {
                    file.write_all(recovery.to_text()?.as_bytes())?;
                    file.sync_all()?;
                    atomic_file::sync_parent(&path)?;
                    return Ok(path);
                }
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                Err(_) if Recovery::read(&path).is_ok_and(|found| found == *recovery) => return Ok(path),
                Err(_) => {}
            }
        }
        Err(io::ErrorKind::AlreadyExists.into())
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let stem = self.first.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let extension = self.first.extension().map(|it| format!(".{}", it.display())).unwrap_or_default();
        let numbered =
            (2..u16::MAX).map(move |number| self.first.with_file_name(format!("{stem}-{number}{extension}")));
        std::iter::once(self.first.clone()).chain(numbered)
    }

    fn pending_path(&self) -> PathBuf {
        let mut path = self.first.clone().into_os_string();
        path.push(".pending");
        path.into()
    }

    fn write_error(&self, error: &io::Error) -> ApiError {
        ApiError::new(
            Reason::Invalid,
            format!("failed to write the recovery file {}", self.first.display()),
            error.to_string(),
        )
        .hint("name another place with --recovery-file")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use proptest::{
        prelude::*,
        test_runner::{Config, RngSeed},
    };

    use super::*;

    fn recovery(location: &str, password: &str) -> Recovery {
        Recovery::new(location.to_owned(), TargetCredentials { password: password.to_owned(), ..Default::default() })
    }

    #[test]
    fn no_file_is_overwritten_and_a_repeated_target_keeps_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let files = RecoveryFiles::new(Some(&directory.path().join("site.json")));
        fs::write(directory.path().join("site-2.json"), "notes").unwrap();
        let save = |recovery: &Recovery| {
            files.begin(recovery).unwrap();
            assert_eq!(files.pending().unwrap().as_ref(), Some(recovery));
            let path = files.finish(recovery).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            path.file_name().unwrap().to_str().unwrap().to_owned()
        };
        let (first, second) = (recovery("/a", "1"), recovery("/b", "2"));
        assert_eq!([&first, &second, &first].map(save), ["site.json", "site-3.json", "site.json"]);
        assert_eq!((files.find("/b"), files.find("/c"), files.pending().unwrap()), (Some(second), None, None));
        assert_eq!(fs::read_to_string(directory.path().join("site-2.json")).unwrap(), "notes");
    }

    #[test]
    fn error_quotes_nothing_of_the_file() {
        let error = Recovery::parse(r#"{"format": "x", "location": "/a", "credentials": "hunter2"}"#).unwrap_err();
        assert!(!error.contains("hunter2"), "{error}");
    }

    proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn file_survives_an_editor_of_windows(location in ".*", password in ".*") {
            let original = recovery(&location, &password);
            let saved = format!("\u{feff}{}", original.to_text().unwrap().replace('\n', "\r\n"));
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, saved).unwrap();
            prop_assert_eq!(Recovery::read(file.path()), Ok(original));
        }
    }
}
