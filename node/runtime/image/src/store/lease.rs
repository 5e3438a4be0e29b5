//! Leases, which hold the unfinished work of a pull or an import and protect what it uses.
//!
//! A lease is a directory on which its owner holds an `flock`. It therefore ends with its process,
//! and needs no expiry time.

use std::{
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use quorate_tar::layer::Limits;
use tempfile::{NamedTempFile, TempDir};

use super::{
    commit::{self, ReceivedBlob},
    crash_point,
    downloads::{self, PartialBlob},
    error::{IoContext as _, StoreError},
    images::{self, Image},
    layers,
    layout::{self, Layout},
    reserve,
};
use crate::{
    config::ImageConfig,
    digest::{Digest, Hashing},
    document,
    manifest::{Descriptor, Document, Manifest},
    platform::Platform,
};

/// The prefix of a blob's file. A pin is an empty file that is named by the digest alone.
const BLOB_PREFIX: &str = "blob-";
/// The prefix of the empty file that says that the lease is fetching a layer.
const CLAIM_PREFIX: &str = "claim-";
const COPY_BUFFER_SIZE: usize = 128 << 10;

/// A lease on the store. Dropping it releases its pins and discards its blobs, but not their downloads.
///
/// To pull an image, parse its [`Manifest`] and [`ImageConfig`], pass each of the
/// [`Lease::missing_blobs`] to [`Lease::finish_download`], from any number of threads, and call
/// [`Lease::commit_while_receiving`].
pub struct Lease<'a> {
    layout: &'a Layout,
    machine: &'a Platform,
    limits: &'a Limits,
    /// Dropped before the lock. If its removal fails, the next collection removes it.
    directory: TempDir,
    _lock: File,
}

impl<'a> Lease<'a> {
    pub(super) fn start(layout: &'a Layout, machine: &'a Platform, limits: &'a Limits) -> Result<Self, StoreError> {
        // A collection must not see the directory before it is locked.
        let _store_lock = layout.lock_shared()?;
        let directory = TempDir::new_in(layout.leases()).context("create a directory in", &layout.leases())?;
        let lock = layout::lock_directory(directory.path())?;
        Ok(Self { layout, machine, limits, directory, _lock: lock })
    }

    /// Looks up an image by ID, alias or name, and protects it from removal.
    ///
    /// # Errors
    /// Fails if the image is damaged, or on an I/O error.
    pub fn pin_image(&self, reference: &str) -> Result<Option<Image>, StoreError> {
        let _lock = self.layout.lock_shared()?;
        let image = images::find(self.layout, reference)?;
        if let Some(image) = &image {
            self.pin(image.id)?;
        }
        Ok(image)
    }

    /// Protects layers by chain ID, also if they are added later. Returns those that the store has,
    /// which a sender can leave out.
    ///
    /// # Errors
    /// Fails if a layer is damaged, or on an I/O error.
    pub fn pin_layers(&self, chain_ids: &[Digest]) -> Result<BTreeSet<Digest>, StoreError> {
        let _lock = self.layout.lock_shared()?;
        let mut present = BTreeSet::new();
        for &chain_id in chain_ids {
            let layer = layers::load(self.layout, chain_id)?;
            self.pin(chain_id)?;
            present.extend(layer.map(|layer| layer.chain_id));
        }
        Ok(present)
    }

    /// Returns the blobs that must be added before an image can be committed, each once. The layers
    /// that the store has are pinned.
    ///
    /// # Errors
    /// Fails if the config does not belong to the manifest, or on an I/O error.
    pub fn missing_blobs(&self, manifest: &Manifest, config: &ImageConfig) -> Result<Vec<Descriptor>, StoreError> {
        if manifest.config.digest != config.id {
            return Err(StoreError::DigestMismatch { expected: manifest.config.digest, actual: config.id });
        }
        config.check_layer_count(manifest.layers.len())?;
        let chain_ids = config.chain_ids();
        let present = self.pin_layers(&chain_ids)?;
        let mut missing: Vec<Descriptor> = Vec::new();
        for (chain_id, blob) in chain_ids.iter().zip(&manifest.layers) {
            let is_listed = missing.iter().any(|listed| listed.digest == blob.digest);
            if !present.contains(chain_id) && !is_listed && !layout::exists(&self.blob_path(blob.digest))? {
                missing.push(blob.clone());
            }
        }
        Ok(missing)
    }

