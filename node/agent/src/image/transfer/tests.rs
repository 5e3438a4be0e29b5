//! Transfers between real runtimes.

use std::process;

use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use quorate_docker::testing::TestEngine;
use quorate_native::testing::{TestNode, oci_runtimes};
use quorate_runtime::archive::{self, scratch};
use serde_json::json;

use super::*;

const BASE_SIZE: usize = 1 << 20;

struct TestImage {
    id: String,
    archive: Bytes,
}

/// Builds an image with one file per layer. `test` keeps its layers apart from those of other tests.
fn image(test: &str, layers: &[&str]) -> TestImage {
    let layer = |name: &&str| {
        let size = if *name == "base" { BASE_SIZE } else { 1 };
        scratch(&[(&format!("{test}-{}-{name}", process::id()), &vec![b'x'; size])]).unwrap()
    };
    let blobs: Vec<Bytes> = layers.iter().map(layer).collect();
    let diff_ids: Vec<String> = blobs.iter().map(|blob| archive::id(blob)).collect();
    let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
    let config = json!({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).to_string();
    let list = json!([{"Config": "config", "Layers": layers}]).to_string();
    let mut files: Vec<(&str, &[u8])> = layers.iter().copied().zip(blobs.iter().map(|blob| &blob[..])).collect();
    files.extend([("config", config.as_bytes()), ("manifest.json", list.as_bytes())]);
    TestImage { id: archive::id(config.as_bytes()), archive: scratch(&files).unwrap() }
}

async fn load(runtime: &dyn Runtime, image: &TestImage) {
    runtime.import(stream::iter([Ok(image.archive.clone())]).boxed()).await.unwrap();
}

async fn delete(runtime: &dyn Runtime, image: &TestImage) {
    for local in runtime.images().await.unwrap().iter().filter(|local| local.id == image.id) {
        runtime.delete_image(local).await.unwrap();
    }
}

/// A peer that has exported an image in advance, for each number of present layers. This machine has one
/// Docker Engine, which must be both the sender and the receiver.
struct RecordedPeer {
    layers: Vec<String>,
    archives: Vec<Vec<Bytes>>,
    /// The number of present layers in each selection.
    selections: Arc<Mutex<Vec<usize>>>,
}

impl RecordedPeer {
    async fn record(sender: &dyn Runtime, image: &TestImage) -> Self {
        load(sender, image).await;
        let layers = sender.image_layers(&image.id).await.unwrap();
        let mut archives = Vec::new();
        for present in 0..=layers.len() {
            let selection = LayerSelection { present, accepts_zstd: false };
            archives.push(sender.export_layers(&image.id, selection).await.unwrap().try_collect().await.unwrap());
        }
        delete(sender, image).await;
        Self { layers, archives, selections: Arc::default() }
    }

    fn take_selections(&self) -> Vec<usize> {
        std::mem::take(&mut self.selections.lock())
    }
}

#[async_trait]
impl ImagePeers for RecordedPeer {
    async fn image(&self, _id: &str, except: &BTreeSet<String>) -> Result<(String, ImageOffer), RuntimeError> {
        if !except.is_empty() {
            return Err(RuntimeError::NotFound("no reachable node has the image".to_owned()));
        }
        let (mut archives, selections) = (self.archives.clone(), Arc::clone(&self.selections));
        let export = move |selection: LayerSelection| {
            selections.lock().push(selection.present);
            stream::iter(archives.swap_remove(selection.present)).map(Ok).boxed()
        };
        Ok(("n2".to_owned(), ImageOffer::new(self.layers.clone(), export)))
    }

    async fn is_held_by_preceding_node(&self, _id: &str) -> bool {
        false
    }
}

/// Fetches an image, checks that all its layers are intact, and removes it. Returns the bytes moved.
async fn fetch_and_delete(receiver: &dyn Runtime, peer: &RecordedPeer, image: &TestImage) -> u64 {
    let received = Arc::default();
    assert_eq!(fetch(receiver, peer, &image.id, &received).await.unwrap().0.id, image.id);
    // An export compares each layer with its digest.
    let exported: Vec<Bytes> = receiver.export(&image.id).await.unwrap().try_collect().await.unwrap();
    assert!(exported.concat().len() > BASE_SIZE);
    delete(receiver, image).await;
    received.load(Ordering::Relaxed)
}

async fn sends_only_missing_layers(test: &str, sender: &dyn Runtime, receiver: &dyn Runtime) {
    // The repeated layer is present at its first position, and missing at its second.
    let old = image(test, &["base", "repeated", "old"]);
    let new = image(test, &["base", "repeated", "new", "repeated"]);
    let peer = RecordedPeer::record(sender, &new).await;

    let whole = fetch_and_delete(receiver, &peer, &new).await;
    load(receiver, &old).await;
    let partial = fetch_and_delete(receiver, &peer, &new).await;
    assert_eq!(peer.take_selections(), [0, 2]);
    assert!(partial < whole / 10, "{partial} of {whole} bytes");
    eprintln!("{test}: {partial} of {whole} bytes");
    delete(receiver, &old).await;
}

/// The sender must not be the receiver's engine: Docker 26 keeps the layers of an image that it has exported.
async fn falls_back_to_the_whole_image(test: &str, sender: &dyn Runtime, receiver: &dyn Runtime) {
    let old = image(test, &["base", "repeated", "old"]);
    let new = image(test, &["base", "repeated", "new", "repeated"]);
    let mut peer = RecordedPeer::record(sender, &new).await;
    load(receiver, &old).await;

    // Both archives lack a layer that the receiver does not have, so nothing of the image is left.
    peer.archives[2] = peer.archives[3].clone();
    let whole = peer.archives[0].clone();
    peer.archives[0] = peer.archives[3].clone();
    let error = fetch(receiver, &peer, &new.id, &Arc::default()).await.unwrap_err();
    assert!(matches!(error, RuntimeError::Rejected(_)), "{error:?}");
    assert_eq!(peer.take_selections(), [2, 0]);
    assert_eq!(receiver.image(&new.id).await.unwrap(), None);
    assert!(receiver.image(&old.id).await.unwrap().is_some());

    // Only the first archive lacks it, as after a collection.
    let whole_size = whole.concat().len() as u64;
    peer.archives[0] = whole;
    assert!(fetch_and_delete(receiver, &peer, &new).await > whole_size);
    assert_eq!(peer.take_selections(), [2, 0]);
    delete(receiver, &old).await;
}

#[tokio::test]
async fn docker_node_sends_missing_layers_to_docker_node() {
    let engine = TestEngine::start().await;
    sends_only_missing_layers("docker-docker", &*engine.runtime, &*engine.runtime).await;
}

#[tokio::test]
async fn docker_node_sends_missing_layers_to_native_node() {
    let (engine, node) = (TestEngine::start().await, TestNode::start(oci_runtimes()[0], 44).await);
    sends_only_missing_layers("docker-native", &*engine.runtime, &node.runtime).await;
    falls_back_to_the_whole_image("docker-native-whole", &*engine.runtime, &node.runtime).await;
}

#[tokio::test]
async fn docker_node_receives_missing_layers_from_native_node() {
    let (engine, node) = (TestEngine::start().await, TestNode::start(oci_runtimes()[0], 45).await);
    sends_only_missing_layers("native-docker", &node.runtime, &*engine.runtime).await;
    falls_back_to_the_whole_image("native-docker-whole", &node.runtime, &*engine.runtime).await;
}

#[tokio::test]
async fn root_native_node_sends_missing_layers_to_native_node() {
    let sender = TestNode::start(oci_runtimes()[0], 46).await;
    let receiver = TestNode::start(oci_runtimes()[0], 47).await;
    sends_only_missing_layers("native-native", &sender.runtime, &receiver.runtime).await;
    falls_back_to_the_whole_image("native-native-whole", &sender.runtime, &receiver.runtime).await;
}
