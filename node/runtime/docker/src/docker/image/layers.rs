//! Layers of the classic image store that belong to no image.
//!
//! The engine registers an image's layers before the image. After a crash in between, it keeps the
//! layers, lists them nowhere, and reuses them for the next image with the same digests.
//!
//! It has no call that removes a layer. But a load takes a reference on each layer that exists, and
//! when the load fails, the engine deletes those layers that have no other reference.
//!
//! Invariant: the engine's files are only read. Layers of images and containers are never affected.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use bollard::{models::SystemInfo, query_parameters::ImportImageOptionsBuilder};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_image::document::MAX_LAYERS;
use quorate_runtime::{
    RuntimeError,
    archive::{self, scratch},
    host::blocking,
};
use serde_json::json;

use crate::docker::{Docker, OPERATION_TIMEOUT};

/// Returns the directory that has a subdirectory for each layer, named after its chain ID.
pub(super) fn database(engine: &SystemInfo) -> PathBuf {
    let root = Path::new(engine.docker_root_dir.as_deref().unwrap_or_default());
    root.join("image").join(engine.driver.as_deref().unwrap_or_default()).join("layerdb/sha256")
}

/// Lists the chain IDs in the database. An engine with the containerd store has none.
pub(super) fn chain_ids(database: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(database).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns how many of an image's layers, lowest first, are among the `stored` chain IDs. Returns
/// `None` if there are none at all, because the database is then unreadable or not in use.
pub(super) fn count_stored(stored: &BTreeSet<String>, layers: &[String]) -> Option<usize> {
    if stored.is_empty() {
        return None;
    }
    let mut parent: Option<String> = None;
    for (count, layer) in layers.iter().enumerate() {
        let chain_id = match &parent {
            Some(parent) => archive::id(format!("{parent} {layer}").as_bytes()),
            None => layer.clone(),
        };
        if !stored.contains(chain_id.trim_start_matches("sha256:")) {
            return Some(count);
        }
        parent = Some(chain_id);
    }
    Some(layers.len())
}

/// Returns the digests of a layer and its ancestors, lowest first, or `None` if one is unreadable.
pub(super) fn ancestry(database: &Path, chain_id: &str) -> Option<Vec<String>> {
    let mut digests = Vec::new();
    let mut layer = database.join(chain_id);
    for _ in 0..MAX_LAYERS {
        digests.insert(0, fs::read_to_string(layer.join("diff")).ok()?);
        let Ok(parent) = fs::read_to_string(layer.join("parent")) else { return Some(digests) };
        layer = database.join(parent.strip_prefix("sha256:")?);
    }
    None
}

/// Builds an archive that names these layers and one that cannot exist, and contains none of them.
fn unloadable_archive(layers: &[String]) -> io::Result<Bytes> {
    let mut digests = layers.to_vec();
    digests.push(format!("sha256:{}", "0".repeat(64)));
    let files = vec!["quorate-releases-unused-layers"; digests.len()];
    let config = json!({"os": "linux", "rootfs": {"type": "layers", "diff_ids": digests}}).to_string();
    let manifest = json!([{"Config": "config.json", "Layers": files}]).to_string();
    scratch(&[("config.json", config.as_bytes()), ("manifest.json", manifest.as_bytes())])
}

impl Docker {
    /// Lists the chain IDs of the layers that the engine would reuse.
    pub(super) async fn stored_layers(&self) -> Result<BTreeSet<String>, RuntimeError> {
        let directory = database(&self.storage_info().await?);
        blocking(move || Ok(chain_ids(&directory))).await
    }

    /// Makes the engine delete those of these layers, lowest first, that nothing references.
    pub(super) async fn release_unused_layers(&self, layers: &[String]) -> Result<(), RuntimeError> {
        let archive =
            unloadable_archive(layers).map_err(|error| RuntimeError::host("failed to release unused layers", error))?;
        let body = stream::iter([Ok::<Bytes, io::Error>(archive)]).boxed();
        let options = ImportImageOptionsBuilder::new().quiet(true).build();
        let client = self.client().await?.with_timeout(OPERATION_TIMEOUT);
        // The only response is the expected error.
        let responses = client.import_image_stream(options, body, None).boxed().count();
        let late = |_| super::timeout("releasing unused layers", OPERATION_TIMEOUT);
        tokio::time::timeout(OPERATION_TIMEOUT, responses).await.map(drop).map_err(late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_is_stored_only_above_its_own_parents() {
        let second = archive::id(b"sha256:a sha256:b").replace("sha256:", "");
        let stored = BTreeSet::from(["a".to_owned(), second]);
        for (digests, expected) in [("ab", 2), ("abc", 2), ("ac", 1), ("ba", 0), ("", 0)] {
            let layers: Vec<String> = digests.chars().map(|digest| format!("sha256:{digest}")).collect();
            assert_eq!(count_stored(&stored, &layers), Some(expected), "{digests}");
            assert_eq!(count_stored(&BTreeSet::new(), &layers), None, "{digests}");
        }
    }

    #[test]
    fn ancestry_lists_the_lowest_layer_first() {
        let database = tempfile::tempdir().unwrap();
        for (chain_id, parent) in [("a", None), ("b", Some("a")), ("c", Some("missing")), ("d", Some("d"))] {
            let layer = database.path().join(chain_id);
            fs::create_dir(&layer).unwrap();
            fs::write(layer.join("diff"), chain_id.to_uppercase()).unwrap();
            if let Some(parent) = parent {
                fs::write(layer.join("parent"), format!("sha256:{parent}")).unwrap();
            }
        }
        assert_eq!(chain_ids(database.path()).len(), 4);
        assert_eq!(ancestry(database.path(), "b").unwrap(), ["A", "B"]);
        assert_eq!(ancestry(database.path(), "c"), None);
        assert_eq!(ancestry(database.path(), "d"), None);
    }
}
