//! The storage steps of `quorate compose up`: checking the nodes of pinned services, recording the
//! place of each mount, and telling the user where the data is.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

use quorate_client::{
    error::CliError,
    follower::Pace,
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::{
        inventory,
        observed_storage::{self, MOUNTS_KEY},
        record,
    },
    volume::standby,
};
use quorate_compose::{
    ClaimOrigin, ClaimRole, Cluster, PIN_CLAIM, PROJECT_CLAIM, Project, ROLE_ANNOTATION, ResolvedImage, Service,
    dns_label, first_version,
};
use quorate_objects::{
    kinds::{DAEMONSETS, NODES, PERSISTENTVOLUMECLAIMS},
    node_role,
};
use quorate_proto::{
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    rpc::Propagation,
};
use quorate_storage::{
    persistent_volume::SELECTED_NODE,
    standby::{FailoverChoice, STANDBY, STANDBY_FAILOVER, STANDBY_NODE, lease::FAILOVER_DELAY},
};
use serde_json::json;
use tokio::time::Instant;

const CANNOT_FAIL_OVER: &str = "cannot fail over";

const STANDBY_ADVICE: &str =
    "none; with `x-quorate: {standby: true}`, a second node keeps a copy of the data, and takes over by itself";

/// Checks that the node of each selected service exists, so that `up` does not wait for it in vain.
pub(crate) async fn check(session: &Session<'_>, project: &Project) -> Result<(), CliError> {
    let mut errors = Vec::new();
    for service in project.services.iter().filter(|service| service.is_selected) {
        let Some(node) = &service.storage.node else { continue };
        let Some(path) = service.storage.host_paths.first() else { continue };
        match session.get(&NODES, node, ReadConsistency::Linearizable).await {
            Err(error) if error.reason == Reason::NotFound => {
                let because = format!("its data is in {path} on node {node}, which is not in the cluster");
                let hint = if project.storage.placements.is_empty() && lists_project_claim(service) {
                    "run `quorate compose restore`, which brings the project back on another node".to_owned()
                } else {
                    format!(
                        "join that machine; or, to use another node, run `quorate compose down` and `quorate delete \
                         configmap {} -n {}`",
                        record::name(&project.id.name),
                        session.namespace()
                    )
                };
                let what = format!("failed to start service {}", service.name);
                errors.push(ApiError::new(Reason::Conflict, what, because).hint(hint));
            }
            Err(error) if error.reason != Reason::Forbidden => return Err(error.into()),
            _ => {}
        }
    }
    CliError::if_any(errors)
}

fn lists_project_claim(service: &Service) -> bool {
    listed_claims(service).any(|claim| claim == PROJECT_CLAIM)
}

