//! The backup, the move and the restore of a Compose project, as operations on all of its claims.
//!
//! They read the project from the cluster, so they need none of its files.

mod backup;
mod backup_files;
pub mod release_copy;
mod relocation;
mod restoration;

use std::{collections::BTreeMap, io};

use quorate_client::{
    session::{Filter, Session},
    volumes,
};
use quorate_objects::{
    compose::{PIN_CLAIM, PROJECT_CLAIM, PROJECT_LABEL, is_pin_claim},
    kinds::{DAEMONSETS, NODES, PERSISTENTVOLUMECLAIMS},
    object::Object,
    pod::container_options::{PodDefinition, PodOptions},
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::volume::{VolumeRequest, VolumeSummary},
};
use quorate_storage::{
    in_place::{self, InPlace},
    volume_operation::create::allows_node,
};
use serde_json::Value;

pub use self::{
    backup::back_up,
    relocation::{Relocation, check_failover, move_project},
    restoration::Restoration,
};
pub use super::backups::confirm;
pub use super::restore::print_undo;
use super::{bind_mounts, claims};
use crate::compose_state::inventory::{self, WORKLOAD_KINDS};

/// The workloads of a project and their data.
#[derive(Default)]
struct Project {
    workloads: Vec<Object>,
    /// Its own claims, and the external ones that it mounts. The pin claim has no data, and is not among them.
    claims: Vec<Object>,
    /// The other claims of its namespace.
    other_claims: Vec<Object>,
    /// Those of `claims` that are of a built-in class.
    volumes: Vec<VolumeSummary>,
}

impl Project {
    async fn load(session: &Session<'_>, name: &str) -> Result<Self, ApiError> {
        let workloads = inventory::list(session, name, WORKLOAD_KINDS).await?;
        let is_included = |claim: &Object| {
            let is_mounted = workloads.iter().flat_map(bind_mounts::claim_names).any(|used| used == claim.name());
            let is_own = claim.label(PROJECT_LABEL) == Some(name) && !claim.is_terminating();
            (is_own || is_mounted) && !is_pin_claim(claim)
        };
        let stored = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
        let (own, other_claims): (Vec<Object>, Vec<Object>) = stored.into_iter().partition(is_included);
        let mut volumes = claims::summaries(session, false).await?;
        volumes.retain(|volume| own.iter().any(|claim| claim.name() == volume.claim));
        Ok(Self { workloads, claims: own, other_claims, volumes })
    }

    /// Like [`Self::load`], and fails under `what` if the cluster has nothing of the project.
    async fn load_existing(session: &Session<'_>, name: &str, what: &str) -> Result<Self, ApiError> {
        let project = Self::load(session, name).await?;
        if project.workloads.is_empty() && project.claims.is_empty() {
            let because = format!("namespace {} has none of its services or volumes", session.namespace());
            return Err(ApiError::new(Reason::NotFound, what, because).hint("`quorate compose ls` lists the projects"));
        }
        Ok(project)
    }

    fn volume(&self, claim: &str) -> Option<&VolumeSummary> {
        self.volumes.iter().find(|volume| volume.claim == claim)
    }

    /// Returns the path of a claim that is a separate volume.
    fn separate_path(&self, claim: &str) -> Option<String> {
        self.claims.iter().find(|stored| stored.name() == claim).and_then(in_place::separate_path)
    }

    /// Returns the volume that has the project's directory: the project claim, or that of a service which mounts `.`.
    fn directory_volume(&self) -> Option<&VolumeSummary> {
        [PROJECT_CLAIM, "bind"].into_iter().filter_map(|claim| self.volume(claim)).find(|it| it.host_path.is_some())
    }

    /// Names the paths of the project's volumes in place among these claims.
    fn places(&self, names: &[String]) -> Vec<String> {
        let named = self.claims.iter().filter(|claim| names.iter().any(|name| name == claim.name()));
        // An operation refuses an invalid place, and says why.
        let places = named.filter_map(|claim| InPlace::of(claim).ok()?);
        let describe = |place: InPlace| match place.files {
            Some(files) => format!("{} (only {})", place.directory, files.join(", ")),
            None => place.directory,
        };
        places.map(describe).collect()
    }

    /// Prints the paths that an operation on these claims has written on a node. `is_undoable` tells whether an undo
    /// brings back what was there.
    fn print_places(
        &self,
        session: &mut Session<'_>,
        names: &[String],
        node: &str,
        is_undoable: bool,
    ) -> io::Result<()> {
        let places = self.places(names);
        for place in &places {
            writeln!(session.console.out, "Wrote {place} on node/{node}")?;
        }
        if !places.is_empty() && !is_undoable {
            let kept = "pods/volumes/.kept of its data directory";
            writeln!(session.console.err, "note: if node/{node} had files at these paths, they are now in {kept}")?;
        }
        Ok(())
    }

