//! Pod Security Admission: enforces the Pod Security Standards that a namespace's labels or the
//! cluster's defaults select.
//!
//! Levels, controls and messages match Kubernetes 1.37 (`k8s.io/pod-security-admission/policy`), so
//! its documentation applies. Fields that Quorate allows in no namespace are rejected by schema
//! validation and need no control here. Unlike in Kubernetes, `hostUsers: false` relaxes no control.
//!
//! Invariant: each level forbids everything that the previous level forbids, and an invalid
//! `enforce` label means the strictest level.

pub mod exceptions;
mod options;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use quorate_objects::{
    object::Object,
    pod::{
        apparmor::{self, Profile},
        container_options::{PodDefinition, PodOptions, SAFE_SYSCTLS},
    },
    quoting::sanitize,
};
use serde_json::Value;

/// The namespace label that selects the enforced level.
pub const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// The namespace label that selects the level for warnings. Defaults to the enforced level.
const WARN: &str = "pod-security.kubernetes.io/warn";

/// A pod security level, ordered from least to most restrictive.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecurityLevel {
    /// Unrestricted.
    #[default]
    Privileged,
    /// Prevents known container escapes.
    Baseline,
    /// Allows only what a hardened workload needs.
    Restricted,
}

/// The cluster's pod security levels for namespaces that have no label of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodSecurityDefaults {
    /// The enforced level.
    pub enforce: SecurityLevel,
    /// The level for warnings, if it differs from the enforced one.
    pub warn: Option<SecurityLevel>,
    /// The namespaces to which the defaults do not apply.
    pub exempt_namespaces: Vec<String>,
}

/// The levels that apply in one namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamespaceLevels {
    /// The level whose violations are rejected.
    pub enforce: SecurityLevel,
    /// The level whose violations produce warnings.
    pub warn: SecurityLevel,
}

impl PodSecurityDefaults {
    /// Returns the levels of a namespace. Its labels apply even if it is exempt from the defaults.
    #[must_use]
    pub fn levels(&self, namespace: &Object) -> NamespaceLevels {
        let is_exempt = self.exempt_namespaces.iter().any(|name| name == namespace.name());
        let enforce = match namespace.label(ENFORCE) {
            Some(name) => SecurityLevel::from_name(name).unwrap_or(SecurityLevel::Restricted),
            None if is_exempt => SecurityLevel::Privileged,
            None => self.enforce,
        };
        let warn = match (namespace.label(WARN), self.warn) {
            (Some(name), _) => SecurityLevel::from_name(name).unwrap_or(SecurityLevel::Privileged),
            // A workload whose pods will be rejected always gets a warning.
            (None, Some(default)) if !is_exempt => default.max(enforce),
            (None, _) => enforce,
        };
        NamespaceLevels { enforce, warn }
    }
}

impl SecurityLevel {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [Self::Privileged, Self::Baseline, Self::Restricted].into_iter().find(|level| level.name() == name)
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

/// A pod's violations of a security level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations {
    level: SecurityLevel,
    /// The name of each violated control and the details.
    found: Vec<(&'static str, String)>,
}

impl Violations {
    /// Checks a pod, or the template of a workload. Returns `None` if it satisfies `level`.
    #[must_use]
    pub fn of_object(level: SecurityLevel, object: &Object) -> Option<Self> {
        Self::of_definition(level, PodDefinition::find(object)?)
    }

    fn of_definition(level: SecurityLevel, definition: PodDefinition<'_>) -> Option<Self> {
        // Invalid options grant nothing: validation rejects them, and the agent starts no container.
        let options = PodOptions::parse(definition.annotation).unwrap_or_default();
        let mut found = Self::check(level, definition.spec).map_or_else(Vec::new, |violations| violations.found);
        if level != SecurityLevel::Privileged
            && let Some(violation) = unconfined_by_annotation(definition.annotations)
        {
            found.insert(0, ("forbidden AppArmor profile", violation));
        }
        found.extend(options::violations(level, &options));
        (!found.is_empty()).then_some(Self { level, found })
    }

