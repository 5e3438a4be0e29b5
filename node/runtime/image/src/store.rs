//! The image store: images by ID, unpacked layers by chain ID, and names.
//!
//! Several threads and processes may use one store at a time. Images are added through a [`Lease`].
//!
//! Invariant: an image is visible only while all its layers are verified and durable. A layer is
//! synced before it is renamed into place, and the image's record is written last. Removal takes
//! the same steps backwards, and renames before it deletes.

mod collect;
mod commit;
mod crash_point;
mod downloads;
mod error;
mod images;
mod layers;
mod layout;
mod lease;
mod names;
mod reserve;
#[cfg(test)]
mod tests;
mod verify;

use std::{collections::BTreeSet, fs::File, path::Path};

use quorate_tar::layer::Limits;

pub use self::{
    collect::Collected,
    downloads::PartialBlob,
    error::StoreError,
    images::Image,
    layers::{Layer, LowerDirectories},
    lease::Lease,
    reserve::check_reserve,
};
use self::{error::IoContext as _, layout::Layout};
use crate::{digest::Digest, manifest::Document, platform::Platform};

/// An image store in a directory. Its methods fail with a [`StoreError`] on an I/O error.
pub struct Store {
    layout: Layout,
    machine: Platform,
    limits: Limits,
}

/// An image with its blobs open, so that they stay readable if the image is removed.
pub(crate) struct OpenImage {
    pub(crate) image: Image,
    /// The blob of each layer.
    pub(crate) blobs: Vec<File>,
    /// The manifests and indexes that are the image's aliases, up to a limit.
    pub(crate) documents: Vec<Document>,
}

impl Store {
    /// Opens or creates a store with mode 0700. `machine` selects among the images of an index, and
    /// `limits` apply to each layer.
    ///
    /// Interrupted work is invisible. Call [`Store::collect`] to reclaim its space.
    ///
    /// # Errors
    /// Fails if the store has an unknown format.
    pub fn open(root: &Path, machine: Platform, limits: Limits) -> Result<Self, StoreError> {
        Ok(Self { layout: Layout::create(root)?, machine, limits })
    }

    /// Returns the platform that selects among the images of an index.
    #[must_use]
    pub const fn machine(&self) -> &Platform {
        &self.machine
    }

    /// Returns the store's directory, as an absolute path.
    #[must_use]
    pub fn root(&self) -> &Path {
        self.layout.root()
    }

    /// Starts a lease, which adds images and protects them from removal.
    ///
    /// # Errors
    /// Fails if the disk is full.
    pub fn lease(&self) -> Result<Lease<'_>, StoreError> {
        Lease::start(&self.layout, &self.machine, &self.limits)
    }

    /// Looks up an image by its ID, an alias or a name. Names are compared exactly, so the caller
    /// normalizes them.
    ///
    /// # Errors
    /// Fails if the image is damaged. [`Store::collect`] removes such images.
    pub fn find(&self, reference: &str) -> Result<Option<Image>, StoreError> {
        let _lock = self.layout.lock_shared()?;
        images::find(&self.layout, reference)
    }

    /// Lists the images by ID, except damaged ones, which [`Store::collect`] reports.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn list(&self) -> Result<Vec<Image>, StoreError> {
        let _lock = self.layout.lock_shared()?;
        Ok(images::scan(&self.layout)?.intact)
    }

    /// Durably points a tag or a repository digest at an image, in place of any other image.
    ///
    /// # Errors
    /// Fails if the image is missing, the name is invalid, or the name contains a digest that does
    /// not belong to the image.
    pub fn tag(&self, name: &str, id: Digest) -> Result<(), StoreError> {
        let _lock = self.layout.lock()?;
        let image = images::load(&self.layout, id, &[])?.ok_or_else(|| StoreError::NoImage(id.to_string()))?;
        names::check(name, id, &image.aliases)?;
        names::set(&self.layout, name, id)
    }

    /// Returns the lower directories for an overlay mount of an image.
    #[must_use]
    pub fn lower_directories(&self, image: &Image) -> LowerDirectories {
        LowerDirectories::new(&self.layout, &image.layers)
    }

    /// Removes an image with its names, and then collects garbage. Idempotent.
    ///
    /// # Errors
    /// Fails if a container or a lease uses the image.
    pub fn remove(&self, id: Digest, in_use: impl FnOnce() -> BTreeSet<Digest>) -> Result<Collected, StoreError> {
        collect::run(&self.layout, Some(id), in_use)
    }

    /// Removes damaged images, unused layers and the remains of interrupted work. An image without
    /// a name is not garbage.
    ///
    /// `in_use` returns the IDs of the images that containers use. It is called with the store
    /// locked, so it must not call the store. To create a container safely, pin its image with a
    /// lease, and end the lease only when `in_use` would return the image.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn collect(&self, in_use: impl FnOnce() -> BTreeSet<Digest>) -> Result<Collected, StoreError> {
        collect::run(&self.layout, None, in_use)
    }

    /// Removes the unfinished downloads that are too old or too large to keep. `now` is in Unix seconds.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn prune_downloads(&self, now: i64) -> Result<(), StoreError> {
        downloads::prune(&self.layout, now)
    }

    pub(crate) fn open_image(&self, reference: &str) -> Result<OpenImage, StoreError> {
        let _lock = self.layout.lock_shared()?;
        let image = images::find(&self.layout, reference)?.ok_or_else(|| StoreError::NoImage(reference.to_owned()))?;
        let mut blobs = Vec::new();
        for layer in &image.layers {
            let path = self.layout.layer(layer.chain_id).join(layers::BLOB);
            blobs.push(File::open(&path).context("open", &path)?);
        }
        let documents = images::documents(&self.layout, &image, reference.parse().ok(), &self.machine)?;
        Ok(OpenImage { image, blobs, documents })
    }
}
