//! `quorate compose ps`: list the containers of a project and the addresses of its services.

mod job;
pub(crate) mod template;

use std::collections::BTreeSet;

use quorate_args::compose::{ComposePs, ContainerState};
use quorate_client::{
    error::CliError,
    output::{self, TableWriter},
    session::{Filter, Session},
};
use quorate_commands::{
    compose_state::inventory::{self, ROUTING_KINDS, WORKLOAD_KINDS, service_of},
    volume::standby,
};
use quorate_compose::{ONE_OFF_LABEL, Options, PROJECT_LABEL, dns_label};
use quorate_objects::{
    accessors::{Container, ContainerPort, ContainerStatus},
    compose::unhealthy_containers,
    kinds::{INGRESSES, PODS},
    meta::age,
    object::Object,
    pod::{container_options::has_container_completed, run_state},
};
use quorate_proto::{
    clock::Timestamp,
    error::{ApiError, Reason},
};
use serde::Serialize;
use serde_json::{Value, json};

use self::{
    job::Job,
    template::{Field, Template},
};
use crate::{
    deployed, lifecycle,
    port::{self, Publisher},
    port_ranges, replicas,
};

/// The columns of the server's pod table that are shown.
const POD_COLUMNS: [&str; 6] = ["NAME", "READY", "STATUS", "RESTARTS", "AGE", "NODE"];

/// The fields for `--format`.
const FIELDS: &[Field] = &[
    ("ID", "CONTAINER ID"),
    ("Name", "NAME"),
    ("Names", "NAMES"),
    ("Image", "IMAGE"),
    ("Command", "COMMAND"),
    ("Project", "PROJECT"),
    ("Service", "SERVICE"),
    ("CreatedAt", "CREATED AT"),
    ("RunningFor", "CREATED"),
    ("State", "STATE"),
    ("Status", "STATUS"),
    ("Health", "HEALTH"),
    ("ExitCode", "EXIT CODE"),
    ("Ports", "PORTS"),
    ("Publishers", "PUBLISHERS"),
    ("Node", "NODE"),
    ("Addresses", "ADDRESSES"),
    ("IsOneOff", "ONE-OFF"),
];

const UNHEALTHY: &str = "unhealthy";

/// A container, or a service without one. The JSON has the field names of `docker compose ps`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Entry {
    /// The service's name in the files if they are readable, and otherwise the name of the container.
    pub(crate) service: String,
    #[serde(skip)]
    pub(crate) container: String,
    #[serde(skip)]
    pub(crate) pod: Option<Object>,
    /// The name of the pod. Empty if there is none.
    name: String,
    pub(crate) image: String,
    /// Empty if the container runs its image's command.
    command: String,
    pub(crate) state: ContainerState,
    /// `starting`, `healthy` or `unhealthy`. Empty without a running health check.
    health: &'static str,
    exit_code: i64,
    pub(crate) node: String,
    publishers: Vec<Publisher>,
    addresses: Vec<String>,
    pub(crate) is_one_off: bool,
    #[serde(flatten)]
    job: Option<Job>,
}

