//! Secrets with known values, and the search for those values in data directories.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// A Secret whose `password` is random enough to stay intact in a compressed file.
#[derive(Debug, Clone, Copy)]
pub struct KnownSecret {
    /// The Secret's name.
    pub name: &'static str,
    /// The password.
    pub value: &'static str,
    /// The password as the API returns it.
    pub base64: &'static str,
}

/// The Secret of a test that needs only one.
pub const SECRET: KnownSecret =
    KnownSecret { name: "db", value: "Xk4Qm9Zr2Tb7Wv1Ny6Pd3Hs8", base64: "WGs0UW05WnIyVGI3V3YxTnk2UGQzSHM4" };

/// A second Secret.
pub const OTHER_SECRET: KnownSecret =
    KnownSecret { name: "payments", value: "Jf5Lc0Ug8Ea3Ri6Oz9Kw2Vq7", base64: "SmY1TGMwVWc4RWEzUmk2T3o5S3cyVnE3" };

impl KnownSecret {
    /// Returns the Secret's manifest.
    #[must_use]
    pub fn manifest(&self) -> String {
        let Self { name, value, .. } = self;
        format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}}}\nstringData: {{password: {value}}}\n")
    }

    /// Returns the files under `directory` that contain the password, raw or in base64.
    #[must_use]
    pub fn files_in(&self, directory: &Path) -> Vec<PathBuf> {
        files_containing(directory, &[self.value, self.base64])
    }
}

/// Returns the regular files under `directory` that contain any of `texts`. Files that a running
/// daemon removes during the search are skipped.
#[must_use]
pub fn files_containing(directory: &Path, texts: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => found.extend(files_containing(&entry.path(), texts)),
            Ok(kind) if kind.is_file() => {
                let bytes = fs::read(entry.path()).unwrap_or_default();
                let contents = String::from_utf8_lossy(&bytes);
                found.extend(texts.iter().any(|text| contents.contains(text)).then(|| entry.path()));
            }
            _ => {}
        }
    }
    found
}
