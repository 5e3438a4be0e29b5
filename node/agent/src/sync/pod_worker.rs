//! One pod as the agent's loop keeps it: what is remembered, what is under way, and what actions and probes come to (pure).
//!
//! Invariant: a slot is either busy, resting after a failure, or free; never two of these. Only the same is worth a pause: what failed
//! rests no longer than what the pod is made from stays as it was.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_objects::snapshot::Snapshot;
use quorate_proto::clock::Instant;
use tokio_util::sync::CancellationToken;

use crate::{
    config::Config,
    device::Given,
    eviction::ephemeral_storage,
    pod::{BoundPod, cgroup_limits::Machine, runtime_spec},
    probe::{Answer, Purpose, Verdict},
    runtime::{Container, PodRef, RuntimeError, Usage},
    status::event::{Budget, Event},
    sync::{
        backoff::Backoff,
        execute::Outcome,
        plan::{self, Action, POD},
        pod_state::{Condemned, Ending, PodMemory, Waiting},
    },
    volume::persistent::Predecessor,
};

/// How long what failed because the runtime was away is left alone.
pub(crate) const RETRY: Duration = Duration::from_secs(2);

/// The pause after it was looked how much a pod takes, in times of what that took.
const MEASURING: u32 = 20;

/// What the containers of an evicted pod get to stop, as in the kubelet.
const EVICTION: Duration = Duration::from_secs(1);

/// One pod as the loop keeps it.
pub(crate) struct Kept {
    pub(crate) reference: PodRef,
    /// `None`: its containers are here, and it is not bound here or cannot be read.
    pub(crate) bound: Option<Arc<BoundPod>>,
    pub(crate) memory: PodMemory,
    /// Slots in which something is under way.
    pub(crate) busy: BTreeSet<String>,
    /// Slots in which something failed, and until when they are left alone.
    pub(crate) resting: BTreeMap<String, Instant>,
    /// Cancelled when the pod is over: whoever fetches an image for it, or waits until a container of it has begun, then leaves off.
    pub(crate) life: CancellationToken,
    /// What the pod gets to stop, as it was last known.
    grace: Option<Duration>,
    /// Cancelled when that has become less: whoever waits for a container to stop then leaves off, and it is stopped anew.
    patience: CancellationToken,
    pub(crate) budget: Budget,
    /// What the pod was made from when it was last decided on: see [`workload::sources`].
    sources: u64,
    /// Slots in which something is under way that was begun from other sources.
    outdated: BTreeSet<String>,
    /// When it is looked how much of the disk the pod takes.
    pub(crate) measure_at: Option<Instant>,
    /// Since when that is being looked at.
    pub(crate) measuring: Option<Instant>,
    /// It was asked whether anybody still sends connections to the pod, which is to be deleted.
    asked: bool,
}

impl Kept {
    pub(crate) fn new(reference: PodRef, now: Instant) -> Self {
        Self {
            reference,
            bound: None,
            memory: PodMemory::default(),
            busy: BTreeSet::new(),
            resting: BTreeMap::new(),
            life: CancellationToken::new(),
            grace: None,
            patience: CancellationToken::new(),
            budget: Budget::new(now),
            sources: 0,
            outdated: BTreeSet::new(),
            measure_at: None,
            measuring: None,
            asked: false,
        }
    }

    /// Whether the pod is to be deleted and got connections: true once, for whoever is to make sure that it gets no more.
    pub(crate) fn leaves(&mut self) -> bool {
        let memory = &self.memory;
        let leaves = self.bound.as_ref().is_some_and(|bound| bound.deleting() && memory.got_connections(bound));
        leaves && !std::mem::replace(&mut self.asked, true)
    }

    /// Compares what the pod is made from with what it was. If a config map came, a key was added or an image was corrected, what failed
    /// without it is tried again at once.
    pub(crate) fn renew(&mut self, snapshot: &Snapshot) {
        let Some(bound) = &self.bound else { return };
        let sources = runtime_spec::sources(bound, snapshot);
        if self.sources == sources {
            return;
        }
        self.sources = sources;
        self.resting.clear();
        self.outdated.clone_from(&self.busy);
        self.memory.failures = Backoff::default();
        for container in self.memory.containers.values_mut() {
            container.failures = Backoff::default();
        }
    }

    /// Notices that the pod gets less to stop than it had: its deletion was asked for again. From now on it gets all of that, and no more.
    pub(crate) fn hurry(&mut self, now: Instant) {
        let Some(grace) = self.bound.as_ref().map(|bound| bound.grace()) else { return };
        if self.grace.replace(grace).is_some_and(|before| grace < before) {
            std::mem::take(&mut self.patience).cancel();
            (self.memory.stopping, self.memory.hurried) = (None, Some(now));
        }
    }

