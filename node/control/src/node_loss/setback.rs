//! Words for the pods that a rehearsal has not replaced, and the obstacles that only an agent would meet.

use quorate_objects::{
    compose::PROJECT_LABEL,
    image::{Variants, pod_images},
    kinds::{NODES, PERSISTENTVOLUMECLAIMS},
    object::Object,
    snapshot::{Snapshot, Stored},
};
use quorate_proto::rpc::{
    image::ImageName,
    node_loss::{PodOutcome, VolumeLoss},
    problem::Subject,
};
use quorate_storage::standby::Standby;
use quorate_storage::{csi, persistent_volume, replicated_volume::Slot};

use super::rehearsal::{HORIZON, Rehearsal};
use crate::object::taint::{UNREACHABLE, tolerations};

const RELEASE_HINT: &str = "once the machine is off, give its node the taint `node.kubernetes.io/out-of-service`";

/// The devices that every Linux machine has.
const COMMON_DEVICES: [&str; 8] = ["fuse", "kmsg", "net/tun", "null", "random", "shm", "urandom", "zero"];

/// The reason why a pod does not simply move, with its remedy.
#[derive(Clone)]
pub(super) struct Setback {
    pub(super) outcome: PodOutcome,
    pub(super) cause: String,
    pub(super) hint: &'static str,
}

impl Setback {
    pub(super) fn new(outcome: PodOutcome, cause: impl Into<String>, hint: &'static str) -> Self {
        Self { outcome, cause: cause.into(), hint }
    }
}

/// A claim of a pod, with its volume.
struct UsedVolume<'a> {
    claim: &'a Object,
    volume: &'a Object,
}

fn used_volumes<'a>(objects: &'a Snapshot, pod: &'a Object) -> impl Iterator<Item = UsedVolume<'a>> {
    pod.as_pod().named_claims().filter_map(|name| {
        let claim = &objects.find(&PERSISTENTVOLUMECLAIMS, pod.namespace(), name)?.object;
        Some(UsedVolume { claim, volume: &objects.named_volume(claim)?.object })
    })
}

/// Returns why a node cannot start a pod that was bound to it after the loss, or why that cannot be known.
pub(super) fn at_start(before: &Snapshot, pod: &Object, lost: &str) -> Option<Setback> {
    for UsedVolume { claim, volume } in used_volumes(before, pod) {
        let is_exclusive = csi::driver_of(volume).is_some() && !volume.as_storage().is_shared();
        let is_on_lost_node = before.pods_using_claim(claim).any(|user| user.object.as_pod().node_name() == Some(lost));
        if is_exclusive && is_on_lost_node && Slot::of(volume).is_none() {
            let cause = format!("its claim {} stays with a node that may still write to it", claim.name());
            return Some(Setback::new(PodOutcome::NotReplaced, cause, RELEASE_HINT));
        }
    }
    if let Some(image) = missing_image(before, pod, &before.find(&NODES, None, lost)?.object) {
        let cause = format!("no other node has the loaded image {image}");
        return Some(Setback::new(PodOutcome::NoImage, cause, "push the image to a registry, or load it again"));
    }
    let paths = pod.as_pod().spec().volumes().as_json().iter().filter_map(|volume| volume["hostPath"]["path"].as_str());
    let device = paths.filter_map(|path| path.strip_prefix("/dev/")).find(|name| !COMMON_DEVICES.contains(name))?;
    let cause = format!("it is not known whether node {} has /dev/{device:.200}", pod.as_pod().node_name()?);
    Some(Setback::new(PodOutcome::Unknown, cause, "select the nodes that have the device by a label"))
}

/// Returns a loaded image of a pod that only the lost node has. Other images are assumed to be in their registries.
fn missing_image<'p>(before: &Snapshot, pod: &'p Object, lost: &Object) -> Option<&'p str> {
    let architecture = lost.as_node().architecture()?;
    let is_missing = |reference: &&str| {
        let name = reference.parse::<ImageName>().ok();
        let variants = name.and_then(|name| Variants::find(&name, pod.namespace()?, before));
        let Some(id) = variants.as_ref().and_then(|variants| variants.id_for(architecture)) else { return false };
        let mut others = before.nodes().map(|node| &node.object).filter(|node| node.name() != lost.name());
        // A node lists only its largest images, so the absence from all lists means nothing.
        lists_image(lost, id) && !others.any(|node| node.as_node().is_ready() && lists_image(node, id))
    };
    pod_images(pod.as_pod().spec()).map(|image| image.reference).find(is_missing)
}

fn lists_image(node: &Object, id: &str) -> bool {
    node.as_node().status().images().any(|image| image.names().iter().any(|name| name.as_str() == Some(id)))
}

/// Returns the standby on the `lost` node's data that would start a pod elsewhere by itself.
pub(super) fn armed_standby(objects: &Snapshot, pod: &Object, lost: &str) -> Option<Standby> {
    let mut standbys = used_volumes(objects, pod).filter_map(|used| Standby::of_claim(objects, used.claim));
    standbys.find(|standby| standby.is_armed() && standby.primary.name == lost)
}

