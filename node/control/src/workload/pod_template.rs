//! Pods from the template of what manages them.
//!
//! Invariant: a pod is its template, named and owned; what else its controller adds is up to that controller. Where it runs is up to the
//! scheduler, also if the template names its node: otherwise nobody would look whether there is room.

use quorate_objects::{
    admission::Admission,
    kinds::{Kind, PODS},
    object::Object,
    snapshot::Snapshot,
};
use quorate_proto::{
    clock::rfc3339,
    kv::txn::{MAX_TXN, Txn},
};
use serde_json::{Value, json};

use crate::{
    decision::Moment,
    object::{edit::add_step, node_affinity::pin, pod::node_name, taint::NO_SCHEDULE},
    workload::owner_index::controlled_by,
};

/// How long a name may be before the random suffix: what remains of a DNS label.
const MAX_STEM: usize = 58;

/// How many bytes of a transaction are left for what is written together with pods: their owner's status, quotas. Less than users leave free
/// beside an owner and its template (`MAX_OBJECT`), since a pod has more than its template.
const BESIDE: usize = 64 << 10;

/// A pod from the template of `owner`. Its name is that of its owner, as far as there is room for it, `part`, and five characters.
pub(crate) fn pod(owner: &Object, part: &str, moment: &Moment<'_>) -> Option<Object> {
    let mut stem = owner.name();
    while stem.len() + part.len() >= MAX_STEM {
        stem = stem.get(..stem.len().checked_sub(1)?).unwrap_or_default();
    }
    let stem = format!("{stem}{part}-");
    let template = owner.at(&["spec", "template"]).unwrap_or(&Value::Null);
    let mut pod = named(owner, template, &format!("{stem}{}", moment.random.suffix(5)), moment)?;
    pod.set(&["metadata", "generateName"], stem);
    Some(pod)
}

/// A pod of `owner` from a template, under a name of its own.
pub(crate) fn named(owner: &Object, template: &Value, name: &str, moment: &Moment<'_>) -> Option<Object> {
    let template = |part: &str| template.get(part).cloned().unwrap_or_else(|| json!({}));
    let mut pod = json!({
        "apiVersion": PODS.api_version(),
        "kind": PODS.kind,
        "metadata": template("metadata"),
        "spec": template("spec"),
        "status": {"phase": "Pending"},
    });
    let own = json!({
        "name": name,
        "namespace": owner.namespace(),
        "uid": moment.random.uid(),
        "creationTimestamp": rfc3339(moment.wall),
        "generation": 1,
        "ownerReferences": [controlled_by(owner)],
    });
    if let (Some(Value::Object(metadata)), Value::Object(own)) = (pod.get_mut("metadata"), own) {
        metadata.extend(own);
    }
    let mut pod = Object::from_value(pod).ok()?;
    if let Some(node) = node_name(&pod).map(str::to_owned) {
        send_to(&mut pod, &node);
    }
    Some(pod)
}

/// Has a pod bound to the node that it names. Whoever names one means it, cordoned or tainted, as in Kubernetes.
fn send_to(pod: &mut Object, node: &str) {
    pod.unset(&["spec", "nodeName"]);
    pin(pod, node);
    let mut tolerations = pod.items(&["spec", "tolerations"]).to_vec();
    tolerations.push(json!({"operator": "Exists", "effect": NO_SCHEDULE}));
    pod.set(&["spec", "tolerations"], tolerations);
}

/// What limits how many pods a controller makes and ends at once: the size of a transaction, and of those it makes what the namespace lets
/// in. Both are looked at only once that matters.
#[derive(Debug)]
pub(crate) struct Room<'a> {
    owner: &'a Object,
    objects: &'a Snapshot,
    /// The most bytes that pods may have of a transaction.
    bytes: Option<usize>,
    /// What stands at the namespace's door.
    admission: Option<Admission<'a>>,
}

impl<'a> Room<'a> {
    /// The room beside the owner, which is written together with its pods.
    pub(crate) const fn beside(owner: &'a Object, objects: &'a Snapshot) -> Self {
        Self { owner, objects, bytes: None, admission: None }
    }

    fn bytes(&mut self) -> usize {
        *self.bytes.get_or_insert_with(|| MAX_TXN.saturating_sub(self.owner.to_document().0.len() + BESIDE))
    }

    /// Adds a step that writes a pod that is there, if there is room for it; says whether there was.
    pub(crate) fn write(&mut self, txn: &mut Txn, step: Txn) -> bool {
        add_step(txn, step, self.bytes())
    }

    /// Adds one more pod to the transaction.
    ///
    /// # Errors
    /// Why there is no room for it.
    pub(crate) fn make(&mut self, txn: &mut Txn, pod: Option<Object>) -> Result<(), String> {
        let too_large = || format!("no pod can be made of its template within a transaction of {MAX_TXN} bytes");
        let pod = pod.ok_or_else(too_large)?;
        let key = PODS.key(pod.namespace(), pod.name()).map_err(|error| error.to_string())?;
        let more = Txn::new().create(key, pod.to_document()).size();
        if txn.size() + more > self.bytes() {
            return Err(too_large());
        }
        self.add(txn, &PODS, pod)
    }

    /// Adds an object that a new pod needs.
    ///
    /// # Errors
    /// Why the namespace does not let it in.
    pub(crate) fn add(&mut self, txn: &mut Txn, kind: &Kind, mut object: Object) -> Result<(), String> {
        let key = kind.key(object.namespace(), object.name()).map_err(|error| error.to_string())?;
        self.admit(kind, &mut object)?;
        *txn = std::mem::take(txn).create(key, object.to_document());
        Ok(())
    }

