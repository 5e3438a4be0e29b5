//! Image references, image pinning and the image RPCs.
//!
//! Names are parsed as by the Docker Engine (`distribution/reference`): `web` means
//! `docker.io/library/web:latest`. An image ID is a content digest (`sha256:…`), so a node can
//! verify an image regardless of its source.
//!
//! A name is pinned to an ID in two ways. A user can load the image for the whole cluster
//! (`quorate image load`), or the first pod of a template records the image it resolved and the other pods
//! use the same one ([`TemplateImage`]).
//!
//! Invariant: equivalent references parse to the same [`ImageName`]. Nodes transfer images by ID,
//! never by name.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{codec::bounded_vec, ids::RequestId, kv::txn::Document};

/// The default registry.
const DEFAULT_REGISTRY: &str = "docker.io";
/// Maximum length of a name in bytes, excluding tag and digest.
const MAX_NAME: usize = 255;
/// Maximum length of a tag in bytes.
const MAX_TAG: usize = 128;
/// Maximum archive bytes in one upload request.
pub const UPLOAD_CHUNK_SIZE: usize = 1 << 20;

/// The name of an image: registry, repository, and a tag or a digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageName {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<String>,
}

/// The reason an image reference is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ImageNameError {
    /// The reference is empty.
    #[error("the image name is empty")]
    Empty,
    /// The repository contains uppercase letters, which are allowed only in tags.
    #[error("repository name `{0}` must be lowercase")]
    Uppercase(String),
    /// A component is invalid.
    #[error("invalid {part} `{text}`")]
    InvalidComponent {
        /// The name of the component.
        part: &'static str,
        /// The invalid text.
        text: String,
    },
    /// Too long.
    #[error("image name is {0} bytes, exceeding the limit of {MAX_NAME}")]
    Length(usize),
}

impl ImageName {
    /// Returns the registry, such as `docker.io` or `registry.example.com:5000`.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the repository, such as `library/web`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns whether the name follows the tag `latest`, which is also the default tag.
    #[must_use]
    pub fn is_latest(&self) -> bool {
        self.digest.is_none() && self.tag.as_deref() == Some("latest")
    }

    /// Returns the name of the same repository with a digest or an image ID in place of the tag.
    ///
    /// # Errors
    /// Fails if the digest is invalid.
    pub fn with_digest(&self, digest: &str) -> Result<Self, ImageNameError> {
        Ok(Self { tag: None, digest: Some(checked("digest", digest, is_digest)?), ..self.clone() })
    }

    /// Returns the manifest digest, if the reference has one. Such a reference is immutable.
    #[must_use]
    pub fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }
}

impl FromStr for ImageName {
    type Err = ImageNameError;

    fn from_str(text: &str) -> Result<Self, ImageNameError> {
        if text.is_empty() {
            return Err(ImageNameError::Empty);
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(checked("digest", digest, is_digest)?)),
            None => (text, None),
        };
        let (rest, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(checked("tag", tag, is_tag)?)),
            _ => (rest, None),
        };
        let (registry, path) = match rest.split_once('/') {
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" || has_uppercase(host) => {
                (checked("registry", host, is_host)?, path.to_owned())
            }
            _ => (DEFAULT_REGISTRY.to_owned(), rest.to_owned()),
        };
        let registry = if registry == "index.docker.io" { DEFAULT_REGISTRY.to_owned() } else { registry };
        let repository =
            if registry == DEFAULT_REGISTRY && !path.contains('/') { format!("library/{path}") } else { path };
        if registry.len() + 1 + repository.len() > MAX_NAME {
            return Err(ImageNameError::Length(registry.len() + 1 + repository.len()));
        }
        if has_uppercase(&repository) {
            return Err(ImageNameError::Uppercase(rest.to_owned()));
        }
        if !repository.split('/').all(is_component) {
            return Err(ImageNameError::InvalidComponent { part: "repository", text: rest.to_owned() });
        }
        let tag = tag.or_else(|| digest.is_none().then(|| "latest".to_owned()));
        Ok(Self { registry, repository, tag, digest })
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.registry, self.repository)?;
        match (&self.digest, &self.tag) {
            // The digest identifies the image. An accompanying tag is only informational.
            (Some(digest), _) => write!(formatter, "@{digest}"),
            (None, Some(tag)) => write!(formatter, ":{tag}"),
            (None, None) => Ok(()),
        }
    }
}

