//! Detection, repair and removal of damaged images.
//!
//! Every lookup checks an image's records. Its files are verified only if it is a suspect. A container
//! that fails is usually at fault itself, so its image is checked in the background, and is unpacked
//! again only on evidence of damage.
//!
//! Invariant: an image is removed only if the store finds it damaged, and never from under a running
//! container. An image that cannot be verified counts as intact, because it may be the only copy.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use quorate_image::{
    archive::ArchiveError,
    store::{Image, Store, StoreError},
};
use quorate_proto::error::chain;
use quorate_runtime::{
    Container, RunState, RuntimeError,
    host::volume::disk_usage,
    suspects::{Suspects, Suspicion},
};
use tokio::time::Instant;

use crate::native::{containers::Containers, error::Context as _};

/// The exit codes of a program that could not be run or has crashed: by `SIGILL`, `SIGBUS` or `SIGSEGV`.
const CRASH_CODES: [i32; 4] = [126, 132, 135, 139];

/// An image of which a container has failed.
pub(super) struct Failure {
    image_id: String,
    /// A crash is evidence of damage that leaves the files' sizes as they are.
    has_crashed: bool,
}

/// In-memory state of image verification.
#[derive(Debug, Default)]
pub(in crate::native) struct Verification {
    suspects: Mutex<Suspects>,
    /// The images of failed containers, which no lookup waits for.
    failed: Mutex<Suspects>,
    /// The IDs of the images that are being checked in the background.
    in_background: Mutex<BTreeSet<String>>,
    /// Held during a verification, because each takes disk space.
    turn: Mutex<()>,
}

impl Verification {
    /// Makes the next lookup of the image verify it.
    pub(in crate::native) fn suspect(&self, id: &str) {
        self.suspects.lock().add(id);
    }

    /// Returns the images to check because a container has failed since the previous listing.
    pub(super) fn observe(&self, listed: &[Container]) -> Vec<Failure> {
        let mut failed = self.failed.lock();
        failed.observe(listed, Instant::now());
        let mut failures = Vec::new();
        for Container { image_id, .. } in listed {
            if failed.take(image_id).is_some() && self.in_background.lock().insert(image_id.clone()) {
                let mut of_image = listed.iter().filter(|container| container.image_id == *image_id);
                let has_crashed = of_image.any(
                    |container| matches!(container.state, RunState::Exited { code, .. } if CRASH_CODES.contains(&code)),
                );
                failures.push(Failure { image_id: image_id.clone(), has_crashed });
            }
        }
        failures
    }

    /// Drops the suspicion of an image that has just been stored or verified.
    pub(super) fn acquit(&self, id: &str) {
        self.suspects.lock().take(id);
    }

    /// Returns those of an image's digests under which it is a suspect. A pin may name it by an alias.
    fn suspected_ids(&self, image: &Image) -> Vec<String> {
        let suspects = self.suspects.lock();
        let ids = image.aliases.iter().chain([&image.id]).map(ToString::to_string);
        ids.filter(|id| suspects.contains(id)).collect()
    }
}

/// What a check needs. Its methods block.
pub(super) struct Checker {
    pub(super) images: Arc<Store>,
    pub(super) containers: Arc<Containers>,
    pub(super) verification: Arc<Verification>,
}

impl Checker {
    /// Returns the image that `look_up` finds. A damaged one is repaired, or else removed and reported
    /// as missing, so that the caller fetches it again. Fails if it cannot be removed.
    pub(super) fn find_intact(
        &self,
        reference: &str,
        look_up: impl Fn() -> Result<Option<Image>, ArchiveError>,
    ) -> Result<Option<Image>, RuntimeError> {
        let found = look_up().and_then(|found| match found {
            Some(image) => Ok(self.verify_if_suspect(&image).map(|()| Some(image))?),
            None => Ok(None),
        });
        match found {
            Err(ArchiveError::Store(damage)) if is_damage(&damage) => {
                tracing::warn!(image = reference, %damage, "removing a damaged image");
            }
            found => return found.context(format_args!("look up image {reference}")),
        }
        self.discard_damaged()?;
        match look_up() {
            Err(ArchiveError::Store(damage)) if is_damage(&damage) => Err(RuntimeError::Host {
                what: format!("image {reference} is damaged on this node's disk"),
                because: format!("{damage}; delete the pods that still use the image on this node"),
            }),
            found => found.context(format_args!("look up image {reference}")),
        }
    }

    /// Removes the damaged images and their exited containers, which would keep their layers in place.
    pub(super) fn discard_damaged(&self) -> Result<(), RuntimeError> {
        let in_use = self.containers.images_in_use().into_iter().map(|id| id.to_string());
        let damaged: BTreeSet<String> =
            in_use.filter(|id| self.images.find(id).is_err_and(|error| is_damage(&error))).collect();
        if !damaged.is_empty() {
            for container in self.containers.list()? {
                if damaged.contains(&container.image_id) && !matches!(container.state, RunState::Running { .. }) {
                    self.containers.remove(&container.id)?;
                }
            }
        }
        self.images.collect(|| self.containers.images_in_use()).map(drop).context("remove damaged images")
    }

    /// Fails only if the image is damaged beyond repair.
    fn verify_if_suspect(&self, image: &Image) -> Result<(), StoreError> {
        if self.verification.suspected_ids(image).is_empty() {
            return Ok(());
        }
        // The image stays a suspect until the end, so that concurrent lookups wait for the result.
        let _turn = self.verification.turn.lock();
        let ids = self.verification.suspected_ids(image);
        if ids.is_empty() {
            // Another lookup has verified it, and may have found it damaged.
            return self.images.find(&image.id.to_string()).map(drop);
        }
        let verified = self.verify(image);
        ids.iter().for_each(|id| self.verification.acquit(id));
        verified
    }

    /// Repairs the image of a failed container if it shows damage. If that is impossible, the store
    /// marks it as damaged, and the next lookup removes it.
    pub(super) fn check_failure(&self, Failure { image_id, has_crashed }: &Failure) {
        let _turn = self.verification.turn.lock();
        let started = Instant::now();
        let checked = self.images.find(image_id).and_then(|found| match found {
            Some(image) if *has_crashed || self.images.shows_damage(image.id)? => self.verify(&image),
            _ => Ok(()),
        });
        if let Err(error) = checked {
            tracing::warn!(image = image_id, error = %chain(&error), "the image of a failed container is unusable");
        }
        let cost = started.elapsed();
        self.verification.failed.lock().record_intact(image_id, Suspicion::ContainerFailed, cost, Instant::now());
        self.verification.in_background.lock().remove(image_id);
    }

    fn verify(&self, image: &Image) -> Result<(), StoreError> {
        // Each layer is unpacked once more, which must not fill the disk.
        let largest_layer = image.layers.iter().map(|layer| layer.unpacked_size).max().unwrap_or_default();
        if disk_usage::space_at(self.images.root()).is_ok_and(|disk| disk.free / 2 < largest_layer) {
            tracing::warn!(image = %image.id, "not verifying an image: the free space is less than twice its largest layer");
            return Ok(());
        }
        match self.images.verify(image.id) {
            Ok(0) => {}
            Ok(layers) => tracing::warn!(image = %image.id, layers, "restored the damaged files of an image"),
            Err(damage) if is_damage(&damage) => return Err(damage),
            Err(error) => tracing::warn!(image = %image.id, error = %chain(&error), "failed to verify an image"),
        }
        Ok(())
    }
}

const fn is_damage(error: &StoreError) -> bool {
    matches!(error, StoreError::Damaged(_) | StoreError::LayerCollision(_))
}
