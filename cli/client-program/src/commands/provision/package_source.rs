//! The directory or URL from which other machines get their packages. The packages have the version of this program.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use quorate_launcher::package::signature::KEY_FILE;
use quorate_proto::error::{ApiError, Reason};
use tempfile::TempDir;
use tokio::sync::Mutex;

use super::FAILED;
use crate::commands::upgrade::release::fetch;

pub(super) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(super) struct PackageSource {
    /// A directory or a URL. Machines that have this version need none.
    place: Option<String>,
    /// The key that `install.sh` has trusted for this program.
    pub(super) trusted_key: Option<String>,
    downloads: TempDir,
    downloaded: Mutex<BTreeSet<String>>,
}

impl PackageSource {
    /// Finds the source of the packages. `install.sh` has recorded its location and its key beside the file `contexts`.
    pub(super) fn locate(from: Option<&str>, contexts: &Path) -> Result<Self, ApiError> {
        let path = contexts.with_file_name(format!("release-{VERSION}"));
        let record = if_exists(fs::read_to_string(&path)).map_err(|error| file_error(&path, &error))?;
        let (recorded_place, key) = record.as_deref().and_then(|text| text.split_once('\n')).unzip();
        Ok(Self {
            place: from.or(recorded_place).map(str::to_owned),
            trusted_key: key.map(str::to_owned),
            downloads: tempfile::tempdir().map_err(|error| file_error(&std::env::temp_dir(), &error))?,
            downloaded: Mutex::default(),
        })
    }

    /// Opens a file of the source, after downloading it once for all machines. Each machine verifies the file.
    pub(super) async fn open(&self, name: &str) -> Result<File, ApiError> {
        let path = self.obtain(name).await?;
        File::open(&path).map_err(|error| file_error(&path, &error))
    }

    async fn obtain(&self, name: &str) -> Result<PathBuf, ApiError> {
        let refuse = |because: &str| ApiError::new(Reason::NotFound, FAILED, because).hint(hint());
        let place = self
            .place
            .as_ref()
            .ok_or_else(|| refuse("this program was not installed by install.sh, so its release is unknown"))?;
        if !place.starts_with("https://") && !place.starts_with("http://") {
            // The user has chosen the directory, and so its key.
            return Ok(Path::new(place).join(name));
        }
        let path = self.downloads.path().join(name);
        let mut downloaded = self.downloaded.lock().await;
        match &self.trusted_key {
            _ if downloaded.contains(name) => {}
            Some(key) if name == KEY_FILE => fs::write(&path, key).map_err(|error| file_error(&path, &error))?,
            None if place.starts_with("http://") => {
                return Err(refuse("without a known key, anyone on the way could replace a download over HTTP"));
            }
            _ => drop(fetch(place, name, self.downloads.path()).await?),
        }
        downloaded.insert(name.to_owned());
        Ok(path)
    }
}

fn hint() -> String {
    format!("name the directory or the HTTPS URL of release {VERSION} with --from")
}

fn file_error(path: &Path, error: &io::Error) -> ApiError {
    ApiError::new(Reason::NotFound, FAILED, format!("{}: {error}", path.display())).hint(hint())
}
