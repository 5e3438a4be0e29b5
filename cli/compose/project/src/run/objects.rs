//! The objects of `quorate compose run`, derived from a service (pure).
//!
//! The pod lacks the service's label, so no controller adopts it and no Service sends it traffic. It
//! keeps the labels of the service's networks, and gets a copy of the service's NetworkPolicy.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use quorate_args::compose::ComposeRun;
use quorate_compose::{ClaimOrigin, ONE_OFF_LABEL, PROJECT_LABEL, Resource, SERVICE_LABEL, Service, dns_label};
use quorate_objects::{
    json_list::items,
    pod::{
        START_ON_ATTACH,
        container_options::{self, PodOptions, StartCondition},
    },
};
use serde_json::{Value, json};

use crate::exec::Streams;

/// Everything that distinguishes the pod from the service's template.
pub(super) struct PodSettings<'a> {
    pub(super) name: String,
    /// The container that runs the command.
    pub(super) container: String,
    pub(super) streams: Streams,
    /// The variables of the command line, and the name of their Secret.
    pub(super) variables: BTreeMap<String, String>,
    pub(super) secret: String,
    pub(super) arguments: &'a ComposeRun,
}

/// Returns the name of the pod. Docker allows more characters in a name than Kubernetes.
pub(super) fn pod_name(given: Option<&str>, container: &str, random: &str) -> String {
    given.map_or_else(|| dns_label(&format!("{container}-run-{random}")), dns_label)
}

/// Escapes text against the expansion of variables. Compose and Kubernetes both read `$$` as `$`.
fn escape(text: &str) -> String {
    text.replace('$', "$$")
}

/// Returns the Compose document for the flags that have a key of the same meaning.
///
/// Variables, labels and ports are left to [`pod`], because they would also change the Secrets,
/// Ingresses and Services that the running service uses.
pub(super) fn overlay(service: &str, command: &[String], arguments: &ComposeRun) -> Value {
    let list = |items: &[String]| -> Value { items.iter().map(|item| escape(item)).collect() };
    let mut keys = json!({});
    if !command.is_empty() || arguments.entrypoint.is_some() {
        keys["command"] = list(command);
    }
    let flags = &arguments.process;
    for (key, value) in [("entrypoint", &arguments.entrypoint), ("user", &flags.user), ("working_dir", &flags.workdir)]
    {
        if let Some(value) = value {
            keys[key] = json!(escape(value));
        }
    }
    for (key, items) in
        [("volumes", &arguments.volume), ("cap_add", &arguments.cap_add), ("cap_drop", &arguments.cap_drop)]
    {
        if !items.is_empty() {
            keys[key] = list(items);
        }
    }
    json!({"services": {service: keys}})
}

fn remove(map: &mut Value, key: &str) {
    if let Some(map) = map.as_object_mut() {
        map.remove(key);
    }
}

/// Returns the containers of a service's template. The first owns the network namespace.
fn containers(service: &Service) -> &[Value] {
    items(&service.workload.object["spec"]["template"]["spec"]["containers"])
}

fn has_published_service(service: &Service) -> bool {
    let is_published = |it: &Resource| matches!(it.object["spec"]["type"].as_str(), Some("LoadBalancer" | "NodePort"));
    service.resources.iter().any(is_published)
}

pub(super) fn publishes_ports(service: &Service) -> bool {
    let mut ports = containers(service).iter().flat_map(|container| items(&container["ports"]));
    has_published_service(service) || ports.any(|port| port.get("hostPort").is_some())
}

/// Returns whether the service's Services are to select the pod.
pub(super) fn joins_service(service: &Service, arguments: &ComposeRun) -> bool {
    arguments.use_aliases || (arguments.service_ports && has_published_service(service))
}

/// Returns whether the pod includes another service that owns its network, and that service writes to a mount.
pub(super) fn duplicates_stateful_owner(service: &Service, container: &str) -> bool {
    let owner = containers(service).first().filter(|owner| owner["name"] != container);
    owner.is_some_and(|owner| items(&owner["volumeMounts"]).iter().any(|mount| mount["readOnly"] != true))
}

