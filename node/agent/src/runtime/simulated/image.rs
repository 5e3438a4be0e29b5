//! The images of a simulated machine: each is a text, and its id the digest of that.
//!
//! Invariant: whatever was not said to be missing is here as soon as somebody asks for it, and the same on every machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read as _,
    time::Duration,
};

use serde_json::Value;

use crate::{
    image::archive::{self, Packed},
    runtime::{Disk, Held, Image, RuntimeError},
};

/// What an image takes, in bytes.
pub(super) const SIZE: u64 = 100 << 20;
/// The largest archive that is taken in, in bytes: all of it is in memory meanwhile.
pub(super) const MAX_ARCHIVE: usize = 256 << 20;
/// What a disk holds if nothing else is said.
const DISK: u64 = 1 << 40;

/// An image as `docker save` writes it on the machine where it was made, which is none of these.
#[must_use]
pub fn save(image: &str) -> Vec<u8> {
    archive::pack(&[(image, &[image])], b"")
}

/// What machines an image is for, if it came from a real one; the others run on all that are simulated.
fn architecture(content: &str) -> String {
    let configuration: Value = serde_json::from_str(content).unwrap_or_default();
    configuration["architecture"].as_str().unwrap_or_default().to_owned()
}

#[derive(Default)]
pub(super) struct Images {
    /// Names of images that are not here, and whether a registry has them.
    missing: BTreeMap<String, bool>,
    /// What registries have under a name, if it moved.
    published: BTreeMap<String, String>,
    /// What names mean here: ids.
    names: BTreeMap<String, String>,
    /// By id.
    contents: BTreeMap<String, String>,
    /// No registry answers.
    pub(super) cut_off: bool,
    disk: Option<u64>,
    /// How long it takes to fetch one.
    pub(super) takes: Duration,
}

impl Images {
    pub(super) fn lack(&mut self, name: &str, in_registry: bool) {
        self.missing.insert(name.to_owned(), in_registry);
        self.names.remove(name);
    }

    pub(super) fn publish(&mut self, name: &str, version: &str) {
        self.published.insert(name.to_owned(), version.to_owned());
    }

    pub(super) const fn set_disk(&mut self, size: u64) {
        self.disk = Some(size);
    }

    fn hold(&mut self, content: String) -> String {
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
            let id = self.hold(reference.to_owned());
            self.names.insert(reference.to_owned(), id.clone());
            id
        };
        let architecture = architecture(self.contents.get(&id)?);
        Some(Image { id, size: SIZE, source: None, architecture })
    }

    /// The name that an image was made for: what containers do is told by that.
    pub(super) fn origin<'a>(&'a self, reference: &'a str) -> &'a str {
        let content = self.contents.get(reference).map_or(reference, String::as_str);
        content.split(' ').next().unwrap_or_default()
    }

    pub(super) fn pull(&mut self, reference: &str) -> Result<Image, RuntimeError> {
        if self.cut_off {
            return Err(RuntimeError::Refused("dial tcp: lookup registry.example: no such host".to_owned()));
        }
        if self.missing.get(reference) == Some(&false) {
            return Err(RuntimeError::Refused(format!("manifest for {reference} not found: manifest unknown")));
        }
        if self.missing.contains_key(reference) {
            self.has_room()?;
        }
        self.missing.remove(reference);
        if let Some(version) = self.published.get(reference) {
            let id = self.hold(format!("{reference} {version}"));
            self.names.insert(reference.to_owned(), id);
        }
        self.find(reference).ok_or_else(|| RuntimeError::NotFound(reference.to_owned()))
    }

    pub(super) fn export(&self, id: &str) -> Result<Vec<u8>, RuntimeError> {
        let content = self.contents.get(id).ok_or_else(|| RuntimeError::NotFound(format!("there is no image {id}")))?;
        Ok(archive::pack(&[(content, &[])], b""))
    }

    fn has_room(&self) -> Result<(), RuntimeError> {
        let full = || RuntimeError::Refused("write layer.tar: no space left on device".to_owned());
        (self.disk().free >= SIZE).then_some(()).ok_or_else(full)
    }

    pub(super) fn import(&mut self, archive: &[u8]) -> Result<Vec<Packed>, RuntimeError> {
        self.has_room()?;
        let refuse = |error: &dyn std::fmt::Display| RuntimeError::Refused(format!("the archive: {error}"));
        let packed = archive::strip(archive, std::io::sink(), str::to_owned).map_err(|error| refuse(&error))?;
        let ids: BTreeSet<&str> = packed.iter().map(|image| image.id.as_str()).collect();
        for entry in tar::Archive::new(archive).entries().map_err(|error| refuse(&error))? {
            let mut content = Vec::new();
            entry.and_then(|mut entry| entry.read_to_end(&mut content)).map_err(|error| refuse(&error))?;
            // Configurations are texts; layers are not kept.
            if let Ok(content) = String::from_utf8(content)
                && ids.contains(archive::id(content.as_bytes()).as_str())
            {
                self.hold(content);
            }
        }
        Ok(packed)
    }

    pub(super) fn held(&self, used: &BTreeSet<String>) -> Vec<Held> {
        let names = |id: &str| self.names.iter().filter(|(_, of)| *of == id).map(|(name, _)| name.clone()).collect();
        let held =
            |id: &String| Held { id: id.clone(), names: names(id), size: SIZE, ours: true, used: used.contains(id) };
        self.contents.keys().map(held).collect()
    }

    pub(super) fn discard(&mut self, image: &Held) {
        self.contents.remove(&image.id);
        for name in &image.names {
            self.names.remove(name);
            self.missing.insert(name.clone(), true);
        }
    }

    pub(super) fn disk(&self) -> Disk {
        let size = self.disk.unwrap_or(DISK);
        Disk { size, free: size.saturating_sub(SIZE * self.contents.len() as u64) }
    }
}
