//! What a deployment asks for, read once.
//!
//! Invariant: a percentage is rounded as in Kubernetes: surge up, unavailable down, and never both to nothing. Where pods write to the data of a
//! claim, no new one comes before an old one goes, whatever the strategy says: two databases would ruin it.

use std::time::Duration;

use quorate_objects::{
    k8s::{api::apps::v1::RollingUpdateDeployment, apimachinery::pkg::util::intstr::IntOrString},
    meta::int_or_percent::{self, Rounding},
    object::Object,
    snapshot::Snapshot,
    workload::rollout::revision,
};
use serde_json::{Value, json};

use super::{replica_set::Set, rollout::Bounds, template};
use crate::{
    object::edit::{number, view},
    workload::config_versions::Versions,
};

/// A deployment's spec.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) bounds: Bounds,
    /// With how many available replicas the deployment counts as available.
    pub(super) least: i64,
    /// All old pods end before the first new one starts.
    pub(super) recreate: bool,
    pub(super) paused: bool,
    /// How many old replicasets are kept to go back to.
    pub(super) history: usize,
    /// How long a rollout may make no progress.
    pub(super) deadline: Duration,
    pub(super) min_ready_seconds: i64,
    pub(super) template: Value,
    /// What its pods are configured by, if a change of that replaces them.
    pub(super) config: Option<Versions>,
}

impl Wanted {
    /// Reads a deployment.
    ///
    /// # Errors
    /// In words, if its strategy or its template cannot be read.
    pub(super) fn of(deployment: &Object, objects: &Snapshot) -> Result<Self, String> {
        let spec = |field: &str| number(deployment, &["spec", field]);
        let count = |field: &str, default: i64| spec(field).unwrap_or(default).max(0);
        let recreate = deployment.text(&["spec", "strategy", "type"]) == Some("Recreate");
        let template = deployment.at(&["spec", "template"]).cloned().unwrap_or_else(|| json!({}));
        let asked = bounds(deployment, count("replicas", 1), recreate)?;
        Ok(Self {
            bounds: if !recreate && writes_to_claim(&template) { asked.without_surge() } else { asked },
            least: asked.least(),
            recreate,
            paused: deployment.at(&["spec", "paused"]).and_then(Value::as_bool) == Some(true),
            history: usize::try_from(count("revisionHistoryLimit", 10)).unwrap_or(usize::MAX),
            deadline: Duration::from_secs(count("progressDeadlineSeconds", 600).unsigned_abs()),
            min_ready_seconds: count("minReadySeconds", 0),
            template,
            config: Versions::of(deployment, objects)?,
        })
    }

    /// The place of the set that is wanted: its pods are of this template, and were started with what configures them now, or there are
    /// none yet.
    pub(super) fn find(&self, sets: &[Set<'_>]) -> Option<usize> {
        let is_configured =
            |set: &Set<'_>| self.config.as_ref().is_none_or(|config| !config.changed_since(&set.before.object));
        let wanted = sets.iter().enumerate().filter(|(_, set)| {
            template::is_of(&set.before.object, &self.template) && (set.is_empty() || is_configured(set))
        });
        wanted.max_by_key(|(_, set)| (is_configured(set), revision(&set.before.object))).map(|(place, _)| place)
    }
}

fn bounds(deployment: &Object, desired: i64, recreate: bool) -> Result<Bounds, String> {
    if recreate {
        return Ok(Bounds { desired, surge: 0, unavailable: 0 });
    }
    let rolling: Option<RollingUpdateDeployment> = view(deployment, &["spec", "strategy", "rollingUpdate"])
        .map_err(|error| format!("its strategy cannot be read: {error}"))?;
    let rolling = rolling.unwrap_or_default();
    let usual = || IntOrString::String("25%".to_owned());
    let surge = int_or_percent::of(&rolling.max_surge.unwrap_or_else(usual), "maxSurge", desired, Rounding::Up)?;
    let unavailable = rolling.max_unavailable.unwrap_or_else(usual);
    let unavailable = int_or_percent::of(&unavailable, "maxUnavailable", desired, Rounding::Down)?;
    // Without any room nothing could ever move.
    let unavailable = if surge == 0 && unavailable == 0 { 1 } else { unavailable };
    Ok(Bounds { desired, surge, unavailable: unavailable.min(desired) })
}

/// Whether a container of a pod template may write to the data of a persistent volume claim.
fn writes_to_claim(template: &Value) -> bool {
    let is_writable = |said: &Value| said.get("readOnly").and_then(Value::as_bool) != Some(true);
    let claims: Vec<&Value> = items(template, "/spec/volumes")
        .filter(|volume| volume.get("persistentVolumeClaim").is_some_and(is_writable))
        .filter_map(|volume| volume.get("name"))
        .collect();
    let containers = items(template, "/spec/initContainers").chain(items(template, "/spec/containers"));
    let mut mounts = containers.flat_map(|container| items(container, "/volumeMounts"));
    mounts.any(|mount| is_writable(mount) && mount.get("name").is_some_and(|name| claims.contains(&name)))
}

/// The items of a list; none if it is not there.
fn items<'v>(value: &'v Value, path: &'static str) -> impl Iterator<Item = &'v Value> {
    value.pointer(path).and_then(Value::as_array).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_rounded_as_in_kubernetes() {
        let bounds = |replicas: i64, rolling: Value| {
            let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
                "spec": {"replicas": replicas, "strategy": {"rollingUpdate": rolling}}});
            let bounds = Wanted::of(&Object::from_value(deployment).unwrap(), &Snapshot::default())?.bounds;
            Ok::<_, String>((bounds.surge, bounds.unavailable))
        };
        assert_eq!(bounds(3, json!(null)), Ok((1, 0)));
        assert_eq!(bounds(10, json!({})), Ok((3, 2)));
        assert_eq!(bounds(10, json!({"maxSurge": "100%", "maxUnavailable": 20})), Ok((10, 10)));
        assert_eq!(
            bounds(3, json!({"maxSurge": 0, "maxUnavailable": "10%"})),
            Ok((0, 1)),
            "something must be able to move"
        );
        assert_eq!(
            bounds(3, json!({"maxSurge": "some"})),
            Err("its maxSurge `some` is neither a number nor a percentage".into())
        );
    }

    #[test]
    fn only_pods_that_may_write_to_a_claim_wait_for_those_before_them() {
        let bounds = |volume: Value, mount: Value| {
            let spec = json!({"volumes": [volume], "containers": [{"name": "db", "volumeMounts": [mount]}]});
            let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "db"},
                "spec": {"template": {"spec": spec}}});
            let wanted = Wanted::of(&Object::from_value(deployment).unwrap(), &Snapshot::default()).unwrap();
            (wanted.bounds.surge, wanted.bounds.unavailable, wanted.least)
        };
        let claim = |read_only: bool| json!({"name": "data", "persistentVolumeClaim": {"claimName": "data", "readOnly": read_only}});
        let mount = json!({"name": "data", "mountPath": "/data"});
        assert_eq!(bounds(claim(false), mount.clone()), (0, 1, 1), "and it is available only while its pod is");
        for (volume, mount) in [
            (claim(true), mount.clone()),
            (claim(false), json!({"name": "data", "mountPath": "/data", "readOnly": true})),
            (claim(false), json!({"name": "other", "mountPath": "/data"})),
            (json!({"name": "data", "emptyDir": {}}), mount),
        ] {
            assert_eq!(bounds(volume, mount), (1, 0, 1));
        }
    }
}
