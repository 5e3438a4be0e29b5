//! One pull for the whole site: the nodes of a new template wait for the first of them, and then fetch
//! its pinned image from that node.
//!
//! The pods' statuses are the only coordination. If they mislead, an image is merely pulled twice.
//!
//! Invariant: a node waits only while another one reports progress, or for [`HEAD_START`].

use std::time::Duration;

use quorate_objects::{kinds::PODS, node_role, object::Object, snapshot::Snapshot};
use quorate_proto::rpc::{cluster::NodeRole, image::TemplateImage};
use tokio::time::{Instant, sleep};

use super::{
    ActionError, ActionExecutor,
    image_pull::{ImageRequest, progress_prefix},
};
use crate::sync::runtime_spec::PullPolicy;

/// The time that the first node has to report progress.
const HEAD_START: Duration = Duration::from_secs(10);
/// The time after which progress that has not changed is given up on, as it is in a partition.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the image's pull on the other nodes of a template.
#[derive(Debug, PartialEq, Eq)]
enum Others {
    /// None is going to pull it.
    Idle,
    /// A node whose name precedes this one's is about to.
    Starting,
    Pulling {
        node: String,
        progress: String,
    },
}

fn observe_others(pod: &Object, image: &str, snapshot: &Snapshot) -> Others {
    let node_of = |pod: &Object| snapshot.existing_node(pod.as_pod().node_name()?);
    let Some(own) = node_of(pod) else { return Others::Idle };
    // Only a member pins an image, and only for its own architecture.
    let can_share = |node: &&Object| {
        let is_alike = node.as_node().architecture() == own.as_node().architecture();
        node.name() != own.name() && is_alike && node.as_node().is_ready() && node_role::role(node) != NodeRole::Worker
    };
    let prefix = progress_prefix(image);
    let mut others = Others::Idle;
    for sibling in snapshot.siblings(&PODS, pod).into_iter().map(|stored| &stored.object) {
        let is_pending = sibling.text(&["status", "phase"]).is_none_or(|phase| phase == "Pending");
        let Some(node) = node_of(sibling).filter(can_share).filter(|_| is_pending) else { continue };
        let statuses = ["initContainerStatuses", "containerStatuses"].map(|list| sibling.items(&["status", list]));
        let mut has_failed = false;
        for waiting in statuses.into_iter().flatten().map(|status| &status["state"]["waiting"]) {
            if let Some(progress) = waiting["message"].as_str().filter(|message| message.starts_with(&prefix)) {
                return Others::Pulling { node: node.name().to_owned(), progress: progress.to_owned() };
            }
            has_failed |= !matches!(waiting["reason"].as_str(), None | Some("ContainerCreating" | "PodInitializing"));
        }
        if !has_failed && node.name() < own.name() {
            others = Others::Starting;
        }
    }
    others
}

impl ActionExecutor {
    /// Waits while another node pulls the image of a template without a pin. Returns the pin that results.
    pub(super) async fn await_shared_pull(
        &self,
        request: ImageRequest<'_>,
    ) -> Result<Option<TemplateImage>, ActionError> {
        let ImageRequest { pod, source, image, .. } = request;
        if !source.can_pin || source.loaded.is_some() || !self.shares_pulls(request) {
            return Ok(None);
        }
        let is_local = self.runtime.image(image).await.map_err(ActionError::without_event)?.is_some();
        if source.policy == PullPolicy::Never || (is_local && source.policy != PullPolicy::Always) {
            return Ok(None);
        }
        let mut deadline = Instant::now() + HEAD_START;
        let mut last_progress = String::new();
        loop {
            if let Some(pin) = self.images.pins(pod, request.pin_name, image).own {
                return Ok(Some(pin));
            }
            let snapshot = self.images.snapshot();
            let Some(stored) = snapshot.find(&PODS, Some(&pod.namespace), &pod.name) else { return Ok(None) };
            match observe_others(&stored.object, image, &snapshot) {
                Others::Idle => return Ok(None),
                Others::Pulling { node, progress } if progress != last_progress => {
                    deadline = Instant::now() + STALL_TIMEOUT;
                    last_progress = progress;
                    self.report_pending_image(request, format!("Waiting for node {node} to pull image {image:?}"))
                        .await;
                }
                Others::Starting | Others::Pulling { .. } if Instant::now() >= deadline => return Ok(None),
                Others::Starting | Others::Pulling { .. } => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
