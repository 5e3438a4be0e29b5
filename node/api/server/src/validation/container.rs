//! Container validation.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use quorate_objects::{
    k8s::api::core::v1::{Container, EnvVar, Probe, ResourceRequirements, VolumeMount},
    meta::quantity::Quantity,
};

use super::{
    UnionReasons, names,
    rules::{
        exactly_one, not_negative, number, one_of, pod_field, port_number_or_name, profiles, relative_path,
        required_one_of, required_or_invalid, syntax,
    },
};
use crate::errors::{FieldError, FieldReason, truncate};

/// Validates one container. An init container with its own restart policy is a sidecar and keeps
/// running alongside the others.
pub(super) fn container(
    path: &str,
    container: &Container,
    init: bool,
    volumes: &BTreeSet<&str>,
    errors: &mut Vec<FieldError>,
) {
    syntax(&format!("{path}.name"), Some(&container.name), names::label, errors);
    image(&format!("{path}.image"), container.image.as_deref(), errors);
    if container.restart_policy.is_some() && !init {
        let problem = FieldError::forbidden(&format!("{path}.restartPolicy"), "is only allowed for init containers");
        errors.push(problem.hint("set the `restartPolicy` of the pod"));
    }
    pull_policy(&format!("{path}.imagePullPolicy"), container.image_pull_policy.as_deref(), errors);
    let policies = ["File", "FallbackToLogsOnError"];
    let policy = container.termination_message_policy.as_deref();
    one_of(&format!("{path}.terminationMessagePolicy"), policy, &policies, errors);
    let mut ports = BTreeSet::new();
    for (index, port) in container.ports.iter().flatten().enumerate() {
        let path = format!("{path}.ports[{index}]");
        if port.container_port == 0 {
            errors.push(FieldError::required(&format!("{path}.containerPort"), "must be between 1 and 65535, not 0"));
        } else {
            number(&format!("{path}.containerPort"), port.container_port, 1..=65_535, errors);
        }
        number(&format!("{path}.hostPort"), port.host_port.unwrap_or_default(), 0..=65_535, errors);
        let address = port.host_ip.as_deref().filter(|address| !address.is_empty());
        if let Some(address) = address.filter(|address| address.parse::<IpAddr>().is_err()) {
            let message = format!("is `{}`, which is not an IP address", truncate(address));
            errors.push(FieldError::invalid(&format!("{path}.hostIP"), message));
        }
        if let Some(name) = port.name.as_deref() {
            if let Err(error) = names::port(name) {
                errors.push(error.at(&format!("{path}.name")));
            } else if !ports.insert(name) {
                errors.push(FieldError::duplicate(&format!("{path}.name"), name));
            }
        }
    }
    for (index, variable) in container.env.iter().flatten().enumerate() {
        self::variable(&format!("{path}.env[{index}]"), variable, errors);
    }
    for (index, source) in container.env_from.iter().flatten().enumerate() {
        let sources = [("configMapRef", source.config_map_ref.is_some()), ("secretRef", source.secret_ref.is_some())];
        exactly_one(&format!("{path}.envFrom[{index}]"), &sources, UnionReasons::INVALID, errors);
    }
    let is_privileged = container.security_context.as_ref().is_some_and(|own| own.privileged == Some(true));
    let mut mounted = BTreeSet::new();
    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let path = format!("{path}.volumeMounts[{index}]");
        if !volumes.contains(mount.name.as_str()) {
            let message = format!("is `{}`, but the pod has no such volume", truncate(&mount.name));
            let reason = if mount.name.is_empty() { FieldReason::Required } else { FieldReason::NotFound };
            errors.push(FieldError::new(reason, &format!("{path}.name"), message).hint("add it to `volumes`"));
        }
        if !mount.mount_path.starts_with('/') {
            let message = format!("must be an absolute path, not `{}`", truncate(&mount.mount_path));
            errors.push(FieldError::new(required_or_invalid(&mount.mount_path), &format!("{path}.mountPath"), message));
        }
        if !mounted.insert(&mount.mount_path) {
            // Kubernetes does not report this one as a duplicate.
            let message = format!("`{}` is used twice", truncate(&mount.mount_path));
            errors.push(FieldError::invalid(&format!("{path}.mountPath"), message));
        }
        for (field, part) in [("subPath", &mount.sub_path), ("subPathExpr", &mount.sub_path_expr)] {
            if let Some(part) = part.as_deref().filter(|part| !part.is_empty()) {
                relative_path(&format!("{path}.{field}"), part, errors);
            }
        }
        // An object of an earlier release may have an empty one.
        let is_set = |part: &Option<String>| part.as_ref().is_some_and(|part| !part.is_empty());
        if is_set(&mount.sub_path) && is_set(&mount.sub_path_expr) {
            errors.push(FieldError::invalid(&format!("{path}.subPathExpr"), "must not be set together with `subPath`"));
        }
        submount_options(&path, mount, is_privileged, errors);
    }
    let mut resized = BTreeSet::new();
    for (index, policy) in container.resize_policy.iter().flatten().enumerate() {
        let path = format!("{path}.resizePolicy[{index}]");
        required_one_of(&format!("{path}.resourceName"), &policy.resource_name, &["cpu", "memory"], errors);
        let policies = ["NotRequired", "RestartContainer"];
        required_one_of(&format!("{path}.restartPolicy"), &policy.restart_policy, &policies, errors);
        if !resized.insert(&policy.resource_name) {
            errors.push(FieldError::new(
                FieldReason::Duplicate,
                &path,
                format!("has a duplicate entry for `{}`", truncate(&policy.resource_name)),
            ));
        }
    }
    if let Some(resources) = &container.resources {
        self::resources(&format!("{path}.resources"), resources, errors);
        super::huge_pages::validate(&format!("{path}.resources"), container, errors);
    }
    hooks(path, container, init, errors);
    for (field, probe) in [
        ("livenessProbe", &container.liveness_probe),
        ("readinessProbe", &container.readiness_probe),
        ("startupProbe", &container.startup_probe),
    ] {
        let Some(probe) = probe else { continue };
        let path = format!("{path}.{field}");
        if init && container.restart_policy.is_none() {
            errors.push(FieldError::forbidden(&path, "must not be set for an init container that runs to completion"));
        }
        self::probe(&path, probe, field != "readinessProbe", errors);
    }
    if let Some(own) = &container.security_context {
        let path = format!("{path}.securityContext");
        profiles(&path, own.seccomp_profile.as_ref(), own.app_armor_profile.as_ref(), errors);
    }
}