    /// What ends the waiting for an action.
    pub(crate) fn end_of(&self, action: &Action) -> CancellationToken {
        if matches!(action, Action::Stop { .. }) { self.patience.clone() } else { self.life.clone() }
    }

    /// Whether the pod is to end here. `bound_here`: the pods that are bound to this node.
    pub(crate) fn is_to_end(&self, bound_here: &BTreeSet<String>) -> bool {
        self.bound.as_ref().map_or_else(|| !bound_here.contains(&self.reference.uid), |bound| bound.deleting())
    }

    /// Whether something of the pod still runs, or may be about to.
    pub(crate) fn may_run(&self, seen: &[&Container]) -> bool {
        !self.busy.is_empty() || seen.iter().any(|container| container.is_at_work())
    }

    /// Why the pod is over, once nothing of it may run any more.
    pub(crate) fn over(&self, seen: &[&Container]) -> Option<&Ending> {
        self.memory.ending.as_ref().filter(|_| !self.may_run(seen))
    }

    /// What a plan for this pod is made from.
    pub(crate) const fn context<'a>(
        &'a self,
        config: &'a Config,
        snapshot: &'a Snapshot,
        now: Instant,
        machine: Machine,
        devices: &'a Given,
        predecessors: &'a [Predecessor],
    ) -> plan::Context<'a> {
        let (busy, resting) = (&self.busy, &self.resting);
        plan::Context { config, snapshot, now, machine, devices, predecessors, busy, resting }
    }

    /// Remembers what became of an action. `jitter` is any number.
    pub(crate) fn acted(&mut self, slot: &str, outcome: Outcome, now: Instant, jitter: u64) {
        self.busy.remove(slot);
        self.resting.remove(slot);
        let outdated = self.outdated.remove(slot);
        let memory = &mut self.memory;
        match outcome {
            Outcome::Done => {}
            Outcome::HolderStarted => memory.well(),
            Outcome::Mounted(mounted) => {
                memory.mounted = Some(mounted);
                memory.unmounted = false;
                memory.well();
            }
            Outcome::Unmounted => {
                memory.mounted = None;
                memory.unmounted = true;
            }
            Outcome::Started { name, attempt } => {
                // What the one before it had to rest after is none of its own: that may have ended too soon for its hook.
                self.resting.retain(|slot, _| slot.split_once('/').is_none_or(|(of, _)| of != name));
                let container = memory.containers.entry(name).or_default();
                container.trouble = None;
                container.failures = Backoff::default();
                if attempt > 0 {
                    container.restarts.failed(now);
                }
            }
            Outcome::Begun { name, id, failed } => {
                let container = memory.containers.entry(name).or_default();
                if failed.is_some() {
                    let why = "FailedPostStartHook".to_owned();
                    container.condemned = Some(Condemned { id: id.clone(), why, grace: None });
                }
                container.begun = Some(id);
            }
            Outcome::Limited { name, id, limits } => {
                memory.containers.entry(name).or_default().limited = Some((id, limits));
            }
            Outcome::Unavailable(error) => {
                tracing::warn!(pod = %self.reference.name, %error, "not done; trying again");
                self.resting.insert(slot.to_owned(), now + RETRY);
                self.trouble(slot, Waiting::new("ContainerCreating", error.to_string()));
            }
            // It failed with what is no longer so.
            Outcome::Failed(waiting) if outdated => self.trouble(slot, waiting),
            Outcome::Failed(mut waiting) => {
                let failures = match memory.containers.get_mut(slot) {
                    Some(container) => &mut container.failures,
                    None => &mut memory.failures,
                };
                if waiting.reason == "ErrImagePull" && !failures.wait().is_zero() {
                    let bound = self.bound.as_ref();
                    let container =
                        bound.and_then(|bound| bound.containers().find(|(container, _)| container.name == slot));
                    let image = container.and_then(|(container, _)| container.image.as_deref()).unwrap_or_default();
                    waiting.reason = "ImagePullBackOff";
                    waiting.message = format!("Back-off pulling image {image:?}: ErrImagePull: {}", waiting.message);
                }
                // Some of a pod's failures are months apart.
                failures.forgive(now);
                failures.failed(now);
                // Up to a tenth more, so that a whole rack does not ask a registry in one breath.
                let tenth = u64::try_from(failures.wait().as_millis() / 10).unwrap_or(0).max(1);
                let until = failures.until(now) + Duration::from_millis(jitter % tenth);
                self.resting.insert(slot.to_owned(), until);
                self.trouble(slot, waiting);
            }
        }
    }

    fn trouble(&mut self, slot: &str, waiting: Waiting) {
        if slot == POD {
            self.memory.trouble = Some(waiting);
        } else if let Some(container) = self.memory.containers.get_mut(slot) {
            container.trouble = Some(waiting);
        }
    }

    /// Whether to look now how much of the disk the pod takes: only if there is a limit to that, and now and then.
    pub(crate) fn measures(&mut self, now: Instant) -> bool {
        let limited = |bound: &BoundPod| !bound.deleting() && !bound.ended() && ephemeral_storage::is_limited(bound);
        if self.measuring.is_some() || !self.bound.as_deref().is_some_and(limited) {
            self.measure_at = None;
            return false;
        }
        let due = *self.measure_at.get_or_insert(now + ephemeral_storage::EVERY) <= now;
        if due {
            (self.measure_at, self.measuring) = (None, Some(now));
        }
        due
    }

    /// Takes how much of the disk the pod was found to take. If that is too much, it is evicted.
    pub(crate) fn measured(&mut self, usage: Result<Usage, RuntimeError>, now: Instant) {
        // A large volume takes long to look through: that is not to keep the node busy.
        let took = self.measuring.take().map(|began| now.since(began)).unwrap_or_default();
        self.measure_at = Some(now + ephemeral_storage::EVERY.max(took * MEASURING));
        let usage = match usage {
            Ok(usage) => usage,
            Err(error) => {
                tracing::debug!(pod = %self.reference.name, %error, "what it takes of the disk is not known");
                return;
            }
        };
        let excess = self.bound.as_ref().and_then(|bound| ephemeral_storage::excess(bound, &usage));
        if let Some(message) = excess {
            let ending = Ending { reason: "Evicted", message, grace: Some(EVICTION) };
            self.memory.ending.get_or_insert(ending);
        }
    }

    /// Takes a probe's answer; returns what is to be told about it.
    pub(crate) fn checked(
        &mut self,
        name: &str,
        id: &str,
        purpose: Purpose,
        answer: Result<Answer, RuntimeError>,
        now: Instant,
    ) -> Option<Event> {
        let memory = self.memory.containers.get_mut(name)?;
        let (_, health) = memory.health.as_mut().filter(|(of, _)| of == id)?;
        let probe = health.probe(purpose)?;
        let answer = match answer {
            Ok(answer) => answer,
            Err(error) => {
                tracing::debug!(container = name, %error, "a probe could not be made");
                probe.undecided(now);
                return None;
            }
        };
        let (verdict, grace) = (probe.answer(answer.is_ok(), now), probe.grace());
        if verdict == Verdict::Fails && purpose != Purpose::Readiness {
            let probe = purpose.name().to_ascii_lowercase();
            let why = format!("Container {name} failed {probe} probe, will be restarted");
            memory.condemned = Some(Condemned { id: id.to_owned(), why, grace });
        }
        let event = match answer {
            Ok(warning) => Event::warning("ProbeWarning", format!("{} probe warning: {}", purpose.name(), warning?)),
            Err(why) => Event::warning("Unhealthy", format!("{} probe failed: {why}", purpose.name())),
        };
        Some(event.of(&format!("spec.containers{{{name}}}")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::probe::Health;

    fn pod() -> PodRef {
        PodRef { namespace: "shop".into(), name: "web".into(), uid: "1".into() }
    }

    #[test]
    fn the_hook_of_a_container_does_not_wait_because_the_one_before_it_ended_too_soon_for_its_own() {
        let now = Instant(Duration::from_secs(100));
        let mut kept = Kept::new(pod(), now);
        for slot in ["web/postStart", "proxy/postStart"] {
            let refused = Waiting::new("CreateContainerError", "the container is not running");
            kept.acted(slot, Outcome::Failed(refused), now, 0);
        }
        kept.acted("web", Outcome::Started { name: "web".into(), attempt: 1 }, now, 0);
        assert_eq!(kept.resting.into_keys().collect::<Vec<_>>(), ["proxy/postStart"]);
    }

    #[test]
    fn a_probe_that_passes_with_a_warning_passes_and_is_told() {
        let now = Instant(Duration::from_secs(100));
        let container = json!({"name": "web", "readinessProbe": {"httpGet": {"port": 80}}});
        let mut health = Health::new(&serde_json::from_value(container).unwrap(), now);
        health.probe(Purpose::Readiness).unwrap().begin(now);
        let mut kept = Kept::new(pod(), now);
        kept.memory.containers.entry("web".into()).or_default().health = Some(("id".into(), health));
        let event = kept.checked("web", "id", Purpose::Readiness, Ok(Ok(Some("it leads away".into()))), now).unwrap();
        assert_eq!((event.reason, event.message.as_str()), ("ProbeWarning", "Readiness probe warning: it leads away"));
        assert!(kept.memory.containers["web"].health.as_ref().unwrap().1.ready());
    }
}
