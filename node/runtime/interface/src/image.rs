//! Images as a runtime describes, pulls and exports them.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use quorate_proto::rpc::{image::ImageName, image_config::ImageConfig};

use super::RuntimeError;

/// Repository of the ownership tags that mark images as fetched by a cluster. These tags are not
/// meaningful to users.
pub const OWNERSHIP_TAG_REPOSITORY: &str = "quorate/image";

/// Progress of an image pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PullProgress {
    /// Bytes transferred.
    pub bytes: u64,
    /// Number of known layers, or 0 if layers are not reported.
    pub layers: usize,
    /// Number of layers that are present locally.
    pub complete: usize,
    /// The free disk space that the image needs at least, or 0 if that is unknown.
    pub required_space: u64,
}

/// An archive as a byte stream.
pub type Archive = BoxStream<'static, Result<Bytes, RuntimeError>>;

/// What the receiver of an image needs. The default is the whole image, in a form that every runtime reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LayerSelection {
    /// The number of layers, lowest first, that the receiver has. The archive may omit them.
    pub present: usize,
    /// Whether the receiver reads layers that are compressed with zstd.
    pub accepts_zstd: bool,
}

/// Returns the number of layers that two images share. A layer is shared only if all layers below it are.
pub fn count_shared(one: &[String], other: &[String]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Returns the repository digest that `reference` stands for, among the names of its image.
///
/// An image can have the digests of an index and of one architecture's manifest, and no runtime records
/// which of them a tag had. Other architectures cannot follow the second, so a tag then has none.
pub fn select_source(reference: &str, names: &[String]) -> Option<String> {
    let requested: ImageName = reference.parse().ok()?;
    let is_source = |name: &&String| {
        let Ok(name) = name.parse::<ImageName>() else { return false };
        let Some(digest) = name.digest() else { return false };
        let is_same_repository = name.registry() == requested.registry() && name.repository() == requested.repository();
        is_same_repository && requested.digest().is_none_or(|requested| requested == digest)
    };
    let mut sources = names.iter().filter(is_source);
    let first = sources.next()?;
    sources.next().is_none().then(|| first.clone())
}

/// Details of a local image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    /// The image ID, which is a content digest.
    pub id: String,
    /// Size in bytes, including layers shared with other images.
    pub size: u64,
    /// The repository digest, such as `registry.example.com/web@sha256:…`. `None` if the image was
    /// not pulled from a registry.
    pub source: Option<String>,
    /// The architecture, in the notation of [`super::RuntimeInfo`]. Empty if unknown.
    pub architecture: String,
    /// The instructions that only Compose projects use. Boxed, because many futures hold an image.
    pub config: Box<ImageConfig>,
}

/// A local image with its ownership and usage.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LocalImage {
    /// The image ID.
    pub id: String,
    /// The image's names, by tag and by digest.
    pub names: Vec<String>,
    /// Size in bytes, including layers shared with other images.
    pub size: u64,
    /// Whether this cluster fetched the image and no other client has tagged it since.
    pub owned: bool,
    /// Whether any container on the engine uses the image.
    pub in_use: bool,
}

impl LocalImage {
    /// Returns the image ID and the alternative IDs recorded in its ownership tags.
    pub fn ids(&self) -> impl Iterator<Item = String> {
        let tags = self.names.iter().filter_map(|name| name.strip_prefix(OWNERSHIP_TAG_REPOSITORY)?.strip_prefix(':'));
        let digests = tags.filter_map(|tag| tag.rsplit('-').next()).filter(|digest| digest.len() == 64);
        let alternatives = digests.map(|digest| format!("sha256:{digest}")).filter(|id| *id != self.id);
        std::iter::once(self.id.clone()).chain(alternatives)
    }
}

/// Credentials for a registry.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The registry, such as `registry.example.com`.
    pub registry: String,
    /// The user name.
    pub username: String,
    /// The password.
    pub password: String,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "credentials of {} for {}", self.username, self.registry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_is_shared_only_above_shared_layers() {
        let layers = |digests: &str| digests.chars().map(String::from).collect::<Vec<_>>();
        for (other, expected) in [("abc", 3), ("abcd", 3), ("ab", 2), ("axc", 1), ("xbc", 0), ("", 0)] {
            assert_eq!(count_shared(&layers("abc"), &layers(other)), expected, "{other}");
        }
    }

    #[test]
    fn tag_has_a_source_only_if_it_is_unambiguous() {
        let [index, manifest] = ["a", "b"].map(|digit| format!("web@sha256:{}", digit.repeat(64)));
        let names = ["web:1".to_owned(), manifest.replace("web", "other"), index.clone(), manifest.clone()];
        assert_eq!(select_source("web:1", &names[..3]), Some(index));
        assert_eq!(select_source("web:1", &names), None);
        assert_eq!(select_source(&manifest, &names), Some(manifest));
    }
}