    /// Checks only a pod's container options. Returns `None` if they satisfy `level`.
    #[must_use]
    pub fn of_options(level: SecurityLevel, options: &PodOptions) -> Option<Self> {
        let found = options::violations(level, options);
        (!found.is_empty()).then_some(Self { level, found })
    }

    /// Checks only a pod spec.
    fn check(level: SecurityLevel, spec: &Value) -> Option<Self> {
        let controls = CONTROLS.iter().filter(|control| control.levels.contains(&level));
        let found: Vec<_> = controls.filter_map(|control| Some((control.name, (control.violation)(spec)?))).collect();
        (!found.is_empty()).then_some(Self { level, found })
    }

    /// Lists the violated controls without details, which groups the pods of one template.
    fn controls(&self) -> String {
        self.found.iter().map(|(control, _)| *control).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PodSecurity \"{}:latest\": ", self.level.name())?;
        for (index, (control, violation)) in self.found.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(formatter, "{comma}{control} ({violation})")?;
        }
        Ok(())
    }
}

/// Returns the warning for a pod or workload that violates its namespace's warning level.
#[must_use]
pub fn warning(level: SecurityLevel, object: &Object) -> Option<String> {
    Some(format!("would violate {}", Violations::of_object(level, object)?))
}

/// Returns warnings about existing pods that violate a namespace's new, stricter level. The pods
/// are not evicted.
#[must_use]
pub fn existing_pod_warnings<'a>(
    namespace: &str,
    previous: SecurityLevel,
    level: SecurityLevel,
    pods: impl Iterator<Item = &'a Object>,
) -> Vec<String> {
    if level <= previous {
        return Vec::new();
    }
    let mut by_controls: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for pod in pods {
        if let Some(violations) = Violations::of_object(level, pod) {
            by_controls.entry(violations.controls()).or_default().push(pod.name());
        }
    }
    let messages = by_controls.into_iter().filter_map(|(controls, pods)| {
        let (first, others) = pods.split_first()?;
        Some(match others.len() {
            0 => format!("{first}: {controls}"),
            1 => format!("{first} (and 1 other pod): {controls}"),
            more => format!("{first} (and {more} other pods): {controls}"),
        })
    });
    let messages: BTreeSet<String> = messages.collect();
    let headline = (!messages.is_empty()).then(|| {
        let level = level.name();
        format!(
            "existing pods in namespace \"{namespace}\" violate the new PodSecurity enforce level \"{level}:latest\""
        )
    });
    headline.into_iter().chain(messages).collect()
}

/// One check of the Pod Security Standards.
struct Control {
    name: &'static str,
    levels: &'static [SecurityLevel],
    /// Describes how a spec violates the control, if it does.
    violation: fn(&Value) -> Option<String>,
}

/// Levels of a control that the restricted level replaces with a stricter one.
const BASELINE: &[SecurityLevel] = &[SecurityLevel::Baseline];
const BOTH: &[SecurityLevel] = &[SecurityLevel::Baseline, SecurityLevel::Restricted];
const RESTRICTED: &[SecurityLevel] = &[SecurityLevel::Restricted];

