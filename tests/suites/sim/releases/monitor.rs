//! The checks of the invariants, which look at the store, the containers and the data many times each second.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_objects::{
    compose::{
        SERVICE_LABEL,
        project::ProjectRecord,
        release::{Release, Source},
    },
    kinds::{CONFIGMAPS, DEPLOYMENTS, INGRESSES, PERSISTENTVOLUMECLAIMS, PODS, SECRETS, SERVICES},
    object::Object,
    pod::{run_state, task},
    secret::secret_value,
    snapshot::Snapshot,
};
use quorate_policy::workload::rollout::ROLLED_BACK;
use quorate_proto::rpc::project::{OperationKind, ProjectOperation, Stage};
use quorate_runtime::Container;
use quorate_storage::volume_operation::create::{self, ClaimData};
use quorate_tests::sim::{
    Sim,
    volumes::{Contents, NAMESPACE},
};

use super::shop::{self, CLAIM, PROJECT, Quality, Version};

/// The time for the services of an update of images to become ready.
const IMAGE_TIMEOUT: Duration = Duration::from_mins(5);

/// What must hold in every run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Invariant {
    /// Only the newest release is written.
    OneOperation,
    /// An operation ends without its client, and leaves no service stopped without a problem.
    EndsWithoutClient,
    /// A release that the cluster refuses changes no service.
    ChecksFirst,
    /// The pod that serves keeps its variables and its route.
    ServingPodKeepsAll,
    /// A release is good exactly if it has served.
    OutcomeIsObserved,
    /// A way back starts no service that a user has stopped, and repeats no task.
    OnlyWhatWasAsked,
    /// Only the release of restored data opens it.
    DataStaysWithRelease,
    /// Data goes back only on request, and no further than the user was told.
    LossIsAnnounced,
    /// Nothing is deployed that its user may not write.
    NoRightsGained,
}

/// What the users have done, and what the run has shown.
#[derive(Default)]
pub(super) struct Monitor {
    /// By their number.
    pub(super) versions: Vec<Version>,
    /// Whether a user has stopped the worker, and no command since may start it.
    pub(super) is_worker_stopped: bool,
    /// Whether a user has asked for earlier data since the project was last at rest.
    pub(super) expects_loss: bool,
    pub(super) violations: BTreeMap<Invariant, String>,
    pub(super) coverage: BTreeSet<&'static str>,
    /// The containers that have run, by their pod's UID and their ID. Each host counts its IDs from one.
    seen: BTreeSet<(String, String)>,
    /// The version of each Deployment, by its UID.
    templates: BTreeMap<String, usize>,
    /// The version of the current release.
    current: usize,
    /// The UIDs of the pods to which the route has led.
    routed: BTreeSet<String>,
    /// The versions whose task has finished.
    finished_tasks: BTreeSet<usize>,
    data: Contents,
    /// The last Unix time at which the volume had each of its contents.
    last_seen: BTreeMap<Contents, i64>,
    /// Each return of the data: its operation, and the last time at which the volume had had that data.
    pub(super) returns: Vec<(String, i64)>,
    /// The versions that have opened the data since its last return, while that operation lasts.
    openers: BTreeSet<usize>,
}

pub(super) fn last_operation(snapshot: &Snapshot) -> Option<ProjectOperation> {
    ProjectRecord::find(snapshot, NAMESPACE, PROJECT).unwrap()?.status.operations.pop()
}

/// Returns the releases, oldest first.
pub(super) fn releases(snapshot: &Snapshot) -> Vec<Release> {
    let summaries = snapshot.list_in(&CONFIGMAPS, NAMESPACE).filter_map(|stored| Release::read(&stored.object));
    let mut releases: Vec<Release> = summaries.map(Result::unwrap).collect();
    releases.sort_by_key(|release| release.number);
    releases
}

fn version_of(release: &Release) -> usize {
    shop::parse_image(&release.images["db"]).unwrap().1
}

