//! Which images this node has, for its status. Looked up at the start, when a container is made from one that was not known, when a user
//! brought some, and now and then: others may use the engine too.
//!
//! Invariant: the same images are told in the same words and order, so that a node to which nothing happened has nothing to tell.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use quorate_proto::rpc::image::ImageName;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    runtime::{Held, MARKS, Runtime},
    sync::pod_worker::RETRY,
};

/// How often it is looked although nothing happened.
const PERIOD: Duration = Duration::from_secs(300);
/// How long it is waited for others once an image has come: they are told together.
const GATHER: Duration = Duration::from_secs(1);
/// The most names that are told of one image, as in the kubelet.
const MAX_NAMES: usize = 5;

/// An image that a node has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// Its id.
    pub id: String,
    /// Its names in full, by tag and by digest; its ids if it has none, as one that a user loaded.
    pub names: Vec<String>,
    /// Bytes it takes, with what it shares with others.
    pub size: u64,
}

/// The images of a node, as far as they are known; `None` before the runtime has answered. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Inventory {
    known: watch::Sender<Option<Vec<StoredImage>>>,
    outdated: Arc<Notify>,
}

impl Inventory {
    pub(crate) fn new() -> Self {
        Self { known: watch::Sender::new(None), outdated: Arc::default() }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<Vec<StoredImage>>> {
        self.known.subscribe()
    }

    /// An image was found here.
    pub(crate) fn found(&self, id: &str) {
        let is_known = self.known.borrow().as_ref().is_some_and(|known| known.iter().any(|image| image.id == id));
        if !is_known {
            self.outdated.notify_one();
        }
    }

    /// Keeps it true until shutdown.
    pub(crate) async fn keep(self, runtime: Arc<dyn Runtime>, shutdown: CancellationToken) {
        while shutdown.run_until_cancelled(self.look(&*runtime)).await.is_some() {}
    }

    /// Looks what there is, and waits until that is to be done again.
    async fn look(&self, runtime: &dyn Runtime) {
        let pause = match runtime.images().await {
            Ok(held) => {
                let now = Some(read(&held));
                self.known.send_if_modified(|known| {
                    let differs = *known != now;
                    *known = now;
                    differs
                });
                PERIOD
            }
            Err(error) => {
                tracing::debug!(%error, "the images of this node are not known");
                RETRY
            }
        };
        tokio::select! {
            () = self.outdated.notified() => tokio::time::sleep(GATHER).await,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// The largest first.
fn read(held: &[Held]) -> Vec<StoredImage> {
    let name = |name: &String| {
        let is_mark = name.strip_prefix(MARKS).is_some_and(|rest| rest.starts_with(':'));
        Some(name.parse::<ImageName>().ok().filter(|_| !is_mark)?.to_string())
    };
    let image = |held: &Held| {
        let mut names: Vec<String> = held.names.iter().filter_map(name).collect();
        names.sort();
        names.dedup();
        names.truncate(MAX_NAMES);
        if names.is_empty() {
            names.extend(held.ids());
        }
        StoredImage { id: held.id.clone(), names, size: held.size }
    };
    let mut images: Vec<_> = held.iter().map(image).collect();
    images.sort_by(|one, two| (Reverse(one.size), &one.id).cmp(&(Reverse(two.size), &two.id)));
    images
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_told_by_their_full_names_the_largest_first() {
        let held = |id: &str, size, names: &[&str]| Held {
            id: id.to_owned(),
            size,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Held::default()
        };
        let digest = format!("web@sha256:{}", "0a".repeat(32));
        let mark = format!("{MARKS}:0123");
        let (digest, mark) = (digest.as_str(), mark.as_str());
        let told = read(&[held("sha256:1", 5, &[mark]), held("sha256:2", 9, &["web:1", digest, mark])]);
        let names: Vec<_> = told.iter().map(|image| image.names.join(" ")).collect();
        assert_eq!(names, [format!("docker.io/library/web:1 docker.io/library/{digest}"), "sha256:1".to_owned()]);
    }
}
