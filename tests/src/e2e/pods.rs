//! Pod fixtures and queries: pods as the API reports them, and their containers as Docker or the
//! kernel reports them.

use std::{collections::BTreeMap, fs, path::Path, process::Command};

use serde_json::Value;

use super::{
    cluster::{DevCluster, HOSTS},
    output::CommandOutput,
    process,
};

/// The Docker label with the UID of a container's pod. It is empty for the self-test.
const POD_UID_LABEL: &str = "io.kubernetes.pod.uid";

/// Summary of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pod {
    /// The pod's name.
    pub name: String,
    /// The pod's node, or empty if it is unscheduled.
    pub node: String,
    /// Whether its `Ready` condition is true.
    pub ready: bool,
    /// `lastTransitionTime` of the `Ready` condition.
    pub since: String,
    /// Total restart count of its containers.
    pub restarts: u64,
    /// Whether it has a `deletionTimestamp`.
    pub terminating: bool,
}

/// Returns a Deployment of `shop/hello:1` with a readiness probe. The image ignores SIGTERM, so the
/// grace period is one second.
#[must_use]
pub fn deployment(name: &str, replicas: u32) -> String {
    format!(
        "
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {name}
spec:
  replicas: {replicas}
  selector:
    matchLabels:
      app: {name}
  template:
    metadata:
      labels:
        app: {name}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: hello
          image: shop/hello:1
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet:
              path: /healthz
              port: 8080
            periodSeconds: 1
          resources:
            requests:
              cpu: 20m
              memory: 16Mi
            limits:
              memory: 32Mi
"
    )
}

/// Returns a Service for the pods of [`deployment`].
#[must_use]
pub fn service(name: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Service
metadata:
  name: {name}
spec:
  selector:
    app: {name}
  ports:
    - name: http
      port: 80
      targetPort: 8080
"
    )
}

/// Returns a PodDisruptionBudget for the pods of [`deployment`] with the given `maxUnavailable`.
#[must_use]
pub fn disruption_budget(name: &str, most: u32) -> String {
    format!(
        "
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {name}
spec:
  maxUnavailable: {most}
  selector:
    matchLabels:
      app: {name}
"
    )
}

/// Returns a ConfigMap with one key.
#[must_use]
pub fn config_map(name: &str, key: &str, value: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: {name}\ndata:\n  {key}: \"{value}\"\n")
}

/// Lists the pods with the label `app`.
///
/// # Errors
/// Returns the command's output if it fails.
///
/// # Panics
/// If the output is not a pod list.
pub fn list_pods(cluster: &DevCluster, app: &str) -> Result<Vec<Pod>, String> {
    let output = cluster.json(&format!("get pods -l app={app}"))?;
    let mut pods: Vec<_> = output["items"].as_array().unwrap().iter().map(parse_pod).collect();
    pods.sort();
    Ok(pods)
}

fn parse_pod(object: &Value) -> Pod {
    let status = &object["status"];
    let none = Vec::new();
    let list = |name: &str| status[name].as_array().unwrap_or(&none).iter();
    let ready = list("conditions").find(|condition| condition["type"] == "Ready");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    Pod {
        name: text(&object["metadata"]["name"]),
        node: text(&object["spec"]["nodeName"]),
        ready: ready.is_some_and(|condition| condition["status"] == "True"),
        since: ready.map(|condition| text(&condition["lastTransitionTime"])).unwrap_or_default(),
        restarts: list("containerStatuses").filter_map(|container| container["restartCount"].as_u64()).sum(),
        terminating: !object["metadata"]["deletionTimestamp"].is_null(),
    }
}

/// Returns all pods of an app if exactly `count` of them are ready on `hosts`.
///
/// # Errors
/// Describes the actual pods otherwise.
pub fn ready(cluster: &DevCluster, app: &str, count: usize, hosts: &[&str]) -> Result<Vec<Pod>, String> {
    let pods = list_pods(cluster, app)?;
    let ready = pods.iter().filter(|pod| pod.ready && !pod.terminating && hosts.contains(&pod.node.as_str())).count();
    if ready == count { Ok(pods) } else { Err(format!("{ready} of {count} pods are ready on {hosts:?}: {pods:#?}")) }
}

/// Returns the host and the PID of every pod container, keyed by container ID. Docker adds its name and
/// its start time. The self-test's container, which comes and goes at any time, is left out.
///
/// # Panics
/// If a `docker` command fails.
#[must_use]
pub fn containers(cluster: &DevCluster) -> BTreeMap<String, String> {
    HOSTS.into_iter().flat_map(|host| containers_on(cluster, host)).collect()
}

