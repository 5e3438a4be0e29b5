//! Removal of damaged images.
//!
//! The engine stores a layer once, and reuses it for as long as any image or container references
//! it. Fetching an image again therefore repairs it only after all of those are gone.
//!
//! Invariant: only an image that failed its own verification is removed. Running containers, other
//! clients' containers and images that a user built or named locally are never removed.

use std::cmp::Reverse;

use bollard::{
    models::{ContainerSummary, ContainerSummaryStateEnum},
    query_parameters::RemoveImageOptionsBuilder,
};
use quorate_runtime::{LocalImage, OWNERSHIP_TAG_REPOSITORY, RuntimeError, count_shared};

use super::{layers::count_stored, verify::LayerOrigin};
use crate::docker::{Docker, OPERATION_TIMEOUT, container::convert, diagnose, ignore_not_found, storage};

/// What keeps a damaged image from being removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("remove the damaged image {0} with `docker rmi`, because Quorate did not fetch it")]
    ForeignImage(String),
    #[error("remove the container {0} or delete its pod, because it uses a damaged image")]
    Container(String),
    #[error("the engine refused to remove a damaged image: {0}")]
    Refused(String),
}

/// Builds the error for an image that is still damaged or missing after an attempt to repair it.
pub(super) fn damage_error(image: &str, damage: &str, obstacles: &[Obstacle]) -> RuntimeError {
    let mut parts = vec![damage.to_owned()];
    parts.extend(obstacles.iter().map(ToString::to_string));
    if obstacles.is_empty() {
        parts.push("it has been removed, so try again, and check the disk if this recurs".to_owned());
    }
    RuntimeError::Host { what: format!("image {image} is damaged on this node's disk"), because: parts.join("; ") }
}

/// A local image that may share a damaged layer.
struct Relative {
    image: LocalImage,
    /// The number of shared layers, or `None` if it is unknown.
    shared_layers: Option<usize>,
}

/// The result of verifying the images that share layers with another.
pub(super) struct CheckedRelatives {
    pub(super) obstacles: Vec<Obstacle>,
    /// The number of that image's layers, lowest first, that an intact relative has.
    intact_layers: usize,
}

/// The result of preparing the engine for the images of an archive.
pub(super) struct ClearedLayers {
    /// What kept damaged layers from being removed.
    pub(super) obstacles: Vec<Obstacle>,
    /// Where the layers of the images will come from.
    pub(super) origin: LayerOrigin,
}

impl Docker {
    /// Ensures that the engine reuses no damaged layer for images with these layers, as far as it
    /// can.
    pub(super) async fn clear_damaged_layers(&self, images: &[Vec<String>]) -> Result<ClearedLayers, RuntimeError> {
        let mut cleared = ClearedLayers { obstacles: Vec::new(), origin: LayerOrigin::Trusted };
        for layers in images {
            if layers.is_empty() || storage::uses_containerd_store(&self.storage_info().await?) {
                cleared.origin = LayerOrigin::Unknown;
                continue;
            }
            if count_stored(&self.stored_layers().await?, layers) == Some(0) {
                continue;
            }
            let relatives = self.discard_damaged_relatives(Some(layers)).await?;
            self.release_unused_layers(layers).await?;
            let reused = count_stored(&self.stored_layers().await?, layers);
            if !relatives.obstacles.is_empty() || reused.is_none_or(|reused| reused > relatives.intact_layers) {
                cleared.origin = LayerOrigin::Unknown;
            }
            cleared.obstacles.extend(relatives.obstacles);
        }
        Ok(cleared)
    }

    /// Removes the damaged images that hold one of these layers. If the layers are unknown, it
    /// verifies every image that may be removed.
    pub(super) async fn discard_damaged_relatives(
        &self,
        layers: Option<&[String]>,
    ) -> Result<CheckedRelatives, RuntimeError> {
        let mut relatives = Vec::new();
        for image in self.list_local_images().await? {
            let shared_layers = match (layers, self.layers_of(&image.id).await?) {
                (Some(layers), Some(own)) => Some(count_shared(layers, &own)),
                _ => None,
            };
            let is_related = shared_layers != Some(0) && (layers.is_some() || is_replaceable(&image));
            if is_related {
                relatives.push(Relative { image, shared_layers });
            }
        }
        relatives.sort_by_key(|relative| Reverse(relative.shared_layers.unwrap_or(usize::MAX)));
        let mut checked = CheckedRelatives { obstacles: Vec::new(), intact_layers: 0 };
        for Relative { image, shared_layers } in relatives {
            match self.find_damage(&image.id).await? {
                Some(damage) => checked.obstacles.extend(self.discard_image(&image, &damage).await?),
                // The remaining relatives share only layers that this image has too.
                None if shared_layers.is_some() => {
                    checked.intact_layers = shared_layers.unwrap_or_default();
                    break;
                }
                None => {}
            }
        }
        Ok(checked)
    }

    /// Returns the digests of an image's layers, or `None` if the engine cannot inspect it.
    pub(crate) async fn layers_of(&self, reference: &str) -> Result<Option<Vec<String>>, RuntimeError> {
        match self.inspect_image(reference).await {
            Ok(found) => Ok(Some(found.and_then(|image| image.root_fs?.layers).unwrap_or_default())),
            Err(error) if diagnose::is_image_damage(&error) => Ok(None),
            // The image is unusable for another reason, which must not block other images.
            Err(RuntimeError::Rejected(_)) => Ok(Some(Vec::new())),
            Err(error) => Err(error),
        }
    }

