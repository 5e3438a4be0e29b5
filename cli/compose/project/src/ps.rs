//! `quorate compose ps`: list the containers of a project and the addresses of its services.

use std::collections::BTreeSet;

use quorate_args::compose::{ComposePs, ContainerState, ListFormat};
use quorate_client::{
    error::CliError,
    output::TableWriter,
    session::{Filter, Session},
};
use quorate_commands::compose_state::inventory::{self, ROUTING_KINDS, WORKLOAD_KINDS, service_of};
use quorate_compose::{ONE_OFF_LABEL, Options, PROJECT_LABEL, dns_label};
use quorate_objects::{
    accessors::{Container, ContainerPort},
    kinds::{INGRESSES, PODS},
    object::Object,
    pod::container_options::has_container_completed,
};
use quorate_proto::error::{ApiError, Reason};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    deployed, lifecycle,
    port::{self, Publisher},
    replicas,
};

/// The columns of the server's pod table that are shown.
const POD_COLUMNS: [&str; 6] = ["NAME", "READY", "STATUS", "RESTARTS", "AGE", "NODE"];

/// A container, or a service without one. The JSON has the field names of `docker compose ps`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    service: String,
    /// The name of the pod. Empty if there is none.
    name: String,
    image: String,
    state: ContainerState,
    /// `starting`, `healthy` or `unhealthy`. Empty without a running health check.
    health: &'static str,
    exit_code: i64,
    node: String,
    publishers: Vec<Publisher>,
    addresses: Vec<String>,
    is_one_off: bool,
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposePs,
) -> Result<(), CliError> {
    let objects = inventory::list(session, project, &[ROUTING_KINDS, WORKLOAD_KINDS, &[&PODS]].concat()).await?;
    let mut entries = entries(&objects);
    // The cluster has only DNS labels. Without readable files, as with -p alone, these are shown.
    let defined = deployed::full_outline(options).map(|outline| outline.services).unwrap_or_default();
    for name in &arguments.names {
        let is_deployed = entries.iter().any(|entry| entry.service == dns_label(name));
        if !is_deployed && defined.iter().all(|service| service.name != *name) {
            let because = format!("project {project} has no service `{name}`");
            let error = ApiError::new(Reason::NotFound, "failed to list the service", because);
            return Err(error.hint(replicas::STATE_HINT).into());
        }
    }
    let has_exited_service = entries.iter().any(|entry| !entry.is_one_off && entry.state == ContainerState::Exited);
    entries.retain(|entry| is_listed(entry, arguments));
    for entry in &mut entries {
        if let Some(service) = defined.iter().find(|service| dns_label(&service.name) == entry.service) {
            entry.service.clone_from(&service.name);
        }
    }

    if arguments.services || arguments.quiet {
        let names = entries.iter().map(|entry| if arguments.services { &entry.service } else { &entry.name });
        for name in names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>() {
            writeln!(session.console.out, "{name}")?;
        }
    } else if arguments.format == ListFormat::Json {
        for entry in &entries {
            let mut line = json!(entry);
            line["ID"] = json!(entry.name);
            line["Project"] = json!(project);
            writeln!(session.console.out, "{line}")?;
        }
    } else {
        print_table(session, project, &entries).await?;
        let is_filtered = !(arguments.names.is_empty() && arguments.status.is_empty() && arguments.filter.is_empty());
        if has_exited_service && !arguments.all && !is_filtered {
            writeln!(session.console.err, "note: -a also lists the services that have stopped or finished")?;
        }
    }
    Ok(())
}

fn is_listed(entry: &Entry, arguments: &ComposePs) -> bool {
    let is_named = arguments.names.iter().any(|name| dns_label(name) == entry.service);
    if !(is_named || arguments.names.is_empty()) || (entry.is_one_off && !arguments.all) {
        return false;
    }
    if arguments.status.is_empty() && arguments.filter.is_empty() {
        return arguments.all || entry.state != ContainerState::Exited;
    }
    arguments.status.contains(&entry.state) || arguments.filter.contains(&entry.state)
}