/// Returns the [`containers`] of one host.
///
/// # Panics
/// If a `docker` command fails.
#[must_use]
pub fn containers_on(cluster: &DevCluster, host: &str) -> BTreeMap<String, String> {
    if !cluster.has_docker(host) {
        let mut processes = first_processes(host);
        processes.retain(|cgroup, pid| !is_native_self_test(cluster, host, cgroup, *pid));
        return processes.into_iter().map(|(id, pid)| (id, format!("{host} {pid}"))).collect();
    }
    let mut found = BTreeMap::new();
    let list = format!("docker ps --no-trunc --filter label={POD_UID_LABEL} --format {{{{.ID}}}},{{{{.Labels}}}}");
    let listed = cluster.exec_on(host, &list).expect_success();
    let has_no_pod = |line: &str| line.split(',').any(|label| label.strip_suffix('=') == Some(POD_UID_LABEL));
    let ids: Vec<_> =
        listed.lines().filter(|line| !has_no_pod(line)).filter_map(|line| line.split(',').next()).collect();
    if ids.is_empty() {
        return found;
    }
    let format = "{{.Id}}={{.Name}},{{.State.StartedAt}},{{.State.Pid}}";
    let output = cluster.exec_on(host, &format!("docker inspect --format {format} {}", ids.join(" "))).expect_success();
    for line in output.lines() {
        let (id, rest) = line.split_once('=').unwrap();
        found.insert(id.to_owned(), format!("{host} {rest}"));
    }
    found
}

/// Returns whether a cgroup, whose first process is `pid`, belongs to the self-test of the native runtime.
fn is_native_self_test(cluster: &DevCluster, host: &str, cgroup: &str, pid: i32) -> bool {
    let id = cgroup.strip_suffix("-pause").unwrap_or(cgroup);
    let path = cluster.data_dir(host).join("runtime/containers").join(id).join("container.json");
    match fs::read(path) {
        Ok(record) => serde_json::from_slice::<Value>(&record).unwrap()["pod"]["uid"] == "",
        // It has been removed meanwhile. A process that outlives its record is a leak, which tests must see.
        Err(_) => !process::is_running(pid),
    }
}

/// Returns the first process in each cgroup of a host, keyed by the cgroup's name. Both runtimes
/// name a container's cgroup after its ID, and the native one also has a cgroup for each monitor.
fn first_processes(host: &str) -> BTreeMap<String, i32> {
    let version_1 = Path::new("/sys/fs/cgroup/freezer");
    let hierarchy = if version_1.exists() { version_1 } else { Path::new("/sys/fs/cgroup") };
    let mut found = BTreeMap::new();
    let mut groups = vec![hierarchy.join("quorate-dev").join(host)];
    while let Some(group) = groups.pop() {
        let children = fs::read_dir(&group).into_iter().flatten().flatten();
        groups.extend(children.map(|child| child.path()).filter(|path| path.is_dir()));
        let processes = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
        if let Some(first) = processes.lines().filter_map(|pid| pid.parse().ok()).min() {
            found.insert(group.file_name().unwrap().to_string_lossy().into_owned(), first);
        }
    }
    found
}

/// Returns the first process of a container, whose ID may be abbreviated.
///
/// # Errors
/// If the container is not running on the host.
pub fn container_process(host: &str, container: &str) -> Result<i32, String> {
    let processes = first_processes(host);
    let found = processes.iter().find(|(id, _)| id.starts_with(container));
    found.map(|(_, pid)| *pid).ok_or_else(|| format!("{container} is not among {processes:#?}"))
}

/// Returns the first process of a container on the host that runs `program`. It needs no API.
///
/// # Errors
/// If there is none.
pub fn process_running(host: &str, program: &str) -> Result<i32, String> {
    let processes = first_processes(host);
    let found = processes.values().find(|pid| process::command_line(**pid).starts_with(program));
    found.copied().ok_or_else(|| format!("none of {processes:#?} runs {program}"))
}

/// Runs `nsenter` on a process. `args` are the namespaces to enter, followed by the command.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "a test controls its own processes")]
pub fn nsenter(pid: i32, args: &str) -> CommandOutput {
    let mut command = Command::new("nsenter");
    command.arg(format!("--target={pid}")).args(args.split_whitespace());
    CommandOutput::capture(&mut command, b"")
}

/// Returns the ID of a running container `hello` on a native host. As in Docker's names, the pod's name
/// has an underscore on each side.
fn native_container(cluster: &DevCluster, host: &str, app: &str) -> Result<String, String> {
    let pods = cluster.json(&format!("get pods -A --field-selector spec.nodeName={host}"))?;
    for pod in pods["items"].as_array().unwrap() {
        let name = format!("_{}_", pod["metadata"]["name"].as_str().unwrap());
        for status in pod["status"]["containerStatuses"].as_array().into_iter().flatten() {
            if name.contains(app) && status["name"] == "hello" && status["state"]["running"].is_object() {
                return Ok(status["containerID"].as_str().unwrap().rsplit('/').next().unwrap().to_owned());
            }
        }
    }
    Err(pods.to_string())
}

/// Returns the ID of an app's running container on a host.
///
/// # Errors
/// If none is running there.
pub fn container(cluster: &DevCluster, host: &str, app: &str) -> Result<String, String> {
    if !cluster.has_docker(host) {
        return native_container(cluster, host, app);
    }
    let filter = "--filter status=running --filter label=io.kubernetes.container.name=hello";
    let output = cluster.exec_on(host, &format!("docker ps {filter} --format {{{{.ID}}}}={{{{.Names}}}}"));
    let line = output.stdout.lines().find(|line| line.contains(app));
    line.and_then(|line| line.split_once('=')).map(|(id, _)| id.to_owned()).ok_or_else(|| output.to_string())
}