/// Validates the image of a container or a volume. As in Kubernetes, the node checks its syntax.
pub(super) fn image(path: &str, reference: Option<&str>, errors: &mut Vec<FieldError>) {
    match reference {
        None | Some("") => errors.push(FieldError::required(path, "is missing")),
        Some(image) if image.trim() != image => {
            errors.push(FieldError::invalid(path, "must not begin or end with a space"));
        }
        Some(_) => {}
    }
}

pub(super) fn pull_policy(path: &str, policy: Option<&str>, errors: &mut Vec<FieldError>) {
    one_of(path, policy, &["Always", "IfNotPresent", "Never"], errors);
}

/// Validates `recursiveReadOnly` and `mountPropagation`, which control submounts.
fn submount_options(path: &str, mount: &VolumeMount, is_privileged: bool, errors: &mut Vec<FieldError>) {
    let (field, mode) = (format!("{path}.recursiveReadOnly"), mount.recursive_read_only.as_deref());
    let propagation = mount.mount_propagation.as_deref().filter(|propagation| *propagation != "None");
    one_of(&field, mode, &["Disabled", "IfPossible", "Enabled"], errors);
    if matches!(mode, Some("IfPossible" | "Enabled")) {
        if mount.read_only != Some(true) {
            errors.push(FieldError::forbidden(&field, "requires `readOnly: true`"));
        }
        if propagation.is_some() {
            errors.push(FieldError::forbidden(&field, "must not be set together with `mountPropagation`"));
        }
    }
    let field = format!("{path}.mountPropagation");
    one_of(&field, propagation, &["None", "HostToContainer", "Bidirectional"], errors);
    if propagation == Some("Bidirectional") && !is_privileged {
        let problem =
            FieldError::forbidden(&field, "is `Bidirectional`, which is only allowed for privileged containers");
        errors.push(problem.hint("use `HostToContainer` to see mounts made on the node"));
    }
}