/// All controls, in the order in which Kubernetes reports them.
const CONTROLS: &[Control] = &[
    Control { name: "forbidden AppArmor profile", levels: BOTH, violation: unconfined_by_apparmor },
    Control {
        name: "non-default capabilities",
        levels: BASELINE,
        violation: |spec| added_capabilities(spec, DEFAULT_CAPABILITIES),
    },
    Control { name: "host namespaces", levels: BOTH, violation: host_namespaces },
    Control { name: "hostPath volumes", levels: BASELINE, violation: |spec| format_names("volume", &host_paths(spec)) },
    Control { name: "hostPort", levels: BOTH, violation: host_ports },
    Control { name: "probe or lifecycle host", levels: BOTH, violation: probe_hosts },
    Control { name: "privileged", levels: BOTH, violation: privileged },
    Control { name: "procMount", levels: BOTH, violation: unmasked_proc },
    Control { name: "seLinuxOptions", levels: BOTH, violation: selinux_options },
    Control { name: "seccompProfile", levels: BASELINE, violation: unconfined_by_seccomp },
    Control { name: "forbidden sysctls", levels: BOTH, violation: unsafe_sysctls },
    Control { name: "hostProcess", levels: BOTH, violation: host_process },
    Control { name: "allowPrivilegeEscalation != false", levels: RESTRICTED, violation: escalation },
    Control { name: "unrestricted capabilities", levels: RESTRICTED, violation: unrestricted_capabilities },
    Control { name: "restricted volume types", levels: RESTRICTED, violation: restricted_volumes },
    Control { name: "runAsNonRoot != true", levels: RESTRICTED, violation: run_as_non_root },
    Control { name: "runAsUser=0", levels: RESTRICTED, violation: run_as_user },
    Control { name: "seccompProfile", levels: RESTRICTED, violation: restricted_seccomp },
];

/// Capabilities that containers have by default or that do not allow an escape.
const DEFAULT_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// SELinux types that confine a container.
const CONFINED_SELINUX_TYPES: &[&str] = &["container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

/// The supported volume types that the level `restricted` forbids.
const RESTRICTED_VOLUME_TYPES: [&str; 5] = ["hostPath", "nfs", "iscsi", "fc", "flexVolume"];

fn host_namespaces(spec: &Value) -> Option<String> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| spec[*field] == true);
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| shared.join(", "))
}

fn host_paths(spec: &Value) -> Vec<&Value> {
    items(spec, "volumes").filter(|volume| !volume["hostPath"].is_null()).collect()
}

fn restricted_volumes(spec: &Value) -> Option<String> {
    let mut volumes = Vec::new();
    let mut types = BTreeSet::new();
    for volume in items(spec, "volumes") {
        if let Some(source) = RESTRICTED_VOLUME_TYPES.into_iter().find(|source| !volume[*source].is_null()) {
            volumes.push(volume);
            types.insert(quoted(source));
        }
    }
    let verb = if volumes.len() == 1 { "uses" } else { "use" };
    let noun = if types.len() == 1 { "type" } else { "types" };
    let types = Vec::from_iter(types).join(", ");
    Some(format!("{} {verb} restricted volume {noun} {types}", format_names("volume", &volumes)?))
}

fn host_ports(spec: &Value) -> Option<String> {
    let (containers, ports) = collect_violations(spec, |container| {
        let ports = items(container, "ports").filter_map(|port| port["hostPort"].as_u64());
        ports.filter(|port| *port > 0).collect()
    });
    let ports: Vec<_> = ports.iter().map(ToString::to_string).collect();
    format_uses(&containers, "hostPort", &ports)
}

fn probe_hosts(spec: &Value) -> Option<String> {
    let handlers = ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];
    let (containers, hosts) = collect_violations(spec, |container| {
        let actions = handlers.iter().filter_map(|path| container.pointer(path));
        let hosts = actions.flat_map(|action| [&action["httpGet"]["host"], &action["tcpSocket"]["host"]]);
        hosts.filter_map(Value::as_str).filter(|host| !host.is_empty()).collect()
    });
    let hosts: Vec<_> = hosts.into_iter().map(quoted).collect();
    format_uses(&containers, "probe or lifecycle host", &hosts)
}

fn privileged(spec: &Value) -> Option<String> {
    let breaks = |container: &Value| context(container, "privileged") == true;
    container_violation(spec, breaks, "must not set securityContext.privileged=true")
}

fn escalation(spec: &Value) -> Option<String> {
    let breaks = |container: &Value| context(container, "allowPrivilegeEscalation") != false;
    container_violation(spec, breaks, "must set securityContext.allowPrivilegeEscalation=false")
}

