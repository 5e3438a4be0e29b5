//! Verification of stored layers, and their repair.
//!
//! A layer's blob is checked against its digest, unpacked once more, and compared with the stored
//! files. If only those differ, the new copy replaces them, which needs neither a registry nor a peer.
//!
//! Invariant: the files of a running container stay in place. Replaced files are deleted only with
//! their layer.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use quorate_fs::if_exists;
use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};
use tempfile::TempDir;

use super::{
    Store,
    error::{IoContext as _, StoreError},
    layers::{self, Layer, Source},
    layout,
};
use crate::digest::{Digest, Hashing};

/// The unit in which `stat` counts a file's blocks.
const STAT_BLOCK_BYTES: u64 = 512;
/// A file with more holes than this is compared only by its size.
const MAX_HOLE_BYTES: u64 = 1 << 30;

impl Store {
    /// Verifies an image, and returns the number of layers whose files it has restored. It needs
    /// free space for the largest layer.
    ///
    /// # Errors
    /// Fails with [`StoreError::Damaged`] if a blob is damaged. Every image with that layer then
    /// counts as damaged. Also fails if the image is missing, or on an I/O error.
    pub fn verify(&self, id: Digest) -> Result<usize, StoreError> {
        let lease = self.lease()?;
        let image = lease.pin_image(&id.to_string())?.ok_or_else(|| StoreError::NoImage(id.to_string()))?;
        let mut restored = 0;
        let mut lowers = Vec::new();
        // Lowest first, because a layer takes metadata from those below it.
        for layer in &image.layers {
            self.check_blob(layer)?;
            restored += usize::from(self.restore_if_changed(layer, &lowers, lease.workspace())?);
            lowers.insert(0, self.layout.layer(layer.chain_id).join(layers::FILES));
        }
        Ok(restored)
    }

