//! Validation of pods and pod templates.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_objects::identity::token::{MAX_LIFETIME_SECONDS, MIN_LIFETIME_SECONDS};
use quorate_objects::k8s::api::core::v1::{
    Container, DownwardAPIVolumeFile, KeyToPath, Pod, PodSpec, ProjectedVolumeSource, Toleration, Volume,
};
use quorate_objects::meta::quantity::Quantity;

use super::{
    UnionReasons, affinity, container,
    field::Field,
    labels, names, pod_features, pod_storage, resource_claim,
    rules::{exactly_one, one_of, pod_field, profiles, relative_path, required_or_invalid, syntax},
};
use crate::errors::{FieldError, FieldReason, truncate};

/// Maximum number of nameservers per pod, as in Kubernetes. Resolvers ignore any more.
const MAX_NAMESERVERS: usize = 3;

/// Maximum number of a pod's containers and init containers, and again of its ephemeral containers.
/// Manual: limits/pods
const MAX_CONTAINERS: usize = 256;

/// Maximum number of a pod's volumes.
/// Manual: limits/pods
///
/// Each is compared with the mounts of all containers.
const MAX_VOLUMES: usize = 1024;

pub(crate) fn object(pod: &Pod, errors: &mut Vec<FieldError>) {
    pod_storage::ephemeral_claim_names(pod, errors);
    match &pod.spec {
        Some(spec) => self::spec("spec", spec, errors),
        None => errors.push(FieldError::required("spec", "is missing: a pod requires containers")),
    }
}

pub(crate) fn spec(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    if spec.containers.is_empty() {
        errors.push(FieldError::required(&format!("{path}.containers"), "must have at least one container"));
    }
    if spec.containers.len() + spec.init_containers.as_ref().map_or(0, Vec::len) > MAX_CONTAINERS {
        let message = format!("must have at most {MAX_CONTAINERS} entries, including the init containers");
        errors.push(FieldError::too_many(&format!("{path}.containers"), message));
    }
    if spec.volumes.as_ref().is_some_and(|volumes| volumes.len() > MAX_VOLUMES) {
        errors
            .push(FieldError::too_many(&format!("{path}.volumes"), format!("must have at most {MAX_VOLUMES} entries")));
    }
    let volumes = volumes(&format!("{path}.volumes"), spec.volumes.as_deref().unwrap_or_default(), errors);
    let mut seen = BTreeSet::new();
    let init = spec.init_containers.as_deref().unwrap_or_default();
    let all =
        init.iter().enumerate().map(|(index, container)| (format!("{path}.initContainers[{index}]"), container, true));
    let all = all.chain(
        spec.containers
            .iter()
            .enumerate()
            .map(|(index, container)| (format!("{path}.containers[{index}]"), container, false)),
    );
    for (path, container, init) in all {
        if !seen.insert(&container.name) {
            errors.push(FieldError::duplicate(&format!("{path}.name"), &container.name));
        }
        container::container(&path, container, init, &volumes, errors);
    }
    if path != "spec" && spec.ephemeral_containers.as_ref().is_some_and(|containers| !containers.is_empty()) {
        errors.push(FieldError::forbidden(&format!("{path}.ephemeralContainers"), "must not be set in a pod template"));
    }
    one_of(&format!("{path}.restartPolicy"), spec.restart_policy.as_deref(), &["Always", "OnFailure", "Never"], errors);
    one_of(
        &format!("{path}.preemptionPolicy"),
        spec.preemption_policy.as_deref(),
        &["PreemptLowerPriority", "Never"],
        errors,
    );
    if spec.active_deadline_seconds.is_some_and(|seconds| seconds < 1) {
        errors.push(FieldError::invalid(&format!("{path}.activeDeadlineSeconds"), "must be at least 1"));
    }
    let security = spec.security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    one_of(&format!("{path}.securityContext.fsGroupChangePolicy"), policy, &["Always", "OnRootMismatch"], errors);
    if let Some(security) = security {
        let path = format!("{path}.securityContext");
        profiles(&path, security.seccomp_profile.as_ref(), security.app_armor_profile.as_ref(), errors);
    }
    for (field, name) in [("hostname", &spec.hostname), ("subdomain", &spec.subdomain)] {
        syntax(&format!("{path}.{field}"), name.as_deref(), names::label, errors);
    }
    let account = spec.service_account_name.as_deref().filter(|name| !name.is_empty());
    for (field, name) in [("nodeName", spec.node_name.as_deref()), ("serviceAccountName", account)] {
        syntax(&format!("{path}.{field}"), name, names::subdomain, errors);
    }
    if spec.node_name.is_some() && spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty()) {
        errors.push(FieldError::forbidden(
            &format!("{path}.nodeName"),
            "must not be set while the pod has scheduling gates",
        ));
    }
    if spec.host_pid == Some(true) && spec.share_process_namespace == Some(true) {
        errors.push(FieldError::invalid(
            &format!("{path}.shareProcessNamespace"),
            "must not be set together with `hostPID`",
        ));
    }
    for (index, gate) in spec.readiness_gates.iter().flatten().enumerate() {
        let path = format!("{path}.readinessGates[{index}].conditionType");
        syntax(&path, Some(&gate.condition_type), names::qualified, errors);
    }
    super::security_context::validate(path, spec, errors);
    resource_claim::pod_spec(path, spec, errors);
    dns_and_host_aliases(path, spec, errors);
    affinity::affinity(path, spec, errors);
    affinity::spread(path, spec, errors);
    pod_storage::spec(path, spec, errors);
    pod_features::spec(path, spec, errors);
    if let Some(selector) = &spec.node_selector {
        labels(
            &format!("{path}.nodeSelector"),
            selector.iter().map(|(key, value)| (key.as_str(), value.as_str())),
            errors,
        );
    }
    for (index, toleration) in spec.tolerations.iter().flatten().enumerate() {
        self::toleration(&format!("{path}.tolerations[{index}]"), toleration, errors);
    }
}

