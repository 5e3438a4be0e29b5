//! The pod security standards: how much of its node a pod may have, by the labels of its namespace.
//!
//! Levels, controls and words are Kubernetes' (`k8s.io/pod-security-admission/policy`, as of 1.37), so that whatever is written about them
//! holds here. What no pod may have in any namespace (the node's memory segments, other sysctls, SELinux labels of its own) is refused with
//! its field, and needs no control.
//!
//! Invariant: a level forbids all that the one before it forbids, and a label that names no level means the strictest.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde_json::Value;

use crate::{kinds::PODS, object::Object, schema::shown};

/// The label of a namespace that says what its pods must keep to.
pub const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

/// The label of a namespace that says what is warned about; without it, what is enforced.
const WARN: &str = "pod-security.kubernetes.io/warn";

/// What pods may have. Each level forbids more than the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Everything.
    Privileged,
    /// Nothing that is known to lead out of a container.
    Baseline,
    /// No more than a program needs that was written with care.
    Restricted,
}

impl Level {
    /// What the pods of a namespace must keep to.
    #[must_use]
    pub fn enforced(namespace: &Object) -> Self {
        namespace.label(ENFORCE).map_or(Self::Privileged, |name| Self::named(name).unwrap_or(Self::Restricted))
    }

    /// What whoever writes pods of a namespace is told about.
    fn warned_about(namespace: &Object) -> Self {
        let named = |name| Self::named(name).unwrap_or(Self::Privileged);
        namespace.label(WARN).map_or_else(|| Self::enforced(namespace), named)
    }

    fn named(name: &str) -> Option<Self> {
        [Self::Privileged, Self::Baseline, Self::Restricted].into_iter().find(|level| level.name() == name)
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

/// What a pod has that its level forbids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations {
    level: Level,
    /// The name of each control, and what breaks it.
    found: Vec<(&'static str, String)>,
}

impl Violations {
    /// Looks at the spec of a pod, or of a template. `None` if it keeps to the level.
    #[must_use]
    pub fn of(level: Level, spec: &Value) -> Option<Self> {
        let controls = CONTROLS.iter().filter(|control| control.levels.contains(&level));
        let found: Vec<_> = controls.filter_map(|control| Some((control.name, (control.breach)(spec)?))).collect();
        (!found.is_empty()).then_some(Self { level, found })
    }

    /// The controls alone, whatever breaks them: the same for pods of one template.
    fn controls(&self) -> String {
        self.found.iter().map(|(control, _)| *control).collect::<Vec<_>>().join(", ")
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "PodSecurity \"{}:latest\": ", self.level.name())?;
        for (index, (control, breach)) in self.found.iter().enumerate() {
            let comma = if index > 0 { ", " } else { "" };
            write!(formatter, "{comma}{control} ({breach})")?;
        }
        Ok(())
    }
}

/// What is said to whoever writes a pod, or what makes pods, that their namespace warns about or would not let in.
#[must_use]
pub fn warning(namespace: &Object, object: &Object) -> Option<String> {
    let template = || object.at(&["spec", "template", "spec"]);
    let of_job = || object.at(&["spec", "jobTemplate", "spec", "template", "spec"]);
    let spec = if object.kind() == PODS.kind { object.at(&["spec"]) } else { template().or_else(of_job) };
    Some(format!("would violate {}", Violations::of(Level::warned_about(namespace), spec?)?))
}

/// What is said to whoever makes a namespace stricter than it was: which of its pods would not be let in any more. They stay.
#[must_use]
pub fn tightened<'a>(before: &Object, after: &Object, pods: impl Iterator<Item = &'a Object>) -> Vec<String> {
    let level = Level::enforced(after);
    if level <= Level::enforced(before) {
        return Vec::new();
    }
    let mut alike: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for pod in pods {
        if let Some(violations) = pod.at(&["spec"]).and_then(|spec| Violations::of(level, spec)) {
            alike.entry(violations.controls()).or_default().push(pod.name());
        }
    }
    let told = alike.into_iter().filter_map(|(controls, pods)| {
        let (first, others) = pods.split_first()?;
        Some(match others.len() {
            0 => format!("{first}: {controls}"),
            1 => format!("{first} (and 1 other pod): {controls}"),
            more => format!("{first} (and {more} other pods): {controls}"),
        })
    });
    let told: BTreeSet<String> = told.collect();
    let headline = (!told.is_empty()).then(|| {
        let (name, level) = (after.name(), level.name());
        format!("existing pods in namespace \"{name}\" violate the new PodSecurity enforce level \"{level}:latest\"")
    });
    headline.into_iter().chain(told).collect()
}