impl Entry {
    pub(crate) fn status(&self) -> Option<ContainerStatus<'_>> {
        replicas::container_status(self.pod.as_ref()?, &self.container)
    }

    /// Returns a name that also tells the containers of a shared pod apart.
    pub(crate) fn container_name(&self) -> String {
        match &self.pod {
            None => self.service.clone(),
            Some(pod) if pod.as_pod().spec().containers().count() > 1 => format!("{}/{}", self.name, self.container),
            Some(_) => self.name.clone(),
        }
    }

    /// Describes the state as `docker ps` does.
    fn describe_state(&self, now: Timestamp) -> String {
        let started_at = self.status().and_then(|status| status.state().running()?["startedAt"].as_str());
        let uptime = age::since(started_at, now);
        match (self.state, self.health) {
            _ if self.pod.as_ref().is_some_and(|pod| pod.as_pod().is_lost()) => {
                format!("Unknown (node {} is lost)", self.node)
            }
            (ContainerState::Running, "") => format!("Up {uptime}"),
            (ContainerState::Running, "starting") => format!("Up {uptime} (health: starting)"),
            (ContainerState::Running, health) => format!("Up {uptime} ({health})"),
            (ContainerState::Paused, _) => format!("Up {uptime} (Paused)"),
            (ContainerState::Exited | ContainerState::Restarting, _) => {
                format!("{:?} ({})", self.state, self.exit_code)
            }
            (state, _) => format!("{state:?}"),
        }
    }

    /// Returns the values of [`FIELDS`].
    fn to_row(&self, project: &str, now: Timestamp) -> Value {
        let created_at = self.pod.as_ref().and_then(Object::creation_timestamp);
        let mut row = json!(self);
        row["ID"] = json!(self.name);
        row["Names"] = json!(self.name);
        row["Project"] = json!(project);
        row["CreatedAt"] = json!(created_at.unwrap_or_default());
        row["RunningFor"] = json!(created_at.map_or_else(String::new, |time| age::since(time, now) + " ago"));
        row["Status"] = json!(self.describe_state(now));
        row["Ports"] = json!(self.addresses.join(", "));
        row
    }
}

/// Returns the containers of the services in `names`, or of all services if there are none.
pub(crate) async fn list(
    session: &Session<'_>,
    options: &Options,
    project: &str,
    names: &[String],
) -> Result<Vec<Entry>, ApiError> {
    let objects = inventory::list(session, project, &[ROUTING_KINDS, WORKLOAD_KINDS, &[&PODS]].concat()).await?;
    let mut entries = entries(&objects, session.clock.wall());
    // The cluster has only the services' DNS labels. Without readable files, as with -p alone, the labels are shown.
    let defined = deployed::full_outline(options).map(|outline| outline.services).unwrap_or_default();
    for name in names {
        let is_deployed = entries.iter().any(|entry| entry.container == dns_label(name));
        if !is_deployed && defined.iter().all(|service| service.name != *name) {
            let because = format!("project {project} has no service `{name}`");
            let error = ApiError::new(Reason::NotFound, "failed to list the service", because);
            return Err(error.hint(replicas::STATE_HINT));
        }
    }
    entries.retain(|entry| names.is_empty() || names.iter().any(|name| dns_label(name) == entry.container));
    for entry in &mut entries {
        if let Some(service) = defined.iter().find(|service| dns_label(&service.name) == entry.container) {
            entry.service.clone_from(&service.name);
        }
    }
    Ok(entries)
}

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposePs,
) -> Result<(), CliError> {
    let has_template = !template::is_default(&arguments.format);
    let template = has_template.then(|| Template::parse(&arguments.format, FIELDS)).transpose()?;
    let mut entries = list(session, options, project, &arguments.names).await?;
    let has_exited_service = entries.iter().any(|entry| !entry.is_one_off && entry.state == ContainerState::Exited);
    entries.retain(|entry| is_listed(entry, arguments));

    if arguments.services || arguments.quiet {
        let names = entries.iter().map(|entry| if arguments.services { &entry.service } else { &entry.name });
        for name in names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>() {
            writeln!(session.console.out, "{name}")?;
        }
    } else if let Some(template) = template {
        let rows: Vec<Value> = entries.iter().map(|entry| entry.to_row(project, session.clock.wall())).collect();
        template.print(&rows, session.console.out)?;
    } else {
        print_tables(session, project, entries).await?;
        for standby in standby::list_if_known(&session.client, Some(session.namespace())).await? {
            if standby.project.as_deref() == Some(project) {
                writeln!(session.console.out, "\nStandby: {standby}")?;
            }
        }
        let is_filtered = !(arguments.names.is_empty() && arguments.status.is_empty() && arguments.filter.is_empty());
        if has_exited_service && !arguments.all && !is_filtered {
            writeln!(session.console.err, "note: -a also lists the services that have stopped or finished")?;
        }
    }
    Ok(())
}