/// Validates the ephemeral containers of a pod. They get no resources and take no part in the pod's
/// lifecycle.
pub(crate) fn ephemeral_containers(pod: &Field<'_>) {
    let names = |list: &str| pod.each(list).iter().filter_map(|item| item.get("name").text()).collect::<BTreeSet<_>>();
    let (volumes, targets) = (names("spec.volumes"), &names("spec.containers") | &names("spec.initContainers"));
    pod.get("spec.ephemeralContainers").max_len(MAX_CONTAINERS);
    pod.unique("spec.ephemeralContainers", "name");
    for added in pod.each("spec.ephemeralContainers") {
        added.typed(|path, typed: &Container, errors| container::container(path, typed, false, &volumes, errors));
        if let Some(name) = added.get("name").text().filter(|name| targets.contains(name)) {
            added.get("name").duplicate(name);
        }
        added
            .get("targetContainerName")
            .reported_as(FieldReason::NotFound)
            .one_of(&targets.iter().copied().collect::<Vec<_>>());
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"];
        let resources = ["resources.requests", "resources.limits", "resources.claims"];
        for field in ["ports"].iter().chain(&resources).chain(&["lifecycle", "restartPolicy"]).chain(&probes) {
            added.get(field).forbidden("for an ephemeral container");
        }
    }
}