    /// Returns whether a layer's files are smaller or larger than they were when it was unpacked, or its
    /// blob is damaged. Unlike [`Store::verify`], this writes nothing and unpacks nothing.
    ///
    /// # Errors
    /// Fails if the image is missing, or on an I/O error.
    pub fn shows_damage(&self, id: Digest) -> Result<bool, StoreError> {
        let image = self.find(&id.to_string())?.ok_or_else(|| StoreError::NoImage(id.to_string()))?;
        for layer in &image.layers {
            let directory = self.layout.layer(layer.chain_id);
            match differs_from_record(&directory, layer) {
                Ok(false) => {}
                Err(error) if !is_media_error(&error) => return Err(error).context("check", &directory),
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Marks a layer as damaged if its blob is.
    fn check_blob(&self, layer: &Layer) -> Result<(), StoreError> {
        let directory = self.layout.layer(layer.chain_id);
        let blob = directory.join(layers::BLOB);
        match digest_of(&blob) {
            Ok(actual) if actual == layer.blob => return Ok(()),
            Err(error) if !is_media_error(&error) => return Err(error).context("read", &blob),
            _ => {}
        }
        let _lock = self.layout.lock()?;
        let record = directory.join(layers::RECORD);
        if_exists(fs::remove_file(&record)).context("remove", &record)?;
        layout::sync_directory(&directory)?;
        Err(StoreError::Damaged(blob))
    }

    /// Returns whether the layer's files differed from its blob.
    fn restore_if_changed(&self, layer: &Layer, lowers: &[PathBuf], workspace: &Path) -> Result<bool, StoreError> {
        let directory = self.layout.layer(layer.chain_id);
        let staged = TempDir::new_in(workspace).context("create a directory in", workspace)?;
        let blob_path = directory.join(layers::BLOB);
        let source = Source {
            chain_id: layer.chain_id,
            diff_id: layer.diff_id,
            blob: layer.blob,
            blob_path: &blob_path,
            lowers,
        };
        layers::build(&source, staged.path(), &self.limits)?;

        let expected = staged.path().join(layers::FILES);
        let stored = directory.join(layers::FILES);
        match is_same(&expected, &stored) {
            Ok(true) => return Ok(false),
            Err(error) if !is_media_error(&error) => return Err(error).context("verify", &stored),
            _ => {}
        }
        let file_system = File::open(workspace).context("open", workspace)?;
        rustix::fs::syncfs(&file_system).context("sync the file system of", workspace)?;

        let _lock = self.layout.lock()?;
        // The old files end up here, because a container may have them mounted.
        let replaced = TempDir::with_prefix_in("replaced-", &directory).context("create a directory in", &directory)?;
        fs::rename(&expected, replaced.path()).context("create", replaced.path())?;
        renameat_with(CWD, replaced.path(), CWD, &stored, RenameFlags::EXCHANGE).context("replace", &stored)?;
        drop(replaced.keep());
        layout::sync_directory(&directory)?;
        Ok(true)
    }
}

/// Sparse files and entries that replace earlier ones make an intact layer differ. Both are rare.
fn differs_from_record(directory: &Path, layer: &Layer) -> io::Result<bool> {
    let bytes = file_bytes(&directory.join(layers::FILES), &mut BTreeSet::new())?;
    Ok(bytes != layer.unpacked_size || digest_of(&directory.join(layers::BLOB))? != layer.blob)
}

/// Returns the total length of the regular files in a tree. `linked` has the inodes with several
/// names that have been counted.
fn file_bytes(directory: &Path, linked: &mut BTreeSet<u64>) -> io::Result<u64> {
    let mut total = 0_u64;
    for name in names_in(directory)? {
        let path = directory.join(name);
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            total = total.saturating_add(file_bytes(&path, linked)?);
        } else if metadata.is_file() && (metadata.nlink() == 1 || linked.insert(metadata.ino())) {
            total = total.saturating_add(metadata.len());
        }
    }
    Ok(total)
}

/// Compares two trees by names, types, modes, owners and contents. It follows no symbolic link, and
/// descends no deeper than `expected`, whose depth the unpacker has limited.
fn is_same(expected: &Path, stored: &Path) -> io::Result<bool> {
    let wanted = fs::symlink_metadata(expected)?;
    let found = fs::symlink_metadata(stored)?;
    // The mode includes the type.
    let has_same_mode = wanted.mode() == found.mode() && wanted.rdev() == found.rdev();
    let has_same_owner = wanted.uid() == found.uid() && wanted.gid() == found.gid();
    if !has_same_mode || !has_same_owner {
        return Ok(false);
    }
    if wanted.is_file() {
        if wanted.len() != found.len() {
            return Ok(false);
        }
        // A small layer can have a file with terabytes of holes, which would take hours to read.
        let hole_bytes = wanted.len().saturating_sub(wanted.blocks() * STAT_BLOCK_BYTES);
        return Ok(hole_bytes > MAX_HOLE_BYTES || digest_of(expected)? == digest_of(stored)?);
    }
    if wanted.is_symlink() {
        return Ok(fs::read_link(expected)? == fs::read_link(stored)?);
    }
    if !wanted.is_dir() {
        return Ok(true);
    }
    let names = names_in(expected)?;
    if names != names_in(stored)? {
        return Ok(false);
    }
    for name in names {
        if !is_same(&expected.join(&name), &stored.join(&name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn names_in(directory: &Path) -> io::Result<BTreeSet<OsString>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn digest_of(path: &Path) -> io::Result<Digest> {
    let mut content = Hashing::new(File::open(path)?);
    io::copy(&mut content, &mut io::sink())?;
    Ok(content.finish().0)
}

/// Returns whether the disk has lost the data, as opposed to a lack of memory or descriptors.
fn is_media_error(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::UCLEAN | Errno::BADMSG))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_images::{TestImage, assert_files, count, new_store, no_containers};

    #[test]
    fn changed_files_are_restored_from_the_blob() {
        let (_directory, store) = new_store();
        let image = TestImage::new(&["a", "b"]).pull(&store);
        assert_eq!(store.verify(image.id).unwrap(), 0);
        let top = store.lower_directories(&image).paths().remove(0);
        let damages: [fn(&Path); 4] = [
            |top| fs::write(top.join("b"), "").unwrap(),
            |top| fs::write(top.join("b"), "x").unwrap(),
            |top| fs::remove_file(top.join("b")).unwrap(),
            |top| fs::write(top.join("added"), "").unwrap(),
        ];
        for damage in damages {
            damage(&top);
            assert_eq!(store.verify(image.id).unwrap(), 1);
            assert_files(&store, &image, &["a", "b"]);
            assert_eq!(store.verify(image.id).unwrap(), 0);
        }
        store.remove(image.id, no_containers).unwrap();
        assert_eq!(["layers", "leases"].map(|name| count(&store, name)), [0; 2]);
    }

    #[test]
    fn damaged_blob_damages_every_image_with_its_layer() {
        let (_directory, store) = new_store();
        let base = TestImage::new(&["a"]).pull(&store);
        let derived = TestImage::new(&["a", "b"]);
        derived.pull(&store);
        let blob = store.layout.layer(base.layers[0].chain_id).join(layers::BLOB);
        fs::write(blob, vec![0; derived.blobs[0].len()]).unwrap();

        assert!(matches!(store.verify(base.id), Err(StoreError::Damaged(_))));
        assert_eq!(store.collect(no_containers).unwrap().damaged_images.len(), 2);
        assert_files(&store, &derived.pull(&store), &["a", "b"]);
    }
}