fn is_listed(entry: &Entry, arguments: &ComposePs) -> bool {
    if entry.is_one_off && !arguments.all {
        return false;
    }
    if arguments.status.is_empty() && arguments.filter.is_empty() {
        return arguments.all || entry.state != ContainerState::Exited;
    }
    arguments.status.contains(&entry.state) || arguments.filter.contains(&entry.state)
}

/// Prints the containers, and then the scheduled services.
async fn print_tables(session: &mut Session<'_>, project: &str, mut entries: Vec<Entry>) -> Result<(), CliError> {
    let now = session.clock.wall();
    let scheduled = entries.extract_if(.., |entry| entry.job.is_some());
    let jobs: Vec<Vec<String>> = scheduled.filter_map(|entry| Some(entry.job?.to_row(&entry.service, now))).collect();
    if !entries.is_empty() || jobs.is_empty() {
        print_containers(session, project, &entries).await?;
    }
    if !jobs.is_empty() {
        if !entries.is_empty() {
            writeln!(session.console.out)?;
        }
        output::table(&job::HEADINGS, jobs, session.console.out)?;
    }
    Ok(())
}

async fn print_containers(session: &mut Session<'_>, project: &str, entries: &[Entry]) -> Result<(), CliError> {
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
            let [name, mut ready, mut status, restarts, age, node] =
                columns.map(|column| column.and_then(|at| pod.cells.get(at)).cloned().unwrap_or_default());
            if let Some(lost) = entry.pod.as_ref().filter(|pod| pod.as_pod().is_lost()) {
                // The statuses of a lost pod's containers come from its node's last report, and are out of date.
                ready = format!("0/{}", lost.as_pod().spec().containers().count());
            } else if entry.health == UNHEALTHY {
                status = format!("{status} ({UNHEALTHY})");
            } else if entry.state == ContainerState::Paused {
                status = "Paused".to_owned();
            }
            row.extend([name, ready, status, restarts, age, node]);
        }
        row.push(if entry.addresses.is_empty() {
            "<none>".to_owned()
        } else {
            port_ranges::abridge(&entry.addresses).join(", ")
        });
        rows.push(row);
    }
    Ok(TableWriter::default().print(&rows, session.console.out)?)
}

/// Returns whether an object is of a kind that runs a service's pods.
pub(crate) fn is_workload(object: &Object) -> bool {
    WORKLOAD_KINDS.iter().any(|kind| kind.kind == object.kind())
}

/// Returns the entries for the objects of a project, ordered by service.
fn entries(objects: &[Object], now: Timestamp) -> Vec<Entry> {
    let mut entries = Vec::new();
    for pod in objects.iter().filter(|object| replicas::is_replica(object) || object.label(ONE_OFF_LABEL).is_some()) {
        if pod.kind() == PODS.kind {
            let containers = pod.as_pod().spec().containers();
            entries.extend(containers.map(|container| container_entry(pod, container, objects, now)));
        }
    }
    for workload in objects.iter().filter(|object| is_workload(object)) {
        if objects.iter().any(|pod| replicas::is_replica(pod) && service_of(pod) == service_of(workload)) {
            continue;
        }
        let is_scaled_down = workload.as_workload().replicas() == Some(0);
        let has_exited = is_scaled_down || lifecycle::is_stopped(workload) || lifecycle::is_finished_job(workload);
        for container in workload.as_workload().pod_spec().containers() {
            let job = Job::of(workload, objects, now);
            let name = container.name().unwrap_or_default();
            entries.push(Entry {
                service: name.to_owned(),
                container: name.to_owned(),
                pod: None,
                name: String::new(),
                image: container.image().unwrap_or_default().to_owned(),
                command: command_line(container),
                state: match job {
                    Some(_) => ContainerState::Scheduled,
                    None if has_exited => ContainerState::Exited,
                    None => ContainerState::Created,
                },
                health: "",
                exit_code: 0,
                node: String::new(),
                publishers: Vec::new(),
                addresses: Vec::new(),
                is_one_off: false,
                job,
            });
        }
    }
    entries.sort_by(|left, right| (&left.service, &left.name).cmp(&(&right.service, &right.name)));
    entries
}

