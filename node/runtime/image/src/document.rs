//! Limits and errors of the JSON documents that describe an image: configs, manifests and indexes.

use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::{go_json, platform::Platform};

/// Maximum size in bytes of a document. Documents are read into memory, unlike layers.
pub const MAX_DOCUMENT_SIZE: u64 = 4 << 20;
/// Maximum number of layers in an image.
/// Manual: limits/pulls
pub const MAX_LAYERS: usize = 128;
/// Maximum number of entries in an index.
pub const MAX_INDEX_ENTRIES: usize = 256;
/// Maximum number of nested indexes above a manifest.
pub const MAX_INDEX_DEPTH: usize = 4;
/// Maximum number of characters of untrusted text that an error repeats.
const MAX_QUOTED_LEN: usize = 200;

/// An invalid or unsupported document.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DocumentError {
    #[error("the {kind} is {size} bytes, the limit is {MAX_DOCUMENT_SIZE}")]
    TooLarge { kind: &'static str, size: u64 },
    #[error("failed to parse the {kind}")]
    Syntax { kind: &'static str, source: serde_json::Error },
    #[error("the manifest has schema version {0}, but only 2 is supported: push the image again with a current tool")]
    SchemaVersion(u64),
    #[error("the manifest must have either `manifests` or both `config` and `layers`, as its media type says")]
    Ambiguous,
    #[error("media type {0:?} is not supported: check that the name refers to a container image")]
    MediaType(String),
    #[error("the image has {0} layers, the limit is {MAX_LAYERS}: rebuild it with fewer layers")]
    TooManyLayers(usize),
    #[error("the index has {0} entries, the limit is {MAX_INDEX_ENTRIES}")]
    TooManyEntries(usize),
    #[error("the indexes are nested too deeply, the limit is {MAX_INDEX_DEPTH}")]
    TooDeep,
    #[error("the manifest lists {manifest} layers, but the image config lists {config}: rebuild the image")]
    LayerCount { manifest: usize, config: usize },
    #[error("the image is for the operating system {0:?}: use an image for Linux")]
    OperatingSystem(String),
    #[error("the image is not available for {wanted}, only for {offered:?}: build it for this platform")]
    NoPlatform { wanted: Platform, offered: String },
}

/// Checks a document's size, which can be done before it is read.
pub(crate) fn check_size(kind: &'static str, size: u64) -> Result<(), DocumentError> {
    if size > MAX_DOCUMENT_SIZE {
        return Err(DocumentError::TooLarge { kind, size });
    }
    Ok(())
}

pub(crate) fn parse<T: DeserializeOwned>(kind: &'static str, bytes: &[u8]) -> Result<T, DocumentError> {
    check_size(kind, bytes.len() as u64)?;
    serde_json::from_slice(bytes).map_err(|source| DocumentError::Syntax { kind, source })
}

/// Parses a manifest, an index or a config as Go does.
pub(crate) fn parse_as_go<T: DeserializeOwned>(kind: &'static str, bytes: &[u8]) -> Result<T, DocumentError> {
    check_size(kind, bytes.len() as u64)?;
    go_json::parse(bytes).and_then(serde_json::from_value).map_err(|source| DocumentError::Syntax { kind, source })
}

/// Shortens untrusted text for an error message.
pub(crate) fn excerpt(text: &str) -> String {
    text.chars().take(MAX_QUOTED_LEN).collect()
}
