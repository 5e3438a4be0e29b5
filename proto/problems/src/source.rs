//! The sources of `quorate follow`: failed commits, obstacles, and new images.

use quorate_objects::{
    capability::Capability,
    diagnosis::{Finding, Inspector, enumerate},
    feature_gate,
    kinds::{CONFIGMAPS, PODS},
    object::Object,
    snapshot::Snapshot,
    source::{
        self, Grant, IMAGES_SUFFIX, ImageStatus, Phase, PollFailure, PollFailureKind, Settings, State, short_commit,
    },
};
use quorate_proto::clock::Timestamp;

use crate::report::Report;

/// The source no longer has the [rights](follow.md#rights) of the user who set it up.
/// Manual: problems/releases
pub const UNAUTHORIZED: &str = "SourceUnauthorized";

/// The source deploys nothing until the cluster's upgrade is finalized.
/// Manual: problems/releases
pub const WAITING: &str = "SourceWaiting";

/// Seconds for which a Git server may be unreachable. Small sites are often offline.
const SERVER_GRACE: i64 = 3600;

/// The same for a registry, which is asked only once a day.
const REGISTRY_GRACE: i64 = 3 * 24 * 3600;

pub(crate) fn report(inspector: Inspector<'_>, report: &mut Report) {
    for stored in inspector.snapshot.list(&CONFIGMAPS) {
        if let Some(name) = source::name_of(stored.key.name()) {
            report.add(&stored.object, check(name, &stored.object, inspector.snapshot));
        }
    }
}

fn check(name: &str, config_map: &Object, snapshot: &Snapshot) -> Vec<Finding> {
    let namespace = config_map.namespace().unwrap_or_default();
    let project = name.strip_suffix(IMAGES_SUFFIX);
    let renewal = match project {
        Some(_) => "`quorate compose up` gives it your rights".to_owned(),
        None => format!("`quorate follow set {name} -n {namespace}` gives it your rights, and keeps its settings"),
    };
    let state = match State::read(config_map) {
        Ok(state) => state,
        Err(error) => {
            let finding = Finding::error("SourceStopped", format!("the status of source {name} is invalid: {error}"));
            return vec![finding.hint("remove the key `status` from the ConfigMap")];
        }
    };
    let because = match Grant::find(snapshot, namespace, name) {
        Ok(Some(grant)) => match grant.secret(snapshot).map(Settings::read) {
            Some(Ok(_)) => None,
            // The error could quote a credential.
            Some(Err(_)) => Some("this release cannot read its settings".to_owned()),
            None => Some("its settings were changed by other means than the command".to_owned()),
        },
        Ok(None) => Some("no user has set it up here, as after the restore of a namespace".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(because) = because {
        let cause = format!("source {name} deploys nothing, because {because}");
        let hint = format!("{renewal}; `quorate follow remove {name} -n {namespace}` ends it");
        return vec![Finding::error("SourceUnauthorized", cause).hint(hint)];
    }

    if feature_gate::is_open(snapshot, Capability::ProjectOperations) == Ok(false) && !state.is_paused {
        let cause = format!("source {name} deploys nothing until the upgrade is finalized");
        return vec![Finding::warning("SourceWaiting", cause).hint("run `quorate upgrade finalize`")];
    }

    let retry = format!("`quorate follow run {name} -n {namespace}` tries again");
    let mut findings = Vec::new();
    if let Some(PollFailure { kind, cause, since }) = state.status.obstacle.as_ref().filter(|_| !state.is_paused) {
        let since = Timestamp::from_second(*since).ok();
        let grace = if project.is_some() { REGISTRY_GRACE } else { SERVER_GRACE };
        findings.push(match kind {
            // The leader cannot run the source, for example because its user has lost a right.
            // Manual: problems/releases
            PollFailureKind::Stopped => Finding::error("SourceStopped", format!("source {name} has stopped: {cause}"))
                .since(since, 0)
                .hint(format!("remove the cause; if its user has lost the rights, {renewal}")),
            PollFailureKind::Unreachable => {
                let cause = format!("source {name} cannot look for changes: {cause}");
                // The cluster cannot fetch from the source's Git server, or from its registry.
                // Manual: problems/releases; grace: {SERVER_GRACE:seconds} for a Git server, or
                // {REGISTRY_GRACE:seconds} for a registry
                Finding::warning("SourceUnreachable", cause).since(since, grace).hint(&retry)
            }
        });
    }
    if let Some(project) = project {
        findings.extend(check_images(project, namespace, &state, snapshot, &retry));
    } else if let Some(attempt) = state.status.attempt.clone().filter(|attempt| attempt.phase == Phase::Failed) {
        let (commit, cause) = (short_commit(&attempt.commit), attempt.cause.unwrap_or_default());
        // The source's last deployment of a commit has failed.
        // Manual: problems/releases
        let finding = Finding::error("CommitFailed", format!("commit {commit} of {name} has failed: {cause}"));
        let next = if state.retry().is_some() { "the source tries again by itself" } else { &retry };
        let remedy = attempt.hint.unwrap_or_else(|| "push a correction".to_owned());
        findings.push(finding.hint(format!("{remedy}; {next}")));
    }
    findings
}

fn check_images(project: &str, namespace: &str, state: &State, snapshot: &Snapshot, retry: &str) -> Vec<Finding> {
    // Once a user has deployed another image, the last check says nothing.
    let still_runs = |image: &&ImageStatus| {
        let mut containers = snapshot.list_in(&PODS, namespace).flat_map(|pod| pod.object.as_pod().spec().containers());
        containers.any(|container| container.image() == Some(&image.running))
    };
    let outdated = state
        .status
        .images
        .values()
        .filter(|image| image.available.as_ref().is_some_and(|available| *available != image.running));
    let outdated: Vec<&ImageStatus> = outdated.filter(still_runs).collect();
    let name = |image: &ImageStatus| image.running.split('@').next().unwrap_or_default().to_owned();

    let mut findings = Vec::new();
    if let Some((image, cause)) = outdated.iter().find_map(|image| Some((image, image.failure.as_ref()?))) {
        let cause = format!("the update of {} in project {project} has failed: {cause}", name(image));
        // The source's last deployment of a new image has failed.
        // Manual: problems/releases
        findings.push(Finding::error("ImageUpdateFailed", cause).hint(format!("the next image is tried; {retry}")));
    }
    let announced = enumerate(outdated.iter().filter(|image| !image.is_tried).map(|image| name(image)));
    if !announced.is_empty() && !state.status.is_unfinished() {
        let cause = format!("project {project} has a new image for {announced}");
        let hint = format!("`quorate follow run {project}{IMAGES_SUFFIX} -n {namespace}` deploys it");
        // The tag that a service uses now refers to a new image.
        // Manual: problems/releases
        findings.push(Finding::warning("ImageUpdateAvailable", cause).hint(hint));
    }
    findings
}