/// Something that some levels look at.
struct Control {
    name: &'static str,
    levels: &'static [Level],
    /// What in a spec breaks it, in words.
    breach: fn(&Value) -> Option<String>,
}

/// Where a stricter control takes its place.
const BASELINE: &[Level] = &[Level::Baseline];
const BOTH: &[Level] = &[Level::Baseline, Level::Restricted];
const RESTRICTED: &[Level] = &[Level::Restricted];

/// In the order in which Kubernetes tells them.
const CONTROLS: &[Control] = &[
    Control { name: "forbidden AppArmor profile", levels: BOTH, breach: unconfined_by_apparmor },
    Control { name: "non-default capabilities", levels: BASELINE, breach: |spec| added(spec, DEFAULT_CAPABILITIES) },
    Control { name: "host namespaces", levels: BOTH, breach: host_namespaces },
    Control { name: "hostPath volumes", levels: BASELINE, breach: |spec| which("volume", &host_paths(spec)) },
    Control { name: "hostPort", levels: BOTH, breach: host_ports },
    Control { name: "probe or lifecycle host", levels: BOTH, breach: hosts_asked },
    Control { name: "privileged", levels: BOTH, breach: privileged },
    Control { name: "seccompProfile", levels: BASELINE, breach: unconfined_by_seccomp },
    Control { name: "allowPrivilegeEscalation != false", levels: RESTRICTED, breach: escalation },
    Control { name: "unrestricted capabilities", levels: RESTRICTED, breach: kept_capabilities },
    Control { name: "restricted volume types", levels: RESTRICTED, breach: restricted_volumes },
    Control { name: "runAsNonRoot != true", levels: RESTRICTED, breach: perhaps_root },
    Control { name: "runAsUser=0", levels: RESTRICTED, breach: root },
    Control { name: "seccompProfile", levels: RESTRICTED, breach: perhaps_unconfined_by_seccomp },
];

/// The capabilities that containers have anyway, or may have without getting out.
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

fn host_namespaces(spec: &Value) -> Option<String> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|field| spec[*field] == true);
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| shared.join(", "))
}

fn host_paths(spec: &Value) -> Vec<&Value> {
    items(spec, "volumes").filter(|volume| !volume["hostPath"].is_null()).collect()
}

fn restricted_volumes(spec: &Value) -> Option<String> {
    let volumes = host_paths(spec);
    let verb = if volumes.len() == 1 { "uses" } else { "use" };
    Some(format!("{} {verb} restricted volume type \"hostPath\"", which("volume", &volumes)?))
}

fn host_ports(spec: &Value) -> Option<String> {
    let (containers, ports) = gathered(spec, |container| {
        let ports = items(container, "ports").filter_map(|port| port["hostPort"].as_u64());
        ports.filter(|port| *port > 0).collect()
    });
    let ports: Vec<_> = ports.iter().map(ToString::to_string).collect();
    uses(&containers, "hostPort", &ports)
}

fn hosts_asked(spec: &Value) -> Option<String> {
    let asking = ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];
    let (containers, hosts) = gathered(spec, |container| {
        let actions = asking.iter().filter_map(|path| container.pointer(path));
        let hosts = actions.flat_map(|action| [&action["httpGet"]["host"], &action["tcpSocket"]["host"]]);
        hosts.filter_map(Value::as_str).filter(|host| !host.is_empty()).collect()
    });
    let hosts: Vec<_> = hosts.into_iter().map(quoted).collect();
    uses(&containers, "probe or lifecycle host", &hosts)
}

fn privileged(spec: &Value) -> Option<String> {
    let breaks = |container: &Value| context(container, "privileged") == true;
    must(spec, breaks, "must not set securityContext.privileged=true")
}

fn escalation(spec: &Value) -> Option<String> {
    let breaks = |container: &Value| context(container, "allowPrivilegeEscalation") != false;
    must(spec, breaks, "must set securityContext.allowPrivilegeEscalation=false")
}