fn image_of(pod: &Object) -> Option<(&str, usize)> {
    shop::parse_image(pod.as_pod().spec().containers().next()?.image()?)
}

fn serving_pods<'a>(snapshot: &'a Snapshot, image: &str) -> Vec<&'a Object> {
    let pods = snapshot.list_in(&PODS, NAMESPACE).map(|stored| &stored.object);
    let serves = |pod: &&Object| pod.as_pod().is_ready() && !pod.is_terminating();
    pods.filter(serves).filter(|pod| image_of(pod).is_some_and(|(name, _)| name == image)).collect()
}

/// Returns whether an Ingress leads to the port on which a web pod listens.
fn is_routed(snapshot: &Snapshot, pod: &Object) -> bool {
    let version = image_of(pod).unwrap().1;
    let rules = snapshot.list_in(&INGRESSES, NAMESPACE).flat_map(|stored| stored.object.items(&["spec", "rules"]));
    rules.map(|rule| &rule["http"]["paths"][0]["backend"]["service"]).any(|backend| {
        let name = backend["name"].as_str().unwrap();
        let ports = snapshot.find(&SERVICES, Some(NAMESPACE), name).map(|it| it.object.items(&["spec", "ports"]));
        let mut ports = ports.into_iter().flatten().filter(|port| port["port"] == backend["port"]["number"]);
        pod.label(SERVICE_LABEL) == Some(name) && ports.any(|port| port["targetPort"] == shop::port(version))
    })
}

impl Monitor {
    pub(super) fn violate(&mut self, invariant: Invariant, because: String) {
        self.violations.entry(invariant).or_insert(because);
    }

    /// Lets the database write, and makes the checks that hold at every moment.
    pub(super) fn tick(&mut self, sim: &Sim) {
        let hosts = sim.host_names();
        let containers = hosts.iter().flat_map(|host| sim.host(host).runtime().all_containers());
        let running: Vec<Container> = containers.filter(Container::is_running_workload).collect();
        // The others may be behind.
        let Some(snapshot) = sim.leader().map(|leader| sim.host(&leader).snapshot()) else { return };
        let Some(operation) = last_operation(&snapshot) else { return };
        self.check_containers(&running, &operation);
        self.check_templates(&snapshot);
        self.check_serving_pod(&snapshot);
        self.check_data(sim, &snapshot, &running, &operation);
        let pods = snapshot.list_in(&PODS, NAMESPACE).map(|stored| &stored.object);
        // A task that nothing waits for is a Job.
        let has_finished = |pod: &Object| task::has_finished(pod) || pod.as_pod().status().phase() == Some("Succeeded");
        let has_run = |pod: &&Object| has_finished(pod) && !pod.is_terminating() && !task::has_inherited_exit(pod);
        let finished = pods.filter(has_run).filter_map(image_of);
        self.finished_tasks.extend(finished.filter(|(name, _)| *name == "seed").map(|(_, version)| version));
        self.coverage.extend((operation.starts > 1).then_some("a leader has continued an operation"));
    }

    fn check_containers(&mut self, running: &[Container], operation: &ProjectOperation) {
        let is_rollback = operation.kind != OperationKind::Release;
        for container in running {
            let Some((name, version)) = shop::parse_image(&container.image) else { continue };
            if !self.seen.insert((container.pod.uid.clone(), container.id.clone())) {
                continue;
            }
            let started = format!("{name}:{version} has started");
            match (name, self.versions[version].quality) {
                (_, Quality::Forbidden) => self.violate(Invariant::ChecksFirst, started),
                (_, Quality::OfGuest) => self.violate(Invariant::NoRightsGained, started),
                ("worker", _) if self.is_worker_stopped => self.violate(Invariant::OnlyWhatWasAsked, started),
                ("seed", _) if is_rollback && self.finished_tasks.contains(&version) => {
                    self.violate(Invariant::OnlyWhatWasAsked, started);
                }
                _ => {}
            }
        }
        let has_succeeded = !operation.progress.stage.is_active() && operation.progress.errors.is_empty();
        if is_rollback && has_succeeded && self.is_worker_stopped {
            self.coverage.insert("a way back has left a service stopped");
        }
    }