fn unrestricted_capabilities(spec: &Value) -> Option<String> {
    let keeps = |container: &Value| items(context(container, "capabilities"), "drop").all(|name| name != "ALL");
    let not_dropped = container_violation(spec, keeps, r#"must set securityContext.capabilities.drop=["ALL"]"#);
    let parts: Vec<_> = not_dropped.into_iter().chain(added_capabilities(spec, &["NET_BIND_SERVICE"])).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Reports containers that add capabilities outside `allowed`.
fn added_capabilities(spec: &Value, allowed: &[&str]) -> Option<String> {
    let (containers, names) = collect_violations(spec, |container| {
        let names = items(context(container, "capabilities"), "add").filter_map(Value::as_str);
        names.filter(|name| !allowed.contains(name)).collect()
    });
    let names: Vec<_> = names.into_iter().map(quoted).collect();
    let containers = format_names("container", &containers)?;
    Some(format!("{containers} must not include {} in securityContext.capabilities.add", names.join(", ")))
}

fn run_as_non_root(spec: &Value) -> Option<String> {
    let non_root = |owner: &Value| context(owner, "runAsNonRoot").as_bool();
    let allowed = |owner: &Value| non_root(owner) == Some(false);
    explicit_violation(spec, allowed, "must not set securityContext.runAsNonRoot=false").or_else(|| {
        let open = |container: &Value| non_root(spec) != Some(true) && non_root(container).is_none();
        Some(format!("pod or {}", container_violation(spec, open, "must set securityContext.runAsNonRoot=true")?))
    })
}

fn run_as_user(spec: &Value) -> Option<String> {
    explicit_violation(spec, |owner| context(owner, "runAsUser") == 0, "must not set runAsUser=0")
}

fn unconfined_by_apparmor(spec: &Value) -> Option<String> {
    let breaks = |owner: &Value| context(owner, "appArmorProfile")["type"] == "Unconfined";
    explicit_violation(spec, breaks, r#"must not set AppArmor profile type to "Unconfined""#)
}

fn unconfined_by_annotation(annotations: &Value) -> Option<String> {
    let mut forbidden = Vec::new();
    for (container, value) in apparmor::annotations(annotations) {
        if matches!(Profile::parse(value), None | Some(Profile::Unconfined)) {
            forbidden.push(format!("{}{}={}", apparmor::ANNOTATION_PREFIX, sanitize(container), quoted(value)));
        }
    }
    (!forbidden.is_empty()).then(|| forbidden.join(", "))
}

fn unmasked_proc(spec: &Value) -> Option<String> {
    let breaks = |container: &Value| context(container, "procMount") == "Unmasked";
    container_violation(spec, breaks, r#"must not set securityContext.procMount to "Unmasked""#)
}

fn unsafe_sysctls(spec: &Value) -> Option<String> {
    let names = items(&spec["securityContext"], "sysctls").filter_map(|sysctl| sysctl["name"].as_str());
    let forbidden: Vec<_> = names.filter(|name| !SAFE_SYSCTLS.contains(name)).map(sanitize).collect();
    (!forbidden.is_empty()).then(|| forbidden.join(", "))
}

fn host_process(spec: &Value) -> Option<String> {
    let breaks = |owner: &Value| context(owner, "windowsOptions")["hostProcess"] == true;
    explicit_violation(spec, breaks, "must not set securityContext.windowsOptions.hostProcess=true")
}

fn selinux_options(spec: &Value) -> Option<String> {
    fn option<'a>(owner: &'a Value, name: &str) -> Option<&'a str> {
        context(owner, "seLinuxOptions")[name].as_str().filter(|value| !value.is_empty())
    }
    fn forbidden_type(owner: &Value) -> Option<&str> {
        option(owner, "type").filter(|name| !CONFINED_SELINUX_TYPES.contains(name))
    }
    let owners = || containers(spec).chain([spec]);
    let types: BTreeSet<_> = owners().filter_map(forbidden_type).map(quoted).collect();
    let plural = if types.len() == 1 { "" } else { "s" };
    let types = (!types.is_empty()).then(|| format!("type{plural} {}", Vec::from_iter(types).join(", ")));
    let identities = ["user", "role"].into_iter().filter(|name| owners().any(|owner| option(owner, name).is_some()));
    let details: Vec<_> = types.into_iter().chain(identities.map(|name| format!("{name} may not be set"))).collect();
    let breaks = |owner: &Value| forbidden_type(owner).or(option(owner, "user")).or(option(owner, "role")).is_some();
    explicit_violation(spec, breaks, &format!("set forbidden securityContext.seLinuxOptions: {}", details.join("; ")))
}

fn unconfined_by_seccomp(spec: &Value) -> Option<String> {
    let breaks = |owner: &Value| context(owner, "seccompProfile")["type"] == "Unconfined";
    explicit_violation(spec, breaks, r#"must not set securityContext.seccompProfile.type to "Unconfined""#)
}

fn restricted_seccomp(spec: &Value) -> Option<String> {
    unconfined_by_seccomp(spec).or_else(|| {
        let lacks = |owner: &Value| context(owner, "seccompProfile").is_null();
        let demand = r#"must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#;
        Some(format!("pod or {}", container_violation(spec, |container| lacks(spec) && lacks(container), demand)?))
    })
}

/// Returns a `securityContext` field of a pod or container, or null if it is unset.
fn context<'a>(owner: &'a Value, field: &str) -> &'a Value {
    &owner["securityContext"][field]
}

pub(crate) fn items<'a>(value: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[list].as_array().into_iter().flatten()
}