/// Returns the claims in a service's template, also those that no container mounts.
fn listed_claims(service: &Service) -> impl Iterator<Item = &str> {
    let volumes = service.workload.object["spec"]["template"]["spec"]["volumes"].as_array().into_iter().flatten();
    volumes.filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Creates the missing directories of the claims in place on this machine, as Docker does for any bind mount.
pub(crate) fn create_directories(project: &Project) -> Result<(), ApiError> {
    for directory in &project.storage.local_directories {
        // The node checks a directory that the user may not look at.
        if !matches!(Path::new(directory).try_exists(), Ok(false)) {
            continue;
        }
        let Err(error) = fs::create_dir_all(directory) else { continue };
        let is_left_to_node = project.storage.separate_directories.contains(directory);
        if !(is_left_to_node && error.kind() == io::ErrorKind::PermissionDenied) {
            let error = ApiError::new(Reason::BadRequest, format!("failed to create {directory}"), error.to_string());
            return Err(error.hint("create it yourself, or mount its disk"));
        }
    }
    Ok(())
}

/// Gives the claims that belong on a certain node their volumes, before a pod can draw them elsewhere.
pub(crate) async fn place_claims(session: &Session<'_>, project: &Project, deadline: Instant) -> Result<(), ApiError> {
    for (name, node) in &project.storage.placements {
        let patch = json!({"metadata": {"annotations": {SELECTED_NODE: node}}});
        session.patch(&PERSISTENTVOLUMECLAIMS, name, &patch, false).await?;
    }
    let pace = Pace::start();
    for (name, node) in &project.storage.placements {
        loop {
            let claim = session.get(&PERSISTENTVOLUMECLAIMS, name, ReadConsistency::Linearizable).await?;
            if claim.as_claim().bound_volume().is_some() {
                break;
            }
            if Instant::now() >= deadline {
                let what = format!("timed out creating volume {name}");
                let error = ApiError::new(Reason::Timeout, what, format!("it is not bound on node {node}"));
                return Err(error.hint(inventory::explain(session, &claim)));
            }
            pace.pause().await;
        }
    }
    Ok(())
}

/// Deletes the claims in place whose directories the file now excludes. Each claim disappears with its last pod.
pub(crate) async fn delete_excluded_claims(session: &mut Session<'_>, project: &Project) -> Result<(), CliError> {
    let cluster = observed_storage::storage(session, &project.id.name).await?;
    for name in &project.storage.released {
        if cluster.services.values().all(|service| !service.claims.contains(name)) {
            session.delete_if_exists(&PERSISTENTVOLUMECLAIMS, name, None, Propagation::Background).await?;
            writeln!(session.console.out, "volume {name}: removed; its directory stays")?;
        }
    }
    Ok(())
}

/// Returns the path of a claim that Docker would create anew for each replica of a service.
pub(crate) fn own_anonymous_volume(service: &Service) -> Option<&str> {
    let own = service.claims.iter().find(|mount| match &mount.origin {
        ClaimOrigin::Anonymous { service: owner } => dns_label(owner) == mount.container,
        _ => false,
    });
    own.map(|mount| mount.path.as_str())
}

/// Records the place of each mount. It precedes the first pod, so no data exists without its entry.
pub(crate) async fn commit(
    session: &Session<'_>,
    project: &Project,
    orphans: &BTreeSet<String>,
) -> Result<(), CliError> {
    let cluster = observed_storage::storage(session, &project.id.name).await?;
    if cluster.record.as_ref() != Some(&project.storage.record) {
        record::write(session, &project.id.name, MOUNTS_KEY, &project.storage.record).await?;
    }
    // A claim that the file no longer mounts would keep the standby alive.
    if !project.storage.has_standby {
        let patch = json!({"metadata": {"annotations": {STANDBY: null, STANDBY_NODE: null, STANDBY_FAILOVER: null}}});
        for name in cluster.claims.iter().filter(|(_, claim)| claim.is_own && claim.has_standby).map(|(name, _)| name) {
            session.patch(&PERSISTENTVOLUMECLAIMS, name, &patch, false).await?;
        }
    }
    // `down -v` may run without the file, and must still delete only the volumes that the file defines.
    let patch = json!({"metadata": {"annotations": {ROLE_ANNOTATION: ClaimRole::Retained.to_string()}}});
    for (name, claim) in cluster.claims.iter().filter(|(_, claim)| claim.is_own) {
        let is_given_up = match claim.role {
            Some(ClaimRole::Named) => !project.storage.named_volumes.contains(name),
            None | Some(ClaimRole::Anonymous { .. }) => project.storage.external_volumes.contains(name),
            Some(_) => false,
        };
        let mut others = orphans.iter().filter_map(|orphan| cluster.services.get(orphan));
        if is_given_up && !others.any(|service| service.claims.contains(name)) {
            session.patch(&PERSISTENTVOLUMECLAIMS, name, &patch, false).await?;
        }
    }
    Ok(())
}

/// Prints for each service where its data is and whether it can fail over. The `VOLUME` of an image
/// that is not in `images` is unknown.
pub(crate) async fn print_summary(
    session: &mut Session<'_>,
    project: &Project,
    services: &[&Service],
    images: &BTreeMap<String, ResolvedImage>,
) -> Result<(), CliError> {
    let cluster = observed_storage::storage(session, &project.id.name).await?;
    let mut has_unprotected_data = false;
    for service in services {
        let knows_images = service.images.iter().all(|image| images.contains_key(image));
        let mut line = summary(service, &cluster, knows_images);
        match line.strip_suffix(CANNOT_FAIL_OVER).filter(|_| has_data(service)) {
            Some(place) if project.storage.has_standby => {
                line = format!("{place}has a standby{}", exclusions(project, service));
            }
            Some(_) => has_unprotected_data = true,
            None => {}
        }
        writeln!(session.console.out, "{}: {line}", service.name)?;
    }
    if project.storage.has_standby {
        let standbys = standby::list_if_known(&session.client, Some(session.namespace())).await?;
        let own = standbys.iter().filter(|standby| standby.project.as_ref() == Some(&project.id.name));
        let manual_because = own.filter_map(|standby| standby.manual_because.as_deref()).next();
        writeln!(session.console.out, "standby: {}", guarantee(failover_choice(project), manual_because))?;
    } else if has_unprotected_data && has_second_node(session).await {
        writeln!(session.console.out, "standby: {STANDBY_ADVICE}")?;
    }
    let unmounted = unmounted_claims(project, &cluster);
    if !unmounted.is_empty() {
        let names = unmounted.join(", ");
        writeln!(session.console.err, "note: no service mounts these volumes, which keep their data: {names}")?;
    }
    Ok(())
}

/// Names the claims of a service that its standby leaves out.
fn exclusions(project: &Project, service: &Service) -> String {
    let claims = project.volumes.iter().map(|volume| &volume.object["metadata"]);
    let excluded =
        claims.filter(|claim| claim["annotations"][STANDBY] == "false").filter_map(|claim| claim["name"].as_str());
    let own: Vec<&str> = excluded.filter(|name| listed_claims(service).any(|listed| listed == *name)).collect();
    if own.is_empty() { String::new() } else { format!(", but {} would start empty there", own.join(", ")) }
}

fn failover_choice(project: &Project) -> FailoverChoice {
    let mut annotations = project.volumes.iter().map(|volume| &volume.object["metadata"]["annotations"]);
    let named = annotations.find_map(|annotations| FailoverChoice::parse(annotations[STANDBY_FAILOVER].as_str()?));
    named.unwrap_or(FailoverChoice::After(FAILOVER_DELAY))
}

/// Says what the loss of the project's node would do.
fn guarantee(choice: FailoverChoice, manual_because: Option<&str>) -> String {
    let on_request = "after the loss of its node, `quorate compose failover` starts the project there, without the writes \
        of about the last 10 s";
    let failover = match (choice, manual_because) {
        (FailoverChoice::Manual, _) => on_request.to_owned(),
        (_, Some(because)) => format!("{on_request}; it cannot do so by itself, because {because}"),
        (FailoverChoice::After(delay), None) => format!(
            "after {} s without its node, the project starts there by itself, and gives up the writes of about the last \
             10 s, and of 20 s more if the node is only cut off; a copy that is 5 min behind does not take over",
            delay.as_secs()
        ),
    };
    format!("a second node keeps a copy of the data; {failover}")
}

/// Returns whether the cluster has two nodes that are no witnesses. Returns false if the nodes cannot be listed.
async fn has_second_node(session: &Session<'_>) -> bool {
    let nodes = session.list(&NODES, &Filter { stale: true, ..Filter::default() }).await;
    nodes.is_ok_and(|nodes| nodes.iter().filter(|node| !node_role::is_witness(node)).count() > 1)
}

fn has_data(service: &Service) -> bool {
    !service.claims.is_empty() || !service.storage.host_paths.is_empty()
}

/// Returns the project's claims that an edit of the file has left behind.
fn unmounted_claims<'a>(project: &Project, cluster: &'a Cluster) -> Vec<&'a str> {
    let in_file = project.volumes.iter().filter_map(|volume| volume.object["metadata"]["name"].as_str());
    let in_cluster = cluster.services.values().flat_map(|service| &service.claims).map(String::as_str);
    let mounted: BTreeSet<&str> = in_file.chain(in_cluster).chain([PIN_CLAIM, PROJECT_CLAIM]).collect();
    // The other versions of a mounted directory belong to releases.
    let mounted: BTreeSet<&str> = mounted.into_iter().map(first_version).collect();
    let own = cluster.claims.iter().filter(|(_, claim)| claim.is_own).map(|(name, _)| name.as_str());
    own.filter(|name| !mounted.contains(first_version(name))).collect()
}

