//! Images: how they are named, and what is asked of nodes about them.
//!
//! A name is read as the Docker Engine reads it (`distribution/reference`): `web` is `docker.io/library/web:latest`. An id is the digest
//! of what the image is made of, `sha256:…`: whoever has the id can check what it is given, whoever gave it.
//!
//! What a name means is agreed in two ways: a user loads an image for the whole cluster ([`loaded`]), or the first pod of a template says
//! what it got, and the others take the same ([`TemplateImage`]).
//!
//! Invariant: two texts that mean the same image have the same [`ImageName`]; nodes give each other images by id, never by name.

use std::{fmt, str::FromStr};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{codec::bounded_vec, ids::RequestId};

/// The registry of names that name none.
const HUB: &str = "docker.io";
/// The longest name without tag and digest, in bytes.
const MAX_NAME: usize = 255;
/// The longest tag, in bytes.
const MAX_TAG: usize = 128;
/// The most bytes of an archive in one request.
pub const PIECE: usize = 1 << 20;

/// The name of an image: registry, repository, and a tag or a digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ImageName {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<String>,
}

/// Why a text names no image.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ImageNameError {
    /// Nothing is there.
    #[error("it is empty")]
    Empty,
    /// Capitals are allowed in tags only.
    #[error("the repository `{0}` must be in lower case")]
    Capitals(String),
    /// A part is not what it can be.
    #[error("`{text}` is no {part}")]
    Part {
        /// Which part.
        part: &'static str,
        /// What is there.
        text: String,
    },
    /// Too long.
    #[error("the name has {0} bytes, the limit is {MAX_NAME}")]
    Length(usize),
}

impl ImageName {
    /// Where it comes from: `docker.io`, `registry.example.com:5000`.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// What it is called there: `library/web`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The digest of its manifest, if it is named by that: such a name means the same image for ever.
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
            Some((host, path)) if host.contains(['.', ':']) || host == "localhost" || has_capitals(host) => {
                (checked("registry", host, is_host)?, path.to_owned())
            }
            _ => (HUB.to_owned(), rest.to_owned()),
        };
        let registry = if registry == "index.docker.io" { HUB.to_owned() } else { registry };
        let repository = if registry == HUB && !path.contains('/') { format!("library/{path}") } else { path };
        if registry.len() + 1 + repository.len() > MAX_NAME {
            return Err(ImageNameError::Length(registry.len() + 1 + repository.len()));
        }
        if has_capitals(&repository) {
            return Err(ImageNameError::Capitals(rest.to_owned()));
        }
        if !repository.split('/').all(is_component) {
            return Err(ImageNameError::Part { part: "repository", text: rest.to_owned() });
        }
        let tag = tag.or_else(|| digest.is_none().then(|| "latest".to_owned()));
        Ok(Self { registry, repository, tag, digest })
    }
}

impl fmt::Display for ImageName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.registry, self.repository)?;
        match (&self.digest, &self.tag) {
            // The digest says all; the tag beside it is for people.
            (Some(digest), _) => write!(formatter, "@{digest}"),
            (None, Some(tag)) => write!(formatter, ":{tag}"),
            (None, None) => Ok(()),
        }
    }
}

/// The image that all pods of a template take for a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateImage {
    /// As the template names it: where that was changed by hand, what was agreed on before means nothing.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its name by digest, under which its registry has it; `None` if it came from none.
    pub source: Option<String>,
}

impl fmt::Display for TemplateImage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.name, self.id)?;
        self.source.as_ref().map_or(Ok(()), |source| write!(formatter, " {source}"))
    }
}

fn checked(part: &'static str, text: &str, good: fn(&str) -> bool) -> Result<String, ImageNameError> {
    if good(text) { Ok(text.to_owned()) } else { Err(ImageNameError::Part { part, text: text.to_owned() }) }
}

fn has_capitals(text: &str) -> bool {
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

/// Asked of any node by a user, and passed on once to the node it is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageRequest {
    /// The next part of an archive as `docker save` makes it; of one upload, one at a time. Answer: `Received`.
    Upload {
        /// Which upload.
        upload: RequestId,
        /// Where in the archive the part begins.
        offset: u64,
        /// At most [`PIECE`] bytes; none at the end of the archive.
        part: Bytes,
    },
    /// Has the node that got an archive take in what is in it, and the cluster know it by its names. Answer: `Working`, then `Loaded`.
    Load {
        /// Retries carry the same.
        request: RequestId,
        /// Which upload.
        upload: RequestId,
        /// How long the archive is.
        size: u64,
    },
    /// Has a node get a loaded image from another. Answer: `Working` at once and while it lasts, then `Done`.
    Fetch {
        /// The node's name.
        node: String,
        /// The image's id.
        id: String,
    },
    /// The images that were loaded, and which nodes that can be asked have them. Answer: `Images`.
    List,
    /// Lets a loaded image go: nodes may remove it when no pod template names it. Answer: `Done`.
    Remove {
        /// Retries carry the same.
        request: RequestId,
        /// Its name.
        name: String,
    },
}

/// One answer about images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageAnswer {
    /// The archive is here up to this byte: what is to come next.
    Received(u64),
    /// It goes on; so many bytes have arrived.
    Working(u64),
    /// What was in the archive.
    Loaded(#[serde(deserialize_with = "bounded_vec::at_most::<50_000, _, _>")] Vec<LoadedImage>),
    /// What there is.
    Images(#[serde(deserialize_with = "bounded_vec::at_most::<50_000, _, _>")] Vec<LoadedImage>),
    /// Done.
    Done,
}

/// An image that a user gave the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoadedImage {
    /// Its name, in full: `docker.io/library/web:1`; empty if it has none.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The nodes that have it, by name.
    #[serde(deserialize_with = "bounded_vec::at_most::<10_000, _, _>")]
    pub nodes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full(text: &str) -> String {
        text.parse::<ImageName>().map_or_else(|error| format!("error: {error}"), |name| name.to_string())
    }

    #[test]
    fn a_name_is_read_as_the_docker_engine_reads_it() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        for (text, meant) in [
            ("web", "docker.io/library/web:latest"),
            ("web:1", "docker.io/library/web:1"),
            ("team/web", "docker.io/team/web:latest"),
            ("index.docker.io/team/web:1", "docker.io/team/web:1"),
            ("localhost/web", "localhost/web:latest"),
            ("r.example:5000/a/b__c/d-e:V1.2", "r.example:5000/a/b__c/d-e:V1.2"),
            ("[::1]:5000/web", "[::1]:5000/web:latest"),
        ] {
            assert_eq!(full(text), meant);
            assert_eq!(full(meant), meant, "what is meant is read as itself");
        }
        assert_eq!(full(&format!("web:1@{digest}")), format!("docker.io/library/web@{digest}"));
    }

    #[test]
    fn what_names_no_image_is_told_with_the_part_that_is_wrong() {
        for (text, error) in [
            ("", "it is empty"),
            ("Web:1", "the repository `Web` must be in lower case"),
            ("web:", "`` is no tag"),
            ("web:-1", "`-1` is no tag"),
            ("web@sha256:00", "`sha256:00` is no digest"),
            ("a b", "`a b` is no repository"),
            ("web/", "`web/` is no repository"),
            ("a..b/web", "`a..b` is no registry"),
            ("web___1", "`web___1` is no repository"),
        ] {
            assert_eq!(full(text), format!("error: {error}"));
        }
        assert_eq!(full(&"x".repeat(300)), "error: the name has 318 bytes, the limit is 255");
    }
}