/// The pinned image of one container, used by all pods of a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateImage {
    /// The name in the template. The pin no longer applies if the name is edited.
    pub name: String,
    /// The image ID.
    pub id: String,
    /// The digest reference for pulling the image from its registry. `None` if it did not come from
    /// a registry.
    pub source: Option<String>,
}

impl fmt::Display for TemplateImage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.name, self.id)?;
        self.source.as_ref().map_or(Ok(()), |source| write!(formatter, " {source}"))
    }
}

fn checked(part: &'static str, text: &str, good: fn(&str) -> bool) -> Result<String, ImageNameError> {
    if good(text) { Ok(text.to_owned()) } else { Err(ImageNameError::InvalidComponent { part, text: text.to_owned() }) }
}

fn has_uppercase(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_uppercase())
}

fn is_tag(text: &str) -> bool {
    let word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    text.len() <= MAX_TAG
        && text.bytes().next().is_some_and(word)
        && text.bytes().all(|byte| word(byte) || matches!(byte, b'.' | b'-'))
}

fn is_digest(text: &str) -> bool {
    let hex = |text: &str| text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.strip_prefix("sha256:").is_some_and(|text| text.len() == 64 && hex(text))
        || text.strip_prefix("sha512:").is_some_and(|text| text.len() == 128 && hex(text))
}

fn is_host(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (text, None),
    };
    let part = |part: &str| {
        !part.is_empty()
            && !part.starts_with('-')
            && !part.ends_with('-')
            && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let good =
        address.map_or_else(|| host.split('.').all(part), |address| address.parse::<std::net::Ipv6Addr>().is_ok());
    good && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

/// Letters and digits, with a `.`, one or two `_`, or any number of `-` between them.
fn is_component(text: &str) -> bool {
    let plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9');
    let bytes = text.as_bytes();
    bytes.first().is_some_and(plain)
        && bytes.last().is_some_and(plain)
        && bytes
            .split(plain)
            .filter(|between| !between.is_empty())
            .all(|between| matches!(between, b"." | b"_" | b"__") || between.iter().all(|byte| *byte == b'-'))
}

/// An image request. A client may send it to any node, which forwards it at most once to the target
/// node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRequest {
    /// Uploads the next chunk of a `docker save` archive. Chunks of one upload are sent
    /// sequentially. Response: `Received`.
    Upload {
        /// The upload ID.
        upload: RequestId,
        /// The chunk's offset in the archive.
        offset: u64,
        /// At most [`UPLOAD_CHUNK_SIZE`] bytes. Empty at the end of the archive.
        part: Bytes,
    },
    /// Imports an uploaded archive on the node that received it and registers its image names in
    /// the cluster. Responses: `Working`, then `Loaded`.
    Load {
        /// The idempotency key.
        request: RequestId,
        /// The upload ID.
        upload: RequestId,
        /// The archive size in bytes.
        size: u64,
    },
    /// Makes a node fetch a loaded image from a peer. Responses: `Working` immediately and
    /// periodically, then `Done`.
    Fetch {
        /// The node's name.
        node: String,
        /// The image's id.
        id: String,
    },
    /// Lists the loaded images and the reachable nodes that have them. Response: `Images`.
    List,
    /// Unregisters a loaded image. Nodes may remove it once no pod template references it.
    /// Response: `Done`.
    Remove {
        /// The idempotency key.
        request: RequestId,
        /// The image name.
        name: String,
    },
    /// Finds the image that a name refers to for the pods of a namespace. Fails with `NotFound` if
    /// the image cannot be obtained. Responses: `Working` periodically, then `Resolved`.
    Resolve(ImageQuery),
    /// Works on the images of one namespace, which take the place of the cluster's for its pods.
    InNamespace {
        /// The namespace.
        namespace: String,
        /// The request.
        action: ImageAction,
    },
}