/// Validates a pod's DNS settings and host aliases.
fn dns_and_host_aliases(path: &str, spec: &PodSpec, errors: &mut Vec<FieldError>) {
    let policies = ["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"];
    one_of(&format!("{path}.dnsPolicy"), spec.dns_policy.as_deref(), &policies, errors);
    let servers = spec.dns_config.iter().flat_map(|config| config.nameservers.iter().flatten()).collect::<Vec<_>>();
    if spec.dns_policy.as_deref() == Some("None") && servers.is_empty() {
        let message = "must have at least one server when `dnsPolicy` is `None`";
        errors.push(FieldError::required(&format!("{path}.dnsConfig.nameservers"), message));
    }
    if servers.len() > MAX_NAMESERVERS {
        let message = format!("has {} servers, at most {MAX_NAMESERVERS} are allowed", servers.len());
        errors.push(FieldError::invalid(&format!("{path}.dnsConfig.nameservers"), message));
    }
    let aliases = spec.host_aliases.iter().flatten();
    let addresses = servers.into_iter().map(|server| ("dnsConfig.nameservers", server));
    for (field, address) in addresses.chain(aliases.clone().map(|alias| ("hostAliases", &alias.ip))) {
        if address.parse::<IpAddr>().is_err() {
            let message = format!("has `{}`, which is not an IP address", truncate(address));
            errors.push(FieldError::invalid(&format!("{path}.{field}"), message));
        }
    }
    for name in aliases.flat_map(|alias| alias.hostnames.iter().flatten()) {
        syntax(&format!("{path}.hostAliases"), Some(name), names::subdomain, errors);
    }
}

fn volumes<'a>(path: &str, volumes: &'a [Volume], errors: &mut Vec<FieldError>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    for (index, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{index}]");
        syntax(&format!("{path}.name"), Some(&volume.name), names::label, errors);
        if !seen.insert(volume.name.as_str()) {
            errors.push(FieldError::duplicate(&format!("{path}.name"), &volume.name));
        }
        let sources = [
            volume.config_map.is_some(),
            volume.secret.is_some(),
            volume.nfs.is_some(),
            volume.iscsi.is_some(),
            volume.fc.is_some(),
            volume.flex_volume.is_some(),
            volume.downward_api.is_some(),
            volume.projected.is_some(),
            volume.empty_dir.is_some(),
            volume.host_path.is_some(),
            volume.image.is_some(),
            volume.csi.is_some(),
            volume.ephemeral.is_some(),
            volume.persistent_volume_claim.is_some(),
        ];
        if sources.iter().filter(|given| **given).count() > 1 {
            errors.push(FieldError::forbidden(&path, "has more than one source"));
        }
        if let Some(Err(error)) =
            volume.persistent_volume_claim.as_ref().map(|source| names::subdomain(&source.claim_name))
        {
            errors.push(error.at(&format!("{path}.persistentVolumeClaim.claimName")));
        }
        if volume.config_map.as_ref().is_some_and(|source| source.name.is_empty()) {
            errors.push(FieldError::required(&format!("{path}.configMap.name"), "is missing"));
        }
        if volume.secret.as_ref().is_some_and(|source| source.secret_name.as_deref().unwrap_or_default().is_empty()) {
            errors.push(FieldError::required(&format!("{path}.secret.secretName"), "is missing"));
        }
        if let Some(host) = &volume.host_path
            && let Err(error) = names::host_path(&host.path)
        {
            errors.push(FieldError::new(required_or_invalid(&host.path), &format!("{path}.hostPath.path"), error));
        }
        let kind = volume.host_path.as_ref().and_then(|host| host.type_.as_deref()).filter(|kind| !kind.is_empty());
        let kinds = ["DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice"];
        one_of(&format!("{path}.hostPath.type"), kind, &kinds, errors);
        let items = volume.config_map.iter().flat_map(|source| source.items.iter().flatten());
        let items = items.chain(volume.secret.iter().flat_map(|source| source.items.iter().flatten()));
        for item in items {
            relative_path(&format!("{path}.items"), &item.path, errors);
        }
        let fields = volume.downward_api.iter().flat_map(|source| source.items.iter().flatten());
        downward(&format!("{path}.downwardAPI.items"), fields, errors);
        if let Some(projected) = &volume.projected {
            self::projected(&format!("{path}.projected"), projected, errors);
        }
        if let Some(source) = &volume.nfs {
            nfs(&format!("{path}.nfs"), &source.server, &source.path, errors);
        }
        if let Some(medium) = volume.empty_dir.as_ref().and_then(|source| source.medium.as_deref()) {
            empty_dir_medium(&format!("{path}.emptyDir.medium"), medium, errors);
        }
        file_modes(&path, volume, errors);
    }
    seen
}

