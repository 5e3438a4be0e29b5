//! Images of a simulated machine. Each image is a string, and its ID is the digest of that string.
//!
//! Invariant: an image that is not configured as missing is present on first lookup, with the same
//! ID on every machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    time::Duration,
};

use futures_util::StreamExt as _;
use quorate_image::archive::{ArchivedImage, strip_tags};
use quorate_tar::{Dialect, Reader};
use serde_json::Value;

use crate::{Archive, DiskSpace, FailureCause, Image, LocalImage, RuntimeError, archive};

/// Size of every image in bytes.
pub(super) const SIZE: u64 = 100 << 20;
/// Maximum size of an imported archive in bytes, because it is buffered in memory.
const MAX_ARCHIVE: usize = 256 << 20;
/// Default size of the image disk.
const DISK: u64 = 1 << 40;

/// Returns the architecture of an image from `save_for` or a real machine. Other simulated images
/// have none and run anywhere.
fn architecture(content: &str) -> String {
    let configuration: Value = serde_json::from_str(content).unwrap_or_default();
    configuration["architecture"].as_str().unwrap_or_default().to_owned()
}

/// Buffers a complete archive.
pub(super) async fn collect_archive(mut archive: Archive) -> Result<Vec<u8>, RuntimeError> {
    let mut buffer = Vec::new();
    while let Some(piece) = archive.next().await {
        buffer.extend_from_slice(&piece?);
        if buffer.len() > MAX_ARCHIVE {
            let because = format!("archive exceeds the simulated runtime's limit of {MAX_ARCHIVE} bytes");
            return Err(RuntimeError::Rejected(because));
        }
    }
    Ok(buffer)
}

#[derive(Default)]
pub(super) struct SimImages {
    /// Names of the images that are missing locally, and whether a registry has each.
    pub(super) missing: BTreeMap<String, bool>,
    /// The registry's version of each name that has moved.
    pub(super) published: BTreeMap<String, String>,
    /// Local names and their image IDs.
    pub(super) names: BTreeMap<String, String>,
    /// Image contents by ID.
    contents: BTreeMap<String, String>,
    /// The error with which every pull fails.
    pub(super) pull_error: Option<RuntimeError>,
    pub(super) disk: Option<u64>,
    /// Time needed for a pull.
    pub(super) pull_time: Duration,
}

impl SimImages {
    fn insert(&mut self, content: String) -> String {
        let id = archive::id(content.as_bytes());
        self.contents.insert(id.clone(), content);
        id
    }

    pub(super) fn find(&mut self, reference: &str) -> Option<Image> {
        let id = if reference.starts_with("sha256:") {
            reference.to_owned()
        } else if self.missing.contains_key(reference) {
            return None;
        } else if let Some(id) = self.names.get(reference) {
            id.clone()
        } else {
            let id = self.insert(reference.to_owned());
            self.names.insert(reference.to_owned(), id.clone());
            id
        };
        let architecture = architecture(self.contents.get(&id)?);
        Some(Image { id, size: SIZE, source: None, architecture, config: Box::default() })
    }

    /// Returns the name that an image was created for, which selects its `Behaviour`.
    pub(super) fn origin<'a>(&'a self, reference: &'a str) -> &'a str {
        let content = self.contents.get(reference).map_or(reference, String::as_str);
        content.split(' ').next().unwrap_or_default()
    }

    pub(super) fn pull(&mut self, reference: &str) -> Result<Image, RuntimeError> {
        if let Some(error) = &self.pull_error {
            return Err(error.clone());
        }
        if self.missing.get(reference) == Some(&false) {
            let message = format!("manifest for {reference} not found: manifest unknown");
            return Err(RuntimeError::diagnosed(FailureCause::ImageNotFound, message));
        }
        if self.missing.contains_key(reference) {
            self.check_space()?;
        }
        self.missing.remove(reference);
        if let Some(version) = self.published.get(reference) {
            let id = self.insert(format!("{reference} {version}"));
            self.names.insert(reference.to_owned(), id);
        }
        self.find(reference).ok_or_else(|| RuntimeError::NotFound(reference.to_owned()))
    }

    pub(super) fn export(&self, id: &str) -> Result<Vec<u8>, RuntimeError> {
        let content = self.contents.get(id).ok_or_else(|| RuntimeError::NotFound(format!("image {id} not found")))?;
        Ok(archive::pack(&[(content, &[])], b""))
    }

    fn check_space(&self) -> Result<(), RuntimeError> {
        let full = || RuntimeError::diagnosed(FailureCause::DiskFull, "write layer.tar: no space left on device");
        (self.disk().free >= SIZE).then_some(()).ok_or_else(full)
    }

    pub(super) fn import(&mut self, archive: &[u8]) -> Result<Vec<ArchivedImage>, RuntimeError> {
        self.check_space()?;
        let invalid_archive =
            |error: &dyn std::fmt::Display| RuntimeError::Rejected(format!("invalid image archive: {error}"));
        let imported = strip_tags(archive, std::io::sink(), str::to_owned).map_err(|error| invalid_archive(&error))?;
        let ids: BTreeSet<&str> = imported.iter().map(|image| image.id.as_str()).collect();
        let mut reader = Reader::new(archive, Dialect::Gnu);
        while reader.next_entry().map_err(|error| invalid_archive(&error))?.is_some() {
            let mut content = Vec::new();
            reader.read_to_end(&mut content).map_err(|error| invalid_archive(&error))?;
            // Configs are text. Layers are discarded.
            if let Ok(content) = String::from_utf8(content)
                && ids.contains(archive::id(content.as_bytes()).as_str())
            {
                self.insert(content);
            }
        }
        Ok(imported)
    }

    pub(super) fn list(&self, used: &BTreeSet<String>) -> Vec<LocalImage> {
        let names = |id: &str| self.names.iter().filter(|(_, of)| *of == id).map(|(name, _)| name.clone()).collect();
        let to_local = |id: &String| LocalImage {
            id: id.clone(),
            names: names(id),
            size: SIZE,
            owned: true,
            in_use: used.contains(id),
        };
        self.contents.keys().map(to_local).collect()
    }

    pub(super) fn remove(&mut self, image: &LocalImage) {
        self.contents.remove(&image.id);
        for name in &image.names {
            self.names.remove(name);
            self.missing.insert(name.clone(), true);
        }
    }

    pub(super) fn disk(&self) -> DiskSpace {
        let size = self.disk.unwrap_or(DISK);
        DiskSpace { size, free: size.saturating_sub(SIZE * self.contents.len() as u64), ..DiskSpace::default() }
    }
}
