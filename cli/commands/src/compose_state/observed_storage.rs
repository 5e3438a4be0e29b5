//! Observation of the storage that a project already has in the cluster.
//!
//! It works for a user whose rights end at the namespace.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::LocalBoxFuture;
use quorate_client::{
    client::unexpected,
    output::decode_json,
    session::{Filter, Session},
};
use quorate_compose::{
    ClaimRole, Cluster, DeployedService, ExistingClaim, MountRecord, PROJECT_LABEL, ROLE_ANNOTATION,
};
use quorate_objects::{
    kinds::{DAEMONSETS, Kind, PERSISTENTVOLUMECLAIMS, PERSISTENTVOLUMES, PODS},
    object::Object,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{Request, Response, nodes::NodeSummary},
};
use quorate_storage::{
    in_place::{self, InPlace},
    persistent_volume,
    replicated_volume::{self, Slot},
    standby,
};

use super::{
    inventory::{self, WORKLOAD_KINDS, service_of},
    record,
};

/// The key of the [`MountRecord`] in a project's record.
pub const MOUNTS_KEY: &str = "mounts";

/// Returns the storage that a project has in the session's namespace, without the facts about nodes.
pub fn storage<'a>(session: &'a Session<'_>, project: &'a str) -> LocalBoxFuture<'a, Result<Cluster, ApiError>> {
    Box::pin(async move {
        let claims_and_volumes = async {
            let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
            let volumes =
                if claims.is_empty() { Vec::new() } else { list_if_allowed(session, &PERSISTENTVOLUMES).await? };
            Ok((claims, volumes))
        };
        let (record, (claims, volumes), pods, workloads) = tokio::try_join!(
            record::read::<Option<MountRecord>>(session, project, MOUNTS_KEY),
            claims_and_volumes,
            inventory::list(session, project, &[&PODS]),
            inventory::list(session, project, WORKLOAD_KINDS),
        )?;
        let mut cluster = Cluster { record, ..Cluster::default() };
        // The data of a claim that is being deleted is already given up.
        for claim in claims.iter().filter(|claim| !claim.is_terminating()) {
            cluster.claims.insert(claim.name().to_owned(), existing_claim(claim, project, &volumes, &pods));
        }
        for workload in workloads {
            if let Some(service) = service_of(&workload) {
                cluster.services.insert(service.to_owned(), deployed_service(&workload, &pods));
            }
        }
        cluster.follow_moves();
        cluster.follow_versions();
        Ok(cluster)
    })
}

/// Requests the facts about the nodes that every user may know.
pub async fn node_summary(session: &Session<'_>) -> Result<NodeSummary, ApiError> {
    let request = Request::Summary;
    let response = match session.client.request(request.clone()).await {
        // A node of the last release cannot decode it.
        Err(error) if error.reason == Reason::BadRequest => session.client.request(Request::NodeSummary).await,
        response => response,
    };
    match response? {
        Response::Overview(document) => decode_json(&document),
        response => Err(unexpected(&request, &response)),
    }
}

/// Lists a kind that is outside the namespace. The list is empty if the user may not read it.
pub async fn list_if_allowed(session: &Session<'_>, kind: &Kind) -> Result<Vec<Object>, ApiError> {
    match session.list(kind, &Filter::default()).await {
        Err(error) if error.reason == Reason::Forbidden => Ok(Vec::new()),
        listed => listed,
    }
}

