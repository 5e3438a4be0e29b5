//! `quorate compose rm`.
//!
//! Removing a single service deletes its workload. Its Service objects keep their addresses for the next `up`.

use std::io::{self, BufRead as _, BufReader, Read};

use quorate_args::compose::ComposeRemove;
use quorate_client::{error::CliError, output::object_name, session::Session};
use quorate_commands::compose_state::inventory::{self, service_of};
use quorate_compose::{ClaimRole, ONE_OFF_LABEL, Options, ROLE_ANNOTATION, dns_label};
use quorate_objects::{
    kinds::{PERSISTENTVOLUMECLAIMS, PODS},
    object::Object,
    pod::task::has_finished,
};

use crate::{
    deployed::{DeployedProject, DeployedService},
    lifecycle, replicas,
};

const FAILED: &str = "failed to remove the services";

/// Maximum length of the answer to the confirmation, in bytes.
const MAX_ANSWER_BYTES: u64 = 64;

/// Runs `rm`.
pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeRemove,
    stdin: &mut dyn Read,
) -> Result<(), CliError> {
    let deployed = DeployedProject::load(session, options, project).await?;
    let selection = deployed.select(session, &arguments.services, FAILED)?;
    let services = deployed.selected(&selection);
    if arguments.stop {
        lifecycle::stop_services(session, project, services.clone(), None).await?;
    }

    let pods = inventory::list(session, project, &[&PODS]).await?;
    let mut objects = Vec::new();
    for service in services {
        if arguments.stop || has_exited(&service.workload, &pods) {
            objects.push(service.workload.clone());
        }
    }
    let claims = match arguments.volumes {
        true => inventory::list(session, project, &[&PERSISTENTVOLUMECLAIMS]).await?,
        false => Vec::new(),
    };
    let claims = anonymous_claims(claims, &objects, &deployed.services);
    for pod in &pods {
        let Some(service) = pod.label(ONE_OFF_LABEL) else { continue };
        let is_named = arguments.services.iter().any(|name| dns_label(name) == service);
        if (is_named || arguments.services.is_empty()) && (arguments.stop || pod.as_pod().is_finished()) {
            objects.push(pod.clone());
        }
    }
    objects.extend(claims);
    if objects.is_empty() {
        return Ok(writeln!(session.console.err, "No stopped services")?);
    }
    if arguments.force || confirm(session, &objects, stdin)? {
        inventory::delete_all(session, &objects).await?;
    }
    Ok(())
}

/// Returns the anonymous volumes of the `removed` workloads that no other service mounts.
fn anonymous_claims(mut claims: Vec<Object>, removed: &[Object], services: &[DeployedService]) -> Vec<Object> {
    claims.retain(|claim| {
        let is_anonymous =
            matches!(claim.annotation(ROLE_ANNOTATION).map(ClaimRole::parse), Some(ClaimRole::Anonymous { .. }));
        let mounts_it = |workload: &Object| {
            workload.as_workload().pod_spec().volumes().any(|volume| volume.claim_name() == Some(claim.name()))
        };
        let removed_users = removed.iter().filter(|workload| mounts_it(workload)).count();
        let all_users = services.iter().filter(|service| mounts_it(&service.workload)).count();
        is_anonymous && removed_users > 0 && removed_users == all_users
    });
    claims
}

/// Returns whether a workload is stopped or has run to its end. `pods` are those of its project.
fn has_exited(workload: &Object, pods: &[Object]) -> bool {
    if lifecycle::is_stopped(workload) || lifecycle::is_finished_job(workload) {
        return true;
    }
    let is_own = |pod: &&Object| replicas::is_replica(pod) && service_of(pod) == service_of(workload);
    let own: Vec<&Object> = pods.iter().filter(is_own).collect();
    !own.is_empty() && own.into_iter().all(has_finished)
}

fn confirm(session: &mut Session<'_>, objects: &[Object], stdin: &mut dyn Read) -> io::Result<bool> {
    let names: Vec<String> = objects.iter().map(object_name).collect();
    write!(session.console.err, "Delete {}? [y/N] ", names.join(", "))?;
    session.console.err.flush()?;
    let mut answer = Vec::new();
    BufReader::new(stdin.take(MAX_ANSWER_BYTES)).read_until(b'\n', &mut answer)?;
    let is_confirmed = matches!(String::from_utf8_lossy(&answer).trim().to_lowercase().as_str(), "y" | "yes");
    if !is_confirmed {
        writeln!(session.console.err, "Nothing was deleted; -f skips this question")?;
    }
    Ok(is_confirmed)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_unshared_anonymous_volumes_go_with_a_service() {
        let service = |name: &str, claims: &[&str]| {
            let volumes: Vec<_> = claims.iter().map(|it| json!({"persistentVolumeClaim": {"claimName": it}})).collect();
            let spec = json!({"template": {"spec": {"volumes": volumes}}});
            let workload =
                json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec});
            DeployedService {
                name: name.to_owned(),
                display_name: name.to_owned(),
                workload: Object::from_value(workload).unwrap(),
                dependencies: Vec::new(),
            }
        };
        let services = [service("web", &["own", "shared", "data", "bind"]), service("backup", &["shared", "other"])];
        let roles = [
            ("own", "anonymous:web:/a"),
            ("shared", "anonymous:web:/b"),
            ("other", "anonymous:backup:/a"),
            ("data", "named"),
            ("bind", "directory"),
        ];
        let claims = roles.map(|(name, role)| {
            let metadata = json!({"name": name, "annotations": {ROLE_ANNOTATION: role}});
            Object::from_value(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}))
                .unwrap()
        });
        let removed = std::slice::from_ref(&services[0].workload);
        let deleted = anonymous_claims(claims.to_vec(), removed, &services);
        assert_eq!(deleted.iter().map(Object::name).collect::<Vec<_>>(), ["own"]);
    }
}