async fn print_table(session: &mut Session<'_>, project: &str, entries: &[Entry]) -> Result<(), CliError> {
    if entries.is_empty() {
        return Ok(session.print_no_resources(true)?);
    }
    let filter = Filter::labelled(format!("{PROJECT_LABEL}={project}"));
    let table = session.query_for_display(async |session| session.table(&PODS, &filter).await).await??;
    let columns = POD_COLUMNS.map(|name| table.columns.iter().position(|column| column.name == name));
    let headings = ["SERVICE"].into_iter().chain(POD_COLUMNS).chain(["ADDRESSES"]);
    let mut rows: Vec<Vec<String>> = vec![headings.map(str::to_owned).collect()];
    for entry in entries {
        let mut row = vec![entry.service.clone()];
        if entry.name.is_empty() {
            let status = if entry.state == ContainerState::Exited { "Stopped" } else { "Pending" };
            row.extend(["<none>", "0/0", status, "0", "<none>", "<none>"].map(str::to_owned));
        } else {
            // The pod may have been deleted since it was listed.
            let Some(pod) = table.rows.iter().find(|pod| pod.name == entry.name) else { continue };
            row.extend(columns.map(|column| column.and_then(|at| pod.cells.get(at)).cloned().unwrap_or_default()));
        }
        row.push(if entry.addresses.is_empty() { "<none>".to_owned() } else { entry.addresses.join(", ") });
        rows.push(row);
    }
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}

/// Returns whether an object is of a kind that runs a service's pods.
pub(crate) fn is_workload(object: &Object) -> bool {
    WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind())
}

/// Returns the entries for the objects of a project, ordered by service.
fn entries(objects: &[Object]) -> Vec<Entry> {
    let mut entries = Vec::new();
    for pod in objects.iter().filter(|object| replicas::is_replica(object) || object.label(ONE_OFF_LABEL).is_some()) {
        if pod.kind() == PODS.kind {
            entries.extend(pod.as_pod().spec().containers().map(|container| container_entry(pod, container, objects)));
        }
    }
    for workload in objects.iter().filter(|object| is_workload(object)) {
        if objects.iter().any(|pod| replicas::is_replica(pod) && service_of(pod) == service_of(workload)) {
            continue;
        }
        let is_scaled_down = workload.as_workload().replicas() == Some(0);
        let has_exited = is_scaled_down || lifecycle::is_stopped(workload) || lifecycle::is_finished_job(workload);
        for container in workload.as_workload().pod_spec().containers().as_json() {
            entries.push(Entry {
                service: container["name"].as_str().unwrap_or_default().to_owned(),
                name: String::new(),
                image: container["image"].as_str().unwrap_or_default().to_owned(),
                state: if has_exited { ContainerState::Exited } else { ContainerState::Created },
                health: "",
                exit_code: 0,
                node: String::new(),
                publishers: Vec::new(),
                addresses: Vec::new(),
                is_one_off: false,
            });
        }
    }
    entries.sort_by(|left, right| (&left.service, &left.name).cmp(&(&right.service, &right.name)));
    entries
}

fn container_entry(pod: &Object, container: Container<'_>, objects: &[Object]) -> Entry {
    let name = container.name().unwrap_or_default();
    let state = container_state(pod, name);
    let status = replicas::container_status(pod, name);
    let is_checked = state == ContainerState::Running && container.readiness_probe().is_some();
    let health = match status.filter(|_| is_checked) {
        None => "",
        Some(status) if status.ready() => "healthy",
        Some(status) if status.started() => "unhealthy",
        Some(_) => "starting",
    };
    let ended = status.and_then(|status| status.state().terminated().or_else(|| status.last_state().terminated()));
    let ended = ended.filter(|_| state != ContainerState::Running);
    Entry {
        service: name.to_owned(),
        name: pod.name().to_owned(),
        image: container.image().unwrap_or_default().to_owned(),
        state,
        health,
        exit_code: ended.and_then(|ended| ended.exit_code()).unwrap_or_default(),
        node: pod.as_pod().node_name().unwrap_or_default().to_owned(),
        publishers: port::publishers(pod, objects),
        addresses: service_of(pod).map_or_else(|| host_ports(pod), |service| addresses(objects, service)),
        is_one_off: pod.label(ONE_OFF_LABEL).is_some(),
    }
}

/// Returns the state of a pod's container in Docker's terms.
pub(crate) fn container_state(pod: &Object, container: &str) -> ContainerState {
    if pod.is_terminating() {
        return ContainerState::Removing;
    }
    if pod.as_pod().is_finished() || has_container_completed(pod, container) {
        return ContainerState::Exited;
    }
    let Some(status) = replicas::container_status(pod, container) else { return ContainerState::Created };
    if status.state().running().is_some() {
        ContainerState::Running
    } else if status.state().terminated().is_some() || status.last_state().terminated().is_some() {
        ContainerState::Restarting
    } else {
        ContainerState::Created
    }
}

/// Returns the URLs and published ports of a service, from the project's Ingresses, Services and pods.
pub(crate) fn addresses(objects: &[Object], service: &str) -> Vec<String> {
    let own = objects.iter().filter(|object| service_of(object) == Some(service) && !object.is_terminating());
    let mut addresses = Vec::new();
    for object in own {
        addresses.extend(match object.kind() {
            kind if kind == INGRESSES.kind => urls(object),
            kind if kind == PODS.kind => host_ports(object),
            _ => ports(object),
        });
    }
    addresses
}

