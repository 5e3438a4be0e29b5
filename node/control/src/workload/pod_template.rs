//! Pod creation from templates, and the transaction budget for it.
//!
//! A pod is its template plus a name and an owner reference. Each controller adds its own fields.
//! Every pod goes through the scheduler, even if the template sets `nodeName`, so that the node's
//! capacity is checked. The exception is a StatefulSet pod that must fail for its host port
//! (`node/control/src/controllers/statefulset/new_pod.rs`).

use quorate_objects::{
    kinds::{Kind, PODS},
    object::Object,
    pod::run_state::STOPPED,
    snapshot::Snapshot,
};
use quorate_policy::{admission::Admission, inventory};
use quorate_proto::kv::txn::{MAX_TXN, Txn};
use serde_json::{Value, json};

use crate::{
    decision::{ReconcileContext, add_step},
    object::{node_affinity::pin, taint::NO_SCHEDULE},
    state::ClusterState,
    workload::{create_error::CreateError, ownership::owned_metadata},
};

/// Maximum length of a name before its random suffix, so that it fits in a DNS label.
const MAX_STEM: usize = 58;

/// Bytes of a transaction that are reserved for the owner's status and quota updates. This is less
/// than the margin that `MAX_OBJECT` leaves beside an owner and its template, because a pod is
/// larger than its template.
const RESERVED_BYTES: usize = 64 << 10;

/// Builds a pod from the template of `owner`. Its name is the owner's name (truncated if
/// necessary), `part` and five random characters.
pub(crate) fn pod(owner: &Object, part: &str, context: &ReconcileContext<'_>) -> Option<Object> {
    let mut stem = owner.name();
    while stem.len() + part.len() >= MAX_STEM {
        stem = stem.get(..stem.len().checked_sub(1)?).unwrap_or_default();
    }
    let stem = format!("{stem}{part}-");
    let template = owner.as_workload().template().unwrap_or(&Value::Null);
    let mut pod = named_pod(owner, template, &format!("{stem}{}", context.random.suffix(5)), context)?;
    pod.set(&["metadata", "generateName"], stem);
    // This is not in the template, because a change of that would replace the pods.
    if let Some(grace) = owner.annotation(STOPPED) {
        pod.set(&["metadata", "annotations", STOPPED], grace);
    }
    Some(pod)
}

/// Builds a pod of `owner` from a template, with the given name.
pub(crate) fn named_pod(
    owner: &Object,
    template: &Value,
    name: &str,
    context: &ReconcileContext<'_>,
) -> Option<Object> {
    let template = |part: &str| template.get(part).cloned().unwrap_or_else(|| json!({}));
    let mut pod = json!({
        "apiVersion": PODS.api_version(),
        "kind": PODS.kind,
        "metadata": template("metadata"),
        "spec": template("spec"),
        "status": {"phase": "Pending"},
    });
    let own = owned_metadata(owner, name, context);
    if let (Some(Value::Object(metadata)), Value::Object(own)) = (pod.get_mut("metadata"), own) {
        metadata.extend(own);
    }
    let mut pod = Object::from_value(pod).ok()?;
    // A template must not set what a client could not set on the pod itself.
    inventory::remove_protected(&PODS, &mut pod);
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        pod.unset(&["metadata", field]);
    }
    // The scheduler trusts this field. Without it, the pod gets the value of its class, whose quotas it uses.
    pod.unset(&["spec", "priority"]);
    if let Some(node) = pod.as_pod().node_name().map(str::to_owned) {
        pin_to_node(&mut pod, &node);
    }
    Some(pod)
}

/// Replaces `nodeName` with node affinity. The pod also tolerates `NoSchedule` taints and cordons,
/// because `nodeName` bypasses them in Kubernetes.
fn pin_to_node(pod: &mut Object, node: &str) {
    pod.unset(&["spec", "nodeName"]);
    pin(pod, node);
    let mut tolerations = pod.as_pod().spec().tolerations().as_json().to_vec();
    tolerations.push(json!({"operator": "Exists", "effect": NO_SCHEDULE}));
    pod.set(&["spec", "tolerations"], tolerations);
}

/// The limits on the objects that a controller writes in one transaction: the transaction size, and
/// the namespace's admission checks. Both are computed lazily. It tells the controller how many objects
/// will pass [`crate::admission::admit`].
#[derive(Debug)]
pub(crate) struct TxnBudget<'a> {
    owner: &'a Object,
    objects: &'a Snapshot,
    pod_denial: Option<&'a str>,
    /// Maximum number of transaction bytes for pods.
    bytes: Option<usize>,
    /// The namespace's admission checks.
    admission: Option<Admission<'a>>,
}