/// Iterates over all containers of a pod, init containers first.
fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(spec, "initContainers").chain(items(spec, "containers")).chain(items(spec, "ephemeralContainers"))
}

/// Returns the containers for which `has` finds violating values, and the union of those values.
fn collect_violations<'a, T: Ord>(spec: &'a Value, has: impl Fn(&'a Value) -> Vec<T>) -> (Vec<&'a Value>, BTreeSet<T>) {
    let (mut offenders, mut what) = (Vec::new(), BTreeSet::new());
    for container in containers(spec) {
        let found = has(container);
        if !found.is_empty() {
            offenders.push(container);
            what.extend(found);
        }
    }
    (offenders, what)
}

/// Formats `container "a" must …` for the containers that violate a control.
fn container_violation(spec: &Value, breaks: impl Fn(&Value) -> bool, demand: &str) -> Option<String> {
    let offenders: Vec<_> = containers(spec).filter(|container| breaks(container)).collect();
    Some(format!("{} {demand}", format_names("container", &offenders)?))
}

/// Formats `pod and container "a" must not …` for the pod and containers that explicitly set a
/// forbidden value.
fn explicit_violation(spec: &Value, breaks: impl Fn(&Value) -> bool, demand: &str) -> Option<String> {
    let offenders: Vec<_> = containers(spec).filter(|container| breaks(container)).collect();
    let pod = breaks(spec).then(|| "pod".to_owned());
    let offenders: Vec<_> = pod.into_iter().chain(format_names("container", &offenders)).collect();
    (!offenders.is_empty()).then(|| format!("{} {demand}", offenders.join(" and ")))
}

/// Formats `containers "a", "b" use hostPorts 80, 81`.
fn format_uses(containers: &[&Value], what: &str, values: &[String]) -> Option<String> {
    let verb = if containers.len() == 1 { "uses" } else { "use" };
    let plural = if values.len() == 1 { "" } else { "s" };
    Some(format!("{} {verb} {what}{plural} {}", format_names("container", containers)?, values.join(", ")))
}

/// Formats `container "a"` or `containers "a", "b"`. Returns `None` for an empty list.
fn format_names(noun: &str, named: &[&Value]) -> Option<String> {
    let plural = if named.len() == 1 { "" } else { "s" };
    let names: Vec<_> = named.iter().map(|item| quoted(item["name"].as_str().unwrap_or_default())).collect();
    (!names.is_empty()).then(|| format!("{noun}{plural} {}", names.join(", ")))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", sanitize(text))
}

#[cfg(test)]
mod tests;
