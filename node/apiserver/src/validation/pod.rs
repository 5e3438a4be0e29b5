//! Pods and pod templates.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_objects::k8s::api::core::v1::{
    DownwardAPIVolumeFile, Pod, PodSpec, ProjectedVolumeSource, Toleration, Volume,
};

use super::{
    affinity, container, labels, names,
    rules::{exactly_one, not_negative, one_of, pod_field, profiles, relative},
};
use crate::errors::{Problem, cut};

/// The most name servers of a pod, as in Kubernetes: resolvers ask no more.
const MAX_NAMESERVERS: usize = 3;

pub(super) fn object(pod: &Pod, problems: &mut Vec<Problem>) {
    match &pod.spec {
        Some(spec) => self::spec("spec", spec, problems),
        None => problems.push(Problem::new("spec", "is missing: a pod needs containers")),
    }
}

pub(super) fn spec(path: &str, spec: &PodSpec, problems: &mut Vec<Problem>) {
    if spec.containers.is_empty() {
        problems.push(Problem::new(&format!("{path}.containers"), "must have at least one container"));
    }
    let volumes = volumes(&format!("{path}.volumes"), spec.volumes.as_deref().unwrap_or_default(), problems);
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
            problems.push(Problem::new(&format!("{path}.name"), format!("`{}` is used twice", cut(&container.name))));
        }
        container::container(&path, container, init, &volumes, problems);
        if let Some(own) = &container.security_context {
            let path = format!("{path}.securityContext");
            profiles(&path, own.seccomp_profile.as_ref(), own.app_armor_profile.as_ref(), problems);
        }
    }
    one_of(
        &format!("{path}.restartPolicy"),
        spec.restart_policy.as_deref(),
        &["Always", "OnFailure", "Never"],
        problems,
    );
    one_of(
        &format!("{path}.preemptionPolicy"),
        spec.preemption_policy.as_deref(),
        &["PreemptLowerPriority", "Never"],
        problems,
    );
    not_negative(&format!("{path}.terminationGracePeriodSeconds"), spec.termination_grace_period_seconds, problems);
    if spec.active_deadline_seconds.is_some_and(|seconds| seconds < 1) {
        problems.push(Problem::new(&format!("{path}.activeDeadlineSeconds"), "must be at least 1"));
    }
    let security = spec.security_context.as_ref();
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    one_of(&format!("{path}.securityContext.fsGroupChangePolicy"), policy, &["Always", "OnRootMismatch"], problems);
    if let Some(security) = security {
        let path = format!("{path}.securityContext");
        profiles(&path, security.seccomp_profile.as_ref(), security.app_armor_profile.as_ref(), problems);
    }
    for (field, name) in [("hostname", &spec.hostname), ("subdomain", &spec.subdomain)] {
        if let Some(Err(sentence)) = name.as_deref().map(names::label) {
            problems.push(Problem::new(&format!("{path}.{field}"), sentence));
        }
    }
    let account = spec.service_account_name.as_deref().filter(|name| !name.is_empty());
    for (field, name) in [("nodeName", spec.node_name.as_deref()), ("serviceAccountName", account)] {
        if let Some(Err(sentence)) = name.map(names::subdomain) {
            problems.push(Problem::new(&format!("{path}.{field}"), sentence));
        }
    }
    if spec.host_pid == Some(true) && spec.share_process_namespace == Some(true) {
        problems
            .push(Problem::new(&format!("{path}.shareProcessNamespace"), "must not be there together with `hostPID`"));
    }
    names_and_addresses(path, spec, problems);
    affinity::affinity(path, spec, problems);
    affinity::spread(path, spec, problems);
    if let Some(selector) = &spec.node_selector {
        labels(
            &format!("{path}.nodeSelector"),
            selector.iter().map(|(key, value)| (key.as_str(), value.as_str())),
            problems,
        );
    }
    for (index, toleration) in spec.tolerations.iter().flatten().enumerate() {
        self::toleration(&format!("{path}.tolerations[{index}]"), toleration, problems);
    }
}