    /// Claims the work of adding an image's missing layers, until the lease ends. Returns `false` if
    /// another lease has claimed some of them: the caller can wait, and then fetch less. A claim is
    /// only advice, and several leases can safely add the same layer.
    ///
    /// # Errors
    /// Fails if a layer is damaged, or on an I/O error.
    pub fn claim_layers(&self, config: &ImageConfig) -> Result<bool, StoreError> {
        let chain_ids = config.chain_ids();
        let present = self.pin_layers(&chain_ids)?;
        // Chains are prefixes, so two images that lack a common layer lack the same first layer.
        let Some(first_missing) = chain_ids.iter().find(|chain_id| !present.contains(chain_id)) else {
            return Ok(true);
        };
        let claim = format!("{CLAIM_PREFIX}{}", first_missing.hex());
        let _lock = self.layout.lock()?;
        for other in layout::list(&self.layout.leases())? {
            if other != self.directory.path() && layout::exists(&other.join(&claim))? && live_pins(&other)?.is_some() {
                return Ok(false);
            }
        }
        let path = self.directory.path().join(claim);
        File::create(&path).context("create", &path)?;
        Ok(true)
    }

    /// Checks that blobs from a registry can be downloaded and unpacked. `on_estimate` first gets the
    /// free space that this needs at least.
    ///
    /// # Errors
    /// Fails if a blob exceeds the limit, or the disk is too full.
    pub fn check_space(
        &self,
        registry: &str,
        blobs: &[Descriptor],
        on_estimate: impl FnOnce(u64),
    ) -> Result<(), StoreError> {
        let mut needed = 0;
        for blob in blobs {
            self.check_size(blob.size)?;
            let to_download = blob.size.saturating_sub(self.downloaded_bytes(registry, blob)?);
            // A layer's files take at least as much space as its blob.
            needed += to_download + blob.size;
        }
        let root = self.layout.root();
        on_estimate(reserve::required_space(root, needed).context("measure the disk of", root)?);
        reserve::check_reserve(root, needed).context("store the image in", root)
    }