impl<'a> TxnBudget<'a> {
    /// Creates the budget for a transaction that also writes `owner`.
    pub(crate) const fn for_owner(owner: &'a Object, state: &ClusterState<'a>) -> Self {
        Self { owner, objects: state.objects, pod_denial: state.pod_denial, bytes: None, admission: None }
    }

    fn bytes(&mut self) -> usize {
        *self.bytes.get_or_insert_with(|| MAX_TXN.saturating_sub(self.owner.to_document().0.len() + RESERVED_BYTES))
    }

    /// Adds a step that writes an existing pod if it fits. Returns whether it was added.
    pub(crate) fn try_add_step(&mut self, txn: &mut Txn, step: Txn) -> bool {
        add_step(txn, step, self.bytes())
    }

    /// Adds the creation of a pod to the transaction.
    ///
    /// # Errors
    /// Fails if the pod is too large or admission rejects it.
    pub(crate) fn create_pod(&mut self, txn: &mut Txn, pod: Option<Object>) -> Result<(), CreateError> {
        let pod = pod.ok_or(CreateError::PodTooLarge)?;
        let key = PODS.key(pod.namespace(), pod.name())?;
        let more = Txn::new().create(key, pod.to_document()).size();
        if txn.size() + more > self.bytes() {
            return Err(CreateError::PodTooLarge);
        }
        self.create_object(txn, &PODS, pod)
    }

    /// Adds the creation of an object to the transaction.
    ///
    /// # Errors
    /// Fails if admission rejects it.
    pub(crate) fn create_object(&mut self, txn: &mut Txn, kind: &Kind, mut object: Object) -> Result<(), CreateError> {
        let key = kind.key(object.namespace(), object.name())?;
        self.admit(kind, &mut object)?;
        *txn = std::mem::take(txn).create(key, object.to_document());
        Ok(())
    }

    /// Runs admission for a new object and counts it against the quotas.
    ///
    /// # Errors
    /// Fails if admission rejects it.
    pub(crate) fn admit(&mut self, kind: &Kind, object: &mut Object) -> Result<(), CreateError> {
        if let Some(denial) = self.pod_denial.filter(|_| kind == &PODS) {
            return Err(CreateError::DeniedByReview { message: denial.to_owned() });
        }
        let namespace = self.owner.namespace().unwrap_or_default();
        let admission = self.admission.get_or_insert_with(|| Admission::for_namespace(namespace, self.objects));
        Ok(admission.admit_create(kind, object)?)
    }
}

/// Number of hashes to try when names collide.
const MAX_NAME_ATTEMPTS: u32 = 16;

/// Returns a template hash for which no object of this kind is named `<owner>-<hash>`. Returns
/// `None` if all attempts collide.
pub(crate) fn free_hash(objects: &Snapshot, kind: &Kind, owner: &Object, template: &Value) -> Option<String> {
    let is_free = |hash: &String| objects.find(kind, owner.namespace(), &format!("{}-{hash}", owner.name())).is_none();
    (0..MAX_NAME_ATTEMPTS).map(|attempt| hash(template, attempt)).find(is_free)
}

/// Hashes a template with FNV-1a over its canonical JSON, encoded in Kubernetes' name alphabet.
/// Each `attempt` gives a different hash.
pub(crate) fn hash(template: &Value, attempt: u32) -> String {
    let bytes = template.to_string().into_bytes().into_iter().chain(attempt.to_le_bytes());
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    encode_hash(hash.into())
}

