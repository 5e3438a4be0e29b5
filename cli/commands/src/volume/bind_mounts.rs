//! The host paths of workloads, and the warnings of `drain` and `leave` about those that stay on their node.

use std::{collections::BTreeSet, path::Path};

use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Filter, Session},
};
use quorate_objects::{
    host_paths::holds_data,
    json_list::items,
    kinds::{
        CRONJOBS, DAEMONSETS, DEPLOYMENTS, JOBS, NODES, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS, STATEFULSETS,
    },
    object::Object,
    pod::container_options::PodDefinition,
};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::{
    in_place::{self, InPlace},
    persistent_volume,
    volume_operation::create::allows_node,
};
use serde_json::Value;

/// Iterates over the volumes of a pod, or of a workload's template.
fn volumes(workload: &Object) -> impl Iterator<Item = &Value> {
    PodDefinition::find(workload).into_iter().flat_map(|pod| items(&pod.spec["volumes"]))
}

/// Iterates over the paths of a workload's `hostPath` volumes.
pub(super) fn host_paths(workload: &Object) -> impl Iterator<Item = &str> {
    volumes(workload).filter_map(|volume| volume["hostPath"]["path"].as_str())
}

/// Iterates over those of the [`host_paths`] that are not a part of the system, so that another node lacks them.
pub(super) fn data_paths(workload: &Object) -> impl Iterator<Item = &str> {
    host_paths(workload).filter(|path| holds_data(Path::new(path)))
}

/// Iterates over the names of a workload's claims, whether or not it mounts them.
pub(super) fn claim_names(workload: &Object) -> impl Iterator<Item = &str> {
    volumes(workload).filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns whether a path belongs to a claim that is a volume in place. An invalid place has no paths.
pub(super) fn is_in_claim(path: &str, claim: &Object) -> bool {
    matches!(InPlace::of(claim), Ok(Some(place)) if place.contains(path))
}

/// Names the bind mounts whose data stays on a node, also those of workloads without pods. With `move_volumes`, those
/// in volumes in place do not.
pub(crate) async fn warn_of_stranded(
    session: &mut Session<'_>,
    node: &str,
    move_volumes: bool,
) -> Result<(), CliError> {
    let listed = Box::pin(stranded(session, node, move_volumes)).await;
    let warnings = match listed {
        // Neither a drain nor a leave needs these permissions.
        Err(error) if error.reason == Reason::Forbidden => {
            vec![format!("cannot check for bind mounts that stay on node/{node}: {}", error.because)]
        }
        listed => listed?,
    };
    Ok(session.warn(&warnings)?)
}

async fn stranded(session: &Session<'_>, node: &str, move_volumes: bool) -> Result<Vec<String>, ApiError> {
    let mut workloads = Vec::new();
    for kind in [&DEPLOYMENTS, &STATEFULSETS, &CRONJOBS, &JOBS] {
        workloads.extend(session.list(kind, &Filter::everywhere()).await?);
    }
    let on_node = Filter { fields: format!("spec.nodeName={node}"), ..Filter::everywhere() };
    workloads.extend(session.list(&PODS, &on_node).await?);
    // The files of a daemon pod are about its own node.
    workloads.retain(|workload| workload.controller().is_none_or(|owner| owner.kind != DAEMONSETS.kind));
    workloads.retain(|workload| data_paths(workload).next().is_some());
    if workloads.is_empty() {
        return Ok(Vec::new());
    }

    let mut others = session.list(&NODES, &Filter::default()).await?;
    let Some(position) = others.iter().position(|other| other.name() == node) else { return Ok(Vec::new()) };
    let own = others.swap_remove(position);
    let mut local = session.list(&PERSISTENTVOLUMES, &Filter::default()).await?;
    local.retain(|volume| persistent_volume::is_on(volume, &own));
    let mut claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::everywhere()).await?;
    claims.retain(|claim| local.iter().any(|volume| persistent_volume::is_bound_to(volume, claim)));
    Ok(describe_stranded(&workloads, &own, &others, &claims, move_volumes))
}

/// Returns one warning for each path of a namespace. `claims` are those that have their volume on `node`.
fn describe_stranded(
    workloads: &[Object],
    node: &Object,
    others: &[Object],
    claims: &[Object],
    move_volumes: bool,
) -> Vec<String> {
    let mut named = BTreeSet::new();
    let mut warnings = Vec::new();
    for workload in workloads {
        let namespace = workload.namespace().unwrap_or_default();
        let local_claims = || claims.iter().filter(|claim| claim.namespace() == Some(namespace));
        let has_local_claim = local_claims().any(|claim| claim_names(workload).any(|name| name == claim.name()));
        let is_pinned = allows_node(workload, node) && !others.iter().any(|other| allows_node(workload, other));
        if !has_local_claim && !is_pinned {
            continue;
        }
        for path in data_paths(workload).filter(|path| named.insert((namespace, *path))) {
            let containing = local_claims().filter(|claim| is_in_claim(path, claim));
            let remedy = match containing.min_by_key(|claim| in_place::is_separate(claim)) {
                Some(claim) if in_place::is_separate(claim) => "moves leave it out".to_owned(),
                Some(_) if move_volumes => continue,
                Some(claim) => format!("--move-volumes moves it with pvc/{}", claim.name()),
                None => "no volume holds it, so copy it yourself".to_owned(),
            };
            let (name, node) = (object_name(workload), node.name());
            warnings
                .push(format!("{name} in namespace {namespace} mounts {path}, which stays on node/{node}; {remedy}"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use quorate_storage::in_place::HOST_PATH;
    use serde_json::json;

    use super::*;

    #[test]
    fn data_of_stopped_workloads_is_named_unless_it_moves_or_is_elsewhere() {
        let object = |kind: &str, metadata: Value, spec: Value| {
            Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
        };
        let [n1, n2] =
            ["n1", "n2"].map(|name| object("Node", json!({"name": name, "labels": {"host": name}}), json!({})));
        let stopped = |name: &str, spec: Value| {
            let spec = json!({"replicas": 0, "template": {"spec": spec}});
            object("Deployment", json!({"name": name, "namespace": "shop"}), spec)
        };
        let host = |path: &str| json!({"hostPath": {"path": path}});
        let workloads = [
            stopped("media", json!({"nodeSelector": {"host": "n1"}, "volumes": [host("/srv/media"), host("/proc")]})),
            stopped("far", json!({"nodeSelector": {"host": "n2"}, "volumes": [host("/srv/far")]})),
            stopped("web", json!({"volumes": [host("/srv/data"), {"persistentVolumeClaim": {"claimName": "bind"}}]})),
        ];
        let metadata = json!({"name": "bind", "namespace": "shop", "annotations": {HOST_PATH: "/srv/data"}});
        let claims = [object("PersistentVolumeClaim", metadata, json!({}))];
        let others = [n2];

        let warnings = describe_stranded(&workloads, &n1, &others, &claims, false);
        let [media, web] = warnings.as_slice() else { panic!("{warnings:?}") };
        assert!(
            media.ends_with("/srv/media, which stays on node/n1; no volume holds it, so copy it yourself"),
            "{media}"
        );
        assert!(web.ends_with("/srv/data, which stays on node/n1; --move-volumes moves it with pvc/bind"), "{web}");
        assert_eq!(describe_stranded(&workloads, &n1, &others, &claims, true), warnings[..1]);
    }
}