/// How a pod resolves names, and what it is to know without asking.
fn names_and_addresses(path: &str, spec: &PodSpec, problems: &mut Vec<Problem>) {
    let policies = ["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"];
    one_of(&format!("{path}.dnsPolicy"), spec.dns_policy.as_deref(), &policies, problems);
    let servers = spec.dns_config.iter().flat_map(|config| config.nameservers.iter().flatten()).collect::<Vec<_>>();
    if spec.dns_policy.as_deref() == Some("None") && servers.is_empty() {
        let sentence = "needs at least one server where `dnsPolicy` is `None`";
        problems.push(Problem::new(&format!("{path}.dnsConfig.nameservers"), sentence));
    }
    if servers.len() > MAX_NAMESERVERS {
        let sentence = format!("has {} servers, at most {MAX_NAMESERVERS} are asked", servers.len());
        problems.push(Problem::new(&format!("{path}.dnsConfig.nameservers"), sentence));
    }
    let aliases = spec.host_aliases.iter().flatten();
    let addresses = servers.into_iter().map(|server| ("dnsConfig.nameservers", server));
    for (field, address) in addresses.chain(aliases.clone().map(|alias| ("hostAliases", &alias.ip))) {
        if address.parse::<IpAddr>().is_err() {
            let sentence = format!("has `{}`, which is no IP address", cut(address));
            problems.push(Problem::new(&format!("{path}.{field}"), sentence));
        }
    }
    for name in aliases.flat_map(|alias| alias.hostnames.iter().flatten()) {
        if let Err(sentence) = names::subdomain(name) {
            problems.push(Problem::new(&format!("{path}.hostAliases"), sentence));
        }
    }
}

fn volumes<'a>(path: &str, volumes: &'a [Volume], problems: &mut Vec<Problem>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    for (index, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{index}]");
        if let Err(sentence) = names::label(&volume.name) {
            problems.push(Problem::new(&format!("{path}.name"), sentence));
        }
        if !seen.insert(volume.name.as_str()) {
            problems.push(Problem::new(&format!("{path}.name"), format!("`{}` is used twice", cut(&volume.name))));
        }
        let sources = [
            volume.config_map.is_some(),
            volume.secret.is_some(),
            volume.downward_api.is_some(),
            volume.projected.is_some(),
            volume.empty_dir.is_some(),
            volume.host_path.is_some(),
            volume.persistent_volume_claim.is_some(),
        ];
        if sources.iter().filter(|given| **given).count() > 1 {
            problems.push(Problem::new(&path, "has more than one source"));
        }
        if let Some(Err(sentence)) =
            volume.persistent_volume_claim.as_ref().map(|source| names::subdomain(&source.claim_name))
        {
            problems.push(Problem::new(&format!("{path}.persistentVolumeClaim.claimName"), sentence));
        }
        if volume.config_map.as_ref().is_some_and(|source| source.name.is_empty()) {
            problems.push(Problem::new(&format!("{path}.configMap.name"), "is missing"));
        }
        if volume.secret.as_ref().is_some_and(|source| source.secret_name.as_deref().unwrap_or_default().is_empty()) {
            problems.push(Problem::new(&format!("{path}.secret.secretName"), "is missing"));
        }
        if volume
            .host_path
            .as_ref()
            .is_some_and(|host| !host.path.starts_with('/') || host.path.split('/').any(|part| part == ".."))
        {
            problems.push(Problem::new(&format!("{path}.hostPath.path"), "must begin with `/` and not contain `..`"));
        }
        let kind = volume.host_path.as_ref().and_then(|host| host.type_.as_deref()).filter(|kind| !kind.is_empty());
        let kinds = ["DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice"];
        one_of(&format!("{path}.hostPath.type"), kind, &kinds, problems);
        let items = volume.config_map.iter().flat_map(|source| source.items.iter().flatten());
        let items = items.chain(volume.secret.iter().flat_map(|source| source.items.iter().flatten()));
        for item in items {
            relative(&format!("{path}.items"), &item.path, problems);
        }
        let fields = volume.downward_api.iter().flat_map(|source| source.items.iter().flatten());
        downward(&format!("{path}.downwardAPI.items"), fields, problems);
        if let Some(projected) = &volume.projected {
            self::projected(&format!("{path}.projected"), projected, problems);
        }
    }
    seen
}