    /// Removes a damaged image and its stopped containers. Returns the obstacle if it cannot.
    pub(super) async fn discard_image(
        &self,
        image: &LocalImage,
        damage: &str,
    ) -> Result<Option<Obstacle>, RuntimeError> {
        if !is_replaceable(image) {
            return Ok(Some(Obstacle::ForeignImage(image.names.join(" "))));
        }
        let mut containers = self.list_all_containers(None).await?;
        let present = self.list_local_images().await?;
        let cluster = self.config.cluster.to_string();
        containers.retain(|container| {
            let id = container.image_id.as_deref().unwrap_or_default();
            // After `docker rmi --force`, a container still holds the layers of its former image.
            let has_lost_image = present.iter().all(|image| image.id != id);
            id == image.id || (has_lost_image && is_disposable(container, &cluster))
        });
        if let Some(container) = containers.iter().find(|container| !is_disposable(container, &cluster)) {
            let name = container.names.iter().flatten().next().or(container.id.as_ref());
            let name = name.map_or("", |name| name.trim_start_matches('/'));
            return Ok(Some(Obstacle::Container(name.to_owned())));
        }
        tracing::warn!(image = %image.id, %damage, "removing a damaged image");
        for container in containers {
            self.remove_container(&container.id.unwrap_or_default()).await?;
        }
        self.forget_durable(&image.id).await?;
        // Another image may hold the damaged layer, so the next copy must be verified too.
        self.verification.suspects.lock().add(&image.id);
        match self.remove_image_by_id(&image.id).await {
            Ok(()) => Ok(None),
            Err(RuntimeError::Rejected(why)) => Ok(Some(Obstacle::Refused(why))),
            Err(error) => Err(error),
        }
    }

    /// Removes an image with all its names, but not its parents. The engine refuses if a running
    /// container uses it.
    pub(crate) async fn remove_image_by_id(&self, id: &str) -> Result<(), RuntimeError> {
        let options = || Some(RemoveImageOptionsBuilder::new().force(true).noprune(true).build());
        let removed = self
            .call("removing an image", OPERATION_TIMEOUT, async |client| {
                client.remove_image(id, options(), None).await.map(drop)
            })
            .await;
        ignore_not_found(removed)
    }
}

/// Returns whether a damaged image may be removed: it is this cluster's, or a registry has served it
/// under each of its names. A transfer that was interrupted before the ownership tag leaves the latter.
fn is_replaceable(image: &LocalImage) -> bool {
    let digests = image.names.iter().filter_map(|name| name.split_once('@'));
    let pulled: Vec<&str> = digests.map(|(repository, _)| repository).collect();
    let is_pulled = |name: &String| {
        let repository = name.rsplit_once(':').map_or(name.as_str(), |(repository, _)| repository);
        name.contains('@') || repository == OWNERSHIP_TAG_REPOSITORY || pulled.contains(&repository)
    };
    image.owned || image.names.iter().all(is_pulled)
}

/// Returns whether the container belongs to this cluster and has no process.
fn is_disposable(container: &ContainerSummary, cluster: &str) -> bool {
    use ContainerSummaryStateEnum::{CREATED, DEAD, EXITED};
    let owner = container.labels.as_ref().and_then(|labels| labels.get(convert::CLUSTER));
    owner.is_some_and(|owner| owner == cluster) && matches!(container.state, Some(CREATED | EXITED | DEAD))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locally_named_image_is_not_replaceable() {
        for (names, owned, expected) in [
            ("quorate/image:0a", true, true),
            ("web:1 web@sha256:0a", false, true),
            ("mine:1 web:1 web@sha256:0a", false, false),
            ("", false, true),
            ("mine:1", false, false),
            ("mine:1 quorate/image:0a", false, false),
        ] {
            let names = names.split_whitespace().map(str::to_owned).collect();
            let image = LocalImage { names, owned, ..LocalImage::default() };
            assert_eq!(is_replaceable(&image), expected, "{image:?}");
        }
    }

    #[test]
    fn only_stopped_containers_of_this_cluster_are_disposable() {
        use ContainerSummaryStateEnum::{CREATED, EXITED, PAUSED, RUNNING};
        for (owner, state, expected) in [
            (Some("ours"), EXITED, true),
            (Some("ours"), CREATED, true),
            (Some("ours"), RUNNING, false),
            (Some("ours"), PAUSED, false),
            (Some("other"), EXITED, false),
            (None, EXITED, false),
        ] {
            let labels = owner.map(|owner| [(convert::CLUSTER.to_owned(), owner.to_owned())].into());
            let container = ContainerSummary { labels, state: Some(state), ..ContainerSummary::default() };
            assert_eq!(is_disposable(&container, "ours"), expected, "{container:?}");
        }
    }

    #[test]
    fn damage_error_says_what_to_do() {
        assert_eq!(
            damage_error("web:1", "checksum failed", &[]).to_string(),
            "image web:1 is damaged on this node's disk: checksum failed; it has been removed, so try again, and \
             check the disk if this recurs"
        );
        let obstacles = [
            Obstacle::ForeignImage("mine:1".to_owned()),
            Obstacle::Container("db".to_owned()),
            Obstacle::Refused("conflict".to_owned()),
        ];
        assert_eq!(
            damage_error("web:1", "checksum failed", &obstacles).to_string(),
            "image web:1 is damaged on this node's disk: checksum failed; remove the damaged image mine:1 with \
             `docker rmi`, because Quorate did not fetch it; remove the container db or delete its pod, because it \
             uses a damaged image; the engine refused to remove a damaged image: conflict"
        );
    }
}