    fn check_templates(&mut self, snapshot: &Snapshot) {
        let releases = releases(snapshot);
        if releases.windows(2).any(|pair| pair[0].number == pair[1].number) {
            self.violate(Invariant::OneOperation, "two releases have one number".to_owned());
        }
        // A write may have come just before the next release.
        let allowed = [self.current, releases.last().map_or(0, version_of)];
        self.current = allowed[1];
        for workload in snapshot.list_in(&DEPLOYMENTS, NAMESPACE).map(|stored| &stored.object) {
            let image = workload.as_workload().pod_spec().containers().next().and_then(|it| it.image()).unwrap();
            let version = shop::parse_image(image).unwrap().1;
            let earlier = self.templates.insert(workload.uid().to_owned(), version);
            if earlier != Some(version) && !allowed.contains(&version) && !workload.is_true(ROLLED_BACK) {
                self.violate(Invariant::OneOperation, format!("{} has got version {version}", workload.name()));
            }
        }
    }

    fn check_serving_pod(&mut self, snapshot: &Snapshot) {
        let serving = serving_pods(snapshot, "web");
        for pod in &serving {
            let version = image_of(pod).unwrap().1;
            let spec = pod.at(&["spec"]).unwrap().to_string();
            let secrets = snapshot.list_in(&SECRETS, NAMESPACE).map(|stored| &stored.object);
            let mut own = secrets.filter(|secret| spec.contains(&format!("\"{}\"", secret.name())));
            if !own.any(|secret| secret_value(secret, "VERSION") == Some(version.to_string().into_bytes())) {
                self.violate(Invariant::ServingPodKeepsAll, format!("{} has lost its variables", pod.name()));
            }
        }
        // The route follows a new version as soon as that is ready.
        let [pod] = serving[..] else { return };
        if is_routed(snapshot, pod) {
            self.routed.insert(pod.uid().to_owned());
        } else if image_of(pod).unwrap().1 != self.current && self.routed.contains(pod.uid()) {
            self.violate(Invariant::ServingPodKeepsAll, format!("{} has lost its route", pod.name()));
        }
    }

