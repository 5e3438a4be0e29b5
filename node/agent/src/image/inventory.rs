//! Image inventory for the node's `status.images`.
//!
//! The list is refreshed at startup, when a container uses an unlisted image and after an import.
//! It is also refreshed periodically, because other clients may use the engine.
//!
//! Invariant: the same images always produce the same list in the same order, so an idle node sends
//! no status updates.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use quorate_proto::{limits::backoff::Backoff, rpc::image::ImageName};
use quorate_runtime::{LocalImage, OWNERSHIP_TAG_REPOSITORY, RUNTIME_RETRY_DELAY, Runtime};
use quorate_task::{Closed, Next, Pass, PassResult, Task, TaskError};
use tokio::sync::{Notify, watch};

/// Interval of the periodic refresh.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// Delay after a new image appears, so that several are reported together.
const COALESCE_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of names reported per image, as in the kubelet.
const MAX_NAMES: usize = 5;

/// An image present on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// The image ID.
    pub id: String,
    /// Fully qualified names, by tag and by digest. An image without names, such as a loaded one,
    /// lists its IDs.
    pub names: Vec<String>,
    /// Size in bytes, including layers shared with other images.
    pub size: u64,
}

/// The node's known images, or `None` until the runtime has responded. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Inventory {
    known: watch::Sender<Option<Vec<StoredImage>>>,
    outdated: Arc<Notify>,
}

/// Keeps the inventory up to date.
pub(crate) struct InventoryRefresh {
    pub(crate) inventory: Inventory,
    pub(crate) runtime: Arc<dyn Runtime>,
}

impl Task for InventoryRefresh {
    const STALL_TIMEOUT: Duration = Duration::from_mins(5);
    const RETRY: Backoff = Backoff::fixed(RUNTIME_RETRY_DELAY);
    const FAILS_ROUTINELY: bool = true;

    async fn wait_for_work(&mut self) -> Result<(), Closed> {
        self.inventory.outdated.notified().await;
        tokio::time::sleep(COALESCE_DELAY).await;
        Ok(())
    }

    async fn run_once(&mut self, _: &Pass) -> PassResult {
        let images = Some(to_inventory(&self.runtime.images().await.map_err(TaskError::new)?));
        self.inventory.known.send_if_modified(|known| std::mem::replace(known, images) != *known);
        Ok(Next::After(REFRESH_INTERVAL))
    }
}

impl Inventory {
    pub(crate) fn new() -> Self {
        Self { known: watch::Sender::new(None), outdated: Arc::default() }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<Vec<StoredImage>>> {
        self.known.subscribe()
    }

    /// Records that an image is present, and triggers a refresh if it is not listed yet.
    pub(crate) fn record_present(&self, id: &str) {
        let is_known = self.known.borrow().as_ref().is_some_and(|known| known.iter().any(|image| image.id == id));
        if !is_known {
            self.outdated.notify_one();
        }
    }
}

/// Converts the runtime's images to inventory entries, largest first.
fn to_inventory(local: &[LocalImage]) -> Vec<StoredImage> {
    let name = |name: &String| {
        let is_mark = name.strip_prefix(OWNERSHIP_TAG_REPOSITORY).is_some_and(|rest| rest.starts_with(':'));
        Some(name.parse::<ImageName>().ok().filter(|_| !is_mark)?.to_string())
    };
    let image = |local: &LocalImage| {
        let mut names: Vec<String> = local.names.iter().filter_map(name).collect();
        names.sort();
        names.dedup();
        names.truncate(MAX_NAMES);
        if names.is_empty() {
            names.extend(local.ids());
        }
        StoredImage { id: local.id.clone(), names, size: local.size }
    };
    let mut images: Vec<_> = local.iter().map(image).collect();
    images.sort_by(|one, two| (Reverse(one.size), &one.id).cmp(&(Reverse(two.size), &two.id)));
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_listed_by_full_name_largest_first() {
        let local = |id: &str, size, names: &[&str]| LocalImage {
            id: id.to_owned(),
            size,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..LocalImage::default()
        };
        let digest = format!("web@sha256:{}", "0a".repeat(32));
        let mark = format!("{OWNERSHIP_TAG_REPOSITORY}:0123");
        let (digest, mark) = (digest.as_str(), mark.as_str());
        let listed = to_inventory(&[local("sha256:1", 5, &[mark]), local("sha256:2", 9, &["web:1", digest, mark])]);
        let names: Vec<_> = listed.iter().map(|image| image.names.join(" ")).collect();
        assert_eq!(names, [format!("docker.io/library/web:1 docker.io/library/{digest}"), "sha256:1".to_owned()]);
    }
}
