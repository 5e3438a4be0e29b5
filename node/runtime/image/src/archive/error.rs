//! Limits and errors of image archives.

use std::io;

use quorate_tar::WriteError;
use thiserror::Error;

use crate::document::{DocumentError, MAX_DOCUMENT_SIZE};
#[cfg(target_os = "linux")]
use crate::store::StoreError;

/// Maximum number of images in an archive.
pub(super) const MAX_IMAGES: usize = 64;
/// Enough for the most images with the most layers, at four entries per layer.
pub(super) const MAX_ENTRIES: usize = 40_000;
/// Maximum number of manifests and indexes in an archive.
pub(super) const MAX_DOCUMENTS: usize = 1024;
/// Maximum total size in bytes of the documents that an import keeps in memory.
pub(super) const MAX_METADATA_SIZE: usize = 8 << 20;
/// Maximum memory in MiB for the names and documents of an archive whose tags are stripped.
pub(super) const MAX_METADATA_MIB: usize = 48;
/// Maximum length in bytes of an entry's name or link target.
pub(super) const MAX_PATH_LEN: usize = 255;

/// A failure to import, export or rewrite an archive.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ArchiveError {
    #[error("the archive is compressed: decompress it first")]
    Compressed,
    #[error("the archive is truncated or unreadable")]
    Read(#[from] io::Error),
    #[error("failed to write the archive")]
    Write(#[source] io::Error),
    #[error("the archive lists no image: create it with `docker save`, not `docker export`")]
    NoImages,
    #[error("the archive has too many {what}, the limit is {limit}: save fewer images at a time")]
    TooMany { what: &'static str, limit: usize },
    #[error("a name in the archive is longer than the limit of {MAX_PATH_LEN} bytes")]
    PathTooLong,
    #[error("{name:?} in the archive {because}: create the archive with `docker save`")]
    InvalidEntry { name: String, because: &'static str },
    #[error("{0:?} is missing from the archive")]
    Missing(String),
    #[error("the archive is compressed; decompress it first: `gunzip -c FILE | quorate image load -`")]
    Gzip,
    #[error("the archive has no `manifest.json`: create it with `docker save`, not `docker export`")]
    NoManifest,
    #[error("failed to parse `{0}` in the archive")]
    InvalidMetadata(String, #[source] serde_json::Error),
    #[error("`{name}` in the archive is {size} bytes, the limit is {MAX_DOCUMENT_SIZE}")]
    TooLarge { name: String, size: u64 },
    #[error("the archive contains {0} images, the limit is {MAX_IMAGES}")]
    TooManyImages(usize),
    #[error("the archive has more than {MAX_ENTRIES} entries")]
    TooManyEntries,
    #[error(
        "the archive's names and manifests need more than {MAX_METADATA_MIB} MiB of memory: load fewer images at once"
    )]
    TooMuchMetadata,
    #[error("image config `{0}` is missing from the archive")]
    NoConfiguration(String),
    #[error(
        "{0} is not a valid image config: its JSON is damaged, or has a repeated or mistyped field; rebuild the image"
    )]
    InvalidConfiguration(String),
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[cfg(target_os = "linux")]
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// A copy fails mostly because its input is truncated.
impl From<WriteError> for ArchiveError {
    fn from(error: WriteError) -> Self {
        Self::Read(error.into())
    }
}

#[cfg(target_os = "linux")]
impl ArchiveError {
    /// Returns whether an import may succeed after space has been freed.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_disk_full())
    }
}