fn summary(service: &Service, cluster: &Cluster, knows_images: bool) -> String {
    let mut places: Vec<String> = service.storage.host_paths.iter().cloned().collect();
    let mut has_local_data = !places.is_empty();
    let mut node = service.storage.node.as_deref();
    for mount in &service.claims {
        let existing = cluster.claims.get(&mount.claim);
        let is_shared = mount.origin == ClaimOrigin::Nfs || existing.is_some_and(|claim| claim.is_shared);
        let is_replicated = existing.is_some_and(|claim| claim.replicated_class.is_some());
        has_local_data |= !is_shared && !is_replicated;
        node = node.or(existing.and_then(|claim| claim.node.as_deref()));
        let place = match &mount.origin {
            _ if is_shared => format!("shared volume {}", mount.claim),
            _ if is_replicated => format!("replicated volume {}", mount.claim),
            ClaimOrigin::Bind { directory } => {
                format!("volume {} (a copy of {})", mount.claim, directory.display())
            }
            _ => format!("volume {}", mount.claim),
        };
        if !places.contains(&place) {
            places.push(place);
        }
    }
    let data = if !places.is_empty() {
        format!("data in {}", places.join(", "))
    } else if knows_images {
        "no data".to_owned()
    } else {
        "no mounted data".to_owned()
    };
    if service.workload.object["kind"] == *DAEMONSETS.kind {
        return format!("{data}; runs on every node");
    }

    let running_on = cluster.services.get(&service.name).and_then(|deployed| deployed.node.as_deref());
    let node = node.or(running_on).map_or_else(|| "its node".to_owned(), |node| format!("node {node}"));
    match &service.storage.pinned_by {
        _ if has_local_data => format!("{data} on {node}; {CANNOT_FAIL_OVER}"),
        Some(reason) => format!("{data}; stays on {node} because of {reason}; {CANNOT_FAIL_OVER}"),
        None if knows_images => format!("{data}; can fail over"),
        None => format!("{data}; a failover loses the data in its image's VOLUME, if it has one"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_commands::resource::compose::LocalFiles;
    use quorate_compose::{ExistingClaim, Options, Site};

    use super::*;

    #[test]
    fn summary_names_the_data_the_node_and_the_reason() {
        let directory = tempfile::tempdir().unwrap();
        let text = "name: shop\nservices:
  a: {image: i, volumes: ['data:/data']}
  b: {image: i, volumes: ['/srv/b:/b']}
  c: {image: i, ports: ['127.0.0.1:80:80']}
  d: {image: i}
  e: {image: i, volumes: ['media:/media']}
  f: {image: i, deploy: {mode: global}}
volumes: {data: , media: {driver_opts: {type: nfs, o: addr=nas, device: ':/media'}}}";
        fs::write(directory.path().join("compose.yaml"), text).unwrap();
        let claim = ExistingClaim { is_own: true, node: Some("n2".to_owned()), ..ExistingClaim::default() };
        let claims = [("data".to_owned(), claim.clone()), ("old".to_owned(), claim)];
        let cluster = Cluster { claims: claims.into(), ..Cluster::default() };
        let site = Site { local_node: Some("n1".to_owned()), cluster: Some(cluster.clone()), ..Site::default() };
        let options = Options { working_directory: directory.path().to_owned(), site, ..Options::default() };
        let project = quorate_compose::convert(&options, &LocalFiles).unwrap();
        let lines: Vec<_> = project.services.iter().map(|service| summary(service, &cluster, true)).collect();
        let expected = [
            "data in volume data on node n2; cannot fail over",
            "data in /srv/b on node n1; cannot fail over",
            "no data; stays on node n1 because of the address 127.0.0.1; cannot fail over",
            "no data; can fail over",
            "data in shared volume media; can fail over",
            "no data; runs on every node",
        ];
        assert_eq!(lines, expected);
        let with_unknown_image = |index: usize| summary(&project.services[index], &cluster, false);
        assert_eq!(with_unknown_image(0), expected[0]);
        assert_eq!(
            with_unknown_image(3),
            "no mounted data; a failover loses the data in its image's VOLUME, if it has one"
        );
        assert_eq!(unmounted_claims(&project, &cluster), ["old"]);

        let mut migrated = cluster;
        migrated.claims.get_mut("data").unwrap().replicated_class = Some("replicated".to_owned());
        assert_eq!(summary(&project.services[0], &migrated, true), "data in replicated volume data; can fail over");
    }
}