    /// Returns how much of a blob from a registry has arrived, through any pull.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn downloaded_bytes(&self, registry: &str, blob: &Descriptor) -> Result<u64, StoreError> {
        downloads::length(&downloads::path(self.layout, registry, blob))
    }

    /// Takes over the download of a blob from a registry. Returns `None` while another pull has it.
    ///
    /// # Errors
    /// Fails if the blob exceeds the limit, or on an I/O error.
    pub fn resume_download(&self, registry: &str, blob: &Descriptor) -> Result<Option<PartialBlob>, StoreError> {
        self.check_size(blob.size)?;
        layout::create_directory(&self.layout.downloads())?;
        PartialBlob::lock(downloads::path(self.layout, registry, blob))
    }

    /// Appends the rest of a blob to its download, and adds the blob to the lease.
    ///
    /// # Errors
    /// Fails on an I/O error, and keeps what has arrived. If the size or the digest differs, it fails
    /// and discards the download.
    pub fn finish_download(&self, partial: PartialBlob, blob: &Descriptor, rest: impl Read) -> Result<(), StoreError> {
        let mut content = Hashing::new((&partial.file).take(partial.length).chain(rest));
        io::copy(&mut content.by_ref().take(partial.length), &mut io::sink()).context("read", &partial.path)?;
        match self.append(&partial.file, partial.length, blob.size, Some(blob.digest), content) {
            Ok(digest) => {
                let path = self.blob_path(digest);
                fs::hard_link(&partial.path, &path).context("create", &path)?;
                crash_point::reached();
                Ok(())
            }
            Err(error @ (StoreError::SizeMismatch(_) | StoreError::DigestMismatch { .. })) => {
                partial.remove()?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Removes the downloads of an image that has been committed.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn discard_downloads(&self, registry: &str, manifest: &Manifest) -> Result<(), StoreError> {
        let mut paths = manifest.layers.iter().map(|blob| downloads::path(self.layout, registry, blob));
        paths.try_for_each(downloads::remove_if_idle)
    }

    /// Unpacks an image and makes it durable and visible. It stays pinned, and has no new name.
    ///
    /// `aliases` are the manifest and the indexes through which it was found, in any order. Other
    /// threads may still add the [`Lease::missing_blobs`]. Each layer is unpacked as soon as
    /// `await_blob` returns `true` for its blob.
    ///
    /// # Errors
    /// Fails if a layer is invalid, an alias does not lead to the image, on an I/O error, or with
    /// [`StoreError::NoBlob`] if `await_blob` returns `false`.
    pub fn commit_while_receiving(
        &self,
        manifest: &Manifest,
        config: &ImageConfig,
        aliases: &[Document],
        await_blob: &mut dyn FnMut(Digest) -> bool,
    ) -> Result<Image, StoreError> {
        let blobs: Vec<_> = manifest.layers.iter().map(|layer| Some(layer.digest)).collect();
        self.commit_blobs(config, &blobs, aliases, await_blob)
    }

    /// Like [`Lease::commit_while_receiving`], with the digest of each layer's blob, or `None` if it was
    /// left out.
    pub(crate) fn commit_blobs(
        &self,
        config: &ImageConfig,
        blobs: &[Option<Digest>],
        aliases: &[Document],
        await_blob: &mut dyn FnMut(Digest) -> bool,
    ) -> Result<Image, StoreError> {
        config.check_layer_count(blobs.len())?;
        self.check_aliases(config.id, aliases)?;
        self.pin_layers(&config.chain_ids())?;
        let received = |digest| ReceivedBlob { digest, path: self.blob_path(digest) };
        let blobs: Vec<_> = blobs.iter().map(|blob| blob.map(received)).collect();
        commit::store_layers(self.layout, self.directory.path(), config, &blobs, self.limits, await_blob)?;

        let _lock = self.layout.lock()?;
        self.pin(config.id)?;
        for alias in aliases {
            images::write_alias(self.layout, config.id, alias)?;
        }
        images::write_record(self.layout, config)?;
        let id = config.id.to_string();
        images::find(self.layout, &id)?.ok_or(StoreError::NoImage(id))
    }

    /// Checks that each document leads to the image. No digest can then be an alias of two images.
    fn check_aliases(&self, id: Digest, aliases: &[Document]) -> Result<(), StoreError> {
        for alias in aliases {
            // Digests cannot form a cycle, so every path through the aliases ends at the image.
            let is_known = |target| target == id || aliases.iter().any(|other| other.digest == target);
            if !alias.target(self.machine).is_some_and(is_known) {
                return Err(StoreError::UnrelatedDocument(alias.digest));
            }
        }
        Ok(())
    }

    /// Writes a blob to the lease and returns its digest.
    pub(crate) fn receive(&self, size: u64, content: impl Read) -> Result<Digest, StoreError> {
        self.check_size(size)?;
        let directory = self.directory.path();
        let file = NamedTempFile::new_in(directory).context("create a file in", directory)?;
        let digest = self.append(file.as_file(), 0, size, None, Hashing::new(content))?;
        let path = self.blob_path(digest);
        file.persist(&path).context("create", &path)?;
        crash_point::reached();
        Ok(digest)
    }

    const fn check_size(&self, size: u64) -> Result<(), StoreError> {
        if size > self.limits.max_bytes {
            return Err(StoreError::BlobTooLarge { size, limit: self.limits.max_bytes });
        }
        Ok(())
    }

    /// Writes a blob of `size` bytes from `offset` on, and returns its digest. `content` has been read
    /// up to that offset. It reads at most one byte too many.
    fn append(
        &self,
        mut file: &File,
        offset: u64,
        size: u64,
        expected: Option<Digest>,
        mut content: Hashing<impl Read>,
    ) -> Result<Digest, StoreError> {
        let directory = self.layout.root();
        let mut remaining = size.saturating_sub(offset);
        let mut rest = content.by_ref().take(remaining.saturating_add(1));
        let mut buffer = vec![0; COPY_BUFFER_SIZE];
        // Unlike `io::copy`, this tells a failure of the sender from a failure of the disk.
        loop {
            reserve::check(directory, size, remaining).context("write a blob in", directory)?;
            match rest.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => {
                    remaining = remaining.checked_sub(count as u64).ok_or(StoreError::SizeMismatch(size))?;
                    file.write_all(&buffer[..count]).context("write a blob in", directory)?;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(StoreError::Receive(error)),
            }
        }
        let (actual, received) = content.finish();
        if received != size {
            return Err(StoreError::SizeMismatch(size));
        }
        if let Some(expected) = expected.filter(|expected| *expected != actual) {
            return Err(StoreError::DigestMismatch { expected, actual });
        }
        Ok(actual)
    }

    /// Reads a received blob that should be a document of this kind.
    pub(crate) fn read_document(&self, kind: &'static str, digest: Digest) -> Result<Vec<u8>, StoreError> {
        let path = self.blob_path(digest);
        document::check_size(kind, path.metadata().context("look up", &path)?.len())?;
        layout::read(&path)?.ok_or(StoreError::NoBlob(digest))
    }

    pub(crate) const fn machine(&self) -> &Platform {
        self.machine
    }

    /// Returns the directory for unfinished files, which is removed with the lease.
    pub(super) fn workspace(&self) -> &Path {
        self.directory.path()
    }

    fn blob_path(&self, digest: Digest) -> PathBuf {
        self.directory.path().join(format!("{BLOB_PREFIX}{}", digest.hex()))
    }

    /// Pins an image ID or a chain ID. The caller holds the store's lock.
    fn pin(&self, digest: Digest) -> Result<(), StoreError> {
        let path = self.directory.path().join(digest.hex());
        File::create(&path).map(drop).context("create", &path)
    }
}

/// Returns the pins of the lease in a directory, or `None` if the lease has ended.
pub(super) fn live_pins(directory: &Path) -> Result<Option<Vec<Digest>>, StoreError> {
    let Some(file) = if_exists(File::open(directory)).context("open", directory)? else { return Ok(None) };
    match file.try_lock() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => layout::list_digests(directory).map(Some),
        Err(TryLockError::Error(error)) => Err(error).context("lock", directory),
    }
}

#[cfg(test)]
impl Lease<'_> {
    /// Downloads a blob in one go.
    pub(crate) fn add_blob(&self, blob: &Descriptor, content: impl Read) -> Result<(), StoreError> {
        // A registry of its own keeps it apart from other leases.
        let registry = self.directory.path().display().to_string();
        self.finish_download(self.resume_download(&registry, blob)?.unwrap(), blob, content)?;
        downloads::remove_if_idle(downloads::path(self.layout, &registry, blob))
    }

    /// Like [`Lease::commit_while_receiving`], for an image whose blobs have all been added.
    pub(crate) fn commit(
        &self,
        manifest: &Manifest,
        config: &ImageConfig,
        aliases: &[Document],
    ) -> Result<Image, StoreError> {
        if let Some(blob) = self.missing_blobs(manifest, config)?.first() {
            return Err(StoreError::NoBlob(blob.digest));
        }
        self.commit_while_receiving(manifest, config, aliases, &mut |_| true)
    }
}