/// Encodes a hash in Kubernetes' name alphabet.
pub(crate) fn encode_hash(hash: u64) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    hash.to_string().bytes().map(|digit| char::from(LETTERS[usize::from(digit) % LETTERS.len()])).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_objects::kinds::NODES;
    use quorate_storage::persistent_volume;

    use super::*;
    use crate::testing::{Cluster, daemonset, deployment, job, replicaset, statefulset};

    /// Returns the names of the objects that hold the pods' templates, grouped by pod name prefix.
    fn templates(cluster: &Cluster) -> BTreeMap<String, BTreeSet<String>> {
        let mut templates: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for pod in cluster.objects.list(&PODS).map(|pod| &pod.object) {
            let template = &quorate_objects::image::template_owner(pod, &cluster.objects).unwrap().object;
            let container = &pod.items(&["spec", "containers"])[0];
            let [name, image] = ["name", "image"].map(|field| container[field].as_str().unwrap());
            assert!(
                !quorate_objects::image::differs_from_template(template, name, image)
                    && quorate_objects::image::differs_from_template(template, name, "other")
            );
            let prefix = pod.name().split('-').next().unwrap().to_owned();
            templates.entry(prefix).or_default().insert(template.name().to_owned());
        }
        templates
    }

    #[test]
    fn pods_of_one_template_share_image_pins() {
        let mut cluster = Cluster::with_nodes(2);
        cluster.apply(persistent_volume::class());
        let owners = [
            deployment("deployment", 2, "web:1"),
            daemonset("daemonset", "web:1"),
            statefulset("statefulset", 2, "web:1"),
            job("job", &json!({"parallelism": 2, "completions": 2})),
        ];
        let keys = owners.map(|owner| cluster.apply(owner));
        cluster.run();
        let before = templates(&cluster);
        assert_eq!((cluster.objects.list(&PODS).count(), before.len()), (8, 4));
        assert!(before.values().all(|templates| templates.len() == 1), "{before:?}");

        let restart = json!({"spec": {"template": {"metadata": {"annotations": {"restarted": "now"}}}}});
        for key in &keys[..3] {
            cluster.patch(key, &restart);
        }
        cluster.run();
        let after = templates(&cluster);
        for owner in ["deployment", "daemonset", "statefulset"] {
            assert!(after[owner].is_disjoint(&before[owner]), "a new template must resolve its tags again");
        }
    }

    #[test]
    fn pods_do_not_inherit_what_only_the_cluster_writes() {
        let mut cluster = Cluster::with_nodes(1);
        let mut web = replicaset("web", 1);
        let metadata = &mut web["spec"]["template"]["metadata"];
        metadata["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
        metadata["annotations"] =
            json!({"quorate.dev/forced": "true", "quorate.dev/displaced-until": "2027-01-01T00:00:00Z", "team": "a"});
        cluster.apply(web);
        cluster.run();
        assert_eq!(cluster.show(), ["web n1 Ready"]);
        let created = &cluster.objects.list(&PODS).next().unwrap().object;
        assert_eq!(created.at(&["metadata", "annotations"]), Some(&json!({"team": "a"})));
    }

    #[test]
    fn template_node_name_respects_capacity() {
        let mut cluster = Cluster::with_nodes(2);
        cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
        let mut web = replicaset("web", 3);
        web["spec"]["template"]["spec"]["nodeName"] = "n1".into();
        web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "2Gi"}});
        cluster.apply(web);
        cluster.run();
        assert_eq!(cluster.show(), ["web n1 Ready", "web n1 Ready", "web - Pending"]);
    }

    #[test]
    fn template_cannot_choose_a_priority_without_its_class() {
        let mut cluster = Cluster::with_nodes(1);
        let mut web = replicaset("web", 1);
        web["spec"]["template"]["spec"]["priority"] = 2_000_001_000.into();
        cluster.apply(web);
        cluster.run();
        assert_eq!(cluster.active("web")[0].object.as_pod().spec().priority(), Some(0));
    }

    #[test]
    fn all_controllers_scale_down_large_pods() {
        let fewer = json!({"replicas": 0});
        for (mut owner, fewer) in [
            (replicaset("web", 30), fewer.clone()),
            (statefulset("web", 30, "web:1"), fewer),
            (daemonset("web", "web:1"), json!({"template": {"spec": {"nodeSelector": {"disk": "fast"}}}})),
            (job("web", &json!({"parallelism": 30, "completions": 30})), json!({"parallelism": 0})),
        ] {
            let mut cluster = Cluster::with_nodes(30);
            owner["spec"]["podManagementPolicy"] = "Parallel".into();
            owner["spec"]["volumeClaimTemplates"] = json!([]);
            owner["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(65_000)});
            let key = cluster.apply(owner);
            cluster.run();
            assert_eq!(cluster.active("web").len(), 30, "{key}");
            cluster.patch(&key, &json!({ "spec": fewer }));
            cluster.run();
            assert_eq!(cluster.show(), [""; 0], "{key}");
        }
    }

    #[test]
    fn template_hash_is_stable_across_releases() {
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}});
        assert_eq!([hash(&template, 0), hash(&template, 1)], ["7bc96467dd", "c69756545"]);
    }
}