    fn check_data(&mut self, sim: &Sim, snapshot: &Snapshot, running: &[Container], operation: &ProjectOperation) {
        let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), CLAIM).unwrap();
        let Some(volume) = claim.object.as_claim().bound_volume() else { return };
        let Some(node) = data_node(snapshot) else { return };
        let (found, now) = (sim.volumes().contents(&node, volume), sim.volumes().now());
        if found != self.data {
            self.coverage.insert("data has gone back");
            self.returns.push((operation.id.clone(), self.last_seen.get(&found).copied().unwrap_or_default()));
            self.openers.clear();
            if operation.is_automatic {
                self.coverage.insert("data has gone back without a user");
                // The copy's age counts when the return begins, and the database runs until it is fetched.
                let is_update = releases(snapshot).iter().any(|release| release.source == Source::ImageUpdate);
                let limit = if is_update { IMAGE_TIMEOUT } else { shop::WAIT_TIMEOUT }.as_secs() + 60;
                let age = operation.requested.abs_diff(self.last_seen.get(&found).copied().unwrap_or_default());
                if age > limit {
                    self.violate(Invariant::LossIsAnnounced, format!("the data has gone back by {age} s"));
                }
            } else if !self.expects_loss {
                self.violate(Invariant::LossIsAnnounced, "the data has gone back without a request".to_owned());
            }
        }
        let is_database = |(name, _): &(&str, usize)| *name == "db";
        let openers: Vec<usize> =
            running.iter().filter_map(|it| shop::parse_image(&it.image)).filter(is_database).map(|it| it.1).collect();
        self.last_seen.insert(found, now);
        if !openers.is_empty() {
            sim.volumes().write(&node, volume);
        }
        self.data = sim.volumes().contents(&node, volume);
        self.last_seen.insert(self.data, now);

        if self.returns.last().is_some_and(|(id, _)| *id == operation.id) {
            self.openers.extend(openers);
            let own = self.current;
            let other = self.openers.iter().find(|version| **version != own);
            if let Some(version) = other.filter(|_| !operation.progress.stage.is_active()) {
                self.violate(Invariant::DataStaysWithRelease, format!("db:{version} has opened the data of db:{own}"));
            }
        }
    }

    /// Makes the checks that hold once all hosts have been on for a while. `problems` is the output of that command.
    pub(super) fn check_at_rest(&mut self, snapshot: &Snapshot, problems: &str) {
        let operation = last_operation(snapshot).unwrap();
        if operation.progress.stage.is_active() {
            return self.violate(Invariant::EndsWithoutClient, format!("{operation:?} has not ended"));
        }
        self.expects_loss = false;
        let workloads = snapshot.list_in(&DEPLOYMENTS, NAMESPACE).map(|stored| &stored.object);
        let mut stopped = workloads.filter(|it| run_state::is_stopped(it) && !["worker", "seed"].contains(&it.name()));
        if let Some(workload) = stopped.next().filter(|_| !problems.contains("OperationFailed")) {
            self.violate(Invariant::EndsWithoutClient, format!("{} is stopped without a problem", workload.name()));
        }

        let serving = serving_pods(snapshot, "web");
        if !serving.is_empty() && !serving.iter().any(|pod| is_routed(snapshot, pod)) {
            self.violate(Invariant::ServingPodKeepsAll, "no route leads to the web service".to_owned());
        }

        let current = releases(snapshot).pop().unwrap();
        let version = self.versions[version_of(&current)];
        let serves =
            |image: &str| serving_pods(snapshot, image).iter().any(|pod| image_of(pod).unwrap().1 == version.number);
        let is_whole = ["db", "web", "worker"].into_iter().all(serves) && self.finished_tasks.contains(&version.number);
        let has_crashing_worker = current.images["worker"].contains(shop::CRASHING_DIGEST);
        let has_failed = matches!(version.quality, Quality::CrashingWeb | Quality::CrashingDatabase);
        let crashes = has_failed || has_crashing_worker;
        if current.source == Source::ImageUpdate {
            self.coverage.insert("an image has been updated");
        }
        if operation.progress.output.iter().any(|line| line.text.contains("is too old")) {
            self.coverage.insert("a return was left to a user");
        }
        // A worker that a user has stopped cannot crash.
        if (has_failed || has_crashing_worker && !self.is_worker_stopped) && current.is_good()
            || !crashes && is_whole && !current.is_good()
        {
            self.violate(Invariant::OutcomeIsObserved, format!("{version:?} is {current:?}"));
        }
        if current.is_good() && version.quality == Quality::SlowWeb && !operation.progress.errors.is_empty() {
            self.coverage.insert("a release has become good after its operation");
        }
        let has_succeeded = operation.progress.errors.is_empty() && operation.progress.stage == Stage::Ended;
        if has_succeeded && !crashes && !["db", "web"].into_iter().all(serves) {
            self.violate(Invariant::EndsWithoutClient, format!("{version:?} does not serve after {operation:?}"));
        }
    }
}

/// Returns the node that has the database's volume.
pub(super) fn data_node(snapshot: &Snapshot) -> Option<String> {
    let claim = snapshot.find(&PERSISTENTVOLUMECLAIMS, Some(NAMESPACE), CLAIM)?;
    match create::claim_data(snapshot, &claim.object).ok()? {
        ClaimData::Present { node, .. } => Some(node.object.name().to_owned()),
        _ => None,
    }
}
