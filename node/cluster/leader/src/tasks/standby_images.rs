//! Leader task that makes nodes fetch the standby copies of images.
//!
//! The copies are recorded only in memory. A new leader asks again, and a node that already has the
//! image verifies it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_control::{StandbyImage, standby_images};
use quorate_objects::{
    kinds::{IMAGES, NODES, PODS, STANDBYS},
    node_role::{self, NodeRole},
    snapshot::Snapshot,
};
use quorate_offload::offload;
use quorate_proto::{clock::Instant, error::ApiError};
use quorate_task::{Next, Pass, PassResult, Task};

use super::LeaderTasks;

/// Minimum interval between passes.
const INTERVAL: Duration = Duration::from_secs(1);
/// Additional interval per image, because planning reads a pod and a template for each.
const INTERVAL_PER_IMAGE: Duration = Duration::from_millis(10);
/// Delay before a failed transfer is repeated. It grows with each failure, up to [`MAX_RETRY_DELAY`].
const RETRY_DELAY: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);
/// Interval at which a member's copy is checked, because other clients of its engine can remove it. The
/// check reads the whole image, so it also finds damage.
const RECHECK_INTERVAL: Duration = Duration::from_hours(6);
/// Number of consecutive failures after which the task reports a missing copy.
const REPORTED_FAILURES: u32 = 3;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Placement {
    image: String,
    node: String,
}

/// The latest request for one [`Placement`].
struct Attempt {
    at: Instant,
    /// Number of consecutive failures.
    failures: u32,
    /// `None` if the node has the image.
    error: Option<ApiError>,
}

impl Attempt {
    fn is_due(&self, is_member: bool, now: Instant) -> bool {
        if self.error.is_some() {
            return now.since(self.at) >= RETRY_DELAY.saturating_mul(self.failures).min(MAX_RETRY_DELAY);
        }
        // A worker removes its copy only if its disk is nearly full and a member has the image.
        // Sending it again would fill that disk again.
        is_member && now.since(self.at) >= RECHECK_INTERVAL
    }
}

/// Keeps the standby copies.
pub(super) struct StandbyCopier {
    leader: Arc<LeaderTasks>,
    seen: Snapshot,
    needed: BTreeSet<StandbyImage>,
    attempts: BTreeMap<Placement, Attempt>,
}

impl StandbyCopier {
    pub(super) fn new(leader: &Arc<LeaderTasks>) -> Self {
        Self {
            leader: Arc::clone(leader),
            seen: Snapshot::default(),
            needed: BTreeSet::new(),
            attempts: BTreeMap::new(),
        }
    }
}

impl Task for StandbyCopier {
    const FAILS_ROUTINELY: bool = true;

    async fn start(&mut self) -> Next {
        Next::After(INTERVAL)
    }

    async fn run_once(&mut self, pass: &Pass) -> PassResult {
        let snapshot = Arc::clone(&self.leader.snapshots.borrow());
        let previous = self.needed.clone();
        if has_changed(&self.seen, &snapshot) {
            self.needed = offload(|| standby_images(&snapshot));
            let wanted: BTreeSet<Placement> = self.needed.iter().flat_map(placements).collect();
            self.attempts.retain(|placement, _| wanted.contains(placement));
        }
        self.seen = Snapshot::clone(&snapshot);

        // A need that lasts for only one pass comes from pods that are being scheduled or replaced.
        for image in self.needed.intersection(&previous) {
            let _transfer = pass.exempt();
            if let Err(problem) = copy(&self.leader, image, &snapshot, &mut self.attempts).await {
                pass.failed(format!("no standby copy: {}: {}", problem.what, problem.because));
            }
        }
        let images = u32::try_from(self.needed.len()).unwrap_or(u32::MAX);
        Ok(Next::After(INTERVAL + INTERVAL_PER_IMAGE.saturating_mul(images)))
    }
}

fn has_changed(seen: &Snapshot, snapshot: &Snapshot) -> bool {
    snapshot.differs_widely_from(seen)
        || snapshot
            .changes_since(seen)
            .any(|change| [&PODS, &NODES, &IMAGES, &STANDBYS].iter().any(|kind| kind.matches_key(change.key)))
}

fn placements(image: &StandbyImage) -> Vec<Placement> {
    image.candidates.iter().map(|node| Placement { image: image.id.clone(), node: node.clone() }).collect()
}

/// Asks the candidates in turn until enough of them have the image. Fails with the last error if a
/// copy has been missing for several attempts.
async fn copy(
    leader: &LeaderTasks,
    image: &StandbyImage,
    snapshot: &Snapshot,
    attempts: &mut BTreeMap<Placement, Attempt>,
) -> Result<(), ApiError> {
    let mut placements = placements(image);
    // Existing copies come first, so that a better candidate that returns causes no transfer.
    placements.sort_by_key(|placement| attempts.get(placement).is_none_or(|attempt| attempt.error.is_some()));
    let (mut copies, mut outcome) = (0, Ok(()));
    for placement in placements {
        let node = snapshot.find(&NODES, None, &placement.node);
        let is_member = node.is_some_and(|node| node_role::role(&node.object) == NodeRole::Member);
        if attempts.get(&placement).is_none_or(|attempt| attempt.is_due(is_member, leader.clock.now())) {
            let error = leader.images.fetch_on(&placement.node, &placement.image).await.err();
            let mut failures = 0;
            if let Some(error) = &error {
                tracing::info!(id = %image.id, node = %placement.node, why = %error.because, "failed to make a standby copy");
                failures = attempts.get(&placement).map_or(0, |attempt| attempt.failures).saturating_add(1);
            }
            attempts.insert(placement.clone(), Attempt { at: leader.clock.now(), failures, error });
        }
        let Some(attempt) = attempts.get(&placement) else { continue };
        match &attempt.error {
            None => copies += 1,
            Some(error) if attempt.failures >= REPORTED_FAILURES => outcome = Err(error.clone()),
            Some(_) => {}
        }
        if copies >= image.missing {
            return Ok(());
        }
    }
    outcome
}
