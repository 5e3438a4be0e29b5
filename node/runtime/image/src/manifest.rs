//! Image manifests and multi-architecture indexes, with OCI or Docker media types.
//!
//! A descriptor's `urls` are not parsed, so a foreign layer can come only from the source of its
//! manifest.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::Deserialize;

use crate::{
    digest::Digest,
    document::{self, DocumentError, MAX_INDEX_ENTRIES, MAX_LAYERS},
    platform::Platform,
};

pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
pub(crate) const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
const DOCKER_INDEX: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// Some old registries give configs this type.
const UNTYPED: &str = "application/octet-stream";

/// The media types that [`Document::parse`] supports, for the `Accept` header of a pull.
pub const MEDIA_TYPES: [&str; 4] = [OCI_INDEX, DOCKER_INDEX, OCI_MANIFEST, DOCKER_MANIFEST];

/// The media types of layers, without the suffix for their compression.
const LAYER_TYPES: [&str; 4] = [
    OCI_LAYER,
    "application/vnd.oci.image.layer.nondistributable.v1.tar",
    "application/vnd.docker.image.rootfs.diff.tar",
    "application/vnd.docker.image.rootfs.foreign.diff.tar",
];
const COMPRESSION_SUFFIXES: [&str; 5] = ["", "+gzip", "+zstd", ".gzip", ".zstd"];

/// The annotation that marks an entry of an index as a statement about another entry.
const REFERENCE_TYPE: &str = "vnd.docker.reference.type";

/// A reference to a blob.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    /// The blob's media type.
    #[serde(default)]
    pub media_type: String,
    /// The digest of the blob as it is transferred.
    pub digest: Digest,
    /// The blob's size in bytes.
    pub size: u64,
    pub(crate) platform: Option<Platform>,
    artifact_type: Option<String>,
    annotations: Option<BTreeMap<String, String>>,
}

impl Descriptor {
    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        self.annotations.as_ref()?.get(key).map(String::as_str)
    }

    /// Returns whether an entry of an index leads to an image, and not to an attestation or another
    /// artifact.
    pub(crate) fn is_image(&self) -> bool {
        let is_artifact =
            self.artifact_type.as_deref().is_some_and(|kind| ![OCI_CONFIG, DOCKER_CONFIG].contains(&kind));
        let is_attestation = self.annotation(REFERENCE_TYPE).is_some();
        let is_unknown = self.platform.as_ref().is_some_and(|platform| platform.os == "unknown");
        MEDIA_TYPES.contains(&self.media_type.as_str()) && !is_artifact && !is_attestation && !is_unknown
    }
}

/// The manifest of one image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manifest {
    /// The image config.
    pub config: Descriptor,
    /// The layers, lowest first.
    pub layers: Vec<Descriptor>,
}

/// A list of manifests, usually one per platform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    pub(crate) entries: Vec<Descriptor>,
}

impl Index {
    /// Returns the entry that fits a machine best. It is a manifest or another index.
    ///
    /// # Errors
    /// Fails if the machine can run none of the entries.
    pub fn select(&self, machine: &Platform) -> Result<&Descriptor, DocumentError> {
        let images = || self.entries.iter().filter(|entry| entry.is_image());
        let fitting = images().filter_map(|entry| Some((machine.fit(entry.platform.as_ref()?)?, entry)));
        // Of equal entries, `min_by_key` returns the first.
        let best = fitting.min_by_key(|(revision, _)| Reverse(*revision)).map(|(_, entry)| entry);
        let unrestricted = images().find(|entry| entry.platform.is_none());
        best.or(unrestricted).ok_or_else(|| {
            let offered: Vec<String> = images().flat_map(|entry| &entry.platform).map(Platform::to_string).collect();
            DocumentError::NoPlatform { wanted: machine.clone(), offered: document::excerpt(&offered.join(", ")) }
        })
    }
}

/// What a registry returns for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// The digest of `raw`.
    pub digest: Digest,
    /// One of [`MEDIA_TYPES`].
    pub media_type: String,
    /// The parsed content.
    pub content: Content,
    /// The document as it was received.
    pub raw: Vec<u8>,
}

/// The content of a [`Document`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// One image.
    Manifest(Box<Manifest>),
    /// Several images.
    Index(Index),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RawDocument {
    schema_version: u64,
    media_type: Option<String>,
    manifests: Option<Vec<Descriptor>>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
}

impl Document {
    /// Parses a manifest or an index. The content decides which it is, because the digest does not
    /// cover a `Content-Type` header.
    ///
    /// # Errors
    /// Fails if the document is malformed, exceeds a limit, or does not describe a container image.
    pub fn parse(raw: Vec<u8>) -> Result<Self, DocumentError> {
        let parsed: RawDocument = document::parse_as_go("manifest", &raw)?;
        if parsed.schema_version != 2 {
            return Err(DocumentError::SchemaVersion(parsed.schema_version));
        }
        let content = match (parsed.manifests, parsed.config, parsed.layers) {
            (Some(entries), None, None) => Content::Index(check_index(entries)?),
            (None, Some(config), layers) => {
                Content::Manifest(Box::new(check_manifest(config, layers.unwrap_or_default())?))
            }
            _ => return Err(DocumentError::Ambiguous),
        };
        let (oci_type, docker_type) = match content {
            Content::Index(_) => (OCI_INDEX, DOCKER_INDEX),
            Content::Manifest(_) => (OCI_MANIFEST, DOCKER_MANIFEST),
        };
        let media_type = parsed.media_type.unwrap_or_else(|| oci_type.to_owned());
        if media_type != oci_type && media_type != docker_type {
            return Err(DocumentError::Ambiguous);
        }
        Ok(Self { digest: Digest::of(&raw), media_type, content, raw })
    }