fn kept_capabilities(spec: &Value) -> Option<String> {
    let keeps = |container: &Value| items(context(container, "capabilities"), "drop").all(|name| name != "ALL");
    let kept = must(spec, keeps, r#"must set securityContext.capabilities.drop=["ALL"]"#);
    let parts: Vec<_> = kept.into_iter().chain(added(spec, &["NET_BIND_SERVICE"])).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The containers that add capabilities beyond some.
fn added(spec: &Value, allowed: &[&str]) -> Option<String> {
    let (containers, names) = gathered(spec, |container| {
        let names = items(context(container, "capabilities"), "add").filter_map(Value::as_str);
        names.filter(|name| !allowed.contains(name)).collect()
    });
    let names: Vec<_> = names.into_iter().map(quoted).collect();
    let containers = which("container", &containers)?;
    Some(format!("{containers} must not include {} in securityContext.capabilities.add", names.join(", ")))
}

fn perhaps_root(spec: &Value) -> Option<String> {
    let says = |holder: &Value| context(holder, "runAsNonRoot").as_bool();
    let allowed = |holder: &Value| says(holder) == Some(false);
    nobody_may(spec, allowed, "must not set securityContext.runAsNonRoot=false").or_else(|| {
        let open = |container: &Value| says(spec) != Some(true) && says(container).is_none();
        Some(format!("pod or {}", must(spec, open, "must set securityContext.runAsNonRoot=true")?))
    })
}

fn root(spec: &Value) -> Option<String> {
    nobody_may(spec, |holder| context(holder, "runAsUser") == 0, "must not set runAsUser=0")
}

fn unconfined_by_apparmor(spec: &Value) -> Option<String> {
    let breaks = |holder: &Value| context(holder, "appArmorProfile")["type"] == "Unconfined";
    nobody_may(spec, breaks, r#"must not set AppArmor profile type to "Unconfined""#)
}

fn unconfined_by_seccomp(spec: &Value) -> Option<String> {
    let breaks = |holder: &Value| context(holder, "seccompProfile")["type"] == "Unconfined";
    nobody_may(spec, breaks, r#"must not set securityContext.seccompProfile.type to "Unconfined""#)
}

fn perhaps_unconfined_by_seccomp(spec: &Value) -> Option<String> {
    unconfined_by_seccomp(spec).or_else(|| {
        let lacks = |holder: &Value| context(holder, "seccompProfile").is_null();
        let demand = r#"must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#;
        Some(format!("pod or {}", must(spec, |container| lacks(spec) && lacks(container), demand)?))
    })
}

/// A field of the security context of a pod or of a container; null if it is not there.
fn context<'a>(holder: &'a Value, field: &str) -> &'a Value {
    &holder["securityContext"][field]
}

fn items<'a>(value: &'a Value, list: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    value[list].as_array().into_iter().flatten()
}

/// All containers of a pod, those first that run first.
fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    items(spec, "initContainers").chain(items(spec, "containers"))
}

/// The containers that break a control by what they have, and all of that.
fn gathered<'a, T: Ord>(spec: &'a Value, has: impl Fn(&'a Value) -> Vec<T>) -> (Vec<&'a Value>, BTreeSet<T>) {
    let (mut who, mut what) = (Vec::new(), BTreeSet::new());
    for container in containers(spec) {
        let found = has(container);
        if !found.is_empty() {
            who.push(container);
            what.extend(found);
        }
    }
    (who, what)
}

/// `container "a" must …`, of those that break a control.
fn must(spec: &Value, breaks: impl Fn(&Value) -> bool, demand: &str) -> Option<String> {
    let who: Vec<_> = containers(spec).filter(|container| breaks(container)).collect();
    Some(format!("{} {demand}", which("container", &who)?))
}

/// `pod and container "a" must not …`, of those that say themselves what breaks a control.
fn nobody_may(spec: &Value, breaks: impl Fn(&Value) -> bool, demand: &str) -> Option<String> {
    let who: Vec<_> = containers(spec).filter(|container| breaks(container)).collect();
    let pod = breaks(spec).then(|| "pod".to_owned());
    let who: Vec<_> = pod.into_iter().chain(which("container", &who)).collect();
    (!who.is_empty()).then(|| format!("{} {demand}", who.join(" and ")))
}

/// `containers "a", "b" use hostPorts 80, 81`.
fn uses(containers: &[&Value], what: &str, values: &[String]) -> Option<String> {
    let verb = if containers.len() == 1 { "uses" } else { "use" };
    let plural = if values.len() == 1 { "" } else { "s" };
    Some(format!("{} {verb} {what}{plural} {}", which("container", containers)?, values.join(", ")))
}

/// `container "a"`, `containers "a", "b"`; `None` if there are none.
fn which(noun: &str, named: &[&Value]) -> Option<String> {
    let plural = if named.len() == 1 { "" } else { "s" };
    let names: Vec<_> = named.iter().map(|item| quoted(item["name"].as_str().unwrap_or_default())).collect();
    (!names.is_empty()).then(|| format!("{noun}{plural} {}", names.join(", ")))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", shown(text))
}

#[cfg(test)]
mod tests;