    /// Returns what keeps a workload from following the project's volumes to a node.
    fn obstacles(&self, workload: &Object, target: &Object) -> Vec<String> {
        if workload.kind() == DAEMONSETS.kind {
            return Vec::new(); // It has a pod on each node.
        }
        let service = workload.name();
        let is_left = |path: &&str| !self.claims.iter().any(|claim| bind_mounts::is_in_claim(path, claim));
        let describe = |path: &str| format!("service {service} mounts the host path {path}, which is in no volume");
        let left: Vec<String> = bind_mounts::data_paths(workload).filter(is_left).map(describe).collect();
        let has_pin_claim = bind_mounts::claim_names(workload).any(|claim| claim == PIN_CLAIM);
        if !left.is_empty() || (!has_pin_claim && allows_node(workload, target)) {
            return left;
        }

        // The cluster does not record why `up` has pinned a service, but these are its reasons.
        let annotation = PodDefinition::find(workload).and_then(|pod| pod.annotation);
        let options = PodOptions::parse(annotation).unwrap_or_default();
        let devices = options.containers.values().flat_map(|container| &container.devices);
        let mut used: Vec<&str> = devices.map(|device| device.host_path.as_str()).collect();
        used.extend(bind_mounts::host_paths(workload).filter(is_left));
        let reason = if used.is_empty() {
            format!("the constraints of service {service} exclude node/{}", target.name())
        } else {
            format!("service {service} is tied to its node, where it uses {}", used.join(", "))
        };
        vec![reason]
    }
}

/// Groups claims by the node that has their data, because an operation's volumes are all on one node. Those whose node
/// was deleted come under `None`.
fn by_node<'a>(volumes: impl IntoIterator<Item = &'a VolumeSummary>) -> BTreeMap<Option<&'a str>, Vec<String>> {
    let mut groups: BTreeMap<Option<&str>, Vec<String>> = BTreeMap::new();
    for volume in volumes.into_iter().filter(|volume| volume.volume.is_some()) {
        groups.entry(volume.node.as_deref()).or_default().push(volume.claim.clone());
    }
    groups
}

/// Removes the optional kind from the name of a node.
fn node_name(argument: &str) -> &str {
    argument.strip_prefix("node/").unwrap_or(argument)
}

/// Lists the nodes for a user who may see them, or may choose the node of a volume.
async fn list_nodes(session: &Session<'_>) -> Result<Vec<Object>, ApiError> {
    match session.list(&NODES, &Filter::default()).await {
        Err(error) if error.reason == Reason::Forbidden => {}
        listed => return listed,
    }
    let what = "failed to list the nodes";
    let nodes: Vec<Value> = volumes::request(&session.client, VolumeRequest::Nodes, what).await?;
    let decoded: Result<Vec<Object>, _> = nodes.into_iter().map(Object::from_value).collect();
    decoded.map_err(|error| ApiError::new(Reason::Internal, what, error.to_string()))
}

#[cfg(test)]
mod tests {
    use quorate_storage::in_place::HOST_PATH;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_what_no_volume_holds_keeps_a_service_on_its_node() {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "bind-data", "annotations": {HOST_PATH: "/srv/shop/data"}}});
        let project = Project { claims: vec![Object::from_value(claim).unwrap()], ..Project::default() };
        let node = Object::from_value(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}})).unwrap();
        let obstacles = |spec: Value| {
            let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
                "spec": {"replicas": 0, "template": {"spec": spec}}});
            project.obstacles(&Object::from_value(workload).unwrap(), &node).join("; ")
        };
        let host = |path: &str| json!({"hostPath": {"path": path}});
        let pin = json!({"persistentVolumeClaim": {"claimName": PIN_CLAIM}});
        for (spec, expected) in [
            (json!({"volumes": [host("/srv/shop/data/db"), host("/etc/localtime")]}), ""),
            (
                json!({"volumes": [host("/mnt/media")]}),
                "service web mounts the host path /mnt/media, which is in no volume",
            ),
            (json!({"volumes": [host("/dev/dri"), pin]}), "service web is tied to its node, where it uses /dev/dri"),
            (json!({"nodeSelector": {"disk": "ssd"}}), "the constraints of service web exclude node/n2"),
        ] {
            assert_eq!(obstacles(spec), expected);
        }
    }
}