    /// Returns the next digest on the way to the image that a machine would run: the config of a
    /// manifest, or the selected entry of an index.
    pub(crate) fn target(&self, machine: &Platform) -> Option<Digest> {
        match &self.content {
            Content::Manifest(manifest) => Some(manifest.config.digest),
            Content::Index(index) => index.select(machine).ok().map(|entry| entry.digest),
        }
    }
}

fn check_index(entries: Vec<Descriptor>) -> Result<Index, DocumentError> {
    if entries.len() > MAX_INDEX_ENTRIES {
        return Err(DocumentError::TooManyEntries(entries.len()));
    }
    Ok(Index { entries })
}

fn check_manifest(config: Descriptor, layers: Vec<Descriptor>) -> Result<Manifest, DocumentError> {
    if ![OCI_CONFIG, DOCKER_CONFIG, UNTYPED].contains(&config.media_type.as_str()) {
        return Err(DocumentError::MediaType(document::excerpt(&config.media_type)));
    }
    document::check_size("image config", config.size)?;
    if layers.len() > MAX_LAYERS {
        return Err(DocumentError::TooManyLayers(layers.len()));
    }
    if let Some(layer) = layers.iter().find(|layer| !is_layer_type(&layer.media_type)) {
        return Err(DocumentError::MediaType(document::excerpt(&layer.media_type)));
    }
    Ok(Manifest { config, layers })
}

fn is_layer_type(media_type: &str) -> bool {
    let mut suffixes = LAYER_TYPES.iter().filter_map(|base| media_type.strip_prefix(base));
    suffixes.any(|suffix| COMPRESSION_SUFFIXES.contains(&suffix))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::{document::MAX_DOCUMENT_SIZE, test_images::descriptor};

    fn parse(document: &Value) -> Result<Document, DocumentError> {
        Document::parse(document.to_string().into_bytes())
    }

    fn platform(text: &str) -> Platform {
        let mut parts = text.split('/').map(str::to_owned);
        Platform { os: parts.next().unwrap(), architecture: parts.next().unwrap(), variant: parts.next() }
    }

    #[test]
    fn selects_latest_revision_that_the_machine_runs() {
        let offered = [
            "windows/amd64",
            "linux/amd64/v3",
            "linux/amd64",
            "linux/arm/v5",
            "linux/arm/v7",
            "linux/arm64/v8",
            "unknown/unknown",
        ];
        let mut attestation = descriptor(OCI_MANIFEST, b"attestation");
        attestation["annotations"] = json!({(REFERENCE_TYPE): "attestation-manifest"});
        let mut entries = vec![attestation];
        for name in offered {
            let Platform { os, architecture, variant } = platform(name);
            let mut entry = descriptor(DOCKER_MANIFEST, name.as_bytes());
            entry["platform"] = json!({"os": os, "architecture": architecture, "variant": variant});
            entries.push(entry);
        }
        let document = parse(&json!({"schemaVersion": 2, "mediaType": DOCKER_INDEX, "manifests": entries})).unwrap();
        for (machine, expected) in [
            ("linux/amd64", Some("linux/amd64")),
            ("linux/amd64/v4", Some("linux/amd64/v3")),
            ("linux/arm", Some("linux/arm/v7")),
            ("linux/arm/v6", Some("linux/arm/v5")),
            ("linux/arm64", Some("linux/arm64/v8")),
            ("linux/aarch64", Some("linux/arm64/v8")),
            ("linux/riscv64", None),
        ] {
            let expected = expected.map(|name| Digest::of(name.as_bytes()));
            assert_eq!(document.target(&platform(machine)), expected, "{machine}");
        }
    }

    #[test]
    fn errors_name_the_limit_or_the_cause() {
        let config = descriptor(OCI_CONFIG, b"{}");
        let layer = descriptor(OCI_LAYER, b"");
        let encrypted = descriptor(&format!("{OCI_LAYER}+gzip+encrypted"), b"");
        let mut large_config = config.clone();
        large_config["size"] = json!(MAX_DOCUMENT_SIZE + 1);
        for (document, expected) in [
            (json!({"schemaVersion": 1}), "schema version 1"),
            (json!({"schemaVersion": 2, "config": config, "manifests": []}), "either"),
            (json!({"schemaVersion": 2, "config": config, "mediaType": OCI_INDEX}), "either"),
            (json!({"schemaVersion": 2, "config": layer}), "not supported"),
            (json!({"schemaVersion": 2, "config": config, "layers": [encrypted]}), "not supported"),
            (json!({"schemaVersion": 2, "config": large_config}), "the limit is 4194304"),
            (json!({"schemaVersion": 2, "config": config, "layers": vec![&layer; 129]}), "the limit is 128"),
            (json!({"schemaVersion": 2, "manifests": vec![&layer; 257]}), "the limit is 256"),
        ] {
            let message = parse(&document).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
        let error = Document::parse(vec![b' '; (4 << 20) + 1]).unwrap_err();
        assert!(matches!(error, DocumentError::TooLarge { .. }), "{error}");
    }
}