    /// Lets a new object into the namespace, and counts it.
    ///
    /// # Errors
    /// Why the namespace does not let it in.
    pub(crate) fn admit(&mut self, kind: &Kind, object: &mut Object) -> Result<(), String> {
        let namespace = self.owner.namespace().unwrap_or_default();
        let admission = self.admission.get_or_insert_with(|| Admission::to(namespace, self.objects));
        admission.create(kind, object).map_err(|denied| denied.to_string())
    }

    /// Adds to the transaction what its objects take of the namespace's quotas.
    pub(crate) fn count(&self, txn: Txn) -> Txn {
        match &self.admission {
            Some(admission) => admission.count(txn),
            None => txn,
        }
    }
}

/// How many names are tried for what is made from a template, should other objects have them.
const TRIES: u32 = 16;

/// The hash of a template that no object of this kind has in its name yet, after its owner's; `None` if every one that is tried is taken.
pub(crate) fn free_hash(objects: &Snapshot, kind: &Kind, owner: &Object, template: &Value) -> Option<String> {
    let is_free = |hash: &String| objects.find(kind, owner.namespace(), &format!("{}-{hash}", owner.name())).is_none();
    (0..TRIES).map(|attempt| hash(template, attempt)).find(is_free)
}

/// The hash of a template, for names: FNV-1a over its canonical JSON, in the letters that Kubernetes uses. `attempt` gives others.
fn hash(template: &Value, attempt: u32) -> String {
    const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
    let bytes = template.to_string().into_bytes().into_iter().chain(attempt.to_le_bytes());
    let hash = bytes.fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    hash.to_string().bytes().map(|digit| char::from(LETTERS[usize::from(digit) % LETTERS.len()])).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_objects::{kinds::NODES, persistent_volume};

    use super::*;
    use crate::testing::{Cluster, daemonset, deployment, job, replicaset, statefulset};

    /// What has the templates of the pods that there are, by the first word of the pods' names.
    fn templates(cluster: &Cluster) -> BTreeMap<String, BTreeSet<String>> {
        let mut templates: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for pod in cluster.objects.list(&PODS).map(|pod| &pod.object) {
            let template = &quorate_objects::image::template(pod, &cluster.objects).unwrap().object;
            let container = &pod.items(&["spec", "containers"])[0];
            let [name, image] = ["name", "image"].map(|field| container[field].as_str().unwrap());
            assert!(
                !quorate_objects::image::was_changed(template, name, image)
                    && quorate_objects::image::was_changed(template, name, "other")
            );
            let of = pod.name().split('-').next().unwrap().to_owned();
            templates.entry(of).or_default().insert(template.name().to_owned());
        }
        templates
    }

    #[test]
    fn whatever_makes_pods_has_those_of_one_template_take_the_same_images() {
        let mut cluster = Cluster::of_nodes(2);
        cluster.apply(persistent_volume::class());
        let makers = [
            deployment("deployment", 2, "web:1"),
            daemonset("daemonset", "web:1"),
            statefulset("statefulset", 2, "web:1"),
            job("job", &json!({"parallelism": 2, "completions": 2})),
        ];
        let keys = makers.map(|maker| cluster.apply(maker));
        cluster.run();
        let before = templates(&cluster);
        assert_eq!((cluster.objects.list(&PODS).count(), before.len()), (8, 4));
        assert!(before.values().all(|templates| templates.len() == 1), "{before:?}");

        let again = json!({"spec": {"template": {"metadata": {"annotations": {"restarted": "now"}}}}});
        for key in &keys[..3] {
            cluster.patch(key, &again);
        }
        cluster.run();
        let after = templates(&cluster);
        for maker in ["deployment", "daemonset", "statefulset"] {
            assert!(after[maker].is_disjoint(&before[maker]), "a new template asks anew what a tag means");
        }
    }

    #[test]
    fn pods_whose_template_names_their_node_get_no_more_of_it_than_there_is() {
        let mut cluster = Cluster::of_nodes(2);
        cluster.patch(&NODES.key(None, "n1").unwrap(), &json!({"spec": {"unschedulable": true}}));
        let mut web = replicaset("web", 3);
        web["spec"]["template"]["spec"]["nodeName"] = "n1".into();
        web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "2Gi"}});
        cluster.apply(web);
        cluster.run();
        assert_eq!(cluster.show(), ["web n1 Ready", "web n1 Ready", "web - Pending"]);
    }

    #[test]
    fn however_large_its_pods_are_whatever_made_them_ends_them() {
        let fewer = json!({"replicas": 0});
        for (mut maker, fewer) in [
            (replicaset("web", 30), fewer.clone()),
            (statefulset("web", 30, "web:1"), fewer),
            (daemonset("web", "web:1"), json!({"template": {"spec": {"nodeSelector": {"disk": "fast"}}}})),
            (job("web", &json!({"parallelism": 30, "completions": 30})), json!({"parallelism": 0})),
        ] {
            let mut cluster = Cluster::of_nodes(30);
            maker["spec"]["podManagementPolicy"] = "Parallel".into();
            maker["spec"]["volumeClaimTemplates"] = json!([]);
            maker["spec"]["template"]["metadata"]["annotations"] = json!({"notes": "x".repeat(65_000)});
            let key = cluster.apply(maker);
            cluster.run();
            assert_eq!(cluster.active("web").len(), 30, "{key}");
            cluster.patch(&key, &json!({ "spec": fewer }));
            cluster.run();
            assert_eq!(cluster.show(), [""; 0], "{key}");
        }
    }

    #[test]
    fn the_hash_of_a_template_is_the_same_in_every_release() {
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "web", "image": "web:1"}]}});
        assert_eq!([hash(&template, 0), hash(&template, 1)], ["7bc96467dd", "c69756545"]);
    }
}
