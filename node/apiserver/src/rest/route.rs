//! Paths of the Kubernetes API → what is there. The registry of kinds says which objects are.
//!
//! Invariant: a path behind which nothing works leads nowhere: clients look what there is before they ask for more.

use std::collections::BTreeMap;

use quorate_objects::{
    kinds::{Kind, NODES, PODS, SCALED, SERVICES},
    meta::version_conversion,
};
use quorate_proto::rpc::Reference;

use crate::rest::resources::{
    DERIVED, Derived,
    endpoints::{ENDPOINTS, ENDPOINTSLICES},
};

/// What a path leads to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Place {
    /// What is the same whatever objects there are.
    Page(Page),
    /// Objects.
    Objects(Target),
    /// What pods or nodes use.
    Usage(Target),
    /// Who is behind services, in one of two forms. A slice has a name of its own.
    Endpoints(&'static Kind, Target),
    /// What users ask about themselves.
    Review(&'static Derived),
}

/// What is the same whatever objects there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Page {
    /// `/version`
    Version,
    /// `/healthz`, `/livez`, `/readyz`
    Health,
    /// `/api`: the core group.
    Core,
    /// `/apis`: all others.
    Groups,
    /// `/apis/apps`
    Group(&'static str),
    /// `/api/v1`, `/apis/apps/v1`
    Resources(Version),
    /// `/openapi/v2`
    OpenApiV2,
    /// `/openapi/v3`: what there is of it.
    OpenApiV3,
    /// `/openapi/v3/apis/apps/v1`
    OpenApiV3Of(Version),
}

/// A group and its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    /// Empty for the core group.
    pub(crate) group: &'static str,
    pub(crate) version: &'static str,
}

/// Objects of a kind, one of them, or a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) kind: &'static Kind,
    /// `None`: all, or the kind is in none.
    pub(crate) namespace: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) part: Part,
}

/// What of an object is meant: Kubernetes' subresources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    Status,
    Scale,
    Log,
    Eviction,
    /// A process that is run in a container.
    Exec,
    /// The main process of a container.
    Attach,
    /// Connections with ports of a pod.
    PortForward,
}

impl Version {
    pub(crate) const fn of(kind: &Kind) -> Self {
        Self { group: kind.group, version: kind.version }
    }
}

impl Target {
    /// The one object that is meant.
    pub(crate) fn reference(&self) -> Reference {
        let (kind, namespace) = (self.kind.qualified(), self.namespace.clone());
        Reference { kind, namespace, name: self.name.clone().unwrap_or_default() }
    }
}

/// What is at a path.
pub(crate) fn find(path: &str) -> Option<Place> {
    // A name that is missing in the middle must not give its place to what follows.
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let page = match parts.as_slice() {
        ["version"] => Page::Version,
        ["healthz" | "livez" | "readyz"] => Page::Health,
        ["api"] => Page::Core,
        ["apis"] => Page::Groups,
        ["apis", group] => Page::Group(groups().remove_entry(*group)?.0),
        ["openapi", "v2"] => Page::OpenApiV2,
        ["openapi", "v3"] => Page::OpenApiV3,
        ["openapi", "v3", "api", version] => Page::OpenApiV3Of(served("", version)?),
        ["openapi", "v3", "apis", group, version] => Page::OpenApiV3Of(served(group, version)?),
        ["api", version] => Page::Resources(served("", version)?),
        ["apis", group, version] => Page::Resources(served(group, version)?),
        ["apis", "metrics.k8s.io", "v1beta1", rest @ ..] => return measured(rest).map(Place::Usage),
        ["api", version, rest @ ..] => {
            return target("", version, rest).map(Place::Objects).or_else(|| endpoints("", version, rest));
        }
        ["apis", group, version, rest @ ..] => {
            let objects = target(group, version, rest).map(Place::Objects);
            return objects.or_else(|| review(group, version, rest)).or_else(|| endpoints(group, version, rest));
        }
        _ => return None,
    };
    Some(Place::Page(page))
}

/// All groups with their versions, the core group first, and first of each group the version that clients should take.
pub(crate) fn groups() -> BTreeMap<&'static str, Vec<&'static str>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    let derived = DERIVED.iter().map(|derived| derived.version);
    for Version { group, version } in version_conversion::kinds().map(Version::of).chain(derived) {
        let versions = groups.entry(group).or_default();
        if !versions.contains(&version) {
            versions.push(version);
        }
    }
    groups
}

fn served(group: &str, version: &str) -> Option<Version> {
    let (group, versions) = groups().remove_entry(group)?;
    let version = versions.into_iter().find(|served| *served == version)?;
    Some(Version { group, version })
}

fn review(group: &str, version: &str, path: &[&str]) -> Option<Place> {
    let is_meant = |derived: &&Derived| {
        let Version { group: its_group, version: its_version } = derived.version;
        (its_group, its_version, [derived.name].as_slice()) == (group, version, path) && derived.verbs == ["create"]
    };
    DERIVED.iter().find(is_meant).map(Place::Review)
}