/// Returns the NetworkPolicy for all one-off pods of a container, if the service has one.
pub(super) fn policy(service: &Service, container: &str) -> Option<Resource> {
    let mut policy = service.resources.iter().find(|resource| resource.object["kind"] == "NetworkPolicy")?.clone();
    let metadata = &mut policy.object["metadata"];
    // No service's name has a dot.
    metadata["name"] = json!(format!("{container}.one-off"));
    // Without this label, `up` does not prune the policy while a pod relies on it.
    remove(&mut metadata["labels"], SERVICE_LABEL);
    let project = metadata["labels"][PROJECT_LABEL].clone();
    policy.object["spec"]["podSelector"] = json!({"matchLabels": {PROJECT_LABEL: project, ONE_OFF_LABEL: container}});
    Some(policy)
}

/// Returns the Secret with the variables of the command line, which a viewer could read in the pod.
pub(super) fn secret(service: &Service, settings: &PodSettings<'_>) -> Option<Resource> {
    let entry = |(index, value): (usize, &String)| (index.to_string(), BASE64.encode(value.as_bytes()));
    let data: BTreeMap<String, String> = settings.variables.values().enumerate().map(entry).collect();
    let workload = &service.workload.object["metadata"];
    let labels = json!({PROJECT_LABEL: workload["labels"][PROJECT_LABEL], ONE_OFF_LABEL: settings.container});
    let metadata = json!({"name": settings.secret, "namespace": workload["namespace"], "labels": labels});
    let object = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data});
    (!data.is_empty()).then(|| Resource { object, location: service.workload.location.clone() })
}

pub(super) fn pod(service: &Service, settings: &PodSettings<'_>) -> Resource {
    let workload = &service.workload.object;
    let mut metadata = workload["spec"]["template"]["metadata"].clone();
    metadata["name"] = json!(settings.name);
    metadata["namespace"] = workload["metadata"]["namespace"].clone();
    metadata["labels"][ONE_OFF_LABEL] = json!(settings.container);
    if !joins_service(service, settings.arguments) {
        remove(&mut metadata["labels"], SERVICE_LABEL);
    }
    for label in &settings.arguments.label {
        let (key, value) = label.split_once('=').unwrap_or((label.as_str(), ""));
        metadata["annotations"][key] = json!(value);
    }
    if !settings.arguments.process.detach {
        metadata["annotations"][START_ON_ATTACH] = json!(settings.container);
    }

    let mut spec = workload["spec"]["template"]["spec"].clone();
    spec["restartPolicy"] = json!("Never");
    // These constraints spread the service's replicas, and this pod is not a replica.
    remove(&mut spec, "topologySpreadConstraints");
    if let Some(affinity) = spec.get_mut("affinity") {
        remove(affinity, "podAntiAffinity");
    }
    for (position, template) in containers(service).iter().enumerate() {
        let mut container = template.clone();
        for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
            remove(&mut container, probe);
        }
        if !settings.arguments.service_ports {
            remove(&mut container, "ports");
        }
        if container["name"] == settings.container {
            configure(&mut container, settings);
            drop_anonymous_volumes(&mut container, service, &settings.container);
            spec["containers"] = json!([container]);
        } else if position == 0 {
            // The owner of the network, such as a VPN, runs as a sidecar, which ends with the command.
            container["restartPolicy"] = json!("Always");
            if waits_for_health(&metadata, &settings.container, &template["name"])
                && let Some(probe) = template.get("startupProbe")
            {
                container["startupProbe"] = probe.clone();
            }
            let mut init_containers = items(&spec["initContainers"]).to_vec();
            init_containers.push(container);
            spec["initContainers"] = Value::Array(init_containers);
        }
    }
    adapt_container_options(&mut metadata, &spec);
    let object = json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec});
    Resource { object, location: service.workload.location.clone() }
}

/// Returns whether `container` starts only when the container named `dependency` is healthy.
fn waits_for_health(metadata: &Value, container: &str, dependency: &Value) -> bool {
    let options = PodOptions::parse(metadata["annotations"][container_options::ANNOTATION].as_str());
    options.is_ok_and(|options| {
        options.starts_after(container).any(|(name, until)| *dependency == name && until == StartCondition::Healthy)
    })
}