/// Files that hold what a pod is.
fn downward<'a>(path: &str, files: impl Iterator<Item = &'a DownwardAPIVolumeFile>, problems: &mut Vec<Problem>) {
    for file in files {
        relative(path, &file.path, problems);
        let sources = [("fieldRef", file.field_ref.is_some()), ("resourceFieldRef", file.resource_field_ref.is_some())];
        exactly_one(path, &sources, problems);
        if let Some(field) = &file.field_ref {
            let path = format!("{path}.fieldRef.fieldPath");
            pod_field(&path, &field.field_path, problems);
            if field.field_path.starts_with("status.podIP") {
                let sentence = format!("is `{}`, which is not known yet when volumes are made", cut(&field.field_path));
                let problem = Problem::new(&path, sentence);
                problems.push(problem.hint("pass the address on as a variable: `env.valueFrom.fieldRef`"));
            }
        }
        let resource = file.resource_field_ref.as_ref();
        if resource.is_some_and(|resource| resource.container_name.as_deref().unwrap_or_default().is_empty()) {
            let problem = Problem::new(&format!("{path}.resourceFieldRef.containerName"), "is missing");
            problems.push(problem.hint("a volume belongs to no container: say whose resource it is"));
        }
    }
}

/// A volume that gathers several sources.
fn projected(path: &str, volume: &ProjectedVolumeSource, problems: &mut Vec<Problem>) {
    let mut seen = BTreeSet::new();
    for (index, source) in volume.sources.iter().flatten().enumerate() {
        let path = format!("{path}.sources[{index}]");
        let sources = [
            ("configMap", source.config_map.is_some()),
            ("secret", source.secret.is_some()),
            ("downwardAPI", source.downward_api.is_some()),
        ];
        exactly_one(&path, &sources, problems);
        let names =
            source.config_map.iter().map(|map| &map.name).chain(source.secret.iter().map(|secret| &secret.name));
        if names.into_iter().any(String::is_empty) {
            problems.push(Problem::new(&format!("{path}.name"), "is missing"));
        }
        let items = source.config_map.iter().flat_map(|map| map.items.iter().flatten());
        let items = items.chain(source.secret.iter().flat_map(|secret| secret.items.iter().flatten()));
        let fields = || source.downward_api.iter().flat_map(|fields| fields.items.iter().flatten());
        downward(&format!("{path}.downwardAPI.items"), fields(), problems);
        for item in items.clone() {
            relative(&format!("{path}.items"), &item.path, problems);
        }
        for file in items.map(|item| &item.path).chain(fields().map(|field| &field.path)) {
            if !seen.insert(file) {
                problems
                    .push(Problem::new(&path, format!("has the path `{}`, which another source has too", cut(file))));
            }
        }
    }
}

fn toleration(path: &str, toleration: &Toleration, problems: &mut Vec<Problem>) {
    let operator = toleration.operator.as_deref();
    one_of(&format!("{path}.operator"), operator, &["Exists", "Equal"], problems);
    one_of(
        &format!("{path}.effect"),
        toleration.effect.as_deref().filter(|effect| !effect.is_empty()),
        &["NoSchedule", "PreferNoSchedule", "NoExecute"],
        problems,
    );
    let (key, value) = [&toleration.key, &toleration.value].map(|text| text.as_deref().unwrap_or_default()).into();
    if key.is_empty() && operator != Some("Exists") {
        problems.push(Problem::new(&format!("{path}.operator"), "must be `Exists` where there is no `key`"));
    }
    if !value.is_empty() && operator == Some("Exists") {
        problems.push(Problem::new(&format!("{path}.value"), "must be empty where the operator is `Exists`"));
    }
    if toleration.toleration_seconds.is_some() && toleration.effect.as_deref() != Some("NoExecute") {
        problems.push(Problem::new(&format!("{path}.tolerationSeconds"), "needs the effect `NoExecute`"));
    }
}
