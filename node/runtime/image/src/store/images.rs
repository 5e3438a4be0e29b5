//! Image records and their aliases. The caller holds the store's lock.
//!
//! The record is the config itself: its digest is the ID, and it determines the chain IDs.

use super::{
    error::{IoContext as _, StoreError},
    layers::{self, Layer},
    layout::{self, Layout},
    names::{self, Name},
    reserve::check_reserve,
};
use crate::{config::ImageConfig, digest::Digest, manifest::Document, platform::Platform};

const RECORD: &str = "config.json";

/// The limits of the aliases in an export, apart from the requested one.
const MAX_EXPORTED_ALIASES: usize = 256;
const MAX_EXPORTED_ALIAS_BYTES: usize = 2 << 20;

/// A stored image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The digest of the config.
    pub id: Digest,
    /// The tags and repository digests, sorted.
    pub names: Vec<String>,
    /// The digests of the manifests and indexes that lead to the image on this platform, sorted.
    pub aliases: Vec<Digest>,
    /// The parsed config.
    pub config: ImageConfig,
    /// The layers, lowest first.
    pub layers: Vec<Layer>,
}

impl Image {
    /// Returns the size of the unpacked files in bytes, including shared layers.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.layers.iter().map(|layer| layer.unpacked_size).sum()
    }
}

/// The directories of all images, by their state.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) intact: Vec<Image>,
    pub(super) damaged: Vec<Digest>,
    /// Those whose commit was interrupted before it wrote the record.
    pub(super) incomplete: Vec<Digest>,
}

pub(super) fn scan(layout: &Layout) -> Result<Scan, StoreError> {
    let names = names::all(layout)?;
    let mut scan = Scan::default();
    for id in layout::list_digests(&layout.images())? {
        match load(layout, id, &names) {
            Ok(Some(image)) => scan.intact.push(image),
            Ok(None) => scan.incomplete.push(id),
            Err(StoreError::Damaged(_) | StoreError::LayerCollision(_)) => scan.damaged.push(id),
            Err(error) => return Err(error),
        }
    }
    Ok(scan)
}

/// Reads an image, and gives it those of `names` that point at it.
pub(super) fn load(layout: &Layout, id: Digest, names: &[Name]) -> Result<Option<Image>, StoreError> {
    let directory = layout.image(id);
    let path = directory.join(RECORD);
    let Some(raw) = layout::read(&path)? else { return Ok(None) };
    let config = ImageConfig::parse(raw).ok().filter(|config| config.id == id).ok_or(StoreError::Damaged(path))?;
    let mut layers = Vec::new();
    for chain_id in config.chain_ids() {
        layers.push(layers::load(layout, chain_id)?.ok_or_else(|| StoreError::Damaged(layout.layer(chain_id)))?);
    }
    let names = names.iter().filter(|name| name.id == id).map(|name| name.name.clone()).collect();
    Ok(Some(Image { id, names, aliases: layout::list_digests(&directory)?, config, layers }))
}

pub(super) fn find(layout: &Layout, reference: &str) -> Result<Option<Image>, StoreError> {
    let names = names::all(layout)?;
    let id = match reference.parse() {
        Ok(digest) => resolve_digest(layout, digest)?,
        Err(_) => names.iter().find(|name| name.name == reference).map(|name| name.id),
    };
    id.map_or(Ok(None), |id| load(layout, id, &names))
}

fn resolve_digest(layout: &Layout, digest: Digest) -> Result<Option<Digest>, StoreError> {
    if layout::exists(&layout.image(digest))? {
        return Ok(Some(digest));
    }
    for id in layout::list_digests(&layout.images())? {
        if layout::exists(&layout.image(id).join(digest.hex()))? {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Reads the aliases to export: `requested` with those between it and the image, and as many others as fit.
///
/// Anyone who may pull can add aliases, and all of them together could exceed a receiver's limits.
/// The requested one is first, because a Docker node keeps only the first few.
pub(super) fn documents(
    layout: &Layout,
    image: &Image,
    requested: Option<Digest>,
    machine: &Platform,
) -> Result<Vec<Document>, StoreError> {
    let mut documents = Vec::new();
    let mut next = requested;
    while let Some(alias) = next.filter(|digest| image.aliases.contains(digest)) {
        let document = read_alias(layout, image.id, alias)?;
        next = document.target(machine);
        documents.push(document);
    }
    let mut bytes_left = MAX_EXPORTED_ALIAS_BYTES;
    for alias in image.aliases.iter().take(MAX_EXPORTED_ALIASES) {
        if documents.iter().any(|document| document.digest == *alias) {
            continue;
        }
        let document = read_alias(layout, image.id, *alias)?;
        if document.raw.len() <= bytes_left {
            bytes_left -= document.raw.len();
            documents.push(document);
        }
    }
    Ok(documents)
}

fn read_alias(layout: &Layout, id: Digest, alias: Digest) -> Result<Document, StoreError> {
    let path = layout.image(id).join(alias.hex());
    let document = Document::parse(layout::read(&path)?.unwrap_or_default()).ok();
    document.filter(|document| document.digest == alias).ok_or(StoreError::Damaged(path))
}

/// Durably adds an alias, which takes effect when the image has a record.
pub(super) fn write_alias(layout: &Layout, id: Digest, document: &Document) -> Result<(), StoreError> {
    let path = layout.image(id).join(document.digest.hex());
    if !layout::exists(&path)? {
        check_reserve(layout.root(), document.raw.len() as u64).context("write", &path)?;
    }
    layout::create_directory(&layout.image(id))?;
    layout::write(&path, &document.raw)
}

/// Makes an image visible. Its layers must be durable.
pub(super) fn write_record(layout: &Layout, config: &ImageConfig) -> Result<(), StoreError> {
    layout::create_directory(&layout.image(config.id))?;
    // The directory may be from a process that was killed before it synced.
    layout::sync_directory(&layout.images())?;
    layout::write(&layout.image(config.id).join(RECORD), &config.raw)
}