fn existing_claim(claim: &Object, project: &str, volumes: &[Object], pods: &[Object]) -> ExistingClaim {
    let volume_name = claim.as_claim().bound_volume();
    let class = claim.as_storage().class_name();
    let volume = volumes.iter().find(|volume| Some(volume.name()) == volume_name);
    // The user may not be allowed to read volumes, and an unbound claim has none.
    let is_replicated = class == Some(replicated_volume::CLASS) || volume.and_then(Slot::of).is_some();
    let is_builtin = volume_name.is_some() && (is_replicated || class == Some(persistent_volume::CLASS));
    let node = match volume {
        Some(volume) if persistent_volume::is_provisioned(volume) => persistent_volume::node_name(volume),
        // A pod runs on the node that serves its volume.
        None if is_builtin => {
            let mut users = pods.iter().filter(|pod| pod.as_pod().named_claims().any(|name| name == claim.name()));
            users.find_map(|pod| pod.as_pod().node_name())
        }
        _ => None,
    };
    ExistingClaim {
        is_own: claim.label(PROJECT_LABEL) == Some(project),
        role: claim.annotation(ROLE_ANNOTATION).map(ClaimRole::parse),
        has_standby: standby::choice_of(claim).is_some(),
        is_bound: volume_name.is_some(),
        is_shared: claim.as_storage().is_shared(),
        node: node.map(str::to_owned),
        replicated_class: class.filter(|_| is_replicated).map(str::to_owned),
        size: claim.as_claim().requested_storage().map(str::to_owned),
        // A claim from before release 0.4 can have invalid annotations, and is an ordinary one then.
        in_place: InPlace::of(claim).unwrap_or_default(),
        is_separate: in_place::is_separate(claim),
    }
}

fn deployed_service(workload: &Object, pods: &[Object]) -> DeployedService {
    let mut service = DeployedService::default();
    let own_pods = pods.iter().filter(|pod| service_of(pod) == service_of(workload) && !pod.is_terminating());
    let nodes: BTreeSet<&str> = own_pods.filter_map(|pod| pod.as_pod().node_name()).collect();
    if nodes.len() == 1 && workload.kind() != DAEMONSETS.kind {
        service.node = nodes.first().map(|node| (*node).to_owned());
    }

    let mut is_copy = BTreeMap::new();
    for volume in workload.as_workload().pod_spec().volumes().as_json() {
        service.claims.extend(volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned));
        service.host_paths.extend(volume["hostPath"]["path"].as_str().map(str::to_owned));
        is_copy.insert(volume["name"].as_str(), volume["configMap"].is_object() || volume["secret"].is_object());
    }
    for container in workload.as_workload().pod_spec().containers().as_json() {
        let mounts = container["volumeMounts"].as_array().into_iter().flatten();
        let copies = mounts.filter(|mount| is_copy.get(&mount["name"].as_str()) == Some(&true));
        let paths = copies.filter_map(|mount| mount["mountPath"].as_str()).map(str::to_owned);
        service.copies.insert(container["name"].as_str().unwrap_or_default().to_owned(), paths.collect());
    }
    service
}

#[cfg(test)]
mod tests {
    use quorate_compose::SERVICE_LABEL;
    use serde_json::{Value, json};

    use super::*;

    fn object(kind: &str, name: &str, spec: &Value) -> Object {
        let metadata = json!({"name": name, "labels": {PROJECT_LABEL: "shop", SERVICE_LABEL: "db"}});
        Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
    }

    #[test]
    fn storage_is_read_from_templates_and_pods() {
        let spec = json!({
            "nodeName": "n2",
            "containers": [{"name": "db", "volumeMounts": [
                {"name": "a", "mountPath": "/data"}, {"name": "c", "mountPath": "/etc/db"},
            ]}],
            "volumes": [
                {"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "b", "hostPath": {"path": "/srv"}},
                {"name": "c", "secret": {"secretName": "db-conf"}},
            ],
        });
        let pods = [object("Pod", "db-1", &spec)];
        let service = deployed_service(&object("Deployment", "db", &json!({"template": {"spec": spec}})), &pods);
        assert_eq!(service.node.as_deref(), Some("n2"));
        assert!(service.claims.contains("data") && service.host_paths.contains("/srv"));
        assert_eq!(service.copies["db"], BTreeSet::from(["/etc/db".to_owned()]));

        // Without the right to list volumes, only a pod tells the node, and only for a local volume.
        for (class, expected) in [("local", Some("n2")), ("nas", None)] {
            let claim = object("PersistentVolumeClaim", "data", &json!({"storageClassName": class, "volumeName": "v"}));
            assert_eq!(existing_claim(&claim, "shop", &[], &pods).node.as_deref(), expected);
        }
    }
}