/// The services whose endpoints are at a path.
fn endpoints(group: &str, version: &str, path: &[&str]) -> Option<Place> {
    let (namespace, plural, name) = match path {
        [plural] => (None, plural, None),
        ["namespaces", namespace, plural] => (Some(*namespace).filter(|name| !name.is_empty()), plural, None),
        ["namespaces", namespace, plural, name] if !namespace.is_empty() && !name.is_empty() => {
            (Some(*namespace), plural, Some(*name))
        }
        _ => return None,
    };
    let mut kinds = [&ENDPOINTS, &ENDPOINTSLICES].into_iter();
    let kind = kinds.find(|kind| (kind.group, kind.version, kind.plural) == (group, version, *plural))?;
    let (namespace, name) = (namespace.map(str::to_owned), name.map(str::to_owned));
    Some(Place::Endpoints(kind, Target { kind: &SERVICES, namespace, name, part: Part::Whole }))
}

/// The pods or nodes whose usage is at a path.
fn measured(path: &[&str]) -> Option<Target> {
    target("", "v1", path).filter(|target| [&PODS, &NODES].contains(&target.kind) && target.part == Part::Whole)
}

fn target(group: &str, version: &str, path: &[&str]) -> Option<Target> {
    let known = |plural: &str| {
        version_conversion::kinds().find(|kind| kind.group == group && kind.version == version && kind.plural == plural)
    };
    let (namespace, kind, path) = match path {
        // `/namespaces/shop/status` is a part of the namespace, `/namespaces/shop/pods` is what is in it.
        ["namespaces", namespace, plural, path @ ..] if known(plural).is_some_and(|kind| kind.namespaced) => {
            // Programs mean all namespaces by an empty one.
            (Some((*namespace).to_owned()).filter(|name| !name.is_empty()), known(plural)?, path)
        }
        [plural, path @ ..] => (None, known(plural)?, path),
        [] => return None,
    };
    let (name, part) = match path {
        [] => (None, Part::Whole),
        [name, ..] if name.is_empty() || kind.namespaced && namespace.is_none() => return None,
        [name] => (Some((*name).to_owned()), Part::Whole),
        [name, part] => (Some((*name).to_owned()), part_of(kind, part)?),
        _ => return None,
    };
    Some(Target { kind, namespace, name, part })
}

fn part_of(kind: &'static Kind, name: &str) -> Option<Part> {
    match name {
        "status" => Some(Part::Status),
        "scale" if SCALED.contains(&kind) => Some(Part::Scale),
        "log" if kind == &PODS => Some(Part::Log),
        "eviction" if kind == &PODS => Some(Part::Eviction),
        "exec" if kind == &PODS => Some(Part::Exec),
        "attach" if kind == &PODS => Some(Part::Attach),
        "portforward" if kind == &PODS => Some(Part::PortForward),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_objects::kinds::{DEPLOYMENTS, NAMESPACES};

    use super::*;

    #[test]
    fn objects_are_found_where_kubernetes_has_them() {
        let found = |path| match find(path) {
            Some(Place::Objects(target)) => (target.kind.plural, target.namespace, target.name, target.part),
            other => panic!("{path}: {other:?}"),
        };
        let text = |text: &str| Some(text.to_owned());
        assert_eq!(found("/api/v1/pods"), (PODS.plural, None, None, Part::Whole));
        assert_eq!(found("/api/v1/nodes/n1"), (NODES.plural, None, text("n1"), Part::Whole));
        let deployments = "/apis/apps/v1/namespaces/shop/deployments";
        assert_eq!(found(deployments), (DEPLOYMENTS.plural, text("shop"), None, Part::Whole));
        let scale = format!("{deployments}/web/scale");
        assert_eq!(found(&scale), (DEPLOYMENTS.plural, text("shop"), text("web"), Part::Scale));
        assert_eq!(found("/api/v1/namespaces/shop"), (NAMESPACES.plural, None, text("shop"), Part::Whole));
        assert_eq!(found("/api/v1/namespaces/shop/status"), (NAMESPACES.plural, None, text("shop"), Part::Status));
        assert_eq!(found("/api/v1/namespaces//pods"), (PODS.plural, None, None, Part::Whole), "not a namespace `pods`");
    }

    #[test]
    fn pages_are_found_with_and_without_a_slash_at_the_end() {
        for (path, page) in [
            ("/version/", Page::Version),
            ("/apis", Page::Groups),
            ("/apis/apps/", Page::Group("apps")),
            ("/api/v1", Page::Resources(Version { group: "", version: "v1" })),
            ("/openapi/v3/apis/apps/v1", Page::OpenApiV3Of(Version { group: "apps", version: "v1" })),
        ] {
            assert_eq!(find(path), Some(Place::Page(page)), "{path}");
        }
    }

    #[test]
    fn what_is_not_served_is_nowhere() {
        for path in [
            "/",
            "/apis/metrics.k8s.io/v1beta1/services",
            "/apis/metrics.k8s.io/v1beta1/namespaces/shop/pods/web/log",
            "/apis/custom.metrics.k8s.io",
            "/apis/apps/v1beta1",
            "/apis/quorate.dev/v1/jointokens",
            "/api/v1/gizmos",
            "/api/v1/pods/web",
            "/api/v1/namespaces//pods/web",
            "/api/v1/namespaces/shop/pods//log",
            "/api/v1/namespaces/shop/services/web/scale",
            "/api/v1/namespaces/shop/pods/web/ephemeralcontainers",
        ] {
            assert_eq!(find(path), None, "{path}");
        }
    }
}