fn host_ports(pod: &Object) -> Vec<String> {
    let Some(node) = pod.as_pod().spec().node_name() else { return Vec::new() };
    let ports = pod.as_pod().spec().containers().flat_map(Container::ports);
    let format = |port: ContainerPort<'_>| match port.host_ip() {
        Some(address) => format!("{} on {node}", mapping(address, port.as_json(), "hostPort", "containerPort")),
        None => mapping(node, port.as_json(), "hostPort", "containerPort"),
    };
    ports.filter(|port| port.host_port().is_some()).map(format).collect()
}

/// Formats a port as `docker ps` does. `published` and `target` name its fields.
fn mapping(address: &str, port: &Value, published: &str, target: &str) -> String {
    let protocol = port["protocol"].as_str().unwrap_or("TCP").to_lowercase();
    format!("{address}:{}->{}/{protocol}", port[published], port[target])
}

fn urls(ingress: &Object) -> Vec<String> {
    let scheme = if ingress.annotation("quorate.dev/tls").is_some() { "https" } else { "http" };
    let mut urls = Vec::new();
    for rule in ingress.items(&["spec", "rules"]) {
        let host = rule["host"].as_str().unwrap_or("*");
        let paths = rule["http"]["paths"].as_array().into_iter().flatten().filter_map(|path| path["path"].as_str());
        // A path that strips its prefix ends with a regular expression group.
        urls.extend(paths.map(|path| format!("{scheme}://{host}{}", path.trim_end_matches("/?(.*)"))));
    }
    urls
}

fn ports(service: &Object) -> Vec<String> {
    let field = match service.as_service().type_() {
        Some("LoadBalancer") => "port",
        Some("NodePort") => "nodePort",
        _ => return Vec::new(),
    };
    let address = match service.as_service().load_balancer_ingress() {
        [only] => only["ip"].as_str().unwrap_or("*"),
        _ => "*",
    };
    service.as_service().ports().iter().map(|port| mapping(address, port, field, "targetPort")).collect()
}

#[cfg(test)]
mod tests {
    use quorate_compose::SERVICE_LABEL;

    use super::*;

    #[test]
    fn container_state_and_health_follow_the_status() {
        let running = json!({"running": {}});
        let crashed = json!({"terminated": {"exitCode": 3}});
        for (phase, mut status, expected) in [
            ("Pending", json!({"state": {"waiting": {}}}), (ContainerState::Created, "", 0)),
            ("Running", json!({"state": running}), (ContainerState::Running, "starting", 0)),
            ("Running", json!({"state": running, "started": true}), (ContainerState::Running, "unhealthy", 0)),
            (
                "Running",
                json!({"state": running, "ready": true, "lastState": crashed}),
                (ContainerState::Running, "healthy", 0),
            ),
            ("Running", json!({"state": {"waiting": {}}, "lastState": crashed}), (ContainerState::Restarting, "", 3)),
            ("Failed", json!({"state": crashed}), (ContainerState::Exited, "", 3)),
        ] {
            status["name"] = json!("web");
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "labels": {ONE_OFF_LABEL: "web"}},
                "spec": {"containers": [{"name": "web", "readinessProbe": {}}]},
                "status": {"phase": phase, "containerStatuses": [status]},
            });
            let entry = entries(&[Object::from_value(pod).unwrap()]).remove(0);
            assert_eq!((entry.state, entry.health, entry.exit_code), expected, "{status}");
        }
    }

    #[test]
    fn addresses_cover_routes_and_every_kind_of_port() {
        let host_port = json!({"hostIP": "127.0.0.1", "hostPort": 82, "containerPort": 80});
        let objects = [
            ("Ingress", json!({"rules": [{"host": "a.test", "http": {"paths": [{"path": "/v1/?(.*)"}]}}]})),
            ("Service", json!({"ports": [{"port": 80, "targetPort": 80}]})),
            ("Service", json!({"type": "LoadBalancer", "ports": [{"port": 53, "targetPort": 54, "protocol": "UDP"}]})),
            ("Service", json!({"type": "NodePort", "ports": [{"nodePort": 30001, "targetPort": 80}]})),
            ("Pod", json!({"nodeName": "n1", "containers": [{"ports": [host_port]}]})),
        ];
        let objects = objects.map(|(kind, spec)| {
            let metadata = json!({"name": "a", "labels": {SERVICE_LABEL: "web"}});
            Object::from_value(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})).unwrap()
        });
        let expected = ["http://a.test/v1", "*:53->54/udp", "*:30001->80/tcp", "127.0.0.1:82->80/tcp on n1"];
        assert_eq!(addresses(&objects, "web"), expected);
        assert!(addresses(&objects, "db").is_empty());
    }
}