/// Removes the options of the containers that the pod lacks, and those that concern restarts and order.
fn adapt_container_options(metadata: &mut Value, spec: &Value) {
    let annotation = metadata["annotations"][container_options::ANNOTATION].as_str();
    // Only `--label` can make the annotation invalid, and the server then reports the cause.
    let Ok(mut options) = PodOptions::parse(annotation) else { return };
    options.containers.retain(|name, _| {
        let mut present = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
        present.any(|container| container["name"] == *name)
    });
    for container in options.containers.values_mut() {
        container.stays_completed = false;
        container.starts_after.clear();
    }
    if let Some(annotation) = options.to_annotation() {
        metadata["annotations"][container_options::ANNOTATION] = json!(annotation);
    } else if let Some(annotations) = metadata.get_mut("annotations") {
        remove(annotations, container_options::ANNOTATION);
    }
}

/// Applies the flags that [`overlay`] leaves out.
fn configure(container: &mut Value, settings: &PodSettings<'_>) {
    // A detached shell stays alive only with the service's own `stdin_open` and `tty`.
    if !settings.arguments.process.detach {
        container["stdin"] = json!(settings.streams.stdin);
        container["stdinOnce"] = json!(settings.streams.stdin);
        container["tty"] = json!(settings.streams.tty);
    }
    let mut variables = items(&container["env"]).to_vec();
    for (index, name) in settings.variables.keys().enumerate() {
        variables.retain(|variable| variable["name"] != *name);
        let reference = json!({"name": settings.secret, "key": index.to_string()});
        variables.push(json!({"name": name, "valueFrom": {"secretKeyRef": reference}}));
    }
    container["env"] = Value::Array(variables);
    let mut ports = items(&container["ports"]).to_vec();
    for port in &settings.arguments.publish {
        let mut entry = json!({"containerPort": port.target, "hostPort": port.published, "protocol": port.protocol});
        if let Some(address) = port.address {
            entry["hostIP"] = json!(address.to_string());
        }
        ports.push(entry);
    }
    container["ports"] = Value::Array(ports);
}

/// Lets the container see its image's files instead of the service's anonymous volumes, as it does
/// under Docker. A volume stays if it hides a part of another mount, or nothing else is writable.
fn drop_anonymous_volumes(container: &mut Value, service: &Service, name: &str) {
    if container["securityContext"]["readOnlyRootFilesystem"] == true {
        return;
    }
    let mounts = items(&container["volumeMounts"]);
    let is_private = |path: &str| {
        let is_anonymous = service.claims.iter().any(|claim| {
            let is_own = matches!(&claim.origin, ClaimOrigin::Anonymous { service } if dns_label(service) == name);
            is_own && claim.container == name && claim.path == path
        });
        let mut paths = mounts.iter().filter_map(|mount| mount["mountPath"].as_str());
        is_anonymous && !paths.any(|parent| path.starts_with(&format!("{parent}/")))
    };
    let kept: Value =
        mounts.iter().filter(|mount| !mount["mountPath"].as_str().is_some_and(is_private)).cloned().collect();
    container["volumeMounts"] = kept;
}

#[cfg(test)]
mod tests {
    use quorate_args::{Verb, compose::ComposeCommand};
    use quorate_commands::resource::compose::{LocalFiles, to_manifest};
    use quorate_compose::Options;

    use super::*;
    use crate::exec;

    const PROJECT: &str = "
name: shop
services:
  web:
    image: web
    command: serve
    environment: {A: file, B: file}
    ports: ['8080:80']
    healthcheck: {test: 'true'}
    volumes: ['data:/data', /data/cache, /scratch]
  app:
    image: app
    pids_limit: 10
    network_mode: service:web
    depends_on: {web: {condition: service_healthy}}
volumes: {data: }
";

    /// Returns the service and the pod for the words after `run`.
    fn one_off(words: &str) -> (Service, Value) {
        let parsed = quorate_args::parse(["quorate", "compose", "run"].into_iter().chain(words.split(' '))).unwrap();
        let Verb::Compose(compose) = parsed.verb else { panic!("unexpected verb") };
        let ComposeCommand::Run(arguments) = compose.command else { panic!("unexpected command") };
        let (name, command) = exec::split_service(&arguments.words);
        let directory = tempfile::tempdir().unwrap();
        let options = Options {
            files: vec!["-".into()],
            stdin: PROJECT.into(),
            working_directory: directory.path().to_owned(),
            overlay: Some(overlay(name, command, &arguments).to_string()),
            ..Options::default()
        };
        let mut service = quorate_compose::convert(&options, &LocalFiles).unwrap().services.remove(0);
        let settings = PodSettings {
            name: pod_name(arguments.name.as_deref(), name, "1a"),
            container: name.to_owned(),
            streams: Streams { stdin: true, tty: false },
            variables: exec::variables(&arguments.process.env, &options.environment).unwrap(),
            secret: "flags".to_owned(),
            arguments: &arguments,
        };
        let pod = pod(&service, &settings);
        service.resources.extend(secret(&service, &settings));
        assert_eq!(to_manifest(&pod, "create").unwrap().object.kind(), "Pod");
        (service, pod.object)
    }