/// A request about the images of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageAction {
    /// Like [`ImageRequest::Upload`].
    Upload {
        /// The upload ID.
        upload: RequestId,
        /// The chunk's offset in the archive.
        offset: u64,
        /// The chunk.
        part: Bytes,
    },
    /// Like [`ImageRequest::Load`].
    Load {
        /// The idempotency key.
        request: RequestId,
        /// The upload ID.
        upload: RequestId,
        /// The archive size in bytes.
        size: u64,
    },
    /// Lists the namespace's own images, and the nodes that have them. Response: `Images`.
    List,
    /// Returns the loaded images that these names refer to in the namespace, without their nodes. Response: `Images`.
    Find(#[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")] Vec<String>),
    /// Like [`ImageRequest::Remove`].
    Remove {
        /// The idempotency key.
        request: RequestId,
        /// The image name.
        name: String,
    },
    /// Gives the images that are loaded under a name a second one, `REPOSITORY@ID`, which no later load changes.
    /// Response: `Loaded`, with that name.
    Retain {
        /// The idempotency key.
        request: RequestId,
        /// The image name.
        name: String,
    },
    /// Like [`ImageRequest::Resolve`] on one node, which then has the image.
    ResolveOn {
        /// The node's name.
        node: String,
        /// The image name.
        name: String,
        /// Whether to pull the image from its registry.
        pull: bool,
    },
    /// Counts the lowest layers with these diff IDs that an upload to this node may leave out. Response: `Received`,
    /// with that number.
    CountLayers(#[serde(deserialize_with = "bounded_vec::at_most::<256, _, _>")] Vec<String>),
}

/// The arguments of [`ImageRequest::Resolve`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageQuery {
    /// The namespace whose default service account supplies the pull secrets.
    pub namespace: String,
    /// The image name.
    pub name: String,
    /// Whether to pull the image from its registry. Otherwise it must be loaded or on a node.
    pub pull: bool,
}

/// A response to an [`ImageRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageResponse {
    /// The number of bytes received, which is the offset of the next chunk.
    Received(u64),
    /// Progress, as the number of bytes transferred.
    Working(u64),
    /// The images in the archive.
    Loaded(#[serde(deserialize_with = "bounded_vec::at_most::<50_000, _, _>")] Vec<LoadedImage>),
    /// All loaded images.
    Images(#[serde(deserialize_with = "bounded_vec::at_most::<50_000, _, _>")] Vec<LoadedImage>),
    /// Done.
    Done,
    /// An [`ImageDescription`](super::image_config::ImageDescription) as JSON.
    Resolved(Document),
}

/// An image that a user loaded into the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoadedImage {
    /// The normalised name, such as `docker.io/library/web:1`. Empty for an unnamed image.
    pub name: String,
    /// The image ID.
    pub id: String,
    /// The nodes that have it, by name.
    #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
    pub nodes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normalized(text: &str) -> String {
        text.parse::<ImageName>().map_or_else(|error| format!("error: {error}"), |name| name.to_string())
    }

    #[test]
    fn names_parse_like_docker_engine() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        for (text, expected) in [
            ("web", "docker.io/library/web:latest"),
            ("web:1", "docker.io/library/web:1"),
            ("team/web", "docker.io/team/web:latest"),
            ("index.docker.io/team/web:1", "docker.io/team/web:1"),
            ("localhost/web", "localhost/web:latest"),
            ("r.example:5000/a/b__c/d-e:V1.2", "r.example:5000/a/b__c/d-e:V1.2"),
            ("[::1]:5000/web", "[::1]:5000/web:latest"),
        ] {
            assert_eq!(normalized(text), expected);
            assert_eq!(normalized(expected), expected, "normalisation must be idempotent");
        }
        assert_eq!(normalized(&format!("web:1@{digest}")), format!("docker.io/library/web@{digest}"));
    }

    #[test]
    fn invalid_name_reports_bad_component() {
        for (text, error) in [
            ("", "the image name is empty"),
            ("Web:1", "repository name `Web` must be lowercase"),
            ("web:", "invalid tag ``"),
            ("web:-1", "invalid tag `-1`"),
            ("web@sha256:00", "invalid digest `sha256:00`"),
            ("a b", "invalid repository `a b`"),
            ("web/", "invalid repository `web/`"),
            ("a..b/web", "invalid registry `a..b`"),
            ("web___1", "invalid repository `web___1`"),
        ] {
            assert_eq!(normalized(text), format!("error: {error}"));
        }
        assert_eq!(normalized(&"x".repeat(300)), "error: image name is 318 bytes, exceeding the limit of 255");
    }
}