fn command_line(container: Container<'_>) -> String {
    let words = container.command().iter().chain(container.args()).filter_map(Value::as_str);
    words.collect::<Vec<_>>().join(" ")
}

fn container_entry(pod: &Object, container: Container<'_>, objects: &[Object], now: Timestamp) -> Entry {
    let name = container.name().unwrap_or_default();
    let state = container_state(pod, name);
    let status = replicas::container_status(pod, name);
    let is_checked =
        state == ContainerState::Running && !pod.as_pod().is_lost() && container.readiness_probe().is_some();
    let health = match status.filter(|_| is_checked) {
        None => "",
        Some(status) if status.ready() => "healthy",
        Some(_) if unhealthy_containers(pod, now).contains(&name) => UNHEALTHY,
        Some(_) => "starting",
    };
    let ended = status.and_then(|status| status.state().terminated().or_else(|| status.last_state().terminated()));
    let ended = ended.filter(|_| !matches!(state, ContainerState::Running | ContainerState::Paused));
    Entry {
        service: name.to_owned(),
        container: name.to_owned(),
        pod: Some(pod.clone()),
        name: pod.name().to_owned(),
        image: container.image().unwrap_or_default().to_owned(),
        command: command_line(container),
        state,
        health,
        exit_code: ended.and_then(|ended| ended.exit_code()).unwrap_or_default(),
        node: pod.as_pod().node_name().unwrap_or_default().to_owned(),
        publishers: port::publishers(pod, objects),
        addresses: service_of(pod).map_or_else(|| host_ports(pod), |service| addresses(objects, service)),
        is_one_off: pod.label(ONE_OFF_LABEL).is_some(),
        job: None,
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
        if run_state::is_paused(pod) { ContainerState::Paused } else { ContainerState::Running }
    } else if run_state::is_container_stopped(status) {
        ContainerState::Exited
    } else if status.state().terminated().is_some() || status.last_state().terminated().is_some() {
        ContainerState::Restarting
    } else {
        ContainerState::Created
    }
}

/// Returns the URLs and published ports of a service, from the project's Ingresses, Services and pods.
pub(crate) fn addresses(objects: &[Object], service: &str) -> Vec<String> {
    let own = objects.iter().filter(|object| service_of(object) == Some(service) && !object.is_terminating());
    own.flat_map(addresses_of).collect()
}

/// Returns the URLs or published ports of an Ingress, a pod or a Service.
pub(crate) fn addresses_of(object: &Object) -> Vec<String> {
    match object.kind() {
        kind if kind == INGRESSES.kind => urls(object),
        kind if kind == PODS.kind => host_ports(object),
        _ => ports(object),
    }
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
            (
                "Running",
                json!({"state": {"waiting": {"reason": run_state::STOPPED_REASON}}, "lastState": crashed}),
                (ContainerState::Exited, "", 3),
            ),
            ("Failed", json!({"state": crashed}), (ContainerState::Exited, "", 3)),
        ] {
            status["name"] = json!("web");
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod",
                "metadata": {"name": "a", "labels": {ONE_OFF_LABEL: "web", PROJECT_LABEL: "shop"}},
                "spec": {"containers": [{"name": "web", "readinessProbe": {}}]},
                "status": {"phase": phase, "containerStatuses": [status]},
            });
            let entry = entries(&[Object::from_value(pod).unwrap()], Timestamp::UNIX_EPOCH).remove(0);
            let row = entry.to_row("shop", Timestamp::UNIX_EPOCH);
            let keys: BTreeSet<&str> = row.as_object().unwrap().keys().map(String::as_str).collect();
            assert_eq!(keys, FIELDS.iter().map(|(name, _)| *name).collect::<BTreeSet<_>>());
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