fn nfs(path: &str, server: &str, export: &str, errors: &mut Vec<FieldError>) {
    // The server becomes part of an argument of `mount`.
    let is_host_character = |character: char| character.is_ascii_alphanumeric() || ".-_:[]%".contains(character);
    if server.is_empty() || server.starts_with('-') || !server.chars().all(is_host_character) {
        let field = format!("{path}.server");
        errors.push(FieldError::new(required_or_invalid(server), &field, "must be a host name or an IP address"));
    }
    if let Err(error) = names::host_path(export) {
        errors.push(FieldError::new(required_or_invalid(export), &format!("{path}.path"), error));
    }
}

/// Kubernetes accepts any medium, and the pod then never starts.
fn empty_dir_medium(path: &str, medium: &str, errors: &mut Vec<FieldError>) {
    let page_size = medium.strip_prefix("HugePages-").and_then(|size| size.parse::<Quantity>().ok());
    if !matches!(medium, "" | "Memory" | "HugePages") && page_size.is_none_or(|size| size <= Quantity::ZERO) {
        let problem = "must be `Memory`, `HugePages`, or `HugePages-` and a page size such as `2Mi`";
        errors.push(FieldError::not_supported(path, problem));
    }
}

/// Validates the default mode of a volume and the modes of its files.
fn file_modes(path: &str, volume: &Volume, errors: &mut Vec<FieldError>) {
    let of_keys = |items: &Option<Vec<KeyToPath>>| items.iter().flatten().map(|item| item.mode).collect();
    let of_fields = |items: &Option<Vec<DownwardAPIVolumeFile>>| items.iter().flatten().map(|item| item.mode).collect();
    let mut check = |source: &str, default: Option<i32>, items: Vec<Option<i32>>| {
        file_mode(&format!("{path}.{source}.defaultMode"), default, errors);
        for (index, mode) in items.into_iter().enumerate() {
            file_mode(&format!("{path}.{source}.items[{index}].mode"), mode, errors);
        }
    };
    volume.config_map.iter().for_each(|map| check("configMap", map.default_mode, of_keys(&map.items)));
    volume.secret.iter().for_each(|secret| check("secret", secret.default_mode, of_keys(&secret.items)));
    volume.downward_api.iter().for_each(|pod| check("downwardAPI", pod.default_mode, of_fields(&pod.items)));
    let Some(projected) = &volume.projected else { return };
    check("projected", projected.default_mode, Vec::new());
    for (index, source) in projected.sources.iter().flatten().enumerate() {
        let name = |field: &str| format!("projected.sources[{index}].{field}");
        source.config_map.iter().for_each(|map| check(&name("configMap"), None, of_keys(&map.items)));
        source.secret.iter().for_each(|secret| check(&name("secret"), None, of_keys(&secret.items)));
        source.downward_api.iter().for_each(|pod| check(&name("downwardAPI"), None, of_fields(&pod.items)));
    }
}

fn file_mode(path: &str, mode: Option<i32>, errors: &mut Vec<FieldError>) {
    if let Some(mode) = mode.filter(|mode| !(0..=0o777).contains(mode)) {
        let problem = FieldError::invalid(path, format!("must be between 0 and 0777 (octal), not {mode} (decimal)"));
        errors.push(problem.hint("write an octal mode with a leading zero, such as 0644; in JSON, that is 420"));
    }
}

/// Validates downward API files.
fn downward<'a>(path: &str, files: impl Iterator<Item = &'a DownwardAPIVolumeFile>, errors: &mut Vec<FieldError>) {
    for file in files {
        relative_path(path, &file.path, errors);
        let sources = [("fieldRef", file.field_ref.is_some()), ("resourceFieldRef", file.resource_field_ref.is_some())];
        exactly_one(path, &sources, UnionReasons::REQUIRED_OR_INVALID, errors);
        if let Some(field) = &file.field_ref {
            let path = format!("{path}.fieldRef.fieldPath");
            pod_field(&path, &field.field_path, errors);
            if field.field_path.starts_with("status.podIP") {
                let message =
                    format!("is `{}`, which is not yet known when volumes are set up", truncate(&field.field_path));
                let problem = FieldError::not_supported(&path, message);
                errors.push(problem.hint("expose the address as an environment variable: `env.valueFrom.fieldRef`"));
            }
        }
        let resource = file.resource_field_ref.as_ref();
        if resource.is_some_and(|resource| resource.container_name.as_deref().unwrap_or_default().is_empty()) {
            let problem = FieldError::required(&format!("{path}.resourceFieldRef.containerName"), "is missing");
            errors.push(problem.hint("volumes belong to the pod, so specify the container whose resource to expose"));
        }
    }
}