/// Explains a pod that needs one of the `stranded` claims.
pub(super) fn of_data(objects: &Snapshot, pod: &Object, stranded: &[VolumeLoss], lost: &str) -> Option<Setback> {
    let is_stranded = |UsedVolume { claim, volume }: &UsedVolume<'_>| {
        // The scheduler does not know that a host path is on one node, so it moves such a pod.
        let ties_pod =
            persistent_volume::is_provisioned(volume) || volume.as_volume().required_node_affinity().is_some();
        let is_claim = |loss: &VolumeLoss| {
            let Subject { kind, namespace, name } = &loss.object;
            kind == claim.kind() && name == claim.name() && namespace.as_deref() == claim.namespace()
        };
        ties_pod && stranded.iter().any(is_claim)
    };
    let used = used_volumes(objects, pod).find(is_stranded)?;
    let noun = if used.claim.label(PROJECT_LABEL).is_some() { "volume" } else { "claim" };
    let standby = Standby::of_claim(objects, used.claim).filter(|standby| standby.report.has_copy);
    if standby.as_ref().is_some_and(Standby::is_armed) {
        let cause = format!("the standby of its {noun} {} takes over only with a quorum", used.claim.name());
        return Some(Setback::new(PodOutcome::DataOnNode, cause, "keep three healthy voters"));
    }
    if standby.is_some() {
        let cause = format!("the standby of its {noun} {} takes over only on request", used.claim.name());
        return Some(Setback::new(PodOutcome::DataOnNode, cause, "be ready to run `quorate compose failover`"));
    }
    let cause = format!("the data of its {noun} {} is only on {lost}", used.claim.name());
    let hint = "give it a standby, as with `x-quorate: {standby: true}`, or be ready to run `quorate restore`";
    Some(Setback::new(PodOutcome::DataOnNode, cause, hint))
}

/// Explains a pod of the rehearsal that does not run.
pub(super) fn of_waiting_pod(rehearsal: &Rehearsal<'_>, pod: &Stored) -> Setback {
    if let Some(setback) = rehearsal.unstartable.get(&pod.key) {
        return setback.clone();
    }
    if pod.object.as_pod().node_name().is_some() {
        let hint = "use a selector that matches several nodes";
        return Setback::new(PodOutcome::NotReplaced, "its template has a `nodeName`", hint);
    }
    let scheduled = pod.object.as_pod().status().condition("PodScheduled").and_then(|found| found.message());
    let cause = rehearsal.reasons.get(&pod.key).map(String::as_str).or(scheduled).unwrap_or("it is not scheduled");
    Setback::new(
        PodOutcome::NoRoom,
        cause,
        "add a node that can run it, or lower its requests or relax its constraints",
    )
}

/// Explains why the rehearsal has created no replacement for a pod.
pub(super) fn of_missing_pod(rehearsal: &Rehearsal<'_>, pod: &Stored) -> Setback {
    let not_replaced = |cause: &str, hint| Setback::new(PodOutcome::NotReplaced, cause, hint);
    let Some(owner) = pod.object.controller() else {
        return not_replaced("it has no controller that would replace it", "run it in a Deployment");
    };
    let controller =
        rehearsal.objects.owner_key(pod.object.namespace(), &owner).and_then(|key| rehearsal.objects.get(&key));
    let refusal = controller.and_then(|controller| controller.object.condition("ReplicaFailure")?["message"].as_str());
    if let Some(refusal) = refusal {
        return not_replaced(
            &format!("its replacement would be refused: {refusal}"),
            "change the template, or the rule",
        );
    }
    let minutes = HORIZON.as_secs() / 60;
    let remains = rehearsal.objects.get(&pod.key).is_some_and(|pod| !pod.object.is_terminating());
    let tolerates_loss =
        tolerations(&pod.object).iter().any(|it| it.key.as_deref().is_none_or(|key| key == UNREACHABLE));
    match owner.kind.as_str() {
        "DaemonSet" => not_replaced("the pod of a DaemonSet does not move", "let the DaemonSet select more nodes"),
        "StatefulSet" if rehearsal.objects.get(&pod.key).is_some() => {
            not_replaced("a StatefulSet waits for a pod that may still be running", RELEASE_HINT)
        }
        "Job" if !remains => not_replaced(
            "its Job waits for the end of a lost pod, or fails with it",
            "use a `backoffLimit` above 0, and the `podReplacementPolicy` `TerminatingOrFailed`",
        ),
        "Job" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            match controller.and_then(|controller| rehearsal.reasons.get(&controller.key)) {
                Some(reason) => not_replaced(reason, "remove that obstacle"),
                None if remains && !tolerates_loss => not_replaced(
                    "its selectors or its volumes rule out every other node",
                    "use a selector that matches several nodes",
                ),
                None if remains => not_replaced(
                    &format!("it tolerates an unreachable node for more than {minutes} minutes"),
                    "give its toleration fewer `tolerationSeconds`",
                ),
                None => not_replaced(&format!("it is not replaced within {minutes} minutes"), RELEASE_HINT),
            }
        }
        kind => {
            let cause = format!("its {kind} has a controller of its own, whose reaction is not known");
            Setback::new(PodOutcome::Unknown, cause, "see the documentation of that controller")
        }
    }
}