fn variable(path: &str, variable: &EnvVar, errors: &mut Vec<FieldError>) {
    if variable.name.is_empty() || variable.name.contains(['=', '\0']) {
        let message = format!("must not be empty or contain `=`, but is `{}`", truncate(&variable.name));
        errors.push(FieldError::new(required_or_invalid(&variable.name), &format!("{path}.name"), message));
    }
    let Some(from) = &variable.value_from else { return };
    let path = format!("{path}.valueFrom");
    let sources = [
        ("configMapKeyRef", from.config_map_key_ref.is_some()),
        ("secretKeyRef", from.secret_key_ref.is_some()),
        ("fieldRef", from.field_ref.is_some()),
        ("resourceFieldRef", from.resource_field_ref.is_some()),
    ];
    exactly_one(&path, &sources, UnionReasons::INVALID, errors);
    if let Some(field) = &from.field_ref {
        pod_field(&format!("{path}.fieldRef.fieldPath"), &field.field_path, errors);
    }
    if variable.value.as_deref().is_some_and(|value| !value.is_empty()) {
        errors.push(FieldError::invalid(&path, "must not be set together with `value`"));
    }
}

/// Validates the amounts of a container or a pod.
pub(super) fn resources(path: &str, resources: &ResourceRequirements, errors: &mut Vec<FieldError>) {
    let mut amounts = [("requests", &resources.requests), ("limits", &resources.limits)].map(|(field, amounts)| {
        let mut read = BTreeMap::new();
        for (resource, amount) in amounts.iter().flatten() {
            let path = format!("{path}.{field}[{resource}]");
            match amount.0.parse::<Quantity>() {
                Ok(amount) if amount < Quantity::ZERO => {
                    errors.push(FieldError::invalid(&path, "must not be negative"));
                }
                Ok(amount) if is_device(resource) && amount.millis() % 1000 != 0 => {
                    errors.push(FieldError::invalid(&path, "must be an integer: devices cannot be shared"));
                }
                Ok(amount) => {
                    read.insert(resource.as_str(), amount);
                }
                Err(error) => errors.push(FieldError::invalid(&path, format!("is not a valid quantity: {error}"))),
            }
        }
        read
    });
    let limits = std::mem::take(&mut amounts[1]);
    for (resource, request) in &amounts[0] {
        if is_device(resource) && limits.get(resource).is_none_or(|limit| limit > request) {
            let reason = if limits.contains_key(resource) { FieldReason::Invalid } else { FieldReason::Required };
            let problem =
                FieldError::new(reason, &format!("{path}.requests[{resource}]"), "must be equal to the limit");
            errors.push(problem.hint("specify devices in `limits` only"));
        }
        if let Some(limit) = limits.get(resource).filter(|limit| *limit < request) {
            let message = format!("is {request}, which exceeds the limit of {limit}");
            errors.push(FieldError::invalid(&format!("{path}.requests[{resource}]"), message));
        }
    }
}

/// Returns whether a resource is an extended resource, counted in exclusively allocated devices.
fn is_device(resource: &str) -> bool {
    resource.contains('/')
}