/// Validates a projected volume.
fn projected(path: &str, volume: &ProjectedVolumeSource, errors: &mut Vec<FieldError>) {
    let mut seen = BTreeSet::new();
    for (index, source) in volume.sources.iter().flatten().enumerate() {
        let path = format!("{path}.sources[{index}]");
        let sources = [
            ("configMap", source.config_map.is_some()),
            ("secret", source.secret.is_some()),
            ("downwardAPI", source.downward_api.is_some()),
            ("serviceAccountToken", source.service_account_token.is_some()),
        ];
        exactly_one(&path, &sources, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
        if let Some(token) = &source.service_account_token {
            relative_path(&format!("{path}.serviceAccountToken.path"), &token.path, errors);
            let lifetimes = MIN_LIFETIME_SECONDS..=MAX_LIFETIME_SECONDS;
            if token
                .expiration_seconds
                .is_some_and(|seconds| !u64::try_from(seconds).is_ok_and(|seconds| lifetimes.contains(&seconds)))
            {
                let sentence = format!("must be between {MIN_LIFETIME_SECONDS} and 2^32");
                errors.push(FieldError::invalid(&format!("{path}.serviceAccountToken.expirationSeconds"), sentence));
            }
        }
        let names =
            source.config_map.iter().map(|map| &map.name).chain(source.secret.iter().map(|secret| &secret.name));
        if names.into_iter().any(String::is_empty) {
            errors.push(FieldError::required(&format!("{path}.name"), "is missing"));
        }
        let items = source.config_map.iter().flat_map(|map| map.items.iter().flatten());
        let items = items.chain(source.secret.iter().flat_map(|secret| secret.items.iter().flatten()));
        let fields = || source.downward_api.iter().flat_map(|fields| fields.items.iter().flatten());
        downward(&format!("{path}.downwardAPI.items"), fields(), errors);
        for item in items.clone() {
            relative_path(&format!("{path}.items"), &item.path, errors);
        }
        for file in items.map(|item| &item.path).chain(fields().map(|field| &field.path)) {
            if !seen.insert(file) {
                errors.push(FieldError::invalid(
                    &path,
                    format!("has the path `{}`, which conflicts with another source", truncate(file)),
                ));
            }
        }
    }
}

pub(crate) fn toleration(path: &str, toleration: &Toleration, errors: &mut Vec<FieldError>) {
    let operator = toleration.operator.as_deref();
    one_of(&format!("{path}.operator"), operator, &["Exists", "Equal"], errors);
    one_of(
        &format!("{path}.effect"),
        toleration.effect.as_deref().filter(|effect| !effect.is_empty()),
        &["NoSchedule", "PreferNoSchedule", "NoExecute"],
        errors,
    );
    let (key, value) = [&toleration.key, &toleration.value].map(|text| text.as_deref().unwrap_or_default()).into();
    if key.is_empty() && operator != Some("Exists") {
        errors.push(FieldError::invalid(&format!("{path}.operator"), "must be `Exists` when `key` is empty"));
    }
    if !value.is_empty() && operator == Some("Exists") {
        errors.push(FieldError::invalid(&format!("{path}.value"), "must be empty when the operator is `Exists`"));
    }
    if toleration.toleration_seconds.is_some() && toleration.effect.as_deref() != Some("NoExecute") {
        errors.push(FieldError::invalid(&format!("{path}.tolerationSeconds"), "requires the effect `NoExecute`"));
    }
}
