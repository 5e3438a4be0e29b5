//! `quorate compose ls`: list the projects in the cluster.

use std::collections::BTreeMap;

use quorate_args::compose::{ComposeList, ContainerState, ListFormat};
use quorate_client::{
    error::CliError,
    output,
    session::{Filter, Session},
};
use quorate_commands::compose_state::inventory::{WORKLOAD_KINDS, service_of};
use quorate_compose::{PROJECT_LABEL, RECORD_LABEL};
use quorate_objects::{
    compose::release::RELEASE,
    kinds::{CONFIGMAPS, Kind, PODS},
    object::Object,
};
use quorate_policy::workload::scheduled_service::ScheduledService;
use quorate_proto::error::{ApiError, Reason};
use serde_json::{Value, json};

use crate::{ps, replicas};

/// A deployed project.
#[derive(Debug, Default, PartialEq, Eq)]
struct Summary {
    /// The number of containers in each state. A stopped service counts as one that has exited.
    states: BTreeMap<String, usize>,
    has_active_containers: bool,
    /// The Compose files of the last `up`, separated by commas.
    files: String,
}

impl Summary {
    fn count(&mut self, state: ContainerState) {
        let name = format!("{state:?}").to_lowercase();
        *self.states.entry(name).or_default() += 1;
        self.has_active_containers |= state != ContainerState::Exited;
    }

    /// Formats the states as `exited(1), running(2)`.
    fn status(&self) -> String {
        let counts: Vec<_> = self.states.iter().map(|(state, count)| format!("{state}({count})")).collect();
        counts.join(", ")
    }
}

/// The name and the namespace of a project.
type ProjectKey<'a> = (&'a str, &'a str);

pub(crate) async fn run(session: &mut Session<'_>, arguments: &ComposeList) -> Result<(), CliError> {
    let all_namespaces = session.named_namespace.is_none();
    let objects = match fetch(session, all_namespaces).await {
        Err(error) if all_namespaces && error.reason == Reason::Forbidden => {
            let note = format!("you may not list all namespaces, so this is only {}", session.namespace());
            writeln!(session.console.err, "note: {note}; -n selects another")?;
            fetch(session, false).await?
        }
        objects => objects?,
    };
    let mut projects = summarize(&objects);
    projects.retain(|(name, _), project| {
        let matches_filter = arguments.filter.as_ref().is_none_or(|text| name.contains(text.as_str()));
        matches_filter && (arguments.all || project.has_active_containers)
    });

    if arguments.quiet {
        for (name, _) in projects.keys() {
            writeln!(session.console.out, "{name}")?;
        }
    } else if arguments.format == ListFormat::Json {
        let entries = projects.iter().map(|((name, namespace), project)| {
            json!({"Name": name, "Status": project.status(), "ConfigFiles": project.files, "Namespace": namespace})
        });
        writeln!(session.console.out, "{}", entries.collect::<Value>())?;
    } else {
        let rows = projects.into_iter().map(|((name, namespace), project)| {
            vec![name.to_owned(), project.status(), namespace.to_owned(), project.files]
        });
        output::table(&["NAME", "STATUS", "NAMESPACE", "CONFIG FILES"], rows, session.console.out)?;
    }
    Ok(())
}

/// Lists the workloads, pods and records of all projects.
async fn fetch(session: &Session<'_>, all_namespaces: bool) -> Result<Vec<Object>, ApiError> {
    let mut queries: Vec<(&Kind, &str)> = WORKLOAD_KINDS.iter().map(|kind| (*kind, PROJECT_LABEL)).collect();
    queries.push((&PODS, PROJECT_LABEL));
    queries.push((&CONFIGMAPS, RECORD_LABEL));
    let mut objects = Vec::new();
    for (kind, label) in queries {
        let filter = Filter { all_namespaces, labels: label.to_owned(), ..Filter::default() };
        objects.extend(session.list(kind, &filter).await?);
    }
    Ok(objects)
}

fn project_of<'a>(object: &'a Object, label: &str) -> Option<ProjectKey<'a>> {
    object.label(label).zip(object.namespace())
}

/// Groups objects by project. A record alone is no project, because it survives `down`.
fn summarize(objects: &[Object]) -> BTreeMap<ProjectKey<'_>, Summary> {
    let mut projects: BTreeMap<ProjectKey<'_>, Summary> = BTreeMap::new();
    let pods: Vec<&Object> = objects.iter().filter(|object| replicas::is_replica(object)).collect();
    for pod in &pods {
        let Some(key) = project_of(pod, PROJECT_LABEL) else { continue };
        for container in pod.as_pod().spec().containers() {
            projects.entry(key).or_default().count(ps::container_state(pod, container.name().unwrap_or_default()));
        }
    }
    for workload in objects.iter().filter(|object| ps::is_workload(object)) {
        let Some(key) = project_of(workload, PROJECT_LABEL) else { continue };
        let is_own =
            |pod: &&Object| project_of(pod, PROJECT_LABEL) == Some(key) && service_of(pod) == service_of(workload);
        if !pods.iter().any(is_own) && ScheduledService::of(workload).is_none() {
            projects.entry(key).or_default().count(ContainerState::Exited);
        } else if let Some(service) = ScheduledService::of(workload) {
            let is_resting =
                service.is_resting(objects.iter().filter(|other| other.namespace() == workload.namespace()));
            projects.entry(key).or_default().count(if is_resting {
                ContainerState::Exited
            } else {
                ContainerState::Scheduled
            });
        }
    }
    for record in objects.iter().filter(|object| object.label(RELEASE).is_none()) {
        let Some(key) = project_of(record, RECORD_LABEL) else { continue };
        let Some(project) = projects.get_mut(&key) else { continue };
        // One project's damaged record must not hide the list, so it is shown as it is.
        let text = record.text(&["data", "files"]).unwrap_or_default();
        project.files = serde_json::from_str::<Vec<String>>(text).map_or_else(|_| text.to_owned(), |it| it.join(","));
    }
    projects
}

#[cfg(test)]
mod tests {
    use quorate_compose::SERVICE_LABEL;

    use super::*;

    fn object(kind: &str, labels: &Value, body: &Value) -> Object {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "a", "uid": "1", "controller": true});
        let mut value = body.clone();
        value["apiVersion"] = json!("v1");
        value["kind"] = json!(kind);
        value["metadata"] = json!({"name": "a", "namespace": "apps", "labels": labels, "ownerReferences": [owner]});
        Object::from_value(value).unwrap()
    }

    #[test]
    fn project_counts_its_containers_and_stopped_services() {
        let labels = |service: &str| json!({PROJECT_LABEL: "shop", SERVICE_LABEL: service});
        let running = json!({
            "spec": {"containers": [{"name": "web"}]},
            "status": {"containerStatuses": [{"name": "web", "state": {"running": {}}}]},
        });
        let record = json!({"data": {"files": r#"["/a.yaml","/b.yaml"]"#}});
        let objects = [
            object("Deployment", &labels("web"), &json!({})),
            object("Deployment", &labels("db"), &json!({})),
            object("Pod", &labels("web"), &running),
            object("ConfigMap", &json!({RECORD_LABEL: "shop"}), &record),
            object("ConfigMap", &json!({RECORD_LABEL: "removed"}), &record),
        ];
        let projects = summarize(&objects);
        assert_eq!(projects.len(), 1);
        let shop = &projects[&("shop", "apps")];
        assert_eq!((shop.status().as_str(), shop.files.as_str()), ("exited(1), running(1)", "/a.yaml,/b.yaml"));
    }
}