/// Validates the lifecycle hooks and the stop signal.
fn hooks(path: &str, container: &Container, init: bool, errors: &mut Vec<FieldError>) {
    let Some(lifecycle) = &container.lifecycle else { return };
    if let Some(signal) = lifecycle.stop_signal.as_deref().filter(|signal| !names::is_signal(signal)) {
        let problem = FieldError::not_supported(
            &format!("{path}.lifecycle.stopSignal"),
            format!("is `{}`, which is not a valid signal", truncate(signal)),
        );
        errors.push(problem.hint("use a name such as SIGTERM, SIGQUIT or SIGUSR1"));
    }
    for (field, handler) in [("postStart", &lifecycle.post_start), ("preStop", &lifecycle.pre_stop)] {
        let Some(handler) = handler else { continue };
        let path = format!("{path}.lifecycle.{field}");
        if init && container.restart_policy.is_none() {
            errors.push(FieldError::forbidden(&path, "must not be set for an init container that runs to completion"));
        }
        let handlers = [
            ("exec", handler.exec.is_some()),
            ("httpGet", handler.http_get.is_some()),
            ("sleep", handler.sleep.is_some()),
        ];
        exactly_one(&path, &handlers, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
        if handler.exec.as_ref().is_some_and(|exec| exec.command.iter().flatten().next().is_none()) {
            errors.push(FieldError::required(&format!("{path}.exec.command"), "must not be empty"));
        }
        if let Some(get) = &handler.http_get {
            port_number_or_name(&format!("{path}.httpGet.port"), &get.port, errors);
        }
        not_negative(&format!("{path}.sleep.seconds"), handler.sleep.as_ref().map(|sleep| sleep.seconds), errors);
    }
}

/// Validates a probe. `kills` is true if a failure stops the container.
fn probe(path: &str, probe: &Probe, kills: bool, errors: &mut Vec<FieldError>) {
    let handlers = [
        ("exec", probe.exec.is_some()),
        ("httpGet", probe.http_get.is_some()),
        ("tcpSocket", probe.tcp_socket.is_some()),
        ("grpc", probe.grpc.is_some()),
    ];
    exactly_one(path, &handlers, UnionReasons::REQUIRED_OR_FORBIDDEN, errors);
    if probe.exec.as_ref().is_some_and(|exec| exec.command.iter().flatten().next().is_none()) {
        errors.push(FieldError::required(&format!("{path}.exec.command"), "must not be empty"));
    }
    for port in probe.http_get.iter().map(|get| &get.port).chain(probe.tcp_socket.iter().map(|socket| &socket.port)) {
        port_number_or_name(&format!("{path}.port"), port, errors);
    }
    if let Some(get) = &probe.http_get {
        one_of(&format!("{path}.httpGet.scheme"), get.scheme.as_deref(), &["HTTP", "HTTPS"], errors);
    }
    if let Some(grpc) = &probe.grpc {
        number(&format!("{path}.grpc.port"), grpc.port, 1..=65_535, errors);
    }
    if let Some(grace) = probe.termination_grace_period_seconds {
        let path = format!("{path}.terminationGracePeriodSeconds");
        if !kills {
            errors.push(FieldError::invalid(&path, "must not be set for a readiness probe"));
        } else if grace < 1 {
            errors.push(FieldError::invalid(&path, "must be at least 1"));
        }
    }
    not_negative(&format!("{path}.initialDelaySeconds"), probe.initial_delay_seconds.map(i64::from), errors);
    for (field, value) in [
        ("periodSeconds", probe.period_seconds),
        ("timeoutSeconds", probe.timeout_seconds),
        ("successThreshold", probe.success_threshold),
        ("failureThreshold", probe.failure_threshold),
    ] {
        if value.is_some_and(|value| value < 1) {
            errors.push(FieldError::invalid(&format!("{path}.{field}"), "must be at least 1"));
        }
    }
    if kills && probe.success_threshold.is_some_and(|value| value > 1) {
        errors.push(FieldError::invalid(
            &format!("{path}.successThreshold"),
            "must be 1 for liveness and startup probes",
        ));
    }
}