    #[test]
    fn pod_runs_the_command_outside_the_service_but_under_its_policy() {
        let (service, pod) = one_off("-e B=$1 -u 33 -w /srv web echo $HOME $(date)");
        let labels = &pod["metadata"]["labels"];
        assert_eq!((&labels[SERVICE_LABEL], &labels[ONE_OFF_LABEL]), (&Value::Null, &json!("web")));
        assert_eq!(pod["metadata"]["name"], "web-run-1a");
        assert_eq!(pod["metadata"]["annotations"][START_ON_ATTACH], "web");
        assert_eq!(pod["metadata"]["annotations"][container_options::ANNOTATION], Value::Null);
        let [container] = items(&pod["spec"]["containers"]) else { panic!("{pod}") };
        assert_eq!(container["args"], json!(["echo", "$HOME", "$$(date)"]));
        let concealed = json!({"name": "B", "valueFrom": {"secretKeyRef": {"name": "flags", "key": "0"}}});
        assert_eq!(container["env"], json!([{"name": "A", "value": "file"}, concealed]));
        assert_eq!(service.resources.last().unwrap().object["data"], json!({"0": BASE64.encode(b"$1")}));
        assert_eq!(
            (&container["workingDir"], &container["securityContext"]["runAsUser"]),
            (&json!("/srv"), &json!(33))
        );
        assert!(container.get("readinessProbe").is_none());
        let paths: Vec<_> =
            items(&container["volumeMounts"]).iter().map(|it| it["mountPath"].as_str().unwrap()).collect();
        assert_eq!(paths, ["/data", "/data/cache"]);

        let policy = policy(&service, "web").unwrap().object;
        for (key, value) in policy["spec"]["podSelector"]["matchLabels"].as_object().unwrap() {
            assert_eq!(labels[key], *value);
        }
        assert_eq!(policy["metadata"]["labels"], json!({PROJECT_LABEL: "shop"}));
    }

    #[test]
    fn entrypoint_drops_the_command_and_service_ports_join_the_service() {
        let (_, pod) = one_off("--entrypoint sh --service-ports --name My_Shell web");
        let container = &pod["spec"]["containers"][0];
        assert_eq!((&container["command"], &container["args"]), (&json!(["sh"]), &Value::Null));
        assert_eq!(pod["metadata"]["labels"][SERVICE_LABEL], "web");
        assert_eq!(pod["metadata"]["name"], "my-shell");
    }

    #[test]
    fn owner_of_the_network_runs_as_a_sidecar() {
        let (service, pod) = one_off("app");
        assert_eq!(pod["spec"]["containers"][0]["name"], "app");
        let sidecar = &pod["spec"]["initContainers"][0];
        assert_eq!((&sidecar["name"], &sidecar["restartPolicy"]), (&json!("web"), &json!("Always")));
        assert!(sidecar["startupProbe"].is_object(), "the command waits until the sidecar is healthy");
        assert!(!pod["metadata"]["annotations"].to_string().contains("startsAfter"));
        assert!(duplicates_stateful_owner(&service, "app") && !duplicates_stateful_owner(&service, "web"));
    }

    #[test]
    fn pod_keeps_its_networks_and_only_the_options_of_its_own_container() {
        let (_, pod) = one_off("-u postgres web");
        let annotations = &pod["metadata"]["annotations"];
        assert_eq!(annotations[container_options::ANNOTATION], r#"{"containers":{"web":{"user":"postgres"}}}"#);
        assert_eq!(annotations[quorate_objects::dns_names::DNS_NETWORKS], "shop-default");
    }
}
