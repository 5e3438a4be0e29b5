//! Import of an archive, in the classic format of `docker save` or as an OCI layout.
//!
//! The entries may come in any order, so every file becomes a blob of the lease first. Only the
//! config is trusted to say what an image consists of.

use std::{
    collections::BTreeSet,
    io::{self, Read},
};

use quorate_tar::{Dialect, Kind, compression::Compression};

use super::{
    contents::Contents,
    entries::Entries,
    error::{ArchiveError, MAX_DOCUMENTS, MAX_METADATA_SIZE, MAX_PATH_LEN},
    listing::{self, DOCKER_LIST, Documents, ListedImage, OCI_LIST},
};
use crate::{
    config::ImageConfig,
    digest::Digest,
    document::MAX_DOCUMENT_SIZE,
    manifest::Document,
    store::{Lease, StoreError},
};

/// An image that was in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedImage {
    /// The image ID.
    pub id: Digest,
    /// The image's tags in the archive. They are neither validated nor applied.
    pub names: Vec<String>,
    /// The architecture that the config names. Empty if it names none.
    pub architecture: String,
}

/// Imports the images in an archive, which is read to its end. They are durable on return, and
/// pinned until the lease ends. No name is added or moved.
///
/// The archive may leave out a layer that the store has with the same layers below it.
///
/// # Errors
/// Fails if the archive is invalid or exceeds a limit, or on an I/O error. If a layer is invalid,
/// the images that are listed before its own remain imported.
pub fn import(lease: &Lease<'_>, input: impl Read) -> Result<Vec<ImportedImage>, ArchiveError> {
    let received = receive(lease, input)?;
    let listed = list_images(lease, &received)?;
    // All images are checked before the first is unpacked. Configs are read twice, so that only one
    // is in memory at a time.
    let mut available = BTreeSet::new();
    for image in &listed {
        check_layers(lease, image, &mut available)?;
    }
    let mut imported = Vec::new();
    for image in listed {
        let config = read_config(lease, image.id)?;
        let aliases = listing::aliases(image.id, &received.documents, lease.machine());
        lease.commit_blobs(&config, &image.blobs, &aliases, &mut |_| true)?;
        imported.push(ImportedImage { id: image.id, names: image.names, architecture: config.architecture });
    }
    Ok(imported)
}

/// What is known of an archive once it has been read.
#[derive(Default)]
struct Received {
    contents: Contents,
    documents: Documents,
    /// The total size of `documents` in bytes.
    metadata_size: usize,
}

impl Received {
    /// Keeps a file if it is a manifest or an index. Most small files are neither.
    fn add_if_document(&mut self, file: Vec<u8>) -> Result<(), ArchiveError> {
        let Ok(document) = Document::parse(file) else { return Ok(()) };
        self.metadata_size += document.raw.len();
        if self.metadata_size > MAX_METADATA_SIZE {
            return Err(ArchiveError::TooMany { what: "bytes of manifests", limit: MAX_METADATA_SIZE });
        }
        if self.documents.len() == MAX_DOCUMENTS {
            return Err(ArchiveError::TooMany { what: "manifests", limit: MAX_DOCUMENTS });
        }
        self.documents.insert(document.digest, document);
        Ok(())
    }
}

fn receive(lease: &Lease<'_>, input: impl Read) -> Result<Received, ArchiveError> {
    let (Compression::None, input) = Compression::peek(input)? else {
        return Err(ArchiveError::Compressed);
    };
    let mut entries = Entries::new(input, Dialect::Go);
    let mut received = Received::default();
    while let Some(entry) = entries.next_entry()? {
        if entry.name.len() > MAX_PATH_LEN {
            return Err(ArchiveError::PathTooLong);
        }
        match &entry.kind {
            Kind::File { size } => receive_file(lease, &entry.name, *size, entries.content(), &mut received)?,
            _ => received.contents.add_link(&entry)?,
        }
    }
    entries.finish()?;
    Ok(received)
}

fn receive_file(
    lease: &Lease<'_>,
    name: &str,
    size: u64,
    content: impl Read,
    received: &mut Received,
) -> Result<(), ArchiveError> {
    let digest = lease.receive(size, content).map_err(|error| match error {
        StoreError::SizeMismatch(_) => ArchiveError::Read(io::ErrorKind::UnexpectedEof.into()),
        StoreError::Receive(source) => ArchiveError::Read(source),
        other => other.into(),
    })?;
    // The archive's own index differs from one export to the next, and is no alias.
    let is_index = name.trim_start_matches("./") == OCI_LIST;
    if size <= MAX_DOCUMENT_SIZE && !is_index {
        received.add_if_document(lease.read_document("manifest", digest)?)?;
    }
    received.contents.add_file(name, digest)
}

fn list_images(lease: &Lease<'_>, received: &Received) -> Result<Vec<ListedImage>, ArchiveError> {
    let Received { contents, documents, .. } = received;
    // Docker's list is preferred, because it names the platform whose layers were saved.
    if let Some(list) = contents.resolve(DOCKER_LIST)? {
        return listing::from_docker_list(&lease.read_document(DOCKER_LIST, list)?, contents);
    }
    let list = contents.resolve(OCI_LIST)?.ok_or(ArchiveError::NoImages)?;
    listing::from_oci_list(lease.read_document(OCI_LIST, list)?, contents, documents, lease.machine())
}

fn read_config(lease: &Lease<'_>, id: Digest) -> Result<ImageConfig, ArchiveError> {
    Ok(ImageConfig::parse(lease.read_document("image config", id)?)?)
}

/// Checks that each layer of an image is in the archive or the store, and adds it to `available`.
fn check_layers(lease: &Lease<'_>, image: &ListedImage, available: &mut BTreeSet<Digest>) -> Result<(), ArchiveError> {
    let config = read_config(lease, image.id)?;
    config.check_layer_count(image.blobs.len())?;
    let chain_ids = config.chain_ids();
    available.extend(lease.pin_layers(&chain_ids)?);
    for ((chain_id, diff_id), blob) in chain_ids.into_iter().zip(config.diff_ids).zip(&image.blobs) {
        if blob.is_none() && !available.contains(&chain_id) {
            return Err(StoreError::NoLayer(diff_id).into());
        }
        available.insert(chain_id);
    }
    Ok(())
}
